//! Binds each device to one id, so that `SHOP-1` and `SHOP:1`, which are both `SHOP_1` in MQ, never share a
//! queue.
//!
//! Only an id that differs from the name is stored. A device that has connected without one is bound to its
//! name.

use store::{Batch, Commit};

use super::{Area, OnboardError, keys};
use crate::{DeviceId, DeviceName};

impl Area {
    /// Returns the id that a device is bound to, or `None` if the first one to log in gets it.
    pub fn id_of(&self, device: &DeviceName) -> Option<DeviceId> {
        self.bound_id(self.number(device).ok()?)
    }

    /// Binds a device to an id, unless it is bound already. Returns whether it now has this id.
    pub fn bind_id(&mut self, id: DeviceId, batch: &mut Batch) -> Result<bool, OnboardError> {
        let number = self.number(&id.name())?;
        if let Some(bound) = self.bound_id(number) {
            return Ok(bound == id);
        }
        if id != id.name().into() {
            let mut commit = Commit::default();
            self.set_id(number, Some(id), &mut commit);
            self.commit(commit, batch);
        }
        Ok(true)
    }

    pub(super) fn set_id(&mut self, number: u32, id: Option<DeviceId>, commit: &mut Commit) {
        if let Some(id) = id {
            self.bound_ids.insert(number, id);
            commit.set(keys::id(number), id.as_str().as_bytes().to_vec());
        } else if self.bound_ids.remove(&number).is_some() {
            commit.remove(keys::id(number));
        }
    }

    fn bound_id(&self, number: u32) -> Option<DeviceId> {
        let device = self.devices.get(number)?;
        self.bound_ids
            .get(&number)
            .copied()
            .or_else(|| (device.highest_incarnation.0 > 0).then(|| device.name.into()))
    }
}
