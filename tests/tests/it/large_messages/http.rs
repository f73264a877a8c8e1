//! Downloads over HTTP: ranges, withdrawal, overtaking, rates and bad input.

use std::io::Read;
use std::net::TcpStream;

use super::*;
use crate::http::{Response, begin_request};

fn next(gateway: &Service, headers: &[&str]) -> Response {
    call(gateway, "GET messages/next", headers, "")
}

fn body_request(message: &Response) -> String {
    format!("GET {}", message.header("content-location"))
}

/// Requests a body, and reads no more than the start of the response.
fn begin_download(gateway: &Service, request: &str) -> TcpStream {
    let mut stream = begin_request(gateway, request, &[], "");
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    stream
}

#[test]
fn ranges_resume_across_kills_and_never_reach_the_delivery_limit() {
    let mut gateway = gateway("deliveries_max = 2\n");
    put(&gateway, "DEV_1", &text(LONG), &[DeliveryReport]);
    let first = next(&gateway, &["Range: bytes=0-499999"]);
    assert_eq!((first.status, first.header("content-range")), (206, "bytes 0-499999/5000000"));
    assert_eq!(first.header("mq-sha256"), sha256(text(LONG).as_bytes()));
    wait::until("the progress", TIMEOUT, || {
        let shown = details(&gateway, "DEV-1");
        (shown["sent_bytes"] == 500_000 && shown["downloads"][0]["position"] == 500_000).then_some(())
    });
    let condition = format!("If-Range: {}", first.header("etag"));
    let mut received = first.body.clone();
    while received.len() < LONG {
        if received.len().is_multiple_of(2_000_000) {
            gateway.kill();
            gateway.restart();
        }
        let range = format!("Range: bytes={}-{}", received.len(), received.len() + 499_999);
        let part = next(&gateway, &[&range, &condition]);
        assert_eq!((part.status, part.header("mq-uid")), (206, first.header("mq-uid")));
        received += &part.body;
    }
    assert!(received == text(LONG));
    assert_eq!(gateway.depth("DEV.QUEUE.2"), 0);
    assert_eq!(call(&gateway, &format!("DELETE messages/{}", first.header("mq-uid")), &[], "").status, 204);
    assert_eq!(crate::undelivered::next_message(&gateway, "DEV.QUEUE.2").data, text(100));
    assert_eq!(call(&gateway, &body_request(&first), &[], "").status, 404);
}

#[test]
fn complete_downloads_without_a_confirm_reach_the_delivery_limit() {
    let gateway = gateway("deliveries_max = 3\n");
    put(&gateway, "DEV_1", &text(LONG), &[]);
    let deliveries = (0..10).take_while(|_| next(&gateway, &[]).status == 200).count();
    assert!((3..10).contains(&deliveries), "{deliveries}");
    wait_for_dead_letter(&gateway, Reason::BACKOUT_THRESHOLD_REACHED);
}

#[test]
fn bad_ranges_get_a_clear_answer() {
    let gateway = gateway("");
    put(&gateway, "DEV_1", &text(LONG), &[]);
    // `curl -C -` with the remains of another message.
    assert_eq!(next(&gateway, &["Range: bytes=70000-"]).status, 412);
    let request = body_request(&next(&gateway, &["Range: bytes=0-0"]));
    let ranges = |count| Vec::from_iter((0..count).map(|at| format!("{at}-{at}"))).join(",");
    for (range, status, answer) in [
        (&*ranges(1_000), 416, "only one range"),
        (&*ranges(2_000), 431, ""),
        ("5000000-", 416, "5000000 bytes"),
        ("9-1", 400, "invalid header Range"),
        ("-3", 206, "..."),
    ] {
        let response = call(&gateway, &request, &[&format!("Range: bytes={range}")], "");
        assert!(response.status == status && response.body.contains(answer), "{response:?}");
    }
    let changed = call(&gateway, &request, &["Range: bytes=9-", "If-Range: \"1-00\""], "");
    assert!(changed.status == 200 && changed.body == text(LONG));
}

#[test]
fn withdrawn_download_stops_and_the_device_is_told() {
    let gateway = gateway("");
    for cause in ["replaced", "cancelled"] {
        let id = put(&gateway, "DEV_1", &text(30_000_000), &[Replace]);
        let request = body_request(&next(&gateway, &["Range: bytes=0-9"]));
        let mut stream = begin_download(&gateway, &request);
        match cause {
            "replaced" => drop(put(&gateway, "DEV_1", "newer", &[Replace])),
            _ => succeeds(&gateway, &format!("deliveries cancel {id} --yes"), ""),
        }
        let mut received = Vec::new();
        let _ = stream.read_to_end(&mut received);
        assert!(received.len() < 30_000_000);
        let gone = call(&gateway, &request, &["Range: bytes=10-"], "");
        assert!(gone.status == 410 && gone.body.contains(cause), "{gone:?}");
        succeeds(&gateway, &format!("deliveries show {id}"), cause);
        assert!(cause == "cancelled" || receive(&gateway, "DEV-1") == "newer");
        assert_eq!(next(&gateway, &[]).status, 204);
    }
}

