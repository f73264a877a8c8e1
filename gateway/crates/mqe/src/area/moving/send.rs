//! The sending side of a move, which also forwards the messages that arrive for the device later.
//!
//! The caller keeps one connection to each peer, and works in rounds. It calls [`Area::next_requests`], waits
//! until that turn's batch and all earlier ones are durable, sends the requests, and calls
//! [`Area::peer_answered`] for each response. If the connection is lost at any point, it calls
//! [`Area::on_peer_disconnected`].

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use crate::area::outcome::Outcome;
use mq_wire::QMgrName;
use store::{Batch, Commit, Id, Location};

use super::Role;
use super::error::FreezeError;
use crate::area::device::{Device, Flags};
use crate::area::queue::Entry;
use crate::area::{AccessState, Area, AreaEffect, NoticeKind, keys};
use crate::frame::ErrorCode;
use crate::peer::{DeliveryState, Handover, Request, Response};
use crate::{DeviceName, Now, SessionId, Uid};

/// The maximum number of devices in one batch of requests to a peer.
const DEVICES_MAX: usize = 64;
/// The maximum number of messages in one batch of requests to a peer. No further message is added once their
/// size reaches `BYTES_MAX`.
const MESSAGES_MAX: usize = 256;
const BYTES_MAX: usize = 1024 * 1024;
/// The maximum retry delay. The back-off starts at 1/32 of it.
pub(super) const RETRY_MAX: Duration = Duration::from_secs(8);

const OLDER_PEER_HINT: &str = "; if that gateway is older than version 0.1.4, it cannot take the device's groups: \
    upgrade it, or use --abandon and `groups remove`";

/// The remaining capacity of a batch of requests to a peer.
struct BatchBudget {
    messages: usize,
    bytes: usize,
}

impl Area {
    /// Returns when the next request to a peer is due.
    pub fn peer_due(&self, peer: QMgrName) -> Option<Instant> {
        self.moves.due.get(&peer)?.first().map(|(at, _)| *at)
    }

