//! Interoperability with IBM's unmodified Java classes: every MQI verb, and a fleet whose traffic is captured
//! and decoded by an independent dissector.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::java::Java;
use integration_tests::process::Process;
use integration_tests::relay::CapturingProxy;
use integration_tests::service::Service;
use integration_tests::{remote, tools};
use pretty_assertions::assert_eq;
use serde_json::Value;

use crate::{DEVICE_SIM, GATEWAY};

const SIZE: usize = 200;
const TIMEOUT: Duration = Duration::from_secs(180);
/// The number of devices that are simulated concurrently.
const CONCURRENT_DEVICES: usize = 4;

/// Valid segments that the dissector reports as malformed, as (dissector message, reason).
///
/// There are none at present. Segments that the dissector does not support (MQCONN with a body of 472 bytes
/// at FAP 15 and above, SPI RESERVE) are shown as unknown, not as malformed.
const DISSECTOR_FALSE_POSITIVES: &[(&str, &str)] = &[];

/// Returns the Java test programs, which are compiled once for all tests.
pub(crate) fn java() -> &'static Java {
    static JAVA: OnceLock<Java> = OnceLock::new();
    let prepare = || {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("interop-it");
        std::fs::create_dir_all(&folder).unwrap();
        Java::prepare(&folder)
    };
    JAVA.get_or_init(prepare)
}

fn strings(args: &[&dyn ToString]) -> Vec<String> {
    args.iter().map(|arg| arg.to_string()).collect()
}

#[suite::java]
#[test]
fn java_client_runs_every_mqi_verb() {
    let java = java();
    let service = Service::start(GATEWAY);
    let exited = java.run("Verbs", &strings(&[&service.mq().port()]), service.folder(), TIMEOUT);
    let failed: Vec<&str> = exited.stdout.lines().filter(|line| line.starts_with("FAILED")).collect();
    assert!(
        failed.is_empty() && exited.status.success(),
        "{failed:#?}\n{}\n{}",
        exited.stdout,
        exited.stderr
    );
    assert!(exited.stdout.contains(" passed, 0 failed"), "{}", exited.stdout);
}

/// Runs an administration program that uses IBM's PCFMessageAgent, and creates and deletes a queue.
#[suite::java]
#[test]
fn java_client_administers_with_pcf() {
    let java = java();
    let service = Service::start(GATEWAY);
    let exited = java.run("Administration", &strings(&[&service.mq().port()]), service.folder(), TIMEOUT);
    let failed: Vec<&str> = exited.stdout.lines().filter(|line| line.starts_with("FAILED")).collect();
    assert!(
        failed.is_empty() && exited.status.success(),
        "{failed:#?}\n{}\n{}",
        exited.stdout,
        exited.stderr
    );
    assert!(exited.stdout.contains(" passed, 0 failed"), "{}", exited.stdout);
}

/// The basic use case, with one definition in MQ. IBM's classes put a message to `QueueA%Device0001` at the
/// gateway's name, on a queue manager to which the gateway connects as a client. The device receives it on
/// `QueueA`.
#[suite::java]
#[test]
fn java_put_reaches_device_through_remote_source() {
    let java = java();
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", "[devices]\npattern = \"Device*\"\n");
    gateway.restart();
    let put = strings(&[&hq.mq().port(), &"HQ", &"QueueA%Device0001", &"GATE1", &"word for word"]);
    java.run("Article", &put, hq.folder(), TIMEOUT).assert_success();
    let device = Device::new(DEVICE_SIM, gateway.devices(), "Device0001", gateway.folder());
    let message = &device.pull(1)[0];
    assert_eq!(message["queue"], "QueueA");
    assert_eq!(message["payload"], "word for word");
    assert_eq!(message["origin_qmgr"], "HQ");
    // A message property becomes a field of the device's message, and no header precedes the data.
    assert_eq!(message["properties"]["colour"], "blue", "{message:#}");
    assert_eq!(message["format"], "MQSTR");
}

#[suite::tools]
#[test]
fn java_client_exchanges_messages_with_fleet() {
    let java = java();
    let tshark = tools::program("tshark");
    let service = Service::start(GATEWAY);
    let capture = service.folder().join("mq.pcap");
    let relay = CapturingProxy::start(service.mq(), &capture).unwrap();
    let port = relay.address().port();

    let put = strings(&[&"put", &port, &device_count(), &message_count(), &50, &SIZE]);
    let exited = java.run("Fleet", &put, service.folder(), TIMEOUT).assert_success();
    assert!(exited.stdout.contains(&format!("put {}", message_count())), "{}", exited.stdout);
    service.wait_until_transferred();

    let pulled = run_devices(&service);
    let numbers: Vec<BTreeSet<usize>> = pulled.iter().map(|messages| payload_numbers(messages)).collect();
    for (device, numbers) in numbers.iter().enumerate() {
        let expected: BTreeSet<usize> = (device..message_count()).step_by(device_count()).collect();
        assert_eq!(*numbers, expected, "device {device}");
    }
    check_message(&pulled[42][0]);

    let replies = strings(&[&"answers", &port, &"DEV.QUEUE.1", &message_count(), &30_000]);
    let exited = java.run("Fleet", &replies, service.folder(), TIMEOUT).assert_success();
    let received: BTreeSet<&str> = exited.stdout.lines().collect();
    let expected: BTreeSet<String> = (0..message_count()).map(|number| format!("answer {number}")).collect();
    assert_eq!(received, expected.iter().map(String::as_str).collect());
    assert_eq!(service.depth("DEV.QUEUE.1"), 0);
    assert_eq!(service.status()["area"]["messages"], 0);

    relay.with_capture_locked(|| dissect(&tshark, &capture, port));
}

