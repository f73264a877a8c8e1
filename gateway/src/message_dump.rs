//! Decodes a message for display: the descriptor and headers field by field, and the data as text or
//! hexadecimal.

pub(crate) mod chain;
pub(crate) mod dump;
mod field;
pub(crate) mod json;
mod pcf;
mod structures;
pub(crate) mod text;

#[cfg(test)]
mod tests;

use mq_client::GetResult;
use mq_wire::{Ccsid, Converter, DataDescription, EbcdicNewline, FormatName, Mqmd};

use self::chain::MessageParts;
use self::field::Field;

/// A message decoded for display.
pub(crate) struct Message<'a> {
    number: u64,
    descriptor: Vec<Field>,
    parts: MessageParts,
    /// The headers and data that were retrieved, which may be truncated to the channel's limit.
    bytes: &'a [u8],
    /// The full length of the headers and data in bytes.
    total_length: usize,
    max_bytes: Option<usize>,
}

impl<'a> Message<'a> {
    fn new(number: u64, md: &Mqmd, bytes: &'a [u8]) -> Self {
        let parts = MessageParts::parse(DataDescription::from_md(md), bytes);
        let total_length = bytes.len();
        Self { number, descriptor: structures::md(md), parts, bytes, total_length, max_bytes: None }
    }

    /// Decodes a browsed message. At most `max_bytes` of its data will be shown.
    pub(crate) fn from_get_result(number: u64, received: &'a GetResult, max_bytes: Option<usize>) -> Self {
        let total_length = received.data.len().max(received.total_length as usize);
        Self { total_length, max_bytes, ..Self::new(number, &received.md, &received.data) }
    }

    /// Decodes a whole message. At most `max_bytes` of its data will be shown.
    pub(crate) fn from_stored(md: &Mqmd, bytes: &'a [u8], max_bytes: usize) -> Self {
        Self { max_bytes: Some(max_bytes), ..Self::new(1, md, bytes) }
    }

    /// Returns the data after the headers, if it is text.
    pub(crate) fn text(&self) -> Option<String> {
        as_text(self.data(), self.parts.description)
    }

    /// Returns the full length of the data after the headers.
    pub(crate) fn data_length(&self) -> usize {
        self.total_length - self.parts.data_offset
    }

    /// Returns the retrieved data after the headers, limited to `max_bytes`.
    fn data(&self) -> &'a [u8] {
        let data = &self.bytes[self.parts.data_offset..];
        &data[..data.len().min(self.max_bytes.unwrap_or(usize::MAX))]
    }
}

/// Returns `data` as text with control characters escaped, or `None` if it is binary. The data may be
/// truncated in the middle of a character.
pub(crate) fn as_text(
    data: &[u8],
    DataDescription { format, encoding, ccsid }: DataDescription,
) -> Option<String> {
    let is_string = format == FormatName::STRING;
    let ccsid = if is_string && ccsid.is_known() { ccsid } else { Ccsid::UTF_8 };
    let converter =
        Converter::new((ccsid, encoding), (Ccsid::UTF_8, encoding), EbcdicNewline::default()).ok()?;
    let decode = |trimmed: usize| {
        let mut utf_8 = Vec::new();
        converter.convert(&data[..data.len().checked_sub(trimmed)?], &mut utf_8).ok()?;
        String::from_utf8(utf_8).ok()
    };
    // Assume that short data was not truncated, so an incomplete character at its end means that it is not
    // text.
    let trimmed_max = if data.len() < 1_024 { 0 } else { 3 };
    let text = (0..=trimmed_max).find_map(decode)?.replace("\r\n", "\n");
    let is_binary = !is_string && text.chars().any(|c| c.is_control() && !c.is_whitespace());
    (!is_binary).then(|| user_input::escape_lines(&text).into_owned())
}
