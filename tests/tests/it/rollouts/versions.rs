//! Every shop ends on the version that it should have, and never goes back to an older one.

use integration_tests::mq;
use mq_wire::{Chars, DataDescription, Mqmd, OpenOptions, Properties, PutOptions, prepend_properties};

use super::rollback::behind;
use super::stopping::with_and_without_member;
use super::*;

/// Returns what a shop receives until nothing is left.
pub(crate) fn received(owner: &Service, shop: &str) -> Vec<String> {
    let has_next = || {
        let request = format!("GET /v1/devices/{shop}/messages/next?wait=0");
        http::call(owner, &request, &[], "").status == 200
    };
    std::iter::from_fn(|| has_next().then(|| http::receive(owner, shop))).collect()
}

/// Puts a version, and waits until it has this number of copies.
pub(crate) fn put_version(hub: &Service, to: &str, text: &str, options: &str, copies: u64) -> String {
    let id = put(hub, &format!("PRICES%{to}"), text, &format!("--property mqe_replace=list {options}"));
    wait_for_report(hub, &id, "/copies", copies);
    id
}

/// Puts a current version for all devices at either of two peers.
pub(crate) fn put_at_peer(gateway: &Service, text: &str, copies: u64) -> String {
    put_with_options_at_peer(gateway, "PRICES", text, RETAIN, copies)
}

pub(crate) fn put_with_options_at_peer(
    gateway: &Service,
    queue: &str,
    text: &str,
    options: &str,
    copies: u64,
) -> String {
    let line =
        format!("echo {text} | gw amqsput --json --persistent {options} {queue}%/all {}", gateway.names().1);
    let put: Value = serde_json::from_str(&crate::inputs::assert_shell(gateway, &line, true, "")).unwrap();
    let id = put["message_id"].as_str().unwrap();
    wait_for_report(gateway, id, "/copies", copies);
    id.to_owned()
}

pub(crate) const CURRENT: &str = "--property mqe_retain=true";
pub(super) const WAVES: &str = "--property mqe_retain=true --property mqe_waves=pilot,100%";

#[test]
fn new_member_of_two_groups_ends_on_the_later_put() {
    with_and_without_member("[[group]]\nname = 'north'\npattern = 'NORTH*'\n", |hub, owner| {
        add_shops(hub, 3);
        succeeds(hub, "devices add NORTH0", "");
        let national = put_version(hub, "/all", "national", WAVES, 2);
        put_version(hub, "/north", "regional", CURRENT, 1);
        for pilot in ["SHOP1", "SHOP2"] {
            http::receive(owner, pilot);
        }
        wait_for_report(hub, &national, "/counts/replaced", 1);
        wait_for_report(hub, &national, "/counts/waiting", 1);
        http::receive(owner, "SHOP3");
        wait_for_report(hub, &national, "/is_current", true);

        for shop in ["NORTH1", "NORTH2", "NORTH3", "NORTH4"] {
            succeeds(hub, &format!("devices add {shop}"), "");
            assert_eq!(received(owner, shop), ["regional"], "{shop}");
        }
    });
}

#[test]
fn later_put_wins_among_versions_for_the_same_time() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 3);
        let due = SystemTime::UNIX_EPOCH.elapsed().unwrap() + Duration::from_secs(2);
        let at = format!("--property mqe_not_before={}", due.as_millis());
        let first = put_version(hub, "/all", "first", &format!("{CURRENT} {at}"), 0);
        let correction = put_version(hub, "/all", "correction", &format!("{WAVES} {at}"), 0);
        wait_for_report(hub, &first, "/copies", 3);
        wait_for_report(hub, &correction, "/counts/waiting", 2);
        for pilot in ["SHOP1", "SHOP2"] {
            assert_eq!(received(owner, pilot), ["correction"]);
        }
        wait_for_report(hub, &correction, "/copies", 3);
        assert_eq!(received(owner, "SHOP3"), ["correction"]);
    });
}

