//! Conversion between bytes and characters for one character set and byte order. The caller decides how to
//! handle unmappable characters.

use super::pages::{Family, Page};
use crate::{ByteOrder, Ccsid, Encoding};

/// A supported character set.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Charset {
    Page(&'static Page),
    /// CCSID 1208.
    Utf8,
    /// CCSID 1200, 13488 or 17584.
    Utf16(ByteOrder),
}

impl PartialEq for Charset {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Page(one), Self::Page(other)) => std::ptr::eq(*one, *other),
            (Self::Utf8, Self::Utf8) => true,
            (Self::Utf16(one), Self::Utf16(other)) => one == other,
            _ => false,
        }
    }
}

impl Charset {
    /// Looks up the character set for `ccsid`. `encoding` determines the byte order of UTF-16.
    pub(crate) fn lookup(ccsid: Ccsid, encoding: Encoding) -> Option<Self> {
        match ccsid {
            Ccsid::UTF_8 => Some(Self::Utf8),
            _ if ccsid.is_utf_16() => Some(Self::Utf16(encoding.byte_order())),

            _ => Page::lookup(ccsid.0).map(Self::Page),
        }
    }

    /// Returns the family of a code page, or `None` for UTF-8 and UTF-16.
    pub(crate) fn family(self) -> Option<Family> {
        match self {
            Self::Page(page) => Some(page.family),
            _ => None,
        }
    }

    /// Returns whether `bytes` mean the same in this character set as in UTF-8.
    pub(super) fn equals_utf8(self, bytes: &[u8]) -> bool {
        match self {
            Self::Page(page) => page.extends_ascii() && bytes.is_ascii(),
            Self::Utf8 => true,
            Self::Utf16(_) => false,
        }
    }

    /// Like [`Self::decode_piece`], for a whole text.
    pub(super) fn decode(self, bytes: &[u8], accept: impl FnMut(Option<char>) -> bool) -> Result<(), usize> {
        let length = self.decode_piece(bytes, &mut false, accept)?;
        if length < bytes.len() { Err(length) } else { Ok(()) }
    }

    /// Calls `accept` with every whole character, or with `None` for a code that the page does not define, and returns their
    /// length. Fails with the offset of a malformed character, or of an undefined one that is not accepted.
    pub(super) fn decode_piece(
        self,
        bytes: &[u8],
        is_shifted: &mut bool,
        mut accept: impl FnMut(Option<char>) -> bool,
    ) -> Result<usize, usize> {
        match self {
            Self::Page(page) => page.decode_piece(bytes, is_shifted, accept),
            Self::Utf8 => {
                let text = utf8_prefix(bytes)?;
                for character in text.chars() {
                    accept(Some(character));
                }
                Ok(text.len())
            }
            Self::Utf16(order) => {
                let units = bytes.as_chunks().0.iter().map(|pair| match order {
                    ByteOrder::Big => u16::from_be_bytes(*pair),
                    ByteOrder::Little => u16::from_le_bytes(*pair),
                });
                let mut offset = 0;
                for character in char::decode_utf16(units) {
                    let character = match character {
                        Ok(character) => character,
                        // The low surrogate may be in the next piece.
                        Err(error) if error.unpaired_surrogate() < 0xDC00 && bytes.len() < offset + 4 => {
                            break;
                        }
                        Err(_) => return Err(offset),
                    };
                    offset += 2 * character.len_utf16();
                    accept(Some(character));
                }
                Ok(offset)
            }
        }
    }

    /// Appends text, with the substitution character SUB for those that this character set lacks. Returns their number.
    pub(crate) fn encode(self, text: &str, out: &mut Vec<u8>) -> usize {
        match self {
            Self::Page(page) => return page.encode(text, out),
            Self::Utf8 => out.extend_from_slice(text.as_bytes()),
            Self::Utf16(ByteOrder::Big) => out.extend(text.encode_utf16().flat_map(u16::to_be_bytes)),
            Self::Utf16(ByteOrder::Little) => out.extend(text.encode_utf16().flat_map(u16::to_le_bytes)),
        }
        0
    }
}

/// Returns the text without an incomplete last character, or the offset of an invalid one.
pub(super) fn utf8_prefix(bytes: &[u8]) -> Result<&str, usize> {
    str::from_utf8(bytes).or_else(|error| match error.error_len() {
        None => utf8_prefix(&bytes[..error.valid_up_to()]),
        Some(_) => Err(error.valid_up_to()),
    })
}
