//! The directory of all queues, and the runtime state of a local queue.

pub(super) mod ages;
pub(super) mod clearing;
pub(super) mod compaction;
pub(super) mod delayed;
pub(super) mod extra_attributes;
pub(super) mod hash;
pub(super) mod held;
pub(super) mod index;
pub(super) mod selection;
mod survival;
pub(super) mod sweep;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Instant;

use mq_wire::QName;
use mqsc::ObjectKind;
use store::{Batch, Commit, Id, Location, OwnerId, Position};

use crate::monitoring::queue_stats::QueueStats;
use crate::monitoring::statistics::QueueStatistics;
use crate::mqi::marks::{HandleId, MarkScope, Marks};
use crate::mqi::verb::Now;
use crate::mqi::waiting::WaitList;
use crate::object::{CachedAttributes, Definition, key};
use crate::queue::extra_attributes::ExtraAttributeTable;
use crate::queue::index::{Entry, Flags, Index, Key, MatchCriteria};
use crate::queue::selection::SelectorCache;
use crate::trigger::TriggerHistory;

/// A queue of any type.
#[derive(Debug)]
pub(crate) struct QueueObject {
    pub(crate) definition: Definition,
    pub(crate) attrs: CachedAttributes,
    /// Incremented when the queue's routing changes, which invalidates handles that were opened earlier
    /// (2041).
    pub(crate) version: u32,
    /// The journal position of the last change to the definition.
    pub(crate) position: Position,
    /// The runtime state, if this is a local queue.
    pub(crate) local: Option<Box<LocalQueue>>,
}

impl QueueObject {
    /// Returns `true` if an application or a channel has the queue open for exclusive input.
    pub(crate) fn is_held_exclusively(&self) -> bool {
        self.local.as_ref().is_some_and(|local| local.exclusive)
    }

    pub(crate) fn new(definition: Definition, position: Position) -> Self {
        let attrs = CachedAttributes::from_attributes(&definition.attributes);
        let local = (definition.kind == ObjectKind::LocalQueue).then(Box::default);
        Self { definition, attrs, version: 0, position, local }
    }

    pub(crate) fn number(&self) -> u64 {
        self.definition.number
    }

    /// Returns the index key for a message with this priority and order key.
    pub(crate) fn key(&self, priority: u8, order: u64) -> Key {
        Key { class: if self.attrs.fifo { 0 } else { 9 - priority.min(9) }, order }
    }
}

/// The runtime state of a local queue: its messages, handles and waiting gets.
#[derive(Debug, Default)]
pub(crate) struct LocalQueue {
    /// The messages that are available to gets.
    pub(crate) index: Index,
    pub(crate) waiting: WaitList,
    /// The number of uncommitted puts, by priority.
    pub(crate) uncommitted_puts: PriorityCounts,
    /// The number of uncommitted gets and locks.
    pub(crate) uncommitted_gets: u64,
    /// The number of messages locked by a browse, by priority. They count towards the depth but are not in
    /// the index.
    pub(crate) locked: PriorityCounts,
    /// The number of messages whose delivery delay has not passed. They count towards the depth but are not
    /// in the index.
    pub(crate) delayed: u64,
    /// The selector state of each handle that has a selector.
    pub(crate) selector_caches: BTreeMap<HandleId, SelectorCache>,
    /// The browse marks.
    pub(crate) marks: Marks,
    /// The earliest expiry time of a browse mark, as registered with the queue manager's timers.
    pub(crate) marks_expiry: Option<Instant>,
    pub(crate) open_input: u32,
    pub(crate) open_output: u32,
    /// The number of open handles of any kind.
    pub(crate) open: u32,
    /// Whether the queue is open for exclusive input.
    pub(crate) exclusive: bool,
    /// The journal position of the last batch that changed the queue's durable contents. A "no message" reply
    /// must wait until it is durable.
    pub(crate) last_change_position: Position,
    /// The total number of messages that have expired on this queue.
    pub(crate) expired: u64,
    /// The earliest expiry time of a message, as registered with the expiry sweep.
    pub(crate) next_expiry: Option<u64>,
    pub(crate) stats: QueueStats,
    pub(crate) statistics: Option<Box<QueueStatistics>>,
    /// The queue's trigger history.
    pub(crate) trigger_history: TriggerHistory,
}