#[test]
fn wave_spares_a_shop_with_a_later_version_whose_record_is_gone() {
    with_and_without_member("delivery_record_seconds = 1\n", |hub, owner| {
        add_shops(hub, 4);
        let rollout = put_version(hub, "/all", "rollout", WAVES, 2);
        let special = put_version(hub, "SHOP3", "special", "", 1);
        assert_eq!(received(owner, "SHOP3"), ["special"]);
        wait::until("the deletion", TIMEOUT, || {
            let (status, body) = hub.get(&format!("/deliveries/{special}"));
            (status != 200 || body.contains("\"from_history\":true")).then_some(())
        });
        for pilot in ["SHOP1", "SHOP2"] {
            http::receive(owner, pilot);
        }
        wait_for_report(hub, &rollout, "/counts/waiting", 1);
        assert_eq!(report(hub, &rollout)["counts"]["replaced"], 1);
        assert_eq!([received(owner, "SHOP3"), received(owner, "SHOP4")].concat(), ["rollout"]);
    });
}

#[test]
fn cancellation_uncovers_the_current_version_only_for_shops_that_lack_it() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 2);
        let current = put_version(hub, "/all", "current", CURRENT, 2);
        assert_eq!(received(owner, "SHOP1"), ["current"]);
        let next = put_version(hub, "/all", "next", WAVES, 2);
        succeeds(hub, &format!("deliveries cancel {next} --yes"), "");
        wait_for_report(hub, &next, "/counts/cancelled", 2);

        assert_eq!([received(owner, "SHOP1"), received(owner, "SHOP2")].concat(), ["current"]);
        let report = report(hub, &current);
        assert_eq!([&report["copies"], &report["counts"]["delivered"]], [2, 2]);
    });
}

#[test]
fn shop_does_not_go_back_when_the_version_after_its_own_is_cancelled() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 2);
        put_version(hub, "/all", "current", CURRENT, 2);
        put_version(hub, "SHOP1", "special", "", 1);
        assert_eq!(received(owner, "SHOP1"), ["special"]);
        let next = put_version(hub, "/all", "next", WAVES, 2);
        succeeds(hub, &format!("deliveries cancel {next} --yes"), "");
        wait_for_report(hub, &next, "/counts/cancelled", 2);
        assert_eq!([received(owner, "SHOP1"), received(owner, "SHOP2")].concat(), ["current"]);
    });
}

#[test]
fn displaced_current_version_arrives_in_every_protocol() {
    let mut gateway = start(&[LISTED, "messages_max = 1\nwhen_full = 'drop-oldest'\n"]);
    add_shops(&gateway, 3);
    let id = put_version(&gateway, "/all", "list", CURRENT, 3);
    put(&gateway, "NEWS%/all", "news", "");
    wait_for_report(&gateway, &id, "/counts/discarded", 3);
    gateway.kill();
    gateway.restart();

    assert_eq!(received(&gateway, "SHOP1"), ["news", "list"]);
    assert_eq!(pull(&gateway, "SHOP2", 2), ["news", "list"]);
    let mut client = Client::connect_and_subscribe(&gateway, "SHOP3", QoS::AtLeastOnce);
    // The new copy is made while the client subscribes, so either message can be first.
    let mut texts = [(); 2].map(|()| {
        let Packet::Publish(message) = client.receive() else { panic!("expected a message") };
        client.send(Packet::PubAck(mqtt::PubAck::new(message.pkid, None)));
        message.payload
    });
    texts.sort();
    assert_eq!(texts, ["list", "news"]);
    wait_for_report(&gateway, &id, "/counts/delivered", 3);
    assert_eq!(report(&gateway, &id)["copies"], 3);
}

#[test]
fn current_version_arrives_when_the_special_list_that_replaced_it_is_displaced() {
    let gateway = start(&[LISTED, "messages_max = 1\nwhen_full = 'drop-oldest'\n"]);
    add_shops(&gateway, 2);
    put_version(&gateway, "/all", "list", CURRENT, 2);
    let special = put_version(&gateway, "SHOP1", "special", "", 1);
    put(&gateway, "NEWS%SHOP1", "news", "");
    wait_for_report(&gateway, &special, "/counts/discarded", 1);

    assert_eq!(received(&gateway, "SHOP1"), ["news", "list"]);
}

#[test]
fn shop_that_changes_its_zone_gets_a_national_list_that_is_later_than_that_of_the_new_zone() {
    for takes_each in [false, true] {
        with_and_without_member("", |hub, owner| {
            add_shops(hub, 2);
            succeeds(hub, "groups add north SHOP1 && gw groups add south SHOP2", "");
            for (to, copies) in [("/south", 1), ("/all", 2), ("/north", 1)] {
                put_version(hub, to, &to[1..], CURRENT, copies);
                if takes_each || to == "/north" {
                    received(owner, "SHOP1");
                }
            }
            succeeds(hub, "groups remove north SHOP1 && gw groups add south SHOP1", "");
            assert_eq!(missed::wait_for_list(owner, "SHOP1"), ["all"], "{takes_each}");
            assert!(!behind(hub).to_string().contains("SHOP1"));
        });
    }
}

