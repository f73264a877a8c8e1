//! Tests of the HTTP listener behind a proxy, and of the stop report. `interop/tills` runs real proxies.

use std::net::SocketAddr;

use integration_tests::ha::{Node, Nodes, Role};
use integration_tests::peers::{Peers, move_device};
use integration_tests::postgres::Cluster;
use integration_tests::process::Process;
use integration_tests::service::free_address;

use super::*;
use crate::GATEWAY;
use crate::groups::succeeds;
use crate::mqtt::proxies::read_through;
use crate::nginx;

const VIA: &str = "Via: 1.1 proxy";
const REPORTS: &str = "Prefer: mq-separate-properties, mq-reported-failures";

fn send_with_long_property(service: &Service) -> String {
    let property = format!("note={}", "x".repeat(5_000));
    succeeds(service, &format!("send DEV_1 CMD --empty --property {property}"), "");
    send(service, "DEV_1", &["after"]);
    property
}

#[test]
fn every_response_is_marked_as_the_gateways() {
    let service = start("");
    for (request, headers) in [
        ("HEAD /v1/openapi.json", &[][..]),
        ("GET messages/next", &[]),
        ("GET /unknown", &[]),
        ("PUT messages/next", &[]),
        ("GET messages/next", &["Origin: https://example.com"]),
    ] {
        assert_eq!(call(&service, request, headers, "").header("mq-gateway"), "1", "{request}");
    }
}

#[test]
fn only_a_reported_failure_counts_behind_a_proxy() {
    for (settings, headers) in [("", &[VIA][..]), ("[http]\nbehind_proxy = true\n", &[])] {
        let mut service = start(&format!("[devices]\ndeliveries_max = 2\n{settings}"));
        send(&service, "DEV_1", &["poison", "after"]);
        for _ in 0..7 {
            assert_eq!(call(&service, "GET messages/next", headers, "").body, "poison");
        }
        // The response to a report shows that everything before it is durable.
        assert_eq!(call(&service, "DELETE stopped", headers, "").status, 204);
        kill_and_restart(&mut service);
        service.wait_until_problem("again and again to 1 device (DEV-1)");
        wait_for_device_details(&service, "DEV-1", "messages remove");

        let next = || call(&service, "GET messages/next", headers, "");
        for _ in 0..2 {
            let failed = format!("POST messages/{}/failed", next().header("mq-uid"));
            assert_eq!(call(&service, &failed, headers, "").status, 204);
        }
        assert_eq!(call(&service, "GET messages/next?wait=30", headers, "").body, "after");
        assert_eq!(dead_letters(&service, 1)[0].0, Reason::BACKOUT_THRESHOLD_REACHED);
    }
}

/// The length and digest of a body that a device has on its disk.
type KeptBody = Option<(usize, String)>;

/// Polls through a proxy as the libraries of version 0.1.14 do, which keep a body that has a digest until they have handled it.
fn poll_with(service: &Service, kept: &KeptBody) -> Response {
    let mut headers = vec![VIA.to_owned(), "Accept-Encoding: identity".to_owned()];
    if let Some((length, digest)) = kept {
        headers.push(format!("Range: bytes={}-", length - 1));
        headers.push(format!("If-Range: \"{digest}\""));
    }
    call(service, "GET messages/next?wait=30", &Vec::from_iter(headers.iter().map(String::as_str)), "")
}

fn kept_from(response: &Response) -> KeptBody {
    let has_digest = response.status == 200 && response.head.contains("mq-sha256");
    has_digest.then(|| (response.body.len(), response.header("mq-sha256").to_owned()))
}

fn poll_until_kept(service: &Service) -> KeptBody {
    Some((0..3).find_map(|_| kept_from(&poll_with(service, &None))).unwrap())
}

