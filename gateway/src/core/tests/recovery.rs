//! Tests of journal failures under a running core. Acknowledged messages must survive exactly once, and the
//! service must continue.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use store::{DiskSpace, StoreError};
use tokio::task::JoinHandle;

use super::*;
use crate::core::handle::CoreHandle;
use crate::core::lanes::{Lane, Stopped};
use crate::core::tests::faulty::{Disk, FaultyStore};
use crate::core::{AdminCommand, MqCommand};

/// A running core on a faulty store.
pub(super) struct RunningCore {
    pub(super) root: CoreHandle,
    pub(super) disk: Arc<Disk>,
    serving: Arc<AtomicBool>,
    core: JoinHandle<anyhow::Result<Core>>,
}

impl RunningCore {
    pub(super) async fn new() -> Self {
        let (notifier, durable) = DurabilityNotifier::new();
        let (store, recovered, disk) = FaultyStore::new(Arc::clone(&notifier));
        tokio::spawn(Arc::clone(&disk).run());
        let wiring = test_context(notifier);
        let serving = Arc::clone(&wiring.serving);
        let (core, _) = Core::start(Box::new(store), recovered, durable, wiring).await.unwrap();
        let root = core.handle();
        Self { root, disk, serving, core: tokio::spawn(core.serve()) }
    }

    async fn status(&self) -> crate::schema::StatusReport {
        self.root
            .call_with_retry(|responder| Command::Admin(AdminCommand::Status { responder }))
            .await
            .unwrap()
    }

    pub(super) async fn stop(self) -> Core {
        self.root.live_connection().await.unwrap().send(Lane::Control, Command::Stop).await.unwrap();
        self.core.await.unwrap().unwrap()
    }

    /// Waits for the core to fail, and returns its error.
    async fn wait_for_failure(self) -> String {
        format!("{:#}", self.core.await.unwrap().unwrap_err())
    }
}

/// An MQ application's connection.
pub(super) struct App {
    core: CoreHandle,
    responses: mpsc::UnboundedReceiver<MqResponse>,
    calls: u64,
}

/// The connection was dropped, or its response will never be durable.
#[derive(Debug, PartialEq)]
pub(super) struct Disconnected;

impl From<Stopped> for Disconnected {
    fn from(_: Stopped) -> Self {
        Self
    }
}

impl App {
    pub(super) async fn connect(root: &CoreHandle) -> Result<Self, Disconnected> {
        let core = root.live_connection().await?;
        let (out, responses) = mpsc::unbounded_channel();
        core.send(Lane::Control, Command::Mq(MqCommand::Opened { conn: core.conn(), out })).await?;
        let mut app = Self { core, responses, calls: 0 };
        app.call(connect()).await?;
        Ok(app)
    }

    async fn send(&mut self, verb: Verb) -> Result<(), Disconnected> {
        self.calls += 1;
        let command = Command::Mq(MqCommand::Call { conn: self.core.conn(), call: CallId(self.calls), verb });
        Ok(self.core.send(Lane::Request, command).await?)
    }

    async fn receive(&mut self) -> Result<Reply, Disconnected> {
        let answer = tokio::select! {
            biased;
            () = self.core.wait_for_journal_failure() => return Err(Disconnected),
            answer = self.responses.recv() => answer.ok_or(Disconnected)?,
        };
        self.core.wait_durable(answer.after_durable).await.map_err(|_| Disconnected)?;
        Ok(match answer.reply {
            MqReply::Plain(reply) => reply,
            MqReply::Message(got, _) => Reply::Got(got),
        })
    }

    pub(super) async fn call(&mut self, verb: Verb) -> Result<Reply, Disconnected> {
        self.send(verb).await?;
        self.receive().await
    }

