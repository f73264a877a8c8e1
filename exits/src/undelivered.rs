//! Undelivered rules: the trait, the shipped rules, and the guard around custom ones. The gateway carries out
//! the action that a rule returns.

mod shipped;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use async_trait::async_trait;
use mq_wire::{QMgrName, QName, Reason};
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::chain::guarded;
use crate::{ExitError, ExitMessage};

pub use shipped::{Compat, Dlq, Fleet};

/// A message that a device, a queue or an exit refused.
#[derive(Debug, Clone)]
pub struct UndeliveredMessage {
    /// The reason code for the dead-letter header.
    pub reason: Reason,
    /// A human-readable explanation.
    pub why: String,
    /// Whether a later attempt may succeed without intervention.
    pub temporary: bool,
    /// The source or device that the message came from.
    pub source: String,
    /// The destination queue, as the application named it.
    pub queue: QName,
    /// The destination queue manager.
    pub q_mgr: QMgrName,
    /// The number of the failed attempt, from 1. Attempts are counted for the message at the head of the
    /// source.
    pub attempt: u32,
    /// The time since the first attempt.
    pub waited: Duration,
    /// The original message.
    pub message: ExitMessage,
}

/// The action to take on an undelivered message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum UndeliveredAction {
    /// Hold the message in the park area (temporary storage for undeliverable messages) until its device is
    /// known or its time runs out. If the park area is full, dead-letter it.
    Park,
    /// Send the message's exception report, then dead-letter the message, or discard it if it has
    /// MQRO_DISCARD_MSG. If the dead-letter queue does not accept it, park it.
    ReportOptions,
    /// Send the message's exception report, then discard the message.
    Discard,
    /// Retry after this delay, and hold back all later messages.
    Retry(Duration),
    /// Leave the message at its source, and stop the source until an operator restarts it.
    StopSource,
}

/// Decides what happens to undelivered messages.
///
/// The rule is called in order, for one message at a time per source. It may be called again for the same
/// message after a crash, or if the chosen action failed.
#[async_trait]
pub trait UndeliveredRule: Send + Sync + 'static {
    /// Chooses an action. An error, a panic or a timeout results in [`UndeliveredAction::ReportOptions`].
    async fn decide(&self, undelivered: &UndeliveredMessage) -> Result<UndeliveredAction, ExitError>;
}

/// The maximum number of abandoned calls that may still be running. At this limit, the rule is skipped.
const ABANDONED_MAX: usize = 2;
/// The time after the limit at which a blocking call is abandoned. A call that awaits is cancelled at the
/// limit.
const GRACE: Duration = Duration::from_millis(200);

type DecisionReceiver = oneshot::Receiver<Result<UndeliveredAction, ExitError>>;

/// An [`UndeliveredRule`] that is guarded against panics and timeouts.
pub struct Rule {
    kind: String,
    rule: Arc<dyn UndeliveredRule>,
    /// Whether the rule runs inline without a guard, as the shipped rules do because they never wait.
    inline: bool,
    limit: Duration,
    failures: AtomicU64,
    /// The result channels of abandoned calls. Completed calls are removed at the next check.
    abandoned: Mutex<Vec<DecisionReceiver>>,
}

impl Rule {
    pub(crate) fn new(kind: &str, rule: Arc<dyn UndeliveredRule>, inline: bool, limit: Duration) -> Self {
        let (failures, abandoned) = (AtomicU64::default(), Mutex::default());
        Self { kind: kind.to_owned(), rule, inline, limit, failures, abandoned }
    }

    /// Returns the rule's kind.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// Returns the number of failed calls.
    pub fn failures(&self) -> u64 {
        self.failures.load(Relaxed)
    }

    /// Calls the rule. A failure is logged and counted, and the message's report options apply.
    ///
    /// Requires a tokio runtime with the time driver enabled.
    pub async fn decide(&self, undelivered: UndeliveredMessage) -> UndeliveredAction {
        let result = if self.inline {
            self.rule.decide(&undelivered).await
        } else {
            self.decide_on_thread(undelivered).await
        };
        result.unwrap_or_else(|error| {
            self.failures.fetch_add(1, Relaxed);
            tracing::error!(rule = self.kind, %error, "the undelivered rule failed; applying the message's report options");
            UndeliveredAction::ReportOptions
        })
    }

    /// Calls the rule on a dedicated thread, where it may block. The runtime's blocking pool is not used
    /// because shutdown waits for it, so a hung rule would prevent the process from exiting.
    async fn decide_on_thread(
        &self,
        undelivered: UndeliveredMessage,
    ) -> Result<UndeliveredAction, ExitError> {
        if self.abandoned() >= ABANDONED_MAX {
            return Err(ExitError::failed(format!(
                "{ABANDONED_MAX} calls have not returned; the rule is skipped until one does"
            )));
        }
        let (rule, limit) = (Arc::clone(&self.rule), self.limit);
        let runtime = tokio::runtime::Handle::current();
        let (reply, decision) = oneshot::channel();
        let call = move || {
            let result = runtime.block_on(guarded("decide", limit, || rule.decide(&undelivered)));
            let _ = reply.send(result);
        };
        thread::Builder::new().name("undelivered".to_owned()).spawn(call).map_err(ExitError::Thread)?;
        let mut pending = PendingCall { rule: self, decision: Some(decision) };
        let Some(decision) = &mut pending.decision else {
            return Err(ExitError::failed("the rule was not called"));
        };
        let result = tokio::time::timeout(limit + GRACE, decision).await;
        if result.is_ok() {
            pending.decision = None;
        }
        match result {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(ExitError::failed("the rule's thread exited without a result")),
            Err(_) => Err(ExitError::Late { call: "decide", limit }),
        }
    }

    /// Returns the number of abandoned calls that are still running.
    fn abandoned(&self) -> usize {
        let mut abandoned = self.abandoned.lock().unwrap_or_else(PoisonError::into_inner);
        abandoned.retain_mut(|decision| matches!(decision.try_recv(), Err(TryRecvError::Empty)));
        abandoned.len()
    }
}

/// A call in progress. If it is dropped early, after a timeout or because its source stopped, the call counts
/// as abandoned until it returns.
struct PendingCall<'a> {
    rule: &'a Rule,
    decision: Option<DecisionReceiver>,
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        if let Some(decision) = self.decision.take() {
            self.rule.abandoned.lock().unwrap_or_else(PoisonError::into_inner).push(decision);
        }
    }
}

impl fmt::Debug for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rule").field("kind", &self.kind).field("failures", &self.failures()).finish()
    }
}

#[cfg(test)]
mod tests;
