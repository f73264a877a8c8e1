//! A bad version can be taken back, and the gateway says which version each shop has.

use integration_tests::shards::name;

use super::stopping::with_and_without_member;
use super::versions::{CURRENT, WAVES, put_at_peer, put_version, received};
use super::*;

/// Returns each shop that is behind, with the version that it has, the one that it should have, and the difference.
pub(crate) fn behind(hub: &Service) -> Value {
    let list: Value = serde_json::from_str(&run_tool(hub, &["deliveries", "behind", "--json"])).unwrap();
    let entry = |it: &Value| json!([it["name"], it["has"], it["should_have"], it["difference"]]);
    list.as_array().unwrap().iter().map(entry).collect()
}

#[track_caller]
pub(super) fn wait_until_behind(hub: &Service, expected: &Value) {
    let deadline = SystemTime::now() + Duration::from_secs(20);
    wait::until("the list", TIMEOUT, || {
        (behind(hub) == *expected || SystemTime::now() > deadline).then_some(())
    });
    assert_eq!(behind(hub), *expected);
}

pub(super) fn reject_next(owner: &Service, shop: &str) {
    let messages = format!("/v1/devices/{shop}/messages");
    let next = http::call(owner, &format!("GET {messages}/next"), &[], "");
    http::call(owner, &format!("POST {messages}/{}/reject?reason=2085", next.header("mq-uid")), &[], "");
}

#[test]
fn shop_that_has_missed_the_good_version_and_rejected_the_bad_one_gets_the_good_one_with_the_rollback() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 2);
        put_version(hub, "/all", "good", CURRENT, 2);
        let bad = put_version(hub, "/all", "bad", CURRENT, 2);
        reject_next(owner, "SHOP1");
        wait_for_report(hub, &bad, "/counts/dead_lettered", 1);
        assert_eq!(received(owner, "SHOP1"), [""; 0]);

        succeeds(hub, &format!("deliveries rollback {bad} --yes"), "to 2 devices");
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop)), [["good"], ["good"]]);
        assert_eq!(behind(hub), json!([]));
    });
}

#[test]
fn rollback_returns_only_the_shops_that_have_the_version() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 4);
        let good = put_version(hub, "/all", "good", CURRENT, 4);
        for shop in ["SHOP1", "SHOP2", "SHOP3"] {
            assert_eq!(received(owner, shop), ["good"]);
        }
        let bad = put_version(hub, "/all", "bad", CURRENT, 4);
        assert_eq!(received(owner, "SHOP1"), ["bad"]);
        // The second shop confirms it only after the rollback.
        assert_eq!(http::call(owner, "GET /v1/devices/SHOP2/messages/next?wait=0", &[], "").body, "bad");

        let counts = format!("message {good} would be sent in its place to 3 devices");
        succeeds(hub, &format!("deliveries rollback {bad} --dry-run"), &counts);
        assert_eq!(received(owner, "SHOP1"), [""; 0]);
        for _ in 0..2 {
            succeeds(hub, &format!("deliveries rollback {bad} --yes"), "is rolled back");
        }
        succeeds(hub, "devices add SHOP5", "");
        let all = ["SHOP1", "SHOP2", "SHOP3", "SHOP4", "SHOP5"].map(|shop| received(owner, shop).join(" "));
        assert_eq!(all, ["good", "bad good", "", "good", "good"]);

        wait_until_behind(hub, &json!([]));
        let report = report(hub, &good);
        assert_eq!([&report["copies"], &report["counts"]["delivered"]], [5, 5]);
        succeeds(hub, "devices show SHOP1", &format!("PRICES \"list\": has {good}"));
        assert_eq!(hub.problems(), "");
    });
}

#[test]
fn shop_that_confirms_after_the_rollback_is_never_told_that_nothing_waits() {
    let gateway = start(&[LISTED]);
    add_shops(&gateway, 20);
    let shops = Vec::from_iter((1..=20).map(|number| format!("SHOP{number}")));
    put_version(&gateway, "/all", "good", CURRENT, 20);
    let bad = put_version(&gateway, "/all", "bad", CURRENT, 20);
    for shop in &shops {
        assert_eq!(
            http::call(&gateway, &format!("GET /v1/devices/{shop}/messages/next"), &[], "").body,
            "bad"
        );
    }

    succeeds(&gateway, &format!("deliveries rollback {bad} --yes"), "is rolled back");
    for shop in &shops {
        assert_eq!(received(&gateway, shop), ["bad", "good"], "{shop}");
    }
}

