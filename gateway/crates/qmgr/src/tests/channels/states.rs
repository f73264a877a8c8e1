//! Tests of channel state transitions.

use mqsc::{Amq, Attribute, Outcome};

use super::*;

fn refused(qm: &mut Qm, command: &str) -> Amq {
    match qm.mqsc(command) {
        Outcome::Failed(refusal) => refusal.amq(),
        other => panic!("{command}: {other:?}"),
    }
}

#[test]
fn start_brings_a_sender_from_inactive_to_running() {
    let mut qm = start();
    assert_eq!(qm.status("TO.QM2"), "INACTIVE");
    qm.script("START CHANNEL(TO.QM2)");
    assert_eq!(qm.status("TO.QM2"), "INITIALIZING");
    let run = qm.started();
    qm.turn(|qm, now, batch, _| qm.open_channel(now, run, batch)).unwrap();
    assert_eq!(qm.status("TO.QM2"), "STARTING");
    qm.qm.channel_binds(run, "10.0.0.2(1414)".to_owned());
    assert_eq!(qm.status("TO.QM2"), "BINDING");
    let standing = qm.turn(|qm, _, batch, _| qm.channel_bound(run, bound(true), batch).unwrap());
    assert_eq!((standing, qm.status("TO.QM2")), (Ok(NEW), "RUNNING".to_owned()));
    assert_eq!(refused(&mut qm, "START CHANNEL(TO.QM2)"), Amq::CHANNEL_IN_USE);
    assert_eq!(refused(&mut qm, "DELETE CHANNEL(TO.QM2)"), Amq::IN_USE);
    let conn = qm.connect();
    let other = qm.try_open(conn, ("", "QM2"), mq_wire::OpenOptions::INPUT_SHARED);
    assert_eq!(other.unwrap_err(), mq_wire::Reason::OBJECT_IN_USE, "one channel alone serves the queue");
}

#[test]
fn a_trigger_starts_what_is_inactive_and_nothing_else() {
    let mut qm = start();
    let trigger = |qm: &mut Qm| {
        qm.turn(|qm, now, batch, out| {
            qm.start_channel(now, name("TO.QM2"), StartedBy::Initiator, batch, out).unwrap();
        });
        qm.channels.len()
    };
    assert_eq!(trigger(&mut qm), 1);
    assert_eq!(trigger(&mut qm), 1, "it is at work");
    let run = qm.started();
    qm.end(run, ChannelEnding::Failed { in_doubt: false });
    assert_eq!((trigger(&mut qm), qm.status("TO.QM2")), (0, "RETRYING".to_owned()));
    qm.script("STOP CHANNEL(TO.QM2)");
    assert_eq!((trigger(&mut qm), qm.status("TO.QM2")), (0, "STOPPED".to_owned()));
}

#[test]
fn a_partner_brings_a_receiver_to_running_and_its_end_to_inactive() {
    let mut qm = start();
    let run = qm.called("FROM.QM2", false).unwrap();
    assert_eq!(qm.status("FROM.QM2"), "RUNNING");
    qm.end(run, ChannelEnding::InOrder);
    assert_eq!(qm.status("FROM.QM2"), "INACTIVE");
}

#[test]
fn a_receiver_is_inactive_after_an_error() {
    let mut qm = start();
    let run = qm.called("FROM.QM2", false).unwrap();
    qm.end(run, ChannelEnding::Failed { in_doubt: false });
    assert_eq!(qm.status("FROM.QM2"), "INACTIVE");
}

#[test]
fn a_requester_waits_for_the_call_of_a_sender() {
    let mut qm = start();
    qm.script("START CHANNEL(ASK.QM2)");
    let run = qm.started();
    qm.end(run, ChannelEnding::CallsBack);
    assert_eq!(qm.status("ASK.QM2"), "REQUESTING");
    qm.called("ASK.QM2", false).unwrap();
    assert_eq!(qm.statuses("ASK.QM2)", Attribute::STATUS), ["RUNNING"]);
}

#[test]
fn a_sender_that_is_asked_calls_back_and_a_server_sends() {
    let mut qm = start();
    assert_eq!(qm.called("TO.QM2", true), Err(CallOutcome::CallsBack));
    let run = qm.started();
    qm.end(run, ChannelEnding::InOrder);
    qm.called("FOR.QM2", true).unwrap();
    assert_eq!(qm.status("FOR.QM2"), "RUNNING");
}

#[test]
fn a_sender_with_nothing_to_send_for_long_is_inactive() {
    let mut qm = start();
    let run = qm.run_channel("TO.QM2");
    qm.end(run, ChannelEnding::InOrder);
    assert_eq!((qm.status("TO.QM2"), qm.gives()), ("INACTIVE".to_owned(), (true, true)));
}

