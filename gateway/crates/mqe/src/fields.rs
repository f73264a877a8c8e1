//! MQeFields: an unordered set of named, typed values, and its canonical encoding.
//!
//! The encoding is a u16 field count, followed by the fields in ascending name order. Each field is a u8 name
//! length, the name, a u8 type and the value. Fixed-size values are written directly, and others have a u32
//! length prefix. An array is a u32 count, a u8 element type and the elements. All integers are big-endian.
//! Equal objects have equal encodings, and non-canonical input is rejected.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use crate::wire::{Cursor, DecodeError, DecodeErrorKind};

/// The maximum number of values in one object, counting fields and array elements at all levels.
pub const VALUES_MAX: usize = 8_192;
/// The maximum nesting depth of objects.
pub const DEPTH_MAX: usize = 8;

/// The value of a field. The hexadecimal numbers are the type codes of MQ Everyplace's C interface.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// 0xC0: bytes without a type.
    Bytes(Bytes),
    /// 0xC1: ASCII text.
    Ascii(String),
    /// 0xC2: text, encoded as big-endian UTF-16.
    Unicode(String),
    /// 0xC3: a boolean.
    Boolean(bool),
    /// 0xC4: an unsigned byte.
    Byte(u8),
    /// 0xC5: a 16-bit integer.
    Short(i16),
    /// 0xC6: a 32-bit integer.
    Int(i32),
    /// 0xC7: a 64-bit integer. The MQ Everyplace manual wrongly gives its size as 4 bytes.
    Long(i64),
    /// 0xC8: a 32-bit float.
    Float(f32),
    /// 0xC9: a 64-bit float.
    Double(f64),
    /// 0xCA: values of one type other than array. An empty array represents null, and its element type is
    /// bytes.
    Array(Vec<Value>),
    /// 0xCB: a nested object.
    Fields(Fields),
}

const BYTES: u8 = 0xC0;
const ASCII: u8 = 0xC1;

impl Value {
    fn code(&self) -> u8 {
        match self {
            Self::Bytes(_) => BYTES,
            Self::Ascii(_) => ASCII,
            Self::Unicode(_) => 0xC2,
            Self::Boolean(_) => 0xC3,
            Self::Byte(_) => 0xC4,
            Self::Short(_) => 0xC5,
            Self::Int(_) => 0xC6,
            Self::Long(_) => 0xC7,
            Self::Float(_) => 0xC8,
            Self::Double(_) => 0xC9,
            Self::Array(_) => 0xCA,
            Self::Fields(_) => 0xCB,
        }
    }

    /// Returns any integer that fits, because senders differ in which integer type they use.
    pub(crate) fn int(&self) -> Option<i32> {
        match self {
            Self::Int(value) => Some(*value),
            Self::Byte(value) => Some(i32::from(*value)),
            Self::Short(value) => Some(i32::from(*value)),
            Self::Long(value) => i32::try_from(*value).ok(),
            _ => None,
        }
    }
}

/// A decoded value that borrows its bytes or ASCII text from the input.
pub(crate) enum ValueRef<'a> {
    Bytes(&'a [u8]),
    Ascii(&'a str),
    Other(Value),
}

impl ValueRef<'_> {
    fn into_owned(self) -> Value {
        match self {
            Self::Bytes(bytes) => Value::Bytes(Bytes::copy_from_slice(bytes)),
            Self::Ascii(text) => Value::Ascii(text.to_owned()),
            Self::Other(value) => value,
        }
    }
}

/// The reason why a field cannot be set.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FieldError {
    /// The name is not a valid field name.
    #[error(
        "{name:?} is not a field name: 1 to 255 visible ASCII characters without {{ }} [ ] # ( ) : ; , ' \" ="
    )]
    Name {
        /// The invalid name.
        name: String,
    },
    /// An ASCII value contains other characters.
    #[error("the value of {name} is not ASCII text")]
    NotAscii {
        /// The name of the field.
        name: String,
    },
    /// The elements of an array differ in type, or are arrays themselves.
    #[error("the elements of {name} do not all have the same simple type")]
    Mixed {
        /// The name of the field.
        name: String,
    },
    /// The object has too many values, or is nested too deeply.
    #[error("{name} makes the object larger than {VALUES_MAX} values or deeper than {DEPTH_MAX} objects")]
    TooLarge {
        /// The name of the field.
        name: String,
    },
}

