//! Scheduled messages keep their order, hold up only their own destination, and are part of their device's backlog.

mod outcomes;

use std::time::{Duration, SystemTime};

use integration_tests::ha::{Node, Nodes};
use integration_tests::peers::Peers;
use integration_tests::postgres::Cluster;
use integration_tests::service::Service;
use integration_tests::shards::{Layout, Shards};
use integration_tests::{remote, wait};

use crate::GATEWAY;
use crate::delivery::put;
use crate::groups::{fails, start, succeeds};
use crate::inputs::assert_shell;
use crate::returning::wait_for_output;
use crate::rollouts::LISTED;
use crate::sharding::{add_devices, one_of_each};
use crate::written_bytes::pull;

/// A rule under which a refused message waits.
const STALLING: &str = "[gateway]\nundelivered = 'compat'\n";

const SMALL_TOTAL: &str = "total_bytes_max = 30000\n";

pub(crate) fn now_ms() -> u128 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis()
}

fn at(due_ms: u128) -> String {
    format!("--property mqe_not_before={due_ms}")
}

/// Schedules most of [`SMALL_TOTAL`], towards which the messages that only wait for their turn do not count.
#[track_caller]
fn fill_schedule(gateway: &Service) {
    succeeds(gateway, &format!("send SHOP2 Q {} --delay 1h", "x".repeat(25_000)), "");
}

#[suite::long]
#[test]
fn waiting_messages_keep_their_order_and_hold_up_no_other_device() {
    let gateway = start(&[LISTED, "messages_max = 1\n"]);
    succeeds(&gateway, "devices add FULL MANY FREE && gw send FULL Q 0 && gw send MANY Q 0", "");
    assert_shell(&gateway, "echo 'ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) PUT(DISABLED)' | gw runmqsc", true, "");
    let due_ms = now_ms() + 10_000;
    for number in [3, 1, 4, 2] {
        put(&gateway, "Q%FULL", &number.to_string(), &at(due_ms + 300 * number));
    }
    put(&gateway, "Q%/all", "news", &at(due_ms + 1_500));
    put(&gateway, "Q%FULL", "5", &at(due_ms + 1_500));
    assert_shell(&gateway, &format!("seq 1100 | gw amqsput Q%MANY GATE1 {}", at(due_ms)), true, "");

    wait_for_output(&gateway, "messages list FREE", "waiting");
    gateway.wait_until_problem("is due, but");
    assert_eq!(pull(&gateway, "FULL", 7), ["0", "1", "2", "3", "4", "news", "5"]);
}

#[test]
fn due_message_takes_its_place_among_those_of_an_outage() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", LISTED);
    gateway.restart();
    succeeds(&gateway, "devices add SHOP1", "");
    let due_ms = now_ms() + 3_000;
    put(&hq, "Q%/all", "due", &at(due_ms));
    wait_for_output(&gateway, "deliveries list", "/all");
    gateway.stop().assert_success();

    wait::until("the due time", Duration::from_secs(60), || (now_ms() > due_ms + 100).then_some(()));
    put(&hq, "Q%SHOP1", "correction", "");
    gateway.restart();
    assert_eq!(pull(&gateway, "SHOP1", 2), ["due", "correction"]);
}

#[test]
fn messages_that_become_due_at_a_stopped_source_are_sorted_beside_a_full_schedule() {
    let gateway = start(&[LISTED, SMALL_TOTAL]);
    succeeds(&gateway, "devices add SHOP1 SHOP2 && gw sources stop local", "");
    fill_schedule(&gateway);
    let second = "2".repeat(10_000);
    let due_ms = now_ms() + 5_000;
    put(&gateway, "Q%SHOP1", &second, &at(due_ms + 100));
    put(&gateway, "Q%SHOP1", "first", &at(due_ms));
    wait::until("the due times", Duration::from_secs(60), || (now_ms() > due_ms + 200).then_some(()));
    put(&gateway, "Q%SHOP1", "third", "");
    put(&gateway, "Q%SHOP2", "later", &at(due_ms + 3_600_000));

    succeeds(&gateway, "sources start local", "");
    assert!(pull(&gateway, "SHOP1", 3) == ["first", &second, "third"]);
    assert_eq!(gateway.depth("DEV.DEAD.LETTER.QUEUE"), 0);
}

