//! The state shared by all tasks of a fleet.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use anyhow::Context;
use hdrhistogram::Histogram;
use mq_wire::CorrelId;
use mqe::{DeviceMessage, DeviceName};
use mqe_device::Traffic;
use tempfile::TempDir;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::bottleneck::Bottlenecks;
use super::content::read_device_label;
use super::disk::Disk;
use super::journal::{Header, Journal};
use super::kinds;
use super::ledger::Observation;
use super::link::LinkCounts;
use super::online::OfflineHistory;
use super::options::FleetOptions;
use super::payload::{Label, LabelError, MessageDirection, Stream};
use super::plan::Plan;
use super::protocols::{DeviceProtocol, FleetProtocols};
use super::queue_capacity::QueueCapacity;
use super::results::Point;
use super::run_state::{Event, RunState, histogram};
use super::tls::FleetTls;
use crate::proxy::{DisconnectPoint, Fault, InjectedFaults, Proxy};

/// The progress counters of a fleet run.
#[derive(Debug, Default)]
pub struct Progress {
    /// The number of messages put to devices in committed units of work.
    pub put: AtomicU64,
    /// The number of messages put in units of work that have not committed yet.
    pub in_unit: AtomicU64,
    /// The number of distinct messages that devices received.
    pub delivered: AtomicU64,
    /// The number of messages that devices put.
    pub answered: AtomicU64,
    /// The number of messages that the MQ application received from devices.
    pub read_back: AtomicU64,
    /// The number of devices that currently have a session.
    pub connected: AtomicU64,
    /// The number of devices that have received and put all of their messages.
    pub devices_done: AtomicU64,
    /// The number of devices that have completed their final check for duplicates.
    pub looked_again: AtomicU64,
}

impl Progress {
    /// Returns a total that increases whenever the run makes progress.
    pub fn total(&self) -> u64 {
        let Self { put, delivered, answered, read_back, devices_done, looked_again, .. } = self;
        [put, delivered, answered, read_back, devices_done, looked_again]
            .iter()
            .map(|counter| counter.load(Ordering::Relaxed))
            .sum()
    }
}

/// The counts of faults that the devices and MQ applications experienced.
#[derive(Debug, Default)]
pub(super) struct FaultCounts {
    pub(super) mq_disconnects: AtomicU64,
    pub(super) in_doubt_committed: AtomicU64,
    pub(super) in_doubt_backed_out: AtomicU64,
    pub(super) crashes: AtomicU64,
}

/// The per-device state that is shared with other tasks.
#[derive(Debug, Default)]
pub(super) struct DeviceSlot {
    pub(super) offline: Mutex<OfflineHistory>,
    /// Notified when a report says that one of its messages will not arrive.
    pub(super) outcome_reported: Notify,
    /// Whether it has received the probe at the end of a stalled run.
    pub(super) has_probe: AtomicBool,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) plan: Plan,
    devices: Vec<DeviceSlot>,
    pub(super) options: FleetOptions,
    pub(super) tls: FleetTls,
    pub(super) protocols: FleetProtocols,
    /// The run id, which every payload contains.
    pub(super) run: u64,
    /// The run id in messages to groups, which is the same in all shards.
    pub(super) group_run: u64,
    /// The start of the run, in microseconds since the Unix epoch.
    pub(super) begun_us: u64,
    started: Instant,
    /// The run's elapsed time when this process resumed it. `earlier_counters` holds the counters at that
    /// time.
    elapsed_at_resume: Duration,
    earlier_counters: BTreeMap<String, u64>,
    /// One proxy per listener. Empty if no connection faults are configured.
    pub(super) proxies: Vec<Proxy>,
    run_state: Mutex<RunState>,
    /// The run's journal. When both locks are needed, lock `run_state` first.
    journal: Mutex<Option<Journal>>,
    /// The time when the next device may switch on at a steady rate.
    next_connect: Mutex<Instant>,
    connect_times: Mutex<Histogram<u64>>,
    last_error: Mutex<Option<String>>,
    pub(super) progress: Arc<Progress>,
    pub(super) fault_counts: FaultCounts,
    pub(super) queue_capacity: QueueCapacity,
    pub(super) puts_done: watch::Sender<bool>,
    pub(super) devices_done: watch::Sender<bool>,
    /// The number of getting applications that found the reply queue empty after all devices had finished.
    pub(super) drained_getters: AtomicU64,
    /// The reason why the run must stop now.
    pub(super) abort: watch::Sender<Option<String>>,
    pub(super) link_counts: Arc<LinkCounts>,
    /// The traffic of each kind of device in this process.
    traffic: Vec<Arc<Traffic>>,
    /// See [`Plan::may_have_long_messages`].
    pub(super) may_have_long_messages: bool,
    /// The directory for long downloads, if the run has no state directory.
    scratch: Option<TempDir>,
    pub(super) bottlenecks: Bottlenecks,
    pub(super) warnings: Mutex<Vec<String>>,
}

