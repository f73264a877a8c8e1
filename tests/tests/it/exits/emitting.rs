//! Emitted messages for queue managers, the destinations that a section authorises, and what else an exit can rely on.

use integration_tests::linked::get_texts;
use integration_tests::mqtt::{Publish, PublishProperties, connect};
use integration_tests::shards::{Layout, Shards};
use mq_wire::{DataDescription, parse_properties};

use super::*;

const AUDIT: &str = "DEFINE QLOCAL(AUDIT)";
const TRACEPARENT: &str = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";

/// Returns the sections of a gateway whose exit `copy` emits each message to the queue AUDIT.
fn copying(queue_manager: &str, may_emit: &str) -> String {
    format!(
        "[devices]\nmay_put = ['DEV.QUEUE.*']\n{REWRITE}[[exit]]\nkind = 'copy'\nmay_emit = [{may_emit}]\n\
         options = {{ queue = 'AUDIT', queue_manager = '{queue_manager}' }}\n"
    )
}

fn post(gateway: &Service, device: &str, queue: &str, text: &str) -> u16 {
    http::call(gateway, &format!("POST /v1/devices/{device}/queues/{queue}"), &[], text).status
}

#[test]
fn only_the_exit_can_write_the_audit_copy() {
    let gateway = start(&[&copying("QM1", "'AUDIT'")]);
    gateway.mqsc(AUDIT);
    assert_eq!(post(&gateway, "DEV1", "AUDIT", "forged"), 403);
    assert_eq!(post(&gateway, "DEV1", "DEV.QUEUE.1", "sale"), 201);
    succeeds(&gateway, "route DEV.QUEUE.1 QM1 --direction from-device", "; a put to AUDIT at QM1");
    succeeds(&gateway, "route PRICES%DEV1 GATE1", "; a put to AUDIT at QM1");
    succeeds(&gateway, "send DEV1 PRICES list", "queue AUDIT at QM1");
    put(&gateway, "PRICES%DEV1", "more", "");
    assert_eq!(pull(&gateway, "DEV1", 2), ["list", "more"]);
    assert_eq!(get_texts(&mut app(&gateway), "AUDIT", 3), ["sale", "list", "more"]);

    let gateway = start(&[&copying("QM1", "'OTHER'")]);
    gateway.mqsc(AUDIT);
    assert_eq!(post(&gateway, "DEV1", "DEV.QUEUE.1", "sale"), 403);
    for (may_emit, error) in [("'A B'", "may_emit: invalid destination"), ("'SYSTEM.X'", "is a system queue")]
    {
        fs::write(gateway.config_file(), copying("QM1", may_emit)).unwrap();
        fails(&gateway, "exits reload", error);
    }
}

#[test]
fn status_names_the_full_queue_of_a_copy_until_a_put_passes() {
    let gateway = start(&[&copying("QM1", "'AUDIT'")]);
    gateway.mqsc("DEFINE QLOCAL(AUDIT) MAXDEPTH(0)");
    assert_eq!(post(&gateway, "DEV1", "DEV.QUEUE.1", "abandoned"), 503);
    gateway.wait_until_problem("could not send to AUDIT");
    gateway.wait_until_problem("(MQRC_Q_FULL) for the message that an exit emits to AUDIT");
    gateway.mqsc("ALTER QLOCAL(AUDIT) MAXDEPTH(1)");
    assert_eq!(post(&gateway, "DEV1", "DEV.QUEUE.1", "next"), 201);
    assert!(!gateway.problems().contains("DEV1"), "{}", gateway.problems());

    // A put that is still being repeated stays a problem, although others pass it.
    assert_eq!(post(&gateway, "DEV1", "DEV.QUEUE.1", "abandoned"), 503);
    gateway.mqsc("ALTER QLOCAL(AUDIT) MAXDEPTH(2)");
    assert_eq!(post(&gateway, "DEV1", "DEV.QUEUE.1", "third"), 201);
    gateway.wait_until_problem("blocks the puts of device DEV1");
}

