//! Numbered puts that are repeated, and other puts that reuse their numbers, over HTTP and the native protocol.

use integration_tests::frames::FrameClient;
use integration_tests::linked::app;
use integration_tests::service::Service;
use mqe::frame::{ErrorCode, Frame, PutOutcome};
use mqe::{DeviceMessage, Incarnation, SessionId};

use super::{begin_request, call, kill_and_restart, read_response};
use crate::mqtt::{send, start};
use crate::{GATEWAY, run_tool, upgrade};

/// Puts with the first incarnation that a device gets, and returns the status and the mark of a repeat.
fn put(service: &Service, sequence: u32, queue: &str, body: &str) -> String {
    let headers = ["Mq-Incarnation: 2", &format!("Mq-Sequence: {sequence}"), "Mq-Expiry: 3600"];
    let response = call(service, &format!("POST queues/{queue}"), &headers, body);
    let mark = response.head.contains("mq-repeat").then(|| format!(" {}", response.header("mq-repeat")));
    format!("{}{}", response.status, mark.unwrap_or_default())
}

fn stored(service: &Service) -> Vec<bytes::Bytes> {
    app(service).drain("DEV.QUEUE.1").into_iter().map(|message| message.data).collect()
}

#[test]
fn http_put_cannot_reuse_a_number() {
    let mut service = start("");
    call(&service, "POST incarnations", &[], "");
    let long = |middle: char| format!("{0}{middle}{0}", "x".repeat(5_000));
    assert_eq!(put(&service, 1, "DEV.QUEUE.1", &long('a')), "201");
    assert_eq!(put(&service, 2, "MISSING", "two"), "422");
    kill_and_restart(&mut service);
    let poll = begin_request(&service, "GET messages/next?wait=30", &[], "");
    for (sequence, queue, body, expected) in [
        (1, "DEV.QUEUE.1", long('b'), "409"),
        (1, "DEV.QUEUE.2", long('a'), "409"),
        (1, "DEV.QUEUE.1@DEV2", long('a'), "409"),
        (1, "DEV.QUEUE.1", long('a'), "201 verified"),
        (2, "DEV.QUEUE.1", "two".to_owned(), "409"),
        (2, "MISSING", "two".to_owned(), "422 verified"),
        (64, "DEV.QUEUE.1", "last".to_owned(), "201"),
        (1, "DEV.QUEUE.1", long('b'), "409"),
        (66, "DEV.QUEUE.1", "beyond".to_owned(), "201"),
        (1, "DEV.QUEUE.1", long('a'), "201 unverified"),
    ] {
        assert_eq!(put(&service, sequence, queue, &body), expected, "{sequence} {queue}");
    }
    send(&service, "DEV_1", &["undisturbed"]);
    assert_eq!(read_response(poll).body, "undisturbed");
    assert_eq!(stored(&service), [long('a').as_str(), "last", "beyond"]);
    service.wait_until_problem("device DEV_1 reused the number 1");
    service.wait_until_problem("unverified repeat");
}

#[test]
fn native_put_with_a_reused_number_waits_for_a_reset() {
    let service = start("");
    let sale = |text: &'static str| DeviceMessage::new("DEV.QUEUE.1".parse().unwrap(), text.into());
    let mut device = FrameClient::connect(service.devices(), "DEV1", Incarnation(0), SessionId(0));
    assert_eq!([device.put(1, &sale("A")), device.put(1, &sale("A"))], [PutOutcome::Taken; 2]);
    let response = device.put_frame(1, &sale("B"));
    assert!(matches!(response, Frame::Error { code: ErrorCode::INCARNATION, .. }), "{response:?}");
    service.wait_until_problem("devices reset DEV1");
    run_tool(&service, &["devices", "reset", "DEV1"]);
    assert_eq!(device.reconnect(service.devices(), "DEV1").put(1, &sale("B")), PutOutcome::Taken);
    assert_eq!(stored(&service), ["A", "B"]);
}

#[test]
fn puts_of_the_previous_release_keep_their_outcomes() {
    let config = "[store]\nsegment_bytes = 1048576\n";
    let mut service = Service::prepare(GATEWAY).with_protocols().with_config(config);
    let fixture = service.folder().join("fixture");
    upgrade::extract_fixture("puts-1", &fixture);
    std::fs::rename(fixture.join("data"), service.data()).unwrap();
    service.restart();
    assert_eq!(put(&service, 1, "DEV.QUEUE.1", "one"), "201 unverified");
    assert_eq!(put(&service, 2, "MISSING", "two"), "422 unverified");
    assert_eq!(put(&service, 3, "DEV.QUEUE.1", "three"), "201");
    assert_eq!(put(&service, 3, "DEV.QUEUE.1", "other"), "409");
    assert_eq!(stored(&service), ["one", "four", "three"]);
    service.wait_until_problem("unverified repeat");
}
