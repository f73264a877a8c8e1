//! Handles messages that their destination refused: consults the configured rule and turns its decision into
//! another delivery or a retry.
//!
//! ```text
//!  the device ──refuses──> rule ──> park ──full──> dead-letter queue ──refuses──> retry (RETRYING)
//!                           ├─────> dead-letter queue ──refuses──> park ──full──> retry (RETRYING)
//!                           ├─────> discard ──its report has to wait──> retry (RETRYING)
//!                           └─────> retry | stop
//! ```

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_wire::{MsgId, QMgrName, Reason};
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::{Rule, Trail, UndeliveredAction, UndeliveredMessage};

use super::address;
use super::listener::Interruption;
use crate::clock;
use crate::core::{Bypass, Custody, Fallbacks, Verdict};
use crate::core::{Delivery, MessageKey, RefusedMessage, Transfer, has_same_tail, is_control_queue};

/// The first retry delay when both the dead-letter queue and the park area refuse a message. It doubles with
/// each attempt, up to `RETRY_DELAY_MAX`.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);

/// A source's undelivered rule, with the retry state of its refused messages.
#[derive(Debug)]
pub(crate) struct UndeliveredHandler {
    rule: Arc<Rule>,
    /// The name under which messages that match no device are parked.
    gateway: DeviceName,
    /// Whether the source is a member's queue at its hub.
    drains_hub: bool,
    /// The messages refused since the last batch was moved, keyed by MsgId and part, which survive a retry. A
    /// remote batch can have several, each with its own attempt count.
    retries: HashMap<(MsgId, u32), RetryState>,
    /// The fallbacks already tried for each message of the current batch.
    tried: HashMap<MessageKey, TriedFallbacks>,
    /// Whether the first message on the queue must run through the exits again.
    pub(super) waits_for_exit: bool,
}

#[derive(Debug)]
struct RetryState {
    attempts: u32,
    since: Instant,
}

#[derive(Debug)]
struct TriedFallbacks {
    /// The reason for the original refusal.
    reason: Reason,
    /// The device name and message to park, if the device was unknown.
    parkable: Option<(DeviceName, Box<DeviceMessage>)>,
    fallbacks: Fallbacks,
}

impl UndeliveredHandler {
    pub(crate) fn new(rule: Arc<Rule>, gateway: DeviceName) -> Self {
        Self {
            rule,
            gateway,
            drains_hub: false,
            retries: HashMap::new(),
            tried: HashMap::new(),
            waits_for_exit: false,
        }
    }

    pub(crate) fn for_hub_source(rule: Arc<Rule>, gateway: DeviceName) -> Self {
        Self { drains_hub: true, ..Self::new(rule, gateway) }
    }

    /// Returns whether a message is waiting for a retry.
    pub(super) fn is_waiting(&self) -> bool {
        self.waits_for_exit || !self.retries.is_empty()
    }

    /// Clears all retry state, once a whole batch has been moved.
    pub(super) fn reset(&mut self) {
        self.retries.clear();
        self.waits_for_exit = false;
        self.tried.clear();
    }

    /// Clears the per-batch state at the start of a batch.
    pub(super) fn begin_batch(&mut self) {
        self.tried.clear();
    }

    /// Returns the alternative destination for a refused message, or the reason why it must wait and block
    /// all later messages.
    pub(super) async fn decide(
        &mut self,
        source_q_mgr: QMgrName,
        transfer: &Transfer,
        refused: &RefusedMessage,
    ) -> Result<Delivery, Interruption> {
        let reason = self.original_reason(transfer, refused);
        let tried = self.tried.entry(transfer.key).or_insert_with(|| TriedFallbacks {
            reason,
            parkable: match &transfer.delivery {
                // Park under the device's name only if it is unknown. A known device that is full, or does
                // not accept such messages, would refuse the message again.
                Delivery::Device { device, message } if refused.reason == Reason::UNKNOWN_REMOTE_Q_MGR => {
                    Some((*device, message.clone()))
                }
                _ => None,
            },
            fallbacks: Fallbacks::default(),
        });

        match tried.fallbacks.decide(Custody::Source, refused.cause()) {
            Verdict::AskRule => self.ask_rule(source_q_mgr, transfer, refused).await,
            Verdict::DeadLetter => Ok(Delivery::DeadLetter(reason)),
            Verdict::Park => {
                let (device, message) = self.message_to_park(source_q_mgr, transfer);
                let (queue, q_mgr) = address::original_destination(&transfer.original);
                let detail =
                    format!("{queue} at {q_mgr}: {reason}; the dead-letter queue: {}", refused.reason);
                Ok(Delivery::Park { device, message, reason, detail })
            }
            Verdict::Wait | Verdict::Refuse => Err(self.wait(transfer, refused)),
        }
    }

