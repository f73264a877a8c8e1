//! Restores of a mirrored gateway's backup, which must not bring revoked credentials back.

use std::fs;

use integration_tests::ha::Role;

use super::scripts::switch;
use super::*;
use crate::backup::{hello, login_error, set_tokens};
use crate::expect_refusal;

const LEASE: &str = "[ha]\nlease_ms = 6000\n";

/// Enrols devices, and returns the path of a backup that has their tokens.
fn enrol_and_back_up(node: &Node, devices: &[&str]) -> String {
    set_tokens(node, &["enrol"], devices, "first");
    run_tool(node, &["store", "backup", "backup"]);
    node.folder().join("backup").display().to_string()
}

/// Restores a backup into the data directory of a new standalone gateway. Returns it and the report.
fn restore(backup: &str, args: &[&str]) -> (Service, String) {
    let restored = Service::prepare(GATEWAY);
    let report = run_tool(&restored, &[&["store", "restore", backup], args].concat());
    (restored, report)
}

/// Starts a restored gateway, and returns the devices that can log in with the tokens in the backup.
fn admitted<'a>(restored: &mut Service, devices: &[&'a str]) -> Vec<&'a str> {
    restored.restart();
    let admitted = devices
        .iter()
        .copied()
        .filter(|name| login_error(restored, hello(name, "first")).is_none())
        .collect();
    restored.stop().assert_success();
    admitted
}

fn wait_until_copied(node: &Node, text: &str) {
    wait::until(&format!("the node's copy of the shared trail has {text}"), TIMEOUT, || {
        fs::read_to_string(node.data().join("audit-shared.jsonl")).ok()?.contains(text).then_some(())
    });
}

