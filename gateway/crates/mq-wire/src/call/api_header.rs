//! The API header, which starts every call and reply.

use crate::{ByteOrder, Coding, CompCode, DecodeError, Reader, Reason, Writer};

const TITLE: &str = "API";

/// The header that starts every call and reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ApiHeader {
    /// In a reply, the total length, counted as if the reply were a single TSH segment. In a request, the
    /// reply length that the client expects. Always big-endian, and not validated by receivers.
    pub reply_length: u32,
    /// The completion code; 0 in requests.
    pub comp_code: CompCode,
    /// The reason code; 0 in requests.
    pub reason: Reason,
    /// The object handle; 0 or -1 if there is none.
    pub object_handle: i32,
}

impl ApiHeader {
    /// The encoded length in bytes.
    pub const LENGTH: usize = 16;

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let coding = reader.coding();
        reader.set_coding(Coding { order: ByteOrder::Big, ..coding });
        let reply_length = reader.field(TITLE, "ReplyLength");
        reader.set_coding(coding);
        Ok(Self {
            reply_length: reply_length?,
            comp_code: reader.field(TITLE, "CompCode")?,
            reason: reader.field(TITLE, "Reason")?,
            object_handle: reader.field(TITLE, "ObjectHandle")?,
        })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.raw(&self.reply_length.to_be_bytes());
        writer.field(&self.comp_code);
        writer.field(&self.reason);
        writer.field(&self.object_handle);
    }

    /// Returns the `reply_length` for a reply with `body_length` bytes after this header. The segment header
    /// always counts as 28 bytes, whatever its actual form.
    pub fn reply_length_for(body_length: usize) -> u32 {
        u32::try_from(28 + Self::LENGTH + body_length).unwrap_or(u32::MAX)
    }
}
