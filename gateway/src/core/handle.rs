//! The handle through which other tasks send commands to the core.
//!
//! The core's state has *generations*: the first begins at startup, and each in-process recovery begins
//! another. A connection and its command queues close with their generation, so a command issued against the
//! old state is never applied to the new one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use mq_wire::{ChannelName, QMgrName};
use qmgr::ConnId;
use store::mirror::Lease;
use store::{BodyFile, BodyFiles, DiskSpace, Position, StoreError};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::audit::Audit;
use crate::core::bodies::write_long_body;
use crate::core::command::{ChannelSettings, Command, StateQuery, StateUpdate};
use crate::core::dispatch::{AdminCommand, MqCommand};
use crate::core::event_loop::Core;
use crate::core::exit_state::SharedState;
use crate::core::incidents::IncidentKind;
use crate::core::lanes::{Lane, LaneSender, Stopped};
use crate::core::outboxes::OutboxCommand;
use crate::core::placement::sources::NameClash;
use crate::core::storage::durable::{DurabilityWatcher, NotDurable};
use crate::core::turn::{Turn, reply};
use crate::core::undelivered::seal::Seal;
use crate::core::watch;
use crate::erased::{Erased, boxed};
use crate::schema::Problem;
use crate::schema::human;

type ErasedChange = Box<dyn FnOnce(&mut Core, &mut Turn) -> Erased + Send + Sync>;

/// The core's shared state, which is replaced by each in-process recovery.
#[derive(Debug)]
pub(crate) struct Generation {
    pub(super) lanes: LaneSender<Command>,
    pub(super) durable: DurabilityWatcher,
    /// Cancelled when the journal has failed.
    pub(super) journal_failed: CancellationToken,
    /// The files that hold large bodies. Their names include the store's start number, so this handle is
    /// invalid after a recovery.
    pub(super) body_files: BodyFiles,
    pub(super) disk_space: watch::Receiver<DiskSpace>,
    pub(super) starts_services: bool,
    pub(super) audit: Audit,
    pub(super) seal: Arc<Seal>,
    pub(super) lease: Option<Arc<Lease>>,
    pub(super) exit_state: Arc<SharedState>,
}

/// A handle for sending commands to the core. Each connection has its own, created with
/// [`CoreHandle::connection`].
#[derive(Debug)]
pub(crate) struct CoreHandle {
    generations: watch::Receiver<Arc<Generation>>,
    generation: Arc<Generation>,
    lanes: LaneSender<Command>,
    conn: ConnId,
    conns: Arc<AtomicU64>,
}

impl CoreHandle {
    pub(super) fn new(generations: watch::Receiver<Arc<Generation>>) -> Self {
        let generation = Arc::clone(&generations.get());
        let lanes = generation.lanes.for_connection();
        Self { generations, generation, lanes, conn: ConnId(0), conns: Arc::new(AtomicU64::new(1)) }
    }

    /// Returns a handle with a new connection id. Commands stay in order only within one connection. The
    /// handle refers to the latest core instance, which may already have failed.
    pub(crate) fn connection(&self) -> Self {
        let generation = Arc::clone(&self.generations.get());
        Self {
            generations: self.generations.clone(),
            lanes: generation.lanes.for_connection(),
            generation,
            conn: ConnId(self.conns.fetch_add(1, Ordering::Relaxed)),
            conns: Arc::clone(&self.conns),
        }
    }

    /// Like [`Self::connection`], but waits until any store recovery has finished.
    pub(crate) async fn live_connection(&self) -> Result<Self, Stopped> {
        let is_live = |latest: &Arc<Generation>| (!latest.journal_failed.is_cancelled()).then_some(());
        // The sender is dropped when the core exits.
        self.generations.wait(is_live).await.map_err(|_| Stopped)?;
        let latest = self.connection();
        // A recovery cancels the token before it closes the command queues, but a stop only closes them.
        // Without this check, callers that reconnect in a loop would spin on a stopped core.
        if latest.lanes.is_closed() && !latest.generation.journal_failed.is_cancelled() {
            return Err(Stopped);
        }
        Ok(latest)
    }

    /// Waits until the journal fails, which invalidates all of this connection's state.
    pub(crate) async fn wait_for_journal_failure(&self) {
        self.generation.journal_failed.cancelled().await;
    }

    /// Returns a token that is cancelled when [`Self::journal_failed`] returns.
    pub(crate) fn journal_failure_token(&self) -> CancellationToken {
        self.generation.journal_failed.child_token()
    }

    /// Returns whether the store is being recovered.
    pub(crate) fn is_recovering(&self) -> bool {
        self.generations.get().journal_failed.is_cancelled()
    }

    pub(crate) fn exit_state(&self) -> &Arc<SharedState> {
        &self.generation.exit_state
    }

    /// Returns this connection's id, which is unique within the process.
    pub(crate) fn conn(&self) -> ConnId {
        self.conn
    }

