//! Handles device commands: requests for messages, puts to the queue manager or another device, and
//! rejections.

pub(super) mod hosted;
pub(super) mod moving;
pub(super) mod registry;
pub(super) mod rights;

use mq_wire::{ApplName, ApplType, Chars, MsgId, QMgrName, QName, Reason};
use mqe::area::{Accepted, PutGone, Undelivered};
use mqe::frame::{FRAME_BYTES_MAX, Frame, PutOutcome};
use mqe::{ConnId, DeviceMessage, DeviceName, RequestId, Uid};
use qmgr::{PutContext, Putter, Rights, UnitPut};
use store::{BodyRef, Commit, Id, Record, UnitId};

use super::command::{Command, DeadLetter, DeviceLogin, DevicePut, DevicePutBody, RejectedMessage};
use super::lanes::Lane;
use super::turn::{Core, Turn};

impl Core {
    /// A request of a device, all but its puts.
    pub(super) fn device_request(&mut self, conn: ConnId, request: RequestId, frame: Frame, turn: &mut Turn) {
        let now = turn.mqe_now();
        let (batch, out) = (&mut turn.batch, &mut turn.area);
        match frame {
            Frame::Hello(hello) => {
                let (id, caller) = (hello.device.into(), Default::default());
                self.device_hello(conn, DeviceLogin { request, id, hello, caller, join: None }, turn);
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
            // The machine answers PING, gives puts to the exits, and refuses what only a gateway may send.
            _ => {}
        }
    }

    /// Puts that came through the exits, in the order of their sequences. One that finds no room holds all behind it
    /// (exactly-once.md#device-to-mq; else the order is broken).
    pub(super) fn device_puts(&mut self, conn: ConnId, puts: Vec<DevicePut>, turn: &mut Turn) {
        let mut held = false;
        for put in puts {
            if held {
                self.area.put_busy(conn, put.request, put.sequence, busy_retry_ms(conn), &mut turn.area);
            } else {
                held = !self.device_put(conn, put, turn);
            }
        }
    }

    /// Decides a put; false if it found no room and nothing was decided.
    fn device_put(&mut self, conn: ConnId, put: DevicePut, turn: &mut Turn) -> bool {
        let DevicePut { request, sequence, device, body, terms } = put;
        let unit = turn.batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let mut new_token = None;
        let mut msg_id = body.as_ref().map(|body| body.message.descriptor.msg_id).unwrap_or_default();
        let mut written = body.and_then(|body| {
            self.write_put(device, body, (&mut msg_id, &mut new_token), (unit, &mut commit), turn)
        });
        let (can_refuse, mut lettered) = (terms.letter.is_none(), None);
        if let (Err(reason), Some(letter)) = (written, terms.letter)
            && !is_temporary(reason)
            && reason != Reason::NOT_AUTHORIZED
        {
            lettered = Some(reason);
            written = self.dead_letter_instead(device, *letter, reason, &mut commit, turn).map(|()| None);
        }
        let entry = match written {
            Ok(entry) => entry,
            Err(reason) => {
                new_token.iter().for_each(|token| self.tokens.forget(token));
                self.drop_unit(unit, turn);
                if is_temporary(reason) {
                    self.area.put_busy(conn, request, sequence, busy_retry_ms(conn), &mut turn.area);
                    return false;
                }
                self.note_refused_put(device, "a put", &msg_id, reason);
                self.area.put_refused(conn, request, sequence, reason, &mut turn.batch, &mut turn.area);
                if !can_refuse {
                    // The device will repeat this put for ever, and with it any later one that was taken.
                    self.area.closed(conn);
                }
                return true;
            }
        };
        let decided = match entry {
            Some(entry) => self.area.put_in_unit_with_entry(conn, sequence, entry, &mut commit),
            None => self.area.put_in_unit(conn, sequence, &mut commit),
        };
        if decided.is_ok() {
            self.area.remember_put(conn, terms.claim, terms.correlation, &mut commit);
            match lettered {
                Some(reason) => {
                    self.note_refused_put(device, "a put, which is now a dead letter,", &msg_id, reason);
                }
                None => self.area.note_put(&device, &msg_id, None),
            }
        }
        match decided {
            Ok(()) if entry.is_some() => {
                self.make_real(commit, turn);
                self.area.put_waits(turn.mqe_now(), conn, request, sequence);
            }
            Ok(()) => {
                self.make_real(commit, turn);
                let (batch, out) = (&turn.batch, &mut turn.area);
                self.area.put_answer(conn, request, sequence, PutOutcome::Taken, batch, out);
            }
            Err(gone) => {
                new_token.iter().for_each(|token| self.tokens.forget(token));
                self.drop_unit(unit, turn);
                if let PutGone::Seen(outcome) = gone {
                    let (batch, out) = (&turn.batch, &mut turn.area);
                    self.area.put_answer(conn, request, sequence, outcome, batch, out);
                }
            }
        }
        true
    }

    /// Writes a put and its reply token in a unit. Sets `new_token` if the token must be forgotten with the unit.
    fn write_put(
        &mut self,
        device: DeviceName,
        body: DevicePutBody,
        (msg_id, new_token): (&mut MsgId, &mut Option<QName>),
        (unit, commit): (UnitId, &mut Commit),
        turn: &mut Turn,
    ) -> Result<Option<Id>, Reason> {
        if let Some((token, queue)) = body.token
            && self.tokens.add(token, device, queue, commit)?
        {
            *new_token = Some(token);
        }
        self.device_message(device, body, msg_id, (unit, commit), turn)
    }

    /// Writes the dead letter for a put that was refused with `reason`.
    fn dead_letter_instead(
        &mut self,
        device: DeviceName,
        body: DevicePutBody,
        reason: Reason,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        // An administrator may send it on from the dead-letter queue.
        self.authorise_put(device, &body)?;
        let DevicePutBody { queue, q_mgr, message, .. } = body;
        let q_mgr = if q_mgr.is_blank() { self.queue_manager.name() } else { q_mgr };
        let left = message.to_mq(turn.now.wall_ms).unwrap_or_else(|| message.descriptor.clone());
        let (md, body) = message.joined(left);
        self.put_dead_letter(DeadLetter { reason, queue, q_mgr, md, body, file: message.file }, commit, turn)
    }

    /// Tells the log, `trace` and `devices show`.
    fn note_refused_put(&mut self, device: DeviceName, what: &'static str, msg_id: &MsgId, reason: Reason) {
        tracing::info!(%device, %reason, "device put refused");
        self.area.note_put(&device, msg_id, Some(reason));
        self.inspector.refusals.note_of(device, what, &reason.to_string());
    }

    /// Where a device's message goes: another device of this gateway, or wherever name resolution says. Gives the entry of
    /// an outbox for whose end the answer waits, if it does. Sets `msg_id` if the queue manager generates one.
    fn device_message(
        &mut self,
        device: DeviceName,
        body: DevicePutBody,
        msg_id: &mut MsgId,
        (unit, commit): (UnitId, &mut Commit),
        turn: &mut Turn,
    ) -> Result<Option<Id>, Reason> {
        let user = self.authorise_put(device, &body)?;
        let DevicePutBody { queue, q_mgr, message, .. } = body;
        // A device that bears the name of this queue manager, of a source's or of the gateway takes none of their messages.
        let is_gateway = self.wiring.names.contains(&q_mgr);
        let is_ours = q_mgr == self.queue_manager.name() || is_gateway;
        let is_named = !q_mgr.is_blank() && !is_ours;
        if let Some(source) = self.source_of(&q_mgr).filter(|_| !is_gateway) {
            message.check_properties_for_mq()?;
            return self.put_into_outbox(&source, &device, QMgrName::BLANK, message, unit, turn);
        }
        let other = DeviceName::try_from(q_mgr).ok().filter(|_| is_named);
        if let Some(other) = other.filter(|other| self.area.device(other).is_some()) {
            return self.give_to_device(&other, message, unit, commit, turn).map(|()| None);
        }
        let default = self.wiring.device_puts.clone().filter(|_| !is_ours);
        let is_device = other.is_some_and(|other| self.area.may_enrol(&other));
        if !q_mgr.is_blank() && !is_gateway && !is_device && self.is_ambiguous(&q_mgr, default.as_deref()) {
            tracing::warn!(%device, %q_mgr, "put deferred until the queue manager name can be matched to a source");
            return Err(Reason::Q_MGR_QUIESCING);
        }
        if let Some(source) = default {
            // A device that has not been heard of may be one by its name; any other name is MQ's to know.
            if let Some(other) = other.filter(|_| is_device) {
                return self.give_to_device(&other, message, unit, commit, turn).map(|()| None);
            }
            message.check_properties_for_mq()?;
            return self.put_into_outbox(&source, &device, q_mgr, message, unit, turn);
        }
        let is_ours = !is_named;
        message.check_properties_for_mq()?;
        let Some((md, payload)) = message.to_mq_with_properties(turn.now.wall_ms) else {
            // Expired on its way: taken, and nothing to put.
            return Ok(None);
        };
        let putter = Putter {
            // The authenticated name, never the device's word.
            user: Chars::cut(&device.to_string()),
            appl_name: ApplName::cut(&device.to_string()),
            appl_type: ApplType::USER,
            rights: Rights::DeviceAs(user),
            context: PutContext::Default,
        };
        let put = UnitPut { queue, q_mgr, md, body: payload };
        let (now, file) = (turn.qmgr_now(), message.file.clone());
        let batch = &mut turn.batch;
        match self.queue_manager.put_in_unit_with_file(now, &putter, put, file, commit, batch) {
            Ok(put) => {
                *msg_id = put.md.msg_id;
                Ok(None)
            }
            // Not a queue manager that MQ knows: perhaps a device that has not been heard of.
            Err(Reason::UNKNOWN_REMOTE_Q_MGR) if !is_ours => match DeviceName::try_from(q_mgr) {
                Ok(other) => self.give_to_device(&other, message, unit, commit, turn).map(|()| None),
                Err(_) => Err(Reason::UNKNOWN_REMOTE_Q_MGR),
            },
            Err(Reason::NOT_AUTHORIZED) => {
                Err(self.not_authorized(device, format!("put to {queue}: user {user} is not authorised")))
            }
            Err(reason) => Err(reason),
        }
    }

    fn give_to_device(
        &mut self,
        other: &DeviceName,
        message: DeviceMessage,
        unit: UnitId,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        match self.area.accept(turn.mqe_now(), other, &message, unit, &mut turn.batch) {
            Ok(Accepted::Stored(_) | Accepted::Expired) => Ok(()),
            // A full device that never comes must not hold up the one that puts: as with messages from MQ.
            Err(
                undelivered @ (Undelivered::Full { .. }
                | Undelivered::ClassFull { .. }
                | Undelivered::Disabled { .. }),
            ) => {
                let (queue, q_mgr) = message.address(other);
                let left = message.to_mq(turn.now.wall_ms).unwrap_or_else(|| message.descriptor.clone());
                let (md, body) = message.joined(left);
                let dead =
                    DeadLetter { reason: undelivered.reason(), queue, q_mgr, md, body, file: message.file };
                self.put_dead_letter(dead, commit, turn)
            }
            // Unknown only until the enrolment rate allows it.
            Err(Undelivered::UnknownDevice { .. }) if self.area.may_enrol(other) => {
                Err(Reason::Q_SPACE_NOT_AVAILABLE)
            }
            Err(undelivered) => Err(undelivered.reason()),
        }
    }

    /// The end of a unit that shall not become real.
    pub(super) fn drop_unit(&mut self, unit: UnitId, turn: &mut Turn) {
        self.queue_manager.unit_dropped(unit, &mut turn.batch);
        let mut written = self.area.unit_dropped(unit);
        written.extend(self.outbox.unit_dropped(unit));
        if !written.is_empty() {
            turn.batch.back_out(unit, written);
        }
    }

    /// A device refused a message for good: it is read outside of the core, and comes back as a command.
    pub(super) fn dead_letter_later(&self, device: DeviceName, uid: Uid, body: BodyRef, reason: Reason) {
        let (sender, bodies) = (self.sender(), self.wiring.bodies.clone());
        self.wiring.tasks.spawn_job("reader of a rejected message", async move {
            let _share = bodies.share(FRAME_BYTES_MAX).await;
            match super::read(body).await {
                Ok(record) => {
                    let rejected = Box::new(RejectedMessage { device, uid, reason, record });
                    // If the service stops the device says its refusal again when it comes back.
                    let _ = sender.send(Lane::Complete, Command::Rejected { rejected }).await;
                }
                Err(error) => tracing::error!(%device, %uid, %error, "cannot read a rejected message"),
            }
        });
    }

    /// The message that a device refused goes to the dead-letter queue, and ends there, in one unit.
    pub(super) fn rejected(&mut self, rejected: RejectedMessage, turn: &mut Turn) {
        let RejectedMessage { device, uid, reason, record } = rejected;
        let Record { envelope, body, file, .. } = record;
        let message = match DeviceMessage::from_envelope(&envelope, body) {
            Ok(message) => message,
            Err(error) => {
                tracing::error!(%device, %uid, %error, "cannot read a rejected message");
                return;
            }
        };
        let unit = turn.batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let (queue, q_mgr) = message.address(&device);
        // An expired one is dead-lettered all the same: the device has spoken.
        let left = message.to_mq(turn.now.wall_ms).unwrap_or_else(|| message.descriptor.clone());
        let (md, body) = message.joined(left);
        let dead = DeadLetter { reason, queue, q_mgr, md, body, file };
        if let Err(reason) = self.dead_letter_of(&device, message.origin_qmgr, dead, &mut commit, turn) {
            // It stays in doubt: the device repeats its refusal, and finds a dead-letter queue then, or not.
            tracing::warn!(%device, %uid, %reason, "the dead-letter queue refused a rejected message");
            return self.drop_unit(unit, turn);
        }
        if self.area.finish_reject(&device, uid, &mut commit, &turn.batch, &mut turn.area) {
            self.make_real(commit, turn);
        } else {
            self.drop_unit(unit, turn);
        }
    }
}

/// Whether the same put may be taken later: then the device keeps it, and order behind it (exactly-once.md#device-to-mq).
pub(super) fn is_temporary(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::Q_FULL
            | Reason::PUT_INHIBITED
            | Reason::Q_SPACE_NOT_AVAILABLE
            | Reason::STORAGE_NOT_AVAILABLE
            | Reason::MEDIUM_FULL
            | Reason::Q_MGR_QUIESCING
    )
}

/// After how long a device repeats a put that found no room: one to two seconds, so that not all come at once.
fn busy_retry_ms(conn: ConnId) -> u32 {
    1_000 + (conn.0 % 1_000) as u32
}
