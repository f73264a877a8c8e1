//! A resend does not overtake a message that has expired on another route, and may have arrived.

use integration_tests::fault_proxy::{Fault, FaultProxy};
use integration_tests::ha::Role;
use integration_tests::postgres::Cluster;
use integration_tests::remote;

use super::in_transit::{
    contains, expect_puts, hold_confirmation, is_confirmation, post_expiring, put_expiring_order,
    start_channel, start_with_proxy,
};
use super::*;
use crate::upgrade::mixed::{released, upgrade};

const REFUSED: u16 = 422;

#[test]
fn order_for_another_member_is_a_letter_until_the_first_has_its_outcome() {
    for (has_arrived, is_for_group) in [(true, false), (false, false), (true, true)] {
        let (mut shards, device) = start_with_proxy("");
        let other = device_of(&shards, 0);
        succeeds(&shards[0], &format!("groups add north {device}"), "");
        shards.links.refuse(if has_arrived { is_confirmation } else { |frame| contains(frame, "first") });
        put_expiring_order(&shards[0], if is_for_group { "/north" } else { &device });
        if has_arrived {
            assert_eq!(pull(&shards[1], &device, 1), ["first"]);
        }
        shards[0].wait_until_transferred();
        wait_until_free(&shards[0], "m:1");
        put(&shards[0], &format!("ORDERS%{other}"), "again", "--property order=1");
        wait_for_depth(&shards[0], DEAD_LETTERS, 1);
        shards[0].wait_until_problem("key m:1 was sent elsewhere");
        let route = format!("route ORDERS%{other} GATE1 --property order=1");
        succeeds(&shards[0], &route, "undelivered: exit deduplicate: an earlier message with its key m:1");
        shards[0].kill();
        shards[0].restart();

        let [hub, member] = [&shards[0], &shards[1]];
        fails(hub, "dead-letters retry --all --yes", "key m:1 was sent elsewhere");
        succeeds(hub, "dead-letters list --causes", "is then delivered unless it is a duplicate");
        let redirect = "dead-letters redirect --all --yes --to-queue DEV.QUEUE.2";
        fails(hub, redirect, "it may be a duplicate");
        for bypass in [redirect, "dead-letters retry --all"] {
            succeeds(hub, &format!("{bypass} --skip-exits --dry-run"), "without a check for duplicates");
        }
        shards.links.refuse(|_| false);
        put(hub, &format!("ORDERS%{device}"), "end", "");
        assert_eq!(pull(member, &device, 1), ["end"]);
        succeeds(hub, "dead-letters retry --all --yes", "");
        put(hub, &format!("ORDERS%{other}"), "end", "");
        let expected: &[&str] = if has_arrived { &["end"] } else { &["again", "end"] };
        assert_eq!(pull(hub, &other, expected.len()), expected);
    }
}

#[suite::postgres]
#[test]
fn standby_of_the_hub_knows_that_the_first_was_sent() {
    let cluster = Cluster::start(0);
    let config = [REWRITE, DEDUPLICATE].concat();
    let layout = Layout { members: 1, config: &config, has_link_proxy: true, ..Layout::default() };
    let mut shards =
        Shards::start(GATEWAY, Layout { database: Some(&cluster), has_standbys: true, ..layout });
    shards.standbys[0].start();
    shards.add(1);
    let [other, device] = [0, 1].map(|gateway| device_of(&shards, gateway));
    shards.links.refuse(is_confirmation);
    put_expiring_order(&shards[0], &device);
    assert_eq!(pull(&shards[1], &device, 1), ["first"]);
    shards[0].destroy();
    std::mem::swap(&mut shards.gateways[0], &mut shards.standbys[0]);
    shards[0].wait_until(Role::Active);

    let hub = &shards[0];
    wait_until_free(hub, "m:1");
    put(hub, &format!("ORDERS%{other}"), "again", "--property order=1");
    wait_for_depth(hub, DEAD_LETTERS, 1);
    shards.links.refuse(|_| false);
    wait_for_keys(hub, &["m:1"]);
    fails(hub, "dead-letters retry --all --yes", "an earlier message has had the same order");
}