#[suite::postgres]
#[test]
fn revocations_survive_loss_of_all_nodes() {
    let cluster = Cluster::start(0);
    let mut nodes = start(&cluster, 2, LEASE);
    let devices = ["AT_A", "AT_B", "ROTATED", "REENABLED", "KEPT"];
    let config_file = nodes[1].config_file();
    let config = ["--config", config_file.to_str().unwrap()];
    let on_b = |args: &[&str]| run_tool(&nodes[1], &[args, &config].concat());
    fs::write(nodes[1].folder().join("password"), "a long password").unwrap();
    on_b(&["users", "add", "ann", "--password-file", "password"]);
    on_b(&["operators", "add", "early", "--role", "admin"]);
    on_b(&["operators", "add", "late", "--role", "admin"]);
    wait::until("the operators on the active node", TIMEOUT, || {
        fs::read_to_string(nodes[0].data().join("operators.toml")).ok()?.contains("late").then_some(())
    });
    on_b(&["operators", "remove", "early"]);
    let backup = enrol_and_back_up(&nodes[0], &devices);
    run_tool(&nodes[0], &["devices", "revoke", "AT_A"]);
    run_tool(&nodes[0], &["devices", "disable", "REENABLED"]);
    set_tokens(&nodes[0], &["rotate", "--at-once"], &["ROTATED"], "second");
    nodes[0].mqsc("SET CHLAUTH('DEV.APP.SVRCONN') TYPE(ADDRESSMAP) ADDRESS('192.0.2.1') USERSRC(NOACCESS)");
    on_b(&["users", "remove", "ann"]);
    on_b(&["operators", "remove", "late"]);
    switch(&nodes[0]).assert_success();
    run_tool(&nodes[1], &["devices", "enable", "REENABLED"]);
    run_tool(&nodes[1], &["devices", "revoke", "AT_B"]);
    nodes.0.iter_mut().for_each(Node::destroy);
    let stored = cluster.sql(0, "SELECT line FROM mqe_gate1.operation");
    assert!(stored.contains(r#""token_sha256":"********""#) && !stored.contains("long password"), "{stored}");

    let (mut restored, report) = restore(&backup, &config);
    assert!(
        report.contains("Run this MQSC command again: SET CHLAUTH") && !report.contains("WARNING"),
        "{report}"
    );
    assert_eq!(admitted(&mut restored, &devices), ["REENABLED", "KEPT"]);
    assert_eq!(
        ["users", "operators"].map(|kind| run_tool(&restored, &[kind, "list", "--json"])),
        ["[]\n"; 2]
    );
    assert!(restore(&backup, &[]).1.contains("WARNING: nothing was replayed"));

    cluster.sql(0, "ALTER SCHEMA mqe_gate1 RENAME TO old");
    let report = restore(&backup, &config).1;
    assert!(
        report.contains("WARNING: nothing was replayed") && report.contains("--replay-schema"),
        "{report}"
    );
    let (mut restored, _) = restore(&backup, &[&config[..], &["--replay-schema", "old"]].concat());
    assert_eq!(admitted(&mut restored, &devices), ["REENABLED", "KEPT"]);

    // The new schema gets the earlier operations, so the same backup can be restored again.
    let mut imported = Node::new(Service::prepare(GATEWAY).with_data(restored.data()), &cluster, "c", LEASE);
    imported.ha(&["import"]).assert_success();
    imported.start();
    imported.wait_until(Role::Active);
    cluster.wait_until_sql(0, "SELECT count(*) FROM (TABLE old.operation) AS o WHERE line NOT IN (SELECT line FROM mqe_gate1.operation)", "0");
}

#[suite::postgres]
#[test]
fn revocations_survive_loss_of_database() {
    let mut cluster = Cluster::start(0);
    let mut nodes = start(&cluster, 2, LEASE);
    let devices = ["EARLY", "LATE", "KEPT"];
    let backup = enrol_and_back_up(&nodes[0], &devices);
    run_tool(&nodes[0], &["devices", "revoke", "EARLY"]);
    wait_until_copied(&nodes[1], "revoke-device");
    nodes[1].kill();
    run_tool(&nodes[0], &["devices", "revoke", "LATE"]);
    nodes[0].kill();
    cluster.kill_server(0);
    let [a, b, config] =
        [nodes[0].data(), nodes[1].data(), nodes[1].config_file()].map(|path| path.display().to_string());

    let (mut restored, report) = restore(&backup, &["--config", &config, "--replay", &b]);
    assert!(
        report.contains("WARNING: cannot read the operations") && report.contains("of all nodes"),
        "{report}"
    );
    assert_eq!(admitted(&mut restored, &devices), ["LATE", "KEPT"]);
    let (mut restored, _) = restore(&backup, &["--replay", &b, "--replay", &a]);
    assert_eq!(admitted(&mut restored, &devices), ["KEPT"]);
}

#[suite::postgres]
#[test]
fn shared_trail_is_required_repaired_and_bounded() {
    let cluster = Cluster::start(0);
    let nodes = start(&cluster, 1, &format!("{LEASE}[admin]\naudit_file_bytes_max = 4096"));
    let backup = enrol_and_back_up(&nodes[0], &["PUMP7"]);
    let refuse_line = |outcome: &str| {
        let check = format!("CHECK (line NOT LIKE '%revoke-device%{outcome}%') NOT VALID");
        cluster.sql(0, &format!("ALTER TABLE mqe_gate1.operation DROP CONSTRAINT IF EXISTS fault, ADD CONSTRAINT fault {check}"));
        expect_refusal(&nodes[0], &["devices", "revoke", "PUMP7"])
    };
    assert!(refuse_line("asked").contains("nothing was done"));
    assert_eq!(login_error(&nodes[0], hello("PUMP7", "first")), None);
    assert!(refuse_line("done").contains("it was done, but"));

    cluster.sql(0, "ALTER TABLE mqe_gate1.operation DROP CONSTRAINT fault");
    let revocations =
        r#"SELECT count(*) FROM mqe_gate1.operation WHERE line LIKE '%revoke-device","outcome":"done"%'"#;
    cluster.wait_until_sql(0, revocations, "1");
    cluster.sql(0, "TRUNCATE mqe_gate1.operation");
    cluster.wait_until_sql(0, revocations, "1");

    for number in 0..60 {
        run_tool(&nodes[0], &["devices", "add", &format!("DEV{number}")]);
    }
    cluster.wait_until_sql(0, revocations, "0");
    cluster.wait_until_sql(0, "SELECT sum(length(line)) <= 4 * 4096 FROM mqe_gate1.operation", "t");
    let report = restore(&backup, &["--config", nodes[0].config_file().to_str().unwrap()]).1;
    assert!(report.contains("WARNING: the nodes' shared audit trail has dropped"), "{report}");
}
