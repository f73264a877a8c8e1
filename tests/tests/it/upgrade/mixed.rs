//! Upgrades a single gateway, a pair and a sharded one in the order of the guide. `MQE_RELEASED` names the program of
//! release 04cff139, which `.ci/soak` builds.

use integration_tests::ha::{Node, Nodes, Role};
use integration_tests::peers::Peers;
use integration_tests::postgres::Cluster;
use integration_tests::service::Service;
use integration_tests::shards::{Layout, Shards};
use integration_tests::wait;
use serde_json::json;

use crate::groups::{fails, succeeds};
use crate::rollouts::rollback::behind;
use crate::rollouts::versions::{CURRENT, put_at_peer, put_version, put_with_options_at_peer, received};
use crate::rollouts::{LISTED, TIMEOUT, add_shops, wait_for_report};
use crate::{GATEWAY, run_tool};

pub(crate) fn released() -> String {
    std::env::var("MQE_RELEASED").expect("MQE_RELEASED names the released program")
}

pub(crate) fn upgrade(node: &mut Node, role: Role) {
    node.stop().assert_success();
    node.set_program(GATEWAY);
    node.start();
    node.wait_until(role);
}

/// Gives SHOP1 a version, and returns its MsgId.
fn deliver(hub: &Service, owner: &Service, text: &str) -> String {
    let id = put_version(hub, "/all", text, CURRENT, 2);
    assert_eq!(received(owner, "SHOP1"), [text]);
    id
}

fn assert_rollback_works(hub: &Service, owner: &Service, current: &str) {
    wait::until("the newer node's report", TIMEOUT, || {
        let line = format!("gw deliveries rollback {current} --dry-run 2>&1 || true");
        (!crate::inputs::assert_shell(hub, &line, true, "").contains("older program")).then_some(())
    });
    let bad = deliver(hub, owner, "bad");
    assert_eq!(received(owner, "SHOP2"), ["bad"]);
    succeeds(hub, &format!("deliveries rollback {bad} --yes"), "to 2 devices");
    assert_eq!([received(owner, "SHOP1"), received(owner, "SHOP2")], [["mixed"], ["mixed"]]);
}

#[suite::released]
#[test]
fn upgrade_sends_nothing_and_lists_the_shops_that_are_behind() {
    let config = [LISTED, "messages_max = 1\nwhen_full = 'drop-oldest'\n"].concat();
    let mut gateway = Service::prepare(&released()).with_protocols().with_config(&config);
    gateway.restart();
    add_shops(&gateway, 3);
    let id = put_version(&gateway, "/all", "list", CURRENT, 3);
    assert_eq!(received(&gateway, "SHOP1"), ["list"]);
    succeeds(&gateway, "send SHOP2 NEWS --empty", "");
    wait_for_report(&gateway, &id, "/counts/discarded", 1);
    assert_eq!(received(&gateway, "SHOP2"), [""]);
    gateway.stop().assert_success();
    gateway.set_program(GATEWAY);
    gateway.restart();

    assert_eq!(behind(&gateway), json!([["SHOP2", null, id, "stopped"], ["SHOP3", null, id, "waiting"]]));
    assert_eq!(["SHOP1", "SHOP2", "SHOP3"].map(|shop| received(&gateway, shop).concat()), ["", "", "list"]);
    succeeds(&gateway, "devices show SHOP1", &format!("has {id}"));
    succeeds(&gateway, "deliveries resend SHOP2", "again");
    assert_eq!(received(&gateway, "SHOP2"), ["list"]);
}

#[suite::released]
#[test]
fn list_that_expires_after_the_upgrade_is_not_missed() {
    let mut gateway = Service::prepare(&released()).with_protocols().with_config(LISTED);
    gateway.restart();
    add_shops(&gateway, 2);
    let list = "send /all PRICES list --property mqe_replace=list --expiry 10s";
    succeeds(&gateway, &format!("{list} {CURRENT}"), "");
    wait::until("the copies", TIMEOUT, || (gateway.metric("mqe_messages_current") == 1.0).then_some(()));
    gateway.stop().assert_success();
    gateway.set_program(GATEWAY);
    gateway.restart();

    wait::until("the expiry", TIMEOUT, || (gateway.metric("mqe_messages_current") == 0.0).then_some(()));
    assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(&gateway, shop).concat()), ["", ""]);
    assert_eq!((behind(&gateway), gateway.problems()), (json!([]), String::new()));
}

