//! Failures and halts cross any number of peers, also while some are down, restored or lost.

use integration_tests::peers::{add_peer, connect_peers, move_device, replace_peers_with_sharding};

use super::missed::wait_for_list;
use super::peer_stops::{wait_until_cancelled, wait_until_suspended};
use super::peer_waves::start_with_pilot;
use super::peers::{
    SHORT_RETENTION, answer, move_shop, outlast_records, start_peers, start_peers_with, start_rollout,
};
use super::replaced::{ONE_WAVE, end, wait_for_clean_status};
use super::versions::{put_with_options_at_peer, received};
use super::*;

/// Starts a rollout to five shops that tolerates one failure.
fn start_tolerant_rollout(origin: &Service) -> String {
    succeeds(origin, "devices add SHOP4 SHOP5", "");
    let options = format!("{ONE_WAVE} {RESULT} {RETAIN} --property mqe_wave_failures=34");
    put_with_options_at_peer(origin, "PRICES", "list", &options, 5)
}

#[track_caller]
fn move_to(from: &Service, shops: &str, to: &Service) {
    move_device(from, &format!("{shops} --to {}", to.names().1)).assert_success();
}

#[track_caller]
fn wait_for_failures_at_peers(origin: &Service, id: &str, count: u64) {
    wait_for_report(origin, id, "/waves/0/brought_failed", count);
}

#[test]
fn failure_counts_once_wherever_its_shop_goes_afterwards() {
    // The shop fails at the second gateway of its route.
    for route in [&[0, 0, 1][..], &[0, 1, 2], &[0, 1, 0], &[0, 1, 2, 1, 0, 1]] {
        let peers = start_peers();
        let third = add_peer(&peers.gateways[1], GATEWAY, "GATE3");
        let all = [&peers.gateways[0], &peers.gateways[1], &third];
        let id = start_tolerant_rollout(all[0]);
        move_to(all[0], "SHOP2", all[1]);
        for (index, step) in route.windows(2).enumerate() {
            if step[0] != step[1] {
                move_to(all[step[0]], "SHOP1", all[step[1]]);
            }
            if index == 0 {
                answer(all[step[1]], "SHOP1", &id, "failed");
                wait_for_failures_at_peers(all[0], &id, step[1] as u64);
            }
        }

        answer(all[0], "SHOP3", &id, "applied");
        assert_eq!(report(all[0], &id)["rollout"]["state"], "running", "{route:?}");
        answer(all[1], "SHOP2", &id, "failed");
        all[0].wait_until_problem("2 of the 5 devices in wave 1 failed");
    }
}

#[test]
fn failures_stand_when_their_shops_move_during_a_retry() {
    for is_taken_before_move in [false, true] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        let id = start_tolerant_rollout(old);
        answer(old, "SHOP1", &id, "failed");
        succeeds(old, &format!("deliveries retry {id}"), "1 device");
        wait_for_report(old, &id, "/waves/0/retrying", 1);
        if is_taken_before_move {
            assert_eq!(received(old, "SHOP1"), ["list"]);
        }
        move_to(old, "SHOP1 SHOP2", new);
        wait_for_failures_at_peers(old, &id, 1);

        received(new, "SHOP1");
        assert_eq!(report_result(new, "SHOP1", &id, "failed"), 204);
        answer(new, "SHOP2", &id, "failed");
        old.wait_until_problem("2 of the 5 devices in wave 1 failed");
        assert_eq!(report(old, &id)["waves"][0]["brought_failed"], 2);
    }
}

#[test]
fn accepted_failure_neither_counts_again_nor_hides_another() {
    for moves_before_resume in [false, true] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        succeeds(old, "devices add SHOP4 SHOP5", "");
        let id =
            start_with_pilot(old, "SHOP1", &format!("{RETAIN} {RESULT} --property mqe_wave_failures=34"));
        answer(old, "SHOP1", &id, "failed");
        old.wait_until_problem("in wave 1 failed");
        if moves_before_resume {
            move_to(old, "SHOP1", new);
        }
        succeeds(old, &format!("deliveries resume {id}"), "");
        wait_for_report(old, &id, "/counts/waiting", 4);
        move_to(old, if moves_before_resume { "SHOP2 SHOP3" } else { "SHOP1 SHOP2 SHOP3" }, new);

        assert_eq!(report_result(new, "SHOP1", &id, "applied"), 204);
        answer(new, "SHOP2", &id, "failed");
        wait_for_report(old, &id, "/waves/1/brought_failed", 1 + u64::from(moves_before_resume));
        answer(old, "SHOP4", &id, "applied");
        assert_eq!(report(old, &id)["rollout"]["state"], "running");
        answer(new, "SHOP3", &id, "failed");
        old.wait_until_problem("2 of the 5 devices in wave 2 failed");
    }
}

