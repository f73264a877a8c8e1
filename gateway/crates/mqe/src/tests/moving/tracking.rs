//! Tests of replacement and cancellation at every step of a move.

use mq_wire::Chars;

use super::ENDED;
use super::world::{A, B, World};
use crate::area::{CopyState, Counter, Role};
use crate::fields::Value;
use crate::tests::pair::{Pair, device_name};
use crate::tests::tracking::{all, version};

/// Queues two messages with different keys at A, and runs some steps of a move to B.
fn move_after_steps(steps: usize) -> World {
    let mut world = World::new();
    world.gateways.iter_mut().for_each(|gateway| gateway.track(|_| {}));
    world.gateways[A].send(device_name(0), &[version(1, "a"), version(2, "b")]);
    world.start_move(A, B).unwrap();
    world.gateways[A].sync_all();
    world.steps(A, B, steps);
    world
}

#[test]
fn newest_version_of_a_fast_clock_wins_at_the_new_gateway() {
    let from_future = |number| {
        let mut message = version(number, "a");
        message.descriptor.put_date = Chars::truncated("20260101");
        message
    };
    for steps in 0..=ENDED {
        let mut world = World::new();
        world.gateways.iter_mut().for_each(|gateway| gateway.track(|_| {}));
        world.gateways[A].send(device_name(0), &[from_future(1)]);
        world.start_move(A, B).unwrap();
        world.gateways[A].sync_all();
        world.steps(A, B, steps);
        world.gateways[B].send(device_name(0), &[from_future(2)]);
        world.finish();
        assert_eq!(world.gateways[B].loaded_queue(0), [2], "{steps}");
    }
}

#[test]
fn newest_version_wins_at_either_gateway() {
    for (steps, at) in (0..=ENDED).flat_map(|steps| [(steps, A), (steps, B)]) {
        let mut world = move_after_steps(steps);
        world.gateways[at].send(device_name(0), &[version(3, "a")]);
        [A, B].into_iter().for_each(|at| world.crash(at));
        world.finish();
        let mut queued = world.gateways[B].loaded_queue(0);
        queued.sort_unstable();
        assert_eq!(
            (queued, world.gateways[A].states(2)),
            (vec![2, 3], vec![CopyState::Moved]),
            "{steps} {at}"
        );
    }
}

#[test]
fn abandoned_move_applies_what_it_held_back() {
    for steps in 0..ENDED {
        let mut world = move_after_steps(steps);
        world.gateways[A].send(device_name(0), &[version(3, "a")]);
        world.gateways[A].cancel(2);
        world.abandon(A).unwrap();
        world.finish();
        if world.role(A) == Role::Home {
            let home = &mut world.gateways[A];
            assert_eq!(home.loaded_queue(0), [3], "{steps}");
            assert_eq!([home.states(1), home.states(2)], [[CopyState::Replaced], [CopyState::Cancelled]]);
        } else {
            assert!(steps > super::SENT);
        }
    }
}

const DUE_MS: u64 = 200_000_000_000;

/// Returns a world in which B is lost, while A still has to forward the scheduled version 3 and the later put 4.
fn lose_peer_while_forwarding() -> World {
    let mut world = move_after_steps(ENDED);
    let mut scheduled = version(3, "a");
    scheduled.properties.set("mqe_not_before", Value::Unicode(DUE_MS.to_string())).unwrap();
    let mut messages = [scheduled, version(4, "a")];
    for message in &mut messages {
        message.descriptor.put_date = Chars::truncated("19700101");
        message.descriptor.put_time = Chars::truncated("00164000");
    }
    world.gateways[A].send(device_name(0), &messages);
    world.remove_peer(A, B);
    world
}

fn adopt(gateway: &mut Pair) {
    gateway.turn(|area, now, batch, _| area.adopt(now, &device_name(0), batch)).unwrap();
    gateway.sync_all();
}

#[test]
fn scheduled_message_that_has_not_left_is_held_again() {
    let mut world = lose_peer_while_forwarding();
    adopt(&mut world.gateways[A]);
    for _ in 0..2 {
        let home = &mut world.gateways[A];
        assert_eq!(home.loaded_queue(0), [4]);
        assert_eq!(home.states(3), []);
        assert_eq!(home.view().counters.get(Counter::Moved), 2);
        assert_eq!(Vec::from_iter(home.area.scheduled_for(device_name(0)).map(|it| it.due_ms)), [DUE_MS]);
        world.crash(A);
    }
}

#[test]
fn scheduled_message_that_became_due_on_its_way_replaces_earlier_puts() {
    let home = &mut lose_peer_while_forwarding().gateways[A];
    home.wall_ms = DUE_MS;
    home.area.set_wall_clock(DUE_MS);
    adopt(home);
    assert_eq!(home.loaded_queue(0), [3]);
}

#[test]
fn group_message_keeps_its_place_in_a_move() {
    for is_copied_first in [false, true] {
        let mut world = World::new();
        let old = &mut world.gateways[A];
        old.track(|_| {});
        old.send(device_name(0), &[version(1, "a")]);
        old.send(all(), &[version(2, "b")]);
        old.send(device_name(0), &[version(3, "c")]);
        if is_copied_first {
            old.run_for(0);
        }
        world.start_move(A, B).unwrap();
        world.gateways[A].sync_all();
        while world.step(A, B) {
            world.gateways.iter_mut().for_each(Pair::sync_all);
        }
        world.gateways[A].run_for(1);
        world.finish();
        assert_eq!(world.gateways[B].loaded_queue(0), [1, 2, 3]);
    }
}
