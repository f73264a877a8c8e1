//! Tests of waiting gets.

use mq_wire::*;

use super::harness::*;
use crate::*;

fn start(queues: &[&str]) -> (Qm, ConnId) {
    let mut qm = Qm::new();
    for queue in queues {
        qm.script(&format!("DEFINE QLOCAL({queue})"));
    }
    let conn = qm.connect();
    (qm, conn)
}

fn wait(qm: &mut Qm, conn: ConnId, handle: i32, options: GetOptions, ms: i32) -> CallId {
    qm.send(conn, Verb::Get(Box::new(request(handle, options | GetOptions::WAIT, ms))))
}

#[test]
fn wait_ends_on_message_or_timeout() {
    let (mut qm, conn) = start(&["Q"]);
    let handle = qm.open_all(conn, "Q");
    let first = wait(&mut qm, conn, handle, GetOptions::empty(), 1_000);
    assert!(qm.responses.is_empty());
    qm.put(conn, handle, "x");
    assert_eq!(text(&qm.get_result(first).unwrap().body), "x");
    let second = wait(&mut qm, conn, handle, GetOptions::empty(), 1_000);
    qm.advance(999);
    assert!(qm.responses.is_empty());
    qm.advance(1);
    assert_eq!(qm.get_result(second).unwrap_err(), Reason::NO_MSG_AVAILABLE);
    let unlimited = wait(&mut qm, conn, handle, GetOptions::empty(), -1);
    qm.advance(1_000_000);
    assert!(qm.responses.is_empty());
    qm.put(conn, handle, "y");
    assert_eq!(text(&qm.get_result(unlimited).unwrap().body), "y");
    assert_eq!(qm.view("Q").waiting, 0);
}

#[test]
fn waiting_gets_are_served_in_order() {
    let (mut qm, conn) = start(&["Q"]);
    let handle = qm.open_all(conn, "Q");
    let calls: Vec<_> = (0..5).map(|_| wait(&mut qm, conn, handle, GetOptions::empty(), -1)).collect();
    for (number, call) in calls.into_iter().enumerate() {
        qm.put(conn, handle, &number.to_string());
        assert_eq!(text(&qm.get_result(call).unwrap().body), number.to_string());
    }
}

/// A commit makes all of its messages visible at once, so waiting gets receive them in queue order, not put
/// order.
#[test]
fn commit_serves_waiters_in_queue_order() {
    let (mut qm, conn) = start(&["Q"]);
    let handle = qm.open_all(conn, "Q");
    let other = qm.connect();
    let other_handle = qm.open_all(other, "Q");
    let calls: Vec<_> =
        (0..2).map(|_| wait(&mut qm, other, other_handle, GetOptions::SYNCPOINT, -1)).collect();
    for (priority, body) in [(1, "low"), (1, "second"), (5, "high")] {
        let md = Mqmd { priority, ..persistent() };
        qm.put_md(conn, handle, md, PutOptions::SYNCPOINT, body);
    }
    qm.commit(conn);
    let received: Vec<_> = calls.into_iter().map(|call| text(&qm.get_result(call).unwrap().body)).collect();
    assert_eq!(received, ["high", "low"]);
    // A backout also makes its messages visible at once.
    let third = qm.connect();
    let handle = qm.open_all(third, "Q");
    let again = wait(&mut qm, third, handle, GetOptions::empty(), 0);
    assert_eq!(text(&qm.get_result(again).unwrap().body), "second");
    let calls: Vec<_> = (0..2).map(|_| wait(&mut qm, third, handle, GetOptions::empty(), -1)).collect();
    qm.backout(other);
    let received: Vec<_> = calls.into_iter().map(|call| text(&qm.get_result(call).unwrap().body)).collect();
    assert_eq!(received, ["high", "low"]);
}

#[test]
fn put_wakes_only_matching_get() {
    let (mut qm, conn) = start(&["Q"]);
    let handle = qm.open_all(conn, "Q");
    let mut calls = Vec::new();
    for number in 1..=200_u8 {
        let mut get_request = request(handle, GetOptions::WAIT, -1);
        get_request.correl_id = CorrelId(id(number));
        calls.push((number, qm.send(conn, Verb::Get(Box::new(get_request)))));
    }
    let any = wait(&mut qm, conn, handle, GetOptions::empty(), -1);
    for (number, call) in calls.into_iter().rev() {
        let md = Mqmd { correl_id: CorrelId(id(number)), ..Mqmd::default() };
        qm.put_md(conn, handle, md, PutOptions::empty(), &number.to_string());
        assert_eq!(text(&qm.get_result(call).unwrap().body), number.to_string());
        assert!(qm.responses.is_empty());
    }
    qm.put(conn, handle, "any");
    assert_eq!(text(&qm.get_result(any).unwrap().body), "any");
}

