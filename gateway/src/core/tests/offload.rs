//! Tests of offloading. With a memory budget of zero, the queues of offline devices are offloaded
//! immediately, and must load again complete and in order.

use std::path::Path;
use std::time::Duration;

use mqe::RequestId;
use mqe::frame::{ErrorCode, Frame, Hello};
use store::{Journal, Store};
use tokio::task::JoinHandle;

use super::recovery::App;
use super::*;
use crate::core::DeviceOutput;
use crate::core::handle::CoreHandle;
use crate::core::lanes::Lane;
use crate::core::tests::faulty::{Disk, FaultyStore};
use crate::core::{AdminCommand, DeviceCommand, SourceCommand};
use crate::schema::StatusReport;

/// A timeout far above the time that any step here takes.
const TIMEOUT: Duration = Duration::from_secs(60);

const NO_MEMORY: TestStateFactory = TestStateFactory {
    area: |settings| {
        settings.index_bytes_max = 0;
        settings.classes.default.messages_max = 100;
    },
};

/// A running core that offloads its devices' queues.
struct OffloadingCore {
    root: CoreHandle,
    core: JoinHandle<anyhow::Result<Core>>,
    sent: u64,
}

impl OffloadingCore {
    async fn start(
        store: Box<dyn Store>,
        recovered: Recovered,
        notifier: Arc<DurabilityNotifier>,
        durable: crate::core::DurabilityWatcher,
    ) -> Self {
        let wiring = CoreContext { state_factory: Arc::new(NO_MEMORY), ..test_context(notifier) };
        let (core, _) = Core::start(store, recovered, durable, wiring).await.unwrap();
        let root = core.handle();
        Self { root, core: tokio::spawn(core.serve()), sent: 0 }
    }

    async fn start_with_journal(directory: &Path) -> Self {
        let (notifier, durable) = DurabilityNotifier::new();
        let options = store::OpenOptions::new(directory, Arc::<DurabilityNotifier>::clone(&notifier));
        let (journal, recovered) = Journal::open_indexed(options, mqe::area::OWNERS).unwrap();
        Self::start(Box::new(journal), recovered, notifier, durable).await
    }

    /// Starts on a faulty store without an index, so that loads scan the store.
    async fn start_with_faulty_store() -> (Self, Arc<Disk>) {
        let (notifier, durable) = DurabilityNotifier::new();
        let (store, recovered, disk) = FaultyStore::new(Arc::clone(&notifier));
        tokio::spawn(Arc::clone(&disk).run());
        (Self::start(Box::new(store), recovered, notifier, durable).await, disk)
    }

    async fn close(self) {
        self.root.live_connection().await.unwrap().send(Lane::Control, Command::Stop).await.unwrap();
        self.core.await.unwrap().unwrap().close().unwrap();
    }

    async fn status(&self) -> StatusReport {
        self.root
            .call_with_retry(|responder| Command::Admin(AdminCommand::Status { responder }))
            .await
            .unwrap()
    }

    /// Waits until `devices` devices are offloaded and no entries remain in memory.
    async fn wait_for_offload(&self, devices: u64) -> StatusReport {
        let evicted = async {
            loop {
                let status = self.status().await;
                if (status.area.evicted_devices, status.area.index_bytes) == (devices, 0) {
                    return status;
                }
            }
        };
        tokio::time::timeout(TIMEOUT, evicted).await.expect("the queues were not offloaded")
    }

