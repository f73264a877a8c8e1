//! Custom exits in a running gateway: their outcomes with each kind of source and device, and the tools to try them.

mod cookbook;
mod dry_runs;
mod duplicates;
mod emitting;
mod restrictions;
mod retries;
pub(crate) mod set_aside;
mod state;

use std::fs;
use std::time::Duration;

use integration_tests::linked::app;
use integration_tests::mqtt::{Client, QoS, publish};
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_wire::Reason;

use crate::groups::{DEVICES, NORTH, SHOPS, fails, start, succeeds, wait_for_copies};
use crate::inputs::assert_shell;
use crate::mqtt::dead_letters;
use crate::written_bytes::pull;
use crate::{GATEWAY, http};

const TIMEOUT: Duration = Duration::from_secs(60);
const REWRITE: &str = "[[exit]]\nkind = 'destination-rewrite'\n";
const BY_FILE: &str = "[[exit]]\nkind = 'by-file'\noptions = { directory = '.' }\n";

/// Runs a test with a local source and with a remote one. It receives the gateway and the application's queue manager.
fn with_each_source(config: &[&str], test: impl Fn(&Service, &Service)) {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", &config.concat()).with_protocols();
    gateway.restart();
    test(&gateway, &hq);
    let gateway = start(config);
    test(&gateway, &gateway);
}

/// Sets what the exit `by-file` does with the messages for or from a device.
fn instruct(gateway: &Service, device: &str, action: &str) {
    let directory = gateway.config_file().parent().unwrap().to_owned();
    fs::write(directory.join("next"), action).unwrap();
    fs::rename(directory.join("next"), directory.join(device)).unwrap();
}

fn put(queue_manager: &Service, queue: &str, text: &str, options: &str) -> String {
    fs::write(queue_manager.folder().join("input"), text).unwrap();
    let output = assert_shell(
        queue_manager,
        &format!("gw amqsput {queue} GATE1 --file input --json {options}"),
        true,
        "",
    );
    serde_json::from_str::<serde_json::Value>(&output).unwrap()["message_id"].as_str().unwrap().to_owned()
}

#[track_caller]
fn assert_pulls(gateway: &Service, device: &str, part: &str) -> String {
    assert_shell(gateway, &format!("sim pull --device {device} --max 1"), true, part)
}

#[track_caller]
fn wait_for_explanation(queue_manager: &Service, text: &str) {
    wait::until(text, TIMEOUT, || queue_manager.get("/dead-letters").1.contains(text).then_some(()));
}

fn re_drive(queue_manager: &Service) {
    succeeds(
        queue_manager,
        &format!("re-drive --connect '{}'", queue_manager.server("DEV.ADMIN.SVRCONN")),
        "1 put",
    );
}

#[test]
fn discards_are_traced_without_a_problem() {
    with_each_source(&[REWRITE, BY_FILE], |gateway, queue_manager| {
        instruct(gateway, "DEV1", "discard");
        let id = put(queue_manager, "ORDERS%DEV1", "a", "");
        put(queue_manager, "ORDERS%DEV2", "b", "");
        assert_eq!(pull(gateway, "DEV2", 1), ["b"]);
        assert!(gateway.get(&format!("/trace/{id}")).1.contains("discarded_by_exit"));
        succeeds(gateway, "exits reload", "");
        assert_eq!(gateway.metric("mqe_exit_discarded_total{exit=\"by-file\"}"), 1.0);
        assert_eq!(gateway.metric("mqe_exit_call_seconds_count{exit=\"by-file\"}"), 2.0);
        // Right after a start, the outbox can still be waiting for its recovery.
        wait::until("no problems", TIMEOUT, || gateway.problems().is_empty().then_some(()));
        succeeds(gateway, "status", "no problems found");
    });
}

