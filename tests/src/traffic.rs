//! Workloads that record to a ledger: MQ clients that put and get, and devices. They keep running through
//! failures and restarts of the service.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use device_sim::device::{Device, DeviceOptions, MemoryDisk, NewPut, StateLocation, text_message};
use mq_client::{ClientError, ConnectOptions, GetResult};
use mq_wire::{GetOptions, OpenOptions, PutOptions, QMgrName, Reason};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::JoinHandle as Task;

use crate::ledger::{Ledger, PutStatus, message};
use crate::mq::{Mq, persistent};

/// The interval at which a worker checks whether to stop, and retries after a failure.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time that a stopping device may wait for its outstanding acknowledgements.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The outcome of a unit of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The unit of work was committed.
    Committed,
    /// The store is full (reason 2192).
    StoreFull,
    /// The connection was lost or could not be opened.
    ConnectionLost,
}

/// A connection with an open queue, established on demand.
#[derive(Debug)]
struct LazyQueue {
    options: ConnectOptions,
    queue: String,
    queue_manager: String,
    open_options: OpenOptions,
    connection: Option<(Mq, i32)>,
}

impl LazyQueue {
    fn get(&mut self) -> Option<(&mut Mq, i32)> {
        if self.connection.is_none() {
            let mut app = Mq::connect(&self.options).ok()?;
            let handle = app.open(&self.queue, &self.queue_manager, self.open_options).ok()?;
            self.connection = Some((app, handle));
        }
        self.connection.as_mut().map(|(app, handle)| (app, *handle))
    }
}

/// An application that puts numbered messages to one queue.
#[derive(Debug)]
pub struct Putter {
    queue: LazyQueue,
    sequence: String,
    number: u64,
    ledger: Arc<Ledger>,
}

impl Putter {
    /// Creates a putter for `queue` on `queue_manager`, which may be blank. Its messages are named after
    /// `sequence`.
    pub fn new(
        options: &ConnectOptions,
        queue: &str,
        queue_manager: &str,
        sequence: &str,
        ledger: &Arc<Ledger>,
    ) -> Self {
        Self {
            queue: LazyQueue {
                options: options.clone(),
                queue: queue.to_owned(),
                queue_manager: queue_manager.to_owned(),
                open_options: OpenOptions::OUTPUT,
                connection: None,
            },
            sequence: sequence.to_owned(),
            number: 0,
            ledger: Arc::clone(ledger),
        }
    }

    /// Puts one message for each size. Several are put in one unit of work, and a single one outside of
    /// syncpoint.
    #[track_caller]
    pub fn put(&mut self, sizes: &[usize]) -> Outcome {
        let is_single = sizes.len() == 1;
        let options = if is_single { PutOptions::NO_SYNCPOINT } else { PutOptions::SYNCPOINT };
        let Some((app, handle)) = self.queue.get() else { return Outcome::ConnectionLost };
        let mut names = Vec::new();
        let mut result = Ok(());
        for size in sizes {
            self.number += 1;
            let (name, bytes) = message(&self.sequence, self.number, *size);
            names.push(name);
            result = app.put(handle, persistent(), options, bytes).map(drop);
            if result.is_err() {
                break;
            }
        }
        let needs_commit = result.is_ok() && !is_single;
        if needs_commit {
            result = app.commit();
        }
        let (put, outcome) = match &result {
            Ok(()) => (PutStatus::Acknowledged, Outcome::Committed),
            Err(error) if is_connection_error(error) && (is_single || needs_commit) => {
                (PutStatus::InDoubt, Outcome::ConnectionLost)
            }
            Err(error) if is_connection_error(error) => (PutStatus::Refused, Outcome::ConnectionLost),
            Err(error) if error.reason() == Reason::STORAGE_MEDIUM_FULL => {
                (PutStatus::Refused, Outcome::StoreFull)
            }
            Err(error) => panic!("{}: {error}", self.sequence),
        };
        if outcome == Outcome::StoreFull && !is_single && app.back_out().is_err()
            || outcome == Outcome::ConnectionLost
        {
            self.queue.connection = None;
        }
        self.ledger.record_put(&names, put);
        outcome
    }

    /// Spawns a thread that puts until `stop` is set, cycling through `sizes`.
    pub fn run(mut self, stop: &Arc<AtomicBool>, sizes: Vec<Vec<usize>>) -> JoinHandle<()> {
        let stop = Arc::clone(stop);
        std::thread::spawn(move || {
            for sizes in sizes.iter().cycle() {
                if stop.load(Ordering::Relaxed) {
                    return;
                }
                if self.put(sizes) != Outcome::Committed {
                    crate::wait::pause(POLL_INTERVAL);
                }
            }
        })
    }
}

/// An application that gets from one queue, in units of work.
#[derive(Debug)]
pub struct Getter {
    queue: LazyQueue,
    ledger: Arc<Ledger>,
}

impl Getter {
    /// Creates a getter for `queue`.
    pub fn new(options: &ConnectOptions, queue: &str, ledger: &Arc<Ledger>) -> Self {
        let open = LazyQueue {
            options: options.clone(),
            queue: queue.to_owned(),
            queue_manager: String::new(),
            open_options: OpenOptions::INPUT_SHARED,
            connection: None,
        };
        Self { queue: open, ledger: Arc::clone(ledger) }
    }

    /// Gets up to `max_count` messages and commits. Returns their number, or `None` if the connection broke.
    #[track_caller]
    pub fn get(&mut self, max_count: usize, wait: Duration) -> Option<usize> {
        let outcome = self.try_get(max_count, wait);
        if outcome.is_none() {
            self.queue.connection = None;
        }
        outcome
    }

