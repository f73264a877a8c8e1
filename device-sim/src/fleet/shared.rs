//! What the parts of a fleet share.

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

use super::books::{Books, Event, histogram};
use super::disk::Disk;
use super::journal::{Head, Journal};
use super::options::FleetOptions;
use super::pattern::Pace;
use super::payload::{Id, Label, Way};
use super::protocols::{FleetProtocols, Speech};
use super::room::Room;
use super::tls::FleetTls;
use crate::proxy::{Cut, Fault, Proxy, Struck};

/// How far a fleet is.
#[derive(Debug, Default)]
pub struct Progress {
    /// Messages put to devices, in committed units of work.
    pub put: AtomicU64,
    /// Messages put in units of work that are not committed yet.
    pub in_unit: AtomicU64,
    /// Different messages that devices got.
    pub delivered: AtomicU64,
    /// Messages that devices put.
    pub answered: AtomicU64,
    /// Messages that MQ got from devices.
    pub read_back: AtomicU64,
    /// Devices that have a session now.
    pub connected: AtomicU64,
    /// Devices that are done.
    pub devices_done: AtomicU64,
    /// Devices that have looked whether something comes again.
    pub looked_again: AtomicU64,
}

impl Progress {
    /// Grows whenever anything moves.
    pub fn total(&self) -> u64 {
        let Self { put, delivered, answered, read_back, devices_done, looked_again, .. } = self;
        [put, delivered, answered, read_back, devices_done, looked_again]
            .iter()
            .map(|counter| counter.load(Ordering::Relaxed))
            .sum()
    }
}

/// What the application's side of a fleet went through.
#[derive(Debug, Default)]
pub(super) struct Hardships {
    pub(super) mq_breaks: AtomicU64,
    pub(super) found_committed: AtomicU64,
    pub(super) found_backed_out: AtomicU64,
    pub(super) crashes: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) options: FleetOptions,
    pub(super) tls: FleetTls,
    pub(super) protocols: FleetProtocols,
    /// Names the run in every payload.
    pub(super) run: u64,
    started: Instant,
    /// How old the run was when this process took it up, and what had been counted by then.
    age: Duration,
    counted: BTreeMap<String, u64>,
    /// One for each listener, or none.
    pub(super) proxies: Vec<Proxy>,
    books: Mutex<Books>,
    /// Locked after the books, if both are.
    journal: Mutex<Option<Journal>>,
    /// By way.
    arrivals: [Mutex<Pace>; 2],
    connects: Mutex<Pace>,
    connect_times: Mutex<Histogram<u64>>,
    trouble: Mutex<Option<String>>,
    pub(super) progress: Arc<Progress>,
    pub(super) hardships: Hardships,
    pub(super) room: Room,
    pub(super) all_put: watch::Sender<bool>,
    pub(super) devices_done: watch::Sender<bool>,
}

impl Shared {
    /// A new run, or the one that was left unfinished in the state directory.
    pub(super) async fn open(
        mut options: FleetOptions,
        tls: FleetTls,
        protocols: FleetProtocols,
    ) -> anyhow::Result<Self> {
        let wall_us = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        let (seed, begun_us) = (options.seed, wall_us());
        // Two runs of one seed are two runs.
        let new =
            Head { run: begun_us << 16 ^ seed, seed, begun_us, shape: protocols.describe(options.shape()) };
        let (mut books, head, journal) = match &options.state {
            None => (Books::new(new.run), new, None),
            Some(directory) => {
                let (journal, head, books) = Journal::open(directory, new)
                    .with_context(|| format!("cannot use {} for the fleet's state", directory.display()))?;
                (books, head, Some(journal))
            }
        };
        options.seed = head.seed;
        let FleetOptions { faults, seed, .. } = options;
        let mut proxies = Vec::new();
        let listeners = protocols.listeners(&options.gateway).into_iter().filter(|_| faults.of_links() > 0.0);
        for (index, listener) in listeners.enumerate() {
            let plan = move |link| match faults.of_link(seed, link) {
                // Only the native protocol has confirms to repeat.
                Fault::Reconfirm if index != Speech::Native.listener() => Cut::of_seed(seed, link).into(),
                fault => fault,
            };
            let started = Proxy::start(listener.to_owned(), plan).await;
            proxies.push(started.context("cannot start the fault-injection proxy")?);
        }
        for device in
            (1..=options.devices).filter(|device| protocols.of(*device) == Speech::Mqtt(QoS::AtLeastOnce))
        {
            books.ledger.allow_repeats(device);
        }
        Ok(Self {
            run: head.run,
            started: Instant::now(),
            age: Duration::from_micros(wall_us().saturating_sub(head.begun_us)),
            counted: books.counters.clone(),
            proxies,
            books: Mutex::new(books),
            journal: Mutex::new(journal),
            arrivals: [options.arrivals; 2].map(|pattern| Mutex::new(Pace::new(pattern))),
            connects: Mutex::new(Pace::new(options.connect)),
            connect_times: Mutex::new(histogram()),
            trouble: Mutex::default(),
            progress: Arc::clone(&options.progress),
            hardships: Hardships::default(),
            room: Room::new(),
            all_put: watch::Sender::new(false),
            devices_done: watch::Sender::new(false),
            options,
            tls,
            protocols,
        })
    }

