//! A resend that is put ahead of its device does not cost the device the newer version that was put there too.

use integration_tests::fault_proxy::FaultProxy;
use integration_tests::peers::Peers;
use mq_wire::{Feedback, ReportOptions};

use super::gateways::{add_source, has_order, is_end_of_move, pull_after_abandonment, put_at};
use super::moved_members::{put_text, put_with, start_peers, start_with_member_at_both, wait_until_deleted};
use super::*;
use crate::delivery::replies;
use crate::ibm_mq::receive;
use crate::rollouts::wait_for_report;

const LIST: &str = "--property mqe_replace=list";
const SUMMARY: &str = "--property mqe_summary=true --reply-to DEV.QUEUE.1";

/// Starts peers with these settings for devices. DEV1 has had the order `old` at the first, and is listed at the second.
fn start_after_first_version(settings: &str) -> Peers {
    let peers = start_peers(&format!("{DEDUPLICATE}[devices]\n{settings}\n"));
    succeeds(&peers.gateways[1], "devices add DEV1", "");
    put_with(&peers.gateways[0], "GATE1", "DEV1", "old", LIST);
    assert_eq!(pull(&peers.gateways[0], "DEV1", 1), ["old"]);
    peers
}

/// Moves DEV1, and asserts all that it then gets.
#[track_caller]
fn expect_after_move(peers: &Peers, expected: &[&str]) {
    let new = &peers.gateways[1];
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    wait_for_spares(new);
    put_text(new, "GATE2", "end", "amqsput OTHER%DEV1 GATE2 --json");
    assert_eq!(pull(new, "DEV1", expected.len() + 1), [expected, &["end"]].concat());
}

/// Waits until the needed spares have been put again.
fn wait_for_spares(gateway: &Service) {
    wait::until("the spares", TIMEOUT, || (gateway.status()["area"]["owed"] == 0).then_some(()));
}

/// Waits until the retention time has passed for the records that have finished so far.
fn outlast_records(gateway: &Service) {
    let id = put_text(gateway, "GATE2", "later", "amqsput OTHER%/north GATE2 --json");
    pull(gateway, "DEV3", 1);
    wait_until_deleted(gateway, &id);
}

fn wait_for_no_records(gateway: &Service) {
    wait::until("the end of the records", TIMEOUT, || {
        (gateway.metric("mqe_delivery_records") == 0.0).then_some(())
    });
}

/// Has the second gateway's own member of the group connect.
fn connect_resident(gateway: &Service) {
    put_at(gateway, "GATE2", "DEV3", &["hello"]);
    pull(gateway, "DEV3", 1);
}

fn wait_for_no_spares(gateway: &Service) {
    wait::until("the end of the spares", TIMEOUT, || {
        // Reading a queue collects what was replaced while it was offloaded.
        succeeds(gateway, "messages list DEV1", "");
        (gateway.metric("mqe_copies_uncollected") == 0.0).then_some(())
    });
}

fn abandon_move(peers: &Peers) {
    peers.proxy.refuse(has_order);
    peers.move_device(0, "DEV1 --to GATE2 --wait 0");
    wait::until("the batch", TIMEOUT, || peers.proxy.has_refused().then_some(()));
    peers.move_device(0, "DEV1 --abandon --wait 0");
    peers.proxy.refuse(|_| false);
}

#[test]
fn device_gets_the_latest_version_that_is_no_resend() {
    let mut peers = start_with_member_at_both();
    let [old, new] = &peers.gateways;
    let routes = [
        ("DEV1", "DEV1", ""),
        ("/north", "/north", ""),
        ("/north", "DEV1", ""),
        ("DEV1", "/north", ""),
        ("DEV1", "/north", "--property mqe_retain=true"),
    ];
    for (number, (newer_to, resend_to, options)) in routes.into_iter().enumerate() {
        let key = format!("--property mqe_replace=list{number}");
        let firsts = [format!("a{number}"), format!("b{number}")];
        for order in &firsts {
            put_with(old, "GATE1", resend_to, order, &key);
            assert_eq!(pull(old, "DEV1", 1), [order.as_str()]);
        }
        for order in [format!("outdated{number}"), format!("latest{number}")] {
            put_with(new, "GATE2", newer_to, &order, &key);
        }
        for order in &firsts {
            put_with(new, "GATE2", resend_to, order, &format!("{key} {options}"));
        }
    }
    peers.gateways[1].kill();
    peers.gateways[1].restart();

    expect_after_move(&peers, &["latest0", "latest1", "latest2", "latest3", "latest4"]);
}