#[test]
fn stop_leads_over_stopping_to_stopped_and_start_back() {
    let mut qm = start();
    let run = qm.run_channel("TO.QM2");
    qm.script("STOP CHANNEL(TO.QM2)");
    assert_eq!(qm.status("TO.QM2"), "STOPPING");
    assert_eq!(qm.channels.pop(), Some(ChannelRequest::Stop { run, at_once: false }));
    qm.end(run, ChannelEnding::InOrder);
    assert_eq!((qm.status("TO.QM2"), qm.gives()), ("STOPPED".to_owned(), (false, false)));
    let mut qm = qm.restart();
    assert_eq!(qm.status("TO.QM2"), "STOPPED", "it is remembered");
    qm.run_channel("TO.QM2");
    assert_eq!((qm.status("TO.QM2"), qm.gives()), ("RUNNING".to_owned(), (true, true)));
}

#[test]
fn stop_with_status_inactive_leads_to_inactive() {
    let mut qm = start();
    let run = qm.run_channel("TO.QM2");
    qm.script("STOP CHANNEL(TO.QM2) MODE(FORCE) STATUS(INACTIVE)");
    assert_eq!(qm.channels.pop(), Some(ChannelRequest::Stop { run, at_once: true }));
    qm.end(run, ChannelEnding::Failed { in_doubt: false });
    assert_eq!((qm.status("TO.QM2"), qm.gives()), ("INACTIVE".to_owned(), (true, true)));
    assert_eq!(refused(&mut qm, "STOP CHANNEL(TO.QM2) STATUS(INACTIVE)"), Amq::CHANNEL_NOT_ACTIVE);
    qm.script("STOP CHANNEL(TO.QM2) STATUS(INACTIVE) IGNSTATE(YES)");
}

#[test]
fn terminate_waits_for_nobody() {
    let mut qm = start();
    qm.run_channel("TO.QM2");
    qm.script("STOP CHANNEL(TO.QM2) MODE(TERMINATE)");
    assert_eq!(qm.status("TO.QM2"), "STOPPED");
}

#[test]
fn what_is_inactive_can_be_stopped_and_takes_no_calls_then() {
    let mut qm = start();
    qm.script("STOP CHANNEL(FROM.QM2)");
    assert_eq!(qm.called("FROM.QM2", false), Err(CallOutcome::Refused(CallRefusal::Stopped)));
    qm.script("START CHANNEL(FROM.QM2)");
    assert_eq!(qm.status("FROM.QM2"), "INACTIVE");
    qm.called("FROM.QM2", false).unwrap();
}

/// A channel uses its short retries, then its long retries, and then stops.
#[test]
fn p19_an_error_leads_to_tries_and_at_last_to_stopped() {
    let mut qm = start();
    qm.script("START CHANNEL(TO.QM2)");
    for (wait_s, left) in [(10, ["1", "1"]), (10, ["0", "1"]), (100, ["0", "0"])] {
        let run = qm.started();
        qm.end(run, ChannelEnding::Failed { in_doubt: false });
        assert_eq!(qm.status("TO.QM2"), "RETRYING");
        let counts =
            [Attribute::SHORTRTS, Attribute::LONGRTS].map(|a| qm.statuses("TO.QM2) ALL", a).concat());
        assert_eq!(counts, left);
        qm.pass(wait_s * 1_000 - 1);
        assert!(qm.channels.is_empty(), "not yet");
        qm.pass(1);
        assert_eq!(qm.status("TO.QM2"), "INITIALIZING");
    }
    let run = qm.started();
    qm.end(run, ChannelEnding::Failed { in_doubt: false });
    assert_eq!((qm.status("TO.QM2"), qm.gives()), ("STOPPED".to_owned(), (false, false)));
}

#[test]
fn a_channel_that_runs_has_all_its_tries_again() {
    let mut qm = start();
    qm.script("START CHANNEL(TO.QM2)");
    let run = qm.started();
    qm.end(run, ChannelEnding::Failed { in_doubt: false });
    qm.pass(10_000);
    let run = qm.started();
    qm.runs(run, true);
    assert_eq!(qm.turn(|qm, now, batch, _| qm.channel_next(now, run, batch)), Ok(None));
    qm.end(run, ChannelEnding::Failed { in_doubt: false });
    assert_eq!(qm.statuses("TO.QM2) ALL", Attribute::SHORTRTS), ["1"]);
}

#[test]
fn start_tries_at_once_and_stop_ends_the_tries() {
    let mut qm = start();
    let run = qm.run_channel("TO.QM2");
    qm.end(run, ChannelEnding::Failed { in_doubt: false });
    let run = qm.run_channel("TO.QM2");
    qm.end(run, ChannelEnding::Failed { in_doubt: false });
    qm.script("STOP CHANNEL(TO.QM2)");
    assert_eq!(qm.status("TO.QM2"), "STOPPED");
    qm.pass(1_000_000);
    assert!(qm.channels.is_empty());
}

