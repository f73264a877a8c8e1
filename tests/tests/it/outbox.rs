//! The outbox from a gateway to a remote queue manager: puts that wait for the queue manager, and puts that
//! cannot be delivered. Also covers messages to a device that are too long for the channel.

use std::process::Command;
use std::time::Duration;

use device_sim::device::{DeviceOptions, FlushResult, NewPut, text_message};
use integration_tests::device::Device;
use integration_tests::linked::get_texts;
use integration_tests::mq::{Mq, dead_letter, persistent};
use integration_tests::mqtt::{self, Client, Packet, QoS};
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_client::GetResult;
use mq_wire::{Feedback, MsgType, OpenOptions, PutOptions, QMgrName, QName, Reason, ReportOptions};
use mqe::frame::PutOutcome;
use pretty_assertions::assert_eq;
use serde_json::Value;

use crate::mqtt::dead_letters;
use crate::{DEVICE_SIM, GATEWAY, http, run_tool};

const TIMEOUT: Duration = Duration::from_secs(30);
const DEAD: &str = "DEV.DEAD.LETTER.QUEUE";

fn start_hq_and_gateway(source: &str, config: &str) -> (Service, Service) {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let gateway = gateway(&hq, source, config);
    (hq, gateway)
}

fn gateway(hq: &Service, source: &str, config: &str) -> Service {
    let mut gateway = remote::gateway(GATEWAY, hq, source, config);
    gateway.restart();
    gateway.wait_until_source("outbox", "RUNNING");
    gateway
}

/// Starts a queue manager with additional MQSC definitions. The script is read again at each start.
fn queue_manager(definitions: &str) -> Service {
    let mut hq = remote::queue_manager(GATEWAY);
    define(&hq, definitions);
    hq.restart();
    hq
}

fn define(hq: &Service, definitions: &str) {
    let script = hq.folder().join("gateway.mqsc");
    std::fs::write(script, format!("{}{definitions}\n", remote::DEFINITIONS)).unwrap();
}

/// Returns the MQSC command that sets MAXMSGL on the channel that the gateway uses.
fn set_maxmsgl(length: u32) -> String {
    format!("ALTER CHANNEL(DEV.ADMIN.SVRCONN) CHLTYPE(SVRCONN) MAXMSGL({length})")
}

fn app(service: &Service) -> Mq {
    Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap()
}

fn text_of_length(length: usize) -> String {
    "long".repeat(length / 4)
}

fn device(gateway: &Service, name: &str) -> Device {
    Device::new(DEVICE_SIM, gateway.devices(), name, gateway.folder())
}

/// Returns the outbox's entry in the status.
fn outbox(gateway: &Service) -> Value {
    gateway.source("outbox")
}

/// Waits until the outbox has `depth` entries. The puts of all removed entries are committed by then.
fn wait_for_outbox_depth(gateway: &Service, depth: u64) {
    wait::until("the outbox", TIMEOUT, || (outbox(gateway)["waiting"] == depth).then_some(()));
}

fn drain_texts(mq: &mut Mq, queue: &str) -> Vec<String> {
    mq.drain(queue).iter().map(|got| String::from_utf8_lossy(&got.data).into_owned()).collect()
}

/// Waits for committed messages on a queue and returns them. The queue depth is not suitable, because it
/// includes uncommitted messages.
#[track_caller]
fn wait_for_messages(mq: &mut Mq, queue: &str) -> Vec<GetResult> {
    wait::until(queue, TIMEOUT, || Some(mq.drain(queue)).filter(|all| !all.is_empty()))
}

/// Puts `texts` from a device to `queue` at the gateway's default queue manager, and returns the outcomes.
/// `change` can modify each put.
#[track_caller]
fn put(gateway: &Service, name: &str, queue: &str, texts: &[String], change: fn(&mut NewPut)) -> FlushResult {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let options = DeviceOptions::new(gateway.devices().to_string(), name.parse().unwrap());
    let queue = QName::new(queue).unwrap();
    runtime.block_on(async {
        let mut device = device_sim::device::Device::open(options).await.unwrap();
        for text in texts {
            let mut put =
                NewPut { queue, queue_manager: QMgrName::BLANK, message: text_message(queue, text.clone()) };
            change(&mut put);
            device.put(put).await.unwrap();
        }
        let flushed = device.flush(TIMEOUT).await.unwrap();
        device.close(Duration::ZERO).await.unwrap();
        flushed
    })
}

