//! Tests of the gateway's direct queue access: locks, single-unit transfers, puts in a unit and arrival
//! notifications.

use bytes::Bytes;
use mq_wire::*;
use mqsc::Pattern;
use store::{Commit, Id, UnitId};

use super::harness::*;
use crate::*;

const LOCK_OWNER: LockOwner = LockOwner(1);

fn gateway_queue() -> QName {
    QName::new("GATE1").unwrap()
}

fn start(messages: usize) -> Qm {
    let mut qm = Qm::new();
    let conn = qm.connect();
    for number in 0..messages {
        qm.put1(conn, "GATE1", &format!("Q%DEV{number}"), PutOptions::empty(), Mqmd::default()).unwrap();
    }
    qm
}

fn lock(qm: &mut Qm, messages_max: usize, bytes_max: usize) -> Vec<Id> {
    let locked = qm.run_step(|qm, now, _, _| {
        qm.lock_next(now, &gateway_queue(), LOCK_OWNER, messages_max, bytes_max).unwrap()
    });
    locked.iter().map(|locked| locked.id).collect()
}

fn putter(rights: Rights) -> PutIdentity {
    PutIdentity {
        user: Chars::truncated("device"),
        appl_name: Chars::truncated("DEV1"),
        appl_type: ApplType::USER,
        rights,
        context: PutContext::Default,
    }
}

fn unit_put(queue: &str, q_mgr: &str, body: &str) -> TransactionalPut {
    TransactionalPut {
        queue: QName(Chars::truncated(queue)),
        q_mgr: QMgrName(Chars::truncated(q_mgr)),
        md: persistent(),
        body: Bytes::copy_from_slice(body.as_bytes()),
    }
}

#[test]
fn locks_are_ordered_and_bounded() {
    let mut qm = start(5);
    let first = lock(&mut qm, 2, usize::MAX);
    assert_eq!(first.len(), 2);
    // Each message has a 428-byte header and 4 bytes of data.
    assert_eq!(lock(&mut qm, 10, 2 * 432 + 1).len(), 2);
    assert_eq!(lock(&mut qm, 10, 1).len(), 1, "at least one message is locked, regardless of the byte limit");
    assert!(lock(&mut qm, 10, usize::MAX).is_empty());
    assert_eq!((qm.depth("GATE1"), qm.view("GATE1").uncommitted), (0, 5));
    qm.run_step(|qm, now, batch, out| qm.unlock(now, LOCK_OWNER, &first, batch, out));
    qm.run_step(|qm, now, batch, out| qm.unlock(now, LockOwner(2), &first, batch, out));
    assert_eq!(lock(&mut qm, 10, usize::MAX), first, "unlocked messages keep their positions");
    qm.run_step(|qm, now, batch, out| qm.unlock_all(now, LOCK_OWNER, batch, out));
    assert_eq!((qm.depth("GATE1"), qm.view("GATE1").uncommitted), (5, 0));
}

/// A transfer rechecks its locks, then writes the new records and deletes the old ones in one unit. See
/// exactly-once.md#sources.
#[test]
fn transfer_commits_atomically() {
    let mut qm = start(3);
    let mut ids = lock(&mut qm, 2, usize::MAX);
    ids.push(Id::new(1, 999));
    let taken = qm.run_step(|qm, now, batch, out| {
        let unit = batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let taken = qm.take_locked(LOCK_OWNER, &ids, &mut commit);
        let again = qm.take_locked(LOCK_OWNER, &ids, &mut commit);
        assert_eq!(again, [false, false, false], "a lock is taken once");
        batch.commit(commit);
        qm.on_commit(now, unit, batch, out);
        taken
    });
    assert_eq!(taken, [true, true, false]);
    assert_eq!((qm.depth("GATE1"), qm.view("GATE1").uncommitted), (1, 0));
    assert_eq!(qm.restart().depth("GATE1"), 1);
}

