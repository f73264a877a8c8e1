//! Parses a transmission queue message and builds its dead letter, and keeps the data of dead letters shared.

use bytes::{Bytes, BytesMut};
use mq_wire::{
    Chars, Coding, DataDescription, Encoding, FormatName, Mqdlh, Mqmd, Mqmde, Mqxqh, PropertyHeaders,
    QMgrName, QName, Reader, Reason, Writer,
};
use mqe::DeviceMessage;
use mqe_exits::ExitMessage;
use store::{Batch, BodyFile};

use super::explanation::explanation_header;

/// The longest headers that stay in the journal when the data after them is in a file.
const INLINE_HEADER_BYTES_MAX: usize = 64 << 10;
/// The expiry passed on from a message that has already expired, in tenths of a second. It is one minute, so
/// that the report does not expire immediately.
pub(crate) const FALLBACK_EXPIRY: i32 = 600;
/// The putting application's name in dead letters and reports.
pub(crate) const APPL_NAME: &str = "mqe-gateway";

/// The content of a dead letter, before its MQDLH is added.
#[derive(Debug, Clone)]
pub(crate) struct DeadLetter {
    pub(crate) reason: Reason,
    /// The original destination queue.
    pub(crate) queue: QName,
    /// The original destination queue manager.
    pub(crate) q_mgr: QMgrName,
    /// The message's own descriptor.
    pub(crate) md: Mqmd,
    pub(crate) body: Bytes,
    /// The body file that holds the tail of the data, if any.
    pub(crate) file: Option<BodyFile>,
    /// The explanation of the exit that refused the message.
    pub(crate) explanation: Option<String>,
}

impl DeadLetter {
    /// Returns the dead letter for a message in a device's form, even if it has expired.
    pub(in crate::core) fn of_message(
        message: &DeviceMessage,
        (queue, q_mgr): (QName, QMgrName),
        reason: Reason,
        wall_ms: u64,
    ) -> Self {
        let (md, body) = to_mq_even_if_expired(message, wall_ms);
        Self { reason, queue, q_mgr, md, body, file: message.file.clone(), explanation: None }
    }
}

/// Builds the dead letter for a message from a transmission queue. If the MQXQH is unreadable, the whole
/// message is kept.
///
/// `file` holds the tail of the original message.
pub(crate) fn dead_letter(original: &ExitMessage, file: Option<BodyFile>, reason: Reason) -> DeadLetter {
    match split_xqh(original.clone()) {
        Some((xqh, body)) => DeadLetter {
            reason,
            // A file that starts inside the header is longer than the payload, so it cannot be reused.
            file: file.filter(|file| file.length() <= body.len() as u64),
            queue: xqh.remote_q_name,
            q_mgr: xqh.remote_q_mgr_name,
            // The embedded descriptor has the expiry at put time. The outer one has the remaining expiry.
            md: Mqmd { expiry: original.descriptor().expiry, ..xqh.msg_desc },
            body,
            explanation: None,
        },
        None => {
            let queue = QName(Chars::truncated(original.origin().source()));
            let (md, body) = original.clone().into_parts();
            DeadLetter { reason, queue, q_mgr: QMgrName::BLANK, md, body, file, explanation: None }
        }
    }
}

/// Lets a message that is being stored again share its data with the other copies of a group message
/// (store.md#bodies). Call it just before the message is added to the batch.
pub(in crate::core) fn share_data(md: &Mqmd, body: &Bytes, batch: &mut Batch) {
    let data = application_data(md, body);
    // Longer data keeps its body file, and its digest would delay the core.
    if data.len() <= mqe::frame::FRAME_BYTES_MAX {
        batch.deduplicate(data);
    }
}

/// Returns the part of a long message that belongs in a body file. It leaves out short headers, so that the message
/// for a device, and any other copy, can use the same file.
pub(crate) fn data_for_file(md: &Mqmd, body: &Bytes) -> Bytes {
    let data = application_data(md, body);
    if body.len() - data.len() <= INLINE_HEADER_BYTES_MAX { data } else { body.clone() }
}

