//! Peers have versions of their own. A shop that moves is named exactly if it lacks the current one at its new gateway.

use super::missed::wait_for_list;
use super::replaced::{ONE_WAVE, end};
use super::rollback::behind;
use super::versions::{put_at_peer, put_with_options_at_peer, received};
use super::*;

/// Starts two peers. The first has SHOP1 to SHOP3, and the second SHOP9.
fn start_peers() -> Peers {
    start_peers_with("")
}

fn start_peers_with(config: &str) -> Peers {
    let peers = Peers::start_with(GATEWAY, config);
    add_shops(&peers.gateways[0], 3);
    succeeds(&peers.gateways[1], "devices add SHOP9", "");
    peers
}

fn move_shop(peers: &Peers, shop: &str) {
    peers.move_device(0, &format!("{shop} --to GATE2")).assert_success();
}

/// Starts a rollout to SHOP1 to SHOP3, and returns its MsgId.
fn start_rollout(gateway: &Service, text: &str) -> String {
    put_with_options_at_peer(gateway, "PRICES", text, &format!("{ONE_WAVE} {RESULT} {RETAIN}"), 3)
}

/// Lets a shop take its list and report a result.
fn answer(gateway: &Service, shop: &str, id: &str, result: &str) {
    wait_for_list(gateway, shop);
    assert_eq!(report_result(gateway, shop, id, result), 204);
}

/// Starts a rollout that a failure at SHOP1 halts, and returns its MsgId.
fn halt(gateway: &Service, text: &str) -> String {
    let id = start_rollout(gateway, text);
    answer(gateway, "SHOP1", &id, "failed");
    wait_for_report(gateway, &id, "/counts/cancelled", 2);
    id
}

/// Returns the line of `behind` for a shop.
fn standing(gateway: &Service, shop: &str) -> Value {
    behind(gateway).as_array().unwrap().iter().find(|it| it[0] == shop).cloned().unwrap_or_default()
}

#[track_caller]
fn wait_until_named(gateway: &Service, current: &str, shop: &str) {
    gateway.wait_until_problem(&format!("{current} may be missing at 1 device ({shop})"));
}

#[test]
fn shop_with_the_current_data_is_not_named_whatever_has_become_of_a_later_list() {
    for ending in ["rollback", "cancel"] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        put_at_peer(old, "monday", 3);
        put_at_peer(new, "monday", 1);
        assert_eq!(["SHOP2", "SHOP3"].map(|shop| received(old, shop)), [["monday"], ["monday"]]);
        let tuesday = start_rollout(old, "tuesday");
        move_shop(&peers, "SHOP3");
        end(new, "cancel", &tuesday);
        answer(old, "SHOP1", &tuesday, "failed");
        wait_for_report(old, &tuesday, "/counts/cancelled", 1);
        move_shop(&peers, "SHOP2");

        for _ in 0..2 {
            assert_eq!(["SHOP2", "SHOP3"].map(|shop| standing(new, shop)), [Value::Null, Value::Null]);
            assert_eq!(new.problems(), "");
            end(old, ending, &tuesday);
        }
        assert_eq!(["SHOP2", "SHOP3"].map(|shop| received(new, shop).concat()), ["", ""]);
    }
}

#[test]
fn shop_stays_named_when_it_takes_an_older_list_from_its_first_gateway() {
    for is_halted in [false, true] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        let tuesday = if is_halted { halt(old, "tuesday") } else { start_rollout(old, "tuesday") };
        let wednesday = put_at_peer(new, "wednesday", 1);
        move_shop(&peers, "SHOP2");
        wait_until_named(new, &wednesday, "SHOP2");

        succeeds(old, &format!("deliveries resume {tuesday}"), "");
        assert_eq!(wait_for_list(new, "SHOP2"), ["tuesday"]);
        assert_eq!(standing(new, "SHOP2"), json!(["SHOP2", tuesday, wednesday, "moved"]));
        wait_until_named(new, &wednesday, "SHOP2");
        succeeds(new, "deliveries resend SHOP2", "again");
        assert_eq!(received(new, "SHOP2"), ["wednesday"]);
        assert_eq!(new.problems(), "");
    }
}