/// With `put_wait`, a put is acknowledged only when it has reached MQ. The same holds for a repeat after a
/// crash (exactly-once.md#device-to-mq).
#[test]
fn put_wait_acknowledges_after_remote_commit() {
    let (mut hq, mut gateway) =
        start_hq_and_gateway("put_wait = true", "[devices]\nlong_poll_seconds_max = 1\n");
    hq.stop();
    let lines = ["one", "two", "three"].map(str::to_owned);
    let mut push = device(&gateway, "DEV00001").start_push("DEV.QUEUE.1", &lines, &["--wait", "120"]);
    let waiting = |gateway: &Service, label: &str| {
        wait::until(label, TIMEOUT, || (gateway.status()["area"]["puts_waiting"] == 3).then_some(()));
        wait::until(label, TIMEOUT, || {
            let device = gateway.device("DEV00001")?;
            (device["connected"] == true).then_some(())
        });
        assert_eq!(outbox(gateway)["waiting"], 3, "{label}");
        let taken = gateway.device("DEV00001").unwrap()["counters"]["put_taken"].as_u64();
        assert_eq!(taken.unwrap_or(0), 0, "{label}");
    };
    waiting(&gateway, "three waiting puts");
    gateway.kill();
    gateway.restart();
    waiting(&gateway, "the same three puts, with the device connected again");
    assert!(push.is_running(), "{}", push.log());
    hq.restart();
    push.wait(TIMEOUT).assert_success();
    let mut app = app(&hq);
    assert_eq!(drain_texts(&mut app, "DEV.QUEUE.1"), lines, "each once, in order");
    let status = gateway.status();
    assert_eq!(status["area"]["puts_waiting"], 0);
    assert_eq!(outbox(&gateway)["waiting"], 0);
}

#[test]
fn expired_put_is_reported_and_counted() {
    let (hq, gateway) = start_hq_and_gateway("", "");
    let late = |put: &mut NewPut| {
        put.message.expiry_ms = Some(1);
        if put.message.payload.ends_with(b"report") {
            put.message.descriptor.report = ReportOptions::EXPIRATION_WITH_FULL_DATA;
            put.message.descriptor.reply_to_q = QName::new("DEV.QUEUE.2").unwrap();
            put.message.descriptor.reply_to_q_mgr = QMgrName::new("HQ").unwrap();
        }
    };
    put(&gateway, "DEV00001", "DEV.QUEUE.1", &["late".to_owned(), "late, with a report".to_owned()], late);
    put(&gateway, "DEV00001", "DEV.QUEUE.1", &["in time".to_owned()], |_| {});
    let moved = || (outbox(&gateway)["moved"] == 1).then_some(());
    wait::until("the unexpired put", TIMEOUT, moved);
    let mut app = app(&hq);
    assert_eq!(drain_texts(&mut app, "DEV.QUEUE.1"), ["in time"]);
    let reports = app.drain("DEV.QUEUE.2");
    assert_eq!(reports.len(), 1);
    let md = &reports[0].md;
    assert_eq!((md.msg_type, md.feedback), (MsgType::REPORT, Feedback::EXPIRATION));
    assert_eq!(&reports[0].data[..], b"late, with a report");
    let outbox = outbox(&gateway);
    assert_eq!((&outbox["expired"], &outbox["waiting"]), (&Value::from(2), &Value::from(0)));
    assert!(run_tool(&gateway, &["sources", "list"]).contains("EXPIRED"));
    let (_, metrics) = gateway.get("/metrics");
    let counts = metrics.lines().filter(|line| line.starts_with("mqe_source_messages_expired"));
    let outbox = counts.filter(|line| line.contains("outbox")).collect::<Vec<_>>();
    assert!(outbox.len() == 1 && outbox[0].ends_with(" 2"), "{outbox:?}");
}