#[test]
fn order_for_another_member_arrives_if_the_first_was_never_sent() {
    let (mut shards, device) = start_with_proxy("");
    let other = device_of(&shards, 0);
    shards[1].kill();
    // The hub cannot know whether its response to the member's last pull has arrived.
    put(&shards[0], &format!("ORDERS%{device}"), "last", "");
    shards[0].wait_until_transferred();
    shards[0].wait_until_problem("M1");
    put_expiring_order(&shards[0], &device);
    shards[0].wait_until_transferred();
    shards[0].kill();
    shards[0].restart();
    wait_until_free(&shards[0], "m:1");
    put(&shards[0], &format!("ORDERS%{other}"), "again", "--property order=1");
    assert_eq!(pull(&shards[0], &other, 1), ["again"]);
}

#[test]
fn restored_hub_assumes_that_the_first_was_sent_after_its_backup() {
    let (mut shards, device) = start_with_proxy("");
    let other = device_of(&shards, 0);
    shards[1].kill();
    put(&shards[0], &format!("ORDERS%{device}"), "last", "");
    shards[0].wait_until_problem("M1");
    put_expiring_order(&shards[0], &device);
    shards[0].wait_until_transferred();
    succeeds(&shards[0], "backup copy", "");
    shards[0].destroy();
    succeeds(&shards[0], "restore copy", "");
    shards.restart(0);
    shards[0].kill();
    shards.restart(0);
    wait_until_free(&shards[0], "m:1");
    let route = format!("route ORDERS%{other} GATE1 --property order=1");
    succeeds(&shards[0], &route, "key m:1 was sent elsewhere");
}

#[test]
fn members_put_does_not_overtake_one_that_a_channel_has_in_doubt() {
    let (shards, device) = start_with_proxy("");
    let [hub, member] = [&shards[0], &shards[1]];
    let mut far = linked::queue_manager(GATEWAY, "FAR");
    far.restart();
    let link = start_channel(hub, &far, "");
    let confirmation = hold_confirmation(&link, || post_expiring(member, &device, "1"));
    expect_puts(&far, "DEV.QUEUE.1", &["1"]);
    wait_for_keys(member, &[]);
    assert_eq!(post_order(member, &device, "DEV.QUEUE.2", "1"), 201);
    wait_for_depth(hub, DEAD_LETTERS, 1);
    hub.wait_until_problem("key d:1 was sent elsewhere");

    for options in ["--dry-run", "--yes"] {
        fails(hub, &format!("dead-letters retry --all {options}"), "key d:1 was sent elsewhere");
    }

    drop(confirmation);
    wait_for_keys(hub, &["d:1"]);
    fails(hub, "dead-letters retry --all --yes", "this letter is a duplicate");
    assert_eq!(post_order(member, &device, "DEV.QUEUE.2", "end"), 201);
    expect_puts(hub, "DEV.QUEUE.2", &["end"]);
}

/// Starts a queue manager, a proxy and a gateway whose outbox is connected through that.
fn start_with_outbox() -> (Service, FaultProxy, Service) {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let link = FaultProxy::start(hq.mq()).unwrap();
    let config = [REWRITE, DEDUPLICATE].concat();
    let mut gateway = remote::gateway_at(GATEWAY, link.address(), "", &config).with_protocols();
    gateway.restart();
    assert_eq!(post_order(&gateway, "DEV1", "DEV.QUEUE.2", "start"), 201);
    wait_for_depth(&hq, "DEV.QUEUE.2", 1);
    wait_until_sent(&gateway);
    (hq, link, gateway)
}

fn wait_until_sent(gateway: &Service) {
    wait::until("an empty outbox", TIMEOUT, || (gateway.source("outbox")["waiting"] == 0).then_some(()));
}

fn local_queue(gateway: &Service) -> String {
    format!("DEV.QUEUE.2@{}", gateway.status()["queue_manager"].as_str().unwrap())
}

#[test]
fn put_is_accepted_if_the_batch_of_the_first_has_failed_before_its_commit() {
    let (mut hq, _link, gateway) = start_with_outbox();
    hq.kill();
    post_expiring(&gateway, "DEV1", "1");
    wait::until("the failure", TIMEOUT, || (gateway.source("outbox")["state"] != "running").then_some(()));
    wait_for_keys(&gateway, &["d:start"]);
    assert_eq!(post_order(&gateway, "DEV1", &local_queue(&gateway), "1"), 201);
    assert_eq!(gateway.depth("DEV.QUEUE.2"), 1);
}

