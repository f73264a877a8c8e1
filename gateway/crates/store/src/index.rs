//! The queue index in sled. It lists each owner's messages, so that the caller need not keep them in memory
//! (store.md#the-queue-index).
//!
//! A row states that a record was written at a location. That never becomes false, and the ledger tracks
//! which locations are still live, so deleting a message does not write to the index. This file is the part
//! that runs in the core: it buffers rows until a checkpoint is durable, and then sends them to the indexer's
//! thread.

mod buffer;
mod indexer;
mod lookup;
mod manifest;
mod row;
mod run;
mod saved;
mod scratch;

use std::collections::{HashMap, HashSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

pub(crate) use buffer::Buffer;
pub(crate) use indexer::rebuild_at_start;
use indexer::{Flush, Indexer, Shared, Worker};
use lookup::Query;
pub use lookup::{Candidates, Lookup};
pub use manifest::IndexStat;
pub(crate) use manifest::{IndexedSegment, read_offline_stats};
pub(crate) use row::Row;
pub(crate) use saved::SavedIndex;
pub use scratch::ScratchIndex;

use crate::format::checkpoint::Checkpoint;
use crate::journal::Segments;
use crate::layout::JournalOffset;
use crate::ledger::Ledger;
use crate::planted::{Bug, is_injected};
use crate::table::Folder;
use crate::{Batch, DiskSpace, Id, Op, OwnerId, RecoveredMessage, StoreError};

pub(crate) const DIRECTORY: &str = "index";
/// The default memory budget for a rebuild.
pub(crate) const BYTES_MAX: u64 = 64 << 20;
/// The interval between attempts to rebuild the index, or to write to it after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 5 });

#[cfg(test)]
thread_local! {
    /// The number of startups on this thread that found an outdated index.
    pub(crate) static STALE_INDEXES: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
    /// The number of startups on this thread whose rebuilt index did not match the journal.
    pub(crate) static MISMATCHED_REBUILDS: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
}

/// A summary of a queue's offloaded messages, which are all of its live messages with an id up to `last`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    /// The number of messages.
    pub messages: u64,
    /// The total length of the envelopes and bodies.
    pub bytes: u64,
    /// The lowest message id.
    pub first: Id,
    /// The highest message id.
    pub last: Id,
    /// The earliest expiry time in milliseconds since the Unix epoch, or 0 if no message expires.
    pub next_expiry_ms: u64,
}

impl Summary {
    /// The summary of zero messages.
    pub const EMPTY: Self =
        Self { messages: 0, bytes: 0, first: Id::from_u64(0), last: Id::from_u64(0), next_expiry_ms: 0 };

    /// Adds a message.
    pub fn add(&mut self, message: &RecoveredMessage) {
        self.first = if self.messages == 0 { message.id } else { self.first.min(message.id) };
        self.last = self.last.max(message.id);
        self.messages += 1;
        self.bytes += u64::from(message.envelope_length) + u64::from(message.body_length);
        let expiries = [self.next_expiry_ms, message.expiry_ms];
        self.next_expiry_ms = expiries.into_iter().filter(|at_ms| *at_ms != 0).min().unwrap_or(0);
    }
}

/// The configuration of the index: its folder, and the ids of the queues whose messages it covers.
#[derive(Debug, Clone)]
pub(crate) struct IndexConfig {
    pub(crate) folder: Arc<dyn Folder>,
    pub(crate) owners: RangeInclusive<u64>,
    /// The memory budget of a rebuild.
    pub(crate) bytes_max: u64,
}

#[derive(Debug)]
pub(crate) struct Index {
    shared: Arc<Shared>,
    worker: Worker,
    /// The rows added since the last checkpoint. Each checkpoint freezes the buffer and increments `epoch`.
    buffer: Buffer,
    epoch: u64,
    /// Earlier buffers that the indexer has not published yet, with their epochs.
    frozen_buffers: VecDeque<(u64, Arc<Buffer>)>,
    /// The flush of the checkpoint that is being written.
    staged: Option<Flush>,
    /// The ids of the queues whose messages may be loaded in memory.
    loaded_owners: HashSet<u64>,
    /// Summaries that changed since the last checkpoint.
    changed_summaries: HashMap<u64, Summary>,
    /// The summaries found at startup, until the caller takes them.
    recovered: Vec<(OwnerId, Summary)>,
    last_retry: Option<Instant>,
    lookups: u64,
}

