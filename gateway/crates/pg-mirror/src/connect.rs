//! Opens a session on the current primary. After a failover, the former primary may still claim that role.

use std::collections::HashMap;
use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use mqe_tls::Connector;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::{JoinError, JoinSet};
use tokio_postgres::error::SqlState;
use tokio_postgres::{AsyncMessage, Client, Config, Statement};

use crate::servers::Server;
use crate::{Options, transport};

pub(crate) type Failure = Box<dyn Error + Send + Sync>;

/// The failure to reach a primary, with the outcome for each server.
#[derive(Debug, thiserror::Error)]
#[error("cannot connect to a PostgreSQL primary ({}){}", self.describe_failures(), self.hint())]
pub(crate) struct ConnectError {
    failures: Vec<AttemptError>,
}

impl ConnectError {
    fn describe_failures(&self) -> String {
        self.failures.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }

    /// Returns a remedy. The client library reports a missing password and a lack of TLS only as text.
    fn hint(&self) -> &'static str {
        let list = self.describe_failures();
        let is_untrusted = |failure: &AttemptError| match failure {
            AttemptError::Failed { error, .. } => {
                mqe_tls::TlsError::is_caused_by_untrusted_ca(error.as_ref())
            }
            AttemptError::TimedOut { .. } | AttemptError::Panicked(_) => false,
        };
        if list.contains("password missing") {
            "; set [ha] password_file"
        } else if self.failures.iter().any(is_untrusted) {
            "; set [ha] ca_file to the CA of the server's certificate"
        } else if list.contains("does not support TLS") {
            "; enable ssl on the server, or add sslmode=disable on a trusted network"
        } else {
            ""
        }
    }
}

/// The reason why one server provided no session.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error("{server}: no response")]
    TimedOut { server: Server },
    #[error("{server}: {}", describe(error.as_ref()))]
    Failed { server: Server, error: Failure },
    #[error(transparent)]
    Panicked(JoinError),
}

/// A connection to a primary. Dropping it closes the socket without cancelling anything.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) client: Client,
    /// The server's address.
    pub(crate) server: String,
    /// The time at which the server started, which identifies it under any of its addresses.
    pub(crate) started_at: String,
    /// Whether the schema is known to have all migrations.
    pub(crate) is_migrated: bool,
    statements: HashMap<&'static str, Statement>,
    /// The most recent warning from the server. If a commit's wait for a replica is cancelled, the commit
    /// succeeds and this warning is the only sign.
    warning: Arc<Mutex<Option<String>>>,
    _connection: JoinSet<()>,
}

impl Session {
    pub(crate) async fn prepare(&mut self, sql: &'static str) -> Result<Statement, tokio_postgres::Error> {
        if let Some(statement) = self.statements.get(sql) {
            return Ok(statement.clone());
        }
        let statement = self.client.prepare(sql).await?;
        Ok(self.statements.entry(sql).or_insert(statement).clone())
    }

    /// Takes the warning received since the last call, if any.
    pub(crate) fn take_warning(&self) -> Option<String> {
        self.warning.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// How long to wait for the other servers once a primary has responded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Patience {
    /// Briefly, so that a server that is down causes little delay.
    Brief,
    /// Until each has responded or timed out.
    Full,
}

/// The outcome of asking all servers.
#[derive(Debug)]
pub(crate) struct Choice {
    /// The address of the current primary.
    pub(crate) server: String,
    /// The other servers that claim to be the primary.
    pub(crate) stale: Vec<String>,
    /// The servers whose role is unknown, each with the reason.
    pub(crate) unreachable: Vec<String>,
}

/// The claim of a primary to be the current one. The fields are compared in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Only a server with a replica can confirm commits. Always `false` if the storage is replicated.
    has_replica: bool,
    /// Each promotion starts a new timeline.
    timeline: u32,
    seq: i64,
}

#[derive(Debug, thiserror::Error)]
#[error("it is a replica")]
struct IsReplica;

