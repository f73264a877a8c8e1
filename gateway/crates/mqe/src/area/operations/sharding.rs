//! The device store of a member of a sharded gateway: it takes the hub's messages, and gives up the devices of the slots that
//! it loses (sharding.md#moving-slots).

use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::MsgId;
use store::{Batch, Commit, UnitId};

use super::admission::Intake;
use super::devices::RemovalMode;
use crate::area::Area;
use crate::area::common::{
    AreaEffect, DeviceNumber, EnqueueError, PendingReport, TrackingError, jitter_ms, keys,
};
use crate::area::messages::{Outcome, Route, Transaction, Usage};
use crate::area::registry::{Access, Departure, Role, SlotRules};
use crate::frame::{ErrorCode, Frame, Hello};
use crate::peer::MovedRecord;
use crate::slots::SlotSet;
use crate::{ConnId, DeviceMessage, DeviceName, Now, RequestId};

/// The maximum number of recipients that one step examines, and of moves and messages that it starts.
const EXAMINED_MAX: usize = 4_096;
const STARTED_MAX: usize = 500;
/// The interval between checks of the leaving devices.
const LEAVING_INTERVAL: Duration = Duration::from_millis(20);
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);
/// The number of a group's members that are read at a time, to find one in a scope.
const SEARCH_PAGE: usize = 64;
/// The retry delay for a device that has reached the wrong member, in which its proxy learns the right one.
const WRONG_MEMBER_RETRY_MS: u32 = 500;

/// The progress of the search for recipients outside the member's own slots.
#[derive(Debug, Default)]
pub(crate) struct SlotSweep {
    /// The next recipient to examine, until all have been.
    cursor: Option<DeviceNumber>,
    /// The recipients that have yet to leave.
    leaving: Vec<DeviceNumber>,
    pub(super) due: Option<Instant>,
}

impl Area {
    /// Makes this the store of a member with these slots, or changes them.
    #[doc(hidden)]
    pub fn set_slots(&mut self, now: Now, rules: SlotRules, batch: &mut Batch) {
        if self.registry.slot_rules() == Some(&rules) {
            return;
        }
        let mut tx = Transaction::default();
        tx.set(keys::SHARDED, Vec::new());
        self.messages.limit_to_slots(&rules.present());
        self.messages.commit(tx, batch);
        self.registry.set_slot_rules(rules);
        self.messages.recheck_current();
        self.slot_sweep =
            SlotSweep { cursor: Some(DeviceNumber::NONE), leaving: Vec::new(), due: Some(now.instant) };
    }

    /// Deletes the keys that only a sharded gateway has, which older programs refuse.
    #[doc(hidden)]
    pub fn end_sharding(&mut self, commit: &mut Commit) {
        commit.remove(keys::SHARDED);
        self.registry.prune_former(u64::MAX, usize::MAX, commit);
    }

    /// Returns whether a device with this name may be created here.
    #[doc(hidden)]
    pub fn owns(&self, device: &DeviceName) -> bool {
        self.registry.owns(device)
    }

    /// Returns whether a name matches an onboarding pattern, whichever member owns it.
    #[doc(hidden)]
    pub fn matches_onboarding(&self, device: &DeviceName) -> bool {
        self.registry.matches_onboarding(device)
    }

    /// Returns whether the device with this number came from another gateway or member.
    #[doc(hidden)]
    pub fn has_moved_here(&self, number: u32) -> bool {
        self.moves.has_history(DeviceNumber(number))
    }

    /// Returns whether any device is moving or has moved away.
    #[doc(hidden)]
    pub fn has_moves(&self) -> bool {
        self.moves.has_unfinished()
    }

    /// Returns whether a message in these slots has yet to be read for its dead letter, which decides whether its record moves.
    #[doc(hidden)]
    pub fn has_untried_letters(&self, slots: &SlotSet) -> bool {
        self.messages.reports().has_untried_letters(slots)
    }

    /// Returns whether everything in the leaving slots has left.
    #[doc(hidden)]
    pub fn has_vacated(&self) -> bool {
        let SlotSweep { cursor, leaving, .. } = &self.slot_sweep;
        cursor.is_none() && leaving.is_empty() && !self.messages.reports().has_any(PendingReport::Again)
    }

    /// Hands over the records of the dead letters in these slots with `commit`. Returns pages for [`Self::import_letters`].
    #[doc(hidden)]
    pub fn export_letters(&mut self, slots: &SlotSet, commit: &mut Commit) -> Vec<Bytes> {
        let pages = self.messages.export_letters(&self.registry, slots);
        *commit = self.messages.save(Transaction::continuing(commit), None);
        pages
    }

    /// Takes over the records of a page with `commit`. Returns `false` if some are unreadable.
    #[doc(hidden)]
    pub fn import_letters(&mut self, page: &[u8], commit: &mut Commit, batch: &mut Batch) -> bool {
        let mut tx = Transaction::continuing(commit);
        let is_whole = self.messages.import_letters(&self.registry, page, &mut tx, batch);
        *commit = self.messages.save(tx, None);
        is_whole
    }

