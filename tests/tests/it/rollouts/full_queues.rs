//! A further copy of a list costs no other message, and a shop whose copy is displaced gets another or is named.

use super::missed::{replace_directly, wait_for_list};
use super::replaced::{ONE_WAVE, end};
use super::rollback::wait_until_behind;
use super::stopping::with_and_without_member;
use super::versions::{CURRENT, put_version, received};
use super::*;

const POLICIES: [&str; 2] = ["when_full = 'drop-oldest'", "when_full = 'expired-first'"];
const ONE_MESSAGE: &str = "messages_max = 1\nwhen_full = 'drop-oldest'";

/// Returns the table of a class for SHOP2 and SHOP20.
fn class_with(limits: &str) -> String {
    format!("[[class]]\nname = 'small'\npattern = 'SHOP2*'\n{limits}\n")
}

/// Puts a message to another queue, and waits until it is stored. Its key gives it a record.
fn put_order(hub: &Service, shop: &str, text: &str) {
    let order = put(hub, &format!("ORDERS%{shop}"), text, "--property mqe_replace=order");
    wait_for_report(hub, &order, "/counts/waiting", 1);
}

/// Returns a list and an order, of which only one fits in 6,000 bytes.
fn long_texts() -> [String; 2] {
    ["l", "o"].map(|letter| letter.repeat(3_000))
}

#[test]
fn new_copy_of_a_rollout_waits_for_room_in_its_queue_and_class() {
    let [list, order] = long_texts();
    let own_limits = POLICIES.map(|policy| (format!("bytes_max = 6000\n{policy}"), "SHOP2"));
    for (limits, buyer) in own_limits.into_iter().chain([("total_bytes_max = 6000".to_owned(), "SHOP20")]) {
        with_and_without_member(&class_with(&limits), |hub, owner| {
            add_shops(hub, 2);
            succeeds(hub, "devices add SHOP20", "");
            let id = put_version(hub, "/pilot", &list, &format!("{CURRENT} {ONE_WAVE}"), 2);
            let direct = ["SHOP2", "SHOP1"].map(|shop| replace_directly(hub, shop));
            put_order(hub, buyer, &order);
            for id in &direct {
                end(hub, "cancel", id);
            }
            assert_eq!(wait_for_list(owner, "SHOP1"), [&*list]);

            assert_eq!(http::receive(owner, buyer), order, "{limits}");
            assert_eq!(wait_for_list(owner, "SHOP2"), [&*list], "{limits}");
            wait_for_report(hub, &id, "/rollout/state", "completed");
            wait_for_report(hub, &id, "/counts/delivered", 2);
            wait_for_report(hub, &id, "/copies", 2);
        });
    }
}

#[test]
fn new_copy_waits_for_room_in_a_queue_that_is_on_disk() {
    let [list, order] = long_texts();
    for policy in POLICIES {
        let mut gateway = start(&[LISTED, &class_with(&format!("bytes_max = 6000\n{policy}"))]);
        add_shops(&gateway, 2);
        put_version(&gateway, "/all", &list, &format!("{CURRENT} {ONE_WAVE}"), 2);
        let [first, second] = ["SHOP1", "SHOP2"].map(|shop| replace_directly(&gateway, shop));
        put_order(&gateway, "SHOP2", &order);
        end(&gateway, "cancel", &second);
        gateway.stop().assert_success();
        gateway.restart();

        end(&gateway, "cancel", &first);
        assert_eq!(wait_for_list(&gateway, "SHOP1"), [&*list]);
        assert_eq!(http::receive(&gateway, "SHOP2"), order, "{policy}");
        assert_eq!(wait_for_list(&gateway, "SHOP2"), [&*list], "{policy}");
    }
}

#[test]
fn rollback_reaches_a_shop_with_a_full_queue_after_its_other_messages() {
    for policy in POLICIES {
        with_and_without_member(&class_with(&format!("messages_max = 1\n{policy}")), |hub, owner| {
            add_shops(hub, 2);
            put_version(hub, "/all", "good", CURRENT, 2);
            let bad = put_version(hub, "/all", "bad", CURRENT, 2);
            assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop)), [["bad"], ["bad"]]);
            put_order(hub, "SHOP2", "order");
            end(hub, "rollback", &bad);
            assert_eq!(wait_for_list(owner, "SHOP1"), ["good"]);
            assert_eq!(received(owner, "SHOP2"), ["order", "good"], "{policy}");
        });
    }
}

#[test]
fn shop_whose_copy_of_a_plain_rollout_is_displaced_gets_another_or_is_named() {
    with_and_without_member(&class_with(ONE_MESSAGE), |hub, owner| {
        add_shops(hub, 2);
        let options = format!("{ONE_WAVE} --property mqe_wave_success=50");
        let running = put_version(hub, "/all", "running", &options, 2);
        put_order(hub, "SHOP2", "order");
        assert_eq!(http::receive(owner, "SHOP2"), "order");
        assert_eq!(wait_for_list(owner, "SHOP2"), ["running"]);
        wait_for_report(hub, &running, "/rollout/state", "completed");

        for is_displaced_early in [true, false] {
            let list = put_version(hub, "/all", "list", &options, 2);
            if is_displaced_early {
                put_order(hub, "SHOP2", "order");
            }
            assert_eq!(received(owner, "SHOP1"), ["list"]);
            wait_for_report(hub, &list, "/rollout/state", "completed");
            if !is_displaced_early {
                put_order(hub, "SHOP2", "order");
            }
            assert_eq!(received(owner, "SHOP2"), ["order"]);
            hub.wait_until_problem(&format!("message {list} has not reached 1 device (SHOP2)"));
            wait_until_behind(hub, &json!([["SHOP2", running, null, "uncovered"]]));
        }
    });
}

#[test]
fn shop_stays_named_if_the_lists_that_follow_are_displaced_too() {
    with_and_without_member(&class_with(ONE_MESSAGE), |hub, owner| {
        add_shops(hub, 2);
        let list = put_version(hub, "/all", "list", &format!("{ONE_WAVE} --property mqe_wave_success=50"), 2);
        assert_eq!(received(owner, "SHOP1"), ["list"]);
        wait_for_report(hub, &list, "/rollout/state", "completed");
        for _ in 0..2 {
            replace_directly(hub, "SHOP2");
            put_order(hub, "SHOP2", "order");
            assert_eq!(received(owner, "SHOP2"), ["order"]);
        }
        hub.wait_until_problem(&format!("message {list} has not reached 1 device (SHOP2)"));
    });
}
