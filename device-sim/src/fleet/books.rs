//! All that a fleet knows of its run. It changes by events alone, so that the journal of the events brings it back after a
//! kill of the simulator.

use std::collections::{BTreeMap, HashMap};

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::ledger::{Arrival, Ledger, Sighting};
use super::payload::{Id, Way};

/// Something that happened. Times are microseconds since the start of the run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Event {
    /// The application on a device got these.
    Took { device: u32, got: Vec<Sighting>, at_us: u64 },
    /// The device's store knows that all of them were used.
    Used { device: u32 },
    /// These are in a device's outbox.
    Sent(Vec<Id>),
    /// A device lost its store, after so many puts in all. It had not seen the answers to these confirms and puts.
    Wiped { device: u32, puts: u64, confirming: Vec<Id>, putting: Vec<Id> },
    /// An MQ application has a state message of this generation, or is about to remove it.
    State { application: String, generation: Option<u32> },
    /// It is about to commit a unit of work.
    Prepared { application: String, work: Work },
    /// That unit of work is committed.
    Committed { application: String, at_us: u64 },
    /// A point of the timeline, and the counters that are no part of the verdict.
    Sampled { sample: Sample, counters: BTreeMap<String, u64> },
    /// The simulator was started again.
    Resumed,
}

/// What a unit of work has done.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Work {
    pub(super) sent: Vec<Id>,
    pub(super) got: Vec<Sighting>,
}

/// How a run stood at some time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// Since the start of the run.
    pub seconds: f64,
    /// Devices that had a session.
    pub connected: u64,
    /// From MQ to devices.
    pub down: WaySample,
    /// From devices to MQ.
    pub up: WaySample,
}

/// How one way stood.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct WaySample {
    /// Messages that were put and have not arrived: they are stored somewhere on their way.
    pub stored: u64,
    /// Messages that have arrived.
    pub delivered: u64,
    /// Median latency of what arrived since the sample before, if anything did.
    pub p50_ms: Option<f64>,
    /// And its 99th percentile.
    pub p99_ms: Option<f64>,
}

/// What the application on a device remembers.
#[derive(Debug, Clone, Default)]
pub(super) struct DeviceBook {
    /// Got, and perhaps not marked as used in the store, which may therefore hand them out again.
    pub(super) unmarked: Vec<Id>,
    /// If it has lost its first store: how many puts that one made.
    pub(super) wiped_after: Option<u64>,
}

/// What an MQ application remembers.
#[derive(Debug, Clone, Default)]
pub(super) struct ApplicationBook {
    pub(super) generation: Option<u32>,
    pub(super) committed: u64,
    prepared: Work,
}

#[derive(Debug)]
pub(super) struct Books {
    pub(super) ledger: Ledger,
    devices: HashMap<u32, DeviceBook>,
    pub(super) applications: HashMap<String, ApplicationBook>,
    /// By way.
    pub(super) latency: [Histogram<u64>; 2],
    /// The same since the last sample.
    recent: [Histogram<u64>; 2],
    pub(super) timeline: Vec<Sample>,
    pub(super) counters: BTreeMap<String, u64>,
    pub(super) wipes: u64,
    pub(super) restarts: u32,
}

impl Books {
    pub(super) fn new(run: u64) -> Self {
        Self {
            ledger: Ledger::new(run),
            devices: HashMap::new(),
            applications: HashMap::new(),
            latency: [histogram(), histogram()],
            recent: [histogram(), histogram()],
            timeline: Vec::new(),
            counters: BTreeMap::new(),
            wipes: 0,
            restarts: 0,
        }
    }

    pub(super) fn device(&mut self, number: u32) -> &mut DeviceBook {
        self.devices.entry(number).or_default()
    }

    pub(super) fn apply(&mut self, event: Event) {
        match event {
            Event::Took { device, got, at_us } => {
                self.device(device).unmarked.extend(got.iter().filter_map(Sighting::id));
                self.arrived(got, at_us);
            }
            Event::Used { device } => self.device(device).unmarked = Vec::new(),
            Event::Sent(ids) => self.sent(&ids),
            Event::Wiped { device, puts, confirming, putting } => {
                *self.device(device) = DeviceBook { unmarked: Vec::new(), wiped_after: Some(puts) };
                self.wipes += 1;
                self.sent(&putting);
                confirming.into_iter().for_each(|id| self.ledger.may_repeat(id));
                putting.into_iter().for_each(|id| self.ledger.may_lose(id));
            }
            Event::State { application, generation } => {
                self.applications.entry(application).or_default().generation = generation;
            }
            Event::Prepared { application, work } => {
                self.applications.entry(application).or_default().prepared = work;
            }
            Event::Committed { application, at_us } => {
                let book = self.applications.entry(application).or_default();
                book.committed += 1;
                let Work { sent, got } = std::mem::take(&mut book.prepared);
                self.sent(&sent);
                self.arrived(got, at_us);
            }
            Event::Sampled { sample, counters } => {
                self.timeline.push(sample);
                self.counters = counters;
                self.recent.iter_mut().for_each(Histogram::reset);
            }
            Event::Resumed => self.restarts += 1,
        }
    }

    pub(super) fn sample(&self, seconds: f64, connected: u64) -> Sample {
        let [down, up] = [Way::Down, Way::Up].map(|way| {
            let recent = &self.recent[way as usize];
            let at = |quantile| (!recent.is_empty()).then(|| recent.value_at_quantile(quantile) as f64 / 1e3);
            let (stored, delivered) = (self.ledger.awaited(way), self.ledger.delivered(way));
            WaySample { stored, delivered, p50_ms: at(0.5), p99_ms: at(0.99) }
        });
        Sample { seconds, connected, down, up }
    }

    fn sent(&mut self, ids: &[Id]) {
        ids.iter().for_each(|(stream, sequence)| self.ledger.sent(*stream, *sequence));
    }

    fn arrived(&mut self, got: Vec<Sighting>, at_us: u64) {
        for sighting in got {
            if let (Some((stream, _)), Arrival::First { made_us }) =
                (sighting.id(), self.ledger.book(sighting))
            {
                let took = at_us.saturating_sub(made_us).max(1);
                self.latency[stream.way as usize].saturating_record(took);
                self.recent[stream.way as usize].saturating_record(took);
            }
        }
    }
}

/// Microseconds, up to an hour, three digits.
#[expect(clippy::expect_used, reason = "1 < 3,600,000,000 and 3 digits are within what a histogram takes")]
pub(super) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 3_600_000_000, 3).expect("the bounds are fixed")
}
