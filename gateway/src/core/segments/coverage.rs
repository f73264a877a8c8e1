//! Decides whether the segments that have arrived make up a whole message.

use std::collections::{BTreeMap, BTreeSet};

use mq_wire::Reason;

/// The place of a segment in its message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span {
    /// At most `i32::MAX`, as in the descriptor.
    pub(crate) offset: u32,
    pub(crate) length: u32,
    /// The part of the length that properties take. An application that sets its own offsets does not count it.
    pub(crate) property_bytes: u16,
    pub(crate) is_last: bool,
    /// A digest of the data, by which a repeat is told from a conflict.
    pub(crate) digest: u32,
    /// A digest of the MsgId, by which a repeat is told from the start of another message with the same data.
    pub(crate) id_digest: u16,
}

/// The reason why the segments of a message become dead letters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SegmentFault {
    #[error("its other segments did not arrive within [gateway] segment_wait_seconds_max")]
    Overdue,
    #[error(
        "its first segment was put again with another MsgId, and a later one was not, so they may belong to two messages; if they \
         belong to one, discard all letters of the first segment but one, and retry the others"
    )]
    BegunAgain,
    #[error("it was the oldest of too many incomplete messages")]
    Crowded,
    #[error("its earlier segments have become dead letters")]
    Late,
    #[error(
        "its segments overlap, or continue after the last one; if several messages share its GroupId, discard the letters of \
         any unfinished one, and retry the others"
    )]
    Overlap,
    #[error(
        "an earlier message has had its GroupId, and a segment that is out of order may belong to that one"
    )]
    Ambiguous,
    #[error("it is longer than the message_bytes_max of every device")]
    TooLong,
    #[error("its later segments cannot be converted to the CCSID of the first")]
    MixedCcsids,
    #[error("one of its segments cannot be read")]
    Unreadable,
}

/// Identifies a set of segments, to detect that it has changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Revision {
    count: u32,
    sum: u64,
    has_fault: bool,
}

/// The parts of a message that its segments cover.
#[derive(Debug, Clone, Default)]
pub(crate) struct Coverage {
    spans: BTreeMap<u32, Span>,
    /// The segments beyond a gap when the first came again with another MsgId. They must be repeated too, or may be those of another message.
    doubtful: BTreeSet<u32>,
    bytes: u64,
    fault: Option<SegmentFault>,
    revision: Revision,
}

impl Span {
    pub(crate) fn end(self) -> u64 {
        u64::from(self.offset) + u64::from(self.length)
    }

    /// Returns the fields that [`Self::packed_lengths`] leaves out.
    pub(super) fn to_tag(self) -> u64 {
        u64::from(self.digest) << 32 | u64::from(self.offset) << 1 | u64::from(self.is_last)
    }

    pub(super) fn packed_lengths(self) -> u64 {
        u64::from(self.id_digest) << 48 | u64::from(self.property_bytes) << 32 | u64::from(self.length)
    }

    pub(super) fn unpack(tag: u64, lengths: u64) -> Self {
        Self {
            offset: tag as u32 >> 1,
            length: lengths as u32,
            property_bytes: (lengths >> 32) as u16,
            is_last: tag & 1 != 0,
            digest: (tag >> 32) as u32,
            id_digest: (lengths >> 48) as u16,
        }
    }

    fn end_of_data(self) -> u64 {
        self.end().saturating_sub(self.property_bytes.into())
    }

    fn precedes(self, next: Self) -> bool {
        !self.is_last && self.offset < next.offset && self.end_of_data() <= next.offset.into()
    }
}

impl SegmentFault {
    pub(crate) fn reason(self) -> Reason {
        match self {
            Self::Overdue | Self::Crowded | Self::Late | Self::Unreadable => Reason::INCOMPLETE_MSG,
            Self::Overlap | Self::BegunAgain => Reason::OFFSET_ERROR,
            Self::Ambiguous => Reason::GROUP_ID_ERROR,
            Self::TooLong => Reason::MSG_TOO_BIG_FOR_Q,
            Self::MixedCcsids => Reason::INCONSISTENT_CCSIDS,
        }
    }
}

impl Revision {
    pub(super) fn with(self, span: Span, has_fault: bool) -> Self {
        Self { count: self.count + 1, sum: self.sum.wrapping_add(span.to_tag()), has_fault }
    }
}

