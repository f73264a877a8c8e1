//! Reads and writes text in a code page, and maps its single bytes to ISO 8859-1 for names. UTF-8 and UTF-16 are in `charset`.

use std::sync::OnceLock;

use super::index::{PAGES, position};
use super::table::{Source, Table, code_of, length_of};

/// The bytes that start and end the double-byte characters in a mixed EBCDIC page.
const SHIFT_OUT: u8 = 0x0E;
const SHIFT_IN: u8 = 0x0F;

/// A code page, whose tables are loaded when they are first used.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) family: Family,
    source: Source,
    table: OnceLock<Box<Table>>,
    latin_1_map: OnceLock<Box<Latin1Map>>,
}

/// The family of a code page, which determines newline handling and the substitution character.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    Ebcdic,
    Iso,
    Pc,
}

/// A one-to-one mapping between a code page's bytes and ISO 8859-1.
#[derive(Debug)]
pub(crate) struct Latin1Map {
    /// The ISO 8859-1 value of each byte.
    pub(crate) to_latin_1: [u8; 256],
    /// The byte for each ISO 8859-1 value.
    pub(crate) from_latin_1: [u8; 256],
}

impl Page {
    pub(super) const fn new(family: Family, source: Source) -> Self {
        Self { family, source, table: OnceLock::new(), latin_1_map: OnceLock::new() }
    }

    /// Looks up the code page for `ccsid`.
    pub(crate) fn lookup(ccsid: i32) -> Option<&'static Self> {
        Some(&PAGES[position(ccsid)?])
    }

    pub(super) fn is_single_byte(&self) -> bool {
        self.table().is_single_byte
    }

    pub(super) fn extends_ascii(&self) -> bool {
        self.table().extends_ascii
    }

    /// Returns the character that `byte` encodes on its own, if any.
    pub(super) fn character(&self, byte: u8) -> Option<char> {
        self.table().character(byte.into())
    }

    /// Implements [`Charset::decode_piece`](super::Charset::decode_piece).
    pub(super) fn decode_piece(
        &self,
        bytes: &[u8],
        is_shifted: &mut bool,
        mut accept: impl FnMut(Option<char>) -> bool,
    ) -> Result<usize, usize> {
        let table = self.table();
        if table.is_single_byte {
            let refused = bytes.iter().position(|byte| !accept(table.character((*byte).into())));
            return refused.map_or(Ok(bytes.len()), Err);
        }

        let has_shifts = self.family == Family::Ebcdic;
        let mut offset = 0;
        while let rest @ [first, ..] = &bytes[offset..] {
            if has_shifts && matches!(*first, SHIFT_OUT | SHIFT_IN) {
                *is_shifted = *first == SHIFT_OUT;
                offset += 1;
                continue;
            }
            let length = if has_shifts { 1 + usize::from(*is_shifted) } else { table.code_length(rest) };
            let Some(encoded) = rest.get(..length) else { break };
            // No page has such a byte in a longer code, so the character has been cut short.
            if length > 1 && encoded.iter().any(|byte| *byte < b'0') {
                return Err(offset);
            }

            let code = code_of(encoded);
            let is_accepted = match table.character(code) {
                None if let Some((_, pair)) = table.pairs.iter().find(|(known, _)| *known == code) => {
                    pair.iter().all(|character| accept(Some(*character)))
                }
                character => accept(character),
            };
            if !is_accepted {
                return Err(offset);
            }
            offset += length;
        }
        Ok(offset)
    }

    /// Implements [`Charset::encode`](super::Charset::encode).
    pub(super) fn encode(&self, text: &str, out: &mut Vec<u8>) -> usize {
        let table = self.table();
        let is_ebcdic = self.family == Family::Ebcdic;
        let mut is_shifted = false;
        let mut substituted = 0;

        let mut characters = text.chars().peekable();
        while let Some(character) = characters.next() {
            let pair = table
                .pairs
                .iter()
                .find(|(_, [first, second])| *first == character && characters.next_if_eq(second).is_some());
            let code = pair.map(|(code, _)| *code).or_else(|| table.code(character));
            substituted += usize::from(code.is_none());
            let code = code.unwrap_or(if is_ebcdic { 0x3F } else { 0x1A });

            if is_ebcdic && is_shifted != (code > 0xFF) {
                is_shifted = !is_shifted;
                out.push(if is_shifted { SHIFT_OUT } else { SHIFT_IN });
            }
            match u8::try_from(code) {
                Ok(byte) => out.push(byte),
                Err(_) => out.extend_from_slice(&code.to_be_bytes()[4 - length_of(code)..]),
            }
        }
        if is_shifted {
            out.push(SHIFT_IN);
        }
        substituted
    }

    /// Returns the lossless mapping to and from ISO 8859-1 that is used for names and other fixed-length
    /// fields.
    ///
    /// Characters that both sets contain map to each other, and the remaining bytes are paired in order. In
    /// page 850, the 32 box characters pair with the 32 control characters above 0x7F. In an EBCDIC page with
    /// the euro sign, that sign pairs with the currency sign.
    pub(crate) fn latin_1_map(&self) -> &Latin1Map {
        self.latin_1_map.get_or_init(|| {
            let mut map = Box::new(Latin1Map { to_latin_1: [0; 256], from_latin_1: [0; 256] });
            let mut taken = [false; 256];
            let mut unmapped = Vec::new();
            for byte in 0..=u8::MAX {
                match self.character(byte).map(u8::try_from) {
                    Some(Ok(latin_1)) if !taken[usize::from(latin_1)] => {
                        map.to_latin_1[usize::from(byte)] = latin_1;
                        map.from_latin_1[usize::from(latin_1)] = byte;
                        taken[usize::from(latin_1)] = true;
                    }
                    _ => unmapped.push(byte),
                }
            }
            let free = (0..=u8::MAX).filter(|latin_1| !taken[usize::from(*latin_1)]);
            for (byte, latin_1) in unmapped.into_iter().zip(free) {
                map.to_latin_1[usize::from(byte)] = latin_1;
                map.from_latin_1[usize::from(latin_1)] = byte;
            }
            map
        })
    }

    fn table(&self) -> &Table {
        self.table.get_or_init(|| Box::new(Table::load(&self.source)))
    }
}

