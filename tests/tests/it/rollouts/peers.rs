//! Peers have versions of their own. A shop that moves is named exactly if it lacks the current one at its new gateway.

use super::missed::wait_for_list;
use super::replaced::{ONE_WAVE, end};
use super::rollback::behind;
use super::versions::{put_at_peer, put_with_options_at_peer, received};
use super::*;

pub(super) const SHORT_RETENTION: &str = "[devices]\ndelivery_record_seconds = 2\n";

/// Starts two peers. The first has SHOP1 to SHOP3, and the second SHOP9.
pub(super) fn start_peers() -> Peers {
    start_peers_with("")
}

pub(super) fn start_peers_with(config: &str) -> Peers {
    let peers = Peers::start_with(GATEWAY, config);
    add_shops(&peers.gateways[0], 3);
    succeeds(&peers.gateways[1], "devices add SHOP9", "");
    peers
}

pub(super) fn move_shop(peers: &Peers, shop: &str) {
    peers.move_device(0, &format!("{shop} --to GATE2 --yes")).assert_success();
}

/// Starts a rollout to SHOP1 to SHOP3, and returns its MsgId.
pub(super) fn start_rollout(gateway: &Service, text: &str) -> String {
    put_with_options_at_peer(gateway, "PRICES", text, &format!("{ONE_WAVE} {RESULT} {RETAIN}"), 3)
}

/// Lets a shop take its list and report a result.
pub(super) fn answer(gateway: &Service, shop: &str, id: &str, result: &str) {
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
pub(super) fn standing(gateway: &Service, shop: &str) -> Value {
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

/// Waits until the records that have finished at a gateway are due for deletion.
pub(super) fn outlast_records(gateway: &Service) {
    succeeds(gateway, "devices add CLOCK", "");
    let line = "gw send CLOCK TICKS --empty --property mqe_replace=tick --json";
    let sent: Value = serde_json::from_str(&crate::inputs::assert_shell(gateway, line, true, "")).unwrap();
    let id = sent["message_id"].as_str().unwrap();
    succeeds(gateway, "devices remove CLOCK --mode purge --yes", "");
    wait::until("the end of the record", TIMEOUT, || has_ended(gateway, id).then_some(()));
}

/// Returns whether a message's record has been deleted.
pub(super) fn has_ended(gateway: &Service, id: &str) -> bool {
    let (status, body) = gateway.get(&format!("/deliveries/{id}"));
    status == 404 || body.contains(r#""from_history":true"#)
}

#[test]
fn comparison_outlasts_the_records_at_both_gateways() {
    let peers = start_peers_with(SHORT_RETENTION);
    let [old, new] = &peers.gateways;
    put_with_options_at_peer(new, "RULES", "earlier", RETAIN, 1);
    let options = format!("{RETAIN} {ONE_WAVE}");
    let ids = ["PRICES", "RULES"].map(|queue| put_with_options_at_peer(old, queue, "list", &options, 3));
    put_at_peer(new, "list", 1);
    for shop in ["SHOP1", "SHOP2", "SHOP3"] {
        assert_eq!(received(old, shop), ["list", "list"]);
    }
    for id in &ids {
        wait_for_report(old, id, "/copies", 0);
    }

    move_shop(&peers, "SHOP2");
    outlast_records(new);
    assert_eq!((standing(new, "SHOP2"), new.problems()), (Value::Null, String::new()));
    peers.move_device(1, "SHOP2 --to GATE1").assert_success();
    assert_eq!((standing(old, "SHOP2"), old.problems()), (Value::Null, String::new()));
}

#[test]
fn shop_that_returns_with_an_older_list_stays_named() {
    let peers = start_peers_with(SHORT_RETENTION);
    let [old, new] = &peers.gateways;
    let monday = put_at_peer(new, "monday", 1);
    let tuesday = put_at_peer(old, "tuesday", 3);
    assert_eq!(received(old, "SHOP2"), ["tuesday"]);
    move_shop(&peers, "SHOP2");
    succeeds(new, "deliveries resend SHOP2", "again");
    assert_eq!(received(new, "SHOP2"), ["monday"]);
    peers.move_device(1, "SHOP2 --to GATE1").assert_success();

    outlast_records(old);
    assert_eq!(standing(old, "SHOP2"), json!(["SHOP2", monday, tuesday, "moved"]));
    wait_until_named(old, &tuesday, "SHOP2");
}

#[test]
fn rollout_passes_over_a_shop_that_has_brought_its_list_and_still_becomes_current() {
    for is_put_first_at_peer in [false, true] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        succeeds(new, "groups add first SHOP9", "");
        let options = format!("{RETAIN} --property mqe_waves=first,100%");
        let put_at_new = || put_with_options_at_peer(new, "PRICES", "list", &options, 1);
        let early = is_put_first_at_peer.then(put_at_new);
        put_at_peer(old, "list", 3);
        let id = early.unwrap_or_else(put_at_new);
        assert_eq!(received(old, "SHOP1"), ["list"]);
        move_shop(&peers, "SHOP1");
        move_shop(&peers, "SHOP2");
        assert_eq!(["SHOP2", "SHOP9"].map(|shop| received(new, shop)), [["list"], ["list"]]);

        wait_for_report(new, &id, "/is_current", true);
        wait_for_report(new, &id, "/counts/replaced", 2);
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(new, shop).concat()), ["", ""]);
        assert_eq!((behind(new), new.problems()), (json!([]), String::new()));
    }
}

