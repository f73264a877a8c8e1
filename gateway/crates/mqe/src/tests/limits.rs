//! Tests of queue limits and their policies, the poison message limit, and the age limit for messages in
//! doubt.

use std::time::Duration;

use mq_wire::Reason;

use super::pair::{Decision, Pair, device_name, message};
use crate::DeviceMessage;
use crate::area::{Counter, EnqueueError, NoticeKind, PendingReport, Policy, QueueFullPolicy};

const DAY: u64 = 24 * 60 * 60;

fn pair_with_limit(messages_max: u32, when_full: QueueFullPolicy) -> Pair {
    Pair::with_policy(Policy { messages_max, when_full, ..Policy::default() })
}

#[test]
fn full_queue_follows_configured_policy() {
    for (when_full, kept, refused, displaced) in [
        (QueueFullPolicy::ExpiredFirst, 1..=10, 5, 0),
        (QueueFullPolicy::Reject, 1..=10, 5, 0),
        (QueueFullPolicy::DropOldest, 6..=15, 0, 5),
    ] {
        let mut pair = pair_with_limit(10, when_full);
        assert_eq!(pair.enqueue_all(1..=15) as u64, refused);
        pair.offer(device_name(1), &message(99, 0)).unwrap();
        assert_eq!(pair.warnings(), [NoticeKind::QueueHigh, NoticeKind::QueueFull]);
        pair.crash_gateway();
        assert_eq!(pair.queued(0), Vec::from_iter(kept));
        assert_eq!(
            pair.counters([Counter::RefusedFull, Counter::Displaced, Counter::Accepted]),
            [refused, displaced, 15 - refused]
        );
    }
}

#[test]
fn in_flight_messages_are_counted_but_never_dropped() {
    for when_full in [QueueFullPolicy::Reject, QueueFullPolicy::DropOldest] {
        let mut pair = pair_with_limit(4, when_full);
        pair.enqueue_all(1..=4);
        pair.reconnect(Decision::Hold);
        pair.enqueue_all(5..=8);
        assert_eq!((pair.view().in_doubt, pair.view().waiting), (4, 0));
        pair.devices[0].settings.receive = false;
        pair.reconnect(Decision::Hold);
        pair.enqueue_all(9..=12);
        assert_eq!((pair.view().waiting, pair.queued(0)), (4, vec![1, 2, 3, 4]));
    }
}

#[test]
fn reconnect_keeps_poison_message_age() {
    let mut pair =
        Pair::with_policy(Policy { in_doubt_age_max: Some(Duration::from_secs(4)), ..Policy::default() });
    pair.enqueue_all(1..=2);
    // Both messages are sent together six times. Then the first is sent alone until it reaches the age limit.
    for _ in 0..11 {
        pair.reconnect(Decision::Hold);
        pair.advance(Duration::from_secs(1));
        pair.area.set_time(pair.now());
        pair.gateway_timeout();
    }
    pair.reconnect(Decision::Store);
    assert_eq!((pair.received(0), pair.counters([Counter::Forced])), (vec![2], [1]));
}

#[test]
fn expiry_frees_capacity_unless_policy_rejects() {
    for (when_full, kept) in [
        (QueueFullPolicy::ExpiredFirst, 10..=15),
        (QueueFullPolicy::DropOldest, 10..=15),
        (QueueFullPolicy::Reject, 10..=10),
    ] {
        let mut pair = pair_with_limit(10, when_full);
        for number in 1..=9 {
            pair.offer(
                device_name(0),
                &DeviceMessage { expiry_ms: Some(pair.wall_ms + 100), ..message(number, 0) },
            )
            .unwrap();
        }
        pair.advance(Duration::from_millis(100));
        pair.enqueue_all(10..=15);
        pair.reconnect(Decision::Store);
        assert_eq!((pair.received(0), pair.counters([Counter::Expired])), (Vec::from_iter(kept), [9]));
    }
}

#[test]
fn drop_oldest_applies_only_on_commit() {
    let bytes = message(1, 1).envelope().len() as u64 + 1;
    let mut pair = Pair::with_policy(Policy {
        bytes_max: 3 * bytes,
        when_full: QueueFullPolicy::DropOldest,
        ..Policy::default()
    });
    let open = pair.turn(|area, now, batch, _| {
        let unit = batch.new_unit();
        area.accept(now, &device_name(0), &message(9, 9), unit, batch).map(|_| unit).unwrap()
    });
    for (number, priority) in [(1, 5), (2, 2), (3, 2), (4, 5), (5, 1)] {
        pair.enqueue(number, priority);
    }
    pair.turn(|area, _, batch, _| batch.back_out(open, area.on_rollback(open)));
    let huge = DeviceMessage { payload: vec![b'0'; 3 * bytes as usize].into(), ..message(0, 9) };
    assert!(matches!(pair.offer(device_name(0), &huge), Err(EnqueueError::Full { .. })));
    assert_eq!(pair.queued(0), [1, 4, 3]);
}

