//! Lists the fields of each MQ structure for display, in the order of the IBM MQ documentation.

use mq_wire::{
    Chars, DecodeError, DecodeErrorKind, Described, Mqdlh, Mqmd, Mqmde, Mqrfh2, Mqtm, Mqxqh, Reader,
};

use super::field::Shown;

pub(super) fn md(md: &Mqmd) -> Vec<Shown> {
    let mut fields = vec![
        id(Mqmd::ID),
        Shown::number("Version", md.version),
        Shown::report(md.report),
        Shown::msg_type(md.msg_type),
        Shown::expiry(md.expiry),
        Shown::why("Feedback", md.feedback.0),
        Shown::encoding(md.encoding),
        Shown::ccsid(md.ccsid, "MQCCSI_Q_MGR"),
        Shown::format(md.format),
        Shown::priority(md.priority),
        Shown::persistence(md.persistence),
        Shown::id("MsgId", &md.msg_id.0),
        Shown::id("CorrelId", &md.correl_id.0),
        Shown::number("BackoutCount", md.backout_count),
        Shown::text("ReplyToQ", md.reply_to_q.to_string()),
        Shown::text("ReplyToQMgr", md.reply_to_q_mgr.to_string()),
        Shown::text("UserIdentifier", md.user_identifier.text()),
        Shown::id("AccountingToken", &md.accounting_token.0),
        Shown::text("ApplIdentityData", md.appl_identity_data.text()),
        Shown::appl_type("PutApplType", md.put_appl_type),
        Shown::text("PutApplName", md.put_appl_name.text()),
        Shown::put_date(md.put_date),
        Shown::put_time(md.put_time),
        Shown::text("ApplOriginData", md.appl_origin_data.text()),
    ];
    if md.version > 1 {
        fields.extend([
            Shown::id("GroupId", &md.group_id.0),
            Shown::number("MsgSeqNumber", md.msg_seq_number),
            Shown::number("Offset", md.offset),
            Shown::msg_flags(md.msg_flags),
            Shown::original_length(md.original_length),
        ]);
    }
    fields
}

pub(super) fn xqh(header: &Mqxqh) -> Vec<Shown> {
    vec![
        id(Mqxqh::ID),
        Shown::number("Version", header.version),
        Shown::text("RemoteQName", header.remote_q_name.to_string()),
        Shown::text("RemoteQMgrName", header.remote_q_mgr_name.to_string()),
        Shown::structure("MsgDesc", md(&header.msg_desc)),
    ]
}

pub(super) fn dlh(header: &Mqdlh) -> Vec<Shown> {
    vec![
        id(Mqdlh::ID),
        Shown::number("Version", header.version),
        Shown::why("Reason", header.reason.0),
        Shown::text("DestQName", header.dest_q_name.to_string()),
        Shown::text("DestQMgrName", header.dest_q_mgr_name.to_string()),
        Shown::encoding(header.encoding),
        Shown::ccsid(header.ccsid, "MQCCSI_UNDEFINED"),
        Shown::format(header.format),
        Shown::appl_type("PutApplType", header.put_appl_type),
        Shown::text("PutApplName", header.put_appl_name.text()),
        Shown::put_date(header.put_date),
        Shown::put_time(header.put_time),
    ]
}

pub(super) fn mde(header: &Mqmde) -> Vec<Shown> {
    vec![
        id(Mqmde::ID),
        Shown::number("Version", header.version),
        Shown::number("StrucLength", header.struc_length),
        Shown::encoding(header.encoding),
        Shown::ccsid(header.ccsid, "MQCCSI_UNDEFINED"),
        Shown::format(header.format),
        Shown::number("Flags", header.flags),
        Shown::id("GroupId", &header.group_id.0),
        Shown::number("MsgSeqNumber", header.msg_seq_number),
        Shown::number("Offset", header.offset),
        Shown::msg_flags(header.msg_flags),
        Shown::original_length(header.original_length),
    ]
}