    async fn get(
        &mut self,
        queue: &str,
        handle: Option<i32>,
    ) -> Result<(Option<store::Id>, i32), Disconnected> {
        let handle = match handle {
            Some(handle) => handle,
            None => {
                let od = Mqod { object_name: ObjectName(Chars::truncated(queue)), ..Mqod::default() };
                let open = qmgr::OpenRequest { od, options: OpenOptions::INPUT_SHARED };
                match self.call(Verb::Open(Box::new(open))).await? {
                    Reply::Opened(opened) => opened.handle,
                    reply => panic!("{reply:?}"),
                }
            }
        };
        let gmo = Mqgmo { options: GetOptions::SYNCPOINT, ..Mqgmo::default() };
        let (msg_id, correl_id) = Default::default();
        let get = qmgr::GetRequest { msg_id, correl_id, ..qmgr::GetRequest::new(handle, gmo, 10_000) };
        match self.call(Verb::Get(Box::new(get))).await? {
            Reply::Got(got) => Ok((Some(got.id), handle)),
            _ => Ok((None, handle)),
        }
    }
}

/// Builds a persistent put whose body is `number`.
fn put(queue: &str, number: u64, options: PutOptions) -> Verb {
    let od = Mqod { object_name: ObjectName(Chars::truncated(queue)), ..Mqod::default() };
    let pmo = Mqpmo { options, ..Mqpmo::default() };
    let md = Mqmd { persistence: mq_wire::Persistence::PERSISTENT, ..Mqmd::default() };
    let body = Bytes::copy_from_slice(&number.to_be_bytes());
    Verb::Put1(Box::new(qmgr::Put1Request {
        od,
        md,
        pmo,
        body,
        passed: None,
        properties: qmgr::Properties::default(),
    }))
}

/// The acknowledgements that an application received for its messages.
#[derive(Default)]
struct Acknowledgements {
    attempted_puts: u64,
    put: BTreeSet<u64>,
    /// For each body, the number of committed gets, and whether a commit had no response.
    retrieved: BTreeMap<u64, (u32, bool)>,
}

/// Puts messages, singly and in units of two, then gets each in its own unit of work. Reconnects and
/// continues whenever the connection is dropped.
async fn run_application(root: &CoreHandle, disk: &Disk) -> Acknowledgements {
    let mut acks = Acknowledgements::default();
    let mut next = 0;
    while next < 4 {
        let Ok(mut app) = App::connect(root).await else { continue };
        while next < 4 {
            let (first, second) = (acks.attempted_puts, acks.attempted_puts + 1);
            acks.attempted_puts += 2;
            let puts = async {
                if next % 2 == 0 {
                    app.call(put("DEV.QUEUE.1", first, PutOptions::NO_SYNCPOINT)).await?;
                    return Ok::<_, Disconnected>(vec![first]);
                }
                app.call(put("DEV.QUEUE.1", first, PutOptions::SYNCPOINT)).await?;
                app.call(put("DEV.QUEUE.1", second, PutOptions::SYNCPOINT)).await?;
                app.call(Verb::Commit).await?;
                Ok(vec![first, second])
            };
            let Ok(put) = puts.await else { break };
            acks.put.extend(put);
            next += 1;
        }
    }
    let mut empty = false;
    while !empty {
        let Ok(mut app) = App::connect(root).await else { continue };
        let mut handle = None;
        while let Ok((found, opened)) = app.get("DEV.QUEUE.1", handle).await {
            handle = Some(opened);
            let Some(id) = found else {
                empty = true;
                break;
            };
            let body = disk.synced_body(id).expect("a retrieved message is on disk");
            let number = u64::from_be_bytes(body[..].try_into().unwrap());
            let count = acks.retrieved.entry(number).or_default();
            match app.call(Verb::Commit).await {
                Ok(_) => count.0 += 1,
                Err(Disconnected) => {
                    count.1 = true;
                    break;
                }
            }
        }
    }
    acks
}

#[tokio::test]
async fn journal_failure_causes_no_loss_or_duplicate() {
    let running = RunningCore::new().await;
    let initial = running.disk.batches();
    run_application(&running.root, &running.disk).await;
    let total = running.disk.batches();
    running.stop().await;
    assert!(total > initial + 8, "{initial} {total}");
    for fail_at in initial + 1..=total {
        let running = RunningCore::new().await;
        running.disk.fail_at([fail_at]);
        let acks = run_application(&running.root, &running.disk).await;
        for number in 0..acks.attempted_puts {
            let (got, unknown) = acks.retrieved.get(&number).copied().unwrap_or_default();
            assert!(got <= 1, "{number} was delivered {got} times, failure at {fail_at}");
            if acks.put.contains(&number) {
                assert!(got == 1 || unknown, "{number} is lost, failure at {fail_at}");
            }
        }
        assert_eq!(running.disk.messages(), [], "failure at {fail_at}");
        if running.disk.batches() < fail_at {
            // Batching depends on timing, and this run had too few batches to reach the failure.
            running.stop().await;
            continue;
        }
        let store = running.status().await.store;
        assert_eq!(store.recoveries, 1, "failure at {fail_at}");
        assert!(store.recovered.is_some_and(|error| error.contains("input/output error")));
        running.stop().await;
    }
}

