//! Lets a new message refer to a body that the journal already has (store.md#bodies).

use bytes::Bytes;

use crate::Record;
use crate::format::message::{SharedTail, Tail};
use crate::planted::{Bug, is_injected};

/// The length from which a reference is worth its longer head and footer entry, and a second read.
#[doc(hidden)]
pub const SHARED_BYTES_MIN: usize = 64;
/// The longest prefix before a shared tail. Each read copies the tail to join it with a prefix.
const PREFIX_BYTES_MAX: usize = 4 << 10;

/// A body that new messages can share. See [`crate::Batch::share_body`].
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SharedBody {
    bytes: Bytes,
    /// The place at which the journal has the end of `bytes`, if it does.
    place: Option<BodyPlace>,
    /// The last reference that was made to `place`, which saves computing its checksum again.
    reference: Option<SharedTail>,
    /// Whether `place` is in the batch that has this offer, which has then counted its bytes already.
    is_in_batch: bool,
}

/// The place of a tail in one opening of one store.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyPlace {
    /// The journal's [`crate::head::JournalHead::id`]. After a recovery or a dropped batch, a place that was laid out
    /// but not written gets other content.
    pub(crate) journal: u64,
    pub(crate) segment: u32,
    pub(crate) tail: Tail,
}

impl BodyPlace {
    /// Returns whether a record in `segment` of `journal` may refer to this place.
    pub(crate) fn is_in(self, journal: u64, segment: u32) -> bool {
        self.journal == journal && (self.segment == segment || is_injected(Bug::SharedAcrossSegments))
    }
}

impl SharedBody {
    /// Returns a body that is not stored yet. The first message that has it will hold it for the others.
    pub fn new(bytes: Bytes) -> Self {
        Self::stored(bytes, None)
    }

    /// Returns whether `body` is one that this was offered for: the shorter of the two ends the other.
    pub(crate) fn matches(&self, body: &[u8]) -> bool {
        let length = body.len().min(self.bytes.len());
        length >= SHARED_BYTES_MIN && have_same_end(&self.bytes, body, length)
    }

    /// Returns the place if `body` is the same memory as this one.
    pub(crate) fn place_of(&self, body: &[u8]) -> Option<BodyPlace> {
        self.place.filter(|_| std::ptr::eq(&self.bytes[..], body))
    }

    pub(crate) fn is_in(&self, journal: u64, segment: u32) -> bool {
        self.place.is_some_and(|place| place.is_in(journal, segment))
    }

    /// Returns a reference to the end of a body that [`Self::matches`], if `segment` of `journal` holds it. Also
    /// returns whether the batch must count the tail: for its first reference, or as memory of its own.
    pub(crate) fn reference(
        &mut self,
        body: &[u8],
        journal: u64,
        segment: u32,
    ) -> Option<(SharedTail, bool)> {
        let held = self.place.filter(|place| place.is_in(journal, segment))?.tail;
        let length = body.len().min(held.length as usize);
        if length < SHARED_BYTES_MIN || body.len() - length > PREFIX_BYTES_MAX {
            return None;
        }
        let place = Tail { end: held.end, length: length as u32 };
        let known = self.reference.filter(|reference| reference.place == place);
        let checksum = || crc32fast::hash(&body[body.len() - length..]);
        let reference = known.unwrap_or_else(|| SharedTail { place, checksum: checksum() });
        self.reference = Some(reference);
        let is_same_memory = body.as_ptr_range().end == self.bytes.as_ptr_range().end;
        Some((reference, (known.is_none() && !self.is_in_batch) || !is_same_memory))
    }

    /// Returns a body whose end the journal has at `place`.
    pub(crate) fn stored(bytes: Bytes, place: Option<BodyPlace>) -> Self {
        Self { bytes, place, reference: None, is_in_batch: false }
    }

    /// Like [`Self::stored`], for a body that the batch has just added itself.
    pub(crate) fn in_batch(bytes: Bytes, place: Option<BodyPlace>) -> Self {
        Self { is_in_batch: true, ..Self::stored(bytes, place) }
    }
}

fn have_same_end(first: &[u8], second: &[u8], length: usize) -> bool {
    let (first, second) = (&first[first.len() - length..], &second[second.len() - length..]);
    // A body that was passed on unchanged is the same memory, and needs no comparison.
    std::ptr::eq(first, second) || first == second
}

/// A message that was read from the store, with the means to share its body.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ShareableRecord {
    /// The message.
    pub record: Record,
    pub(crate) place: Option<BodyPlace>,
}

impl ShareableRecord {
    /// Returns the message, and its body for [`crate::Batch::share_body`].
    pub fn into_parts(self) -> (Record, SharedBody) {
        let body = SharedBody::stored(self.record.body.clone(), self.place);
        (self.record, body)
    }
}

impl From<Record> for ShareableRecord {
    fn from(record: Record) -> Self {
        Self { record, place: None }
    }
}
