//! Moves a device and all of its state to another gateway (exactly-once.md#moving-a-device).
//!
//! ```text
//!  old:  Home ──move──> Leaving ──linked, outbox clear──> Frozen ──END answered──> Away (forwards, redirects)
//!                                                           └─abandon─> Abandoning ──> Regaining ──END──> Home
//!  new:  ──BEGIN──> Arriving ──END──> Home
//!                      └─ABANDON─> Returning ──END answered──> Away
//! ```
//!
//! An abandoned move is a move back, under the same rules. Adoption leads to Home without the peer. This module has the parts that operators and
//! devices see. `send` is the old gateway's side, `receive` the new gateway's, and `state` the state that
//! both keep. `flush` preserves message order when a device returns by way of a third gateway, and
//! `unreachable_peer` handles unreachable peers.

mod error;
mod flush;
mod receive;
mod send;
mod state;
mod unreachable_peer;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Instant;

use mq_wire::QMgrName;
use store::{Batch, Commit, Id};

use super::device::Flags;
use super::sessions::jitter_ms;
use super::{Area, AreaEffect, MoveError, OnboardError, keys};
use crate::frame::{ErrorCode, Frame};
use crate::peer::{MoveId, put_list, read_list};
use crate::wire::Cursor;
use crate::{ConnId, DecodeError, DeviceName, Now, RequestId, StoreIdentity, Uid};

pub use state::Role;
use state::{MoveState, TransferProgress};

/// The retry delay for a device that connects while it is being moved.
const RETRY_MS: u32 = 500;

/// The status of a device that is being moved or has moved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveView {
    /// This gateway's role in the move.
    pub role: Role,
    /// The other gateway.
    pub peer: QMgrName,
    /// The reason why the move is stalled, if it is.
    pub trouble: Option<String>,
}

/// The state of all current and past device moves.
#[derive(Debug, Default)]
pub(super) struct Moves {
    states: BTreeMap<u32, Box<MoveState>>,
    /// The uids by which devices may know the messages that were in doubt when they moved here. Kept until
    /// the device's next RESUME.
    aliases: BTreeMap<u32, BTreeMap<Id, Uid>>,
    /// For each peer, the devices that have a request to send, ordered by due time.
    due: BTreeMap<QMgrName, BTreeSet<(Instant, u32)>>,
    /// Devices whose entries a move has requested. They stay in memory until the move is retried.
    pub(super) pinned: BTreeSet<u32>,
    /// Completed moves of devices that have since been removed. The sending gateways may not have learned of
    /// the completion.
    completed: BTreeMap<DeviceName, Vec<MoveId>>,
    /// The newest connection from each peer.
    links: BTreeMap<QMgrName, ConnId>,
    monitor: unreachable_peer::MoveMonitor,
}

impl Moves {
    pub(super) fn role(&self, number: u32) -> Role {
        self.states.get(&number).map_or(Role::Home, |state| state.role)
    }

    /// Returns the ids of the messages that moved with the device. They are delivered first, because those
    /// that waited here reached MQ later.
    pub(super) fn transferred_ids(&self, number: u32) -> &[RangeInclusive<Id>] {
        self.states.get(&number).map_or(&[], |state| &state.transferred)
    }

    /// Returns whether the device was served from `store` before it moved here.
    pub(super) fn was_served_by(&self, number: u32, store: StoreIdentity) -> bool {
        self.states.get(&number).is_some_and(|state| state.previous_stores.contains(&store))
    }

    pub(super) fn session_offset(&self, number: u32) -> u64 {
        self.states.get(&number).map_or(0, |state| state.session_offset)
    }

    pub(super) fn tombstones(&self, number: u32) -> usize {
        self.states.get(&number).map_or(0, |state| state.tombstones.len())
    }

    /// Returns the uid by which the device knows a message of this store.
    pub(super) fn device_uid(&self, number: u32, uid: Uid) -> Uid {
        self.aliases.get(&number).and_then(|aliases| aliases.get(&uid.id)).copied().unwrap_or(uid)
    }

    pub(super) fn view(&self, number: u32) -> Option<MoveView> {
        let state = self.states.get(&number).filter(|state| state.role != Role::Home)?;
        Some(MoveView { role: state.role, peer: state.peer, trouble: state.progress.stall_reason.clone() })
    }

    pub(super) fn recover_state(&mut self, number: u32, value: &[u8]) -> Result<Role, DecodeError> {
        self.states.insert(number, Box::new(MoveState::from_bytes(value)?));
        Ok(self.role(number))
    }