#[test]
fn cancellation_at_a_relay_applies_only_there_and_failures_still_pass_it() {
    let mut peers = start_peers();
    let third = add_peer(&peers.gateways[1], GATEWAY, "GATE3");
    let [old, new] = &mut peers.gateways;
    let id = start_tolerant_rollout(old);
    move_to(old, "SHOP1 SHOP2 SHOP3", new);
    move_to(new, "SHOP1 SHOP2", &third);
    old.kill();
    answer(&third, "SHOP1", &id, "failed");
    new.wait_until_problem(&format!("{id} has failed at devices of GATE3, but GATE1 cannot be told"));
    succeeds(new, &format!("deliveries cancel {id} --yes"), "otherwise cancel it there too");

    answer(&third, "SHOP2", &id, "failed");
    old.restart();
    old.wait_until_problem("2 of the 5 devices in wave 1 failed");
}

#[test]
fn failure_takes_the_route_that_is_up() {
    let mut peers = start_peers();
    let third = add_peer(&peers.gateways[0], GATEWAY, "GATE3");
    let fourth = add_peer(&third, GATEWAY, "GATE4");
    let [old, new] = &mut peers.gateways;
    connect_peers(new, &fourth);
    let id = start_tolerant_rollout(old);
    move_to(old, "SHOP1", new);
    move_to(new, "SHOP1", &fourth);
    answer(&fourth, "SHOP1", &id, "failed");
    wait_for_failures_at_peers(old, &id, 1);
    new.kill();

    move_to(old, "SHOP2 SHOP3", &third);
    move_to(&third, "SHOP2 SHOP3", &fourth);
    answer(&fourth, "SHOP2", &id, "failed");
    wait_until_suspended(&fourth, &id);
}

#[test]
fn relay_that_was_down_does_not_undo_a_newer_count() {
    let mut peers = start_peers();
    let mut third = add_peer(&peers.gateways[1], GATEWAY, "GATE3");
    let [old, new] = &mut peers.gateways;
    let id = start_tolerant_rollout(old);
    move_to(old, "SHOP1 SHOP2 SHOP3", new);
    move_to(new, "SHOP1 SHOP2", &third);
    answer(&third, "SHOP1", &id, "failed");
    wait_for_failures_at_peers(old, &id, 1);
    new.kill();
    connect_peers(old, &third);
    answer(&third, "SHOP2", &id, "failed");
    wait_for_failures_at_peers(old, &id, 2);
    third.kill();

    // The relay starts with the first failure, and the move shows that the origin has had its notices.
    new.restart();
    move_to(new, "SHOP3", old);
    assert_eq!(report(old, &id)["waves"][0]["brought_failed"], 2);
}

#[test]
fn peer_reports_failures_that_its_origin_cannot_learn_of() {
    let mut peers = start_peers();
    let [old, new] = &mut peers.gateways;
    let id = start_tolerant_rollout(old);
    move_to(old, "SHOP1 SHOP2", new);
    wait_for_report(old, &id, "/waves/0/brought", 2);
    old.kill();
    answer(new, "SHOP1", &id, "failed");
    new.wait_until_problem(&format!("{id} has failed at devices of GATE2, but GATE1 cannot be told"));
    old.restart();
    wait_for_clean_status(new);

    new.stop();
    replace_peers_with_sharding(new);
    new.restart();
    new.wait_until_problem("has failed at 1 device (SHOP1)");
}

