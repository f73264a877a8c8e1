//! Tests of units of work: commit, backout, lost connections and limits.

use mq_wire::*;

use super::harness::*;
use crate::*;

fn two_connections() -> (Qm, (ConnId, i32), (ConnId, i32)) {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q)");
    let one = qm.connect();
    let other = qm.connect();
    let handles = (qm.open_all(one, "Q"), qm.open_all(other, "Q"));
    (qm, (one, handles.0), (other, handles.1))
}

#[test]
fn uncommitted_put_is_invisible_outside_its_unit() {
    let (mut qm, (one, put), (other, get)) = two_connections();
    qm.put_sync(one, put, "a");
    qm.put(one, put, "b");
    assert_eq!(qm.next(one, put).unwrap(), "b", "a get without syncpoint is outside the unit");
    assert_eq!(qm.next(other, get), Err(Reason::NO_MSG_AVAILABLE));
    assert!(qm.commit(one).after_durable.is_some());
    assert_eq!(qm.next(other, get).unwrap(), "a");
}

#[test]
fn transaction_can_get_its_uncommitted_put() {
    type EndUnit = fn(&mut Qm, ConnId);
    let cases: [(EndUnit, &[&str]); 3] =
        [(|qm, conn| drop(qm.commit(conn)), &["b"]), (Qm::backout, &["old"]), (|_, _| {}, &["old"])];
    for (end_unit, remaining) in cases {
        let (mut qm, (one, handle), (other, reader)) = two_connections();
        qm.put(one, handle, "old");
        qm.put_sync(one, handle, "a");
        qm.put_sync(one, handle, "b");
        let mut get = |options| qm.get(one, handle, options).map(|taken| text(&taken.body));
        assert_eq!(get(GetOptions::SYNCPOINT).unwrap(), "old");
        assert_eq!(get(GetOptions::BROWSE_FIRST | GetOptions::LOCK), Err(Reason::NO_MSG_AVAILABLE));
        assert_eq!(get(GetOptions::BROWSE_FIRST).unwrap(), "a");
        assert_eq!(get(GetOptions::MSG_UNDER_CURSOR | GetOptions::SYNCPOINT_IF_PERSISTENT).unwrap(), "a");
        assert_eq!(get(GetOptions::BROWSE_NEXT).unwrap(), "b");
        assert_eq!(qm.get(other, reader, GetOptions::SYNCPOINT).unwrap_err(), Reason::NO_MSG_AVAILABLE);
        assert_eq!(qm.depth("Q"), 1);
        end_unit(&mut qm, one);
        let mut qm = qm.restart();
        let conn = qm.connect();
        let handle = qm.open_all(conn, "Q");
        assert_eq!(qm.drain(conn, handle), remaining);
    }
}

#[test]
fn transaction_reassembles_its_uncommitted_segments() {
    let (mut qm, (one, handle), _) = two_connections();
    for (msg_flags, body) in [(MessageFlags::SEGMENT, "a"), (MessageFlags::LAST_SEGMENT, "b")] {
        let md = Mqmd { version: 2, msg_flags, ..persistent() };
        qm.put_md(one, handle, md, PutOptions::SYNCPOINT | PutOptions::LOGICAL_ORDER, body);
    }
    let mut get_request = request(handle, GetOptions::SYNCPOINT | GetOptions::COMPLETE_MSG, 0);
    (get_request.md_version, get_request.gmo.version) = (2, 2);
    assert_eq!(text(&qm.get_with(one, get_request).unwrap().body), "ab");
    qm.commit(one);
    assert_eq!((qm.depth("Q"), qm.view("Q").uncommitted), (0, 0));
    assert!(qm.restart().store().recovered().messages.is_empty());
}

#[test]
fn committed_put_keeps_its_position() {
    let (mut qm, (one, put), (other, get)) = two_connections();
    qm.put_sync(one, put, "a");
    qm.put(other, get, "b");
    qm.commit(one);
    assert_eq!(qm.drain(other, get), ["a", "b"]);
}