#[test]
fn aborted_transaction_keeps_locks() {
    let mut qm = start(2);
    let ids = lock(&mut qm, 2, usize::MAX);
    qm.run_step(|qm, now, batch, _| {
        let unit = batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        qm.take_locked(LOCK_OWNER, &ids, &mut commit);
        let put = unit_put("DEV.QUEUE.1", "", "x");
        qm.put_in_unit(now, &putter(Rights::Admin), put, &mut commit, batch).unwrap();
        qm.unit_dropped(unit, batch);
    });
    assert_eq!((qm.depth("DEV.QUEUE.1"), qm.view("DEV.QUEUE.1").uncommitted), (0, 0));
    qm.run_step(|qm, now, batch, out| qm.unlock(now, LOCK_OWNER, &ids, batch, out));
    assert_eq!(qm.depth("GATE1"), 2);
    let qm = qm.restart();
    assert_eq!((qm.depth("GATE1"), qm.depth("DEV.QUEUE.1")), (2, 0));
}

#[test]
fn non_transactional_delete_is_immediate() {
    let mut qm = start(1);
    let ids = lock(&mut qm, 1, usize::MAX);
    qm.run_step(|qm, _, batch, _| {
        let mut commit = Commit::default();
        qm.take_locked(LOCK_OWNER, &ids, &mut commit);
        batch.commit(commit);
    });
    let conn = qm.connect();
    let handle = qm.open_all(conn, "GATE1");
    let call = qm.send(conn, Verb::Get(Box::new(request(handle, GetOptions::empty(), 0))));
    assert!(
        qm.take_response(call).after_durable.is_some(),
        "a get that finds no message waits for the deletion"
    );
    assert_eq!(qm.restart().depth("GATE1"), 0);
}

#[test]
fn transactional_put_is_visible_after_commit() {
    let mut qm = Qm::new();
    let conn = qm.connect();
    let handle = qm.open_all(conn, "DEV.QUEUE.1");
    let call = qm.send(conn, Verb::Get(Box::new(request(handle, GetOptions::WAIT, -1))));
    let put_in_new_unit = |qm: &mut Qm, put: TransactionalPut| -> (UnitId, Commit, PutOutcome) {
        qm.run_step(|qm, now, batch, _| {
            let unit = batch.new_unit();
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            let outcome = qm.put_in_unit(now, &putter(Rights::Device), put, &mut commit, batch).unwrap();
            (unit, commit, outcome)
        })
    };
    let (unit, commit, outcome) = put_in_new_unit(&mut qm, unit_put("DEV.QUEUE.1", "", "from a device"));
    assert_eq!(
        (outcome.queue.to_string().as_str(), outcome.q_mgr.to_string().as_str()),
        ("DEV.QUEUE.1", "QM1")
    );
    assert!(qm.responses.is_empty());
    qm.run_step(|qm, now, batch, out| {
        batch.commit(commit);
        qm.on_commit(now, unit, batch, out);
    });
    let taken = qm.get_result(call).unwrap();
    assert_eq!(text(&taken.body), "from a device");
    assert_eq!(
        (taken.md.user_identifier.text(), taken.md.put_appl_name.text()),
        ("device".to_owned(), "DEV1".to_owned())
    );
    assert_eq!(taken.md.msg_id, outcome.md.msg_id);
}

#[test]
fn device_cannot_put_to_restricted_queues() {
    let mut qm = Qm::new();
    qm.script("DEFINE QALIAS(RAW) TARGET(GATE1)");
    qm.script("DEFINE QALIAS(COMMANDS) TARGET(SYSTEM.ADMIN.COMMAND.QUEUE)");
    qm.run_step(|qm, now, batch, _| {
        let mut commit = Commit { unit: Some(batch.new_unit()), ..Commit::default() };
        let mut check = |queue, q_mgr, expected| {
            let outcome =
                qm.put_in_unit(now, &putter(Rights::Device), unit_put(queue, q_mgr, "x"), &mut commit, batch);
            assert_eq!(outcome.map(|_| ()).err(), expected, "{queue} {q_mgr}");
        };
        check("SYSTEM.ADMIN.COMMAND.QUEUE", "", Some(Reason::NOT_AUTHORIZED));
        check("GATE1", "", Some(Reason::NOT_AUTHORIZED));
        check("ANY", "GATE1", None);
        check("RAW", "", Some(Reason::NOT_AUTHORIZED));
        check("COMMANDS", "", Some(Reason::NOT_AUTHORIZED));
        check("SYSTEM.ADMIN.COMMAND.QUEUE", "GATE1", Some(Reason::NOT_AUTHORIZED));
        check("NOT.THERE", "", Some(Reason::UNKNOWN_OBJECT_NAME));
        check("SYSTEM.DEFAULT.MODEL.QUEUE", "", Some(Reason::NOT_AUTHORIZED));
        check("DEV.QUEUE.1", "QM1", None);
    });
}

