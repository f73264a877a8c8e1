//! The [`ReceiveExit`] trait and its responses. The chain handles calling, panics and timeouts.

use async_trait::async_trait;
use mq_wire::Reason;

use crate::{ExitContext, ExitError, ExitMessage, InitContext, STOPPED_BY_MSG_EXIT};

/// An exit that processes whole messages, from MQ to devices and from devices to MQ (see
/// [`ExitContext::direction`]).
///
/// ```
/// use mqe_exits::{ExitContext, ExitError, ExitMessage, ExitResponse, ReceiveExit, async_trait};
///
/// /// Refuses messages that are too large for a device.
/// struct AtMost(usize);
///
/// #[async_trait]
/// impl ReceiveExit for AtMost {
///     async fn receive(
///         &self,
///         _cx: &mut ExitContext,
///         message: &mut ExitMessage,
///     ) -> Result<ExitResponse, ExitError> {
///         if message.data()?.len() > self.0 {
///             return Ok(ExitResponse::suppress(format!("more than {} bytes", self.0)));
///         }
///         Ok(ExitResponse::Ok)
///     }
/// }
/// ```
///
/// # Guarantees
///
/// The chain creates one object per instance. There is about one instance per core, or a single one if an exit is
/// [`serial`](Self::serial). An object is called for one message at a time, on a thread with its own
/// single-threaded tokio runtime. An exit may await timers and sockets, and tasks that it spawns in `init`
/// keep running between calls. Values can be kept between calls in [`ExitContext::user_area`], without locks.
///
/// If its section sets `concurrency`, the exit has one object instead, whose calls overlap while they await.
///
/// A panic, an error, an oversized message and a timeout are all failures of the exit. The chain keeps the
/// original message, and the exit's configuration decides what happens to it.
///
/// # Requirements
///
/// - **An exit may run twice for one message**: after a crash, after a broken connection, or when an earlier
///   message of the same batch stopped the channel. Side effects must be idempotent: see
///   [`ExitContext::stable_id`]. Changes to [`ExitContext::state`] take effect exactly once.
/// - A call may be cancelled at any `.await` once its time limit has passed. If it computes or blocks
///   instead, its thread is abandoned and a new instance with a new object replaces it.
/// - Instances run in parallel, so an exit may see a later message before an earlier one, although messages
///   leave the chain in order. An exit that must see them in order should be [`serial`](Self::serial).
///
/// # Limits of isolation
///
/// An exit runs in the gateway's process. Its memory use is not limited, a stack overflow or an abort
/// terminates the process, and an abandoned thread occupies a core until it returns.
#[async_trait]
pub trait ReceiveExit: Send + Sync + 'static {
    /// Called once before the first message (MQXR_INIT). An error prevents the chain from starting.
    async fn init(&self, cx: &InitContext) -> Result<(), ExitError> {
        let _ = cx;
        Ok(())
    }

    /// Called for each message (MQXR_MSG).
    async fn receive(
        &self,
        cx: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError>;

    /// Called once at shutdown (MQXR_TERM), even if `init` failed.
    async fn term(&self) {}

    /// Returns whether the exit needs a single instance that sees all messages in order. If so, the exits
    /// next to it that serve the same directions also process one message at a time.
    fn serial(&self) -> bool {
        false
    }

    /// Returns whether [`Self::receive`] is also called for each member's copy of a message to a group or class,
    /// after the call for the message itself. The copies share their data, so such a call may change only
    /// properties. See [`ExitContext::is_copy`].
    fn receives_copies(&self) -> bool {
        false
    }

    /// Returns whether the exit is also called for a retried dead letter that a later exit has changed. Return `true` if it
    /// decides who may receive a message, and does not depend on the data.
    fn checks_every_attempt(&self) -> bool {
        false
    }

    /// Returns whether the exit only passes, delays or refuses messages. If its section has `classes`, it is then
    /// also called for the copies of a group message, because the group's address does not reveal their classes.
    #[doc(hidden)]
    fn is_restriction(&self) -> bool {
        false
    }

    /// Returns the size of the largest message, in bytes, for which [`Self::receive`] may run in the caller's
    /// task. With `None`, it always runs on an instance's thread.
    ///
    /// Nothing can interrupt an inline call, so it must take only microseconds, never wait, and not enlarge
    /// the message. Inline calls share one object, may be concurrent, and do not keep their user area.
    #[doc(hidden)]
    fn inline_bytes_max(&self) -> Option<usize> {
        None
    }
}

/// The result of [`ReceiveExit::receive`], or with another type, of a constructor.
pub type ExitResult<T = ExitResponse> = Result<T, ExitError>;

/// An exit's decision about a message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExitResponse {
    /// MQXCC_OK: the message continues, with any changes.
    Ok,
    /// MQXCC_SUPPRESS_FUNCTION: the message is not delivered; the gateway's undelivered rule decides where it
    /// goes.
    SuppressFunction {
        /// The reason or feedback code for the dead-letter header.
        reason: Reason,
        /// A human-readable explanation.
        why: String,
    },
    /// MQXCC_CLOSE_CHANNEL: the message stays at its source, and the source is stopped.
    CloseChannel,
    /// MQXCC_SUPPRESS_EXIT: the message continues, with any changes. Except for [`ReceiveExit::term`], this
    /// exit is not called again until the chain is restarted.
    SuppressExit,
    /// The message runs through the chain again later, with increasing delays. Later messages of its source or device
    /// wait for it. Beyond the section's `retries_max`, the message is refused instead.
    Retry {
        /// The explanation that `status` shows.
        why: String,
    },
    /// The message is dropped on purpose, without a dead letter or report. Emitted messages still continue.
    Discard {
        /// The explanation that `route` and `exits tap` show.
        why: String,
    },
}

impl ExitResponse {
    /// Returns whether the message's transaction can still be committed.
    pub(crate) fn accepts(&self) -> bool {
        matches!(self, Self::Ok | Self::SuppressExit | Self::Discard { .. })
    }

    /// Returns [`Self::Retry`].
    pub fn retry(why: impl std::fmt::Display) -> Self {
        Self::Retry { why: why.to_string() }
    }

    /// Returns [`Self::Discard`].
    pub fn discard(why: impl std::fmt::Display) -> Self {
        Self::Discard { why: why.to_string() }
    }

    /// Returns [`Self::SuppressFunction`] with MQ's default feedback code, MQFB_STOPPED_BY_MSG_EXIT.
    pub fn suppress(why: impl Into<String>) -> Self {
        Self::SuppressFunction { reason: STOPPED_BY_MSG_EXIT, why: why.into() }
    }
}
