//! Tests of `put_wait` puts to a remote queue manager, on a store that fails at each batch in turn. Every put
//! must arrive once and in order, and is acknowledged only after it has arrived
//! (exactly-once.md#device-to-mq).

use std::collections::BTreeMap;

use mqe::area::Counter;
use mqe::frame::{Frame, Hello, PutOutcome, VERSION};
use mqe::outbox::{EntryKind, OutboxEntry};
use mqe::{DeviceMessage, Incarnation, RequestId, Sequence, SessionId};
use store::{Commit, Id, Store};

use super::recovery::{Disconnected, RunningCore};
use super::*;
use crate::clock;
use crate::core::handle::CoreHandle;
use crate::core::lanes::Lane;
use crate::core::unit::Unit;
use crate::core::{
    DeviceCommand, DeviceOutput, DevicePut, DevicePutBody, LocalOutcome, NextEntry, OutboxCommand,
};

const SOURCE: &str = "hq";
const PUTS: u64 = 6;

/// A model of the remote queue manager: the messages put, and the sync message.
#[derive(Default)]
struct RemoteQueueManager {
    queue: Vec<String>,
    sync: (u64, Vec<Id>),
}

impl RemoteQueueManager {
    /// Simulates one connection of the outbox task: resolves the last batch, then forwards the entries two at
    /// a time. If `disconnect` is set, disconnects right after MQCMIT.
    async fn connection(&mut self, root: &CoreHandle, disconnect: bool) -> Result<(), Disconnected> {
        let core = root.live_connection().await?;
        let source = || SOURCE.to_owned();
        let connected = OutboxCommand::Connected {
            source: source(),
            q_mgr: name("HQ"),
            q_mgr_id: String::new(),
            responder: oneshot::channel().0,
        };
        core.send(Lane::Control, Command::Outbox { command: connected }).await?;
        let state =
            |responder| Command::Outbox { command: OutboxCommand::State { source: source(), responder } };
        let state = core.call(Lane::Control, state).await?;
        if state.q_mgr_id.is_empty() {
            let (source, q_mgr_id, number) = (source(), "HQ_1".to_owned(), state.committed);
            let begin = |responder| Command::Outbox {
                command: OutboxCommand::Begin { source, q_mgr_id, number, responder },
            };
            let after_durable = core.call(Lane::Completion, begin).await?;
            core.wait_durable(Some(after_durable)).await.map_err(|_| Disconnected)?;
        }
        if self.sync.0 == state.committed + 1 {
            complete_batch(&core, self.sync.0, self.sync.1.clone()).await?;
        }
        loop {
            let (messages_max, bytes_max) = (2, 1 << 20);
            let next = |responder| Command::Outbox {
                command: OutboxCommand::Next { source: source(), messages_max, bytes_max, responder },
            };
            let batch = core.call(Lane::Completion, next).await?;
            if batch.entries.is_empty() {
                return Ok(());
            }
            core.wait_durable(Some(batch.after_durable)).await.map_err(|_| Disconnected)?;
            let mut ids = Vec::new();
            for NextEntry { id, body, .. } in batch.entries {
                let record = body.read().unwrap();
                let entry = OutboxEntry::from_record(&record.envelope, record.body).unwrap();
                self.queue.push(String::from_utf8(entry.message.payload.to_vec()).unwrap());
                ids.push(id);
            }
            self.sync = (batch.number, ids);
            if disconnect {
                return Ok(());
            }
            complete_batch(&core, self.sync.0, self.sync.1.clone()).await?;
        }
    }
}

async fn complete_batch(core: &CoreHandle, number: u64, ids: Vec<Id>) -> Result<(), Disconnected> {
    let source = SOURCE.to_owned();
    let command =
        |responder| Command::Outbox { command: OutboxCommand::Committed { source, number, ids, responder } };
    core.call(Lane::Completion, command).await?;
    Ok(())
}

/// The device's durable store.
#[derive(Default)]
struct Device {
    incarnation: Incarnation,
    session: SessionId,
    decided: BTreeMap<u64, PutOutcome>,
}

fn hello(device: DeviceName, store: &Device) -> Hello {
    Hello {
        version: VERSION,
        incarnation: store.incarnation,
        last_session: store.session,
        token: Bytes::new(),
        product: String::new(),
        ..Hello::new(device)
    }
}

/// One connection of the device.
struct Link {
    core: CoreHandle,
    conn: mqe::ConnId,
    responses: mpsc::UnboundedReceiver<Box<DeviceOutput>>,
}

impl Link {
    async fn send(&self, frame: Frame) -> Result<(), Disconnected> {
        let command =
            Command::Device(DeviceCommand::Request { conn: self.conn, request: RequestId(1), frame });
        Ok(self.core.send(Lane::Control, command).await?)
    }

