//! Tests of the PCF codec: known encodings, round trips and malformed input.

use proptest::prelude::*;

use super::*;
use crate::{ByteOrder, Ccsid, CompCode, DecodeErrorKind, Reason, Selector};

const BIG: Coding = Coding { order: ByteOrder::Big, ccsid: Ccsid::LATIN_1 };
const LITTLE: Coding = Coding { order: ByteOrder::Little, ccsid: Ccsid::LATIN_1 };
const EBCDIC: Coding = Coding { order: ByteOrder::Big, ccsid: Ccsid(500) };

/// One piece of an encoded structure: an integer or raw text.
enum Token {
    Word(u32),
    Text(&'static [u8]),
}
use Token::{Text, Word};

/// Encodes the tokens, with integers in `order` and text unchanged.
fn bytes(order: ByteOrder, tokens: &[Token]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for token in tokens {
        match (token, order) {
            (Word(word), ByteOrder::Big) => bytes.extend(word.to_be_bytes()),
            (Word(word), ByteOrder::Little) => bytes.extend(word.to_le_bytes()),
            (Text(text), _) => bytes.extend(*text),
        }
    }
    bytes
}

/// Asserts that `message` encodes to `tokens` and decodes from them, in both byte orders.
fn check(tokens: &[Token], message: &Message) {
    for coding in [BIG, LITTLE] {
        let bytes = bytes(coding.order, tokens);
        assert_eq!(&message.encode(coding)[..], bytes, "{coding:?}");
        assert_eq!(&Message::decode(coding, &bytes).unwrap(), message, "{coding:?}");
    }
}

fn inquire_q_names() -> Message {
    let header = Header::command(CommandId::INQUIRE_Q_NAMES);
    // 1001 is MQQT_ALL.
    let parameters =
        vec![Parameter::text(Selector::CA_Q_NAME, "ORDERS.*"), Parameter::int(Selector::IA_Q_TYPE, 1001)];
    Message { header, parameters }
}

#[test]
fn command_matches_expected_bytes() {
    let big = b"\
        \0\0\0\x01\0\0\0\x24\0\0\0\x01\0\0\0\x12\0\0\0\x01\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\x02\
        \0\0\0\x04\0\0\0\x1C\0\0\x07\xE0\0\0\0\0\0\0\0\x08ORDERS.*\
        \0\0\0\x03\0\0\0\x10\0\0\0\x14\0\0\x03\xE9";
    let little = b"\
        \x01\0\0\0\x24\0\0\0\x01\0\0\0\x12\0\0\0\x01\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\x02\0\0\0\
        \x04\0\0\0\x1C\0\0\0\xE0\x07\0\0\0\0\0\0\x08\0\0\0ORDERS.*\
        \x03\0\0\0\x10\0\0\0\x14\0\0\0\xE9\x03\0\0";
    for (coding, expected) in [(BIG, big), (LITTLE, little)] {
        assert_eq!(&inquire_q_names().encode(coding)[..], expected, "{coding:?}");
        assert_eq!(Message::decode_command(coding, expected), Ok(inquire_q_names()), "{coding:?}");
    }
    // In an EBCDIC message, the string uses the message's character set.
    let ebcdic = [&big[..56], b"\xD6\xD9\xC4\xC5\xD9\xE2\x4B\x5C", &big[64..]].concat();
    assert_eq!(&inquire_q_names().encode(EBCDIC)[..], ebcdic);
    assert_eq!(Message::decode(EBCDIC, &ebcdic), Ok(inquire_q_names()));
}

#[test]
fn response_matches_expected_bytes() {
    // MQCFH: Type, StrucLength, Version, Command, MsgSeqNumber, Control, CompCode, Reason, ParameterCount.
    let header = [2, 36, 1, 18, 1, 1, 0, 0, 2].map(Word);
    // MQCFSL: Type, StrucLength, Parameter, CodedCharSetId, Count, StringLength.
    let names = [6, 44, 3011, 819, 2, 9].map(Word);
    let text = [Text(b"ORDERS.INQ        \0\0")];
    // MQCFIL: Type, StrucLength, Parameter, Count, Values.
    let types = [5, 24, 1261, 2, 1, 6].map(Word);
    let tokens: Vec<_> = header.into_iter().chain(names).chain(text).chain(types).collect();
    let response = Header::response(CommandId::INQUIRE_Q_NAMES, CompCode::OK, Reason::NONE);
    let texts = ["ORDERS.IN", "Q"].map(str::to_owned).to_vec();
    let value = ParameterValue::TextList { texts, ccsid: Ccsid::LATIN_1 };
    let parameters = vec![
        Parameter { id: ParameterId::CACF_Q_NAMES, value },
        Parameter::ints(ParameterId::IACF_Q_TYPES, [1, 6]),
    ];
    check(&tokens, &Message { header: response, parameters });
}

#[test]
fn every_structure_matches_expected_bytes() {
    let header = [21, 36, 3, 165, 1, 1, 0, 0, 7].map(Word);
    // MQCFBS with 6 bytes; MQCFIF, MQCFSF and MQCFBF; an MQCFGR of MQCFIN64 and MQCFIL64; an empty MQCFGR;
    // MQCFIN.
    let token = [9, 24, 7013, 6].map(Word);
    let int_filter = [13, 20, 3, 4, 10].map(Word);
    let text_filter = [14, 28, 2016, 18, 0, 2].map(Word);
    let bytes_filter = [15, 24, 7006, 5, 1].map(Word);
    let group = [20, 16, 8011, 2, 23, 24, 747, 0].map(Word);
    let empty = [20, 16, 8010, 0].map(Word);
    let after = [3, 16, 728, u32::MAX].map(Word);
    for coding in [BIG, LITTLE] {
        let wide = |value: i64| match coding.order {
            ByteOrder::Big => value.to_be_bytes(),
            ByteOrder::Little => value.to_le_bytes(),
        };
        let words = |tokens: &[Token]| bytes(coding.order, tokens);
        let expected = [
            words(&header),
            words(&token),
            b"\x01\x02\x03\x04\x05\x06\0\0".to_vec(),
            words(&int_filter),
            words(&text_filter),
            b"Q*\0\0".to_vec(),
            words(&bytes_filter),
            b"\xFF\0\0\0".to_vec(),
            words(&group),
            wide(1 << 40).to_vec(),
            words(&[25, 32, 741, 2].map(Word)),
            wide(-1).to_vec(),
            wide(5).to_vec(),
            words(&empty),
            words(&after),
        ]
        .concat();
        let parameter = |id, value| Parameter { id, value };
        let members = vec![
            parameter(ParameterId::IAMO64_GET_BYTES, ParameterValue::Int64(1 << 40)),
            parameter(ParameterId::IAMO64_Q_TIME_AVG, ParameterValue::Int64List(vec![-1, 5])),
        ];
        let (operator, ccsid) = (Operator::LIKE, Ccsid::DEFAULT);
        let pattern = ParameterValue::TextFilter { operator, text: "Q*".to_owned(), ccsid };
        let connection = Bytes::from_static(b"\xFF");
        let depth = ParameterValue::IntFilter { operator: Operator::GREATER, value: 10 };
        let connection = ParameterValue::BytesFilter { operator: Operator::NOT_EQUAL, bytes: connection };
        let parameters = vec![
            Parameter::bytes(ParameterId::BACF_MSG_ID, &[1, 2, 3, 4, 5, 6][..]),
            parameter(ParameterId::IA_CURRENT_Q_DEPTH, depth),
            parameter(ParameterId::CA_Q_NAME, pattern),
            parameter(ParameterId::BACF_CONNECTION_ID, connection),
            Parameter::group(ParameterId::GACF_Q_STATISTICS_DATA, members),
            Parameter::group(ParameterId::GACF_Q_ACCOUNTING_DATA, []),
            Parameter::int(ParameterId::IAMO_MSGS, -1),
        ];
        let statistics =
            Header { message_type: Type::STATISTICS, version: 3, ..Header::command(CommandId::STATISTICS_Q) };
        let message = Message { header: statistics, parameters };
        assert_eq!(&message.encode(coding)[..], expected);
        assert_eq!(Message::decode(coding, &expected), Ok(message));
    }
}

/// Builds a message whose only parameter is `structure`.
fn single_parameter_message(structure: &[Token]) -> Vec<u8> {
    let mut all = bytes(ByteOrder::Big, &[1, 36, 1, 13, 1, 1, 0, 0, 1].map(Word));
    all.extend(bytes(ByteOrder::Big, structure));
    all
}

fn words<const N: usize>(words: [u32; N]) -> Vec<Token> {
    words.map(Word).into()
}

#[track_caller]
fn check_error(
    bytes: &[u8],
    reason: Reason,
    structure: &str,
    field: &str,
    offset: usize,
    parameter: Option<i32>,
) {
    let error = Message::decode(BIG, bytes).unwrap_err();
    let found = (error.error.structure, error.error.field, error.error.offset);
    assert_eq!((error.reason(), found), (reason, (structure, field, offset)), "{error}");
    assert_eq!(error.parameter, parameter.map(ParameterId), "{error}");
}

#[test]
fn invalid_header_reports_location() {
    let good = inquire_q_names().encode(BIG);
    let changed = |at: usize, value: i32| {
        let mut bytes = good.to_vec();
        bytes[at..at + 4].copy_from_slice(&value.to_be_bytes());
        bytes
    };
    let check = |at, value, reason, field| check_error(&changed(at, value), reason, "MQCFH", field, at, None);
    for value in [0, -1, 3, 20, 25] {
        check(0, value, Reason::CCF_CFH_TYPE_ERROR, "Type");
    }
    for value in [0, 35, 40, -36] {
        check(4, value, Reason::CCF_CFH_LENGTH_ERROR, "StrucLength");
    }
    for value in [0, 4, -1] {
        check(8, value, Reason::CCF_CFH_VERSION_ERROR, "Version");
    }
    check(20, 2, Reason::CCF_CFH_CONTROL_ERROR, "Control");
    for value in [-1, 3, i32::MAX, i32::MIN] {
        check(32, value, Reason::CCF_CFH_PARM_COUNT_ERROR, "ParameterCount");
    }
    check_error(&changed(32, 1), Reason::CCF_MSG_LENGTH_ERROR, "MQCFH", "ParameterCount", 64, None);
    check_error(&good[..30], Reason::CCF_MSG_LENGTH_ERROR, "MQCFH", "Reason", 28, None);
    check_error(&[], Reason::CCF_MSG_LENGTH_ERROR, "MQCFH", "Type", 0, None);
    // Unknown types, commands, completion codes and reasons are preserved.
    for at in [0, 12, 24, 28] {
        let bytes = changed(at, 999);
        assert_eq!(&Message::decode(BIG, &bytes).unwrap().encode(BIG)[..], bytes);
    }
}

#[test]
fn decode_command_validates_header() {
    let check = |header: Header, reason| {
        let message = Message { header, ..inquire_q_names() };
        let error = Message::decode_command(BIG, &message.encode(BIG)).unwrap_err();
        assert_eq!(error.reason(), reason, "{error}");
    };
    let command = Header::command(CommandId::INQUIRE_Q_NAMES);
    check(Header { message_type: Type::RESPONSE, ..command }, Reason::CCF_CFH_TYPE_ERROR);
    check(Header { msg_seq_number: 2, ..command }, Reason::CCF_CFH_MSG_SEQ_NUMBER_ERR);
    check(Header { control: Control::NotLast, ..command }, Reason::CCF_CFH_CONTROL_ERROR);
    let header = Header { message_type: Type::COMMAND_XR, version: 3, ..command };
    let message = Message { header, ..inquire_q_names() };
    assert_eq!(Message::decode_command(LITTLE, &message.encode(LITTLE)), Ok(message));
}

#[test]
fn invalid_parameter_reports_location() {
    let check = |structure: &[Token], reason, title, field, offset: usize, parameter| {
        check_error(&single_parameter_message(structure), reason, title, field, 36 + offset, parameter);
    };
    check(&words([11, 16, 1, 1]), Reason::CCF_STRUCTURE_TYPE_ERROR, "parameter", "Type", 0, None);
    check(&words([1, 16, 1, 1]), Reason::CCF_STRUCTURE_TYPE_ERROR, "parameter", "Type", 0, None);
    // StrucLength is too small, too large, not a multiple of 4, or beyond the end of the input.
    for (structure_type, title, fixed, reason) in [
        (3, "MQCFIN", 16, Reason::CCF_CFIN_LENGTH_ERROR),
        (13, "MQCFIF", 20, Reason::CCF_CFIF_LENGTH_ERROR),
        (20, "MQCFGR", 16, Reason::CCF_CFGR_LENGTH_ERROR),
        (23, "MQCFIN64", 24, Reason::CCF_CFIN_LENGTH_ERROR),
    ] {
        for length in [0, fixed - 4, fixed + 4, u32::MAX] {
            check(&words([structure_type, length, 1, 0, 0, 0, 0]), reason, title, "StrucLength", 4, None);
        }
        check(
            &words([structure_type, fixed, 1]),
            Reason::CCF_MSG_LENGTH_ERROR,
            title,
            "StrucLength",
            4,
            None,
        );
    }
    for (structure_type, title, fixed, reason) in [
        (4, "MQCFST", 20, Reason::CCF_CFST_LENGTH_ERROR),
        (5, "MQCFIL", 16, Reason::CCF_CFIL_LENGTH_ERROR),
        (6, "MQCFSL", 24, Reason::CCF_CFSL_LENGTH_ERROR),
        (9, "MQCFBS", 16, Reason::CCF_CFBS_LENGTH_ERROR),
        (14, "MQCFSF", 24, Reason::CCF_CFSF_LENGTH_ERROR),
        (15, "MQCFBF", 20, Reason::CCF_CFBF_LENGTH_ERROR),
        (25, "MQCFIL64", 16, Reason::CCF_CFIL_LENGTH_ERROR),
    ] {
        for length in [0, fixed - 4, fixed + 1, fixed + 2, u32::MAX] {
            check(&words([structure_type, length, 1, 0, 0, 0, 0]), reason, title, "StrucLength", 4, None);
        }
        let (truncation, huge_length) = (Reason::CCF_MSG_LENGTH_ERROR, 0x7FFF_FFFC);
        check(&words([structure_type, fixed + 16, 1, 0, 0, 0, 0]), truncation, title, "StrucLength", 4, None);
        check(
            &words([structure_type, huge_length, 1, 0, 0, 0, 0]),
            truncation,
            title,
            "StrucLength",
            4,
            None,
        );
    }
    // Invalid lengths and counts within a structure.
    let too_long = Reason::CCF_CFST_STRING_LENGTH_ERR;
    for length in [5, u32::MAX, 0x7FFF_FFFF] {
        check(&words([4, 24, 1, 0, length, 0]), too_long, "MQCFST", "StringLength", 16, Some(1));
        let reason = Reason::CCF_CFBS_STRING_LENGTH_ERR;
        check(&words([9, 20, 1, length, 0]), reason, "MQCFBS", "StringLength", 12, Some(1));
        let reason = Reason::CCF_CFSF_FILTER_VAL_LEN_ERR;
        check(&words([14, 28, 1, 2, 0, length, 0]), reason, "MQCFSF", "FilterValueLength", 20, Some(1));
        let reason = Reason::CCF_CFBF_FILTER_VAL_LEN_ERR;
        check(&words([15, 24, 1, 2, length, 0]), reason, "MQCFBF", "FilterValueLength", 16, Some(1));
        let reason = Reason::CCF_CFSL_STRING_LENGTH_ERR;
        check(&words([6, 28, 1, 0, 1, length, 0]), reason, "MQCFSL", "StringLength", 20, Some(1));
        check(&words([6, 28, 1, 0, 2, length / 2 + 1, 0]), reason, "MQCFSL", "StringLength", 20, Some(1));
    }
    let count = Reason::CCF_CFSL_COUNT_ERROR;
    check(&words([6, 28, 1, 0, u32::MAX, 0, 0]), count, "MQCFSL", "Count", 16, Some(1));
    check(&words([6, 28, 1, 0, 29, 0, 0]), count, "MQCFSL", "Count", 16, Some(1));
    check(&words([6, 28, 1, 0, 0x7FFF_FFFF, 0, 0]), count, "MQCFSL", "Count", 16, Some(1));
    let count = Reason::CCF_CFIL_COUNT_ERROR;
    for found in [0, 2, u32::MAX, 0x4000_0001] {
        check(&words([5, 20, 1, found, 0]), count, "MQCFIL", "Count", 12, Some(1));
        check(&words([25, 24, 1, found, 0, 0]), count, "MQCFIL64", "Count", 12, Some(1));
    }
    check(&words([25, 20, 1, 0, 0]), count, "MQCFIL64", "Count", 12, Some(1));
    // Invalid operators.
    let (ints, texts) = (Reason::CCF_CFIF_OPERATOR_ERROR, Reason::CCF_CFSF_OPERATOR_ERROR);
    check(&words([13, 20, 1, 7, 0]), ints, "MQCFIF", "Operator", 12, Some(1));
    check(&words([14, 24, 1, 0, 0, 0]), texts, "MQCFSF", "Operator", 12, Some(1));
    check(&words([15, 20, 1, 30, 0]), Reason::CCF_CFBF_OPERATOR_ERROR, "MQCFBF", "Operator", 12, Some(1));
    // Unsupported character sets and invalid text.
    let (ccsid, iscii) = (Reason::CCF_CCSID_ERROR, 806);
    check(&words([4, 24, 1, iscii, 1, 0]), ccsid, "MQCFST", "CodedCharSetId", 12, Some(1));
    check(&words([4, 24, 1, 1208, 1, 0xFF00_0000]), ccsid, "MQCFST", "String", 20, Some(1));
    check(&words([4, 24, 1, 1200, 3, 0x0041_0000]), ccsid, "MQCFST", "String", 20, Some(1));
    check(&words([6, 24, 1, iscii, 0, 0]), ccsid, "MQCFSL", "CodedCharSetId", 12, Some(1));
    check(&words([14, 24, 1, 2, iscii, 0]), ccsid, "MQCFSF", "CodedCharSetId", 16, Some(1));
}

#[test]
fn group_member_count_is_validated() {
    let reason = Reason::CCF_CFGR_PARM_COUNT_ERROR;
    let group = |count| [Word(20), Word(16), Word(8001), Word(count), Word(3), Word(16), Word(2), Word(9)];
    for count in [2, u32::MAX, 0x7FFF_FFFF] {
        check_error(
            &single_parameter_message(&group(count)),
            reason,
            "MQCFGR",
            "ParameterCount",
            48,
            Some(8001),
        );
    }
    // With a count of 0, the MQCFIN is trailing data.
    check_error(
        &single_parameter_message(&group(0)),
        Reason::CCF_MSG_LENGTH_ERROR,
        "MQCFH",
        "ParameterCount",
        52,
        None,
    );
    let message = Message::decode(BIG, &single_parameter_message(&group(1))).unwrap();
    let member = Parameter::int(ParameterId(2), 9);
    assert_eq!(message.parameters, [Parameter::group(ParameterId::GACF_COMMAND_CONTEXT, [member])]);
}

#[test]
fn nesting_is_bounded() {
    let nested = |depth: usize| {
        let innermost = Parameter::int(ParameterId::IAMO_MSGS, 1);
        let parameter = (0..depth).fold(innermost, |inner, _| Parameter::group(ParameterId(8002), [inner]));
        Message { header: Header::command(CommandId::COMMAND_EVENT), parameters: vec![parameter] }
    };
    let deepest = nested(NESTING_MAX);
    assert_eq!(Message::decode(BIG, &deepest.encode(BIG)), Ok(deepest));
    let offset = 36 + NESTING_MAX * 16 + 12;
    let reason = Reason::CCF_CFGR_PARM_COUNT_ERROR;
    check_error(&nested(NESTING_MAX + 1).encode(BIG), reason, "MQCFGR", "ParameterCount", offset, Some(8002));
    check_error(&nested(100).encode(BIG), reason, "MQCFGR", "ParameterCount", offset, Some(8002));
}

#[test]
fn strings_use_their_declared_ccsid() {
    let check = |ccsid: i32, coding: Coding, text: &str, string: &[u8]| {
        let value = ParameterValue::Text { text: text.to_owned(), ccsid: Ccsid(ccsid) };
        let parameters = vec![Parameter { id: ParameterId::CACF_STRING_DATA, value }];
        let message = Message { header: Header::command(CommandId::ESCAPE), parameters };
        let bytes = message.encode(coding);
        assert_eq!(&bytes[56..56 + string.len()], string, "{ccsid} in {coding:?}");
        assert_eq!(Message::decode(coding, &bytes), Ok(message), "{ccsid} in {coding:?}");
    };
    check(0, BIG, "ä", b"\xE4");
    check(0, EBCDIC, "Q[1]", b"\xD8\x4A\xF1\x5A");
    check(819, EBCDIC, "Q1", b"Q1");
    check(500, LITTLE, "Q1", b"\xD8\xF1");
    check(1208, BIG, "ä€", "ä€".as_bytes());
    check(1200, BIG, "Q", b"\0Q");
    check(1200, LITTLE, "Q", b"Q\0");
}

#[test]
fn trailing_blanks_and_zeros_are_trimmed() {
    let text = |structure: &[Token]| {
        Message::decode(BIG, &single_parameter_message(structure)).unwrap().parameters[0].value.clone()
    };
    let read = |string: &'static [u8]| {
        let length = string.len() as u32;
        let mut tokens = words([4, 20 + length, 3035, 0, length]);
        tokens.push(Text(string));
        let ParameterValue::Text { text, .. } = text(&tokens) else { unreachable!() };
        text
    };
    assert_eq!(read(b"Q1  \0\0 \0"), "Q1");
    assert_eq!(read(b" Q \0Q   "), " Q \0Q");
    assert_eq!(read(b"    "), "");
    assert_eq!(read(b""), "");
    // Padding is not part of the text.
    let mut tokens = words([4, 28, 3035, 0, 1]);
    tokens.push(Text(b"Qxxxxxxx"));
    assert_eq!(text(&tokens), Parameter::text(ParameterId::CACF_STRING_DATA, "Q").value);
    // A list of zero-length strings.
    let tokens = words([6, 24, 3011, 0, 2, 0]);
    assert_eq!(text(&tokens), Parameter::texts(ParameterId::CACF_Q_NAMES, ["", ""]).value);
    // Text is encoded untrimmed, so that names can be padded to their full length.
    let padded = Parameter::text(ParameterId::CA_Q_NAME, format!("{:48}", "Q1"));
    let message = Message { parameters: vec![padded], ..inquire_q_names() };
    assert_eq!(message.encode(BIG).len(), 36 + 20 + 48);
}

