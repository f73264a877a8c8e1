//! A member of a group gets each of the group's orders once, although it moves to a peer.

use std::time::{Duration, SystemTime};

use integration_tests::fault_proxy::{Fault, FaultProxy};
use integration_tests::peers::Peers;
use mq_wire::MsgId;

use super::gateways::{add_source, has_order, pull_after_abandonment, put_at};
use super::*;

/// Puts an order to the group, with its key and `suffix` as the text.
fn put_to_group(gateway: &Service, name: &str, order: &str, suffix: &str, options: &str) -> String {
    let put = format!("amqsput ORDERS%/north {name} --json --property order={order} {options}");
    put_text(gateway, name, &format!("{order}{suffix}"), &put)
}

pub(super) fn put_with(gateway: &Service, name: &str, to: &str, order: &str, options: &str) -> String {
    put_text(
        gateway,
        name,
        order,
        &format!("amqsput ORDERS%{to} {name} --json --property order={order} {options}"),
    )
}

/// Runs a put, waits until the gateway has taken its message, and returns the MsgId.
pub(super) fn put_text(gateway: &Service, name: &str, text: &str, put: &str) -> String {
    let output = assert_shell(gateway, &format!("printf {text} | gw {put}"), true, "");
    wait_for_depth(gateway, name, 0);
    serde_json::from_str::<serde_json::Value>(&output).unwrap()["message_id"].as_str().unwrap().to_owned()
}

/// Waits until a message to a group has no delivery record.
pub(super) fn wait_until_deleted(gateway: &Service, id: &str) {
    wait::until("the end of a record", TIMEOUT, || {
        (!run_tool(gateway, &["deliveries", "list"]).contains(id)).then_some(())
    });
}

pub(super) fn start_peers(deduplicate: &str) -> Peers {
    let peers = Peers::start_with(GATEWAY, &[REWRITE, deduplicate].concat());
    for (gateway, members) in peers.gateways.iter().zip(["DEV1 DEV2", "DEV3"]) {
        succeeds(gateway, &format!("devices add {members}"), "");
        succeeds(gateway, &format!("groups add north {members}"), "");
    }
    peers
}

#[test]
fn resend_reaches_only_the_members_that_have_not_had_it() {
    for deduplicate in [DEDUPLICATE, &DEDUPLICATE.replace("retention", "per=device retention")] {
        let mut peers = start_peers(deduplicate);
        let old = &peers.gateways[0];
        let first = put_to_group(old, "GATE1", "read", "", "");
        put_to_group(old, "GATE1", "waits", "", "");
        assert_eq!(pull(old, "DEV2", 2), ["read", "waits"]);
        assert_eq!(pull(old, "DEV1", 1), ["read"]);
        peers.move_device(0, "DEV1 --to GATE2").assert_success();
        peers.gateways[1].kill();
        peers.gateways[1].restart();

        let new = &peers.gateways[1];
        let resend = put_to_group(new, "GATE2", "read", "-again", "");
        put_to_group(new, "GATE2", "waits", "-again", "");
        put_to_group(new, "GATE2", "end", "", "");
        assert_eq!(pull(new, "DEV1", 2), ["waits", "end"]);
        assert_eq!(pull(new, "DEV3", 3), ["read-again", "waits-again", "end"]);
        let trace = run_tool(new, &["trace", &resend]);
        assert!(trace.contains("exit deduplicate") && trace.contains(&first), "{trace}");
        assert_eq!(new.problems(), "");
        let missing = run_tool(new, &["deliveries", "show", &resend, "--missing"]);
        assert!(!missing.contains("DEV1"), "{missing}");
    }
}

#[test]
fn key_moves_after_the_retention_time_of_delivery_records() {
    let peers = start_peers(&format!("{DEDUPLICATE}[devices]\ndelivery_record_seconds = 1\n"));
    let [old, new] = &peers.gateways;
    put_to_group(old, "GATE1", "1", "", "");
    let later = put_text(old, "GATE1", "later", "amqsput ORDERS%/north GATE1 --json");
    for device in ["DEV1", "DEV2"] {
        assert_eq!(pull(old, device, 2), ["1", "later"]);
    }
    wait_until_deleted(old, &later);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();

    for order in ["1", "end"] {
        put_to_group(new, "GATE2", order, "-again", "");
    }
    assert_eq!(pull(new, "DEV1", 1), ["end-again"]);
}

