//! Makes a dead letter acceptable to a remote queue manager. A dead letter keeps its message's descriptor and headers,
//! so the dead-letter queue would otherwise refuse an invalid message for the same reason as its destination did.

use mq_wire::{Feedback, FormatName, MessageFlags, Mqmd, MsgType, Persistence, Reason, ReportOptions};

use crate::core::DeadLetter;

/// The number of faults that one descriptor can have.
const REPAIRS_MAX: usize = 12;

/// Returns the dead letter with each invalid field reset. Its data, identifiers and context are unchanged.
pub(super) fn repaired(letter: &DeadLetter) -> DeadLetter {
    let mut letter = letter.clone();
    for _ in 0..REPAIRS_MAX {
        let Err(reason) = qmgr::check_message(&letter.md, &letter.body) else { break };
        tracing::warn!(message = %letter.md.msg_id, %reason, "resetting an invalid field in a dead letter");
        reset_field(&mut letter.md, reason);
    }
    letter
}

fn reset_field(md: &mut Mqmd, reason: Reason) {
    match reason {
        Reason::MISSING_REPLY_TO_Q if md.msg_type == MsgType::REQUEST => md.msg_type = MsgType::DATAGRAM,
        Reason::MISSING_REPLY_TO_Q | Reason::REPORT_OPTIONS_ERROR => md.report = ReportOptions::empty(),
        Reason::MSG_TYPE_ERROR => md.msg_type = MsgType::DATAGRAM,
        Reason::EXPIRY_ERROR if md.expiry == 0 => md.expiry = 1,
        Reason::EXPIRY_ERROR => md.expiry = -1,
        Reason::FEEDBACK_ERROR => md.feedback = Feedback::NONE,
        Reason::PRIORITY_ERROR => md.priority = 0,
        Reason::PERSISTENCE_ERROR => md.persistence = Persistence::PERSISTENT,
        Reason::MSG_SEQ_NUMBER_ERROR => md.msg_seq_number = 1,
        Reason::OFFSET_ERROR => md.offset = 0,
        Reason::MSG_FLAGS_ERROR => md.msg_flags = MessageFlags::empty(),
        // The data does not match its format, so it is passed on as plain bytes.
        _ => md.format = FormatName::BLANK,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mq_wire::{MsgId, QMgrName, QName};

    use super::*;
    use crate::core::dead_letter_message;

    fn letter(md: Mqmd) -> DeadLetter {
        let put = qmgr::TransactionalPut {
            queue: QName::new("SALES").unwrap(),
            q_mgr: QMgrName::BLANK,
            md: Mqmd { version: 2, msg_id: MsgId([7; 24]), ..md },
            body: Bytes::from_static(b"plain text"),
        };
        DeadLetter::new(put, None, Reason::MSG_TYPE_ERROR)
    }

    #[test]
    fn invalid_message_gives_a_valid_dead_letter() {
        let invalid = letter(Mqmd {
            report: ReportOptions::COD | ReportOptions::from_bits_retain(0x1000_0000),
            msg_type: MsgType::REQUEST,
            expiry: -5,
            feedback: Feedback(-1),
            priority: -2,
            persistence: Persistence(3),
            msg_seq_number: 0,
            offset: -1,
            msg_flags: MessageFlags::from_bits_retain(0x20),
            format: FormatName::RF_HEADER_2,
            ..Mqmd::default()
        });
        let (md, body) = dead_letter_message(&repaired(&invalid), None, 0);
        assert_eq!(qmgr::check_message(&md, &body), Ok(()));
        assert_eq!(md.msg_id, invalid.md.msg_id);
        assert!(body.ends_with(b"plain text"));
    }

    #[test]
    fn valid_fields_are_kept() {
        let valid = Mqmd { format: FormatName::STRING, priority: 4, expiry: 50, ..Mqmd::default() };
        let invalid = letter(Mqmd { msg_type: MsgType(0), ..valid.clone() });
        assert_eq!(repaired(&invalid).md, letter(valid).md);
    }
}
