//! Tests of the core without a runtime: commands in, state and effects out. They cover steps that must be
//! atomic across several state machines, each of which also has its own tests.

pub(crate) mod faulty;
mod merge;
mod offload;
mod outbox;
pub(crate) mod read_first;
pub(crate) mod recount;
mod recovery;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use mq_wire::{
    ApplName, ApplType, Chars, Coding, CompCode, GetOptions, Mqdlh, Mqgmo, Mqmd, Mqod, Mqpmo, MsgType,
    QMgrName,
};
use mq_wire::{ObjectName, OpenOptions, PutOptions, QName, Reader, Reason, ReportOptions, UserId};
use mqe::area::{Area, AreaSettings, Classes, Onboarding, Policy};
use mqe::outbox::{Outbox, TargetSettings};
use mqe::{DeviceName, StoreIdentity};
use mqe_exits::{Direction, ExitMessage, Origin};
use qmgr::{CallId, ConnId, ConnectionKind, LockOwner, QueueManager, Reply, Rights, Settings, Verb};
use store::mem::MemStore;
use store::{Batch, Op, Record, Recovered};
use tokio::sync::{mpsc, oneshot};

use super::command::Command;
use super::event_loop::Core;
use super::recovery::{RecoveredState, StateFactory, StateMachines};
use super::storage::durable::DurabilityNotifier;
use super::turn::Turn;
use super::wiring::CoreContext;
use super::{
    BodyBudget, Delivery, LockedBody, MessageKey, MqReply, MqResponse, OutboxShared, RefusalSource,
    RefusedMessage, Transfer, TransferResult,
};
use crate::clock::ClockReading;
use crate::core::BatchLimits;
use crate::core::Identity;
use crate::core::{AdminCommand, MqCommand, ObjectCommand, SourceCommand};
use crate::settings::SourceQueues;
use crate::source::{self, AddressSettings};

const APPLICATION: ConnId = ConnId(1);
const LOCK_OWNER: LockOwner = LockOwner(1);

fn name(text: &str) -> QMgrName {
    QMgrName::new(text).unwrap()
}

/// Builds a queue manager with the developer defaults, and a device store that enrols devices named `DEV...`.
#[derive(Debug, Clone, Copy)]
struct TestStateFactory {
    area: fn(&mut AreaSettings),
}

const DEFAULT_FACTORY: TestStateFactory = TestStateFactory { area: |_| {} };

impl StateFactory for TestStateFactory {
    fn build(
        &self,
        recovered: &Recovered,
        now: ClockReading,
        batch: &mut Batch,
    ) -> anyhow::Result<StateMachines> {
        let identity = Identity::recover(recovered, name("QM1"), now, batch)?;
        let settings = Settings::new(name("QM1"), identity.qmgr_id, name("GATE1"));
        let qmgr_now = qmgr::Now { wall_ms: now.wall_ms, instant: now.instant };
        let queue_manager = QueueManager::new(settings, recovered, qmgr_now, batch)?;
        let mut settings = AreaSettings {
            onboarding: Onboarding { patterns: vec!["DEV*".to_owned()], devices_max: 10 },
            classes: Classes { default: Policy { messages_max: 3, ..Policy::default() }, named: Vec::new() },
            ..AreaSettings::new(name("GATE1"), StoreIdentity(identity.store))
        };
        (self.area)(&mut settings);
        let mqe_now = mqe::Now { wall_ms: now.wall_ms, instant: now.instant };
        let area = Area::new(settings, recovered, mqe_now, batch)?;
        let target = TargetSettings { name: "hq".to_owned(), messages_max: 100, bytes_max: 1 << 20 };
        let outbox = Outbox::new(&[target], recovered, batch)?;
        Ok(StateMachines { queue_manager, area, outbox, identity, sharding: None })
    }
}

