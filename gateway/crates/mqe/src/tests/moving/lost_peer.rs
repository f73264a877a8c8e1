//! Tests of moves in which the other gateway is lost, or is unreachable for a long time.

use super::world::{A, B, World};
use super::{BEGUN, ENDED, SENT, move_after_steps, world_with_message_in_doubt};
use crate::area::{Access, AdoptError, RemovalMode, Role};
use crate::tests::pair::{Decision, device_name};

const DAY: u64 = 86_400;

fn adopt(world: &mut World, at: usize) -> Result<bool, AdoptError> {
    let adopted = world.gateways[at].turn(|area, now, batch, _| area.adopt(now, &device_name(0), batch));
    world.gateways[at].sync_all();
    adopted
}

fn enable(world: &mut World, at: usize) {
    world.gateways[at]
        .turn(|area, _, batch, out| area.set_access(&device_name(0), Access::Enabled, batch, out))
        .unwrap();
    world.gateways[at].sync_all();
}

fn stall_reason(world: &World, at: usize) -> Option<String> {
    world.gateways[at].area.stalled_moves().next().and_then(|(_, view)| view.trouble)
}

#[test]
fn unresponsive_peer_is_reported_until_it_resumes() {
    let mut world = move_after_steps(BEGUN);
    for restarts in [false, true] {
        if restarts {
            world.crash(B);
        }
        assert_eq!(stall_reason(&world, B), None);
        world.advance(61);
        world.advance(61);
        assert!(stall_reason(&world, B).unwrap().contains("silent"));
        world.steps(A, B, 3);
    }
    world.finish();
    assert_eq!(stall_reason(&world, B), None);
}

#[test]
fn adopted_device_gets_transferred_messages_first() {
    let mut world = world_with_message_in_doubt(Decision::Store);
    world.gateways[A].enqueue(2, 0);
    world.start_move(A, B).unwrap();
    world.steps(A, B, BEGUN);
    world.gateways[B].enqueue(3, 0);
    world.steps(A, B, SENT - BEGUN);
    assert_eq!(adopt(&mut world, B), Ok(false));
    world.crash(B);
    assert_eq!(world.gateways[B].view().standing.access, Access::DisabledKeeping);
    enable(&mut world, B);
    world.gateways[A].put(0, 7);
    assert!(world.run_session(B));
    assert_eq!((world.received(), world.gateways[B].messages_in_mq()), (vec![1, 2, 3], vec![7]));
}

#[test]
fn sender_forwards_remaining_messages_after_adoption() {
    for steps in BEGUN - 1..ENDED - 1 {
        for (disconnects, abandons) in [(false, false), (true, false), (true, true)] {
            let mut world = move_after_steps(steps);
            assert_eq!(adopt(&mut world, B), Ok(false));
            enable(&mut world, B);
            if disconnects {
                world.crash(B);
            }
            if abandons {
                world.abandon(A).unwrap();
            }
            assert_eq!(
                (world.settle_and_check(), world.device_gateway, world.role(A)),
                (vec![1, 2], B, Role::Away),
                "{steps}"
            );
        }
    }
}

#[test]
fn forced_takeover_requires_peer_removal_unless_receiving() {
    for (at, lost, steps, role) in [
        (A, B, None, Role::Frozen),
        (A, B, Some(0), Role::Abandoning),
        (A, B, Some(3), Role::Regaining),
        (B, A, Some(3), Role::Returning),
    ] {
        let mut world = move_after_steps(if at == A { BEGUN } else { SENT });
        if let Some(steps) = steps {
            world.abandon(A).unwrap();
            world.gateways[A].sync_all();
            world.steps(A, B, steps);
        }
        assert_eq!(world.role(at), role);
        assert!(matches!(adopt(&mut world, at), Err(AdoptError::StillAPeer { .. })));
        world.remove_peer(at, lost);
        assert_eq!(adopt(&mut world, at), Ok(at == A));
        enable(&mut world, at);
        assert!(world.run_session(at));
        assert_eq!(world.received(), [1, 2], "{role:?}");
    }
    assert_eq!(adopt(&mut move_after_steps(ENDED), B), Err(AdoptError::NotMoving(device_name(0))));
}

/// Moves the device to B, where it receives messages 1 and 2, and then gives B up. Message 3 is queued at A before
/// or after that.
fn lose_new_gateway(is_queued_before: bool) -> World {
    let mut world = move_after_steps(ENDED);
    assert!(world.run_session(B));
    assert!(matches!(adopt(&mut world, A), Err(AdoptError::StillAPeer { .. })));
    if is_queued_before {
        world.gateways[A].enqueue(3, 0);
    }
    world.remove_peer(A, B);
    if !is_queued_before {
        assert_eq!(stall_reason(&world, A), None);
        world.gateways[A].enqueue(3, 0);
    }
    assert!(stall_reason(&world, A).is_some());
    world
}

#[test]
fn device_is_taken_back_from_lost_gateway() {
    for is_queued_before in [true, false] {
        let mut world = lose_new_gateway(is_queued_before);
        assert_eq!(adopt(&mut world, A), Ok(false));
        world.crash(A);
        assert_eq!((world.role(A), stall_reason(&world, A)), (Role::Home, None));
        enable(&mut world, A);
        world.gateways[world.device_gateway].put(0, 7);
        assert!(world.run_session(A));
        assert_eq!((world.received(), world.gateways[A].messages_in_mq()), (vec![1, 2, 3], vec![7]));
    }
}

#[test]
fn device_at_lost_gateway_is_purged_or_removed() {
    let mut world = lose_new_gateway(true);
    let removed = world.gateways[A].turn(|area, now, batch, out| {
        area.retire(now, &device_name(0), RemovalMode::Return, false, batch, out)
    });
    assert_eq!(removed, Ok(true));

    let mut world = lose_new_gateway(true);
    world.gateways[A].turn(|area, _, batch, _| area.clear(&device_name(0), batch)).unwrap();
    assert_eq!(stall_reason(&world, A), None);
}

#[test]
fn move_record_of_removed_device_is_kept_until_stale() {
    for (days, is_remembered) in [(29, true), (32, false)] {
        let mut world = move_after_steps(ENDED - 1);
        world.disconnect(A, B);
        world.gateways[B]
            .turn(|area, now, batch, out| {
                area.retire(now, &device_name(0), RemovalMode::Purge, false, batch, out)
            })
            .unwrap();
        world.gateways[B].sync_all();
        world.crash(B);
        world.advance(days * DAY);
        world.gateways[B].sync_all();
        assert_eq!(world.gateways[B].disk.first_with_prefix(b"dG").is_some(), is_remembered);
        world.steps(A, B, BEGUN);
        assert_eq!(world.gateways[B].area.device_count(), 0);
        assert_eq!(world.role(A) == Role::Away, is_remembered);
        assert_eq!(
            stall_reason(&world, A).is_some_and(|problem| problem.contains("abandon")),
            !is_remembered
        );
    }
}

#[test]
fn move_continues_after_long_outage() {
    for steps in [0, BEGUN] {
        let mut world = World::new();
        world.gateways[A].enqueue(1, 0);
        world.start_move(A, B).unwrap();
        world.steps(A, B, steps);
        world.disconnect(A, B);
        world.advance(40 * DAY);
        assert_eq!((world.settle_and_check(), world.device_gateway), (vec![1], B));
    }
}
