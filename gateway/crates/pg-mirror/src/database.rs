//! A connection to a gateway's schema, with deadlines, reconnection, and the checks that a commit is durable.

use std::fmt;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use store::mirror::{MirrorError, TransferLimit};
use tokio::runtime::Runtime;
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;

use crate::Servers;
use crate::connect::{self, Choice, Patience, Session};

/// The minimum connect timeout. A TLS handshake and a SCRAM login take several round trips and some CPU time.
const CONNECT_TIME_MIN: Duration = Duration::from_secs(2);

pub(crate) type Parameters<'a> = &'a [&'a (dyn ToSql + Sync)];

/// The options for connecting to a gateway's schema.
#[derive(Clone)]
pub struct Options {
    /// The parsed connection string.
    pub servers: Servers,
    /// A callback that returns the current password. It is called for each connection.
    pub password: Option<Arc<dyn Fn() -> Vec<u8> + Send + Sync>>,
    /// The TLS files. They are read for each connection.
    pub certificates: mqe_tls::Files,
    /// The schema name.
    pub schema: String,
    /// The gateway's name. A schema that belongs to another gateway is rejected.
    pub gateway: String,
    /// This node's name.
    pub node: String,
    /// Whether PostgreSQL's storage is replicated, so that no synchronous replica is required.
    pub is_replicated_externally: bool,
    /// The timeout for each statement. It is also the connect timeout, with a minimum of two seconds.
    pub timeout: Duration,
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options").field("servers", &self.servers).finish_non_exhaustive()
    }
}

/// A handle to a gateway's schema. It connects on first use and after each failure, and runs one call at a
/// time.
#[derive(Debug)]
pub struct Database {
    pub(crate) options: Arc<Options>,
    connector: Option<mqe_tls::Connector>,
    session: Mutex<Option<Session>>,
    read_limit: Mutex<TransferLimit>,
    /// Whether the last acquisition of the lease or the last step found the schema upgraded. A plain read
    /// does not count, because it can show an upgrade that a failover then loses.
    pub(crate) is_upgraded: AtomicBool,
    /// The runtime that drives the connection. `None` only during drop.
    runtime: Option<Runtime>,
}

/// The error of a database call.
#[derive(Debug)]
pub(crate) enum Failure {
    Postgres(tokio_postgres::Error),
    Other(MirrorError),
}

impl Failure {
    pub(crate) fn unavailable(reason: impl ToString) -> Self {
        Self::Other(MirrorError::Unavailable(reason.to_string()))
    }

    pub(crate) fn has_sql_state(&self, state: &SqlState) -> bool {
        matches!(self, Self::Postgres(error) if error.code() == Some(state))
    }
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::Postgres(error)
    }
}

impl From<Failure> for MirrorError {
    fn from(failure: Failure) -> Self {
        let hints = [
            (SqlState::DISK_FULL, "; the database is full, so free some space"),
            (
                SqlState::LOCK_NOT_AVAILABLE,
                "; another session holds a lock: see pg_locks. It may be a commit that is waiting for a \
                 synchronous replica",
            ),
            (SqlState::READ_ONLY_SQL_TRANSACTION, "; see default_transaction_read_only"),
            (SqlState::DUPLICATE_PSTATEMENT, POOLER_HINT),
            (SqlState::INVALID_SQL_STATEMENT_NAME, POOLER_HINT),
            (SqlState::PROTOCOL_VIOLATION, POOLER_HINT),
            (
                SqlState::INSUFFICIENT_PRIVILEGE,
                "; the role must own the schema, or have CREATE on the database",
            ),
        ];
        let hint = hints.iter().find(|(state, _)| failure.has_sql_state(state)).map_or("", |(_, hint)| hint);
        match failure {
            Failure::Postgres(error) => {
                Self::Unavailable(format!("PostgreSQL: {}{hint}", connect::describe(&error)))
            }
            Failure::Other(error) => error,
        }
    }
}

