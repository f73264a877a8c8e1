//! Handles messages that their destination refused: consults the configured rule and turns its decision into
//! another delivery or a retry.
//!
//! ```text
//!  the device ──refuses──> rule ──> park ──full──> dead-letter queue ──refuses──> retry (RETRYING)
//!                           ├─────> dead-letter queue ──refuses──> park ──full──> retry (RETRYING)
//!                           ├─────> discard ──its report has to wait──> retry (RETRYING)
//!                           └─────> retry | stop
//! ```

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_wire::{MsgId, QMgrName, Reason};
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::{Rule, UndeliveredAction, UndeliveredMessage};

use super::address;
use super::listener::Pause;
use crate::clock;
use crate::core::{Delivery, HandOver, Refused, RefusedBy, TakenKey};

/// The first retry delay when both the dead-letter queue and the park area refuse a message. It doubles with
/// each attempt, up to `LONGEST_WAIT`.
const FIRST_WAIT: Duration = Duration::from_secs(1);
const LONGEST_WAIT: Duration = Duration::from_secs(300);

/// A source's undelivered rule, with the retry state of its refused messages.
#[derive(Debug)]
pub(crate) struct Undelivered {
    rule: Arc<Rule>,
    /// The name under which messages that match no device are parked.
    gateway: DeviceName,
    /// The messages refused since the last batch was moved, keyed by MsgId because that survives a retry. A
    /// remote batch can have several, each with its own attempt count.
    stuck: HashMap<MsgId, Stuck>,
    /// The fallbacks already tried for each message of the current batch.
    tried: HashMap<TakenKey, Tried>,
}

#[derive(Debug)]
struct Stuck {
    attempts: u32,
    since: Instant,
}

#[derive(Debug)]
struct Tried {
    /// The reason for the original refusal.
    reason: Reason,
    /// The message to park until its device is known, if the device was unknown.
    parkable: Option<(DeviceName, Box<DeviceMessage>)>,
    park: bool,
    dead_letter: bool,
}

impl Undelivered {
    pub(crate) fn new(rule: Arc<Rule>, gateway: DeviceName) -> Self {
        Self { rule, gateway, stuck: HashMap::new(), tried: HashMap::new() }
    }

    /// Returns whether a message is waiting for a retry.
    pub(super) fn is_waiting(&self) -> bool {
        !self.stuck.is_empty()
    }

    /// Clears all retry state, once a whole batch has been moved.
    pub(super) fn moved_on(&mut self) {
        self.stuck.clear();
        self.tried.clear();
    }

    /// Clears the per-batch state at the start of a batch.
    pub(super) fn begin(&mut self) {
        self.tried.clear();
    }

