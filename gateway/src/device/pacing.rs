//! Delays messages that wait for a byte rate limit or for memory, without blocking their connection.
//! Responses that do not depend on them are sent first, so acknowledgements, puts and pings are still served.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::{Duration, Instant};

use mqe::RequestId;
use mqe::frame::Frame;

use super::core_connection::Attachment;
use crate::clock;
use crate::core::{Share, Stopped, ToDevice};

/// How long a connection counts as slow after a message was delayed.
const SLOW_FOR: Duration = Duration::from_secs(30);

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
    Memory(Pin<Box<dyn Future<Output = Option<Share>> + Send + 'a>>),
    Granted(Option<Share>),
}

impl Backlog<'_> {
    /// Marks the link as slow, which suppresses resends. On a slow link, a resend is due before the device
    /// can confirm, so resends would saturate the link forever.
    pub(super) fn note_slow(&mut self, now: Instant) {
        self.slow_until = Some(now + SLOW_FOR);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Returns whether a response may be sent ahead of the held messages.
    fn is_independent(&self, answer: &ToDevice) -> bool {
        if is_settlement(answer) {
            // After a settlement the device forgets the uid, and would treat a later resend as a new message.
            return !self.held.iter().any(|held| is_repeat(held) || is_settlement(held));
        }
        !matches!(answer, ToDevice::Message { .. } | ToDevice::Frame { frame: Frame::End { .. }, .. })
    }
}

impl Attachment<'_> {
    /// Waits for the next response that can be sent. For a message, its memory permit is added to `shares`.
    /// Cancel safe.
    pub(super) async fn next_answer(&mut self) -> Result<Box<ToDevice>, Stopped> {
        loop {
            if let Some(answer) = self.release_held() {
                return Ok(answer);
            }
            tokio::select! {
                biased;
                () = opens(&mut self.backlog.gate) => {}
                answer = self.answers.recv() => {
                    if let Some(answer) = self.pass_or_hold(answer.ok_or(Stopped)?) {
                        return Ok(answer);
                    }
                }
            }
        }
    }

    /// Returns a response that can be sent without waiting.
    pub(super) fn try_next_answer(&mut self) -> Option<Box<ToDevice>> {
        let mut next = self.release_held();
        while next.is_none() {
            let answer = self.answers.try_recv().ok()?;
            next = self.pass_or_hold(answer);
        }
        next
    }

    fn release_held(&mut self) -> Option<Box<ToDevice>> {
        let bytes = message_bytes(self.backlog.held.front()?);
        if bytes.is_some_and(|bytes| !self.admits(bytes)) {
            return None;
        }
        let answer = self.backlog.held.pop_front();
        if self.backlog.held.is_empty() {
            self.backlog.held = VecDeque::new();
            self.backlog.note_slow(clock::now().instant);
        }
        answer
    }

    fn pass_or_hold(&mut self, answer: Box<ToDevice>) -> Option<Box<ToDevice>> {
        let Backlog { held, slow_until, .. } = &self.backlog;
        if is_repeat(&answer)
            && (!held.is_empty() || slow_until.is_some_and(|until| clock::now().instant < until))
        {
            return None;
        }
        let passes = if held.is_empty() {
            message_bytes(&answer).is_none_or(|bytes| self.admits(bytes))
        } else {
            self.backlog.is_independent(&answer)
        };
        if passes {
            return Some(answer);
        }
        self.backlog.held.push_back(answer);
        None
    }

    /// Charges the first message to the rate limits and reserves its memory. If that requires waiting, sets
    /// the gate and returns `false`.
    fn admits(&mut self, bytes: u32) -> bool {
        match &mut self.backlog.gate {
            Gate::Open => {}
            Gate::Rate(_) | Gate::Memory(_) => return false,
            Gate::Granted(share) => {
                self.shares.extend(share.take());
                self.backlog.gate = Gate::Open;
                return true;
            }
        }
        let (now, messages) = (clock::now().instant, self.backlog.held.len() + self.answers.len());
        while let Some(wait) = self.flow.pay(now, bytes.into(), messages as u64) {
            if !wait.is_zero() {
                self.backlog.gate = Gate::Rate(now + wait);
                return false;
            }
        }
        let bodies = &self.server.bodies;
        let Some(share) = bodies.try_share(bytes as usize) else {
            self.backlog.gate = Gate::Memory(Box::pin(bodies.share(bytes as usize)));
            return false;
        };
        self.shares.push(share);
        true
    }
}

async fn opens(gate: &mut Gate<'_>) {
    *gate = match gate {
        Gate::Open | Gate::Granted(_) => std::future::pending().await,
        Gate::Rate(until) => {
            // Boxed to keep an idle connection's task small.
            Box::pin(clock::until(Some(*until))).await;
            Gate::Open
        }
        Gate::Memory(share) => Gate::Granted(share.await),
    };
}

fn message_bytes(answer: &ToDevice) -> Option<u32> {
    if let ToDevice::Message { bytes, .. } = answer { Some(*bytes) } else { None }
}

/// Returns `true` for a native message that is resent because its confirm is late.
fn is_repeat(answer: &ToDevice) -> bool {
    matches!(answer, ToDevice::Message { request: RequestId(0), .. })
}

fn is_settlement(answer: &ToDevice) -> bool {
    matches!(
        answer,
        ToDevice::Frame { frame: Frame::Confirmed { .. } | Frame::Released(_) | Frame::Rejected(..), .. }
    )
}
