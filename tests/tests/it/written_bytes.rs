//! The journal writes a body once. These tests count the bytes of records, which unlike the padding between them do
//! not depend on timing.

use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::ha::{Nodes, Role};
use integration_tests::linked::app;
use integration_tests::mq::persistent;
use integration_tests::mqtt::{Client, QoS};
use integration_tests::peers::Peers;
use integration_tests::postgres::Cluster;
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_wire::{OpenOptions, PutOptions, Reason};

use crate::{DEVICE_SIM, GATEWAY, http, mqtt, run_tool};

const MEMBERS: u64 = 500;
const PRICES_BYTES: u64 = 200_000;

/// Returns the configuration of a class, with a gateway-wide limit of 4,000 bytes for each member.
fn shops(members: u64) -> String {
    let listed = Vec::from_iter((0..members).map(|number| format!("SHOP{number}")));
    let limit = members * 4_000;
    format!(
        "[devices]\nlisted = {listed:?}\ntotal_bytes_max = {limit}\n[[class]]\nname = 'shops'\npattern = 'SHOP*'"
    )
}

fn prices() -> String {
    (0..PRICES_BYTES / 10).map(|number| format!("{number:10}")).collect()
}

/// Returns the bytes of message records that `work` writes, once the devices hold `messages` in all.
fn written_by<T>(gateway: &Service, messages: u64, work: impl FnOnce() -> T) -> u64 {
    let written = || gateway.status()["store"]["bytes_by_kind"]["message"].as_u64().unwrap();
    let before = written();
    work();
    let is_stored = || (gateway.status()["area"]["messages"] == messages).then_some(());
    wait::until("the transfer", Duration::from_secs(60), is_stored);
    // The counter follows the sync, which this put waits for.
    app(gateway).put_one("DEV.QUEUE.1", "", "").unwrap();
    written() - before
}

/// Puts the price list at `queue_manager`, and checks that the gateway writes it once.
#[track_caller]
fn send_prices(queue_manager: &Service, gateway: &Service) {
    let put = || app(queue_manager).put_one("PRICES%/shops", "GATE1", prices()).unwrap();
    let written = written_by(gateway, MEMBERS, put);
    assert!(written < PRICES_BYTES + MEMBERS * 500, "{written}");
}

pub(crate) fn pull(gateway: &Service, device: &str, count: usize) -> Vec<String> {
    let messages = Device::new(DEVICE_SIM, gateway.devices(), device, gateway.folder()).pull(count);
    messages.iter().map(|message| message["payload"].as_str().unwrap().to_owned()).collect()
}

/// Checks that a restarted gateway delivers the price list in each protocol, and accepts a further message although
/// the copies hold 100 MB by their own lengths.
#[track_caller]
fn assert_serves_prices(gateway: &Service, waiting: u64) {
    written_by(gateway, waiting + 1, || app(gateway).put_one("ORDERS%DEV1", "GATE1", "more").unwrap());
    assert!(pull(gateway, "SHOP0", 1) == [prices()]);
    Client::connect_and_subscribe(gateway, "SHOP250", QoS::AtLeastOnce).expect_message(&prices());
    assert!(http::call(gateway, "GET /v1/devices/SHOP499/messages/next", &[], "").body == prices());
}

#[test]
fn bodies_are_written_and_counted_once() {
    let mut gateway = Service::prepare(GATEWAY).with_protocols().with_config(&shops(MEMBERS));
    gateway.restart();
    send_prices(&gateway, &gateway);

    let mut sender = app(&gateway);
    let queue = sender.open("ORDERS%DEV1", "GATE1", OpenOptions::OUTPUT).unwrap();
    for (messages, bytes) in [(MEMBERS + 100, 100), (MEMBERS + 200, 1_024)] {
        let written = written_by(&gateway, messages, || {
            for number in 0..100 {
                sender.put(queue, persistent(), PutOptions::SYNCPOINT, format!("{number:>bytes$}")).unwrap();
            }
            sender.commit().unwrap();
        });
        assert!(written < 100 * (bytes as u64 + 750), "{written} bytes for 100 messages of {bytes}");
    }
    gateway.kill();
    gateway.restart();
    assert_serves_prices(&gateway, MEMBERS + 200);
}

#[test]
fn body_from_remote_source_is_shared_and_restored() {
    let mut queue_manager = remote::queue_manager(GATEWAY);
    queue_manager.restart();
    let mut gateway = remote::gateway(GATEWAY, &queue_manager, "", &shops(MEMBERS));
    gateway.restart();
    send_prices(&queue_manager, &gateway);

    let backup = gateway.folder().join("backup").display().to_string();
    run_tool(&gateway, &["store", "backup", &backup]);
    let mut restored = Service::prepare(GATEWAY).with_protocols().with_config(&shops(MEMBERS));
    run_tool(&restored, &["store", "restore", &backup]);
    restored.restart();
    assert_serves_prices(&restored, MEMBERS);
}

#[suite::postgres]
#[test]
fn shared_body_survives_takeover() {
    let cluster = Cluster::start(0);
    let mut nodes = Nodes::start(GATEWAY, &cluster, 2, &shops(MEMBERS));
    send_prices(&nodes[0], &nodes[0]);
    nodes[0].destroy();
    nodes[1].wait_until(Role::Active);
    assert_serves_prices(&nodes[1], MEMBERS);
}

