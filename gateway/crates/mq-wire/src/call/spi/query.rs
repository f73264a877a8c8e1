//! SPI QUERY, which lists the verbs that the queue manager supports.

use super::VerbHeaders;
use crate::{DecodeError, DecodeErrorKind, Reader, SpiVerb, Writer};

/// An SPI QUERY request or reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpiQuery {
    /// Version of SPQU.
    pub in_out_version: u32,
    /// Version of SPQI or SPQO.
    pub version: u32,
    /// The capabilities, with verb `n` at index `n - 1`; `None` in a request.
    pub capabilities: Option<Vec<SpiCapability>>,
}

/// The queue manager's support for one verb. All fields are zero if the verb is unsupported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SpiCapability {
    pub verb: SpiVerb,
    /// The highest supported version of SPxU.
    pub in_out_version_max: u32,
    /// The highest supported version of SPxI.
    pub in_version_max: u32,
    /// The highest supported version of SPxO.
    pub out_version_max: u32,
    /// 1 if the verb is supported.
    pub flags: u32,
}

const LETTER: u8 = b'Q';
const ENTRY_LENGTH: usize = 20;

impl SpiQuery {
    /// The standard QUERY request.
    pub const REQUEST: Self = Self { in_out_version: 1, version: 1, capabilities: None };

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let headers = VerbHeaders::decode(reader, LETTER)?;
        let mut query =
            Self { in_out_version: headers.in_out_version, version: headers.version, capabilities: None };
        if headers.reply {
            let at_count = reader.clone();
            let count: u32 = reader.field("SPQO", "Count")?;
            if headers.payload_length as u64 != 4 + ENTRY_LENGTH as u64 * u64::from(count) {
                let max = headers.payload_length.saturating_sub(4) / ENTRY_LENGTH;
                let kind = DecodeErrorKind::Range { found: count.into(), min: 0, max: max as i64 };
                return Err(at_count.error("SPQO", "Count", kind));
            }
            // Each entry consumes input, so the input length bounds the allocation.
            let entries = (0..count).map(|_| SpiCapability::decode(reader));
            query.capabilities = Some(entries.collect::<Result<_, _>>()?);
        }
        Ok(query)
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        let entries = self.capabilities.as_deref();
        let payload_length = entries.map_or(0, |entries| 4 + ENTRY_LENGTH * entries.len());
        let (in_out_version, version, reply) = (self.in_out_version, self.version, entries.is_some());
        VerbHeaders { in_out_version, version, reply, payload_length }.encode(writer, LETTER);
        if let Some(entries) = entries {
            writer.field(&(entries.len() as u32));
            for entry in entries {
                entry.encode(writer);
            }
        }
    }
}

impl SpiCapability {
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            verb: reader.field("SPQO", "Verb")?,
            in_out_version_max: reader.field("SPQO", "MaxInOutVersion")?,
            in_version_max: reader.field("SPQO", "MaxInVersion")?,
            out_version_max: reader.field("SPQO", "MaxOutVersion")?,
            flags: reader.field("SPQO", "Flags")?,
        })
    }

    fn encode(&self, writer: &mut Writer<'_>) {
        writer.field(&self.verb);
        writer.field(&self.in_out_version_max);
        writer.field(&self.in_version_max);
        writer.field(&self.out_version_max);
        writer.field(&self.flags);
    }
}
