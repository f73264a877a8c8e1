//! The shipped undelivered rules.

use std::time::Duration;

use async_trait::async_trait;
use mq_wire::Reason;

use super::{UndeliveredAction, UndeliveredMessage, UndeliveredRule};
use crate::{DataOptions, ExitError};

/// The maximum retry delay.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// Returns the exponential backoff for `attempt`: 1, 2, 4, 8 ... times `first`, up to `max`.
fn backoff(first: Duration, attempt: u32, max: Duration) -> Duration {
    first.saturating_mul(1 << attempt.saturating_sub(1).min(20)).min(max)
}

/// The rule for fleets, where one message must not delay the others for long. It parks messages for unknown
/// devices, retries temporary failures indefinitely, and applies the report options otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Fleet;

impl Fleet {
    /// The rule's name in the configuration.
    pub const KIND: &'static str = "fleet";
}

#[async_trait]
impl UndeliveredRule for Fleet {
    async fn decide(&self, undelivered: &UndeliveredMessage) -> Result<UndeliveredAction, ExitError> {
        let UndeliveredMessage { reason, temporary, attempt, .. } = undelivered;
        Ok(if *temporary {
            UndeliveredAction::Retry(backoff(Duration::from_secs(1), *attempt, WAIT_MAX))
        } else if *reason == Reason::UNKNOWN_REMOTE_Q_MGR {
            UndeliveredAction::Park
        } else {
            UndeliveredAction::ReportOptions
        })
    }
}

/// The behaviour of MQ Everyplace: retries with growing delays, then stops the listener and leaves the
/// message on the transmission queue.
///
/// The data string is `first=1 max=300 tries=10`: the first and the longest delay in seconds, and the number
/// of attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compat {
    first: Duration,
    max: Duration,
    tries: u32,
}

impl Compat {
    /// The rule's name in the configuration.
    pub const KIND: &'static str = "compat";

    /// Creates the rule from its data string.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        let mut options = DataOptions::parse(data)?;
        let first = options.take_amount("first", "seconds", 1, 3600)?.unwrap_or(1);
        let max = options.take_amount("max", "seconds", 1, 86_400)?.unwrap_or(300);
        let tries = options.take_number("tries", 1, 1_000_000)?.unwrap_or(10);
        options.finish(&["first", "max", "tries"])?;
        Ok(Self { first: Duration::from_secs(first), max: Duration::from_secs(max), tries: tries as u32 })
    }
}

#[async_trait]
impl UndeliveredRule for Compat {
    async fn decide(&self, undelivered: &UndeliveredMessage) -> Result<UndeliveredAction, ExitError> {
        let attempt = undelivered.attempt;
        Ok(if attempt >= self.tries {
            UndeliveredAction::StopSource
        } else {
            UndeliveredAction::Retry(backoff(self.first, attempt, self.max))
        })
    }
}

/// Applies the report options to every message that cannot be delivered immediately: it is dead-lettered or
/// discarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Dlq;

impl Dlq {
    /// The rule's name in the configuration.
    pub const KIND: &'static str = "dlq";
}

#[async_trait]
impl UndeliveredRule for Dlq {
    async fn decide(&self, _: &UndeliveredMessage) -> Result<UndeliveredAction, ExitError> {
        Ok(UndeliveredAction::ReportOptions)
    }
}
