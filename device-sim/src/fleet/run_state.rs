//! The state of a fleet run. It changes only through events, so replaying the event journal restores it after
//! the simulator is killed.

use std::collections::{BTreeMap, HashMap};

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::external::{ExternalLedger, ExternalMessage};
use super::kinds::KindTimings;
use super::ledger::{Arrival, Ledger, Observation};
use super::payload::{Id, MessageDirection};
use super::plan::Plan;
use super::results::{DirectionPoint, Point};

/// The longest time that can be measured, about 50 days.
pub(super) const LATENCY_US_MAX: u64 = 1 << 42;

/// A change to the run's state. Times are in microseconds since the start of the run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Event {
    /// A device's application received these messages.
    Took { device: u32, got: Vec<Observation>, at_us: u64 },
    /// The device's store has marked all received messages as consumed.
    Used { device: u32 },
    /// A device received a message of the user's application. `latency_us` is the total, and the part offline.
    TookExternal { device: u32, message: ExternalMessage, latency_us: Option<(u64, u64)>, at_us: u64 },
    /// The gateway accepted or refused puts of a device.
    Decided { got: Vec<Observation>, at_us: u64 },
    /// A device that has made `after` puts is about to add these to its outbox.
    Putting { device: u32, after: u64, ids: Vec<Id>, at_us: u64 },
    /// These messages were added to a device's outbox, or are put to a group by another shard.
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
    Sampled { sample: Point, counters: BTreeMap<String, u64> },
    /// The simulator was restarted.
    Resumed,
}

/// The messages that a unit of work put and got.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct UnitOfWork {
    pub(super) sent: Vec<Id>,
    pub(super) got: Vec<Observation>,
}

/// The persistent state of a device's application.
#[derive(Debug, Clone, Default)]
pub(super) struct DeviceAppState {
    /// Received messages that the store may not have marked as consumed, and so may deliver again.
    pub(super) redeliverable: Vec<Id>,
    /// The number of puts made with the device's first store, if that store has been lost.
    pub(super) puts_before_wipe: Option<u64>,
    /// The fields of the latest [`Event::Putting`].
    pub(super) putting: Option<(u64, Vec<Id>)>,
}

/// The persistent state of an MQ application.
#[derive(Debug, Clone, Default)]
pub(super) struct MqAppState {
    pub(super) generation: Option<u32>,
    pub(super) committed: u64,
    pub(super) prepared: UnitOfWork,
}

/// The measured times of one direction, in microseconds.
#[derive(Debug)]
pub(super) struct Timings {
    pub(super) put_to_delivery: Histogram<u64>,
    pub(super) once_online: Histogram<u64>,
    /// The same since the last sample.
    recent_put_to_delivery: Histogram<u64>,
    recent_once_online: Histogram<u64>,
    pub(super) last_put_us: u64,
    pub(super) last_delivery_us: u64,
}

impl Timings {
    fn new() -> Self {
        Self {
            put_to_delivery: histogram(),
            once_online: histogram(),
            recent_put_to_delivery: histogram(),
            recent_once_online: histogram(),
            last_put_us: 0,
            last_delivery_us: 0,
        }
    }

    fn record(&mut self, total: u64, online: u64) {
        self.put_to_delivery.saturating_record(total);
        self.recent_put_to_delivery.saturating_record(total);
        self.once_online.saturating_record(online);
        self.recent_once_online.saturating_record(online);
    }
}

#[derive(Debug)]
pub(super) struct RunState {
    pub(super) ledger: Ledger,
    pub(super) external: ExternalLedger,
    devices: HashMap<u32, DeviceAppState>,
    pub(super) applications: HashMap<String, MqAppState>,
    /// Indexed by [`MessageDirection`].
    pub(super) timings: [Timings; 2],
    pub(super) kind_timings: KindTimings,
    pub(super) timeline: Vec<Point>,
    pub(super) counters: BTreeMap<String, u64>,
    pub(super) wipes: u64,
    pub(super) restarts: u32,
}

