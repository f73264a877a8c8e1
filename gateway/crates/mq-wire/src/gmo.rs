//! MQGMO, the get-message options.

use crate::options::{GetOptions, MatchOptions};
use crate::{MsgToken, QName};

wire_struct! {
    /// The get-message options.
    pub struct Mqgmo, "MQGMO", id b"GMO ", initial version 1 {
        version 1, length 72 {
            /// The option flags.
            options: GetOptions = GetOptions::empty(),
            /// Milliseconds to wait; -1 is unlimited.
            wait_interval: i32 = 0,
            /// Reserved.
            signal_1: u32 = 0,
            /// Reserved.
            signal_2: u32 = 0,
            /// The name of the queue after name resolution.
            resolved_q_name: QName = QName::BLANK,
        }
        version 2, length 80 {
            /// The identifiers that a message must match.
            match_options: MatchOptions = MatchOptions::MSG_ID.union(MatchOptions::CORREL_ID),
            /// The group status: blank if not in a group, 'G' if in a group, 'L' if last in a group.
            group_status: u8 = b' ',
            /// The segment status: blank if not a segment, 'S' for a segment, 'L' for the last segment.
            segment_status: u8 = b' ',
            /// Whether segmentation is allowed: blank if inhibited, 'A' if allowed.
            segmentation: u8 = b' ',
            /// Reserved.
            reserved_1: u8 = b' ',
        }
        version 3, length 100 {
            msg_token: MsgToken = MsgToken::NONE,
            /// The number of data bytes returned; -1 if undefined.
            returned_length: i32 = -1,
        }
        version 4, length 112 {
            /// Reserved.
            reserved_2: i32 = 0,
            /// The message handle that receives the properties.
            msg_handle: u64 = 0,
        }
    }
}
