//! Undeliverable messages on a channel between two processes, at both the sender and the receiver. Dead
//! letters are compared with hand-written bytes.

use std::time::Duration;

use integration_tests::linked::{QueueManagerPair, app, wait_for_log};
use integration_tests::mq::persistent;
use integration_tests::service::Service;
use mq_client::GetResult;
use mq_wire::{
    ApplType, Ccsid, Chars, Encoding, Feedback, FormatName, GetOptions, MatchOptions, MessageFlags, Mqgmo,
    Mqmd, MsgType, OpenOptions, Persistence, QName, ReportOptions,
};
use pretty_assertions::assert_eq;

use crate::GATEWAY;
use crate::dead_letter_handler::tool;

pub(crate) const DEAD: &str = "DEV.DEAD.LETTER.QUEUE";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a descriptor whose encoding, CCSID and format differ from those of the headers that get prepended
/// to the message.
fn foreign_md() -> Mqmd {
    Mqmd {
        encoding: Encoding::BIG,
        ccsid: Ccsid(500),
        format: Chars::truncated("OWN"),
        priority: 4,
        ..persistent()
    }
}

/// Returns a descriptor that requests `report`, with DEV.QUEUE.2 at `q_mgr` as the reply-to queue.
fn md_with_report(report: ReportOptions, q_mgr: &str) -> Mqmd {
    Mqmd {
        report,
        reply_to_q: "DEV.QUEUE.2".parse().unwrap(),
        reply_to_q_mgr: q_mgr.parse().unwrap(),
        ..foreign_md()
    }
}

/// Puts a message for `queue` at QM.TWO, and returns the descriptor as filled in by the put.
fn send(pair: &QueueManagerPair, queue: &str, md: Mqmd, data: &str) -> Mqmd {
    let md = Mqmd {
        reply_to_q_mgr: if md.reply_to_q == QName::BLANK {
            "QM.ONE".parse().unwrap()
        } else {
            md.reply_to_q_mgr
        },
        ..md
    };
    app(&pair.one).put_md(queue, "QM.TWO", md, data.to_owned()).unwrap()
}

#[track_caller]
pub(crate) fn next_message(service: &Service, queue: &str) -> GetResult {
    let mut app = app(service);
    let handle = app.open(queue, "", OpenOptions::INPUT_SHARED).unwrap();
    app.get_one(handle, TIMEOUT)
}

/// Asserts that the next dead letter is the message `sent`, with this reason and destination. The message
/// must be based on [`foreign_md`].
#[track_caller]
fn expect_dead_letter(service: &Service, reason: i32, queue: &str, q_mgr: &str, sent: &Mqmd, data: &str) {
    let got = next_message(service, DEAD);
    let timestamp = &got.data[156..172];
    let put = [&sent.put_date.as_bytes()[..], sent.put_time.as_bytes()].concat();
    assert!(timestamp.iter().all(u8::is_ascii_digit) && *timestamp >= *put, "{timestamp:?}");
    let expected = [
        &b"DLH \x01\0\0\0"[..],
        &reason.to_le_bytes(),
        format!("{queue:48}{q_mgr:48}").as_bytes(),
        b"\x11\x01\0\0\xF4\x01\0\0OWN     ", // the data's encoding (273), CCSID (500) and format
        b"\x06\0\0\0mqe-gateway                 ", // MQAT_UNIX
        timestamp,
        data.as_bytes(),
    ]
    .concat();
    assert_eq!(got.data, expected);
    let (format, encoding, ccsid) = (FormatName::DEAD_LETTER_HEADER, Encoding::LITTLE, Ccsid(819));
    assert_eq!(got.md, Mqmd { version: got.md.version, format, encoding, ccsid, ..sent.clone() });
}

/// Asserts that the next message on DEV.QUEUE.2 is this service's report for the message `sent`.
#[track_caller]
fn expect_report(service: &Service, feedback: i32, sent: &Mqmd, data: &str) {
    let (GetResult { md, data: got, .. }, name) = (next_message(service, "DEV.QUEUE.2"), service.names().0);
    let expected = Mqmd {
        version: md.version,
        report: ReportOptions::empty(),
        msg_type: MsgType::REPORT,
        expiry: -1,
        feedback: Feedback(feedback),
        msg_id: md.msg_id,
        correl_id: sent.msg_id.into(),
        reply_to_q: QName::BLANK,
        reply_to_q_mgr: name.parse().unwrap(),
        put_appl_type: ApplType::QMGR,
        put_appl_name: Chars::truncated(name),
        put_date: md.put_date,
        put_time: md.put_time,
        ..sent.clone()
    };
    assert_ne!(md.msg_id, sent.msg_id);
    assert_eq!((md, &got[..]), (expected, data.as_bytes()));
}