#[test]
fn explanation_does_not_change_the_dead_letter() {
    with_each_source(&[REWRITE, BY_FILE], |gateway, queue_manager| {
        instruct(gateway, "DEV1", "refuse");
        put(queue_manager, "ORDERS%DEV1", "a", "");
        assert_eq!(dead_letters(queue_manager, 1), [(Reason(268), "a".into())]);
        put(queue_manager, "ORDERS%DEV1", "b", "--property shop=seven");
        wait_for_explanation(queue_manager, "exit by-file: <refused>");
        instruct(gateway, "DEV1", "");
        re_drive(queue_manager);
        assert!(!assert_pulls(gateway, "DEV1", "seven").contains("explanation"));
    });
}

#[test]
fn copies_wait_for_exits_across_a_crash() {
    let mut gateway = start(&[DEVICES, NORTH, SHOPS, REWRITE, BY_FILE]);
    for (device, action) in [("SHOPN2", "retry"), ("SHOPS1", "rewrite"), ("VAN1", "discard")] {
        instruct(&gateway, device, action);
    }
    put(&gateway, "PRICES%/all", "list", "");
    gateway.wait_until_problem("is waiting at member SHOPN2: exit by-file: not now");
    gateway.kill();
    // A command on the stopped gateway has no exits, so it must make no copies.
    assert_shell(&gateway, "echo 'DEFINE QLOCAL(A)' | gw runmqsc", true, "");
    instruct(&gateway, "SHOPN2", "");
    gateway.restart();
    wait_for_copies(&gateway, 2);
    assert_pulls(&gateway, "SHOPN1", "SHOPN1.shops.north");
    assert_pulls(&gateway, "SHOPN2", "SHOPN2.shops.north");
    wait_for_explanation(&gateway, "may only change its properties");
    re_drive(&gateway);
    assert!(!assert_pulls(&gateway, "SHOPS1", "rewritten").contains("explanation"));
}

#[test]
fn cancelling_ends_a_waiting_copy() {
    let gateway = start(&[DEVICES, REWRITE, BY_FILE]);
    instruct(&gateway, "SHOPN1", "retry");
    let id = put(&gateway, "PRICES%/all", "list", "");
    gateway.wait_until_problem("is waiting at member SHOPN1");
    succeeds(&gateway, &format!("cancel {id}"), "");
    wait_for_copies(&gateway, 0);
    assert!(!gateway.problems().contains("is waiting"));
}

#[test]
fn device_puts_support_every_outcome() {
    let gateway = start(&[BY_FILE]);
    let post = |action| {
        instruct(&gateway, "DEV1", action);
        http::call(&gateway, "POST /v1/devices/DEV1/queues/DEV.QUEUE.1", &[], action).status / 100
    };
    let depths = || ["DEV.QUEUE.1", "DEV.QUEUE.2"].map(|queue| gateway.depth(queue));
    assert_eq!((post("discard"), post("emit MISSING"), depths()), (2, 4, [0, 0]));
    assert_eq!((post("emit DEV.QUEUE.2"), depths()), (2, [1, 1]));
    succeeds(&gateway, "amqsbcg DEV.QUEUE.2", "seen");

    // At QoS 0 a refused put becomes a dead letter, which must not commit the part that was accepted.
    let mut client = Client::connect_and_subscribe(&gateway, "DEV2", QoS::AtLeastOnce);
    instruct(&gateway, "DEV2", "emit MISSING");
    client.send(integration_tests::mqtt::Packet::Publish(publish(
        "devices/DEV2/out/DEV.QUEUE.1",
        QoS::AtMostOnce,
        0,
        "a",
    )));
    assert_eq!((dead_letters(&gateway, 1)[0].0, depths()), (Reason::UNKNOWN_OBJECT_NAME, [1, 1]));

    instruct(&gateway, "DEV3", "retry");
    let push = "seq 3 | sim push --device DEV3 --to DEV.QUEUE.3";
    assert_shell(&gateway, &format!("({push}) > /dev/null 2>&1 &"), true, "");
    gateway.wait_until_problem("the puts of 1 device are waiting: exit by-file: not now");
    instruct(&gateway, "DEV3", "");
    wait::until("the puts", TIMEOUT, || (gateway.depth("DEV.QUEUE.3") == 3).then_some(()));
    assert!(
        app(&gateway).drain("DEV.QUEUE.3").iter().map(|message| *message.data.last().unwrap()).eq(*b"123")
    );
    assert!(!gateway.problems().contains("are waiting"));
}

