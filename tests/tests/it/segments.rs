//! Segmented and grouped messages: joined, carried with their fields, or reported when a part is missing.

mod missing_parts;

use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::ha::Nodes;
use integration_tests::linked::app;
use integration_tests::mq::{self, Mq};
use integration_tests::mqtt::{Client, Packet, QoS};
use integration_tests::peers::{Peers, move_device};
use integration_tests::postgres::Cluster;
use integration_tests::service::Service;
use integration_tests::{expect, remote, wait};
use mq_wire::{
    Ccsid, DataDescription, GroupId, MessageFlags, Mqmd, MsgId, Properties, Reason, ReportOptions,
    prepend_properties,
};

use crate::groups::{fails, start, succeeds};
use crate::http::{Response, call};
use crate::large_messages::expect_notice;
use crate::{DEVICE_SIM, GATEWAY};

const JOIN: &str = "[gateway]\nsegments = 'join'\n";
const DEAD_LETTERS: &str = "DEV.DEAD.LETTER.QUEUE";
const TIMEOUT: Duration = Duration::from_secs(120);
const MORE: MessageFlags = MessageFlags::SEGMENT;
const LAST: MessageFlags = MessageFlags::LAST_SEGMENT;

fn part(group: u8, offset: i32, msg_flags: MessageFlags) -> Mqmd {
    Mqmd {
        version: 2,
        group_id: GroupId([group; 24]),
        offset,
        msg_flags,
        ccsid: Ccsid::UTF_8,
        ..mq::persistent()
    }
}

fn put(app: &mut Mq, md: Mqmd, data: impl AsRef<[u8]>) {
    app.put_md("Q%DEV_1", "GATE1", md, data.as_ref().to_vec()).unwrap();
}

fn take(gateway: &Service) -> Response {
    let next = call(gateway, "GET messages/next?wait=30", &[], "");
    assert_eq!(call(gateway, &format!("DELETE messages/{}", next.header("mq-uid")), &[], "").status, 204);
    next
}

fn wait_for_letters(queue_manager: &Service, count: u64) {
    wait::until("the dead letters", TIMEOUT, || (queue_manager.depth(DEAD_LETTERS) == count).then_some(()));
}

/// Runs a test with a local source, and then with a remote one at the given queue manager.
fn with_each_source(config: &str, test: impl Fn(&mut Service, Option<&Service>)) {
    test(&mut start(&[JOIN, config]), None);
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway =
        remote::gateway(GATEWAY, &hq, "", &format!("{JOIN}local = false\n{config}")).with_protocols();
    gateway.restart();
    test(&mut gateway, Some(&hq));
}

#[test]
fn interleaved_and_repeated_segments_are_joined_across_a_kill() {
    with_each_source("", |gateway, hq| {
        let mut sender = app(hq.unwrap_or(gateway));
        put(&mut sender, part(1, 0, MORE), "total=12");
        put(&mut sender, part(2, 3, LAST), b"\xBCn");
        put(&mut sender, part(1, 0, MORE), "total=12");
        put(&mut sender, mq::persistent(), "before");
        assert_eq!(take(gateway).body, "before");
        gateway.kill();
        gateway.restart();

        let mut sender = app(hq.unwrap_or(gateway));
        put(&mut sender, Mqmd { ccsid: Ccsid(500), ..part(1, 8, MORE) }, b"\xF5\xF0\x4B");
        put(&mut sender, part(2, 0, MORE), b"gr\xC3");
        put(&mut sender, part(1, 11, LAST), "00");
        put(&mut sender, mq::persistent(), "after");
        assert_eq!([(); 3].map(|()| take(gateway).body), ["grün", "total=1250.00", "after"]);

        // A segment that had been left behind would conflict with these.
        gateway.kill();
        gateway.restart();
        let mut sender = app(hq.unwrap_or(gateway));
        put(&mut sender, part(1, 0, MORE), "a");
        put(&mut sender, part(1, 1, LAST), "b");
        assert_eq!(take(gateway).body, "ab");
    });
}

#[test]
fn joined_member_is_the_last_if_its_last_segment_is() {
    let gateway = start(&[JOIN]);
    let mut sender = app(&gateway);
    put(&mut sender, part(1, 2, LAST | MessageFlags::LAST_MSG_IN_GROUP), "o");
    put(&mut sender, part(1, 0, MORE | MessageFlags::MSG_IN_GROUP), "tw");
    let whole = take(&gateway);
    assert_eq!((whole.body.as_str(), whole.header("mq-group-last")), ("two", "true"));
}

