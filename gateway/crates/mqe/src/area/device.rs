//! The in-memory state of one device. The part that every device has is small. State that only a connected or
//! unsettled device needs is allocated separately.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use mq_wire::Reason;
use store::{Batch, Commit, Id, OwnerId, Position};

use super::access::{Access, AccessState, Credential};
use super::clear::PendingPurge;
use super::counters::{Counter, Counters, Counts};
use super::hosted::Protocol;
use super::index::{Index, NEVER};
use super::keys;
use super::puts::{PutDigest, PutHistory};
use super::queue::{Entry, SubQueue};
use super::selection::Selection;
use crate::{ConnId, DeviceName, Incarnation, RequestId, Sequence, SessionId};

/// The bit that is set in the owner id of a device, and clear in that of a queue.
const DEVICE_BIT: u64 = 1 << 63;

/// Returns the store's owner id for the messages of the device with this number.
pub fn owner(number: u32) -> OwnerId {
    OwnerId(DEVICE_BIT | u64::from(number))
}

/// Returns the device number in an owner id, or `None` if the id is not a device's.
pub fn owner_device_number(owner: OwnerId) -> Option<u32> {
    if owner.0 & DEVICE_BIT == 0 { None } else { u32::try_from(owner.0 & !DEVICE_BIT).ok() }
}

/// The state that every device has, 152 bytes in size. A device that has put messages uses 48 more in `put_histories`,
/// and 4 for each digest.
#[derive(Debug)]
pub(super) struct Device {
    pub(super) name: DeviceName,
    pub(super) number: u32,
    /// The highest incarnation ever issued.
    pub(super) highest_incarnation: Incarnation,
    /// The incarnation that is currently active.
    pub(super) active_incarnation: Incarnation,
    /// The number of messages in open units.
    pub(super) uncommitted: u32,
    /// The session of the last RESUME.
    pub(super) last_session: SessionId,
    /// The total size of the device's messages.
    pub(super) bytes: u64,
    pub(super) counts: Counts,
    credential: Credential,
    pub(super) access: Access,
    pub(super) queue: SubQueue,
    /// The put histories of the most recent incarnations, oldest first.
    pub(super) put_histories: Box<[(Incarnation, PutHistory)]>,
    pub(super) active: Option<Box<ActiveState>>,
    /// The time at which the expiry sweep next visits the device, in seconds since the Unix epoch (see
    /// [`Index`]).
    pub(super) sweep_due_s: u32,
    pub(super) flags: Flags,
}

/// The device's flags, packed into one byte because [`Device`] has no space for more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Flags(u8);

impl Flags {
    /// The device was added by an operator, not enrolled automatically.
    pub(super) const LISTED: Self = Self(1);
    /// An operator has allowed the next HELLO, regardless of its incarnation.
    pub(super) const RESET: Self = Self(2);
    /// The counters have changed since they were last stored.
    pub(super) const COUNTERS_DIRTY: Self = Self(4);
    /// The device was connected, or its entries were loaded, since the last eviction pass.
    pub(super) const RECENT: Self = Self(8);
    /// The record is a placeholder that holds the parked messages of an unknown device.
    pub(super) const PARKED: Self = Self(16);
    /// Delivery is paused. This flag is stored as part of the access state.
    const PAUSED: Self = Self(32);
    /// The device is in one of the lists of candidates for offloading.
    pub(super) const RESIDENT: Self = Self(64);
    /// The device is being moved or has moved, so this gateway neither delivers nor deletes its messages.
    /// Derived from its role, and not stored.
    pub(super) const HELD: Self = Self(128);

    pub(super) fn contains(self, flag: Self) -> bool {
        self.0 & flag.0 != 0
    }

    /// Sets or clears a flag, and returns its previous value.
    pub(super) fn set(&mut self, flag: Self, on: bool) -> bool {
        let was = self.contains(flag);
        self.0 = if on { self.0 | flag.0 } else { self.0 & !flag.0 };
        was
    }

    /// Returns the flags that are stored in the device's record.
    pub(super) fn to_byte(self) -> u8 {
        self.0 & (Self::LISTED.0 | Self::RESET.0 | Self::PARKED.0)
    }

    pub(super) fn from_byte(byte: u8) -> Self {
        Self(Self(byte).to_byte())
    }
}

