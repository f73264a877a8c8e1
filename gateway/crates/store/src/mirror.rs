//! Mirrors the store's files into a database, so that another machine can take over (mirror.md).
//!
//! The database is authoritative and the data directory is a cache of it. One node holds the [`Lease`] and sends its
//! changes as numbered [`Step`]s. The other nodes keep a [`Replica`]. A [`Mirror`] is the database.

mod files;
mod follower;
mod lease;
mod marker;
#[cfg(test)]
pub(crate) mod mem;
mod migrate;
mod pending;
mod replica;
#[cfg(test)]
pub(crate) mod tests;

use std::fmt::Debug;

use bytes::Bytes;

pub(crate) use files::MirroredFiles;
#[cfg(test)]
pub(crate) use follower::Follower;
pub use lease::{Lease, LeaseEnd, LeaseOptions};
pub(crate) use marker::NAME as MARKER;
pub use marker::{is_replica, step_seen_in};
pub use migrate::{Copied, export, import, predict_export, predict_import};
pub use replica::{Active, Replica};

use crate::StoreError;

/// The file content in one step, at most. A large body therefore delays the journal by one such step.
const STEP_BYTES_MAX: usize = 4 << 20;

/// The checksum of an empty file.
pub const EMPTY_CHECKSUM: u64 = 0xef46_db37_51d8_e999;

/// A database that holds the files of one store. All methods block, for a bounded time.
///
/// A method that writes may return `Ok` only when the write would survive the loss of a machine. After an error its
/// outcome is unknown. Only repeating the call settles it, because a read may show a commit that is not replicated.
pub trait Mirror: Send + Sync + Debug {
    /// Reads the head.
    fn head(&self) -> Result<Head, MirrorError>;

    /// Reads the head and the files at one point in time.
    fn list(&self) -> Result<(Head, Vec<FileEntry>), MirrorError>;

    /// Reads up to `length` bytes of a file from `offset`. Returns none if the file has been removed.
    fn read(&self, file: u64, offset: u64, length: u64) -> Result<Vec<u8>, MirrorError>;

    /// Raises the epoch and gives the lease to `holder`, if epoch, sequence number and state are still those of `seen`.
    /// It also succeeds if `holder` has the lease already. Returns the new head, or `None` if the condition failed.
    fn take(&self, seen: &Head, holder: u64) -> Result<Option<Head>, MirrorError>;

    /// Applies a step atomically, or confirms it if it was the last one applied. `meanwhile` may be called while the step
    /// is on its way.
    fn append(&self, step: &Step, meanwhile: &mut dyn FnMut()) -> Result<Receipt, MirrorError>;

    /// Frees the lease, if `holder` has it.
    fn release(&self, holder: u64) -> Result<(), MirrorError>;

    /// Sets the state, if store, restore time and epoch are still those of `seen`. Returns whether they were.
    fn set_state(&self, seen: &Head, state: State) -> Result<bool, MirrorError>;
}

/// Which store a mirror holds, how far it has got, and who may write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Head {
    /// A random number that identifies the store.
    pub store: u64,
    /// When an operator last accepted a restored database, in milliseconds since 1970, or 0.
    pub restored_at: u64,
    /// Whether the store may be served.
    pub state: State,
    /// How often the lease has been taken.
    pub epoch: u64,
    /// The sequence number of the last step. It continues across epochs.
    pub seq: u64,
    /// The sequence number of the last step that changed a file.
    pub changed: u64,
    /// The random token of the lease's holder, or `None` if the lease is free.
    pub holder: Option<u64>,
    /// The name of the node that took the lease last.
    pub node: String,
    /// The node to which an operator wants the lease handed.
    pub successor: Option<String>,
}

/// Whether a mirrored store may be served.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum State {
    /// An import has begun and is not complete.
    Importing,
    /// It may be served.
    #[default]
    Live,
    /// A node has seen steps that the database no longer has.
    RolledBack,
    /// It has been exported.
    Retired,
}

/// A file of a mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileEntry {
    /// Its id, which is never used again.
    pub id: u64,
    /// Its path in the data directory.
    pub path: String,
    /// The bytes written to it, without reserved space.
    pub length: u64,
    /// The XXH64 of those bytes.
    pub checksum: u64,
}

