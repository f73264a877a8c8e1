//! MQMDE, the extension of a version-1 descriptor.

use crate::{Ccsid, Chars, Encoding, FormatName, GroupId, MessageFlags, Mqmd};

wire_struct! {
    /// The descriptor extension, which precedes the data and carries the fields that MQMD version 2 adds.
    pub struct Mqmde, "MQMDE", id b"MDE ", initial version 2 {
        version 2, length 72 {
            /// Always 72.
            struc_length: u32 = 72,
            /// Encoding of the data that follows.
            encoding: Encoding = Encoding::NATIVE,
            /// Character set of the data that follows.
            ccsid: Ccsid = Ccsid(0),
            /// Format of the data that follows.
            format: FormatName = Chars::BLANK,
            /// General flags; always zero.
            flags: u32 = 0,
            /// Group identifier.
            group_id: GroupId = GroupId::NONE,
            /// Sequence number within the group.
            msg_seq_number: i32 = 1,
            /// Offset of a segment in its message.
            offset: i32 = 0,
            /// Message flags.
            msg_flags: MessageFlags = MessageFlags::empty(),
            /// The length of the original message that a segment belongs to; -1 if undefined.
            original_length: i32 = -1,
        }
    }
}

impl Mqmde {
    /// Builds an extension from a version 2 descriptor, for recipients that use only version 1.
    pub fn from_md(md: &Mqmd) -> Self {
        Self {
            encoding: md.encoding,
            ccsid: md.ccsid,
            format: md.format,
            group_id: md.group_id,
            msg_seq_number: md.msg_seq_number,
            offset: md.offset,
            msg_flags: md.msg_flags,
            original_length: md.original_length,
            ..Self::default()
        }
    }
}