#[test]
fn keys_move_although_their_records_were_deleted_for_lack_of_memory() {
    let mut peers = start_peers(&format!("{DEDUPLICATE}[devices]\ndelivery_record_bytes_max = 65536\n"));
    let old = &mut peers.gateways[0];
    succeeds(old, "groups add pilot DEV2", "");
    put_to_group(old, "GATE1", "waves", "", "--property mqe_waves=pilot,100%");
    pull(old, "DEV2", 1);
    pull(old, "DEV1", 1);
    let cancelled = put_to_group(old, "GATE1", "cancelled", "", "");
    pull(old, "DEV2", 1);
    succeeds(old, &format!("deliveries cancel {cancelled} --yes"), "");
    let count = 100;
    for order in 0..count {
        put_to_group(old, "GATE1", &order.to_string(), "", "");
    }
    for device in ["DEV1", "DEV2"] {
        pull(old, device, count);
    }
    wait_until_deleted(old, &cancelled);
    old.kill();
    old.restart();
    peers.move_device(0, "DEV1 --to GATE2").assert_success();

    let [old, new] = &peers.gateways;
    for order in ["waves", "0", "1", "99", "cancelled"] {
        put_to_group(new, "GATE2", order, "-again", "");
    }
    assert_eq!(pull(new, "DEV1", 1), ["cancelled-again"]);
    assert_eq!([old.problems(), new.problems()], ["", ""]);
}

#[test]
fn move_waits_for_the_batch_with_a_resend_of_a_groups_order() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let link = FaultProxy::start(hq.mq()).unwrap();
    let mut peers = start_peers(DEDUPLICATE);
    add_source(&mut peers.gateways[0], &link);
    let [new, old] = &peers.gateways;
    put(&hq, "ORDERS%DEV3", "waits", "--property order=waits");
    wait_for_keys(new, &["m:waits"]);
    put_to_group(old, "GATE2", "order", "", "");
    assert_eq!(pull(old, "DEV3", 1), ["order"]);

    link.arm(Fault::HoldCommit(1), None);
    put(&hq, "ORDERS%DEV3", "resend", "--property order=order");
    let commit = link.wait_for_held(TIMEOUT);
    peers.move_device(1, "DEV3 --to GATE1 --wait 0");
    wait::until("the refusal", TIMEOUT, || {
        run_tool(old, &["devices", "show", "DEV3"])
            .contains("until a source has completed its batch")
            .then_some(())
    });
    commit.release();
    put(&hq, "ORDERS%DEV3", "end", "");
    wait::until("the end of the move", TIMEOUT, || {
        run_tool(old, &["devices", "list", "--state", "moved"]).contains("DEV3").then_some(())
    });
    assert_eq!(pull(new, "DEV3", 2), ["waits", "end"]);
}

