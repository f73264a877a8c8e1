//! Tests of browse locks and browse marks.

use mq_wire::*;

use super::harness::*;
use crate::*;

const LOCK: GetOptions = GetOptions::LOCK;
const FIRST: GetOptions = GetOptions::BROWSE_FIRST;
const NEXT: GetOptions = GetOptions::BROWSE_NEXT;
const BROWSE_CURSOR: GetOptions = GetOptions::BROWSE_MSG_UNDER_CURSOR;
const GET_CURSOR: GetOptions = GetOptions::MSG_UNDER_CURSOR;

/// Creates a queue holding a, b and c, and two connections with one handle each.
fn start() -> (Qm, [ConnId; 2], [i32; 2]) {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q)");
    let conns = [qm.connect(), qm.connect()];
    let options = IO | OpenOptions::BROWSE | OpenOptions::CO_OP;
    let handles = conns.map(|conn| qm.open(conn, "Q", options));
    for body in ["a", "b", "c"] {
        qm.put(conns[0], handles[0], body);
    }
    (qm, conns, handles)
}

fn get(qm: &mut Qm, conn: ConnId, handle: i32, options: GetOptions) -> Result<String, u32> {
    qm.get(conn, handle, options).map(|taken| text(&taken.body)).map_err(|reason| reason.0 as u32)
}

fn unlock(qm: &mut Qm, conn: ConnId, handle: i32) -> (CompCode, u32) {
    match qm.call(conn, Verb::Get(Box::new(request(handle, GetOptions::UNLOCK, 0)))).reply {
        Reply::Plain { cc, reason } => (cc, reason.0 as u32),
        other => panic!("{other:?}"),
    }
}

#[test]
fn locked_message_is_hidden_from_others() {
    let (mut qm, [me, other], [my_handle, other_handle]) = start();
    assert_eq!(get(&mut qm, me, my_handle, FIRST | LOCK).unwrap(), "a");
    assert_eq!(
        (qm.depth("Q"), qm.view("Q").uncommitted),
        (3, 0),
        "a locked message counts towards the depth"
    );
    assert_eq!(get(&mut qm, other, other_handle, FIRST).unwrap(), "b");
    assert_eq!(get(&mut qm, other, other_handle, FIRST | LOCK).unwrap(), "b");
    assert_eq!(
        get(&mut qm, other, other_handle, GetOptions::empty()).unwrap(),
        "b",
        "a handle can get the message that it locked"
    );
    assert_eq!(get(&mut qm, me, my_handle, BROWSE_CURSOR | LOCK).unwrap(), "a");
    qm.compact();
    assert_eq!(get(&mut qm, me, my_handle, GET_CURSOR | GetOptions::SYNCPOINT).unwrap(), "a");
    assert_eq!(unlock(&mut qm, me, my_handle), (CompCode::WARNING, 2209));
    qm.backout(me);
    assert_eq!(
        get(&mut qm, other, other_handle, GetOptions::empty()).unwrap(),
        "a",
        "a backout does not restore the lock"
    );
    assert_eq!(unlock(&mut qm, me, my_handle), (CompCode::WARNING, 2209));
}