/// Sends one more message and waits for it. This shows that the channel is running and has processed all
/// earlier messages.
#[track_caller]
fn assert_channel_delivers(pair: &QueueManagerPair) {
    pair.send("DEV.QUEUE.1", "next");
    pair.expect("DEV.QUEUE.1", &["next"]);
}

#[track_caller]
pub(crate) fn channel_counter(service: &Service, name: &str) -> u64 {
    service.status()["channels"][name].as_u64().unwrap()
}

#[test]
fn receiver_retries_only_transient_put_failures() {
    let pair = QueueManagerPair::new(GATEWAY);
    for queue in ["FULL) MAXDEPTH(0", "SHUT) PUT(DISABLED", "SMALL) MAXMSGL(3"] {
        pair.two.mqsc(&format!("DEFINE QLOCAL({queue})"));
    }
    pair.two.mqsc("DEFINE QALIAS(ALIAS) TARGET(GONE)");
    pair.restart_channel_with("", "MCAUSER('app') MRRTY(2) MRTMR(0)");
    let rows = [
        ("GONE", 2085),
        ("ALIAS", 2082),
        ("FULL", 2053),
        ("SHUT", 2051),
        ("SMALL", 2030),
        ("SYSTEM.ADMIN.COMMAND.QUEUE", 2035),
    ];
    for (queue, reason) in rows {
        let sent = send(&pair, queue, foreign_md(), "data");
        expect_dead_letter(&pair.two, reason, queue, "QM.TWO", &sent, "data");
    }
    assert_eq!(
        (channel_counter(&pair.two, "message_retries"), channel_counter(&pair.two, "dead_letters")),
        (4, 6)
    );
    wait_for_log(&pair.two, "fix the cause, then see `mqe-gateway dead-letters list`");
}

#[test]
fn receiver_retries_full_queue_until_mrrty() {
    let pair = QueueManagerPair::new(GATEWAY);
    pair.two.mqsc("DEFINE QLOCAL(FULL) MAXDEPTH(0)");
    pair.restart_channel_with("", "MRRTY(999999) MRTMR(50)");
    pair.send("FULL", "first");
    pair.send("DEV.QUEUE.1", "behind it");
    QueueManagerPair::CHANNEL.wait_until(&pair.two, "PAUSED");
    assert_eq!(pair.two.depth("DEV.QUEUE.1"), 0);
    // A stop does not wait for the retries to finish, and the batch is sent again.
    pair.two.mqsc("STOP CHANNEL(ONE.TWO)");
    QueueManagerPair::CHANNEL.wait_until(&pair.two, "STOPPED");
    pair.two.mqsc("START CHANNEL(ONE.TWO)");
    QueueManagerPair::CHANNEL.wait_until(&pair.two, "PAUSED");
    pair.two.mqsc("ALTER QLOCAL(FULL) MAXDEPTH(1)");
    pair.expect("DEV.QUEUE.1", &["behind it"]);
    QueueManagerPair::CHANNEL.wait_until(&pair.two, "RUNNING");
    // The retry interval exceeds the sender's heartbeat timeout. Without heartbeats from the receiver, the
    // sender would reconnect and resend forever.
    pair.restart_channel_with("HBINT(1)", "HBINT(1) MRRTY(1) MRTMR(2500)");
    let sent = send(&pair, "FULL", foreign_md(), "second");
    expect_dead_letter(&pair.two, 2053, "FULL", "QM.TWO", &sent, "second");
    pair.expect("FULL", &["first"]);
}

