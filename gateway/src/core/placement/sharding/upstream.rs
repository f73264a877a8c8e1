//! The hub applies what a member has for MQ, as if the member's devices were its own.

use std::collections::BTreeSet;

use mq_wire::{Feedback, QMgrName, QName, Reason, ReportOptions};
use mqe::outbox::{OutboxEntry, device_lane};
use mqe::slots::Slot;
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::Stage;
use qmgr::{ReportKind, Rights, RouteOutcome};
use store::DiskSpace;

use super::Sharding;
use super::claims::empty_entry;
use super::member::send_to_hub;
use super::merge::Answer;
use super::note::{Routed, Subject, Upstream};
use super::queues::{HUB_QUEUE, Refused};
use super::route::{Sender, to_entry};
use super::topology::{MemberName, StoreTag};
use crate::core::messages::DevicePutBody;
use crate::core::placement::Placement;
use crate::core::presence::Presence;
use crate::core::turn::Turn;
use crate::core::undelivered::letter::DeadLetter;
use crate::core::undelivered::policy::{Custody, Verdict, refusal_of_expired};
use crate::core::unit::Unit;
use crate::core::unit::reports::{RequestedReport, reporter};
use crate::core::unit::stores::Stores;
use crate::core::unit::tokens::reply_token;
use crate::refusal::RefusedBy;

/// An entry from a member.
#[derive(Debug)]
pub(crate) struct UpstreamEntry {
    pub(crate) id: u64,
    pub(crate) lane: u64,
    /// Whether the entry's device waits for the outcome.
    pub(crate) is_awaited: bool,
    pub(crate) entry: OutboxEntry,
    pub(crate) note: Upstream,
    /// Whether the queue manager that a put names is a device, or `None` if its member cannot say now.
    pub(crate) is_to_device: Option<bool>,
    /// The explanation for a dead letter, if an operator has set the entry aside.
    pub(crate) set_aside: Option<(Reason, String)>,
}

/// The entries of one pull from a member.
#[derive(Debug)]
pub(crate) struct UpstreamBatch {
    pub(crate) member: MemberName,
    pub(crate) store: StoreTag,
    pub(crate) entries: Vec<UpstreamEntry>,
    /// The applied entries that the member has deleted since the last batch.
    pub(crate) deleted: Vec<Refused>,
}

#[derive(Debug, Default)]
pub(crate) struct UpstreamOutcome {
    pub(crate) applied: u64,
    /// The first entry of each lane that must wait, and the reason.
    pub(crate) deferred: Vec<(UpstreamEntry, Reason)>,
}

impl UpstreamEntry {
    pub(crate) fn is_put(&self) -> bool {
        matches!(self.note, Upstream::Put | Upstream::Request { .. } | Upstream::Authorised { .. })
    }

    /// Returns the kind of report, if the entry puts nothing else. That is also so for a letter that its member has discarded.
    fn report_only(&self) -> Option<ReportKind> {
        let is_discarded = self.entry.message.descriptor.report.contains(ReportOptions::DISCARD_MSG);
        match self.note {
            Upstream::Report { feedback } => Some(report_kind(Feedback(feedback))),
            Upstream::Letter { reason, .. } if is_discarded => Some(ReportKind::Exception(Feedback(reason))),
            _ => None,
        }
    }

    /// Returns the queue and queue manager that the entry is for.
    pub(crate) fn destination(&self) -> (QName, QMgrName) {
        let message = &self.entry.message;
        match self.note {
            _ if self.report_only().is_some() => {
                (message.descriptor.reply_to_q, message.descriptor.reply_to_q_mgr)
            }
            Upstream::Letter { .. } => (message.via_queue, message.via_qmgr),
            _ if !message.via_queue.is_blank() && !self.is_put() => (message.via_queue, message.via_qmgr),
            _ => (message.queue, self.entry.q_mgr),
        }
    }

    /// Returns the message that becomes a dead letter if the entry is refused. For a report that is the report itself.
    fn message_to_dispose_of(&self, own_name: QMgrName, turn: &Turn) -> Option<DeviceMessage> {
        let OutboxEntry { device, message, .. } = &self.entry;
        let Some(kind) = self.report_only() else { return Some(message.clone()) };
        let from = device.as_ref().and_then(reporter).unwrap_or(own_name);
        let report = RequestedReport::new(kind, message, turn).build(from, turn)?;
        Some(DeviceMessage::from_mq(
            report.queue,
            message.origin_qmgr,
            &report.md,
            report.body,
            turn.now.wall_ms,
        ))
    }
}

