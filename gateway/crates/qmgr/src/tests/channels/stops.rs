//! Tests of channel stops and inbound connections that race with other events.

use mq_wire::{GetOptions, Reason};

use super::*;

const BROKEN: ChannelEnding = ChannelEnding::Failed { in_doubt: false };
const IN_USE: Result<ChannelRun, CallOutcome> = Err(CallOutcome::Refused(CallRefusal::InUse));

fn of_qm3(channel: &str, requests: bool) -> PartnerCall {
    PartnerCall {
        partner: QMgrName(Chars::cut("QM3")),
        connection: "10.0.0.23".to_owned(),
        ..call(channel, requests)
    }
}

#[test]
fn a_stop_right_behind_the_start_holds_also_through_a_crash() {
    let mut qm = start();
    qm.script("START CHANNEL(TO.QM2)");
    let run = qm.started();
    qm.script("STOP CHANNEL(TO.QM2)");
    assert_eq!(qm.turn(|qm, _, batch, _| qm.channel_bound(run, bound(true), batch)), None);
    assert_eq!(qm.restart().status("TO.QM2"), "STOPPED");
}

#[test]
fn a_stopped_sender_that_is_made_inactive_has_its_queue_back() {
    let mut qm = start();
    qm.script("STOP CHANNEL(TO.QM2)\nSTOP CHANNEL(TO.QM2) STATUS(INACTIVE)");
    assert_eq!((qm.status("TO.QM2"), qm.gives()), ("INACTIVE".to_owned(), (true, true)));
}

#[test]
fn a_receiver_that_is_stopping_lets_no_partner_come_back() {
    let mut qm = start();
    let (quick, slow) =
        (qm.called("FROM.QM2", false).unwrap(), qm.called_by(of_qm3("FROM.QM2", false)).unwrap());
    qm.script("STOP CHANNEL(FROM.QM2) CONNAME('10.0.0.2')");
    assert_eq!(qm.statuses("FROM.QM2)", Attribute::STATUS), ["STOPPING", "RUNNING"]);
    qm.script("STOP CHANNEL(FROM.QM2)");
    qm.end(quick, ChannelEnding::InOrder);
    assert_eq!(qm.called("FROM.QM2", false), Err(CallOutcome::Refused(CallRefusal::Stopped)));
    qm.end(slow, ChannelEnding::InOrder);
    assert_eq!(qm.status("FROM.QM2"), "STOPPED");
}

#[test]
fn of_many_requesters_one_is_served_and_not_pushed_aside() {
    let mut qm = start();
    let first = qm.called("FOR.QM2", true).unwrap();
    assert_eq!(qm.called_by(of_qm3("FOR.QM2", true)), IN_USE);
    qm.end(first, ChannelEnding::InOrder);
    qm.called_by(of_qm3("FOR.QM2", true)).unwrap();
}

#[test]
fn when_both_ends_start_at_once_the_call_of_the_sending_end_counts() {
    let mut qm = start();
    qm.script("START CHANNEL(ASK.QM2)");
    qm.called("ASK.QM2", false).unwrap();
    qm.script("ALTER CHANNEL(FOR.QM2) CHLTYPE(SVR) CONNAME('10.0.0.2')\nSTART CHANNEL(FOR.QM2)");
    let own = qm.started();
    assert_eq!(qm.called("FOR.QM2", true), IN_USE);
    // A connection attempt that the requester has already abandoned may arrive late.
    qm.runs(own, true);
    let late = qm.called("FOR.QM2", true).unwrap();
    qm.end(late, BROKEN);
    assert_eq!(qm.status("FOR.QM2"), "RETRYING");
}

#[test]
fn clients_of_a_stopped_channel_are_asked_to_end_or_cut_off() {
    let mut qm = start();
    let (channel, address) = (name("DEV.APP.SVRCONN").channel(), [127, 0, 0, 1].into());
    let arrival = Arrival { channel, address, login: Login::None, exposed: false, exit_user: None };
    let [(holder, held), (waiter, handle)] = [(); 2].map(|()| {
        let conn = qm.enter("app", Entrance::Channel(arrival)).unwrap();
        (
            conn,
            qm.open(conn, "DEV.QUEUE.1", mq_wire::OpenOptions::INPUT_SHARED | mq_wire::OpenOptions::OUTPUT),
        )
    });
    qm.put(holder, held, "comes back");
    qm.get(holder, held, GetOptions::SYNCPOINT).unwrap();
    for (options, mode, told) in [
        (GetOptions::FAIL_IF_QUIESCING, "QUIESCE", Reason::CONNECTION_QUIESCING),
        (GetOptions::NO_SYNCPOINT, "FORCE", Reason::CONNECTION_BROKEN),
    ] {
        let wait = qm.send(waiter, Verb::Get(Box::new(request(handle, GetOptions::WAIT | options, -1))));
        qm.script(&format!("STOP CHANNEL(DEV.APP.SVRCONN) MODE({mode})"));
        assert_eq!(reason(&qm.answer(wait).reply), told);
        assert_eq!(qm.enter("app", Entrance::Channel(arrival)), Err(Reason::CHANNEL_NOT_AVAILABLE));
    }
    assert_eq!(qm.channels, [ChannelRequest::HangUp { channel, address }]);
    assert_eq!((qm.depth("DEV.QUEUE.1"), qm.qm.connections()), (1, 0));
}

#[test]
fn an_event_tells_that_an_operator_has_stopped_it() {
    let mut qm = start();
    qm.script("ALTER QMGR CHLEV(ENABLED)");
    qm.run_channel("TO.QM2");
    qm.script("STOP CHANNEL(TO.QM2) MODE(TERMINATE)");
    qm.pass(1);
    let told = tests::events::told(&mut qm, "CHANNEL");
    assert_eq!(told.iter().map(|event| &event[..4]).collect::<Vec<_>>(), ["2282", "2279", "2283"]);
}
