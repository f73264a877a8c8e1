//! Text conversion between character sets, as a queue manager does it for message data.

use super::charset::Charset;
use super::pages::Family;
use crate::{Ccsid, Encoding};

/// How the EBCDIC newline (0x15) is converted to a non-EBCDIC character set. This is the queue manager
/// setting `ConvEBCDICNewline`. A line feed always converts to EBCDIC 0x25, and conversion between EBCDIC
/// pages follows the code page tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EbcdicNewline {
    /// Convert the newline to a line feed.
    #[default]
    NlToLf,
    /// Follow the code page tables, which map the newline to U+0085.
    Table,
    /// Use [`EbcdicNewline::Table`] for ISO code pages, and [`EbcdicNewline::NlToLf`] for all others.
    Iso,
}

/// The error for an unsupported source or target character set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnknownCcsid {
    /// The source character set is unsupported.
    #[error("cannot convert from character set {}", .0.0)]
    Source(Ccsid),
    /// The target character set is unsupported.
    #[error("cannot convert to character set {}", .0.0)]
    Target(Ccsid),
}

/// The error for bytes that are invalid in their character set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid text for its character set at offset {offset}")]
pub struct InvalidText {
    /// The offset of the first invalid byte.
    pub offset: usize,
}

/// Converts text from one character set to another.
///
/// As in MQ, a character that the target lacks, or a code that the source does not define, is not an error.
/// It becomes the substitution character (0x3F in EBCDIC, otherwise 0x1A). A malformed or incomplete
/// character is an error.
#[derive(Debug, Clone)]
pub struct Converter {
    from: Charset,
    to: Charset,
    newline_to_line_feed: bool,
    /// The precomputed output for each byte, if the source is a single-byte code page and the target has no longer codes or is Unicode.
    map: Option<Box<[Encoded; 256]>>,
}

/// One character, encoded in the target character set.
#[derive(Debug, Clone, Copy, Default)]
struct Encoded {
    bytes: [u8; 4],
    length: u8,
    is_substitute: bool,
}

impl Converter {
    /// Creates a converter, or fails if either character set is unsupported. The encodings matter only for
    /// UTF-16, which uses their integer byte order.
    pub fn new(
        from: (Ccsid, Encoding),
        to: (Ccsid, Encoding),
        newline: EbcdicNewline,
    ) -> Result<Self, UnknownCcsid> {
        let source = Charset::lookup(from.0, from.1).ok_or(UnknownCcsid::Source(from.0))?;
        let target = Charset::lookup(to.0, to.1).ok_or(UnknownCcsid::Target(to.0))?;
        let newline_to_line_feed = source.family() == Some(Family::Ebcdic)
            && target.family() != Some(Family::Ebcdic)
            && match newline {
                EbcdicNewline::NlToLf => true,
                EbcdicNewline::Table => false,
                EbcdicNewline::Iso => target.family() != Some(Family::Iso),
            };
        let mut converter = Self { from: source, to: target, newline_to_line_feed, map: None };
        if let Charset::Page(source) = source
            && source.is_single_byte()
            && !matches!(target, Charset::Page(page) if !page.is_single_byte())
        {
            let mut map = Box::new([Encoded::default(); 256]);
            let mut one = Vec::with_capacity(4);
            for (byte, to) in (0..=u8::MAX).zip(map.iter_mut()) {
                one.clear();
                let character = source.character(byte);
                let substituted =
                    target.encode(converter.translate(character).encode_utf8(&mut [0; 4]), &mut one);
                to.is_substitute = character.is_none() || substituted > 0;
                for (slot, byte) in to.bytes.iter_mut().zip(&one) {
                    *slot = *byte;
                    to.length += 1;
                }
            }
            converter.map = Some(map);
        }
        Ok(converter)
    }

    /// Returns `true` if the source and target are the same character set.
    pub fn is_identity(&self) -> bool {
        self.from == self.to
    }

