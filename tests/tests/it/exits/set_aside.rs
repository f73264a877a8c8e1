//! `messages set-aside`, for a source, an outbox and a device's puts.

use integration_tests::mq::persistent;
use integration_tests::mqtt::{Packet, connect};
use mq_wire::{Mqmd, ReportOptions};
use serde_json::Value;

use super::*;

const POST: &str = "POST /v1/devices/DEV1/queues";

/// Waits until `status` names a blocking message with its command, and returns its id.
#[track_caller]
pub(crate) fn wait_for_blocking(gateway: &Service, blocks: &str) -> String {
    let first = || gateway.status()["blocking"].get(0).cloned();
    let message: Value = wait::until("a blocking message", TIMEOUT, first);
    assert_eq!(message["blocks"], blocks);
    let id = message["id"].as_str().unwrap();
    gateway.wait_until_problem(&format!("`mqe-gateway messages set-aside {id}`"));
    id.to_owned()
}

#[test]
fn source_continues_behind_the_letter() {
    with_each_source(&[REWRITE, BY_FILE], |gateway, queue_manager| {
        instruct(gateway, "DEV1", "retry");
        put(queue_manager, "ORDERS%DEV2", "before", "");
        let md = Mqmd { report: ReportOptions::DISCARD_MSG, ..persistent() };
        let sent = app(queue_manager).put_md("ORDERS%DEV1", "GATE1", md, "poison").unwrap();
        let innocent = put(queue_manager, "ORDERS%DEV2", "after", "");
        let id = wait_for_blocking(gateway, "source");
        assert_eq!(id, sent.msg_id.to_string());

        fails(gateway, &format!("messages set-aside {innocent}"), "blocks anything now");
        succeeds(gateway, &format!("messages set-aside {id} --dry-run"), "would become a dead letter");
        assert_eq!(queue_manager.depth("DEV.DEAD.LETTER.QUEUE"), 0);
        succeeds(gateway, &format!("messages set-aside {id}"), "is now a dead letter");
        assert_eq!(pull(gateway, "DEV2", 2), ["before", "after"]);
        fails(gateway, &format!("messages set-aside {id}"), "blocks anything now");

        wait_for_explanation(queue_manager, "set aside by an operator");
        instruct(gateway, "DEV1", "");
        re_drive(queue_manager);
        assert_eq!(pull(gateway, "DEV1", 1), ["poison"]);
    });
}

#[test]
fn outbox_entry_becomes_a_letter_and_spares_other_devices() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    hq.mqsc("DEFINE QLOCAL(CLOSED) PUT(DISABLED)");
    let mut gateway = remote::gateway(GATEWAY, &hq, "outbox_messages_max = 3", "").with_protocols();
    gateway.restart();
    let post = |request: &str, body| http::call(&gateway, request, &[], body).status;
    assert_eq!(post(&format!("{POST}/CLOSED"), "stuck"), 201);
    let id = wait_for_blocking(&gateway, "outbox");
    let statuses = ["a", "b", "c"].map(|body| post(&format!("{POST}/DEV.QUEUE.1"), body));
    assert_eq!(statuses, [201, 201, 503]);
    assert_eq!(post("POST /v1/devices/DEV2/queues/DEV.QUEUE.2", "other"), 201);
    wait::until("the other device's put", TIMEOUT, || (hq.depth("DEV.QUEUE.2") == 1).then_some(()));
    succeeds(&gateway, "devices show DEV1", &format!("messages set-aside {id}"));

    succeeds(&gateway, &format!("messages set-aside {id}"), "is now a dead letter");
    wait::until("the later puts", TIMEOUT, || (hq.depth("DEV.QUEUE.1") == 2).then_some(()));
    assert_eq!(dead_letters(&gateway, 1), [(Reason::PUT_INHIBITED, "stuck".into())]);
}

#[test]
fn outbox_entry_stays_while_its_queue_manager_is_unreachable() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    hq.mqsc("DEFINE QLOCAL(CLOSED) PUT(DISABLED)");
    let mut gateway = remote::gateway(GATEWAY, &hq, "", "").with_protocols();
    gateway.restart();
    assert_eq!(http::call(&gateway, &format!("{POST}/CLOSED"), &[], "stuck").status, 201);
    let id = wait_for_blocking(&gateway, "outbox");
    hq.kill();
    gateway.wait_until_source("outbox", "RETRYING");
    fails(&gateway, &format!("messages set-aside {id}"), "");
    assert_eq!(
        (gateway.source("outbox")["waiting"].as_u64(), gateway.depth("DEV.DEAD.LETTER.QUEUE")),
        (Some(1), 0)
    );
}