/// Connects to the current primary. All servers are tried concurrently, and the error lists each one's failure.
pub(crate) async fn connect_to_primary(
    options: &Arc<Options>,
    connector: Option<&Connector>,
    timeout: Duration,
    patience: Patience,
) -> Result<(Session, Choice), ConnectError> {
    let mut attempts = JoinSet::new();
    for server in &options.servers.list {
        let (options, connector, server) = (Arc::clone(options), connector.cloned(), server.clone());
        attempts.spawn(async move {
            let outcome = tokio::time::timeout(timeout, open(&options, connector, &server)).await;
            match outcome {
                Ok(opened) => opened.map_err(|error| AttemptError::Failed { server, error }),
                Err(_) => Err(AttemptError::TimedOut { server }),
            }
        });
    }
    let (mut primaries, mut failures) = (Vec::<(Rank, Session)>::new(), Vec::new());
    loop {
        let wait = match primaries.iter().map(|(rank, _)| rank.has_replica).max() {
            Some(true) if patience == Patience::Brief => options.timeout / 8,
            Some(false) if patience == Patience::Brief => options.timeout / 2,
            _ => 2 * timeout,
        };
        let Ok(Some(outcome)) = tokio::time::timeout(wait, attempts.join_next()).await else { break };
        match outcome.unwrap_or_else(|panic| Err(AttemptError::Panicked(panic))) {
            Ok(primary) => primaries.push(primary),
            Err(failure) => failures.push(failure),
        }
    }
    failures.sort_by_cached_key(ToString::to_string);
    primaries.sort_by_key(|(rank, _)| *rank);
    let Some((_, session)) = primaries.pop() else { return Err(ConnectError { failures }) };
    primaries.retain(|(_, other)| other.started_at != session.started_at);
    failures
        .retain(|failure| !matches!(failure, AttemptError::Failed { error, .. } if error.is::<IsReplica>()));
    let choice = Choice {
        server: session.server.clone(),
        stale: primaries.into_iter().map(|(_, other)| other.server).collect(),
        unreachable: failures.iter().map(ToString::to_string).collect(),
    };
    Ok((session, choice))
}

async fn open(
    options: &Options,
    connector: Option<Connector>,
    server: &Server,
) -> Result<(Rank, Session), Failure> {
    let mut session = transport::log_in_to(options, connector, server).await?;
    // These override any settings of the role or the database. The tables are often tiny when a statement is
    // planned, but a scan would read every row version that an open snapshot keeps.
    let settings = "SELECT pg_is_in_recovery(), extract(epoch FROM pg_postmaster_start_time())::text, \
         set_config('search_path', quote_ident($1), false), \
         set_config('lock_timeout', $2, false), set_config('statement_timeout', '0', false), \
         set_config('client_min_messages', 'warning', false), \
         set_config('default_transaction_isolation', 'read committed', false), \
         set_config('synchronous_commit', \
             CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, false), \
         set_config('enable_seqscan', 'off', false), set_config('enable_bitmapscan', 'off', false), \
         set_config('jit', 'off', false)";
    let lock_timeout = (options.timeout / 2).as_millis().max(1).to_string();
    let row = session.client.query_one(settings, &[&options.schema, &lock_timeout]).await?;
    if row.try_get(0)? {
        return Err(IsReplica.into());
    }
    (session.server, session.started_at) = (server.to_string(), row.try_get(1)?);
    let rank =
        if options.servers.list.len() > 1 { rank(options, &session.client).await } else { Rank::default() };
    Ok((rank, session))
}

/// Ranks a primary. Whatever it cannot report, such as the step of a schema that does not exist yet, counts
/// as zero.
async fn rank(options: &Options, client: &Client) -> Rank {
    let replicas = "SELECT count(*) FROM pg_stat_replication \
         WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = pid AND slot_type = 'logical')";
    let timeline = "SELECT ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint";
    let number = async |sql| client.query_one(sql, &[]).await.and_then(|row| row.try_get(0)).unwrap_or(0_i64);
    let (replicas, timeline, seq) =
        tokio::join!(number(replicas), number(timeline), number("SELECT seq FROM head"));
    Rank { has_replica: replicas > 0 && !options.is_replicated_externally, timeline: timeline as u32, seq }
}

pub(crate) async fn log_in<S, T>(config: &Config, socket: S, tls: T) -> Result<Session, tokio_postgres::Error>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    T: tokio_postgres::tls::TlsConnect<S, Stream: Send + 'static>,
{
    let (client, mut connection) = config.connect_raw(socket, tls).await?;
    let (warning, mut task) = (Arc::<Mutex<Option<String>>>::default(), JoinSet::new());
    let last = Arc::clone(&warning);
    task.spawn(async move {
        // A notice is delivered here before the client receives the responses that follow it.
        while let Some(Ok(message)) = std::future::poll_fn(|context| connection.poll_message(context)).await {
            if let AsyncMessage::Notice(notice) = message
                && [SqlState::WARNING, SqlState::ADMIN_SHUTDOWN].contains(notice.code())
            {
                *last.lock().unwrap_or_else(PoisonError::into_inner) = Some(notice.message().to_owned());
            }
        }
    });
    let (server, started_at) = Default::default();
    Ok(Session {
        client,
        server,
        started_at,
        is_migrated: false,
        statements: HashMap::new(),
        warning,
        _connection: task,
    })
}

/// Formats an error with its causes. For a server error, returns only the server's message.
pub(crate) fn describe(error: &(dyn Error + 'static)) -> String {
    if let Some(from_server) = error.downcast_ref().and_then(tokio_postgres::Error::as_db_error) {
        return from_server.message().to_owned();
    }
    if let Some(tls) = mqe_tls::TlsError::find_in_causes(error) {
        return tls.to_string();
    }
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
