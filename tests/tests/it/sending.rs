//! `send` and `trace --follow`.

use std::process::Command;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::ha::{Nodes, Role};
use integration_tests::postgres::Cluster;
use integration_tests::process::Process;
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use serde_json::Value;

use crate::inputs::assert_shell;
use crate::{DEVICE_SIM, GATEWAY};

const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn start(config: &str) -> Service {
    let mut service = Service::prepare(GATEWAY).with_config(config);
    service.restart();
    service
}

/// Runs a shell command that must succeed and print `part`.
#[track_caller]
pub(crate) fn succeeds(service: &Service, line: &str, part: &str) -> String {
    assert_shell(service, line, true, part)
}

#[track_caller]
pub(crate) fn fails(service: &Service, line: &str, part: &str) -> String {
    assert_shell(service, line, false, part)
}

pub(crate) fn get(service: &Service, path: &str) -> Value {
    let (status, body) = service.get(path);
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap()
}

fn follow(service: &Service, args: &[&str]) -> Process {
    let mut command = Command::new(GATEWAY);
    command.args(["trace", "--follow", "--json"]).args(args).arg("--data").arg(service.data());
    start_follower(&format!("follower{}", args.concat()), command, service)
}

fn start_follower(name: &str, command: Command, service: &Service) -> Process {
    let follower = Process::start(name, command, service.folder());
    wait::until("the follower", TIMEOUT, || follower.log().contains("following").then_some(()));
    follower
}

#[track_caller]
fn expect_events(follower: &mut Process, expected: &[(&str, &str)]) {
    for (device, name) in expected {
        let event: Value = serde_json::from_str(&follower.line(TIMEOUT).unwrap()).unwrap();
        assert!(event["device"] == *device && event["event"] == *name, "{event} is not {device} {name}");
    }
}

#[test]
fn sent_message_survives_crash_unchanged() {
    let mut service = start("[[exit]]\nkind = 'destination-rewrite'\ndata = 'prefix=DEV'");
    let data = Vec::from_iter((0..=255).cycle().take(1_200_000));
    std::fs::write(service.folder().join("blob"), &data).unwrap();
    succeeds(&service, "gw devices add TILL-1 && gw sources stop local", "");
    succeeds(
        &service,
        "gw send TILL-1 FILES --file blob --priority 7 --expiry 2h --property shop=secret7",
        "FILES at TILL-1",
    );
    service.kill();
    service.restart();
    let listed = &get(&service, "/devices/TILL-1/messages")["items"][0];
    assert!(
        listed["priority"] == 7 && listed["payload_bytes"] == data.len() && listed["expiry_ms"].is_u64(),
        "{listed}"
    );
    let show = format!("gw messages show TILL-1 {}", listed["id"]);
    succeeds(&service, &format!("{show} --raw | cmp - blob && {show}"), "shop = \"secret7\"");
    let trail = std::fs::read_to_string(service.data().join("audit.jsonl")).unwrap();
    assert!(trail.contains("\"act\":\"send\"") && !trail.contains("secret7"), "{trail}");
}

#[test]
fn refused_message_leaves_nothing() {
    let service = start(
        "[devices]\nonboarding = 'listed'\nlisted = ['FULL', 'OFF', 'PUMP']\nmessages_max = 1\n\
         [[group]]\nname = 'north'\npattern = 'P*'\nsenders = ['olga']\n[[exit]]\nkind = 'size-limit'\ndata = 'max=2000'",
    );
    succeeds(&service, "echo 1 | gw send FULL Q && gw devices disable OFF --intake refuse", "");
    for (line, error) in [
        ("echo x | gw send FULL Q", "its limit"),
        ("echo x | gw send OFF Q", "disabled"),
        ("echo x | gw send pump Q", "did you mean PUMP?"),
        ("echo x | gw send GATE1 DEV.QUEUE.1", "name of the gateway"),
        ("echo x | gw send north Q", "write /north"),
        ("echo x | gw send /nroth Q", "north"),
        ("echo x | gw send /north Q", "may not send"),
        ("echo x | gw send PUMP 'A B'", "invalid queue name"),
        ("echo x | gw send PUMP Q --property x", "NAME=VALUE"),
        ("echo x | gw send PUMP Q --expiry 0s", "expiry"),
        ("true | gw send PUMP Q", "--empty"),
        ("seq 2000 | gw send PUMP Q", "size-limit"),
        ("MQE_ADMIN_TOKEN=$(gw operators add ro --role read-only) gw send PUMP Q --empty", "read-only"),
    ] {
        fails(&service, line, error);
    }
    let area = &service.status()["area"];
    assert!(
        area["messages"] == 1 && area["parked"] == 0 && service.depth("DEV.DEAD.LETTER.QUEUE") == 0,
        "{area}"
    );
    let send = format!("gw send /north Q --empty --admin {} --data none", service.admin());
    succeeds(&service, &format!("MQE_ADMIN_TOKEN=$(gw operators add olga --role admin) {send}"), "/north");
    assert_eq!(Device::new(DEVICE_SIM, service.devices(), "PUMP", service.folder()).pull(1)[0]["queue"], "Q");
}

