//! Records which parts with one GroupId a device has received, in rounds that are judged one after another.

use serde::{Deserialize, Serialize};

use super::coverage::{Coverage, Lack, Likeness};
use super::part::Part;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct PartsRecord {
    /// The parts since the last [`Self::close_round`]. They may complete the earlier ones, or belong to another group.
    latest: Coverage,
    earlier: Coverage,
    /// The likeness of the latest parts to the earlier ones.
    likeness: Likeness,
    /// Whether the part that was added last is marked as the last.
    is_at_end: bool,
    /// Whether the sender is known to mark the last part.
    pub(super) has_end_mark: bool,
}

impl PartsRecord {
    pub(super) fn add_received(&mut self, part: Part) {
        self.has_end_mark |= part.is_last() || !part.is_member;
        self.is_at_end = part.is_last();
        self.likeness = self.likeness.max(self.earlier.compare(part));
        self.latest.add(part);
    }

    pub(super) fn add_expired(&mut self, part: Part) {
        self.has_end_mark |= part.is_last() || !part.is_member;
        if self.earlier.compare(part) == Likeness::Different {
            self.likeness = Likeness::Different;
        }
        self.latest.add_expired(Some(part.start));
    }

    pub(super) fn has_received(&self) -> bool {
        self.latest.has_received() || self.earlier.has_received()
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.is_at_end
    }

    /// Returns whether the device has received every part equally often, all in the first round. Unless that has ended with
    /// the last part, the first has come late, and may be the start of a resend.
    pub(super) fn is_complete(&self) -> bool {
        !self.earlier.has_received() && self.latest.is_uniform()
    }

    /// Returns whether the device lacks nothing, also of an earlier group with the same id.
    pub(super) fn is_whole(&self) -> bool {
        self.merged().gap().is_none()
    }

    /// Returns whether this round has begun a group, and does not merely continue the earlier parts.
    pub(super) fn has_new_group(&self) -> bool {
        self.latest.starts > 0 || self.likeness == Likeness::Different
    }

    /// Returns whether this round has begun again after earlier parts, and lacks nothing but its end so far.
    pub(super) fn is_restarting(&self) -> bool {
        self.earlier.has_received() && matches!(self.latest.lack(), Some(Lack::End(_)))
    }

    pub(super) fn has_several_starts(&self) -> bool {
        self.latest.starts > 1
    }

    pub(super) fn lack(&self) -> Option<Lack> {
        self.current().lack()
    }

    /// Sets the parts so far aside, once they have been judged. An incomplete group outlasts a whole one with the same id.
    pub(super) fn close_round(&mut self) {
        let current = self.current();
        if current.gap().is_some() || self.earlier.gap().is_none() || self.is_whole() {
            self.earlier = current;
        }
        self.latest = Coverage::default();
        self.likeness = Likeness::Unknown;
    }

    fn merged(&self) -> Coverage {
        self.earlier.merged(&self.latest, self.likeness)
    }

    /// Returns the parts of the device's latest group.
    fn current(&self) -> Coverage {
        let all = self.merged();
        let is_other_group = all.likeness == Likeness::Different && self.has_new_group();
        if is_other_group && (all.gap().is_some() || self.latest.expired.is_some()) {
            self.latest.clone()
        } else {
            all
        }
    }
}

#[cfg(test)]
mod tests {
    use mq_wire::{MessageFlags, Mqmd};

    use super::super::part::Position;
    use super::*;

    /// Returns the descriptor of a member of a group of three.
    fn descriptor(number: u8) -> Mqmd {
        let msg_flags =
            if number == 3 { MessageFlags::LAST_MSG_IN_GROUP } else { MessageFlags::MSG_IN_GROUP };
        Mqmd { msg_seq_number: number.into(), msg_flags, ..Mqmd::default() }
    }

    /// Returns members. The units are a member's number, and the tens its data.
    fn members(codes: &[u8]) -> Vec<Part> {
        Vec::from_iter(
            codes.iter().map(|code| Part::new(&descriptor(code % 10), &[code / 10], false).unwrap()),
        )
    }

    /// Returns a segment with 40 bytes of properties.
    fn segment(offset: i32, data_bytes: usize, flag: MessageFlags) -> Part {
        let md = Mqmd { offset, msg_flags: flag, original_length: data_bytes as i32 + 40, ..Mqmd::default() };
        Part::new(&md, &vec![0; data_bytes], true).unwrap()
    }

    fn gap(number: u32) -> Lack {
        Lack::Gap(Position::new(number, 0))
    }

