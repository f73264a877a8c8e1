//! Heartbeats. On an unshared connection they are sent only during a waiting MQGET, because clients read them
//! at no other time. On a shared socket they are sent whenever the client has been silent for the heartbeat
//! interval.

use std::time::{Duration, Instant};

use mq_wire::{ControlFlags1, SegmentType};

use crate::error::ConnectionError;
use crate::link::{Address, Outbound};

/// The minimum time that a client has to respond, even if the interval is shorter.
const GRACE_MIN: Duration = Duration::from_secs(10);
/// The maximum time that a client has to respond, even if the interval is longer.
const GRACE_MAX: Duration = Duration::from_secs(60);

/// The heartbeat state of one waiting MQGET.
#[derive(Debug)]
pub(crate) struct Heartbeat {
    interval: Duration,
    next: Instant,
    /// The time at which the oldest unanswered heartbeat was sent.
    unanswered_since: Option<Instant>,
}

impl Heartbeat {
    /// Starts the heartbeat timer for a call. Returns `None` if the interval is 0.
    pub(crate) fn new(interval_s: u32, now: Instant) -> Option<Self> {
        let interval = Duration::from_secs(interval_s.into());
        (interval_s != 0).then(|| Self { interval, next: now + interval, unanswered_since: None })
    }

    /// Returns the next deadline. Any data received after a heartbeat counts as its response.
    pub(crate) fn poll_timeout(&self, last_received: Instant) -> Instant {
        match self.response_deadline(last_received) {
            Some(due) => due.min(self.next),
            None => self.next,
        }
    }

    /// Sends a heartbeat if one is due, or returns an error if the client did not respond in time.
    pub(crate) fn handle_timeout(
        &mut self,
        now: Instant,
        last_received: Instant,
        out: &mut Outbound,
    ) -> Result<(), ConnectionError> {
        match self.response_deadline(last_received) {
            Some(due) if due <= now => {
                return Err(ConnectionError::Silent("for a heartbeat in a waiting MQGET"));
            }
            Some(_) => {}
            None => self.unanswered_since = None,
        }
        if self.next <= now {
            // IBM's client was observed to respond during a waiting MQGET if CONFIRM_REQUEST is the only
            // flag.
            out.send_control(Address::UNSHARED, SegmentType::HEARTBEAT, ControlFlags1::CONFIRM_REQUEST, &[]);
            self.unanswered_since.get_or_insert(now);
            self.next = now + self.interval;
        }
        Ok(())
    }

    fn response_deadline(&self, last_received: Instant) -> Option<Instant> {
        let sent = self.unanswered_since.filter(|sent| last_received <= *sent)?;
        Some(sent + self.interval.clamp(GRACE_MIN, GRACE_MAX))
    }
}

/// The delay that the server adds to the interval, so that the client's own heartbeat is sent first.
const SERVER_DELAY: Duration = Duration::from_secs(5);

/// The heartbeat state of a shared socket.
#[derive(Debug)]
pub(crate) struct SocketHeartbeat {
    interval: Duration,
    /// The time at which the last heartbeat was sent.
    sent_at: Option<Instant>,
}

impl SocketHeartbeat {
    /// Creates the heartbeat timer for a socket. Returns `None` if the interval is 0.
    pub(crate) fn new(interval_s: u32) -> Option<Self> {
        (interval_s != 0).then(|| Self { interval: Duration::from_secs(interval_s.into()), sent_at: None })
    }

    /// Returns the next deadline. Any data received after a heartbeat counts as its response.
    pub(crate) fn poll_timeout(&self, last_received: Instant) -> Instant {
        match self.unanswered_since(last_received) {
            Some(sent_at) => sent_at + self.interval.clamp(GRACE_MIN, GRACE_MAX),
            None => last_received + self.interval + SERVER_DELAY,
        }
    }

    /// Sends a heartbeat if one is due, or returns an error if the client did not respond in time.
    pub(crate) fn handle_timeout(
        &mut self,
        now: Instant,
        last_received: Instant,
        out: &mut Outbound,
    ) -> Result<(), ConnectionError> {
        if self.poll_timeout(last_received) > now {
            return Ok(());
        }
        if self.unanswered_since(last_received).is_some() {
            return Err(ConnectionError::Silent("for a heartbeat on a shared socket"));
        }
        out.send_control(Address::SOCKET, SegmentType::HEARTBEAT, ControlFlags1::CONFIRM_REQUEST, &[]);
        self.sent_at = Some(now);
        Ok(())
    }

    fn unanswered_since(&self, last_received: Instant) -> Option<Instant> {
        self.sent_at.filter(|sent_at| last_received <= *sent_at)
    }
}
