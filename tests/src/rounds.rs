//! Timing and reporting for benchmarks whose competitors take turns.

use std::time::Instant;

use crate::process::processor_time;

/// Rounds of one thing: the seconds that passed, and those of processor time in the server and in the clients.
#[derive(Debug, Default)]
pub struct Rounds(Vec<[f64; 3]>);

impl Rounds {
    /// Runs and records a round against the server with this process id.
    pub async fn time<T>(&mut self, server: u32, work: impl Future<Output = T>) -> T {
        let begun = Instant::now();
        let look = || [begun.elapsed(), processor_time(server), processor_time(std::process::id())];
        let before = look();
        let outcome = work.await;
        let after = look();
        self.0.push(std::array::from_fn(|kind| (after[kind] - before[kind]).as_secs_f64()));
        outcome
    }

    /// Medians, in microseconds for each of so many.
    pub fn each(&self, count: usize) -> [f64; 3] {
        std::array::from_fn(|kind| {
            median(self.0.iter().map(|round| round[kind]).collect()) * 1e6 / count as f64
        })
    }

    /// Formats the medians for rounds of so many messages.
    pub fn row(&self, name: &str, count: usize) -> String {
        let [passed, server, clients] = self.each(count);
        let rate = 1e6 / passed;
        format!("  {name:<20} {rate:>7.0} messages/s, CPU {server:>5.1} us each (clients {clients:>4.1})")
    }
}

/// Formats whether a target was met.
pub fn budget(is_met: bool, what: &str) -> String {
    format!("budget {what}: {}", if is_met { "met" } else { "MISSED" })
}

/// Returns the middle value.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
