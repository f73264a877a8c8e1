//! A halt or cancellation stops the copies that have moved to a peer, and their failures there halt the rollout.

use integration_tests::peers::{add_peer, move_device};
use mq_wire::{Mqmd, MsgId};

use super::missed::wait_for_list;
use super::peer_waves::start_with_pilot;
use super::peers::{
    SHORT_RETENTION, answer, has_ended, move_shop, outlast_records, start_peers, start_peers_with,
    start_rollout,
};
use super::replaced::{ONE_WAVE, end, wait_for_clean_status};
use super::versions::{put_at_peer, put_with_options_at_peer, received};
use super::*;
use crate::requests::{self, with_folders};

#[track_caller]
pub(super) fn wait_until_suspended(peer: &Service, id: &str) {
    peer.wait_until_problem(&format!("for message {id}, whose rollout is halted at GATE1"));
}

#[track_caller]
pub(super) fn wait_until_cancelled(peer: &Service, id: &str, copies: u64) {
    wait_for_report(peer, id, "/counts/cancelled", copies);
}

#[test]
fn halt_keeps_a_moved_copy_from_every_protocol_until_the_resume() {
    for options in [RETAIN, KEY, ""] {
        let mut peers = start_peers();
        succeeds(&peers.gateways[0], "devices add SHOP4", "");
        let options = format!("{ONE_WAVE} {RESULT} {options}");
        let id = put_with_options_at_peer(&peers.gateways[0], "PRICES", "list", &options, 4);
        move_shop(&peers, "SHOP2 SHOP3 SHOP4");
        let [old, new] = &mut peers.gateways;
        answer(old, "SHOP1", &id, "failed");
        wait_until_suspended(new, &id);
        old.kill();
        new.kill();
        new.restart();

        // Other messages pass it.
        put_with_options_at_peer(new, "NEWS", "news", "", 4);
        assert_eq!(received(new, "SHOP2"), ["news"]);
        assert_eq!(pull(new, "SHOP3", 1), ["news"]);
        let mut client = Client::connect_and_subscribe(new, "SHOP4", QoS::AtLeastOnce);
        client.expect_message("news");
        assert_eq!(report(new, &id)["counts"]["waiting"], 3);

        old.restart();
        succeeds(old, &format!("deliveries resume {id}"), "");
        client.expect_message("list");
        assert_eq!(wait_for_list(new, "SHOP2"), ["list"]);
        assert_eq!(pull(new, "SHOP3", 1), ["list"]);
        assert_eq!(new.problems(), "");
    }
}

#[test]
fn cancellation_or_rollback_withdraws_a_moved_copy() {
    let waves = format!("{ONE_WAVE} {RESULT}");
    for (options, command) in [(RETAIN, "rollback"), (RETAIN, "cancel"), (KEY, "cancel"), (&waves, "cancel")]
    {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        let id = put_with_options_at_peer(old, "PRICES", "list", options, 3);
        move_shop(&peers, "SHOP2");
        end(old, command, &id);
        wait_until_cancelled(new, &id, 1);
        assert_eq!(received(new, "SHOP2"), [""; 0]);
    }
}

#[test]
fn correction_withdraws_the_moved_copies_of_a_halted_list() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let id = start_rollout(old, "bad");
    move_shop(&peers, "SHOP2");
    answer(old, "SHOP1", &id, "failed");
    wait_until_suspended(new, &id);
    put_at_peer(old, "good", 2);
    wait_until_cancelled(new, &id, 1);
    wait_for_clean_status(new);
}

#[test]
fn failures_at_the_peer_halt_the_rollout_once() {
    for (options, is_taken_before_move) in [(RETAIN, false), (RETAIN, true), ("", false), ("", true)] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        let options = format!("{ONE_WAVE} {RESULT} {options}");
        let id = put_with_options_at_peer(old, "PRICES", "list", &options, 3);
        if is_taken_before_move {
            assert_eq!(received(old, "SHOP1"), ["list"]);
        }
        move_shop(&peers, "SHOP1 SHOP2");
        if !is_taken_before_move {
            assert_eq!(received(new, "SHOP1"), ["list"]);
        }
        assert_eq!(report_result(new, "SHOP1", &id, "failed"), 204);

        old.wait_until_problem("1 of the 3 devices in wave 1 failed");
        wait_until_suspended(new, &id);
        assert_eq!([received(new, "SHOP2").concat(), received(old, "SHOP3").concat()], ["", ""]);
        succeeds(old, &format!("deliveries show {id}"), "1 of 2 from or at a peer failed");

        succeeds(old, &format!("deliveries resume {id}"), "");
        answer(new, "SHOP2", &id, "applied");
        answer(old, "SHOP3", &id, "applied");
        wait_for_report(old, &id, "/rollout/state", "completed");
    }
}