impl Shared {
    /// Starts a new run, or resumes the unfinished one in the state directory.
    pub(super) async fn open(
        mut options: FleetOptions,
        tls: FleetTls,
        protocols: FleetProtocols,
        plan: Plan,
    ) -> anyhow::Result<Self> {
        // Include the time, so that runs with the same seed have different ids.
        let new = Header {
            run: wall_us() << 16 ^ options.seed ^ u64::from(plan.shard.number - 1),
            seed: options.seed,
            begun_us: plan.start_at_us.unwrap_or_else(wall_us),
            shape: plan.resume_key(&options, &protocols),
        };
        let (mut state, header, journal) = match &options.state {
            None => (RunState::new(new.run, &plan), new, None),
            Some(directory) => {
                let (journal, header, state) = Journal::open(directory, new, &plan)
                    .with_context(|| format!("cannot use {} for the fleet's state", directory.display()))?;
                (state, header, Some(journal))
            }
        };
        options.seed = header.seed;
        let FleetOptions { faults, seed, .. } = options;
        let mut proxies = Vec::new();
        let listeners =
            protocols.listeners(&options.gateway).into_iter().filter(|_| faults.faulty_link_fraction() > 0.0);
        for (index, listener) in listeners.enumerate() {
            let plan = move |link| match faults.link_fault(seed, link) {
                // Only the native protocol has confirms to repeat.
                Fault::Reconfirm if index != DeviceProtocol::Native.listener_index() => {
                    DisconnectPoint::from_seed(seed, link).into()
                }
                fault => fault,
            };
            let started = Proxy::start(listener.to_owned(), plan).await;
            proxies.push(started.context("cannot start the fault-injection proxy")?);
        }
        for device in plan.devices().filter(|device| plan.protocol(*device).may_repeat()) {
            state.ledger.allow_repeats(device);
        }
        let may_have_long_messages = plan.may_have_long_messages();
        let scratch = (may_have_long_messages && journal.is_none())
            .then(|| TempDir::with_prefix("device-sim-"))
            .transpose()
            .context("cannot create a directory for downloads; set TMPDIR, or pass --state")?;
        Ok(Self {
            run: header.run,
            group_run: if plan.shard.count > 1 { header.begun_us } else { header.run },
            begun_us: header.begun_us,
            started: Instant::now(),
            elapsed_at_resume: Duration::from_micros(wall_us().saturating_sub(header.begun_us)),
            earlier_counters: state.counters.clone(),
            proxies,
            run_state: Mutex::new(state),
            journal: Mutex::new(journal),
            next_connect: Mutex::new(Instant::now()),
            connect_times: Mutex::new(histogram()),
            last_error: Mutex::default(),
            progress: Arc::clone(&options.progress),
            fault_counts: FaultCounts::default(),
            queue_capacity: QueueCapacity::new(),
            puts_done: watch::Sender::new(false),
            devices_done: watch::Sender::new(false),
            drained_getters: AtomicU64::new(0),
            abort: watch::Sender::new(None),
            link_counts: Arc::default(),
            traffic: plan.kinds.iter().map(|_| Arc::default()).collect(),
            may_have_long_messages,
            scratch,
            bottlenecks: Bottlenecks::default(),
            warnings: Mutex::default(),
            devices: plan.devices().map(|_| DeviceSlot::default()).collect(),
            plan,
            options,
            tls,
            protocols,
        })
    }