/// A dead letter keeps its originator's context, and can be as long as a maximum-size message plus its
/// headers.
#[test]
fn dead_letter_keeps_context_and_may_exceed_maxmsgl() {
    let mut qm = Qm::new();
    let queue = qm.qm.dead_letter_queue().unwrap();
    assert_eq!(queue.to_string(), "DEV.DEAD.LETTER.QUEUE");
    qm.run_step(|qm, now, batch, out| {
        let unit = batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let preserving_putter = PutIdentity { context: PutContext::SetAll, ..putter(Rights::Admin) };
        let md = Mqmd { user_identifier: Chars::truncated("originator"), ..persistent() };
        let body = Bytes::from(vec![0; 4_194_304 + 428 + 172]);
        let put = TransactionalPut { queue, q_mgr: QMgrName::BLANK, md, body };
        let outcome = qm.put_in_unit(now, &preserving_putter, put, &mut commit, batch).unwrap();
        assert_eq!(outcome.md.user_identifier.text(), "originator");
        batch.commit(commit);
        qm.on_commit(now, unit, batch, out);
    });
    assert_eq!(qm.depth("DEV.DEAD.LETTER.QUEUE"), 1);
    qm.script("ALTER QMGR DEADQ(NOT.THERE)");
    assert_eq!(qm.qm.dead_letter_queue(), None);
}

#[test]
fn watched_queue_notifies_on_arrival() {
    let mut qm = start(1);
    assert!(qm.arrived.is_empty());
    assert!(qm.run_step(|qm, _, _, _| qm.watch(&gateway_queue())));
    assert!(!qm.run_step(|qm, _, _, _| qm.watch(&QName::new("NOT.THERE").unwrap())));
    let conn = qm.connect();
    assert_eq!(std::mem::take(&mut qm.arrived), ["GATE1"], "existing messages cause a notification");
    qm.put1(conn, "GATE1", "Q%D", PutOptions::empty(), Mqmd::default()).unwrap();
    assert_eq!(std::mem::take(&mut qm.arrived), ["GATE1"]);
    qm.put1(conn, "GATE1", "Q%D", PutOptions::SYNCPOINT, Mqmd::default()).unwrap();
    assert!(qm.arrived.is_empty());
    qm.put1(conn, "GATE1", "Q%D", PutOptions::SYNCPOINT, Mqmd::default()).unwrap();
    qm.commit(conn);
    assert_eq!(std::mem::take(&mut qm.arrived), ["GATE1"], "one notification for both messages");
    let ids = lock(&mut qm, 1, usize::MAX);
    qm.run_step(|qm, now, batch, out| qm.unlock(now, LOCK_OWNER, &ids, batch, out));
    assert_eq!(std::mem::take(&mut qm.arrived), ["GATE1"]);
}

/// A watch is by name, so it also covers a queue that is defined later, or deleted and redefined.
#[test]
fn watch_applies_to_redefined_queue() {
    let mut qm = Qm::new();
    let conn = qm.connect();
    let later = QName::new("LATER").unwrap();
    assert!(!qm.run_step(|qm, _, _, _| qm.watch(&later)), "there is no such queue yet");
    for _ in 0..2 {
        qm.script("DEFINE QLOCAL(LATER)");
        qm.put1(conn, "", "LATER", PutOptions::empty(), Mqmd::default()).unwrap();
        assert_eq!(std::mem::take(&mut qm.arrived), ["LATER"]);
        qm.script("DELETE QLOCAL(LATER) PURGE");
    }
    qm.run_step(|qm, _, _, _| qm.unwatch(&later));
    qm.script("DEFINE QLOCAL(LATER)");
    qm.put1(conn, "", "LATER", PutOptions::empty(), Mqmd::default()).unwrap();
    assert!(qm.arrived.is_empty());
}

