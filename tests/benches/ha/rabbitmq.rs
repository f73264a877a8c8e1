//! Runs a private RabbitMQ cluster from Debian's package. The load comes from RabbitMQ's PerfTest, which
//! Maven fetches.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use integration_tests::postgres::{private_folder, unprivileged_command};
use integration_tests::process::{self, Process, processor_time};
use integration_tests::rounds::median;
use integration_tests::service::free_address;
use integration_tests::swarm::{PIPELINE, SENDERS};
use integration_tests::{jms, wait};

use crate::BYTES;

const SERVER: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";
const TIMEOUT: Duration = Duration::from_secs(180);

/// Publishes persistent messages to a quorum queue for `seconds` seconds. Returns the confirms per second and
/// the number of cores that the client used, both for the second half of that time.
pub(crate) fn confirmed_rate(seconds: usize) -> Option<(f64, f64)> {
    if !Path::new(SERVER).is_file() {
        println!("  RabbitMQ is skipped: Debian's package rabbitmq-server is not installed");
        return None;
    }
    let (folder, client_folder) = (private_folder(), process::folder());
    let class_path = std::env::join_paths(jms::maven_class_path("rabbitmq", client_folder.path())?).unwrap();
    let (folder, names_port) = (folder.path(), free_address().port().to_string());
    let mut epmd = unprivileged_command("epmd", folder);
    epmd.args(["-address", "127.0.0.1", "-port", &names_port]);
    let _epmd = Process::start("epmd", epmd, folder);
    let nodes = [1, 2, 3].map(|node| start_node(folder, node, &names_port));

    let mut command = Command::new("java");
    command.arg("-cp").arg(class_path).arg("com.rabbitmq.perf.PerfTest");
    let arguments = format!(
        "--uri amqp://127.0.0.1:{} --quorum-queue --queue ingest --flag persistent --producers {SENDERS} --consumers 0 \
         --confirm {PIPELINE} --size {BYTES}",
        nodes[0].1
    );
    command.args(arguments.split(' '));
    let mut client = Process::start("perf-test", command, client_folder.path());
    let id = client.id();
    let mut rates = std::iter::repeat_with(|| client.line(TIMEOUT).unwrap())
        .filter_map(|line| line.split_once("confirmed: ")?.1.split(' ').next()?.parse::<f64>().ok());
    rates.by_ref().take(seconds / 2).for_each(drop);
    let (started, used) = (Instant::now(), processor_time(id));
    let rate = median(rates.take(seconds / 2).collect());
    Some((rate, (processor_time(id) - used).div_duration_f64(started.elapsed())))
}

/// Starts a node that joins the first one, and returns it with its AMQP port.
fn start_node(folder: &Path, node: usize, names_port: &str) -> (Process, u16) {
    let (name, port) = (format!("node{node}"), free_address().port());
    let mut config =
        format!("listeners.tcp.1 = 127.0.0.1:{port}\ndistribution.listener.interface = 127.0.0.1\n");
    if node > 1 {
        config += "cluster_formation.peer_discovery_backend = classic_config\n\
                   cluster_formation.classic_config.nodes.1 = node1@localhost\n";
    }
    let file = |extension: &str| folder.join(&name).with_extension(extension);
    std::fs::write(file("conf"), config).unwrap();
    let mut command = unprivileged_command(SERVER, folder);
    for (variable, extension) in [
        ("CONFIG_FILE", "conf"),
        ("CONF_ENV_FILE", "env"),
        ("ADVANCED_CONFIG_FILE", "config"),
        ("ENABLED_PLUGINS_FILE", "plugins"),
        ("MNESIA_BASE", "data"),
        ("LOG_BASE", "logs"),
    ] {
        command.env(format!("RABBITMQ_{variable}"), file(extension));
    }
    command
        .env("RABBITMQ_NODENAME", format!("{name}@localhost"))
        .env("RABBITMQ_DIST_PORT", free_address().port().to_string())
        .envs([("ERL_EPMD_PORT", names_port), ("ERL_EPMD_ADDRESS", "127.0.0.1"), ("LANG", "C.UTF-8")])
        // By default, the schedulers of all three nodes are bound to the same cores.
        .env("RABBITMQ_SCHEDULER_BIND_TYPE", "u")
        // This makes the script exec the server, so that a kill reaches it.
        .env("RUNNING_UNDER_SYSTEMD", "true");
    let mut process = Process::start(&name, command, folder);
    wait::until(&format!("RabbitMQ {name}"), TIMEOUT, || {
        assert!(process.is_running(), "{name} has exited: {}", process.log());
        wait::pause(Duration::from_millis(100));
        let log = std::fs::read_to_string(file("logs").join(format!("{name}@localhost.log"))).ok()?;
        log.contains("Server startup complete").then(|| {
            assert!(
                node == 1 || log.contains("selected for auto-clustering"),
                "{name} did not join the cluster:\n{log}"
            );
        })
    });
    (process, port)
}
