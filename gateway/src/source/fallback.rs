//! Suspends an optimisation that has failed, so that a source or outbox continues with plain synchronous calls.
//!
//! A broken connection, silence and an unexpected reply look the same whether the optimisation or an outage
//! caused them. Any failure of a unit of work that used the optimisation therefore counts, and the
//! optimisation is tried again later.

use std::sync::Arc;

use super::control::SourceControl;

/// The number of commits for which an optimisation is first suspended, unless it has worked until then.
const SUSPENSION_COMMITS_MIN: u32 = 1000;

/// A use of the protocol that saves round trips, and that IBM MQ is not known to accept.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Optimisation {
    PipelinedGets,
    AsynchronousPuts,
}

/// Whether one optimisation may be used. Survives reconnects.
#[derive(Debug)]
pub(crate) struct Fallback {
    optimisation: Optimisation,
    is_configured: bool,
    control: Arc<SourceControl>,
    /// The length of the last suspension in commits, or `None` if the optimisation has worked since.
    last_suspension: Option<u32>,
    /// The number of commits until the suspension ends.
    remaining_commits: u32,
    /// Whether the open unit of work has used the optimisation.
    is_in_use: bool,
}

impl Fallback {
    pub(crate) fn new(optimisation: Optimisation, is_configured: bool, control: Arc<SourceControl>) -> Self {
        Self {
            optimisation,
            is_configured,
            control,
            last_suspension: Some(0),
            remaining_commits: 0,
            is_in_use: false,
        }
    }

    /// Returns whether the optimisation may be used now.
    pub(crate) fn allows_optimisation(&self) -> bool {
        self.is_configured && self.remaining_commits == 0
    }

    /// Records that the open unit of work uses the optimisation.
    pub(crate) fn record_use(&mut self) {
        self.is_in_use = true;
    }

    /// Records that the open unit of work was backed out, through no fault of the optimisation.
    pub(crate) fn record_backout(&mut self) {
        self.is_in_use = false;
    }

    /// Records a failure, and suspends the optimisation if the open unit of work has used it.
    pub(crate) fn record_failure(&mut self, error: &str) {
        if self.is_in_use {
            self.suspend(error);
        }
    }

    /// Suspends the optimisation, and reports it in the log and the status. One that has worked until now
    /// skips one commit, because an outage is the likelier cause. Each further failure doubles the suspension.
    pub(crate) fn suspend(&mut self, error: &str) {
        let batches =
            self.last_suspension.map_or(1, |last| last.saturating_mul(2).max(SUSPENSION_COMMITS_MIN));
        (self.last_suspension, self.remaining_commits, self.is_in_use) = (Some(batches), batches, false);
        let notice = match self.optimisation {
            Optimisation::PipelinedGets => "a pipelined get failed: using single gets",
            Optimisation::AsynchronousPuts => "an asynchronous put failed: using synchronous puts",
        };
        tracing::warn!(source = self.control.name(), error, batches, "{notice}");
        self.control.edit(|report| report.fallback = Some(format!("{notice} ({error})")));
    }

    pub(crate) fn record_commit(&mut self) {
        if std::mem::take(&mut self.is_in_use) {
            self.last_suspension = None;
        }
        if self.remaining_commits == 1 {
            self.control.edit(|report| report.fallback = None);
        }
        self.remaining_commits = self.remaining_commits.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::{DesiredState, SourceKind};

    /// Fails a unit of work that has used the optimisation, and returns the length of the suspension.
    fn fail(fallback: &mut Fallback) -> u32 {
        fallback.record_use();
        fallback.record_failure("no reply");
        let mut commits = 0;
        while !fallback.allows_optimisation() {
            assert!(fallback.control.report().fallback.unwrap().ends_with("synchronous puts (no reply)"));
            fallback.record_commit();
            commits += 1;
        }
        assert_eq!(fallback.control.report().fallback, None);
        commits
    }

    #[test]
    fn suspension_grows_until_optimisation_works() {
        let control =
            SourceControl::new("hq", &"GATE1".parse().unwrap(), SourceKind::Outbox, DesiredState::Run);
        let fallback = &mut Fallback::new(Optimisation::AsynchronousPuts, true, control);
        fallback.record_failure("an outage between two batches");
        assert!(fallback.allows_optimisation());
        assert_eq!([fail(fallback), fail(fallback)], [1000, 2000]);
        fallback.record_use();
        fallback.record_commit();
        assert_eq!([fail(fallback), fail(fallback)], [1, 1000]);
    }
}