    pub(super) fn recover_alias(&mut self, number: u32, id: Id, value: &[u8]) -> Result<(), DecodeError> {
        self.aliases.entry(number).or_default().insert(id, Uid::read(&mut Cursor::new(value))?);
        Ok(())
    }

    pub(super) fn recover_completed(&mut self, device: DeviceName, value: &[u8]) -> Result<(), DecodeError> {
        self.completed.insert(device, read_list(&mut Cursor::new(value), MoveId::read)?);
        Ok(())
    }

    /// Removes the move state of a device that `commit` deletes, keeping only the ids of its completed moves.
    pub(super) fn remove_device(&mut self, number: u32, device: &DeviceName, commit: &mut Commit) {
        self.schedule(number, None);
        self.retain_aliases(number, |_| false, commit);
        let Some(state) = self.states.remove(&number) else { return };
        commit.remove(keys::move_state(number));
        for id in
            state.receipts.iter().map(|receipt| receipt.completed_move).filter(|id| *id != MoveId::default())
        {
            self.completed.entry(*device).or_default().push(id);
        }
        if let Some(completed) = self.completed.get(device) {
            save_completed(device, completed, commit);
        }
    }

    /// Schedules forwarding after new messages were queued for a device that has moved away.
    pub(super) fn schedule_forwarding(&mut self, number: u32, now: Instant) {
        if self
            .states
            .get(&number)
            .is_some_and(|state| state.role == Role::Away && state.progress.due.is_none())
        {
            self.schedule(number, Some(now));
        }
    }

    fn schedule(&mut self, number: u32, at: Option<Instant>) {
        let Some(state) = self.states.get_mut(&number) else { return };
        let due = self.due.entry(state.peer).or_default();
        if let Some(before) = std::mem::replace(&mut state.progress.due, at) {
            due.remove(&(before, number));
        }
        due.extend(at.map(|at| (at, number)));
    }

    fn retain_aliases(&mut self, number: u32, keep: impl Fn(&Id) -> bool, commit: &mut Commit) {
        let Some(aliases) = self.aliases.get_mut(&number) else { return };
        for (id, _) in aliases.extract_if(.., |id, _| !keep(id)) {
            commit.remove(keys::alias(number, id));
        }
        if aliases.is_empty() {
            self.aliases.remove(&number);
        }
    }

    /// Initializes the device's move state for a new move.
    fn begin(&mut self, number: u32, peer: QMgrName, id: MoveId) {
        self.schedule(number, None);
        let state = self.states.entry(number).or_insert_with(|| Box::new(MoveState::new(peer)));
        (state.peer, state.id, state.progress) = (peer, id, TransferProgress::default());
    }
}

impl Area {
    /// Starts a move, which [`Area::next_requests`] then drives, even after a restart. Repeating the call has
    /// no effect.
    pub fn move_device(
        &mut self,
        now: Now,
        device: &DeviceName,
        to: QMgrName,
        batch: &mut Batch,
    ) -> Result<(), MoveError> {
        if !self.may_move(device, to)? {
            return Ok(());
        }
        let number = self.number(device)?;
        let last = self.moves.states.get(&number).map(|state| state.id).unwrap_or_default();
        self.moves.begin(number, to, MoveId { ordered_ms: now.wall_ms, ..last.next() });
        self.set_role(now, number, Role::Leaving, Commit::default(), batch);
        Ok(())
    }

    /// Checks [`Area::move_device`] without changing anything, and returns `false` if that move has already
    /// been started.
    #[doc(hidden)]
    pub fn may_move(&self, device: &DeviceName, to: QMgrName) -> Result<bool, MoveError> {
        let number = self.number(device)?;
        if !self.settings.peers.contains_key(&to) {
            return Err(MoveError::UnknownPeer(to));
        }
        match self.moves.view(number) {
            Some(MoveView { role: Role::Leaving | Role::Frozen | Role::Away, peer, .. }) if peer == to => {
                Ok(false)
            }
            Some(MoveView { role, peer, .. }) => Err(move_state_error(device, role, peer).into()),
            None if self.access_state(device)?.1.access.is_retiring() => Err(MoveError::Retiring(*device)),
            None => Ok(true),
        }
    }

    /// Cancels a move. Once the device is frozen this needs the agreement of the peer, which may respond that
    /// it is too late.
    pub fn abandon_move(
        &mut self,
        now: Now,
        device: &DeviceName,
        batch: &mut Batch,
    ) -> Result<(), MoveError> {
        let role = self.may_abandon(device)?;
        self.set_role(now, self.number(device)?, role, Commit::default(), batch);
        Ok(())
    }

