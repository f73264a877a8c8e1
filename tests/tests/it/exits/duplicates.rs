//! `deduplicate` leaves exactly one copy of each order, whatever becomes of the first.

mod gateways;
mod in_transit;
mod moved_members;
mod other_routes;
mod spare_versions;

use integration_tests::linked::{self, QueueManagerPair};
use integration_tests::mq;
use integration_tests::mqtt::{Packet, connect};
use integration_tests::shards::{Layout, Shards};
use mq_wire::{DataDescription, GroupId, MessageFlags, Mqmd, Properties, prepend_properties};

use super::state::{DEDUPLICATE, keys, post_order};
use super::*;
use crate::run_tool;

const DEAD_LETTERS: &str = "DEV.DEAD.LETTER.QUEUE";
const INHIBIT: &str = "ALTER QLOCAL(DEV.QUEUE.1) PUT(DISABLED)";
const LISTED: &str = "[devices]\nonboarding = 'listed'\nlisted = ['DEV1']\n";
const IN_AN_HOUR: &str = "--property mqe_not_before=$(($(date +%s) + 3600))000";
const ENABLE: &str = "ALTER QLOCAL(DEV.QUEUE.1) PUT(ENABLED)";

fn publish_at_qos_0(gateway: &Service, device: &str, key: &str) {
    publish_to(gateway, device, "DEV.QUEUE.1", key);
}

fn publish_to(gateway: &Service, device: &str, queue: &str, key: &str) {
    let mut client = Client::connect(gateway, connect(device, true), false);
    let mut sale = publish(&format!("devices/{device}/out/{queue}"), QoS::AtMostOnce, 0, key);
    sale.properties.get_or_insert_default().user_properties.push(("order".to_owned(), key.to_owned()));
    client.send(Packet::Publish(sale));
    client.sync();
}

#[track_caller]
fn wait_for_depth(queue_manager: &Service, queue: &str, depth: u64) {
    wait::until(queue, TIMEOUT, || (queue_manager.depth(queue) == depth).then_some(()));
}

#[track_caller]
fn wait_for_keys(gateway: &Service, expected: &[&str]) {
    wait::until("the keys", TIMEOUT, || (keys(gateway, "deduplicate") == expected).then_some(()));
}

#[track_caller]
fn wait_until_free(gateway: &Service, key: &str) {
    wait::until(key, TIMEOUT, || keys(gateway, "deduplicate").iter().all(|held| held != key).then_some(()));
}

/// Waits until this number of keys belong to messages for unknown devices.
#[track_caller]
fn wait_for_unknown_devices(gateway: &Service, count: usize) {
    let state = || run_tool(gateway, &["exits", "state", "show", "deduplicate"]);
    wait::until("the parked keys", TIMEOUT, || {
        (state().matches("unknown device").count() == count).then_some(())
    });
}

/// Adds devices until one belongs to a gateway, and returns that one.
fn device_of(shards: &Shards, gateway: usize) -> String {
    device_with_prefix(shards, gateway, &format!("DEV{gateway}_"))
}

/// Returns a further device of the first member.
fn second_device(shards: &Shards) -> String {
    device_with_prefix(shards, 1, "SECOND")
}

fn device_with_prefix(shards: &Shards, gateway: usize, prefix: &str) -> String {
    let mut names = (1..100).map(|number| format!("{prefix}{number}"));
    let belongs = |name: &String| {
        succeeds(&shards[0], &format!("devices add {name}"), "");
        shards.owner(name) == gateway
    };
    names.find(belongs).unwrap()
}

/// Runs a test with one gateway in both roles, and with a hub and a member. It gets a device of each.
fn with_and_without_members(settings: &str, test: impl Fn(&Service, &Service, [&str; 2])) {
    let config = [settings, REWRITE, DEDUPLICATE, "keep_discarded = 'DEV.QUEUE.2'\n"].concat();
    let gateway = start(&[&config]);
    succeeds(&gateway, "devices add DEV2 DEV3", "");
    test(&gateway, &gateway, ["DEV2", "DEV3"]);

    let shards = Shards::start(GATEWAY, Layout { members: 1, config: &config, ..Layout::default() });
    shards.add(1);
    test(&shards[0], &shards[1], [&device_of(&shards, 0), &device_of(&shards, 1)]);
}

