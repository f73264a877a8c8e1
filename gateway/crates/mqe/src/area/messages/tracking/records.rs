//! The table of delivery records and their copies. Its indexes are derived from them at a start.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use mq_wire::MsgId;
use store::{Commit, Id};

use super::Checksum;
use super::exempt::ExemptUsage;
use super::extras::Extras;
use super::overflow::Overflow;
use super::record::{Chunk, CopyRef, CopyState, DeviceCopy, FIRST_ID, LAST_ID, Origin, Record, read_id};
use super::replace::Slot;
use crate::area::common::{DeviceNumber, keys};
use crate::slots::SlotSet;

/// The maximum number of copies under one key. Each outcome rewrites them all, and each key costs memory.
const CHUNK_COPIES_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Records {
    all: BTreeMap<Id, Box<Record>>,
    chunks: BTreeMap<CopyRef, Chunk>,
    chunks_by_first_id: BTreeMap<Id, CopyRef>,
    by_msg_id: BTreeSet<(MsgId, Id)>,
    /// The records that are being copied or have a pending copy.
    pub(super) open: BTreeSet<(MsgId, Id)>,
    pub(super) to_groups: BTreeSet<Id>,
    pub(super) copying: BTreeSet<Id>,
    /// The records of a peer's versions, by their checksum.
    pub(super) from_peers: BTreeSet<(Checksum, Id)>,
    /// The pending replaceable copies, and the newest of each slot, which older messages must not follow.
    pub(super) replaceable: BTreeSet<(Slot, CopyRef)>,
    /// The withdrawn copies that are still in the store, by device number.
    pub(super) uncollected: BTreeSet<(DeviceNumber, CopyRef)>,
    /// The dead-lettered and moved copies, by MsgId and device number.
    may_return: BTreeSet<(MsgId, DeviceNumber, CopyRef)>,
    /// The copies whose message requests a result, by device number.
    pub(super) reporting: BTreeSet<(DeviceNumber, CopyRef)>,
    /// The copies whose result is awaited, by their deadline in Unix seconds.
    pub(super) deadlines: BTreeSet<(u32, CopyRef)>,
    pub(super) overflow: Overflow,
    pub(super) exempt: ExemptUsage,
    /// Whether the store has the key that older programs refuse.
    pub(super) has_extras_key: bool,
    /// Deleted records that still have stored copies. The record is `None` after a restart.
    deleted: BTreeMap<Id, Option<Box<Record>>>,
    changed_records: BTreeSet<Id>,
    changed_chunks: BTreeSet<CopyRef>,
}

impl Records {
    pub(super) fn recover(&mut self, mut key: &[u8], mut value: &[u8]) -> Option<()> {
        let id = read_id(&mut key)?;
        if key.is_empty() {
            let record = Record::read(&mut value)?;
            let priority = value.first().copied().unwrap_or(record.priority);
            let scope = value.get(1..).and_then(SlotSet::from_bytes).map(Box::new);
            self.insert(id, Record { priority, scope, ..record });
            self.changed_records.clear();
            return Some(());
        }
        let first = CopyRef { record: id, position: u32::from_be_bytes(key.try_into().ok()?) };
        let chunk = Chunk::from_bytes(value)?;
        if !self.all.contains_key(&id) {
            self.deleted.insert(id, None);
        }
        for (offset, copy) in chunk.copies.iter().enumerate() {
            self.index(first.offset(offset), *copy, true);
        }
        self.insert_chunk(first, chunk);
        Some(())
    }

