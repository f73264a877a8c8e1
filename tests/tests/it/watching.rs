//! Operator commands that inspect devices and their messages: lists, diagnostics, message removal, traces,
//! and the resulting audit entries.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::frames::Frames;
use integration_tests::mq::{Mq, persistent};
use integration_tests::service::Service;
use integration_tests::wait;
use mq_wire::{Mqmd, OpenOptions, PutOptions};
use mqe::frame::Frame;
use mqe::{Incarnation, SessionId};
use pretty_assertions::assert_eq;
use serde_json::Value;

use crate::{DEVICE_SIM, GATEWAY, command, refused, tool};

const TIME: Duration = Duration::from_secs(30);

/// Puts `count` messages, cycling through three priorities, and waits until the gateway has stored them.
fn put(service: &Service, queue: &str, count: i32, data: &[u8]) {
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let handle = app.open(queue, "GATE1", OpenOptions::OUTPUT).unwrap();
    for number in 0..count {
        app.put(handle, Mqmd { priority: number % 3, ..persistent() }, PutOptions::SYNCPOINT, data.to_vec())
            .unwrap();
    }
    app.commit().unwrap();
    service.wait_until_handed_over();
}

#[track_caller]
fn json(service: &Service, line: &str) -> Value {
    serde_json::from_str(&tool(service, &line.split(' ').chain(["--json"]).collect::<Vec<_>>())).unwrap()
}

fn column(list: &Value, key: &str) -> Vec<String> {
    list.as_array().unwrap().iter().map(|item| item[key].as_str().unwrap().to_owned()).collect()
}

fn connect(service: &Service, name: &str) -> Frames {
    Frames::connect(service.devices(), name, Incarnation(0), SessionId(0))
}

/// Receives up to `messages` messages without confirming them.
fn take(device: &mut Frames, messages: u32) {
    device.send(&Frame::Get { messages, bytes: 1 << 20, wait_ms: 0 });
    while !matches!(device.receive(), Frame::End { .. }) {}
}

/// Returns all items of a paged API list, and calls `between` between pages.
fn pages(service: &Service, path: &str, mut between: impl FnMut()) -> Value {
    let (mut items, mut after) = (Vec::new(), String::new());
    loop {
        let page: Value = serde_json::from_str(&service.get(&format!("{path}{after}")).1).unwrap();
        items.extend(page["items"].as_array().unwrap().clone());
        let Some(next) = page["next"].as_str() else { return items.into() };
        after = format!("&after={next}");
        between();
    }
}

#[track_caller]
fn has(text: String, part: &str) {
    assert!(text.contains(part), "{part:?} is not in\n{text}");
}

#[test]
fn who_has_messages_how_many_how_old_and_when_last_seen() {
    let mut service = Service::start(GATEWAY);
    for (device, count) in [("DEV1", 1), ("DEV2", 3), ("DEV3", 2), ("DEV4", 2)] {
        put(&service, &format!("Q%{device}"), count, b"x");
    }
    let connected = connect(&service, "DEV0");
    for (options, expected) in [
        ("--waiting", "DEV1 DEV2 DEV3 DEV4"),
        ("--connected", "DEV0"),
        ("*3", "DEV3"),
        ("--sort waiting --limit 2", "DEV2 DEV3"),
        ("--sort last-seen", "DEV1 DEV2 DEV3 DEV4 DEV0"),
        ("--sort oldest", "DEV1 DEV2 DEV3 DEV4 DEV0"),
        ("--unseen-for 1d", ""),
        ("--never-seen", "DEV1 DEV2 DEV3 DEV4"),
        ("--older-than 0s --offline", "DEV1 DEV2 DEV3 DEV4"),
        ("--older-than 1d", ""),
        ("--class none", ""),
    ] {
        assert_eq!(
            column(&json(&service, &format!("devices list {options}")), "name").join(" "),
            expected,
            "{options}"
        );
    }
    let paged = |sort: &str| {
        column(&pages(&service, &format!("/devices?limit=2&sort={sort}"), || ()), "name").join(" ")
    };
    assert_eq!([paged("name"), paged("waiting")], ["DEV0 DEV1 DEV2 DEV3 DEV4", "DEV2 DEV3 DEV4 DEV1 DEV0"]);
    for wrong in ["/devices?after=x", "/devices?sort=x", "/devices?wating=true", "/devices/a+b", "/trace/x"] {
        assert_eq!(service.get(wrong).0, 400, "{wrong}");
    }
    has(tool(&service, &["devices", "list"]), "never");
    has(tool(&service, &["status"]), "backlog        4 devices");
    has(
        refused(&service, &["status", "--admin", "127.0.0.1:1"]),
        "no response from the service at 127.0.0.1:1",
    );
    let metrics = service.get("/metrics").1;
    assert!(!metrics.contains("DEV") && !metrics.contains("mqe_core_apply_seconds_count 0\n"), "{metrics}");
    has(metrics, "mqe_devices_with_messages 4\n");

    drop(connected);
    wait::until("the close", TIME, || (service.device("DEV0")?["connected"] == false).then_some(()));
    let before = json(&service, "devices list");
    assert!(before[0]["last_seen_ms"].is_u64() && before[1]["oldest_ms"].is_u64(), "{before}");
    service.stop();
    service.restart();
    assert_eq!(json(&service, "devices list"), before);
}

