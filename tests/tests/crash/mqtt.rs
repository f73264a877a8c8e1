//! Tests the rules of exactly-once.md#mqtt-and-http, each with a kill at the moment that the rule protects.

use integration_tests::expect;
use integration_tests::linked::{app, get_texts};
use integration_tests::mqtt::*;
use integration_tests::service::Service;

use crate::GATEWAY;

const ID: &str = "DEV-0001";
const OUT: &str = "devices/DEV-0001/out/DEV.QUEUE.1";

/// The number of repetitions. A kill races with the journal write, so a packet that is sent too early is
/// caught only in some rounds.
const ROUNDS: usize = 10;

/// Starts a service with `messages` waiting for the device.
fn service(messages: &[&'static str]) -> Service {
    let mut service = Service::prepare(GATEWAY).with_protocols();
    service.restart();
    let mut app = app(&service);
    for message in messages {
        app.put_one("CMD%DEV_0001", "GATE1", *message).unwrap();
    }
    service.wait_until_transferred();
    service
}

fn kill_and_resume(service: &mut Service) -> Client {
    service.kill();
    service.restart();
    Client::connect(service, connect(ID, false), true)
}

/// Completes the QoS 2 flow of a message to the device.
fn complete_qos_2_flow(client: &mut Client, pkid: u16) {
    client.send(Packet::PubRec(PubRec::new(pkid, None)));
    expect!(client, Packet::PubRel(release) if release.pkid == pkid);
    client.send(Packet::PubComp(PubComp::new(pkid, None)));
    client.sync();
}

fn publish_until_pubrec(client: &mut Client, payload: &str) {
    client.send(Packet::Publish(publish(OUT, QoS::ExactlyOnce, 7, payload)));
    expect!(client, Packet::PubRec(PubRec { pkid: 7, reason: PubRecReason::Success, .. }));
}

fn send_pubrel(client: &mut Client) -> PubCompReason {
    client.send(Packet::PubRel(PubRel::new(7, None)));
    expect!(client, Packet::PubComp(PubComp { pkid: 7, reason, .. }) => reason)
}

#[track_caller]
fn assert_queue(service: &Service, expected: &[&str]) {
    assert_eq!(service.depth("DEV.QUEUE.1"), expected.len() as u64);
    assert_eq!(get_texts(&mut app(service), "DEV.QUEUE.1", expected.len()), expected);
}

#[test]
fn packet_id_is_durable_before_publish() {
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let mut service = service(&["one", "two"]);
        let mut client = Client::connect_and_subscribe(&service, ID, qos);
        let first = ["one", "two"].map(|text| client.expect_message(text));
        assert!(!first[0].dup);
        for _ in 0..2 {
            let mut client = kill_and_resume(&mut service);
            for (text, first) in ["one", "two"].into_iter().zip(&first) {
                let again = client.expect_message(text);
                assert_eq!((again.pkid, again.qos, again.dup), (first.pkid, qos, true));
            }
        }
    }
}

#[test]
fn pubrec_is_durable_before_pubrel() {
    let mut service = service(&[]);
    let mut client = Client::connect_and_subscribe(&service, ID, QoS::ExactlyOnce);
    for _ in 0..ROUNDS {
        app(&service).put_one("CMD%DEV_0001", "GATE1", "one").unwrap();
        let pkid = client.expect_message("one").pkid;
        client.send(Packet::PubRec(PubRec::new(pkid, None)));
        expect!(client, Packet::PubRel(_));
        client = kill_and_resume(&mut service);
        expect!(client, Packet::PubRel(release) if release.pkid == pkid);
        client.send(Packet::PubComp(PubComp::new(pkid, None)));
        client.sync();
    }
    kill_and_resume(&mut service).sync();
    assert_eq!(service.status()["area"]["ends"]["delivered"], ROUNDS);
}

