//! Tests that reading records for reports keeps memory use bounded.

use std::time::Duration;

use mq_wire::{FormatName, MessageFlags, Persistence, ReportOptions};
use qmgr::Reply;

use super::*;
use crate::core::MqCommand;
use crate::core::bodies::MessageRecords;
use crate::core::handle::CoreHandle;
use crate::core::lanes::Lanes;
use crate::core::storage::read_first::ReadRecord;

const BODY_BYTES: usize = 400 * 1024;
/// The body memory budget that [`context`] sets.
const BUDGET_BYTES: usize = 1 << 20;

impl Harness {
    fn put_long(&mut self, md: Mqmd, options: PutOptions, body: Bytes) {
        let od = Mqod { object_name: ObjectName(Chars::truncated("DEV.QUEUE.1")), ..Mqod::default() };
        let pmo = Mqpmo { options, ..Mqpmo::default() };
        let (passed, properties) = Default::default();
        let put = qmgr::Put1Request { od, md, pmo, body, passed, properties };
        let reply = self.call(Verb::Put1(Box::new(put)));
        assert!(matches!(&reply, Reply::Put(done) if done.cc == CompCode::OK), "{reply:?}");
    }

    fn open(&mut self, queue: &str) -> i32 {
        let od = Mqod { object_name: ObjectName(Chars::truncated(queue)), ..Mqod::default() };
        let options = OpenOptions::INPUT_SHARED | OpenOptions::OUTPUT | OpenOptions::BROWSE;
        match self.call(Verb::Open(Box::new(qmgr::OpenRequest { od, options }))) {
            Reply::Opened(opened) => opened.handle,
            other => panic!("{other:?}"),
        }
    }

    fn send_get(&mut self, handle: i32, options: GetOptions, buffer_length: u32) {
        let gmo = Mqgmo { version: 2, options, ..Mqgmo::default() };
        let get = qmgr::GetRequest::new(handle, gmo, buffer_length);
        self.calls += 1;
        self.turn(Command::Mq(MqCommand::Call {
            conn: APPLICATION,
            call: CallId(self.calls),
            verb: Verb::Get(Box::new(get)),
        }));
    }

    fn receive_message(&mut self) -> (Box<qmgr::GetResult>, MessageRecords) {
        match self.responses.try_recv().expect("expected a response").reply {
            MqReply::Message(got, records) => (got, records),
            MqReply::Plain(other) => panic!("{other:?}"),
        }
    }

    /// Advances the clock and runs the queue manager's timers.
    fn advance_time(&mut self, time: Duration) {
        let mut turn = self.core.begin_turn();
        turn.now.instant += time;
        turn.now.wall_ms += time.as_millis() as u64;
        self.core.stores.queue_manager.handle_timeout(turn.qmgr_now(), &mut turn.batch, &mut turn.mq_effects);
        self.core.submit(turn);
    }
}

/// Waits for finished reads, and returns their commands.
async fn finished_reads(lanes: &mut Lanes<Command>) -> Vec<Command> {
    let mut commands = Vec::new();
    assert!(lanes.ready().await);
    while lanes.drain_weighted(|command| commands.push(command)) > 0 {}
    commands
}