    /// Appends the converted text and returns the number of substituted characters. Appends nothing on error.
    pub fn convert(&self, bytes: &[u8], out: &mut Vec<u8>) -> Result<usize, InvalidText> {
        let mut substituted = 0;
        out.reserve(bytes.len());
        if let Some(map) = &self.map {
            if let Charset::Page(_) = self.to {
                out.extend(bytes.iter().map(|byte| {
                    let encoded = &map[usize::from(*byte)];
                    substituted += usize::from(encoded.is_substitute);
                    encoded.bytes[0]
                }));
                return Ok(substituted);
            }
            for byte in bytes {
                let encoded = &map[usize::from(*byte)];
                match encoded.length {
                    1 => out.push(encoded.bytes[0]),
                    length => out.extend_from_slice(&encoded.bytes[..usize::from(length)]),
                }
                substituted += usize::from(encoded.is_substitute);
            }
            return Ok(substituted);
        }
        if self.from == Charset::Utf8 {
            let text = str::from_utf8(bytes).map_err(|error| InvalidText { offset: error.valid_up_to() })?;
            return Ok(self.to.encode(text, out));
        }

        let mut text = String::with_capacity(bytes.len());
        let decoded = self.from.decode(bytes, |character| {
            substituted += usize::from(character.is_none());
            text.push(self.translate(character));
            true
        });
        decoded.map_err(|offset| InvalidText { offset })?;
        Ok(substituted + self.to.encode(&text, out))
    }

