//! Presence events: their content, and that the last state arrives despite full queues, crashes and restores.

use std::time::Duration;

use integration_tests::ha::{Nodes, Role};
use integration_tests::linked::{app, get_texts};
use integration_tests::mqtt::{Client, QoS, connect, publish};
use integration_tests::peers::Peers;
use integration_tests::postgres::Cluster;
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_wire::{DataDescription, GetOptions, OpenOptions};
use serde_json::Value;

use crate::written_bytes::pull;
use crate::{GATEWAY, http, run_tool};

const QUEUE: &str = "DEV.QUEUE.3";
const CONFIG: &str = "[devices]\nevents_queue = 'DEV.QUEUE.3'\n";

fn start(config: &str) -> Service {
    let mut gateway = Service::prepare(GATEWAY).with_protocols().with_config(config);
    gateway.restart();
    gateway
}

fn mqtt(gateway: &Service, id: &str) -> Client {
    Client::connect(gateway, connect(id, true), false)
}

/// An application that checks the sequence numbers of the events that it reads.
#[derive(Default)]
struct Reader(u64);

impl Reader {
    /// Returns the next event's device, type, and protocol or reason.
    #[track_caller]
    fn next(&mut self, queue_manager: &Service) -> String {
        let event: Value = serde_json::from_str(&get_texts(&mut app(queue_manager), QUEUE, 1)[0]).unwrap();
        let previous = std::mem::replace(&mut self.0, event["sequence"].as_u64().unwrap());
        assert!(previous < self.0 && event["time"].as_str().unwrap().ends_with('Z'), "{event}");
        Vec::from_iter(["device", "event", "protocol", "reason"].iter().filter_map(|key| event[key].as_str()))
            .join(" ")
    }

    #[track_caller]
    fn expect(&mut self, queue_manager: &Service, events: &[&str]) {
        for event in events {
            assert_eq!(self.next(queue_manager), *event);
        }
    }
}

#[test]
fn events_have_protocol_and_reason() {
    let (gateway, mut reader) = (start(&format!("{CONFIG}events_http_idle_seconds = 0")), Reader::default());
    app(&gateway).put_one("ORDERS%DEV1", "GATE1", "order").unwrap();
    pull(&gateway, "DEV1", 1);
    reader.expect(&gateway, &["DEV1 enrolled", "DEV1 connected native"]);
    // A socket that is closed with unread data is reset.
    assert!(["DEV1 disconnected closed", "DEV1 disconnected lost"].contains(&&*reader.next(&gateway)));

    drop(mqtt(&gateway, "DEV-2"));
    reader.expect(&gateway, &["DEV-2 enrolled", "DEV-2 connected mqtt", "DEV-2 disconnected closed"]);
    let mut silent = connect("DEV-2", true);
    silent.keep_alive = 1;
    let _silent = Client::connect(&gateway, silent, false);
    reader.expect(&gateway, &["DEV-2 connected mqtt", "DEV-2 disconnected timeout"]);
    mqtt(&gateway, "DEV-2").send_bytes(&[0, 0]);
    reader.expect(&gateway, &["DEV-2 connected mqtt", "DEV-2 disconnected error"]);

    // A connection that replaces another is no change.
    let _both = [mqtt(&gateway, "DEV-2"), mqtt(&gateway, "DEV-2")];
    run_tool(&gateway, &["devices", "revoke", "DEV-2"]);
    run_tool(&gateway, &["devices", "remove", "DEV-2"]);
    reader.expect(&gateway, &["DEV-2 connected mqtt", "DEV-2 disconnected revoked", "DEV-2 removed removed"]);

    http::call(&gateway, "GET /v1/devices/DEV3/messages/next?wait=0", &[], "");
    reader.expect(&gateway, &["DEV3 enrolled", "DEV3 connected http", "DEV3 disconnected idle"]);
}

#[test]
fn properties_reach_only_readers_that_expect_them() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut remote = remote::gateway(GATEWAY, &hq, "", CONFIG);
    remote.restart();
    let local = start(CONFIG);
    for (gateway, queue_manager) in [(&local, &local), (&remote, &hq)] {
        run_tool(gateway, &["devices", "add", "DEV-1"]);
        let mut application = app(queue_manager);
        let handle = application.open(QUEUE, "", OpenOptions::BROWSE).unwrap();
        let options = GetOptions::BROWSE_FIRST | GetOptions::PROPERTIES_FORCE_MQRFH2;
        let event = application.get(handle, options, Duration::from_secs(60)).unwrap().unwrap();
        assert_eq!(properties(&event), ["gateway.device=DEV-1", "gateway.event=enrolled"]);
        Reader::default().expect(queue_manager, &["DEV-1 enrolled"]);
    }
    crate::configure(&local, &format!("{CONFIG}events_jms_properties = true"));
    run_tool(&local, &["reload"]);
    run_tool(&local, &["devices", "add", "DEV2"]);
    let event = &crate::ibm_mq::receive(&mut app(&local), QUEUE, 1)[0];
    assert_eq!(properties(event)[2..], ["device=DEV2", "event=enrolled"]);
}

fn properties(message: &mq_client::GetResult) -> Vec<String> {
    let properties = mq_wire::parse_properties(DataDescription::from_md(&message.md), &message.data);
    properties.iter().map(|property| format!("{}={}", property.full_name(), property.value)).collect()
}

