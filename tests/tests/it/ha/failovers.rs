//! Failovers of the database that lose writes, or that leave a former primary running.

use integration_tests::ha::Role;
use integration_tests::tools;

use super::*;
use crate::backup::{hello, login_error, set_tokens};

const LOST: &str = "PROBLEM: the database has lost acknowledged writes";

fn stop_all(nodes: &mut Nodes) {
    for node in nodes.0.iter_mut().rev() {
        if node.is_running() {
            node.kill();
        }
    }
}

/// Starts all nodes, and returns the active one once `ha status` finds no problem.
fn start_again(nodes: &mut Nodes) -> usize {
    nodes.0.iter_mut().for_each(Node::start);
    wait_for_status(&nodes[0], "no problems found");
    nodes.active()
}

/// Stops one replica, runs `work`, and then loses the other servers and promotes that replica.
fn promote_lagging_replica(cluster: &mut Cluster, work: impl FnOnce()) {
    let (primary, lagging, other) =
        (cluster.primary(), (cluster.primary() + 1) % 3, (cluster.primary() + 2) % 3);
    cluster.wait_until_replicas(2);
    cluster.wait_until_replayed(lagging);
    cluster.stop_server(lagging);
    work();
    [primary, other].into_iter().for_each(|server| cluster.kill_server(server));
    cluster.start_server(lagging);
    cluster.promote(lagging);
    [primary, other].into_iter().for_each(|server| cluster.rejoin(server));
}

/// In every second round the other node serves the lagging database, until it has used the lost step numbers
/// again.
#[suite::postgres]
#[test]
fn lagging_promotions_are_reported_and_recovered() {
    let mut cluster = Cluster::start(2);
    let mut nodes = start(&cluster, 2, "");
    for round in 0..tools::count(20, 2) {
        let (first, is_served, device) = (nodes.active(), round % 2 == 1, format!("DEV{round}"));
        let mut expected = Vec::from_iter((0..3 + round).map(|number| format!("{round}.{number}")));
        put(&nodes[first], &expected[0]);
        set_tokens(&nodes[first], &["enrol"], &[&device], "token");
        nodes[1 - first].stop().assert_success();
        promote_lagging_replica(&mut cluster, || {
            expected[1..].iter().for_each(|text| put(&nodes[first], text));
            run_tool(&nodes[first], &["devices", "revoke", &device]);
            nodes[first].kill();
        });
        if is_served {
            let seen = store::mirror::progress_of(&nodes[first].data()).unwrap().unwrap().seen;
            nodes[1 - first].start();
            nodes[1 - first].wait_until(Role::Active);
            expected.insert(1, "newer".to_owned());
            put(&nodes[1 - first], "newer");
            cluster.wait_until_sql(
                cluster.primary(),
                &format!("SELECT seq > {seen} FROM mqe_gate1.head"),
                "t",
            );
        }
        nodes[first].start();
        wait_for_status(&nodes[first], LOST);
        if is_served {
            nodes[1 - first].wait_until_problem("has set its files aside");
            assert_failed(&nodes[first].ha(&["recover"]), "stop all nodes first");
        } else {
            assert_failed(&nodes[first].wait_for_exit(), "ha recover");
            assert_failed(&nodes[1 - first].ha(&["recover"]), "there is nothing to recover here");
        }
        stop_all(&mut nodes);
        let report = nodes[first].ha(&["recover"]).assert_success().stdout;
        let active = start_again(&mut nodes);
        assert_eq!(drain(&nodes[active]), expected, "round {round}: {report}");
        if is_served {
            let [copy] = &store::mirror::set_aside_in(&nodes[first].data()).unwrap()[..] else {
                panic!("{report}")
            };
            nodes[first].ha(&["discard", &copy.name]).assert_success();
            assert!(!copy.path(&nodes[first].data()).exists());
        }
        assert!(login_error(&nodes[active], hello(&device, "token")).is_some(), "round {round}");
    }
}

