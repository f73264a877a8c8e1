//! Tests of the rules in exactly-once.md#moving-a-device, and seeded schedules of moves with every kind of
//! fault.

mod limits;
mod lost_peer;
mod operator;
mod order;
mod tracking;
mod world;

use world::{A, B, C, World};

use super::pair::{Decision, device_name, message};
use super::random::Rng;
use crate::area::{Counter, MoveError, NonPersistent, OnboardError, QueueFullPolicy, Role, TokenDigest};
use crate::frame::ErrorCode;

/// The number of link steps after which ASK has been answered. The constants below give the same for BEGIN,
/// the single batch, and END. One step earlier, each response is still in transit.
const ASKED: usize = 3;
const BEGUN: usize = 6;
const SENT: usize = 9;
const ENDED: usize = 12;

/// Queues messages 1 and 2 at A, starts a move to B, and runs `steps` link steps of it.
fn move_after_steps(steps: usize) -> World {
    let mut world = World::new();
    world.enqueue_expiring(1);
    world.enqueue_expiring(2);
    world.start_move(A, B).unwrap();
    world.gateways[A].sync_all();
    world.steps(A, B, steps);
    world
}

/// Returns a world in which the device has made the given decision on message 1, but A has not received it.
fn world_with_message_in_doubt(decision: Decision) -> World {
    let mut world = World::new();
    world.enqueue_expiring(1);
    world.gateways[A].devices[0].decision = Decision::Hold;
    world.run_session(A);
    let pair = &mut world.gateways[A];
    pair.devices[0].decision = decision;
    pair.apply_decision(0);
    pair.run_device(0);
    pair.run_until_idle();
    pair.devices[0].decision = Decision::Store;
    assert_eq!(pair.view().in_doubt, 1);
    world
}

#[test]
fn offline_device_moves_and_is_redirected() {
    let mut world = move_after_steps(ENDED);
    assert!(!world.run_session(A));
    assert_eq!(world.gateways[A].close_code(0), Some(ErrorCode::MOVED));
    world.gateways[A].crash_device(0);
    assert_eq!(world.address(), B);
    assert_eq!(world.settle_and_check(), [1, 2]);
    assert_eq!(world.count(Counter::Moved), 2);
}

#[test]
fn move_waits_for_outbox_and_blocks_puts() {
    let mut world = move_after_steps(ASKED);
    world.in_outbox = true;
    assert!(!world.step(A, B));
    world.gateways[A].put(0, 7);
    assert!(world.run_session(A));
    assert_eq!((world.role(A), world.gateways[A].messages_in_mq()), (Role::Leaving, vec![]));
    world.in_outbox = false;
    assert_eq!(world.settle_and_check(), [1, 2]);
    assert_eq!(world.gateways[B].messages_in_mq(), [7]);
}

#[test]
fn freeze_is_durable_before_transfer() {
    let mut world = World::new();
    world.connect(A);
    world.gateways[A].run_until_idle();
    world.start_move(A, B).unwrap();
    world.steps(A, B, ASKED + 1);
    world.gateways[A].enqueue(1, 0);
    world.gateways[A].run_until_idle();
    assert_eq!(world.gateways[A].close_code(0), Some(ErrorCode::LATER));
    world.crash(A);
    assert!(!world.run_session(A));
    assert_eq!((world.role(A), world.received()), (Role::Frozen, vec![]));
    assert_eq!(world.settle_and_check(), [1]);
}

#[test]
fn freeze_suspends_expiry_purge_and_limits() {
    let mut world = move_after_steps(SENT - 1);
    let policy = &mut world.gateways[A].settings.classes.default;
    (policy.messages_max, policy.when_full) = (1, QueueFullPolicy::DropOldest);
    world.crash(A);
    world.gateways[A].enqueue(3, 0);
    world.advance(7_200);
    let purge = world.gateways[A].turn(|area, _, batch, _| area.clear(&device_name(0), batch));
    assert!(matches!(purge, Err(OnboardError::Moving { .. })));
    assert_eq!(world.gateways[A].view().waiting, 3);
    assert_eq!(world.settle_and_check(), [3]);
    assert_eq!(world.count(Counter::Expired), 2);
}

#[test]
fn restart_keeps_non_persistent_messages_in_transit() {
    let mut world = World::new();
    world.gateways[A].settings.non_persistent = NonPersistent::Lost;
    world.crash(A);
    let mut non_persistent = message(1, 0);
    non_persistent.descriptor.persistence = mq_wire::Persistence::NOT_PERSISTENT;
    world.gateways[A].offer(device_name(0), &non_persistent).unwrap();
    world.start_move(A, B).unwrap();
    world.steps(A, B, SENT - 1);
    world.crash(A);
    assert_eq!((world.settle_and_check(), world.count(Counter::LostNonPersistent)), (vec![1], 0));
}

