//! Prepares a message from a transmission queue for sending. Re-encodes its transmission header in the native
//! coding, sets its remaining expiry, converts its data if the channel requires that, and runs the message
//! exits.

use bytes::{Bytes, BytesMut};
use mq_channel::message::{NegotiatedChannelParams, Partner};
use mq_wire::{
    ByteOrder, Coding, ConvertOptions, DataDescription, DecodeError, EbcdicNewline, Encoding, Feedback,
    FormatName, Mqmd, Mqmde, Mqxqh, Reader, Reason, Writer, convert_message,
};
use mqe::DeviceMessage;
use mqe_exits::ExitMessage;
use mqe_exits::channel::{ChannelExitError, ChannelExits, ExitPoint, SuppressedMessage};
use mqsc::{Attribute, Keyword};
use qmgr::UndeliverableMessage;

use super::Channel;
use crate::core::{self, LockedBody};

/// A message that cannot be sent over the channel.
#[derive(Debug)]
pub(super) struct UnsendableMessage {
    pub(super) detail: String,
    /// The dead letter, or `None` if the message is unreadable.
    pub(super) dead_letter: Option<Box<UndeliverableMessage>>,
}

/// The reason the partner would reject a message.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error("a message exit corrupted the header: {0}")]
    CorruptHeader(#[from] DecodeError),
    #[error("a message exit corrupted the header: persistence can be changed only with NPMSPEED(NORMAL)")]
    PersistenceChanged,
    #[error("its length of {length} bytes exceeds the negotiated MAXMSGL of {length_max}")]
    TooLong { length: usize, length_max: usize },
}

impl Rejection {
    fn reason(&self) -> Reason {
        match self {
            Self::CorruptHeader(_) | Self::PersistenceChanged => Reason::XQH_ERROR,
            Self::TooLong { .. } => Reason::MSG_TOO_BIG_FOR_CHANNEL,
        }
    }
}

/// Returns the bytes to send for each message, or the reason it cannot be sent.
pub(super) async fn prepare_messages(
    channel: &Channel<'_>,
    locked: Vec<LockedBody>,
    terms: &NegotiatedChannelParams,
    exits: &ChannelExits,
) -> Result<Vec<Result<Bytes, UnsendableMessage>>, ChannelExitError> {
    let mut all = Vec::with_capacity(locked.len());
    for locked in locked {
        all.push(read(locked, terms, channel).await);
    }
    let mut for_exits = Vec::new();
    if exits.has(ExitPoint::Message) {
        let origin = channel.origin();
        for_exits.extend(
            all.iter()
                .flatten()
                .map(|(outer, bytes)| ExitMessage::new(origin.clone(), outer.clone(), bytes.clone())),
        );
    }
    let mut outcomes = exits.messages(for_exits).await?.into_iter();
    let mut finish = |(_, before): (Mqmd, Bytes)| {
        let bytes = match outcomes.next() {
            None => before.clone(),
            Some(Ok(passed)) => passed.into_parts().1,
            Some(Err(SuppressedMessage { reason, why: detail })) => {
                return Err(refused(&before, reason, detail));
            }
        };
        match check(&bytes, &before, terms) {
            Ok(()) => Ok(bytes),
            Err(detail) => Err(refused(&before, detail.reason(), detail.to_string())),
        }
    };
    Ok(all.into_iter().map(|read| read.and_then(&mut finish)).collect())
}

/// Returns a message without its transmission header.
pub(super) async fn read_as_put(
    locked: LockedBody,
    terms: &NegotiatedChannelParams,
    channel: &Channel<'_>,
) -> Result<DeviceMessage, UnsendableMessage> {
    let (_, bytes) = read(locked, terms, channel).await?;
    let header =
        decode_header(&bytes).map_err(|error| refused(&bytes, Reason::XQH_ERROR, error.to_string()))?;
    let data = bytes.slice(Mqxqh::LENGTH..);
    let now_ms = crate::clock::now().wall_ms;
    Ok(DeviceMessage::from_mq(header.remote_q_name, channel.server.q_mgr, &header.msg_desc, data, now_ms))
}

/// Checks that the partner will accept a message. A rejected message would block the channel forever.
fn check(bytes: &Bytes, before: &Bytes, terms: &NegotiatedChannelParams) -> Result<(), Rejection> {
    let (length, length_max) = (bytes.len() - Mqxqh::LENGTH, terms.max_msg_length as usize);
    if length <= length_max && bytes[..Mqxqh::LENGTH] == before[..Mqxqh::LENGTH] {
        return Ok(());
    }
    let (md, md_before) = (decode_header(bytes)?.msg_desc, decode_header(before)?.msg_desc);
    // With NPMSPEED(FAST), both ends use persistence to decide whether a message is part of the batch.
    if terms.fast && md.persistence != md_before.persistence {
        return Err(Rejection::PersistenceChanged);
    }
    let length =
        length.saturating_sub(if md.format == FormatName::MD_EXTENSION { Mqmde::length(2) } else { 0 });
    if length > length_max {
        return Err(Rejection::TooLong { length, length_max });
    }
    Ok(())
}