#[test]
fn shop_that_changes_its_zone_gets_the_version_of_the_new_one() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 4);
        succeeds(hub, "groups add north SHOP1 SHOP2 SHOP3 && gw groups add south SHOP4", "");
        put_version(hub, "/all", "national", CURRENT, 4);
        put_version(hub, "/south", "south", CURRENT, 1);
        put_version(hub, "/north", "north", CURRENT, 3);
        for shop in ["SHOP1", "SHOP2", "SHOP3"] {
            assert_eq!(received(owner, shop), ["north"]);
        }

        succeeds(hub, "groups remove north SHOP1 && gw groups add south SHOP1", "");
        assert_eq!(received(owner, "SHOP1"), ["south"]);
        succeeds(hub, "groups add south SHOP2", "");
        assert_eq!(received(owner, "SHOP2"), [""; 0]);
        succeeds(hub, "groups remove north SHOP2", "");
        assert_eq!(received(owner, "SHOP2"), ["south"]);

        succeeds(hub, "groups remove south SHOP1 && gw groups add north SHOP1", "");
        assert_eq!(received(owner, "SHOP1"), ["north"]);
        succeeds(hub, "groups add south SHOP1 && gw groups remove north SHOP1", "");
        assert_eq!(received(owner, "SHOP1"), ["south"]);

        for change in ["remove", "add"] {
            succeeds(hub, &format!("groups {change} north SHOP3"), "");
            assert_eq!(received(owner, "SHOP3"), [""; 0], "{change}");
        }
    });
}

fn keyed(text: &str, is_retained: bool, mut md: Mqmd) -> (Mqmd, bytes::Bytes) {
    let mut properties = Properties::default();
    properties.set("mqe_replace", "list".into()).unwrap();
    properties.set("mqe_retain", is_retained.to_string().as_str().into()).unwrap();
    let (description, data) =
        prepend_properties(&properties, DataDescription::from_md(&md), &text.to_owned().into());
    description.apply_to(&mut md);
    (md, data)
}

fn put_on(date: &str) -> Mqmd {
    Mqmd { put_date: Chars::truncated(date), put_time: Chars::truncated("12000000"), ..mq::persistent() }
}

/// Puts a current version with the put time of a wrong clock.
fn put_at_time(hub: &Service, to: &str, text: &str, date: &str) -> String {
    let (md, data) = keyed(text, true, put_on(date));
    put_with_context(hub, to, md, data)
}

fn put_with_context(hub: &Service, to: &str, md: Mqmd, data: bytes::Bytes) -> String {
    let mut sender = app(hub);
    let queue =
        sender.open(&format!("PRICES%{to}"), "GATE1", OpenOptions::OUTPUT | OpenOptions::SET_ALL_CONTEXT);
    let options = PutOptions::NO_SYNCPOINT | PutOptions::SET_ALL_CONTEXT;
    let id = sender.put(queue.unwrap(), md, options, data).unwrap().msg_id.to_string();
    wait_for_value(hub, &id, "/copies", |copies| *copies != 0);
    id
}

#[test]
fn wrong_clock_neither_blocks_a_correction_nor_loses_a_version_silently() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 2);
        put_at_time(hub, "/all", "fast clock", "20990101");
        assert_eq!(received(owner, "SHOP1"), ["fast clock"]);
        let correction = put_version(hub, "/all", "correction", CURRENT, 2);
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop)), [["correction"], ["correction"]]);
        assert_eq!(hub.problems(), "");

        let slow = put_at_time(hub, "/pilot", "slow clock", "20010101");
        hub.wait_until_problem(&format!("message {slow} arrived after message {correction}"));
    });
}