#[test]
fn version_survives_a_resend_that_is_cancelled_but_not_a_new_one() {
    for (order, expected) in [("old", &["latest"][..]), ("new", &[])] {
        let peers = start_after_first_version("newest_only = ['ORDERS']");
        let new = &peers.gateways[1];
        put_with(new, "GATE2", "DEV1", "latest", "");
        let cancelled = put_with(new, "GATE2", "DEV1", order, "");
        succeeds(new, &format!("deliveries cancel {cancelled} --yes"), "");
        expect_after_move(&peers, expected);
    }
}

#[test]
fn cancelled_version_does_not_return() {
    let peers = start_after_first_version("");
    let new = &peers.gateways[1];
    put_with(new, "GATE2", "DEV1", "good", LIST);
    let bad = put_with(new, "GATE2", "DEV1", "bad", LIST);
    put_with(new, "GATE2", "DEV1", "old", LIST);
    succeeds(new, &format!("deliveries cancel {bad} --yes"), "");
    expect_after_move(&peers, &["good"]);
}

#[test]
fn first_message_that_waits_or_is_in_doubt_arrives_without_its_resend() {
    for (is_in_doubt, options) in [(false, ""), (true, ""), (false, LIST), (true, LIST)] {
        let peers = start_with_member_at_both();
        let [old, new] = &peers.gateways;
        put_with(old, "GATE1", "DEV1", "old", options);
        if is_in_doubt {
            assert_eq!(http::call(old, "GET /v1/devices/DEV1/messages/next?wait=30", &[], "").body, "old");
        }
        for order in ["latest", "old"] {
            put_with(new, "GATE2", "DEV1", order, options);
        }
        expect_after_move(&peers, if options == LIST { &["latest"] } else { &["old", "latest"] });
    }
}

#[test]
fn adopted_device_gets_no_resend_of_a_message_that_has_arrived() {
    let peers = start_with_member_at_both();
    let [old, new] = &peers.gateways;
    put_at(old, "GATE1", "DEV1", &["waits"]);
    put_at(new, "GATE2", "DEV1", &["waits", "end"]);
    peers.proxy.refuse(is_end_of_move);
    peers.move_device(0, "DEV1 --to GATE2 --wait 0");
    wait::until("END", TIMEOUT, || peers.proxy.has_refused().then_some(()));
    peers.move_device(1, "DEV1 --adopt").assert_success();
    succeeds(new, "devices enable DEV1", "");
    assert_eq!(pull(new, "DEV1", 2), ["waits", "end"]);
}

#[test]
fn version_follows_a_device_whose_move_is_abandoned() {
    let peers = start_after_first_version("");
    let [old, new] = &peers.gateways;
    for order in ["latest", "old"] {
        put_with(new, "GATE2", "DEV1", order, LIST);
    }
    put_at(old, "GATE1", "DEV1", &["waits"]);
    abandon_move(&peers);
    assert_eq!(pull_after_abandonment(old, 2), ["waits", "latest"]);
}

#[test]
fn version_does_not_return_without_a_resend() {
    for is_abandoned in [false, true] {
        let peers = start_after_first_version(if is_abandoned { "" } else { "delivery_record_seconds = 1" });
        let [old, new] = &peers.gateways;
        let ids = ["bad", "worse"].map(|order| put_with(new, "GATE2", "DEV1", order, LIST));
        succeeds(new, &format!("deliveries cancel {} --yes", ids[1]), "");
        put_at(old, "GATE1", "DEV1", &["waits"]);
        if !is_abandoned {
            outlast_records(new);
            expect_after_move(&peers, &["waits"]);
            continue;
        }
        abandon_move(&peers);
        assert_eq!(pull_after_abandonment(old, 1), ["waits"]);
        wait_for_spares(new);
        put_at(new, "GATE2", "DEV1", &["end"]);
        assert_eq!(pull(old, "DEV1", 1), ["end"]);
    }
}

