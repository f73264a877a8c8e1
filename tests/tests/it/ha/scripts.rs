//! Takeovers with a startup script, or another part of the node's setup, that fails.

use std::fs;

use integration_tests::ha::Role;
use integration_tests::service::free_address;
use integration_tests::tls::Pki;

use super::*;

/// Starts two nodes, each of which has `file` in its folder.
fn start_with_file(cluster: &Cluster, config: &str, file: &str, text: &str) -> Nodes {
    let nodes = Nodes::start_all(["a", "b"].map(|name| {
        let node = node(cluster, name, config);
        fs::write(node.folder().join(file), text).unwrap();
        fs::set_permissions(node.folder().join(file), std::os::unix::fs::PermissionsExt::from_mode(0o600))
            .unwrap();
        node
    }));
    // A node's start ends with a check of its setup, after its first pass. Wait for a later pass.
    (0..2).for_each(|_| wait_until_caught_up(cluster, &nodes[1]));
    nodes
}

/// Runs `ha switch` as soon as the other node has reported that it is a standby.
pub(super) fn switch(active: &Node) -> ProcessOutput {
    wait::until("a standby", TIMEOUT, || (active.metric("mqe_ha_standbys") == 1.0).then_some(()));
    active.ha(&["switch"])
}

#[suite::postgres]
#[test]
fn failing_script_is_reported_and_node_serves() {
    let cluster = Cluster::start(0);
    let config = "[queue_manager]\nmqsc = ['start.mqsc']\n[ha]\nlease_ms = 6000";
    let nodes = start_with_file(&cluster, config, "start.mqsc", "");
    let script = |node: usize| nodes[node].folder().join("start.mqsc");
    put(&nodes[0], "kept");

    fs::write(script(1), "DELETE QLOCAL(GONE)\nALTER QLOCAL(NO.SUCH) MAXDEPTH(1)\nDEFINE QLOCAL(LATER)")
        .unwrap();
    let output = switch(&nodes[0]).assert_success().stdout;
    assert_eq!(nodes[1].get("/readyz").0, 200);
    nodes[1].mqsc("DISPLAY QLOCAL(LATER)");
    for text in [output, nodes[1].problems(), nodes[0].ha(&["status"]).stdout] {
        assert!(text.contains("start.mqsc:1: AMQ8147") && text.contains("(and 1 more)"), "{text}");
    }
    nodes[1].wait_until_logged("a command of a startup script failed");
    assert_eq!([0, 1].map(|node| nodes[node].metric("mqe_ha_problem")), [0.0, 1.0]);

    fs::remove_file(script(0)).unwrap();
    let output = switch(&nodes[1]).assert_success().stdout;
    assert!(output.contains("PROBLEM: the startup scripts were skipped: cannot read the script"), "{output}");
    assert_eq!(drain(&nodes[0]), ["kept"]);

    [0, 1].into_iter().for_each(|node| fs::write(script(node), "DEFINE QLOCAL(LATER)").unwrap());
    assert_eq!(switch(&nodes[0]).assert_success().stdout, "node b has taken over from a, in epoch 4\n");
    wait::until("no problems", TIMEOUT, || nodes[0].ha(&["status"]).status.success().then_some(()));
}

#[suite::postgres]
#[test]
fn failed_takeovers_are_retried_without_exit() {
    let cluster = Cluster::start(0);
    let mut nodes =
        start_with_file(&cluster, "[devices]\nenrolment_key_file = 'key'", "key", &"k".repeat(32));
    let rename =
        |node: &Node, from, to| fs::rename(node.folder().join(from), node.folder().join(to)).unwrap();
    put(&nodes[0], "kept");
    nodes.0.iter().for_each(|node| rename(node, "key", "moved"));
    let failed = switch(&nodes[0]);
    assert_failed(&failed, "node b could not take over");
    assert_failed(&failed, "enrolment_key_file");
    wait::until("both nodes have tried", TIMEOUT, || {
        let status = nodes[0].ha(&["status"]).stdout;
        ["a", "b"]
            .iter()
            .all(|name| status.contains(&format!("node {name}: gave up the active role")))
            .then_some(())
    });
    assert_eq!([0, 1].map(|node| nodes[node].metric("mqe_ha_problem")), [1.0; 2]);

    rename(&nodes[1], "moved", "key");
    nodes[1].wait_until(Role::Active);
    assert_eq!((drain(&nodes[1]), nodes[1].metric("mqe_ha_problem")), (vec!["kept".to_owned()], 0.0));
    nodes[0].wait_until(Role::Standby);
}

#[suite::postgres]
#[test]
fn role_change_tolerates_broken_certificate_and_busy_port() {
    let cluster = Cluster::start(0);
    let pki = Pki::default();
    let (busy, free) = (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), free_address().to_string());
    let config = format!("{}[devices]\ntls = true\n[ha]\nlease_ms = 6000\n", pki.config_section());
    let monitored = node(&cluster, "b", &format!("{config}[admin]\nmonitoring_listen = '{free}'"));
    let mut nodes = Nodes::start_all([node(&cluster, "a", &config), monitored]);
    wait_until_caught_up(&cluster, &nodes[1]);
    let file = nodes[1].config_file();
    let moved = fs::read_to_string(&file).unwrap().replace(&free, &busy.local_addr().unwrap().to_string());
    fs::write(file, moved).unwrap();
    let output = switch(&nodes[0]).assert_success().stdout;
    assert!(output.contains("PROBLEM: [admin] monitoring_listen: cannot listen"), "{output}");

    fs::write(pki.file("server.pem"), "half a renewal").unwrap();
    let output = switch(&nodes[1]).assert_success().stdout;
    assert!(
        output.contains("PROBLEM: keeping the previous configuration") && output.contains("server.pem"),
        "{output}"
    );
    nodes[1].wait_until(Role::Standby);
    for node in &nodes.0 {
        let handshake = format!("s_client -connect {} -CAfile ca.pem -verify_return_error", node.devices());
        assert!(pki.run("openssl", &handshake).stdout.contains("Verification: OK"));
    }
    assert!(ha_report(&nodes[1])["role_problems"].to_string().contains("monitoring_listen"));
}
