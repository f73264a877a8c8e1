//! A copy that MQRO_DISCARD_MSG keeps from the dead-letter queue is reported as discarded.

use std::time::Duration;

use integration_tests::linked::app;
use integration_tests::mq::persistent;
use integration_tests::remote;
use integration_tests::service::Service;
use integration_tests::shards::{Layout, Shards};
use integration_tests::wait;
use mq_wire::{DataDescription, Mqmd, Properties, PropertyValue, ReportOptions, prepend_properties};
use serde_json::{Value, json};

use crate::delivery::{replies, report};
use crate::exits::set_aside::wait_for_blocking;
use crate::groups::{start, succeeds};
use crate::returning::wait_for_output;
use crate::rollouts::LISTED;
use crate::sharding::{add_devices, one_of_each};
use crate::{GATEWAY, http};

const TIMEOUT: Duration = Duration::from_secs(60);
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
    settle_next(gateway, "REJECTING", "reject?reason=2110");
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

/// Fetches a device's next message, and settles it with an action such as `release`.
fn settle_next(gateway: &Service, device: &str, action: &str) {
    let messages = format!("/v1/devices/{device}/messages");
    let next = http::call(gateway, &format!("GET {messages}/next?wait=30"), &[], "");
    http::call(gateway, &format!("POST {messages}/{}/{action}", next.header("mq-uid")), &[], "");
}

fn with_exception_report() -> Mqmd {
    Mqmd { report: ReportOptions::DISCARD_MSG | ReportOptions::EXCEPTION, ..persistent() }
}

fn set_puts_of_reports(queue_manager: &Service, state: &str) {
    for queue in ["DEV.QUEUE.1", "DEV.DEAD.LETTER.QUEUE"] {
        queue_manager.mqsc(&format!("ALTER QLOCAL({queue}) PUT({state})"));
    }
}

#[test]
fn only_real_letters_are_counted_as_dead_lettered() {
    let mut gateway = start(&[LISTED, "releases_max = 1"]);
    succeeds(&gateway, "devices add REFUSING FAILING && gw groups add pilot REFUSING", "");
    succeeds(&gateway, "devices disable REFUSING --intake refuse", "");
    let counts = |gateway: &Service| {
        let ends = &gateway.status()["area"]["ends"];
        json!([ends["accepted"], ends["dead_lettered"], ends["purged"]])
    };

    set_puts_of_reports(&gateway, "DISABLED");
    for md in [persistent(), with_exception_report()] {
        for to in ["/pilot", "FAILING"] {
            put_described(&gateway, to, md.clone(), &[]);
        }
        settle_next(&gateway, "FAILING", "release");
    }
    let expected = json!([4, 2, 2]);
    wait::until("the counts of the waiting letters", TIMEOUT, || {
        (counts(&gateway) == expected).then_some(())
    });
    succeeds(&gateway, "devices remove FAILING --mode return --yes && gw devices add FAILING", "");
    assert_eq!(counts(&gateway), expected);

    set_puts_of_reports(&gateway, "ENABLED");
    succeeds(&gateway, "store backup backup", "");
    gateway.kill();
    let restored = Service::prepare(GATEWAY).with_protocols().with_config(LISTED);
    succeeds(&restored, &format!("store restore {}/backup", gateway.folder().display()), "");
    for mut gateway in [gateway, restored] {
        gateway.restart();
        let depths = || ["DEV.QUEUE.1", "DEV.DEAD.LETTER.QUEUE"].map(|queue| gateway.depth(queue));
        wait::until("two reports and two letters", TIMEOUT, || (depths() == [2, 2]).then_some(()));
        assert_eq!(counts(&gateway), expected);
    }
}

