//! Handles device commands: requests for messages, puts to the queue manager or another device, and
//! rejections.

pub(super) mod blocked;
pub(super) mod downloads;
pub(super) mod hosted;
pub(super) mod moving;
pub(super) mod passwords;
pub(super) mod permissions;
pub(super) mod recent_logins;
pub(super) mod registry;

use mq_wire::{ApplName, ApplType, Chars, MsgId, MsgType, QMgrName, QName, Reason, ReportOptions};
use mqe::area::{Counter, DisconnectReason, EnqueueError, PutConflict};
use mqe::fields::Value;
use mqe::frame::{Frame, PutOutcome};
use mqe::result::{DeviceResult, is_result_queue};
use mqe::{ConnId, DeviceMessage, DeviceName, RequestId, Uid};
use qmgr::{PutContext, PutIdentity, Rights, TransactionalPut};
use store::{BodyRef, Commit, Deletion, Id, Record, UnitId};

use self::blocked::PutId;
use super::command::{
    Command, DeadLetter, DeviceLogin, DevicePut, DevicePutBody, DevicePutOptions, ExitEffects,
    RejectedMessage,
};
use super::event_loop::{Core, Turn};
use super::exit_state::Holder;
use super::lanes::Lane;
use super::sharding::Sender;
use crate::core::{DeviceCommand, RefusedAction, to_mq_even_if_expired};
use crate::refusal::RefusedBy;
use crate::settings::QueueAddress;

/// The property with the authenticated id of the device that put a message.
pub(crate) const SENDER_PROPERTY: &str = "_device_id";
/// The property with the destination of a dead letter whose device was not permitted to put there.
pub(crate) const DESTINATION_PROPERTY: &str = "_mqtt_destination";

/// A put, or its dead letter, in a unit that is not committed yet.
struct UncommittedPut {
    unit: UnitId,
    commit: Commit,
    msg_id: MsgId,
    /// Its destination, unless it could not be decoded.
    to: Option<QueueAddress>,
    /// A newly added reply token, which must be removed if the unit is dropped.
    new_token: Option<QName>,
    /// The reason why the put became a dead letter, if it did.
    dead_letter_reason: Option<Reason>,
    /// Whether an exit discarded the put.
    is_discarded: bool,
    /// The outbox entry that the response must wait for, if any, or the reason why nothing was written.
    outcome: Result<Option<Id>, Reason>,
}

/// The result of forwarding a device's message in its unit.
#[derive(Clone, Copy)]
pub(super) enum Forwarded {
    /// The destination has accepted it. The response must wait for this outbox entry, if any.
    Accepted(Option<Id>),
    /// The device that it is for has refused it.
    DeadLetter,
}

impl Core {
    /// Handles any device request other than a put.
    pub(super) fn handle_device_request(
        &mut self,
        conn: ConnId,
        request: RequestId,
        frame: Frame,
        turn: &mut Turn,
    ) {
        let now = turn.mqe_now();
        let batch = &mut turn.batch;
        let out = &mut turn.area_effects;
        match frame {
            Frame::Hello(hello) => {
                let id = hello.device.into();
                let caller = Default::default();
                let login = DeviceLogin { request, id, hello, caller, join: None, order: None };
                self.handle_device_login(conn, login, turn);
            }
            Frame::Resume { stored, refused } => {
                self.area.set_time(now);
                self.area.resume(conn, request, &stored, &refused, batch, out);
            }
            Frame::Get { messages, bytes, wait_ms } => {
                self.area.get(now, conn, request, messages, bytes, wait_ms, batch, out);
            }
            Frame::Confirm(uids) => self.area.confirm(now, conn, request, &uids, batch, out),
            Frame::Reject { uid, reason } => self.area.reject(conn, request, uid, reason, batch, out),
            Frame::Release(uid) => self.area.release(now, conn, request, uid, batch, out),
            Frame::Defer { uid, delay_ms } => {
                self.area.defer(now, conn, request, (uid, delay_ms), batch, out);
            }
            // The connection's state machine handles PING, passes puts to the exits, and refuses frames that
            // only a gateway may send.
            _ => {}
        }
    }

