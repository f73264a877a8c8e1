//! Text in national code pages reaches devices, applications and exits in readable form, or is reported.

use integration_tests::expect;
use integration_tests::linked::app;
use integration_tests::mq::persistent;
use integration_tests::mqtt::{self, Client, Packet, QoS};
use integration_tests::service::Service;
use mq_wire::{Ccsid, Encoding, FormatName, GetOptions, MessageFlags, Mqgmo, Mqmd, OpenOptions};

use crate::groups::{start, succeeds};
use crate::http;
use crate::returning::wait_for_output;

const SAMPLES: &[(i32, &[u8], &str)] = &[
    (870, b"\xA9\x9A\x15", "zł\n"),
    (915, b"\xC6\xD5\xDD\xD0", "Цена"),
    (875, b"\x41\x8A", "Αα"),
    (1254, b"\xF0\xFD", "ğı"),
    (424, b"\x41\x42", "אב"),
    (1256, b"\xD3\xDA\xD1", "سعر"),
    (838, b"\x42", "ก"),
    (930, b"\x0E\x45\x62\x45\x66\x0F\xF1", "日本1"),
    (954, b"\\~", "\\~"),
    (950, b"\xA4\xA4", "中"),
    (970, b"\xB0\xA1", "가"),
    (1200, b"\xFE\xFF\0a", "a"),
];

fn text_in(ccsid: i32) -> Mqmd {
    Mqmd { format: FormatName::STRING, ccsid: Ccsid(ccsid), encoding: Encoding::BIG, ..persistent() }
}

fn put(gateway: &Service, device: &str, md: Mqmd, data: &'static [u8]) -> String {
    let put = app(gateway).put_md(&format!("Q%{device}"), "GATE1", md, data).unwrap();
    gateway.wait_until_transferred();
    put.msg_id.to_string()
}

/// Fetches and confirms the next message of device DEV-1.
fn take(gateway: &Service, headers: &[&str]) -> http::Response {
    let next = http::call(gateway, "GET messages/next", headers, "");
    http::call(gateway, &format!("DELETE messages/{}", next.header("mq-uid")), &[], "");
    next
}

#[test]
fn devices_and_applications_get_utf_8() {
    let gateway = start(&[]);
    let mut client = Client::connect_and_subscribe(&gateway, "DEV2", QoS::AtLeastOnce);
    let mut app = app(&gateway);
    let queue = app.open("DEV.QUEUE.1", "", OpenOptions::INPUT_SHARED).unwrap();
    for &(ccsid, data, text) in SAMPLES {
        for headers in [&[][..], &["Range: bytes=0-"]] {
            put(&gateway, "DEV_1", text_in(ccsid), data);
            let next = take(&gateway, headers);
            assert_eq!([&next.body, next.header("content-type")], [text, "text/plain; charset=utf-8"]);
        }

        put(&gateway, "DEV2", text_in(ccsid), data);
        let pkid = client.expect_message(text).pkid;
        client.send(Packet::PubAck(mqtt::PubAck::new(pkid, None)));

        app.put_md("DEV.QUEUE.1", "", text_in(ccsid), data).unwrap();
        let gmo = Mqgmo { options: GetOptions::CONVERT, ..Mqgmo::default() };
        assert_eq!(app.get_matching(queue, text_in(1208), gmo).unwrap().unwrap().data, text);
    }
    assert_eq!(gateway.status()["problems"], serde_json::json!([]));
}

#[test]
fn declared_encoding_follows_the_conversion() {
    let gateway = start(&[]);
    let ascii = "<?xml version='1.0' encoding='windows-1251'?><a/>";
    for (data, expected) in [
        (
            &b"<?xml version='1.0' encoding = 'windows-1251'?><a>\xD6</a>"[..],
            "<?xml version='1.0' encoding = 'UTF-8'?><a>Ц</a>",
        ),
        (b"<?xml version='1.0'?><a encoding='x'>\xD6</a>", "<?xml version='1.0'?><a encoding='x'>Ц</a>"),
        (ascii.as_bytes(), ascii),
    ] {
        for headers in [&[][..], &["Range: bytes=0-"]] {
            put(&gateway, "DEV_1", text_in(1251), data);
            assert_eq!(take(&gateway, headers).body, expected);
        }
    }

    let mut client = Client::connect_and_subscribe(&gateway, "DEV2", QoS::AtLeastOnce);
    succeeds(
        &gateway,
        "send DEV2 Q Ц --ccsid 1251 --property '_mqtt_content_type=text/csv;charset=cp1251'",
        "",
    );
    assert_eq!(
        client.expect_message("Ц").properties.unwrap().content_type.unwrap(),
        "text/csv; charset=utf-8"
    );
}