#[test]
fn shop_that_returns_with_the_halted_list_does_not_get_it_again() {
    for is_put_first_at_peer in [false, true] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        if is_put_first_at_peer {
            put_at_peer(new, "list", 1);
        }
        let id = halt(old, "list");
        if !is_put_first_at_peer {
            put_at_peer(new, "list", 1);
        }
        move_shop(&peers, "SHOP2");
        succeeds(new, "deliveries resend SHOP2", "again");
        assert_eq!(received(new, "SHOP2"), ["list"]);
        peers.move_device(1, "SHOP2 --to GATE1").assert_success();

        succeeds(old, &format!("deliveries resume {id}"), "");
        wait_for_report(old, &id, "/is_current", true);
        assert_eq!(wait_for_list(old, "SHOP3"), ["list"]);
        assert_eq!((received(old, "SHOP2"), standing(old, "SHOP2")), (Vec::new(), Value::Null));
        assert!(!old.problems().contains("clock"));
    }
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
fn rollback_at_the_peer_returns_only_the_shops_with_the_bad_list_whenever_they_arrive() {
    for (has_good_list, moves_first) in [(true, false), (true, true), (false, false), (false, true)] {
        let peers = start_peers_with(SHORT_RETENTION);
        let [old, new] = &peers.gateways;
        if has_good_list {
            put_at_peer(new, "good", 1);
            put_at_peer(old, "good", 3);
            assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(old, shop)), [["good"], ["good"]]);
        }
        let bad = put_at_peer(new, "bad", 1);
        put_at_peer(old, "bad", 3);
        assert_eq!(received(old, "SHOP1"), ["bad"]);
        if moves_first {
            move_shop(&peers, "SHOP1 SHOP2");
        }
        end(new, "rollback", &bad);
        outlast_records(new);
        if !moves_first {
            move_shop(&peers, "SHOP1 SHOP2");
        }

        assert_eq!(received(new, "SHOP2"), [""; 0], "{has_good_list} {moves_first}");
        if has_good_list {
            assert_eq!(wait_for_list(new, "SHOP1"), ["good"]);
            assert_eq!(["SHOP1", "SHOP2"].map(|shop| standing(new, shop)), [Value::Null, Value::Null]);
        } else {
            new.wait_until_problem("has no earlier version for 1 device (SHOP1)");
        }
    }
}