    /// Gives the outcome of an undelivered message to its original and drops all emitted messages, where they must be accepted
    /// together. One that is parked for its device counts as accepted.
    pub(super) fn refuse_atomic_as_whole(
        &mut self,
        source_q_mgr: QMgrName,
        batch: &mut VecDeque<Transfer>,
        refused: &[RefusedMessage],
    ) {
        let is_atomic = |transfer: &&Transfer| {
            let is_put = transfer.original.trail().is_some_and(Trail::is_unfinished_put);
            transfer.state.as_deref().is_some_and(|used| used.is_atomic() || is_put && used.has_writes())
        };
        for id in Vec::from_iter(batch.iter().filter(is_atomic).map(|transfer| transfer.key.id)) {
            let mut parts = batch.iter().filter(|transfer| transfer.key.id == id);
            let Some(failed) = parts.find(|transfer| match &transfer.delivery {
                Delivery::Park { device, .. } => *device == self.gateway,
                delivery => matches!(delivery, Delivery::DeadLetter(_) | Delivery::Discard(_)),
            }) else {
                continue;
            };
            let mut outcome = failed.delivery.clone();
            let emitted_refusal =
                refused.iter().find(|refused| refused.key == failed.key && failed.key.part > 0);

            batch.retain(|transfer| transfer.key.id != id || transfer.key.part == 0);
            let Some(original) = batch.iter_mut().find(|transfer| transfer.key.id == id) else { continue };
            original.original.trail_mut().has_emitted = false;
            self.tried.entry(original.key).and_modify(|tried| tried.parkable = None);
            if let Delivery::Park { message, .. } = &mut outcome {
                *message = self.message_to_park(source_q_mgr, original).1;
            }
            original.delivery = outcome;
            if let Some(RefusedMessage { detail, .. }) = emitted_refusal {
                original.explanation =
                    Some(format!("a message that an exit has emitted for it was refused: {detail}"));
            }
        }
    }

    async fn ask_rule(
        &mut self,
        source_q_mgr: QMgrName,
        transfer: &Transfer,
        refused: &RefusedMessage,
    ) -> Result<Delivery, Interruption> {
        let (attempt, waited) = self.record_attempt(transfer);
        let (queue, q_mgr) = address::original_destination(&transfer.original);
        let source = transfer.original.origin().source();
        let undelivered = UndeliveredMessage {
            reason: refused.reason,
            why: refused.detail.clone(),
            temporary: refused.temporary,
            source: source.to_owned(),
            queue,
            q_mgr,
            attempt,
            waited,
            message: transfer.original.clone(),
        };
        let action = match &transfer.delivery {
            // A request that comes too late can never succeed, and must not block the source.
            Delivery::Queue { message } if is_control_queue(&message.queue) => {
                UndeliveredAction::ReportOptions
            }
            _ if transfer.original.trail().is_some_and(|trail| trail.is_kept) => {
                UndeliveredAction::ReportOptions
            }
            _ => self.rule.decide(undelivered).await,
        };
        let (reason, detail) = (refused.reason, &refused.detail);
        let waits = matches!(action, UndeliveredAction::Retry(_) | UndeliveredAction::StopSource);
        if waits && let Some(delivery) = self.bypass(transfer, refused) {
            tracing::warn!(source, %queue, %q_mgr, %reason, why = detail, "due message cannot wait in the member's queue");
            return Ok(delivery);
        }

        match action {
            UndeliveredAction::Retry(after) => {
                let detail =
                    format!("a message for {queue} at {q_mgr} is waiting, attempt {attempt}: {detail}");
                Err(Interruption::Retry { detail, after })
            }
            UndeliveredAction::StopSource => Err(Interruption::Stop(format!(
                "by rule, after attempt {attempt} to deliver a message for {queue} at {q_mgr}: {detail}; \
                 the message is still on the transmission queue; fix the cause, then start the source"
            ))),
            action => {
                tracing::warn!(source, %queue, %q_mgr, %reason, why = detail, ?action, "undelivered");
                match action {
                    UndeliveredAction::Park => {
                        let (device, message) = self.message_to_park(source_q_mgr, transfer);
                        Ok(Delivery::Park {
                            device,
                            message,
                            reason,
                            detail: format!("{queue} at {q_mgr}: {detail}"),
                        })
                    }
                    UndeliveredAction::Discard => Ok(Delivery::Discard(reason)),
                    _ => Ok(Delivery::DeadLetter(reason)),
                }
            }
        }
    }