/// The state that only a connected or unsettled device needs.
#[derive(Debug, Default)]
pub(super) struct ActiveState {
    pub(super) in_doubt: BTreeMap<Id, InDoubtMessage>,
    pub(super) delivery_mark: DeliveryMark,
    pub(super) tombstones: BTreeSet<Id>,
    /// The connection that messages are delivered to.
    pub(super) link: Option<Link>,
    /// A second connection of the device, which can only put and acknowledge messages. Exactly one of the two
    /// connections is HTTP.
    pub(super) second_link: Option<Box<Link>>,
    pub(super) timer: Option<Instant>,
    pub(super) purge: Option<Box<PendingPurge>>,
}

impl ActiveState {
    /// Adds a connection, and returns the one that it replaces: HTTP replaces only HTTP.
    pub(super) fn attach(&mut self, link: Link) -> Option<Link> {
        let replaced = self.detach(|old| old.is_http() == link.is_http());
        match self.link {
            Some(_) => self.second_link = Some(Box::new(link)),
            None => self.link = Some(link),
        }
        replaced
    }

    /// Removes the connection that matches.
    pub(super) fn detach(&mut self, matches: impl Fn(&Link) -> bool) -> Option<Link> {
        self.set_primary_link(&matches);
        let removed = self.link.take_if(|link| matches(link))?;
        self.link = self.second_link.take().map(|link| *link);
        Some(removed)
    }

    /// Makes the matching connection the one that messages are delivered to.
    pub(super) fn set_primary_link(&mut self, matches: impl Fn(&Link) -> bool) {
        if let Some((link, second)) = self.link.as_mut().zip(self.second_link.as_deref_mut())
            && matches(second)
        {
            std::mem::swap(link, second);
        }
    }
}

/// A message that was sent to the device and is not settled yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct InDoubtMessage {
    pub(super) entry: Entry,
    /// When the message was last sent, or `None` if no resend timer is running, as after a restart.
    pub(super) sent_at: Option<Instant>,
    /// When the message reaches the in-doubt age limit and is forcibly removed.
    pub(super) deadline: Option<Instant>,
    /// The reason, if the device has rejected the message and it is not on the dead-letter queue yet.
    pub(super) reject_reason: Option<Reason>,
}

/// The delivery mark: for each priority, the highest order key sent since the last RESUME, plus the time of
/// the last delivery (exactly-once.md#gateway-to-device).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct DeliveryMark {
    pub(super) last_delivery_ms: u64,
    pub(super) highest_by_priority: Vec<(u8, u64)>,
    /// Messages below the delivery mark that were never sent, because their transaction committed after a
    /// newer message was sent.
    pub(super) unsent_ids: BTreeSet<Id>,
}

impl DeliveryMark {
    pub(super) fn covers(&self, priority: u8, id: Id) -> bool {
        let below = self.highest_by_priority.iter().any(|(p, order)| *p == priority && id.as_u64() <= *order);
        below && !self.unsent_ids.contains(&id)
    }

    /// Raises the mark to cover a message. Returns whether the mark changed.
    pub(super) fn raise(&mut self, priority: u8, id: Id) -> bool {
        let order = id.as_u64();
        let excepted = self.unsent_ids.remove(&id);
        match self.highest_by_priority.iter_mut().find(|(p, _)| *p == priority) {
            Some((_, highest)) if *highest >= order => excepted,
            Some((_, highest)) => {
                *highest = order;
                true
            }
            None => {
                self.highest_by_priority.push((priority, order));
                true
            }
        }
    }
}

/// A connection of a device.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) conn: ConnId,
    pub(super) session: SessionId,
    pub(super) incarnation: Incarnation,
    pub(super) resumed: bool,
    /// The protocol of an MQTT or HTTP connection, whose session state the gateway keeps, or `None` for the
    /// native protocol.
    pub(super) protocol: Option<Protocol>,
    /// A message that was sent repeatedly and never settled. No further message is sent while it is in doubt.
    pub(super) suspected_poison: Option<Id>,
    pub(super) waiting_get: Option<WaitingGet>,
    /// The messages that the connection's subscriptions may match, or `None` if it takes all messages.
    pub(super) selection: Option<Box<Selection>>,
    /// The put that got a BUSY response and has not been repeated yet.
    pub(super) busy_sequence: Option<Sequence>,
    /// The number of admitted puts that have no response yet.
    pub(super) puts_in_flight: u32,
    /// The digests of the admitted puts that are not recorded yet.
    pub(super) put_digests: BTreeMap<Sequence, PutDigest>,
    /// The in-flight puts that wait for their outbox entry to complete, each with its request id and
    /// deadline.
    pub(super) deferred_puts: BTreeMap<Sequence, (RequestId, Instant)>,
    /// The journal position of the most recent change to the device. Responses such as "already gone" and
    /// "none" wait until it is durable (exactly-once.md#general-rules).
    pub(super) last_change: Position,
}