#[test]
fn message_that_begins_again_does_not_get_the_end_of_the_first() {
    let gateway = start(&[JOIN]);
    let mut sender = app(&gateway);
    for (group, end) in [(1, "22"), (2, "00")] {
        put(&mut sender, part(group, 0, MORE), "total=12");
        put(&mut sender, part(group, 11, LAST), "00");
        put(&mut sender, part(group, 0, MORE), "total=12");
        put(&mut sender, part(group, 8, MORE), format!("{group}{group}."));
        put(&mut sender, part(group, 11, LAST), end);
    }
    assert_eq!(take(&gateway).body, "total=1222.00");
    wait_for_letters(&gateway, 5);
}

#[test]
fn trace_knows_each_segment() {
    with_each_source("", |gateway, hq| {
        let mut sender = app(hq.unwrap_or(gateway));
        let [waiting, first, last] = [part(1, 0, MORE), part(2, 0, MORE), part(2, 1, LAST)]
            .map(|md| sender.put_md("Q%DEV_1", "GATE1", md, "a").unwrap().msg_id);
        take(gateway);
        succeeds(gateway, &format!("trace {waiting}"), "kept for joining");
        succeeds(gateway, &format!("trace {last}"), &format!("it completes message {first}"));
        succeeds(gateway, &format!("trace {first}"), "delivered");
    });
}

#[test]
fn segment_of_another_message_with_the_same_group_id_is_never_joined() {
    with_each_source("", |gateway, hq| {
        let send = |gateway: &Service, segments: &[(i32, &str)]| {
            let mut sender = app(hq.unwrap_or(gateway));
            for &(offset, text) in segments {
                put(&mut sender, part(1, offset, if offset == 0 { MORE } else { LAST }), text);
            }
        };
        send(gateway, &[(0, "total="), (6, "11"), (6, "11"), (0, "total="), (6, "22")]);
        assert_eq!([take(gateway).body, take(gateway).body], ["total=11", "total=22"]);
        wait_for_letters(hq.unwrap_or(gateway), 1);
        gateway.kill();
        gateway.restart();

        // Neither a retried repeat nor the rest of a message without its start may shift the later ones.
        succeeds(hq.unwrap_or(gateway), "dead-letters retry --all --yes", "");
        send(gateway, &[(6, "33"), (0, "total="), (6, "44"), (0, "total="), (6, "44")]);
        assert_eq!([take(gateway).body, take(gateway).body], ["total=44", "total=44"]);
        gateway.wait_until_problem("an earlier message has had its GroupId");
    });
}

#[test]
fn retry_joins_only_the_right_segments_of_a_reused_group_id() {
    let gateway = start(&[JOIN, "segment_wait_seconds_max = 2\n"]);
    let mut sender = app(&gateway);
    put(&mut sender, part(1, 0, MORE), "north=");
    wait_for_letters(&gateway, 1);
    succeeds(&gateway, "sources pause --all --yes", "");
    put(&mut sender, part(1, 6, LAST), "11");
    put(&mut sender, part(1, 0, MORE), "south=");
    put(&mut sender, part(1, 6, LAST), "22");
    put(&mut sender, part(1, 6, LAST), "22");
    succeeds(&gateway, "sources start", "");
    wait_for_letters(&gateway, 3);

    succeeds(&gateway, "dead-letters retry --all --yes", "");
    assert_eq!([take(&gateway).body, take(&gateway).body], ["south=22", "north=11"]);
    wait_for_letters(&gateway, 1);
    succeeds(&gateway, "dead-letters list", "2258");
}

#[test]
fn retried_segment_joins_the_missing_one_in_either_order() {
    let mut gateway = start(&[JOIN, "segment_wait_seconds_max = 1\n"]);
    put(&mut app(&gateway), part(1, 1, LAST), "b");
    put(&mut app(&gateway), part(2, 0, MORE), "c");
    wait_for_letters(&gateway, 2);
    gateway.stop();
    let config = std::fs::read_to_string(gateway.config_file()).unwrap();
    std::fs::write(gateway.config_file(), config.replace("segment_wait_seconds_max = 1\n", "")).unwrap();
    gateway.restart();

    put(&mut app(&gateway), part(1, 0, MORE), "a");
    succeeds(&gateway, "dead-letters retry --all --yes", "");
    put(&mut app(&gateway), part(2, 1, LAST), "d");
    assert_eq!([take(&gateway).body, take(&gateway).body], ["ab", "cd"]);
}

