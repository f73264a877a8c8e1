//! State written by a released version loads without loss. Each fixture in `tests/fixtures` has a README that
//! describes its contents.

pub(crate) mod mixed;
mod release_04cff139;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::frames::FrameClient;
use integration_tests::mq::{Mq, reason};
use integration_tests::service::Service;
use integration_tests::{linked, remote, wait};
use mq_client::{ConnectOptions, Password};
use mq_wire::Reason;
use mqe::frame::Hello;

use crate::{DEVICE_SIM, GATEWAY, ibm_mq, inputs, run_tool, written_bytes};

const CONFIG: &str = "[store]\nsegment_bytes = 1048576\n[park]\nhours_max = 87600\n\
                      [devices]\nonboarding = \"listed\"\nrequire_token = true\nin_doubt_seconds_max = 0\n";
const TIMEOUT: Duration = Duration::from_secs(60);

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/release-0.1").join(name)
}

/// Extracts the `data.tar.gz` of a fixture.
pub(crate) fn extract_fixture(name: &str, to: &Path) {
    let archive = format!("{}/fixtures/{name}/data.tar.gz", env!("CARGO_MANIFEST_DIR"));
    fs::create_dir_all(to).unwrap();
    let mut tar = std::process::Command::new("tar");
    assert!(tar.args(["--no-same-owner", "-xzf", &archive, "-C"]).arg(to).status().unwrap().success());
}

pub(crate) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &to);
        } else if entry.path().is_file() {
            fs::write(to, fs::read(entry.path()).unwrap()).unwrap();
        }
    }
}

/// Returns the running queue manager HQ and a gateway for it that has not started yet.
fn prepare() -> (Service, Service) {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    hq.mqsc("DEFINE QLOCAL(SALES)");
    let gateway = remote::gateway(GATEWAY, &hq, "", CONFIG);
    copy_dir(&fixture("devices"), gateway.folder());
    (hq, gateway)
}

/// Connects a device and returns the payloads that it receives, or `None` if it is refused.
fn pull(gateway: &Service, name: &str, token: &str, count: usize) -> Option<Vec<String>> {
    let file = gateway.folder().join("token");
    fs::write(&file, format!("{token}-{name}")).unwrap();
    let device = Device::new(DEVICE_SIM, gateway.devices(), name, gateway.folder());
    let max = count.max(1).to_string();
    let exited = device
        .start_pull(&["--token-file", file.to_str().unwrap(), "--max", &max, "--wait", "30"])
        .wait(TIMEOUT);
    let payload = |line| {
        serde_json::from_str::<serde_json::Value>(line).unwrap()["payload"].as_str().unwrap().to_owned()
    };
    exited.status.success().then(|| exited.stdout.lines().map(payload).collect())
}

