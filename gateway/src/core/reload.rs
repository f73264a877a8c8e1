//! The core's part of a reload: applies new device rules and the configured device list, atomically.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mq_wire::QMgrName;
use mqe::DeviceName;
use mqe::area::{Classes, FleetRules, GroupRules, OnboardError, PayloadLimits, Role, TrackingRules};
use store::DiskSpace;

use crate::core::event_loop::Core;
use crate::core::operator::operate::{OperationError, OperationResult};
use crate::core::operator::scheduled::ScheduledBacklog;
use crate::core::placement::permissions::DeviceRights;
use crate::core::presence::PresenceSettings;
use crate::core::recovery::StateFactory;
use crate::core::turn::Turn;
use crate::schema::RemoveMode;

/// The new configuration to apply.
#[derive(Debug)]
pub(crate) struct Reconfiguration {
    pub(crate) rules: FleetRules,
    pub(crate) groups: GroupRules,
    pub(crate) tracking: TrackingRules,
    pub(crate) payload_limits: PayloadLimits,
    pub(crate) presence: PresenceSettings,
    pub(crate) rights: DeviceRights,
    /// The address for devices of each peer gateway.
    pub(crate) peers: BTreeMap<QMgrName, String>,
    /// The factory with the new settings, so that a journal recovery does not restore the old rules.
    pub(crate) state_factory: Arc<dyn StateFactory>,
    pub(crate) configured_devices: BTreeSet<DeviceName>,
    pub(crate) previous_devices: BTreeSet<DeviceName>,
    /// The removal mode for devices that were taken off the list. If `None`, removals are refused, because a
    /// removed device's token and high-water marks cannot be restored.
    pub(crate) remove: Option<RemoveMode>,
    pub(crate) dry_run: bool,
}

impl Core {
    /// Applies a configuration. Returns a sentence for each device added or removed, or for each problem that
    /// prevents the reload.
    pub(super) fn reconfigure(&mut self, new: Reconfiguration, turn: &mut Turn) -> OperationResult {
        let is_missing =
            |device: &&DeviceName| self.stores.area.device(device).is_none() && self.stores.area.owns(device);
        let to_add: Vec<_> = new.configured_devices.iter().filter(is_missing).collect();
        let to_remove: Vec<_> = new
            .previous_devices
            .difference(&new.configured_devices)
            .filter(|device| self.is_removed_if_unlisted(device))
            .collect();
        let mut problems: Vec<OperationError> = to_remove
            .iter()
            .filter_map(|device| self.check_unlisted_removal(device, new.remove).err())
            .collect();
        problems.extend(self.check_class_changes(&new.rules.classes).err());
        problems.extend(self.check_group_changes(&new).err());
        for device in new.configured_devices.difference(&new.previous_devices) {
            if self.stores.area.device(device).is_some_and(|view| view.standing.access.is_retiring()) {
                problems.push(OperationError::ListedWhileRemoving(*device));
            }
        }

        problems.extend(to_add.iter().filter_map(|device| self.check_device_name(device).err()));
        if let Some(device) = to_add.first().filter(|_| self.storage.store.room() == DiskSpace::Short) {
            problems.push(OnboardError::NoRoom { device: **device }.into());
        }
        if !problems.is_empty() {
            return Err(OperationError::Several(problems));
        }
        if new.dry_run {
            let added = to_add.iter().map(|device| Ok(format!("device {device} would be added")));
            let removed = to_remove
                .iter()
                .map(|device| self.predict_removal(device, new.remove.unwrap_or_default(), false));
            return added.chain(removed).collect();
        }

        // A removal warns if the configuration lists its device.
        self.context.state_factory = new.state_factory;
        self.stores.seal.set_peers(self.context.state_factory.peer_secrets());
        let mut lines = Vec::new();
        for device in to_add {
            lines.extend(self.add_device(&device.to_string(), turn)?);
        }

        for device in to_remove {
            lines.extend(self.remove_device(
                &device.to_string(),
                new.remove.unwrap_or_default(),
                false,
                turn,
            )?);
        }

        let old_classes = self.stores.area.classes().clone();
        self.stores.area.set_rules(new.rules);
        self.stores.area.set_payload_limits(new.payload_limits);
        self.stores.area.set_group_rules(new.groups);
        self.stores.area.set_tracking_rules(new.tracking);
        if self.placement.has_whole_fleet() {
            self.stores.area.set_peers(turn.mqe_now(), new.peers);
        }

        self.context.presence = new.presence;
        self.presence.configure(new.presence);
        let old_rights = std::mem::replace(&mut self.context.device_rights, Arc::new(new.rights));
        self.placement.set_rights(Arc::clone(&self.context.device_rights));
        for conn in self.devices.connections() {
            self.devices.send_transfer_rules(
                conn,
                |device| old_rights.for_class(old_classes.index_of(device)).transfer,
                &self.placement,
                &self.stores,
            );
        }
        Ok(lines)
    }

    fn check_unlisted_removal(
        &self,
        device: &DeviceName,
        remove: Option<RemoveMode>,
    ) -> Result<(), OperationError> {
        let mode = remove.ok_or(OperationError::Unlisted(*device))?;
        self.stores.area.may_retire(device, mode.into(), false)?;
        ScheduledBacklog::of(*device, &self.stores).predict(mode)?;
        Ok(())
    }

    /// Refuses class changes while a message is being copied to a class, because the message is for the
    /// current members.
    fn check_class_changes(&self, new: &Classes) -> Result<(), OperationError> {
        let old = self.stores.area.classes();
        let [before, after] =
            [old, new].map(|classes| classes.named.iter().map(|class| (&class.name, &class.pattern)));
        match old.named.iter().find(|class| self.stores.area.pending_fan_outs(&class.name) > 0) {
            Some(class) if before.ne(after) => Err(OperationError::FanOutInProgress(class.name.clone())),
            _ => Ok(()),
        }
    }

    /// Refuses to change the pattern of a group, or to make it a class, while a message to it is being copied.
    fn check_group_changes(&self, new: &Reconfiguration) -> Result<(), OperationError> {
        for group in self.stores.area.groups().filter(|group| group.class.is_none()) {
            let pattern = new.groups.groups.get(&group.address).and_then(|rule| rule.pattern.as_deref());
            let changes = pattern != group.pattern && !group.is_all_devices()
                || new.rules.classes.index_of_address(&group.address).is_some();
            if changes && self.stores.area.pending_fan_outs(group.address.group_name()) > 0 {
                return Err(OperationError::GroupInUse(group.address));
            }
        }
        Ok(())
    }

    /// Returns whether taking a device off the list removes it. A device that is already being removed is
    /// skipped, as is one that has moved and may still need a redirect.
    fn is_removed_if_unlisted(&self, device: &DeviceName) -> bool {
        self.stores.area.device(device).is_some_and(|view| {
            !view.standing.access.is_retiring() && view.moving.is_none_or(|moving| moving.role != Role::Away)
        })
    }
}
