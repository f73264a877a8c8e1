//! Field layout tables for the fixed parts of headers. The `variable` and `pcf` modules convert the
//! variable-length parts.
//!
//! MQIIH, MQCIH, MQWIH, MQRMH, MQDH and MQEPH have no type in this crate, because only conversion reads them.
//! The layouts are from "MQI data types" in the IBM MQ reference.

use super::transcoder::Transcoder;
use crate::{FormatName, Reason};

/// A run of fields of the same type.
#[derive(Debug, Clone, Copy)]
pub(super) enum FieldRun {
    /// A text field with this length in bytes.
    Text(usize),
    /// A run of four-byte integers, with their count.
    Integers(usize),
    /// A run of bytes that are not converted, with their count.
    Bytes(usize),
}

use FieldRun::{Bytes, Integers, Text};

impl FieldRun {
    const fn length(self) -> usize {
        match self {
            Text(length) | Bytes(length) => length,
            Integers(count) => 4 * count,
        }
    }
}

/// The layout of a header: its identification, its fields, and where it describes the next part.
#[derive(Debug)]
pub(super) struct Header {
    /// The format name that indicates this header.
    pub(super) format: FormatName,
    /// The structure identifier.
    pub(super) id: [u8; 4],
    /// The reason to return if the header is invalid.
    pub(super) error: Reason,
    /// Each version with the length of its fixed part.
    pub(super) versions: &'static [(i32, usize)],
    /// The fields of the newest version.
    pub(super) fields: &'static [FieldRun],
    /// The offset of the Encoding field, which is followed by CodedCharSetId and Format.
    pub(super) description_offset: usize,
    /// How the header's length is determined.
    pub(super) length: LengthRule,
    /// Whether the next part always has the header's own encoding and character set. The fields that would
    /// specify them are then reserved.
    pub(super) data_inherits_encoding: bool,
}

/// How a header's length is determined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LengthRule {
    /// The version determines the length. There is no StrucLength field.
    Version,
    /// The version determines the length, and StrucLength at offset 8 must match it.
    Fixed,
    /// StrucLength gives the length, which includes a variable part after the fixed part.
    Variable(VariablePart),
}

/// The kind of variable part that follows a header's fixed part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VariablePart {
    /// The name/value string of an MQRFH.
    Rfh,
    /// The folders of an MQRFH2.
    Rfh2,
    /// The four strings of an MQRMH.
    Rmh,
    /// The object and put message records of an MQDH.
    Dh,
    /// The PCF parameters of an MQEPH.
    Eph,
}

/// The offset of Encoding in most headers, which start with identifier, version, length, encoding, character
/// set, format and flags.
const COMMON_ENCODING_OFFSET: usize = 12;

/// The fields of MQXQH, including its embedded version 1 MQMD.
const XQH: &[FieldRun] = &[
    Text(4),
    Integers(1),
    Text(48),
    Text(48),
    // The MQMD starts here: the fields up to CodedCharSetId, then Format, Priority, Persistence, MsgId and
    // CorrelId.
    Text(4),
    Integers(7),
    Text(8),
    Integers(2),
    Bytes(48),
    // BackoutCount, the reply queue and its manager, UserIdentifier.
    Integers(1),
    Text(48),
    Text(48),
    Text(12),
    Bytes(32),
    // ApplIdentityData, PutApplType, PutApplName, PutDate, PutTime, ApplOriginData.
    Text(32),
    Integers(1),
    Text(28),
    Text(8),
    Text(8),
    Text(4),
];

const DLH: &[FieldRun] = &[
    Text(4),
    Integers(2),
    Text(48),
    Text(48),
    Integers(2),
    Text(8),
    Integers(1),
    Text(28),
    Text(8),
    Text(8),
];

const MDE: &[FieldRun] = &[Text(4), Integers(4), Text(8), Integers(1), Bytes(24), Integers(4)];

const IIH: &[FieldRun] = &[
    Text(4),
    Integers(4),
    Text(8),
    Integers(1),
    // LTermOverride, MFSMapName, ReplyToFormat, Authenticator.
    Text(8),
    Text(8),
    Text(8),
    Text(8),
    Bytes(16),
    // TranState, CommitMode, SecurityScope, Reserved.
    Text(1),
    Text(1),
    Text(1),
    Text(1),
];

