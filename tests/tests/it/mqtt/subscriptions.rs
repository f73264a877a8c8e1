//! Topic templates, the filters that select among a device's messages, and Response Topics.

use integration_tests::expect;
use integration_tests::linked::app;
use integration_tests::mqtt::QoS::{AtLeastOnce, AtMostOnce, ExactlyOnce};
use integration_tests::mqtt::*;
use integration_tests::service::Service;
use mq_wire::{Mqmd, Reason};

use super::{OUT, command, dead_letters, qos_1, send, start, wait_for_device_details};
use crate::damaged::corrupt_journal;

const TEMPLATES: &str = "[devices]\nqos_min = 0\n\
    deliver = ['JOB -> $jobs/{id}', 'SET -> cfg/{property:key}/set', 'C* -> cmd/{id[3:]}/{queue}']\n";

fn open(service: &Service, filters: &[(&str, QoS)]) -> Client {
    let mut client = Client::connect(service, connect("DEV1", true), false);
    for (filter, qos) in filters {
        assert_eq!(client.subscribe(filter, *qos).0, SubscribeReasonCode::Success(*qos), "{filter}");
    }
    client
}

/// Receives and acknowledges a message at QoS 1.
#[track_caller]
fn take(client: &mut Client, topic: &str, payload: &str) -> Publish {
    let message = client.expect_message(payload);
    assert_eq!((str::from_utf8(&message.topic).unwrap(), message.qos), (topic, AtLeastOnce));
    client.send(Packet::PubAck(PubAck::new(message.pkid, None)));
    message
}

/// MQTT 5: 4.7.2-1 4.7.3-4
/// MQTT 3.1.1: 4.7.2-1 4.7.3-4
#[test]
fn messages_wait_for_a_matching_filter() {
    let service = start(TEMPLATES);
    send(&service, "DEV2", &["foreign"]);
    for (queue, text) in [("JOB", "job"), ("CMD", "first"), ("PLAIN", "plain")] {
        command(&service, &format!("{queue}%DEV1"), text, "");
    }
    let filters = ["devices/DEV2/in/#", "cmd/2/#", "CMD/#", "cmd/+", "+/DEV1", "devices/DEV1/in/PLAIN"];
    let mut client = open(&service, &filters.map(|filter| (filter, AtLeastOnce)));
    take(&mut client, "devices/DEV1/in/PLAIN", "plain");
    client.subscribe("#", AtLeastOnce);
    take(&mut client, "cmd/1/CMD", "first");
    wait_for_device_details(&service, "DEV1", "on \"$jobs/DEV1\"");

    client.send(Packet::Unsubscribe(Unsubscribe { pkid: 1, ..Unsubscribe::new("#", None) }));
    expect!(client, Packet::UnsubAck(_));
    send(&service, "DEV1", &["second"]);
    client.subscribe("$jobs/+", AtLeastOnce);
    take(&mut client, "$jobs/DEV1", "job");
    client.sync();
    drop(client);
    wait_for_device_details(&service, "DEV1", "no subscription of its last connection matched message");
    assert_eq!(service.device("DEV2").unwrap()["waiting"], 1);
}

#[test]
fn skipped_backlog_is_not_in_doubt_after_a_crash() {
    let mut service = start(TEMPLATES);
    let backlog = Vec::from_iter((0..300).map(|number| number.to_string()));
    send(&service, "DEV1", &Vec::from_iter(backlog.iter().map(String::as_str)));
    command(&service, "JOB%DEV1", "job", "");
    let mut client = open(&service, &[("other", AtMostOnce), ("$jobs/#", AtLeastOnce)]);
    client.expect_message("job");
    wait_for_device_details(&service, "DEV1", "300 messages in all match no subscription");
    service.kill();
    service.restart();
    let device = service.device("DEV1").unwrap();
    assert_eq!([&device["waiting"], &device["in_doubt"]], [300, 1]);

    command(&service, "JOB%DEV1", "next", "");
    let mut client = Client::connect(&service, connect("DEV1", false), true);
    assert!(take(&mut client, "$jobs/DEV1", "job").dup);
    take(&mut client, "$jobs/DEV1", "next");
    client.subscribe("cmd/#", AtLeastOnce);
    backlog.iter().for_each(|text| assert!(!take(&mut client, "cmd/1/CMD", text).dup));
    client.sync();

    // A clean start discards the filters.
    drop(open(&service, &[]));
    command(&service, "JOB%DEV1", "unwanted", "");
    let _resumed = Client::connect(&service, connect("DEV1", false), true);
    wait_for_device_details(&service, "DEV1", "has no subscription");
}

