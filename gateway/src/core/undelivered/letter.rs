//! Parses a transmission queue message and builds its dead letter, and keeps the data of dead letters shared.

use bytes::{Bytes, BytesMut};
use mq_wire::{
    Chars, Coding, DataDescription, Encoding, FormatName, MessageFlags, Mqdlh, Mqmd, Mqmde, Mqxqh,
    PropertyHeaders, QMgrName, QName, Reader, Reason, ReportOptions, Writer,
};
use mqe::area::CopyState;
use mqe::outbox::{EntryKind, OutboxEntry};
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::{ExitMessage, StableId, Stage, Trail};
use qmgr::{TransactionalPut, UndeliverableMessage};
use store::{Batch, BodyFile};

use super::explanation::gateway_header;
use crate::core::undelivered::seal::Seal;
use crate::core::undelivered::trail::{set_trail, trail_of};
use crate::refusal::is_too_long;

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
    /// `None` for a message that no exit sees, such as a report.
    trail: Option<Trail>,
}

impl DeadLetter {
    /// Makes the letter of a refused put. `file` holds the tail of its data.
    pub(crate) fn new(put: TransactionalPut, file: Option<BodyFile>, reason: Reason) -> Self {
        let TransactionalPut { queue, q_mgr, md, body } = put;
        // A file that starts inside a header that was removed cannot be reused.
        let file = file.filter(|file| file.length() <= body.len() as u64);
        Self { reason, queue, q_mgr, md, body, file, explanation: None, trail: None }
    }

    /// Returns the letter for a message in a device's form, even if it has expired.
    pub(in crate::core) fn of_message(
        message: &DeviceMessage,
        queue: QName,
        q_mgr: QMgrName,
        reason: Reason,
        wall_ms: u64,
    ) -> Self {
        let (md, body) = to_mq_even_if_expired(message, wall_ms);
        let letter = Self::new(TransactionalPut { queue, q_mgr, md, body }, message.file.clone(), reason);
        Self { trail: Some(trail_of(message, None)), ..letter }
    }

    /// Returns the letter of a stored segment, which has the address that its application used.
    pub(in crate::core) fn of_segment(segment: &DeviceMessage, reason: Reason, wall_ms: u64) -> Self {
        let mut letter = Self::of_message(segment, segment.via_queue, segment.via_qmgr, reason, wall_ms);
        // The id shows that it was refused at its source, and so has claimed no key, whichever message has its MsgId.
        let id = StableId::derive(&[b"segment", &segment.descriptor.msg_id.0, &wall_ms.to_be_bytes()]);
        letter.trail.get_or_insert_default().first_id = Some(id.to_string());
        letter
    }

    /// Like [`Self::of_message`], for a message that is addressed to a device or group.
    pub(in crate::core) fn for_device(
        message: &DeviceMessage,
        device: &DeviceName,
        reason: Reason,
        wall_ms: u64,
    ) -> Self {
        let (queue, q_mgr) = message.address(device);
        let mut trail = trail_of(message, Some(device));
        // The exits decide on a retry again.
        trail.refusal = None;
        Self { trail: Some(trail), ..Self::of_message(message, queue, q_mgr, reason, wall_ms) }
    }

    /// Like [`Self::of_message`], for an outbox entry.
    pub(crate) fn of_entry(
        entry: &OutboxEntry,
        queue: QName,
        q_mgr: QMgrName,
        reason: Reason,
        wall_ms: u64,
    ) -> Self {
        let mut letter = Self::of_message(&entry.message, queue, q_mgr, reason, wall_ms);
        match (entry.kind, entry.device) {
            (EntryKind::Put, Some(device)) => letter.set_sender(device, Stage::CheckedPut),
            (EntryKind::Report, _) => letter.trail = None,
            _ => {}
        }
        letter
    }

    pub(crate) fn explained(self, explanation: Option<String>) -> Self {
        Self { explanation, ..self }
    }

    /// Returns whether the sender wants the message discarded instead.
    pub(crate) fn is_discarded(&self) -> bool {
        self.md.report.contains(ReportOptions::DISCARD_MSG)
    }

    pub(in crate::core) fn copy_state(&self) -> CopyState {
        if self.is_discarded() { CopyState::Discarded } else { CopyState::DeadLettered }
    }

    pub(crate) fn trail(&self) -> Option<&Trail> {
        self.trail.as_ref()
    }

    /// Names its device for an operator, or else its address.
    pub(crate) fn recipient(&self, device: Option<QMgrName>) -> String {
        device.map_or_else(
            || format!("the recipient of {} at {}", self.queue, self.q_mgr),
            |device| device.to_string(),
        )
    }

    pub(crate) fn needs_record(&self) -> bool {
        self.trail().is_some_and(Trail::is_essential)
    }

    /// Returns whether a queue that has refused the letter may take it without its record.
    pub(crate) fn may_fit_without_record(&self, refusal: Reason) -> bool {
        is_too_long(refusal) && self.trail.is_some() && !self.needs_record()
    }