#[test]
fn restart_frees_only_the_key_of_a_message_that_it_loses() {
    let mut gateway = start(&[REWRITE, DEDUPLICATE]);
    publish_at_qos_0(&gateway, "DEV1", "read");
    wait_for_depth(&gateway, "DEV.QUEUE.1", 1);
    app(&gateway).drain("DEV.QUEUE.1");
    publish_at_qos_0(&gateway, "DEV1", "lost");
    wait_for_depth(&gateway, "DEV.QUEUE.1", 1);
    gateway.stop();
    gateway.restart();
    for (key, depth) in [("read", 0), ("lost", 1), ("lost", 1)] {
        assert_eq!(post_order(&gateway, "DEV1", "DEV.QUEUE.1", key), 201);
        assert_eq!(gateway.depth("DEV.QUEUE.1"), depth, "{key}");
    }
}

#[test]
fn acknowledged_duplicate_keeps_its_first_put_through_restarts() {
    let mut gateway = start(&[REWRITE, DEDUPLICATE]);
    publish_at_qos_0(&gateway, "DEV1", "1");
    wait_for_depth(&gateway, "DEV.QUEUE.1", 1);
    for _ in 0..2 {
        assert_eq!(post_order(&gateway, "DEV1", "DEV.QUEUE.1", "1"), 201);
        gateway.kill();
        gateway.restart();
        assert_eq!(gateway.depth("DEV.QUEUE.1"), 1);
    }
    assert_eq!(app(&gateway).drain("DEV.QUEUE.1").len(), 1);
    gateway.kill();
    gateway.restart();
    assert_eq!(post_order(&gateway, "DEV1", "DEV.QUEUE.1", "1"), 201);
    assert_eq!(gateway.depth("DEV.QUEUE.1"), 0);
}

#[test]
fn retried_puts_are_checked() {
    let gateway = start(&[REWRITE, DEDUPLICATE]);
    gateway.mqsc(INHIBIT);
    for (letters, key) in (1..).zip(["1", "2", "2"]) {
        publish_at_qos_0(&gateway, "DEV1", key);
        wait_for_depth(&gateway, DEAD_LETTERS, letters);
    }
    gateway.mqsc(ENABLE);
    assert_eq!(post_order(&gateway, "DEV1", "DEV.QUEUE.1", "1"), 201);
    fails(&gateway, "dead-letters retry --all --yes", "key d:1, first in a put of device DEV1");
    assert_eq!(gateway.depth("DEV.QUEUE.1"), 2);
}

#[test]
fn message_for_a_misspelt_device_can_be_sent_again() {
    with_each_source(&[LISTED, REWRITE, DEDUPLICATE], |gateway, queue_manager| {
        for (device, key) in [("TYPO", 1), ("NEW", 2), ("NEW", 2), ("DEV1", 1), ("DEV1", 1), ("DEV1", 3)] {
            put(
                queue_manager,
                &format!("ORDERS%{device}"),
                &key.to_string(),
                &format!("--property order={key}"),
            );
        }
        assert_eq!(pull(gateway, "DEV1", 2), ["1", "3"]);
        succeeds(gateway, "devices add NEW", "");
        assert_eq!(gateway.device("NEW").unwrap()["waiting"], 1);
        wait_for_depth(queue_manager, DEAD_LETTERS, 1);
        succeeds(gateway, "devices add TYPO", "");
        assert_eq!(gateway.device("TYPO").unwrap()["waiting"], 0);
    });
}

#[test]
fn expired_order_no_longer_counts_as_parked() {
    let gateway = start(&[LISTED, REWRITE, DEDUPLICATE]);
    in_transit::put_expiring_order(&gateway, "NEW");
    wait_for_unknown_devices(&gateway, 1);
    wait_for_keys(&gateway, &[]);
    put(&gateway, "ORDERS%NEW", "again", "--property order=1");
    wait_for_unknown_devices(&gateway, 1);
    succeeds(&gateway, "park list --csv", "\nNEW,1,");
    succeeds(&gateway, "park release NEW", "has 1 message waiting");
    assert_eq!(pull(&gateway, "NEW", 1), ["again"]);
}

