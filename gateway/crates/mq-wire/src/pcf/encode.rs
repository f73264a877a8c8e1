//! PCF encoding. Lengths and counts are computed from the data. They would overflow only at 2 GiB, which
//! exceeds any queue's maximum message length.

use bytes::{BufMut, Bytes, BytesMut};

use super::decode::resolve_charset;
use super::kind::ParameterLayout;
use super::{Header, Parameter, ParameterValue};
use crate::ccsid::Charset;
use crate::{Ccsid, Coding, Field};

/// Encodes one message sequentially.
pub(super) struct Encoder {
    out: BytesMut,
    coding: Coding,
}

impl Encoder {
    pub(super) fn new(coding: Coding) -> Self {
        Self { out: BytesMut::new(), coding }
    }

    pub(super) fn finish(self) -> Bytes {
        self.out.freeze()
    }

    pub(super) fn header(&mut self, header: &Header, count: usize) {
        self.put(&header.message_type);
        self.length(Header::LENGTH);
        self.put(&header.version);
        self.put(&header.command);
        self.put(&header.msg_seq_number);
        self.put(&header.control.value());
        self.put(&header.comp_code);
        self.put(&header.reason);
        self.length(count);
    }

    pub(super) fn parameters(&mut self, parameters: &[Parameter]) {
        for parameter in parameters {
            self.parameter(parameter);
        }
    }

    fn parameter(&mut self, Parameter { id, value }: &Parameter) {
        let (start, kind) = (self.out.len(), layout_for(value));
        self.put(&kind.for_type);
        self.length(kind.fixed);
        self.put(id);
        match value {
            ParameterValue::Int(value) => self.put(value),
            ParameterValue::IntList(values) => self.numbers(values),
            ParameterValue::Int64(value) => {
                // Reserved.
                self.put(&0_i32);
                self.put(value);
            }
            ParameterValue::Int64List(values) => self.numbers(values),
            ParameterValue::Text { text, ccsid } => self.text(text, *ccsid),
            ParameterValue::TextList { texts, ccsid } => self.string_list(texts, *ccsid),
            ParameterValue::Bytes(bytes) => self.string(bytes),
            // The members are separate structures, so StrucLength does not include them.
            ParameterValue::Group(members) => {
                self.length(members.len());
                return self.parameters(members);
            }
            ParameterValue::IntFilter { operator, value } => {
                self.put(operator);
                self.put(value);
            }
            ParameterValue::TextFilter { operator, text, ccsid } => {
                self.put(operator);
                self.text(text, *ccsid);
            }
            ParameterValue::BytesFilter { operator, bytes } => {
                self.put(operator);
                self.string(bytes);
            }
        }
        if kind.has_variable_part {
            self.finish_structure(start);
        }
    }

    /// Pads the structure that begins at `start` to a multiple of 4 bytes, and sets its StrucLength.
    fn finish_structure(&mut self, start: usize) {
        let length = (self.out.len() - start).next_multiple_of(4);
        self.out.put_bytes(0, start + length - self.out.len());
        let mut field = BytesMut::with_capacity(4);
        length_to_i32(length).write(&mut field, self.coding);
        self.out[start + 4..start + 8].copy_from_slice(&field);
    }

    fn numbers<T: Field>(&mut self, values: &[T]) {
        self.length(values.len());
        values.iter().for_each(|value| self.put(value));
    }

    fn text(&mut self, text: &str, ccsid: Ccsid) {
        let string_charset = self.choose_charset(ccsid);
        self.put(&string_charset.declared);
        self.string(&string_charset.encode(text));
    }

    fn string_list(&mut self, texts: &[String], ccsid: Ccsid) {
        let string_charset = self.choose_charset(ccsid);
        let texts: Vec<_> = texts.iter().map(|text| string_charset.encode(text)).collect();
        let blank = string_charset.encode(" ");
        // Use at least one blank for each string, so that the structure's length reflects the count.
        let longest = texts.iter().map(|text| text.len().max(blank.len())).max().unwrap_or_default();
        self.put(&string_charset.declared);
        self.length(texts.len());
        self.length(longest);
        for text in texts {
            self.out.put_slice(&text);
            // Both lengths are multiples of the encoded length of a blank.
            for _ in 0..(longest - text.len()) / blank.len().max(1) {
                self.out.put_slice(&blank);
            }
        }
    }

    fn string(&mut self, bytes: &[u8]) {
        self.length(bytes.len());
        self.out.put_slice(bytes);
    }

    fn length(&mut self, length: usize) {
        self.put(&length_to_i32(length));
    }

    fn put<T: Field>(&mut self, value: &T) {
        value.write(&mut self.out, self.coding);
    }

    /// Chooses the character set for a string: `ccsid` if supported, otherwise the message's, otherwise
    /// UTF-8.
    fn choose_charset(&self, ccsid: Ccsid) -> StringCharset {
        let known = |declared| {
            resolve_charset(declared, self.coding).map(|(charset, _)| StringCharset { declared, charset })
        };
        let utf_8 = StringCharset { declared: Ccsid::UTF_8, charset: Charset::Utf8 };
        known(ccsid).or_else(|| known(Ccsid::DEFAULT)).unwrap_or(utf_8)
    }
}

/// A supported character set chosen for a string.
struct StringCharset {
    /// The value to write in CodedCharSetId, which may be [`Ccsid::DEFAULT`].
    declared: Ccsid,
    charset: Charset,
}

impl StringCharset {
    fn encode(&self, text: &str) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(text.len());
        self.charset.encode(text, &mut bytes);
        bytes
    }
}

fn layout_for(value: &ParameterValue) -> &'static ParameterLayout {
    match value {
        ParameterValue::Int(_) => &ParameterLayout::INTEGER,
        ParameterValue::IntList(_) => &ParameterLayout::INTEGER_LIST,
        ParameterValue::Int64(_) => &ParameterLayout::INTEGER64,
        ParameterValue::Int64List(_) => &ParameterLayout::INTEGER64_LIST,
        ParameterValue::Text { .. } => &ParameterLayout::STRING,
        ParameterValue::TextList { .. } => &ParameterLayout::STRING_LIST,
        ParameterValue::Bytes(_) => &ParameterLayout::BYTES,
        ParameterValue::Group(_) => &ParameterLayout::GROUP,
        ParameterValue::IntFilter { .. } => &ParameterLayout::INTEGER_FILTER,
        ParameterValue::TextFilter { .. } => &ParameterLayout::STRING_FILTER,
        ParameterValue::BytesFilter { .. } => &ParameterLayout::BYTES_FILTER,
    }
}

/// Converts a length to `i32`, saturating.
fn length_to_i32(length: usize) -> i32 {
    i32::try_from(length).unwrap_or(i32::MAX)
}
