//! Deliveries that are slow, delayed, too large, or never acknowledged.

use std::time::Instant;

use integration_tests::frames::FrameClient;
use mqe::frame::{Frame, PutOutcome};
use mqe::{DeviceMessage, Incarnation, SessionId};

use super::*;

const SLOW: &str = "[limits]\ndevice_bytes_per_second_max = 1000\n";
const POISON: Reason = Reason::BACKOUT_THRESHOLD_REACHED;

fn ping(client: &mut Client) {
    client.send(Packet::PingReq(PingReq));
    expect!(client, Packet::PingResp(_));
}

fn wait_until_offline(service: &Service) {
    wait::until("the disconnect", TIMEOUT, || {
        (service.device("DEV1").unwrap()["connected"] == false).then_some(())
    });
}

#[test]
fn rate_limited_delivery_does_not_block_mqtt() {
    let service = start(SLOW);
    send(&service, "DEV1", &["small", &"x".repeat(200_000)]);
    let mut client = Client::connect_and_subscribe(&service, "DEV1", QoS::ExactlyOnce);
    let pkid = client.expect_message("small").pkid;
    ping(&mut client);
    client.send(Packet::PubRec(PubRec::new(pkid, None)));
    expect!(client, Packet::PubRel(_));
    assert_eq!(client.put(qos_1(OUT, "alarm")).0, PubAckReason::Success);

    // CONNACK does not wait for the delayed message either.
    drop(client);
    wait_until_offline(&service);
    send(&service, "DEV1", &["waiting"]);
    Client::connect(&service, connect("DEV1", false), true);
}

#[test]
fn rate_limited_delivery_does_not_block_native() {
    let service = start(SLOW);
    send(&service, "DEV1", &["small", &"x".repeat(200_000)]);
    let mut native = FrameClient::connect(service.devices(), "DEV1", Incarnation(0), SessionId(0));
    let (uid, _) = native.get(1).remove(0);
    native.send(&Frame::Get { messages: 1, bytes: u32::MAX, wait_ms: 0 });
    native.send(&Frame::Confirm(vec![uid]));
    assert_eq!(native.receive(), Frame::Confirmed { ended: 1 });
    let alarm = DeviceMessage::new("DEV.QUEUE.1".parse().unwrap(), "alarm".into());
    assert_eq!(native.put(1, &alarm), PutOutcome::Taken);
}

#[test]
fn resumed_session_waits_for_its_handlers() {
    let service = start(
        "[devices]\nresume_wait_ms = 60000\n[[class]]\nname = 'brief'\npattern = 'DEV2'\nresume_wait_ms = 50\n",
    );
    for id in ["DEV1", "DEV2"] {
        let mut client = Client::connect_and_subscribe(&service, id, QoS::AtLeastOnce);
        client.subscribe("jobs", QoS::AtLeastOnce);
        send(&service, id, &["in flight"]);
        client.expect_message("in flight");
    }
    send(&service, "DEV1", &["waiting"]);
    let mut client = Client::connect(&service, connect("DEV1", false), true);
    client.subscribe("devices/DEV1/in/#", QoS::AtLeastOnce);
    assert_eq!(client.put(qos_1(OUT, "reading")).0, PubAckReason::Success);
    client.sync();
    client.subscribe("jobs", QoS::AtLeastOnce);
    let repeat = client.expect_message("in flight");
    assert!(repeat.dup);
    client.send(Packet::PubAck(PubAck::new(repeat.pkid, None)));
    client.expect_message("waiting");

    Client::connect(&service, connect("DEV2", false), true).expect_message("in flight");
}

#[test]
fn burst_is_limited_at_every_qos() {
    let service = start(
        "[devices]\nqos_min = 0\nburst_messages_max = 2\nburst_pause_ms = 3600000\n\
         [[class]]\nname = 'brief'\npattern = 'DEV9'\nburst_pause_ms = 10\n",
    );
    let backlog = ["1", "2", "3", "4", "5"];
    for (id, qos) in [("DEV0", QoS::AtMostOnce), ("DEV1", QoS::AtLeastOnce)] {
        send(&service, id, &backlog);
        let mut client = Client::connect_and_subscribe(&service, id, qos);
        let burst = ["1", "2"].map(|text| client.expect_message(text).pkid);
        for pkid in burst.into_iter().filter(|_| qos == QoS::AtLeastOnce) {
            client.send(Packet::PubAck(PubAck::new(pkid, None)));
        }
        client.sync();
        client.sync();
        assert_eq!(service.device(id).unwrap()["waiting"], 3, "{qos:?}");
    }

    send(&service, "DEV9", &backlog);
    let mut client = Client::connect_and_subscribe(&service, "DEV9", QoS::AtMostOnce);
    for text in backlog {
        client.expect_message(text);
    }
}

