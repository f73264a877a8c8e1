//! Tests of the text and JSON output for messages.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::BytesMut;
use mq_wire::{
    ApplType, Ccsid, Chars, Coding, CorrelId, Encoding, FormatName, GroupId, MessageFlags, Mqdlh, Mqmde,
    Mqrfh2, Mqtm, Mqxqh, MsgType, Persistence, Reason, ReportOptions, Writer,
};

use super::*;
use mq_wire::MsgId;

/// Returns a fully populated descriptor, like one from a queue manager.
fn md(format: FormatName) -> Mqmd {
    Mqmd {
        version: 2,
        report: ReportOptions::COA | ReportOptions::EXCEPTION_WITH_DATA,
        msg_type: MsgType::REQUEST,
        expiry: 600,
        ccsid: Ccsid::LATIN_1,
        format,
        priority: 4,
        persistence: Persistence::PERSISTENT,
        msg_id: MsgId(*b"AMQ QM1         \x01\x02\x03\x04\x05\x06\x07\x08"),
        correl_id: CorrelId([0xC1; 24]),
        reply_to_q: "REPLIES".parse().unwrap(),
        reply_to_q_mgr: "QM1".parse().unwrap(),
        user_identifier: Chars::truncated("app"),
        put_appl_type: ApplType::UNIX,
        put_appl_name: Chars::truncated("orders"),
        put_date: Chars::truncated("20260102"),
        put_time: Chars::truncated("10203040"),
        ..Mqmd::default()
    }
}

fn minimal_md(format: FormatName) -> Mqmd {
    Mqmd { version: 2, ccsid: Ccsid::LATIN_1, format, ..Mqmd::default() }
}

