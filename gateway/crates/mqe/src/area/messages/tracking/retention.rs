//! Deletes finished records when they are old, or use too much memory.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use store::{Batch, Commit, Id};

use super::Tracking;
use super::claims::RecipientList;
use super::record::Record;
use super::records::Records;
use crate::area::messages::Messages;
use crate::area::messages::transaction::Transaction;

/// The maximum number of records and stored keys that one step handles.
const STEP_MAX: usize = 200;
/// The number of postponed records at which their withdrawn messages are collected early.
const POSTPONED_MAX: usize = 1_000;
/// The approximate memory for a record and for a copy, with their indexes and keys.
const RECORD_BYTES: u64 = 700;
const COPY_BYTES: u64 = 24;

/// The time at which a record finished, and its id. It is stale if a copy has returned since.
type Finished = (u64, Id);

#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The finished records of messages to one device and of those to groups, oldest first. At the memory limit the
    /// former are deleted first, so that a flood of them cannot push out a price list.
    finished: [VecDeque<Finished>; 2],
    /// The records that were due for deletion, but still needed.
    postponed: VecDeque<Finished>,
    /// The records that are past their time, but guard the retries of dead letters or follow copies between peers. They may use half of the memory limit.
    guards: BTreeMap<Finished, u64>,
    guard_bytes: u64,
    /// The guard that was examined last.
    cursor: Option<Finished>,
    /// Whether a dead-letter queue may hold messages for devices.
    pub(super) has_dead_letters: bool,
    bytes: u64,
    /// The records that were due for deletion, but that spares need.
    pinned: VecDeque<Finished>,
    /// The records that are deleted once the caller has stored their recipients.
    unlisted: Vec<Id>,
}

impl Retention {
    pub(super) fn is_blocked(&self) -> bool {
        self.postponed.len() > POSTPONED_MAX
    }

    fn waiting(&self) -> usize {
        self.postponed.len() + self.pinned.len()
    }

    pub(super) fn recover(&mut self, records: &mut Records) {
        records.iter_mut().for_each(|(id, record)| self.on_record_changed(id, record));
        self.finished.iter_mut().for_each(|finished| finished.make_contiguous().sort_unstable());
    }

    pub(super) fn on_record_changed(&mut self, id: Id, record: &mut Record) {
        let totals = &mut record.totals;
        match record.finished_ms {
            None => self.bytes -= std::mem::take(&mut totals.retained_bytes),
            Some(at_ms) if totals.retained_bytes == 0 => {
                totals.retained_bytes = RECORD_BYTES + COPY_BYTES * u64::from(totals.next_position);
                self.bytes += totals.retained_bytes;
                self.finished[usize::from(record.address.is_class())].push_back((at_ms, id));
            }
            Some(_) => {}
        }
    }
}

impl Tracking {
    /// Deletes some of the records that are due. Returns whether more work may remain.
    pub(super) fn prune(&mut self, now_ms: u64, commit: &mut Commit) -> bool {
        let Some(rules) = &self.rules else { return false };
        let cutoff_ms = now_ms.saturating_sub(rules.retention.as_millis() as u64);
        let bytes_max = rules.retained_bytes_max;
        let has_pruned = self.versions.prune(now_ms, now_ms - cutoff_ms, commit);
        let waiting = self.retention.waiting();
        let Retention { postponed, pinned, .. } = &mut self.retention;
        let next = [postponed, pinned].into_iter().flat_map(|queue| queue.drain(..queue.len().min(STEP_MAX)));
        for finished in Vec::from_iter(next) {
            self.delete_unless_needed(finished, now_ms, commit);
        }
        let has_progress = has_pruned || self.retention.waiting() < waiting;
        self.review_guards(now_ms, bytes_max / 2, commit);
        for _ in 0..STEP_MAX {
            if self.records.delete_next_chunk(commit) {
                continue;
            }
            let is_full = self.retention.bytes + self.retention.guard_bytes > bytes_max;
            let is_due = |queue: &&mut VecDeque<Finished>| {
                queue.front().is_some_and(|(at_ms, _)| is_full || *at_ms <= cutoff_ms)
            };
            match self.retention.finished.iter_mut().find(is_due).and_then(VecDeque::pop_front) {
                Some(finished) if self.is_guard(finished, now_ms) => {
                    let bytes = self.records.take_retained_bytes(finished.1);
                    self.retention.bytes -= bytes;
                    self.retention.guard_bytes += bytes;
                    self.retention.guards.insert(finished, bytes);
                }
                Some(finished) => self.delete_unless_needed(finished, now_ms, commit),
                None => return has_progress,
            }
        }
        true
    }