fn assert_state_intact(hq: &Service, gateway: &Service) {
    let dump = run_tool(gateway, &["dmpmqcfg", "-o", "1line"]);
    // Compare word by word, because a later version may add attributes.
    for line in fs::read_to_string(fixture("objects.txt")).unwrap().lines() {
        let has_all = |found: &str| line.split(' ').all(|word| found.split(' ').any(|other| other == word));
        assert!(dump.lines().any(has_all), "{line}\nis not in\n{dump}");
    }
    assert!(dump.contains("QMODEL('SYSTEM.JMS.TEMPQ.MODEL')"), "default objects of later releases are added");

    let log_in = |channel, user: &str, password| {
        let (user, password) = (user.to_owned(), Some(Password::new(password)));
        Mq::connect(&ConnectOptions { user, password, ..gateway.connect_options(channel) })
    };
    log_in("DEV.ADMIN.SVRCONN", "bob", "bob-password").unwrap();
    assert_eq!(reason(log_in("SHOP", "ann", "bob-password")), Reason::NOT_AUTHORIZED);
    let local = log_in("SHOP", "ann", "ann-password").unwrap().drain("SHOP.IN");
    assert_eq!(local.iter().map(|got| &got.data[..]).collect::<Vec<_>>(), [b"local 1", b"local 2"]);

    for name in ["STORED", "UNSEEN"] {
        assert_eq!(gateway.device(name).unwrap()["in_doubt"], 1, "{name}");
    }
    fs::write(gateway.folder().join("parked.txt"), "PARKED token-of-device-PARKED").unwrap();
    run_tool(gateway, &["devices", "enrol", "--file", "parked.txt"]);
    let (old, new) = ("token-of-device", "new-token-of-device");
    // The old token stays valid until the new one is used.
    for token in [old, new] {
        let hello =
            Hello { token: format!("{token}-ROTATED").into(), ..Hello::new("ROTATED".parse().unwrap()) };
        FrameClient::resume(gateway.devices(), hello, Vec::new());
    }
    let expected: [(_, _, Option<&[&str]>); 7] = [
        ("WAITS", new, None),
        ("WAITS", old, Some(&["waiting 1", "waiting 2"])),
        ("STORED", old, Some(&["behind the one in doubt"])),
        ("UNSEEN", old, Some(&["sent, not stored"])),
        ("PARKED", old, Some(&["parked 1"])),
        ("REVOKED", old, None),
        ("ROTATED", old, None),
    ];
    for (name, token, payloads) in expected {
        let count = payloads.map_or(0, <[_]>::len);
        let payloads = payloads.map(|all| all.iter().map(ToString::to_string).collect());
        assert_eq!(pull(gateway, name, token, count), payloads, "{name} with {token}");
        let device = gateway.device(name).unwrap();
        assert!(payloads.is_none() || (device["waiting"] == 0 && device["in_doubt"] == 0), "{device}");
    }

    // The device repeats its unacknowledged put before this one, and the gateway must recognize the
    // duplicate.
    let sender = Device::new(DEVICE_SIM, gateway.devices(), "SENDER", gateway.folder());
    let tokens = fixture("tokens.txt");
    let args = ["--token-file", tokens.to_str().unwrap()];
    sender.start_push("SALES", &["outbox 3".to_owned()], &args).wait(TIMEOUT).assert_success();
    wait::until("an empty outbox", TIMEOUT, || (gateway.source("outbox")["waiting"] == 0).then_some(()));
    let sales = linked::app(hq).drain("SALES");
    assert_eq!(
        sales.iter().map(|got| &got.data[..]).collect::<Vec<_>>(),
        [b"outbox 1", b"outbox 2", b"outbox 3"]
    );
}

#[test]
fn previous_release_data_directory_loads_intact() {
    let (hq, mut gateway) = prepare();
    copy_dir(&fixture("data"), &gateway.data());
    gateway.restart();
    assert_state_intact(&hq, &gateway);
}

#[test]
fn previous_release_backup_restores_intact() {
    let (hq, mut gateway) = prepare();
    let report = run_tool(&gateway, &["store", "restore", fixture("backup").to_str().unwrap()]);
    assert!(report.contains("The backup has no users.toml"), "{report}");
    fs::copy(fixture("data/users.toml"), gateway.data().join("users.toml")).unwrap();
    gateway.restart();
    gateway.wait_until_source_reason("outbox", "STOPPED", "restored with 2 messages");
    run_tool(&gateway, &["sources", "start", "hq", "--outbox", "again"]);
    assert_state_intact(&hq, &gateway);
}

/// Returns a path in the fixture of the release that introduced the sled index and the operators file.
fn indexed_fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/release-59d8abb").join(name)
}

fn prepare_indexed() -> Service {
    let config = "[store]\nsegment_bytes = 1048576\nhistory_hours_max = 87600\n\
                  [devices]\nonboarding = \"listed\"\nrequire_token = true\n";
    let gateway = Service::prepare(GATEWAY).with_config(config);
    copy_dir(&indexed_fixture("state-SHOP1"), &gateway.folder().join("state-SHOP1"));
    gateway
}

