//! A node's data directory as a copy of a mirror. It follows the mirror, detects data loss in the database,
//! and can take over the lease.

use std::ops::{ControlFlow, RangeInclusive};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::follower::{Follower, SyncOutcome};
use super::history::journal_end;
use super::lease::Witness;
use super::marker::{self, Marker, MarkerState};
use super::migrate::mark_as_restored;
use super::{
    Head, History, Lease, LeaseOptions, LossCause, LostWrites, Mirror, MirrorError, MirroredFiles, Proof,
    ReplicaError, State, random_token, set_aside,
};
use crate::files::real::RealFiles;
use crate::files::{Files, Lock, check_not_replaced, map_io_error};
use crate::planted::{Bug, is_injected};
use crate::{Journal, OpenOptions, Recovered, StoreError, index, journal, tools};

/// A locked data directory that follows a mirror.
#[derive(Debug)]
pub struct Replica {
    directory: PathBuf,
    mirror: Arc<dyn Mirror>,
    files: Arc<dyn Files>,
    lock: Arc<dyn Lock>,
    follower: Follower,
    /// The open marker file, or `None` if it must be read again.
    marker: Option<Arc<Marker>>,
    /// The marker file as the last lease has it open.
    lent_marker: Option<Arc<Marker>>,
    /// The `restored_at` and `changed` values of the head that the directory is synchronized with.
    synced_with: Option<(u64, u64)>,
    /// The token for the next lease. It is reused while the outcome of acquiring that lease is unknown.
    holder: u64,
}

/// A replica whose node holds the lease.
#[derive(Debug, Clone)]
pub struct ActiveReplica {
    pub(crate) files: Arc<dyn Files>,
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
        Journal::open_indexed_on(Arc::clone(&self.files), options, owners, bytes_max)
    }

    /// Makes the store take a new identity when it is next opened, as after a restore.
    #[doc(hidden)]
    pub fn mark_as_restored(&self) -> Result<(), StoreError> {
        mark_as_restored(self.files.as_ref())
    }
}

impl Replica {
    /// Locks a directory that is empty or a replica, and creates it if it is missing.
    pub fn open(directory: &Path, mirror: Arc<dyn Mirror>) -> Result<Self, ReplicaError> {
        Self::open_on(Arc::new(RealFiles::new(directory)), directory, mirror)
    }