#[test]
fn clean_start_before_pubcomp_redelivers_message() {
    let mut service = service(&["one"]);
    let mut client = Client::connect_and_subscribe(&service, ID, QoS::ExactlyOnce);
    let first = client.expect_message("one").pkid;
    client.send(Packet::PubRec(PubRec::new(first, None)));
    expect!(client, Packet::PubRel(_));
    service.kill();
    service.restart();
    let mut client = Client::connect_and_subscribe(&service, ID, QoS::ExactlyOnce);
    let again = client.expect_message("one");
    assert!(!again.dup && again.pkid != first);
    complete_qos_2_flow(&mut client, again.pkid);
    let counters = &service.device(ID).unwrap()["counters"];
    assert_eq!([&counters["delivered"], &counters["possibly_delivered_to_both"]], [1, 1]);
}

#[test]
fn put_and_packet_id_commit_atomically() {
    let mut service = service(&[]);
    let mut client = Client::connect(&service, connect(ID, true), false);
    // The kill may happen before, during or after the store transaction.
    client.send(Packet::Publish(publish(OUT, QoS::ExactlyOnce, 7, "one")));
    for _ in 0..2 {
        client = kill_and_resume(&mut service);
        publish_until_pubrec(&mut client, "one");
    }
    assert_eq!(send_pubrel(&mut client), PubCompReason::Success);
    assert_queue(&service, &["one"]);
}

#[suite::long]
#[test]
fn pubrec_for_duplicate_waits_for_commit() {
    let mut service = service(&[]);
    let mut client = Client::connect(&service, connect(ID, true), false);
    for round in 0..ROUNDS {
        if round % 3 == 0 {
            // Repeat the PUBLISH on a connection that takes over while the first put may not be durable yet.
            client.send(Packet::Publish(publish(OUT, QoS::ExactlyOnce, 7, "one")));
            client = Client::connect(&service, connect(ID, false), true);
        }
        publish_until_pubrec(&mut client, "one");
        client = kill_and_resume(&mut service);
        assert_eq!(send_pubrel(&mut client), PubCompReason::Success);
    }
    assert_queue(&service, &["one"; ROUNDS]);
}

#[test]
fn packet_id_is_durably_freed_before_pubcomp() {
    let mut service = service(&[]);
    let mut client = Client::connect(&service, connect(ID, true), false);
    for _ in 0..ROUNDS {
        publish_until_pubrec(&mut client, "same");
        assert_eq!(send_pubrel(&mut client), PubCompReason::Success);
        client = kill_and_resume(&mut service);
        assert_eq!(send_pubrel(&mut client), PubCompReason::PacketIdentifierNotFound);
    }
    assert_queue(&service, &["same"; ROUNDS]);
}

#[test]
fn will_and_long_correlation_data_survive_kill() {
    let mut service = service(&[]);
    let will = LastWill::new("devices/DEV-0001/out/DEV.QUEUE.2", "gone", QoS::AtLeastOnce, false, None);
    let (mut client, _) = Client::try_connect(&service, connect(ID, true), Some(will), "");
    let correlation_data = Some("0b0e4f0c-5a3e-4c56-9d3c-6f1f0a7c9e21".into());
    let response_topic = Some(format!("devices/{ID}/in/ANSWERS"));
    let properties = PublishProperties { response_topic, correlation_data, ..Default::default() };
    client.put(Publish { properties: Some(properties.clone()), ..publish(OUT, QoS::AtLeastOnce, 1, "ask") });

    // The device reconnects within the grace period, which cancels the will.
    let mut client = kill_and_resume(&mut service);
    client.subscribe(&format!("devices/{ID}/#"), QoS::AtLeastOnce);
    let mut app = app(&service);
    let request = app.drain("DEV.QUEUE.1").remove(0).md;
    let md = mq_wire::Mqmd { correl_id: request.correl_id, ..Default::default() };
    app.put_md(&request.reply_to_q.to_string(), &request.reply_to_q_mgr.to_string(), md, "answer").unwrap();
    let reply = client.expect_message("answer");
    assert_eq!(reply.topic, "devices/DEV-0001/in/ANSWERS");
    assert_eq!(reply.properties.unwrap().correlation_data, properties.correlation_data);
    assert_eq!(service.depth("DEV.QUEUE.2"), 0);
}
