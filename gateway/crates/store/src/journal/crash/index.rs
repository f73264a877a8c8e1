//! The queue index in the crash simulation. Owners are offloaded and loaded between other operations, and the
//! index directory is lost, replaced or damaged between starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::world::{CheckResult, World};
use crate::index::{IndexConfig, MISMATCHED_REBUILDS, STALE_INDEXES};
use crate::table::sim::{Content, SimFolder};
use crate::{Id, Lookup, OwnerId, Recovered, RecoveredMessage, Store, Summary};

/// The queue ids of the simulated messages. The first queue is not indexed.
pub(super) const OWNERS: [OwnerId; 4] = [OwnerId(7), OwnerId(8), OwnerId(9), OwnerId(10)];

pub(super) fn message_owner(id: Id) -> OwnerId {
    OWNERS[(id.counter() / 2 % 4) as usize]
}

/// The state that a user of the index keeps.
#[derive(Default)]
pub(super) struct IndexClient {
    /// The index directory, or `None` in a run without an index.
    folder: Option<SimFolder>,
    older_copy: Content,
    /// Whether the test has tampered with the index, so that its summaries may be stale.
    is_tampered: bool,
    offloaded: BTreeMap<OwnerId, Summary>,
    pub(super) loading: BTreeMap<OwnerId, Option<Lookup>>,
}

impl IndexClient {
    pub(super) fn new(has_index: bool) -> Self {
        Self { folder: has_index.then(SimFolder::default), ..Self::default() }
    }

    pub(super) fn index_config(&self) -> Option<IndexConfig> {
        Some(IndexConfig { folder: Arc::new(self.folder.clone()?), owners: 8..=10, bytes_max: 0 })
    }

    /// Returns `true` if this message's location is known only to the index.
    pub(super) fn is_offloaded(&self, id: Id) -> bool {
        self.offloaded.get(&message_owner(id)).is_some_and(|summary| id <= summary.last)
    }

    /// Clears the in-memory state from before a restart.
    pub(super) fn reset(&mut self) {
        self.offloaded.clear();
        self.loading.clear();
    }
}

fn summarize<'a>(messages: impl IntoIterator<Item = &'a RecoveredMessage>) -> Summary {
    let mut summary = Summary::EMPTY;
    messages.into_iter().for_each(|message| summary.add(message));
    summary
}

impl World {
    /// Applies a random fault to the index directory while the store is stopped.
    pub(super) fn tamper_with_index(&mut self) {
        let Some(folder) = self.index_client.folder.clone() else { return };
        folder.crash(&mut self.random);
        let fault = self.random.below(16);
        match fault {
            0 => *folder.content() = Content::default(),
            1 => *folder.content() = self.index_client.older_copy.clone(),
            2 => *folder.content() = foreign_index(self.random.below(1_000).into()),
            3 => folder.drop_sidecars(),
            4 => folder.damage(&mut self.random),
            5..8 => self.index_client.older_copy = folder.content().clone(),
            _ => {}
        }
        self.index_client.is_tampered |= fault < 5;
        folder.content().remaining_writes = None;
        STALE_INDEXES.set(0);
        MISMATCHED_REBUILDS.set(0);
    }

