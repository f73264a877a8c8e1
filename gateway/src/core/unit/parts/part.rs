//! Describes the place of a member or segment in its group.

use std::fmt;

use mq_wire::{MessageFlags, Mqmd, MsgType};
use mqe::DeviceMessage;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash64;

/// The length of the start of its data by which a part is recognised.
const DIGESTED_BYTES_MAX: usize = 64 << 10;

/// A member's number in the upper half, and an offset within that member in the lower.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Position(u64);

/// A member of a group, or a segment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Part {
    pub(super) start: Position,
    /// The start of the next part, unless this is the last: if offsets count a segment's properties, and if they do not.
    pub(super) ends: Option<[Position; 2]>,
    pub(super) is_member: bool,
    pub(super) digest: u32,
}

impl Position {
    pub(super) const FIRST: Self = Self::new(1, 0);

    pub(super) const fn new(number: u32, offset: u32) -> Self {
        Self((number as u64) << 32 | offset as u64)
    }

    pub(super) fn to_bytes(self) -> [u8; 8] {
        self.0.to_be_bytes()
    }

    pub(super) fn is_first(self) -> bool {
        self == Self::FIRST
    }

    pub(super) fn is_inside_member(self) -> bool {
        self.0 as u32 > 0
    }

    /// Returns `None` for a whole message.
    pub(super) fn of(md: &Mqmd) -> Option<Self> {
        Part::new(md, &[], false).map(|part| part.start)
    }
}

impl Part {
    /// Returns `None` for a whole message. The payload may be only the start of a long one, unless [`needs_whole_part`].
    pub(super) fn of(message: &DeviceMessage) -> Option<Self> {
        Self::new(&message.descriptor, &message.payload, message.headers.is_some())
    }

    pub(super) fn new(md: &Mqmd, data: &[u8], has_properties: bool) -> Option<Self> {
        if !md.msg_flags.is_partial() || md.msg_type == MsgType::REPORT {
            return None;
        }
        let has = |flags| md.msg_flags.intersects(flags);
        let is_member = has(MessageFlags::MSG_IN_GROUP | MessageFlags::LAST_MSG_IN_GROUP);
        let number = if is_member { md.msg_seq_number.max(1).unsigned_abs() } else { 1 };
        let offset = md.offset.max(0).unsigned_abs();

        let ends = if is_continued(md) {
            let as_put = u32::try_from(md.original_length).unwrap_or(data.len() as u32);
            let of_data = if has_properties { data.len() as u32 } else { as_put };
            Some([as_put, of_data].map(|length| Position::new(number, offset.saturating_add(length))))
        } else if is_member && !has(MessageFlags::LAST_MSG_IN_GROUP) {
            Some([Position::new(number + 1, 0); 2])
        } else {
            None
        };
        let start = Position::new(number, offset);
        let digest = XxHash64::oneshot(0, &data[..data.len().min(DIGESTED_BYTES_MAX)]) as u32;
        (!start.is_first() || ends.is_some()).then_some(Self { start, ends, is_member, digest })
    }

    pub(super) fn is_last(self) -> bool {
        self.ends.is_none()
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "number {} at offset {}", self.0 >> 32, self.0 as u32)
    }
}

/// Returns whether a message continues a group or a segmented message.
pub(crate) fn is_later_part(md: &Mqmd) -> bool {
    Position::of(md).is_some_and(|start| !start.is_first())
}

/// Returns whether the record of a part needs the length of its data, which its descriptor does not have.
pub(in crate::core) fn needs_whole_part(message: &DeviceMessage) -> bool {
    is_continued(&message.descriptor) && message.headers.is_some()
}

fn is_continued(md: &Mqmd) -> bool {
    md.msg_flags.contains(MessageFlags::SEGMENT) && !md.msg_flags.contains(MessageFlags::LAST_SEGMENT)
}
