//! MQTM, the trigger message, and MQTMC2, its character form that is passed to a triggered program.

use crate::constants::ApplType;
use crate::{Chars, QMgrName, QName};

wire_struct! {
    /// The trigger message, which identifies the triggered queue and the application to start.
    pub struct Mqtm, "MQTM", id b"TM  ", initial version 1 {
        version 1, length 684 {
            /// The queue that caused the trigger event.
            q_name: QName = QName::BLANK,
            /// The process named by the queue.
            process_name: Chars<48> = Chars::BLANK,
            /// Trigger data of the queue.
            trigger_data: Chars<64> = Chars::BLANK,
            /// The type of the application to start.
            appl_type: ApplType = ApplType::NO_CONTEXT,
            /// The application to start.
            appl_id: Chars<256> = Chars::BLANK,
            /// Environment data of the process.
            env_data: Chars<128> = Chars::BLANK,
            /// User data of the process.
            user_data: Chars<128> = Chars::BLANK,
        }
    }
}

impl Mqtm {
    /// The length of an MQTMC2 in bytes.
    pub const CHARACTERS_LENGTH: usize = 732;

    /// Converts the trigger message to an MQTMC2.
    ///
    /// The result has the same fields at the same offsets, all as characters, followed by `q_mgr`, the queue
    /// manager that the trigger monitor is connected to. The application type is left blank. Text is UTF-8,
    /// as programs expect in their arguments.
    pub fn to_mqtmc2(&self, q_mgr: QMgrName) -> [u8; Self::CHARACTERS_LENGTH] {
        let fields: [&[u8]; 10] = [
            b"TMC ",
            b"   2",
            self.q_name.0.as_bytes(),
            self.process_name.as_bytes(),
            self.trigger_data.as_bytes(),
            b"    ",
            self.appl_id.as_bytes(),
            self.env_data.as_bytes(),
            self.user_data.as_bytes(),
            q_mgr.0.as_bytes(),
        ];
        let mut characters = [b' '; Self::CHARACTERS_LENGTH];
        let mut rest = &mut characters[..];
        for field in fields {
            // The split always succeeds, because the field lengths add up to the structure's length.
            if let Some((slot, after)) = std::mem::take(&mut rest).split_at_mut_checked(field.len()) {
                slot.copy_from_slice(field);
                crate::encode_field(slot, crate::Ccsid::UTF_8);
                rest = after;
            }
        }
        characters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mqtmc2_matches_documented_layout() {
        let tm = Mqtm {
            q_name: QName::new("Q").unwrap(),
            process_name: Chars::truncated("P"),
            trigger_data: Chars::truncated("data"),
            appl_type: ApplType::UNIX,
            appl_id: Chars::truncated("/bin/serve"),
            env_data: Chars::truncated("-v"),
            user_data: Chars::truncated("tray 2"),
            ..Mqtm::default()
        };
        let characters = tm.to_mqtmc2(QMgrName::new("QM1").unwrap());
        let table = [
            (0, 4, "TMC "),
            (4, 4, "   2"),
            (8, 48, "Q"),
            (56, 48, "P"),
            (104, 64, "data"),
            (168, 4, ""),
            (172, 256, "/bin/serve"),
            (428, 128, "-v"),
            (556, 128, "tray 2"),
            (684, 48, "QM1"),
        ];
        for (offset, length, text) in table {
            let field = std::str::from_utf8(&characters[offset..offset + length]).unwrap();
            assert_eq!(field, format!("{text:length$}"), "at {offset}");
        }
    }
}