#[test]
fn lowered_limit_trims_offloaded_queue_in_steps() {
    let mut pair = pair_with_limit(2_000, QueueFullPolicy::DropOldest).with_offloading();
    pair.enqueue_all(1..=1_500);
    (pair.settings.classes.default.messages_max, pair.settings.index_bytes_max) = (2, 0);
    pair.crash_gateway();
    (0..2).for_each(|_| pair.run_for(1));
    assert_eq!(pair.view().away, 1_500);
    pair.enqueue(1_501, 0);
    pair.run_until_idle();
    assert_eq!(pair.counters([Counter::Displaced]), [1_000]);
    pair.run_for(0);
    pair.reconnect(Decision::Store);
    assert_eq!(pair.received(0), [1_500, 1_501]);
}

#[test]
fn class_limit_refuses_and_total_limit_delays() {
    let mut pair = Pair::with_class(|class, settings| {
        (class.total_messages_max, settings.total_messages_max, settings.index_bytes_max) = (3, 4, 0);
    })
    .with_offloading();
    for device in [0, 0, 1, 10_000] {
        pair.offer(device_name(device), &message(1, 0)).unwrap();
    }
    let check = |pair: &mut Pair| {
        let refusals = [2, 10_001].map(|device| pair.offer(device_name(device), &message(2, 0)).unwrap_err());
        let refusals = refusals.map(|refusal| (refusal.reason(), refusal.is_temporary()));
        assert_eq!(refusals, [(Reason::Q_FULL, false), (Reason::Q_SPACE_NOT_AVAILABLE, true)]);
        pair.sync_all();
    };
    check(&mut pair);
    pair.crash_gateway();
    check(&mut pair);
    (0..2).for_each(|_| pair.run_for(1));
    assert_eq!(pair.view().away, 2);
    check(&mut pair);
    pair.reconnect(Decision::Store);
    let (_, usage) = pair.area.class_usage().next().unwrap();
    assert_eq!((usage.devices, usage.messages, 2 * usage.bytes), (3, 1, pair.area.bytes()));
    pair.offer(device_name(2), &message(2, 0)).unwrap();
}

#[test]
fn class_age_limit_applies_only_to_members() {
    let mut pair = Pair::with_class(|class, _| class.policy.age_max = Some(Duration::from_secs(DAY)));
    pair.offer(device_name(10_000), &message(9, 0)).unwrap();
    pair.offer(device_name(0), &DeviceMessage { expiry_ms: Some(pair.wall_ms + 1_000), ..message(1, 0) })
        .unwrap();
    pair.enqueue(2, 0);
    pair.run_for(DAY - 60);
    pair.crash_gateway();
    assert_eq!(pair.queued(0), [2]);
    pair.run_for(60);
    assert_eq!((pair.counters([Counter::Expired]), pair.queued(10_000)), ([2], vec![9]));
}

#[test]
fn redelivery_limit_survives_crashes() {
    for in_resume in [false, true] {
        let mut pair = Pair::with_policy(Policy { releases_max: 3, ..Policy::default() });
        pair.enqueue(1, 0);
        pair.reconnect(Decision::Hold);
        for _ in 0..3 {
            let (uid, ..) = pair.devices[0].undecided.pop().unwrap();
            pair.devices[0].endpoint.release(pair.time, uid);
            pair.run_device(0);
            if in_resume {
                pair.close_at_device(0);
            }
            pair.run_until_idle();
            pair.crash_gateway();
            pair.reconnect(Decision::Hold);
        }
        pair.run_for(0);
        assert_eq!((pair.queued(0), pair.counters([Counter::DeadLettered])), (vec![], [1]));
        assert_eq!(pair.reports_sent(PendingReport::DeadLetter(Reason::BACKOUT_THRESHOLD_REACHED)), 1);
        assert!(pair.disk.values(b"dH").is_empty());
    }
}

#[test]
fn age_limit_leaves_tombstone_for_late_confirm() {
    for restart in [false, true] {
        let mut pair = Pair::new();
        pair.enqueue(1, 0);
        pair.run_for(30 * DAY);
        pair.reconnect(Decision::Hold);
        // The device stores the message, but never sends its confirm.
        pair.close_at_device(0);
        pair.devices[0].decision = Decision::Store;
        pair.apply_decision(0);
        pair.run_for(7 * DAY - 1);
        pair.enqueue(2, 0);
        if restart {
            pair.crash_gateway();
        }
        pair.run_for(0);
        assert_eq!(pair.view().in_doubt, 1);
        pair.run_for(1);
        assert_eq!(pair.warnings(), [NoticeKind::Forced]);
        pair.crash_gateway();
        assert_eq!((pair.queued(0), pair.view().tombstones), (vec![2], 1));
        assert_eq!(pair.reports_sent(PendingReport::DeadLetter(Reason::OUTCOME_PENDING)), 1);
        pair.reconnect(Decision::Store);
        assert_eq!((pair.received(0), pair.view().tombstones), (vec![1, 2], 0));
        assert_eq!(pair.counters([Counter::Forced, Counter::Late, Counter::Delivered]), [1, 1, 1]);
    }
}