#[test]
fn remote_refusal_frees_the_key_of_an_accepted_put() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", &[REWRITE, DEDUPLICATE].concat()).with_protocols();
    gateway.restart();
    assert_eq!(post_order(&gateway, "DEV1", "DEV.MISSING", "1"), 201);
    wait_for_depth(&hq, DEAD_LETTERS, 1);
    assert_eq!(post_order(&gateway, "DEV1", "DEV.QUEUE.1", "1"), 201);
    wait_for_depth(&hq, "DEV.QUEUE.1", 1);
}

#[test]
fn put_that_expires_in_transit_frees_its_key() {
    let hq = remote::queue_manager(GATEWAY);
    let mut with_outbox =
        remote::gateway(GATEWAY, &hq, "", &[REWRITE, DEDUPLICATE].concat()).with_protocols();
    with_outbox.restart();
    let with_channel = start(&[REWRITE, DEDUPLICATE]);
    with_channel.mqsc("DEFINE QLOCAL(FAR) USAGE(XMITQ)");
    with_channel.mqsc("DEFINE QREMOTE(DEV.SALES) RNAME(SALES) RQMNAME(FAR)");
    for gateway in [&with_outbox, &with_channel] {
        for (key, expiry) in [("short", 1), ("long", 3_600)] {
            let headers = [&*format!("Mq-Properties: order={key}"), &format!("Mq-Expiry: {expiry}")];
            assert_eq!(http::call(gateway, "POST queues/DEV.SALES", &headers, key).status, 201);
        }
        wait_for_keys(gateway, &["d:long"]);
    }
}

#[test]
fn put_that_leaves_a_transmission_queue_unsent_frees_its_key() {
    let mut pair =
        QueueManagerPair { one: start(&[REWRITE, DEDUPLICATE]), two: linked::queue_manager(GATEWAY, "FAR") };
    pair.two.restart();
    QueueManagerPair::CHANNEL.define(&pair.one, pair.one.mq(), &pair.two, pair.two.mq(), "");
    pair.one.mqsc("DEFINE QREMOTE(DEV.SALES) RNAME(DEV.QUEUE.1) RQMNAME(FAR)");
    pair.one.mqsc("DEFINE QREMOTE(DEV.LOOP) RNAME(MISSING) RQMNAME(GATE1)");
    post_order(&pair.one, "DEV1", "DEV.SALES", "cleared");
    pair.one.mqsc("CLEAR QLOCAL(FAR)");
    for key in ["resent", "retried"] {
        let headers = [&*format!("Mq-Properties: order={key}")];
        assert_eq!(http::call(&pair.one, "POST queues/DEV.SALES", &headers, &"x".repeat(50_000)).status, 201);
    }
    post_order(&pair.one, "DEV1", "DEV.SALES", "sent");
    pair.one.kill();
    pair.one.restart();

    let gateway = &pair.one;
    pair.restart_channel_with("MAXMSGL(40000)", "MAXMSGL(90000)");
    wait_for_depth(&pair.two, "DEV.QUEUE.1", 1);
    wait_for_keys(gateway, &["d:sent"]);
    assert!(gateway.mqsc("DISPLAY CHSTATUS(*) NPMSPEED").contains("NPMSPEED(NORMAL)"));
    pair.restart_channel_with("MAXMSGL(90000)", "MAXMSGL(90000)");
    post_order(gateway, "DEV1", "DEV.SALES", "resent");
    fails(gateway, "dead-letters retry --all --yes", "key d:resent");
    wait_for_depth(&pair.two, "DEV.QUEUE.1", 3);

    assert_eq!(post_order(gateway, "DEV1", "DEV.LOOP", "misaddressed"), 201);
    wait_for_depth(gateway, DEAD_LETTERS, 2);
    wait_for_keys(gateway, &["d:resent", "d:retried", "d:sent"]);
}

