//! Selecting devices by pattern, group, state or file, and acting on many.

use std::time::Duration;

use integration_tests::mqtt::{Client, Packet, QoS, connect, publish};
use integration_tests::peers::Peers;
use integration_tests::service::Service;
use integration_tests::wait;
use serde_json::Value;

use crate::GATEWAY;
use crate::sending::{fails, get, start, succeeds};

fn ids(page: &Value) -> String {
    Vec::from_iter(page["items"].as_array().unwrap().iter().map(|device| device["id"].as_str().unwrap()))
        .join(" ")
}

fn in_state(service: &Service, state: &str) -> String {
    ids(&get(service, &format!("/devices?state={state}")))
}

#[test]
fn selectors_combine() {
    let service = start("[[class]]\nname = 'vans'\npattern = 'VAN*'");
    succeeds(
        &service,
        "gw devices add TILL-1 TILL-2 VAN1 VAN2 && gw groups add north '*1' && gw devices list --class vans --csv > vans",
        "",
    );
    for (selector, expected) in [
        ("'TILL-*'", "TILL-1 TILL-2"),
        ("VAN2 '*1' 'T*1'", "TILL-1 VAN1 VAN2"),
        ("--group north", "TILL-1 VAN1"),
        ("--class vans --group /north", "VAN1"),
        ("--file vans --group north", "VAN1"),
        ("--file vans --after VAN1", "VAN2"),
        ("--state never-seen --after TILL-2", "VAN1 VAN2"),
        ("--state connected", ""),
        ("'*' --dry-run", ""),
    ] {
        succeeds(&service, &format!("gw devices pause {selector}"), "");
        assert_eq!(in_state(&service, "paused"), expected, "{selector}");
        succeeds(&service, "gw devices resume --state paused", "");
    }
    for (selector, error) in [
        ("", "required"),
        ("'TILL*' 'van*'", "no device matches"),
        ("--group nroth --state offline", "north"),
        ("--class van --state offline", "vans"),
        ("--group ''", "group"),
        ("--file vans --after TILL-1", "no device TILL-1"),
    ] {
        fails(&service, &format!("gw devices pause {selector}"), error);
        assert_eq!(in_state(&service, "paused"), "", "{selector}");
    }
    fails(&service, "gw devices pause NOPE 'VAN*'", "1 of 3 devices failed");
    assert_eq!(in_state(&service, "paused"), "VAN1 VAN2");
}

#[suite::long]
#[test]
fn bulk_action_is_durable_and_replayed() {
    let mut service = start("");
    succeeds(&service, "seq -f D%04g 1500 | gw devices add --file - && gw store backup copy", "");
    let output = succeeds(&service, "gw devices revoke 'D*'", "");
    let expected = "1500 devices will be revoked: D0001, D0002, ... D1500\n\
                    1000 of 1500 devices (to resume from here, add --after=D1000)\n1500 devices revoked\n";
    assert_eq!(output, expected);
    service.kill();
    service.restart();
    assert_eq!(service.status()["area"]["states"]["revoked"], 1_500);
    service.stop();
    succeeds(&service, "mv $MQE_DATA old && gw store restore copy --replay old", "");
    service.restart();
    assert_eq!(service.status()["area"]["states"]["revoked"], 1_500);
}

#[test]
fn states_show_devices_that_need_attention() {
    let service = start("[devices]\nrequire_token = true\nmessages_max = 2");
    let set_up =
        "gw devices enrol FULL HELD IDLE OFFLINE WRONG && gw devices add BARE && gw devices pause HELD IDLE";
    succeeds(
        &service,
        &format!("{set_up} && for d in FULL FULL HELD OFFLINE; do gw send $d Q --empty; done"),
        "",
    );
    fails(&service, "sim pull --device WRONG --state s --limit 1", "");
    for (state, expected) in [
        ("full", "FULL"),
        ("stuck", "HELD"),
        ("refused", "WRONG"),
        ("no-token", "BARE"),
        ("attention", "BARE FULL WRONG"),
        ("held", "HELD IDLE"),
    ] {
        assert_eq!(in_state(&service, state), expected);
        assert_eq!(service.status()["area"]["states"][state], expected.split(' ').count());
    }
    assert_eq!(service.status()["area"]["attention"][0]["id"], "FULL");
    succeeds(&service, "gw devices enrol --state no-token", "BARE ");
    assert_eq!(in_state(&service, "no-token"), "");
}

