//! Recoverable units of work for the fleet's MQ applications. Each unit replaces the application's *state
//! message* with one that holds the unit's number, so that after a broken connection the application can
//! determine whether the unit committed. The gateway's sources use the same technique
//! (exactly-once.md#sources).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use mq_client::{ClientError, Connection};
use mq_wire::{
    CorrelId, GetOptions, Mqgmo, Mqmd, Mqod, Mqpmo, OpenOptions, Persistence, PutOptions, QName, Reason,
};
use tokio::time::{self, Instant};

use super::run_state::{Event, UnitOfWork};
use super::shared::Shared;

/// The delay between attempts to connect, or to check whether an in-doubt unit of work has finished.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The time allowed for the first connection, because the queue manager may still be starting.
const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of a state message.
const STATE_BYTES: u32 = 8;

/// A fatal error of an MQ application.
#[derive(Debug, thiserror::Error)]
pub enum UnitsError {
    /// An MQ call failed permanently.
    #[error("{doing}")]
    Mq {
        /// A description of the failed operation.
        doing: String,
        /// The error from MQ.
        source: ClientError,
    },
    /// The state message holds an impossible unit number.
    #[error(
        "the state message on {queue} has unit of work {found} after {last}; is another program using the queue?"
    )]
    State {
        /// The queue that holds the state message.
        queue: QName,
        /// The unit number in the state message.
        found: u64,
        /// The number of the last unit known to be committed.
        last: u64,
    },
}

/// The failure of an attempted unit of work.
#[derive(Debug)]
pub(super) enum UnitFailure {
    /// The connection is lost or unusable, so the caller must determine whether the unit committed.
    InDoubt,
    /// A permanent error.
    Fatal(anyhow::Error),
}

/// An MQ application's connection and state message, through which it runs units of work.
#[derive(Debug)]
pub(super) struct MqSession {
    shared: Arc<Shared>,
    /// The application's name in the run's state.
    application: String,
    queue: QName,
    /// The first 20 bytes of the state message's CorrelId, which identify the run and the worker. The rest is
    /// `generation`, which increases whenever it is unknown whether a state message was put.
    correl_id_prefix: [u8; 20],
    generation: u32,
    /// Whether the state message exists on the queue.
    has_state: bool,
    /// The number of the last unit known to be committed.
    last_committed: u64,
    open: Option<OpenConnection>,
    started: Instant,
    connected_once: bool,
    /// The index of the queue manager address to try next.
    node: usize,
}

#[derive(Debug)]
pub(super) struct OpenConnection {
    pub(super) connection: Connection,
    state_queue_handle: i32,
    /// The handle of the queue that devices put to, once it is open.
    pub(super) reply_queue_handle: Option<i32>,
}

impl MqSession {
    /// Starts an application from its recorded state, and resolves any unit of work that a kill of the
    /// simulator left in doubt.
    pub(super) async fn start(
        shared: Arc<Shared>,
        queue: QName,
        application: String,
    ) -> anyhow::Result<Self> {
        let mut correl_id_prefix = [b' '; 20];
        correl_id_prefix[..8].copy_from_slice(&shared.run.to_be_bytes());
        correl_id_prefix[8..].iter_mut().zip(application.bytes()).for_each(|(byte, letter)| *byte = letter);
        let recorded = shared.run_state().applications.get(&application).cloned().unwrap_or_default();
        // Start a fresh range of `generation` values, because an earlier process may have been killed after
        // putting a state message but before recording it.
        let fresh_generation = shared.run_state().restarts << 16;
        let mut session = Self {
            shared,
            application,
            queue,
            correl_id_prefix,
            generation: recorded.generation.unwrap_or(fresh_generation),
            has_state: recorded.generation.is_some(),
            last_committed: recorded.committed,
            open: None,
            started: Instant::now(),
            connected_once: false,
            node: 0,
        };
        session.was_committed().await?;
        Ok(session)
    }

    /// Connects ahead of the first message, so that a wrong address ends the run at once.
    pub(super) async fn connect_early(&mut self) -> anyhow::Result<()> {
        if let Err(UnitFailure::Fatal(error)) = self.connect().await { Err(error) } else { Ok(()) }
    }

    /// Begins a unit of work: connects if necessary, and gets the state message under syncpoint.
    pub(super) async fn begin(&mut self) -> Result<(), UnitFailure> {
        self.connect().await?;
        while !self.has_state {
            match self.put_state(self.last_committed, PutOptions::NO_SYNCPOINT).await {
                Ok(()) => self.record_state(true).map_err(UnitFailure::Fatal)?,
                Err(UnitFailure::InDoubt) => {
                    // The put may have succeeded, so use a new CorrelId for the next attempt. An orphaned
                    // state message is harmless.
                    self.generation += 1;
                    self.connect().await?;
                }
                Err(failure) => return Err(failure),
            }
        }
        match self.take_state().await? {
            Some(found) if found == self.last_committed => Ok(()),
            Some(found) => Err(self.unexpected_state(found)),
            // An earlier unit of work of this application is still open and holds the state message.
            None => Err(self.drop_connection()),
        }
    }

