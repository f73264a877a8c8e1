//! The bodies of MQINQ and MQSET.

use bytes::Bytes;

use super::take_slice;
use crate::{Coding, DecodeError, DecodeErrorKind, Field, Reader, Selector, Writer};

const TITLE: &str = "MQINQ";

/// An MQINQ request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct InquireBody {
    /// The number of integers that the reply must contain, even if there are fewer integer selectors.
    pub int_attr_count: u32,
    /// The maximum length of the character data in the reply.
    pub char_attr_length: u32,
    /// The requested attributes.
    pub selectors: Vec<Selector>,
}

impl InquireBody {
    pub fn decode(body: &Bytes, coding: Coding) -> Result<Self, DecodeError> {
        Self::decode_next(&mut Reader::new(body, coding))
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.field(&(self.selectors.len() as u32));
        writer.field(&self.int_attr_count);
        writer.field(&self.char_attr_length);
        for selector in &self.selectors {
            writer.field(selector);
        }
    }

    fn decode_next(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count: u32 = reader.field(TITLE, "SelectorCount")?;
        let int_attr_count = reader.field(TITLE, "IntAttrCount")?;
        let char_attr_length = reader.field(TITLE, "CharAttrLength")?;
        let selectors = read_array(reader, "Selectors", count)?;
        Ok(Self { int_attr_count, char_attr_length, selectors })
    }
}

/// An MQINQ reply or MQSET request: the selectors, then all integer values, then all character values.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AttributesBody {
    /// The attributes that the values belong to.
    pub selectors: Vec<Selector>,
    /// The values of the integer attributes.
    pub int_attrs: Vec<i32>,
    /// The values of the character attributes, each at its fixed length, in the segment's character set.
    pub char_attrs: Bytes,
}

impl AttributesBody {
    pub fn decode(body: &Bytes, coding: Coding) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(body, coding);
        let InquireBody { int_attr_count, char_attr_length, selectors } = InquireBody::decode_next(reader)?;
        let int_attrs = read_array(reader, "IntAttrs", int_attr_count)?;
        let char_attrs = take_slice(reader, body, TITLE, "CharAttrs", char_attr_length as usize)?;
        Ok(Self { selectors, int_attrs, char_attrs })
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        writer.field(&(self.selectors.len() as u32));
        writer.field(&(self.int_attrs.len() as u32));
        writer.field(&(self.char_attrs.len() as u32));
        for selector in &self.selectors {
            writer.field(selector);
        }
        for value in &self.int_attrs {
            writer.field(value);
        }
        writer.raw(&self.char_attrs);
    }
}

/// Reads `count` four-byte values. Checks that the input is long enough before allocating.
fn read_array<T: Field>(
    reader: &mut Reader<'_>,
    field: &'static str,
    count: u32,
) -> Result<Vec<T>, DecodeError> {
    let left = reader.rest().len();
    let Some(length) = (count as usize).checked_mul(T::LENGTH).filter(|length| *length <= left) else {
        let kind = DecodeErrorKind::Range { found: count.into(), min: 0, max: (left / T::LENGTH) as i64 };
        return Err(reader.error(TITLE, field, kind));
    };
    let coding = reader.coding();
    let bytes = reader.take(TITLE, field, length)?;
    Ok(bytes.chunks_exact(T::LENGTH).map(|word| T::read(word, coding)).collect())
}
