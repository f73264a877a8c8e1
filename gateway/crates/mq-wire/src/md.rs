//! MQMD, the message descriptor.

use crate::constants::{ApplType, Feedback, MsgType, Persistence};
use crate::options::{MessageFlags, ReportOptions};
use crate::{AccountingToken, ApplName, Ccsid, Chars, CorrelId, Encoding, FormatName, GroupId, MsgId};
use crate::{QMgrName, QName, UserId};

wire_struct! {
    /// The message descriptor.
    pub struct Mqmd, "MQMD", id b"MD  ", initial version 1 {
        version 1, length 324 {
            /// The requested reports, and how their identifiers are set.
            report: ReportOptions = ReportOptions::empty(),
            /// Request, reply, report or datagram.
            msg_type: MsgType = MsgType::DATAGRAM,
            /// The remaining lifetime in tenths of a second; -1 is unlimited.
            expiry: i32 = -1,
            /// Feedback or reason code of a report.
            feedback: Feedback = Feedback::NONE,
            /// The encoding of numbers in the data.
            encoding: Encoding = Encoding::NATIVE,
            /// The character set of the data; 0 selects the queue manager's.
            ccsid: Ccsid = Ccsid::Q_MGR,
            /// The format of the data.
            format: FormatName = Chars::BLANK,
            /// The priority from 0 to 9; -1 selects the queue's default.
            priority: i32 = -1,
            /// Whether the message survives a restart.
            persistence: Persistence = Persistence::AS_Q_DEF,
            /// The message identifier. If it is [`MsgId::NONE`], the queue manager generates one.
            msg_id: MsgId = MsgId::NONE,
            /// Correlation identifier.
            correl_id: CorrelId = CorrelId::NONE,
            /// The number of times that a get of this message was backed out.
            backout_count: i32 = 0,
            /// The queue for replies and reports.
            reply_to_q: QName = QName::BLANK,
            /// The queue manager of `reply_to_q`.
            reply_to_q_mgr: QMgrName = QMgrName::BLANK,
            /// The user that put the message.
            user_identifier: UserId = Chars::BLANK,
            /// The accounting token of the putting application.
            accounting_token: AccountingToken = AccountingToken::NONE,
            /// Identity data of the application.
            appl_identity_data: Chars<32> = Chars::BLANK,
            /// The type of the putting application.
            put_appl_type: ApplType = ApplType::NO_CONTEXT,
            /// Name of the putting application.
            put_appl_name: ApplName = Chars::BLANK,
            /// Date of the put, `YYYYMMDD`, GMT.
            put_date: Chars<8> = Chars::BLANK,
            /// Time of the put, `HHMMSSTH`, GMT.
            put_time: Chars<8> = Chars::BLANK,
            /// Origin data of the application.
            appl_origin_data: Chars<4> = Chars::BLANK,
        }
        version 2, length 364 {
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

/// Lets a version 1 descriptor be a field of MQXQH.
impl crate::Field for Mqmd {
    const LENGTH: usize = 324;

    fn check(bytes: &[u8], coding: crate::Coding) -> Result<(), crate::DecodeError> {
        let mut reader = crate::Reader::new(bytes, coding);
        reader.struc_id(Self::TITLE, Self::ID)?;
        let at_version = reader.clone();
        match reader.field(Self::TITLE, "Version")? {
            1 => Ok(()),
            found => Err(at_version.error(Self::TITLE, "Version", crate::DecodeErrorKind::Version { found })),
        }
    }

    fn read(bytes: &[u8], coding: crate::Coding) -> Self {
        // Decoding cannot fail, because `check` has validated the identifier and version, and the other
        // fields accept any bytes.
        Self::decode(&mut crate::Reader::new(bytes, coding)).unwrap_or_default()
    }

    fn write(&self, out: &mut bytes::BytesMut, coding: crate::Coding) {
        let version_1 = Self { version: 1, ..self.clone() };
        version_1.encode(&mut crate::Writer::new(out, coding));
    }

    fn write_as_read(&self, out: &mut bytes::BytesMut, coding: crate::Coding) {
        let version_1 = Self { version: 1, ..self.clone() };
        version_1.encode(&mut crate::Writer::as_read(out, coding));
    }
}
