//! Which version each device has, and rollbacks (devices.md#versions).

use bytes::Bytes;
use mq_wire::MsgId;
use store::{Batch, Commit, Id, UnitId};

use crate::area::Area;
use crate::area::common::{TrackingError, Version};
use crate::area::messages::{
    CopyRef, CopyState, CopyView, RepeatsElsewhere, RollbackCounts, StuckSearch, Transaction, VersionStanding,
};
use crate::area::registry::Recipient;
use crate::{DeviceMessage, DeviceName};

/// The number of pairs of a device and a key that one page examines.
const PAGE_PAIRS_MAX: usize = 10_000;

/// A part of the list of the devices that differ from the version that they should have.
#[doc(hidden)]
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct BehindPage {
    /// The differences, in the order of the devices' names.
    pub found: Vec<(DeviceName, VersionStanding)>,
    /// The name after which the list continues.
    pub next: Option<DeviceName>,
}

impl Area {
    /// Sets whether a program may read this store, or another member's, that knows neither halts nor previous versions.
    #[doc(hidden)]
    pub fn set_older_reader(&mut self, is_present: bool) {
        self.messages.set_older_reader(is_present);
    }

    /// Returns that setting.
    #[doc(hidden)]
    pub fn has_older_reader(&self) -> bool {
        self.messages.tracking().has_older_reader()
    }

    /// Returns a device's position for each key of which it has, or should have, a version.
    #[doc(hidden)]
    pub fn standings(&self, device: &DeviceName) -> Vec<VersionStanding> {
        self.registry.find(device).map(|device| self.standings_of(device)).unwrap_or_default()
    }

    /// Lists the next devices that differ. The page ends with the device that brings it to `max` entries.
    #[doc(hidden)]
    pub fn behind(&self, after: Option<DeviceName>, max: usize) -> BehindPage {
        let mut page = BehindPage::default();
        let Some(devices_max) = PAGE_PAIRS_MAX.checked_div(self.messages.tracking().key_count()) else {
            return page;
        };
        for (examined, device) in (1..).zip(self.registry.iter_after(after.as_ref())) {
            let differences = self.standings_of(device).into_iter().filter(|it| it.difference.is_some());
            page.found.extend(differences.map(|standing| (device.name, standing)));
            if examined >= devices_max || page.found.len() >= max {
                page.next = Some(device.name);
                break;
            }
        }
        page
    }

    /// Continues a search for the devices that do not reach the right version without an operator. Returns whether it has finished.
    #[doc(hidden)]
    pub fn search_stuck(&self, search: &mut StuckSearch) -> bool {
        let is_member = |group: &_, device: &_| self.groups.has_now(group, device);
        self.messages.tracking().search_stuck(search, &self.registry, &is_member)
    }

    /// Counts the devices that a rollback concerns. Fails if the message cannot be rolled back.
    #[doc(hidden)]
    pub fn predict_rollback(&self, msg_id: MsgId) -> Result<RollbackCounts, TrackingError> {
        let tracking = self.messages.tracking();
        tracking.check_rollback(msg_id)?;
        let in_doubt = self.copies(msg_id, CopyRef::MIN).filter(|copy| copy.state == CopyState::InDoubt);
        let in_doubt = in_doubt.map(|copy| copy.number).collect();
        let is_member = |group: &_, device: &_| self.groups.has_now(group, device);
        Ok(tracking.predict_rollback(msg_id, &in_doubt, &self.registry, &is_member))
    }

    /// Returns a halted rollout whose copy will be forwarded to a device that has moved.
    #[doc(hidden)]
    pub fn withheld_from_moved(&self, device: &DeviceName) -> Option<MsgId> {
        let moved =
            self.registry.find(device).filter(|it| !it.belongs_here() && !self.messages.is_sharded())?;
        self.messages.tracking().withheld_rollout(moved.number)
    }

    /// Iterates over the kept versions that version 0.1.14 has stored, and that await [`Self::add_checksum`].
    #[doc(hidden)]
    pub fn lacking_checksum(&self) -> impl Iterator<Item = Id> {
        self.messages.tracking().lacking_checksum()
    }

    /// Records in `commit` the checksum of such a message, by which a peer recognizes it.
    #[doc(hidden)]
    pub fn add_checksum(&mut self, id: Id, message: &DeviceMessage, commit: &mut Commit) {
        let tx = Transaction::continuing(commit);
        self.messages.add_checksum(id, message);
        *commit = self.messages.save(tx, None);
    }

    /// Returns the number of devices that a retry of a rollout reaches.
    #[doc(hidden)]
    pub fn count_retried(&self, msg_id: MsgId) -> u64 {
        self.messages
            .count_retried(msg_id, &self.registry, &|group, device| self.groups.has_now(group, device))
    }

    /// Returns the devices that have had a new copy of a version, while another member counts their earlier one.
    #[doc(hidden)]
    pub fn take_repeated_elsewhere(&mut self) -> Vec<RepeatsElsewhere<DeviceName>> {
        let name_of = |number| Some(self.registry.get(number)?.name);
        let with_names = |RepeatsElsewhere { version, msg_id, is_in_part, devices }| {
            let devices = Vec::into_iter(devices).filter_map(name_of).collect();
            RepeatsElsewhere { version, msg_id, is_in_part, devices }
        };
        self.messages.take_repeated_elsewhere().into_iter().map(with_names).collect()
    }

    /// Stops counting the copies of a version that these devices have had before they left. Returns those that a pending
    /// part of the summary would have reported.
    #[doc(hidden)]
    pub fn uncount_departed(
        &mut self,
        version: Version,
        devices: &[DeviceName],
        batch: &mut Batch,
    ) -> Vec<CopyView> {
        let has_left = |number| self.registry.former_name(number).is_some_and(|name| devices.contains(&name));
        let unreported = self.messages.uncount_earlier(version, has_left);
        self.messages.commit(Transaction::default(), batch);
        unreported
    }

    /// Returns whether any retained message or rollout is remembered.
    #[doc(hidden)]
    pub fn has_versions(&self) -> bool {
        self.messages.tracking().has_versions()
    }

    /// Encodes what a new member must know of the versions that its devices may hold.
    #[doc(hidden)]
    pub fn export_versions(&self) -> Vec<u8> {
        self.messages.export_versions()
    }

    /// Takes that over as part of `unit`, after the current messages in it.
    #[doc(hidden)]
    pub fn accept_versions(&mut self, bytes: Bytes, unit: UnitId) {
        self.messages.stage_versions(bytes, unit);
    }

    fn standings_of(&self, device: &Recipient) -> Vec<VersionStanding> {
        self.messages.tracking().standings(device, &|group, device| self.groups.has_now(group, device))
    }
}
