//! Settles messages: confirm, reject and release by the device, and forced removal by an operator
//! (exactly-once.md#gateway-to-device).

use crate::area::outcome::Outcome;
use mq_wire::Reason;
use store::{Batch, Commit, Id};

use super::counters::Counter;
use super::device::InDoubtMessage;
use super::history::TraceEventKind;
use super::queue::Entry;
use super::{Area, AreaEffect, OnboardError, keys};
use crate::frame::{Frame, RejectOutcome};
use crate::{ConnId, DeviceName, Now, RequestId, StoreIdentity, Uid};

impl Area {
    /// Handles CONFIRM: the device has stored these messages durably, so they are completed as delivered. A
    /// message that no longer exists is not an error.
    pub fn confirm(
        &mut self,
        now: Now,
        conn: ConnId,
        request: RequestId,
        uids: &[Uid],
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.now = now.instant;
        let Some(number) = self.require_resumed(conn, request, out) else { return };
        let mut commit = Commit::default();
        let ended = uids.iter().map(|uid| u32::from(self.complete_delivery(number, uid, &mut commit))).sum();
        let Some(device) = self.devices.get_mut(number) else { return };
        device.commit(commit, batch, &mut self.last_change);
        let needs = Some(device.last_change());
        out.push(AreaEffect::Frame { conn, needs, request, frame: Frame::Confirmed { ended } });
        // The confirms may have freed capacity for a waiting GET.
        self.serve_waiting_get(number, now, batch, out);
        self.set_timer(number);
    }

    /// Handles REJECT: the device can never accept the message. It stays in doubt until
    /// [`Area::finish_reject`].
    pub fn reject(
        &mut self,
        conn: ConnId,
        request: RequestId,
        uid: Uid,
        reason: Reason,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let Some(number) = self.require_resumed(conn, request, out) else { return };
        let mut commit = Commit::default();
        let mut dead_letters = Vec::new();
        let begun = self.begin_reject(number, &uid, reason, &mut commit, &mut dead_letters);
        let Some(device) = self.devices.get_mut(number) else { return };
        device.commit(commit, batch, &mut self.last_change);
        if !begun {
            let frame = Frame::Rejected(uid, RejectOutcome::Gone);
            out.push(AreaEffect::Frame { conn, needs: Some(device.last_change()), request, frame });
        }
        out.append(&mut dead_letters);
        self.set_timer(number);
    }

    /// Deletes a rejected message in `commit`, the unit that puts it to the dead-letter queue. Returns
    /// `false` if it was completed in another way in the meantime. In that case nothing is added to the
    /// commit, and the caller must not put the dead letter.
    pub fn finish_reject(
        &mut self,
        device: &DeviceName,
        uid: Uid,
        commit: &mut Commit,
        batch: &Batch,
        out: &mut Vec<AreaEffect>,
    ) -> bool {
        let Some(number) = self.devices.number(device) else { return false };
        let Some(device) = self.devices.get_mut(number) else { return false };
        let Some(active) = &mut device.active else { return false };
        if active.in_doubt.get(&uid.id).is_none_or(|found| found.reject_reason.is_none()) {
            return false;
        }
        let Some(found) = active.in_doubt.remove(&uid.id) else { return false };
        let Some(reason) = found.reject_reason else { return false };
        self.finish(number, &found.entry, Outcome::Rejected(reason), commit);
        let Some(device) = self.devices.get_mut(number) else { return false };
        device.commit_counters(commit);
        device.record_change(batch.position(), &mut self.last_change);
        for link in device.links().filter(|link| link.resumed) {
            let (conn, needs) = (link.conn, Some(device.last_change()));
            let frame = Frame::Rejected(self.moves.device_uid(number, uid), RejectOutcome::DeadLettered);
            out.push(AreaEffect::Frame { conn, needs, request: RequestId(0), frame });
        }
        // The timer serves a GET that waits for the freed capacity, once the commit is in the batch.
        self.set_timer(number);
        self.shrink_if_idle(number);
        true
    }

    /// Handles RELEASE: the device does not accept the message yet, so it is requeued at its original
    /// position.
    pub fn release(
        &mut self,
        now: Now,
        conn: ConnId,
        request: RequestId,
        uid: Uid,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let Some(number) = self.require_resumed(conn, request, out) else { return };
        let mut commit = Commit::default();
        self.requeue_released(number, uid, &mut commit);
        let Some(device) = self.devices.get_mut(number) else { return };
        device.commit(commit, batch, &mut self.last_change);
        let needs = Some(device.last_change());
        out.push(AreaEffect::Frame { conn, needs, request, frame: Frame::Released(uid) });
        self.serve_waiting_get(number, now, batch, out);
    }

    /// Requeues a message that the device has released, unless it has reached the poison limit.
    pub(super) fn requeue_released(&mut self, number: u32, uid: Uid, commit: &mut Commit) {
        if self.handle_stale_uid(number, &uid, commit) {
            return;
        }
        self.count_release(number, uid.id, true, commit);
        if let Some(device) = self.devices.get_mut(number)
            && device.active().in_doubt.get(&uid.id).is_some_and(|doubt| doubt.reject_reason.is_none())
            && let Some(InDoubtMessage { entry, .. }) = device.active().in_doubt.remove(&uid.id)
        {
            device.enqueue(entry, &mut self.index);
            self.history.record(number, entry.id, TraceEventKind::WaitsAgain);
            self.withdraw_obsolete(number, &[entry.id], commit);
        }
    }

