//! Handles moves whose peer is unreachable: reports a silent sender, lets an operator complete a move without
//! the peer, and prunes the completed moves of removed devices.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::{Duration, Instant};

use mq_wire::QMgrName;
use store::{Batch, Commit};

use super::error::RequestError;
use super::{Moves, Role, save_completed};
use crate::area::device::Flags;
use crate::area::{Access, AccessState, AdoptError, Area, NoticeKind};
use crate::peer::MoveId;
use crate::{DeviceName, Now};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of removed devices examined in one check.
const STEP_MAX: usize = 4_096;
const DAY_MS: u64 = 86_400_000;
/// The maximum age of a move in days. An older move cannot begin, so its completion need not be remembered.
const MOVE_DAYS_MAX: u64 = 30;

/// The state of the periodic check of moves.
#[derive(Debug, Default)]
pub(super) struct MoveMonitor {
    /// The devices that are being received, and whether the sender has made a request since the last check.
    incoming_moves: BTreeMap<u32, bool>,
    /// The last removed device that was examined.
    cursor: Option<DeviceName>,
    next: Option<Instant>,
}

impl MoveMonitor {
    pub(super) fn set_incoming(&mut self, number: u32, is_awaited: bool) {
        if is_awaited {
            self.incoming_moves.insert(number, true);
        } else {
            self.incoming_moves.remove(&number);
        }
    }
}

impl Moves {
    /// Returns the devices that are being received and have no request of their own scheduled.
    pub(super) fn unscheduled_incoming_moves(&self) -> impl Iterator<Item = u32> {
        let numbers = self.monitor.incoming_moves.keys().copied();
        numbers.filter(|number| self.states.get(number).is_some_and(|state| state.progress.due.is_none()))
    }

    fn report_silent_senders(&mut self) {
        for (number, was_active) in &mut self.monitor.incoming_moves {
            if !std::mem::take(was_active)
                && let Some(state) = self.states.get_mut(number)
            {
                let reason = "it has been silent for over a minute";
                state.progress.stall_reason.get_or_insert_with(|| reason.to_owned());
            }
        }
    }

    fn prune_old_moves(&mut self, now: Now, commit: &mut Commit) {
        let after = self.monitor.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut emptied = Vec::new();
        for (count, (device, completed)) in
            (1..=STEP_MAX).zip(self.completed.range_mut((after, Bound::Unbounded)))
        {
            let before = completed.len();
            // Keep each move one day longer, in case the clock is set back.
            completed.retain(|id| age_days(*id, now) <= MOVE_DAYS_MAX);
            if completed.len() < before {
                save_completed(device, completed, commit);
            }
            emptied.extend(completed.is_empty().then_some(*device));
            self.monitor.cursor = (count == STEP_MAX).then_some(*device);
        }
        for device in emptied {
            self.completed.remove(&device);
        }
    }
}

impl Area {
    /// Serves a device whose move is unfinished or that has moved away, without the other gateway. The messages
    /// that are stored here are kept.
    ///
    /// Returns whether this gateway has the device's current token and put history. If not, the device is disabled,
    /// and gets a new incarnation at its next login.
    ///
    /// An arriving device can always be adopted, because a sender that reconnects sees the move as complete.
    /// In any other role the other gateway may already serve the device, so it must have been removed from
    /// the peers.
    pub fn adopt(&mut self, now: Now, device: &DeviceName, batch: &mut Batch) -> Result<bool, AdoptError> {
        let (is_known, number) = (self.may_adopt(device)?, self.number(device)?);
        let state = self.moves.states.get_mut(&number);
        let (state, found) = state.zip(self.devices.get_mut(number)).ok_or(AdoptError::NotMoving(*device))?;
        let peer = state.peer;
        if state.role == Role::Arriving {
            // The receipt keeps its uids, because the sender may not have received the response to the last
            // batch.
            state.complete_arrival();
        } else {
            state.transferred.splice(0..0, std::mem::take(&mut state.incoming));
        }
        let mut commit = Commit::default();
        if !is_known {
            // Disable the device, because it may have been revoked or had a token at the other gateway.
            found.set_access_state(AccessState { access: Access::DisabledKeeping, ..found.access_state() });
            found.flags.set(Flags::RESET, true);
            found.save_record(&mut commit);
            self.last_access_change = None;
        }
        self.notices.push(*device, NoticeKind::Moved, format!("it was adopted without gateway {peer}"));
        self.set_role(now, number, Role::Home, commit, batch);
        Ok(is_known)
    }

    /// Returns the result that [`Area::adopt`] would have, without changing anything.
    #[doc(hidden)]
    pub fn may_adopt(&self, device: &DeviceName) -> Result<bool, AdoptError> {
        let number = self.number(device)?;
        let state = self.moves.states.get(&number).filter(|state| state.role.is_locked_by_move());
        let state = state.ok_or(AdoptError::NotMoving(*device))?;
        if state.role != Role::Arriving && self.settings.peers.contains_key(&state.peer) {
            return Err(AdoptError::StillAPeer { device: *device, peer: state.peer });
        }
        if self.devices.get(number).is_some_and(|found| found.access.is_retiring()) {
            return Err(AdoptError::Retiring(*device));
        }
        Ok(!state.role.belongs_to_peer())
    }

    /// Returns the gateway to which the device has moved, if that is no longer a peer. It may have received some of
    /// the messages that still wait here.
    #[doc(hidden)]
    pub fn lost_gateway_of(&self, device: &DeviceName) -> Option<QMgrName> {
        let state = self.moves.states.get(&self.number(device).ok()?)?;
        (state.role == Role::Away && !self.settings.peers.contains_key(&state.peer)).then_some(state.peer)
    }

    pub(in crate::area) fn next_move_check(&self) -> Option<Instant> {
        let Moves { monitor, completed, .. } = &self.moves;
        (!monitor.incoming_moves.is_empty() || !completed.is_empty())
            .then(|| monitor.next.unwrap_or(self.now))
    }

    /// Runs the periodic check of moves if it is due. Old moves are pruned only if the wall clock is trusted.
    pub(in crate::area) fn check_moves(&mut self, now: Now, trusts_clock: bool, batch: &mut Batch) {
        if self.next_move_check().is_none_or(|at| at > now.instant) {
            return;
        }
        self.moves.monitor.next = Some(now.instant + CHECK_INTERVAL);
        self.moves.report_silent_senders();
        if trusts_clock {
            let mut commit = Commit::default();
            self.moves.prune_old_moves(now, &mut commit);
            self.commit(commit, batch);
        }
    }
}

/// Refuses a move so old that it may already have completed here and been pruned.
pub(super) fn check_move_age(id: MoveId, now: Now) -> Result<(), RequestError> {
    if age_days(id, now) < MOVE_DAYS_MAX {
        return Ok(());
    }
    Err(RequestError::TooOld { days_max: MOVE_DAYS_MAX })
}

fn age_days(id: MoveId, now: Now) -> u64 {
    now.wall_ms.saturating_sub(id.ordered_ms) / DAY_MS
}