fn test_context(notifier: Arc<DurabilityNotifier>) -> CoreContext {
    CoreContext {
        lease: None,
        audit: crate::audit::Audit::default(),
        presence: Default::default(),
        device_rights: crate::core::DeviceRights::from_config(&Default::default()).into(),
        notifier,
        message_arrived: Arc::default(),
        redrive_arrived: Arc::default(),
        tasks: Default::default(),
        drains_local_queue: true,
        source_queues: SourceQueues::only("GATE1".parse().unwrap()),
        commands: Arc::default(),
        run_requests: mpsc::unbounded_channel().0,
        channels: mpsc::unbounded_channel().0,
        bodies: BodyBudget::new(1 << 20),
        names: Arc::from([name("GATE1")]),
        outboxes: [("hq".to_owned(), Arc::new(OutboxShared { put_wait: true, ..OutboxShared::default() }))]
            .into(),
        default_source: None,
        serving: Arc::new(AtomicBool::new(true)),
        exits: None,
        rule: Arc::default(),
        exit_state: Arc::default(),
        topology: super::watch::channel(Arc::default()).0.into(),
        state_factory: Arc::new(DEFAULT_FACTORY),
    }
}

fn connect() -> Verb {
    Verb::Connect(Box::new(qmgr::Connect {
        q_mgr: QMgrName::BLANK,
        user: UserId::truncated("app"),
        appl_name: ApplName::truncated("test"),
        appl_type: ApplType::UNIX,
        entrance: ConnectionKind::Owner(Rights::Admin),
    }))
}

/// A core on an in-memory store, with one connected application.
struct Harness {
    core: Core,
    responses: mpsc::UnboundedReceiver<MqResponse>,
    calls: u64,
}

impl Harness {
    fn new() -> Self {
        let (notifier, durable) = DurabilityNotifier::new();
        let (store, recovered) = MemStore::new(Some(Arc::<DurabilityNotifier>::clone(&notifier)));
        let wiring = test_context(notifier);
        let state = RecoveredState::build(
            Box::new(store),
            recovered,
            &DEFAULT_FACTORY,
            Arc::clone(&wiring.exit_state),
        )
        .unwrap();
        let core = Core::new(state, durable, wiring);
        let (out, responses) = mpsc::unbounded_channel();
        let mut harness = Self { core, responses, calls: 0 };
        harness.turn(Command::Mq(MqCommand::Opened { conn: APPLICATION, out }));
        let connected = harness.call(connect());
        assert!(matches!(connected, Reply::Connected(_)), "{connected:?}");
        harness
    }

    /// Runs one event loop iteration with one command, and returns its journal operations.
    fn turn(&mut self, command: Command) -> Vec<Op> {
        let mut turn: Turn = self.core.begin_turn();
        self.core.storage.check_disk_space(&mut self.core.stores);
        self.core.apply(command, &mut turn);
        let ops = turn.batch.ops().to_vec();
        self.core.submit(turn);
        ops
    }

    fn call(&mut self, verb: Verb) -> Reply {
        self.calls += 1;
        self.turn(Command::Mq(MqCommand::Call { conn: APPLICATION, call: CallId(self.calls), verb }));
        match self.responses.try_recv().expect("the in-memory store responds immediately").reply {
            MqReply::Plain(reply) => reply,
            MqReply::Message(got, _) => Reply::Got(got),
        }
    }

    /// Puts a text message to a queue at a queue manager.
    fn put(&mut self, queue: &str, q_mgr: &str, text: &str) {
        self.put_md(queue, q_mgr, Mqmd::default(), text);
    }

    fn put_md(&mut self, queue: &str, q_mgr: &str, md: Mqmd, text: &str) {
        let od = Mqod {
            object_name: ObjectName(Chars::truncated(queue)),
            object_q_mgr_name: QMgrName(Chars::truncated(q_mgr)),
            ..Mqod::default()
        };
        let pmo = Mqpmo { options: PutOptions::NO_SYNCPOINT, ..Mqpmo::default() };
        let body = Bytes::copy_from_slice(text.as_bytes());
        let put =
            qmgr::Put1Request { od, md, pmo, body, passed: None, properties: qmgr::Properties::default() };
        let reply = self.call(Verb::Put1(Box::new(put)));
        assert!(matches!(&reply, Reply::Put(result) if result.cc == CompCode::OK), "{reply:?}");
    }

