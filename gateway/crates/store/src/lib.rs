//! Durable storage, accessed through the [`Store`] trait. The journal and its checkpoint are authoritative,
//! and sled is a derived index.
//!
//! The crate is independent of MQ. It stores *messages* (an envelope and a body, with an owner and an order
//! key), *keyed state* (small values under composite big-endian keys) and *units* (transactions that commit
//! several of these atomically). Callers define the meaning of owners, envelopes and keys.
//!
//! The caller is one single-threaded core. In each iteration of its loop it takes a [`Batch`] from
//! [`Store::begin`], lets its state machines add records, and passes it to [`Store::submit`]. A committer
//! thread writes and syncs the batch while the core fills the next one. Nothing may be acknowledged before
//! the batch's position is durable.
//!
//! A *start* is one opening of the store for writing, at startup or in a recovery. Each has a number and a
//! random nonce. A record is *live* until it is deleted or superseded, and *dead* afterwards.
//!
//! This crate is internal to mqe-gateway. Its documented items keep working in every 0.1 release, but hidden
//! items may change.

mod batch;
mod bodies;
mod body_reader;
mod files;
mod format;
mod head;
pub mod history;
mod index;
mod journal;
mod layout;
mod ledger;
pub mod mem;
pub mod mirror;
mod packing;
mod planted;
mod read_buffer;
mod recent_bodies;
mod released;
mod sharing;
mod stat;
mod table;
#[cfg(test)]
mod tests;
pub mod tools;

use std::fmt::Debug;

use bytes::Bytes;

pub use batch::{Batch, Commit, Deletion, KeyedChange, MessagePlacement, NewMessage, Op, Prepare};
pub use bodies::{BODY_FILE_BYTES, BodyFile, BodyFiles};
#[doc(hidden)]
pub use body_reader::{BlockChecksums, BodyIdentity, BodyReader, OpenRecord};
pub use index::{Candidates, IndexStat, Lookup, QueueIndex, ScratchIndex, Summary};
#[doc(hidden)]
pub use journal::SimulatedDisk;
pub use journal::{EntriesTicket, Journal, OpenOptions, SnapshotTicket};
#[doc(hidden)]
pub use released::*;
#[doc(hidden)]
pub use sharing::{SHARED_BYTES_MIN, ShareableRecord, SharedBody};
pub use stat::{Histogram, SegmentStat, Stat};
pub use store_types::{Id, IdError, Location, OwnerId, Position, UnitId};

/// A durable store of messages, keyed state and units.
pub trait Store: Send + Debug {
    /// Begins a batch, which assigns the next ids and record locations. At most one batch may be open at a
    /// time.
    fn begin(&mut self) -> Batch;

    /// Queues a batch for writing, and returns its position.
    ///
    /// Its records are readable immediately through [`Store::body`], and are durable once the [`Watch`] has
    /// been notified of that position. An empty batch is not written, and returns the position of the
    /// previous batch.
    fn submit(&mut self, batch: Batch) -> Position;

    /// Returns a handle to a stored message. The handle stays readable while it is held, even if the message
    /// is deleted.
    fn body(&self, id: Id, location: Location) -> BodyRef;

    /// Returns the latest durable position.
    fn durable(&self) -> Position;

    /// Returns the number of submitted batches that are not yet durable. While too many are in flight, the
    /// core keeps filling its open batch.
    fn in_flight(&self) -> usize;

    /// Takes a checkpoint if one is due, and checks that the data directory still exists. The core calls this
    /// about once a second.
    fn maintain(&mut self, monotonic_ms: u64);

    /// Adds to the open batch the copies of live records that compaction has read since the last call
    /// (store.md#checkpoints-and-compaction).
    ///
    /// `moved` is called for each message, and returns `true` if the caller has replaced all references to
    /// the old location. Otherwise the store continues to accept the old location. The call is cheap when
    /// there is nothing to move. When there is, the store signals that with [`Watch::turn_wanted`].
    fn compact(&mut self, batch: &mut Batch, moved: &mut dyn FnMut(&MovedMessage) -> bool);

    /// Returns whether there is disk space for new messages. Operations that drain the store may continue in
    /// either case, because space is reserved for them.
    fn room(&self) -> DiskSpace;

