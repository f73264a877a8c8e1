//! Measures the gateway with tens of thousands of devices. Compared variants alternate within one run, and
//! the results are medians. Asserts no timings.
//!
//! `cargo bench -p benchmarks --bench devices [-- [short] [PART]...]`
//!
//! - `idle`: the memory per connected native or MQTT device.
//! - `storm`: all devices at once compared with 50 at a time, and how fairly they are served.
//! - `curve`: the cost of a message with 1,000 to 1,000,000 registered devices.
//! - `tls`: mutual TLS compared with plain connections and with mosquitto, a handshake storm, and memory.
//! - `ordeal`, only if named: a stress test with all faults and five kills of the gateway. Writes a report
//!   and a chart.
//! - `mixed`, only if named: the stress test with native, MQTT and HTTP devices.
//!
//! `short` uses a tenth of the devices. The data is under `TMPDIR`, which must be on a disk for the results
//! to be meaningful.

mod tls;

use std::path::Path;
use std::time::{Duration, Instant};

use integration_tests::broker::Broker;
use integration_tests::rounds::{RoundTimings, format_target_result};
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::swarm::{self, MinimalDevice};
use integration_tests::{fleet_stress, wait};

const GATEWAY: &str = env!("CARGO_BIN_EXE_mqe-gateway-measured");
const PARTS: [&str; 6] = ["mixed", "idle", "storm", "curve", "tls", "ordeal"];
/// The number of messages per device in a round.
const MESSAGES: usize = 10;
const BYTES: usize = 1024;
const CONCURRENCY: usize = 50;
const WINDOW: u32 = 64;
const ROUNDS: usize = 5;
/// The allocator returns the memory freed after a connection storm within ten seconds.
const ALLOCATOR_DECAY: Duration = Duration::from_secs(12);

fn main() {
    let has = |word: &str| std::env::args().any(|arg| arg == word);
    let is_selected = |part: &str| has(part) || !PARTS.into_iter().any(has);
    let part = if has("short") { 10 } else { 1 };
    swarm::runtime().block_on(async {
        if is_selected("idle") {
            measure_idle_memory(10_000 / part).await;
            measure_idle_mqtt_memory(10_000 / part).await;
        }
        if is_selected("storm") {
            measure_storm(10_000 / part).await;
        }
        if is_selected("curve") {
            measure_scaling(1_000 / part).await;
        }
        if is_selected("tls") {
            tls::run(2_000 / part).await;
        }
    });
    for (name, protocol) in [("ordeal", "native"), ("mixed", "mixed")] {
        if has(name) {
            run_stress_test(protocol, 10_000 / part as u64);
        }
    }
}

/// Starts a service and connects each device once. Returns the service, its process id and the devices.
async fn start_fleet(numbers: &[usize]) -> (Service, u32, Vec<MinimalDevice>) {
    let mut service = Service::start(GATEWAY);
    let devices = swarm::drain(MinimalDevice::create_many(&service, numbers, WINDOW), CONCURRENCY, 0).await;
    let id = service.process().id();
    (service, id, devices)
}

async fn measure_idle_memory(count: usize) {
    println!("{count} devices connect at once, take a message each, and wait for more");
    let numbers = Vec::from_iter(0..count);
    let (mut service, _, devices) = start_fleet(&numbers).await;
    let [idle, peak] = idle_memory(&mut service, &numbers, devices).await;
    println!(
        "  {idle:.1} KiB of resident memory each ({peak:.1} at the peak); {}",
        format_target_result(idle <= 16.0, "16 KiB")
    );
}

async fn measure_idle_mqtt_memory(count: usize) {
    println!("{count} MQTT devices connect, subscribe and wait");
    let mut service = Service::prepare(GATEWAY).with_protocols();
    service.restart();
    let (gateway, before) = (Broker(service.mqtt()), service.resident_kib() as f64);
    let subscribe = move |device| gateway.subscribe_device(device);
    let _connected = swarm::map_concurrent(0..count, 10 * CONCURRENCY, subscribe).await;
    wait::pause(ALLOCATOR_DECAY);
    assert_eq!(service.status()["device_connections"], count);
    println!("  {:.1} KiB of resident memory each", (service.resident_kib() as f64 - before) / count as f64);
}

/// Returns the memory per connected device in KiB, when idle and at the peak.
async fn idle_memory(service: &mut Service, numbers: &[usize], devices: Vec<MinimalDevice>) -> [f64; 2] {
    let count = numbers.len();
    swarm::put_backlog(service, numbers, 1, BYTES).await;
    // Restart, because the old process has freed memory that connections could reuse without being measured.
    service.stop().assert_success();
    service.restart();
    let before = service.resident_kib() as f64;
    let _connected = swarm::receive_and_wait(devices, 1).await;
    wait::pause(ALLOCATOR_DECAY);
    assert_eq!(service.status()["device_connections"], count);
    [service.resident_kib(), service.process().peak_kib()].map(|kib| (kib as f64 - before) / count as f64)
}

