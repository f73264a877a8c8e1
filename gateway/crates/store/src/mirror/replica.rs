//! A node's data directory as a copy of a mirror. It follows the mirror, detects data loss in the database,
//! and can take over the lease.

use std::io::ErrorKind;
use std::ops::{ControlFlow, RangeInclusive};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::follower::{Follower, SyncOutcome};
use super::marker::{self, Marker, MarkerState};
use super::{Head, Lease, LeaseOptions, Mirror, MirroredFiles, ReplicaError, State, random_token};
use crate::files::real::RealFiles;
use crate::files::{Files, Lock, check_not_replaced};
use crate::{Journal, OpenOptions, Recovered, StoreError, index, journal, tools};

/// A locked data directory that follows a mirror.
#[derive(Debug)]
pub struct Replica {
    directory: PathBuf,
    mirror: Arc<dyn Mirror>,
    files: Arc<dyn Files>,
    lock: Arc<dyn Lock>,
    follower: Follower,
    marker: Option<Marker>,
    /// The `restored_at` and `changed` values of the head that the directory is synchronized with.
    synced_with: Option<(u64, u64)>,
    /// The token for the next lease. It is reused while the outcome of acquiring that lease is unknown.
    holder: u64,
}

/// A replica whose node holds the lease.
#[derive(Debug, Clone)]
pub struct ActiveReplica {
    files: Arc<MirroredFiles>,
    lease: Arc<Lease>,
}

impl ActiveReplica {
    /// Returns the lease.
    pub fn lease(&self) -> &Arc<Lease> {
        &self.lease
    }

    /// Opens the store like [`Journal::open_indexed`]. Nothing is durable before the mirror has it.
    pub fn open(
        &self,
        options: OpenOptions,
        owners: RangeInclusive<u64>,
    ) -> Result<(Journal, Recovered), StoreError> {
        self.open_within(options, owners, index::BYTES_MAX)
    }

    /// Like [`ActiveReplica::open`], with a memory budget for rebuilding the index.
    #[doc(hidden)]
    pub fn open_within(
        &self,
        options: OpenOptions,
        owners: RangeInclusive<u64>,
        bytes_max: u64,
    ) -> Result<(Journal, Recovered), StoreError> {
        Journal::open_indexed_on(Arc::<MirroredFiles>::clone(&self.files), options, owners, bytes_max)
    }
}

impl Replica {
    /// Locks a directory that is empty or a replica, and creates it if it is missing.
    pub fn open(directory: &Path, mirror: Arc<dyn Mirror>) -> Result<Self, ReplicaError> {
        let files: Arc<dyn Files> = Arc::new(RealFiles::new(directory));
        let lock = journal::lock_directory(files.as_ref())?;
        if MarkerState::read(directory)?.is_none() && directory.join("format").exists() {
            return Err(ReplicaError::NotImported { directory: files.display_path("") });
        }
        Ok(Self {
            directory: directory.to_owned(),
            mirror,
            follower: Follower::new(Arc::clone(&files)),
            files,
            lock,
            marker: None,
            synced_with: None,
            holder: random_token()?,
        })
    }

    /// Returns whether the directory is still the one that was locked. If not, the replica must be opened
    /// again.
    pub fn is_in_place(&self) -> bool {
        self.lock.is_in_place()
    }

    /// Returns whether this node holds the lease in `head`, from an earlier run or from an attempt with an
    /// unknown outcome. Such a lease is not in use, so there is no need to wait for it to expire.
    pub fn holds_lease(&self, head: &Head) -> bool {
        let earlier =
            MarkerState::read(&self.directory).ok().flatten().map(|marker_state| marker_state.holder);
        head.holder.is_some_and(|holder| holder == self.holder || Some(holder) == earlier)
    }

