//! The library's report of a fleet run.

use std::collections::BTreeMap;
use std::fmt;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::ledger::{DeliverySummary, MessageIdList};
use super::results::{DirectionPoint, DirectionResults, RUN_HARDSHIPS, Results};
use super::shared::Shared;

/// The results of a fleet run.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    /// Whether every message that was put arrived exactly once, intact and in order. For a self-test, whether
    /// exactly the injected faults were found.
    pub exact: bool,
    /// The reason why the run was abandoned before completion, if it was.
    pub gave_up: Option<String>,
    /// The seed for all random choices.
    pub seed: u64,
    /// The run id, as it appears in the payloads.
    pub run: String,
    /// The versions of the simulator and the device protocol.
    pub versions: Value,
    /// The options of the run.
    pub options: Value,
    /// The duration of the run.
    pub seconds: f64,
    /// The results for messages from MQ to devices.
    pub down: DirectionReport,
    /// The results for messages from devices to MQ.
    pub up: DirectionReport,
    /// The number of messages that were corrupted in transit.
    pub damaged: u64,
    /// The number of received messages that belong to other runs.
    pub foreign: u64,
    /// The messages that arrived at the wrong destination.
    pub astray: MessageIdList,
    /// The counts of injected faults and their consequences.
    pub hardships: BTreeMap<&'static str, u64>,
    /// The device library's counters. They may be too high after a device crash, and too low after a kill of
    /// the simulator. The verdict does not depend on them.
    pub devices: BTreeMap<&'static str, u64>,
    /// Whether this was a self-test of the ledger.
    pub self_test: bool,
    /// The samples taken during the run.
    pub timeline: Vec<Sample>,
}

/// The results for one direction.
#[derive(Debug, Clone, Serialize)]
pub struct DirectionReport {
    /// The number of messages that the run was configured to put.
    pub expected: u64,
    /// The number of messages that devices stored, in their inboxes or outboxes.
    pub stored: u64,
    /// The number of messages that were confirmed, by the devices or to them.
    pub confirmed: u64,
    /// The number of expired messages.
    pub expired: u64,
    /// The number of messages that were permanently refused or dead-lettered.
    pub rejected: u64,
    /// The ledger's results.
    #[serde(flatten)]
    pub account: DeliverySummary,
    /// The average delivery rate, until the last delivery.
    pub messages_per_second: f64,
    /// The time from when a message was due until the receiving application got it, less the time for which its
    /// device was switched off. For a reply, it is measured from the request.
    pub latency: Latency,
}

/// Latency percentiles, in milliseconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Latency {
    /// The number of measurements.
    pub count: u64,
    /// The median.
    pub p50_ms: f64,
    /// The 90th percentile.
    pub p90_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
    /// The 99.9th percentile.
    pub p999_ms: f64,
    /// The maximum.
    pub max_ms: f64,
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

pub(super) fn latency(times: &Histogram<u64>) -> Latency {
    if times.is_empty() {
        return Latency::default();
    }
    let quantile_ms = |quantile| times.value_at_quantile(quantile) as f64 / 1_000.0;
    Latency {
        count: times.len(),
        p50_ms: quantile_ms(0.5),
        p90_ms: quantile_ms(0.9),
        p99_ms: quantile_ms(0.99),
        p999_ms: quantile_ms(0.999),
        max_ms: times.max() as f64 / 1_000.0,
    }
}

impl Report {
    pub(super) fn new(shared: &Shared, results: Results) -> Self {
        let way = |DirectionResults {
                       expected,
                       stored,
                       confirmed,
                       expired,
                       rejected,
                       account,
                       messages_per_second,
                       latency,
                       ..
                   }| {
            DirectionReport {
                expected,
                stored,
                confirmed,
                expired,
                rejected,
                account,
                messages_per_second,
                latency,
            }
        };
        let sample = |DirectionPoint { stored, delivered, p50_ms, p99_ms, .. }| DirectionSample {
            stored,
            delivered,
            p50_ms,
            p99_ms,
        };
        let samples = results.timeline.into_iter().map(|point| Sample {
            seconds: point.seconds,
            connected: point.connected,
            down: sample(point.down),
            up: sample(point.up),
        });
        let hardships = shared.fault_counts().map(|(name, _)| name).into_iter().chain(RUN_HARDSHIPS);
        Self {
            exact: results.exact,
            gave_up: results.gave_up,
            seed: results.seed,
            run: results.run,
            versions: results.versions,
            options: results.options,
            seconds: results.seconds,
            down: way(results.down),
            up: way(results.up),
            damaged: results.damaged,
            foreign: results.foreign,
            astray: results.astray,
            hardships: hardships.map(|name| (name, results.hardships[name])).collect(),
            devices: shared
                .options
                .counts
                .list()
                .into_iter()
                .map(|(name, _)| (name, results.devices[name]))
                .collect(),
            self_test: results.self_test,
            timeline: samples.collect(),
        }
    }

    /// Renders the timeline as an SVG document.
    pub fn chart(&self) -> anyhow::Result<String> {
        self.to_results()?.chart()
    }

    /// The JSON form of a report is valid for [`Results`], which has defaults for its other fields.
    fn to_results(&self) -> serde_json::Result<Results> {
        serde_json::from_value(serde_json::to_value(self)?)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.to_results() {
            Ok(results) => results.fmt(f),
            // JSON cannot hold a figure that is not finite.
            Err(_) => write!(f, "{self:?}"),
        }
    }
}