#[test]
fn in_doubt_state_survives_moves() {
    let mut world = world_with_message_in_doubt(Decision::Store);
    world.enqueue_expiring(2);
    for (from, to) in [(A, B), (B, C), (C, A), (A, B)] {
        world.start_move(from, to).unwrap();
        world.finish();
        world.crash(to);
    }
    world.advance(7_200);
    assert_eq!((world.gateways[B].view().in_doubt, world.count(Counter::Expired)), (1, 1));
    assert_eq!(world.settle_and_check(), [1]);
    assert!(world.gateways.iter().all(|gateway| gateway.disk.first_with_prefix(b"dW").is_none()));
}

#[test]
fn new_gateway_handles_pending_refusal() {
    for (decision, received, dead_letters) in [(Decision::Reject, vec![], 1), (Decision::Release, vec![1], 0)]
    {
        let mut world = world_with_message_in_doubt(decision);
        world.start_move(A, B).unwrap();
        assert_eq!((world.settle_and_check(), world.gateways[B].dead_letters()), (received, dead_letters));
    }
}

#[test]
fn tombstones_move_with_device() {
    let mut world = world_with_message_in_doubt(Decision::Store);
    let uid = world.gateways[A].in_doubt().pop_first().unwrap();
    world.gateways[A].turn(|area, now, batch, _| area.force(now, &device_name(0), uid, batch)).unwrap();
    world.start_move(A, B).unwrap();
    world.finish();
    world.crash(B);
    assert_eq!([A, B].map(|at| world.gateways[at].view().tombstones), [0, 1]);
    assert!(world.run_session(B));
    assert_eq!(
        [Counter::Late, Counter::Delivered, Counter::Strange].map(|counter| world.count(counter)),
        [1, 0, 0]
    );
}

#[test]
fn put_history_moves_with_device() {
    let mut world = World::new();
    let conn = world.connect(A);
    let pair = &mut world.gateways[A];
    pair.run_until_idle();
    pair.put(0, 7);
    pair.device_sync(0);
    pair.transmit_to_gateway(conn, usize::MAX);
    pair.close_at_device(0);
    pair.put(0, 8);
    world.start_move(A, B).unwrap();
    world.finish();
    world.crash(B);
    world.settle_and_check();
    assert_eq!([A, B].map(|at| world.gateways[at].messages_in_mq()), [[7], [8]]);
}

#[test]
fn receiver_remembers_last_batch() {
    let mut world = move_after_steps(SENT - 1);
    world.crash(B);
    world.steps(A, B, ASKED);
    assert_eq!([A, B].map(|at| world.gateways[at].view().waiting), [0, 2]);
    assert_eq!(world.settle_and_check(), [1, 2]);
}

#[test]
fn new_link_fences_older_link() {
    let mut world = move_after_steps(BEGUN + 1);
    world.disconnect(A, B);
    world.steps(A, B, ASKED);
    assert!(!world.deliver_stale_request(A, B));
    assert_eq!(world.settle_and_check(), [1, 2]);
}

#[test]
fn no_delivery_or_expiry_before_move_completes() {
    let mut world = move_after_steps(SENT);
    world.advance(7_200);
    assert!(!world.run_session(B));
    assert_eq!((world.gateways[B].close_code(0), world.count(Counter::Expired)), (Some(ErrorCode::LATER), 0));
    world.finish();
    world.advance(60);
    assert_eq!(world.count(Counter::Expired), 2);
}

#[test]
fn forwarded_messages_expire_only_at_new_gateway() {
    let mut world = move_after_steps(ENDED);
    world.settle_and_check();
    world.enqueue_expiring(3);
    world.gateways[A].enqueue(4, 0);
    world.advance(7_200);
    assert_eq!(world.settle_and_check(), [1, 2, 4]);
    assert_eq!([A, B].map(|at| world.gateways[at].view().counters.get(Counter::Expired)), [0, 1]);
}

#[test]
fn gateway_serves_only_its_own_devices() {
    let mut world = World::new();
    // Another device with the same name has incarnation 1 at B. The device from A has a later session, so
    // only the store that issued the incarnation distinguishes them.
    world.gateways[B].connect(0);
    world.gateways[B].run_until_idle();
    world.gateways[B].close_at_device(0);
    world.run_session(A);
    assert!(!world.run_session(B));
    assert_eq!(world.gateways[B].close_code(0), Some(ErrorCode::INCARNATION));
    // A move does not merge the two devices either.
    world.start_move(A, B).unwrap();
    world.steps(A, B, BEGUN);
    assert!(
        world.gateways[A]
            .area
            .stalled_moves()
            .any(|(_, view)| view.trouble.unwrap().contains("has connected there"))
    );
    world.abandon(A).unwrap();
    world.finish();
    assert!(world.run_session(A));
}

