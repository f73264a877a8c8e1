//! Group messages, direct messages, cancellations and retries follow the same rules.

use std::time::Duration;

use integration_tests::mqtt::{Client, QoS};
use integration_tests::service::Service;
use integration_tests::{linked, remote, wait};
use mq_wire::Reason;

use crate::groups::{fails, start, succeeds, wait_for_copies};
use crate::inputs::assert_shell;
use crate::mqtt::dead_letters;
use crate::written_bytes::pull;
use crate::{GATEWAY, http, run_tool, upgrade};

/// A limit that stops the copying after two members, long before the devices whose names start with Z.
const STALLED: &str =
    "[devices]\nlisted = ['A1', 'A2', 'A3', 'A4', 'A5', 'Z1', 'Z2', 'Z3']\ntotal_messages_max = 5\n";

fn send(gateway: &Service, text: &str, arguments: &str) -> String {
    let output = assert_shell(gateway, &format!("printf {text} | gw send {arguments}"), true, "is stored");
    output.split(' ').nth(1).unwrap().to_owned()
}

#[test]
fn direct_message_follows_a_group_message_in_every_protocol() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", STALLED).with_protocols();
    gateway.restart();
    run_tool(&gateway, &["sources", "stop"]);
    for (address, text) in [("/all", "first"), ("Z1", "second"), ("Z2", "second"), ("Z3", "second")] {
        linked::app(&hq).put_one(&format!("NEWS%{address}"), "GATE1", text).unwrap();
    }
    run_tool(&gateway, &["sources", "start"]);
    wait::until("the limit", Duration::from_secs(60), || {
        (gateway.status()["area"]["messages"] == 5).then_some(())
    });
    assert_eq!(http::call(&gateway, "GET /v1/devices/Z1/messages/next", &[], "").body, "first");
    let mut client = Client::connect_and_subscribe(&gateway, "Z2", QoS::AtLeastOnce);
    client.expect_message("first");
    client.expect_message("second");
    assert_eq!(pull(&gateway, "Z3", 2), ["first", "second"]);
}

#[test]
fn interrupted_and_early_copying_resumes_from_a_fixture() {
    let mut gateway = Service::prepare(GATEWAY);
    upgrade::extract_fixture("order-1", &gateway.data());
    gateway.restart();
    wait_for_copies(&gateway, 8);
    assert_eq!(pull(&gateway, "SHOP2", 2), ["recall\n", "monday\n"]);
    assert_eq!(pull(&gateway, "SHOP4", 1), ["monday\n"], "it left between the two messages");
    assert_eq!(pull(&gateway, "SHOP5", 1), ["recall\n"], "it left after both had begun");
}

#[test]
fn retry_revives_nothing_after_the_records_are_due() {
    let gateway = start(&["[devices]\nlisted = ['SHOP1']\ndelivery_record_seconds = 1\n"]);
    succeeds(&gateway, "devices disable SHOP1 --intake refuse", "");
    let offer = send(&gateway, "offer", "/all OFFERS");
    send(&gateway, "monday", "/all PRICES --property mqe_replace=list");
    let news = send(&gateway, "news", "/all NEWS");
    wait::until("the letters", Duration::from_secs(60), || {
        run_tool(&gateway, &["deliveries", "show", &news]).contains("dead").then_some(())
    });
    run_tool(&gateway, &["deliveries", "cancel", &offer]);
    succeeds(&gateway, "devices enable SHOP1", "");
    send(&gateway, "tuesday", "SHOP1 PRICES --property mqe_replace=list");
    assert_eq!(pull(&gateway, "SHOP1", 1), ["tuesday"]);
    let last = send(&gateway, "last", "/all NEWS");
    assert_eq!(pull(&gateway, "SHOP1", 1), ["last"]);
    wait::until("the end of the retention time", Duration::from_secs(60), || {
        (!run_tool(&gateway, &["deliveries", "list"]).contains(&last)).then_some(())
    });
    succeeds(&gateway, "dead-letters retry --all --dry-run", "2 more would be removed without delivery");
    succeeds(
        &gateway,
        "dead-letters retry --all",
        "1 dead letter queued for delivery, 0 failed\n  2 more removed",
    );
    wait_for_copies(&gateway, 1);
    assert_eq!(pull(&gateway, "SHOP1", 1), ["news"]);
}

#[test]
fn dry_run_of_a_retry_makes_the_checks_of_the_real_one() {
    let gateway = start(&["[devices]\nlisted = ['SHOP1']\n"]);
    linked::app(&gateway).put_one("SYSTEM.MQE.CANCEL", "GATE1", "no id").unwrap();
    succeeds(&gateway, "amqsput --property mqe_track=perhaps PRICES%SHOP1 GATE1 --file /dev/null", "");
    wait::until("the letters", Duration::from_secs(60), || {
        run_tool(&gateway, &["dead-letters", "list"]).contains("PRICES").then_some(())
    });
    for reason in ["must hold a MsgId", "mqe_track must be true or false"] {
        fails(&gateway, "dead-letters retry --all --dry-run", reason);
        fails(&gateway, "dead-letters retry --all", reason);
    }
    let reasons = dead_letters(&gateway, 2).into_iter().map(|(reason, _)| reason);
    assert!(reasons.eq([Reason::MSG_ID_ERROR, Reason::PROPERTY_TYPE_ERROR]));
}

#[test]
fn slow_exit_for_other_members_does_not_hold_up_a_direct_message() {
    let slow = Vec::from_iter((100..500).map(|number| format!("SLOW{number}")));
    let gateway = start(&[&format!(
        "[devices]\nlisted = ['Z1', '{}']\n[[class]]\nname = 'slow'\npattern = 'SLOW*'\n\
         [[exit]]\nkind = 'destination-rewrite'\n\
         [[exit]]\nkind = 'rate-limit'\ndata = 'per_second=5 burst=1 per=total'\nclasses = ['slow']\n",
        slow.join("', '")
    )]);
    let first = send(&gateway, "first", "/all NEWS");
    send(&gateway, "second", "Z1 NEWS");
    assert_eq!(pull(&gateway, "Z1", 2), ["first", "second"]);
    assert!(run_tool(&gateway, &["deliveries", "show", &first]).contains("copying"));
}

#[test]
fn retry_keeps_a_letter_that_a_full_device_would_drop() {
    let mut gateway =
        start(&["[devices]\nlisted = ['SHOP1']\nmessages_max = 1\nwhen_full = 'drop-oldest'\n"]);
    succeeds(&gateway, "devices disable SHOP1 --intake refuse", "");
    linked::app(&gateway).put_one("NEWS%SHOP1", "GATE1", "news").unwrap();
    wait::until("the letter", Duration::from_secs(60), || {
        run_tool(&gateway, &["dead-letters", "list"]).contains("NEWS").then_some(())
    });
    succeeds(&gateway, "devices enable SHOP1", "");
    send(&gateway, "recall", "SHOP1 NEWS --priority 9");
    for command in ["dead-letters retry --all --dry-run", "dead-letters retry --all"] {
        // After a start, the device's queue may have to be loaded first.
        gateway.stop();
        gateway.restart();
        fails(&gateway, command, "which is its limit");
    }
    assert_eq!(pull(&gateway, "SHOP1", 1), ["recall"]);
    succeeds(&gateway, "dead-letters retry --all", "1 dead letter queued");
    assert_eq!(pull(&gateway, "SHOP1", 1), ["news"]);
}
