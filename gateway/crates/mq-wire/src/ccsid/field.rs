//! Fixed-length character fields, which are kept in memory as ISO 8859-1 and converted when they are read or
//! written.
//!
//! A UTF-8 field with characters outside ISO 8859-1 keeps its UTF-8 bytes, so that it reaches another UTF-8
//! peer intact. The two forms can be distinguished because non-ASCII ISO 8859-1 text is practically never
//! valid UTF-8.

use std::borrow::Cow;

use super::{encode_text, latin_1_map};
use crate::Ccsid;

/// Converts a blank-padded field from the character set `ccsid` to the in-memory form.
pub fn decode_field(field: &mut [u8], ccsid: Ccsid) {
    if let Some(map) = latin_1_map(ccsid) {
        field.iter_mut().for_each(|byte| *byte = map.to_latin_1[usize::from(*byte)]);
    } else if ccsid == Ccsid::UTF_8
        && !field.is_ascii()
        && let Ok(text) = str::from_utf8(field)
        && let Some(latin_1) = encode_text(text, Ccsid::LATIN_1).map(Cow::into_owned)
        && str::from_utf8(&latin_1).is_err()
    {
        fill_padded(field, &latin_1);
    }
}

/// Converts an in-memory field to the character set `ccsid`. Text that outgrows the field is truncated at a
/// character boundary.
pub fn encode_field(field: &mut [u8], ccsid: Ccsid) {
    if let Some(map) = latin_1_map(ccsid) {
        field.iter_mut().for_each(|byte| *byte = map.from_latin_1[usize::from(*byte)]);
    } else if ccsid == Ccsid::UTF_8
        && let Cow::Owned(text) = field_text(field)
    {
        fill_padded(field, &text.as_bytes()[..text.floor_char_boundary(field.len())]);
    }
}

/// Returns the text of an in-memory field.
pub fn field_text(field: &[u8]) -> Cow<'_, str> {
    str::from_utf8(field).map_or_else(|_| field.iter().copied().map(char::from).collect(), Cow::Borrowed)
}

/// Returns an in-memory field of `length` bytes for a peer that uses `ccsid`. Characters that the peer's
/// character set lacks become `?`.
pub fn text_field(text: &str, length: usize, ccsid: Ccsid) -> Vec<u8> {
    let ccsid = if ccsid.is_known() && !ccsid.is_utf_16() { ccsid } else { Ccsid::LATIN_1 };
    let mut field = Vec::with_capacity(length);
    let mut buffer = [0; 4];
    for character in text.chars().chain(std::iter::repeat(' ')) {
        let bytes =
            encode_text(character.encode_utf8(&mut buffer), ccsid).or_else(|| encode_text("?", ccsid));
        match bytes {
            Some(bytes) if field.len() + bytes.len() <= length => field.extend_from_slice(&bytes),
            _ => break,
        }
    }
    decode_field(&mut field, ccsid);
    // A multi-byte character that does not fit leaves unused bytes.
    field.resize(length, b' ');
    field
}

fn fill_padded(field: &mut [u8], text: &[u8]) {
    let (start, padding) = field.split_at_mut(text.len());
    start.copy_from_slice(text);
    padding.fill(b' ');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert_field(field: &[u8], from: i32, to: i32) -> Vec<u8> {
        let mut field = field.to_vec();
        decode_field(&mut field, Ccsid(from));
        encode_field(&mut field, Ccsid(to));
        field
    }

    #[test]
    fn converts_between_utf_8_and_code_pages() {
        for (ccsid, bytes) in [(819, b"Gr\xFCn  "), (850, b"Gr\x81n  "), (500, b"\xC7\x99\xDC\x95\x40\x40")] {
            assert_eq!(convert_field("Grün ".as_bytes(), 1208, ccsid), bytes);
            assert_eq!(convert_field(bytes, ccsid, 1208), "Grün ".as_bytes());
        }
    }

    #[test]
    fn any_utf_8_reaches_a_utf_8_peer_unchanged() {
        for text in ["plain", "Grün ", "東京 é", "Ã©"] {
            assert_eq!(convert_field(text.as_bytes(), 1208, 1208), text.as_bytes());
        }
    }

    #[test]
    fn overlong_text_is_truncated_at_character_boundary() {
        assert_eq!(convert_field(b"\xE4\xF6\xFC", 819, 1208), "ä ".as_bytes());
        assert_eq!(text_field("東京", 5, Ccsid::UTF_8), "東  ".as_bytes());
    }

    #[test]
    fn unmappable_characters_are_substituted() {
        for (ccsid, expected) in [(819, b"?\xF8 "), (1252, b"\x80\xF8 "), (437, b"?? ")] {
            let mut field = text_field("€ø", 3, Ccsid(ccsid));
            encode_field(&mut field, Ccsid(ccsid));
            assert_eq!(field, expected);
        }
    }
}
