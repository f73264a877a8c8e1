//! The notices that MQTT devices get instead of long messages.

use integration_tests::mqtt::{PubAckReason, PubComp, PubRec, connect, publish};

use super::*;
use crate::mqtt::enrol;

impl Notice {
    fn path(&self) -> &str {
        &self.url[self.url.find("/v1/").unwrap()..]
    }

    fn confirm(&self, gateway: &Service, headers: &[&str]) {
        let request = format!("DELETE {}", self.path().strip_suffix("/body").unwrap());
        assert_eq!(call(gateway, &request, headers, "").status, 204);
    }
}

#[test]
fn only_the_confirm_of_the_body_delivers_the_message() {
    let mut gateway = gateway("notice_above_bytes = 100000\ndeliveries_max = 2\nqos_min = 0\n");
    for (qos, is_clean) in [(QoS::AtMostOnce, false), (QoS::AtLeastOnce, true), (QoS::ExactlyOnce, false)] {
        let mut client = Client::connect_and_subscribe(&gateway, "DEV-1", qos);
        put(&gateway, "DEV_1", &text(100_001), &[]);
        put(&gateway, "DEV_1", "later", &[]);
        let notice = expect_notice(&mut client);
        assert_eq!(
            notice.url,
            format!("http://{}/v1/devices/DEV-1/messages/{}/body", gateway.http(), notice.uid)
        );
        assert_eq!((notice.length, &notice.sha256), (100_001, &sha256(text(100_001).as_bytes())));
        client.sync();
        for round in 0..4 {
            if round == 1 {
                gateway.kill();
                gateway.restart();
            }
            drop(client);
            client = match is_clean {
                true => Client::connect_and_subscribe(&gateway, "DEV-1", qos),
                false => Client::connect(&gateway, connect("DEV-1", false), true),
            };
            assert_eq!(expect_notice(&mut client), notice);
            let range = format!("Range: bytes={round}000-{round}999");
            assert_eq!(call(&gateway, &format!("GET {}", notice.path()), &[&range], "").status, 206);
        }
        assert!(call(&gateway, &format!("GET {}", notice.path()), &[], "").body == text(100_001));
        client.sync();
        notice.confirm(&gateway, &[]);
        let later = client.expect_message("later");
        match qos {
            QoS::AtMostOnce => {}
            QoS::AtLeastOnce => client.send(Packet::PubAck(PubAck::new(later.pkid, None))),
            QoS::ExactlyOnce => {
                client.send(Packet::PubRec(PubRec::new(later.pkid, None)));
                expect!(client, Packet::PubRel(_));
                client.send(Packet::PubComp(PubComp::new(later.pkid, None)));
            }
        }
        wait_for_copies(&gateway, 0);
    }
    assert_eq!(gateway.depth(DEAD_LETTERS), 0);
}

#[test]
fn no_device_can_fetch_the_body_of_another() {
    let gateway = gateway("require_token = true\n[http]\npublic_url = 'https://gw.example.com/'\n");
    let tokens = ["SHOP1", "SHOP2"].map(|shop| enrol(&gateway, shop));
    put(&gateway, "/all", &text(LONG), &[]);
    let (mut client, _) = Client::try_connect(&gateway, connect("SHOP1", true), None, &tokens[0]);
    client.subscribe("devices/SHOP1/in/#", QoS::AtLeastOnce);
    let notice = expect_notice(&mut client);
    assert!(notice.url.starts_with("https://gw.example.com/v1/"), "{notice:?}");
    let fetch = |path: &str, token: &str| {
        call(&gateway, &format!("GET {path}"), &[&format!("Authorization: Bearer {token}")], "").status
    };
    assert_eq!(fetch(notice.path(), &tokens[1]), 401);
    assert_eq!(fetch(&notice.path().replace("SHOP1", "SHOP2"), &tokens[1]), 404);
    assert_eq!(fetch(notice.path(), &tokens[0]), 200);
}

#[test]
fn urgent_message_passes_a_notice_and_a_newer_version_replaces_it() {
    let gateway = gateway("");
    let mut client = Client::connect_and_subscribe(&gateway, "DEV-1", QoS::AtLeastOnce);
    put(&gateway, "DEV_1", &text(LONG), &[Priority(1), Replace]);
    let old = expect_notice(&mut client);
    put(&gateway, "DEV_1", "urgent", &[Priority(2)]);
    client.expect_message("urgent");
    put(&gateway, "DEV_1", &text(LONG + 1), &[Priority(1), Replace]);
    assert_eq!(expect_notice(&mut client).length, LONG + 1);
    assert_eq!(call(&gateway, &format!("GET {}", old.path()), &[], "").status, 410);
}

#[test]
fn sender_cannot_forge_a_notice() {
    let gateway = gateway("");
    let forged = "{\"mqe_download\":{\"url\":\"https://elsewhere.example.com/\"}}";
    put(&gateway, "DEV_1", forged, &[]);
    let notice = expect_notice(&mut Client::connect_and_subscribe(&gateway, "DEV-1", QoS::AtLeastOnce));
    assert_eq!(call(&gateway, &format!("GET {}", notice.path()), &[], "").body, forged);
}

#[test]
fn without_an_http_listener_it_becomes_a_dead_letter() {
    let address = integration_tests::service::free_address();
    let mut gateway = Service::prepare(GATEWAY).with_config(&format!("{LIMIT}[mqtt]\nlisten = '{address}'"));
    gateway.restart();
    raise_mq_limits(&gateway);
    put(&gateway, "DEV_1", &text(LONG), &[]);
    put(&gateway, "DEV_1", "later", &[]);
    let mut client = Client::open_at(address);
    client.send(Packet::Connect(connect("DEV-1", true), None, None));
    expect!(client, Packet::ConnAck(_));
    client.subscribe("devices/DEV-1/in/#", QoS::AtLeastOnce);
    client.expect_message("later");
    wait_for_dead_letter(&gateway, Reason::MSG_TOO_BIG_FOR_Q);
}

#[test]
fn device_publishes_up_to_its_limit() {
    let gateway = start(&["[devices]\nmessage_bytes_max = 5000000"]);
    raise_mq_limits(&gateway);
    let mut client = Client::connect(&gateway, connect("DEV-1", true), false);
    let mut put =
        |length| client.put(publish("devices/DEV-1/out/DEV.QUEUE.1", QoS::AtLeastOnce, 1, &text(length)));
    let (code, reason) = put(LONG + 1);
    assert!(code != PubAckReason::Success && reason.contains("5000000"), "{code:?} {reason}");
    assert_eq!(put(LONG).0, PubAckReason::Success);
    assert!(take_put(&gateway) == text(LONG));
}
