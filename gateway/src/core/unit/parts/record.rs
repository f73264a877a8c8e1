//! Records which parts of one group or segmented message a device has received, and finds the first that it lacks.

use std::collections::BTreeMap;
use std::fmt;

use mq_wire::{MessageFlags, Mqmd, MsgType};
use serde::{Deserialize, Serialize};

/// The number of boundaries beyond which a record gives up, because it is rewritten for each part.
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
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
    /// The parts since the last [`Self::close_round`]. They may complete the earlier ones, or begin the group again.
    received: Coverage,
    earlier: Coverage,
    /// Whether the parts have come in too mixed an order to be followed.
    has_given_up: bool,
    /// The lowest and the highest part that have expired.
    expired: Option<(Position, Position)>,
    /// Whether the sender is known to mark the last part.
    pub(super) has_end_mark: bool,
}

/// The change in the number of received copies at each position. Counting keeps two groups with one id from hiding each
/// other's gaps.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Coverage(BTreeMap<Position, i32>);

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

    fn number(self) -> u64 {
        self.0 >> 32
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
        if self.received.0.len() >= BOUNDARIES_MAX {
            self.received.remove_overlaps();
            self.has_given_up |= self.received.0.len() > BOUNDARIES_MAX / 2;
        }
        if self.has_given_up {
            self.received = Coverage::default();
            return;
        }
        self.received.change(part.start, 1);
        if let Some(end) = part.end {
            self.received.change(end, -1);
        }
    }

    pub(super) fn add_expired(&mut self, part: Part) {
        self.has_end_mark |= part.is_last() || !part.is_member;
        let (lowest, highest) = self.expired.unwrap_or((part.start, part.start));
        self.expired = Some((lowest.min(part.start), highest.max(part.start)));
    }

    pub(super) fn has_received(&self) -> bool {
        !self.received.0.is_empty() || !self.earlier.0.is_empty()
    }

    /// Returns whether the device has received every part equally often, and nothing else.
    pub(super) fn is_complete(&self) -> bool {
        self.earlier.0.is_empty() && self.received.0.keys().eq([&Position::FIRST])
    }

    /// Returns whether the group has begun again, or for the first time, in this round.
    pub(super) fn has_new_start(&self) -> bool {
        self.received.0.contains_key(&Position::FIRST)
    }

    pub(super) fn lack(&self) -> Option<Lack> {
        if self.has_given_up {
            return None;
        }
        // A device that gets nothing has no part either.
        if !self.has_received() {
            let (lowest, _) = self.expired?;
            return (!lowest.is_first()).then_some(Lack::Expired(lowest));
        }

        let lack = self.current().lack()?;
        let (Lack::Gap(missing) | Lack::End(missing) | Lack::Expired(missing)) = lack;
        Some(match self.expired {
            Some((lowest, _)) if lowest >= missing => Lack::Expired(lowest),
            Some((_, highest)) if highest >= missing => Lack::Expired(highest),
            _ => lack,
        })
    }

    /// Sets the parts so far aside, once they have been judged.
    pub(super) fn close_round(&mut self) {
        self.earlier = self.current();
        self.received = Coverage::default();
    }

    /// Returns the parts of the device's latest attempt at the group.
    fn current(&self) -> Coverage {
        let mut all = self.earlier.clone();
        for (at, change) in &self.received.0 {
            all.change(*at, *change);
        }
        all.remove_overlaps();
        if self.has_new_start() && all.lack().is_some() {
            all.clone_from(&self.received);
            all.remove_overlaps();
        }
        all
    }
}

impl Coverage {
    fn change(&mut self, at: Position, change: i32) {
        let sum = self.0.remove(&at).unwrap_or(0).saturating_add(change);
        if sum != 0 {
            self.0.insert(at, sum);
        }
    }

    /// Joins the segments that overlap. Their lengths include their properties, which an application's own offsets do not.
    fn remove_overlaps(&mut self) {
        let boundaries = Vec::from_iter(self.0.iter().map(|(at, change)| (*at, *change)));
        let mut copies_before = 0_i64;
        for (&(start, rise), &(end, fall)) in boundaries.iter().zip(boundaries.iter().skip(1)) {
            if copies_before > 0
                && rise > 0
                && fall < 0
                && start.is_inside_member()
                && start.number() == end.number()
            {
                let overlapping = rise.min(fall.saturating_neg());
                self.change(start, -overlapping);
                self.change(end, overlapping);
            }
            copies_before += i64::from(rise);
        }
    }

    /// Returns the first position that has fewer copies than another.
    fn lack(&self) -> Option<Lack> {
        if !self.0.contains_key(&Position::FIRST) {
            return Some(Lack::Gap(Position::FIRST));
        }
        let mut later = self.0.iter().skip(1);
        let (at, change) = later.next()?;
        Some(match *change {
            1.. => Lack::Gap(Position::FIRST),
            _ if later.any(|(_, change)| *change > 0) => Lack::Gap(*at),
            _ => Lack::End(*at),
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "number {} at offset {}", self.number(), self.0 as u32)
    }
}

impl fmt::Display for Lack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired(at) => write!(f, "{at} has expired"),
            Self::Gap(at) => write!(f, "there is no record that it has received {at}"),
            Self::End(at) => write!(f, "it has received neither {at} nor a part that is marked as the last"),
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
            (&[1, 3, 1, 2, 3], &[], Some(Lack::Gap(at(2)))),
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
    fn later_round_completes_a_group_or_begins_it_again() {
        let gap = |number| Some(Lack::Gap(Position::new(number, 0)));
        let end = Some(Lack::End(Position::new(3, 0)));
        let cases: [&[(&[i32], _)]; 4] = [
            &[(&[1, 3], gap(2)), (&[2], None)],
            &[(&[2, 3], gap(1)), (&[1], None)],
            &[(&[1, 3], gap(2)), (&[2, 1, 3], None), (&[1, 3], gap(2))],
            &[(&[1, 3], gap(2)), (&[1, 2], end), (&[2, 3], gap(1))],
        ];
        for rounds in cases {
            let mut record = PartsRecord::default();
            for (numbers, expected) in rounds {
                for number in *numbers {
                    record.add_received(Part::of(&member(*number), 0).unwrap());
                }
                assert_eq!(record.lack(), *expected, "{rounds:?}");
                record.close_round();
            }
        }
    }

    #[test]
    fn long_message_is_followed_although_its_segments_overlap() {
        for missing in [None, Some(1_500)] {
            let mut record = PartsRecord::default();
            for index in (0..2_000).filter(|index| Some(*index) != missing) {
                let msg_flags =
                    if index < 1_999 { MessageFlags::SEGMENT } else { MessageFlags::LAST_SEGMENT };
                let md = Mqmd { offset: index * 100, msg_flags, ..Mqmd::default() };
                record.add_received(Part::of(&md, 140).unwrap());
            }
            assert_eq!(record.lack(), missing.map(|_| Lack::Gap(Position::new(1, 150_040))));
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
