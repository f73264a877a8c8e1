//! Tests of batches at the sending and receiving ends, with a restart at each step.

use bytes::Bytes;
use mq_wire::pcf::{ParameterId, ParameterValue};
use mq_wire::{LastBatch, Luwid, Mqxqh, Persistence, PutOptions, Reason, ReportOptions};
use mqsc::{Amq, Attribute, Outcome};

use super::*;
use crate::tests::monitoring::records;

/// Creates a queue manager with `count` messages on the partner's transmission queue.
fn waiting(count: usize) -> Qm {
    let mut qm = start();
    let conn = qm.connect();
    for _ in 0..count {
        qm.put1(conn, (PARTNER, "ORDERS"), PutOptions::empty(), persistent()).unwrap();
    }
    qm
}

fn next(qm: &mut Qm, run: ChannelRun) -> Option<ChannelBatch> {
    qm.turn(|qm, now, batch, _| qm.channel_next(now, run, batch)).unwrap()
}

#[test]
fn a_batch_is_as_long_as_agreed_and_its_messages_die_when_the_partner_has_them() {
    let mut qm = waiting(4);
    let run = qm.run_channel("TO.QM2");
    let first = next(&mut qm, run).unwrap();
    assert_eq!((first.messages.len(), first.before, first.last, first.full), (3, 0, true, true));
    qm.turn(|qm, _, batch, _| qm.channel_committed(run, batch));
    let second = next(&mut qm, run).unwrap();
    assert_eq!((second.messages.len(), second.before, second.last, second.full), (1, 3, true, false));
    assert!(second.luwid.0 > first.luwid.0, "each has its own unit of work");
    assert_eq!(qm.statuses("TO.QM2) ALL", Attribute::CURMSGS), ["1"]);
    qm.turn(|qm, _, batch, _| qm.channel_committed(run, batch));
    assert_eq!(next(&mut qm, run), None);
    assert_eq!(qm.statuses("TO.QM2) SAVED ALL", Attribute::LSTSEQNO), ["4"]);
    assert_eq!(qm.restart().depth("QM2"), 0);
}

#[test]
fn a_batch_ends_with_the_message_that_makes_batchlim() {
    let mut qm = waiting(0);
    qm.script("ALTER CHANNEL(TO.QM2) CHLTYPE(SDR) BATCHLIM(1)");
    let run = qm.run_channel("TO.QM2");
    let conn = qm.connect();
    // Each message has 432 bytes, including its transmission header.
    for full in [false, false, true] {
        qm.put1(conn, (PARTNER, "ORDERS"), PutOptions::empty(), persistent()).unwrap();
        assert_eq!(next(&mut qm, run).unwrap().full, full);
    }
}

#[test]
fn batchlim_also_bounds_what_waits_already() {
    let mut qm = waiting(10);
    qm.script("ALTER CHANNEL(TO.QM2) CHLTYPE(SDR) BATCHLIM(1)\nSTART CHANNEL(TO.QM2)");
    let run = qm.started();
    qm.turn(|qm, now, batch, _| qm.open_channel(now, run, batch)).unwrap();
    qm.turn(|qm, _, batch, _| {
        qm.channel_bound(run, ChannelBound { batch_messages: 50, ..bound(true) }, batch)
    });
    let steps = [(); 2].map(|()| next(&mut qm, run).map(|step| (step.messages.len(), step.full)));
    assert_eq!(steps, [Some((2, false)), Some((1, true))]);
}