/// Message counts by priority.
#[derive(Debug, Default)]
pub(crate) struct PriorityCounts([u32; 10]);

impl PriorityCounts {
    pub(crate) fn increment(&mut self, priority: u8) {
        if let Some(count) = self.0.get_mut(usize::from(priority)) {
            *count += 1;
        }
    }

    pub(crate) fn decrement(&mut self, priority: u8) {
        if let Some(count) = self.0.get_mut(usize::from(priority)) {
            *count = count.saturating_sub(1);
        }
    }

    /// Returns the number of messages with at least this priority.
    pub(crate) fn at_least(&self, priority: u8) -> u64 {
        self.0.iter().skip(usize::from(priority)).map(|count| u64::from(*count)).sum()
    }

    pub(crate) fn total(&self) -> u64 {
        self.at_least(0)
    }
}

impl LocalQueue {
    /// Returns CURDEPTH, which reflects gets and puts before they are committed.
    pub(crate) fn depth(&self) -> u64 {
        self.index.len() as u64 + self.uncommitted_puts.total() + self.locked.total() + self.delayed
    }

    /// Like [`Self::depth`], but counts only messages with at least this priority, and no delayed ones. The
    /// queue must be in priority order.
    pub(crate) fn depth_at_priority(&self, priority: u8) -> u64 {
        let class = 9 - priority.min(9);
        self.index.len_up_to(class) as u64
            + self.uncommitted_puts.at_least(priority)
            + self.locked.at_least(priority)
    }

    /// Inserts a message into the index, and updates the selections and browse marks.
    pub(crate) fn insert(&mut self, key: Key, entry: Entry, specials: &ExtraAttributeTable) {
        self.index.insert(key, entry, specials.for_entry(&entry));
        self.selector_caches.values_mut().for_each(|selection| selection.on_insert(key));
        if !self.marks.is_empty() {
            self.marks.on_insert(key);
        }
    }

    /// Removes a message from the index, along with its browse marks and selector results.
    pub(crate) fn remove(&mut self, key: Key) -> Option<Entry> {
        if !self.marks.is_empty() {
            self.marks.on_remove(key);
        }
        self.selector_caches.values_mut().for_each(|selection| selection.on_remove(key));
        self.index.remove(key)
    }

    /// Returns the first unexpired message after `after` that matches `criteria` and has no browse mark in
    /// any scope of `marked_for`. Expired messages found on the way are added to `expired`, and the caller
    /// must remove them.
    pub(crate) fn find(
        &mut self,
        criteria: &MatchCriteria,
        marked_for: &[MarkScope],
        after: Option<Key>,
        wall_ms: u64,
        expired: &mut Vec<Key>,
    ) -> Option<Key> {
        let mut after = after;
        loop {
            let key = self.index.find(criteria, after, wall_ms, expired)?;
            if marked_for.is_empty() || self.marks.is_empty() {
                return Some(key);
            }
            match self.marks.skip_marked(marked_for, &self.index, key) {
                None => return Some(key),
                Some(resume_after) => after = Some(resume_after),
            }
        }
    }

    pub(crate) fn uncommitted(&self) -> u64 {
        self.uncommitted_puts.total() + self.uncommitted_gets
    }

    /// Returns the journal position that must be durable before a reply may reveal the message.
    pub(crate) fn required_position(&self, entry: &Entry, start: u32) -> Option<Position> {
        match entry.batch {
            0 => None,
            Entry::BATCH_OVERFLOW => position_to_await(self.last_change_position),
            batch => Some(Position { start, batch: batch.into() }),
        }
    }
}

/// Returns the position to wait for, or `None` for the default position, which needs no wait.
pub(crate) fn position_to_await(position: Position) -> Option<Position> {
    (position != Position::default()).then_some(position)
}