    pub(crate) async fn send(&self, lane: Lane, command: Command) -> Result<(), Stopped> {
        self.lanes.send(lane, command).await
    }

    /// Sends a command and waits for its response.
    pub(crate) async fn call<T>(
        &self,
        lane: Lane,
        command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Result<T, Stopped> {
        let (responder, response) = oneshot::channel();
        self.lanes.send(lane, command(responder)).await?;
        response.await.map_err(|_| Stopped)
    }

    /// Sends a read-only command and returns its response. Waits and retries if the store is recovering.
    pub(crate) async fn call_with_retry<T>(
        &self,
        command: impl Fn(oneshot::Sender<T>) -> Command,
    ) -> Result<T, Stopped> {
        loop {
            let latest = self.live_connection().await?;
            match latest.call(Lane::Control, &command).await {
                Err(Stopped) if latest.generation.journal_failed.is_cancelled() => {}
                outcome => return outcome,
            }
        }
    }

    /// Runs a function on the core's state, between two commands, and returns its result. The function must
    /// be quick.
    pub(crate) async fn query<T: Send + 'static>(
        &self,
        read: impl Fn(&Core) -> T + Send + Sync + 'static,
    ) -> Result<T, Stopped> {
        let result = self.query_erased(Arc::new(move |core| Erased::new(read(core)))).await?;
        Ok(result.into_inner())
    }

    async fn query_erased(
        &self,
        read: Arc<dyn Fn(&Core) -> Erased + Send + Sync>,
    ) -> Result<Erased, Stopped> {
        self.call_with_retry(|responder| {
            let read = Arc::clone(&read);
            Command::Admin(AdminCommand::Query(StateQuery(Box::new(move |core| {
                reply(responder, read(core));
            }))))
        })
        .await
    }

    /// Runs a function that may change the core's state. Returns its result, and the position at which that is
    /// durable. The function must be quick.
    pub(crate) async fn update<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Core, &mut Turn) -> T + Send + Sync + 'static,
    ) -> Result<(T, Position), Stopped> {
        let (result, position) =
            self.update_erased(Box::new(move |core, turn| Erased::new(change(core, turn)))).await?;
        Ok((result.into_inner(), position))
    }

    async fn update_erased(&self, change: ErasedChange) -> Result<(Erased, Position), Stopped> {
        self.call(Lane::Control, |responder| {
            Command::Admin(AdminCommand::Update(StateUpdate(Box::new(move |core, turn| {
                reply(responder, (change(core, turn), core.storage.position(turn)));
            }))))
        })
        .await
    }

    /// Like [`Self::update`], and waits until all changes so far are durable.
    pub(crate) async fn update_durably<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Core, &mut Turn) -> T + Send + Sync + 'static,
    ) -> Result<T, Stopped> {
        let (result, position) = self.update(change).await?;
        self.wait_durable(Some(position)).await.map_err(|_| Stopped)?;
        Ok(result)
    }

    /// Returns the settings of a server-connection channel, or `None` if there is no such channel.
    pub(crate) async fn channel(&self, channel: ChannelName) -> Result<Option<ChannelSettings>, Stopped> {
        self.call(Lane::Control, |responder| Command::Mq(MqCommand::ChannelSettings { channel, responder }))
            .await
    }

    /// Waits for proof that this node still held the lease after this call began. Returns immediately if the
    /// store is not mirrored.
    ///
    /// A new connection to a queue manager or peer must not be used before that, because it may be newer than
    /// the connection of a node that has taken over.
    pub(crate) async fn confirm_lease(&self) -> Result<(), Stopped> {
        let Some(lease) = self.generation.lease.clone() else { return Ok(()) };
        crate::system::blocking(move || lease.confirm().ok()).await.ok().flatten().ok_or(Stopped)
    }

    /// Returns whether the store may hold data that older nodes cannot read.
    pub(crate) fn is_store_upgraded(&self) -> bool {
        self.generation.lease.as_ref().is_none_or(|lease| lease.is_upgraded())
    }

    /// Records which queue manager a source has reached, and confirms the lease. The inner error is the
    /// reason why the source must stop.
    pub(crate) async fn source_connected(
        &self,
        source: &str,
        q_mgr: QMgrName,
        q_mgr_id: &str,
    ) -> Result<Result<(), NameClash>, Stopped> {
        self.confirm_lease().await?;
        let (source, q_mgr_id) = (source.to_owned(), q_mgr_id.to_owned());
        let connected = |responder| OutboxCommand::Connected { source, q_mgr, q_mgr_id, responder };
        self.call(Lane::Control, |responder| Command::Outbox { command: connected(responder) }).await
    }

    /// Waits until the position is durable.
    pub(crate) async fn wait_durable(&self, position: Option<Position>) -> Result<(), NotDurable> {
        if position.is_none_or(|position| self.is_durable(position)) {
            return Ok(());
        }
        self.generation.durable.wait(position).await
    }

    pub(crate) fn is_durable(&self, position: Position) -> bool {
        self.generation.durable.is_durable(position)
    }

    pub(crate) fn audit(&self) -> &Audit {
        &self.generation.audit
    }

    pub(crate) fn seal(&self) -> &Arc<Seal> {
        &self.generation.seal
    }

    /// Returns the files that hold large bodies.
    pub(crate) fn body_files(&self) -> &BodyFiles {
        &self.generation.body_files
    }

    /// Returns whether SERVICE objects start their programs.
    pub(crate) fn starts_services(&self) -> bool {
        self.generation.starts_services
    }

    /// Returns whether there is enough disk space for new messages.
    pub(crate) fn disk_space(&self) -> DiskSpace {
        *self.generation.disk_space.get()
    }

    /// Waits until there is enough disk space for new messages.
    pub(crate) async fn wait_for_disk_space(&self) -> Result<(), Stopped> {
        // The sender is dropped when the core stops or restarts.
        let enough = |space: &DiskSpace| (*space == DiskSpace::Enough).then_some(());
        self.generation.disk_space.wait(enough).await.map_err(|_| Stopped)
    }
}

