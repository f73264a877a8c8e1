//! Runs the `sh` examples of the README and the manual as written, with free ports and longer waits.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use integration_tests::process::{self, Process};
use integration_tests::service::free_address;
use integration_tests::tools;

use crate::{DEVICE_SIM, GATEWAY};

/// Returns the lines of a page's blocks in one language, without those that call cargo.
fn blocks(page: &str, language: &str) -> String {
    let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page)).unwrap();
    let fence = format!(
        "```{language}
"
    );
    let lines = text.split(&fence).skip(1).flat_map(|rest| rest.split("```").next().unwrap().lines());
    lines
        .filter(|line| !line.starts_with("cargo "))
        .map(|line| {
            format!(
                "{line}
"
            )
        })
        .collect()
}

fn examples(page: &str) -> String {
    blocks(page, "sh")
}

fn install(path: &Path, script: &str) {
    std::fs::write(path, format!("#!/bin/sh\n{script}\n")).unwrap();
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
}

/// Runs a script that must succeed, and returns its output.
fn run(script: &str) -> String {
    let folder = process::folder();
    let [mq, second_mq, devices, protocol] = [(); 4].map(|()| free_address());
    let server = format!("DEV.APP.SVRCONN/TCP/127.0.0.1({})", mq.port());
    let listen = format!("--listen-mq {mq} --listen-devices {devices} --listen-admin 127.0.0.1:0");
    install(
        &folder.path().join("mqe-gateway"),
        &format!(
            "case \"$*\" in run | 'run --listen-mqtt '* | 'run --listen-http '*) set -- \"$@\" {listen}; esac\nexec '{GATEWAY}' \"$@\""
        ),
    );
    install(
        &folder.path().join("device-sim"),
        &format!(
            "[ $1 = fleet ] && set -- \"$@\" --mq '{server}'\nexec '{DEVICE_SIM}' \"$@\" --gateway {devices}"
        ),
    );
    let script = script
        .replace("status --wait 10 ", "status --wait 100 ")
        .replace("127.0.0.1:8080", &protocol.to_string())
        .replace("127.0.0.1:1883", &protocol.to_string())
        .replace("-p 1883", &format!("-p {}", protocol.port()))
        .replace("(1414)", &format!("({})", mq.port()))
        .replace("(1424)", &format!("({})", second_mq.port()))
        .replace(":1424", &format!(":{}", second_mq.port()));
    let setup = format!(
        "export PATH=\"$PWD:$PATH\" MQSERVER='{server}' no_proxy=127.0.0.1; trap 'kill $(jobs -p) || true' EXIT"
    );
    // `timeout` stops the whole process group, background services included.
    let mut command = Command::new("timeout");
    command.args(["120", "bash", "-euc", &format!("{setup}\n{script}")]).current_dir(folder.path());
    Process::run("example", command, folder.path(), Duration::from_secs(150)).assert_success().stdout
}

#[track_caller]
fn assert_in_order(output: &str, parts: &[&str]) {
    parts.iter().fold(output, |rest, part| match rest.split_once(part) {
        Some((_, after)) => after,
        None => panic!("{part:?} is missing or out of order in:\n{output}"),
    });
}

#[test]
fn each_alert_names_its_troubleshooting_entry() {
    let rules = include_str!("../../../gateway/monitoring/alerts.yml");
    let page = include_str!("../../../gateway/docs/guide/troubleshooting.md");
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert_eq!(alerts.len(), page.matches("\n### Mqe").count());
    for alert in alerts {
        let name = alert.lines().next().unwrap();
        let runbook = format!("runbook: guide/troubleshooting.md#{}\n", name.to_lowercase());
        assert!(alert.contains(&runbook), "{name} has no runbook");
        assert!(page.contains(&format!("\n### {name}\n")), "{name} has no entry");
    }
}

#[suite::tools]
#[test]
fn readme_example_delivers_message() {
    tools::require_programs(&["mosquitto_sub"]);
    assert_in_order(&run(&examples("README.md")), &["devices/DEV00042/in/ORDERS first order"]);
}

#[suite::tools]
#[test]
fn mqtt_and_http_examples_run() {
    for (page, client) in [("mqtt", "mosquitto_sub"), ("http", "curl")] {
        tools::require_programs(&[client]);
        assert_in_order(
            &run(&examples(&format!("gateway/docs/guide/{page}.md"))),
            &["first order", "a sale"],
        );
    }
}

#[test]
fn fleet_messaging_examples_run() {
    let outcomes = ["SHOP3   replaced", "3 of the 3 copies", "tuesday", "finished"];
    assert_in_order(&run(&examples("gateway/docs/guide/delivery.md")), &outcomes);
    assert_in_order(&run(&examples("gateway/docs/guide/groups.md")), &["list prices", "northern prices"]);
    let events = ["\"enrolled", "\"connected", "\"disconnected"];
    assert_in_order(&run(&examples("gateway/docs/guide/presence.md")), &events);
}

#[suite::tools]
#[test]
fn large_message_example_runs() {
    tools::require_programs(&["curl"]);
    assert_in_order(&run(&examples("gateway/docs/guide/large-messages.md")), &["download", "download: OK"]);
}

#[suite::tools]
#[test]
fn rollout_example_runs() {
    tools::require_programs(&["curl"]);
    let outcomes =
        ["1 of the 1 devices in wave 1 failed", "not released", "finished, current", "SHOP5   applied"];
    assert_in_order(&run(&examples("gateway/docs/guide/rollouts.md")), &outcomes);
}

#[test]
fn quick_start_runs() {
    let output = run(&examples("gateway/docs/guide/quick-start.md"));
    assert_in_order(&output, &["first order", "second order", "\ndone\n", "third order"]);
}

#[test]
fn channel_example_carries_messages_both_ways() {
    let output = run(&examples("gateway/docs/guide/channels.md"));
    assert_in_order(&output, &["an order from HQ", "\ndone\n", "STATUS(RUNNING)"]);
}

#[test]
fn trigger_example_starts_program() {
    // The trigger monitor needs the admin channel, which is its default.
    let start = "MQSERVER=${MQSERVER/APP/ADMIN}\nmqe-gateway run > /dev/null &\nmqe-gateway status --wait 10 > /dev/null\n";
    let output = run(&format!("{start}{}", examples("gateway/docs/guide/triggering.md")));
    assert!(output.ends_with("printing: first order\nprinting: second order\n"), "{output}");
}

#[test]
fn security_example_delivers_over_mutual_tls() {
    assert_in_order(&run(&examples("gateway/docs/guide/security.md")), &["DEV00042", "\"a sealed order"]);
}

#[suite::tools]
#[test]
fn applications_without_java_send_and_receive() {
    tools::require_programs(&["python3", "curl"]);
    let page = "gateway/docs/guide/other-languages.md";
    let library = concat!(env!("CARGO_MANIFEST_DIR"), "/../gateway/clients/python/src");
    let program = blocks(page, "python");
    let setup = format!(
        "export PYTHONPATH='{library}' PYTHONDONTWRITEBYTECODE=1\ncat > orders.py << 'END'\n{program}END\n"
    );
    let parts = ["\"payload\":\"20 boxes\"", "DEV00042 says: accepted", "\"stored\":[", "10 boxes"];
    assert_in_order(&run(&format!("{setup}{}", examples(page))), &parts);
}
