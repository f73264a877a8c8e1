//! Tests of message conversion: each format, each special value, and failures in part of a message.

mod commands;
mod headers;

use bytes::BytesMut;

use super::*;
use crate::{Coding, Mqdlh, QName, Writer, encode_text};

const BIG: Encoding = Encoding::BIG;
const LITTLE: Encoding = Encoding::LITTLE;
const EBCDIC: Ccsid = Ccsid(500);
const LATIN_1: Ccsid = Ccsid(819);

fn description(format: FormatName, encoding: Encoding, ccsid: Ccsid) -> DataDescription {
    DataDescription { format, encoding, ccsid }
}

fn options(encoding: Encoding, ccsid: Ccsid) -> ConvertOptions {
    ConvertOptions {
        encoding,
        ccsid,
        q_mgr_ccsid: LATIN_1,
        buffer_length: 100_000,
        accept_truncated: false,
        newline: EbcdicNewline::NlToLf,
    }
}

/// Converts `data` from big-endian EBCDIC to little-endian Latin-1.
fn convert_from_ebcdic(format: FormatName, data: &[u8]) -> ConvertedMessage {
    let source = description(format, BIG, EBCDIC);
    convert_message(source, &Bytes::copy_from_slice(data), &options(LITTLE, LATIN_1))
}

fn encoded(coding: Coding, write: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut out = BytesMut::new();
    write(&mut Writer::new(&mut out, coding));
    out.to_vec()
}

fn coding(encoding: Encoding, ccsid: Ccsid) -> Coding {
    Coding::new(encoding, ccsid)
}

fn ebcdic(text: &str) -> Vec<u8> {
    encode_text(text, EBCDIC).unwrap().into_owned()
}

