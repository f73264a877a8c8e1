//! Operator commands and status output for highly available nodes.

use std::io::{Read, Write};

use integration_tests::ha::Role;
use integration_tests::process::{self, Process};
use integration_tests::tls::Pki;
use mq_wire::Reason;

use super::*;
use crate::{command, expect_refusal};

/// Sends an HTTP GET with a bearer token to the admin API, and returns the raw response.
fn fetch(node: &Service, path: &str, token: &str) -> String {
    let (mut socket, mut response) = (std::net::TcpStream::connect(node.admin()).unwrap(), String::new());
    write!(socket, "GET {path} HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n").unwrap();
    socket.read_to_string(&mut response).unwrap();
    response
}

#[suite::postgres]
#[test]
fn roles_are_reported_and_switch_swaps_them() {
    let cluster = Cluster::start(0);
    let mut nodes = start(&cluster, 2, "[ha]\nlease_ms = 6000");
    put(&nodes[0], "kept");
    run_tool(&nodes[0], &["store", "backup", "backup"]);
    for (active, standby, epoch) in [(0, 1, 1), (1, 0, 2)] {
        let [first, second] = [active, standby].map(|node| nodes[node].name().to_owned());
        let (is_active, is_standby) = (
            format!("node {first} is active in epoch {epoch}"),
            format!("node {second} is a standby, 0 B behind"),
        );
        let wait_for_readyz = |node: usize, status, text: String| {
            wait::until(&text, TIMEOUT, || {
                Some(nodes[node].get("/readyz")).filter(|it| it.0 == status && it.1.contains(&text))
            });
        };
        wait_for_readyz(active, 200, format!("ready: {is_active}; {is_standby}"));
        wait_for_readyz(standby, 503, format!("not ready: {is_standby}; {is_active}"));
        for node in [active, standby] {
            wait::until("the node's probe", TIMEOUT, || {
                (nodes[node].get("/readyz/node").0 == 200).then_some(())
            });
        }
        assert!(run_tool(&nodes[active], &["status"]).contains(&is_active));
        wait::until("the backup on every node", TIMEOUT, || {
            (nodes[active].status()["last_backup"]["node"] == "a").then_some(())
        });
        assert!(std::os::unix::net::UnixStream::connect(nodes[standby].data().join("admin.sock")).is_ok());
        assert!(
            expect_refusal(&nodes[standby], &["status"]).contains(&format!("node {second} is a standby"))
        );
        assert_eq!(nodes[active].status()["ha"]["others"][0]["role"], "standby");
        assert_eq!([active, standby].map(|node| nodes[node].metric("mqe_ha_active")), [1.0, 0.0]);
        assert_eq!(
            [nodes[active].metric("mqe_ha_standbys"), nodes[standby].metric("mqe_ha_epoch")],
            [1.0, epoch.into()]
        );
        assert_eq!((nodes[standby].metric("mqe_ha_problem"), nodes[standby].get("/healthz").0), (0.0, 200));
        assert!(fetch(&nodes[standby], "/console/", "").contains(&format!("<td>{second} (this node)</td>")));
        assert!(fetch(&nodes[standby], "/v1/ha", "wrong").contains(" 401 "));
        let refusal = integration_tests::mq::Mq::connect(&nodes[standby].connect_options("DEV.APP.SVRCONN"));
        assert_eq!(integration_tests::mq::reason(refusal), Reason(2543));

        let status: Value =
            serde_json::from_str(&nodes[0].ha(&["status", "--json"]).assert_success().stdout).unwrap();
        assert_eq!(status["active"], first);
        assert_eq!(status["notes"], serde_json::json!(["nodes a and b differ in their admin token"]));
        assert_failed(&nodes[0].ha(&["switch", "--to", "nobody"]), "no standby named \"nobody\"");
        assert!(
            nodes[0]
                .ha(&["switch"])
                .assert_success()
                .stdout
                .starts_with(&format!("node {second} has taken over"))
        );
        nodes[0].ha(&["status"]).assert_success();
        nodes[standby].wait_until(Role::Active);
        nodes[active].wait_until(Role::Standby);
    }
    assert_eq!(drain(&nodes[0]), ["kept"]);
    let mut duplicate = node(&cluster, "a", "[ha]\nlease_ms = 6000");
    duplicate.start();
    nodes[0].wait_until_problem("two nodes are named a");
    duplicate.stop().assert_success();
    nodes[1].stop().assert_success();
    assert!(run_tool(&nodes[1], &["dspmq"]).contains("Ended normally"));
    nodes[0].wait_until_problem("no standby is running");
    let alone = nodes[0].ha(&["status"]);
    assert!(!alone.status.success() && alone.stdout.contains("PROBLEM: no standby is running"), "{alone:?}");
}

