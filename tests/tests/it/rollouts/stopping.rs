//! A version does not spread on too little evidence, and its correction is not refused.

use super::rollback::reject_next;
use super::versions::{CURRENT, WAVES, put_version, received};
use super::*;
use crate::inputs::assert_shell;

/// Runs a test at a single gateway, and at a hub whose devices are all at a member.
pub(super) fn with_and_without_member(config: &str, test: impl Fn(&Service, &Service)) {
    let gateway = start(&[LISTED, config]);
    test(&gateway, &gateway);

    let config = [LISTED, config].concat();
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: &config, ..Layout::default() });
    shards.add(1);
    shards.members("drain GATE1").assert_success();
    test(&shards[0], &shards[1]);
}

/// Adds SHOP1 to SHOP6, of which the first four are pilots, and starts a rollout.
fn start_rollout(hub: &Service, options: &str) -> String {
    add_shops(hub, 6);
    succeeds(hub, "groups add pilot SHOP3 SHOP4", "");
    let id = put(
        hub,
        "PRICES%/all",
        "list",
        &format!("{RETAIN} {RESULT} --property mqe_waves=pilot,100% {options}"),
    );
    wait_for_report(hub, &id, "/copies", 4);
    id
}

fn answer(owner: &Service, shop: &str, id: &str, result: &str) {
    http::call(owner, &format!("GET /v1/devices/{shop}/messages/next?wait=30"), &[], "");
    assert_eq!(http::receive(owner, shop), "list");
    assert_eq!(report_result(owner, shop, id, result), 204);
}

/// Returns the state of a rollout and the number of released waves.
fn progress(hub: &Service, id: &str) -> Value {
    let rollout = report(hub, id)["rollout"].take();
    json!([rollout["state"], rollout["released"]])
}

#[test]
fn failures_stand_during_a_retry_until_their_devices_succeed() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    let [hub, member] = [&shards[0], &shards[1]];
    let id = start_rollout(hub, "--property mqe_wave_failures=25 --property mqe_wave_success=25");
    http::receive(hub, "SHOP1");
    answer_waiting(hub, |_| hub, &id, "failed: line 7");
    hub.wait_until_problem("in wave 1 failed");
    assert_eq!(report_result(hub, "SHOP1", &id, "applied"), 204);
    succeeds(hub, &format!("deliveries retry {id}"), "again");
    wait_for_report(hub, &id, "/waves/0/retrying", 3);

    shards.add(1);
    shards.members("drain GATE1").assert_success();
    answer(member, "SHOP2", &id, "applied");
    hub.wait_until_problem("2 of the 4 devices in wave 1 failed");
    assert_eq!(progress(hub, &id), json!(["paused", 1]));
    answer(member, "SHOP3", &id, "applied");
    wait_for_report(hub, &id, "/rollout/released", 2);
}

#[test]
fn failures_stop_the_waiting_copies_until_the_rollout_is_resumed() {
    with_and_without_member("", |hub, owner| {
        succeeds(hub, "devices add SHOP9 && gw groups add pilot SHOP9", "");
        put_version(hub, "/all", "good", CURRENT, 1);
        add_shops(hub, 3);
        let id = put_version(hub, "/all", "list", &format!("{WAVES} {RESULT}"), 3);
        answer(owner, "SHOP1", &id, "failed");
        hub.wait_until_problem("in wave 1 failed");
        wait_for_report(hub, &id, "/counts/cancelled", 2);
        assert_eq!(received(owner, "SHOP9"), ["good"]);

        succeeds(hub, &format!("deliveries resume {id}"), "");
        wait_for_report(hub, &id, "/counts/waiting", 3);
        assert_eq!(report(hub, &id)["copies"], 4);
        for shop in ["SHOP2", "SHOP3", "SHOP9"] {
            assert_eq!(received(owner, shop), ["list"]);
        }
    });
}

#[test]
fn correction_withdraws_the_copies_of_a_paused_rollout() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 3);
        let bad = put_version(hub, "/all", "bad", &format!("{CURRENT} --property mqe_waves=100%"), 3);
        succeeds(hub, &format!("deliveries pause {bad}"), "");
        put_version(hub, "/all", "correction", WAVES, 2);
        wait_for_report(hub, &bad, "/counts/waiting", 0);
        assert_eq!(received(owner, "SHOP3"), [""; 0]);
    });
}

