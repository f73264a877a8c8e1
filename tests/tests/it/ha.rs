//! Active and standby nodes on a real PostgreSQL cluster: operator commands, node failures and database
//! failures.

mod commands;
mod connection_strings;
mod credentials;
mod database;
mod failovers;
mod limits;
mod migration;
mod nodes;
mod padding;
mod scripts;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use integration_tests::ha::{Node, Nodes};
use integration_tests::linked::app;
use integration_tests::postgres::{self, Cluster};
use integration_tests::process::ProcessOutput;
use integration_tests::service::Service;
use integration_tests::wait;
use serde_json::Value;

use crate::{GATEWAY, run_tool};

const QUEUE: &str = "DEV.QUEUE.1";
const TIMEOUT: Duration = Duration::from_secs(60);
/// The configuration for tests in which the active node must not step down.
const LONG_LEASE: &str = "[ha]\nlease_ms = 40000\n";
const SMALL_SEGMENTS: &str = "[store]\nsegment_bytes = 1048576\n";

fn node(cluster: &Cluster, name: &str, config: &str) -> Node {
    Node::new(Service::prepare(GATEWAY), cluster, name, config)
}

fn start(cluster: &Cluster, count: usize, config: &str) -> Nodes {
    Nodes::start(GATEWAY, cluster, count, config)
}

/// Returns a direct connection to a schema of a cluster without replicas.
fn database(cluster: &Cluster, schema: &str) -> pg_mirror::Database {
    let options = pg_mirror::Options {
        servers: cluster.connection().parse().unwrap(),
        password: Some(Arc::new(|| postgres::PASSWORD.into())),
        certificates: mqe_tls::Files::default(),
        schema: schema.to_owned(),
        gateway: "GATE1".to_owned(),
        node: "test".to_owned(),
        is_replicated_externally: true,
        timeout: TIMEOUT,
    };
    pg_mirror::Database::new(options).unwrap()
}

#[track_caller]
fn put(node: &Service, text: &str) {
    app(node).put_one(QUEUE, "", text.to_owned()).unwrap();
}

/// Puts a message from a background thread, which returns whether the put was acknowledged.
fn begin_put(node: &Service, text: &str) -> JoinHandle<bool> {
    let (mut app, text) = (app(node), text.to_owned());
    std::thread::spawn(move || app.put_one(QUEUE, "", text).is_ok())
}

/// Gets all messages, and returns their texts without the padding.
fn drain(node: &Service) -> Vec<String> {
    app(node).drain(QUEUE).iter().map(|got| String::from_utf8_lossy(&got.data).trim().to_owned()).collect()
}

fn padded(text: &str, bytes: usize) -> String {
    text.to_owned() + &" ".repeat(bytes)
}

fn ha_report(node: &Service) -> Value {
    serde_json::from_str(&node.get("/ha").1).unwrap()
}

/// Waits until the node is a standby that reports `problem`.
#[track_caller]
fn wait_for_standby_problem(node: &Service, problem: &str) {
    wait::until(&format!("a standby that reports {problem:?}"), TIMEOUT, || {
        let report: Value = serde_json::from_str(&node.try_get("/ha").ok()?.1).ok()?;
        (report["role"] == "standby" && report["problem"].as_str()?.contains(problem)).then_some(())
    });
    assert_eq!(node.get("/readyz").0, 503);
}

/// Waits until a standby has applied every mirrored write that is in the database now, and one more.
fn wait_until_caught_up(cluster: &Cluster, standby: &Service) {
    let seq: u64 = cluster.sql(cluster.primary(), "SELECT seq FROM mqe_gate1.head").parse().unwrap();
    wait::until("the standby has caught up", TIMEOUT, || {
        (ha_report(standby)["seq"].as_u64()? > seq).then_some(())
    });
}

#[track_caller]
fn assert_failed(finished: &ProcessOutput, expected: &str) {
    assert!(!finished.status.success() && finished.stderr.contains(expected), "{expected:?} in {finished:?}");
}

/// Waits until `ha status` prints `text`, and returns its output.
#[track_caller]
fn wait_for_status(node: &Node, text: &str) -> String {
    wait::until(&format!("`ha status` prints {text:?}"), TIMEOUT, || {
        Some(node.ha(&["status"]).stdout).filter(|status| status.contains(text))
    })
}

/// Runs a command with the node's configuration.
fn run_with_config(node: &Node, args: &[&str]) -> String {
    run_tool(node, &[args, &["--config", node.config_file().to_str().unwrap()]].concat())
}

/// Stops the node and checks its store.
#[track_caller]
fn assert_clean(node: &mut Node) {
    node.stop().assert_success();
    let report: Value = serde_json::from_str(&run_tool(node, &["store", "check", "--json"])).unwrap();
    assert_eq!(report["damaged"], false, "{report:#}");
}

/// A database trigger that blocks a statement inside its transaction until the test commits or aborts it.
struct Breakpoint<'a>(&'a Cluster);

impl<'a> Breakpoint<'a> {
    /// Installs a trigger that blocks the first statement to cause `event` on a row for which `condition` is
    /// true.
    fn install(cluster: &'a Cluster, event: &str, condition: &str) -> Self {
        cluster.sql(
            0,
            &format!(
                "SET ROLE gate; SET search_path = mqe_gate1;
                 CREATE TABLE held (is_released boolean); CREATE SEQUENCE hits; CREATE SEQUENCE counter;
                 CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                     IF nextval('hits') = 1 THEN
                         WHILE NOT EXISTS (SELECT FROM held) LOOP PERFORM pg_sleep(0.02); END LOOP;
                     END IF;
                     RETURN NULL;
                 END $$;
                 CREATE TRIGGER hold AFTER {event} FOR EACH ROW WHEN ({condition}) EXECUTE FUNCTION hold();"
            ),
        );
        Self(cluster)
    }

    fn is_reached(&self) -> bool {
        self.0.sql(0, "SELECT is_called FROM mqe_gate1.hits") == "t"
    }

    /// Unblocks the statement and lets it commit if `commits` is true. Otherwise rolls it back.
    fn finish(self, commits: bool) {
        let terminate = "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND usename = 'gate'";
        if !commits {
            self.0.wait_until_sql(0, terminate, "t");
        }
        self.0.sql(0, "INSERT INTO mqe_gate1.held VALUES (true)");
    }
}

/// Removes the trigger of a finished [`Breakpoint`].
fn remove_breakpoint(cluster: &Cluster) {
    let drop = "SET search_path = mqe_gate1; DROP FUNCTION hold CASCADE; DROP TABLE held; DROP SEQUENCE hits, counter";
    // Retry, because dropping the trigger can deadlock with a node's statement.
    wait::until("the trigger is removed", TIMEOUT, || {
        cluster.try_sql(0, &format!("BEGIN; {drop}; COMMIT")).ok()
    });
}