#[test]
fn tap_is_audited_and_needs_admin() {
    let gateway = start(&[REWRITE, BY_FILE]);
    instruct(&gateway, "DEV1", "rewrite");
    assert_shell(&gateway, "(gw exits tap by-file --count 1 && echo finished) > tap 2>&1 &", true, "");
    let sample = wait::until("a sample", TIMEOUT, || {
        put(&gateway, "ORDERS%DEV1", "hello", "");
        fs::read_to_string(gateway.folder().join("tap")).ok().filter(|text| text.contains("finished"))
    });
    assert!(sample.contains("5 bytes: hello") && sample.contains("data 5 -> 9 bytes: rewritten"), "{sample}");
    assert_shell(&gateway, "cat $MQE_DATA/audit*", true, "tap-exits");
    fails(&gateway, "exits tap other", "the exits are destination-rewrite, by-file");
    let token = crate::console::add_operator(&gateway, "reader", "read-only");
    for (command, is_allowed, output) in [
        ("exits tap", false, "needs the admin role"),
        ("route A%DEV1 GATE1 --file input", false, "needs the admin role"),
        ("route A%DEV1 GATE1", true, "property seen = (not shown)"),
    ] {
        let line = format!("export MQE_ADMIN_TOKEN={token}; gw {command} --admin {}", gateway.admin());
        assert_shell(&gateway, &line, is_allowed, output);
    }
    succeeds(&gateway, "route SALES --direction from-device --from DEV1", "rewritten\n");
}

#[test]
fn check_refuses_invalid_sections() {
    let gateway = start(&[]);
    for (keys, expected) in [
        ("kind = 'prefix'\n[exit.options]\nprefix = 'S'\ndigits = 'x'", "bad.toml:7:10: invalid type"),
        ("kind = 'prefix'", "bad.toml:3:1: missing field `prefix`"),
        ("kind = 'lookup'\noptions.url = 'x'", "bad.toml:5:15: option url: must start"),
        ("kind = 'size-limit'\noptions.max = 1", "takes a data string"),
        ("kind = 'xml-to-json'\ndata = 'x'", "takes no data string"),
        ("kind = 'audit'\nclasses = ['vans']", "there is no class \"vans\""),
        ("kind = 'audit'\nsources = ['hq']", "there is no source \"hq\""),
        ("kind = 'audit'\nqueue = ['A']", "did you mean `queues`"),
        ("kind = 'audit'\nconcurrency = 1001", "not between 0 and 1000"),
    ] {
        fs::write(gateway.folder().join("bad.toml"), format!("{REWRITE}[[exit]]\n{keys}")).unwrap();
        fails(&gateway, "check --config bad.toml", expected);
    }
}

#[test]
fn refused_reload_states_its_cause_once() {
    let gateway = start(&[BY_FILE]);
    fs::write(gateway.config_file(), BY_FILE.replace("directory", "folder")).unwrap();
    assert_eq!(
        assert_shell(&gateway, "gw exits reload", false, "").matches("unknown option `folder`").count(),
        1
    );
}

#[test]
fn panic_does_not_reveal_a_secret() {
    // With RUST_BACKTRACE set, logging the panic can take longer than the default time limit.
    let config = BY_FILE.replace('}', ", key_file = 'key' }\ntime_limit_ms = 60000");
    let mut gateway = Service::prepare(GATEWAY).with_config(&config);
    instruct(&gateway, "key", "hush-hush");
    instruct(&gateway, "GATE1", "panic");
    gateway.restart();
    put(&gateway, "ORDERS", "a", "");
    wait_for_explanation(&gateway, "********");
    gateway.wait_until_logged("panicked at");
    let route = assert_shell(&gateway, "gw route ORDERS GATE1 --file input", true, "********");
    assert!(!(gateway.log() + &route).contains("hush-hush"));
}
