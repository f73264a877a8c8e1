//! The receiving side of a move, which also accepts the messages that are forwarded later.

use std::time::Duration;

use mq_wire::QMgrName;
use store::{Batch, Commit, Id};

use super::send::{RETRY_MAX, oldest};
use super::{Role, flush, unreachable_peer};
use crate::area::device::{Flags, InDoubt};
use crate::area::puts::PutMark;
use crate::area::queue::Entry;
use crate::area::{Area, AreaEffect, NoticeKind, Usage, keys};
use crate::peer::{Answer, Handover, MoveId, Passage, Request};
use crate::{ConnId, DecodeError, DeviceMessage, DeviceName, Now, Uid};

impl Area {
    /// Handles a round of requests from an authenticated peer. Send the responses only once this batch and
    /// all earlier ones are durable. Returns `None` if a newer connection has fenced this one.
    pub fn peer_requests(
        &mut self,
        now: Now,
        (from, link): (QMgrName, ConnId),
        requests: Vec<(DeviceName, Request)>,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Option<Vec<Answer>> {
        let newest = self.moves.links.entry(from).or_insert(link);
        if link < *newest {
            return None;
        }
        *newest = link;
        self.latest = now.instant;
        let gateway = self.settings.gateway;
        let answers = requests.into_iter().map(|(device, request)| {
            let answer = self.peer_request(now, from, device, request, batch, out);
            answer.unwrap_or_else(|why| Answer::Refused(format!("{gateway} refuses: {why}")))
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
    ) -> Result<Answer, String> {
        if let Request::Begin(id) | Request::End(id, _) | Request::Abandon(id) = &request
            && self.moves.ended.get(&device).is_some_and(|ended| ended.contains(id))
        {
            return Ok(Answer::Ended);
        }
        if let Some(move_number) = flush::move_number(&request) {
            return Ok(self.flush_for_peer(now, from, &device, move_number));
        }
        let found = self
            .devices
            .number(&device)
            .and_then(|number| Some((number, self.moves.stays.get_mut(&number)?)));
        let Some((number, stay)) = found else {
            return match request {
                Request::Ask => Ok(Answer::Last(0, Vec::new())),
                Request::Begin(id) => self.begin(now, from, device, id, batch),
                Request::Abandon(_) => Ok(Answer::NeverBegun),
                Request::End(..) => Err("the device is no longer known there".to_owned()),
                Request::Batch(..) => Err(
                    "the device was removed there; run `devices remove --mode return` here to stop forwarding"
                        .to_owned(),
                ),
            };
        };
        // The role applies only if the move is with this peer.
        let (role, open) = (if stay.peer == from { stay.role } else { Role::Home }, stay.id);
        if role.receives() {
            stay.progress.trouble = None;
            self.moves.watch.set_awaited(number, true);
        }
        let receipt = stay.receipt(from);
        match request {
            // END was applied, but its response was lost.
            Request::Begin(id) | Request::End(id, _) | Request::Abandon(id) if id == receipt.ended => {
                Ok(Answer::Ended)
            }
            Request::Begin(id) if role.receives() && id == open => Ok(Answer::Begun),
            Request::Begin(id) => self.begin(now, from, device, id, batch),
            Request::Batch(..) if role == Role::Away => {
                Err("it has already moved the device to this gateway".to_owned())
            }
            Request::Batch(next, messages) if next == receipt.batch.wrapping_add(1) => {
                self.has_room(now, (number, device), role, &messages, batch)?;
                Ok(self.take_batch(now, (number, device), (from, next), messages, batch, out))
            }
            Request::Ask | Request::Batch(..) => Ok(Answer::Last(receipt.batch, receipt.uids.clone())),
            Request::End(id, handover) if role.receives() && id == open => {
                self.arrive(now, number, handover, batch).map_err(|error| error.to_string())?;
                Ok(Answer::Ended)
            }
            Request::End(..) => Err("this move is not in progress there".to_owned()),
            Request::Abandon(id) if role == Role::Arriving && id == open => {
                self.moves.open(number, from, id.next());
                self.set_role(now, number, Role::Returning, Commit::default(), batch);
                Ok(Answer::Returning)
            }
            Request::Abandon(id) if role == Role::Returning && id.next() == open => Ok(Answer::Returning),
            Request::Abandon(_) => Ok(Answer::NeverBegun),
        }
    }

    fn begin(
        &mut self,
        now: Now,
        from: QMgrName,
        device: DeviceName,
        id: MoveId,
        batch: &mut Batch,
    ) -> Result<Answer, String> {
        if device.queue_manager() == self.settings.gateway {
            return Err("that is its own name".to_owned());
        }
        unreachable_peer::may_begin(id, now)?;
        if self.number(&device).is_err() {
            self.add_device(device, batch).map_err(|error| error.to_string())?;
        }
        let number = self.number(&device).map_err(|error| error.to_string())?;
        match self.moves.stays.get_mut(&number).filter(|stay| stay.role != Role::Home) {
            None if self.devices.get(number).is_some_and(|found| found.given.0 > 0) => {
                return Err(
                    "a device of that name has connected there; remove that device, or abandon the move"
                        .to_owned(),
                );
            }
            Some(stay) if stay.role != Role::Away => {
                return Err("another move of the device is in progress there".to_owned());
            }
            Some(stay) if id.number <= stay.id.number => {
                return Err(format!(
                    "it has moved another device of that name to {}; remove that device there, or abandon the move",
                    stay.peer
                ));
            }
            Some(stay) if stay.progress.is_unanswered => {
                // Pause forwarding, because a steady flow might otherwise always leave a batch
                // unacknowledged.
                stay.progress.yields_until = Some(now.instant + 2 * RETRY_MAX);
                return Err(format!("the messages it forwarded to {} are not acknowledged yet", stay.peer));
            }
            _ => {}
        }
        self.flush_for_move(now, number, from, id)?;
        self.may_be_held(number)?;
        self.moves.open(number, from, id);
        self.set_role(now, number, Role::Arriving, Commit::default(), batch);
        Ok(Answer::Begun)
    }

    /// Checks that there is capacity for a batch. A batch is accepted whole or not at all, so it may exceed a
    /// limit. A refused batch stays at the sender.
    fn has_room(
        &mut self,
        now: Now,
        (number, device): (u32, DeviceName),
        role: Role,
        messages: &[(Passage, DeviceMessage)],
        batch: &mut Batch,
    ) -> Result<(), String> {
        let (_, first) = messages.first().ok_or("the batch is empty")?;
        let bytes = first.payload.len() as u64;
        self.fits(&device, first)
            // Skip the total limit when regaining a device. Its own remaining messages may fill this gateway,
            // and cannot drain until these are back.
            .and_then(
                |_| if role == Role::Regaining { Ok(()) } else { self.total_room(bytes, Usage::default()) },
            )
            .and_then(|()| {
                // Skip the device's limits for messages that are part of a move. If a disabled device refused
                // them, the move could never finish and the device could not be enabled.
                if role.receives() { Ok(()) } else { self.make_room(number, now, bytes, device, batch) }
            })
            .map_err(|refusal| refusal.to_string())
    }

    /// Stores a batch's messages, the delivery mark for those in doubt, and the receipt in one unit.
    fn take_batch(
        &mut self,
        now: Now,
        (number, name): (u32, DeviceName),
        (from, batch_number): (QMgrName, u64),
        messages: Vec<(Passage, DeviceMessage)>,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Answer {
        let is_of_move =
            self.moves.stays.get(&number).is_some_and(|stay| stay.role.receives() && stay.peer == from);
        let has_open_unit = self.devices.get(number).is_some_and(|device| device.unreal > 0);
        let unit = batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let (mut uids, mut ids, mut doubts) = (Vec::new(), Vec::new(), Vec::new());
        for (passage, mut message) in messages {
            let envelope = message.envelope();
            // Use the sender's expiry, which includes any age limit applied there.
            message.expiry_ms = Some(passage.expiry_ms);
            // Messages are in doubt only as part of a move, which means before END.
            let id = match passage.doubt.filter(|_| is_of_move) {
                None => self.enter(now, (number, &name), &message, envelope, unit, batch).id,
                Some((known, since_ms)) => {
                    let entry = self.write_record(now, (number, &name), &message, envelope, unit, batch);
                    doubts.push((entry, known, since_ms));
                    entry.id
                }
            };
            if passage.releases > 0 {
                self.change_attempts(number, id, &mut commit, |attempts| {
                    attempts.releases = passage.releases;
                });
            }
            uids.push(passage.uid);
            ids.push(id);
        }
        if let Some((stay, device)) = self.moves.stays.get_mut(&number).zip(self.devices.get(number)) {
            if let Some((first, last)) = ids.first().zip(ids.last()).filter(|_| is_of_move) {
                // Merge consecutive batches into one range, unless another message for the device arrived in
                // between.
                let is_alone = |end: &Id| !has_open_unit && oldest(device, &(*end..=*first), 2).len() == 1;
                let before = stay.incoming.pop_if(|before| is_alone(before.end()));
                stay.incoming.push(before.map_or(*first, |before| *before.start())..=*last);
            }
            let receipt = stay.receipt(from);
            (receipt.batch, receipt.uids) = (batch_number, uids.clone());
            commit.set(keys::stay(number), stay.to_bytes());
        }
        self.take_doubts(now, number, doubts, &mut commit);
        self.seal_unit(now, unit, &mut commit);
        self.commit(commit, batch);
        self.unit_is_real(now, unit, batch, out);
        Answer::Last(batch_number, uids)
    }

    /// Registers transferred messages as in doubt. Each comes with the uid by which the device may know it,
    /// and the time since which it has been in doubt.
    fn take_doubts(&mut self, now: Now, number: u32, doubts: Vec<(Entry, Uid, u64)>, commit: &mut Commit) {
        let Some(device) = self.devices.get_mut(number).filter(|_| !doubts.is_empty()) else { return };
        let limit = self.settings.classes.policy(&device.name).in_doubt_age_max;
        let live = device.live.get_or_insert_default();
        let before = live.mark.clone();
        for (mut entry, known, since_ms) in doubts {
            entry.delivered();
            let age = Duration::from_millis(now.wall_ms.saturating_sub(since_ms));
            let overdue = limit.map(|limit| now.instant + limit.saturating_sub(age));
            live.doubt.insert(entry.id, InDoubt { entry, sent: None, overdue, rejected: None });
            live.mark.raise(entry.priority, entry.id);
            live.mark.when_ms = live.mark.when_ms.max(since_ms);
            device.bytes += u64::from(entry.length());
            self.bytes += u64::from(entry.length());
            self.moves.aliases.entry(number).or_default().insert(entry.id, known);
            commit.set(keys::alias(number, entry.id), known.to_bytes().to_vec());
        }
        for Entry { priority, id, .. } in device.queue.iter() {
            if live.mark.covers(priority, id) && !before.covers(priority, id) {
                live.mark.except.insert(id);
            }
        }
        commit.set(keys::mark(number), keys::mark_value(&live.mark));
    }

    /// Handles END. This gateway serves the device from this unit on.
    fn arrive(
        &mut self,
        now: Now,
        number: u32,
        handover: Option<Box<Handover>>,
        batch: &mut Batch,
    ) -> Result<(), DecodeError> {
        let mut commit = Commit::default();
        if let Some(handover) = handover {
            self.take_over(number, *handover, &mut commit, batch)?;
        }
        if let Some(stay) = self.moves.stays.get_mut(&number) {
            // The sender made the last batch's deletions durable before it sent END, so it will not ask for
            // the uids again.
            stay.end_arrival().uids = Vec::new();
        }
        self.set_role(now, number, Role::Home, commit, batch);
        Ok(())
    }

    /// Imports the device's state from END. Changes nothing if any part of it cannot be decoded.
    fn take_over(
        &mut self,
        number: u32,
        handover: Handover,
        commit: &mut Commit,
        batch: &Batch,
    ) -> Result<(), DecodeError> {
        let marks = handover.put_marks.iter().map(|(of, mark)| Ok((*of, PutMark::from_bytes(mark)?)));
        let marks = marks.collect::<Result<Box<[_]>, DecodeError>>()?;
        let hosted = self.read_hosted(number, &handover.hosted)?;
        self.import_standing(number, &handover.standing, commit)?;
        self.import_hosted(number, hosted, commit);
        if handover.last_seen_ms > 0 {
            self.seen.note(number, handover.last_seen_ms);
        }
        let session_offset = handover.highest_session.0.saturating_sub(self.highest_session(batch));
        let Some((stay, device)) = self.moves.stays.get_mut(&number).zip(self.devices.get_mut(number)) else {
            return Ok(());
        };
        (stay.givers, stay.tombstones, stay.session_offset) =
            (handover.givers, handover.tombstones, session_offset);
        for (of, _) in std::mem::replace(&mut device.puts, marks) {
            if device.puts.iter().all(|(kept, _)| *kept != of) {
                commit.remove(keys::puts(number, of));
            }
        }
        for (of, mark) in handover.put_marks {
            commit.set(keys::puts(number, of), mark);
        }
        (device.given, device.in_force, device.last_session) =
            (handover.given, handover.in_force, handover.last_session);
        device.flags.set(Flags::RESET, handover.is_reset);
        // Replace the device record that `import_standing` added to the commit.
        commit.changes.retain(|change| change.key != keys::device(&device.name));
        device.set_record(commit);
        self.notices.tell(
            device.name,
            NoticeKind::Moved,
            format!("it was moved here from gateway {}", stay.peer),
        );
        Ok(())
    }
}
