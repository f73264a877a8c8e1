//! A further copy of a list costs no other message, and a shop whose copy is displaced gets another or is named.

use super::missed::{replace_directly, wait_for_list};
use super::replaced::{ONE_WAVE, end};
use super::rollback::wait_until_behind;
use super::stopping::with_and_without_member;
use super::versions::{CURRENT, put_version, received};
use super::*;

const POLICIES: [&str; 2] = ["when_full = 'drop-oldest'", "when_full = 'expired-first'"];
const ONE_MESSAGE: &str = "messages_max = 1\nwhen_full = 'drop-oldest'";
const ONE_IN_CLASS: &str = "total_messages_max = 1";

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

/// Halts a rollout to SHOP1 and SHOP2, fills the queue of SHOP2, and resumes the rollout. Returns its MsgId once it has completed.
fn resume_with_full_queue(hub: &Service, owner: &Service, options: &str) -> String {
    add_shops(hub, 2);
    let id = put(hub, "PRICES%/all", "list", &format!("{ONE_WAVE} {RESULT} {options}"));
    wait_for_report(hub, &id, "/copies", 2);
    http::receive(owner, "SHOP1");
    assert_eq!(report_result(owner, "SHOP1", &id, "failed"), 204);
    wait_for_report(hub, &id, "/counts/cancelled", 1);
    put_order(hub, "SHOP2", "order");

    succeeds(hub, &format!("deliveries resume {id}"), "");
    wait_for_report(hub, &id, "/rollout/state", "completed");
    wait_until_waiting(hub, &id, &["SHOP2"]);
    id
}

#[test]
fn halt_costs_a_shop_with_a_full_queue_neither_its_copy_nor_another_message() {
    let limits = [ONE_MESSAGE, "messages_max = 1", ONE_IN_CLASS];
    for (limits, options) in limits.into_iter().zip(["", "--property mqe_replace=list", RETAIN]) {
        with_and_without_member(&class_with(limits), |hub, owner| {
            let id = resume_with_full_queue(hub, owner, options);
            assert_eq!(received(owner, "SHOP2"), ["order", "list"], "{limits}");
            wait_for_report(hub, &id, "/counts/delivered", 2);
            wait_for_report(hub, &id, "/copies", 2);
        });
    }
}

#[test]
fn copy_that_returns_after_a_halt_takes_no_room_from_later_messages_after_a_restore() {
    for limits in ["messages_max = 1", ONE_IN_CLASS] {
        let mut gateway = start(&[LISTED, &class_with(limits)]);
        resume_with_full_queue(&gateway, &gateway, "");
        succeeds(&gateway, "backup copy", "");
        gateway.kill();
        std::fs::remove_dir_all(gateway.data()).unwrap();
        succeeds(&gateway, "restore copy", "");
        gateway.restart();

        assert_eq!(pull(&gateway, "SHOP2", 1), ["order"]);
        put_order(&gateway, "SHOP2", "second order");
        put(&gateway, "NEWS%SHOP2", "beyond the limit", "");
        assert_eq!(dead_letters(&gateway, 1)[0].0, Reason::Q_FULL, "{limits}");
        assert_eq!(pull(&gateway, "SHOP2", 2), ["list", "second order"], "{limits}");
    }
}

#[test]
fn copy_that_returns_after_a_halt_displaces_nothing_at_the_next_member() {
    let config = [LISTED, &class_with(ONE_MESSAGE)].concat();
    let mut shards = Shards::start(GATEWAY, Layout { members: 1, config: &config, ..Layout::default() });
    resume_with_full_queue(&shards[0], &shards[0], "--property mqe_replace=list");
    shards.add(1);
    shards.members("drain GATE1").assert_success();
    // The limits are applied again when a queue is loaded from disk.
    shards[1].stop().assert_success();
    shards.restart(1);
    assert_eq!(received(&shards[1], "SHOP2"), ["order", "list"]);
}

