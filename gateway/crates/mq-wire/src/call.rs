//! MQI calls: the API header and the call bodies that follow it. A body is decoded after the call's segments
//! have been reassembled. Trailing bytes are padding and are ignored.
//!
//! Message data is a slice of the received body, not a copy. The channel decides which calls are allowed on a
//! handle or channel, and the queue manager executes them.

mod api_header;
mod attributes;
mod close;
mod connect;
mod get;
mod open;
mod put;
mod spi;
mod stat;

use bytes::Bytes;

use crate::{Coding, CompCode, DecodeError, DecodeErrorKind, Reader, SegmentType, Writer};

pub use api_header::ApiHeader;
pub use attributes::{AttributesBody, InquireBody};
pub use close::CloseBody;
pub use connect::{ConnectBody, ConnectOptionsPart, Fcno};
pub use get::{GetBody, GetReplyBody};
pub use open::{Fopa, OpenBody};
pub use put::{Put1Body, Put1ReplyBody, PutBody, PutReplyBody};
pub use spi::{
    Lpoo, SpiBody, SpiCall, SpiCapability, SpiHeader, SpiNotify, SpiOpen, SpiPut, SpiQuery, SpiReserve,
    SpiVerb,
};
pub use stat::{Mqsts, StatBody};

/// The payload that follows the API header of a call or reply.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Call {
    /// No payload. Used for MQDISC, MQCMIT, MQBACK and their replies, and for a failed reply, MQCLOSE reply
    /// or MQSET reply that has no body.
    Empty,
    /// An MQCONN request or reply.
    Connect(Box<ConnectBody>),
    /// An MQOPEN request or reply.
    Open(Box<OpenBody>),
    /// An MQCLOSE request, or a reply that echoes it.
    Close(CloseBody),
    /// An MQPUT request.
    Put(Box<PutBody>),
    /// The reply to MQPUT.
    PutReply(Box<PutReplyBody>),
    /// An MQPUT1 request.
    Put1(Box<Put1Body>),
    /// The reply to MQPUT1.
    Put1Reply(Box<Put1ReplyBody>),
    /// An MQGET request.
    Get(Box<GetBody>),
    /// The reply to MQGET.
    GetReply(Box<GetReplyBody>),
    /// An MQINQ request.
    Inquire(InquireBody),
    /// An MQINQ reply or an MQSET request.
    Attributes(AttributesBody),
    /// An SPI request or reply.
    Spi(Box<SpiBody>),
    /// An MQSTAT request or reply.
    Stat(Box<StatBody>),
    /// The raw payload of a call that this crate does not decode.
    Opaque(Bytes),
}

impl Call {
    /// Decodes the payload of a call or reply of the given segment type. `body` starts after the API header.
    pub fn decode(
        segment_type: SegmentType,
        api: &ApiHeader,
        body: &Bytes,
        coding: Coding,
    ) -> Result<Self, DecodeError> {
        if !segment_type.is_reply() || api.comp_code != CompCode::FAILED {
            return Self::decode_strict(segment_type, api, body, coding);
        }
        // It is unknown how far queue managers truncate the body of a failed reply, so accept any body. Only
        // the reason and completion code matter here, and they are in the API header.
        if body.is_empty() {
            return Ok(Self::Empty);
        }
        Ok(Self::decode_strict(segment_type, api, body, coding)
            .unwrap_or_else(|_| Self::Opaque(body.clone())))
    }