/// The channel restarts automatically after a crash, and after a normal stop of the queue manager.
#[test]
fn p18_what_ran_runs_again_when_the_queue_manager_comes_back() {
    for ends in [false, true] {
        let mut qm = start();
        let run = qm.run_channel("TO.QM2");
        if ends {
            qm.end(run, ChannelEnding::WithQueueManager { in_doubt: false });
        }
        let mut qm = qm.restart();
        qm.pass(1);
        assert!(qm.channels.is_empty(), "nobody is there to call");
        qm.qm.serve_channels();
        qm.pass(1);
        qm.started();
    }
}

#[test]
fn a_restored_channel_that_fails_before_the_initiator_has_started_is_retried() {
    let mut qm = start();
    qm.run_channel("TO.QM2");
    let mut qm = qm.restart();
    qm.qm.serve_channels();
    qm.pass(1);
    let run = qm.started();
    qm.end(run, ChannelEnding::Failed { in_doubt: false });
    assert_eq!(qm.status("TO.QM2"), "RETRYING");
}

#[test]
fn without_a_channel_initiator_nothing_is_tried_again() {
    let mut qm = start();
    let (kind, queue) = (mqsc::ObjectKind::LocalQueue, name("SYSTEM.CHANNEL.INITQ"));
    qm.turn(|qm, now, _, _| qm.runs(now, kind, queue, None));
    let run = qm.run_channel("TO.QM2");
    qm.end(run, ChannelEnding::Failed { in_doubt: false });
    assert_eq!(qm.status("TO.QM2"), "INACTIVE");
}

/// The partner reconnects while its old connection still appears to be alive.
#[test]
fn p25_the_same_partner_takes_the_place_of_its_old_channel() {
    let mut qm = start();
    let old = qm.called("FROM.QM2", false).unwrap();
    let new = qm.called("FROM.QM2", false).unwrap();
    assert_ne!(old, new);
    assert_eq!(qm.channels.pop(), Some(ChannelRequest::Stop { run: old, at_once: true }));
    assert_eq!(qm.statuses("FROM.QM2)", Attribute::STATUS), ["RUNNING"]);
    qm.end(old, ChannelEnding::Failed { in_doubt: false });
    assert_eq!(qm.status("FROM.QM2"), "RUNNING", "the old one has no say any more");
}

#[test]
fn types_that_do_not_go_together_are_refused() {
    let mut qm = start();
    for (channel, requests) in [
        ("TO.QM2", false),
        ("FOR.QM2", false),
        ("FROM.QM2", true),
        ("ASK.QM2", true),
        ("DEV.APP.SVRCONN", false),
    ] {
        let refused = qm.called(channel, requests);
        assert!(matches!(refused, Err(CallOutcome::Refused(CallRefusal::Type(_)))), "{channel}: {refused:?}");
    }
    assert_eq!(qm.called("NOT.THERE", false), Err(CallOutcome::Refused(CallRefusal::Unknown)));
}

#[test]
fn events_tell_of_starts_and_ends() {
    let mut qm = start();
    qm.script("ALTER QMGR CHLEV(ENABLED)");
    let run = qm.run_channel("TO.QM2");
    qm.end(run, ChannelEnding::Failed { in_doubt: false });
    qm.pass(1);
    assert_eq!(qm.depth("SYSTEM.ADMIN.CHANNEL.EVENT"), 2);
}

#[test]
fn a_receiver_is_defined_for_a_sender_that_calls() {
    let mut qm = start();
    qm.script("ALTER QMGR CHAD(ENABLED) CHADEV(ENABLED)");
    qm.called("NEW.ONE", false).unwrap();
    qm.pass(1);
    assert_eq!(qm.depth("SYSTEM.ADMIN.CHANNEL.EVENT"), 1);
    assert_eq!(qm.called("OTHER", true), Err(CallOutcome::Refused(CallRefusal::Unknown)));
    let Outcome::Displayed(found) = qm.mqsc("DISPLAY CHANNEL(NEW.ONE) DESCR") else { panic!("none") };
    assert_eq!(found[0].attributes[0].1, Value::Text("Auto-defined by QM2".to_owned()));
}

#[test]
fn a_channel_cannot_open_a_queue_that_gives_nothing() {
    let mut qm = start();
    let opens = |qm: &mut Qm| {
        qm.script("START CHANNEL(TO.QM2)");
        let run = qm.started();
        let opened = qm.turn(|qm, now, batch, _| qm.open_channel(now, run, batch));
        qm.end(run, ChannelEnding::InOrder);
        opened
    };
    qm.script("ALTER QLOCAL(QM2) GET(DISABLED)");
    assert_eq!(opens(&mut qm), Err(mq_wire::Reason::GET_INHIBITED));
    qm.script("ALTER QLOCAL(QM2) GET(ENABLED) USAGE(NORMAL)");
    assert_eq!(opens(&mut qm), Err(mq_wire::Reason::XMIT_Q_USAGE_ERROR));
    qm.script("DELETE QLOCAL(QM2)");
    assert_eq!(opens(&mut qm), Err(mq_wire::Reason::UNKNOWN_OBJECT_NAME));
}