#[test]
fn version_from_a_group_that_is_joined_later_does_not_follow_a_later_one_whose_record_is_gone() {
    with_and_without_member("delivery_record_seconds = 1\n", |hub, owner| {
        add_shops(hub, 4);
        succeeds(hub, "groups add north SHOP4", "");
        put_version(hub, "/north", "north", CURRENT, 1);
        let rollout = put_version(hub, "/pilot", "rollout", WAVES, 2);
        let special = put_version(hub, "SHOP3", "special", "", 1);
        assert_eq!(
            ["SHOP1", "SHOP2", "SHOP3"].map(|shop| received(owner, shop)),
            [["rollout"], ["rollout"], ["special"]]
        );
        wait_for_report(hub, &rollout, "/is_current", true);
        wait_for_report(hub, &rollout, "/copies", 0);
        wait::until("the deletion", TIMEOUT, || {
            let (status, body) = hub.get(&format!("/deliveries/{special}"));
            (status != 200 || body.contains("\"from_history\":true")).then_some(())
        });
        succeeds(hub, "groups add north SHOP1 SHOP3", "");
        assert_eq!([received(owner, "SHOP1"), received(owner, "SHOP3")].concat(), [""; 0]);
    });
}

#[test]
fn shop_takes_a_version_that_it_is_owed_along_to_a_peer() {
    let peers = Peers::start_with(GATEWAY, "[devices]\nmessages_max = 2\nwhen_full = 'drop-oldest'\n");
    let [old, new] = &peers.gateways;
    add_shops(old, 2);
    let id = put_version(old, "/all", "list", CURRENT, 2);
    for text in ["one", "two"] {
        put(old, "NEWS%SHOP1", text, "");
    }
    wait_for_report(old, &id, "/counts/discarded", 1);
    assert_eq!(http::receive(old, "SHOP1"), "one");
    peers.move_device(0, "SHOP1 --to GATE2").assert_success();
    assert_eq!(received(new, "SHOP1"), ["list", "two"]);
}

#[test]
fn shop_that_comes_from_a_peer_is_listed_and_named_if_it_has_missed_a_version() {
    let peers = Peers::start(GATEWAY);
    let [home, peer] = &peers.gateways;
    add_shops(home, 2);
    let monday = put_version(home, "/all", "monday", CURRENT, 2);
    assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(home, shop)), [["monday"], ["monday"]]);
    succeeds(peer, "devices add SHOP9", "");
    peers.move_device(0, "SHOP1 --to GATE2").assert_success();
    peers.move_device(1, "SHOP9 --to GATE1").assert_success();
    assert_eq!(behind(home), json!([["SHOP9", null, monday, "moved"]]));
    home.wait_until_problem("may be missing at 1 device (SHOP9)");

    let tuesday = put_version(home, "/all", "tuesday", CURRENT, 2);
    assert_eq!(["SHOP2", "SHOP9"].map(|shop| received(home, shop)), [["tuesday"], ["tuesday"]]);
    peers.move_device(1, "SHOP1 --to GATE1").assert_success();
    assert_eq!(behind(home), json!([["SHOP1", monday, tuesday, "moved"]]));
    home.wait_until_problem("may be missing at 1 device (SHOP1)");
    succeeds(home, "deliveries resend SHOP1", "again");
    assert_eq!(received(home, "SHOP1"), ["tuesday"]);
    assert_eq!(home.problems(), "");
}

#[test]
fn shop_that_moves_to_a_peer_before_its_wave_is_named_there_and_one_that_is_up_to_date_is_not() {
    let peers = Peers::start(GATEWAY);
    let [old, new] = &peers.gateways;
    add_shops(old, 3);
    succeeds(new, "devices add SHOP9", "");
    let monday = put_version(old, "/all", "monday", CURRENT, 3);
    assert_eq!(received(old, "SHOP3"), ["monday"]);
    put_version(old, "/all", "tuesday", WAVES, 2);
    assert_eq!(received(old, "SHOP1"), ["tuesday"]);
    let tuesday = put_at_peer(new, "tuesday", 1);
    for shop in ["SHOP1", "SHOP3"] {
        peers.move_device(0, &format!("{shop} --to GATE2")).assert_success();
    }

    new.wait_until_problem("may be missing at 1 device (SHOP3)");
    succeeds(new, "devices show SHOP3", &format!("has {monday}, should have {tuesday}"));
}

