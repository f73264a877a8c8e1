//! Checks that backup, restore and salvage cover the whole data directory, and that a restored gateway
//! neither repeats puts nor accepts revoked credentials.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::frames::FrameClient;
use integration_tests::service::{STOP_TIMEOUT, Service};
use integration_tests::{linked, remote, wait};
use mqe::frame::{ErrorCode, Frame, Hello};
use serde_json::json;

use crate::exits::set_aside::{repeat_closed_put, set_aside_closed_put};
use crate::{DEVICE_SIM, GATEWAY, command, expect_refusal, run_tool, set_user};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Stops the service, moves its data directory to `old`, and restores `backup`. Returns the report.
fn restore(service: &mut Service, args: &[&str]) -> String {
    service.stop();
    let old = service.folder().join("old");
    if old.exists() {
        fs::remove_dir_all(&old).unwrap();
    }
    fs::rename(service.data(), old).unwrap();
    run_tool(service, &[&["store", "restore", "backup"], args].concat())
}

pub(crate) fn hello(name: &str, token: &str) -> Hello {
    Hello { token: format!("{token}-token-of-device-{name}").into(), ..Hello::new(name.parse().unwrap()) }
}

/// Runs `devices enrol` or `devices rotate` with the tokens of [`hello`].
pub(crate) fn set_tokens(service: &Service, verb: &[&str], names: &[&str], token: &str) {
    let lines: Vec<_> = names.iter().map(|name| format!("{name} {token}-token-of-device-{name}")).collect();
    fs::write(service.folder().join("tokens.txt"), lines.join("\n")).unwrap();
    run_tool(service, &[&["devices"], verb, &["--file", "tokens.txt"]].concat());
}

/// Connects a new device, and returns the HELLO for its next connection.
fn connect_new_device(service: &Service, name: &str) -> Hello {
    let first = hello(name, "first");
    Hello {
        token: first.token.clone(),
        ..FrameClient::resume(service.devices(), first, Vec::new()).hello(name)
    }
}

pub(crate) fn login_error(service: &Service, hello: Hello) -> Option<ErrorCode> {
    let mut client = FrameClient::open(service.devices());
    client.send(&Frame::Hello(hello));
    if let Frame::Error { code, .. } = client.receive() { Some(code) } else { None }
}

#[test]
fn backup_includes_users_and_lists_omitted_files() {
    let mut service = Service::start(GATEWAY);
    set_user(&service, "add", "ann", "first");
    fs::write(service.data().join("notes.txt"), "mine").unwrap();
    let online = run_tool(&service, &["store", "backup", "backup"]);
    for name in ["admin.token:", "audit.jsonl:", "notes.txt:"] {
        assert!(online.contains(name), "{online}");
    }
    set_user(&service, "add", "bob", "second");
    run_tool(&service, &["store", "backup", "backup", "--incremental"]);
    let users = fs::read(service.data().join("users.toml")).unwrap();
    let assert_users = |directory: PathBuf| {
        let file = directory.join("users.toml");
        assert_eq!(fs::read(&file).unwrap(), users);
        assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o077, 0);
    };
    assert!(restore(&mut service, &[]).contains("admin.token:"));
    assert_users(service.data());
    assert!(!service.folder().join("backup/users.toml").exists(), "the superseded copy is removed");

    let store = |args: &[&str]| {
        let output =
            Command::new(GATEWAY).arg("store").args(args).current_dir(service.folder()).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    store(&["backup", "offline", "--data", "old"]);
    assert_users(service.folder().join("offline"));
    assert!(store(&["salvage", "old", "saved"]).contains("audit.jsonl:"));
    assert_users(service.folder().join("saved"));
    let check = store(&["check", "--data", "old"]);
    assert!(check.contains("notes.txt") && check.matches("note:").count() == 1, "{check}");
    fs::write(service.folder().join("old/users.toml"), [0; 64]).unwrap();
    assert!(store(&["check", "--data", "old"]).contains("DAMAGE: old/users.toml"));
}

#[test]
fn restored_outbox_waits_for_operator_across_restarts() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    hq.mqsc("DEFINE QLOCAL(SALES)");
    let mut gateway = remote::gateway(GATEWAY, &hq, "", "");
    gateway.restart();
    let device = Device::new(DEVICE_SIM, gateway.devices(), "DEV1", gateway.folder());
    let drained = |gateway: &Service| {
        wait::until("an empty outbox", TIMEOUT, || (gateway.source("outbox")["waiting"] == 0).then_some(()));
        linked::app(&hq).drain("SALES").into_iter().map(|got| got.data).collect::<Vec<_>>()
    };
    run_tool(&gateway, &["sources", "stop", "hq"]);
    gateway.wait_until_source("outbox", "STOPPED");
    device.push("SALES", &["before".to_owned()]);
    run_tool(&gateway, &["store", "backup", "backup"]);
    run_tool(&gateway, &["sources", "start", "hq"]);
    assert_eq!(drained(&gateway), ["before"]);

    restore(&mut gateway, &[]);
    gateway.restart();
    device.push("SALES", &["after".to_owned()]);
    gateway.kill();
    gateway.restart();
    run_tool(&gateway, &["sources", "start", "hq"]);
    gateway.wait_until_source_reason("outbox", "STOPPED", "restored with 1 message");
    assert_eq!(gateway.status()["problems"].to_string().matches("--outbox drained").count(), 1);
    assert_eq!(hq.depth("SALES"), 0);
    run_tool(&gateway, &["sources", "start", "hq", "--outbox", "drained"]);
    assert_eq!(drained(&gateway), ["after"]);
    assert!(!gateway.status()["problems"].to_string().contains("restored"));
}

