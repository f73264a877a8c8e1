//! Tests of channel stops and inbound connections that race with other events.

use mq_wire::{GetOptions, Reason};

use super::*;

const BROKEN: ChannelEndReason = ChannelEndReason::Failed { in_doubt: false };
const IN_USE: Result<ChannelInstanceId, PartnerConnectOutcome> =
    Err(PartnerConnectOutcome::Refused(PartnerConnectError::InUse));

fn request_from_qm3(channel: &str, requests: bool) -> PartnerConnectRequest {
    PartnerConnectRequest {
        partner: QMgrName(Chars::truncated("QM3")),
        connection: "10.0.0.23".to_owned(),
        ..partner_request(channel, requests)
    }
}

#[test]
fn stop_right_after_start_survives_crash() {
    let mut qm = setup();
    qm.script("START CHANNEL(TO.QM2)");
    let run = qm.take_start_request();
    qm.script("STOP CHANNEL(TO.QM2)");
    assert_eq!(qm.run_step(|qm, _, batch, _| qm.channel_bound(run, negotiated(true), batch)), None);
    assert_eq!(qm.restart().status("TO.QM2"), "STOPPED");
}

#[test]
fn making_stopped_sender_inactive_reenables_queue() {
    let mut qm = setup();
    qm.script("STOP CHANNEL(TO.QM2)\nSTOP CHANNEL(TO.QM2) STATUS(INACTIVE)");
    assert_eq!((qm.status("TO.QM2"), qm.xmitq_get_and_trigger()), ("INACTIVE".to_owned(), (true, true)));
}

#[test]
fn stopping_receiver_refuses_reconnects() {
    let mut qm = setup();
    let (quick, slow) = (
        qm.accept_partner("FROM.QM2", false).unwrap(),
        qm.accept_partner_request(request_from_qm3("FROM.QM2", false)).unwrap(),
    );
    qm.script("STOP CHANNEL(FROM.QM2) CONNAME('10.0.0.2')");
    assert_eq!(qm.statuses("FROM.QM2)", Attribute::STATUS), ["STOPPING", "RUNNING"]);
    qm.script("STOP CHANNEL(FROM.QM2)");
    qm.end_channel(quick, ChannelEndReason::InOrder);
    assert_eq!(
        qm.accept_partner("FROM.QM2", false),
        Err(PartnerConnectOutcome::Refused(PartnerConnectError::Stopped))
    );
    qm.end_channel(slow, ChannelEndReason::InOrder);
    assert_eq!(qm.status("FROM.QM2"), "STOPPED");
}

#[test]
fn server_serves_one_requester_at_a_time() {
    let mut qm = setup();
    let first = qm.accept_partner("FOR.QM2", true).unwrap();
    assert_eq!(qm.accept_partner_request(request_from_qm3("FOR.QM2", true)), IN_USE);
    qm.end_channel(first, ChannelEndReason::InOrder);
    qm.accept_partner_request(request_from_qm3("FOR.QM2", true)).unwrap();
}

#[test]
fn sending_end_wins_simultaneous_start() {
    let mut qm = setup();
    qm.script("START CHANNEL(ASK.QM2)");
    qm.accept_partner("ASK.QM2", false).unwrap();
    qm.script("ALTER CHANNEL(FOR.QM2) CHLTYPE(SVR) CONNAME('10.0.0.2')\nSTART CHANNEL(FOR.QM2)");
    let own = qm.take_start_request();
    assert_eq!(qm.accept_partner("FOR.QM2", true), IN_USE);
    // A connection attempt that the requester has already abandoned may arrive late.
    qm.bind_channel(own, true);
    let late = qm.accept_partner("FOR.QM2", true).unwrap();
    qm.end_channel(late, BROKEN);
    assert_eq!(qm.status("FOR.QM2"), "RETRYING");
}

#[test]
fn stop_quiesces_or_disconnects_clients() {
    let mut qm = setup();
    let (channel, address) = (name("DEV.APP.SVRCONN").channel(), [127, 0, 0, 1].into());
    let origin = ConnectionOrigin { channel, address, login: Login::None, exposed: false, exit_user: None };
    let [(holder, held), (waiter, handle)] = [(); 2].map(|()| {
        let conn = qm.try_connect("app", ConnectionKind::Channel(origin)).unwrap();
        (
            conn,
            qm.open(conn, "DEV.QUEUE.1", mq_wire::OpenOptions::INPUT_SHARED | mq_wire::OpenOptions::OUTPUT),
        )
    });
    qm.put(holder, held, "comes back");
    qm.get(holder, held, GetOptions::SYNCPOINT).unwrap();
    for (options, mode, reported) in [
        (GetOptions::FAIL_IF_QUIESCING, "QUIESCE", Reason::Q_MGR_QUIESCING),
        (GetOptions::NO_SYNCPOINT, "FORCE", Reason::CONNECTION_BROKEN),
    ] {
        let wait = qm.send(waiter, Verb::Get(Box::new(request(handle, GetOptions::WAIT | options, -1))));
        qm.script(&format!("STOP CHANNEL(DEV.APP.SVRCONN) MODE({mode})"));
        assert_eq!(reason(&qm.take_response(wait).reply), reported);
        assert_eq!(
            qm.try_connect("app", ConnectionKind::Channel(origin)),
            Err(Reason::CHANNEL_NOT_AVAILABLE)
        );
    }
    assert_eq!(qm.channels, [ChannelRequest::HangUp { channel, address }]);
    assert_eq!((qm.depth("DEV.QUEUE.1"), qm.qm.connections()), (1, 0));
}

#[test]
fn operator_stop_emits_event() {
    let mut qm = setup();
    qm.script("ALTER QMGR CHLEV(ENABLED)");
    qm.run_channel("TO.QM2");
    qm.script("STOP CHANNEL(TO.QM2) MODE(TERMINATE)");
    qm.advance(1);
    let reported = tests::events::drain_events(&mut qm, "CHANNEL");
    assert_eq!(reported.iter().map(|event| &event[..4]).collect::<Vec<_>>(), ["2282", "2279", "2283"]);
}
