//! Client failover between the nodes of a highly available gateway.

mod cluster;
mod examples;

use std::process::Command;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::ha::{Node, Nodes, Role};
use integration_tests::jms::Api;
use integration_tests::linked::{app, get_texts};
use integration_tests::postgres::Cluster;
use integration_tests::process::{self, Process, ProcessOutput};
use integration_tests::service::Service;
use integration_tests::{remote, tools, wait};

use crate::{DEVICE_SIM, GATEWAY};

const TIMEOUT: Duration = Duration::from_secs(180);

/// Starts two nodes, and returns them with the standby first.
fn start_standby_and_active(cluster: &Cluster, config: &str) -> Nodes {
    let mut nodes = Nodes::start(GATEWAY, cluster, 2, config);
    nodes.0.reverse();
    nodes
}

/// Runs a gateway command with `input` on stdin. The arguments in `line` are separated by spaces.
fn run(line: &str, input: &str) -> ProcessOutput {
    let (mut command, folder) = (Command::new(GATEWAY), process::folder());
    std::fs::write(folder.path().join("input"), input).unwrap();
    command.args(line.split(' ')).stdin(std::fs::File::open(folder.path().join("input")).unwrap());
    Process::run("tool", command, folder.path(), TIMEOUT)
}

#[suite::postgres]
#[test]
fn tools_and_devices_skip_standby() {
    let cluster = Cluster::start(0);
    let nodes = start_standby_and_active(&cluster, "");
    let connect = format!("--connect DEV.ADMIN.SVRCONN/TCP/{}", nodes.conname());
    run(&format!("amqsput {connect} ORDERS%DEV1 GATE1"), "down\n").assert_success();
    let device = Device::new(DEVICE_SIM, nodes.list(Service::devices), "DEV1", nodes[0].folder());
    assert!(device.pull(1)[0].to_string().contains("down"));
    device.push("DEV.QUEUE.1", &["up".to_owned()]);
    let output = run(&format!("runmqsc -c {connect}"), "DISPLAY QSTATUS(DEV.QUEUE.1)\n");
    assert!(output.stdout.contains("CURDEPTH(1)"), "{output:?}");
    assert_eq!(get_texts(&mut app(&nodes[1]), "DEV.QUEUE.1", 1), ["up"]);

    // The active node's error takes precedence over the standby's refusal.
    let unknown = run(&format!("amqsput --connect NONE/TCP/{} Q", nodes.conname()), "");
    assert!(unknown.stderr.contains("2540"), "{unknown:?}");
    let alone = run(&format!("amqsput --connect {} Q", nodes[0].server("DEV.APP.SVRCONN")), "");
    assert!(alone.stderr.contains("2543"), "{alone:?}");
}

#[suite::postgres]
#[test]
fn admin_commands_find_active_node() {
    let cluster = Cluster::start(0);
    let mut nodes = start_standby_and_active(&cluster, "");
    let list = nodes.list(Service::admin);
    let admin = |node: &Service| format!("--admin {list} --data {}", node.data().display());
    run(&format!("runmqsc {}", admin(&nodes[1])), "DEFINE QLOCAL(FOUND)\n").assert_success();
    nodes[1].freeze();
    nodes[0].wait_until(Role::Active);
    let reversed =
        format!("--admin {},{} --data {}", nodes[1].admin(), nodes[0].admin(), nodes[0].data().display());
    assert!(run(&format!("dmpmqcfg {reversed}"), "").assert_success().stdout.contains("FOUND"));

    nodes[1].resume();
    nodes[1].wait_until(Role::Standby);
    let standby = format!("--admin {0},{0} --data {1}", nodes[1].admin(), nodes[1].data().display());
    let refused = run(&format!("status {standby}"), "");
    assert!(refused.stderr.contains("no active node") && refused.stderr.contains("a standby"), "{refused:?}");
}

