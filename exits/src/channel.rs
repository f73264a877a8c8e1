//! Exits that a channel definition names in MQSC.
//!
//! | Attribute | Trait | Receives |
//! |---|---|---|
//! | SCYEXIT | [`SecurityExit`] | the partner's identity, and messages from its security exit |
//! | SENDEXIT, RCVEXIT | [`SegmentExit`] | each transmission segment |
//! | MSGEXIT | [`ReceiveExit`](crate::ReceiveExit) | each message, at either end |
//! | MREXIT | [`RetryExit`] | a message that its queue has refused |
//! | CHADEXIT | [`AutoDefinitionExit`] | a channel that is about to be defined for a caller |
//!
//! [`ExitHost`] starts the exits for one channel instance, and [`ChannelExits`] calls them. The gateway owns
//! the sockets and acts on each exit's response.

mod allow_partners;
mod auto_definition;
mod deflate;
mod exit_set;
mod host;
mod message;
mod retry;
mod security;
mod segment;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use mq_wire::{ChannelName, QMgrName};

use crate::ExitError;

#[doc(hidden)]
pub use crate::released::channel::*;
pub use allow_partners::AllowPartners;
pub use auto_definition::{AutoDefinitionExit, AutoDefinitionResponse, ChannelDefinition};
pub use deflate::Deflate;
pub use host::{ChannelExits, ExitHost};
pub use message::SuppressedMessage;
pub use retry::{FailedPut, RetryExit, RetryResponse};
pub use security::{SECURITY_BYTES_MAX, SecurityExit, SecurityResponse};
pub use segment::{EXIT_SPACE_MAX, SegmentExit, SegmentResponse};

/// The startup and shutdown hooks of every channel exit. Most exits need neither:
/// `impl ChannelExit for Mine {}`.
///
/// Each channel instance has a separate object for each position in which the exit is named, so the object's
/// fields serve as MQ's ExitUserArea. The exits of an instance are called one at a time, on a thread with its
/// own tokio runtime, and may await or block.
///
/// An error, a panic, or a call that exceeds `[queue_manager] channel_exit_limit_ms` ends the channel. No
/// persistent message is lost, because the sender retries.
#[async_trait]
pub trait ChannelExit: Send + 'static {
    /// Called before any other method (MQXR_INIT). An error prevents the channel from starting.
    async fn init(&mut self, _channel: &ChannelContext) -> Result<(), ExitError> {
        Ok(())
    }

    /// Called when the channel has ended for any reason (MQXR_TERM), even if `init` failed.
    async fn term(&mut self) {}
}

/// The channel instance that an exit is called for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelContext {
    /// The channel's name.
    pub name: ChannelName,
    /// The queue manager name that the partner reports. Blank for a client, and during `init` at the calling
    /// end.
    pub partner: QMgrName,
    /// The partner's address.
    pub address: IpAddr,
    /// Whether this end opened the connection.
    pub calls: bool,
}

/// The channel attribute in which an exit is named.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitPoint {
    /// SCYEXIT
    Security,
    /// MSGEXIT
    Message,
    /// SENDEXIT
    Send,
    /// RCVEXIT
    Receive,
    /// MREXIT
    Retry,
    /// CHADEXIT
    AutoDefinition,
}

impl fmt::Display for ExitPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Security => "SCYEXIT",
            Self::Message => "MSGEXIT",
            Self::Send => "SENDEXIT",
            Self::Receive => "RCVEXIT",
            Self::Retry => "MREXIT",
            Self::AutoDefinition => "CHADEXIT",
        })
    }
}

/// An exit as named in a channel definition.
#[derive(Clone, PartialEq, Eq)]
pub struct NamedExit {
    /// The attribute that names the exit.
    pub point: ExitPoint,
    /// The name under which the exit is registered.
    pub name: String,
    /// The exit's data string: SCYDATA, MSGDATA, SENDDATA, RCVDATA or MRDATA.
    pub data: String,
}

/// Omits the data, which may contain a secret.
impl fmt::Debug for NamedExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NamedExit")
            .field("point", &self.point)
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for NamedExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}('{}')", self.point, self.name)
    }
}

/// The reason why an exit ended its channel.
#[derive(Debug, thiserror::Error)]
pub enum ChannelExitError {
    /// An exit asked to close the channel.
    #[error("AMQ9536: {exit} ended the channel: {why}")]
    Closed {
        /// The exit.
        exit: Arc<NamedExit>,
        /// The reason that the exit gave.
        why: String,
    },
    /// An exit could not be created, or failed.
    #[error("AMQ9190: {exit}: {error}; fix the exit, or remove it from the definition")]
    Failed {
        /// The exit.
        exit: Arc<NamedExit>,
        /// The failure.
        error: ExitError,
    },
}

type Factory<E> = Arc<dyn Fn(&str) -> Result<Box<E>, ExitError> + Send + Sync>;

/// Creates an exit from its data string, once per channel instance. See
/// [`Registry::register_channel_exit`](crate::Registry::register_channel_exit).
#[derive(Clone)]
pub struct ChannelExitConstructor(FactoryKind);

#[derive(Clone)]
enum FactoryKind {
    Security(Factory<dyn SecurityExit>),
    Segment(Factory<dyn SegmentExit>),
    Retry(Factory<dyn RetryExit>),
    AutoDefinition(Factory<dyn AutoDefinitionExit>),
}

impl ChannelExitConstructor {
    /// Wraps the constructor of an exit for SCYEXIT.
    pub fn security<E: SecurityExit>(
        make: impl Fn(&str) -> Result<E, ExitError> + Send + Sync + 'static,
    ) -> Self {
        Self(FactoryKind::Security(Arc::new(move |data| Ok(Box::new(make(data)?)))))
    }

    /// Wraps the constructor of an exit for SENDEXIT and RCVEXIT.
    pub fn segment<E: SegmentExit>(
        make: impl Fn(&str) -> Result<E, ExitError> + Send + Sync + 'static,
    ) -> Self {
        Self(FactoryKind::Segment(Arc::new(move |data| Ok(Box::new(make(data)?)))))
    }

    /// Wraps the constructor of an exit for MREXIT.
    pub fn retry<E: RetryExit>(make: impl Fn(&str) -> Result<E, ExitError> + Send + Sync + 'static) -> Self {
        Self(FactoryKind::Retry(Arc::new(move |data| Ok(Box::new(make(data)?)))))
    }

    /// Wraps the constructor of an exit for CHADEXIT, whose data string is always empty.
    pub fn auto_definition<E: AutoDefinitionExit>(
        make: impl Fn(&str) -> Result<E, ExitError> + Send + Sync + 'static,
    ) -> Self {
        Self(FactoryKind::AutoDefinition(Arc::new(move |data| Ok(Box::new(make(data)?)))))
    }

    pub(crate) fn supports(&self, point: ExitPoint) -> bool {
        matches!(
            (&self.0, point),
            (FactoryKind::Security(_), ExitPoint::Security)
                | (FactoryKind::Segment(_), ExitPoint::Send | ExitPoint::Receive)
                | (FactoryKind::Retry(_), ExitPoint::Retry)
                | (FactoryKind::AutoDefinition(_), ExitPoint::AutoDefinition)
        )
    }
}

impl fmt::Debug for ChannelExitConstructor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChannelExitConstructor").finish_non_exhaustive()
    }
}