#[test]
fn purge_deletes_the_spares() {
    let peers = start_after_first_version("");
    for order in ["latest", "old"] {
        put_with(&peers.gateways[1], "GATE2", "DEV1", order, LIST);
    }
    succeeds(&peers.gateways[1], "devices purge DEV1 --yes", "");
    expect_after_move(&peers, &[]);
}

#[test]
fn spares_are_invisible_to_a_device_that_connects_instead_of_arriving() {
    let mut peers = start_peers(&format!("{DEDUPLICATE}[devices]\nmessages_max = 2\n"));
    let new = &mut peers.gateways[1];
    let ids = ["1", "2", "3"].map(|order| put_with(new, "GATE2", "DEV3", order, LIST));
    put_at(new, "GATE2", "DEV3", &["end"]);
    new.kill();
    new.restart();
    wait_for_report(new, &ids[0], "/counts/replaced", 1);
    assert_eq!(new.depth(DEAD_LETTERS), 0);
    assert_eq!(pull(new, "DEV3", 2), ["3", "end"]);
    assert_eq!(new.problems(), "");
}

#[test]
fn version_whose_wave_comes_after_the_resend_arrives() {
    for options in ["", "--property mqe_retain=true"] {
        let peers = start_after_first_version("");
        let new = &peers.gateways[1];
        succeeds(new, "groups add north DEV1", "");
        succeeds(new, "groups add pilot DEV3", "");
        let waves = format!("{LIST} {options} --property mqe_waves=pilot,100%");
        let latest = put_with(new, "GATE2", "/north", "latest", &waves);
        put_with(new, "GATE2", "DEV1", "old", LIST);
        assert_eq!(pull(new, "DEV3", 1), ["latest"]);
        wait_for_report(new, &latest, "/counts/replaced", 1);
        wait_for_report(new, &latest, "/rollout/state", "completed");

        expect_after_move(&peers, &["latest"]);
        wait_for_report(new, &latest, "/counts/delivered", 2);
        wait_for_report(new, &latest, "/copies", 2);
        assert!(!run_tool(new, &["deliveries", "behind"]).contains("DEV1"));
    }
}

#[test]
fn further_summary_counts_a_version_that_has_returned() {
    for (to, waves, others) in
        [("DEV1", "", 0), ("/north", "", 1), ("/north", "--property mqe_waves=100%", 1)]
    {
        let peers = start_after_first_version("");
        let new = &peers.gateways[1];
        succeeds(new, "groups add north DEV1", "");
        put_with(new, "GATE2", to, "latest", &format!("{LIST} {SUMMARY} {waves}"));
        if others > 0 {
            assert_eq!(pull(new, "DEV3", 1), ["latest"]);
        }
        put_with(new, "GATE2", "DEV1", "old", LIST);
        let next_counts = || {
            let counts = &replies(new, 1)[0]["counts"];
            ["delivered", "replaced"].map(|state| counts[state].as_u64().unwrap_or(0))
        };
        assert_eq!(next_counts(), [others, 1]);
        expect_after_move(&peers, &["latest"]);
        assert_eq!(next_counts(), [others + 1, 0]);
    }
}

#[test]
fn version_outlasts_the_limits_for_records_and_queues_and_a_restore() {
    let mut peers = start_after_first_version("delivery_record_seconds = 1");
    let new = &mut peers.gateways[1];
    let config = fs::read_to_string(new.config_file()).unwrap();
    fs::write(new.config_file(), config.replace("[store]\n", "[store]\nindex_bytes_max = 0\n")).unwrap();
    new.stop();
    new.restart();
    put_with(new, "GATE2", "DEV1", "latest", LIST);
    let resend = put_with(new, "GATE2", "DEV1", "old", LIST);
    succeeds(new, &format!("deliveries cancel {resend} --yes"), "");
    outlast_records(new);
    succeeds(new, "backup copy", "");
    new.kill();
    fs::remove_dir_all(new.data()).unwrap();
    succeeds(new, "restore copy", "");
    new.restart();
    outlast_records(new);

    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    Client::connect_and_subscribe(&peers.gateways[1], "DEV1", QoS::AtLeastOnce).expect_message("latest");
}

