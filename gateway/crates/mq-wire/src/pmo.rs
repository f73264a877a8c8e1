//! MQPMO, the put-message options.

use crate::options::PutOptions;
use crate::{QMgrName, QName};

wire_struct! {
    /// The put-message options.
    pub struct Mqpmo, "MQPMO", id b"PMO ", initial version 1 {
        version 1, length 128 {
            /// The option flags.
            options: PutOptions = PutOptions::empty(),
            /// Reserved.
            timeout: i32 = -1,
            /// Handle of the queue whose context is passed on.
            context: i32 = 0,
            /// The number of messages sent to local queues.
            known_dest_count: i32 = 0,
            /// The number of messages sent to remote queues.
            unknown_dest_count: i32 = 0,
            /// The number of messages that could not be sent.
            invalid_dest_count: i32 = 0,
            /// The queue name after name resolution.
            resolved_q_name: QName = QName::BLANK,
            /// The queue manager name after name resolution.
            resolved_q_mgr_name: QMgrName = QMgrName::BLANK,
        }
        version 2, length 152 {
            /// The number of put message records in a distribution list.
            recs_present: i32 = 0,
            /// Flags for the fields that are present in each put message record.
            put_msg_rec_fields: i32 = 0,
            /// Offset of the put message records.
            put_msg_rec_offset: u32 = 0,
            /// Offset of the response records.
            response_rec_offset: u32 = 0,
            /// A pointer in the sender's memory, which the peer ignores.
            put_msg_rec_ptr: u32 = 0,
            /// A pointer in the sender's memory, which the peer ignores.
            response_rec_ptr: u32 = 0,
        }
        version 3, length 176 {
            /// Message handle of the original message.
            original_msg_handle: u64 = 0,
            /// Message handle of the new message.
            new_msg_handle: u64 = 0,
            /// The type of put (MQACTP_*), which specifies how the new message relates to the original
            /// message.
            action: i32 = 0,
            /// The publication level, from 0 to 9. Only the subscriptions with the highest SubLevel that does
            /// not exceed this value receive the publication.
            pub_level: i32 = 9,
        }
    }
}
