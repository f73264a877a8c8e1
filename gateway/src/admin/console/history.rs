//! Recent samples of the service's counters, from which the overview page computes its rates and charts.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::time::MissedTickBehavior;

use super::api_client::{ApiClient, target};
use super::cache::Cache;
use super::chart::{self, Series};
use super::session::lock;
use crate::admin::AdminService;
use crate::clock;
use crate::schema::{Problem, StatusReport};

const INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of samples, which covers 15 minutes.
const SAMPLES_MAX: usize = 181;

#[derive(Debug, Clone, Copy)]
struct Sample {
    at: Instant,
    wall_ms: u64,
    backlog: u64,
    connected: u64,
    exit_calls: u64,
    accepted: u64,
    delivered: u64,
    from_devices: u64,
}

impl Sample {
    fn from_status(status: &StatusReport) -> Self {
        let count = |name: &str| status.area.ends.get(name).copied().unwrap_or(0);
        Self {
            at: clock::instant(),
            wall_ms: clock::now().wall_ms,
            backlog: status.area.messages,
            connected: status.device_connections,
            exit_calls: status.exits.first().map_or(0, |exit| exit.calls),
            accepted: count("accepted"),
            delivered: count("delivered"),
            from_devices: count("put_taken"),
        }
    }
}

/// Returns the service's status. A refresh gets the latest sample, so that open pages do not scan the devices.
pub(super) async fn status(api: &ApiClient) -> Result<Value, Problem> {
    api.get_shared(target(&["status"], &[]), 2 * INTERVAL).await
}

#[derive(Default)]
pub(super) struct History {
    samples: Mutex<VecDeque<Sample>>,
    gateway: Mutex<String>,
}

impl History {
    /// Takes samples until the future is dropped.
    pub(super) async fn record(self: Arc<Self>, backend: Arc<dyn AdminService>, cache: Arc<Cache>) {
        let mut ticks = tokio::time::interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let Ok((status, _)) = backend.status_and_health().await else { continue };
            cache.insert(target(&["status"], &[]), json!(status));
            let mut samples = lock(&self.samples);
            if samples.len() == SAMPLES_MAX {
                samples.pop_front();
            }
            samples.push_back(Sample::from_status(&status));
            *lock(&self.gateway) = status.gateway;
        }
    }

    /// Returns the gateway's name.
    pub(super) fn gateway(&self) -> String {
        lock(&self.gateway).clone()
    }

    /// Returns the latest rates, and the charts as SVG.
    pub(super) fn summary(&self) -> Value {
        let samples = Vec::from(lock(&self.samples).clone());
        let Some(last) = samples.last() else { return json!({ "rates": {}, "charts": {} }) };
        let age = |sample: &Sample| -last.at.duration_since(sample.at).as_secs_f64();
        let level = |value: fn(&Sample) -> u64| -> Series {
            samples.iter().map(|sample| (age(sample), value(sample) as f64)).collect()
        };
        // The subtraction saturates because the exit counters reset when the exits restart.
        let rate = |count: fn(&Sample) -> u64| -> Series {
            let per_second = |old: &Sample, new: &Sample| {
                count(new).saturating_sub(count(old)) as f64 / (age(new) - age(old)).max(0.001)
            };
            samples.windows(2).map(|pair| (age(&pair[1]), per_second(&pair[0], &pair[1]))).collect()
        };
        let rates = [rate(|s| s.accepted), rate(|s| s.delivered), rate(|s| s.from_devices)];
        let latest = |series: &Series| series.last().map(|(_, value)| *value);
        // The script shows the values under the pointer. Each point is its time followed by its values.
        let chart = |lines: &[Series]| {
            let point = |(index, sample): (usize, &Sample)| {
                let values = lines.iter().map(|line| (line[index].1 * 10.0).round() / 10.0);
                Value::from_iter([sample.wall_ms as f64].into_iter().chain(values))
            };
            let points = samples[samples.len() - lines[0].len()..].iter().enumerate().map(point);
            json!({ "svg": chart::line_chart(lines), "points": Value::from_iter(points).to_string() })
        };
        json!({
            "rates": {
                "accepted": latest(&rates[0]),
                "delivered": latest(&rates[1]),
                "from_devices": latest(&rates[2]),
                "exits": latest(&rate(|s| s.exit_calls)),
            },
            "charts": {
                "rates": chart(&rates),
                "backlog": chart(&[level(|s| s.backlog)]),
                "connected": chart(&[level(|s| s.connected)]),
            },
        })
    }
}
