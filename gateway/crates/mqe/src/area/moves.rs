//! The state of the moves of devices between gateways, and the rules of their protocol (exactly-once.md#moving-a-device).
//!
//! ```text
//!  old:  Home ──move──> Leaving ──linked, outbox clear──> Frozen ──END answered──> Away (forwards, redirects)
//!                                                           └─abandon─> Abandoning ──> Regaining ──END──> Home
//!  new:  ──BEGIN──> Arriving ──END──> Home
//!                      └─ABANDON─> Returning ──END answered──> Away
//! ```
//!
//! An abandoned move is a move back, under the same rules. Adoption leads to Home without the peer. This module has the
//! parts that operators and devices see. `send` is the old gateway's side, `receive` the new gateway's, and `state` the state
//! that both keep. `flush` preserves message order when a device returns by way of a third gateway, and `monitor` handles
//! unreachable peers.

mod error;
mod flush;
mod monitor;
mod receive;
mod send;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Instant;

use mq_wire::QMgrName;
use store::{Commit, Id};

use crate::area::common::{AreaSettings, DeviceNumber, MoveError, OnboardError, jitter_ms, keys};
use crate::area::messages::{Counter, Messages, Transaction};
use crate::area::registry::{Recipient, Registry, Role};
use crate::frame::{ErrorCode, Frame};
use crate::peer::{MoveId, put_list, read_list};
use crate::wire::Cursor;
use crate::{ConnId, DecodeError, DeviceName, Now, StoreIdentity, Uid};
pub(crate) use error::{FreezeError, RequestError};
use monitor::MoveMonitor;
pub(crate) use receive::Demand;
pub(crate) use send::{BatchBudget, Consequence, prepare_freeze};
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
#[derive(Debug)]
pub(crate) struct Moves {
    settings: Arc<AreaSettings>,
    states: BTreeMap<DeviceNumber, Box<MoveState>>,
    /// The uids by which devices may know the messages that were in doubt when they moved here. Kept until
    /// the device's next RESUME.
    aliases: BTreeMap<DeviceNumber, BTreeMap<Id, Uid>>,
    /// For each peer, the devices that have a request to send, ordered by due time.
    due: BTreeMap<QMgrName, BTreeSet<(Instant, DeviceNumber)>>,
    /// Completed moves of devices that have since been removed. The sending gateways may not have learned of
    /// the completion.
    completed: BTreeMap<DeviceName, Vec<MoveId>>,
    /// The newest connection from each peer.
    links: BTreeMap<QMgrName, ConnId>,
    monitor: MoveMonitor,
}

impl Moves {
    pub(crate) fn new(settings: Arc<AreaSettings>) -> Self {
        Self {
            settings,
            states: BTreeMap::new(),
            aliases: BTreeMap::new(),
            due: BTreeMap::new(),
            completed: BTreeMap::new(),
            links: BTreeMap::new(),
            monitor: MoveMonitor::default(),
        }
    }

    pub(crate) fn role(&self, number: DeviceNumber) -> Role {
        self.states.get(&number).map_or(Role::Home, |state| state.role)
    }

    /// Returns the ids of the messages that moved with the device. They are delivered first, because those
    /// that waited here reached MQ later.
    pub(crate) fn transferred_ids(&self, number: DeviceNumber) -> &[RangeInclusive<Id>] {
        self.states.get(&number).map_or(&[], |state| &state.transferred)
    }

    /// Returns whether the device was served from `store` before it moved here.
    pub(crate) fn was_served_by(&self, number: DeviceNumber, store: StoreIdentity) -> bool {
        self.states.get(&number).is_some_and(|state| state.previous_stores.contains(&store))
    }

    pub(crate) fn session_offset(&self, number: DeviceNumber) -> u64 {
        self.states.get(&number).map_or(0, |state| state.session_offset)
    }

    pub(crate) fn tombstones(&self, number: DeviceNumber) -> usize {
        self.states.get(&number).map_or(0, |state| state.tombstones.len())
    }

    /// Returns the uid by which the device knows a message of this store.
    pub(crate) fn device_uid(&self, number: DeviceNumber, uid: Uid) -> Uid {
        self.aliases.get(&number).and_then(|aliases| aliases.get(&uid.id)).copied().unwrap_or(uid)
    }

