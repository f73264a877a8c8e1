//! Timing and reporting for benchmarks that run their variants in alternating rounds.

use std::time::Instant;

use crate::process::{own_processor_time, processor_time};

/// The measurements of one variant. Each round has the elapsed time, the server's CPU time and the clients'
/// CPU time, in seconds.
#[derive(Debug, Default)]
pub struct RoundTimings(Vec<[f64; 3]>);

impl RoundTimings {
    /// Runs and records one round. `server` is the server's process id.
    pub async fn time<T>(&mut self, server: u32, work: impl Future<Output = T>) -> T {
        let started = Instant::now();
        let sample = || [started.elapsed(), processor_time(server), own_processor_time()];
        let before = sample();
        let outcome = work.await;
        let after = sample();
        self.0.push(std::array::from_fn(|kind| (after[kind] - before[kind]).as_secs_f64()));
        outcome
    }

    /// Returns the medians in microseconds per operation, for rounds of `count` operations.
    pub fn micros_per_op(&self, count: usize) -> [f64; 3] {
        std::array::from_fn(|kind| {
            median(self.0.iter().map(|round| round[kind]).collect()) * 1e6 / count as f64
        })
    }

    /// Formats the medians for rounds of `count` messages.
    pub fn row(&self, name: &str, count: usize) -> String {
        let [elapsed, server, clients] = self.micros_per_op(count);
        let rate = 1e6 / elapsed;
        format!("  {name:<20} {rate:>7.0} messages/s, CPU {server:>5.1} us each (clients {clients:>4.1})")
    }
}

/// Formats a line that states whether a performance target was met.
pub fn format_target_result(is_met: bool, target: &str) -> String {
    format!("budget {target}: {}", if is_met { "met" } else { "MISSED" })
}

pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