#[test]
fn exit_reads_a_mixed_code_page() {
    let gateway = start(&["[[exit]]\nkind = 'destination-from'\ndata = 'device=json:/to'\n"]);
    let text = r#"{"品":1,"to":"DEV-1"}"#;
    let data = mq_wire::encode_text(text, Ccsid(930)).unwrap().into_owned();
    app(&gateway).put_md("Q", "GATE1", text_in(930), data).unwrap();
    gateway.wait_until_transferred();
    assert_eq!(take(&gateway, &[]).body, text);
}

#[test]
fn unconverted_text_is_binary_and_a_problem() {
    let gateway = start(&[]);
    // Each of these is ASCII, so it could pass for UTF-8.
    let segment = Mqmd { version: 2, msg_flags: MessageFlags::LAST_SEGMENT, offset: 3, ..text_in(930) };
    for (md, data, cause) in [
        (text_in(806), "abc", "the gateway does not support CCSID 806"),
        (text_in(930), "\x0EE", "it is not valid in CCSID 930"),
        (segment, "Ef\x0F", "it is only a segment"),
    ] {
        for headers in [&[][..], &["Range: bytes=0-"]] {
            let id = put(&gateway, "DEV_1", md.clone(), data.as_bytes());
            let next = take(&gateway, headers);
            assert_eq!([&next.body, next.header("content-type")], [data, "application/octet-stream"]);
            assert_eq!(next.header("mq-ccsid"), md.ccsid.0.to_string());
            wait_for_output(&gateway, "status || true", &format!("{id} as binary data, because {cause}"));
        }
    }

    put(&gateway, "DEV_1", text_in(1208), b"caf\xE9");
    let mut response = Vec::new();
    std::io::copy(&mut http::begin_request(&gateway, "GET messages/next", &[], ""), &mut response).unwrap();
    let head = str::from_utf8(response.strip_suffix(b"caf\xE9").unwrap()).unwrap();
    assert!(head.contains("content-type: application/octet-stream") && !head.contains("mq-ccsid"), "{head}");

    std::fs::write(gateway.folder().join("cut"), b"\x95").unwrap();
    let mut client = Client::connect_and_subscribe(&gateway, "DEV2", QoS::AtLeastOnce);
    succeeds(
        &gateway,
        "send DEV2 Q --file cut --ccsid 943 --property '_mqtt_content_type=text/csv;charset=UTF-8'",
        "",
    );
    expect!(client, Packet::Publish(publish) if publish.payload[..] == [0x95]
        && publish.properties.as_ref().is_some_and(|all| all.content_type.is_none() && all.payload_format_indicator != Some(1)));
    wait_for_output(&gateway, "status || true", "device DEV2 was sent the text");
}

#[test]
fn class_can_have_the_original_bytes() {
    let gateway = start(&["[[class]]\nname = 'tills'\npattern = 'DEV*'\nconvert_text = false\n"]);
    for headers in [&[][..], &["Range: bytes=0-"]] {
        put(&gateway, "DEV_1", text_in(424), b"AB");
        let next = take(&gateway, headers);
        assert_eq!([&next.body, next.header("mq-ccsid")], ["AB", "424"]);
        put(&gateway, "DEV_1", text_in(1208), b"AB");
        assert_eq!(take(&gateway, headers).header("content-type"), "text/plain; charset=utf-8");
    }
    let mut client = Client::connect_and_subscribe(&gateway, "DEV2", QoS::AtLeastOnce);
    put(&gateway, "DEV2", text_in(424), b"AB");
    let pkid = client.expect_message("AB").pkid;
    client.send(Packet::PubAck(mqtt::PubAck::new(pkid, None)));

    std::fs::write(gateway.config_file(), "").unwrap();
    succeeds(&gateway, "reload", "");
    put(&gateway, "DEV2", text_in(424), b"AB");
    client.expect_message("אב");
    assert_eq!(gateway.status()["problems"], serde_json::json!([]));
}
