//! Fixed-length, blank-padded character fields, and the name types built on them.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use bytes::{BufMut, BytesMut};

use crate::ccsid::{decode_field, encode_field};
use crate::codec::{Ccsid, Coding, Field};

/// A blank-padded character field of `N` bytes, held in ISO 8859-1 regardless of the wire character set. Zero
/// bytes are accepted as padding when decoding, and are then treated as blanks. Only
/// [`Writer::as_read`](crate::Writer::as_read) writes them back as zeros.
#[derive(Clone, Copy)]
pub struct Chars<const N: usize> {
    bytes: [u8; N],
    /// The offset at which zero padding started in the input, or `u16::MAX` if there was none.
    zero_padding_offset: u16,
}

impl<const N: usize> Chars<N> {
    /// All blanks.
    pub const BLANK: Self = Self { bytes: [b' '; N], zero_padding_offset: u16::MAX };

    /// Creates a field from raw bytes. The first zero byte and everything after it become blanks.
    pub fn from_bytes(mut bytes: [u8; N]) -> Self {
        // Scan without an early exit so that the loop vectorizes. Most fields contain no zero.
        if !bytes.iter().fold(false, |found, byte| found | (*byte == 0)) {
            return Self { bytes, zero_padding_offset: u16::MAX };
        }
        let end = bytes.iter().position(|byte| *byte == 0).unwrap_or(N);
        bytes[end..].fill(b' ');
        Self { bytes, zero_padding_offset: u16::try_from(end).unwrap_or(u16::MAX) }
    }

    /// Creates a field from a literal, for this crate's constants.
    pub(crate) const fn literal(bytes: &[u8; N]) -> Self {
        Self { bytes: *bytes, zero_padding_offset: u16::MAX }
    }

    /// Creates a field from `text`, padding it with blanks or truncating it to fit. Characters outside
    /// Latin-1 become `?`. [`Chars::text`] returns the part that fit.
    pub fn truncated(text: &str) -> Self {
        let mut bytes = [b' '; N];
        for (byte, character) in bytes.iter_mut().zip(text.chars()) {
            *byte = u8::try_from(character).unwrap_or(b'?');
        }
        Self::from_bytes(bytes)
    }

    /// Returns the whole field, including padding.
    pub fn as_bytes(&self) -> &[u8; N] {
        &self.bytes
    }

    /// Returns the field without trailing blanks.
    pub fn trimmed(&self) -> &[u8] {
        trim_blanks(&self.bytes)
    }

    /// Returns `true` if the field contains only blanks.
    pub fn is_blank(&self) -> bool {
        *self == Self::BLANK
    }

    /// Returns the text without trailing blanks. Non-ASCII bytes are decoded as Latin-1.
    pub fn text(&self) -> String {
        self.trimmed().iter().map(|b| char::from(*b)).collect()
    }
}

impl<const N: usize> PartialEq for Chars<N> {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl<const N: usize> Eq for Chars<N> {}

impl<const N: usize> PartialOrd for Chars<N> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<const N: usize> Ord for Chars<N> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.bytes.cmp(&other.bytes)
    }
}

impl<const N: usize> Hash for Chars<N> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.bytes.hash(state);
    }
}

impl<const N: usize> Default for Chars<N> {
    fn default() -> Self {
        Self::BLANK
    }
}

impl<const N: usize> fmt::Display for Chars<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.trimmed();
        match str::from_utf8(bytes) {
            Ok(text) if text.is_ascii() => f.pad(text),
            _ => f.pad(&self.text()),
        }
    }
}

impl<const N: usize> fmt::Debug for Chars<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.text())
    }
}

impl<const N: usize> Field for Chars<N> {
    const LENGTH: usize = N;
    fn read(bytes: &[u8], coding: Coding) -> Self {
        let mut fixed = [0; N];
        fixed.copy_from_slice(&bytes[..N]);
        if coding.ccsid == Ccsid::LATIN_1 {
            return Self::from_bytes(fixed);
        }
        // Locate the zeros before decoding, because `zero_padding_offset` is a wire offset and decoding UTF-8 shifts
        // the bytes.
        let zero_padding_offset = Self::from_bytes(fixed).zero_padding_offset;
        if let Some(padding) = fixed.get_mut(usize::from(zero_padding_offset)..) {
            padding.fill(0);
        }
        decode_field(&mut fixed, coding.ccsid);
        Self { zero_padding_offset, ..Self::from_bytes(fixed) }
    }
    fn write(&self, out: &mut BytesMut, coding: Coding) {
        let mut bytes = self.bytes;
        encode_field(&mut bytes, coding.ccsid);
        out.put_slice(&bytes);
    }
    fn write_as_read(&self, out: &mut BytesMut, coding: Coding) {
        self.write(out, coding);
        let mut zeros = N.saturating_sub(usize::from(self.zero_padding_offset));
        let end = out.len();
        if coding.ccsid == Ccsid::UTF_8 {
            // Bytes that were not valid UTF-8 grow when they are written, and the zeros must not overwrite
            // them.
            zeros = out[end - zeros..].iter().rev().take_while(|byte| **byte == b' ').count();
        }
        out[end - zeros..].fill(0);
    }
}

