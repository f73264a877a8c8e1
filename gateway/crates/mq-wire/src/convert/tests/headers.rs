//! Conversion tests for single headers, header chains, and the description of unconverted data.

use super::*;
use crate::Mqmde;

/// Builds a header from the common 28 bytes followed by `rest`. It declares the data as MQSTR in its own
/// character set.
fn header_parts(id: &'static str, version: i32, rest: Vec<Part<'static>>) -> Vec<Part<'static>> {
    let length: usize = rest
        .iter()
        .map(|part| match part {
            I(_) => 4,
            T(text) => text.chars().count(),
            B(bytes) => bytes.len(),
        })
        .sum();
    let mut parts = vec![T(id), I(version), I(28 + length as i32)];
    parts.extend([I(0x111), I(-2), T("MQSTR   ")]);
    parts.extend(rest);
    parts
}

/// Appends text to the header `parts` and checks the conversion of the whole message. The header's Encoding
/// must become 546.
#[track_caller]
fn check(format: FormatName, parts: &[Part<'_>]) {
    let (mut big, mut little) = encode_both(parts);
    big.extend(ebcdic("Grüße"));
    little.extend(b"Gr\xFC\xDFe");
    little[12..16].copy_from_slice(&0x222_i32.to_le_bytes());
    let found = convert_from_ebcdic(format, &big);
    assert_eq!(found.warning, Reason::NONE, "{format}");
    assert_eq!(found.described, description(format, LITTLE, LATIN_1));
    assert_eq!(found.data, little, "{format}");
    // A truncated header is returned unchanged, with a warning.
    let header = big.len() - 5;
    for length in 1..header {
        let found = convert_from_ebcdic(format, &big[..length]);
        assert_ne!(found.warning, Reason::NONE, "{format} truncated at {length}");
        assert_eq!(found.data, big[..length]);
        assert_eq!(found.described, description(format, BIG, EBCDIC));
    }
}

#[test]
fn converts_dead_letter_header_and_data() {
    let header = dlh(BIG, EBCDIC, FormatName::STRING);
    let mut data = encoded(coding(BIG, EBCDIC), |writer| header.encode(writer));
    data.extend(ebcdic("ab"));
    let found = convert_from_ebcdic(FormatName::DEAD_LETTER_HEADER, &data);
    let expected = dlh(LITTLE, LATIN_1, FormatName::STRING);
    let mut expected_data = encoded(Coding::NATIVE, |writer| expected.encode(writer));
    expected_data.extend(b"ab");
    assert_eq!((&found.data[..], found.warning), (&expected_data[..], Reason::NONE));
    assert_eq!(found.described, description(FormatName::DEAD_LETTER_HEADER, LITTLE, LATIN_1));
}

#[test]
fn preceding_header_describes_unconverted_data() {
    for (ccsid, format, reason) in [
        (EBCDIC, FormatName::NONE, Reason::FORMAT_ERROR),
        (Ccsid(806), FormatName::STRING, Reason::SOURCE_CCSID_ERROR),
        (Ccsid::INHERIT, FormatName::truncated("MINE"), Reason::FORMAT_ERROR),
    ] {
        let header = dlh(BIG, ccsid, format);
        let mut data = encoded(coding(BIG, EBCDIC), |writer| header.encode(writer));
        data.extend(b"\x01\x02");
        let found = convert_from_ebcdic(FormatName::DEAD_LETTER_HEADER, &data);
        // MQCCSI_INHERIT is replaced, because the header's own character set has changed.
        let ccsid = if ccsid == Ccsid::INHERIT { EBCDIC } else { ccsid };
        let expected = dlh(BIG, ccsid, format);
        let mut expected_data = encoded(Coding::NATIVE, |writer| expected.encode(writer));
        expected_data.extend(b"\x01\x02");
        assert_eq!((&found.data[..], found.warning), (&expected_data[..], reason), "{ccsid:?}");
        assert_eq!(found.described, description(FormatName::DEAD_LETTER_HEADER, LITTLE, LATIN_1));
    }
}

#[test]
fn converts_data_when_header_already_matches() {
    let header = dlh(BIG, EBCDIC, FormatName::STRING);
    let mut data = encoded(Coding::NATIVE, |writer| header.encode(writer));
    data.extend(ebcdic("ab"));
    let source = description(FormatName::DEAD_LETTER_HEADER, LITTLE, LATIN_1);
    let found = convert_message(source, &Bytes::from(data), &options(LITTLE, LATIN_1));
    let expected = dlh(LITTLE, LATIN_1, FormatName::STRING);
    let mut expected_data = encoded(Coding::NATIVE, |writer| expected.encode(writer));
    expected_data.extend(b"ab");
    assert_eq!((&found.data[..], found.warning, found.described), (&expected_data[..], Reason::NONE, source));
}

#[test]
fn malformed_header_is_a_format_error() {
    for format in [
        FormatName::MD_EXTENSION,
        FormatName::DEAD_LETTER_HEADER,
        FormatName::XMIT_Q_HEADER,
        FormatName::RF_HEADER,
        FormatName::RF_HEADER_2,
        FormatName::IMS,
        FormatName::CICS,
        FormatName::WORK_INFO_HEADER,
        FormatName::REF_MSG_HEADER,
        FormatName::DIST_HEADER,
        FormatName::EMBEDDED_PCF,
        FormatName::TRIGGER,
        FormatName::ADMIN,
        FormatName::EVENT,
        FormatName::PCF,
        FormatName::IMS_VAR_STRING,
    ] {
        for data in [&[0; 1][..], &[0x55; 700], &[0xFF; 700]] {
            let found = convert_from_ebcdic(format, data);
            assert_eq!((found.warning, &found.data[..]), (Reason::FORMAT_ERROR, data), "{format}");
            assert_eq!(found.described, description(format, BIG, EBCDIC));
        }
    }
}

#[test]
fn converts_header_chain() {
    let inner =
        Mqmde { encoding: BIG, ccsid: Ccsid::INHERIT, format: FormatName::STRING, ..Mqmde::default() };
    let outer = dlh(BIG, EBCDIC, FormatName::MD_EXTENSION);
    let mut data = encoded(coding(BIG, EBCDIC), |writer| outer.encode(writer));
    data.extend(encoded(coding(BIG, EBCDIC), |writer| inner.encode(writer)));
    data.extend(ebcdic("x"));
    let found = convert_from_ebcdic(FormatName::DEAD_LETTER_HEADER, &data);
    let mut expected_data =
        encoded(Coding::NATIVE, |writer| dlh(LITTLE, LATIN_1, FormatName::MD_EXTENSION).encode(writer));
    expected_data
        .extend(encoded(Coding::NATIVE, |writer| Mqmde { encoding: LITTLE, ..inner.clone() }.encode(writer)));
    expected_data.extend(b"x");
    assert_eq!((&found.data[..], found.warning), (&expected_data[..], Reason::NONE));
    // If the second header is malformed, the first keeps its original description of it.
    data[172] = 0;
    let found = convert_from_ebcdic(FormatName::DEAD_LETTER_HEADER, &data);
    let mut expected_data = encoded(Coding::NATIVE, |writer| outer.encode(writer));
    expected_data.extend(&data[172..]);
    assert_eq!((&found.data[..], found.warning), (&expected_data[..], Reason::FORMAT_ERROR));
}

#[test]
fn xqh_describes_data_in_embedded_descriptor() {
    let md = |encoding, ccsid| Mqmd {
        encoding,
        ccsid,
        format: FormatName::STRING,
        msg_id: crate::MsgId([0xC1; 24]),
        reply_to_q: QName::new("REPLY").unwrap(),
        ..Mqmd::default()
    };
    let xqh = |encoding, ccsid| Mqxqh {
        remote_q_name: QName::new("ORDERS.IN").unwrap(),
        msg_desc: md(encoding, ccsid),
        ..Mqxqh::default()
    };
    let mut data = encoded(coding(BIG, EBCDIC), |writer| xqh(BIG, Ccsid(37)).encode(writer));
    data.extend(b"\xBA\xBB");
    let found = convert_from_ebcdic(FormatName::XMIT_Q_HEADER, &data);
    let mut expected_data = encoded(Coding::NATIVE, |writer| xqh(LITTLE, LATIN_1).encode(writer));
    expected_data.extend(b"[]");
    assert_eq!((&found.data[..], found.warning), (&expected_data[..], Reason::NONE));
}

#[test]
fn converts_fixed_length_headers() {
    let blank = "        ";
    check(
        FormatName::WORK_INFO_HEADER,
        &header_parts(
            "WIH ",
            1,
            vec![
                I(7),
                T("service.name.of.32.characters..."),
                T("step    "),
                B(&[0xC1; 16]),
                T(blank),
                T(blank),
                T(blank),
                T("reserved"),
            ],
        ),
    );
    let names =
        vec![I(0), T("LTERM   "), T("MFSMAP  "), T("MQSTR   "), T("PASSWORD"), B(&[0xC1; 16]), T(" 0C ")];
    let (big, mut little) = encode_both(&header_parts("IIH ", 1, names));
    let found = convert_from_ebcdic(FormatName::IMS, &[&big[..], &ebcdic("x")].concat());
    // The data inherits the header's encoding and character set, so the reserved description fields stay
    // unchanged.
    little.extend(b"x");
    assert_eq!((&found.data[..], found.warning), (&little[..], Reason::NONE));
    for (version, more) in [(1, vec![]), (2, vec![I(1), I(2), I(3), I(0)])] {
        let mut parts = vec![I(1)];
        parts.extend((0..11).map(I));
        parts.extend([B(&[0xC1; 8]), T("MQPUABCDAUTHENTI"), T(blank), T("MQSTR   ")]);
        parts.extend([T("SYS1TRA1TRA2LIKEATTNSD  CANCNEXT"), T(blank), T(blank)]);
        parts.extend(more);
        let (big, mut little) = encode_both(&header_parts("CIH ", version, parts));
        assert_eq!(big.len(), if version == 1 { 164 } else { 180 });
        let found = convert_from_ebcdic(FormatName::CICS, &[&big[..], &ebcdic("x")].concat());
        little.extend(b"x");
        assert_eq!((&found.data[..], found.warning), (&little[..], Reason::NONE), "version {version}");
    }
}

#[test]
fn ims_header_stays_unconverted_with_its_data() {
    let names =
        vec![I(0), T("LTERM   "), T("MFSMAP  "), T("MQSTR   "), T("PASSWORD"), B(&[0xC1; 16]), T(" 0C ")];
    let (mut iih, _) = encode_both(&header_parts("IIH ", 1, names));
    iih[20..28].copy_from_slice(&ebcdic("MINE    "));
    iih.extend(b"\x01\x02");
    let found = convert_from_ebcdic(FormatName::IMS, &iih);
    let expected = description(FormatName::IMS, BIG, EBCDIC);
    assert_eq!((&found.data[..], found.warning, found.described), (&iih[..], Reason::FORMAT_ERROR, expected));
    let header = dlh(BIG, EBCDIC, FormatName::IMS);
    let data = [encoded(coding(BIG, EBCDIC), |writer| header.encode(writer)), iih.clone()].concat();
    let found = convert_from_ebcdic(FormatName::DEAD_LETTER_HEADER, &data);
    let expected_data = [encoded(Coding::NATIVE, |writer| header.encode(writer)), iih].concat();
    assert_eq!((&found.data[..], found.warning), (&expected_data[..], Reason::FORMAT_ERROR));
}

#[test]
fn converts_variable_length_headers() {
    check(FormatName::RF_HEADER, &header_parts("RFH ", 1, vec![I(0), T("MQPSCommand RegPub  ")]));
    let rfh2 = vec![I(0), I(1208), I(8), B(b"<usr/>  "), I(4), B(b"\x01\x02\x03\x04")];
    check(FormatName::RF_HEADER_2, &header_parts("RFH ", 2, rfh2));
    let rmh = vec![
        I(0),
        T("FLATFILE"),
        B(&[0xC1; 24]),
        I(3),
        I(108),
        I(4),
        I(112),
        I(0),
        I(0),
        I(2),
        I(116),
        I(0),
        I(0),
        I(0),
        T("env"),
        B(&[0]),
        T("name"),
        T("ds"),
        B(&[0, 0]),
    ];
    check(FormatName::REF_MSG_HEADER, &header_parts("RMH ", 1, rmh));
    let dh = vec![
        // Two object records at offset 48, and put message records with MsgId and Feedback at 240.
        I(0),
        I(9),
        I(2),
        I(48),
        I(240),
        T("Q1                                              "),
        T("QM1                                             "),
        T("Q2                                              "),
        T("QM2                                             "),
        B(&[0xC1; 24]),
        I(5),
        B(&[0xC2; 24]),
        I(6),
    ];
    check(FormatName::DIST_HEADER, &header_parts("DH  ", 1, dh));
    let eph = vec![
        I(0),
        I(1),
        I(36),
        I(3),
        I(1),
        I(1),
        I(1),
        I(0),
        I(0),
        I(1),
        I(4),
        I(24),
        I(2016),
        I(0),
        I(4),
        T("QQQ1"),
    ];
    check(FormatName::EMBEDDED_PCF, &header_parts("EPH ", 1, eph));
}

#[test]
fn variable_part_strings_can_grow() {
    let (big, _) = encode_both(&header_parts("RFH ", 1, vec![I(0), T("Größe 1 ")]));
    let source = description(FormatName::RF_HEADER, BIG, EBCDIC);
    let found = convert_message(
        source,
        &Bytes::from([&big[..], &ebcdic("ä")].concat()),
        &options(LITTLE, Ccsid::UTF_8),
    );
    assert_eq!(found.warning, Reason::NONE);
    assert_eq!(found.data[8..12], 44_i32.to_le_bytes());
    assert_eq!(found.data[32..], *"Größe 1   ä".as_bytes());
    let rmh = vec![
        I(0),
        T("FLATFILE"),
        B(&[0xC1; 24]),
        I(3),
        I(108),
        I(0),
        I(0),
        I(1),
        I(111),
        I(0),
        I(0),
        I(0),
        I(0),
        I(0),
        T("äbc"),
        T("z"),
    ];
    let (big, _) = encode_both(&header_parts("RMH ", 1, rmh));
    let source = description(FormatName::REF_MSG_HEADER, BIG, EBCDIC);
    let found = convert_message(source, &Bytes::from(big), &options(LITTLE, Ccsid::UTF_8));
    assert_eq!(found.warning, Reason::NONE);
    assert_eq!(found.data[8..12], 116_i32.to_le_bytes());
    assert_eq!(found.data[64..72], [4, 0, 0, 0, 108, 0, 0, 0]);
    assert_eq!(found.data[80..88], [1, 0, 0, 0, 112, 0, 0, 0]);
    assert_eq!(found.data[108..], *"äbcz   ".as_bytes());
}

#[test]
fn fixed_field_grows_only_into_padding() {
    let mut header = dlh(LITTLE, LATIN_1, FormatName::STRING);
    header.put_appl_name = crate::Chars::truncated("Größe");
    let data = encoded(Coding::NATIVE, |writer| header.encode(writer));
    let source = description(FormatName::DEAD_LETTER_HEADER, LITTLE, LATIN_1);
    let found = convert_message(source, &Bytes::from(data), &options(LITTLE, Ccsid::UTF_8));
    assert_eq!((found.data.len(), found.warning), (172, Reason::NONE));
    assert_eq!(found.data[128..156], *"Größe                     ".as_bytes());
    header.put_appl_name = crate::Chars::truncated(&"ä".repeat(28));
    let data = Bytes::from(encoded(Coding::NATIVE, |writer| header.encode(writer)));
    let found = convert_message(source, &data, &options(LITTLE, Ccsid::UTF_8));
    assert_eq!(
        found,
        ConvertedMessage { described: source, data, warning: Reason::CONVERTED_STRING_TOO_BIG }
    );
}

#[test]
fn headers_are_not_converted_to_utf_16() {
    let header = dlh(BIG, EBCDIC, FormatName::STRING);
    let mut data = encoded(coding(BIG, EBCDIC), |writer| header.encode(writer));
    data.extend(ebcdic("a"));
    let source = description(FormatName::DEAD_LETTER_HEADER, BIG, EBCDIC);
    let found = convert_message(source, &Bytes::from(data.clone()), &options(BIG, Ccsid(1200)));
    let mut expected_data =
        encoded(Coding::NATIVE, |writer| dlh(BIG, Ccsid(1200), FormatName::STRING).encode(writer));
    expected_data.extend(b"\0a");
    assert_eq!((&found.data[..], found.warning), (&expected_data[..], Reason::PARTIALLY_CONVERTED));
    assert_eq!(found.described, description(FormatName::DEAD_LETTER_HEADER, LITTLE, LATIN_1));
    let source = description(FormatName::DEAD_LETTER_HEADER, BIG, Ccsid(1200));
    let found = convert_message(source, &Bytes::from(data), &options(LITTLE, LATIN_1));
    assert_eq!((found.described, found.warning), (source, Reason::SOURCE_CCSID_ERROR));
}

#[test]
fn folders_keep_ccsid_and_swap_byte_order() {
    let parts = header_parts("RFH ", 2, vec![I(0), I(1200), I(4), B(b"\0<\0/")]);
    let (mut big, _) = encode_both(&parts);
    big.extend(ebcdic("a"));
    let found = convert_from_ebcdic(FormatName::RF_HEADER_2, &big);
    assert_eq!((&found.data[40..], found.warning), (&b"<\0/\0a"[..], Reason::NONE));
}
