//! Lets a new message refer to a body that the journal already has (store.md#bodies).

use bytes::Bytes;

use crate::bodies::BodyFileRef;
use crate::format::message::{SharedTail, Tail};
use crate::planted::{Bug, is_injected};
use crate::{BodyFile, Record};

/// The length from which a reference is worth its longer head and footer entry, and a second read.
#[doc(hidden)]
pub const SHARED_BYTES_MIN: usize = 64;
/// The longest prefix before a shorter shared tail. Each read copies the tail to join it with a prefix.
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
    /// The file that holds the end of `bytes`, if there is one.
    file: Option<BodyFileRef>,
    /// Whether other messages may have an equal body, so that it is worth looking for by its digest.
    pub(crate) recurs: bool,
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

    /// Returns the offer for `data`, which other messages may have too. It keeps the storage of this body if that
    /// ends with `data`.
    pub fn recurring(self, data: Bytes) -> Self {
        let is_end = self.common_length(&data) == Some(data.len());
        let known = if is_end { Self { bytes: data, ..self } } else { Self::new(data) };
        Self { recurs: true, ..known }
    }

    /// Returns the length of the shorter of this body and `body`, if it ends the other and is worth sharing.
    pub(crate) fn common_length(&self, body: &[u8]) -> Option<usize> {
        let length = body.len().min(self.bytes.len());
        (length >= SHARED_BYTES_MIN && have_same_end(&self.bytes, body, length)).then_some(length)
    }

    /// Returns whether a message with this file shares the body already.
    pub(crate) fn is_in_file(&self, file: Option<&BodyFile>) -> bool {
        file.is_some_and(|file| self.file == Some(file.reference))
    }

    /// Returns the place if `body` is the same memory as this one.
    pub(crate) fn place_of(&self, body: &[u8]) -> Option<BodyPlace> {
        self.place.filter(|_| std::ptr::eq(&self.bytes[..], body))
    }

    /// Returns a reference to the end of a body with a [`Self::common_length`], if `segment` of `journal` holds it. Also
    /// returns whether the batch must count the tail: for its first reference, or as memory of its own.
    pub(crate) fn reference(
        &mut self,
        body: &[u8],
        journal: u64,
        segment: u32,
    ) -> Option<(SharedTail, bool)> {
        let held = self.place.filter(|place| place.is_in(journal, segment))?.tail;
        let length = body.len().min(self.bytes.len()).min(held.length as usize);
        if length < SHARED_BYTES_MIN || body.len() - length > PREFIX_BYTES_MAX.max(length) {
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
        Self { bytes, place, reference: None, is_in_batch: false, file: None, recurs: false }
    }

    /// Records that the journal has `end`, with which this body ends, at `place`.
    pub(crate) fn set_place(&mut self, end: Bytes, place: Option<BodyPlace>, is_in_batch: bool) {
        *self = Self { bytes: end, place, reference: None, is_in_batch, ..*self };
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
    /// Whether the record refers to another's body.
    pub(crate) shares_body: bool,
}

impl ShareableRecord {
    /// Returns the message, and its body for [`crate::Batch::share_body`].
    pub fn into_parts(self) -> (Record, SharedBody) {
        let file = self.record.file.as_ref().map(|file| file.reference);
        let recurs = self.shares_body || file.is_some();
        let body = SharedBody { file, recurs, ..SharedBody::stored(self.record.body.clone(), self.place) };
        (self.record, body)
    }
}

impl From<Record> for ShareableRecord {
    fn from(record: Record) -> Self {
        Self { record, place: None, shares_body: false }
    }
}