    pub(super) fn rebuild_replaceable(&mut self) {
        let mut replaceable = BTreeSet::<(Slot, CopyRef)>::new();
        for (id, record) in self.all.iter().rev() {
            let has_come_with_device =
                |copy: &DeviceCopy| record.origin == Origin::Imported && copy.state == CopyState::Delivered;
            let is_relevant =
                |copy: &DeviceCopy| copy.is_replaceable && (!copy.has_returned || has_come_with_device(copy));
            for (at, _, copy) in self.all_copies(CopyRef::all_in(*id)).filter(|(.., copy)| is_relevant(copy))
            {
                let slot = Slot::new(copy.number, record);
                // A later copy that has lapsed has uncovered this one, and a pending one may yet do so.
                let is_confirmed = copy.state == CopyState::Delivered && record.version().is_none();
                let is_passable = |later: DeviceCopy| {
                    later.state.has_lapsed()
                        || later.state.is_pending() && is_confirmed && record.key.is_some()
                };
                let is_newest = || {
                    let mut later = replaceable.range(slot.copies(false));
                    later
                        .all(|(_, at)| !copy.state.has_lapsed() && self.copy_at(*at).is_some_and(is_passable))
                };
                if copy.state.is_pending() || (copy.state != CopyState::Replaced && is_newest()) {
                    replaceable.insert((slot, at));
                }
            }
        }
        replaceable.into_iter().for_each(|(slot, at)| self.set_replaceable(slot, at, true));
    }

    /// Adds a copy to the versions that later ones replace and earlier ones must not follow, or removes it.
    pub(super) fn set_replaceable(&mut self, slot: Slot, at: CopyRef, is_member: bool) {
        let has_changed = if is_member {
            self.replaceable.insert((slot, at))
        } else {
            self.replaceable.remove(&(slot, at))
        };
        if has_changed && let Some(record) = self.all.get_mut(&at.record) {
            record.totals.replaceable =
                record.totals.replaceable.saturating_add_signed(if is_member { 1 } else { -1 });
        }
    }

    /// Removes a copy from those versions, also for the next start.
    pub(super) fn forget_replaceable(&mut self, slot: Slot, at: CopyRef) {
        self.set_replaceable(slot, at, false);
        self.update(at, |copy| copy.is_replaceable = false);
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.deleted.is_empty()
    }

