//! Text encoding and decoding by CCSID (IBM's CDRA numbering): the code pages in [`index`], UTF-8
//! and UTF-16.
//!
//! The `convert` module decides which parts of a message are text.

mod charset;
mod converter;
mod decoder;
mod field;
mod index;
mod pages;
mod table;

use std::borrow::Cow;

pub(crate) use self::charset::Charset;
pub use self::converter::{Converter, EbcdicNewline, InvalidText, UnknownCcsid};
pub use self::decoder::TextDecoder;
pub use self::field::{decode_field, encode_field, field_text, text_field};
use self::pages::{Latin1Map, Page};
use crate::{Ccsid, Encoding};

impl Ccsid {
    /// MQCCSI_DEFAULT (0): a string in a PCF command uses the message's character set.
    pub const DEFAULT: Self = Self(0);
    /// US-ASCII.
    pub const ASCII: Self = Self(367);
    /// The code page of older Windows and DOS consoles in the US.
    pub const PC_US: Self = Self(437);
    /// The code page of older Windows and DOS consoles in Western Europe.
    pub const PC_LATIN_1: Self = Self(850);
    /// UTF-16. The accompanying [`Encoding`] determines the byte order.
    pub const UTF_16: Self = Self(1200);
    /// MQCCSI_EMBEDDED (-1): each string in the data specifies its own character set.
    pub const EMBEDDED: Self = Self(-1);
    /// MQCCSI_INHERIT (-2): the data uses the character set of the header that contains this value.
    pub const INHERIT: Self = Self(-2);

    /// Returns `true` if this crate can decode and encode text in this character set.
    pub fn is_known(self) -> bool {
        Charset::lookup(self, Encoding::NATIVE).is_some()
    }

    /// Returns `true` for the common Latin pages, in which headers are written if their data is.
    pub(crate) const fn is_latin(self) -> bool {
        matches!(self.0, 37 | 273 | 277 | 278 | 280 | 284 | 285 | 297 | 500 | 871 | 1047 | 1140..=1149)
            || matches!(self.0, 367 | 437 | 819 | 850 | 858 | 923 | 1250 | 1252 | 5348)
    }

    /// Returns `true` for UTF-16 and for its older two-byte subsets.
    pub const fn is_utf_16(self) -> bool {
        matches!(self.0, 1200 | 13488 | 17584)
    }
}

/// Decodes `bytes` as text. Returns `None` if the character set is unsupported or the bytes are invalid in
/// it. UTF-16 is read as big-endian; use [`Converter`] for little-endian.
pub fn decode_text(bytes: &[u8], ccsid: Ccsid) -> Option<Cow<'_, str>> {
    decode_with_charset(bytes, Charset::lookup(ccsid, Encoding::BIG)?)
}

/// Encodes `text`. Returns `None` if the character set is unsupported or lacks one of the characters. UTF-16
/// is written as big-endian.
pub fn encode_text(text: &str, ccsid: Ccsid) -> Option<Cow<'_, [u8]>> {
    encode_with_charset(text, Charset::lookup(ccsid, Encoding::BIG)?)
}

/// Like [`decode_text`], for a character set that has already been looked up.
pub(crate) fn decode_with_charset(bytes: &[u8], charset: Charset) -> Option<Cow<'_, str>> {
    if charset.equals_utf8(bytes) {
        return str::from_utf8(bytes).ok().map(Cow::Borrowed);
    }
    let mut text = String::new();
    let decoded = charset.decode(bytes, |character| {
        text.extend(character);
        character.is_some()
    });
    decoded.is_ok().then_some(Cow::Owned(text))
}

/// Like [`encode_text`], for a character set that has already been looked up.
pub(crate) fn encode_with_charset(text: &str, charset: Charset) -> Option<Cow<'_, [u8]>> {
    if charset.equals_utf8(text.as_bytes()) {
        return Some(Cow::Borrowed(text.as_bytes()));
    }
    let mut bytes = Vec::new();
    (charset.encode(text, &mut bytes) == 0).then_some(Cow::Owned(bytes))
}

pub(crate) const fn is_ebcdic(ccsid: i32) -> bool {
    matches!(index::position(ccsid), Some(..index::EBCDIC_COUNT))
}

