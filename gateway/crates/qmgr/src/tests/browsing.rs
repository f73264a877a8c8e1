//! Tests of browsing: how cursors move, and getting the message under the cursor.

use mq_wire::*;

use super::harness::*;
use crate::*;

fn setup() -> (Qm, ConnId, i32) {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q)");
    let conn = qm.connect();
    let handle = qm.open_all(conn, "Q");
    for body in ["a", "b", "c"] {
        qm.put(conn, handle, body);
    }
    (qm, conn, handle)
}

fn browse(qm: &mut Qm, conn: ConnId, handle: i32, options: GetOptions) -> Result<String, Reason> {
    qm.get(conn, handle, options).map(|taken| {
        assert!(!taken.result.taken || options.contains(GetOptions::MSG_UNDER_CURSOR));
        text(&taken.body)
    })
}

#[test]
fn browse_first_and_next_move_cursor() {
    let (mut qm, conn, handle) = setup();
    assert_eq!(
        browse(&mut qm, conn, handle, GetOptions::BROWSE_NEXT).unwrap(),
        "a",
        "BROWSE_NEXT starts at the first message"
    );
    assert_eq!(browse(&mut qm, conn, handle, GetOptions::BROWSE_NEXT).unwrap(), "b");
    assert_eq!(browse(&mut qm, conn, handle, GetOptions::BROWSE_MSG_UNDER_CURSOR).unwrap(), "b");
    assert_eq!(browse(&mut qm, conn, handle, GetOptions::BROWSE_NEXT).unwrap(), "c");
    assert_eq!(browse(&mut qm, conn, handle, GetOptions::BROWSE_NEXT), Err(Reason::NO_MSG_AVAILABLE));
    assert_eq!(browse(&mut qm, conn, handle, GetOptions::BROWSE_FIRST).unwrap(), "a");
    assert_eq!(qm.depth("Q"), 3);
    let other = qm.open_all(conn, "Q");
    assert_eq!(
        browse(&mut qm, conn, other, GetOptions::BROWSE_NEXT).unwrap(),
        "a",
        "each handle has a cursor"
    );
}

#[test]
fn message_under_cursor_is_consumed_once() {
    let (mut qm, conn, handle) = setup();
    let none = Err(Reason::NO_MSG_UNDER_CURSOR);
    assert_eq!(browse(&mut qm, conn, handle, GetOptions::MSG_UNDER_CURSOR), none);
    browse(&mut qm, conn, handle, GetOptions::BROWSE_FIRST).unwrap();
    browse(&mut qm, conn, handle, GetOptions::BROWSE_NEXT).unwrap();
    let taken = browse(&mut qm, conn, handle, GetOptions::MSG_UNDER_CURSOR | GetOptions::SYNCPOINT);
    assert_eq!(taken.unwrap(), "b");
    assert_eq!(browse(&mut qm, conn, handle, GetOptions::MSG_UNDER_CURSOR), none);
    assert_eq!(browse(&mut qm, conn, handle, GetOptions::BROWSE_MSG_UNDER_CURSOR), none);
    assert_eq!(
        browse(&mut qm, conn, handle, GetOptions::BROWSE_NEXT).unwrap(),
        "c",
        "the cursor keeps its position"
    );
    qm.backout(conn);
    assert_eq!(qm.drain(conn, handle), ["a", "b", "c"]);
}

#[test]
fn failed_truncation_does_not_move_cursor() {
    let (mut qm, conn, handle) = setup();
    browse(&mut qm, conn, handle, GetOptions::BROWSE_FIRST).unwrap();
    let mut small = request(handle, GetOptions::BROWSE_NEXT, 0);
    small.buffer_length = 0;
    assert_eq!(qm.get_with(conn, small.clone()).unwrap().result.reason, Reason::TRUNCATED_MSG_FAILED);
    assert_eq!(browse(&mut qm, conn, handle, GetOptions::BROWSE_NEXT).unwrap(), "b");
    small.gmo.options |= GetOptions::ACCEPT_TRUNCATED_MSG;
    assert_eq!(qm.get_with(conn, small).unwrap().result.reason, Reason::TRUNCATED_MSG_ACCEPTED);
    assert_eq!(browse(&mut qm, conn, handle, GetOptions::BROWSE_NEXT), Err(Reason::NO_MSG_AVAILABLE));
}

#[test]
fn browse_matches_by_correl_id() {
    let (mut qm, conn, handle) = setup();
    for body in ["x", "y"] {
        let md = Mqmd { correl_id: CorrelId(id(5)), ..persistent() };
        qm.put_md(conn, handle, md, PutOptions::empty(), body);
        qm.put(conn, handle, "between");
    }
    let mut by_correl_id = request(handle, GetOptions::BROWSE_NEXT, 0);
    by_correl_id.correl_id = CorrelId(id(5));
    let mut found = Vec::new();
    while let Ok(taken) = qm.get_with(conn, by_correl_id.clone()) {
        found.push(text(&taken.body));
    }
    assert_eq!(found, ["x", "y"]);
}