#[test]
fn refused_message_follows_the_undelivered_rule() {
    let gateway = start(&[STALLING, LISTED]);
    succeeds(
        &gateway,
        "devices add SHOP1 && gw devices disable SHOP1 --intake refuse && gw send SHOP1 Q due --delay 3s",
        "",
    );
    gateway.wait_until_problem("is due, but");
    succeeds(&gateway, "devices add SHOP2 && gw send /all Q news", "");
    assert_eq!(pull(&gateway, "SHOP2", 1), ["news"]);
    succeeds(&gateway, "devices enable SHOP1 && gw send SHOP1 Q later", "");
    assert_eq!(pull(&gateway, "SHOP1", 3), ["due", "news", "later"]);

    succeeds(&gateway, "devices disable SHOP1 --intake refuse && gw send SHOP1 Q hopeless --delay 3s", "");
    gateway.wait_until_problem("messages set-aside");
    let id = gateway.status()["blocking"][0]["id"].clone();
    succeeds(&gateway, &format!("messages set-aside {id}"), "is now a dead letter");
    assert_eq!(gateway.depth("DEV.DEAD.LETTER.QUEUE"), 1);
}

/// Adds three shops, of which SHOP1 refuses a message that is due.
fn stall_shop(gateway: &Service) {
    succeeds(
        gateway,
        "devices add SHOP1 SHOP2 SHOP3 && gw devices disable SHOP1 --intake refuse && gw send SHOP1 Q due --delay 3s",
        "",
    );
    gateway.wait_until_problem("is due, but");
}

fn start_with_stalled_shop() -> Service {
    let gateway = start(&[STALLING, LISTED]);
    stall_shop(&gateway);
    gateway
}

#[suite::long]
#[test]
fn backlog_of_a_source_is_sorted_while_another_device_is_stalled() {
    let gateway = start_with_stalled_shop();
    succeeds(&gateway, "sources stop local", "");
    put(&gateway, "Q%/all", "1", "");
    let due_ms = now_ms() + 5_000;
    put(&gateway, "Q%SHOP2", "3", &at(due_ms));
    put(&gateway, "Q%/all", "2", "");
    wait::until("the due time", Duration::from_secs(60), || (now_ms() > due_ms + 200).then_some(()));

    succeeds(&gateway, "sources start local", "");
    assert_eq!(pull(&gateway, "SHOP2", 3), ["1", "2", "3"]);
}

#[test]
fn messages_behind_a_refused_one_leave_space_for_other_devices() {
    let gateway = start(&[
        LISTED,
        "total_bytes_max = 30000\n[[class]]\nname = 'small'\npattern = 'FULL'\nbytes_max = 8000\n",
    ]);
    assert_shell(
        &gateway,
        "gw devices add FULL FREE && echo 'ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) PUT(DISABLED)' | gw runmqsc",
        true,
        "",
    );
    let long = "x".repeat(5_000);
    succeeds(&gateway, &format!("send FULL Q {long} && gw send FULL Q {long} --delay 3s"), "");
    gateway.wait_until_problem("is due, but");

    // Each would fit in the device's queue, but together they exceed the limit for held messages.
    assert_shell(&gateway, "seq -f %01500g 16 | gw amqsput Q%FULL GATE1", true, "");
    put(&gateway, "Q%FREE", "direct", "");
    put(&gateway, "Q%FREE", "scheduled", &at(now_ms() + 1_000));
    assert_eq!(pull(&gateway, "FREE", 2), ["direct", "scheduled"]);
    succeeds(&gateway, "park list", "GATE1");
}

