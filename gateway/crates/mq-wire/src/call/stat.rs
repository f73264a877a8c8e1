//! MQSTAT, the status of asynchronous puts.

use bytes::Bytes;

use crate::{
    Coding, CompCode, DecodeError, Mqcharv, ObjectName, ObjectType, OpenOptions, QMgrName, Reader, Reason,
    Writer,
};

wire_struct! {
    /// The status report.
    pub struct Mqsts, "MQSTS", id b"STAT", initial version 1 {
        version 1, length 224 {
            /// The completion code of the first failed put.
            comp_code: CompCode = CompCode::OK,
            /// The reason code of the first failed put.
            reason: Reason = Reason::NONE,
            /// The number of puts that succeeded.
            put_success_count: i32 = 0,
            /// The number of puts that completed with a warning.
            put_warning_count: i32 = 0,
            /// The number of puts that failed.
            put_failure_count: i32 = 0,
            /// The object type of the first failure.
            object_type: ObjectType = ObjectType::Q,
            /// The object name of the first failure.
            object_name: ObjectName = ObjectName::BLANK,
            /// The queue manager name of the first failure.
            object_q_mgr_name: QMgrName = QMgrName::BLANK,
            /// The object name after name resolution.
            resolved_object_name: ObjectName = ObjectName::BLANK,
            /// The queue manager name after name resolution.
            resolved_q_mgr_name: QMgrName = QMgrName::BLANK,
        }
        version 2, length 272 {
            /// Long object name.
            object_string: Mqcharv = Mqcharv::default(),
            /// The subscription name.
            sub_name: Mqcharv = Mqcharv::default(),
            /// Options of the open that failed.
            open_options: OpenOptions = OpenOptions::empty(),
            /// Options of the subscription that failed.
            sub_options: u32 = 0,
        }
    }
}

/// An MQSTAT request or reply.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StatBody {
    /// The type of status requested; 0 selects asynchronous puts.
    pub stat_type: u32,
    /// The status report.
    pub sts: Mqsts,
}

impl StatBody {
    pub fn decode(body: &Bytes, coding: Coding) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(body, coding);
        Ok(Self { stat_type: reader.field("MQSTAT", "Type")?, sts: Mqsts::decode(reader)? })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.field(&self.stat_type);
        self.sts.encode(writer);
    }
}