#[suite::postgres]
#[test]
fn account_changes_survive_takeover() {
    let cluster = Cluster::start(0);
    let first = node(&cluster, "a", "");
    let early = run_with_config(&first, &["operators", "add", "early", "--role", "admin"]);
    let mut nodes = Nodes::start_all([first, node(&cluster, "b", "")]);
    wait_until_caught_up(&cluster, &nodes[1]);
    let password = nodes[1].folder().join("password");
    std::fs::write(&password, "a long password").unwrap();
    run_with_config(&nodes[1], &["users", "add", "ann", "--password-file", password.to_str().unwrap()]);
    let late = run_with_config(&nodes[1], &["operators", "add", "late", "--role", "admin"]);
    let is_authorized = |node: &Node, token: &str| fetch(node, "/v1/ha", token.trim()).contains(" 200 ");
    wait::until("the active node admits the operator", TIMEOUT, || {
        is_authorized(&nodes[0], &late).then_some(())
    });
    let without_database = command(&nodes[1], &["operators", "remove", "late", "--config", "/dev/null"]);
    assert!(
        String::from_utf8_lossy(&without_database.stderr).contains("is mirrored"),
        "{without_database:?}"
    );
    run_with_config(&nodes[0], &["operators", "remove", "late"]);
    assert!(!is_authorized(&nodes[0], &late));
    nodes.0.iter_mut().for_each(Node::destroy);

    let mut empty = node(&cluster, "c", "");
    empty.start();
    empty.wait_until(Role::Active);
    assert!(is_authorized(&empty, &early) && !is_authorized(&empty, &late));
    let mut options = empty.connect_options("DEV.APP.SVRCONN");
    for (password, is_admitted) in [("a long password", true), ("another", false)] {
        (options.user, options.password) =
            ("ann".parse().unwrap(), Some(mq_channel::Password::new(password)));
        assert_eq!(integration_tests::mq::Mq::connect(&options).is_ok(), is_admitted);
    }
}

