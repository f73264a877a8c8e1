//! Parses a transmission queue message and builds its dead letter.

use bytes::Bytes;
use mq_wire::{Chars, Coding, Mqmd, Mqmde, Mqxqh, QMgrName, QName, Reader, Reason};
use mqe_exits::ExitMessage;
use store::BodyFile;

use crate::core::DeadLetter;

/// The dead letter of a message as it lay on the transmission queue. One without a readable
/// header goes as it is.
///
/// `file` holds the end of the message as it lay there.
pub(crate) fn dead_letter(original: &ExitMessage, file: Option<BodyFile>, reason: Reason) -> DeadLetter {
    match split(original.clone()) {
        Some((xqh, body)) => DeadLetter {
            reason,
            // One that begins in the header was put with it: what is left of it is in no file.
            file: file.filter(|file| file.length() <= body.len() as u64),
            queue: xqh.remote_q_name,
            q_mgr: xqh.remote_q_mgr_name,
            // The embedded descriptor has the expiry of the time of the put, the outer one what is left of it.
            md: Mqmd { expiry: original.descriptor().expiry, ..xqh.msg_desc },
            body,
        },
        None => {
            let queue = QName(Chars::cut(original.origin().source()));
            let (md, body) = original.clone().into_parts();
            DeadLetter { reason, queue, q_mgr: QMgrName::BLANK, md, body, file }
        }
    }
}

/// Header and payload. What an MQMDE says of group and segment goes into the descriptor.
pub(crate) fn split(message: ExitMessage) -> Option<(Mqxqh, Bytes)> {
    let coding = message.coding();
    let (_, data) = message.into_parts();
    let mut reader = Reader::new(&data, coding);
    let mut xqh = Mqxqh::decode(&mut reader).ok()?;
    // Names in another code page than the header's identifier are garbage. The dead letter then keeps the header.
    if !xqh.remote_q_name.trimmed().is_ascii() || !xqh.remote_q_mgr_name.trimmed().is_ascii() {
        return None;
    }
    let md = &mut xqh.msg_desc;
    if md.format.trimmed() != b"MQHMDE" {
        return Some((xqh, data.slice(Mqxqh::LENGTH..)));
    }
    reader.set_coding(Coding::of_header(md.encoding, md.ccsid, reader.rest()));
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
