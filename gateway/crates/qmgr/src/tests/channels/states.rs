//! Tests of channel state transitions.

use mqsc::{Amq, Attribute, Outcome};

use super::*;

fn expect_refusal(qm: &mut Qm, command: &str) -> Amq {
    match qm.mqsc(command) {
        Outcome::Failed(refusal) => refusal.amq(),
        other => panic!("{command}: {other:?}"),
    }
}

#[test]
fn start_takes_sender_from_inactive_to_running() {
    let mut qm = setup();
    assert_eq!(qm.status("TO.QM2"), "INACTIVE");
    qm.script("START CHANNEL(TO.QM2)");
    assert_eq!(qm.status("TO.QM2"), "INITIALIZING");
    let run = qm.take_start_request();
    qm.run_step(|qm, now, batch, _| qm.open_channel(now, run, batch)).unwrap();
    assert_eq!(qm.status("TO.QM2"), "STARTING");
    qm.qm.channel_connected(run, "10.0.0.2(1414)".to_owned());
    assert_eq!(qm.status("TO.QM2"), "BINDING");
    let sync_state = qm.run_step(|qm, _, batch, _| qm.channel_bound(run, negotiated(true), batch).unwrap());
    assert_eq!((sync_state, qm.status("TO.QM2")), (Ok(INITIAL_STATE), "RUNNING".to_owned()));
    assert_eq!(expect_refusal(&mut qm, "START CHANNEL(TO.QM2)"), Amq::CHANNEL_IN_USE);
    assert_eq!(expect_refusal(&mut qm, "DELETE CHANNEL(TO.QM2)"), Amq::IN_USE);
    let conn = qm.connect();
    let other = qm.try_open(conn, "", "QM2", mq_wire::OpenOptions::INPUT_SHARED);
    assert_eq!(other.unwrap_err(), mq_wire::Reason::OBJECT_IN_USE, "the channel opens the queue exclusively");
}

#[test]
fn trigger_starts_only_inactive_channel() {
    let mut qm = setup();
    let trigger = |qm: &mut Qm| {
        qm.run_step(|qm, now, batch, out| {
            qm.start_channel(now, name("TO.QM2"), ChannelStartSource::Initiator, batch, out).unwrap();
        });
        qm.channels.len()
    };
    assert_eq!(trigger(&mut qm), 1);
    assert_eq!(trigger(&mut qm), 1, "the channel is already active");
    let run = qm.take_start_request();
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: false });
    assert_eq!((trigger(&mut qm), qm.status("TO.QM2")), (0, "RETRYING".to_owned()));
    qm.script("STOP CHANNEL(TO.QM2)");
    assert_eq!((trigger(&mut qm), qm.status("TO.QM2")), (0, "STOPPED".to_owned()));
}

#[test]
fn receiver_runs_while_partner_is_connected() {
    let mut qm = setup();
    let run = qm.accept_partner("FROM.QM2", false).unwrap();
    assert_eq!(qm.status("FROM.QM2"), "RUNNING");
    qm.end_channel(run, ChannelEndReason::InOrder);
    assert_eq!(qm.status("FROM.QM2"), "INACTIVE");
}

#[test]
fn receiver_is_inactive_after_error() {
    let mut qm = setup();
    let run = qm.accept_partner("FROM.QM2", false).unwrap();
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: false });
    assert_eq!(qm.status("FROM.QM2"), "INACTIVE");
}

#[test]
fn requester_waits_for_sender_callback() {
    let mut qm = setup();
    qm.script("START CHANNEL(ASK.QM2)");
    let run = qm.take_start_request();
    qm.end_channel(run, ChannelEndReason::CallsBack);
    assert_eq!(qm.status("ASK.QM2"), "REQUESTING");
    qm.accept_partner("ASK.QM2", false).unwrap();
    assert_eq!(qm.statuses("ASK.QM2)", Attribute::STATUS), ["RUNNING"]);
}

#[test]
fn requester_gets_callback_from_sender_but_not_server() {
    let mut qm = setup();
    assert_eq!(qm.accept_partner("TO.QM2", true), Err(PartnerConnectOutcome::CallsBack));
    let run = qm.take_start_request();
    qm.end_channel(run, ChannelEndReason::InOrder);
    qm.accept_partner("FOR.QM2", true).unwrap();
    assert_eq!(qm.status("FOR.QM2"), "RUNNING");
}

#[test]
fn idle_sender_becomes_inactive() {
    let mut qm = setup();
    let run = qm.run_channel("TO.QM2");
    qm.end_channel(run, ChannelEndReason::InOrder);
    assert_eq!((qm.status("TO.QM2"), qm.xmitq_get_and_trigger()), ("INACTIVE".to_owned(), (true, true)));
}