/// Returns the data after the dead-letter header and the properties, which can differ between copies.
pub(crate) fn application_data(md: &Mqmd, body: &Bytes) -> Bytes {
    let mut description = DataDescription::from_md(md);
    let mut data = body.clone();
    let mut reader = Reader::new(body, Coding::detect(md.encoding, md.ccsid, body));
    if md.format == FormatName::DEAD_LETTER_HEADER
        && let Ok(Mqdlh { format, encoding, ccsid, .. }) = Mqdlh::decode(&mut reader)
    {
        description = DataDescription { format, encoding, ccsid };
        data = body.slice(reader.position()..);
    }
    data.slice(PropertyHeaders::parse(description, &data).data_offset..)
}

/// Splits a message into its MQXQH and payload. The group and segment fields of an MQMDE are merged into the
/// descriptor.
pub(crate) fn split_xqh(message: ExitMessage) -> Option<(Mqxqh, Bytes)> {
    let mut xqh = message.xqh().ok()?;
    // Names that use a different code page from the header's identifier decode as garbage. The dead letter
    // then keeps the header.
    if !xqh.remote_q_name.trimmed().is_ascii() || !xqh.remote_q_mgr_name.trimmed().is_ascii() {
        return None;
    }

    let (md, data) = (&mut xqh.msg_desc, message.into_payload());
    if md.format.trimmed() != b"MQHMDE" {
        return Some((xqh, data));
    }
    let mut reader = Reader::new(&data, Coding::detect(md.encoding, md.ccsid, &data));
    let mde = Mqmde::decode(&mut reader).ok()?;
    let payload = data.slice(reader.position()..);
    *md = Mqmd {
        version: 2,
        encoding: mde.encoding,
        ccsid: mde.ccsid,
        format: mde.format,
        group_id: mde.group_id,
        msg_seq_number: mde.msg_seq_number,
        offset: mde.offset,
        msg_flags: mde.msg_flags,
        original_length: mde.original_length,
        ..md.clone()
    };
    Some((xqh, payload))
}

/// Returns a message's descriptor and data for its dead letter or report.
pub(crate) fn to_mq_even_if_expired(message: &DeviceMessage, wall_ms: u64) -> (Mqmd, Bytes) {
    let expired = || Mqmd { expiry: FALLBACK_EXPIRY, ..message.descriptor.clone() };
    message.to_mq_with_descriptor(message.to_mq(wall_ms).unwrap_or_else(expired))
}

/// Returns the descriptor and data of a dead letter: the original message with an MQDLH prepended, and the
/// format and coding set to match.
pub(crate) fn dead_letter_message(letter: &DeadLetter, wall_ms: u64) -> (Mqmd, Bytes) {
    dead_letter_message_with_appl_name(APPL_NAME, letter, wall_ms)
}

/// Like [`dead_letter_message`], with `appl_name` as the putting application.
pub(crate) fn dead_letter_message_with_appl_name(
    appl_name: &str,
    letter: &DeadLetter,
    wall_ms: u64,
) -> (Mqmd, Bytes) {
    let DeadLetter { reason, queue, q_mgr, md, body, .. } = letter;
    let (put_date, put_time) = qmgr::put_date_time(wall_ms);
    let (DataDescription { format, encoding, ccsid }, explanation) =
        explanation_header(letter.explanation.as_deref(), DataDescription::from_md(md));
    let header = Mqdlh {
        reason: *reason,
        dest_q_name: *queue,
        dest_q_mgr_name: *q_mgr,
        encoding,
        ccsid,
        format,
        put_appl_type: mq_wire::ApplType::UNIX,
        put_appl_name: mq_wire::ApplName::truncated(appl_name),
        put_date,
        put_time,
        ..Mqdlh::default()
    };

    let format = FormatName::DEAD_LETTER_HEADER;
    let mut bytes = BytesMut::with_capacity(Mqdlh::length(1) + explanation.len() + body.len());
    header.encode(&mut Writer::new(&mut bytes, Coding::NATIVE));
    bytes.extend_from_slice(&explanation);
    bytes.extend_from_slice(body);
    (Mqmd { format, encoding: Encoding::NATIVE, ccsid: Coding::NATIVE.ccsid, ..md.clone() }, bytes.freeze())
}