    /// Gets a message's record from a queue.
    fn get(&mut self, queue: &str) -> Option<Record> {
        let od = Mqod { object_name: ObjectName(Chars::truncated(queue)), ..Mqod::default() };
        let open = qmgr::OpenRequest { od, options: OpenOptions::INPUT_SHARED };
        let Reply::Opened(opened) = self.call(Verb::Open(Box::new(open))) else {
            panic!("{queue} does not open")
        };
        let gmo = Mqgmo { options: GetOptions::NO_SYNCPOINT, ..Mqgmo::default() };
        let (msg_id, correl_id) = Default::default();
        let get = qmgr::GetRequest { msg_id, correl_id, ..qmgr::GetRequest::new(opened.handle, gmo, 10_000) };
        match self.call(Verb::Get(Box::new(get))) {
            Reply::Got(got) => Some(self.core.storage.store().body(got.id, got.place).read().unwrap()),
            _ => None,
        }
    }

    fn depth(&self, queue: &str) -> u64 {
        let name = QName::new(queue).unwrap();
        self.core.stores.queue_manager.queues().find(|view| view.name == name).map_or(0, |view| view.depth)
    }

    fn waiting_count(&self, device: &str) -> usize {
        self.core.stores.area.device(&DeviceName::new(device).unwrap()).map_or(0, |view| view.waiting)
    }

    fn lock(&mut self) -> Vec<LockedBody> {
        let (responder, mut receiver) = oneshot::channel();
        let limits = BatchLimits { messages_max: 100, bytes_max: 1 << 20 };
        let queue = QName::new("GATE1").unwrap();
        self.turn(Command::Source(SourceCommand::Lock {
            queue,
            extra_queues: Arc::default(),
            lock_owner: LOCK_OWNER,
            limits,
            responder,
        }));
        receiver.try_recv().unwrap().unwrap()
    }

    /// Converts locked messages to transfers as a source would, and rewrites the destinations like the
    /// shipped exit.
    fn deliveries(locked: &[LockedBody]) -> Vec<Transfer> {
        let deliver = |locked: &LockedBody| {
            let record = locked.body.read().unwrap();
            let md = Mqmd::decode(&mut Reader::new(&record.envelope, Coding::NATIVE)).unwrap();
            let original = ExitMessage::new(Origin::new("GATE1", Direction::FromMq), md, record.body);
            let mut passed = original.clone();
            let mut xqh = passed.xqh_mut().unwrap();
            let address = xqh.remote_q_name.to_string();
            if let Some((queue, device)) = address.split_once('%') {
                xqh.remote_q_name = QName::new(queue).unwrap();
                xqh.remote_q_mgr_name = QMgrName::new(device).unwrap();
            }
            drop(xqh);
            let addressing = AddressSettings {
                q_mgr: name("QM1"),
                names: Arc::from([name("GATE1")]),
                refuses_segments: false,
            };
            let delivery = source::resolve_delivery(passed, &addressing, &original, locked.expiry_ms);
            let key = MessageKey::new(locked.body.id().as_u64());
            Transfer {
                key,
                original,
                file: None,
                shared_body: None,
                delivery,
                reporter: None,
                explanation: None,
                before_exits: None,
                segments: None,
                state: None,
            }
        };
        locked.iter().map(deliver).collect()
    }

    #[track_caller]
    fn transfer(&mut self, deliveries: impl Into<VecDeque<Transfer>>) -> (TransferResult, Vec<Op>) {
        let ((responder, mut receiver), deliveries) = (oneshot::channel(), deliveries.into());
        let ops = self.turn(Command::Source(SourceCommand::Transfer {
            lock_owner: LOCK_OWNER,
            deliveries,
            responder,
        }));
        (receiver.try_recv().unwrap(), ops)
    }

    /// Like `transfer`, but dead-letters messages that their destination refuses, as the shipped rules
    /// eventually do. The transfer stops if the dead-letter queue refuses one.
    #[track_caller]
    fn transfer_or_dead_letter(&mut self, deliveries: Vec<Transfer>) -> TransferResult {
        let (mut result, _) = self.transfer(deliveries);
        loop {
            let by_destination = |refused: &&RefusedMessage| refused.refused_by == RefusalSource::Destination;
            let reasons: HashMap<MessageKey, Reason> = result
                .refused
                .iter()
                .filter(by_destination)
                .map(|refused| (refused.key, refused.reason))
                .collect();
            if reasons.is_empty() {
                return result;
            }
            let mut again = std::mem::take(&mut result.remaining);
            for transfer in &mut again {
                if let Some(reason) = reasons.get(&transfer.key) {
                    transfer.delivery = Delivery::DeadLetter(*reason);
                }
            }
            let (next, _) = self.transfer(again);
            let (moved, dead_lettered) =
                (result.moved + next.moved, result.dead_lettered + next.dead_lettered);
            result = TransferResult { moved, dead_lettered, ..next };
        }
    }
}

