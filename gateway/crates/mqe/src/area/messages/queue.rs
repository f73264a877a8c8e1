//! The index of a device's waiting messages, ordered by descending priority and then by id. It uses 24 bytes
//! per message, 16 more for one that can expire, and no heap memory for an empty queue.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use bytes::{Buf, BufMut};
use store::{Id, Location};

use crate::frame::MessageHead;
use crate::{Now, Uid};

/// The maximum message length that an entry can represent in its 27 bits.
pub(crate) const LENGTH_MAX: u32 = (1 << 27) - 1;
const PERSISTENT: u32 = 1 << 27;
/// Set if the sender requested a delivery or expiry report.
const REPORTS: u32 = 1 << 28;
const DELIVERIES_SHIFT: u32 = 29;
/// The value at which the delivery count saturates.
pub(crate) const DELIVERIES_MAX: u8 = 7;
/// The number of entries up to which removing them individually is cheaper than a pass over their priority
/// bucket.
const SINGLE_REMOVALS_MAX: usize = 8;

/// The number of new messages at which the ranks of a queue are dropped.
const UNRANKED_MAX: usize = 100_000;

/// The index entry of a stored message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) id: Id,
    /// The expiry time, or 0 if the message never expires.
    pub(crate) expiry_ms: u64,
    pub(crate) location: Location,
    /// From the lowest bit: the length (27 bits), the persistence flag, the report flag, and the delivery
    /// count (3 bits).
    packed: u32,
    pub(crate) priority: u8,
}

impl Entry {
    pub(crate) fn new(
        id: Id,
        location: Location,
        priority: u8,
        length: u32,
        expiry_ms: u64,
        persistent: bool,
    ) -> Self {
        let persistent = if persistent { PERSISTENT } else { 0 };
        Self { id, expiry_ms, location, packed: length.min(LENGTH_MAX) | persistent, priority }
    }

    /// Sets whether the sender requested a delivery or expiry report.
    pub(super) fn with_reports(mut self, requested: bool) -> Self {
        self.packed = if requested { self.packed | REPORTS } else { self.packed & !REPORTS };
        self
    }

    pub(super) fn requests_report(&self) -> bool {
        self.packed & REPORTS != 0
    }

    pub(crate) fn length(&self) -> u32 {
        self.packed & LENGTH_MAX
    }

    pub(crate) fn persistent(&self) -> bool {
        self.packed & PERSISTENT != 0
    }

    pub(crate) fn deliveries(&self) -> u8 {
        (self.packed >> DELIVERIES_SHIFT) as u8
    }

    pub(crate) fn count_delivery(&mut self) {
        if self.deliveries() < DELIVERIES_MAX {
            self.packed += 1 << DELIVERIES_SHIFT;
        }
    }

    pub(super) fn with_deliveries(mut self, deliveries: u8) -> Self {
        self.packed =
            self.packed & !(u32::MAX << DELIVERIES_SHIFT) | u32::from(deliveries) << DELIVERIES_SHIFT;
        self
    }

    /// Describes the latest delivery to a device that knows the message by `uid`.
    pub(crate) fn head(&self, uid: Uid, now: Now) -> MessageHead {
        MessageHead {
            uid,
            deliveries: self.deliveries(),
            resent: self.deliveries() > 1,
            remaining_ms: (self.expiry_ms != 0).then(|| self.expiry_ms.saturating_sub(now.wall_ms)),
        }
    }

    pub(crate) fn is_expired(&self, wall_ms: u64) -> bool {
        self.expiry_ms != 0 && self.expiry_ms <= wall_ms
    }
}

/// The compact form of a queued entry. The priority is that of its bucket, and the expiry is stored
/// separately.
#[derive(Debug, Clone, Copy)]
struct Slot {
    id: Id,
    location: Location,
    packed: u32,
}

#[derive(Debug, Clone)]
struct PriorityBucket {
    slots: VecDeque<Slot>,
    priority: u8,
}

impl PriorityBucket {
    fn slots_in_range(&self, ids: &RangeInclusive<Id>) -> impl Iterator<Item = &Slot> {
        let first = self.slots.partition_point(|slot| slot.id < *ids.start());
        self.slots.range(first..).take_while(|slot| slot.id <= *ids.end())
    }

