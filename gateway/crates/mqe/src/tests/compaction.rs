//! Tests that compaction can relocate messages that are waiting, in doubt or in an uncommitted unit, and that
//! their deletions use the new location. The simulated disk checks the location of every deletion.

use store::{Commit, Id, Location, MovedMessage, OwnerId};

use super::pair::{Decision, Pair, device_name, message};
use super::to_device::connect_until_get;
use crate::area::Counter;

fn locations(pair: &Pair) -> Vec<Location> {
    pair.area.messages(&device_name(0)).unwrap().map(|view| view.place).collect()
}

#[test]
fn relocates_waiting_and_in_doubt_messages() {
    let mut pair = Pair::with(|settings| settings.limits.window_messages_max = 2);
    for number in 0..6 {
        pair.enqueue(number, (number % 2) as u8);
    }
    pair.devices[0].decision = Decision::Hold;
    connect_until_get(&mut pair);
    pair.sync_all();
    let view = pair.view();
    assert!(view.in_doubt > 0 && view.waiting > 0, "{view:?}");
    let before = locations(&pair);
    pair.compact(|_| true);
    let after = locations(&pair);
    assert!(before.iter().zip(&after).all(|(before, after)| before != after), "{before:?} {after:?}");
    pair.devices[0].decision = Decision::Store;
    pair.apply_decision(0);
    pair.run_device(0);
    pair.run_until_idle();
    assert_eq!(pair.view().counters.get(Counter::Delivered), 6);
    assert_eq!(pair.ledger.check(&[], true), []);
}

#[test]
fn relocates_messages_of_open_unit() {
    for commit in [true, false] {
        let mut pair = Pair::new();
        let unit = pair.turn(|area, now, batch, _| {
            let unit = batch.new_unit();
            let mut expired = message(9, 0);
            expired.expiry_ms = Some(1);
            for message in [message(1, 0), expired, message(2, 4), message(3, 0)] {
                area.accept(now, &device_name(0), &message, unit, batch).unwrap();
            }
            unit
        });
        pair.sync_all();
        pair.compact(|at| at != 1);
        pair.turn(|area, now, batch, out| {
            if commit {
                let mut commit = Commit { unit: Some(unit), ..Commit::default() };
                area.seal_unit(now, unit, &mut commit);
                batch.commit(commit);
                area.on_commit(now, unit, batch, out);
            } else {
                let deletions = area.on_rollback(unit);
                assert_eq!(deletions.len(), 3);
                batch.back_out(unit, deletions);
            }
        });
        pair.connect(0);
        pair.run_until_idle();
        let mut received = pair.received(0);
        received.sort_unstable();
        assert_eq!(received, if commit { vec![1, 2, 3] } else { vec![] });
    }
}

#[test]
fn ignores_relocation_of_unknown_message() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    let view = pair.area.messages(&device_name(0)).unwrap().next().unwrap();
    let from = view.place;
    let to = Location { segment: 9, offset: 9, record: 9 };
    for (id, owner) in
        [(view.id, OwnerId(7)), (view.id, OwnerId(1 << 63 | 77)), (Id::new(77, 7), OwnerId(1 << 63 | 1))]
    {
        assert!(pair.area.moved(&MovedMessage { id, owner, order: id.as_u64(), priority: 0, from, to }));
    }
    assert_eq!(locations(&pair), [from]);
}
