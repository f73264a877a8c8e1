//! Messages above 4 MiB: their limits, and the ways into and out of the gateway. `jms/update.rs` adds broken links.

mod http;
mod mqtt;
mod native;

use std::fs;
use std::time::Duration;

use bytes::Bytes;
use integration_tests::device::Device;
use integration_tests::linked::app;
use integration_tests::mqtt::{Client, Packet, PubAck, QoS};
use integration_tests::peers::Peers;
use integration_tests::service::Service;
use integration_tests::shards::{Layout, Shards};
use integration_tests::{expect, remote, wait};
use mq_wire::{DataDescription, Properties, PropertyValue, Reason, ReportOptions};
use serde_json::Value;
use sha2::{Digest, Sha256};

use self::PutOption::{DeliveryReport, Priority, Replace, Retain};
use crate::groups::{fails, start, succeeds, wait_for_copies};
use crate::http::{call, receive};
use crate::{DEVICE_SIM, GATEWAY, run_tool};

/// A length that no frame and no default limit allows.
const LONG: usize = 5_000_000;
const LIMIT: &str = "[devices]\nlisted = ['DEV_1', 'DEV_2']\nmessage_bytes_max = 40000000\n";
const DEAD_LETTERS: &str = "DEV.DEAD.LETTER.QUEUE";
const TIMEOUT: Duration = Duration::from_secs(120);

enum PutOption {
    Priority(i32),
    Replace,
    Retain,
    DeliveryReport,
}

/// Returns a text in which each thousand bytes differ from the others.
fn text(length: usize) -> String {
    let mut text = String::from_iter((0..=length / 1_000).map(|number| format!("{number:.<1000}")));
    text.truncate(length);
    text
}

pub(crate) fn sha256(data: &[u8]) -> String {
    hex::encode(Sha256::digest(data))
}

pub(crate) fn raise_mq_limits(queue_manager: &Service) {
    for object in [
        "QMGR",
        "CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN)",
        "CHANNEL(DEV.ADMIN.SVRCONN) CHLTYPE(SVRCONN)",
        "QLOCAL(DEV.QUEUE.1)",
    ] {
        queue_manager.mqsc(&format!("ALTER {object} MAXMSGL(104857600)"));
    }
}

fn gateway(config: &str) -> Service {
    let gateway = start(&[LIMIT, config]);
    raise_mq_limits(&gateway);
    gateway
}

/// Puts a text to the queue UPDATES of a device or group, and returns its MsgId.
#[track_caller]
fn put(queue_manager: &Service, to: &str, text: &str, options: &[PutOption]) -> String {
    let mut md = integration_tests::mq::persistent();
    let mut properties = Properties::default();
    for option in options {
        match option {
            Priority(priority) => md.priority = *priority,
            Replace => properties.set("mqe_replace", PropertyValue::String("update".to_owned())).unwrap(),
            Retain => properties.set("mqe_retain", PropertyValue::String("true".to_owned())).unwrap(),
            DeliveryReport => {
                md.report = ReportOptions::COD_WITH_DATA;
                md.reply_to_q = "DEV.QUEUE.2".parse().unwrap();
            }
        }
    }
    let mut body = Bytes::from(text.to_owned());
    if options.iter().any(|option| matches!(option, Replace | Retain)) {
        let (description, headed) =
            mq_wire::prepend_properties(&properties, DataDescription::from_md(&md), &body);
        description.apply_to(&mut md);
        body = headed;
    }
    let put = app(queue_manager).put_md(&format!("UPDATES%{to}"), "GATE1", md, body).unwrap();
    queue_manager.wait_until_transferred();
    put.msg_id.to_string()
}

fn details(gateway: &Service, device: &str) -> Value {
    serde_json::from_str(&run_tool(gateway, &["devices", "show", device, "--json"])).unwrap()
}

#[track_caller]
fn wait_for_dead_letter(gateway: &Service, reason: Reason) {
    wait::until("a dead letter", TIMEOUT, || (gateway.depth(DEAD_LETTERS) == 1).then_some(()));
    succeeds(gateway, "dead-letters list", &reason.0.to_string());
}

#[derive(Debug, PartialEq, Eq, serde::Deserialize)]
pub(crate) struct Notice {
    pub(crate) url: String,
    uid: String,
    length: usize,
    sha256: String,
}

