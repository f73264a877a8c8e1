//! MQXQH, the transmission queue header.

use crate::{Mqmd, QMgrName, QName};

wire_struct! {
    /// The transmission queue header, which holds a message's destination and its original descriptor as
    /// version 1.
    pub struct Mqxqh, "MQXQH", id b"XQH ", initial version 1 {
        version 1, length 428 {
            /// The destination queue.
            remote_q_name: QName = QName::BLANK,
            /// The destination queue manager.
            remote_q_mgr_name: QMgrName = QMgrName::BLANK,
            /// The descriptor of the message, always version 1.
            msg_desc: Mqmd = Mqmd::default(),
        }
    }
}

impl Mqxqh {
    /// Length of the header with the embedded descriptor.
    pub const LENGTH: usize = 428;
    /// Offset of the embedded descriptor.
    pub const MSG_DESC_OFFSET: usize = 104;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ByteOrder, Ccsid, Coding, DecodeErrorKind, Encoding, Reader, Writer};

    const EBCDIC: Coding = Coding { order: ByteOrder::Big, ccsid: Ccsid(500) };

    fn encoded(coding: Coding) -> bytes::BytesMut {
        let mut out = bytes::BytesMut::new();
        Mqxqh::default().encode(&mut Writer::new(&mut out, coding));
        assert_eq!(out.len(), Mqxqh::LENGTH);
        out
    }

    #[test]
    fn invalid_embedded_descriptor_reports_offset() {
        for coding in [Coding::NATIVE, EBCDIC] {
            let mut bytes = encoded(coding);
            bytes[104] = 0;
            let error = Mqxqh::decode(&mut Reader::new(&bytes, coding)).unwrap_err();
            assert_eq!((error.structure, error.field, error.offset), ("MQMD", "StrucId", 104));
        }
        let mut bytes = encoded(Coding::NATIVE);
        bytes[108] = 2;
        let error = Mqxqh::decode(&mut Reader::new(&bytes, Coding::NATIVE)).unwrap_err();
        assert_eq!((error.structure, error.field, error.offset), ("MQMD", "Version", 108));
        assert_eq!(error.kind, DecodeErrorKind::Version { found: 2 });
    }

    #[test]
    fn detected_coding_overrides_declared_coding() {
        for coding in [Coding::NATIVE, EBCDIC] {
            let bytes = encoded(coding);
            for ccsid in [819, 1208, 500, 870, 0] {
                for encoding in [Encoding::BIG, Encoding::LITTLE] {
                    let found = Coding::detect(encoding, Ccsid(ccsid), &bytes);
                    assert_eq!(Mqxqh::decode(&mut Reader::new(&bytes, found)), Ok(Mqxqh::default()));
                }
            }
        }
    }

    #[test]
    fn embedded_descriptor_is_always_version_1() {
        let version_2 = Mqmd { version: 2, priority: 4, ..Mqmd::default() };
        let xqh = Mqxqh { msg_desc: version_2, ..Mqxqh::default() };
        let mut out = bytes::BytesMut::new();
        xqh.encode(&mut Writer::new(&mut out, Coding::NATIVE));
        assert_eq!(out.len(), Mqxqh::LENGTH);
        let read = Mqxqh::decode(&mut Reader::new(&out, Coding::NATIVE)).unwrap();
        assert_eq!((read.msg_desc.version, read.msg_desc.priority), (1, 4));
    }
}