#[test]
fn a_status_has_the_figures_of_the_channel() {
    let mut qm = waiting(2);
    let run = qm.run_channel("TO.QM2");
    let traffic = Traffic { bytes_sent: 1_000, bytes_received: 200, buffers_sent: 4, buffers_received: 3 };
    next(&mut qm, run).unwrap();
    qm.qm.channel_traffic(run, traffic);
    qm.qm.channel_asks(run);
    let mut check = |expected: &[(Attribute, &str)]| {
        for (attribute, value) in expected {
            assert_eq!(qm.statuses("TO.QM2) ALL", *attribute), [*value], "{attribute}");
        }
    };
    use Attribute::*;
    check(&[
        (BATCHES, "0"),
        (BATCHSZ, "3"),
        (CURMSGS, "2"),
        (CURSEQNO, "2"),
        (LSTSEQNO, "0"),
        (INDOUBT, "YES"),
    ]);
    check(&[(BYTSSENT, "1000"), (BYTSRCVD, "200"), (BUFSSENT, "4"), (BUFSRCVD, "3"), (MSGS, "2")]);
    check(&[(HBINT, "300"), (NPMSPEED, "FAST"), (RPRODUCT, "MQMM"), (RVERSION, "09040100"), (STOPREQ, "NO")]);
    check(&[(SHORTRTS, "2"), (LONGRTS, "1"), (MCASTAT, "RUNNING"), (MCAUSER, ""), (MAXMSGL, "4194304")]);
    check(&[
        (CHSTADA, "2025-01-01"),
        (CHSTATI, "00.00.00"),
        (LSTMSGDA, "2025-01-01"),
        (LSTMSGTI, "00.00.00"),
    ]);
    check(&[(LSTLUWID, "0000000000000000"), (SUBSTATE, "ENDBATCH")]);
    assert_ne!(qm.statuses("TO.QM2) ALL", CURLUWID), ["0000000000000000"]);
}

#[test]
fn whoever_waits_for_messages_is_told_when_there_are_some() {
    let mut qm = waiting(0);
    let run = qm.run_channel("TO.QM2");
    assert_eq!(next(&mut qm, run), None);
    assert_eq!(qm.qm.ready_channels(), []);
    let conn = qm.connect();
    qm.put1(conn, (PARTNER, "ORDERS"), PutOptions::empty(), persistent()).unwrap();
    assert_eq!((qm.qm.ready_channels(), qm.qm.ready_channels()), (vec![run], vec![]));
}

/// After a crash, the messages of an in-doubt batch stay locked until the batch is resolved.
#[test]
fn a_batch_in_doubt_survives_a_crash_and_is_resolved_either_way() {
    for committed in [true, false] {
        let mut qm = waiting(3);
        let run = qm.run_channel("TO.QM2");
        let sent = next(&mut qm, run).unwrap();
        let mut qm = qm.restart();
        qm.qm.serve_channels();
        assert_eq!((qm.depth("QM2"), qm.view("QM2").uncommitted), (0, 3));
        assert_eq!(qm.statuses("TO.QM2) SAVED", Attribute::RQMNAME), [PARTNER]);
        assert_eq!(qm.statuses("TO.QM2) SAVED ALL", Attribute::INDOUBT), ["YES"]);
        qm.pass(1);
        let run = qm.started();
        let standing = qm.runs(run, true);
        assert_eq!(standing.doubt, Some(LastBatch { luwid: sent.luwid, sequence: 3 }));
        let early = qm.turn(|qm, now, batch, _| qm.channel_next(now, run, batch));
        assert_eq!(early, Err(Reason::HCONN_ERROR), "first the old batch");
        qm.turn(|qm, now, batch, out| qm.channel_resolved(now, run, committed, batch, out));
        let again = next(&mut qm, run).map(|batch| (batch.messages.len(), batch.before));
        assert_eq!(again, (!committed).then_some((3, 0)));
        let mut qm = qm.restart();
        assert_eq!(
            qm.statuses("TO.QM2) SAVED ALL", Attribute::LSTSEQNO),
            [if committed { "3" } else { "0" }]
        );
    }
}

#[test]
fn a_batch_that_was_not_asked_for_goes_back_when_the_channel_ends() {
    let mut qm = waiting(3);
    let run = qm.run_channel("TO.QM2");
    next(&mut qm, run).unwrap();
    qm.end(run, ChannelEnding::Failed { in_doubt: false });
    assert_eq!((qm.depth("QM2"), qm.view("QM2").uncommitted), (3, 0));
    let run = qm.run_channel("TO.QM2");
    next(&mut qm, run).unwrap();
    qm.end(run, ChannelEnding::Failed { in_doubt: true });
    assert_eq!((qm.depth("QM2"), qm.view("QM2").uncommitted), (0, 3));
}

