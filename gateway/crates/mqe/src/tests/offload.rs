//! Tests of evicting and offloading the queue entries of idle devices, which must affect nothing but latency.

use std::collections::BTreeSet;
use std::time::Duration;

use super::pair::{Pair, device_name, message};
use crate::area::{Counter, EnqueueError, OffloadRequest, PurgeSummary};

/// An index memory budget that fits the entries of one device.
const ONE_DEVICE_BUDGET: u64 = 450;

/// Returns a gateway that evicts entries over the budget, with ten messages for each of devices 0 to 2.
fn filled_pair(index_bytes_max: u64) -> Pair {
    fill(Pair::with(|settings| settings.index_bytes_max = index_bytes_max))
}

/// Like `filled_pair`, but with offloading enabled and no memory budget for offline devices.
fn offloading_pair() -> Pair {
    fill(Pair::with(|settings| settings.index_bytes_max = 0).with_offloading())
}

fn fill(mut pair: Pair) -> Pair {
    for number in 0..30 {
        pair.offer(device_name((number % 3) as usize), &message(number, (number % 2) as u8)).unwrap();
    }
    pair.sync_all();
    pair
}

/// Advances time by three seconds, and runs all pending evictions, loads and syncs.
fn run_background_work(pair: &mut Pair) {
    for _ in 0..10 {
        pair.advance(Duration::from_millis(300));
        pair.gateway_timeout();
        while pair.offload_step() {}
        pair.sync_all();
    }
}

fn offloaded_counts(pair: &Pair) -> Vec<usize> {
    (0..3).map(|device| pair.area.device(&device_name(device)).unwrap().away).collect()
}

#[test]
fn idle_devices_are_evicted_to_meet_budget() {
    let mut pair = filled_pair(ONE_DEVICE_BUDGET);
    let full = pair.area.index_bytes();
    let views: Vec<_> = pair.area.devices(None).collect();
    run_background_work(&mut pair);
    assert_eq!(offloaded_counts(&pair).iter().filter(|count| **count == 10).count(), 2);
    assert_eq!(pair.area.index_bytes(), full / 3);
    for (before, now) in views.iter().zip(pair.area.devices(None)) {
        assert_eq!((before.waiting, before.bytes, before.counters), (now.waiting, now.bytes, now.counters));
    }
    assert!(pair.area.poll_timeout().is_none_or(|at| at > pair.time));
    // After a restart, all entries are in memory, and are then evicted again.
    pair.crash_gateway();
    assert_eq!(offloaded_counts(&pair), [0, 0, 0]);
    run_background_work(&mut pair);
    assert_eq!(offloaded_counts(&pair).iter().sum::<usize>(), 20);
}

#[test]
fn offline_queue_is_offloaded_until_login() {
    let mut pair = offloading_pair();
    pair.connect(0);
    pair.devices[0].decision = super::pair::Decision::Hold;
    pair.run_until_idle();
    run_background_work(&mut pair);
    assert_eq!(offloaded_counts(&pair), [0, 10, 10], "a connected device is not offloaded");
    // A new message for an offloaded device is in memory at first, and is offloaded later.
    pair.offer(device_name(1), &message(100, 9)).unwrap();
    pair.sync_all();
    let view = pair.area.device(&device_name(1)).unwrap();
    assert_eq!((view.waiting, view.away, view.first), (11, 10, None));
    run_background_work(&mut pair);
    assert_eq!(offloaded_counts(&pair), [0, 11, 10]);
    pair.offer(device_name(1), &message(101, 0)).unwrap();
    let device = pair.add_device(1);
    pair.connect(device);
    pair.run_until_idle();
    let received: BTreeSet<u32> = pair.received(device).into_iter().collect();
    let expected = (0..30).filter(|number| number % 3 == 1).chain([100, 101]).collect::<BTreeSet<u32>>();
    assert_eq!((pair.received(device).len(), received), (12, expected));
    assert_eq!(pair.received(device)[0], 100, "priority order spans offloaded and in-memory entries");
    assert_eq!(offloaded_counts(&pair), [0, 0, 10]);
    pair.crash_gateway();
    assert_eq!(offloaded_counts(&pair), [0, 0, 10], "a start does not load offloaded queues");
}