fn device_count() -> usize {
    tools::count(100, 44)
}

fn message_count() -> usize {
    device_count() * tools::count(10, 3)
}

/// Runs every device, which pulls all of its messages and replies to each. Returns the messages of each
/// device.
fn run_devices(service: &Service) -> Vec<Vec<Value>> {
    let pulled = Mutex::new(vec![Vec::new(); device_count()]);
    let (gateway, folder) = (service.devices(), service.folder());
    std::thread::scope(|scope| {
        for first in 0..CONCURRENT_DEVICES {
            let pulled = &pulled;
            scope.spawn(move || {
                for index in (first..device_count()).step_by(CONCURRENT_DEVICES) {
                    let name = format!("DEV{index:05}");
                    let device = Device::new(DEVICE_SIM, gateway, &name, folder);
                    let messages = device.pull(message_count() / device_count());
                    let replies: Vec<String> =
                        payload_numbers(&messages).iter().map(|number| format!("answer {number}")).collect();
                    device.push("DEV.QUEUE.1@QM1", &replies);
                    pulled.lock().unwrap()[index] = messages;
                }
            });
        }
    });
    pulled.into_inner().unwrap()
}

/// Returns the numbers at the start of the payloads. Panics if they are out of order or duplicated.
fn payload_numbers(messages: &[Value]) -> BTreeSet<usize> {
    let payload = |message: &Value| message["payload"].as_str().unwrap().to_owned();
    let numbers: Vec<usize> =
        messages.iter().map(|message| payload(message).split_once(':').unwrap().0.parse().unwrap()).collect();
    assert!(numbers.is_sorted(), "messages are out of order: {numbers:?}");
    let set: BTreeSet<usize> = numbers.iter().copied().collect();
    assert_eq!(set.len(), numbers.len(), "a message is duplicated: {numbers:?}");
    set
}

/// Checks the fields that `device-sim pull` prints for a message to device 42.
fn check_message(message: &Value) {
    let payload = message["payload"].as_str().unwrap();
    assert!(payload.starts_with("42:") && payload.contains('#'), "{payload}");
    let expected = [
        ("device", Value::from("DEV00042")),
        ("queue", Value::from("ORDERS")),
        ("origin_qmgr", Value::from("QM1")),
        ("priority", Value::from(0)),
        ("persistent", Value::from(true)),
        ("format", Value::from("MQSTR")),
        ("ccsid", Value::from(1208)),
        ("deliveries", Value::from(1)),
        ("correlation_id", Value::Null),
        ("expiry_ms", Value::Null),
        ("properties", Value::Object(serde_json::Map::new())),
    ];
    for (field, value) in expected {
        assert_eq!(message[field], value, "{field} of {message:#}");
    }
    assert!(message["uid"].as_str().is_some_and(|uid| uid.matches('-').count() == 2), "{message:#}");
    // The Java classes declare either big-endian or little-endian IEEE encoding.
    assert!(matches!(message["encoding"].as_i64(), Some(273 | 546)), "{message:#}");
    assert!(message["message_id"].as_str().is_some_and(|id| id.len() == 48), "{message:#}");
    assert!(message["reply_to"].to_string().contains("DEV.QUEUE.1"), "{message:#}");
}

/// Checks the capture with Wireshark's MQ dissector.
fn dissect(tshark: &Path, capture: &Path, port: u16) {
    let folder = capture.parent().unwrap();
    let lines = |name: &str, filter: &str| -> Vec<String> {
        let mut command = Command::new(tshark);
        command.arg("-r").arg(capture).args(["-d", &format!("tcp.port=={port},mq"), "-Y", filter]);
        command.args(["-T", "fields", "-e", "frame.number", "-e", "_ws.col.Info"]);
        let exited = Process::run(name, command, folder, TIMEOUT).assert_success();
        exited.stdout.lines().map(str::to_owned).collect()
    };
    let all = lines("tshark-mq", "mq");
    // Each message has a put and a get, and each of those has a request and a reply.
    assert!(all.len() > 4 * message_count(), "the dissector saw {} segments only", all.len());
    for verb in ["MQPUT", "MQGET", "MQCMIT", "MQDISC"] {
        assert!(all.iter().any(|line| line.contains(verb)), "no {verb} was recognised");
    }
    let known = |line: &String| DISSECTOR_FALSE_POSITIVES.iter().any(|(message, _)| line.contains(message));
    let malformed: Vec<String> =
        lines("tshark-malformed", "_ws.malformed").into_iter().filter(|line| !known(line)).collect();
    assert!(malformed.is_empty(), "malformed: {malformed:#?}");
}
