//! `dead-letters list|show|retry|redirect|discard`.

use std::time::Duration;

use integration_tests::service::Service;
use integration_tests::{remote, wait};

use crate::GATEWAY;
use crate::redrive::put_dead_letter;
use crate::sending::{fails, get, start, succeeds};

const DEAD: &str = "DEV.DEAD.LETTER.QUEUE";

/// Starts a service in which messages for the disabled device OFF-1 have become dead letters.
fn with_refused_messages(count: usize) -> Service {
    let service = start("");
    let put = format!("seq {count} | gw amqsput ORDERS%OFF_1 GATE1");
    succeeds(
        &service,
        &format!("gw devices add OFF-1 && gw devices disable OFF-1 --intake refuse && {put}"),
        "",
    );
    service.wait_until_transferred();
    service
}

#[test]
fn retry_reports_real_outcome() {
    let mut service = with_refused_messages(2);
    let before = get(&service, "/dead-letters");
    succeeds(&service, "gw trace OFF-1", "dead lettered");
    let shown = succeeds(&service, "gw devices show OFF-1", "dead-letters list --device OFF_1");
    assert!(!shown.contains("has ever arrived"), "{shown}");
    for option in ["--dry-run", ""] {
        fails(
            &service,
            &format!("gw dead-letters retry --device OFF-1 {option}"),
            "2 for ORDERS%OFF_1 at GATE1: device OFF_1 does not",
        );
    }
    succeeds(
        &service,
        "gw devices enable OFF-1 && gw dead-letters retry --all --dry-run",
        "2 dead letters would be queued",
    );
    assert_eq!(get(&service, "/dead-letters"), before);
    succeeds(
        &service,
        "gw dead-letters retry --reason put_inhibited",
        "2 dead letters queued for delivery, 0 failed",
    );
    service.kill();
    service.restart();
    let messages = get(&service, "/devices/OFF-1/messages");
    (0..3).for_each(|index| {
        assert_eq!(messages["items"][index]["message_id"], before["items"][index]["message_id"]);
    });
    assert_eq!(service.problems(), "");
}

#[suite::long]
#[test]
fn concurrent_retries_store_each_letter_once() {
    let service = with_refused_messages(1_200);
    succeeds(&service, "gw dead-letters list --csv | sort -u | wc -l", "1201");
    succeeds(
        &service,
        "gw devices enable OFF-1; for n in 1 2 3; do gw dead-letters retry --all & done; wait",
        "",
    );
    assert!(service.depth(DEAD) == 0 && service.device("OFF_1").unwrap()["waiting"] == 1_200);
}

#[test]
fn filters_select_what_is_discarded() {
    let service = with_refused_messages(3);
    put_dead_letter(&service, "SALES", "QM1");
    succeeds(&service, &format!("echo plain | gw amqsput {DEAD}"), "");
    let letters = &get(&service, "/dead-letters")["items"];
    let read_only = format!(
        "MQE_ADMIN_TOKEN={}",
        succeeds(&service, "gw operators add ro --role read-only 2>/dev/null", "").trim()
    );
    succeeds(&service, &format!("{read_only} gw dead-letters list --causes"), "5 dead letters on DEV.DEAD");
    fails(&service, &format!("{read_only} gw dead-letters show {}", letters[0]["entry"]), "read-only");
    fails(&service, &format!("{read_only} gw dead-letters discard --all"), "read-only");
    let partly_unknown = format!("{} {}", letters[0]["entry"], "0".repeat(48));
    for (args, error) in [
        ("", "--all"),
        ("--reason NOPE", "not a reason"),
        ("--device ''", "not a device"),
        ("''", "neither"),
        (&partly_unknown, "nothing was changed"),
    ] {
        fails(&service, &format!("gw dead-letters discard {args}"), error);
    }
    assert_eq!(
        succeeds(&service, &format!("gw dead-letters show {} --raw", letters[1]["message_id"]), ""),
        "2"
    );
    let by_id = letters[1]["message_id"].to_string();
    for (args, left) in [
        ("--all --dry-run", 5),
        ("--device OFF-1 --reason Q_FULL", 5),
        (&by_id, 4),
        ("--device 'OFF*'", 2),
        ("--reason 2053", 1),
        ("--reason 0", 0),
    ] {
        succeeds(&service, &format!("gw dead-letters discard {args}"), "");
        assert_eq!(service.depth(DEAD), left, "{args}");
    }
}

