//! A standby's main loop, which follows the database and decides when to take the lease. All of its functions
//! block.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Instant;

use pg_mirror::Database;
use store::mirror::{
    ActiveReplica, Head, LeaseEndReason, LeaseOptions, Mirror, Replica, ReplicaError, State, is_replica,
    set_aside_in,
};
use tokio_util::sync::CancellationToken;

use super::NodeState;
use crate::ha::{self, accounts};
use crate::{admin, clock};

pub(super) struct Watcher {
    state: Arc<NodeState>,
    database: Arc<Database>,
    replica: Option<Replica>,
    /// The last head that was read, and the time since which it has not changed.
    last_head: Option<(Head, Instant)>,
    /// The earliest time for a takeover. After a local disk failure, a node waits so that other nodes can
    /// take over first.
    not_before: Instant,
    accounts_read_at: Option<Instant>,
    /// The database problem that would delay a takeover, if any.
    takeover_blocker: Option<String>,
}

/// The configuration is invalid with the accounts in the database.
#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
struct ConfigMismatch(anyhow::Error);

impl Watcher {
    pub(super) fn new(state: Arc<NodeState>) -> anyhow::Result<Self> {
        let database = Arc::new(state.database()?);
        let not_before = clock::instant();
        let mut watcher = Self {
            state,
            database,
            replica: None,
            last_head: None,
            not_before,
            accounts_read_at: None,
            takeover_blocker: None,
        };
        watcher.open_directory()?;
        Ok(watcher)
    }

    /// Opens and locks the data directory. Reopens it if it has been removed or replaced.
    pub(super) fn open_directory(&mut self) -> anyhow::Result<&mut Replica> {
        let directory = &self.state.config().store.directory;
        let replica = match self.replica.take().filter(Replica::is_in_place) {
            Some(replica) => replica,
            None => {
                let replica = Replica::open(directory, Arc::<Database>::clone(&self.database))?;
                admin::ensure_token(directory)?;
                replica
            }
        };
        Ok(self.replica.insert(replica))
    }

    pub(super) fn on_step_down(&mut self, end: &LeaseEndReason) {
        self.state.edit_report(|report| report.own.problem = Some(end.to_string()));
        if matches!(end, LeaseEndReason::LocalDisk(_)) {
            self.defer_takeover();
        }
    }

    /// Lets the other nodes take over first.
    pub(super) fn defer_takeover(&mut self) {
        self.not_before = clock::instant() + self.state.lease_time();
    }

    /// Follows the database until this node takes the lease, and returns the lease. Returns `None` when
    /// `stop` is cancelled. Temporary errors are retried.
    pub(super) fn follow_until_takeover(
        &mut self,
        stop: &CancellationToken,
    ) -> anyhow::Result<Option<ActiveReplica>> {
        self.last_head = None;
        while !stop.is_cancelled() {
            let pause = match self.poll_once(stop) {
                Ok(Some(active)) => return Ok(Some(active)),
                Ok(None) => {
                    self.state.set_problem(self.takeover_blocker.clone());
                    self.state.poll_period()
                }
                Err(error) if is_permanent(&error) => {
                    if matches!(error.downcast_ref(), Some(ReplicaError::RolledBack(_)))
                        && let Err(error) = self.record_own_copy()
                    {
                        tracing::warn!("cannot record this node's copy for `ha status`: {error:#}");
                    }
                    return Err(error);
                }
                Err(error) => {
                    self.state.set_problem(Some(format!("{error:#}")));
                    self.state.lease_time() / 20
                }
            };
            std::thread::sleep(pause);
        }
        Ok(None)
    }