/// A set of named values.
#[derive(Clone, Default)]
pub struct Fields {
    values: BTreeMap<Cow<'static, str>, Value>,
    /// The annotation of the message that has these properties. It is here because `DeviceMessage` can get no further field
    /// without breaking its users. It is not one of the values, so it is neither encoded nor compared with them.
    pub(crate) annotation: Option<Box<Bytes>>,
}

impl PartialEq for Fields {
    fn eq(&self, other: &Self) -> bool {
        self.values == other.values
    }
}

impl std::fmt::Debug for Fields {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Fields").field(&self.values).finish()
    }
}

impl Fields {
    /// Creates an empty object.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a field, replacing any previous value. Fails for a value that could not be encoded.
    pub fn set(&mut self, name: &str, value: Value) -> Result<(), FieldError> {
        if !is_name(name.as_bytes()) {
            return Err(FieldError::Name { name: name.to_owned() });
        }
        validate(name, &value)?;
        let replaced = self.values.get(name).map_or(0, count_values);
        let values = self.value_count() - replaced + count_values(&value);
        if values > VALUES_MAX || depth(&value) >= DEPTH_MAX {
            return Err(FieldError::TooLarge { name: name.to_owned() });
        }
        self.values.insert(name.to_owned().into(), value);
        Ok(())
    }

    /// Sets a field without validation. Use it only for this crate's own names and values, which are known to
    /// be valid.
    pub(crate) fn put(&mut self, name: &'static str, value: Value) {
        debug_assert!(is_name(name.as_bytes()));
        self.values.insert(name.into(), value);
    }

    /// Returns a field's value.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.values.get(name)
    }

    /// Removes a field.
    pub fn remove(&mut self, name: &str) -> Option<Value> {
        self.values.remove(name)
    }

    /// Iterates over the fields in name order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.values.iter().map(|(name, value)| (&**name, value))
    }

    /// Returns the number of fields.
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// Returns whether there are no fields.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Replaces the values, but not the annotation.
    pub(crate) fn replace_values(&mut self, other: Self) {
        self.values = other.values;
    }

    /// Returns the canonical encoding.
    pub fn to_bytes(&self) -> Bytes {
        // Estimate the size of each field, to avoid reallocating.
        let mut out = BytesMut::with_capacity(2 + 32 * self.len());
        self.encode(&mut out);
        out.freeze()
    }

    /// Appends the canonical encoding.
    pub fn encode(&self, out: &mut BytesMut) {
        // The cast is safe because `set` limits the number of fields to `VALUES_MAX`.
        out.put_u16(self.values.len() as u16);
        for (name, value) in &self.values {
            put_field_header(out, name, value.code());
            encode_value(value, out);
        }
    }

    /// Decodes an object that spans all of `bytes`.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut fields = Self::new();
        Self::visit(bytes, |name, value| fields.insert_decoded(name, value))?;
        Ok(fields)
    }

    /// Decodes an object that spans all of `bytes` without building it, and calls `each` for every field.
    pub(crate) fn visit<'a>(
        bytes: &'a [u8],
        each: impl FnMut(&'a str, ValueRef<'a>) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        let (mut cursor, mut values_left) = (Cursor::new(bytes), VALUES_MAX);
        decode_fields(&mut cursor, DEPTH_MAX, &mut values_left, each)?;
        cursor.finish("Fields")
    }

    fn insert_decoded(&mut self, name: &str, value: ValueRef<'_>) -> Result<(), DecodeError> {
        self.values.insert(name.to_owned().into(), value.into_owned());
        Ok(())
    }

    fn value_count(&self) -> usize {
        self.values.values().map(count_values).sum()
    }

    /// Returns the value of a bytes field. Like the other typed getters, it returns `None` if the field is
    /// absent or has another type.
    pub(crate) fn bytes(&self, name: &str) -> Option<&Bytes> {
        if let Some(Value::Bytes(bytes)) = self.values.get(name) { Some(bytes) } else { None }
    }

    pub(crate) fn ascii(&self, name: &str) -> Option<&str> {
        if let Some(Value::Ascii(text)) = self.values.get(name) { Some(text) } else { None }
    }

    pub(crate) fn int(&self, name: &str) -> Option<i32> {
        self.values.get(name)?.int()
    }

    pub(crate) fn long(&self, name: &str) -> Option<i64> {
        if let Some(Value::Long(value)) = self.values.get(name) { Some(*value) } else { None }
    }
}

