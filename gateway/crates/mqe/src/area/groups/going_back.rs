//! Finds the groups whose versions a device gets again after a change of zone, a resend or a reset.

use mq_wire::MsgId;

use super::{Groups, MemberChange};
use crate::DeviceName;
use crate::area::common::Version;
use crate::area::messages::{Messages, Transaction};
use crate::area::registry::{Recipient, Registry};

impl Groups {
    /// Gives the devices that have left one group for another the other's versions, whichever of the two changes this is.
    pub(crate) fn change_zones(
        &mut self,
        change: &MemberChange,
        registry: &Registry,
        messages: &mut Messages,
        tx: &mut Transaction,
    ) {
        let devices = || change.numbers.iter().filter_map(|number| registry.get(*number));
        for (version, address) in messages.tracking().contested_versions() {
            if change.is_member && address == change.group {
                devices().for_each(|device| messages.note_join(version, device.number));
            }
            let members = Vec::from_iter(devices().filter(|device| self.has_now(&address, device)));
            self.follow(version, members.into_iter(), messages, tx);
        }
    }

    /// Gives a version to those of its group's members that have changed to it, or have left a group that has them follow.
    pub(super) fn follow<'a>(
        &mut self,
        version: Version,
        members: impl Iterator<Item = &'a Recipient>,
        messages: &mut Messages,
        tx: &mut Transaction,
    ) {
        let current = messages.tracking().current_of(version);
        for device in members {
            let is_followed = |group: DeviceName| {
                self.rules.groups.get(&group).is_some_and(|rule| rule.follows_on_leave)
                    && !self.has_now(&group, device)
            };
            let has_changed = messages.has_joined(version, device.number)
                || messages.tracking().rival_groups(version, device.number).any(is_followed);
            if has_changed
                && self.change_zone(version, device, messages, tx)
                && let Some(id) = current
            {
                self.early.request(id, device.number, false, messages.now().instant);
            }
        }
    }

    pub(super) fn has_follow_rule(&self) -> bool {
        self.rules.groups.values().any(|rule| rule.follows_on_leave)
    }

    pub(super) fn change_zone(
        &self,
        version: Version,
        device: &Recipient,
        messages: &mut Messages,
        tx: &mut Transaction,
    ) -> bool {
        messages.change_zone(version, device, |address| self.has_now(address, device), tx)
    }

    /// Sends a device the current messages of its groups again, or only the one with this MsgId. The caller commits that.
    pub(crate) fn resend(&mut self, device: &Recipient, only: Option<MsgId>, messages: &mut Messages) {
        let current = Vec::from_iter(self.current_for(device, messages));
        messages.resend(device, &current, only);
        self.check_for_joins(&[device.number]);
    }

    /// Does that for a device that may have lost its storage, if the rules say so.
    pub(crate) fn on_reset(&mut self, device: &Recipient, messages: &mut Messages) {
        if self.rules.resends_on_reset {
            self.resend(device, None, messages);
        }
    }
}