#[suite::postgres]
#[test]
fn newer_node_adds_to_recovery_from_standby() {
    let mut cluster = Cluster::start(0);
    let mut nodes = start(&cluster, 1, "[ha]\nlease_ms = 6000");
    set_tokens(&nodes[0], &["enrol"], &["DEV1"], "token");
    nodes[0].stop().assert_success();
    cluster.stop_server(0);
    let backup = cluster.backup(0);
    cluster.start_server(0);
    let mut nodes =
        Nodes::start_all(nodes.0.into_iter().chain([node(&cluster, "b", "[ha]\nlease_ms = 6000")]));
    put(&nodes[0], "on both nodes");
    wait_until_caught_up(&cluster, &nodes[1]);
    nodes[1].stop().assert_success();
    put(&nodes[0], "on one node");
    run_tool(&nodes[0], &["devices", "revoke", "DEV1"]);
    nodes[0].stop().assert_success();
    cluster.stop_server(0);
    cluster.restore(0, &backup);
    cluster.start_server(0);
    assert_failed(&nodes[1].ha(&["recover"]), "this node was a standby");
    nodes[1].ha(&["recover", "--outdated"]).assert_success();
    let report = nodes[0].ha(&["recover"]).assert_success().stdout;
    assert!(report.contains("Devices revoked now: DEV1"), "{report}");
    let active = start_again(&mut nodes);
    assert_eq!(drain(&nodes[active]), ["on both nodes", "on one node"]);
}

#[suite::postgres]
#[test]
fn nodes_pass_over_stale_primary() {
    let mut cluster = Cluster::start(2);
    let mut nodes = start(&cluster, 2, "[ha]\nlease_ms = 6000");
    put(&nodes[0], "before");
    cluster.kill_server(0);
    cluster.promote(cluster.best_replica());
    cluster.start_server(0);
    let (current, stale) = (cluster.primary(), format!("127.0.0.1:{} is a stale primary", cluster.port(0)));
    let end_connections =
        "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE usename = 'gate'";
    for round in 0..tools::count(4, 2) {
        cluster.sql(current, end_connections);
        nodes[round % 2].stop();
        nodes[round % 2].start();
        nodes[round % 2].wait_until(Role::Standby);
        let status = nodes[0].ha(&["status"]).stdout;
        assert!(status.starts_with(&format!("server  127.0.0.1:{}\n", cluster.port(current))), "{status}");
        assert!(status.contains(&stale) && !status.contains(LOST), "{status}");
    }
    // While only the stale primary is reachable, a node waits instead of declaring a loss.
    cluster.kill_server(current);
    nodes[0].stop();
    nodes[0].start();
    wait_for_standby_problem(&nodes[0], "it may be a former primary");
    cluster.start_server(current);
    nodes[1].stop();
    nodes[0].wait_until(Role::Active);
    nodes[0].wait_until_problem(&stale);
    assert_eq!(drain(&nodes[0]), ["before"]);
}

#[suite::postgres]
#[test]
fn wildcard_is_reported_and_logical_receiver_is_no_replica() {
    let mut cluster = Cluster::start(1);
    cluster.set(0, "synchronous_standby_names", "ANY 1 (*)");
    cluster.set(0, "wal_level", "logical");
    cluster.stop_server(0);
    cluster.start_server(0);
    let nodes = start(&cluster, 1, "[ha]\nlease_ms = 600000");
    wait_for_status(&nodes[0], "PROBLEM: synchronous_standby_names contains *");
    let args = [
        "-d",
        "postgres",
        "-S",
        "capture",
        "--create-slot",
        "--start",
        "-F",
        "1",
        "-s",
        "1",
        "-f",
        "/dev/null",
    ];
    let _capture = cluster.spawn_client(0, "pg_recvlogical", &args);
    cluster.wait_until_replicas(2);
    cluster.stop_server(1);
    let pending = begin_put(&nodes[0], "on one machine");
    nodes[0].wait_until_problem("no physical replica");
    assert!(!pending.is_finished());
    cluster.start_server(1);
    assert!(pending.join().unwrap());
}
