//! Mirrors the store's files into a database, so that another node can take over (mirror.md).
//!
//! The database is authoritative and the data directory is a cache of it. One node holds the [`Lease`] and
//! sends its changes as numbered [`Step`]s. The other nodes keep a [`Replica`]. A [`Mirror`] is the database.

mod files;
mod follower;
mod history;
mod lease;
mod marker;
#[cfg(test)]
pub(crate) mod mem;
mod migrate;
mod pending;
pub(crate) mod recovery;
mod replica;
pub(crate) mod set_aside;
#[cfg(test)]
pub(crate) mod tests;
mod transfer;

use std::fmt::Debug;

use bytes::Bytes;

#[doc(hidden)]
pub use crate::released::mirror::*;
use files::MirroredFiles;
pub use history::{Epoch, History, Proof, StepId};
pub use lease::{Lease, LeaseEndReason, LeaseOptions};
pub(crate) use marker::NAME as MARKER;
pub use marker::{Progress, is_replica, progress_of};
pub use migrate::{CopySummary, export, import, predict_export, predict_import};
pub use recovery::{Recovery, plan_recovery, recover};
pub use replica::{ActiveReplica, Replica};
pub use set_aside::{LossCause, LostWrites, set_aside_in};
pub use transfer::TransferLimit;

use crate::StoreError;

/// The checksum of an empty file.
pub const EMPTY_CHECKSUM: u64 = 0xef46_db37_51d8_e999;

/// A database that holds the files of one store. All methods block, for a bounded time.
///
/// A method that writes may return `Ok` only when the write would survive the loss of a database server.
/// After an error the outcome is unknown. Only repeating the call resolves it, because a read may show a
/// commit that is not replicated.
pub trait Mirror: Send + Sync + Debug {
    /// Reads the mirror's [`Head`].
    fn head(&self) -> Result<Head, MirrorError>;

    /// Reads the head and the list of files in one consistent snapshot.
    fn list(&self) -> Result<(Head, Vec<FileEntry>), MirrorError>;

    /// Reads up to `length` bytes of a file from `offset`. The result is empty if the file has been removed.
    fn read(&self, file: u64, offset: u64, length: u64) -> Result<Vec<u8>, MirrorError>;

    /// Increments the epoch and grants the lease to `holder`, if the epoch, sequence number and state still
    /// match `seen`. Also succeeds if `holder` already has the lease. Returns the new head, or `None` if the
    /// condition failed.
    fn take(&self, seen: &Head, holder: u64) -> Result<Option<Head>, MirrorError>;

    /// Applies a step atomically, or confirms it if it was the last one applied. `while_in_flight` may be
    /// called while the step is in flight.
    fn append(&self, step: &Step, while_in_flight: &mut dyn FnMut()) -> Result<Receipt, MirrorError>;

    /// Releases the lease, if `holder` has it.
    fn release(&self, holder: u64) -> Result<(), MirrorError>;

    /// Sets the state, if the store id, restore time and epoch still match `seen`. Returns whether they
    /// matched. For [`State::RolledBack`] the sequence number must match too, because `seen` may have come from a
    /// former primary.
    fn set_state(&self, seen: &Head, state: State) -> Result<bool, MirrorError>;

    /// Reads the head and the epochs that end at or after step `since`. Fails if it cannot give the `proof`.
    #[doc(hidden)]
    fn history(&self, _since: u64, _proof: Proof) -> Result<History, MirrorError> {
        self.head().map(History::without_epochs)
    }

    /// Settles a step whose outcome is unknown, without sending its file content again. Unless the step has
    /// been applied already, it is applied without that content.
    #[doc(hidden)]
    fn withdraw(&self, step: &Step) -> Result<Withdrawal, MirrorError> {
        self.append(step, &mut || {}).map(Withdrawal::TooLate)
    }

    /// Adds the lost `steps`, each the last of its epoch, to the history, and sets the state to
    /// [`State::Importing`]. Returns `false` if the epoch or the sequence number no longer match `seen`.
    #[doc(hidden)]
    fn extend_history(&self, _seen: &Head, _steps: &[StepId]) -> Result<bool, MirrorError> {
        Err(MirrorError::Unusable("this mirror cannot be recovered in place".to_owned()))
    }

    /// Returns the newest store format that every node can take over, as last seen. Does not block.
    #[doc(hidden)]
    fn store_format(&self) -> u32 {
        crate::format::PLAIN_VERSION
    }
}