/// One device connects while its entries are being evicted, and another disconnects while its entries are
/// being loaded.
#[test]
fn connections_race_with_eviction_and_load() {
    let mut pair = filled_pair(0);
    let conn = pair.connect(0);
    pair.run_until_idle();
    pair.close_at_gateway(conn);
    pair.close_at_device(0);
    run_background_work(&mut pair);
    for number in 200..205 {
        pair.offer(device_name(0), &message(number, 0)).unwrap();
    }
    pair.offer(device_name(1), &message(205, 0)).unwrap();
    pair.sync_all();
    // The eviction scan needs two passes, because it skips a recently active device once.
    for _ in 0..3 {
        pair.advance(Duration::from_secs(2));
        pair.gateway_timeout();
    }
    let work: Vec<OffloadRequest> = std::iter::from_fn(|| pair.area.poll_offload_request()).collect();
    assert!(work.iter().any(|work| matches!(work, OffloadRequest::Evict { number: 1, .. })), "{work:?}");
    pair.connect(0);
    pair.offload_work.extend(work);
    pair.run_until_idle();
    assert_eq!(pair.received(0).len(), 15);
    // This device disconnects before its entries are loaded.
    let device = pair.add_device(2);
    let before = pair.area.device(&device_name(2)).unwrap();
    assert_eq!(before.away, 10);
    let conn = pair.connect(device);
    pair.transmit_to_gateway(conn, 1_000);
    pair.close_at_gateway(conn);
    while pair.offload_step() {}
    assert_eq!(pair.area.device(&device_name(2)).unwrap().session, None);
    pair.connect(device);
    pair.run_until_idle();
    assert_eq!(pair.received(device).len(), 10);
}

#[test]
fn expiry_reloads_evicted_entries() {
    let mut pair = filled_pair(ONE_DEVICE_BUDGET);
    let mut expiring = message(300, 0);
    expiring.expiry_ms = Some(pair.wall_ms + 600_000);
    for device in 0..3 {
        pair.offer(device_name(device), &expiring).unwrap();
    }
    run_background_work(&mut pair);
    let before = offloaded_counts(&pair).iter().sum::<usize>();
    assert_eq!(before, 22);
    pair.advance(Duration::from_secs(601));
    for _ in 0..6 {
        run_background_work(&mut pair);
        pair.advance(Duration::from_secs(31));
    }
    let expired: u64 = pair.area.devices(None).map(|view| view.counters.get(Counter::Expired)).sum();
    assert_eq!(expired, 3);
    assert_eq!(offloaded_counts(&pair).iter().sum::<usize>(), 20, "the remaining entries are evicted again");
}

#[test]
fn purge_deletes_offloaded_messages() {
    for crash in [false, true] {
        let mut pair = offloading_pair();
        run_background_work(&mut pair);
        let offloaded =
            (0..3).find(|device| pair.area.device(&device_name(*device)).unwrap().away > 0).unwrap();
        pair.offer(device_name(offloaded), &message(400, 0)).unwrap();
        pair.sync_all();
        let bytes = pair.area.device(&device_name(offloaded)).unwrap().bytes;
        let cleared = pair.turn(|area, _, batch, _| area.clear(&device_name(offloaded), batch)).unwrap();
        assert_eq!(cleared, PurgeSummary { messages: 11, bytes, kept: 0 });
        pair.offer(device_name(offloaded), &message(401, 0)).unwrap();
        pair.sync_all();
        let view = pair.area.device(&device_name(offloaded)).unwrap();
        assert_eq!((view.waiting, view.clearing, view.counters.get(Counter::Accepted)), (1, 11, 12));
        pair.gateway_timeout();
        if crash {
            pair.sync_all();
            pair.crash_gateway();
        }
        run_background_work(&mut pair);
        let view = pair.area.device(&device_name(offloaded)).unwrap();
        assert_eq!((view.waiting, view.clearing, view.counters.get(Counter::Purged)), (1, 0, 11));
        assert_eq!(pair.disk.values(b"dX").len(), 0);
    }
}

#[test]
fn offloaded_messages_survive_compaction() {
    let mut pair = offloading_pair();
    run_background_work(&mut pair);
    pair.compact(|_| true);
    pair.sync_all();
    for device in 0..3 {
        assert_eq!(
            pair.turn(|area, _, _, _| area.ensure_loaded(&device_name(device))),
            Ok(pair.area.device(&device_name(device)).unwrap().away == 0)
        );
        while pair.offload_step() {}
        assert_eq!(pair.turn(|area, _, _, _| area.ensure_loaded(&device_name(device))), Ok(true));
        let index = if device == 0 { 0 } else { pair.add_device(device) };
        pair.connect(index);
        pair.run_until_idle();
        assert_eq!(pair.received(index).len(), 10, "every deletion uses a location that the disk knows");
    }
}

/// If compaction relocates entries while they are being evicted, the eviction is cancelled and the updated
/// entries stay in memory.
#[test]
fn compaction_cancels_pending_eviction() {
    let mut pair = filled_pair(ONE_DEVICE_BUDGET);
    for _ in 0..3 {
        pair.gateway_timeout();
    }
    pair.offload_work.extend(std::iter::from_fn(|| pair.area.poll_offload_request()));
    assert_eq!(pair.offload_work.len(), 2, "{:?}", pair.offload_work);
    pair.compact(|_| true);
    while pair.offload_step() {}
    assert_eq!((offloaded_counts(&pair).iter().sum::<usize>(), pair.evictions), (0, 0));
    run_background_work(&mut pair);
    assert_eq!((offloaded_counts(&pair).iter().sum::<usize>(), pair.evictions), (20, 2));
}