fn drain(qm: &mut Qm, messages_max: usize, bytes_max: usize) -> Vec<Id> {
    let names = [Pattern::Generic(QName::new("DEV").unwrap().into())];
    let locked = qm.run_step(|qm, now, _, _| {
        qm.drain(gateway_queue(), &names);
        qm.lock_next_of_drained(now, LOCK_OWNER, messages_max, bytes_max).unwrap()
    });
    locked.iter().map(|locked| locked.id).collect()
}

#[test]
fn drains_all_xmitqs_matching_pattern() {
    let mut qm = start(2);
    let conn = qm.connect();
    qm.script(
        "DEFINE QLOCAL(DEV1) USAGE(XMITQ)\nDEFINE QLOCAL(DEVNULL)\nDEFINE QLOCAL(OTHER) USAGE(XMITQ)\n",
    );
    for queue in ["DEV1", "DEV1", "DEVNULL", "OTHER"] {
        qm.put1(conn, "", queue, PutOptions::empty(), persistent()).unwrap();
    }
    assert_eq!(drain(&mut qm, 100, usize::MAX).len(), 4, "only GATE1 and DEV1 are drained");
    assert!(drain(&mut qm, 100, usize::MAX).is_empty());
    qm.run_step(|qm, now, batch, out| qm.unlock_all(now, LOCK_OWNER, batch, out));
    // A queue that is defined later is also drained.
    qm.script("DEFINE QLOCAL(DEV2) USAGE(XMITQ)");
    qm.arrived.clear();
    for _ in 0..3 {
        qm.put1(conn, "", "DEV2", PutOptions::empty(), persistent()).unwrap();
    }
    assert_eq!(std::mem::take(&mut qm.arrived), ["DEV2"; 3], "the caller is notified");
    let turns: Vec<Vec<Id>> =
        std::iter::from_fn(|| Some(drain(&mut qm, 1, usize::MAX)).filter(|ids| !ids.is_empty())).collect();
    assert_eq!(turns.len(), 2 + 2 + 3);
    qm.run_step(|qm, now, batch, out| qm.unlock_all(now, LOCK_OWNER, batch, out));
    let all: Vec<Id> =
        std::iter::from_fn(|| Some(drain(&mut qm, 100, 1)).filter(|ids| !ids.is_empty())).flatten().collect();
    assert_eq!(all.len(), 7, "at least one message is locked, regardless of the byte limit");
    for queue in ["GATE1", "DEV1", "DEV2"] {
        assert_eq!(qm.depth(queue), 0, "{queue}");
    }
    let mut sorted = all.clone();
    sorted.sort_unstable();
    assert_eq!(turns.concat().len(), all.len());
    for ids in [turns.concat(), all] {
        // Messages from the same queue stay in order.
        for queue in [0..2, 2..4, 4..7] {
            let positions: Vec<usize> =
                sorted[queue].iter().map(|id| ids.iter().position(|other| other == id).unwrap()).collect();
            assert!(positions.is_sorted(), "{positions:?}");
        }
    }
}

