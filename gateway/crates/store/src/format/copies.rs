//! Copies records to another segment, for compaction and for a start group (disk-format.md#copies).
//!
//! A reference cannot leave its segment. So the first copy that needs a shared tail gets its bytes, and later
//! copies refer to that one.

use std::collections::HashMap;

use bytes::Bytes;

use super::message::{self, SharedTail, Tail};
use super::record;
use crate::layout::JournalOffset;
use crate::planted::{Bug, is_injected};

/// Makes copies that will be written in order and without gaps.
#[derive(Debug, Default)]
pub(crate) struct Copier {
    /// The total length of the copies so far.
    length: u32,
    /// The tails that the copies hold, by the end of the original tail. Their offsets count from the first copy.
    tails: HashMap<JournalOffset, Tail>,
}

impl Copier {
    /// Returns the copy of a verified record at `from`. Calls `read_tail` if the copy needs the bytes of a shared
    /// tail.
    pub(crate) fn copy<E>(
        &mut self,
        original: Bytes,
        from: JournalOffset,
        read_tail: impl FnOnce(SharedTail) -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        let copy = match message::shared_tail(&original, from.offset) {
            Some(shared) if !is_injected(Bug::ReferenceCopiedUnchanged) => {
                let key = JournalOffset { segment: from.segment, offset: shared.place.end };
                let length = shared.place.length;
                match self.tails.get(&key).filter(|held| held.length >= length) {
                    Some(held) if !is_injected(Bug::TailCopiedForEachReference) => {
                        message::with_distance(&original, self.length - held.end + length).into()
                    }
                    _ => {
                        let copy = message::with_own_tail(&original, &read_tail(shared)?);
                        self.tails.insert(key, Tail { end: self.length + copy.len() as u32, length });
                        copy.into()
                    }
                }
            }
            _ => {
                self.remember_tails(&original, from);
                original
            }
        };
        self.length += copy.len() as u32;
        Ok(copy)
    }

    /// Records the tails that an unchanged copy holds, including those of the copies within a moved record.
    fn remember_tails(&mut self, original: &[u8], from: JournalOffset) {
        for (at, record) in std::iter::once((0, original)).chain(record::nested_records(original)) {
            let head = record::head(record).filter(|head| !head.shares_tail());
            if let Some(tail) = head.and_then(|head| head.tail(at as u32)) {
                let key = JournalOffset { segment: from.segment, offset: from.offset + tail.end };
                self.tails.insert(key, Tail { end: self.length + tail.end, ..tail });
            }
        }
    }
}
