//! Tests of the rules in exactly-once.md#moving-a-device, and seeded schedules of moves with every kind of
//! fault.

mod lost_peer;
mod operator;
mod order;
mod world;

use world::{A, B, C, World};

use super::pair::{Decide, message, name};
use super::random::Dice;
use crate::area::{Counter, MoveError, NonPersistent, OnboardError, Role, TokenDigest, WhenFull};
use crate::frame::ErrorCode;

/// The number of link steps after which ASK has its response. The constants below are for BEGIN, the only
/// batch, and END. One step earlier, the response is in transit.
const ASKED: usize = 3;
const BEGUN: usize = 6;
const SENT: usize = 9;
const ENDED: usize = 12;

/// Queues messages 1 and 2 at A, starts a move to B, and runs `steps` link steps of it.
fn moving(steps: usize) -> World {
    let mut world = World::new();
    world.give_expiring(1);
    world.give_expiring(2);
    world.order(A, B).unwrap();
    world.gates[A].sync_all();
    world.steps(A, B, steps);
    world
}

/// Returns a world in which the device has made the given decision on message 1, but A has not received it.
fn in_doubt(decide: Decide) -> World {
    let mut world = World::new();
    world.give_expiring(1);
    world.gates[A].devices[0].decide = Decide::Hold;
    world.visit(A);
    let pair = &mut world.gates[A];
    pair.devices[0].decide = decide;
    pair.decide_held(0);
    pair.act(0);
    pair.settle();
    pair.devices[0].decide = Decide::Store;
    assert_eq!(pair.view().in_doubt, 1);
    world
}

#[test]
fn row_an_offline_device_moves_and_is_redirected() {
    let mut world = moving(ENDED);
    assert!(!world.visit(A));
    assert_eq!(world.gates[A].ended_with(0), Some(ErrorCode::MOVED));
    world.gates[A].crash_device(0);
    assert_eq!(world.address(), B);
    assert_eq!(world.peace(), [1, 2]);
    assert_eq!(world.count(Counter::Moved), 2);
}

#[test]
fn row_the_move_waits_for_the_outbox_and_puts_are_busy_meanwhile() {
    let mut world = moving(ASKED);
    world.in_outbox = true;
    assert!(!world.step(A, B));
    world.gates[A].put(0, 7);
    assert!(world.visit(A));
    assert_eq!((world.role(A), world.gates[A].in_mq()), (Role::Leaving, vec![]));
    world.in_outbox = false;
    assert_eq!(world.peace(), [1, 2]);
    assert_eq!(world.gates[B].in_mq(), [7]);
}

#[test]
fn row_frozen_durably_before_the_first_message_goes() {
    let mut world = World::new();
    world.connect(A);
    world.gates[A].settle();
    world.order(A, B).unwrap();
    world.steps(A, B, ASKED + 1);
    world.gates[A].give(1, 0);
    world.gates[A].settle();
    assert_eq!(world.gates[A].ended_with(0), Some(ErrorCode::LATER));
    world.crash(A);
    assert!(!world.visit(A));
    assert_eq!((world.role(A), world.have()), (Role::Frozen, vec![]));
    assert_eq!(world.peace(), [1]);
}

#[test]
fn row_no_expiry_purge_or_limit_while_frozen() {
    let mut world = moving(SENT - 1);
    let policy = &mut world.gates[A].settings.classes.default;
    (policy.messages_max, policy.when_full) = (1, WhenFull::DropOldest);
    world.crash(A);
    world.gates[A].give(3, 0);
    world.pass(7_200);
    let purge = world.gates[A].turn(|area, _, batch, _| area.clear(&name(0), batch));
    assert!(matches!(purge, Err(OnboardError::Moving { .. })));
    assert_eq!(world.gates[A].view().waiting, 3);
    assert_eq!(world.peace(), [3]);
    assert_eq!(world.count(Counter::Expired), 2);
}

#[test]
fn row_a_restart_loses_nothing_non_persistent_that_may_be_at_the_other_gateway() {
    let mut world = World::new();
    world.gates[A].settings.non_persistent = NonPersistent::Lost;
    world.crash(A);
    let mut light = message(1, 0);
    light.descriptor.persistence = mq_wire::Persistence::NOT_PERSISTENT;
    world.gates[A].offer(name(0), &light).unwrap();
    world.order(A, B).unwrap();
    world.steps(A, B, SENT - 1);
    world.crash(A);
    assert_eq!((world.peace(), world.count(Counter::LostNonPersistent)), (vec![1], 0));
}