#[test]
fn exception_report_precedes_dead_letter_or_discard() {
    let pair = QueueManagerPair::new(GATEWAY);
    pair.restart_channel_with("", "");
    let data = "0123456789".repeat(15);
    for (report, bytes) in [(ReportOptions::EXCEPTION, 0), (ReportOptions::EXCEPTION_WITH_DATA, 100)] {
        let sent = send(&pair, "GONE", md_with_report(report, "QM.TWO"), &data);
        expect_report(&pair.two, 2085, &sent, &data[..bytes]);
        expect_dead_letter(&pair.two, 2085, "GONE", "QM.TWO", &sent, &data);
    }
    let return_to_sender = ReportOptions::EXCEPTION_WITH_FULL_DATA | ReportOptions::DISCARD_MSG;
    let sent = send(&pair, "GONE", md_with_report(return_to_sender, "QM.TWO"), &data);
    expect_report(&pair.two, 2085, &sent, &data);
    assert_eq!((pair.two.depth(DEAD), channel_counter(&pair.two, "discarded")), (0, 1));
}

#[test]
fn unroutable_report_is_dead_lettered_or_blocks() {
    let pair = QueueManagerPair::new(GATEWAY);
    pair.two.mqsc(&format!("ALTER QLOCAL({DEAD}) PUT(DISABLED)"));
    pair.restart_channel_with("", "");
    let return_to_sender = ReportOptions::EXCEPTION_WITH_FULL_DATA | ReportOptions::DISCARD_MSG;
    let sent = send(&pair, "GONE", md_with_report(return_to_sender, "NO.WAY"), "data");
    wait_for_log(&pair.two, "accepts the report that it requests");
    pair.two.mqsc(&format!("ALTER QLOCAL({DEAD}) PUT(ENABLED)"));
    let got = next_message(&pair.two, DEAD);
    assert_eq!(
        (got.md.msg_type, got.md.feedback, got.md.correl_id),
        (MsgType::REPORT, Feedback(2085), sent.msg_id.into())
    );
    assert_eq!((&got.data[8..12], &got.data[172..]), (&2087_i32.to_le_bytes()[..], &b"data"[..]));
    assert_eq!(pair.two.depth(DEAD), 0);
}

#[test]
fn receiver_backs_out_without_usable_dlq() {
    let pair = QueueManagerPair::new(GATEWAY);
    pair.two.mqsc("DEFINE QLOCAL(FULL) MAXDEPTH(0)");
    pair.two.mqsc("DEFINE QLOCAL(SHUT) PUT(DISABLED)");
    let rows =
        [("' '", "YES"), ("GONE", "YES"), ("FULL", "YES"), ("SHUT", "YES"), ("TARGET", "YES"), (DEAD, "NO")];
    for (row, (dead_letter_queue, used)) in (1..).zip(rows) {
        pair.two.mqsc("DEFINE QLOCAL(TARGET) PUT(DISABLED) REPLACE");
        pair.two.mqsc(&format!("ALTER QMGR DEADQ({dead_letter_queue})"));
        pair.stop_channel();
        send(&pair, "TARGET", Mqmd { persistence: Persistence::NOT_PERSISTENT, ..foreign_md() }, "fast");
        pair.send("DEV.QUEUE.1", "in the same batch");
        pair.send("TARGET", "kept");
        pair.restart_channel_with("SHORTRTY(1) LONGRTY(1)", &format!("MRRTY(0) USEDLQ({used})"));
        QueueManagerPair::CHANNEL.wait_until(&pair.one, "STOPPED");
        assert_eq!((pair.one.depth("QM.TWO"), pair.two.depth("DEV.QUEUE.1")), (2, 0), "{dead_letter_queue}");
        assert_eq!(
            (channel_counter(&pair.two, "dropped"), channel_counter(&pair.two, "backed_out")),
            (row, 3 * row)
        );
        assert!(pair.one.status()["problems"].to_string().contains("START CHANNEL(ONE.TWO)"));
        pair.two.mqsc("ALTER QLOCAL(TARGET) PUT(ENABLED)");
        pair.one.mqsc("START CHANNEL(ONE.TWO)");
        pair.expect("DEV.QUEUE.1", &["in the same batch"]);
        pair.expect("TARGET", &["kept"]);
    }
}

