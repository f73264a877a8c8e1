//! Tests of operations that must read a message's record first, such as COD and expiry reports. Also covers
//! property stripping.

use mq_wire::*;

use super::harness::*;
use crate::*;

fn start() -> (Qm, ConnId, i32, i32) {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q)");
    qm.script("DEFINE QLOCAL(REPORTS)");
    let conn = qm.connect();
    let handles = (qm.open_all(conn, "Q"), qm.open_all(conn, "REPORTS"));
    (qm, conn, handles.0, handles.1)
}

fn md_with_report(report: ReportOptions) -> Mqmd {
    Mqmd { report, reply_to_q: QName::new("REPORTS").unwrap(), ..persistent() }
}

fn put(qm: &mut Qm, conn: ConnId, handle: i32, md: Mqmd, body: &str) {
    assert_eq!(reason(&qm.put_md(conn, handle, md, PutOptions::empty(), body).reply), Reason::NONE);
}

fn get_report(qm: &mut Qm, conn: ConnId, reports: i32) -> Result<(Feedback, String), Reason> {
    qm.get(conn, reports, GetOptions::empty()).map(|taken| (taken.md.feedback, text(&taken.body)))
}

#[test]
fn cod_report_commits_with_get() {
    let (mut qm, conn, handle, reports) = start();
    put(&mut qm, conn, handle, md_with_report(ReportOptions::COD_WITH_FULL_DATA), "x");
    let mut small = request(handle, GetOptions::empty(), 0);
    small.buffer_length = 0;
    assert_eq!(qm.get_with(conn, small).unwrap().result.reason, Reason::TRUNCATED_MSG_FAILED);
    qm.get(conn, handle, GetOptions::BROWSE_FIRST).unwrap();
    assert_eq!(
        get_report(&mut qm, conn, reports),
        Err(Reason::NO_MSG_AVAILABLE),
        "a truncated get or a browse is not a delivery"
    );
    let taken = qm.get(conn, handle, GetOptions::SYNCPOINT).unwrap();
    assert_eq!((text(&taken.body).as_str(), taken.result.taken), ("x", true));
    assert_eq!(get_report(&mut qm, conn, reports), Err(Reason::NO_MSG_AVAILABLE), "not yet");
    qm.backout(conn);
    assert_eq!(
        get_report(&mut qm, conn, reports),
        Err(Reason::NO_MSG_AVAILABLE),
        "a backout discards the report"
    );
    qm.get(conn, handle, GetOptions::SYNCPOINT).unwrap();
    qm.commit(conn);
    assert_eq!(get_report(&mut qm, conn, reports), Ok((Feedback::COD, "x".to_owned())));
    put(&mut qm, conn, handle, md_with_report(ReportOptions::COD_WITH_FULL_DATA), "y");
    let call = qm.send(conn, Verb::Get(Box::new(request(handle, GetOptions::empty(), 0))));
    let response = qm.take_response(call);
    assert!(matches!(response.reply, Reply::Got(_)) && response.after_durable.is_some(), "{response:?}");
    assert_eq!(get_report(&mut qm, conn, reports), Ok((Feedback::COD, "y".to_owned())));
    assert!(qm.restart().store().recovered().messages.is_empty());
}

#[test]
fn waiting_get_receives_cod_message() {
    let (mut qm, conn, handle, reports) = start();
    let waiting = request(handle, GetOptions::WAIT | GetOptions::NO_SYNCPOINT, -1);
    let call = qm.send(conn, Verb::Get(Box::new(waiting)));
    put(&mut qm, conn, handle, md_with_report(ReportOptions::COD), "x");
    assert_eq!(text(&qm.get_result(call).unwrap().body), "x");
    assert_eq!(get_report(&mut qm, conn, reports), Ok((Feedback::COD, String::new())));
}

#[test]
fn message_is_reserved_during_read() {
    let (mut qm, conn, handle, reports) = start();
    put(&mut qm, conn, handle, md_with_report(ReportOptions::COD), "x");
    qm.defer_reads = true;
    let lost = qm.connect();
    let lost_handle = qm.open_all(lost, "Q");
    let call = qm.send(lost, Verb::Get(Box::new(request(lost_handle, GetOptions::empty(), 0))));
    assert!(matches!(qm.take_response(call).reply, Reply::ReadFirst(_)));
    assert_eq!(qm.get(conn, handle, GetOptions::empty()).unwrap_err(), Reason::NO_MSG_AVAILABLE);
    qm.close_socket(lost);
    qm.defer_reads = false;
    qm.compact();
    for pending in std::mem::take(&mut qm.pending_reads) {
        qm.complete_read(pending);
    }
    let taken = qm.get(conn, handle, GetOptions::empty()).unwrap();
    assert_eq!(
        (text(&taken.body).as_str(), taken.result.backout_count),
        ("x", 0),
        "the message is restored without counting a backout"
    );
    assert_eq!(get_report(&mut qm, conn, reports), Ok((Feedback::COD, String::new())));
    assert_eq!(get_report(&mut qm, conn, reports), Err(Reason::NO_MSG_AVAILABLE), "once");
}