const CIH: &[FieldRun] = &[
    Text(4),
    Integers(4),
    Text(8),
    Integers(12),
    Bytes(8),
    // Function, AbendCode, Authenticator, Reserved1, ReplyToFormat.
    Text(4),
    Text(4),
    Text(8),
    Text(8),
    Text(8),
    // RemoteSysId, RemoteTransId, TransactionId, FacilityLike, AttentionId, StartCode, CancelCode,
    // NextTransactionId.
    Text(4),
    Text(4),
    Text(4),
    Text(4),
    Text(4),
    Text(4),
    Text(4),
    Text(4),
    Text(8),
    Text(8),
    // Version 2: CursorPosition, ErrorOffset, InputItem, Reserved4.
    Integers(4),
];

const WIH: &[FieldRun] =
    &[Text(4), Integers(4), Text(8), Integers(1), Text(32), Text(8), Bytes(16), Text(32)];

const RFH: &[FieldRun] = &[Text(4), Integers(4), Text(8), Integers(1)];

const RFH2: &[FieldRun] = &[Text(4), Integers(4), Text(8), Integers(2)];

const RMH: &[FieldRun] = &[Text(4), Integers(4), Text(8), Integers(1), Text(8), Bytes(24), Integers(11)];

const DH: &[FieldRun] = &[Text(4), Integers(4), Text(8), Integers(5)];

/// The fields of MQEPH, including its embedded MQCFH.
const EPH: &[FieldRun] = &[Text(4), Integers(4), Text(8), Integers(10)];

/// The fields of the trigger message. It is not a header, because no data follows it.
pub(super) const TM: &[FieldRun] =
    &[Text(4), Integers(1), Text(48), Text(48), Text(64), Integers(1), Text(256), Text(128), Text(128)];

/// The headers that a queue manager converts.
pub(super) const HEADERS: &[Header] = &[
    Header {
        format: FormatName::MD_EXTENSION,
        id: *b"MDE ",
        error: Reason::MDE_ERROR,
        versions: &[(2, 72)],
        fields: MDE,
        description_offset: COMMON_ENCODING_OFFSET,
        length: LengthRule::Fixed,
        data_inherits_encoding: false,
    },
    Header {
        format: FormatName::DEAD_LETTER_HEADER,
        id: *b"DLH ",
        error: Reason::DLH_ERROR,
        versions: &[(1, 172)],
        fields: DLH,
        description_offset: 108,
        length: LengthRule::Version,
        data_inherits_encoding: false,
    },
    Header {
        format: FormatName::XMIT_Q_HEADER,
        id: *b"XQH ",
        error: Reason::XQH_ERROR,
        versions: &[(1, 428)],
        fields: XQH,
        description_offset: crate::Mqxqh::MSG_DESC_OFFSET + 24,
        length: LengthRule::Version,
        data_inherits_encoding: false,
    },
    Header {
        format: FormatName::RF_HEADER,
        id: *b"RFH ",
        error: Reason::RFH_ERROR,
        versions: &[(1, 32)],
        fields: RFH,
        description_offset: COMMON_ENCODING_OFFSET,
        length: LengthRule::Variable(VariablePart::Rfh),
        data_inherits_encoding: false,
    },
    Header {
        format: FormatName::RF_HEADER_2,
        id: *b"RFH ",
        error: Reason::RFH_ERROR,
        versions: &[(2, 36)],
        fields: RFH2,
        description_offset: COMMON_ENCODING_OFFSET,
        length: LengthRule::Variable(VariablePart::Rfh2),
        data_inherits_encoding: false,
    },
    Header {
        format: FormatName::IMS,
        id: *b"IIH ",
        error: Reason::IIH_ERROR,
        versions: &[(1, 84)],
        fields: IIH,
        description_offset: COMMON_ENCODING_OFFSET,
        length: LengthRule::Fixed,
        data_inherits_encoding: true,
    },
    Header {
        format: FormatName::CICS,
        id: *b"CIH ",
        error: Reason::CIH_ERROR,
        versions: &[(1, 164), (2, 180)],
        fields: CIH,
        description_offset: COMMON_ENCODING_OFFSET,
        length: LengthRule::Fixed,
        data_inherits_encoding: true,
    },
    Header {
        format: FormatName::WORK_INFO_HEADER,
        id: *b"WIH ",
        error: Reason::WIH_ERROR,
        versions: &[(1, 120)],
        fields: WIH,
        description_offset: COMMON_ENCODING_OFFSET,
        length: LengthRule::Fixed,
        data_inherits_encoding: false,
    },
    Header {
        format: FormatName::REF_MSG_HEADER,
        id: *b"RMH ",
        error: Reason::RMH_ERROR,
        versions: &[(1, 108)],
        fields: RMH,
        description_offset: COMMON_ENCODING_OFFSET,
        length: LengthRule::Variable(VariablePart::Rmh),
        data_inherits_encoding: false,
    },
    Header {
        format: FormatName::DIST_HEADER,
        id: *b"DH  ",
        error: Reason::DH_ERROR,
        versions: &[(1, 48)],
        fields: DH,
        description_offset: COMMON_ENCODING_OFFSET,
        length: LengthRule::Variable(VariablePart::Dh),
        data_inherits_encoding: false,
    },
    Header {
        format: FormatName::EMBEDDED_PCF,
        id: *b"EPH ",
        error: Reason::EPH_ERROR,
        versions: &[(1, 68)],
        fields: EPH,
        description_offset: COMMON_ENCODING_OFFSET,
        length: LengthRule::Variable(VariablePart::Eph),
        data_inherits_encoding: false,
    },
];