#[test]
fn http_device_stays_connected_between_requests() {
    let gateway = start(&format!("{CONFIG}events_http_idle_seconds = 3600"));
    http::call(&gateway, "GET /v1/devices/DEV1/messages/next?wait=0", &[], "");
    let has_no_session = || (gateway.device("DEV1").unwrap()["connected"] == false).then_some(());
    wait::until("the end of the session", Duration::from_secs(60), has_no_session);
    run_tool(&gateway, &["devices", "disable", "DEV1"]);
    Reader::default()
        .expect(&gateway, &["DEV1 enrolled", "DEV1 connected http", "DEV1 disconnected disabled"]);
}

#[test]
fn last_state_survives_full_queue_and_kill() {
    let (mut gateway, mut reader) = (start(CONFIG), Reader::default());
    let _connected = [mqtt(&gateway, "DEV1"), mqtt(&gateway, "DEV-2")];
    reader.expect(
        &gateway,
        &["DEV1 enrolled", "DEV1 connected mqtt", "DEV-2 enrolled", "DEV-2 connected mqtt"],
    );
    gateway.mqsc(&format!("ALTER QLOCAL({QUEUE}) MAXDEPTH(0)"));
    run_tool(&gateway, &["devices", "remove", "DEV-2"]);
    for _ in 0..3 {
        let _client = mqtt(&gateway, "DEV:2");
        ["disable", "enable"]
            .iter()
            .for_each(|command| drop(run_tool(&gateway, &["devices", command, "DEV:2"])));
    }
    gateway.wait_until_problem("the presence events of 2 devices wait");
    assert!(gateway.metric("mqe_presence_events_merged_total") > 0.0);
    gateway.kill();
    gateway.restart();
    gateway.mqsc(&format!("ALTER QLOCAL({QUEUE}) MAXDEPTH(2)"));
    reader.expect(&gateway, &["DEV-2 disconnected removed", "DEV-2 removed removed"]);
    reader.expect(&gateway, &["DEV1 disconnected restart", "DEV:2 enrolled"]);
    assert_eq!((gateway.depth(QUEUE), gateway.problems().contains("presence")), (0, false));
}

#[suite::long]
#[test]
fn full_remote_queue_leaves_outbox_to_devices() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    hq.mqsc(&format!("ALTER QLOCAL({QUEUE}) MAXDEPTH(0)"));
    let listed = Vec::from_iter((10..30).map(|number| format!("DEV{number}")));
    let config = format!("{CONFIG}listed = {listed:?}");
    let mut gateway = remote::gateway(GATEWAY, &hq, "outbox_messages_max = 8", &config).with_protocols();
    gateway.restart();
    let mut client = mqtt(&gateway, "DEV29");
    client.put(publish("devices/DEV29/out/DEV.QUEUE.1", QoS::AtLeastOnce, 1, "sale"));
    assert_eq!(get_texts(&mut app(&hq), "DEV.QUEUE.1", 1), ["sale"]);
    gateway.wait_until_problem("presence events of 18 devices wait behind");
    hq.mqsc(&format!("ALTER QLOCAL({QUEUE}) MAXDEPTH(100)"));
    let mut reader = Reader::default();
    listed.iter().for_each(|device| reader.expect(&hq, &[&format!("{device} enrolled")]));
    reader.expect(&hq, &["DEV29 connected mqtt"]);
}

#[test]
fn reload_and_restore_announce_every_device() {
    let (gateway, mut reader) = (start(""), Reader::default());
    let _client = mqtt(&gateway, "DEV1");
    std::fs::write(gateway.config_file(), CONFIG).unwrap();
    run_tool(&gateway, &["reload"]);
    reader.expect(&gateway, &["DEV1 enrolled", "DEV1 connected mqtt"]);
    let backup = gateway.folder().join("backup").display().to_string();
    run_tool(&gateway, &["store", "backup", &backup]);
    run_tool(&gateway, &["devices", "remove", "DEV1"]);
    reader.expect(&gateway, &["DEV1 disconnected removed", "DEV1 removed removed"]);

    let mut restored = Service::prepare(GATEWAY).with_config(CONFIG);
    run_tool(&restored, &["store", "restore", &backup]);
    restored.restart();
    reader.expect(&restored, &["DEV1 enrolled"]);
}

#[suite::postgres]
#[test]
fn takeover_reports_lost_connections() {
    let cluster = Cluster::start(0);
    let (mut nodes, mut reader) = (Nodes::start(GATEWAY, &cluster, 2, CONFIG), Reader::default());
    let _client = mqtt(&nodes[0], "DEV1");
    reader.expect(&nodes[0], &["DEV1 enrolled", "DEV1 connected mqtt"]);
    nodes[0].destroy();
    nodes[1].wait_until(Role::Active);
    reader.expect(&nodes[1], &["DEV1 disconnected restart"]);
}

#[test]
fn move_is_reported_by_both_gateways() {
    let peers = Peers::start_with(GATEWAY, CONFIG);
    let [old, new] = &peers.gateways;
    run_tool(old, &["devices", "add", "DEV-1"]);
    peers.move_device(0, "DEV-1 --to GATE2").assert_success();
    Reader::default().expect(old, &["DEV-1 enrolled", "DEV-1 removed moved"]);
    Reader::default().expect(new, &["DEV-1 enrolled"]);
}
