//! Single-byte code pages by CCSID: mappings between bytes and characters, and a lossless mapping to ISO
//! 8859-1 for names. UTF-8 and UTF-16 are in `charset`.

use std::sync::OnceLock;

use super::ascii::{CP437, CP850, CP923, CP1250, CP1252};
use super::ebcdic::{CP37, CP273, CP277, CP278, CP280, CP284, CP285, CP297, CP500, CP871, CP1047};

/// A single-byte code page.
#[derive(Debug)]
pub(crate) struct Page {
    ccsid: i32,
    /// The code point of each byte; [`UNDEFINED`] where there is none.
    codes: [u16; 256],
    /// The page's family: EBCDIC, ISO 8859, or another extension of ASCII.
    pub(crate) family: Family,
    reverse: OnceLock<ReverseMap>,
    latin_1_map: OnceLock<Latin1Map>,
}

/// The family of a code page, which determines newline handling and the substitution character.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    Ebcdic,
    Iso,
    Pc,
}

/// The reverse mapping of a code page, from code points to bytes.
#[derive(Debug)]
struct ReverseMap {
    /// The bytes for code points below 256, which cover most lookups.
    low: [Option<u8>; 256],
    /// All pairs of code point and byte, sorted by code point.
    all: Vec<(u16, u8)>,
}

/// A one-to-one mapping between a code page's bytes and ISO 8859-1.
#[derive(Debug)]
pub(crate) struct Latin1Map {
    /// The ISO 8859-1 value of each byte.
    pub(crate) to_latin_1: [u8; 256],
    /// The byte for each ISO 8859-1 value.
    pub(crate) from_latin_1: [u8; 256],
}

const UNDEFINED: u16 = 0xFFFF;
const EURO: u16 = 0x20AC;

