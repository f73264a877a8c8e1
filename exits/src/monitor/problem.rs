//! The problem that an exit reports to operators.

use std::fmt::Display;
use std::sync::{Arc, Mutex};

use crate::chain::lock;

/// The number of characters after which a description is truncated.
const CHARS_MAX: usize = 512;

/// Reports a fault that needs an operator, such as a table that can no longer be read. `status` and the console show it
/// until it is cleared, or the exits are reloaded. It does not affect messages.
///
/// All instances of an exit share one problem. Clone the reporter to use it in a background task.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ProblemReporter(Arc<Mutex<Option<String>>>);

impl ProblemReporter {
    /// Sets or replaces the problem. Secrets are masked.
    pub fn report(&self, why: impl Display) {
        let why = crate::mask_secrets(&why.to_string()).chars().take(CHARS_MAX).collect();
        *lock(&self.0) = Some(why);
    }

    /// Removes the problem, if there is one.
    pub fn clear(&self) {
        *lock(&self.0) = None;
    }

    /// Returns the problem, if there is one.
    pub fn current(&self) -> Option<String> {
        lock(&self.0).clone()
    }
}