impl Coverage {
    /// Adds a segment. An exact repeat covers nothing new.
    pub(crate) fn add(&mut self, span: Span) {
        let previous = self.spans.range(..span.offset).next_back().map(|(_, other)| *other);
        let next = self.spans.range(span.offset..).next().map(|(_, other)| *other);
        self.revision = self.revision.with(span, self.fault.is_some());
        if previous.is_none_or(|it| it.precedes(span)) && next.is_none_or(|it| span.precedes(it)) {
            self.spans.insert(span.offset, span);
            self.bytes += u64::from(span.length);
        } else if next.is_none_or(|it| Span { id_digest: span.id_digest, ..it } != span) {
            self.fail(SegmentFault::Overlap);
        } else if span.offset > 0 {
            self.doubtful.remove(&span.offset);
        } else if next != Some(span) {
            self.spans.insert(0, span);
            let beyond_gap = self.first_gap().into_iter().flat_map(|at| self.spans.range(at..));
            self.doubtful = beyond_gap.map(|(at, _)| *at).collect();
        }
    }

    /// Returns whether a segment would leave a gap after the others.
    pub(crate) fn is_ahead(&self, span: Span) -> bool {
        u64::from(span.offset) > self.spans.last_key_value().map_or(0, |(_, last)| last.end())
    }

    /// Gives up on the message. The first fault stands.
    pub(crate) fn fail(&mut self, fault: SegmentFault) {
        self.fault.get_or_insert(fault);
        self.revision.has_fault = true;
    }

    /// Gives up on a message for which no further segment has arrived.
    pub(crate) fn time_out(&mut self) {
        self.fail(if self.length().is_some() { SegmentFault::BegunAgain } else { SegmentFault::Overdue });
    }

    pub(crate) fn fault(&self) -> Option<SegmentFault> {
        self.fault
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the length of the message, if all of it has arrived.
    pub(crate) fn whole_length(&self) -> Option<u64> {
        if self.fault.is_some() || !self.doubtful.is_empty() {
            return None;
        }
        self.length()
    }

    pub(crate) fn offsets(&self) -> impl Iterator<Item = u32> {
        self.spans.keys().copied()
    }

    /// Returns the length of the segments, if they reach from the start to the end without a gap.
    fn length(&self) -> Option<u64> {
        let (_, last) = self.spans.last_key_value()?;
        let has_both_ends = last.is_last && self.spans.contains_key(&0);
        (has_both_ends && self.bytes >= last.end() && self.first_gap().is_none()).then_some(self.bytes)
    }

    /// Returns the offset of the first segment that follows a gap. Either all offsets count the properties, or none does.
    fn first_gap(&self) -> Option<u32> {
        let gap_by = |end: fn(Span) -> u64| {
            let mut pairs = self.spans.values().zip(self.spans.values().skip(1));
            pairs.find(|(span, next)| end(**span) != u64::from(next.offset)).map(|(_, next)| next.offset)
        };
        Some(gap_by(Span::end)?.max(gap_by(Span::end_of_data)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn span(offset: u32, length: u32) -> Span {
        Span { offset, length, property_bytes: 0, is_last: false, digest: u32::MAX, id_digest: u16::MAX }
    }

    const fn last(offset: u32, length: u32) -> Span {
        Span { is_last: true, ..span(offset, length) }
    }

    /// Checks every rotation of the segments, forwards and backwards.
    fn check(spans: &[Span], expected: Result<Option<u64>, SegmentFault>) {
        let mut spans = spans.to_vec();
        for turn in 0..2 * spans.len() {
            spans.rotate_left(1);
            if turn == spans.len() {
                spans.reverse();
            }
            let mut coverage = Coverage::default();
            for span in &spans {
                assert_eq!(Span::unpack(span.to_tag(), span.packed_lengths()), *span);
                coverage.add(*span);
            }
            assert_eq!(coverage.fault().map_or(Ok(coverage.whole_length()), Err), expected, "{spans:?}");
        }
    }

    #[test]
    fn message_is_whole_only_without_gaps_and_conflicts() {
        check(&[last(0, 0)], Ok(Some(0)));
        check(&[span(0, 8), span(8, 3), last(11, 2)], Ok(Some(13)));
        check(&[span(0, 8), span(0, 8), last(8, 0)], Ok(Some(8)));
        check(&[span(0, 8), last(11, 2), span(0, 8), span(8, 3)], Ok(Some(13)));
        check(&[span(0, 8), last(11, 2)], Ok(None));
        for (next, expected) in [(8, Some(50)), (9, None), (48, Some(50))] {
            check(&[Span { property_bytes: 40, ..span(0, 48) }, last(next, 2)], Ok(expected));
        }
        let with_properties = |offset| Span { property_bytes: 40, ..span(offset, 48) };
        check(&[with_properties(0), with_properties(8), last(56, 2)], Ok(None));
        check(&[span(0, 8), span(8, 3)], Ok(None));
        check(&[last(i32::MAX as u32, u32::MAX)], Ok(None));
        for conflict in [span(7, 1), span(0, 7), last(0, 8), span(9, 1), Span { digest: 1, ..span(0, 8) }] {
            check(&[span(0, 8), last(8, 1), conflict], Err(SegmentFault::Overlap));
        }
    }
}