#[test]
fn row_in_doubt_travels_as_in_doubt_under_the_new_mark() {
    let mut world = in_doubt(Decide::Store);
    world.give_expiring(2);
    for (from, to) in [(A, B), (B, C), (C, A), (A, B)] {
        world.order(from, to).unwrap();
        world.finish();
        world.crash(to);
    }
    world.pass(7_200);
    assert_eq!((world.gates[B].view().in_doubt, world.count(Counter::Expired)), (1, 1));
    assert_eq!(world.peace(), [1]);
    assert!(world.gates.iter().all(|gate| gate.disk.first(b"dW").is_none()));
}

#[test]
fn row_a_refusal_is_answered_at_the_new_gateway() {
    for (decide, have, letters) in [(Decide::Reject, vec![], 1), (Decide::Release, vec![1], 0)] {
        let mut world = in_doubt(decide);
        world.order(A, B).unwrap();
        assert_eq!((world.peace(), world.gates[B].dead_letters()), (have, letters));
    }
}

#[test]
fn row_tombstones_travel() {
    let mut world = in_doubt(Decide::Store);
    let uid = world.gates[A].in_doubt().pop_first().unwrap();
    world.gates[A].turn(|area, now, batch, _| area.force(now, &name(0), uid, batch)).unwrap();
    world.order(A, B).unwrap();
    world.finish();
    world.crash(B);
    assert_eq!([A, B].map(|at| world.gates[at].view().tombstones), [0, 1]);
    assert!(world.visit(B));
    assert_eq!(
        [Counter::Late, Counter::Delivered, Counter::Strange].map(|counter| world.count(counter)),
        [1, 0, 0]
    );
}

#[test]
fn row_put_marks_travel() {
    let mut world = World::new();
    let conn = world.connect(A);
    let pair = &mut world.gates[A];
    pair.settle();
    pair.put(0, 7);
    pair.device_sync(0);
    pair.carry_up(conn, usize::MAX);
    pair.give_up(0);
    pair.put(0, 8);
    world.order(A, B).unwrap();
    world.finish();
    world.crash(B);
    world.peace();
    assert_eq!([A, B].map(|at| world.gates[at].in_mq()), [[7], [8]]);
}

#[test]
fn row_the_receiver_keeps_number_and_uids_of_the_last_batch() {
    let mut world = moving(SENT - 1);
    world.crash(B);
    world.steps(A, B, ASKED);
    assert_eq!([A, B].map(|at| world.gates[at].view().waiting), [0, 2]);
    assert_eq!(world.peace(), [1, 2]);
}

#[test]
fn row_a_new_link_fences_the_older_one() {
    let mut world = moving(BEGUN + 1);
    world.cut(A, B);
    world.steps(A, B, ASKED);
    assert!(!world.late(A, B));
    assert_eq!(world.peace(), [1, 2]);
}

#[test]
fn row_nothing_is_served_or_expired_before_end() {
    let mut world = moving(SENT);
    world.pass(7_200);
    assert!(!world.visit(B));
    assert_eq!((world.gates[B].ended_with(0), world.count(Counter::Expired)), (Some(ErrorCode::LATER), 0));
    world.finish();
    world.pass(60);
    assert_eq!(world.count(Counter::Expired), 2);
}

#[test]
fn row_late_arrivals_are_forwarded_and_expire_only_at_the_new_gateway() {
    let mut world = moving(ENDED);
    world.peace();
    world.give_expiring(3);
    world.gates[A].give(4, 0);
    world.pass(7_200);
    assert_eq!(world.peace(), [1, 2, 4]);
    assert_eq!([A, B].map(|at| world.gates[at].view().counters.get(Counter::Expired)), [0, 1]);
}

#[test]
fn row_a_gateway_serves_its_own_devices_only() {
    let mut world = World::new();
    // Another device with the same name has incarnation 1 at B. The device from A has a later session, so
    // only the store that issued the incarnation distinguishes them.
    world.gates[B].connect(0);
    world.gates[B].settle();
    world.gates[B].give_up(0);
    world.visit(A);
    assert!(!world.visit(B));
    assert_eq!(world.gates[B].ended_with(0), Some(ErrorCode::INCARNATION));
    // A move does not merge the two devices either.
    world.order(A, B).unwrap();
    world.steps(A, B, BEGUN);
    assert!(
        world.gates[A]
            .area
            .troubled_moves()
            .any(|(_, view)| view.trouble.unwrap().contains("has connected there"))
    );
    world.abandon(A).unwrap();
    world.finish();
    assert!(world.visit(A));
}

