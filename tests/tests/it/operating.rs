//! Operator commands on a running gateway: pausing and resuming sources, reloading exits, purging parked
//! messages, and the list formats.

use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::mq::Mq;
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_wire::{GetOptions, OpenOptions};
use pretty_assertions::assert_eq;
use serde_json::Value;

use crate::{DEVICE_SIM, GATEWAY, configure, expect_refusal, run_tool};

const TIMEOUT: Duration = Duration::from_secs(30);

fn app(service: &Service) -> Mq {
    Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap()
}

fn device(service: &Service, name: &str) -> Device {
    Device::new(DEVICE_SIM, service.devices(), name, service.folder())
}

#[track_caller]
fn wait_for_source_and_outbox(gateway: &Service, state: &str) {
    gateway.wait_until_source("remote", state);
    gateway.wait_until_source("outbox", state);
}

fn start_hq_and_gateway() -> (Service, Service) {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "wait_seconds = 1", "");
    gateway.restart();
    wait_for_source_and_outbox(&gateway, "RUNNING");
    (hq, gateway)
}

#[test]
fn paused_source_leaves_messages_unlocked() {
    let (hq, gateway) = start_hq_and_gateway();
    let mut app = app(&hq);
    assert_eq!(
        run_tool(&gateway, &["sources", "pause", "hq"]),
        "source hq (outbox) is paused until the gateway restarts\nsource hq (remote) is paused until the gateway restarts\n"
    );
    wait_for_source_and_outbox(&gateway, "PAUSED");
    app.put_one("ORDERS%DEV00001", "GATE1", "down").unwrap();
    device(&gateway, "DEV00001").push("DEV.QUEUE.1", &["up".to_owned()]);
    // A browse can find the message only if the source does not hold it in a unit of work.
    let queue = app.open("GATE1", "", OpenOptions::BROWSE).unwrap();
    let found = wait::until("the message", TIMEOUT, || {
        app.get(queue, GetOptions::BROWSE_FIRST, Duration::ZERO).unwrap()
    });
    assert!(found.data.ends_with(b"down"));
    app.close(queue).unwrap();
    assert_eq!((hq.depth("GATE1"), hq.depth("DEV.QUEUE.1")), (1, 0));
    assert_eq!(gateway.source("outbox")["waiting"], 1);
    let reason = gateway.source("remote")["reason"].clone();
    assert_eq!(reason, "by an operator");
    assert!(gateway.status()["problems"].to_string().contains("PAUSED"), "{:#}", gateway.status());
    run_tool(&gateway, &["sources", "resume", "hq"]);
    assert_eq!(device(&gateway, "DEV00001").pull(1)[0]["payload"], "down");
    wait::until("the put", TIMEOUT, || (hq.depth("DEV.QUEUE.1") == 1).then_some(()));
    wait_for_source_and_outbox(&gateway, "RUNNING");
    let unknown = expect_refusal(&gateway, &["sources", "pause", "hw"]);
    assert!(unknown.contains("unknown source hw; available sources: local, hq"), "{unknown}");
}

fn exit_names(service: &Service) -> Vec<String> {
    let exits: Vec<Value> = serde_json::from_str(&run_tool(service, &["exits", "list", "--json"])).unwrap();
    exits.iter().map(|exit| exit["name"].as_str().unwrap().to_owned()).collect()
}

const REWRITE: &str = "[[exit]]\nname = \"rewrite\"\nkind = \"destination-rewrite\"\n";
const WITH_PREFIX: &str =
    "[[exit]]\nname = \"rewrite\"\nkind = \"destination-rewrite\"\ndata = \"prefix=DEV\"\n";
const UNKNOWN_KIND: &str = "[[exit]]\nname = \"rewrite\"\nkind = \"destination-rewriter\"\n";

#[test]
fn command_reloads_exits_unless_invalid() {
    let mut service = Service::prepare(GATEWAY).with_config(REWRITE);
    service.restart();
    let mut app = app(&service);
    let mut assert_delivered = |queue: &str| {
        app.put_one(queue, "GATE1", queue.to_owned()).unwrap();
        assert_eq!(device(&service, "DEV00001").pull(1)[0]["payload"], queue);
    };
    assert_delivered("ORDERS%DEV00001");
    configure(&service, WITH_PREFIX);
    let output = run_tool(&service, &["exits", "reload"]);
    assert_eq!(output, "exits restarted: rewrite\n");
    assert_delivered("ORDERS%00001");
    configure(&service, UNKNOWN_KIND);
    let error = expect_refusal(&service, &["exits", "reload"]);
    assert!(error.contains("destination-rewriter"), "{error}");
    configure(&service, "[[exit]\n");
    let error = expect_refusal(&service, &["exits", "reload"]);
    assert!(error.contains("under-test.toml"), "{error}");
    assert_delivered("ORDERS%00001");
    assert_eq!(exit_names(&service), ["rewrite"]);
}