    /// Sends each device one sequentially numbered message, through the transmission queue.
    async fn send_to(&mut self, devices: impl IntoIterator<Item = u32>) {
        let mut app = App::connect(&self.root).await.unwrap();
        for device in devices {
            let od = Mqod {
                object_name: ObjectName(Chars::truncated(&format!("ORDERS%DEV{device}"))),
                object_q_mgr_name: name("GATE1"),
                ..Mqod::default()
            };
            let md = Mqmd { persistence: mq_wire::Persistence::PERSISTENT, ..Mqmd::default() };
            let pmo = Mqpmo { options: PutOptions::NO_SYNCPOINT, ..Mqpmo::default() };
            let body = Bytes::from(self.sent.to_string());
            let put = Verb::Put1(Box::new(qmgr::Put1Request {
                od,
                md,
                pmo,
                body,
                passed: None,
                properties: qmgr::Properties::default(),
            }));
            let done = app.call(put).await.unwrap();
            assert!(matches!(&done, Reply::Put(done) if done.cc == CompCode::OK), "{done:?}");
            self.sent += 1;
        }
        let core = self.root.live_connection().await.unwrap();
        let (queue, limits) =
            (QName::new("GATE1").unwrap(), BatchLimits { messages_max: 1000, bytes_max: 1 << 20 });
        let lock = |responder| {
            Command::Source(SourceCommand::Lock {
                queue,
                extra_queues: Arc::default(),
                lock_owner: LOCK_OWNER,
                limits,
                responder,
            })
        };
        let locked = core.call(Lane::Request, lock).await.unwrap().unwrap();
        let deliveries = Harness::deliveries(&locked);
        let transfer = |responder| {
            Command::Source(SourceCommand::Transfer {
                lock_owner: LOCK_OWNER,
                deliveries: deliveries.into(),
                responder,
            })
        };
        let result = core.call(Lane::Request, transfer).await.unwrap();
        assert_eq!(result.moved as usize, locked.len());
        core.wait_durable(Some(result.after_durable)).await.unwrap();
    }
}

/// A device's connection.
struct TestDevice {
    core: CoreHandle,
    responses: mpsc::UnboundedReceiver<Box<DeviceOutput>>,
    requests: u32,
}

impl TestDevice {
    /// Logs in and resumes, or returns the error code of the refusal.
    async fn connect(root: &CoreHandle, device: u32) -> Result<Self, ErrorCode> {
        let core = root.live_connection().await.unwrap();
        let (out, responses) = mpsc::unbounded_channel();
        let conn = mqe::ConnId(core.conn().0);
        core.send(Lane::Control, Command::Device(DeviceCommand::Opened { conn, out })).await.unwrap();
        let mut dev = Self { core, responses, requests: 0 };
        let hello = Hello::new(DeviceName::new(&format!("DEV{device}")).unwrap());
        dev.send(Frame::Hello(hello)).await;
        match dev.receive().await {
            DeviceOutput::Frame { frame: Frame::Welcome(_), .. } => {}
            DeviceOutput::Frame { frame: Frame::Error { code, .. }, .. } => return Err(code),
            other => panic!("{other:?}"),
        }
        dev.send(Frame::Resume { stored: Vec::new(), refused: Vec::new() }).await;
        let resumed = dev.receive().await;
        assert!(matches!(resumed, DeviceOutput::Frame { frame: Frame::Resumed { .. }, .. }), "{resumed:?}");
        Ok(dev)
    }

    async fn send(&mut self, frame: Frame) {
        self.requests += 1;
        let command = Command::Device(DeviceCommand::Request {
            conn: mqe::ConnId(self.core.conn().0),
            request: RequestId(self.requests),
            frame,
        });
        self.core.send(Lane::Completion, command).await.unwrap();
    }

    async fn receive(&mut self) -> DeviceOutput {
        let answer =
            *tokio::time::timeout(TIMEOUT, self.responses.recv()).await.expect("no response").unwrap();
        match &answer {
            DeviceOutput::Frame { after_durable, .. } => {
                self.core.wait_durable(*after_durable).await.unwrap();
            }
            DeviceOutput::Message { after_durable, .. } => {
                self.core.wait_durable(Some(*after_durable)).await.unwrap();
            }
            DeviceOutput::Close { .. }
            | DeviceOutput::SessionOpened { .. }
            | DeviceOutput::Candidates { .. }
            | DeviceOutput::Rules(_) => {}
        }
        answer
    }

