//! An undeliverable message is dead-lettered with its original destination names, and does not block other
//! messages.

use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::mq::{Mq, dead_letter, persistent};
use integration_tests::service::Service;
use integration_tests::wait;
use mq_wire::{FormatName, Mqmd, Persistence, Reason, ReportOptions};
use pretty_assertions::assert_eq;

use crate::{DEVICE_SIM, GATEWAY, expect_refusal, run_tool};

const DEAD: &str = "DEV.DEAD.LETTER.QUEUE";
const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn bad_addresses_are_dead_lettered_without_blocking() {
    let service = Service::start(GATEWAY);
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    // Invalid queue names at the gateway, each with the reason code that MQOPEN would return for it.
    let bad = [
        ("ORDERS", Reason::UNKNOWN_OBJECT_NAME),
        ("%DEV00001", Reason::UNKNOWN_OBJECT_NAME),
        ("ORDERS%", Reason::UNKNOWN_OBJECT_Q_MGR),
        ("%", Reason::UNKNOWN_OBJECT_NAME),
    ];
    // A message with `DISCARD_MSG` is discarded instead of dead-lettered.
    let discard = Mqmd { report: ReportOptions::DISCARD_MSG, ..persistent() };
    app.put_md("ORDERS", "GATE1", discard, "discarded").unwrap();
    for (index, (queue, _)) in bad.iter().enumerate() {
        app.put_one(queue, "GATE1", format!("bad {index}")).unwrap();
        app.put_one("ORDERS%DEV00001", "GATE1", format!("good {index}")).unwrap();
    }

    let device = Device::new(DEVICE_SIM, service.devices(), "DEV00001", service.folder());
    let payloads: Vec<String> =
        device.pull(bad.len()).iter().map(|m| m["payload"].as_str().unwrap().to_owned()).collect();
    let expected: Vec<String> = (0..bad.len()).map(|index| format!("good {index}")).collect();
    assert_eq!(payloads, expected);

    wait::until("all dead letters", TIMEOUT, || (service.depth(DEAD) == bad.len() as u64).then_some(()));
    let dead = app.drain(DEAD);
    assert_eq!(dead.len(), bad.len());
    for (index, (got, (queue, reason))) in dead.iter().zip(bad).enumerate() {
        let (header, body) = dead_letter(got);
        assert_eq!(header.dest_q_name.to_string(), queue);
        assert_eq!(header.dest_q_mgr_name.to_string(), "GATE1", "{queue}");
        assert_eq!(header.reason, reason, "{queue}");
        assert_eq!(header.format, FormatName::STRING, "{queue}");
        assert_eq!(got.md.persistence, Persistence::PERSISTENT, "{queue}");
        assert_eq!(&body[..], format!("bad {index}").as_bytes(), "{queue}");
    }
    let status = wait::until("the counters include the discarded message", TIMEOUT, || {
        Some(service.status()).filter(|status| status["sources"][0]["discarded"] == 1)
    });
    assert_eq!(status["sources"][0]["state"], "RUNNING", "{status:#}");
    assert_eq!(status["sources"][0]["dead_lettered"], bad.len());
}

#[test]
fn message_for_full_device_is_dead_lettered() {
    let mut service = Service::prepare(GATEWAY).with_args(&["--config", "small.toml"]);
    std::fs::write(service.folder().join("small.toml"), "[devices]\nmessages_max = 3\n").unwrap();
    service.restart();
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    for index in 0..5 {
        app.put_one("ORDERS%DEV00001", "GATE1", format!("message {index}")).unwrap();
    }
    app.put_one("ORDERS%DEV00002", "GATE1", "for another").unwrap();

    let dead = wait::until("the dead letters", TIMEOUT, || {
        (service.depth(DEAD) == 2 && service.depth("GATE1") == 0).then(|| app.drain(DEAD))
    });
    for (index, got) in dead.iter().enumerate() {
        let (header, body) = dead_letter(got);
        assert_eq!(header.reason, Reason::Q_FULL);
        assert_eq!(header.dest_q_name.to_string(), "ORDERS%DEV00001");
        assert_eq!(header.dest_q_mgr_name.to_string(), "GATE1");
        assert_eq!(&body[..], format!("message {}", index + 3).as_bytes());
    }
    let pull = |name: &str, count| {
        let pulled = Device::new(DEVICE_SIM, service.devices(), name, service.folder()).pull(count);
        pulled.iter().map(|message| message["payload"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(pull("DEV00001", 3), ["message 0", "message 1", "message 2"]);
    assert_eq!(pull("DEV00002", 1), ["for another"]);
    // The device accepts messages again once it has free capacity.
    app.put_one("ORDERS%DEV00001", "GATE1", "later").unwrap();
    assert_eq!(pull("DEV00001", 1), ["later"]);
}

/// A message is parked if there is no dead-letter queue, or the put to it fails.
#[test]
fn overflow_is_parked_without_dead_letter_queue() {
    let service = Service::prepare(GATEWAY).with_config("[devices]\nmessages_max = 3\n");
    let script = service.folder().join("no-letters.mqsc");
    std::fs::write(&script, "ALTER QMGR DEADQ(' ')\n").unwrap();
    let mut service = service.with_args(&["--mqsc", &script.display().to_string()]);
    service.restart();
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    for index in 0..5 {
        app.put_one("ORDERS%DEV00001", "GATE1", format!("message {index}")).unwrap();
    }
    app.put_one("ORDERS%DEV00002", "GATE1", "for another").unwrap();
    service.wait_until_transferred();

    let status = service.status();
    let source = &status["sources"][0];
    assert_eq!((&source["state"], &source["parked"]), (&"RUNNING".into(), &2.into()), "{status:#}");
    // These messages are not waiting for a device to be enrolled, so they are parked under the gateway's own
    // name until an operator acts on them or they expire.
    let parked = run_tool(&service, &["park", "list"]);
    assert!(parked.contains("\nGATE1 ") && !parked.contains("\nDEV00001"), "{parked}");
    let pull = |name: &str, count| {
        let pulled = Device::new(DEVICE_SIM, service.devices(), name, service.folder()).pull(count);
        pulled.iter().map(|message| message["payload"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(pull("DEV00001", 3), ["message 0", "message 1", "message 2"]);
    assert_eq!(pull("DEV00002", 1), ["for another"]);
    // The device has capacity now. Releasing the messages routes them again from the start.
    let done = run_tool(&service, &["park", "release", "--device", "GATE1"]);
    assert!(done.starts_with("2 messages"), "{done}");
    let mut again = pull("DEV00001", 2);
    again.sort();
    assert_eq!(again, ["message 3", "message 4"]);
    assert_eq!(service.status()["area"]["ends"]["returned"], 2);
    assert!(expect_refusal(&service, &["devices", "add", "GATE1"]).contains("cannot be used for a device"));
}