    fn position(&self, id: Id) -> Option<usize> {
        self.slots.binary_search_by_key(&id, |slot| slot.id).ok()
    }
}

/// The contents of a non-empty queue, with one bucket per priority. There is almost always a single bucket
/// and no expiry.
#[derive(Debug, Clone)]
#[expect(
    clippy::box_collection,
    reason = "few devices use these fields, and a box is smaller than an empty collection"
)]
struct PriorityBuckets {
    /// The bucket with the highest priority. Never empty.
    first: PriorityBucket,
    /// The buckets of the lower priorities, in descending order. None is empty.
    lower: Option<Box<Vec<PriorityBucket>>>,
    /// The expiry times of the messages that have one, in id order.
    expiries: Option<Box<VecDeque<(Id, u64)>>>,
    /// The order of the copies of group messages, once it has been needed.
    ranks: Option<Box<Ranks>>,
}

/// The copies of group messages in a queue. A copy is ranked at the id of its original, which is lower than its own. Any
/// other message is ranked at its own id.
#[derive(Debug, Clone, Default)]
struct Ranks {
    /// The priority, rank and id of each copy. Some may have left the queue.
    copies: BTreeSet<(u8, Id, Id)>,
    /// The priority and id of the messages whose rank has not been looked up.
    unranked: Vec<(u8, Id)>,
}

/// Returns the rank of a message. It is `None` if there are no copies.
pub(crate) type RankOf<'a> = Option<&'a dyn Fn(Id) -> Id>;

/// A device's queue of waiting messages.
#[derive(Debug, Clone, Default)]
pub(crate) struct SubQueue(Option<Box<PriorityBuckets>>);

/// The size of an encoded entry in the derived index.
const ENTRY_BYTES: usize = 8 + 8 + 12 + 4 + 1;

/// Encodes `count` entries consecutively.
pub(crate) fn encode_entries(count: usize, entries: impl Iterator<Item = Entry>) -> Vec<u8> {
    let mut out = Vec::with_capacity(count * ENTRY_BYTES);
    for Entry { id, expiry_ms, location, packed, priority } in entries {
        out.put_u64(id.as_u64());
        out.put_u64(expiry_ms);
        out.put_u32(location.segment);
        out.put_u32(location.offset);
        out.put_u32(location.record);
        out.put_u32(packed);
        out.put_u8(priority);
    }
    out
}

/// Decodes the output of [`SubQueue::to_bytes`], or several such outputs concatenated. Returns `None` if the
/// length is invalid.
pub(crate) fn decode_entries(mut bytes: &[u8]) -> Option<Vec<Entry>> {
    let count = bytes.len() / ENTRY_BYTES;
    if !bytes.len().is_multiple_of(ENTRY_BYTES) {
        return None;
    }
    let mut entry = || {
        let id = Id::from_u64(bytes.get_u64());
        let expiry_ms = bytes.get_u64();
        let location =
            Location { segment: bytes.get_u32(), offset: bytes.get_u32(), record: bytes.get_u32() };
        Entry { id, expiry_ms, location, packed: bytes.get_u32(), priority: bytes.get_u8() }
    };
    Some((0..count).map(|_| entry()).collect())
}

/// The result of [`SubQueue::take_expired`].
#[derive(Debug, Default)]
pub(crate) struct ExpiredEntries {
    pub(crate) entries: Vec<Entry>,
    /// The earliest expiry among the remaining messages. It has already passed if the limit left expired
    /// messages in the queue.
    pub(super) next_expiry_ms: Option<u64>,
}

impl SubQueue {
    pub(crate) fn len(&self) -> usize {
        self.buckets().map(|lane| lane.slots.len()).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the approximate memory use, including allocator overhead.
    pub(crate) fn bytes(&self) -> u64 {
        let fixed = if self.is_empty() { 0 } else { 96 };
        (fixed + self.len() * size_of::<Slot>() + self.expiring_count() * size_of::<(Id, u64)>()) as u64
    }

    /// Returns the earliest expiry time in the queue.
    pub(super) fn next_expiry_ms(&self) -> Option<u64> {
        self.expiries()?.iter().map(|(_, expiry_ms)| *expiry_ms).min()
    }

    /// Encodes all entries for the derived index.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        encode_entries(self.len(), self.iter())
    }