    /// Returns the alternative destination for a refused message, or the reason why it must wait and block
    /// all later messages.
    pub(super) async fn decide(
        &mut self,
        source_q_mgr: QMgrName,
        handed: &HandOver,
        refused: &Refused,
    ) -> Result<Delivery, Pause> {
        // Bypass the rule for a full disk: the source resumes automatically, and any alternative would need
        // space too.
        if refused.reason == Reason::STORAGE_MEDIUM_FULL {
            return Err(Pause::NoRoom);
        }
        // Bypass the rule for these too, because they clear without intervention and a dead letter would be
        // permanent.
        if refused.reason == Reason::STORAGE_NOT_AVAILABLE
            || matches!(refused.by, RefusedBy::Park | RefusedBy::ReportQueues) && refused.temporary
        {
            self.attempt(handed.original.descriptor().msg_id);
            let (queue, q_mgr) = address::addressed_to(&handed.original);
            let why = format!("a message for {queue} at {q_mgr} is waiting: {}", refused.why);
            return Err(Pause::Retry { why, after: FIRST_WAIT });
        }
        let tried = self.tried.entry(handed.key).or_insert_with(|| Tried {
            reason: refused.reason,
            parkable: match &handed.delivery {
                // Park only for an unknown device. A known one that is full, or does not accept such
                // messages, would refuse it again.
                Delivery::Device { device, message } if refused.reason == Reason::UNKNOWN_REMOTE_Q_MGR => {
                    Some((*device, message.clone()))
                }
                _ => None,
            },
            park: false,
            dead_letter: false,
        });
        match refused.by {
            RefusedBy::Destination => {}
            RefusedBy::DeadLetterQueue | RefusedBy::ReportQueues => {
                tried.dead_letter = true;
                return self.without_rule(source_q_mgr, handed, refused);
            }
            RefusedBy::Park => {
                tried.park = true;
                return self.without_rule(source_q_mgr, handed, refused);
            }
        }
        let id = handed.original.descriptor().msg_id;
        let (attempt, waited) = self.attempt(id);
        let (queue, q_mgr) = address::addressed_to(&handed.original);
        let source = handed.original.origin().source();
        let undelivered = UndeliveredMessage {
            reason: refused.reason,
            why: refused.why.clone(),
            temporary: refused.temporary,
            source: source.to_owned(),
            queue,
            q_mgr,
            attempt,
            waited,
            message: handed.original.clone(),
        };
        let action = self.rule.decide(undelivered).await;
        let (reason, why) = (refused.reason, &refused.why);
        match action {
            UndeliveredAction::Retry(after) => {
                let why = format!("a message for {queue} at {q_mgr} is waiting, attempt {attempt}: {why}");
                Err(Pause::Retry { why, after })
            }
            UndeliveredAction::StopSource => Err(Pause::Stop(format!(
                "by rule, after attempt {attempt} to deliver a message for {queue} at {q_mgr}: {why}; \
                 the message is still on the transmission queue; fix the cause, then start the source"
            ))),
            action => {
                tracing::warn!(source, %queue, %q_mgr, %reason, why, ?action, "undelivered");
                match action {
                    UndeliveredAction::Park => {
                        let (device, message) = self.parkable(source_q_mgr, handed);
                        Ok(Delivery::Park { device, message, why: format!("{queue} at {q_mgr}: {why}") })
                    }
                    UndeliveredAction::Discard => Ok(Delivery::Discard(reason)),
                    _ => Ok(Delivery::DeadLetter(reason)),
                }
            }
        }
    }

    /// Handles a refusal by the destination that the rule chose. Tries whichever of the park area and the
    /// dead-letter queue is left, and then retries later.
    fn without_rule(
        &mut self,
        q_mgr: QMgrName,
        handed: &HandOver,
        refused: &Refused,
    ) -> Result<Delivery, Pause> {
        let Some(tried) = self.tried.get(&handed.key) else {
            return Ok(Delivery::DeadLetter(refused.reason));
        };
        match tried {
            Tried { dead_letter: false, reason, .. } => Ok(Delivery::DeadLetter(*reason)),
            Tried { park: false, reason, .. } => {
                let (device, message) = self.parkable(q_mgr, handed);
                let (queue, q_mgr) = address::addressed_to(&handed.original);
                let why = format!("{queue} at {q_mgr}: {reason}; the dead-letter queue: {}", refused.reason);
                Ok(Delivery::Park { device, message, why })
            }
            Tried { .. } => {
                let (attempt, _) = self.attempt(handed.original.descriptor().msg_id);
                let doubled = FIRST_WAIT.saturating_mul(1 << (attempt - 1).min(10));
                let why = format!(
                    "both the dead-letter queue and the park area refused a message: {}",
                    refused.why
                );
                Err(Pause::Retry { why, after: doubled.min(LONGEST_WAIT) })
            }
        }
    }

    /// Returns the name and message to park. A message that matches no device, or that its device refuses, is
    /// parked under the gateway's own name.
    fn parkable(&self, q_mgr: QMgrName, handed: &HandOver) -> (DeviceName, Box<DeviceMessage>) {
        let kept = self.tried.get(&handed.key).and_then(|tried| tried.parkable.clone());
        kept.unwrap_or_else(|| (self.gateway, Box::new(address::parked_whole(&handed.original, q_mgr))))
    }

    /// Counts an attempt, and returns its number and how long the message has waited.
    fn attempt(&mut self, id: MsgId) -> (u32, Duration) {
        let now = clock::now().instant;
        let stuck = self.stuck.entry(id).or_insert(Stuck { attempts: 0, since: now });
        stuck.attempts = stuck.attempts.saturating_add(1);
        (stuck.attempts, now.duration_since(stuck.since))
    }
}
