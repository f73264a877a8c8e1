//! The WebSocket handshake: which clients and web pages are admitted.

use std::io::{BufRead, BufReader};

use integration_tests::mqtt::{Client, connect, encode_v3_packet, string};

use super::*;

const UPGRADE: [&str; 4] = [
    "Connection: Upgrade",
    "Upgrade: websocket",
    "Sec-WebSocket-Version: 13",
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==",
];
const MQTT: &str = "Sec-WebSocket-Protocol: mqttv3.1, mqtt";
const BROWSER: &str = "User-Agent: Mozilla/5.0";

/// Returns the lines of the response's head, and the connection.
fn handshake(service: &Service, path: &str, headers: &[&str]) -> (Vec<String>, BufReader<TcpStream>) {
    let headers = [&UPGRADE, headers].concat();
    let mut stream = BufReader::new(begin_request(service, &format!("GET {path}"), &headers, ""));
    (stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect(), stream)
}

pub(crate) fn frame(first: u8, data: &[u8]) -> Vec<u8> {
    [&[first, 0x80 | data.len() as u8, 0, 0, 0, 0], data].concat()
}

fn clean_connect() -> Vec<u8> {
    encode_v3_packet(0x10, &[&string("MQTT"), &[4, 2, 0, 0], &string("DEV1")])
}

#[test]
fn admits_libraries_but_not_unlisted_pages() {
    let service = start("[http]\norigins = ['https://panel.example']\n");
    // Each request has the header `Host: gateway`.
    for (case, path, headers, status) in [
        ("Paho for C", "/mqtt", &[MQTT, "Origin: http://gateway:80"][..], "101"),
        ("Paho for Python", "/mqtt", &[MQTT, "Origin: https://Gateway:8443"], "101"),
        ("HiveMQ", "/", &[MQTT, "Origin: http://gateway"], "101"),
        ("MQTT.js", "/", &[MQTT], "101"),
        ("another broker's path", "/ws/mqtt?a=b", &[MQTT], "101"),
        ("a proxy", "/", &[MQTT, "Origin: https://[::1]:443", "X-Forwarded-Host: [::1], inner"], "101"),
        ("a listed page", "/", &[MQTT, "Origin: https://panel.example", BROWSER], "101"),
        ("another page", "/", &[MQTT, "Origin: https://other.example", BROWSER], "403"),
        ("another host", "/", &[MQTT, "Origin: http://gateway.example"], "403"),
        ("a sandboxed page", "/", &[MQTT, "Origin: null"], "403"),
        ("DNS rebinding", "/mqtt", &[MQTT, "Origin: http://gateway", BROWSER], "403"),
        ("a hidden user agent", "/", &[MQTT, "Origin: http://gateway", "Accept-Language: en"], "403"),
        ("the device API", "messages/next", &[MQTT, "Origin: http://gateway"], "403"),
        ("another subprotocol", "/", &["Sec-WebSocket-Protocol: chat"], "400"),
    ] {
        assert_eq!(&handshake(&service, path, headers).0[0][9..12], status, "{case}");
    }
}

/// MQTT 5: 6.0.0-1 6.0.0-2 6.0.0-3 6.0.0-4
/// MQTT 3.1.1: 6.0.0-1 6.0.0-2 6.0.0-3 6.0.0-4
#[test]
fn packets_span_binary_frames() {
    let service = start("");
    assert!(handshake(&service, "/mqtt", &[]).0[0].contains("400"));
    let (head, mut stream) = handshake(&service, "/mqtt", &[MQTT]);
    assert!(head.iter().any(|line| line == "sec-websocket-protocol: mqtt"), "{head:?}");
    // The last frame ends with the first byte of PINGREQ, whose second byte comes in a text frame.
    for part in [clean_connect(), vec![0xC0]].concat().chunks(5) {
        stream.get_mut().write_all(&frame(0x82, part)).unwrap();
    }
    let mut connack = [0; 6];
    stream.read_exact(&mut connack).unwrap();
    assert_eq!(connack, [0x82, 4, 0x20, 2, 0, 0]);
    stream.get_mut().write_all(&frame(0x81, &[0])).unwrap();
    assert_eq!(stream.read(&mut connack).unwrap(), 0);
}

#[test]
fn delayed_clean_session_keeps_a_later_one_on_another_listener() {
    let service = start("");
    let (_, mut delayed) = handshake(&service, "/mqtt", &[MQTT]);
    drop(Client::connect_v3(&service, "DEV1"));

    delayed.get_mut().write_all(&frame(0x82, &clean_connect())).unwrap();
    let mut connack = [0; 6];
    delayed.read_exact(&mut connack).unwrap();
    assert_eq!(connack, [0x82, 4, 0x20, 2, 0, 3]);
    Client::connect(&service, connect("DEV1", false), true);
}
