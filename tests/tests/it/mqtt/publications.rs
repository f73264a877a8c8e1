//! MQTT publications from devices: puts that fail, ordering across connections, and the sender property.

use super::*;

fn qos_0(topic: &str, payload: &str) -> Packet {
    Packet::Publish(publish(topic, QoS::AtMostOnce, 0, payload))
}

/// Sends CONNECT with a will, and further packets, without waiting for CONNACK.
fn connect_with_will(service: &Service, topic: &str, packets: Vec<Packet>) -> Client {
    let will = LastWill::new(topic, "offline", QoS::AtLeastOnce, false, None);
    let (mut client, mut bytes) = (Client::open(service), bytes::BytesMut::new());
    for packet in [Packet::Connect(connect("DEV1", true), Some(will), None)].into_iter().chain(packets) {
        packet.write(&mut bytes, None).unwrap();
    }
    client.send_bytes(&bytes);
    expect!(client, Packet::ConnAck(_));
    client
}

fn dead_letter_reasons(service: &Service, count: u64) -> Vec<Reason> {
    dead_letters(service, count).into_iter().map(|(reason, _)| reason).collect()
}

#[test]
fn rejected_publish_is_dead_lettered_if_unreportable() {
    let service = start("[devices]\nmay_put = ['DEV.*']\n");
    let topics = ["devices/DEV1/out/DEV.NONE", "debug/boot", "devices/DEV1/out/PAYROLL"];
    drop(connect_with_will(&service, topics[0], topics.map(|topic| qos_0(topic, "x")).into()));
    let (unknown, forbidden) = (Reason::UNKNOWN_OBJECT_NAME, Reason::NOT_AUTHORIZED);
    assert_eq!(dead_letter_reasons(&service, 4), [unknown, unknown, forbidden, unknown]);
}

#[test]
fn unusable_will_becomes_a_dead_letter() {
    let service = start("[devices]\nmay_put = ['DEV.*']\nroutes = ['# -> DEV.QUEUE.1']\n");
    let properties = |payload_format_indicator, name: &str| LastWillProperties {
        delay_interval: None,
        payload_format_indicator,
        message_expiry_interval: None,
        content_type: None,
        response_topic: None,
        correlation_data: None,
        user_properties: vec![(name.to_owned(), "x".to_owned())],
    };
    let cases = [
        ("$SYS/broker/connection/DEV1/state", None, Reason::UNKNOWN_OBJECT_NAME),
        ("devices/DEV2/out/DEV.QUEUE.1", None, Reason::NOT_AUTHORIZED),
        ("devices/DEV1/out/PAYROLL", None, Reason::NOT_AUTHORIZED),
        ("devices/DEV1/out/no queue", None, Reason::UNKNOWN_OBJECT_NAME),
        (OUT, Some(properties(Some(1), "plain")), Reason::FORMAT_ERROR),
        (OUT, Some(properties(None, "mq-priority")), Reason::MD_ERROR),
    ];
    for (topic, properties, reason) in cases {
        let will = LastWill::new(topic, &b"\xFFgone"[..], QoS::AtLeastOnce, false, properties);
        let (_, ack) = Client::try_connect(&service, connect("DEV1", true), Some(will), "");
        assert_eq!(ack.code, ConnectReturnCode::Success, "{topic}");
        let (found, data) = dead_letters(&service, 1).remove(0);
        assert!(found == reason && data.ends_with(b"gone"), "{topic}: {found}");
    }
    assert_eq!(service.depth("DEV.QUEUE.1"), 0);
}

#[test]
fn v3_client_can_publish_after_refusal() {
    let service = start("[devices]\nmay_put = ['DEV.*']\n");
    let mut client = Client::connect_v3(&service, "DEV1");
    for topic in ["debug/boot", "devices/DEV1/out/PAYROLL", "devices/DEV2/out/DEV.QUEUE.1", OUT] {
        client.send_bytes(&encode_v3_packet(0x32, &[&string(topic), &[0, 1], b"kept"]));
        assert_eq!(client.receive_bytes(4), [0x40, 2, 0, 1], "{topic}");
    }
    let letters: Vec<_> = app(&service).drain("DEV.DEAD.LETTER.QUEUE").iter().map(dead_letter).collect();
    assert_eq!((letters.len(), service.depth("DEV.QUEUE.1")), (3, 1));
    for (header, data) in letters {
        assert!(header.dest_q_name.is_blank() && data.ends_with(b"kept"), "a re-drive has no destination");
    }
}