#[test]
fn class_sets_the_window_of_a_version_3_client() {
    let service = start("[[class]]\nname = 'far'\npattern = 'DEV2'\nmqtt3_window = 40\n");
    for (id, window) in [("DEV1", 16), ("DEV2", 40)] {
        send(&service, id, &["order"; 50]);
        let mut client = Client::connect_v3(&service, id);
        let filter = string(&format!("devices/{id}/in/#"));
        client.send_bytes(&encode_v3_packet(0x82, &[&[0, 1], &filter, &[1]]));
        let waiting =
            || service.device(id).unwrap()["waiting"].as_u64().filter(|waiting| *waiting <= 50 - window);
        assert_eq!(wait::until("a full window", TIMEOUT, waiting), 50 - window);
    }
}

#[test]
fn class_can_drop_an_expired_message_in_flight() {
    let mut service = start("[[class]]\nname = 'relays'\npattern = 'DEV1*'\nrepeat_expired = false\n");
    let poll = |service: &Service| {
        let mut client = Client::open_at(service.http());
        client.send_bytes(
            b"GET /v1/devices/DEV3/messages/next?wait=30 HTTP/1.1\r\nHost: gateway\r\nConnection: close\r\n\r\n",
        );
        client
    };
    let clients = [("DEV1", QoS::AtLeastOnce), ("DEV10", QoS::ExactlyOnce), ("DEV2", QoS::AtLeastOnce)]
        .map(|(id, qos)| Client::connect_and_subscribe(&service, id, qos));
    let mut http = poll(&service);
    let mut app = app(&service);
    for id in ["DEV1", "DEV2", "DEV3", "DEV10"] {
        let md = Mqmd { expiry: 30, ..mq::persistent() };
        app.put_md(&format!("CMD%{id}"), "GATE1", md, &b"late"[..]).unwrap();
    }
    for mut client in clients {
        client.expect_message("late");
    }
    assert_eq!(http.receive_bytes(12), b"HTTP/1.1 200");
    drop(http);
    let expiry = Instant::now() + Duration::from_millis(3_100);
    wait::until("the expiry", TIMEOUT, || (Instant::now() > expiry).then_some(()));

    send(&service, "DEV1", &["fresh"]);
    Client::connect(&service, connect("DEV1", false), true).expect_message("fresh");
    for id in ["DEV2", "DEV10"] {
        assert!(Client::connect(&service, connect(id, false), true).expect_message("late").dup);
    }
    let head = String::from_utf8(poll(&service).receive_bytes(250)).unwrap();
    assert!(head.contains("mq-expiry: 0\r\n"), "{head}");
    service.kill();
    service.restart();
    let device = service.device("DEV1").unwrap();
    assert_eq!([&device["counters"]["expired"], &device["in_doubt"]], [1, 1]);
}

#[test]
fn slow_download_may_exceed_ack_timeout() {
    let service = start("[mqtt]\nack_seconds_max = 1\n");
    let large = "x".repeat(200_000);
    send(&service, "DEV1", &[&large]);
    send(&service, "DEV2", &["small"]);
    let mut slow = Client::connect_and_subscribe(&service, "DEV1", QoS::AtLeastOnce);
    let mut timer = Client::connect_and_subscribe(&service, "DEV2", QoS::AtLeastOnce);
    timer.expect_message("small");
    timer.expect_disconnect();
    let pkid = slow.expect_message(&large).pkid;
    slow.send(Packet::PubAck(PubAck::new(pkid, None)));
    slow.sync();
}

#[test]
fn gateway_properties_are_dropped_to_fit_packet() {
    let service = start("");
    let (fits, too_large) = ("x".repeat(225), "y".repeat(256));
    send(&service, "DEV1", &[&too_large, &fits, "last"]);
    let mut small = connect("DEV1", true);
    small.properties.as_mut().unwrap().max_packet_size = Some(256);
    let mut client = Client::connect(&service, small, false);
    client.subscribe("devices/DEV1/in/#", QoS::AtLeastOnce);
    client.expect_message(&fits);
    assert_eq!(dead_letters(&service, 1), [(Reason::MSG_TOO_BIG_FOR_Q, too_large.into())]);
}