#[test]
fn resumption_never_continues_with_another_message_or_ends_in_success_without_one() {
    let mut gateway = gateway("");
    put(&gateway, "DEV_1", &text(LONG), &[Replace]);
    let first = next(&gateway, &["Range: bytes=0-99999"]);
    let old_tag = format!("If-Match: {}", first.header("etag"));
    assert_eq!(next(&gateway, &["Range: bytes=100000-199999", &old_tag]).status, 206);
    let id = put(&gateway, "DEV_1", &"y".repeat(LONG), &[Replace]);
    for _ in 0..2 {
        assert_eq!(next(&gateway, &["Range: bytes=200000-"]).status, 412);
        assert_eq!(next(&gateway, &["Range: bytes=200000-299999", &old_tag]).status, 412);
        gateway.kill();
        gateway.restart();
    }

    let second = next(&gateway, &["Range: bytes=0-99999"]);
    for request in ["GET messages/next".to_owned(), body_request(&second)] {
        assert_eq!(call(&gateway, &request, &["Range: bytes=10-19", &old_tag], "").status, 412);
        assert_eq!(call(&gateway, &request, &[&old_tag], "").status, 412);
    }
    gateway.kill();
    gateway.restart();
    assert_eq!(next(&gateway, &[&format!("Range: bytes={}-", LONG + 1)]).status, 412);
    // The restart has left it in doubt, so the resumption is what withdraws it.
    succeeds(&gateway, &format!("deliveries cancel {id} --yes"), "");
    assert_eq!(next(&gateway, &["Range: bytes=100000-"]).status, 410);
    assert_eq!(next(&gateway, &["Range: bytes=100000-"]).status, 412);
    assert_eq!(next(&gateway, &["Range: bytes=100000-199999"]).status, 412);
}

#[test]
fn unchanged_message_resumes_with_any_condition_also_after_a_restart() {
    let mut gateway = gateway("");
    for length in [200_000, LONG] {
        put(&gateway, "DEV_1", &text(length), &[]);
        let first = next(&gateway, &[]);
        for condition in ["If-Range", "If-Match", "X-None"] {
            gateway.kill();
            gateway.restart();
            let rest =
                next(&gateway, &["Range: bytes=70000-", &format!("{condition}: {}", first.header("etag"))]);
            assert!(rest.status == 206 && rest.body == first.body[70_000..], "{length} {condition}");
        }

        assert_eq!(next(&gateway, &["Range: bytes=0-1,5-6", "If-Range: \"1-00\""]).status, 200);
        let beyond = next(&gateway, &[&format!("Range: bytes={length}-")]);
        assert!(beyond.status == 416 && !beyond.head.contains("repr-digest"), "{beyond:?}");
        receive(&gateway, "DEV-1");
    }
}

#[test]
fn incomplete_download_can_be_cancelled_after_clean_restarts() {
    let mut gateway = gateway("");
    for (last_range, is_killed, outcome) in [("0-9", false, "is cancelled"), ("10-", true, "too late")] {
        let id = put(&gateway, "DEV_1", &text(LONG), &[]);
        assert_eq!(next(&gateway, &["Range: bytes=0-9"]).status, 206);
        gateway.stop();
        gateway.restart();
        assert_eq!(next(&gateway, &[&format!("Range: bytes={last_range}")]).status, 206);
        if is_killed {
            gateway.kill();
        } else {
            gateway.stop();
        }
        gateway.restart();
        succeeds(&gateway, &format!("deliveries cancel {id} --yes"), outcome);
    }
}

#[test]
fn download_without_a_delivery_record_can_be_cancelled_until_its_last_byte() {
    let gateway = gateway("");
    for (range, outcome) in [("0-9", "is cancelled"), ("0-", "too late")] {
        let id = put(&gateway, "DEV_1", &text(LONG), &[]);
        assert_eq!(next(&gateway, &[&format!("Range: bytes={range}")]).status, 206);
        succeeds(&gateway, &format!("deliveries cancel {id} --yes"), outcome);
    }
}