    /// Records that the message is a device's put.
    pub(in crate::core) fn set_sender(&mut self, device: DeviceName, stage: Stage) {
        self.trail = Some(self.trail.take().unwrap_or_default().put_by(device.as_str(), stage));
    }

    pub(in crate::core) fn set_accepted_by_exits(&mut self) {
        self.trail.get_or_insert_default().was_accepted = true;
    }

    /// Records the remote source that the message came from, unless it has had an earlier origin.
    pub(crate) fn set_source(&mut self, source: &str) {
        if let Some(trail) = &mut self.trail {
            trail.origin.get_or_insert_with(|| source.to_owned());
        }
    }

    /// Returns the descriptor and data of its message, behind the gateway's header.
    pub(in crate::core) fn with_gateway_header(&self, seal: Option<&Seal>) -> (Mqmd, Bytes) {
        let (description, header) = gateway_header(self, seal);
        let may_be_split = header.is_empty() && self.is_splittable_put();
        let mut md = if may_be_split { self.md.clone() } else { self.unsplittable_descriptor() };
        description.apply_to(&mut md);
        (md, [&header[..], &self.body].concat().into())
    }

    /// Returns the message in which the letter waits in an outbox or in the park area.
    pub(crate) fn to_message(&self, queue: QName, origin: QMgrName, wall_ms: u64) -> DeviceMessage {
        let message = DeviceMessage::from_mq(queue, origin, &self.md, self.body.clone(), wall_ms);
        let mut message = message.with_via(self.queue, self.q_mgr).with_file(self.file.clone());
        set_trail(&mut message, self.trail());
        message
    }

    /// Returns whether it is a device's put that may need to be split at its destination.
    pub(super) fn is_splittable_put(&self) -> bool {
        self.md.msg_flags.contains(MessageFlags::SEGMENTATION_ALLOWED)
            && self.trail().is_some_and(|trail| trail.sender().is_some())
    }

    /// Returns its descriptor without the permission to split it. Only the first piece would have the letter's headers, and the
    /// offsets of the others would count them.
    fn unsplittable_descriptor(&self) -> Mqmd {
        let mut md = self.md.clone();
        md.msg_flags.remove(MessageFlags::SEGMENTATION_ALLOWED);
        md
    }
}

/// Builds the dead letter for a message from a transmission queue. If the MQXQH is unreadable, the whole
/// message is kept.
///
/// `file` holds the tail of the original message.
pub(crate) fn dead_letter(original: &ExitMessage, file: Option<BodyFile>, reason: Reason) -> DeadLetter {
    let put = match split_xqh(original.clone()) {
        Some((xqh, body)) => {
            // The embedded descriptor has the expiry at put time. The outer one has the remaining expiry.
            let md = Mqmd { expiry: original.descriptor().expiry, ..xqh.msg_desc };
            TransactionalPut { queue: xqh.remote_q_name, q_mgr: xqh.remote_q_mgr_name, md, body }
        }
        None => {
            let queue = QName(Chars::truncated(original.origin().source()));
            let (md, body) = original.clone().into_parts();
            TransactionalPut { queue, q_mgr: QMgrName::BLANK, md, body }
        }
    };
    DeadLetter { trail: Some(original.trail_for_letter()), ..DeadLetter::new(put, file, reason) }
}

/// Adds the record of its trail to a message that a channel cannot send.
pub(in crate::core) fn with_record(
    message: &UndeliverableMessage,
    trail: &Trail,
    seal: &Seal,
) -> UndeliverableMessage {
    let UndeliverableMessage { reason, queue, q_mgr, md, body } = message.clone();
    let letter = DeadLetter::new(TransactionalPut { queue, q_mgr, md, body }, None, reason);
    let (md, body) = DeadLetter { trail: Some(trail.clone()), ..letter }.with_gateway_header(Some(seal));
    UndeliverableMessage { reason, queue, q_mgr, md, body }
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
pub(crate) fn dead_letter_message(letter: &DeadLetter, seal: Option<&Seal>, wall_ms: u64) -> (Mqmd, Bytes) {
    dead_letter_message_with_appl_name(APPL_NAME, letter, seal, wall_ms)
}

/// Like [`dead_letter_message`], with `appl_name` as the putting application.
pub(crate) fn dead_letter_message_with_appl_name(
    appl_name: &str,
    letter: &DeadLetter,
    seal: Option<&Seal>,
    wall_ms: u64,
) -> (Mqmd, Bytes) {
    let DeadLetter { reason, queue, q_mgr, body, .. } = letter;
    let (put_date, put_time) = qmgr::put_date_time(wall_ms);
    let (DataDescription { format, encoding, ccsid }, explanation) = gateway_header(letter, seal);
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
    let md = letter.unsplittable_descriptor();
    (Mqmd { format, encoding: Encoding::NATIVE, ccsid: Coding::NATIVE.ccsid, ..md }, bytes.freeze())
}