    /// Returns the writer for the files that hold large bodies.
    fn body_files(&self) -> BodyFiles;

    /// Returns a ticket for reading the current messages of one owner (queue), for a caller that no longer
    /// has their index entries in memory. The I/O is deferred until the ticket is read.
    fn entries(&mut self, owner: OwnerId) -> EntriesTicket;

    /// Returns scratch space for the caller's own index entries, unless the store was opened without it.
    fn cold_index(&self) -> Option<ScratchIndex>;

    /// Returns the queue index, if the store was opened with one.
    fn queue_index(&mut self) -> Option<QueueIndex<'_>> {
        None
    }

    /// Returns the statistics of the queue index, if there is one.
    fn index_stat(&self) -> Option<IndexStat> {
        None
    }

    /// Requests a consistent copy of the running store. A checkpoint becomes due immediately, and the ticket
    /// is ready once that checkpoint is durable.
    fn snapshot(&mut self) -> SnapshotTicket;

    /// Recovers the store in a running process after [`Watch::failed`]. It determines the committed state
    /// (store.md#start-and-recovery) and continues under a new start number. May block.
    ///
    /// Do not respond to pending requests: all earlier positions and batches are invalid. If this returns an
    /// error, the process must exit.
    fn recover(&mut self) -> Result<Recovered, StoreError>;

    /// Returns statistics for status reports and benchmarks.
    fn stat(&self) -> Stat;

    /// Returns the size of the envelopes and bodies of the live messages, if the store knows which of them share a
    /// body. A shared body counts once for each place that holds it. With a queue index, only the messages of its
    /// owners count. Like [`Stat::live_bytes`], it can be too high for a moment.
    #[doc(hidden)]
    fn message_bytes_bound(&self) -> Option<u64> {
        None
    }

    /// Lowers [`Self::message_bytes_bound`] after a start as far as that is quick, instead of leaving it to maintenance.
    #[doc(hidden)]
    fn measure_live_bytes(&mut self) {}

    /// Returns the part of [`Stat::live_bytes`] in each segment of [`Stat::by_segment`].
    #[doc(hidden)]
    fn live_bytes_by_segment(&self) -> Vec<u64> {
        Vec::new()
    }

    /// Shuts down cleanly: makes all submitted batches durable, writes a checkpoint and unlocks the
    /// directory.
    fn close(self: Box<Self>) -> Result<(), StoreError>;
}

/// Receives notifications about submitted batches. The methods run on the committer's thread, so they must
/// not block.
pub trait Watch: Send + Sync + Debug {
    /// Called when all batches up to and including `position` are durable.
    fn durable(&self, position: Position);
    /// Called when a write or sync has failed, or the data directory has disappeared. Nothing after the last
    /// durable position may be acknowledged. A missing directory may be reported on the core's thread.
    fn failed(&self, error: StoreError);
    /// Requests that the core run its loop soon, even if it has no pending commands: compaction has records
    /// to move, or [`Store::room`] has changed.
    fn turn_wanted(&self) {}
}

/// Whether the disk has space for new messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum DiskSpace {
    /// New messages are accepted.
    #[default]
    Enough,
    /// The disk is full, except for the reserve that allows draining. New messages are refused until the
    /// store detects free space again.
    Short,
}

/// A message that compaction has rewritten at a new location, under the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MovedMessage {
    /// The message id.
    pub id: Id,
    /// The id of the queue that holds the message.
    pub owner: OwnerId,
    /// The order key.
    pub order: u64,
    /// The priority.
    pub priority: u8,
    /// The old location.
    pub from: Location,
    /// The new location.
    pub to: Location,
}

/// The contents of a store, returned to the core once when the store is opened.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The keyed state, sorted by key.
    pub keyed: Vec<(Vec<u8>, Bytes)>,
    /// The live messages, sorted by id, except those covered by [`QueueIndex::take_summaries`].
    /// Non-persistent messages are included, and the caller decides whether to keep them.
    pub messages: Vec<RecoveredMessage>,
    /// The units that are prepared but neither committed nor backed out, sorted by id.
    pub prepared: Vec<PreparedUnit>,
    /// Whether this is the first start after a restore from backup. The store has no record of what was
    /// delivered after the backup, so it needs a new identity (exactly-once.md#general-rules).
    pub restored: bool,
}