#[test]
fn send_needs_no_local_source() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", "[gateway]\nlocal = false");
    gateway.restart();
    succeeds(
        &gateway,
        "echo hello | gw send DEV1 ORDERS && sim pull --device DEV1 --state s --limit 1",
        "hello",
    );
}

#[test]
fn followers_see_only_their_events() {
    let mut service = start("");
    let sent: Value =
        serde_json::from_str(&succeeds(&service, "echo 1 | gw send DEV1 Q --json", "")).unwrap();
    let mut by_message = follow(&service, &[sent["message_id"].as_str().unwrap(), "--limit", "2"]);
    let (mut by_device, mut all) = (follow(&service, &["DEV1"]), follow(&service, &[]));
    succeeds(&service, "echo 2 | gw send DEV2 Q", "");
    expect_events(&mut all, &[("DEV2", "stored")]);
    // The message's first event, which alone has its MsgId, is then only on disk.
    service.stop();
    service.restart();
    Device::new(DEVICE_SIM, service.devices(), "DEV1", service.folder()).pull(1);
    let history = [("DEV1", "stored"), ("DEV1", "sent"), ("DEV1", "delivered")];
    expect_events(
        &mut by_device,
        &[("DEV1", "operator_action"), history[0], ("DEV1", "connected"), history[1], history[2]],
    );
    expect_events(&mut by_message, &history);
    expect_events(&mut all, &history[1..]);
    assert!(by_message.wait(TIMEOUT).assert_success().stderr.contains("may be missing"));
}

#[test]
fn slow_follower_is_told_of_gap() {
    let service = start("[admin]\ntrace_events_max = 4");
    let after = |page: Value| get(&service, &format!("/events?after={}", page["cursor"].as_str().unwrap()));
    let start = get(&service, "/events");
    succeeds(&service, "seq 9 | gw amqsput Q%DEV1 GATE1", "");
    service.wait_until_transferred();
    let page = after(start);
    assert!(page["missed"] == true && page["events"].as_array().unwrap().len() == 4, "{page}");
    let page = after(page);
    assert!(page["missed"] == false && page["events"][0].is_null(), "{page}");
}

#[suite::postgres]
#[test]
fn daily_work_continues_through_takeover() {
    let cluster = Cluster::start(0);
    let mut nodes = Nodes::start(GATEWAY, &cluster, 2, "");
    let add = format!("gw operators add olga --role admin --config {:?} 2>/dev/null", nodes[0].config_file());
    let token = succeeds(&nodes[0], &add, "");
    let all = nodes.list(Service::admin);
    let mut command = Command::new("env");
    command.arg(format!("MQE_ADMIN_TOKEN={}", token.trim()));
    command.args([GATEWAY, "trace", "--follow", "--json", "--admin", &all]);
    let mut follower = start_follower("follower", command, &nodes[1]);
    crate::redrive::put_dead_letter(&nodes[0], "Q%DEV2", "GATE1");
    succeeds(
        &nodes[0],
        "gw send DEV1 Q --empty && gw dead-letters retry --all && gw devices pause 'DEV*' --yes",
        "",
    );
    expect_events(&mut follower, &[("DEV1", "stored"), ("DEV2", "stored")]);

    nodes[0].destroy();
    nodes[1].wait_until(Role::Active);
    succeeds(&nodes[1], &format!("gw send DEV3 Q --empty --admin {all}"), "");
    expect_events(&mut follower, &[("DEV3", "stored")]);
    let area = &nodes[1].status()["area"];
    assert!(area["messages"] == 3 && area["states"]["paused"] == 2, "{area}");
    assert_eq!(nodes[1].depth("DEV.DEAD.LETTER.QUEUE"), 0);
}
