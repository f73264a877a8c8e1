//! Tests of units of work whose queues or limits change before the commit.

use mq_wire::*;
use mqsc::{Outcome, Refusal};

use super::harness::*;
use crate::*;

fn setup() -> (Qm, ConnId, i32) {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q)");
    let conn = qm.connect();
    let handle = qm.open_all(conn, "Q");
    (qm, conn, handle)
}

#[test]
fn put_commits_despite_later_queue_restrictions() {
    for change in ["PUT(DISABLED)", "GET(DISABLED)", "MAXDEPTH(0)", "MAXMSGL(0)", "NOSHARE", "DEFPSIST(NO)"] {
        let (mut qm, conn, handle) = setup();
        qm.put_sync(conn, handle, "a");
        qm.script(&format!("ALTER QLOCAL(Q) {change}"));
        assert_eq!(reason(&qm.commit(conn).reply), Reason::NONE, "{change}");
        assert_eq!((qm.depth("Q"), qm.view("Q").uncommitted), (1, 0), "{change}");
        assert_eq!(qm.restart().depth("Q"), 1, "{change}");
    }
}

#[test]
fn commit_uses_current_delivery_sequence() {
    let (mut qm, conn, handle) = setup();
    for (body, priority) in [("low", 1), ("high", 9)] {
        let md = Mqmd { priority, ..persistent() };
        qm.put_md(conn, handle, md, PutOptions::SYNCPOINT, body);
    }
    qm.script("ALTER QLOCAL(Q) MSGDLVSQ(FIFO)");
    qm.commit(conn);
    assert_eq!(qm.drain(conn, handle), ["low", "high"]);
}

#[test]
fn uncommitted_work_blocks_delete_and_clear() {
    let (mut qm, conn, handle) = setup();
    qm.put(conn, handle, "got");
    qm.get(conn, handle, GetOptions::SYNCPOINT).unwrap();
    qm.put_sync(conn, handle, "put");
    qm.close(conn, handle, CloseOptions::empty());
    for command in ["DELETE QLOCAL(Q)", "DELETE QLOCAL(Q) PURGE"] {
        let refused = qm.mqsc(command);
        assert!(matches!(refused, Outcome::Failed(Refusal::InUse { .. })), "{command}: {refused:?}");
    }
    let name = QName::new("Q").unwrap();
    assert!(qm.run_step(|qm, now, batch, out| qm.clear(now, &name, batch, out)).is_err());
    assert_eq!(reason(&qm.commit(conn).reply), Reason::NONE);
    assert_eq!(qm.depth("Q"), 1);
    qm.run_step(|qm, now, batch, out| qm.clear(now, &name, batch, out)).unwrap();
    qm.script("DELETE QLOCAL(Q)");
}

#[test]
fn uncommitted_work_blocks_dynamic_queue_deletion() {
    let mut qm = Qm::new();
    qm.script("DEFINE QMODEL(M) DEFTYPE(PERMDYN) SHARE DEFSOPT(SHARED)");
    let conn = qm.connect();
    let dynamic = Mqod { dynamic_q_name: ObjectName(Chars::truncated("D")), ..od("", "M") };
    let handle = qm.open_od(conn, dynamic, IO).unwrap().handle;
    qm.put_sync(conn, handle, "a");
    for options in [CloseOptions::DELETE, CloseOptions::DELETE_PURGE] {
        assert_eq!(qm.close(conn, handle, options), Reason::Q_NOT_EMPTY, "{options:?}");
    }
    qm.commit(conn);
    assert_eq!(qm.close(conn, handle, CloseOptions::DELETE), Reason::Q_NOT_EMPTY);
    assert_eq!(qm.close(conn, handle, CloseOptions::DELETE_PURGE), Reason::NONE);
}

