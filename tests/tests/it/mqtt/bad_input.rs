//! MQTT clients that violate the protocol, try to access other devices' messages, or stay idle.

use std::net::TcpStream;

use integration_tests::linked::{app, get_texts};
use integration_tests::mqtt::DisconnectReasonCode::{
    MalformedPacket, PacketTooLarge, ProtocolError, ReceiveMaximumExceeded, TopicAliasInvalid,
    UnspecifiedError,
};
use integration_tests::mqtt::*;
use integration_tests::seed::Seed;
use integration_tests::{expect, swarm, tools};
use rand::RngExt;

use super::{OUT, qos_1, send, start, wait_for_device_details};

#[test]
fn first_packet_must_be_valid_connect() {
    let service = start("");
    let connect_v3 =
        |level, flags, rest: &[u8]| encode_v3_packet(0x10, &[&string("MQTT"), &[level, flags, 0, 0], rest]);
    for (case, bytes, expected) in [
        ("PUBLISH", encode_v3_packet(0x30, &[&string(OUT), b"x"]), &[][..]),
        ("HTTP", b"GET / HTTP/1.1\r\n\r\n".to_vec(), &[]),
        ("a length of five bytes", vec![0x10, 0xFF, 0xFF, 0xFF, 0xFF, 1], &[]),
        ("256 MiB", [&[0x10, 0xFF, 0xFF, 0xFF, 0x7F][..], &string("MQTT"), &[4, 2]].concat(), &[]),
        ("no body", vec![0x10, 0], &[]),
        ("the reserved flag", connect_v3(4, 3, &string("DEV1")), &[]),
        ("a password alone", connect_v3(4, 0x42, &[string("DEV1"), string("secret")].concat()), &[]),
        ("level 6", connect_v3(6, 2, &string("DEV1")), &[0x20, 2, 0, 1]),
        ("an empty id", connect_v3(4, 2, &string("")), &[0x20, 2, 0, 2]),
        ("a wildcard id", connect_v3(4, 2, &string("DEV/#")), &[0x20, 2, 0, 2]),
        ("an unknown device", connect_v3(4, 2, &string("OTHER")), &[0x20, 2, 0, 2]),
    ] {
        let mut client = Client::open(&service);
        client.send_bytes(&bytes);
        assert_eq!(client.read_to_end(), expected, "{case}");
    }
    assert_eq!((service.device("DEV1"), service.depth("DEV.QUEUE.1")), (None, 0));
    assert!(!service.log().contains("secret"));
}

#[test]
fn malformed_packet_disconnects_after_earlier_puts() {
    let service = start("");
    let publish_v5 = |first, topic: &str, rest: &[u8]| encode_v3_packet(first, &[&string(topic), rest]);
    let cases = [
        ("a wildcard", publish_v5(0x30, "devices/DEV1/out/#", &[0]), ProtocolError),
        ("an empty topic", publish_v5(0x30, "", &[0]), ProtocolError),
        ("U+0000", publish_v5(0x30, "a\0b", &[0]), MalformedPacket),
        ("invalid UTF-8", encode_v3_packet(0x30, &[&[0, 1, 0xFF, 0]]), MalformedPacket),
        ("DUP at QoS 0", publish_v5(0x38, OUT, &[0]), MalformedPacket),
        ("QoS 3", publish_v5(0x36, OUT, &[0, 1, 0]), MalformedPacket),
        ("packet id 0", publish_v5(0x32, OUT, &[0, 0, 0]), MalformedPacket),
        ("a topic alias", publish_v5(0x30, OUT, &[3, 0x23, 0, 1]), TopicAliasInvalid),
        ("PINGREQ with a body", vec![0xC0, 1, 0], MalformedPacket),
        ("PUBREL without its flags", vec![0x60, 2, 0, 1], MalformedPacket),
        ("a second CONNECT", vec![0x10], ProtocolError),
        ("PINGRESP", vec![0xD0, 0], ProtocolError),
        ("256 MiB", vec![0x30, 0xFF, 0xFF, 0xFF, 0x7F], PacketTooLarge),
    ];
    for (case, bytes, code) in &cases {
        let mut client = Client::connect(&service, connect("DEV1", true), false);
        client.send_bytes(&[&publish_v5(0x32, OUT, &[0, 9, 0])[..], bytes].concat());
        expect!(client, Packet::PubAck(PubAck { pkid: 9, .. }));
        assert_eq!(client.expect_disconnect(), *code, "{case}");
    }
    assert_eq!(service.depth("DEV.QUEUE.1"), cases.len() as u64);
    wait_for_device_details(&service, "DEV1", "exceeds the limit");

    let mut client = Client::connect_v3(&service, "DEV1");
    client.send_bytes(&encode_v3_packet(0x82, &[&[0, 1], &string("devices/DEV1/in/#"), &[0x41]]));
    assert_eq!(client.read_to_end(), b"");
}

#[test]
fn cannot_access_other_devices_topics() {
    let service = start("");
    send(&service, "DEV2", &["secret"]);
    let mut client = Client::connect(&service, connect("DEV1", true), false);
    for filter in ["devices/DEV2/in/#", "devices/+/in/#", "devices/DEV1/../DEV2/in/#", "#"] {
        assert_eq!(
            client.subscribe(filter, QoS::AtLeastOnce).0,
            SubscribeReasonCode::Success(QoS::AtLeastOnce)
        );
    }
    let (code, _) = client.subscribe("$share/g/devices/DEV1/in/#", QoS::AtLeastOnce);
    assert_eq!(code, SubscribeReasonCode::SharedSubscriptionsNotSupported);
    for topic in ["devices/DEV2/in/CMD", "devices/DEV2/out/DEV.QUEUE.1"] {
        assert_eq!(client.put(qos_1(topic, "forged")).0, PubAckReason::NotAuthorized);
    }
    service.wait_until_logged("is not under devices/DEV1/");
    client.sync();
    assert_eq!(service.device("DEV2").unwrap()["waiting"], 1);
}

