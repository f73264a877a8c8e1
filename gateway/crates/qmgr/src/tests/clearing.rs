//! Tests of CLEAR QLOCAL and DELETE PURGE with many messages. The messages disappear immediately and are
//! deleted in steps, even across restarts.

use mq_wire::*;
use mqsc::Refusal;

use super::harness::*;
use crate::*;

/// The default number of messages that one step deletes.
const STEP_MESSAGES_MAX: usize = 1_000;

const MANY: usize = 2 * STEP_MESSAGES_MAX + 500;
/// The number of steps needed to delete `MANY` messages.
const STEPS: usize = 3;

fn name(queue: &str) -> QName {
    QName::new(queue).unwrap()
}

fn clear(qm: &mut Qm, queue: &str) -> Result<(), Refusal> {
    let name = name(queue);
    qm.run_step(|qm, now, batch, out| qm.clear(now, &name, batch, out))
}

/// Creates a queue manager whose `queue` holds `messages` persistent messages of two priorities.
fn setup_filled(queue: &str, messages: usize) -> Qm {
    let mut qm = Qm::new();
    qm.script(&format!("DEFINE QLOCAL({queue}) MAXDEPTH(100000)"));
    fill(&mut qm, queue, messages);
    qm
}

fn fill(qm: &mut Qm, queue: &str, messages: usize) {
    let conn = qm.connect();
    for number in 0..messages {
        let md = Mqmd { priority: (number % 2) as i32, ..persistent() };
        qm.put1(conn, "", queue, PutOptions::empty(), md).unwrap();
    }
    qm.call(conn, Verb::Disconnect);
}

fn stored_messages(qm: &Qm) -> usize {
    qm.store().recovered().messages.len()
}

/// Returns the number of clearing records in the store.
fn clearing_records(qm: &Qm) -> usize {
    qm.store().recovered().keyed.iter().filter(|(key, _)| key.starts_with(b"qc")).count()
}

/// Checks that a step is due, and runs it.
fn step(qm: &mut Qm) {
    assert!(qm.qm.poll_timeout().is_some_and(|at| at <= qm.now.instant), "the next step is due immediately");
    qm.run_step(QueueManager::handle_timeout);
}

#[test]
fn small_queue_is_cleared_in_one_step() {
    let mut qm = setup_filled("Q", STEP_MESSAGES_MAX);
    clear(&mut qm, "Q").unwrap();
    assert_eq!((qm.depth("Q"), stored_messages(&qm), clearing_records(&qm), qm.qm.clearing()), (0, 0, 0, 0));
    let call = {
        let conn = qm.connect();
        let handle = qm.open_all(conn, "Q");
        qm.send(conn, Verb::Get(Box::new(request(handle, GetOptions::empty(), 0))))
    };
    let response = qm.take_response(call);
    assert_eq!(reason(&response.reply), Reason::NO_MSG_AVAILABLE);
    assert!(response.after_durable.is_some(), "the reply waits until the CLEAR is durable");
}

#[test]
fn large_queue_is_cleared_in_steps() {
    let mut qm = setup_filled("Q", MANY);
    clear(&mut qm, "Q").unwrap();
    assert_eq!((qm.depth("Q"), qm.view("Q").uncommitted, qm.view("Q").expired), (0, 0, 0));
    let conn = qm.connect();
    let handle = qm.open_all(conn, "Q");
    qm.put(conn, handle, "new");
    let mut remaining = MANY;
    for _ in 0..STEPS {
        assert_eq!(
            (qm.qm.clearing(), stored_messages(&qm), clearing_records(&qm)),
            (remaining as u64, remaining + 1, 1)
        );
        qm.compact();
        step(&mut qm);
        remaining = remaining.saturating_sub(STEP_MESSAGES_MAX);
    }
    assert_eq!(
        (qm.qm.clearing(), stored_messages(&qm), clearing_records(&qm)),
        (0, 1, 0),
        "the last step removes the clearing record"
    );
    assert_eq!(qm.drain(conn, handle), ["new"]);
}

/// Restarts after each possible number of steps, including directly after the command.
#[test]
fn clearing_resumes_after_restart() {
    for steps in 0..=STEPS {
        let mut qm = setup_filled("Q", MANY);
        clear(&mut qm, "Q").unwrap();
        fill(&mut qm, "Q", 2);
        for done in 0..=STEPS {
            if done >= steps {
                // From this step on, restart before every step.
                qm = qm.restart();
                assert_eq!(qm.depth("Q"), 2, "{steps}, {done}");
            }
            if done < STEPS {
                step(&mut qm);
            }
        }
        assert_eq!(
            (stored_messages(&qm), clearing_records(&qm), qm.qm.clearing(), qm.qm.orphans()),
            (2, 0, 0, 0)
        );
    }
}

#[test]
fn deleted_queue_disappears_immediately() {
    for steps in 0..=STEPS {
        let mut qm = setup_filled("Q", MANY);
        qm.script("DELETE QLOCAL(Q) PURGE");
        assert!(qm.qm.directory.number(name("Q")).is_none());
        // A new queue with the same name is not affected.
        qm.script("DEFINE QLOCAL(Q) MAXDEPTH(100000)");
        fill(&mut qm, "Q", 2);
        for done in 0..=STEPS {
            if done >= steps {
                qm = qm.restart();
                assert_eq!(qm.depth("Q"), 2, "{steps}, {done}");
            }
            qm.compact();
            if done < STEPS {
                step(&mut qm);
            }
        }
        assert_eq!(
            (stored_messages(&qm), clearing_records(&qm), qm.qm.clearing(), qm.qm.orphans()),
            (2, 0, 0, 0)
        );
    }
}