#[test]
fn failures_after_completion_make_the_previous_version_current() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 6);
        let good = put_version(hub, "/all", "good", CURRENT, 6);
        let options = format!("{WAVES} {RESULT} --reply-to DEV.QUEUE.1 --property mqe_wave_success=25");
        let id = put_version(hub, "/all", "list", &options, 2);
        answer(owner, "SHOP1", &id, "applied");
        wait_for_report(hub, &id, "/copies", 6);
        answer(owner, "SHOP3", &id, "applied");
        wait_for_report(hub, &id, "/is_current", true);
        assert_eq!(report(hub, &good)["is_current"], Value::Null);

        answer(owner, "SHOP4", &id, "failed");
        let pause = replies(hub, 1).remove(0);
        assert_eq!([&pause["results"]["applied"], &pause["copies"]], [2, 6]);
        hub.wait_until_problem("1 of the 4 devices in wave 2 failed");
        wait_for_report(hub, &good, "/is_current", true);
        succeeds(hub, "devices add NEW1", "");
        let shops = ["SHOP1", "SHOP4", "SHOP5", "NEW1"];
        assert_eq!(shops.map(|shop| received(owner, shop).concat()), ["", "", "good", "good"]);

        succeeds(hub, &format!("deliveries resume {id}"), "");
        wait_for_report(hub, &id, "/is_current", true);
        wait_for_report(hub, &id, "/copies", 7);
        assert_eq!(shops.map(|shop| received(owner, shop).concat()), ["", "", "list", "list"]);
        hub.wait_until_problem("has failed at, or will not reach, 1 device (SHOP4)");
        assert_eq!(report_result(owner, "SHOP4", &id, "applied"), 204);
        assert_eq!(hub.problems(), "");
    });
}

#[test]
fn version_that_is_current_again_is_judged_again() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 4);
        let options = format!("{CURRENT} {RESULT} --property mqe_waves=100% --property mqe_wave_success=25");
        let [older, newer] = [(); 2].map(|()| {
            let id = put_version(hub, "/all", "list", &options, 4);
            answer(owner, "SHOP1", &id, "applied");
            wait_for_report(hub, &id, "/is_current", true);
            id
        });
        answer(owner, "SHOP2", &newer, "failed");
        wait_for_report(hub, &older, "/is_current", true);
        wait_for_report(hub, &newer, "/counts/waiting", 0);
        answer(owner, "SHOP3", &older, "failed");
        wait_for_state(hub, &older, "paused");
        wait_for_value(hub, &older, "", |report| report["is_current"].is_null());
        assert_eq!(received(owner, "SHOP4"), [""; 0]);
    });
}

#[test]
fn device_whose_retry_is_purged_counts_once() {
    let gateway = start(&[LISTED]);
    let id = start_rollout(&gateway, "--property mqe_wave_failures=25");
    for shop in ["SHOP1", "SHOP2"] {
        answer(&gateway, shop, &id, "failed: line 7");
    }
    gateway.wait_until_problem("in wave 1 failed");
    succeeds(&gateway, &format!("deliveries retry {id}"), "");
    wait_for_report(&gateway, &id, "/waves/0/retrying", 2);
    succeeds(&gateway, "devices purge SHOP1 --yes && gw devices purge SHOP2 --yes", "");
    wait_for_report(&gateway, &id, "/waves/0/failed", 2);
    assert_eq!(report(&gateway, &id)["waves"][0]["copies"], 4);
}

#[test]
fn wave_needs_its_minimum_of_successes() {
    with_and_without_member("", |hub, owner| {
        let id = start_rollout(hub, "--property mqe_wave_success=25 --property mqe_wave_minimum=75%");
        for shop in ["SHOP1", "SHOP2"] {
            answer(owner, shop, &id, "applied");
        }
        succeeds(hub, "devices purge SHOP3 --yes && gw devices purge SHOP4 --yes", "");
        hub.wait_until_problem("only 2 of the 4 devices in wave 1 had succeeded");
        assert_eq!(progress(hub, &id), json!(["paused", 1]));
    });
}

#[test]
fn configured_minimum_applies_unless_the_message_has_its_own() {
    for (options, expected) in
        [("", json!(["paused", 1])), ("--property mqe_wave_minimum=1", json!(["running", 2]))]
    {
        let gateway = start(&[LISTED, "wave_minimum = '50%'\n"]);
        let id = start_rollout(&gateway, options);
        answer(&gateway, "SHOP1", &id, "applied");
        succeeds(
            &gateway,
            "devices purge SHOP2 --yes && gw devices purge SHOP3 --yes && gw devices purge SHOP4 --yes",
            "",
        );
        wait::until("the verdict", TIMEOUT, || (progress(&gateway, &id) == expected).then_some(()));
    }
}

