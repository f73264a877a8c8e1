//! Tests of the search for messages that were not committed at a point in the journal.

use std::collections::HashSet;

use super::*;
use crate::{Location, UnitId};

/// Writes a message in a new unit.
fn put_in_unit(rig: &mut Rig) -> (UnitId, MessagePlacement) {
    rig.write(|batch| {
        let unit = batch.new_unit();
        (unit, batch.message(NewMessage { unit: Some(unit), ..message(10) }))
    })
}

fn commit(rig: &mut Rig, unit: UnitId) {
    rig.write(|batch| batch.commit(Commit { unit: Some(unit), ..Commit::default() }));
}

fn uncommitted_at(rig: &mut Rig, end: Location) -> HashSet<Location> {
    rig.journal().uncommitted_at(end).unwrap()
}

#[test]
fn unit_is_uncommitted_until_its_commit() {
    let mut rig = Rig::new();
    let before = rig.put(10).place;
    let (unit, written) = put_in_unit(&mut rig);
    let between = rig.put(10).place;
    commit(&mut rig, unit);
    let after = rig.put(10).place;
    assert_eq!(uncommitted_at(&mut rig, before), HashSet::new());
    assert_eq!(uncommitted_at(&mut rig, between), HashSet::from([written.place]));
    assert_eq!(uncommitted_at(&mut rig, after), HashSet::new());
}
