//! Message channels between queue managers that run as separate processes. Covers every channel type, a
//! disconnect at every protocol step, and decoding by an independent dissector.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use integration_tests::fault_proxy::{Fault, FaultProxy};
use integration_tests::linked::{
    Channel, ChannelKind, QueueManagerPair, app, get_texts, queue_manager, wait_for_log,
};
use integration_tests::mq::{Mq, dead_letter, persistent, reason};
use integration_tests::process::Process;
use integration_tests::relay::CapturingProxy;
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use mq_wire::{Ccsid, Mqmd, OpenOptions, Reason};

use crate::{GATEWAY, expect_refusal, run_tool};

const TIMEOUT: Duration = Duration::from_secs(60);
const DEAD: &str = "DEV.DEAD.LETTER.QUEUE";

pub(crate) fn start(name: &'static str) -> Service {
    let mut service = queue_manager(GATEWAY, name);
    service.restart();
    service
}

/// Covers routing through an intermediate queue manager in both directions, and the operator's channel
/// commands.
#[test]
fn routes_through_intermediate_queue_manager() {
    let (one, two, three) = (start("QM.ONE"), start("QM.TWO"), start("QM.THREE"));
    let mut channels = Vec::new();
    for (name, from, to) in [
        ("ONE.TWO", &one, &two),
        ("TWO.ONE", &two, &one),
        ("TWO.THREE", &two, &three),
        ("THREE.TWO", &three, &two),
    ] {
        let channel = Channel { name, kind: ChannelKind::SenderReceiver };
        channel.define(from, from.mq(), to, to.mq(), "");
        channel.start(from, to);
        channels.push((channel, from));
    }
    one.mqsc("DEFINE QREMOTE(QM.THREE) RQMNAME(QM.THREE) XMITQ(QM.TWO)");
    three.mqsc("DEFINE QREMOTE(QM.ONE) RQMNAME(QM.ONE) XMITQ(QM.TWO)");
    let (mut first, mut last) = (app(&one), app(&three));
    first.put_one("DEV.QUEUE.1", "QM.THREE", "there").unwrap();
    assert_eq!(get_texts(&mut last, "DEV.QUEUE.1", 1), ["there"]);
    last.put_one("DEV.QUEUE.2", "QM.ONE", "and back").unwrap();
    assert_eq!(get_texts(&mut first, "DEV.QUEUE.2", 1), ["and back"]);

    // A message for an unknown queue is dead-lettered, and does not stop the channel.
    first.put_one("NOT.THERE", "QM.TWO", "lost?").unwrap();
    let letter = wait::until("a dead letter", TIMEOUT, || app(&two).drain(DEAD).pop());
    assert_eq!(dead_letter(&letter).0.reason, Reason::UNKNOWN_OBJECT_NAME);

    let (channel, _) = channels[0];
    two.mqsc("STOP CHANNEL(DEV.APP.SVRCONN)");
    let refused = Mq::connect(&two.connect_options("DEV.APP.SVRCONN")).map(drop);
    assert_eq!(reason(refused), Reason::CHANNEL_NOT_AVAILABLE);
    two.mqsc("START CHANNEL(DEV.APP.SVRCONN)");
    app(&two).put_one("DEV.QUEUE.3", "", "again").unwrap();
    assert!(one.mqsc("DISPLAY CHSTATUS(ONE.TWO) ALL").contains("RQMNAME(QM.TWO)"));
    assert!(two.mqsc("DISPLAY CHSTATUS(ONE.TWO) SAVED ALL").contains("LSTSEQNO(2)"));
    assert!(one.try_mqsc("PING CHANNEL(ONE.TWO)").0.contains("AMQ9514"));
    one.mqsc("STOP CHANNEL(ONE.TWO)");
    channel.wait_until(&one, "STOPPED");
    assert!(one.mqsc("PING CHANNEL(ONE.TWO) DATALEN(32768)").contains("AMQ8020"));
    first.put_one("DEV.QUEUE.1", "QM.TWO", "later").unwrap();
    // A stopped receiver refuses connections. The sender retries, and resumes automatically once the receiver
    // is started.
    two.mqsc("STOP CHANNEL(ONE.TWO)");
    one.mqsc("START CHANNEL(ONE.TWO)");
    channel.wait_until(&one, "RETRYING");
    two.mqsc("START CHANNEL(ONE.TWO)");
    assert_eq!(get_texts(&mut app(&two), "DEV.QUEUE.1", 1), ["later"]);
}