#[test]
fn unencodable_text_uses_fallback() {
    let written = |text: &str, ccsid: i32, coding: Coding| {
        let value = ParameterValue::Text { text: text.to_owned(), ccsid: Ccsid(ccsid) };
        let parameters = vec![Parameter { id: ParameterId::CACF_STRING_DATA, value }];
        let message = Message { header: Header::command(CommandId::ESCAPE), parameters };
        let read = Message::decode(coding, &message.encode(coding)).unwrap();
        let ParameterValue::Text { text, ccsid } = &read.parameters[0].value else { unreachable!() };
        (text.clone(), ccsid.0)
    };
    assert_eq!(written("1 €", 819, BIG), ("1 \u{1A}".to_owned(), 819));
    assert_eq!(written("ä", 806, BIG), ("ä".to_owned(), 0));
    let unknown = Coding { ccsid: Ccsid(806), ..BIG };
    assert_eq!(written("ä", 0, unknown), ("ä".to_owned(), 1208));
}

#[test]
fn errors_display_location_and_reason() {
    let error = |bytes: &[u8]| Message::decode(BIG, bytes).unwrap_err().to_string();
    assert_eq!(
        error(&single_parameter_message(&words([4, 24, 3035, 0, 5, 0]))),
        "MQCFST.StringLength at offset 52: value 5 is not between 0 and 4, in parameter 3035 (MQCACF_STRING_DATA), \
         reason 3011 (MQRCCF_CFST_STRING_LENGTH_ERR)"
    );
    assert_eq!(
        error(&single_parameter_message(&words([11, 16, 1, 1]))),
        "parameter.Type at offset 36: unknown value 11, reason 3013 (MQRCCF_STRUCTURE_TYPE_ERROR)"
    );
}

