//! Selects the members that a release is for, and finds the ones that lack their group's current messages.
//!
//! A join is not an event, but a state: a member without a mark for the version. So it survives a crash, and a change of a
//! pattern needs no special case. The copy is made out of turn, like an early one, and has the rank of its original.

use std::time::{Duration, Instant};

use store::{Batch, Id};

use super::Groups;
use crate::DeviceName;
use crate::area::common::{Audience, DeviceNumber, Release};
use crate::area::messages::{Mark, Messages, Need, Selection, Transaction};
use crate::area::registry::{Recipient, Registry};
use crate::slots::SlotSet;

/// The maximum number of devices that one step examines.
const STEP_MAX: usize = 4_096;
/// The interval between checks, in which the devices that join are collected for one step of copying.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The progress of the search for members that lack a current message.
#[derive(Debug, Default)]
pub(super) struct Joins {
    /// The devices that were added to a group.
    pub(super) added: Vec<DeviceNumber>,
    /// Whether the patterns have changed, so that any device may have joined.
    pub(super) has_new_rules: bool,
    /// The message whose whole group is being examined, and the last name so far.
    cursor: Option<(Id, Option<DeviceName>)>,
    next_check: Option<Instant>,
}

impl Groups {
    /// Returns the members that a release selects in this store, or `None` if there are none. `needs` is false for a device that
    /// has had the message elsewhere, and is therefore not drawn.
    pub(crate) fn select(
        &self,
        (address, scope): (&DeviceName, &SlotSet),
        release: &Release,
        needs: &dyn Fn(&DeviceName) -> bool,
        registry: &Registry,
        messages: &Messages,
    ) -> Option<Selection> {
        // If none needs it, all have their turn at once, so that the rollout can complete. Another store's members may still
        // depend on a wave that names a group.
        let is_needless = || self.all_members(address, registry, |device| !needs(&device.name));
        let percent = match release.audience {
            Audience::Percent(1..) if is_needless() => return Some(Selection::All),
            Audience::Group(_) if !messages.is_sharded() && is_needless() => return Some(Selection::All),
            Audience::All | Audience::Percent(100) => return Some(Selection::All),
            Audience::Group(group) => return Some(Selection::Group(group)),
            Audience::Failed => return Some(Selection::Failed),
            // Ending a rollout must not need space on a full disk.
            Audience::Nobody => {
                return release.unreleased.filter(|_| !messages.is_low_on_disk()).map(|_| Selection::All);
            }
            Audience::Percent(0) => {
                let tracking = messages.tracking();
                let is_needed =
                    tracking.is_owed_to_any(release.version) || tracking.has_withheld(release.version);
                return is_needed.then_some(Selection::OWED);
            }
            Audience::Percent(percent) => usize::from(percent),
        };
        let group = self.get(address)?;
        let has_all_slots = *scope == SlotSet::ALL;
        let mut members = 0;
        let mut lots = Vec::new();
        for device in registry.iter() {
            if group.contains(device, None)
                && !device.is_retiring()
                && (has_all_slots || scope.covers(&device.name))
                && needs(&device.name)
            {
                members += 1;
                if messages.tracking().mark(release.version, device.number) == Mark::Unserved {
                    lots.push(release.version.lot(device.number));
                }
            }
        }
        let served = members - lots.len();
        let last = (members * percent).div_ceil(100).checked_sub(served + 1)?;
        Some(Selection::Lots(*lots.select_nth_unstable(last).1))
    }

    /// Returns whether a group has members, and a condition holds for each.
    fn all_members(
        &self,
        address: &DeviceName,
        registry: &Registry,
        condition: impl Fn(&Recipient) -> bool,
    ) -> bool {
        let Some(group) = self.get(address) else { return false };
        let mut members =
            registry.iter().filter(|device| group.contains(device, None) && !device.is_retiring()).peekable();
        members.peek().is_some() && members.all(condition)
    }

    /// Returns whether a message to a group is for this one of its candidates.
    pub(crate) fn is_for(&self, original: Id, device: &Recipient, messages: &Messages) -> bool {
        let tracking = messages.tracking();
        let is_selected = tracking.selection(original).is_none_or(|(version, selection)| {
            match (selection, tracking.mark(version, device.number)) {
                (Selection::Failed, mark) => mark == Mark::Failed,
                _ if tracking.settles(original, device) => true,
                (_, Mark::Served | Mark::Failed) if !tracking.is_covered_early(version, device.number) => {
                    false
                }
                (Selection::All, _) | (_, Mark::Owed) => true,
                (Selection::Group(group), _) => {
                    self.get(&group).is_some_and(|group| group.contains(device, None))
                }
                (Selection::Lots(last), _) => version.lot(device.number) <= last,
            }
        });
        is_selected && tracking.is_in_scope(original, &device.name)
    }

    /// Iterates over the current messages of a device's groups, also while it is arriving from another gateway.
    pub(crate) fn current_for(&self, device: &Recipient, messages: &Messages) -> impl Iterator<Item = Id> {
        let is_member =
            |address: &DeviceName| self.get(address).is_some_and(|group| group.lists(device, None));
        messages.tracking().current().filter(move |(_, address)| is_member(address)).map(|(id, _)| id)
    }

