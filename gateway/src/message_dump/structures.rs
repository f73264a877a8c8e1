//! Lists the fields of each MQ structure for display, in the order of the IBM MQ documentation.

use mq_wire::{
    Chars, DataDescription, DecodeError, DecodeErrorKind, Mqdlh, Mqmd, Mqmde, Mqrfh2, Mqtm, Mqxqh, Reader,
};

use super::field::Field;

pub(super) fn md(md: &Mqmd) -> Vec<Field> {
    let mut fields = vec![
        id(Mqmd::ID),
        Field::number("Version", md.version),
        Field::report(md.report),
        Field::msg_type(md.msg_type),
        Field::expiry(md.expiry),
        Field::feedback_or_reason("Feedback", md.feedback.0),
        Field::encoding(md.encoding),
        Field::ccsid(md.ccsid, "MQCCSI_Q_MGR"),
        Field::format(md.format),
        Field::priority(md.priority),
        Field::persistence(md.persistence),
        Field::id("MsgId", &md.msg_id.0),
        Field::id("CorrelId", &md.correl_id.0),
        Field::number("BackoutCount", md.backout_count),
        Field::text("ReplyToQ", md.reply_to_q.to_string()),
        Field::text("ReplyToQMgr", md.reply_to_q_mgr.to_string()),
        Field::text("UserIdentifier", md.user_identifier.text()),
        Field::id("AccountingToken", &md.accounting_token.0),
        Field::text("ApplIdentityData", md.appl_identity_data.text()),
        Field::appl_type("PutApplType", md.put_appl_type),
        Field::text("PutApplName", md.put_appl_name.text()),
        Field::put_date(md.put_date),
        Field::put_time(md.put_time),
        Field::text("ApplOriginData", md.appl_origin_data.text()),
    ];
    if md.version > 1 {
        fields.extend([
            Field::id("GroupId", &md.group_id.0),
            Field::number("MsgSeqNumber", md.msg_seq_number),
            Field::number("Offset", md.offset),
            Field::msg_flags(md.msg_flags),
            Field::original_length(md.original_length),
        ]);
    }
    fields
}

pub(super) fn xqh(header: &Mqxqh) -> Vec<Field> {
    vec![
        id(Mqxqh::ID),
        Field::number("Version", header.version),
        Field::text("RemoteQName", header.remote_q_name.to_string()),
        Field::text("RemoteQMgrName", header.remote_q_mgr_name.to_string()),
        Field::structure("MsgDesc", md(&header.msg_desc)),
    ]
}

pub(super) fn dlh(header: &Mqdlh) -> Vec<Field> {
    vec![
        id(Mqdlh::ID),
        Field::number("Version", header.version),
        Field::feedback_or_reason("Reason", header.reason.0),
        Field::text("DestQName", header.dest_q_name.to_string()),
        Field::text("DestQMgrName", header.dest_q_mgr_name.to_string()),
        Field::encoding(header.encoding),
        Field::ccsid(header.ccsid, "MQCCSI_UNDEFINED"),
        Field::format(header.format),
        Field::appl_type("PutApplType", header.put_appl_type),
        Field::text("PutApplName", header.put_appl_name.text()),
        Field::put_date(header.put_date),
        Field::put_time(header.put_time),
    ]
}

pub(super) fn mde(header: &Mqmde) -> Vec<Field> {
    vec![
        id(Mqmde::ID),
        Field::number("Version", header.version),
        Field::number("StrucLength", header.struc_length),
        Field::encoding(header.encoding),
        Field::ccsid(header.ccsid, "MQCCSI_UNDEFINED"),
        Field::format(header.format),
        Field::number("Flags", header.flags),
        Field::id("GroupId", &header.group_id.0),
        Field::number("MsgSeqNumber", header.msg_seq_number),
        Field::number("Offset", header.offset),
        Field::msg_flags(header.msg_flags),
        Field::original_length(header.original_length),
    ]
}

/// Returns the fixed fields of an MQRFH2, without its folders.
pub(super) fn rfh2(header: &Mqrfh2, length: usize) -> Vec<Field> {
    vec![
        id(Mqrfh2::ID),
        Field::number("Version", Mqrfh2::VERSION),
        Field::number("StrucLength", length as i64),
        Field::encoding(header.encoding),
        Field::ccsid(header.ccsid, "MQCCSI_UNDEFINED"),
        Field::format(header.format),
        Field::number("Flags", header.flags),
        Field::number("NameValueCCSID", header.name_value_ccsid.0),
    ]
}