#[test]
fn sender_honours_batchint_convert_and_discint() {
    let (one, two) = (start("QM.ONE"), start("QM.TWO"));
    let channel = Channel { name: "ONE.TWO", kind: ChannelKind::SenderReceiver };
    let attributes = "BATCHSZ(2) BATCHINT(600000) CONVERT(YES) DISCINT(1)";
    channel.define(&one, one.mq(), &two, two.mq(), attributes);
    let mut from = app(&one);
    channel.start(&one, &two);
    channel.wait_until(&one, "RUNNING");
    // The data is put in EBCDIC, and must arrive in the code page of the partner's headers.
    let md = Mqmd { ccsid: Ccsid(500), ..persistent() };
    from.put_md("DEV.QUEUE.1", "QM.TWO", md.clone(), &b"\x96\x95\x85"[..]).unwrap();
    wait::until("a partly filled batch", TIMEOUT, || {
        one.mqsc("DISPLAY CHSTATUS(ONE.TWO) CURMSGS").contains("CURMSGS(1)").then_some(())
    });
    assert_eq!(two.depth("DEV.QUEUE.1"), 0);
    from.put_md("DEV.QUEUE.1", "QM.TWO", md, &b"\xA3\xA6\x96"[..]).unwrap();
    assert_eq!(get_texts(&mut app(&two), "DEV.QUEUE.1", 2), ["one", "two"]);
    assert!(two.mqsc("DISPLAY CHSTATUS(ONE.TWO) SAVED ALL").contains("LSTSEQNO(2)"));
    channel.wait_until(&one, "INACTIVE");
}

/// A message triggers the channel unless an operator has stopped it.
#[test]
fn next_message_restarts_triggered_channel() {
    let (one, mut two) = (start("QM.ONE"), start("QM.TWO"));
    let channel = Channel { name: "ONE.TWO", kind: ChannelKind::SenderReceiver };
    channel.define(&one, one.mq(), &two, two.mq(), "DISCINT(1)");
    one.mqsc("ALTER QLOCAL(QM.TWO) TRIGGER TRIGTYPE(FIRST) INITQ(SYSTEM.CHANNEL.INITQ) TRIGDATA(ONE.TWO)");
    let mut from = app(&one);
    let mut send = |text: &str| from.put_one("DEV.QUEUE.1", "QM.TWO", text.to_owned()).unwrap();
    send("first");
    assert_eq!(get_texts(&mut app(&two), "DEV.QUEUE.1", 1), ["first"]);
    channel.wait_until(&one, "INACTIVE");
    send("after a pause");
    assert_eq!(get_texts(&mut app(&two), "DEV.QUEUE.1", 1), ["after a pause"]);
    // The channel recovers from a restart of the partner without operator action.
    two.kill();
    send("while it was away");
    two.restart();
    assert_eq!(get_texts(&mut app(&two), "DEV.QUEUE.1", 1), ["while it was away"]);
    one.mqsc("STOP CHANNEL(ONE.TWO)");
    channel.wait_until(&one, "STOPPED");
    send("while it was stopped");
    assert!(one.mqsc("DISPLAY QLOCAL(QM.TWO) GET TRIGGER").contains("GET(DISABLED)"));
    one.mqsc("START CHANNEL(ONE.TWO)");
    assert_eq!(get_texts(&mut app(&two), "DEV.QUEUE.1", 1), ["while it was stopped"]);
}

/// Covers `channels resolve` both when the partner can be queried and when it is down.
#[test]
fn resolve_command_resolves_in_doubt_batch() {
    let (one, mut two) = (start("QM.ONE"), start("QM.TWO"));
    let proxy = FaultProxy::start(two.mq()).unwrap();
    let channel = Channel { name: "ONE.TWO", kind: ChannelKind::SenderReceiver };
    channel.define(&one, one.mq(), &two, proxy.address(), "");
    // Stop the channel initiator so that the channel does not reconnect automatically.
    one.mqsc("STOP CHINIT");
    let mut from = app(&one);
    from.put_one("DEV.QUEUE.1", "QM.TWO", "in doubt").unwrap();
    proxy.arm(Fault::DisconnectAfter(2), None);
    channel.start(&one, &two);
    wait::until("an in-doubt batch", TIMEOUT, || one.log().contains("when the confirmation").then_some(()));
    channel.wait_until(&one, "INACTIVE");
    let resolve = ["channels", "resolve", "ONE.TWO"];
    let output = run_tool(&one, &[&resolve[..], &["--dry-run"]].concat());
    assert!(output.contains("1 message is in doubt with QM.TWO") && output.contains("dry run"), "{output}");
    two.kill();
    let output = expect_refusal(&one, &[&resolve[..], &["--commit"]].concat());
    assert!(output.contains("cannot query") && output.contains("add --force"), "{output}");
    two.restart();
    run_tool(&one, &resolve);
    assert!(expect_refusal(&one, &resolve).contains("has no in-doubt batch"));
    one.mqsc("START CHINIT");
    channel.start(&one, &two);
    assert_eq!(get_texts(&mut app(&two), "DEV.QUEUE.1", 1), ["in doubt"]);
    channel.wait_until(&one, "RUNNING");
    assert_eq!(one.depth("QM.TWO") + two.depth("DEV.QUEUE.1"), 0, "once");
}

