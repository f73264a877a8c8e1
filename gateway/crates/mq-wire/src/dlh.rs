//! MQDLH, the dead-letter header.

use crate::constants::{ApplType, Reason};
use crate::{ApplName, Ccsid, Chars, Encoding, FormatName, QMgrName, QName};

wire_struct! {
    /// The dead-letter header, which records a message's intended destination and why it was not delivered.
    pub struct Mqdlh, "MQDLH", id b"DLH ", initial version 1 {
        version 1, length 172 {
            /// The reason or feedback code that explains why the message was dead-lettered.
            reason: Reason = Reason::NONE,
            /// The original destination queue.
            dest_q_name: QName = QName::BLANK,
            /// The original destination queue manager.
            dest_q_mgr_name: QMgrName = QMgrName::BLANK,
            /// Encoding of the data that follows.
            encoding: Encoding = Encoding(0),
            /// Character set of the data that follows.
            ccsid: Ccsid = Ccsid(0),
            /// Format of the data that follows.
            format: FormatName = Chars::BLANK,
            /// The type of the application that dead-lettered the message.
            put_appl_type: ApplType = ApplType::NO_CONTEXT,
            /// The name of the application that dead-lettered the message.
            put_appl_name: ApplName = Chars::BLANK,
            /// Date of the put, `YYYYMMDD`, GMT.
            put_date: Chars<8> = Chars::BLANK,
            /// Time of the put, `HHMMSSTH`, GMT.
            put_time: Chars<8> = Chars::BLANK,
        }
    }
}