/// A mirror's metadata: the store's id, the last step and the lease holder.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Head {
    /// A random number that identifies the store.
    pub store: u64,
    /// The time at which an operator last accepted a restored database, in milliseconds since the Unix epoch,
    /// or 0.
    pub restored_at: u64,
    /// Whether the store may be served.
    pub state: State,
    /// The number of times that the lease has been acquired.
    pub epoch: u64,
    /// The sequence number of the last step. It continues across epochs.
    pub seq: u64,
    /// The sequence number of the last step that changed a file.
    pub changed: u64,
    /// The random token of the lease's holder, or `None` if the lease is free.
    pub holder: Option<u64>,
    /// The name of the node that last acquired the lease.
    pub node: String,
    /// The node to which an operator has requested a handover of the lease.
    pub successor: Option<String>,
}

/// Whether a mirrored store may be served.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum State {
    /// An import has begun and is not complete.
    Importing,
    /// The store may be served.
    #[default]
    Live,
    /// The database has lost steps that a node has seen.
    RolledBack,
    /// The store has been exported.
    Retired,
}

/// The metadata of a file in a mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileEntry {
    /// The file id, which is never reused.
    pub id: u64,
    /// The path in the data directory.
    pub path: String,
    /// The number of bytes written, excluding preallocated space.
    pub length: u64,
    /// The XXH64 checksum of the written bytes.
    pub checksum: u64,
}

/// One atomic change of a mirror.
#[derive(Debug, Clone)]
pub struct Step {
    /// The epoch of the lease.
    pub epoch: u64,
    /// The token of the lease's holder. A holder never sends two different steps with one sequence number,
    /// except to withdraw a step's file content.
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
        /// The path in the data directory.
        path: String,
    },
    /// Appends to the file.
    Append {
        /// The file's length before the append.
        offset: u64,
        /// The data to append.
        bytes: Bytes,
        /// The checksum of the whole file after the append.
        checksum: u64,
    },
    /// Renames the file to an unused path.
    Rename {
        /// The new path.
        path: String,
    },
    /// Removes the file.
    Remove,
}

/// The mirror's response to a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Receipt {
    /// The step is durable.
    Applied {
        /// Whether an operator has requested a handover of the lease to another node.
        hand_over: bool,
    },
    /// Nothing was applied, because the sender no longer has the lease or the step is not the next one.
    Fenced,
}

/// The outcome of [`Mirror::withdraw`].
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Withdrawal {
    /// The mirror does not have the step's file content.
    Withdrawn(Receipt),
    /// The step was applied in full.
    TooLate(Receipt),
}

impl Withdrawal {
    /// Returns the mirror's response to the step.
    pub fn receipt(self) -> Receipt {
        let (Self::Withdrawn(receipt) | Self::TooLate(receipt)) = self;
        receipt
    }
}

/// An error from a mirror.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MirrorError {
    /// The database is unreachable, slow or failing.
    #[error("{0}")]
    Unavailable(String),
    /// The write is committed on the primary, but may not have reached a database replica.
    #[error("the database did not confirm that a replica has the commit: {0}")]
    Unconfirmed(String),
    /// The database holds data that this program cannot use. Retrying does not help.
    #[error("{0}")]
    Unusable(String),
}

/// An error while following, taking over, importing or exporting a mirrored store.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// A database operation failed.
    #[error(transparent)]
    Mirror(#[from] MirrorError),
    /// An operation on the data directory failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The lease was lost.
    #[error(transparent)]
    Lease(#[from] LeaseEndReason),
    /// The database has lost acknowledged steps.
    #[error(
        "the database has lost acknowledged writes, because a lagging replica was promoted or a backup was restored \
         ({0}). The nodes keep their files. Run `mqe-gateway ha recover` on the node with the newest copy, which \
         `mqe-gateway ha status` shows, or accept the loss with `mqe-gateway ha restored`"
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
    #[error("an import is not complete; wait for `mqe-gateway ha import` or `ha recover`, or run it again")]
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
    /// An import or export was refused for the given reason.
    #[error("{0}")]
    Refused(String),
}

impl ReplicaError {
    /// Returns whether the error requires action by an operator.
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

/// Returns whether the file at `path` is mirrored. Spare segments, the reserve and derived data stay local.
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