#[test]
fn letter_of_a_removed_device_survives_a_rebuild_of_the_index() {
    let mut gateway = start(&[LISTED]);
    succeeds(&gateway, "devices add SHOP && gw send SHOP Q --empty", "");
    set_puts_of_reports(&gateway, "DISABLED");
    succeeds(&gateway, "devices remove SHOP --mode return --yes", "");
    wait::until("the removal", TIMEOUT, || gateway.device("SHOP").is_none().then_some(()));
    succeeds(&gateway, "store backup backup", "");

    gateway.kill();
    std::fs::remove_dir_all(gateway.data()).unwrap();
    succeeds(&gateway, "store restore backup", "");
    gateway.restart();
    set_puts_of_reports(&gateway, "ENABLED");
    wait::until("the letter", TIMEOUT, || (gateway.depth("DEV.DEAD.LETTER.QUEUE") == 1).then_some(()));
}

#[test]
fn forced_message_counts_as_forced_whatever_reason_its_device_gave() {
    let mut gateway = start(&[LISTED, "in_doubt_seconds_max = 2"]);
    succeeds(&gateway, "devices add SHOP", "");
    gateway.mqsc("ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) MAXDEPTH(0)");
    put_described(&gateway, "SHOP", persistent(), &[]);
    settle_next(&gateway, "SHOP", "reject?reason=2362");
    wait_for_output(&gateway, "devices show SHOP --json | tr -d ' '", r#""forced":1"#);

    gateway.mqsc("ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) MAXDEPTH(1)");
    gateway.kill();
    gateway.restart();
    wait::until("the letter", TIMEOUT, || (gateway.depth("DEV.DEAD.LETTER.QUEUE") == 1).then_some(()));
    let ends = &gateway.status()["area"]["ends"];
    assert_eq!([&ends["accepted"], &ends["forced"], &ends["dead_lettered"]], [1, 1, 0]);
}

/// Has a device reject a message whose exception report then blocks, sets that aside, and returns the message's MsgId.
fn set_aside_report(queue_manager: &Service, gateway: &Service, owner: &Service, device: &str) -> String {
    set_puts_of_reports(queue_manager, "DISABLED");
    let id = put_described(queue_manager, device, with_exception_report(), &[]);
    settle_next(owner, device, "reject?reason=2110");
    let entry = wait_for_blocking(gateway, "outbox");
    let blocking = gateway.status()["blocking"].take();
    succeeds(gateway, &format!("messages set-aside {entry}"), "is now a dead letter");

    // The device's later puts are no longer held up.
    http::call(owner, &format!("POST /v1/devices/{device}/queues/DEV.QUEUE.2"), &[], "later");
    wait::until("the later put", TIMEOUT, || (queue_manager.depth("DEV.QUEUE.2") == 1).then_some(()));
    assert!(blocking[0]["destination"].as_str().unwrap().starts_with("DEV.QUEUE.1"), "{blocking}");
    set_puts_of_reports(queue_manager, "ENABLED");
    id
}

#[test]
fn message_stays_discarded_when_its_report_is_set_aside_in_an_outbox() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", "").with_protocols();
    gateway.restart();
    let id = set_aside_report(&hq, &gateway, &gateway, "DEV1");
    succeeds(&gateway, "dead-letters retry --all --yes", "1 dead letter");
    wait::until("the report", TIMEOUT, || (hq.depth("DEV.QUEUE.1") == 1).then_some(()));
    assert_discarded(&report(&gateway, &id));
}

#[test]
fn message_stays_discarded_when_its_report_is_set_aside_at_a_hub() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, ..Layout::default() });
    shards.add(1);
    let hub = &shards[0];
    let [_, device] = one_of_each(&shards, &add_devices(&shards, 8));
    let id = set_aside_report(hub, hub, &shards[1], &device);
    assert_discarded(&report(hub, &id));

    shards.members("drain M1").assert_success();
    succeeds(hub, "park release GATE1", "");
    wait::until("the report", TIMEOUT, || (hub.depth("DEV.QUEUE.1") == 1).then_some(()));
    assert_eq!(hub.device(&device).unwrap()["waiting"], 0);
}