/// Returns the byte-for-byte mapping between a page and ISO 8859-1, unless fields keep their bytes. They do in the extensions
/// of ASCII for other scripts, whose letters have no counterparts.
fn latin_1_map(ccsid: Ccsid) -> Option<&'static Latin1Map> {
    match ccsid {
        Ccsid::LATIN_1 | Ccsid::UTF_8 | Ccsid::Q_MGR => None,
        // The Katakana pages have the small letters elsewhere, but names must be the same in all EBCDIC pages.
        Ccsid(290 | 930 | 1390 | 5026 | 8482) => latin_1_map(Ccsid(500)),
        _ if ccsid.is_latin() || ccsid.is_ebcdic() => Page::lookup(ccsid.0).map(Page::latin_1_map),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::is_name_byte;

    #[test]
    fn latin_1_and_utf_8_differ_above_ascii() {
        assert_eq!(decode_text(b"\xE4", Ccsid::LATIN_1).as_deref(), Some("ä"));
        assert_eq!(decode_text(b"\xE4", Ccsid::UTF_8), None);
        assert_eq!(encode_text("ä€", Ccsid::UTF_8).as_deref(), Some("ä€".as_bytes()));
        assert_eq!(encode_text("ä", Ccsid::LATIN_1).as_deref(), Some(&b"\xE4"[..]));
        assert_eq!(encode_text("€", Ccsid::LATIN_1), None);
    }

    #[test]
    fn encodes_and_decodes_other_code_pages() {
        for ccsid in [Ccsid::PC_US, Ccsid::PC_LATIN_1] {
            assert_eq!(decode_text(b"QM1", ccsid).as_deref(), Some("QM1"));
            assert_eq!(decode_text(b"\x84", ccsid).as_deref(), Some("ä"));
            assert_eq!(encode_text("ä", ccsid).as_deref(), Some(&b"\x84"[..]));
            assert_eq!(encode_text("€", ccsid), None);
        }
        assert_eq!(decode_text(b"\x84", Ccsid::ASCII), None);
        assert_eq!(encode_text("ä", Ccsid::ASCII), None);
        assert_eq!(decode_text(b"\xD8\xD4\xF1", Ccsid(500)).as_deref(), Some("QM1"));
        assert_eq!(decode_text(b"\x4A", Ccsid(500)).as_deref(), Some("["));
        assert_eq!(encode_text("[", Ccsid(37)).as_deref(), Some(&[0xBA][..]));
        assert_eq!(encode_text("?", Ccsid(37)).as_deref(), Some(&[0x6F][..]));
        assert_eq!(decode_text(b"\0Q\x20\xAC", Ccsid::UTF_16).as_deref(), Some("Q€"));
        assert_eq!(decode_text(b"QM1", Ccsid::UTF_16), None);
        assert_eq!(encode_text("Q", Ccsid(13488)).as_deref(), Some(&b"\0Q"[..]));
        assert_eq!(decode_text(b"QM1", Ccsid(806)), None);
        assert_eq!(encode_text("QM1", Ccsid::Q_MGR), None);
    }

    #[test]
    fn recognizes_supported_ccsids() {
        for ccsid in [367, 437, 819, 850, 858, 923, 1200, 1208, 1250, 1252, 5348, 13488, 17584] {
            assert!(Ccsid(ccsid).is_known() && !Ccsid(ccsid).is_ebcdic(), "{ccsid}");
        }
        for ccsid in (0..65_536).map(Ccsid).filter(|ccsid| ccsid.is_ebcdic()) {
            assert!(ccsid.is_known(), "{}", ccsid.0);
            assert_eq!(latin_1_map(ccsid).map(|map| map.to_latin_1[0x40]), Some(b' '), "{}", ccsid.0);
        }
        for ccsid in
            [Ccsid::Q_MGR, Ccsid::EMBEDDED, Ccsid::INHERIT, Ccsid(806), Ccsid(65_535), Ccsid(i32::MIN)]
        {
            assert!(!ccsid.is_known(), "{}", ccsid.0);
        }
    }

    #[test]
    fn name_characters_match_across_ebcdic_pages() {
        let first = latin_1_map(Ccsid(500)).unwrap();
        for ccsid in (0..65_536).map(Ccsid).filter(|ccsid| ccsid.is_ebcdic()) {
            let map = latin_1_map(ccsid).unwrap();
            for byte in (0..=255_u8).filter(|byte| is_name_byte(*byte) || *byte == b' ' || *byte == 0) {
                let encoded = map.from_latin_1[usize::from(byte)];
                assert_eq!(
                    encoded,
                    first.from_latin_1[usize::from(byte)],
                    "{} {}",
                    ccsid.0,
                    char::from(byte)
                );
            }
        }
        for ccsid in [367, 437, 850, 1250, 1252].map(Ccsid) {
            if let Some(map) = latin_1_map(ccsid) {
                assert!((0..0x80_u8).all(|byte| map.to_latin_1[usize::from(byte)] == byte), "{}", ccsid.0);
            }
        }
    }

    proptest! {
        #[test]
        fn encodable_text_round_trips(text in ".{0,40}", ccsid in 0..8_usize) {
            let ccsid = Ccsid([819, 1208, 437, 367, 500, 1047, 1200, 1252][ccsid]);
            if let Some(bytes) = encode_text(&text, ccsid) {
                prop_assert_eq!(decode_text(&bytes, ccsid), Some(Cow::Borrowed(text.as_str())));
            }
        }

        #[test]
        fn decodable_bytes_round_trip(bytes in proptest::collection::vec(any::<u8>(), 0..40), ccsid in 0..8_usize) {
            let ccsid = Ccsid([819, 1208, 437, 367, 500, 1047, 1200, 1252][ccsid]);
            if let Some(text) = decode_text(&bytes, ccsid) {
                prop_assert_eq!(encode_text(&text, ccsid), Some(Cow::Borrowed(bytes.as_slice())));
            }
        }
    }
}