/// Encodes `parts` twice: as big-endian EBCDIC and as little-endian Latin-1.
fn encode_both(parts: &[Part<'_>]) -> (Vec<u8>, Vec<u8>) {
    let (mut big, mut little) = (Vec::new(), Vec::new());
    for part in parts {
        match part {
            I(value) => {
                big.extend(value.to_be_bytes());
                little.extend(value.to_le_bytes());
            }
            T(text) => {
                big.extend(ebcdic(text));
                little.extend(encode_text(text, LATIN_1).unwrap().iter());
            }
            B(bytes) => {
                big.extend(*bytes);
                little.extend(*bytes);
            }
        }
    }
    (big, little)
}

enum Part<'a> {
    I(i32),
    T(&'a str),
    B(&'a [u8]),
}
use Part::{B, I, T};

#[test]
fn converts_string_message() {
    let found = convert_from_ebcdic(FormatName::STRING, &ebcdic("Hallo, Welt!"));
    assert_eq!(found.data, &b"Hallo, Welt!"[..]);
    assert_eq!(
        (found.described, found.warning),
        (description(FormatName::STRING, LITTLE, LATIN_1), Reason::NONE)
    );
}

#[test]
fn matching_data_is_not_copied() {
    let data = Bytes::from_static(b"\x80\x81 broken whatever it says it is");
    for format in [FormatName::STRING, FormatName::ADMIN, FormatName::NONE, FormatName::RF_HEADER_2] {
        let source = description(format, LITTLE, Ccsid(806));
        let found = convert_message(source, &data, &options(LITTLE, Ccsid(806)));
        assert_eq!((found.described, found.warning), (source, Reason::NONE), "{format}");
        assert_eq!(found.data.as_ptr(), data.as_ptr(), "{format}");
    }
    // The encoding differs, but text contains no numbers.
    let source = description(FormatName::STRING, BIG, LATIN_1);
    let found = convert_message(source, &data, &options(LITTLE, LATIN_1));
    assert_eq!(
        (found.described, found.warning),
        (description(FormatName::STRING, LITTLE, LATIN_1), Reason::NONE)
    );
    assert_eq!(found.data.as_ptr(), data.as_ptr());
    // An empty message has nothing to convert.
    let source = description(FormatName::NONE, BIG, EBCDIC);
    let found = convert_message(source, &Bytes::new(), &options(LITTLE, LATIN_1));
    assert_eq!((found.described, found.warning), (source, Reason::NONE));
}

#[test]
fn ccsid_zero_means_queue_manager_ccsid() {
    let source = description(FormatName::STRING, LITTLE, Ccsid::Q_MGR);
    let data = Bytes::from_static(b"\xE4");
    let found = convert_message(source, &data, &options(LITTLE, Ccsid::UTF_8));
    assert_eq!(found.data, "ä".as_bytes());
    let source = description(FormatName::STRING, LITTLE, Ccsid::UTF_8);
    let found = convert_message(source, &Bytes::from_static("ä".as_bytes()), &options(LITTLE, Ccsid::Q_MGR));
    assert_eq!(found.data, data);
    assert_eq!(found.described.ccsid, LATIN_1);
}

#[test]
fn utf_16_uses_encoding_byte_order() {
    let source = description(FormatName::STRING, BIG, Ccsid(1200));
    let data = Bytes::from_static(b"\0A\x20\xAC");
    let found = convert_message(source, &data, &options(LITTLE, Ccsid(1200)));
    assert_eq!(found.data, &b"A\0\xAC\x20"[..]);
    let found = convert_message(source, &data, &options(BIG, Ccsid(13488)));
    assert_eq!((&found.data, found.described.ccsid), (&data, Ccsid(13488)));
    let found = convert_message(source, &data, &options(LITTLE, Ccsid::UTF_8));
    assert_eq!(found.data, "A€".as_bytes());
    let found = convert_message(source, &data, &options(LITTLE, LATIN_1));
    assert_eq!((&found.data[..], found.warning), (&b"A\x1A"[..], Reason::NONE));
}

#[test]
fn unconvertible_data_is_returned_with_reason() {
    let text = FormatName::STRING;
    for (source, to, data, reason) in [
        (description(FormatName::NONE, BIG, EBCDIC), (LITTLE, LATIN_1), &b"x"[..], Reason::FORMAT_ERROR),
        (
            description(FormatName::truncated("MYFORMAT"), BIG, EBCDIC),
            (LITTLE, LATIN_1),
            b"x",
            Reason::FORMAT_ERROR,
        ),
        (description(FormatName::COMMAND_1, BIG, EBCDIC), (LITTLE, LATIN_1), b"x", Reason::FORMAT_ERROR),
        (description(text, BIG, Ccsid(806)), (LITTLE, LATIN_1), b"x", Reason::SOURCE_CCSID_ERROR),
        (description(text, BIG, Ccsid::EMBEDDED), (LITTLE, LATIN_1), b"x", Reason::SOURCE_CCSID_ERROR),
        (description(text, BIG, EBCDIC), (LITTLE, Ccsid(806)), b"x", Reason::TARGET_CCSID_ERROR),
        (description(text, BIG, EBCDIC), (LITTLE, Ccsid::INHERIT), b"x", Reason::TARGET_CCSID_ERROR),
        (
            description(text, Encoding(0x113), EBCDIC),
            (LITTLE, LATIN_1),
            b"x",
            Reason::SOURCE_INTEGER_ENC_ERROR,
        ),
        (
            description(text, Encoding(0x131), EBCDIC),
            (LITTLE, LATIN_1),
            b"x",
            Reason::SOURCE_DECIMAL_ENC_ERROR,
        ),
        (description(text, Encoding(0x511), EBCDIC), (LITTLE, LATIN_1), b"x", Reason::SOURCE_FLOAT_ENC_ERROR),
        (description(text, BIG, EBCDIC), (Encoding(0x223), LATIN_1), b"x", Reason::TARGET_INTEGER_ENC_ERROR),
        (description(text, BIG, EBCDIC), (Encoding(0x232), LATIN_1), b"x", Reason::TARGET_DECIMAL_ENC_ERROR),
        (description(text, BIG, EBCDIC), (Encoding(0x522), LATIN_1), b"x", Reason::TARGET_FLOAT_ENC_ERROR),
        (
            description(text, Encoding(0), Ccsid(1200)),
            (LITTLE, LATIN_1),
            b"\0x",
            Reason::SOURCE_INTEGER_ENC_ERROR,
        ),
        (description(text, BIG, EBCDIC), (Encoding(0), Ccsid(1200)), b"x", Reason::TARGET_INTEGER_ENC_ERROR),
        (description(text, BIG, Ccsid::UTF_8), (LITTLE, LATIN_1), b"a\xC3", Reason::DBCS_ERROR),
        (description(text, BIG, Ccsid(1200)), (LITTLE, LATIN_1), b"\0a\0", Reason::DBCS_ERROR),
    ] {
        let data = Bytes::copy_from_slice(data);
        let found = convert_message(source, &data, &options(to.0, to.1));
        assert_eq!(
            found,
            ConvertedMessage { described: source, data: data.clone(), warning: reason },
            "{source:?} to {to:?}"
        );
    }
    // An undefined encoding does not matter for text.
    let found = convert_message(
        description(text, Encoding(0), EBCDIC),
        &Bytes::from_static(b"\xC1"),
        &options(LITTLE, LATIN_1),
    );
    assert_eq!((&found.data[..], found.warning), (&b"A"[..], Reason::NONE));
}

#[test]
fn message_outgrowing_buffer_is_not_converted() {
    let data = Bytes::from_static(b"\xE4\xE4");
    let source = description(FormatName::STRING, LITTLE, LATIN_1);
    let mut to = ConvertOptions { buffer_length: 3, ..options(LITTLE, Ccsid::UTF_8) };
    let found = convert_message(source, &data, &to);
    assert_eq!((found.described, &found.data, found.warning), (source, &data, Reason::CONVERTED_MSG_TOO_BIG));
    to.accept_truncated = true;
    let found = convert_message(source, &data, &to);
    assert_eq!((&found.data[..], found.warning), ("ää".as_bytes(), Reason::NONE));
    to = ConvertOptions { buffer_length: 4, accept_truncated: false, ..to };
    assert_eq!(convert_message(source, &data, &to).warning, Reason::NONE);
    // The caller must reject a message that already exceeded the buffer before conversion.
    to.buffer_length = 1;
    assert_eq!(convert_message(source, &data, &to).warning, Reason::NONE);
}

fn dlh(encoding: Encoding, ccsid: Ccsid, format: FormatName) -> Mqdlh {
    let dest_q_name = QName::new("ORDERS").unwrap();
    Mqdlh { reason: Reason::Q_FULL, dest_q_name, encoding, ccsid, format, ..Mqdlh::default() }
}
