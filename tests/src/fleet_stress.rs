//! A stress test that combines every fleet fault in one run.
//!
//! Each device has two queues, with ten messages per queue in each direction. A backlog builds up, and then
//! all devices connect at once. Each fault has a rate of 5 %, the devices' stores are on disk, and the
//! gateway is killed five times.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::process::Process;
use crate::service::Service;
use crate::wait;

/// The number of times that the gateway is killed.
pub const KILLS: u64 = 5;
const TIMEOUT: Duration = Duration::from_secs(900);

/// The results of a successful run.
#[derive(Debug)]
pub struct StressResult {
    /// The fleet's JSON report.
    pub report: Value,
    /// The report in human-readable form.
    pub table: String,
    /// The peak resident memory of each gateway process, in KiB.
    pub gateway_peak_kib: Vec<u64>,
    /// The peak resident memory of the simulator up to the last kill, in KiB.
    pub simulator_peak_kib: u64,
}

/// Runs the stress test with the given binaries, and writes `fleet.json` and `fleet.svg` to `results`. Panics
/// unless the fleet's ledger shows exactly-once delivery and the gateway's counters agree with the ledger.
pub fn run(
    gateway: &str,
    device_sim: &str,
    protocol: &str,
    devices: u64,
    seed: u64,
    results: &Path,
) -> StressResult {
    let mut service = Service::prepare(gateway).with_protocols();
    service.restart();
    service.mqsc("ALTER QLOCAL(DEV.QUEUE.1) MAXDEPTH(1000000)");
    let messages = devices * 20;
    let mut command = Command::new(device_sim);
    let (mqtt, http) = (service.mqtt(), service.http());
    let line = format!(
        "fleet --gateway {} --mq {} --devices {devices} --queues 2 --messages 10 --direction both --online 1 \
         --connect storm --connect-after {} --arrivals steady={} --faults all=0.05 --seed {seed} --give-up 120 \
         --protocol {protocol} --qos 2,1 --mqtt {mqtt} --http {http} --report fleet.json --chart fleet.svg --state",
        service.devices(),
        service.server("DEV.APP.SVRCONN"),
        messages / 2,
        // Limit the arrival rate, or a small fleet would finish before the kills.
        (messages / 2).max(1),
    );
    command.current_dir(results).args(line.split(' ')).arg(service.folder().join("fleet"));
    let mut fleet = Process::start("fleet", command, service.folder());
    let delivered = |service: &Service| service.status()["area"]["ends"]["delivered"].as_u64().unwrap_or(0);
    let (mut gateway_peak_kib, mut simulator_peak_kib) = (Vec::new(), 0);
    for kill in 1..=KILLS {
        wait::until("enough deliveries for the next kill", TIMEOUT, || {
            assert!(fleet.is_running(), "the fleet exited early:\n{}", fleet.log());
            // Poll less often for a large fleet, because `status` visits every device.
            wait::pause(Duration::from_micros(devices * 10));
            (delivered(&service) >= messages * kill / (KILLS + 1)).then_some(())
        });
        gateway_peak_kib.push(service.process().peak_kib());
        simulator_peak_kib = fleet.peak_kib();
        service.kill();
        service.restart();
    }
    let finished = fleet.wait(TIMEOUT);
    assert!(finished.status.success(), "{}\n{}", finished.stdout, finished.stderr);
    gateway_peak_kib.push(service.process().peak_kib());
    assert_eq!(delivered(&service), messages);
    assert_eq!(service.status()["area"]["messages"], 0);
    for queue in ["GATE1", "DEV.QUEUE.1", "DEV.DEAD.LETTER.QUEUE"] {
        assert_eq!(service.depth(queue), 0, "{queue}");
    }
    let report = serde_json::from_slice(&std::fs::read(results.join("fleet.json")).unwrap()).unwrap();
    StressResult { report, table: finished.stderr + &finished.stdout, gateway_peak_kib, simulator_peak_kib }
}