#[test]
fn restored_origin_halts_and_releases_the_copies_at_a_third_gateway() {
    let mut peers = start_peers();
    let third = add_peer(&peers.gateways[1], GATEWAY, "GATE3");
    let [old, new] = &mut peers.gateways;
    let id = start_rollout(old, "list");
    move_to(old, "SHOP2 SHOP3", new);
    move_to(new, "SHOP2 SHOP3", &third);
    succeeds(old, "backup copy", "");
    answer(old, "SHOP1", &id, "failed");
    wait_until_suspended(&third, &id);

    old.kill();
    std::fs::remove_dir_all(old.data()).unwrap();
    succeeds(old, "restore copy", "");
    old.restart();
    wait_for_clean_status(&third);
    answer(&third, "SHOP2", &id, "failed");
    wait_until_suspended(&third, &id);
}

#[test]
fn resume_at_a_peer_releases_only_its_own_copies_until_a_further_failure() {
    let mut peers = start_peers();
    let third = add_peer(&peers.gateways[1], GATEWAY, "GATE3");
    let [old, new] = &mut peers.gateways;
    succeeds(old, "devices add SHOP4 SHOP5 SHOP6", "");
    let id = put_with_options_at_peer(old, "PRICES", "list", &format!("{ONE_WAVE} {RESULT} {RETAIN}"), 6);
    move_to(old, "SHOP2 SHOP3 SHOP4 SHOP5 SHOP6", new);
    move_to(new, "SHOP2", &third);
    answer(old, "SHOP1", &id, "failed");
    wait_until_suspended(&third, &id);
    old.kill();

    succeeds(new, &format!("deliveries resume {id}"), "");
    move_to(new, "SHOP3", &third);
    assert_eq!(received(&third, "SHOP2"), [""; 0]);
    answer(new, "SHOP4", &id, "failed");
    wait_until_suspended(new, &id);
    new.wait_until_problem("has failed at 1 device (SHOP4)");
    assert_eq!(received(new, "SHOP5"), [""; 0]);
    succeeds(new, &format!("deliveries resume {id}"), "");
    assert_eq!(report_result(new, "SHOP4", &id, "applied"), 204);
    answer(new, "SHOP5", &id, "failed");
    wait_until_suspended(new, &id);
}

#[test]
fn failures_count_once_through_any_number_of_moves() {
    for has_shortcut in [false, true] {
        let mut peers = start_peers();
        let mut third = add_peer(&peers.gateways[1], GATEWAY, "GATE3");
        let fourth = add_peer(&third, GATEWAY, "GATE4");
        let [old, new] = &mut peers.gateways;
        succeeds(old, "devices add SHOP4", "");
        let options = format!("{ONE_WAVE} {RESULT} {RETAIN} --property mqe_wave_failures=25");
        let id = put_with_options_at_peer(old, "PRICES", "list", &options, 4);
        move_device(old, "SHOP1 SHOP2 SHOP3 --to GATE2").assert_success();
        move_device(new, "SHOP1 SHOP2 SHOP3 --to GATE3").assert_success();
        move_device(&third, "SHOP2 SHOP3 --to GATE4").assert_success();
        answer(&third, "SHOP1", &id, "failed");
        wait_for_report(old, &id, "/waves/0/brought_failed", 1);

        if has_shortcut {
            connect_peers(old, &fourth);
        }
        for relay in [new, &mut third] {
            relay.kill();
            relay.restart();
        }
        answer(&fourth, "SHOP2", &id, "failed");
        old.wait_until_problem("2 of the 4 devices in wave 1 failed");
        wait_for_report(old, &id, "/waves/0/brought", 3);
        wait_until_suspended(&fourth, &id);
        assert_eq!([received(&fourth, "SHOP3").concat(), received(old, "SHOP4").concat()], ["", ""]);
    }
}

#[test]
fn failure_at_the_peer_counts_once_when_a_shop_of_an_earlier_wave_follows() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let id = start_with_pilot(old, "SHOP1", &format!("{RETAIN} {RESULT} --property mqe_wave_failures=50"));
    answer(old, "SHOP1", &id, "failed");
    old.wait_until_problem("in wave 1 failed");
    succeeds(old, &format!("deliveries resume {id}"), "");
    wait_for_report(old, &id, "/counts/waiting", 2);
    move_shop(&peers, "SHOP2 SHOP3");
    answer(new, "SHOP2", &id, "failed");
    wait_for_report(old, &id, "/waves/1/brought_failed", 1);

    move_shop(&peers, "SHOP1");
    answer(new, "SHOP3", &id, "failed");
    let failures = || report(old, &id)["waves"][1]["brought_failed"].as_u64().filter(|count| *count > 1);
    assert_eq!(wait::until("the second failure", TIMEOUT, failures), 2);
}