#[cfg(test)]
mod tests {

    use std::io::Write;
    use std::process::{Command, Stdio};

    use super::*;
    use crate::{Ccsid, decode_text, encode_text};

    fn latin_pages() -> impl Iterator<Item = (i32, &'static Page)> {
        (1..6_000)
            .filter(|ccsid| Ccsid(*ccsid).is_latin() && *ccsid != 367)
            .map(|ccsid| (ccsid, Page::lookup(ccsid).unwrap()))
    }

    #[test]
    fn latin_pages_are_complete_and_one_to_one() {
        let all = Vec::from_iter(0..=u8::MAX);
        for (ccsid, _) in latin_pages() {
            let text = decode_text(&all, Ccsid(ccsid)).unwrap();
            assert_eq!(encode_text(&text, Ccsid(ccsid)).unwrap(), all, "{ccsid}");
        }
    }

    #[test]
    fn latin_1_mapping_is_lossless() {
        for page in &PAGES {
            let map = page.latin_1_map();
            for byte in 0..=u8::MAX {
                assert_eq!(
                    map.from_latin_1[usize::from(map.to_latin_1[usize::from(byte)])],
                    byte,
                    "{:?}",
                    page.source
                );
            }
        }
    }

    #[test]
    fn extended_and_changed_pages_have_their_characters() {
        for (ccsid, text, bytes) in [
            (932, "①髙", &b"\x87\x40\xFB\xFC"[..]),
            (954, "丂あ", b"\x8F\xB0\xA1\xA4\xA2"),
            (924, "€œÝ¢[", b"\x9F\xB8\x4A\xB0\xAD"),
        ] {
            assert_eq!(decode_text(bytes, Ccsid(ccsid)).unwrap(), text);
            assert_eq!(*encode_text(text, Ccsid(ccsid)).unwrap(), *bytes);
        }
        assert_eq!(encode_text("¤", Ccsid(924)), None);
    }

