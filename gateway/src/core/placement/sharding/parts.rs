//! Adds up the members' parts of a summary.

use mqe::DeviceName;
use mqe::area::{CopyState, ResultState};
use serde::{Deserialize, Serialize};

use super::note::Part;
use crate::core::placement::answers::{LISTED_MAX, Summary};
use crate::schema::CopyReport;

/// Adjustments that count a device once in a summary, although it has had copies at several members.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Corrections {
    /// The copies that members have left out of their parts.
    pub(super) uncounted: Vec<CopyReport>,
    /// The device of each further copy in a part.
    pub(super) repeated: Vec<DeviceName>,
}

/// Returns a copy that a summary counts, but does not list.
fn successful_copy() -> CopyReport {
    CopyReport {
        name: None,
        id: None,
        state: CopyState::Delivered.name().to_owned(),
        result: Some(ResultState::Applied.name().to_owned()),
        text: None,
    }
}

impl Part {
    pub(super) fn add(&mut self, other: Self) {
        for retried in &other.retried {
            self.remove_letter_of(retried);
        }
        self.retried.extend(other.retried);
        self.imported += other.imported;
        self.listed.extend(other.listed);
        self.listed.truncate(LISTED_MAX);
        match (&mut self.report, other.report) {
            (Some(sum), Some(report)) => sum.add(report),
            (sum, report) => *sum = sum.take().or(report),
        }
        self.count_retried();
    }

    pub(super) fn has_copies_in_transit(&self) -> bool {
        !self.is_cancellation
            && self.report.as_ref().is_some_and(|report| report.counts.moved > self.imported)
    }

    pub(super) fn corrected(mut self, corrections: &Corrections) -> Self {
        self.retried.extend_from_slice(&corrections.uncounted);
        self.count_retried();
        let Some(report) = &mut self.report else { return self };
        for name in corrections.repeated.iter().map(DeviceName::to_string) {
            let missing = self.listed.iter().position(|copy| copy.name.as_ref() == Some(&name));
            let copy = missing.map(|index| self.listed.remove(index));
            report.remove_copy(&copy.unwrap_or_else(successful_copy));
        }
        self
    }

    /// Returns the answer, unless there are only retried copies, whose summary was put before.
    pub(super) fn into_summary(self) -> Option<Summary> {
        let Self { is_cancellation, report, listed, .. } = self;
        Some(Summary { is_cancellation, report: report?.without_moved(), listed })
    }

    /// Moves the retried copies into the report, once there is one.
    pub(super) fn count_retried(&mut self) {
        let Some(report) = &mut self.report else { return };
        for copy in self.retried.drain(..) {
            report.add_copy(&copy);
            if copy.is_missing() && copy.state != CopyState::Moved.name() && self.listed.len() < LISTED_MAX {
                self.listed.push(copy);
            }
        }
    }

    fn remove_letter_of(&mut self, retried: &CopyReport) {
        let Some(report) = &mut self.report else { return };
        let letters = || {
            self.listed.iter().enumerate().filter(|(_, copy)| copy.state == CopyState::DeadLettered.name())
        };
        // A device that was removed has no name in the list.
        let found = letters()
            .find(|(_, copy)| copy.name == retried.name)
            .or_else(|| letters().find(|(_, copy)| copy.name.is_none()));
        match found {
            Some((index, _)) => _ = self.listed.remove(index),
            None if report.counts.dead_lettered > letters().count() as u64 => {}
            None => return,
        }
        report.counts.dead_lettered = report.counts.dead_lettered.saturating_sub(1);
    }
}
