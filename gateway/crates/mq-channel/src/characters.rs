//! Code page conversion for MQI text that is not a field of a structure: character attributes, status
//! characters and credentials. On the wire, this text is in the conversation's code page.

use std::borrow::Cow;

use mq_wire::{Ccsid, Selector, decode_field, decode_text, encode_field, encode_text};

/// Converts the character attributes of MQINQ or MQSET from the wire's code page to ISO 8859-1.
pub(crate) fn decode(chars: &[u8], selectors: &[Selector], ccsid: Ccsid) -> Vec<u8> {
    let mut chars = convert_attributes(chars, selectors, |field| decode_field(field, ccsid));
    chars.iter_mut().filter(|byte| **byte == 0).for_each(|byte| *byte = b' ');
    chars
}

/// Converts the character attributes of MQINQ or MQSET from ISO 8859-1 to the wire's code page.
pub(crate) fn encode(chars: &[u8], selectors: &[Selector], ccsid: Ccsid) -> Vec<u8> {
    convert_attributes(chars, selectors, |field| encode_field(field, ccsid))
}

/// Converts one status character from the wire.
pub(crate) fn decode_byte(byte: u8, ccsid: Ccsid) -> u8 {
    decode(&[byte], &[], ccsid)[0]
}

/// Converts one status character to the wire.
pub(crate) fn encode_byte(byte: u8, ccsid: Ccsid) -> u8 {
    encode(&[if byte == 0 { b' ' } else { byte }], &[], ccsid)[0]
}

/// Converts a user id or password from the wire to UTF-8. Unless the code page is EBCDIC, valid UTF-8 is
/// accepted unchanged, because some clients send credentials without converting them.
pub(crate) fn decode_credential(bytes: &[u8], ccsid: Ccsid) -> Cow<'_, str> {
    let verbatim = str::from_utf8(bytes).ok().filter(|_| !ccsid.is_ebcdic());
    let text = verbatim.map(Cow::Borrowed).or_else(|| decode_text(bytes, ccsid));
    text.unwrap_or_else(|| mq_wire::field_text(bytes))
}

/// Converts a user id or password to the wire's code page. If the code page cannot represent it, returns the
/// bytes unchanged, or `None` for EBCDIC, where even the letters would be misread.
pub(crate) fn encode_credential(bytes: &[u8], ccsid: Ccsid) -> Option<Cow<'_, [u8]>> {
    let converted = str::from_utf8(bytes).ok().and_then(|text| encode_text(text, ccsid));
    converted.or_else(|| (!ccsid.is_ebcdic()).then_some(Cow::Borrowed(bytes)))
}

/// Returns the character set of a password. IBM's Java client uses ISO 8859-1 for every code page that
/// extends ASCII.
pub(crate) fn password_ccsid(conversation: Ccsid) -> Ccsid {
    if conversation.is_ebcdic() || conversation == Ccsid::UTF_8 { conversation } else { Ccsid::LATIN_1 }
}

/// Converts each attribute separately, so that text which grows or shrinks in UTF-8 does not shift the next
/// attribute.
fn convert_attributes(chars: &[u8], selectors: &[Selector], convert: impl Fn(&mut [u8])) -> Vec<u8> {
    let mut chars = chars.to_vec();
    let mut rest = &mut chars[..];
    for length in selectors.iter().filter_map(|selector| attribute_length(*selector)) {
        let (field, tail) = rest.split_at_mut(length.min(rest.len()));
        convert(field);
        rest = tail;
    }
    convert(rest);
    chars
}

/// Returns the length of a character attribute (the MQ_*_LENGTH constants); `None` for an integer attribute.
fn attribute_length(selector: Selector) -> Option<usize> {
    Some(match selector.0 {
        ..=2000 => return None,
        // Application id.
        2001 => 256,
        // Environment data, user data, channel auto-definition exit, cluster workload exit, custom.
        2007 | 2021 | 2026 | 2033 | 2119 => 128,
        // Descriptions, trigger data, certificate label.
        2009 | 2011 | 2013 | 2014 | 2023 | 2121 => 64,
        // Cluster workload data.
        2034 => 32,
        // Cluster channel name.
        2124 => 20,
        // Dates, coupling facility structure.
        2004 | 2027 | 2039 => 12,
        // Times, storage class, version.
        2005 | 2022 | 2028 | 2120 => 8,
        // Queue sharing group.
        2040 => 4,
        // The names in a namelist, which have no fixed total length.
        2020 => usize::MAX,
        _ => 48,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_attributes_in_every_code_page() {
        for (ccsid, bytes) in
            [(819, b"Q1\xE9 "), (850, b"Q1\x82 "), (500, b"\xD8\xF1\x51\x40"), (1208, b"Q1\xC3\xA9")]
        {
            assert_eq!(encode(b"Q1\xE9 ", &[], Ccsid(ccsid)), bytes, "{ccsid}");
            assert_eq!(decode(bytes, &[], Ccsid(ccsid)), b"Q1\xE9 ", "{ccsid}");
        }
        assert_eq!(decode(b"Q1\0", &[], Ccsid::LATIN_1), b"Q1 ", "zero bytes are padding");
    }

    #[test]
    fn utf_8_does_not_shift_the_next_attribute() {
        let selectors = [2013, 3, 2016].map(Selector);
        let wire = format!("{:63}{:48}", "é", "Q1");
        let decoded = decode(wire.as_bytes(), &selectors, Ccsid::UTF_8);
        assert_eq!((decoded[0], &decoded[64..66]), (0xE9, &b"Q1"[..]));
        assert_eq!(encode(&decoded, &selectors, Ccsid::UTF_8), wire.as_bytes());
    }

    #[test]
    fn credentials_round_trip_or_are_rejected() {
        for ccsid in [819, 850, 1208, 500, 273].map(Ccsid) {
            let wire = encode_credential("pä$$wort".as_bytes(), ccsid).unwrap();
            assert_eq!(decode_credential(&wire, ccsid), "pä$$wort");
        }
        assert_eq!(decode_credential("pä€".as_bytes(), Ccsid::LATIN_1), "pä€");
        assert_eq!(encode_credential("€".as_bytes(), Ccsid(500)), None);
    }
}