    /// Returns a map from the uids that a device knows from another gateway to the local uids of the same
    /// messages.
    pub(crate) fn local_uids(&self, number: DeviceNumber, messages: &Messages) -> BTreeMap<Uid, Uid> {
        let aliases = self.aliases.get(&number).into_iter().flatten();
        aliases.map(|(id, device_uid)| (*device_uid, messages.uid(*id))).collect()
    }

    pub(crate) fn view(&self, number: DeviceNumber) -> Option<MoveView> {
        let state = self.states.get(&number).filter(|state| state.role != Role::Home)?;
        Some(MoveView { role: state.role, peer: state.peer, trouble: state.progress.stall_reason.clone() })
    }

    pub(crate) fn has_unacked_batch(&self, number: DeviceNumber) -> bool {
        self.states.get(&number).is_some_and(|state| state.progress.has_unacked_batch)
    }

    /// Fails if a device has moved or is held by a move.
    pub(crate) fn check_served(&self, device: &Recipient) -> Result<(), OnboardError> {
        match self.states.get(&device.number).filter(|state| state.role.is_locked_by_move()) {
            Some(state) => Err(move_state_error(&device.name, state.role, state.peer)),
            None => Ok(()),
        }
    }

    /// Like [`Self::check_served`], but also accepts a device that has moved away if no forwarded batch is
    /// unacknowledged. Its local messages can then be deleted safely.
    pub(crate) fn check_deletable(&self, device: &Recipient) -> Result<(), OnboardError> {
        match self.states.get(&device.number).filter(|state| state.role == Role::Away) {
            Some(state) if state.progress.has_unacked_batch => {
                Err(OnboardError::Forwarding { device: device.name, peer: state.peer })
            }
            Some(_) => Ok(()),
            None => self.check_served(device),
        }
    }

    /// Checks that a move can start, and returns `false` if it has already been started.
    pub(crate) fn check_start(&self, device: &Recipient, to: QMgrName) -> Result<bool, MoveError> {
        if !self.settings.peers.contains_key(&to) {
            return Err(MoveError::UnknownPeer(to));
        }
        match self.view(device.number) {
            Some(MoveView { role: Role::Leaving | Role::Frozen | Role::Away, peer, .. }) if peer == to => {
                Ok(false)
            }
            Some(MoveView { role, peer, .. }) => Err(move_state_error(&device.name, role, peer).into()),
            None if device.is_retiring() => Err(MoveError::Retiring(device.name)),
            None => Ok(true),
        }
    }

    /// Initializes the state of a move from this gateway.
    pub(crate) fn start(&mut self, now: Now, number: DeviceNumber, to: QMgrName) {
        let last = self.states.get(&number).map(|state| state.id).unwrap_or_default();
        self.begin(number, to, MoveId { ordered_ms: now.wall_ms, ..last.next() });
    }

    /// Sets a new role, and stores the state of the move.
    pub(crate) fn set_role(
        &mut self,
        number: DeviceNumber,
        role: Role,
        registry: &mut Registry,
        messages: &mut Messages,
        tx: &mut Transaction,
    ) {
        let state = self.state_mut(number);
        state.role = role;
        state.progress.stall_reason = None;
        tx.set(keys::move_state(number), state.to_bytes());
        let was_held = registry[number].is_held();
        let was_arriving = registry[number].role() == Role::Arriving;
        registry.set_role(number, role);
        if was_arriving && role != Role::Arriving {
            messages.settle_spares(&registry[number], tx);
        }
        if was_held != role.is_locked_by_move() {
            messages.reclassify_moving(&registry[number]);
        }
        if was_held && !role.is_locked_by_move() {
            messages.on_move_ended(&registry[number], tx);
        }
    }

