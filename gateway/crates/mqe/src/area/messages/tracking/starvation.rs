//! Notices the devices that keep taking messages ahead of a version, which may then wait for ever.
//!
//! The cause is a higher priority, a subscription that the version does not match, or a device that defers it. Nothing here is
//! stored, so the time begins again at a start.

use std::collections::BTreeMap;

use mq_wire::MsgId;
use store::Id;

use super::Tracking;
use super::record::{CopyRef, CopyState, FIRST_ID, Record};
use super::replace::{Key, Slot};
use crate::area::common::DeviceNumber;
use crate::area::messages::Messages;
use crate::area::messages::queue::Entry;

/// The time after which that is a problem. It is long, so that an urgent backlog on a slow link is not.
const STARVED_MS_MIN: u64 = 15 * 60_000;
/// The number of messages that must have passed too, so that a device which seldom connects is not named for one or two.
const PASSING_MESSAGES_MIN: u8 = 5;

/// The devices whose latest confirmed messages have each passed a waiting one.
#[derive(Debug, Default)]
pub(super) struct Starvation(BTreeMap<DeviceNumber, Passing>);

/// A series of such messages.
#[derive(Debug)]
struct Passing {
    first_ms: u64,
    last_ms: u64,
    messages: u8,
    /// The id and priority of the last one.
    id: Id,
    priority: u8,
    /// The messages that have replaced a starved one since then.
    successors: BTreeMap<Key, MsgId>,
}

impl Passing {
    fn is_long(&self) -> bool {
        self.last_ms >= self.first_ms + STARVED_MS_MIN && self.messages >= PASSING_MESSAGES_MIN
    }

    fn is_successor(&self, record: &Record) -> bool {
        self.successors.get(&Slot::new(DeviceNumber::NONE, record).key()) == Some(&record.msg_id)
    }
}

impl Tracking {
    /// Iterates over the devices at which a version may be starved.
    pub(super) fn starving_devices(&self) -> impl Iterator<Item = DeviceNumber> {
        self.starvation.0.iter().filter(|(_, passing)| passing.is_long()).map(|(number, _)| *number)
    }

    /// Returns whether a device has been passing waiting messages for long, and has last passed this copy.
    pub(super) fn is_starved(&self, at: CopyRef) -> bool {
        let Some(((id, copy), record)) = self.records.copy(at).zip(self.records.get(at.record)) else {
            return false;
        };
        self.long_passing(copy.number, record)
            .is_some_and(|it| id < it.id || record.priority < it.priority || it.is_successor(record))
    }

    /// Lets a new message count as starved in place of an older one, unless it has a higher priority or the device has gone.
    pub(super) fn pass_on_starvation(&mut self, older: CopyRef, new: Id) {
        if self.starvation.0.is_empty() {
            return;
        }
        let Some(copy) = self.records.copy_at(older).filter(|_| self.is_starved(older)) else { return };
        let Some((old, new)) = self.records.get(older.record).zip(self.records.get(new)) else { return };
        if let Some(passing) = self.starvation.0.get_mut(&copy.number)
            && copy.state != CopyState::Delivered
            && new.priority <= old.priority
            && new.arrived_ms <= passing.last_ms + STARVED_MS_MIN
        {
            passing.successors.insert(Slot::new(copy.number, new).key(), new.msg_id);
        }
    }

    /// Like [`Self::is_starved`], for a version whose copy was dropped.
    pub(super) fn is_starved_of(&self, number: DeviceNumber, msg_id: MsgId) -> bool {
        let mut records = self.records.with_msg_id(msg_id, FIRST_ID);
        records.any(|(_, record)| self.long_passing(number, record).is_some())
    }

    /// Returns a device's series, if that is long and has continued since a message or its predecessor arrived.
    fn long_passing(&self, number: DeviceNumber, record: &Record) -> Option<&Passing> {
        self.starvation
            .0
            .get(&number)
            .filter(|it| it.is_long() && (record.arrived_ms <= it.last_ms || it.is_successor(record)))
    }
}

impl Messages {
    /// Records whether a message that a device has confirmed has passed a waiting one.
    pub(in crate::area::messages) fn note_passing(&mut self, number: DeviceNumber, confirmed: &Entry) {
        if !self.tracking.has_versions() {
            return;
        }
        let mut heads = self.mailboxes[number].queue.heads(|_| false);
        // A copy that has reached the age limit is about to be made again.
        let has_passed = heads.any(|(priority, id)| id < confirmed.id || priority < confirmed.priority)
            || self.tracking.versions.may_owe(number);
        let devices = &mut self.tracking.starvation.0;
        let earlier = devices.remove(&number);
        if has_passed {
            let last_ms = self.now.wall_ms;
            let first_ms = earlier.as_ref().map_or(last_ms, |passing| passing.first_ms);
            let messages = earlier.map_or(1, |passing| passing.messages.saturating_add(1));
            let Entry { id, priority, .. } = *confirmed;
            devices.insert(
                number,
                Passing { first_ms, last_ms, messages, id, priority, successors: BTreeMap::new() },
            );
        }
    }
}