#[test]
fn unlock_browse_and_close_release_lock() {
    let (mut qm, [me, other], [my_handle, other_handle]) = start();
    let first = |qm: &mut Qm| get(qm, other, other_handle, FIRST).unwrap();
    let lock = |qm: &mut Qm| assert_eq!(get(qm, me, my_handle, FIRST | LOCK).unwrap(), "a");
    lock(&mut qm);
    assert_eq!(unlock(&mut qm, me, my_handle), (CompCode::OK, 0));
    assert_eq!(first(&mut qm), "a");
    lock(&mut qm);
    assert_eq!(get(&mut qm, me, my_handle, NEXT | LOCK).unwrap(), "b");
    assert_eq!(first(&mut qm), "a", "the lock moved to the next message");
    lock(&mut qm);
    assert_eq!(get(&mut qm, me, my_handle, NEXT).unwrap(), "b");
    assert_eq!((first(&mut qm).as_str(), unlock(&mut qm, me, my_handle).1), ("a", 2209));
    lock(&mut qm);
    assert_eq!(get(&mut qm, me, my_handle, BROWSE_CURSOR).unwrap(), "a");
    assert_eq!(first(&mut qm), "a");
    lock(&mut qm);
    let mut small = request(my_handle, NEXT | LOCK, 0);
    small.buffer_length = 0;
    assert_eq!(qm.get_with(me, small).unwrap().result.reason, Reason::TRUNCATED_MSG_FAILED);
    assert_eq!(first(&mut qm), "b", "2080 keeps the lock");
    assert_eq!(get(&mut qm, me, my_handle, FIRST | NEXT), Err(2046));
    assert_eq!(first(&mut qm), "b", "a failed call keeps the lock");
    let mut no_match = request(my_handle, FIRST | LOCK, 0);
    no_match.msg_id = MsgId(id(9));
    assert_eq!(qm.get_with(me, no_match).unwrap_err(), Reason::NO_MSG_AVAILABLE);
    assert_eq!(first(&mut qm), "a", "2033 releases the lock");
    lock(&mut qm);
    let another = qm.open_all(me, "Q");
    assert_eq!(get(&mut qm, me, another, FIRST).unwrap(), "b");
    qm.close(me, my_handle, CloseOptions::empty());
    assert_eq!(first(&mut qm), "a");
    assert_eq!(get(&mut qm, me, another, FIRST | LOCK).unwrap(), "a");
    qm.close_socket(me);
    assert_eq!(first(&mut qm), "a");
    assert_eq!(qm.drain(other, other_handle), ["a", "b", "c"]);
    let taken: Vec<_> = qm.store().recovered().messages;
    assert!(taken.is_empty());
}

/// The expiry sweep finds a message that was once locked, however the lock was released.
#[test]
fn previously_locked_message_expires() {
    let (mut qm, [me, _], [my_handle, _]) = start();
    qm.drain(me, my_handle);
    for (expiry, body) in [(30, "later"), (10, "soon")] {
        let md = Mqmd { expiry, ..persistent() };
        qm.put_md(me, my_handle, md, PutOptions::empty(), body);
    }
    assert_eq!(get(&mut qm, me, my_handle, FIRST | LOCK).unwrap(), "later");
    qm.advance(2_000);
    assert_eq!(qm.depth("Q"), 1);
    assert_eq!(get(&mut qm, me, my_handle, NEXT), Err(2033), "this browse releases the lock");
    qm.advance(5_000);
    assert_eq!(qm.depth("Q"), 0);
}

#[test]
fn unlock_wakes_waiting_get() {
    let (mut qm, [me, other], [my_handle, other_handle]) = start();
    qm.drain(me, my_handle);
    qm.put(me, my_handle, "x");
    assert_eq!(get(&mut qm, me, my_handle, FIRST | LOCK).unwrap(), "x");
    let call = qm.send(other, Verb::Get(Box::new(request(other_handle, GetOptions::WAIT, -1))));
    assert!(qm.responses.is_empty());
    unlock(&mut qm, me, my_handle);
    let taken = qm.get_result(call).unwrap();
    assert_eq!((text(&taken.body).as_str(), taken.result.backout_count), ("x", 0));
    // Only one of the waiting browses with MQGMO_LOCK receives the message.
    let calls = [(me, my_handle), (other, other_handle)].map(|(conn, handle)| {
        qm.send(conn, Verb::Get(Box::new(request(handle, NEXT | LOCK | GetOptions::WAIT, 1_000))))
    });
    qm.put(me, my_handle, "y");
    assert_eq!(text(&qm.get_result(calls[0]).unwrap().body), "y");
    assert!(qm.responses.is_empty());
    qm.advance(1_000);
    assert_eq!(qm.get_result(calls[1]).unwrap_err(), Reason::NO_MSG_AVAILABLE);
}