#[test]
fn list_that_is_stopped_at_the_peer_does_not_reach_an_arriving_shop_until_it_resumes() {
    for (ending, key) in [("resume", RETAIN), ("resume", KEY), ("cancel", RETAIN)] {
        let peers = start_peers();
        let [old, new] = &peers.gateways;
        let options = format!("{ONE_WAVE} {RESULT} {key}");
        let id = put_with_options_at_peer(new, "PRICES", "list", &options, 1);
        start_rollout(old, "list");
        answer(new, "SHOP9", &id, "failed");
        new.wait_until_problem("in wave 1 failed");
        move_shop(&peers, "SHOP1 SHOP2");
        assert_eq!(received(new, "SHOP1"), [""; 0]);

        if ending == "resume" {
            succeeds(new, &format!("deliveries resume {id}"), "");
            wait_for_report(new, &id, "/rollout/state", "completed");
            assert_eq!(["SHOP1", "SHOP2"].map(|shop| wait_for_list(new, shop)), [["list"], ["list"]]);
        } else {
            end(new, "cancel", &id);
        }
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(new, shop).concat()), ["", ""]);
    }
}

#[test]
fn list_that_was_rolled_back_for_another_group_still_arrives() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    succeeds(new, "groups add south SHOP9", "");
    let line = format!("echo list | gw send /south PRICES {RETAIN} --json");
    let sent: Value = serde_json::from_str(&crate::inputs::assert_shell(new, &line, true, "")).unwrap();
    end(new, "rollback", sent["message_id"].as_str().unwrap());
    let line = format!("echo list | gw send /all PRICES {RETAIN}");
    crate::inputs::assert_shell(old, &line, true, "");
    wait_for_copies(old, 3);
    move_shop(&peers, "SHOP2");
    assert_eq!(received(new, "SHOP2"), ["list\n"]);
}

#[test]
fn shop_that_returns_with_a_list_which_the_peer_could_not_take_back_gets_the_current_one() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    put_at_peer(old, "good", 3);
    assert_eq!(received(old, "SHOP2"), ["good"]);
    move_shop(&peers, "SHOP2");
    let bad = put_at_peer(new, "bad", 2);
    assert_eq!(received(new, "SHOP2"), ["bad"]);
    end(new, "rollback", &bad);
    peers.move_device(1, "SHOP2 --to GATE1").assert_success();
    assert_eq!(wait_for_list(old, "SHOP2"), ["good"]);
    assert_eq!(standing(old, "SHOP2"), Value::Null);
}

#[test]
fn rollout_does_not_repeat_a_list_that_was_unconfirmed_when_its_wave_came() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    put_at_peer(old, "list", 3);
    let id = put_with_options_at_peer(new, "PRICES", "list", &format!("{RETAIN} {ONE_WAVE}"), 1);
    move_shop(&peers, "SHOP2");
    let next = http::call(new, "GET /v1/devices/SHOP2/messages/next", &[], "");
    assert_eq!(received(new, "SHOP9"), ["list"]);
    wait_for_report(new, &id, "/copies", 2);
    http::call(new, &format!("DELETE /v1/devices/SHOP2/messages/{}", next.header("mq-uid")), &[], "");
    assert_eq!((received(new, "SHOP2"), standing(new, "SHOP2")), (Vec::new(), Value::Null));

    end(new, "rollback", &id);
    assert_eq!(standing(new, "SHOP2")[3], "stranded");
}

#[test]
fn rollback_sends_nothing_to_a_shop_that_has_returned_with_the_good_list() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    put_at_peer(old, "good", 3);
    assert_eq!(received(old, "SHOP2"), ["good"]);
    move_shop(&peers, "SHOP2");
    put_at_peer(new, "bad", 2);
    let bad = put_at_peer(old, "bad", 2);
    peers.move_device(1, "SHOP2 --to GATE1").assert_success();
    end(old, "rollback", &bad);
    assert_eq!((received(old, "SHOP2"), standing(old, "SHOP2")), (Vec::new(), Value::Null));
}