fn encoded(write: impl FnOnce(&mut Writer<'_>)) -> BytesMut {
    let mut out = BytesMut::new();
    write(&mut Writer::new(&mut out, Coding::NATIVE));
    out
}

fn rfh2(format: FormatName, folders: &[&str]) -> Mqrfh2 {
    let folders = folders.iter().map(|text| (*text).to_owned()).collect();
    Mqrfh2 { format, folders, ..Mqrfh2::default() }
}

fn text(md: &Mqmd, data: &[u8], max_bytes: Option<usize>) -> String {
    let mut out = Vec::new();
    text::print(&Message { max_bytes, ..Message::new(1, md, data) }, &mut out).unwrap();
    String::from_utf8(out).unwrap()
}

/// Returns the text output that follows the message descriptor.
fn text_after_descriptor(md: &Mqmd, data: &[u8]) -> String {
    let text = text(md, data, None);
    let end = text.find("    OriginalLength").unwrap();
    text[end..].split_once('\n').unwrap().1.to_owned()
}

fn json(md: &Mqmd, data: &[u8], max_bytes: Option<usize>) -> serde_json::Value {
    let mut out = Vec::new();
    json::print(&Message { max_bytes, ..Message::new(1, md, data) }, &mut out).unwrap();
    assert_eq!(out.iter().filter(|byte| **byte == b'\n').count(), 1);
    serde_json::from_slice(&out).unwrap()
}

#[test]
fn prints_every_descriptor_field() {
    insta::assert_snapshot!(text(&md(FormatName::STRING), b"hello", None), @r"
    Message 1
      Message descriptor
        StrucId          : 'MD'
        Version          : 2
        Report           : 50331904 (MQRO_COA + MQRO_EXCEPTION_WITH_DATA)
        MsgType          : 1 (MQMT_REQUEST)
        Expiry           : 600 (60.0 s left)
        Feedback         : 0 (MQFB_NONE)
        Encoding         : 546 (MQENC_INTEGER_REVERSED + MQENC_DECIMAL_REVERSED + MQENC_FLOAT_IEEE_REVERSED)
        CodedCharSetId   : 819
        Format           : 'MQSTR' (MQFMT_STRING)
        Priority         : 4
        Persistence      : 1 (MQPER_PERSISTENT)
        MsgId            : X'414D5120514D312020202020202020200102030405060708' (QM1)
        CorrelId         : X'C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1'
        BackoutCount     : 0
        ReplyToQ         : 'REPLIES'
        ReplyToQMgr      : 'QM1'
        UserIdentifier   : 'app'
        AccountingToken  : X'0000000000000000000000000000000000000000000000000000000000000000'
        ApplIdentityData : ''
        PutApplType      : 6 (MQAT_UNIX)
        PutApplName      : 'orders'
        PutDate          : '20260102' (2026-01-02)
        PutTime          : '10203040' (10:20:30.40 GMT)
        ApplOriginData   : ''
        GroupId          : X'000000000000000000000000000000000000000000000000'
        MsgSeqNumber     : 1
        Offset           : 0
        MsgFlags         : 0 (MQMF_NONE)
        OriginalLength   : -1 (MQOL_UNDEFINED)
      Data: 5 bytes at offset 0, format MQSTR, character set 819
        00000000:  6865 6C6C 6F                             'hello           '
    ");
}

#[test]
fn prints_transmission_queue_headers() {
    let embedded = Mqmd { version: 1, format: FormatName::MD_EXTENSION, ..md(FormatName::NONE) };
    let mut data = encoded(|writer| {
        Mqxqh {
            remote_q_name: "ORDERS%DEV00042".parse().unwrap(),
            remote_q_mgr_name: "GATE1".parse().unwrap(),
            msg_desc: embedded,
            ..Mqxqh::default()
        }
        .encode(writer);
        Mqmde {
            format: FormatName::STRING,
            group_id: GroupId([0xA7; 24]),
            msg_seq_number: 2,
            msg_flags: MessageFlags::MSG_IN_GROUP,
            ..Mqmde::default()
        }
        .encode(writer);
    });
    data.extend_from_slice(b"an order");
    insta::assert_snapshot!(text_after_descriptor(&minimal_md(FormatName::XMIT_Q_HEADER), &data), @r"
    MQXQH at offset 0, 428 bytes
      StrucId          : 'XQH'
      Version          : 1
      RemoteQName      : 'ORDERS%DEV00042'
      RemoteQMgrName   : 'GATE1'
      MsgDesc          :
        StrucId          : 'MD'
        Version          : 1
        Report           : 50331904 (MQRO_COA + MQRO_EXCEPTION_WITH_DATA)
        MsgType          : 1 (MQMT_REQUEST)
        Expiry           : 600 (60.0 s left)
        Feedback         : 0 (MQFB_NONE)
        Encoding         : 546 (MQENC_INTEGER_REVERSED + MQENC_DECIMAL_REVERSED + MQENC_FLOAT_IEEE_REVERSED)
        CodedCharSetId   : 819
        Format           : 'MQHMDE' (MQFMT_MD_EXTENSION)
        Priority         : 4
        Persistence      : 1 (MQPER_PERSISTENT)
        MsgId            : X'414D5120514D312020202020202020200102030405060708' (QM1)
        CorrelId         : X'C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1C1'
        BackoutCount     : 0
        ReplyToQ         : 'REPLIES'
        ReplyToQMgr      : 'QM1'
        UserIdentifier   : 'app'
        AccountingToken  : X'0000000000000000000000000000000000000000000000000000000000000000'
        ApplIdentityData : ''
        PutApplType      : 6 (MQAT_UNIX)
        PutApplName      : 'orders'
        PutDate          : '20260102' (2026-01-02)
        PutTime          : '10203040' (10:20:30.40 GMT)
        ApplOriginData   : ''
    MQMDE at offset 428, 72 bytes
      StrucId          : 'MDE'
      Version          : 2
      StrucLength      : 72
      Encoding         : 546 (MQENC_INTEGER_REVERSED + MQENC_DECIMAL_REVERSED + MQENC_FLOAT_IEEE_REVERSED)
      CodedCharSetId   : 0 (MQCCSI_UNDEFINED)
      Format           : 'MQSTR' (MQFMT_STRING)
      Flags            : 0
      GroupId          : X'A7A7A7A7A7A7A7A7A7A7A7A7A7A7A7A7A7A7A7A7A7A7A7A7'
      MsgSeqNumber     : 2
      Offset           : 0
      MsgFlags         : 8 (MQMF_MSG_IN_GROUP)
      OriginalLength   : -1 (MQOL_UNDEFINED)
    Data: 8 bytes at offset 500, format MQSTR, character set 819
      00000000:  616E 206F 7264 6572                      'an order        '
    ");
}

#[test]
fn prints_dead_letter_with_properties() {
    let mut data = encoded(|writer| {
        Mqdlh {
            reason: Reason::Q_FULL,
            dest_q_name: "ORDERS".parse().unwrap(),
            dest_q_mgr_name: "QM1".parse().unwrap(),
            encoding: Encoding::NATIVE,
            ccsid: Ccsid::LATIN_1,
            format: FormatName::RF_HEADER_2,
            ..Mqdlh::default()
        }
        .encode(writer);
        rfh2(
            FormatName::STRING,
            &[
                "<mcd><Msd>jms_text</Msd></mcd>",
                "<usr><color>red\u{1b}[m</color><count dt='i4'>7</count><none xsi:nil='true'></none></usr>",
                "<usr><broken></usr>",
            ],
        )
        .encode(writer);
    });
    data.extend_from_slice(b"text");
    let md = minimal_md(FormatName::DEAD_LETTER_HEADER);
    insta::assert_snapshot!(text_after_descriptor(&md, &data), @r"
    MQDLH at offset 0, 172 bytes
      StrucId          : 'DLH'
      Version          : 1
      Reason           : 2053 (MQRC_Q_FULL)
      DestQName        : 'ORDERS'
      DestQMgrName     : 'QM1'
      Encoding         : 546 (MQENC_INTEGER_REVERSED + MQENC_DECIMAL_REVERSED + MQENC_FLOAT_IEEE_REVERSED)
      CodedCharSetId   : 819
      Format           : 'MQHRF2' (MQFMT_RF_HEADER_2)
      PutApplType      : 0 (MQAT_NO_CONTEXT)
      PutApplName      : ''
      PutDate          : ''
      PutTime          : ''
    MQRFH2 at offset 172, 184 bytes
      StrucId          : 'RFH'
      Version          : 2
      StrucLength      : 184
      Encoding         : 546 (MQENC_INTEGER_REVERSED + MQENC_DECIMAL_REVERSED + MQENC_FLOAT_IEEE_REVERSED)
      CodedCharSetId   : -2 (MQCCSI_INHERIT)
      Format           : 'MQSTR' (MQFMT_STRING)
      Flags            : 0
      NameValueCCSID   : 1208
      folder mcd
        Msd            : 'jms_text'
      folder usr
        color          : 'red.[m'
        count (i4)     : 7
        none (null)    : null
      invalid MQRFH2 folder: malformed XML at offset 13: <usr><broken></usr>
    Data: 4 bytes at offset 356, format MQSTR, character set 819
      00000000:  7465 7874                                'text            '
    ");
    let json = json(&md, &data, Some(2));
    assert_eq!(json["headers"][0]["name"], "MQDLH");
    assert_eq!(json["headers"][0]["fields"]["Reason"], 2053);
    assert_eq!(json["headers"][0]["fields"]["ReasonName"], "MQRC_Q_FULL");
    assert_eq!(json["headers"][1]["folders"][1]["properties"][1]["value"], 7);
    assert_eq!(json["headers"][1]["folders"][2]["text"], "<usr><broken></usr>");
    assert!(json["headers"][1]["folders"][2]["problem"].is_string());
    assert_eq!(json["data_length"], 4);
    assert_eq!((&json["data_cut"], &json["data_base64"]), (&true.into(), &"dGU=".into()));
    assert_eq!(json["data_text"], "te");
}

#[test]
fn decodes_trigger_messages() {
    let data = encoded(|writer| {
        Mqtm {
            q_name: "ORDERS".parse().unwrap(),
            process_name: Chars::truncated("P1"),
            appl_type: ApplType::UNIX,
            appl_id: Chars::truncated("/opt/app/serve"),
            ..Mqtm::default()
        }
        .encode(writer);
    });
    insta::assert_snapshot!(text_after_descriptor(&minimal_md(FormatName::TRIGGER), &data), @r"
    MQTM at offset 0, 684 bytes
      StrucId          : 'TM'
      Version          : 1
      QName            : 'ORDERS'
      ProcessName      : 'P1'
      TriggerData      : ''
      ApplType         : 6 (MQAT_UNIX)
      ApplId           : '/opt/app/serve'
      EnvData          : ''
      UserData         : ''
    Data: 0 bytes at offset 684, no format, character set 819
    ");
    let mut text = Vec::from(*b"TMC    2ORDERS");
    text.resize(684, b' ');
    text.extend_from_slice(b"QM1");
    text.resize(732, b' ');
    let parts = MessageParts::parse(DataDescription::from_md(&minimal_md(FormatName::TRIGGER)), &text);
    assert_eq!((parts.headers[0].name, parts.headers[0].length, parts.problem), ("MQTMC2", 732, None));
    assert_eq!(parts.headers[0].fields[9], Field::text("QMgrName", "QM1"));
    text[7] = b'1';
    let parts = MessageParts::parse(DataDescription::from_md(&minimal_md(FormatName::TRIGGER)), &text[..684]);
    assert_eq!((parts.headers[0].length, parts.problem), (684, None));
}

#[test]
fn prints_rfh_name_value_string() {
    let data = b"RFH \x01\0\0\0\x30\0\0\0\x22\x02\0\0\x33\x03\0\0MQSTR   \0\0\0\0Command 'go'\0\0\0\0data";
    insta::assert_snapshot!(text_after_descriptor(&minimal_md(FormatName::RF_HEADER), data), @r"
    MQRFH at offset 0, 48 bytes
      StrucId          : 'RFH'
      Version          : 1
      StrucLength      : 48
      Encoding         : 546 (MQENC_INTEGER_REVERSED + MQENC_DECIMAL_REVERSED + MQENC_FLOAT_IEEE_REVERSED)
      CodedCharSetId   : 819
      Format           : 'MQSTR' (MQFMT_STRING)
      Flags            : 0
      NameValueString  : 'Command 'go''
    Data: 4 bytes at offset 48, format MQSTR, character set 819
      00000000:  6461 7461                                'data            '
    ");
}

#[test]
fn undecodable_header_is_shown_as_data() {
    let check = |format: FormatName, data: &[u8], part: &str| {
        let text = text_after_descriptor(&minimal_md(format), data);
        let first =
            text.lines().find(|line| line.contains("; the rest is shown as data")).unwrap_or_default();
        assert!(first.contains(part), "{part}: {text}");
        let offset = json(&minimal_md(format), data, None)["data_offset"].as_u64().unwrap();
        assert!(text.contains(&format!("Data: {} bytes at offset {offset}", data.len() as u64 - offset)));
    };
    check(FormatName::DEAD_LETTER_HEADER, b"DLH \x01\0\0\0cut", "MQDLH.reason at offset 8: needs 4 bytes");
    check(FormatName::XMIT_Q_HEADER, b"no header", "malformed header: MQXQH.StrucId");
    check(FormatName::RF_HEADER_2, b"RFH \x02\0\0\0\xff\xff\xff\xff", "MQRFH2.StrucLength");
    check(
        FormatName::RF_HEADER,
        b"RFH \x01\0\0\0\x01\0\0\0 Encoding CodedCharSetId Format",
        "MQRFH.StrucLength",
    );
    check(FormatName::TRIGGER, b"TMC    3", "MQTMC2.Version");
    check(FormatName::IMS, b"IIH ", "decoding of header MQIMS is not supported");
    check(FormatName::truncated("MQHNEW"), b"NEW ", "unknown header MQHNEW");
    let mut after_valid_header = encoded(|writer| rfh2(FormatName::MD_EXTENSION, &[]).encode(writer));
    after_valid_header.extend_from_slice(b"MDE \x03\0\0\0");
    check(FormatName::RF_HEADER_2, &after_valid_header, "MQMDE.Version at offset 4: unknown version 3");
    assert!(
        !text_after_descriptor(&minimal_md(FormatName::truncated("MINE")), b"x").contains("rest is shown")
    );
}

#[test]
fn handles_truncated_messages_of_every_format() {
    let data = encoded(|writer| {
        Mqxqh {
            msg_desc: Mqmd { format: FormatName::RF_HEADER_2, ..minimal_md(FormatName::NONE) },
            ..Mqxqh::default()
        }
        .encode(writer);
        rfh2(FormatName::TRIGGER, &["<usr><a>1</a></usr>"]).encode(writer);
        Mqtm::default().encode(writer);
    });
    for length in 0..data.len() {
        json(&minimal_md(FormatName::XMIT_Q_HEADER), &data[..length], None);
    }
    for format in FormatName::BUILT_IN {
        text(&minimal_md(*format), &data, Some(0));
    }
}

#[test]
fn data_text_uses_message_ccsid() {
    let check = |ccsid: i32, encoding: Encoding, data: &[u8], expected: Option<&str>| {
        let md = Mqmd { ccsid: Ccsid(ccsid), encoding, ..minimal_md(FormatName::STRING) };
        assert_eq!(json(&md, data, None)["data_text"].as_str(), expected, "{ccsid}");
    };
    check(1208, Encoding::LITTLE, "ä\"\n".as_bytes(), Some("ä\"\n"));
    check(819, Encoding::LITTLE, b"\xE4", Some("ä"));
    check(500, Encoding::BIG, b"\xD8\xD4\xF1", Some("QM1"));
    check(1200, Encoding::BIG, b"\0A", Some("A"));
    check(1200, Encoding::LITTLE, b"A\0", Some("A"));
    check(1200, Encoding::LITTLE, b"A\0B", Some("A\0B"));
    check(943, Encoding::LITTLE, b"QM1", Some("QM1"));
    check(1208, Encoding::LITTLE, b"\xff", None);
    check(0, Encoding::LITTLE, b"\xff", None);
}

#[test]
fn long_data_survives_chunked_encoding() {
    let data: Vec<u8> = (0..40_000_u32).map(|at| (at % 251) as u8).collect();
    let json = json(&minimal_md(FormatName::NONE), &data, None);
    assert_eq!(json["data_base64"], BASE64_STANDARD.encode(&data));
    let latin_1: String = data.iter().map(|byte| char::from(*byte)).collect();
    assert_eq!(json["data_text"], latin_1);
}

#[test]
fn prints_pcf_event_with_parameter_names() {
    use mq_wire::pcf::{CommandId, Header, Message, Parameter, ParameterId};

    let group = |depth| {
        Parameter::group(ParameterId::GACF_Q_STATISTICS_DATA, [Parameter::int(ParameterId(3), depth)])
    };
    let parameters = vec![
        Parameter::text(ParameterId::CA_Q_MGR_NAME, format!("{:48}", "QM1")),
        Parameter::int(ParameterId::IA_APPL_TYPE, 6),
        Parameter::text(ParameterId(2013), "a queue"),
        Parameter::ints(ParameterId::IAMO_PUTS, [1, 2]),
        Parameter::texts(ParameterId::CACF_Q_NAMES, ["A", "B"]),
        group(5),
        group(6),
    ];
    let header = Header::event(CommandId::Q_MGR_EVENT, Reason::UNKNOWN_OBJECT_NAME);
    let data = Message { header, parameters }.encode(Coding::NATIVE);
    insta::assert_snapshot!(text_after_descriptor(&minimal_md(FormatName::EVENT), &data), @r"
      PCF at offset 0, 264 bytes
        Type             : 7 (MQCFT_EVENT)
        Version          : 1
        Command          : 44 (MQCMD_Q_MGR_EVENT)
        MsgSeqNumber     : 1
        Control          : 1
        CompCode         : 1 (MQCC_WARNING)
        Reason           : 2085 (MQRC_UNKNOWN_OBJECT_NAME)
        MQCA_Q_MGR_NAME  : 'QM1'
        MQIA_APPL_TYPE   : 6 (MQAT_UNIX)
        DESCR            : 'a queue'
        MQIAMO_PUTS      : 1, 2
        MQCACF_Q_NAMES   : 'A', 'B'
        MQGACF_Q_STATISTICS_DATA:
          MQIA_CURRENT_Q_DEPTH: 5
        MQGACF_Q_STATISTICS_DATA:
          MQIA_CURRENT_Q_DEPTH: 6
      Data: 0 bytes at offset 264, no format, character set 819
    ");
    let json = json(&minimal_md(FormatName::EVENT), &data, None);
    let fields = &json["headers"][0]["fields"];
    assert_eq!(fields["MQGACF_Q_STATISTICS_DATA"][1]["MQIA_CURRENT_Q_DEPTH"], 6);
    assert_eq!(fields["MQIAMO_PUTS"], serde_json::json!([1, 2]));
    let truncated = text_after_descriptor(&minimal_md(FormatName::ADMIN), &data[..50]);
    assert!(truncated.contains("invalid PCF message: "), "{truncated}");
}