impl Placement {
    /// Returns the device that a put's queue manager may be, if only the owner of its slot can say.
    pub(crate) fn possible_device(
        &self,
        queue: QName,
        q_mgr: QMgrName,
        stores: &Stores,
    ) -> Option<DeviceName> {
        let is_known = self.addressing.names.contains(&q_mgr)
            || q_mgr == stores.queue_manager.name()
            || self.source_for(&q_mgr, stores).is_some();
        let device = DeviceName::try_from(q_mgr).ok().filter(|_| !q_mgr.is_blank() && !is_known)?;
        let has_no_route = self.addressing.default_source.is_some()
            || stores.queue_manager.explain_route(queue, q_mgr).outcome
                == RouteOutcome::Refused(Reason::UNKNOWN_REMOTE_Q_MGR);
        // Such a name is taken for a device's whether or not the device exists.
        (!(has_no_route && stores.area.matches_onboarding(&device))).then_some(device)
    }

    /// Applies a member's entries in one unit.
    pub(crate) fn apply_upstream(
        &mut self,
        UpstreamBatch { member, store, entries, deleted }: UpstreamBatch,
        presence: &mut Presence,
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> UpstreamOutcome {
        let mut outcome = UpstreamOutcome::default();
        if self.topology().member(member).is_none_or(|known| known.store != store) {
            return outcome;
        }
        let mut unit = Unit::begin(stores, turn);

        let mut applied = Vec::new();
        let mut marks = Vec::new();
        let mut waiting_lanes = BTreeSet::new();
        for entry in entries {
            if waiting_lanes.contains(&entry.lane) {
                continue;
            }
            if matches!(entry.note, Upstream::Vacated { .. } | Upstream::Announced { .. }) {
                marks.push(entry.note.clone());
            }
            match self.apply_or_requeue(member, &entry, &mut unit) {
                Ok(refusal) => applied.push((entry.id, refusal.map(|reason| reason.0))),
                Err(reason) => {
                    waiting_lanes.insert(entry.lane);
                    outcome.deferred.push((entry, reason));
                }
            }
        }
        outcome.applied = applied.len() as u64;
        if let Some(sharding) = &mut self.sharding {
            sharding.applied.record(Some(member), &deleted, applied, &mut unit.record);
            sharding.expect_new_status(member);
        }
        let marked = self.with_marks(member, &marks, &mut unit.record);
        unit.commit(self);
        marked.into_iter().for_each(|topology| self.set_topology(topology, presence, stores, turn));
        self.advance_resize(presence, stores, turn);
        turn.urgent = true;
        outcome
    }

    /// Like [`Self::apply_or_dispose`], but a moving device's entry waits in the hub's own queue, because the device cannot
    /// leave its member without it. Its later entries then follow it there.
    fn apply_or_requeue(
        &mut self,
        member: MemberName,
        upstream: &UpstreamEntry,
        unit: &mut Unit<'_>,
    ) -> Result<Option<Reason>, Reason> {
        let Some(device) = upstream.entry.device.filter(|device| device_lane(device) == upstream.lane) else {
            return self.apply_or_dispose(member, upstream, unit);
        };
        let requeued_lane = !upstream.lane;
        let is_moving = |core: &Self| core.topology().step_of(Slot::of(&device)).is_some();
        if !unit.stores.outbox.has_lane(HUB_QUEUE, requeued_lane) || upstream.set_aside.is_some() {
            match self.apply_or_dispose(member, upstream, unit) {
                Err(_) if upstream.set_aside.is_none() && is_moving(self) => {}
                outcome => return outcome,
            }
        } else if !unit.stores.outbox.has_room(HUB_QUEUE) && !is_moving(self) {
            return Err(Reason::Q_FULL);
        }
        send_to_hub(requeued_lane, &upstream.entry, &upstream.note, unit);
        Ok(None)
    }

    /// Returns the reason if the entry's waiting device must be told of a refusal, and fails if the entry must wait.
    fn apply_or_dispose(
        &mut self,
        member: MemberName,
        upstream: &UpstreamEntry,
        unit: &mut Unit<'_>,
    ) -> Result<Option<Reason>, Reason> {
        if upstream.is_awaited
            && let Some(reason) = refusal_of_expired(&upstream.entry.message, unit.turn.now.wall_ms)
        {
            return Ok(Some(reason));
        }
        let Err(reason) = self.apply_upstream_entry(member, upstream, unit) else {
            return Ok(None);
        };
        if upstream.report_only().is_some_and(|kind| !kind.is_wanted(&upstream.entry.message.descriptor)) {
            return Ok(None);
        }

        let refusal = RefusedBy::Gateway(reason);
        if upstream.is_awaited && Custody::Sender.decide(refusal) == Verdict::Refuse {
            return Ok(Some(reason));
        }
        // Any entry other than a put is already a report or dead letter, so only an operator ends its wait.
        let can_wait = upstream.set_aside.is_none();
        let has_fallback = upstream.is_put()
            || !can_wait && !matches!(upstream.note, Upstream::Receipt { .. } | Upstream::LetterRecords);
        if !has_fallback || (Custody::Gateway { can_wait }).decide(refusal) == Verdict::Wait {
            return Err(reason);
        }
        let Some(message) = upstream.message_to_dispose_of(unit.stores.queue_manager.name(), unit.turn)
        else {
            return Ok(None);
        };

        let (queue, q_mgr) = upstream.destination();
        let q_mgr = self.q_mgr_for_letter(q_mgr, upstream.is_put(), unit.stores);

        let (reason, explanation) =
            upstream.set_aside.clone().map_or((reason, None), |(reason, why)| (reason, Some(why)));
        let reason = match upstream.note {
            _ if upstream.report_only().is_some() => reason,
            Upstream::Letter { reason, .. } | Upstream::Park { reason, .. } => Reason(reason),
            _ => reason,
        };
        let mut letter = DeadLetter::of_message(&message, queue, q_mgr, reason, unit.turn.now.wall_ms);
        if let (true, Some(device)) = (upstream.is_put(), upstream.entry.device) {
            letter.set_sender(device, Stage::CheckedPut);
        }
        if explanation.is_some() {
            letter.md.report.remove(ReportOptions::DISCARD_MSG);
        }
        letter.explanation = explanation;
        if let Err(refused) = self.put_dead_letter(letter.clone(), None, unit) {
            self.fall_back(&letter, message, refused, unit)?;
        }
        if upstream.is_put() {
            self.free_claims(letter.trail(), unit);
        }
        Ok(None)
    }

    fn apply_upstream_entry(
        &mut self,
        member: MemberName,
        upstream: &UpstreamEntry,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        let OutboxEntry { device, q_mgr, ref message, .. } = upstream.entry;
        if unit.turn.disk_space == DiskSpace::Short && !message.payload.is_empty() {
            return Err(Reason::STORAGE_MEDIUM_FULL);
        }

        let origin = message.origin_qmgr;
        match &upstream.note {
            Upstream::Put | Upstream::Request { .. } | Upstream::Authorised { .. } => {
                let device = device.ok_or(Reason::UNEXPECTED_ERROR)?;
                let is_to_device = upstream.is_to_device.ok_or(Reason::Q_MGR_QUIESCING)?;
                if let Upstream::Request { reply_queue }
                | Upstream::Authorised { reply_queue: Some(reply_queue) } = &upstream.note
                {
                    let queue = QName::new(reply_queue).map_err(|_| Reason::MISSING_REPLY_TO_Q)?;
                    unit.add_reply_token(reply_token(&device, &queue), device, queue)?;
                }

                // The member knows neither the other members' puts nor the retries of dead letters.
                let trail = self.trail_of_put(message, member);
                if let Some(duplicate) = unit.find_duplicate(&trail) {
                    self.keep_duplicate_put(device, message, &trail, unit)?;
                    self.free_claims_of_duplicate(&trail, unit);
                    let why = unit.discard(&duplicate);
                    let subject = Subject(message.descriptor.msg_id);
                    let note = Routed::Duplicate { device: device.to_string(), subject, why };
                    self.add_routed((member, false), &empty_entry(), &note, unit);
                    return Ok(());
                }

                let body = DevicePutBody {
                    queue: message.queue,
                    q_mgr,
                    token: None,
                    may_emit: None,
                    message: message.clone(),
                };
                let rights = match upstream.note {
                    Upstream::Authorised { .. } => Rights::Device,
                    _ => Rights::DeviceAs(self.rules(&device, unit.stores).user),
                };
                self.forward_device_message(
                    device,
                    rights,
                    &body,
                    is_to_device,
                    &mut Default::default(),
                    unit,
                )?;
                self.reclaim(&trail, message.descriptor.msg_id, unit);
                unit.stage_state(None);
                Ok(())
            }
            Upstream::Claims { trail, change } => {
                self.change_claims(trail, *change, unit);
                // A resend can follow in the same batch.
                unit.stage_state(None);
                Ok(())
            }
            Upstream::Repeated(repeats) => {
                self.pass_on_repeated_copies(member, repeats, unit);
                Ok(())
            }
            Upstream::Uncounted { subject, copies } => {
                self.correct_summary(*subject, unit, |corrections| {
                    corrections.uncounted.extend_from_slice(copies);
                });
                Ok(())
            }
            Upstream::Event => self.put_members_event(q_mgr, message, unit),
            Upstream::Report { feedback } => {
                let kind = report_kind(Feedback(*feedback));
                let report = RequestedReport::new(kind, message, unit.turn);
                let dropped = self.put_report(device.as_ref(), origin, &report, unit)?;
                let is_exception = matches!(kind, ReportKind::Exception(_));
                let waits =
                    dropped.filter(|reason| is_exception || RefusedBy::Gateway(*reason).is_temporary());
                waits
                    .inspect(|_| unit.stores.queue_manager.retract_dropped_report(unit.id))
                    .map_or(Ok(()), Err)
            }
            Upstream::Letter { reason, explanation } => {
                let letter = DeadLetter::of_message(
                    message,
                    message.via_queue,
                    self.q_mgr_for_letter(message.via_qmgr, false, unit.stores),
                    Reason(*reason),
                    unit.turn.now.wall_ms,
                );
                let letter = letter.explained(explanation.clone());
                self.dead_letter_to_origin(device.as_ref(), origin, letter, unit)
            }
            Upstream::Park { reason, detail } => {
                if self.park_under_gateway_name(message.clone(), detail, unit).is_ok() {
                    return Ok(());
                }
                let (queue, q_mgr) = upstream.destination();
                let letter =
                    DeadLetter::of_message(message, queue, q_mgr, Reason(*reason), unit.turn.now.wall_ms);
                self.dead_letter_to_origin(None, origin, letter, unit)
            }
            Upstream::Reroute { is_parked, original } => {
                self.reroute(&upstream.entry, original.as_ref(), *is_parked, unit);
                Ok(())
            }
            Upstream::LetterRecords => {
                if let Some(step) = self.topology().step.as_ref().filter(|step| step.from == member) {
                    self.add_routed((step.to, false), &upstream.entry, &Routed::LetterRecords, unit);
                }
                Ok(())
            }
            Upstream::Redirect => {
                let to = device.ok_or(Reason::UNEXPECTED_ERROR)?;
                let from = DeviceName::try_from(q_mgr).unwrap_or(to);
                self.redirect_claims(message.clone(), from, to, unit, |placement, message, unit| {
                    let wants_summary = unit.stores.area.check_routing(to, message).unwrap_or(false);
                    let answer = wants_summary.then_some(Answer::Summary);
                    let entry = to_entry(Some(to), message);
                    placement.route_direct(to, &entry, None, Sender::DeadLetterQueue, answer, unit)
                })
                .map_err(|error| error.reason())
            }
            Upstream::Receipt { stub, is_stored, refusal } => {
                let refusal = refusal.map(Reason);
                let merges = self.sharding.as_ref().map(|sharding| &sharding.merges);
                if let Some(reason) =
                    merges.and_then(|merges| merges.refusal_after(*stub, *is_stored, refusal))
                {
                    let (queue, q_mgr) =
                        device.map_or_else(|| upstream.destination(), |group| message.address(&group));
                    let letter = DeadLetter::of_message(message, queue, q_mgr, reason, unit.turn.now.wall_ms);
                    self.dead_letter_to_origin(device.as_ref(), origin, letter.clone(), unit)?;
                    if let Some(group) = device {
                        self.end_refused_by_all(*stub, group, &letter, unit);
                    }
                }

                let merges = self.sharding.iter_mut().map(|sharding| &mut sharding.merges);
                merges.for_each(|merges| {
                    merges.add_receipt(member, *stub, *is_stored, refusal, &mut unit.record);
                });
                Ok(())
            }
            Upstream::Part(part) => {
                if let Some(Sharding { merges, topology, .. }) = &mut self.sharding {
                    merges.add_part(member, (**part).clone(), message, topology, &mut unit.record);
                }
                Ok(())
            }
            Upstream::Vacated { .. } | Upstream::Announced { .. } => Ok(()),
        }
    }
}

fn report_kind(feedback: Feedback) -> ReportKind {
    let kinds = [ReportKind::Arrival, ReportKind::Delivery, ReportKind::Expiration];
    kinds.into_iter().find(|kind| kind.feedback() == feedback).unwrap_or(ReportKind::Exception(feedback))
}