#[test]
fn moved_put_frees_its_key_only_if_it_is_lost() {
    let mut gateway = start(&[REWRITE, DEDUPLICATE]);
    for queue in ["FAR", "DETOUR"] {
        gateway.mqsc(&format!("DEFINE QLOCAL({queue}) USAGE(XMITQ)"));
    }
    gateway.mqsc("DEFINE QREMOTE(DEV.SALES) RNAME(DEV.QUEUE.1) RQMNAME(FAR)");
    post_order(&gateway, "DEV1", "DEV.SALES", "cleared");
    publish_at_qos_0(&gateway, "DEV1", "volatile");
    wait_for_depth(&gateway, "DEV.QUEUE.1", 1);
    gateway.mqsc("MOVE QLOCAL(FAR) TOQLOCAL(DETOUR)");
    gateway.mqsc("MOVE QLOCAL(DEV.QUEUE.1) TOQLOCAL(DEV.QUEUE.2)");
    assert_eq!(keys(&gateway, "deduplicate"), ["d:cleared", "d:volatile"]);

    gateway.stop();
    gateway.restart();
    wait_for_keys(&gateway, &["d:cleared"]);
    gateway.mqsc("CLEAR QLOCAL(DETOUR)");
    wait_for_keys(&gateway, &[]);
}

#[test]
fn scheduled_message_for_a_misspelt_device_can_be_sent_again() {
    with_and_without_members(LISTED, |hub, member, [_, device]| {
        put(hub, "ORDERS%TYPO", "early", &format!("--property order=1 {IN_AN_HOUR}"));
        wait_for_unknown_devices(hub, 1);
        put(hub, &format!("ORDERS%{device}"), "corrected", "--property order=1");
        assert_eq!(pull(member, device, 1), ["corrected"]);
        wait_for_depth(hub, DEAD_LETTERS, 1);
        fails(hub, &format!("dead-letters redirect --all --to-device {device} --yes"), "is a duplicate");

        put(hub, "ORDERS%LATE", "early", &format!("--property order=2 {IN_AN_HOUR}"));
        wait_for_unknown_devices(hub, 1);
        succeeds(hub, "devices add LATE", "");
        wait_for_unknown_devices(hub, 0);
    });
}

#[test]
fn adding_a_device_makes_the_key_of_its_parked_message_final() {
    let gateway = start(&[LISTED, REWRITE, DEDUPLICATE]);
    put(&gateway, "ORDERS%NEW", "first", "--property order=1");
    wait_for_unknown_devices(&gateway, 1);
    succeeds(&gateway, "park release NEW", "");
    assert!(!run_tool(&gateway, &["exits", "state", "show", "deduplicate"]).contains("unknown device"));
}

#[test]
fn rollout_keeps_its_key_unless_no_wave_has_made_a_copy() {
    with_and_without_members("", |hub, member, [first, second]| {
        succeeds(hub, "devices add OTHER", "");
        for (group, members) in
            [("north", &*format!("{first} {second}")), ("pilot", second), ("nobody", "OTHER")]
        {
            succeeds(hub, &format!("groups add {group} {members}"), "");
        }
        for wave in ["pilot", "nobody"] {
            let properties = format!("--property order={wave} --property mqe_waves={wave},100%");
            let id = put(hub, "ORDERS%/north", wave, &properties);
            match wave {
                "pilot" => assert_eq!(pull(member, second, 1), ["pilot"]),
                _ => hub.wait_until_problem("has no devices"),
            }
            succeeds(hub, &format!("deliveries cancel {id} --yes || true"), "");
        }
        wait_until_free(hub, "m:nobody");
        assert!(keys(hub, "deduplicate").contains(&"m:pilot".to_owned()));
    });
}