    /// Returns the devices whose move or forwarding is stalled.
    pub(crate) fn stalled(
        &self,
        registry: &Registry,
        messages: &Messages,
    ) -> impl Iterator<Item = (DeviceName, MoveView)> {
        let sending = self.due.values().flatten().map(|(_, number)| *number);
        // A device stays scheduled if its messages are purged while the peer is unreachable.
        let sending = sending
            .filter(|number| self.has_peer_request(messages.now().instant, &registry[*number], messages));
        let numbers = sending.chain(self.unscheduled_incoming_moves());
        let views = numbers.filter_map(|number| Some((registry[number].name, self.view(number)?)));
        views.filter(|(_, view)| view.trouble.is_some())
    }

    /// Returns the frames that refuse or redirect the HELLO of a device that is being moved or has moved, and their code.
    pub(crate) fn refusal(
        &self,
        number: DeviceNumber,
        conn: ConnId,
        version: u16,
    ) -> Option<(Vec<Frame>, ErrorCode)> {
        let state = self.states.get(&number).filter(|state| state.role.is_locked_by_move())?;
        if state.role != Role::Away {
            let error =
                Frame::error(ErrorCode::LATER, RETRY_MS + jitter_ms(conn), "the device is being moved");
            return Some((vec![error], ErrorCode::LATER));
        }
        let gateway = state.peer;
        let address = self.settings.peers.get(&gateway);
        let mut frames = Vec::new();
        if version >= 2 {
            frames.extend(address.map(|address| Frame::Redirect { gateway, address: address.clone() }));
        }
        let at = address.map_or_else(String::new, |address| format!(" at {address}"));
        frames.push(Frame::error(
            ErrorCode::MOVED,
            0,
            format!("the device was moved to gateway {gateway}{at}"),
        ));
        Some((frames, ErrorCode::MOVED))
    }

    /// Cleans up the move state at the end of a RESUME, in which the device has reported on all of its
    /// messages from other gateways.
    pub(crate) fn on_resumed(&mut self, number: DeviceNumber, messages: &mut Messages, tx: &mut Transaction) {
        let Some(state) = self.states.get_mut(&number) else { return };
        let late = std::mem::take(&mut state.tombstones).len();
        messages.count(number, Counter::Late, late as u64, tx);
        let mailbox = messages.mailbox(number);
        if state.forget_drained_ranges(mailbox) || late > 0 {
            tx.set(keys::move_state(number), state.to_bytes());
        }
        // Keep the aliases of rejected messages, because the response must use the uid that the device knows.
        self.retain_aliases(number, |id| mailbox.doubt(*id).is_some(), tx);
    }

    pub(crate) fn recover_state(&mut self, number: DeviceNumber, value: &[u8]) -> Result<Role, DecodeError> {
        self.states.insert(number, Box::new(MoveState::from_bytes(value)?));
        Ok(self.role(number))
    }

    pub(crate) fn recover_alias(
        &mut self,
        number: DeviceNumber,
        id: Id,
        value: &[u8],
    ) -> Result<(), DecodeError> {
        self.aliases.entry(number).or_default().insert(id, Uid::read(&mut Cursor::new(value))?);
        Ok(())
    }

    pub(crate) fn recover_completed(&mut self, device: DeviceName, value: &[u8]) -> Result<(), DecodeError> {
        self.completed.insert(device, read_list(&mut Cursor::new(value), MoveId::read)?);
        Ok(())
    }

    /// Resumes the moves after a restart.
    pub(crate) fn finish_recovery(&mut self, now: Now, registry: &Registry, messages: &Messages) {
        for number in Vec::from_iter(self.states.keys().copied()) {
            self.resume(now, &registry[number], messages);
        }
    }

    /// Applies a change of the peers to the moves with those that were added or removed.
    pub(crate) fn set_settings(
        &mut self,
        now: Now,
        settings: Arc<AreaSettings>,
        registry: &Registry,
        messages: &Messages,
    ) {
        let old = std::mem::replace(&mut self.settings, settings);
        let has_changed = |peer| old.peers.contains_key(peer) != self.settings.peers.contains_key(peer);
        let changed = self.states.iter().filter(|(_, state)| has_changed(&state.peer));
        for number in Vec::from_iter(changed.map(|(number, _)| *number)) {
            self.resume(now, &registry[number], messages);
        }
    }

    /// Returns whether a device has ever moved here or away.
    pub(crate) fn has_history(&self, number: DeviceNumber) -> bool {
        self.states.contains_key(&number)
    }