#[test]
fn application_rolls_back_after_the_records_are_gone() {
    with_and_without_member("delivery_record_seconds = 1\n", |hub, owner| {
        add_shops(hub, 3);
        let good = put_version(hub, "/all", "good", CURRENT, 3);
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop)), [["good"], ["good"]]);
        let bad = put_version(hub, "/all", "bad", CURRENT, 3);
        let special = put_version(hub, "SHOP2", "special", "", 1);
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop)), [["bad"], ["special"]]);
        for id in [&good, &special] {
            wait::until("the deletion", TIMEOUT, || {
                let (status, body) = hub.get(&format!("/deliveries/{id}"));
                (status != 200 || body.contains("\"from_history\":true")).then_some(())
            });
        }

        put(hub, "SYSTEM.MQE.ROLLBACK", &bad, "--reply-to DEV.QUEUE.1");
        assert_eq!(replies(hub, 1)[0]["is_cancelled"], true);
        let all = ["SHOP1", "SHOP2", "SHOP3"].map(|shop| received(owner, shop).join(" "));
        assert_eq!(all, ["good", "", "good"]);
    });
}

#[test]
fn shops_without_a_version_to_return_to_are_named() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 3);
        let plain = put(hub, "NEWS%/all", "news", "");
        wait_for_report(hub, &plain, "/copies", 3);
        fails(hub, &format!("deliveries rollback {plain} --yes"), "cannot be rolled back");
        let bad = put_version(hub, "/all", "bad", WAVES, 2);
        assert_eq!(received(owner, "SHOP1"), ["news", "bad"]);

        succeeds(
            hub,
            &format!("deliveries rollback {bad} --yes"),
            "1 device has it, and no version to return to",
        );
        hub.wait_until_problem("has no earlier version for 1 device (SHOP1)");
        assert_eq!(behind(hub), json!([["SHOP1", bad, null, "stranded"]]));
        put_version(hub, "/all", "good", CURRENT, 3);
        assert_eq!(hub.problems(), "");
    });
}

#[test]
fn list_says_why_each_shop_differs() {
    let mut gateway = start(&[LISTED, "messages_max = 1\nwhen_full = 'drop-oldest'\n"]);
    add_shops(&gateway, 6);
    let old = put_version(&gateway, "/all", "old", CURRENT, 6);
    for number in 1..=5 {
        assert_eq!(received(&gateway, &format!("SHOP{number}")), ["old"]);
    }
    let new = put_version(&gateway, "/all", "new", &format!("{CURRENT} {RESULT}"), 6);
    for (shop, result) in [("SHOP1", "applied"), ("SHOP2", "failed: line 7")] {
        assert_eq!(received(&gateway, shop), ["new"]);
        assert_eq!(report_result(&gateway, shop, &new, result), 204);
    }
    succeeds(&gateway, "devices purge SHOP3 --yes", "");
    put(&gateway, "NEWS%SHOP4", "news", "");
    wait_for_report(&gateway, &new, "/counts/discarded", 2);
    gateway.kill();
    gateway.restart();

    let expected = json!([
        ["SHOP2", new, new, "failed"],
        ["SHOP3", old, new, "stopped"],
        ["SHOP4", old, new, "dropped"],
        ["SHOP5", old, new, "waiting"],
        ["SHOP6", null, new, "waiting"],
    ]);
    assert_eq!(behind(&gateway), expected);
    succeeds(&gateway, "deliveries behind --limit 2 --csv | wc -l", "3");
    succeeds(&gateway, "devices show SHOP3", &format!("has {old}, should have {new}; its copy was refused"));
    gateway.wait_until_problem("2 devices (SHOP2, SHOP3)");

    for shop in ["SHOP2", "SHOP3"] {
        succeeds(&gateway, &format!("deliveries resend {shop}"), "again");
        assert_eq!(received(&gateway, shop), ["new"]);
        assert_eq!(report_result(&gateway, shop, &new, "applied"), 204);
    }
    let report = report(&gateway, &new);
    assert_eq!([&report["copies"], &report["results"]["applied"], &report["results"]["failed"]], [6, 3, 0]);
    assert_eq!(gateway.problems(), "");
}

