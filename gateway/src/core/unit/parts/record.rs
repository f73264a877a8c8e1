//! Records which parts of one group or segmented message a device has received, and finds the first that it lacks.

use std::collections::BTreeMap;
use std::fmt;

use mq_wire::{MessageFlags, Mqmd, MsgType};
use serde::{Deserialize, Serialize};

/// The number of boundaries beyond which a record takes no further parts. It has many gaps by then.
const BOUNDARIES_MAX: usize = 1_000;

/// A member's number in the upper half, and an offset within that member in the lower.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Position(u64);

/// A member of a group, or a segment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Part {
    pub(super) start: Position,
    /// The start of the next part, unless this is the last.
    end: Option<Position>,
    pub(super) is_member: bool,
}

/// The first part that a device lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lack {
    Expired(Position),
    /// The device has later parts.
    Gap(Position),
    /// The device has none from here on, and none that is marked as the last.
    End(Position),
}

/// The outcomes of the parts. They can be added in any order, because their messages are read in any order.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct PartsRecord {
    /// The change in the number of received copies at each position. Counting keeps two groups with one id from merging.
    boundaries: BTreeMap<Position, i32>,
    /// The lowest and the highest part that have expired.
    expired: Option<(Position, Position)>,
    /// Whether the sender is known to mark the last part.
    pub(super) has_end_mark: bool,
}

impl Position {
    const FIRST: Self = Self::new(1, 0);

    const fn new(number: u32, offset: u32) -> Self {
        Self((number as u64) << 32 | offset as u64)
    }

    pub(super) fn is_first(self) -> bool {
        self == Self::FIRST
    }

    pub(super) fn is_inside_member(self) -> bool {
        self.0 as u32 > 0
    }
}

impl Part {
    /// Returns `None` for a whole message. `length` counts for a segment whose descriptor has none.
    pub(super) fn of(md: &Mqmd, length: usize) -> Option<Self> {
        if !md.msg_flags.is_partial() || md.msg_type == MsgType::REPORT {
            return None;
        }
        let has = |flags| md.msg_flags.intersects(flags);
        let is_member = has(MessageFlags::MSG_IN_GROUP | MessageFlags::LAST_MSG_IN_GROUP);
        let number = if is_member { md.msg_seq_number.max(1).unsigned_abs() } else { 1 };
        let offset = md.offset.max(0).unsigned_abs();

        let end = if has(MessageFlags::SEGMENT) && !has(MessageFlags::LAST_SEGMENT) {
            let length = u32::try_from(md.original_length).unwrap_or(length as u32);
            Some(Position::new(number, offset.saturating_add(length)))
        } else if is_member && !has(MessageFlags::LAST_MSG_IN_GROUP) {
            Some(Position::new(number + 1, 0))
        } else {
            None
        };
        let start = Position::new(number, offset);
        (!start.is_first() || end.is_some()).then_some(Self { start, end, is_member })
    }

    pub(super) fn is_last(self) -> bool {
        self.end.is_none()
    }
}

impl PartsRecord {
    pub(super) fn add_received(&mut self, part: Part) {
        self.has_end_mark |= part.is_last() || !part.is_member;
        if self.boundaries.len() >= BOUNDARIES_MAX {
            return;
        }
        self.change_boundary(part.start, 1);
        if let Some(end) = part.end {
            self.change_boundary(end, -1);
        }
    }

    pub(super) fn add_expired(&mut self, part: Part) {
        self.has_end_mark |= part.is_last() || !part.is_member;
        let (lowest, highest) = self.expired.unwrap_or((part.start, part.start));
        self.expired = Some((lowest.min(part.start), highest.max(part.start)));
    }

    pub(super) fn has_received(&self) -> bool {
        !self.boundaries.is_empty()
    }

    /// Returns whether the device has received every part equally often.
    pub(super) fn is_complete(&self) -> bool {
        self.boundaries.keys().eq([&Position::FIRST])
    }

