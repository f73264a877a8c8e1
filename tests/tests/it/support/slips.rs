//! Natural slips on the command line, and the redirection of parked messages.

use integration_tests::remote;
use std::time::Duration;

use integration_tests::linked::app;
use integration_tests::service::Service;
use integration_tests::shards::{Layout, Shards};
use integration_tests::wait;
use pretty_assertions::assert_eq;

use super::TIMEOUT;
use crate::groups::{fails, start, succeeds};
use crate::written_bytes::pull;
use crate::{GATEWAY, delivery, expect_refusal, http};

const LISTED: &str = "[devices]\nonboarding = 'listed'\n";

#[test]
fn slips_get_the_right_hint() {
    let service = start(&[LISTED]);
    succeeds(&service, "devices add PUMP7", "");
    for (command, hint) in [
        ("queues create ORDERS", "DEFINE QLOCAL(NAME)"),
        ("queues show ORDERS", "DISPLAY QUEUE(NAME)"),
        ("queues purge ORDERS", "CLEAR QLOCAL(NAME)"),
        ("channels list", "DISPLAY CHANNEL(*)"),
        ("groups create north", "groups add NAME"),
        ("dlq list", "mqe-gateway dead-letters"),
        ("send ORDERS PUMP7 hello", "as in `send PUMP7 ORDERS`"),
        ("send PUMP7 ORDERS ''", "use --empty"),
    ] {
        fails(&service, command, hint);
    }
    succeeds(&service, "devices list --state online", "");
    succeeds(&service, "send PUMP7 ORDERS 'héllo there'", "PUMP7");
    assert_eq!(http::receive(&service, "PUMP7"), "héllo there");
    assert!(expect_refusal(&Service::prepare(GATEWAY), &["status"]).contains("no gateway has been started"));
}

/// Parks messages under a mistyped name, and redirects them.
fn redirect(service: &Service, device: &str) {
    for text in ["one", "two"] {
        app(service).put_one("ORDERS%PMUP7", "GATE1", text).unwrap();
    }
    let wait_until_parked = |count: u64| {
        wait::until("the park", TIMEOUT, || (service.status()["area"]["parked"] == count).then_some(()));
    };
    wait_until_parked(2);
    fails(service, "park redirect PMUP7 --to NOBODY", "unknown device NOBODY");
    succeeds(service, &format!("park redirect PMUP7 --to {device} --dry-run"), "2 messages");
    succeeds(service, &format!("park redirect PMUP7 --to {device}"), "redirected 2 messages");
    fails(service, &format!("park redirect PMUP7 --to {device}"), "nothing is parked");
    wait::until("the messages", TIMEOUT, || (service.device(device)?["waiting"] == 2).then_some(()));
    wait_until_parked(0);
    assert_eq!(service.device("PMUP7"), None);
}

#[test]
fn parked_messages_are_redirected_with_one_command() {
    let mut service = start(&[LISTED]);
    succeeds(&service, "devices add PUMP-7", "");
    redirect(&service, "PUMP-7");
    succeeds(&service, "trace PUMP-7", "given parked messages by admin.token");
    service.kill();
    service.restart();
    assert_eq!(service.status()["area"]["parked"], 0);
    assert_eq!([(); 2].map(|()| http::receive(&service, "PUMP-7")), ["one", "two"]);

    succeeds(&service, "devices add PUMP8", "");
    redirect_tracked(&service, &service, "PUMP8");
    succeeds(&service, "devices disable PUMP8 --intake refuse", "");
    app(&service).put_one("ORDERS%PMUP8", "GATE1", "refused").unwrap();
    service.wait_until_transferred();
    for option in ["--dry-run", ""] {
        fails(&service, &format!("park redirect PMUP8 --to PUMP8 {option}"), "does not accept messages");
    }
    assert_eq!(service.status()["area"]["parked"], 1);
}

#[test]
fn letter_of_a_redirected_message_returns_from_a_remote_source_to_the_new_device() {
    let by_property = "[[exit]]\nkind = 'destination-from'\ndata = 'device=property:pump'\n";
    for (queue, exit) in [("ORDERS%PMUP7", ""), ("ORDERS", by_property)] {
        let mut hq = remote::queue_manager(GATEWAY);
        hq.restart();
        let mut gateway = remote::gateway(GATEWAY, &hq, "", &[LISTED, exit].concat()).with_protocols();
        gateway.restart();
        succeeds(&gateway, "devices add PUMP7", "");
        delivery::put(&hq, queue, "order", "--property pump=PMUP7");
        wait::until("the park", TIMEOUT, || (gateway.status()["area"]["parked"] == 1).then_some(()));
        succeeds(&gateway, "park redirect PMUP7 --to PUMP7", "");
        succeeds(&gateway, "devices remove PUMP7 --mode return --yes", "");
        wait::until("the letter", TIMEOUT, || (hq.depth("DEV.DEAD.LETTER.QUEUE") == 1).then_some(()));
        wait::until("the removal", TIMEOUT, || gateway.device("PUMP7").is_none().then_some(()));

        succeeds(&gateway, "devices add PUMP7", "");
        succeeds(&hq, "re-drive", "1 put");
        assert_eq!(pull(&gateway, "PUMP7", 1), ["order"]);
    }
}

#[test]
fn parked_messages_are_redirected_between_members() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    shards.add(1);
    let devices = Vec::from_iter((0..12).map(|number| format!("TILL{}", 3 * number)));
    succeeds(&shards[0], &format!("devices add {}", devices.join(" ")), "");
    for owner in [0, 1] {
        let device = devices.iter().find(|device| shards.owner(device) == owner).unwrap();
        redirect(&shards[0], device);
        assert_eq!([(); 2].map(|()| http::receive(&shards[owner], device)), ["one", "two"]);
        redirect_tracked(&shards[0], &shards[owner], device);
    }
}

/// Redirects an outdated version, and a message that requests a summary.
fn redirect_tracked(service: &Service, owner: &Service, device: &str) {
    let put = |name: &str, text: &str, options: &str| {
        delivery::put(service, &format!("PRICES%{name}"), text, options)
    };
    put("PMUP8", "old", "--property mqe_replace=list");
    let id = put("PMUP8", "tracked", "--property mqe_summary=true --reply-to DEV.QUEUE.1");
    // A version is later if its put time is, which has hundredths of a second.
    wait::pause(Duration::from_millis(20));
    put(device, "new", "--property mqe_replace=list");
    wait::until("the park", TIMEOUT, || (service.status()["area"]["parked"] == 2).then_some(()));
    wait::until("the new version", TIMEOUT, || (service.device(device)?["waiting"] == 1).then_some(()));
    succeeds(service, &format!("park redirect PMUP8 --to {device}"), "");
    wait::until("the redirection", TIMEOUT, || (service.device(device)?["waiting"] != 1).then_some(()));
    assert_eq!([(); 2].map(|()| http::receive(owner, device)), ["new", "tracked"]);
    for report in [delivery::replies(service, 1).remove(0), delivery::report(service, &id)] {
        assert_eq!([&report["copies"], &report["counts"]["delivered"]], [1, 1], "{report}");
    }
    assert_eq!(service.device(device).unwrap()["waiting"], 0);
}

#[test]
fn parked_messages_that_fill_the_gateway_are_redirected() {
    let service = start(&[LISTED, "total_messages_max = 2\n"]);
    succeeds(&service, "devices add PUMP7", "");
    redirect(&service, "PUMP7");
}
