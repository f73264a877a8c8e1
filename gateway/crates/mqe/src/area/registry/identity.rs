//! Binds each device to one id, so that `SHOP-1` and `SHOP:1`, which are both `SHOP_1` in MQ, never share a
//! queue.
//!
//! Only an id that differs from the name is stored. A device that has connected without one is bound to its
//! name.

use store::Commit;

use super::Registry;
use super::recipient::Recipient;
use crate::DeviceId;
use crate::area::common::{DeviceNumber, keys};

impl Registry {
    /// Returns the id that a device is bound to, or `None` if the first one to log in gets it.
    pub(crate) fn bound_id(&self, recipient: &Recipient) -> Option<DeviceId> {
        let has_connected = recipient.device()?.highest_incarnation.0 > 0;
        self.stored_id(recipient.number).or(has_connected.then(|| recipient.name.into()))
    }

    /// Returns a device's id if it differs from its name.
    pub(crate) fn stored_id(&self, number: DeviceNumber) -> Option<DeviceId> {
        self.bound_ids.get(&number).copied()
    }

    /// Binds a device to an id, unless it is bound already. Returns whether it now has this id.
    pub(crate) fn bind_id(&mut self, number: DeviceNumber, id: DeviceId, commit: &mut Commit) -> bool {
        if let Some(bound) = self.bound_id(&self[number]) {
            return bound == id;
        }
        if id != id.name().into() {
            self.set_id(number, Some(id), commit);
        }
        true
    }

    pub(crate) fn set_id(&mut self, number: DeviceNumber, id: Option<DeviceId>, commit: &mut Commit) {
        if let Some(id) = id {
            self.bound_ids.insert(number, id);
            commit.set(keys::id(number), id.as_str().as_bytes().to_vec());
        } else if self.bound_ids.remove(&number).is_some() {
            commit.remove(keys::id(number));
        }
    }
}