/// Puts a current list at both gateways, before any shop has moved. Returns its MsgIds.
fn put_at_both(peers: &Peers, text: &str) -> [String; 2] {
    [(0, 3), (1, 1)].map(|(index, copies)| put_at_peer(&peers.gateways[index], text, copies))
}

#[test]
fn rollback_at_the_peer_leaves_the_later_messages_that_a_shop_has_brought() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    put_at_both(&peers, "good");
    let [_, bad] = put_at_both(&peers, "bad");
    assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(old, shop)), [["bad"], ["bad"]]);
    for shop in ["SHOP2", "SHOP3"] {
        let line = format!("echo -n special | gw send {shop} PRICES {KEY}");
        crate::inputs::assert_shell(old, &line, true, "");
    }
    assert_eq!(received(old, "SHOP3"), ["special"]);
    move_shop(&peers, "SHOP2 SHOP3");
    put_at_peer(old, "correction", 1);
    move_shop(&peers, "SHOP1");
    let options = format!("{RETAIN} --property mqe_waves=first,100%");
    succeeds(new, "groups add first SHOP9", "");
    put_with_options_at_peer(new, "PRICES", "correction", &options, 1);

    end(new, "rollback", &bad);
    let texts = ["SHOP1", "SHOP2", "SHOP3"].map(|shop| received(new, shop).concat());
    assert_eq!(texts, ["correction", "special", ""]);
}

#[test]
fn data_that_is_put_again_counts_as_a_new_list() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    put_at_both(&peers, "open");
    assert_eq!(received(old, "SHOP3"), ["open"]);
    put_at_both(&peers, "closed");
    move_shop(&peers, "SHOP3");
    let third = put_at_peer(new, "open", 2);
    put_at_peer(old, "open", 2);
    assert_eq!(received(old, "SHOP1"), ["open"]);
    move_shop(&peers, "SHOP1 SHOP2");

    end(new, "rollback", &third);
    for shop in ["SHOP1", "SHOP2", "SHOP3"] {
        assert_eq!(wait_for_list(new, shop), ["closed"], "{shop}");
    }
}

#[test]
fn shop_that_has_failed_a_list_gets_it_when_it_is_put_again() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    let first = put_with_options_at_peer(old, "PRICES", "list", &format!("{RETAIN} {RESULT}"), 3);
    put_at_peer(new, "list", 1);
    answer(old, "SHOP1", &first, "failed");
    succeeds(new, "groups add first SHOP9", "");
    put_with_options_at_peer(new, "PRICES", "list", &format!("{RETAIN} --property mqe_waves=first,100%"), 1);
    move_shop(&peers, "SHOP1");
    assert_eq!(received(new, "SHOP9"), ["list"]);
    assert_eq!(wait_for_list(new, "SHOP1"), ["list"]);
}