#[test]
fn resolve_does_what_the_operator_says() {
    for (action, depth) in [("COMMIT", 0), ("BACKOUT", 3)] {
        let mut qm = waiting(3);
        let failed = |qm: &mut Qm, command: &str| match qm.mqsc(command) {
            Outcome::Failed(refusal) => refusal.amq(),
            other => panic!("{other:?}"),
        };
        let command = format!("RESOLVE CHANNEL(TO.QM2) ACTION({action})");
        assert_eq!(failed(&mut qm, &command), Amq::CHANNEL_DOUBT);
        let run = qm.run_channel("TO.QM2");
        next(&mut qm, run).unwrap();
        assert_eq!(failed(&mut qm, &command), Amq::CHANNEL_IN_USE);
        qm.end(run, ChannelEnding::Failed { in_doubt: true });
        assert_eq!(failed(&mut qm, "RESET CHANNEL(TO.QM2)"), Amq::CHANNEL_DOUBT);
        assert_eq!(qm.qm.channel_doubts(name("TO.QM2"))[0].messages, 3);
        qm.script(&command);
        assert_eq!(qm.restart().depth("QM2"), depth);
    }
}

#[test]
fn a_batch_is_in_doubt_with_one_queue_manager_and_no_other() {
    let mut qm = waiting(1);
    let run = qm.run_channel("TO.QM2");
    next(&mut qm, run).unwrap();
    qm.end(run, ChannelEnding::Failed { in_doubt: true });
    qm.script("START CHANNEL(TO.QM2)");
    let run = qm.started();
    let other = ChannelBound { partner: QMgrName(Chars::cut("QM3")), ..bound(true) };
    assert_eq!(qm.turn(|qm, _, batch, _| qm.channel_bound(run, other, batch).unwrap()), Err(partner()));
}