impl Page {
    /// Looks up the code page for `ccsid`.
    pub(crate) fn lookup(ccsid: i32) -> Option<&'static Self> {
        PAGES.iter().find(|page| page.ccsid == ccsid)
    }

    /// Returns the character that `byte` encodes, if it is defined.
    pub(crate) fn character(&self, byte: u8) -> Option<char> {
        match self.codes[usize::from(byte)] {
            UNDEFINED => None,
            code => char::from_u32(u32::from(code)),
        }
    }

    /// Returns the byte that encodes `character`, if there is one.
    pub(crate) fn byte(&self, character: char) -> Option<u8> {
        let code = u16::try_from(u32::from(character)).ok()?;
        let reverse = self.reverse.get_or_init(|| {
            let mut all: Vec<_> = self.codes.iter().copied().zip(0..=u8::MAX).collect();
            all.retain(|(code, _)| *code != UNDEFINED);
            all.sort_unstable();
            let mut low = [None; 256];
            for (code, byte) in &all {
                if let Some(slot) = low.get_mut(usize::from(*code)) {
                    *slot = Some(*byte);
                }
            }
            ReverseMap { low, all }
        });
        if let Some(slot) = reverse.low.get(usize::from(code)) {
            return *slot;
        }
        let slot = reverse.all.binary_search_by_key(&code, |(code, _)| *code).ok()?;
        Some(reverse.all[slot].1)
    }

    /// Returns the substitution character SUB, which replaces characters that the page lacks.
    pub(crate) fn substitute(&self) -> u8 {
        if self.family == Family::Ebcdic { 0x3F } else { 0x1A }
    }

    /// Returns the lossless mapping to and from ISO 8859-1 that is used for names and other fixed-length
    /// fields.
    ///
    /// Characters that both sets contain map to each other, and the remaining bytes are paired in order. In
    /// page 850, the 32 box characters pair with the 32 control characters above 0x7F. In an EBCDIC page with
    /// the euro sign, that sign pairs with the currency sign.
    pub(crate) fn latin_1_map(&self) -> &Latin1Map {
        self.latin_1_map.get_or_init(|| {
            let mut map = Latin1Map { to_latin_1: [0; 256], from_latin_1: [0; 256] };
            let mut taken = [false; 256];
            let mut unmapped = Vec::new();
            for byte in 0..=u8::MAX {
                match u8::try_from(self.codes[usize::from(byte)]) {
                    Ok(latin_1) => {
                        map.to_latin_1[usize::from(byte)] = latin_1;
                        map.from_latin_1[usize::from(latin_1)] = byte;
                        taken[usize::from(latin_1)] = true;
                    }
                    Err(_) => unmapped.push(byte),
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

    const fn new(ccsid: i32, family: Family, codes: [u16; 256]) -> Self {
        Self { ccsid, codes, family, reverse: OnceLock::new(), latin_1_map: OnceLock::new() }
    }

    const fn ebcdic(ccsid: i32, latin_1: &[u8; 256]) -> Self {
        Self::new(ccsid, Family::Ebcdic, widen(latin_1))
    }

    const fn ebcdic_with_euro(ccsid: i32, latin_1: &[u8; 256]) -> Self {
        let mut codes = widen(latin_1);
        let mut byte = 0;
        while byte < 256 {
            if codes[byte] == '¤' as u16 {
                codes[byte] = EURO;
            }
            byte += 1;
        }
        Self::new(ccsid, Family::Ebcdic, codes)
    }
}

const fn widen(latin_1: &[u8; 256]) -> [u16; 256] {
    let mut codes = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        codes[byte] = latin_1[byte] as u16;
        byte += 1;
    }
    codes
}

/// The supported one-to-one code pages. 858 is 850 with the euro sign in place of the dotless i. 5348 is
/// IBM's number for 1252 with the euro sign.
static PAGES: [Page; 29] = [
    Page::new(819, Family::Iso, LATIN_1),
    Page::new(437, Family::Pc, with_overrides(LATIN_1, 0x80, CP437)),
    Page::new(850, Family::Pc, with_overrides(LATIN_1, 0x80, CP850)),
    Page::ebcdic(37, &CP37),
    Page::ebcdic(273, &CP273),
    Page::ebcdic(277, &CP277),
    Page::ebcdic(278, &CP278),
    Page::ebcdic(280, &CP280),
    Page::ebcdic(284, &CP284),
    Page::ebcdic(285, &CP285),
    Page::ebcdic(297, &CP297),
    Page::ebcdic(500, &CP500),
    Page::ebcdic(871, &CP871),
    Page::ebcdic(1047, &CP1047),
    Page::ebcdic_with_euro(1140, &CP37),
    Page::ebcdic_with_euro(1141, &CP273),
    Page::ebcdic_with_euro(1142, &CP277),
    Page::ebcdic_with_euro(1143, &CP278),
    Page::ebcdic_with_euro(1144, &CP280),
    Page::ebcdic_with_euro(1145, &CP284),
    Page::ebcdic_with_euro(1146, &CP285),
    Page::ebcdic_with_euro(1147, &CP297),
    Page::ebcdic_with_euro(1148, &CP500),
    Page::ebcdic_with_euro(1149, &CP871),
    Page::new(858, Family::Pc, with_overrides(with_overrides(LATIN_1, 0x80, CP850), 0xD5, "€")),
    Page::new(923, Family::Iso, LATIN_9),
    Page::new(1250, Family::Pc, with_overrides(LATIN_1, 0x80, CP1250)),
    Page::new(1252, Family::Pc, with_overrides(LATIN_1, 0x80, CP1252)),
    Page::new(5348, Family::Pc, with_overrides(LATIN_1, 0x80, CP1252)),
];

/// CCSID 367, 7-bit ASCII. It is kept out of [`PAGES`] because those are all one-to-one.
pub(crate) static ASCII: Page = Page::new(367, Family::Iso, {
    let mut codes = LATIN_1;
    let mut byte = 0x80;
    while byte < 256 {
        codes[byte] = UNDEFINED;
        byte += 1;
    }
    codes
});

const LATIN_1: [u16; 256] = {
    let mut codes = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        codes[byte] = byte as u16;
        byte += 1;
    }
    codes
};

const LATIN_9: [u16; 256] = {
    let mut codes = LATIN_1;
    let mut next = 0;
    while next < CP923.len() {
        let (byte, character) = CP923[next];
        codes[byte as usize] = character as u16;
        next += 1;
    }
    codes
};

/// Returns `codes` with the entries starting at `first` replaced by `characters`. Each character must take at
/// most three bytes in UTF-8.
const fn with_overrides(mut codes: [u16; 256], first: usize, characters: &str) -> [u16; 256] {
    let bytes = characters.as_bytes();
    let (mut at, mut byte) = (0, first);
    while at < bytes.len() {
        let lead = bytes[at] as u16;
        let (code, length) = if lead < 0x80 {
            (lead, 1)
        } else if lead < 0xE0 {
            ((lead & 0x1F) << 6 | (bytes[at + 1] & 0x3F) as u16, 2)
        } else {
            ((lead & 0x0F) << 12 | ((bytes[at + 1] & 0x3F) as u16) << 6 | (bytes[at + 2] & 0x3F) as u16, 3)
        };
        codes[byte] = code;
        byte += 1;
        at += length;
    }
    codes
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io::Write;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn pages_are_complete_and_one_to_one() {
        for page in &PAGES {
            let codes: BTreeSet<_> = page.codes.iter().collect();
            assert_eq!(codes.len(), 256, "{}", page.ccsid);
            assert!(!codes.contains(&UNDEFINED), "{}", page.ccsid);
            for byte in 0..=255 {
                let character = page.character(byte).unwrap();
                assert_eq!(page.byte(character), Some(byte), "{} {byte:02X}", page.ccsid);
            }
            assert_eq!(Page::lookup(page.ccsid).unwrap().ccsid, page.ccsid);
            assert_eq!((page.byte('€').is_some(), page.byte('漢')), (page.codes.contains(&EURO), None));
        }
    }

    #[test]
    fn latin_1_mapping_is_lossless() {
        for page in PAGES.iter().chain([&ASCII]) {
            let map = page.latin_1_map();
            for byte in 0..=255_u8 {
                let latin_1 = map.to_latin_1[usize::from(byte)];
                assert_eq!(map.from_latin_1[usize::from(latin_1)], byte, "{} {byte:02X}", page.ccsid);
                let same = page.character(byte) == Some(char::from(latin_1));
                let has_none = page.character(byte).is_none_or(|character| u32::from(character) > 0xFF);
                assert!(same || (has_none && latin_1 >= 0x80), "{} {byte:02X}", page.ccsid);
            }
        }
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
            let page = Page::lookup(ccsid).unwrap();
            let found: Vec<_> = "$#@![]{}".chars().map(|character| page.byte(character).unwrap()).collect();
            assert_eq!(found, bytes, "{ccsid}");
        }
        for (ccsid, euro) in
            [(1140, 0x9F), (1141, 0x9F), (1142, 0x5A), (1143, 0x5A), (858, 0xD5), (923, 0xA4), (1252, 0x80)]
        {
            assert_eq!(Page::lookup(ccsid).unwrap().byte('€'), Some(euro), "{ccsid}");
        }
        assert_eq!(Page::lookup(1144).unwrap().byte('¤'), None);
        assert!(Page::lookup(943).is_none() && Page::lookup(0).is_none() && Page::lookup(-1).is_none());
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
        let pairs = output.stdout.chunks_exact(2);
        output.status.success().then(|| pairs.map(|pair| u16::from_be_bytes([pair[0], pair[1]])).collect())
    }

    /// The bytes where glibc's iconv differs from IBM's registry: it has a capital for the small thorn, É for
    /// the backslash, and an overline for the macron. Its derived pages 1143, 1146 and 1149 match the tables
    /// here.
    const ICONV_DIFFERENCES: &[(i32, &[u8])] = &[(278, &[0x71, 0xE0]), (285, &[0xA1]), (871, &[0x4A, 0xC0])];

    #[suite::tools]
    #[test]
    fn pages_match_iconv() {
        for page in &PAGES {
            let name = match page.ccsid {
                37 => "CP037".to_owned(),
                923 => "ISO-8859-15".to_owned(),
                1250 | 1252 => format!("CP{}", page.ccsid),
                5348 => "CP1252".to_owned(),
                ccsid => format!("IBM{ccsid}"),
            };
            let known = ICONV_DIFFERENCES
                .iter()
                .find(|(ccsid, _)| *ccsid == page.ccsid)
                .map_or(&[][..], |(_, bytes)| *bytes);
            let windows = name.starts_with("CP125");
            let input: Vec<u8> = (0..=255_u8)
                .filter(|byte| !known.contains(byte))
                .filter(|byte| !windows || !(0x80..0xA0).contains(&page.codes[usize::from(*byte)]))
                .collect();
            let Some(expected) = iconv(&name, &input) else { continue };
            assert_eq!(expected.len(), input.len(), "{name}");
            for (byte, expected) in input.iter().zip(expected) {
                assert_eq!(page.codes[usize::from(*byte)], expected, "{name} {byte:02X}");
            }
        }
    }
}
