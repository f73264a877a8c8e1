//! The outcomes of a queue's recent trigger events, kept in memory for `explain-trigger`.

use std::collections::VecDeque;
use std::fmt;
use std::time::Instant;

use mq_wire::Reason;

use super::condition::{Condition, TriggerEvent};

/// The maximum number of records kept per queue.
const RECORDS_MAX: usize = 10;

/// The outcome of a trigger event, or of a run of identical ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TriggerRecord {
    /// The time of the first event, in wall clock milliseconds since 1970.
    pub since_ms: u64,
    /// The time of the last event, in wall clock milliseconds since 1970.
    pub last_ms: u64,
    /// The number of events.
    pub times: u64,
    /// The kind of event.
    pub cause: TriggerCause,
    /// The outcome of the events.
    pub outcome: TriggerOutcome,
}

/// The kind of a [`TriggerEvent`], without its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TriggerCause {
    /// A message was put.
    Put,
    /// The queue's last consumer closed it.
    Closed,
    /// The trigger attributes were set.
    Changed,
    /// Gets were enabled.
    GetEnabled,
    /// The initiation queue was opened by its first consumer.
    Served,
}

/// The outcome of a trigger event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TriggerOutcome {
    /// A trigger message was generated.
    Triggered,
    /// No trigger message was generated, because this condition failed.
    Unmet(Condition),
    /// The trigger message was cancelled, because the put was backed out.
    BackedOut,
    /// The initiation queue rejected the trigger message, so it was put on the dead-letter queue.
    DeadLetter(Reason),
    /// Neither the initiation queue nor the dead-letter queue accepted the trigger message.
    Lost(Reason),
}

impl From<TriggerEvent> for TriggerCause {
    fn from(event: TriggerEvent) -> Self {
        match event {
            TriggerEvent::Put { .. } => Self::Put,
            TriggerEvent::Closed => Self::Closed,
            TriggerEvent::Changed => Self::Changed,
            TriggerEvent::GetEnabled => Self::GetEnabled,
            TriggerEvent::Served => Self::Served,
        }
    }
}

impl fmt::Display for TriggerCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Put => "a message was put",
            Self::Closed => "the last program that read the queue closed it",
            Self::Changed => "the trigger attributes were set",
            Self::GetEnabled => "gets were enabled",
            Self::Served => "the initiation queue was opened",
        })
    }
}

impl fmt::Display for TriggerOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Triggered => f.write_str("trigger message"),
            Self::Unmet(condition) => write!(f, "nothing: the condition '{condition}' was not met"),
            Self::BackedOut => f.write_str("nothing: the put was backed out"),
            Self::DeadLetter(reason) => write!(f, "trigger message to the dead-letter queue: {reason}"),
            Self::Lost(reason) => write!(f, "trigger message lost: {reason}"),
        }
    }
}

/// The trigger history of one queue.
#[derive(Debug, Default)]
pub(crate) struct TriggerHistory {
    /// The time of the last trigger message.
    pub(crate) last_triggered: Option<Instant>,
    /// The condition that was last logged, so that the warning appears once per queue instead of once per
    /// message.
    pub(super) last_warning: Option<Condition>,
    records: VecDeque<TriggerRecord>,
}

impl TriggerHistory {
    pub(super) fn records(&self) -> impl Iterator<Item = &TriggerRecord> {
        self.records.iter()
    }

    pub(super) fn record(&mut self, wall_ms: u64, cause: TriggerCause, outcome: TriggerOutcome) {
        if let Some(last) =
            self.records.back_mut().filter(|last| (last.cause, last.outcome) == (cause, outcome))
        {
            (last.last_ms, last.times) = (wall_ms, last.times + 1);
            return;
        }
        if self.records.len() == RECORDS_MAX {
            self.records.pop_front();
        }
        self.records.push_back(TriggerRecord {
            since_ms: wall_ms,
            last_ms: wall_ms,
            times: 1,
            cause,
            outcome,
        });
    }

    /// Records that a trigger message was cancelled by a backout. The current time is not available here, so
    /// the time of the last event is used.
    pub(super) fn record_backout(&mut self, cause: TriggerCause) {
        let wall_ms = self.records.back().map_or(0, |last| last.last_ms);
        self.record(wall_ms, cause, TriggerOutcome::BackedOut);
    }
}
