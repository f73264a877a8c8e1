//! SPI RESERVE, which lets a client reserve message identifiers in advance.

use super::VerbHeaders;
use crate::{DecodeError, MsgId, Reader, Writer};

/// An SPI RESERVE request or reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpiReserve {
    /// The client's request.
    Request {
        /// The length of an identifier, which is 24.
        id_length: u32,
        /// The number of identifiers requested.
        wanted: u32,
    },
    /// The queue manager's reply.
    Reply {
        /// The number of identifiers granted.
        granted: u32,
        /// The position within the identifier, counted from 1, of the counter that the client increments.
        counter_offset: u32,
        /// The first identifier of the range. Granted identifiers must never be reused.
        base: MsgId,
    },
}

const LETTER: u8 = b'R';

impl SpiReserve {
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if VerbHeaders::decode(reader, LETTER)?.reply {
            return Ok(Self::Reply {
                granted: reader.field("SPRO", "Granted")?,
                counter_offset: reader.field("SPRO", "CounterOffset")?,
                base: reader.field("SPRO", "BaseId")?,
            });
        }
        Ok(Self::Request {
            id_length: reader.field("SPRI", "IdLength")?,
            wanted: reader.field("SPRI", "Wanted")?,
        })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        let (reply, payload_length) = match self {
            Self::Request { .. } => (false, 8),
            Self::Reply { .. } => (true, 32),
        };
        VerbHeaders { in_out_version: 1, version: 1, reply, payload_length }.encode(writer, LETTER);
        match self {
            Self::Request { id_length, wanted } => {
                writer.field(id_length);
                writer.field(wanted);
            }
            Self::Reply { granted, counter_offset, base } => {
                writer.field(granted);
                writer.field(counter_offset);
                writer.field(base);
            }
        }
    }
}