#[test]
fn move_back_waits_for_forwarded_messages() {
    let mut world = move_after_steps(ENDED);
    world.gateways[A].enqueue(3, 0);
    world.steps(A, B, 2);
    world.crash(A);
    world.gateways[A].enqueue(4, 0);
    world.start_move(B, A).unwrap();
    world.steps(B, A, BEGUN);
    assert_eq!((world.role(A), world.role(B)), (Role::Away, Role::Frozen));
    assert_eq!((world.settle_and_check(), world.device_gateway), (vec![1, 2, 3, 4], A));
}

#[test]
fn repeated_begin_reports_completed_move() {
    let mut world = move_after_steps(ENDED - 1);
    world.crash(B);
    assert!(world.run_session(B));
    world.steps(A, B, BEGUN);
    assert_eq!(
        (world.role(A), world.role(B), world.settle_and_check()),
        (Role::Away, Role::Home, vec![1, 2])
    );
}

#[test]
fn move_number_identifies_stale_begin() {
    // The device is frozen at both gateways, so only the move number shows which BEGIN is stale.
    let mut world = move_after_steps(ENDED - 1);
    world.disconnect(A, B);
    world.start_move(B, A).unwrap();
    world.steps(B, A, BEGUN);
    assert_eq!((world.role(A), world.role(B)), (Role::Frozen, Role::Frozen));
    assert_eq!((world.settle_and_check(), world.device_gateway), (vec![1, 2], A));
}

#[test]
fn cancelling_started_move_needs_peer_response() {
    for steps in 0..ENDED {
        let mut world = move_after_steps(steps);
        world.disconnect(A, B);
        world.abandon(A).unwrap();
        world.gateways[A].enqueue(3, 0);
        world.crash(A);
        assert_eq!(world.role(A) == Role::Home, steps <= ASKED, "{steps}");
        let home = if steps == ENDED - 1 { B } else { A };
        assert_eq!((world.settle_and_check(), world.device_gateway), (vec![1, 2, 3], home), "{steps}");
    }
    assert_eq!(move_after_steps(ENDED).abandon(A), Err(MoveError::NotLeaving(device_name(0))));
}

#[test]
fn same_name_cannot_replace_moved_device() {
    let mut world = move_after_steps(ENDED);
    world.gateways[C].enqueue(9, 0);
    world.start_move(C, A).unwrap();
    world.steps(C, A, BEGUN);
    assert_eq!(world.role(A), Role::Away);
}

#[test]
fn offloaded_device_can_move() {
    let mut world = World::new();
    world.gateways[A].settings.index_bytes_max = 0;
    world.crash(A);
    world.gateways[A].enqueue(1, 0);
    world.start_move(A, B).unwrap();
    (0..2).for_each(|_| world.advance(1));
    world.gateways[A].run_until_idle();
    assert_eq!(world.gateways[A].view().away, 1);
    world.steps(A, B, ASKED);
    assert!(!world.step(A, B));
    for _ in 0..ENDED {
        world.gateways[A].run_until_idle();
        world.gateways[B].run_until_idle();
        world.step(A, B);
        world.advance(1);
    }
    assert_eq!(world.settle_and_check(), [1]);
}

#[test]
fn token_and_access_state_move_with_device() {
    let mut world = World::new();
    world.gateways[A].turn(|area, now, batch, out| {
        area.set_token(&device_name(0), TokenDigest::of(b"old"), true, batch, out).unwrap();
        area.set_token(&device_name(0), TokenDigest::of(b"new"), true, batch, out).unwrap();
        area.set_paused(now, &device_name(0), true, batch, out).unwrap();
    });
    let before = world.gateways[A].view().standing;
    world.start_move(A, B).unwrap();
    world.finish();
    world.crash(B);
    assert_eq!((world.gateways[B].view().standing, world.gateways[B].view().rotating), (before, true));
    let revoked = world.gateways[A].turn(|area, _, batch, out| area.revoke(&device_name(0), batch, out));
    assert!(matches!(revoked, Err(OnboardError::Moved { .. })));
    world.gateways[A].turn(|area, _, batch, out| area.remove_device(&device_name(0), batch, out)).unwrap();
    world.gateways[A].sync_all();
    world.crash(A);
    assert_eq!(world.gateways[A].area.device_count(), 0);
}

