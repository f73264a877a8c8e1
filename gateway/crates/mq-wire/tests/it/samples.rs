//! Checks that every structure and body round-trips in every coding, rejects truncation, and never panics on
//! arbitrary input.

use bytes::{Bytes, BytesMut};
use mq_wire::samples::{Sample, all_samples};
use mq_wire::{
    ByteOrder, Ccsid, Coding, ConvertOptions, DataDescription, EbcdicNewline, Encoding, FormatName, Mqrfh2,
    Reason, Writer, convert_message, fuzz,
};
use proptest::prelude::*;

#[test]
fn every_sample_round_trips() {
    let samples = all_samples();
    assert!(samples.len() > 150, "{} samples are too few", samples.len());
    for Sample { name, bytes, coding, decode, .. } in samples {
        assert_eq!(decode(&bytes, coding), Ok(bytes), "{name} in {coding:?}");
    }
}

#[test]
fn invalid_truncations_are_rejected() {
    for Sample { name, bytes, coding, decode, legal_at } in all_samples() {
        for length in 0..bytes.len() {
            match decode(&bytes[..length], coding) {
                Ok(shorter) => {
                    assert!(legal_at(length), "{name} truncated at {length} in {coding:?}");
                    assert_eq!(shorter, bytes[..length], "{name} truncated at {length} in {coding:?}");
                }
                Err(error) => {
                    assert!(!legal_at(length), "{name} truncated at {length} in {coding:?}: {error}");
                    assert!(!error.structure.is_empty() && !error.field.is_empty(), "{name}: {error:?}");
                    assert!(error.offset <= length, "{name} truncated at {length}: {error}");
                }
            }
        }
    }
}

#[test]
fn rejects_corrupt_structure_identifier() {
    for Sample { name, mut bytes, coding, decode, .. } in all_samples() {
        if !name.starts_with("MQ") && !["ID", "UID", "CAUT"].contains(&name) {
            continue;
        }
        let versioned = name.contains("version") || ["MQMDE", "MQXQH", "MQDLH"].contains(&name);
        if versioned || !name.starts_with("MQ") {
            bytes[0] ^= 0xFF;
            let error = decode(&bytes, coding).unwrap_err();
            assert_eq!((error.field, error.offset), ("StrucId", 0), "{name}");
        }
    }
}

/// Returns options that convert to big-endian EBCDIC, or otherwise to little-endian Latin-1.
fn options(ebcdic: bool) -> ConvertOptions {
    let (encoding, ccsid) =
        if ebcdic { (Encoding::BIG, Ccsid(500)) } else { (Encoding::LITTLE, Ccsid::LATIN_1) };
    let (q_mgr_ccsid, newline) = (Ccsid::LATIN_1, EbcdicNewline::Table);
    ConvertOptions {
        encoding,
        ccsid,
        q_mgr_ccsid,
        buffer_length: usize::MAX,
        accept_truncated: false,
        newline,
    }
}

#[test]
fn every_message_conversion_round_trips() {
    for (format, coding, bytes) in fuzz::messages() {
        let ebcdic = coding.ccsid.is_ebcdic();
        let encoding = if coding.order == ByteOrder::Big { Encoding::BIG } else { Encoding::LITTLE };
        let source = DataDescription { format, encoding, ccsid: coding.ccsid };
        let converted = convert_message(source, &Bytes::from(bytes.clone()), &options(!ebcdic));
        assert_eq!(converted.warning, Reason::NONE, "{format} in {coding:?}");
        let back = ConvertOptions { encoding, ccsid: coding.ccsid, ..options(ebcdic) };
        let back = convert_message(converted.described, &converted.data, &back);
        assert_eq!(
            (back.warning, back.described, &back.data[..]),
            (Reason::NONE, source, &bytes[..]),
            "{format} in {coding:?}"
        );
    }
}

#[test]
fn converting_truncated_messages_never_panics() {
    for (format, _, bytes) in fuzz::messages() {
        for length in 0..bytes.len() {
            fuzz::conversion_with_format(format, &bytes[..length]);
        }
        fuzz::conversion_with_format(format, &bytes);
    }
}

/// Generates a sample with a few bytes changed, removed or appended.
fn mutated_sample() -> impl Strategy<Value = Vec<u8>> {
    let samples = all_samples();
    let changes = prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..8);
    (0..samples.len(), changes, any::<prop::sample::Index>(), prop::collection::vec(any::<u8>(), 0..8))
        .prop_map(move |(sample, changes, cut, more)| {
            let mut bytes = samples[sample].bytes.clone();
            for (index, value) in changes {
                let index = index.index(bytes.len());
                bytes[index] = value;
            }
            bytes.truncate(bytes.len() - cut.index(bytes.len()) / 2);
            bytes.extend(more);
            bytes
        })
}