#[test]
fn refused_copy_is_a_dead_letter_for_its_queue_manager() {
    let gateway = start(&[&copying("QM1", "'AUDIT'")]);
    put(&gateway, "PRICES%DEV1", "list", "");
    assert_eq!(pull(&gateway, "DEV1", 1), ["list"]);
    gateway.mqsc(AUDIT);
    succeeds(&gateway, "dead-letters retry --all", "");
    assert_eq!(get_texts(&mut app(&gateway), "AUDIT", 1), ["list"]);
}

#[test]
fn copies_reach_a_remote_queue_manager_from_both_directions() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    hq.mqsc(AUDIT);
    let mut gateway = remote::gateway(GATEWAY, &hq, "", &copying("HQ", "'AUDIT'")).with_protocols();
    gateway.restart();
    put(&hq, "PRICES%DEV1", "list", "");
    assert_eq!(pull(&gateway, "DEV1", 1), ["list"]);
    assert_eq!(get_texts(&mut app(&hq), "AUDIT", 1), ["list"]);
    assert_eq!(post(&gateway, "DEV1", "DEV.QUEUE.1@HQ", "sale"), 201);
    assert_eq!(get_texts(&mut app(&hq), "AUDIT", 1), ["sale"]);
}

#[test]
fn clone_cannot_reach_a_remote_queue_that_the_section_does_not_name() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    hq.mqsc(AUDIT);
    let mut gateway = remote::gateway(GATEWAY, &hq, "", &copying("HQ", ""));
    gateway.restart();
    put(&hq, "PRICES%DEV1", "list", "");
    assert_eq!(dead_letters(&hq, 1), [(Reason::NOT_AUTHORIZED, "list".into())]);
    assert_eq!(hq.depth("AUDIT"), 0);
}

#[test]
fn hub_honours_the_section_of_a_members_exit() {
    let config = copying("QM1", "'AUDIT'");
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: &config, ..Layout::default() });
    shards.add(1);
    let hub = &shards.gateways[0];
    hub.mqsc(AUDIT);
    let devices = Vec::from_iter((0..12).map(|number| format!("TILL{}", 3 * number)));
    succeeds(hub, &format!("devices add {}", devices.join(" ")), "");
    let device = devices.iter().find(|device| shards.owner(device) == 1).unwrap();
    let push = format!("echo sale | sim push --device {device} --to DEV.QUEUE.1");
    assert_shell(&shards.gateways[1], &push, true, "");
    assert_eq!(get_texts(&mut app(hub), "AUDIT", 1), ["sale"]);
}

#[test]
fn reported_problem_lasts_until_it_is_cleared_or_reloaded() {
    let gateway = start(&["[[exit]]\nkind = 'alarm'\n"]);
    let has_problem = || gateway.metric("mqe_exit_problem{exit=\"alarm\"}") == 1.0;
    assert_eq!(post(&gateway, "DEV1", "DEV.QUEUE.1", "the table is broken"), 201);
    assert!(gateway.problems().contains("exit alarm: the table is broken") && has_problem());
    assert_eq!(post(&gateway, "DEV1", "DEV.QUEUE.1", ""), 201);
    assert!(gateway.problems().is_empty() && !has_problem());
    assert_eq!(post(&gateway, "DEV1", "DEV.QUEUE.1", "again"), 201);
    succeeds(&gateway, "exits reload", "");
    assert!(gateway.problems().is_empty());
}

