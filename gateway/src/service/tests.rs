//! Tests of an in-process service on a store with injected failures. The real MQ client and device libraries
//! connect to it over sockets.

mod channels;
mod command_server;
mod durability;
mod failures;
mod order;
mod reload;
mod remote;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use device_sim::device::{self as sim, Device, DeviceOptions, NewPut};
use device_sim::fleet::{self, Direction, FleetOptions};
use mq_client::{ClientError, ConnectOptions, Connection};
use mq_wire::{
    Chars, GetOptions, Mqgmo, Mqmd, Mqod, Mqpmo, ObjectName, OpenOptions as Mqoo, Persistence, PutOptions,
    QMgrName, QName,
};
use store::DiskSpace;

use super::*;
use crate::admin::AdminService;
use crate::core::tests::faulty::{Disk, FaultyStore};
use crate::schema::StatusReport;

/// A generous timeout for events that must happen.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A running service, without signal handling or the `ready` line.
struct TestService {
    service: Service,
    core_task: JoinHandle<anyhow::Result<Core>>,
    disk: Arc<Disk>,
    folder: tempfile::TempDir,
}

impl TestService {
    async fn start() -> Self {
        Self::start_with(|_, _| {}).await
    }

    /// Starts a service with a modified configuration. `change` also receives the data directory.
    async fn start_with(change: impl FnOnce(&mut Config, &Path)) -> Self {
        let (notifier, durable) = DurabilityNotifier::new();
        let (store, recovered, disk) = FaultyStore::new(Arc::clone(&notifier));
        Self::start_on(store, recovered, disk, notifier, durable, change).await
    }

    /// Starts a service on the disk of an earlier one.
    async fn restart(disk: Arc<Disk>, change: impl FnOnce(&mut Config, &Path)) -> Self {
        let (notifier, durable) = DurabilityNotifier::new();
        let (store, recovered) = FaultyStore::start(&disk, Arc::clone(&notifier));
        Self::start_on(store, recovered, disk, notifier, durable, change).await
    }

    async fn start_on(
        store: FaultyStore,
        recovered: Recovered,
        disk: Arc<Disk>,
        notifier: Arc<DurabilityNotifier>,
        durable: DurabilityWatcher,
        change: impl FnOnce(&mut Config, &Path),
    ) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let mut config = Config::default();
        config.store.directory = folder.path().to_path_buf();
        (config.queue_manager.listen, config.devices.listen, config.admin.listen) = (any, any, any);
        change(&mut config, folder.path());
        let config = Arc::new(config);
        tokio::spawn(Arc::clone(&disk).run());
        let (core, parts) = start_core_with_store(
            &config,
            ExitNames::default(),
            Box::new(store),
            recovered,
            notifier,
            durable,
            None,
        )
        .await
        .unwrap();
        let chain = parts.start_chain(&Registry::with_shipped()).await.unwrap();
        let registry = Arc::new(Registry::with_shipped());
        let invocation = Invocation {
            file: Some(folder.path().join(reload::FILE)),
            overrides: crate::settings::Overrides::default(),
            registry,
            is_tool: |_| false,
        };
        let rule = Registry::with_shipped().rule("fleet", "", Duration::from_secs(1)).unwrap();
        let mut service = Service::new(
            &config,
            parts,
            Arc::new(chain),
            Arc::new(rule),
            invocation,
            Sockets::listen(&config).unwrap(),
        )
        .unwrap();
        let core_task = tokio::spawn(core.serve());
        service.start(&config).await.unwrap();
        service.set_serving(true);
        Self { service, core_task, disk, folder }
    }

    fn mq(&self) -> ConnectOptions {
        let (host, port) = self.service.backend.listeners.mq.rsplit_once(':').unwrap();
        ConnectOptions::parse(&format!("DEV.APP.SVRCONN/TCP/{host}({port})")).unwrap()
    }

    async fn status(&self) -> StatusReport {
        self.service.backend.status_and_health().await.unwrap().0
    }

    async fn shut_down(self) {
        self.service.shut_down(Duration::ZERO).await;
        // An injected failure that the test did not reach may hit a batch during shutdown, when there is no
        // recovery.
        if let Err(error) = close_store(self.core_task).await {
            // The final batch, which records when devices were last seen, fails during the close.
            let planned = ["cannot write the journal", "cannot sync journal"];
            assert!(planned.iter().any(|text| error.to_string().starts_with(text)), "{error}");
        }
        drop(self.folder);
    }
}

/// Puts a persistent message, retrying with a different text until a put is acknowledged. Returns the
/// acknowledged text.
async fn put(fixture: &TestService, queue: &str, q_mgr: &str, attempts: &mut u32) -> String {
    loop {
        *attempts += 1;
        let text = format!("{queue} {attempts}");
        let (od, md, pmo) = put_args(queue, q_mgr, PutOptions::NO_SYNCPOINT);
        let Ok(mut connection) = Connection::connect(&fixture.mq()).await else { continue };
        if connection.put1(od, md, pmo, Bytes::from(text.clone())).await.is_ok() {
            // The put is acknowledged, so a broken connection does not matter any more.
            let _ = connection.disconnect().await;
            return text;
        }
    }
}