    /// Like [`Self::has_history`], for any device.
    pub(crate) fn has_any_history(&self) -> bool {
        !self.states.is_empty()
    }

    /// Returns whether any device is moving or has moved away.
    pub(crate) fn has_unfinished(&self) -> bool {
        self.states.values().any(|state| state.role != Role::Home)
    }

    /// Removes the move state of a device that `commit` deletes, keeping only the ids of its completed moves.
    pub(crate) fn remove_device(&mut self, number: DeviceNumber, device: &DeviceName, commit: &mut Commit) {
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
    pub(crate) fn schedule_forwarding(&mut self, number: DeviceNumber, now: Instant) {
        if self
            .states
            .get(&number)
            .is_some_and(|state| state.role == Role::Away && state.progress.due.is_none())
        {
            self.schedule(number, Some(now));
        }
    }

    /// Updates the device's schedule, and returns whether it has a request to send.
    pub(crate) fn reschedule(&mut self, now: Now, device: &Recipient, messages: &Messages) -> bool {
        let has_work = self.has_peer_request(now.instant, device, messages);
        self.schedule(device.number, has_work.then_some(now.instant));
        self.monitor.set_incoming(device.number, device.role().is_move_target());
        has_work
    }

    pub(crate) fn retain_aliases(
        &mut self,
        number: DeviceNumber,
        keep: impl Fn(&Id) -> bool,
        commit: &mut Commit,
    ) {
        let Some(aliases) = self.aliases.get_mut(&number) else { return };
        for (id, _) in aliases.extract_if(.., |id, _| !keep(id)) {
            commit.remove(keys::alias(number, id));
        }
        if aliases.is_empty() {
            self.aliases.remove(&number);
        }
    }

    /// Schedules a move about whose link nothing is known. Any local message may be part of a batch whose response was lost.
    fn resume(&mut self, now: Now, device: &Recipient, messages: &Messages) {
        let has_work = self.reschedule(now, device, messages);
        let is_peer = self.settings.peers.contains_key(&self.states[&device.number].peer);
        let state = self.state_mut(device.number);
        // If the operator has given the peer up, nothing may wait for its response.
        state.progress.has_unacked_batch = has_work && is_peer;
        let is_stalled = !is_peer && state.role.can_send_to_peer();
        state.progress.stall_reason = is_stalled.then(|| MoveError::UnknownPeer(state.peer).to_string());
    }

    /// Returns the state of a device that is known to have one.
    fn state_mut(&mut self, number: DeviceNumber) -> &mut MoveState {
        self.states.get_mut(&number).unwrap_or_else(|| unreachable!("{number:?} has never moved"))
    }

    fn has_peer_request(&self, now: Instant, device: &Recipient, messages: &Messages) -> bool {
        let mailbox = messages.mailbox(device.number);
        let forwards = !device.is_retiring() && mailbox.queue.len() + mailbox.in_doubt_count() > 0;
        let flushes = self.states.get(&device.number).is_some_and(|state| state.progress.is_flushing(now));
        device.role().can_send_to_peer() && (device.role() != Role::Away || forwards || flushes)
    }

    fn schedule(&mut self, number: DeviceNumber, at: Option<Instant>) {
        let Some(state) = self.states.get_mut(&number) else { return };
        let due = self.due.entry(state.peer).or_default();
        if let Some(before) = std::mem::replace(&mut state.progress.due, at) {
            due.remove(&(before, number));
        }
        due.extend(at.map(|at| (at, number)));
    }

    /// Initializes the device's move state for a new move.
    fn begin(&mut self, number: DeviceNumber, peer: QMgrName, id: MoveId) {
        self.schedule(number, None);
        let state = self.states.entry(number).or_insert_with(|| Box::new(MoveState::new(peer)));
        state.peer = peer;
        state.id = id;
        state.progress = TransferProgress::default();
    }
}

pub(super) fn save_completed(device: &DeviceName, completed: &[MoveId], commit: &mut Commit) {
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
pub(crate) fn is_locked_by_move(stored: &[u8]) -> bool {
    MoveState::from_bytes(stored).is_ok_and(|state| state.role.is_locked_by_move())
}
