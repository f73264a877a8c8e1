//! MQOD, the object descriptor, and MQCHARV.

use bytes::BytesMut;

use crate::constants::ObjectType;
use crate::{Chars, Coding, Field, ObjectName, QMgrName, UserId};

/// The wire descriptor of a variable-length string. The string itself is stored elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Mqcharv {
    /// A pointer in the sender's memory, which the peer ignores.
    pub pointer: u32,
    /// Offset of the string.
    pub offset: u32,
    /// The size of the buffer for a returned string.
    pub buffer_size: u32,
    /// Length of the string.
    pub length: u32,
    /// The character set of the string.
    pub ccsid: u32,
}

impl Field for Mqcharv {
    const LENGTH: usize = 20;

    fn read(bytes: &[u8], coding: Coding) -> Self {
        let word = |index: usize| u32::read(&bytes[4 * index..], coding);
        Self { pointer: word(0), offset: word(1), buffer_size: word(2), length: word(3), ccsid: word(4) }
    }

    fn write(&self, out: &mut BytesMut, coding: Coding) {
        for word in [self.pointer, self.offset, self.buffer_size, self.length, self.ccsid] {
            word.write(out, coding);
        }
    }
}

wire_struct! {
    /// The object descriptor.
    pub struct Mqod, "MQOD", id b"OD  ", initial version 1 {
        version 1, length 168 {
            /// The type of the object.
            object_type: ObjectType = ObjectType::Q,
            /// The name of the object.
            object_name: ObjectName = ObjectName::BLANK,
            /// The object's queue manager; blank for the connected one.
            object_q_mgr_name: QMgrName = QMgrName::BLANK,
            /// The name of the dynamic queue to create when opening a model queue.
            dynamic_q_name: ObjectName = ObjectName::BLANK,
            /// The user whose authority is used instead of the application's.
            alternate_user_id: UserId = Chars::BLANK,
        }
        version 2, length 200 {
            /// The number of object records in a distribution list.
            recs_present: i32 = 0,
            /// The number of local queues opened.
            known_dest_count: i32 = 0,
            /// The number of remote queues opened.
            unknown_dest_count: i32 = 0,
            /// The number of queues that could not be opened.
            invalid_dest_count: i32 = 0,
            /// Offset of the object records.
            object_rec_offset: u32 = 0,
            /// Offset of the response records.
            response_rec_offset: u32 = 0,
            /// A pointer in the sender's memory, which the peer ignores.
            object_rec_ptr: u32 = 0,
            /// A pointer in the sender's memory, which the peer ignores.
            response_rec_ptr: u32 = 0,
        }
        version 3, length 336 {
            /// Security identifier of `alternate_user_id`.
            alternate_security_id: [u8; 40] = [0; 40],
            /// The queue name after name resolution.
            resolved_q_name: ObjectName = ObjectName::BLANK,
            /// The queue manager name after name resolution.
            resolved_q_mgr_name: QMgrName = QMgrName::BLANK,
        }
        version 4, length 400 {
            /// Long object name (topics).
            object_string: Mqcharv = Mqcharv::default(),
            /// The message selector.
            selection_string: Mqcharv = Mqcharv::default(),
            /// Long object name after resolution.
            res_object_string: Mqcharv = Mqcharv::default(),
            /// The object type after name resolution.
            resolved_type: ObjectType = ObjectType(0),
        }
    }
}
