//! A JMS application sends price lists to a mixed fleet and cancels a promotion, while the gateway is killed.

use std::collections::BTreeSet;
use std::time::Duration;

use integration_tests::jms::Api;
use integration_tests::mqtt::{Client, Packet, PubAck, QoS};
use integration_tests::service::Service;
use integration_tests::{expect, tools, wait};
use serde_json::Value;

use crate::delivery::{report, wait_for_state};
use crate::groups::{start, succeeds};
use crate::http;
use crate::written_bytes::pull;

struct Shop {
    number: usize,
    name: String,
    /// The texts that the device has received.
    received: Vec<String>,
}

impl Shop {
    fn is_in(&self, group: &str) -> bool {
        match group {
            "north" => self.number % 7 < 4,
            "coast" => (2..6).contains(&(self.number % 7)),
            _ => true,
        }
    }

    fn is_online(&self) -> bool {
        self.number.is_multiple_of(10)
    }

    /// Connects with the shop's protocol, and takes all of its messages.
    fn visit(&mut self, gateway: &Service) {
        let name = &self.name;
        let count = gateway.device(name).unwrap()["waiting"].as_u64().unwrap() as usize;
        match self.number % 3 {
            _ if count == 0 => {}
            0 => self.received.extend(pull(gateway, name, count)),
            1 => {
                let mut client = Client::connect_and_subscribe(gateway, name, QoS::AtLeastOnce);
                for _ in 0..count {
                    let publish = expect!(client, Packet::Publish(publish) => publish);
                    self.received.push(String::from_utf8(publish.payload.into()).unwrap());
                    client.send(Packet::PubAck(PubAck::new(publish.pkid, None)));
                }
                client.sync();
            }
            _ => self.received.extend((0..count).map(|_| http::receive(gateway, name))),
        }
    }
}

fn names(list: &Value, selects: impl Fn(&str) -> bool) -> BTreeSet<&str> {
    let selected = list.as_array().unwrap().iter().filter(|copy| selects(copy["state"].as_str().unwrap()));
    selected.map(|copy| copy["name"].as_str().unwrap()).collect()
}

#[suite::java]
#[test]
fn offline_shops_get_only_the_newest_list() {
    let java = super::client(Api::Javax);
    let jms = |gateway: &Service, args: &[&str]| {
        super::run(java, gateway, Vec::new(), "PriceLists", args).trim().to_owned()
    };
    let new_shop = |number| Shop { number, name: format!("SHOP{number}"), received: Vec::new() };
    let mut shops = Vec::from_iter((0..tools::count(1_500, 42)).map(new_shop));
    let members =
        |group| Vec::from_iter(shops.iter().filter(|shop| shop.is_in(group)).map(|shop| &*shop.name));
    let mut gateway = start(&[&format!("[devices]\nlisted = {:?}", members("all"))]);
    for group in ["north", "coast"] {
        succeeds(&gateway, &format!("groups add {group} {}", members(group).join(" ")), "");
    }
    // Pausing the source lets the kill come while the gateway works on the message.
    let put_and_kill = |gateway: &mut Service, args: &[&str], after_ms| {
        succeeds(gateway, "sources pause --yes", "");
        let id = jms(gateway, args);
        succeeds(gateway, "sources resume", "");
        wait::pause(Duration::from_millis(after_ms));
        gateway.kill();
        gateway.restart();
        gateway.wait_until_transferred();
        id
    };

    let messages = [
        ("PRICES", "all", "monday"),
        ("PRICES", "north", "tuesday"),
        ("PRICES", "coast", "friday"),
        ("OFFERS", "all", "sale"),
    ];
    let mut ids = Vec::new();
    for ((queue, group, text), after_ms) in messages.into_iter().zip([0, 5, 15, 40]) {
        let id = put_and_kill(&mut gateway, &["send", &format!("{queue}%/{group}"), text], after_ms);
        wait_for_state(&gateway, &id, "pending");
        shops.iter_mut().filter(|shop| shop.is_online()).for_each(|shop| shop.visit(&gateway));
        ids.push(id);
    }
    let request = put_and_kill(&mut gateway, &["cancel", &ids[3]], 2);
    let answer: Value = serde_json::from_str(&jms(&gateway, &["reply", &request])).unwrap();
    shops.iter_mut().for_each(|shop| shop.visit(&gateway));
    assert_eq!(gateway.status()["area"]["messages"], 0);

    for shop in &shops {
        let sent =
            Vec::from_iter(messages.iter().filter(|(_, group, _)| shop.is_in(group)).map(|(.., text)| *text));
        let newest_list = &sent[sent.len() - 2..][..1];
        assert_eq!(shop.received, if shop.is_online() { &sent } else { newest_list }, "{}", shop.name);
    }
    let shops_with = |group, text: &str, has: bool| {
        let selects = |shop: &&Shop| shop.is_in(group) && shop.received.contains(&text.to_owned()) == has;
        BTreeSet::from_iter(shops.iter().filter(selects).map(|shop| &*shop.name))
    };
    assert_eq!(names(&answer["too_late"], |_| true), shops_with("all", "sale", true));
    let summaries = crate::delivery::replies(&gateway, 4);
    for ((queue, group, text), id) in messages.into_iter().zip(ids) {
        let (report, withdrawn) =
            (report(&gateway, &id), if queue == "PRICES" { "replaced" } else { "cancelled" });
        println!("{text} to /{group}: {}", report["counts"]);
        assert_eq!(names(&report["devices"], |state| state == "delivered"), shops_with(group, text, true));
        assert_eq!(names(&report["devices"], |state| state == withdrawn), shops_with(group, text, false));
        let summary = summaries.iter().find(|summary| summary["message_id"] == report["message_id"]).unwrap();
        assert_eq!(
            (&summary["counts"], names(&summary["missing"], |_| true)),
            (&report["counts"], shops_with(group, text, false))
        );
    }
}