/// Decodes the header of a dead letter.
fn dead_letter_header(record: &Record) -> Mqdlh {
    Mqdlh::decode(&mut Reader::new(&record.body, Coding::NATIVE)).unwrap()
}

#[test]
fn transfer_writes_one_commit_record() {
    let mut harness = Harness::new();
    harness.put("ORDERS%DEV1", "GATE1", "one");
    harness.put("ORDERS%DEV2", "GATE1", "two");
    assert_eq!(harness.depth("GATE1"), 2);
    let locked = harness.lock();
    let (result, ops) = harness.transfer(Harness::deliveries(&locked));
    assert_eq!((result.moved, result.dead_lettered, result.remaining.len()), (2, 0, 0));
    let uncommitted =
        ops.iter().filter(|op| matches!(op, Op::Message(_, message) if message.unit.is_some())).count();
    let commits: Vec<_> = ops
        .iter()
        .filter_map(|op| if let Op::Commit(commit) = op { commit.unit.map(|_| commit) } else { None })
        .collect();
    assert_eq!((uncommitted, commits.len()), (2, 1), "{ops:?}");
    assert_eq!(commits[0].kills.len(), 2, "the commit deletes the originals");
    assert_eq!(
        (harness.depth("GATE1"), harness.waiting_count("DEV1"), harness.waiting_count("DEV2")),
        (0, 1, 1)
    );
}

#[test]
fn transfer_skips_message_that_lost_its_lock() {
    let mut harness = Harness::new();
    harness.put("ORDERS%DEV1", "GATE1", "one");
    let locked = harness.lock();
    // The lock is released while the exits run, and another application gets the message.
    harness.turn(Command::Source(SourceCommand::Unlock { lock_owner: LOCK_OWNER }));
    assert!(harness.get("GATE1").is_some());
    let (result, ops) = harness.transfer(Harness::deliveries(&locked));
    assert_eq!((result.moved, ops.len()), (0, 0), "{ops:?}");
    assert_eq!(harness.waiting_count("DEV1"), 0);
}

#[test]
fn repeated_transfer_moves_message_once() {
    let mut harness = Harness::new();
    harness.put("ORDERS%DEV1", "GATE1", "one");
    let locked = harness.lock();
    assert_eq!(harness.transfer(Harness::deliveries(&locked)).0.moved, 1);
    assert_eq!(harness.transfer(Harness::deliveries(&locked)).0.moved, 0);
    assert_eq!(harness.waiting_count("DEV1"), 1);
}

#[test]
fn dead_letter_keeps_original_destination() {
    let mut harness = Harness::new();
    harness.put("ORDERS%STRANGER", "GATE1", "for nobody");
    harness.put("ORDERS%DEV1", "GATE1", "for somebody");
    harness.put("NOSEPARATOR", "GATE1", "for the gateway itself");
    let locked = harness.lock();
    let result = harness.transfer_or_dead_letter(Harness::deliveries(&locked));
    assert_eq!((result.moved, result.dead_lettered), (1, 2));
    let first = harness.get("DEV.DEAD.LETTER.QUEUE").unwrap();
    let header = dead_letter_header(&first);
    assert_eq!(header.dest_q_name, QName(Chars::truncated("ORDERS%STRANGER")));
    assert_eq!(header.dest_q_mgr_name.to_string(), "GATE1");
    assert_eq!(header.reason, Reason::UNKNOWN_REMOTE_Q_MGR);
    let md = Mqmd::decode(&mut Reader::new(&first.envelope, Coding::NATIVE)).unwrap();
    assert_eq!(super::application_data(&md, &first.body), "for nobody");
    let second = harness.get("DEV.DEAD.LETTER.QUEUE").unwrap();
    assert_eq!(dead_letter_header(&second).dest_q_name.to_string(), "NOSEPARATOR");
    assert_eq!(harness.waiting_count("DEV1"), 1);
}