#[test]
fn accepted_failure_does_not_halt_the_rollout_again_when_its_shop_moves() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let id = start_with_pilot(old, "SHOP1", &format!("{RETAIN} {RESULT}"));
    answer(old, "SHOP1", &id, "failed");
    old.wait_until_problem("in wave 1 failed");
    succeeds(old, &format!("deliveries resume {id}"), "");
    wait_for_report(old, &id, "/counts/waiting", 2);
    move_shop(&peers, "SHOP1 SHOP2");
    wait_for_report(old, &id, "/waves/1/brought", 2);
    assert_eq!(report(old, &id)["waves"][1]["brought_failed"], 0);
    assert_eq!(received(new, "SHOP2"), ["list"]);
}

#[test]
fn stop_reaches_a_peer_that_was_down_and_outlasts_the_records() {
    let mut peers = start_peers_with(SHORT_RETENTION);
    let id =
        put_with_options_at_peer(&peers.gateways[0], "PRICES", "list", &format!("{RETAIN} {ONE_WAVE}"), 3);
    move_shop(&peers, "SHOP2");
    let [old, new] = &mut peers.gateways;
    assert_eq!(["SHOP1", "SHOP3"].map(|shop| received(old, shop)), [["list"], ["list"]]);
    wait_for_report(old, &id, "/is_current", true);
    outlast_records(old);
    new.kill();
    end(old, "cancel", &id);
    outlast_records(old);
    old.kill();
    old.restart();
    old.wait_until_problem(&format!("{id} is stopped here, but GATE2 may still deliver"));

    new.restart();
    wait_until_cancelled(new, &id, 1);
    wait_for_clean_status(old);
    wait::until("the end of the record", TIMEOUT, || has_ended(old, &id).then_some(()));
}

#[test]
fn halt_follows_a_copy_through_a_second_move() {
    let peers = start_peers();
    let third = add_peer(&peers.gateways[1], GATEWAY, "GATE3");
    let [old, new] = &peers.gateways;
    let id = start_rollout(old, "list");
    move_shop(&peers, "SHOP2 SHOP3");
    move_device(new, "SHOP2 --to GATE3").assert_success();
    answer(old, "SHOP1", &id, "failed");
    wait_until_suspended(&third, &id);
    move_device(new, "SHOP3 --to GATE3").assert_success();
    assert_eq!(["SHOP2", "SHOP3"].map(|shop| received(&third, shop).concat()), ["", ""]);

    succeeds(old, &format!("deliveries resume {id}"), "");
    assert_eq!(wait_for_list(&third, "SHOP2"), ["list"]);
    end(old, "cancel", &id);
    wait_until_cancelled(&third, &id, 1);
}

#[test]
fn shop_that_returns_with_a_suspended_copy_gets_it_once() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let id = start_rollout(old, "list");
    move_shop(&peers, "SHOP2");
    answer(old, "SHOP1", &id, "failed");
    wait_until_suspended(new, &id);
    peers.move_device(1, "SHOP2 --to GATE1").assert_success();
    assert_eq!(received(old, "SHOP2"), [""; 0]);
    wait_for_clean_status(new);
    succeeds(old, &format!("deliveries resume {id}"), "");
    assert_eq!(wait_for_list(old, "SHOP2"), ["list"]);
}

