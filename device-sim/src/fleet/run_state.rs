//! The state of a fleet run. It changes only through events, so replaying the event journal restores it after
//! the simulator is killed.

use std::collections::{BTreeMap, HashMap};

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::ledger::{Arrival, Ledger, Observation};
use super::payload::{Id, MessageDirection};

/// A change to the run's state. Times are in microseconds since the start of the run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Event {
    /// A device's application received these messages.
    Took { device: u32, got: Vec<Observation>, at_us: u64 },
    /// The device's store has marked all received messages as consumed.
    Used { device: u32 },
    /// These messages were added to a device's outbox.
    Sent(Vec<Id>),
    /// A device lost its store after `puts` puts in total. It had not received the responses for the messages
    /// in `confirming` and `putting`.
    Wiped { device: u32, puts: u64, confirming: Vec<Id>, putting: Vec<Id> },
    /// Records the version counter in the CorrelId of an MQ application's state message. `None` means that
    /// the message is about to be removed.
    State { application: String, generation: Option<u32> },
    /// An MQ application is about to commit a unit of work.
    Prepared { application: String, work: UnitOfWork },
    /// The application's prepared unit of work was committed.
    Committed { application: String, at_us: u64 },
    /// A point of the timeline, with counters that do not affect the verdict.
    Sampled { sample: Sample, counters: BTreeMap<String, u64> },
    /// The simulator was restarted.
    Resumed,
}

/// The messages that a unit of work put and got.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct UnitOfWork {
    pub(super) sent: Vec<Id>,
    pub(super) got: Vec<Observation>,
}

/// A snapshot of a run at one point in time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// The time since the start of the run.
    pub seconds: f64,
    /// The number of devices with a session.
    pub connected: u64,
    /// The statistics for messages from MQ to devices.
    pub down: DirectionSample,
    /// The statistics for messages from devices to MQ.
    pub up: DirectionSample,
}

/// A snapshot of the messages in one direction.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DirectionSample {
    /// The number of messages that were put but have not arrived, and so are stored in transit.
    pub stored: u64,
    /// The number of messages that have arrived.
    pub delivered: u64,
    /// The median latency of the messages that arrived since the previous sample, if there were any.
    pub p50_ms: Option<f64>,
    /// The 99th percentile latency of the messages that arrived since the previous sample, if there were any.
    pub p99_ms: Option<f64>,
}

/// The persistent state of a device's application.
#[derive(Debug, Clone, Default)]
pub(super) struct DeviceAppState {
    /// Received messages that the store may not have marked as consumed, and so may deliver again.
    pub(super) redeliverable: Vec<Id>,
    /// The number of puts made with the device's first store, if that store has been lost.
    pub(super) puts_before_wipe: Option<u64>,
}

/// The persistent state of an MQ application.
#[derive(Debug, Clone, Default)]
pub(super) struct MqAppState {
    pub(super) generation: Option<u32>,
    pub(super) committed: u64,
    prepared: UnitOfWork,
}

#[derive(Debug)]
pub(super) struct RunState {
    pub(super) ledger: Ledger,
    devices: HashMap<u32, DeviceAppState>,
    pub(super) applications: HashMap<String, MqAppState>,
    /// The latency histograms, indexed by [`MessageDirection`].
    pub(super) latency: [Histogram<u64>; 2],
    /// The latency histograms since the last sample, indexed by [`MessageDirection`].
    recent_latency: [Histogram<u64>; 2],
    pub(super) timeline: Vec<Sample>,
    pub(super) counters: BTreeMap<String, u64>,
    pub(super) wipes: u64,
    pub(super) restarts: u32,
}

impl RunState {
    pub(super) fn new(run: u64) -> Self {
        Self {
            ledger: Ledger::new(run),
            devices: HashMap::new(),
            applications: HashMap::new(),
            latency: [histogram(), histogram()],
            recent_latency: [histogram(), histogram()],
            timeline: Vec::new(),
            counters: BTreeMap::new(),
            wipes: 0,
            restarts: 0,
        }
    }

    pub(super) fn device(&mut self, number: u32) -> &mut DeviceAppState {
        self.devices.entry(number).or_default()
    }

    pub(super) fn apply(&mut self, event: Event) {
        match event {
            Event::Took { device, got: observations, at_us } => {
                self.device(device).redeliverable.extend(observations.iter().filter_map(Observation::id));
                self.record_arrivals(observations, at_us);
            }
            Event::Used { device } => self.device(device).redeliverable = Vec::new(),
            Event::Sent(ids) => self.record_sent(&ids),
            Event::Wiped { device, puts, confirming, putting } => {
                *self.device(device) =
                    DeviceAppState { redeliverable: Vec::new(), puts_before_wipe: Some(puts) };
                self.wipes += 1;
                self.record_sent(&putting);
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
                let state = self.applications.entry(application).or_default();
                state.committed += 1;
                let UnitOfWork { sent, got: observations } = std::mem::take(&mut state.prepared);
                self.record_sent(&sent);
                self.record_arrivals(observations, at_us);
            }
            Event::Sampled { sample, counters } => {
                self.timeline.push(sample);
                self.counters = counters;
                self.recent_latency.iter_mut().for_each(Histogram::reset);
            }
            Event::Resumed => self.restarts += 1,
        }
    }

    pub(super) fn sample(&self, seconds: f64, connected: u64) -> Sample {
        let [down, up] = [MessageDirection::Down, MessageDirection::Up].map(|way| {
            let recent = &self.recent_latency[way as usize];
            let quantile_ms =
                |quantile| (!recent.is_empty()).then(|| recent.value_at_quantile(quantile) as f64 / 1e3);
            let (stored, delivered) = (self.ledger.awaited(way), self.ledger.delivered(way));
            DirectionSample { stored, delivered, p50_ms: quantile_ms(0.5), p99_ms: quantile_ms(0.99) }
        });
        Sample { seconds, connected, down, up }
    }

    fn record_sent(&mut self, ids: &[Id]) {
        ids.iter().for_each(|(stream, sequence)| self.ledger.sent(*stream, *sequence));
    }

    fn record_arrivals(&mut self, observations: Vec<Observation>, at_us: u64) {
        for observation in observations {
            if let (Some((stream, _)), Arrival::First { made_us }) =
                (observation.id(), self.ledger.record(observation))
            {
                let latency_us = at_us.saturating_sub(made_us).max(1);
                self.latency[stream.way as usize].saturating_record(latency_us);
                self.recent_latency[stream.way as usize].saturating_record(latency_us);
            }
        }
    }
}

/// Creates a histogram for up to an hour in microseconds, with three significant digits.
#[expect(clippy::expect_used, reason = "1 < 3,600,000,000 and 3 digits are valid histogram bounds")]
pub(super) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 3_600_000_000, 3).expect("the bounds are fixed")
}