/// Leaves one message joined and another incomplete.
fn begin_two_messages(gateway: &Service) {
    let mut sender = app(gateway);
    put(&mut sender, part(1, 0, MORE), "before, ");
    put(&mut sender, part(2, 0, MORE), "total=");
    put(&mut sender, part(2, 6, LAST), "11");
    gateway.wait_until_transferred();
}

fn finish_two_messages(gateway: &Service) {
    let mut sender = app(gateway);
    put(&mut sender, part(2, 6, LAST), "11");
    put(&mut sender, part(2, 0, MORE), "other=");
    put(&mut sender, part(1, 8, LAST), "after");
    assert_eq!(crate::written_bytes::pull(gateway, "DEV_1", 2), ["total=11", "before, after"]);
}

#[test]
fn joining_continues_from_a_backup() {
    let gateway = start(&[JOIN]);
    begin_two_messages(&gateway);
    succeeds(&gateway, "store backup backup", "");
    let mut restored = Service::prepare(GATEWAY).with_config(JOIN);
    succeeds(&restored, &format!("store restore {}/backup", gateway.folder().display()), "");
    restored.restart();
    finish_two_messages(&restored);
}

#[suite::postgres]
#[test]
fn joining_continues_after_a_takeover() {
    let cluster = Cluster::start(0);
    let mut nodes = Nodes::start(GATEWAY, &cluster, 2, JOIN);
    let old = nodes.active();
    begin_two_messages(&nodes[old]);
    nodes[old].destroy();
    let new = nodes.active();
    finish_two_messages(&nodes[new]);
}

#[test]
fn segments_that_cannot_be_joined_become_dead_letters() {
    with_each_source("segment_wait_seconds_max = 2\n", |gateway, hq| {
        let queue_manager = hq.unwrap_or(gateway);
        let mut sender = app(queue_manager);
        succeeds(gateway, "sources pause --all --yes", "");
        put(&mut sender, part(1, 0, MORE), "alone");
        put(&mut sender, part(2, 0, MORE), "over");
        put(&mut sender, part(2, 3, LAST), "lap");
        put(&mut sender, part(3, 9_000_000, LAST), "far");
        put(&mut sender, Mqmd { ccsid: Ccsid(819), ..part(4, 0, MORE) }, "one");
        put(&mut sender, part(4, 3, LAST), "€");
        put(&mut sender, mq::persistent(), "after");
        succeeds(gateway, "sources start", "");
        assert_eq!(take(gateway).body, "after");

        wait_for_letters(queue_manager, 6);
        for reason in ["2030", "2242", "2243", "2251"] {
            succeeds(queue_manager, "dead-letters list", reason);
        }
        gateway.wait_until_problem("a segmented message for Q%DEV_1 at GATE1 was not delivered");
    });
}

#[test]
fn retried_letters_of_segments_are_joined() {
    let gateway = start(&[JOIN, "segment_wait_seconds_max = 2\n"]);
    put(&mut app(&gateway), part(1, 0, MORE), "too ");
    wait_for_letters(&gateway, 1);
    succeeds(&gateway, "dead-letters retry --all --yes", "1 segmented message cannot be delivered until");
    wait_for_letters(&gateway, 1);
    put(&mut app(&gateway), part(1, 4, LAST), "late");
    wait_for_letters(&gateway, 2);
    succeeds(&gateway, "dead-letters retry --all --yes", "");
    assert_eq!(take(&gateway).body, "too late");
}

#[test]
fn message_from_retried_letters_is_checked_for_duplicates() {
    let exits = "[[exit]]\nkind = 'destination-rewrite'\n[[exit]]\nkind = 'deduplicate'\ndata = 'key=property:order'\n";
    let gateway = start(&[JOIN, "segment_wait_seconds_max = 2\n", exits]);
    let put_order = |order: u8, md: Mqmd, text: &'static str| {
        let mut properties = Properties::default();
        properties.set("order", order.to_string().as_str().into()).unwrap();
        let mut md = Mqmd { msg_id: MsgId([order; 24]), ..md };
        let (description, data) =
            prepend_properties(&properties, DataDescription::from_md(&md), &text.into());
        description.apply_to(&mut md);
        put(&mut app(&gateway), md, data);
    };
    for order in [1, 2] {
        put_order(order, part(order, 0, MORE), "too ");
    }
    wait_for_letters(&gateway, 2);
    for order in [1, 2] {
        put_order(order, part(order, 4, LAST), "late");
    }
    wait_for_letters(&gateway, 4);

    put_order(1, mq::persistent(), "resent");
    assert_eq!(take(&gateway).body, "resent");
    fails(&gateway, "dead-letters retry --all --yes", "key m:1");
    put_order(2, mq::persistent(), "resent");
    put_order(3, mq::persistent(), "end");
    assert_eq!([(); 2].map(|()| take(&gateway).body), ["too late", "end"]);
}