#[test]
fn peer_that_has_released_the_same_data_to_all_still_delivers_the_copy() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let id = start_rollout(old, "list");
    start_with_pilot(new, "SHOP9", RETAIN);
    move_shop(&peers, "SHOP2 SHOP3");
    answer(old, "SHOP1", &id, "failed");
    wait_until_suspended(new, &id);
    assert_eq!(received(new, "SHOP2"), [""; 0]);

    assert_eq!(received(new, "SHOP9"), ["list"]);
    assert_eq!(wait_for_list(new, "SHOP2"), ["list"]);
    end(old, "cancel", &id);
    wait_for_clean_status(new);
    assert_eq!(received(new, "SHOP3"), ["list"]);
}

#[test]
fn shop_is_named_if_its_cancelled_copy_had_replaced_the_current_list() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let good = put_at_peer(old, "good", 3);
    let bad = start_rollout(old, "bad");
    move_shop(&peers, "SHOP2 SHOP3");
    answer(new, "SHOP3", &bad, "applied");
    end(old, "cancel", &bad);
    new.wait_until_problem(&format!("{good} has not reached 1 device (SHOP2)"));
}

#[test]
fn rollback_returns_or_names_the_shops_that_have_the_list_at_a_peer() {
    for has_own_list in [false, true] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        if has_own_list {
            put_at_peer(new, "good", 1);
        }
        let bad = put_at_peer(old, "bad", 3);
        assert_eq!(received(old, "SHOP1"), ["bad"]);
        move_shop(&peers, "SHOP1 SHOP2");
        assert_eq!(received(new, "SHOP2"), ["bad"]);
        end(old, "rollback", &bad);

        if has_own_list {
            assert_eq!(["SHOP1", "SHOP2"].map(|shop| wait_for_list(new, shop)), [["good"], ["good"]]);
        } else {
            new.wait_until_problem("has no earlier version for 2 devices (SHOP1, SHOP2)");
            put_at_peer(new, "good", 3);
            assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(new, shop)), [["good"], ["good"]]);
        }
        wait_for_clean_status(new);
    }
}

#[test]
fn stranded_shop_is_named_wherever_it_goes() {
    let peers = start_peers();
    let third = add_peer(&peers.gateways[1], GATEWAY, "GATE3");
    let [old, new] = &peers.gateways;
    let bad = put_at_peer(old, "bad", 3);
    assert_eq!(received(old, "SHOP1"), ["bad"]);
    end(old, "rollback", &bad);
    move_shop(&peers, "SHOP1");
    new.wait_until_problem("has no earlier version for 1 device (SHOP1)");
    move_device(new, "SHOP1 --to GATE3").assert_success();
    third.wait_until_problem("has no earlier version for 1 device (SHOP1)");
    wait_for_clean_status(new);
}

#[test]
fn shop_is_named_at_the_peer_if_its_failed_list_is_cancelled() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let id = start_rollout(old, "bad");
    move_shop(&peers, "SHOP1");
    answer(new, "SHOP1", &id, "failed");
    end(old, "cancel", &id);
    new.wait_until_problem(&format!("{id} has ended, but stays at 1 device (SHOP1)"));
    end(new, "rollback", &id);
    new.wait_until_problem("has no earlier version for 1 device (SHOP1)");
}

#[suite::postgres]
#[test]
fn halt_outlasts_a_takeover_at_the_peer() {
    let cluster = Cluster::start(0);
    let [old, first, second] = [(); 3].map(|()| Service::prepare(GATEWAY).with_protocols());
    let secret = old.folder().join("peer.secret");
    std::fs::write(&secret, "0123456789abcdef".repeat(2)).unwrap();
    let section = |name: &str, address: String| {
        format!(
            "[[peer]]\nname = '{name}'\naddress = '{address}'\naddress_for_devices = 'localhost:1'\nsecret_file = '{}'\n",
            secret.display()
        )
    };
    let to_pair = section("GATE1", format!("{},{}", first.devices(), second.devices()));
    let to_old = section("GATE2", old.devices().to_string());
    let mut old =
        old.with_names("QM1", "GATE2").with_config(&format!("[gateway]\nname = 'GATE2'\n{to_pair}"));
    old.restart();
    let node = |(service, name)| Node::new(service, &cluster, name, &to_old);
    let mut nodes = Nodes::start_all([(first, "a"), (second, "b")].map(node));
    let active = nodes.active();

    add_shops(&old, 3);
    let id = start_rollout(&old, "list");
    move_device(&old, "SHOP1 SHOP2 --to GATE1").assert_success();
    answer(&nodes[active], "SHOP1", &id, "failed");
    nodes[active].wait_until_problem("is halted at GATE2");
    old.kill();
    nodes[active].destroy();
    nodes[1 - active].wait_until(Role::Active);
    assert_eq!(received(&nodes[1 - active], "SHOP2"), [""; 0]);

    old.restart();
    succeeds(&old, &format!("deliveries resume {id}"), "");
    assert_eq!(wait_for_list(&nodes[1 - active], "SHOP2"), ["list"]);
}

