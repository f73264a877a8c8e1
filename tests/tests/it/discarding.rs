//! A copy that MQRO_DISCARD_MSG keeps from the dead-letter queue is reported as discarded.

use integration_tests::linked::app;
use integration_tests::mq::persistent;
use integration_tests::remote;
use integration_tests::service::Service;
use integration_tests::shards::{Layout, Shards};
use mq_wire::{DataDescription, Mqmd, Properties, PropertyValue, ReportOptions, prepend_properties};
use serde_json::Value;

use crate::delivery::{replies, report};
use crate::groups::{start, succeeds};
use crate::returning::wait_for_output;
use crate::rollouts::LISTED;
use crate::{GATEWAY, http};

const SUMMARY: (&str, &str) = ("mqe_summary", "true");

/// Puts a message with MQRO_DISCARD_MSG, and returns its MsgId.
fn put(queue_manager: &Service, to: &str, values: &[(&str, &str)]) -> String {
    put_described(queue_manager, to, Mqmd { report: ReportOptions::DISCARD_MSG, ..persistent() }, values)
}

/// Puts a message with a descriptor and properties, and returns its MsgId. Its replies go to DEV.QUEUE.1.
pub(crate) fn put_described(
    queue_manager: &Service,
    to: &str,
    mut md: Mqmd,
    values: &[(&str, &str)],
) -> String {
    md.reply_to_q = "DEV.QUEUE.1".parse().unwrap();
    let mut properties = Properties::default();
    for (name, value) in values {
        properties.set(name, PropertyValue::String((*value).to_owned())).unwrap();
    }
    let (description, data) = prepend_properties(&properties, DataDescription::from_md(&md), &"text".into());
    description.apply_to(&mut md);
    app(queue_manager).put_md(&format!("Q%{to}"), "GATE1", md, data).unwrap().msg_id.to_string()
}

#[track_caller]
fn assert_discarded(report: &Value) {
    assert_eq!([&report["counts"]["discarded"], &report["counts"]["dead_lettered"]], [1, 0], "{report}");
}

/// Has a message refused in each way, and returns the MsgIds.
fn refuse_in_every_way(queue_manager: &Service, gateway: &Service) -> [String; 5] {
    succeeds(gateway, "devices add REFUSING REJECTING REMOVED && gw groups add pilot REFUSING", "");
    succeeds(gateway, "devices disable REFUSING --intake refuse", "");
    let due_ms = (crate::scheduling::now_ms() + 3_600_000).to_string();
    let ids = [
        put(queue_manager, "/pilot", &[SUMMARY]),
        put(queue_manager, "REMOVED", &[SUMMARY, ("mqe_not_before", &due_ms)]),
        put(queue_manager, "REMOVED", &[SUMMARY]),
        put(queue_manager, "REMOVED", &[]),
        put(queue_manager, "REJECTING", &[SUMMARY]),
    ];
    let messages = "/v1/devices/REJECTING/messages";
    let last = http::call(gateway, &format!("GET {messages}/next?wait=30"), &[], "");
    http::call(gateway, &format!("POST {messages}/{}/reject?reason=2110", last.header("mq-uid")), &[], "");
    succeeds(gateway, "devices remove REMOVED --mode return --yes", "");

    for summary in replies(queue_manager, 4) {
        assert_discarded(&summary);
        assert_eq!(summary["missing"][0]["state"], "discarded");
    }
    for id in &ids {
        wait_for_output(gateway, &format!("trace {id}"), "discarded");
        assert_discarded(&report(gateway, id));
    }
    assert_eq!(queue_manager.depth("DEV.DEAD.LETTER.QUEUE"), 0);
    ids
}

#[test]
fn copy_stays_discarded_after_a_restart() {
    let mut gateway = start(&[LISTED]);
    let ids = refuse_in_every_way(&gateway, &gateway);
    gateway.stop().assert_success();
    gateway.restart();
    ids.iter().for_each(|id| assert_discarded(&report(&gateway, id)));
}

#[test]
fn copy_from_a_remote_source_is_discarded() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", LISTED).with_protocols();
    gateway.restart();
    refuse_in_every_way(&hq, &gateway);
}

#[test]
fn copy_at_a_hub_is_discarded() {
    let shards = Shards::start(GATEWAY, Layout { config: LISTED, ..Layout::default() });
    refuse_in_every_way(&shards[0], &shards[0]);
}

#[test]
fn discarded_copy_is_a_failure_in_its_wave() {
    let gateway = start(&[LISTED]);
    succeeds(&gateway, "devices add PILOT OTHER && gw groups add pilot PILOT", "");
    succeeds(&gateway, "devices disable PILOT --intake refuse", "");
    let id = put(&gateway, "/all", &[("mqe_waves", "pilot,100%")]);
    wait_for_output(&gateway, &format!("deliveries show {id} --json | tr -d ' '"), r#""discarded":1"#);
    wait_for_output(&gateway, &format!("deliveries show {id} --json | tr -d ' '"), r#""failed":1"#);

    // No copy is left to cancel.
    succeeds(&gateway, &format!("deliveries cancel {id}"), "");
    crate::delivery::wait_for_state(&gateway, &id, "finished");
    assert!(!crate::run_tool(&gateway, &["trace", &id, "--json"]).contains(r#""cancelled""#));
}
