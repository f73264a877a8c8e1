//! Tests of the HTTP listener behind a proxy, and of the stop report. `interop/tills` runs real proxies.

use integration_tests::ha::{Node, Nodes, Role};
use integration_tests::peers::{Peers, move_device};
use integration_tests::postgres::Cluster;

use super::*;
use crate::GATEWAY;
use crate::groups::succeeds;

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

#[test]
fn headers_that_a_proxy_refuses_block_no_later_message() {
    let service = start("");
    send_with_long_property(&service);
    let is_later = |_: &u32| call(&service, "GET messages/next?wait=30", &[VIA], "").body == "after";
    assert_eq!((1..10).find(is_later), Some(7));
    assert_eq!(dead_letters(&service, 1)[0].0, Reason::PROPERTIES_TOO_BIG);
    wait_for_device_details(&service, "DEV-1", "proxy_buffer_size");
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