/// Checks each channel type with Wireshark's MQ dissector.
#[suite::tools]
#[test]
fn tshark_dissects_all_channel_types() {
    dissect_each_channel_type("", "mq", 6);
}

/// Sends messages over each channel type, with `attributes` set at both ends. Asserts that the capture has no
/// malformed packet, and that at least `packets_min` packets match `filter`.
pub(crate) fn dissect_each_channel_type(attributes: &str, filter: &str, packets_min: usize) {
    let tshark = tools::program("tshark");
    let (one, two) = (start("QM.ONE"), start("QM.TWO"));
    let (mut from, mut to) = (app(&one), app(&two));
    // The packets differ little between the types, and tshark is slow to start.
    for channel @ Channel { name, .. } in
        tools::sample(Channel::ALL, if attributes.is_empty() { 2 } else { 0 }, 4)
    {
        let capture = |end: &str| one.folder().join(format!("{name}.{end}.pcap"));
        let [to_one, to_two] = [(&one, "one"), (&two, "two")].map(|(service, end)| {
            (CapturingProxy::start(service.mq(), &capture(end)).unwrap(), capture(end))
        });
        channel.define(&one, to_one.0.address(), &two, to_two.0.address(), "");
        channel.alter(&one, attributes, &two, attributes);
        channel.start(&one, &two);
        // Send one short message, and one that is longer than a segment.
        let long = "x".repeat(100_000);
        from.put_one("DEV.QUEUE.1", "QM.TWO", "short").unwrap();
        from.put_one("DEV.QUEUE.1", "QM.TWO", long.clone()).unwrap();
        assert_eq!(get_texts(&mut to, "DEV.QUEUE.1", 2), ["short", &long], "{name}");
        one.mqsc(&format!("STOP CHANNEL({name}) STATUS(INACTIVE)"));
        channel.wait_until(&one, "INACTIVE");
        let seen: usize = [to_one, to_two]
            .iter()
            .map(|(relay, file)| {
                relay.with_capture_locked(|| count_packets(&tshark, file, relay.address().port(), filter))
            })
            .sum();
        assert!(seen >= packets_min, "{name}: the dissector saw {seen} segments only");
    }
}

/// Returns the number of packets in `capture` that match `filter`. Panics if the MQ dissector finds a
/// malformed packet.
fn count_packets(tshark: &Path, capture: &Path, port: u16, filter: &str) -> usize {
    let lines = |filter: &str| {
        let mut command = Command::new(tshark);
        command.arg("-r").arg(capture).args(["-d", &format!("tcp.port=={port},mq"), "-Y", filter]);
        command.args(["-T", "fields", "-e", "frame.number", "-e", "_ws.col.Info"]);
        Process::run("tshark", command, capture.parent().unwrap(), TIMEOUT).assert_success().stdout
    };
    let malformed = lines("_ws.malformed");
    assert_eq!(malformed, "", "{}", capture.display());
    lines(filter).lines().count()
}

/// Drops the connection before each segment that the calling side sends, and again after it so that the
/// response is lost. No message may be lost, duplicated or reordered, and no batch may need manual
/// resolution.
#[test]
fn delivery_is_exactly_once_across_disconnects() {
    let (one, two) = (start("QM.ONE"), start("QM.TWO"));
    let (mut from, mut to) = (app(&one), app(&two));
    let (mut number, mut faults_fired) = (0, 0);
    for channel @ Channel { name, kind } in Channel::ALL {
        let [to_one, to_two] = [&one, &two].map(|service| FaultProxy::start(service.mq()).unwrap());
        channel.define(&one, to_one.address(), &two, to_two.address(), "BATCHSZ(2)");
        let proxy = if kind == ChannelKind::ServerRequester { &to_one } else { &to_two };
        // The segments are the initial data (twice), the messages of two batches, and their confirmations.
        for fault in
            (1..=tools::count(9, 7)).flat_map(|n| [Fault::DisconnectBefore(n), Fault::DisconnectAfter(n)])
        {
            proxy.arm(fault, None);
            let sent: Vec<String> = (0..3).map(|step| format!("{}", number + step)).collect();
            number += sent.len();
            for text in &sent {
                from.put_one("DEV.QUEUE.1", "QM.TWO", text.clone()).unwrap();
            }
            let handle = to.open("DEV.QUEUE.1", "", OpenOptions::INPUT_SHARED).unwrap();
            let mut got = Vec::new();
            wait::until(&format!("{name}, {fault:?}: {sent:?}"), TIMEOUT, || {
                // A sender reconnects automatically, but a requester must be started again.
                channel.start(&one, &two);
                let options = mq_wire::GetOptions::NO_SYNCPOINT;
                while let Some(message) = to.get(handle, options, Duration::from_millis(50)).unwrap() {
                    got.push(String::from_utf8(message.data.to_vec()).unwrap());
                }
                (got.len() >= sent.len()).then_some(())
            });
            to.close(handle).unwrap();
            assert_eq!(got, sent, "{name}, {fault:?}");
            faults_fired += usize::from(proxy.all_fired());
        }
        one.mqsc(&format!("STOP CHANNEL({name}) MODE(FORCE) STATUS(INACTIVE) IGNSTATE(YES)"));
        channel.wait_until(&one, "INACTIVE");
    }
    assert_eq!(to.drain("DEV.QUEUE.1").len(), 0, "no message is duplicated");
    // Not every fault fires, because some iterations finish before they reach the later segment numbers.
    assert!(faults_fired >= 16, "{faults_fired} faults fired");
}