/// A prepared unit that awaits its commit or back-out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreparedUnit {
    /// The unit id.
    pub unit: UnitId,
    /// The messages written in the unit. They are invisible until it commits, and are not in
    /// [`Recovered::messages`].
    pub messages: Vec<RecoveredMessage>,
    /// The keyed changes written in the unit.
    pub changes: Vec<KeyedChange>,
    /// The messages that the commit will delete. They are also in [`Recovered::messages`].
    pub kills: Vec<Deletion>,
    /// The caller's description of the unit, from [`Prepare::note`].
    pub note: Bytes,
}

/// The index entry of a message that was found at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveredMessage {
    /// The message id, which is never reused.
    pub id: Id,
    /// The id of the queue that holds the message.
    pub owner: OwnerId,
    /// The key that orders messages with the same owner and priority.
    pub order: u64,
    /// The priority, from 0 to 9.
    pub priority: u8,
    /// Whether the message should survive a restart.
    pub persistent: bool,
    /// The expiry time in milliseconds since the Unix epoch, or 0 for never.
    pub expiry_ms: u64,
    /// Two hashes chosen by the caller (of MsgId and CorrelId).
    pub tags: [u64; 2],
    /// The location of the record.
    pub place: Location,
    /// The length of the envelope in bytes.
    pub envelope_length: u32,
    /// The length of the body in bytes.
    pub body_length: u32,
}

/// A handle for reading a stored message outside the core. Reads verify the id and the checksum.
#[derive(Debug, Clone)]
pub struct BodyRef {
    id: Id,
    source: std::sync::Arc<dyn ReadRecord>,
    location: Location,
}

impl BodyRef {
    /// Creates a handle to the record at `location` in `source`.
    pub fn new(id: Id, location: Location, source: std::sync::Arc<dyn ReadRecord>) -> Self {
        Self { id, source, location }
    }

    /// Returns the message id.
    pub fn id(&self) -> Id {
        self.id
    }

    /// Reads the record. This may block on disk I/O, unless [`BodyRef::is_cached`] is `true`.
    pub fn read(&self) -> Result<Record, StoreError> {
        self.source.read(self.id, self.location)
    }

    /// Returns the record if it is in the store's cache or the page cache. Returns `None` on a cache miss or
    /// any error, in which case use [`BodyRef::read`].
    pub fn try_read(&self) -> Option<Record> {
        self.source.try_read(self.id, self.location)
    }

    /// Like [`BodyRef::read`], for a body that new messages may share.
    #[doc(hidden)]
    pub fn read_shareable(&self) -> Result<ShareableRecord, StoreError> {
        self.source.read_shareable(self.id, self.location)
    }

    /// Like [`BodyRef::try_read`], for a body that new messages may share.
    #[doc(hidden)]
    pub fn try_read_shareable(&self) -> Option<ShareableRecord> {
        self.source.try_read_shareable(self.id, self.location)
    }

    /// Opens a message for reading its body in ranges. This may block, and reads all but the body file.
    #[doc(hidden)]
    pub fn open(&self) -> Result<OpenRecord, StoreError> {
        self.source.open(self.id, self.location)
    }

    /// Returns the length of the message's body file, or 0 if it has none.
    #[doc(hidden)]
    pub fn file_bytes(&self) -> usize {
        self.source.file_bytes()
    }

    /// Returns whether [`BodyRef::read`] would be served from memory now. The store may evict the record
    /// later.
    pub fn is_cached(&self) -> bool {
        self.source.is_cached(self.location)
    }
}