#[test]
fn sender_dead_letters_unsendable_messages() {
    let pair = QueueManagerPair::new(GATEWAY);
    pair.one.mqsc("ALTER QLOCAL(QM.TWO) USAGE(NORMAL)");
    let md = Mqmd { reply_to_q_mgr: "QM.ONE".parse().unwrap(), ..foreign_md() };
    let bare = app(&pair.one).put_md("QM.TWO", "", md, "no header").unwrap();
    pair.one.mqsc("ALTER QLOCAL(QM.TWO) USAGE(XMITQ) FORCE");
    pair.restart_channel_with("MSGEXIT('when-told')", "MAXMSGL(20000)");
    expect_dead_letter(&pair.one, 271, "QM.TWO", "QM.ONE", &bare, "no header");
    let long = "x".repeat(20_001);
    for (data, reason) in [(long.as_str(), 2218), ("suppress", 268)] {
        let sent = send(&pair, "DEV.QUEUE.1", md_with_report(ReportOptions::EXCEPTION, "QM.ONE"), data);
        expect_report(&pair.one, reason, &sent, "");
        expect_dead_letter(&pair.one, reason, "DEV.QUEUE.1", "QM.TWO", &sent, data);
    }
    pair.send("DEV.QUEUE.1", &long[1..]);
    pair.expect("DEV.QUEUE.1", &[&long[1..]]);
    pair.restart_channel_with("CONVERT(YES)", "");
    let sent = send(&pair, "DEV.QUEUE.1", foreign_md(), "data");
    expect_dead_letter(&pair.one, 2110, "DEV.QUEUE.1", "QM.TWO", &sent, "data");
    assert_channel_delivers(&pair);
}

#[test]
fn sender_without_dlq_keeps_persistent_message() {
    let pair = QueueManagerPair::new(GATEWAY);
    pair.restart_channel_with("MAXMSGL(4) USEDLQ(NO) SHORTRTY(1) LONGRTY(0)", "");
    send(&pair, "DEV.QUEUE.1", Mqmd { persistence: Persistence::NOT_PERSISTENT, ..foreign_md() }, "too long");
    send(&pair, "DEV.QUEUE.1", Mqmd { report: ReportOptions::DISCARD_MSG, ..foreign_md() }, "too long");
    assert_channel_delivers(&pair);
    send(&pair, "DEV.QUEUE.1", md_with_report(ReportOptions::EXCEPTION, "QM.ONE"), "too long");
    QueueManagerPair::CHANNEL.wait_until(&pair.one, "STOPPED");
    assert_eq!(["QM.TWO", "DEV.QUEUE.2", DEAD].map(|queue| pair.one.depth(queue)), [1, 0, 0]);
    assert_eq!(
        ["dropped", "discarded", "backed_out"].map(|name| channel_counter(&pair.one, name)),
        [1, 1, 2]
    );
}

#[test]
fn xmitq_expiry_report_uses_original_descriptor() {
    let pair = QueueManagerPair::new(GATEWAY);
    let md = Mqmd { expiry: 1, ..md_with_report(ReportOptions::EXPIRATION_WITH_FULL_DATA, "QM.ONE") };
    let sent = send(&pair, "DEV.QUEUE.1", md, "data");
    expect_report(&pair.one, 258, &sent, "data");
    pair.restart_channel_with("", "");
    assert_channel_delivers(&pair);
}

#[test]
fn redriven_channel_dead_letters_are_unchanged() {
    let pair = QueueManagerPair::new(GATEWAY);
    pair.restart_channel_with("MAXMSGL(4)", "");
    let in_group =
        Mqmd { version: 2, msg_flags: MessageFlags::MSG_IN_GROUP, msg_seq_number: 7, ..foreign_md() };
    let sent =
        [Mqmd { version: 2, ..foreign_md() }, in_group].map(|md| send(&pair, "LATER", md, "dies twice"));
    assert_channel_delivers(&pair);
    pair.restart_channel_with("MAXMSGL(0)", "");
    assert!(tool(&pair.one, &["re-drive"]).stdout.ends_with(b"2 put, 0 discarded, 0 left\n"));
    assert_channel_delivers(&pair);
    pair.two.mqsc("DEFINE QLOCAL(LATER)");
    assert!(tool(&pair.two, &["re-drive"]).stdout.ends_with(b"2 put, 0 discarded, 0 left\n"));
    let mut app = app(&pair.two);
    let handle = app.open("LATER", "", OpenOptions::INPUT_SHARED).unwrap();
    for sent in sent {
        let gmo = Mqgmo {
            version: 2,
            options: GetOptions::NO_SYNCPOINT,
            match_options: MatchOptions::empty(),
            ..Mqgmo::default()
        };
        let got = app.get_matching(handle, Mqmd { version: 2, ..Mqmd::default() }, gmo).unwrap().unwrap();
        assert_eq!((got.md, &got.data[..]), (sent, &b"dies twice"[..]));
    }
}
