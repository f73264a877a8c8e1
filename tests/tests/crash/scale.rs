//! Tests with many devices at once, and of the simulator's traffic patterns, faults and restarts. The
//! `devices` benchmark runs the same scenarios with ten thousand devices.

use std::process::Command;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::process::{self, Process};
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::swarm::{self, Lean};
use integration_tests::{fleet_stress, tools, wait};
use serde_json::Value;

use crate::{DEVICE_SIM, GATEWAY};

const TIME: Duration = Duration::from_secs(240);

#[test]
fn acceptance_03_a_fleet_is_exact_through_every_fault_and_five_kills_of_the_service() {
    let (seed, results) = (Seed::new("ordeal"), process::folder());
    let run =
        fleet_stress::run(GATEWAY, DEVICE_SIM, ("native", tools::count(500, 100)), seed.number, results.path());
    assert!(count(&run.report["hardships"]["mq_connections_lost"]) >= fleet_stress::KILLS, "{}", run.table);
    let last = run.report["timeline"].as_array().unwrap().last().unwrap();
    for way in ["down", "up"] {
        assert_eq!(
            (&last[way]["delivered"], count(&last[way]["stored"])),
            (&run.report[way]["delivered"], 0)
        );
    }
    let chart = std::fs::read_to_string(results.path().join("fleet.svg")).unwrap();
    for part in [": delivery verified", "Stored", "Delivered", "Connected", "Latency", "<polyline", "</svg>"]
    {
        assert!(chart.contains(part), "{part}");
    }
}

#[test]
fn a_mixed_fleet_is_exact_through_every_fault_and_five_kills_of_the_service() {
    let (seed, results) = (Seed::new("mixed ordeal"), process::folder());
    let run =
        fleet_stress::run(GATEWAY, DEVICE_SIM, ("mixed", tools::count(1_000, 60)), seed.number, results.path());
    assert!(count(&run.report["hardships"]["mq_connections_lost"]) >= fleet_stress::KILLS, "{}", run.table);
}

/// Fairness depends on timing, so it is not asserted here. The `devices` benchmark prints it.
#[test]
fn acceptance_15_a_mass_reconnect_takes_bounded_memory_and_serves_all() {
    const BACKLOG: usize = 2;
    let numbers = Vec::from_iter(0..tools::count(10_000, 900));
    let mut service = Service::start(GATEWAY);
    swarm::runtime().block_on(async {
        swarm::feed(&service, &numbers, BACKLOG, 256).await;
        service.kill();
        service.restart();
        let before = service.resident_kib();
        let _connected = swarm::stay(Lean::many(&service, &numbers, 1), BACKLOG).await;
        assert_eq!(service.status()["device_connections"], numbers.len());
        // Allow twice the budget of an idle connection, plus the program's own code and buffers.
        let grown = service.process().peak_kib() - before;
        assert!(grown <= 32 * (numbers.len() as u64 + 1024), "{grown} KiB");
    });
    assert_eq!(service.status()["area"]["ends"]["delivered"], numbers.len() * BACKLOG);
}

#[test]
fn a_simulator_that_is_killed_goes_on_and_each_request_has_one_reply() {
    let service = Service::start(GATEWAY);
    let line = "--devices 40 --queues 2 --unit 7 --online 0.8 --request-reply --state fleet --faults kill=8,crash=0.05";
    // The rate is low enough that the run cannot finish before the kill.
    let mut first = start(&service, &format!("{line} --rate 50"));
    wait::until("a delivery", TIME, || {
        service.status()["area"]["ends"]["delivered"].as_u64().filter(|count| *count > 0)
    });
    first.kill();
    let report = exact(start(&service, line));
    assert_eq!(report["hardships"]["simulator_restarts"], 8);
    assert_eq!([&report["up"]["delivered"], &report["up"]["latency"]["count"]], [800, 800]);
    assert_eq!(service.status()["area"]["ends"]["delivered"], 800);
    assert_eq!(service.depth("DEV.QUEUE.1"), 0);
}

