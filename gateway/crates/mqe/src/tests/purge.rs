//! Tests of purging. Waiting messages become invisible at once, are deleted in steps, and are counted in the
//! transaction that deletes them, even with a crash at any point.

use std::collections::BTreeSet;

use store::Commit;

use super::pair::{Decision, Pair, device_name, message};
use crate::Uid;
use crate::area::{Counter, OnboardError, PurgeSummary};

fn purge(pair: &mut Pair) -> PurgeSummary {
    pair.turn(|area, _, batch, _| area.clear(&device_name(0), batch)).unwrap()
}

fn step(pair: &mut Pair) -> bool {
    let due = pair.area.poll_timeout().is_some_and(|at| at <= pair.time);
    pair.gateway_timeout();
    due
}

fn purged(pair: &Pair) -> u64 {
    pair.view().counters.get(Counter::Purged)
}

#[test]
fn purge_hides_immediately_and_deletes_in_steps() {
    let mut pair = Pair::new();
    for number in 0..2_500 {
        let mut message = message(number, (number % 3) as u8);
        message.expiry_ms = (number % 2 == 0).then_some(pair.wall_ms + 90_000);
        pair.offer(device_name(0), &message).unwrap();
    }
    pair.sync_all();
    let bytes = pair.view().bytes;
    assert_eq!(purge(&mut pair), PurgeSummary { messages: 2_500, bytes, kept: 0 });
    let view = pair.view();
    assert_eq!((view.waiting, view.clearing, view.bytes, view.first), (0, 2_500, 0, None));
    assert_eq!(view.counters.get(Counter::Accepted), 2_500);
    assert_eq!(pair.area.messages(&device_name(0)).unwrap().count(), 0);
    // The purge does not affect later messages.
    pair.offer(device_name(0), &message(3_000, 0)).unwrap();
    let removed = pair.turn(|area, _, batch, out| area.remove_device(&device_name(0), batch, out));
    assert_eq!(removed, Err(OnboardError::HasMessages { device: device_name(0), messages: 2_501 }));
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [3_000]);
    let mut steps = Vec::new();
    while pair.view().clearing > 0 {
        assert!(step(&mut pair));
        steps.push(purged(&pair));
    }
    assert_eq!(steps, [1_000, 2_000, 2_500]);
    assert!(pair.area.poll_timeout().is_none_or(|at| at > pair.time), "nothing is left to do");
    pair.sync_all();
    assert_eq!(pair.disk.values(b"dX").len(), 0);
    assert_eq!(pair.area.bytes(), 0);
    pair.crash_gateway();
    let view = pair.view();
    assert_eq!((purged(&pair), view.counters.get(Counter::Accepted), view.waiting), (2_500, 2_501, 0));
}

/// A purge that finds no waiting messages writes nothing.
#[test]
fn empty_purge_writes_nothing() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    pair.devices[0].decision = Decision::Hold;
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(purge(&mut pair), PurgeSummary { messages: 0, bytes: 0, kept: 1 });
    assert_eq!(pair.disk.pending(), 0);
}

