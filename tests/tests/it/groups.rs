//! Groups of devices: their commands, and messages to them in combination with the other features.

use std::fs;
use std::time::Duration;

use integration_tests::ha::{Nodes, Role};
use integration_tests::linked::app;
use integration_tests::mqtt::{Client, QoS};
use integration_tests::peers::Peers;
use integration_tests::postgres::Cluster;
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_wire::Reason;
use serde_json::Value;

use crate::inputs::assert_shell;
use crate::mqtt::dead_letters;
use crate::written_bytes::pull;
use crate::{GATEWAY, http, run_tool, upgrade};

pub(crate) const DEVICES: &str = "[devices]\nlisted = ['SHOPN1', 'SHOPN2', 'SHOPS1', 'VAN1']\n";
pub(crate) const NORTH: &str = "[[group]]\nname = 'north'\npattern = 'SHOPN*'\n";
pub(crate) const SHOPS: &str = "[[class]]\nname = 'shops'\npattern = 'SHOP*'\n";

pub(crate) fn start(config: &[&str]) -> Service {
    let mut gateway = Service::prepare(GATEWAY).with_protocols().with_config(&config.concat());
    gateway.restart();
    gateway
}

#[track_caller]
pub(crate) fn succeeds(gateway: &Service, command: &str, output: &str) {
    assert_shell(gateway, &format!("gw {command}"), true, output);
}

#[track_caller]
pub(crate) fn fails(gateway: &Service, command: &str, output: &str) {
    assert_shell(gateway, &format!("gw {command}"), false, output);
}

fn members(gateway: &Service, group: &str) -> Vec<String> {
    let members: Vec<Value> =
        serde_json::from_str(&run_tool(gateway, &["groups", "show", group, "--json"])).unwrap();
    members.iter().map(|member| member["name"].as_str().unwrap().to_owned()).collect()
}

/// Puts a message whose text is the name of its group.
fn send(queue_manager: &Service, group: &str) {
    app(queue_manager).put_one(&format!("PRICES%/{group}"), "GATE1", group.to_owned()).unwrap();
}

#[track_caller]
pub(crate) fn wait_for_copies(gateway: &Service, count: u64) {
    wait::until("the copies", Duration::from_secs(60), || {
        let area = &gateway.status()["area"];
        (area["messages"] == count && area["owed"] == 0).then_some(())
    });
}

#[test]
fn overlapping_groups_reach_every_protocol() {
    let mut gateway = start(&[DEVICES, NORTH, SHOPS]);
    succeeds(&gateway, "groups add pilot SHOPN1 SHOPS1", "2 devices added to the new group pilot");
    succeeds(&gateway, "groups add /north VAN1 SHOPN1", "2 devices added to group north");
    gateway.kill();
    gateway.restart();
    ["north", "pilot", "all", "shops"].iter().for_each(|group| send(&gateway, group));
    wait_for_copies(&gateway, 3 + 2 + 4 + 3);
    assert_eq!(pull(&gateway, "SHOPN1", 4), ["north", "pilot", "all", "shops"]);
    Client::connect_and_subscribe(&gateway, "SHOPS1", QoS::AtLeastOnce).expect_message("pilot");
    assert_eq!(http::call(&gateway, "GET /v1/devices/VAN1/messages/next", &[], "").body, "north");
    succeeds(&gateway, "devices show SHOPN1", "north, pilot");
    succeeds(&gateway, "groups list | tr -s ' '", "north group SHOPN* 3 2 0 any user");
    assert!(gateway.get("/metrics").1.contains("mqe_group_devices{group=\"north\"} 3\n"));
}

