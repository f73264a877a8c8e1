//! SPI NOTIFY, with which a client ends the waiting get of one of its connections.

use super::Parts;
use crate::{DecodeError, Reader, Writer};

/// The request, decoded from [`SpiCall::Opaque`](super::SpiCall::Opaque).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpiNotify {
    /// The connection, as its MQCONN reply named it. It may be on another socket.
    pub connection_id: [u8; 24],
}

const LETTER: u8 = b'N';

impl SpiNotify {
    /// Reads it.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Parts::decode(reader, LETTER)?;
        reader.take("SPNI", "Options", 4)?;
        reader.take("SPNI", "Reason", 4)?;
        Ok(Self { connection_id: reader.field("SPNI", "ConnectionId")? })
    }

    /// Appends the reply.
    pub fn encode_reply(writer: &mut Writer<'_>) {
        Parts { in_out_version: 1, version: 1, reply: true, more: 0 }.encode(writer, LETTER);
    }
}
