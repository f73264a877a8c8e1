//! Moves a device and all of its state to another gateway (exactly-once.md#moving-a-device).
//!
//! ```text
//!  old:  Home ──move──> Leaving ──linked, outbox clear──> Frozen ──END answered──> Away (forwards, redirects)
//!                                                           └─abandon─> Abandoning ──> Regaining ──END──> Home
//!  new:  ──BEGIN──> Arriving ──END──> Home
//!                      └─ABANDON─> Returning ──END answered──> Away
//! ```
//!
//! An abandoned move is a move back, under the same rules. This module has the parts that operators and
//! devices see. `send` is the old gateway's side, `receive` the new gateway's, and `state` the state that both
//! keep. `flush` preserves message order when a device returns by way of a third gateway, and `unreachable_peer` handles
//! unreachable peers.

mod flush;
mod unreachable_peer;
mod receive;
mod send;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Instant;

use mq_wire::QMgrName;
use store::{Batch, Commit, Id};

use super::device::Flags;
use super::sessions::spread_ms;
use super::{Area, AreaEffect, OnboardError, keys};
use crate::frame::{ErrorCode, Frame};
use crate::peer::{MoveId, list, put_list};
use crate::wire::Cursor;
use crate::{ConnId, DecodeError, DeviceName, Now, RequestId, StoreIdentity, Uid};

pub use unreachable_peer::AdoptError;
pub use state::Role;
use state::{Progress, Stay};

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

/// The reason why a move command was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MoveError {
    /// The device does not exist, or is already being moved or has moved.
    #[error(transparent)]
    Device(#[from] OnboardError),
    /// The gateway is not a configured peer.
    #[error("gateway {0} is not known: both gateways need a [[peer]] for the other in their configuration")]
    UnknownPeer(QMgrName),
    /// The device is being removed.
    #[error("device {0} is being removed; `devices enable` cancels the removal")]
    Retiring(DeviceName),
    /// There is no move to abandon.
    #[error(
        "device {0} is not being moved from here; a move can be abandoned only at the gateway that started it, before it completes"
    )]
    NotLeaving(DeviceName),
}

/// The state of all current and past device moves.
#[derive(Debug, Default)]
pub(super) struct Moves {
    stays: BTreeMap<u32, Box<Stay>>,
    /// The uids by which devices may know the messages that were in doubt when they moved here. Kept until
    /// the device's next RESUME.
    aliases: BTreeMap<u32, BTreeMap<Id, Uid>>,
    /// For each peer, the devices that have a request to send, ordered by due time.
    due: BTreeMap<QMgrName, BTreeSet<(Instant, u32)>>,
    /// Devices whose entries a move has requested. They stay in memory until the move is retried.
    pub(super) wanted: BTreeSet<u32>,
    /// Completed moves of devices that have since been removed. The sending gateways may not have learned of
    /// the completion.
    ended: BTreeMap<DeviceName, Vec<MoveId>>,
    /// The newest connection from each peer.
    links: BTreeMap<QMgrName, ConnId>,
    watch: unreachable_peer::Watch,
}

impl Moves {
    pub(super) fn role(&self, number: u32) -> Role {
        self.stays.get(&number).map_or(Role::Home, |stay| stay.role)
    }

    /// Returns the ids of the messages that moved with the device. They are delivered first, because those
    /// that waited here reached MQ later.
    pub(super) fn ahead(&self, number: u32) -> &[RangeInclusive<Id>] {
        self.stays.get(&number).map_or(&[], |stay| &stay.ahead)
    }

    /// Returns whether the device was served from `store` before it moved here.
    pub(super) fn came_from(&self, number: u32, store: StoreIdentity) -> bool {
        self.stays.get(&number).is_some_and(|stay| stay.givers.contains(&store))
    }

    pub(super) fn session_offset(&self, number: u32) -> u64 {
        self.stays.get(&number).map_or(0, |stay| stay.session_offset)
    }

    pub(super) fn tombstones(&self, number: u32) -> usize {
        self.stays.get(&number).map_or(0, |stay| stay.tombstones.len())
    }

    /// Returns the uid by which the device knows a message of this store.
    pub(super) fn known_as(&self, number: u32, uid: Uid) -> Uid {
        self.aliases.get(&number).and_then(|aliases| aliases.get(&uid.id)).copied().unwrap_or(uid)
    }

    pub(super) fn view(&self, number: u32) -> Option<MoveView> {
        let stay = self.stays.get(&number).filter(|stay| stay.role != Role::Home)?;
        Some(MoveView { role: stay.role, peer: stay.peer, trouble: stay.progress.trouble.clone() })
    }

    pub(super) fn recover_stay(&mut self, number: u32, value: &[u8]) -> Result<Role, DecodeError> {
        self.stays.insert(number, Box::new(Stay::from_bytes(value)?));
        Ok(self.role(number))
    }

