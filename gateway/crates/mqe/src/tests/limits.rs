//! Tests of queue limits and their policies, the poison message limit, and the age limit for messages in
//! doubt.

use std::time::Duration;

use mq_wire::Reason;

use super::pair::{Decide, Pair, message, name};
use crate::DeviceMessage;
use crate::area::{Counter, NoticeKind, Owed, Policy, Undelivered, WhenFull};

const DAY: u64 = 24 * 60 * 60;

fn limited(messages_max: u32, when_full: WhenFull) -> Pair {
    Pair::under(Policy { messages_max, when_full, ..Policy::default() })
}

#[test]
fn p44_a_full_device_under_each_policy() {
    for (when_full, kept, refused, displaced) in [
        (WhenFull::ExpiredFirst, 1..=10, 5, 0),
        (WhenFull::Reject, 1..=10, 5, 0),
        (WhenFull::DropOldest, 6..=15, 0, 5),
    ] {
        let mut pair = limited(10, when_full);
        assert_eq!(pair.give_all(1..=15) as u64, refused);
        pair.offer(name(1), &message(99, 0)).unwrap();
        assert_eq!(pair.warnings(), [NoticeKind::QueueHigh, NoticeKind::QueueFull]);
        pair.crash_gateway();
        assert_eq!(pair.held(0), Vec::from_iter(kept));
        assert_eq!(
            pair.counted([Counter::RefusedFull, Counter::Displaced, Counter::Accepted]),
            [refused, displaced, 15 - refused]
        );
    }
}

#[test]
fn p46_what_is_in_doubt_counts_and_what_came_back_is_never_displaced() {
    for when_full in [WhenFull::Reject, WhenFull::DropOldest] {
        let mut pair = limited(4, when_full);
        pair.give_all(1..=4);
        pair.visit(Decide::Hold);
        pair.give_all(5..=8);
        assert_eq!((pair.view().in_doubt, pair.view().waiting), (4, 0));
        pair.devices[0].settings.receive = false;
        pair.visit(Decide::Hold);
        pair.give_all(9..=12);
        assert_eq!((pair.view().waiting, pair.held(0)), (4, vec![1, 2, 3, 4]));
    }
}

#[test]
fn reconnecting_does_not_restart_a_suspects_time_in_doubt() {
    let mut pair =
        Pair::under(Policy { in_doubt_age_max: Some(Duration::from_secs(4)), ..Policy::default() });
    pair.give_all(1..=2);
    // Both messages are sent together six times. Then the first is sent alone until it reaches the age limit.
    for _ in 0..11 {
        pair.visit(Decide::Hold);
        pair.pass(Duration::from_secs(1));
        pair.area.set_time(pair.now());
        pair.gateway_timeout();
    }
    pair.visit(Decide::Store);
    assert_eq!((pair.have(0), pair.counted([Counter::Forced])), (vec![2], [1]));
}

#[test]
fn p51_expired_messages_make_room_unless_the_policy_is_reject() {
    for (when_full, kept) in
        [(WhenFull::ExpiredFirst, 10..=15), (WhenFull::DropOldest, 10..=15), (WhenFull::Reject, 10..=10)]
    {
        let mut pair = limited(10, when_full);
        for number in 1..=9 {
            pair.offer(name(0), &DeviceMessage { expiry_ms: Some(pair.wall_ms + 100), ..message(number, 0) })
                .unwrap();
        }
        pair.pass(Duration::from_millis(100));
        pair.give_all(10..=15);
        pair.visit(Decide::Store);
        assert_eq!((pair.have(0), pair.counted([Counter::Expired])), (Vec::from_iter(kept), [9]));
    }
}

#[test]
fn the_lowest_priority_is_displaced_and_only_by_what_becomes_real() {
    let bytes = message(1, 1).envelope().len() as u64 + 1;
    let mut pair =
        Pair::under(Policy { bytes_max: 3 * bytes, when_full: WhenFull::DropOldest, ..Policy::default() });
    let open = pair.turn(|area, now, batch, _| {
        let unit = batch.new_unit();
        area.accept(now, &name(0), &message(9, 9), unit, batch).map(|_| unit).unwrap()
    });
    for (number, priority) in [(1, 5), (2, 2), (3, 2), (4, 5), (5, 1)] {
        pair.give(number, priority);
    }
    pair.turn(|area, _, batch, _| batch.back_out(open, area.unit_dropped(open)));
    let huge = DeviceMessage { payload: vec![b'0'; 3 * bytes as usize].into(), ..message(0, 9) };
    assert!(matches!(pair.offer(name(0), &huge), Err(Undelivered::Full { .. })));
    assert_eq!(pair.held(0), [1, 4, 3]);
}