#[test]
fn current_message_follows_the_due_one_of_a_device_that_joins_also_after_a_restore() {
    let gateway = start_with_stalled_shop();
    succeeds(&gateway, "groups add north SHOP2", "");
    put(&gateway, "Q%/north", "prices", "--property mqe_replace=list --property mqe_retain=true");
    assert_eq!(pull(&gateway, "SHOP2", 1), ["prices"]);
    succeeds(&gateway, "groups add north SHOP1", "");
    wait_for_output(&gateway, "devices show SHOP1", "2 messages are scheduled");
    let long = "n".repeat(10_000);
    put(&gateway, "Q%/north", &long, "");
    assert!(pull(&gateway, "SHOP2", 1) == [long.as_str()]);
    succeeds(&gateway, "store backup backup", "");

    let mut restored =
        Service::prepare(GATEWAY).with_protocols().with_config(&[STALLING, LISTED, SMALL_TOTAL].concat());
    succeeds(&restored, &format!("store restore {}/backup", gateway.folder().display()), "");
    restored.restart();
    fill_schedule(&restored);
    succeeds(&restored, "devices enable SHOP1", "");
    assert!(pull(&restored, "SHOP1", 3) == ["due", "prices", &long]);
    succeeds(&restored, "deliveries list", "2 delivered");
}

#[test]
fn held_copy_that_a_custom_rule_discards_counts_in_its_delivery() {
    let gateway = start(&["[gateway]\nundelivered = 'discard-news'\n", LISTED]);
    stall_shop(&gateway);
    put(&gateway, "NEWS%/all", "news", "");
    wait_for_output(&gateway, "devices show SHOP1", "2 messages are scheduled");

    let id = gateway.status()["blocking"][0]["id"].clone();
    succeeds(&gateway, &format!("messages set-aside {id}"), "");
    wait_for_output(&gateway, "deliveries list", "1 discarded");
    assert_eq!(gateway.depth("DEV.DEAD.LETTER.QUEUE"), 1);
}

#[test]
fn held_copies_count_in_their_delivery_and_wave() {
    let mut gateway = start_with_stalled_shop();
    let rollout = put(&gateway, "Q%/all", "wave", "--property mqe_waves=100%");
    put(&gateway, "Q%/all", "news", "");
    let cancelled = put(&gateway, "Q%/all", "slip", "");
    for shop in ["SHOP2", "SHOP3"] {
        assert_eq!(pull(&gateway, shop, 3), ["wave", "news", "slip"]);
    }
    let rows =
        |gateway: &Service, text| assert_shell(gateway, "gw deliveries list", true, "").matches(text).count();
    assert_eq!(
        [rows(&gateway, "Q%/all"), rows(&gateway, "1 pending"), rows(&gateway, "finished")],
        [3, 3, 0]
    );
    succeeds(&gateway, &format!("deliveries show {rollout} | grep ^SHOP1"), "waiting");

    gateway.kill();
    gateway.restart();
    succeeds(&gateway, &format!("deliveries cancel {cancelled} --yes && gw devices enable SHOP1"), "");
    assert_eq!(pull(&gateway, "SHOP1", 3), ["due", "wave", "news"]);
    assert_eq!(
        [rows(&gateway, "Q%/all"), rows(&gateway, "3 delivered"), rows(&gateway, "1 cancelled")],
        [3, 2, 1]
    );
}

#[suite::postgres]
#[test]
fn held_copies_keep_their_order_and_limits_in_a_takeover() {
    let cluster = Cluster::start(0);
    let config = [STALLING, LISTED, SMALL_TOTAL].concat();
    let node = |name| Node::new(Service::prepare(GATEWAY).with_protocols(), &cluster, name, &config);
    let mut nodes = Nodes::start_all(["a", "b"].map(node));
    let first = nodes.active();
    stall_shop(&nodes[first]);
    let news = "n".repeat(10_000);
    put(&nodes[first], "Q%/all", &news, "");
    for shop in ["SHOP2", "SHOP3"] {
        assert!(pull(&nodes[first], shop, 1) == [news.as_str()]);
    }

    nodes[first].destroy();
    let second = nodes.active();
    fill_schedule(&nodes[second]);
    succeeds(&nodes[second], "devices enable SHOP1 && gw send SHOP1 Q later", "");
    assert!(pull(&nodes[second], "SHOP1", 3) == ["due", &news, "later"]);
}

