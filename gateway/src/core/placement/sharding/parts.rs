//! Adds up the members' parts of a summary.

use std::collections::BTreeMap;

use mqe::DeviceName;
use mqe::area::{CopyState, ResultState};
use mqe::slots::Slot;
use serde::{Deserialize, Serialize};

use super::note::Part;
use super::topology::{MemberName, Topology};
use crate::core::placement::answers::{LISTED_MAX, Summary};
use crate::schema::CopyReport;

/// Adjustments that count a device once in a summary, although it has had copies at several members.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Corrections {
    /// The copies that members have left out of their parts.
    pub(super) uncounted: Vec<CopyReport>,
    /// The devices that the parts count more than once, by name.
    #[serde(default)]
    repeats: BTreeMap<String, Repeat>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Repeat {
    /// The number of the device's copies that its newest one stands for.
    earlier: usize,
    /// The member that has made the newest.
    member: MemberName,
    /// The newest, once a part has listed it as missing.
    newest: Option<CopyReport>,
}

impl Corrections {
    /// Records that a member's next part counts a further copy for a device.
    pub(super) fn add_repeat(&mut self, device: DeviceName, member: MemberName) {
        let earlier = self.repeats.get(device.as_str()).map_or(0, |repeat| repeat.earlier) + 1;
        self.repeats.insert(device.to_string(), Repeat { earlier, member, newest: None });
    }

    /// Finds the newest copies in a member's part. One that was still waiting has moved on with its device.
    pub(super) fn note_part(&mut self, member: MemberName, part: &Part, topology: &Topology) {
        let owner_of = |name| Some(topology.destination(Slot::of(&DeviceName::new(name).ok()?))?.0);
        for copy in part.listed.iter().chain(&part.retried) {
            if let Some(name) = &copy.name
                && let Some(repeat) = self.repeats.get_mut(name)
                && (repeat.member == member || owner_of(name) == Some(member))
            {
                repeat.newest = copy.is_missing().then(|| copy.clone());
            }
        }
    }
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
        let mut repeats = corrections.repeats.clone();
        self.listed.retain(|copy| {
            let Some(repeat) = copy.name.as_ref().and_then(|name| repeats.get_mut(name)) else { return true };
            if repeat.newest.take_if(|newest| newest == copy).is_some() || repeat.earlier == 0 {
                return true;
            }
            repeat.earlier -= 1;
            report.remove_copy(copy);
            false
        });
        for _ in repeats.values().flat_map(|repeat| 0..repeat.earlier) {
            report.remove_copy(&successful_copy());
        }
        self
    }

    /// Returns the answer, unless there are only retried copies, whose summary was put before.
    pub(super) fn into_summary(self) -> Option<Summary> {
        let Self { is_cancellation, report, mut listed, .. } = self;
        listed.truncate(LISTED_MAX);
        Some(Summary { is_cancellation, report: report?.without_moved(), listed, brought: 0 })
    }

    /// Moves the retried copies into the report, once there is one.
    pub(super) fn count_retried(&mut self) {
        let Some(report) = &mut self.report else { return };
        for copy in self.retried.drain(..) {
            report.add_copy(&copy);
            if copy.is_missing() && copy.state != CopyState::Moved.name() {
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
