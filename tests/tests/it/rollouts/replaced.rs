//! A shop is not forgotten on a version that was replaced, or without one, when the replacement ends too.

use super::missed::wait_for_list;
use super::rollback::{behind, wait_until_behind};
use super::stopping::with_and_without_member;
use super::versions::{CURRENT, WAVES, put_version, received};
use super::*;

pub(super) const ONE_WAVE: &str = "--property mqe_waves=100%";
/// Waves whose first passes with one of the two pilots.
const LENIENT_WAVES: &str = "--property mqe_retain=true --property mqe_waves=pilot,100% \
                             --property mqe_result=true --property mqe_wave_success=50";

pub(super) fn end(hub: &Service, command: &str, id: &str) {
    succeeds(hub, &format!("deliveries {command} {id} --yes"), "");
}

#[track_caller]
pub(super) fn wait_for_clean_status(hub: &Service) {
    wait::until("a clean status", TIMEOUT, || hub.problems().is_empty().then_some(()));
}

#[track_caller]
fn wait_until_deleted(gateway: &Service, id: &str) {
    wait::until("the deletion", TIMEOUT, || {
        let (status, body) = gateway.get(&format!("/deliveries/{id}"));
        (status != 200 || body.contains("\"from_history\":true")).then_some(())
    });
}

/// Adds four shops with the list `good`, and replaces a rollout of `text` that waits for SHOP3 and SHOP4. Returns its MsgId.
fn replace_in_last_wave(hub: &Service, owner: &Service, text: &str) -> String {
    add_shops(hub, 4);
    put_version(hub, "/all", "good", CURRENT, 4);
    let id = put_version(hub, "/all", text, LENIENT_WAVES, 2);
    http::receive(owner, "SHOP1");
    assert_eq!(report_result(owner, "SHOP1", &id, "applied"), 204);
    wait_for_report(hub, &id, "/waves/1/waiting", 2);
    put_version(hub, "/all", text, LENIENT_WAVES, 2);
    wait_for_report(hub, &id, "/rollout/state", "replaced");
    id
}

#[test]
fn shop_that_is_left_without_a_list_is_named() {
    // Each history has the options of its lists. All but the first are then cancelled, latest first.
    let histories: [&[&str]; 6] = [
        &[CURRENT, ""],
        &[CURRENT, CURRENT, ""],
        &[CURRENT, CURRENT, CURRENT, CURRENT],
        &["", CURRENT],
        &[ONE_WAVE, ONE_WAVE],
        &[&format!("{ONE_WAVE} --property mqe_wave_success=50"), ""],
    ];
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 2);
        for history in histories {
            let first = put_version(hub, "/all", "first", history[0], 2);
            assert_eq!(received(owner, "SHOP1"), ["first"]);
            let later =
                Vec::from_iter(history[1..].iter().map(|it| put_version(hub, "/all", "later", it, 2)));
            assert_eq!(hub.problems(), "");

            later.iter().rev().for_each(|id| end(hub, "cancel", id));
            hub.wait_until_problem(&format!("message {first} has not reached 1 device (SHOP2)"));
            assert_eq!(received(owner, "SHOP2"), [""; 0]);
            assert_eq!(behind(hub).as_array().unwrap().last().unwrap()[3], "uncovered");

            put_version(hub, "/all", "new", "", 2);
            assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop)), [["new"], ["new"]]);
            wait_until_behind(hub, &json!([]));
            wait_for_clean_status(hub);
        }
    });
}

#[test]
fn shop_that_has_had_the_replacement_is_not_named_when_its_record_is_gone() {
    let mut gateway = start(&[LISTED, "delivery_record_seconds = 1\n"]);
    add_shops(&gateway, 2);
    put_version(&gateway, "/all", "first", CURRENT, 2);
    let plain = put_version(&gateway, "/all", "plain", "", 2);
    assert_eq!(received(&gateway, "SHOP1"), ["plain"]);
    end(&gateway, "cancel", &plain);
    assert_eq!(received(&gateway, "SHOP2"), [""; 0]);
    wait::until("the deletion", TIMEOUT, || (gateway.metric("mqe_delivery_records") == 0.0).then_some(()));
    gateway.kill();
    gateway.restart();
    assert_eq!(behind(&gateway), json!([["SHOP2", null, null, "uncovered"]]));
}