#[test]
fn shop_counts_once_although_it_gets_a_version_again_at_another_member() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    let [hub, member] = [&shards[0], &shards[1]];
    add_shops(hub, 2);
    let good = put_version(hub, "/all", "good", CURRENT, 2);
    assert_eq!(received(hub, "SHOP1"), ["good"]);
    let bad = put_version(hub, "/all", "bad", CURRENT, 2);
    assert_eq!(received(hub, "SHOP1"), ["bad"]);
    shards.add(1);
    shards.members("drain GATE1").assert_success();

    succeeds(hub, &format!("deliveries rollback {bad} --yes"), "to 2 devices");
    assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(member, shop)), [["good"], ["good"]]);
    wait_for_report(hub, &good, "/copies", 2);
    assert_eq!(report(hub, &good)["counts"]["delivered"], 2);
}

#[test]
fn bad_correction_does_not_push_out_the_last_good_version() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 2);
        put_version(hub, "/all", "good", CURRENT, 2);
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop)), [["good"], ["good"]]);
        let [bad, worse] = ["bad", "worse"].map(|text| {
            let id = put_version(hub, "/all", text, &format!("{CURRENT} {RESULT}"), 2);
            assert_eq!(received(owner, "SHOP1"), [text]);
            assert_eq!(report_result(owner, "SHOP1", &id, "failed"), 204);
            id
        });

        let warning = format!("to 2 devices\nwarning: message {bad} has failed at 1 device");
        succeeds(hub, &format!("deliveries rollback {worse} --dry-run"), &warning);
        for id in [bad, worse] {
            succeeds(hub, &format!("deliveries rollback {id} --yes"), "");
        }
        assert_eq!([received(owner, "SHOP1"), received(owner, "SHOP2")].concat(), ["good"]);
        assert_eq!(hub.problems(), "");
    });
}

#[test]
fn cancellation_names_the_shops_that_it_leaves_behind_until_the_rollback() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 2);
        let good = put_version(hub, "/all", "good", CURRENT, 2);
        let bad = put_version(hub, "/all", "bad", &format!("{CURRENT} {RESULT}"), 2);
        assert_eq!(received(owner, "SHOP1"), ["bad"]);
        assert_eq!(report_result(owner, "SHOP1", &bad, "failed"), 204);
        succeeds(hub, &format!("deliveries cancel {bad} --yes"), "");
        hub.wait_until_problem(&format!("message {bad} has ended, but stays at 1 device (SHOP1)"));
        hub.wait_until_problem(&format!("message {good} has not reached 1 device (SHOP2)"));

        succeeds(hub, &format!("deliveries rollback {bad} --yes"), "to 2 devices");
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop)), [["good"], ["good"]]);
        assert_eq!(hub.problems(), "");
    });
}

#[test]
fn pilot_gets_its_copy_again_when_the_list_that_replaced_it_is_rolled_back() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 3);
        succeeds(hub, "groups add north SHOP1 SHOP3", "");
        let rollout = put_version(hub, "/north", "north", WAVES, 1);
        let bad = put_version(hub, "/all", "bad", CURRENT, 3);
        hub.wait_until_problem("wave 1 has no devices");
        succeeds(hub, &format!("deliveries rollback {bad} --yes"), "");
        wait_until_waiting(hub, &rollout, &["SHOP1"]);
        assert_eq!(received(owner, "SHOP3"), [""; 0]);
        assert_eq!(received(owner, "SHOP1"), ["north"]);
        wait_until_waiting(hub, &rollout, &["SHOP3"]);
    });
}

#[test]
fn rollback_past_a_special_list_survives_a_restart() {
    let mut gateway = start(&[LISTED]);
    add_shops(&gateway, 2);
    let send = |to, text, options, copies| {
        let id = put_version(&gateway, to, text, options, copies);
        assert_eq!(received(&gateway, "SHOP1"), [text]);
        id
    };
    let good = send("/all", "good", CURRENT, 2);
    send("SHOP1", "special", "", 1);
    let bad = send("/all", "bad", CURRENT, 2);
    succeeds(&gateway, &format!("deliveries rollback {bad} --yes"), "");
    wait_until_waiting(&gateway, &good, &["SHOP1"]);
    gateway.kill();
    gateway.restart();

    assert_eq!(received(&gateway, "SHOP1"), ["good"]);
}

