//! Exit statistics: the counters that instances update, and the status built from them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use serde::{Serialize, Serializer};

use super::{Counter, Histogram, Metric};
use crate::{ExitConfig, ExitError};

/// The counters of one exit, summed over all instances.
#[derive(Debug, Default)]
pub(crate) struct ExitStats {
    pub(crate) refused: Counter,
    pub(crate) retries: Counter,
    pub(crate) discarded: Counter,
    pub(crate) emitted: Counter,
    pub(crate) call_seconds: CallTimes,
    errors: Counter,
    panics: Counter,
    timeouts: Counter,
    max_ns: AtomicU64,
}

#[derive(Debug)]
pub(crate) struct CallTimes(pub(crate) Histogram);

impl Default for CallTimes {
    fn default() -> Self {
        Self(Histogram::new(&[
            1e-5, 1e-4, 0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
        ]))
    }
}

impl ExitStats {
    pub(crate) fn record_call(&self, elapsed: Duration) {
        self.call_seconds.0.observe(elapsed.as_secs_f64());
        let ns = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
        if ns > self.max_ns.load(Relaxed) {
            self.max_ns.fetch_max(ns, Relaxed);
        }
    }

    pub(crate) fn record_failure(&self, error: &ExitError) {
        match error {
            ExitError::Panicked { .. } => self.panics.inc(),
            ExitError::Late { .. } => self.timeouts.inc(),
            _ => self.errors.inc(),
        }
    }

    pub(crate) fn status(&self, config: &ExitConfig, suppressed: bool) -> ExitStatus {
        ExitStatus {
            name: config.display_name().to_owned(),
            kind: config.kind.clone(),
            calls: self.call_seconds.0.count(),
            refused: self.refused.get(),
            errors: self.errors.get(),
            panics: self.panics.get(),
            timeouts: self.timeouts.get(),
            total: Duration::from_secs_f64(self.call_seconds.0.sum()),
            max: Duration::from_nanos(self.max_ns.load(Relaxed)),
            share: 0.0,
            suppressed,
        }
    }
}

/// All statistics of one exit.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ExitActivity {
    pub status: ExitStatus,
    pub retries: u64,
    pub discarded: u64,
    pub emitted: u64,
    pub call_seconds: Histogram,
    pub metrics: BTreeMap<String, Metric>,
    /// The number of devices whose next put the exit has asked to retry.
    pub waiting_devices: usize,
    /// The explanation for the device that has waited longest.
    pub device_wait_reason: Option<String>,
    /// The problem that the exit has reported.
    pub problem: Option<String>,
    pub state_bytes_max: u64,
}

/// A chain's statistics since it was started.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ChainStatus {
    /// The exits, in order.
    pub exits: Vec<ExitStatus>,
    /// The exit with the largest total time.
    pub slowest: Option<String>,
    /// The number of working instances.
    pub instances: usize,
    /// The number of instances that were abandoned after a timeout.
    pub abandoned: u64,
    /// The number of abandoned instances that have not returned yet. Each may occupy a core.
    pub abandoned_now: usize,
    /// The limit for `abandoned_now`, above which the chain stops.
    pub abandoned_max: usize,
    /// The reason why the chain has stopped, if it has. A stopped chain must be reloaded.
    pub stopped: Option<String>,
}

/// One exit's statistics since the chain was started.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ExitStatus {
    /// The exit's name.
    pub name: String,
    /// The exit's kind.
    pub kind: String,
    /// The number of calls for messages.
    pub calls: u64,
    /// Messages that the exit refused (MQXCC_SUPPRESS_FUNCTION).
    pub refused: u64,
    /// Calls that returned an error or an invalid result.
    pub errors: u64,
    /// Calls that panicked.
    pub panics: u64,
    /// Calls that timed out.
    pub timeouts: u64,
    /// Total time in the exit. Serialized as `total_us`.
    #[serde(rename = "total_us", serialize_with = "micros")]
    pub total: Duration,
    /// The longest call. Serialized as `max_us`.
    #[serde(rename = "max_us", serialize_with = "micros")]
    pub max: Duration,
    /// The exit's share of the time in all exits, from 0 to 1.
    pub share: f64,
    /// Whether the exit asked not to be called again (MQXCC_SUPPRESS_EXIT).
    pub suppressed: bool,
}

/// Sets each exit's share of the total time, and returns the name of the slowest exit.
pub(crate) fn compute_shares(exits: &mut [ExitStatus]) -> Option<String> {
    let total: Duration = exits.iter().map(|exit| exit.total).sum();
    if total.is_zero() {
        return None;
    }
    for exit in exits.iter_mut() {
        exit.share = exit.total.as_secs_f64() / total.as_secs_f64();
    }
    exits.iter().max_by_key(|exit| exit.total).map(|exit| exit.name.clone())
}

fn micros<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
}