#[test]
fn stopped_state_persists_until_start() {
    let mut qm = setup();
    let run = qm.run_channel("TO.QM2");
    qm.script("STOP CHANNEL(TO.QM2)");
    assert_eq!(qm.status("TO.QM2"), "STOPPING");
    assert_eq!(qm.channels.pop(), Some(ChannelRequest::Stop { run, at_once: false }));
    qm.end_channel(run, ChannelEndReason::InOrder);
    assert_eq!((qm.status("TO.QM2"), qm.xmitq_get_and_trigger()), ("STOPPED".to_owned(), (false, false)));
    let mut qm = qm.restart();
    assert_eq!(qm.status("TO.QM2"), "STOPPED", "the state survives a restart");
    qm.run_channel("TO.QM2");
    assert_eq!((qm.status("TO.QM2"), qm.xmitq_get_and_trigger()), ("RUNNING".to_owned(), (true, true)));
}

#[test]
fn stop_can_leave_channel_inactive() {
    let mut qm = setup();
    let run = qm.run_channel("TO.QM2");
    qm.script("STOP CHANNEL(TO.QM2) MODE(FORCE) STATUS(INACTIVE)");
    assert_eq!(qm.channels.pop(), Some(ChannelRequest::Stop { run, at_once: true }));
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: false });
    assert_eq!((qm.status("TO.QM2"), qm.xmitq_get_and_trigger()), ("INACTIVE".to_owned(), (true, true)));
    assert_eq!(expect_refusal(&mut qm, "STOP CHANNEL(TO.QM2) STATUS(INACTIVE)"), Amq::CHANNEL_NOT_ACTIVE);
    qm.script("STOP CHANNEL(TO.QM2) STATUS(INACTIVE) IGNSTATE(YES)");
}

#[test]
fn terminate_stops_immediately() {
    let mut qm = setup();
    qm.run_channel("TO.QM2");
    qm.script("STOP CHANNEL(TO.QM2) MODE(TERMINATE)");
    assert_eq!(qm.status("TO.QM2"), "STOPPED");
}

#[test]
fn stopped_receiver_refuses_connections() {
    let mut qm = setup();
    qm.script("STOP CHANNEL(FROM.QM2)");
    assert_eq!(
        qm.accept_partner("FROM.QM2", false),
        Err(PartnerConnectOutcome::Refused(PartnerConnectError::Stopped))
    );
    qm.script("START CHANNEL(FROM.QM2)");
    assert_eq!(qm.status("FROM.QM2"), "INACTIVE");
    qm.accept_partner("FROM.QM2", false).unwrap();
}

/// A channel uses its short retries, then its long retries, and then stops.
#[test]
fn channel_stops_when_retries_are_exhausted() {
    let mut qm = setup();
    qm.script("START CHANNEL(TO.QM2)");
    for (wait_s, remaining) in [(10, ["1", "1"]), (10, ["0", "1"]), (100, ["0", "0"])] {
        let run = qm.take_start_request();
        qm.end_channel(run, ChannelEndReason::Failed { in_doubt: false });
        assert_eq!(qm.status("TO.QM2"), "RETRYING");
        let counts =
            [Attribute::SHORTRTS, Attribute::LONGRTS].map(|a| qm.statuses("TO.QM2) ALL", a).concat());
        assert_eq!(counts, remaining);
        qm.advance(wait_s * 1_000 - 1);
        assert!(qm.channels.is_empty(), "not yet");
        qm.advance(1);
        assert_eq!(qm.status("TO.QM2"), "INITIALIZING");
    }
    let run = qm.take_start_request();
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: false });
    assert_eq!((qm.status("TO.QM2"), qm.xmitq_get_and_trigger()), ("STOPPED".to_owned(), (false, false)));
}

#[test]
fn successful_run_resets_retry_counts() {
    let mut qm = setup();
    qm.script("START CHANNEL(TO.QM2)");
    let run = qm.take_start_request();
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: false });
    qm.advance(10_000);
    let run = qm.take_start_request();
    qm.bind_channel(run, true);
    assert_eq!(qm.run_step(|qm, now, batch, _| qm.channel_next(now, run, batch)), Ok(None));
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: false });
    assert_eq!(qm.statuses("TO.QM2) ALL", Attribute::SHORTRTS), ["1"]);
}

#[test]
fn start_retries_immediately_and_stop_cancels_retries() {
    let mut qm = setup();
    let run = qm.run_channel("TO.QM2");
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: false });
    let run = qm.run_channel("TO.QM2");
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: false });
    qm.script("STOP CHANNEL(TO.QM2)");
    assert_eq!(qm.status("TO.QM2"), "STOPPED");
    qm.advance(1_000_000);
    assert!(qm.channels.is_empty());
}

/// The channel restarts automatically after a crash, and after a normal stop of the queue manager.
#[test]
fn running_channel_resumes_after_restart() {
    for is_clean_stop in [false, true] {
        let mut qm = setup();
        let run = qm.run_channel("TO.QM2");
        if is_clean_stop {
            qm.end_channel(run, ChannelEndReason::WithQueueManager { in_doubt: false });
        }
        let mut qm = qm.restart();
        qm.advance(1);
        assert!(qm.channels.is_empty(), "no channel starts before serve_channels");
        qm.qm.serve_channels();
        qm.advance(1);
        qm.take_start_request();
    }
}

