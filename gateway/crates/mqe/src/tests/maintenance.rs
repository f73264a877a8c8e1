//! Simulates the store's maintenance work for tests of `Area`: compaction, offloading and eviction.
//!
//! The gateway offloads queues. Eviction is used only by callers of the library that do not start offloading.

use std::collections::{BTreeMap, BTreeSet};

use store::{OwnerId, Recovered, Summary};

use super::pair::Pair;
use crate::area::{OffloadRequest, owner_of, rebuild_offloaded_entries, unsettled_owners};

impl Pair {
    /// Enables offloading, including after restarts. Call it before adding any message.
    pub(super) fn with_offloading(mut self) -> Self {
        self.offloaded = Some(BTreeMap::new());
        self.area.start_offloading(Vec::new()).unwrap();
        self
    }

    /// Offloads the queues that are due.
    pub(super) fn offload(&mut self) {
        let (now, position) = (self.now(), self.disk.newest_position());
        let Some(offloaded) = &mut self.offloaded else { return };
        let count = self.area.offload(now, |owner, summary| _ = offloaded.insert(owner, (summary, position)));
        self.evictions += count as usize;
    }

    /// Replaces the messages of offloaded queues with their summaries, as the gateway's start does, and
    /// checks the summaries.
    pub(super) fn take_summaries(&mut self, recovered: &mut Recovered) -> Option<Vec<(OwnerId, Summary)>> {
        let (offloaded, unsettled) = (self.offloaded.as_mut()?, unsettled_owners(recovered));
        offloaded.retain(|owner, (summary, position)| {
            summary.messages > 0 && *position <= self.disk.durable() && !unsettled.contains(owner)
        });
        for (owner, (summary, _)) in &*offloaded {
            let mut stored = Summary::EMPTY;
            let summarised = recovered
                .messages
                .extract_if(.., |message| message.owner == *owner && message.id <= summary.last);
            summarised.for_each(|message| stored.add(&message));
            assert_eq!(*summary, stored, "the summary of {owner:?}");
        }
        Some(offloaded.iter().map(|(owner, (summary, _))| (*owner, *summary)).collect())
    }

    /// Simulates compaction by relocating the live messages whose index `filter` selects.
    pub(super) fn compact(&mut self, filter: impl Fn(usize) -> bool) {
        let ids = self.disk.relocatable_ids();
        let ids = ids.into_iter().enumerate().filter(|(at, _)| filter(*at)).map(|(_, id)| id);
        let batch = self.disk.begin();
        for moved in ids.map(|id| self.disk.relocate(id)).collect::<Vec<_>>() {
            let kept = !self.area.moved(&moved);
            let any_offloaded = self.area.evicted_devices() > 0;
            assert!(any_offloaded || !kept, "the old location is still referenced");
            self.disk.record_old_location(&moved, kept);
        }
        self.disk.submit(&batch);
    }

    /// Performs one pending eviction or load. Returns `false` if there is none.
    pub(super) fn offload_step(&mut self) -> bool {
        self.offload_work.extend(std::iter::from_fn(|| self.area.poll_offload_request()));
        let Some(work) = self.offload_work.pop_front() else { return false };
        match work {
            OffloadRequest::Evict { number, .. } if self.index_broken => self.area.eviction_failed(number),
            OffloadRequest::Evict { number, part, entries } => {
                self.evicted.insert((number, part), entries);
                if self.turn(|area, _, _, _| area.evicted(number)) {
                    self.evictions += 1;
                } else {
                    self.evicted.remove(&(number, part));
                }
            }
            OffloadRequest::Load { number, last, ended, .. } if self.offloaded.is_some() => {
                self.offloaded.as_mut().unwrap().remove(&owner_of(number));
                let entries =
                    rebuild_offloaded_entries(&self.disk.submitted_messages(owner_of(number)), last, &ended);
                self.turn(|area, _, batch, out| area.loaded(number, &entries, batch, out)).unwrap();
            }
            OffloadRequest::Load { number, parts, last, ended } => {
                let from_store = (self.disk.pending() == 0 || self.index_broken).then(|| {
                    self.sync_all();
                    rebuild_offloaded_entries(&self.disk.durable_messages(owner_of(number)), last, &ended)
                });
                let parts = (0..parts).map(|part| self.evicted.remove(&(number, part)).unwrap());
                let mut entries = parts.collect::<Vec<_>>().concat();
                if let Some(from_store) = from_store {
                    assert_eq!(
                        ids(&from_store),
                        ids(&entries),
                        "the store's entries for device number {number}"
                    );
                    if self.index_broken {
                        entries = from_store;
                    }
                }
                self.turn(|area, _, batch, out| area.loaded(number, &entries, batch, out)).unwrap();
            }
        }
        true
    }
}

/// Returns the ids from encoded queue entries.
fn ids(entries: &[u8]) -> BTreeSet<&[u8]> {
    entries.chunks(33).map(|entry| &entry[..8]).collect()
}