/// Notifies the core that a connection has closed: through [`DisconnectGuard::notify`], or on drop, for
/// example if its task panics.
#[derive(Debug)]
pub(crate) struct DisconnectGuard {
    core: Arc<CoreHandle>,
    closed: Option<Command>,
}

impl DisconnectGuard {
    pub(crate) fn new(core: Arc<CoreHandle>, closed: Command) -> Self {
        Self { core, closed: Some(closed) }
    }

    /// Disarms the guard, because the core has already been notified.
    pub(crate) fn disarm(mut self) {
        self.closed = None;
    }

    /// Notifies the core with a command that has more detail than the guard's own.
    pub(crate) fn notify_with(mut self, closed: Command) -> impl Future<Output = ()> {
        self.closed = Some(closed);
        self.notify()
    }

    pub(crate) async fn notify(mut self) {
        if let Some(closed) = self.closed.take() {
            // A core that has stopped holds no state for the connection.
            let _ = self.core.send(Lane::Control, closed).await;
        }
    }
}

impl Drop for DisconnectGuard {
    fn drop(&mut self) {
        if let Some(closed) = self.closed.take() {
            let core = Arc::clone(&self.core);
            // A failure means that the core has stopped, so it can be ignored.
            tokio::spawn(boxed(async move { core.send(Lane::Control, closed).await }));
        }
    }
}

/// Counts the current and total connections of one kind.
#[derive(Debug, Default)]
pub(crate) struct ConnectionCount {
    current: AtomicU64,
    total: AtomicU64,
}

impl ConnectionCount {
    /// Counts a connection until the returned guard is dropped.
    pub(crate) fn register(self: &Arc<Self>) -> ConnectionCountGuard {
        self.current.fetch_add(1, Ordering::Relaxed);
        self.total.fetch_add(1, Ordering::Relaxed);
        ConnectionCountGuard(Arc::clone(self))
    }

    /// Returns the number of open connections.
    pub(crate) fn current(&self) -> u64 {
        self.current.load(Ordering::Relaxed)
    }

    /// Returns the number of connections since startup.
    pub(crate) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }
}

/// Decrements the number of open connections on drop.
#[derive(Debug)]
pub(crate) struct ConnectionCountGuard(Arc<ConnectionCount>);

impl Drop for ConnectionCountGuard {
    fn drop(&mut self) {
        self.0.current.fetch_sub(1, Ordering::Relaxed);
    }
}

impl From<Stopped> for Problem {
    fn from(_: Stopped) -> Self {
        Self::unavailable("the service is stopping or its journal failed; retry the request")
    }
}

impl From<NotDurable> for Problem {
    fn from(_: NotDurable) -> Self {
        Self::unavailable(
            "the journal failed, and the change may or may not have been stored; retry the request",
        )
    }
}

/// Writes a large body to a file, before the command that puts it (store.md#bodies). Returns `None` if the
/// body is small, or if the disk is full, because the core then refuses the put.
pub(crate) async fn write_body_file(core: &CoreHandle, body: &Bytes) -> Result<Option<BodyFile>, StoreError> {
    if core.disk_space() == DiskSpace::Short {
        return Ok(None);
    }
    let written = write_long_body(core.body_files(), body).await;
    if let Err(error) = &written {
        let problem = format!(
            "a message of {} could not be stored: {error}; check the disk's free space",
            human::bytes(body.len() as u64)
        );
        // A core that has stopped has no status.
        _ = core.send(Lane::Control, Command::Incident { kind: IncidentKind::UnwrittenBody, problem }).await;
    }
    written
}