    /// Applies puts that have run through the exits, in sequence order. After one gets BUSY, so do all later
    /// ones, to preserve their order (exactly-once.md#device-to-mq). From an outdated one on, the connection submits them again.
    pub(super) fn apply_device_puts(&mut self, conn: ConnId, puts: Vec<DevicePut>, turn: &mut Turn) {
        let mut retry_ms = None;
        for put in puts {
            let request = put.request;
            let sequence = put.sequence;
            let exit_delay_ms = put.options.exits.retry_after.as_millis() as u32;
            let id = PutId { device: put.device, fingerprint: put.options.fingerprint };
            if retry_ms.is_none() {
                if self.is_put_outdated(&put, turn) {
                    return;
                }
                if self.apply_device_put(conn, id, put, turn) {
                    self.blocked_puts.finish(id, &mut turn.batch);
                } else {
                    retry_ms = Some(busy_retry_ms(conn) + exit_delay_ms);
                }
            }
            if let Some(retry_ms) = retry_ms {
                self.area.put_busy(conn, request, sequence, retry_ms, &mut turn.area_effects);
            }
        }
    }

    fn is_put_outdated(&self, put: &DevicePut, turn: &Turn) -> bool {
        !self.exit_state.is_current(put.options.exits.state.as_deref(), None, turn.now.wall_ms)
    }

    /// Applies one put. Returns `false`, without responding, if it was refused temporarily and is still undecided.
    fn apply_device_put(&mut self, conn: ConnId, id: PutId, put: DevicePut, turn: &mut Turn) -> bool {
        let DevicePut { request, sequence, device, mut body, mut options } = put;
        self.blocked_puts.apply_mark(id, &mut body, &mut options);
        let to = body.as_ref().ok().map(|body| QueueAddress { queue: body.queue, q_mgr: body.q_mgr });
        let can_wait = !options.is_set_aside;
        let mut written = self.write_or_dead_letter(device, body, &mut options, can_wait, turn);
        // For a dead letter, the outcome is that of the dead-letter queue.
        if written.dead_letter_reason.is_none()
            && let Some(to) = to
        {
            let refusals = &mut self.inspector.refusals;
            match written.outcome {
                Err(reason) => {
                    refusals.record_put(device, options.exits.refused_emitted.unwrap_or(to), Some(reason));
                }
                Ok(_) => {
                    refusals.record_put(device, to, None);
                    for &DevicePutBody { queue, q_mgr, .. } in &options.exits.emitted {
                        refusals.record_put(device, QueueAddress { queue, q_mgr }, None);
                    }
                    self.blocked_puts.record_accepted(device, to, turn.now.wall_ms);
                }
            }
        }
        let entry = match written.outcome {
            Ok(entry) => entry,
            Err(reason) => {
                self.discard_put(&written, turn);
                if RefusedBy::Gateway(reason).is_temporary() {
                    let refused = options
                        .refused_body
                        .map(|body| QueueAddress { queue: body.queue, q_mgr: body.q_mgr });
                    if let (Some(to), None) = (to.or(refused), written.dead_letter_reason) {
                        let by_exit = options.exits.explanation.filter(|_| !options.exits.is_behind_held);
                        self.blocked_puts.record(id, to, reason, by_exit, turn.now.wall_ms);
                    }
                    return false;
                }
                self.record_refused_put(device, RefusedAction::Put, &written, reason);
                self.area.put_refused(
                    conn,
                    request,
                    sequence,
                    reason,
                    &mut turn.batch,
                    &mut turn.area_effects,
                );
                if options.close_on_refusal {
                    // Close the session, because the device will repeat this put forever, and would also
                    // repeat any later put that was accepted.
                    self.area.closed_because(conn, DisconnectReason::Error);
                }
                return true;
            }
        };
        let decided = match entry {
            Some(entry) => self.area.put_in_unit_with_entry(conn, sequence, entry, &mut written.commit),
            None => self.area.put_in_unit(conn, sequence, &mut written.commit),
        };
        let outcome = match decided {
            Ok(()) => {
                self.area.remember_put(
                    conn,
                    options.packet_id_claim,
                    options.correlation,
                    &mut written.commit,
                );
                // The device may still be told of a refusal, after which it must be able to send the put again.
                let held = entry.and_then(|entry| self.exit_state.hold(written.unit, Holder::Entry(entry)));
                written.commit.changes.extend(held);
                self.commit_put(device, written, turn);
                if entry.is_some() {
                    self.area.put_waits(turn.mqe_now(), conn, request, sequence);
                    return true;
                }
                PutOutcome::Taken
            }
            Err(conflict) => {
                self.discard_put(&written, turn);
                let PutConflict::Seen(outcome) = conflict else { return true };
                outcome
            }
        };
        self.area.put_answer(conn, request, sequence, outcome, &turn.batch, &mut turn.area_effects);
        true
    }

