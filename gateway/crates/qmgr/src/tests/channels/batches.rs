//! Tests of batches at the sending and receiving ends, with a restart at each step.

use bytes::Bytes;
use mq_wire::pcf::{ParameterId, ParameterValue};
use mq_wire::{LastBatch, Luwid, Mqxqh, Persistence, PutOptions, Reason, ReportOptions};
use mqsc::{Amq, Attribute, Outcome};

use super::*;
use crate::tests::monitoring::drain_records;

/// Creates a queue manager with `count` messages on the partner's transmission queue.
fn setup_with_messages(count: usize) -> Qm {
    let mut qm = setup();
    let conn = qm.connect();
    for _ in 0..count {
        qm.put1(conn, PARTNER, "ORDERS", PutOptions::empty(), persistent()).unwrap();
    }
    qm
}

fn next_batch(qm: &mut Qm, run: ChannelInstanceId) -> Option<ChannelBatch> {
    qm.run_step(|qm, now, batch, _| qm.channel_next(now, run, batch)).unwrap()
}

#[test]
fn batches_respect_size_and_delete_on_commit() {
    let mut qm = setup_with_messages(4);
    let run = qm.run_channel("TO.QM2");
    let first = next_batch(&mut qm, run).unwrap();
    assert_eq!((first.messages.len(), first.before, first.last, first.full), (3, 0, true, true));
    qm.run_step(|qm, _, batch, _| qm.channel_committed(run, batch));
    let second = next_batch(&mut qm, run).unwrap();
    assert_eq!((second.messages.len(), second.before, second.last, second.full), (1, 3, true, false));
    assert!(second.luwid.0 > first.luwid.0, "each batch has its own LUWID");
    assert_eq!(qm.statuses("TO.QM2) ALL", Attribute::CURMSGS), ["1"]);
    qm.run_step(|qm, _, batch, _| qm.channel_committed(run, batch));
    assert_eq!(next_batch(&mut qm, run), None);
    assert_eq!(qm.statuses("TO.QM2) SAVED ALL", Attribute::LSTSEQNO), ["4"]);
    assert_eq!(qm.restart().depth("QM2"), 0);
}

#[test]
fn batch_ends_when_batchlim_is_reached() {
    let mut qm = setup_with_messages(0);
    qm.script("ALTER CHANNEL(TO.QM2) CHLTYPE(SDR) BATCHLIM(1)");
    let run = qm.run_channel("TO.QM2");
    let conn = qm.connect();
    // Each message has 432 bytes, including its transmission header.
    for full in [false, false, true] {
        qm.put1(conn, PARTNER, "ORDERS", PutOptions::empty(), persistent()).unwrap();
        assert_eq!(next_batch(&mut qm, run).unwrap().full, full);
    }
}

#[test]
fn batchlim_applies_to_existing_backlog() {
    let mut qm = setup_with_messages(10);
    qm.script("ALTER CHANNEL(TO.QM2) CHLTYPE(SDR) BATCHLIM(1)\nSTART CHANNEL(TO.QM2)");
    let run = qm.take_start_request();
    qm.run_step(|qm, now, batch, _| qm.open_channel(now, run, batch)).unwrap();
    qm.run_step(|qm, _, batch, _| {
        qm.channel_bound(run, NegotiatedParameters { batch_messages: 50, ..negotiated(true) }, batch)
    });
    let steps = [(); 2].map(|()| next_batch(&mut qm, run).map(|step| (step.messages.len(), step.full)));
    assert_eq!(steps, [Some((2, false)), Some((1, true))]);
}

