//! A sharded gateway, from the point of view of its operators and applications.

mod failover;
mod proxy;
mod recovery;
mod relay;
mod resizing;
mod undelivered;

use std::time::Duration;

use integration_tests::linked::{app, get_texts};
use integration_tests::shards::{Layout, Shards};
use integration_tests::{console, wait};
use mq_wire::Reason;
use serde_json::Value;

use crate::console::Operator;
use crate::delivery::put;
use crate::groups::{fails, succeeds, wait_for_copies};
use crate::inputs::assert_shell;
use crate::written_bytes::pull;
use crate::{GATEWAY, delivery, http, run_tool};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a hub and members, and adds the members.
fn start(members: usize, config: &str) -> Shards {
    let shards = Shards::start(GATEWAY, Layout { members, config, ..Layout::default() });
    (1..=members).for_each(|member| shards.add(member));
    shards
}

/// Creates devices at the hub, and returns their names.
pub(crate) fn add_devices(shards: &Shards, count: usize) -> Vec<String> {
    let devices = Vec::from_iter((0..count).map(|number| format!("TILL{}", 3 * number)));
    std::fs::write(shards[0].folder().join("devices"), devices.join("\n")).unwrap();
    run_tool(&shards[0], &["devices", "add", "--file", "devices"]);
    devices
}

/// Returns one of the devices of each gateway.
pub(crate) fn one_of_each<const COUNT: usize>(shards: &Shards, devices: &[String]) -> [String; COUNT] {
    std::array::from_fn(|index| devices.iter().find(|device| shards.owner(device) == index).unwrap().clone())
}

fn list(shards: &Shards, command: &str) -> Vec<Value> {
    serde_json::from_str(&assert_shell(&shards[0], &format!("gw {command} --json"), true, "")).unwrap()
}

#[test]
fn operators_see_one_fleet() {
    let mut shards = start(2, "[devices]\nonboarding = 'listed'");
    let devices = add_devices(&shards, 12);
    let chosen @ [at_hub, at_one, at_two] = &one_of_each(&shards, &devices);
    let hub = &shards[0];
    assert_eq!(list(&shards, "devices list").len(), 12);
    succeeds(hub, &format!("groups add pilot {}", chosen.join(" ")), "");
    assert_eq!(list(&shards, "groups show pilot").len(), 3);
    succeeds(hub, "route NEWS%/pilot GATE1", "group pilot has 3 devices");
    let at_member = app(&shards[1]).put_one(&format!("NEWS%{at_one}"), "GATE1", "misplaced");
    assert_eq!(integration_tests::mq::reason(at_member), Reason::PUT_INHIBITED);

    let id = put(&shards[0], "NEWS%/pilot", "hello", "--property mqe_summary=true --reply-to DEV.QUEUE.1");
    wait_for_copies(hub, 3);
    assert_eq!(pull(&shards[1], at_one, 1), ["hello"]);
    succeeds(hub, &format!("deliveries cancel {id}"), "2 of the 3 copies");
    for report in [delivery::report(hub, &id), delivery::replies(hub, 1).remove(0)] {
        assert_eq!(
            [&report["copies"], &report["counts"]["delivered"], &report["counts"]["cancelled"]],
            [3, 1, 2]
        );
    }
    wait::until("the history", TIMEOUT, || {
        let trace = run_tool(hub, &["trace", &id]);
        chosen.iter().all(|device| trace.contains(device)).then_some(())
    });

    assert_shell(hub, &format!("printf direct | gw send {at_two} NEWS"), true, "");
    assert_eq!(pull(&shards[2], at_two, 1), ["direct"]);
    let between = format!("POST /v1/devices/{at_one}/queues/NEWS@{at_two}");
    assert_eq!(http::call(&shards[1], &between, &[], "between").status, 201);
    assert_eq!(pull(&shards[2], at_two, 1), ["between"]);
    assert_eq!(
        http::call(&shards[2], &format!("POST /v1/devices/{at_two}/queues/DEV.QUEUE.2"), &[], "up").status,
        201
    );
    assert_eq!(get_texts(&mut app(hub), "DEV.QUEUE.2", 1), ["up"]);

    // No member has this group, which makes one dead letter.
    put(&shards[0], "NEWS%/nobody", "lost", "");
    assert_eq!(crate::mqtt::dead_letters(hub, 1)[0].0, Reason::UNKNOWN_OBJECT_Q_MGR);
    assert!(run_tool(hub, &["devices", "rotate", at_one]).starts_with(at_one.as_str()));
    let token = std::fs::read_to_string(hub.data().join("admin.token")).unwrap();
    let cookie = console::log_in(hub.admin(), token.trim());
    let page = console::request(hub.admin(), "/console/devices", &[&cookie], "");
    assert!(devices.iter().all(|device| page.contains(&format!(">{device}<"))), "{page}");
    assert_eq!(hub.depth("DEV.DEAD.LETTER.QUEUE"), 0);
    let operator = Operator::new(hub, "admin");
    let job = operator.count("resume-device", "devices");

    shards[2].kill();
    let hub = &shards[0];
    let result = operator.finish(&job, "");
    assert!(result.contains("is unknown.</strong>") && !result.contains("could not be changed"), "{result}");
    for command in
        ["members list", "status", "devices list", "groups list", "deliveries list", &format!("trace {id}")]
    {
        fails(hub, command, "M2");
    }
    fails(hub, &format!("devices show {at_two}"), "M2");
    succeeds(hub, &format!("devices show {at_one}"), at_one);
    let partial =
        assert_shell(hub, &format!("gw devices resume {}", chosen.join(" ")), false, "1 of 3 devices failed");
    assert!(partial.contains(&format!("outcome for {at_two} is unknown")) && !partial.contains("not done"));
    wait::until("the metric", TIMEOUT, || (hub.metric("mqe_member_up{member=\"M2\"}") == 0.0).then_some(()));
    put(&shards[0], "NEWS%/all", "meanwhile", "");
    assert_eq!(pull(hub, at_hub, 1), ["meanwhile"]);
    shards.restart(2);
    assert_eq!(pull(&shards[2], at_two, 1), ["meanwhile"]);
}