    /// Writes a put in a new unit. If it is refused and may become a dead letter, writes that instead,
    /// unless the refusal is temporary and the put `can_wait`.
    fn write_or_dead_letter(
        &mut self,
        device: DeviceName,
        mut body: Result<DevicePutBody, Reason>,
        options: &mut DevicePutOptions,
        can_wait: bool,
        turn: &mut Turn,
    ) -> UncommittedPut {
        let mut unit = turn.batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let mut new_token = None;
        let mut dead_letter_reason = None;
        let mut msg_id = body.as_ref().map(|body| body.message.descriptor.msg_id).unwrap_or_default();
        let addressed = body.as_ref().ok().or(options.refused_body.as_deref());
        let to = addressed.map(|body| QueueAddress { queue: body.queue, q_mgr: body.q_mgr });
        let mut outcome = body.as_mut().map_err(|reason| *reason).and_then(|body| {
            self.add_sender_property(device, &mut body.message)?;
            if let Some((token, queue)) = body.token
                && self.tokens.add(token, device, queue, &mut commit)?
            {
                new_token = Some(token);
            }
            let before = (!options.exits.emitted.is_empty()).then(|| commit.changes.clone());
            let routed = self.route_with_emitted(
                device,
                body,
                &mut options.exits,
                &mut msg_id,
                (unit, &mut commit),
                turn,
            );
            if let (Err(_), Some(changes)) = (routed, before) {
                // Drop the messages that were accepted, because a dead letter would commit them.
                self.back_out_unit(unit, turn);
                unit = turn.batch.new_unit();
                commit = Commit { unit: Some(unit), changes, ..Commit::default() };
            }
            routed
        });
        if outcome.is_ok() {
            self.exit_state.stage(options.exits.state.as_deref(), unit, turn.now.wall_ms);
        }
        if let Err(reason) = outcome
            && options.dead_letter_on_refusal
            && !(can_wait && RefusedBy::Gateway(reason).is_temporary())
            && let Some(letter) = body.ok().or_else(|| options.refused_body.take().map(|body| *body))
        {
            dead_letter_reason = Some(reason);
            let dead_letter = self.dead_letter_for(device, letter, reason, options, turn);
            outcome = dead_letter
                .and_then(|dead_letter| self.put_dead_letter(dead_letter, None, &mut commit, turn))
                .map(|()| None);
        }
        UncommittedPut {
            unit,
            commit,
            msg_id,
            to,
            new_token,
            dead_letter_reason,
            is_discarded: options.exits.is_discarded,
            outcome,
        }
    }