#[test]
fn cancellation_ends_the_problem_of_a_shop_that_has_left_before_its_wave() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let id = start_with_pilot(old, "SHOP1", KEY);
    move_shop(&peers, "SHOP2");
    new.wait_until_problem(&format!("{id} has not reached 1 device (SHOP2)"));
    end(old, "cancel", &id);
    wait_for_clean_status(new);
}

#[test]
fn cancellation_spares_other_puts_with_the_same_msg_id() {
    let mut peers = start_peers();
    let msg_id = MsgId([7; 24]);
    let id = msg_id.to_string();
    let put = |gateway: &Service, text: &str, copies: u64| {
        let (md, data) = with_folders(&["<usr><mqe_replace>list</mqe_replace></usr>"], requests::text(text));
        app(gateway).put_md("PRICES%/all", gateway.names().1, Mqmd { msg_id, ..md }, data).unwrap();
        wait_for_report(gateway, &id, "/copies", copies);
    };
    put(&peers.gateways[0], "first", 3);
    put(&peers.gateways[1], "own", 1);
    move_shop(&peers, "SHOP2");
    end(&peers.gateways[0], "cancel", &id);
    wait_until_cancelled(&peers.gateways[1], &id, 1);

    put(&peers.gateways[0], "second", 5);
    move_shop(&peers, "SHOP3");
    // The start repeats the first notice, and the move shows that the peer has had it.
    peers.gateways[0].kill();
    peers.gateways[0].restart();
    move_shop(&peers, "SHOP1");
    for (shop, text) in [("SHOP3", "second"), ("SHOP9", "own")] {
        assert!(received(&peers.gateways[1], shop).concat().ends_with(text), "{shop}");
    }
}

#[test]
fn peers_summary_lists_only_the_shops_at_which_the_brought_list_has_failed() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let tolerant = format!("{RETAIN} {RESULT} --property mqe_wave_failures=50");
    let first = put_with_options_at_peer(old, "PRICES", "list", &format!("{tolerant} {ONE_WAVE}"), 3);
    let id = start_with_pilot(new, "SHOP9", &format!("{tolerant} {SUMMARY}"));
    answer(old, "SHOP1", &first, "applied");
    move_shop(&peers, "SHOP1 SHOP2 SHOP3");
    answer(new, "SHOP2", &first, "applied");
    answer(new, "SHOP3", &first, "failed: disk full");
    answer(new, "SHOP9", &id, "applied");

    let summary = replies(new, 1).remove(0);
    let failure = json!([{"name": "SHOP3", "state": "replaced", "result": "failed", "text": "disk full"}]);
    assert_eq!([&summary["missing"], &summary["devices_omitted"]], [&failure, &json!(0)]);
    assert_eq!(summary["copies"], 4);
}

#[test]
fn stop_reaches_a_third_gateway_after_the_retention_time() {
    let rollout = format!("{KEY} {ONE_WAVE}");
    for (options, command) in [(RETAIN, "rollback"), (&rollout, "cancel")] {
        let peers = start_peers_with(SHORT_RETENTION);
        let third = add_peer(&peers.gateways[1], GATEWAY, "GATE3");
        let [old, new] = &peers.gateways;
        let id = put_with_options_at_peer(old, "PRICES", "bad", options, 3);
        move_shop(&peers, "SHOP2");
        move_device(new, "SHOP2 --to GATE3").assert_success();
        assert_eq!(["SHOP1", "SHOP3"].map(|shop| received(old, shop)), [["bad"], ["bad"]]);
        outlast_records(new);
        outlast_records(old);
        end(old, command, &id);
        wait_until_cancelled(&third, &id, 1);
    }
}

