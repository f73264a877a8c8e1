//! Runs the examples in `gateway/examples/ha`.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use integration_tests::ha::{self, Node, Nodes};
use integration_tests::linked::app;
use integration_tests::postgres::{self, Cluster};
use integration_tests::process::{self, Process};
use integration_tests::service::{Service, free_address};
use integration_tests::{tools, wait};

use super::TIMEOUT;
use crate::{DEVICE_SIM, GATEWAY};

#[suite::postgres]
#[test]
fn demo_fails_over_and_cleans_up() {
    let programs = postgres::bin_dir();
    let (logs, temporary) = (process::folder(), postgres::private_folder());
    let mut command = Command::new(ha::example("demo"));
    command.env("MQE_GATEWAY", GATEWAY).env("DEVICE_SIM", DEVICE_SIM).env("PG_BIN", programs);
    command.env("TMPDIR", temporary.path());
    let output = Process::run("demo", command, logs.path(), TIMEOUT).assert_success().stdout;
    assert!(
        output.contains("Node b took over") && output.ends_with("arrived, once and in order.\n"),
        "{output}"
    );
    assert_eq!(std::fs::read_dir(temporary.path()).unwrap().count(), 0);
}

/// The devices have a single address and no timeouts, so only HAProxy can move them off the frozen node.
#[suite::tools]
#[test]
fn haproxy_moves_devices_off_frozen_node() {
    let haproxy = tools::program("haproxy");
    tools::require_programs(&["mosquitto_sub"]);
    let cluster = Cluster::start(0);
    let [mqtt, http, monitoring @ ..] = [(); 4].map(|()| free_address());
    let mut nodes = Nodes::start_all(["a", "b"].into_iter().zip(monitoring).map(|(name, address)| {
        let config = format!("[admin]\nmonitoring_listen = '{address}'\n");
        Node::new(Service::prepare(GATEWAY).with_protocols(), &cluster, name, &config)
    }));
    let mut config = std::fs::read_to_string(ha::example("haproxy.cfg")).unwrap();
    let mut replace = |example: &str, own: String| {
        assert!(config.contains(example), "{example}");
        config = config.replace(example, &own);
    };
    replace("0.0.0.0:1883", mqtt.to_string());
    replace("0.0.0.0:8080", http.to_string());
    for (index, host) in ["192.0.2.1", "192.0.2.2"].into_iter().enumerate() {
        let checked = format!("{} check port {}", nodes[index].mqtt(), monitoring[index].port());
        replace(&format!("{host}:1883 check port 9415"), checked);
        replace(&format!("{host}:8080"), nodes[index].http().to_string());
    }
    assert!(!config.contains("192.0.2.") && !config.contains("0.0.0.0"), "{config}");
    let folder = process::folder();
    std::fs::write(folder.path().join("haproxy.cfg"), config).unwrap();
    let mut command = Command::new(haproxy);
    command.args(["-db", "-n", "100", "-f", "haproxy.cfg"]).current_dir(folder.path());
    let balancer = Process::start("haproxy", command, folder.path());
    wait::until("the standby is marked down", TIMEOUT, || {
        balancer.log().contains("mqtt/b is DOWN").then_some(())
    });

    let mut command = Command::new("mosquitto_sub");
    command.args(["-h", "127.0.0.1", "-p", &mqtt.port().to_string()]);
    command.args("-i DEV1 -c -q 2 -k 3600 -t devices/DEV1/in/#".split(' '));
    let mut subscriber = Process::start("mosquitto_sub", command, folder.path());
    app(&nodes[0]).put_one("Q%DEV1", "GATE1", "before").unwrap();
    assert_eq!(subscriber.line(TIMEOUT).as_deref(), Some("before"));
    assert!(poll(http).is_some_and(|response| response.starts_with("HTTP/1.1 20")));

    nodes[0].freeze();
    assert_eq!(poll(http), None, "the request to the frozen node is disconnected");
    assert_eq!(nodes.active(), 1);
    for device in ["Q%DEV1", "Q%DEV2"] {
        app(&nodes[1]).put_one(device, "GATE1", "after").unwrap();
    }
    assert_eq!(subscriber.line(TIMEOUT).as_deref(), Some("after"));
    wait::until("the HTTP device's message", TIMEOUT, || {
        poll(http).filter(|response| response.ends_with("after"))
    });
}

/// Requests the next message for DEV2. Returns `None` if the connection closes without a response.
fn poll(address: SocketAddr) -> Option<String> {
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), String::new());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
        .write_all(
            b"GET /v1/devices/DEV2/messages/next HTTP/1.1\r\nHost: gateway\r\nConnection: close\r\n\r\n",
        )
        .ok()?;
    if let Err(error) = stream.read_to_string(&mut response) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
    Some(response).filter(|response| !response.is_empty())
}
