//! Fuzzing entry points. Each accepts arbitrary bytes, and must panic only if a checked property, such as a
//! round trip, is violated.

mod seeds;

use bytes::{Bytes, BytesMut};

pub use self::seeds::messages;

use crate::pcf::Message;
use crate::samples::{CODINGS, all_samples};
use crate::{
    Body, ByteOrder, Ccsid, ConvertOptions, DataDescription, EbcdicNewline, Encoding, Folder, FormatName,
    GetOptions, PropertyControl, Reason, SegmentHeader, Writer, convert_message, decode_text, deliver,
    encode_text, parse_properties, prepend_properties, properties_length, without_properties,
};

#[doc(hidden)]
pub use crate::released::fuzz::*;

/// Decodes the bytes as a segment, and checks that the body round-trips.
pub fn segment(bytes: &[u8]) {
    let Ok(Some((header, length))) = SegmentHeader::peek(bytes, 32_766) else { return };
    let Some(body) = bytes.get(header.length()..length) else { return };
    for fap_level in [1, 12, 17] {
        let Ok(decoded) = Body::decode(&header, &Bytes::copy_from_slice(body), fap_level) else { continue };
        let mut out = BytesMut::new();
        decoded.encode(&mut Writer::as_read(&mut out, header.coding()));
        assert!(
            Body::decode(&header, &out.freeze(), fap_level) == Ok(decoded),
            "the value changed in a round trip"
        );
    }
}

/// Decodes the bytes as every structure and body in every coding, and checks that each result round-trips.
pub fn structures(bytes: &[u8]) {
    for sample in all_samples() {
        for coding in CODINGS {
            let Ok(once) = (sample.decode)(bytes, coding) else { continue };
            // The ID and UID structures may end in the middle of a name. A name that is invalid UTF-8 grows
            // when it is encoded, so the structure can then end in the middle of a character.
            if matches!(sample.name, "ID" | "UID")
                && coding.ccsid == Ccsid::UTF_8
                && matches!(once.last(), Some(0xC2 | 0xC3))
            {
                continue;
            }
            assert!(
                (sample.decode)(&once, coding) == Ok(once),
                "{}: the value changed in a round trip",
                sample.name
            );
        }
    }
}

/// Decodes the bytes as text in a range of character sets, and checks that the text round-trips.
pub fn text(bytes: &[u8]) {
    for ccsid in [819, 1208, 1200, 367, 437, 850, 923, 1252, 37, 500, 1047, 1141, 0, -1, 806].map(Ccsid) {
        if let Some(text) = decode_text(bytes, ccsid) {
            assert!(encode_text(&text, ccsid).as_deref() == Some(bytes), "text of {} differs", ccsid.0);
        }
    }
}

/// Converts the bytes as a message of every format.
pub fn conversion(bytes: &[u8]) {
    for format in FormatName::BUILT_IN.iter().chain([&FormatName::NONE]) {
        conversion_with_format(*format, bytes);
    }
}

/// Converts the bytes as a message of `format`. Checks that growth is bounded, and that a conversion without
/// a warning is idempotent.
pub fn conversion_with_format(format: FormatName, bytes: &[u8]) {
    const ENCODING_PAIRS: [(Encoding, Encoding); 3] = [
        (Encoding::BIG, Encoding::LITTLE),
        (Encoding::LITTLE, Encoding::BIG),
        (Encoding::LITTLE, Encoding::LITTLE),
    ];
    const CCSID_PAIRS: [(i32, i32); 8] =
        [(819, 500), (500, 819), (819, 1208), (1208, 1200), (37, 1200), (1200, 819), (-1, 819), (0, 850)];
    let data = Bytes::copy_from_slice(bytes);
    for ((source, target), (from, to)) in
        ENCODING_PAIRS.into_iter().flat_map(|numbers| CCSID_PAIRS.map(|sets| (numbers, sets)))
    {
        let options = ConvertOptions {
            encoding: target,
            ccsid: Ccsid(to),
            q_mgr_ccsid: Ccsid::LATIN_1,
            buffer_length: usize::MAX,
            accept_truncated: false,
            newline: EbcdicNewline::NlToLf,
        };
        let description = DataDescription { format, encoding: source, ccsid: Ccsid(from) };
        let once = convert_message(description, &data, &options);
        assert!(once.data.len() <= 4 * data.len() + 8, "{format} grew to {}", once.data.len());
        assert!(once.described.format == format, "{format} became {}", once.described.format);
        if once.warning == Reason::NONE {
            let twice = convert_message(once.described, &once.data, &options);
            assert!(twice == once, "{format} differs when it is converted again");
        }
    }
}

/// Parses the bytes as a message with properties. Checks that one pass removes all properties, and that none
/// is lost when they are added back.
pub fn properties(bytes: &[u8]) {
    let data = Bytes::copy_from_slice(bytes);
    for coding in CODINGS {
        let encoding = if coding.order == ByteOrder::Big { Encoding::BIG } else { Encoding::LITTLE };
        let description = DataDescription { format: FormatName::RF_HEADER_2, encoding, ccsid: coding.ccsid };
        assert!(
            properties_length(description, &data) <= data.len(),
            "properties are longer than the message"
        );
        for control in (0..5).filter_map(PropertyControl::from_value) {
            let delivered = deliver(control, GetOptions::empty(), false, description, &data);
            assert!(
                delivered.is_ok_and(|(_, rest)| rest.len() <= data.len()),
                "{control:?} lengthened the message"
            );
        }
        let properties = parse_properties(description, &data);
        let (rest_description, rest) = without_properties(description, &data);
        assert!(parse_properties(rest_description, &rest).is_empty(), "properties remain after removal");
        assert!(
            without_properties(rest_description, &rest) == (rest_description, rest.clone()),
            "removing properties is not idempotent"
        );
        let (again_description, again) = prepend_properties(&properties, rest_description, &rest);
        assert!(
            parse_properties(again_description, &again).len() == properties.len(),
            "properties were lost"
        );
    }
    let text = String::from_utf8_lossy(bytes);
    if let Err(error) = Folder::parse(&text) {
        assert!(error.offset <= text.len(), "{error}");
    }
}

/// Decodes the bytes as a PCF message in every coding. Checks that the message round-trips, or that the
/// error's offset is within the input.
pub fn commands(bytes: &[u8]) {
    for coding in CODINGS {
        match Message::decode(coding, bytes) {
            Ok(message) => {
                let again = Message::decode(coding, &message.encode(coding));
                assert!(again == Ok(message), "the value changed in a round trip");
            }
            Err(error) => assert!(error.error.offset <= bytes.len(), "{error}"),
        }
    }
}