#[test]
fn scheduled_message_keeps_its_key_unless_it_is_cancelled() {
    with_and_without_members("", |hub, member, [_, device]| {
        let to = &format!("ORDERS%{device}");
        put(hub, to, "due", "--property order=due --property mqe_not_before=$(($(date +%s) + 2))000");
        let id = put(hub, to, "wrong", &format!("--property order=1 {IN_AN_HOUR}"));
        assert_eq!(pull(member, device, 1), ["due"]);
        succeeds(hub, &format!("deliveries cancel {id} --yes"), "");
        wait_for_keys(hub, &["m:due"]);
        put(hub, to, "repeat", "--property order=due");
        put(hub, to, "corrected", "--property order=1");
        assert_eq!(pull(member, device, 1), ["corrected"]);
    });
}

#[test]
fn group_message_keeps_its_key_unless_every_member_refuses_it() {
    with_and_without_members("[devices]\nmessages_max = 1\n", |hub, member, [first, second]| {
        succeeds(hub, &format!("groups add north {first} {second}"), "");
        put(hub, &format!("ORDERS%{first}"), "filler", "");
        put(hub, "ORDERS%/north", "half", "--property order=half");
        wait_for_depth(hub, DEAD_LETTERS, 1);
        put(hub, "ORDERS%/north", "none", "--property order=none");
        wait_for_depth(hub, DEAD_LETTERS, 3);
        wait_until_free(hub, "m:none");
        // A single gateway refuses the retries at once, and a hub passes them on first.
        succeeds(hub, "dead-letters retry --all --yes || true", "");
        wait_for_depth(hub, DEAD_LETTERS, 3);
        wait_until_free(hub, "m:none");
        assert_eq!([pull(hub, first, 1), pull(member, second, 1)], [["filler"], ["half"]]);

        put(hub, "ORDERS%/north", "repeat", "--property order=half");
        put(hub, "ORDERS%/north", "resent", "--property order=none");
        assert_eq!([pull(hub, first, 1), pull(member, second, 1)], [["resent"], ["resent"]]);
        fails(hub, "dead-letters retry --all --yes", "key m:none");
        assert_eq!(pull(hub, first, 1), ["half"]);
    });
}

#[test]
fn copy_that_is_parked_after_its_retry_does_not_free_the_key_of_its_group() {
    with_and_without_members(
        "[gateway]\nundelivered = 'park-all'\n[devices]\nmessages_max = 1\n",
        |hub, _, [first, second]| {
            succeeds(hub, &format!("groups add north {first} {second}"), "");
            put(hub, &format!("ORDERS%{second}"), "filler", "");
            put(hub, "ORDERS%/north", "first", "--property order=1");
            assert_eq!(pull(hub, first, 1), ["first"]);
            wait_for_depth(hub, DEAD_LETTERS, 1);
            succeeds(hub, "re-drive", "");
            wait::until("the parked copy", TIMEOUT, || (hub.status()["area"]["parked"] == 1).then_some(()));

            put(hub, "ORDERS%/north", "again", "--property order=1");
            put(hub, &format!("ORDERS%{first}"), "end", "");
            assert_eq!(pull(hub, first, 1), ["end"]);
        },
    );
}

#[test]
fn copy_that_is_redirected_to_a_group_frees_its_key_if_nobody_gets_it() {
    with_and_without_members("[devices]\nmessages_max = 1\n", |hub, member, [first, second]| {
        succeeds(hub, &format!("groups add north {first}"), "");
        succeeds(hub, &format!("groups add south {second}"), "");
        for device in [first, second] {
            put(hub, &format!("ORDERS%{device}"), "filler", "");
        }
        put(hub, "ORDERS%/north", "first", "--property order=1");
        wait_for_depth(hub, DEAD_LETTERS, 1);
        wait_until_free(hub, "m:1");
        succeeds(hub, "dead-letters redirect --all --yes --to-device /south", "");
        wait_for_depth(hub, DEAD_LETTERS, 1);
        wait_until_free(hub, "m:1");

        assert_eq!(pull(member, second, 1), ["filler"]);
        succeeds(hub, "dead-letters retry --all --yes", "");
        assert_eq!(pull(member, second, 1), ["first"]);
        put(hub, "ORDERS%/south", "again", "--property order=1");
        put(hub, "ORDERS%/south", "end", "");
        assert_eq!(pull(member, second, 1), ["end"]);
    });
}

