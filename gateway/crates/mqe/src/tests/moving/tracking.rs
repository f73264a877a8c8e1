//! Tests of replacement and cancellation at every step of a move.

use super::ENDED;
use super::world::{A, B, World};
use crate::area::{CopyState, Role};
use crate::tests::pair::device_name;
use crate::tests::tracking::version;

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
