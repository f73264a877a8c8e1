//! The end of a halt settles each copy that the halt has withdrawn, whatever has happened to its shop since.

use super::missed::{replace_directly, wait_for_list};
use super::replaced::{ONE_WAVE, end};
use super::stopping::with_and_without_member;
use super::versions::{CURRENT, put_at_peer, put_version, put_with_options_at_peer, received};
use super::*;

/// Starts a rollout to the pilots SHOP1 to SHOP4, which a failure at SHOP1 halts. SHOP5 is not a pilot. Returns its MsgId.
fn halt(hub: &Service, owner: &Service, options: &str) -> String {
    halt_from(hub, hub, owner, options)
}

fn halt_from(source: &Service, hub: &Service, owner: &Service, options: &str) -> String {
    add_shops(hub, 5);
    succeeds(hub, "groups add pilot SHOP3 SHOP4", "");
    let id = put(source, "PRICES%/pilot", "list", &format!("{ONE_WAVE} {RESULT} {options}"));
    wait_for_report(hub, &id, "/copies", 4);
    http::receive(owner, "SHOP1");
    assert_eq!(report_result(owner, "SHOP1", &id, "failed"), 204);
    wait_for_report(hub, &id, "/counts/cancelled", 3);
    id
}

/// Resumes a rollout, and waits until its four copies have these states.
#[track_caller]
fn resume(hub: &Service, id: &str, states: [&str; 4]) {
    succeeds(hub, &format!("deliveries resume {id}"), "");
    wait_for_report(hub, id, "/rollout/state", "completed");
    let count = |state: &str| states.iter().filter(|it| **it == state).count();
    wait_for_value(hub, id, "/counts", |counts| {
        counts.as_object().unwrap().iter().all(|(state, number)| *number == count(state))
    });
}

#[test]
fn shop_that_has_left_the_group_gets_the_copy_that_was_released_to_it() {
    for options in ["", KEY, RETAIN] {
        with_and_without_member("", |hub, owner| {
            let id = halt(hub, owner, options);
            succeeds(hub, "groups remove pilot SHOP2", "");
            resume(hub, &id, ["delivered", "waiting", "waiting", "waiting"]);
            let texts = ["SHOP2", "SHOP3", "SHOP5"].map(|shop| received(owner, shop).concat());
            assert_eq!(texts, ["list", "list", ""], "{options}");
        });
    }
}

/// Halts a rollout, and takes SHOP2 to SHOP4 out of its group.
fn halt_and_remove_members(gateway: &Service) -> String {
    let id = halt(gateway, gateway, RETAIN);
    succeeds(gateway, "groups remove pilot SHOP2 SHOP3 SHOP4", "");
    id
}

/// Checks that those three get the list once, each with another protocol.
fn assert_former_members_get_the_list(gateway: &Service, id: &str) {
    assert_eq!(wait_for_list(gateway, "SHOP2"), ["list"]);
    assert_eq!(pull(gateway, "SHOP3", 1), ["list"]);
    let mut client = Client::connect_and_subscribe(gateway, "SHOP4", QoS::AtLeastOnce);
    let Packet::Publish(message) = client.receive() else { panic!("expected a message") };
    assert_eq!(message.payload, "list");
    client.send(Packet::PubAck(mqtt::PubAck::new(message.pkid, None)));
    wait_for_report(gateway, id, "/counts/delivered", 4);
    assert_eq!(report(gateway, id)["copies"], 4);
}

#[test]
fn former_members_get_their_copies_after_a_restore() {
    let mut gateway = start(&[LISTED]);
    let id = halt_and_remove_members(&gateway);
    succeeds(&gateway, "backup copy", "");
    gateway.kill();
    std::fs::remove_dir_all(gateway.data()).unwrap();
    succeeds(&gateway, "restore copy", "");
    gateway.restart();
    succeeds(&gateway, &format!("deliveries resume {id}"), "");
    assert_former_members_get_the_list(&gateway, &id);
}

#[suite::postgres]
#[test]
fn former_members_get_their_copies_after_a_takeover() {
    let cluster = Cluster::start(0);
    let node = |name| Node::new(Service::prepare(GATEWAY).with_protocols(), &cluster, name, LISTED);
    let mut nodes = Nodes::start_all(["a", "b"].map(node));
    let first = nodes.active();
    let id = halt_and_remove_members(&nodes[first]);
    nodes[first].destroy();
    nodes[1 - first].wait_until(Role::Active);
    succeeds(&nodes[1 - first], &format!("deliveries resume {id}"), "");
    assert_former_members_get_the_list(&nodes[1 - first], &id);
}

