//! A resend that is put ahead of its device does not cost the device the newer version that was put there too.

use integration_tests::peers::Peers;

use super::gateways::{has_order, is_end_of_move, pull_after_abandonment, put_at};
use super::moved_members::{put_text, put_with, start_peers, start_with_member_at_both};
use super::*;

const LIST: &str = "--property mqe_replace=list";
const LACKS_VERSION: &str = "device DEV1 may lack its latest version";

/// Starts peers with these settings for devices. DEV1 has had the order `old` at the first, and is listed at the second.
fn start_after_first_version(settings: &str) -> Peers {
    let peers = start_peers(&format!("{DEDUPLICATE}[devices]\n{settings}\n"));
    succeeds(&peers.gateways[1], "devices add DEV1", "");
    put_with(&peers.gateways[0], "GATE1", "DEV1", "old", LIST);
    assert_eq!(pull(&peers.gateways[0], "DEV1", 1), ["old"]);
    peers
}

/// Moves DEV1, and asserts all that it then gets.
#[track_caller]
fn expect_after_move(peers: &Peers, expected: &[&str]) {
    let new = &peers.gateways[1];
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    wait_for_spares(new);
    put_text(new, "GATE2", "end", "amqsput OTHER%DEV1 GATE2 --json");
    assert_eq!(pull(new, "DEV1", expected.len() + 1), [expected, &["end"]].concat());
}

/// Waits until the needed spares have been put again.
fn wait_for_spares(gateway: &Service) {
    wait::until("the spares", TIMEOUT, || (gateway.status()["area"]["owed"] == 0).then_some(()));
}

fn abandon_move(peers: &Peers) {
    peers.proxy.refuse(has_order);
    peers.move_device(0, "DEV1 --to GATE2 --wait 0");
    wait::until("the batch", TIMEOUT, || peers.proxy.has_refused().then_some(()));
    peers.move_device(0, "DEV1 --abandon --wait 0");
    peers.proxy.refuse(|_| false);
}

#[test]
fn device_gets_the_latest_version_that_is_no_resend() {
    let mut peers = start_with_member_at_both();
    let [old, new] = &peers.gateways;
    let routes = [
        ("DEV1", "DEV1", ""),
        ("/north", "/north", ""),
        ("/north", "DEV1", ""),
        ("DEV1", "/north", ""),
        ("DEV1", "/north", "--property mqe_retain=true"),
    ];
    for (number, (newer_to, resend_to, options)) in routes.into_iter().enumerate() {
        let key = format!("--property mqe_replace=list{number}");
        let firsts = [format!("a{number}"), format!("b{number}")];
        for order in &firsts {
            put_with(old, "GATE1", resend_to, order, &key);
            assert_eq!(pull(old, "DEV1", 1), [order.as_str()]);
        }
        for order in [format!("outdated{number}"), format!("latest{number}")] {
            put_with(new, "GATE2", newer_to, &order, &key);
        }
        for order in &firsts {
            put_with(new, "GATE2", resend_to, order, &format!("{key} {options}"));
        }
    }
    peers.gateways[1].kill();
    peers.gateways[1].restart();

    expect_after_move(&peers, &["latest0", "latest1", "latest2", "latest3", "latest4"]);
    assert!(!peers.gateways[1].problems().contains(LACKS_VERSION));
}

#[test]
fn version_survives_a_resend_that_is_cancelled_but_not_a_new_one() {
    for (order, expected) in [("old", &["latest"][..]), ("new", &[])] {
        let peers = start_after_first_version("newest_only = ['ORDERS']");
        let new = &peers.gateways[1];
        put_with(new, "GATE2", "DEV1", "latest", "");
        let cancelled = put_with(new, "GATE2", "DEV1", order, "");
        succeeds(new, &format!("deliveries cancel {cancelled} --yes"), "");
        expect_after_move(&peers, expected);
    }
}

#[test]
fn cancelled_version_does_not_return() {
    let peers = start_after_first_version("");
    let new = &peers.gateways[1];
    put_with(new, "GATE2", "DEV1", "good", LIST);
    let bad = put_with(new, "GATE2", "DEV1", "bad", LIST);
    put_with(new, "GATE2", "DEV1", "old", LIST);
    succeeds(new, &format!("deliveries cancel {bad} --yes"), "");
    expect_after_move(&peers, &["good"]);
}