#[test]
fn show_says_why_a_device_gets_nothing() {
    let service = Service::start(GATEWAY);
    let (show, says) =
        (["devices", "show", "PUMP.7"], |part| has(tool(&service, &["devices", "show", "PUMP.7"]), part));
    let _trying = Device::new(DEVICE_SIM, service.devices(), "STRANGER", service.folder()).start_pull(&[]);
    wait::until("a refusal", TIME, || {
        service.get("/devices/STRANGER").1.contains("was refused at").then_some(())
    });
    put(&service, "Q%PUMP.7", 1, b"x");
    has(refused(&service, &show), "1 messages are parked for it: `park release --device PUMP.7`");
    assert_eq!(column(&json(&service, "park list --device PUMP.7"), "device"), ["PUMP.7"]);
    assert_eq!(tool(&service, &["park", "list", "--device", "OTHER", "--json"]), "[]\n");
    tool(&service, &["park", "release", "--device", "PUMP.7"]);
    says("it has never connected");
    let mut device = connect(&service, "PUMP.7");
    says("is not requesting messages");
    take(&mut device, 1);
    says("1 messages that it has not confirmed");
    tool(&service, &["devices", "pause", "PUMP.7"]);
    says("it is paused; run `devices resume PUMP.7`");
    tool(&service, &["devices", "disable", "PUMP.7"]);
    says("it is disabled and cannot connect");
    tool(&service, &["sources", "pause"]);
    service.wait_until_source("local", "PAUSED");
    says("source local is PAUSED");
}

#[test]
fn p80_pages_show_each_message_that_stays_once_and_change_nothing() {
    let service = Service::start(GATEWAY);
    put(&service, "Q%DEV1", 1_000, b"x");
    put(&service, "OTHER%DEV1", 2, b"x");
    let mut device = connect(&service, "DEV1");
    take(&mut device, 5);
    let all = json(&service, "messages DEV1");
    assert_eq!(column(&all, "state").iter().filter(|state| *state == "in-doubt").count(), 5);
    assert_eq!(column(&json(&service, "messages DEV1 --queue OTHER"), "id"), column(&all, "id")[1_000..]);
    assert_eq!(json(&service, "messages DEV1"), all);
    let seen = pages(&service, "/devices/DEV1/messages?limit=100", || {
        let doubt = json(&service, "messages DEV1 --limit 30");
        let uids = doubt.as_array().unwrap().iter().filter(|message| message["state"] == "in-doubt");
        device.send(&Frame::Confirm(
            uids.filter_map(|message| mqe::Uid::from_text(message["uid"].as_str()?)).collect(),
        ));
        take(&mut device, 5);
    });
    let (seen, stayed) = (column(&seen, "id"), column(&json(&service, "messages DEV1"), "id"));
    let once = BTreeSet::from_iter(&seen);
    assert!(once.len() == seen.len() && stayed.len() < 1_002 && stayed.iter().all(|id| once.contains(id)));
}

#[test]
fn p08_a_message_is_shown_whole_and_never_without_a_line_in_the_audit_trail() {
    let service = Service::start(GATEWAY);
    let data: Vec<u8> = (0..=255).cycle().take(20_480).collect();
    put(&service, "Q%DEV1", 1, &data);
    let id = &column(&json(&service, "messages DEV1"), "uid")[0];
    assert!(command(&service, &["messages", "DEV1", "--show", id, "--raw"]).stdout == data);
    has(tool(&service, &["messages", "DEV1", "--show", id]), "showing 4096 of 20480 bytes");
    tool(&service, &["devices", "add", "DEV2"]);
    has(refused(&service, &["messages", "DEV2", "--show", id]), "has no message");

    let file = service.data().join("audit.jsonl");
    let trail: Value =
        fs::read_to_string(&file).unwrap().lines().map(|line| line.parse::<Value>().unwrap()).collect();
    assert_eq!(
        column(&trail, "act").join(" "),
        "list-messages read-message read-message add-device add-device read-message"
    );
    assert_eq!(column(&trail, "outcome").join(" "), "done done done asked done refused");
    assert!(trail[1]["details"]["id"] == **id && trail[1]["who"]["address"].is_string(), "{trail}");

    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    has(refused(&service, &["messages", "DEV1", "--show", id]), "the audit trail is not writable");
    has(tool(&service, &["devices", "purge", "DEV1"]), "1 messages");
    has(tool(&service, &["status"]), "PROBLEM: cannot write the audit trail");
    has(service.log(), "purge-device");

    fs::write(service.data().join("admin.token"), "0".repeat(64)).unwrap();
    has(refused(&service, &["status"]), "invalid token");
    let access = || fs::read_to_string(service.data().join("audit-access.jsonl")).ok();
    wait::until("the line", TIME, || access().filter(|lines| lines.contains("invalid token")));
}