    #[track_caller]
    fn try_get(&mut self, max_count: usize, wait: Duration) -> Option<usize> {
        let (app, handle) = self.queue.get()?;
        let mut messages: Vec<GetResult> = Vec::new();
        while messages.len() < max_count {
            match app.get(handle, GetOptions::SYNCPOINT, wait) {
                Ok(Some(got)) => messages.push(got),
                Ok(None) => break,
                Err(error) if is_connection_error(&error) => return None,
                Err(error) => panic!("get: {error}"),
            }
        }
        messages.iter().for_each(|got| self.ledger.record_commit_start(&got.data));
        let committed = app.commit();
        match &committed {
            Ok(()) => messages.iter().for_each(|got| self.ledger.record_get(&got.data)),
            Err(error) if is_connection_error(error) => {
                messages.iter().for_each(|got| self.ledger.record_in_doubt_get(&got.data));
            }
            Err(error) => panic!("commit: {error}"),
        }
        committed.ok().map(|()| messages.len())
    }

    /// Spawns a thread that gets until `stop` is set.
    pub fn run(mut self, stop: &Arc<AtomicBool>, max_count: usize) -> JoinHandle<Self> {
        let stop = Arc::clone(stop);
        std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                if self.get(max_count, POLL_INTERVAL).is_none() {
                    crate::wait::pause(POLL_INTERVAL);
                }
            }
            self
        })
    }
}

/// Returns `true` if the call failed because the connection broke or is shutting down.
fn is_connection_error(error: &ClientError) -> bool {
    error.is_broken()
        || matches!(
            error.reason(),
            Reason::Q_MGR_QUIESCING | Reason::CONNECTION_QUIESCING | Reason::Q_MGR_STOPPING
        )
}

/// A set of devices with in-memory stores. The stores outlive a stop, so a restarted device resumes where it
/// left off.
#[derive(Debug)]
pub struct Devices {
    runtime: Runtime,
    gateway: String,
    disks: BTreeMap<String, (MemoryDisk, u64)>,
    ledger: Arc<Ledger>,
    running: Vec<Task<()>>,
    stop: watch::Sender<bool>,
}

impl Devices {
    /// Creates the devices without starting them.
    pub fn new(gateway: impl ToString, names: &[String], ledger: &Arc<Ledger>) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        Self {
            runtime,
            gateway: gateway.to_string(),
            disks: names.iter().map(|name| (name.clone(), <(MemoryDisk, u64)>::default())).collect(),
            ledger: Arc::clone(ledger),
            running: Vec::new(),
            stop: watch::channel(false).0,
        }
    }

    /// Starts all devices. Each puts `puts` messages of `size` bytes to `queue`, and receives messages until
    /// it is stopped.
    pub fn start(&mut self, queue: &str, puts: u64, size: usize) {
        self.stop.send_replace(false);
        for (name, (disk, number)) in &mut self.disks {
            let options = DeviceOptions {
                place: StateLocation::Memory(disk.clone()),
                ..DeviceOptions::new(self.gateway.clone(), name.parse().unwrap())
            };
            let sequence = format!("from-{name}");
            let messages = (*number + 1..=*number + puts).map(|number| message(&sequence, number, size));
            let messages: Vec<_> = messages.collect();
            *number += puts;
            let (ledger, queue, stop) = (Arc::clone(&self.ledger), queue.to_owned(), self.stop.subscribe());
            self.running.push(self.runtime.spawn(run_device(options, queue, messages, ledger, stop)));
        }
    }

    /// Stops all devices gracefully, after all their confirms and puts are acknowledged.
    #[track_caller]
    pub fn stop(&mut self) {
        self.stop.send_replace(true);
        for task in self.running.drain(..) {
            self.runtime.block_on(task).unwrap();
        }
    }
}

async fn run_device(
    options: DeviceOptions,
    queue: String,
    messages: Vec<(String, Vec<u8>)>,
    ledger: Arc<Ledger>,
    stop: watch::Receiver<bool>,
) {
    let name = options.name;
    let mut device = Device::open(options).await.unwrap();
    let mut unacknowledged = VecDeque::new();
    for (name, bytes) in messages {
        let queue = queue.parse().unwrap();
        let put = NewPut { queue, queue_manager: QMgrName::BLANK, message: text_message(queue, bytes) };
        device.put(put).await.unwrap();
        ledger.record_put(std::slice::from_ref(&name), PutStatus::StoredOnDevice);
        unacknowledged.push_back(name);
        record_acknowledged(&device, &mut unacknowledged, &ledger);
    }
    while !*stop.borrow() {
        record_acknowledged(&device, &mut unacknowledged, &ledger);
        let received = device.next(POLL_INTERVAL).await.unwrap_or_else(|error| panic!("{name}: {error}"));
        let Some(received) = received else { continue };
        ledger.record_get(&received.message.payload);
        device.used(&[received.uid]).await.unwrap();
    }
    let status = device.status();
    assert!(device.close(CLOSE_TIMEOUT).await.unwrap(), "{name} is not settled: {status:?}");
}

/// Records the puts that the gateway has acknowledged. Acknowledgements arrive in put order.
fn record_acknowledged(device: &Device, unacknowledged: &mut VecDeque<String>, ledger: &Ledger) {
    let acknowledged = unacknowledged.len().saturating_sub(device.status().open_puts);
    for name in unacknowledged.drain(..acknowledged) {
        ledger.record_put(&[name], PutStatus::Acknowledged);
    }
}