#[test]
fn sighup_reloads_exits_unless_invalid() {
    let mut service = Service::prepare(GATEWAY).with_config(REWRITE);
    service.restart();
    let wait_for_log = |service: &Service, text: &str, times: usize| {
        wait::until(text, TIMEOUT, || (service.log().matches(text).count() == times).then_some(()));
    };
    configure(&service, &format!("{REWRITE}[[exit]]\nname = \"log\"\nkind = \"audit\"\n"));
    service.process().send_sighup();
    wait_for_log(&service, "SIGHUP: the configuration was reloaded", 1);
    assert_eq!(exit_names(&service), ["rewrite", "log"]);
    configure(&service, UNKNOWN_KIND);
    service.process().send_sighup();
    wait_for_log(&service, "SIGHUP: the configuration was not reloaded", 1);
    assert!(service.log().contains("destination-rewriter"), "{}", service.log());
    assert_eq!(exit_names(&service), ["rewrite", "log"]);
    app(&service).put_one("ORDERS%DEV00001", "GATE1", "it still works").unwrap();
    assert_eq!(device(&service, "DEV00001").pull(1)[0]["payload"], "it still works");
}

#[test]
fn route_command_also_works_offline() {
    let config = "[[exit]]\nkind = \"destination-rewrite\"\ndata = \"prefix=DEV\"\n";
    let mut service = Service::prepare(GATEWAY).with_config(config);
    service.restart();
    app(&service).put_one("ORDERS%00042", "GATE1", "makes the device known").unwrap();
    service.wait_until_transferred();
    let route = ["route", "ORDERS%00042", "GATE1", "--config", "under-test.toml"];
    let running = run_tool(&service, &route);
    assert!(running.contains("device DEV00042 is known"), "{running}");
    assert!(running.ends_with("=> queue ORDERS at device DEV00042\n"), "{running}");
    service.stop();
    assert_eq!(run_tool(&service, &route), running);
}

#[test]
fn purges_parked_messages_per_device_or_globally() {
    let service = Service::start(GATEWAY);
    let mut app = app(&service);
    for (name, count) in [("PUMP7", 3), ("PUMP8", 1), ("PUMP9", 2)] {
        for _ in 0..count {
            app.put_one(&format!("ORDERS%{name}"), "GATE1", "parked").unwrap();
        }
    }
    let parked = |count: u64| (service.status()["area"]["parked"] == count).then_some(());
    wait::until("parked messages", TIMEOUT, || parked(6));
    let output = run_tool(&service, &["park", "purge", "--device", "PUMP7"]);
    assert_eq!(output, "purged 3 messages for device PUMP7\n");
    let list = run_tool(&service, &["park", "list"]);
    assert!(!list.contains("PUMP7") && list.contains("PUMP8") && list.contains("PUMP9"), "{list}");
    run_tool(&service, &["park", "purge"]);
    assert!(parked(0).is_some());
    assert_eq!(service.depth("DEV.DEAD.LETTER.QUEUE"), 0);
    // A device that is added after the purge receives only the messages put after it.
    run_tool(&service, &["devices", "add", "PUMP7"]);
    app.put_one("ORDERS%PUMP7", "GATE1", "after the purge").unwrap();
    assert_eq!(device(&service, "PUMP7").pull(1)[0]["payload"], "after the purge");
}

#[test]
fn lists_sources_and_exits() {
    let (hq, gateway) = start_hq_and_gateway();
    let mut app = app(&hq);
    for text in ["one", "two"] {
        app.put_one("ORDERS%DEV00001", "GATE1", text).unwrap();
    }
    app.put_one("ORDERS%PUMP7", "GATE1", "parked").unwrap();
    app.put_one("NOWHERE", "GATE1", "dead").unwrap();
    device(&gateway, "DEV00001").pull(2);
    device(&gateway, "DEV00001").push("DEV.QUEUE.1", &["up".to_owned()]);
    wait::until("the source and outbox counters", TIMEOUT, || {
        let [remote, outbox] = ["remote", "outbox"].map(|kind| gateway.source(kind));
        (remote["moved"] == 2
            && remote["parked"] == 1
            && remote["dead_lettered"] == 1
            && outbox["moved"] == 1)
            .then_some(())
    });
    run_tool(&gateway, &["sources", "pause", "local"]);
    run_tool(&gateway, &["sources", "stop", "hq"]);
    wait_for_source_and_outbox(&gateway, "STOPPED");
    gateway.wait_until_source("local", "PAUSED");
    device(&gateway, "DEV00001").push("DEV.QUEUE.1", &["waits".to_owned()]);
    insta::assert_snapshot!(run_tool(&gateway, &["sources", "list"]), @r"
    SOURCE  KIND    QUEUE      QUEUE MANAGER  STATE    MOVED  PARKED  DEAD LETTERS  DISCARDED  EXPIRED  WAITING    NEXT TRY  REASON
    local   local   GATE1                     PAUSED       0       0             0          0        0                       by an operator
    hq      outbox  MQE.SYNCQ  HQ             STOPPED      1       0             0          0        0  1 (124 B)            by an operator
    hq      remote  GATE1      HQ             STOPPED      2       1             1          0        0                       by an operator
    ");
    let exits = run_tool(&gateway, &["exits", "list"]);
    let words: Vec<Vec<&str>> = exits.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(
        words[0].join(" "),
        "EXIT CALLS REFUSED FAILURES TIMEOUTS MEAN US MAX US RETRIES DISCARDED EMITTED"
    );
    // The remaining columns are timings, which vary.
    assert_eq!(words[1][..5], ["destination-rewrite", "6", "0", "0", "0"]);
}
