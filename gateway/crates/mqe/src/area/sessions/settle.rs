//! A device's reports on the messages that it was sent: confirm, reject and release (exactly-once.md#gateway-to-device).

use mq_wire::Reason;
use store::{Batch, Commit};

use super::Exchange;
use crate::area::common::{AreaEffect, DeviceNumber};
use crate::area::messages::{Counter, Outcome, Transaction};
use crate::frame::{Frame, RejectOutcome};
use crate::{ConnId, Now, RequestId, Uid};

impl Exchange<'_> {
    pub(crate) fn confirm(
        &mut self,
        now: Now,
        (conn, request): (ConnId, RequestId),
        uids: &[Uid],
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let Some(number) = self.require_resumed(conn, request, out) else { return };
        let mut tx = Transaction::for_device(number);
        let ended = uids.iter().map(|uid| u32::from(self.confirm_one(number, *uid, &mut tx))).sum();
        self.messages.commit(tx, batch);
        self.respond(number, (conn, request), Frame::Confirmed { ended }, out);
        // The confirms may have freed capacity for a waiting GET.
        self.serve_waiting_get(number, now, batch, out);
        self.set_timer(number);
    }

    pub(crate) fn reject(
        &mut self,
        (conn, request): (ConnId, RequestId),
        uid: Uid,
        reason: Reason,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let Some(number) = self.require_resumed(conn, request, out) else { return };
        let mut tx = Transaction::for_device(number);
        let has_begun = self.begin_reject(number, uid, reason, &mut tx, out);
        self.messages.commit(tx, batch);
        if !has_begun {
            self.respond(number, (conn, request), Frame::Rejected(uid, RejectOutcome::Gone), out);
        }
        self.set_timer(number);
    }

    pub(crate) fn finish_reject(
        &mut self,
        number: DeviceNumber,
        uid: Uid,
        commit: &mut Commit,
        batch: &Batch,
        out: &mut Vec<AreaEffect>,
    ) -> bool {
        let Some(reason) = self.messages.mailbox(number).doubt(uid.id).and_then(|doubt| doubt.reject_reason)
        else {
            return false;
        };
        let mut tx = Transaction::continuing(commit);
        self.messages.finish_id(&self.registry[number], uid.id, Outcome::Rejected(reason), &mut tx);
        *commit = self.messages.save(tx, Some(batch.position()));
        for link in self.sessions.links(number).filter(|link| link.resumed) {
            let frame = Frame::Rejected(self.moves.device_uid(number, uid), RejectOutcome::DeadLettered);
            self.respond(number, (link.conn, RequestId(0)), frame, out);
        }
        // The timer serves a GET that waits for the freed capacity, once the commit is in the batch.
        self.set_timer(number);
        true
    }

    /// Handles RELEASE, and with a delay, DEFER.
    pub(crate) fn release(
        &mut self,
        now: Now,
        (conn, request): (ConnId, RequestId),
        (uid, delay_ms): (Uid, Option<u32>),
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let Some(number) = self.require_resumed(conn, request, out) else { return };
        let mut tx = Transaction::for_device(number);
        self.release_one(number, uid, delay_ms, &mut tx);
        self.messages.commit(tx, batch);
        self.respond(number, (conn, request), Frame::Released(uid), out);
        self.serve_waiting_get(number, now, batch, out);
    }

    /// Returns whether the message existed.
    pub(super) fn confirm_one(&mut self, number: DeviceNumber, uid: Uid, tx: &mut Transaction) -> bool {
        self.check_store(number, uid, tx) && self.messages.confirm(&self.registry[number], uid.id, tx)
    }

    pub(super) fn release_one(
        &mut self,
        number: DeviceNumber,
        uid: Uid,
        delay_ms: Option<u32>,
        tx: &mut Transaction,
    ) {
        if let Some(delay_ms) = delay_ms {
            self.messages.delay(number, uid, delay_ms);
        }
        if self.check_store(number, uid, tx) {
            let is_hosted = self.sessions.links(number).all(|link| link.protocol.is_some());
            self.messages.release(&self.registry[number], uid.id, is_hosted, tx, self.notices);
        }
    }

    /// Requests the dead letter for a rejected message. Returns `false` if it no longer exists or was never sent.
    pub(super) fn begin_reject(
        &mut self,
        number: DeviceNumber,
        uid: Uid,
        reason: Reason,
        tx: &mut Transaction,
        out: &mut Vec<AreaEffect>,
    ) -> bool {
        if !self.check_store(number, uid, tx) {
            return false;
        }
        let device = &self.registry[number];
        // Request the dead letter even for a repeated rejection, because the first attempt may have
        // failed. If it succeeded, the second finds the message gone.
        let place = self.messages.reject(device, uid.id, reason, tx);
        out.extend(place.map(|place| AreaEffect::DeadLetter { device: device.name, uid, place, reason }));
        place.is_some()
    }

    /// Returns whether a uid refers to a message of this store. Any other is counted, but deletes nothing
    /// (exactly-once.md#general-rules).
    fn check_store(&mut self, number: DeviceNumber, uid: Uid, tx: &mut Transaction) -> bool {
        let is_own = self.messages.is_own(uid);
        // A message that was completed at the device's previous gateway is expected to be absent, so it
        // is not counted.
        if !is_own && !self.moves.was_served_by(number, uid.store) {
            self.messages.count(number, Counter::Strange, 1, tx);
        }
        is_own
    }
}