/// Returns the fixed fields of an MQRFH2, without its folders.
pub(super) fn rfh2(header: &Mqrfh2, length: usize) -> Vec<Shown> {
    vec![
        id(Mqrfh2::ID),
        Shown::number("Version", Mqrfh2::VERSION),
        Shown::number("StrucLength", length as i64),
        Shown::encoding(header.encoding),
        Shown::ccsid(header.ccsid, "MQCCSI_UNDEFINED"),
        Shown::format(header.format),
        Shown::number("Flags", header.flags),
        Shown::number("NameValueCCSID", header.name_value_ccsid.0),
    ]
}

pub(super) fn tm(message: &Mqtm) -> Vec<Shown> {
    vec![
        id(Mqtm::ID),
        Shown::number("Version", message.version),
        Shown::text("QName", message.q_name.to_string()),
        Shown::text("ProcessName", message.process_name.text()),
        Shown::text("TriggerData", message.trigger_data.text()),
        Shown::appl_type("ApplType", message.appl_type),
        Shown::text("ApplId", message.appl_id.text()),
        Shown::text("EnvData", message.env_data.text()),
        Shown::text("UserData", message.user_data.text()),
    ]
}

/// The structure identifier of MQTMC and MQTMC2.
pub(super) const TMC_ID: [u8; 4] = *b"TMC ";
/// The structure identifier of MQRFH.
const RFH_ID: [u8; 4] = *b"RFH ";

/// Decodes a character-format trigger message (MQTMC or MQTMC2), as written by a trigger monitor. `mq_wire`
/// only encodes this form.
pub(super) fn tmc2(reader: &mut Reader<'_>) -> Result<Vec<Shown>, DecodeError> {
    const TITLE: &str = "MQTMC2";
    fn text<const N: usize>(reader: &mut Reader<'_>, name: &'static str) -> Result<Shown, DecodeError> {
        reader.field::<Chars<N>>(TITLE, name).map(|field| Shown::text(name, field.text()))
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
        Shown::text("Version", version.text()),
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
pub(super) fn rfh(reader: &mut Reader<'_>) -> Result<(Vec<Shown>, Described), DecodeError> {
    const TITLE: &str = "MQRFH";
    const LEAST: usize = 32;
    let ccsid = reader.coding().ccsid;
    reader.struc_id(TITLE, RFH_ID)?;
    let at_version = reader.clone();
    match reader.field(TITLE, "Version")? {
        1 => {}
        found => return Err(at_version.error(TITLE, "Version", DecodeErrorKind::Version { found })),
    }
    let at_length = reader.clone();
    let length: i32 = reader.field(TITLE, "StrucLength")?;
    let next = Described {
        encoding: reader.field(TITLE, "Encoding")?,
        ccsid: reader.field(TITLE, "CodedCharSetId")?,
        format: reader.field(TITLE, "Format")?,
    };
    let flags: i32 = reader.field(TITLE, "Flags")?;
    let strings =
        usize::try_from(length).ok().and_then(|length| length.checked_sub(LEAST)).ok_or_else(|| {
            let (found, min, max) = (i64::from(length), LEAST as i64, i64::from(i32::MAX));
            at_length.error(TITLE, "StrucLength", DecodeErrorKind::Range { found, min, max })
        })?;
    let strings = reader.take(TITLE, "NameValueString", strings)?;
    let end = strings.iter().position(|byte| *byte == 0).unwrap_or(strings.len());
    let text = mq_wire::decode_text(&strings[..end], ccsid)
        .unwrap_or_else(|| String::from_utf8_lossy(&strings[..end]));
    let fields = vec![
        id(RFH_ID),
        Shown::number("Version", 1),
        Shown::number("StrucLength", length),
        Shown::encoding(next.encoding),
        Shown::ccsid(next.ccsid, "MQCCSI_UNDEFINED"),
        Shown::format(next.format),
        Shown::number("Flags", flags),
        Shown::text("NameValueString", text.trim_end()),
    ];
    Ok((fields, next))
}

fn id(id: [u8; 4]) -> Shown {
    Shown::text("StrucId", String::from_utf8_lossy(&id).trim_end())
}