/// Alters the queue, clears it again and deletes it while an earlier clear is in progress.
#[test]
fn overlapping_clears_delete_all_messages() {
    let mut qm = setup_filled("Q", MANY);
    clear(&mut qm, "Q").unwrap();
    qm.script("ALTER QLOCAL(Q) MSGDLVSQ(FIFO)");
    step(&mut qm);
    fill(&mut qm, "Q", MANY);
    clear(&mut qm, "Q").unwrap();
    qm.compact();
    fill(&mut qm, "Q", 3);
    clear(&mut qm, "Q").unwrap();
    let mut qm = qm.restart();
    assert_eq!(qm.depth("Q"), 0);
    assert_eq!(qm.qm.clearing() as usize, 2 * MANY - STEP_MESSAGES_MAX);
    fill(&mut qm, "Q", MANY);
    qm.script("DELETE QLOCAL(Q) PURGE");
    assert_eq!(qm.qm.clearing() as usize, 3 * MANY - STEP_MESSAGES_MAX);
    step(&mut qm);
    let mut qm = qm.restart();
    qm.compact();
    qm.advance(0);
    assert_eq!((stored_messages(&qm), clearing_records(&qm), qm.qm.orphans()), (0, 0, 0));
    qm.script("DEFINE QLOCAL(Q)");
    assert_eq!(qm.depth("Q"), 0);
}

#[test]
fn closed_dynamic_queues_are_purged_in_steps() {
    let mut qm = Qm::new();
    qm.script("ALTER QMODEL(SYSTEM.DEFAULT.MODEL.QUEUE) MAXDEPTH(100000)");
    qm.script("DEFINE QMODEL(PERM) DEFTYPE(PERMDYN) MAXDEPTH(100000)");
    let conn = qm.connect();
    let dynamic = |model| Mqod { dynamic_q_name: ObjectName(Chars::truncated("D.*")), ..od("", model) };
    let temporary = qm.open_od(conn, dynamic("SYSTEM.DEFAULT.MODEL.QUEUE"), IO).unwrap().handle;
    let permanent = qm.open_od(conn, dynamic("PERM"), IO).unwrap().handle;
    for handle in [temporary, permanent] {
        for _ in 0..MANY {
            qm.put_md(conn, handle, Mqmd::default(), PutOptions::empty(), "x");
        }
    }
    assert_eq!(qm.close(conn, temporary, CloseOptions::empty()), Reason::NONE);
    assert_eq!(
        (clearing_records(&qm), qm.qm.clearing() as usize),
        (0, MANY),
        "a temporary queue needs no clearing record"
    );
    assert_eq!(qm.close(conn, permanent, CloseOptions::DELETE_PURGE), Reason::NONE);
    assert_eq!((clearing_records(&qm), qm.qm.clearing() as usize), (1, 2 * MANY));
    for _ in 0..2 * STEPS {
        step(&mut qm);
    }
    assert_eq!((clearing_records(&qm), stored_messages(&qm)), (0, 0));
    // A restart removes the non-persistent messages and their clearing record.
    let handle = qm.open_od(conn, dynamic("PERM"), IO).unwrap().handle;
    for _ in 0..MANY {
        qm.put_md(conn, handle, Mqmd::default(), PutOptions::empty(), "x");
    }
    qm.close(conn, handle, CloseOptions::DELETE_PURGE);
    let qm = qm.restart();
    assert_eq!((clearing_records(&qm), stored_messages(&qm), qm.qm.clearing()), (0, 0, 0));
}

#[test]
fn clear_requires_unused_local_queue() {
    let mut qm = setup_filled("Q", 3);
    qm.script("DEFINE QALIAS(A) TARGET(Q)");
    assert!(matches!(clear(&mut qm, "A"), Err(Refusal::NotFound { .. })));
    assert!(matches!(clear(&mut qm, "NOT.THERE"), Err(Refusal::NotFound { .. })));
    let conn = qm.connect();
    let handle = qm.open_all(conn, "A");
    assert!(matches!(clear(&mut qm, "Q"), Err(Refusal::InUse { .. })), "open through an alias");
    qm.get(conn, handle, GetOptions::SYNCPOINT).unwrap();
    qm.put_sync(conn, handle, "x");
    qm.close(conn, handle, CloseOptions::empty());
    assert!(matches!(clear(&mut qm, "Q"), Err(Refusal::InUse { .. })), "uncommitted");
    qm.commit(conn);
    assert_eq!(qm.depth("Q"), 3);
    clear(&mut qm, "Q").unwrap();
    clear(&mut qm, "Q").expect("an empty queue can be cleared");
    assert_eq!(qm.restart().depth("Q"), 0);
}

/// Clearing an empty queue writes nothing, so no reply may wait for a write.
#[test]
fn clearing_empty_queue_does_not_block_replies() {
    let mut qm = setup_filled("Q", 0);
    clear(&mut qm, "Q").unwrap();
    let conn = qm.connect();
    let handle = qm.open_all(conn, "Q");
    assert_eq!(qm.next(conn, handle), Err(Reason::NO_MSG_AVAILABLE));
}

#[test]
fn clearing_record_round_trips() {
    use crate::queue::clearing::{decode, encode};
    let id = store::Id::new(7, 9);
    let record = encode(id);
    assert_eq!(decode(b"qc", &record), Ok(id));
    assert_eq!(decode(b"qc", &[&record[..], b"later"].concat()), Ok(id), "later versions may append");
    for length in 0..record.len() {
        assert!(decode(b"qc", &record[..length]).is_err());
    }
    assert!(matches!(decode(b"qc", &[2]), Err(RecordError::Version { version: 2, .. })));
}