    /// Returns the delivery of a due message that must not wait in a member's queue.
    fn bypass(&mut self, transfer: &Transfer, refused: &RefusedMessage) -> Option<Delivery> {
        let (Delivery::Device { device, message } | Delivery::Overflow { device, message }) =
            transfer.delivery.clone()
        else {
            return None;
        };
        if !self.drains_hub || !message.is_scheduled() || device.is_class() {
            return None;
        }

        let reason = refused.reason;
        Some(match self.tried.get_mut(&transfer.key)?.fallbacks.bypass(refused.cause())? {
            Bypass::Overflow => Delivery::Overflow { device, message },
            Bypass::Park => Delivery::Park { device, message, reason, detail: refused.detail.clone() },
            Bypass::DeadLetter => Delivery::DeadLetter(reason),
        })
    }

    /// Returns why a message is undelivered, also if the latest refusal is that of its dead letter, report or parking.
    pub(super) fn original_reason(&self, transfer: &Transfer, refused: &RefusedMessage) -> Reason {
        match (self.tried.get(&transfer.key), &transfer.delivery) {
            (Some(TriedFallbacks { reason, .. }), _)
            | (None, Delivery::DeadLetter(reason) | Delivery::Discard(reason)) => *reason,
            (None, _) => refused.reason,
        }
    }

    /// Returns the wait of a message that has no alternative destination now.
    fn wait(&mut self, transfer: &Transfer, refused: &RefusedMessage) -> Interruption {
        if refused.reason == Reason::STORAGE_MEDIUM_FULL {
            return Interruption::DiskFull;
        }

        let (attempt, _) = self.record_attempt(transfer);
        if refused.cause().passes_by_itself() {
            let (queue, q_mgr) = address::original_destination(&transfer.original);
            let detail = format!("a message for {queue} at {q_mgr} is waiting: {}", refused.detail);
            return Interruption::Retry { detail, after: RETRY_DELAY_MIN };
        }
        let doubled = RETRY_DELAY_MIN.saturating_mul(1 << (attempt - 1).min(10));
        let detail =
            format!("both the dead-letter queue and the park area refused a message: {}", refused.detail);
        Interruption::Retry { detail, after: doubled.min(RETRY_DELAY_MAX) }
    }

    /// Returns the name and message to park. A message that matches no device, or that its device refuses, is
    /// parked under the gateway's own name.
    fn message_to_park(&self, q_mgr: QMgrName, transfer: &Transfer) -> (DeviceName, Box<DeviceMessage>) {
        let saved = self.tried.get(&transfer.key).and_then(|tried| tried.parkable.clone());
        saved.unwrap_or_else(|| {
            let message = address::to_parkable(&transfer.original, q_mgr);
            let original = transfer.original.bytes();
            let file = transfer.file.clone().filter(|file| has_same_tail(&message.payload, original, file));
            (self.gateway, Box::new(message.with_file(file)))
        })
    }

    /// Counts an attempt, and returns its number and how long the message has waited.
    fn record_attempt(&mut self, transfer: &Transfer) -> (u32, Duration) {
        let id = (transfer.original.descriptor().msg_id, transfer.key.part);
        let now = clock::instant();
        let retry = self.retries.entry(id).or_insert(RetryState { attempts: 0, since: now });
        retry.attempts = retry.attempts.saturating_add(1);
        (retry.attempts, now.duration_since(retry.since))
    }
}
