//! Gives a transmission queue message the layout that exits expect: the MQXQH first, then any MQMDE, then the rest.

use bytes::{Bytes, BytesMut};
use mq_wire::{Coding, DataDescription, Encoding, FormatName, Mqmd, Mqmde, Mqxqh, PropertyHeaders, Writer};
use mqe_exits::{ExitMessage, Origin};

use crate::core::split_xqh;

/// Returns a message as it was read, unless its properties precede the MQXQH. A queue manager may return them there,
/// and a client puts them there if the application builds its own MQXQH.
pub(super) fn from_queue(origin: Origin, md: Mqmd, data: Bytes) -> ExitMessage {
    with_properties_moved(&origin, &md, &data).unwrap_or_else(|| ExitMessage::new(origin, md, data))
}

/// Builds a message from its MQXQH and payload. An MQMDE gets the group and segment fields, which an MQXQH lacks.
pub(crate) fn wrap(origin: Origin, mut header: Mqxqh, parts: &[&[u8]]) -> ExitMessage {
    let mut extension = BytesMut::new();
    let md = &mut header.msg_desc;
    if !md.msg_flags.is_empty() {
        Mqmde::from_md(md).encode(&mut Writer::new(&mut extension, Coding::NATIVE));
        md.format = FormatName::MD_EXTENSION;
        md.encoding = Encoding::NATIVE;
        md.ccsid = Coding::NATIVE.ccsid;
    }
    md.version = 1;
    let (descriptor, headers) = ExitMessage::wrap(origin.clone(), &header, &extension).into_parts();
    ExitMessage::new(origin, descriptor, [&[&headers[..]], parts].concat().concat())
}

fn with_properties_moved(origin: &Origin, md: &Mqmd, data: &Bytes) -> Option<ExitMessage> {
    if md.format != FormatName::RF_HEADER_2 {
        return None;
    }
    let mut properties = PropertyHeaders::parse(DataDescription::from_md(md), data);
    let inner = described(md.clone(), properties.data_description);
    let (mut header, payload) =
        split_xqh(ExitMessage::new(origin.clone(), inner, data.slice(properties.data_offset..)))?;
    properties.data_description = DataDescription::from_md(&header.msg_desc);
    let (description, encoded) = properties.encode();
    header.msg_desc = described(header.msg_desc, description);
    Some(rewrap(origin, md, header, &[&encoded, &payload]))
}

/// Like [`wrap`], but keeps the outer descriptor `md`, which has the remaining expiry.
pub(super) fn rewrap(origin: &Origin, md: &Mqmd, header: Mqxqh, parts: &[&[u8]]) -> ExitMessage {
    let mut message = wrap(origin.clone(), header, parts);
    *message.descriptor_mut() = described(md.clone(), DataDescription::from_md(message.descriptor()));
    message
}

fn described(md: Mqmd, DataDescription { format, encoding, ccsid }: DataDescription) -> Mqmd {
    Mqmd { format, encoding, ccsid, ..md }
}