#[test]
fn truncation_failure_passes_message_to_next_waiter() {
    let (mut qm, conn) = start(&["Q"]);
    let handle = qm.open_all(conn, "Q");
    let mut small = request(handle, GetOptions::WAIT, -1);
    small.buffer_length = 2;
    let first = qm.send(conn, Verb::Get(Box::new(small)));
    let second = wait(&mut qm, conn, handle, GetOptions::empty(), -1);
    qm.put(conn, handle, "long");
    assert_eq!(qm.get_result(first).unwrap().result.reason, Reason::TRUNCATED_MSG_FAILED);
    assert_eq!(text(&qm.get_result(second).unwrap().body), "long");
}

#[test]
fn commit_and_backout_wake_waiting_gets() {
    let (mut qm, conn) = start(&["Q"]);
    let handle = qm.open_all(conn, "Q");
    let other = qm.connect();
    let other_handle = qm.open_all(other, "Q");
    let call = wait(&mut qm, other, other_handle, GetOptions::SYNCPOINT, -1);
    qm.put_sync(conn, handle, "x");
    assert!(qm.responses.is_empty());
    qm.commit(conn);
    assert_eq!(text(&qm.get_result(call).unwrap().body), "x");
    // The consumer disconnects without committing, so the next waiting get receives the message with a
    // backout count of 1.
    let next = wait(&mut qm, conn, handle, GetOptions::empty(), -1);
    qm.close_socket(other);
    let taken = qm.get_result(next).unwrap();
    assert_eq!((text(&taken.body).as_str(), taken.result.backout_count), ("x", 1));
    assert!(
        qm.store().recovered().keyed.iter().all(|(key, _)| !key.starts_with(b"qb")),
        "the stored backout count is deleted"
    );
}

#[test]
fn altering_queue_fails_waiting_get() {
    let check = |command: &str, expected| {
        let (mut qm, conn) = start(&["Q"]);
        qm.script("DEFINE QALIAS(A) TARGET(Q)");
        let handle = qm.open_all(conn, "A");
        let call = wait(&mut qm, conn, handle, GetOptions::empty(), -1);
        qm.script(command);
        assert_eq!(qm.get_result(call).unwrap_err(), expected, "{command}");
        assert_eq!(qm.view("Q").waiting, 0);
    };
    check("ALTER QLOCAL(Q) GET(DISABLED)", Reason::GET_INHIBITED);
    check("ALTER QALIAS(A) GET(DISABLED)", Reason::GET_INHIBITED);
    check("ALTER QALIAS(A) TARGET(OTHER) FORCE", Reason::OBJECT_CHANGED);
    check("ALTER QLOCAL(Q) USAGE(XMITQ) FORCE", Reason::OBJECT_CHANGED);
}

#[test]
fn quiescing_fails_waiting_gets_and_new_calls() {
    let (mut qm, conn) = start(&["Q"]);
    let handle = qm.open_all(conn, "Q");
    let call = wait(&mut qm, conn, handle, GetOptions::FAIL_IF_QUIESCING, -1);
    let other = wait(&mut qm, conn, handle, GetOptions::empty(), -1);
    qm.put_sync(conn, handle, "x");
    qm.put_sync(conn, handle, "z");
    qm.run_step(|qm, _, _, out| qm.quiesce(out));
    assert_eq!(qm.get_result(call).unwrap_err(), Reason::Q_MGR_QUIESCING);
    let open_options = IO | OpenOptions::FAIL_IF_QUIESCING;
    assert_eq!(qm.try_open(conn, "", "Q", open_options).unwrap_err(), Reason::Q_MGR_QUIESCING);
    let late = qm.open(conn, "Q", IO);
    assert_eq!(qm.get(conn, late, GetOptions::FAIL_IF_QUIESCING).unwrap_err(), Reason::Q_MGR_QUIESCING);
    let failing = reason(&qm.put_md(conn, handle, persistent(), PutOptions::FAIL_IF_QUIESCING, "y").reply);
    assert_eq!(failing, Reason::Q_MGR_QUIESCING);
    assert_eq!(reason(&qm.commit(conn).reply), Reason::NONE, "a unit of work in progress can still commit");
    assert_eq!(
        text(&qm.get_result(other).unwrap().body),
        "x",
        "a get without FAIL_IF_QUIESCING keeps waiting"
    );
    assert_eq!(qm.next(conn, handle).unwrap(), "z");
    let last = wait(&mut qm, conn, handle, GetOptions::empty(), -1);
    qm.put_sync(conn, handle, "lost");
    qm.run_step(|qm, _, _, out| qm.stopping(out));
    assert_eq!(qm.get_result(last).unwrap_err(), Reason::Q_MGR_STOPPING);
    assert_eq!(qm.put(conn, handle, "y"), Reason::Q_MGR_STOPPING);
    assert_eq!(reason(&qm.call(conn, Verb::Disconnect).reply), Reason::NONE);
}

