//! The mapping between a code page's codes and Unicode. A code is the bytes of one character as a big-endian number.
//!
//! `tables.bin` holds runs of consecutive codes: a byte of flags, the first code (4 bytes), a length (2 bytes), and that
//! many UTF-16 units, all big-endian.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Buf;
use encoding_rs::{Encoding, GB18030};

static RUNS: &[u8] = include_bytes!("tables.bin");

const DECODES: u8 = 1;
const ENCODES: u8 = 2;
/// The run is one code that stands for two characters, such as a kana and a combining mark.
const PAIR: u8 = 4;

/// Where a page is defined.
#[derive(Debug)]
pub(super) enum Source {
    Library(&'static Encoding),
    /// The parts of `tables.bin` with its single-byte and multi-byte codes.
    Runs([Range<usize>; 2]),
}

#[derive(Debug)]
pub(super) struct Table {
    characters: NumberMap<char>,
    codes: NumberMap<u32>,
    pub(super) pairs: Vec<(u32, [char; 2])>,
    /// The length of the codes that start with each byte.
    lengths: [u8; 256],
    /// Whether the page has GB 18030's four-byte codes, which are too many to list.
    is_gb_18030: bool,
    pub(super) is_single_byte: bool,
    /// Whether ASCII text is the same in this page.
    pub(super) extends_ascii: bool,
}

impl Table {
    pub(super) fn load(source: &Source) -> Self {
        let mut table = Self {
            characters: NumberMap::default(),
            codes: NumberMap::default(),
            pairs: Vec::new(),
            lengths: [1; 256],
            is_gb_18030: false,
            is_single_byte: true,
            extends_ascii: false,
        };
        match source {
            Source::Library(encoding) => table.add_encoding(encoding),
            Source::Runs(parts) => {
                for part in parts {
                    table.add_runs(&RUNS[part.clone()]);
                }
            }
        }
        table.extends_ascii = (0..0x80).all(|code| table.character(code) == char::from_u32(code));
        table
    }

    pub(super) fn character(&self, code: u32) -> Option<char> {
        if self.is_gb_18030 && code > 0xFFFF {
            return decode_one(GB18030, &code.to_be_bytes());
        }
        self.characters.get(code)
    }

    pub(super) fn code(&self, character: char) -> Option<u32> {
        let listed = self.codes.get(character.into());
        if listed.is_some() || !self.is_gb_18030 {
            return listed;
        }
        let mut utf8 = [0; 4];
        let (bytes, _, is_unmappable) = GB18030.encode(character.encode_utf8(&mut utf8));
        (!is_unmappable).then(|| code_of(&bytes))
    }

    /// Returns the length of the first code in a page without shifts. `bytes` must not be empty.
    pub(super) fn code_length(&self, bytes: &[u8]) -> usize {
        match bytes {
            [0x81..=0xFE, b'0'..=b'9', ..] if self.is_gb_18030 => 4,
            _ => self.lengths[usize::from(bytes[0])].into(),
        }
    }

    fn add_encoding(&mut self, encoding: &'static Encoding) {
        self.is_gb_18030 = encoding == GB18030;
        for first in 0..=u8::MAX {
            if let Some(character) = decode_one(encoding, &[first]) {
                // The library also reads Windows's euro sign, for which GB 18030 has another code.
                let flags = if self.is_gb_18030 && !first.is_ascii() { DECODES } else { DECODES | ENCODES };
                self.add(flags, first.into(), character);
            } else if !encoding.is_single_byte() {
                for bytes in (0..=u8::MAX).map(|second| [first, second]) {
                    if let Some(character) = decode_one(encoding, &bytes) {
                        self.add(DECODES | ENCODES, code_of(&bytes), character);
                    }
                }
            }
        }
    }

    fn add_runs(&mut self, mut runs: &[u8]) {
        while runs.has_remaining() {
            let flags = runs.get_u8();
            let first = runs.get_u32();
            let length = runs.get_u16();
            let characters =
                Vec::from_iter(char::decode_utf16((0..length).map(|_| runs.get_u16())).flatten());
            if flags & PAIR != 0 {
                self.pairs.push((first, [characters[0], characters[1]]));
                continue;
            }
            for (code, character) in (first..).zip(characters) {
                self.add(flags, code, character);
            }
        }
    }

    fn add(&mut self, flags: u8, code: u32, character: char) {
        if flags & DECODES != 0 {
            self.characters.insert(code, character);
        }
        if flags & ENCODES != 0 && self.codes.get(character.into()).is_none() {
            self.codes.insert(character.into(), code);
        }
        if code > 0xFF {
            let length = length_of(code);
            self.lengths[usize::from(code.to_be_bytes()[4 - length])] = length as u8;
            self.is_single_byte = false;
        }
    }
}

pub(super) fn code_of(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0, |code, byte| code << 8 | u32::from(*byte))
}

/// Returns the number of bytes in a code.
pub(super) fn length_of(code: u32) -> usize {
    (code | 1).ilog2() as usize / 8 + 1
}

fn decode_one(encoding: &'static Encoding, bytes: &[u8]) -> Option<char> {
    encoding.decode_without_bom_handling_and_without_replacement(bytes)?.chars().next()
}

/// A map that indexes its 16-bit keys directly. Longer ones are rare in text.
#[derive(Debug, Default)]
struct NumberMap<T> {
    short: Vec<Option<T>>,
    long: BTreeMap<u32, T>,
}

impl<T: Copy> NumberMap<T> {
    fn get(&self, key: u32) -> Option<T> {
        self.short.get(key as usize).copied().unwrap_or_else(|| self.long.get(&key).copied())
    }

    fn insert(&mut self, key: u32, value: T) {
        if key > 0xFFFF {
            self.long.insert(key, value);
        } else {
            self.short.resize(self.short.len().max(key as usize + 1), None);
            self.short[key as usize] = Some(value);
        }
    }
}
