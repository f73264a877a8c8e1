//! Sends a scheduled message on: to its destination, to the fallback for a refused one, or to its device's new gateway.
//!
//! The undelivered rule may wait, so a refusal leaves a question for the job that reads the message next.

use std::time::Instant;

use mq_wire::{Mqxqh, QMgrName, Reason, ReportOptions};
use mqe::area::{CopyState, Intake, KeptMessage, Scheduled};
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::{Direction, ExitMessage, Origin, Rule, UndeliveredAction, UndeliveredMessage};
use qmgr::ReportKind;

use super::{Content, Obstacle, RETRY_DELAY, Releases};
use crate::clock;
use crate::core::exit_state::{ClaimChange, Duplicate};
use crate::core::placement::Placement;
use crate::core::placement::peer_claims::is_order;
use crate::core::placement::sharding::Sender;
use crate::core::undelivered::letter::{DeadLetter, to_mq_even_if_expired};
use crate::core::undelivered::policy::{Cause, Custody, Fallbacks, RefusalSource, Verdict};
use crate::core::undelivered::trail::trail_of;
use crate::core::unit::Unit;
use crate::core::unit::reports::{RequestedReport, requested_report};
use crate::refusal::RefusedBy;

/// A refusal of a scheduled message, and what the undelivered rule has said about it.
#[derive(Debug, Clone)]
pub(super) struct Question {
    reason: Reason,
    why: String,
    source: String,
    attempts: u32,
    since: Instant,
    state: QuestionState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QuestionState {
    Open,
    Answered(UndeliveredAction),
    Closed,
}

impl Question {
    /// Asks the rule, if the question is open.
    pub(super) async fn ask(&mut self, rule: &Rule, to: DeviceName, content: &Content) {
        if self.state != QuestionState::Open {
            return;
        }

        let (queue, q_mgr) = content.message.address(&to);
        let (msg_desc, body) = to_mq_even_if_expired(content.original(), clock::now().wall_ms);
        let header = Mqxqh { remote_q_name: queue, remote_q_mgr_name: q_mgr, msg_desc, ..Mqxqh::default() };
        let undelivered = UndeliveredMessage {
            reason: self.reason,
            why: self.why.clone(),
            temporary: false,
            source: self.source.clone(),
            queue,
            q_mgr,
            attempt: self.attempts,
            waited: clock::instant() - self.since,
            message: ExitMessage::wrap_shared(Origin::new(&self.source, Direction::FromMq), &header, body),
        };
        self.state = QuestionState::Answered(rule.decide(undelivered).await);
    }
}

impl Releases {
    /// Sends a message whose time has come.
    pub(super) fn send_scheduled(
        &mut self,
        kept: &KeptMessage,
        content: &Content,
        placement: &mut Placement,
        unit: &mut Unit<'_>,
    ) -> Result<(), Obstacle> {
        let to = kept.address;
        let origin = content.message.origin_qmgr;
        let trail = trail_of(&content.message, None);
        if unit.stores.watched.withdrawn(kept.id).is_some() {
            placement.discard_resend(kept.id, content.message.clone(), unit);
            unit.stores.area.end_held_copy(kept.id, CopyState::Discarded);
            placement.record_refused(to, &content.message, CopyState::Discarded, unit);
            return Ok(());
        }
        let wall_ms = unit.turn.now.wall_ms;
        let state = &unit.stores.exit_state;
        // Its device may have come from a peer since it was put.
        let first_at_peer =
            is_order(&trail).then(|| state.find_first_at_peer(&trail, &to, wall_ms)).flatten();
        if kept.due_ms == Some(Scheduled::RETURNED_MS) || first_at_peer.is_some() {
            let duplicate = first_at_peer.or_else(|| state.find_duplicate(&trail, None, wall_ms));
            // The message that has taken its key may have freed it again.
            let has_lost_key = unit.stores.watched.is_superseded(kept.id)
                || unit.stores.exit_state.has_lost_key(&trail, wall_ms);
            let reason = if duplicate.is_some() && unit.stores.area.has_device(&to) {
                mqe_exits::STOPPED_BY_MSG_EXIT
            } else if has_lost_key {
                Reason::UNKNOWN_REMOTE_Q_MGR
            } else {
                Reason::Q_DELETED
            };
            let letter = DeadLetter::for_device(content.original(), &to, reason, wall_ms)
                .explained(duplicate.as_ref().map(Duplicate::explain_letter));
            placement.dead_letter_to_origin(Some(&to), origin, letter.clone(), unit)?;
            record_end(&letter, letter.copy_state(), kept, content, placement, unit);
            return Ok(());
        }

        // The attempt that only fetches the rule's answer is not a further refusal.
        let earlier = self
            .questions
            .get_mut(&kept.id)
            .map(|question| (std::mem::replace(&mut question.state, QuestionState::Closed), &*question));
        if let Some((QuestionState::Answered(action), question)) = earlier {
            let letter =
                DeadLetter::for_device(content.original(), &to, question.reason, unit.turn.now.wall_ms)
                    .explained(Some(question.why.clone()));
            return match obey(action, &letter, kept, content, placement, unit) {
                Err(_) if placement.take_blocking_letter(to, origin, letter.clone(), unit) => {
                    record_end(&letter, letter.copy_state(), kept, content, placement, unit);
                    Ok(())
                }
                outcome => outcome,
            };
        }
        let (attempts, since) = earlier.map_or((1, unit.turn.now.instant), |(_, question)| {
            (question.attempts.saturating_add(1), question.since)
        });

        // Its device may have been added a moment ago.
        placement.change_claims(&trail, ClaimChange::Unparked, unit);
        let message = placement.mark_if_passing(kept, &content.message, unit.turn);
        let error = match placement.accept(
            to,
            &message,
            content.before_exits.as_ref(),
            Sender::of_held(&message),
            unit,
        ) {
            Ok(report) => {
                if let Some(original) = unit.stores.area.original_of_held(kept.id) {
                    unit.stores.watched.forget(original, &mut unit.record);
                }
                placement.record_if_expired(kept, &message, unit);
                put_arrival_report(report, to, origin, placement, unit);
                return Ok(());
            }
            Err(error) => error,
        };
        if Custody::Schedule.decide(RefusedBy::DeviceStore(&error)) != Verdict::AskRule {
            return Err(error.into());
        }
        let source = placement
            .source_for(&origin, unit.stores)
            .unwrap_or_else(|| placement.primary_name().to_string());
        let question = Question {
            reason: error.reason(),
            why: error.to_string(),
            source,
            attempts,
            since,
            state: QuestionState::Open,
        };
        self.questions.insert(kept.id, question);
        Err(Obstacle::NeedsRule)
    }
}

/// Queues a message for the gateway to which its device has moved, which holds it until its time.
pub(super) fn forward(
    to: DeviceName,
    message: &DeviceMessage,
    placement: &Placement,
    unit: &mut Unit<'_>,
) -> Result<(), Obstacle> {
    // As for any moved message, the first gateway reports the arrival.
    let report = requested_report(ReportKind::Arrival, message, unit.turn);
    let mut message = message.clone();
    message.descriptor.report.remove(ReportOptions::COA_WITH_FULL_DATA);
    placement.store_here(to, &message, Intake::Deliver, unit)?;
    put_arrival_report(report, to, message.origin_qmgr, placement, unit);
    Ok(())
}

/// Applies the rule's action. Stopping has no source to stop, so the message waits.
fn obey(
    action: UndeliveredAction,
    letter: &DeadLetter,
    kept: &KeptMessage,
    content: &Content,
    placement: &mut Placement,
    unit: &mut Unit<'_>,
) -> Result<(), Obstacle> {
    let to = kept.address;
    let origin = content.message.origin_qmgr;
    let wall_ms = unit.turn.now.wall_ms;
    let wait = |reason, delay| Obstacle::Wait { reason, delay, refusal: Some(letter.reason) };

    match action {
        UndeliveredAction::Retry(delay) => return Err(wait(letter.reason, delay.max(RETRY_DELAY))),
        UndeliveredAction::StopSource => return Err(wait(letter.reason, RETRY_DELAY)),
        UndeliveredAction::Discard => {
            placement
                .report_discard(&to, origin, letter, unit)
                .map_err(|refused| wait(refused, RETRY_DELAY))?;
            record_end(letter, CopyState::Discarded, kept, content, placement, unit);
            return Ok(());
        }
        UndeliveredAction::Park => {
            let is_unknown = letter.reason == Reason::UNKNOWN_REMOTE_Q_MGR;
            let parked = if is_unknown {
                let stored = placement.store_here(to, &content.message, Intake::Park, unit);
                stored
                    .map(|report| put_arrival_report(report, to, origin, placement, unit))
                    .map_err(|error| unit.stores.refusal_by_store(&error, to, Intake::Park).cause())
            } else {
                let message = letter.to_message(letter.queue, origin, wall_ms);
                placement
                    .park_under_gateway_name(message, letter.explanation.as_deref().unwrap_or_default(), unit)
                    .map(|_| placement.record_refused(to, &content.message, CopyState::DeadLettered, unit))
                    .map_err(|reason| Cause::new(RefusedBy::Gateway(reason), RefusalSource::Park))
            };
            let Err(cause) = parked else { return Ok(()) };
            if Fallbacks::default().decide(Custody::Schedule, cause) == Verdict::Wait {
                return Err(wait(cause.reason, RETRY_DELAY));
            }
        }
        _ => {}
    }
    placement
        .dead_letter_to_origin(Some(&to), origin, letter.clone(), unit)
        .map_err(|refused| wait(refused, RETRY_DELAY))?;
    record_end(letter, letter.copy_state(), kept, content, placement, unit);
    Ok(())
}

/// Records that a message was dead-lettered or discarded.
fn record_end(
    letter: &DeadLetter,
    state: CopyState,
    kept: &KeptMessage,
    content: &Content,
    placement: &mut Placement,
    unit: &mut Unit<'_>,
) {
    unit.stores.area.end_held_copy(kept.id, state);
    placement.record_refused(kept.address, &content.message, state, unit);
    placement.free_claims(letter.trail(), unit);
    unit.stores.trace_refusal(&kept.address, letter, state);
}

/// As at a source, a report that has no place is dropped.
fn put_arrival_report(
    report: Option<RequestedReport>,
    to: DeviceName,
    origin: QMgrName,
    placement: &Placement,
    unit: &mut Unit<'_>,
) {
    if let Some(report) = report {
        _ = placement.put_report(Some(&to), origin, &report, unit);
    }
}