#[test]
fn full_queue_does_not_block_qos_0() {
    let service = start("");
    service.mqsc("ALTER QLOCAL(DEV.QUEUE.2) MAXDEPTH(0)");
    let full = "devices/DEV1/out/DEV.QUEUE.2";
    let mut client = Client::connect(&service, connect("DEV1", true), false);
    client.send(qos_0(full, "no space"));
    assert_eq!(client.put(qos_1(OUT, "alarm")).0, PubAckReason::Success);
    assert_eq!(dead_letters(&service, 1), [(Reason::Q_FULL, "no space".into())]);

    // A blocked QoS 1 publication of any size delays neither pings nor QoS 0 publications.
    client.send(Packet::Publish(qos_1(full, &"x".repeat(2 << 20))));
    client.send(Packet::PingReq(PingReq));
    expect!(client, Packet::PingResp(_));
    let mut client = Client::connect(&service, connect("DEV1", true), false);
    client.send(Packet::Publish(qos_1(full, "waits")));
    (0..100).for_each(|_| client.send(qos_0(OUT, "reading")));
    client.send_bytes(&[0xE0, 0]);
    client.read_to_end();
    assert_eq!(service.depth("DEV.QUEUE.1"), 101);
}

#[test]
fn will_precedes_publications_of_next_connection() {
    let service = start("");
    let online = || vec![Packet::Publish(qos_1(OUT, "online"))];
    service.mqsc("ALTER QLOCAL(DEV.QUEUE.2) PUT(DISABLED)");
    let mut client = connect_with_will(&service, "devices/DEV1/out/DEV.QUEUE.2", online());
    for _ in 0..30 {
        expect!(client, Packet::PubAck(_));
        client = connect_with_will(&service, OUT, online());
    }
    expect!(client, Packet::PubAck(_));
    assert_eq!(service.depth("DEV.DEAD.LETTER.QUEUE"), 1, "the blocked will is dead-lettered");
    let expected = [&["online", "online"][..], &["offline", "online"].repeat(29)].concat();
    assert_eq!(get_texts(&mut app(&service), "DEV.QUEUE.1", 60), expected);
}

#[test]
fn quick_reconnect_keeps_publications_and_skips_will() {
    let service = start("");
    for _ in 0..10 {
        let mut client = connect_with_will(&service, "devices/DEV1/out/DEV.QUEUE.2", Vec::new());
        (0..200).for_each(|_| client.send(qos_0(OUT, "reading")));
        client.send_bytes(&[0xE0, 0]);
    }
    Client::connect(&service, connect("DEV1", true), false).sync();
    assert_eq!([service.depth("DEV.QUEUE.1"), service.depth("DEV.QUEUE.2")], [2_000, 0]);
}

#[test]
fn sender_property_cannot_be_forged() {
    let service = start("[devices]\nsender_property = true\n");
    let id = "DEV-livingroom-temperature-a4cf12b3c4d5";
    let user_properties = vec![("_device_id".to_owned(), "DEV2".to_owned())];
    let properties = Some(PublishProperties { user_properties, ..Default::default() });
    let forged = Publish { properties, ..qos_1(&format!("devices/{id}/out/DEV.QUEUE.1"), "21") };
    Client::connect(&service, connect(id, true), false).put(forged);
    let got = app(&service).drain("DEV.QUEUE.1").remove(0);
    let found = mq_wire::parse_properties(DataDescription::from_md(&got.md), &got.data);
    assert_eq!(found.get("_device_id"), Some(&PropertyValue::String(id.to_owned())));
}
