//! MQTT devices: ids, topics, properties, flow control and wills. The crash tests are in `crash/mqtt.rs`.

mod bad_input;
pub(crate) mod clients;
mod conformance;
mod deliveries;
mod firmware;
mod libraries;
mod logins;
pub(crate) mod proxies;
mod publications;
mod records;
mod subscriptions;

use std::time::Duration;

use integration_tests::linked::{app, get_texts};
use integration_tests::mq::{self, dead_letter};
use integration_tests::mqtt::*;
use integration_tests::service::Service;
use integration_tests::{expect, wait};
use mq_wire::{Ccsid, DataDescription, Mqmd, MsgType, Persistence, PropertyValue, Reason};

use crate::{GATEWAY, expect_refusal, run_tool};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
const OUT: &str = "devices/DEV1/out/DEV.QUEUE.1";

/// Starts a service with MQTT and HTTP listeners.
pub(crate) fn start(config: &str) -> Service {
    let mut service = Service::prepare(GATEWAY).with_protocols().with_config(config);
    service.restart();
    service
}

/// Puts messages to a device's queue CMD, and waits until the gateway has stored them for the device.
pub(crate) fn send(service: &Service, name: &str, messages: &[&str]) {
    let mut app = app(service);
    for message in messages {
        app.put_one(&format!("CMD%{name}"), "GATE1", message.to_string()).unwrap();
    }
    service.wait_until_transferred();
}

/// Puts a message with these options of `amqsput`, and waits until it is stored for its device.
fn command(service: &Service, address: &str, text: &str, options: &str) {
    let line = format!("echo {text} | gw amqsput --persistent {options} {address} GATE1");
    crate::inputs::assert_shell(service, &line, true, "");
    service.wait_until_transferred();
}

/// Waits for `count` dead letters, drains the queue, and returns each one's reason and data.
#[track_caller]
pub(crate) fn dead_letters(service: &Service, count: u64) -> Vec<(Reason, bytes::Bytes)> {
    // The depth would include letters that a remote source has not committed yet.
    let letters = crate::ibm_mq::receive(&mut app(service), "DEV.DEAD.LETTER.QUEUE", count as usize);
    letters.iter().map(dead_letter).map(|(header, data)| (header.reason, data)).collect()
}

/// Enrols a device, and returns its token.
pub(crate) fn enrol(service: &Service, id: &str) -> String {
    run_tool(service, &["devices", "enrol", id]).split_whitespace().nth(1).unwrap().to_owned()
}

#[track_caller]
pub(crate) fn wait_for_device_details(service: &Service, id: &str, text: &str) {
    wait::until(text, TIMEOUT, || run_tool(service, &["devices", "show", id]).contains(text).then_some(()));
}

fn qos_1(topic: &str, payload: &str) -> Publish {
    publish(topic, QoS::AtLeastOnce, 1, payload)
}

#[test]
fn client_ids_with_punctuation_do_not_collide() {
    let service = start("[devices]\nrequire_token = true\n");
    for id in ["SHOP-0001", "00:1b:44:11:3a:b7", "0b0e4f0c-5a3e-4c56-9d3c-6f1f0a7c9e21"] {
        let (token, name) = (enrol(&service, id), id.replace(['-', ':'], "_"));
        wait_for_device_details(&service, id, &format!("QUEUE%{name} at GATE1"));
        send(&service, &name, &["hello"]);
        let log_in = |id: &str, token: &str| Client::try_connect(&service, connect(id, true), None, token);
        assert_eq!(log_in(id, "wrong").1.code, ConnectReturnCode::BadUserNamePassword);
        let (mut client, _) = log_in(id, &token);
        let colliding_id = id.replace('-', "+").replace(':', "-").replace('+', ":");
        for other in [&name, &colliding_id] {
            assert_eq!(log_in(other, &token).1.code, ConnectReturnCode::ClientIdentifierNotValid, "{other}");
        }
        assert!(
            expect_refusal(&service, &["devices", "enrol", &colliding_id])
                .contains(&format!("belongs to device {id}"))
        );
        client.subscribe(&format!("devices/{id}/in/+"), QoS::AtLeastOnce);
        assert_eq!(client.expect_message("hello").topic, format!("devices/{id}/in/CMD"));
        run_tool(&service, &["devices", "disable", id]);
        assert_eq!(client.expect_disconnect(), DisconnectReasonCode::AdministrativeAction);
    }
}