#[test]
fn correction_takes_the_place_of_its_predecessors_in_the_limits() {
    with_and_without_member("total_bytes_max = 250000\n", |hub, owner| {
        add_shops(hub, 2);
        std::fs::write(hub.folder().join("long"), [b'x'; 100_000]).unwrap();
        let send = |key: &str| {
            format!(
                "send /pilot PRICES --file long --property mqe_replace={key} --property mqe_retain=true --property mqe_waves=100%"
            )
        };
        for (current, key) in [(1.0, "a"), (2.0, "b"), (2.0, "a")] {
            succeeds(hub, &send(key), "");
            for shop in ["SHOP1", "SHOP2"] {
                pull(owner, shop, 1);
            }
            wait::until("the end of the rollout", TIMEOUT, || {
                (hub.metric("mqe_messages_current") == current && hub.metric("mqe_rollouts") == 0.0)
                    .then_some(())
            });
        }
        for key in ["a", "b"] {
            succeeds(hub, &format!("{} --delay 1d", send(key)), "");
        }
        fails(hub, &send("c"), "cancel one first");
    });
}

#[test]
fn unfinished_rollout_can_be_corrected_at_their_limit() {
    let gateway = start(&[LISTED]);
    add_shops(&gateway, 3);
    let send = |key: &str| {
        format!("send /all PRICES list --property mqe_replace={key} --property mqe_waves=pilot,100%")
    };
    assert_shell(
        &gateway,
        &format!("for key in $(seq 100); do gw {} || exit 1; done", send("$key")),
        true,
        "",
    );
    fails(&gateway, &send("101"), "cancel one first");
    for key in ["7", "8"] {
        succeeds(&gateway, &format!("{} --delay 1d", send(key)), "");
    }
}

#[test]
fn summary_of_a_rollout_that_ends_early_lists_the_unreleased_shops() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 4);
        for state in ["replaced", "cancelled"] {
            let id = put_version(hub, "/all", "list", &format!("{WAVES} {SUMMARY}"), 2);
            assert_eq!(received(owner, "SHOP1"), ["list"]);
            if state == "replaced" {
                put_version(hub, "/all", "next", CURRENT, 4);
            } else {
                succeeds(hub, &format!("deliveries cancel {id} --yes"), "");
            }
            let missing = ["SHOP2", "SHOP3", "SHOP4"].map(|name| json!({ "name": name, "state": state }));
            let summary = replies(hub, 1).remove(0);
            assert_eq!([&summary["copies"], &summary["missing"]], [&json!(4), &json!(missing)]);
        }
    });
}

#[test]
fn frequent_lists_pass_a_wave_with_a_closed_pilot() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 3);
        let options = format!("{WAVES} --property mqe_wave_timeout=8");
        let mut replaced = Vec::new();
        wait::until("a list for the other shop", TIMEOUT, || {
            let got = received(owner, "SHOP3");
            replaced.push(put_version(hub, "/all", "list", &options, 2));
            assert_eq!(received(owner, "SHOP1"), ["list"]);
            let next = SystemTime::now() + Duration::from_millis(1_500);
            wait::until("the next list's time", TIMEOUT, || (SystemTime::now() > next).then_some(()));
            (!got.is_empty()).then_some(())
        });
        assert!(replaced.len() > 1);
    });
}

#[test]
fn failures_halt_a_rollout_while_a_member_is_down_and_the_halt_ends_if_they_prove_few() {
    for is_bad in [true, false] {
        let mut shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
        shards.add(1);
        let tills = add_tills(&shards[0]);
        let at_hub = Vec::from_iter(tills.iter().filter(|till| shards.owner(till) == 0));
        let failed = if is_bad { 3 } else { 2 };
        let options = format!("{CURRENT} {RESULT} --property mqe_waves=100% --property mqe_wave_failures=25");
        let id = put_version(&shards[0], "/all", "list", &options, 8);
        for till in &at_hub[..failed] {
            assert_eq!(received(&shards[0], till), ["list"]);
        }
        shards.gateways[1].kill();
        for till in &at_hub[..failed] {
            assert_eq!(report_result(&shards[0], till, &id, "failed"), 204);
        }
        shards[0].wait_until_problem("in wave 1 failed");
        let last = at_hub.last().unwrap();
        wait::until("the withdrawal", TIMEOUT, || (shards[0].device(last)?["waiting"] == 0).then_some(()));

        shards.restart(1);
        if is_bad {
            shards[0].wait_until_problem("3 of the 8 devices in wave 1 failed");
            wait_for_report(&shards[0], &id, "/counts/cancelled", 5);
        } else {
            wait_for_report(&shards[0], &id, "/rollout/state", "running");
            wait_for_report(&shards[0], &id, "/counts/waiting", 6);
        }
    }
}