#[test]
fn codes_display_their_names() {
    assert_eq!(CommandId::INQUIRE_Q_MGR_STATUS.to_string(), "161 (MQCMD_INQUIRE_Q_MGR_STATUS)");
    assert_eq!(ParameterId::CACF_Q_NAMES.to_string(), "3011 (MQCACF_Q_NAMES)");
    assert_eq!(ParameterId::from(Selector::CA_Q_NAME), ParameterId::CA_Q_NAME);
    assert_eq!(format!("{:?}", ParameterId(9_999)), "9999");
    let escape = (CommandId::ESCAPE, ParameterId::CACF_ESCAPE_TEXT, ParameterId::IACF_ESCAPE_TYPE);
    assert_eq!(escape, (CommandId(38), ParameterId(3014), ParameterId(1017)));
    let range = (CommandId::CHANGE_LISTENER, CommandId::INQUIRE_LISTENER_STATUS);
    assert_eq!(range, (CommandId(93), CommandId(98)));
}

#[test]
fn codes_are_unique() {
    fn check<T: Ord + std::fmt::Debug>(all: &[T]) {
        let once: std::collections::BTreeSet<_> = all.iter().collect();
        let names: std::collections::BTreeSet<_> = all.iter().map(|code| format!("{code:?}")).collect();
        assert_eq!((once.len(), names.len()), (all.len(), all.len()));
    }
    check(CommandId::ALL);
    check(ParameterId::ALL);
    check(Type::ALL);
    check(Operator::ALL);
    assert!(Selector::ALL.iter().all(|selector| {
        let id = ParameterId::from(*selector);
        id.name().is_none() || id.name() == selector.name()
    }));
}

