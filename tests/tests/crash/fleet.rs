//! Runs `device-sim fleet` with many devices and faulty connections, and checks that its ledger shows
//! exactly-once delivery. Also checks that the ledger detects errors.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use integration_tests::process::Process;
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::tools;
use serde_json::Value;

use crate::{DEVICE_SIM, GATEWAY};

/// The number of queues per device.
pub(crate) const QUEUES: u32 = 2;

/// The arguments of a `device-sim fleet` run.
#[derive(Debug, Clone)]
pub(crate) struct Fleet {
    pub(crate) devices: u32,
    /// The number of messages per queue and direction.
    pub(crate) messages: u32,
    /// The size of a message, in bytes.
    pub(crate) size: u32,
    /// The number of messages per unit of work. A unit of many large messages would never complete between
    /// two kills.
    pub(crate) messages_per_unit: u32,
    pub(crate) faults: &'static str,
    /// The prefix of the device names. Fleets that share a data directory need different prefixes.
    pub(crate) prefix: String,
    pub(crate) seed: u64,
}

impl Fleet {
    /// Starts the fleet. Returns its process and the path of its report, which is in the service's folder.
    pub(crate) fn start(&self, service: &Service, name: &str) -> (Process, PathBuf) {
        self.start_with_remote(service, service, name)
    }

    /// Like `start`, but the applications connect to the separate queue manager `mq`.
    pub(crate) fn start_with_remote(
        &self,
        service: &Service,
        mq: &Service,
        name: &str,
    ) -> (Process, PathBuf) {
        let report = service.folder().join(format!("{name}.json"));
        let mut command = Command::new(DEVICE_SIM);
        command.arg("fleet").arg("--gateway").arg(service.devices().to_string());
        command.args(["--mq", &mq.server("DEV.APP.SVRCONN"), "--via", "GATE1"]);
        command.args(["--queues", &QUEUES.to_string(), "--device-prefix", &self.prefix]);
        command.args(["--devices", &self.devices.to_string(), "--messages", &self.messages.to_string()]);
        command.args(["--size", &self.size.to_string(), "--unit", &self.messages_per_unit.to_string()]);
        // `--give-up` is long because one fleet's final check can take longer than the time between kills,
        // while another fleet is still writing records.
        command.args(["--online", "0.5", "--direction", "both", "--give-up", "300"]);
        command.args(["--seed", &self.seed.to_string(), "--report"]).arg(&report);
        command.args(["--faults", self.faults]);
        (Process::start(name, command, service.folder()), report)
    }
}

/// Waits for a fleet to finish, asserts that its ledger shows exactly-once delivery, and returns its report.
#[track_caller]
pub(crate) fn assert_fleet_exactly_once(fleet: Process, report: &Path, within: Duration) -> Value {
    let finished = fleet.wait(within);
    let report = std::fs::read_to_string(report).unwrap_or_default();
    assert!(finished.status.success(), "{}\n{}\n{report}", finished.stdout, finished.stderr);
    serde_json::from_str(&report).unwrap()
}

#[test]
fn fleet_with_faulty_connections_delivers_exactly_once() {
    let seed = Seed::new("fleet");
    let (devices, messages) = tools::count((2_000, 10), (50, 3));
    let service = Service::start(GATEWAY);
    let prefix = "DEV".to_owned();
    let fleet = Fleet {
        devices,
        messages,
        size: 200,
        messages_per_unit: 50,
        faults: "cut=0.1",
        prefix,
        seed: seed.number,
    };
    let (process, report) = fleet.start(&service, "fleet");
    let report = assert_fleet_exactly_once(
        process,
        &report,
        tools::count(Duration::from_secs(400), Duration::from_secs(120)),
    );
    let status = service.status();
    assert_eq!(status["area"]["messages"], 0, "{status:#}\n{report:#}");
    assert_eq!(service.depth("GATE1"), 0);
    assert_eq!(service.depth("DEV.DEAD.LETTER.QUEUE"), 0);
    let delivered = status["area"]["ends"]["delivered"].as_u64();
    assert_eq!(delivered, Some(u64::from(devices * QUEUES * messages)), "{status:#}");
}

#[test]
fn ledger_detects_loss_duplication_and_reordering() {
    let service = Service::start(GATEWAY);
    let mut command = Command::new(DEVICE_SIM);
    command.args(["fleet", "--self-test", "--devices", "5", "--messages", "5"]);
    command.arg("--gateway").arg(service.devices().to_string());
    command
        .args(["--mq", &service.server("DEV.APP.SVRCONN"), "--report", "self.json"])
        .current_dir(service.folder());
    let process = Process::start("self-test", command, service.folder());
    let report =
        assert_fleet_exactly_once(process, &service.folder().join("self.json"), Duration::from_secs(120));
    for kind in ["lost", "duplicated", "reordered"] {
        assert_eq!(report["down"][kind]["count"], 1, "{kind}: {report:#}");
    }
}