/// The nodes act as the remote queue manager of another gateway's source.
#[suite::postgres]
#[test]
fn source_outbox_and_tools_fail_over() {
    let cluster = Cluster::start(0);
    let mut hq =
        start_standby_and_active(&cluster, "[queue_manager]\nname = 'HQ'\n[gateway]\nname = 'GATEHQ'\n");
    remote::DEFINITIONS.lines().for_each(|command| drop(hq[1].mqsc(command)));
    let connect = hq.0.iter().map(|node| node.server("DEV.ADMIN.SVRCONN")).collect::<Vec<_>>();
    let mut gateway = Service::prepare(GATEWAY).with_config(&format!("[[source]]\nconnect = {connect:?}\n"));
    gateway.restart();
    let device = Device::new(DEVICE_SIM, gateway.devices(), "DEV1", gateway.folder());
    let exchange = |hq: &mut Nodes, text: &str| {
        let active = hq.active();
        let put = format!("amqsput --persistent --connect DEV.APP.SVRCONN/TCP/{} Q%DEV1 GATE1", hq.conname());
        run(&put, text).assert_success();
        device.push("DEV.QUEUE.1@HQ", &[text.to_owned()]);
        let pulled = device.start_pull(&["--max", "1", "--wait", "170"]).wait(TIMEOUT).assert_success();
        assert!(pulled.stdout.contains(text), "{pulled:?}");
        assert_eq!(get_texts(&mut app(&hq[active]), "DEV.QUEUE.1", 1), [text]);
    };
    exchange(&mut hq, "past the standby");
    hq[1].destroy();
    exchange(&mut hq, "after a kill");
    // Full runs only, because the response and connection timeouts add up to 90 seconds.
    if tools::is_full_run() {
        hq[1].start();
        hq[1].wait_until(Role::Standby);
        hq[0].freeze();
        exchange(&mut hq, "past a frozen node");
    }
}

/// The node stays frozen, so the applications and the devices of every protocol must detect this and fail
/// over.
#[suite::postgres]
#[test]
fn fleet_fails_over_from_frozen_node() {
    let cluster = Cluster::start(0);
    let mut nodes = Nodes::start(GATEWAY, &cluster, 2, "[devices]\nheartbeat_seconds = 1\n");
    let line = format!(
        "fleet --gateway {} --mqtt {} --http {} --mq DEV.APP.SVRCONN/TCP/{} --timeout 2 --protocol mixed --direction both \
         --devices 6 --messages 10 --online 1 --rate 20 --unit 3 --mq-connections 1 --seed 1",
        nodes.list(Service::devices),
        nodes.list(Service::mqtt),
        nodes.list(Service::http),
        nodes.conname(),
    );
    let mut command = Command::new(DEVICE_SIM);
    command.args(line.split(' '));
    let fleet = Process::start("fleet", command, nodes[1].folder());
    let delivered = |node: &Service| node.status()["area"]["ends"]["delivered"].as_u64();
    wait::until("a delivery", TIMEOUT, || delivered(&nodes[0]).filter(|count| *count > 0));
    nodes[0].freeze();
    fleet.wait(TIMEOUT).assert_success();
    assert_eq!(delivered(&nodes[1]), Some(60));
}

#[suite::tools]
#[test]
fn ibm_jms_reconnects_after_node_loss() {
    assert_jms_reconnects(false, Node::destroy);
}

#[suite::tools]
#[test]
fn ibm_jms_reconnects_after_node_freeze() {
    if tools::is_full_run() {
        assert_jms_reconnects(true, Node::freeze);
    }
}

fn assert_jms_reconnects(accepts_any: bool, fault: fn(&mut Node)) {
    let java = crate::jms::client(Api::Javax);
    let cluster = Cluster::start(0);
    let mut nodes = start_standby_and_active(&cluster, "");
    nodes[1].mqsc("ALTER CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN) HBINT(5)");
    // The list starts with the standby in one variant, and with the node that fails in the other.
    let mut list: Vec<_> = nodes.conname().split(',').map(str::to_owned).collect();
    list.rotate_left(usize::from(accepts_any));
    let options = [
        format!("-Dport={}", nodes[0].mq().port()),
        format!("-Dnodes={}", list.join(",")),
        format!("-DanyQueueManager={accepts_any}"),
        "-Dcom.ibm.mq.cfg.MQRCVBLKTO=15".to_owned(),
        "-Dwait=150000".to_owned(),
    ];
    let mut application = java.start_with(&options, "Checks", &["Failover".to_owned()], nodes[0].folder());
    assert_eq!(application.line(TIMEOUT).as_deref(), Some("one committed, one open"));
    fault(&mut nodes[1]);
    nodes[0].wait_until(Role::Active);
    app(&nodes[0]).put_one("DEV.QUEUE.2", "", "taken over").unwrap();
    application.wait(TIMEOUT).assert_success();
}