#[test]
fn application_rolls_back_a_version_that_was_stopped_before_its_shops_moved_to_a_new_member() {
    for options in [CURRENT, WAVES] {
        let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
        let [hub, member] = [&shards[0], &shards[1]];
        add_shops(hub, 2);
        let good = put_version(hub, "/all", "good", CURRENT, 2);
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(hub, shop)), [["good"], ["good"]]);
        let bad = put_version(hub, "/all", "bad", options, 2);
        assert_eq!(received(hub, "SHOP1"), ["bad"]);
        succeeds(hub, &format!("deliveries cancel {bad} --yes"), "");
        shards.add(1);
        shards.members("drain GATE1").assert_success();

        succeeds(hub, "devices show SHOP1", &format!("has {bad}"));
        succeeds(hub, "devices add SHOP3", "");
        let newcomer = received(member, "SHOP3");
        assert_eq!(newcomer.is_empty(), options == CURRENT);
        put(hub, "SYSTEM.MQE.ROLLBACK", &bad, "--reply-to DEV.QUEUE.1");
        assert_eq!(replies(hub, 1)[0]["is_cancelled"], true);
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(member, shop).concat()), ["good", ""]);
        assert_eq!([newcomer, received(member, "SHOP3")].concat(), ["good"]);
        succeeds(hub, "devices show SHOP1", &format!("has {good}"));
    }
}

#[test]
fn shop_that_has_rejected_a_version_counts_once_and_gets_it_once_after_a_resend() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 3);
        let id = put_version(hub, "/all", "list", &format!("{CURRENT} {SUMMARY}"), 3);
        for shop in ["SHOP1", "SHOP2"] {
            reject_next(owner, shop);
        }
        wait::until("the letters", TIMEOUT, || (hub.depth("DEV.DEAD.LETTER.QUEUE") == 2).then_some(()));
        succeeds(hub, "deliveries resend SHOP1 && gw deliveries resend SHOP2", "again");
        assert_eq!(received(owner, "SHOP1"), ["list"]);
        wait_for_report(hub, &id, "/counts/waiting", 2);
        succeeds(hub, "dead-letters retry --all --yes", "");
        let last = put(hub, "NEWS%/all", "news", "");
        wait_for_report(hub, &last, "/copies", 3);

        let all = ["SHOP1", "SHOP2", "SHOP3"].map(|shop| received(owner, shop).join(" "));
        assert_eq!(all, ["news", "list news", "list news"]);
        let summary = replies(hub, 1).remove(0);
        assert_eq!(
            [&summary["copies"], &summary["counts"]["delivered"], &summary["missing"]],
            [&json!(3), &json!(3), &json!([])]
        );
    });
}

#[test]
fn two_letters_of_one_shop_are_one_copy_when_both_are_retried() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 2);
        let id = put_version(hub, "/all", "list", &format!("{CURRENT} {SUMMARY}"), 2);
        assert_eq!(received(owner, "SHOP2"), ["list"]);
        reject_next(owner, "SHOP1");
        assert_eq!(replies(hub, 1)[0]["message_id"], id);
        wait_for_report(hub, &id, "/counts/dead_lettered", 1);
        succeeds(hub, "deliveries resend SHOP1", "again");
        reject_next(owner, "SHOP1");
        wait::until("the letters", TIMEOUT, || (hub.depth("DEV.DEAD.LETTER.QUEUE") == 2).then_some(()));
        succeeds(hub, "dead-letters retry --all --yes", "");
        let last = put(hub, "NEWS%SHOP1", "news", SUMMARY);
        wait_for_report(hub, &last, "/copies", 1);

        assert_eq!(received(owner, "SHOP1"), ["list", "news"]);
        assert_eq!(replies(hub, 1)[0]["message_id"], last, "the list has no second summary");
        assert_eq!(report(hub, &id)["copies"], 2);
    });
}