#[test]
fn resend_that_a_connected_member_gets_leaves_its_group_on_one_version() {
    for options in ["", "--property mqe_retain=true", "--property mqe_waves=pilot,100%"] {
        let peers = start_after_first_version("");
        let new = &peers.gateways[1];
        succeeds(new, "groups add north DEV1", "");
        succeeds(new, "devices add DEV4", "");
        succeeds(new, "groups add pilot DEV4", "");
        connect_resident(new);
        let replaced = put_with(new, "GATE2", "/north", "replaced", &format!("{LIST} {options}"));
        put_with(new, "GATE2", "/north", "old", LIST);
        assert_eq!(pull(new, "DEV3", 1), ["old"]);
        expect_after_move(&peers, &[]);
        wait_for_report(new, &replaced, "/counts/replaced", 2);
    }
}

#[test]
fn version_for_the_device_alone_stays_replaced_by_a_groups_that_is_no_resend() {
    for is_offloaded in [false, true] {
        let peers = start_after_first_version("");
        let new = &peers.gateways[1];
        succeeds(new, "groups add north DEV1", "");
        connect_resident(new);
        put_with(new, "GATE2", "DEV1", "own", LIST);
        wait::until("the offloading", TIMEOUT, || {
            (!is_offloaded || new.status()["area"]["evicted_devices"] == 1).then_some(())
        });
        for order in ["latest", "old"] {
            put_with(new, "GATE2", "/north", order, LIST);
        }
        expect_after_move(&peers, &["latest"]);
    }
}

#[test]
fn further_summary_counts_all_waves_after_their_retention_time() {
    let peers = start_after_first_version("delivery_record_seconds = 1");
    let new = &peers.gateways[1];
    succeeds(new, "devices add DEV4 DEV5", "");
    succeeds(new, "groups add south DEV1 DEV4 DEV5", "");
    succeeds(new, "groups add pilot DEV4 DEV5", "");
    let waves = format!("{LIST} {SUMMARY} --property mqe_waves=pilot,100%");
    let latest = put_with(new, "GATE2", "/south", "latest", &waves);
    pull(new, "DEV4", 1);
    pull(new, "DEV5", 1);
    wait_for_report(new, &latest, "/counts/waiting", 1);
    put_with(new, "GATE2", "DEV1", "old", LIST);
    assert_eq!(replies(new, 1)[0]["counts"]["delivered"], 2);
    outlast_records(new);
    expect_after_move(&peers, &["latest"]);
    assert_eq!(replies(new, 1)[0]["counts"]["delivered"], 3);
}

#[test]
fn spares_count_towards_no_limit_and_end_when_their_device_connects() {
    let peers = start_after_first_version("total_bytes_max = 2_000_000\nmessage_bytes_max = 1_000_000");
    let new = &peers.gateways[1];
    let long = format!("amqsput ORDERS%$device GATE2 {LIST} --file long --property order=$device$order");
    let puts = format!("for order in 1 2 3 4; do for device in DEV1 DEV3; do gw {long}; done; done");
    assert_shell(new, &format!("head -c 600000 /dev/zero > long; {puts}"), true, "");
    for (device, order) in [("DEV1", "latest"), ("DEV1", "old"), ("DEV3", "last")] {
        put_with(new, "GATE2", device, order, LIST);
    }
    assert_eq!(new.metric("mqe_copies_uncollected"), 9.0);
    assert_eq!(new.problems(), "");

    assert_eq!(pull(new, "DEV3", 1), ["last"]);
    expect_after_move(&peers, &["latest"]);
    wait_for_no_spares(new);
}

#[test]
fn resend_to_a_group_does_not_end_the_version_of_another() {
    let peers = start_after_first_version("");
    let new = &peers.gateways[1];
    succeeds(new, "groups add north DEV1", "");
    succeeds(new, "groups add south DEV1", "");
    connect_resident(new);
    put_with(new, "GATE2", "/south", "latest", LIST);
    put_with(new, "GATE2", "/north", "old", LIST);
    assert_eq!(pull(new, "DEV3", 1), ["old"]);
    expect_after_move(&peers, &["latest"]);
}