#[test]
fn pages_link_in_both_directions() {
    let service = start("");
    succeeds(&service, "gw devices add OTHER $(seq -f Shop%g 7) && gw send Shop4 Q --empty", "");
    for (order, expected) in [
        ("sort=name", "12 34 56 7"),
        ("reverse=true", "76 54 32 1"),
        ("sort=waiting", "41 23 56 7"),
        ("sort=waiting&reverse=true", "76 53 21 4"),
    ] {
        let mut cursors = vec![Value::Null, Value::Null];
        for (number, expected) in expected.split(' ').enumerate() {
            let after =
                cursors[number + 1].as_str().map(|after| format!("&after={after}")).unwrap_or_default();
            let page = get(
                &service,
                &format!("/devices?name=sHOP*&ignore_case=true&count=true&limit=2&{order}{after}"),
            );
            assert_eq!(ids(&page).replace(|c: char| !c.is_ascii_digit(), ""), expected, "{order}");
            assert!(
                page["total"] == 7 && page["skipped"] == 2 * number && page["previous"] == cursors[number],
                "{page}"
            );
            cursors.push(page["next"].clone());
        }
        assert_eq!(cursors.pop(), Some(Value::Null));
    }
}

#[test]
fn group_move_resumes_after_outage() {
    let mut peers = Peers::start(GATEWAY);
    let [old, new] = &mut peers.gateways;
    succeeds(
        old,
        "gw devices add STAY $(seq -f DEV%g 60) && gw groups add north 'DEV*' && gw send DEV7 Q --empty",
        "",
    );
    new.kill();
    fails(old, "gw devices move --group north --to GATE2 --wait 1", "60 of 60 devices failed");
    new.restart();
    succeeds(old, "gw devices move --group north --to GATE2", "moved to gateway GATE2");
    wait::until("the moves", Duration::from_secs(30), || {
        (old.status()["area"]["states"]["moved"] == 60).then_some(())
    });
    assert_eq!(new.device("DEV7").unwrap()["waiting"], 1);
    succeeds(old, "gw devices pause '*'", "1 device paused");
    succeeds(
        old,
        "echo forwarded | gw send DEV8 Q && sim pull --device DEV8 --state s --limit 1 --wait 30",
        "forwarded",
    );
}

#[test]
fn refused_puts_are_reported_without_changing_state() {
    let mut service = Service::prepare(GATEWAY).with_protocols();
    service.restart();
    let mut client = Client::connect(&service, connect("DEV1", true), false);
    for (block, unblock, reason) in
        [("MAXDEPTH(0)", "MAXDEPTH(9)", "2053"), ("PUT(DISABLED)", "PUT(ENABLED)", "2051")]
    {
        service.mqsc(&format!("ALTER QLOCAL(DEV.QUEUE.1) {block}"));
        client.send(Packet::Publish(publish("devices/DEV1/out/DEV.QUEUE.1", QoS::AtLeastOnce, 1, "sale")));
        service.wait_until_problem("device DEV1 could not send to DEV.QUEUE.1");
        succeeds(&service, "gw devices show DEV1", &format!("{reason} (MQRC"));
        service.mqsc(&format!("ALTER QLOCAL(DEV.QUEUE.1) {unblock}"));
        assert!(matches!(client.receive(), Packet::PubAck(_)));
        assert_eq!(service.problems(), "");
    }
    let dead_letter = |client: &mut Client, depth| {
        client.send(Packet::Publish(publish("devices/DEV1/out/NOWHERE", QoS::AtMostOnce, 0, "sale")));
        wait::until("the letter", Duration::from_secs(30), || {
            (service.depth("DEV.DEAD.LETTER.QUEUE") == depth).then_some(())
        });
    };
    succeeds(&service, "gw send DEV1 ORDERS --empty", "");
    dead_letter(&mut client, 1);
    assert_eq!(in_state(&service, "refused"), "");
    client.subscribe("devices/DEV1/in/#", QoS::AtMostOnce);
    client.sync();
    dead_letter(&mut client, 2);
    assert_eq!(in_state(&service, "refused"), "DEV1");
    client.subscribe("devices/DEV1/in/orders", QoS::AtLeastOnce);
    succeeds(&service, "gw devices show DEV1", r#""devices/DEV1/in/orders" at QoS 1"#);
}