#[test]
fn letters_of_a_message_that_began_again_have_a_remedy() {
    let gateway = start(&[JOIN, "segment_wait_seconds_max = 2\n"]);
    let mut sender = app(&gateway);
    put(&mut sender, part(1, 0, MORE), "total=12");
    put(&mut sender, part(1, 11, LAST), "00");
    let repeat = sender.put_md("Q%DEV_1", "GATE1", part(1, 0, MORE), "total=12").unwrap().msg_id;
    put(&mut sender, part(1, 8, MORE), "50.");
    wait_for_letters(&gateway, 4);
    gateway.wait_until_problem("discard all letters of the first segment but one");
    succeeds(&gateway, &format!("dead-letters discard {repeat} --yes"), "");
    succeeds(&gateway, "dead-letters retry --all --yes", "");
    assert_eq!(take(&gateway).body, "total=1250.00");
}

/// Replaces a part of the configuration, and applies that.
fn reconfigure(gateway: &Service, old: &str, new: &str) {
    let config = std::fs::read_to_string(gateway.config_file()).unwrap();
    std::fs::write(gateway.config_file(), config.replace(old, new)).unwrap();
    succeeds(gateway, "reload", "");
}

/// Puts a text that its queue manager may split, and returns it.
fn put_splittable(queue_manager: &Service, lines: usize) -> String {
    let text = String::from_iter((0..lines).map(|number| format!("{number:09}\n")));
    let md = part(0, 0, MessageFlags::SEGMENTATION_ALLOWED);
    put(&mut app(queue_manager), md, &text);
    text
}

#[test]
fn retry_does_not_split_a_full_segment_again() {
    with_each_source("[devices]\nmessage_bytes_max = 2000\n", |gateway, hq| {
        let queue_manager = hq.unwrap_or(gateway);
        queue_manager.mqsc("ALTER QLOCAL(GATE1) MAXMSGL(90000)");
        let text = put_splittable(queue_manager, 20_000);
        wait_for_letters(queue_manager, 3);
        reconfigure(gateway, "bytes_max = 2000", "bytes_max = 900000");
        succeeds(queue_manager, "re-drive", "3 put");
        assert!(take(gateway).body == text);
    });
}

#[test]
fn dead_letter_queue_never_splits_a_letter() {
    let gateway = start(&[JOIN, "[devices]\nmessage_bytes_max = 100000\n"]);
    gateway.mqsc(&format!("ALTER QLOCAL({DEAD_LETTERS}) MAXMSGL(80000)"));
    gateway.mqsc("ALTER QLOCAL(GATE1) MAXMSGL(90000)");
    let text = put_splittable(&gateway, 20_000);
    wait_for_letters(&gateway, 1);
    gateway.wait_until_problem("2 messages are parked");
    reconfigure(&gateway, "bytes_max = 100000", "bytes_max = 900000");
    succeeds(&gateway, "park release GATE1 && gw dead-letters retry --all --yes", "");
    assert!(take(&gateway).body == text);
}

#[test]
fn messages_behind_an_unfinished_one_with_their_group_id_can_be_retried() {
    let gateway = start(&[JOIN]);
    let mut sender = app(&gateway);
    succeeds(&gateway, "sources pause --all --yes", "");
    let unfinished = sender.put_md("Q%DEV_1", "GATE1", part(1, 0, MORE), "north=").unwrap().msg_id;
    for (shop, total) in [("south=", "22"), ("west =", "33")] {
        put(&mut sender, part(1, 0, MORE), shop);
        put(&mut sender, part(1, 6, LAST), total);
    }
    succeeds(&gateway, "sources start", "");
    wait_for_letters(&gateway, 5);
    gateway.wait_until_problem("discard the letters of any unfinished one");

    succeeds(&gateway, &format!("dead-letters discard {unfinished} --yes"), "");
    succeeds(&gateway, "dead-letters retry --all --yes", "");
    assert_eq!([take(&gateway).body, take(&gateway).body], ["south=22", "west =33"]);
}

