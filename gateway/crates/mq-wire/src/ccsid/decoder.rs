//! Reads a message's text without loss, whole or in pieces.

use std::borrow::Cow;

use super::InvalidText;
use super::charset::Charset;
use super::pages::Family;
use crate::{ByteOrder, Ccsid, Encoding};

/// Decodes text for an application. The EBCDIC newline becomes a line feed, and UTF-16's byte order mark is applied and removed.
///
/// A copy that is made between two pieces can resume there.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct TextDecoder {
    charset: Charset,
    is_at_start: bool,
    is_shifted: bool,
}

impl TextDecoder {
    /// Returns `None` if the character set is unsupported.
    pub fn new(ccsid: Ccsid, encoding: Encoding) -> Option<Self> {
        Some(Self { charset: Charset::lookup(ccsid, encoding)?, is_at_start: true, is_shifted: false })
    }

    /// Returns whether a part of a text can be misread without the bytes before it.
    pub fn needs_context(&self) -> bool {
        matches!(self.charset, Charset::Page(page) if !page.is_single_byte())
    }

    /// Decodes text that ends with a whole character. The result is borrowed only if it equals `bytes`.
    pub fn decode(mut self, bytes: &[u8]) -> Result<Cow<'_, str>, InvalidText> {
        let (text, length) = self.decode_piece(bytes)?;
        if length < bytes.len() { Err(InvalidText { offset: length }) } else { Ok(text) }
    }

    /// Returns the whole characters in `bytes`, and how many bytes they take. The next piece must start after those.
    pub fn decode_piece<'a>(&mut self, bytes: &'a [u8]) -> Result<(Cow<'a, str>, usize), InvalidText> {
        if self.charset.equals_utf8(bytes) {
            let text = super::charset::utf8_prefix(bytes).map_err(|offset| InvalidText { offset })?;
            return Ok((Cow::Borrowed(text), text.len()));
        }

        let start = self.read_byte_order_mark(bytes);
        let is_ebcdic = self.charset.family() == Some(Family::Ebcdic);
        let mut text = String::with_capacity(bytes.len());
        let length = self.charset.decode_piece(&bytes[start..], &mut self.is_shifted, |character| {
            text.extend(if is_ebcdic && character == Some('\u{85}') { Some('\n') } else { character });
            character.is_some()
        });
        let length = length.map_err(|offset| InvalidText { offset: start + offset })?;
        Ok((Cow::Owned(text), start + length))
    }

    /// Returns the length of the mark, or 0 if there is none.
    fn read_byte_order_mark(&mut self, bytes: &[u8]) -> usize {
        let (true, Charset::Utf16(_), Some(mark)) = (self.is_at_start, self.charset, bytes.first_chunk())
        else {
            return 0;
        };
        self.is_at_start = false;
        self.charset = Charset::Utf16(match mark {
            [0xFE, 0xFF] => ByteOrder::Big,
            [0xFF, 0xFE] => ByteOrder::Little,
            _ => return 0,
        });
        mark.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode_text;

    fn decoder(ccsid: i32) -> TextDecoder {
        TextDecoder::new(Ccsid(ccsid), Encoding::BIG).unwrap()
    }

    #[test]
    fn text_can_be_divided_anywhere() {
        for (ccsid, bytes, text) in [
            (1251, &b"\xD6\xE5\xED\xE0"[..], "Цена"),
            (1153, b"\xA9\x9A\x9F", "zł€"),
            (943, b"\x95\x5C\\\xB1", "表\\ｱ"),
            (954, b"a\xC6\xFC\x8E\xB1", "a日ｱ"),
            (930, b"\x62\x0E\x45\x62\x45\x66\x0F\xF1", "a日本1"),
            (1399, b"\x0E\xEC\xB5\x44\x86\x0F", "か\u{309A}か"),
            (1363, b"\xB0\xA1\x81\x41", "가갂"),
            (5488, b"\xA2\xE3\x94\x39\xFC\x361", "€😀1"),
            (1200, b"\0a\xFE\xFF\xD8\x3D\xDE\x00", "a\u{FEFF}😀"),
            (1208, "é😀".as_bytes(), "é😀"),
        ] {
            assert_eq!(encode_text(text, Ccsid(ccsid)).as_deref(), Some(bytes), "{ccsid}");
            for end in 0..=bytes.len() {
                let mut decoder = decoder(ccsid);
                let (first, length) = decoder.decode_piece(&bytes[..end]).unwrap();
                assert_eq!(first + decoder.decode(&bytes[length..]).unwrap(), text, "{ccsid} at {end}");
            }
        }
    }

    #[test]
    fn byte_order_mark_overrides_the_encoding() {
        for bytes in [b"\xFE\xFF\0a", b"\xFF\xFEa\0"] {
            assert_eq!(decoder(1200).decode(bytes).unwrap(), "a");
        }
    }

    #[test]
    fn invalid_text_is_refused_at_its_offset() {
        for (ccsid, bytes, offset) in [
            (367, &b"a\x80"[..], 1),
            (1253, b"ab\xD2", 2),
            (943, b"a\x95", 1),
            (943, b"a\x95\nb", 1),
            (930, b"\x0E\x45\x62\x45\x0F", 3),
            (930, b"\x0E\xFE\xFE\x0F", 1),
            (5488, b"\x94\x39\xFC", 0),
            (1200, b"\xFE\xFF\xDE\x00", 2),
            (1208, b"a\xC3", 1),
        ] {
            assert_eq!(decoder(ccsid).decode(bytes), Err(InvalidText { offset }), "{ccsid} {bytes:?}");
        }
    }
}