/// Receives and acknowledges a notice.
#[track_caller]
pub(crate) fn expect_notice(client: &mut Client) -> Notice {
    let publish = expect!(client, Packet::Publish(publish) => publish);
    assert!(publish.payload.starts_with(b"{\"mqe_download\":") && publish.topic.ends_with(b"/in/UPDATES"));
    if publish.qos != QoS::AtMostOnce {
        assert_eq!(publish.qos, QoS::AtLeastOnce);
        client.send(Packet::PubAck(PubAck::new(publish.pkid, None)));
    }
    serde_json::from_value(serde_json::from_slice::<Value>(&publish.payload).unwrap()["mqe_download"].take())
        .unwrap()
}

#[test]
fn limit_is_that_of_the_class() {
    let gateway = start(&[
        "[devices]\nlisted = ['VAN1', 'SHOP1']\n[[class]]\nname = 'shops'\npattern = 'SHOP*'\nmessage_bytes_max = 5000000",
    ]);
    fs::write(gateway.folder().join("over"), text(LONG + 1)).unwrap();
    fs::write(gateway.folder().join("exact"), text(LONG)).unwrap();
    fails(&gateway, "send SHOP1 UPDATES --file over", "5000000");
    fails(&gateway, "send VAN1 UPDATES --file exact", "4194304");
    succeeds(&gateway, "send /all UPDATES --file exact", "");
    wait_for_dead_letter(&gateway, Reason::MSG_TOO_BIG_FOR_Q);
    assert!(receive(&gateway, "SHOP1") == text(LONG));
    assert_eq!(call(&gateway, "GET /v1/devices/VAN1/messages/next", &[], "").status, 204);

    crate::configure(&gateway, "[devices]\nlisted = ['VAN1', 'SHOP1']\nmessage_bytes_max = 5000000");
    succeeds(&gateway, "reload", "");
    succeeds(&gateway, "dead-letters retry --all", "");
    wait_for_copies(&gateway, 1);
    assert!(receive(&gateway, "VAN1") == text(LONG));
}

#[test]
fn longest_message_arrives_from_send() {
    let length = integration_tests::tools::count(100 << 20, LONG);
    let gateway = start(&[&format!("[devices]\nlisted = ['SHOP1']\nmessage_bytes_max = {length}")]);
    fs::write(gateway.folder().join("body"), text(length)).unwrap();
    succeeds(&gateway, "send SHOP1 UPDATES --file body --property version=2", "");
    assert!(receive(&gateway, "SHOP1") == text(length));
    assert_eq!(call(&gateway, "POST queues/UPDATES@SHOP1", &[], &text(length)).status, 201);
    assert!(receive(&gateway, "SHOP1") == text(length));
}

#[test]
fn group_has_one_body_however_the_message_waits() {
    let mut gateway = gateway("onboarding = 'listed'\n");
    put(&gateway, "/all", &text(LONG), &[Replace, Retain]);
    put(&gateway, "NEW", &text(LONG + 1), &[]);
    gateway.kill();
    gateway.restart();
    succeeds(&gateway, "devices add NEW", "");
    wait_for_copies(&gateway, 4);
    let store = &gateway.status()["store"];
    assert!(
        store["body_bytes"].as_u64().unwrap() + store["live_bytes"].as_u64().unwrap()
            < 2 * LONG as u64 + 500_000,
        "{store}"
    );
    let mut lengths = ["DEV-1", "DEV-2", "NEW", "NEW"].map(|device| receive(&gateway, device).len());
    lengths.sort_unstable();
    assert_eq!(lengths, [LONG, LONG, LONG, LONG + 1]);
}

#[test]
fn check_names_each_limit_that_is_too_low() {
    let config =
        "[devices]\nmessage_bytes_max = 8000000\nbytes_max = 7000000\nmay_put = ['DEV.QUEUE.1', 'LOGS']\n";
    let mut gateway = Service::prepare(GATEWAY).with_config(config);
    fs::write(
        gateway.folder().join("logs.mqsc"),
        "DEFINE QLOCAL(LOGS) MAXMSGL(8003999)\nALTER QMGR MAXMSGL(8004000)\n",
    )
    .unwrap();
    let config_file = gateway.config_file().display().to_string();
    let check = |gateway: &Service, options: &[&str]| {
        run_tool(gateway, &[&["check", "--config", &config_file], options].concat())
    };
    let notes = check(&gateway, &[]);
    for expected in [
        "does not fit into bytes_max = 7000000",
        "ALTER QMGR MAXMSGL(8004000)",
        "ALTER QLOCAL('DEV.QUEUE.1') MAXMSGL(8004000)",
        "ALTER CHANNEL('DEV.APP.SVRCONN') CHLTYPE(SVRCONN) MAXMSGL(8004000)",
    ] {
        assert!(notes.contains(expected) && !notes.contains("DEV.QUEUE.2"), "{expected}: {notes}");
    }
    let notes = check(&gateway, &["--mqsc", "logs.mqsc"]);
    assert!(notes.contains("MAXMSGL(8003999) is too low") && !notes.contains("ALTER QMGR"), "{notes}");
    assert!(!gateway.data().exists());

    gateway.restart();
    for line in check(&gateway, &[]).lines() {
        line.split_once("raise it with ").map(|(_, command)| gateway.mqsc(command));
    }
    assert!(!check(&gateway, &[]).contains("MAXMSGL"));
    gateway.stop().assert_success();
    assert!(!check(&gateway, &[]).contains("MAXMSGL"));
}