#[test]
fn message_that_crashes_client_is_isolated() {
    for is_clean in [true, false] {
        let service = start("");
        send(&service, "DEV1", &["poison", "innocent"]);
        let first_message = |attempt: &u32| {
            // A delivery does not count if this connection takes over before the last one has closed.
            wait_until_offline(&service);
            let mut client = match is_clean || *attempt == 0 {
                true => Client::connect_and_subscribe(&service, "DEV1", QoS::AtLeastOnce),
                false => Client::connect(&service, connect("DEV1", false), true),
            };
            expect!(client, Packet::Publish(publish) => publish.payload)
        };
        // The poison message is delivered up to twice together with the next message (fewer if the client
        // closes first), and then ten times alone.
        let deliveries = (0..20).take_while(|attempt| first_message(attempt) == "poison").count();
        assert!((10..=12).contains(&deliveries), "{deliveries}");
        assert_eq!(dead_letters(&service, 1), [(POISON, "poison".into())]);
        assert_eq!(service.device("DEV1").unwrap()["counters"]["dead_lettered"], 1);
    }
}

#[test]
fn disconnects_and_restarts_are_not_failed_deliveries() {
    let mut service = start("[devices]\ndeliveries_max = 1\n");
    let large = "x".repeat(50_000);
    send(&service, "DEV1", &[&large]);
    let subscribe = |service: &Service| Client::connect_and_subscribe(service, "DEV1", QoS::AtLeastOnce);
    // Three deliveries that must not count: an aborted one, one unacknowledged until the next connection, and
    // one interrupted by a crash.
    subscribe(&service).receive_bytes(100);
    let mut silent = subscribe(&service);
    silent.expect_message(&large);
    let mut last = subscribe(&service);
    last.expect_message(&large);
    service.kill();
    service.restart();
    subscribe(&service).expect_message(&large);
}

/// Sends DISCONNECT, closes the socket, and waits until the gateway has noticed.
fn leave(service: &Service, mut client: Client) {
    client.send_bytes(&[0xE0, 0]);
    drop(client);
    wait_until_offline(service);
}

#[test]
fn message_ignored_before_disconnect_meets_the_limit() {
    for (qos, is_clean) in
        [QoS::AtLeastOnce, QoS::ExactlyOnce].into_iter().flat_map(|qos| [(qos, true), (qos, false)])
    {
        let service = start("[devices]\ndeliveries_max = 2\n");
        send(&service, "DEV1", &["ignored"]);
        let log_in = |delivery| match is_clean || delivery == 1 {
            true => Client::connect_and_subscribe(&service, "DEV1", qos),
            false => Client::connect(&service, connect("DEV1", false), true),
        };
        // The first two deliveries do not count.
        for delivery in 1..=4 {
            let mut client = log_in(delivery);
            if let Packet::Publish(Publish { pkid, qos: QoS::ExactlyOnce, .. }) = client.receive() {
                client.send(Packet::PubRec(PubRec::new(pkid, None)));
                expect!(client, Packet::PubRel(_));
            }
            leave(&service, client);
            if delivery == 3 {
                wait_for_device_details(&service, "DEV1", "after 2 failed deliveries, and has had 1");
            }
        }
        let _client = log_in(5);
        assert_eq!(dead_letters(&service, 1), [(POISON, "ignored".into())], "{qos:?} {is_clean}");
    }
}

#[test]
fn disconnect_with_unread_message_is_not_a_failed_delivery() {
    let service = start("[devices]\ndeliveries_max = 1\n");
    let large = "x".repeat(20_000);
    send(&service, "DEV1", &[&large]);
    for _ in 0..8 {
        let mut client = Client::connect_and_subscribe(&service, "DEV1", QoS::AtLeastOnce);
        client.receive_bytes(100);
        leave(&service, client);
    }
    assert!(run_tool(&service, &["messages", "list", "DEV1"]).contains(" 7+ "));
    let details = run_tool(&service, &["devices", "show", "DEV1"]);
    assert!(details.contains("and has had 0"), "{details}");

    let remedy = details.split('`').find(|part| part.starts_with("messages remove")).unwrap();
    run_tool(&service, &Vec::from_iter(remedy.split(' ')));
    send(&service, "DEV1", &["later"]);
    Client::connect_and_subscribe(&service, "DEV1", QoS::AtLeastOnce).expect_message("later");
}