#[test]
fn retargeted_alias_does_not_redirect_pending_puts() {
    let (mut qm, conn, _) = setup();
    qm.script("DEFINE QLOCAL(OTHER)");
    qm.script("DEFINE QALIAS(A) TARGET(Q)");
    let alias = qm.open(conn, "A", OpenOptions::OUTPUT);
    qm.put_sync(conn, alias, "a");
    qm.script("ALTER QALIAS(A) TARGET(OTHER) FORCE");
    assert_eq!(qm.put_sync(conn, alias, "b"), Reason::OBJECT_CHANGED);
    qm.commit(conn);
    assert_eq!((qm.depth("Q"), qm.depth("OTHER")), (1, 0));
    qm.put1(conn, "", "A", PutOptions::SYNCPOINT, persistent()).unwrap();
    qm.close(conn, alias, CloseOptions::empty());
    qm.script("DELETE QALIAS(A)");
    qm.commit(conn);
    assert_eq!(qm.depth("OTHER"), 1);
}

#[test]
fn connections_have_independent_units_of_work() {
    let (mut qm, one, first) = setup();
    let two = qm.connect();
    let second = qm.open_all(two, "Q");
    qm.put_sync(one, first, "one");
    qm.put_sync(two, second, "two");
    qm.backout(one);
    assert_eq!(qm.next(one, first), Err(Reason::NO_MSG_AVAILABLE));
    qm.commit(two);
    qm.get(one, first, GetOptions::SYNCPOINT).unwrap();
    assert_eq!(qm.next(two, second), Err(Reason::NO_MSG_AVAILABLE));
    qm.close_socket(one);
    assert_eq!(qm.next(two, second).unwrap(), "two");
}

/// A client that disconnects before the MQCMIT reply arrives finds either the whole unit committed or none of
/// it.
#[test]
fn commit_survives_disconnect_before_reply() {
    let (mut qm, conn, handle) = setup();
    qm.put_sync(conn, handle, "a");
    qm.put_sync(conn, handle, "b");
    let call = qm.send(conn, Verb::Commit);
    qm.close_socket(conn);
    assert!(qm.take_response(call).after_durable.is_some(), "the reply waits until the commit is durable");
    assert_eq!(qm.depth("Q"), 2, "a disconnect does not back out committed puts");
    assert_eq!(qm.restart().depth("Q"), 2);
}

#[test]
fn maxumsgs_limits_unit_of_work_size() {
    let (mut qm, conn, handle) = setup();
    qm.script("ALTER QLOCAL(Q) MAXDEPTH(20000)");
    for _ in 0..10_000 {
        assert_eq!(qm.put_sync(conn, handle, "x"), Reason::NONE);
    }
    assert_eq!(qm.put_sync(conn, handle, "x"), Reason::SYNCPOINT_LIMIT_REACHED);
    // Lowering the limit does not affect work that is already in the unit.
    qm.script("ALTER QMGR MAXUMSGS(5)");
    assert_eq!(reason(&qm.commit(conn).reply), Reason::NONE);
    assert_eq!(qm.depth("Q"), 10_000);
    for _ in 0..5 {
        qm.get(conn, handle, GetOptions::SYNCPOINT).unwrap();
    }
    let refused = qm.get(conn, handle, GetOptions::SYNCPOINT).unwrap_err();
    assert_eq!(refused, Reason::SYNCPOINT_LIMIT_REACHED);
    assert_eq!(qm.put_sync(conn, handle, "x"), Reason::SYNCPOINT_LIMIT_REACHED, "gets count too");
    qm.backout(conn);
    assert_eq!(qm.restart().depth("Q"), 10_000);
}

#[test]
fn full_store_still_allows_commit() {
    let (mut qm, conn, handle) = setup();
    qm.put_sync(conn, handle, "a");
    qm.qm.set_disk_space(store::DiskSpace::Short);
    assert_eq!(qm.put_sync(conn, handle, "b"), Reason::STORAGE_MEDIUM_FULL);
    assert_eq!(reason(&qm.commit(conn).reply), Reason::NONE);
    assert_eq!(qm.restart().depth("Q"), 1);
}