/// The copies take several steps, and most of them are not in the original's segment.
#[test]
fn large_class_writes_body_once_in_each_segment() {
    let members = 6_000;
    let config = shops(members);
    let mut gateway =
        Service::prepare(GATEWAY).with_config(&format!("[store]\nsegment_bytes = 2097152\n{config}"));
    gateway.restart();
    let body = prices().repeat(4);
    let written =
        written_by(&gateway, members, || app(&gateway).put_one("PRICES%/shops", "GATE1", body).unwrap());
    let segments = gateway.status()["store"]["segments"].as_u64().unwrap();
    assert!(
        segments <= 5 && written < segments * 4 * PRICES_BYTES + members * 500,
        "{written} in {segments}"
    );
}

#[test]
fn check_and_salvage_handle_shared_file_once() {
    let mut gateway = crate::groups::start(&[crate::groups::DEVICES]);
    let bodies = ["firmware ", "pictures "].map(|word| word.repeat(150_000));
    bodies.iter().for_each(|body| _ = app(&gateway).put_one("FILES%/all", "GATE1", body.clone()).unwrap());
    crate::groups::wait_for_copies(&gateway, 8);
    gateway.stop().assert_success();
    let mut saved = Service::prepare(GATEWAY);
    let salvage = format!("{GATEWAY} store salvage {} {}", gateway.data().display(), saved.data().display());
    crate::inputs::assert_shell(&gateway, &salvage, true, "");
    saved.restart();
    assert!(["SHOPN1", "VAN1"].iter().all(|device| pull(&saved, device, 2) == bodies));

    let file = std::fs::read_dir(gateway.data().join("bodies")).unwrap().next().unwrap().unwrap();
    std::fs::write(file.path(), "damaged").unwrap();
    let report = crate::inputs::assert_shell(&gateway, "gw store check", false, "");
    let findings = report.matches("its body cannot be read").count();
    assert_eq!((findings, saved.status()["store"]["body_files"].as_u64()), (1, Some(2)), "{report}");
}

#[test]
fn moved_devices_share_bodies_again() {
    let peers = Peers::start(GATEWAY);
    let [old, new] = &peers.gateways;
    // The last body is stored in a file.
    let bodies = ["prices ".repeat(10_000), "offers ".repeat(10_000), "firmware ".repeat(150_000)];
    let devices = ["DEV1", "DEV2", "DEV3", "DEV4"];
    for (device, body) in devices.iter().flat_map(|device| bodies.iter().map(move |body| (device, body))) {
        app(old).put_one(&format!("ORDERS%{device}"), "GATE1", body.clone()).unwrap();
    }
    old.wait_until_transferred();
    let move_device = |device| peers.move_device(0, &format!("{device} --to GATE2")).assert_success();
    let written = written_by(new, 12, || devices.map(move_device));
    assert!(written < 150_000, "{written}");
    assert_eq!(new.status()["store"]["body_files"], 1);
    assert!(devices.iter().all(|device| pull(new, device, 3) == bodies));
}

/// The copies hold twice the limit by their own lengths.
#[test]
fn moved_class_fits_same_limit() {
    let config = "[devices]\ntotal_bytes_max = 600000\n[[class]]\nname = 'all'\npattern = 'DEV*'";
    let peers = Peers::start_with(GATEWAY, config);
    let [old, new] = &peers.gateways;
    let devices = ["DEV1", "DEV2", "DEV3", "DEV4", "DEV5", "DEV6"];
    for device in devices {
        app(old).put_one(&format!("ORDERS%{device}"), "GATE1", "first").unwrap();
    }
    written_by(old, 12, || app(old).put_one("ORDERS%/all", "GATE1", prices()).unwrap());
    for device in devices {
        peers.move_device(0, &format!("{device} --to GATE2")).assert_success();
    }
    written_by(new, 13, || app(new).put_one("ORDERS%DEV7", "GATE2", "more").unwrap());
    assert!(devices.iter().all(|device| pull(new, device, 2) == ["first".to_owned(), prices()]));
}

/// The first copy is refused and deleted, and the others must not depend on it.
#[test]
fn full_member_does_not_affect_shared_body() {
    let config = format!("{}\nmessages_max = 1", shops(MEMBERS));
    let mut gateway = Service::prepare(GATEWAY).with_config(&config);
    gateway.restart();
    app(&gateway).put_one("ORDERS%SHOP0", "GATE1", "first").unwrap();
    let put = || {
        app(&gateway).put_one("PRICES%/shops", "GATE1", prices()).unwrap();
        assert!(mqtt::dead_letters(&gateway, 1) == [(Reason::Q_FULL, prices().into())]);
    };
    let written = written_by(&gateway, MEMBERS, put);
    assert!(written < 2 * PRICES_BYTES + MEMBERS * 500, "{written}");
    gateway.kill();
    gateway.restart();
    assert_eq!(pull(&gateway, "SHOP0", 1), ["first"]);
    assert!(pull(&gateway, "SHOP1", 1) == [prices()]);
}