    async fn frame(&mut self) -> Result<Frame, Disconnected> {
        let answer = tokio::select! {
            biased;
            () = self.core.wait_for_journal_failure() => return Err(Disconnected),
            answer = self.responses.recv() => *answer.ok_or(Disconnected)?,
        };
        let DeviceOutput::Frame { after_durable, frame, .. } = answer else { panic!("{answer:?}") };
        self.core.wait_durable(after_durable).await.map_err(|_| Disconnected)?;
        Ok(frame)
    }
}

impl Device {
    /// Connects and resends all unacknowledged puts, lowest sequence first.
    async fn connect(&mut self, root: &CoreHandle) -> Result<Link, Disconnected> {
        let core = root.live_connection().await?;
        let conn = mqe::ConnId(core.conn().0);
        let (out, responses) = mpsc::unbounded_channel();
        core.send(Lane::Control, Command::Device(DeviceCommand::Opened { conn, out })).await?;
        let mut link = Link { core, conn, responses };
        link.send(Frame::Hello(hello(DeviceName::new("DEV1").unwrap(), self))).await?;
        let Frame::Welcome(welcome) = link.frame().await? else { panic!("no WELCOME") };
        (self.incarnation, self.session) = (welcome.incarnation, welcome.session);
        link.send(Frame::Resume { stored: Vec::new(), refused: Vec::new() }).await?;
        assert!(matches!(link.frame().await?, Frame::Resumed { .. }));
        for sequence in (1..=PUTS).filter(|sequence| !self.decided.contains_key(sequence)) {
            put(&link, sequence).await?;
        }
        // This command is queued after the puts, so its response shows that the core has applied them.
        let depths = |responder| Command::Outbox { command: OutboxCommand::Depths { responder } };
        link.core.call(Lane::Request, depths).await?;
        Ok(link)
    }

    /// Receives responses until every put has one.
    async fn receive_responses(&mut self, link: &mut Link) -> Result<(), Disconnected> {
        while self.decided.len() < PUTS as usize {
            match link.frame().await? {
                Frame::PutAnswer(sequence, PutOutcome::Busy(_)) => panic!("{sequence} got BUSY"),
                Frame::PutAnswer(sequence, outcome) => drop(self.decided.insert(sequence.0, outcome)),
                frame => panic!("{frame:?}"),
            }
        }
        Ok(())
    }
}

/// Sends a PUT to the core as a connection task would, with exits that change nothing.
async fn put(link: &Link, sequence: u64) -> Result<(), Disconnected> {
    let (conn, request, sequence) = (link.conn, RequestId(10 + sequence as u32), Sequence(sequence));
    let puts = vec![(request, sequence, Some(mqe::area::PutDigest::new(sequence.0 as u32)))];
    let arrived = |responder| Command::Device(DeviceCommand::PutsArrived { conn, puts, responder });
    let Some((mqe::area::PutCheck::New(device), _)) = link.core.call(Lane::Request, arrived).await?.0.pop()
    else {
        return Ok(());
    };
    let queue = QName::new("ORDERS").unwrap();
    let message = DeviceMessage::new(queue, Bytes::from(sequence.0.to_string()));
    let body = Ok(DevicePutBody { queue, q_mgr: name("HQ"), token: None, may_emit: None, message });
    let puts = vec![DevicePut { request, sequence, device, body, options: Default::default() }];
    Ok(link.core.send(Lane::Request, Command::Device(DeviceCommand::Puts { conn, puts })).await?)
}

