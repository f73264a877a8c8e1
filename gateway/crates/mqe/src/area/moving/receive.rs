//! The receiving side of a move, which also accepts the messages that are forwarded later.

use std::time::Duration;

use mq_wire::QMgrName;
use store::{Batch, Commit, Id};

use super::error::RequestError;
use super::send::{RETRY_MAX, oldest_entries};
use super::{Role, flush, unreachable_peer};
use crate::area::device::{Flags, InDoubtMessage};
use crate::area::intake::Recipient;
use crate::area::puts::PutHistory;
use crate::area::queue::Entry;
use crate::area::tracking::{Incoming, Origin};
use crate::area::{Area, AreaEffect, GroupError, NoticeKind, Usage, keys};
use crate::peer::{DeliveryState, Handover, MoveId, Request, Response};
use crate::{ConnId, DecodeError, DeviceMessage, DeviceName, Now, Uid};

/// A numbered batch of messages from a peer.
struct PeerBatch {
    from: QMgrName,
    number: u64,
    messages: Vec<(DeliveryState, DeviceMessage)>,
}

impl Area {
    /// Handles a list of requests from an authenticated peer. Send the responses only once the current store
    /// batch and all earlier ones are durable. Returns `None` if a newer connection has fenced this one.
    pub fn peer_requests(
        &mut self,
        now: Now,
        (from, link): (QMgrName, ConnId),
        requests: Vec<(DeviceName, Request)>,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Option<Vec<Response>> {
        let newest = self.moves.links.entry(from).or_insert(link);
        if link < *newest {
            return None;
        }
        *newest = link;
        self.now = now.instant;
        let gateway = self.settings.gateway;
        let answers = requests.into_iter().map(|(device, request)| {
            let answer = self.peer_request(now, from, device, request, batch, out);
            answer.unwrap_or_else(|reason| Response::Refused(format!("{gateway} refuses: {reason}")))
        });
        Some(answers.collect())
    }

    fn peer_request(
        &mut self,
        now: Now,
        from: QMgrName,
        device: DeviceName,
        request: Request,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<Response, RequestError> {
        if let Request::Begin(id) | Request::End(id, _) | Request::Abandon(id) = &request
            && self.moves.completed.get(&device).is_some_and(|completed| completed.contains(id))
        {
            return Ok(Response::Ended);
        }
        if let Some(move_number) = flush::move_number(&request) {
            return Ok(self.flush_for_peer(now, from, &device, move_number));
        }
        let found = self
            .devices
            .number(&device)
            .and_then(|number| Some((number, self.moves.states.get_mut(&number)?)));
        let Some((number, state)) = found else {
            return match request {
                Request::Ask => Ok(Response::Last(0, Vec::new())),
                Request::Begin(id) => self.begin_arrival(now, from, device, id, batch),
                Request::Abandon(_) => Ok(Response::NeverBegun),
                Request::End(..) => Err(RequestError::UnknownDevice),
                Request::Batch(..) => Err(RequestError::Removed),
            };
        };
        // The role applies only if the move is with this peer.
        let (role, current_move) = (if state.peer == from { state.role } else { Role::Home }, state.id);
        if role.is_move_target() {
            state.progress.stall_reason = None;
            self.moves.monitor.set_incoming(number, true);
        }
        let receipt = state.receipt(from);
        match request {
            // END was applied, but its response was lost.
            Request::Begin(id) | Request::End(id, _) | Request::Abandon(id)
                if id == receipt.completed_move =>
            {
                Ok(Response::Ended)
            }
            Request::Begin(id) if role.is_move_target() && id == current_move => Ok(Response::Begun),
            Request::Begin(id) => self.begin_arrival(now, from, device, id, batch),
            Request::Batch(..) if role == Role::Away => Err(RequestError::AlreadyMoved),
            Request::Batch(next, messages) if next == receipt.batch.wrapping_add(1) => {
                self.check_batch_capacity(now, number, device, role, &messages, batch)?;
                let received = PeerBatch { from, number: next, messages };
                Ok(self.accept_batch(now, number, device, received, batch, out))
            }
            Request::Ask | Request::Batch(..) => Ok(Response::Last(receipt.batch, receipt.uids.clone())),
            Request::End(id, handover) if role.is_move_target() && id == current_move => {
                self.complete_arrival(now, number, handover, batch)?;
                Ok(Response::Ended)
            }
            Request::End(..) => Err(RequestError::NotInProgress),
            Request::Abandon(id) if role == Role::Arriving && id == current_move => {
                self.moves.begin(number, from, id.next());
                self.set_role(now, number, Role::Returning, Commit::default(), batch);
                Ok(Response::Returning)
            }
            Request::Abandon(id) if role == Role::Returning && id.next() == current_move => {
                Ok(Response::Returning)
            }
            Request::Abandon(_) => Ok(Response::NeverBegun),
        }
    }

    fn begin_arrival(
        &mut self,
        now: Now,
        from: QMgrName,
        device: DeviceName,
        id: MoveId,
        batch: &mut Batch,
    ) -> Result<Response, RequestError> {
        if device.queue_manager() == self.settings.gateway {
            return Err(RequestError::SameAsGatewayName);
        }
        unreachable_peer::check_move_age(id, now)?;
        if self.number(&device).is_err() {
            self.add_device(device, batch)?;
        }
        let number = self.number(&device)?;
        match self.moves.states.get_mut(&number).filter(|state| state.role != Role::Home) {
            None if self.devices.get(number).is_some_and(|found| found.highest_incarnation.0 > 0) => {
                return Err(RequestError::NameInUse);
            }
            Some(state) if state.role != Role::Away => {
                return Err(RequestError::AnotherMove);
            }
            Some(state) if id.number <= state.id.number => {
                return Err(RequestError::NameUsedByMovedDevice(state.peer));
            }
            Some(state) if state.progress.has_unacked_batch => {
                // Pause forwarding, because a steady flow might otherwise always leave a batch
                // unacknowledged.
                state.progress.paused_until = Some(now.instant + 2 * RETRY_MAX);
                return Err(RequestError::Unacknowledged(state.peer));
            }
            _ => {}
        }
        self.flush_for_move(now, number, from, id)?;
        self.prepare_freeze(number)?;
        self.moves.begin(number, from, id);
        self.set_role(now, number, Role::Arriving, Commit::default(), batch);
        Ok(Response::Begun)
    }

    /// Checks that there is capacity for a batch. A batch is accepted whole or not at all, so it may exceed a
    /// limit. A refused batch stays at the sender.
    fn check_batch_capacity(
        &mut self,
        now: Now,
        number: u32,
        device: DeviceName,
        role: Role,
        messages: &[(DeliveryState, DeviceMessage)],
        batch: &mut Batch,
    ) -> Result<(), RequestError> {
        let (_, first) = messages.first().ok_or(RequestError::EmptyBatch)?;
        // The peer has accepted the message. If it exceeds a limit on its own, waiting would not help.
        let bytes =
            Some(first.payload.len() as u64).filter(|bytes| *bytes <= self.lowest_byte_limit(&device));
        let bytes = bytes.unwrap_or(0);
        self.check_message(&device, first)
            // Skip the total limit when a device's messages come back after an abandoned move. Its own
            // remaining messages may fill this gateway, and cannot drain until the transferred ones are back.
            .and_then(|_| {
                if role == Role::Regaining {
                    Ok(())
                } else {
                    self.check_total_capacity(bytes, Usage::default())
                }
            })
            .and_then(|()| {
                // Skip the device's limits for messages that are part of a move. If a disabled device refused
                // them, the move could never finish and the device could not be enabled.
                if role.is_move_target() {
                    Ok(())
                } else {
                    let to = Recipient { number, device: &device };
                    let record = self.plan_record(now, to, first, Origin::Forwarded).ok().flatten();
                    let mut freed = self.freed(number, Incoming::Message(record.as_deref()), None);
                    self.ensure_capacity(number, now, bytes, &mut freed, device, batch)
                }
            })
            .map_err(RequestError::Undelivered)
    }

    /// Stores a batch's messages, the delivery mark for those in doubt, and the receipt in one unit.
    fn accept_batch(
        &mut self,
        now: Now,
        number: u32,
        name: DeviceName,
        PeerBatch { from, number: batch_number, messages }: PeerBatch,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Response {
        let is_part_of_move = self
            .moves
            .states
            .get(&number)
            .is_some_and(|state| state.role.is_move_target() && state.peer == from);
        let has_open_unit = self.devices.get(number).is_some_and(|device| device.uncommitted > 0);
        let unit = batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let (mut uids, mut ids, mut in_doubt) = (Vec::new(), Vec::new(), Vec::new());
        let to = Recipient { number, device: &name };
        let origin = if is_part_of_move { Origin::Imported } else { Origin::Forwarded };
        for (delivery, mut message) in messages {
            let envelope = message.envelope();
            // Use the sender's expiry, which includes any age limit applied there.
            message.expiry_ms = Some(delivery.expiry_ms);
            // The sender may have stored one body for many devices, and counted it once.
            batch.deduplicate_next();
            let entry = self.write_record(now, to, &message, envelope, unit, batch);
            self.stage_foreign(now, to, (&entry, &message), origin, unit);
            // Messages are in doubt only as part of a move, which means before END.
            match delivery.doubt.filter(|_| is_part_of_move) {
                None => self.count_in_unit(number, entry, entry.length().into(), unit),
                Some((device_uid, since_ms)) => in_doubt.push((entry, device_uid, since_ms)),
            }
            let id = entry.id;
            if delivery.releases > 0 {
                self.change_attempts(number, id, &mut commit, |attempts| {
                    attempts.releases = delivery.releases;
                });
            }
            uids.push(delivery.uid);
            ids.push(id);
        }
        if let Some((state, device)) = self.moves.states.get_mut(&number).zip(self.devices.get(number)) {
            if let Some((first, last)) = ids.first().zip(ids.last()).filter(|_| is_part_of_move) {
                // Merge consecutive batches into one range, unless another message for the device arrived in
                // between.
                let is_contiguous =
                    |end: &Id| !has_open_unit && oldest_entries(device, &(*end..=*first), 2).len() == 1;
                let before = state.incoming.pop_if(|before| is_contiguous(before.end()));
                state.incoming.push(before.map_or(*first, |before| *before.start())..=*last);
            }
            let receipt = state.receipt(from);
            (receipt.batch, receipt.uids) = (batch_number, uids.clone());
            commit.set(keys::move_state(number), state.to_bytes());
        }
        self.import_in_doubt(now, number, in_doubt, &mut commit);
        self.seal_unit(now, unit, &mut commit);
        self.commit(commit, batch);
        self.on_commit(now, unit, batch, out);
        Response::Last(batch_number, uids)
    }

    /// Registers transferred messages as in doubt. Each comes with the uid by which the device may know it,
    /// and the time since which it has been in doubt.
    fn import_in_doubt(
        &mut self,
        now: Now,
        number: u32,
        in_doubt: Vec<(Entry, Uid, u64)>,
        commit: &mut Commit,
    ) {
        let bytes = in_doubt.iter().map(|(entry, ..)| u64::from(entry.length())).sum();
        self.count_message_bytes(bytes, bytes);
        let Some(device) = self.devices.get_mut(number).filter(|_| !in_doubt.is_empty()) else { return };
        let limit = self.settings.classes.policy(&device.name).in_doubt_age_max;
        let active = device.active.get_or_insert_default();
        let before = active.delivery_mark.clone();
        for (mut entry, device_uid, since_ms) in in_doubt {
            entry.count_delivery();
            let age = Duration::from_millis(now.wall_ms.saturating_sub(since_ms));
            let deadline = limit.map(|limit| now.instant + limit.saturating_sub(age));
            active
                .in_doubt
                .insert(entry.id, InDoubtMessage { entry, sent_at: None, deadline, reject_reason: None });
            active.delivery_mark.raise(entry.priority, entry.id);
            active.delivery_mark.last_delivery_ms = active.delivery_mark.last_delivery_ms.max(since_ms);
            device.bytes += u64::from(entry.length());
            self.moves.aliases.entry(number).or_default().insert(entry.id, device_uid);
            commit.set(keys::alias(number, entry.id), device_uid.to_bytes().to_vec());
        }
        for Entry { priority, id, .. } in device.queue.iter() {
            if active.delivery_mark.covers(priority, id) && !before.covers(priority, id) {
                active.delivery_mark.unsent_ids.insert(id);
            }
        }
        commit.set(keys::delivery_mark(number), keys::encode_delivery_mark(&active.delivery_mark));
    }

    /// Handles END. This gateway serves the device from this unit on.
    fn complete_arrival(
        &mut self,
        now: Now,
        number: u32,
        handover: Option<Box<Handover>>,
        batch: &mut Batch,
    ) -> Result<(), RequestError> {
        let mut commit = Commit::default();
        if let Some(handover) = handover {
            self.import_handover(number, *handover, &mut commit, batch)?;
        }
        if let Some(state) = self.moves.states.get_mut(&number) {
            // The sender made the last batch's deletions durable before it sent END, so it will not ask for
            // the uids again.
            state.complete_arrival().uids = Vec::new();
        }
        self.set_role(now, number, Role::Home, commit, batch);
        Ok(())
    }

    /// Imports the device's state from END. Changes nothing if any part of it cannot be decoded.
    fn import_handover(
        &mut self,
        number: u32,
        handover: Handover,
        commit: &mut Commit,
        batch: &Batch,
    ) -> Result<(), RequestError> {
        let histories = handover
            .put_histories
            .iter()
            .map(|(incarnation, history)| Ok((*incarnation, PutHistory::from_bytes(history)?)));
        let histories = histories.collect::<Result<Box<[_]>, DecodeError>>()?;
        let hosted = self.decode_session(number, &handover.encoded_session)?;
        if self.groups.refuses_imports && !hosted.groups.is_empty() {
            return Err(GroupError::StoreNotUpgraded.into());
        }
        if self.groups.refuses_imports && crate::area::access::export_has_password(&handover.access_state) {
            return Err(RequestError::NoPasswords);
        }
        self.import_access_state(number, &handover.access_state, commit)?;
        self.import_session(number, hosted, commit);
        if handover.last_seen_ms > 0 {
            self.last_seen.record(number, handover.last_seen_ms);
        }
        let session_offset = handover.highest_session.0.saturating_sub(self.highest_session(batch));
        let Some((state, device)) = self.moves.states.get_mut(&number).zip(self.devices.get_mut(number))
        else {
            return Ok(());
        };
        (state.previous_stores, state.tombstones, state.session_offset) =
            (handover.previous_stores, handover.tombstones, session_offset);
        for (incarnation, _) in std::mem::replace(&mut device.put_histories, histories) {
            if device.put_histories.iter().all(|(kept, _)| *kept != incarnation) {
                commit.remove(keys::puts(number, incarnation));
            }
        }
        for (incarnation, history) in handover.put_histories {
            commit.set(keys::puts(number, incarnation), history);
        }
        (device.highest_incarnation, device.active_incarnation, device.last_session) =
            (handover.highest_incarnation, handover.active_incarnation, handover.last_session);
        device.flags.set(Flags::RESET, handover.is_reset);
        // Replace the device record that `import_access_state` added to the commit.
        commit.changes.retain(|change| change.key != keys::device(&device.name));
        device.save_record(commit);
        self.notices.push(
            device.name,
            NoticeKind::Moved,
            format!("it was moved here from gateway {}", state.peer),
        );
        Ok(())
    }
}
