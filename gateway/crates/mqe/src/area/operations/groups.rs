//! Groups, their members, and the copying of the messages that are addressed to them.

use mq_wire::UserId;
use store::{Batch, Id};

use crate::area::Area;
use crate::area::common::{AreaEffect, GroupError};
use crate::area::groups::{CopyDecision, CopyStep, GroupRules, GroupView, MemberChange, MemberPage};
use crate::area::messages::Transaction;
use crate::{DeviceMessage, DeviceName, Now};

impl Area {
    /// Replaces the configuration of the groups. Added members stay.
    #[doc(hidden)]
    pub fn set_group_rules(&mut self, rules: GroupRules) {
        self.groups.set_rules(rules);
    }

    /// Sets whether a device that moves here is refused with [`GroupError::StoreNotUpgraded`] if it has groups.
    #[doc(hidden)]
    pub fn refuse_group_imports(&mut self, refuses: bool) {
        self.groups.refuses_imports = refuses;
    }

    /// Returns the patterns for the users that may send to an address, or `None` if everyone may.
    #[doc(hidden)]
    pub fn group_senders(&self, address: &DeviceName) -> Option<&[UserId]> {
        self.groups.senders(address)
    }

    /// Checks that devices can be added to a group or removed from it, and otherwise returns every obstacle.
    /// Repeating a change is not an error.
    #[doc(hidden)]
    pub fn check_member_change(
        &self,
        group: DeviceName,
        devices: &[DeviceName],
        is_member: bool,
    ) -> Result<MemberChange, Vec<GroupError>> {
        self.groups.check_change(
            group,
            devices.iter().map(|device| self.served(device)),
            is_member,
            self.messages.disk_space(),
        )
    }

    /// Applies a change to a group's members atomically.
    #[doc(hidden)]
    pub fn change_members(&mut self, change: &MemberChange, batch: &mut Batch) {
        let mut tx = Transaction::default();
        self.groups.apply_change(&self.registry, change, &mut tx);
        self.groups.change_zones(change, &self.registry, &mut self.messages, &mut tx);
        self.messages.commit(tx, batch);
    }

    /// Returns the group or class with this address.
    #[doc(hidden)]
    pub fn group(&self, address: &DeviceName) -> Option<GroupView<'_>> {
        self.groups.get(address)
    }

    /// Returns every group and class, in name order.
    #[doc(hidden)]
    pub fn groups(&self) -> impl Iterator<Item = GroupView<'_>> {
        self.groups.iter()
    }

    /// Returns the groups and the class of a device.
    #[doc(hidden)]
    pub fn groups_of(&self, device: &DeviceName) -> impl Iterator<Item = GroupView<'_>> {
        let device = self.registry.find(device);
        self.groups().filter(move |group| device.is_some_and(|device| group.contains(device, None)))
    }

    /// Returns whether a device is a member of a group.
    #[doc(hidden)]
    pub fn is_member(&self, group: &GroupView<'_>, device: &DeviceName) -> bool {
        self.registry.find(device).is_some_and(|device| group.contains(device, None))
    }

    /// Returns the number of a group's members, if that needs no scan.
    #[doc(hidden)]
    pub fn known_member_count(&self, group: &GroupView<'_>) -> Option<u64> {
        group.known_count(&self.registry)
    }

    /// Returns up to `max` of the current members whose names follow `after`.
    #[doc(hidden)]
    pub fn members(&self, group: &GroupView<'_>, after: Option<DeviceName>, max: usize) -> MemberPage {
        group.members(&self.registry, None, after, max)
    }

    /// Makes the next copies of a message in response to [`crate::area::PendingReport::Copies`]. The effect is emitted
    /// again if copies remain. The copies share a payload that the caller has offered to the batch.
    pub fn fan_out(
        &mut self,
        now: Now,
        (id, address): (Id, DeviceName),
        message: &DeviceMessage,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.fan_out_with(now, (id, address), message, &mut |_, _| CopyDecision::Store, batch, out);
    }

    /// Returns up to `max` members that the next steps of a message will serve, unless the group changes first.
    #[doc(hidden)]
    pub fn next_recipients(&self, id: Id, address: &DeviceName, max: usize) -> Vec<DeviceName> {
        let mut names = self.groups.next_recipients(&self.registry, &self.messages, id, address, max);
        let is_recipient = |device| {
            self.groups.is_for(id, device, &self.messages)
                || self.messages.need(id, device, &self.registry).is_some()
        };
        names.retain(|name| self.registry.find(name).is_some_and(is_recipient));
        names
    }

    /// Returns whether devices are connected, whose requests wait for each step.
    pub(super) fn is_busy(&self) -> bool {
        self.sessions.connected().len() > 0
    }

    /// Like [`Self::fan_out`], but lets `prepare` decide about each copy and change its properties.
    #[doc(hidden)]
    pub fn fan_out_with(
        &mut self,
        now: Now,
        (id, address): (Id, DeviceName),
        message: &DeviceMessage,
        prepare: &mut dyn FnMut(&DeviceName, &mut DeviceMessage) -> CopyDecision,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let unit = batch.new_unit();
        let mut tx = Transaction::for_unit(unit);
        let shortened = self.messages.without_waves(id, message);
        let mut held = Vec::new();
        let is_busy = self.is_busy();
        let released = self.groups.copy(CopyStep {
            now,
            original: id,
            address,
            message: shortened.as_ref().unwrap_or(message),
            prepare,
            is_busy,
            unit,
            tx: &mut tx,
            registry: &self.registry,
            messages: &mut self.messages,
            notices: &mut self.notices,
            batch,
            held: &mut held,
            bytes: None,
        });

        let has_held_body = !held.is_empty() && self.messages.tracking().has_held_copies(id);
        for (index, held) in held.into_iter().enumerate() {
            let admission = self.plan_hold(now, (held.member, &held.copy), 0, Some(held.due_ms), batch);
            #[expect(clippy::expect_used, reason = "only a full disk refuses it")]
            let mut admission = admission.expect("the step has checked the disk space");
            self.messages.link_held_copy(
                &mut admission.plan,
                id,
                held.number,
                has_held_body || index > 0,
                held.is_further,
            );
            self.apply_in(now, admission, unit, &mut tx, batch);
        }

        // A step that has written no record needs no unit.
        if tx.changes.is_empty() && tx.kills.is_empty() && self.messages.uncommitted(unit).is_empty() {
            tx.unit = None;
        }
        self.commit_unit(now, unit, tx, batch, out);
        self.exchange().end_copy_waits(&released, now, batch, out);
    }

    /// Returns the number of messages to a group or class that have not been copied to all members yet.
    pub fn pending_fan_outs(&self, class: &str) -> usize {
        let group = DeviceName::of_class(class).ok().and_then(|address| self.registry.find(&address));
        group.map_or(0, |group| {
            self.messages.mailbox(group.number).queue.len() + self.groups.being_copied(group.number).count()
        })
    }

    /// Returns whether any group has such a message.
    #[doc(hidden)]
    pub fn has_pending_fan_outs(&self) -> bool {
        self.messages.tracking().is_copying()
    }

    /// Returns the address of each group whose copying waits for space, with the number of copies made so
    /// far.
    #[doc(hidden)]
    pub fn blocked_fan_outs(&self) -> impl Iterator<Item = (DeviceName, u32)> {
        self.groups.blocked(&self.messages).map(|(group, copies)| (self.registry[group].name, copies))
    }
}