#[test]
fn copy_that_has_moved_with_the_current_data_is_waiting_and_then_counts_unless_it_fails() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let first = start_rollout(old, "list");
    let current = put_at_peer(new, "list", 1);
    for (shop, result) in [("SHOP2", "applied"), ("SHOP3", "failed")] {
        move_shop(&peers, shop);
        assert_eq!(standing(new, shop), json!([shop, null, first, "waiting"]));
        assert_eq!(new.problems(), "");
        answer(new, shop, &first, result);
    }
    assert_eq!(standing(new, "SHOP2"), Value::Null);
    assert_eq!(standing(new, "SHOP3"), json!(["SHOP3", first, current, "failed"]));
    new.wait_until_problem(&format!("{current} has failed at, or will not reach, 1 device (SHOP3)"));
}

#[test]
fn comparison_outlasts_the_records_at_both_gateways() {
    let peers = start_peers_with("[devices]\ndelivery_record_seconds = 2\n");
    let [old, new] = &peers.gateways;
    put_with_options_at_peer(new, "RULES", "earlier", RETAIN, 1);
    let options = format!("{RETAIN} {ONE_WAVE}");
    let ids = ["PRICES", "RULES"].map(|queue| put_with_options_at_peer(old, queue, "list", &options, 3));
    let current = put_at_peer(new, "list", 1);
    for shop in ["SHOP1", "SHOP2", "SHOP3"] {
        assert_eq!(received(old, shop), ["list", "list"]);
    }
    for id in &ids {
        wait_for_report(old, id, "/copies", 0);
    }

    move_shop(&peers, "SHOP2");
    wait::until("the end of the shop's record", TIMEOUT, || {
        assert_eq!((standing(new, "SHOP2"), new.problems()), (Value::Null, String::new()));
        let shown = run_tool(new, &["devices", "show", "SHOP2"]);
        (shown.contains(&format!("has {current}")) && !shown.contains(&ids[1])).then_some(())
    });
    assert_eq!((standing(new, "SHOP2"), new.problems()), (Value::Null, String::new()));
}

#[test]
fn shop_gets_a_list_once_if_it_is_resent_before_its_copy_follows() {
    for is_resend_taken in [false, true] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        let current = put_at_peer(new, "list", 1);
        let id = halt(old, "list");
        move_shop(&peers, "SHOP2");
        wait_until_named(new, &current, "SHOP2");
        succeeds(new, "deliveries resend SHOP2", "again");
        let mut texts = if is_resend_taken { wait_for_list(new, "SHOP2") } else { Vec::new() };

        succeeds(old, &format!("deliveries resume {id}"), "");
        wait_for_report(old, &id, "/counts/moved", 1);
        texts.extend(received(new, "SHOP2"));
        assert_eq!(texts, ["list"], "{is_resend_taken}");
        assert_eq!((standing(new, "SHOP2"), new.problems()), (Value::Null, String::new()));
    }
}

#[test]
fn shop_that_moves_during_its_rollback_returns_to_the_good_list() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    put_at_peer(old, "good", 3);
    put_at_peer(new, "good", 1);
    let bad = put_at_peer(old, "bad", 3);
    assert_eq!(received(old, "SHOP2"), ["bad"]);
    end(old, "rollback", &bad);
    move_shop(&peers, "SHOP2");
    assert_eq!(received(new, "SHOP2"), ["good"]);
    assert_eq!((standing(new, "SHOP2"), new.problems()), (Value::Null, String::new()));
}

