//! Tests of the grace period that STOP CHANNEL MODE(QUIESCE) gives to clients.

use std::sync::Arc;

use mq_wire::*;

use super::harness::*;
use crate::*;

const STOP: &str = "STOP CHANNEL(DEV.APP.SVRCONN) MODE(QUIESCE)";
const QUEUE: &str = "DEV.QUEUE.1";

/// Connects a client through the socket `job`, and opens the queue.
fn client(qm: &mut Qm, job: u64) -> (ConnId, i32) {
    let (channel, address) = ("DEV.APP.SVRCONN".parse().unwrap(), [127, 0, 0, 1].into());
    let origin = ConnectionOrigin { channel, address, login: Login::None, exposed: false, exit_user: None };
    let conn = qm.try_connect("app", ConnectionKind::Channel(origin)).unwrap();
    qm.qm.connection_attached(conn, Arc::new(ClientSocket { job, ..ClientSocket::default() }));
    (conn, qm.open(conn, QUEUE, OpenOptions::INPUT_SHARED | OpenOptions::OUTPUT))
}

fn commit(qm: &mut Qm, conn: ConnId) -> Reason {
    reason(&qm.commit(conn).reply)
}

#[test]
fn units_of_work_can_end_until_grace_period_does() {
    let mut qm = Qm::new();
    let [(prompt, handle), (late, late_handle)] = [(); 2].map(|()| client(&mut qm, 1));
    qm.put_sync(prompt, handle, "committed");
    qm.put_sync(late, late_handle, "backed out");
    qm.script(STOP);
    assert_eq!(qm.get(prompt, handle, GetOptions::FAIL_IF_QUIESCING).unwrap_err(), Reason::Q_MGR_QUIESCING);
    let opened = qm.try_open(prompt, "", QUEUE, OpenOptions::OUTPUT | OpenOptions::FAIL_IF_QUIESCING);
    assert_eq!(opened.unwrap_err(), Reason::Q_MGR_QUIESCING);
    qm.advance(4_999);
    assert_eq!(commit(&mut qm, prompt), Reason::NONE);

    // Another STOP does not extend the grace period.
    qm.script(STOP);
    let browser = qm.open(late, "DEV.QUEUE.2", OpenOptions::BROWSE);
    let waits = GetOptions::WAIT | GetOptions::BROWSE_FIRST;
    let wait = qm.send(late, Verb::Get(Box::new(request(browser, waits, -1))));
    qm.advance(1);
    for call in [wait, CallId::HANG_UP] {
        assert_eq!(reason(&qm.take_response(call).reply), Reason::CONNECTION_BROKEN);
    }
    assert_eq!(commit(&mut qm, late), Reason::CONNECTION_BROKEN);
    assert_eq!((qm.depth(QUEUE), qm.qm.connections()), (1, 0));
}

#[test]
fn restarted_channel_keeps_new_connections() {
    let mut qm = Qm::new();
    let (old, _) = client(&mut qm, 1);
    qm.script(&format!("{STOP}\nSTART CHANNEL(DEV.APP.SVRCONN)"));
    let new = [1, 2].map(|job| client(&mut qm, job).0);
    qm.advance(5_000);
    assert_eq!(commit(&mut qm, old), Reason::CONNECTION_BROKEN);
    assert_eq!(new.map(|conn| commit(&mut qm, conn)), [Reason::NONE; 2]);
    assert!(!qm.responses.contains_key(&CallId::HANG_UP) && qm.channels.is_empty());
}

#[test]
fn get_that_is_being_read_is_answered() {
    let mut qm = Qm::new();
    let (conn, handle) = client(&mut qm, 1);
    let md = Mqmd { report: ReportOptions::COD, reply_to_q: "DEV.QUEUE.2".parse().unwrap(), ..persistent() };
    qm.put_md(conn, handle, md, PutOptions::NO_SYNCPOINT, "stays");
    qm.defer_reads = true;
    let get = qm.send(conn, Verb::Get(Box::new(request(handle, GetOptions::NO_SYNCPOINT, 0))));
    assert!(matches!(qm.take_response(get).reply, Reply::ReadFirst(_)));
    qm.script(STOP);
    qm.advance(5_000);
    assert_eq!(reason(&qm.take_response(get).reply), Reason::CONNECTION_BROKEN);
    assert_eq!(qm.depth(QUEUE), 1);
}