fn put_args(queue: &str, q_mgr: &str, options: PutOptions) -> (Mqod, Mqmd, Mqpmo) {
    let od = Mqod {
        object_name: ObjectName(Chars::truncated(queue)),
        object_q_mgr_name: QMgrName(Chars::truncated(q_mgr)),
        ..Mqod::default()
    };
    let md = Mqmd { persistence: Persistence::PERSISTENT, ..Mqmd::default() };
    (od, md, Mqpmo { options, ..Mqpmo::default() })
}

/// Browses all messages on a queue. Restarts from the beginning if the connection is dropped.
async fn browse_all(fixture: &TestService, queue: &str) -> Vec<String> {
    loop {
        if let Ok(found) = try_browse(fixture, queue).await {
            return found;
        }
    }
}

async fn try_browse(fixture: &TestService, queue: &str) -> Result<Vec<String>, ClientError> {
    let mut connection = Connection::connect(&fixture.mq()).await?;
    let od = Mqod { object_name: ObjectName(Chars::truncated(queue)), ..Mqod::default() };
    let opened = connection.open(od, Mqoo::BROWSE).await?;
    let gmo = Mqgmo { options: GetOptions::BROWSE_NEXT, ..Mqgmo::default() };
    let mut found = Vec::new();
    while let Some(message) = connection.get(opened.handle, Mqmd::default(), gmo.clone(), 10_000).await? {
        found.push(String::from_utf8_lossy(&message.data).into_owned());
    }
    connection.disconnect().await?;
    Ok(found)
}