#[test]
fn put_is_refused_while_a_remote_queue_manager_may_have_committed_the_first() {
    for is_committed in [true, false] {
        let (_hq, link, gateway) = start_with_outbox();
        link.arm(Fault::HoldCommit(1), None);
        post_expiring(&gateway, "DEV1", "1");
        let commit = link.wait_for_held(TIMEOUT);
        wait_for_keys(&gateway, &["d:start"]);
        let local = local_queue(&gateway);
        assert_eq!(post_order(&gateway, "DEV1", &local, "1"), REFUSED);
        assert!(gateway.problems().contains("key d:1 was sent elsewhere"));
        let route = |address: &str| {
            format!(
                "route {} --direction from-device --from DEV1 --property order=1",
                address.replace('@', " ")
            )
        };
        succeeds(&gateway, &route(&local), "the put is refused: exit deduplicate");
        succeeds(&gateway, &route("DEV.QUEUE.2"), "a put to DEV.QUEUE.2 at the queue manager of source hq");
        if is_committed {
            commit.forward_after_disconnect();
        } else {
            drop(commit);
        }
        wait_until_sent(&gateway);
        assert!(!gateway.problems().contains("was sent elsewhere"));
        assert_eq!(post_order(&gateway, "DEV1", &local, "1"), 201);
        assert_eq!(gateway.depth("DEV.QUEUE.2"), u64::from(!is_committed));
    }
}

#[suite::released]
#[test]
fn resend_to_a_group_is_a_letter_if_a_member_cannot_leave_devices_out() {
    let config = [REWRITE, DEDUPLICATE].concat();
    let layout = Layout { members: 1, config: &config, has_link_proxy: true, ..Layout::default() };
    let mut shards = Shards::start(&released(), layout);
    shards.add(1);
    let device = device_of(&shards, 1);
    upgrade(&mut shards.gateways[0], Role::Active);
    let [hub, member] = [&shards[0], &shards[1]];
    succeeds(hub, &format!("groups add north {device}"), "");
    put(hub, "ORDERS%/north", "start", "");
    assert_eq!(pull(member, &device, 1), ["start"]);

    // The confirmation of the previous message must not be the one that is refused.
    wait::until("an empty queue", TIMEOUT, || {
        (shards.report()["members"][1]["queued_at_hub"] == 0).then_some(())
    });
    shards.links.refuse(is_confirmation);
    put_expiring_order(hub, &device);
    assert_eq!(pull(member, &device, 1), ["first"]);
    wait_until_free(hub, "m:1");
    put(hub, "ORDERS%/north", "again", "--property order=1");
    wait_for_depth(hub, DEAD_LETTERS, 1);
    shards.links.refuse(|_| false);
    put(hub, "ORDERS%/north", "end", "");
    assert_eq!(pull(member, &device, 1), ["end"]);
    wait_for_keys(hub, &["m:1"]);
}

#[test]
fn retry_that_expires_on_its_way_does_not_free_the_key_of_one_that_has_arrived() {
    let (shards, far) = start_with_proxy("[devices]\nmessages_max = 1\n");
    let [hub, member] = [&shards[0], &shards[1]];
    let near = device_of(&shards, 0);
    succeeds(hub, &format!("groups add north {near} {far}"), "");
    for device in [&near, &far] {
        put(hub, &format!("ORDERS%{device}"), "filler", "");
    }
    succeeds(hub, "send /north ORDERS first --property order=1 --expiry 10s", "");
    wait_for_depth(hub, DEAD_LETTERS, 2);
    assert_eq!([pull(hub, &near, 1), pull(member, &far, 1)], [["filler"], ["filler"]]);
    shards.links.refuse(|frame| contains(frame, "first"));
    succeeds(hub, "dead-letters retry --all --yes", "");
    assert_eq!(pull(hub, &near, 1), ["first"]);

    // The message has a key and a count, and each retry has a count until it has failed.
    wait::until("the expiry", TIMEOUT, || (keys(hub, "deduplicate").len() == 3).then_some(()));
    shards.links.refuse(|_| false);
    put(hub, &format!("ORDERS%{far}"), "end", "");
    assert_eq!(pull(member, &far, 1), ["end"]);
    // This put follows the member's report of the expiry.
    assert_eq!(post_order(member, &far, "DEV.QUEUE.2", "end"), 201);
    wait_for_depth(hub, "DEV.QUEUE.2", 1);
    put(hub, "ORDERS%/north", "again", "--property order=1");
    put(hub, &format!("ORDERS%{near}"), "end", "");
    assert_eq!(pull(hub, &near, 1), ["end"]);
}
