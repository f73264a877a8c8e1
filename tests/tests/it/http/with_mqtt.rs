//! Devices that use HTTP together with MQTT or the native protocol.

use std::path::Path;

use integration_tests::expect;
use integration_tests::frames::FrameClient;
use integration_tests::mqtt::*;
use mqe::{Incarnation, SessionId};

use super::*;

const OUT: &str = "devices/DEV-1/out/DEV.QUEUE.1";

fn numbered_put(service: &Service, device: &str, incarnation: &str, text: &str) -> u16 {
    let headers = [&format!("Mq-Incarnation: {incarnation}"), "Mq-Sequence: 1"];
    call(service, &format!("POST /v1/devices/{device}/queues/DEV.QUEUE.2"), &headers, text).status
}

fn reserve_incarnation(service: &Service) -> String {
    call(service, "POST incarnations", &[], "").header("mq-incarnation").to_owned()
}

fn publish_until_pubrec(client: &mut Client) {
    client.send(Packet::Publish(publish(OUT, QoS::ExactlyOnce, 7, "reading")));
    expect!(client, Packet::PubRec(PubRec { pkid: 7, reason: PubRecReason::Success, .. }));
}

#[test]
fn mqtt_and_http_sessions_are_independent() {
    let mut service = start("");
    let incarnation = reserve_incarnation(&service);
    assert_eq!(numbered_put(&service, "DEV-1", &incarnation, "photo"), 201);
    send(&service, "DEV_1", &["command"]);
    let mut client = Client::connect_and_subscribe(&service, "DEV-1", QoS::ExactlyOnce);
    let pkid = client.expect_message("command").pkid;
    publish_until_pubrec(&mut client);

    for _ in 0..2 {
        assert_eq!(numbered_put(&service, "DEV-1", &incarnation, "photo"), 201);
        assert_eq!(call(&service, "POST queues/DEV.QUEUE.3", &[], "log").status, 201);
        assert_eq!(get_next_message(&service).status, 409);
        client.sync();
        kill_and_restart(&mut service);
        assert_eq!(get_next_message(&service).status, 409, "the session holds a packet id");
        client = Client::connect(&service, connect("DEV-1", false), true);
        assert_eq!(client.expect_message("command").pkid, pkid);
        publish_until_pubrec(&mut client);
    }
    assert_eq!(["DEV.QUEUE.1", "DEV.QUEUE.2", "DEV.QUEUE.3"].map(|queue| service.depth(queue)), [1, 1, 2]);
}

#[test]
fn http_in_flight_message_is_not_sent_over_mqtt() {
    let service = start("");
    send(&service, "DEV_1", &["one", "two"]);
    let mut client = Client::connect(&service, connect("DEV-1", true), false);
    let first = get_next_message(&service);
    client.subscribe("devices/DEV-1/in/#", QoS::ExactlyOnce);
    client.sync();
    wait_for_device_details(&service, "DEV-1", "sent over HTTP");
    assert_eq!(get_next_message(&service).body, "one");
    assert_eq!(call(&service, &format!("DELETE messages/{}", first.header("mq-uid")), &[], "").status, 204);
    client.expect_message("two");
    assert_eq!(get_next_message(&service).status, 409);
}

#[test]
fn native_device_can_upload_over_http() {
    let service = start("");
    send(&service, "DEV1", &["command"]);
    let mut native = FrameClient::connect(service.devices(), "DEV1", Incarnation(0), SessionId(0));
    let (uid, _) = native.get(1).remove(0);
    let reserved = call(&service, "POST /v1/devices/DEV1/incarnations", &[], "");
    for _ in 0..2 {
        assert_eq!(numbered_put(&service, "DEV1", reserved.header("mq-incarnation"), "photo"), 201);
        assert_eq!(call(&service, "GET /v1/devices/DEV1/messages/next", &[], "").status, 409);
        native = FrameClient::resume(service.devices(), native.hello("DEV1"), vec![uid]);
    }
    let counters = &service.device("DEV1").unwrap()["counters"];
    assert_eq!([&counters["delivered"], &counters["put_taken"]], [1, 1]);
}

/// Opens a store in which each device has a session for a single protocol.
/// `tests/fixtures/sessions-1/README.md` describes its contents.
#[test]
fn loads_stored_single_protocol_sessions() {
    let config = "[store]\nsegment_bytes = 1048576\n[devices]\nin_doubt_seconds_max = 0\n";
    let mut service = Service::prepare(crate::GATEWAY).with_protocols().with_config(config);
    crate::upgrade::copy_dir(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/sessions-1/data"),
        &service.data(),
    );
    service.restart();
    let mut client = Client::connect(&service, connect("DEV-1", false), true);
    assert_eq!(client.expect_message("command").pkid, 1);
    publish_until_pubrec(&mut client);

    assert_eq!(numbered_put(&service, "DEV-2", "2", "photo"), 201);
    let repeat = call(&service, "GET /v1/devices/DEV-2/messages/next", &[], "");
    assert_eq!((repeat.body.as_str(), repeat.header("etag")), ("order", "\"1\""));
    Client::connect(&service, connect("DEV-2", false), false);
    assert_eq!(numbered_put(&service, "DEV-2", "2", "photo"), 201);
    assert_eq!(["DEV.QUEUE.1", "DEV.QUEUE.2"].map(|queue| service.depth(queue)), [1, 1]);
}