#[tokio::test]
async fn old_commands_are_dropped_after_recovery() {
    let running = RunningCore::new().await;
    let mut app = App::connect(&running.root).await.unwrap();
    let old = running.root.live_connection().await.unwrap();
    running.disk.set_sync_paused(true);
    running.disk.fail_next();
    // The first put is being written, and the second waits for it.
    app.send(put("DEV.QUEUE.1", 1, PutOptions::NO_SYNCPOINT)).await.unwrap();
    app.send(put("DEV.QUEUE.1", 2, PutOptions::NO_SYNCPOINT)).await.unwrap();
    running.status().await;
    running.disk.set_sync_paused(false);
    assert_eq!(app.receive().await.map(drop), Err(Disconnected));
    // No other task has run yet, so this command is either still queued when the command queues close, or
    // finds them closed.
    let late_send = app.send(put("DEV.QUEUE.1", 3, PutOptions::NO_SYNCPOINT)).await;
    let latest = running.root.live_connection().await.unwrap();
    assert!(late_send.is_err() || latest.conn() > old.conn());
    assert_eq!(
        old.call(Lane::Control, |responder| Command::Admin(AdminCommand::Status { responder }))
            .await
            .map(drop),
        Err(Stopped)
    );
    assert!(running.status().await.queues.is_empty());
    assert_eq!(running.disk.messages(), []);
    let mut again = App::connect(&running.root).await.unwrap();
    again.call(put("DEV.QUEUE.1", 4, PutOptions::NO_SYNCPOINT)).await.unwrap();
    assert_eq!(running.disk.messages().len(), 1);
    running.stop().await;
}

#[tokio::test]
async fn non_persistent_calls_skip_disk_wait() {
    let running = RunningCore::new().await;
    let mut app = App::connect(&running.root).await.unwrap();
    let (_, handle) = app.get("DEV.QUEUE.1", None).await.unwrap();
    running.disk.set_sync_paused(true);
    let mut persistent = App::connect(&running.root).await.unwrap();
    persistent.send(put("DEV.QUEUE.2", 1, PutOptions::NO_SYNCPOINT)).await.unwrap();
    for number in 2..5 {
        let Verb::Put1(mut put) = put("DEV.QUEUE.1", number, PutOptions::NO_SYNCPOINT) else {
            panic!("expected an MQPUT1")
        };
        put.md.persistence = mq_wire::Persistence::NOT_PERSISTENT;
        app.call(Verb::Put1(put)).await.unwrap();
        let gmo = Mqgmo { options: GetOptions::NO_SYNCPOINT, ..Mqgmo::default() };
        app.send(Verb::Get(Box::new(qmgr::GetRequest::new(handle, gmo, 10)))).await.unwrap();
        let answer = app.responses.recv().await.unwrap();
        let MqReply::Message(_, records) = answer.reply else { panic!("{answer:?}") };
        // The body is readable although its batch was not submitted.
        assert_eq!((answer.after_durable, records.first.is_cached()), (None, true));
        assert_eq!(records.first.read().unwrap().body[..], number.to_be_bytes());
    }
    assert_eq!(running.disk.messages(), [], "the persistent put is not synced yet");
    running.disk.set_sync_paused(false);
    persistent.receive().await.unwrap();
    assert!(running.disk.messages().iter().any(|message| message.persistent));
    running.stop().await;
}