#[test]
fn honours_exception_and_discard_options() {
    let mut harness = Harness::new();
    let reply_to_q = QName::new("DEV.QUEUE.1").unwrap();
    let with_report = |report| Mqmd { report, reply_to_q, ..Mqmd::default() };
    let exception = ReportOptions::EXCEPTION_WITH_FULL_DATA;
    harness.put_md("ORDERS%STRANGER", "GATE1", with_report(exception), "for nobody");
    harness.put_md(
        "ORDERS%STRANGER",
        "GATE1",
        with_report(exception | ReportOptions::DISCARD_MSG),
        "for the bin",
    );
    let locked = harness.lock();
    harness.transfer_or_dead_letter(Harness::deliveries(&locked));
    assert_eq!((harness.depth("GATE1"), harness.depth("DEV.DEAD.LETTER.QUEUE")), (0, 1));
    for expected in ["for nobody", "for the bin"] {
        let report = harness.get("DEV.QUEUE.1").unwrap();
        let md = Mqmd::decode(&mut Reader::new(&report.envelope, Coding::NATIVE)).unwrap();
        assert_eq!((md.feedback.0, md.msg_type), (Reason::UNKNOWN_REMOTE_Q_MGR.0, MsgType::REPORT));
        assert_eq!(&report.body[..], expected.as_bytes());
    }
    assert!(harness.get("DEV.QUEUE.1").is_none());
}

/// The gateway sends a COA when it stores a message for a device, and an expiry report when the message
/// expires there.
#[test]
fn reports_arrival_and_expiry_to_sender() {
    let mut harness = Harness::new();
    let reply_to_q = QName::new("DEV.QUEUE.1").unwrap();
    let report = ReportOptions::COA | ReportOptions::EXPIRATION_WITH_FULL_DATA;
    harness.put_md(
        "ORDERS%DEV1",
        "GATE1",
        Mqmd { report, reply_to_q, expiry: 1, ..Mqmd::default() },
        "short",
    );
    let locked = harness.lock();
    assert_eq!(harness.transfer(Harness::deliveries(&locked)).0.moved, 1);
    let feedback =
        |record: &Record| Mqmd::decode(&mut Reader::new(&record.envelope, Coding::NATIVE)).unwrap().feedback;
    assert_eq!(feedback(&harness.get("DEV.QUEUE.1").unwrap()), mq_wire::Feedback::COA);
    // Advance the clock, so that the device store expires the message and has a pending report.
    let mut turn = harness.core.begin_turn();
    turn.now.wall_ms += 60_000;
    turn.now.instant += std::time::Duration::from_secs(60);
    let (now, later) = (turn.mqe_now(), turn.now);
    for _ in 0..2 {
        harness.core.stores.area.handle_timeout(now, &mut turn.batch, &mut turn.area_effects);
    }
    let effect = turn.area_effects.pop().unwrap();
    harness.core.submit(turn);
    let mqe::area::AreaEffect::Owes { id, place: location, device, owed: pending } = effect else {
        panic!("{effect:?}")
    };
    let record = harness.core.storage.store().body(id, location).read_shareable();
    let mut turn = harness.core.begin_turn();
    turn.now = later;
    harness.core.apply(
        Command::pending_report(super::reports::PendingReportRecord::new(id, device, pending, record)),
        &mut turn,
    );
    harness.core.submit(turn);
    let report = harness.get("DEV.QUEUE.1").unwrap();
    assert_eq!((feedback(&report), &report.body[..]), (mq_wire::Feedback::EXPIRATION, &b"short"[..]));
    assert_eq!((harness.core.stores.area.pending_report_count(), harness.core.stores.area.bytes()), (0, 0));
}

#[test]
fn reply_token_routes_to_device_queue() {
    let mut harness = Harness::new();
    let (device, queue) = (DeviceName::new("DEV1").unwrap(), QName::new("ANSWERS").unwrap());
    let token = super::reply_token(&device, &queue);
    let mut commit = store::Commit::default();
    assert_eq!(harness.core.stores.tokens.add(token, device, queue, &mut commit), Ok(true));
    harness.put(&token.to_string(), "GATE1", "the answer");
    harness.put("DEV.QUEUE.1", "GATE1", "for the gateway itself");
    harness.put("NOWHERE", "GATE1", "for nobody");
    let locked = harness.lock();
    let (result, _) = harness.transfer(Harness::deliveries(&locked));
    assert_eq!((result.moved, result.refused.len()), (2, 1));
    assert_eq!(result.refused[0].reason, Reason::UNKNOWN_OBJECT_NAME);
    assert_eq!(harness.waiting_count("DEV1"), 1);
    assert_eq!(&harness.get("DEV.QUEUE.1").unwrap().body[..], b"for the gateway itself");
}

