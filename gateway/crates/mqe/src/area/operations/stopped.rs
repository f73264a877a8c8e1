//! The devices whose libraries have reported that they have stopped, because their state was restored or copied.

use std::collections::BTreeMap;

use store::{Batch, Commit, Recovered};

use crate::DeviceName;
use crate::area::Area;
use crate::area::common::{DeviceNumber, keys};

/// The evidence that each of them has given.
pub(crate) type StoppedDevices = BTreeMap<DeviceNumber, String>;

impl Area {
    /// Records that a device has stopped with this evidence, or with `None` that it continues.
    #[doc(hidden)]
    pub fn set_stopped(&mut self, device: &DeviceName, evidence: Option<String>, batch: &mut Batch) {
        let Some(number) = self.registry.device_number(device) else { return };
        if self.stopped.get(&number) == evidence.as_ref() {
            return;
        }
        let mut commit = Commit::default();
        self.store_stopped(number, evidence, &mut commit);
        batch.commit(commit);
    }

    /// Returns the evidence of a stopped device.
    #[doc(hidden)]
    pub fn stop_evidence(&self, device: &DeviceName) -> Option<&str> {
        self.stopped.get(&self.registry.device_number(device)?).map(String::as_str)
    }

    /// Iterates over the stopped devices.
    #[doc(hidden)]
    pub fn stopped_devices(&self) -> impl Iterator<Item = DeviceName> {
        self.stopped.keys().filter_map(|number| Some(self.registry.get(*number)?.name))
    }

    pub(super) fn store_stopped(
        &mut self,
        number: DeviceNumber,
        evidence: Option<String>,
        commit: &mut Commit,
    ) {
        if let Some(evidence) = evidence {
            commit.set(keys::stopped(number), evidence.clone().into_bytes());
            self.stopped.insert(number, evidence);
        } else if self.stopped.remove(&number).is_some() {
            commit.remove(keys::stopped(number));
        }
    }

    /// Returns the report that moves with a device. An older gateway refuses a device that has one, so a second attempt omits it.
    pub(super) fn moving_stop_report(&self, number: DeviceNumber) -> Option<String> {
        if self.has_older_reader() || self.moves.was_refused(number) {
            return None;
        }
        self.stopped.get(&number).cloned()
    }

    pub(super) fn recover_stopped(&mut self, recovered: &Recovered) {
        for (key, value) in recovered.keyed.iter().filter(|(key, _)| key.starts_with(keys::STOPPED)) {
            if let Some((number, _)) = keys::parse_numbered(key) {
                self.stopped.insert(number, String::from_utf8_lossy(value).into_owned());
            }
        }
    }
}