/// Checks that the listed operators can log in and the others cannot, and that the messages are intact.
fn assert_indexed_state_intact(gateway: &Service, operators: &[&str]) {
    for line in fs::read_to_string(indexed_fixture("operators.txt")).unwrap().lines() {
        let (name, token) = line.split_once(' ').unwrap();
        let (mut socket, mut response) = (TcpStream::connect(gateway.admin()).unwrap(), String::new());
        write!(socket, "GET /v1/status HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n").unwrap();
        socket.read_to_string(&mut response).unwrap();
        let status = if operators.contains(&name) { "200" } else { "401" };
        assert_eq!(response.split(' ').nth(1), Some(status), "{name}");
    }
    for (name, first) in [("SHOP1", 41), ("SHOP2", 1)] {
        let expected: Vec<_> = (first..=100).map(|number| format!("{name} message {number}")).collect();
        assert_eq!(pull(gateway, name, "token-of-device", expected.len()), Some(expected));
    }
    let revoked = gateway.device("SHOP3").unwrap();
    assert_eq!((revoked["waiting"].as_u64(), revoked["credential"].as_str()), (Some(100), Some("revoked")));
}

#[test]
fn previous_release_index_and_operators_load_intact() {
    let mut gateway = prepare_indexed();
    copy_dir(&indexed_fixture("data"), &gateway.data());
    gateway.restart();
    let trace: serde_json::Value = serde_json::from_str(&gateway.get("/trace/SHOP1").1).unwrap();
    assert_eq!(trace["totals"]["delivered"], 40, "{trace}");
    // The queue manager keeps the default with which it was created.
    assert!(gateway.mqsc("DISPLAY QMGR MAXHANDS").contains("MAXHANDS(256)"));
    assert_indexed_state_intact(&gateway, &["ann", "cy"]);
}

#[test]
fn previous_release_backup_replays_audit_trail() {
    let mut gateway = prepare_indexed();
    let (backup, trail) = (indexed_fixture("backup"), indexed_fixture("data"));
    let report = run_tool(
        &gateway,
        &["store", "restore", backup.to_str().unwrap(), "--replay", trail.to_str().unwrap()],
    );
    assert!(report.contains("Add these operators again (`operators add`): cy"), "{report}");
    gateway.restart();
    assert_indexed_state_intact(&gateway, &["ann"]);
}

/// Checks the group, the delivery record and the replacement key in a store of release 947db214.
pub(crate) fn assert_deliveries_intact(gateway: &Service) {
    let list: serde_json::Value = serde_json::from_str(&gateway.get("/deliveries").1).unwrap();
    let pending =
        list["items"].as_array().unwrap().iter().find(|delivery| delivery["state"] == "pending").unwrap();
    assert_eq!(pending["counts"]["waiting"], 3, "{list}");
    assert_eq!(written_bytes::pull(gateway, "SHOP2", 1), ["tuesday ".repeat(100)]);

    let replace = "echo friday | gw amqsput --persistent --property mqe_replace=list PRICES%/north GATE1";
    inputs::assert_shell(gateway, replace, true, "");
    let summary = ibm_mq::receive(&mut linked::app(gateway), "DEV.QUEUE.2", 1).remove(0);
    let summary: serde_json::Value = serde_json::from_slice(&summary.data).unwrap();
    assert_eq!(summary["message_id"], pending["message_id"]);
    assert_eq!([&summary["counts"]["delivered"], &summary["counts"]["replaced"]], [1, 2], "{summary}");
    assert_eq!(written_bytes::pull(gateway, "SHOP3", 1), ["friday"]);
}

#[test]
fn delivery_records_and_presence_of_0_1_7_load_intact() {
    for is_restored in [false, true] {
        let config = "[store]\nsegment_bytes = 1048576\n[devices]\nevents_queue = 'DEV.QUEUE.3'\n";
        let mut gateway = Service::prepare(GATEWAY).with_config(config);
        let fixture = gateway.folder().join("fixture");
        extract_fixture("release-947db214", &fixture);
        if is_restored {
            run_tool(&gateway, &["store", "restore", fixture.join("backup").to_str().unwrap()]);
        } else {
            fs::rename(fixture.join("data"), gateway.data()).unwrap();
        }
        gateway.restart();
        assert_deliveries_intact(&gateway);
        let events = linked::get_texts(&mut linked::app(&gateway), "DEV.QUEUE.3", 3);
        assert!(events.iter().all(|event| event.contains(r#""enrolled""#)), "{events:?}");
    }
}