pub(super) fn tm(message: &Mqtm) -> Vec<Field> {
    vec![
        id(Mqtm::ID),
        Field::number("Version", message.version),
        Field::text("QName", message.q_name.to_string()),
        Field::text("ProcessName", message.process_name.text()),
        Field::text("TriggerData", message.trigger_data.text()),
        Field::appl_type("ApplType", message.appl_type),
        Field::text("ApplId", message.appl_id.text()),
        Field::text("EnvData", message.env_data.text()),
        Field::text("UserData", message.user_data.text()),
    ]
}

/// The structure identifier of MQTMC and MQTMC2.
pub(super) const TMC_ID: [u8; 4] = *b"TMC ";
/// The structure identifier of MQRFH.
const RFH_ID: [u8; 4] = *b"RFH ";

/// Decodes a character-format trigger message (MQTMC or MQTMC2), as written by a trigger monitor. `mq_wire`
/// has no decoder for this form.
pub(super) fn tmc2(reader: &mut Reader<'_>) -> Result<Vec<Field>, DecodeError> {
    const TITLE: &str = "MQTMC2";
    fn text<const N: usize>(reader: &mut Reader<'_>, name: &'static str) -> Result<Field, DecodeError> {
        reader.field::<Chars<N>>(TITLE, name).map(|field| Field::text(name, field.text()))
    }
    reader.struc_id(TITLE, TMC_ID)?;
    let at_version = reader.clone();
    let version: Chars<4> = reader.field(TITLE, "Version")?;
    let has_q_mgr_name = match version.as_bytes() {
        b"   1" => false,
        b"   2" => true,
        _ => {
            let found = at_version.clone().field(TITLE, "Version")?;
            return Err(at_version.error(TITLE, "Version", DecodeErrorKind::Version { found }));
        }
    };
    let mut fields = vec![
        id(TMC_ID),
        Field::text("Version", version.text()),
        text::<48>(reader, "QName")?,
        text::<48>(reader, "ProcessName")?,
        text::<64>(reader, "TriggerData")?,
        text::<4>(reader, "ApplType")?,
        text::<256>(reader, "ApplId")?,
        text::<128>(reader, "EnvData")?,
        text::<128>(reader, "UserData")?,
    ];
    if has_q_mgr_name {
        fields.push(text::<48>(reader, "QMgrName")?);
    }
    Ok(fields)
}

/// Decodes an MQRFH. Returns its fields and the description of the data that follows.
pub(super) fn rfh(reader: &mut Reader<'_>) -> Result<(Vec<Field>, DataDescription), DecodeError> {
    const TITLE: &str = "MQRFH";
    const FIXED_LENGTH: usize = 32;
    let ccsid = reader.coding().ccsid;
    reader.struc_id(TITLE, RFH_ID)?;
    let at_version = reader.clone();
    match reader.field(TITLE, "Version")? {
        1 => {}
        found => return Err(at_version.error(TITLE, "Version", DecodeErrorKind::Version { found })),
    }
    let at_length = reader.clone();
    let length: i32 = reader.field(TITLE, "StrucLength")?;
    let next = DataDescription {
        encoding: reader.field(TITLE, "Encoding")?,
        ccsid: reader.field(TITLE, "CodedCharSetId")?,
        format: reader.field(TITLE, "Format")?,
    };
    let flags: i32 = reader.field(TITLE, "Flags")?;
    let strings = usize::try_from(length)
        .ok()
        .and_then(|length| length.checked_sub(FIXED_LENGTH))
        .ok_or_else(|| {
            let (found, min, max) = (i64::from(length), FIXED_LENGTH as i64, i64::from(i32::MAX));
            at_length.error(TITLE, "StrucLength", DecodeErrorKind::Range { found, min, max })
        })?;
    let strings = reader.take(TITLE, "NameValueString", strings)?;
    let end = strings.iter().position(|byte| *byte == 0).unwrap_or(strings.len());
    let text = mq_wire::decode_text(&strings[..end], ccsid)
        .unwrap_or_else(|| String::from_utf8_lossy(&strings[..end]));
    let fields = vec![
        id(RFH_ID),
        Field::number("Version", 1),
        Field::number("StrucLength", length),
        Field::encoding(next.encoding),
        Field::ccsid(next.ccsid, "MQCCSI_UNDEFINED"),
        Field::format(next.format),
        Field::number("Flags", flags),
        Field::text("NameValueString", text.trim_end()),
    ];
    Ok((fields, next))
}

fn id(id: [u8; 4]) -> Field {
    Field::text("StrucId", String::from_utf8_lossy(&id).trim_end())
}