/// Reads a message and re-encodes its header in the native coding. Returns it with a matching descriptor.
async fn read(
    locked: LockedBody,
    terms: &NegotiatedChannelParams,
    channel: &Channel<'_>,
) -> Result<(Mqmd, Bytes), UnsendableMessage> {
    let expiry_ms = locked.expiry_ms;
    let unreadable = |detail: String| UnsendableMessage { detail, dead_letter: None };
    let record = core::read(locked.body).await.map_err(|error| unreadable(error.to_string()))?;
    let outer = Mqmd::decode(&mut Reader::new(&record.envelope, Coding::NATIVE))
        .map_err(|error| unreadable(format!("invalid message descriptor: {error}")))?;
    let coding = Coding::detect(outer.encoding, outer.ccsid, &record.body);
    let header = Mqxqh::decode(&mut Reader::new(&record.body, coding));
    let mut header = match header {
        Ok(header) if outer.format == FormatName::XMIT_Q_HEADER => header,
        _ => {
            // An application put the message without a transmission header.
            let reason = Reason(Feedback::XMIT_Q_MSG_ERROR.0);
            let (queue, q_mgr) =
                (channel.attributes.name(Attribute::XMITQ).unwrap_or_default().into(), channel.server.q_mgr);
            let dead_letter =
                Some(Box::new(UndeliverableMessage { reason, queue, q_mgr, md: outer, body: record.body }));
            return Err(UnsendableMessage {
                detail: "the transmission header is missing".to_owned(),
                dead_letter,
            });
        }
    };
    let mut data = record.body.slice(Mqxqh::LENGTH..);
    let mut changed = coding != Coding::NATIVE || coding != Coding::new(outer.encoding, outer.ccsid);
    // An application may have written the header itself. The two values must match, because the partner uses
    // the header's persistence for the batch, and this end uses the outer descriptor's.
    if header.msg_desc.persistence != outer.persistence {
        header.msg_desc.persistence = outer.persistence;
        changed = true;
    }
    if expiry_ms != 0 {
        header.msg_desc.expiry = crate::clock::remaining_expiry(expiry_ms);
        changed = true;
    }
    if channel.attributes.is(Attribute::CONVERT, Keyword::YES) && header.msg_desc.format != FormatName::NONE {
        let converted = convert_message(
            DataDescription::from_md(&header.msg_desc),
            &data,
            &conversion_target(&terms.partner),
        );
        if converted.warning != Reason::NONE {
            let detail = format!("data conversion for the partner failed: {}", converted.warning);
            return Err(UnsendableMessage {
                detail,
                dead_letter: Some(dead_letter_for(converted.warning, header, data)),
            });
        }
        converted.described.apply_to(&mut header.msg_desc);
        data = converted.data;
        changed = true;
    }
    if !changed {
        return Ok((outer, record.body));
    }
    let mut out = BytesMut::with_capacity(Mqxqh::LENGTH + data.len());
    header.encode(&mut Writer::new(&mut out, Coding::NATIVE));
    out.extend_from_slice(&data);
    Ok((Mqmd { encoding: Encoding::NATIVE, ccsid: Coding::NATIVE.ccsid, ..outer }, out.freeze()))
}

fn decode_header(bytes: &Bytes) -> Result<Mqxqh, DecodeError> {
    Mqxqh::decode(&mut Reader::new(bytes, Coding::NATIVE))
}

/// Builds the error for a refused message. The dead letter holds the message as it was before the exits,
/// because they run again when it is re-driven.
fn refused(before: &Bytes, reason: Reason, detail: String) -> UnsendableMessage {
    let dead_letter = decode_header(before)
        .ok()
        .map(|header| dead_letter_for(reason, header, before.slice(Mqxqh::LENGTH..)));
    UnsendableMessage { detail, dead_letter }
}

fn dead_letter_for(reason: Reason, header: Mqxqh, body: Bytes) -> Box<UndeliverableMessage> {
    let Mqxqh { remote_q_name: queue, remote_q_mgr_name: q_mgr, msg_desc: md, .. } = header;
    Box::new(UndeliverableMessage { reason, queue, q_mgr, md, body })
}

/// Returns the conversion target: the encoding and CCSID of the partner's queue manager.
fn conversion_target(partner: &Partner) -> ConvertOptions {
    ConvertOptions {
        encoding: if partner.order == ByteOrder::Little { Encoding::LITTLE } else { Encoding::BIG },
        ccsid: partner.ccsid,
        q_mgr_ccsid: partner.ccsid,
        buffer_length: usize::MAX,
        accept_truncated: false,
        newline: EbcdicNewline::default(),
    }
}
