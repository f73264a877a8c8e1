//! A shop that moves to a peer during a rollout still gets the list or is named, and its result still counts.

use super::missed::wait_for_list;
use super::peers::{answer, move_shop, standing, start_peers, start_rollout};
use super::replaced::{ONE_WAVE, end};
use super::versions::{put_at_peer, put_with_options_at_peer, received};
use super::*;

/// Starts a rollout whose first wave has only this shop, and returns its MsgId.
pub(super) fn start_with_pilot(gateway: &Service, pilot: &str, options: &str) -> String {
    succeeds(gateway, &format!("groups add first {pilot}"), "");
    let options = format!("{options} --property mqe_waves=first,100%");
    put_with_options_at_peer(gateway, "PRICES", "list", &options, 1)
}

#[track_caller]
fn wait_until_uncovered(gateway: &Service, id: &str, shop: &str) {
    gateway.wait_until_problem(&format!("{id} has not reached 1 device ({shop})"));
}

#[test]
fn shop_gets_the_peers_list_once_whichever_wave_is_running_there() {
    for (options, is_last_wave) in [(KEY, false), (KEY, true), (RETAIN, true)] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        succeeds(new, "devices add SHOP8", "");
        start_with_pilot(old, "SHOP1", options);
        let id = start_with_pilot(new, "SHOP9", options);
        if is_last_wave {
            assert_eq!(received(new, "SHOP9"), ["list"]);
            wait_for_report(new, &id, "/copies", 2);
        }
        move_shop(&peers, "SHOP2");
        if !is_last_wave {
            assert_eq!(received(new, "SHOP2"), [""; 0]);
            assert_eq!(received(new, "SHOP9"), ["list"]);
        }

        assert_eq!(["SHOP2", "SHOP8"].map(|shop| wait_for_list(new, shop)), [["list"], ["list"]]);
        wait_for_report(new, &id, "/rollout/state", "completed");
        assert_eq!(report(new, &id)["copies"], 3);
        assert_eq!((received(new, "SHOP2"), new.problems()), (Vec::new(), String::new()));
    }
}

#[test]
fn shop_is_named_until_the_next_list_if_the_peers_rollout_has_ended() {
    let mut peers = start_peers();
    let [old, new] = &peers.gateways;
    start_with_pilot(old, "SHOP1", KEY);
    let id = start_with_pilot(new, "SHOP9", KEY);
    assert_eq!(received(new, "SHOP9"), ["list"]);
    wait_for_report(new, &id, "/rollout/state", "completed");
    // The pilot takes its copy along, and lacks nothing.
    move_shop(&peers, "SHOP1 SHOP2");
    wait_until_uncovered(new, &id, "SHOP2");

    let new = &mut peers.gateways[1];
    succeeds(new, "backup copy", "");
    new.kill();
    std::fs::remove_dir_all(new.data()).unwrap();
    succeeds(new, "restore copy", "");
    new.restart();
    wait_until_uncovered(new, &id, "SHOP2");
    put_with_options_at_peer(new, "PRICES", "next", KEY, 3);
    assert_eq!(received(new, "SHOP2"), ["next"]);
    assert_eq!(standing(new, "SHOP2"), Value::Null);
}

#[test]
fn shop_is_named_wherever_it_goes_if_the_peer_was_never_sent_the_list() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let id = start_with_pilot(old, "SHOP1", KEY);
    move_shop(&peers, "SHOP2");
    wait_until_uncovered(new, &id, "SHOP2");
    assert_eq!(["SHOP1", "SHOP3"].map(|shop| wait_for_list(old, shop)), [["list"], ["list"]]);
    wait_for_report(old, &id, "/rollout/state", "completed");

    peers.move_device(1, "SHOP2 --to GATE1").assert_success();
    wait_until_uncovered(old, &id, "SHOP2");
    wait::until("the end of the problem", TIMEOUT, || new.problems().is_empty().then_some(()));
}