#[test]
fn restored_gateway_remembers_a_put_that_was_set_aside() {
    let mut gateway = crate::mqtt::start("");
    set_aside_closed_put(&gateway);
    run_tool(&gateway, &["store", "backup", "backup"]);
    restore(&mut gateway, &[]);
    gateway.restart();
    repeat_closed_put(&gateway);
}

#[test]
fn revocations_after_the_backup_are_replayed() {
    let mut service = Service::start(GATEWAY);
    set_user(&service, "add", "ann", "first");
    set_tokens(&service, &["enrol"], &["STOLEN", "ROTATED", "REMOVED", "DISABLED", "LATE"], "first");
    run_tool(&service, &["store", "backup", "backup"]);
    set_tokens(&service, &["enrol"], &["DEV1"], "first");
    run_tool(&service, &["devices", "revoke", "STOLEN", "DEV1"]);
    set_tokens(&service, &["rotate", "--at-once"], &["ROTATED"], "second");
    run_tool(&service, &["devices", "remove", "REMOVED"]);
    run_tool(&service, &["devices", "disable", "DISABLED"]);
    run_tool(&service, &["users", "remove", "ann"]);
    let late = connect_new_device(&service, "LATE");
    let assert_replayed = |service: &Service| {
        for name in ["STOLEN", "ROTATED", "REMOVED", "DISABLED", "DEV1"] {
            assert!(login_error(service, hello(name, "first")).is_some(), "{name}");
        }
        assert!(!run_tool(service, &["users", "list"]).contains("ann"));
    };

    let report = restore(&mut service, &["--replay", "old"]);
    assert!(report.contains("--at-once --file TOKENS`): ROTATED\n"), "{report}");
    service.restart();
    assert_replayed(&service);
    assert_eq!(login_error(&service, late), None, "its first contact was after the backup");
    set_tokens(&service, &["rotate"], &["ROTATED"], "second");
    service.kill();
    service.restart();
    assert_eq!(login_error(&service, hello("ROTATED", "second")), None, "the replay is done once");

    // Run the command that a plain restore suggests, against a service that is already running.
    let report = restore(&mut service, &[]);
    let since = report.split("--since ").nth(1).unwrap().split(' ').next().unwrap();
    service.restart();
    assert_eq!(login_error(&service, hello("STOLEN", "first")), None);
    assert!(
        expect_refusal(&service, &["store", "replay", "backup", "--since", since]).contains("no audit trail")
    );
    run_tool(&service, &["store", "replay", "old", "--since", since]);
    assert_replayed(&service);
}

#[test]
fn replay_reports_and_keeps_failed_actions() {
    let mut service = Service::start(GATEWAY);
    set_tokens(&service, &["enrol"], &["PUMP1"], "first");
    // The gateway's own name is not a valid device name, and the device UNKNOWN does not exist, so it needs
    // no revocation.
    let acts = [("revoke-device", "GATE1"), ("revoke-device", "PUMP1"), ("remove-device", "UNKNOWN")];
    let line = |(act, device)| {
        let details = json!({ "device": device });
        json!({ "time": "2020-01-02T00:00:00Z", "act": act, "outcome": "done", "who": {}, "details": details }).to_string()
    };
    fs::write(service.folder().join("trail.jsonl"), acts.map(line).join("\n")).unwrap();
    let replay = ["store", "replay", "trail.jsonl", "--since", "2020-01-01T00:00:00Z"];
    let online = command(&service, &replay);
    let report = String::from_utf8(online.stdout).unwrap();
    assert!(report.starts_with("Devices revoked now: PUMP1\nFAILED: add-device GATE1: not done"), "{report}");
    assert_eq!((online.status.code(), report.lines().count()), (Some(1), 2));

    service.stop();
    run_tool(&service, &replay);
    service.restart();
    let kept = fs::read_to_string(service.data().join("replay.json")).unwrap();
    assert!(kept.matches("GATE1").count() == 2 && kept.matches("\"do\"").count() == 2, "{kept}");
    assert!(service.status()["problems"].to_string().contains("replay.json were not applied"));
    fs::remove_file(service.data().join("replay.json")).unwrap();
    assert_eq!(service.status()["problems"], json!([]));
}

