//! Tests of how moves interact with other operator commands on a device.

use super::world::{A, B, World};
use super::{BEGUN, ENDED, SENT, move_after_steps};
use crate::area::{
    Access, Class, Credential, MoveError, NoticeKind, OnboardError, Policy, RemovalMode, Role, TokenDigest,
};
use crate::tests::pair::device_name;

fn remove(world: &mut World, at: usize, mode: RemovalMode) -> Result<bool, OnboardError> {
    world.gateways[at]
        .turn(|area, now, batch, out| area.retire(now, &device_name(0), mode, false, batch, out))
}

fn set_access(world: &mut World, at: usize, access: Access) {
    world.gateways[at]
        .turn(|area, _, batch, out| area.set_access(&device_name(0), access, batch, out))
        .unwrap();
}

#[test]
fn abandoned_move_returns_messages_to_disabled_device() {
    let mut world = move_after_steps(0);
    set_access(&mut world, A, Access::DisabledRefusing);
    world.steps(A, B, SENT);
    world.abandon(A).unwrap();
    world.finish();
    set_access(&mut world, A, Access::Enabled);
    assert_eq!((world.settle_and_check(), world.device_gateway), (vec![1, 2], A));
}

#[test]
fn move_transfers_last_seen_and_logs_notices() {
    let mut world = World::new();
    world.gateways[A].area.set_wall_clock(77_000);
    world.run_session(A);
    world.start_move(A, B).unwrap();
    world.finish();
    assert_eq!(world.gateways[B].view().last_seen_ms, Some(77_000));
    for at in [A, B] {
        assert!(world.gateways[at].area.take_notices().any(|notice| notice.kind == NoticeKind::Moved));
    }
}

#[test]
fn groups_follow_device_despite_crashes() {
    let is_member = |world: &World, at: usize| {
        world.gateways[at]
            .area
            .groups()
            .any(|group| group.address.group_name() == "g" && group.added_count() == 1)
    };
    for (steps, abandons) in (0..ENDED).flat_map(|steps| [(steps, false), (steps, true)]) {
        let mut world = move_after_steps(0);
        crate::tests::groups::change(&mut world.gateways[A], "g", [0], true);
        world.steps(A, B, steps);
        [A, B].into_iter().for_each(|at| world.crash(at));
        if abandons {
            world.abandon(A).unwrap();
        }
        world.finish();
        [A, B].into_iter().for_each(|at| world.crash(at));
        let has_moved = world.role(A) == Role::Away;
        assert!(has_moved || abandons);
        assert_eq!([A, B].map(|at| is_member(&world, at)), [!has_moved, has_moved], "after {steps} steps");
    }
}

#[test]
fn grouped_device_waits_for_upgraded_store() {
    let mut world = move_after_steps(0);
    crate::tests::groups::change(&mut world.gateways[A], "g", [0], true);
    world.gateways[B].area.refuse_group_imports(true);
    world.steps(A, B, ENDED);
    let moving = format!("{:?}", world.gateways[A].view().moving);
    assert!(moving.contains("`ha upgrade`") && moving.contains("--abandon"), "{moving}");
    assert_eq!((world.role(A), world.role(B)), (Role::Frozen, Role::Arriving));
    world.gateways[B].area.refuse_group_imports(false);
    world.finish();
    assert!(world.gateways[B].area.groups().any(|group| group.added_count() == 1));
    assert_eq!((world.settle_and_check(), world.device_gateway), (vec![1, 2], B));
}

#[test]
fn tokenless_device_gets_new_gateways_token() {
    let (mut world, token) = (move_after_steps(0), TokenDigest::of(b"prepared"));
    world.gateways[B].turn(|area, _, batch, out| {
        area.add_device(device_name(0), batch).unwrap();
        area.set_token(&device_name(0), token, true, batch, out).unwrap();
    });
    world.finish();
    world.crash(B);
    assert_eq!(world.gateways[B].view().standing.credential, Credential::Token(token));
}

#[test]
fn dead_lettering_forwarded_messages_waits_for_peer() {
    let mut world = move_after_steps(ENDED);
    assert_eq!(remove(&mut world, B, RemovalMode::Purge), Ok(true));
    world.gateways[A].enqueue(3, 0);
    world.steps(A, B, 2);
    assert!(matches!(remove(&mut world, A, RemovalMode::Return), Err(OnboardError::Forwarding { .. })));
    world.steps(A, B, 1);
    assert_eq!(remove(&mut world, A, RemovalMode::Return), Ok(true));
    world.gateways[A].sync_all();
    world.crash(A);
    assert_eq!((world.gateways[A].area.device_count(), world.gateways[A].area.bytes()), (0, 0));
}

#[test]
fn removal_stops_forwarding_and_survives_crash() {
    let mut world = move_after_steps(ENDED);
    // Queue more messages than one removal step deletes.
    for number in 3..1_010 {
        world.gateways[A].enqueue(number, 0);
    }
    assert_eq!(remove(&mut world, A, RemovalMode::Purge), Ok(false));
    assert!(!world.step(A, B));
    world.gateways[A].sync_all();
    world.crash(A);
    world.advance(2);
    assert_eq!((world.gateways[A].area.device_count(), world.gateways[B].view().waiting), (0, 2));
}

#[test]
fn device_being_removed_cannot_move() {
    let mut world = World::new();
    world.gateways[A].enqueue(1, 0);
    assert_eq!(remove(&mut world, A, RemovalMode::Drain), Ok(false));
    assert_eq!(
        (world.start_move(A, B), world.role(A)),
        (Err(MoveError::Retiring(device_name(0))), Role::Home)
    );
}

#[test]
fn retried_move_does_not_restore_removed_device() {
    for abandons in [false, true] {
        let mut world = move_after_steps(ENDED - 1);
        world.disconnect(A, B);
        assert_eq!(remove(&mut world, B, RemovalMode::Purge), Ok(true));
        world.gateways[B].sync_all();
        world.crash(B);
        if abandons {
            world.abandon(A).unwrap();
        }
        world.finish();
        assert_eq!((world.role(A), world.gateways[B].area.device_count()), (Role::Away, 0));
    }
}

#[test]
fn empty_replacement_gateway_unblocks_abandoned_move() {
    let mut world = move_after_steps(BEGUN);
    world.abandon(A).unwrap();
    world.gateways[A].sync_all();
    world.steps(A, B, 3);
    assert_eq!(world.role(A), Role::Regaining);
    std::mem::swap(&mut world.gateways[B], &mut World::new().gateways[B]);
    world.disconnect(A, B);
    assert_eq!((world.settle_and_check(), world.device_gateway), (vec![1, 2], A));
}

#[test]
fn moved_device_is_excluded_from_class_usage() {
    let mut world = move_after_steps(0);
    let (name, pattern, policy) = ("all".to_owned(), "*".to_owned(), Policy::default());
    world.gateways[A].settings.classes.named.push(Class {
        name,
        pattern,
        policy,
        total_messages_max: 9,
        total_bytes_max: 9_999,
    });
    world.crash(A);
    let members = |world: &World| world.gateways[A].area.class_usage().next().unwrap().1.devices;
    assert_eq!(members(&world), 1);
    world.finish();
    assert_eq!(members(&world), 0);
    world.crash(A);
    assert_eq!(members(&world), 0);
}