#[test]
fn advice_to_enrol_names_the_client_id() {
    let service = start("[devices]\nrequire_token = true\n");
    for line in ["gw devices add TILL-1", "gw devices show TILL-1"] {
        crate::inputs::assert_shell(&service, line, true, "devices enrol TILL-1`");
    }
}

#[test]
fn native_device_takes_over_mqtt_session() {
    let service = start("[devices]\npattern = 'SHOP-*'\n");
    let client = Client::connect(&service, connect("SHOP-1", true), false);
    send(&service, "SHOP_1", &["hello"]);
    wait_for_device_details(&service, "SHOP-1", "has not subscribed to devices/SHOP-1/in/#");
    let pull = |id| {
        let gateway = service.devices().to_string();
        let args = ["pull", "--gateway", &gateway, "--device", id, "--max", "1"];
        std::process::Command::new(crate::DEVICE_SIM).args(args).output().unwrap()
    };
    assert!(String::from_utf8_lossy(&pull("SHOP_1").stderr).contains("belongs to another id"));
    assert!(String::from_utf8_lossy(&pull("SHOP-1").stdout).contains("hello"));
    assert_eq!(client.expect_disconnect(), DisconnectReasonCode::SessionTakenOver);
    Client::connect(&service, connect("SHOP-1", false), false);
}

#[test]
fn request_and_reply_keep_properties() {
    let service = start("");
    let (mut app, mut client) =
        (app(&service), Client::connect_and_subscribe(&service, "DEV1", QoS::AtLeastOnce));
    let md = Mqmd {
        msg_type: MsgType::REQUEST,
        reply_to_q: "DEV.QUEUE.1".parse().unwrap(),
        ccsid: Ccsid(819),
        priority: 7,
        expiry: 6_000,
        ..mq::persistent()
    };
    let sent = app.put_md("A/B%DEV1", "GATE1", md, &b"gr\xFCn"[..]).unwrap();
    let request = client.expect_message("grün");
    assert_eq!(request.topic, "devices/DEV1/in/A~B");
    let request_properties = request.properties.unwrap();
    assert_eq!(request_properties.payload_format_indicator, Some(1));
    assert!(request_properties.message_expiry_interval.is_some_and(|seconds| seconds <= 600));
    assert!(request_properties.user_properties.contains(&("mq-priority".to_owned(), "7".to_owned())));

    let pairs = [("colour", "green"), ("twice", "1"), ("twice", "2"), ("a-b", "c"), ("mq-priority", "3")];
    let properties = Some(PublishProperties {
        correlation_data: request_properties.correlation_data,
        content_type: Some("text/plain".to_owned()),
        user_properties: pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        ..Default::default()
    });
    let reply = Publish { properties, ..qos_1(&request_properties.response_topic.unwrap(), "done") };
    assert_eq!(client.put(reply.clone()).0, PubAckReason::Success);
    let got = app.drain("DEV.QUEUE.1").remove(0);
    assert_eq!((got.md.correl_id, got.md.msg_type, got.md.priority), (sent.msg_id.into(), MsgType::REPLY, 3));
    let found = mq_wire::parse_properties(DataDescription::from_md(&got.md), &got.data);
    assert_eq!(found.get("colour"), Some(&PropertyValue::String("green".to_owned())));

    // No property is lost on a round trip through MQ and back to the device.
    app.put_md("ECHO%DEV1", "GATE1", got.md, got.data).unwrap();
    let echoed = client.expect_message("done").properties.unwrap();
    assert_eq!(echoed.content_type.as_deref(), Some("text/plain"));
    for pair in reply.properties.unwrap().user_properties {
        assert!(echoed.user_properties.contains(&pair), "{pair:?} in {echoed:?}");
    }
}

#[test]
fn honours_client_limits_and_rejections() {
    let service = start("");
    send(&service, "DEV1", &["one", &"x".repeat(600), "refused", "later", "last"]);
    let mut small = connect("DEV1", true);
    let properties = small.properties.as_mut().unwrap();
    (properties.receive_maximum, properties.max_packet_size) = (Some(1), Some(500));
    let mut client = Client::connect(&service, small, false);
    client.subscribe("devices/DEV1/in/#", QoS::AtLeastOnce);
    for (text, reason) in [
        ("one", PubAckReason::Success),
        ("refused", PubAckReason::PayloadFormatInvalid),
        ("later", PubAckReason::QuotaExceeded),
        ("last", PubAckReason::Success),
    ] {
        let pkid = client.expect_message(text).pkid;
        client.sync();
        client.send(Packet::PubAck(PubAck { pkid, reason, properties: None }));
    }
    let reasons: Vec<_> = dead_letters(&service, 2).into_iter().map(|(reason, _)| reason).collect();
    assert!(
        reasons.contains(&Reason::MSG_TOO_BIG_FOR_Q) && reasons.contains(&Reason::FORMAT_ERROR),
        "{reasons:?}"
    );
}