    pub(super) fn recover_alias(&mut self, number: u32, id: Id, value: &[u8]) -> Result<(), DecodeError> {
        self.aliases.entry(number).or_default().insert(id, Uid::read(&mut Cursor::new(value))?);
        Ok(())
    }

    pub(super) fn recover_ended(&mut self, device: DeviceName, value: &[u8]) -> Result<(), DecodeError> {
        self.ended.insert(device, list(&mut Cursor::new(value), MoveId::read)?);
        Ok(())
    }

    /// Removes the move state of a device that `commit` deletes, keeping only the ids of its completed moves.
    pub(super) fn forget(&mut self, (number, device): (u32, &DeviceName), commit: &mut Commit) {
        self.schedule(number, None);
        self.keep_aliases(number, |_| false, commit);
        let Some(stay) = self.stays.remove(&number) else { return };
        commit.remove(keys::stay(number));
        for id in stay.receipts.iter().map(|receipt| receipt.ended).filter(|id| *id != MoveId::default()) {
            self.ended.entry(*device).or_default().push(id);
        }
        if let Some(ended) = self.ended.get(device) {
            store_ended(device, ended, commit);
        }
    }

    /// Schedules forwarding after new messages were queued for a device that has moved away.
    pub(super) fn arrived(&mut self, number: u32, now: Instant) {
        if self.stays.get(&number).is_some_and(|stay| stay.role == Role::Away && stay.progress.due.is_none())
        {
            self.schedule(number, Some(now));
        }
    }

    fn schedule(&mut self, number: u32, at: Option<Instant>) {
        let Some(stay) = self.stays.get_mut(&number) else { return };
        let due = self.due.entry(stay.peer).or_default();
        if let Some(before) = std::mem::replace(&mut stay.progress.due, at) {
            due.remove(&(before, number));
        }
        due.extend(at.map(|at| (at, number)));
    }

    fn keep_aliases(&mut self, number: u32, keeps: impl Fn(&Id) -> bool, commit: &mut Commit) {
        let Some(aliases) = self.aliases.get_mut(&number) else { return };
        for (id, _) in aliases.extract_if(.., |id, _| !keeps(id)) {
            commit.remove(keys::alias(number, id));
        }
        if aliases.is_empty() {
            self.aliases.remove(&number);
        }
    }