/// One atomic change of a mirror.
#[derive(Debug, Clone)]
pub struct Step {
    /// The epoch of the lease.
    pub epoch: u64,
    /// The token of the lease's holder. A holder never sends two different steps with one sequence number.
    pub holder: u64,
    /// The step's sequence number.
    pub seq: u64,
    /// The changes in order, each with the id of its file. A heartbeat has none.
    pub changes: Vec<(u64, Change)>,
}

/// A change of one file.
#[derive(Debug, Clone)]
pub enum Change {
    /// Creates an empty file.
    Create {
        /// Its path.
        path: String,
    },
    /// Appends to the file.
    Append {
        /// Its length before.
        offset: u64,
        /// What is appended.
        bytes: Bytes,
        /// Its checksum afterwards.
        checksum: u64,
    },
    /// Moves the file to a path that is free.
    Rename {
        /// The new path.
        path: String,
    },
    /// Removes the file.
    Remove,
}

/// The answer to a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Receipt {
    /// The step is durable.
    Applied {
        /// Whether an operator wants the lease handed to another node.
        hand_over: bool,
    },
    /// Nothing was applied, because the sender no longer has the lease or the step is not the next one.
    Fenced,
}

/// Why a mirror did not answer a call.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MirrorError {
    /// The database is unreachable, slow or failing.
    #[error("{0}")]
    Unavailable(String),
    /// The write is committed on one machine, but may not be on a second.
    #[error("the database did not confirm that a replica has the commit: {0}")]
    Unconfirmed(String),
    /// The database holds something else than this program can use. Retrying does not help.
    #[error("{0}")]
    Unusable(String),
}

/// Why a data directory cannot follow, serve, enter or leave a mirror.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// The database failed.
    #[error(transparent)]
    Mirror(#[from] MirrorError),
    /// The data directory failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The lease was lost.
    #[error(transparent)]
    Lease(#[from] LeaseEnd),
    /// The database has lost acknowledged steps.
    #[error(
        "the database has lost acknowledged writes, because a lagging replica was promoted or a backup was restored \
         ({0}). The local files are kept. Either run `mqe-gateway ha import` into an empty schema on the node that has \
         seen the highest step, or accept the loss with `mqe-gateway ha restored`"
    )]
    RolledBack(String),
    /// The directory is a replica of a different store from the one in the database.
    #[error(
        "{directory} belongs to a different store from the one in the database; check [ha] postgres and schema. If the \
         database has lost the store, run `mqe-gateway ha import` into an empty schema. If the directory is obsolete, \
         remove it"
    )]
    OtherStore {
        /// The data directory.
        directory: String,
    },
    /// The directory holds a store that is not mirrored.
    #[error(
        "{directory} holds a store that is not in the database; move it there with `mqe-gateway ha import`, or use an \
         empty directory"
    )]
    NotImported {
        /// The data directory.
        directory: String,
    },
    /// An import is not complete.
    #[error("an import is not complete; wait for `mqe-gateway ha import`, or run it again")]
    Importing,
    /// The store has been exported.
    #[error(
        "the store was exported with `mqe-gateway ha export`; run that directory without [ha], or reactivate \
         the database's copy under a new identity with `mqe-gateway ha restored`"
    )]
    Retired,
    /// The database's copy of a file is damaged.
    #[error("the database's copy of {path} is incomplete or does not match its checksum")]
    Damaged {
        /// The path in the data directory.
        path: String,
    },
    /// An import or export cannot be done.
    #[error("{0}")]
    Refused(String),
}

impl ReplicaError {
    /// Whether only an operator can resolve it.
    pub fn is_permanent(&self) -> bool {
        matches!(
            self,
            Self::Mirror(MirrorError::Unusable(_))
                | Self::Store(StoreError::InUse { .. })
                | Self::RolledBack(_)
                | Self::OtherStore { .. }
                | Self::NotImported { .. }
                | Self::Retired
        )
    }
}

/// Whether a path is one of the store's own files. Spares, the reserve and derived data stay local.
fn is_mirrored(path: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    match path.split_once('/') {
        Some(("journal", name)) => name.strip_suffix(".seg").is_some_and(is_number),
        Some(("bodies", name)) => is_number(name),
        _ => matches!(path, "checkpoint" | "checkpoint.new" | "format" | "format.new" | "restored"),
    }
}

/// Returns a random token that fits a signed 64-bit column.
fn random_token() -> Result<u64, StoreError> {
    getrandom::u64().map(|bits| bits >> 1).map_err(|error| StoreError::Io {
        action: "get random bits for",
        path: "the lease".to_owned(),
        error: error.to_string(),
    })
}
