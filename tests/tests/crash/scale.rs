//! Tests with many devices at once, and of the simulator's traffic patterns, faults and restarts. The
//! `devices` benchmark runs the same scenarios with ten thousand devices.

use std::process::Command;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::process::{self, Process};
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::swarm::{self, MinimalDevice};
use integration_tests::{fleet_stress, tools, wait};
use serde_json::Value;

use crate::{DEVICE_SIM, GATEWAY};

const TIMEOUT: Duration = Duration::from_secs(240);

#[suite::long]
#[test]
fn native_fleet_survives_all_faults_and_kills() {
    let (seed, results) = (Seed::new("ordeal"), process::folder());
    let run =
        fleet_stress::run(GATEWAY, DEVICE_SIM, "native", tools::count(500, 40), seed.number, results.path());
    assert!(count(&run.report["hardships"]["mq_connections_lost"]) >= fleet_stress::KILLS, "{}", run.table);
    let last = run.report["timeline"].as_array().unwrap().last().unwrap();
    for direction in ["down", "up"] {
        assert_eq!(
            (&last[direction]["delivered"], count(&last[direction]["stored"])),
            (&run.report[direction]["delivered"], 0)
        );
    }
    let chart = std::fs::read_to_string(results.path().join("fleet.svg")).unwrap();
    for part in [
        ": delivery verified",
        "Backlog",
        "Messages per second",
        "Connected",
        "Latency",
        "<polyline",
        "</svg>",
    ] {
        assert!(chart.contains(part), "{part}");
    }
}

#[suite::long]
#[test]
fn mixed_fleet_survives_all_faults_and_kills() {
    let (seed, results) = (Seed::new("mixed ordeal"), process::folder());
    let run =
        fleet_stress::run(GATEWAY, DEVICE_SIM, "mixed", tools::count(1_000, 30), seed.number, results.path());
    assert!(count(&run.report["hardships"]["mq_connections_lost"]) >= fleet_stress::KILLS, "{}", run.table);
}

/// Fairness depends on timing, so it is not asserted here. The `devices` benchmark prints it.
#[suite::long]
#[test]
fn mass_reconnect_uses_bounded_memory() {
    const BACKLOG: usize = 2;
    let numbers = Vec::from_iter(0..tools::count(10_000, 900));
    let mut service = Service::start(GATEWAY);
    swarm::runtime().block_on(async {
        swarm::put_backlog(&service, &numbers, BACKLOG, 256).await;
        service.kill();
        service.restart();
        let before = service.resident_kib();
        let _connected =
            swarm::receive_and_wait(MinimalDevice::create_many(&service, &numbers, 1), BACKLOG).await;
        assert_eq!(service.status()["device_connections"], numbers.len());
        // Allow twice the budget of an idle connection, plus the program's own code and buffers.
        let grown = service.process().peak_kib() - before;
        assert!(grown <= 32 * (numbers.len() as u64 + 1024), "{grown} KiB");
    });
    assert_eq!(service.status()["area"]["ends"]["delivered"], numbers.len() * BACKLOG);
}

#[suite::long]
#[test]
fn killed_simulator_resumes_without_duplicate_replies() {
    let service = Service::start(GATEWAY);
    let line = "--devices 40 --queues 2 --unit 7 --online 0.8 --request-reply --state fleet --faults kill=8,crash=0.05";
    // The rate is low enough that the run cannot finish before the kill.
    let mut first = start_fleet(&service, &format!("{line} --rate 50"));
    wait::until("a delivery", TIMEOUT, || {
        service.status()["area"]["ends"]["delivered"].as_u64().filter(|count| *count > 0)
    });
    first.kill();
    let report = wait_for_report(start_fleet(&service, line));
    assert_eq!(report["hardships"]["simulator_restarts"], 8);
    assert_eq!([&report["up"]["delivered"], &report["up"]["latency"]["count"]], [800, 800]);
    assert_eq!(service.status()["area"]["ends"]["delivered"], 800);
    assert_eq!(service.depth("DEV.QUEUE.1"), 0);
}