#[test]
fn message_that_was_unreadable_for_a_moment_waits_for_its_filter() {
    let mut service = start(&format!("{TEMPLATES}window_messages_max = 1\n"));
    for (queue, text) in [("JOB", "first"), ("CMD", "NEEDLE"), ("JOB", "last")] {
        command(&service, &format!("{queue}%DEV1"), text, "");
    }
    service.wait_until_transferred();
    service.stop();
    service.restart();
    corrupt_journal(&service, b"NEEDLE");
    let mut client = open(&service, &[("$jobs/#", AtLeastOnce)]);
    let first = client.expect_message("first");
    corrupt_journal(&service, b"nEEDLE");
    client.send(Packet::PubAck(PubAck::new(first.pkid, None)));
    take(&mut client, "$jobs/DEV1", "last");
    client.subscribe("cmd/#", AtLeastOnce);
    take(&mut client, "cmd/1/CMD", "NEEDLE");
}

#[test]
fn highest_matching_filter_sets_the_qos() {
    let service = start(TEMPLATES);
    let filters = [("#", ExactlyOnce), ("cmd/+/C2", ExactlyOnce), ("cmd/#", AtLeastOnce), ("#", AtMostOnce)];
    let mut client = open(&service, &filters);
    for (queue, qos) in [("C2", ExactlyOnce), ("C1", AtLeastOnce), ("PLAIN", AtMostOnce)] {
        command(&service, &format!("{queue}%DEV1"), queue, "");
        assert_eq!(client.expect_message(queue).qos, qos);
    }
}

#[test]
fn property_cannot_change_the_shape_of_a_topic() {
    let service = start(TEMPLATES);
    let values = ["a/b", "#", "a+", "$SYS", "a\tb", "", &"x".repeat(1_100)];
    for value in values {
        command(&service, "SET%DEV1", "bad", &format!("--property 'key={value}'"));
    }
    command(&service, "SET%DEV1", "bad", "");
    command(&service, "SET%DEV1", "good", "--property key=tür-{id}");
    take(&mut open(&service, &[("#", AtLeastOnce)]), "cfg/tür-{id}/set", "good");
    let letters = dead_letters(&service, values.len() as u64 + 1);
    assert!(letters.iter().all(|(reason, _)| *reason == Reason::TOPIC_STRING_ERROR), "{letters:?}");
    wait_for_device_details(&service, "DEV1", "lacks the property key");
}

#[test]
fn properties_in_topics_can_be_encoded_and_optional() {
    let service = start(
        "[devices]\ndeliver = ['ALL -> all/{properties}', 'ONE -> one/{encoded:a=x/y}/{property:b=}', \
         'BARE -> {property:b=}']\n",
    );
    let mut client = open(&service, &[("#", AtLeastOnce)]);
    for (queue, options, topic) in [
        ("ALL", "", "all/"),
        ("ALL", "--property 'a=1&c=50%25 +' --property b=", "all/a=1%26c%3D50%2525%20%2B&b="),
        ("ONE", "", "one/x%2Fy/"),
        ("ONE", "--property 'a=$ü/#' --property b=2", "one/%24%C3%BC%2F%23/2"),
    ] {
        command(&service, &format!("{queue}%DEV1"), "on", options);
        take(&mut client, topic, "on");
    }
    command(&service, "BARE%DEV1", "empty", "");
    assert_eq!(dead_letters(&service, 1), [(Reason::TOPIC_STRING_ERROR, "empty".into())]);
}