#[test]
fn commit_or_backout_during_read_restarts_get() {
    for commits in [true, false] {
        let (mut qm, conn, handle, reports) = start();
        qm.put_md(conn, handle, md_with_report(ReportOptions::COD), PutOptions::SYNCPOINT, "x");
        qm.defer_reads = true;
        let call = qm.send(conn, Verb::Get(Box::new(request(handle, GetOptions::SYNCPOINT, 0))));
        let Reply::ReadFirst(_) = qm.take_response(call).reply else { panic!("no read was requested") };
        qm.call(conn, if commits { Verb::Commit } else { Verb::Back });
        qm.defer_reads = false;
        qm.run_step(|qm, now, batch, out| qm.record_read(now, conn, call, None, batch, out));
        assert_eq!(qm.get_result(call).is_ok(), commits);
        qm.commit(conn);
        assert_eq!(get_report(&mut qm, conn, reports).is_ok(), commits);
        assert_eq!((qm.depth("Q"), qm.view("Q").uncommitted), (0, 0));
    }
}

#[test]
fn unreadable_uncommitted_message_stays_in_transaction() {
    let (mut qm, conn, handle, _) = start();
    qm.put_sync(conn, handle, "x");
    let id = qm.get(conn, handle, GetOptions::SYNCPOINT).unwrap().result.id;
    qm.run_step(|qm, now, batch, out| qm.handle_unreadable(now, conn, vec![id], batch, out));
    assert_eq!(qm.next(conn, handle), Err(Reason::NO_MSG_AVAILABLE));
    qm.commit(conn);
    assert_eq!(qm.drain(conn, handle), ["x"]);
}

#[test]
fn unreadable_message_stays_on_queue() {
    let (mut qm, conn, handle, reports) = start();
    put(&mut qm, conn, handle, md_with_report(ReportOptions::COD), "x");
    qm.defer_reads = true;
    let call = qm.send(conn, Verb::Get(Box::new(request(handle, GetOptions::empty(), 0))));
    qm.take_response(call);
    qm.run_step(|qm, now, batch, out| qm.record_read(now, conn, call, None, batch, out));
    assert_eq!(qm.get_result(call).unwrap_err(), Reason::OBJECT_DAMAGED);
    assert_eq!((qm.depth("Q"), qm.view("Q").uncommitted), (1, 0));
    assert_eq!(get_report(&mut qm, conn, reports), Err(Reason::NO_MSG_AVAILABLE));
    qm.run_step(|qm, now, batch, out| qm.record_read(now, conn, call, None, batch, out));
    assert!(qm.responses.is_empty(), "a read for a finished call is ignored");
}

#[test]
fn expiry_is_reported_once() {
    let (mut qm, conn, handle, reports) = start();
    let md = Mqmd { expiry: 10, ..md_with_report(ReportOptions::EXPIRATION_WITH_FULL_DATA) };
    put(&mut qm, conn, handle, md.clone(), "x");
    put(&mut qm, conn, handle, Mqmd { expiry: 10, ..persistent() }, "no report");
    qm.defer_reads = true;
    qm.advance(2_000);
    assert_eq!((qm.depth("Q"), qm.pending_reads.len()), (0, 1));
    assert_eq!(qm.view("Q").expired, 1, "the message with a report is not deleted until it is read");
    qm.advance(10_000);
    assert_eq!(qm.pending_reads.len(), 1, "the read is requested only once");
    // If the process exits before the record is read, the read is requested again after the restart.
    let mut qm = qm.restart();
    qm.advance(1_000);
    let conn = qm.connect();
    let reports_again = qm.open_all(conn, "REPORTS");
    assert_eq!(get_report(&mut qm, conn, reports_again), Ok((Feedback::EXPIRATION, "x".to_owned())));
    assert_eq!(get_report(&mut qm, conn, reports_again), Err(Reason::NO_MSG_AVAILABLE));
    assert_eq!(qm.view("Q").expired, 2);
    assert!(qm.restart().store().recovered().messages.is_empty());
    let _ = reports;
}

#[test]
fn get_or_browse_triggers_expiry_report() {
    for options in [GetOptions::empty(), GetOptions::BROWSE_FIRST] {
        let (mut qm, conn, handle, reports) = start();
        let md = Mqmd { expiry: 10, ..md_with_report(ReportOptions::EXPIRATION) };
        put(&mut qm, conn, handle, md, "x");
        qm.now.wall_ms += 2_000;
        assert_eq!(qm.get(conn, handle, options).unwrap_err(), Reason::NO_MSG_AVAILABLE);
        assert_eq!(get_report(&mut qm, conn, reports), Ok((Feedback::EXPIRATION, String::new())));
    }
}

