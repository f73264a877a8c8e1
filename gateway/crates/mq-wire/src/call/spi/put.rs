//! SPI PUT, which JMS uses for a message with a delivery delay.

use bytes::Bytes;

use super::PREFIX_LENGTH;
use crate::call::take_slice;
use crate::{Coding, DecodeError, Mqmd, Mqpmo, Reader, Writer};

/// The request, decoded from [`SpiCall::Opaque`](super::SpiCall::Opaque).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpiPut {
    /// The descriptor as the application set it.
    pub md: Mqmd,
    /// The put-message options.
    pub pmo: Mqpmo,
    /// The SPI's own options. JMS sets none.
    pub options: u32,
    /// Milliseconds before the message may be delivered.
    pub delay_ms: u32,
    /// The message data.
    pub data: Bytes,
}

impl SpiPut {
    /// Decodes the request. The data is a slice of `body`.
    pub fn decode(body: &Bytes, coding: Coding) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(body, coding);
        reader.struc_id("SPPU", *b"SPPU")?;
        reader.take("SPPU", "Length", 8)?;
        let (md, pmo) = (Mqmd::decode(reader)?, Mqpmo::decode(reader)?);
        reader.struc_id("SPPI", *b"SPPI")?;
        let version: u32 = reader.field("SPPI", "Version")?;
        reader.take("SPPI", "Length", 4)?;
        let options = reader.field("SPPI", "Options")?;
        let data_length: u32 = reader.field("SPPI", "DataSize")?;
        if version >= 2 {
            reader.take("SPPI", "Reserved", 8)?;
        }
        let delay_ms = if version >= 3 { reader.field("SPPI", "Delay")? } else { 0 };
        let data = take_slice(reader, body, "SPPI", "data", data_length as usize)?;
        Ok(Self { md, pmo, options, delay_ms, data })
    }

    /// Appends the reply.
    pub fn encode_reply(md: &Mqmd, pmo: &Mqpmo, writer: &mut Writer<'_>) {
        writer.struc_id(*b"SPPU");
        writer.field(&1_u32);
        writer.field(&((PREFIX_LENGTH + Mqmd::length(md.version) + Mqpmo::length(pmo.version)) as u32));
        md.encode(writer);
        pmo.encode(writer);
        writer.struc_id(*b"SPPO");
        writer.field(&1_u32);
        writer.field(&(PREFIX_LENGTH as u32));
    }
}
