//! A bad price list goes out at night, while nine tenths of the shops are off. In the morning it is stopped, rolled back and
//! corrected, and the gateway is killed five times.

use std::collections::BTreeMap;

use integration_tests::jms::Api;
use integration_tests::service::Service;
use integration_tests::simulator::TIMEOUT;
use integration_tests::{remote, tools, wait};
use serde_json::Value;

use super::rollout::crash;
use crate::groups::succeeds;
use crate::rollouts::{LISTED, wait_for_report};
use crate::{GATEWAY, http};

/// What each till has received, by its own record: the text and the MsgId.
type Tills = BTreeMap<String, Vec<(String, String)>>;

/// Lets shops take what waits for them, and report on it. Only those that are open at night can load the bad list.
fn visit<'a>(gateway: &Service, shops: impl IntoIterator<Item = &'a String>, tills: &mut Tills) {
    for shop in shops {
        let device = format!("/v1/devices/{shop}");
        while let next = http::call(gateway, &format!("GET {device}/messages/next?wait=0"), &[], "")
            && next.status == 200
        {
            let id = next.header("mq-message-id").to_uppercase();
            http::call(gateway, &format!("DELETE {device}/messages/{}", next.header("mq-uid")), &[], "");
            let fails = next.body == "bad" && shop.ends_with(|digit| digit != '0');
            let result = if fails { "failed: line 7" } else { "applied" };
            assert_eq!(http::call(gateway, &format!("POST {device}/results/{id}"), &[], result).status, 204);
            tills.get_mut(shop).unwrap().push((next.body, id));
        }
    }
}

#[track_caller]
fn assert_gateway_agrees(gateway: &Service, tills: &Tills) {
    for (shop, received) in tills {
        let has = gateway.device(shop).unwrap()["versions"][0]["has"].take();
        assert_eq!(has.as_str(), received.last().map(|(_, id)| id.as_str()), "{shop}");
    }
}

fn holders(tills: &Tills, text: &str) -> usize {
    tills.values().filter(|received| received.last().is_some_and(|(last, _)| last == text)).count()
}

#[suite::java]
#[test]
fn bad_list_is_stopped_in_the_morning_rolled_back_and_corrected() {
    let java = super::client(Api::Javax);
    let count = tools::count(1_500, 100);
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", LISTED).with_protocols();
    gateway.restart();
    let shops = Vec::from_iter((1..=count).map(|number| format!("SHOP{number:04}")));
    let mut tills = Tills::from_iter(shops.iter().map(|shop| (shop.clone(), Vec::new())));
    std::fs::write(gateway.folder().join("shops"), shops.join("\n")).unwrap();
    succeeds(&gateway, "devices add --file shops && gw groups add pilot $(grep '00$' shops)", "");
    let (open_at_night, closed): (Vec<_>, Vec<_>) = shops.iter().partition(|shop| shop.ends_with('0'));

    let options = [format!("-Dport={}", hq.mq().port()), format!("-Dwait={}", TIMEOUT.as_millis())];
    let mut application = java.start_with(&options, "Rollout", &[], hq.folder());
    let mut call = |commands: &[&str]| {
        let run = |command: &&str| {
            application.write_line(command);
            application.line(TIMEOUT).unwrap()
        };
        Vec::from_iter(commands.iter().map(run)).remove(0)
    };
    call(&["set mqe_replace list", "set mqe_retain true", "set mqe_result true"]);
    let good = call(&["send plain PRICES%/all good", "commit"]);
    wait_for_report(&gateway, &good, "/copies", count);
    visit(&gateway, &shops, &mut tills);

    call(&["set mqe_waves pilot,100%", "set mqe_wave_timeout 5"]);
    let bad = call(&["send plain PRICES%/all bad", "commit"]);
    wait_for_report(&gateway, &bad, "/rollout/released", 1);
    crash(&mut gateway);
    wait::until("the end of the night", TIMEOUT, || {
        visit(&gateway, open_at_night.iter().copied(), &mut tills);
        let report: Value = serde_json::from_str(&gateway.get(&format!("/deliveries/{bad}")).1).unwrap();
        // A kill on a slow machine can outlast a wave.
        if report["state"] == "paused" {
            succeeds(&gateway, &format!("deliveries resume {bad}"), "");
        }
        (report["is_current"] == true).then_some(())
    });
    crash(&mut gateway);
    assert_eq!(holders(&tills, "bad"), count / 10);
    assert_gateway_agrees(&gateway, &tills);

    // More than a tenth of the last wave fail.
    let (early, late) = closed.split_at(count / 10);
    visit(&gateway, early.iter().copied(), &mut tills);
    gateway.wait_until_problem("in wave 2 failed");
    wait_for_report(&gateway, &good, "/is_current", true);
    crash(&mut gateway);
    let reached = holders(&tills, "bad");
    visit(&gateway, late.iter().copied(), &mut tills);
    assert_eq!([holders(&tills, "bad"), holders(&tills, "good")], [reached, count - reached]);
    assert!(reached <= count / 5);
    assert_gateway_agrees(&gateway, &tills);

    succeeds(&gateway, &format!("deliveries rollback {bad} --dry-run"), &format!("to {reached} devices"));
    call(&[&format!("send plain SYSTEM.MQE.ROLLBACK {bad}"), "commit"]);
    wait_for_report(&gateway, &bad, "/rollout/state", "cancelled");
    crash(&mut gateway);
    visit(&gateway, &shops, &mut tills);
    assert_eq!(holders(&tills, "good"), count);
    assert_eq!(crate::rollouts::rollback::behind(&gateway), serde_json::json!([]));
    assert_gateway_agrees(&gateway, &tills);

    call(&["set mqe_waves pilot,100%", "set mqe_wave_timeout 3600"]);
    let corrected = call(&["send plain PRICES%/all corrected", "commit"]);
    wait_for_report(&gateway, &corrected, "/rollout/released", 1);
    visit(&gateway, open_at_night.iter().copied(), &mut tills);
    crash(&mut gateway);
    wait_for_report(&gateway, &corrected, "/copies", count);
    visit(&gateway, &shops, &mut tills);
    wait_for_report(&gateway, &corrected, "/is_current", true);
    assert_gateway_agrees(&gateway, &tills);
    for (shop, received) in &tills {
        let texts = Vec::from_iter(received.iter().map(|(text, _)| text.as_str())).join(" ");
        assert!(["good corrected", "good bad good corrected"].contains(&&*texts), "{shop}: {texts}");
    }
    assert_eq!(gateway.problems(), "");
}