    /// Routes a put, unless an exit discarded it, and then the messages that exits emitted for it.
    fn route_with_emitted(
        &mut self,
        device: DeviceName,
        body: &DevicePutBody,
        exits: &mut ExitEffects,
        msg_id: &mut MsgId,
        (unit, commit): (UnitId, &mut Commit),
        turn: &mut Turn,
    ) -> Result<Option<Id>, Reason> {
        let forwarded = match exits.is_discarded {
            true => Forwarded::Accepted(None),
            false => self.route_device_message(device, body, msg_id, unit, commit, turn)?,
        };
        let entry = match forwarded {
            Forwarded::Accepted(entry) => entry,
            Forwarded::DeadLetter => {
                exits.state = None;
                None
            }
        };
        for emitted in &mut exits.emitted {
            self.add_sender_property(device, &mut emitted.message)?;
            let routed =
                self.route_device_message(device, emitted, &mut MsgId::default(), unit, commit, turn);
            if let Err(reason) = routed {
                let to = QueueAddress { queue: emitted.queue, q_mgr: emitted.q_mgr };
                exits.refused_emitted = Some(to);
                exits
                    .explanation
                    .get_or_insert(format!("{reason} for the message that an exit emits to {to}"));
                return Err(reason);
            }
        }
        Ok(entry)
    }

    fn commit_put(&mut self, device: DeviceName, mut written: UncommittedPut, turn: &mut Turn) {
        match written.dead_letter_reason {
            Some(reason) => {
                self.record_refused_put(device, RefusedAction::DeadLetteredPut, &written, reason);
            }
            None => {
                self.note_put(&device, &written, None);
                if written.is_discarded {
                    self.area.note_discarded(&device, &written.msg_id);
                }
            }
        }
        if written.dead_letter_reason == Some(Reason::NOT_AUTHORIZED) {
            self.area.count_puts(&device, Counter::PutNotAuthorized, 1, &mut written.commit);
        }
        self.commit_unit(written.commit, turn);
    }

    fn discard_put(&mut self, written: &UncommittedPut, turn: &mut Turn) {
        written.new_token.iter().for_each(|token| self.tokens.remove(token));
        self.back_out_unit(written.unit, turn);
    }

    /// Adds the device's id to its message if its class asks for that, replacing any value that the device
    /// has set.
    fn add_sender_property(&self, device: DeviceName, message: &mut DeviceMessage) -> Result<(), Reason> {
        if self.rules(&device).sender_property { self.set_sender_property(device, message) } else { Ok(()) }
    }

    fn set_sender_property(&self, device: DeviceName, message: &mut DeviceMessage) -> Result<(), Reason> {
        let id = self.area.id_of(&device).unwrap_or(device.into());
        // Clear the original headers, which would be forwarded instead of the updated properties.
        message.headers = None;
        message
            .properties
            .set(SENDER_PROPERTY, Value::Unicode(id.to_string()))
            .map_err(|_| Reason::PROPERTIES_TOO_BIG)
    }

    /// Returns the dead letter for a put that was refused with `reason`.
    fn dead_letter_for(
        &self,
        device: DeviceName,
        body: DevicePutBody,
        reason: Reason,
        options: &DevicePutOptions,
        turn: &Turn,
    ) -> Result<DeadLetter, Reason> {
        let forbidden_action =
            if body.queue.is_blank() { None } else { self.forbidden_action(device, &body) };
        let is_forbidden = reason == Reason::NOT_AUTHORIZED || forbidden_action.is_some();
        if is_forbidden && options.no_dead_letter_if_forbidden {
            return Err(Reason::NOT_AUTHORIZED);
        }
        let DevicePutBody { mut queue, mut q_mgr, mut message, .. } = body;
        if is_forbidden && !queue.is_blank() {
            // Neither a re-drive nor a report may reach a queue that the device cannot put to.
            let destination = Value::Unicode(QueueAddress { queue, q_mgr }.to_string());
            message
                .properties
                .set(DESTINATION_PROPERTY, destination)
                .map_err(|_| Reason::PROPERTIES_TOO_BIG)?;
            let md = &mut message.descriptor;
            queue = QName::BLANK;
            md.reply_to_q = QName::BLANK;
            md.report = ReportOptions::default();
            q_mgr = QMgrName::BLANK;
            md.reply_to_q_mgr = QMgrName::BLANK;
            md.msg_type = MsgType::DATAGRAM;
        }
        if options.is_set_aside {
            message.descriptor.report.remove(ReportOptions::DISCARD_MSG);
        }
        // Nothing else in a letter without a destination identifies the device.
        if queue.is_blank() {
            self.set_sender_property(device, &mut message)?;
        } else {
            self.add_sender_property(device, &mut message)?;
        }
        let explanation = forbidden_action.map(|action| format!("device {device} may not {action}"));
        let q_mgr = self.q_mgr_for_letter(q_mgr, !queue.is_blank());
        let (md, body) = to_mq_even_if_expired(&message, turn.now.wall_ms);
        Ok(DeadLetter {
            reason,
            queue,
            q_mgr,
            md,
            body,
            file: message.file,
            explanation: options.exits.explanation.clone().or(explanation),
        })
    }