    /// Checks every rotation of the received parts.
    fn check(mut received: Vec<Part>, expired: &[Part], expected: Option<Lack>) {
        for _ in 0..=received.len() {
            let mut record = PartsRecord::default();
            for part in &received {
                record.add_received(*part);
            }
            for part in expired {
                record.add_expired(*part);
            }
            let stored = serde_json::to_vec(&record).unwrap();
            let record = serde_json::from_slice::<PartsRecord>(&stored).unwrap();
            assert_eq!(record.lack(), expected, "{received:?}");
            let count = received.len().min(1);
            received.rotate_left(count);
        }
    }

    #[test]
    fn finds_the_first_missing_member() {
        let at = |number| Position::new(number, 0);
        let cases: [(&[u8], &[u8], _); 14] = [
            (&[1, 2, 3], &[], None),
            (&[1, 3, 1, 2, 3], &[], None),
            (&[1, 2, 2, 3], &[], None),
            (&[1, 3, 11, 12, 13], &[], Some(gap(2))),
            (&[1, 2, 1, 12, 13], &[], Some(Lack::End(at(3)))),
            (&[], &[1, 2, 3], None),
            (&[], &[1], None),
            (&[2, 3], &[], Some(gap(1))),
            (&[1, 1, 3], &[], Some(gap(2))),
            (&[1, 2], &[], Some(Lack::End(at(3)))),
            (&[], &[2, 3], Some(Lack::Expired(at(2)))),
            (&[2, 3], &[1], Some(Lack::Expired(at(1)))),
            (&[1], &[3], Some(Lack::Expired(at(3)))),
            (&[1], &[1, 2, 3], Some(Lack::End(at(2)))),
        ];
        for (received, expired, expected) in cases {
            check(members(received), &members(expired), expected);
        }
    }

    #[test]
    fn offsets_may_count_the_properties_or_not() {
        let gap_at = |offset| Some(Lack::Gap(Position::new(1, offset)));
        let cases = [([8, 11], None), ([48, 91], None), ([8, 12], gap_at(11)), ([48, 92], gap_at(91))];
        for ([middle, last], expected) in cases {
            let segments = vec![
                segment(0, 8, MessageFlags::SEGMENT),
                segment(middle, 3, MessageFlags::SEGMENT),
                segment(last, 2, MessageFlags::LAST_SEGMENT),
            ];
            check(segments, &[], expected);
        }
    }

    #[test]
    fn later_round_completes_a_group_or_begins_another() {
        let end = Some(Lack::End(Position::new(3, 0)));
        // Each round has its parts, their lack, and whether the device then has every group.
        let cases: [&[(&[u8], _, bool)]; 5] = [
            &[(&[1, 3], Some(gap(2)), false), (&[2], None, true)],
            &[(&[2, 3], Some(gap(1)), false), (&[1], None, true), (&[2, 3], None, true)],
            &[(&[1, 3], Some(gap(2)), false), (&[2, 1, 3], None, true), (&[11, 13], Some(gap(2)), false)],
            &[(&[1, 3], Some(gap(2)), false), (&[11, 12], end, false), (&[22, 23], Some(gap(1)), false)],
            &[(&[1, 2], end, false), (&[11, 12, 13], None, false), (&[3], None, true)],
        ];
        for rounds in cases {
            let mut record = PartsRecord::default();
            for (codes, lack, is_whole) in rounds {
                for part in members(codes) {
                    record.add_received(part);
                }
                assert_eq!((record.lack(), record.is_whole()), (*lack, *is_whole), "{codes:?} in {rounds:?}");
                record.close_round();
            }
        }
    }

    #[test]
    fn long_message_is_followed_although_its_offsets_leave_out_its_properties() {
        for missing in [None, Some(1_500)] {
            let mut record = PartsRecord::default();
            for index in (0..2_000).filter(|index| Some(*index) != missing) {
                let flag = if index < 1_999 { MessageFlags::SEGMENT } else { MessageFlags::LAST_SEGMENT };
                record.add_received(segment(index * 100, 100, flag));
            }
            assert_eq!(record.lack(), missing.map(|_| Lack::Gap(Position::new(1, 150_000))));
        }
    }

    #[test]
    fn second_group_with_the_same_id_must_be_complete_too() {
        let mut record = PartsRecord::default();
        for (index, part) in members(&[1, 11, 2, 3, 13, 12]).into_iter().enumerate() {
            record.add_received(part);
            assert_eq!(record.is_complete(), index == 5);
        }
    }
}