    pub(super) fn lack(&self) -> Option<Lack> {
        // A device that gets nothing has no part either.
        if !self.has_received() {
            let (lowest, _) = self.expired?;
            return (!lowest.is_first()).then_some(Lack::Expired(lowest));
        }

        let missing = self.first_missing()?;
        Some(match self.expired {
            Some((lowest, _)) if lowest >= missing => Lack::Expired(lowest),
            Some((_, highest)) if highest >= missing => Lack::Expired(highest),
            _ if self.boundaries.keys().any(|at| *at > missing) => Lack::Gap(missing),
            _ => Lack::End(missing),
        })
    }

    fn first_missing(&self) -> Option<Position> {
        if !self.boundaries.contains_key(&Position::FIRST) {
            return Some(Position::FIRST);
        }
        let mut copies = 0_i64;
        for (at, change) in &self.boundaries {
            copies += i64::from(*change);
            if copies <= 0 {
                return Some(*at);
            }
        }
        None
    }

    fn change_boundary(&mut self, at: Position, change: i32) {
        let sum = self.boundaries.remove(&at).unwrap_or(0).saturating_add(change);
        if sum != 0 {
            self.boundaries.insert(at, sum);
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "number {} at offset {}", self.0 >> 32, self.0 as u32)
    }
}

impl fmt::Display for Lack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired(at) => write!(f, "{at} has expired"),
            Self::Gap(at) => write!(f, "it lacks {at}"),
            Self::End(at) => write!(f, "it lacks {at}, or the sender has not marked the last part"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a member of a group of three.
    fn member(number: i32) -> Mqmd {
        let msg_flags =
            if number == 3 { MessageFlags::LAST_MSG_IN_GROUP } else { MessageFlags::MSG_IN_GROUP };
        Mqmd { msg_seq_number: number, msg_flags, ..Mqmd::default() }
    }

    /// Checks every rotation of the received parts.
    fn check(received: &[Mqmd], expired: &[Mqmd], expected: Option<Lack>) {
        let mut received = received.to_vec();
        for _ in 0..=received.len() {
            let mut record = PartsRecord::default();
            for md in &received {
                record.add_received(Part::of(md, 10).unwrap());
            }
            for md in expired {
                record.add_expired(Part::of(md, 10).unwrap());
            }
            let stored = serde_json::to_vec(&record).unwrap();
            assert_eq!(serde_json::from_slice::<PartsRecord>(&stored).unwrap().lack(), expected);
            let count = received.len().min(1);
            received.rotate_left(count);
        }
    }

    #[test]
    fn finds_the_first_missing_member() {
        let at = |number| Position::new(number, 0);
        let cases: [(&[i32], &[i32], _); 10] = [
            (&[1, 2, 3], &[], None),
            (&[1, 3, 1, 2, 3], &[2], None),
            (&[], &[1, 2, 3], None),
            (&[], &[1], None),
            (&[2, 3], &[], Some(Lack::Gap(at(1)))),
            (&[1, 1, 3], &[], Some(Lack::Gap(at(2)))),
            (&[1, 2], &[], Some(Lack::End(at(3)))),
            (&[], &[2, 3], Some(Lack::Expired(at(2)))),
            (&[2, 3], &[1], Some(Lack::Expired(at(1)))),
            (&[1], &[3], Some(Lack::Expired(at(3)))),
        ];
        let members = |numbers: &[i32]| Vec::from_iter(numbers.iter().copied().map(member));
        for (received, expired, expected) in cases {
            check(&members(received), &members(expired), expected);
        }
    }

    #[test]
    fn finds_a_missing_segment_of_a_member() {
        let segment = |offset, flag| Mqmd { offset, msg_flags: member(2).msg_flags | flag, ..member(2) };
        let first = segment(0, MessageFlags::SEGMENT);
        let last = |offset| segment(offset, MessageFlags::LAST_SEGMENT);
        // An application that sets its own offsets does not count the properties.
        for (offset, expected) in [(10, None), (8, None), (20, Some(Lack::Gap(Position::new(2, 10))))] {
            check(&[member(1), first.clone(), last(offset), member(3)], &[], expected);
        }
    }

    #[test]
    fn second_group_with_the_same_id_must_be_complete_too() {
        let mut record = PartsRecord::default();
        for (number, is_complete) in [(1, false), (1, false), (2, false), (3, false), (3, false), (2, true)] {
            record.add_received(Part::of(&member(number), 0).unwrap());
            assert_eq!(record.is_complete(), is_complete);
        }
    }
}