#[test]
fn a_limit_that_was_lowered_is_reached_in_steps_also_from_outside_of_memory() {
    let mut pair = limited(2_000, WhenFull::DropOldest).offloading();
    pair.give_all(1..=1_500);
    (pair.settings.classes.default.messages_max, pair.settings.index_bytes_max) = (2, 0);
    pair.crash_gateway();
    (0..2).for_each(|_| pair.after(1));
    assert_eq!(pair.view().away, 1_500);
    pair.give(1_501, 0);
    pair.settle();
    assert_eq!(pair.counted([Counter::Displaced]), [1_000]);
    pair.after(0);
    pair.visit(Decide::Store);
    assert_eq!(pair.have(0), [1_500, 1_501]);
}

#[test]
fn a_full_class_holds_up_nobody_else_and_the_total_makes_all_wait() {
    let mut pair = Pair::with_class(|class, settings| {
        (class.total_messages_max, settings.total_messages_max, settings.index_bytes_max) = (3, 4, 0);
    })
    .offloading();
    for device in [0, 0, 1, 10_000] {
        pair.offer(name(device), &message(1, 0)).unwrap();
    }
    let check = |pair: &mut Pair| {
        let refusals = [2, 10_001].map(|device| pair.offer(name(device), &message(2, 0)).unwrap_err());
        let refusals = refusals.map(|refusal| (refusal.reason(), refusal.is_temporary()));
        assert_eq!(refusals, [(Reason::Q_FULL, false), (Reason::Q_SPACE_NOT_AVAILABLE, true)]);
        pair.sync_all();
    };
    check(&mut pair);
    pair.crash_gateway();
    check(&mut pair);
    (0..2).for_each(|_| pair.after(1));
    assert_eq!(pair.view().away, 2);
    check(&mut pair);
    pair.visit(Decide::Store);
    let (_, usage) = pair.area.class_usage().next().unwrap();
    assert_eq!((usage.devices, usage.messages, 2 * usage.bytes), (3, 1, pair.area.bytes()));
    pair.offer(name(2), &message(2, 0)).unwrap();
}

#[test]
fn the_age_limit_of_a_class_caps_the_expiry_of_its_members_alone() {
    let mut pair = Pair::with_class(|class, _| class.policy.age_max = Some(Duration::from_secs(DAY)));
    pair.offer(name(10_000), &message(9, 0)).unwrap();
    pair.offer(name(0), &DeviceMessage { expiry_ms: Some(pair.wall_ms + 1_000), ..message(1, 0) }).unwrap();
    pair.give(2, 0);
    pair.after(DAY - 60);
    pair.crash_gateway();
    assert_eq!(pair.held(0), [2]);
    pair.after(60);
    assert_eq!((pair.counted([Counter::Expired]), pair.held(10_000)), ([2], vec![9]));
}

#[test]
fn releases_are_counted_over_crashes_and_the_last_makes_a_dead_letter() {
    for in_resume in [false, true] {
        let mut pair = Pair::under(Policy { releases_max: 3, ..Policy::default() });
        pair.give(1, 0);
        pair.visit(Decide::Hold);
        for _ in 0..3 {
            let (uid, ..) = pair.devices[0].held.pop().unwrap();
            pair.devices[0].machine.release(pair.time, uid);
            pair.act(0);
            if in_resume {
                pair.give_up(0);
            }
            pair.settle();
            pair.crash_gateway();
            pair.visit(Decide::Hold);
        }
        pair.after(0);
        assert_eq!((pair.held(0), pair.counted([Counter::DeadLettered])), (vec![], [1]));
        assert_eq!(pair.paid(Owed::DeadLetter(Reason::BACKOUT_THRESHOLD_REACHED)), 1);
        assert!(pair.disk.values(b"dH").is_empty());
    }
}

#[test]
fn row_the_age_limit_forces_an_end_and_the_tombstone_answers_the_late_word() {
    for restart in [false, true] {
        let mut pair = Pair::new();
        pair.give(1, 0);
        pair.after(30 * DAY);
        pair.visit(Decide::Hold);
        // The device stores the message, but never sends its confirm.
        pair.give_up(0);
        pair.devices[0].decide = Decide::Store;
        pair.decide_held(0);
        pair.after(7 * DAY - 1);
        pair.give(2, 0);
        if restart {
            pair.crash_gateway();
        }
        pair.after(0);
        assert_eq!(pair.view().in_doubt, 1);
        pair.after(1);
        assert_eq!(pair.warnings(), [NoticeKind::Forced]);
        pair.crash_gateway();
        assert_eq!((pair.held(0), pair.view().tombstones), (vec![2], 1));
        assert_eq!(pair.paid(Owed::DeadLetter(Reason::OUTCOME_PENDING)), 1);
        pair.visit(Decide::Store);
        assert_eq!((pair.have(0), pair.view().tombstones), (vec![1, 2], 0));
        assert_eq!(pair.counted([Counter::Forced, Counter::Late, Counter::Delivered]), [1, 1, 1]);
    }
}