    /// Checks the summaries returned at startup against the journal, and adds their messages to `recovered`.
    pub(super) fn expand_summaries(&mut self, recovered: &mut Recovered) -> CheckResult {
        self.index_client.reset();
        let Some(mut index) = self.journal().queue_index() else { return Ok(()) };
        let (summaries, was_reused) = (index.take_summaries(), index.stat().was_reused);
        if MISMATCHED_REBUILDS.replace(0) > 0 {
            return Err("an index built at startup disagreed with the journal".into());
        }
        self.coverage.index_rebuilt += u32::from(!was_reused && !summaries.is_empty());
        match STALE_INDEXES.replace(0) {
            0 => self.coverage.index_reused += u32::from(was_reused && !summaries.is_empty()),
            _ if self.index_client.is_tampered => self.coverage.index_stale += 1,
            _ => return Err("the index was stale although it was not tampered with".into()),
        }
        self.index_client.is_tampered &= was_reused;
        for (owner, summary) in summaries {
            let mut messages = self.journal().entries(owner).read().map_err(|error| error.to_string())?;
            messages.retain(|message| message.id <= summary.last);
            if summarize(&messages) != summary {
                return Err(format!("{owner:?} has {messages:?}, not {summary:?}").into());
            }
            if recovered.messages.iter().any(|message| messages.contains(message)) {
                return Err(format!("a message of {summary:?} was recovered as well").into());
            }
            recovered.messages.extend(messages);
            self.index_client.offloaded.insert(owner, summary);
        }
        Ok(())
    }

    pub(super) fn use_index(&mut self) -> CheckResult {
        let Some(folder) = self.index_client.folder.clone() else { return Ok(()) };
        let owner = OWNERS[1 + self.random.below(3) as usize];
        match self.random.below(24) {
            0 => folder.content().remaining_writes = Some(self.random.below(6)),
            1..4 => folder.content().remaining_writes = None,
            4 => {
                folder.damage(&mut self.random);
                self.index_client.is_tampered = true;
            }
            _ if self.index_client.loading.contains_key(&owner) => return self.finish_load(owner),
            5..12 if self.index_client.offloaded.contains_key(&owner) => {
                self.submit();
                let lookup = self.journal().queue_index().unwrap().load(owner);
                self.index_client.loading.insert(owner, lookup);
            }
            _ => self.offload(owner),
        }
        Ok(())
    }

    fn offload(&mut self, owner: OwnerId) {
        self.submit();
        let is_busy = self.undecided_ids().any(|id| message_owner(id) == owner);
        if let (false, Ok(messages)) = (is_busy, self.journal().entries(owner).read())
            && let Some(mut index) = self.journal().queue_index().filter(crate::index::QueueIndex::is_ready)
        {
            index.offloaded(owner, summarize(&messages));
            self.index_client.offloaded.insert(owner, summarize(&messages));
        }
    }

    fn finish_load(&mut self, owner: OwnerId) -> CheckResult {
        let candidates = self.index_client.loading.remove(&owner).flatten().and_then(Lookup::read);
        let mut messages = match candidates {
            Some(candidates) => {
                self.coverage.index_loads += 1;
                self.journal().queue_index().unwrap().resolve(candidates)
            }
            None => {
                self.submit();
                // The disk has crashed, so skip this check. A restart follows.
                let Ok(messages) = self.journal().entries(owner).read() else { return Ok(()) };
                messages
            }
        };
        messages.retain(|message| self.index_client.is_offloaded(message.id));
        let expected =
            self.live_ids().filter(|id| message_owner(*id) == owner && self.index_client.is_offloaded(*id));
        if !expected.eq(messages.iter().map(|message| message.id)) {
            return Err(format!("{owner:?} loaded {messages:?}").into());
        }
        match self.index_client.offloaded.remove(&owner) {
            Some(summary) if summary == summarize(&messages) => {}
            summary => return Err(format!("{owner:?} loaded {messages:?}, not {summary:?}").into()),
        }
        self.locations.extend(messages.iter().map(|message| (message.id, message.place)));
        Ok(())
    }

    pub(super) fn load_all(&mut self) -> CheckResult {
        self.submit();
        for owner in self.index_client.offloaded.keys().copied().collect::<BTreeSet<_>>() {
            let lookup = self.journal().queue_index().unwrap().load(owner);
            self.index_client.loading.insert(owner, lookup);
            self.finish_load(owner)?;
        }
        Ok(())
    }
}

/// Returns the index of a different store.
fn foreign_index(seed: u64) -> Content {
    let mut other = World::new(seed);
    other.index_client = IndexClient::new(true);
    other.run_briefly();
    other.index_client.folder.unwrap().content().clone()
}