    /// Records a refused put for the log, `trace` and `devices show`.
    fn record_refused_put(
        &mut self,
        device: DeviceName,
        action: RefusedAction,
        put: &UncommittedPut,
        reason: Reason,
    ) {
        tracing::info!(%device, %reason, "device put refused");
        self.note_put(&device, put, Some(reason));
        self.inspector.refusals.record(device, action, &reason.to_string());
    }

    fn note_put(&mut self, device: &DeviceName, put: &UncommittedPut, refusal: Option<Reason>) {
        let to = put.to.filter(|to| !to.queue.is_blank()).map(|to| to.to_string()).unwrap_or_default();
        self.area.note_put_to(device, (&put.msg_id, &to), refusal);
    }

    /// Authorises a device's message, and forwards it or sends it to the hub.
    ///
    /// Sets `msg_id` if the queue manager
    /// generates one.
    fn route_device_message(
        &mut self,
        device: DeviceName,
        body: &DevicePutBody,
        msg_id: &mut MsgId,
        unit: UnitId,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<Forwarded, Reason> {
        if is_result_queue(&body.queue) {
            let result = DeviceResult::parse(&body.message.payload).map_err(|_| Reason::FORMAT_ERROR)?;
            let subject = MsgId(body.message.descriptor.correl_id.0);
            return self
                .area
                .accept_result(&device, (subject, result), unit)
                .map(|()| Forwarded::Accepted(None))
                .map_err(|error| error.reason());
        }
        let rights = self.authorise_put(device, body)?;
        if self.sharding.is_some() {
            return self.send_put((device, rights), body, unit, turn).map(Forwarded::Accepted);
        }
        let is_to_device =
            DeviceName::try_from(body.q_mgr).is_ok_and(|target| self.area.device(&target).is_some());
        self.forward_device_message((device, rights), (body, is_to_device), msg_id, (unit, commit), turn)
    }

    /// Forwards a device's message to another device, an outbox or the embedded queue manager. `is_to_device` is whether a
    /// device has the name of its queue manager.
    pub(super) fn forward_device_message(
        &mut self,
        (device, rights): (DeviceName, Rights),
        (body, is_to_device): (&DevicePutBody, bool),
        msg_id: &mut MsgId,
        (unit, commit): (UnitId, &mut Commit),
        turn: &mut Turn,
    ) -> Result<Forwarded, Reason> {
        let DevicePutBody { queue, q_mgr, ref message, .. } = *body;
        // A device that has the name of this queue manager, a source's queue manager or the gateway must not
        // receive their messages.
        let is_gateway = self.context.names.contains(&q_mgr);
        let is_local = q_mgr == self.queue_manager.name() || is_gateway;
        let is_named = !q_mgr.is_blank() && !is_local;
        if !is_gateway && let Some(source) = self.source_for(&q_mgr) {
            return self
                .put_into_outbox(&source, &device, QMgrName::BLANK, message.clone(), unit, turn)
                .map(Forwarded::Accepted);
        }
        let target = is_named.then(|| DeviceName::try_from(q_mgr).ok()).flatten();
        if let Some(target) = target.filter(|_| is_to_device) {
            return self.put_to_device((device, &target), message, unit, commit, turn);
        }
        let default = if is_local { None } else { self.context.default_source.clone() };
        let is_device = target.is_some_and(|target| self.may_enrol_anywhere(&target));
        if !q_mgr.is_blank() && !is_gateway && !is_device && self.is_ambiguous(&q_mgr, default.as_deref()) {
            tracing::warn!(%device, %q_mgr, "put deferred until the queue manager name can be matched to a source");
            return Err(Reason::Q_MGR_QUIESCING);
        }
        if let Some(source) = default {
            // An unknown name that may enrol is treated as a device. MQ resolves any other name.
            if is_device && let Some(target) = target {
                return self.put_to_device((device, &target), message, unit, commit, turn);
            }
            return self
                .put_into_outbox(&source, &device, q_mgr, message.clone(), unit, turn)
                .map(Forwarded::Accepted);
        }
        let is_local = !is_named;
        message.check_properties_for_mq()?;
        let Some((md, payload)) = message.to_mq_with_properties(turn.now.wall_ms) else {
            // The message expired in transit, so accept it without a put.
            return Ok(Forwarded::Accepted(None));
        };
        let putter = PutIdentity {
            // Use the authenticated name, never one that the device supplied.
            user: Chars::truncated(device.as_str()),
            appl_name: ApplName::truncated(device.as_str()),
            appl_type: ApplType::USER,
            rights,
            context: PutContext::Default,
        };
        let put = TransactionalPut { queue, q_mgr, md, body: payload };
        let now = turn.qmgr_now();
        let file = message.file.clone();
        let batch = &mut turn.batch;
        match self.queue_manager.put_in_unit_with_file(now, &putter, put, file, commit, batch) {
            Ok(put) => {
                *msg_id = put.md.msg_id;
                Ok(Forwarded::Accepted(None))
            }
            // The name is not a known queue manager, but may be a device that is not enrolled yet.
            Err(Reason::UNKNOWN_REMOTE_Q_MGR) if !is_local => match DeviceName::try_from(q_mgr) {
                Ok(target) if is_device || self.sharding.is_none() => {
                    self.put_to_device((device, &target), message, unit, commit, turn)
                }
                _ => Err(Reason::UNKNOWN_REMOTE_Q_MGR),
            },
            Err(Reason::NOT_AUTHORIZED) => {
                let user = self.rules(&device).user;
                Err(self.not_authorized(device, format!("put to {queue}: user {user} is not authorised")))
            }
            Err(reason) => Err(reason),
        }
    }

    fn put_to_device(
        &mut self,
        (sender, target): (DeviceName, &DeviceName),
        message: &DeviceMessage,
        unit: UnitId,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<Forwarded, Reason> {
        match self.accept((*target, message), None, Sender::Device(sender), unit, turn) {
            Ok(None) => Ok(Forwarded::Accepted(None)),
            Ok(Some((kind, md, data))) => {
                self.put_report(Some(target), message.origin_qmgr, kind, (&md, &data), commit, turn)?;
                Ok(Forwarded::Accepted(None))
            }
            Err(error) if is_recipients_fault(&error) => {
                let dead_letter = DeadLetter::of_message(
                    message,
                    message.address(target),
                    error.reason(),
                    turn.now.wall_ms,
                );
                self.put_dead_letter(dead_letter, super::reporter(target), commit, turn)?;
                Ok(Forwarded::DeadLetter)
            }
            // The device is unknown only until the enrolment rate limit admits it.
            Err(EnqueueError::UnknownDevice { .. }) if self.area.may_enrol(target) => {
                Err(Reason::Q_SPACE_NOT_AVAILABLE)
            }
            // The unit has only this put, and the messages that exits emitted for it.
            Err(full @ (EnqueueError::AllFull { .. } | EnqueueError::TooMany { .. })) => {
                let needed = self.area.unit_usage(unit).with_message(message);
                Err(self.area.total_limits().check(needed).err().unwrap_or(full).reason())
            }
            Err(undelivered) => Err(undelivered.reason()),
        }
    }

    /// Backs out a unit that will not be committed.
    pub(super) fn back_out_unit(&mut self, unit: UnitId, turn: &mut Turn) {
        self.queue_manager.unit_dropped(unit, &mut turn.batch);
        let written = self.forget_unit(unit);
        if !written.is_empty() {
            turn.batch.back_out(unit, written);
        }
    }

    /// Drops what a unit has for devices, outboxes and members. Returns the deletions for the records that it wrote.
    pub(super) fn forget_unit(&mut self, unit: UnitId) -> Vec<Deletion> {
        self.sharding.iter_mut().for_each(|sharding| sharding.on_unit_ended(unit, false));
        self.exit_state.forget_unit(unit);
        let mut written = self.area.on_rollback(unit);
        written.extend(self.outbox.unit_dropped(unit));
        written
    }

    /// Spawns a job that reads a permanently rejected message and returns it to the core as a command.
    pub(super) fn read_rejected_message(&self, device: DeviceName, uid: Uid, body: BodyRef, reason: Reason) {
        let sender = self.sender();
        let bodies = self.context.bodies.clone();
        self.context.tasks.spawn_job("reader of a rejected message", async move {
            let _permit = bodies.acquire_for(&body).await;
            match super::read(body).await {
                Ok(record) => {
                    let rejected = Box::new(RejectedMessage { device, uid, reason, record });
                    // If the service is stopping, the device repeats the rejection when it reconnects.
                    let _ = sender
                        .send(Lane::Completion, Command::Device(DeviceCommand::Rejected { rejected }))
                        .await;
                }
                Err(error) => tracing::error!(%device, %uid, %error, "cannot read a rejected message"),
            }
        });
    }

    /// Dead-letters a rejected message and deletes it from the device's queue, in one unit.
    pub(super) fn dead_letter_rejected(&mut self, rejected: RejectedMessage, turn: &mut Turn) {
        let RejectedMessage { device, uid, reason, record } = rejected;
        let Record { envelope, body, file, .. } = record;
        let message = match DeviceMessage::from_envelope(&envelope, body) {
            Ok(message) => message.with_file(file),
            Err(error) => {
                tracing::error!(%device, %uid, %error, "cannot read a rejected message");
                return;
            }
        };
        let unit = turn.batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let dead_letter =
            DeadLetter::of_message(&message, message.address(&device), reason, turn.now.wall_ms);
        if let Err(reason) =
            self.dead_letter_to_origin(Some(&device), message.origin_qmgr, dead_letter, &mut commit, turn)
        {
            // The message stays in doubt, and this is retried when the device repeats the rejection.
            tracing::warn!(%device, %uid, %reason, "the dead-letter queue refused a rejected message");
            return self.back_out_unit(unit, turn);
        }
        if self.area.finish_reject(&device, uid, &mut commit, &turn.batch, &mut turn.area_effects) {
            self.commit_unit(commit, turn);
        } else {
            self.back_out_unit(unit, turn);
        }
    }
}

/// Returns whether a refusal is due to the device that a message is for. Another device's message then becomes a dead
/// letter, as one from MQ does, so that a full device that never connects cannot block the sender.
pub(super) fn is_recipients_fault(error: &EnqueueError) -> bool {
    matches!(
        error,
        EnqueueError::Full { .. } | EnqueueError::ClassFull { .. } | EnqueueError::Disabled { .. }
    )
}

/// Returns the retry delay after BUSY. It varies from one to two seconds, so that devices do not all retry at
/// once.
fn busy_retry_ms(conn: ConnId) -> u32 {
    1_000 + (conn.0 % 1_000) as u32
}