/// The initial state of the index, produced by recovery.
#[derive(Debug)]
pub(crate) struct RecoveredIndex {
    /// The existing index, or `None` if it must be rebuilt.
    pub(crate) saved: Option<SavedIndex>,
    /// The rows for records that the saved index does not cover.
    pub(crate) buffer: Buffer,
    /// The ids of the queues whose messages recovery returns to the caller.
    pub(crate) loaded_owners: HashSet<u64>,
}

impl Index {
    pub(crate) fn start(
        config: &IndexConfig,
        recovered_index: RecoveredIndex,
        has_thread: bool,
    ) -> Result<Self, StoreError> {
        let RecoveredIndex { mut saved, buffer, loaded_owners } = recovered_index;
        let summaries = saved.iter_mut().flat_map(|saved| std::mem::take(&mut saved.summaries));
        let recovered = summaries.map(|(owner, summary)| (OwnerId(owner), summary)).collect();
        let changed_summaries = saved
            .iter()
            .flat_map(|saved| &saved.recent_loads)
            .map(|owner| (*owner, Summary::EMPTY))
            .collect();
        let indexer = Indexer::new(config, saved);
        Ok(Self {
            shared: indexer.shared(),
            worker: Worker::start(indexer, has_thread)?,
            buffer,
            epoch: 1,
            frozen_buffers: VecDeque::new(),
            staged: None,
            loaded_owners,
            changed_summaries,
            recovered,
            last_retry: None,
            lookups: 0,
        })
    }

    /// Buffers the rows of a batch that is being submitted.
    pub(crate) fn add_batch(&mut self, batch: &Batch) {
        for (op, planned) in batch.planned_ops() {
            self.buffer.add_op(op, planned.location, planned.length as u32);
            if let Op::Message(_, message) = op
                && self.buffer.is_indexed(message.owner)
            {
                self.loaded_owners.insert(message.owner.0);
            }
        }
    }

    /// Drops the buffers that the indexer has published.
    pub(crate) fn release_buffers(&mut self) {
        let published = self.shared.published().epoch;
        self.frozen_buffers.retain(|(epoch, _)| *epoch > published);
    }

    /// Returns whether the index needs a checkpoint, to flush its buffer or to retry after a failure.
    pub(crate) fn needs_checkpoint(&mut self, is_idle: bool) -> bool {
        let is_outdated =
            self.shared.is_damaged.load(Ordering::Relaxed) || self.shared.published().has_unsaved_rows;
        if is_outdated
            && self.frozen_buffers.is_empty()
            && self.last_retry.is_none_or(|at| at.elapsed() >= RETRY_AFTER)
        {
            self.last_retry = Some(Instant::now());
            return true;
        }
        is_idle && (self.buffer.has_messages() || !self.changed_summaries.is_empty())
    }

    /// Prepares the flush for a new checkpoint, and merges in the flush of an abandoned checkpoint.
    pub(crate) fn stage(&mut self, ledger: &Ledger, position: JournalOffset) {
        self.release_buffers();
        let buffer = Arc::new(self.buffer.take());
        self.frozen_buffers.push_back((self.epoch, Arc::clone(&buffer)));
        let flush = Flush {
            epoch: self.epoch,
            checkpoint: Checkpoint { position, ..Checkpoint::default() },
            segments: ledger.indexed_segments(),
            buffers: vec![buffer],
            summaries: self.changed_summaries.drain().collect(),
            loaded_owners: self.loaded_owners.iter().copied().collect(),
            rebuild_from: None,
            has_disk_space: true,
        };
        self.changed_summaries.shrink_to_fit();
        self.loaded_owners.shrink_to(2 * self.loaded_owners.len());
        self.epoch += 1;
        self.staged = Some(flush.merge_earlier(self.staged.take()));
    }