#[test]
fn former_members_get_their_copies_when_an_application_resumes_through_a_remote_source() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", LISTED).with_protocols();
    gateway.restart();
    let id = halt_from(&hq, &gateway, &gateway, RETAIN);
    succeeds(&gateway, "groups remove pilot SHOP2 SHOP3 SHOP4", "");
    gateway.kill();
    put(&hq, "SYSTEM.MQE.RESUME", &id, "");
    gateway.restart();
    assert_former_members_get_the_list(&gateway, &id);
}

#[test]
fn shops_get_their_copies_after_their_group_is_dissolved() {
    for options in ["", RETAIN] {
        with_and_without_member("", |hub, owner| {
            let id = halt(hub, owner, options);
            succeeds(hub, "groups remove pilot SHOP1 SHOP2 SHOP3 SHOP4", "");
            resume(hub, &id, ["delivered", "waiting", "waiting", "waiting"]);
            assert_eq!(["SHOP2", "SHOP5"].map(|shop| received(owner, shop).concat()), ["list", ""]);
        });
    }
}

#[test]
fn retry_reaches_a_failed_shop_after_a_resend_during_the_halt() {
    with_and_without_member("", |hub, owner| {
        let id = halt(hub, owner, RETAIN);
        succeeds(hub, &format!("deliveries resend SHOP1 && gw deliveries retry {id}"), "");
        assert_eq!(wait_for_list(owner, "SHOP1"), ["list"]);
        assert_eq!(report_result(owner, "SHOP1", &id, "applied"), 204);
        assert_eq!(wait_for_list(owner, "SHOP2"), ["list"]);
        assert_eq!(received(owner, "SHOP1"), [""; 0]);
        wait_for_report(hub, &id, "/copies", 4);
    });
}

#[test]
fn retry_that_would_reach_no_shop_is_refused() {
    for has_left in [false, true] {
        with_and_without_member("", |hub, owner| {
            let id = halt(hub, owner, RETAIN);
            succeeds(hub, &format!("deliveries retry {id} --dry-run"), "sent again to 1 device that");
            if has_left {
                succeeds(hub, "groups remove pilot SHOP1", "");
            } else {
                replace_directly(hub, "SHOP1");
            }
            fails(hub, &format!("deliveries retry {id}"), "to end a pause, use `deliveries resume`");
            succeeds(hub, &format!("deliveries resume {id}"), "");
            assert_eq!(wait_for_list(owner, "SHOP2"), ["list"]);
        });
    }
}

#[test]
fn shop_that_has_moved_to_a_peer_is_named_there_until_its_copy_follows() {
    let peers = Peers::start(GATEWAY);
    let [old, new] = &peers.gateways;
    add_shops(old, 2);
    succeeds(new, "devices add SHOP9", "");
    put_at_peer(old, "old", 2);
    assert_eq!(received(old, "SHOP2"), ["old"]);
    let current = put_at_peer(new, "list", 1);
    let ids = [("PRICES", RETAIN), ("NEWS", "")].map(|(queue, options)| {
        let id = put_with_options_at_peer(old, queue, "list", &format!("{ONE_WAVE} {RESULT} {options}"), 2);
        received(old, "SHOP1");
        assert_eq!(report_result(old, "SHOP1", &id, "failed"), 204);
        wait_for_report(old, &id, "/counts/cancelled", 1);
        id
    });
    peers.move_device(0, "SHOP2 --to GATE2").assert_success();
    new.wait_until_problem(&format!("{current} may be missing at 1 device (SHOP2)"));

    fails(old, "devices remove SHOP2 --yes", "has yet to be forwarded message");

    for id in &ids {
        succeeds(old, &format!("deliveries resume {id}"), "");
        assert_eq!(wait_for_list(new, "SHOP2"), ["list"]);
        wait_for_report(old, id, "/counts/moved", 1);
        wait_for_report(old, id, "/copies", 2);
    }
    assert_eq!(new.problems(), "");
    succeeds(old, "devices remove SHOP2 --yes", "removed");
}