#[test]
fn repeated_moves_preserve_message_order() {
    let mut world = World::new();
    let mut numbers = 0..;
    for number in numbers.by_ref().take(600) {
        world.gateways[A].enqueue(number, 0);
    }
    for (from, to) in [(A, B), (B, A), (A, B), (B, A)] {
        world.start_move(from, to).unwrap();
        while world.role(from) != Role::Away {
            world.steps(from, to, 1);
            world.gateways[A].enqueue(numbers.next().unwrap(), 0);
        }
        world.crash(to);
    }
    assert!(world.settle_and_check().into_iter().eq(0..numbers.start));
}

#[test]
fn seeded_moves_with_faults_deliver_exactly_once() {
    let seeds = std::env::var("MQE_MOVE_SEEDS").map_or(60, |count| count.parse().unwrap());
    assert!((0..seeds).map(run_schedule).sum::<u64>() > seeds * 10, "messages must have moved");
}

/// Runs one seeded schedule. Returns the number of message transfers between gateways.
fn run_schedule(seed: u64) -> u64 {
    println!("seed {seed}");
    let (mut world, mut rng) = (World::new(), Rng(seed));
    let (gateway_count, mut offered, mut put) = (2 + seed % 3, 0, 0);
    for _ in 0..3_000 {
        let one = rng.below(gateway_count) as usize;
        let other = (one + 1 + rng.below(gateway_count - 1) as usize) % gateway_count as usize;
        let (at, conn) = (world.device_gateway, world.gateways[world.device_gateway].devices[0].conn);
        match (rng.below(200), conn) {
            (0, _) => world.crash(one),
            (1, _) => world.disconnect(one, other),
            (2 | 3, _) => drop(world.deliver_stale_request(one, other)),
            (4, _) => drop(world.abandon(one)),
            // Do not move a record that was created by connecting to the wrong gateway, because that would be
            // a different device.
            (5..=7, _)
                if world.gateways[one]
                    .area
                    .device(&device_name(0))
                    .is_some_and(|view| view.incarnation.0 > 0) =>
            {
                drop(world.start_move(one, other));
            }
            (8, _) => world.gateways[at].crash_device(0),
            (9, _) => drop(world.connect(one)),
            (10..=12, _) => {
                offered += 1;
                if offered % 5 == 0 {
                    world.enqueue_expiring(offered);
                } else {
                    world.gateways[A].enqueue(offered, 0);
                }
            }
            (13, _) => {
                put += 1;
                world.gateways[at].put(0, put);
                while world.gateways[at].device_sync(0) {}
            }
            (14..=17, _) => world.advance([1, 20, 1_500][rng.below(3) as usize]),
            (18, _) => {
                world.gateways[at].devices[0].decision =
                    if rng.below(4) == 0 { Decision::Reject } else { Decision::Store }
            }
            (19..=21, _) => world.gateways[one].send_pending_report(),
            (22..=60, _) => drop(world.gateways[one].sync()),
            (61..=80, _) => drop(world.gateways[at].device_sync(0)),
            (81..=100, Some(conn)) => {
                world.gateways[at].transmit_to_gateway(conn, 1 + rng.below(400) as usize);
            }
            (101..=120, Some(conn)) => {
                world.gateways[at].transmit_to_device(conn, 1 + rng.below(800) as usize);
            }
            (81..=100, None) => drop(world.connect(world.address())),
            _ => drop(world.step(one, other)),
        }
    }
    let received = world.settle_and_check();
    assert!(received.is_sorted_by(|a, b| a < b), "{received:?}");
    assert_eq!(
        received.len() as u64 + world.count(Counter::Expired) + world.count(Counter::Rejected),
        u64::from(offered)
    );
    let mut in_mq: Vec<u32> = world.gateways.iter().flat_map(super::pair::Pair::messages_in_mq).collect();
    in_mq.sort_unstable();
    assert!(in_mq.into_iter().eq(1..=put));
    world.count(Counter::Moved)
}

#[test]
fn hosted_session_moves_with_device() {
    for packets in 0..4 {
        let (mut world, mut client) = (World::new(), super::hosted::Client::default());
        (1..=3).for_each(|number| world.enqueue_expiring(number));
        client.connect(&mut world.gateways[A]);
        for _ in 0..packets {
            world.gateways[A].sync_all();
            assert!(client.receive(&mut world.gateways[A]));
        }
        world.start_move(A, B).unwrap();
        world.finish();
        world.crash(B);
        client.connect(&mut world.gateways[B]);
        client.finish(&mut world.gateways[B]);
        assert_eq!(client.delivered, [1, 2, 3], "after {packets} packets");
        assert_eq!([Counter::Delivered, Counter::PossiblyBoth].map(|counter| world.count(counter)), [3, 0]);
    }
}