#[test]
fn rollback_at_a_peer_returns_the_shops_that_have_brought_the_bad_list() {
    let peers = Peers::start(GATEWAY);
    let [old, new] = &peers.gateways;
    add_shops(old, 2);
    succeeds(new, "devices add SHOP8 SHOP9", "");
    let [good, bad] = ["good", "bad"].map(|text| {
        let ids = [new, old].map(|gateway| put_at_peer(gateway, text, 2));
        assert_eq!(received(old, "SHOP1"), [text]);
        ids
    });
    for shop in ["SHOP1", "SHOP2"] {
        peers.move_device(0, &format!("{shop} --to GATE2")).assert_success();
    }
    assert_eq!(new.problems(), "");

    succeeds(old, &format!("deliveries rollback {} --yes", bad[1]), "2 devices have taken it to a peer");
    succeeds(new, &format!("deliveries rollback {} --yes", bad[0]), "to 4 devices");
    for shop in ["SHOP1", "SHOP2"] {
        assert_eq!(received(new, shop), ["good"]);
        succeeds(new, &format!("devices show {shop}"), &format!("has {}", good[0]));
    }
}

#[test]
fn rollback_returns_a_shop_that_has_never_answered_for_the_bad_list() {
    for limit in ["deliveries_max = 1\n", "in_doubt_seconds_max = 2\n"] {
        with_and_without_member(limit, |hub, owner| {
            add_shops(hub, 2);
            put_version(hub, "/all", "good", CURRENT, 2);
            assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop)), [["good"], ["good"]]);
            let bad = put_version(hub, "/all", "bad", CURRENT, 2);
            let fetch = || http::call(owner, "GET /v1/devices/SHOP1/messages/next?wait=0", &[], "");
            assert_eq!(fetch().body, "bad");
            if limit.starts_with("deliveries") {
                wait::until("the delivery limit", TIMEOUT, || (fetch().status != 200).then_some(()));
            }
            wait_for_report(hub, &bad, "/counts/waiting", 1);
            wait::until("the letter", TIMEOUT, || (hub.depth("DEV.DEAD.LETTER.QUEUE") == 1).then_some(()));

            succeeds(hub, &format!("deliveries rollback {bad} --yes"), "to 1 device");
            assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop).concat()), ["good", ""]);
        });
    }
}

#[test]
fn list_that_is_put_while_a_member_is_added_can_be_rolled_back_there() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    let [hub, member] = [&shards[0], &shards[1]];
    add_shops(hub, 2);
    let good = put_version(hub, "/all", "good", CURRENT, 2);
    assert_eq!(received(hub, "SHOP1"), ["good"]);
    shards.members(&format!("add {} --address {} --no-wait", name(1), shards.address(1))).assert_success();
    let bad = put_version(hub, "/all", "bad", CURRENT, 2);
    shards.members("drain GATE1").assert_success();
    assert_eq!(received(member, "SHOP1"), ["bad"]);

    succeeds(hub, &format!("deliveries rollback {bad} --yes"), &good);
    assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(member, shop)), [["good"], ["good"]]);
}

#[test]
fn rollback_returns_the_shops_whose_slots_were_moving_during_both_puts() {
    let mut shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    shards.add(1);
    let shops = add_shops(&shards[0], 24);
    // The hub starts no step once it knows that the member is down.
    shards.gateways[1].freeze();
    shards.members("drain GATE1 --no-wait").assert_success();
    let [_, bad] = ["good", "bad"].map(|text| put(&shards[0], "PRICES%/all", text, RETAIN));
    wait::until("the routing", TIMEOUT, || (shards[0].depth("GATE1") == 0).then_some(()));
    shards.gateways[1].resume();
    wait::until("the end of the drain", TIMEOUT, || shards.is_settled().then_some(()));
    let [hub, member] = [&shards[0], &shards[1]];
    wait_for_report(hub, &bad, "/counts/waiting", 24);
    for shop in &shops {
        assert_eq!(received(member, shop), ["bad"]);
    }

    succeeds(hub, &format!("deliveries rollback {bad} --yes"), "to 24 devices");
    for shop in &shops {
        assert_eq!(received(member, shop), ["good"], "{shop}");
    }
    assert_eq!(hub.problems(), "");
}