#[test]
fn what_is_in_doubt_is_removed_by_force_only_and_removals_survive_a_kill() {
    let mut service = Service::start(GATEWAY);
    put(&service, "Q%DEV1", 3, b"x");
    take(&mut connect(&service, "DEV1"), 1);
    // The list is in delivery order, so the in-doubt message, which has the highest priority, is last after
    // the reversal.
    let mut ids = column(&json(&service, "messages DEV1"), "id");
    ids.reverse();
    tool(&service, &["messages", "DEV1", "--remove", &ids[0]]);
    has(refused(&service, &["messages", "DEV1", "--remove", &ids[0]]), "has no message");
    has(tool(&service, &["devices", "purge", "DEV1"]), "1 were kept because they are in doubt");
    has(refused(&service, &["messages", "DEV1", "--remove", &ids[2]]), "--force");
    tool(&service, &["messages", "DEV1", "--remove", &ids[2], "--force"]);
    has(tool(&service, &["devices", "purge", "DEV1"]), "0 messages");
    assert_eq!(tool(&service, &["park", "purge"]), "", "an act that changes nothing is answered too");
    service.kill();
    service.restart();
    let device = service.device("DEV1").unwrap();
    assert_eq!([&device["bytes"], &device["counters"]["purged"], &device["counters"]["forced"]], [0, 2, 1]);
}

#[test]
fn messages_whose_entries_have_left_memory_are_listed_and_removed() {
    let mut service = Service::prepare(GATEWAY).with_config("[store]\nindex_bytes_max = 0\n");
    service.restart();
    put(&service, "Q%DEV1", 3, b"x");
    let evicted = || {
        wait::until("the eviction", TIME, || {
            (service.status()["area"]["evicted_devices"] == 1).then_some(())
        });
    };
    evicted();
    assert!(service.device("DEV1").unwrap()["oldest_ms"].is_u64());
    let ids = column(&json(&service, "messages DEV1"), "id");
    evicted();
    tool(&service, &["messages", "DEV1", "--remove", &ids[0]]);
    assert_eq!(column(&json(&service, "messages DEV1"), "id"), ids[1..]);
}

#[test]
fn a_long_trace_counts_the_events_that_it_omits() {
    let service = Service::start(GATEWAY);
    put(&service, "Q%DEV1", 1_002, b"x");
    let trace = json(&service, "trace DEV1");
    assert_eq!((&trace["events_omitted"], &trace["totals"]["stored"]), (&2.into(), &1_002.into()));
    has(tool(&service, &["trace", "DEV1"]), "2 earlier events are not shown; all events: 1002 stored");
}

#[test]
fn trace_tells_the_way_of_a_message_by_any_of_its_names() {
    let mut service = Service::start(GATEWAY);
    put(&service, "Q%DEV1", 1, b"x");
    let message = json(&service, "messages DEV1");
    let mut device = connect(&service, "DEV1");
    take(&mut device, 1);
    let mut device = device.again(service.devices(), "DEV1");
    take(&mut device, 1);
    device.send(&Frame::Confirm(vec![mqe::Uid::from_text(&column(&message, "uid")[0]).unwrap()]));
    device.receive();
    for name in ["id", "uid", "message_id"] {
        let trace = json(&service, &format!("trace {}", column(&message, name)[0]));
        assert_eq!(
            column(&trace["events"], "event").join(" "),
            "stored sent waits_again sent delivered",
            "{name}"
        );
    }
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let lost = app.put_md("NO.SUCH.QUEUE", "GATE1", persistent(), "x").unwrap().msg_id;
    put(&service, "Q%DEV2", 1, b"x");
    has(tool(&service, &["trace", &format!("ID:{lost}")]), "dead lettered: 2085");

    let waiting = json(&service, "messages DEV2");
    service.stop().succeeded();
    service.restart();
    let delivered = column(&message, "id").remove(0);
    assert_eq!(column(&json(&service, &format!("trace {delivered}"))["events"], "event").len(), 5);

    service.stop().succeeded();
    fs::remove_dir_all(service.data().join("history")).unwrap();
    service.restart();
    has(tool(&service, &["trace", &column(&waiting, "id")[0]]), "the message is waiting for DEV2");
    has(refused(&service, &["trace", &delivered]), "the history goes back to");
    assert_eq!(json(&service, "messages DEV2"), waiting, "with its age");
}

#[test]
fn trace_has_the_puts_of_devices_and_survives_a_kill() {
    let mut service = Service::start(GATEWAY);
    Device::new(DEVICE_SIM, service.devices(), "DEV1", service.folder())
        .push("DEV.QUEUE.1", &["up".to_owned()]);
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let msg_id = app.drain("DEV.QUEUE.1")[0].md.msg_id;
    wait::until("the event on disk", TIME, || (service.metric("mqe_history_events") == 1.0).then_some(()));
    service.kill();
    service.restart();
    for name in [msg_id.to_string(), "DEV1".to_owned()] {
        let events = json(&service, &format!("trace {name}"))["events"].clone();
        assert_eq!([column(&events, "event"), column(&events, "device")], [["put_taken"], ["DEV1"]]);
    }
}