/// Adds the deletion of a message and of its keyed state to `commit`.
pub(crate) fn delete_message(entry: &Entry, commit: &mut Commit) {
    commit.delete(entry.id, entry.location);
    if entry.persistent() && entry.backouts > 0 {
        commit.remove(key::backouts(entry.id));
    }
    if entry.flags.contains(Flags::EXTRA_ATTRIBUTES) && entry.survives_restart() {
        commit.remove(key::extra_attributes(entry.id));
    }
}

/// All queues, indexed by name and by object number.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    names: BTreeMap<QName, u64>,
    /// The objects are boxed because numbers are inserted in ascending order, which leaves B-tree nodes half
    /// empty.
    objects: BTreeMap<u64, Box<QueueObject>>,
    /// Pairs of an initiation queue and a queue that names it in INITQ.
    by_init_q: BTreeSet<(QName, u64)>,
}

impl Directory {
    pub(crate) fn add(&mut self, object: QueueObject) {
        self.update_init_q(object.number(), QName::BLANK, object.attrs.trigger.init_q);
        self.names.insert(object.definition.queue_name(), object.number());
        self.objects.insert(object.number(), Box::new(object));
    }

    pub(crate) fn remove(&mut self, number: u64) -> Option<QueueObject> {
        let object = self.objects.remove(&number)?;
        self.names.remove(&object.definition.queue_name());
        self.update_init_q(number, object.attrs.trigger.init_q, QName::BLANK);
        Some(*object)
    }

    /// Records that a queue's INITQ changed from `old` to `new`.
    pub(crate) fn update_init_q(&mut self, number: u64, old: QName, new: QName) {
        if old != new {
            self.by_init_q.remove(&(old, number));
        }
        if !new.is_blank() {
            self.by_init_q.insert((new, number));
        }
    }

    /// Returns the queues that name `init_q` as their initiation queue.
    pub(crate) fn queues_with_init_q(&self, init_q: QName) -> Vec<u64> {
        self.by_init_q.range((init_q, 0)..=(init_q, u64::MAX)).map(|(_, number)| *number).collect()
    }

    pub(crate) fn number(&self, name: QName) -> Option<u64> {
        self.names.get(&name).copied()
    }

    pub(crate) fn by_name(&self, name: QName) -> Option<&QueueObject> {
        self.get(self.number(name)?)
    }

    pub(crate) fn get(&self, number: u64) -> Option<&QueueObject> {
        self.objects.get(&number).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut QueueObject> {
        self.objects.get_mut(&number).map(Box::as_mut)
    }

    pub(crate) fn local(&self, number: u64) -> Option<&LocalQueue> {
        self.objects.get(&number)?.local.as_deref()
    }

    pub(crate) fn local_mut(&mut self, number: u64) -> Option<&mut LocalQueue> {
        self.objects.get_mut(&number)?.local.as_deref_mut()
    }

    /// Iterates over the queues in name order, beginning at `start`.
    pub(crate) fn iter_from(&self, start: Bound<QName>) -> impl Iterator<Item = &QueueObject> {
        let numbers = self.names.range((start, Bound::Unbounded)).map(|(_, number)| number);
        numbers.filter_map(|number| self.get(*number))
    }

    /// Iterates over all queues in name order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &QueueObject> {
        self.names.values().filter_map(|number| self.get(*number))
    }
}

/// The maximum number of expired messages to delete per event.
const DELETIONS_MAX: usize = 1_000;

/// Expired messages that have been removed from their queues but not yet deleted from the store.
#[derive(Debug, Default)]
pub(crate) struct ExpiredMessages {
    to_delete: BTreeMap<Id, (u64, Entry)>,
    /// Messages that request an expiry report, so their records must be read before deletion.
    unread: BTreeMap<Id, (u64, Entry)>,
    /// The messages in `unread` that the caller has not yet been asked to read.
    unrequested_reads: BTreeSet<Id>,
}

impl ExpiredMessages {
    /// Returns `true` if no deletions are ready to be written.
    pub(crate) fn is_empty(&self) -> bool {
        self.to_delete.is_empty()
    }

    pub(crate) fn count(&self) -> usize {
        self.to_delete.len() + self.unread.len()
    }