#[suite::postgres]
#[test]
fn database_connection_verifies_tls_and_rereads_password() {
    let mut cluster = Cluster::start(0);
    let pki = Pki::default();
    let other = Pki::default();
    let trusting = |pki: &Pki| format!("[ha]\nca_file = {:?}", pki.file("ca.pem"));
    assert_failed(&node(&cluster, "a", &trusting(&pki)).ha(&["status"]), "sslmode=disable");
    let without_mode = cluster.connection().replace("sslmode=disable", "");
    let requires_tls =
        Node::with_database(Service::prepare(GATEWAY), &without_mode, "external", "a", &trusting(&pki));
    assert_failed(&requires_tls.ha(&["status"]), "server does not support TLS");
    cluster.use_tls(&pki);
    assert_failed(&node(&cluster, "a", &trusting(&other)).ha(&["status"]), "not signed by a trusted CA");

    let mut node = node(&cluster, "a", &trusting(&pki));
    let file = node.folder().join("db.password");
    std::fs::write(&file, "hush").unwrap();
    node.start();
    node.wait_until(Role::Standby);
    wait_for_standby_problem(&node, "password authentication failed");
    std::fs::write(&file, postgres::PASSWORD).unwrap();
    node.wait_until(Role::Active);
    let encrypted =
        "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE usename = 'gate'";
    assert_eq!(cluster.sql(0, encrypted), "t");
    // An invalid CA file is reported, and the next connection uses the previous certificates.
    std::fs::write(pki.file("ca.pem"), "half a renewal").unwrap();
    assert!(expect_refusal(&node, &["reload"]).contains("[ha] keeps its previous certificates"));
    cluster.sql(0, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'gate'");
    cluster.wait_until_sql(0, encrypted, "t");
    assert!(!node.log().contains("hush") && !node.log().contains(postgres::PASSWORD));
}

#[suite::postgres]
#[test]
fn refuses_unreplicated_database_and_foreign_schema() {
    let cluster = Cluster::start(0);
    let mut strict = node(&cluster, "a", "[ha]\nreplication = 'synchronous'");
    strict.start();
    strict.wait_until(Role::Standby);
    wait_for_standby_problem(&strict, "synchronous_standby_names is empty");
    strict.stop().assert_success();
    let _first = start(&cluster, 1, "");
    cluster.sql(0, "CREATE SCHEMA closed");
    assert_failed(
        &node(&cluster, "c", "[ha]\nschema = 'closed'").ha(&["status"]),
        "the role must own the schema",
    );
    let config = "[gateway]\nname = 'GATE2'\n[ha]\nschema = 'mqe_gate1'";
    let mut other = Node::new(Service::prepare(GATEWAY).with_names("QM1", "GATE2"), &cluster, "b", config);
    other.start();
    assert_failed(&other.wait_for_exit(), "belongs to gateway GATE1");
}

/// Runs a command and kills it at its `step`th update of the lease or the history. That update commits if `step` is
/// even, and is rolled back otherwise. Returns `false` if the command finished before that update.
fn kill_at_step(cluster: &Cluster, node: &Node, args: &[&str], step: usize) -> bool {
    let condition = format!("nextval('counter') = {step}");
    let breakpoint = Breakpoint::install(cluster, "UPDATE ON lease", &condition);
    let on_steps =
        format!("AFTER INSERT OR UPDATE ON history FOR EACH ROW WHEN ({condition}) EXECUTE FUNCTION hold()");
    cluster.sql(0, &format!("SET search_path = mqe_gate1; CREATE TRIGGER hold {on_steps}"));
    let folder = process::folder();
    let mut running = Process::start("ha", node.ha_command(args), folder.path());
    let is_blocked = wait::until("the command is blocked or has finished", TIMEOUT, || {
        breakpoint.is_reached().then_some(true).or((!running.is_running()).then_some(false))
    });
    if is_blocked {
        running.kill();
        breakpoint.finish(step.is_multiple_of(2));
    }
    remove_breakpoint(cluster);
    is_blocked
}

#[suite::postgres]
#[test]
fn import_and_export_are_crash_safe() {
    let cluster = Cluster::start(0);
    let mut alone = Service::start(GATEWAY);
    put(&alone, "imported");
    let token = run_tool(&alone, &["operators", "add", "ann", "--role", "admin"]);
    let mut first = Node::new(Service::prepare(GATEWAY).with_data(alone.data()), &cluster, "a", LONG_LEASE);
    assert_failed(&first.ha(&["import"]), "in use");
    assert_failed(&first.ha(&["import", "--dry-run"]), "in use");
    alone.stop().assert_success();
    let predicted = first.ha(&["import", "--dry-run"]).assert_success().stdout;
    assert!(
        predicted.contains("would be imported") && !store::mirror::is_replica(&alone.data()),
        "{predicted}"
    );
    first.start();
    assert_failed(&first.wait_for_exit(), "ha import");

    // The test's triggers need an existing schema, so first fill it with the leftovers of another import.
    let mut scratch = Service::start(GATEWAY);
    scratch.stop().assert_success();
    Node::new(Service::prepare(GATEWAY).with_data(scratch.data()), &cluster, "x", "")
        .ha(&["import"])
        .assert_success();
    cluster.sql(0, "UPDATE mqe_gate1.head SET state = 'importing'");
    let is_live = || cluster.sql(0, "SELECT state FROM mqe_gate1.head") == "live";
    let can_start = |directory: &std::path::Path| {
        directory.join("format").exists() && !store::mirror::is_replica(directory)
    };
    let kills = (1..).take_while(|step| {
        let is_killed = kill_at_step(&cluster, &first, &["import"], *step);
        assert!(!(is_live() && can_start(&alone.data())), "step {step}");
        is_killed
    });
    assert!(kills.count() > 4 && is_live());
    alone.launch();
    assert_failed(&alone.wait_for_exit(), "is a copy of a store in PostgreSQL");

    let mut second = node(&cluster, "b", "");
    second.start();
    second.wait_until(Role::Active);
    put(&second, "mirrored");
    let out = second.folder().join("exported");
    let export = ["export", out.to_str().unwrap()];
    assert_failed(&second.ha(&export), "stop all nodes first");
    second.stop().assert_success();
    assert!(
        second.ha(&["export", "--dry-run", export[1]]).assert_success().stdout.contains("would be retired")
    );
    assert_failed(&second.ha(&["export", "--dry-run", second.folder().to_str().unwrap()]), "is not empty");
    assert!(is_live() && !out.exists());
    let short_lease = node(&cluster, "c", "[ha]\nlease_ms = 3000");
    let kills = (1..).take_while(|step| {
        let is_killed = kill_at_step(&cluster, &short_lease, &export, *step);
        assert!(!(is_live() && can_start(&out)), "step {step}");
        is_killed
    });
    assert!(kills.count() > 1 && can_start(&out));
    second.start();
    assert_failed(&second.wait_for_exit(), "ha export");
    let mut exported = Service::prepare(GATEWAY).with_data(out);
    exported.restart();
    assert_eq!(drain(&exported), ["imported", "mirrored"]);
    assert!(!(second.log() + &exported.log()).contains("has a new identity"));
    assert!(fetch(&exported, "/v1/status", token.trim()).contains(" 200 "));
}