    #[test]
    fn well_known_characters_have_expected_bytes() {
        // The characters on which national EBCDIC pages differ.
        for (ccsid, bytes) in [
            (37, [0x5B, 0x7B, 0x7C, 0x5A, 0xBA, 0xBB, 0xC0, 0xD0]),
            (273, [0x5B, 0x7B, 0xB5, 0x4F, 0x63, 0xFC, 0x43, 0xDC]),
            (500, [0x5B, 0x7B, 0x7C, 0x4F, 0x4A, 0x5A, 0xC0, 0xD0]),
            (1047, [0x5B, 0x7B, 0x7C, 0x5A, 0xAD, 0xBD, 0xC0, 0xD0]),
            (285, [0x4A, 0x7B, 0x7C, 0x5A, 0xB1, 0xBB, 0xC0, 0xD0]),
        ] {
            assert_eq!(*encode_text("$#@![]{}", Ccsid(ccsid)).unwrap(), bytes, "{ccsid}");
        }
        for (ccsid, euro) in
            [(1140, 0x9F), (1141, 0x9F), (1142, 0x5A), (1143, 0x5A), (858, 0xD5), (923, 0xA4), (1252, 0x80)]
        {
            assert_eq!(*encode_text("€", Ccsid(ccsid)).unwrap(), [euro], "{ccsid}");
        }
        assert_eq!(encode_text("¤", Ccsid(1144)), None);
        assert!(Page::lookup(806).is_none() && Page::lookup(0).is_none() && Page::lookup(-1).is_none());
    }

    /// Decodes `bytes` with iconv. Returns `None` if iconv does not support the code page.
    fn iconv(name: &str, bytes: &[u8]) -> Option<Vec<u16>> {
        let mut child = Command::new("iconv")
            .args(["-f", name, "-t", "UTF-16BE"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("iconv must be on the PATH");
        // The write can fail, because iconv exits without reading if it does not support the code page.
        let _ = child.stdin.take().unwrap().write_all(bytes);
        let output = child.wait_with_output().ok()?;
        let pairs = output.stdout.as_chunks().0.iter();
        output.status.success().then(|| pairs.map(|pair| u16::from_be_bytes(*pair)).collect())
    }

    /// The bytes where glibc's iconv differs from IBM's registry: it has a capital for the small thorn, É for
    /// the backslash, and an overline for the macron. Its derived pages 1143, 1146 and 1149 match the tables
    /// here.
    const ICONV_DIFFERENCES: &[(i32, &[u8])] = &[(278, &[0x71, 0xE0]), (285, &[0xA1]), (871, &[0x4A, 0xC0])];

    #[suite::tools]
    #[test]
    fn pages_match_iconv() {
        for (ccsid, page) in latin_pages() {
            let code = |byte| page.character(byte).unwrap() as u16;
            let name = match ccsid {
                37 => "CP037".to_owned(),
                923 => "ISO-8859-15".to_owned(),
                1250 | 1252 => format!("CP{ccsid}"),
                5348 => "CP1252".to_owned(),
                ccsid => format!("IBM{ccsid}"),
            };
            let known = ICONV_DIFFERENCES
                .iter()
                .find(|(other, _)| *other == ccsid)
                .map_or(&[][..], |(_, bytes)| *bytes);
            let windows = name.starts_with("CP125");
            let input: Vec<u8> = (0..=255_u8)
                .filter(|byte| !known.contains(byte))
                .filter(|byte| !windows || !(0x80..0xA0).contains(&code(*byte)))
                .collect();
            let Some(expected) = iconv(&name, &input) else { continue };
            assert_eq!(expected.len(), input.len(), "{name}");
            for (byte, expected) in input.iter().zip(expected) {
                assert_eq!(code(*byte), expected, "{name} {byte:02X}");
            }
        }
    }
}