/// A gateway queue that resolves back to the gateway would make a message loop forever.
#[test]
fn refuses_gateway_queue_that_loops() {
    let mut harness = Harness::new();
    let (responder, _receiver) = oneshot::channel();
    let command = mqsc::read_command("DEFINE QREMOTE(LOOP) RNAME(LOOP) RQMNAME(GATE1)").unwrap();
    harness.turn(Command::Object(ObjectCommand::Mqsc { command: Box::new(command), responder }));
    harness.put("LOOP", "GATE1", "round and round");
    let locked = harness.lock();
    let (result, _) = harness.transfer(Harness::deliveries(&locked));
    assert_eq!((result.moved, result.refused[0].reason), (0, Reason::UNKNOWN_OBJECT_NAME));
}

#[test]
fn full_device_does_not_block_others() {
    let mut harness = Harness::new();
    for number in 0..5 {
        harness.put("ORDERS%DEV1", "GATE1", &format!("{number}"));
    }
    harness.put("ORDERS%DEV2", "GATE1", "behind them");
    let locked = harness.lock();
    let result = harness.transfer_or_dead_letter(Harness::deliveries(&locked));
    assert_eq!((result.moved, result.dead_lettered), (4, 2));
    assert_eq!((harness.waiting_count("DEV1"), harness.waiting_count("DEV2")), (3, 1));
    assert_eq!(dead_letter_header(&harness.get("DEV.DEAD.LETTER.QUEUE").unwrap()).reason, Reason::Q_FULL);
}

#[test]
fn message_stays_locked_without_dead_letter_queue() {
    let mut harness = Harness::new();
    let (responder, mut receiver) = oneshot::channel();
    let command = mqsc::read_command("ALTER QMGR DEADQ(' ')").unwrap();
    harness.turn(Command::Object(ObjectCommand::Mqsc { command: Box::new(command), responder }));
    let outcome = receiver.try_recv().unwrap().outcome;
    assert!(matches!(outcome, mqsc::Outcome::Done { .. }), "{outcome:?}");
    harness.put("ORDERS%STRANGER", "GATE1", "for nobody");
    harness.put("ORDERS%DEV1", "GATE1", "for somebody");
    let locked = harness.lock();
    let result = harness.transfer_or_dead_letter(Harness::deliveries(&locked));
    assert_eq!(result.refused[0].reason, Reason::UNKNOWN_OBJECT_NAME);
    assert_eq!((result.moved, result.remaining.len()), (0, 2));
    assert_eq!(harness.lock().len(), 0, "the refused message stays locked");
    harness.turn(Command::Source(SourceCommand::Unlock { lock_owner: LOCK_OWNER }));
    assert_eq!(harness.lock().len(), 2, "unlocked messages can be retried");
}

#[test]
fn refused_message_is_not_overtaken() {
    let mut harness = Harness::new();
    for number in 0..5 {
        harness.put("ORDERS%DEV1", "GATE1", &format!("{number}"));
    }
    harness.put("ORDERS%DEV2", "GATE1", "another");
    let locked = harness.lock();
    // Three messages fit. The fourth is refused, and the fifth must not overtake it.
    let (result, _) = harness.transfer(Harness::deliveries(&locked));
    assert_eq!((result.moved, result.refused.len(), result.remaining.len()), (3, 1, 3));
    let refused = &result.refused[0];
    assert_eq!((refused.reason, refused.refused_by), (Reason::Q_FULL, RefusalSource::Destination));
    assert_eq!(refused.key, result.remaining[0].key);
    // Once the fourth is dead-lettered, the fifth is decided.
    let mut remaining = result.remaining;
    remaining[0].delivery = Delivery::DeadLetter(Reason::Q_FULL);
    let (result, _) = harness.transfer(remaining);
    assert_eq!((result.dead_lettered, result.refused.len(), result.remaining.len()), (1, 1, 2));
}