/// Sends two messages to a device that replies to each. This covers put, transfer, delivery, confirmation and
/// device puts. Returns the acknowledged texts, the received texts and the replies.
async fn round_trip(fixture: &TestService, name: &str) -> (Vec<String>, Vec<String>, Vec<String>) {
    let mut attempts = 0;
    let mut acknowledged = Vec::new();
    for _ in 0..2 {
        acknowledged.push(put(fixture, &format!("ORDERS%{name}"), "GATE1", &mut attempts).await);
    }
    let options = DeviceOptions {
        pause_first: Duration::from_millis(5),
        ..DeviceOptions::new(fixture.service.backend.listeners.devices.clone(), name.parse().unwrap())
    };
    let mut device = Device::open(options).await.unwrap();
    let mut delivered = Vec::new();
    while !acknowledged.iter().all(|text| delivered.contains(text)) {
        let received = device.next(TIMEOUT).await.unwrap().expect("acknowledged messages are delivered");
        let text = String::from_utf8(received.message.payload.to_vec()).unwrap();
        let queue = QName::new("DEV.QUEUE.1").unwrap();
        let put = NewPut {
            queue,
            queue_manager: QMgrName::BLANK,
            message: sim::text_message(queue, format!("answer to {text}")),
        };
        device.answer(&[received.uid], vec![put]).await.unwrap();
        delivered.push(text);
    }
    assert_eq!(device.flush(TIMEOUT).await.unwrap().open, 0);
    assert!(device.settle(TIMEOUT).await.unwrap());
    // Puts that were not acknowledged may also be delivered, after or between the others.
    while let Some(received) = device.try_next() {
        delivered.push(String::from_utf8(received.message.payload.to_vec()).unwrap());
    }
    device.close(TIMEOUT).await.unwrap();
    let replies = browse_all(fixture, "DEV.QUEUE.1").await;
    (acknowledged, delivered, replies)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn round_trip_is_exactly_once_despite_failures() {
    let fixture = TestService::start().await;
    let batches_before = fixture.disk.batches();
    round_trip(&fixture, "DEV1").await;
    let total = fixture.disk.batches();
    fixture.shut_down().await;
    // Under load, more steps share a batch, so this is only a lower bound.
    assert!(total >= batches_before + 5, "{batches_before} {total}");
    let mut recovered = 0;
    for fail_at in batches_before + 1..=total {
        let fixture = TestService::start().await;
        fixture.disk.fail_at([fail_at]);
        let (acknowledged, delivered, replies) = round_trip(&fixture, "DEV1").await;
        let mut count: BTreeMap<&str, u32> = BTreeMap::new();
        delivered.iter().for_each(|text| *count.entry(text).or_default() += 1);
        assert!(count.values().all(|count| *count == 1), "failure at {fail_at}: {delivered:?}");
        let mut expected: Vec<String> =
            delivered.iter().take(replies.len()).map(|text| format!("answer to {text}")).collect();
        expected.sort();
        let mut found = replies.clone();
        found.sort();
        assert_eq!(found, expected, "failure at {fail_at}");
        assert!(replies.len() >= acknowledged.len());
        let report = fixture.status().await;
        recovered += report.store.recoveries;
        assert!(report.store.recoveries <= 1);
        assert_eq!(report.area.in_doubt, 0, "failure at {fail_at}");
        fixture.shut_down().await;
    }
    // The number of batches depends on how writes are grouped, so the last failure points may not be reached.
    assert!(recovered >= (total - batches_before) * 2 / 3, "{recovered} of {}", total - batches_before);
}

/// Has a device reject a message permanently, which sends it to the dead-letter queue. Returns the rejected
/// texts and the dead letters.
async fn reject_message(fixture: &TestService) -> (Vec<String>, Vec<String>) {
    let mut attempts = 0;
    let acknowledged = put(fixture, "ORDERS%DEV1", "GATE1", &mut attempts).await;
    let options = DeviceOptions {
        pause_first: Duration::from_millis(5),
        intake: sim::ReceiveMode::Ask,
        ..DeviceOptions::new(fixture.service.backend.listeners.devices.clone(), "DEV1".parse().unwrap())
    };
    let mut device = Device::open(options).await.unwrap();
    let mut rejected = Vec::new();
    while !rejected.contains(&acknowledged) {
        let received = device.next(TIMEOUT).await.unwrap().expect("acknowledged messages are delivered");
        let text = String::from_utf8(received.message.payload.to_vec()).unwrap();
        match device.reject(received.uid, mq_wire::Reason::FORMAT_ERROR).await {
            Ok(()) => rejected.push(text),
            // The connection broke before the rejection was sent, so the message is redelivered.
            Err(sim::DeviceError::TooLate) => {}
            Err(error) => panic!("{error}"),
        }
    }
    assert!(device.settle(TIMEOUT).await.unwrap());
    device.close(TIMEOUT).await.unwrap();
    let letters = browse_all(fixture, "DEV.DEAD.LETTER.QUEUE").await;
    (rejected, letters)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejection_dead_letters_once_despite_failures() {
    let fixture = TestService::start().await;
    let batches_before = fixture.disk.batches();
    reject_message(&fixture).await;
    let total = fixture.disk.batches();
    fixture.shut_down().await;
    for fail_at in batches_before + 1..=total {
        let fixture = TestService::start().await;
        fixture.disk.fail_at([fail_at]);
        let (rejected, letters) = reject_message(&fixture).await;
        // A put that was not acknowledged may have been stored too.
        for text in &rejected {
            let found = letters.iter().filter(|letter| letter.ends_with(text.as_str())).count();
            assert_eq!(found, 1, "{text}, failure at {fail_at}: {letters:?}");
        }
        assert!(letters.len() <= rejected.len(), "failure at {fail_at}: {letters:?}");
        fixture.shut_down().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fleet_request_reply_survives_journal_failures() {
    let fixture = TestService::start().await;
    fixture.disk.fail_at([20, 45, 46, 90]);
    let options = FleetOptions {
        devices: 10,
        messages: 12,
        direction: Direction::Both,
        request_reply: true,
        unit_messages: 5,
        mq_connections: 1,
        seed: 7,
        ..FleetOptions::new(
            fixture.service.backend.listeners.devices.clone(),
            fixture.mq(),
            QMgrName::new("GATE1").unwrap(),
        )
    };
    let report = fleet::run(options).await.unwrap();
    assert!(report.exact, "{report}");
    let status = fixture.status().await;
    assert!(status.store.recoveries >= 3, "{}", status.store.recoveries);
    assert_eq!((status.area.messages, status.area.in_doubt), (0, 0));
    fixture.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn source_resumes_when_disk_space_returns() {
    let fixture = TestService::start().await;
    let waiting = async || fixture.service.backend.device("DEV1").await.ok().map(|found| found.device);
    // Put while there is free space, and commit to the transmission queue after the disk has filled.
    let mut connection = Connection::connect(&fixture.mq()).await.unwrap();
    let (od, md, pmo) = put_args("ORDERS%DEV1", "GATE1", PutOptions::SYNCPOINT);
    connection.put1(od, md, pmo, Bytes::from_static(b"one")).await.unwrap();
    fixture.disk.set_disk_space(DiskSpace::Short);
    wait_until(async || fixture.service.core.connection().disk_space() == DiskSpace::Short).await;
    connection.commit().await.unwrap();
    wait_until(async || fixture.status().await.sources[0].state == "RETRYING").await;
    let report = fixture.status().await;
    assert!(
        report.problems.iter().any(|problem| problem.contains("RETRYING: the disk is full")),
        "{report:?}"
    );
    fixture.disk.set_disk_space(DiskSpace::Enough);
    wait_until(async || waiting().await.is_some_and(|device| device.waiting == 1)).await;
    assert_eq!(fixture.status().await.sources[0].state, "RUNNING");
    fixture.shut_down().await;
}

/// Polls until the condition is true.
async fn wait_until(condition: impl AsyncFn() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, polling).await.expect("timed out waiting for the condition");
}