    fn is_guard(&self, (at_ms, id): Finished, now_ms: u64) -> bool {
        let guards = |record: &Record| {
            self.retention.has_dead_letters && record.guards_retries()
                || self.is_followed(record.msg_id, now_ms)
        };
        self.records.get(id).is_some_and(|record| record.finished_ms == Some(at_ms) && guards(record))
    }

    /// Deletes the oldest guards above their memory limit, and some of those that are no longer needed.
    fn review_guards(&mut self, now_ms: u64, bytes_max: u64, commit: &mut Commit) {
        let after = self.retention.cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let next = Vec::from_iter(
            self.retention.guards.range((after, Bound::Unbounded)).take(STEP_MAX).map(|(guard, _)| *guard),
        );
        self.retention.cursor = next.get(STEP_MAX - 1).copied();
        let mut unneeded = Vec::from_iter(next.into_iter().filter(|guard| !self.is_guard(*guard, now_ms)));
        loop {
            let is_full = self.retention.guard_bytes > bytes_max;
            let oldest = if is_full { self.retention.guards.keys().next().copied() } else { None };
            let Some(guard) = unneeded.pop().or(oldest) else { return };
            self.retention.guard_bytes -= self.retention.guards.remove(&guard).unwrap_or(0);
            self.delete_unless_needed(guard, now_ms, commit);
        }
    }

    fn delete_unless_needed(&mut self, (at_ms, id): Finished, now_ms: u64, commit: &mut Commit) {
        let Some(record) = self.records.get(id).filter(|record| record.finished_ms == Some(at_ms)) else {
            return;
        };
        // The record may have to stop the remaining copies of an older message.
        let follows_copying = self.records.copying.first().is_some_and(|older| *older < id);
        // A kept message changes its record when it ends, which queues the record again.
        let is_kept = record.kept().is_some_and(|kept| !kept.is_previous);
        let is_running = self.versions.running_with(record.msg_id).next().is_some();
        let is_needed = is_running
            || follows_copying
            || record.totals.uncollected > 0
            || self.requests.has_any(record.msg_id);
        let is_pinned = self.is_needed_by_spares((id, record), now_ms)
            || self.is_needed_for_comparison(record)
            || self.is_needed_for_notices(record);
        let needs_list = record.has_keys_for_members(now_ms);
        // A postponed record stops counting, or others would be deleted in its place.
        self.retention.bytes -= self.records.take_retained_bytes(id);
        if is_kept {
            return;
        }
        if is_needed {
            self.retention.postponed.push_back((at_ms, id));
        } else if is_pinned {
            self.retention.pinned.push_back((at_ms, id));
        } else if needs_list {
            self.retention.unlisted.push(id);
        } else {
            self.delete_record(id, commit);
        }
    }

    fn delete_record(&mut self, id: Id, commit: &mut Commit) {
        self.cover_older_than_record(id);
        if let Some(record) = self.records.get(id) {
            self.outbox.on_record_changed(record);
        }
        if self.records.get(id).and_then(Record::kept).is_some() {
            self.records.delete_copies(id, commit);
        } else {
            self.records.delete(id, commit);
        }
    }
}

impl Messages {
    pub(crate) fn delete_listed_records(
        &mut self,
        batch: &mut Batch,
        mut store: impl FnMut(RecipientList, &mut Batch),
    ) {
        let mut ids = std::mem::take(&mut self.tracking.retention.unlisted);
        // A record that has changed since is queued again.
        ids.retain(|id| {
            let record = self.tracking.records.get(*id);
            record.is_some_and(|record| record.finished_ms.is_some() && record.totals.retained_bytes == 0)
        });
        if ids.is_empty() {
            return;
        }
        for list in ids.iter().filter_map(|id| self.tracking.recipient_list(*id)) {
            store(list, batch);
        }
        let mut tx = Transaction::default();
        for id in ids {
            self.tracking.delete_record(id, &mut tx);
        }
        self.commit(tx, batch);
    }
}
