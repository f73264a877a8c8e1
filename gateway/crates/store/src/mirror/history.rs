//! The identity of steps. A database that has lost steps uses their numbers again, so two histories are
//! compared by the lease that sent each step.

use super::{FileEntry, Head};
use crate::Location;
use crate::journal::parse_segment_number;
use crate::planted::{Bug, is_injected};

/// A step, and the lease that sent it.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StepId {
    /// The sequence number. Every history begins with step 0.
    pub seq: u64,
    /// The epoch of the lease.
    pub epoch: u64,
    /// The token of the lease, or 0 if the step was written before tokens were recorded.
    pub holder: u64,
}

/// The steps that one lease has sent.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Epoch {
    /// The last step.
    pub last: StepId,
    /// The end of the journal before the first step, or an earlier location if that is unknown.
    pub journal_start: Location,
}

/// A mirror's head and its latest epochs, read in one snapshot.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct History {
    /// The head.
    pub head: Head,
    /// The epochs that end at or after the requested step, oldest first.
    pub epochs: Vec<Epoch>,
    /// The address of the server that responded, for messages.
    pub server: String,
}

/// The guarantee that a mirror must give for a [`History`].
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Proof {
    /// Nothing. The last step may not be replicated, and the server may be a former primary.
    Visible,
    /// Every step is durable.
    Durable,
    /// Every step is durable, and no other server is a more recent primary.
    Current,
}

impl StepId {
    /// Returns the id of the step `seq` that the lease with this epoch and token sent.
    pub fn new(seq: u64, epoch: u64, holder: u64) -> Self {
        Self { seq, epoch, holder }
    }
}

impl Epoch {
    /// Returns the epoch that ends with `last`.
    pub fn new(last: StepId, journal_start: Location) -> Self {
        Self { last, journal_start }
    }
}

impl History {
    /// Returns the history that `server` has reported.
    pub fn new(head: Head, epochs: Vec<Epoch>, server: String) -> Self {
        Self { head, epochs, server }
    }

    /// Returns the history of a mirror that does not record epochs.
    pub(super) fn without_epochs(head: Head) -> Self {
        let last = StepId { seq: head.seq, ..StepId::default() };
        Self { head, epochs: vec![Epoch { last, ..Epoch::default() }], server: "the database".to_owned() }
    }

    /// Returns the step with this number, which must not precede the requested step.
    pub(super) fn step(&self, seq: u64) -> Option<StepId> {
        let epoch = self.epochs.iter().find(|epoch| epoch.last.seq >= seq)?;
        Some(StepId { seq, ..epoch.last })
    }

    pub(super) fn contains(&self, step: StepId) -> bool {
        let is_anonymous = step.holder == 0 || step.seq == 0 || is_injected(Bug::StepNumbersCompared);
        self.step(step.seq).is_some_and(|own| is_anonymous || own.holder == step.holder)
    }

    /// Returns the epochs that follow the last one that is wholly within `known`, which holds the last step
    /// of each epoch of another history. There are none if the other history extends this one.
    pub(super) fn epochs_after(&self, known: &[StepId]) -> &[Epoch] {
        let is_known = |epoch: &Epoch| {
            let covers = |step: &StepId| step.holder == epoch.last.holder && step.seq >= epoch.last.seq;
            epoch.last.seq == 0 || known.iter().any(covers)
        };
        &self.epochs[self.epochs.iter().rposition(is_known).map_or(0, |index| index + 1)..]
    }
}

/// Returns the end of the journal in a mirror's file list.
pub(super) fn journal_end(list: &[FileEntry]) -> Location {
    let end = |entry: &FileEntry| {
        let segment = parse_segment_number(entry.path.strip_prefix("journal/")?)?;
        Some(Location { segment, offset: entry.length.try_into().ok()?, record: 0 })
    };
    list.iter().filter(|entry| entry.length > 0).filter_map(end).max().unwrap_or_default()
}
