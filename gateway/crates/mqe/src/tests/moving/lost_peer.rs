//! Tests of moves in which the other gateway is lost, or is unreachable for a long time.

use super::world::{A, B, World};
use super::{BEGUN, ENDED, SENT, in_doubt, moving};
use crate::area::{Access, AdoptError, Removal, Role};
use crate::tests::pair::{Decide, name};

const DAY: u64 = 86_400;

fn adopt(world: &mut World, at: usize) -> Result<bool, AdoptError> {
    let adopted = world.gates[at].turn(|area, now, batch, _| area.adopt(now, &name(0), batch));
    world.gates[at].sync_all();
    adopted
}

fn enable(world: &mut World, at: usize) {
    world.gates[at]
        .turn(|area, _, batch, out| area.set_access(&name(0), Access::Enabled, batch, out))
        .unwrap();
    world.gates[at].sync_all();
}

fn trouble(world: &World, at: usize) -> Option<String> {
    world.gates[at].area.troubled_moves().next().and_then(|(_, view)| view.trouble)
}

#[test]
fn a_silent_sender_is_reported_until_it_is_heard_again() {
    let mut world = moving(BEGUN);
    for restarts in [false, true] {
        if restarts {
            world.crash(B);
        }
        assert_eq!(trouble(&world, B), None);
        world.pass(61);
        world.pass(61);
        assert!(trouble(&world, B).unwrap().contains("--adopt"));
        world.steps(A, B, 3);
    }
    world.finish();
    assert_eq!(trouble(&world, B), None);
}

#[test]
fn an_adopted_device_gets_what_had_arrived_once_and_first() {
    let mut world = in_doubt(Decide::Store);
    world.gates[A].give(2, 0);
    world.order(A, B).unwrap();
    world.steps(A, B, BEGUN);
    world.gates[B].give(3, 0);
    world.steps(A, B, SENT - BEGUN);
    assert_eq!(adopt(&mut world, B), Ok(false));
    world.crash(B);
    assert_eq!(world.gates[B].view().standing.access, Access::DisabledKeeping);
    enable(&mut world, B);
    world.gates[A].put(0, 7);
    assert!(world.visit(B));
    assert_eq!((world.have(), world.gates[B].in_mq()), (vec![1, 2, 3], vec![7]));
}

#[test]
fn row_a_sender_that_comes_back_after_an_adoption_forwards_the_rest() {
    for steps in BEGUN - 1..ENDED - 1 {
        for (is_cut, abandons) in [(false, false), (true, false), (true, true)] {
            let mut world = moving(steps);
            assert_eq!(adopt(&mut world, B), Ok(false));
            enable(&mut world, B);
            if is_cut {
                world.crash(B);
            }
            if abandons {
                world.abandon(A).unwrap();
            }
            assert_eq!((world.peace(), world.at, world.role(A)), (vec![1, 2], B, Role::Away), "{steps}");
        }
    }
}

#[test]
fn other_unfinished_moves_are_adopted_only_from_a_gateway_that_is_no_longer_a_peer() {
    for (at, lost, steps, role) in [
        (A, B, None, Role::Frozen),
        (A, B, Some(0), Role::Abandoning),
        (A, B, Some(3), Role::Regaining),
        (B, A, Some(3), Role::Returning),
    ] {
        let mut world = moving(if at == A { BEGUN } else { SENT });
        if let Some(steps) = steps {
            world.abandon(A).unwrap();
            world.gates[A].sync_all();
            world.steps(A, B, steps);
        }
        assert_eq!(world.role(at), role);
        assert!(matches!(adopt(&mut world, at), Err(AdoptError::StillAPeer { .. })));
        world.forget_peer(at, lost);
        assert_eq!(adopt(&mut world, at), Ok(at == A));
        enable(&mut world, at);
        assert!(world.visit(at));
        assert_eq!(world.have(), [1, 2], "{role:?}");
    }
    for at in [A, B] {
        assert_eq!(adopt(&mut moving(ENDED), at), Err(AdoptError::NotMoving(name(0))));
    }
}

#[test]
fn row_the_move_of_a_removed_device_is_forgotten_only_when_it_cannot_begin_again() {
    for (days, is_remembered) in [(29, true), (32, false)] {
        let mut world = moving(ENDED - 1);
        world.cut(A, B);
        world.gates[B]
            .turn(|area, now, batch, out| area.retire(now, &name(0), Removal::Purge, false, batch, out))
            .unwrap();
        world.gates[B].sync_all();
        world.crash(B);
        world.pass(days * DAY);
        world.gates[B].sync_all();
        assert_eq!(world.gates[B].disk.first(b"dG").is_some(), is_remembered);
        world.steps(A, B, BEGUN);
        assert_eq!(world.gates[B].area.device_count(), 0);
        assert_eq!(world.role(A) == Role::Away, is_remembered);
        assert_eq!(trouble(&world, A).is_some_and(|why| why.contains("abandon")), !is_remembered);
    }
}

#[test]
fn a_move_that_has_long_waited_for_a_link_or_is_open_goes_on() {
    for steps in [0, BEGUN] {
        let mut world = World::new();
        world.gates[A].give(1, 0);
        world.order(A, B).unwrap();
        world.steps(A, B, steps);
        world.cut(A, B);
        world.pass(40 * DAY);
        assert_eq!((world.peace(), world.at), (vec![1], B));
    }
}