#[test]
fn lost_device_store_has_only_documented_effects() {
    let service = Service::start(GATEWAY);
    let report = wait_for_report(start_fleet(
        &service,
        "--devices 40 --request-reply --faults wipe=1,reconfirm=0.3,slow=0.2 --seed 1",
    ));
    assert_eq!(report["hardships"]["device_stores_lost"], 40);
    for fault_count in [
        &report["hardships"]["confirms_repeated"],
        &report["hardships"]["connections_slow"],
        &report["down"]["delivered_to_both"]["count"],
    ] {
        assert!(count(fault_count) > 0, "{}", report["hardships"]);
    }
    assert_eq!(report["down"]["delivered"], 400);
    assert_eq!(count(&report["up"]["delivered"]) + count(&report["up"]["gone_with_store"]["count"]), 400);
}

#[test]
fn duty_cycle_devices_reconnect_repeatedly() {
    let service = Service::start(GATEWAY);
    let line =
        "--devices 10 --direction both --online 1 --unit 2 --connect duty=0.05/0.05 --arrivals steady=60";
    let report = wait_for_report(start_fleet(&service, line));
    // Without a duty cycle each device has two sessions: one for its messages, and one for the final check.
    assert!(count(&report["devices"]["sessions"]) > 20, "{}", report["devices"]);
}

#[suite::long]
#[test]
fn simulator_adapts_to_low_descriptor_limit() {
    let service = Service::start(GATEWAY);
    for (limit, expected) in [
        ("-Sn 100", "raised the limit of open files from 100"),
        ("-n 170", "only 34 devices will connect at a time"),
    ] {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("ulimit {limit} && exec \"$0\" \"$@\""), DEVICE_SIM]);
        let line = "--devices 200 --messages 1 --online 0 --state fleet --connect steady=5000";
        let finished = start_fleet_with(shell, &service, line).wait(TIMEOUT).assert_success();
        assert!(finished.stderr.contains(expected), "{}", finished.stderr);
    }
}

#[test]
fn lost_message_is_reported_and_fails_run() {
    let service = Service::start(GATEWAY);
    // The device connects only after both messages are put, and the second is put only by the next process.
    let line = "--devices 1 --messages 2 --unit 1 --mq-connections 1 --online 0 --state fleet";
    let mut first = start_fleet(&service, &format!("{line} --rate 0.001"));
    Device::new(DEVICE_SIM, service.devices(), "DEV00001", service.folder()).pull(1);
    first.kill();
    let finished = start_fleet(&service, &format!("{line} --give-up 3")).wait(TIMEOUT);
    let report: Value = serde_json::from_str(&finished.stdout).unwrap();
    assert_eq!((finished.status.code(), &report["exact"]), (Some(1), &false.into()));
    assert_eq!(report["down"]["lost"]["ids"][0], "down/device 1/queue 1/1");
}

#[test]
fn fleet_logs_in_with_enrolment_tokens() {
    let service = Service::start(GATEWAY);
    std::fs::write(service.folder().join("names"), "DEV00001\nDEV00002\n").unwrap();
    let mut enrol = Command::new(GATEWAY);
    enrol
        .args("devices enrol --file names --out tokens --data data".split(' '))
        .current_dir(service.folder());
    Process::run("enrol", enrol, service.folder(), TIMEOUT).assert_success();
    wait_for_report(start_fleet(&service, "--devices 2 --token-file tokens"));
    for (line, expected) in
        [("--devices 3 --token-file tokens", "no line for DEV00003"), ("--devices 2", "refused the device")]
    {
        let finished = start_fleet(&service, line).wait(TIMEOUT);
        assert!(
            finished.status.code() == Some(1) && finished.stderr.contains(expected),
            "{}",
            finished.stderr
        );
    }
}

fn start_fleet(service: &Service, line: &str) -> Process {
    start_fleet_with(Command::new(DEVICE_SIM), service, line)
}

fn start_fleet_with(mut command: Command, service: &Service, line: &str) -> Process {
    command.args([
        "fleet",
        "--json",
        "--gateway",
        &service.devices().to_string(),
        "--mq",
        &service.server("DEV.APP.SVRCONN"),
    ]);
    command.args(line.split(' ')).current_dir(service.folder());
    Process::start("fleet", command, service.folder())
}

#[track_caller]
fn wait_for_report(fleet: Process) -> Value {
    serde_json::from_str(&fleet.wait(TIMEOUT).assert_success().stdout).unwrap()
}

fn count(value: &Value) -> u64 {
    value.as_u64().unwrap()
}