fn body_bytes(command: &Command) -> usize {
    match command {
        Command::Mq(MqCommand::ExpiredRead {
            read: ReadRecord { record: Some((_, body)), permit: Some(_) },
            ..
        }) => body.len(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn mass_expiry_stays_within_budget() {
    const MESSAGES: usize = 20;
    let mut harness = Harness::new();
    let mut lanes = harness.core.lanes.take().unwrap();
    let md = Mqmd {
        expiry: 10,
        report: ReportOptions::EXPIRATION,
        reply_to_q: QName::new("DEV.QUEUE.2").unwrap(),
        ..Mqmd::default()
    };
    for _ in 0..MESSAGES {
        harness.put_long(md.clone(), PutOptions::NO_SYNCPOINT, Bytes::from(vec![b'x'; BODY_BYTES]));
    }
    harness.advance_time(Duration::from_secs(60));
    let mut reported = 0;
    while reported < MESSAGES {
        // Only as many reads finish as fit the budget, however long the core ignores them.
        let mut held = finished_reads(&mut lanes).await;
        for _ in 0..100 {
            tokio::task::yield_now().await;
            while lanes.drain_weighted(|command| held.push(command)) > 0 {}
        }
        let bytes: usize = held.iter().map(body_bytes).sum();
        assert!(bytes <= BUDGET_BYTES, "{bytes} bytes are in flight");
        reported += held.len();
        for command in held {
            harness.turn(command);
        }
    }
    assert_eq!((harness.depth("DEV.QUEUE.1"), harness.depth("DEV.QUEUE.2")), (0, MESSAGES as u64));
    assert!(harness.core.context.bodies.try_acquire(BUDGET_BYTES).is_some(), "all permits were released");
}

#[tokio::test]
async fn concurrent_reads_for_gets_are_limited() {
    const MESSAGES: usize = 40;
    let mut harness = Harness::new();
    let mut lanes = harness.core.lanes.take().unwrap();
    let md = Mqmd {
        report: ReportOptions::COD,
        reply_to_q: QName::new("DEV.QUEUE.2").unwrap(),
        ..Mqmd::default()
    };
    for _ in 0..MESSAGES {
        harness.put_long(md.clone(), PutOptions::NO_SYNCPOINT, Bytes::from_static(b"x"));
    }
    let handle = harness.open("DEV.QUEUE.1");
    for _ in 0..MESSAGES {
        harness.send_get(handle, GetOptions::NO_SYNCPOINT, 10);
    }
    let mut completed = 0;
    while completed < MESSAGES {
        let finished = finished_reads(&mut lanes).await;
        assert!(finished.len() <= 16, "{} at once", finished.len());
        for command in finished {
            harness.turn(command);
            harness.receive_message();
            completed += 1;
        }
    }
    assert_eq!(harness.depth("DEV.QUEUE.2"), MESSAGES as u64);
}

#[tokio::test]
async fn disconnect_cancels_queued_reads() {
    let mut harness = Harness::new();
    let mut lanes = harness.core.lanes.take().unwrap();
    let md = Mqmd {
        report: ReportOptions::COD,
        reply_to_q: QName::new("DEV.QUEUE.2").unwrap(),
        ..Mqmd::default()
    };
    for _ in 0..20 {
        harness.put_long(md.clone(), PutOptions::NO_SYNCPOINT, Bytes::from_static(b"x"));
    }
    let handle = harness.open("DEV.QUEUE.1");
    for _ in 0..20 {
        harness.send_get(handle, GetOptions::NO_SYNCPOINT, 10);
    }
    harness.turn(Command::Mq(MqCommand::Closed { conn: APPLICATION }));
    let mut finished = 0;
    while finished < 16 {
        for command in finished_reads(&mut lanes).await {
            finished += 1;
            harness.turn(command);
        }
    }
    tokio::task::yield_now().await;
    assert_eq!(lanes.drain_weighted(|command| panic!("{command:?}")), 0);
    assert_eq!((harness.depth("DEV.QUEUE.1"), harness.depth("DEV.QUEUE.2")), (20, 0));
}

#[test]
fn unreadable_message_survives_commit() {
    let mut harness = Harness::new();
    let md = Mqmd { persistence: Persistence::PERSISTENT, ..Mqmd::default() };
    for _ in 0..2 {
        harness.put_long(md.clone(), PutOptions::NO_SYNCPOINT, Bytes::from_static(b"x"));
    }
    let handle = harness.open("DEV.QUEUE.1");
    harness.send_get(handle, GetOptions::SYNCPOINT, 10);
    let bad = harness.receive_message().0;
    harness.send_get(handle, GetOptions::SYNCPOINT, 10);
    let good = harness.receive_message().0;
    harness.turn(Command::Mq(MqCommand::Unreadable { conn: APPLICATION, ids: vec![bad.id] }));
    assert!(matches!(harness.call(Verb::Commit), Reply::Plain { cc: CompCode::OK, .. }));
    assert_eq!(harness.depth("DEV.QUEUE.1"), 1);
    harness.send_get(handle, GetOptions::NO_SYNCPOINT, 10);
    let again = harness.receive_message().0;
    assert_eq!((again.id, again.backout_count), (bad.id, 0));
    assert_ne!(again.id, good.id);
    // A message retrieved outside syncpoint is already deleted, so it is not restored.
    harness.turn(Command::Mq(MqCommand::Unreadable { conn: APPLICATION, ids: vec![bad.id] }));
    assert_eq!(harness.depth("DEV.QUEUE.1"), 0);
}

/// Calls [`get_segmented`] with the segments `one`, `two!` and `three`.
pub(crate) fn get_three_segments(
    options: GetOptions,
    buffer_bytes: u32,
) -> (CoreHandle, qmgr::GetRequest, Box<qmgr::GetResult>, MessageRecords) {
    get_segmented(&["one", "two!", "three"], options, buffer_bytes)
}

/// Puts text in these segments, then browses or gets the complete message. Returns a core handle, the request
/// and its result.
pub(crate) fn get_segmented(
    parts: &[&str],
    options: GetOptions,
    buffer_bytes: u32,
) -> (CoreHandle, qmgr::GetRequest, Box<qmgr::GetResult>, MessageRecords) {
    let mut harness = Harness::new();
    let handle = harness.open("DEV.QUEUE.1");
    for (n, part) in parts.iter().enumerate() {
        let is_last = n + 1 == parts.len();
        let msg_flags = if is_last { MessageFlags::LAST_SEGMENT } else { MessageFlags::SEGMENT };
        let md = Mqmd { version: 2, msg_flags, format: FormatName::STRING, ..Mqmd::default() };
        let options = PutOptions::NO_SYNCPOINT | PutOptions::LOGICAL_ORDER;
        let pmo = Mqpmo { version: 2, options, ..Mqpmo::default() };
        let (passed, properties) = Default::default();
        let body = Bytes::copy_from_slice(part.as_bytes());
        let put = qmgr::PutRequest { handle, md, pmo, body, passed, properties };
        let reply = harness.call(Verb::Put(Box::new(put)));
        assert!(matches!(&reply, Reply::Put(_)), "{reply:?}");
    }
    let options = options | GetOptions::COMPLETE_MSG | GetOptions::ACCEPT_TRUNCATED_MSG;
    harness.send_get(handle, options, buffer_bytes);
    let gmo = Mqgmo { version: 2, options, ..Mqgmo::default() };
    let (got, records) = harness.receive_message();
    (harness.core.handle(), qmgr::GetRequest::new(handle, gmo, buffer_bytes), got, records)
}

#[tokio::test]
async fn reads_only_needed_segments() {
    for (buffer_bytes, text) in
        [(0, "one"), (3, "one"), (4, "onetwo!"), (8, "onetwo!three"), (99, "onetwo!three")]
    {
        let (_, _, got, records) = get_three_segments(GetOptions::BROWSE_FIRST, buffer_bytes);
        let needed = got.deliver_length as usize;
        assert_eq!((got.body_length, needed), (12, 12.min(buffer_bytes as usize)));
        assert_eq!(records.bytes_up_to(needed, 12), text.len(), "the size of the memory permit");
        assert_eq!(records.read_up_to(needed).await.unwrap().body, text);
    }
}
