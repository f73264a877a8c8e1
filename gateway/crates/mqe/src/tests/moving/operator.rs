//! Tests of how moves interact with other operator commands on a device.

use super::world::{A, B, World};
use super::{BEGUN, ENDED, SENT, moving};
use crate::area::{
    Access, Class, Credential, MoveError, NoticeKind, OnboardError, Policy, Removal, Role, TokenDigest,
};
use crate::tests::pair::name;

fn remove(world: &mut World, at: usize, how: Removal) -> Result<bool, OnboardError> {
    world.gates[at].turn(|area, now, batch, out| area.retire(now, &name(0), how, false, batch, out))
}

fn set_access(world: &mut World, at: usize, access: Access) {
    world.gates[at].turn(|area, _, batch, out| area.set_access(&name(0), access, batch, out)).unwrap();
}

#[test]
fn a_device_that_refuses_new_messages_gets_its_own_back_from_an_abandoned_move() {
    let mut world = moving(0);
    set_access(&mut world, A, Access::DisabledRefusing);
    world.steps(A, B, SENT);
    world.abandon(A).unwrap();
    world.finish();
    set_access(&mut world, A, Access::Enabled);
    assert_eq!((world.peace(), world.at), (vec![1, 2], A));
}

#[test]
fn last_seen_travels_and_both_gateways_tell_of_the_move() {
    let mut world = World::new();
    world.gates[A].area.set_wall_clock(77_000);
    world.visit(A);
    world.order(A, B).unwrap();
    world.finish();
    assert_eq!(world.gates[B].view().last_seen_ms, Some(77_000));
    for at in [A, B] {
        assert!(world.gates[at].area.take_notices().any(|notice| notice.kind == NoticeKind::Moved));
    }
}

#[test]
fn a_device_without_a_token_needs_the_one_that_its_new_gateway_has_for_it() {
    let (mut world, token) = (moving(0), TokenDigest::of(b"prepared"));
    world.gates[B].turn(|area, _, batch, out| {
        area.add_device(name(0), batch).unwrap();
        area.set_token(&name(0), token, true, batch, out).unwrap();
    });
    world.finish();
    world.crash(B);
    assert_eq!(world.gates[B].view().standing.credential, Credential::Token(token));
}

#[test]
fn what_the_new_gateway_does_not_take_is_returned_once_it_has_said_so() {
    let mut world = moving(ENDED);
    assert_eq!(remove(&mut world, B, Removal::Purge), Ok(true));
    world.gates[A].give(3, 0);
    world.steps(A, B, 2);
    assert!(matches!(remove(&mut world, A, Removal::Return), Err(OnboardError::Forwarding { .. })));
    world.steps(A, B, 1);
    assert_eq!(remove(&mut world, A, Removal::Return), Ok(true));
    world.gates[A].sync_all();
    world.crash(A);
    assert_eq!((world.gates[A].area.device_count(), world.gates[A].area.bytes()), (0, 0));
}

#[test]
fn nothing_is_forwarded_during_a_removal_and_that_goes_on_after_a_crash() {
    let mut world = moving(ENDED);
    // Queue more messages than one removal step deletes.
    for number in 3..1_010 {
        world.gates[A].give(number, 0);
    }
    assert_eq!(remove(&mut world, A, Removal::Purge), Ok(false));
    assert!(!world.step(A, B));
    world.gates[A].sync_all();
    world.crash(A);
    world.pass(2);
    assert_eq!((world.gates[A].area.device_count(), world.gates[B].view().waiting), (0, 2));
}

#[test]
fn a_device_that_is_being_removed_is_not_moved() {
    let mut world = World::new();
    world.gates[A].give(1, 0);
    assert_eq!(remove(&mut world, A, Removal::Drain), Ok(false));
    assert_eq!((world.order(A, B), world.role(A)), (Err(MoveError::Retiring(name(0))), Role::Home));
}

#[test]
fn a_device_that_was_removed_does_not_come_back_by_a_move_whose_end_was_not_heard() {
    for abandons in [false, true] {
        let mut world = moving(ENDED - 1);
        world.cut(A, B);
        assert_eq!(remove(&mut world, B, Removal::Purge), Ok(true));
        world.gates[B].sync_all();
        world.crash(B);
        if abandons {
            world.abandon(A).unwrap();
        }
        world.finish();
        assert_eq!((world.role(A), world.gates[B].area.device_count()), (Role::Away, 0));
    }
}

#[test]
fn a_full_gateway_takes_back_what_it_had_sent() {
    let mut world = moving(SENT);
    world.abandon(A).unwrap();
    world.gates[A].give(3, 0);
    world.gates[A].settings.total_messages_max = 1;
    world.crash(A);
    assert_eq!((world.peace(), world.at), (vec![1, 2, 3], A));
}

#[test]
fn an_empty_gateway_in_the_place_of_a_lost_one_frees_a_device_that_was_coming_back() {
    let mut world = moving(BEGUN);
    world.abandon(A).unwrap();
    world.gates[A].sync_all();
    world.steps(A, B, 3);
    assert_eq!(world.role(A), Role::Regaining);
    std::mem::swap(&mut world.gates[B], &mut World::new().gates[B]);
    world.cut(A, B);
    assert_eq!((world.peace(), world.at), (vec![1, 2], A));
}

#[test]
fn a_device_that_was_moved_counts_in_no_class_here() {
    let mut world = moving(0);
    let (name, pattern, policy) = ("all".to_owned(), "*".to_owned(), Policy::default());
    world.gates[A].settings.classes.named.push(Class {
        name,
        pattern,
        policy,
        total_messages_max: 9,
        total_bytes_max: 9_999,
    });
    world.crash(A);
    let members = |world: &World| world.gates[A].area.class_usage().next().unwrap().1.devices;
    assert_eq!(members(&world), 1);
    world.finish();
    assert_eq!(members(&world), 0);
    world.crash(A);
    assert_eq!(members(&world), 0);
}
