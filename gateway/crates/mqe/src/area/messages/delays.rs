//! Delayed release: the message keeps its position in the queue, but is skipped until its delay has passed.
//!
//! Delays are only a hint, so they are not stored. They survive a reconnect, but not a restart. A *suspended* message is skipped
//! in the same way, for as long as the gateway that it has come from has halted its rollout.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use store::Id;

use super::Messages;
use crate::Uid;
use crate::area::common::DeviceNumber;

/// The maximum number of delayed messages per device, because each GET has to skip them. Further releases get
/// no delay.
const DELAYS_MAX: usize = 1_024;
/// The maximum length of a delay.
const DELAY_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The maximum number of delays that expire in one step.
const STEP_MAX: usize = 1_000;

/// The delayed messages, by device number and id. Some of them may already have been deleted.
#[derive(Debug, Default)]
pub(crate) struct Delays {
    all: BTreeSet<(DeviceNumber, Id)>,
    deadlines: BTreeSet<(Instant, DeviceNumber, Id)>,
    suspended: BTreeSet<(DeviceNumber, Id)>,
}

impl Delays {
    pub(crate) fn contains(&self, number: DeviceNumber, id: Id) -> bool {
        self.all.contains(&(number, id)) || self.suspended.contains(&(number, id))
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, ..)| *at)
    }

    pub(super) fn ids_for(&self, number: DeviceNumber) -> impl Iterator<Item = Id> {
        let suspended = self.suspended.range(number.messages()).filter(|key| !self.all.contains(key));
        self.all.range(number.messages()).chain(suspended).map(|(_, id)| *id)
    }

    /// Sets the suspended messages. Those that no longer are get a deadline, which offers them to their devices.
    pub(super) fn set_suspended(&mut self, messages: BTreeSet<(DeviceNumber, Id)>, now: Instant) {
        let released = self.suspended.difference(&messages);
        self.deadlines.extend(released.map(|(number, id)| (now, *number, *id)));
        self.suspended = messages;
    }
}

impl Messages {
    pub(crate) fn is_delayed(&self, number: DeviceNumber, id: Id) -> bool {
        self.delays.contains(number, id)
    }

    /// Starts the delay of an in-doubt message that is about to be requeued.
    pub(crate) fn delay(&mut self, number: DeviceNumber, uid: Uid, delay_ms: u32) {
        if self.is_own(uid)
            && self.mailboxes[number].doubt(uid.id).is_some()
            && self.delays.ids_for(number).count() < DELAYS_MAX
            && self.delays.all.insert((number, uid.id))
        {
            let delay = Duration::from_millis(delay_ms.into()).min(DELAY_MAX);
            self.delays.deadlines.insert((self.now.instant + delay, number, uid.id));
        }
    }

    /// Ends some of the delays that have passed, and returns their devices.
    pub(crate) fn end_delays(&mut self, now: Instant) -> BTreeSet<DeviceNumber> {
        let mut devices = BTreeSet::new();
        let count = self.delays.deadlines.iter().take(STEP_MAX).take_while(|(at, ..)| *at <= now).count();
        for (_, number, id) in std::iter::from_fn(|| self.delays.deadlines.pop_first()).take(count) {
            self.delays.all.remove(&(number, id));
            devices.insert(number);
        }
        devices
    }
}