    /// Returns whether a device has yet to get a message that is current for a group, and is a member.
    pub(super) fn need(
        &self,
        (id, address): (Id, DeviceName),
        device: &Recipient,
        registry: &Registry,
        messages: &Messages,
    ) -> Option<Need> {
        messages.need(id, device, registry).filter(|_| self.has_now(&address, device))
    }

    /// Returns a current message that a device lacks, and requests the rollouts that it is owed.
    pub(crate) fn next_owed(
        &self,
        device: &Recipient,
        registry: &Registry,
        messages: &mut Messages,
    ) -> Option<Id> {
        // The order of its other messages makes a device with a backlog wait for the copies of a join.
        let may_have_joined = messages.mailbox(device.number).message_count() == 0
            && (self.has_unchecked_joins(registry, messages) || self.early.is_requested_for(device.number));
        if !messages.has_owed_versions(device) && !may_have_joined {
            return None;
        }
        if !device.is_retiring() {
            messages.request_rollouts(device, |address| self.has_now(address, device));
        }
        let is_lacking = |current @ &(id, _): &(Id, DeviceName)| {
            self.need(*current, device, registry, messages)
                .is_some_and(|need| need == Need::WhenAsked || messages.reports().is_kept(id))
                && self.keeps_order(id, messages)
        };
        messages.choose_copy(device, messages.tracking().current().filter(is_lacking).map(|(id, _)| id))
    }

    pub(crate) fn has_now(&self, address: &DeviceName, device: &Recipient) -> bool {
        self.get(address).is_some_and(|group| group.contains(device, None))
    }

    /// Returns whether any device may have joined since the last check.
    pub(super) fn has_unchecked_joins(&self, registry: &Registry, messages: &Messages) -> bool {
        let Joins { added, has_new_rules, cursor, .. } = &self.joins;
        messages.tracking().has_current()
            && (*has_new_rules
                || cursor.is_some()
                || !added.is_empty()
                || registry.has_newcomers()
                || messages.tracking().has_unchecked_current())
    }

    pub(super) fn next_join_check(&self, registry: &Registry, messages: &Messages) -> Option<Instant> {
        self.has_unchecked_joins(registry, messages)
            .then(|| self.joins.next_check.unwrap_or(messages.now().instant))
    }

    /// Has a device checked for the current messages that it lacks.
    pub(crate) fn check_for_joins(&mut self, numbers: &[DeviceNumber]) {
        self.joins.added.extend(numbers);
        if self.joins.added.len() > STEP_MAX {
            self.joins.added.clear();
            self.joins.has_new_rules = true;
        }
    }

    /// Requests the copies for some of the devices that have joined a group.
    pub(crate) fn check_joins(
        &mut self,
        registry: &mut Registry,
        messages: &mut Messages,
        batch: &mut Batch,
    ) {
        let now = messages.now().instant;
        if self.next_join_check(registry, messages).is_none_or(|at| at > now) {
            return;
        }
        let newcomers = registry.take_newcomers();
        if std::mem::take(&mut self.joins.has_new_rules) || newcomers.is_none() {
            messages.recheck_current();
        }
        let mut numbers = std::mem::take(&mut self.joins.added);
        numbers.extend(newcomers.into_iter().flatten());
        // A group is examined when its own copying has ended.
        let current = messages.tracking().current().filter(|(id, _)| messages.reports().is_kept(*id));
        for current in Vec::from_iter(current) {
            self.request_lacking(current, numbers.iter().copied(), registry, messages);
        }
        let cursor = self.joins.cursor.take().or_else(|| Some((messages.take_unchecked_current()?, None)));
        if let Some((id, after)) = cursor
            && let Some(kept) = messages.kept_message(id).filter(|_| messages.reports().is_kept(id))
            && let Some(page) =
                self.get(&kept.address).map(|group| group.members(registry, None, after, STEP_MAX))
        {
            let members = page.members.iter().map(|(_, number)| DeviceNumber(*number));
            // A changed pattern may also have removed them from another group.
            if let Some(version) = kept.version.filter(|_| self.has_follow_rule()) {
                let mut tx = Transaction::default();
                let devices = members.clone().filter_map(|number| registry.get(number));
                self.follow(version, devices, messages, &mut tx);
                messages.commit(tx, batch);
            }
            self.request_lacking((id, kept.address), members, registry, messages);
            self.joins.cursor = page.next.map(|next| (id, Some(next)));
        }
        self.joins.next_check = cursor.is_none().then_some(now + CHECK_INTERVAL);
    }

    fn request_lacking(
        &mut self,
        current: (Id, DeviceName),
        numbers: impl Iterator<Item = DeviceNumber>,
        registry: &Registry,
        messages: &Messages,
    ) {
        for device in numbers.filter_map(|number| registry.get(number)) {
            if self.need(current, device, registry, messages) == Some(Need::Now) {
                self.early.request(current.0, device.number, false, messages.now().instant);
            }
        }
    }
}
