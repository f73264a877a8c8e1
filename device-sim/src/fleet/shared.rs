//! The state shared by all tasks of a fleet.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use anyhow::Context;
use bytes::Bytes;
use hdrhistogram::Histogram;
use mq_wire::CorrelId;
use mqe::DeviceName;
use rumqttc::v5::mqttbytes::QoS;
use tokio::sync::watch;
use tokio::time::Instant;

use super::disk::Disk;
use super::journal::{Header, Journal};
use super::options::FleetOptions;
use super::pattern::Pacer;
use super::payload::{Id, Label, MessageDirection};
use super::protocols::{DeviceProtocol, FleetProtocols};
use super::queue_capacity::QueueCapacity;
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

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) options: FleetOptions,
    pub(super) tls: FleetTls,
    pub(super) protocols: FleetProtocols,
    /// The run id, which every payload contains.
    pub(super) run: u64,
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
    /// The pacing of puts, indexed by [`MessageDirection`].
    arrivals: [Mutex<Pacer>; 2],
    connects: Mutex<Pacer>,
    connect_times: Mutex<Histogram<u64>>,
    last_error: Mutex<Option<String>>,
    pub(super) progress: Arc<Progress>,
    pub(super) fault_counts: FaultCounts,
    pub(super) queue_capacity: QueueCapacity,
    pub(super) puts_done: watch::Sender<bool>,
    pub(super) devices_done: watch::Sender<bool>,
}

impl Shared {
    /// Starts a new run, or resumes the unfinished one in the state directory.
    pub(super) async fn open(
        mut options: FleetOptions,
        tls: FleetTls,
        protocols: FleetProtocols,
    ) -> anyhow::Result<Self> {
        let wall_us = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        let (seed, start_us) = (options.seed, wall_us());
        // Include the start time, so that runs with the same seed have different ids.
        let new = Header {
            run: start_us << 16 ^ seed,
            seed,
            begun_us: start_us,
            shape: protocols.describe(options.resume_key()),
        };
        let (mut state, header, journal) = match &options.state {
            None => (RunState::new(new.run), new, None),
            Some(directory) => {
                let (journal, header, state) = Journal::open(directory, new)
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
        for device in (1..=options.devices)
            .filter(|device| protocols.protocol_for(*device) == DeviceProtocol::Mqtt(QoS::AtLeastOnce))
        {
            state.ledger.allow_repeats(device);
        }
        Ok(Self {
            run: header.run,
            started: Instant::now(),
            elapsed_at_resume: Duration::from_micros(wall_us().saturating_sub(header.begun_us)),
            earlier_counters: state.counters.clone(),
            proxies,
            run_state: Mutex::new(state),
            journal: Mutex::new(journal),
            arrivals: [options.arrivals; 2].map(|pattern| Mutex::new(Pacer::new(pattern))),
            connects: Mutex::new(Pacer::new(options.connect)),
            connect_times: Mutex::new(histogram()),
            last_error: Mutex::default(),
            progress: Arc::clone(&options.progress),
            fault_counts: FaultCounts::default(),
            queue_capacity: QueueCapacity::new(),
            puts_done: watch::Sender::new(false),
            devices_done: watch::Sender::new(false),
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
        state.apply(event);
        let Progress { put, delivered, answered, read_back, .. } = &*self.progress;
        for (way, put, delivered) in
            [(MessageDirection::Down, put, delivered), (MessageDirection::Up, answered, read_back)]
        {
            put.store(state.ledger.put(way), Ordering::Relaxed);
            delivered.store(state.ledger.delivered(way), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Adds a point to the timeline.
    pub(super) fn sample(&self) -> anyhow::Result<()> {
        let counters = self.fault_counts().into_iter().chain(self.options.counts.list());
        let counters = counters
            .map(|(name, count)| (name.to_owned(), count + self.earlier_counters.get(name).unwrap_or(&0)));
        let connected = self.progress.connected.load(Ordering::Relaxed);
        let sample = self.run_state().sample(self.elapsed().as_millis() as f64 / 1e3, connected);
        self.record(Event::Sampled { sample, counters: counters.collect() })
    }

    /// Returns the counts of the faults that occurred in this process, with their names in the report.
    pub(super) fn fault_counts(&self) -> [(&'static str, u64); 8] {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let links = |counter: fn(&InjectedFaults) -> &AtomicU64| {
            self.proxies.iter().map(|proxy| count(counter(&proxy.injected_faults()))).sum()
        };
        [
            ("connections_cut", links(|counts| &counts.cuts)),
            ("connections_stalled", links(|counts| &counts.stalls)),
            ("connections_slow", links(|counts| &counts.slow)),
            ("confirms_repeated", links(|counts| &counts.confirms)),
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
        match &*lock(&self.journal) {
            Some(journal) => {
                Disk::File(journal.stores.join(format!("{device}-{}.log", 1 + u8::from(is_second))))
            }
            None => Disk::Memory(Arc::default()),
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.elapsed_at_resume + self.started.elapsed()
    }

    pub(super) fn elapsed_us(&self) -> u64 {
        self.elapsed().as_micros() as u64
    }

    /// Reserves and returns the time at which `messages` more messages may be put.
    pub(super) fn reserve_put_time(&self, way: MessageDirection, messages: u32) -> Instant {
        Instant::now() + lock(&self.arrivals[way as usize]).reserve(self.elapsed(), messages)
    }

    /// Reserves and returns the time at which the next device may connect.
    pub(super) fn reserve_connect_time(&self) -> Instant {
        Instant::now() + lock(&self.connects).reserve(self.elapsed(), 1)
    }

    pub(super) fn payload(&self, (stream, sequence): Id, made_us: u64) -> Bytes {
        Label { run: self.run, stream, sequence, made_us }.payload(self.options.size)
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

/// Locks a mutex, ignoring poisoning. A panicking task already ends the run, so other tasks need not panic
/// too.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