/// Runs until every put has a response, across any failures. Rounds alternate between a normal run and one in
/// which both connections break after MQCMIT.
async fn run_scenario(root: &CoreHandle) -> (RemoteQueueManager, Device) {
    let (mut hq, mut device) = (RemoteQueueManager::default(), Device::default());
    // Connect once, so that the queue manager's name is known.
    while hq.connection(root, false).await.is_err() {}
    for round in 0..100 {
        let Ok(mut link) = device.connect(root).await else { continue };
        if round % 2 == 0 {
            // The next loop iteration detects any failure.
            let _ = hq.connection(root, true).await;
            continue;
        }
        let forward = async {
            while hq.connection(root, false).await.is_ok() {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            received = device.receive_responses(&mut link) => drop(received),
            () = forward => {}
        }
        for (sequence, outcome) in &device.decided {
            assert_eq!(*outcome, PutOutcome::Taken);
            assert!(
                hq.queue.contains(&sequence.to_string()),
                "{sequence} was acknowledged before it arrived"
            );
        }
        if device.decided.len() == PUTS as usize {
            return (hq, device);
        }
    }
    panic!("the scenario did not finish");
}

#[tokio::test]
async fn synchronous_put_arrives_once_despite_journal_failures() {
    let running = RunningCore::new().await;
    let initial = running.disk.batches();
    run_scenario(&running.root).await;
    let total = running.disk.batches();
    running.stop().await;
    assert!(total > initial + 8, "{initial} {total}");
    let expected: Vec<String> = (1..=PUTS).map(|number| number.to_string()).collect();
    for fail_at in initial + 1..=total {
        let running = RunningCore::new().await;
        running.disk.fail_at([fail_at]);
        let (hq, device) = run_scenario(&running.root).await;
        assert_eq!(hq.queue, expected, "failure at {fail_at}");
        assert_eq!(device.decided.len(), PUTS as usize, "failure at {fail_at}");
        assert_eq!(running.disk.messages(), [], "failure at {fail_at}");
        running.stop().await;
    }
}

/// A salvage gives messages new ids, so a put that waits for a missing outbox entry would never complete.
#[test]
fn put_with_missing_entry_counts_as_accepted() {
    let (mut store, recovered) = MemStore::new(None);
    let mut batch = store.begin();
    let StateMachines { mut area, .. } = DEFAULT_FACTORY.build(&recovered, clock::now(), &mut batch).unwrap();
    let (device, conn) = (DeviceName::new("DEV1").unwrap(), mqe::ConnId(1));
    let (mut out, request) = (Vec::new(), RequestId(1));
    area.hello(conn, request, &hello(device, &Device::default()), &mut batch, &mut out);
    area.resume(conn, request, &[], &[], &mut batch, &mut out);
    let mut commit = Commit::default();
    area.put_in_unit_with_entry(conn, Sequence(1), Id::from_u64(1 << 40), &mut commit).unwrap();
    batch.commit(commit);
    store.submit(batch);
    assert_eq!(area.puts_waiting(), 1);
    let (store, recovered) = store.restart();
    let area = RecoveredState::build(Box::new(store), recovered, &DEFAULT_FACTORY, Default::default())
        .unwrap()
        .state_machines
        .area;
    assert_eq!(area.puts_waiting(), 0);
    assert_eq!(area.device(&device).unwrap().counters.get(Counter::PutTaken), 1);
}

/// Adds an outbox entry for DEV1.
fn add_entry(harness: &mut Harness, md: Mqmd) -> Id {
    let core = &mut harness.core;
    let mut turn = core.begin_turn();
    let mut unit = Unit::begin(&mut core.stores, &mut turn);
    let device = DeviceName::new("DEV1").unwrap();
    let message = DeviceMessage::from_mq(QName::new("ORDERS").unwrap(), QMgrName::BLANK, &md, "x".into(), 0);
    let entry = OutboxEntry { kind: EntryKind::Put, device: Some(device), q_mgr: QMgrName::BLANK, message };
    let id = unit.add_outbox_entry(SOURCE, Some(&device), &entry).unwrap();
    unit.commit(&mut core.placement);
    core.submit(turn);
    id
}

/// Reports to the core that an entry can never be put.
fn report_undelivered(harness: &mut Harness, id: Id) -> (Result<LocalOutcome, Reason>, Vec<Op>) {
    let core = &mut harness.core;
    let location = core.stores.outbox.next_batch(now(), SOURCE, 1, 1 << 20, &mut Commit::default()).1[0].1;
    let record = core.storage.store().body(id, location).read().unwrap();
    let entry = Box::new(OutboxEntry::from_record(&record.envelope, record.body).unwrap());
    let (responder, mut receiver) = oneshot::channel();
    let (source, reason) = (SOURCE.to_owned(), Reason::MSG_TOO_BIG_FOR_CHANNEL);
    let command = OutboxCommand::Undelivered { source, id, reason, entry, responder };
    let ops = harness.turn(Command::Outbox { command });
    (receiver.try_recv().unwrap(), ops)
}

fn now() -> mqe::Now {
    let now = clock::now();
    mqe::Now { wall_ms: now.wall_ms, instant: now.instant }
}

#[test]
fn undeliverable_entry_is_dead_lettered_atomically() {
    let mut harness = Harness::new();
    let id = add_entry(&mut harness, Mqmd::default());
    let (outcome, ops) = report_undelivered(&mut harness, id);
    assert_eq!(outcome, Ok(LocalOutcome::DeadLettered));
    let commits: Vec<&Commit> =
        ops.iter().filter_map(|op| if let Op::Commit(commit) = op { Some(commit) } else { None }).collect();
    let deletions =
        commits.iter().filter(|commit| commit.kills.iter().any(|deletion| deletion.id == id)).count();
    assert_eq!((commits.len(), deletions), (1, 1), "one record");
    let header = dead_letter_header(&harness.get("DEV.DEAD.LETTER.QUEUE").unwrap());
    assert_eq!(
        (header.reason, header.dest_q_name.to_string()),
        (Reason::MSG_TOO_BIG_FOR_CHANNEL, "ORDERS".into())
    );
    assert_eq!(harness.core.stores.outbox.depth(SOURCE).messages, 0);
    // The message's report options are honoured.
    let discard = Mqmd { report: ReportOptions::DISCARD_MSG, ..Mqmd::default() };
    let id = add_entry(&mut harness, discard);
    assert_eq!(report_undelivered(&mut harness, id).0, Ok(LocalOutcome::Discarded));
    assert_eq!(
        (harness.depth("DEV.DEAD.LETTER.QUEUE"), harness.core.stores.outbox.depth(SOURCE).messages),
        (0, 0)
    );
}
