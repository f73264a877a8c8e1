//! The outcomes of one incarnation's recent puts, and their stored form.

use std::collections::{BTreeMap, BTreeSet};

use mq_wire::Reason;
use store::Id;

use super::CREDIT_MAX;
use crate::frame::PutOutcome;
use crate::wire::Cursor;
use crate::{DecodeError, Sequence};

/// The outcome to record for a put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Accepted,
    Refused(Reason),
    /// The outcome is determined when this outbox entry completes.
    AwaitingOutbox(Id),
}

/// The put history of one incarnation: the highest sequence number, and the numbers up to it that were not
/// simply accepted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(in crate::area) struct PutHistory {
    highest_sequence: u64,
    /// The sequence numbers that were not simply accepted. There are almost always none.
    exceptions: Option<Box<SequenceExceptions>>,
}

/// The sequence numbers that are missing, were permanently refused, or wait for an outbox entry. Only those
/// within the credit window matter, because the device has received a response for all earlier ones.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct SequenceExceptions {
    gaps: BTreeSet<u64>,
    refused: BTreeMap<u64, Reason>,
    awaiting_outbox: BTreeMap<u64, Id>,
}

/// The reason value that marks a waiting put in a stored history. The id of its outbox entry follows.
const WAITS: i32 = i32::MIN;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PutStatus {
    New,
    Duplicate(PutOutcome),
    /// The put is in the outbox, and gets its response when the entry completes.
    AwaitingOutbox,
    TooOld,
}

impl PutHistory {
    pub(in crate::area) fn highest_sequence(&self) -> u64 {
        self.highest_sequence
    }

    pub(super) fn lookup(&self, sequence: Sequence) -> PutStatus {
        let Sequence(sequence) = sequence;
        if sequence > self.highest_sequence {
            return PutStatus::New;
        }
        if sequence == 0 || self.highest_sequence - sequence >= CREDIT_MAX {
            return PutStatus::TooOld;
        }
        let Some(SequenceExceptions { gaps, refused, awaiting_outbox }) = self.exceptions.as_deref() else {
            return PutStatus::Duplicate(PutOutcome::Taken);
        };
        if gaps.contains(&sequence) {
            return PutStatus::New;
        }
        if awaiting_outbox.contains_key(&sequence) {
            return PutStatus::AwaitingOutbox;
        }
        PutStatus::Duplicate(
            refused.get(&sequence).map_or(PutOutcome::Taken, |reason| PutOutcome::Refused(*reason)),
        )
    }

    pub(super) fn record(&mut self, sequence: Sequence, decision: Decision) {
        let Sequence(sequence) = sequence;
        let Self { highest_sequence, exceptions } = self;
        let next = Some(sequence) == highest_sequence.checked_add(1);
        if next && exceptions.is_none() && decision == Decision::Accepted {
            *highest_sequence = sequence;
            return;
        }
        let SequenceExceptions { gaps, refused, awaiting_outbox } = &mut **exceptions.get_or_insert_default();
        if sequence > *highest_sequence {
            let first = (*highest_sequence + 1).max(sequence.saturating_sub(CREDIT_MAX - 1));
            gaps.extend(first..sequence);
            *highest_sequence = sequence;
        } else {
            gaps.remove(&sequence);
        }
        match decision {
            Decision::Accepted => {}
            Decision::Refused(reason) => drop(refused.insert(sequence, reason)),
            Decision::AwaitingOutbox(id) => drop(awaiting_outbox.insert(sequence, id)),
        }
        let oldest_kept = highest_sequence.saturating_sub(CREDIT_MAX - 1);
        *gaps = gaps.split_off(&oldest_kept);
        *refused = refused.split_off(&oldest_kept);
        *awaiting_outbox = awaiting_outbox.split_off(&oldest_kept);
        self.drop_empty_exceptions();
    }

    /// Records the outcome of a put whose outbox entry has completed. Returns `false` if the put was not
    /// waiting for that entry.
    pub(super) fn complete_entry(&mut self, sequence: u64, id: Id, refusal: Option<Reason>) -> bool {
        let Some(exceptions) = self.exceptions.as_deref_mut() else { return false };
        if exceptions.awaiting_outbox.get(&sequence) != Some(&id) {
            return false;
        }
        exceptions.awaiting_outbox.remove(&sequence);
        if let Some(reason) = refusal {
            exceptions.refused.insert(sequence, reason);
        }
        self.drop_empty_exceptions();
        true
    }

    /// Returns the sequence number and outbox entry of each waiting put.
    pub(in crate::area) fn deferred_puts(&self) -> impl Iterator<Item = (u64, Id)> {
        self.exceptions
            .iter()
            .flat_map(|exceptions| exceptions.awaiting_outbox.iter())
            .map(|(sequence, id)| (*sequence, *id))
    }

    fn drop_empty_exceptions(&mut self) {
        let is_empty = |exceptions: &SequenceExceptions| {
            exceptions.gaps.is_empty()
                && exceptions.refused.is_empty()
                && exceptions.awaiting_outbox.is_empty()
        };
        if self.exceptions.as_deref().is_some_and(is_empty) {
            self.exceptions = None;
        }
    }

    pub(in crate::area) fn to_bytes(&self) -> Vec<u8> {
        let empty = SequenceExceptions::default();
        let SequenceExceptions { gaps, refused, awaiting_outbox } =
            self.exceptions.as_deref().unwrap_or(&empty);
        let mut out = self.highest_sequence.to_be_bytes().to_vec();
        out.extend((gaps.len() as u16).to_be_bytes());
        out.extend(gaps.iter().flat_map(|gap| ((self.highest_sequence - gap) as u16).to_be_bytes()));
        for (sequence, reason) in refused {
            out.extend(((self.highest_sequence - sequence) as u16).to_be_bytes());
            out.extend(reason.0.to_be_bytes());
        }
        for (sequence, id) in awaiting_outbox {
            out.extend(((self.highest_sequence - sequence) as u16).to_be_bytes());
            out.extend(WAITS.to_be_bytes());
            out.extend(id.as_u64().to_be_bytes());
        }
        out
    }

    pub(in crate::area) fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        const WHAT: &str = "put mark";
        let mut cursor = Cursor::new(bytes);
        let highest_sequence = cursor.u64(WHAT)?;
        let mut exceptions = SequenceExceptions::default();
        for _ in 0..cursor.u16(WHAT)? {
            let below = u64::from(cursor.u16(WHAT)?);
            exceptions.gaps.insert(highest_sequence.saturating_sub(below));
        }
        while cursor.remaining() > 0 {
            let sequence = highest_sequence.saturating_sub(cursor.u16(WHAT)?.into());
            match cursor.array(WHAT).map(i32::from_be_bytes)? {
                WAITS => drop(exceptions.awaiting_outbox.insert(sequence, Id::from_u64(cursor.u64(WHAT)?))),
                reason => drop(exceptions.refused.insert(sequence, Reason(reason))),
            }
        }
        let mut history = Self { highest_sequence, exceptions: Some(Box::new(exceptions)) };
        history.drop_empty_exceptions();
        Ok(history)
    }
}