#[suite::long]
#[test]
fn due_message_of_a_stopped_member_holds_up_no_other_member() {
    let mut shards = Shards::start(
        GATEWAY,
        Layout { members: 1, config: "sharding.queue_messages_max = 1", ..Layout::default() },
    );
    shards.add(1);
    let [near, far] = one_of_each(&shards, &add_devices(&shards, 24));
    shards.gateways[1].kill();
    let due_ms = now_ms() + 5_000;
    for (offset, address) in (0..).zip([&far, &far, "/all"]) {
        put(&shards[0], &format!("Q%{address}"), &offset.to_string(), &at(due_ms + offset));
    }

    assert_eq!(pull(&shards[0], &near, 1), ["2"]);
    shards.restart(1);
    assert_eq!(pull(&shards[1], &far, 3), ["0", "1", "2"]);
}

#[suite::long]
#[test]
fn due_message_that_a_hub_refuses_holds_up_no_device() {
    let shards = Shards::start(GATEWAY, Layout { config: NORTH, ..Layout::default() });
    let hub = &shards[0];
    assert_shell(
        hub,
        "gw devices add N1 S1 && echo 'ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) PUT(DISABLED)' | gw runmqsc",
        true,
        "",
    );
    put(hub, "Q%/north", "due", &at(now_ms() + 8_000));
    wait_for_output(hub, "deliveries list --scheduled", "/north");
    set_senders(hub, "other");

    hub.wait_until_problem("PUT_INHIBITED");
    put(hub, "Q%S1", "later", "");
    assert_eq!(pull(hub, "S1", 1), ["later"]);
    hub.mqsc("ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) PUT(ENABLED)");
    wait_for_output(hub, "dead-letters list", "NOT_AUTHORIZED");
}

#[test]
fn due_message_that_a_member_refuses_holds_up_no_other_device() {
    let config = &format!("{STALLING}{LISTED}messages_max = 1\n");
    let shards = Shards::start(GATEWAY, Layout { config, ..Layout::default() });
    let hub = &shards[0];
    succeeds(hub, "devices add FULL SHUT FREE && gw devices disable SHUT --intake refuse", "");
    put(hub, "Q%FULL", "0", "");
    let due_ms = now_ms() + 2_000;
    for (number, device) in (1..).zip(["FULL", "SHUT", "NEW", "FULL", "FREE"]) {
        put(hub, &format!("Q%{device}"), &number.to_string(), &at(due_ms + number));
    }

    assert_eq!(pull(hub, "FREE", 1), ["5"]);
    succeeds(hub, "devices enable SHUT && gw park release NEW", "");
    assert_eq!(pull(hub, "FULL", 3), ["0", "1", "4"]);
    assert_eq!(pull(hub, "SHUT", 1), ["2"]);
    assert_eq!(pull(hub, "NEW", 1), ["3"]);
}

const NORTH: &str = "[[group]]\nname = 'north'\npattern = 'N*'\nsenders = ['*']\n";

fn set_senders(gateway: &Service, user: &str) {
    let edit = format!("sed -i \"s/^senders.*/senders = ['{user}']/\" {}", gateway.config_file().display());
    assert_shell(gateway, &format!("{edit} && gw reload"), true, "");
}