#[test]
fn wrong_member_does_not_create_a_device() {
    let shards = start(1, "");
    for device in (0..8).map(|number| format!("DEV{number}")) {
        let poll = format!("GET /v1/devices/{device}/messages/next");
        let mut statuses = [0, 1].map(|index| http::call(&shards[index], &poll, &[], "").status);
        statuses.sort_unstable();
        assert_eq!(statuses, [204, 503], "{device}");
    }
    assert_eq!(list(&shards, "devices list").len(), 8);
}

#[test]
fn drained_member_that_restarts_does_not_stop_the_hub() {
    let mut shards = start(1, "");
    let [_, device] = one_of_each(&shards, &add_devices(&shards, 8));
    shards.members("drain M1").assert_success();
    shards[1].kill();
    shards.restart(1);
    shards[1].wait_until_problem("M1 is not a member");
    put(&shards[0], &format!("NEWS%{device}"), "afterwards", "");
    assert_eq!(pull(&shards[0], &device, 1), ["afterwards"]);
    assert_eq!(shards[0].status()["problems"], serde_json::json!([]));
}

#[suite::tools]
#[test]
fn demo_accounts_for_every_message() {
    integration_tests::tools::require_programs(&["haproxy"]);
    integration_tests::postgres::bin_dir();
    let mut demo =
        std::process::Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../gateway/examples/sharded/demo"));
    demo.envs([("MQE_GATEWAY", GATEWAY), ("DEVICE_SIM", crate::DEVICE_SIM), ("DEVICES", "15")]);
    let folder = integration_tests::process::folder();
    let output =
        integration_tests::process::Process::run("demo", demo, folder.path(), 5 * TIMEOUT).assert_success();
    assert!(output.stdout.ends_with("Every message arrived, once and in order.\n"), "{}", output.stdout);
}