/// Writes the canonical encoding of an object without building it. Every message has an envelope, and
/// building a [`Fields`] for it would cost one allocation per field. Fields must be written in ascending name
/// order.
pub(crate) struct FieldsWriter {
    out: BytesMut,
    field_count: u16,
    last_name: &'static str,
}

impl FieldsWriter {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        let mut out = BytesMut::with_capacity(bytes);
        out.put_u16(0);
        Self { out, field_count: 0, last_name: "" }
    }

    pub(crate) fn value(&mut self, name: &'static str, value: &Value) {
        encode_value(value, self.begin(name, value.code()));
    }

    pub(crate) fn bytes(&mut self, name: &'static str, bytes: &[u8]) {
        put_length_prefixed(self.begin(name, BYTES), bytes);
    }

    /// Writes a text field as ASCII if possible, and otherwise as bytes.
    pub(crate) fn text(&mut self, name: &'static str, text: &[u8]) {
        put_length_prefixed(self.begin(name, if text.is_ascii() { ASCII } else { BYTES }), text);
    }

    pub(crate) fn finish(mut self) -> Bytes {
        self.out[..2].copy_from_slice(&self.field_count.to_be_bytes());
        self.out.freeze()
    }

    fn begin(&mut self, name: &'static str, code: u8) -> &mut BytesMut {
        debug_assert!(is_name(name.as_bytes()) && self.last_name < name);
        (self.field_count, self.last_name) = (self.field_count + 1, name);
        put_field_header(&mut self.out, name, code);
        &mut self.out
    }
}

/// Returns whether the bytes are a valid field name: visible ASCII without the reserved punctuation.
pub fn is_name(name: &[u8]) -> bool {
    let is_reserved = |byte| {
        matches!(
            byte,
            b'{' | b'}' | b'[' | b']' | b'#' | b'(' | b')' | b':' | b';' | b',' | b'\'' | b'"' | b'='
        )
    };
    (1..=255).contains(&name.len()) && name.iter().all(|b| b.is_ascii_graphic() && !is_reserved(*b))
}

fn count_values(value: &Value) -> usize {
    match value {
        Value::Array(values) => 1 + values.iter().map(count_values).sum::<usize>(),
        Value::Fields(fields) => 1 + fields.value_count(),
        _ => 1,
    }
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(values) => values.iter().map(depth).max().unwrap_or(0),
        Value::Fields(fields) => 1 + fields.values.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

fn validate(name: &str, value: &Value) -> Result<(), FieldError> {
    match value {
        Value::Ascii(text) if !text.is_ascii() => Err(FieldError::NotAscii { name: name.to_owned() }),
        Value::Array(values) => {
            let code = values.first().map(Value::code);
            if values.iter().any(|v| Some(v.code()) != code || matches!(v, Value::Array(_))) {
                return Err(FieldError::Mixed { name: name.to_owned() });
            }
            values.iter().try_for_each(|v| validate(name, v))
        }
        _ => Ok(()),
    }
}

fn put_field_header(out: &mut BytesMut, name: &str, code: u8) {
    out.put_u8(name.len() as u8);
    out.put_slice(name.as_bytes());
    out.put_u8(code);
}

fn encode_value(value: &Value, out: &mut BytesMut) {
    match value {
        Value::Bytes(bytes) => put_length_prefixed(out, bytes),
        Value::Ascii(text) => put_length_prefixed(out, text.as_bytes()),
        Value::Unicode(text) => {
            let units: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            put_length_prefixed(out, &units);
        }
        Value::Boolean(value) => out.put_u8(u8::from(*value)),
        Value::Byte(value) => out.put_u8(*value),
        Value::Short(value) => out.put_i16(*value),
        Value::Int(value) => out.put_i32(*value),
        Value::Long(value) => out.put_i64(*value),
        Value::Float(value) => out.put_f32(*value),
        Value::Double(value) => out.put_f64(*value),
        Value::Array(values) => {
            out.put_u32(values.len() as u32);
            out.put_u8(values.first().map_or(0xC0, Value::code));
            values.iter().for_each(|v| encode_value(v, out));
        }
        Value::Fields(fields) => {
            let mut inner = BytesMut::new();
            fields.encode(&mut inner);
            put_length_prefixed(out, &inner);
        }
    }
}

fn put_length_prefixed(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32(bytes.len() as u32);
    out.put_slice(bytes);
}

fn decode_fields<'a>(
    cursor: &mut Cursor<'a>,
    depth: usize,
    values_left: &mut usize,
    mut each: impl FnMut(&'a str, ValueRef<'a>) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    const CONTEXT: &str = "Fields.name";
    if depth == 0 {
        let kind = DecodeErrorKind::TooLarge { found: DEPTH_MAX as u64 + 1, max: DEPTH_MAX as u64 };
        return Err(cursor.error("Fields.depth", kind));
    }
    let mut last_name = "";
    for _ in 0..cursor.u16("Fields.count")? {
        let at = cursor.clone();
        let name = cursor.short_text(CONTEXT)?;
        if !is_name(name.as_bytes()) {
            return Err(at.error(CONTEXT, DecodeErrorKind::Name));
        }
        if std::mem::replace(&mut last_name, name) >= name {
            return Err(at.error(CONTEXT, DecodeErrorKind::Order));
        }
        let code = cursor.u8("Fields.type")?;
        each(name, decode_value(cursor, code, depth, values_left)?)?;
    }
    Ok(())
}