/// Generates a message with a chain of headers and a few bytes changed.
fn header_chain() -> impl Strategy<Value = Vec<u8>> {
    let messages = fuzz::messages();
    let changes = prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4);
    (prop::collection::vec(0..messages.len(), 1..4), changes).prop_map(move |(chosen, changes)| {
        let mut bytes = Vec::new();
        for (at, chosen) in chosen.iter().enumerate() {
            let (_, _, message) = &messages[*chosen];
            // Replace the text after the previous header with the next header.
            bytes.truncate(if at == 0 { 0 } else { bytes.len() - 8 });
            bytes.extend(message);
        }
        for (index, value) in changes {
            let index = index.index(bytes.len());
            bytes[index] = value;
        }
        bytes
    })
}

/// Generates two MQRFH2 headers with valid and invalid folders.
fn folder() -> impl Strategy<Value = Vec<u8>> {
    let token = prop::sample::select(vec![
        "<usr>",
        "</usr>",
        "<a>",
        "</a>",
        "<a dt='i4'>",
        "<b dt=\"r8\">",
        "</b>",
        "<c xsi:nil='true'/>",
        "<psc>",
        "</psc>",
        "<own content='properties'>",
        "</own>",
        "1",
        "x",
        " ",
        "&lt;",
        "&#65;",
        "&",
        "<",
        ">",
        "'",
        "ä",
    ]);
    let inner = prop_oneof![
        prop::collection::vec(token.clone(), 0..8).prop_map(|tokens| tokens.concat()),
        prop::collection::vec(token, 0..4).prop_map(|tokens| format!("<usr>{}</usr>", tokens.concat())),
        Just("<own content='properties'><a dt='i4'>1</a></own>".to_owned()),
        Just("<psc><Command>RegPub</Command></psc>".to_owned()),
    ];
    (prop::collection::vec(inner, 0..4), any::<bool>()).prop_map(|(folders, utf_16)| {
        let name_value_ccsid = if utf_16 { Ccsid::UTF_16 } else { Ccsid::UTF_8 };
        let header =
            Mqrfh2 { name_value_ccsid, folders, format: FormatName::RF_HEADER_2, ..Mqrfh2::default() };
        let mut out = BytesMut::new();
        header.encode(&mut Writer::new(&mut out, Coding::NATIVE));
        [&out[..], &out[..]].concat()
    })
}

/// Generates a complete segment of any type. The body is random or a mutated sample, optionally after an API
/// header.
fn segment() -> impl Strategy<Value = Vec<u8>> {
    let body = prop_oneof![prop::collection::vec(any::<u8>(), 0..600), mutated_sample()];
    (any::<u8>(), 1..3_u8, any::<bool>(), body).prop_map(|(segment_type, order, call, body)| {
        let mut bytes = b"TSH \0\0\0\0".to_vec();
        bytes.extend([order, segment_type, 0x30, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x22, 2, 0, 0, 0x33, 3, 0, 0]);
        if call {
            bytes.extend([0; 16]);
        }
        bytes.extend(body);
        let length = bytes.len() as u32;
        bytes[4..8].copy_from_slice(&length.to_be_bytes());
        bytes
    })
}

proptest! {
    #[test]
    fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
        fuzz::segment(&bytes);
        fuzz::structures(&bytes);
        fuzz::text(&bytes);
        fuzz::conversion(&bytes);
        fuzz::properties(&bytes);
        fuzz::commands(&bytes);
    }

    #[test]
    fn mutated_samples_never_panic(bytes in mutated_sample()) {
        fuzz::segment(&bytes);
        fuzz::structures(&bytes);
        fuzz::commands(&bytes);
    }

    #[test]
    fn arbitrary_header_chains_never_panic(bytes in header_chain()) {
        fuzz::conversion(&bytes);
        fuzz::properties(&bytes);
    }

    #[test]
    fn arbitrary_folders_never_panic(bytes in folder()) {
        fuzz::properties(&bytes);
        fuzz::conversion_with_format(FormatName::RF_HEADER_2, &bytes);
    }

    #[test]
    fn arbitrary_segments_never_panic(bytes in segment()) {
        fuzz::segment(&bytes);
    }
}
