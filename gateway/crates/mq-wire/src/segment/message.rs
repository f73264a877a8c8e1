//! What message channels send beside headers and data of a message: MSH, RESET, RESYNC and PING.

use bytes::Bytes;

use crate::{DecodeError, DecodeErrorKind, Luwid, Reader, Writer};

sized_struct! {
    /// The message segment header, first in the body of a MESSAGE. In the first segment of a message follow MQXQH, MQMD and data.
    pub struct Msh, "MSH", id b"MSH ", least 20, whole 20 {
        /// Sequence number of the message on its channel.
        seq_number: u32 = 0,
        /// Bytes of the message in this segment.
        data_length: u32 = 0,
        /// Which segment of the message this is. Not explained anywhere: it may be an offset as well.
        segment_number: u32 = 0,
        /// Bytes of the whole message, MQXQH included.
        msg_length: u32 = 0,
    }
}

/// The last batch of a channel that was committed, or one that is in doubt: what both ends keep, and compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LastBatch {
    /// Its unit of work.
    pub luwid: Luwid,
    /// The number of its last message; 0 before the first.
    pub sequence: u32,
}

/// RESET: the sequence number that the next message has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reset {
    /// The number.
    pub sequence: u32,
}

const RESET: &str = "RESET";
const RESYNC: &str = "RESYNC";
const PING: &str = "PING";

impl Reset {
    /// Bytes on the wire.
    pub const LENGTH: usize = 8;

    /// Reads it.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        own_length(reader, RESET, &[Self::LENGTH])?;
        Ok(Self { sequence: reader.field(RESET, "SequenceNumber")? })
    }

    /// Appends it.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.field(&(Self::LENGTH as u32));
        writer.field(&self.sequence);
    }
}

/// RESYNC: which batch is in doubt, or which one was the last. Nobody has published its body; these are the three forms that
/// public sources allow, the most likely first. The unit of work is in the segment's header in all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resync {
    /// Length and sequence number, like RESET.
    Numbered(u32),
    /// Nothing.
    Bare,
    /// Length, unit of work and sequence number.
    Whole(Luwid, u32),
}

impl Resync {
    /// Reads what is left of the body.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if reader.rest().is_empty() {
            return Ok(Self::Bare);
        }
        match own_length(reader, RESYNC, &[8, 16])? {
            8 => Ok(Self::Numbered(reader.field(RESYNC, "SequenceNumber")?)),
            _ => {
                let luwid = reader.field(RESYNC, "LUWID")?;
                Ok(Self::Whole(luwid, reader.field(RESYNC, "SequenceNumber")?))
            }
        }
    }

    /// Appends it.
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

/// PING: data that comes back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ping {
    /// The length as it stands in front, which probably counts itself.
    pub length: u32,
    /// The data.
    pub data: Bytes,
}

impl Ping {
    /// A ping with this data.
    pub fn new(data: Bytes) -> Self {
        Self { length: u32::try_from(data.len() + 4).unwrap_or(u32::MAX), data }
    }

    /// Reads it, whether the length counts itself or not.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let left = reader.rest().len();
        let length = own_length(reader, PING, &[left, left.saturating_sub(4)])? as u32;
        let data = reader.take(PING, "Data", left - 4)?;
        Ok(Self { length, data: Bytes::copy_from_slice(data) })
    }

    /// Appends it.
    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.field(&self.length);
        writer.raw(&self.data);
    }
}

/// The length that a structure says of itself: one of these.
fn own_length(reader: &mut Reader<'_>, title: &'static str, allowed: &[usize]) -> Result<usize, DecodeError> {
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