#[test]
fn inventory_is_read_without_editing() {
    let gateway = start(&[DEVICES, "[[group]]\nname = 'north-east'\npattern = 'VAN*'\n"]);
    let write = |name, text| fs::write(gateway.folder().join(name), text).unwrap();
    write("list.csv", "device_id,device_name,model\nt-1,Front,TX-300\nt-2,Back,TX-300\n");
    write("list.json", r#"[{"deviceId": "t-3", "name": "Yard", "model": "TX-300"}]"#);
    fails(&gateway, "devices add --file list.csv", "choose one with --name-column");
    for (file, heading) in [("list.csv", "device_id"), ("list.json", "deviceId")] {
        fails(&gateway, &format!("devices add --file {file} --name-column serial"), "`serial`");
        let options = format!("--file {file} --name-column {heading}");
        fails(&gateway, &format!("devices enrol {options} --token-column key"), "`key`");
        succeeds(&gateway, &format!("devices add {options}"), "");
        succeeds(&gateway, &format!("groups import {options} --group-column model"), "group TX_300");
    }
    assert_eq!(members(&gateway, "TX-300"), ["t_1", "t_2", "t_3"]);
    succeeds(&gateway, "devices pause --group TX-300", "3 devices paused");
    succeeds(&gateway, "send /north-east PRICES --empty", "at /north_east");
    assert_eq!(members(&gateway, "north_east"), ["VAN1"]);
}

#[test]
fn bad_changes_are_refused_whole() {
    let gateway = start(&[DEVICES, NORTH, SHOPS]);
    for (command, error) in [
        ("add north VAN1 VAN8 VAN9", "VAN9 is not known"),
        ("add shops VAN1", "is a class"),
        ("add all VAN1", "always has every device"),
        ("add North VAN1", "only in case from /north"),
        ("add north van1", "did you mean VAN1?"),
        ("add north+east VAN1", "a group name has"),
        ("remove north SHOPN1", "because it matches SHOPN*"),
        ("remove nroth VAN1", "north"),
        ("show south", "does not match any class or group"),
    ] {
        fails(&gateway, &format!("groups {command}"), error);
    }
    succeeds(
        &gateway,
        "groups add north SHOPN1 && gw groups remove north SHOPN1",
        "1 still in it by its pattern",
    );
    succeeds(&gateway, "groups add north VAN1 --dry-run", "1 device would be added");
    assert_eq!(members(&gateway, "north"), ["SHOPN1", "SHOPN2"]);
    send(&gateway, "south");
    assert_eq!(dead_letters(&gateway, 1), [(Reason::UNKNOWN_OBJECT_Q_MGR, "south".into())]);
}

#[test]
fn long_list_is_enrolled_with_its_groups() {
    let gateway = start(&[SHOPS]);
    let rows: String = (0..1_500).map(|at| format!("SHOP-{at},retail;r{},shops\n", at % 3)).collect();
    fs::write(gateway.folder().join("f"), format!("name,region,Group\n{rows}")).unwrap();
    fails(&gateway, "devices enrol --file f --out t --group-column group", "is a class");
    assert!(members(&gateway, "all").is_empty());
    succeeds(&gateway, "devices enrol --file f --out t --group-column region", "`group` is not used");
    assert_eq!(["retail", "r2"].map(|group| members(&gateway, group).len()), [1_500, 500]);

    fs::write(gateway.folder().join("g"), format!("name,region,Group\n{rows}VAN1\n")).unwrap();
    fails(&gateway, "groups remove retail --file g", "VAN1 is not known");
    assert_eq!(members(&gateway, "retail").len(), 1_500);
    succeeds(&gateway, "groups show r0 --json | gw groups remove retail --file -", "500 devices removed");
    send(&gateway, "retail");
    wait_for_copies(&gateway, 1_000);
    succeeds(&gateway, "groups import --file f --group-column region", "(500 already in it)");
    assert_eq!(members(&gateway, "retail").len(), 1_500);
}

#[test]
fn check_and_route_name_class_that_takes_members() {
    let gateway = start(&[DEVICES, &NORTH.replace("group", "class"), SHOPS]);
    let (check, warning) = (
        format!("check --config {}", gateway.config_file().display()),
        "class north takes the devices that match SHOPN* from class shops",
    );
    for command in [&check, "route PRICES%/shops GATE1", "groups list"] {
        succeeds(&gateway, command, warning);
    }
    for (config, error) in [
        ([SHOPS, &NORTH.replace("north", "shops")], "both named"),
        ([NORTH, NORTH], "two groups"),
        (["", &NORTH.replace("north", "all")], "always has every device"),
        (["", &NORTH.replace("north", "a b")], "a group name has"),
        (["", "[[group]]"], "needs a name"),
    ] {
        fs::write(gateway.config_file(), config.concat()).unwrap();
        fails(&gateway, &check, error);
    }
}

#[test]
fn senders_apply_to_local_and_remote_sources() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let config = [DEVICES, "group_senders = ['pricing']\n", SHOPS, NORTH, "senders = ['*']\n"].concat();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", &config);
    gateway.restart();
    succeeds(&gateway, "groups add pilot VAN1", "");
    for queue_manager in [&hq, &gateway] {
        ["all", "shops", "pilot", "north"].iter().for_each(|group| send(queue_manager, group));
        let refused = ["all", "shops", "pilot"].map(|text| (Reason::NOT_AUTHORIZED, text.into()));
        assert_eq!(dead_letters(queue_manager, 3), refused);
    }
    wait_for_copies(&gateway, 4);

    app(&hq).put_one("DEV.QUEUE.1", "", "").unwrap();
    let user = app(&hq).drain("DEV.QUEUE.1")[0].md.user_identifier;
    let config = fs::read_to_string(gateway.config_file()).unwrap();
    fs::write(gateway.config_file(), format!("{config}\n[[group]]\nname = 'all'\nsenders = ['{user}']"))
        .unwrap();
    succeeds(&gateway, "reload", "[[group]]");
    send(&hq, "all");
    wait_for_copies(&gateway, 8);
}

