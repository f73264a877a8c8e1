//! The request and reply bodies of MQGET.

use bytes::Bytes;

use super::take_slice;
use crate::{Coding, DecodeError, Mqgmo, Mqmd, Reader, Reason, Writer};

const TITLE: &str = "MQGET";

/// An MQGET request. The handle is in the API header.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GetBody {
    /// The descriptor with the ids to match and the requested encoding.
    pub md: Mqmd,
    /// The get-message options.
    pub gmo: Mqgmo,
    /// The maximum number of data bytes that the client accepts.
    pub buffer_length: u32,
}

impl GetBody {
    pub fn decode(body: &Bytes, coding: Coding) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(body, coding);
        Ok(Self {
            md: Mqmd::decode(reader)?,
            gmo: Mqgmo::decode(reader)?,
            buffer_length: reader.field(TITLE, "BufferLength")?,
        })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        self.md.encode(writer);
        self.gmo.encode(writer);
        writer.field(&self.buffer_length);
    }
}

/// An MQGET reply.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GetReplyBody {
    /// The descriptor of the message.
    pub md: Mqmd,
    /// The get-message options, with the resolved queue name and the group and segment status.
    pub gmo: Mqgmo,
    /// The length of the whole message, even if `data` is truncated.
    pub data_length: u32,
    /// The data that fits in the client's buffer.
    pub data: Bytes,
}

impl GetReplyBody {
    /// Decodes the reply. The data is a slice of `body`.
    ///
    /// The data may be shorter than the message only if `reason` reports truncation. It may then end in
    /// padding, so the client must truncate it to its buffer length.
    pub fn decode(reason: Reason, body: &Bytes, coding: Coding) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(body, coding);
        let md = Mqmd::decode(reader)?;
        let gmo = Mqgmo::decode(reader)?;
        let data_length: u32 = reader.field(TITLE, "DataLength")?;
        let mut available = data_length as usize;
        if matches!(reason, Reason::TRUNCATED_MSG_ACCEPTED | Reason::TRUNCATED_MSG_FAILED) {
            available = available.min(reader.rest().len());
        }
        let data = take_slice(reader, body, TITLE, "data", available)?;
        Ok(Self { md, gmo, data_length, data })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        self.encode_before_data(writer);
        writer.raw(&self.data);
    }

    /// Appends everything except the message data, for callers that send the data without copying it.
    pub fn encode_before_data(&self, writer: &mut Writer<'_>) {
        self.md.encode(writer);
        self.gmo.encode(writer);
        writer.field(&self.data_length);
    }
}