#[test]
fn messages_survive_session_expiry_and_clean_start() {
    let service = start("");
    let expiring_session = || Connect { properties: None, ..connect("DEV1", false) };
    send(&service, "DEV1", &["one"]);
    let mut client = Client::connect(&service, expiring_session(), false);
    client.subscribe("devices/DEV1/in/#", QoS::AtLeastOnce);
    client.expect_message("one");
    Client::connect(&service, expiring_session(), false).sync();
    let mut client = Client::connect_and_subscribe(&service, "DEV1", QoS::AtLeastOnce);
    let pkid = client.expect_message("one").pkid;

    // Without a subscription, a resumed session completes its in-flight deliveries but receives no new
    // messages.
    client.send(Packet::Unsubscribe(Unsubscribe { pkid: 1, ..Unsubscribe::new("devices/DEV1/in/#", None) }));
    expect!(client, Packet::UnsubAck(_));
    send(&service, "DEV1", &["two"]);
    let mut client = Client::connect(&service, connect("DEV1", false), true);
    assert_eq!(client.expect_message("one").pkid, pkid);
    client.send(Packet::PubAck(PubAck::new(pkid, None)));
    client.sync();
    assert_eq!(service.device("DEV1").unwrap()["waiting"], 1);
}

#[test]
fn qos_0_delivery_requires_class_opt_in() {
    let service = start("[[class]]\nname = 'lossy'\npattern = 'DEV2'\nqos_min = 0\n");
    let mut strict = Client::connect(&service, connect("DEV1", true), false);
    assert!(strict.subscribe("devices/DEV1/in/#", QoS::AtMostOnce).1.contains("qos_min"));
    wait_for_device_details(&service, "DEV1", "subscribe at QoS 1 or higher");

    send(&service, "DEV2", &["once"]);
    assert_eq!(
        Client::connect_and_subscribe(&service, "DEV2", QoS::AtMostOnce).expect_message("once").qos,
        QoS::AtMostOnce
    );
    let mut client = Client::connect_and_subscribe(&service, "DEV2", QoS::AtMostOnce);
    client.sync();
    assert_eq!(service.device("DEV2").unwrap()["counters"]["delivered"], 1);

    // Publish more than the flow control credit allows, and then close the connection.
    (0..200).for_each(|_| strict.send(Packet::Publish(publish(OUT, QoS::AtMostOnce, 0, "fire"))));
    drop(strict);
    wait::until("all 200 messages", TIMEOUT, || (service.depth("DEV.QUEUE.1") == 200).then_some(()));
    assert_eq!(app(&service).drain("DEV.QUEUE.1")[0].md.persistence, Persistence::NOT_PERSISTENT);
}

#[test]
fn supports_routes_and_telemetry_topics() {
    let service = start(
        "[devices]\nroutes = ['shop/{id}/# -> DEV.QUEUE.2']\ntopic_properties = true\n\
         [[class]]\nname = 'ibm'\npattern = 'DEV2'\ntopics = 'telemetry'\nqos = 2\ntopic_properties = false\n",
    );
    let mut shop = Client::connect(&service, connect("DEV1", true), false);
    assert_eq!(shop.put(qos_1("shop/DEV1/till/3", "sale")).0, PubAckReason::Success);
    assert_eq!(shop.put(qos_1("shop/DEV2/till/3", "sale")).0, PubAckReason::TopicNameInvalid);
    let got = app(&service).drain("DEV.QUEUE.2").remove(0);
    let topic = PropertyValue::String("shop/DEV1/till/3".to_owned());
    assert_eq!(
        mq_wire::parse_properties(DataDescription::from_md(&got.md), &got.data).get("_mqtt_topic"),
        Some(&topic)
    );

    send(&service, "DEV2", &["unasked"]);
    let mut ibm = Client::connect(&service, connect("DEV2", true), false);
    let message = ibm.expect_message("unasked");
    assert_eq!((&message.topic[..], message.qos), (&b"CMD"[..], QoS::ExactlyOnce));
    assert_eq!(ibm.put(qos_1("DEV.QUEUE.1", "reading")).0, PubAckReason::Success);
    assert_eq!(get_texts(&mut app(&service), "DEV.QUEUE.1", 1), ["reading"]);
}