fn decode_value<'a>(
    cursor: &mut Cursor<'a>,
    code: u8,
    depth: usize,
    values_left: &mut usize,
) -> Result<ValueRef<'a>, DecodeError> {
    const CONTEXT: &str = "Fields.value";
    let at = cursor.clone();
    *values_left = values_left.checked_sub(1).ok_or_else(|| {
        let max = VALUES_MAX as u64;
        at.error(CONTEXT, DecodeErrorKind::TooLarge { found: max + 1, max })
    })?;
    Ok(ValueRef::Other(match code {
        BYTES => return cursor.length_prefixed(CONTEXT, usize::MAX).map(ValueRef::Bytes),
        ASCII => {
            let bytes = cursor.length_prefixed(CONTEXT, usize::MAX)?;
            let text = std::str::from_utf8(bytes).ok().filter(|text| text.is_ascii());
            return text.map(ValueRef::Ascii).ok_or_else(|| at.error(CONTEXT, DecodeErrorKind::Text));
        }
        0xC2 => {
            let bytes = cursor.length_prefixed(CONTEXT, usize::MAX)?;
            let (pairs, odd) = bytes.as_chunks::<2>();
            let units = char::decode_utf16(pairs.iter().map(|pair| u16::from_be_bytes(*pair)));
            let text = units.collect::<Result<String, _>>().ok().filter(|_| odd.is_empty());
            Value::Unicode(text.ok_or_else(|| at.error(CONTEXT, DecodeErrorKind::Text))?)
        }
        0xC3 => match cursor.u8(CONTEXT)? {
            0 => Value::Boolean(false),
            1 => Value::Boolean(true),
            found => return Err(at.error(CONTEXT, DecodeErrorKind::Code { found })),
        },
        0xC4 => Value::Byte(cursor.u8(CONTEXT)?),
        0xC5 => Value::Short(cursor.array(CONTEXT).map(i16::from_be_bytes)?),
        0xC6 => Value::Int(cursor.array(CONTEXT).map(i32::from_be_bytes)?),
        0xC7 => Value::Long(cursor.array(CONTEXT).map(i64::from_be_bytes)?),
        0xC8 => Value::Float(cursor.array(CONTEXT).map(f32::from_be_bytes)?),
        0xC9 => Value::Double(cursor.array(CONTEXT).map(f64::from_be_bytes)?),
        0xCA => {
            let count = cursor.u32(CONTEXT)?;
            let element = cursor.u8("Fields.element type")?;
            if element == 0xCA || (count == 0 && element != 0xC0) || !(0xC0..=0xCB).contains(&element) {
                return Err(at.error("Fields.element type", DecodeErrorKind::Code { found: element }));
            }
            // Do not preallocate, because `count` is untrusted. The loop is bounded, since each element
            // consumes input and counts against `VALUES_MAX`.
            let mut values = Vec::new();
            for _ in 0..count {
                values.push(decode_value(cursor, element, depth, values_left)?.into_owned());
            }
            Value::Array(values)
        }
        0xCB => {
            let bytes = cursor.length_prefixed(CONTEXT, usize::MAX)?;
            let (mut inner, mut fields) = (Cursor::new(bytes), Fields::new());
            decode_fields(&mut inner, depth - 1, values_left, |name, value| {
                fields.insert_decoded(name, value)
            })?;
            inner.finish(CONTEXT)?;
            Value::Fields(fields)
        }
        found => return Err(at.error("Fields.type", DecodeErrorKind::Code { found })),
    }))
}

#[cfg(test)]
mod tests;
