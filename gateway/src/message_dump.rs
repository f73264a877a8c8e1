//! Decodes a message for display: the descriptor and headers field by field, and the data as text or
//! hexadecimal.

pub(crate) mod chain;
pub(crate) mod dump;
pub(crate) mod json;
mod pcf;
mod field;
mod structures;
pub(crate) mod text;

#[cfg(test)]
mod tests;

use mq_client::Got;
use mq_wire::{Ccsid, Converter, Described, EbcdicNewline, FormatName, Mqmd};

use self::chain::Parts;
use self::field::Shown;

/// A message decoded for display.
pub(crate) struct Message<'a> {
    number: u64,
    descriptor: Vec<Shown>,
    parts: Parts,
    /// The headers and data that were retrieved, which may be truncated to the channel's limit.
    whole: &'a [u8],
    /// The full length of the headers and data in bytes.
    total_length: usize,
    max_bytes: Option<usize>,
}

impl<'a> Message<'a> {
    fn new(number: u64, md: &Mqmd, whole: &'a [u8]) -> Self {
        let parts = Parts::of(Described::by(md), whole);
        let total_length = whole.len();
        Self { number, descriptor: structures::md(md), parts, whole, total_length, max_bytes: None }
    }

    /// Decodes a browsed message. At most `max_bytes` of its data will be shown.
    pub(crate) fn browsed(number: u64, got: &'a Got, max_bytes: Option<usize>) -> Self {
        let total_length = got.data.len().max(got.total_length as usize);
        Self { total_length, max_bytes, ..Self::new(number, &got.md, &got.data) }
    }

    /// Returns the data after the headers, if it is text.
    pub(crate) fn text(&self) -> Option<String> {
        as_text(self.data(), self.parts.described)
    }

    /// Returns the full length of the data after the headers.
    fn data_length(&self) -> usize {
        self.total_length - self.parts.at
    }

    /// Returns the retrieved data after the headers, limited to `max_bytes`.
    fn data(&self) -> &'a [u8] {
        let data = &self.whole[self.parts.at..];
        &data[..data.len().min(self.max_bytes.unwrap_or(usize::MAX))]
    }
}

/// Returns `data` as text with control characters escaped, or `None` if it is binary. The data may be
/// truncated in the middle of a character.
pub(crate) fn as_text(data: &[u8], Described { format, encoding, ccsid }: Described) -> Option<String> {
    let is_string = format == FormatName::STRING;
    let ccsid = if is_string && ccsid.is_known() { ccsid } else { Ccsid::UTF_8 };
    let converter =
        Converter::new((ccsid, encoding), (Ccsid::UTF_8, encoding), EbcdicNewline::default()).ok()?;
    let decode = |cut: usize| {
        let mut utf_8 = Vec::new();
        converter.convert(&data[..data.len().checked_sub(cut)?], &mut utf_8).ok()?;
        String::from_utf8(utf_8).ok()
    };
    // Assume that short data was not truncated, so an incomplete character at its end means that it is not
    // text.
    let cut_max = if data.len() < 1_024 { 0 } else { 3 };
    let text = (0..=cut_max).find_map(decode)?.replace("\r\n", "\n");
    let is_binary = !is_string && text.chars().any(|c| c.is_control() && !c.is_whitespace());
    (!is_binary).then(|| user_input::escape_lines(&text).into_owned())
}
