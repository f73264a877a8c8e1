//! The observation of an exit: its statistics, its own metrics and its taps.

mod metrics;
mod problem;
mod stats;
mod tap;

pub use metrics::{Counter, Histogram, Metric};
pub use problem::ProblemReporter;
pub(crate) use stats::compute_shares;
pub use stats::{ChainStatus, ExitActivity, ExitStatus};
pub use tap::{CallSample, Tap};

/// The state that all instances of an exit share. A reload passes it to the new exit of the same name.
#[derive(Default)]
pub(crate) struct ExitMonitor {
    pub(crate) stats: stats::ExitStats,
    pub(crate) metrics: metrics::Metrics,
    pub(crate) taps: tap::Taps,
}

impl std::fmt::Debug for ExitMonitor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExitMonitor").finish_non_exhaustive()
    }
}