#[test]
fn rollback_stands_when_the_bad_list_comes_again_for_the_moving_slots() {
    let mut shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    shards.add(1);
    let shops = add_shops(&shards[0], 24);
    shards.gateways[1].freeze();
    shards.members("drain GATE1 --no-wait").assert_success();
    let [good, bad] = ["good", "bad"].map(|text| put(&shards[0], "PRICES%/all", text, RETAIN));
    shards[0].wait_until_transferred();
    put(&shards[0], "SYSTEM.MQE.ROLLBACK", &bad, "--reply-to DEV.QUEUE.1");
    shards[0].wait_until_transferred();
    shards.gateways[1].resume();
    wait::until("the end of the drain", TIMEOUT, || shards.is_settled().then_some(()));
    let [hub, member] = [&shards[0], &shards[1]];
    replies(hub, 1);

    succeeds(member, "deliveries list --current", &good);
    for shop in &shops {
        assert_eq!(received(member, shop), ["good"], "{shop}");
    }
}

#[test]
fn shop_that_has_rejected_the_bad_list_gets_the_good_one_after_a_move() {
    for group in ["/all", "/north"] {
        let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
        let [hub, member] = [&shards[0], &shards[1]];
        shards.add(1);
        let shops = add_shops(hub, 24);
        succeeds(hub, &format!("groups add north {}", shops.join(" ")), "");
        let shop = shops.iter().find(|shop| shards.owner(shop) == 0).unwrap();
        put_version(hub, "/all", "good", CURRENT, 24);
        let bad = put_version(hub, group, "bad", CURRENT, 24);
        reject_next(hub, shop);
        wait_for_report(hub, &bad, "/counts/dead_lettered", 1);
        shards.members("drain GATE1").assert_success();

        succeeds(hub, &format!("deliveries rollback {bad} --yes"), "");
        assert_eq!(received(member, shop), ["good"], "{group}");
    }
}

#[test]
fn member_that_was_down_applies_a_rollback_in_the_batch_that_has_the_bad_list() {
    for is_by_operator in [true, false] {
        let mut shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
        shards.add(1);
        let shops = add_shops(&shards[0], 24);
        let shop = shops.iter().find(|shop| shards.owner(shop) == 1).unwrap();
        let good = put_version(&shards[0], "/all", "good", CURRENT, 24);
        shards.gateways[1].kill();
        let bad = put(&shards[0], "PRICES%/all", "bad", RETAIN);
        shards[0].wait_until_transferred();
        if is_by_operator {
            succeeds(
                &shards[0],
                &format!("deliveries rollback {bad} --yes"),
                "a member applies it when it is back",
            );
        } else {
            put(&shards[0], "SYSTEM.MQE.ROLLBACK", &bad, "");
        }
        let news = put(&shards[0], "NEWS%/all", "news", "");
        shards.restart(1);
        wait_for_report(&shards[0], &news, "/copies", 24);

        succeeds(&shards[1], "deliveries list --current", &good);
        assert!(!received(&shards[1], shop).contains(&"bad".to_owned()));
    }
}

#[test]
fn rollback_can_share_a_batch_with_its_list() {
    for waves in ["", "--property mqe_waves=pilot,100%"] {
        let gateway = start(&[LISTED]);
        add_shops(&gateway, 2);
        let good = put_version(&gateway, "/all", "good", CURRENT, 2);
        succeeds(&gateway, "sources stop local", "");
        let bad = put(&gateway, "PRICES%/all", "bad", &format!("{RETAIN} {waves}"));
        put(&gateway, "SYSTEM.MQE.ROLLBACK", &bad, "");
        succeeds(&gateway, "sources start local", "");
        gateway.wait_until_transferred();

        succeeds(&gateway, "deliveries list --current", &good);
        assert_eq!(received(&gateway, "SHOP1"), ["good"]);
        assert_eq!(gateway.depth("DEV.DEAD.LETTER.QUEUE"), 0);
    }
}

#[test]
fn rollout_can_be_rolled_back_before_its_first_wave() {
    with_and_without_member("", |hub, _| {
        add_shops(hub, 2);
        let good = put_version(hub, "/all", "good", CURRENT, 2);
        let later = "--property mqe_not_before=$(($(date +%s) + 3600))000";
        let bad = put(hub, "PRICES%/all", "bad", &format!("{RETAIN} --property mqe_waves=100% {later}"));
        hub.wait_until_transferred();
        put(hub, "SYSTEM.MQE.ROLLBACK", &bad, "--reply-to DEV.QUEUE.1");

        assert_eq!(replies(hub, 1)[0]["is_cancelled"], true);
        succeeds(hub, "deliveries list --current", &good);
    });
}