#[test]
fn application_at_a_remote_source_controls_the_copies_at_a_third_gateway() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut old = remote::gateway(GATEWAY, &hq, "", LISTED).with_protocols();
    old.restart();
    let new = add_peer(&old, GATEWAY, "GATE2");
    let third = add_peer(&new, GATEWAY, "GATE3");
    add_shops(&old, 3);
    let id = put(&hq, "PRICES%/all", "list", &format!("{ONE_WAVE} {RESULT} {RETAIN}"));
    wait_for_report(&old, &id, "/copies", 3);
    move_device(&old, "SHOP1 SHOP2 SHOP3 --to GATE2").assert_success();
    move_device(&new, "SHOP1 SHOP2 SHOP3 --to GATE3").assert_success();
    answer(&third, "SHOP1", &id, "failed");
    wait_until_suspended(&third, &id);

    put(&hq, "SYSTEM.MQE.RESUME", &id, "");
    assert_eq!(wait_for_list(&third, "SHOP2"), ["list"]);
    put(&hq, "SYSTEM.MQE.CANCEL", &id, "");
    wait_until_cancelled(&third, &id, 1);
    assert_eq!(received(&third, "SHOP3"), [""; 0]);
}

#[test]
fn resume_at_the_peer_outlasts_a_repeat_of_the_halt() {
    let mut peers = start_peers();
    let [old, new] = &mut peers.gateways;
    succeeds(old, "devices add SHOP4", "");
    let id = put_with_options_at_peer(old, "PRICES", "list", &format!("{ONE_WAVE} {RESULT} {RETAIN}"), 4);
    move_device(old, "SHOP2 SHOP3 --to GATE2").assert_success();
    answer(old, "SHOP1", &id, "failed");
    wait_until_suspended(new, &id);
    old.kill();

    succeeds(new, &format!("deliveries resume {id} --dry-run"), "halted at GATE1");
    assert_eq!(received(new, "SHOP2"), [""; 0]);
    succeeds(new, &format!("deliveries resume {id}"), "halted at GATE1");
    assert_eq!(wait_for_list(new, "SHOP2"), ["list"]);

    // The start repeats the halt, and the move shows that the peer has had it.
    new.kill();
    new.restart();
    old.restart();
    move_device(old, "SHOP4 --to GATE2").assert_success();
    assert_eq!([received(new, "SHOP3").concat(), received(new, "SHOP4").concat()], ["list", ""]);
}

#[test]
fn gateway_with_suspended_copies_cannot_become_a_hub() {
    let mut peers = start_peers();
    let [old, new] = &mut peers.gateways;
    let id = start_rollout(old, "list");
    move_device(old, "SHOP2 --to GATE2").assert_success();
    answer(old, "SHOP1", &id, "failed");
    wait_until_suspended(new, &id);
    old.kill();
    new.stop();

    let with_peer = std::fs::read_to_string(new.config_file()).unwrap();
    replace_peers_with_sharding(new);
    new.launch();
    let refusal = new.wait_for_exit().stderr;
    assert!(refusal.contains(&format!("message {id}, whose rollout is halted at GATE1")), "{refusal}");

    std::fs::write(new.config_file(), with_peer).unwrap();
    new.restart();
    succeeds(new, &format!("deliveries resume {id}"), "");
    new.stop();
    replace_peers_with_sharding(new);
    new.restart();
    assert_eq!(wait_for_list(new, "SHOP2"), ["list"]);
}

