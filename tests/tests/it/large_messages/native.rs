//! Long messages in the native protocol, for the device library and for devices that cannot download.

use integration_tests::frames::FrameClient;
use mqe::frame::Frame;
use mqe::{Incarnation, SessionId};

use super::*;

fn device(gateway: &Service) -> Device {
    Device::new(DEVICE_SIM, gateway.devices(), "DEV-1", gateway.folder())
}

fn wait_for_progress(gateway: &Service) {
    let position = || details(gateway, "DEV-1")["downloads"][0]["position"].as_u64().filter(|at| *at > 0);
    wait::until("progress", TIMEOUT, position);
}

#[test]
fn older_device_gets_the_messages_behind_one_that_it_cannot_receive() {
    let gateway = gateway("");
    put(&gateway, "DEV_1", &text(LONG), &[]);
    put(&gateway, "DEV_1", &text(4 << 20), &[]);
    let mut device = FrameClient::connect(gateway.devices(), "DEV_1", Incarnation(0), SessionId(0));
    let payload = wait::until("a message", TIMEOUT, || {
        device.send(&Frame::Get { messages: 1, bytes: u32::MAX, wait_ms: 1_000 });
        match device.receive() {
            Frame::Message(_, _, payload) => Some(payload),
            Frame::End { given: 0, .. } => None,
            other => panic!("{other:?}"),
        }
    });
    assert!(payload == text(4 << 20));
    wait_for_dead_letter(&gateway, Reason::MSG_TOO_BIG_FOR_Q);
    // Nothing tells the device of a message that it never had.
    device.send(&Frame::Get { messages: 1, bytes: u32::MAX, wait_ms: 0 });
    (0..2).for_each(|_| assert!(matches!(device.receive(), Frame::End { .. })));
}

#[test]
fn download_is_overtaken_on_request_and_stops_when_replaced() {
    let gateway = gateway("bytes_per_second_max = 20000\n");
    let id = put(&gateway, "DEV_1", &text(LONG), &[Replace]);
    let mut pull = device(&gateway).start_pull(&["--max", "2", "--wait", "100", "--overtake"]);
    wait_for_progress(&gateway);
    put(&gateway, "DEV_1", "urgent", &[Priority(9)]);
    assert!(pull.line(TIMEOUT).unwrap().contains("urgent"));
    put(&gateway, "DEV_1", "newer", &[Replace]);
    assert!(pull.line(TIMEOUT).unwrap().contains("newer"));
    pull.wait(TIMEOUT).assert_success();
    succeeds(&gateway, &format!("deliveries show {id}"), "replaced");
}

#[test]
fn killed_device_resumes() {
    let gateway = gateway("deliveries_max = 2\nbytes_per_second_max = 300000\n");
    put(&gateway, "DEV_1", &text(LONG), &[]);
    for kill in 1..4 {
        let mut pull = device(&gateway).start_pull(&["--max", "1", "--wait", "100"]);
        let position = || details(&gateway, "DEV-1")["downloads"][0]["position"].as_u64().unwrap_or(0);
        wait::until("progress", TIMEOUT, || (position() >= kill * 600_000).then_some(()));
        pull.kill();
    }
    crate::configure(&gateway, LIMIT);
    succeeds(&gateway, "reload", "");
    assert!(device(&gateway).pull(1)[0]["payload"] == text(LONG));
    let sent = details(&gateway, "DEV-1")["sent_bytes"].as_u64().unwrap();
    assert!(sent < LONG as u64 * 3 / 2, "{sent}");
}

#[test]
fn put_beyond_the_limit_is_refused_and_blocks_no_other() {
    let gateway = start(&["[devices]\nmessage_bytes_max = 5000000"]);
    raise_mq_limits(&gateway);
    let push = |length| {
        let file = gateway.folder().join("log");
        fs::write(&file, text(length)).unwrap();
        device(&gateway).start_push("DEV.QUEUE.1", &[], &["--file", file.to_str().unwrap()]).wait(TIMEOUT)
    };
    let refused = push(LONG + 1);
    assert!(!refused.status.success() && (refused.stdout + &refused.stderr).contains("2030"));
    push(LONG).assert_success();
    assert!(take_put(&gateway) == text(LONG));
}
