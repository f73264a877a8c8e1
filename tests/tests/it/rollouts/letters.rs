//! The retry of a dead letter brings its version to a shop that needs it, and to no other.

use super::rollback::reject_next;
use super::stopping::with_and_without_member;
use super::versions::{CURRENT, WAVES, put_version, received};
use super::*;

#[track_caller]
pub(super) fn wait_for_letters(hub: &Service, count: u64) {
    wait::until("the letters", TIMEOUT, || (hub.depth("DEV.DEAD.LETTER.QUEUE") == count).then_some(()));
}

/// Retries all dead letters, and waits until a later message has reached each of `shops` devices.
fn retry_letters(hub: &Service, shops: u64) {
    succeeds(hub, "dead-letters retry --all --yes", "");
    let last = put(hub, "NEWS%/all", "news", "");
    wait_for_report(hub, &last, "/copies", shops);
}

#[test]
fn letter_of_a_cancelled_list_is_not_delivered_after_the_time_of_its_record() {
    with_and_without_member("delivery_record_seconds = 3\n", |hub, owner| {
        add_shops(hub, 2);
        let id = put_version(hub, "/all", "bad", "", 2);
        reject_next(owner, "SHOP1");
        wait_for_letters(hub, 1);
        succeeds(hub, &format!("deliveries cancel {id} --yes"), "");
        let later = put(hub, "NEWS%SHOP2", "later", "--property mqe_track=true");
        wait_for_report(hub, &later, "/copies", 1);
        assert_eq!(received(owner, "SHOP2"), ["later"]);
        wait::until("the deletion", TIMEOUT, || {
            let (status, body) = hub.get(&format!("/deliveries/{later}"));
            (status != 200 || body.contains("\"from_history\":true")).then_some(())
        });

        retry_letters(hub, 2);
        assert_eq!(received(owner, "SHOP1"), ["news"]);
    });
}

#[test]
fn letter_of_the_pilot_that_has_halted_a_rollout_is_delivered() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 3);
        let id = put_version(hub, "/all", "list", WAVES, 2);
        assert_eq!(received(owner, "SHOP2"), ["list"]);
        reject_next(owner, "SHOP1");
        hub.wait_until_problem("in wave 1 failed");
        wait_for_letters(hub, 1);

        retry_letters(hub, 3);
        assert_eq!(received(owner, "SHOP1"), ["list", "news"]);
        succeeds(hub, &format!("deliveries resume {id}"), "");
        wait_for_report(hub, &id, "/counts/waiting", 1);
        assert_eq!(["SHOP1", "SHOP3"].map(|shop| received(owner, shop).join(" ")), ["", "news list"]);
        assert_eq!(report(hub, &id)["copies"], 3);
    });
}

#[test]
fn letter_does_not_become_current_after_a_later_list_that_is_not_retained() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 2);
        put(hub, "PRICES%/west", "old", RETAIN);
        wait_for_letters(hub, 1);
        succeeds(hub, "groups add west SHOP1", "");
        put_version(hub, "/west", "new", "", 1);

        retry_letters(hub, 2);
        succeeds(hub, "groups add west SHOP2", "");
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop).join(" ")), ["new news", "news"]);
    });
}

#[test]
fn replacement_till_gets_a_version_once_although_its_predecessor_has_left_a_letter() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 2);
        put_version(hub, "/all", "list", CURRENT, 2);
        reject_next(owner, "SHOP1");
        wait_for_letters(hub, 1);
        succeeds(hub, "devices remove SHOP1 --yes && gw devices add SHOP1", "");
        assert_eq!(received(owner, "SHOP1"), ["list"]);

        retry_letters(hub, 2);
        assert_eq!(received(owner, "SHOP1"), ["news"]);
    });
}

#[test]
fn list_for_an_unknown_group_has_neither_a_summary_nor_a_record_until_it_is_retried() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 2);
        let id = put(hub, "PRICES%/west", "list", &format!("{RETAIN} {SUMMARY}"));
        wait_for_letters(hub, 1);
        wait::until("the withdrawal", TIMEOUT, || {
            (owner.metric("mqe_messages_current") == 0.0).then_some(())
        });
        fails(hub, &format!("deliveries cancel {id} --yes"), "");

        succeeds(hub, "groups add west SHOP1", "");
        retry_letters(hub, 2);
        assert_eq!(received(owner, "SHOP1"), ["list", "news"]);
        assert_eq!(replies(hub, 1)[0]["counts"]["delivered"], 1);
    });
}

#[test]
fn shop_that_rejects_a_retry_counts_once() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 3);
        let id = put_version(hub, "/all", "list", &format!("{WAVES} {RESULT}"), 2);
        answer_waiting(hub, |_| owner, &id, "failed");
        hub.wait_until_problem("in wave 1 failed");
        succeeds(hub, &format!("deliveries retry {id}"), "");
        wait_for_report(hub, &id, "/counts/waiting", 2);
        reject_next(owner, "SHOP1");
        wait_for_letters(hub, 1);

        assert_eq!(report(hub, &id)["copies"], 2);
    });
}

#[test]
fn replacement_pilot_gets_a_rollout_once_and_its_summary_comes_although_the_letter_has_moved() {
    for is_replaced in [false, true] {
        let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
        let [hub, member] = [&shards[0], &shards[1]];
        add_shops(hub, 3);
        let id = put_version(hub, "/all", "list", &format!("{WAVES} {SUMMARY}"), 2);
        assert_eq!(received(hub, "SHOP2"), ["list"]);
        reject_next(hub, "SHOP1");
        assert_eq!(replies(hub, 1)[0]["rollout"]["state"], "paused");
        shards.add(1);
        shards.members("drain GATE1").assert_success();
        if is_replaced {
            succeeds(hub, "devices remove SHOP1 --yes && gw devices add SHOP1", "");
        }

        retry_letters(hub, 3);
        assert_eq!(received(member, "SHOP1"), ["list", "news"]);
        succeeds(hub, &format!("deliveries resume {id}"), "");
        wait_for_report(hub, &id, "/counts/waiting", 1);
        assert_eq!(["SHOP1", "SHOP3"].map(|shop| received(member, shop).join(" ")), ["", "news list"]);
        let summary = replies(hub, 1).remove(0);
        assert_eq!([&summary["copies"], &summary["counts"]["delivered"]], [3, 3]);
    }
}

#[test]
fn pilot_gets_a_rollout_once_if_its_letter_is_retried_after_a_resend() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 3);
        let options = format!("{WAVES} --property mqe_wave_failures=60 --property mqe_wave_success=100");
        let id = put_version(hub, "/all", "list", &options, 2);
        reject_next(owner, "SHOP1");
        wait_for_letters(hub, 1);
        succeeds(hub, "deliveries resend SHOP1", "");
        retry_letters(hub, 3);
        assert_eq!(
            ["SHOP1", "SHOP2"].map(|shop| received(owner, shop)),
            [["list", "news"], ["list", "news"]]
        );
        wait_for_report(hub, &id, "/copies", 3);
        assert_eq!(received(owner, "SHOP3"), ["news", "list"]);
        wait_for_report(hub, &id, "/rollout/state", "completed");
        assert_eq!(received(owner, "SHOP1"), [""; 0]);
    });
}