#[test]
fn load_rejects_mismatched_entries() {
    let mut pair = filled_pair(ONE_DEVICE_BUDGET);
    run_background_work(&mut pair);
    let offloaded = (0..3).find(|device| pair.area.device(&device_name(*device)).unwrap().away > 0).unwrap();
    assert_eq!(pair.turn(|area, _, _, _| area.ensure_loaded(&device_name(offloaded))), Ok(false));
    let Some(OffloadRequest::Load { number, parts: 1, .. }) = pair.area.poll_offload_request() else {
        panic!("one load")
    };
    let entries = pair.evicted[&(number, 0)].clone();
    for invalid in [&entries[..0], &entries[1..], &entries[33..]] {
        pair.turn(|area, _, batch, out| area.loaded(number, invalid, batch, out)).unwrap_err();
    }
    pair.turn(|area, _, batch, out| area.loaded(number, &entries, batch, out)).unwrap();
    assert_eq!(pair.area.device(&device_name(offloaded)).unwrap().away, 0);
    // A load result that was not requested is ignored.
    pair.turn(|area, _, batch, out| area.loaded(number, b"?", batch, out)).unwrap();
}

/// If an eviction fails, the entries stay in memory and it is retried after a delay.
#[test]
fn failed_eviction_is_retried_later() {
    let mut pair = filled_pair(ONE_DEVICE_BUDGET);
    pair.index_broken = true;
    run_background_work(&mut pair);
    assert_eq!((offloaded_counts(&pair), pair.evictions), (vec![0, 0, 0], 0));
    pair.index_broken = false;
    run_background_work(&mut pair);
    assert_eq!(pair.evictions, 0, "the eviction is not retried immediately");
    pair.advance(Duration::from_secs(30));
    run_background_work(&mut pair);
    assert_eq!(offloaded_counts(&pair).iter().sum::<usize>(), 20);
}

/// If the evicted entries are lost, they are reloaded from the store, with their current locations.
#[test]
fn lost_entries_are_reloaded_from_store() {
    let mut pair = filled_pair(0);
    run_background_work(&mut pair);
    pair.offer(device_name(1), &message(100, 0)).unwrap();
    run_background_work(&mut pair);
    pair.offer(device_name(1), &message(101, 9)).unwrap();
    pair.sync_all();
    pair.compact(|at| at % 2 == 0);
    pair.index_broken = true;
    assert_eq!((offloaded_counts(&pair), pair.area.evicted_devices()), (vec![10, 11, 10], 3));
    let device = pair.add_device(1);
    pair.connect(device);
    pair.run_until_idle();
    assert_eq!((pair.received(device).len(), pair.received(device)[0]), (12, 101));
    assert_eq!(offloaded_counts(&pair), [10, 0, 10]);
}

/// If neither the index nor the store can supply a device's entries, its login fails and can be retried.
/// Other devices are unaffected.
#[test]
fn failed_load_affects_only_that_login() {
    let mut pair = offloading_pair();
    run_background_work(&mut pair);
    let conn = pair.connect(0);
    pair.transmit_to_gateway(conn, 1_000);
    let Some(OffloadRequest::Load { number, .. }) = pair.area.poll_offload_request() else {
        panic!("one load")
    };
    pair.turn(|area, _, _, out| area.load_failed(number, out));
    assert_eq!(pair.area.name_of(number), Some(device_name(0)));
    pair.close_at_gateway(conn);
    pair.close_at_device(0);
    let device = pair.add_device(1);
    pair.connect(device);
    pair.run_until_idle();
    assert_eq!((pair.received(device).len(), offloaded_counts(&pair)), (10, vec![10, 0, 10]));
    // A load failure is harmless when no login is waiting for it.
    pair.turn(|area, _, _, out| area.load_failed(number, out));
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!((pair.received(0).len(), offloaded_counts(&pair)), (10, vec![0, 0, 10]));
}

/// A full queue whose expired messages are offloaded refuses a message only temporarily, until its entries
/// are loaded.
#[test]
fn full_offloaded_queue_expires_messages_after_load() {
    let mut pair = Pair::with(|settings| {
        settings.index_bytes_max = 0;
        settings.classes.default.messages_max = 5;
    })
    .with_offloading();
    for number in 0..5 {
        let mut expiring = message(number, 0);
        expiring.expiry_ms = (number < 2).then_some(pair.wall_ms + 5_000);
        pair.offer(device_name(0), &expiring).unwrap();
    }
    run_background_work(&mut pair);
    assert_eq!(pair.view().away, 5);
    let full = pair.offer(device_name(0), &message(9, 0)).unwrap_err();
    assert!(matches!(full, EnqueueError::Full { messages: 5, .. }), "{full:?}");
    pair.advance(Duration::from_secs(5));
    let full = pair.offer(device_name(0), &message(9, 0)).unwrap_err();
    assert!(full.is_temporary(), "{full:?}");
    while pair.offload_step() {}
    pair.offer(device_name(0), &message(9, 0)).unwrap();
    assert_eq!(pair.view().counters.get(Counter::Expired), 2);
}
