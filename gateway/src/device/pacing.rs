//! Delays messages that wait for a byte rate limit or for memory, without blocking their connection.
//! Responses that do not depend on them are sent first, so acknowledgements, puts and pings are still served.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::{Duration, Instant};

use mqe::RequestId;
use mqe::frame::Frame;

use super::core_connection::CoreConnection;
use crate::clock;
use crate::core::{MemoryPermit, Stopped, ToDevice};

/// How long a connection counts as slow after a message was delayed.
const SLOW_PERIOD: Duration = Duration::from_secs(30);

/// The core's output for one connection that cannot be sent yet.
#[derive(Default)]
pub(super) struct Backlog<'a> {
    /// The delayed messages, and the responses that must follow them. The device's window bounds its length.
    held: VecDeque<Box<ToDevice>>,
    gate: Gate<'a>,
    /// The time until which unsolicited resends are skipped.
    slow_until: Option<Instant>,
}

/// The condition that the first held message waits for.
#[derive(Default)]
enum Gate<'a> {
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
        self.held.is_empty()
    }

    /// Returns whether a response may be sent ahead of the held messages.
    fn is_independent(&self, response: &ToDevice) -> bool {
        if is_settlement(response) {
            // After a settlement the device forgets the uid, and would treat a later resend as a new message.
            return !self.held.iter().any(|held| is_resend(held) || is_settlement(held));
        }
        !matches!(response, ToDevice::Message { .. } | ToDevice::Frame { frame: Frame::End { .. }, .. })
    }
}

impl CoreConnection<'_> {
    /// Waits for the next response that can be sent. For a message, its memory permit is added to `permits`.
    /// Cancel safe.
    pub(super) async fn next_response(&mut self) -> Result<Box<ToDevice>, Stopped> {
        loop {
            if let Some(response) = self.release_held() {
                return Ok(response);
            }
            tokio::select! {
                biased;
                () = wait_for_gate(&mut self.backlog.gate) => {}
                response = self.responses.recv() => {
                    if let Some(response) = self.pass_or_hold(response.ok_or(Stopped)?) {
                        return Ok(response);
                    }
                }
            }
        }
    }

    /// Returns a response that can be sent without waiting.
    pub(super) fn try_next_response(&mut self) -> Option<Box<ToDevice>> {
        let mut next = self.release_held();
        while next.is_none() {
            let response = self.responses.try_recv().ok()?;
            next = self.pass_or_hold(response);
        }
        next
    }

    fn release_held(&mut self) -> Option<Box<ToDevice>> {
        let bytes = message_bytes(self.backlog.held.front()?);
        if bytes.is_some_and(|bytes| !self.try_admit(bytes)) {
            return None;
        }
        let response = self.backlog.held.pop_front();
        if self.backlog.held.is_empty() {
            self.backlog.held = VecDeque::new();
            self.backlog.mark_slow(clock::now().instant);
        }
        response
    }

    fn pass_or_hold(&mut self, response: Box<ToDevice>) -> Option<Box<ToDevice>> {
        let Backlog { held, slow_until, .. } = &self.backlog;
        if is_resend(&response)
            && (!held.is_empty() || slow_until.is_some_and(|until| clock::now().instant < until))
        {
            return None;
        }
        let passes = if held.is_empty() {
            message_bytes(&response).is_none_or(|bytes| self.try_admit(bytes))
        } else {
            self.backlog.is_independent(&response)
        };
        if passes {
            return Some(response);
        }
        self.backlog.held.push_back(response);
        None
    }

    /// Charges the first message to the rate limits and reserves its memory. If that requires waiting, sets
    /// the gate and returns `false`.
    fn try_admit(&mut self, bytes: u32) -> bool {
        match &mut self.backlog.gate {
            Gate::Open => {}
            Gate::Rate(_) | Gate::Memory(_) => return false,
            Gate::Granted(permit) => {
                self.permits.extend(permit.take());
                self.backlog.gate = Gate::Open;
                return true;
            }
        }
        let (now, messages) = (clock::now().instant, self.backlog.held.len() + self.responses.len());
        while let Some(wait) = self.flow.charge(now, bytes.into(), messages as u64) {
            if !wait.is_zero() {
                self.backlog.gate = Gate::Rate(now + wait);
                return false;
            }
        }
        let bodies = &self.server.bodies;
        let Some(permit) = bodies.try_acquire(bytes as usize) else {
            self.backlog.gate = Gate::Memory(Box::pin(bodies.acquire(bytes as usize)));
            return false;
        };
        self.permits.push(permit);
        true
    }
}

async fn wait_for_gate(gate: &mut Gate<'_>) {
    *gate = match gate {
        Gate::Open | Gate::Granted(_) => std::future::pending().await,
        Gate::Rate(until) => {
            // Boxed to keep an idle connection's task small.
            Box::pin(clock::sleep_until(Some(*until))).await;
            Gate::Open
        }
        Gate::Memory(permit) => Gate::Granted(permit.await),
    };
}

fn message_bytes(response: &ToDevice) -> Option<u32> {
    if let ToDevice::Message { bytes, .. } = response { Some(*bytes) } else { None }
}

/// Returns `true` for a native message that is resent because its confirm is late.
fn is_resend(response: &ToDevice) -> bool {
    matches!(response, ToDevice::Message { request: RequestId(0), .. })
}

fn is_settlement(response: &ToDevice) -> bool {
    matches!(
        response,
        ToDevice::Frame { frame: Frame::Confirmed { .. } | Frame::Released(_) | Frame::Rejected(..), .. }
    )
}