#[test]
fn handle_marks_are_private_to_handle() {
    let (mut qm, [me, other], [my_handle, other_handle]) = start();
    let mark_next = GetOptions::MARK_BROWSE_HANDLE | GetOptions::UNMARKED_BROWSE_MSG | FIRST;
    for expected in [Ok("a"), Ok("b"), Ok("c"), Err(2033)] {
        assert_eq!(get(&mut qm, me, my_handle, mark_next), expected.map(str::to_owned));
    }
    assert_eq!(get(&mut qm, other, other_handle, mark_next).unwrap(), "a", "each handle has its own marks");
    assert_eq!(get(&mut qm, me, my_handle, FIRST).unwrap(), "a");
    assert_eq!(get(&mut qm, me, my_handle, BROWSE_CURSOR | GetOptions::UNMARK_BROWSE_HANDLE).unwrap(), "a");
    assert_eq!(get(&mut qm, me, my_handle, mark_next).unwrap(), "a");
    assert_eq!(get(&mut qm, other, other_handle, GetOptions::SYNCPOINT).unwrap(), "a");
    qm.backout(other);
    assert_eq!(get(&mut qm, me, my_handle, mark_next).unwrap(), "a", "a get removes the mark");
    qm.close(me, my_handle, CloseOptions::empty());
    let my_handle = qm.open_all(me, "Q");
    assert_eq!(get(&mut qm, me, my_handle, mark_next).unwrap(), "a");
    let unmark = GetOptions::UNMARK_BROWSE_HANDLE | GetOptions::MARK_BROWSE_HANDLE;
    assert_eq!(get(&mut qm, me, my_handle, FIRST | unmark), Err(2046));
    assert_eq!(
        get(&mut qm, me, my_handle, FIRST | GetOptions::MARK_BROWSE_CO_OP),
        Err(2046),
        "the handle was opened without CO_OP"
    );
}

#[test]
fn cooperative_marks_are_shared_and_expire() {
    let (mut qm, [me, other], [my_handle, other_handle]) = start();
    let mark_next = GetOptions::MARK_BROWSE_CO_OP | GetOptions::UNMARKED_BROWSE_MSG | FIRST;
    assert_eq!(get(&mut qm, me, my_handle, mark_next).unwrap(), "a");
    assert_eq!(get(&mut qm, other, other_handle, mark_next).unwrap(), "b");
    assert_eq!(get(&mut qm, other, other_handle, FIRST | GetOptions::MARK_BROWSE_CO_OP), Err(2200));
    let plain_handle = qm.open_all(me, "Q");
    let unmarked = FIRST | GetOptions::UNMARKED_BROWSE_MSG;
    assert_eq!(
        get(&mut qm, me, plain_handle, unmarked).unwrap(),
        "a",
        "a handle without CO_OP ignores cooperative marks"
    );
    assert_eq!(get(&mut qm, me, my_handle, mark_next).unwrap(), "c");
    let call = qm.send(other, Verb::Get(Box::new(request(other_handle, mark_next | GetOptions::WAIT, -1))));
    assert!(qm.responses.is_empty());
    // The marks expire after MARKINT, which defaults to five seconds.
    qm.advance(4_999);
    assert!(qm.responses.is_empty());
    qm.advance(1);
    assert_eq!(text(&qm.get_result(call).unwrap().body), "a");
    let unmark = FIRST | GetOptions::UNMARK_BROWSE_CO_OP;
    assert_eq!(get(&mut qm, me, my_handle, unmark).unwrap(), "a");
    assert_eq!(get(&mut qm, me, my_handle, mark_next).unwrap(), "a");
    qm.close(me, my_handle, CloseOptions::empty());
    assert_eq!(
        get(&mut qm, other, other_handle, mark_next).unwrap(),
        "a",
        "closing a handle removes its marks"
    );
    qm.script("ALTER QMGR MARKINT(NOLIMIT)");
    assert_eq!(get(&mut qm, other, other_handle, mark_next).unwrap(), "b");
    qm.advance(1_000_000);
    assert_eq!(get(&mut qm, other, other_handle, mark_next).unwrap(), "a");
    assert_eq!(get(&mut qm, other, other_handle, mark_next).unwrap(), "c");
    assert_eq!(get(&mut qm, other, other_handle, mark_next), Err(2033));
    assert_eq!(qm.drain(me, plain_handle), ["a", "b", "c"], "marks are for browsing only");
}