#[test]
fn unacknowledged_message_is_isolated() {
    let service = start("[devices]\ndeliveries_max = 1\n[mqtt]\nack_seconds_max = 1\n");
    send(&service, "DEV1", &["ignored", "innocent"]);
    let mut client = Client::connect_and_subscribe(&service, "DEV1", QoS::AtLeastOnce);
    client.expect_message("ignored");
    let pkid = client.expect_message("innocent").pkid;
    client.send(Packet::PubAck(PubAck::new(pkid, None)));
    wait::until("the disconnect", TIMEOUT, || {
        client.send(Packet::PingReq(PingReq));
        (client.receive_bytes(2)[0] == 0xE0).then_some(())
    });
    Client::connect(&service, connect("DEV1", false), true).sync();
    assert_eq!(dead_letters(&service, 1), [(POISON, "ignored".into())]);
}

/// Reads a window and closes the socket, up to 20 times. Returns how often the first message was "poison".
fn count_native_deliveries(service: &Service) -> usize {
    send(service, "DEV1", &["poison", "innocent"]);
    let mut hello = mqe::frame::Hello::new("DEV1".parse().unwrap());
    let mut first_message = || {
        wait_until_offline(service);
        let mut native = FrameClient::resume(service.devices(), hello.clone(), Vec::new());
        hello = native.hello("DEV1");
        native.send(&Frame::Get { messages: 10, bytes: u32::MAX, wait_ms: 0 });
        let payload = expect!(native, Frame::Message(_, _, payload) => payload);
        while !matches!(native.receive(), Frame::End { .. }) {}
        payload
    };
    (0..20).take_while(|_| first_message() == "poison").count()
}

#[test]
fn message_that_crashes_native_device_is_isolated() {
    for settings in ["", "[devices]\nbehind_proxy = true\ncount_proxied_deliveries = true\n"] {
        let service = start(settings);
        // The poison message is delivered three times together with the next message, and then ten times alone.
        assert_eq!(count_native_deliveries(&service), 13);
        assert_eq!(dead_letters(&service, 1), [(POISON, "poison".into())]);
    }
}

#[test]
fn close_of_a_proxy_does_not_count_for_a_native_device_that_cannot_retract_it() {
    let service = start("[devices]\nbehind_proxy = true\n");
    assert_eq!(count_native_deliveries(&service), 20);
    service.wait_until_problem("again and again to 1 device (DEV1)");
}

#[test]
fn packet_id_survives_two_moves_in_a_row() {
    let mut gateways = crate::moving::prepare_three_gateways("").map(Service::with_protocols);
    gateways.iter_mut().for_each(Service::restart);
    let mut client = Client::connect(&gateways[0], connect("DEV1", false), false);
    client.subscribe("devices/DEV1/in/#", QoS::ExactlyOnce);
    send(&gateways[0], "DEV1", &["once"]);
    let first = client.expect_message("once");
    drop(client);
    run_tool(&gateways[0], &["devices", "move", "DEV1", "--to", "GATE2"]);
    run_tool(&gateways[1], &["devices", "move", "DEV1", "--to", "GATE3"]);
    let repeated = Client::connect(&gateways[2], connect("DEV1", false), true).expect_message("once");
    assert_eq!((repeated.pkid, repeated.dup), (first.pkid, true));
}

#[test]
fn delayed_clean_start_keeps_the_later_session() {
    let service = start("");
    let mut delayed = Client::open(&service);
    let mut device = Client::connect_and_subscribe(&service, "DEV1", QoS::ExactlyOnce);
    send(&service, "DEV1", &["once"]);
    let pkid = device.expect_message("once").pkid;
    device.send(Packet::PubRec(PubRec::new(pkid, None)));
    expect!(device, Packet::PubRel(_));
    drop(device);

    delayed.send(Packet::Connect(connect("DEV1", true), None, None));
    expect!(delayed, Packet::ConnAck(ack) if ack.code == ConnectReturnCode::ServerUnavailable);
    let mut device = Client::connect(&service, connect("DEV1", false), true);
    expect!(device, Packet::PubRel(release) if release.pkid == pkid);
    Client::connect(&service, connect("DEV1", true), false);
}