#[test]
fn list_that_was_rolled_back_at_the_peer_does_not_count_or_spread_there() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let [good, bad] = ["good", "bad"].map(|text| {
        let id = put_at_peer(new, text, 1);
        put_at_peer(old, text, 3);
        assert_eq!(received(old, "SHOP1"), [text]);
        if text == "good" {
            assert_eq!(received(old, "SHOP2"), [text]);
        }
        id
    });
    end(new, "rollback", &bad);
    move_shop(&peers, "SHOP2");
    assert_eq!(received(new, "SHOP2"), [""; 0]);
    assert_eq!((standing(new, "SHOP2"), new.problems()), (Value::Null, String::new()));

    move_shop(&peers, "SHOP1");
    wait_until_named(new, &good, "SHOP1");
    succeeds(new, "deliveries resend SHOP1", "again");
    assert_eq!(received(new, "SHOP1"), ["good"]);
}

#[test]
fn second_halt_stops_a_copy_that_waits_to_be_forwarded() {
    let mut peers = start_peers();
    let id = halt(&peers.gateways[0], "list");
    move_shop(&peers, "SHOP2");
    let [old, new] = &mut peers.gateways;
    new.kill();
    succeeds(old, &format!("deliveries retry {id}"), "");
    answer(old, "SHOP1", &id, "applied");
    answer(old, "SHOP3", &id, "failed");
    wait_for_report(old, &id, "/rollout/state", "paused");
    old.kill();
    old.restart();
    new.restart();
    wait_for_report(old, &id, "/counts/waiting", 0);
    assert_eq!(received(new, "SHOP2"), [""; 0]);
    wait_for_report(old, &id, "/counts/cancelled", 1);

    succeeds(old, &format!("deliveries resume {id}"), "");
    assert_eq!(wait_for_list(new, "SHOP2"), ["list"]);
    wait_for_report(old, &id, "/copies", 3);
}

#[test]
fn halt_during_a_move_stops_the_copy_unless_the_peer_may_have_it() {
    // The frames are ASK, BEGIN and the batch, each followed by its response.
    for (passed_frames, is_at_peer) in [(2, false), (4, false), (5, true)] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        let id = start_rollout(old, "list");
        let held = peers.proxy.hold_after(passed_frames);
        peers.move_device(0, "SHOP2 --to GATE2 --wait 0").assert_success();
        let frame = held.recv().unwrap();
        answer(old, "SHOP1", &id, "failed");
        wait_for_report(old, &id, "/counts/cancelled", 1);
        drop(frame);
        move_shop(&peers, "SHOP2");

        wait_for_report(old, &id, "/counts/moved", u64::from(is_at_peer));
        let mut texts = received(new, "SHOP2");
        assert_eq!(texts.len(), usize::from(is_at_peer), "{passed_frames}");
        assert_eq!(old.problems().contains("1 device has moved to a peer"), is_at_peer);
        succeeds(old, &format!("deliveries resume {id}"), "");
        wait_for_report(old, &id, "/rollout/state", "completed");
        wait_for_report(old, &id, "/counts/moved", 1);
        texts.extend(received(new, "SHOP2"));
        assert_eq!(texts, ["list"], "{passed_frames}");
    }
}

#[test]
fn pause_says_where_the_failure_of_a_moved_shop_has_gone() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let current = put_at_peer(new, "list", 1);
    let id = halt(old, "list");
    move_shop(&peers, "SHOP1");
    old.wait_until_problem("in wave 1 failed; 1 device has moved to a peer");
    fails(old, &format!("deliveries retry {id}"), "has moved to a peer is not retried");
    new.wait_until_problem(&format!("{current} has failed at, or will not reach, 1 device (SHOP1)"));

    succeeds(new, "deliveries resend SHOP1", "again");
    assert_eq!(received(new, "SHOP1"), ["list"]);
    assert_eq!(new.problems(), "");
    succeeds(old, &format!("deliveries resume {id}"), "");
    assert_eq!(wait_for_list(old, "SHOP2"), ["list"]);
}