#[test]
fn refused_message_is_one_letter_even_if_its_source_cannot_hold_that() {
    with_each_source(
        "[[class]]\nname = 'big'\npattern = 'BIG*'\nmessage_bytes_max = 9000000\n",
        |gateway, hq| {
            let mut sender = app(hq.unwrap_or(gateway));
            let report = ReportOptions::COA | ReportOptions::COD;
            let first = Mqmd { report, reply_to_q: "DEV.QUEUE.2".parse().unwrap(), ..part(1, 0, MORE) };
            put(&mut sender, first, "a".repeat(2_500_000));
            put(&mut sender, part(1, 2_500_000, LAST), "b".repeat(2_500_000));
            put(&mut sender, mq::persistent(), "after");
            assert_eq!(take(gateway).body, "after");
            wait_for_letters(gateway, 1);
            succeeds(gateway, "dead-letters list", &Reason::MSG_TOO_BIG_FOR_Q.0.to_string());

            succeeds(gateway, "devices add BIG1", "");
            succeeds(gateway, "dead-letters redirect --all --to-device BIG1 --yes", "");
            crate::sending::succeeds(gateway, "sim pull --device BIG1 --max 1 > /dev/null", "");
            let reports = || hq.unwrap_or(gateway).depth("DEV.QUEUE.2");
            wait::until("the reports", TIMEOUT, || (reports() == 2).then_some(()));
        },
    );
}

#[test]
fn joining_follows_a_reloaded_limit() {
    let gateway = start(&[JOIN, "[devices]\nmessage_bytes_max = 2000\n"]);
    reconfigure(&gateway, "bytes_max = 2000", "bytes_max = 900000");
    put(&mut app(&gateway), part(1, 0, MORE), "a".repeat(400_000));
    put(&mut app(&gateway), part(1, 400_000, LAST), "b");
    assert_eq!(take(&gateway).body.len(), 400_001);
}

#[test]
fn parked_message_returns_although_its_transmission_queue_cannot_hold_it() {
    let gateway = start(&[JOIN]);
    for queue in ["GATE1", DEAD_LETTERS] {
        gateway.mqsc(&format!("ALTER QLOCAL({queue}) MAXMSGL(10000)"));
    }
    let md = Mqmd { version: 2, msg_flags: MessageFlags::SEGMENTATION_ALLOWED, ..mq::persistent() };
    app(&gateway).put_md("Q%/late", "GATE1", md, "a".repeat(30_000)).unwrap();
    gateway.wait_until_problem("1 message is parked");
    succeeds(&gateway, "devices add DEV_1 && gw groups add late DEV_1 && gw park release GATE1", "");
    assert_eq!(take(&gateway).body.len(), 30_000);
}

#[test]
fn expiry_is_reported_only_if_it_leaves_a_part() {
    let mut peers = Peers::start(GATEWAY);
    let gateway = &mut peers.gateways[0];
    let put_group = |gateway: &Service, group, expiries: [i32; 2]| {
        let flags = [MessageFlags::MSG_IN_GROUP, MessageFlags::LAST_MSG_IN_GROUP];
        for ((msg_seq_number, expiry), flags) in (1..).zip(expiries).zip(flags) {
            put(&mut app(gateway), Mqmd { msg_seq_number, expiry, ..part(group, 0, flags) }, "member");
        }
    };
    put_group(gateway, 1, [20, 20]);
    put_group(gateway, 2, [20, -1]);
    put_group(gateway, 4, [20, -1]);
    put_group(gateway, 3, [-1, 20]);
    gateway.wait_until_problem("0303: number 2 at offset 0 has expired");
    assert_eq!(gateway.stop().stderr.matches("only a part").count(), 1);

    gateway.restart();
    take(gateway);
    gateway.wait_until_problem("0202: number 1 at offset 0 has expired");

    move_device(gateway, "DEV_1 --to GATE2").assert_success();
    let new = &peers.gateways[1];
    take(new);
    new.wait_until_problem("(one of 3 such groups");
    assert!(new.log().contains("0404: number 1 at offset 0 has expired"));
    assert!(peers.gateways.iter().all(|gateway| !gateway.log().contains("0101: ")));
}