impl RunState {
    pub(super) fn new(run: u64, plan: &Plan) -> Self {
        Self {
            ledger: Ledger::new(run),
            devices: HashMap::new(),
            applications: HashMap::new(),
            external: ExternalLedger::default(),
            timings: [Timings::new(), Timings::new()],
            kind_timings: KindTimings::new(plan),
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
            Event::TookExternal { device, message, latency_us, at_us } => {
                if self.external.record(device, message) {
                    self.record_delivery(MessageDirection::Down, device, at_us, latency_us);
                }
            }
            Event::Decided { got, at_us } => self.record_arrivals(got, at_us),
            Event::Putting { device, after, ids, at_us } => {
                self.device(device).putting = Some((after, ids));
                self.timings[MessageDirection::Up as usize].last_put_us = at_us;
            }
            Event::Sent(ids) => self.record_sent(&ids),
            Event::Wiped { device, puts, confirming, putting } => {
                *self.device(device) =
                    DeviceAppState { puts_before_wipe: Some(puts), ..DeviceAppState::default() };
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
                if !sent.is_empty() {
                    self.timings[MessageDirection::Down as usize].last_put_us = at_us;
                }
                self.record_sent(&sent);
                self.record_arrivals(observations, at_us);
            }
            Event::Sampled { sample, counters } => {
                self.timeline.push(sample);
                self.counters = counters;
                for timings in &mut self.timings {
                    timings.recent_put_to_delivery.reset();
                    timings.recent_once_online.reset();
                }
            }
            Event::Resumed => self.restarts += 1,
        }
    }

    pub(super) fn delivered(&self, way: MessageDirection) -> u64 {
        self.ledger.delivered(way) + if way == MessageDirection::Down { self.external.delivered } else { 0 }
    }

    /// Returns the latest puts of all senders, which can arrive before their senders know that they succeeded.
    pub(super) fn prepared_puts(&self) -> impl Iterator<Item = Id> {
        let by_devices = self.devices.values().flat_map(|device| &device.putting).flat_map(|(_, ids)| ids);
        self.applications
            .values()
            .flat_map(|application| &application.prepared.sent)
            .chain(by_devices)
            .copied()
    }

    pub(super) fn sample(&self, plan: &Plan, seconds: f64, connected: u64) -> Point {
        let [down, up] = [MessageDirection::Down, MessageDirection::Up].map(|way| {
            let quantile_ms = |times: &Histogram<u64>, quantile| {
                (!times.is_empty()).then(|| times.value_at_quantile(quantile) as f64 / 1e3)
            };
            let overdue = plan.flows(way).iter().filter(|flow| flow.schedule.is_paced()).map(|flow| {
                flow.due_by(plan.shard, seconds).saturating_sub(self.ledger.sent_in_flow(way, flow.number))
            });
            let timings = &self.timings[way as usize];
            DirectionPoint {
                due: self.ledger.put(way) + overdue.sum::<u64>(),
                put: self.ledger.put(way),
                stored: self.ledger.awaited(way),
                delivered: self.delivered(way),
                p50_ms: quantile_ms(&timings.recent_once_online, 0.5),
                p99_ms: quantile_ms(&timings.recent_once_online, 0.99),
                put_to_delivery_p99_ms: quantile_ms(&timings.recent_put_to_delivery, 0.99),
            }
        });
        Point { seconds, connected, down, up }
    }

    fn record_sent(&mut self, ids: &[Id]) {
        ids.iter().for_each(|id| self.ledger.sent_next(*id));
    }

    fn record_arrivals(&mut self, observations: Vec<Observation>, at_us: u64) {
        for observation in observations {
            if let (Observation::Message((stream, _), due_us, offline_us), Arrival::First { .. }) =
                (observation, self.ledger.record(observation))
            {
                let latency_us = at_us.checked_sub(due_us).map(|total| (total, offline_us));
                self.record_delivery(stream.way, stream.device, at_us, latency_us);
            }
        }
    }

    /// Records the times of a message's first arrival. `latency_us` is the total, and the part offline.
    fn record_delivery(
        &mut self,
        way: MessageDirection,
        device: u32,
        at_us: u64,
        latency_us: Option<(u64, u64)>,
    ) {
        let timings = &mut self.timings[way as usize];
        timings.last_delivery_us = at_us;
        let Some((total, offline)) = latency_us else { return };
        let online = total.saturating_sub(offline).max(1);
        let total = total.max(1);
        timings.record(total, online);
        if way == MessageDirection::Down {
            self.kind_timings.record(device, total, online);
        }
    }
}

/// Creates a histogram for microseconds, with three significant digits.
#[expect(clippy::expect_used, reason = "the bounds are valid constants")]
pub(super) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 3).expect("the bounds are fixed")
}

/// Returns the number of times that each value occurred, from which the histograms of shards can be added.
pub(super) fn value_counts(times: &Histogram<u64>) -> BTreeMap<u64, u64> {
    times.iter_recorded().map(|it| (it.value_iterated_to(), it.count_at_value())).collect()
}