#[suite::postgres]
#[test]
fn copy_that_returns_after_a_halt_displaces_nothing_after_a_takeover() {
    let cluster = Cluster::start(0);
    let config = [LISTED, &class_with(ONE_MESSAGE)].concat();
    let node = |name| Node::new(Service::prepare(GATEWAY).with_protocols(), &cluster, name, &config);
    let mut nodes = Nodes::start_all(["a", "b"].map(node));
    let first = nodes.active();
    resume_with_full_queue(&nodes[first], &nodes[first], "");
    nodes[first].destroy();
    nodes[1 - first].wait_until(Role::Active);
    assert_eq!(received(&nodes[1 - first], "SHOP2"), ["order", "list"]);
}

#[test]
fn correction_and_orders_take_only_their_own_places_beside_a_further_copy() {
    for (limits, address) in [(ONE_MESSAGE, "/all"), ("messages_max = 1", "SHOP2"), (ONE_IN_CLASS, "/all")] {
        with_and_without_member(&class_with(limits), |hub, owner| {
            resume_with_full_queue(hub, owner, RETAIN);
            let copies = if address == "/all" { 2 } else { 1 };
            let correction = put_version(hub, address, "correction", "", copies);
            wait_for_report(hub, &correction, "/counts/waiting", copies);
            assert_eq!(http::receive(owner, "SHOP2"), "order", "{limits}");

            put_order(hub, "SHOP2", "second order");
            assert_eq!(received(owner, "SHOP2"), ["correction", "second order"], "{limits}");
        });
    }
}

#[test]
fn corrections_in_one_batch_of_a_remote_source_take_only_the_place_of_a_further_copy() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let config = [LISTED, &class_with("messages_max = 1")].concat();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", &config).with_protocols();
    gateway.restart();
    add_shops(&gateway, 2);
    let id = put(&hq, "PRICES%/all", "list", &format!("{ONE_WAVE} {RESULT} {RETAIN}"));
    wait_for_report(&gateway, &id, "/copies", 2);
    http::receive(&gateway, "SHOP1");
    assert_eq!(report_result(&gateway, "SHOP1", &id, "failed"), 204);
    wait_for_report(&gateway, &id, "/counts/cancelled", 1);
    let order = put(&hq, "ORDERS%SHOP2", "order", "--property mqe_replace=order");
    wait_for_report(&gateway, &order, "/counts/waiting", 1);
    put(&hq, "SYSTEM.MQE.RESUME", &id, "");
    wait_until_waiting(&gateway, &id, &["SHOP2"]);

    gateway.kill();
    for text in ["first", "second", "third"] {
        put(&hq, "PRICES%SHOP2", text, "--property mqe_replace=list");
    }
    put(&hq, "NEWS%SHOP2", "beyond the limit", "");
    gateway.restart();
    assert_eq!(dead_letters(&hq, 1)[0].0, Reason::Q_FULL);
    assert_eq!(received(&gateway, "SHOP2"), ["order", "third"]);
}

#[test]
fn further_copy_that_waits_behind_a_due_message_needs_no_space() {
    let stalling = "[gateway]\nundelivered = 'compat'\n";
    let mut gateway = start(&[stalling, LISTED, &class_with("messages_max = 1")]);
    add_shops(&gateway, 2);
    put_order(&gateway, "SHOP2", "order");
    succeeds(&gateway, "send SHOP2 NEWS due --delay 1s", "");
    gateway.wait_until_problem("is due, but");
    let wait_until_scheduled = |gateway: &Service, count: f64| {
        wait::until("the schedule", TIMEOUT, || {
            (gateway.metric("mqe_messages_scheduled") == count).then_some(())
        });
    };
    put_version(&gateway, "/all", "list", CURRENT, 2);
    wait_until_scheduled(&gateway, 2.0);
    let copy = "$(gw messages list SHOP2 | awk '/scheduled/ { last = $1 } END { print last }')";
    succeeds(&gateway, &format!("messages remove SHOP2 {copy} && gw deliveries resend SHOP2"), "");
    wait_until_scheduled(&gateway, 2.0);
    gateway.kill();
    gateway.restart();

    assert_eq!(http::receive(&gateway, "SHOP2"), "order");
    wait_until_scheduled(&gateway, 0.0);
    assert_eq!(received(&gateway, "SHOP2"), ["due", "list"]);
}