fn check_records_of_refusals(gateway: &Service) {
    succeeds(gateway, "devices add N1 && gw devices disable N1 --intake refuse", "");
    let options = format!("{} --property mqe_summary=true --reply-to DEV.QUEUE.2", at(now_ms() + 10_000));
    let addresses = ["N1", "/north"];
    let [cancelled, wanted] = ["cancelled", "wanted"]
        .map(|text| addresses.map(|to| put(gateway, &format!("Q%{to}"), text, &options)));
    wait_for_output(gateway, "deliveries list --scheduled", &wanted[1]);
    set_senders(gateway, "other");
    wait::until("the summaries and letters", Duration::from_secs(60), || {
        ["DEV.QUEUE.2", "DEV.DEAD.LETTER.QUEUE"].iter().all(|queue| gateway.depth(queue) == 4).then_some(())
    });
    let summaries = assert_shell(gateway, "gw amqsget DEV.QUEUE.2 --wait 0", true, "");
    assert_eq!(summaries.matches(r#""dead_lettered":1"#).count(), 4, "{summaries}");

    set_senders(gateway, "*");
    for id in &cancelled {
        succeeds(gateway, &format!("deliveries cancel {id}"), "");
    }
    succeeds(gateway, "devices enable N1 && gw dead-letters retry --all --yes && gw send N1 Q last", "");
    assert_eq!(pull(gateway, "N1", 3), ["wanted", "wanted", "last"]);
    for id in wanted.iter().chain(&cancelled) {
        wait_for_output(gateway, &format!("deliveries show {id} --json | tr -d ' '"), r#""dead_lettered":0"#);
    }
}

#[suite::long]
#[test]
fn refused_due_message_is_counted_and_can_be_cancelled() {
    check_records_of_refusals(&start(&[NORTH]));
    check_records_of_refusals(&Shards::start(GATEWAY, Layout { config: NORTH, ..Layout::default() })[0]);
}

fn check_backlog(gateway: &Service) {
    succeeds(
        gateway,
        "devices add OLD NEW && gw send OLD Q wipe --delay 1d && gw send OLD Q update --delay 2d",
        "",
    );
    succeeds(gateway, "devices show OLD", "2 messages are scheduled");
    let first = "$(gw messages list OLD | awk '/scheduled/ && !found++ { print $1 }')";
    succeeds(gateway, &format!("messages show OLD {first}"), "wipe");
    succeeds(gateway, &format!("messages remove OLD {first}"), "from the schedule");

    fails(gateway, "devices remove OLD --yes", "1 scheduled message");
    succeeds(gateway, "devices purge OLD --dry-run", "1 scheduled message would be purged");
    succeeds(gateway, "devices remove OLD --mode return --yes", "1 scheduled message is returned");
    wait_for_output(gateway, "dead-letters list", "OLD");
    succeeds(gateway, "dead-letters redirect --all --yes --to-device NEW", "");
    succeeds(gateway, "devices purge NEW --yes", "1 scheduled message is purged");

    succeeds(
        gateway,
        "send NEW Q wipe --delay 1d && gw devices remove NEW --mode purge --yes",
        "1 scheduled message is purged",
    );
    succeeds(gateway, "deliveries list --scheduled --json", "[]");
}

#[test]
fn commands_for_a_device_cover_its_scheduled_messages() {
    check_backlog(&start(&[LISTED]));
}

#[suite::long]
#[test]
fn rule_cannot_make_a_groups_message_wait_at_a_hub() {
    let config = &format!("{STALLING}{LISTED}total_bytes_max = 30000\n");
    let shards = Shards::start(GATEWAY, Layout { config, ..Layout::default() });
    let hub = &shards[0];
    succeeds(hub, "devices add SHOP1 SHOP2 && gw groups add north SHOP2", "");
    let long = put(hub, "Q%/north", &"x".repeat(20_000), &at(now_ms() + 8_000));
    wait_for_output(hub, "deliveries list --scheduled", &long);
    assert_shell(
        hub,
        &format!("sed -i 's/= 30000/= 9000/' {} && gw reload", hub.config_file().display()),
        true,
        "",
    );
    wait_for_output(hub, "dead-letters list --json", &long);

    put(hub, "NEWS%SHOP1", "news", "");
    assert_eq!(pull(hub, "SHOP1", 1), ["news"]);
}

#[test]
fn hub_adds_the_scheduled_messages_of_a_members_device() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    shards.add(1);
    shards.members("drain GATE1").assert_success();
    check_backlog(&shards[0]);
}

#[test]
fn scheduled_messages_follow_their_device_on_request() {
    let Peers { gateways: [mut old, mut new], .. } = Peers::start(GATEWAY);
    succeeds(
        &old,
        "devices add SHOP1 && gw send SHOP1 Q tomorrow --delay 1d && gw send SHOP1 Q soon --delay 3s",
        "",
    );
    fails(&old, "devices move SHOP1 --scheduled", "has not moved");
    let news = put(&old, "Q%/all", "news", &at(now_ms() + 3_600_000));
    wait_for_output(&old, "devices move SHOP1 --to GATE2 --dry-run 2>&1", "it will miss 1 scheduled message");
    succeeds(&old, &format!("deliveries cancel {news} --yes"), "");
    succeeds(&old, "devices move SHOP1 --to GATE2 2>&1", "`devices move SHOP1 --scheduled`");
    fails(&old, "devices remove SHOP1 --yes", "`devices move SHOP1 --scheduled`");

    new.kill();
    succeeds(&old, "devices move 'SHOP*' --scheduled --wait 0 --yes", "will follow");
    old.wait_until_problem("are waiting to follow to gateway GATE2");
    succeeds(&old, "devices move SHOP1 --scheduled --wait 0", "");
    assert!(old.problems().contains("`devices move SHOP1 --adopt`"));
    old.wait_until_problem("127.0.0.1");
    succeeds(&old, "store backup backup", "");
    old.kill();
    std::fs::remove_dir_all(old.data()).unwrap();
    succeeds(&old, "store restore backup", "");
    old.restart();
    new.restart();
    wait_for_output(&old, "deliveries list --scheduled --json", "[]");
    succeeds(&old, "devices move SHOP1 --scheduled && gw devices remove SHOP1 --yes", "");
    old.kill();
    assert_eq!(pull(&new, "SHOP1", 1), ["soon"]);
    succeeds(&new, "devices show SHOP1", "1 message is scheduled");
}

#[test]
fn message_on_its_way_to_the_peer_is_listed_and_can_be_cancelled() {
    let Peers { gateways: [old, new], proxy } = Peers::start(GATEWAY);
    succeeds(&old, "devices add SHOP1", "");
    let [slip, prices] = ["slip", "prices"].map(|text| put(&old, "Q%SHOP1", text, &at(now_ms() + 3_600_000)));
    wait_for_output(&old, "devices show SHOP1", "2 messages are scheduled");
    proxy.refuse(|frame| frame.windows(4).any(|bytes| bytes == b"slip"));
    succeeds(&old, "devices move SHOP1 --to GATE2 && gw devices move SHOP1 --scheduled --wait 0", "");
    old.wait_until_problem("is waiting for gateway GATE2");

    succeeds(&old, "deliveries list --scheduled", &slip);
    succeeds(&old, &format!("deliveries show {slip} --json"), r#""state":"scheduled""#);
    let untracked = put(&old, "Q%SHOP1", "plain", "");
    for message in [&slip, &untracked] {
        wait_for_output(&old, &format!("deliveries cancel {message} --dry-run"), "undecided: 1");
    }
    succeeds(&old, &format!("deliveries cancel {slip} --yes"), "undecided: 1");
    proxy.refuse(|_| false);
    wait_for_output(&new, "deliveries list --scheduled", &prices);
    succeeds(&new, "devices show SHOP1", "1 message is scheduled");
    succeeds(&new, &format!("deliveries show {slip}"), "cancelled");
    wait_for_output(&old, "deliveries list --json", "[]");
}

#[test]
fn scheduled_messages_leave_a_full_gateway() {
    let Peers { gateways: [old, new], .. } = Peers::start_with(GATEWAY, "[devices]\ntotal_messages_max = 1");
    succeeds(&old, "devices add SHOP1 FULL && gw send SHOP1 Q tomorrow --delay 1d && gw send FULL Q now", "");
    succeeds(&old, "devices move SHOP1 --to GATE2 && gw devices move SHOP1 --scheduled", "");
    succeeds(&new, "devices show SHOP1", "1 message is scheduled");
}

#[test]
fn dead_letters_of_a_moved_backlog_return_to_the_new_gateway() {
    let Peers { gateways: [mut old, new], .. } = Peers::start(GATEWAY);
    let config = std::fs::read_to_string(old.config_file()).unwrap();
    std::fs::write(old.config_file(), config.replace("[gateway]", "[gateway]\naliases = ['NORTH']")).unwrap();
    old.kill();
    old.restart();
    old.mqsc("DEFINE QREMOTE(NORTH) RQMNAME(NORTH) XMITQ(GATE1)");
    assert_shell(
        &old,
        "gw devices add SHOP1 && echo waiting | gw amqsput --persistent Q%SHOP1 NORTH",
        true,
        "",
    );
    put(&old, "Q%/all", "copy", "");
    put(&old, "Q%SHOP1", "scheduled", &at(now_ms() + 3_600_000));
    wait_for_output(&old, "devices show SHOP1", "1 message is scheduled");
    wait_for_output(&old, "messages list SHOP1 | grep -c waiting", "2");
    succeeds(&old, "devices move SHOP1 --to GATE2 && gw devices move SHOP1 --scheduled", "");

    succeeds(&new, "devices remove SHOP1 --mode return --yes", "");
    wait_for_output(&new, "dead-letters list --device SHOP1 | grep -c SHOP1", "3");
    succeeds(&new, "devices add SHOP1 && gw dead-letters retry --all --yes", "");
    assert_eq!(pull(&new, "SHOP1", 2), ["waiting", "copy"]);
    wait_for_output(&new, "devices show SHOP1", "1 message is scheduled");
}

#[suite::long]
#[test]
fn gateway_that_took_a_scheduled_message_orders_and_cancels_it_after_a_move() {
    let Peers { gateways: [old, mut new], .. } = Peers::start(GATEWAY);
    succeeds(&old, "devices add SHOP1", "");
    let due_ms = now_ms() + 12_000;
    put(&old, "Q%SHOP1", "2", &at(due_ms));
    let slip = put(&old, "Q%SHOP1", "slip", &at(due_ms));
    wait_for_output(&old, "devices show SHOP1", "2 messages are scheduled");
    succeeds(&old, &format!("devices move SHOP1 --to GATE2 && gw deliveries cancel {slip} --yes"), "");

    new.kill();
    put(&old, "Q%SHOP1", "1", "");
    wait::until("the due time", Duration::from_secs(60), || (now_ms() > due_ms + 200).then_some(()));
    put(&old, "Q%SHOP1", "3", "");
    new.restart();
    assert_eq!(pull(&new, "SHOP1", 3), ["1", "2", "3"]);
}

#[suite::long]
#[test]
fn scheduled_messages_return_to_their_places() {
    let peers = Peers::start(GATEWAY);
    let [old, new] = &peers.gateways;
    let soon = at(now_ms() + 20_000);
    succeeds(
        old,
        &format!(
            "devices add SHOP1 && gw send SHOP1 Q first {soon} && gw send SHOP1 TOMORROW last --delay 1d"
        ),
        "",
    );
    peers.move_device(0, &format!("SHOP1 --to {}", new.names().1)).assert_success();
    succeeds(old, "devices move SHOP1 --scheduled", "2 scheduled messages");
    succeeds(old, &format!("send /all Q second {soon}"), "");
    peers.move_device(1, &format!("SHOP1 --to {}", old.names().1)).assert_success();

    succeeds(new, "devices move SHOP1 --scheduled", "");
    succeeds(old, "deliveries list --scheduled", "TOMORROW");
    fails(old, "deliveries list --scheduled | grep moved", "");
    wait_for_output(old, "messages list SHOP1", "waiting");
    assert_eq!(pull(old, "SHOP1", 2), ["first", "second"]);
}

/// Checks that a due message for the device N1, which exceeds the total, holds up no other device.
fn check_due_beyond_total(address: &str, is_sharded: bool) {
    let config = &format!("{LISTED}total_bytes_max = 100000\n{NORTH}");
    let check = |gateway: &Service| {
        let [first, second, due] = ["a", "b", "c"].map(|letter| letter.repeat(45_000));
        succeeds(gateway, "devices add N1 FREE", "");
        let due_ms = now_ms() + 5_000;
        put(gateway, address, &due, &at(due_ms));
        put(gateway, "Q%/all", "news", &at(due_ms + 10));
        put(gateway, "Q%N1", &first, "");
        put(gateway, "Q%N1", &second, "");

        assert_eq!(pull(gateway, "FREE", 1), ["news"]);
        put(gateway, "Q%N1", "direct", "");
        put(gateway, "Q%/all", "later", "");
        assert_eq!(pull(gateway, "FREE", 1), ["later"]);
        assert!(pull(gateway, "N1", 6) == [&first, &second, &due, "news", "direct", "later"]);
    };
    if is_sharded {
        check(&Shards::start(GATEWAY, Layout { config, ..Layout::default() })[0]);
    } else {
        check(&start(&[config]));
    }
}

#[suite::long]
#[test]
fn due_message_beyond_a_members_total_holds_up_no_other_device() {
    check_due_beyond_total("Q%N1", true);
    check_due_beyond_total("Q%/north", true);
}

#[suite::long]
#[test]
fn waiting_group_message_holds_up_only_its_own_members() {
    check_due_beyond_total("Q%/north", false);
}

#[suite::long]
#[test]
fn messages_with_one_time_keep_their_order_beside_a_large_waiting_group() {
    let gateway = start(&[STALLING, LISTED, NORTH]);
    succeeds(&gateway, "devices add FREE $(seq -f N%g 1100)", "");
    let due_ms = now_ms() + 10_000;
    let id = put(&gateway, "Q%/north", "due", &at(due_ms - 2_000));
    wait_for_output(&gateway, "deliveries list --scheduled", &id);
    set_senders(&gateway, "nobody");
    put(&gateway, "Q%/all", "news", &at(due_ms));
    assert_shell(&gateway, &format!("seq 1000 | gw amqsput Q%FREE GATE1 {}", at(due_ms)), true, "");

    // A connected device would get its copy early.
    wait_for_output(&gateway, "messages list FREE", "waiting");
    assert_eq!(pull(&gateway, "FREE", 3), ["news", "1", "2"]);
    put(&gateway, "Q%N999", "direct", "");
    set_senders(&gateway, "*");
    assert_eq!(pull(&gateway, "N999", 3), ["due", "news", "direct"]);
}

#[test]
fn cancelled_letter_is_not_scheduled_again() {
    let gateway = start(&[LISTED]);
    succeeds(&gateway, "devices add SHOP1", "");
    let id = put(&gateway, "Q%SHOP1", "cancelled", &at(now_ms() + 3_600_000));
    wait_for_output(&gateway, "deliveries list --scheduled", &id);
    succeeds(&gateway, "devices remove SHOP1 --mode return --yes", "");
    wait_for_output(&gateway, "dead-letters list", "SHOP1");

    succeeds(&gateway, &format!("devices add SHOP1 && gw deliveries cancel {id}"), "");
    succeeds(&gateway, "dead-letters retry --all --yes", "");
    succeeds(&gateway, &format!("deliveries show {id} --json | tr -d ' '"), r#""cancelled":1"#);
    succeeds(&gateway, "devices remove SHOP1 --yes", "");
}