#[test]
fn member_returns_a_parked_message_whose_key_is_taken() {
    let config = ["[devices]\nonboarding = 'listed'\n", REWRITE, DEDUPLICATE].concat();
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: &config, ..Layout::default() });
    shards.add(1);
    let hub = &shards[0];
    let known = device_of(&shards, 0);
    // Some of these names belong to each gateway.
    for key in 0..6 {
        put(hub, &format!("ORDERS%TYPO{key}"), "first", &format!("--property order={key}"));
    }
    wait_for_unknown_devices(hub, 6);
    for key in 0..6 {
        put(hub, &format!("ORDERS%{known}"), "second", &format!("--property order={key}"));
    }
    assert_eq!(pull(hub, &known, 6), ["second"; 6]);
    wait_for_depth(hub, DEAD_LETTERS, 6);
}

#[test]
fn redirected_message_needs_the_key_of_its_new_device() {
    let per_device = DEDUPLICATE.replace("retention", "per=device retention");
    let long = "x".repeat(60);
    for (rule, command) in [
        ("fleet", "park redirect TYPO --to DEV1"),
        ("dlq", "dead-letters redirect --all --to-device DEV1 --yes || true"),
    ] {
        // A letter has a key only if it was refused after its exits' state was committed.
        let parked = if rule == "dlq" { "--property mqe_not_before=$(($(date +%s) + 2))000" } else { "" };
        let gateway = start(&[&format!("[gateway]\nundelivered = '{rule}'\n"), LISTED, REWRITE, &per_device]);
        put(&gateway, "ORDERS%DEV1", "resent first", "--property order=1");
        put(&gateway, "ORDERS%TYPO", "late", &format!("--property order=1 {parked}"));
        put(&gateway, "ORDERS%TYPO", "redirected first", &format!("--property order={long} {parked}"));
        gateway.wait_until_transferred();
        wait_for_depth(&gateway, DEAD_LETTERS, if rule == "dlq" { 2 } else { 0 });
        succeeds(&gateway, command, "");
        put(&gateway, "ORDERS%DEV1", "late", &format!("--property order={long}"));
        put(&gateway, "ORDERS%DEV1", "end", "");
        assert_eq!(pull(&gateway, "DEV1", 3), ["resent first", "redirected first", "end"], "{rule}");
    }
}

#[test]
fn redirected_copy_needs_the_key_of_its_new_device() {
    let per_device = DEDUPLICATE.replace("retention", "per=device retention");
    let small = "[[class]]\nname = 'small'\npattern = 'SMALL*'\nmessages_max = 1\n";
    for command in ["dead-letters redirect --all --to-device DEV1 --yes || true", "runmqdlq -f rules"] {
        let gateway = start(&[small, REWRITE, &per_device]);
        let rules = "WAIT(NO)\nACTION(FWD) FWDQ('ORDERS%DEV1') FWDQM(GATE1) HEADER(NO)\n";
        fs::write(gateway.folder().join("rules"), rules).unwrap();
        succeeds(&gateway, "devices add SMALL1 SMALL2", "");
        put(&gateway, "ORDERS%/small", "filler", "");
        put(&gateway, "ORDERS%DEV1", "resent first", "--property order=1");
        put(&gateway, "ORDERS%/small", "late", "--property order=1");
        put(&gateway, "ORDERS%/small", "redirected first", "--property order=2");
        wait_for_depth(&gateway, DEAD_LETTERS, 4);

        succeeds(&gateway, command, "");
        assert_eq!(pull(&gateway, "DEV1", 2), ["resent first", "redirected first"], "{command}");
        put(&gateway, "ORDERS%DEV1", "late", "--property order=2");
        put(&gateway, "ORDERS%DEV1", "end", "");
        assert_eq!(pull(&gateway, "DEV1", 1), ["end"], "{command}");
    }
}