/// Delivery of properties depends on the get options and on PROPCTL of the object that was opened, here an
/// alias.
#[test]
fn propctl_and_options_control_property_stripping() {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q)");
    let conn = qm.connect();
    let output = qm.open(conn, "Q", OpenOptions::OUTPUT);
    for compatible in [true, false] {
        let put = PutRequest {
            handle: output,
            md: persistent(),
            pmo: Mqpmo::default(),
            body: bytes::Bytes::from_static(b"<usr/>data"),
            passed: None,
            properties: crate::Properties { length: 6, compatible },
        };
        assert_eq!(reason(&qm.call(conn, Verb::Put(Box::new(put))).reply), Reason::NONE);
    }
    qm.put(conn, output, "none");
    let as_queue = GetOptions::empty();
    let both = ["<usr/>data", "<usr/>data"];
    for (control, options, expected) in [
        ("COMPAT", as_queue, ["<usr/>data", "data"]),
        ("NONE", as_queue, ["data", "data"]),
        ("ALL", as_queue, both),
        ("FORCE", as_queue, both),
        ("V6COMPAT", as_queue, both),
        ("NONE", GetOptions::PROPERTIES_FORCE_MQRFH2, both),
        ("ALL", GetOptions::NO_PROPERTIES, ["data", "data"]),
        ("ALL", GetOptions::PROPERTIES_COMPATIBILITY, ["<usr/>data", "data"]),
    ] {
        qm.script(&format!("DEFINE QALIAS(A) TARGET(Q) PROPCTL({control}) REPLACE"));
        let alias = qm.open(conn, "A", OpenOptions::BROWSE);
        for expected in expected.into_iter().chain(["none"]) {
            let taken = qm.get(conn, alias, GetOptions::BROWSE_NEXT | options).unwrap();
            assert_eq!(text(&taken.body), expected, "{control} {options:?}");
            assert_eq!(taken.result.body_length as usize, expected.len());
            assert_eq!(taken.result.reason, Reason::NONE);
        }
        qm.close(conn, alias, CloseOptions::empty());
    }
    let input = qm.open_all(conn, "Q");
    let mut exact = request(input, GetOptions::NO_PROPERTIES, 0);
    exact.buffer_length = 4;
    assert_eq!(
        text(&qm.get_with(conn, exact).unwrap().body),
        "data",
        "stripped properties need no buffer space"
    );
    let in_handle = request(input, GetOptions::PROPERTIES_IN_HANDLE, 0);
    assert_eq!(qm.get_with(conn, in_handle).unwrap_err().0, 2460);
}

/// Segments requested by id are removed only after the id in the record is verified, because the hash can
/// collide.
#[test]
fn segment_ids_are_verified_before_removal() {
    let (mut qm, conn, handle, _) = start();
    for (group, body) in [(1, "first"), (2, "other")] {
        for (offset, flag) in [(0, MessageFlags::SEGMENT), (5, MessageFlags::LAST_SEGMENT)] {
            let (msg_id, group_id) = (MsgId(id(9)), GroupId(id(group)));
            let md = Mqmd { version: 2, msg_id, group_id, offset, msg_flags: flag, ..persistent() };
            put(&mut qm, conn, handle, md, body);
        }
    }
    qm.defer_reads = true;
    let mut get_request = request(handle, GetOptions::COMPLETE_MSG, 0);
    get_request.msg_id = MsgId(id(9));
    let call = qm.send(conn, Verb::Get(Box::new(get_request)));
    assert!(matches!(qm.take_response(call).reply, Reply::ReadFirst(_)));
    // Simulate a different id with the same hash.
    let md = Mqmd { version: 2, msg_id: MsgId(id(8)), ..persistent() };
    let record = (message::envelope::encode_envelope(&md), bytes::Bytes::from_static(b"firstfirst"));
    qm.run_step(|qm, now, batch, out| qm.record_read(now, conn, call, Some(record), batch, out));
    let Reply::ReadFirst(next_read) = qm.take_response(call).reply else {
        panic!("the get did not continue with the next candidate")
    };
    qm.defer_reads = false;
    qm.complete_read(PendingRead::Get(conn, call, next_read));
    assert_eq!(text(&qm.get_result(call).unwrap().body), "otherother");
    assert_eq!(qm.depth("Q"), 2);
    let rest = qm.get(conn, handle, GetOptions::COMPLETE_MSG).unwrap();
    assert_eq!((text(&rest.body).as_str(), rest.result.backout_count), ("firstfirst", 0));
}
