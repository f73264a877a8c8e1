//! The forms of `[ha] postgres`, compared with what `psql` makes of them.

use std::fs;
use std::process::Command;

use integration_tests::postgres;
use integration_tests::process::{self, Process};
use integration_tests::tls::Pki;

use super::*;

/// The response of `ha status` once it has logged in to a database without a store.
const CONNECTED: &str = "the database has no store";

/// Runs `ha status` and `psql` with the connection string, in a folder with the files of `pki`. Checks that
/// the former reports `expected`, and that the latter connects exactly if the former does.
#[track_caller]
fn check(connection: &str, pki: &Pki, expected: &str) {
    let node = Node::with_database(Service::prepare(GATEWAY), connection, "external", "a", "");
    for file in fs::read_dir(pki.folder()).unwrap().flatten() {
        fs::copy(file.path(), node.folder().join(file.file_name())).unwrap();
    }
    let mut status = node.ha_command(&["status"]);
    // Relative paths must not depend on the working directory.
    let elsewhere = process::folder();
    status.current_dir(elsewhere.path());
    let status = Process::run("ha", status, elsewhere.path(), TIMEOUT);
    assert!(status.stderr.contains(expected), "{connection}: {status:?}");
    let mut psql = Command::new(postgres::bin_dir().join("psql"));
    psql.args(["-Xw", "-c", "SELECT", connection]).current_dir(node.folder());
    psql.env_clear().env("PGPASSWORD", postgres::PASSWORD).env("HOME", node.folder());
    let psql = Process::run("psql", psql, elsewhere.path(), TIMEOUT);
    assert_eq!(psql.status.success(), expected == CONNECTED, "{connection}: {psql:?}");
}

#[suite::postgres]
#[test]
fn libpq_forms_connect_like_psql() {
    let cluster = Cluster::start(0);
    let pki = Pki::default();
    let (port, closed) = (cluster.port(0), integration_tests::service::free_address().port());
    let base = format!("host=127.0.0.1 port={port} user=gate dbname=mqe");
    for connection in [
        format!(
            "host = '127.0.0.1' port='{port}' user=gate dbname='m\\qe' sslmode='disable' target_session_attrs=primary"
        ),
        format!(
            "hostaddr=127.0.0.1 port={port} user=gate dbname=mqe gssencmode=disable client_encoding=UTF8 sslcompression=0"
        ),
        format!(
            "{base} connect_timeout=30 keepalives_idle=5 keepalives_interval=2 keepalives_count=4 tcp_user_timeout=30000"
        ),
        format!("postgresql://gate@127.0.0.1/mqe?port={port}&target_session_attrs=read-write&keepalives=0"),
        format!(
            "postgres:///mqe?host=127.0.0.1,127.0.0.1&port={closed},{port}&user=gate&options=-c%20work_mem%3D8MB"
        ),
    ] {
        check(&connection, &pki, CONNECTED);
    }
    check(&format!("{base} target_session_attrs=standby"), &pki, "target_session_attrs must be primary");
    check(&format!("{base} sslmod=require"), &pki, "the key sslmod is not supported");
    check(&format!("{base} sslmode=verify-ca"), &pki, "needs the database's own CA");

    // The server probes the nodes' connections, but keeps a setting of its administrator.
    cluster.sql(0, "ALTER ROLE gate SET tcp_keepalives_count = 9");
    let node = Node::with_database(
        Service::prepare(GATEWAY),
        &format!("{base} keepalives_idle=7"),
        "external",
        "a",
        "",
    );
    let _nodes = Nodes::start_all([node]);
    let settings = ["idle", "interval", "count"]
        .map(|name| format!("current_setting('tcp_keepalives_{name}')"))
        .join(", ");
    cluster.sql(0, &format!("ALTER TABLE mqe_gate1.node ADD keepalive text; ALTER TABLE mqe_gate1.node ALTER keepalive SET DEFAULT concat_ws(' ', {settings}); DELETE FROM mqe_gate1.node"));
    cluster.wait_until_sql(0, "SELECT keepalive FROM mqe_gate1.node", "7 10 9");
}

#[test]
fn connect_timeout_ends_silent_attempt() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let connection =
        format!("host=127.0.0.1 port={} user=gate connect_timeout=1", silent.local_addr().unwrap().port());
    let node = Node::with_database(Service::prepare(GATEWAY), &connection, "external", "a", LONG_LEASE);
    assert_failed(&node.ha(&["status"]), "no response within connect_timeout");
}

#[suite::postgres]
#[test]
fn verify_ca_checks_chain_but_not_name() {
    let mut cluster = Cluster::start(0);
    let pki = Pki::default();
    let other = Pki::default();
    // Replace the server's certificate with one that has no subject alternative name.
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -config /dev/null";
    pki.run("openssl", &format!("{request} -subj /CN=root -keyout root.key -out root.pem -addext basicConstraints=critical,CA:TRUE")).assert_success();
    pki.run("openssl", &format!("{request} -subj /CN=project:instance -keyout server.key -out server.pem -CA root.pem -CAkey root.key -addext basicConstraints=CA:FALSE")).assert_success();
    pki.ca.client("gate").unwrap();
    fs::copy(other.file("ca.pem"), pki.file("other.pem")).unwrap();
    cluster.use_tls(&pki);
    let base = format!("host=127.0.0.1 port={} user=gate dbname=mqe", cluster.port(0));
    check(&format!("{base} sslmode=verify-ca sslrootcert=root.pem channel_binding=require"), &pki, CONNECTED);
    check(&format!("{base} sslmode=verify-ca sslrootcert=other.pem"), &pki, "not signed by a trusted CA");
    check(&format!("{base} sslmode='verify-full' sslrootcert=root.pem"), &pki, "name");
    check(&format!("{base} sslmode=verify-full sslrootcert=system"), &pki, "trusted CA");

    let (ca, access) = (cluster.directory(0).join("clients.pem"), cluster.directory(0).join("pg_hba.conf"));
    fs::copy(pki.file("ca.pem"), &ca).unwrap();
    fs::write(access, "local all all trust\nhostssl all gate 127.0.0.1/32 cert\n").unwrap();
    cluster.set(0, "ssl_ca_file", ca.to_str().unwrap());
    let url =
        format!("postgresql://gate@127.0.0.1:{}/mqe?sslmode=verify-ca&sslrootcert=root.pem", cluster.port(0));
    check(&url, &pki, "requires a valid client certificate");
    check(&format!("{url}&sslcert=gate.pem&sslkey=gate.key"), &pki, CONNECTED);
}