    /// Returns the connection on which the current unit of work began.
    pub(super) fn open(&mut self) -> Result<&mut OpenConnection, UnitFailure> {
        self.open.as_mut().ok_or(UnitFailure::InDoubt)
    }

    /// Commits the current unit of work. `work` is applied to the ledger only once the commit is known to
    /// have succeeded.
    pub(super) async fn commit(&mut self, work: UnitOfWork) -> Result<(), UnitFailure> {
        self.shared
            .record(Event::Prepared { application: self.application.clone(), work })
            .map_err(UnitFailure::Fatal)?;
        self.put_state(self.last_committed + 1, PutOptions::SYNCPOINT).await?;
        match self.open()?.connection.commit().await {
            Ok(()) => self.record_commit().map_err(UnitFailure::Fatal),
            Err(error) => Err(self.classify_error("cannot commit", error)),
        }
    }

    /// Backs out the current unit of work.
    pub(super) async fn back_out(&mut self) -> Result<(), UnitFailure> {
        match self.open()?.connection.back().await {
            Ok(()) => Ok(()),
            Err(error) => Err(self.classify_error("cannot back out", error)),
        }
    }

    /// Returns whether the unit of work after the last known one was committed. Waits until the outcome is
    /// certain.
    pub(super) async fn was_committed(&mut self) -> anyhow::Result<bool> {
        if !self.has_state {
            return Ok(false);
        }
        loop {
            match self.peek_state().await {
                Ok(Some(found)) if found == self.last_committed => {
                    self.shared.fault_counts.in_doubt_backed_out.fetch_add(1, Ordering::Relaxed);
                    return Ok(false);
                }
                Ok(Some(found)) if found == self.last_committed + 1 => {
                    self.shared.fault_counts.in_doubt_committed.fetch_add(1, Ordering::Relaxed);
                    self.record_commit()?;
                    return Ok(true);
                }
                Ok(Some(found)) => {
                    let (queue, last) = (self.queue, self.last_committed);
                    return Err(anyhow::Error::new(UnitsError::State { queue, found, last }));
                }
                Ok(None) | Err(UnitFailure::InDoubt) => time::sleep(RETRY_DELAY).await,
                Err(UnitFailure::Fatal(error)) => return Err(error),
            }
        }
    }

    /// Removes the state message, if that is possible without retrying.
    pub(super) async fn finish(mut self) {
        if self.has_state
            && self.begin().await.is_ok()
            && self.record_state(false).is_ok()
            && let Some(OpenConnection { connection, .. }) = self.open.take()
        {
            // Disconnecting commits the get. If it fails, an unused state message stays on the queue.
            if let Err(error) = connection.disconnect().await {
                tracing::debug!(%error, "cannot remove a state message");
            }
        }
    }

    /// Classifies the error of a failed call. A temporary error drops the connection and leaves the unit in
    /// doubt.
    pub(super) fn classify_error(&mut self, operation: impl Into<String>, error: ClientError) -> UnitFailure {
        let can_retry = error.is_broken() || is_temporary(error.reason());
        if can_retry {
            tracing::debug!(%error, "unit of work in doubt");
            self.drop_connection()
        } else {
            UnitFailure::Fatal(anyhow::Error::new(UnitsError::Mq { doing: operation.into(), source: error }))
        }
    }

    fn record_state(&mut self, has_state: bool) -> anyhow::Result<()> {
        self.has_state = has_state;
        let generation = has_state.then_some(self.generation);
        self.shared.record(Event::State { application: self.application.clone(), generation })
    }

    fn record_commit(&mut self) -> anyhow::Result<()> {
        self.last_committed += 1;
        self.shared.record(Event::Committed {
            application: self.application.clone(),
            at_us: self.shared.elapsed_us(),
        })
    }

    fn drop_connection(&mut self) -> UnitFailure {
        // The queue manager backs out the open unit of work when the socket closes.
        if self.open.take().is_some() {
            self.shared.fault_counts.mq_disconnects.fetch_add(1, Ordering::Relaxed);
        }
        UnitFailure::InDoubt
    }

    fn unexpected_state(&self, found: u64) -> UnitFailure {
        UnitFailure::Fatal(anyhow::Error::new(UnitsError::State {
            queue: self.queue,
            found,
            last: self.last_committed,
        }))
    }

    async fn peek_state(&mut self) -> Result<Option<u64>, UnitFailure> {
        self.connect().await?;
        let found = self.take_state().await?;
        self.back_out().await?;
        Ok(found)
    }

    async fn connect(&mut self) -> Result<(), UnitFailure> {
        while self.open.is_none() {
            match self.try_connect().await {
                Ok(open) => {
                    self.connected_once = true;
                    self.open = Some(open);
                }
                Err(source)
                    if !self.connected_once
                        && !is_temporary(source.reason())
                        && self.first_connect_timed_out() =>
                {
                    let operation = "cannot connect to MQ".to_owned();
                    return Err(UnitFailure::Fatal(anyhow::Error::new(UnitsError::Mq {
                        doing: operation,
                        source,
                    })));
                }
                Err(error) => {
                    tracing::debug!(%error, "not connected");
                    time::sleep(RETRY_DELAY).await;
                }
            }
        }
        Ok(())
    }

