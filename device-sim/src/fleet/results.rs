//! Everything that a run measured, and its verdict. This is the JSON report of the command line, a superset of the
//! library's [`Report`](super::Report), whose fields are documented there.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::external::ExternalChecks;
use super::inject;
use super::kinds::KindResults;
use super::ledger::{DeliverySummary, MessageIdList, Outcome};
use super::pattern::Pattern;
use super::payload::{MessageDirection, Stream};
use super::plan::Shard;
use super::report::{Latency, latency};
use super::run_state::{RunState, value_counts};
use super::shared::{Shared, lock};
use super::thresholds::{Threshold, ThresholdResult};

/// How a run ended.
#[derive(Debug, Clone)]
pub(crate) enum Ending {
    Completed,
    /// Nothing moved any more.
    Stalled(String),
    /// It was stopped with messages in transit, so none can be called lost.
    Interrupted(String),
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Results {
    /// Whether the run was exact and met its thresholds.
    pub(crate) passed: bool,
    pub(crate) exact: bool,
    pub(crate) gave_up: Option<String>,
    pub(super) interrupted: bool,
    pub(super) thresholds: Vec<ThresholdResult>,
    pub(super) warnings: Vec<String>,
    pub(super) scenario: Option<ScenarioInfo>,
    pub(super) devices_only: Option<ExternalChecks>,
    pub(crate) seed: u64,
    pub(super) run: String,
    pub(super) versions: Value,
    pub(super) options: Value,
    pub(super) started_unix_us: u64,
    pub(super) seconds: f64,
    pub(super) down: DirectionResults,
    pub(super) up: DirectionResults,
    /// The statistics of each kind of device in a scenario.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) kinds: Vec<KindResults>,
    pub(super) connect_latency: Latency,
    pub(super) damaged: u64,
    pub(super) foreign: u64,
    /// The number of messages of the user's application that lack the sequence property.
    pub(super) unnumbered: u64,
    /// The numbers of those messages that the devices reported as `applied`, and as `failed`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) results: BTreeMap<String, u64>,
    pub(super) astray: MessageIdList,
    pub(super) hardships: BTreeMap<String, u64>,
    pub(super) devices: BTreeMap<String, u64>,
    pub(super) self_test: bool,
    pub(super) timeline: Vec<Point>,
    /// Set if these are the results of one of several shards.
    pub(super) shard: Option<Shard>,
    /// For a shard, the number of times that each value of [`Results::latencies`] occurred, in microseconds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) histograms: Vec<BTreeMap<u64, u64>>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct DirectionResults {
    pub(super) expected: u64,
    pub(super) stored: u64,
    pub(super) confirmed: u64,
    pub(super) expired: u64,
    /// The expired messages to which the scenario gave no expiry.
    pub(super) expired_unexpectedly: u64,
    pub(super) rejected: u64,
    #[serde(flatten)]
    pub(super) account: DeliverySummary,
    pub(super) replaced: u64,
    /// The numbers of messages by reason code.
    pub(super) dead_lettered: BTreeMap<String, u64>,
    pub(super) refused: BTreeMap<String, u64>,
    pub(super) waiting: MessageIdList,
    pub(super) requested_per_second: Option<f64>,
    pub(super) put_per_second: Option<f64>,
    pub(super) messages_per_second: f64,
    pub(super) peak_backlog: u64,
    pub(super) put_to_delivery: Latency,
    /// Delivery once online.
    pub(super) latency: Latency,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct ScenarioInfo {
    pub(super) name: String,
    /// Equal for runs of the same devices and messages.
    pub(super) fingerprint: String,
    /// The duration in real time.
    pub(super) seconds: f64,
    pub(super) speed: f64,
    pub(super) start_second_of_day: Option<f64>,
    /// The name and number of each kind of device.
    pub(super) kinds: Vec<(String, u64)>,
    pub(super) events: Vec<TimedEvent>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct TimedEvent {
    pub(super) seconds: f64,
    pub(super) until_seconds: Option<f64>,
    pub(super) text: String,
}

/// A superset of [`Sample`](super::Sample).
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Point {
    pub(super) seconds: f64,
    pub(super) connected: u64,
    pub(super) down: DirectionPoint,
    pub(super) up: DirectionPoint,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct DirectionPoint {
    pub(super) due: u64,
    pub(super) put: u64,
    pub(super) stored: u64,
    pub(super) delivered: u64,
    pub(super) p50_ms: Option<f64>,
    pub(super) p99_ms: Option<f64>,
    pub(super) put_to_delivery_p99_ms: Option<f64>,
}

impl Point {
    pub(super) fn way(&self, way: MessageDirection) -> &DirectionPoint {
        if way == MessageDirection::Down { &self.down } else { &self.up }
    }
}

impl DirectionPoint {
    /// Returns the number of messages that are due and have not arrived, whether or not they could be put.
    pub(super) fn backlog(&self) -> u64 {
        self.stored.saturating_add(self.due.saturating_sub(self.put))
    }
}

impl ScenarioInfo {
    /// Returns the scenario's time of day at a real time, if it has a clock.
    pub(super) fn clock(&self, seconds: f64) -> Option<String> {
        let minutes = (self.start_second_of_day? + seconds * self.speed).round() as u64 / 60;
        Some(format!("{:02}:{:02}", minutes / 60 % 24, minutes % 60))
    }
}

impl Results {
    pub(super) fn collect(shared: &Shared, ending: &Ending) -> Self {
        let (Shared { options, plan, .. }, mut state) = (shared, shared.run_state());
        // A message that has arrived is no phantom just because the run stopped before its sender had the answer.
        if !matches!(ending, Ending::Completed) {
            for id in Vec::from_iter(state.prepared_puts().filter(|id| state.ledger.has_arrived(*id))) {
                state.ledger.sent(id.0, id.1);
            }
        }
        let counted =
            |(name, _): (&str, u64)| (name.to_owned(), state.counters.get(name).copied().unwrap_or(0));
        let (seconds, connect_times, [down, up]) =
            (shared.elapsed().as_secs_f64(), shared.connect_times(), &state.timings);
        let mut results = Self {
            gave_up: match ending {
                Ending::Completed => None,
                Ending::Stalled(reason) | Ending::Interrupted(reason) => Some(reason.clone()),
            },
            interrupted: matches!(ending, Ending::Interrupted(_)),
            warnings: lock(&shared.warnings)
                .iter()
                .cloned()
                .chain(shared.bottlenecks.warnings(seconds, state.restarts))
                .collect(),
            scenario: plan.scenario.clone(),
            devices_only: plan.external.clone(),
            seed: options.seed,
            run: format!("{:016x}", shared.run),
            versions: json!({ "device-sim": env!("CARGO_PKG_VERSION"), "protocol": mqe::frame::VERSION }),
            options: describe_options(shared),
            started_unix_us: shared.begun_us,
            seconds,
            down: DirectionResults::collect(shared, &state, MessageDirection::Down, ending),
            up: DirectionResults::collect(shared, &state, MessageDirection::Up, ending),
            kinds: KindResults::collect(plan, &state),
            damaged: state.ledger.damaged(),
            foreign: state.ledger.foreign(),
            astray: state.ledger.astray(),
            hardships: shared.fault_counts().map(counted).into(),
            devices: options.counts.list().into_iter().map(counted).collect(),
            self_test: options.self_test,
            timeline: state.timeline.clone(),
            shard: Some(plan.shard).filter(|shard| shard.count > 1),
            ..Self::default()
        };
        let mut repeats = state.ledger.allowed_repeats();
        if let Some(checks) = &plan.external {
            let expected = checks.messages_per_device.unwrap_or(0);
            (results.down.account, repeats) = state.external.summarize(
                plan,
                plan.devices(),
                if results.gave_up.is_none() { expected } else { 0 },
            );
            results.down.expected = expected * plan.devices().len() as u64;
            results.unnumbered = checks.sequence_property.as_ref().map_or(0, |_| state.external.unnumbered);
            results.results.clone_from(&state.external.results);
            let untimed = state.external.delivered - down.put_to_delivery.len();
            if let (Some(name), 1..) = (&checks.time_property, untimed) {
                results.warnings.push(format!(
                    "{name} was missing, in the future or not in milliseconds in {untimed} of the messages, which have no latency"
                ));
            }
        }
        let names = RUN_HARDSHIPS.map(str::to_owned);
        results.hardships.extend(names.into_iter().zip([state.wipes, state.restarts.into(), repeats]));
        let histograms =
            [&down.put_to_delivery, &down.once_online, &up.put_to_delivery, &up.once_online, &*connect_times];
        results
            .latencies()
            .into_iter()
            .zip(histograms)
            .for_each(|(summary, times)| *summary = latency(times));
        if results.shard.is_some() {
            results.histograms = histograms.map(value_counts).into();
        }
        if plan.has_groups()
            && plan.devices().any(|device| shared.device(device).has_probe.load(Ordering::Relaxed))
            && results.down.waiting.count > 0
        {
            results.warnings.push(
                "if messages to a group are waiting, check that the gateway's group contains the devices"
                    .to_owned(),
            );
        }
        results.judge(&plan.thresholds);
        results
    }

    pub(super) fn latencies(&mut self) -> [&mut Latency; 5] {
        let Self { down, up, connect_latency, .. } = self;
        [
            &mut down.put_to_delivery,
            &mut down.latency,
            &mut up.put_to_delivery,
            &mut up.latency,
            connect_latency,
        ]
    }

    /// Derives the peaks and the verdict from the other fields.
    pub(super) fn judge(&mut self, thresholds: &[Threshold]) {
        let peak = |way| self.timeline.iter().map(|point| point.way(way).backlog()).max().unwrap_or(0);
        (self.down.peak_backlog, self.up.peak_backlog) =
            (peak(MessageDirection::Down), peak(MessageDirection::Up));
        // A threshold on undelivered messages takes the place of the rule that there must be none.
        let has_failures = [("down", &self.down), ("up", &self.up)].iter().any(|(name, way)| {
            [
                ("dead_lettered", way.dead_lettered.len() as u64),
                ("refused", way.refused.len() as u64),
                ("expired", way.expired_unexpectedly),
            ]
            .iter()
            .any(|(metric, count)| {
                *count > 0 && thresholds.iter().all(|it| it.metric() != format!("{name}.{metric}"))
            })
        });
        let (down, up) = (&self.down.account, &self.up.account);
        let has_all_puts = match self.devices_only {
            Some(_) => down.delivered > 0 || up.delivered > 0 || self.shard.is_some(),
            None => down.sent == self.down.expected,
        };
        self.exact = self.gave_up.is_none()
            && [self.damaged, self.astray.count, self.unnumbered] == [0; 3]
            && if self.self_test { inject::found_injected_faults(down) } else { down.is_exact() }
            && up.is_exact()
            && up.sent == self.up.expected
            && (self.foreign == 0 || self.options["take_leftovers"] == true)
            && has_all_puts
            && !has_failures;
        self.thresholds = thresholds.iter().map(|threshold| threshold.evaluate(self)).collect();
        self.passed = self.exact && self.thresholds.iter().all(|threshold| threshold.passed != Some(false));
    }

    pub(super) fn peak_connected(&self) -> u64 {
        self.timeline.iter().map(|point| point.connected).max().unwrap_or(0)
    }

    /// Returns the directions that the run used, with their display names.
    pub(super) fn directions(&self) -> Vec<(MessageDirection, &'static str, &DirectionResults)> {
        let name =
            if self.options["request_reply"] == true { "replies (round trip)" } else { "devices to MQ" };
        let has_down = self.down.expected > 0 || self.devices_only.is_some() || self.up.expected == 0;
        let down = has_down.then_some((MessageDirection::Down, "MQ to devices", &self.down));
        down.into_iter()
            .chain((self.up.expected > 0).then_some((MessageDirection::Up, name, &self.up)))
            .collect()
    }
}

/// The entries of `hardships` that come from the run's state instead of a counter.
pub(super) const RUN_HARDSHIPS: [&str; 3] = ["device_stores_lost", "simulator_restarts", "repeats_at_qos_1"];

impl DirectionResults {
    fn collect(shared: &Shared, state: &RunState, way: MessageDirection, ending: &Ending) -> Self {
        let (Shared { options, plan, .. }, ledger, is_down) =
            (shared, &state.ledger, way == MessageDirection::Down);
        let is_lost = |stream: Stream, is_overtaken: bool| match ending {
            Ending::Completed => true,
            Ending::Interrupted(_) => false,
            Ending::Stalled(_) if !is_down => {
                is_overtaken
                    || shared.drained_getters.load(Ordering::Relaxed) == u64::from(options.mq_connections)
            }
            // A probe can overtake a message to a group, and only the first shard gets the reports about it.
            Ending::Stalled(_)
                if plan.down_flow(stream.queue).is_some_and(|flow| flow.delivery.group.is_some()) =>
            {
                is_overtaken && plan.shard.number == 1
            }
            Ending::Stalled(_) => {
                is_overtaken || shared.device(stream.device).has_probe.load(Ordering::Relaxed)
            }
        };
        let (account, waiting) = ledger.summarize(way, |id| plan.message_name(id), is_lost);
        let counters =
            if is_down { ["stored", "confirmed", "refused"] } else { ["put", "taken", "put_refused"] };
        let [stored, confirmed, rejected] =
            counters.map(|name| state.counters.get(name).copied().unwrap_or(0));
        // Each request is owed a reply, unless it is known not to arrive.
        let has_reply = |number| plan.down_flow(number).is_some_and(|flow| flow.delivery.reply.is_some());
        let requests = plan.flows(MessageDirection::Down).iter().filter(|flow| has_reply(flow.number));
        let ended =
            ledger.outcomes(MessageDirection::Down).filter(|(stream, _)| has_reply(stream.queue)).count()
                as u64;
        let owed = requests.map(|flow| flow.due_by(plan.shard, f64::MAX)).sum::<u64>().saturating_sub(ended);
        let expected = plan.scheduled(way) + if is_down { 0 } else { owed + ledger.sent_in_flow(way, 0) };

        // A rate covers the planned time, or the time until its last message if that is longer.
        let steady =
            if let Pattern::Steady(rate) = options.arrivals { Some(expected as f64 / rate) } else { None };
        let (last, timings) =
            (state.timeline.last().cloned().unwrap_or_default(), &state.timings[way as usize]);
        let is_cut_short = !matches!(ending, Ending::Completed) || plan.external.is_some();
        let planned = plan
            .duration()
            .or(steady)
            .map(|planned| if is_cut_short { planned.min(last.seconds) } else { planned });
        let rate = |count: u64, last_us: u64| {
            count as f64 / (last_us as f64 / 1e6).max(planned.unwrap_or(0.0)).max(1e-6)
        };
        let has_puts = !is_down || plan.external.is_none();
        let mut results = Self {
            expected,
            stored,
            confirmed,
            rejected,
            requested_per_second: planned.filter(|_| has_puts).map(|_| rate(last.way(way).due, 0)),
            put_per_second: has_puts.then(|| rate(account.sent, timings.last_put_us)),
            messages_per_second: rate(state.delivered(way), timings.last_delivery_us),
            account,
            waiting,
            ..Self::default()
        };
        for (stream, outcome) in ledger.outcomes(way) {
            match outcome {
                Outcome::DeadLettered(reason) => {
                    *results.dead_lettered.entry(reason.to_string()).or_default() += 1;
                }
                Outcome::Refused(reason) => *results.refused.entry(reason.to_string()).or_default() += 1,
                Outcome::Replaced => results.replaced += 1,
                Outcome::Expired => {
                    results.expired += 1;
                    results.expired_unexpectedly +=
                        u64::from(plan.down_flow(stream.queue).is_none_or(|it| it.delivery.expiry.is_none()));
                }
            }
        }
        results.rejected += results.dead_lettered.values().sum::<u64>();
        results
    }
}

fn describe_options(Shared { options, protocols, plan, .. }: &Shared) -> Value {
    let mut description = plan.resume_key(options, protocols);
    description["gateway"] = json!(options.gateway);
    description["mq"] = json!(format!("{}/TCP/{}({})", options.mq.channel, options.mq.host, options.mq.port));
    description["connections"] = json!(options.connections);
    description["faults"] = json!(options.faults);
    description["take_leftovers"] = json!(plan.takes_leftovers);
    if plan.scenario.is_none() {
        description["online"] = json!(options.online);
        description["arrivals"] = json!(options.arrivals.to_string());
        description["connect"] = json!(options.connect.to_string());
        description["connect_after"] = json!(options.devices_after);
    }
    description
}
