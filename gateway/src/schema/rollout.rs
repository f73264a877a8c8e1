//! The results and waves of a message.

use std::cmp::Reverse;

use mqe::area::{ResultCounts, ResultState, Rollout, WaveCounts};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum number of failure texts in a report.
const TEXTS_MAX: usize = 100;

/// The results that the devices have reported.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ResultsReport {
    /// The device has the message, and still has time to report.
    pub(crate) awaited: u64,
    /// The device has applied it.
    pub(crate) applied: u64,
    /// The device could not apply it.
    pub(crate) failed: u64,
    /// The device has not reported in time.
    pub(crate) no_result: u64,
    /// The failures by text, most frequent first. There are at most 100 texts.
    pub(crate) failures: Vec<FailureReport>,
}

/// The failures with one text.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct FailureReport {
    /// The devices' text, which may be empty.
    pub(crate) text: String,
    /// Number of copies.
    pub(crate) count: u64,
}

/// The state of a rollout.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct RolloutReport {
    /// `running`, `paused`, `completed`, `cancelled`, `replaced` or `expired`.
    pub(crate) state: String,
    /// Number of waves that were released.
    pub(crate) released: u8,
    /// Why it is paused.
    pub(crate) pause_reason: Option<String>,
    /// Time at which the latest wave is judged by the devices that have the message, in Unix milliseconds.
    pub(crate) deadline_ms: Option<u64>,
}

/// The copies of one wave. Those that were replaced or cancelled are left out.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct WaveReport {
    /// The group or percentage in the property `mqe_waves`.
    pub(crate) name: String,
    /// Number of copies, which is 0 until the wave is released.
    pub(crate) copies: u64,
    /// Those that were applied or, without `mqe_result`, delivered.
    pub(crate) succeeded: u64,
    /// Those that have failed, became dead letters, or had no result in time.
    pub(crate) failed: u64,
    /// Those whose result is awaited.
    pub(crate) awaited: u64,
    /// Those that have yet to be delivered.
    pub(crate) waiting: u64,
    /// Those among the last two that were sent again after a failure.
    #[serde(default)]
    pub(crate) retrying: u64,
    /// Whether it was for all devices of a store, and `deduplicate` has left out some that have had the message.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_omitted: bool,
    /// Whether a device whose copy was dropped has asked for a message since, and is about to get another copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_requested: bool,
    /// In the latest wave: the devices that have brought the same data from a peer, or taken their copy to one. They are in none of the other counts.
    #[serde(default)]
    pub(crate) brought: u64,
    /// Those of them at which it has failed since. They can pause the rollout too.
    #[serde(default)]
    pub(crate) brought_failed: u64,
}

/// The devices that a retry of a rollout concerns.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct RetryReport {
    /// The number of devices with a failed or missing result.
    pub(crate) failed: u64,
    /// Those of them that would get the message again. The others have left the group, or have a later version.
    pub(crate) retried: u64,
}

impl RetryReport {
    pub(crate) fn add(&mut self, other: Self) {
        self.failed += other.failed;
        self.retried += other.retried;
    }
}

impl ResultsReport {
    pub(super) fn of_one(result: ResultState, failure: Option<&str>) -> Self {
        let mut counts = ResultCounts::default();
        match result {
            ResultState::Applied => counts.applied = 1,
            ResultState::Missing => counts.missing = 1,
            ResultState::Failed => _ = counts.failed.insert(failure.unwrap_or_default().into(), 1),
            _ => counts.awaited = 1,
        }
        Self::new(&counts)
    }

    pub(super) fn new(counts: &ResultCounts) -> Self {
        let mut report = Self::default();
        report.add(Self {
            awaited: counts.awaited,
            applied: counts.applied,
            failed: counts.failed.values().sum(),
            no_result: counts.missing,
            failures: counts
                .failed
                .iter()
                .map(|(text, count)| FailureReport { text: text.to_string(), count: *count })
                .collect(),
        });
        report
    }

    pub(super) fn add(&mut self, other: Self) {
        self.awaited += other.awaited;
        self.applied += other.applied;
        self.failed += other.failed;
        self.no_result += other.no_result;
        for failure in other.failures {
            match self.failures.iter_mut().find(|known| known.text == failure.text) {
                Some(known) => known.count += failure.count,
                None => self.failures.push(failure),
            }
        }
        self.failures.sort_by_key(|failure| Reverse(failure.count));
        self.failures.truncate(TEXTS_MAX);
    }

    pub(super) fn subtract(&mut self, other: &Self) {
        self.awaited = self.awaited.saturating_sub(other.awaited);
        self.applied = self.applied.saturating_sub(other.applied);
        self.failed = self.failed.saturating_sub(other.failed);
        self.no_result = self.no_result.saturating_sub(other.no_result);
        for known in &mut self.failures {
            let same = other.failures.iter().find(|failure| failure.text == known.text);
            known.count = known.count.saturating_sub(same.map_or(0, |failure| failure.count));
        }
        self.failures.retain(|failure| failure.count > 0);
    }
}

impl RolloutReport {
    pub(super) fn new(rollout: &Rollout) -> Self {
        let unfinished = if rollout.pause().is_some() { "paused" } else { "running" };
        Self {
            state: rollout.ending().map_or(unfinished, |ending| ending.name()).to_owned(),
            released: rollout.released(),
            pause_reason: rollout.pause().map(|pause| pause.to_string()),
            deadline_ms: rollout.deadline_ms(),
        }
    }
}

impl WaveReport {
    /// Returns the waves of a rollout, of which only the store that holds it knows the names.
    pub(super) fn all(rollout: Option<&Rollout>, counts: &[WaveCounts]) -> Vec<Self> {
        let waves = rollout.map_or(&[][..], Rollout::waves);
        let report = |index: usize| {
            let WaveCounts {
                copies,
                succeeded,
                failed,
                unanswered,
                waiting,
                retrying,
                has_omitted,
                is_requested,
                brought,
                brought_failed,
                ..
            } = counts.get(index).copied().unwrap_or_default();
            let name = waves.get(index).map(ToString::to_string).unwrap_or_default();
            Self {
                name,
                copies,
                succeeded,
                failed,
                awaited: unanswered,
                waiting,
                retrying,
                has_omitted,
                is_requested,
                brought,
                brought_failed,
            }
        };
        (0..waves.len().max(counts.len())).map(report).collect()
    }

    pub(crate) fn counts(&self) -> WaveCounts {
        let mut counts =
            WaveCounts::from_array([self.copies, self.succeeded, self.failed, self.awaited, self.waiting]);
        counts.retrying = self.retrying;
        counts.has_omitted = self.has_omitted;
        counts.is_requested = self.is_requested;
        counts.brought = self.brought;
        counts.brought_failed = self.brought_failed;
        counts
    }

    pub(super) fn add(&mut self, other: Self) {
        if self.name.is_empty() {
            self.name = other.name;
        }
        self.copies += other.copies;
        self.succeeded += other.succeeded;
        self.failed += other.failed;
        self.awaited += other.awaited;
        self.waiting += other.waiting;
        self.retrying += other.retrying;
        self.has_omitted |= other.has_omitted;
        self.is_requested |= other.is_requested;
        self.brought += other.brought;
        self.brought_failed += other.brought_failed;
    }
}