#[test]
fn cancelling_the_missed_list_ends_its_problem() {
    with_and_without_member("delivery_record_seconds = 1\n", |hub, owner| {
        add_shops(hub, 2);
        let miss = |options: [&str; 2]| {
            let [first, second] = options.map(|it| put_version(hub, "/all", "list", it, 2));
            end(hub, "cancel", &second);
            // A record stays until the queues that had its copies have been read.
            assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop).len()), [0, 0]);
            wait_until_deleted(hub, &first);
            hub.wait_until_problem("has not reached 2 devices");
            first
        };
        put(hub, "SYSTEM.MQE.CANCEL", &miss(["", CURRENT]), "");
        wait_for_clean_status(hub);

        for options in [["", CURRENT], [CURRENT, ""], [CURRENT, CURRENT]] {
            let first = miss(options);
            succeeds(hub, &format!("deliveries cancel {first} --dry-run"), "would be cancelled");
            succeeds(hub, &format!("deliveries cancel {first}"), " cancelled");
            wait_for_clean_status(hub);
        }
    });
}

#[test]
fn no_shop_lacks_a_list_that_has_expired() {
    let gateway = start(&[LISTED]);
    add_shops(&gateway, 2);
    for options in [["", CURRENT], [CURRENT, ""]] {
        let send = format!("send /all PRICES --empty --expiry 2s --property mqe_replace=list {}", options[0]);
        succeeds(&gateway, &send, "");
        let second = put_version(&gateway, "/all", "second", options[1], 2);
        end(&gateway, "cancel", &second);
        wait_until_behind(&gateway, &json!([]));
    }
}

#[test]
fn shop_without_a_list_is_still_named_at_its_next_member() {
    for [first, second] in [["", CURRENT], [ONE_WAVE, ONE_WAVE]] {
        let shards = Shards::start(GATEWAY, Layout { members: 2, config: LISTED, ..Layout::default() });
        let hub = &shards[0];
        shards.add(1);
        shards.members("drain GATE1").assert_success();
        add_shops(hub, 2);
        let first = put_version(hub, "/all", "first", first, 2);
        let second = put_version(hub, "/all", "second", second, 2);
        end(hub, "cancel", &second);

        shards.add(2);
        shards.members("drain M1").assert_success();
        hub.wait_until_problem(&format!("M2: message {first} has not reached 2 devices"));
    }
}

#[test]
fn older_current_list_does_not_hide_one_that_a_shop_has_missed() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 3);
        put_version(hub, "/all", "national", CURRENT, 3);
        assert_eq!(received(owner, "SHOP1"), ["national"]);
        let regional = put_version(hub, "/pilot", "regional", CURRENT, 2);
        let cancelled = put_version(hub, "/pilot", "cancelled", CURRENT, 2);
        end(hub, "cancel", &cancelled);
        assert_eq!(received(owner, "SHOP2"), ["national"]);
        hub.wait_until_problem(&format!("message {regional} has not reached 2 devices (SHOP1, SHOP2)"));

        end(hub, "rollback", &cancelled);
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop)), [["regional"], ["regional"]]);
        wait_for_clean_status(hub);
    });
}

#[test]
fn shop_is_named_if_its_copy_of_a_paused_rollout_is_withdrawn_in_vain() {
    with_and_without_member("", |hub, _| {
        add_shops(hub, 3);
        let first = put_version(hub, "/all", "first", &format!("{ONE_WAVE} {RESULT}"), 3);
        succeeds(hub, &format!("deliveries pause {first}"), "");
        let next = put_version(hub, "/all", "next", "--property mqe_waves=pilot,100%", 2);
        wait_for_report(hub, &first, "/counts/waiting", 0);
        wait_for_clean_status(hub);

        end(hub, "cancel", &next);
        hub.wait_until_problem(&format!("message {first} has not reached 3 devices"));
    });
}

#[test]
fn shop_whose_copy_another_groups_list_has_replaced_in_vain_gets_the_rollout_or_is_named() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 3);
        let replace = || {
            let national = put_version(hub, "/all", "national", ONE_WAVE, 3);
            (national, put_version(hub, "/pilot", "regional", ONE_WAVE, 2))
        };
        let (national, regional) = replace();
        end(hub, "cancel", &regional);
        for shop in ["SHOP1", "SHOP2", "SHOP3"] {
            assert_eq!(wait_for_list(owner, shop), ["national"]);
        }
        wait_for_report(hub, &national, "/rollout/state", "completed");
        wait_for_report(hub, &national, "/copies", 3);
        assert_eq!(hub.problems(), "");

        let (national, regional) = replace();
        assert_eq!(received(owner, "SHOP3"), ["national"]);
        wait_for_report(hub, &national, "/rollout/state", "completed");
        end(hub, "cancel", &regional);
        hub.wait_until_problem(&format!("message {national} has not reached 2 devices (SHOP1, SHOP2)"));
    });
}

