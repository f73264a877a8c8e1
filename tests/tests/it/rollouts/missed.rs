//! A shop that has missed a list gets it while that is possible, and stays named whatever else is sent.

use super::replaced::{ONE_WAVE, end};
use super::rollback::{reject_next, wait_until_behind};
use super::stopping::with_and_without_member;
use super::versions::{CURRENT, WAVES, put_version, received};
use super::*;

/// Makes a shop's copy give way to a list for it alone. Returns the MsgId of that list.
pub(super) fn replace_directly(hub: &Service, shop: &str) -> String {
    put_version(hub, shop, "direct", "", 1)
}

/// Returns what a shop receives, once that is something.
pub(super) fn wait_for_list(owner: &Service, shop: &str) -> Vec<String> {
    wait::until("a list", TIMEOUT, || Some(received(owner, shop)).filter(|texts| !texts.is_empty()))
}

#[test]
fn shop_is_named_if_its_copy_and_its_rollout_are_each_replaced_in_vain() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 4);
        let first = put_version(hub, "/all", "first", &format!("{CURRENT} {ONE_WAVE}"), 4);
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop)), [["first"], ["first"]]);
        let direct = replace_directly(hub, "SHOP3");
        let next = put_version(hub, "/all", "next", WAVES, 2);
        wait_for_report(hub, &first, "/rollout/state", "replaced");
        end(hub, "cancel", &next);
        end(hub, "cancel", &direct);
        hub.wait_until_problem(&format!("message {first} has not reached 1 device (SHOP3)"));
    });
}

#[test]
fn shop_stays_named_however_many_lists_with_another_key_follow() {
    let gateway = start(&[LISTED]);
    add_shops(&gateway, 2);
    let miss = |queue: &str, options: &str| {
        let first = put(&gateway, &format!("{queue}%/all"), queue, RETAIN);
        wait_for_report(&gateway, &first, "/copies", 2);
        let second = put(&gateway, &format!("{queue}%/all"), "second", options);
        wait_for_report(&gateway, &second, "/copies", 2);
        end(&gateway, "cancel", &second);
        [first, second]
    };
    let [forgotten, _] = miss("OFFERS", "--property mqe_replace=list");
    let [_, cancelled] = miss("PRICES", RETAIN);
    let stock = format!("seq 230 | gw amqsput --persistent STOCK%/pilot GATE1 {RETAIN}");
    crate::inputs::assert_shell(&gateway, &stock, true, "");
    gateway.wait_until_transferred();
    // Results time out in the pass that forgets versions, so each of these shows that a pass has run.
    for _ in 0..2 {
        let probe =
            put(&gateway, "NEWS%SHOP1", "probe", &format!("{RESULT} --property mqe_result_timeout=1"));
        wait_for_report(&gateway, &probe, "/copies", 1);
        received(&gateway, "SHOP1");
        wait_for_report(&gateway, &probe, "/results/no_result", 1);
    }

    gateway.wait_until_problem(&format!("message {forgotten} has not reached 2 devices"));
    end(&gateway, "rollback", &cancelled);
    let has_list = || received(&gateway, "SHOP2").iter().any(|text| text == "PRICES");
    wait::until("the list", TIMEOUT, || has_list().then_some(()));
}

#[test]
fn shop_stays_named_however_many_rollouts_reach_only_the_pilots() {
    with_and_without_member("", |hub, _| {
        add_shops(hub, 3);
        let first = put_version(hub, "/all", "first", ONE_WAVE, 3);
        succeeds(hub, &format!("deliveries pause {first}"), "");
        let trials = [(); 6].map(|()| put_version(hub, "/all", "trial", WAVES, 2));
        end(hub, "cancel", &trials[5]);
        hub.wait_until_problem(&format!("message {first} has not reached 1 device (SHOP3)"));
    });
}

#[test]
fn copy_outlasts_its_rollout_although_a_later_list_was_cancelled_before_it() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 4);
        let options = "--property mqe_waves=pilot,100% --property mqe_wave_success=50";
        let list = put_version(hub, "/all", "list", options, 2);
        end(hub, "cancel", &replace_directly(hub, "SHOP3"));
        for shop in ["SHOP1", "SHOP4"] {
            assert_eq!(wait_for_list(owner, shop), ["list"]);
        }
        wait_for_report(hub, &list, "/rollout/state", "completed");
        assert_eq!(received(owner, "SHOP3"), ["list"]);
    });
}

#[test]
fn shop_that_asks_gets_a_running_rollout_whose_replacement_has_gone() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 3);
        for options in [ONE_WAVE, &format!("{CURRENT} {ONE_WAVE}")] {
            let list = put_version(hub, "/all", "list", options, 3);
            end(hub, "cancel", &replace_directly(hub, "SHOP1"));
            assert_eq!(wait_for_list(owner, "SHOP1"), ["list"]);

            let send = "gw send SHOP2 PRICES --empty --expiry 1s --property mqe_replace=list --json";
            let sent: Value =
                serde_json::from_str(&crate::inputs::assert_shell(hub, send, true, "")).unwrap();
            wait_for_report(hub, sent["message_id"].as_str().unwrap(), "/counts/expired", 1);
            assert_eq!(wait_for_list(owner, "SHOP2"), ["list"]);

            assert_eq!(received(owner, "SHOP3"), ["list"]);
            wait_for_report(hub, &list, "/rollout/state", "completed");
            wait_for_report(hub, &list, "/copies", 3);
            wait_for_report(hub, &list, "/counts/delivered", 3);
        }
    });
}

