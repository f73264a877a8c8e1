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
        if let Some(evidence) = evidence {
            commit.set(keys::stopped(number), evidence.clone().into_bytes());
            self.stopped.insert(number, evidence);
        } else {
            commit.remove(keys::stopped(number));
            self.stopped.remove(&number);
        }
        batch.commit(commit);
    }

    /// Iterates over the stopped devices that are served here, each with its evidence.
    #[doc(hidden)]
    pub fn stopped_devices(&self) -> impl Iterator<Item = (DeviceName, &str)> {
        self.stopped.iter().filter_map(|(number, evidence)| {
            let device = self.registry.get(*number).filter(|device| device.belongs_here())?;
            Some((device.name, evidence.as_str()))
        })
    }

    /// Restores the reports, and deletes those of devices that have gone.
    pub(super) fn recover_stopped(&mut self, recovered: &Recovered, batch: &mut Batch) {
        for (key, value) in recovered.keyed.iter().filter(|(key, _)| key.starts_with(keys::STOPPED)) {
            let device = keys::parse_numbered(key).and_then(|(number, _)| self.registry.get(number));
            if let Some(device) = device.filter(|device| device.belongs_here()) {
                self.stopped.insert(device.number, String::from_utf8_lossy(value).into_owned());
            } else {
                let mut commit = Commit::default();
                commit.remove(key.clone());
                batch.commit(commit);
            }
        }
    }
}