/// Returns the sample message that contains every parameter type, which is a few hundred bytes long.
fn full_sample(coding: Coding) -> Bytes {
    crate::samples::commands().into_iter().next_back().unwrap().encode(coding)
}

#[test]
fn truncation_and_corruption_are_handled_safely() {
    for coding in [BIG, LITTLE, EBCDIC] {
        let good = full_sample(coding);
        for length in 0..good.len() {
            assert!(Message::decode(coding, &good[..length]).is_err(), "truncated at {length}");
        }
        for at in 0..good.len() {
            for value in [0, 1, 4, 16, 0x7F, 0x80, 0xFF] {
                let mut bytes = good.to_vec();
                bytes[at] = value;
                crate::fuzz::commands(&bytes);
            }
        }
        let more = [&good[..], &[0]].concat();
        let error = Message::decode(coding, &more).unwrap_err();
        assert_eq!(error.error.kind, DecodeErrorKind::Left { left: 1 });
    }
}

#[test]
fn corrupt_lengths_never_panic() {
    // Overwrite every word, and so every length and count, with both slightly and wildly invalid values.
    for coding in [BIG, LITTLE] {
        let good = full_sample(coding);
        for at in (0..good.len()).step_by(4) {
            for invalid in [-1, 0, 1, 2, 3, 5, 12, 17, 36, 40, 1 << 16, i32::MAX - 3, i32::MAX, i32::MIN] {
                let mut bytes = good.to_vec();
                bytes[at..at + 4].copy_from_slice(&match coding.order {
                    ByteOrder::Big => invalid.to_be_bytes(),
                    ByteOrder::Little => invalid.to_le_bytes(),
                });
                crate::fuzz::commands(&bytes);
            }
        }
    }
}