#[test]
fn copy_in_doubt_is_withheld_from_a_new_session_until_the_rollout_is_resumed() {
    let gateway = start(&[LISTED]);
    let id = start_rollout(&gateway, "");
    Client::connect_and_subscribe(&gateway, "SHOP2", QoS::AtLeastOnce).expect_message("list");
    answer(&gateway, "SHOP1", &id, "failed");
    wait_for_report(&gateway, &id, "/counts/cancelled", 2);
    put(&gateway, "NEWS%SHOP2", "news", "");
    let mut client = Client::connect_and_subscribe(&gateway, "SHOP2", QoS::AtLeastOnce);
    let news = client.expect_message("news");
    client.send(Packet::PubAck(mqtt::PubAck::new(news.pkid, None)));

    succeeds(&gateway, &format!("deliveries resume {id}"), "");
    client.expect_message("list");
    wait_for_report(&gateway, &id, "/copies", 6);
}

/// Starts a rollout to eight shops that tolerates two failures. Returns its MsgId, and the four shops each of the hub and the member.
fn start_sharded_rollout(shards: &Shards) -> (String, [Vec<String>; 2]) {
    shards.add(1);
    let all = add_shops(&shards[0], 24);
    let shops = [0, 1]
        .map(|owner| Vec::from_iter(all.iter().filter(|shop| shards.owner(shop) == owner).take(4).cloned()));
    succeeds(&shards[0], &format!("groups add north {}", shops.concat().join(" ")), "");
    let options = format!("{CURRENT} {RESULT} --property mqe_waves=100% --property mqe_wave_failures=25");
    (put_version(&shards[0], "/north", "list", &options, 8), shops)
}

#[test]
fn pause_during_a_halt_on_incomplete_counts_outlasts_that_halt() {
    let mut shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    let (id, [at_hub, _]) = start_sharded_rollout(&shards);
    shards.gateways[1].kill();
    shards[0].kill();
    shards[0].restart();
    // After its restart, the hub knows only its own counts.
    at_hub[..2].iter().for_each(|shop| answer(&shards[0], shop, &id, "failed"));
    shards[0].wait_until_problem("in wave 1 failed");
    put(&shards[0], "SYSTEM.MQE.PAUSE", &id, "");

    shards.restart(1);
    wait_for_report(&shards[0], &id, "/counts/waiting", 6);
    assert_eq!(progress(&shards[0], &id), json!(["paused", 1]));
}

#[test]
fn failures_at_a_member_still_count_while_it_is_down() {
    let mut shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    let (id, [at_hub, at_member]) = start_sharded_rollout(&shards);
    at_member[..2].iter().for_each(|shop| answer(&shards[1], shop, &id, "failed"));
    // Another rollout completes only once the hub has had a later status.
    succeeds(&shards[0], &format!("groups add south {}", at_hub[3]), "");
    let news = put(&shards[0], "NEWS%/south", "news", "--property mqe_waves=100%");
    wait_for_report(&shards[0], &news, "/copies", 1);
    assert_eq!(received(&shards[0], &at_hub[3]), ["list", "news"]);
    wait_for_report(&shards[0], &news, "/rollout/state", "completed");
    shards.gateways[1].kill();
    shards[0].wait_until_logged("lost contact with a member");
    answer(&shards[0], &at_hub[0], &id, "failed");
    shards[0].wait_until_problem("3 of the 8 devices in wave 1 failed");
}

#[test]
fn pilot_that_has_rejected_its_copy_gets_another_with_the_next_wave_after_a_resend() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 3);
        let options = format!("{WAVES} --property mqe_wave_failures=60 --property mqe_wave_success=50");
        let id = put_version(hub, "/all", "list", &options, 2);
        reject_next(owner, "SHOP1");
        wait_for_report(hub, &id, "/counts/dead_lettered", 1);
        succeeds(hub, "deliveries resend SHOP1", "");
        assert_eq!(received(owner, "SHOP2"), ["list"]);
        wait_for_report(hub, &id, "/counts/waiting", 2);
        assert_eq!(["SHOP1", "SHOP3"].map(|shop| received(owner, shop)), [["list"], ["list"]]);
    });
}