    fn poll_once(&mut self, stop: &CancellationToken) -> anyhow::Result<Option<ActiveReplica>> {
        let (started, before) = (clock::instant(), self.last_head.take());
        let (head, is_complete) = self.follow(stop)?;
        let since = before.filter(|(earlier, _)| *earlier == head).map_or(started, |(_, since)| since);
        self.last_head = Some((head.clone(), since));
        anyhow::ensure!(
            is_complete || since == started || stop.is_cancelled(),
            "a file in the database is incomplete"
        );
        let (config, now) = (self.state.config(), clock::instant());
        let may_be_successor = head.successor.as_ref().is_none_or(|node| *node == ha::node_name(&config));
        let is_free = head.holder.is_none() || self.open_directory()?.holds_lease(&head);
        let has_expired = started - since >= self.state.lease_time();
        let should_take_over =
            is_complete && now >= self.not_before && (is_free && may_be_successor || has_expired);
        // A former primary looks like a silent holder, and without replicas it would grant the lease.
        if should_take_over && self.database.move_to_current_primary()? {
            return Ok(None);
        }
        if should_take_over || self.accounts_read_at.is_none_or(|at| now - at >= self.state.lease_time() / 10)
        {
            self.database.record_losses(&set_aside_in(&config.store.directory)?)?;
            self.read_accounts(&head)?;
            self.takeover_blocker = self.database.check_durability().err().map(|error| error.to_string());
        }
        if !should_take_over || stop.is_cancelled() {
            return Ok(None);
        }
        let mut options = LeaseOptions::new(self.state.lease_time());
        options.bytes_max = Some(config.ha.bytes_max).filter(|max| *max > 0);
        Ok(self.open_directory()?.take_over(&head, options)?)
    }

    fn follow(&mut self, stop: &CancellationToken) -> anyhow::Result<(Head, bool)> {
        let (state, database) = (Arc::clone(&self.state), Arc::clone(&self.database));
        let (config, replica) = (state.config(), self.open_directory()?);
        let directory = &config.store.directory;
        if !is_replica(directory) {
            database.create(State::Live)?;
            // Do not upload this directory's accounts to another gateway's schema, or during an import.
            if database.head()?.state == State::Live {
                accounts::upload_on_join(&database, directory)?;
                accounts::download(&database, directory, &|| true)?;
            }
        }
        let mut lag_at_start = None;
        let followed = replica.follow(&mut |lag_bytes| {
            lag_at_start.get_or_insert(lag_bytes);
            state.edit_report(|report| report.own.lag_bytes = lag_bytes);
            state.set_slow_fetch_rate(database.slow_link_rate());
            if stop.is_cancelled() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        state.set_slow_fetch_rate(database.slow_link_rate());
        if matches!(followed, Err(ReplicaError::Mirror(_))) && database.exists() == Ok(false) {
            return Err(ReplicaError::OtherStore { directory: directory.display().to_string() }.into());
        }
        let (head, is_complete) = followed?;
        state.edit_report(|report| {
            (report.own.epoch, report.own.seq) = (head.epoch, head.seq);
            report.own.lag_bytes = lag_at_start.unwrap_or_default();
        });
        Ok((head, is_complete))
    }

    /// Records how new this node's files are, so that an operator can choose the node to recover from.
    fn record_own_copy(&mut self) -> anyhow::Result<()> {
        let mut copies = set_aside_in(&self.state.config().store.directory)?;
        copies.extend(self.open_directory()?.lost_writes()?);
        Ok(self.database.record_losses(&copies)?)
    }

    fn read_accounts(&mut self, seen: &Head) -> anyhow::Result<()> {
        let (config, database) = (self.state.config(), self.database.as_ref());
        let is_current =
            || database.head().is_ok_and(|head| head.epoch == seen.epoch && head.seq >= seen.seq);
        accounts::download(database, &config.store.directory, &is_current)?;
        // Check the configuration again. Whether the MQ listener may be exposed depends on the users, which a
        // new node has only just downloaded.
        if self.accounts_read_at.replace(clock::instant()).is_none() {
            self.state.check(&config).map_err(ConfigMismatch)?;
        }
        Ok(())
    }
}

fn is_permanent(error: &anyhow::Error) -> bool {
    let mirror_error = error.downcast_ref().cloned().map(ReplicaError::Mirror);
    error.downcast_ref().or(mirror_error.as_ref()).is_some_and(ReplicaError::is_permanent)
        || error.is::<accounts::Conflict>()
        || error.is::<ConfigMismatch>()
}