#[test]
fn further_copy_is_not_displaced() {
    let gateway = start(&[LISTED, &class_with(ONE_MESSAGE)]);
    resume_with_full_queue(&gateway, &gateway, "");
    for key in ["first", "second"] {
        let news = put(&gateway, "NEWS%SHOP2", key, &format!("--property mqe_replace={key}"));
        wait_for_report(&gateway, &news, "/counts/waiting", 1);
    }
    assert_eq!(received(&gateway, "SHOP2"), ["list", "second"]);
}

#[test]
fn retry_and_resend_cost_a_full_shop_no_order() {
    for limits in [ONE_MESSAGE, "messages_max = 1"] {
        with_and_without_member(&class_with(limits), |hub, owner| {
            add_shops(hub, 2);
            let id = put_version(hub, "/all", "list", &format!("{CURRENT} {ONE_WAVE} {RESULT}"), 2);
            for (shop, result) in [("SHOP1", "applied"), ("SHOP2", "failed")] {
                http::receive(owner, shop);
                assert_eq!(report_result(owner, shop, &id, result), 204);
            }
            wait_for_report(hub, &id, "/rollout/state", "paused");

            for command in [format!("retry {id}"), "resend SHOP2".to_owned()] {
                put_order(hub, "SHOP2", "order");
                succeeds(hub, &format!("deliveries {command}"), "");
                wait_until_waiting(hub, &id, &["SHOP2"]);
                let mut texts = received(owner, "SHOP2");
                texts.sort();
                assert_eq!(texts, ["list", "order"], "{command}");
                assert_eq!(report_result(owner, "SHOP2", &id, "applied"), 204);
                wait_for_report(hub, &id, "/is_current", true);
            }
        });
    }
}

#[test]
fn shop_whose_queue_is_never_empty_gets_the_current_lists_that_were_displaced() {
    let gateway = start(&[LISTED, &class_with(ONE_MESSAGE)]);
    add_shops(&gateway, 2);
    let keys = ["first", "second", "third"];
    let lists =
        keys.map(|key| put(&gateway, "PRICES%/all", key, &format!("{CURRENT} --property mqe_replace={key}")));
    wait_for_report(&gateway, &lists[2], "/copies", 2);
    put_order(&gateway, "SHOP2", "order");
    wait_for_report(&gateway, &lists[2], "/counts/discarded", 1);

    // The order matches no subscription, and so stays in the queue.
    let mut shop = Client::connect(&gateway, mqtt::connect("SHOP2", false), false);
    shop.subscribe("devices/SHOP2/in/PRICES", QoS::AtLeastOnce);
    for key in keys {
        let message = shop.expect_message(key);
        shop.send(Packet::PubAck(mqtt::PubAck::new(message.pkid, None)));
    }
}

#[test]
fn shop_that_is_stuck_behind_a_message_gets_a_new_copy_only_when_it_can_take_it() {
    let gateway = start(&[LISTED, &class_with("age_seconds_max = 2")]);
    add_shops(&gateway, 2);
    put(&gateway, "NEWS%SHOP2", "news", "");
    let next = || http::call(&gateway, "GET /v1/devices/SHOP2/messages/next?wait=30", &[], "").body;
    assert_eq!(next(), "news");
    let list = put_version(&gateway, "/all", "list", CURRENT, 2);
    wait_for_report(&gateway, &list, "/counts/expired", 1);

    for _ in 0..3 {
        assert_eq!(next(), "news");
    }
    wait_until_behind(&gateway, &json!([["SHOP1", null, list, "waiting"], ["SHOP2", null, list, "dropped"]]));
    assert_eq!(received(&gateway, "SHOP2"), ["news", "list"]);
}

