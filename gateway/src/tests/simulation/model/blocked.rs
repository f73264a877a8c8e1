//! The causes for which a message may be refused permanently or set aside, instead of waiting.

use mq_wire::Reason;
use mqe_exits::STOPPED_BY_MSG_EXIT;

use super::Model;
use crate::tests::simulation::feature::Feature::*;
use crate::tests::simulation::history::Event;
use crate::tests::simulation::scenario::{OUTBOX_BYTES_MAX, RETRIES_MAX};
use crate::tests::simulation::workload::{ExitAction, Message, Route};

/// The bytes that a copy needs besides the message's data, at most.
pub(super) const COPY_OVERHEAD_BYTES: u64 = 700;
/// The bytes that the crowd's backlog needs, at most.
pub(super) const BACKLOG_BYTES_MAX: u64 = 250_000;
/// The additional bytes that the backlog needs if an exit writes state. Each of its up to 760 copies then carries a trail.
pub(super) const BACKLOG_RECORD_BYTES_MAX: u64 = 760 * 170;

impl Model<'_> {
    /// Checks that a message that was refused instead of being split has an outcome of its own.
    pub(super) fn check_refused_splits(&mut self) {
        for message in &self.scenario.messages {
            if self.is_refused_whole(message) && !self.scenario.parts(message).is_empty() {
                let has_letter =
                    self.events[message.number].iter().any(|event| matches!(event, Event::DeadLetter { .. }));
                let is_accounted = has_letter
                    || self.may_be_discarded_when_refused(message)
                    || self.may_be_cancelled(message)
                    || self.meets_purge(message, None)
                    || self.scenario.parts(message).iter().all(|part| self.may_vanish(part));
                self.require(
                    message,
                    is_accounted,
                    "it is lost, with the messages that an exit emitted for it",
                );
            }
        }
    }

    /// Returns whether an exit emits the message for one that was refused as a whole.
    pub(super) fn is_never_emitted(&self, message: &Message) -> bool {
        let original = self.original(message);
        let is_unseen = !self.has_event(message, |event| *event != Event::CancelRequested);
        let is_delivered = self.has_event(original, |event| matches!(event, Event::Read { .. }));
        message.is_emitted
            && (self.is_refused_whole(original)
                || original.exit == ExitAction::Emit && is_unseen && !is_delivered)
    }

    /// Returns whether a message that an exit splits had a cause to be refused, and none of its parts has appeared.
    pub(super) fn is_refused_whole(&self, message: &Message) -> bool {
        let has_appeared = |event: &&Event| **event != Event::CancelRequested;
        matches!(message.exit, ExitAction::Split(_))
            && (self.may_never_fit(message) || self.may_be_set_aside(message))
            && !self
                .scenario
                .parts(message)
                .iter()
                .any(|part| self.events[part.number].iter().any(has_appeared))
    }

    /// Returns whether the message, with its copies or parts, may exceed a limit of the whole gateway.
    pub(super) fn may_never_fit(&self, message: &Message) -> bool {
        let (messages_max, bytes_max) = self.scenario.lowest_total_limits();
        let (messages, bytes) = self.needed_capacity(message);
        messages > messages_max || bytes > bytes_max
    }

    /// Returns whether the message is a device's put that the outbox of the remote source can never hold.
    pub(super) fn exceeds_outbox(&self, message: &Message) -> bool {
        matches!(message.route, Route::FromDevice { .. })
            && self.scenario.has(RemoteSource)
            && self.scenario.has(InvalidMessages)
            && message.data_bytes() > OUTBOX_BYTES_MAX
    }

    pub(super) fn may_be_set_aside(&self, message: &Message) -> bool {
        message.is_blocker() || self.may_be_held_up_by_crowd(message) || self.was_set_aside_early(message)
    }

    /// Returns whether the operator may set aside a message at its source, while it is refused for this reason.
    pub(super) fn may_be_set_aside_for(&self, message: &Message, reason: Reason) -> bool {
        let is_early = self.was_set_aside_early(message);
        match reason {
            STOPPED_BY_MSG_EXIT => is_early || message.is_blocker(),
            // The device's queue is being loaded from the index.
            Reason::STORAGE_NOT_AVAILABLE => is_early,
            Reason::Q_SPACE_NOT_AVAILABLE => {
                is_early && self.scenario.has(GatewayLimit) || self.may_be_held_up_by_crowd(message)
            }
            _ => false,
        }
    }

    pub(super) fn was_set_aside_early(&self, message: &Message) -> bool {
        self.count(message, &Event::SetAsideEarly) > 0
    }

    fn may_be_held_up_by_crowd(&self, message: &Message) -> bool {
        let bytes_max = self.scenario.lowest_total_limits().1;
        self.scenario.has(Backlog) && self.needed_capacity(message).1 + BACKLOG_BYTES_MAX > bytes_max
    }

    pub(super) fn may_exceed_retry_limit(&self, message: &Message) -> bool {
        self.scenario.has(RetryLimit) && self.count(message, &Event::RetriedByExit) > RETRIES_MAX as usize
    }

    fn needed_capacity(&self, message: &Message) -> (u64, u64) {
        let parts = self.scenario.parts(message);
        let is_stored = parts.is_empty() || message.exit == ExitAction::Emit;
        parts.iter().chain(is_stored.then_some(message)).fold((0, 0), |(messages, bytes), message| {
            let copies = if message.route == Route::ToCrowd { 1 } else { message.recipients().len() as u64 };
            (messages + copies, bytes + message.data_bytes() as u64 + copies * COPY_OVERHEAD_BYTES)
        })
    }

    /// Returns the message for which an exit emits this one, or else the message itself.
    pub(super) fn original(&self, part: &Message) -> &Message {
        self.scenario.messages[..=part.number].iter().rfind(|message| !message.is_emitted).unwrap()
    }
}
