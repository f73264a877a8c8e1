//! The control structures of message channels: MSH, RESET, RESYNC and PING.

use bytes::Bytes;

use crate::{DecodeError, DecodeErrorKind, Luwid, Reader, Writer};

sized_struct! {
    /// The message segment header, which starts the body of a MESSAGE segment. In a message's first segment,
    /// it is followed by MQXQH, MQMD and the data.
    pub struct Msh, "MSH", id b"MSH ", least 20, whole 20 {
        /// Sequence number of the message on its channel.
        seq_number: u32 = 0,
        /// The number of message bytes in this segment.
        data_length: u32 = 0,
        /// The number of this segment within the message. The field is undocumented, and may instead be an
        /// offset.
        segment_number: u32 = 0,
        /// The length of the whole message, including MQXQH.
        msg_length: u32 = 0,
    }
}

/// The identity of a channel's last committed or in-doubt batch. Both ends store it and compare it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LastBatch {
    /// The batch's unit of work id.
    pub luwid: Luwid,
    /// The sequence number of the batch's last message; 0 before the first batch.
    pub sequence: u32,
}

/// A RESET segment, which sets the channel's sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reset {
    /// The sequence number of the next message.
    pub sequence: u32,
}

const RESET: &str = "RESET";
const RESYNC: &str = "RESYNC";
const PING: &str = "PING";

impl Reset {
    /// The encoded length in bytes.
    pub const LENGTH: usize = 8;

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        read_length(reader, RESET, &[Self::LENGTH])?;
        Ok(Self { sequence: reader.field(RESET, "SequenceNumber")? })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.field(&(Self::LENGTH as u32));
        writer.field(&self.sequence);
    }
}

/// A RESYNC segment, which identifies the in-doubt batch or the last batch.
///
/// Its body is undocumented. The variants are the three forms that are consistent with public sources, most
/// likely first. In all of them, the unit of work id is in the segment header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resync {
    /// A length and a sequence number, as in RESET.
    Numbered(u32),
    /// An empty body.
    Bare,
    /// A length, a unit of work id and a sequence number.
    Whole(Luwid, u32),
}

impl Resync {
    /// Decodes the rest of the body.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if reader.rest().is_empty() {
            return Ok(Self::Bare);
        }
        match read_length(reader, RESYNC, &[8, 16])? {
            8 => Ok(Self::Numbered(reader.field(RESYNC, "SequenceNumber")?)),
            _ => {
                let luwid = reader.field(RESYNC, "LUWID")?;
                Ok(Self::Whole(luwid, reader.field(RESYNC, "SequenceNumber")?))
            }
        }
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        match self {
            Self::Numbered(sequence) => {
                writer.field(&8_u32);
                writer.field(sequence);
            }
            Self::Bare => {}
            Self::Whole(luwid, sequence) => {
                writer.field(&16_u32);
                writer.field(luwid);
                writer.field(sequence);
            }
        }
    }
}

/// A PING segment, whose data the peer echoes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ping {
    /// The length prefix as received. It probably includes its own four bytes.
    pub length: u32,
    /// The data to echo.
    pub data: Bytes,
}

impl Ping {
    /// Creates a ping that carries `data`.
    pub fn new(data: Bytes) -> Self {
        Self { length: u32::try_from(data.len() + 4).unwrap_or(u32::MAX), data }
    }

    /// Decodes a ping, accepting a length prefix that either includes or excludes itself.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let left = reader.rest().len();
        let length = read_length(reader, PING, &[left, left.saturating_sub(4)])? as u32;
        let data = reader.take(PING, "Data", left - 4)?;
        Ok(Self { length, data: Bytes::copy_from_slice(data) })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.field(&self.length);
        writer.raw(&self.data);
    }
}

/// Reads a structure's length prefix, which must be one of `allowed`.
fn read_length(
    reader: &mut Reader<'_>,
    title: &'static str,
    allowed: &[usize],
) -> Result<usize, DecodeError> {
    let at_length = reader.clone();
    let found: u32 = reader.field(title, "Length")?;
    if allowed.contains(&(found as usize)) {
        return Ok(found as usize);
    }
    let (min, max) = (allowed.iter().min(), allowed.iter().max());
    let number =
        |length: Option<&usize>| length.map_or(0, |length| i64::try_from(*length).unwrap_or(i64::MAX));
    let kind = DecodeErrorKind::Range { found: found.into(), min: number(min), max: number(max) };
    Err(at_length.error(title, "Length", kind))
}