    pub(super) fn get(&self, id: Id) -> Option<&Record> {
        self.all.get(&id).map(Box::as_ref)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (Id, &mut Record)> {
        self.all.iter_mut().map(|(id, record)| (*id, &mut **record))
    }

    /// Returns the records with a MsgId, from the id `from` on. An application may use a MsgId more than once.
    pub(super) fn with_msg_id(
        &self,
        msg_id: MsgId,
        from: Id,
    ) -> impl DoubleEndedIterator<Item = (Id, &Record)> {
        self.by_msg_id
            .range((msg_id, from)..=(msg_id, LAST_ID))
            .filter_map(|(_, id)| Some((*id, self.get(*id)?)))
    }

    pub(super) fn open_with_msg_id(&self, msg_id: MsgId) -> impl Iterator<Item = &Record> {
        self.open.range((msg_id, FIRST_ID)..=(msg_id, LAST_ID)).filter_map(|(_, id)| self.get(*id))
    }

    /// Finds the copy that is stored as this message.
    pub(super) fn find(&self, id: Id) -> Option<CopyRef> {
        let (first_id, first) = self.chunks_by_first_id.range(..=id).next_back()?;
        let offset = id.as_u64() - first_id.as_u64();
        let is_inside =
            offset < CHUNK_COPIES_MAX as u64 && offset < self.chunks.get(first)?.copies.len() as u64;
        is_inside.then(|| first.offset(offset as usize))
    }

    /// Returns a copy that was written, with the id of its message.
    pub(super) fn copy(&self, at: CopyRef) -> Option<(Id, DeviceCopy)> {
        let (first, chunk) = self.chunks.range(CopyRef { position: 0, ..at }..=at).next_back()?;
        let offset = (at.position - first.position) as usize;
        Some((chunk.id(offset)?, *chunk.copies.get(offset)?))
    }

    /// Returns a copy, whether or not it was written.
    pub(super) fn copy_at(&self, at: CopyRef) -> Option<DeviceCopy> {
        let (first, chunk) = self.chunks.range(CopyRef { position: 0, ..at }..=at).next_back()?;
        chunk.copies.get((at.position - first.position) as usize).copied()
    }

    /// Returns the state of a record's last copy, if that is this device's.
    pub(super) fn last_state(&self, record: Id, number: DeviceNumber) -> Option<CopyState> {
        let position = self.get(record)?.totals.next_position.checked_sub(1)?;
        self.copy_at(CopyRef { record, position }).filter(|copy| copy.number == number).map(|copy| copy.state)
    }

    /// Iterates over copies of one record, each with the id of its message if it has one.
    pub(super) fn copies(
        &self,
        range: RangeInclusive<CopyRef>,
    ) -> impl Iterator<Item = (CopyRef, Option<Id>, DeviceCopy)> {
        self.all_copies(range).filter(|(.., copy)| !copy.has_returned)
    }

    /// Like [`Self::copies`], including those that are left out of the counts.
    pub(super) fn all_copies(
        &self,
        range: RangeInclusive<CopyRef>,
    ) -> impl Iterator<Item = (CopyRef, Option<Id>, DeviceCopy)> {
        let (from, to) = range.into_inner();
        let earliest = CopyRef { position: from.position.saturating_sub(CHUNK_COPIES_MAX as u32), ..from };
        let copies = self.chunks.range(earliest..=to).flat_map(|(first, chunk)| {
            chunk
                .copies
                .iter()
                .enumerate()
                .map(|(offset, copy)| (first.offset(offset), chunk.id(offset), *copy))
        });
        copies.filter(move |(at, ..)| *at >= from)
    }

    /// Returns a message's dead-lettered and moved copies for a range of device numbers.
    pub(super) fn departed(
        &self,
        msg_id: MsgId,
        numbers: RangeInclusive<DeviceNumber>,
    ) -> impl DoubleEndedIterator<Item = (DeviceNumber, CopyRef, &Record)> {
        let range = (msg_id, *numbers.start(), CopyRef::MIN)..=(msg_id, *numbers.end(), CopyRef::MAX);
        self.may_return.range(range).filter_map(|(_, number, at)| Some((*number, *at, self.get(at.record)?)))
    }

    pub(super) fn dead_lettered(&self) -> impl Iterator<Item = (DeviceNumber, CopyRef, &Record)> {
        self.may_return.iter().filter_map(|(_, number, at)| {
            self.copy_at(*at).filter(|copy| copy.reported_state() == CopyState::DeadLettered)?;
            Some((*number, *at, self.get(at.record)?))
        })
    }

    pub(super) fn insert(&mut self, id: Id, record: Record) {
        self.by_msg_id.insert((record.msg_id, id));
        set_member(&mut self.open, (record.msg_id, id), record.finished_ms.is_none());
        set_member(&mut self.to_groups, id, record.address.is_class() || record.kept().is_some());
        set_member(&mut self.copying, id, record.is_copying);
        if let Some(checksum) = record.checksum() {
            set_member(&mut self.from_peers, (checksum, id), record.origin != Origin::Local);
        }
        self.all.insert(id, Box::new(record));
        self.changed_records.insert(id);
    }

    pub(super) fn change_extras(&mut self, id: Id, change: impl FnOnce(&mut Extras)) {
        if let Some(record) = self.all.get_mut(&id) {
            change(record.extras.get_or_insert_default());
            set_member(&mut self.to_groups, id, record.address.is_class() || record.kept().is_some());
            self.changed_records.insert(id);
        }
    }

    pub(super) fn mark_cancelled(&mut self, id: Id) {
        if self.all.get_mut(&id).is_some_and(|record| !std::mem::replace(&mut record.is_cancelled, true)) {
            self.changed_records.insert(id);
        }
    }

    /// Removes all other slots from the scopes of the messages that are being copied.
    pub(super) fn limit_scopes(&mut self, slots: &SlotSet) {
        let lost = SlotSet::ALL.without(slots);
        if lost.is_empty() {
            return;
        }
        for id in &self.copying {
            let Some(record) = self.all.get_mut(id) else { continue };
            let scope = record.scope.as_deref().unwrap_or(&SlotSet::ALL).without(&lost);
            record.scope = Some(Box::new(scope));
            self.changed_records.insert(*id);
        }
    }

    pub(super) fn last_id(&self) -> Id {
        self.all.last_key_value().map_or(FIRST_ID, |(id, _)| *id)
    }

    pub(super) fn oldest(&self) -> Option<&Record> {
        self.all.values().next().map(Box::as_ref)
    }

    pub(super) fn take_retained_bytes(&mut self, id: Id) -> u64 {
        self.all.get_mut(&id).map_or(0, |record| std::mem::take(&mut record.totals.retained_bytes))
    }

    /// Ends the copying. `failure` is the group's number and the original's outcome, if it ended early.
    pub(super) fn end_copying(&mut self, id: Id, failure: Option<(DeviceNumber, CopyState)>) {
        let Some(record) = self.all.get_mut(&id) else { return };
        record.is_copying = false;
        record.scope = None;
        self.copying.remove(&id);
        self.changed_records.insert(id);
        if let Some((number, state)) = failure {
            self.append(id, None, DeviceCopy { number, state, ..DeviceCopy::default() });
        }
    }

    pub(super) fn append(&mut self, record: Id, id: Option<Id>, copy: DeviceCopy) -> Option<CopyRef> {
        let at = CopyRef { record, position: self.get(record)?.totals.next_position };
        let last = self.chunks.range_mut(CopyRef::all_in(record)).next_back();
        match last
            .filter(|(_, chunk)| chunk.copies.len() < CHUNK_COPIES_MAX && chunk.id(chunk.copies.len()) == id)
        {
            Some((first, chunk)) => {
                chunk.copies.push(copy);
                self.changed_chunks.insert(*first);
            }
            None => {
                self.insert_chunk(at, Chunk { first_id: id, copies: vec![copy] });
                self.changed_chunks.insert(at);
            }
        }
        self.index(at, copy, true);
        Some(at)
    }

    pub(super) fn update(&mut self, at: CopyRef, change: impl FnOnce(&mut DeviceCopy)) {
        let found = self.chunks.range_mut(CopyRef { position: 0, ..at }..=at).next_back();
        let Some((first, chunk)) = found else { return };
        let Some(copy) = chunk.copies.get_mut((at.position - first.position) as usize) else { return };
        let before = *copy;
        change(copy);
        let after = *copy;
        self.changed_chunks.insert(*first);
        self.index(at, before, false);
        self.index(at, after, true);
        self.exempt.forget_if_empty(before.number);
    }

    /// Adds the changes to `commit`, and passes each record whose own fields have changed to `on_changed`.
    pub(super) fn save(
        &mut self,
        now_ms: u64,
        commit: &mut Commit,
        mut on_changed: impl FnMut(Id, &mut Record),
    ) {
        while let Some(first) = self.changed_chunks.pop_first() {
            let Some(chunk) = self.chunks.get(&first) else { continue };
            commit.set(first.chunk_key(), chunk.to_bytes());
            // A peer's copies are reported to their origin.
            let has_changed = |record: &Record| {
                record.is_open() == record.finished_ms.is_some() || record.decision().is_some()
            };
            if self.get(first.record).is_some_and(has_changed) {
                self.changed_records.insert(first.record);
            }
        }
        while let Some(id) = self.changed_records.pop_first() {
            let Some(record) = self.all.get_mut(&id) else { continue };
            record.finished_ms = (!record.is_open()).then(|| record.finished_ms.unwrap_or(now_ms));
            set_member(&mut self.open, (record.msg_id, id), record.is_open());
            if record.extras.is_some() && !std::mem::replace(&mut self.has_extras_key, true) {
                commit.set(keys::HAS_EXTRAS, Vec::new());
            }
            let mut value = record.to_bytes();
            value.extend(record.is_copying.then_some(record.priority));
            value.extend(record.scope.iter().flat_map(|scope| scope.as_bytes()));
            commit.set(keys::delivery(id), value);
            on_changed(id, record);
        }
    }

    /// Deletes a finished record. Its copies follow in [`Self::delete_next_chunk`].
    pub(super) fn delete(&mut self, id: Id, commit: &mut Commit) {
        let Some(record) = self.all.remove(&id) else { return };
        self.by_msg_id.remove(&(record.msg_id, id));
        self.to_groups.remove(&id);
        if let Some(checksum) = record.checksum() {
            self.from_peers.remove(&(checksum, id));
        }
        self.deleted.insert(id, Some(record));
        commit.remove(keys::delivery(id));
    }

    /// Deletes the copies of a finished record that stays for its message.
    pub(super) fn delete_copies(&mut self, id: Id, commit: &mut Commit) {
        let Some(record) = self.get(id) else { return };
        let key = Slot::new(DeviceNumber::NONE, record).key();
        for (first, chunk) in Vec::from_iter(self.chunks.extract_if(CopyRef::all_in(id), |_, _| true)) {
            commit.remove(first.chunk_key());
            chunk.first_id.and_then(|id| self.chunks_by_first_id.remove(&id));
            for (offset, copy) in chunk.copies.into_iter().enumerate() {
                self.set_replaceable(Slot::with_key(copy.number, key), first.offset(offset), false);
                self.index(first.offset(offset), copy, false);
            }
        }
    }

    /// Deletes some copies of a deleted record. Returns `false` if there is no such record.
    pub(super) fn delete_next_chunk(&mut self, commit: &mut Commit) -> bool {
        let Some(deleted) = self.deleted.first_entry() else { return false };
        let next = self.chunks.extract_if(CopyRef::all_in(*deleted.key()), |_, _| true).next();
        let Some((first, chunk)) = next else {
            deleted.remove();
            return true;
        };
        commit.remove(first.chunk_key());
        chunk.first_id.and_then(|id| self.chunks_by_first_id.remove(&id));
        if let Some(record) = deleted.get() {
            for (offset, copy) in chunk.copies.iter().enumerate() {
                self.replaceable.remove(&(Slot::new(copy.number, record), first.offset(offset)));
                self.reporting.remove(&(copy.number, first.offset(offset)));
                self.may_return.remove(&(record.msg_id, copy.number, first.offset(offset)));
            }
        }
        true
    }

    fn insert_chunk(&mut self, first: CopyRef, chunk: Chunk) {
        self.chunks_by_first_id.extend(chunk.first_id.map(|id| (id, first)));
        self.chunks.insert(first, chunk);
    }

    /// Adds a copy to the totals and indexes, or removes it from them.
    fn index(&mut self, at: CopyRef, copy: DeviceCopy, is_added: bool) {
        let Some(record) = self.all.get_mut(&at.record) else { return };
        let change = if is_added { 1 } else { -1 };
        if record.result_s().is_some() {
            set_member(&mut self.reporting, (copy.number, at), is_added);
        }
        let totals = &mut record.totals;
        totals.next_position = totals.next_position.max(at.offset(1).position);
        if copy.is_uncollected {
            totals.uncollected = totals.uncollected.saturating_add_signed(change);
            set_member(&mut self.uncollected, (copy.number, at), is_added);
        }
        if copy.has_returned {
            return;
        }
        let counted = if copy.is_needed_spare { CopyState::Replaced } else { copy.state };
        totals.counts[counted] = totals.counts[counted].saturating_add_signed(i64::from(change));
        if copy.is_needed_spare {
            totals.needed_spares = totals.needed_spares.saturating_add_signed(change);
        }
        if let Some(extras) = record.extras.as_mut().filter(|extras| extras.result_s.is_some()) {
            extras.results.count(copy.result, change.into());
            copy.result
                .deadline_s()
                .into_iter()
                .for_each(|due| set_member(&mut self.deadlines, (due, at), is_added));
        }
        if let Some(extras) = record.extras.as_ref().filter(|_| copy.state.is_pending()) {
            if extras.exempt.contains(at.position) {
                self.exempt.count(copy.number, copy.length, is_added);
            }
            if let Some(shared) = extras.shared_overflow {
                // The first and the last pending copy account for the body.
                let others = totals.counts[CopyState::Waiting] + totals.counts[CopyState::InDoubt]
                    - u64::from(is_added);
                let length = copy.length.saturating_sub(shared) + if others == 0 { shared } else { 0 };
                self.overflow.count(DeviceNumber::NONE, length, is_added);
            } else if extras.overflow.contains(&at.position) {
                self.overflow.count(copy.number, copy.length, is_added);
            }
        }
        if copy.reported_state() != counted {
            totals.discarded_letters = totals.discarded_letters.saturating_add_signed(change);
        }
        if matches!(copy.state, CopyState::DeadLettered | CopyState::Moved) && !record.msg_id.is_none() {
            set_member(&mut self.may_return, (record.msg_id, copy.number, at), is_added);
        }
    }
}

pub(super) fn set_member<T: Ord>(set: &mut BTreeSet<T>, item: T, is_member: bool) {
    if is_member {
        set.insert(item);
    } else {
        set.remove(&item);
    }
}