    /// Returns whether the time for the first connection has passed, after which a failure is treated as a
    /// configuration error.
    fn first_connect_timed_out(&self) -> bool {
        self.started.elapsed() >= FIRST_CONNECT_TIMEOUT
    }

    async fn try_connect(&mut self) -> Result<OpenConnection, ClientError> {
        let mut outcome = self.connect_to_next().await;
        for _ in 0..self.shared.protocols.other_mq.len() {
            let Err(failure) = &outcome else { break };
            let next = self.connect_to_next().await;
            if next.as_ref().err().is_none_or(|error| error.supersedes(failure)) {
                outcome = next;
            }
        }
        let mut connection = outcome?;
        let od = Mqod { object_name: self.queue.into(), ..Mqod::default() };
        let options = OpenOptions::INPUT_SHARED | OpenOptions::OUTPUT | OpenOptions::FAIL_IF_QUIESCING;
        let state_queue_handle = connection.open(od, options).await?.handle;
        Ok(OpenConnection { connection, state_queue_handle, reply_queue_handle: None })
    }

    /// Connects to the next address in round-robin order. The node of a lost connection is thus tried last,
    /// because it may be unresponsive.
    async fn connect_to_next(&mut self) -> Result<Connection, ClientError> {
        self.node += 1;
        connect_to_node(&self.shared, self.node - 1).await
    }

    fn state_id(&self) -> CorrelId {
        let mut id = [0; 24];
        id[..20].copy_from_slice(&self.correl_id_prefix);
        id[20..].copy_from_slice(&self.generation.to_be_bytes());
        CorrelId(id)
    }

    async fn take_state(&mut self) -> Result<Option<u64>, UnitFailure> {
        let md = Mqmd { correl_id: self.state_id(), ..Mqmd::default() };
        let gmo = Mqgmo { options: GetOptions::SYNCPOINT | GetOptions::NO_PROPERTIES, ..by_correl_id() };
        let OpenConnection { connection, state_queue_handle, .. } = self.open()?;
        match connection.get(*state_queue_handle, md, gmo, STATE_BYTES).await {
            Ok(got) => {
                Ok(got.map(|got| got.data.first_chunk().map_or(u64::MAX, |bytes| u64::from_be_bytes(*bytes))))
            }
            Err(error) => Err(self.classify_error("cannot get the state message", error)),
        }
    }

    async fn put_state(&mut self, unit: u64, syncpoint: PutOptions) -> Result<(), UnitFailure> {
        let md = Mqmd { correl_id: self.state_id(), persistence: Persistence::PERSISTENT, ..Mqmd::default() };
        let pmo = Mqpmo { options: syncpoint | PutOptions::NEW_MSG_ID, ..Mqpmo::default() };
        let data = Bytes::copy_from_slice(&unit.to_be_bytes());
        let OpenConnection { connection, state_queue_handle, .. } = self.open()?;
        match connection.put(*state_queue_handle, md, pmo, data).await {
            Ok(_) => Ok(()),
            Err(error) => Err(self.classify_error("cannot put the state message", error)),
        }
    }
}

/// Connects to one of the queue manager's addresses, counted round and round from 0.
async fn connect_to_node(shared: &Shared, node: usize) -> Result<Connection, ClientError> {
    let Shared { options, protocols, tls, .. } = shared;
    let mut target = options.mq.clone();
    if let Some(other) = protocols.other_mq.get((node % (protocols.other_mq.len() + 1)).wrapping_sub(1)) {
        (target.channel, target.host, target.port) = (other.channel, other.host.clone(), other.port);
    }
    if let Some(timeout) = protocols.timeout {
        (target.connect_timeout, target.reply_timeout) = (timeout, timeout);
    }
    Connection::connect_with(&target, tls.mq.as_ref()).await
}

/// Connects to the first address that accepts, without retrying.
pub(super) async fn connect_once(shared: &Shared) -> Option<Connection> {
    for node in 0..=shared.protocols.other_mq.len() {
        if let Ok(connection) = connect_to_node(shared, node).await {
            return Some(connection);
        }
    }
    None
}

/// Returns get options that select messages by the descriptor's CorrelId.
pub(super) fn by_correl_id() -> Mqgmo {
    Mqgmo { version: 2, ..Mqgmo::default() }
}

/// Returns whether a reason code indicates a temporary condition.
fn is_temporary(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::BACKED_OUT
            | Reason::Q_FULL
            | Reason::Q_SPACE_NOT_AVAILABLE
            | Reason::STORAGE_NOT_AVAILABLE
            | Reason::STORAGE_MEDIUM_FULL
            | Reason::RESOURCE_PROBLEM
            | Reason::Q_MGR_QUIESCING
            | Reason::Q_MGR_STOPPING
            | Reason::CONNECTION_QUIESCING
            | Reason::CONNECTION_STOPPING
            | Reason::CHANNEL_NOT_AVAILABLE
            | Reason::STANDBY_Q_MGR
    )
}