    /// Returns the number of messages that have an expiry time.
    pub(super) fn expiring_count(&self) -> usize {
        self.expiries().map_or(0, VecDeque::len)
    }

    /// Returns the lowest id in the queue.
    pub(crate) fn first_id(&self) -> Option<Id> {
        self.buckets().filter_map(|lane| lane.slots.front()).map(|slot| slot.id).min()
    }

    /// Returns the highest id in the queue.
    pub(crate) fn last_id(&self) -> Option<Id> {
        self.buckets().filter_map(|lane| lane.slots.back()).map(|slot| slot.id).max()
    }

    /// Inserts an entry in order, which is almost always at the end of its priority bucket.
    pub(crate) fn insert(&mut self, entry: Entry) {
        self.insert_with_capacity(entry, 1);
    }

    /// Like [`Self::insert`], but reserves space for `count` entries, including this one.
    pub(super) fn insert_with_capacity(&mut self, entry: Entry, count: usize) {
        let Entry { id, expiry_ms, location, packed, priority } = entry;
        let lane = PriorityBucket { slots: VecDeque::new(), priority };
        let lanes = self.0.get_or_insert_with(|| {
            Box::new(PriorityBuckets { first: lane, lower: None, expiries: None, ranks: None })
        });
        insert_in_order(
            &mut lanes.bucket_for(priority).slots,
            Slot { id, location, packed },
            count,
            |slot| slot.id,
        );
        if let Some(ranks) = &mut lanes.ranks {
            ranks.unranked.push((priority, id));
        }
        // The ranks are built again if nothing has asked for them in a long time.
        lanes.ranks.take_if(|ranks| ranks.unranked.len() > UNRANKED_MAX);
        if expiry_ms != 0 {
            let expiries = lanes.expiries.get_or_insert_default();
            insert_in_order(expiries, (id, expiry_ms), 1, |(id, _)| *id);
        }
    }

    /// Returns the message at the head of the queue.
    pub(crate) fn first(&self) -> Option<Entry> {
        let PriorityBuckets { first, .. } = self.0.as_deref()?;
        first.slots.front().map(|slot| self.entry(first.priority, slot))
    }

    /// Returns the next message to deliver. Within each priority, ids in `ahead` come first, and then the lowest rank.
    /// Messages for which `is_skipped` is true are skipped.
    pub(super) fn next(
        &mut self,
        ahead: &[RangeInclusive<Id>],
        rank_of: RankOf<'_>,
        is_skipped: impl Fn(Id) -> bool,
    ) -> Option<Entry> {
        let is_skipped = |slot: &Slot| is_skipped(slot.id);
        let lane = self.buckets().find(|lane| !lane.slots.iter().all(is_skipped))?;
        let first_ahead =
            ahead.iter().flat_map(|ids| lane.slots_in_range(ids)).find(|slot| !is_skipped(slot));
        match first_ahead {
            Some(slot) => Some(self.entry(lane.priority, slot)),
            None => self.first_in(lane.priority, rank_of, is_skipped),
        }
    }

    /// Returns the message with the lowest id of each priority, among those that are not skipped.
    pub(crate) fn heads(&self, is_skipped: impl Fn(Id) -> bool) -> impl Iterator<Item = (u8, Id)> {
        self.buckets().filter_map(move |lane| {
            Some((lane.priority, lane.slots.iter().find(|slot| !is_skipped(slot.id))?.id))
        })
    }

    /// Returns some entries, among which are the `max` with the lowest ranks. One may appear twice.
    pub(super) fn lowest_ranked(&mut self, max: usize, rank_of: RankOf<'_>) -> Vec<Entry> {
        let mut entries =
            Vec::from_iter(self.first_entries_within(&(Id::from_u64(0)..=Id::from_u64(u64::MAX)), max));
        for priority in Vec::from_iter(self.buckets().map(|lane| lane.priority)) {
            let copies = self.first_copies(priority, max, rank_of, |_| false);
            entries.extend(copies.into_iter().filter_map(|(_, id)| self.find(id)));
        }
        entries
    }