/// Generates text that `ccsid` can encode, without trailing blanks.
fn text(ccsid: Ccsid) -> BoxedStrategy<String> {
    let characters = if ccsid == Ccsid::UTF_8 {
        "[A-Za-z0-9 .%/_äß€😀]{0,12}"
    } else {
        "[A-Za-z0-9 .%/_äß\\[\\]!]{0,12}"
    };
    characters.prop_map(|text| text.trim_end().to_owned()).boxed()
}

fn ccsid() -> impl Strategy<Value = Ccsid> {
    prop::sample::select(vec![0, 819, 500, 1208, 1200, 37]).prop_map(Ccsid)
}

fn leaf() -> impl Strategy<Value = ParameterValue> {
    let operator = || prop::sample::select(Operator::ALL);
    let blob = || prop::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from);
    prop_oneof![
        any::<i32>().prop_map(ParameterValue::Int),
        prop::collection::vec(any::<i32>(), 0..5).prop_map(ParameterValue::IntList),
        any::<i64>().prop_map(ParameterValue::Int64),
        prop::collection::vec(any::<i64>(), 0..5).prop_map(ParameterValue::Int64List),
        ccsid().prop_flat_map(|ccsid| text(ccsid).prop_map(move |text| ParameterValue::Text { text, ccsid })),
        ccsid().prop_flat_map(|ccsid| {
            prop::collection::vec(text(ccsid), 0..4)
                .prop_map(move |texts| ParameterValue::TextList { texts, ccsid })
        }),
        blob().prop_map(ParameterValue::Bytes),
        (operator(), any::<i32>())
            .prop_map(|(operator, value)| ParameterValue::IntFilter { operator, value }),
        (operator(), ccsid()).prop_flat_map(|(operator, ccsid)| {
            text(ccsid).prop_map(move |text| ParameterValue::TextFilter { operator, text, ccsid })
        }),
        (operator(), blob()).prop_map(|(operator, bytes)| ParameterValue::BytesFilter { operator, bytes }),
    ]
}