#[test]
fn shop_that_a_wave_skips_for_a_later_list_is_named_only_if_that_never_arrives() {
    with_and_without_member("delivery_record_seconds = 1\n", |hub, owner| {
        add_shops(hub, 4);
        succeeds(hub, "groups add south SHOP3 SHOP4", "");
        let national = put_version(hub, "/all", "national", "--property mqe_waves=pilot,100%", 2);
        let regional = put_version(hub, "/south", "regional", "", 2);
        assert_eq!(["SHOP4", "SHOP1", "SHOP2"].map(|shop| received(owner, shop).len()), [1; 3]);
        wait_for_report(hub, &national, "/rollout/state", "completed");
        assert_eq!(hub.problems(), "");

        end(hub, "cancel", &regional);
        assert_eq!(received(owner, "SHOP3"), [""; 0]);
        wait_until_deleted(hub, &regional);
        hub.wait_until_problem(&format!("message {national} has not reached 1 device (SHOP3)"));
    });
}

#[test]
fn pilots_that_stay_on_a_replaced_rollout_are_named() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 3);
        let good = put_version(hub, "/all", "good", CURRENT, 3);
        let options = format!("{WAVES} {RESULT} --property mqe_wave_failures=50");
        let trial = put_version(hub, "/all", "trial", &options, 2);
        assert_eq!(
            ["SHOP1", "SHOP2", "SHOP3"].map(|it| received(owner, it)),
            [["trial"], ["trial"], ["good"]]
        );
        assert_eq!(report_result(owner, "SHOP2", &trial, "failed"), 204);
        let next = put_version(hub, "/all", "next", WAVES, 2);
        end(hub, "rollback", &next);
        succeeds(hub, "groups add south SHOP3", "");
        put_version(hub, "/south", "regional", ONE_WAVE, 1);

        let expected = ["SHOP1", "SHOP2"].map(|shop| json!([shop, trial, good, "withdrawn"]));
        wait::until("the list", TIMEOUT, || behind(hub).as_array()?.starts_with(&expected).then_some(()));
        hub.wait_until_problem(&format!("message {trial} has ended, but stays at 1 device (SHOP2)"));
        end(hub, "rollback", &trial);
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop)), [["good"], ["good"]]);
    });
}

#[test]
fn failures_stop_a_rollout_that_has_been_replaced() {
    with_and_without_member("delivery_record_seconds = 1\n", |hub, owner| {
        let bad = replace_in_last_wave(hub, owner, "bad");
        let later = put(hub, "NEWS%SHOP1", "later", "--property mqe_track=true");
        wait_for_report(hub, &later, "/copies", 1);
        assert_eq!(received(owner, "SHOP1"), ["bad", "later"]);
        wait_until_deleted(hub, &later);

        assert_eq!(received(owner, "SHOP3"), ["bad"]);
        assert_eq!(report_result(owner, "SHOP3", &bad, "failed"), 204);
        hub.wait_until_problem(&format!("message {bad} has ended, but stays at 1 device (SHOP3)"));
        assert_eq!(received(owner, "SHOP4"), ["good"]);
    });
}

/// Has SHOP3 fail with a replaced rollout, and checks that SHOP4 then gets the list before it.
fn assert_failure_stops(gateway: &Service, bad: &str) {
    assert_eq!(pull(gateway, "SHOP3", 1), ["bad"]);
    assert_eq!(report_result(gateway, "SHOP3", bad, "failed"), 204);
    gateway.wait_until_problem(&format!("message {bad} has ended, but stays at 1 device (SHOP3)"));
    Client::connect_and_subscribe(gateway, "SHOP4", QoS::AtLeastOnce).expect_message("good");
}

#[test]
fn replaced_rollout_is_still_judged_after_a_restore() {
    let mut gateway = start(&[LISTED]);
    let bad = replace_in_last_wave(&gateway, &gateway, "bad");
    succeeds(&gateway, "backup copy", "");
    gateway.kill();
    std::fs::remove_dir_all(gateway.data()).unwrap();
    succeeds(&gateway, "restore copy", "");
    gateway.restart();
    assert_failure_stops(&gateway, &bad);
}