#[test]
fn put_becomes_a_letter_when_its_device_repeats_it() {
    let mut gateway = start(&[BY_FILE]);
    instruct(&gateway, "DEV1", "retry");
    let post =
        |gateway: &Service, body| http::call(gateway, &format!("{POST}/DEV.QUEUE.1"), &[], body).status;
    assert_eq!(post(&gateway, "poison"), 503);
    let id = wait_for_blocking(&gateway, "device");
    succeeds(&gateway, "devices show DEV1", &format!("messages set-aside {id}"));
    succeeds(&gateway, &format!("messages set-aside {id}"), "when device DEV1 sends it again");
    gateway.kill();
    gateway.restart();
    assert_eq!(
        [post(&gateway, "other"), post(&gateway, "poison"), post(&gateway, "poison")],
        [503, 201, 503]
    );
    assert_eq!(dead_letters(&gateway, 1), [(Reason(268), "poison".into())]);
}

#[test]
fn put_that_has_become_a_letter_no_longer_counts_as_waiting() {
    let gateway = start(&[BY_FILE]);
    instruct(&gateway, "DEV1", "retry");
    let post = || http::call(&gateway, &format!("{POST}/DEV.QUEUE.1"), &[], "poison").status;
    assert_eq!(post(), 503);
    succeeds(&gateway, &format!("messages set-aside {}", wait_for_blocking(&gateway, "device")), "");
    assert_eq!(post(), 201);
    assert_eq!(gateway.status()["exits"][0]["waiting_devices"], 0);
}

#[test]
fn put_whose_letter_is_refused_waits_for_the_dead_letter_queue() {
    let gateway = start(&[BY_FILE]);
    instruct(&gateway, "DEV1", "retry");
    let post = || http::call(&gateway, &format!("{POST}/DEV.QUEUE.1"), &[], "poison").status;
    assert_eq!(post(), 503);
    succeeds(&gateway, &format!("messages set-aside {}", wait_for_blocking(&gateway, "device")), "");
    gateway.mqsc("ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) PUT(DISABLED)");
    assert_eq!(post(), 503);
    assert_eq!(gateway.status()["exits"][0]["waiting_devices"], 0);
    gateway.wait_until_problem("the dead-letter queue refused");
    gateway.mqsc("ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) PUT(ENABLED)");
    assert_eq!(post(), 201);
    assert_eq!(dead_letters(&gateway, 1), [(Reason(268), "poison".into())]);
}

#[test]
fn waiting_publication_is_acknowledged_as_a_letter() {
    let gateway = start(&[]);
    gateway.mqsc("DEFINE QLOCAL(CLOSED) PUT(DISABLED)");
    let mut client = Client::connect(&gateway, connect("DEV1", true), false);
    client.send(Packet::Publish(publish("devices/DEV1/out/CLOSED", QoS::AtLeastOnce, 1, "stuck")));
    client.send(Packet::Publish(publish("devices/DEV1/out/DEV.QUEUE.1", QoS::AtLeastOnce, 2, "next")));
    succeeds(&gateway, &format!("messages set-aside {}", wait_for_blocking(&gateway, "device")), "");
    integration_tests::expect!(client, Packet::PubAck(ack) if ack.pkid == 1);
    integration_tests::expect!(client, Packet::PubAck(ack) if ack.pkid == 2);
    assert_eq!(dead_letters(&gateway, 1), [(Reason::PUT_INHIBITED, "stuck".into())]);
    assert_eq!(gateway.depth("DEV.QUEUE.1"), 1);
}

#[test]
fn decision_about_a_put_ends_with_its_device() {
    let mut gateway = start(&[BY_FILE]);
    instruct(&gateway, "DEV1", "retry");
    let post = |gateway: &Service| http::call(gateway, &format!("{POST}/DEV.QUEUE.1"), &[], "poison").status;
    assert_eq!(post(&gateway), 503);
    let id = wait_for_blocking(&gateway, "device");
    succeeds(&gateway, &format!("messages set-aside {id}"), "");
    succeeds(&gateway, "devices show DEV1", &format!("message {id} is set aside"));
    succeeds(&gateway, "devices remove DEV1 --yes", "is removed");
    gateway.kill();
    gateway.restart();
    assert_eq!((post(&gateway), gateway.depth("DEV.DEAD.LETTER.QUEUE")), (503, 0));

    assert_eq!(wait_for_blocking(&gateway, "device"), id);
    succeeds(&gateway, "devices remove DEV1 --yes", "is removed");
    fails(&gateway, &format!("messages set-aside {id}"), "blocks anything now");
}

/// Sets aside a put to an inhibited queue, which its device has yet to repeat.
pub(crate) fn set_aside_closed_put(gateway: &Service) {
    gateway.mqsc("DEFINE QLOCAL(CLOSED) PUT(DISABLED)");
    assert_eq!(http::call(gateway, &format!("{POST}/CLOSED"), &[], "stuck").status, 503);
    succeeds(gateway, &format!("messages set-aside {}", wait_for_blocking(gateway, "device")), "");
}

/// Repeats the put of [`set_aside_closed_put`], and checks that it becomes a dead letter.
pub(crate) fn repeat_closed_put(gateway: &Service) {
    assert_eq!(http::call(gateway, &format!("{POST}/CLOSED"), &[], "stuck").status, 201);
    assert_eq!(dead_letters(gateway, 1), [(Reason::PUT_INHIBITED, "stuck".into())]);
}