#[test]
fn only_a_device_that_asks_gets_an_urgent_message_during_a_download() {
    let gateway = gateway("");
    put(&gateway, "DEV_1", &text(LONG), &[Priority(4)]);
    let update = next(&gateway, &["Range: bytes=0-9"]);
    put(&gateway, "DEV_1", "later", &[Priority(4)]);
    put(&gateway, "DEV_1", "urgent", &[Priority(9)]);
    assert_eq!(next(&gateway, &["Range: bytes=10-19"]).header("mq-uid"), update.header("mq-uid"));
    let overtake = format!("GET messages/next?overtake={}", update.header("mq-uid"));
    let urgent = call(&gateway, &overtake, &[], "");
    assert_eq!(urgent.body, "urgent");
    assert_eq!(call(&gateway, &overtake, &[], "").header("mq-uid"), urgent.header("mq-uid"));
    call(&gateway, &format!("DELETE messages/{}", urgent.header("mq-uid")), &[], "");
    assert_eq!(call(&gateway, &overtake, &[], "").status, 204);
    assert!(receive(&gateway, "DEV-1") == text(LONG));
    assert_eq!(receive(&gateway, "DEV-1"), "later");
}

#[test]
fn tag_of_the_body_releases_its_delivery() {
    let gateway = gateway("");
    put(&gateway, "DEV_1", &text(LONG), &[]);
    let part =
        call(&gateway, &body_request(&next(&gateway, &["Range: bytes=0-9"])), &["Range: bytes=-1"], "");
    let release = format!("POST messages/{}/release?delay=3600", part.header("mq-uid"));
    call(&gateway, &release, &[&format!("If-Match: {}", part.header("etag"))], "");
    assert_eq!(next(&gateway, &[]).status, 204);
}

/// The budget is below what the stalled devices would hold with one chunk each.
#[test]
fn stalled_downloads_block_no_other_device() {
    let gateway = gateway("[limits]\nin_flight_bytes_max = 1048576\n");
    succeeds(&gateway, "devices add $(seq -f SLOW%g 10)", "");
    put(&gateway, "/all", &text(8_000_000), &[]);
    put(&gateway, "DEV_1", "short", &[Priority(9)]);
    wait_for_copies(&gateway, 13);
    let request = |number| format!("GET /v1/devices/SLOW{number}/messages/next");
    let stalled = Vec::from_iter((1..=10).map(|number| begin_download(&gateway, &request(number))));
    assert_eq!(receive(&gateway, "DEV-1"), "short");
    assert!(receive(&gateway, "DEV-1") == text(8_000_000));
    // Nothing has waited for one of them to be disconnected.
    for mut stream in stalled {
        assert!(std::io::copy(&mut stream, &mut std::io::sink()).unwrap() > 8_000_000);
    }
}

#[test]
fn stalled_download_is_closed_with_a_log_line_and_resumes() {
    let gateway = gateway("[limits]\nwrite_stall_seconds_max = 1\n");
    put(&gateway, "DEV_1", &text(8_000_000), &[]);
    let _stalled = begin_download(&gateway, "GET messages/next?wait=60");
    gateway.wait_until_logged("the remote end read nothing for 1 s");
    let rest = next(&gateway, &["Range: bytes=-1000"]);
    assert!(rest.status == 206 && text(8_000_000).ends_with(&rest.body));
}

#[test]
fn class_rate_limits_its_devices_until_a_reload() {
    let class = "[[class]]\nname = 'slow'\npattern = 'DEV-1'\nbytes_per_second_max";
    let gateway = gateway(&format!("{class} = 20000\n"));
    put(&gateway, "/all", &text(LONG), &[]);
    let mut slow = begin_download(&gateway, "GET messages/next");
    assert!(receive(&gateway, "DEV-2") == text(LONG));
    assert!(details(&gateway, "DEV-1")["sent_bytes"].as_u64().unwrap() < LONG as u64 / 2);
    crate::configure(&gateway, &format!("{LIMIT}{class} = 0\n"));
    succeeds(&gateway, "reload", "");
    let mut rest = String::new();
    slow.read_to_string(&mut rest).unwrap();
    assert!(rest.ends_with(&text(LONG)));
}

#[test]
fn ranged_poll_pays_the_byte_rate_for_properties() {
    let gateway = gateway("[limits]\ndevice_bytes_per_second_max = 2000\n");
    crate::delivery::put(&gateway, "Q%DEV_1", "x", &format!("--property long={}", "p".repeat(2_000)));
    gateway.wait_until_transferred();
    let started = std::time::Instant::now();
    assert_eq!(next(&gateway, &["Range: bytes=0-"]).body, "x");
    assert!(started.elapsed().as_millis() >= 500);
}

#[test]
fn put_is_refused_beyond_the_limit() {
    let gateway = start(&["[devices]\nmessage_bytes_max = 5000000"]);
    let put = |length| call(&gateway, "POST queues/DEV.QUEUE.1", &[], &text(length));
    // The client sends all of its body before it reads.
    let refusal = put(4 * LONG);
    assert!(refusal.status == 413 && refusal.body.contains("5000000"), "{refusal:?}");
    let refusal = put(LONG);
    assert!(refusal.status == 422 && refusal.body.contains("203"), "{refusal:?}");
    raise_mq_limits(&gateway);
    assert_eq!(put(LONG).status, 201);
    assert!(take_put(&gateway) == text(LONG));
}
