//! What became of the last events that could have made a queue trigger: kept in memory, for `explain-trigger`.

use std::collections::VecDeque;
use std::fmt;
use std::time::Instant;

use mq_wire::Reason;

use super::condition::{Condition, TriggerEvent};

/// Entries that are kept for a queue.
const RECORDS_MAX: usize = 10;

/// What became of an event, or of several that follow each other and were alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TriggerRecord {
    /// Wall clock milliseconds since 1970 of the first one.
    pub since_ms: u64,
    /// And of the last one.
    pub last_ms: u64,
    /// How many there were.
    pub times: u64,
    /// What happened.
    pub cause: TriggerCause,
    /// What became of it.
    pub outcome: TriggerOutcome,
}

/// A [`TriggerEvent`] without its figures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TriggerCause {
    /// A message was put.
    Put,
    /// The last one who read the queue closed it.
    Closed,
    /// The trigger attributes were set.
    Changed,
    /// Gets were enabled.
    GetEnabled,
    /// Somebody began to read the initiation queue.
    Served,
}

/// What became of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TriggerOutcome {
    /// There was a trigger message.
    Triggered,
    /// There was none, since this was not so.
    Unmet(Condition),
    /// There was to be one, but the message was backed out.
    BackedOut,
    /// The initiation queue did not take the trigger message, the dead-letter queue did.
    DeadLetter(Reason),
    /// Neither of them did.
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

/// What is remembered of a queue's triggering.
#[derive(Debug, Default)]
pub(crate) struct Past {
    /// When it last made a trigger message.
    pub(crate) triggered: Option<Instant>,
    /// The condition that the owner was last told of, so that there is one line for a queue and not one for a message.
    pub(super) told: Option<Condition>,
    records: VecDeque<TriggerRecord>,
}

impl Past {
    pub(super) fn records(&self) -> impl Iterator<Item = &TriggerRecord> {
        self.records.iter()
    }

    pub(super) fn note(&mut self, wall_ms: u64, cause: TriggerCause, outcome: TriggerOutcome) {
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

    /// What was a trigger message is none. When that was is not known here: not before the last event.
    pub(super) fn note_backed_out(&mut self, cause: TriggerCause) {
        let wall_ms = self.records.back().map_or(0, |last| last.last_ms);
        self.note(wall_ms, cause, TriggerOutcome::BackedOut);
    }
}