#[test]
fn row_a_move_back_waits_for_what_was_forwarded() {
    let mut world = moving(ENDED);
    world.gates[A].give(3, 0);
    world.steps(A, B, 2);
    world.crash(A);
    world.gates[A].give(4, 0);
    world.order(B, A).unwrap();
    world.steps(B, A, BEGUN);
    assert_eq!((world.role(A), world.role(B)), (Role::Away, Role::Frozen));
    assert_eq!((world.peace(), world.at), (vec![1, 2, 3, 4], A));
}

#[test]
fn row_begin_of_a_move_that_has_ended_is_answered_like_end() {
    let mut world = moving(ENDED - 1);
    world.crash(B);
    assert!(world.visit(B));
    world.steps(A, B, BEGUN);
    assert_eq!((world.role(A), world.role(B), world.peace()), (Role::Away, Role::Home, vec![1, 2]));
}

#[test]
fn row_moves_are_numbered() {
    // The device is frozen at both gateways, so only the move number shows which BEGIN is stale.
    let mut world = moving(ENDED - 1);
    world.cut(A, B);
    world.order(B, A).unwrap();
    world.steps(B, A, BEGUN);
    assert_eq!((world.role(A), world.role(B)), (Role::Frozen, Role::Frozen));
    assert_eq!((world.peace(), world.at), (vec![1, 2], A));
}

#[test]
fn row_an_open_move_is_abandoned_only_with_the_other_gateways_answer() {
    for steps in 0..ENDED {
        let mut world = moving(steps);
        world.cut(A, B);
        world.abandon(A).unwrap();
        world.gates[A].give(3, 0);
        world.crash(A);
        assert_eq!(world.role(A) == Role::Home, steps <= ASKED, "{steps}");
        let home = if steps == ENDED - 1 { B } else { A };
        assert_eq!((world.peace(), world.at), (vec![1, 2, 3], home), "{steps}");
    }
    assert_eq!(moving(ENDED).abandon(A), Err(MoveError::NotLeaving(name(0))));
}

#[test]
fn a_namesake_does_not_take_the_place_of_a_device_that_is_away() {
    let mut world = moving(ENDED);
    world.gates[C].give(9, 0);
    world.order(C, A).unwrap();
    world.steps(C, A, BEGUN);
    assert_eq!(world.role(A), Role::Away);
}

#[test]
fn a_device_whose_entries_have_left_memory_moves() {
    let mut world = World::new();
    world.gates[A].settings.index_bytes_max = 0;
    world.crash(A);
    world.gates[A].give(1, 0);
    world.order(A, B).unwrap();
    (0..2).for_each(|_| world.pass(1));
    world.gates[A].settle();
    assert_eq!(world.gates[A].view().away, 1);
    world.steps(A, B, ASKED);
    assert!(!world.step(A, B));
    for _ in 0..ENDED {
        world.gates[A].settle();
        world.gates[B].settle();
        world.step(A, B);
        world.pass(1);
    }
    assert_eq!(world.peace(), [1]);
}

#[test]
fn token_and_standing_travel() {
    let mut world = World::new();
    world.gates[A].turn(|area, now, batch, out| {
        area.set_token(&name(0), TokenDigest::of(b"old"), true, batch, out).unwrap();
        area.set_token(&name(0), TokenDigest::of(b"new"), true, batch, out).unwrap();
        area.set_paused(now, &name(0), true, batch, out).unwrap();
    });
    let before = world.gates[A].view().standing;
    world.order(A, B).unwrap();
    world.finish();
    world.crash(B);
    assert_eq!((world.gates[B].view().standing, world.gates[B].view().rotating), (before, true));
    let revoked = world.gates[A].turn(|area, _, batch, out| area.revoke(&name(0), batch, out));
    assert!(matches!(revoked, Err(OnboardError::Moved { .. })));
    world.gates[A].turn(|area, _, batch, out| area.remove_device(&name(0), batch, out)).unwrap();
    world.gates[A].sync_all();
    world.crash(A);
    assert_eq!(world.gates[A].area.device_count(), 0);
}