/// A message that can never be put is dead-lettered (exactly-once.md#device-to-mq). If the remote dead-letter
/// queue cannot take it, the gateway's own is used.
#[test]
fn oversized_put_is_dead_lettered_without_blocking() {
    let hq = queue_manager(&format!("DEFINE QLOCAL(SHORT) MAXMSGL(1000)\n{}", set_maxmsgl(50_000)));
    let gateway = gateway(&hq, "", "");
    let (mut app, mut local_app) = (app(&hq), app(&gateway));
    let reported = |put: &mut NewPut| {
        put.message.descriptor.report = ReportOptions::EXCEPTION;
        put.message.descriptor.reply_to_q = QName::new("DEV.QUEUE.2").unwrap();
        put.message.descriptor.reply_to_q_mgr = QMgrName::new("HQ").unwrap();
    };
    put(&gateway, "DEV00001", "SHORT", &[text_of_length(2_000), "short".to_owned()], |_| {});
    assert_eq!(wait_for_messages(&mut app, "SHORT")[0].data, "short");
    let letters = app.drain(DEAD);
    let (header, body) = dead_letter(&letters[0]);
    assert_eq!((letters.len(), header.reason, body.len()), (1, Reason::MSG_TOO_BIG_FOR_Q, 2_000));
    // Both this message and its dead letter are too long for the channel.
    put(&gateway, "DEV00001", "DEV.QUEUE.1", &[text_of_length(100_000), "behind it".to_owned()], reported);
    let received = wait_for_messages(&mut app, "DEV.QUEUE.1");
    assert_eq!((received.len(), &received[0].data[..]), (1, &b"behind it"[..]));
    let letters = local_app.drain(DEAD);
    let (header, body) = dead_letter(&letters[0]);
    assert_eq!((letters.len(), header.reason, body.len()), (1, Reason::MSG_TOO_BIG_FOR_CHANNEL, 100_000));
    assert_eq!(
        (header.dest_q_name.to_string(), header.dest_q_mgr_name.to_string()),
        ("DEV.QUEUE.1".to_owned(), "HQ".to_owned())
    );
    let feedback = Feedback(Reason::MSG_TOO_BIG_FOR_CHANNEL.0);
    assert_eq!(wait_for_messages(&mut app, "DEV.QUEUE.2")[0].md.feedback, feedback);
    wait::until("an empty outbox", TIMEOUT, || (outbox(&gateway)["waiting"] == 0).then_some(()));
    let outbox = outbox(&gateway);
    assert_eq!((&outbox["dead_lettered"], &outbox["waiting"]), (&Value::from(2), &Value::from(0)));
    assert_eq!(hq.depth(DEAD), 0);
}

/// A message is parked if there is no dead-letter queue, or the put to it fails.
#[test]
fn oversized_put_is_parked_or_refused() {
    let hq = queue_manager(&set_maxmsgl(50_000));
    let mut gateway = remote::gateway(GATEWAY, &hq, "", "");
    let script = gateway.folder().join("no-letters.mqsc");
    std::fs::write(&script, "ALTER QMGR DEADQ(' ')\n").unwrap();
    gateway = gateway.with_args(&["--mqsc", &script.display().to_string()]);
    gateway.restart();
    gateway.wait_until_source("outbox", "RUNNING");
    put(&gateway, "DEV00001", "DEV.QUEUE.1", &[text_of_length(100_000), "behind it".to_owned()], |_| {});
    wait::until("the next message", TIMEOUT, || (hq.depth("DEV.QUEUE.1") == 1).then_some(()));
    wait::until("the oversized message is parked", TIMEOUT, || {
        (outbox(&gateway)["parked"] == 1).then_some(())
    });
    assert!(run_tool(&gateway, &["park", "list"]).contains("GATE1"));

    let waiting = self::gateway(&hq, "put_wait = true", "");
    let flushed =
        put(&waiting, "DEV00001", "DEV.QUEUE.1", &[text_of_length(100_000), "the next".to_owned()], |_| {});
    let outcomes: Vec<PutOutcome> = flushed.outcomes.iter().map(|(_, outcome)| *outcome).collect();
    assert_eq!(outcomes, [PutOutcome::Refused(Reason::MSG_TOO_BIG_FOR_CHANNEL), PutOutcome::Taken]);
    assert_eq!(drain_texts(&mut app(&hq), "DEV.QUEUE.1"), ["behind it", "the next"]);
    assert_eq!((waiting.depth(DEAD), hq.depth(DEAD)), (0, 0));
}

