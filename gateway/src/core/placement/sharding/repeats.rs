//! Counts a device once for each version, although it gets another copy after it has moved to another member.

use mqe::DeviceName;
use mqe::area::Version;

use super::claims::empty_entry;
use super::member::send_to_hub;
use super::note::{Routed, Upstream};
use crate::core::placement::Placement;
use crate::core::turn::Turn;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

impl Placement {
    /// Tells the hub of such copies. Call it before their batch is submitted.
    pub(in crate::core) fn announce_repeated_copies(&mut self, stores: &mut Stores, turn: &mut Turn) {
        for (version, devices) in stores.area.take_repeated_elsewhere() {
            let mut unit = Unit::begin(stores, turn);
            send_to_hub(
                self.events_lane(),
                &empty_entry(),
                &Upstream::Repeated { version, devices },
                &mut unit,
            );
            unit.commit(self);
        }
    }

    /// Passes that on to the members, of which one counts each device's earlier copy.
    pub(super) fn pass_on_repeated_copies(
        &self,
        version: Version,
        devices: &[DeviceName],
        unit: &mut Unit<'_>,
    ) {
        let note = Routed::Repeated { version, devices: devices.to_vec() };
        for member in &self.topology().members {
            self.add_routed((member.name, false), &empty_entry(), &note, unit);
        }
    }
}