#[test]
fn restored_channel_retries_before_initiator_starts() {
    let mut qm = setup();
    qm.run_channel("TO.QM2");
    let mut qm = qm.restart();
    qm.qm.serve_channels();
    qm.advance(1);
    let run = qm.take_start_request();
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: false });
    assert_eq!(qm.status("TO.QM2"), "RETRYING");
}

#[test]
fn no_retry_without_channel_initiator() {
    let mut qm = setup();
    let (kind, queue) = (mqsc::ObjectKind::LocalQueue, name("SYSTEM.CHANNEL.INITQ"));
    qm.run_step(|qm, now, _, _| qm.set_running_process(now, kind, queue, None));
    let run = qm.run_channel("TO.QM2");
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: false });
    assert_eq!(qm.status("TO.QM2"), "INACTIVE");
}

/// The partner reconnects while its old connection still appears to be alive.
#[test]
fn reconnecting_partner_replaces_old_instance() {
    let mut qm = setup();
    let old = qm.accept_partner("FROM.QM2", false).unwrap();
    let new = qm.accept_partner("FROM.QM2", false).unwrap();
    assert_ne!(old, new);
    assert_eq!(qm.channels.pop(), Some(ChannelRequest::Stop { run: old, at_once: true }));
    assert_eq!(qm.statuses("FROM.QM2)", Attribute::STATUS), ["RUNNING"]);
    qm.end_channel(old, ChannelEndReason::Failed { in_doubt: false });
    assert_eq!(qm.status("FROM.QM2"), "RUNNING", "the replaced instance does not affect the status");
}

#[test]
fn incompatible_channel_types_are_refused() {
    let mut qm = setup();
    for (channel, requests) in [
        ("TO.QM2", false),
        ("FOR.QM2", false),
        ("FROM.QM2", true),
        ("ASK.QM2", true),
        ("DEV.APP.SVRCONN", false),
    ] {
        let refused = qm.accept_partner(channel, requests);
        assert!(
            matches!(refused, Err(PartnerConnectOutcome::Refused(PartnerConnectError::Type(_)))),
            "{channel}: {refused:?}"
        );
    }
    assert_eq!(
        qm.accept_partner("NOT.THERE", false),
        Err(PartnerConnectOutcome::Refused(PartnerConnectError::Unknown))
    );
}

#[test]
fn start_and_stop_emit_channel_events() {
    let mut qm = setup();
    qm.script("ALTER QMGR CHLEV(ENABLED)");
    let run = qm.run_channel("TO.QM2");
    qm.end_channel(run, ChannelEndReason::Failed { in_doubt: false });
    qm.advance(1);
    assert_eq!(qm.depth("SYSTEM.ADMIN.CHANNEL.EVENT"), 2);
}

#[test]
fn receiver_is_auto_defined_for_inbound_sender() {
    let mut qm = setup();
    qm.script("ALTER QMGR CHAD(ENABLED) CHADEV(ENABLED)");
    qm.accept_partner("NEW.ONE", false).unwrap();
    qm.advance(1);
    assert_eq!(qm.depth("SYSTEM.ADMIN.CHANNEL.EVENT"), 1);
    assert_eq!(
        qm.accept_partner("OTHER", true),
        Err(PartnerConnectOutcome::Refused(PartnerConnectError::Unknown))
    );
    let Outcome::Displayed(found) = qm.mqsc("DISPLAY CHANNEL(NEW.ONE) DESCR") else { panic!("none") };
    assert_eq!(found[0].attributes[0].1, Value::Text("Auto-defined by QM2".to_owned()));
}

#[test]
fn open_fails_on_unusable_transmission_queue() {
    let mut qm = setup();
    let try_open = |qm: &mut Qm| {
        qm.script("START CHANNEL(TO.QM2)");
        let run = qm.take_start_request();
        let opened = qm.run_step(|qm, now, batch, _| qm.open_channel(now, run, batch));
        qm.end_channel(run, ChannelEndReason::InOrder);
        opened
    };
    qm.script("ALTER QLOCAL(QM2) GET(DISABLED)");
    assert_eq!(try_open(&mut qm), Err(mq_wire::Reason::GET_INHIBITED));
    qm.script("ALTER QLOCAL(QM2) GET(ENABLED) USAGE(NORMAL)");
    assert_eq!(try_open(&mut qm), Err(mq_wire::Reason::XMIT_Q_USAGE_ERROR));
    qm.script("DELETE QLOCAL(QM2)");
    assert_eq!(try_open(&mut qm), Err(mq_wire::Reason::UNKNOWN_OBJECT_NAME));
}