/// The number set by RESET CHANNEL is sent to the partner, and is cleared when the next batch commits.
#[test]
fn p22_reset_gives_the_next_message_its_number() {
    let mut qm = waiting(1);
    qm.script("RESET CHANNEL(TO.QM2) SEQNUM(7)");
    let shown = |qm: &mut Qm| match qm.mqsc("DISPLAY CHANNEL(TO.QM2) RESETSEQ") {
        Outcome::Displayed(objects) => objects[0].attributes[0].1.clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!(shown(&mut qm), Value::Int(7));
    let mut qm = qm.restart();
    qm.script("START CHANNEL(TO.QM2)");
    let run = qm.started();
    assert_eq!(qm.runs(run, true).next, Some(7));
    assert_eq!(next(&mut qm, run).unwrap().before, 6);
    qm.turn(|qm, _, batch, _| qm.channel_committed(run, batch));
    assert_eq!(shown(&mut qm), Value::Int(0));
}

#[test]
fn what_is_not_persistent_is_in_no_batch_of_a_fast_channel() {
    for (fast, before) in [(true, 0), (false, 1)] {
        let mut qm = start();
        let conn = qm.connect();
        let md = mq_wire::Mqmd { persistence: Persistence::NOT_PERSISTENT, ..persistent() };
        qm.put1(conn, (PARTNER, "ORDERS"), PutOptions::empty(), md).unwrap();
        qm.script("START CHANNEL(TO.QM2)");
        let run = qm.started();
        qm.runs(run, fast);
        assert_eq!(next(&mut qm, run).unwrap().messages.len(), 1);
        qm.put1(conn, (PARTNER, "ORDERS"), PutOptions::empty(), persistent()).unwrap();
        assert_eq!(next(&mut qm, run).unwrap().before, before);
    }
}

#[test]
fn what_cannot_be_sent_is_a_dead_letter_and_has_no_number() {
    let mut qm = waiting(2);
    let run = qm.run_channel("TO.QM2");
    let batch = next(&mut qm, run).unwrap();
    let letter = ChannelLetter {
        reason: Reason::MSG_TOO_BIG_FOR_CHANNEL,
        queue: mq_wire::QName(Chars::cut("ORDERS")),
        q_mgr: partner(),
        md: persistent(),
        body: Bytes::from_static(b"long"),
    };
    let id = batch.messages[0].id;
    qm.turn(|qm, now, batch, out| qm.channel_sets_aside(now, run, id, letter, batch, out)).unwrap().unwrap();
    qm.turn(|qm, _, batch, _| qm.channel_committed(run, batch));
    let mut qm = qm.restart();
    assert_eq!((qm.depth("QM2"), qm.depth("DEV.DEAD.LETTER.QUEUE")), (0, 1));
    assert_eq!(qm.statuses("TO.QM2) SAVED ALL", Attribute::LSTSEQNO), ["1"]);
}

fn message(queue: &str, in_batch: bool) -> ChannelMessage {
    let header = Mqxqh {
        remote_q_name: mq_wire::QName(Chars::cut(queue)),
        remote_q_mgr_name: QMgrName(Chars::cut("QM1")),
        msg_desc: persistent(),
        ..Mqxqh::default()
    };
    ChannelMessage { in_batch, header, body: Bytes::from_static(b"data"), file: None }
}

/// Puts a received message as a channel task without message retries would.
fn put(qm: &mut Qm, run: ChannelRun, message: ChannelMessage) {
    if let Err(reason) = qm.turn(|qm, now, batch, out| qm.channel_put(now, run, &message, batch, out)) {
        qm.turn(|qm, now, batch, out| qm.channel_gives_up(now, run, message, reason, batch, out));
    }
}

const BATCH: LastBatch = LastBatch { luwid: Luwid([5; 8]), sequence: 2 };

fn confirm(qm: &mut Qm, run: ChannelRun) -> Result<ConfirmedBatch, Reason> {
    qm.turn(|qm, now, batch, out| qm.channel_confirms(now, run, BATCH, batch, out))
}

#[test]
fn messages_that_came_can_be_had_with_their_batch_and_not_before() {
    let mut qm = start();
    let run = qm.called("FROM.QM2", false).unwrap();
    put(&mut qm, run, message("DEV.QUEUE.1", true));
    put(&mut qm, run, message("DEV.QUEUE.1", false));
    put(&mut qm, run, message("DEV.QUEUE.2", true));
    assert_eq!((qm.view("DEV.QUEUE.1").uncommitted, qm.depth("DEV.QUEUE.2")), (1, 1));
    let mut qm = qm.restart();
    assert_eq!(qm.depth("DEV.QUEUE.1"), 1, "that outside of the batch");
    let run = qm.called("FROM.QM2", false).unwrap();
    put(&mut qm, run, message("DEV.QUEUE.2", true));
    assert_eq!(confirm(&mut qm, run), Ok(ConfirmedBatch { dead_letters: 0 }));
    let mut qm = qm.restart();
    assert_eq!((qm.depth("DEV.QUEUE.2"), qm.view("DEV.QUEUE.2").uncommitted), (1, 0));
    let run = qm.called("FROM.QM2", false).unwrap();
    qm.end(run, ChannelEnding::InOrder);
    assert_eq!(qm.statuses("FROM.QM2) SAVED ALL", Attribute::LSTLUWID), ["0505050505050505"]);
}

/// A channel without a user may also put to SYSTEM queues, as the queue manager does with its own events.
#[test]
fn messages_are_put_with_the_rights_that_mcauser_and_putaut_say() {
    for (definition, user, dead) in [
        ("MCAUSER('')", "ann", 0),
        ("MCAUSER('app')", "ann", 1),
        ("PUTAUT(CTX)", "ann", 1),
        ("PUTAUT(CTX) MCAUSER('app')", "", 1),
        ("PUTAUT(CTX) MCAUSER('app')", "mqm", 1),
        ("PUTAUT(CTX) MCAUSER('app')\nSET AUTHREC OBJTYPE(QMGR) PRINCIPAL('app') AUTHADD(ALTUSR)", "mqm", 0),
    ] {
        let mut qm = start();
        qm.script(&format!("ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) {definition}"));
        let run = qm.called("FROM.QM2", false).unwrap();
        let mut message = message("SYSTEM.ADMIN.QMGR.EVENT", true);
        message.header.msg_desc.user_identifier = Chars::cut(user);
        put(&mut qm, run, message);
        assert_eq!(confirm(&mut qm, run).unwrap().dead_letters, dead, "{definition}");
    }
}

#[test]
fn what_cannot_be_put_is_a_dead_letter_of_the_agent() {
    let mut qm = start();
    let run = qm.called("FROM.QM2", false).unwrap();
    put(&mut qm, run, message("NOT.THERE", true));
    put(&mut qm, run, message("DEV.QUEUE.1", true));
    assert_eq!(confirm(&mut qm, run), Ok(ConfirmedBatch { dead_letters: 1 }));
    assert_eq!(qm.depth("DEV.QUEUE.1"), 1);
    let conn = qm.connect();
    let handle = qm.open_all(conn, "DEV.DEAD.LETTER.QUEUE");
    let taken = qm.get(conn, handle, mq_wire::GetOptions::NO_SYNCPOINT).unwrap();
    assert_eq!(taken.md.format, mq_wire::FormatName::DEAD_LETTER_HEADER);
    let header =
        mq_wire::Mqdlh::decode(&mut mq_wire::Reader::new(&taken.body, mq_wire::Coding::NATIVE)).unwrap();
    assert_eq!(
        (header.reason, header.dest_q_name.to_string()),
        (Reason::UNKNOWN_OBJECT_NAME, "NOT.THERE".into())
    );
    assert_eq!(
        (header.put_appl_type, header.put_appl_name.text()),
        (mq_wire::ApplType::UNIX, "mqe-gateway".into())
    );
    assert_eq!(&taken.body[172..], b"data");
}

#[test]
fn without_a_dead_letter_queue_the_batch_is_refused_as_a_whole() {
    for command in ["ALTER QMGR DEADQ('')", "ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) USEDLQ(NO)"] {
        let mut qm = start();
        qm.script(command);
        let run = qm.called("FROM.QM2", false).unwrap();
        put(&mut qm, run, message("DEV.QUEUE.1", true));
        put(&mut qm, run, message("NOT.THERE", true));
        put(&mut qm, run, message("DEV.QUEUE.1", true));
        assert_eq!(confirm(&mut qm, run), Err(Reason::UNKNOWN_OBJECT_NAME), "{command}");
        assert_eq!((qm.depth("DEV.QUEUE.1"), qm.view("DEV.QUEUE.1").uncommitted), (0, 0));
        // A message with MQRO_DISCARD_MSG is discarded instead, and the batch succeeds.
        let mut discarded = message("NOT.THERE", true);
        discarded.header.msg_desc.report = ReportOptions::DISCARD_MSG;
        put(&mut qm, run, discarded);
        assert_eq!(confirm(&mut qm, run), Ok(ConfirmedBatch { dead_letters: 0 }));
    }
}

#[test]
fn a_message_for_another_queue_manager_goes_on() {
    let mut qm = start();
    qm.script("DEFINE QLOCAL(QM3) USAGE(XMITQ)");
    let run = qm.called("FROM.QM2", false).unwrap();
    let mut on = message("ORDERS", true);
    on.header.remote_q_mgr_name = QMgrName(Chars::cut("QM3"));
    put(&mut qm, run, on);
    confirm(&mut qm, run).unwrap();
    assert_eq!(qm.depth("QM3"), 1);
}

#[test]
fn clearing_the_synchronisation_queue_does_no_harm() {
    let mut qm = start();
    let run = qm.called("FROM.QM2", false).unwrap();
    put(&mut qm, run, message("DEV.QUEUE.1", true));
    confirm(&mut qm, run).unwrap();
    qm.end(run, ChannelEnding::InOrder);
    qm.script("CLEAR QLOCAL(SYSTEM.CHANNEL.SYNCQ)");
    let mut qm = qm.restart();
    assert_eq!(qm.statuses("FROM.QM2) SAVED ALL", Attribute::LSTSEQNO), ["2"]);
}

#[test]
fn a_partner_that_may_put_commands_cannot_give_them_as_another_user() {
    let mut qm = start();
    qm.script(
        "ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) MCAUSER('app')
         SET AUTHREC PROFILE(SYSTEM.ADMIN.COMMAND.QUEUE) OBJTYPE(QUEUE) PRINCIPAL('app') AUTHADD(PUT)",
    );
    let run = qm.called("FROM.QM2", false).unwrap();
    for (user, dead) in [("app", 0), ("mqm", 1)] {
        let mut message = message("SYSTEM.ADMIN.COMMAND.QUEUE", true);
        message.header.msg_desc.user_identifier = Chars::cut(user);
        put(&mut qm, run, message);
        assert_eq!(confirm(&mut qm, run).unwrap().dead_letters, dead, "{user}");
    }
}

#[test]
fn a_server_in_doubt_with_one_requester_sends_to_no_other() {
    let mut qm = waiting(1);
    let run = qm.called("FOR.QM2", true).unwrap();
    next(&mut qm, run).unwrap();
    qm.end(run, ChannelEnding::Failed { in_doubt: true });
    let call = PartnerCall { partner: QMgrName(Chars::cut("QM3")), ..call("FOR.QM2", true) };
    let outcome = qm.turn(|qm, now, batch, out| qm.channel_called(now, &call, batch, out));
    let CallOutcome::Accepted { run, .. } = outcome else { panic!("{outcome:?}") };
    let other = ChannelBound { partner: call.partner, ..bound(true) };
    assert_eq!(qm.turn(|qm, _, batch, _| qm.channel_bound(run, other, batch)), Some(Err(partner())));
}

#[test]
fn what_the_partner_said_of_one_batch_decides_no_other() {
    let (mut qm, channel) = (waiting(4), name("TO.QM2"));
    let [old, new] = [(); 2].map(|()| {
        let run = qm.run_channel("TO.QM2");
        qm.turn(|qm, now, batch, out| qm.channel_resolved(now, run, true, batch, out));
        next(&mut qm, run).unwrap();
        assert!(qm.qm.channel_in_doubt(channel).is_err(), "it runs");
        qm.end(run, ChannelEnding::Failed { in_doubt: true });
        qm.qm.channel_in_doubt(channel).unwrap().1.unwrap()
    });
    qm.turn(|qm, now, batch, out| qm.resolve_batch(now, (channel, &old), true, batch, out)).unwrap_err();
    qm.turn(|qm, now, batch, out| qm.resolve_batch(now, (channel, &new), false, batch, out)).unwrap();
    assert_eq!(qm.restart().depth("QM2"), 1);
}

#[test]
fn statistics_of_a_channel_come_where_statchl_asks_for_them() {
    for (of_all, own, asked) in
        [("OFF", "QMGR", false), ("LOW", "QMGR", true), ("OFF", "HIGH", true), ("NONE", "HIGH", false)]
    {
        let mut qm = waiting(4);
        qm.script(&format!(
            "ALTER QMGR STATINT(60) STATCHL({of_all})\nALTER CHANNEL(TO.QM2) CHLTYPE(SDR) STATCHL({own})"
        ));
        let run = qm.run_channel("TO.QM2");
        while next(&mut qm, run).is_some() {
            qm.turn(|qm, _, batch, _| qm.channel_committed(run, batch));
        }
        qm.end(run, ChannelEnding::InOrder);
        qm.pass(60_000);
        let told = records(&mut qm, "SYSTEM.ADMIN.STATISTICS.QUEUE");
        assert_eq!(told.len(), usize::from(asked), "{of_all} {own}");
        for record in told {
            use ParameterValue::{Group, Int, Int64};
            let Some(Group(members)) = record.value(ParameterId::GACF_CHL_STATISTICS_DATA) else {
                panic!("{record:?}")
            };
            let counts: Vec<_> = members[4..].iter().map(|member| member.value.clone()).collect();
            // The values are messages, bytes, full batches, incomplete batches, average batch size and
            // retries.
            assert_eq!(counts, [Int(4), Int64(4 * 432), Int(1), Int(1), Int(2), Int(0)]);
        }
    }
}

#[test]
fn disposals_count_only_when_their_batch_is_committed() {
    let mut qm = start();
    let counts = |qm: &Qm| {
        let UndeliveredCounts { dead_letters, discarded, .. } = qm.qm.channel_summary().undelivered;
        (dead_letters, discarded)
    };
    let receive = |qm: &mut Qm| {
        let run = qm.called("FROM.QM2", false).unwrap();
        let mut discardable = message("NOT.THERE", true);
        discardable.header.msg_desc.report = ReportOptions::DISCARD_MSG;
        put(qm, run, discardable);
        put(qm, run, message("NOT.THERE", true));
        run
    };
    let run = receive(&mut qm);
    qm.end(run, ChannelEnding::Failed { in_doubt: false });
    let run = receive(&mut qm);
    assert_eq!(counts(&qm), (0, 0));
    confirm(&mut qm, run).unwrap();
    assert_eq!((counts(&qm), qm.depth("DEV.DEAD.LETTER.QUEUE")), ((1, 1), 1));
}