/// Messages between devices pass through the exits and bypass every queue manager. A device can use an
/// application's address syntax, or name the target device as the queue manager.
#[test]
fn devices_can_message_each_other() {
    let (hq, gateway) = start_hq_and_gateway("", "");
    let alone = Service::start(GATEWAY);
    for gateway in [&gateway, &alone] {
        let targets = ["INBOX%DEV00002", "INBOX%DEV00002@GATE1", "INBOX@DEV00002"];
        for to in targets {
            device(gateway, "DEV00001").push(to, &[to.to_owned()]);
        }
        let received = device(gateway, "DEV00002").pull(targets.len());
        for (message, to) in received.iter().zip(targets) {
            assert_eq!(
                (&message["queue"], &message["payload"]),
                (&"INBOX".into(), &to.into()),
                "{message:#}"
            );
        }
    }
    assert_eq!((outbox(&gateway)["moved"].as_u64(), hq.depth(DEAD), alone.depth(DEAD)), (Some(0), 0, 0));
}

#[test]
fn oversized_message_blocks_source_until_maxmsgl_raised() {
    let mut hq = queue_manager(&set_maxmsgl(50_000));
    let gateway = gateway(&hq, "", "");
    let mut app = app(&hq);
    // Commit the messages together, so that they form one batch.
    let target = app.open("ORDERS%DEV00001", "GATE1", OpenOptions::OUTPUT).unwrap();
    for text in ["before it".to_owned(), text_of_length(100_000), "behind it".to_owned()] {
        app.put(target, persistent(), PutOptions::SYNCPOINT, text).unwrap();
    }
    app.commit().unwrap();
    assert_eq!(device(&gateway, "DEV00001").pull(1)[0]["payload"], "before it");
    let reason = wait::until("a reason", TIMEOUT, || {
        let source = gateway.source("remote");
        let reason = source["reason"].as_str().unwrap_or_default().to_owned();
        (source["state"] == "RETRYING" && reason.contains("MAXMSGL")).then_some(reason)
    });
    assert!(reason.contains("GATE1") && reason.contains("DEV.ADMIN.SVRCONN"), "{reason}");
    assert!(gateway.status()["problems"].to_string().contains("MAXMSGL"));
    assert_eq!(hq.depth("GATE1"), 2, "both messages stay on the queue");
    hq.stop();
    define(&hq, &set_maxmsgl(200_000));
    hq.restart();
    let pulled = device(&gateway, "DEV00001").pull(2);
    assert_eq!(pulled[0]["payload"].as_str().unwrap().len(), 100_000);
    assert_eq!(pulled[1]["payload"], "behind it");
}

#[test]
fn corrupt_entry_blocks_its_device_until_dropped() {
    let (mut hq, mut gateway) = start_hq_and_gateway("", "");
    hq.stop();
    let puts = ["before it", "NEEDLE IN THE OUTBOX", "behind it"].map(str::to_owned);
    put(&gateway, "DEV00001", "DEV.QUEUE.1", &puts, |_| {});
    gateway.stop();
    assert_eq!(super::damaged::corrupt_journal(&gateway, b"NEEDLE"), 1, "the entry is in the journal once");
    gateway.restart();
    put(&gateway, "DEV00002", "DEV.QUEUE.1", &["another device".to_owned()], |_| {});
    hq.restart();
    let mut app = app(&hq);
    wait_for_outbox_depth(&gateway, 2);
    assert_eq!(drain_texts(&mut app, "DEV.QUEUE.1"), ["before it", "another device"]);
    let problem = |gateway: &Service| {
        let status = gateway.status();
        let problems = status["problems"].as_array().unwrap().clone();
        problems.iter().map(Value::to_string).find(|problem| problem.contains("sources discard hq"))
    };
    let problem_text = wait::until("a problem that names the drop command", TIMEOUT, || problem(&gateway));
    let id = problem_text.rsplit("sources discard hq ").next().unwrap().split('`').next().unwrap().to_owned();
    run_tool(&gateway, &["sources", "drop", "hq", &id]);
    wait_for_outbox_depth(&gateway, 0);
    assert_eq!(drain_texts(&mut app, "DEV.QUEUE.1"), ["behind it"]);
    wait::until("the problem is cleared", TIMEOUT, || problem(&gateway).is_none().then_some(()));
    assert!(gateway.log().contains("was dropped and its message is lost"));
    // Repeating the command fails, so it cannot drop another entry.
    let again =
        Command::new(GATEWAY).args(["sources", "drop", "hq", &id, "--data"]).arg(gateway.data()).output();
    let again = again.unwrap();
    assert!(!again.status.success());
    assert!(String::from_utf8_lossy(&again.stderr).contains("has no entry"), "{again:?}");
}

