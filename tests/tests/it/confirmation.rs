//! With `[admin] require_confirmation`, destructive bulk commands need `--yes` or an answer on the terminal.

use std::fs;

use integration_tests::linked::app;
use integration_tests::service::Service;
use integration_tests::tools;

use crate::groups::wait_for_copies;
use crate::sending::{fails, get, start, succeeds};

const CONFIG: &str = "[admin]\nrequire_confirmation = true\n[devices]\nonboarding = 'listed'\n";
/// Runs the program without a controlling terminal, even if the tests have one.
const DETACHED: &str = "setsid --wait \"$GATEWAY\"";
const REFUSAL: &str = "there is no terminal to ask on; add --yes";

fn device_count(service: &Service) -> usize {
    get(service, "/devices")["items"].as_array().unwrap().len()
}

#[test]
fn script_needs_yes_for_destructive_bulk_commands() {
    let service = start(CONFIG);
    let harmless = [
        "devices add A B C",
        "devices enrol --file list",
        "groups add north '*'",
        "devices pause A",
        "devices resume '*'",
        "devices remove '*' --dry-run",
    ];
    fs::write(service.folder().join("list"), "A\n").unwrap();
    for command in harmless {
        succeeds(&service, &format!("{DETACHED} {command}"), "");
    }
    let mut application = app(&service);
    for queue in ["ORDERS%UNKNOWN", "NO.DEVICE", "NO.DEVICE"] {
        application.put_one(queue, "GATE1", "order").unwrap();
    }
    let id = application.put_one("PRICES%/all", "GATE1", "list").unwrap().msg_id;
    service.wait_until_transferred();
    wait_for_copies(&service, 3);
    for command in [
        "devices remove '*' --mode purge",
        "devices remove --file - --mode purge < list",
        "devices purge A B",
        "devices revoke --group north",
        "devices rotate --at-once --state offline",
        "devices disable '*'",
        "devices pause '*'",
        "devices reset '*'",
        "devices move '*' --to GATE2",
        "groups remove north '*'",
        "dead-letters discard --all",
        "dead-letters retry --all",
        "dead-letters redirect --all --to-queue DEV.QUEUE.1",
        "re-drive --data \"$MQE_DATA\"",
        "park purge",
        "park release --all",
        "sources stop",
        &format!("deliveries cancel {id}"),
    ] {
        fails(&service, &format!("{DETACHED} {command}"), REFUSAL);
    }
    // This command has neither the configuration nor the data directory.
    let remote = format!(
        "export MQE_ADMIN_TOKEN=$(cat data/admin.token); unset MQE_DATA; {DETACHED} devices remove '*' --mode purge --admin {}",
        service.admin()
    );
    fails(&service, &remote, REFUSAL);
    wait_for_copies(&service, 3);
    assert_eq!((device_count(&service), service.depth("DEV.DEAD.LETTER.QUEUE")), (3, 2));
    succeeds(&service, &format!("{remote} --yes"), "3 devices removed");
}

#[suite::tools]
#[test]
fn pipeline_asks_on_the_controlling_terminal() {
    tools::require_programs(&["script"]);
    let service = start(CONFIG);
    succeeds(&service, "gw devices add A B", "");
    let pipeline = |answer: &str| {
        format!(
            "echo {answer} | script --quiet --return --command '$GATEWAY devices list --json | $GATEWAY devices remove --file -' /dev/null"
        )
    };
    fails(&service, &pipeline("n"), "cancelled; nothing was changed");
    assert_eq!(device_count(&service), 2);
    succeeds(&service, &pipeline("y"), "2 devices will be removed: A, B");
    assert_eq!(device_count(&service), 0);
}

#[test]
fn only_production_configuration_requires_confirmation() {
    let service = start("");
    succeeds(&service, &format!("gw devices add A B && {DETACHED} devices remove '*'"), "2 devices removed");
    succeeds(
        &service,
        "gw init --production etc --data other && cat etc/mqe-gateway.toml",
        "\nrequire_confirmation = true",
    );
}