    /// Returns the first `max` entries within `ids` for each priority.
    pub(super) fn first_entries_within(
        &self,
        ids: &RangeInclusive<Id>,
        max: usize,
    ) -> impl Iterator<Item = Entry> {
        self.buckets().flat_map(move |lane| {
            lane.slots_in_range(ids).take(max).map(|slot| self.entry(lane.priority, slot))
        })
    }

    pub(crate) fn pop_first(&mut self) -> Option<Entry> {
        let lanes = self.0.as_deref_mut()?;
        let slot = lanes.first.slots.pop_front()?;
        let entry = lanes.take_entry(lanes.first.priority, slot);
        self.compact();
        Some(entry)
    }

    /// Returns the messages that have expired, in id order.
    pub(super) fn expired(&self, wall_ms: u64) -> impl Iterator<Item = Entry> {
        let expired =
            self.expiries().into_iter().flatten().filter(move |(_, expiry_ms)| *expiry_ms <= wall_ms);
        expired.filter_map(|(id, _)| self.find(*id))
    }

    /// Removes the oldest message of the lowest priority, among those that were never sent.
    pub(super) fn pop_lowest_priority(&mut self, rank_of: RankOf<'_>) -> Option<Entry> {
        let was_sent = |slot: &Slot| slot.packed >> DELIVERIES_SHIFT > 0;
        let lowest = self.buckets().filter(|lane| !lane.slots.iter().all(was_sent)).last()?.priority;
        let oldest = self.first_in(lowest, rank_of, was_sent)?;
        self.remove(oldest.id)
    }

    /// Finds a message by id.
    pub(crate) fn find(&self, id: Id) -> Option<Entry> {
        self.buckets().find_map(|lane| lane.position(id).map(|at| self.entry(lane.priority, &lane.slots[at])))
    }

    /// Updates the location of a message, and returns whether it was found.
    pub(super) fn set_location(&mut self, id: Id, location: Location) -> bool {
        let slot = self.buckets_mut().find_map(|lane| lane.position(id).map(|at| &mut lane.slots[at]));
        slot.map(|slot| slot.location = location).is_some()
    }

    pub(crate) fn remove(&mut self, id: Id) -> Option<Entry> {
        let found = self.buckets_mut().find_map(|lane| {
            let at = lane.position(id)?;
            lane.slots.remove(at).map(|slot| (lane.priority, slot))
        });
        let (priority, slot) = found?;
        let entry = self.0.as_deref_mut()?.take_entry(priority, slot);
        self.compact();
        Some(entry)
    }

    /// Removes up to `max` expired messages, in id order within each priority.
    pub(super) fn take_expired(&mut self, wall_ms: u64, max: usize) -> ExpiredEntries {
        let Some(lanes) = self.0.as_deref_mut() else { return ExpiredEntries::default() };
        let Some(expiries) = lanes.expiries.as_deref_mut() else { return ExpiredEntries::default() };
        let mut due: Vec<(Id, u64)> = Vec::new();
        let mut next_expiry_ms: Option<u64> = None;
        expiries.retain(|(id, expiry_ms)| {
            let take = *expiry_ms <= wall_ms && due.len() < max;
            if take {
                due.push((*id, *expiry_ms));
            } else {
                next_expiry_ms = Some(next_expiry_ms.map_or(*expiry_ms, |next| next.min(*expiry_ms)));
            }
            !take
        });
        let entry = |priority, slot: &Slot, expiry_ms| {
            let Slot { id, location, packed } = *slot;
            Entry { id, expiry_ms, location, packed, priority }
        };
        let mut entries = Vec::with_capacity(due.len());
        if due.len() <= SINGLE_REMOVALS_MAX {
            for (id, expiry_ms) in &due {
                entries.extend(self.buckets_mut().find_map(|lane| {
                    let slot = lane.position(*id).and_then(|at| lane.slots.remove(at))?;
                    Some(entry(lane.priority, &slot, *expiry_ms))
                }));
            }
        } else {
            for lane in self.buckets_mut() {
                let priority = lane.priority;
                lane.slots.retain(|slot| {
                    let found = due.binary_search_by_key(&slot.id, |(id, _)| *id);
                    entries.extend(found.ok().map(|at| entry(priority, slot, due[at].1)));
                    found.is_err()
                });
            }
        }
        if !due.is_empty() {
            self.compact();
        }
        ExpiredEntries { entries, next_expiry_ms }
    }