    /// Locks the run's state for reading. Make changes through [`Shared::record`].
    pub(super) fn run_state(&self) -> MutexGuard<'_, RunState> {
        lock(&self.run_state)
    }

    /// Locks the histogram of the microseconds that devices took to establish a session.
    pub(super) fn connect_times(&self) -> MutexGuard<'_, Histogram<u64>> {
        lock(&self.connect_times)
    }

    /// Applies an event. If the fleet has a state directory, the event is journaled first, so that it
    /// survives the process.
    pub(super) fn record(&self, event: Event) -> anyhow::Result<()> {
        let mut state = self.run_state();
        if let Some(journal) = &mut *lock(&self.journal) {
            journal.append(&event)?;
        }
        if let Event::Committed { application, .. } = &event {
            // The devices cannot read the state before the event has been applied, because it is locked.
            for seen in state.applications.get(application).into_iter().flat_map(|it| &it.prepared.got) {
                if let Observation::Ended((stream, _), _) = seen {
                    self.device(stream.device).outcome_reported.notify_one();
                }
            }
        }
        state.apply(event);
        let Progress { put, delivered, answered, read_back, .. } = &*self.progress;
        for (way, put, delivered) in
            [(MessageDirection::Down, put, delivered), (MessageDirection::Up, answered, read_back)]
        {
            put.store(state.ledger.put(way), Ordering::Relaxed);
            delivered.store(state.delivered(way), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Adds a point to the timeline.
    pub(super) fn sample(&self) -> anyhow::Result<()> {
        let counters = self.fault_counts().into_iter().chain(self.options.counts.list());
        let mut counters = BTreeMap::from_iter(counters.map(|(name, count)| (name.to_owned(), count)));
        for (kind, traffic) in self.traffic.iter().enumerate() {
            counters.extend(kinds::traffic_counters(kind, traffic));
        }
        for (name, count) in &mut counters {
            *count += self.earlier_counters.get(name).unwrap_or(&0);
        }
        self.record(Event::Sampled { sample: self.snapshot(), counters })
    }

    pub(super) fn snapshot(&self) -> Point {
        let connected = self.progress.connected.load(Ordering::Relaxed);
        self.run_state().sample(&self.plan, self.elapsed().as_millis() as f64 / 1e3, connected)
    }

    /// Returns a number that increases whenever the run makes progress.
    pub(super) fn steps(&self) -> u64 {
        self.progress.total()
            + self.run_state().ledger.ended()
            + self.link_counts.packets.load(Ordering::Relaxed)
            + self.proxies.iter().map(Proxy::full_slow_reads).sum::<u64>()
    }

    /// Returns the number of payload bytes that downloads have fetched in this process.
    pub(super) fn downloaded_bytes(&self) -> u64 {
        self.traffic.iter().map(|traffic| traffic.downloaded_bytes.load(Ordering::Relaxed)).sum()
    }

    /// Returns the traffic counters of a device's kind.
    pub(super) fn traffic(&self, device: u32) -> Arc<Traffic> {
        Arc::clone(&self.traffic[self.plan.kind_index(device)])
    }

    /// Returns the counts of the faults that occurred in this process, with their names in the report.
    pub(super) fn fault_counts(&self) -> [(&'static str, u64); 9] {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let links = |counter: fn(&InjectedFaults) -> &AtomicU64| {
            self.proxies.iter().map(|proxy| count(counter(&proxy.injected_faults()))).sum()
        };
        [
            ("connections_cut", links(|counts| &counts.cuts)),
            ("connections_stalled", links(|counts| &counts.stalls)),
            ("connections_slow", links(|counts| &counts.slow)),
            ("confirms_repeated", links(|counts| &counts.confirms)),
            ("links_cut", count(&self.link_counts.cuts)),
            ("device_crashes", count(&self.fault_counts.crashes)),
            ("mq_connections_lost", count(&self.fault_counts.mq_disconnects)),
            ("units_in_doubt_committed", count(&self.fault_counts.in_doubt_committed)),
            ("units_in_doubt_backed_out", count(&self.fault_counts.in_doubt_backed_out)),
        ]
    }

    /// Removes the state of a completed run.
    pub(super) fn finish(&self) {
        if let Some(Err(error)) = lock(&self.journal).take().map(Journal::finish) {
            tracing::warn!(%error, "cannot remove the state of the run");
        }
    }

    /// Returns a device's first disk, or the replacement for a wiped one.
    pub(super) fn disk(&self, device: DeviceName, is_second: bool) -> Disk {
        let name = format!("{device}-{}", 1 + u8::from(is_second));
        let journal = lock(&self.journal);
        let stores = journal.as_ref().map(|journal| journal.stores.as_path());
        let downloads =
            stores.or(self.scratch.as_ref().map(TempDir::path)).filter(|_| self.may_have_long_messages);
        Disk::new(
            stores.map(|stores| stores.join(format!("{name}.log"))),
            downloads.map(|parent| parent.join(format!("{name}.downloads"))),
        )
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.elapsed_at_resume + self.started.elapsed()
    }

    pub(super) fn elapsed_us(&self) -> u64 {
        self.elapsed().as_micros() as u64
    }

    /// Returns the instant that is `seconds` after the start of the run, but not before that of this process.
    pub(super) fn instant(&self, seconds: f64) -> Instant {
        self.started + Duration::from_secs_f64(seconds.min(1e9)).saturating_sub(self.elapsed_at_resume)
    }

    /// Reserves and returns the time at which the next device may switch on.
    pub(super) fn reserve_connect_time(&self) -> Instant {
        let mut next = lock(&self.next_connect);
        let reserved = Instant::now().max(*next);
        *next = reserved + self.options.connect.max_delay(1);
        reserved
    }

    pub(super) fn device(&self, number: u32) -> &DeviceSlot {
        // The remainder keeps a forged label from causing a panic.
        &self.devices[(number.saturating_sub(1) / self.plan.shard.count) as usize % self.devices.len()]
    }

    /// Returns the label of a message that a device received. A message to a group becomes the device's own.
    pub(super) fn label_at(&self, device: u32, message: &DeviceMessage) -> Result<Label, LabelError> {
        match read_device_label(message)? {
            label if label.stream.device == 0 && label.run == self.group_run => {
                Ok(Label { run: self.run, stream: Stream { device, ..label.stream }, ..label })
            }
            label if label.run == self.run => Ok(label),
            _ => Err(LabelError::Foreign),
        }
    }

    /// Adds to an arrival the time for which its device has been offline since the message was due.
    pub(super) fn with_offline_time(&self, observation: Observation) -> Observation {
        let Observation::Message(id @ (stream, _), due_us, _) = observation else { return observation };
        Observation::Message(id, due_us, lock(&self.device(stream.device).offline).total_since(due_us))
    }

    /// Returns the number of the MQ connection that serves a device.
    pub(super) fn worker(&self, device: u32) -> u32 {
        device / self.plan.shard.count % self.options.mq_connections
    }

    /// Returns the correlation id by which a getting application selects its messages on the reply queue. The
    /// id is specific to this run and to the devices of `worker`, so that the worker can verify the order of
    /// their messages.
    pub(super) fn correl_id(&self, worker: u32) -> CorrelId {
        let mut id = *b"MQFLEET.................";
        id[12..16].copy_from_slice(&worker.to_be_bytes());
        id[16..].copy_from_slice(&self.run.to_be_bytes());
        CorrelId(id)
    }

    /// Records a possibly temporary error, which is reported if the run stalls.
    pub(super) fn record_error(&self, error: impl Into<String>) {
        *lock(&self.last_error) = Some(error.into());
    }

    pub(super) fn last_error(&self) -> Option<String> {
        lock(&self.last_error).clone()
    }
}

/// Returns the microseconds since the Unix epoch.
pub(super) fn wall_us() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64
}

/// Locks a mutex, ignoring poisoning. A panicking task already ends the run, so other tasks need not panic
/// too.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