#[test]
fn carried_parts_have_their_fields() {
    let gateway = start(&[]);
    let md = Mqmd { msg_seq_number: 2, ..part(1, 8, MORE | MessageFlags::LAST_MSG_IN_GROUP) };
    let id = "01".repeat(24);
    let fields = [
        ("mq-group-id", &*id),
        ("mq-group-sequence", "2"),
        ("mq-group-last", "true"),
        ("mq-segment-offset", "8"),
        ("mq-segment-last", "false"),
    ];
    put(&mut app(&gateway), md.clone(), "50.");
    let response = take(&gateway);
    assert_eq!(fields.map(|(name, _)| (name, response.header(name))), fields);

    let mut client = Client::connect_and_subscribe(&gateway, "DEV-1", QoS::AtLeastOnce);
    put(&mut app(&gateway), md, "50.");
    let properties = expect!(client, Packet::Publish(publish) => publish).properties.unwrap().user_properties;
    assert!(
        fields.iter().all(|(name, value)| properties.contains(&((*name).to_owned(), (*value).to_owned()))),
        "{properties:?}"
    );
}

#[test]
fn full_queue_reports_a_missing_member() {
    for (policy, missing) in [("reject", 4), ("drop-oldest", 2)] {
        let mut gateway = start(&[&format!("[devices]\nmessages_max = 2\nwhen_full = '{policy}'\n")]);
        for msg_seq_number in 1..=4 {
            put(
                &mut app(&gateway),
                Mqmd { msg_seq_number, ..part(1, 0, MessageFlags::MSG_IN_GROUP) },
                "member",
            );
        }
        gateway.wait_until_problem("the last of 2 such cases");
        gateway.stop();
        gateway.restart();
        gateway.wait_until_problem("DEV_1 may have only a part");
        gateway.wait_until_problem(&format!("number {missing} "));
    }
}

#[suite::long]
#[test]
fn member_that_expires_while_it_blocks_its_source_is_reported() {
    with_each_source("undelivered = 'compat'\n[devices]\nmessages_max = 1\n", |gateway, hq| {
        let mut sender = app(hq.unwrap_or(gateway));
        put(&mut sender, part(1, 0, MessageFlags::MSG_IN_GROUP), "first");
        assert_eq!(call(gateway, "GET messages/next?wait=30", &[], "").body, "first");
        let last = part(1, 0, MessageFlags::LAST_MSG_IN_GROUP);
        put(&mut sender, Mqmd { msg_seq_number: 2, expiry: 60, ..last }, "last");
        gateway.wait_until_problem("may have only a part");
    });
}

#[suite::java]
#[test]
fn java_client_sends_50_mb_to_each_protocol_through_kills() {
    let text = String::from_iter((0..50_000).map(|number| format!("{number:.<998}é")));
    let devices = "batch_messages_max = 1\n[devices]\nlisted = ['DEV_1', 'DEV_2', 'DEV_3']\nmessage_bytes_max = 60000000\n";
    let mut gateway = start(&[JOIN, devices]);
    gateway.mqsc("ALTER CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN) MAXMSGL(104857600)");
    succeeds(&gateway, "sources pause --all --yes", "");
    let file = gateway.folder().join("update");
    std::fs::write(&file, &text).unwrap();
    let args = [gateway.mq().port().to_string(), "UPDATES%/all".to_owned(), file.display().to_string()];
    crate::interop::java().run("SegmentedPut", &args, gateway.folder(), TIMEOUT).assert_success();
    assert_eq!(gateway.depth("GATE1"), 12);

    succeeds(&gateway, "sources start", "");
    for remaining in [9, 5, 1, 0] {
        wait::until("more segments to be moved", TIMEOUT, || {
            (gateway.depth("GATE1") <= remaining).then_some(())
        });
        gateway.kill();
        gateway.restart();
    }
    assert!(take(&gateway).body == text);
    assert_eq!(call(&gateway, "GET messages/next", &[], "").status, 204);
    let url = expect_notice(&mut Client::connect_and_subscribe(&gateway, "DEV-2", QoS::AtLeastOnce)).url;
    assert!(call(&gateway, &format!("GET {}", &url[url.find("/v1/").unwrap()..]), &[], "").body == text);
    let pulled = Device::new(DEVICE_SIM, gateway.devices(), "DEV-3", gateway.folder()).pull(1);
    assert!(pulled[0]["payload"] == text);
}