#[test]
fn failure_of_a_released_library_counts_behind_a_proxy() {
    for poison in ["poison", "p"] {
        let service = start("[devices]\ndeliveries_max = 3\n");
        send(&service, "DEV_1", &[poison, "after"]);
        let mut kept = None;
        let mut handled = Vec::new();
        for _ in 0..9 {
            let response = poll_with(&service, &kept);
            kept = kept_from(&response);
            handled.extend((response.status == 200).then_some(response.body));
        }
        assert_eq!(handled, [poison, poison, poison, poison, poison, "after"]);
        assert_eq!(dead_letters(&service, 1)[0].0, Reason::BACKOUT_THRESHOLD_REACHED);
    }
}

#[test]
fn failure_of_a_released_library_on_a_download_counts_behind_a_proxy() {
    let service = start("[devices]\ndeliveries_max = 2\n");
    let poison = "p".repeat(1 << 20);
    std::fs::write(service.folder().join("poison"), &poison).unwrap();
    succeeds(&service, "send DEV_1 CMD --file poison", "");
    send(&service, "DEV_1", &["after"]);
    let mut kept = None;
    let mut statuses = Vec::new();
    loop {
        let response = poll_with(&service, &kept);
        if response.body == "after" {
            break;
        }
        if response.status != 206 {
            kept = kept_from(&response);
        }
        statuses.push(response.status);
        assert!(statuses.len() < 20, "{statuses:?}");
    }
    assert_eq!(statuses.iter().filter(|status| **status == 200).count(), 3, "{statuses:?}");
}

#[test]
fn broken_link_of_a_released_library_does_not_count() {
    let service = start("[devices]\ndeliveries_max = 2\n");
    send(&service, "DEV_1", &["order"]);
    let kept = poll_until_kept(&service);
    let all_but_one_byte = kept.clone().map(|(length, digest)| (length - 1, digest));
    for _ in 0..8 {
        assert_eq!(poll_with(&service, &all_but_one_byte).body, "er");
    }
    // The handler fails once, and every later response is lost.
    assert_eq!(poll_with(&service, &kept).status, 412);
    assert_eq!((0..8).filter(|_| poll_with(&service, &kept).status == 412).count(), 4);

    // A device without space for the body gets every other delivery as before.
    let offers = (0..8).filter(|_| kept_from(&poll_with(&service, &None)).is_some());
    assert_eq!(offers.count(), 4);
    wait_for_device_details(&service, "DEV-1", "and has had 1");
}

