//! Connection and call errors, with their MQ reason codes and messages.

use std::io;

use mq_channel::{ConnectionError, UsageError};
use mq_wire::{ChannelName, QMgrName, Reason, StatusCode};

use crate::results::GetResult;

/// The failure of a call or of the connection.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The host is unknown or unreachable, or nothing is listening on the port.
    #[error(
        "cannot reach {host}({port}): {source}; check the host and port, and that the queue manager and its listener are running"
    )]
    Unreachable {
        /// The host name or address.
        host: String,
        /// The TCP port.
        port: u16,
        /// The operating system's error.
        source: io::Error,
    },
    /// The TLS handshake failed, or the queue manager refused this end's certificate.
    #[error("no TLS connection to {host}({port}): {source}; reason {}", Reason::SSL_INITIALIZATION_ERROR)]
    Tls {
        /// The host name or address.
        host: String,
        /// The TCP port.
        port: u16,
        /// The underlying error.
        source: mqe_tls::TlsError,
    },
    /// The queue manager refused the channel, or is incompatible with it.
    #[error("channel {channel} cannot be started: {source}; reason {}", describe_refusal(*reason, source))]
    Channel {
        /// The channel name.
        channel: ChannelName,
        /// The MQ reason code.
        reason: Reason,
        /// The underlying error.
        source: ConnectionError,
    },
    /// The queue manager refused the connection.
    #[error("the queue manager refused the connection{}: reason {}", qmgr_suffix(*qmgr_name), describe_reason(*reason))]
    Refused {
        /// The requested queue manager, or blank.
        qmgr_name: QMgrName,
        /// The MQ reason code.
        reason: Reason,
    },
    /// The call failed with a reason code.
    #[error("{call} failed with reason {}", describe_reason(*reason))]
    Call {
        /// The name of the call.
        call: &'static str,
        /// The MQ reason code.
        reason: Reason,
    },
    /// The message is longer than the buffer and stays on its queue.
    #[error(
        "MQGET: the message has {total_length} bytes and does not fit the buffer; it stays on its queue, so retry with a larger buffer"
    )]
    TooLongForBuffer {
        /// The length of the whole message.
        total_length: u32,
        /// The message's descriptor, and the data that fits the buffer.
        start: Box<GetResult>,
    },
    /// The message is longer than the channel allows: it was not sent, or stays on its queue.
    #[error("the message has {length} bytes, the channel allows {max}: raise MAXMSGL of the channel")]
    TooLongForChannel {
        /// The length of the message.
        length: usize,
        /// The channel's limit.
        max: u32,
    },
    /// The connection broke during a commit (MQCMIT, or MQDISC with an open unit of work). The unit of work
    /// was either committed or backed out as a whole. A program that must not repeat its work has to check
    /// its effects to find out which.
    #[error(
        "{call}: {source}; the unit of work may or may not have been committed: reconnect, and check before repeating it"
    )]
    OutcomeUnknown {
        /// The name of the call.
        call: &'static str,
        /// The underlying error.
        source: DisconnectCause,
    },
    /// The queue manager had already closed the connection. The call was not sent, and the open unit of work
    /// is backed out.
    #[error("{call} was not sent because the connection had already closed: {source}; reconnect")]
    Ended {
        /// The name of the call.
        call: &'static str,
        /// The underlying error.
        source: DisconnectCause,
    },
    /// The connection broke during a call. The call's outcome is unknown, and the open unit of work is backed
    /// out.
    #[error("{call}: {source}; reconnect, and check whether the call took effect")]
    Broken {
        /// The name of the call.
        call: &'static str,
        /// The underlying error.
        source: DisconnectCause,
    },
    /// The connection broke earlier, or a call was cancelled.
    #[error("the connection is unusable because an earlier call failed or was cancelled; reconnect")]
    Unusable,
}

/// The cause of a broken connection.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DisconnectCause {
    /// A socket error.
    #[error("socket error: {0}")]
    Socket(#[from] io::Error),
    /// A protocol error or a timeout.
    #[error(transparent)]
    Protocol(#[from] ConnectionError),
    /// The state machine rejected the call, which indicates a bug in this crate.
    #[error("cannot send the call: {0}")]
    Call(#[from] UsageError),
}

impl ClientError {
    /// Returns whether this connect error is more informative than `earlier`, which came from another address
    /// of the same queue manager. A response from the active instance ranks highest, then one from a standby,
    /// then no response.
    pub fn supersedes(&self, earlier: &Self) -> bool {
        let weight = |error: &Self| match error {
            Self::Unreachable { .. } => 0,
            _ if error.reason() == Reason::STANDBY_Q_MGR => 1,
            _ => 2,
        };
        weight(earlier) == 0 || weight(self) > weight(earlier)
    }

    /// Returns the MQ reason code.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Unreachable { .. } => Reason::HOST_NOT_AVAILABLE,
            Self::Tls { .. } => Reason::SSL_INITIALIZATION_ERROR,
            Self::Channel { reason, .. } | Self::Refused { reason, .. } | Self::Call { reason, .. } => {
                *reason
            }
            Self::TooLongForBuffer { .. } => Reason::TRUNCATED_MSG_FAILED,
            Self::TooLongForChannel { .. } => Reason::MSG_TOO_BIG_FOR_CHANNEL,
            Self::OutcomeUnknown { .. } | Self::Ended { .. } | Self::Broken { .. } | Self::Unusable => {
                Reason::CONNECTION_BROKEN
            }
        }
    }

    /// Returns the status with which the queue manager refused or ended the channel, if it sent one. During
    /// channel startup the status determines the reason code. Later the reason is always 2009, as with IBM's
    /// client.
    pub fn status(&self) -> Option<StatusCode> {
        let source = match self {
            Self::Channel { source, .. } => source,
            Self::OutcomeUnknown { source, .. }
            | Self::Ended { source, .. }
            | Self::Broken { source, .. } => match source {
                DisconnectCause::Protocol(source) => source,
                _ => return None,
            },
            _ => return None,
        };
        match source {
            ConnectionError::Refused(code) => Some(*code),
            _ => None,
        }
    }

    /// Returns whether the call may have taken effect although it failed.
    pub fn is_in_doubt(&self) -> bool {
        matches!(self, Self::OutcomeUnknown { .. } | Self::Broken { .. })
    }

    /// Returns whether the connection is unusable. If not, only the one call failed.
    pub fn is_broken(&self) -> bool {
        !matches!(self, Self::Call { .. } | Self::TooLongForBuffer { .. } | Self::TooLongForChannel { .. })
    }
}

fn describe_reason(reason: Reason) -> String {
    match reason.meaning() {
        Some(meaning) => format!("{reason}: {meaning}"),
        None => reason.to_string(),
    }
}

/// Formats a refusal's reason code. Omits the code's general meaning for TLS refusals, where it would mislead
/// because they have no codes of their own.
fn describe_refusal(reason: Reason, source: &ConnectionError) -> String {
    use StatusCode as Code;
    match source {
        ConnectionError::Refused(
            Code::CIPHER_SPEC | Code::PEER_NAME | Code::SSL_CLIENT_CERTIFICATE | Code::SSL_REFRESHING,
        ) => reason.to_string(),
        _ => describe_reason(reason),
    }
}

fn qmgr_suffix(qmgr_name: QMgrName) -> String {
    if qmgr_name.is_blank() { String::new() } else { format!(" to {qmgr_name}") }
}