    /// Fetches the mirror's changes. Returns the mirror's head, and whether the directory has all files as of
    /// that head.
    ///
    /// `observer` receives the number of bytes remaining, and can stop the call.
    pub fn follow(
        &mut self,
        observer: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<(Head, bool), ReplicaError> {
        check_not_replaced(self.files.as_ref(), self.lock.as_ref())?;
        let mut head = self.mirror.head()?;
        self.check(&head)?;
        if self.synced_with != Some((head.restored_at, head.changed)) {
            self.synced_with = None;
            let list;
            (head, list) = self.mirror.list()?;
            self.check(&head)?;
            if self.follower.run_sync_pass(self.mirror.as_ref(), &list, observer)? != SyncOutcome::Complete {
                return Ok((head, false));
            }
            tools::check_format(&self.directory)?;
            self.synced_with = Some((head.restored_at, head.changed));
        }
        Ok((head, true))
    }

    /// Acquires the lease, unless the head has changed since `seen`, and then brings the directory up to
    /// date.
    pub fn take_over(
        &mut self,
        seen: &Head,
        options: LeaseOptions,
    ) -> Result<Option<ActiveReplica>, ReplicaError> {
        let Some(head) = self.mirror.take(seen, self.holder)? else { return Ok(None) };
        self.holder = random_token()?;
        let before = self.check(&head)?;
        let holder = head.holder.unwrap_or_default();
        // The index is valid only if no other node has changed the store since this one served it.
        if before.epoch + 1 != head.epoch {
            self.remove_index()?;
        }
        (self.marker, self.synced_with) = (None, None);
        let marker =
            MarkerState { seq: head.seq, epoch: head.epoch, holder, ..before }.write(&self.directory)?;
        let lease = Lease::new(Arc::clone(&self.mirror), &head, options).start(Some(marker))?;
        let (_, list) = self.mirror.list()?;
        self.follower.catch_up(self.mirror.as_ref(), &list)?;
        // The store modifies the files from now on, so the next pass must verify all of them.
        self.follower = Follower::new(Arc::clone(&self.files));
        let files =
            MirroredFiles::new(Arc::clone(&self.files), Arc::clone(&self.lock), Arc::clone(&lease), list);
        Ok(Some(ActiveReplica { files: Arc::new(files), lease }))
    }

    /// Checks that `head` is consistent with the marker file, and updates the marker. Call this before
    /// changing any file.
    fn check(&mut self, head: &Head) -> Result<MarkerState, ReplicaError> {
        let recorded = MarkerState::read(&self.directory)?;
        if recorded.is_some_and(|marker_state| marker_state.store != head.store) {
            return Err(ReplicaError::OtherStore { directory: self.files.display_path("") });
        }
        let current = recorded.filter(|marker_state| marker_state.restored_at >= head.restored_at);
        let marker_state = current.unwrap_or(MarkerState::for_store(head));
        let steps = || {
            format!("this node has seen step {}, and the database is at step {}", marker_state.seq, head.seq)
        };
        match head.state {
            State::Importing => return Err(ReplicaError::Importing),
            State::Retired => return Err(ReplicaError::Retired),
            State::RolledBack => return Err(ReplicaError::RolledBack(steps())),
            State::Live => {}
        }
        if head.seq < marker_state.seq || head.restored_at < marker_state.restored_at {
            // Record the rollback in the database, so that nodes that have seen fewer steps do not serve
            // either.
            if let Err(error) = self.mirror.set_state(head, State::RolledBack) {
                tracing::warn!(%error, "cannot record in the database that it has been rolled back");
            }
            return Err(ReplicaError::RolledBack(steps()));
        }
        // The last step may be visible before it is replicated, but the previous step was acknowledged.
        let marker_state =
            MarkerState { seq: marker_state.seq.max(head.seq.saturating_sub(1)), ..marker_state };
        match &self.marker {
            Some(marker) if current.is_some() => marker.advance(marker_state.seq),
            _ => self.marker = Some(marker_state.write(&self.directory)?),
        }
        Ok(marker_state)
    }

    fn remove_index(&self) -> Result<(), StoreError> {
        let index = self.directory.join(index::DIRECTORY);
        match std::fs::remove_dir_all(&index) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(marker::map_io_error("remove", &index)(error))
            }
            _ => Ok(()),
        }
    }
}
