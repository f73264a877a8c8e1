//! Splits and builds the few ASN.1 structures that the certificate libraries do not expose.

use x509_parser::asn1_rs::{Any, FromBer};

pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OBJECT_IDENTIFIER: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;
/// The constructed, context-specific tags `[0]` and `[1]`.
pub(crate) const CONTEXT: [u8; 2] = [0xA0, 0xA1];

/// A BER-encoded ASN.1 value.
#[derive(Clone, Copy)]
pub(crate) struct Element<'a> {
    /// The identifier byte.
    pub(crate) tag: u8,
    pub(crate) content: &'a [u8],
    /// The complete encoding, including the header.
    pub(crate) raw: &'a [u8],
}

impl<'a> Element<'a> {
    /// Returns the first value and the bytes after it.
    pub(crate) fn split(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (rest, value) = Any::from_ber(bytes).ok()?;
        let raw = &bytes[..bytes.len() - rest.len()];
        Some((Self { tag: *raw.first()?, content: value.data, raw }, rest))
    }

    /// Returns the nested values, up to the first invalid one.
    pub(crate) fn children(self) -> Vec<Self> {
        let (mut children, mut rest) = (Vec::new(), self.content);
        while let Some((child, after)) = Self::split(rest) {
            children.push(child);
            rest = after;
        }
        children
    }
}

/// Returns the fields of the sequence at the start of `bytes`. The result is empty if there is no sequence.
pub(crate) fn fields(bytes: &[u8]) -> Vec<Element<'_>> {
    let sequence = Element::split(bytes).filter(|(first, _)| first.tag == SEQUENCE);
    sequence.map(|(sequence, _)| sequence.children()).unwrap_or_default()
}

pub(crate) fn encode(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    match without_leading_zeros(&length) {
        [] => vec![tag, 0],
        [short @ ..0x80] => [&[tag, *short], content].concat(),
        long => [&[tag, 0x80 | long.len() as u8], long, content].concat(),
    }
}

/// Returns the shortest form of an unsigned big-endian number.
pub(crate) fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}