#[suite::released]
#[test]
fn peers_compare_their_lists_once_both_are_upgraded() {
    let mut peers = Peers::start(String::leak(released()));
    add_shops(&peers.gateways[0], 3);
    succeeds(&peers.gateways[1], "devices add SHOP9", "");
    put_at_peer(&peers.gateways[0], "list", 3);
    put_at_peer(&peers.gateways[1], "list", 1);
    for (index, shop) in ["SHOP1", "SHOP2"].into_iter().enumerate() {
        let gateway = &mut peers.gateways[index];
        gateway.stop().assert_success();
        gateway.set_program(GATEWAY);
        gateway.restart();
        assert_eq!(received(&peers.gateways[0], shop), ["list"]);
        peers.move_device(0, &format!("{shop} --to GATE2")).assert_success();
    }

    let new = &peers.gateways[1];
    let has_list = |shop| behind(new).as_array().unwrap().iter().all(|it| it[0] != shop);
    wait::until("the comparison", TIMEOUT, || has_list("SHOP2").then_some(()));
    assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(new, shop).concat()), ["", ""]);
}

/// Starts two peers, of which the second runs the released program.
fn start_mixed_peers() -> Peers {
    let mut peers = Peers::start(String::leak(released()));
    peers.gateways[0].stop().assert_success();
    peers.gateways[0].set_program(GATEWAY);
    peers.gateways[0].restart();
    peers
}

#[suite::released]
#[test]
fn halt_names_an_older_peer_that_still_delivers_its_copies() {
    let peers = start_mixed_peers();
    let [newer, older] = &peers.gateways;
    add_shops(newer, 3);
    let options = "--property mqe_waves=100% --property mqe_result=true";
    let id = put_with_options_at_peer(newer, "PRICES", "list", options, 3);
    peers.move_device(0, "SHOP2 --to GATE2").assert_success();
    assert_eq!(received(newer, "SHOP1"), ["list"]);
    crate::http::call(newer, &format!("POST /v1/devices/SHOP1/results/{id}"), &[], "failed");
    newer.wait_until_problem(
        "GATE2 may still deliver the copies that have moved there (it needs a newer version",
    );

    succeeds(older, &format!("deliveries cancel {id} --yes"), "");
    assert_eq!(received(older, "SHOP2"), [""; 0]);
}

#[suite::released]
#[test]
fn stopped_shop_moves_to_an_older_peer_without_its_report() {
    let peers = start_mixed_peers();
    let [newer, older] = &peers.gateways;
    add_shops(newer, 3);
    put_at_peer(newer, "list", 3);
    crate::http::call(newer, "POST /v1/devices/SHOP2/stopped", &[], "incarnation 9");
    newer.wait_until_problem("the library has stopped");
    peers.move_device(0, "SHOP2 --to GATE2").assert_success();
    assert_eq!((received(older, "SHOP2").concat(), newer.problems()), ("list".to_owned(), String::new()));
}

#[suite::released]
#[test]
fn shops_move_to_and_from_an_older_peer_during_a_rollout() {
    let peers = start_mixed_peers();
    let [newer, older] = &peers.gateways;
    add_shops(newer, 3);
    succeeds(older, "devices add SHOP9", "");
    put_at_peer(newer, "list", 3);
    put_at_peer(older, "list", 1);
    let waves = "--property mqe_replace=list --property mqe_waves=pilot,100%";
    let rollout = put_with_options_at_peer(newer, "RULES", "rules", waves, 2);

    // The older peer ignores the rollout that the shop lacks.
    peers.move_device(0, "SHOP3 --to GATE2").assert_success();
    assert_eq!(received(older, "SHOP3"), ["list"]);
    assert!(!run_tool(older, &["deliveries", "list"]).contains(&rollout));

    // Its waiting copy has no checksum, but is recognized.
    peers.move_device(1, "SHOP9 --to GATE1").assert_success();
    assert_eq!(received(newer, "SHOP9"), ["list"]);
    assert!(behind(newer).as_array().unwrap().iter().all(|it| it[0] != "SHOP9"));
}