async fn measure_storm(count: usize) {
    println!("{count} devices connect and drain {MESSAGES} messages of {BYTES} bytes each");
    let (numbers, total) = (Vec::from_iter(0..count), count * MESSAGES);
    let (service, id, mut devices) = start_fleet(&numbers).await;
    let [mut paced, mut storm] = <[RoundTimings; 2]>::default();
    for _ in 0..3 {
        for (rounds, concurrency) in [(&mut paced, CONCURRENCY), (&mut storm, count)] {
            swarm::put_backlog(&service, &numbers, MESSAGES, BYTES).await;
            devices = rounds.time(id, swarm::drain(devices, concurrency, MESSAGES)).await;
        }
    }
    let ratio = storm.micros_per_op(total)[0] / paced.micros_per_op(total)[0];
    println!("{}", paced.row(&format!("{CONCURRENCY} at a time"), total));
    println!(
        "{}; {ratio:.2} x the time; {}",
        storm.row("all at once", total),
        format_target_result(ratio <= 1.5, "1.5 x")
    );

    // A backlog of one window would be delivered by the first response.
    let backlog = 2 * MESSAGES;
    swarm::put_backlog(&service, &numbers, backlog, BYTES).await;
    let min_received =
        swarm::measure_fairness(MinimalDevice::create_many(&service, &numbers, 2), backlog).await;
    let ratio = backlog as f64 / min_received as f64;
    println!(
        "  all connected, windows of 2: when the first had its {backlog} KiB the last had {min_received}: {ratio:.2} x; {}",
        format_target_result(ratio <= 2.0, "2 x")
    );
}

async fn measure_scaling(active: usize) {
    println!(
        "from put to confirm: {MESSAGES} messages for each of {active} devices, picked anew from all in each round"
    );
    let mut fleets = [1, 10, 100, 1_000]
        .map(|times| (times, service_with_devices(active * times), RoundTimings::default()));
    for round in 0..2 * ROUNDS - 1 {
        for (times, service, rounds) in &mut fleets {
            let numbers: Vec<usize> =
                (0..active).map(|index| index * *times + (index + round) * 7 % *times).collect();
            let (id, devices) =
                (service.process().id(), MinimalDevice::create_many(service, &numbers, WINDOW));
            let both = async {
                swarm::put_backlog(service, &numbers, MESSAGES, BYTES).await;
                swarm::drain(devices, CONCURRENCY, MESSAGES).await;
            };
            rounds.time(id, both).await;
        }
    }
    let total = active * MESSAGES;
    let (first, mut worst) = (fleets[0].2.micros_per_op(total), 1.0_f64);
    for (times, service, rounds) in &mut fleets {
        let [time, cpu] = [0, 1].map(|kind| rounds.micros_per_op(total)[kind] / first[kind]);
        worst = worst.max(time).max(cpu);
        let row = rounds.row(&format!("{} registered", active * *times), total);
        let (mib, bar) =
            (service.resident_kib() / 1024, "#".repeat((time * 10.0).round().min(60.0) as usize));
        println!("{row}, {mib:>4} MiB; CPU {cpu:.2} x, time {time:.2} x {bar}");
    }
    println!("  at worst {worst:.2} x; {}", format_target_result(worst <= 2.0, "2 x"));
}

/// Starts a service with `count` registered devices.
fn service_with_devices(count: usize) -> Service {
    let names: Vec<String> = (0..count).map(swarm::device_name).collect();
    let mut service = Service::prepare(GATEWAY).with_config(&format!("[devices]\nlisted = {names:?}\n"));
    service.restart();
    service.stop().assert_success();
    // The devices are in the store by now, and keeping the list would only use memory.
    std::fs::write(service.config_file(), "").unwrap();
    let started = Instant::now();
    service.restart();
    let (seconds, mib) = (started.elapsed().as_secs_f64(), service.resident_kib() / 1024);
    assert_eq!(service.status()["area"]["devices"], count);
    let stored = service.metric("mqe_store_live_bytes") / count as f64;
    println!(
        "  {count} devices without messages: start {seconds:.2} s, {mib} MiB resident, {stored:.0} bytes stored each"
    );
    service
}

fn run_stress_test(protocol: &str, devices: u64) {
    let (seed, results) = (Seed::new("ordeal"), Path::new(env!("CARGO_TARGET_TMPDIR")));
    let run = fleet_stress::run(
        GATEWAY,
        env!("CARGO_BIN_EXE_device-sim-measured"),
        protocol,
        devices,
        seed.number,
        results,
    );
    let peaks_mib: Vec<u64> = run.gateway_peak_kib.iter().map(|kib| kib / 1024).collect();
    println!(
        "{}the service was killed {} times; its most resident memory in each life, MiB: {peaks_mib:?}",
        run.table,
        fleet_stress::KILLS
    );
    println!(
        "the simulator's: {} MiB; fleet.json and fleet.svg are in {}",
        run.simulator_peak_kib / 1024,
        results.display()
    );
}
