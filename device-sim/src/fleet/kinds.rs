//! The statistics of each kind of device in a scenario. They show a slow minority, which the totals hide.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use hdrhistogram::Histogram;
use mqe_device::Traffic;
use serde::{Deserialize, Serialize};

use super::ledger::Outcome;
use super::payload::MessageDirection::Down;
use super::plan::Plan;
use super::report::{Latency, latency};
use super::run_state::{RunState, histogram, value_counts};

/// The results for the messages to one kind of device.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct KindResults {
    pub(super) name: String,
    pub(super) devices: u64,
    /// The number of distinct messages that arrived.
    pub(super) received: u64,
    /// The number of messages that were put and have not arrived, other than expired and replaced ones.
    pub(super) missing: u64,
    /// The bytes that the devices read from their connections, after decryption.
    pub(super) received_bytes: u64,
    pub(super) connections: u64,
    pub(super) put_to_delivery: Latency,
    /// Delivery once online.
    pub(super) latency: Latency,
    /// For a shard, the number of times that each value of the two latencies occurred, in microseconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) histograms: Vec<BTreeMap<u64, u64>>,
}

/// The latencies of the messages to each kind, in microseconds.
#[derive(Debug)]
pub(super) struct KindTimings {
    /// The device number after the last of each kind.
    ends: Vec<u32>,
    /// Put to delivery and once online, for each kind that has received a message.
    histograms: BTreeMap<usize, [Histogram<u64>; 2]>,
}

impl KindResults {
    /// Returns the results of each kind, or none if the run has no scenario.
    pub(super) fn collect(plan: &Plan, state: &RunState) -> Vec<Self> {
        if plan.scenario.is_none() {
            return Vec::new();
        }
        let mut kinds =
            Vec::from_iter((0..plan.kinds.len()).map(|index| Self::collect_one(plan, state, index)));
        for (stream, outcome) in state.ledger.outcomes(Down) {
            kinds[plan.kind_index(stream.device)].missing +=
                u64::from(matches!(outcome, Outcome::DeadLettered(_)));
        }
        kinds
    }

    fn collect_one(plan: &Plan, state: &RunState, index: usize) -> Self {
        let kind = &plan.kinds[index];
        let devices = plan.shard.select(kind.numbers.clone());
        let [received_bytes, connections] =
            counter_names(index).map(|name| state.counters.get(&name).copied().unwrap_or(0));
        let mut results = Self {
            name: kind.name.clone(),
            devices: devices.len() as u64,
            received_bytes,
            connections,
            ..Self::default()
        };
        if let Some(checks) = &plan.external {
            let (summary, _) =
                state.external.summarize(plan, devices, checks.messages_per_device.unwrap_or(0));
            results.received = summary.delivered;
            results.missing = summary.lost.count;
        } else {
            for device in devices {
                results.received += state.ledger.delivered_to(device);
                results.missing += state.ledger.awaited_for(Down, device).count() as u64;
            }
        }
        if let Some(histograms) = state.kind_timings.histograms.get(&index) {
            [results.put_to_delivery, results.latency] = histograms.each_ref().map(latency);
            if plan.shard.count > 1 {
                results.histograms = histograms.each_ref().map(value_counts).into();
            }
        }
        results
    }
}

impl KindTimings {
    pub(super) fn new(plan: &Plan) -> Self {
        Self { ends: plan.kinds.iter().map(|kind| kind.numbers.end).collect(), histograms: BTreeMap::new() }
    }

    pub(super) fn record(&mut self, device: u32, total_us: u64, online_us: u64) {
        let kind = self.ends.partition_point(|end| *end <= device);
        let [total, online] = self.histograms.entry(kind).or_insert_with(|| [histogram(), histogram()]);
        total.saturating_record(total_us);
        online.saturating_record(online_us);
    }
}

/// Returns a kind's traffic as counters of the journal, so that it is kept when the run is resumed.
pub(super) fn traffic_counters(kind: usize, traffic: &Traffic) -> impl Iterator<Item = (String, u64)> {
    let counts = [&traffic.received_bytes, &traffic.connections].map(|count| count.load(Ordering::Relaxed));
    counter_names(kind).into_iter().zip(counts)
}

fn counter_names(kind: usize) -> [String; 2] {
    ["received_bytes", "connections"].map(|name| format!("kind {kind} {name}"))
}

#[cfg(test)]
mod tests {
    use super::super::ledger::Observation;
    use super::super::payload::Stream;
    use super::super::plan::Kind;
    use super::super::results::{Point, Results, ScenarioInfo};
    use super::super::run_state::Event;
    use super::*;

    #[test]
    fn each_kind_has_its_own_statistics() {
        let kind = |name: &str, numbers| Kind { name: name.to_owned(), numbers, ..Kind::default() };
        let plan = Plan {
            scenario: Some(ScenarioInfo::default()),
            kinds: vec![kind("town", 1..3), kind("rural", 3..7)],
            ..Plan::default()
        };
        let id = |device| (Stream { way: Down, device, queue: 1 }, 1);
        let mut state = RunState::new(1, &plan);
        state.apply(Event::Sent((1..7).map(id).collect()));
        for (device, at_us) in [(1, 100), (2, 200), (3, 2_000), (3, 9_000)] {
            state.apply(Event::Took {
                device,
                got: vec![Observation::Message(id(device), 0, at_us / 2)],
                at_us,
            });
        }
        let ended = [(4, Outcome::Expired), (5, Outcome::DeadLettered(2030))];
        let got = ended.map(|(device, outcome)| Observation::Ended(id(device), outcome)).into();
        state.apply(Event::Decided { got, at_us: 0 });
        let traffic = Traffic::default();
        traffic.received_bytes.store(3 << 19, Ordering::Relaxed);
        traffic.connections.store(9, Ordering::Relaxed);
        state.apply(Event::Sampled {
            sample: Point::default(),
            counters: traffic_counters(1, &traffic).collect(),
        });

        let results = Results { kinds: KindResults::collect(&plan, &state), ..Results::default() };
        let [counts, latencies] =
            results.kind_tables().map(|rows| Vec::from_iter(rows[1..].iter().map(|row| row.join("|"))));
        assert_eq!(counts, ["town|2|2|0|0 B|0", "rural|4|1|2|1.5 MiB|9"]);
        assert_eq!(latencies[1], "rural|1.0 ms|1.0 ms|1.0 ms|1.0 ms");
        assert_eq!(Vec::from_iter(results.kinds.iter().map(|kind| kind.put_to_delivery.max_ms)), [0.2, 2.0]);
        assert!(results.to_string().lines().all(|line| line.chars().count() <= 80));
    }
}