    /// Returns the MsgIds whose summaries are pending.
    #[doc(hidden)]
    pub fn pending_summaries(&self) -> impl Iterator<Item = MsgId> {
        self.messages.tracking().pending_summaries()
    }

    /// Checks what every member would refuse, as the hub does before it routes a message. Returns whether the message
    /// requests a summary.
    #[doc(hidden)]
    pub fn check_routing(&self, to: DeviceName, message: &DeviceMessage) -> Result<bool, EnqueueError> {
        self.messages.check_message(to, message)?;
        if to.is_class() {
            self.groups.check_sender(to, message.descriptor.user_identifier)?;
            self.total_limits().check(Usage::default().with_message(message))?;
        }
        self.messages.wants_summary(message).map_err(EnqueueError::Tracking)
    }

    /// Returns whether a message requests a summary.
    #[doc(hidden)]
    pub fn wants_summary(&self, message: &DeviceMessage) -> bool {
        self.messages.wants_summary(message).unwrap_or(false)
    }

    /// Returns a digest of a message's address, queue and replacement key, if it has a key.
    #[doc(hidden)]
    pub fn subject(&self, to: &DeviceName, message: &DeviceMessage) -> Option<u64> {
        self.messages.subject(to, message)
    }

    /// Accepts a message for the members of a group within `scope`, as part of `unit`. Returns `false` if there are none.
    ///
    /// Other members have the message too, so it neither expires nor is refused as a whole. Only its copies can be.
    #[doc(hidden)]
    pub fn accept_scoped(
        &mut self,
        now: Now,
        (address, scope): (DeviceName, SlotSet),
        message: &DeviceMessage,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<bool, EnqueueError> {
        self.accept_scoped_as(now, (address, scope), message, false, unit, batch)
    }

    /// Like [`Self::accept_scoped`], for a message that may be a retried dead letter.
    #[doc(hidden)]
    pub fn accept_scoped_as(
        &mut self,
        now: Now,
        (address, scope): (DeviceName, SlotSet),
        message: &DeviceMessage,
        is_retry: bool,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<bool, EnqueueError> {
        if !self.has_member_in(&address, &scope) {
            // It still replaces the group's current message.
            if self.has_kept() {
                self.messages.stage_release(
                    self.messages.release_record(now, (address, message), None),
                    None,
                    unit,
                );
            }
            return Ok(false);
        }
        let route = Route::New { is_retry, is_overflow: false };
        let mut admission = self.plan_accepted(now, (address, Intake::Deliver), message, route, None)?;
        self.messages.overflow_if_full(&mut admission.plan);
        self.apply(now, admission.with_scope(scope), unit, batch);
        Ok(true)
    }

    /// Accepts a message that was parked at the previous owner of its slot, as part of `unit`.
    #[doc(hidden)]
    pub fn accept_parked(
        &mut self,
        now: Now,
        device: DeviceName,
        message: &DeviceMessage,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<(), EnqueueError> {
        let awaits_summary = self.wants_summary(message);
        let record = MovedRecord {
            is_retry: false,
            is_exempt: false,
            address: device,
            is_cancelled: false,
            is_early: false,
            awaits_summary,
            version: None,
            checksum: None,
            result: None,
        };
        let record = awaits_summary.then_some(&record);
        let admission = self.plan_accepted(now, (device, Intake::Park), message, Route::Moved, record)?;
        self.apply(now, admission, unit, batch);
        Ok(())
    }

    /// Accepts an operator's request to cancel a message as part of `unit`, if the message has a record.
    #[doc(hidden)]
    pub fn accept_operators_cancellation(&mut self, msg_id: MsgId, request: &DeviceMessage, unit: UnitId) {
        let applies = match self.check_cancellation(msg_id, request, Some(unit)) {
            Ok(()) | Err(TrackingError::NotSender(_)) => true,
            // A version from 0.1.14 has no known sender.
            Err(TrackingError::NoRecord(_)) => request.is_rollback(),
            Err(_) => false,
        };
        if applies {
            self.messages.stage_cancellation(msg_id, request, unit);
        }
    }

    /// Refuses the login of another member's device, and returns whether it did. This precedes authentication, because only
    /// that member has the device's credentials.
    pub(super) fn refuse_if_elsewhere(
        &self,
        (conn, request): (ConnId, RequestId),
        hello: &Hello,
        out: &mut Vec<AreaEffect>,
    ) -> bool {
        let Some(rules) = self.registry.slot_rules().filter(|_| self.registry.is_elsewhere(&hello.device))
        else {
            return false;
        };
        let mut send = |frame| out.push(AreaEffect::Frame { conn, needs: None, request, frame });
        let why = match rules.redirects.iter().find(|(slots, ..)| slots.covers(&hello.device)) {
            Some((_, gateway, address)) => {
                if hello.common_version() >= Some(2) {
                    send(Frame::Redirect { gateway: *gateway, address: address.clone() });
                }
                send(Frame::error(
                    ErrorCode::MOVED,
                    0,
                    format!("member {gateway} at {address} serves this device"),
                ));
                ErrorCode::MOVED
            }
            None => {
                let retry_ms = WRONG_MEMBER_RETRY_MS + jitter_ms(conn);
                send(Frame::error(
                    ErrorCode::LATER,
                    retry_ms,
                    "another member serves this device; connect through the proxy",
                ));
                ErrorCode::LATER
            }
        };
        out.push(AreaEffect::Close { conn, why });
        true
    }

    /// Deletes a device that another member now serves. No message can follow it, so nothing is left to forward.
    pub(super) fn forget_departed(&mut self, now: Now, number: DeviceNumber, batch: &mut Batch) {
        let name = self.registry[number].name;
        if self.registry.slot_rules().is_some()
            && self.may_retire(&name, RemovalMode::Refuse, false) == Ok(None)
        {
            let mut tx = Transaction::default();
            self.registry.add_former(number, Departure::Moved, now.wall_ms, &mut tx);
            // The freeze has closed its connections.
            self.delete_device(number, tx, batch, &mut Vec::new());
        }
    }

    /// Performs the next step of the sweep, if it is due.
    pub(super) fn sweep_slots(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<AreaEffect>) {
        if self.slot_sweep.due.is_none_or(|at| at > now.instant) {
            return;
        }
        self.find_leaving(now, batch, out);
        let mut leaving = std::mem::take(&mut self.slot_sweep.leaving);
        let mut budget = STARTED_MAX;
        leaving.retain(|number| budget == 0 || self.push_out(now, *number, &mut budget, batch));
        let delay = if self.slot_sweep.cursor.is_some() || budget == 0 {
            Duration::ZERO
        } else if !leaving.is_empty() || self.prune_former_names(now, batch) {
            LEAVING_INTERVAL
        } else {
            PRUNE_INTERVAL
        };
        self.slot_sweep.leaving = leaving;
        self.slot_sweep.due = Some(now.instant + delay);
    }

    /// Examines the next recipients. A device in another member's slot can only come from a backup, so its messages are
    /// returned.
    fn find_leaving(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<AreaEffect>) {
        let (Some(from), Some(rules)) = (self.slot_sweep.cursor.take(), self.registry.slot_rules()) else {
            return;
        };
        let staying = rules.owned.union(&rules.incoming);
        let mut strays = Vec::new();
        for (examined, recipient) in self.registry.iter_from(from).enumerate() {
            if examined == EXAMINED_MAX {
                self.slot_sweep.cursor = Some(recipient.number);
                break;
            }
            let name = recipient.name;
            if recipient.is_group() || staying.covers(&name) || name.queue_manager() == self.settings.gateway
            {
                continue;
            }
            if recipient.is_parked() || rules.leaving.covers(&name) {
                self.slot_sweep.leaving.push(recipient.number);
            } else {
                strays.push(name);
            }
        }
        for name in strays {
            // A device that a move holds is reported as a stalled move instead.
            _ = self.retire(now, &name, RemovalMode::Return, true, batch, out);
        }
    }

    /// Takes the next step that makes a recipient leave. Returns whether it has yet to.
    fn push_out(&mut self, now: Now, number: DeviceNumber, budget: &mut usize, batch: &mut Batch) -> bool {
        let (Some(recipient), Some(rules)) = (self.registry.get(number), self.registry.slot_rules()) else {
            return false;
        };
        if recipient.is_parked() {
            let mut tx = Transaction::default();
            *budget -= self.messages.finish_first(recipient, *budget, Outcome::Rerouted, &mut tx);
            self.messages.commit(tx, batch);
            return self.messages.usage(number).messages > 0;
        }
        let is_being_deleted = matches!(recipient.access_state().access, Access::Returning | Access::Purging);
        match recipient.role() {
            Role::Home if !is_being_deleted => {
                self.moves.start(now, number, rules.destination);
                self.set_role(now, number, Role::Leaving, Transaction::for_device(number), batch);
                *budget -= 1;
            }
            Role::Away => self.forget_departed(now, number, batch),
            _ => {}
        }
        true
    }

    /// Forgets some of the names that no delivery record needs. Returns whether more may remain.
    fn prune_former_names(&mut self, now: Now, batch: &mut Batch) -> bool {
        let oldest_ms = self.messages.tracking().oldest_arrival_ms().unwrap_or(now.wall_ms);
        let mut commit = Commit::default();
        let pruned = self.registry.prune_former(oldest_ms, STARTED_MAX, &mut commit);
        batch.commit(commit);
        pruned == STARTED_MAX
    }

    fn has_member_in(&self, address: &DeviceName, scope: &SlotSet) -> bool {
        let Some(group) = self.groups.get(address) else { return false };
        let mut after = None;
        loop {
            let page = group.members(&self.registry, None, after, SEARCH_PAGE);
            if page.members.iter().any(|(name, _)| scope.covers(name)) {
                return true;
            }
            after = page.next;
            if after.is_none() {
                return false;
            }
        }
    }
}