    /// Returns the next batch of requests for a peer. `in_outbox` returns whether the outbox holds a message
    /// from a device.
    pub fn next_requests(
        &mut self,
        now: Now,
        peer: QMgrName,
        in_outbox: impl Fn(&DeviceName) -> bool,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Vec<(DeviceName, Request<(Id, Location)>)> {
        let due = self.moves.due.get(&peer).into_iter().flatten().take_while(|(at, _)| *at <= now.instant);
        let numbers: Vec<u32> = due.take(DEVICES_MAX).map(|(_, number)| *number).collect();
        let (mut requests, mut budget) =
            (Vec::new(), BatchBudget { messages: MESSAGES_MAX, bytes: BYTES_MAX });
        for number in numbers {
            let Some((state, name)) = self.moves.states.get(&number).zip(self.name_of(number)) else {
                continue;
            };
            // Freeze only after the peer has responded, so that a wrong address or secret does not take the
            // device out of service.
            if state.role == Role::Leaving
                && state.progress.last_batch.is_some()
                && let Err(reason) = self.freeze(now, number, in_outbox(&name), batch, out)
            {
                self.retry_later(now, number, reason.to_string());
                continue;
            }
            self.moves.schedule(number, None);
            requests
                .extend(self.next_request(now, number, &mut budget, batch).map(|request| (name, request)));
            if budget.messages == 0 || budget.bytes == 0 {
                break;
            }
        }
        requests
    }

    /// Handles a peer's response to one request of the last batch.
    pub fn peer_answered(
        &mut self,
        now: Now,
        peer: QMgrName,
        device: &DeviceName,
        answer: Response,
        batch: &mut Batch,
    ) {
        let Some(found) = self.devices.number(device).and_then(|number| self.devices.get(number)) else {
            return;
        };
        let number = found.number;
        let Some(state) = self
            .moves
            .states
            .get_mut(&number)
            .filter(|state| state.peer == peer && state.role.can_send_to_peer())
        else {
            return;
        };
        let progress = &mut state.progress;
        progress.has_unacked_batch = false;
        if let Some(flush) = progress.flush.as_deref_mut().filter(|flush| flush.is_sent) {
            // Any response except `Returning` completes the flush, because a release without flush support
            // responds as it would to a repeated batch.
            (flush.is_sent, flush.is_done) = (false, answer != Response::Returning);
            if !flush.is_done {
                return self.retry_later(now, number, "it is still forwarding earlier messages".to_owned());
            }
            (progress.refusals, progress.stall_reason) = (0, None);
            self.reschedule(now, number);
            return;
        }
        if let Response::Refused(mut reason) = answer {
            // An older peer can only say that it cannot decode END.
            if progress.newest_id_at_begin.is_some() && !self.groups.added_to(number).is_empty() {
                reason.push_str(OLDER_PEER_HINT);
            }
            return self.retry_later(now, number, reason);
        }
        (progress.refusals, progress.stall_reason) = (0, None);
        match (answer, state.role) {
            (Response::Last(last, uids), _) => {
                progress.last_batch = Some(last);
                self.delete_transferred(number, &uids, batch);
            }
            (Response::Begun, _) => {
                progress.newest_id_at_begin = Some(newest_id(found));
            }
            (Response::Ended, Role::Frozen | Role::Abandoning | Role::Returning) => {
                self.complete_departure(now, number, batch);
            }
            // The peer is now returning the device, so there is nothing more to send.
            (Response::Returning, Role::Regaining) => return,
            // While the messages of an abandoned move are coming back, this response can only come from a
            // peer that has lost its store.
            (Response::NeverBegun, Role::Abandoning | Role::Regaining) => {
                state.transferred.splice(0..0, std::mem::take(&mut state.incoming));
                self.set_role(now, number, Role::Home, Commit::default(), batch);
            }
            (Response::Returning, Role::Abandoning) => {
                state.id = state.id.next();
                self.set_role(now, number, Role::Regaining, Commit::default(), batch);
            }
            _ => {}
        }
        self.reschedule(now, number);
    }

    /// Handles a lost or failed connection to a peer. The next connection starts by querying the peer's
    /// state.
    pub fn on_peer_disconnected(&mut self, now: Now, peer: QMgrName, stall_reason: Option<&str>) {
        let states =
            self.moves.states.iter().filter(|(_, state)| state.peer == peer && state.role.can_send_to_peer());
        for number in states.map(|(number, _)| *number).collect::<Vec<_>>() {
            let has_work = self.reschedule(now, number);
            let Some(state) = self.moves.states.get_mut(&number) else { continue };
            (state.progress.last_batch, state.progress.newest_id_at_begin) = (None, None);
            state.progress.flush.iter_mut().for_each(|flush| flush.is_sent = false);
            state.progress.stall_reason = stall_reason.filter(|_| has_work).map(str::to_owned);
        }
    }

    fn freeze(
        &mut self,
        now: Now,
        number: u32,
        in_outbox: bool,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), FreezeError> {
        if in_outbox {
            return Err(FreezeError::OutboxNotEmpty);
        }
        self.prepare_freeze(number)?;
        let active = self.devices.get_mut(number).and_then(|device| device.active.as_deref_mut());
        for doubt in active.into_iter().flat_map(|active| active.in_doubt.values_mut()) {
            // Cancel any dead letter in progress. The device repeats its rejection at whichever gateway it
            // resumes.
            (doubt.reject_reason, doubt.sent_at) = (None, None);
        }
        if let Some(state) = self.moves.states.get_mut(&number) {
            // Refresh the timestamp, because the receiver refuses an old move and this one may have waited
            // long for a connection.
            state.id.ordered_ms = now.wall_ms;
        }
        self.set_role(now, number, Role::Frozen, Commit::default(), batch);
        self.disconnect(number, ErrorCode::LATER, "the device is being moved", out);
        Ok(())
    }

    /// Checks that a move can hold the device: all of its entries must be in memory, and no purge or removal
    /// may be in progress. Requests a load if needed.
    pub(super) fn prepare_freeze(&mut self, number: u32) -> Result<(), FreezeError> {
        if self.offloaded.contains(number) {
            self.offloaded.request_load(number);
            self.moves.pinned.insert(number);
            return Err(FreezeError::Loading);
        }
        self.moves.pinned.remove(&number);
        match self.devices.get(number) {
            Some(device) if device.access.is_retiring() => Err(FreezeError::Retiring),
            Some(device) if device.purging_count() > 0 => Err(FreezeError::Purging),
            _ => Ok(()),
        }
    }

    fn next_request(
        &mut self,
        now: Now,
        number: u32,
        budget: &mut BatchBudget,
        batch: &Batch,
    ) -> Option<Request<(Id, Location)>> {
        let (state, device) = self.moves.states.get(&number).zip(self.devices.get(number))?;
        if state.role == Role::Away && device.access.is_retiring() {
            // The device's messages are being deleted here, so none of them may also reach the peer.
            return None;
        }
        let Some(last) = state.progress.last_batch else { return Some(Request::Ask) };
        let up_to = |last| Some(Id::from_u64(0)..=last);
        let flush = state.progress.flush.as_deref().filter(|_| state.progress.is_flushing(now.instant));
        let (first, rest) = match (state.role, state.progress.newest_id_at_begin) {
            (Role::Abandoning, _) => return Some(Request::Abandon(state.id)),
            (Role::Regaining, _) => return Some(Request::Abandon(state.id.previous())),
            (Role::Frozen | Role::Returning, None) => return Some(Request::Begin(state.id)),
            (Role::Frozen, Some(newest)) => (&state.transferred, up_to(newest)),
            (Role::Returning, Some(_)) => (&state.incoming, None),
            (Role::Away, _) if flush.is_some() => {
                (&state.transferred, flush.and_then(|flush| up_to(flush.last_id)))
            }
            (Role::Away, _) if state.progress.paused_until > Some(now.instant) => {
                self.moves.schedule(number, state.progress.paused_until);
                return None;
            }
            (Role::Away, _) => (&state.transferred, up_to(Id::from_u64(u64::MAX))),
            _ => return None,
        };
        let mut groups = first.iter().chain(&rest).map(|ids| oldest_entries(device, ids, budget.messages));
        let Some(entries) = groups.find(|entries| !entries.is_empty()) else {
            if flush.is_some() {
                return Some(self.moves.states.get_mut(&number)?.progress.flush.as_mut()?.next_request());
            }
            let handover = (state.role == Role::Frozen).then(|| Box::new(self.build_handover(device, batch)));
            return (state.role != Role::Away).then_some(Request::End(state.id, handover));
        };
        let mut messages = Vec::new();
        for entry in entries {
            let uid = self.uid(entry.id);
            let active = device.active.as_deref().filter(|active| active.in_doubt.contains_key(&entry.id));
            let doubt = active
                .map(|active| (self.moves.device_uid(number, uid), active.delivery_mark.last_delivery_ms));
            let releases = self.attempts.get(&(number, entry.id)).map_or(0, |attempts| attempts.releases);
            messages.push((
                DeliveryState { uid, expiry_ms: entry.expiry_ms, releases, doubt },
                (entry.id, entry.location),
            ));
            budget.messages -= 1;
            budget.bytes = budget.bytes.saturating_sub(entry.length() as usize);
            if budget.bytes == 0 {
                break;
            }
        }
        let progress = &mut self.moves.states.get_mut(&number)?.progress;
        progress.has_unacked_batch = true;
        // This gateway's own flush does not cover the new batch, so discard the flush.
        progress.flush.take_if(|flush| flush.requester.is_none());
        Some(Request::Batch(last.wrapping_add(1), messages))
    }

    fn build_handover(&self, device: &Device, batch: &Batch) -> Handover {
        let (number, state) = (device.number, self.moves.states.get(&device.number));
        let mut previous_stores: Vec<_> = self.identities.iter().map(|(_, identity)| *identity).collect();
        previous_stores.extend(state.iter().flat_map(|state| &state.previous_stores));
        previous_stores.sort_unstable();
        previous_stores.dedup();
        let local_tombstones = device.active.iter().flat_map(|active| &active.tombstones);
        let mut tombstones: Vec<_> =
            local_tombstones.map(|id| self.moves.device_uid(number, self.uid(*id))).collect();
        tombstones.extend(state.iter().flat_map(|state| &state.tombstones));
        Handover {
            highest_incarnation: device.highest_incarnation,
            active_incarnation: device.active_incarnation,
            last_session: device.last_session,
            highest_session: SessionId(
                self.highest_session(batch).saturating_add(self.moves.session_offset(number)),
            ),
            is_reset: device.flags.contains(Flags::RESET),
            previous_stores,
            tombstones,
            put_histories: device
                .put_histories
                .iter()
                .map(|(incarnation, history)| (*incarnation, history.to_bytes()))
                .collect(),
            access_state: self.export_access_state(number),
            last_seen_ms: self.last_seen.get(number).unwrap_or(0),
            encoded_session: self.export_session(number),
        }
    }

    /// Deletes the messages that the peer has acknowledged. Ids are never reused, even for messages that
    /// return, so a repeated acknowledgement deletes nothing.
    fn delete_transferred(&mut self, number: u32, uids: &[Uid], batch: &mut Batch) {
        let mut commit = Commit::default();
        let mut ids: Vec<Id> =
            uids.iter().filter(|uid| **uid == self.uid(uid.id)).map(|uid| uid.id).collect();
        ids.sort_unstable();
        // END names a session's messages by their aliases, so those outlive the messages.
        let in_session = self.ids_in_session(number);
        let is_needed = |id: &Id| ids.binary_search(id).is_err() || in_session.contains(id);
        self.moves.retain_aliases(number, is_needed, &mut commit);
        for id in ids {
            let Some(device) = self.devices.get_mut(number) else { return };
            let in_doubt = device.active.as_mut().and_then(|active| active.in_doubt.remove(&id));
            if let Some(entry) =
                in_doubt.map(|doubt| doubt.entry).or_else(|| device.take(id, &mut self.index))
            {
                self.finish(number, &entry, Outcome::Moved, &mut commit);
            }
        }
        let Some(device) = self.devices.get_mut(number) else { return };
        device.commit(commit, batch, &mut self.last_change);
        self.shrink_if_idle(number);
    }

    /// Completes a move once the peer serves the device. The token is kept, so that only the device itself is
    /// redirected.
    fn complete_departure(&mut self, now: Now, number: u32, batch: &mut Batch) {
        let Some((state, device)) = self.moves.states.get_mut(&number).zip(self.devices.get_mut(number))
        else {
            return;
        };
        let mut commit = Commit::default();
        (state.incoming, state.tombstones) = (Vec::new(), Vec::new());
        state.transferred.retain(|ids| !oldest_entries(device, ids, 1).is_empty());
        for id in std::mem::take(&mut device.active().tombstones) {
            commit.remove(keys::tombstone(number, id));
        }
        // From now on the peer decides whether the device is disabled or paused.
        device.set_access_state(AccessState {
            credential: device.access_state().credential,
            ..AccessState::default()
        });
        device.save_record(&mut commit);
        self.notices.push(device.name, NoticeKind::Moved, format!("gateway {} serves it now", state.peer));
        self.moves.retain_aliases(number, |_| false, &mut commit);
        self.discard_hosted_session(number, &mut commit);
        self.leave_all_groups(number, &mut commit);
        self.set_role(now, number, Role::Away, commit, batch);
    }

    fn retry_later(&mut self, now: Now, number: u32, reason: String) {
        let Some(state) = self.moves.states.get_mut(&number) else { return };
        let wait = RETRY_MAX / (32 >> state.progress.refusals);
        (state.progress.refusals, state.progress.stall_reason) =
            ((state.progress.refusals + 1).min(5), Some(reason));
        self.moves.schedule(number, Some(now.instant + wait));
    }
}

/// Returns the id of the device's newest waiting or in-doubt message, or 0 if it has none.
pub(super) fn newest_id(device: &Device) -> Id {
    let in_doubt = device.active.as_ref().and_then(|active| active.in_doubt.keys().next_back().copied());
    device.queue.last_id().max(in_doubt).unwrap_or(Id::from_u64(0))
}

/// Returns up to `max` of the device's oldest waiting or in-doubt messages within `ids`, in id order.
pub(super) fn oldest_entries(device: &Device, ids: &RangeInclusive<Id>, max: usize) -> Vec<Entry> {
    let in_doubt = device.active.iter().flat_map(|active| active.in_doubt.range(ids.start()..));
    let in_doubt = in_doubt.take_while(|(id, _)| ids.contains(id)).take(max).map(|(_, doubt)| doubt.entry);
    let mut entries: Vec<Entry> = in_doubt.chain(device.queue.first_entries_within(ids, max)).collect();
    entries.sort_unstable_by_key(|entry| entry.id);
    entries.truncate(max);
    entries
}