#[test]
fn first_message_that_waits_or_is_in_doubt_arrives_without_its_resend() {
    for (is_in_doubt, options) in [(false, ""), (true, ""), (false, LIST), (true, LIST)] {
        let peers = start_with_member_at_both();
        let [old, new] = &peers.gateways;
        put_with(old, "GATE1", "DEV1", "old", options);
        if is_in_doubt {
            assert_eq!(http::call(old, "GET /v1/devices/DEV1/messages/next?wait=30", &[], "").body, "old");
        }
        for order in ["latest", "old"] {
            put_with(new, "GATE2", "DEV1", order, options);
        }
        expect_after_move(&peers, if options == LIST { &["latest"] } else { &["old", "latest"] });
    }
}

#[test]
fn adopted_device_gets_no_resend_of_a_message_that_has_arrived() {
    let peers = start_with_member_at_both();
    let [old, new] = &peers.gateways;
    put_at(old, "GATE1", "DEV1", &["waits"]);
    put_at(new, "GATE2", "DEV1", &["waits", "end"]);
    peers.proxy.refuse(is_end_of_move);
    peers.move_device(0, "DEV1 --to GATE2 --wait 0");
    wait::until("END", TIMEOUT, || peers.proxy.has_refused().then_some(()));
    peers.move_device(1, "DEV1 --adopt").assert_success();
    succeeds(new, "devices enable DEV1", "");
    assert_eq!(pull(new, "DEV1", 2), ["waits", "end"]);
}

#[test]
fn version_follows_a_device_whose_move_is_abandoned() {
    let peers = start_after_first_version("");
    let [old, new] = &peers.gateways;
    for order in ["latest", "old"] {
        put_with(new, "GATE2", "DEV1", order, LIST);
    }
    put_at(old, "GATE1", "DEV1", &["waits"]);
    abandon_move(&peers);
    assert_eq!(pull_after_abandonment(old, 2), ["waits", "latest"]);
}

#[test]
fn version_does_not_return_without_a_resend() {
    for is_abandoned in [false, true] {
        let peers = start_after_first_version(if is_abandoned { "" } else { "delivery_record_seconds = 1" });
        let [old, new] = &peers.gateways;
        let ids = ["bad", "worse"].map(|order| put_with(new, "GATE2", "DEV1", order, LIST));
        succeeds(new, &format!("deliveries cancel {} --yes", ids[1]), "");
        put_at(old, "GATE1", "DEV1", &["waits"]);
        if !is_abandoned {
            wait::until("the end of the records", TIMEOUT, || {
                (!run_tool(new, &["deliveries", "list"]).contains("DEV1")).then_some(())
            });
            expect_after_move(&peers, &["waits"]);
            continue;
        }
        abandon_move(&peers);
        assert_eq!(pull_after_abandonment(old, 1), ["waits"]);
        wait_for_spares(new);
        put_at(new, "GATE2", "DEV1", &["end"]);
        assert_eq!(pull(old, "DEV1", 1), ["end"]);
    }
}

#[test]
fn purge_deletes_the_spares() {
    let peers = start_after_first_version("");
    for order in ["latest", "old"] {
        put_with(&peers.gateways[1], "GATE2", "DEV1", order, LIST);
    }
    succeeds(&peers.gateways[1], "devices purge DEV1 --yes", "");
    expect_after_move(&peers, &[]);
}

#[test]
fn spares_are_invisible_to_a_device_that_connects_instead_of_arriving() {
    let mut peers = start_peers(&format!("{DEDUPLICATE}[devices]\nmessages_max = 2\n"));
    let new = &mut peers.gateways[1];
    let ids = ["1", "2", "3"].map(|order| put_with(new, "GATE2", "DEV3", order, LIST));
    put_at(new, "GATE2", "DEV3", &["end"]);
    new.kill();
    new.restart();
    crate::rollouts::wait_for_report(new, &ids[0], "/counts/replaced", 1);
    assert_eq!(new.depth(DEAD_LETTERS), 0);
    assert_eq!(pull(new, "DEV3", 2), ["3", "end"]);
    assert_eq!(new.problems(), "");
}

#[test]
fn status_names_a_device_whose_version_could_not_be_kept() {
    let mut peers = start_after_first_version("total_bytes_max = 4_000_000\nmessage_bytes_max = 1_000_000");
    let new = &mut peers.gateways[1];
    let send = format!(
        "head -c 500000 /dev/zero > long; gw send DEV1 ORDERS --file long --property order=long {LIST}"
    );
    assert_shell(new, &send, true, "");
    put_with(&peers.gateways[0], "GATE1", "DEV1", "waits", "");
    for order in ["old", "waits"] {
        put_with(&peers.gateways[1], "GATE2", "DEV1", order, LIST);
    }
    peers.gateways[1].kill();
    peers.gateways[1].restart();
    expect_after_move(&peers, &["waits"]);
    assert!(peers.gateways[1].problems().contains(LACKS_VERSION));
}
