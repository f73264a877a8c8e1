//! The argument of an exit's constructor: its options, and the registration of its metrics.

mod files;
mod table;

use std::cell::Cell;
use std::sync::Arc;

use serde::de::DeserializeOwned;

pub use files::{ConfigPath, Secret, read_secret};
pub use table::OptionsTable;

use crate::chain::catch_panic;
use crate::monitor::ExitMonitor;
use crate::registry::Constructor;
use crate::{Counter, ExitConfig, ExitError, ExitSection, Histogram, ProblemReporter, ReceiveExit};

/// Provides an exit's constructor with its options and metrics.
///
/// The constructor runs once for each instance, and also for `check` and `route`. Validate the options in it, and
/// open connections in [`ReceiveExit::init`] or on first use.
#[derive(Debug)]
pub struct ExitSetup {
    section: ExitSection,
    monitor: Arc<ExitMonitor>,
    pub(crate) problem: ProblemReporter,
    has_read_options: Cell<bool>,
    has_read_data: Cell<bool>,
}

impl ExitSetup {
    pub(crate) fn new(section: ExitSection, monitor: Arc<ExitMonitor>) -> Self {
        Self {
            section,
            monitor,
            problem: ProblemReporter::default(),
            has_read_options: Cell::new(false),
            has_read_data: Cell::new(false),
        }
    }

    /// Deserialises the section's `options` table. An unknown key is an error, and errors give the line and column.
    ///
    /// Use [`ConfigPath`] for a path, and [`Secret`] for a password or key.
    pub fn options<T: DeserializeOwned>(&self) -> Result<T, ExitError> {
        self.has_read_options.set(true);
        let table = &self.section.options;
        files::DIRECTORY.sync_scope(table.directory().to_owned(), || table.deserialize())
    }

    /// Returns the section's `data` string, or a channel's MSGDATA.
    pub fn data(&self) -> &str {
        &self.config().data
    }

    /// Returns the counter `mqe_exit_custom_NAME_total`. All instances share it, and it survives a reload.
    pub fn counter(&self, name: &str, help: &str) -> Result<Counter, ExitError> {
        self.monitor.metrics.counter(name, help)
    }

    /// Returns the histogram `mqe_exit_custom_NAME`, whose buckets have these ascending upper bounds. All instances
    /// share it, and it survives a reload.
    pub fn histogram(&self, name: &str, help: &str, bounds: &[f64]) -> Result<Histogram, ExitError> {
        self.monitor.metrics.histogram(name, help, bounds)
    }

    /// Returns the handle through which the exit reports a problem to operators.
    pub fn problem_reporter(&self) -> ProblemReporter {
        self.problem.clone()
    }

    pub(crate) fn config(&self) -> &ExitConfig {
        self.has_read_data.set(true);
        &self.section.config
    }

    /// Creates the exit, and refuses settings that it would ignore.
    pub(crate) fn construct(self, constructor: &Constructor) -> Result<Arc<dyn ReceiveExit>, ExitError> {
        let ExitSection { config, options, concurrency, .. } = &self.section;
        let exit = catch_panic("its constructor", || constructor(&self)).flatten();
        let ignores_options = !options.is_empty() && !self.has_read_options.get();
        if ignores_options && self.has_read_data.get() {
            return Err(options.error_at_key(None, "this exit takes a data string, not an options table"));
        }
        let exit = exit.map_err(|error| match error {
            ExitError::Option { option, why } if self.has_read_options.get() => {
                options.error_at_key(Some(&option), &crate::mask_secrets(&format!("option {option}: {why}")))
            }
            error => crate::masking::mask_error(error),
        })?;
        let problem = if ignores_options {
            "this exit takes no options"
        } else if !config.data.is_empty() && !self.has_read_data.get() {
            "this exit takes no data string"
        } else if concurrency.is_some() && catch_panic("serial", || exit.serial())? {
            "this exit is serial, so its calls cannot overlap; remove `concurrency`"
        } else {
            return Ok(exit);
        };
        Err(options.error_at_key(None, problem))
    }
}

#[cfg(test)]
mod tests;
