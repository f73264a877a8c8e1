//! Measures `device-sim` against the gateway that it loads.
//!
//! `cargo bench -p benchmarks --bench simulator [-- [cpu] [idle] [large]]`
//!
//! - `cpu`: processor time of both processes for a whole run, for each protocol, at full speed and at a steady rate.
//! - `idle`: growth of the simulator's peak memory from 1,000 to 9,000 connected devices that have had one request.
//! - `large`: 100,000 devices, of which at least 15,000 are connected at a time.

use std::time::Duration;

use integration_tests::process::processor_time;
use integration_tests::service::Service;
use integration_tests::simulator::Simulator;
use integration_tests::wait;
use serde_json::Value;

const GATEWAY: &str = env!("CARGO_BIN_EXE_mqe-gateway-measured");
const DEVICE_SIM: &str = env!("CARGO_BIN_EXE_device-sim-measured");
const PROTOCOLS: [&str; 3] = ["native", "mqtt", "http"];
const ROUNDS: usize = 3;

fn main() {
    let parts: [(&str, fn()); 3] = [("cpu", cpu), ("idle", idle), ("large", large)];
    let has_word = |word: &str| std::env::args().any(|arg| arg == word);
    let runs_all = !parts.iter().any(|(name, _)| has_word(name));
    parts.iter().filter(|(name, _)| runs_all || has_word(name)).for_each(|(_, part)| part());
}

fn start() -> Service {
    let mut service = Service::prepare(GATEWAY).with_protocols();
    service.restart();
    service
}

/// Waits for a run to pass. Returns its report, its processor time and its peak memory in KiB.
fn finish(simulator: Simulator) -> (Value, Duration, u64) {
    let (id, mut peak_kib) = (simulator.0.id(), 0);
    // An exited process has no memory, but keeps its times until it is reaped.
    while let Some((_, rest)) =
        std::fs::read_to_string(format!("/proc/{id}/status")).unwrap().split_once("VmHWM:")
    {
        peak_kib = rest.split_whitespace().next().unwrap().parse().unwrap();
        wait::pause(Duration::from_millis(50));
    }
    let time = processor_time(id);
    (simulator.report(0), time, peak_kib)
}

fn delivered(report: &Value) -> f64 {
    ["down", "up"].iter().map(|way| report[way]["delivered"].as_f64().unwrap()).sum()
}

fn cpu() {
    for protocol in PROTOCOLS {
        for load in ["--messages 100", "--messages 40 --direction both", "--messages 20 --rate 2000"] {
            let mut rounds = [(); ROUNDS].map(|()| {
                let mut service = start();
                let before = processor_time(service.process().id());
                let line = format!("fleet --devices 500 --online 1 --size 1024 --protocol {protocol} {load}");
                let (report, own, _) = finish(Simulator::start(DEVICE_SIM, &service, &line));
                let times = [own, processor_time(service.process().id()) - before];
                let [own_us, gateway_us] = times.map(|time| time.as_secs_f64() * 1e6 / delivered(&report));
                (own_us / gateway_us, own_us, gateway_us)
            });
            rounds.sort_by(|a, b| a.0.total_cmp(&b.0));
            let (ratio, own_us, gateway_us) = rounds[ROUNDS / 2];
            println!(
                "{protocol} {load}: simulator {own_us:.0} µs a message, gateway {gateway_us:.0} µs, ratio {ratio:.2}"
            );
        }
    }
}

fn idle() {
    for protocol in PROTOCOLS {
        for link in ["", "link = { delay = '10ms' }"] {
            let [few, many] = [1_000, 9_000].map(|count| {
                let scenario = format!(
                    "duration = '24s'\n[[devices]]\ncount = {count}\nprotocol = '{protocol}'\nonline = {{ spread = '10s' }}\n{link}\n\
                     [[devices.receive]]\nqueue = 'Q'\nevery = '20s'\nto = '20s'\nreply = 100\n"
                );
                finish(Simulator::run(DEVICE_SIM, &start(), &scenario, &format!("--threshold connected>={count}"))).2
            });
            println!("{protocol} {link}: {:.1} KiB for each connected device", (many - few) as f64 / 8_000.0);
        }
    }
}

fn large() {
    let scenario = "duration = '2m'\nthresholds = ['connected >= 15000']\n\
        [[devices]]\ncount = 100000\nonline = { on = '19s', off = '101s', spread = '15s' }\n\
        [[devices.receive]]\nqueue = 'Q'\nevery = '1m'\n[[devices.send]]\nevery = '2m'\n";
    let (report, time, peak_kib) = finish(Simulator::run(DEVICE_SIM, &start(), scenario, ""));
    println!(
        "100,000 devices: {} messages exact in {:.0} s, {} connected, p99 once online {} ms; simulator {time:.0?} and {} MiB; warnings {}",
        delivered(&report),
        report["seconds"].as_f64().unwrap(),
        report["thresholds"][0]["value"],
        report["down"]["latency"]["p99_ms"],
        peak_kib / 1024,
        report["warnings"],
    );
}
