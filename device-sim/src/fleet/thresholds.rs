//! Conditions on a run's results, such as `down.once_online.p99 < 500ms`.

use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::report::Latency;
use super::results::Results;
use super::table::{count_text, rate_text, time_text};

#[derive(Debug, Clone)]
pub(crate) struct Threshold {
    text: String,
    metric: String,
    holds: fn(&f64, &f64) -> bool,
    limit: f64,
}

/// A threshold with its outcome.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ThresholdResult {
    pub(super) threshold: String,
    /// The measured value, with times in milliseconds. `None` if nothing was measured, which fails.
    value: Option<f64>,
    /// The value with its unit.
    pub(super) measured: String,
    /// `None` if only the merged report of all shards can decide, or if it was met by a run that did not finish.
    pub(super) passed: Option<bool>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ThresholdError {
    #[error("write a metric, one of < <= > >= and a limit, such as \"down.once_online.p99 < 500ms\"")]
    Form,
    #[error(
        "unknown metric {0:?}; write connected, connect.P, or down. or up. followed by put_to_delivery.P, \
         once_online.P, rate, put_rate, backlog, dead_lettered, refused or expired; P is p50, p90, p99, p999 or max"
    )]
    Metric(String),
    #[error("the limit {0:?} is not a time with a unit, such as 500ms or 2s")]
    Time(String),
    #[error("the limit {0:?} is not a number, such as 1000")]
    Number(String),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Unit {
    Milliseconds,
    PerSecond,
    Count,
}

/// Returns a metric's unit and value, or `None` if the name is unknown.
fn measure(metric: &str, results: &Results) -> Option<(Unit, Option<f64>)> {
    let percentile = |latency: &Latency, name: &str| {
        let value = match name {
            "p50" => latency.p50_ms,
            "p90" => latency.p90_ms,
            "p99" => latency.p99_ms,
            "p999" | "p99.9" => latency.p999_ms,
            "max" => latency.max_ms,
            _ => return None,
        };
        Some((Unit::Milliseconds, (latency.count > 0).then_some(value)))
    };
    let count = |count: Option<u64>| Some((Unit::Count, count.map(|count| count as f64)));
    let (way, rest, has_puts) = match metric.split_once('.') {
        None if metric == "connected" => return count(Some(results.peak_connected())),
        Some(("connect", name)) => return percentile(&results.connect_latency, name),
        Some(("down", rest)) => (&results.down, rest, results.devices_only.is_none()),
        Some(("up", rest)) => (&results.up, rest, true),
        _ => return None,
    };
    match rest.split_once('.').unwrap_or((rest, "")) {
        ("put_to_delivery", name) => percentile(&way.put_to_delivery, name),
        ("once_online", name) => percentile(&way.latency, name),
        ("rate", "") => Some((Unit::PerSecond, Some(way.messages_per_second))),
        ("put_rate", "") => Some((Unit::PerSecond, way.put_per_second)),
        ("backlog", "") => count(has_puts.then_some(way.peak_backlog)),
        ("dead_lettered", "") => count(has_puts.then(|| way.dead_lettered.values().sum())),
        ("refused", "") => count(has_puts.then(|| way.refused.values().sum())),
        ("expired", "") => count(has_puts.then_some(way.expired)),
        _ => None,
    }
}

impl FromStr for Threshold {
    type Err = ThresholdError;

    fn from_str(text: &str) -> Result<Self, ThresholdError> {
        let operators =
            [("<=", f64::le as fn(&f64, &f64) -> bool), (">=", f64::ge), ("<", f64::lt), (">", f64::gt)];
        let found =
            operators.into_iter().find_map(|(sign, holds)| Some((text.split_once(sign)?, sign, holds)));
        let ((metric, limit), sign, holds) = found.ok_or(ThresholdError::Form)?;
        let (metric, limit) = (metric.trim().to_owned(), limit.trim().to_owned());
        let text = format!("{metric} {sign} {limit}");
        let number =
            |text: &str| text.parse().ok().filter(|number: &f64| number.is_finite() && *number >= 0.0);
        let limit = match measure(&metric, &Results::default()) {
            None => return Err(ThresholdError::Metric(metric)),
            Some((Unit::Milliseconds, _)) => parse_seconds(&limit).ok_or(ThresholdError::Time(limit))? * 1e3,
            Some((Unit::PerSecond, _)) => {
                number(limit.trim_end_matches("/s")).ok_or(ThresholdError::Number(limit))?
            }
            Some((Unit::Count, _)) => number(&limit).ok_or(ThresholdError::Number(limit))?,
        };
        Ok(Self { text, metric, holds, limit })
    }
}

/// Parses a duration that has a unit.
pub(super) fn parse_seconds(text: &str) -> Option<f64> {
    let has_unit = text.contains(char::is_alphabetic);
    user_input::value::duration(text, Duration::ZERO).filter(|_| has_unit).map(|time| time.as_secs_f64())
}

impl Threshold {
    pub(super) fn metric(&self) -> &str {
        &self.metric
    }

    pub(super) fn evaluate(&self, results: &Results) -> ThresholdResult {
        let (unit, value) = measure(&self.metric, results).unwrap_or((Unit::Count, None));
        let measured = match (unit, value) {
            (_, None) => "not measured".to_owned(),
            (Unit::Milliseconds, Some(ms)) => time_text(ms),
            (Unit::PerSecond, Some(rate)) => format!("{}/s", rate_text(rate)),
            (Unit::Count, Some(count)) => count_text(count as u64),
        };
        let passed =
            results.shard.is_none().then(|| value.is_some_and(|value| (self.holds)(&value, &self.limit)));
        // The figures of an unfinished run leave out the messages that have waited longest.
        let passed = passed.filter(|passed| !passed || results.gave_up.is_none());
        ThresholdResult { threshold: self.text.clone(), value, measured, passed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_results_with_limits() {
        let mut results = Results::default();
        results.down.latency = Latency { count: 1, p99_ms: 500.0, ..Latency::default() };
        results.up.messages_per_second = 90.0;
        for (text, passed) in [
            ("down.once_online.p99<=0.5s", true),
            ("down.once_online.p99 < 500ms", false),
            ("up.once_online.p99 < 1h", false),
            ("up.rate >= 90/s", true),
            ("up.rate > 90", false),
            ("down.backlog < 1", true),
        ] {
            assert_eq!(text.parse::<Threshold>().unwrap().evaluate(&results).passed, Some(passed), "{text}");
        }
        results.gave_up = Some(String::new());
        assert_eq!("up.rate > 1".parse::<Threshold>().unwrap().evaluate(&results).passed, None);
        for invalid in
            ["", "down.rate = 1", "down.p99 < 1s", "connect.p99 < 5", "up.rate > NaN", "connected > 1s"]
        {
            assert!(invalid.parse::<Threshold>().is_err(), "{invalid}");
        }
    }
}