#[test]
fn peers_agree_again_after_either_is_restored() {
    for restored in [0, 1] {
        let mut peers = start_peers();
        let id = start_rollout(&peers.gateways[0], "list");
        move_shop(&peers, "SHOP1 SHOP2");
        wait_for_report(&peers.gateways[0], &id, "/waves/0/brought", 2);
        succeeds(&peers.gateways[restored], "backup copy", "");
        answer(&peers.gateways[1], "SHOP1", &id, "failed");
        wait_until_suspended(&peers.gateways[1], &id);

        let gateway = &mut peers.gateways[restored];
        gateway.kill();
        std::fs::remove_dir_all(gateway.data()).unwrap();
        succeeds(gateway, "restore copy", "");
        gateway.restart();
        peers.gateways[0].wait_until_problem("in wave 1 failed");
        wait_until_suspended(&peers.gateways[1], &id);
    }
}

#[test]
fn shop_that_returns_with_the_applied_list_counts_once() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let id = start_rollout(old, "list");
    move_shop(&peers, "SHOP1 SHOP2");
    answer(new, "SHOP1", &id, "applied");
    peers.move_device(1, "SHOP1 --to GATE1").assert_success();
    answer(new, "SHOP2", &id, "failed");
    old.wait_until_problem("1 of the 3 devices in wave 1 failed");
}

#[test]
fn shop_is_named_if_a_full_queue_at_the_peer_displaces_its_copy() {
    let peers = start_peers_with("[devices]\nmessages_max = 2\nwhen_full = 'drop-oldest'\n");
    let [old, new] = &peers.gateways;
    let id = start_rollout(old, "list");
    move_shop(&peers, "SHOP2");
    for _ in 0..2 {
        succeeds(new, "send SHOP2 NEWS --empty", "");
    }
    new.wait_until_problem(&format!("{id} has not reached 1 device (SHOP2)"));
}

#[test]
fn list_that_has_ended_at_the_peer_decides_nothing_about_a_later_put_of_its_data() {
    for was_halted in [false, true] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        let first =
            put_with_options_at_peer(new, "PRICES", "again", &format!("{RETAIN} {RESULT} {ONE_WAVE}"), 1);
        answer(new, "SHOP9", &first, if was_halted { "failed" } else { "applied" });
        wait_for_report(new, &first, "/rollout/state", if was_halted { "paused" } else { "completed" });
        put_at_peer(new, "other", 1);
        wait_for_report(new, &first, "/rollout/state", if was_halted { "replaced" } else { "completed" });

        let id = put_at_peer(old, "again", 3);
        move_shop(&peers, "SHOP2 SHOP3");
        assert_eq!(received(new, "SHOP2"), ["again"]);
        end(old, "rollback", &id);
        wait_until_cancelled(new, &id, 1);
        assert_eq!(wait_for_list(new, "SHOP2"), ["other"]);
    }
}

#[test]
fn failures_at_the_peer_stop_a_rollout_that_has_been_replaced() {
    for has_completed in [false, true] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        let id = start_rollout(old, "first");
        move_shop(&peers, "SHOP2 SHOP3");
        if has_completed {
            answer(old, "SHOP1", &id, "applied");
            wait_for_report(old, &id, "/is_current", true);
        }
        let second = put_at_peer(old, "second", 1);
        assert_eq!(received(old, "SHOP1"), ["second"]);
        wait_for_report(old, &second, "/is_current", true);

        answer(new, "SHOP2", &id, "failed");
        wait_until_cancelled(new, &id, 1);
        new.wait_until_problem("stays at 1 device (SHOP2) where it has failed");
    }
}

#[test]
fn peer_names_a_shop_that_has_failed_the_origins_current_list() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let id = put_with_options_at_peer(old, "PRICES", "list", &format!("{RETAIN} {RESULT}"), 3);
    move_shop(&peers, "SHOP2");
    answer(new, "SHOP2", &id, "failed");
    new.wait_until_problem(&format!("{id}, which has come from a peer, has failed at 1 device (SHOP2)"));
    put_with_options_at_peer(new, "PRICES", "next", KEY, 2);
    assert_eq!(received(new, "SHOP2"), ["next"]);
    wait_for_clean_status(new);
}