#[suite::postgres]
#[test]
fn replaced_rollout_is_still_judged_after_a_takeover() {
    let cluster = Cluster::start(0);
    let node = |name| Node::new(Service::prepare(GATEWAY).with_protocols(), &cluster, name, LISTED);
    let mut nodes = Nodes::start_all(["a", "b"].map(node));
    let first = nodes.active();
    let bad = replace_in_last_wave(&nodes[first], &nodes[first], "bad");
    nodes[first].destroy();
    nodes[1 - first].wait_until(Role::Active);
    assert_failure_stops(&nodes[1 - first], &bad);
}

#[test]
fn shop_is_named_after_a_cancellation_that_has_waited_at_a_remote_source() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", LISTED).with_protocols();
    gateway.restart();
    add_shops(&gateway, 2);
    let first = put(&hq, "PRICES%/all", "first", RETAIN);
    wait_for_report(&gateway, &first, "/copies", 2);
    assert_eq!(pull(&gateway, "SHOP1", 1), ["first"]);
    let second = put(&hq, "PRICES%/all", "second", "--property mqe_replace=list");
    wait_for_report(&gateway, &second, "/copies", 2);
    gateway.kill();
    put(&hq, "SYSTEM.MQE.CANCEL", &second, "");
    gateway.restart();
    gateway.wait_until_problem(&format!("message {first} has not reached 1 device (SHOP2)"));
}

#[test]
fn replaced_rollout_that_no_longer_fits_is_withdrawn() {
    let gateway = start(&[LISTED, "total_bytes_max = 100000\n"]);
    let id = replace_in_last_wave(&gateway, &gateway, &"x".repeat(30_000));
    put(&gateway, "PRICES%/all", &"y".repeat(75_000), &format!("{RETAIN} --property mqe_waves=pilot,100%"));
    wait_for_report(&gateway, &id, "/counts/cancelled", 2);
}

#[test]
fn shop_whose_only_list_is_withdrawn_for_space_is_named() {
    with_and_without_member("total_bytes_max = 100000\n", |hub, owner| {
        add_shops(hub, 3);
        let first = put_version(hub, "/all", &"x".repeat(30_000), ONE_WAVE, 3);
        let next = put_version(hub, "/all", &"y".repeat(75_000), "--property mqe_waves=10%,100%", 1);
        wait_for_report(hub, &first, "/counts/cancelled", 2);
        assert_eq!(hub.problems(), "");
        end(hub, "cancel", &next);
        hub.wait_until_problem(&format!("message {first} has not reached 3 devices"));
        assert_eq!(received(owner, "SHOP3"), [""; 0]);

        put_version(hub, "/all", "new", "", 3);
        wait_for_clean_status(hub);
    });
}

#[test]
fn frequent_rollouts_leave_offline_shops_the_last_one_that_was_released_to_them() {
    with_and_without_member("total_bytes_max = 200000\n", |hub, owner| {
        let text = "x".repeat(30_000);
        replace_in_last_wave(hub, owner, &text);
        for _ in 0..8 {
            put_version(hub, "/all", &text, LENIENT_WAVES, 2);
        }
        assert_eq!(received(owner, "SHOP4"), [text]);
    });
}

#[test]
fn shop_that_has_missed_an_old_rollout_is_named_although_pilots_have_missed_later_ones() {
    let gateway = start(&[LISTED]);
    add_shops(&gateway, 3);
    let first = put_version(&gateway, "/all", "first", ONE_WAVE, 3);
    for _ in 0..4 {
        put_version(&gateway, "/all", "trial", WAVES, 2);
    }
    let last = put_version(&gateway, "/all", "last", ONE_WAVE, 3);
    end(&gateway, "cancel", &last);
    gateway.wait_until_problem(&format!("message {first} has not reached 1 device (SHOP3)"));
}

#[test]
fn returning_member_applies_a_rollback_or_cancellation_before_it_serves_its_shops() {
    for (options, request, expected) in [(CURRENT, "ROLLBACK", "good"), ("", "CANCEL", "news")] {
        let mut shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
        shards.add(1);
        shards.members("drain GATE1").assert_success();
        add_shops(&shards[0], 3);
        put_version(&shards[0], "/all", "good", options, 3);
        let bad = put_version(&shards[0], "/all", "bad", options, 3);
        shards[1].kill();
        crate::inputs::assert_shell(&shards[0], "seq 3000 | gw amqsput NEWS%SHOP3 GATE1", true, "");
        put(&shards[0], &format!("SYSTEM.MQE.{request}"), &bad, "");
        if expected == "news" {
            put(&shards[0], "NEWS%SHOP1", "news", "");
        }
        shards[0].wait_until_transferred();

        shards.restart(1);
        assert_eq!(http::receive(&shards[1], "SHOP1"), expected);
    }
}
