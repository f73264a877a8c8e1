//! Exits on MQ channels: those that a channel's definition names in MQSC.
//!
//! | attribute | trait | sees |
//! |---|---|---|
//! | SCYEXIT | [`SecurityExit`] | who the partner is, and what its security exit says |
//! | SENDEXIT, RCVEXIT | [`SegmentExit`] | each transmission segment |
//! | MSGEXIT | [`ReceiveExit`](crate::ReceiveExit) | each message, at either end |
//! | MREXIT | [`RetryExit`] | a message that its queue has refused |
//! | CHADEXIT | [`AutoDefinitionExit`] | a channel that is about to be defined for a caller |
//!
//! [`ExitHost`] starts them for one instance of a channel, and [`ChannelExits`] calls them. Sockets, and what becomes of a
//! channel or a message after an exit's answer, are the gateway's.

mod allow_partners;
mod auto_definition;
mod deflate;
mod host;
mod message;
mod retry;
mod seats;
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

pub use allow_partners::AllowPartners;
pub use auto_definition::{AutoDefinitionExit, AutoDefinitionResponse, ChannelDefinition};
pub use deflate::Deflate;
pub use host::{ChannelExits, ExitHost};
pub use message::Suppressed;
pub use retry::{FailedPut, RetryExit, RetryResponse};
pub use security::{SECURITY_BYTES_MAX, SecurityExit, SecurityResponse};
pub use segment::{EXIT_SPACE_MAX, SegmentExit, SegmentResponse};

/// Start and end of any exit of a channel. Most exits need neither: `impl ChannelExit for Mine {}`.
///
/// Each instance of a channel has its own object for each place in which the exit is named, so the object's fields are what MQ
/// calls the ExitUserArea. The exits of an instance are called one at a time, on a thread with a tokio runtime of its own: they
/// may await or block.
///
/// An error, a panic, and a call that outlasts `[queue_manager] channel_exit_limit_ms` end the channel. No persistent message is
/// lost by that: a sender tries again.
#[async_trait]
pub trait ChannelExit: Send + 'static {
    /// Called before anything else (MQXR_INIT). An error keeps the channel from starting.
    async fn init(&mut self, _channel: &ChannelContext) -> Result<(), ExitError> {
        Ok(())
    }

    /// Called when the channel has ended, however it did (MQXR_TERM); also after an `init` that failed.
    async fn term(&mut self) {}
}

/// The instance of a channel that an exit works for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelContext {
    /// The channel.
    pub name: ChannelName,
    /// The name that the partner's queue manager gives itself. Blank for a client, and in `init` at the end that calls.
    pub partner: QMgrName,
    /// The partner's address.
    pub address: IpAddr,
    /// Whether this end has called the other.
    pub calls: bool,
}

/// Where an exit is named.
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

/// An exit as a definition names it.
#[derive(Clone, PartialEq, Eq)]
pub struct NamedExit {
    /// In which attribute.
    pub point: ExitPoint,
    /// The name under which it is registered.
    pub name: String,
    /// Its SCYDATA, MSGDATA, SENDDATA, RCVDATA or MRDATA.
    pub data: String,
}

/// Leaves out the data, which may hold a secret.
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

/// Why exits end their channel.
#[derive(Debug, thiserror::Error)]
pub enum EndedByExit {
    /// One has decided so.
    #[error("AMQ9536: {exit} ended the channel: {why}")]
    Closed {
        /// Which.
        exit: Arc<NamedExit>,
        /// Its reason.
        why: String,
    },
    /// One could not be made, or failed.
    #[error("AMQ9190: {exit}: {error}; mend the exit, or take it out of the definition")]
    Failed {
        /// Which.
        exit: Arc<NamedExit>,
        /// How.
        error: ExitError,
    },
}

type Make<E> = Arc<dyn Fn(&str) -> Result<Box<E>, ExitError> + Send + Sync>;

/// Makes an exit of its data string, once for each instance of a channel; see
/// [`Registry::register_channel_exit`](crate::Registry::register_channel_exit).
#[derive(Clone)]
pub struct ChannelExitConstructor(Makes);

#[derive(Clone)]
enum Makes {
    Security(Make<dyn SecurityExit>),
    Segment(Make<dyn SegmentExit>),
    Retry(Make<dyn RetryExit>),
    AutoDefinition(Make<dyn AutoDefinitionExit>),
}

impl ChannelExitConstructor {
    /// For SCYEXIT.
    pub fn security<E: SecurityExit>(
        make: impl Fn(&str) -> Result<E, ExitError> + Send + Sync + 'static,
    ) -> Self {
        Self(Makes::Security(Arc::new(move |data| Ok(Box::new(make(data)?)))))
    }

    /// For SENDEXIT and RCVEXIT.
    pub fn segment<E: SegmentExit>(
        make: impl Fn(&str) -> Result<E, ExitError> + Send + Sync + 'static,
    ) -> Self {
        Self(Makes::Segment(Arc::new(move |data| Ok(Box::new(make(data)?)))))
    }

    /// For MREXIT.
    pub fn retry<E: RetryExit>(make: impl Fn(&str) -> Result<E, ExitError> + Send + Sync + 'static) -> Self {
        Self(Makes::Retry(Arc::new(move |data| Ok(Box::new(make(data)?)))))
    }

    /// For CHADEXIT, whose data string is always empty.
    pub fn auto_definition<E: AutoDefinitionExit>(
        make: impl Fn(&str) -> Result<E, ExitError> + Send + Sync + 'static,
    ) -> Self {
        Self(Makes::AutoDefinition(Arc::new(move |data| Ok(Box::new(make(data)?)))))
    }

    pub(crate) fn fits(&self, point: ExitPoint) -> bool {
        matches!(
            (&self.0, point),
            (Makes::Security(_), ExitPoint::Security)
                | (Makes::Segment(_), ExitPoint::Send | ExitPoint::Receive)
                | (Makes::Retry(_), ExitPoint::Retry)
                | (Makes::AutoDefinition(_), ExitPoint::AutoDefinition)
        )
    }
}

impl fmt::Debug for ChannelExitConstructor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChannelExitConstructor").finish_non_exhaustive()
    }
}
