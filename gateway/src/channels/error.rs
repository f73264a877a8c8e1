//! Channel errors. Each is a log line with IBM MQ's message number and advice for the operator.

use std::io;
use std::time::Duration;

use mq_channel::message::MessageError;
use mq_wire::{QMgrName, Reason, StatusCode};
use mqe_exits::channel::ChannelExitError;
use qmgr::{DisposalError, PartnerConnectError, TlsRefusal};

use super::address::Address;
use crate::core::Stopped;
use crate::net::UploadError;

/// The error for a plain connection when the configuration requires TLS.
#[derive(Debug, thiserror::Error)]
#[error("AMQ9639: the connection does not use TLS, and [queue_manager] has require_tls = true")]
pub(crate) struct NotEncrypted;

/// The reason an outbound channel could not connect to its partner.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error("CONNAME({0}) is not of the form host(port)")]
    InvalidConname(String),
    #[error("LOCLADDR({0}) is not of the form address(port) or address(low,high)")]
    InvalidLocladdr(String),
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error(transparent)]
    Handshake(Box<ChannelError>),
    #[error("{}", .0.iter().map(|(address, why)| format!("{address}: {why}")).collect::<Vec<_>>().join("; "))]
    AllFailed(Vec<(Address, Self)>),
}

/// The reason a channel stopped abnormally.
#[derive(Debug, thiserror::Error)]
pub(super) enum ChannelError {
    #[error("{}", describe_protocol_error(.error))]
    Protocol { error: MessageError, with_in_doubt: bool },
    #[error("AMQ9206: connection to the partner lost: {error}; the channel will reconnect automatically")]
    Socket { error: io::Error, with_in_doubt: bool },
    #[error("AMQ9202: no address in CONNAME is reachable: {0}; the channel will retry automatically")]
    NoAddress(#[from] ConnectError),
    #[error("{}", describe_queue_error(*.0))]
    Queue(Reason),
    #[error(
        "AMQ9507: a batch is in doubt with queue manager {other}, but the channel reached {partner}; \
         only {other} knows the outcome. Correct CONNAME, or compare DISPLAY CHSTATUS SAVED at both ends \
         and run RESOLVE CHANNEL"
    )]
    InDoubtWithOther { partner: QMgrName, other: QMgrName },
    #[error(
        "AMQ9506: the partner could not put a message on its destination or dead-letter queue ({0}); the \
         batch was backed out and will be resent. Free space at the partner, or define a dead-letter \
         queue there"
    )]
    BackedOut(StatusCode),
    #[error(
        "AMQ9511: a message is undeliverable ({0}); the whole batch was refused and the sender will retry"
    )]
    NotStored(Reason),
    #[error("the batch was backed out, and the sender will retry: {0}")]
    Upload(#[from] UploadError),
    #[error("AMQ9511: {description}; it stays on the transmission queue and blocks later messages: {error}")]
    NotSent { description: String, error: DisposalError },
    #[error("{error}")]
    Exit { error: ChannelExitError, with_in_doubt: bool },
    #[error(transparent)]
    Refused(#[from] PartnerConnectError),
    #[error(transparent)]
    TlsRefused(#[from] TlsRefusal),
    #[error(transparent)]
    NotEncrypted(#[from] NotEncrypted),
    #[error("AMQ9665: no TLS connection to the partner: {0}; the channel will retry automatically")]
    Tls(String),
    #[error("AMQ9528: the partner requested that the channel close; the channel will retry")]
    ClosedByPartner,
    #[error("AMQ9528: the channel was stopped")]
    Stopped { with_in_doubt: bool },
    #[error("the partner will call back")]
    CallbackExpected,
    #[error("AMQ9525: the queue manager is ending, or its journal failed")]
    Core { with_in_doubt: bool },
}

impl ChannelError {
    /// Converts the core's reason for refusing access to the transmission queue. HCONN_ERROR is treated as a
    /// stop, because the core may have ended this channel already, for example for an inbound call from the
    /// partner.
    pub(super) fn from_queue_reason(reason: Reason) -> Self {
        if reason == Reason::HCONN_ERROR {
            Self::Stopped { with_in_doubt: false }
        } else {
            Self::Queue(reason)
        }
    }

    /// Returns `true` if the partner may have committed the batch in progress.
    pub(super) fn is_in_doubt(&self) -> bool {
        match self {
            Self::Protocol { with_in_doubt, .. }
            | Self::Socket { with_in_doubt, .. }
            | Self::Exit { with_in_doubt, .. }
            | Self::Stopped { with_in_doubt }
            | Self::Core { with_in_doubt } => *with_in_doubt,
            _ => false,
        }
    }

    /// Sets the in-doubt flag, on the variants that have one.
    pub(super) fn with_in_doubt(self, doubt: bool) -> Self {
        match self {
            Self::Protocol { error, .. } => Self::Protocol { error, with_in_doubt: doubt },
            Self::Socket { error, .. } => Self::Socket { error, with_in_doubt: doubt },
            Self::Exit { error, .. } => Self::Exit { error, with_in_doubt: doubt },
            Self::Stopped { .. } => Self::Stopped { with_in_doubt: doubt },
            Self::Core { .. } => Self::Core { with_in_doubt: doubt },
            other => other,
        }
    }

    /// Returns the status code that must still be sent to the partner. The state machine has already reported
    /// its own errors.
    pub(super) fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Exit { .. } => Some(StatusCode::CLOSED_BY_EXIT),
            Self::Refused(refusal) => Some(refusal.status()),
            Self::TlsRefused(refusal) => Some(refusal.status()),
            Self::NotEncrypted(_) => Some(StatusCode::CIPHER_SPEC),
            Self::NotStored(_) => Some(StatusCode::CAN_NOT_STORE),
            _ => None,
        }
    }

    /// Returns `true` if the error needs no operator action.
    pub(super) fn is_benign(&self) -> bool {
        matches!(
            self,
            Self::ClosedByPartner | Self::Stopped { .. } | Self::CallbackExpected | Self::Core { .. }
        )
    }
}

impl From<MessageError> for ChannelError {
    fn from(error: MessageError) -> Self {
        Self::Protocol { error, with_in_doubt: false }
    }
}

impl From<io::Error> for ChannelError {
    fn from(error: io::Error) -> Self {
        Self::Socket { error, with_in_doubt: false }
    }
}

impl From<ChannelExitError> for ChannelError {
    fn from(error: ChannelExitError) -> Self {
        Self::Exit { error, with_in_doubt: false }
    }
}

impl From<Stopped> for ChannelError {
    fn from(_: Stopped) -> Self {
        Self::Core { with_in_doubt: false }
    }
}

fn describe_queue_error(reason: Reason) -> String {
    let text = match reason {
        Reason::GET_INHIBITED => {
            "AMQ9549: the transmission queue is inhibited for gets: ALTER QLOCAL() GET(ENABLED)"
        }
        Reason::XMIT_Q_USAGE_ERROR => {
            "AMQ9531: the queue that XMITQ names is not a transmission queue: ALTER QLOCAL() USAGE(XMITQ)"
        }
        Reason::OBJECT_IN_USE => {
            "AMQ9514: the transmission queue is already open for input, possibly by another channel"
        }
        Reason::MAX_CONNS_LIMIT_REACHED => "AMQ9513: the maximum number of connections has been reached",
        reason => return format!("AMQ9509: the transmission queue cannot be opened: reason {reason}"),
    };
    text.to_owned()
}

fn describe_protocol_error(error: &MessageError) -> String {
    let advice = "Check that no batch is in doubt (DISPLAY CHSTATUS SAVED at both ends), then run RESET CHANNEL \
         at the sending end";
    match error {
        MessageError::Sequence { found, expected } => format!(
            "AMQ9526: received sequence number {found}, expected {expected}; one end has lost its \
             channel state. {advice}"
        ),
        MessageError::Refused { code: StatusCode::MSG_SEQUENCE_ERROR, value } => {
            let expected = value.map(|value| format!(", which expects {value}")).unwrap_or_default();
            format!("AMQ9526: the message sequence number was rejected by the partner{expected}. {advice}")
        }
        MessageError::Refused { code, .. } => match *code {
            StatusCode::NO_CHANNEL => {
                "AMQ9520: the channel is not defined at the partner; define it there with the same name"
                    .to_owned()
            }
            StatusCode::CHANNEL_WRONG_TYPE => {
                "AMQ9547: the channel type at the partner is incompatible with this one".to_owned()
            }
            StatusCode::CHANNEL_UNAVAILABLE => {
                "AMQ9558: the channel is stopped or busy at the partner; the channel will retry".to_owned()
            }
            StatusCode::QM_TERMINATING | StatusCode::QM_UNAVAILABLE => {
                "AMQ9524: the partner's queue manager is ending; the channel will retry".to_owned()
            }
            StatusCode::USER_CLOSED => {
                "AMQ9528: an operator has stopped the channel at the partner".to_owned()
            }
            StatusCode::CLOSED_BY_EXIT => {
                "AMQ9496: an exit at the partner closed the channel; see the partner's log".to_owned()
            }
            StatusCode::CIPHER_SPEC => {
                "AMQ9641: the partner requires another cipher spec; set the same SSLCIPH at both ends"
                    .to_owned()
            }
            StatusCode::SSL_CLIENT_CERTIFICATE => {
                "AMQ9642: the partner requires a certificate; set outgoing_cert_file in [tls] to one for clients".to_owned()
            }
            StatusCode::PEER_NAME => {
                "AMQ9643: this end's certificate does not match the partner's SSLPEER".to_owned()
            }
            StatusCode::WRAP_VALUE => {
                "AMQ9503: SEQWRAP differs between the two ends; set the same value at both".to_owned()
            }
            code => format!("AMQ9523: the partner ended the channel: {code}"),
        },
        MessageError::Negotiation { .. } => format!("AMQ9503: {error}; set the same value at both ends"),
        MessageError::Closed(_) => format!("AMQ9209: {error}"),
        MessageError::Silent(_) => format!("AMQ9206: {error}"),
        _ => format!("AMQ9504: {error}"),
    }
}
