//! The observation of an exit: its statistics, its own metrics, its taps, and the secrets to hide from operators.

mod metrics;
mod stats;
mod tap;

use std::collections::BTreeSet;
use std::sync::Mutex;

pub use metrics::{Counter, Histogram, Metric};
pub(crate) use stats::compute_shares;
pub use stats::{ChainStatus, ExitActivity, ExitStatus};
pub use tap::{CallSample, Tap};

use crate::ExitError;
use crate::chain::lock;

/// The text that replaces a secret.
pub(crate) const MASK: &str = "********";

/// The state that all instances of an exit share. A reload passes it to the new exit of the same name.
#[derive(Default)]
pub(crate) struct ExitMonitor {
    pub(crate) stats: stats::ExitStats,
    pub(crate) metrics: metrics::Metrics,
    pub(crate) taps: tap::Taps,
    secrets: Mutex<BTreeSet<String>>,
}

impl ExitMonitor {
    pub(crate) fn add_secret(&self, secret: &str) {
        lock(&self.secrets).insert(secret.to_owned());
    }

    pub(crate) fn mask(&self, text: &str) -> String {
        // In reverse order, a secret is replaced before another that is its prefix.
        lock(&self.secrets).iter().rev().fold(text.to_owned(), |text, secret| text.replace(secret, MASK))
    }

    pub(crate) fn mask_error(&self, mut error: ExitError) -> ExitError {
        if let ExitError::Failed { why, .. }
        | ExitError::Option { why, .. }
        | ExitError::Panicked { why, .. } = &mut error
        {
            *why = self.mask(why);
        }
        error
    }
}

impl std::fmt::Debug for ExitMonitor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExitMonitor").finish_non_exhaustive()
    }
}