    pub(crate) fn open_on(
        files: Arc<dyn Files>,
        directory: &Path,
        mirror: Arc<dyn Mirror>,
    ) -> Result<Self, ReplicaError> {
        let lock = journal::lock_directory(files.as_ref())?;
        if MarkerState::read(files.as_ref())?.is_none() && directory.join("format").exists() {
            return Err(ReplicaError::NotImported { directory: files.display_path("") });
        }
        Ok(Self {
            directory: directory.to_owned(),
            mirror,
            follower: Follower::new(Arc::clone(&files)),
            files,
            lock,
            marker: None,
            lent_marker: None,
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
        let earlier = MarkerState::read(self.files.as_ref()).ok().flatten().map(|state| state.holder);
        head.holder.is_some_and(|holder| holder == self.holder || Some(holder) == earlier)
    }

    /// Describes the directory's own files, after [`ReplicaError::RolledBack`].
    #[doc(hidden)]
    pub fn lost_writes(&self) -> Result<Option<LostWrites>, StoreError> {
        Ok(MarkerState::read(self.files.as_ref())?.as_ref().map(LostWrites::in_place))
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
        let (mut head, mut marker) = self.check(Proof::Visible)?;
        while self.synced_with != Some((head.restored_at, head.changed)) {
            self.synced_with = None;
            let (listed, list) = self.mirror.list()?;
            // Fetch only steps that are known to be durable, so that `seen` covers everything in the files.
            (head, marker) = self.check(Proof::Visible)?;
            if marker.state().seen.seq < listed.changed {
                (head, marker) = self.check(Proof::Durable)?;
            }
            if !continues(&listed, &head) {
                continue;
            }
            if self.follower.can_free_space(&list)? {
                tracing::warn!(
                    "the disk is full; removing obsolete files before their replacements are fetched"
                );
                marker
                    .update(|state| state.copied = 0)
                    .and_then(|()| marker.sync())
                    .map_err(self.marker_error())?;
                self.follower.remove_unlisted(&list)?;
            }
            marker.sync().map_err(self.marker_error())?;
            match self.follower.run_sync_pass(self.mirror.as_ref(), &list, observer)? {
                SyncOutcome::Complete => {}
                SyncOutcome::Differs => continue,
                SyncOutcome::Missing(_) | SyncOutcome::Stopped => return Ok((listed, false)),
            }
            tools::check_format(&self.directory)?;
            (self.synced_with, head) = (Some((listed.restored_at, listed.changed)), listed);
        }
        marker.update(|state| state.copied = state.seen.seq.min(head.seq)).map_err(self.marker_error())?;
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
        let (listed, list) = self.mirror.list()?;
        let (current, marker) = self.check(Proof::Durable)?;
        if !(continues(&head, &listed) && continues(&listed, &current) && current.seq == head.seq) {
            return Ok(None);
        }
        // The index is valid only if no other node has changed the store since this one served it.
        if marker.state().epoch + 1 != head.epoch {
            let failure = map_io_error(self.files.as_ref(), "remove", index::DIRECTORY);
            set_aside::remove_tree(&self.directory.join(index::DIRECTORY)).map_err(failure)?;
        }
        let holder = std::mem::replace(&mut self.holder, random_token()?);
        (self.marker, self.lent_marker, self.synced_with) = (None, Some(Arc::clone(&marker)), None);
        let recorded = marker.update(|state| (state.epoch, state.holder) = (head.epoch, holder));
        recorded.and_then(|()| marker.sync()).map_err(self.marker_error())?;
        let witness = Witness { marker: Arc::clone(&marker), boot_id: self.files.boot_id().unwrap_or(0) };
        let lease = Lease::new(Arc::clone(&self.mirror), &head, options).start(Some(witness))?;
        self.follower.catch_up(self.mirror.as_ref(), &list, &|| Ok(lease.confirm()?))?;
        marker.set_complete().map_err(self.marker_error())?;
        // The store modifies the files from now on, so the next pass must verify all of them.
        self.follower = Follower::new(Arc::clone(&self.files));
        let files =
            MirroredFiles::new(Arc::clone(&self.files), Arc::clone(&self.lock), Arc::clone(&lease), list);
        Ok(Some(ActiveReplica { files: Arc::new(files), lease }))
    }

    /// Reads the mirror's history, checks that it has all that this node has seen, and records its newer
    /// steps. Call this before changing any file.
    fn check(&mut self, proof: Proof) -> Result<(Head, Arc<Marker>), ReplicaError> {
        loop {
            let marker = self.open_marker()?;
            let state = marker.as_ref().map(|marker| marker.state());
            let history = self.mirror.history(state.as_ref().map_or(0, |state| state.seen.seq), proof)?;
            let state = state.unwrap_or_else(|| MarkerState::for_store(&history.head));
            if !is_consistent(&state, &history) {
                self.resolve(&state, &history)?;
                continue;
            }
            let marker = match marker {
                Some(marker) => marker,
                None => Arc::clone(self.marker.insert(Arc::new(state.write(self.files.as_ref())?))),
            };
            // The last step may be visible before it is replicated, but the previous step was durable.
            let durable = history.head.seq.saturating_sub(u64::from(proof == Proof::Visible));
            let learn = |state: &mut MarkerState| {
                state.learn(&history, durable);
                state.restored_at = history.head.restored_at;
            };
            marker.update(learn).map_err(self.marker_error())?;
            return Ok((history.head, marker));
        }
    }

    /// Handles a history that this node cannot follow. Returns `Ok` if the history should be read again,
    /// because it came from a former primary or because the files have been set aside.
    fn resolve(&mut self, state: &MarkerState, observed: &History) -> Result<(), ReplicaError> {
        if state.store == observed.head.store && observed.head.state == State::Importing {
            return Err(ReplicaError::Importing);
        }
        // Mark the server at once. It may have no replica yet, and a node that has seen less would serve as
        // soon as it has one. The mark is also true of a former primary.
        if !state.is_within(observed) {
            self.mark_if_rolled_back(state, &self.mirror.history(0, Proof::Visible)?)?;
        }
        let (listed, list) = self.mirror.list()?;
        let proof = if is_injected(Bug::StalePrimaryTrusted) { Proof::Visible } else { Proof::Current };
        let history = self.mirror.history(0, proof).map_err(|error| match error {
            MirrorError::Unavailable(cause) if !state.is_within(observed) => {
                MirrorError::Unavailable(format!(
                    "{} lacks step {}, which this node has seen, but it may be a former primary: {cause}",
                    observed.server, state.seen.seq
                ))
            }
            error => error,
        })?;
        let is_marked = self.mark_if_rolled_back(state, &history)?;
        let cause = match history.head.state {
            _ if state.store != history.head.store => {
                return Err(ReplicaError::OtherStore { directory: self.files.display_path("") });
            }
            State::Importing => return Err(ReplicaError::Importing),
            State::Retired => return Err(ReplicaError::Retired),
            State::Live if is_consistent(state, &history) => return Ok(()),
            State::Live if history.head.restored_at > state.restored_at => LossCause::Accepted,
            State::Live if state.is_within(&history) => LossCause::InDoubt,
            State::Live if !is_marked => LossCause::Lost,
            State::Live | State::RolledBack => {
                return Err(ReplicaError::RolledBack(format!(
                    "this node has seen step {} and has a copy of step {}, and {} is at step {}",
                    state.seen.seq, state.copied, history.server, history.head.seq
                )));
            }
        };
        let fork = match history.epochs_after(&state.epochs()).first() {
            Some(epoch) => epoch.journal_start,
            None if continues(&listed, &history.head) => journal_end(&list),
            None => return Ok(()),
        };
        self.marker = None;
        (self.follower, self.synced_with) = (Follower::new(Arc::clone(&self.files)), None);
        Ok(set_aside::begin(self.files.as_ref(), state, cause, fork)?)
    }

    /// Marks a mirror that has lost steps, so that nodes that have seen fewer do not serve either. A mirror
    /// that has been served since the loss is not marked, because it has newer data of its own.
    fn mark_if_rolled_back(&self, state: &MarkerState, history: &History) -> Result<bool, ReplicaError> {
        let head = &history.head;
        let is_rolled_back = (head.store, head.state) == (state.store, State::Live)
            && head.restored_at <= state.restored_at
            && !state.is_within(history)
            && state.extends(history);
        if is_rolled_back && !self.mirror.set_state(head, State::RolledBack)? {
            let changed = "the database lacks acknowledged writes, and another node is taking it over";
            return Err(MirrorError::Unavailable(changed.to_owned()).into());
        }
        Ok(is_rolled_back)
    }

    /// Returns the marker file, or `None` if the directory has none yet.
    fn open_marker(&mut self) -> Result<Option<Arc<Marker>>, StoreError> {
        self.lent_marker.take().inspect(|marker| marker.close());
        if self.marker.is_none()
            && let Some(mut state) = MarkerState::read(self.files.as_ref())?
        {
            set_aside::finish(self.files.as_ref(), &mut state)?;
            self.marker = Some(Arc::new(state.write(self.files.as_ref())?));
        }
        Ok(self.marker.clone())
    }

    fn marker_error(&self) -> impl FnOnce(std::io::Error) -> StoreError + use<> {
        map_io_error(self.files.as_ref(), "write", marker::NAME)
    }
}

/// Returns whether a directory with this marker can follow `history` without losing anything.
fn is_consistent(state: &MarkerState, history: &History) -> bool {
    (history.head.store, history.head.state) == (state.store, State::Live)
        && state.is_within(history)
        && state.in_doubt().is_none_or(|step| history.contains(step))
}

/// Returns whether two heads belong to the same lease, and so to the same history.
fn continues(earlier: &Head, later: &Head) -> bool {
    let lease = |head: &Head| (head.store, head.restored_at, head.epoch, head.holder);
    lease(earlier) == lease(later) && earlier.seq <= later.seq
}