#[test]
fn status_reports_damage_and_refused_dead_letters() {
    let mut harness = Harness::new();
    let problems = |harness: &mut Harness| {
        let (responder, mut receiver) = oneshot::channel();
        harness.turn(Command::Admin(AdminCommand::Status { responder }));
        receiver.try_recv().unwrap().problems
    };
    assert_eq!(problems(&mut harness), Vec::<String>::new());
    for _ in 0..2 {
        let description = "message 1-7 for a device: 00000001.seg is damaged".to_owned();
        harness.turn(Command::Damaged { id: store::Id::new(1, 7), description });
    }
    assert_eq!(problems(&mut harness), ["damaged: message 1-7 for a device: 00000001.seg is damaged"]);
    let (responder, _receiver) = oneshot::channel();
    let command = mqsc::read_command("ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) PUT(DISABLED)").unwrap();
    harness.turn(Command::Object(ObjectCommand::Mqsc { command: Box::new(command), responder }));
    harness.put("ORDERS%STRANGER", "GATE1", "for nobody");
    let locked = harness.lock();
    let result = harness.transfer_or_dead_letter(Harness::deliveries(&locked));
    let refused = &result.refused[0];
    assert_eq!((refused.reason, refused.refused_by), (Reason::PUT_INHIBITED, RefusalSource::DeadLetterQueue));
    let found = problems(&mut harness);
    assert!(found.iter().any(|problem| problem.contains("2051")), "{found:?}");
}

#[test]
fn large_display_runs_in_steps() {
    let mut harness = Harness::new();
    for number in 0..2_500 {
        let command = mqsc::read_command(&format!("DEFINE QLOCAL(MANY.{number:05})")).unwrap();
        harness.turn(Command::Object(ObjectCommand::Mqsc {
            command: Box::new(command),
            responder: oneshot::channel().0,
        }));
    }
    let Ok(mqsc::Command::Display(display)) = mqsc::read_command("DISPLAY QLOCAL(MANY*) CURDEPTH") else {
        panic!("expected a DISPLAY command")
    };
    let (display, mut after, mut lengths) = (Arc::new(display), None, Vec::new());
    loop {
        let (responder, mut receiver) = oneshot::channel();
        harness.turn(Command::Object(ObjectCommand::DisplayStep {
            display: Arc::clone(&display),
            user: None,
            cursor: after,
            responder,
        }));
        let page = receiver.try_recv().unwrap();
        lengths.push(page.objects.len());
        // Round-trip the cursor through text, as an external client would.
        after = page.next_cursor.map(|after| after.to_string().parse().unwrap());
        if after.is_none() {
            break;
        }
    }
    assert_eq!((lengths.iter().max(), lengths.iter().sum::<usize>()), (Some(&4), 2_500));
}

#[test]
fn large_device_scan_runs_in_steps() {
    let mut harness = Harness::new();
    let mut turn = harness.core.begin_turn();
    for number in 0..2_500 {
        let device = DeviceName::new(&format!("LIST{number:05}")).unwrap();
        harness.core.stores.area.add_device(device, &mut turn.batch).unwrap();
    }
    harness.core.submit(turn);
    let (responder, mut status) = oneshot::channel();
    harness.turn(Command::Admin(AdminCommand::Status { responder }));
    let query = crate::schema::DeviceQuery { limit: Some(10_000), ..Default::default() };
    let list = Box::new(super::DeviceListBuilder::new(query, 0).unwrap());
    let (responder, mut devices) = oneshot::channel();
    harness.turn(Command::Inspect(super::InspectCommand::Devices { list, responder }));
    assert!(status.try_recv().is_err());
    // Remove a device that was already counted. The scan must restart, so that its sums are consistent.
    let (mut turn, first) = (harness.core.begin_turn(), DeviceName::new("LIST00000").unwrap());
    harness.core.stores.area.remove_device(&first, &mut turn.batch, &mut turn.area_effects).unwrap();
    harness.core.submit(turn);
    (0..2).for_each(|_| harness.core.step_device_scan());
    assert!(status.try_recv().is_err(), "the scan restarts");
    (0..3).for_each(|_| harness.core.step_device_scan());
    assert_eq!(status.try_recv().unwrap().area.devices, 2_499);
    (0..3).for_each(|_| harness.core.step_device_scan());
    let names: Vec<String> =
        devices.try_recv().unwrap().into_page().items.into_iter().map(|device| device.name).collect();
    assert_eq!((names.len(), names[2_498].as_str()), (2_499, "LIST02499"));
}