    /// Starts the staged flush. Its checkpoint must be durable.
    pub(crate) fn flush(&mut self, checkpoint: Checkpoint, segments: &Segments, disk_space: DiskSpace) {
        // During shutdown, a second checkpoint can be staged before the first is durable. If the second
        // fails, nothing is flushed.
        let Some(flush) = self.staged.take_if(|flush| flush.checkpoint.position == checkpoint.position)
        else {
            return;
        };
        let rebuild_from = self
            .shared
            .is_damaged
            .swap(false, Ordering::Relaxed)
            .then(|| checkpoint.segments.iter().filter_map(|entry| segments.get(entry.number)).collect());
        self.worker.send(Flush {
            checkpoint,
            rebuild_from,
            has_disk_space: disk_space == DiskSpace::Enough,
            ..flush
        });
    }

    /// Waits for the flushes that were started, and closes sled.
    pub(crate) fn stop(&mut self) {
        self.worker.stop(&self.shared);
    }

    pub(crate) fn stat(&self) -> IndexStat {
        let published = self.shared.published();
        let frozen = self.frozen_buffers.iter().filter(|(epoch, _)| *epoch > published.epoch);
        let buffered = self.buffer.len() + frozen.map(|(_, buffer)| buffer.len()).sum::<usize>();
        let mut stat = published.stat;
        stat.buffered_entries += buffered as u64;
        stat.lookups = self.lookups;
        stat
    }

    fn look_up(&mut self, query: Query) -> Option<Lookup> {
        let published = self.shared.published();
        let view = published.view?;
        let frozen = self.frozen_buffers.iter().filter(|(epoch, _)| *epoch > published.epoch);
        let buffers = frozen.map(|(_, buffer)| &**buffer).chain([&self.buffer]);
        let buffered = buffers.flat_map(|buffer| buffer.find(query)).collect();
        Some(Lookup { query, view, buffered, shared: Arc::clone(&self.shared), epoch: self.epoch })
    }
}

/// The caller's handle to the queue index. See [`crate::Journal::open_indexed`].
///
/// The index reflects only submitted batches. Call [`Self::offloaded`] and [`Self::load`] only when all
/// changes for that owner have been submitted.
#[derive(Debug)]
pub struct QueueIndex<'a> {
    pub(crate) index: &'a mut Index,
    pub(crate) ledger: &'a Ledger,
}

impl QueueIndex<'_> {
    /// Takes the summaries of the messages that recovery omitted from [`crate::Recovered::messages`]. Later
    /// calls return an empty list.
    pub fn take_summaries(&mut self) -> Vec<(OwnerId, Summary)> {
        std::mem::take(&mut self.index.recovered)
    }

    /// Returns whether the index can serve loads. It cannot while a missing index is being rebuilt.
    pub fn is_ready(&self) -> bool {
        self.index.shared.published().view.is_some()
    }

    /// Records that none of a queue's messages are in memory, and that `summary` describes all of them. The
    /// caller must [load](Self::load) them before it deletes one.
    pub fn offloaded(&mut self, owner: OwnerId, summary: Summary) {
        self.index.loaded_owners.remove(&owner.0);
        self.index.changed_summaries.insert(owner.0, summary);
    }

    /// Starts to load an owner's messages. If this returns `None`, or the lookup fails, use
    /// [`crate::Store::entries`].
    ///
    /// Until the candidates are [resolved](Self::resolve), the callback of [`crate::Store::compact`] must
    /// return `false` for this owner's messages, so that their old locations stay valid.
    pub fn load(&mut self, owner: OwnerId) -> Option<Lookup> {
        self.index.loaded_owners.insert(owner.0);
        if !is_injected(Bug::SummaryKeptOnLoad) {
            self.index.changed_summaries.insert(owner.0, Summary::EMPTY);
        }
        self.index.lookups += 1;
        self.index.look_up(Query::Owner(owner.0))
    }

    /// Starts a search for one message. It may scan much of the index.
    pub fn search(&mut self, id: Id) -> Option<Lookup> {
        self.index.look_up(Query::Id(id))
    }

    /// Returns the candidates that are still live, sorted by id. This includes messages of open and prepared
    /// units.
    pub fn resolve(&self, candidates: Candidates) -> Vec<RecoveredMessage> {
        let mut messages = candidates.0;
        messages.retain_mut(|message| {
            message.place = self.ledger.resolve(message.id, message.place);
            self.ledger.is_live(message.place)
        });
        messages.dedup_by_key(|message| message.id);
        messages
    }

    /// Returns the index's statistics.
    pub fn stat(&self) -> IndexStat {
        self.index.stat()
    }
}
