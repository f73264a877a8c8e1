//! The identifiers that the store assigns: message ids, owners, record locations and journal positions.
//!
//! `store` re-exports them. They have their own crate so that a device can use message ids without linking
//! the journal or sled.
//!
//! This crate is internal to mqe-gateway. Its documented items keep working in every 0.1 release, but hidden
//! items may change.

mod released;

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

#[doc(hidden)]
pub use released::*;

/// A message id, made of a start number and a counter. A *start* is one opening of the store for writing.
///
/// An id is never reused, and does not change when compaction moves the record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(u64);

/// The width of the counter. It allows 2^40 ids per start, and leaves 24 bits for the start number.
const COUNTER_BITS: u32 = 40;
const COUNTER_MASK: u64 = (1 << COUNTER_BITS) - 1;

impl Id {
    /// Creates an id from its two parts. Excess high bits are discarded.
    pub const fn new(start: u32, counter: u64) -> Self {
        Self(((start as u64) << COUNTER_BITS) | (counter & COUNTER_MASK))
    }

    /// Returns the start number, which identifies the opening of the store that assigned the id.
    pub const fn start(self) -> u32 {
        (self.0 >> COUNTER_BITS) as u32
    }

    /// Returns the counter, which is unique among the ids with the same start number.
    pub const fn counter(self) -> u64 {
        self.0 & COUNTER_MASK
    }

    /// Returns the id as an integer with the same sort order.
    pub const fn as_u64(self) -> u64 {
        self.0
    }

    /// Creates an id from the result of [`Id::as_u64`].
    pub const fn from_u64(value: u64) -> Self {
        Self(value)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.start(), self.counter())
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Parses the `Display` format, such as `3-17`.
impl FromStr for Id {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let invalid = |_: ParseIntError| IdError;
        let (start, counter) = text.split_once('-').ok_or(IdError)?;
        let id = Self::new(start.parse().map_err(invalid)?, counter.parse().map_err(invalid)?);
        // Require a round trip, because `new` would truncate an out-of-range part to a different id.
        if id.to_string() == text { Ok(id) } else { Err(IdError) }
    }
}

/// The error returned when a string is not a valid [`Id`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an id is two numbers with a hyphen between them, like 3-17")]
pub struct IdError;

/// The id of a unit (a store transaction). It has the same form as an [`Id`], but uses a separate counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnitId(pub Id);

impl fmt::Display for UnitId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unit {}", self.0)
    }
}

/// Identifies the owner of a message: a queue, a device's sub-queue or an outbox. The caller assigns the
/// numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OwnerId(pub u64);

/// The location of a record in the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Location {
    /// The segment number.
    pub segment: u32,
    /// The byte offset of the record in the segment.
    pub offset: u32,
    /// The index of the record in the segment, and of its bit in the segment's bitmap of dead records.
    pub record: u32,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08}.seg+{}", self.segment, self.offset)
    }
}

/// The sequence number of a batch, used to track durability. Batches count from 1 each time the store is
/// opened, and positions from an earlier opening compare as smaller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Position {
    /// The start number, which increases each time the store is opened.
    pub start: u32,
    /// The batch number, counted since the store was opened.
    pub batch: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.start, self.batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_parses_only_its_display_format() {
        for id in [Id::new(0, 0), Id::new(3, 17), Id::new((1 << 24) - 1, COUNTER_MASK)] {
            assert_eq!(id.to_string().parse(), Ok(id));
        }
        for text in ["", "3", "3-", "-17", "3-17-1", "03-17", "+3-17", "16777216-0", "0-1099511627776"] {
            assert_eq!(text.parse::<Id>(), Err(IdError), "{text}");
        }
    }
}