#[test]
fn group_with_a_connected_member_keeps_no_spares() {
    let peers = start_after_first_version("");
    let new = &peers.gateways[1];
    succeeds(new, "groups add north DEV1", "");
    connect_resident(new);
    for order in ["1", "2", "3"] {
        put_with(new, "GATE2", "/north", order, LIST);
    }
    assert_eq!(pull(new, "DEV3", 1), ["3"]);
    wait_for_no_spares(new);
}

/// Completes a rollout whose copy for DEV1 is outranked by a resend, and refused by an exit. Returns its MsgId.
fn start_with_refused_spare(options: &str) -> (Peers, String) {
    let peers = start_peers(&format!("{DEDUPLICATE}{BY_FILE}"));
    let [old, new] = &peers.gateways;
    put_with(old, "GATE1", "DEV1", "old", LIST);
    pull(old, "DEV1", 1);
    succeeds(new, "devices add DEV1", "");
    succeeds(new, "groups add north DEV1", "");
    succeeds(new, "groups add pilot DEV3", "");
    let waves = format!("{LIST} {options} --property mqe_waves=pilot,100%");
    let latest = put_with(new, "GATE2", "/north", "latest", &waves);
    put_with(new, "GATE2", "DEV1", "old", LIST);
    instruct(new, "DEV1", "refuse");
    pull(new, "DEV3", 1);
    wait_for_report(new, &latest, "/rollout/state", "completed");
    (peers, latest)
}

#[test]
fn refused_spare_pauses_its_rollout_only_when_it_returns() {
    let (peers, latest) = start_with_refused_spare("");
    let new = &peers.gateways[1];
    assert_eq!(new.depth(DEAD_LETTERS), 0);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    wait_for_report(new, &latest, "/counts/dead_lettered", 1);
    wait_for_report(new, &latest, "/rollout/state", "paused");
}

#[test]
fn refused_spare_and_its_retry_each_have_a_further_summary() {
    let (peers, _) = start_with_refused_spare(&format!("{SUMMARY} --property mqe_wave_failures=100"));
    let new = &peers.gateways[1];
    assert_eq!(replies(new, 1)[0]["counts"]["replaced"], 1);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    wait_for_depth(new, DEAD_LETTERS, 2);
    assert_eq!(replies(new, 1)[0]["counts"]["dead_lettered"], 1);

    instruct(new, "DEV1", "");
    fails(new, "dead-letters retry --all --yes", "1 dead letter queued");
    assert_eq!(pull(new, "DEV1", 1), ["latest"]);
    assert_eq!(replies(new, 1)[0]["counts"]["delivered"], 2);
}

