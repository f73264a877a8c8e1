//! Counts a device once for each version, although it gets another copy after it has moved to another member.

use mqe::area::RepeatsElsewhere;

use super::claims::empty_entry;
use super::member::{ANSWERS_LANE, send_to_hub};
use super::note::{Repeats, Routed, Subject, Upstream};
use super::topology::MemberName;
use crate::core::placement::Placement;
use crate::core::placement::answers::copy_report;
use crate::core::turn::Turn;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

impl Placement {
    /// Tells the hub of such copies. Call it before their batch is submitted.
    pub(in crate::core) fn announce_repeated_copies(&mut self, stores: &mut Stores, turn: &mut Turn) {
        for RepeatsElsewhere { version, msg_id, is_in_part, devices, .. } in
            stores.area.take_repeated_elsewhere()
        {
            let note = Upstream::Repeated(Repeats { subject: Subject(msg_id), version, is_in_part, devices });
            let mut unit = Unit::begin(stores, turn);
            send_to_hub(ANSWERS_LANE, &empty_entry(), &note, &mut unit);
            unit.commit(self);
        }
    }

    /// Passes that on to the members, of which one counts each device's earlier copy.
    pub(super) fn pass_on_repeated_copies(
        &mut self,
        sender: MemberName,
        repeats: &Repeats,
        unit: &mut Unit<'_>,
    ) {
        if repeats.is_in_part {
            self.correct_summary(repeats.subject, unit, |corrections| {
                repeats.devices.iter().for_each(|device| corrections.add_repeat(*device, sender));
            });
        }
        let note = Routed::Repeated(repeats.clone());
        for member in &self.topology().members {
            self.add_routed((member.name, false), &empty_entry(), &note, unit);
        }
    }
}

/// Leaves a member's earlier copies out of the counts. The summary still needs them, as the hub may subtract them.
pub(super) fn uncount_earlier_copies(repeats: &Repeats, unit: &mut Unit<'_>) {
    let unreported =
        unit.stores.area.uncount_departed(repeats.version, &repeats.devices, &mut unit.turn.batch);
    let copies = Vec::from_iter(unreported.into_iter().map(|copy| copy_report(copy, unit.stores)));
    if !copies.is_empty() {
        let note = Upstream::Uncounted { subject: repeats.subject, copies };
        send_to_hub(ANSWERS_LANE, &empty_entry(), &note, unit);
    }
}
