//! Exit statistics: the counters that instances update, and the status built from them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use serde::{Serialize, Serializer};

use crate::ExitError;

/// The counters of one exit, summed over all instances.
#[derive(Debug, Default)]
pub(super) struct ExitStats {
    calls: AtomicU64,
    errors: AtomicU64,
    panics: AtomicU64,
    timeouts: AtomicU64,
    refused: AtomicU64,
    total_ns: AtomicU64,
    max_ns: AtomicU64,
    /// Whether the exit has returned MQXCC_SUPPRESS_EXIT.
    suppressed: AtomicBool,
}

impl ExitStats {
    pub(super) fn record_call(&self, elapsed: Duration) {
        let ns = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
        self.calls.fetch_add(1, Relaxed);
        self.total_ns.fetch_add(ns, Relaxed);
        self.max_ns.fetch_max(ns, Relaxed);
    }

    pub(super) fn record_failure(&self, error: &ExitError) {
        let counter = match error {
            ExitError::Panicked { .. } => &self.panics,
            ExitError::Late { .. } => &self.timeouts,
            _ => &self.errors,
        };
        counter.fetch_add(1, Relaxed);
    }

    pub(super) fn refused(&self) {
        self.refused.fetch_add(1, Relaxed);
    }

    /// Marks the exit as suppressed. Returns `true` if it was not suppressed before.
    pub(super) fn suppress(&self) -> bool {
        !self.suppressed.swap(true, Relaxed)
    }

    pub(super) fn is_suppressed(&self) -> bool {
        self.suppressed.load(Relaxed)
    }

    /// Returns the number of calls and their total duration in nanoseconds.
    pub(super) fn call_totals(&self) -> (u64, u64) {
        (self.calls.load(Relaxed), self.total_ns.load(Relaxed))
    }

    pub(super) fn status(&self, name: &str, kind: &str) -> ExitStatus {
        let (calls, total_ns) = self.call_totals();
        ExitStatus {
            name: name.to_owned(),
            kind: kind.to_owned(),
            calls,
            refused: self.refused.load(Relaxed),
            errors: self.errors.load(Relaxed),
            panics: self.panics.load(Relaxed),
            timeouts: self.timeouts.load(Relaxed),
            total: Duration::from_nanos(total_ns),
            max: Duration::from_nanos(self.max_ns.load(Relaxed)),
            share: 0.0,
            suppressed: self.is_suppressed(),
        }
    }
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
pub(super) fn compute_shares(exits: &mut [ExitStatus]) -> Option<String> {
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