    /// Gets and confirms all waiting messages, and returns their numbers in delivery order.
    async fn take_all(&mut self) -> Vec<u64> {
        let mut numbers = Vec::new();
        loop {
            self.send(Frame::Get { messages: 2, bytes: 1 << 20, wait_ms: 0 }).await;
            let mut uids = Vec::new();
            loop {
                match self.receive().await {
                    DeviceOutput::Message { head, body, .. } => {
                        let record = crate::core::read(body).await.unwrap();
                        numbers.push(std::str::from_utf8(&record.body).unwrap().parse().unwrap());
                        uids.push(head.uid);
                    }
                    DeviceOutput::Frame { frame: Frame::End { .. }, .. } => break,
                    other => panic!("{other:?}"),
                }
            }
            if uids.is_empty() {
                return numbers;
            }
            let count = uids.len() as u32;
            self.send(Frame::Confirm(uids)).await;
            match self.receive().await {
                DeviceOutput::Frame { frame: Frame::Confirmed { ended }, .. } => assert_eq!(ended, count),
                other => panic!("{other:?}"),
            }
        }
    }

    async fn close(self) {
        let conn = mqe::ConnId(self.core.conn().0);
        self.core
            .send(
                Lane::Control,
                Command::Device(DeviceCommand::Closed { conn, reason: mqe::area::DisconnectReason::Closed }),
            )
            .await
            .unwrap();
    }
}

