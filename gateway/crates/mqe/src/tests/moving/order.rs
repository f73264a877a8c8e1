//! Tests of message order when a device returns to a gateway that forwards its messages through other
//! gateways.

use super::world::{A, B, C, D, World};
use super::{ASKED, BEGUN};
use crate::area::Role;

/// Moves the device from A along `route`, and starts a move back to A. Message 1 has been forwarded as far as
/// B, and message 2 is waiting at A.
fn start_move_back(route: &[usize]) -> World {
    let mut world = World::new();
    for hop in route.windows(2) {
        world.start_move(hop[0], hop[1]).unwrap();
        world.finish();
    }
    world.gateways[A].enqueue(1, 0);
    world.steps(A, B, 3);
    world.gateways[A].enqueue(2, 0);
    world.start_move(*route.last().unwrap(), A).unwrap();
    world
}

#[test]
fn move_back_waits_for_intermediate_gateways() {
    for route in [&[A, B, C][..], &[A, B, C, D]] {
        for stalled in route.windows(2).skip(1) {
            for crashed in [None, Some(A), Some(B), Some(C)] {
                let mut world = start_move_back(route);
                let stalled = (stalled[0], stalled[1]);
                world.run_with_link_down(stalled.0, stalled.1, 40);
                crashed.into_iter().for_each(|at| world.crash(at));
                world.gateways[A].enqueue(3, 0);
                world.run_with_link_down(stalled.0, stalled.1, 40);
                assert_eq!(
                    (world.settle_and_check(), world.device_gateway),
                    (vec![1, 2, 3], A),
                    "{route:?} {stalled:?}"
                );
            }
        }
    }
}

#[test]
fn steady_forwarding_does_not_block_move_back() {
    let mut world = start_move_back(&[A, B, C, D]);
    let mut offered = 2;
    while world.role(A) != Role::Home {
        assert!(offered < 200);
        world.gateways[A].enqueue(offered + 1, 0);
        world.gateways[B].enqueue(1_000 + offered, 0);
        world.run_with_link_down(D, B, 1);
        offered += 1;
    }
    let from_a = world.settle_and_check().into_iter().filter(|number| *number < 1_000);
    assert!(from_a.eq(1..=offered));
}

#[test]
fn forwarding_resumes_after_abandoned_move_back() {
    let mut world = start_move_back(&[A, B, C]);
    world.run_with_link_down(B, C, 20);
    assert_eq!(world.role(A), Role::Away);
    world.abandon(C).unwrap();
    assert_eq!((world.settle_and_check(), world.device_gateway), (vec![1, 2], C));
}

#[test]
fn move_back_ignores_removed_peer() {
    let mut world = start_move_back(&[A, B, C]);
    world.remove_peer(A, B);
    world.steps(A, B, ASKED);
    world.steps(C, A, BEGUN);
    assert_eq!(world.role(A), Role::Arriving);
}