#[test]
fn re_enrolled_device_connects_with_old_state() {
    let service = Service::start(GATEWAY);
    set_tokens(&service, &["enrol"], &["PUMP1"], "first");
    connect_new_device(&service, "PUMP1");
    let second_store = connect_new_device(&service, "PUMP1");
    run_tool(&service, &["devices", "remove", "PUMP1"]);
    set_tokens(&service, &["enrol"], &["PUMP1"], "first");
    // The first WELCOME is lost.
    assert_eq!(login_error(&service, second_store.clone()), None);
    FrameClient::resume(service.devices(), second_store, Vec::new());
}

#[test]
fn devices_from_another_store_can_be_reset() {
    let (service, names) = (Service::start(GATEWAY), ["PUMP1", "PUMP2"]);
    set_tokens(&service, &["enrol"], &names, "first");
    let foreign = |name| Hello {
        incarnation: mqe::Incarnation(1),
        giver: Some(mqe::StoreIdentity([7; 16])),
        ..hello(name, "first")
    };
    assert_eq!(names.map(|name| login_error(&service, foreign(name))), [Some(ErrorCode::INCARNATION); 2]);
    assert!(service.status()["problems"].to_string().contains("devices reset PUMP1 PUMP2"));
    assert!(run_tool(&service, &["devices", "show", "PUMP2"]).contains("`devices reset PUMP2`"));
    run_tool(&service, &["devices", "reset", "--file", "tokens.txt"]);
    assert_eq!(service.status()["problems"].to_string(), "[]");
    assert_eq!(names.map(|name| login_error(&service, foreign(name))), [None; 2]);
}

pub(crate) fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.is_dir() || path.is_file())
        .flat_map(|path| {
            if path.is_dir() { contents(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() }
        })
        .collect()
}

#[test]
fn offline_commands_are_read_only_and_report_corruption() {
    let mut service = Service::prepare(GATEWAY).with_config("[store]\nsegment_bytes = 1048576");
    service.restart();
    service.mqsc("DEFINE QLOCAL(LAST.ONE)");
    linked::app(&service).put_one("LAST.ONE", "", vec![7; 1_200_000]).unwrap();
    service.kill();
    let before = contents(&service.data());
    assert!(run_tool(&service, &["dmpmqcfg"]).contains("LAST.ONE"));
    assert!(run_tool(&service, &["route", "LAST.ONE"]).contains("LAST.ONE"));
    assert!(contents(&service.data()) == before);

    fs::write(service.data().join("checkpoint"), [0; 8192]).unwrap();
    let command = format!("store salvage {0} {0}.saved", service.data().display());
    let stderr = service.spawn().wait(STOP_TIMEOUT).stderr;
    assert!(stderr.contains(&command), "{stderr}");
}

#[suite::long]
#[test]
fn ids_are_not_used_again_after_a_restore() {
    let mut service = Service::start(GATEWAY);
    run_tool(&service, &["backup", "backup"]);
    service.stop();
    let copy = service.folder().join("copy");
    crate::upgrade::copy_dir(&service.data(), &copy);
    let mut seen = std::collections::BTreeSet::new();
    for way in ["restart", "restore", "restore", "file copy"] {
        if way != "restart" {
            fs::remove_dir_all(service.data()).unwrap();
        }
        match way {
            "restore" => drop(run_tool(&service, &["restore", "backup"])),
            "file copy" => fs::rename(&copy, service.data()).unwrap(),
            _ => {}
        }
        service.restart();
        let mut app = linked::app(&service);
        app.put_one("DEV.QUEUE.1", "", "numbered").unwrap();
        assert!(seen.insert(app.drain("DEV.QUEUE.1")[0].md.msg_id.to_string()), "MsgId after a {way}");
        let model = mq_wire::Mqod {
            object_name: "SYSTEM.DEFAULT.MODEL.QUEUE".parse().unwrap(),
            dynamic_q_name: mq_wire::ObjectName(mq_wire::Chars::truncated("AMQ.*")),
            ..Default::default()
        };
        app.open_object(model, mq_wire::OpenOptions::INPUT_SHARED).unwrap();
        assert!(seen.insert(service.mqsc("DISPLAY QLOCAL(AMQ.*)")), "dynamic queue after a {way}");
        service.stop();
    }
}

#[test]
fn backup_is_refused_if_the_service_sees_another_directory() {
    let service = Service::start(GATEWAY);
    // This link leads each process to its own working directory.
    let elsewhere = service.folder().join("elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    let mut backup = Command::new(GATEWAY);
    backup.args(["backup", "/proc/self/cwd/lost", "--data"]).arg(service.data()).current_dir(elsewhere);
    let output = backup.output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && error.contains("does not see the same"), "{error}");
    assert!(!service.folder().join("lost").exists());
    assert_eq!(service.metric("mqe_backup_last_success_timestamp_seconds"), 0.0);
    let error = expect_refusal(&Service::prepare(GATEWAY), &["restore", "lost"]);
    assert!(error.contains("does not exist") && !error.contains("salvage"), "{error}");
}