/// The error for an invalid MQ name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The name has too many characters.
    #[error("{name:?} has more than {max} characters")]
    TooLong {
        /// The rejected name.
        name: String,
        /// The maximum length.
        max: usize,
    },
    /// The name contains a character that is not allowed.
    #[error("{name:?} has the character {found:?}, but names may contain only A-Z a-z 0-9 . / _ %")]
    Character {
        /// The rejected name.
        name: String,
        /// The first invalid character.
        found: char,
    },
    /// The name is empty.
    #[error("the name is blank")]
    Blank,
}

/// Removes trailing blanks. It takes eight at a time, because most of a name's field is padding.
#[doc(hidden)]
#[inline]
pub fn trim_blanks(mut bytes: &[u8]) -> &[u8] {
    while let Some((rest, last)) = bytes.split_last_chunk() {
        let differences = u64::from_le_bytes(*last) ^ u64::from_le_bytes([b' '; 8]);
        if differences != 0 {
            return &bytes[..bytes.len() - differences.leading_zeros() as usize / 8];
        }
        bytes = rest;
    }
    while let [rest @ .., b' '] = bytes {
        bytes = rest;
    }
    bytes
}

/// Returns `true` if `byte` is allowed in an MQ name.
pub const fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'/' | b'_' | b'%')
}