#[test]
fn put_or_cancellation_at_the_peer_ends_the_problem_of_a_list_that_it_was_never_sent() {
    for is_put in [false, true] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        let id = start_with_pilot(old, "SHOP1", RETAIN);
        move_shop(&peers, "SHOP2");
        wait_until_uncovered(new, &id, "SHOP2");
        if is_put {
            put_at_peer(new, "list", 2);
            assert_eq!(received(new, "SHOP2"), ["list"]);
        } else {
            end(new, "cancel", &id);
        }
        wait::until("the end of the problem", TIMEOUT, || new.problems().is_empty().then_some(()));
    }
}

#[test]
fn failure_of_a_copy_that_has_moved_halts_the_peers_rollout() {
    for is_taken_before_move in [false, true] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        succeeds(new, "devices add SHOP8", "");
        let first = start_rollout(old, "list");
        let id = start_with_pilot(new, "SHOP9", &format!("{RETAIN} {RESULT}"));
        if is_taken_before_move {
            assert_eq!(received(old, "SHOP1"), ["list"]);
        }
        move_shop(&peers, "SHOP1 SHOP2");
        if !is_taken_before_move {
            let mut client = Client::connect_and_subscribe(new, "SHOP1", QoS::AtLeastOnce);
            let Packet::Publish(message) = client.receive() else { panic!("expected a message") };
            client.send(Packet::PubAck(mqtt::PubAck::new(message.pkid, None)));
            wait_for_report(new, &first, "/counts/delivered", 1);
        }
        assert_eq!(report_result(new, "SHOP1", &first, "failed"), 204);

        new.wait_until_problem("1 of the 3 devices in wave 1 failed");
        wait_for_report(new, &id, "/counts/cancelled", 1);
        assert_eq!(["SHOP2", "SHOP8", "SHOP9"].map(|shop| received(new, shop).concat()), ["", "", ""]);
        succeeds(new, &format!("deliveries show {id}"), "1 of 2 from or at a peer failed");
        fails(new, &format!("deliveries retry {id}"), "`deliveries resume`");

        succeeds(new, &format!("deliveries resume {id}"), "");
        for shop in ["SHOP2", "SHOP8", "SHOP9"] {
            answer(new, shop, &id, "applied");
        }
        wait_for_report(new, &id, "/is_current", true);
        assert_eq!(received(new, "SHOP1"), [""; 0]);
    }
}

#[test]
fn failure_from_before_the_move_does_not_halt_the_peers_rollout() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let first = start_rollout(old, "list");
    let id = start_with_pilot(new, "SHOP9", &format!("{RETAIN} {RESULT}"));
    answer(old, "SHOP2", &first, "applied");
    answer(old, "SHOP1", &first, "failed");
    move_shop(&peers, "SHOP1 SHOP2");
    answer(new, "SHOP9", &id, "applied");
    wait_for_report(new, &id, "/is_current", true);
}

#[test]
fn failure_of_a_copy_that_has_moved_ends_with_a_resend() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let first = start_rollout(old, "list");
    let options = format!("{RETAIN} {RESULT} --property mqe_wave_failures=30");
    let id = start_with_pilot(new, "SHOP9", &options);
    answer(new, "SHOP9", &id, "applied");
    wait_for_report(new, &id, "/is_current", true);
    move_shop(&peers, "SHOP1 SHOP2 SHOP3");
    answer(new, "SHOP1", &first, "failed");
    wait_for_report(new, &id, "/waves/1/brought_failed", 1);
    succeeds(new, "deliveries resend SHOP1", "again");
    answer(new, "SHOP1", &id, "applied");
    assert_eq!((&report(new, &id)["waves"][1]["brought_failed"], new.problems()), (&json!(0), String::new()));
}

#[test]
fn shop_is_not_named_while_a_later_rollout_to_another_of_its_groups_is_on_its_way() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let id = start_with_pilot(old, "SHOP1", KEY);
    move_shop(&peers, "SHOP2");
    wait_until_uncovered(new, &id, "SHOP2");

    succeeds(new, "groups add north SHOP2 SHOP9 && gw groups add first SHOP9", "");
    succeeds(new, &format!("send /north PRICES --empty {KEY} --property mqe_waves=first,100%"), "");
    wait::until("the end of the problem", TIMEOUT, || new.problems().is_empty().then_some(()));
    assert_eq!(standing(new, "SHOP2"), Value::Null);
}