#[test]
fn remote_source_carries_it_both_ways_once_its_limits_are_raised() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let config = format!("{LIMIT}may_put = ['DEV.QUEUE.1']\n[gateway]\nlocal = false\n");
    let mut gateway = remote::gateway(GATEWAY, &hq, "", &config).with_protocols();
    let config_file = gateway.config_file().display().to_string();
    let fixes = |gateway: &Service| {
        let report = run_tool(gateway, &["sources", "test", "hq", "--config", &config_file]);
        Vec::from_iter(report.lines().filter(|line| line.ends_with("MAXMSGL(40004000)")).map(str::to_owned))
    };
    let found = fixes(&gateway);
    let objects = Vec::from_iter(found.iter().map(|fix| fix.split(' ').nth(1).unwrap()));
    assert_eq!(objects, ["QMGR", "CHANNEL('DEV.ADMIN.SVRCONN')", "QLOCAL('DEV.QUEUE.1')"]);
    found.iter().for_each(|fix| drop(hq.mqsc(fix)));
    assert_eq!(fixes(&gateway), [""; 0]);

    raise_mq_limits(&hq);
    gateway.restart();
    app(&hq).put_one("UPDATES%DEV_1", "GATE1", text(LONG)).unwrap();
    wait_for_copies(&gateway, 1);
    assert!(receive(&gateway, "DEV-1") == text(LONG));
    assert_eq!(call(&gateway, "POST queues/DEV.QUEUE.1", &[], &text(LONG + 1)).status, 201);
    assert!(take_put(&hq) == text(LONG + 1));
}

fn take_put(queue_manager: &Service) -> Bytes {
    let mut app = app(queue_manager);
    let queue = app.open("DEV.QUEUE.1", "", mq_wire::OpenOptions::INPUT_SHARED).unwrap();
    wait::until("the put", TIMEOUT, || app.get_any_length(queue)).data
}

#[test]
fn download_continues_after_a_move() {
    let peers = Peers::start_with(GATEWAY, "[devices]\nmessage_bytes_max = 5000000\n");
    let [from, to] = &peers.gateways;
    fs::write(from.folder().join("body"), text(LONG)).unwrap();
    succeeds(from, "devices add DEV-1 && gw send DEV-1 UPDATES --file body", "");
    let start = call(from, "GET messages/next", &["Range: bytes=0-999999"], "");
    peers.move_device(0, "DEV-1 --to GATE2").assert_success();
    let condition = format!("If-Range: {}", start.header("etag"));
    let rest = call(to, "GET messages/next", &["Range: bytes=1000000-", &condition], "");
    assert!(rest.status == 206 && start.body + &rest.body == text(LONG));
}

#[test]
fn sharded_gateway_carries_it_both_ways() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: LIMIT, ..Layout::default() });
    raise_mq_limits(&shards[0]);
    put(&shards[0], "/all", &text(LONG), &[]);
    let member = &shards[shards.owner("DEV_1")];
    assert!(call(member, "GET messages/next?wait=30", &[], "").body == text(LONG));
    fs::write(member.folder().join("log"), text(LONG + 1)).unwrap();
    let owner = &shards[shards.owner("DEV_2")];
    let log = member.folder().join("log").display().to_string();
    let device = Device::new(DEVICE_SIM, owner.devices(), "DEV-2", owner.folder());
    device.start_push("DEV.QUEUE.1", &[], &["--file", &log]).wait(TIMEOUT).assert_success();
    assert!(take_put(&shards[0]) == text(LONG + 1));
}