#[test]
fn spare_that_returns_to_a_full_queue_is_missing_until_its_retry() {
    let mut peers = start_after_first_version("messages_max = 2\ndelivery_record_seconds = 1");
    let [old, new] = &peers.gateways;
    let latest = put_with(new, "GATE2", "DEV1", "latest", &format!("{LIST} {SUMMARY}"));
    put_with(new, "GATE2", "DEV1", "old", LIST);
    assert_eq!(replies(new, 1)[0]["counts"]["replaced"], 1);
    put_at(old, "GATE1", "DEV1", &["a", "b"]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    wait_for_depth(new, DEAD_LETTERS, 2);
    assert_eq!(replies(new, 1)[0]["counts"]["dead_lettered"], 1);
    peers.gateways[1].kill();
    peers.gateways[1].restart();

    let new = &peers.gateways[1];
    wait_for_report(new, &latest, "/counts/dead_lettered", 1);
    assert_eq!(pull(new, "DEV1", 2), ["a", "b"]);
    fails(new, "dead-letters retry --all --yes", "1 dead letter queued");
    assert_eq!(pull(new, "DEV1", 1), ["latest"]);
    assert_eq!(replies(new, 1)[0]["counts"]["delivered"], 1);
    succeeds(new, "dead-letters discard --all --yes", "");
    wait_for_no_records(new);
}

/// Puts the order `latest` for DEV1 with report options and a summary. Its reports and summaries share a queue.
fn put_latest_with_reports(gateway: &Service, report: ReportOptions) {
    let mut properties = Properties::default();
    for (name, value) in [("order", "latest"), ("mqe_replace", "list"), ("mqe_summary", "true")] {
        properties.set(name, value.to_owned().into()).unwrap();
    }
    let mut md = Mqmd { report, reply_to_q: "DEV.QUEUE.1".parse().unwrap(), ..mq::persistent() };
    let (description, data) =
        prepend_properties(&properties, DataDescription::from_md(&md), &"latest".into());
    description.apply_to(&mut md);
    app(gateway).put_md("ORDERS%DEV1", "GATE2", md, data).unwrap();
}

#[test]
fn discarded_spare_has_a_further_summary_and_no_dead_letter() {
    let peers = start_after_first_version("messages_max = 1");
    let [old, new] = &peers.gateways;
    put_latest_with_reports(new, ReportOptions::DISCARD_MSG);
    put_with(new, "GATE2", "DEV1", "old", LIST);
    assert_eq!(replies(new, 1)[0]["counts"]["replaced"], 1);
    put_at(old, "GATE1", "DEV1", &["fills"]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();

    assert_eq!(replies(new, 1)[0]["counts"]["discarded"], 1);
    wait_for_spares(new);
    assert_eq!(new.depth(DEAD_LETTERS), 1, "only the resend is a dead letter");
}

#[test]
fn version_returns_past_a_closed_transmission_queue_and_reports_one_arrival() {
    let peers = start_after_first_version("");
    let new = &peers.gateways[1];
    put_latest_with_reports(new, ReportOptions::COA);
    put_with(new, "GATE2", "DEV1", "old", LIST);
    new.mqsc("ALTER QLOCAL(GATE2) PUT(DISABLED)");
    peers.move_device(0, "DEV1 --to GATE2").assert_success();

    assert_eq!(pull(new, "DEV1", 1), ["latest"]);
    let reports = receive(&mut app(new), "DEV.QUEUE.1", 3);
    let feedback = Vec::from_iter(reports.iter().map(|report| report.md.feedback));
    assert_eq!(feedback, [Feedback::COA, Feedback(70_001), Feedback(70_001)]);
}

#[test]
fn version_returns_while_its_remote_source_is_down() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let link = FaultProxy::start(hq.mq()).unwrap();
    let mut peers = start_peers(DEDUPLICATE);
    add_source(&mut peers.gateways[0], &link);
    let [new, old] = &peers.gateways;
    put_with(old, "GATE2", "DEV3", "old", LIST);
    assert_eq!(pull(old, "DEV3", 1), ["old"]);
    succeeds(new, "devices add DEV3", "");
    let latest = put(&hq, "ORDERS%DEV3", "latest", &format!("{LIST} --property order=latest"));
    put(&hq, "ORDERS%DEV3", "old", &format!("{LIST} --property order=old"));
    wait_for_report(new, &latest, "/counts/replaced", 1);
    hq.kill();

    peers.move_device(1, "DEV3 --to GATE1").assert_success();
    assert_eq!(pull(new, "DEV3", 1), ["latest"]);
}

#[test]
fn returning_version_does_not_pass_the_exits_again() {
    let exits = "[[exit]]\nkind = 'size-limit'\ndata = 'max=500'\n[[exit]]\nkind = 'decompress'\n";
    let peers = start_peers(&format!("{DEDUPLICATE}{exits}"));
    let [old, new] = &peers.gateways;
    put_with(old, "GATE1", "DEV1", "old", LIST);
    pull(old, "DEV1", 1);
    succeeds(new, "devices add DEV1", "");
    let latest = "x".repeat(2_000);
    let put = format!("gw amqsput ORDERS%DEV1 GATE2 --file packed --property order=latest {LIST}");
    assert_shell(new, &format!("printf {latest} | gzip > packed; {put}"), true, "");
    put_with(new, "GATE2", "DEV1", "old", LIST);
    expect_after_move(&peers, &[&latest]);
}

#[test]
fn rollback_of_a_retained_resend_makes_the_version_of_its_members_current() {
    let peers = start_after_first_version("");
    let new = &peers.gateways[1];
    succeeds(new, "groups add south DEV1", "");
    let retained = format!("{LIST} --property mqe_retain=true");
    let [_, resend] = ["latest", "old"].map(|order| put_with(new, "GATE2", "/south", order, &retained));
    expect_after_move(&peers, &["latest"]);
    succeeds(new, "deliveries behind", "DEV1");

    succeeds(new, &format!("deliveries rollback {resend} --yes"), "");
    succeeds(new, "groups add south DEV3", "");
    assert_eq!(pull(new, "DEV3", 1), ["latest"]);
    put_at(new, "GATE2", "DEV1", &["last"]);
    assert_eq!(pull(new, "DEV1", 1), ["last"]);
    assert!(!run_tool(new, &["deliveries", "behind"]).contains("DEV1"));
}

#[test]
fn version_returns_with_its_device_although_a_resend_was_forwarded_after_it() {
    let peers = start_peers(DEDUPLICATE);
    let [first, second] = &peers.gateways;
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    put_with(second, "GATE2", "DEV1", "old", LIST);
    assert_eq!(pull(second, "DEV1", 1), ["old"]);
    for order in ["latest", "old"] {
        let id = put_with(first, "GATE1", "DEV1", order, LIST);
        wait_for_report(first, &id, "/counts/moved", 1);
    }

    peers.move_device(1, "DEV1 --to GATE1").assert_success();
    put_text(first, "GATE1", "end", "amqsput OTHER%DEV1 GATE1 --json");
    assert_eq!(pull(first, "DEV1", 2), ["latest", "end"]);
}

#[test]
fn forwarded_version_outranks_a_dead_letter_unless_it_was_a_resend() {
    for (forwarded, expected) in [("new", &["end"][..]), ("old", &["refused", "end"])] {
        let peers = start_peers(&format!("{DEDUPLICATE}{BY_FILE}[devices]\ndelivery_record_seconds = 1\n"));
        let [first, second] = &peers.gateways;
        peers.move_device(0, "DEV1 --to GATE2").assert_success();
        put_with(second, "GATE2", "DEV1", "old", LIST);
        pull(second, "DEV1", 1);
        instruct(first, "DEV1", "refuse");
        put_with(first, "GATE1", "DEV1", "refused", LIST);
        instruct(first, "DEV1", "");
        let id = put_with(first, "GATE1", "DEV1", forwarded, LIST);
        wait_for_report(first, &id, "/counts/moved", 1);
        if forwarded == "new" {
            assert_eq!(pull(second, "DEV1", 1), ["new"]);
        }
        wait_for_no_records(second);

        peers.move_device(1, "DEV1 --to GATE1").assert_success();
        succeeds(first, "dead-letters retry --all --yes", "");
        put_text(first, "GATE1", "end", "amqsput OTHER%DEV1 GATE1 --json");
        assert_eq!(pull(first, "DEV1", expected.len()), expected);
    }
}

#[test]
fn version_returns_to_a_full_gateway() {
    let peers = start_after_first_version("total_messages_max = 2");
    let [old, new] = &peers.gateways;
    put_at(new, "GATE2", "DEV3", &["fills"]);
    for order in ["latest", "old"] {
        put_with(new, "GATE2", "DEV1", order, LIST);
    }
    put_at(old, "GATE1", "DEV1", &["waits"]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    wait_for_spares(new);
    assert_eq!(pull(new, "DEV1", 2), ["waits", "latest"]);
}

#[test]
fn device_whose_current_version_is_refused_on_its_return_is_named() {
    let peers = start_after_first_version("messages_max = 1");
    let [old, new] = &peers.gateways;
    succeeds(new, "groups add south DEV1", "");
    let latest = put_with(new, "GATE2", "/south", "latest", &format!("{LIST} --property mqe_retain=true"));
    put_with(new, "GATE2", "DEV1", "old", LIST);
    put_at(old, "GATE1", "DEV1", &["fills"]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    new.wait_until_problem(&format!("message {latest} has failed at, or will not reach, 1 device (DEV1)"));
    wait_for_depth(new, DEAD_LETTERS, 2);
    assert_eq!(new.metric("mqe_device_messages_counted_total{kind=\"dead_lettered\"}"), 2.0);
}