#[test]
fn copy_of_a_rollback_leaves_room_for_an_order_and_for_its_correction_while_it_is_in_doubt() {
    for limits in [ONE_MESSAGE, "messages_max = 1"] {
        let gateway = start(&[LISTED, &class_with(limits)]);
        add_shops(&gateway, 2);
        let good = put_version(&gateway, "/all", "good", CURRENT, 2);
        let bad = put_version(&gateway, "/all", "bad", CURRENT, 2);
        assert_eq!(received(&gateway, "SHOP2"), ["bad"]);
        end(&gateway, "rollback", &bad);
        wait_until_waiting(&gateway, &good, &["SHOP2"]);
        put_order(&gateway, "SHOP2", "order");

        assert_eq!(http::call(&gateway, "GET /v1/devices/SHOP2/messages/next", &[], "").body, "good");
        put_version(&gateway, "/all", "correction", CURRENT, 2);
        assert_eq!(received(&gateway, "SHOP2"), ["good", "order", "correction"], "{limits}");
    }
}

#[test]
fn shop_that_asks_while_its_class_is_full_gets_a_running_rollout() {
    let [list, order] = long_texts();
    with_and_without_member(&class_with("total_bytes_max = 6000"), |hub, owner| {
        add_shops(hub, 2);
        let id = put_version(hub, "/all", &list, ONE_WAVE, 2);
        let direct = replace_directly(hub, "SHOP2");
        succeeds(hub, "devices add SHOP20", "");
        put_order(hub, "SHOP20", &order);
        end(hub, "cancel", &direct);

        assert_eq!(wait_for_list(owner, "SHOP2"), [&*list]);
        assert_eq!(received(owner, "SHOP1"), [&*list]);
        wait_for_report(hub, &id, "/rollout/state", "completed");
        assert_eq!(http::receive(owner, "SHOP20"), order);
    });
}

#[test]
fn rollback_reaches_connected_and_offline_shops_whose_class_is_full() {
    with_and_without_member(&class_with("total_messages_max = 3"), |hub, owner| {
        let shops = ["SHOP21", "SHOP22", "SHOP23"];
        succeeds(hub, &format!("devices add {}", shops.join(" ")), "");
        let good = put_version(hub, "/all", "good", CURRENT, 3);
        let bad = put_version(hub, "/all", "bad", CURRENT, 3);
        let mut connected = Client::connect_and_subscribe(owner, "SHOP21", QoS::AtLeastOnce);
        let message = connected.expect_message("bad");
        connected.send(Packet::PubAck(mqtt::PubAck::new(message.pkid, None)));
        assert_eq!(pull(owner, "SHOP22", 1), ["bad"]);
        assert_eq!(received(owner, "SHOP23"), ["bad"]);
        wait_for_report(hub, &bad, "/counts/delivered", 3);
        for shop in ["SHOP24", "SHOP25", "SHOP26"] {
            succeeds(hub, &format!("devices add {shop}"), "");
            assert_eq!(wait_for_list(owner, shop), ["bad"]);
        }
        for shop in ["SHOP24", "SHOP25", "SHOP26"] {
            put_order(hub, shop, "order");
        }

        end(hub, "rollback", &bad);
        connected.expect_message("good");
        assert_eq!(pull(owner, "SHOP22", 1), ["good"]);
        assert_eq!(wait_for_list(owner, "SHOP23"), ["good"]);
        assert_eq!(received(owner, "SHOP24"), ["good", "order"]);
        // The lists that wait for two more shops leave the class its room for orders.
        put_order(hub, "SHOP24", "second order");
        wait_for_report(hub, &good, "/counts/waiting", 2);
    });
}

#[test]
fn new_copy_of_a_rollout_costs_no_message_in_its_queue_or_class() {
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
fn new_copy_costs_no_message_in_a_queue_that_is_on_disk() {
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
fn rollback_costs_a_shop_with_a_full_queue_no_message() {
    for policy in POLICIES {
        with_and_without_member(&class_with(&format!("messages_max = 1\n{policy}")), |hub, owner| {
            add_shops(hub, 2);
            put_version(hub, "/all", "good", CURRENT, 2);
            let bad = put_version(hub, "/all", "bad", CURRENT, 2);
            assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop)), [["bad"], ["bad"]]);
            put_order(hub, "SHOP2", "order");
            end(hub, "rollback", &bad);
            assert_eq!(wait_for_list(owner, "SHOP1"), ["good"]);
            assert_eq!(received(owner, "SHOP2"), ["good", "order"], "{policy}");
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
