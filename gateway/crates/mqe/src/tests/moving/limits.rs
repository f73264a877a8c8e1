//! A full gateway makes a peer wait only for messages that its own devices can fetch.

use super::world::{A, B, C, World, gateway_name};
use super::{BEGUN, ENDED, SENT, move_after_steps};
use crate::area::{AreaSettings, Class, Policy, Role};
use crate::peer::Response;
use crate::tests::pair::{device_name, message};

type Limit = fn(&mut AreaSettings);

/// Each of these leaves space for one message.
const BY_COUNT: Limit = |settings| settings.total_messages_max = 1;
const BY_SIZE: Limit = |settings| {
    let mut message = message(1, 0);
    message.expiry_ms = Some(u64::MAX);
    settings.total_bytes_max = (message.envelope().len() + message.payload.len()) as u64;
};
const BY_CLASS: Limit = |settings| {
    settings.classes.named.push(Class {
        name: "all".to_owned(),
        pattern: "*".to_owned(),
        policy: Policy::default(),
        total_messages_max: 1,
        total_bytes_max: u64::MAX,
    });
};

/// Fills B with a message for a device.
fn fill(world: &mut World, device: usize, limit: Limit) {
    let gateway = &mut world.gateways[B];
    gateway.offer(device_name(device), &message(3, 0)).unwrap();
    gateway.sync_all();
    limit(&mut gateway.settings);
    world.crash(B);
}

#[test]
fn arriving_device_does_not_wait_for_its_own_messages() {
    for limit in [BY_COUNT, BY_SIZE] {
        let mut world = move_after_steps(BEGUN);
        fill(&mut world, 0, limit);
        assert_eq!((world.settle_and_check(), world.device_gateway), (vec![1, 2, 3], B));
    }
}

#[test]
fn arriving_device_waits_for_the_messages_of_a_served_one() {
    for limit in [BY_COUNT, BY_SIZE] {
        let mut world = move_after_steps(BEGUN);
        fill(&mut world, 1, limit);
        world.run_with_link_down(B, C, 60);
        assert_eq!((world.role(B), world.gateways[B].view().waiting), (Role::Arriving, 0));
    }
}

/// Two full gateways that exchange devices would otherwise wait for each other.
#[test]
fn forwarded_message_does_not_wait_for_those_that_must_leave() {
    for limit in [BY_COUNT, BY_SIZE, BY_CLASS] {
        let mut world = move_after_steps(ENDED);
        assert_eq!(world.settle_and_check(), [1, 2]);
        fill(&mut world, 1, limit);
        world.gateways[B].turn(|area, now, batch, out| {
            area.move_device(now, &device_name(1), gateway_name(A), batch).unwrap();
            area.next_requests(now, gateway_name(A), |_| false, batch, out);
            area.peer_answered(now, gateway_name(A), &device_name(1), Response::Last(0, Vec::new()), batch);
            area.next_requests(now, gateway_name(A), |_| false, batch, out);
            assert_eq!(area.device(&device_name(1)).unwrap().moving.unwrap().role, Role::Frozen);
        });

        world.gateways[A].enqueue(4, 0);
        world.run_with_link_down(B, A, 60);
        assert_eq!(world.gateways[B].loaded_queue(0), [4]);
    }
}

#[test]
fn full_gateway_accepts_returned_messages() {
    let mut world = move_after_steps(SENT);
    world.abandon(A).unwrap();
    world.gateways[A].enqueue(3, 0);
    world.gateways[A].settings.total_messages_max = 1;
    world.crash(A);
    assert_eq!((world.settle_and_check(), world.device_gateway), (vec![1, 2, 3], A));
}