#[test]
fn many_batches_keep_their_order_among_arrivals_there_and_back() {
    let mut world = World::new();
    let mut numbers = 0..;
    for number in numbers.by_ref().take(600) {
        world.gates[A].give(number, 0);
    }
    for (from, to) in [(A, B), (B, A), (A, B), (B, A)] {
        world.order(from, to).unwrap();
        while world.role(from) != Role::Away {
            world.steps(from, to, 1);
            world.gates[A].give(numbers.next().unwrap(), 0);
        }
        world.crash(to);
    }
    assert!(world.peace().into_iter().eq(0..numbers.start));
}

#[test]
fn seeded_moves_with_every_fault_are_exact() {
    let seeds = std::env::var("MQE_MOVE_SEEDS").map_or(60, |count| count.parse().unwrap());
    assert!((0..seeds).map(schedule).sum::<u64>() > seeds * 10, "messages must have moved");
}

/// Runs one seeded schedule. Returns the number of message transfers between gateways.
fn schedule(seed: u64) -> u64 {
    println!("seed {seed}");
    let (mut world, mut dice) = (World::new(), Dice(seed));
    let (gates, mut given, mut put) = (2 + seed % 3, 0, 0);
    for _ in 0..3_000 {
        let one = dice.roll(gates) as usize;
        let other = (one + 1 + dice.roll(gates - 1) as usize) % gates as usize;
        let (at, conn) = (world.at, world.gates[world.at].devices[0].conn);
        match (dice.roll(200), conn) {
            (0, _) => world.crash(one),
            (1, _) => world.cut(one, other),
            (2 | 3, _) => drop(world.late(one, other)),
            (4, _) => drop(world.abandon(one)),
            // Do not move a record that was created by connecting to the wrong gateway, because that would be
            // a different device.
            (5..=7, _)
                if world.gates[one].area.device(&name(0)).is_some_and(|view| view.incarnation.0 > 0) =>
            {
                drop(world.order(one, other));
            }
            (8, _) => world.gates[at].crash_device(0),
            (9, _) => drop(world.connect(one)),
            (10..=12, _) => {
                given += 1;
                if given % 5 == 0 {
                    world.give_expiring(given);
                } else {
                    world.gates[A].give(given, 0);
                }
            }
            (13, _) => {
                put += 1;
                world.gates[at].put(0, put);
                while world.gates[at].device_sync(0) {}
            }
            (14..=17, _) => world.pass([1, 20, 1_500][dice.roll(3) as usize]),
            (18, _) => {
                world.gates[at].devices[0].decide =
                    if dice.roll(4) == 0 { Decide::Reject } else { Decide::Store }
            }
            (19..=21, _) => world.gates[one].finish_letter(),
            (22..=60, _) => drop(world.gates[one].sync()),
            (61..=80, _) => drop(world.gates[at].device_sync(0)),
            (81..=100, Some(conn)) => world.gates[at].carry_up(conn, 1 + dice.roll(400) as usize),
            (101..=120, Some(conn)) => world.gates[at].carry_down(conn, 1 + dice.roll(800) as usize),
            (81..=100, None) => drop(world.connect(world.address())),
            _ => drop(world.step(one, other)),
        }
    }
    let have = world.peace();
    assert!(have.is_sorted_by(|a, b| a < b), "{have:?}");
    assert_eq!(
        have.len() as u64 + world.count(Counter::Expired) + world.count(Counter::Rejected),
        u64::from(given)
    );
    let mut in_mq: Vec<u32> = world.gates.iter().flat_map(super::pair::Pair::in_mq).collect();
    in_mq.sort_unstable();
    assert!(in_mq.into_iter().eq(1..=put));
    world.count(Counter::Moved)
}

#[test]
fn a_hosted_session_moves_with_its_device() {
    for packets in 0..4 {
        let (mut world, mut client) = (World::new(), super::hosted::Client::default());
        (1..=3).for_each(|number| world.give_expiring(number));
        client.connect(&mut world.gates[A]);
        for _ in 0..packets {
            world.gates[A].sync_all();
            assert!(client.receive(&mut world.gates[A]));
        }
        world.order(A, B).unwrap();
        world.finish();
        world.crash(B);
        client.connect(&mut world.gates[B]);
        client.finish(&mut world.gates[B]);
        assert_eq!(client.got, [1, 2, 3], "after {packets} packets");
        assert_eq!([Counter::Delivered, Counter::PossiblyBoth].map(|counter| world.count(counter)), [3, 0]);
    }
}