#[suite::released]
#[test]
fn pair_stores_nothing_that_its_older_node_would_misread() {
    let cluster = Cluster::start(0);
    let mut nodes = Nodes::start(&released(), &cluster, 2, LISTED);
    add_shops(&nodes[0], 2);
    deliver(&nodes[0], &nodes[0], "first");
    upgrade(&mut nodes[1], Role::Standby);
    nodes[1].ha(&["switch"]).assert_success();
    nodes[1].wait_until(Role::Active);
    nodes[0].wait_until(Role::Standby);
    assert!(nodes[1].ha(&["status"]).stdout.contains("node a runs an older program"));
    let mixed = deliver(&nodes[1], &nodes[1], "mixed");
    fails(&nodes[1], &format!("deliveries rollback {mixed} --yes"), "older program");

    nodes[1].kill();
    nodes[0].wait_until(Role::Active);
    assert_eq!(run_tool(&nodes[0], &["deliveries", "list", "--current"]).lines().count(), 2);
    assert_eq!(received(&nodes[0], "SHOP2"), ["mixed"]);
    nodes[1].start();
    nodes[1].wait_until(Role::Standby);
    nodes[1].ha(&["switch"]).assert_success();
    nodes[1].wait_until(Role::Active);
    succeeds(&nodes[1], "devices show SHOP2", &format!("has {mixed}"));
    assert_eq!(behind(&nodes[1]), json!([]));
    upgrade(&mut nodes[0], Role::Standby);
    assert_rollback_works(&nodes[1], &nodes[1], &mixed);
}

#[suite::released]
#[test]
fn hub_and_member_can_be_upgraded_in_either_order() {
    for order in [[0, 1], [1, 0]] {
        let mut shards =
            Shards::start(&released(), Layout { members: 1, config: LISTED, ..Layout::default() });
        shards.add(1);
        shards.members("drain GATE1").assert_success();
        add_shops(&shards[0], 2);
        deliver(&shards[0], &shards[1], "first");
        upgrade(&mut shards.gateways[order[0]], Role::Active);
        wait::until("the member", TIMEOUT, || {
            (shards.report()["members"][1]["responds"] == true).then_some(())
        });
        let mixed = deliver(&shards[0], &shards[1], "mixed");
        if order[0] == 0 {
            succeeds(&shards[0], "members list", "M1 has a node with version 0.1.14");
            fails(&shards[0], &format!("deliveries rollback {mixed} --yes"), "older program");
        }

        upgrade(&mut shards.gateways[order[1]], Role::Active);
        wait::until("the member", TIMEOUT, || {
            shards.report()["members"][1]["version"].is_string().then_some(())
        });
        assert_rollback_works(&shards[0], &shards[1], &mixed);
    }
}

#[suite::released]
#[test]
fn waiting_and_missed_lists_move_between_members_of_both_versions() {
    let mut shards = Shards::start(&released(), Layout { members: 2, config: LISTED, ..Layout::default() });
    shards.add(1);
    shards.members("drain GATE1").assert_success();
    add_shops(&shards[0], 2);
    let waiting = deliver(&shards[0], &shards[1], "first");
    upgrade(&mut shards.gateways[0], Role::Active);
    upgrade(&mut shards.gateways[2], Role::Active);
    shards.add(2);
    shards.members("drain M1").assert_success();
    assert_eq!(behind(&shards[0]), json!([["SHOP2", null, waiting, "waiting"]]));

    let ended = put_version(&shards[0], "/all", "second", "", 2);
    succeeds(&shards[0], &format!("deliveries cancel {ended} --yes"), "");
    shards[0].wait_until_problem(&format!("message {waiting} has not reached 1 device (SHOP2)"));
    shards.add(1);
    shards.members("drain M2").assert_success();
    put_version(&shards[0], "/all", "third", CURRENT, 2);
    assert_eq!(received(&shards[1], "SHOP2"), ["third"]);
}
