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
    unanswered: Option<Instant>,
}

impl Heartbeat {
    /// Starts the heartbeat timer for a call. Returns `None` if the interval is 0.
    pub(crate) fn new(interval_s: u32, now: Instant) -> Option<Self> {
        let interval = Duration::from_secs(interval_s.into());
        (interval_s != 0).then(|| Self { interval, next: now + interval, unanswered: None })
    }

    /// Returns the next deadline. Any data received after a heartbeat counts as its response.
    pub(crate) fn poll_timeout(&self, heard: Instant) -> Instant {
        match self.answer_due(heard) {
            Some(due) => due.min(self.next),
            None => self.next,
        }
    }

    /// Sends a heartbeat if one is due, or returns an error if the client did not respond in time.
    pub(crate) fn handle_timeout(
        &mut self,
        now: Instant,
        heard: Instant,
        out: &mut Outbound,
    ) -> Result<(), ConnectionError> {
        match self.answer_due(heard) {
            Some(due) if due <= now => {
                return Err(ConnectionError::Silent("for a heartbeat in a waiting MQGET"));
            }
            Some(_) => {}
            None => self.unanswered = None,
        }
        if self.next <= now {
            // IBM's client was observed to respond during a waiting MQGET if CONFIRM_REQUEST is the only
            // flag.
            out.control(Address::PLAIN, SegmentType::HEARTBEAT, ControlFlags1::CONFIRM_REQUEST, &[]);
            self.unanswered.get_or_insert(now);
            self.next = now + self.interval;
        }
        Ok(())
    }

    fn answer_due(&self, heard: Instant) -> Option<Instant> {
        let sent = self.unanswered.filter(|sent| heard <= *sent)?;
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
    asked: Option<Instant>,
}

impl SocketHeartbeat {
    /// Creates the heartbeat timer for a socket. Returns `None` if the interval is 0.
    pub(crate) fn new(interval_s: u32) -> Option<Self> {
        (interval_s != 0).then(|| Self { interval: Duration::from_secs(interval_s.into()), asked: None })
    }

    /// Returns the next deadline. Any data received after a heartbeat counts as its response.
    pub(crate) fn poll_timeout(&self, heard: Instant) -> Instant {
        match self.unanswered(heard) {
            Some(asked) => asked + self.interval.clamp(GRACE_MIN, GRACE_MAX),
            None => heard + self.interval + SERVER_DELAY,
        }
    }

    /// Sends a heartbeat if one is due, or returns an error if the client did not respond in time.
    pub(crate) fn handle_timeout(
        &mut self,
        now: Instant,
        heard: Instant,
        out: &mut Outbound,
    ) -> Result<(), ConnectionError> {
        if self.poll_timeout(heard) > now {
            return Ok(());
        }
        if self.unanswered(heard).is_some() {
            return Err(ConnectionError::Silent("for a heartbeat on a shared socket"));
        }
        out.control(Address::SOCKET, SegmentType::HEARTBEAT, ControlFlags1::CONFIRM_REQUEST, &[]);
        self.asked = Some(now);
        Ok(())
    }

    fn unanswered(&self, heard: Instant) -> Option<Instant> {
        self.asked.filter(|asked| heard <= *asked)
    }
}