#[test]
fn brought_failure_stands_in_the_peers_own_rollout_whatever_becomes_of_its_shop() {
    let events = ["moves on", "goes back", "moves on and returns", "takes another", "is removed"];
    let rejections = ["moves on and returns", "is removed"].map(|event| (event, true));
    for (event, rejects) in events.map(|event| (event, false)).into_iter().chain(rejections) {
        let mut peers = start_peers_with(SHORT_RETENTION);
        let third = add_peer(&peers.gateways[1], GATEWAY, "GATE3");
        let [old, new] = &mut peers.gateways;
        let first = put_with_options_at_peer(old, "PRICES", "list", &format!("{RETAIN} {RESULT}"), 3);
        succeeds(new, "devices add SHOP7 SHOP8", "");
        let options = format!("{ONE_WAVE} {RESULT} {RETAIN} --property mqe_wave_failures=34");
        let id = put_with_options_at_peer(new, "PRICES", "list", &options, 3);
        move_to(old, "SHOP1", new);
        if rejects {
            let next = http::call(new, "GET /v1/devices/SHOP1/messages/next?wait=10", &[], "");
            let reject = format!("POST /v1/devices/SHOP1/messages/{}/reject", next.header("mq-uid"));
            assert_eq!(http::call(new, &reject, &[], "").status, 204);
        } else {
            answer(new, "SHOP1", &first, "failed");
        }
        match event {
            "moves on" => move_to(new, "SHOP1", &third),
            "goes back" => move_to(new, "SHOP1", old),
            "moves on and returns" => {
                move_to(new, "SHOP1", &third);
                move_to(&third, "SHOP1", new);
            }
            "takes another" => {
                succeeds(new, &format!("send SHOP1 PRICES --empty {KEY}"), "");
                assert_eq!(wait_for_list(new, "SHOP1").len(), 1);
            }
            _ => succeeds(new, "devices remove SHOP1 --yes", ""),
        }
        // While there are dead letters, records with keys are kept in any case.
        if !rejects {
            outlast_records(new);
        }
        new.kill();
        new.restart();

        move_to(old, "SHOP2", new);
        answer(new, "SHOP2", &first, "failed");
        wait_for_report(new, &id, "/rollout/state", "paused");
        assert!(
            new.problems().contains("2 of the 5 devices in wave 1 failed"),
            "{event}: {}",
            new.problems()
        );
        assert_eq!(received(new, "SHOP7"), [""; 0]);
    }
}

#[test]
fn moved_retry_that_fails_again_ends_a_resume_at_the_peer() {
    let mut peers = start_peers();
    let [old, new] = &mut peers.gateways;
    let id = start_tolerant_rollout(old);
    answer(old, "SHOP1", &id, "failed");
    succeeds(old, &format!("deliveries retry {id}"), "1 device");
    wait_for_report(old, &id, "/waves/0/retrying", 1);
    move_to(old, "SHOP1 SHOP2", new);
    answer(old, "SHOP3", &id, "failed");
    wait_until_suspended(new, &id);
    old.kill();

    succeeds(new, &format!("deliveries resume {id}"), "");
    answer(new, "SHOP1", &id, "failed");
    wait_until_suspended(new, &id);
    assert_eq!(received(new, "SHOP2"), [""; 0]);
}

#[test]
fn shop_whose_copy_a_peer_has_cancelled_is_named_once_the_rollout_completes() {
    for (options, moves_on) in [(RETAIN, false), (KEY, false), (RETAIN, true)] {
        let mut peers = start_peers_with(SHORT_RETENTION);
        let third = add_peer(&peers.gateways[1], GATEWAY, "GATE3");
        let [old, new] = &mut peers.gateways;
        let id =
            put_with_options_at_peer(old, "PRICES", "list", &format!("{ONE_WAVE} {RESULT} {options}"), 3);
        move_to(old, "SHOP2", new);
        answer(old, "SHOP1", &id, "failed");
        wait_until_suspended(new, &id);
        end(new, "cancel", &id);
        wait_for_clean_status(new);
        outlast_records(new);
        if moves_on {
            move_to(new, "SHOP2", &third);
        }

        succeeds(old, &format!("deliveries resume {id}"), "");
        answer(old, "SHOP3", &id, "applied");
        let home = if moves_on { &third } else { &*new };
        home.wait_until_problem(&format!("{id} has not reached 1 device (SHOP2)"));
        end(home, "cancel", &id);
        wait_for_clean_status(home);

        // The start repeats the notice, and the move shows that the peer has had it.
        old.kill();
        old.restart();
        move_to(old, "SHOP3", new);
        assert_eq!(new.problems(), "");
    }
}