impl Link {
    pub(super) fn is_http(&self) -> bool {
        self.protocol == Some(Protocol::Http)
    }
}

/// A GET that waits for a message.
#[derive(Debug, Clone, Copy)]
pub(super) struct WaitingGet {
    pub(super) request: RequestId,
    pub(super) messages: u32,
    pub(super) bytes: u32,
    pub(super) deadline: Instant,
}

impl Device {
    pub(super) fn new(name: DeviceName, number: u32) -> Self {
        Self {
            name,
            number,
            highest_incarnation: Incarnation(0),
            active_incarnation: Incarnation(0),
            uncommitted: 0,
            last_session: SessionId(0),
            bytes: 0,
            counts: Counts::default(),
            credential: Credential::None,
            access: Access::Enabled,
            queue: SubQueue::default(),
            put_histories: Box::default(),
            sweep_due_s: NEVER,
            flags: Flags::default(),
            active: None,
        }
    }

    /// Returns the active state, allocating it if necessary.
    pub(super) fn active(&mut self) -> &mut ActiveState {
        self.active.get_or_insert_default()
    }

    pub(super) fn link(&self) -> Option<&Link> {
        self.active.as_ref()?.link.as_ref()
    }

    pub(super) fn link_mut(&mut self) -> Option<&mut Link> {
        self.active.as_mut()?.link.as_mut()
    }

    pub(super) fn links(&self) -> impl Iterator<Item = &Link> {
        self.active.iter().flat_map(|active| active.link.iter().chain(active.second_link.as_deref()))
    }

    pub(super) fn links_mut(&mut self) -> impl Iterator<Item = &mut Link> {
        self.active
            .iter_mut()
            .flat_map(|active| active.link.iter_mut().chain(active.second_link.as_deref_mut()))
    }

    pub(super) fn link_for(&self, conn: ConnId) -> Option<&Link> {
        self.links().find(|link| link.conn == conn)
    }

    pub(super) fn link_for_mut(&mut self, conn: ConnId) -> Option<&mut Link> {
        self.links_mut().find(|link| link.conn == conn)
    }

    /// Returns whether a message was sent to the device and is neither confirmed nor rejected.
    pub(super) fn is_unsettled(&self, id: Id) -> bool {
        self.active
            .as_ref()
            .and_then(|active| active.in_doubt.get(&id))
            .is_some_and(|doubt| doubt.reject_reason.is_none())
    }

    pub(super) fn in_doubt_count(&self) -> usize {
        self.active.as_ref().map_or(0, |active| active.in_doubt.len())
    }

    pub(super) fn access_state(&self) -> AccessState {
        AccessState {
            credential: self.credential,
            access: self.access,
            paused: self.flags.contains(Flags::PAUSED),
        }
    }

    pub(super) fn set_access_state(&mut self, state: AccessState) {
        (self.credential, self.access) = (state.credential, state.access);
        self.flags.set(Flags::PAUSED, state.paused);
    }

    /// Returns whether this is an actual device, not a placeholder for parked messages or for a class.
    pub(super) fn is_known(&self) -> bool {
        !self.flags.contains(Flags::PARKED) && !self.name.is_class()
    }

    /// Returns the number of waiting messages to announce to the device. This is 0 while it is paused,
    /// because it would otherwise request them endlessly.
    pub(super) fn available_count(&self) -> usize {
        if self.access_state().paused { 0 } else { self.queue.len() }
    }

    /// Returns the number of messages that are waiting, in doubt or in open units.
    pub(super) fn message_count(&self) -> usize {
        self.queue.len() + self.in_doubt_count() + self.uncommitted as usize
    }

    /// Returns the number of invisible messages that a purge has yet to delete.
    pub(super) fn purging_count(&self) -> usize {
        let clearing = self.active.as_deref().and_then(|active| active.purge.as_deref());
        clearing.map_or(0, PendingPurge::len)
    }