#[test]
fn status_shows_channel_counters() {
    let mut qm = setup_with_messages(2);
    let run = qm.run_channel("TO.QM2");
    let traffic = Traffic { bytes_sent: 1_000, bytes_received: 200, buffers_sent: 4, buffers_received: 3 };
    next_batch(&mut qm, run).unwrap();
    qm.qm.channel_traffic(run, traffic);
    qm.qm.channel_confirm_requested(run);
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
fn new_message_wakes_idle_channel() {
    let mut qm = setup_with_messages(0);
    let run = qm.run_channel("TO.QM2");
    assert_eq!(next_batch(&mut qm, run), None);
    assert_eq!(qm.qm.ready_channels(), []);
    let conn = qm.connect();
    qm.put1(conn, PARTNER, "ORDERS", PutOptions::empty(), persistent()).unwrap();
    assert_eq!((qm.qm.ready_channels(), qm.qm.ready_channels()), (vec![run], vec![]));
}

/// After a crash, the messages of an in-doubt batch stay locked until the batch is resolved.
#[test]
fn in_doubt_batch_is_resolved_after_crash() {
    for committed in [true, false] {
        let mut qm = setup_with_messages(3);
        let run = qm.run_channel("TO.QM2");
        let sent = next_batch(&mut qm, run).unwrap();
        let mut qm = qm.restart();
        qm.qm.serve_channels();
        assert_eq!((qm.depth("QM2"), qm.view("QM2").uncommitted), (0, 3));
        assert_eq!(qm.statuses("TO.QM2) SAVED", Attribute::RQMNAME), [PARTNER]);
        assert_eq!(qm.statuses("TO.QM2) SAVED ALL", Attribute::INDOUBT), ["YES"]);
        qm.advance(1);
        let run = qm.take_start_request();
        let sync_state = qm.bind_channel(run, true);
        assert_eq!(sync_state.doubt, Some(LastBatch { luwid: sent.luwid, sequence: 3 }));
        let early = qm.run_step(|qm, now, batch, _| qm.channel_next(now, run, batch));
        assert_eq!(early, Err(Reason::HCONN_ERROR), "the in-doubt batch must be resolved first");
        qm.run_step(|qm, now, batch, out| qm.channel_resolved(now, run, committed, batch, out));
        let again = next_batch(&mut qm, run).map(|batch| (batch.messages.len(), batch.before));
        assert_eq!(again, (!committed).then_some((3, 0)));
        let mut qm = qm.restart();
        assert_eq!(
            qm.statuses("TO.QM2) SAVED ALL", Attribute::LSTSEQNO),
            [if committed { "3" } else { "0" }]
        );
    }
}

#[test]
fn failure_requeues_batch_unless_in_doubt() {
    let mut qm = setup_with_messages(3);
    let run = qm.run_channel("TO.QM2");
    next_batch(&mut qm, run).unwrap();
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: false });
    assert_eq!((qm.depth("QM2"), qm.view("QM2").uncommitted), (3, 0));
    let run = qm.run_channel("TO.QM2");
    next_batch(&mut qm, run).unwrap();
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: true });
    assert_eq!((qm.depth("QM2"), qm.view("QM2").uncommitted), (0, 3));
}

#[test]
fn resolve_channel_commits_or_backs_out() {
    for (action, depth) in [("COMMIT", 0), ("BACKOUT", 3)] {
        let mut qm = setup_with_messages(3);
        let failed = |qm: &mut Qm, command: &str| match qm.mqsc(command) {
            Outcome::Failed(refusal) => refusal.amq(),
            other => panic!("{other:?}"),
        };
        let command = format!("RESOLVE CHANNEL(TO.QM2) ACTION({action})");
        assert_eq!(failed(&mut qm, &command), Amq::CHANNEL_DOUBT);
        let run = qm.run_channel("TO.QM2");
        next_batch(&mut qm, run).unwrap();
        assert_eq!(failed(&mut qm, &command), Amq::CHANNEL_IN_USE);
        qm.end_channel(run, ChannelEndReason::Failed { in_doubt: true });
        assert_eq!(failed(&mut qm, "RESET CHANNEL(TO.QM2)"), Amq::CHANNEL_DOUBT);
        assert_eq!(qm.qm.in_doubt_batches(name("TO.QM2"))[0].messages, 3);
        qm.script(&command);
        assert_eq!(qm.restart().depth("QM2"), depth);
    }
}

#[test]
fn in_doubt_sender_rejects_other_partner() {
    let mut qm = setup_with_messages(1);
    let run = qm.run_channel("TO.QM2");
    next_batch(&mut qm, run).unwrap();
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: true });
    qm.script("START CHANNEL(TO.QM2)");
    let run = qm.take_start_request();
    let other = NegotiatedParameters { partner: QMgrName(Chars::truncated("QM3")), ..negotiated(true) };
    assert_eq!(qm.run_step(|qm, _, batch, _| qm.channel_bound(run, other, batch).unwrap()), Err(partner()));
}

