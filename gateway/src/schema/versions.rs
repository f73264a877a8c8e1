//! Which version of a message each device has, and which it should have.

use std::collections::BTreeMap;

use mqe::area::{Difference, RollbackCounts, VersionStanding};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::human;

/// A device's position for one queue and replacement key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct VersionReport {
    /// The queue.
    pub(crate) queue: Option<String>,
    /// Value of the property `mqe_replace`.
    pub(crate) replace_key: Option<String>,
    /// The MsgId of the last version that it has confirmed, if that is known.
    pub(crate) has: Option<String>,
    /// The MsgId of the version that it should have, if any.
    pub(crate) should_have: Option<String>,
    /// Unless it needs nothing: `waiting`, `starved`, `dropped`, `failed`, `stopped`, `skipped`, `moved`, `withdrawn`, `uncovered` or `stranded`.
    pub(crate) difference: Option<String>,
    /// The same as a sentence.
    pub(crate) why: Option<String>,
}

/// A device that differs from the version that it should have.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct BehindReport {
    /// Device name.
    pub(crate) name: String,
    /// The id with which the device logs in, if it differs from its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
    /// The difference.
    #[serde(flatten)]
    pub(crate) version: VersionReport,
}

/// The devices that a rollback concerns. One that has yet to confirm the version counts as having it.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct RollbackReport {
    /// The number of devices that get another version, by its MsgId.
    pub(crate) returning: BTreeMap<String, u64>,
    /// The number of devices at which each of those versions has failed.
    pub(crate) failures: BTreeMap<String, u64>,
    /// The number of devices that have it, and no version to return to.
    pub(crate) stranded: u64,
    /// The number of devices that have taken it to a peer, where this rollback has no effect.
    pub(crate) moved: u64,
}

impl From<VersionStanding> for VersionReport {
    fn from(VersionStanding { subject, has, wanted, difference, .. }: VersionStanding) -> Self {
        let (queue, replace_key) = subject.map(|(queue, key)| (queue.to_string(), key.into())).unzip();
        let (difference, why) = difference.map(describe).map(|(name, why)| (name.into(), why.into())).unzip();
        let has = has.map(|id| id.to_string());
        Self { queue, replace_key, has, should_have: wanted.map(|id| id.to_string()), difference, why }
    }
}

impl VersionReport {
    /// Returns the queue and the key.
    pub(crate) fn subject(&self) -> String {
        let known = self.queue.as_ref().zip(self.replace_key.as_ref());
        known.map_or_else(|| "(unknown)".to_owned(), |(queue, key)| format!("{queue} {key:?}"))
    }
}

impl From<RollbackCounts> for RollbackReport {
    fn from(RollbackCounts { returning, failures, stranded, moved, .. }: RollbackCounts) -> Self {
        let [returning, failures] = [returning, failures]
            .map(|counts| counts.into_iter().map(|(id, count)| (id.to_string(), count)).collect());
        Self { returning, failures, stranded, moved }
    }
}

impl RollbackReport {
    pub(crate) fn add(&mut self, other: Self) {
        self.stranded += other.stranded;
        for (sum, counts) in [(&mut self.returning, other.returning), (&mut self.failures, other.failures)] {
            counts.into_iter().for_each(|(msg_id, count)| *sum.entry(msg_id).or_default() += count);
        }
    }

    pub(crate) fn describe(&self, verb: &str) -> Vec<String> {
        let mut lines = Vec::new();
        for (earlier, count) in &self.returning {
            lines.push(format!(
                "message {earlier} {verb} sent in its place to {}",
                human::count(*count, "device")
            ));
        }
        for (earlier, count) in self.failures.iter().filter(|(_, count)| **count > 0) {
            let devices = human::count(*count, "device");
            lines.push(format!(
                "warning: message {earlier} has failed at {devices}; to skip it, roll it back first"
            ));
        }
        if self.stranded > 0 {
            let devices = human::count_with(self.stranded, "device has", "devices have");
            lines.push(format!("{devices} it, and no version to return to; send a new one"));
        } else if self.returning.is_empty() {
            lines.push("no device here has confirmed it as its latest version".to_owned());
        }
        if self.moved > 0 {
            let devices = human::count_with(self.moved, "device has", "devices have");
            lines.push(format!(
                "warning: {devices} taken it to a peer; if the same data was put there, roll that back too"
            ));
        }
        lines
    }
}

fn describe(difference: Difference) -> (&'static str, &'static str) {
    match difference {
        Difference::Starved => {
            ("starved", "it keeps taking other messages first; check their priorities and its subscriptions")
        }
        Difference::Dropped => (
            "dropped",
            "its copy was dropped; it gets another when it asks for messages, or with the next wave",
        ),
        Difference::Failed => ("failed", "it has reported a failure, or no result in time"),
        Difference::Stopped => (
            "stopped",
            "its copy was refused, rejected, purged or given up; `deliveries resend` sends another",
        ),
        Difference::Skipped => ("skipped", "an exit has left it out"),
        Difference::Moved => (
            "moved",
            "it has come from a peer, and is not known to have this data; `deliveries resend` sends it",
        ),
        Difference::Withdrawn => (
            "withdrawn",
            "its version is halted, cancelled or unfinished; `deliveries rollback` takes that back",
        ),
        Difference::Stranded => ("stranded", "its version was rolled back, and there is none to return to"),
        Difference::Uncovered => ("uncovered", "its copy was dropped, and no later version is on its way"),
        _ => ("waiting", "its copy is waiting"),
    }
}