#[test]
fn keys_from_a_former_peer_apply_in_a_sharded_gateway() {
    let mut peers = start_peers(DEDUPLICATE);
    let old = &peers.gateways[0];
    put_to_group(old, "GATE1", "group", "", "");
    put(old, "ORDERS%DEV1", "direct", "--property order=direct");
    assert_eq!(pull(old, "DEV1", 2), ["group", "direct"]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();

    let hub = &mut peers.gateways[1];
    hub.stop();
    integration_tests::peers::replace_peers_with_sharding(hub);
    hub.restart();

    for order in ["group", "direct", "end"] {
        put_to_group(hub, "GATE2", order, "-again", "");
    }
    assert_eq!(pull(hub, "DEV3", 3), ["group-again", "direct-again", "end-again"]);
    assert_eq!(pull(hub, "DEV1", 1), ["end-again"]);
}

#[test]
fn member_whose_copy_has_expired_gets_the_order_at_its_new_gateway() {
    let peers = start_peers(DEDUPLICATE);
    let [old, new] = &peers.gateways;
    let mut properties = Properties::default();
    properties.set("order", "1".into()).unwrap();
    let mut md = Mqmd { expiry: 10, ..mq::persistent() };
    let (description, data) = prepend_properties(&properties, DataDescription::from_md(&md), &"1".into());
    description.apply_to(&mut md);
    app(old).put_md("ORDERS%/north", "GATE1", md, data).unwrap();
    old.wait_until_transferred();
    let expired = SystemTime::now() + Duration::from_millis(1_200);
    wait::until("the expiry", TIMEOUT, || (SystemTime::now() > expired).then_some(()));
    peers.move_device(0, "DEV1 --to GATE2").assert_success();

    for order in ["1", "end"] {
        put_to_group(new, "GATE2", order, "-again", "");
    }
    assert_eq!(pull(new, "DEV1", 1), ["1-again"]);
}

#[test]
fn member_that_had_no_copy_gets_the_order_at_its_new_gateway() {
    let peers = start_peers(DEDUPLICATE);
    let [old, new] = &peers.gateways;
    succeeds(old, "groups add pilot DEV2", "");
    put_to_group(old, "GATE1", "scheduled", "", IN_AN_HOUR);
    put_to_group(old, "GATE1", "waves", "", "--property mqe_waves=pilot,100%");
    // The next wave waits until the pilot has confirmed its copy.
    assert_eq!(http::call(old, "GET /v1/devices/DEV2/messages/next?wait=30", &[], "").body, "waves");
    peers.move_device(0, "DEV1 --to GATE2").assert_success();

    for order in ["scheduled", "waves"] {
        put_to_group(new, "GATE2", order, "-again", "");
    }
    assert_eq!(pull(new, "DEV1", 2), ["scheduled-again", "waves-again"]);
}

#[test]
fn members_key_follows_further_moves_and_can_be_removed() {
    let peers = start_peers(DEDUPLICATE);
    let [one, two] = &peers.gateways;
    for order in ["1", "2"] {
        put_to_group(one, "GATE1", order, "", "");
    }
    assert_eq!(pull(one, "DEV1", 2), ["1", "2"]);
    for (from, to) in [(0, "GATE2"), (1, "GATE1"), (0, "GATE2")] {
        peers.move_device(from, &format!("DEV1 --to {to}")).assert_success();
    }
    let key = keys(two, "deduplicate").into_iter().find(|key| key.ends_with(":m:2")).unwrap();
    succeeds(two, &format!("exits state clear deduplicate '{key}' --yes"), "");
    for order in ["1", "2"] {
        put_to_group(two, "GATE2", order, "-again", "");
    }
    assert_eq!(pull(two, "DEV1", 1), ["2-again"]);
    assert_eq!([one.problems(), two.problems()], ["", ""]);
}

#[test]
fn key_moves_from_a_wave_and_from_a_non_persistent_copy() {
    let peers = start_peers(DEDUPLICATE);
    let [old, new] = &peers.gateways;
    put_to_group(old, "GATE1", "waves", "", "--property mqe_waves=100%");
    assert_eq!(pull(old, "DEV1", 1), ["waves"]);
    old.mqsc("ALTER QLOCAL(GATE1) DEFPSIST(NO)");
    put_to_group(old, "GATE1", "waits", "", "");
    assert_eq!(pull(old, "DEV2", 2), ["waves", "waits"]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();

    for order in ["waves", "waits", "end"] {
        put_to_group(new, "GATE2", order, "-again", "");
    }
    assert_eq!(pull(new, "DEV1", 2), ["waits", "end-again"]);
}

#[test]
fn member_whose_copy_was_dropped_or_for_another_group_gets_the_order() {
    let peers = start_peers(DEDUPLICATE);
    let [old, new] = &peers.gateways;
    let cancelled = put_to_group(old, "GATE1", "cancelled", "", "");
    assert_eq!(pull(old, "DEV2", 1), ["cancelled"]);
    succeeds(old, &format!("deliveries cancel {cancelled} --yes"), "");
    succeeds(old, "groups add south DEV2", "");
    for group in ["north", "south"] {
        let mut properties = Properties::default();
        properties.set("order", group.into()).unwrap();
        let mut md = Mqmd { msg_id: MsgId([7; 24]), ..mq::persistent() };
        let (description, data) =
            prepend_properties(&properties, DataDescription::from_md(&md), &group.into());
        description.apply_to(&mut md);
        app(old).put_md(&format!("ORDERS%/{group}"), "GATE1", md, data).unwrap();
    }
    pull(old, "DEV2", 2);
    pull(old, "DEV1", 1);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();

    for order in ["cancelled", "south", "end"] {
        put_to_group(new, "GATE2", order, "", "");
    }
    assert_eq!(pull(new, "DEV1", 2), ["cancelled", "south"]);
}

#[test]
fn operator_can_send_a_moved_member_the_current_message_again() {
    let peers = start_peers(DEDUPLICATE);
    let [old, new] = &peers.gateways;
    for (gateway, name) in [(old, "GATE1"), (new, "GATE2")] {
        put_to_group(gateway, name, "list", "", "--property mqe_replace=list --property mqe_retain=true");
    }
    assert_eq!([pull(old, "DEV1", 1), pull(new, "DEV3", 1)], [["list"], ["list"]]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    succeeds(new, "deliveries resend DEV1", "");
    assert_eq!(pull(new, "DEV1", 1), ["list"]);
}

#[test]
fn resend_is_found_whichever_address_it_has_and_whoever_else_uses_its_key() {
    let peers = start_peers(DEDUPLICATE);
    let [old, new] = &peers.gateways;
    put_to_group(old, "GATE1", "group", "", "");
    put_at(old, "GATE1", "DEV1", &["direct", "used"]);
    put_at(new, "GATE2", "DEV3", &["used"]);
    assert_eq!(pull(old, "DEV1", 3), ["group", "direct", "used"]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    succeeds(new, "exits state clear deduplicate m:used --yes", "");

    put_at(new, "GATE2", "DEV1", &["group"]);
    put_to_group(new, "GATE2", "direct", "", "");
    put_at(new, "GATE2", "DEV1", &["used"]);
    put_to_group(new, "GATE2", "end", "", "");
    assert_eq!(pull(new, "DEV1", 1), ["end"]);
    assert_eq!(pull(new, "DEV3", 3), ["used", "direct", "end"]);
}

#[test]
fn forwarded_resend_is_found_although_its_key_is_in_use_at_the_new_gateway() {
    let peers = start_peers(DEDUPLICATE);
    let [old, new] = &peers.gateways;
    put_at(new, "GATE2", "DEV3", &["waits"]);
    put_at(old, "GATE1", "DEV1", &["waits"]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    put_to_group(new, "GATE2", "group", "", "");
    assert_eq!(pull(new, "DEV1", 2), ["waits", "group"]);

    put_at(old, "GATE1", "DEV1", &["waits", "group", "end"]);
    assert_eq!(pull(new, "DEV1", 1), ["end"]);
}

#[test]
fn waves_draw_only_the_members_that_need_the_order() {
    let peers = Peers::start_with(GATEWAY, &[REWRITE, DEDUPLICATE].concat());
    let [old, new] = &peers.gateways;
    let moved = Vec::from_iter((1..=9).map(|number| format!("DEV.M{number}"))).join(" ");
    succeeds(old, &format!("devices add {moved}"), "");
    succeeds(old, &format!("groups add north {moved}"), "");
    let orders = ["a", "b", "c"];
    for order in orders.iter().chain(&["needless"]) {
        put_to_group(old, "GATE1", order, "", "");
    }
    peers.move_device(0, "DEV.M* --to GATE2").assert_success();

    succeeds(new, "groups add pilot DEV.M1", "");
    let needless = put_to_group(new, "GATE2", "needless", "", "--property mqe_waves=pilot,50%,100%");
    wait::until("the end of the rollout", TIMEOUT, || {
        let shown = run_tool(new, &["deliveries", "show", &needless, "--json"]);
        let shown: serde_json::Value = serde_json::from_str(&shown).ok()?;
        (shown["rollout"]["state"] == "completed").then_some(())
    });

    succeeds(new, "devices add DEV3", "");
    succeeds(new, "groups add north DEV3", "");
    for order in orders {
        put_to_group(new, "GATE2", order, "", "--property mqe_waves=1%,100%");
        assert_eq!(pull(new, "DEV3", 1), [order]);
    }
    assert_eq!(new.problems(), "");
}

#[test]
fn member_that_was_added_before_its_move_gets_each_order_once() {
    let peers = start_peers(DEDUPLICATE);
    let [old, new] = &peers.gateways;
    succeeds(new, "devices add DEV1", "");
    succeeds(new, "groups add north DEV1", "");
    let send = |gateway, name, order: &str, is_for_group| match is_for_group {
        true => drop(put_to_group(gateway, name, order, "", "")),
        false => put_at(gateway, name, "DEV1", &[order]),
    };
    let addresses = [(true, true), (true, false), (false, true)];
    // A key of this length is a digest in the form that counts for one device.
    let padding = "x".repeat(28);
    let mut waiting = Vec::new();
    for stage in ["read", "waits"] {
        for (number, (is_first_for_group, is_resend_for_group)) in addresses.into_iter().enumerate() {
            let order = format!("{stage}{number}{padding}");
            send(old, "GATE1", &order, is_first_for_group);
            send(new, "GATE2", &order, is_resend_for_group);
            match stage {
                "read" => assert_eq!(pull(old, "DEV1", 1), [order]),
                _ => waiting.push(order),
            }
        }
    }
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    put_at(new, "GATE2", "DEV1", &["end"]);
    let mut orders = pull(new, "DEV1", 3);
    orders.sort();
    assert_eq!(orders, waiting);

    fails(new, "dead-letters retry --all --yes --skip-exits", "0 dead letters queued");
    put_at(new, "GATE2", "DEV1", &["last"]);
    assert_eq!(pull(new, "DEV1", 2), ["end", "last"]);
    assert_eq!(
        pull(new, "DEV3", 4),
        ["read0", "read2", "waits0", "waits2"].map(|order| format!("{order}{padding}"))
    );
}

/// Starts peers that both have DEV1 in their group.
pub(super) fn start_with_member_at_both() -> Peers {
    let peers = start_peers(DEDUPLICATE);
    succeeds(&peers.gateways[1], "devices add DEV1", "");
    succeeds(&peers.gateways[1], "groups add north DEV1", "");
    peers
}

#[test]
fn resend_ahead_of_its_device_replaces_no_version_that_moves() {
    let peers = start_with_member_at_both();
    let [old, new] = &peers.gateways;
    let routes = [("DEV1", "DEV1"), ("/north", "/north"), ("/north", "DEV1"), ("DEV1", "/north")];
    let mut expected = Vec::new();
    for stage in ["read", "waits"] {
        for (number, (first, _)) in routes.into_iter().enumerate() {
            let order = format!("{stage}{number}");
            put_with(old, "GATE1", first, &order, &format!("--property mqe_replace={order}"));
            if stage == "read" {
                assert_eq!(pull(old, "DEV1", 1), [order]);
            } else {
                expected.push(order);
            }
        }
    }
    for (number, (first, resend)) in routes.into_iter().enumerate() {
        let newer = format!("newer{number}");
        put_with(old, "GATE1", first, &newer, &format!("--property mqe_replace=read{number}"));
        expected.push(newer);
        for order in [format!("read{number}"), format!("waits{number}")] {
            put_with(new, "GATE2", resend, &order, &format!("--property mqe_replace={order}"));
        }
    }

    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    put_at(new, "GATE2", "DEV1", &["end"]);
    let mut orders = pull(new, "DEV1", expected.len());
    orders.sort();
    expected.sort();
    assert_eq!(orders, expected);
    assert_eq!(pull(new, "DEV1", 1), ["end"]);
}

#[test]
fn resend_that_is_scheduled_or_current_before_the_move_is_neither_sent_nor_a_failure() {
    let peers = start_with_member_at_both();
    let [old, new] = &peers.gateways;
    let current = "--property mqe_replace=list --property mqe_retain=true";
    put_with(old, "GATE1", "/north", "list", current);
    put_with(old, "GATE1", "/north", "timed", "");
    assert_eq!(pull(old, "DEV1", 2), ["list", "timed"]);
    let list = put_with(new, "GATE2", "/north", "list", current);
    let due = SystemTime::now() + std::time::Duration::from_secs(3);
    let due_ms = due.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis();
    put_with(new, "GATE2", "DEV1", "timed", &format!("--property mqe_not_before={due_ms}"));

    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    wait_for_depth(new, DEAD_LETTERS, 1);
    put_at(new, "GATE2", "DEV1", &["end"]);
    assert_eq!(pull(new, "DEV1", 1), ["end"]);
    crate::rollouts::wait_for_report(new, &list, "/copies", 1);
    assert!(!new.problems().contains("DEV1"), "{}", new.problems());
}

#[test]
fn abandoned_move_does_not_bring_back_the_copy_of_a_resend() {
    let peers = start_with_member_at_both();
    let [old, new] = &peers.gateways;
    let replace = "--property mqe_replace=list";
    put_with(old, "GATE1", "/north", "read", replace);
    assert_eq!(pull(old, "DEV1", 1), ["read"]);
    put_with(old, "GATE1", "DEV1", "waits", replace);
    put_with(new, "GATE2", "/north", "read", replace);
    put_with(new, "GATE2", "/north", "other", "");

    peers.proxy.refuse(has_order);
    peers.move_device(0, "DEV1 --to GATE2 --wait 0");
    wait::until("the batch", TIMEOUT, || peers.proxy.has_refused().then_some(()));
    peers.move_device(0, "DEV1 --abandon --wait 0");
    peers.proxy.refuse(|_| false);
    assert_eq!(pull_after_abandonment(old, 2), ["waits", "other"]);
}

#[test]
fn scheduled_order_that_has_outlived_its_key_is_no_resend() {
    let peers = start_peers(&DEDUPLICATE.replace("retention=1h", "retention=3s"));
    let [old, new] = &peers.gateways;
    let due = SystemTime::now() + std::time::Duration::from_secs(6);
    let due_ms = due.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis();
    succeeds(new, "devices add DEV1", "");
    put_with(new, "GATE2", "DEV1", "1", &format!("--property mqe_not_before={due_ms}"));
    wait_for_keys(new, &[]);
    put_to_group(old, "GATE1", "1", "-other", "");
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    let mut orders = pull(new, "DEV1", 2);
    orders.sort();
    assert_eq!(orders, ["1", "1-other"]);
}