#[test]
fn filters_are_limited() {
    let service = start("");
    let mut client = open(&service, &[]);
    assert_eq!(client.subscribe(&"x".repeat(20_000), AtLeastOnce).0, SubscribeReasonCode::QuotaExceeded);
    let subscribe = |count| {
        let filters = (0..count).map(|number| Filter::new(format!("f/{number}"), AtLeastOnce));
        Packet::Subscribe(Subscribe { pkid: 1, ..Subscribe::new_many(filters, None) })
    };
    client.send(subscribe(5_000));
    let codes = expect!(client, Packet::SubAck(ack) => ack.return_codes);
    assert_eq!(codes.iter().filter(|code| **code == SubscribeReasonCode::QuotaExceeded).count(), 5_000 - 256);
    wait_for_device_details(&service, "DEV1", "256 filters");
    client.send(subscribe(10_001));
    assert_eq!(client.expect_disconnect(), DisconnectReasonCode::QuotaExceeded);
}

#[test]
fn telemetry_backlog_follows_the_subscription() {
    for (qos_min, expected) in [(0, AtMostOnce), (1, AtLeastOnce)] {
        let service = start(&format!(
            "[devices]\ntopics = 'telemetry'\nsubscribe_wait_ms = 60000\nqos_min = {qos_min}"
        ));
        send(&service, "DEV1", &["backlog"]);
        command(&service, "LOSSY%DEV1", "lossy", "");
        let mut client = open(&service, &[("other", AtLeastOnce), ("CMD", ExactlyOnce)]);
        take(&mut client, "CMD", "backlog");
        client.subscribe("LOSSY", AtMostOnce);
        assert_eq!(client.expect_message("lossy").qos, expected);
    }
}

#[test]
fn reply_arrives_on_the_response_topic() {
    let mut service = start("[devices]\nroutes = ['devices/+/data -> DEV.QUEUE.2', '# -> DEV.QUEUE.3']\n");
    let mut client = open(&service, &[("#", AtLeastOnce)]);
    assert_eq!(client.put(qos_1("devices/sensor7/data", "routed")).0, PubAckReason::Success);
    assert_eq!(client.put(qos_1("devices/DEV2/out/DEV.QUEUE.1", "forged")).0, PubAckReason::NotAuthorized);
    let mut topics = Vec::from_iter((0..62).map(|number| format!("clients/0b0e-{number}/response")));
    topics.extend(
        ["devices/DEV1/in/resp/17", "devices/DEV2/in/CMD", "/", "devices/DEV1/in/Q"].map(str::to_owned),
    );
    for topic in &topics {
        let (response_topic, correlation_data) = (Some(topic.clone()), Some(topic.clone().into()));
        let properties = Some(PublishProperties { response_topic, correlation_data, ..Default::default() });
        assert_eq!(client.put(Publish { properties, ..qos_1(OUT, topic) }).0, PubAckReason::Success);
    }
    service.kill();
    service.restart();
    let mut app = app(&service);
    for request in app.drain("DEV.QUEUE.1") {
        let md = Mqmd { correl_id: request.md.correl_id, ..Mqmd::default() };
        app.put_md(&request.md.reply_to_q.to_string(), "GATE1", md, request.data).unwrap();
    }
    let mut client = Client::connect(&service, connect("DEV1", false), true);
    for topic in &topics[1..] {
        assert_eq!(take(&mut client, topic, topic).properties.unwrap().correlation_data.unwrap(), topic);
    }
    // Only the last 64 requests are remembered.
    assert_eq!(dead_letters(&service, 1), [(Reason::TOPIC_STRING_ERROR, topics[0].clone().into())]);
}