    /// Checks [`Area::abandon_move`], and returns the role that the device would get.
    #[doc(hidden)]
    pub fn may_abandon(&self, device: &DeviceName) -> Result<Role, MoveError> {
        match self.moves.role(self.number(device)?) {
            Role::Leaving => Ok(Role::Home),
            Role::Frozen => Ok(Role::Abandoning),
            // Keep the role, so that the request to the peer is repeated.
            role @ (Role::Abandoning | Role::Regaining) => Ok(role),
            _ => Err(MoveError::NotLeaving(*device)),
        }
    }

    /// Returns the devices whose move or forwarding is stalled.
    pub fn stalled_moves(&self) -> impl Iterator<Item = (DeviceName, MoveView)> {
        let sending = self.moves.due.values().flatten().map(|(_, number)| *number);
        // A device stays scheduled if its messages are purged while the peer is unreachable.
        let sending = sending.filter(|number| self.has_peer_request(self.now, *number));
        let numbers = sending.chain(self.moves.unscheduled_incoming_moves());
        let views = numbers.filter_map(|number| self.name_of(number).zip(self.moves.view(number)));
        views.filter(|(_, view)| view.trouble.is_some())
    }

    /// Returns the number of a device that this gateway serves. Fails if it has moved or is held by a move.
    pub(super) fn served_device_number(&self, device: &DeviceName) -> Result<u32, OnboardError> {
        let number = self.number(device)?;
        match self.moves.states.get(&number).filter(|state| state.role.is_locked_by_move()) {
            Some(state) => Err(move_state_error(device, state.role, state.peer)),
            None => Ok(number),
        }
    }

    /// Returns whether a record is an actual device of this gateway, rather than of a peer.
    pub(super) fn belongs_here(&self, device: &super::device::Device) -> bool {
        device.is_known() && !self.moves.role(device.number).belongs_to_peer()
    }

    /// Like [`Self::served_device_number`], but also accepts a device that has moved away if no forwarded batch is
    /// unacknowledged. Its local messages can then be deleted safely.
    pub(super) fn deletable_device_number(&self, device: &DeviceName) -> Result<u32, OnboardError> {
        let number = self.number(device)?;
        match self.moves.states.get(&number).filter(|state| state.role == Role::Away) {
            Some(state) if state.progress.has_unacked_batch => {
                Err(OnboardError::Forwarding { device: *device, peer: state.peer })
            }
            Some(_) => Ok(number),
            None => self.served_device_number(device),
        }
    }

    /// Refuses or redirects the HELLO of a device that is being moved or has moved. Returns whether it did.
    pub(super) fn refuse_if_moving(
        &self,
        number: u32,
        conn: ConnId,
        request: RequestId,
        version: u16,
        out: &mut Vec<AreaEffect>,
    ) -> bool {
        let Some(state) = self.moves.states.get(&number).filter(|state| state.role.is_locked_by_move())
        else {
            return false;
        };
        let mut send_frame =
            |frame| out.push(AreaEffect::Frame { conn, needs: Some(self.last_change), request, frame });
        let (gateway, address) = (state.peer, self.settings.peers.get(&state.peer));
        let code = if state.role == Role::Away {
            if let Some(address) = address.filter(|_| version >= 2) {
                send_frame(Frame::Redirect { gateway, address: address.clone() });
            }
            let at = address.map_or_else(String::new, |address| format!(" at {address}"));
            send_frame(Frame::error(
                ErrorCode::MOVED,
                0,
                format!("the device was moved to gateway {gateway}{at}"),
            ));
            ErrorCode::MOVED
        } else {
            send_frame(Frame::error(
                ErrorCode::LATER,
                RETRY_MS + jitter_ms(conn),
                "the device is being moved",
            ));
            ErrorCode::LATER
        };
        out.push(AreaEffect::Close { conn, why: code });
        true
    }

    /// Returns a map from the uids that a device knows from another gateway to the local uids of the same
    /// messages.
    pub(super) fn local_uids(&self, number: u32) -> BTreeMap<Uid, Uid> {
        let aliases = self.moves.aliases.get(&number).into_iter().flatten();
        aliases.map(|(id, device_uid)| (*device_uid, self.uid(*id))).collect()
    }

