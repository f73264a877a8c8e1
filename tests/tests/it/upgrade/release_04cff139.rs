//! Opens the single and the sharded gateway in `tests/fixtures/release-04cff139`.

use std::fs;

use integration_tests::linked::{app, get_texts};
use integration_tests::service::Service;
use integration_tests::shards::{Layout, Shards};

use super::extract_fixture;
use crate::delivery::{put, replies, report};
use crate::groups::{succeeds, wait_for_copies};
use crate::rollouts::{LISTED, wait_for_report};
use crate::written_bytes::pull;
use crate::{GATEWAY, http, run_tool};

const FIXTURE: &str = "release-04cff139";
const CONFIG: &str = "[devices]\nonboarding = 'listed'\nmessage_bytes_max = 5000000\n\
                      [[exit]]\nkind = 'destination-rewrite'\n\
                      [[exit]]\nkind = 'deduplicate'\ndata = 'key=property:order'\n";
const ROLLOUT_ID: &str = "414D5120514D3120202020202020202080107EBD0E83E53F";
const SCHEDULED_ID: &str = "62F87B1EC53D0EDC7799BEC20B47CFF669B363F1526515E8";
const SHARDED_ROLLOUT_ID: &str = "414D5120514D312020202020202020208017086E3C2F7A05";
const TILLS: [&str; 8] = ["TILL0", "TILL3", "TILL6", "TILL9", "TILL12", "TILL15", "TILL18", "TILL21"];

fn prepare() -> Service {
    let gateway = Service::prepare(GATEWAY).with_protocols().with_config(CONFIG);
    extract_fixture(FIXTURE, gateway.folder());
    gateway
}

fn report_applied(gateway: &Service, device: &str, id: &str) {
    let request = format!("POST /v1/devices/{device}/results/{id}");
    assert_eq!(http::call(gateway, &request, &[], "applied").status, 204);
}

fn assert_rollout_continues(gateway: &Service) {
    succeeds(gateway, "devices show SHOP1", &format!("has {ROLLOUT_ID}"));
    assert_eq!(run_tool(gateway, &["deliveries", "behind", "--csv"]).lines().count(), 2);
    succeeds(gateway, "devices add SHOP4 && gw groups add shops SHOP4", "");
    for shop in ["SHOP3", "SHOP4"] {
        assert_eq!(pull(gateway, shop, 1), ["first"]);
    }

    // The last result of the first wave releases the second.
    report_applied(gateway, "SHOP2", ROLLOUT_ID);
    for shop in ["SHOP3", "SHOP4"] {
        assert_eq!(pull(gateway, shop, 1), ["second"]);
        report_applied(gateway, shop, ROLLOUT_ID);
    }
    assert_eq!(replies(gateway, 1)[0]["results"]["applied"], 4);
}

fn assert_duplicates_are_recognised(gateway: &Service) {
    put(gateway, "ORDERS%TILL", "duplicate", "--property order=1");
    put(gateway, "ORDERS%TILL", "order 2", "--property order=2");
    assert_eq!(pull(gateway, "TILL", 2), ["order 1", "order 2"]);

    let numbers = ["Mq-Incarnation: 2", "Mq-Sequence: 1"];
    let repeat = http::call(gateway, "POST /v1/devices/TILL/queues/DEV.QUEUE.2", &numbers, "sale");
    assert_eq!(repeat.header("mq-repeat"), "verified");
    assert_eq!(get_texts(&mut app(gateway), "DEV.QUEUE.2", 1), ["sale"]);
    assert_eq!(gateway.depth("DEV.QUEUE.2"), 0);
}

fn assert_download_resumes(gateway: &Service) {
    let update = String::from_iter((0..500).map(|number| format!("{number:04} ").repeat(2_000)));
    assert!(http::receive(gateway, "CAM2") == update);
    assert!(pull(gateway, "CAM1", 1) == [update]);

    let sent = gateway.device("CAM1").unwrap()["sent_bytes"].as_u64().unwrap();
    assert!(sent < 4_000_000, "the download started again: {sent} bytes");
}

fn assert_intact(gateway: &Service) {
    assert_rollout_continues(gateway);
    assert_duplicates_are_recognised(gateway);
    assert_download_resumes(gateway);

    succeeds(gateway, "dead-letters retry --reason 65000 --yes", "");
    assert_eq!(pull(gateway, "PUMP", 1), ["dead letter"]);

    succeeds(gateway, "devices add UNKNOWN", "");
    assert_eq!(pull(gateway, "UNKNOWN", 1), ["parked"]);

    // Only the message for 2100-06-01 is left.
    wait_for_copies(gateway, 0);
    assert_eq!(report(gateway, SCHEDULED_ID)["not_before_ms"], 4_115_491_200_000_u64);
}

#[test]
fn data_directory_opens_whole() {
    let mut gateway = prepare();
    gateway.restart();
    assert_intact(&gateway);
}

#[test]
fn backup_restores_whole() {
    let mut gateway = prepare();
    fs::remove_dir_all(gateway.data()).unwrap();
    succeeds(&gateway, "store restore backup", "");

    gateway.restart();
    assert_intact(&gateway);
}

#[test]
fn hub_and_members_open_whole() {
    let mut shards = Shards::prepare(GATEWAY, Layout { members: 2, config: LISTED, ..Layout::default() });
    let fixture = shards[0].folder().join("fixture");
    extract_fixture(FIXTURE, &fixture);
    for (index, folder) in ["hub", "m1", "m2"].into_iter().enumerate() {
        fs::rename(fixture.join(folder), shards[index].data()).unwrap();
        shards.restart(index);
    }

    // The members have new addresses.
    shards.add(1);
    shards.add(2);
    let hub = &shards[0];
    let owner = |till| &shards[shards.owner(till)];

    assert_eq!(get_texts(&mut app(hub), "DEV.QUEUE.2", 1), ["reading"]);
    for till in TILLS {
        assert_eq!(pull(owner(till), till, 3), ["monday", "tuesday", "wednesday"]);
    }

    assert_eq!(replies(hub, 1)[0]["state"], "paused");
    wait_for_report(hub, SHARDED_ROLLOUT_ID, "/results/failures/0/text", "line 7");
    succeeds(hub, &format!("deliveries retry {SHARDED_ROLLOUT_ID}"), "");
    // TILL0 is the pilot that failed, and TILL21 the one that succeeded.
    for till in &TILLS[..7] {
        assert_eq!(pull(owner(till), till, 1), ["prices"]);
        report_applied(owner(till), till, SHARDED_ROLLOUT_ID);
    }
    assert_eq!(replies(hub, 1)[0]["results"]["applied"], 8);

    wait_for_copies(hub, 0);
    assert_eq!(hub.depth("DEV.QUEUE.2"), 0);
}