    /// Forcibly deletes an in-doubt message at an operator's request, and returns whether it was in doubt. A
    /// tombstone remains until the device reports on the message.
    pub fn force(
        &mut self,
        now: Now,
        device: &DeviceName,
        uid: Uid,
        batch: &mut Batch,
    ) -> Result<bool, OnboardError> {
        let number = self.served_device_number(device)?;
        Ok(self.force_remove(number, &[uid.id], false, now, batch) > 0)
    }

    /// Completes a message that the device has stored durably. Returns whether there was such a message.
    pub(super) fn complete_delivery(&mut self, number: u32, uid: &Uid, commit: &mut Commit) -> bool {
        if self.handle_stale_uid(number, uid, commit) {
            return false;
        }
        let Some(device) = self.devices.get_mut(number) else { return false };
        let entry = if let Some(doubt) = device.active().in_doubt.remove(&uid.id) {
            doubt.entry
        } else {
            let Some(Entry { priority, .. }) = device.find(uid.id) else { return false };
            if !device.active().delivery_mark.covers(priority, uid.id) {
                // This message was never sent, so the confirm is for another store's message with the same
                // id, and must not delete this one.
                device.count(Counter::Strange, 1);
                return false;
            }
            let Some(entry) = device.take(uid.id, &mut self.index) else { return false };
            entry
        };
        self.finish(number, &entry, Outcome::Delivered, commit);
        true
    }

    /// Marks a message for the dead-letter queue. Returns `false` if it no longer exists or was never sent.
    pub(super) fn begin_reject(
        &mut self,
        number: u32,
        uid: &Uid,
        reason: Reason,
        commit: &mut Commit,
        dead_letters: &mut Vec<AreaEffect>,
    ) -> bool {
        if self.handle_stale_uid(number, uid, commit) {
            return false;
        }
        let Some(device) = self.devices.get_mut(number) else { return false };
        if !device.active().in_doubt.contains_key(&uid.id) {
            let Some(Entry { priority, .. }) = device.find(uid.id) else { return false };
            if !device.active().delivery_mark.covers(priority, uid.id) {
                device.count(Counter::Strange, 1);
                return false;
            }
            let Some(entry) = device.take(uid.id, &mut self.index) else { return false };
            device
                .active()
                .in_doubt
                .insert(uid.id, InDoubtMessage { entry, sent_at: None, deadline: None, reject_reason: None });
        }
        let name = device.name;
        if let Some(doubt) = device.active().in_doubt.get_mut(&uid.id) {
            // Request the dead letter even for a repeated rejection, because the first attempt may have
            // failed. If it succeeded, the second finds the message gone.
            doubt.reject_reason = Some(reason);
            doubt.sent_at = Some(self.now);
            let place = doubt.entry.location;
            dead_letters.push(AreaEffect::DeadLetter { device: name, uid: *uid, place, reason });
        }
        true
    }

    /// Returns the uid of a message.
    pub(super) fn uid(&self, id: Id) -> Uid {
        uid_for(&self.identities, id)
    }

    /// Returns whether a uid refers to another store's message or to a forcibly removed one. Such a uid is
    /// counted, but deletes nothing (exactly-once.md#general-rules).
    fn handle_stale_uid(&mut self, number: u32, uid: &Uid, commit: &mut Commit) -> bool {
        let is_local = *uid == self.uid(uid.id);
        let Some(device) = self.devices.get_mut(number) else { return true };
        if !is_local {
            // A message that was completed at the device's previous gateway is expected to be absent, so it
            // is not counted.
            if !self.moves.was_served_by(number, uid.store) {
                device.count(Counter::Strange, 1);
            }
            return true;
        }
        if device.active().tombstones.remove(&uid.id) {
            commit.remove(keys::tombstone(number, uid.id));
            device.count(Counter::Late, 1);
            return true;
        }
        false
    }
}

/// Returns the uid of a message: the store identity under which it was accepted, and its id. The first
/// identity applies from the first start, so every id has one.
pub(super) fn uid_for(identities: &[(u32, StoreIdentity)], id: Id) -> Uid {
    let at = identities.partition_point(|(start, _)| *start <= id.start());
    let found = at.checked_sub(1).and_then(|at| identities.get(at));
    Uid { store: found.map(|(_, store)| *store).unwrap_or_default(), id }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use mq_wire::QMgrName;
    use store::Recovered;

    use super::*;
    use crate::area::AreaSettings;

    /// Finishing a rejection that does not exist must not allocate the active state of an idle device.
    #[test]
    fn unknown_rejection_keeps_device_idle() {
        let settings = AreaSettings::new(QMgrName::new("GATE1").unwrap(), StoreIdentity::default());
        let mut batch = Batch::detached(1);
        let now = Now { wall_ms: 1, instant: Instant::now() };
        let mut area = Area::new(settings, &Recovered::default(), now, &mut batch).unwrap();
        let name = DeviceName::new("DEV1").unwrap();
        area.add_device(name, &mut batch).unwrap();
        let number = area.number(&name).unwrap();
        let (uid, mut commit) = (area.uid(Id::new(1, 1)), Commit::default());
        assert!(!area.finish_reject(&name, uid, &mut commit, &batch, &mut Vec::new()));
        assert!(area.devices.get(number).unwrap().active.is_none());
    }
}