#[tokio::test]
async fn waiting_get_fails_on_recovery() {
    let running = RunningCore::new().await;
    let mut app = App::connect(&running.root).await.unwrap();
    let (_, handle) = app.get("DEV.QUEUE.1", None).await.unwrap();
    let gmo =
        Mqgmo { options: GetOptions::NO_SYNCPOINT | GetOptions::WAIT, wait_interval: -1, ..Mqgmo::default() };
    let (msg_id, correl_id) = Default::default();
    let get = qmgr::GetRequest { msg_id, correl_id, ..qmgr::GetRequest::new(handle, gmo, 10) };
    app.send(Verb::Get(Box::new(get))).await.unwrap();
    let mut other = App::connect(&running.root).await.unwrap();
    running.disk.fail_next();
    let put = put("DEV.QUEUE.2", 1, PutOptions::NO_SYNCPOINT);
    let (waited, put) = tokio::join!(app.receive(), other.call(put));
    assert!(waited.is_err() && put.is_err());
    running.stop().await;
}

#[tokio::test]
async fn unrecoverable_failures_stop_core() {
    let running = RunningCore::new().await;
    let mut app = App::connect(&running.root).await.unwrap();
    running.serving.store(false, Ordering::Release);
    running.disk.fail_next();
    assert!(app.call(put("DEV.QUEUE.1", 1, PutOptions::NO_SYNCPOINT)).await.is_err());
    let error = running.wait_for_failure().await;
    assert!(error.starts_with("cannot write the journal; only durable data"), "{error}");

    let running = RunningCore::new().await;
    let directory = "mqe-data".to_owned();
    running.disk.fail_with(StoreError::Replaced { directory });
    let error = running.wait_for_failure().await;
    assert!(error.contains("the data directory mqe-data was removed or replaced"), "{error}");

    let running = RunningCore::new().await;
    running.disk.fail_recovery();
    running.disk.fail_with(StoreError::Stopped);
    let root = running.root.connection();
    let error = running.wait_for_failure().await;
    assert!(error.contains("store recovery failed") && error.contains("input/output error"), "{error}");
    assert!(root.live_connection().await.is_err(), "connecting to a stopped core fails");
}

#[tokio::test]
async fn full_disk_refuses_puts_until_freed() {
    let running = RunningCore::new().await;
    let mut app = App::connect(&running.root).await.unwrap();
    let reason = |reply: Reply| match reply {
        Reply::Put(done) => done.reason,
        Reply::Plain { reason, .. } => reason,
        reply => panic!("{reply:?}"),
    };
    running.disk.set_disk_space(DiskSpace::Short);
    let report = running.status().await;
    assert_eq!(app.core.disk_space(), DiskSpace::Short);
    assert!(report.problems.iter().any(|problem| problem.contains("the disk is full")), "{report:?}");
    let refused = app.call(put("DEV.QUEUE.1", 1, PutOptions::NO_SYNCPOINT)).await.unwrap();
    assert_eq!(reason(refused), Reason::MEDIUM_FULL);
    running.disk.set_disk_space(DiskSpace::Enough);
    app.core.wait_for_disk_space().await.unwrap();
    let accepted = app.call(put("DEV.QUEUE.1", 1, PutOptions::NO_SYNCPOINT)).await.unwrap();
    assert_eq!(reason(accepted), Reason::NONE);
    assert_eq!(running.status().await.problems, Vec::<String>::new());
    running.stop().await;
}

#[tokio::test]
async fn compaction_updates_message_location() {
    let running = RunningCore::new().await;
    let mut app = App::connect(&running.root).await.unwrap();
    app.call(put("DEV.QUEUE.1", 1, PutOptions::NO_SYNCPOINT)).await.unwrap();
    let message = running.disk.messages()[0];
    let to = store::Location { segment: 9, offset: 4096, record: 0 };
    let moved = store::MovedMessage {
        id: message.id,
        owner: message.owner,
        order: message.order,
        priority: message.priority,
        from: message.place,
        to,
    };
    running.disk.move_message(moved);
    running.status().await;
    let disk = Arc::clone(&running.disk);
    let core = running.stop().await;
    let queue =
        core.stores.queue_manager.queues().find(|view| view.depth == 1).map(|view| view.name.to_string());
    assert_eq!((queue.as_deref(), disk.move_results()), (Some("DEV.QUEUE.1"), vec![true]));
}
