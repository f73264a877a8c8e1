//! A message that has arrived keeps its key, although it expires before its sender learns of that.

use integration_tests::fault_proxy::{Fault, FaultProxy};
use integration_tests::remote;

use super::*;

fn contains(frame: &[u8], text: &str) -> bool {
    frame.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Selects the frames that tell the sender of an entry about its outcome.
fn is_confirmation(frame: &[u8]) -> bool {
    contains(frame, "\"applied\":[[") || contains(frame, "\"arrived\"")
}

/// Starts a hub and a member whose links pass through a proxy, and returns them with a device of the member.
fn start_with_proxy() -> (Shards, String) {
    let config = [REWRITE, DEDUPLICATE].concat();
    let layout = Layout { members: 1, config: &config, has_link_proxy: true, ..Layout::default() };
    let shards = Shards::start(GATEWAY, layout);
    shards.add(1);
    let device = device_of(&shards, 1);
    (shards, device)
}

fn put_expiring_order(hub: &Service, device: &str) {
    let mut properties = Properties::default();
    properties.set("order", "1".into()).unwrap();
    let mut md = Mqmd { expiry: 30, ..mq::persistent() };
    let (description, data) = prepend_properties(&properties, DataDescription::from_md(&md), &"first".into());
    description.apply_to(&mut md);
    app(hub).put_md(&format!("ORDERS%{device}"), "GATE1", md, data).unwrap();
}

fn post_expiring(gateway: &Service, device: &str, order: &str) {
    let headers = [&*format!("Mq-Properties: order={order}"), "Mq-Expiry: 3"];
    let request = format!("POST /v1/devices/{device}/queues/DEV.QUEUE.1");
    assert_eq!(http::call(gateway, &request, &headers, order).status, 201);
}

#[test]
fn order_that_a_member_has_stored_gets_its_key_back() {
    for is_resent_early in [false, true] {
        let (shards, device) = start_with_proxy();
        let [hub, member] = [&shards[0], &shards[1]];
        let resend = || put(hub, &format!("ORDERS%{device}"), "again", "--property order=1");
        shards.links.refuse(is_confirmation);
        put_expiring_order(hub, &device);
        assert_eq!(pull(member, &device, 1), ["first"]);
        wait_for_keys(hub, &[]);
        if is_resent_early {
            resend();
            wait_for_keys(hub, &["m:1"]);
        }

        shards.links.refuse(|_| false);
        if is_resent_early {
            hub.wait_until_problem("may have arrived twice");
        } else {
            wait_for_keys(hub, &["m:1"]);
            resend();
            put(hub, &format!("ORDERS%{device}"), "end", "");
            assert_eq!(pull(member, &device, 1), ["end"]);
        }
    }
}

#[test]
fn put_that_the_hub_has_applied_keeps_its_key_there() {
    let (shards, device) = start_with_proxy();
    let [hub, member] = [&shards[0], &shards[1]];
    shards.links.refuse(is_confirmation);
    post_expiring(member, &device, "1");
    wait_for_keys(hub, &["d:1"]);
    post_expiring(member, &device, "late");
    wait_for_keys(member, &[]);

    shards.links.refuse(|_| false);
    for order in ["1", "late"] {
        assert_eq!(post_order(member, &device, "DEV.QUEUE.2", order), 201);
    }
    assert_eq!(post_order(member, &device, "DEV.QUEUE.3", "end"), 201);
    wait_for_depth(hub, "DEV.QUEUE.3", 1);
    assert_eq!(hub.depth("DEV.QUEUE.2"), 1);
    assert_eq!(hub.status()["exits"][1]["discarded"], 1);
}

#[test]
fn put_that_a_remote_queue_manager_has_committed_gets_its_key_back() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let link = FaultProxy::start(hq.mq()).unwrap();
    let config = [REWRITE, DEDUPLICATE].concat();
    let mut gateway = remote::gateway_at(GATEWAY, link.address(), "", &config).with_protocols();
    gateway.restart();
    assert_eq!(post_order(&gateway, "DEV1", "DEV.QUEUE.2", "start"), 201);
    wait_for_depth(&hq, "DEV.QUEUE.2", 1);
    wait::until("an empty outbox", TIMEOUT, || (gateway.source("outbox")["waiting"] == 0).then_some(()));

    link.arm(Fault::HoldCommit(1), None);
    post_expiring(&gateway, "DEV1", "1");
    let commit = link.wait_for_held(TIMEOUT);
    wait_for_keys(&gateway, &["d:start"]);
    commit.release();
    wait_for_keys(&gateway, &["d:1", "d:start"]);
}
