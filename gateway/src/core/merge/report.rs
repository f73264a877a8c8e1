//! Counts the outcomes of a merge, and formats them for an operator.

use std::collections::BTreeMap;
use std::fmt;

/// The outcome for one message of a copy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum Outcome {
    Device,
    Parked,
    Queue,
    Outbox,
    DeadLetter,
    Held,
    MergedBefore,
    Expired,
    NonPersistent,
    /// The lost history had delivered or purged the message, and had not deleted its record yet.
    Removed,
    Refused(String),
}

/// The result of a merge.
#[derive(Debug, Default)]
pub(crate) struct MergeReport(BTreeMap<Outcome, u64>);

const ADDED: &[(Outcome, &str)] = &[
    (Outcome::Device, "for devices"),
    (Outcome::Parked, "parked"),
    (Outcome::Queue, "on queues"),
    (Outcome::Outbox, "in outboxes"),
    (Outcome::DeadLetter, "dead-lettered"),
];
const SKIPPED: &[(Outcome, &str)] = &[
    (Outcome::Held, "still in the store"),
    (Outcome::MergedBefore, "merged before"),
    (Outcome::Expired, "expired"),
    (Outcome::NonPersistent, "non-persistent"),
    (Outcome::Removed, "delivered or purged"),
];

impl Outcome {
    /// Logs the error, which names a single record and would make the report grow with the damage.
    pub(super) fn unreadable(error: &dyn fmt::Display) -> Self {
        tracing::error!(%error, "cannot read a message of the copy");
        Self::Refused("the copy is damaged; see the log".to_owned())
    }
}

impl MergeReport {
    /// Returns whether no message was refused. Otherwise the copy is still needed.
    pub(crate) fn is_complete(&self) -> bool {
        !self.0.keys().any(|outcome| matches!(outcome, Outcome::Refused(_)))
    }

    pub(super) fn count(&mut self, outcome: Outcome) {
        *self.0.entry(outcome).or_default() += 1;
    }

    pub(super) fn prediction(&self) -> String {
        format!("messages to add, at most: {}\nmessages to skip: {}", self.list(ADDED), self.list(SKIPPED))
    }

    fn list(&self, rows: &[(Outcome, &str)]) -> String {
        let counts =
            rows.iter().filter_map(|(outcome, text)| Some(format!("{} {text}", self.0.get(outcome)?)));
        counts.reduce(|list, next| format!("{list}, {next}")).unwrap_or_else(|| "none".to_owned())
    }
}

impl fmt::Display for MergeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "messages added: {}\nmessages skipped: {}", self.list(ADDED), self.list(SKIPPED))?;
        self.0.iter().try_for_each(|(outcome, count)| match outcome {
            Outcome::Refused(reason) => write!(f, "\nmessages refused: {count}, because {reason}"),
            _ => Ok(()),
        })
    }
}