#[test]
fn full_queue_delays_puts_but_not_pings() {
    let service = start("");
    service.mqsc("ALTER QLOCAL(DEV.QUEUE.1) MAXDEPTH(1)");
    let mut client = Client::connect(&service, connect("DEV1", true), false);
    for (pkid, text) in (1..).zip(["one", "two", "three"]) {
        client.send(Packet::Publish(publish(OUT, QoS::ExactlyOnce, pkid, text)));
    }
    expect!(client, Packet::PubRec(PubRec { pkid: 1, .. }));
    client.send(Packet::PingReq(PingReq));
    expect!(client, Packet::PingResp(_));
    service.mqsc("ALTER QLOCAL(DEV.QUEUE.1) MAXDEPTH(10)");
    expect!(client, Packet::PubRec(PubRec { pkid: 2, .. }));
    expect!(client, Packet::PubRec(PubRec { pkid: 3, .. }));
    assert_eq!(get_texts(&mut app(&service), "DEV.QUEUE.1", 3), ["one", "two", "three"]);
}

#[test]
fn refused_put_is_explained_or_dead_lettered() {
    let service = start("[devices]\nmay_put = ['DEV.*']\ndisconnect_on_refusal = true\n");
    let mut client = Client::connect(&service, connect("DEV1", true), false);
    let (code, text) = client.put(qos_1("devices/DEV1/out/DEV.NONE", "x"));
    assert!(code == PubAckReason::TopicNameInvalid && text.contains("2085"), "{text}");
    assert_eq!(client.put(qos_1("devices/DEV1/out/PAYROLL", "x")).0, PubAckReason::NotAuthorized);
    wait_for_device_details(&service, "DEV1", "2035");

    let mut client = Client::connect_v3(&service, "DEV1");
    let put = |queue: &str| {
        encode_v3_packet(0x32, &[&string(&format!("devices/DEV1/out/{queue}")), &[0, 1], b"kept"])
    };
    client.send_bytes(&put("DEV.NONE"));
    assert_eq!(client.receive_bytes(4), [0x40, 2, 0, 1]);
    let (header, data) = dead_letter(&app(&service).drain("DEV.DEAD.LETTER.QUEUE")[0]);
    assert_eq!((header.reason, &data[..]), (Reason::UNKNOWN_OBJECT_NAME, &b"kept"[..]));
    client.send_bytes(&[put("PAYROLL"), put("DEV.QUEUE.1")].concat());
    assert_eq!(client.read_to_end(), b"");
    assert_eq!(service.depth("DEV.DEAD.LETTER.QUEUE") + service.depth("DEV.QUEUE.1"), 0);
}

#[test]
fn will_is_put_unless_cancelled() {
    let service = start("");
    let with_will = |connect, topic: &str, text: &str, delay_interval| {
        let properties = LastWillProperties {
            delay_interval,
            payload_format_indicator: None,
            message_expiry_interval: Some(600),
            content_type: None,
            response_topic: None,
            correlation_data: None,
            user_properties: Vec::new(),
        };
        let will = LastWill::new(topic, text, QoS::AtLeastOnce, false, Some(properties));
        Client::try_connect(&service, connect, Some(will), "")
    };
    let resume = |text, delay| with_will(connect("DEV1", false), OUT, text, delay).0;

    let mut polite = resume("never", None);
    polite.send_bytes(&[0xE0, 0]);
    polite.read_to_end();
    drop(resume("cancelled", Some(3_600)));
    let _first = resume("taken over", None);
    let _second = resume("session ended", Some(3_600));
    let (silent, _) = with_will(Connect { keep_alive: 1, ..connect("DEV1", true) }, OUT, "silent", None);
    assert_eq!(silent.expect_disconnect(), DisconnectReasonCode::KeepAliveTimeout);
    assert_eq!(get_texts(&mut app(&service), "DEV.QUEUE.1", 3), ["taken over", "session ended", "silent"]);
    assert_eq!(service.depth("DEV.QUEUE.1"), 0);
}
