//! Withdraws the waiting copies of a halted version, and settles them when the halt ends.
//!
//! Each device whose copy is *withheld* then gets another turn, even if it has left the group or moved to a peer. The turn
//! ends in a new copy or, if the device has a later version, in the outcome `replaced`. Either stands for the withdrawn copy.

use mq_wire::MsgId;
use store::Id;

use super::standing::IsMember;
use crate::area::common::{DeviceNumber, Version};
use crate::area::messages::Messages;
use crate::area::messages::outcome::Outcome;
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::extras::Selection;
use crate::area::messages::tracking::marks::{Mark, Withheld};
use crate::area::messages::tracking::record::{CopyRef, CopyState};
use crate::area::messages::tracking::results::ResultState;
use crate::area::messages::tracking::versions::Head;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::{Recipient, Registry, Role};

/// The maximum number of copies that one step of a halt examines.
const STEP_MAX: usize = 256;

impl Tracking {
    /// Records that a device's copy in a record was withdrawn, if the cause is a halt.
    pub(super) fn note_withheld(&mut self, id: Id, number: DeviceNumber, withheld: Withheld) {
        let Some(record) = self.records.get(id).filter(|it| !it.is_cancelled) else { return };
        let own = record.version().filter(|_| self.is_halted(record));
        let Some(version) = own.or_else(|| self.halted_counterpart(record)) else { return };
        if own.is_some() && !record.extras.as_ref().is_some_and(|extras| extras.was_halted) {
            self.records.change_extras(id, |extras| extras.was_halted = true);
        }
        if self.versions.get(version).is_some_and(Head::is_in_use)
            && self.mark(version, number) != Mark::Failed
        {
            self.versions.set_mark(version, number, Mark::Owed);
            self.versions.set_withheld(version, number, withheld);
        }
    }

    pub(crate) fn has_withheld(&self, version: Version) -> bool {
        self.versions.has_withheld(version)
    }

    pub(crate) fn withholds_from(&self, number: DeviceNumber) -> bool {
        self.versions.withheld_from(number).next().is_some()
    }

    /// Returns a rollout that continues, and whose copy is withheld from a device.
    pub(crate) fn withheld_rollout(&self, number: DeviceNumber) -> Option<MsgId> {
        let mut heads = self.versions.withheld_from(number).filter_map(|version| self.versions.get(version));
        heads.find(|head| head.is_running).map(|head| head.msg_id)
    }

    /// Iterates over the devices whose failure stands. One that is owed another copy, as after a resend, is among them.
    fn failed_devices(&self, version: Version) -> impl Iterator<Item = DeviceNumber> {
        let failed = self
            .copies_of(version)
            .filter(|(_, copy)| copy.result.state().is_some_and(ResultState::is_failure));
        let numbers = failed.map(|(_, copy)| copy.number);
        numbers.filter(move |number| matches!(self.mark(version, *number), Mark::Failed | Mark::Owed))
    }

    /// Marks those devices for a retry, which makes no copy that is merely owed.
    pub(in crate::area::messages::tracking) fn begin_retry(&mut self, version: Version) {
        for number in Vec::from_iter(self.failed_devices(version)) {
            self.versions.set_mark(version, number, Mark::Failed);
        }
    }

    /// Returns the version whose withheld copies a group's original settles.
    fn resumed_by(&self, original: Id) -> Option<Version> {
        let (version, selection) = self.selection(original)?;
        (selection == Selection::OWED && !self.versions.get(version)?.is_halted).then_some(version)
    }

    /// Returns whether a group's original settles a device's withheld copy.
    pub(crate) fn settles(&self, original: Id, device: &Recipient) -> bool {
        let is_withheld = |version| self.versions.withheld(version, device.number) != Withheld::No;
        // A peer knows nothing of the version, so the copy is forwarded. Another member has a turn of its own.
        let is_reached = device.belongs_here() || device.role() == Role::Away && !self.is_sharded;
        self.resumed_by(original).is_some_and(is_withheld) && is_reached && !device.is_retiring()
    }