impl Database {
    /// Creates a handle without connecting yet.
    pub fn new(options: Options) -> io::Result<Self> {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).thread_name("postgres").enable_io().enable_time().build()?;
        Ok(Self {
            read_limit: TransferLimit::new(options.timeout).into(),
            options: Arc::new(options),
            connector: None,
            session: Mutex::default(),
            is_upgraded: false.into(),
            runtime: Some(runtime),
        })
    }

    /// Sets the connector to use for [`Options::certificates`]. A connector keeps the last valid files while
    /// the current ones are invalid.
    #[doc(hidden)]
    #[must_use]
    pub fn with_connector(mut self, connector: Option<mqe_tls::Connector>) -> Self {
        self.connector = connector;
        self
    }

    /// Runs a statement whose commit need not be durable.
    pub(crate) fn query(&self, sql: &'static str, parameters: Parameters<'_>) -> Result<Vec<Row>, Failure> {
        self.run(async |session| {
            let statement = session.prepare(sql).await?;
            Ok(session.client.query(&statement, parameters).await?)
        })
    }

    /// Runs a statement, and succeeds only if its commit would survive the loss of a host.
    pub(crate) fn commit(
        &self,
        sql: &'static str,
        parameters: Parameters<'_>,
        meanwhile: &mut dyn FnMut(),
    ) -> Result<Vec<Row>, Failure> {
        self.run(async |session| {
            let (statement, check) = (session.prepare(sql).await?, session.prepare(DURABILITY).await?);
            let external: Parameters<'_> = &[&self.options.is_replicated_externally];
            // Disabling replication releases a waiting commit without a warning, so check the settings after
            // the commit. Both statements are pipelined.
            let (rows, checked, ()) = tokio::join!(
                biased;
                session.client.query(&statement, parameters),
                session.client.query(&check, external),
                async { meanwhile() }
            );
            if let Some(warning) = session.take_warning() {
                return Err(Failure::Other(MirrorError::Unconfirmed(warning)));
            }
            let rows = rows?;
            checked?;
            Ok(rows)
        })
    }

    /// Fails unless the settings make commits durable, so that a write that cannot be durable is not
    /// attempted.
    pub(crate) fn require_durability(&self) -> Result<(), Failure> {
        self.query(DURABILITY, &[&self.options.is_replicated_externally]).map(drop)
    }

    /// Returns the speed of the link in bytes per second, if reading files has recently been slow.
    #[doc(hidden)]
    pub fn slow_link_rate(&self) -> Option<u64> {
        self.read_limit().slow_rate(Instant::now())
    }

    pub(crate) fn read_limit(&self) -> MutexGuard<'_, TransferLimit> {
        self.read_limit.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves to another server if that one is now the current primary. Returns `true` if it has moved.
    #[doc(hidden)]
    pub fn move_to_current_primary(&self) -> Result<bool, MirrorError> {
        let before = self.server_name();
        Ok(self.choose_server(Patience::Brief)?.server != before)
    }

    /// Asks all servers for their roles. The session is kept if it is on the current primary.
    pub(crate) fn choose_server(&self, patience: Patience) -> Result<Choice, Failure> {
        if self.options.servers.list.len() == 1 {
            let server = self.run(async |session| Ok(session.server.clone()))?;
            return Ok(Choice { server, stale: Vec::new(), unreachable: Vec::new() });
        }
        let (session, choice) = self.runtime()?.block_on(self.connect(patience))?;
        let mut cached = self.cached_session();
        let same =
            cached.take().filter(|old| old.started_at == session.started_at && !old.client.is_closed());
        Ok(Choice { server: cached.insert(same.unwrap_or(session)).server.clone(), ..choice })
    }

    /// Returns the address of the server in use, for messages.
    pub(crate) fn server_name(&self) -> String {
        self.cached_session().as_ref().map_or("the database", |session| &session.server).to_owned()
    }

    pub(crate) fn run<T>(
        &self,
        work: impl AsyncFnOnce(&mut Session) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let (mut cached, timeout) = (self.cached_session(), self.options.timeout);
        self.runtime()?.block_on(async {
            let mut session = match cached.take().filter(|session| !session.client.is_closed()) {
                Some(session) => session,
                None => self.connect(Patience::Brief).await?.0,
            };
            let Ok(outcome) = tokio::time::timeout(timeout, work(&mut session)).await else {
                let no_response = format!("PostgreSQL does not respond in time ({})", session.server);
                drop(session);
                let diagnosis = tokio::time::timeout(timeout / 2, self.diagnose(&mut cached)).await;
                return Err(Failure::unavailable(diagnosis.ok().flatten().unwrap_or(no_response)));
            };
            // Drop the session after any error, because the server may have stopped being the current primary.
            *cached = outcome.is_ok().then_some(session);
            outcome
        })
    }

    /// Opens the next session after a timeout, and returns an explanation if the cause is a missing replica.
    async fn diagnose(&self, next: &mut Option<Session>) -> Option<String> {
        let session = self.connect(Patience::Brief).await.ok()?.0;
        let waiting = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = current_user";
        let is_waiting = !session.client.query(waiting, &[]).await.ok()?.is_empty();
        let server = &next.insert(session).server;
        is_waiting.then(|| {
            format!("PostgreSQL is waiting for a synchronous replica; start one, and see pg_stat_replication on {server}")
        })
    }

    async fn connect(&self, patience: Patience) -> Result<(Session, Choice), Failure> {
        let timeout = self.options.timeout.max(CONNECT_TIME_MIN);
        let connecting =
            connect::connect_to_primary(&self.options, self.connector.as_ref(), timeout, patience);
        connecting.await.map_err(Failure::unavailable)
    }

    fn cached_session(&self) -> MutexGuard<'_, Option<Session>> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn runtime(&self) -> Result<&Runtime, Failure> {
        self.runtime.as_ref().ok_or_else(|| Failure::unavailable("the connection is closed"))
    }
}

const DURABILITY: &str = "SELECT require_durability($1)";
const POOLER_HINT: &str = "; connect directly, or through a pooler in session mode, not in transaction mode";

impl Drop for Database {
    /// Shuts the runtime down in the background, because a plain drop would panic inside an async task.
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}
