//! Counts that belong to a unit of work. They are added to the totals when it commits, and discarded when it
//! is backed out.

use std::collections::BTreeMap;

use store::UnitId;

use crate::DroppedReport;

/// The maximum number of dropped reports that are kept for the caller to take. Further ones are only counted.
const LISTED_MAX: usize = 1_000;

/// The outcomes of messages that could not be delivered.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DispositionCounts {
    /// Messages that channels put to the dead-letter queue.
    pub(crate) dead_letters: u64,
    /// Messages that channels discarded as their report options asked.
    pub(crate) discarded: u64,
    /// Non-persistent messages that fast channels dropped.
    pub(crate) dropped: u64,
    /// Reports that no queue accepted.
    pub(crate) reports_dropped: u64,
}

/// The totals since the start, and the counts of open units.
#[derive(Debug, Default)]
pub(crate) struct UndeliveredCounters {
    pub(crate) committed: DispositionCounts,
    open: BTreeMap<UnitId, DispositionCounts>,
    /// The reports dropped by each open unit. The committed ones are under `None`.
    dropped_reports: BTreeMap<Option<UnitId>, Vec<DroppedReport>>,
}

impl UndeliveredCounters {
    /// Returns the counts of an open unit.
    pub(crate) fn for_unit(&mut self, unit: UnitId) -> &mut DispositionCounts {
        self.open.entry(unit).or_default()
    }

    pub(crate) fn drop_report(&mut self, unit: Option<UnitId>, report: DroppedReport) {
        match unit {
            Some(unit) => self.for_unit(unit).reports_dropped += 1,
            None => self.committed.reports_dropped += 1,
        }
        self.record_dropped_reports(unit, [report]);
    }

    pub(crate) fn retract_dropped_report(&mut self, unit: UnitId) {
        self.open
            .entry(unit)
            .and_modify(|counts| counts.reports_dropped = counts.reports_dropped.saturating_sub(1));
        self.dropped_reports.get_mut(&Some(unit)).and_then(Vec::pop);
    }

    pub(crate) fn take_dropped_reports(&mut self) -> Vec<DroppedReport> {
        self.dropped_reports.remove(&None).unwrap_or_default()
    }

    pub(crate) fn commit(&mut self, unit: UnitId) {
        let Some(DispositionCounts { dead_letters, discarded, dropped, reports_dropped }) =
            self.open.remove(&unit)
        else {
            return;
        };
        self.committed.dead_letters += dead_letters;
        self.committed.discarded += discarded;
        self.committed.dropped += dropped;
        self.committed.reports_dropped += reports_dropped;
        if let Some(reports) = self.dropped_reports.remove(&Some(unit)) {
            self.record_dropped_reports(None, reports);
        }
    }

    pub(crate) fn back_out(&mut self, unit: UnitId) {
        self.open.remove(&unit);
        self.dropped_reports.remove(&Some(unit));
    }

    fn record_dropped_reports(
        &mut self,
        unit: Option<UnitId>,
        reports: impl IntoIterator<Item = DroppedReport>,
    ) {
        let listed = self.dropped_reports.entry(unit).or_default();
        listed.extend(reports.into_iter().take(LISTED_MAX - listed.len()));
    }
}