/// The number set by RESET CHANNEL is sent to the partner, and is cleared when the next batch commits.
#[test]
fn reset_sets_next_sequence_number() {
    let mut qm = setup_with_messages(1);
    qm.script("RESET CHANNEL(TO.QM2) SEQNUM(7)");
    let reset_seq = |qm: &mut Qm| match qm.mqsc("DISPLAY CHANNEL(TO.QM2) RESETSEQ") {
        Outcome::Displayed(objects) => objects[0].attributes[0].1.clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!(reset_seq(&mut qm), Value::Int(7));
    let mut qm = qm.restart();
    qm.script("START CHANNEL(TO.QM2)");
    let run = qm.take_start_request();
    assert_eq!(qm.bind_channel(run, true).next, Some(7));
    assert_eq!(next_batch(&mut qm, run).unwrap().before, 6);
    qm.run_step(|qm, _, batch, _| qm.channel_committed(run, batch));
    assert_eq!(reset_seq(&mut qm), Value::Int(0));
}

#[test]
fn fast_channel_sends_non_persistent_outside_batch() {
    for (fast, before) in [(true, 0), (false, 1)] {
        let mut qm = setup();
        let conn = qm.connect();
        let md = mq_wire::Mqmd { persistence: Persistence::NOT_PERSISTENT, ..persistent() };
        qm.put1(conn, PARTNER, "ORDERS", PutOptions::empty(), md).unwrap();
        qm.script("START CHANNEL(TO.QM2)");
        let run = qm.take_start_request();
        qm.bind_channel(run, fast);
        assert_eq!(next_batch(&mut qm, run).unwrap().messages.len(), 1);
        qm.put1(conn, PARTNER, "ORDERS", PutOptions::empty(), persistent()).unwrap();
        assert_eq!(next_batch(&mut qm, run).unwrap().before, before);
    }
}

#[test]
fn dead_lettered_message_uses_no_sequence_number() {
    let mut qm = setup_with_messages(2);
    let run = qm.run_channel("TO.QM2");
    let batch = next_batch(&mut qm, run).unwrap();
    let letter = UndeliverableMessage {
        reason: Reason::MSG_TOO_BIG_FOR_CHANNEL,
        queue: mq_wire::QName(Chars::truncated("ORDERS")),
        q_mgr: partner(),
        md: persistent(),
        body: Bytes::from_static(b"long"),
    };
    let id = batch.messages[0].id;
    qm.run_step(|qm, now, batch, out| qm.channel_dispose_unsendable(now, run, id, letter, batch, out))
        .unwrap()
        .unwrap();
    qm.run_step(|qm, _, batch, _| qm.channel_committed(run, batch));
    let mut qm = qm.restart();
    assert_eq!((qm.depth("QM2"), qm.depth("DEV.DEAD.LETTER.QUEUE")), (0, 1));
    assert_eq!(qm.statuses("TO.QM2) SAVED ALL", Attribute::LSTSEQNO), ["1"]);
}

fn message(queue: &str, in_batch: bool) -> ChannelMessage {
    let header = Mqxqh {
        remote_q_name: mq_wire::QName(Chars::truncated(queue)),
        remote_q_mgr_name: QMgrName(Chars::truncated("QM1")),
        msg_desc: persistent(),
        ..Mqxqh::default()
    };
    ChannelMessage { in_batch, header, body: Bytes::from_static(b"data"), file: None }
}

/// Puts a received message and abandons it on failure, like a channel task that does not retry.
fn put(qm: &mut Qm, run: ChannelInstanceId, message: ChannelMessage) {
    if let Err(reason) = qm.run_step(|qm, now, batch, out| qm.channel_put(now, run, &message, batch, out)) {
        qm.run_step(|qm, now, batch, out| qm.channel_abandon_put(now, run, message, reason, batch, out));
    }
}

const BATCH: LastBatch = LastBatch { luwid: Luwid([5; 8]), sequence: 2 };

fn confirm(qm: &mut Qm, run: ChannelInstanceId) -> Result<ConfirmedBatch, Reason> {
    qm.run_step(|qm, now, batch, out| qm.channel_commit_received(now, run, BATCH, batch, out))
}

#[test]
fn received_messages_are_visible_only_after_confirm() {
    let mut qm = setup();
    let run = qm.accept_partner("FROM.QM2", false).unwrap();
    put(&mut qm, run, message("DEV.QUEUE.1", true));
    put(&mut qm, run, message("DEV.QUEUE.1", false));
    put(&mut qm, run, message("DEV.QUEUE.2", true));
    assert_eq!((qm.view("DEV.QUEUE.1").uncommitted, qm.depth("DEV.QUEUE.2")), (1, 1));
    let mut qm = qm.restart();
    assert_eq!(qm.depth("DEV.QUEUE.1"), 1, "only the message outside the batch survives");
    let run = qm.accept_partner("FROM.QM2", false).unwrap();
    put(&mut qm, run, message("DEV.QUEUE.2", true));
    assert_eq!(confirm(&mut qm, run), Ok(ConfirmedBatch { dead_letters: 0 }));
    let mut qm = qm.restart();
    assert_eq!((qm.depth("DEV.QUEUE.2"), qm.view("DEV.QUEUE.2").uncommitted), (1, 0));
    let run = qm.accept_partner("FROM.QM2", false).unwrap();
    qm.end_channel(run, ChannelEndReason::InOrder);
    assert_eq!(qm.statuses("FROM.QM2) SAVED ALL", Attribute::LSTLUWID), ["0505050505050505"]);
}

/// A channel without a user may also put to SYSTEM queues, as the queue manager does with its own events.
#[test]
fn mcauser_and_putaut_determine_put_authority() {
    for (definition, user, dead_letters) in [
        ("MCAUSER('')", "ann", 0),
        ("MCAUSER('app')", "ann", 1),
        ("PUTAUT(CTX)", "ann", 1),
        ("PUTAUT(CTX) MCAUSER('app')", "", 1),
        ("PUTAUT(CTX) MCAUSER('app')", "mqm", 1),
        ("PUTAUT(CTX) MCAUSER('app')\nSET AUTHREC OBJTYPE(QMGR) PRINCIPAL('app') AUTHADD(ALTUSR)", "mqm", 0),
    ] {
        let mut qm = setup();
        qm.script(&format!("ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) {definition}"));
        let run = qm.accept_partner("FROM.QM2", false).unwrap();
        let mut message = message("SYSTEM.ADMIN.QMGR.EVENT", true);
        message.header.msg_desc.user_identifier = Chars::truncated(user);
        put(&mut qm, run, message);
        assert_eq!(confirm(&mut qm, run).unwrap().dead_letters, dead_letters, "{definition}");
    }
}

#[test]
fn receiver_dead_letters_undeliverable_message() {
    let mut qm = setup();
    let run = qm.accept_partner("FROM.QM2", false).unwrap();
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
fn batch_fails_without_dead_letter_queue() {
    for command in ["ALTER QMGR DEADQ('')", "ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) USEDLQ(NO)"] {
        let mut qm = setup();
        qm.script(command);
        let run = qm.accept_partner("FROM.QM2", false).unwrap();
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
fn message_for_other_queue_manager_is_forwarded() {
    let mut qm = setup();
    qm.script("DEFINE QLOCAL(QM3) USAGE(XMITQ)");
    let run = qm.accept_partner("FROM.QM2", false).unwrap();
    let mut forwarded = message("ORDERS", true);
    forwarded.header.remote_q_mgr_name = QMgrName(Chars::truncated("QM3"));
    put(&mut qm, run, forwarded);
    confirm(&mut qm, run).unwrap();
    assert_eq!(qm.depth("QM3"), 1);
}

#[test]
fn clearing_syncq_keeps_channel_state() {
    let mut qm = setup();
    let run = qm.accept_partner("FROM.QM2", false).unwrap();
    put(&mut qm, run, message("DEV.QUEUE.1", true));
    confirm(&mut qm, run).unwrap();
    qm.end_channel(run, ChannelEndReason::InOrder);
    qm.script("CLEAR QLOCAL(SYSTEM.CHANNEL.SYNCQ)");
    let mut qm = qm.restart();
    assert_eq!(qm.statuses("FROM.QM2) SAVED ALL", Attribute::LSTSEQNO), ["2"]);
}

#[test]
fn partner_cannot_send_commands_as_another_user() {
    let mut qm = setup();
    qm.script(
        "ALTER CHANNEL(FROM.QM2) CHLTYPE(RCVR) MCAUSER('app')
         SET AUTHREC PROFILE(SYSTEM.ADMIN.COMMAND.QUEUE) OBJTYPE(QUEUE) PRINCIPAL('app') AUTHADD(PUT)",
    );
    let run = qm.accept_partner("FROM.QM2", false).unwrap();
    for (user, dead_letters) in [("app", 0), ("mqm", 1)] {
        let mut message = message("SYSTEM.ADMIN.COMMAND.QUEUE", true);
        message.header.msg_desc.user_identifier = Chars::truncated(user);
        put(&mut qm, run, message);
        assert_eq!(confirm(&mut qm, run).unwrap().dead_letters, dead_letters, "{user}");
    }
}

#[test]
fn in_doubt_server_rejects_other_requester() {
    let mut qm = setup_with_messages(1);
    let run = qm.accept_partner("FOR.QM2", true).unwrap();
    next_batch(&mut qm, run).unwrap();
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: true });
    let call = PartnerConnectRequest {
        partner: QMgrName(Chars::truncated("QM3")),
        ..partner_request("FOR.QM2", true)
    };
    let outcome = qm.run_step(|qm, now, batch, out| qm.channel_called(now, &call, batch, out));
    let PartnerConnectOutcome::Accepted { run, .. } = outcome else { panic!("{outcome:?}") };
    let other = NegotiatedParameters { partner: call.partner, ..negotiated(true) };
    assert_eq!(qm.run_step(|qm, _, batch, _| qm.channel_bound(run, other, batch)), Some(Err(partner())));
}

#[test]
fn stale_resolution_is_rejected() {
    let (mut qm, channel) = (setup_with_messages(4), name("TO.QM2"));
    let [old, new] = [(); 2].map(|()| {
        let run = qm.run_channel("TO.QM2");
        qm.run_step(|qm, now, batch, out| qm.channel_resolved(now, run, true, batch, out));
        next_batch(&mut qm, run).unwrap();
        assert!(qm.qm.channel_in_doubt(channel).is_err(), "the channel is running");
        qm.end_channel(run, ChannelEndReason::Failed { in_doubt: true });
        qm.qm.channel_in_doubt(channel).unwrap().1.unwrap()
    });
    qm.run_step(|qm, now, batch, out| qm.resolve_batch(now, (channel, &old), true, batch, out)).unwrap_err();
    qm.run_step(|qm, now, batch, out| qm.resolve_batch(now, (channel, &new), false, batch, out)).unwrap();
    assert_eq!(qm.restart().depth("QM2"), 1);
}

#[test]
fn statchl_controls_channel_statistics() {
    for (q_mgr_level, channel_level, enabled) in
        [("OFF", "QMGR", false), ("LOW", "QMGR", true), ("OFF", "HIGH", true), ("NONE", "HIGH", false)]
    {
        let mut qm = setup_with_messages(4);
        qm.script(&format!(
            "ALTER QMGR STATINT(60) STATCHL({q_mgr_level})\nALTER CHANNEL(TO.QM2) CHLTYPE(SDR) STATCHL({channel_level})"
        ));
        let run = qm.run_channel("TO.QM2");
        while next_batch(&mut qm, run).is_some() {
            qm.run_step(|qm, _, batch, _| qm.channel_committed(run, batch));
        }
        qm.end_channel(run, ChannelEndReason::InOrder);
        qm.advance(60_000);
        let statistics = drain_records(&mut qm, "SYSTEM.ADMIN.STATISTICS.QUEUE");
        assert_eq!(statistics.len(), usize::from(enabled), "{q_mgr_level} {channel_level}");
        for record in statistics {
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
fn undelivered_counts_update_only_on_commit() {
    let mut qm = setup();
    let counts = |qm: &Qm| {
        let UndeliveredCounts { dead_letters, discarded, .. } = qm.qm.channel_summary().undelivered;
        (dead_letters, discarded)
    };
    let receive = |qm: &mut Qm| {
        let run = qm.accept_partner("FROM.QM2", false).unwrap();
        let mut discardable = message("NOT.THERE", true);
        discardable.header.msg_desc.report = ReportOptions::DISCARD_MSG;
        put(qm, run, discardable);
        put(qm, run, message("NOT.THERE", true));
        run
    };
    let run = receive(&mut qm);
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: false });
    let run = receive(&mut qm);
    assert_eq!(counts(&qm), (0, 0));
    confirm(&mut qm, run).unwrap();
    assert_eq!((counts(&qm), qm.depth("DEV.DEAD.LETTER.QUEUE")), ((1, 1), 1));
}
