//! A message that has arrived is not repeated, although it expires before its sender learns of that.

use std::time::{Duration, SystemTime};

use integration_tests::fault_proxy::HeldSegment;
use integration_tests::fault_proxy::{Fault, FaultProxy};
use integration_tests::remote;

use super::*;

const KEEP: &str = "keep_discarded = 'DEV.QUEUE.3'\n";

pub(super) fn contains(frame: &[u8], text: &str) -> bool {
    frame.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Selects the frames that tell the sender of an entry about its outcome.
pub(super) fn is_confirmation(frame: &[u8]) -> bool {
    contains(frame, "\"applied\":[[")
}

/// Starts a hub and a member whose links pass through a proxy, and returns them with a device of the member.
pub(super) fn start_with_proxy(settings: &str) -> (Shards, String) {
    let config = [settings, REWRITE, DEDUPLICATE, KEEP].concat();
    let layout = Layout { members: 1, config: &config, has_link_proxy: true, ..Layout::default() };
    let shards = Shards::start(GATEWAY, layout);
    shards.add(1);
    let device = device_of(&shards, 1);
    (shards, device)
}

pub(super) fn put_expiring_order(hub: &Service, device: &str) {
    let mut properties = Properties::default();
    properties.set("order", "1".into()).unwrap();
    let mut md = Mqmd { expiry: 30, ..mq::persistent() };
    let (description, data) = prepend_properties(&properties, DataDescription::from_md(&md), &"first".into());
    description.apply_to(&mut md);
    app(hub).put_md(&format!("ORDERS%{device}"), "GATE1", md, data).unwrap();
}

pub(super) fn post_expiring(gateway: &Service, device: &str, order: &str) {
    let headers = [&*format!("Mq-Properties: order={order}"), "Mq-Expiry: 3"];
    let request = format!("POST /v1/devices/{device}/queues/DEV.QUEUE.1");
    assert_eq!(http::call(gateway, &request, &headers, order).status, 201);
}

/// Asserts that the next messages on a queue end with these texts.
#[track_caller]
pub(super) fn expect_puts(queue_manager: &Service, queue: &str, expected: &[&str]) {
    wait_for_depth(queue_manager, queue, expected.len() as u64);
    let messages = app(queue_manager).drain(queue);
    assert_eq!(messages.len(), expected.len());
    for (message, text) in messages.iter().zip(expected) {
        assert!(message.data.ends_with(text.as_bytes()), "{:?} is not {text}", message.data);
    }
}

/// Asserts that one resend was discarded and kept, without a problem.
#[track_caller]
fn assert_discarded_once(gateway: &Service, keeper: &Service) {
    wait_for_depth(keeper, "DEV.QUEUE.3", 1);
    assert_eq!(gateway.status()["exits"][1]["discarded"], 1);
    wait::until("a healthy status", TIMEOUT, || gateway.problems().is_empty().then_some(()));
}

#[test]
fn order_that_a_member_has_stored_arrives_once() {
    for (is_resent_early, options) in
        [(false, ""), (true, ""), (true, "--property mqe_summary=true --reply-to DEV.QUEUE.2")]
    {
        let (mut shards, device) = start_with_proxy("");
        let address = format!("ORDERS%{device}");
        let resend = |hub: &Service| put(hub, &address, "again", &format!("--property order=1 {options}"));
        shards.links.refuse(is_confirmation);
        put_expiring_order(&shards[0], &device);
        assert_eq!(pull(&shards[1], &device, 1), ["first"]);
        wait_for_keys(&shards[0], &[]);
        if is_resent_early {
            resend(&shards[0]);
            wait_for_keys(&shards[0], &["m:1"]);
            shards[0].kill();
            shards[0].restart();
        }

        shards.links.refuse(|_| false);
        let [hub, member] = [&shards[0], &shards[1]];
        if !is_resent_early {
            wait_for_keys(hub, &["m:1"]);
            resend(hub);
        }
        put(hub, &address, "end", "");
        assert_eq!(pull(member, &device, 1), ["end"]);
        assert_discarded_once(hub, hub);
    }
}

#[test]
fn resend_arrives_only_if_the_first_order_has_left_the_park_area() {
    for is_added_in_time in [false, true] {
        let (shards, device) = start_with_proxy(LISTED);
        let [hub, member] = [&shards[0], &shards[1]];
        let add = || succeeds(member, &format!("devices add {device}"), "");
        succeeds(hub, &format!("devices remove {device} --yes"), "");
        shards.links.refuse(|frame| is_confirmation(frame) || contains(frame, "\"change\""));
        put_expiring_order(hub, &device);
        wait::until("the parked order", TIMEOUT, || shards.links.has_refused().then_some(()));
        if is_added_in_time {
            add();
            assert_eq!(pull(member, &device, 1), ["first"]);
        }
        wait_for_keys(hub, &[]);
        put(hub, &format!("ORDERS%{device}"), "again", "--property order=1");
        put(hub, &format!("ORDERS%{device}"), "end", "");
        hub.wait_until_transferred();
        if !is_added_in_time {
            add();
        }

        shards.links.refuse(|_| false);
        assert_eq!(pull(member, &device, 1), [if is_added_in_time { "end" } else { "again" }]);
    }
}

#[test]
fn order_for_a_group_arrives_once_whether_or_not_the_first_has_reached_its_member() {
    let retained = "--property mqe_retain=true --property mqe_replace=list";
    let waves = "--property mqe_waves=50%,100%";
    for (has_arrived, is_resent_early, options) in
        [(true, true, ""), (true, true, retained), (true, true, waves), (false, true, ""), (false, false, "")]
    {
        let (shards, device) = start_with_proxy("");
        let [hub, member] = [&shards[0], &shards[1]];
        let resend = || put(hub, "ORDERS%/north", "again", &format!("--property order=1 {options}"));
        succeeds(hub, &format!("groups add north {device}"), "");
        shards.links.refuse(if has_arrived { is_confirmation } else { |frame| contains(frame, "first") });
        put_expiring_order(hub, "/north");
        if has_arrived {
            assert_eq!(pull(member, &device, 1), ["first"]);
        }
        hub.wait_until_transferred();
        wait_until_free(hub, "m:1");
        if is_resent_early {
            resend();
            hub.wait_until_transferred();
        }

        shards.links.refuse(|_| false);
        put(hub, "ORDERS%/north", "end", "");
        let expected: &[&str] = if !has_arrived && is_resent_early { &["again", "end"] } else { &["end"] };
        assert_eq!(pull(member, &device, expected.len()), expected);
        if !is_resent_early {
            resend();
            assert_eq!(pull(member, &device, 1), ["again"]);
        }
        wait::until("the end of any rollout", TIMEOUT, || {
            let listed = run_tool(hub, &["deliveries", "list"]);
            listed.lines().skip(1).all(|delivery| delivery.contains("finished")).then_some(())
        });
    }
}

#[test]
fn resend_to_a_group_reaches_only_the_device_that_has_missed_the_first() {
    let (shards, reader) = start_with_proxy("");
    let [hub, member] = [&shards[0], &shards[1]];
    let offline = second_device(&shards);
    succeeds(hub, &format!("groups add north {reader} {offline}"), "");
    shards.links.refuse(is_confirmation);
    put_expiring_order(hub, "/north");
    assert_eq!(pull(member, &reader, 1), ["first"]);
    wait_until_free(hub, "m:1");
    let soon = "--property mqe_not_before=$(($(date +%s) + 6))000";
    put(hub, "ORDERS%/north", "again", &format!("--property order=1 --property mqe_waves=100% {soon}"));

    shards.links.refuse(|_| false);
    wait::until("the member's own key", TIMEOUT, || (!keys(member, "deduplicate").is_empty()).then_some(()));
    shards.members("drain M1").assert_success();
    assert_eq!(pull(hub, &offline, 1), ["again"]);
    put(hub, "ORDERS%/north", "late", "--property order=1");
    hub.wait_until_transferred();
    succeeds(hub, "exits state clear deduplicate m:1 --yes", "");
    put(hub, "ORDERS%/north", "on purpose", "--property order=1");
    assert_eq!(pull(hub, &reader, 1), ["on purpose"]);
    succeeds(hub, "exits state clear deduplicate m:1 --yes", "");
    put(hub, &format!("ORDERS%{reader}"), "direct", "--property order=1");
    assert_eq!(pull(hub, &reader, 1), ["direct"]);
    assert_eq!(hub.depth(DEAD_LETTERS), 0);
}

#[test]
fn resend_to_a_group_leaves_out_the_device_that_has_had_a_direct_order() {
    for options in ["", "--property mqe_retain=true --property mqe_replace=list", "--property mqe_waves=100%"]
    {
        let (mut shards, reader) = start_with_proxy("");
        let other = second_device(&shards);
        succeeds(&shards[0], &format!("groups add north {reader} {other}"), "");
        shards.links.refuse(is_confirmation);
        put_expiring_order(&shards[0], &reader);
        assert_eq!(pull(&shards[1], &reader, 1), ["first"]);
        wait_until_free(&shards[0], "m:1");
        put(&shards[0], "ORDERS%/north", "again", &format!("--property order=1 {options}"));
        shards[0].wait_until_transferred();
        shards[0].kill();
        shards[0].restart();

        shards.links.refuse(|_| false);
        let [hub, member] = [&shards[0], &shards[1]];
        assert_eq!(pull(member, &other, 1), ["again"]);
        put(hub, "ORDERS%/north", "end", "");
        assert_eq!(pull(member, &reader, 1), ["end"]);
        wait::until("a healthy status", TIMEOUT, || hub.problems().is_empty().then_some(()));
    }
}

#[test]
fn refused_copy_of_a_resend_can_be_retried() {
    let (shards, reader) = start_with_proxy("");
    let [hub, member] = [&shards[0], &shards[1]];
    let other = second_device(&shards);
    succeeds(hub, &format!("groups add north {reader}"), "");
    succeeds(hub, &format!("groups add both {reader} {other}"), "");
    succeeds(hub, &format!("devices disable {other} --intake refuse"), "");
    shards.links.refuse(is_confirmation);
    put_expiring_order(hub, "/north");
    assert_eq!(pull(member, &reader, 1), ["first"]);
    wait_until_free(hub, "m:1");
    put(hub, "ORDERS%/both", "again", "--property order=1");
    hub.wait_until_transferred();

    shards.links.refuse(|_| false);
    wait_for_depth(hub, DEAD_LETTERS, 1);
    succeeds(hub, &format!("devices enable {other} && gw dead-letters retry --all --yes"), "");
    assert_eq!(pull(member, &other, 1), ["again"]);
    put(hub, "ORDERS%/both", "late", "--property order=1");
    put(hub, "ORDERS%/both", "end", "");
    assert_eq!([pull(member, &reader, 1), pull(member, &other, 1)], [["end"], ["end"]]);
}

#[test]
fn scheduled_resend_is_discarded_before_or_after_its_time() {
    for (delay_s, is_released) in [(3_600, false), (3, true)] {
        let (shards, device) = start_with_proxy("");
        let [hub, member] = [&shards[0], &shards[1]];
        shards.links.refuse(is_confirmation);
        put_expiring_order(hub, &device);
        assert_eq!(pull(member, &device, 1), ["first"]);
        wait_for_keys(hub, &[]);
        let time = format!("--property mqe_not_before=$(($(date +%s) + {delay_s}))000");
        let options = format!("--property order=1 {time} --property mqe_summary=true --reply-to DEV.QUEUE.2");
        let resend = put(hub, &format!("ORDERS%{device}"), "again", &options);
        let is_scheduled = || run_tool(hub, &["deliveries", "list"]).contains("scheduled");
        hub.wait_until_transferred();
        wait::until("the schedule", TIMEOUT, || (is_released || is_scheduled()).then_some(()));
        let due = SystemTime::now() + Duration::from_secs(if is_released { delay_s } else { 0 });
        wait::until("the release", TIMEOUT, || {
            (SystemTime::now() > due && is_scheduled() != is_released).then_some(())
        });

        shards.links.refuse(|_| false);
        assert_discarded_once(hub, hub);
        succeeds(hub, &format!("trace {resend}"), "key m:1");
        wait_for_depth(hub, "DEV.QUEUE.2", 1);
        let summary = app(hub).drain("DEV.QUEUE.2").remove(0);
        let summary: serde_json::Value = serde_json::from_slice(&summary.data).unwrap();
        assert_eq!(summary["missing"], serde_json::json!([{ "name": device, "state": "discarded" }]));
        assert_eq!(hub.depth(DEAD_LETTERS), 0);
    }
}

#[test]
fn members_key_for_a_removed_order_does_not_apply_to_a_later_one() {
    let (shards, device) = start_with_proxy("");
    let [hub, member] = [&shards[0], &shards[1]];
    succeeds(hub, &format!("groups add north {device}"), "");
    shards.links.refuse(is_confirmation);
    put_expiring_order(hub, "/north");
    assert_eq!(pull(member, &device, 1), ["first"]);
    wait_until_free(hub, "m:1");
    shards.links.refuse(|_| false);
    wait::until("the key", TIMEOUT, || keys(hub, "deduplicate").contains(&"m:1".to_owned()).then_some(()));
    succeeds(hub, "exits state clear deduplicate m:1 --yes", "");

    shards.links.refuse(|frame| contains(frame, "first"));
    put_expiring_order(hub, "/north");
    hub.wait_until_transferred();
    wait_until_free(hub, "m:1");
    put(hub, "ORDERS%/north", "again", "--property order=1");
    hub.wait_until_transferred();
    shards.links.refuse(|_| false);
    assert_eq!(pull(member, &device, 1), ["again"]);
}

#[test]
fn put_that_the_hub_has_applied_keeps_its_key_there() {
    let (shards, device) = start_with_proxy("");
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
    wait_for_depth(hub, "DEV.QUEUE.3", 2);
    assert_eq!(hub.depth("DEV.QUEUE.2"), 1);
    assert_eq!(hub.status()["exits"][1]["discarded"], 1);
}

#[test]
fn put_that_a_remote_queue_manager_may_have_committed_arrives_once() {
    for is_committed in [true, false] {
        let mut hq = remote::queue_manager(GATEWAY);
        hq.restart();
        let link = FaultProxy::start(hq.mq()).unwrap();
        let config = [REWRITE, DEDUPLICATE, KEEP].concat();
        let mut gateway = remote::gateway_at(GATEWAY, link.address(), "", &config).with_protocols();
        gateway.restart();
        assert_eq!(post_order(&gateway, "DEV1", "DEV.QUEUE.2", "start"), 201);
        wait_for_depth(&hq, "DEV.QUEUE.2", 1);
        wait::until("an empty outbox", TIMEOUT, || (gateway.source("outbox")["waiting"] == 0).then_some(()));

        link.arm(Fault::HoldCommit(1), None);
        post_expiring(&gateway, "DEV1", "1");
        let commit = link.wait_for_held(TIMEOUT);
        wait_for_keys(&gateway, &["d:start"]);
        for order in ["1", "end"] {
            assert_eq!(post_order(&gateway, "DEV1", "DEV.QUEUE.2", order), 201);
        }
        if is_committed {
            commit.forward_after_disconnect();
        } else {
            drop(commit);
        }

        let expected: &[&str] = if is_committed { &["start", "end"] } else { &["start", "1", "end"] };
        expect_puts(&hq, "DEV.QUEUE.2", expected);
        wait_for_keys(&gateway, &["d:1", "d:end", "d:start"]);
        if is_committed {
            assert_discarded_once(&gateway, &hq);
        }
    }
}

/// Starts a gateway whose queue DEV.QUEUE.1 is at another queue manager, behind a channel through a proxy.
fn start_with_channel(attributes: &str) -> (QueueManagerPair, FaultProxy) {
    let gateway = start(&[REWRITE, DEDUPLICATE, KEEP]);
    let mut pair = QueueManagerPair { one: gateway, two: linked::queue_manager(GATEWAY, "FAR") };
    pair.two.restart();
    let link = start_channel(&pair.one, &pair.two, attributes);
    (pair, link)
}

pub(super) fn start_channel(gateway: &Service, far: &Service, attributes: &str) -> FaultProxy {
    let link = FaultProxy::start(far.mq()).unwrap();
    QueueManagerPair::CHANNEL.define(gateway, gateway.mq(), far, link.address(), attributes);
    gateway.mqsc("DELETE QLOCAL(DEV.QUEUE.1)");
    gateway.mqsc("DEFINE QREMOTE(DEV.QUEUE.1) RNAME(DEV.QUEUE.1) RQMNAME(FAR)");
    QueueManagerPair::CHANNEL.start(gateway, far);
    QueueManagerPair::CHANNEL.wait_until(gateway, "RUNNING");
    link
}

/// Makes a put, and holds the confirmation of its batch.
pub(super) fn hold_confirmation(link: &FaultProxy, put: impl FnOnce()) -> HeldSegment {
    link.arm(Fault::HoldFromServer(1), None);
    put();
    link.wait_for_held(TIMEOUT)
}

/// Repeats the put with the key 1, and asserts that it does not arrive once the link has broken.
#[track_caller]
fn assert_resend_is_discarded(pair: &QueueManagerPair, confirmation: HeldSegment) {
    for order in ["1", "end"] {
        assert_eq!(post_order(&pair.one, "DEV1", "DEV.QUEUE.1", order), 201);
    }
    drop(confirmation);
    expect_puts(&pair.two, "DEV.QUEUE.1", &["end"]);
    assert_discarded_once(&pair.one, &pair.one);
}

#[test]
fn put_that_a_channel_has_in_doubt_arrives_once() {
    let (pair, link) = start_with_channel("");
    let confirmation = hold_confirmation(&link, || post_expiring(&pair.one, "DEV1", "1"));
    expect_puts(&pair.two, "DEV.QUEUE.1", &["1"]);
    wait_for_keys(&pair.one, &[]);
    assert_resend_is_discarded(&pair, confirmation);
}

#[test]
fn non_persistent_put_that_a_channel_has_in_doubt_keeps_its_key_through_a_restart() {
    let (mut pair, link) = start_with_channel("");
    let confirmation = hold_confirmation(&link, || publish_at_qos_0(&pair.one, "DEV1", "1"));
    expect_puts(&pair.two, "DEV.QUEUE.1", &["1"]);
    pair.one.kill();
    pair.one.restart();
    assert_resend_is_discarded(&pair, confirmation);
}

#[test]
fn resend_does_not_join_the_batch_in_which_its_first_put_has_expired() {
    let (pair, _link) = start_with_channel("BATCHINT(600000)");
    post_expiring(&pair.one, "DEV1", "1");
    wait_for_keys(&pair.one, &[]);
    assert_eq!(post_order(&pair.one, "DEV1", "DEV.QUEUE.1", "1"), 201);
    assert_discarded_once(&pair.one, &pair.one);
}