/// A purge keeps messages that are in doubt or in an open unit, even across a crash.
#[test]
fn purge_keeps_in_doubt_and_uncommitted_messages() {
    for crash in [false, true] {
        let mut pair = Pair::with(|settings| settings.limits.window_messages_max = 2);
        for number in 0..6 {
            pair.enqueue(number, 0);
        }
        pair.devices[0].decision = Decision::Hold;
        pair.connect(0);
        pair.run_until_idle();
        let in_doubt = pair.view().in_doubt;
        assert!(in_doubt > 0 && in_doubt < 6);
        let unit = pair.turn(|area, now, batch, _| {
            let unit = batch.new_unit();
            area.accept(now, &device_name(0), &message(10, 0), unit, batch).unwrap();
            unit
        });
        pair.enqueue(11, 0);
        let cleared = purge(&mut pair);
        assert_eq!((cleared.messages, cleared.kept), (7 - in_doubt, in_doubt + 1));
        pair.enqueue(12, 0);
        pair.turn(|area, now, batch, out| {
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            area.seal_unit(now, unit, &mut commit);
            batch.commit(commit);
            area.on_commit(now, unit, batch, out);
        });
        pair.sync_all();
        if crash {
            pair.crash_gateway();
            assert_eq!((pair.view().clearing, pair.view().in_doubt), (7 - in_doubt, in_doubt));
        }
        // The device reconnects with an empty store, so the messages in doubt return to waiting, and are not
        // purged.
        pair.lose_device_store(0);
        pair.devices[0].decision = Decision::Store;
        pair.connect(0);
        pair.run_until_idle();
        while step(&mut pair) {}
        pair.run_until_idle();
        let received: BTreeSet<u32> = pair.received(0).into_iter().collect();
        let expected: BTreeSet<u32> = (0..in_doubt as u32).chain([10, 12]).collect();
        assert_eq!(received, expected);
        assert_eq!(purged(&pair), 7 - in_doubt as u64);
        assert_eq!(pair.view().counters.get(Counter::Accepted), 9);
    }
}

/// Alternates between running one purge step and syncing some of the pending batches.
fn advance(pair: &mut Pair, at: usize) {
    match at % 2 {
        0 => drop(step(pair)),
        _ => _ = (0..70).map(|_| pair.sync()).filter(|synced| *synced).count(),
    }
}

/// Crashes before and after each round of syncs, and again while the restarted gateway continues the purge.
#[suite::long]
#[test]
fn purge_survives_crash_at_any_point() {
    for (first, second) in (0..9).flat_map(|first| (0..6).map(move |second| (first, second))) {
        let mut pair = Pair::with(|settings| settings.classes.default.messages_max = 1_800);
        for number in 0..1_700 {
            pair.offer(device_name(0), &message(number, (number % 2) as u8)).unwrap();
        }
        pair.sync_all();
        purge(&mut pair);
        // The purge frees capacity for later messages immediately.
        for number in 2_000..2_200 {
            pair.offer(device_name(0), &message(number, 0)).unwrap();
        }
        purge(&mut pair);
        for at in 0..first {
            advance(&mut pair, at);
        }
        pair.crash_gateway();
        for at in 0..second {
            advance(&mut pair, at);
            let view = pair.view();
            let all = (view.waiting + view.clearing) as u64 + purged(&pair);
            assert_eq!(view.counters.get(Counter::Accepted), all, "after {first} and {second}");
        }
        pair.crash_gateway();
        while step(&mut pair) {}
        pair.sync_all();
        assert_eq!((pair.view().clearing, pair.disk.values(b"dX").len()), (0, 0));
        let waiting: BTreeSet<Uid> =
            pair.area.messages(&device_name(0)).unwrap().map(|message| message.uid).collect();
        let all = waiting.len() as u64 + purged(&pair);
        assert_eq!(pair.view().counters.get(Counter::Accepted), all, "after {first} and {second}");
        // Each purge either deleted all the messages that were waiting, or never became durable.
        for numbers in [0..1_700, 2_000..2_200] {
            let accepted: Vec<Uid> = numbers.filter_map(|number| pair.ledger.uid(number)).collect();
            let left = accepted.iter().filter(|uid| waiting.contains(uid)).count();
            assert!(left == 0 || left == accepted.len(), "after {first} and {second}: {left}");
        }
    }
}

/// Compaction relocates messages that are waiting to be purged.
#[test]
fn purge_survives_compaction() {
    let mut pair = Pair::new();
    for number in 0..1_500 {
        pair.offer(device_name(0), &message(number, (number % 3) as u8)).unwrap();
    }
    pair.sync_all();
    purge(&mut pair);
    pair.compact(|at| at % 2 == 0);
    step(&mut pair);
    pair.sync_all();
    pair.compact(|_| true);
    while step(&mut pair) {}
    pair.sync_all();
    pair.crash_gateway();
    assert_eq!((purged(&pair), pair.area.bytes()), (1_500, 0));
}
