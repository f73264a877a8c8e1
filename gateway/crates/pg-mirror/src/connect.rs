//! Opens a session on whichever server is the primary.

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

/// Connects to the primary. All servers are tried concurrently, so that an unresponsive one causes no delay.
/// The error lists each server's failure.
pub(crate) async fn connect_to_primary(
    options: &Arc<Options>,
    connector: Option<&Connector>,
    timeout: Duration,
) -> Result<Session, ConnectError> {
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
    let mut failures = Vec::new();
    while let Some(outcome) = attempts.join_next().await {
        match outcome.unwrap_or_else(|panic| Err(AttemptError::Panicked(panic))) {
            Ok(session) => return Ok(session),
            Err(failure) => failures.push(failure),
        }
    }
    failures.sort_by_cached_key(ToString::to_string);
    Err(ConnectError { failures })
}

async fn open(options: &Options, connector: Option<Connector>, server: &Server) -> Result<Session, Failure> {
    let session = transport::log_in_to(options, connector, server).await?;
    // These override any settings of the role or the database.
    let settings = "SELECT pg_is_in_recovery(), set_config('search_path', quote_ident($1), false), \
         set_config('lock_timeout', $2, false), set_config('statement_timeout', '0', false), \
         set_config('client_min_messages', 'warning', false), \
         set_config('default_transaction_isolation', 'read committed', false)";
    let lock_timeout = (options.timeout / 2).as_millis().max(1).to_string();
    if session.client.query_one(settings, &[&options.schema, &lock_timeout]).await?.try_get(0)? {
        return Err("it is a replica".into());
    }
    Ok(session)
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
    Ok(Session { client, statements: HashMap::new(), warning, _connection: task })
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