#[test]
fn later_list_that_was_cancelled_does_not_replace_a_withdrawn_copy() {
    with_and_without_member("", |hub, owner| {
        let id = halt(hub, owner, KEY);
        succeeds(hub, "groups remove pilot SHOP2", "");
        for shop in ["SHOP2", "SHOP3"] {
            end(hub, "cancel", &replace_directly(hub, shop));
        }
        resume(hub, &id, ["delivered", "waiting", "waiting", "waiting"]);
        assert_eq!(["SHOP2", "SHOP3"].map(|shop| received(owner, shop)), [["list"], ["list"]]);
    });
}

#[test]
fn copy_counts_as_replaced_if_its_shop_has_a_later_list() {
    for options in [KEY, RETAIN] {
        with_and_without_member("", |hub, owner| {
            let id = halt(hub, owner, &format!("{options} {SUMMARY}"));
            for shop in ["SHOP2", "SHOP3", "SHOP3"] {
                replace_directly(hub, shop);
                assert_eq!(received(owner, "SHOP3").len(), usize::from(shop == "SHOP3"));
            }
            resume(hub, &id, ["delivered", "replaced", "replaced", "waiting"]);
            let texts = ["SHOP2", "SHOP3", "SHOP4"].map(|shop| received(owner, shop).concat());
            assert_eq!(texts, ["direct", "", "list"], "{options}");

            assert_eq!(report_result(owner, "SHOP4", &id, "applied"), 204);
            let summary = replies(hub, 2).remove(1);
            assert_eq!([&summary["copies"], &summary["counts"]["replaced"]], [4, 2], "{summary}");
        });
    }
}

#[test]
fn shop_that_has_changed_its_zone_keeps_the_list_of_the_new_one() {
    with_and_without_member("", |hub, owner| {
        succeeds(hub, "devices add NORTH1 && gw groups add north NORTH1", "");
        put_version(hub, "/north", "northern", CURRENT, 1);
        let id = halt(hub, owner, RETAIN);
        succeeds(hub, "groups remove pilot SHOP2 && gw groups add north SHOP2", "");
        assert_eq!(pull(owner, "SHOP2", 1), ["northern"]);
        resume(hub, &id, ["delivered", "replaced", "waiting", "waiting"]);
        assert_eq!(received(owner, "SHOP2"), [""; 0]);
    });
}

#[test]
fn withdrawn_copies_are_settled_after_a_move_and_a_crash() {
    let mut shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    let id = halt(&shards[0], &shards[0], KEY);
    succeeds(&shards[0], "groups remove pilot SHOP2", "");
    replace_directly(&shards[0], "SHOP3");
    assert_eq!(received(&shards[0], "SHOP3"), ["direct"]);
    shards.add(1);
    shards.members("drain GATE1").assert_success();
    shards.gateways[1].kill();
    shards.restart(1);

    resume(&shards[0], &id, ["delivered", "waiting", "replaced", "waiting"]);
    assert_eq!(["SHOP2", "SHOP3"].map(|shop| received(&shards[1], shop).concat()), ["list", ""]);
}

#[test]
fn disabled_shop_that_refuses_a_correction_ends_as_it_would_without_a_halt() {
    let outcome = |is_halted: bool| {
        let gateway = start(&[LISTED]);
        let id = if is_halted {
            halt(&gateway, &gateway, RETAIN)
        } else {
            add_shops(&gateway, 4);
            succeeds(&gateway, "groups add pilot SHOP3 SHOP4", "");
            put_version(&gateway, "/pilot", "list", CURRENT, 4)
        };
        succeeds(&gateway, "devices disable SHOP2 --intake refuse --yes", "");
        if is_halted {
            resume(&gateway, &id, ["delivered", "waiting", "waiting", "waiting"]);
        }
        let correction = put_version(&gateway, "/pilot", "correction", CURRENT, 4);
        gateway
            .wait_until_problem(&format!("{correction} has failed at, or will not reach, 1 device (SHOP2)"));
        succeeds(&gateway, "devices enable SHOP2", "");
        let mut texts = received(&gateway, "SHOP2");
        succeeds(&gateway, "deliveries resend SHOP2", "");
        texts.extend(pull(&gateway, "SHOP2", 1));
        texts
    };
    assert_eq!([false, true].map(outcome), [["list", "correction"]; 2]);
}