#[test]
fn hub_keeps_the_duplicate_of_a_members_put() {
    with_and_without_members("", |hub, member, [first, second]| {
        assert_eq!(post_order(hub, first, "DEV.QUEUE.1", "1"), 201);
        assert_eq!(post_order(member, second, "DEV.QUEUE.1", "1"), 201);
        wait_for_depth(hub, "DEV.QUEUE.2", 1);
        assert_eq!(hub.depth("DEV.QUEUE.1"), 1);
    });
}

#[test]
fn redirected_puts_are_checked() {
    let gateway = start(&[REWRITE, DEDUPLICATE]);
    for letters in 1..=2 {
        publish_to(&gateway, "DEV1", "DEV.TYPO", "1");
        wait_for_depth(&gateway, DEAD_LETTERS, letters);
    }
    fails(&gateway, "dead-letters redirect --all --to-queue DEV.QUEUE.1 --yes", "discard its letter");
    assert_eq!(post_order(&gateway, "DEV1", "DEV.QUEUE.1", "1"), 201);
    assert_eq!(gateway.depth("DEV.QUEUE.1"), 1);
}

#[test]
fn duplicate_that_cannot_be_kept_is_not_delivered_by_its_retry() {
    let gateway = start(&[REWRITE, DEDUPLICATE, "keep_discarded = 'DEV.LATE'\n"]);
    for _ in 0..2 {
        publish_at_qos_0(&gateway, "DEV1", "1");
    }
    wait_for_depth(&gateway, DEAD_LETTERS, 1);
    gateway.mqsc("DEFINE QLOCAL(DEV.LATE)");
    succeeds(&gateway, "dead-letters retry --all --yes", "");
    assert_eq!([gateway.depth("DEV.QUEUE.1"), gateway.depth("DEV.LATE")], [1, 1]);
}

#[test]
fn full_queue_for_duplicates_holds_up_nothing() {
    let check = |queue_manager: &Service, gateway: &Service, device: &str| {
        queue_manager.mqsc("ALTER QLOCAL(DEV.QUEUE.2) MAXDEPTH(0)");
        for key in ["1", "1", "2"] {
            put(queue_manager, &format!("ORDERS%{device}"), key, &format!("--property order={key}"));
            assert_eq!(post_order(gateway, device, "DEV.QUEUE.1", key), 201);
        }
        assert_eq!(pull(gateway, device, 2), ["1", "2"]);
        wait_for_depth(queue_manager, "DEV.QUEUE.1", 2);
        wait_for_depth(queue_manager, DEAD_LETTERS, 2);

        queue_manager.mqsc("ALTER QLOCAL(DEV.QUEUE.2) MAXDEPTH(9)");
        succeeds(queue_manager, "dead-letters retry --all --yes", "");
        wait_for_depth(queue_manager, "DEV.QUEUE.2", 2);
    };
    with_and_without_members("", |hub, member, [_, device]| check(hub, member, device));
    let config =
        ["[gateway]\nundelivered = 'compat'\n", REWRITE, DEDUPLICATE, "keep_discarded = 'DEV.QUEUE.2'\n"];
    with_each_source(&config, |gateway, queue_manager| check(queue_manager, gateway, "DEV1"));
}

#[test]
fn group_with_the_key_in_its_first_member_is_discarded_as_a_whole() {
    let gateway = start(&[REWRITE, DEDUPLICATE]);
    let mut sender = app(&gateway);
    for (group, key) in [(1, Some("1")), (2, Some("1")), (2, None), (1, Some("2"))] {
        for (number, msg_flags) in [(1, MessageFlags::MSG_IN_GROUP), (2, MessageFlags::LAST_MSG_IN_GROUP)] {
            let group_id = GroupId([group; 24]);
            let mut md = Mqmd { version: 2, group_id, msg_seq_number: number, msg_flags, ..mq::persistent() };
            let mut data = format!("{group}.{number}").into();
            if let (1, Some(key)) = (number, key) {
                let mut properties = Properties::default();
                properties.set("order", key.to_owned().into()).unwrap();
                let description;
                (description, data) = prepend_properties(&properties, DataDescription::from_md(&md), &data);
                description.apply_to(&mut md);
            }
            sender.put_md("ORDERS%DEV1", "GATE1", md, data).unwrap();
        }
    }
    assert_eq!(pull(&gateway, "DEV1", 6), ["1.1", "1.2", "2.1", "2.2", "1.1", "1.2"]);
}

