//! SPI OPEN, which clients use to open queues at command level 700 and later.

use bytes::{Bytes, BytesMut};

use super::VerbHeaders;
use crate::call::take_slice;
use crate::{Chars, DecodeError, DecodeErrorKind, Mqod, OpenOptions, Reader, Writer};

sized_struct! {
    /// The SPI open options: 32 bytes, or 88 with message protection. The client rejects a reply whose LPOO
    /// differs in length from the request's.
    pub struct Lpoo, "LPOO", id b"LPOO", least 32, whole 88 {
        /// The version; 1 in the 32-byte form.
        version: u32 = 1,
        open_options: OpenOptions = OpenOptions::empty(),
        /// Flags that select the context to save: 1 identity, 2 origin, 4 user.
        lpi_options: u32 = 0,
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
        /// Offset of the policy from the start of SPOO.
        policy_offset: u32 = 0,
        /// The meaning of this field is not known.
        policy_length: u32 = 0,
    }
}

impl Lpoo {
    /// Returns the short form, which omits the message protection fields.
    pub fn short() -> Self {
        Self { length: Self::LEAST, ..Self::default() }
    }
}

/// An SPI OPEN request or reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpiOpen {
    /// Version of SPOU.
    pub in_out_version: u32,
    /// Version of SPOI or SPOO.
    pub version: u32,
    /// `true` for a reply, `false` for a request.
    pub reply: bool,
    /// The open options.
    pub lpoo: Lpoo,
    /// The object to open. The reply has the resolved names.
    pub od: Mqod,
    /// The remaining bytes: strings, or a message protection policy.
    pub tail: Bytes,
}

const LETTER: u8 = b'O';

impl SpiOpen {
    pub fn decode(reader: &mut Reader<'_>, body: &Bytes) -> Result<Self, DecodeError> {
        let VerbHeaders { in_out_version, version, reply, payload_length } =
            VerbHeaders::decode(reader, LETTER)?;
        let start = reader.position();
        // LPOO has no length field, so infer its length from the bytes after the short form.
        let mut after_short = reader.clone();
        let short = after_short.take(Lpoo::TITLE, "open_options", Lpoo::LEAST).is_err()
            || after_short.at_struc_id(Mqod::ID)
            || after_short.rest().len() < Lpoo::WHOLE - Lpoo::LEAST;
        let lpoo = Lpoo::decode(reader, if short { Lpoo::LEAST } else { Lpoo::WHOLE })?;
        let od = Mqod::decode(reader)?;
        let taken = reader.position() - start;
        let length = payload_length.checked_sub(taken).ok_or_else(|| {
            let kind = DecodeErrorKind::Range {
                found: payload_length as i64,
                min: taken as i64,
                max: (taken + reader.rest().len()) as i64,
            };
            reader.error("SPxI", "Length", kind)
        })?;
        let tail = take_slice(reader, body, "SPxI", "tail", length)?;
        Ok(Self { in_out_version, version, reply, lpoo, od, tail })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        let mut inner =
            BytesMut::with_capacity(Lpoo::WHOLE + Mqod::length(self.od.version) + self.tail.len());
        let inner_writer = &mut writer.with_buffer(&mut inner);
        self.lpoo.encode(inner_writer);
        self.od.encode(inner_writer);
        inner_writer.raw(&self.tail);
        let (in_out_version, version, reply) = (self.in_out_version, self.version, self.reply);
        VerbHeaders { in_out_version, version, reply, payload_length: inner.len() }.encode(writer, LETTER);
        writer.raw(&inner);
    }
}