/// A source of message records, such as a segment file or a batch in memory.
pub trait ReadRecord: Send + Sync + Debug {
    /// Reads and verifies the message `id` at `location`.
    fn read(&self, id: Id, location: Location) -> Result<Record, StoreError>;
    /// Returns whether the record at `location` is in memory.
    fn is_cached(&self, location: Location) -> bool;
    /// Reads the message if that is possible without blocking. See [`BodyRef::try_read`].
    fn try_read(&self, id: Id, location: Location) -> Option<Record> {
        self.is_cached(location).then(|| self.read(id, location).ok())?
    }
    /// Like [`ReadRecord::read`], with the place of the body if it is known.
    #[doc(hidden)]
    fn read_shareable(&self, id: Id, location: Location) -> Result<ShareableRecord, StoreError> {
        self.read(id, location).map(ShareableRecord::from)
    }
    /// Like [`ReadRecord::try_read`], with the place of the body if it is known.
    #[doc(hidden)]
    fn try_read_shareable(&self, id: Id, location: Location) -> Option<ShareableRecord> {
        self.try_read(id, location).map(ShareableRecord::from)
    }
    /// See [`BodyRef::open`].
    #[doc(hidden)]
    fn open(&self, id: Id, location: Location) -> Result<OpenRecord, StoreError> {
        self.read(id, location).map(OpenRecord::from)
    }
    /// Returns the length of the body file that a read would load.
    #[doc(hidden)]
    fn file_bytes(&self) -> usize {
        0
    }
}

/// A message that was read from the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The id of the queue under which the message was stored.
    pub owner: OwnerId,
    /// The caller's metadata for the body.
    pub envelope: Bytes,
    /// The complete body.
    pub body: Bytes,
    /// The file that holds the tail of the body, if any. A new message with the same body can reuse it.
    pub file: Option<BodyFile>,
}

/// An error from the store.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Another process has locked the directory.
    #[error(
        "the data directory {directory} is in use by another process; stop that process, or use another --data"
    )]
    InUse {
        /// The data directory.
        directory: String,
    },
    /// The directory was removed or replaced after it was opened, so further acknowledged writes would be
    /// lost.
    #[error(
        "the data directory {directory} was removed or replaced while it was in use, so writing has stopped; put \
         it back or restore a backup, then restart"
    )]
    Replaced {
        /// The data directory.
        directory: String,
    },
    /// The directory is a replica of a mirror, so it must not be modified as a standalone store.
    #[error(
        "the data directory {directory} is a copy of a store in PostgreSQL; use it with its [ha] configuration, or \
         get a standalone directory with `mqe-gateway ha export`"
    )]
    Mirrored {
        /// The data directory.
        directory: String,
    },
    /// The directory was written by a newer version.
    #[error(
        "the data directory {directory} has format {found}, but this program supports formats up to {known}; use a newer program"
    )]
    Format {
        /// The data directory.
        directory: String,
        /// The version in its `format` file.
        found: u32,
        /// The newest version that this program can read.
        known: u32,
    },
    /// A file could not be read or written.
    #[error("cannot {action} {path}: {error}")]
    Io {
        /// The operation that failed, such as "create", "write" or "sync".
        action: &'static str,
        /// The path of the file.
        path: String,
        /// The operating system's error message.
        error: String,
    },
    /// Data that had been synced fails verification.
    #[error("{path} is damaged at {offset}: {what}; {}", recovery_advice(path))]
    Damaged {
        /// The path of the file.
        path: String,
        /// The byte offset of the damage.
        offset: u64,
        /// A description of the damage.
        what: String,
    },
    /// A record exceeds the maximum record size.
    #[error("a record of {bytes} bytes exceeds the store's limit (1 GiB)")]
    TooLarge {
        /// The length of the record.
        bytes: u64,
    },
    /// The store is closed, or has already failed.
    #[error("the store has stopped")]
    Stopped,
    /// The requested message is not at the given location.
    #[error("message {id} is not at {place}: {what}")]
    NotThere {
        /// The message id.
        id: Id,
        /// The expected location.
        place: Location,
        /// A description of what was found instead.
        what: &'static str,
    },
}

/// Returns the commands that recover the data directory containing the damaged `file`.
fn recovery_advice(file: &str) -> String {
    let mut directory = std::path::Path::new(file).parent().unwrap_or(".".as_ref());
    if directory.ends_with("journal") || directory.ends_with(bodies::DIRECTORY) {
        directory = directory.parent().unwrap_or(directory);
    }
    let directory = directory.display();
    format!(
        "restore a backup (`mqe-gateway store restore BACKUP --data {directory}.restored`), or save what can be read: \
         `mqe-gateway store salvage {directory} {directory}.saved`"
    )
}