#[test]
fn backout_restores_message_positions() {
    let (mut qm, (one, handle), (other, reader)) = two_connections();
    for body in ["a", "b", "c"] {
        qm.put(one, handle, body);
    }
    assert_eq!(qm.get(one, handle, GetOptions::SYNCPOINT).unwrap().result.backout_count, 0);
    qm.get(one, handle, GetOptions::SYNCPOINT).unwrap();
    qm.put_sync(one, handle, "never");
    assert_eq!((qm.depth("Q"), qm.view("Q").uncommitted), (2, 3));
    assert_eq!(text(&qm.get(other, reader, GetOptions::BROWSE_FIRST).unwrap().body), "c");
    qm.backout(one);
    assert_eq!((qm.depth("Q"), qm.view("Q").uncommitted), (3, 0));
    let again = qm.get(other, reader, GetOptions::SYNCPOINT).unwrap();
    assert_eq!((text(&again.body).as_str(), again.result.backout_count), ("a", 1));
    qm.backout(other);
    let again = qm.get(other, reader, GetOptions::SYNCPOINT).unwrap();
    assert_eq!(again.result.backout_count, 2);
    qm.commit(other);
    assert_eq!(qm.drain(one, handle), ["b", "c"]);
}

#[test]
fn disconnect_commits_and_lost_connection_backs_out() {
    let (mut qm, (one, handle), (other, reader)) = two_connections();
    qm.put(one, handle, "got");
    qm.get(one, handle, GetOptions::SYNCPOINT).unwrap();
    qm.put_sync(one, handle, "put");
    qm.close_socket(one);
    assert_eq!(qm.drain(other, reader), ["got"]);
    let third = qm.connect();
    let handle = qm.open_all(third, "Q");
    qm.put_sync(third, handle, "put");
    assert!(qm.call(third, Verb::Disconnect).after_durable.is_some());
    assert_eq!(qm.drain(other, reader), ["put"]);
    assert_eq!(reason(&qm.call(third, Verb::Commit).reply), Reason::HCONN_ERROR);
    assert_eq!(qm.view("Q").open_input, 1);
}

#[test]
fn maxumsgs_limits_unit_size() {
    let (mut qm, (one, handle), _) = two_connections();
    qm.script("ALTER QMGR MAXUMSGS(3)");
    qm.put(one, handle, "x");
    assert_eq!(qm.put_sync(one, handle, "a"), Reason::NONE);
    assert_eq!(qm.put_sync(one, handle, "b"), Reason::NONE);
    qm.get(one, handle, GetOptions::SYNCPOINT).unwrap();
    assert_eq!(qm.put_sync(one, handle, "c"), Reason::SYNCPOINT_LIMIT_REACHED);
    qm.put(one, handle, "y");
    let refused = qm.get(one, handle, GetOptions::SYNCPOINT).unwrap_err();
    assert_eq!(refused, Reason::SYNCPOINT_LIMIT_REACHED);
    qm.commit(one);
    assert_eq!(qm.put_sync(one, handle, "c"), Reason::NONE);
}

#[test]
fn syncpoint_if_persistent_excludes_non_persistent_messages() {
    let (mut qm, (one, handle), _) = two_connections();
    qm.put(one, handle, "persistent");
    qm.put_md(one, handle, Mqmd::default(), PutOptions::empty(), "not");
    qm.get(one, handle, GetOptions::SYNCPOINT_IF_PERSISTENT).unwrap();
    qm.get(one, handle, GetOptions::SYNCPOINT_IF_PERSISTENT).unwrap();
    qm.backout(one);
    assert_eq!(qm.drain(one, handle), ["persistent"]);
}

/// Ten thousand messages held by a unit of work add no cost to other gets.
#[test]
fn get_does_not_scan_locked_messages() {
    let (mut qm, (one, handle), (other, reader)) = two_connections();
    qm.script("ALTER QLOCAL(Q) MAXDEPTH(100000)");
    for number in 0..10_001 {
        qm.put_md(one, handle, Mqmd::default(), PutOptions::empty(), &number.to_string());
    }
    for _ in 0..10_000 {
        qm.get(one, handle, GetOptions::SYNCPOINT).unwrap();
    }
    let number = qm.qm.directory.number(QName::new("Q").unwrap()).unwrap();
    let steps = |qm: &Qm| qm.qm.directory.local(number).unwrap().index.steps;
    let before = steps(&qm);
    assert_eq!(qm.next(other, reader).unwrap(), "10000");
    assert_eq!(steps(&qm) - before, 1);
    let mut matched = request(handle, GetOptions::empty(), 0);
    matched.correl_id = CorrelId(id(1));
    assert_eq!(qm.get_with(one, matched).unwrap_err(), Reason::NO_MSG_AVAILABLE);
    assert!(steps(&qm) - before <= 2);
}