#[test]
fn move_warns_of_an_unfinished_rollout() {
    let peers = start_peers();
    let old = &peers.gateways[0];
    let id = start_rollout(old, "list");
    succeeds(old, "devices move SHOP1 --to GATE2 --dry-run", "it leaves 1 unfinished rollout");
    end(old, "cancel", &id);
    wait_for_report(old, &id, "/rollout/state", "cancelled");
    assert!(!run_tool(old, &["devices", "move", "SHOP1", "--to", "GATE2", "--dry-run"]).contains("rollout"));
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
fn halt_during_a_move_stops_the_copy_wherever_it_is() {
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
        assert_eq!(received(new, "SHOP2"), [""; 0], "{passed_frames}");
        assert_eq!(old.problems().contains("1 device has moved to a peer"), is_at_peer);
        succeeds(old, &format!("deliveries resume {id}"), "");
        wait_for_report(old, &id, "/rollout/state", "completed");
        wait_for_report(old, &id, "/counts/moved", 1);
        assert_eq!(wait_for_list(new, "SHOP2"), ["list"], "{passed_frames}");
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
    fails(old, &format!("deliveries retry {id}"), "moved with their copies to or from a peer");
    new.wait_until_problem(&format!("{current} has failed at, or will not reach, 1 device (SHOP1)"));

    succeeds(new, "deliveries resend SHOP1", "again");
    assert_eq!(received(new, "SHOP1"), ["list"]);
    assert_eq!(new.problems(), "");
    succeeds(old, &format!("deliveries resume {id}"), "");
    assert_eq!(wait_for_list(old, "SHOP2"), ["list"]);
}

#[test]
fn list_that_is_put_again_right_after_its_cancellation_arrives() {
    let mut peers = start_peers();
    let first = put_with_options_at_peer(&peers.gateways[1], "PRICES", "list", RETAIN, 1);
    end(&peers.gateways[1], "cancel", &first);
    put_at_peer(&peers.gateways[0], "list", 3);
    // Later changes to the cancelled version must not move the time of its end.
    end(&peers.gateways[1], "rollback", &first);
    peers.gateways[1].kill();
    peers.gateways[1].restart();
    move_shop(&peers, "SHOP2");
    assert_eq!(received(&peers.gateways[1], "SHOP2"), ["list"]);
}

#[test]
fn copy_that_was_cancelled_at_the_peer_keeps_no_list_from_the_returned_shop() {
    let peers = start_peers();
    let [old, new] = &peers.gateways;
    put_at_both(&peers, "monday");
    assert_eq!(received(old, "SHOP2"), ["monday"]);
    succeeds(old, "groups add first SHOP1", "");
    let options = format!("{RETAIN} --property mqe_waves=first,100%");
    put_with_options_at_peer(old, "PRICES", "tuesday", &options, 1);
    let line = format!("echo -n special | gw send SHOP2 PRICES {KEY} --json");
    let sent: Value = serde_json::from_str(&crate::inputs::assert_shell(old, &line, true, "")).unwrap();
    move_shop(&peers, "SHOP2");
    end(new, "cancel", sent["message_id"].as_str().unwrap());
    peers.move_device(1, "SHOP2 --to GATE1").assert_success();

    assert_eq!(received(old, "SHOP1"), ["tuesday"]);
    assert_eq!(wait_for_list(old, "SHOP2"), ["tuesday"]);
}

#[test]
fn record_from_a_peer_ends_once_its_shop_has_left() {
    for departure in ["remove SHOP2 --yes", "move SHOP2 --to GATE1 --yes"] {
        let peers = start_peers_with(SHORT_RETENTION);
        let [old, new] = &peers.gateways;
        let [id, _] = put_at_both(&peers, "list");
        move_shop(&peers, "SHOP2");
        assert_eq!(received(new, "SHOP2"), ["list"]);
        outlast_records(new);
        assert!(!has_ended(new, &id));

        succeeds(new, &format!("devices {departure}"), "");
        wait::until("the end of the record", TIMEOUT, || has_ended(new, &id).then_some(()));
        assert_eq!(old.problems(), "");
    }
}

#[test]
fn list_that_is_put_at_both_gateways_around_a_move_arrives_once_with_deduplicate() {
    let peers = start_peers_with(
        "[[exit]]\nkind = 'destination-rewrite'\n[[exit]]\nkind = 'deduplicate'\ndata = 'key=property:edition'\n",
    );
    let [old, new] = &peers.gateways;
    let options = format!("{RETAIN} --property edition=7");
    put_with_options_at_peer(old, "PRICES", "list", &options, 3);
    assert_eq!(received(old, "SHOP2"), ["list"]);
    move_shop(&peers, "SHOP2");
    put_with_options_at_peer(new, "PRICES", "list", &options, 1);
    assert_eq!(["SHOP2", "SHOP9"].map(|shop| received(new, shop).concat()), ["", "list"]);
    assert_eq!((behind(new), new.problems()), (json!([]), String::new()));
}
