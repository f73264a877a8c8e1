//! Steady traffic in both directions between a remote queue manager and native, MQTT and HTTP devices,
//! through two nodes.

use std::process::Command;
use std::time::Duration;

use integration_tests::ha::{Node, Nodes};
use integration_tests::process::Process;
use integration_tests::service::Service;
use integration_tests::{remote, tools, wait};
use serde_json::Value;

use super::TIMEOUT;
use crate::fleet::assert_fleet_exactly_once;
use crate::{CONFIG, DEVICE_SIM, GATEWAY};

/// One kind of simulated fleet. When a run finishes with exactly-once delivery verified, the next run starts
/// with new devices.
struct Fleet {
    name: &'static str,
    devices: u64,
    /// The number of messages per device and direction.
    messages: u64,
    options: String,
    runs: u64,
    running: Option<Process>,
}

pub(super) struct BackgroundLoad {
    fleets: [Fleet; 2],
    queue_manager: Service,
    seed: u64,
}

impl BackgroundLoad {
    /// Starts the queue manager and the nodes, given the database's connection string and the lease in
    /// milliseconds.
    pub(super) fn start(database: &str, lease_ms: u32, seed: u64) -> (Self, Nodes) {
        let mut queue_manager = remote::queue_manager(GATEWAY);
        queue_manager.restart();
        // DISCINT closes a frozen node's connection, which holds the transmission queue and possibly a unit
        // of work.
        queue_manager.mqsc("ALTER CHANNEL(DEV.ADMIN.SVRCONN) CHLTYPE(SVRCONN) DISCINT(2)");
        let config = format!(
            "{CONFIG}[ha]\nlease_ms = {lease_ms}\n[devices]\nheartbeat_seconds = 1\n\
             [[source]]\nconnect = '{}'\nbatch_messages_max = 20\nwait_seconds = 1\n",
            queue_manager.server("DEV.ADMIN.SVRCONN")
        );
        let node = |name| {
            Node::with_database(
                Service::prepare(GATEWAY).with_protocols(),
                database,
                "synchronous",
                name,
                &config,
            )
        };
        let fleet = |name, (devices, messages), options| Fleet {
            name,
            devices,
            messages,
            options,
            runs: 0,
            running: None,
        };
        let small =
            format!("--size 2000 --unit 10 --rate {} --faults cut=0.03,crash=0.002", tools::count(200, 40));
        let large = format!("--size 1200000 --unit 1 --rate {} --protocol native", tools::count(1.0, 0.4));
        let fleets = [
            fleet("SMALL", tools::count((90, 100), (12, 40)), small + " --protocol mixed --qos 2"),
            fleet("LARGE", tools::count((3, 10), (2, 2)), large),
        ];
        (Self { fleets, queue_manager, seed }, Nodes::start_all(["a", "b"].map(node)))
    }

    /// Waits until new messages have travelled from the queue manager to devices, and from devices to the
    /// queue manager.
    pub(super) fn wait_for_progress(&mut self, nodes: &mut Nodes) {
        let mut first = None;
        wait::until("traffic in both directions", TIMEOUT, || {
            self.restart_finished_fleets(nodes);
            wait::pause(Duration::from_millis(50));
            let active = nodes.try_active()?;
            let now = counts(&nodes[active])?;
            // A source's counter restarts at each takeover, and a busy host can cause an extra takeover.
            let before = first.get_or_insert(now);
            *before = std::array::from_fn(|index| before[index].min(now[index]));
            now.iter().zip(before).all(|(now, before)| now > before).then_some(())
        });
    }

    fn restart_finished_fleets(&mut self, nodes: &Nodes) {
        for fleet in &mut self.fleets {
            if fleet.running.as_mut().is_some_and(Process::is_running) {
                continue;
            }
            fleet.check(&self.queue_manager);
            fleet.runs += 1;
            let Fleet { name, devices, messages, options, runs, .. } = &fleet;
            self.queue_manager.mqsc(&format!("DEFINE QLOCAL(DEV.{name}) MAXDEPTH(999999) REPLACE"));
            let line = format!(
                "fleet --gateway {} --mqtt {} --http {} --mq {} --timeout 3 --give-up 120 --direction both --online 1 \
                 --mq-connections 1 --devices {devices} --messages {messages} {options} --device-prefix DEV{name}{runs}R \
                 --reply-queue DEV.{name} --seed {} --report {name}.json",
                nodes.list(Service::devices),
                nodes.list(Service::mqtt),
                nodes.list(Service::http),
                self.queue_manager.server("DEV.APP.SVRCONN"),
                self.seed.wrapping_add(*runs),
            );
            let mut command = Command::new(DEVICE_SIM);
            command.args(line.split(' ')).current_dir(self.queue_manager.folder());
            fleet.running = Some(Process::start(name, command, self.queue_manager.folder()));
        }
    }

    /// Waits for the fleets to finish, and asserts that delivery was exactly once and that all queues are
    /// empty. Returns the number of messages.
    pub(super) fn finish(mut self, nodes: &mut Nodes) -> u64 {
        self.fleets.iter_mut().for_each(|fleet| fleet.check(&self.queue_manager));
        let (down, active) = (self.fleets.iter().map(Fleet::messages_each_way).sum::<u64>(), nodes.active());
        let area = &nodes[active].status()["area"];
        assert_eq!((&area["messages"], &area["ends"]["delivered"]), (&0.into(), &down.into()), "{area:#}");
        assert_eq!(nodes[active].source("outbox")["waiting"], 0);
        assert_eq!(nodes[active].depth("DEV.DEAD.LETTER.QUEUE"), 0);
        for queue in ["GATE1", "DEV.SMALL", "DEV.LARGE", "DEV.DEAD.LETTER.QUEUE"] {
            assert_eq!(self.queue_manager.depth(queue), 0, "{queue}");
        }
        2 * down
    }
}

impl Fleet {
    /// Waits for the current run to finish, and asserts that delivery was exactly once.
    fn check(&mut self, hq: &Service) {
        if let Some(process) = self.running.take() {
            assert_fleet_exactly_once(process, &hq.folder().join(format!("{}.json", self.name)), TIMEOUT);
        }
    }

    fn messages_each_way(&self) -> u64 {
        self.runs * self.devices * self.messages
    }
}

/// Returns the numbers of messages that the source has transferred, that devices have confirmed, and that the
/// outbox has put.
fn counts(node: &Service) -> Option<[u64; 3]> {
    let status: Value = serde_json::from_str(&node.try_get("/status").ok()?.1).ok()?;
    let moved = |kind: &str| {
        status["sources"].as_array()?.iter().find(|source| source["kind"] == kind)?["moved"].as_u64()
    };
    Some([moved("remote")?, status["area"]["ends"]["delivered"].as_u64().unwrap_or(0), moved("outbox")?])
}