#[test]
fn message_to_empty_group_returns_to_remote_source() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", NORTH);
    gateway.restart();
    send(&hq, "north");
    assert_eq!(dead_letters(&hq, 1), [(Reason::UNKNOWN_OBJECT_Q_MGR, "north".into())]);
}

#[suite::postgres]
#[test]
fn blocked_copying_keeps_its_members_across_takeover() {
    let cluster = Cluster::start(0);
    let mut nodes = Nodes::start(GATEWAY, &cluster, 2, &[NORTH, DEVICES, "total_messages_max = 2"].concat());
    succeeds(&nodes[0], "groups add north VAN1", "");
    send(&nodes[0], "north");
    nodes[0].wait_until_problem("/north has reached 2 members");
    let config = fs::read_to_string(nodes[0].config_file()).unwrap();
    fs::write(nodes[0].config_file(), config.replace("SHOPN*", "SHOP*")).unwrap();
    fails(&nodes[0], "reload", "a message to /north is being copied");
    succeeds(&nodes[0], "groups remove north VAN1 && gw groups add north SHOPS1", "");
    nodes[0].destroy();
    nodes[1].wait_until(Role::Active);
    assert!(["SHOPN1", "SHOPN2", "VAN1"].iter().all(|device| pull(&nodes[1], device, 1) == ["north"]));
    wait_for_copies(&nodes[1], 0);
    assert_eq!(members(&nodes[1], "north"), ["SHOPN1", "SHOPN2", "SHOPS1"]);
}

#[test]
fn restore_replays_later_changes() {
    let mut gateway = start(&[DEVICES, NORTH]);
    succeeds(&gateway, "groups add pilot SHOPN1 SHOPN2 && gw store backup b", "");
    succeeds(
        &gateway,
        "groups remove pilot SHOPN1 && gw devices enrol NEW1 && gw groups add pilot VAN1 NEW1",
        "",
    );
    succeeds(&gateway, "groups add north SHOPN1 && gw groups remove north SHOPN1", "");
    fails(&gateway, "groups add pilot SHOPS1 UNKNOWN", "");
    gateway.stop().assert_success();
    let mut restored = Service::prepare(GATEWAY).with_config(&[DEVICES, NORTH].concat());
    let restore =
        format!("store restore {}/b --replay {}", gateway.folder().display(), gateway.data().display());
    succeeds(&restored, &restore, "`groups add`): NEW1");
    restored.restart();
    assert_eq!(members(&restored, "pilot"), ["SHOPN2", "VAN1"]);
    assert!(!restored.problems().contains("replay"));
}

#[test]
fn moved_device_takes_its_groups() {
    let peers = Peers::start(GATEWAY);
    let [old, new] = &peers.gateways;
    succeeds(old, "devices add DEV1 && gw devices add DEV2 && gw groups add pilot DEV1 DEV2", "");
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    assert_eq!(
        [members(old, "pilot"), members(old, "all"), members(new, "pilot")],
        [["DEV2"], ["DEV2"], ["DEV1"]]
    );
    fails(old, "groups add pilot DEV1", "run the command there");
    app(new).put_one("PRICES%/pilot", "GATE2", "new").unwrap();
    assert_eq!(pull(new, "DEV1", 1), ["new"]);
}

#[test]
fn older_store_finishes_its_copying() {
    let mut gateway = Service::prepare(GATEWAY).with_config(SHOPS);
    upgrade::extract_fixture("format-3", &gateway.data());
    gateway.restart();
    send(&gateway, "all");
    wait_for_copies(&gateway, 10);
    for device in ["SHOP1", "SHOP2", "SHOP3"] {
        assert_eq!(
            pull(&gateway, device, 3),
            ["monday ".repeat(50), "tuesday ".repeat(50), "all".to_owned()]
        );
    }
}
