//! Delays messages that wait for a byte rate limit or for memory, without blocking their connection.
//! Responses that do not depend on them are sent first, so acknowledgements, puts and pings are still served.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::{Duration, Instant};

use mqe::RequestId;
use mqe::frame::Frame;

use super::core_connection::CoreConnection;
use crate::clock;
use crate::core::{DeviceOutput, MemoryPermit, Stopped};

/// How long a connection counts as slow after a message was delayed.
const SLOW_PERIOD: Duration = Duration::from_secs(30);

/// The core's output for one connection that cannot be sent yet.
#[derive(Default)]
pub(super) struct Backlog<'a> {
    /// The delayed messages, and the responses that must follow them. The device's window bounds its length.
    deferred: VecDeque<Box<DeviceOutput>>,
    gate: SendGate<'a>,
    /// The time until which unsolicited resends are skipped.
    slow_until: Option<Instant>,
    /// Whether every message is treated as a download.
    is_streaming: bool,
}

/// The condition that the first held message waits for.
#[derive(Default)]
enum SendGate<'a> {
    #[default]
    Open,
    Rate(Instant),
    /// Waiting for memory. The future is kept between calls, so that it keeps its position in the queue.
    Memory(Pin<Box<dyn Future<Output = Option<MemoryPermit>> + Send + 'a>>),
    Granted(Option<MemoryPermit>),
}

impl Backlog<'_> {
    /// Marks the link as slow, which suppresses resends. On a slow link, a resend is due before the device
    /// can confirm, so resends would saturate the link forever.
    pub(super) fn mark_slow(&mut self, now: Instant) {
        self.slow_until = Some(now + SLOW_PERIOD);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.deferred.is_empty()
    }

    /// Returns whether a response may be sent ahead of the held messages.
    fn is_independent(&self, response: &DeviceOutput) -> bool {
        if is_settlement(response) {
            // After a settlement the device forgets the uid, and would treat a later resend as a new message.
            return !self.deferred.iter().any(|held| is_resend(held) || is_settlement(held));
        }
        !matches!(
            response,
            DeviceOutput::Message { .. }
                | DeviceOutput::Candidates { .. }
                | DeviceOutput::Frame { frame: Frame::End { .. }, .. }
        )
    }
}

impl CoreConnection<'_> {
    /// Waits for the next response that can be sent. For a message, its memory permit is added to `permits`.
    /// Cancel safe.
    pub(super) async fn next_response(&mut self) -> Result<Box<DeviceOutput>, Stopped> {
        loop {
            if let Some(response) = self.pop_deferred() {
                return Ok(response);
            }
            tokio::select! {
                biased;
                () = wait_for_gate(&mut self.backlog.gate) => {}
                response = self.responses.recv() => {
                    if let Some(response) = self.forward_or_defer(response.ok_or(Stopped)?) {
                        return Ok(response);
                    }
                }
            }
        }
    }

    /// Returns a response that can be sent without waiting.
    pub(super) fn try_next_response(&mut self) -> Option<Box<DeviceOutput>> {
        let mut next = self.pop_deferred();
        while next.is_none() {
            let response = self.responses.try_recv().ok()?;
            next = self.forward_or_defer(response);
        }
        next
    }

    fn pop_deferred(&mut self) -> Option<Box<DeviceOutput>> {
        let bytes = message_bytes(self.backlog.deferred.front()?);
        if bytes.is_some_and(|bytes| !self.try_admit(bytes)) {
            return None;
        }
        let response = self.backlog.deferred.pop_front();
        if self.backlog.deferred.is_empty() {
            self.backlog.deferred = VecDeque::new();
            self.backlog.mark_slow(clock::instant());
        }
        response
    }

    /// Sets whether the next messages will be streamed. A stream pays the byte rates for what it sends, so its message must not.
    pub(super) fn set_streaming(&mut self, is_streaming: bool) {
        self.backlog.is_streaming = is_streaming && self.flow.rates().is_limited();
    }

    fn forward_or_defer(&mut self, mut response: Box<DeviceOutput>) -> Option<Box<DeviceOutput>> {
        if let DeviceOutput::Rules(rules) = *response {
            self.set_rules(rules);
            return None;
        }
        if let DeviceOutput::Message { is_download, .. } = &mut *response {
            *is_download |= self.backlog.is_streaming;
        }

        let Backlog { deferred, slow_until, .. } = &self.backlog;
        if is_resend(&response)
            && (!deferred.is_empty() || slow_until.is_some_and(|until| clock::instant() < until))
        {
            return None;
        }
        let passes = if deferred.is_empty() {
            message_bytes(&response).is_none_or(|bytes| self.try_admit(bytes))
        } else {
            self.backlog.is_independent(&response)
        };
        if passes {
            return Some(response);
        }
        self.backlog.deferred.push_back(response);
        None
    }

    /// Charges the first message to the rate limits and reserves its memory. If that requires waiting, sets
    /// the gate and returns `false`.
    fn try_admit(&mut self, bytes: u32) -> bool {
        match &mut self.backlog.gate {
            SendGate::Open => {}
            SendGate::Rate(_) | SendGate::Memory(_) => return false,
            SendGate::Granted(permit) => {
                self.permits.extend(permit.take());
                self.backlog.gate = SendGate::Open;
                return true;
            }
        }
        let (now, messages) = (clock::instant(), self.backlog.deferred.len() + self.responses.len());
        while let Some(wait) = self.flow.charge(now, bytes.into(), messages as u64) {
            if !wait.is_zero() {
                self.backlog.gate = SendGate::Rate(now + wait);
                return false;
            }
        }
        let bodies = &self.server.bodies;
        let Some(permit) = bodies.try_acquire(bytes as usize) else {
            self.backlog.gate = SendGate::Memory(Box::pin(bodies.acquire(bytes as usize)));
            return false;
        };
        self.permits.push(permit);
        true
    }
}

async fn wait_for_gate(gate: &mut SendGate<'_>) {
    *gate = match gate {
        SendGate::Open | SendGate::Granted(_) => std::future::pending().await,
        SendGate::Rate(until) => {
            // Boxed to keep an idle connection's task small.
            Box::pin(clock::sleep_until(Some(*until))).await;
            SendGate::Open
        }
        SendGate::Memory(permit) => SendGate::Granted(permit.await),
    };
}

/// Returns the size of a message that is sent as a whole. A download is charged as it proceeds.
fn message_bytes(response: &DeviceOutput) -> Option<u32> {
    if let DeviceOutput::Message { bytes, is_download: false, .. } = response { Some(*bytes) } else { None }
}

/// Returns `true` for a native message that is resent because its confirm is late.
fn is_resend(response: &DeviceOutput) -> bool {
    matches!(response, DeviceOutput::Message { request: RequestId(0), .. })
}

fn is_settlement(response: &DeviceOutput) -> bool {
    matches!(
        response,
        DeviceOutput::Frame { frame: Frame::Confirmed { .. } | Frame::Released(_) | Frame::Rejected(..), .. }
    )
}