#[test]
fn hub_and_member_free_the_keys_of_each_other() {
    let config = ["[devices]\nmessages_max = 1\n", REWRITE, DEDUPLICATE].concat();
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: &config, ..Layout::default() });
    shards.add(1);
    let device = &device_of(&shards, 1);
    let [hub, member] = [&shards[0], &shards[1]];
    for key in ["1", "2"] {
        put(hub, &format!("ORDERS%{device}"), key, &format!("--property order={key}"));
    }
    wait_for_depth(hub, DEAD_LETTERS, 1);
    wait_for_keys(hub, &["m:1"]);
    assert_eq!(pull(member, device, 1), ["1"]);
    put(hub, &format!("ORDERS%{device}"), "again", "--property order=2");
    assert_eq!(pull(member, device, 1), ["again"]);

    for key in ["resent-first", "retried-first"] {
        assert_eq!(post_order(member, device, "DEV.LATE", key), 201);
    }
    wait_for_depth(hub, DEAD_LETTERS, 3);
    wait_for_keys(member, &[]);
    hub.mqsc("DEFINE QLOCAL(DEV.LATE)");
    post_order(member, device, "DEV.LATE", "resent-first");
    wait_for_depth(hub, "DEV.LATE", 1);
    fails(hub, "dead-letters retry --all --yes", "key m:2");
    post_order(member, device, "DEV.LATE", "retried-first");
    post_order(member, device, "DEV.QUEUE.1", "end");
    wait_for_depth(hub, "DEV.QUEUE.1", 1);
    assert_eq!([hub.depth("DEV.LATE"), hub.depth(DEAD_LETTERS)], [2, 2]);

    succeeds(hub, "re-drive", "2 put");
    wait_for_depth(hub, "SYSTEM.MQE.REDRIVE.QUEUE", 0);
    assert_eq!(hub.depth("DEV.LATE"), 2);
}

#[test]
fn other_properties_and_members_of_a_group_are_no_duplicates() {
    let gateway = start(&[REWRITE, DEDUPLICATE]);
    for _ in 0..2 {
        assert_shell(
            &gateway,
            "seq 2 | gw amqsput ORDERS%DEV1 GATE1 --message-group --property order=1",
            true,
            "",
        );
    }
    gateway.wait_until_transferred();
    let config = fs::read_to_string(gateway.config_file()).unwrap();
    fs::write(gateway.config_file(), config.replace("property:order", "property:invoice")).unwrap();
    succeeds(&gateway, "reload", "");
    for text in ["c", "d"] {
        put(&gateway, "ORDERS%DEV1", text, "--property invoice=1");
    }
    put(&gateway, "ORDERS%DEV1", "end", "");
    assert_eq!(pull(&gateway, "DEV1", 4), ["1", "2", "c", "end"]);
}

#[test]
fn duplicate_is_traced_and_kept() {
    with_each_source(
        &[REWRITE, DEDUPLICATE, "keep_discarded = 'DEV.QUEUE.2'\n"],
        |gateway, queue_manager| {
            let [first, second] =
                ["a", "b"].map(|text| put(queue_manager, "ORDERS%DEV1", text, "--property order=1"));
            wait_for_depth(queue_manager, "DEV.QUEUE.2", 1);
            let trace = run_tool(gateway, &["trace", &second]);
            assert!(
                ["exit deduplicate", "key m:1", &first].iter().all(|part| trace.contains(part)),
                "{trace}"
            );
            for _ in 0..2 {
                assert_eq!(post_order(gateway, "DEV1", "DEV.QUEUE.1", "1"), 201);
            }
            wait_for_depth(queue_manager, "DEV.QUEUE.2", 2);
            assert_eq!(queue_manager.depth("DEV.QUEUE.1"), 1);
        },
    );
}
