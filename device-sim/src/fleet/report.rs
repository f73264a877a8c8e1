//! A fleet's report, as JSON for scripts and as a table for people.

use std::collections::BTreeMap;
use std::fmt;

use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use hdrhistogram::Histogram;
use serde::Serialize;
use serde_json::{Value, json};

use super::inject;
use super::ledger::{DeliverySummary, MessageIdList};
use super::options::FleetOptions;
use super::payload::MessageDirection;
use super::run_state::Sample;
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
    /// The number of expired messages. Always 0, because a fleet's messages never expire.
    pub expired: u64,
    /// The number of messages that were permanently refused.
    pub rejected: u64,
    /// The ledger's results.
    #[serde(flatten)]
    pub account: DeliverySummary,
    /// The average delivery rate.
    pub messages_per_second: f64,
    /// The time from the put, or from switching on the device if that was later, until the receiving
    /// application got the message. For a reply, it is measured from the request.
    pub latency: Latency,
}

/// Latency percentiles, in milliseconds.
#[derive(Debug, Clone, Default, Serialize)]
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

/// Builds the report at the end of a run.
pub(super) fn build(shared: &Shared, gave_up: Option<String>) -> Report {
    let options = &shared.options;
    let seconds = shared.elapsed().as_secs_f64();
    let state = shared.run_state();
    let counted = |name: &str| state.counters.get(name).copied().unwrap_or(0);
    let ledger = &state.ledger;
    let (down, up) = (ledger.account(MessageDirection::Down), ledger.account(MessageDirection::Up));
    let way =
        |way: MessageDirection, account: DeliverySummary, stored, confirmed, rejected| DirectionReport {
            expected: options.expected(way),
            stored: counted(stored),
            confirmed: counted(confirmed),
            expired: 0,
            rejected: counted(rejected),
            messages_per_second: account.delivered as f64 / seconds,
            latency: latency(&state.latency[way as usize]),
            account,
        };
    let down = way(MessageDirection::Down, down, "stored", "confirmed", "refused");
    let up = way(MessageDirection::Up, up, "put", "taken", "put_refused");
    let (damaged, foreign, astray) = (ledger.damaged(), ledger.foreign(), ledger.astray());
    let is_clean = gave_up.is_none() && damaged == 0 && foreign == 0 && astray.count == 0;
    let is_all_put = |way: &DirectionReport| way.account.sent == way.expected;
    let is_down_valid = match options.self_test {
        true => inject::found_injected_faults(&down.account),
        false => down.account.is_exact(),
    };
    let is_exact = is_clean && is_down_valid && up.account.is_exact() && is_all_put(&down) && is_all_put(&up);
    let mut fault_counts = BTreeMap::from(shared.fault_counts().map(|(name, _)| (name, counted(name))));
    fault_counts.extend([("device_stores_lost", state.wipes), ("simulator_restarts", state.restarts.into())]);
    fault_counts.insert("repeats_at_qos_1", ledger.allowed_repeats());
    Report {
        exact: is_exact,
        gave_up,
        seed: options.seed,
        run: format!("{:016x}", shared.run),
        versions: json!({ "device-sim": env!("CARGO_PKG_VERSION"), "protocol": mqe::frame::VERSION }),
        options: shared.protocols.describe(describe(options)),
        seconds,
        down,
        up,
        damaged,
        foreign,
        astray,
        hardships: fault_counts,
        devices: options.counts.list().into_iter().map(|(name, _)| (name, counted(name))).collect(),
        timeline: state.timeline.clone(),
        self_test: options.self_test,
    }
}