#[test]
fn redirect_uses_rewrite_options() {
    let service = start("[[exit]]\nkind = 'destination-rewrite'\ndata = 'prefix=DEV'");
    put_dead_letter(&service, "ORDERS%1", "GATE1");
    put_dead_letter(&service, "NOWHERE", "GATE1");
    succeeds(&service, "gw dead-letters redirect --device DEV1 --to-device DEV2", "1 dead letter queued");
    assert_eq!(get(&service, "/devices/DEV2/messages")["items"][0]["queue"], "ORDERS");
    service.mqsc("DEFINE QLOCAL(FULL) MAXDEPTH(0)");
    for (queue, error) in
        [(DEAD, "itself"), ("GATE1", "transmission queue"), ("FULL", "2053"), ("NONE", "2085")]
    {
        for option in ["--dry-run", ""] {
            fails(&service, &format!("gw dead-letters redirect --all --to-queue {queue} {option}"), error);
        }
    }
    succeeds(&service, "gw dead-letters redirect --all --to-queue DEV.QUEUE.1", "");
    let entry = get(&service, "/queues/DEV.QUEUE.1/messages")["items"][0]["entry"].take();
    assert_eq!(
        get(&service, &format!("/queues/DEV.QUEUE.1/messages/{}", entry.as_str().unwrap()))["text"],
        "NOWHERE"
    );
}

#[test]
fn refused_publication_names_its_device_and_rule() {
    use integration_tests::mqtt::{Client, Packet, QoS, connect, publish};
    let gateway = crate::groups::start(&["[devices]\nmay_put = ['DEV.*']"]);
    let mut client = Client::connect(&gateway, connect("DEV-7", true), false);
    for topic in ["devices/DEV-7/out/SALES", "no/route"] {
        client.send(Packet::Publish(publish(topic, QoS::AtMostOnce, 0, "sale")));
    }
    let has_both = || (gateway.depth("DEV.DEAD.LETTER.QUEUE") == 2).then_some(());
    wait::until("the letters", Duration::from_secs(60), has_both);
    for (options, part) in [
        ("", "SALES from device DEV-7"),
        ("", "no/route from device DEV-7"),
        ("--causes", "may not put to SALES: no pattern in may_put matches"),
        ("--causes", "add it to the routes of its class"),
    ] {
        succeeds(&gateway, &format!("gw dead-letters list {options}"), part);
    }
}

#[test]
fn letter_without_destination_needs_redirect() {
    let service = start("");
    put_dead_letter(&service, "", "QM1");
    assert_eq!(service.status()["problem_kinds"][service.problems().trim()], "dead-letters");
    fails(&service, "gw dead-letters retry --all", "an unknown destination: its header names no queue");
    succeeds(
        &service,
        "gw dead-letters redirect --all --to-device DEV1 --to-queue Q",
        "1 dead letter queued",
    );
}

#[suite::long]
#[test]
fn returned_backlog_keeps_its_order() {
    let service = start("[devices]\nonboarding = 'listed'\nlisted = ['PUMP7']");
    succeeds(&service, "seq 300 | gw amqsput ORDERS%PMUP7 GATE1", "");
    service.wait_until_transferred();
    let msg_ids = |owner| {
        let page = get(&service, &format!("/{owner}/messages?limit=300"));
        Vec::from_iter(page["items"].as_array().unwrap().iter().map(|message| message["message_id"].clone()))
    };
    let parked = msg_ids("park/PMUP7");
    succeeds(&service, "gw park release PMUP7 && gw devices remove PMUP7 --mode return", "");
    wait::until("the letters", Duration::from_secs(30), || (service.depth(DEAD) == 300).then_some(()));
    succeeds(&service, "gw dead-letters redirect --device PMUP7 --to-device PUMP7", "300 dead letters");
    assert!(parked.len() >= 100 && parked == msg_ids("devices/PUMP7"));
}

#[test]
fn skipping_exits_keeps_the_address() {
    let service = start(
        "[[exit]]\nkind = 'destination-rewrite'\ndata = 'prefix=DEV'\n[[exit]]\nkind = 'size-limit'\ndata = 'max=1'",
    );
    put_dead_letter(&service, "ORDERS%1", "GATE1");
    put_dead_letter(&service, "NOWHERE", "GATE1");
    fails(&service, "gw dead-letters retry --all", "size-limit");
    fails(
        &service,
        "gw dead-letters retry --all --skip-exits",
        "1 for NOWHERE at GATE1: its address names no device",
    );
    succeeds(&service, "gw messages list DEV1", "ORDERS ");
    succeeds(
        &service,
        "gw dead-letters redirect --all --skip-exits --to-device DEV2 && gw messages list DEV2",
        "NOWHERE",
    );
    let trail = std::fs::read_to_string(service.data().join("audit.jsonl")).unwrap();
    assert!(trail.contains(r#""skip_exits":true"#), "{trail}");
}

#[test]
fn retry_reaches_remote_source() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", "[gateway]\nlocal = false");
    gateway.restart();
    gateway.wait_until_source("outbox", "RUNNING");
    put_dead_letter(&gateway, "DEV.QUEUE.1", hq.names().0);
    put_dead_letter(&gateway, "ORDERS%DEV1", "GATE1");
    put_dead_letter(&gateway, "CHAT", "DEV1");
    succeeds(
        &gateway,
        "gw dead-letters retry --all",
        "3 dead letters queued for delivery, 0 failed\n  1 passed on",
    );
    assert_eq!(gateway.device("DEV1").unwrap()["waiting"], 2);
    wait::until("the put", Duration::from_secs(30), || (hq.depth("DEV.QUEUE.1") == 1).then_some(()));
}