async fn take_all(gateway: &OffloadingCore, device: u32) -> Vec<u64> {
    let mut dev = TestDevice::connect(&gateway.root, device).await.unwrap();
    let numbers = dev.take_all().await;
    dev.close().await;
    numbers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offloaded_messages_arrive_once_in_order() {
    let directory = tempfile::tempdir().unwrap();
    let mut gateway = OffloadingCore::start_with_journal(directory.path()).await;
    for _ in 0..3 {
        gateway.send_to(1..=5).await;
    }
    let status = gateway.wait_for_offload(5).await;
    assert_eq!((status.area.messages, status.area.index_bytes_max, status.area.loads), (15, 0, 0));
    // New messages are appended to the offloaded queue, and are then offloaded too.
    gateway.send_to([2, 2]).await;
    gateway.wait_for_offload(5).await;
    assert_eq!(take_all(&gateway, 1).await, [0, 5, 10]);
    assert_eq!(take_all(&gateway, 2).await, [1, 6, 11, 15, 16]);
    gateway.send_to([4]).await;
    gateway.wait_for_offload(3).await;
    gateway.send_to([3]).await;
    assert_eq!(take_all(&gateway, 3).await, [2, 7, 12, 18]);
    assert_eq!(take_all(&gateway, 4).await, [3, 8, 13, 17]);
    let status = gateway.status().await;
    assert_eq!((status.area.rebuilds, status.area.loads, status.problems), (0, 4, Vec::new()));
    assert_eq!((status.area.evicted_devices, status.area.messages), (1, 3));
    assert!(status.area.evictions >= 7);
    gateway.close().await;
    let gateway = OffloadingCore::start_with_journal(directory.path()).await;
    gateway.wait_for_offload(1).await;
    assert_eq!(take_all(&gateway, 5).await, [4, 9, 14]);
    for device in 1..=4 {
        assert_eq!(take_all(&gateway, device).await, [0; 0]);
    }
    gateway.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offloaded_queues_survive_recovery() {
    let (mut gateway, disk) = OffloadingCore::start_with_faulty_store().await;
    gateway.send_to(1..=3).await;
    gateway.send_to([1, 2]).await;
    let before = gateway.wait_for_offload(3).await.area.evictions;
    // One device is connected when the disk fails.
    let first = TestDevice::connect(&gateway.root, 1).await.unwrap();
    disk.fail_next();
    let mut app = App::connect(&gateway.root).await.unwrap();
    let (od, pmo) = (
        Mqod { object_name: ObjectName(Chars::truncated("DEV.QUEUE.1")), ..Mqod::default() },
        Mqpmo { options: PutOptions::NO_SYNCPOINT, ..Mqpmo::default() },
    );
    let md = Mqmd { persistence: mq_wire::Persistence::PERSISTENT, ..Mqmd::default() };
    let put = qmgr::Put1Request {
        od,
        md,
        pmo,
        body: Bytes::new(),
        passed: None,
        properties: qmgr::Properties::default(),
    };
    assert!(app.call(Verb::Put1(Box::new(put))).await.is_err());
    first.core.wait_for_journal_failure().await;
    drop(first);
    let status = gateway.wait_for_offload(3).await;
    assert_eq!((status.store.recoveries, status.area.messages), (1, 5));
    assert!(status.area.evictions >= before + 3, "recovery loaded all queues");
    assert_eq!(take_all(&gateway, 1).await, [0, 3]);
    assert_eq!(take_all(&gateway, 2).await, [1, 4]);
    assert_eq!(take_all(&gateway, 3).await, [2]);
    gateway.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_load_blocks_only_its_device() {
    let (mut gateway, disk) = OffloadingCore::start_with_faulty_store().await;
    gateway.send_to(1..=2).await;
    gateway.wait_for_offload(2).await;
    assert_eq!(take_all(&gateway, 2).await, [1]);
    disk.hide_entries(true);
    for _ in 0..2 {
        assert_eq!(TestDevice::connect(&gateway.root, 1).await.map(drop), Err(ErrorCode::LATER));
    }
    let problems = gateway.status().await.problems;
    assert!(
        matches!(&problems[..], [one] if one.contains("cannot load the messages waiting for device DEV1")),
        "{problems:?}"
    );
    assert_eq!(take_all(&gateway, 2).await, [0; 0], "other devices are served");
    // A new message waits after those that cannot be loaded.
    gateway.send_to([1]).await;
    disk.hide_entries(false);
    assert_eq!(take_all(&gateway, 1).await, [0, 2]);
    let status = gateway.status().await;
    assert_eq!((status.area.rebuilds, status.problems), (2, Vec::new()));
    gateway.close().await;
}

/// A power cut can lose the index's record that a device was loaded, although the device's high-water mark is
/// durable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_summary_keeps_message_in_doubt() {
    let directory = tempfile::tempdir().unwrap();
    let mut gateway = OffloadingCore::start_with_journal(directory.path()).await;
    gateway.send_to([1, 1, 1]).await;
    gateway.close().await;
    let (index, older) = (directory.path().join("index"), directory.path().join("older"));
    std::fs::rename(&index, &older).unwrap();
    let gateway = OffloadingCore::start_with_journal(directory.path()).await;
    let mut dev = TestDevice::connect(&gateway.root, 1).await.unwrap();
    dev.send(Frame::Get { messages: 1, bytes: 1 << 20, wait_ms: 0 }).await;
    assert!(matches!(dev.receive().await, DeviceOutput::Message { .. }));
    dev.close().await;
    gateway.close().await;
    std::fs::remove_dir_all(&index).unwrap();
    std::fs::rename(&older, &index).unwrap();
    let gateway = OffloadingCore::start_with_journal(directory.path()).await;
    assert!(gateway.root.query(Core::index_report).await.unwrap().reused);
    let area = gateway.status().await.area;
    assert_eq!((area.messages, area.in_doubt), (3, 1));
    assert_eq!(take_all(&gateway, 1).await, [0, 1, 2]);
    gateway.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivery_count_survives_offloading() {
    let (mut gateway, _) = OffloadingCore::start_with_faulty_store().await;
    gateway.send_to([1]).await;
    for expected in 1..=2 {
        gateway.wait_for_offload(1).await;
        let mut dev = TestDevice::connect(&gateway.root, 1).await.unwrap();
        dev.send(Frame::Get { messages: 1, bytes: 1 << 20, wait_ms: 0 }).await;
        let DeviceOutput::Message { head, .. } = dev.receive().await else { panic!("no message") };
        assert_eq!(head.deliveries, expected);
        dev.send(Frame::Release(head.uid)).await;
        dev.close().await;
    }
    gateway.close().await;
}