#[test]
fn reused_packet_ids_keep_exactly_once() {
    let service = start("");
    let mut client = Client::connect(&service, connect("DEV1", true), false);
    // Duplicates are acknowledged. A new payload under the same packet id, as from a client that lost its
    // session, is still put.
    for text in ["one", "one", "one", "two"] {
        client.send(Packet::Publish(publish(OUT, QoS::ExactlyOnce, 1, text)));
    }
    (0..4)
        .for_each(|_| expect!(client, Packet::PubRec(PubRec { pkid: 1, reason: PubRecReason::Success, .. })));
    // The packet id stays reserved for longer than the put history is kept.
    for _ in 0..300 {
        client.put(publish("devices/DEV1/out/DEV.QUEUE.2", QoS::AtLeastOnce, 2, "other"));
    }
    client.send(Packet::Publish(publish(OUT, QoS::ExactlyOnce, 1, "two")));
    expect!(client, Packet::PubRec(_));
    assert_eq!(service.depth("DEV.QUEUE.1"), 2);
    assert_eq!(get_texts(&mut app(&service), "DEV.QUEUE.1", 2), ["one", "two"]);

    service.mqsc("ALTER QLOCAL(DEV.QUEUE.1) PUT(DISABLED)");
    (1..=65).for_each(|pkid| client.send(Packet::Publish(publish(OUT, QoS::AtLeastOnce, pkid, "held"))));
    assert_eq!(client.expect_disconnect(), ReceiveMaximumExceeded);
}

#[test]
fn client_that_never_acknowledges_is_disconnected() {
    let service = start("[devices]\nwindow_messages_max = 2\n[mqtt]\nack_seconds_max = 1\n");
    send(&service, "DEV1", &["one", "two", "three"]);
    let mut client = Client::connect_and_subscribe(&service, "DEV1", QoS::AtLeastOnce);
    client.expect_message("one");
    client.expect_message("two");
    assert_eq!(client.expect_disconnect(), UnspecifiedError);
    wait_for_device_details(&service, "DEV1", "ack_seconds_max");
    let device = service.device("DEV1").unwrap();
    assert_eq!([&device["in_doubt"], &device["waiting"]], [2, 1]);
}

#[test]
fn survives_idle_sockets_and_mutated_packets() {
    drop(swarm::runtime());
    let mut service = start("[limits]\ndevice_connections_max = 100\n");
    send(&service, "DEV1", &["kept"]);
    let before = service.resident_kib();
    let addresses = [service.mqtt(), service.http()].into_iter().cycle().take(tools::count(10_000, 800));
    let _silent: Vec<_> = addresses.map(|address| TcpStream::connect(address).unwrap()).collect();

    let seed = Seed::new("mqtt");
    let mut random = seed.rng();
    let valid = [
        encode_v3_packet(
            0x32,
            &[&string("devices/DEV2/out/DEV.QUEUE.1"), &[0, 1, 5, 2, 0, 0, 0, 9], b"data"],
        ),
        encode_v3_packet(0x82, &[&[0, 1, 0], &string("devices/DEV2/in/#"), &[2]]),
        vec![0x50, 2, 0, 1, 0x62, 2, 0, 1, 0x70, 2, 0, 1, 0xE0, 0],
    ];
    for _ in 0..200 {
        let mut bytes = valid.concat();
        let index = random.random_range(0..bytes.len());
        bytes[index] = random.random();
        Client::connect(&service, connect("DEV2", true), false).send_bytes(&bytes);
    }
    Client::connect_and_subscribe(&service, "DEV1", QoS::AtLeastOnce).expect_message("kept");
    let growth_kib = service.resident_kib().saturating_sub(before);
    assert!(growth_kib < 64 * 1024, "{growth_kib} KiB");
    assert!(!service.log().contains("panicked"), "{}", service.log());
}

#[test]
fn will_is_validated_only_after_authentication() {
    let service = start("");
    let token = super::enrol(&service, "DEV1");
    let attempt = |topic: &str, token: &str| {
        let will = LastWill::new(topic, "gone", QoS::AtLeastOnce, false, None);
        let (_, ack) = Client::try_connect(&service, connect("DEV1", true), Some(will), token);
        (ack.code, ack.properties.and_then(|properties| properties.reason_string))
    };
    assert_eq!(attempt("planted/text", ""), attempt(OUT, ""));
    let mut enhanced = connect("DEV1", true);
    enhanced.properties.as_mut().unwrap().authentication_method = Some("SCRAM-SHA-1".to_owned());
    Client::try_connect(&service, enhanced, None, "").0.read_to_end();
    let output = crate::run_tool(&service, &["devices", "show", "DEV1"]);
    assert!(output.contains("it sent no token") && !output.contains("planted"), "{output}");
    let will = LastWill::new("planted/text", "gone", QoS::AtLeastOnce, false, None);
    let (_client, ack) = Client::try_connect(&service, connect("DEV1", true), Some(will), &token);
    assert_eq!(ack.code, ConnectReturnCode::Success);
    wait_for_device_details(&service, "DEV1", "the will becomes a dead letter");
}