    /// Finds a message that is waiting, or that a purge has yet to delete.
    pub(super) fn find(&self, id: Id) -> Option<Entry> {
        let clearing =
            || self.active.as_deref()?.purge.as_deref()?.remaining().iter().find_map(|queue| queue.find(id));
        self.queue.find(id).or_else(clearing)
    }

    /// Removes a message from the queue or from a purge in progress, so that the caller can settle it.
    pub(super) fn take(&mut self, id: Id, index: &mut Index) -> Option<Entry> {
        let before = self.queue.bytes();
        if let Some(entry) = self.queue.remove(id) {
            index.on_dequeue(self, before);
            return Some(entry);
        }
        let entry = self.active.as_deref_mut()?.purge.as_deref_mut()?.remove(id)?;
        self.bytes += u64::from(entry.length());
        Some(entry)
    }

    /// Returns the device's counters, given that `offloaded` of its messages are offloaded.
    pub(super) fn counters(&self, offloaded: usize) -> Counters {
        self.counts.get().with_accepted(
            (self.queue.len() + self.in_doubt_count() + self.purging_count() + offloaded) as u64,
        )
    }

    pub(super) fn count(&mut self, counter: Counter, count: u64) {
        self.counts.add(counter, count);
        self.flags.set(Flags::COUNTERS_DIRTY, true);
    }

    /// Returns the position that must be durable before a response is sent to the device.
    pub(super) fn last_change(&self) -> Position {
        self.links().map(|link| link.last_change).max().unwrap_or_default()
    }

    /// Records that the device's state changes at `position`.
    pub(super) fn record_change(&mut self, position: Position, last_change: &mut Position) {
        *last_change = position.max(*last_change);
        for link in self.links_mut() {
            link.last_change = position.max(link.last_change);
        }
    }

    /// Frees the active state if it is empty. Returns whether the device has a delivery mark that can be
    /// removed.
    pub(super) fn shrink_if_idle(&mut self) -> bool {
        let settled = self.active.as_ref().is_some_and(|active| {
            active.in_doubt.is_empty()
                && active.tombstones.is_empty()
                && active.link.is_none()
                && active.delivery_mark.highest_by_priority.is_empty()
                && active.purge.is_none()
        });
        if settled {
            self.active = None;
        }
        self.has_obsolete_delivery_mark()
    }

    /// Returns whether the device has a delivery mark that is obsolete, because it is disconnected and has
    /// nothing in doubt.
    pub(super) fn has_obsolete_delivery_mark(&self) -> bool {
        let idle = |active: &ActiveState| {
            active.in_doubt.is_empty()
                && active.link.is_none()
                && !active.delivery_mark.highest_by_priority.is_empty()
        };
        self.active.as_deref().is_some_and(idle)
    }

    /// Inserts a message into the queue, in priority and id order.
    pub(super) fn enqueue(&mut self, entry: Entry, index: &mut Index) {
        let before = self.queue.bytes();
        index.on_enqueue(self, entry.expiry_ms);
        self.queue.insert(entry);
        index.on_resize(before, &self.queue);
        let Some(active) = self.active.as_deref_mut() else { return };
        let links = active.link.iter_mut().chain(active.second_link.as_deref_mut());
        for selection in links.filter_map(|link| link.selection.as_deref_mut()) {
            selection.add(entry, &self.queue);
        }
    }

    /// Adds the commit to the batch, together with any changed counters. Later responses wait until it is
    /// durable.
    pub(super) fn commit(&mut self, mut commit: Commit, batch: &mut Batch, last_change: &mut Position) {
        self.commit_counters(&mut commit);
        if !commit.is_empty() {
            self.record_change(batch.position(), last_change);
            batch.commit(commit);
        }
    }

    /// Adds any changed counters to `commit`, which the caller must add to the batch immediately.
    pub(super) fn commit_counters(&mut self, commit: &mut Commit) {
        if self.flags.set(Flags::COUNTERS_DIRTY, false) {
            commit.set(keys::counters(self.number), self.counts.to_bytes());
        }
    }

    /// Writes the device's record to `commit`.
    pub(super) fn save_record(&self, commit: &mut Commit) {
        commit.set(keys::device(&self.name), keys::encode_device(self));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An idle device may cost at most 300 bytes across the whole process, including its keys in the store.
    #[test]
    fn idle_device_is_small() {
        assert_eq!(size_of::<Option<Device>>(), 152);
        assert_eq!(size_of::<(Incarnation, PutHistory)>(), 40);
    }
}