#[test]
fn a_lost_store_costs_just_what_the_protocol_says() {
    let service = Service::start(GATEWAY);
    let report = exact(start(
        &service,
        "--devices 40 --request-reply --faults wipe=1,reconfirm=0.3,slow=0.2 --seed 1",
    ));
    assert_eq!(report["hardships"]["device_stores_lost"], 40);
    for struck in [
        &report["hardships"]["confirms_repeated"],
        &report["hardships"]["connections_slow"],
        &report["down"]["delivered_to_both"]["count"],
    ] {
        assert!(count(struck) > 0, "{}", report["hardships"]);
    }
    assert_eq!(report["down"]["delivered"], 400);
    assert_eq!(count(&report["up"]["delivered"]) + count(&report["up"]["gone_with_store"]["count"]), 400);
}

#[test]
fn devices_with_a_duty_cycle_come_again_and_again() {
    let service = Service::start(GATEWAY);
    let line =
        "--devices 10 --direction both --online 1 --unit 2 --connect duty=0.05/0.05 --arrivals steady=60";
    let report = exact(start(&service, line));
    // Without a duty cycle each device has two sessions: one for its messages, and one for the final check.
    assert!(count(&report["devices"]["sessions"]) > 20, "{}", report["devices"]);
}

#[test]
fn few_descriptors_are_raised_or_shared_and_it_says_so() {
    let service = Service::start(GATEWAY);
    for (limit, said) in [
        ("-Sn 100", "raised the limit of open files from 100"),
        ("-n 170", "only 34 devices will connect at a time"),
    ] {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("ulimit {limit} && exec \"$0\" \"$@\""), DEVICE_SIM]);
        let line = "--devices 200 --messages 1 --online 0 --state fleet --connect steady=5000";
        let ended = start_as(shell, &service, line).wait(TIME).succeeded();
        assert!(ended.stderr.contains(said), "{}", ended.stderr);
    }
}

#[test]
fn a_message_that_is_stolen_on_its_way_is_named_and_fails_the_run() {
    let service = Service::start(GATEWAY);
    // The device connects only after both messages are put, and the second is put only by the next process.
    let line = "--devices 1 --messages 2 --unit 1 --mq-connections 1 --online 0 --state fleet";
    let mut first = start(&service, &format!("{line} --rate 0.001"));
    Device::new(DEVICE_SIM, service.devices(), "DEV00001", service.folder()).pull(1);
    first.kill();
    let ended = start(&service, &format!("{line} --give-up 3")).wait(TIME);
    let report: Value = serde_json::from_str(&ended.stdout).unwrap();
    assert_eq!((ended.status.code(), &report["exact"]), (Some(1), &false.into()));
    assert_eq!(report["down"]["lost"]["ids"][0], "down/device 1/queue 1/1");
}

#[test]
fn a_fleet_logs_in_with_the_tokens_of_its_enrolment() {
    let service = Service::start(GATEWAY);
    std::fs::write(service.folder().join("names"), "DEV00001\nDEV00002\n").unwrap();
    let mut enrol = Command::new(GATEWAY);
    enrol
        .args("devices enrol --file names --out tokens --data data".split(' '))
        .current_dir(service.folder());
    Process::run("enrol", enrol, service.folder(), TIME).succeeded();
    exact(start(&service, "--devices 2 --token-file tokens"));
    for (line, said) in
        [("--devices 3 --token-file tokens", "no line for DEV00003"), ("--devices 2", "refused the device")]
    {
        let ended = start(&service, line).wait(TIME);
        assert!(ended.status.code() == Some(1) && ended.stderr.contains(said), "{}", ended.stderr);
    }
}

fn start(service: &Service, line: &str) -> Process {
    start_as(Command::new(DEVICE_SIM), service, line)
}

fn start_as(mut command: Command, service: &Service, line: &str) -> Process {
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
fn exact(fleet: Process) -> Value {
    serde_json::from_str(&fleet.wait(TIME).succeeded().stdout).unwrap()
}

fn count(value: &Value) -> u64 {
    value.as_u64().unwrap()
}
