//! Connects to a source's queue manager, checks its identity, and classifies errors on the connection.

use std::time::Duration;

use mq_client::{ClientError, ConnectOptions, Connection};
use mq_wire::{
    CloseOptions, GetOptions, MatchOptions, Mqgmo, Mqmd, Mqod, MsgId, ObjectName, ObjectType, OpenOptions,
    QMgrName, QName, Reason, Selector,
};

use super::bindings::Bindings;
use super::settings::RemoteSettings;
use crate::net;

/// A connection to a remote queue manager, with that queue manager's identity.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) connection: Connection,
    pub(crate) q_mgr: QMgrName,
    /// The queue manager's unique identifier. It differs even from that of a copy with the same name.
    pub(crate) q_mgr_id: String,
    pub(crate) dead_letter_queue: Option<QName>,
    /// The address that was connected to.
    pub(crate) address: String,
    pub(super) bindings: Bindings,
}

/// The reason a link could not be established.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error(transparent)]
    Client(ClientError),
    #[error("cannot inquire the queue manager's attributes (the user needs +inq on the queue manager): {0}")]
    Inquiry(ClientError),
    #[error("the queue manager reported no identifier")]
    NoIdentifier,
    #[error("the queue manager reported no name")]
    NoName,
    #[error("the queue manager is {found}, not {wanted}")]
    WrongQueueManager { found: QMgrName, wanted: QMgrName },
    #[error("{}", .0.iter().map(|(address, why)| format!("{address}: {why}")).collect::<Vec<_>>().join("; "))]
    AllFailed(Vec<(String, Self)>),
}

/// An error from a call to the remote queue manager.
#[derive(Debug)]
pub(crate) enum LinkError {
    /// The connection is lost, or the queue manager is stopping. Reconnect later.
    Disconnected(String),
    /// The call was refused, but the connection is still usable.
    Refused(Reason, String),
    /// The unit of work is full (2024) or was backed out (2003). No single message is at fault, so the whole
    /// unit is retried.
    UnitOfWork(Reason, String),
    /// The outcome of the commit is unknown. Reconnect and check.
    OutcomeUnknown(String),
}

impl LinkError {
    pub(crate) fn description(&self) -> &str {
        match self {
            Self::Disconnected(detail)
            | Self::Refused(_, detail)
            | Self::UnitOfWork(_, detail)
            | Self::OutcomeUnknown(detail) => detail,
        }
    }
}

impl From<ClientError> for LinkError {
    fn from(error: ClientError) -> Self {
        let (reason, detail) = (error.reason(), error.to_string());
        match error {
            ClientError::OutcomeUnknown { .. } => Self::OutcomeUnknown(detail),
            // In both a controlled and an immediate shutdown, this and all later calls fail in this way.
            _ if is_disconnect(reason) => Self::Disconnected(detail),
            ClientError::Call { reason: Reason::BACKED_OUT | Reason::SYNCPOINT_LIMIT_REACHED, .. } => {
                Self::UnitOfWork(reason, detail)
            }
            ClientError::Call { reason, .. } => Self::Refused(reason, detail),
            ClientError::TooLongForChannel { .. } => Self::Refused(reason, detail),
            _ => Self::Disconnected(detail),
        }
    }
}

/// Returns `true` if the reason code means that the queue manager is stopping or the connection is closing or
/// broken.
fn is_disconnect(reason: Reason) -> bool {
    is_shutdown(reason) || reason == Reason::CONNECTION_BROKEN
}

/// Returns `true` if the reason code means an orderly shutdown of the queue manager or of this connection.
pub(crate) fn is_shutdown(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::Q_MGR_QUIESCING
            | Reason::Q_MGR_STOPPING
            | Reason::CONNECTION_QUIESCING
            | Reason::CONNECTION_STOPPING
    )
}

impl Link {
    /// Connects to the first address that responds and has the expected queue manager. The error lists every
    /// address tried.
    pub(crate) async fn connect(
        settings: &RemoteSettings,
        asynchronous_puts: bool,
    ) -> Result<Self, ConnectError> {
        let mut errors = Vec::new();
        for address in &settings.endpoints {
            let (options, tls) = settings.connect_options(address);
            let options = ConnectOptions { asynchronous_puts, ..options };
            let connected = match net::connect_with(&options, tls.as_ref()).await {
                Ok(connection) => Self::from_connection(connection, address.to_string()).await,
                Err(error) => Err(ConnectError::Client(error)),
            };
            let detail = match connected {
                Ok(link) => match settings.q_mgr.filter(|expected| *expected != link.q_mgr) {
                    None => return Ok(link),
                    Some(expected) => ConnectError::WrongQueueManager { found: link.q_mgr, wanted: expected },
                },
                Err(detail) => detail,
            };
            errors.push((address.to_string(), detail));
        }
        Err(ConnectError::AllFailed(errors))
    }