macro_rules! names {
    ($($(#[$meta:meta])* $name:ident: $length:literal;)+) => { $(
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub Chars<$length>);

        impl $name {
            /// An all-blank name, which means that no name is set.
            pub const BLANK: Self = Self(Chars::BLANK);

            /// Parses a name. It must be non-empty, fit the field, and contain only name characters.
            pub fn new(text: &str) -> Result<Self, NameError> {
                if text.is_empty() {
                    return Err(NameError::Blank);
                }
                if let Some(found) = text.chars().find(|c| !c.is_ascii() || !is_name_byte(*c as u8)) {
                    return Err(NameError::Character { name: text.to_owned(), found });
                }
                if text.len() > $length {
                    return Err(NameError::TooLong { name: text.to_owned(), max: $length });
                }
                Ok(Self(Chars::truncated(text)))
            }

            /// Returns `true` if the name contains only blanks.
            pub fn is_blank(&self) -> bool {
                self.0.is_blank()
            }

            /// Returns `true` if the name consists of name characters followed only by blanks. Names decoded
            /// from the wire may be invalid.
            pub fn is_valid(&self) -> bool {
                self.0.trimmed().iter().all(|b| is_name_byte(*b))
            }

            /// Returns the name without trailing blanks.
            pub fn trimmed(&self) -> &[u8] {
                self.0.trimmed()
            }
        }

        impl FromStr for $name {
            type Err = NameError;
            fn from_str(text: &str) -> Result<Self, NameError> {
                Self::new(text)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }

        impl Field for $name {
            const LENGTH: usize = $length;
            fn read(bytes: &[u8], coding: Coding) -> Self {
                Self(Chars::read(bytes, coding))
            }
            fn write(&self, out: &mut BytesMut, coding: Coding) {
                self.0.write(out, coding);
            }
            fn write_as_read(&self, out: &mut BytesMut, coding: Coding) {
                self.0.write_as_read(out, coding);
            }
        }
    )+ };
}

names! {
    /// A queue name (48 bytes).
    QName: 48;
    /// A queue manager name (48 bytes).
    QMgrName: 48;
    /// The name of an object whose type is not known yet (48 bytes).
    ObjectName: 48;
    /// A channel name (20 bytes).
    ChannelName: 20;
}

/// The user identifier in a message descriptor (12 bytes).
pub type UserId = Chars<12>;
/// The name of a putting application (28 bytes).
pub type ApplName = Chars<28>;
/// A format name (8 bytes).
pub type FormatName = Chars<8>;

impl From<ObjectName> for QName {
    fn from(name: ObjectName) -> Self {
        Self(name.0)
    }
}

impl From<QName> for ObjectName {
    fn from(name: QName) -> Self {
        Self(name.0)
    }
}

impl From<QMgrName> for ObjectName {
    fn from(name: QMgrName) -> Self {
        Self(name.0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{ByteOrder, Writer};

    const EBCDIC: Coding = Coding { order: ByteOrder::Big, ccsid: Ccsid(500) };

    fn encoded<T: Field>(value: &T, coding: Coding) -> BytesMut {
        let mut out = BytesMut::new();
        Writer::new(&mut out, coding).field(value);
        out
    }

    #[test]
    fn only_trailing_blanks_are_trimmed_at_every_length() {
        for text in ["", "!", " A", "A        B", "1234567\t", "12345678\u{a0}"] {
            for width in 0..=48 {
                assert_eq!(trim_blanks(format!("{text:width$}").as_bytes()), text.as_bytes());
            }
        }
    }

    #[test]
    fn truncation_never_splits_a_character() {
        assert_eq!(Chars::<4>::truncated("Größe").text(), "Größ");
        assert_eq!(Chars::<4>::truncated("5 €").as_bytes(), b"5 ? ");
        assert_eq!(Chars::<4>::truncated("").as_bytes(), b"    ");
        assert_eq!(Chars::<4>::truncated("a\0bc").as_bytes(), b"a   ");
    }

    #[test]
    fn zero_padding_is_kept_only_on_request() {
        let zeros = Chars::<4>::from_bytes(*b"ab\0\0");
        assert_eq!(zeros, Chars::truncated("ab"));
        assert_eq!(&encoded(&zeros, Coding::NATIVE)[..], b"ab  ");
        let mut out = BytesMut::new();
        Writer::as_read(&mut out, Coding::NATIVE).field(&zeros);
        assert_eq!(&out[..], b"ab\0\0");
    }

    #[test]
    fn non_name_characters_convert_between_code_pages() {
        let field = Chars::<8>::truncated("Größe #1");
        for (ccsid, expected) in [
            (819, &b"Gr\xF6\xDFe #1"[..]),
            (850, b"Gr\x94\xE1e #1"),
            (437, b"Gr\x94\xE1e #1"),
            (500, b"\xC7\x99\xCC\x59\x85\x40\x7B\xF1"),
            (273, b"\xC7\x99\x6A\xA1\x85\x40\x7B\xF1"),
        ] {
            let coding = Coding { order: ByteOrder::Big, ccsid: Ccsid(ccsid) };
            assert_eq!(&encoded(&field, coding)[..], expected, "{ccsid}");
            assert_eq!(Chars::<8>::read(expected, coding), field, "{ccsid}");
        }
    }

    #[test]
    fn invalid_names_report_the_cause() {
        assert_eq!(QName::new(""), Err(NameError::Blank));
        let found = |text: &str| match QName::new(text) {
            Err(NameError::Character { found, .. }) => Some(found),
            _ => None,
        };
        assert_eq!(found("A B"), Some(' '));
        assert_eq!(found("Größe"), Some('ö'));
        assert_eq!(found("A-B"), Some('-'));
        assert!(matches!(ChannelName::new(&"A".repeat(21)), Err(NameError::TooLong { max: 20, .. })));
        assert_eq!(ChannelName::new(&"A".repeat(20)).unwrap().to_string(), "A".repeat(20));
    }

    #[test]
    fn zero_padding_does_not_overwrite_expanded_text() {
        let coding = Coding { order: ByteOrder::Big, ccsid: Ccsid::UTF_8 };
        let mut out = BytesMut::new();
        Writer::as_read(&mut out, coding).field(&Chars::<6>::read(b"\xe4\xf6\0\0\0\0", coding));
        assert_eq!(out, "äö\0\0".as_bytes());
    }

    proptest! {
        #[test]
        fn truncated_text_is_a_prefix(text in ".{0,20}") {
            let field = Chars::<12>::truncated(&text);
            let expected: String = text.chars().take(12).take_while(|c| *c != '\0')
                .map(|c| if u32::from(c) < 256 { c } else { '?' }).collect();
            prop_assert_eq!(field.text(), expected.trim_end_matches(' '));
        }

        #[test]
        fn bytes_round_trip_with_zeros_as_blanks(bytes: [u8; 12]) {
            let field = Chars::from_bytes(bytes);
            let out = encoded(&field, Coding::NATIVE);
            prop_assert_eq!(Chars::<12>::read(&out, Coding::NATIVE), field);
            prop_assert!(!out.contains(&0));
            prop_assert_eq!(Chars::<12>::truncated(&field.text()), field);
        }

        #[test]
        fn single_byte_code_pages_are_lossless(bytes: [u8; 12], ccsid in prop::sample::select(vec![37, 437, 500, 819, 850, 1141, 1252, 943])) {
            let coding = Coding { order: ByteOrder::Big, ccsid: Ccsid(ccsid) };
            let mut out = BytesMut::new();
            Writer::as_read(&mut out, coding).field(&Chars::<12>::read(&bytes, coding));
            let end = bytes.iter().position(|byte| *byte == 0).unwrap_or(12);
            prop_assert_eq!(&out[..end], &bytes[..end]);
        }

        #[test]
        fn names_round_trip_in_ascii_and_ebcdic(text in "[A-Za-z0-9./_%]{1,48}") {
            let name = QName::new(&text).unwrap();
            prop_assert!(name.is_valid() && !name.is_blank());
            prop_assert_eq!(name.to_string(), text);
            for coding in [Coding::NATIVE, EBCDIC] {
                prop_assert_eq!(QName::read(&encoded(&name, coding), coding), name);
            }
        }

        #[test]
        fn only_valid_names_are_accepted(text in ".{0,60}") {
            let valid = !text.is_empty() && text.len() <= 48 && text.bytes().all(is_name_byte);
            prop_assert_eq!(QName::new(&text).is_ok(), valid);
        }
    }
}
