//! The body of MQCLOSE. The reply needs no body.

use bytes::Bytes;

use crate::{CloseOptions, Coding, DecodeError, Reader, Writer};

/// An MQCLOSE request. The handle is in the API header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CloseBody {
    /// The close options, which decide whether a dynamic queue is deleted.
    pub options: CloseOptions,
}

impl CloseBody {
    pub fn decode(body: &Bytes, coding: Coding) -> Result<Self, DecodeError> {
        Ok(Self { options: Reader::new(body, coding).field("MQCLOSE", "Options")? })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.field(&self.options);
    }
}