#[test]
fn restored_receiver_requires_sender_reset() {
    let mut pair = QueueManagerPair::new(GATEWAY);
    let backup = pair.two.folder().join("backup");
    pair.restart_channel_with("", "");
    for text in ["first", "second"] {
        pair.send("DEV.QUEUE.1", text);
        pair.expect("DEV.QUEUE.1", &[text]);
        if !backup.exists() {
            run_tool(&pair.two, &["store", "backup", backup.to_str().unwrap()]);
        }
    }
    pair.stop_channel();
    pair.two.kill();
    std::fs::remove_dir_all(pair.two.data()).unwrap();
    run_tool(&pair.two, &["store", "restore", backup.to_str().unwrap()]);
    pair.two.restart();
    pair.send("DEV.QUEUE.1", "third");
    pair.restart_channel_with("", "");
    wait_for_log(&pair.two, "AMQ9526: received sequence number 3, expected 2");
    wait_for_log(&pair.one, "which expects 2");
    pair.stop_channel();
    assert_eq!((pair.one.depth("QM.TWO"), pair.two.depth("DEV.QUEUE.1")), (1, 0));
    pair.one.mqsc("RESET CHANNEL(ONE.TWO)");
    pair.restart_channel_with("", "");
    pair.expect("DEV.QUEUE.1", &["third"]);
}

#[test]
fn maxinst_refuses_clients_without_leaking_sockets() {
    let mut service = start("QM.ONE");
    let folder = format!("/proc/{}/fd", service.process().id());
    let is_socket = |entry: &std::fs::DirEntry| {
        entry.path().read_link().is_ok_and(|to| to.to_string_lossy().starts_with("socket"))
    };
    let sockets = || std::fs::read_dir(&folder).unwrap().flatten().filter(is_socket).count();
    let before = sockets();
    let connect = || Mq::connect(&service.connect_options("DEV.APP.SVRCONN"));
    for (limits, expected_log) in
        [("MAXINST(20) MAXINSTC(5)", "MAXINSTC limit"), ("MAXINST(5) MAXINSTC(20)", "MAXINST limit")]
    {
        service.mqsc(&format!("ALTER CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN) {limits}"));
        for _ in 0..tools::count(100, 5) {
            let mut five: Vec<Mq> =
                (0..5).map(|_| wait::until("a free channel instance", TIMEOUT, || connect().ok())).collect();
            assert_eq!(reason(connect().map(drop)), Reason::CHANNEL_NOT_AVAILABLE);
            assert_eq!(service.mqsc("DISPLAY CHSTATUS(DEV.APP.*)").matches("STATUS(RUNNING)").count(), 5);
            five[0].open("DEV.QUEUE.1", "", OpenOptions::OUTPUT).unwrap();
        }
        wait_for_log(&service, expected_log);
    }
    wait::until("the sockets are closed", TIMEOUT, || (sockets() <= before).then_some(()));
}

#[test]
fn forced_stop_disconnects_idle_clients() {
    let service = start("QM.ONE");
    service.mqsc("ALTER CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN) MAXINST(1)");
    let connect = || Mq::connect(&service.connect_options("DEV.APP.SVRCONN"));
    let (mut idle, mut other) = (connect().unwrap(), app(&service));
    service.mqsc("STOP CHANNEL(DEV.APP.SVRCONN) MODE(FORCE) STATUS(INACTIVE)");
    wait::until("a free channel instance", TIMEOUT, || connect().ok()).commit().unwrap();
    assert_eq!(reason(idle.commit()), Reason::CONNECTION_BROKEN);
    other.commit().unwrap();
}
