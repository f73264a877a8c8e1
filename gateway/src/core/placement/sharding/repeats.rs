//! Counts a device once for each version, although it gets another copy after it has moved to another member.

use mqe::area::RepeatsElsewhere;

use super::claims::empty_entry;
use super::member::{ANSWERS_LANE, send_receipt, send_to_hub};
use super::merge::Ticket;
use super::note::{Correction, Repeats, Routed, Stub, Subject, Upstream};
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
    pub(super) fn pass_on_repeated_copies(&mut self, repeats: &Repeats, unit: &mut Unit<'_>) {
        let topology = self.topology();
        let destinations = topology.members.iter().map(|member| (member.name, false));
        let note = |stub| Routed::Repeated { repeats: repeats.clone(), stub };
        // Version 0.1.14 would send no receipt.
        if repeats.is_in_part && !unit.stores.area.has_older_reader() {
            let entries = destinations.map(|destination| (destination, |stub| note(Some(stub))));
            return self.route_with_ticket(
                repeats.subject.0,
                Ticket::of_correction(),
                entries,
                &empty_entry(),
                unit,
            );
        }
        for destination in destinations {
            self.add_routed(destination, &empty_entry(), &note(None), unit);
        }
    }
}

/// Leaves a member's earlier copies out of the counts, and corrects the summary.
pub(super) fn uncount_earlier_copies(repeats: &Repeats, stub: Option<Stub>, unit: &mut Unit<'_>) {
    let Repeats { subject, version, is_in_part, ref devices } = *repeats;
    let miscounted = unit.stores.area.uncount_departed(version, is_in_part, devices, &mut unit.turn.batch);
    let copies = Vec::from_iter(miscounted.into_iter().map(|copy| copy_report(copy, unit.stores)));
    if !copies.is_empty() {
        let correction = if is_in_part { Correction::Remove(copies) } else { Correction::Add(copies) };
        send_to_hub(ANSWERS_LANE, &empty_entry(), &Upstream::Correction { subject, correction }, unit);
    }
    if let Some(stub) = stub {
        send_receipt(stub, false, None, unit);
    }
}