    /// Wraps a connection, and inquires the queue manager's name, identifier and dead-letter queue.
    pub(crate) async fn from_connection(
        mut connection: Connection,
        address: String,
    ) -> Result<Self, ConnectError> {
        let od = Mqod { object_type: ObjectType::Q_MGR, ..Mqod::default() };
        let open_options = OpenOptions::INQUIRE | OpenOptions::FAIL_IF_QUIESCING;
        let inquiry = async {
            let object = connection.open(od, open_options).await?;
            let selectors =
                vec![Selector::CA_DEAD_LETTER_Q_NAME, Selector::CA_Q_MGR_IDENTIFIER, Selector::CA_Q_MGR_NAME];
            let found = connection.inquire(object.handle, selectors, 3 * 48).await?;
            connection.close(object.handle, CloseOptions::empty()).await?;
            Ok::<_, ClientError>(found)
        };
        let found = inquiry.await.map_err(ConnectError::Inquiry)?;
        let text =
            |range| found.chars.get(range).map(|bytes| String::from_utf8_lossy(bytes).trim_end().to_owned());
        let dead_letter_queue = text(0..48).filter(|name| !name.is_empty());
        let dead_letter_queue = dead_letter_queue.and_then(|name| QName::new(&name).ok());
        let q_mgr_id = text(48..96).filter(|id| !id.is_empty()).ok_or(ConnectError::NoIdentifier)?;
        let q_mgr = text(96..144).and_then(|name| QMgrName::new(&name).ok()).ok_or(ConnectError::NoName)?;
        Ok(Self { connection, q_mgr, q_mgr_id, dead_letter_queue, address, bindings: Bindings::default() })
    }

    /// Opens a queue with MQOPEN, and returns its handle.
    pub(crate) async fn open(&mut self, queue: QName, options: OpenOptions) -> Result<i32, LinkError> {
        let od = Mqod { object_name: ObjectName::from(queue), ..Mqod::default() };
        let opened = self.connection.open(od, options | OpenOptions::FAIL_IF_QUIESCING).await;
        opened.map(|opened| opened.handle).map_err(|error| match LinkError::from(error) {
            LinkError::Refused(reason, detail) => LinkError::Refused(reason, format!("{queue}: {detail}")),
            other => other,
        })
    }

    /// Returns the descriptor and options with which a source gets the next message under syncpoint.
    pub(crate) fn next_message_options(&self, wait: Option<Duration>) -> (Mqmd, Mqgmo) {
        let mut options = GetOptions::SYNCPOINT | GetOptions::FAIL_IF_QUIESCING;
        options.set(GetOptions::WAIT, wait.is_some());
        // Force MQRFH2 properties, because the queue's default PROPCTL drops the properties of many messages.
        options.set(GetOptions::PROPERTIES_FORCE_MQRFH2, supports_properties(&self.connection));
        let gmo = Mqgmo {
            version: 2,
            options,
            wait_interval: wait.map_or(0, |wait| i32::try_from(wait.as_millis()).unwrap_or(i32::MAX)),
            match_options: MatchOptions::empty(),
            ..Mqgmo::default()
        };
        (Mqmd { version: 2, ..Mqmd::default() }, gmo)
    }

    /// Returns whether a message with this id can be browsed on a queue.
    pub(crate) async fn has_message(&mut self, queue: i32, id: MsgId) -> Result<bool, ClientError> {
        let options =
            GetOptions::BROWSE_FIRST | GetOptions::ACCEPT_TRUNCATED_MSG | GetOptions::FAIL_IF_QUIESCING;
        let gmo = Mqgmo { version: 2, options, match_options: MatchOptions::MSG_ID, ..Mqgmo::default() };
        let md = Mqmd { msg_id: id, ..Mqmd::default() };
        Ok(self.connection.get(queue, md, gmo, 0).await?.is_some())
    }
}

/// Returns whether the queue manager supports protocol level 9 or later, which introduced message properties.
pub(crate) fn supports_properties(connection: &Connection) -> bool {
    connection.terms().fap_level >= 9
}
