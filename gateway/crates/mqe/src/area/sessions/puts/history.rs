//! The outcomes and digests of one incarnation's recent puts, and their stored form.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroI32;

use mq_wire::Reason;
use store::Id;

use super::CREDIT_MAX;
use crate::frame::PutOutcome;
use crate::wire::Cursor;
use crate::{DecodeError, Sequence};

/// The number of most recent sequence numbers whose digests are kept. It is the default credit, so that it covers every
/// put that a device can still be waiting for. The history is written with each put, so a larger window would cost journal
/// space.
pub(super) const DIGESTS_MAX: u64 = 64;

/// A digest of a put's destination and payload, by which a repeat differs from another put with the same number.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PutDigest(NonZeroI32);

impl PutDigest {
    /// Wraps a hash. The values that are reserved in a stored history are mapped to another.
    pub fn new(hash: u32) -> Self {
        let value = NonZeroI32::new(hash.cast_signed()).filter(|value| value.get() != WAITS);
        Self(value.unwrap_or(NonZeroI32::MAX))
    }
}

/// The outcome to record for a put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Accepted,
    Refused(Reason),
    /// The outcome is determined when this outbox entry completes.
    AwaitingOutbox(Id),
}

/// The put history of one incarnation: the highest sequence number, and the numbers up to it that were not
/// simply accepted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct PutHistory {
    highest_sequence: u64,
    /// The sequence numbers that were not simply accepted. There are almost always none.
    exceptions: Option<Box<SequenceExceptions>>,
    /// The digests, indexed by distance from the highest sequence number. Only puts that the device numbers have one.
    digests: Box<[Option<PutDigest>]>,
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
/// The bit that marks a digest in a stored history. To an older program, the entry is a refusal of a number far below the
/// credit window, which it ignores. It can therefore still take over the store, or receive the device in a move.
const DIGEST: u16 = 0x8000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PutStatus {
    New,
    Duplicate(PutOutcome),
    /// The put is in the outbox, and gets its response when the entry completes.
    AwaitingOutbox,
    TooOld,
}

impl PutHistory {
    pub(crate) fn highest_sequence(&self) -> u64 {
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

    /// Returns whether a recorded put is among those whose digests are kept.
    fn is_recent(&self, Sequence(sequence): Sequence) -> bool {
        self.highest_sequence.saturating_sub(sequence) < DIGESTS_MAX
    }

    pub(super) fn digest(&self, Sequence(sequence): Sequence) -> Option<PutDigest> {
        let below = self.highest_sequence.checked_sub(sequence)?;
        *self.digests.get(usize::try_from(below).ok()?)?
    }

    /// Sets the digest of a recorded put.
    pub(super) fn set_digest(&mut self, sequence: Sequence, digest: PutDigest) {
        if !self.is_recent(sequence) {
            return;
        }
        let below = self.highest_sequence.saturating_sub(sequence.0) as usize;
        let mut digests = std::mem::take(&mut self.digests).into_vec();
        digests.resize(digests.len().max(below + 1), None);
        digests[below] = Some(digest);
        self.digests = digests.into();
    }

    /// Shifts the digests for a highest sequence number that grows by `steps`.
    fn shift_digests(&mut self, steps: u64) {
        if self.digests.is_empty() {
            return;
        }
        let new = std::iter::repeat_n(None, steps.min(DIGESTS_MAX) as usize);
        let mut digests = Vec::from_iter(new.chain(self.digests.iter().copied()).take(DIGESTS_MAX as usize));
        while digests.pop_if(|digest| digest.is_none()).is_some() {}
        self.digests = digests.into();
    }

    pub(super) fn record(&mut self, sequence: Sequence, decision: Decision) {
        let Sequence(sequence) = sequence;
        self.shift_digests(sequence.saturating_sub(self.highest_sequence));
        let Self { highest_sequence, exceptions, .. } = self;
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
    pub(crate) fn deferred_puts(&self) -> impl Iterator<Item = (u64, Id)> {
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

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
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
        for (below, digest) in self.digests.iter().enumerate().rev() {
            if let Some(PutDigest(value)) = digest {
                out.extend((DIGEST | below as u16).to_be_bytes());
                out.extend(value.get().to_be_bytes());
            }
        }
        out
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        const WHAT: &str = "put mark";
        let mut cursor = Cursor::new(bytes);
        let highest_sequence = cursor.u64(WHAT)?;
        let mut exceptions = SequenceExceptions::default();
        for _ in 0..cursor.u16(WHAT)? {
            let below = u64::from(cursor.u16(WHAT)?);
            exceptions.gaps.insert(highest_sequence.saturating_sub(below));
        }
        let mut history = Self { highest_sequence, ..Self::default() };
        while cursor.remaining() > 0 {
            let below = cursor.u16(WHAT)?;
            let sequence = highest_sequence.saturating_sub((below & !DIGEST).into());
            match cursor.array(WHAT).map(i32::from_be_bytes)? {
                value if below & DIGEST != 0 => {
                    history.set_digest(Sequence(sequence), PutDigest::new(value.cast_unsigned()));
                }
                WAITS => drop(exceptions.awaiting_outbox.insert(sequence, Id::from_u64(cursor.u64(WHAT)?))),
                reason => drop(exceptions.refused.insert(sequence, Reason(reason))),
            }
        }
        history.exceptions = Some(Box::new(exceptions));
        history.drop_empty_exceptions();
        Ok(history)
    }
}