#[test]
fn advice_names_the_message_to_roll_back() {
    with_and_without_member("", |hub, _| {
        add_shops(hub, 2);
        let [_, second] = [(); 2].map(|()| put_version(hub, "/all", "list", CURRENT, 2));
        end(hub, "cancel", &second);
        hub.wait_until_problem(&format!("`mqe-gateway deliveries rollback {second}`"));
    });
}

#[test]
fn status_counts_the_missed_lists_that_it_does_not_name() {
    let gateway = start(&[LISTED]);
    add_shops(&gateway, 2);
    for key in 0..12 {
        let [_, second] = [(); 2].map(|()| put(&gateway, &format!("LIST{key}%/all"), "list", RETAIN));
        wait_for_report(&gateway, &second, "/copies", 2);
        end(&gateway, "cancel", &second);
    }
    gateway.wait_until_problem("devices are stuck with or without 2 more messages");
}

#[test]
fn rollout_that_is_cancelled_before_its_last_wave_is_shown_as_cancelled() {
    with_and_without_member("", |hub, _| {
        add_shops(hub, 3);
        let list = put_version(hub, "/all", "list", WAVES, 2);
        end(hub, "cancel", &list);
        wait_for_report(hub, &list, "/counts/cancelled", 3);
        wait_for_report(hub, &list, "/is_cancelled", true);
    });
}

#[test]
fn status_counts_and_finds_the_shops_that_are_behind_in_a_large_fleet() {
    let gateway = start(&[LISTED, "[[group]]\nname = 'north'\npattern = 'NORTH*'\n"]);
    succeeds(&gateway, "devices add $(seq -f NORTH%g 1200) && gw devices add SOUTH1 SOUTH2", "");
    let [first, second] = [(); 2].map(|()| put_version(&gateway, "/all", "list", CURRENT, 1_202));
    end(&gateway, "cancel", &second);
    gateway.wait_until_problem(&format!("message {first} has not reached 1202 devices (NORTH1, NORTH10, "));
    put_version(&gateway, "/north", "regional", CURRENT, 1_200);
    gateway.wait_until_problem(&format!("message {first} has not reached 2 devices (SOUTH1, SOUTH2)"));
}

/// Leaves SHOP1 to SHOP3 without an unfinished rollout that a bad list has replaced. SHOP1 takes that list, and SHOP2 rejects it.
/// Returns the MsgIds of the rollout and of the bad list.
fn take_bad_list_in_place_of_a_rollout(hub: &Service, owner: &Service, options: &str) -> [String; 2] {
    add_shops(hub, 4);
    succeeds(hub, "groups add pilot SHOP3", "");
    put_version(hub, "/all", "good", CURRENT, 4);
    let missed = put_version(hub, "/all", "missed", options, 3);
    let bad = put_version(hub, "/all", "bad", CURRENT, 4);
    assert_eq!(["SHOP1", "SHOP4"].map(|shop| received(owner, shop)), [["bad"], ["bad"]]);
    reject_next(owner, "SHOP2");
    // A further list makes the gateway forget each shop's copies of the others.
    end(hub, "rollback", &put_version(hub, "/all", "worse", CURRENT, 4));
    wait_for_report(hub, &bad, "/is_current", true);
    [missed, bad]
}

#[test]
fn shop_that_has_taken_a_bad_list_is_named_for_a_missed_rollout_after_the_rollback() {
    for options in [WAVES, "--property mqe_waves=pilot,100%"] {
        with_and_without_member("", |hub, owner| {
            let [missed, bad] = take_bad_list_in_place_of_a_rollout(hub, owner, options);
            end(hub, "rollback", &bad);
            let problem = format!("message {missed} has not reached 3 devices (SHOP1, SHOP2, SHOP3)");
            hub.wait_until_problem(&problem);
            assert_eq!(["SHOP1", "SHOP4"].map(|shop| received(owner, shop)), [["good"], ["good"]]);
            hub.wait_until_problem(&problem);

            end(hub, "cancel", &missed);
            for shop in ["SHOP2", "SHOP3"] {
                assert_eq!(received(owner, shop), ["good"]);
            }
            wait_until_behind(hub, &json!([]));
        });
    }
}

#[test]
fn shop_that_has_taken_a_bad_list_is_named_for_a_missed_rollout_at_its_next_member() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    let hub = &shards[0];
    let [missed, bad] = take_bad_list_in_place_of_a_rollout(hub, hub, WAVES);
    shards.add(1);
    shards.members("drain GATE1").assert_success();
    end(hub, "rollback", &bad);
    hub.wait_until_problem(&format!("M1: message {missed} has not reached 3 devices (SHOP1, SHOP2, SHOP3)"));
}

#[test]
fn missed_rollout_does_not_hide_that_a_shop_stays_on_a_bad_list() {
    let gateway = start(&[LISTED]);
    add_shops(&gateway, 3);
    let missed = put_version(&gateway, "/all", "missed", WAVES, 2);
    let bad = put_version(&gateway, "/all", "bad", CURRENT, 3);
    assert_eq!(received(&gateway, "SHOP1"), ["bad"]);
    end(&gateway, "rollback", &bad);
    gateway.wait_until_problem(&format!("message {missed} has not reached 2 devices"));
    gateway.wait_until_problem("was rolled back, but has no earlier version for 1 device (SHOP1)");
}