    /// Iterates over the entries in delivery order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Entry> {
        self.buckets().flat_map(|lane| lane.slots.iter().map(|slot| self.entry(lane.priority, slot)))
    }

    /// Frees the memory for the order of the copies.
    pub(super) fn drop_ranks(&mut self) {
        self.0.iter_mut().for_each(|lanes| lanes.ranks = None);
    }

    /// Frees unused capacity.
    pub(super) fn shrink(&mut self) {
        self.buckets_mut().for_each(|lane| lane.slots.shrink_to_fit());
        if let Some(expiries) = self.0.as_deref_mut().and_then(|lanes| lanes.expiries.as_deref_mut()) {
            expiries.shrink_to_fit();
        }
    }

    /// Returns the first message of one priority in the order of the ranks.
    fn first_in(
        &mut self,
        priority: u8,
        rank_of: RankOf<'_>,
        is_skipped: impl Fn(&Slot) -> bool,
    ) -> Option<Entry> {
        let lane = self.buckets().find(|lane| lane.priority == priority)?;
        let oldest = lane.slots.iter().find(|slot| !is_skipped(slot))?.id;
        let copy = self.first_copies(priority, 1, rank_of, is_skipped).pop();
        self.find(copy.filter(|(rank, _)| *rank < oldest).map_or(oldest, |(_, id)| id))
    }

    /// Returns the rank and id of the first `max` copies of one priority. It may omit a copy that is alone in the queue.
    fn first_copies(
        &mut self,
        priority: u8,
        max: usize,
        rank_of: RankOf<'_>,
        is_skipped: impl Fn(&Slot) -> bool,
    ) -> Vec<(Id, Id)> {
        let is_single = self.len() == 1;
        let (Some(rank_of), Some(lanes), false) = (rank_of, self.0.as_deref_mut(), is_single) else {
            return Vec::new();
        };
        let mut ranks = lanes.ranks.take().unwrap_or_else(|| {
            let unranked = self.iter().map(|entry| (entry.priority, entry.id)).collect();
            Box::new(Ranks { unranked, ..Ranks::default() })
        });
        let ranked = ranks.unranked.drain(..).map(|(priority, id)| (priority, rank_of(id), id));
        ranks.copies.extend(ranked.filter(|(_, rank, id)| rank < id));
        let mut first = Vec::new();
        let mut gone = Vec::new();
        let lane = self.buckets().find(|lane| lane.priority == priority);
        let copies = ranks.copies.range((priority, Id::from_u64(0), Id::from_u64(0))..);
        for copy @ &(_, rank, id) in copies.take_while(|(other, ..)| *other == priority) {
            match lane.and_then(|lane| lane.slots.get(lane.position(id)?)) {
                None => gone.push(*copy),
                Some(slot) if is_skipped(slot) => {}
                Some(_) => first.push((rank, id)),
            }
            if first.len() == max {
                break;
            }
        }
        gone.iter().for_each(|copy| _ = ranks.copies.remove(copy));
        if let Some(lanes) = &mut self.0 {
            lanes.ranks = Some(ranks);
        }
        first
    }

    fn buckets(&self) -> impl Iterator<Item = &PriorityBucket> {
        self.0.iter().flat_map(|lanes| {
            std::iter::once(&lanes.first).chain(lanes.lower.iter().flat_map(|lower| lower.iter()))
        })
    }

    fn buckets_mut(&mut self) -> impl Iterator<Item = &mut PriorityBucket> {
        self.0.iter_mut().flat_map(|lanes| {
            let PriorityBuckets { first, lower, .. } = lanes.as_mut();
            std::iter::once(first).chain(lower.iter_mut().flat_map(|lower| lower.iter_mut()))
        })
    }

    fn expiries(&self) -> Option<&VecDeque<(Id, u64)>> {
        self.0.as_deref()?.expiries.as_deref()
    }

    fn entry(&self, priority: u8, slot: &Slot) -> Entry {
        let Slot { id, location, packed } = *slot;
        let expiry_ms = self.expiries().and_then(|expiries| {
            let at = expiry_position(expiries, id)?;
            Some(expiries[at].1)
        });
        Entry { id, expiry_ms: expiry_ms.unwrap_or(0), location, packed, priority }
    }

    /// Removes empty priority buckets, and shrinks buffers that are mostly unused.
    fn compact(&mut self) {
        let Some(lanes) = self.0.as_deref_mut() else { return };
        if let Some(lower) = &mut lanes.lower {
            lower.retain(|lane| !lane.slots.is_empty());
            if lanes.first.slots.is_empty() && !lower.is_empty() {
                lanes.first = lower.remove(0);
            }
            if lower.is_empty() {
                lanes.lower = None;
            }
        }
        if lanes.first.slots.is_empty() {
            self.0 = None;
            return;
        }
        shrink_if_sparse(&mut lanes.first.slots);
        lanes
            .lower
            .iter_mut()
            .flat_map(|lower| lower.iter_mut())
            .for_each(|lane| shrink_if_sparse(&mut lane.slots));
        if let Some(expiries) = &mut lanes.expiries {
            shrink_if_sparse(expiries);
        }
        if lanes.expiries.as_ref().is_some_and(|expiries| expiries.is_empty()) {
            lanes.expiries = None;
        }
    }
}

