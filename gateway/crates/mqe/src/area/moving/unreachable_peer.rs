//! Handles moves whose peer is unreachable: reports a silent sender, lets an operator complete a move without
//! the peer, and prunes the completed moves of removed devices.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::{Duration, Instant};

use mq_wire::QMgrName;
use store::{Batch, Commit};

use super::{Moves, Role, store_ended};
use crate::area::device::Flags;
use crate::area::{Access, Area, NoticeKind, OnboardError, Standing};
use crate::peer::MoveId;
use crate::{DeviceName, Now};

const LOOK_EVERY: Duration = Duration::from_secs(60);
/// The maximum number of removed devices examined in one check.
const STEP_MAX: usize = 4_096;
const DAY_MS: u64 = 86_400_000;
/// The maximum age of a move in days. An older move cannot begin, so its completion need not be remembered.
const MOVE_DAYS_MAX: u64 = 30;

/// Why a device cannot be adopted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdoptError {
    /// The device does not exist.
    #[error(transparent)]
    Device(#[from] OnboardError),
    /// The device is not held by an unfinished move.
    #[error("device {0} is not held by an unfinished move")]
    NotMoving(DeviceName),
    /// The other gateway is still a peer, so both gateways could end up serving the device.
    #[error(
        "gateway {peer} may already serve device {device}; if that gateway is lost for good, remove its [[peer]] section, restart, and try again"
    )]
    StillAPeer {
        /// The device.
        device: DeviceName,
        /// The other gateway.
        peer: QMgrName,
    },
}

/// The state of the periodic check of moves.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The devices that are being received, and whether the sender has made a request since the last check.
    awaited: BTreeMap<u32, bool>,
    /// The last removed device that was examined.
    cursor: Option<DeviceName>,
    next: Option<Instant>,
}

impl Watch {
    pub(super) fn set_awaited(&mut self, number: u32, is_awaited: bool) {
        if is_awaited {
            self.awaited.insert(number, true);
        } else {
            self.awaited.remove(&number);
        }
    }
}

impl Moves {
    /// Returns the devices that are being received and have no request of their own scheduled.
    pub(super) fn unscheduled_arrivals(&self) -> impl Iterator<Item = u32> {
        let numbers = self.watch.awaited.keys().copied();
        numbers.filter(|number| self.stays.get(number).is_some_and(|stay| stay.progress.due.is_none()))
    }

    fn report_silent_senders(&mut self) {
        for (number, has_spoken) in &mut self.watch.awaited {
            if !std::mem::take(has_spoken)
                && let Some(stay) = self.stays.get_mut(number)
            {
                let why = "it has been silent for over a minute; if it is lost for good, see `devices move --adopt`";
                stay.progress.trouble.get_or_insert_with(|| why.to_owned());
            }
        }
    }

    fn forget_old_moves(&mut self, now: Now, commit: &mut Commit) {
        let after = self.watch.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut emptied = Vec::new();
        for (count, (device, ended)) in (1..=STEP_MAX).zip(self.ended.range_mut((after, Bound::Unbounded))) {
            let before = ended.len();
            // Keep each move one day longer, in case the clock is set back.
            ended.retain(|id| age_days(*id, now) <= MOVE_DAYS_MAX);
            if ended.len() < before {
                store_ended(device, ended, commit);
            }
            emptied.extend(ended.is_empty().then_some(*device));
            self.watch.cursor = (count == STEP_MAX).then_some(*device);
        }
        for device in emptied {
            self.ended.remove(&device);
        }
    }
}

impl Area {
    /// Completes an unfinished move without the other gateway, and keeps the messages that are stored here.
    ///
    /// Returns whether this gateway has the device's token and put history. If not, the device is disabled,
    /// and gets a new incarnation at its next login.
    ///
    /// An arriving device can always be adopted, because a sender that reconnects sees the move as complete.
    /// In any other role the other gateway may already serve the device, so it must have been removed from
    /// the peers.
    pub fn adopt(&mut self, now: Now, device: &DeviceName, batch: &mut Batch) -> Result<bool, AdoptError> {
        let (is_known, number) = (self.may_adopt(device)?, self.number(device)?);
        let stay = self.moves.stays.get_mut(&number);
        let (stay, found) = stay.zip(self.devices.get_mut(number)).ok_or(AdoptError::NotMoving(*device))?;
        let peer = stay.peer;
        if stay.role == Role::Arriving {
            // The receipt keeps its uids, because the sender may not have received the response to the last
            // batch.
            stay.end_arrival();
        } else {
            stay.ahead.splice(0..0, std::mem::take(&mut stay.incoming));
        }
        let mut commit = Commit::default();
        if !is_known {
            // Disable the device, because it may have been revoked or had a token at the other gateway.
            found.set_standing(Standing { access: Access::DisabledKeeping, ..found.standing() });
            found.flags.set(Flags::RESET, true);
            found.set_record(&mut commit);
            self.standings_changed = None;
        }
        self.notices.tell(*device, NoticeKind::Moved, format!("it was adopted without gateway {peer}"));
        self.set_role(now, number, Role::Home, commit, batch);
        Ok(is_known)
    }

    /// Returns the result that [`Area::adopt`] would have, without changing anything.
    #[doc(hidden)]
    pub fn may_adopt(&self, device: &DeviceName) -> Result<bool, AdoptError> {
        let stay = self.moves.stays.get(&self.number(device)?);
        let stay = stay.filter(|stay| stay.role.is_held() && stay.role != Role::Away);
        let stay = stay.ok_or(AdoptError::NotMoving(*device))?;
        if stay.role != Role::Arriving && self.settings.peers.contains_key(&stay.peer) {
            return Err(AdoptError::StillAPeer { device: *device, peer: stay.peer });
        }
        Ok(!stay.role.is_elsewhere())
    }

    pub(in crate::area) fn next_look_at_moves(&self) -> Option<Instant> {
        let Moves { watch, ended, .. } = &self.moves;
        (!watch.awaited.is_empty() || !ended.is_empty()).then(|| watch.next.unwrap_or(self.latest))
    }

    /// Runs the periodic check of moves if it is due. Old moves are pruned only if the wall clock is trusted.
    pub(in crate::area) fn look_at_moves(&mut self, now: Now, trusts_clock: bool, batch: &mut Batch) {
        if self.next_look_at_moves().is_none_or(|at| at > now.instant) {
            return;
        }
        self.moves.watch.next = Some(now.instant + LOOK_EVERY);
        self.moves.report_silent_senders();
        if trusts_clock {
            let mut commit = Commit::default();
            self.moves.forget_old_moves(now, &mut commit);
            self.commit(commit, batch);
        }
    }
}

/// Refuses a move so old that it may already have completed here and been pruned.
pub(super) fn may_begin(id: MoveId, now: Now) -> Result<(), String> {
    if age_days(id, now) < MOVE_DAYS_MAX {
        return Ok(());
    }
    Err(format!("the move is over {MOVE_DAYS_MAX} days old by its clock; abandon it and start it again"))
}

fn age_days(id: MoveId, now: Now) -> u64 {
    now.wall_ms.saturating_sub(id.ordered_ms) / DAY_MS
}
