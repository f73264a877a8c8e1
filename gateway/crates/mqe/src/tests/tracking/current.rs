//! Tests of a current message that reaches a member twice: for its own slots, and later for those that were moving to it.

use super::*;
use crate::area::{Deferral, Release};
use crate::slots::SlotSet;
use crate::tests::groups::change;

/// Accepts the release of message 2.
pub(super) fn accept(pair: &mut Pair, group: DeviceName, scope: SlotSet, release: &Release) {
    let prices = with_property(2, "mqe_replace", Value::Unicode("prices".to_owned()));
    accept_message(pair, group, scope, release, &prices);
}

pub(super) fn accept_message(
    pair: &mut Pair,
    group: DeviceName,
    scope: SlotSet,
    release: &Release,
    message: &DeviceMessage,
) {
    pair.turn(|area, now, batch, out| {
        let unit = batch.new_unit();
        area.accept_release(now, (group, scope), (message, release), unit, batch).unwrap();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        area.seal_unit(now, unit, &mut commit);
        batch.commit(commit);
        area.on_commit(now, unit, batch, out);
    });
    pair.sync_all();
    pair.run_for(1);
}

#[test]
fn device_that_joins_after_its_slot_has_moved_keeps_its_order() {
    let mut pair = fleet(2);
    let tills = DeviceName::of_class("tills").unwrap();
    change(&mut pair, "tills", [1], true);
    let release = Release::retained(pair.turn(|area, _, batch, _| area.new_version(batch)));
    let moving = SlotSet::from_iter([crate::slots::Slot::of(&device_name(0))]);
    let deferral = Some(Deferral::new(moving, u64::MAX));

    accept(&mut pair, tills, SlotSet::ALL.without(&moving), &Release { deferral, ..release });
    pair.send(device_name(0), &[message(1, 0)]);
    accept(&mut pair, tills, moving, &release);
    pair.send(device_name(0), &[message(3, 0)]);
    pair.crash_gateway();
    change(&mut pair, "tills", [0], true);
    pair.run_for(2);

    assert_eq!(pair.loaded_queue(0), [1, 2, 3]);
}