/// Converts `bytes` field by field and appends the result. Stops at the first field that extends past the end
/// of `bytes`.
pub(super) fn convert(
    bytes: &[u8],
    fields: &[FieldRun],
    transcoder: &Transcoder,
    out: &mut Vec<u8>,
) -> Result<(), Reason> {
    let mut rest = bytes;
    for field in fields {
        let Some((bytes, tail)) = rest.split_at_checked(field.length()) else { break };
        match field {
            Text(_) => transcoder.convert_fixed_text(bytes, out)?,
            Integers(_) => transcoder.convert_numbers(bytes, 4, out),
            Bytes(_) => out.extend_from_slice(bytes),
        }
        rest = tail;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FieldInfo, Mqdlh, Mqmd, Mqmde, Mqtm, Mqxqh};

    fn total(fields: &[FieldRun]) -> usize {
        fields.iter().map(|field| field.length()).sum()
    }

    #[test]
    fn field_lengths_match_newest_version() {
        for header in HEADERS {
            assert_eq!(
                Some(total(header.fields)),
                header.versions.last().map(|(_, length)| *length),
                "{header:?}"
            );
            // Encoding and CodedCharSetId must be followed by the 8-byte Format.
            let starts: Vec<_> =
                (0..header.fields.len()).map(|field| total(&header.fields[..field])).collect();
            let format = starts.iter().position(|start| *start == header.description_offset + 8).unwrap();
            assert!(matches!(header.fields[format], Text(8)), "{header:?}");
        }
        assert_eq!(total(TM), 684);
    }

    /// Asserts that the table marks a structure's bytes as text exactly where they belong to StrucId or to a
    /// field named in `text`.
    fn check(title: &str, fields: &[FieldRun], info: &[FieldInfo], shift: usize, text: &[&str]) {
        let mut kinds = Vec::new();
        for field in fields {
            let is_text = matches!(field, Text(_));
            kinds.extend(std::iter::repeat_n(is_text, field.length()));
        }
        for field in info.iter().filter(|field| field.version <= 2 && field.offset + shift < kinds.len()) {
            let expected = field.name == "StrucId" || text.contains(&field.name);
            let range = field.offset + shift..field.offset + shift + field.length;
            if field.name != "msg_desc" {
                assert!(kinds[range].iter().all(|kind| *kind == expected), "{title} {}", field.name);
            }
        }
    }

    #[test]
    fn layouts_match_structure_declarations() {
        let applications = ["put_appl_name", "put_date", "put_time", "format"];
        let text_fields = |tail: &[&'static str]| [&applications[..], tail].concat();
        check("MQDLH", DLH, Mqdlh::FIELDS, 0, &text_fields(&["dest_q_name", "dest_q_mgr_name"]));
        check("MQMDE", MDE, Mqmde::FIELDS, 0, &["format"]);
        check("MQXQH", XQH, Mqxqh::FIELDS, 0, &["remote_q_name", "remote_q_mgr_name"]);
        let md = text_fields(&[
            "reply_to_q",
            "reply_to_q_mgr",
            "user_identifier",
            "appl_identity_data",
            "appl_origin_data",
        ]);
        let version_1: Vec<_> = Mqmd::FIELDS.iter().copied().filter(|field| field.version <= 1).collect();
        check("MQMD", XQH, &version_1, Mqxqh::MSG_DESC_OFFSET, &md);
        let tm = ["q_name", "process_name", "trigger_data", "appl_id", "env_data", "user_data"];
        check("MQTM", TM, Mqtm::FIELDS, 0, &tm);
    }
}