    fn decode_strict(
        segment_type: SegmentType,
        api: &ApiHeader,
        body: &Bytes,
        coding: Coding,
    ) -> Result<Self, DecodeError> {
        Ok(match segment_type {
            SegmentType::MQDISC
            | SegmentType::MQDISC_REPLY
            | SegmentType::MQCMIT
            | SegmentType::MQCMIT_REPLY
            | SegmentType::MQBACK
            | SegmentType::MQBACK_REPLY => Self::Empty,
            // The MQCLOSE and MQSET replies carry no data, although some queue managers echo the request's
            // body.
            SegmentType::MQCLOSE_REPLY | SegmentType::MQSET_REPLY if body.is_empty() => Self::Empty,
            SegmentType::MQCONN | SegmentType::MQCONN_REPLY => {
                Self::Connect(Box::new(ConnectBody::decode(body, coding)?))
            }
            SegmentType::MQOPEN | SegmentType::MQOPEN_REPLY => {
                Self::Open(Box::new(OpenBody::decode(body, coding)?))
            }
            SegmentType::MQCLOSE | SegmentType::MQCLOSE_REPLY => {
                Self::Close(CloseBody::decode(body, coding)?)
            }
            SegmentType::MQPUT => Self::Put(Box::new(PutBody::decode(body, coding)?)),
            SegmentType::MQPUT_REPLY => Self::PutReply(Box::new(PutReplyBody::decode(body, coding)?)),
            SegmentType::MQPUT1 => Self::Put1(Box::new(Put1Body::decode(body, coding)?)),
            SegmentType::MQPUT1_REPLY => Self::Put1Reply(Box::new(Put1ReplyBody::decode(body, coding)?)),
            SegmentType::MQGET => Self::Get(Box::new(GetBody::decode(body, coding)?)),
            SegmentType::MQGET_REPLY => {
                Self::GetReply(Box::new(GetReplyBody::decode(api.reason, body, coding)?))
            }
            SegmentType::MQINQ => Self::Inquire(InquireBody::decode(body, coding)?),
            SegmentType::MQINQ_REPLY | SegmentType::MQSET | SegmentType::MQSET_REPLY => {
                Self::Attributes(AttributesBody::decode(body, coding)?)
            }
            SegmentType::SPI | SegmentType::SPI_REPLY => Self::Spi(Box::new(SpiBody::decode(body, coding)?)),
            SegmentType::MQSTAT | SegmentType::MQSTAT_REPLY => {
                Self::Stat(Box::new(StatBody::decode(body, coding)?))
            }
            _ => Self::Opaque(body.clone()),
        })
    }

    /// Appends the payload, without the API header.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        match self {
            Self::Empty => {}
            Self::Connect(body) => body.encode(writer),
            Self::Open(body) => body.encode(writer),
            Self::Close(body) => body.encode(writer),
            Self::Put(body) => body.encode(writer),
            Self::PutReply(body) => body.encode(writer),
            Self::Put1(body) => body.encode(writer),
            Self::Put1Reply(body) => body.encode(writer),
            Self::Get(body) => body.encode(writer),
            Self::GetReply(body) => body.encode(writer),
            Self::Inquire(body) => body.encode(writer),
            Self::Attributes(body) => body.encode(writer),
            Self::Spi(body) => body.encode(writer),
            Self::Stat(body) => body.encode(writer),
            Self::Opaque(bytes) => writer.raw(bytes),
        }
    }
}

/// Consumes the next `length` bytes and returns them as a slice of `body`, without copying.
fn take_slice(
    reader: &mut Reader<'_>,
    body: &Bytes,
    structure: &'static str,
    field: &'static str,
    length: usize,
) -> Result<Bytes, DecodeError> {
    let start = reader.position();
    reader.take(structure, field, length)?;
    Ok(body.slice(start..start + length))
}

/// Returns the length in bytes of `count` distribution list records, or 0 if `offset` is 0, which means that
/// there are none.
fn records_length(
    reader: &Reader<'_>,
    structure: &'static str,
    count: i32,
    record_length: usize,
    offset: u32,
) -> Result<usize, DecodeError> {
    if count == 0 || offset == 0 {
        return Ok(0);
    }
    usize::try_from(count).ok().and_then(|count| count.checked_mul(record_length)).ok_or_else(|| {
        let kind = DecodeErrorKind::Range { found: count.into(), min: 0, max: i32::MAX.into() };
        reader.error(structure, "RecsPresent", kind)
    })
}