#[test]
fn traceparent_passes_between_the_protocols() {
    for is_requested in [false, true] {
        let gateway = start(&[&format!("[http]\ntrace_context = {is_requested}\n")]);
        let headers = [&*format!("traceparent: {TRACEPARENT}"), "tracestate: a=1", "tracestate: b=2"];
        assert_eq!(
            http::call(&gateway, "POST /v1/devices/DEV1/queues/DEV.QUEUE.1", &headers, "a").status,
            201
        );
        let mut client = Client::connect(&gateway, connect("DEV2", true), false);
        let user_properties = vec![("traceparent".to_owned(), TRACEPARENT.to_owned())];
        let properties =
            Some(PublishProperties { user_properties: user_properties.clone(), ..Default::default() });
        client
            .put(Publish { properties, ..publish("devices/DEV2/out/DEV.QUEUE.1", QoS::AtLeastOnce, 1, "b") });
        let messages = app(&gateway).drain("DEV.QUEUE.1");
        let property = |index: usize, name| {
            let got = &messages[index];
            parse_properties(DataDescription::from_md(&got.md), &got.data).get(name).map(ToString::to_string)
        };
        assert_eq!(property(0, "traceparent").as_deref(), is_requested.then_some(TRACEPARENT));
        assert_eq!(property(0, "tracestate").as_deref(), is_requested.then_some("a=1,b=2"));
        assert_eq!(messages[0].data == "a", !is_requested);
        assert_eq!(property(1, "traceparent").as_deref(), Some(TRACEPARENT));

        for device in ["DEV1", "DEV3"] {
            put(&gateway, &format!("ORDERS%{device}"), "c", &format!("--property traceparent={TRACEPARENT}"));
        }
        let next = http::call(&gateway, "GET /v1/devices/DEV1/messages/next?wait=30", &[], "");
        assert_eq!(next.header("traceparent"), TRACEPARENT);
        let received = Client::connect_and_subscribe(&gateway, "DEV3", QoS::AtLeastOnce).expect_message("c");
        assert!(received.properties.unwrap().user_properties.contains(&user_properties[0]));
    }
}

#[test]
fn send_declares_or_converts_a_code_page() {
    let gateway = start(&[]);
    assert_shell(
        &gateway,
        r"printf '\307\231\334\225' | gw send DEV1 ORDERS --ccsid 500 --property a=b",
        true,
        "",
    );
    succeeds(&gateway, "send DEV1 ORDERS Grün --ccsid 273", "");
    assert_eq!([http::receive(&gateway, "DEV1"), http::receive(&gateway, "DEV1")], ["Grün", "Grün"]);
    fails(&gateway, "send DEV1 ORDERS 価格 --ccsid 500", "lacks a character");
    fails(&gateway, "send DEV1 ORDERS a --ccsid 9999", "cannot convert");
}

#[test]
fn atomic_section_stores_all_messages_or_none() {
    let gateway = start(&[&copying("QM1", "'AUDIT'"), "atomic = true\n"]);
    put(&gateway, "PRICES%DEV1", "without its copy", "");
    wait_for_explanation(&gateway, "a message that an exit has emitted for it was refused");
    gateway.mqsc(AUDIT);
    succeeds(&gateway, "devices add DEV2 && gw devices disable DEV2 --intake refuse --yes", "");
    put(&gateway, "PRICES%DEV2", "only its copy", "");
    put(&gateway, "PRICES%DEV1", "both", "");
    assert_eq!(pull(&gateway, "DEV1", 1), ["both"]);
    assert_eq!(gateway.depth("AUDIT"), 1);

    succeeds(&gateway, "devices enable DEV2 && gw dead-letters retry --all --yes", "");
    assert_eq!(get_texts(&mut app(&gateway), "AUDIT", 3), ["both", "without its copy", "only its copy"]);
}

#[test]
fn awaited_put_of_an_atomic_section_is_not_refused_after_its_copy() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    hq.mqsc(AUDIT);
    let config = copying("HQ", "'AUDIT'") + "atomic = true\n";
    let mut gateway = remote::gateway(GATEWAY, &hq, "put_wait = true", &config).with_protocols();
    gateway.restart();
    gateway.wait_until_source("remote", "RUNNING");

    assert_eq!(post(&gateway, "DEV1", "DEV.QUEUE.MISSING", "sale"), 201);
    assert_eq!(get_texts(&mut app(&hq), "AUDIT", 1), ["sale"]);
    assert_eq!(dead_letters(&hq, 1), [(Reason::UNKNOWN_OBJECT_NAME, "sale".into())]);
}