impl PriorityBuckets {
    /// Returns the bucket for a priority, creating it if necessary.
    fn bucket_for(&mut self, priority: u8) -> &mut PriorityBucket {
        if priority == self.first.priority {
            return &mut self.first;
        }
        let lower = self.lower.get_or_insert_default();
        if priority > self.first.priority {
            let old = std::mem::replace(&mut self.first, PriorityBucket { slots: VecDeque::new(), priority });
            lower.reserve_exact(1);
            lower.insert(0, old);
            return &mut self.first;
        }
        let at = match lower.binary_search_by(|lane| priority.cmp(&lane.priority)) {
            Ok(at) => at,
            Err(at) => {
                lower.reserve_exact(1);
                lower.insert(at, PriorityBucket { slots: VecDeque::new(), priority });
                at
            }
        };
        &mut lower[at]
    }

    /// Converts a slot that was removed from its priority bucket into an entry, and removes its expiry time
    /// from the list.
    fn take_entry(&mut self, priority: u8, slot: Slot) -> Entry {
        let Slot { id, location, packed } = slot;
        let expiry_ms = self.expiries.as_deref_mut().and_then(|expiries| {
            let at = expiry_position(expiries, id)?;
            expiries.remove(at).map(|(_, expiry_ms)| expiry_ms)
        });
        Entry { id, expiry_ms: expiry_ms.unwrap_or(0), location, packed, priority }
    }
}

/// Returns the index of a message's expiry time, which is almost always the first.
fn expiry_position(expiries: &VecDeque<(Id, u64)>, id: Id) -> Option<usize> {
    if expiries.front().is_some_and(|(first, _)| *first == id) {
        return Some(0);
    }
    expiries.binary_search_by_key(&id, |(id, _)| *id).ok()
}

fn insert_in_order<T>(items: &mut VecDeque<T>, item: T, count: usize, id: impl Fn(&T) -> Id) {
    if items.len() == items.capacity() {
        // Grow by an eighth, because doubling could waste as much memory as the entries use.
        items.reserve_exact(count.max(1 + items.len() / 8));
    }
    let position = items.partition_point(|other| id(other) < id(&item));
    if position == items.len() {
        items.push_back(item);
    } else {
        items.insert(position, item);
    }
}

fn shrink_if_sparse<T>(items: &mut VecDeque<T>) {
    if items.capacity() > 64 && items.len() < items.capacity() / 4 {
        items.shrink_to(items.len() * 2);
    }
}

#[cfg(test)]
mod tests;