#[test]
fn list_that_is_overtaken_at_its_source_does_not_follow_the_later_one() {
    with_and_without_member("", |hub, owner| {
        add_shops(hub, 2);
        succeeds(hub, "sources stop local", "");
        let [direct, group, _] =
            [("SHOP1", "old", 1), ("/all", "old", 1), ("/all", "new", 8)].map(|(to, text, priority)| {
                let (md, data) = keyed(text, false, Mqmd { priority, ..mq::persistent() });
                let later = SystemTime::now() + Duration::from_millis(20);
                wait::until("a later put time", TIMEOUT, || (SystemTime::now() > later).then_some(()));
                app(hub).put_md(&format!("PRICES%{to}"), "GATE1", md, data).unwrap().msg_id.to_string()
            });
        succeeds(hub, "sources start local", "");
        wait_for_report(hub, &direct, "/counts/replaced", 1);
        wait_for_report(hub, &group, "/counts/replaced", 2);
        assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(owner, shop)), [["new"], ["new"]]);
        hub.wait_until_problem("has an earlier put time");
    });
}

#[test]
fn overtaken_list_does_not_follow_the_later_one_to_another_member() {
    let mut shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    let put_plain = |hub: &Service, to: &str, text: &str, date: &str, priority: i32| {
        let (md, data) = keyed(text, false, Mqmd { priority, ..put_on(date) });
        put_with_context(hub, to, md, data)
    };
    add_shops(&shards[0], 2);
    put_plain(&shards[0], "SHOP1", "new", "20240102", 8);
    put_plain(&shards[0], "/all", "new", "20240102", 8);
    assert_eq!(["SHOP1", "SHOP2"].map(|shop| received(&shards[0], shop)), [["new"], ["new"]]);
    put_plain(&shards[0], "SHOP1", "special", "20240104", 8);
    assert_eq!(received(&shards[0], "SHOP1"), ["special"]);

    shards.add(1);
    shards.members("drain GATE1").assert_success();
    shards.gateways[1].kill();
    shards.restart(1);
    let oldest = put_plain(&shards[0], "/all", "oldest", "20240101", 1);
    wait_for_report(&shards[0], &oldest, "/counts/replaced", 2);
    let between = put_plain(&shards[0], "/all", "between", "20240103", 1);
    wait_for_report(&shards[0], &between, "/copies", 2);
    assert_eq!(received(&shards[1], "SHOP1"), [""; 0]);
    assert_eq!(received(&shards[1], "SHOP2"), ["between"]);
}

/// Puts a list for a group that does not exist yet. SHOP1 gets a later one before `command` returns the first.
fn check_returned_list(source: &Service, hub: &Service, owner: &Service, command: impl Fn()) {
    add_shops(hub, 2);
    let old = put(source, "PRICES%/west", "old", "--property mqe_replace=list");
    wait::until("the refusal", TIMEOUT, || {
        (source.depth("DEV.DEAD.LETTER.QUEUE") == 1 || hub.status()["area"]["parked"] == 1).then_some(())
    });
    succeeds(hub, "groups add west SHOP1 SHOP2", "");
    let new = put(source, "PRICES%SHOP1", "new", "--property mqe_replace=list");
    // A copy is counted before a remote source has committed its batch, and is served only afterwards.
    let first_received =
        |shop| wait::until(shop, TIMEOUT, || Some(received(owner, shop)).filter(|lists| !lists.is_empty()));
    wait_for_report(hub, &new, "/copies", 1);
    assert_eq!(first_received("SHOP1"), ["new"]);

    command();
    wait_for_report(hub, &old, "/copies", 2);
    assert_eq!(first_received("SHOP2"), ["old"]);
    assert_eq!(received(owner, "SHOP1"), [""; 0]);
}

#[test]
fn refused_list_does_not_follow_a_later_one_whichever_command_returns_it() {
    for command in ["dead-letters retry --all --yes", "re-drive"] {
        with_and_without_member("", |hub, owner| {
            check_returned_list(hub, hub, owner, || succeeds(hub, command, ""));
        });
    }
}

#[test]
fn refused_list_of_a_remote_source_does_not_follow_a_later_one() {
    for is_parked in [false, true] {
        let mut hq = remote::queue_manager(GATEWAY);
        hq.restart();
        if is_parked {
            hq.mqsc("ALTER QMGR DEADQ(' ')");
        }
        let mut gateway = remote::gateway(GATEWAY, &hq, "", LISTED).with_protocols();
        gateway.restart();
        let (place, command) = if is_parked { (&gateway, "park release GATE1") } else { (&hq, "re-drive") };
        check_returned_list(&hq, &gateway, &gateway, || succeeds(place, command, ""));
    }
}
