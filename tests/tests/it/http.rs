//! HTTP devices: receiving, settling and putting messages, recovery after a crash, and error responses.

mod batches;
mod polls;
mod proxies;
mod repeats;
mod semantics;
pub(crate) mod websocket;
mod with_mqtt;

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use integration_tests::linked::{app, get_texts};
use integration_tests::mq::dead_letter;
use integration_tests::service::Service;
use integration_tests::wait;
use mq_wire::Reason;
use serde_json::Value;

use crate::mqtt::{dead_letters, enrol, send, start, wait_for_device_details};
use crate::run_tool;

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Response {
    #[track_caller]
    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        value.unwrap_or_else(|| panic!("no {name} in {self:?}"))
    }
}

/// Sends a request such as `GET messages/next` without reading the response. A path without a leading slash
/// is relative to device DEV-1.
pub(crate) fn begin_request(service: &Service, request: &str, headers: &[&str], body: &str) -> TcpStream {
    let (method, path) = request.split_once(' ').unwrap();
    let base = if path.starts_with('/') { "" } else { "/v1/devices/DEV-1/" };
    let mut lines: Vec<String> = headers.iter().map(|header| format!("{header}\r\n")).collect();
    for default in [format!("Content-Length: {}\r\n", body.len()), "Connection: close\r\n".to_owned()] {
        lines.extend(
            Some(default).filter(|default| !headers.iter().any(|own| own.starts_with(&default[..9]))),
        );
    }
    let mut stream = TcpStream::connect(service.http()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let text = format!("{method} {base}{path} HTTP/1.1\r\nHost: gateway\r\n{}\r\n{body}", lines.concat());
    stream.write_all(text.as_bytes()).unwrap();
    stream
}

pub(crate) fn read_response(mut stream: TcpStream) -> Response {
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    Response { status: head[9..12].parse().unwrap(), head: head.to_owned(), body: body.to_owned() }
}

pub(crate) fn call(service: &Service, request: &str, headers: &[&str], body: &str) -> Response {
    read_response(begin_request(service, request, headers, body))
}

/// Gets and confirms a device's next message, and returns its text.
pub(crate) fn receive(service: &Service, device: &str) -> String {
    let next = call(service, &format!("GET /v1/devices/{device}/messages/next"), &[], "");
    let confirm = format!("DELETE /v1/devices/{device}/messages/{}", next.header("mq-uid"));
    assert_eq!(call(service, &confirm, &[], "").status, 204);
    next.body
}

fn get_next_message(service: &Service) -> Response {
    call(service, "GET messages/next", &[], "")
}

fn kill_and_restart(service: &mut Service) {
    service.kill();
    service.restart();
}

#[test]
fn message_is_redelivered_until_confirmed() {
    let mut service = start("");
    assert_eq!(get_next_message(&service).status, 204);
    let poll = begin_request(&service, "GET messages/next?wait=30", &[], "");
    // A put does not disturb the poll.
    assert_eq!(call(&service, "POST queues/DEV.QUEUE.1", &[], "up").status, 201);
    send(&service, "DEV_1", &["one", "two"]);
    let first = read_response(poll);
    assert_eq!(
        (first.body.as_str(), first.header("mq-queue"), first.header("cache-control")),
        ("one", "CMD", "no-store")
    );
    let confirm = format!("DELETE messages/{}", first.header("mq-uid"));
    assert_eq!(get_next_message(&service).header("mq-uid"), first.header("mq-uid"));
    kill_and_restart(&mut service);
    assert_eq!(get_next_message(&service).header("mq-uid"), first.header("mq-uid"));

    // Another device cannot confirm the message.
    call(&service, &format!("DELETE /v1/devices/DEV-2/messages/{}", first.header("mq-uid")), &[], "");
    assert_eq!(get_next_message(&service).body, "one");
    for _ in 0..2 {
        assert_eq!(call(&service, &confirm, &[], "").status, 204);
        kill_and_restart(&mut service);
        assert_eq!(get_next_message(&service).body, "two");
    }
    wait_for_device_details(&service, "DEV-1", "http");
}

#[test]
fn letter_of_an_expired_message_expires() {
    let service = start("");
    let md = mq_wire::Mqmd { expiry: 30, ..integration_tests::mq::persistent() };
    // On a slow machine the message may expire before the device has it.
    let message = wait::until("a delivery", Duration::from_secs(120), || {
        app(&service).put_md("ORDERS%DEV_1", "GATE1", md.clone(), "brief").unwrap();
        service.wait_until_transferred();
        Some(call(&service, "GET messages/next", &[], "")).filter(|response| response.status == 200)
    });
    wait::pause(Duration::from_millis(3_100));
    let request = format!("POST messages/{}/reject?reason=2110", message.header("mq-uid"));
    assert_eq!(call(&service, &request, &[], "").status, 204);
    let letter = crate::undelivered::next_message(&service, "DEV.DEAD.LETTER.QUEUE");
    assert!((1..=600).contains(&letter.md.expiry), "{}", letter.md.expiry);
}

#[test]
fn message_can_be_released_deferred_and_rejected() {
    let service = start("");
    send(&service, "DEV_1", &["one", "two"]);
    let settle = |message: &Response, verb: &str| {
        let request = format!("POST messages/{}/{verb}", message.header("mq-uid"));
        assert_eq!(
            call(&service, &request, &[&format!("If-Match: {}", message.header("etag"))], "").status,
            204
        );
    };
    let first = get_next_message(&service);
    settle(&first, "release");
    let again = get_next_message(&service);
    assert_eq!(again.body, "one");
    // A late duplicate of the first release does not affect the second delivery.
    settle(&first, "release?delay=3600");
    assert_eq!(get_next_message(&service).header("etag"), again.header("etag"));
    settle(&again, "release?delay=3600");
    let second = get_next_message(&service);
    for _ in 0..2 {
        settle(&second, "reject?reason=2110");
    }
    let letters: Vec<_> = app(&service).drain("DEV.DEAD.LETTER.QUEUE").iter().map(dead_letter).collect();
    assert!(
        matches!(&letters[..], [(header, data)] if header.reason == Reason::FORMAT_ERROR && data == "two")
    );
    assert_eq!(get_next_message(&service).status, 204);
}

#[test]
fn numbered_puts_are_deduplicated_across_crashes() {
    let mut service = start("");
    let reserve =
        |service: &Service| call(service, "POST incarnations", &[], "").header("mq-incarnation").to_owned();
    let put = |service: &Service, incarnation: &str, sequence: u32, text| {
        let headers = [format!("Mq-Incarnation: {incarnation}"), format!("Mq-Sequence: {sequence}")];
        call(service, "POST queues/DEV.QUEUE.1", &[&headers[0], &headers[1]], text).status
    };
    let first = reserve(&service);
    for (sequence, text) in [(1, "one"), (1, "one"), (2, "two"), (1, "one")] {
        assert_eq!(put(&service, &first, sequence, text), 201);
        kill_and_restart(&mut service);
    }
    assert_eq!(call(&service, "POST queues/DEV.QUEUE.1", &[], "unnumbered").status, 201);
    let second = reserve(&service);
    assert_eq!([put(&service, &first, 3, "three"), put(&service, &second, 1, "new")], [201, 201]);
    assert_eq!([put(&service, &first, 4, "retired"), put(&service, "999", 1, "invented")], [409, 409]);
    assert_eq!(service.depth("DEV.QUEUE.1"), 5);
    assert_eq!(get_texts(&mut app(&service), "DEV.QUEUE.1", 5), ["one", "two", "unnumbered", "three", "new"]);
}

#[test]
fn headers_pass_between_devices() {
    let service = start("");
    let headers = [
        "Content-Type: application/json",
        "Mq-Reply-To: ANSWERS",
        "Mq-Correlation-Id: c0ffee",
        "Mq-Priority: 4",
        "Mq-Properties: Colour=gr%C3%BCn",
    ];
    assert_eq!(call(&service, "POST /v1/devices/DEV2/queues/CHAT%25DEV_1", &headers, "{}").status, 201);
    let got = get_next_message(&service);
    assert_eq!(got.header("mq-correlation-id"), format!("{:0<48}", "c0ffee"));
    assert_eq!([got.header("mq-priority"), got.header("mq-properties")], ["4", "Colour=gr%C3%BCn"]);
    assert_eq!(got.header("content-type"), "application/json");
    let reply = format!("POST queues/{}", got.header("mq-reply-to").replace('%', "%25"));
    assert_eq!(call(&service, &reply, &[], "hello").status, 201);
    assert_eq!(call(&service, "GET /v1/devices/DEV2/messages/next", &[], "").header("mq-queue"), "ANSWERS");
}

#[test]
fn errors_have_status_and_reason() {
    let service = start("[devices]\nrequire_token = true\nmay_put = ['DEV.*']\n");
    let bearer = format!("Authorization: Bearer {}", enrol(&service, "DEV-1"));
    service.mqsc("ALTER QLOCAL(DEV.QUEUE.3) PUT(DISABLED)");
    for (request, header, status, text) in [
        ("POST queues/DEV.NONE", "A: b", 422, "2085"),
        ("POST queues/PAYROLL", "A: b", 403, "2035"),
        ("POST queues/DEV.QUEUE.3", "A: b", 503, "not accepting"),
        ("POST queues/DEV-1", "A: b", 400, "QUEUE@QMGR"),
        ("POST queues/DEV.QUEUE.1", "Mq-Priority: 10", 400, "0 to 9"),
        ("POST queues/DEV.QUEUE.1", "Mq-Colour: red", 400, "mq-colour"),
        ("POST queues/DEV.QUEUE.1", "Mq-Sequence: 1", 400, "Mq-Incarnation"),
        ("POST queues/DEV.QUEUE.1", "Content-Length: 99999999999", 413, "bytes"),
        ("POST queues/DEV.QUEUE.1", "Origin: https://example.com", 403, "origins"),
        ("GET messages/next?timeout=1", "A: b", 400, "timeout"),
        ("DELETE messages/1", "A: b", 400, "Mq-Uid"),
        ("GET /v1/devices/DEV-2/messages/next", "A: b", 401, "credentials"),
        ("GET /v1/devices/DEV:1/messages/next", "A: b", 403, "another id"),
        ("GET /v1/status", "A: b", 404, "openapi.json"),
    ] {
        let stream = begin_request(&service, request, &[&bearer, header], "");
        // After its response, the gateway would wait for the rest of an oversized body.
        stream.peek(&mut [0]).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let response = read_response(stream);
        assert!(response.status == status && response.body.contains(text), "{request}: {response:?}");
    }
    assert_eq!(
        [call(&service, "GET messages/next", &[&bearer], "").status, get_next_message(&service).status],
        [204, 401]
    );
    run_tool(&service, &["devices", "revoke", "DEV-1"]);
    assert_eq!(call(&service, "GET messages/next", &[&bearer], "").status, 401);
    assert_eq!(service.depth("DEV.QUEUE.1"), 0);
}

#[test]
fn temporary_put_failures_are_retryable() {
    let service = start("");
    let put = || call(&service, "POST queues/DEV.QUEUE.1", &[], "kept");
    assert_eq!(put().status, 201);
    let broken = begin_request(&service, "POST queues/DEV.QUEUE.1", &["Content-Length: 100"], "half");
    broken.shutdown(Shutdown::Write).unwrap();
    assert_eq!(read_response(broken).status, 408);
    run_tool(&service, &["devices", "disable", "DEV-1"]);
    let response = put();
    assert_eq!((response.status, get_next_message(&service).status), (503, 403));
    assert!(response.body.contains("disabled") && !response.header("retry-after").is_empty());
}

#[test]
fn rate_limited_delivery_does_not_block_puts() {
    let service = start("[limits]\ndevice_bytes_per_second_max = 1000\n");
    send(&service, "DEV_1", &[&"x".repeat(200_000)]);
    let _poll = begin_request(&service, "GET messages/next?wait=60", &[], "");
    wait::until("a message in doubt", Duration::from_secs(60), || {
        (service.device("DEV-1")?["in_doubt"] == 1).then_some(())
    });
    assert_eq!(call(&service, "POST queues/DEV.QUEUE.1", &[], "up").status, 201);
}

#[test]
fn unsettled_poison_message_is_isolated() {
    let service = start("");
    send(&service, "DEV_1", &["poison", "innocent"]);
    let attempts = (0..40).take_while(|_| get_next_message(&service).body == "poison").count();
    assert!((11..40).contains(&attempts), "{attempts}");
    assert_eq!(dead_letters(&service, 1), [(Reason::BACKOUT_THRESHOLD_REACHED, "poison".into())]);

    // Aborted responses do not count as delivery attempts.
    for _ in 0..15 {
        begin_request(&service, "GET messages/next", &[], "").read_exact(&mut [0; 20]).unwrap();
    }
    assert_eq!(get_next_message(&service).body, "innocent");
}

#[test]
fn all_openapi_operations_are_served() {
    let mut service = start("[devices]\nrequire_token = true\n");
    let file: Value = serde_json::from_str(&call(&service, "GET /v1/openapi.json", &[], "").body).unwrap();
    let paths = file["paths"].as_object().unwrap();
    assert_eq!(paths.len(), 12);
    for (index, (path, operations)) in paths.iter().enumerate() {
        if index == paths.len() / 2 {
            // This resets the limit on failed logins.
            kill_and_restart(&mut service);
        }
        for method in operations.as_object().unwrap().keys() {
            let request = format!("{} {}", method.to_uppercase(), path.replace(['{', '}'], ""));
            assert_eq!(call(&service, &request, &[], "").status, 401, "{request}");
        }
    }
}
