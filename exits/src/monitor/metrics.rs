//! The counters and histograms that an exit registers. They can be read, because `status` reports them too.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use crate::ExitError;
use crate::chain::lock;

/// The maximum number of metrics of one exit, and of buckets of one histogram.
const COUNT_MAX: usize = 100;

/// A counter in the gateway's metrics. Created by [`ExitSetup::counter`](crate::ExitSetup::counter).
#[derive(Debug, Clone, Default)]
pub struct Counter(Arc<AtomicU64>);

impl Counter {
    /// Adds one.
    pub fn inc(&self) {
        self.inc_by(1);
    }

    /// Adds `amount`.
    pub fn inc_by(&self, amount: u64) {
        self.0.fetch_add(amount, Relaxed);
    }

    /// Returns the current value.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A histogram in the gateway's metrics. Created by [`ExitSetup::histogram`](crate::ExitSetup::histogram).
#[derive(Debug, Clone)]
pub struct Histogram {
    bounds: Arc<[f64]>,
    /// One count for each bound, and one for larger values.
    counts: Arc<[AtomicU64]>,
    sum_bits: Arc<AtomicU64>,
}

impl Histogram {
    pub(super) fn new(bounds: &[f64]) -> Self {
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds: bounds.into(), counts, sum_bits: Arc::default() }
    }

    /// Records a value, unless it is infinite or not a number.
    pub fn observe(&self, value: f64) {
        if value.is_finite() {
            self.counts[self.bounds.iter().take_while(|bound| **bound < value).count()].fetch_add(1, Relaxed);
            self.sum_bits.update(Relaxed, Relaxed, |bits| {
                (f64::from_bits(bits) + value).clamp(f64::MIN, f64::MAX).to_bits()
            });
        }
    }

    /// Returns the number of recorded values.
    pub fn count(&self) -> u64 {
        self.buckets().map(|(_, count)| count).sum()
    }

    /// Returns the sum of the recorded values.
    pub fn sum(&self) -> f64 {
        f64::from_bits(self.sum_bits.load(Relaxed))
    }

    /// Returns each bucket's upper bound and its own count. The last bucket has no bound.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<f64>, u64)> {
        self.counts
            .iter()
            .enumerate()
            .map(|(index, count)| (self.bounds.get(index).copied(), count.load(Relaxed)))
    }
}

/// A registered metric: a counter, unless it has a histogram.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Metric {
    pub help: String,
    pub counter: Counter,
    pub histogram: Option<Histogram>,
}

/// An exit's metrics by name. A counter's name ends in `_total`.
#[derive(Debug, Default)]
pub(crate) struct Metrics(Mutex<BTreeMap<String, Metric>>);

impl Metrics {
    pub(crate) fn counter(&self, name: &str, help: &str) -> Result<Counter, ExitError> {
        let name = format!("{}_total", checked_name(name.strip_suffix("_total").unwrap_or(name))?);
        self.register(name, help, |metric| metric.counter.clone())
    }

    pub(crate) fn histogram(&self, name: &str, help: &str, bounds: &[f64]) -> Result<Histogram, ExitError> {
        if bounds.len() > COUNT_MAX
            || !bounds.is_sorted_by(|a, b| a < b)
            || !bounds.iter().all(|it| it.is_finite())
        {
            return Err(ExitError::failed(format!(
                "histogram {name} needs at most {COUNT_MAX} finite, ascending bounds"
            )));
        }
        self.register(checked_name(name)?.to_owned(), help, |metric| {
            metric.histogram.take_if(|histogram| *histogram.bounds != *bounds);
            metric.histogram.get_or_insert_with(|| Histogram::new(bounds)).clone()
        })
    }

    pub(crate) fn all(&self) -> BTreeMap<String, Metric> {
        lock(&self.0).clone()
    }

    fn register<T>(
        &self,
        name: String,
        help: &str,
        handle: impl FnOnce(&mut Metric) -> T,
    ) -> Result<T, ExitError> {
        let mut metrics = lock(&self.0);
        if metrics.len() == COUNT_MAX && !metrics.contains_key(&name) {
            return Err(ExitError::failed(format!("an exit can have at most {COUNT_MAX} metrics")));
        }
        Ok(handle(
            metrics.entry(name).or_insert_with(|| Metric { help: help.to_owned(), ..Metric::default() }),
        ))
    }
}

fn checked_name(name: &str) -> Result<&str, ExitError> {
    const RESERVED: [&str; 5] = ["_total", "_count", "_sum", "_bucket", "_created"];
    let is_valid = (1..=64).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        && !RESERVED.iter().any(|suffix| name.ends_with(suffix));
    is_valid.then_some(name).ok_or_else(|| {
        let reserved = RESERVED.join(", ");
        ExitError::failed(format!(
            "invalid metric name {name:?}: use 1 to 64 of a-z 0-9 _, not ending in {reserved}"
        ))
    })
}