#[test]
fn poll_for_the_last_byte_on_the_same_connection_counts_without_a_proxy() {
    let service = start("[devices]\ndeliveries_max = 2\n");
    send(&service, "DEV_1", &["poison", "after"]);
    let digest = call(&service, "GET messages/next", &["Range: bytes=0-"], "").header("mq-sha256").to_owned();
    let mut stream = TcpStream::connect(service.http()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let mut ends_with = |offset: usize, end: &str| {
        let range = format!("Range: bytes={offset}-\r\nIf-Range: \"{digest}\"");
        write!(
            stream,
            "GET /v1/devices/DEV-1/messages/next?wait=30 HTTP/1.1\r\nHost: gateway\r\n{range}\r\n\r\n"
        )
        .unwrap();
        read_through(&mut stream, b"\r\n\r\n");
        let mut body = vec![0; end.len()];
        stream.read_exact(&mut body).unwrap();
        assert_eq!(body, end.as_bytes());
    };
    for _ in 0..8 {
        ends_with(2, "ison");
    }
    for end in ["n", "n", "after"] {
        ends_with(5, end);
    }
}

/// Starts nginx as a bare `proxy_pass` behaves from version 1.29.7 on, or with HTTP/1.1 and a new connection for each request.
/// The gateway is under a prefix, beside another site.
fn start_hidden_proxy(service: &Service, connection: &str) -> (Process, SocketAddr) {
    let address = free_address();
    let http = format!(
        "upstream gateway {{ server {}; keepalive 8; }}
        proxy_http_version 1.1;
        proxy_set_header Connection '{connection}';
        server {{
            listen {address};
            location /mqe/ {{ proxy_pass http://gateway/; }}
            location / {{ return 200 'another site'; }}
        }}",
        service.http()
    );
    (nginx::start(service, "", &http, &[address]), address)
}

fn poll_at(proxy: SocketAddr, headers: &str) -> Response {
    get_at(proxy, "messages/next?wait=30", headers)
}

fn get_at(proxy: SocketAddr, path: &str, headers: &str) -> Response {
    let mut stream = TcpStream::connect(proxy).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    write!(stream, "GET /mqe/v1/devices/DEV-1/{path} HTTP/1.0\r\n{headers}\r\n").unwrap();
    read_response(stream)
}

#[suite::tools]
#[test]
fn nginx_that_does_not_show_itself_makes_no_dead_letter() {
    for (limit, connection, body) in
        [(10, "", "order"), (10, "close", ""), (1, "", ""), (2, "close", "order")]
    {
        let mut service = start(&format!("[devices]\ndeliveries_max = {limit}\n"));
        let (_nginx, proxy) = start_hidden_proxy(&service, connection);
        succeeds(&service, &format!("send DEV_1 CMD {}", if body.is_empty() { "--empty" } else { body }), "");
        for _ in 0..2 {
            let (delivered, refused): (Vec<_>, Vec<_>) =
                (0..16).map(|_| poll_at(proxy, "")).partition(|response| response.status == 200);
            assert!(delivered.iter().all(|response| response.body == body), "{limit} {connection}");
            assert!(refused.len() <= 3 && refused.iter().all(|response| response.status >= 500));
            service.wait_until_problem("again and again to 1 device (DEV-1)");
            kill_and_restart(&mut service);
        }
    }
}

#[suite::tools]
#[test]
fn link_that_breaks_at_the_head_makes_no_dead_letter_behind_a_hidden_nginx() {
    for length in [1, 2_000] {
        let service = start("[devices]\ndeliveries_max = 3\n");
        let (_nginx, proxy) = start_hidden_proxy(&service, "close");
        succeeds(&service, &format!("send DEV_1 CMD order --property note={}", "x".repeat(length)), "");
        for _ in 0..16 {
            let mut stream = TcpStream::connect(proxy).unwrap();
            stream.write_all(b"GET /mqe/v1/devices/DEV-1/messages/next HTTP/1.0\r\n\r\n").unwrap();
            stream.read_exact(&mut [0]).unwrap();
        }
        assert_eq!(call(&service, "GET messages/next", &[VIA], "").body, "order", "{length}");
    }
}

#[test]
fn direct_client_that_leaves_one_trial_early_still_meets_the_limit() {
    let service = start("");
    send(&service, "DEV_1", &["poison", "after"]);
    for _ in 0..5 {
        get_next_message(&service);
    }
    let mut stream = begin_request(&service, "GET messages/next", &[], "");
    read_through(&mut stream, b"\r\n\r\n");
    drop(stream);
    assert!((0..30).any(|_| call(&service, "GET messages/next?wait=30", &[], "").body == "after"));
}

#[test]
fn device_that_reports_its_failures_is_judged_by_nothing_else() {
    let service = start("[devices]\ndeliveries_max = 2\ncount_proxied_deliveries = true\n");
    for headers in [&[REPORTS][..], &[REPORTS, VIA]] {
        send(&service, "DEV_1", &["poison"]);
        let next = || call(&service, "GET messages/next", headers, "");
        for _ in 0..5 {
            assert_eq!(next().body, "poison");
        }
        for _ in 0..2 {
            let failed = format!("POST messages/{}/failed", next().header("mq-uid"));
            assert_eq!(call(&service, &failed, headers, "").status, 204);
        }
        assert_eq!(next().status, 204);
    }
}

#[test]
fn setting_counts_the_deliveries_that_a_proxy_has_read() {
    let service = start("[devices]\ndeliveries_max = 2\ncount_proxied_deliveries = true\n");
    send(&service, "DEV_1", &["poison", "after"]);
    let next = || call(&service, "GET messages/next", &[VIA], "").body;
    wait::until("the next message", Duration::from_secs(60), || (next() == "after").then_some(()));
    assert_eq!(dead_letters(&service, 1)[0].0, Reason::BACKOUT_THRESHOLD_REACHED);
}

#[test]
fn stop_report_follows_a_move_and_a_restore_and_ends_with_its_device() {
    let mut peers = Peers::start(GATEWAY);
    let [old, new] = &mut peers.gateways;
    succeeds(old, "devices add TILL1", "");
    assert_eq!(call(old, "POST /v1/devices/TILL1/stopped", &[], "incarnation 9").status, 204);
    move_device(old, "TILL1 --to GATE2").assert_success();
    assert_eq!(old.problems(), "");

    succeeds(new, "backup copy", "");
    new.kill();
    std::fs::remove_dir_all(new.data()).unwrap();
    succeeds(new, "restore copy", "");
    new.restart();
    new.wait_until_problem("the library has stopped at 1 device (TILL1)");
    succeeds(new, "devices show TILL1", "incarnation 9");
    succeeds(new, "devices remove TILL1 --yes", "");
    assert!(!new.problems().contains("stopped"));
}

#[test]
fn long_properties_are_separate_only_on_request() {
    let service = start("");
    let property = send_with_long_property(&service);
    assert_eq!(get_next_message(&service).header("mq-properties"), property);

    for _ in 0..10 {
        let message = call(&service, "GET messages/next", &[VIA, "Prefer: mq-separate-properties"], "");
        assert!(message.head.len() < 4_096);
        assert_eq!(message.header("mq-properties-length"), property.len().to_string());
        let request = format!("GET messages/{}/properties", message.header("mq-uid"));
        assert_eq!(call(&service, &request, &[VIA], "").body, property);
    }
}

#[suite::tools]
#[test]
fn headers_that_nginx_refuses_block_no_later_message() {
    let stale_range = "Range: bytes=4-\r\nIf-Range: \"other\"\r\n";
    for (headers, refused_polls) in [("", 10), ("Via: 1.1 proxy\r\n", 6), (stale_range, 10)] {
        let service = start("");
        let (_nginx, proxy) = start_hidden_proxy(&service, "");
        send_with_long_property(&service);
        let refused = (0..20).take_while(|_| poll_at(proxy, headers).body != "after").count();
        assert_eq!(refused, refused_polls, "{headers}");
        assert_eq!(dead_letters(&service, 1)[0].0, Reason::PROPERTIES_TOO_BIG);
        wait_for_device_details(&service, "DEV-1", "proxy_buffer_size");
    }
}

#[test]
fn long_headers_that_are_read_make_no_dead_letter() {
    let service = start("");
    let property = format!("note={}", "x".repeat(5_000));
    succeeds(&service, &format!("send DEV_1 CMD order --property {property}"), "");
    // The link breaks in each body, so only the short response of a trial is read.
    let mut statuses = Vec::new();
    for _ in 0..16 {
        let mut stream = begin_request(&service, "GET messages/next", &[VIA], "");
        let head = String::from_utf8(read_through(&mut stream, b"\r\n\r\n")).unwrap();
        if !head.contains(&property) {
            assert!(head.starts_with("HTTP/1.1 503") && head.len() > property.len(), "{head}");
            stream.read_to_end(&mut Vec::new()).unwrap();
        }
        statuses.push(head[9..12].to_owned());
    }
    assert_eq!(statuses[3], "503");
    assert_eq!(statuses[15], "200");
}

#[suite::tools]
#[test]
fn download_whose_headers_just_pass_nginx_can_be_resumed() {
    let service = start("");
    let (_nginx, proxy) = start_hidden_proxy(&service, "");
    let mut passed = Vec::new();
    for length in (3_300..3_600).step_by(25) {
        succeeds(&service, &format!("send DEV_1 CMD order --property note={}", "x".repeat(length)), "");
        let uid = get_next_message(&service).header("mq-uid").to_owned();
        let status = |headers| get_at(proxy, &format!("messages/{uid}/body"), headers).status;
        if status("") == 200 {
            assert_eq!(status("Range: bytes=1-\r\n"), 206, "{length}");
            passed.push(length);
        }
        assert_eq!(call(&service, &format!("DELETE messages/{uid}"), &[], "").status, 204);
    }
    assert!((1..12).contains(&passed.len()), "{passed:?}");
}

#[test]
fn direct_client_gets_its_message_during_the_check_for_a_hidden_proxy() {
    let service = start("");
    send(&service, "DEV_1", &["order"]);
    let checks = (1..=10).filter(|_| {
        let response = get_next_message(&service);
        assert_eq!(response.body, "order");
        response.head.contains("x-accel-redirect")
    });
    assert_eq!(Vec::from_iter(checks), [6]);
}

#[test]
fn long_headers_on_connections_that_a_proxy_keeps_make_no_dead_letter() {
    let service = start("[limits]\nhandshake_seconds_max = 300\n");
    let property = send_with_long_property(&service);
    let mut idle = Vec::new();
    let mut has_message = false;
    for _ in 0..12 {
        let mut stream = begin_request(&service, "GET messages/next", &[VIA, "Connection: keep-alive"], "");
        let head = String::from_utf8(read_through(&mut stream, b"\r\n\r\n")).unwrap();
        has_message = head.contains(&property);
        if head.contains("connection: close") {
            stream.read_to_end(&mut Vec::new()).unwrap();
        } else {
            idle.push(stream);
        }
    }
    assert!(has_message);
}

#[test]
fn stopped_library_is_named_until_it_continues_or_is_reset() {
    let mut service = start("");
    for is_reset in [false, true] {
        assert_eq!(call(&service, "POST stopped", &[], "incarnation 9\u{1b}[2J").status, 204);
        kill_and_restart(&mut service);
        assert_eq!(get_next_message(&service).status, 204);
        service.wait_until_problem("the library has stopped at 1 device (DEV-1)");
        wait_for_device_details(&service, "DEV-1", "incarnation 9\\u{1b}[2J");

        if is_reset {
            succeeds(&service, "devices reset DEV-1 --yes", "");
        } else {
            assert_eq!(call(&service, "DELETE stopped", &[], "").status, 204);
        }
        kill_and_restart(&mut service);
        assert_eq!(service.problems(), "");
    }
}

#[suite::postgres]
#[test]
fn reports_outlast_a_takeover() {
    let cluster = Cluster::start(0);
    let config = "[devices]\ndeliveries_max = 2\n";
    let node = |name| Node::new(Service::prepare(GATEWAY).with_protocols(), &cluster, name, config);
    let mut nodes = Nodes::start_all(["a", "b"].map(node));
    let first = nodes.active();
    let fail_once = |node: &Service| {
        let poison = call(node, "GET messages/next", &[REPORTS], "");
        let failed = format!("POST messages/{}/failed", poison.header("mq-uid"));
        assert_eq!((&*poison.body, call(node, &failed, &[REPORTS], "").status), ("poison", 204));
    };
    send(&nodes[first], "DEV_1", &["poison", "after"]);
    fail_once(&nodes[first]);
    assert_eq!(call(&nodes[first], "POST stopped", &[], "incarnation 9").status, 204);

    nodes[first].destroy();
    nodes[1 - first].wait_until(Role::Active);
    let second = &nodes[1 - first];
    second.wait_until_problem("the library has stopped at 1 device (DEV-1)");
    fail_once(second);
    assert_eq!(call(second, "GET messages/next?wait=30", &[REPORTS], "").body, "after");
}