fn start_with_protocols(hq: &Service, source: &str) -> Service {
    let mut gateway = remote::gateway(GATEWAY, hq, source, "").with_protocols();
    gateway.restart();
    gateway
}

#[test]
fn put_that_can_never_succeed_is_refused_before_its_acknowledgement() {
    let hq = queue_manager("");
    let gateway = start_with_protocols(&hq, "outbox_bytes_max = 10000");
    let too_long = text_of_length(12_000);
    let puts = [
        ("Mq-Type: 1", "request", "2027"),
        ("Mq-Type: 0", "untyped", "2029"),
        ("Mq-Format: MQHRF2", "plain text", "2334"),
        ("Mq-Priority: 1", &too_long, "2030"),
    ];
    for (header, body, reason) in puts {
        let response = http::call(&gateway, "POST queues/DEV.QUEUE.1", &[header], body);
        assert!((400..500).contains(&response.status) && response.body.contains(reason), "{response:?}");
    }
    assert_eq!(http::call(&gateway, "POST queues/DEV.QUEUE.1", &[], "valid").status, 201);
    assert_eq!(wait_for_messages(&mut app(&hq), "DEV.QUEUE.1")[0].data, "valid");
}

#[test]
fn retried_put_goes_to_the_default_source() {
    let mut hq = queue_manager("");
    hq.stop();
    let config = "[[exit]]\nkind = 'size-limit'\ndata = 'max=1'";
    let mut gateway = remote::gateway(GATEWAY, &hq, "", config).with_protocols();
    gateway.restart();
    let mut client = Client::connect(&gateway, mqtt::connect("DEV1", true), false);
    let mut put_refused = |text, letters| {
        client.send(Packet::Publish(mqtt::publish("devices/DEV1/out/DEV.QUEUE.1", QoS::AtMostOnce, 0, text)));
        wait::until("the dead letter", TIMEOUT, || (gateway.depth(DEAD) == letters).then_some(()));
    };
    // The gateway learns the name of the queue manager when it first connects.
    put_refused("before", 1);
    hq.restart();
    gateway.wait_until_source("outbox", "RUNNING");
    put_refused("after", 2);
    let causes = run_tool(&gateway, &["dead-letters", "list", "--causes"]);
    assert!(causes.contains("DEV.QUEUE.1 at HQ"), "{causes}");

    run_tool(&gateway, &["dead-letters", "retry", "--all", "--yes", "--skip-exits"]);
    assert_eq!(gateway.depth("DEV.QUEUE.1"), 0);
    assert_eq!(get_texts(&mut app(&hq), "DEV.QUEUE.1", 2), ["before", "after"]);
}

#[test]
fn expiry_stays_within_the_maximum_of_mq() {
    let hq = queue_manager("");
    let gateway = start_with_protocols(&hq, "");
    let mut client = Client::connect(&gateway, mqtt::connect("DEV1", true), false);
    let mut publish = mqtt::publish("devices/DEV1/out/DEV.QUEUE.1", QoS::AtLeastOnce, 1, "for five years");
    publish.properties.get_or_insert_default().message_expiry_interval = Some(5 * 365 * 86_400);
    client.put(publish);
    let expiry = wait_for_messages(&mut app(&hq), "DEV.QUEUE.1")[0].md.expiry;
    assert!((999_990_000..=999_999_999).contains(&expiry), "{expiry}");
}

#[test]
fn changed_dead_letter_queue_is_opened_again() {
    let hq = queue_manager(&format!("DEFINE QALIAS(LETTERS) TARGET({DEAD})"));
    let gateway = start_with_protocols(&hq, "dead_letter_queue = 'LETTERS'");
    for text in ["first", "second"] {
        assert_eq!(http::call(&gateway, "POST queues/NO.SUCH.QUEUE", &[], text).status, 201);
        wait_for_outbox_depth(&gateway, 0);
        assert_eq!(dead_letters(&hq, 1), [(Reason::UNKNOWN_OBJECT_NAME, text.into())]);
        hq.mqsc("ALTER QALIAS(LETTERS) TARGET(DEV.QUEUE.3) FORCE");
        hq.mqsc(&format!("ALTER QALIAS(LETTERS) TARGET({DEAD}) FORCE"));
    }
}
