//! SPI NOTIFY, which a client sends to cancel a waiting MQGET on one of its connections.

use super::VerbHeaders;
use crate::{DecodeError, Reader, Writer};

/// The request, decoded from [`SpiCall::Opaque`](super::SpiCall::Opaque).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpiNotify {
    /// The target connection's id, from its MQCONN reply. That connection may be on another socket.
    pub connection_id: [u8; 24],
}

const LETTER: u8 = b'N';

impl SpiNotify {
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        VerbHeaders::decode(reader, LETTER)?;
        reader.take("SPNI", "Options", 4)?;
        reader.take("SPNI", "Reason", 4)?;
        Ok(Self { connection_id: reader.field("SPNI", "ConnectionId")? })
    }

    /// Appends the reply.
    pub fn encode_reply(writer: &mut Writer<'_>) {
        VerbHeaders { in_out_version: 1, version: 1, reply: true, payload_length: 0 }.encode(writer, LETTER);
    }
}