#[test]
fn quiescing_one_connection_leaves_others_running() {
    let (mut qm, conn) = start(&["Q"]);
    let other = qm.connect();
    let (handle, other_handle) = (qm.open_all(conn, "Q"), qm.open_all(other, "Q"));
    let call = wait(&mut qm, conn, handle, GetOptions::FAIL_IF_QUIESCING, -1);
    let other_call = wait(&mut qm, other, other_handle, GetOptions::FAIL_IF_QUIESCING, -1);
    qm.run_step(|qm, _, _, out| qm.quiesce_connection(conn, out));
    assert_eq!(qm.get_result(call).unwrap_err(), Reason::CONNECTION_QUIESCING);
    let failing = reason(&qm.put_md(conn, handle, persistent(), PutOptions::FAIL_IF_QUIESCING, "y").reply);
    assert_eq!(failing, Reason::CONNECTION_QUIESCING);
    assert_eq!(qm.put(conn, handle, "x"), Reason::NONE);
    assert_eq!(text(&qm.get_result(other_call).unwrap().body), "x");
}

#[test]
fn close_fails_waiting_get() {
    let (mut qm, conn) = start(&["Q"]);
    let handle = qm.open_all(conn, "Q");
    let call = wait(&mut qm, conn, handle, GetOptions::empty(), -1);
    assert_eq!(qm.close(conn, handle, CloseOptions::empty()), Reason::NONE);
    assert_eq!(qm.get_result(call).unwrap_err(), Reason::HOBJ_ERROR);
    let handle = qm.open_all(conn, "Q");
    let lost = wait(&mut qm, conn, handle, GetOptions::empty(), 5_000);
    qm.close_socket(conn);
    qm.advance(10_000);
    assert!(!qm.responses.contains_key(&lost), "a closed connection receives no response");
    assert_eq!(qm.qm.poll_timeout(), None);
}

#[test]
fn syncpoint_limit_fails_waiting_get() {
    let (mut qm, conn) = start(&["Q"]);
    let handle = qm.open_all(conn, "Q");
    let call = wait(&mut qm, conn, handle, GetOptions::SYNCPOINT, -1);
    qm.script("ALTER QMGR MAXUMSGS(1)");
    qm.put_sync(conn, handle, "mine");
    let other = qm.connect();
    let other_handle = qm.open_all(other, "Q");
    qm.put(other, other_handle, "x");
    assert_eq!(qm.get_result(call).unwrap_err(), Reason::SYNCPOINT_LIMIT_REACHED);
    assert_eq!(qm.next(other, other_handle).unwrap(), "x");
}

#[test]
fn put_wakes_both_browser_and_getter() {
    let (mut qm, conn) = start(&["Q"]);
    let handle = qm.open_all(conn, "Q");
    qm.put(conn, handle, "old");
    qm.get(conn, handle, GetOptions::BROWSE_FIRST).unwrap();
    let browse = wait(&mut qm, conn, handle, GetOptions::BROWSE_NEXT, -1);
    let other = qm.connect();
    let other_handle = qm.open_all(other, "Q");
    assert_eq!(qm.next(other, other_handle).unwrap(), "old");
    let take = wait(&mut qm, other, other_handle, GetOptions::empty(), -1);
    qm.put(other, other_handle, "new");
    assert_eq!(text(&qm.get_result(browse).unwrap().body), "new");
    assert_eq!(text(&qm.get_result(take).unwrap().body), "new");
    assert_eq!(qm.depth("Q"), 0);
}