#[test]
fn truncated_browse_first_resets_cursor() {
    let (mut qm, [me, _], [my_handle, _]) = start();
    while get(&mut qm, me, my_handle, NEXT).is_ok() {}
    let mut small = request(my_handle, FIRST, 0);
    small.buffer_length = 0;
    assert_eq!(qm.get_with(me, small).unwrap().result.reason, Reason::TRUNCATED_MSG_FAILED);
    assert_eq!(get(&mut qm, me, my_handle, NEXT).unwrap(), "a");
}

/// A locked message is hidden from the expiry sweep and from other handles. The next get on the locking
/// handle discards it.
#[test]
fn locked_message_expires_on_next_get() {
    let (mut qm, [me, other], [my_handle, other_handle]) = start();
    qm.drain(me, my_handle);
    qm.script("DEFINE QLOCAL(REPORTS)");
    let md = Mqmd {
        version: 2,
        expiry: 10,
        report: ReportOptions::EXPIRATION,
        reply_to_q: QName::new("REPORTS").unwrap(),
        ..persistent()
    };
    qm.put_md(me, my_handle, md, PutOptions::empty(), "short");
    qm.put(me, my_handle, "long");
    assert_eq!(get(&mut qm, me, my_handle, FIRST | LOCK).unwrap(), "short");
    qm.advance(5_000);
    assert_eq!((qm.depth("Q"), qm.depth("REPORTS")), (2, 0));
    assert_eq!(get(&mut qm, other, other_handle, GET_CURSOR), Err(2034));
    let mut long = request(my_handle, GetOptions::empty(), 0);
    long.gmo.match_options = MatchOptions::MSG_ID;
    long.msg_id = MsgId(id(9));
    assert_eq!(qm.get_with(me, long).unwrap_err(), Reason::NO_MSG_AVAILABLE);
    assert_eq!(
        (qm.depth("Q"), qm.depth("REPORTS")),
        (1, 1),
        "the message expires even if the get does not match it"
    );
    assert_eq!(unlock(&mut qm, me, my_handle), (CompCode::WARNING, 2209));
    assert_eq!(get(&mut qm, me, my_handle, GET_CURSOR), Err(2034));
    assert_eq!(qm.drain(other, other_handle), ["long"]);
}

/// A browse for unmarked messages later returns a message that it skipped while the message was locked.
#[test]
fn skipped_locked_message_stays_unmarked() {
    let (mut qm, [me, other], [my_handle, other_handle]) = start();
    let mark_next = GetOptions::MARK_BROWSE_HANDLE | GetOptions::UNMARKED_BROWSE_MSG | FIRST;
    assert_eq!(get(&mut qm, other, other_handle, FIRST | LOCK).unwrap(), "a");
    assert_eq!(get(&mut qm, me, my_handle, mark_next).unwrap(), "b");
    assert_eq!(get(&mut qm, me, my_handle, mark_next).unwrap(), "c");
    assert_eq!(get(&mut qm, me, my_handle, mark_next), Err(2033));
    assert_eq!(get(&mut qm, other, other_handle, NEXT).unwrap(), "b", "this browse releases the lock");
    assert_eq!(get(&mut qm, me, my_handle, mark_next).unwrap(), "a");
}