fn describe(options: &FleetOptions) -> Value {
    let mut description = options.resume_key();
    description["gateway"] = json!(options.gateway);
    description["mq"] = json!(format!("{}/TCP/{}({})", options.mq.channel, options.mq.host, options.mq.port));
    description["online"] = json!(options.online);
    description["connections"] = json!(options.connections);
    description["arrivals"] = json!(options.arrivals.to_string());
    description["connect"] = json!(options.connect.to_string());
    description["connect_after"] = json!(options.devices_after);
    description["faults"] = json!(options.faults);
    description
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
    /// Returns the directions that the run used, with their display names.
    pub(super) fn directions(&self) -> Vec<(MessageDirection, &'static str, &DirectionReport)> {
        let up = if self.options["request_reply"] == true { "replies (round trip)" } else { "devices to MQ" };
        let both =
            [(MessageDirection::Down, "MQ to devices", &self.down), (MessageDirection::Up, up, &self.up)];
        both.into_iter().filter(|(.., report)| report.expected > 0).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED);
        table.set_header([
            "",
            "expected",
            "put",
            "delivered",
            "lost",
            "duplicated",
            "out of order",
            "phantom",
            "per second",
            "p50 ms",
            "p99 ms",
            "max ms",
        ]);
        for (_, name, way) in self.directions() {
            let account = &way.account;
            let mut row = vec![name.to_owned()];
            row.extend(
                [
                    way.expected,
                    account.sent,
                    account.delivered,
                    account.lost.count,
                    account.duplicated.count,
                    account.reordered.count,
                    account.phantom.count,
                ]
                .map(|count| count.to_string()),
            );
            row.push(format!("{:.0}", way.messages_per_second));
            let Latency { count, p50_ms, p99_ms, max_ms, .. } = way.latency;
            let time = |ms: f64| if count == 0 { "-".to_owned() } else { format!("{ms:.1}") };
            row.extend([p50_ms, p99_ms, max_ms].map(time));
            table.add_row(row);
        }
        writeln!(f, "{table}")?;
        for (_, name, way) in self.directions() {
            let account = &way.account;
            for (label, findings) in [
                ("lost", &account.lost),
                ("duplicated", &account.duplicated),
                ("out of order", &account.reordered),
                ("phantom", &account.phantom),
            ] {
                if findings.count > 0 {
                    let ids: Vec<&str> = findings.ids.iter().take(10).map(String::as_str).collect();
                    let more = findings.count - ids.len() as u64;
                    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
                    writeln!(f, "{name}: {label}: {}{more}", ids.join(", "))?;
                }
            }
        }
        if self.damaged > 0 || self.astray.count > 0 {
            writeln!(f, "damaged: {}; misrouted: {}", self.damaged, self.astray.count)?;
        }
        if self.foreign > 0 {
            writeln!(
                f,
                "{} messages were from another run; purge the devices, or use another --device-prefix",
                self.foreign
            )?;
        }
        let peak = self.timeline.iter().map(|sample| sample.connected).max().unwrap_or(0);
        writeln!(f, "{:.1} s, up to {peak} devices seen connected", self.seconds)?;
        let excused = [
            (
                "messages delivered to a lost store and again to its replacement",
                self.down.account.delivered_to_both.count,
            ),
            ("puts that were lost with their device's store", self.up.account.gone_with_store.count),
        ];
        let fault_counts = self.hardships.iter().map(|(name, count)| (*name, *count));
        for (name, count) in fault_counts.chain(excused).filter(|(_, count)| *count > 0) {
            writeln!(f, "{count:>8}  {}", name.replace('_', " ").replace("mq", "MQ").replace("qos", "QoS"))?;
        }
        if let Some(reason) = &self.gave_up {
            writeln!(f, "gave up: {reason}")?;
        }
        match (self.exact, self.self_test) {
            (true, false) if self.hardships.get("repeats_at_qos_1").is_some_and(|count| *count > 0) => {
                write!(f, "exact: nothing lost, nothing duplicated except at QoS 1, order kept")
            }
            (true, false) => write!(f, "exact: nothing lost, nothing duplicated, order kept"),
            (true, true) => {
                write!(f, "self-test: the ledger found the lost, the duplicated and the swapped message")
            }
            (false, true) => {
                write!(f, "self-test FAILED: the ledger did not report exactly the injected faults")
            }
            (false, false) => write!(f, "NOT EXACT; seed={}", self.seed),
        }
    }
}