    /// To look at: they are changed by [`Shared::record`].
    pub(super) fn books(&self) -> MutexGuard<'_, Books> {
        lock(&self.books)
    }

    /// Microseconds that devices took to get a session.
    pub(super) fn connect_times(&self) -> MutexGuard<'_, Histogram<u64>> {
        lock(&self.connect_times)
    }

    /// When this returns the event outlives the process, if the fleet has a state directory.
    pub(super) fn record(&self, event: Event) -> anyhow::Result<()> {
        let mut books = self.books();
        if let Some(journal) = &mut *lock(&self.journal) {
            journal.append(&event)?;
        }
        books.apply(event);
        let Progress { put, delivered, answered, read_back, .. } = &*self.progress;
        for (way, put, delivered) in [(Way::Down, put, delivered), (Way::Up, answered, read_back)] {
            put.store(books.ledger.put(way), Ordering::Relaxed);
            delivered.store(books.ledger.delivered(way), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Adds a point to the timeline.
    pub(super) fn sample(&self) -> anyhow::Result<()> {
        let counters = self.hardships().into_iter().chain(self.options.counts.list());
        let counters =
            counters.map(|(name, count)| (name.to_owned(), count + self.counted.get(name).unwrap_or(&0)));
        let connected = self.progress.connected.load(Ordering::Relaxed);
        let sample = self.books().sample(self.elapsed().as_millis() as f64 / 1e3, connected);
        self.record(Event::Sampled { sample, counters: counters.collect() })
    }

    /// The faults that struck in this process, by their names in the report.
    pub(super) fn hardships(&self) -> [(&'static str, u64); 8] {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let links = |counter: fn(&Struck) -> &AtomicU64| {
            self.proxies.iter().map(|proxy| count(counter(&proxy.struck()))).sum()
        };
        [
            ("connections_cut", links(|struck| &struck.cuts)),
            ("connections_stalled", links(|struck| &struck.stalls)),
            ("connections_slow", links(|struck| &struck.slow)),
            ("confirms_repeated", links(|struck| &struck.confirms)),
            ("device_crashes", count(&self.hardships.crashes)),
            ("mq_connections_lost", count(&self.hardships.mq_breaks)),
            ("units_in_doubt_committed", count(&self.hardships.found_committed)),
            ("units_in_doubt_backed_out", count(&self.hardships.found_backed_out)),
        ]
    }

    /// The run is over: its state is not needed any more.
    pub(super) fn finish(&self) {
        if let Some(Err(error)) = lock(&self.journal).take().map(Journal::finish) {
            tracing::warn!(%error, "cannot remove the state of the run");
        }
    }

    /// A device's first disk, or the one that replaces it.
    pub(super) fn disk(&self, device: DeviceName, is_second: bool) -> Disk {
        match &*lock(&self.journal) {
            Some(journal) => {
                Disk::File(journal.stores.join(format!("{device}-{}.log", 1 + u8::from(is_second))))
            }
            None => Disk::Memory(Arc::default()),
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.age + self.started.elapsed()
    }

    pub(super) fn elapsed_us(&self) -> u64 {
        self.elapsed().as_micros() as u64
    }

    /// When so many more messages may be put.
    pub(super) fn put_at(&self, way: Way, messages: u32) -> Instant {
        Instant::now() + lock(&self.arrivals[way as usize]).book(self.elapsed(), messages)
    }

    /// When one more device may connect.
    pub(super) fn connect_at(&self) -> Instant {
        Instant::now() + lock(&self.connects).book(self.elapsed(), 1)
    }

    pub(super) fn payload(&self, (stream, sequence): Id, made_us: u64) -> Bytes {
        Label { run: self.run, stream, sequence, made_us }.payload(self.options.size)
    }

    /// By which one of the applications that get knows its messages on the queue that devices put to: those of this
    /// run, and of its own devices, so that it sees their order.
    pub(super) fn correl_id(&self, worker: u32) -> CorrelId {
        let mut id = *b"MQFLEET.................";
        id[12..16].copy_from_slice(&worker.to_be_bytes());
        id[16..].copy_from_slice(&self.run.to_be_bytes());
        CorrelId(id)
    }

    /// Something that may pass; told when it does not.
    pub(super) fn note_trouble(&self, trouble: impl Into<String>) {
        *lock(&self.trouble) = Some(trouble.into());
    }

    pub(super) fn trouble(&self) -> Option<String> {
        lock(&self.trouble).clone()
    }
}

/// A task that panics ends the run by itself; the others need not panic too.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
