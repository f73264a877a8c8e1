//! Tests of low disk space: new data is refused, while gets and deletions continue.

use mq_wire::*;
use mqsc::{Outcome, Refusal};
use store::{Commit, DiskSpace};

use super::harness::*;
use crate::*;

fn refusal_reason(outcome: &Outcome) -> Reason {
    match outcome {
        Outcome::Failed(Refusal::Reason { reason, .. }) => *reason,
        other => panic!("{other:?}"),
    }
}

#[test]
fn low_space_refuses_puts_but_allows_gets() {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q)");
    let (conn, other) = (qm.connect(), qm.connect());
    let (handle, second) = (qm.open_all(conn, "Q"), qm.open_all(other, "Q"));
    for body in ["a", "b", "c"] {
        assert_eq!(qm.put(conn, handle, body), Reason::NONE);
    }
    assert_eq!(qm.put_sync(conn, handle, "before"), Reason::NONE);
    assert_eq!(qm.put_sync(other, second, "never"), Reason::NONE);
    qm.qm.set_disk_space(DiskSpace::Short);
    assert_eq!(qm.put(conn, handle, "x"), Reason::STORAGE_MEDIUM_FULL);
    let response = qm.put_md(conn, handle, Mqmd::default(), PutOptions::SYNCPOINT, "x");
    let failed = Reply::Plain { cc: CompCode::FAILED, reason: Reason::STORAGE_MEDIUM_FULL };
    assert_eq!(
        format!("{:?}", response.reply),
        format!("{failed:?}"),
        "non-persistent puts are also refused"
    );
    let put1 = qm.put1(conn, "GATE1", "ANY", PutOptions::empty(), Mqmd::default());
    assert_eq!(put1.map(|_| ()), Err(Reason::STORAGE_MEDIUM_FULL));
    let invalid_md = Mqmd { msg_type: MsgType(0), ..persistent() };
    let invalid_put = qm.put_md(conn, handle, invalid_md, PutOptions::empty(), "x");
    assert_eq!(reason(&invalid_put.reply), Reason::MSG_TYPE_ERROR, "validation errors take precedence");

    assert_eq!(text(&qm.get(conn, handle, GetOptions::BROWSE_FIRST).unwrap().body), "a");
    assert_eq!(text(&qm.get(other, second, GetOptions::SYNCPOINT).unwrap().body), "a");
    qm.backout(other);
    assert_eq!(text(&qm.get(conn, handle, GetOptions::SYNCPOINT).unwrap().body), "a");
    assert_eq!(reason(&qm.commit(conn).reply), Reason::NONE, "earlier puts can still be committed");
    assert_eq!(qm.drain(conn, handle), ["b", "c", "before"]);
    assert_eq!(qm.close(conn, handle, CloseOptions::empty()), Reason::NONE);

    qm.qm.set_disk_space(DiskSpace::Enough);
    assert_eq!(qm.put(other, second, "again"), Reason::NONE);
    assert_eq!(qm.restart().depth("Q"), 1);
}

#[test]
fn low_space_refuses_definitions_but_allows_deletes() {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q)\nDEFINE QLOCAL(R)\nDEFINE CHANNEL(C) CHLTYPE(SVRCONN)");
    let conn = qm.connect();
    let handle = qm.open(conn, "Q", OpenOptions::SET | OpenOptions::INQUIRE);
    let model =
        Mqod { dynamic_q_name: ObjectName(Chars::truncated("D.*")), ..od("", "SYSTEM.DEFAULT.MODEL.QUEUE") };
    qm.qm.set_disk_space(DiskSpace::Short);
    for command in [
        "DEFINE QLOCAL(NEW)",
        "DEFINE QLOCAL(R) REPLACE",
        "DEFINE CHANNEL(D) CHLTYPE(SVRCONN)",
        "ALTER QLOCAL(R) MAXDEPTH(3)",
        "ALTER CHANNEL(C) CHLTYPE(SVRCONN) HBINT(3)",
        "ALTER QMGR DESCR('x')",
    ] {
        let outcome = qm.mqsc(command);
        assert_eq!(refusal_reason(&outcome), Reason::STORAGE_NOT_AVAILABLE, "{command}");
    }
    let inhibit = SetRequest {
        handle,
        selectors: vec![Selector::IA_INHIBIT_PUT.0],
        integers: vec![1],
        characters: bytes::Bytes::new(),
    };
    let set = qm.call(conn, Verb::Set(Box::new(inhibit)));
    assert_eq!(reason(&set.reply), Reason::STORAGE_NOT_AVAILABLE);
    assert_eq!(qm.open_od(conn, model.clone(), IO).map(|_| ()), Err(Reason::STORAGE_NOT_AVAILABLE));
    qm.script("DELETE QLOCAL(R)\nDELETE CHANNEL(C)");
    assert!(matches!(qm.mqsc("DISPLAY QLOCAL(Q)"), Outcome::Displayed(_)));
    qm.qm.set_disk_space(DiskSpace::Enough);
    qm.open_od(conn, model, IO).unwrap();
    qm.script("DEFINE QLOCAL(R)");
}

/// `put_in_unit` is used for dead letters, transfers and puts from devices.
#[test]
fn low_space_refuses_put_in_unit() {
    let mut qm = Qm::new();
    qm.qm.set_disk_space(DiskSpace::Short);
    qm.run_step(|qm, now, batch, _| {
        let unit = batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let putter = PutIdentity {
            user: Chars::BLANK,
            appl_name: Chars::BLANK,
            appl_type: ApplType::USER,
            rights: Rights::Admin,
            context: PutContext::SetAll,
        };
        let queue = qm.dead_letter_queue().unwrap();
        let put =
            TransactionalPut { queue, q_mgr: QMgrName::BLANK, md: persistent(), body: bytes::Bytes::new() };
        let outcome = qm.put_in_unit(now, &putter, put, &mut commit, batch);
        assert_eq!(outcome.map(|_| ()), Err(Reason::STORAGE_MEDIUM_FULL));
        qm.unit_dropped(unit, batch);
        assert!(batch.is_empty());
    });
}