#[test]
fn draining_resumes_when_gets_are_enabled() {
    let mut qm = start(0);
    let conn = qm.connect();
    qm.script("DEFINE QLOCAL(DEV1) USAGE(XMITQ) GET(DISABLED)");
    assert!(drain(&mut qm, 100, usize::MAX).is_empty());
    qm.put1(conn, "", "DEV1", PutOptions::empty(), persistent()).unwrap();
    assert!(drain(&mut qm, 100, usize::MAX).is_empty());
    qm.arrived.clear();
    qm.script("ALTER QLOCAL(DEV1) GET(ENABLED)");
    assert_eq!(std::mem::take(&mut qm.arrived), ["DEV1"]);
    assert_eq!(drain(&mut qm, 100, usize::MAX).len(), 1);
    qm.script("ALTER QLOCAL(GATE1) GET(DISABLED)");
    let refused = qm.run_step(|qm, now, _, _| qm.lock_next_of_drained(now, LOCK_OWNER, 1, 1).map(drop));
    assert_eq!(refused, Err(Reason::GET_INHIBITED));
    qm.run_step(|qm, now, batch, out| qm.unlock_all(now, LOCK_OWNER, batch, out));
    qm.script("ALTER QLOCAL(GATE1) GET(ENABLED)\nDELETE QLOCAL(DEV1) PURGE");
    assert!(drain(&mut qm, 100, usize::MAX).is_empty(), "it was deleted");
}

/// A message that MQPUT would reject is still dead-lettered, as an MCA would do.
#[test]
fn dead_letter_accepts_invalid_descriptor() {
    let invalid = [
        (Mqmd { msg_type: MsgType::REQUEST, ..persistent() }, Reason::MISSING_REPLY_TO_Q),
        (Mqmd { report: ReportOptions::COA, ..persistent() }, Reason::MISSING_REPLY_TO_Q),
        (Mqmd { msg_type: MsgType(0), ..persistent() }, Reason::MSG_TYPE_ERROR),
        (Mqmd { msg_type: MsgType(-1), ..persistent() }, Reason::MSG_TYPE_ERROR),
        (Mqmd { feedback: Feedback(-1), ..persistent() }, Reason::FEEDBACK_ERROR),
        (Mqmd { expiry: 0, ..persistent() }, Reason::EXPIRY_ERROR),
        (Mqmd { expiry: -9, ..persistent() }, Reason::EXPIRY_ERROR),
        (Mqmd { priority: -9, ..persistent() }, Reason::PRIORITY_ERROR),
        (Mqmd { persistence: Persistence(9), ..persistent() }, Reason::PERSISTENCE_ERROR),
    ];
    for (md, refusal) in invalid {
        let mut qm = Qm::new();
        let queue = qm.qm.dead_letter_queue().unwrap();
        let put = TransactionalPut {
            queue,
            q_mgr: QMgrName::BLANK,
            md: md.clone(),
            body: Bytes::from_static(b"x"),
        };
        qm.run_step(|qm, now, batch, out| {
            let unit = batch.new_unit();
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            let outcome = qm.put_in_unit(now, &putter(Rights::Admin), put.clone(), &mut commit, batch);
            assert_eq!(outcome.unwrap_err(), refusal, "as an application: {md:?}");
            let preserving_putter = PutIdentity { context: PutContext::SetAll, ..putter(Rights::Admin) };
            qm.put_in_unit(now, &preserving_putter, put, &mut commit, batch).unwrap();
            batch.commit(commit);
            qm.on_commit(now, unit, batch, out);
        });
        qm.advance(1_000);
        let conn = qm.connect();
        let handle = qm.open_all(conn, "DEV.DEAD.LETTER.QUEUE");
        let taken = qm.get(conn, handle, GetOptions::empty()).unwrap();
        assert_eq!((taken.md.msg_type, taken.md.feedback), (md.msg_type, md.feedback));
    }
}

#[test]
fn locking_skips_expired_messages() {
    let mut qm = Qm::new();
    let conn = qm.connect();
    for expiry in [10, -1] {
        let md = Mqmd { expiry, ..Mqmd::default() };
        qm.put1(conn, "GATE1", "Q%D", PutOptions::empty(), md).unwrap();
    }
    qm.now.wall_ms += 1_000;
    assert_eq!(lock(&mut qm, 10, usize::MAX).len(), 1);
    qm.compact();
    qm.compact();
    qm.advance(0);
    assert_eq!(
        qm.store().recovered().messages.len(),
        1,
        "the expired message is deleted at the next timeout"
    );
}