    /// Returns the character to write for one that was read, or for an undefined code.
    fn translate(&self, character: Option<char>) -> char {
        match character {
            Some('\u{85}') if self.newline_to_line_feed => '\n',
            Some(character) => character,
            None => '\u{1A}',
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn convert_bytes(
        from: i32,
        to: i32,
        newline: EbcdicNewline,
        bytes: &[u8],
    ) -> Result<(Vec<u8>, usize), InvalidText> {
        let from = (Ccsid(from), Encoding::BIG);
        let converter = Converter::new(from, (Ccsid(to), Encoding::LITTLE), newline).unwrap();
        let mut out = vec![1];
        let substituted = converter.convert(bytes, &mut out)?;
        Ok((out.split_off(1), substituted))
    }

    fn check(from: i32, to: i32, bytes: &[u8], expected: &[u8], substituted: usize) {
        let found = convert_bytes(from, to, EbcdicNewline::NlToLf, bytes);
        assert_eq!(found, Ok((expected.to_vec(), substituted)), "{from} to {to}");
    }

    #[test]
    fn converts_between_character_sets() {
        check(500, 819, b"\xC8\x85\x93\x93\x96\x4F", b"Hello!", 0);
        check(819, 1047, b"[x]", b"\xAD\xA7\xBD", 0);
        check(850, 1252, b"\x84\x81", b"\xE4\xFC", 0);
        check(1141, 1208, b"\x9F\xC0", "€ä".as_bytes(), 0);
        // Source big-endian, target little-endian.
        check(1200, 13488, b"\0A\x20\xAC", b"A\0\xAC\x20", 0);
        check(1208, 1200, "😀".as_bytes(), b"\x3D\xD8\x00\xDE", 0);
        check(17584, 1208, b"\xD8\x3D\xDE\x00", "😀".as_bytes(), 0);
        check(819, 819, b"\x80\xFF", b"\x80\xFF", 0);
        check(367, 819, b"a\xE4", b"a\x1A", 1);
    }

    #[test]
    fn unmappable_characters_are_substituted_and_counted() {
        check(1208, 819, "a€b漢".as_bytes(), b"a\x1Ab\x1A", 2);
        check(1208, 500, "€".as_bytes(), b"\x3F", 1);
        check(1252, 437, b"\x80", b"\x1A", 1);
        check(1252, 37, b"\x80", b"\x3F", 1);
        check(367, 1208, b"\x80", b"\x1A", 1);
        check(1208, 939, "日😀本".as_bytes(), b"\x0E\x45\x62\x0F\x3F\x0E\x45\x66\x0F", 1);
        check(930, 943, b"\x0E\xFE\xFE\x45\x62\x0F\x15", b"\x1A\x93\xFA\n", 1);
    }

    #[test]
    fn invalid_text_reports_its_offset() {
        let offset =
            |from, bytes: &[u8]| convert_bytes(from, 819, EbcdicNewline::NlToLf, bytes).unwrap_err().offset;
        assert_eq!(offset(1208, b"ab\xC3"), 2);
        assert_eq!(offset(1208, b"a\xFFb"), 1);
        assert_eq!(offset(1200, b"\0a\0"), 2);
        assert_eq!(offset(1200, b"\0a\xD8\x3D\0b"), 2);
        assert_eq!(offset(1200, b"\xDE\x00"), 0);
    }

    #[test]
    fn ebcdic_newline_follows_setting() {
        use EbcdicNewline::{Iso, NlToLf, Table};
        let check = |from, to, newline, bytes: &[u8], expected: &[u8]| {
            assert_eq!(
                convert_bytes(from, to, newline, bytes).unwrap().0,
                expected,
                "{from} to {to} {newline:?}"
            );
        };
        check(500, 819, NlToLf, b"\x15\x25", b"\n\n");
        check(500, 819, Table, b"\x15\x25", b"\x85\n");
        check(500, 819, Iso, b"\x15\x25", b"\x85\n");
        check(500, 437, Iso, b"\x15\x25", b"\n\n");
        check(500, 1208, NlToLf, b"\x15", b"\n");
        check(500, 1208, Table, b"\x15", b"\xC2\x85");
        check(500, 1047, NlToLf, b"\x15\x25", b"\x15\x25");
        check(819, 500, NlToLf, b"\n\x85", b"\x25\x15");
        check(1208, 500, Table, b"\n\xC2\x85", b"\x25\x15");
    }

    #[test]
    fn unknown_ccsid_error_names_source_or_target() {
        let new = |from, to| {
            let (from, to) = ((Ccsid(from), Encoding::BIG), (Ccsid(to), Encoding::BIG));
            Converter::new(from, to, EbcdicNewline::default()).map(|_| ())
        };
        assert_eq!(new(806, 819), Err(UnknownCcsid::Source(Ccsid(806))));
        assert_eq!(new(819, 0), Err(UnknownCcsid::Target(Ccsid(0))));
        assert_eq!(new(0, 0), Err(UnknownCcsid::Source(Ccsid(0))));
        assert_eq!(new(1208, 37), Ok(()));
    }

    const PAGES: [i32; 12] = [37, 273, 437, 500, 819, 850, 923, 1047, 1140, 1148, 1250, 1252];

    proptest! {
        #[test]
        fn code_pages_round_trip_through_unicode(
            bytes in prop::collection::vec(any::<u8>(), 0..80),
            page in prop::sample::select(&PAGES[..]),
            unicode in prop::sample::select(vec![1200, 1208, 13488]),
        ) {
            let source = (Ccsid(page), Encoding::BIG);
            let back = (Ccsid(unicode), Encoding::LITTLE);
            let mut middle = Vec::new();
            let mut out = Vec::new();
            let converter = Converter::new(source, back, EbcdicNewline::Table).unwrap();
            prop_assert_eq!(converter.convert(&bytes, &mut middle), Ok(0));
            let converter = Converter::new(back, source, EbcdicNewline::Table).unwrap();
            prop_assert_eq!(converter.convert(&middle, &mut out), Ok(0));
            prop_assert_eq!(out, bytes);
        }

        #[test]
        fn equivalent_code_pages_convert_losslessly(
            bytes in prop::collection::vec(any::<u8>(), 0..80),
            one in prop::sample::select(vec![37, 273, 277, 278, 280, 284, 285, 297, 500, 871, 1047, 819]),
            other in prop::sample::select(vec![37, 273, 277, 278, 280, 284, 285, 297, 500, 871, 1047, 819]),
        ) {
            let (middle, substituted) = convert_bytes(one, other, EbcdicNewline::Table, &bytes).unwrap();
            prop_assert_eq!(substituted, 0);
            prop_assert_eq!(convert_bytes(other, one, EbcdicNewline::Table, &middle).unwrap().0, bytes);
        }

        #[test]
        fn any_bytes_are_converted_or_refused(
            bytes in prop::collection::vec(any::<u8>(), 0..80),
            from in prop::sample::select(vec![367, 930, 943, 964, 1399, 5488, 437, 819, 500, 1200, 1208, 13488, 17584]),
            to in prop::sample::select(vec![367, 930, 943, 964, 1399, 5488, 437, 819, 500, 1200, 1208, 13488, 17584]),
        ) {
            if let Err(error) = convert_bytes(from, to, EbcdicNewline::NlToLf, &bytes) {
                prop_assert!(error.offset < bytes.len());
            }
        }
    }
}