    /// Returns whether it settles any device's.
    pub(crate) fn settles_any(&self, original: Id) -> bool {
        self.resumed_by(original).is_some_and(|version| self.has_withheld(version))
    }
}

impl Messages {
    /// Withdraws the next waiting copies of a halted version.
    pub(in crate::area::messages::tracking) fn continue_halting(
        &mut self,
        registry: &Registry,
        tx: &mut Transaction,
    ) {
        let Some((version, from)) = self.tracking.halting.pop_first() else { return };
        if !self.tracking.versions.get(version).is_some_and(|head| head.is_halted) {
            return;
        }
        let copies = self.tracking.releases_of(version).filter(|id| *id >= from.record).flat_map(|id| {
            let (first, last) = CopyRef::all_in(id).into_inner();
            self.tracking.records.copies(first.max(from)..=last)
        });
        let step = Vec::from_iter(copies.take(STEP_MAX + 1));
        self.tracking.halting.extend(step.get(STEP_MAX).map(|(next, ..)| (version, *next)));
        for (_, id, copy) in step.into_iter().take(STEP_MAX) {
            if let Some((id, device)) = id.zip(registry.get(copy.number)) {
                self.withdraw_if_obsolete(device, id, tx);
            }
        }
    }

    /// Withdraws a halted copy that is next for a peer, and returns whether it has. The peer must be known to lack it. Another
    /// member withdraws such a copy itself, and a cancellation travels with its copy.
    pub(crate) fn withhold_from_peer(&mut self, to: &Recipient, id: Id, tx: &mut Transaction) -> bool {
        let Tracking { records, is_sharded, .. } = &self.tracking;
        let is_halted = |at: CopyRef| {
            records.copy_at(at).is_some_and(|copy| copy.state == CopyState::Waiting)
                && records.get(at.record).is_some_and(|it| self.tracking.is_halted(it) && !it.is_cancelled)
        };
        !is_sharded
            && records.find(id).is_some_and(is_halted)
            && !self.may_have_message(to.number, id)
            && self.finish_id(to, id, Outcome::Cancelled, tx)
    }

    /// Returns the number of devices that a retry of a rollout reaches. It skips those that have left the group or have a later version.
    pub(crate) fn count_retried(&self, msg_id: MsgId, registry: &Registry, is_member: IsMember<'_>) -> u64 {
        let count = |version| {
            let latest = self.tracking.releases_of(version).last()?;
            let devices = self.tracking.failed_devices(version).filter_map(|number| registry.get(number));
            let group = self.tracking.records.get(latest)?.address;
            let members = devices.filter(|device| is_member(&group, device));
            Some(members.filter(|device| self.outcome_despite_halt(device, latest).is_none()).count() as u64)
        };
        self.tracking.versions.with_msg_id(msg_id).filter_map(|(version, _)| count(version)).sum()
    }

    /// Settles a withheld copy without a new one, if its device needs that no longer. Returns whether it has.
    pub(crate) fn settle_if_needless(
        &mut self,
        original: Id,
        device: &Recipient,
        tx: &mut Transaction,
    ) -> bool {
        let version = self.tracking.resumed_by(original).filter(|_| self.tracking.settles(original, device));
        let Some(version) = version else { return false };
        let number = device.number;
        let mark = self.tracking.mark(version, number);
        if mark == Mark::Owed && self.obsolete_outcome(device, original) != Some(Outcome::Replaced) {
            return false;
        }

        // The record must not claim that a copy in doubt was withdrawn in time, or hide a failure.
        if self.tracking.versions.withheld(version, number) == Withheld::Unsent && mark != Mark::Failed {
            let place = self.tracking.next_place(original);
            self.tracking.repeated.entry(version).or_default().extend(place.map(|place| (number, place)));
            self.skip_copy(number, original, Outcome::Replaced, tx);
        }
        self.tracking.versions.set_withheld(version, number, Withheld::No);
        true
    }
}
