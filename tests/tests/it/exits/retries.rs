//! The limit on an exit's retries, with each kind of source and device.

use integration_tests::mqtt::{Packet, PubAckReason, connect};

use super::*;

const LIMIT: &str = "retries_max = 2\n";
const GAVE_UP: &str = "exit by-file: gave up after 2 retries (retries_max): attempt 3";

#[test]
fn source_gets_past_retried_messages() {
    with_each_source(&[REWRITE, BY_FILE, LIMIT], |gateway, queue_manager| {
        instruct(gateway, "DEV1", "count");
        for (address, text) in [("DEV2", "before"), ("DEV1", "poison"), ("DEV1", "poison"), ("DEV2", "after")]
        {
            app(queue_manager).put_one(&format!("ORDERS%{address}"), "GATE1", text.to_owned()).unwrap();
        }
        wait::until("both letters", TIMEOUT, || {
            (queue_manager.get("/dead-letters").1.matches(GAVE_UP).count() == 2).then_some(())
        });
        assert_eq!(pull(gateway, "DEV2", 2), ["before", "after"]);
    });
}

#[test]
fn copying_gets_past_a_retried_member() {
    let gateway = start(&[DEVICES, REWRITE, BY_FILE, LIMIT]);
    instruct(&gateway, "SHOPN1", "count");
    put(&gateway, "PRICES%/all", "list", "");
    wait_for_explanation(&gateway, GAVE_UP);
    assert_pulls(&gateway, "VAN1", "list");
}

#[test]
fn retried_puts_are_refused_in_every_protocol() {
    let gateway = start(&[BY_FILE, "retries_max = 1\n"]);
    for device in ["DEV1", "DEV2", "DEV3", "DEV4"] {
        instruct(&gateway, device, "count");
    }
    let post = || http::call(&gateway, "POST /v1/devices/DEV1/queues/DEV.QUEUE.1", &[], "a").status;
    assert_eq!([post(), post(), post()], [503, 422, 503]);

    // MQTT 3.1.1 cannot report a refusal, so its put becomes a dead letter.
    let mut old = Client::connect_v3(&gateway, "DEV2");
    let topic = integration_tests::mqtt::string("devices/DEV2/out/DEV.QUEUE.1");
    old.send_bytes(&integration_tests::mqtt::encode_v3_packet(0x32, &[&topic, &[0, 1], b"a"]));
    let mut client = Client::connect(&gateway, connect("DEV3", true), false);
    client.send(Packet::Publish(publish("devices/DEV3/out/DEV.QUEUE.1", QoS::AtLeastOnce, 1, "a")));
    assert_shell(&gateway, "echo a | sim push --device DEV4 --to DEV.QUEUE.1", false, "268");
    integration_tests::expect!(client, Packet::PubAck(ack) if ack.reason != PubAckReason::Success);
    wait_for_explanation(&gateway, "exit by-file: gave up after 1 retry (retries_max): attempt 2");
    assert_eq!(gateway.depth("DEV.QUEUE.1"), 0);
}