    /// Removes the expired messages at `keys` from the queue, and schedules their deletion.
    pub(crate) fn expire(&mut self, number: u64, local: &mut LocalQueue, keys: &[Key]) {
        for key in keys {
            let Some(entry) = local.remove(*key) else { continue };
            if entry.flags.contains(Flags::EXPIRATION) {
                self.unrequested_reads.insert(entry.id);
                self.unread.insert(entry.id, (number, entry));
            } else {
                self.to_delete.insert(entry.id, (number, entry));
            }
        }
    }

    /// Updates a message's location after compaction. Returns `true` if the message was found.
    pub(crate) fn set_location(&mut self, id: Id, location: Location) -> bool {
        let entry = self.to_delete.get_mut(&id).or_else(|| self.unread.get_mut(&id));
        let Some((_, entry)) = entry else { return false };
        entry.location = location;
        true
    }

    /// Returns the entry of a message whose record has yet to be read.
    pub(crate) fn unread(&self, id: Id) -> Option<&Entry> {
        self.unread.get(&id).map(|(_, entry)| entry)
    }

    /// Returns the messages that the caller must read. Each is returned once.
    pub(crate) fn take_read_requests(&mut self) -> Vec<(Id, Location)> {
        let to_request = std::mem::take(&mut self.unrequested_reads);
        to_request.into_iter().filter_map(|id| Some((id, self.unread.get(&id)?.1.location))).collect()
    }

    /// Returns the commit that deletes a message whose record has been read.
    pub(crate) fn finish_read(
        &mut self,
        id: Id,
        directory: &mut Directory,
        specials: &mut ExtraAttributeTable,
        batch: &Batch,
    ) -> Option<Commit> {
        let deleted = self.unread.remove(&id)?;
        let mut commit = Commit::default();
        delete_expired([deleted], directory, specials, batch, &mut commit);
        Some(commit)
    }

    /// Writes up to `DELETIONS_MAX` deletions and the updated expiry counters. The rest can wait for later
    /// batches, because an expired message is still expired after a restart.
    pub(crate) fn write_deletions(
        &mut self,
        directory: &mut Directory,
        specials: &mut ExtraAttributeTable,
        batch: &mut Batch,
    ) {
        if self.to_delete.is_empty() {
            return;
        }
        let mut commit = Commit::default();
        let to_delete = &mut self.to_delete;
        let deleted =
            std::iter::from_fn(|| to_delete.pop_first()).map(|(_, deleted)| deleted).take(DELETIONS_MAX);
        delete_expired(deleted, directory, specials, batch, &mut commit);
        batch.commit(commit);
    }
}

/// Adds the deletions of expired messages, and the updated expiry counters of their queues, to `commit`.
fn delete_expired(
    deleted: impl IntoIterator<Item = (u64, Entry)>,
    directory: &mut Directory,
    specials: &mut ExtraAttributeTable,
    batch: &Batch,
    commit: &mut Commit,
) {
    let mut counters = BTreeMap::new();
    for (number, entry) in deleted {
        delete_message(&entry, commit);
        specials.remove(&entry);
        if let Some(local) = directory.local_mut(number) {
            local.expired += 1;
            counters.insert(number, local.expired);
            if entry.survives_restart() {
                local.last_change_position = batch.position();
            }
        }
    }
    for (number, count) in counters {
        commit.set(key::expired(number), count.to_le_bytes().to_vec());
    }
}

/// Returns the id under which the store files a queue's messages. Ids with the top bit set belong to other
/// components.
pub(crate) fn owner_id(number: u64) -> OwnerId {
    OwnerId(number)
}

/// Converts an Expiry in tenths of a second to a wall clock time in milliseconds. Returns 0, meaning never,
/// if `expiry` is not positive.
pub(crate) fn expiry_ms(now: Now, expiry: i32) -> u64 {
    let tenths = u64::try_from(expiry).ok().filter(|tenths| *tenths > 0);
    tenths.map_or(0, |tenths| now.wall_ms.saturating_add(tenths * 100))
}
