//! SPI, the lower-level calls that clients use to implement the MQI. The verbs QUERY, OPEN and RESERVE are
//! decoded here. Other verbs are kept as bytes, from which [`SpiPut`] and [`SpiNotify`] can be decoded.

mod notify;
mod open;
mod put;
mod query;
mod reserve;

use bytes::Bytes;

use super::take_slice;
use crate::{Coding, DecodeError, DecodeErrorKind, Reader, Writer};

pub use notify::SpiNotify;
pub use open::{Lpoo, SpiOpen};
pub use put::SpiPut;
pub use query::{SpiCapability, SpiQuery};
pub use reserve::SpiReserve;

const TITLE: &str = "SPI";

constants! {
    /// An SPI verb, which identifies the operation.
    pub struct SpiVerb(u32), "" {
        QUERY = 1, "list the supported verbs";
        PUT = 2, "put with SPI-specific options";
        GET = 3, "get in batches";
        ACTIVATE = 4, "release a deferred message";
        SYNCPOINT = 5, "purpose unknown";
        RESERVE = 6, "reserve message identifiers";
        SUBSCRIBE = 7, "subscribe";
        NOTIFY = 11, "cancel a waiting get";
        OPEN = 12, "open a queue";
    }
}

/// The header of every SPI call, which follows the API header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SpiHeader {
    pub verb: SpiVerb,
    /// The header version, which is 1.
    pub version: u32,
    /// The maximum reply size, not counting this header and the SPxU structure.
    pub max_reply_size: u32,
}

/// An SPI request or reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpiBody {
    /// The header that is common to all verbs.
    pub header: SpiHeader,
    /// The verb-specific payload.
    pub call: SpiCall,
}

/// The verb-specific payload of an SPI request or reply.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SpiCall {
    /// The QUERY verb.
    Query(SpiQuery),
    /// The OPEN verb.
    Open(Box<SpiOpen>),
    /// The RESERVE verb.
    Reserve(SpiReserve),
    /// The raw payload of any other verb.
    Opaque(Bytes),
}

impl SpiBody {
    pub fn decode(body: &Bytes, coding: Coding) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(body, coding);
        let header = SpiHeader {
            verb: reader.field(TITLE, "Verb")?,
            version: reader.field(TITLE, "Version")?,
            max_reply_size: reader.field(TITLE, "MaxReplySize")?,
        };
        let call = match header.verb {
            SpiVerb::QUERY => SpiCall::Query(SpiQuery::decode(reader)?),
            SpiVerb::OPEN => SpiCall::Open(Box::new(SpiOpen::decode(reader, body)?)),
            SpiVerb::RESERVE => SpiCall::Reserve(SpiReserve::decode(reader)?),
            _ => {
                let length = reader.rest().len();
                SpiCall::Opaque(take_slice(reader, body, TITLE, "call", length)?)
            }
        };
        Ok(Self { header, call })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.field(&self.header.verb);
        writer.field(&self.header.version);
        writer.field(&self.header.max_reply_size);
        match &self.call {
            SpiCall::Query(query) => query.encode(writer),
            SpiCall::Open(open) => open.encode(writer),
            SpiCall::Reserve(reserve) => reserve.encode(writer),
            SpiCall::Opaque(bytes) => writer.raw(bytes),
        }
    }
}

/// The length of SPxU, and of the common prefix of SPxI and SPxO: identifier, version and length.
const PREFIX_LENGTH: usize = 12;

/// The headers of a verb's two structures: SPxU, which carries only a version, followed by SPxI (request) or
/// SPxO (reply).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct VerbHeaders {
    in_out_version: u32,
    version: u32,
    /// Whether the second structure is SPxO.
    reply: bool,
    /// The length of the second structure after its 12-byte prefix.
    payload_length: usize,
}

impl VerbHeaders {
    /// Decodes both headers. `letter` is the verb's `x` in the identifiers SPxU, SPxI and SPxO.
    fn decode(reader: &mut Reader<'_>, letter: u8) -> Result<Self, DecodeError> {
        reader.struc_id("SPxU", [b'S', b'P', letter, b'U'])?;
        let in_out_version = reader.field("SPxU", "Version")?;
        read_payload_length(reader, "SPxU")?;
        let reply = reader.at_struc_id([b'S', b'P', letter, b'O']);
        let structure = if reply { "SPxO" } else { "SPxI" };
        reader.struc_id(structure, [b'S', b'P', letter, if reply { b'O' } else { b'I' }])?;
        let version = reader.field(structure, "Version")?;
        let payload_length = read_payload_length(reader, structure)?;
        Ok(Self { in_out_version, version, reply, payload_length })
    }

    fn encode(self, writer: &mut Writer<'_>, letter: u8) {
        writer.struc_id([b'S', b'P', letter, b'U']);
        writer.field(&self.in_out_version);
        writer.field(&(PREFIX_LENGTH as u32));
        writer.struc_id([b'S', b'P', letter, if self.reply { b'O' } else { b'I' }]);
        writer.field(&self.version);
        writer.field(&((PREFIX_LENGTH + self.payload_length) as u32));
    }
}

/// Reads a structure's Length field and returns the number of bytes after the common prefix.
fn read_payload_length(reader: &mut Reader<'_>, structure: &'static str) -> Result<usize, DecodeError> {
    let at_length = reader.clone();
    let length: u32 = reader.field(structure, "Length")?;
    (length as usize).checked_sub(PREFIX_LENGTH).ok_or_else(|| {
        let kind = DecodeErrorKind::Range { found: length.into(), min: 12, max: u32::MAX.into() };
        at_length.error(structure, "Length", kind)
    })
}