fn parameter(value: impl Strategy<Value = ParameterValue>) -> impl Strategy<Value = Parameter> {
    (any::<i32>(), value).prop_map(|(id, value)| Parameter { id: ParameterId(id), value })
}

fn message() -> impl Strategy<Value = Message> {
    let nested = parameter(leaf()).prop_recursive(5, 40, 4, |inner| {
        parameter(prop::collection::vec(inner, 0..4).prop_map(ParameterValue::Group))
    });
    let structure_type = prop::sample::select(vec![1, 2, 7, 16, 21, 22, 26, 999]).prop_map(Type);
    let header = (structure_type, 1..=3, any::<[i32; 4]>(), any::<bool>()).prop_map(
        |(message_type, version, codes, last)| Header {
            message_type,
            version,
            command: CommandId(codes[0]),
            msg_seq_number: codes[1],
            control: if last { Control::Last } else { Control::NotLast },
            comp_code: CompCode(codes[2]),
            reason: Reason(codes[3]),
        },
    );
    (header, prop::collection::vec(nested, 0..6))
        .prop_map(|(header, parameters)| Message { header, parameters })
}

proptest! {
    #[test]
    fn messages_round_trip(message in message(), coding in 0..3_usize) {
        let coding = [BIG, LITTLE, EBCDIC][coding];
        let bytes = message.encode(coding);
        prop_assert!(bytes.len().is_multiple_of(4));
        prop_assert_eq!(Message::decode(coding, &bytes), Ok(message));
    }

    #[test]
    fn rejects_any_truncation(message in message(), truncation in any::<prop::sample::Index>()) {
        let bytes = message.encode(LITTLE);
        let length = truncation.index(bytes.len());
        let error = Message::decode(LITTLE, &bytes[..length]).unwrap_err();
        prop_assert!(error.error.offset <= length, "{}", error);
        prop_assert!(error.reason().name().is_some_and(|name| name.starts_with("MQRCCF_")), "{}", error);
    }

    #[test]
    fn corrupted_fields_never_panic(
        message in message(),
        changes in prop::collection::vec((any::<prop::sample::Index>(), -2..60_i32), 1..4),
    ) {
        let mut bytes = message.encode(BIG).to_vec();
        for (location, value) in changes {
            let at = 4 * location.index(bytes.len() / 4);
            bytes[at..at + 4].copy_from_slice(&value.to_be_bytes());
        }
        crate::fuzz::commands(&bytes);
    }
}

#[test]
fn decoding_cost_is_bounded_by_input() {
    // First, groups that claim a huge number of members. Then a valid group with many members.
    let mut claims = bytes(ByteOrder::Big, &[1, 36, 3, 2, 1, 1, 0, 0, 0x7FFF_FFFF].map(Word));
    for at in 0..60_000_u32 {
        let count = if at % 2 == 0 { 0 } else { 0x7FFF_FFFF };
        claims.extend(bytes(ByteOrder::Big, &[20, 16, 8001, count].map(Word)));
    }
    assert!(Message::decode(BIG, &claims).is_err());
    let members: Vec<_> = (0..60_000).map(|at| Parameter::int(ParameterId(at), at)).collect();
    let group = Parameter::group(ParameterId::GACF_COMMAND_DATA, members);
    let message = Message { header: Header::command(CommandId::COMMAND_EVENT), parameters: vec![group] };
    assert_eq!(Message::decode(BIG, &message.encode(BIG)), Ok(message));
}
