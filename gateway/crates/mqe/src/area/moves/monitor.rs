//! Handles moves whose peer is unreachable: reports a silent sender, lets an operator complete a move without
//! the peer, and prunes the completed moves of removed devices.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::{Duration, Instant};

use mq_wire::QMgrName;
use store::Commit;

use super::error::RequestError;
use super::{Moves, save_completed};
use crate::area::common::{AdoptError, DeviceNumber};
use crate::area::registry::{Recipient, Role};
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
    incoming_moves: BTreeMap<DeviceNumber, bool>,
    /// The last removed device that was examined.
    cursor: Option<DeviceName>,
    next: Option<Instant>,
}

impl MoveMonitor {
    pub(super) fn set_incoming(&mut self, number: DeviceNumber, is_awaited: bool) {
        if is_awaited {
            self.incoming_moves.insert(number, true);
        } else {
            self.incoming_moves.remove(&number);
        }
    }
}

impl Moves {
    /// Returns the devices that are being received and have no request of their own scheduled.
    pub(super) fn unscheduled_incoming_moves(&self) -> impl Iterator<Item = DeviceNumber> {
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

    /// Checks that a device can be served without its peer. Returns whether this gateway has its current token and put
    /// history.
    pub(crate) fn check_adoption(&self, device: &Recipient) -> Result<bool, AdoptError> {
        let state = self.states.get(&device.number).filter(|state| state.role.is_locked_by_move());
        let state = state.ok_or(AdoptError::NotMoving(device.name))?;
        if state.role != Role::Arriving && self.settings.peers.contains_key(&state.peer) {
            return Err(AdoptError::StillAPeer { device: device.name, peer: state.peer });
        }
        if device.is_retiring() {
            return Err(AdoptError::Retiring(device.name));
        }
        Ok(!state.role.belongs_to_peer())
    }

    /// Keeps the messages that have arrived for a device that is adopted. Returns the peer.
    pub(crate) fn adopt(&mut self, number: DeviceNumber) -> QMgrName {
        let state = self.state_mut(number);
        if state.role == Role::Arriving {
            // The receipt keeps its uids, because the sender may not have received the response to the last
            // batch.
            state.complete_arrival();
        } else {
            state.keep_incoming();
        }
        state.peer
    }

    pub(crate) fn next_check(&self, now: Instant) -> Option<Instant> {
        (!self.monitor.incoming_moves.is_empty() || !self.completed.is_empty())
            .then(|| self.monitor.next.unwrap_or(now))
    }

    /// Runs the periodic check of moves if it is due. Old moves are pruned only if the wall clock is trusted.
    pub(crate) fn check(&mut self, now: Now, trusts_clock: bool, commit: &mut Commit) {
        if self.next_check(now.instant).is_none_or(|at| at > now.instant) {
            return;
        }
        self.monitor.next = Some(now.instant + CHECK_INTERVAL);
        self.report_silent_senders();
        if trusts_clock {
            self.prune_old_moves(now, commit);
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
