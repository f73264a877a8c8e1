//! The body of MQOPEN, including the trailing open attributes (FOPA).

use bytes::Bytes;

use super::{records_length, take_slice};
use crate::{Chars, Coding, DecodeError, Mqod, OpenOptions, Reader, Writer};

const TITLE: &str = "MQOPEN";

/// An MQOPEN request or reply. Even a failed reply must carry the complete body.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OpenBody {
    /// The object to open. The reply has the resolved names.
    pub od: Mqod,
    /// Object and response records of a distribution list, and the descriptor's strings.
    pub records: Bytes,
    pub options: OpenOptions,
    /// Attributes that the reply fills in.
    pub fopa: Option<Fopa>,
    /// Any remaining bytes, such as an FCMI structure.
    pub tail: Bytes,
}

impl OpenBody {
    pub fn decode(body: &Bytes, coding: Coding) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(body, coding);
        let od = Mqod::decode(reader)?;
        let records = od_records(reader, body, &od)?;
        let options = reader.field(TITLE, "Options")?;
        // Treat one to three remaining bytes as a truncated FOPA, because no structure is that short.
        let fopa = match reader.rest().len() {
            0 => None,
            1..=3 => Some(Fopa::decode_next(reader)?),
            _ if reader.at_struc_id(Fopa::ID) => Some(Fopa::decode_next(reader)?),
            _ => None,
        };
        let length = reader.rest().len();
        let tail = take_slice(reader, body, TITLE, "tail", length)?;
        Ok(Self { od, records, options, fopa, tail })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        self.od.encode(writer);
        writer.raw(&self.records);
        writer.field(&self.options);
        if let Some(fopa) = &self.fopa {
            fopa.encode(writer);
        }
        writer.raw(&self.tail);
    }
}

/// Reads the object and response records that follow an object descriptor, and any strings directly after
/// them.
pub(super) fn od_records(reader: &mut Reader<'_>, body: &Bytes, od: &Mqod) -> Result<Bytes, DecodeError> {
    let records = records_length(reader, Mqod::TITLE, od.recs_present, 96, od.object_rec_offset)?;
    let responses = records_length(reader, Mqod::TITLE, od.recs_present, 8, od.response_rec_offset)?;
    let mut length = records.saturating_add(responses);
    for string in [od.object_string, od.selection_string] {
        if string.offset as usize == Mqod::length(od.version).saturating_add(length) {
            length += (string.length as usize).next_multiple_of(4);
        }
    }
    take_slice(reader, body, Mqod::TITLE, "ObjectRecords", length)
}

sized_struct! {
    /// The open attributes. The structure is 28 or 84 bytes long, as given by `struc_length`.
    pub struct Fopa, "FOPA", id b"FOPA", least 28, whole 84 {
        /// The version; 1 in the 28-byte form.
        version: u32 = 1,
        /// Length of the structure.
        struc_length: u32 = 84,
        /// The default persistence; -1 if unknown.
        def_persistence: i32 = -1,
        /// The default put response type; 1 is synchronous.
        def_put_response: i32 = -1,
        /// The default read-ahead setting; 2 is disabled.
        def_read_ahead: i32 = -1,
        /// The queue's property control setting.
        property_control: i32 = -1,
        /// The queue for messages that message protection rejects.
        protection_error_queue: Chars<48> = Chars::BLANK,
        /// The offset of the message protection policy, or possibly its length.
        policy_offset: u32 = 84,
        /// The length of the policy; 0 if there is none.
        policy_length: u32 = 0,
    }
}

impl Fopa {
    /// Returns the short form, which omits the message protection fields.
    pub fn short() -> Self {
        Self { length: Self::LEAST, struc_length: Self::LEAST as u32, ..Self::default() }
    }

    /// Decodes the structure, using the length in its own `struc_length` field.
    pub fn decode_next(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut ahead = reader.clone();
        ahead.struc_id(Self::TITLE, Self::ID)?;
        ahead.take(Self::TITLE, "version", 4)?;
        let length: u32 = ahead.field(Self::TITLE, "struc_length")?;
        Self::decode(reader, length as usize)
    }
}