    /// Initializes the device's move state for a new move.
    fn open(&mut self, number: u32, peer: QMgrName, id: MoveId) {
        self.schedule(number, None);
        let stay = self.stays.entry(number).or_insert_with(|| Box::new(Stay::new(peer)));
        (stay.peer, stay.id, stay.progress) = (peer, id, Progress::default());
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
        let last = self.moves.stays.get(&number).map(|stay| stay.id).unwrap_or_default();
        self.moves.open(number, to, MoveId { ordered_ms: now.wall_ms, ..last.next() });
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
            Some(MoveView { role, peer, .. }) => Err(moving(device, role, peer).into()),
            None if self.standing(device)?.1.access.is_retiring() => Err(MoveError::Retiring(*device)),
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
    pub fn troubled_moves(&self) -> impl Iterator<Item = (DeviceName, MoveView)> {
        let sending = self.moves.due.values().flatten().map(|(_, number)| *number);
        let numbers = sending.chain(self.moves.unscheduled_arrivals());
        let views = numbers.filter_map(|number| self.name_of(number).zip(self.moves.view(number)));
        views.filter(|(_, view)| view.trouble.is_some())
    }

    /// Returns the number of a device that this gateway serves. Fails if it has moved or is held by a move.
    pub(super) fn own_number(&self, device: &DeviceName) -> Result<u32, OnboardError> {
        let number = self.number(device)?;
        match self.moves.stays.get(&number).filter(|stay| stay.role.is_held()) {
            Some(stay) => Err(moving(device, stay.role, stay.peer)),
            None => Ok(number),
        }
    }

    /// Like [`Self::own_number`], but also accepts a device that has moved away if no forwarded batch is
    /// unacknowledged. Its local messages can then be deleted safely.
    pub(super) fn settled_number(&self, device: &DeviceName) -> Result<u32, OnboardError> {
        let number = self.number(device)?;
        match self.moves.stays.get(&number).filter(|stay| stay.role == Role::Away) {
            Some(stay) if stay.progress.is_unanswered => {
                Err(OnboardError::Forwarding { device: *device, peer: stay.peer })
            }
            Some(_) => Ok(number),
            None => self.own_number(device),
        }
    }

    /// Refuses or redirects the HELLO of a device that is being moved or has moved. Returns whether it did.
    pub(super) fn turn_away(
        &self,
        number: u32,
        (conn, request): (ConnId, RequestId),
        version: u16,
        out: &mut Vec<AreaEffect>,
    ) -> bool {
        let Some(stay) = self.moves.stays.get(&number).filter(|stay| stay.role.is_held()) else {
            return false;
        };
        let mut say = |frame| out.push(AreaEffect::Frame { conn, needs: Some(self.newest), request, frame });
        let (gateway, address) = (stay.peer, self.settings.peers.get(&stay.peer));
        let why = if stay.role == Role::Away {
            if let Some(address) = address.filter(|_| version >= 2) {
                say(Frame::Redirect { gateway, address: address.clone() });
            }
            let at = address.map_or_else(String::new, |address| format!(" at {address}"));
            say(Frame::error(ErrorCode::MOVED, 0, format!("the device was moved to gateway {gateway}{at}")));
            ErrorCode::MOVED
        } else {
            say(Frame::error(ErrorCode::LATER, RETRY_MS + spread_ms(conn), "the device is being moved"));
            ErrorCode::LATER
        };
        out.push(AreaEffect::Close { conn, why });
        true
    }

    /// Returns a map from the uids that a device knows from another gateway to the local uids of the same
    /// messages.
    pub(super) fn local_names(&self, number: u32) -> BTreeMap<Uid, Uid> {
        let aliases = self.moves.aliases.get(&number).into_iter().flatten();
        aliases.map(|(id, known)| (*known, self.uid(*id))).collect()
    }

    /// Cleans up the move state at the end of a RESUME, in which the device has reported on all of its
    /// messages from other gateways.
    pub(super) fn resumed_after_move(&mut self, number: u32, commit: &mut Commit) {
        let Some((stay, device)) = self.moves.stays.get_mut(&number).zip(self.devices.get_mut(number)) else {
            return;
        };
        let (late, ranges) = (std::mem::take(&mut stay.tombstones).len(), stay.ahead.len());
        stay.ahead.retain(|ids| !send::oldest(device, ids, 1).is_empty());
        if late > 0 {
            device.count(super::Counter::Late, late as u64);
        }
        if late > 0 || stay.ahead.len() < ranges {
            commit.set(keys::stay(number), stay.to_bytes());
        }
        // Keep the aliases of rejected messages, because the response must use the uid that the device knows.
        let doubt = &device.live().doubt;
        self.moves.keep_aliases(number, |id| doubt.contains_key(id), commit);
    }

    /// Resumes the moves after a restart. Any local message may be part of a batch whose response was lost.
    pub(super) fn resume_moves(&mut self, now: Now) {
        for number in self.moves.stays.keys().copied().collect::<Vec<_>>() {
            if self.reschedule(now, number)
                && let Some(stay) = self.moves.stays.get_mut(&number)
            {
                stay.progress.is_unanswered = true;
                let is_lost = !self.settings.peers.contains_key(&stay.peer);
                stay.progress.trouble = is_lost.then(|| MoveError::UnknownPeer(stay.peer).to_string());
            }
        }
    }

    /// Updates the device's schedule, and returns whether it has a request to send.
    fn reschedule(&mut self, now: Now, number: u32) -> bool {
        let forwards = self
            .devices
            .get(number)
            .is_some_and(|device| !device.access.is_retiring() && device.queue.len() + device.in_doubt() > 0);
        let role = self.moves.role(number);
        let flushes =
            self.moves.stays.get(&number).is_some_and(|stay| stay.progress.is_flushing(now.instant));
        let has_work = role.sends() && (role != Role::Away || forwards || flushes);
        self.moves.schedule(number, has_work.then_some(now.instant));
        self.moves.watch.set_awaited(number, role.receives());
        has_work
    }

    /// Sets a new role, and stores the move state in the same unit as `commit`.
    fn set_role(&mut self, now: Now, number: u32, role: Role, mut commit: Commit, batch: &mut Batch) {
        let Some((stay, device)) = self.moves.stays.get_mut(&number).zip(self.devices.get_mut(number)) else {
            return;
        };
        (stay.role, stay.progress.trouble) = (role, None);
        commit.set(keys::stay(number), stay.to_bytes());
        if device.flags.set(Flags::HELD, role.is_held()) && !role.is_held() {
            // The expiry sweep skipped the device while it was held, so schedule it again.
            self.index.looked(device, device.queue.next_ms());
        }
        device.commit(commit, batch, &mut self.newest);
        self.set_timer(number);
        self.rest(number);
        self.reschedule(now, number);
    }
}

fn store_ended(device: &DeviceName, ended: &[MoveId], commit: &mut Commit) {
    if ended.is_empty() {
        commit.remove(keys::ended_moves(device));
    } else {
        let mut value = Vec::new();
        put_list(ended, &mut value, |id, out| id.write(out));
        commit.set(keys::ended_moves(device), value);
    }
}

fn moving(device: &DeviceName, role: Role, peer: QMgrName) -> OnboardError {
    match role {
        Role::Away => OnboardError::Moved { device: *device, peer },
        _ => OnboardError::Moving { device: *device, peer },
    }
}

/// Returns whether an encoded move state holds back its device's messages. An unreadable state returns
/// `false`, and makes recovery fail elsewhere.
pub(super) fn is_held(stored: &[u8]) -> bool {
    Stay::from_bytes(stored).is_ok_and(|stay| stay.role.is_held())
}