#[test]
fn shops_that_have_applied_the_list_before_their_move_count_and_those_that_have_left_do_not() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let first = start_rollout(old, "list");
    let id = start_with_pilot(new, "SHOP9", &format!("{RETAIN} {RESULT}"));
    answer(old, "SHOP1", &first, "applied");
    move_shop(&peers, "SHOP1 SHOP2 SHOP3");
    wait_for_report(new, &id, "/waves/0/brought", 3);
    peers.move_device(1, "SHOP3 --to GATE1").assert_success();
    answer(new, "SHOP2", &first, "failed");
    new.wait_until_problem("1 of the 3 devices in wave 1 failed");
}

#[test]
fn shop_that_returns_after_the_peer_has_stopped_its_copy_still_gets_the_list() {
    for ending in ["resume", "cancel"] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        let stopped = start_with_pilot(new, "SHOP9", &format!("{KEY} {RESULT}"));
        let id = put_with_options_at_peer(old, "PRICES", "list", &format!("{KEY} {ONE_WAVE}"), 3);
        if ending == "resume" {
            answer(new, "SHOP9", &stopped, "failed");
            new.wait_until_problem("in wave 1 failed");
        } else {
            end(new, "cancel", &stopped);
        }
        move_shop(&peers, "SHOP2");
        assert_eq!(received(new, "SHOP2"), [""; 0]);
        peers.move_device(1, "SHOP2 --to GATE1").assert_success();

        assert_eq!(wait_for_list(old, "SHOP2"), ["list"], "{ending}");
        if ending == "resume" {
            succeeds(new, &format!("deliveries resume {stopped}"), "");
            wait_for_report(new, &stopped, "/counts/moved", 1);
        }
        assert_eq!((received(old, "SHOP2").len(), &report(old, &id)["copies"]), (0, &json!(3)));
    }
}

#[test]
fn shop_is_named_if_its_list_has_failed_and_is_cancelled_with_nothing_current() {
    for (options, fails_before_move) in [(KEY, false), (KEY, true), (RETAIN, false)] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        let first = start_rollout(old, "list");
        let id = start_with_pilot(new, "SHOP9", &format!("{options} {RESULT}"));
        answer(old, "SHOP2", &first, "applied");
        if fails_before_move {
            answer(old, "SHOP1", &first, "failed");
        }
        move_shop(&peers, "SHOP1 SHOP2");
        if !fails_before_move {
            answer(new, "SHOP1", &first, "failed");
        }
        assert_eq!(standing(new, "SHOP1")[3], "failed");

        end(new, "cancel", &id);
        new.wait_until_problem(&format!("{id} has ended, but stays at 1 device (SHOP1)"));
        put_at_peer(new, "correction", 3);
        assert_eq!(received(new, "SHOP1"), ["correction"]);
        wait::until("the end of the problem", TIMEOUT, || new.problems().is_empty().then_some(()));
    }
}

#[test]
fn shop_that_returns_with_the_list_stays_in_the_counts_of_its_rollout() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let id = put_with_options_at_peer(old, "PRICES", "list", &format!("{KEY} {ONE_WAVE}"), 3);
    move_shop(&peers, "SHOP2");
    assert_eq!(received(new, "SHOP2"), ["list"]);
    start_with_pilot(new, "SHOP9", KEY);
    peers.move_device(1, "SHOP2 --to GATE1").assert_success();

    assert_eq!(["SHOP1", "SHOP3"].map(|shop| received(old, shop)), [["list"], ["list"]]);
    wait_for_report(old, &id, "/rollout/state", "completed");
    assert_eq!((received(old, "SHOP2").len(), &report(old, &id)["copies"]), (0, &json!(3)));
}