    /// Cleans up the move state at the end of a RESUME, in which the device has reported on all of its
    /// messages from other gateways.
    pub(super) fn finish_resume_after_move(&mut self, number: u32, commit: &mut Commit) {
        let Some((state, device)) = self.moves.states.get_mut(&number).zip(self.devices.get_mut(number))
        else {
            return;
        };
        let (late, ranges) = (std::mem::take(&mut state.tombstones).len(), state.transferred.len());
        state.transferred.retain(|ids| !send::oldest_entries(device, ids, 1).is_empty());
        if late > 0 {
            device.count(super::Counter::Late, late as u64);
        }
        if late > 0 || state.transferred.len() < ranges {
            commit.set(keys::move_state(number), state.to_bytes());
        }
        // Keep the aliases of rejected messages, because the response must use the uid that the device knows.
        let in_doubt = &device.active().in_doubt;
        self.moves.retain_aliases(number, |id| in_doubt.contains_key(id), commit);
    }

    /// Resumes the moves after a restart. Any local message may be part of a batch whose response was lost.
    pub(super) fn resume_moves(&mut self, now: Now) {
        for number in self.moves.states.keys().copied().collect::<Vec<_>>() {
            let has_work = self.reschedule(now, number);
            let Some(state) = self.moves.states.get_mut(&number) else { continue };
            if self.settings.peers.contains_key(&state.peer) {
                state.progress.has_unacked_batch = has_work;
            } else if state.role.can_send_to_peer() {
                // The operator has given the peer up, so nothing may wait for its response.
                state.progress.stall_reason = Some(MoveError::UnknownPeer(state.peer).to_string());
            }
        }
    }

    /// Updates the device's schedule, and returns whether it has a request to send.
    fn reschedule(&mut self, now: Now, number: u32) -> bool {
        let has_work = self.has_peer_request(now.instant, number);
        self.moves.schedule(number, has_work.then_some(now.instant));
        self.moves.monitor.set_incoming(number, self.moves.role(number).is_move_target());
        has_work
    }

    fn has_peer_request(&self, now: Instant, number: u32) -> bool {
        let forwards = self.devices.get(number).is_some_and(|device| {
            !device.access.is_retiring() && device.queue.len() + device.in_doubt_count() > 0
        });
        let role = self.moves.role(number);
        let flushes = self.moves.states.get(&number).is_some_and(|state| state.progress.is_flushing(now));
        role.can_send_to_peer() && (role != Role::Away || forwards || flushes)
    }

    /// Sets a new role, and stores the move state in the same unit as `commit`.
    fn set_role(&mut self, now: Now, number: u32, role: Role, mut commit: Commit, batch: &mut Batch) {
        let Some((state, device)) = self.moves.states.get_mut(&number).zip(self.devices.get_mut(number))
        else {
            return;
        };
        if state.role.belongs_to_peer() != role.belongs_to_peer() {
            self.presence_changes.push(number, None);
        }
        (state.role, state.progress.stall_reason) = (role, None);
        commit.set(keys::move_state(number), state.to_bytes());
        if device.flags.set(Flags::HELD, role.is_locked_by_move()) && !role.is_locked_by_move() {
            // The expiry sweep skipped the device while it was held, so schedule it again.
            self.index.reschedule(device, device.queue.next_expiry_ms());
            let waiting = Vec::from_iter(device.queue.iter().map(|entry| entry.id));
            self.withdraw_obsolete(number, &waiting, &mut commit);
        }
        let Some(device) = self.devices.get_mut(number) else { return };
        device.commit(commit, batch, &mut self.last_change);
        self.set_timer(number);
        self.shrink_if_idle(number);
        self.reschedule(now, number);
    }
}

fn save_completed(device: &DeviceName, completed: &[MoveId], commit: &mut Commit) {
    if completed.is_empty() {
        commit.remove(keys::completed_moves(device));
    } else {
        let mut value = Vec::new();
        put_list(completed, &mut value, |id, out| id.write(out));
        commit.set(keys::completed_moves(device), value);
    }
}

fn move_state_error(device: &DeviceName, role: Role, peer: QMgrName) -> OnboardError {
    match role {
        Role::Away => OnboardError::Moved { device: *device, peer },
        _ => OnboardError::Moving { device: *device, peer },
    }
}

/// Returns whether an encoded move state holds back its device's messages. An unreadable state returns
/// `false`, and makes recovery fail elsewhere.
pub(super) fn is_locked_by_move(stored: &[u8]) -> bool {
    MoveState::from_bytes(stored).is_ok_and(|state| state.role.is_locked_by_move())
}
