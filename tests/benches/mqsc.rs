//! Measures administration at scale. Each result is compared with a baseline from the same run that shows
//! what the host can do. Prints results and ratios, and asserts no timings.
//!
//! | Part | Comparison |
//! |---|---|
//! | Define | Definitions from a script at startup (`--mqsc`), against writing and syncing as many bytes in groups |
//! | runmqsc | Sequential definitions over the admin listener and over the command server, against one TCP round trip and one sync each |
//! | Start | A start with many objects, against that of an empty queue manager |
//! | Display | Puts while all objects are displayed repeatedly, against puts on an idle queue manager. Also reports the memory used |
//!
//! `cargo bench -p integration-tests --bench mqsc [-- [--short]]`. `--short` uses a tenth of the objects. The
//! data directory is under `TMPDIR`, which must be on a disk for the results to be meaningful.

#![expect(clippy::unwrap_used, reason = "benchmarks panic on failure")]

use std::fmt::Write as _;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use integration_tests::mq::Mq;
use integration_tests::ping::{PacketSizes, PingClient, start_echo_server};
use integration_tests::service::Service;
use mq_wire::{Mqmd, OpenOptions, PutOptions};

const GATEWAY: &str = env!("CARGO_BIN_EXE_mqe-gateway-under-test");
/// The size of one journal write under load.
const GROUP_BYTES: usize = 1 << 20;
const SAMPLE_TIME: Duration = Duration::from_secs(2);
/// The sizes of a definition command and its response.
const PING: PacketSizes = PacketSizes { request: 512, response: 256 };

fn main() {
    let short = std::env::args().any(|arg| arg == "--short");
    let (script, singles, many) = if short { (2_000, 200, 10_000) } else { (10_000, 1_000, 100_000) };
    println!("{}", if short { "short: not for comparison" } else { "" });
    let (mut service, empty) = empty_service();
    println!("start of an empty queue manager: {:.2} s", empty.as_secs_f64());
    measure_define(&mut service, script, empty);
    measure_runmqsc(&service, singles);
    measure_start(&mut service, many, empty);
    measure_display(&mut service, many);
}

/// Returns a service with only the default objects, and the time that it takes to start.
fn empty_service() -> (Service, Duration) {
    let mut service = Service::start(GATEWAY);
    service.stop().assert_success();
    let time = restart(&mut service);
    (service, time)
}

fn restart(service: &mut Service) -> Duration {
    let started = Instant::now();
    service.restart();
    started.elapsed()
}

/// Starts the service once with a script of `count` definitions, and returns the time until it was ready.
fn start_with_definitions(service: &mut Service, prefix: &str, count: usize) -> Duration {
    let mut script = String::new();
    for number in 0..count {
        writeln!(script, "DEFINE QLOCAL({prefix}.{number:06}) DESCR('one of many') REPLACE").unwrap();
    }
    let file = service.folder().join("bench.mqsc");
    std::fs::write(&file, script).unwrap();
    let mut command = service.command();
    command.arg("--mqsc").arg(&file).stdout(Stdio::piped()).stderr(Stdio::null());
    service.stop().assert_success();
    let started = Instant::now();
    let mut child = command.spawn().unwrap();
    let mut line = String::new();
    std::io::BufRead::read_line(&mut std::io::BufReader::new(child.stdout.take().unwrap()), &mut line)
        .unwrap();
    let time = started.elapsed();
    assert!(line.starts_with("ready"), "{line}");
    let kill_status = Command::new("kill").arg(child.id().to_string()).status().unwrap();
    assert!(kill_status.success() && child.wait().unwrap().success());
    restart(service);
    time
}

fn measure_define(service: &mut Service, count: usize, empty: Duration) {
    let used = |service: &Service| {
        let store: serde_json::Value = serde_json::from_str(&service.get("/store").1).unwrap();
        store["live_bytes"].as_u64().unwrap()
    };
    let before = used(service);
    let time =
        start_with_definitions(service, "SCRIPT", count).saturating_sub(empty).max(Duration::from_millis(1));
    let bytes = (used(service) - before) as usize / count;
    let mut file = File::create(service.folder().join("floor")).unwrap();
    let (group, started, mut groups) = (vec![b'f'; GROUP_BYTES], Instant::now(), 0);
    while started.elapsed() < SAMPLE_TIME {
        file.write_all(&group).unwrap();
        file.sync_data().unwrap();
        groups += 1;
    }
    let floor = (groups * GROUP_BYTES / bytes) as f64 / started.elapsed().as_secs_f64();
    let rate = count as f64 / time.as_secs_f64();
    println!(
        "{count} definitions of a script: {rate:.0}/s; the disk takes {floor:.0}/s of {bytes} bytes; {:.2} of that (at least 0.1)",
        rate / floor
    );
}

fn measure_runmqsc(service: &Service, count: usize) {
    let mut ping = PingClient::connect(start_echo_server(PING), PING);
    let mut file = File::create(service.folder().join("floor")).unwrap();
    let started = Instant::now();
    let mut rounds = 0;
    while started.elapsed() < SAMPLE_TIME {
        ping.round_trip();
        file.write_all(&[b'f'; 2_000]).unwrap();
        file.sync_data().unwrap();
        rounds += 1;
    }
    let floor = f64::from(rounds) / started.elapsed().as_secs_f64();
    let connect = service.server("DEV.ADMIN.SVRCONN");
    for (route, prefix, args) in [
        ("the admin listener", "BY.ADMIN", vec![]),
        ("the command server", "BY.MESSAGE", vec!["--connect", connect.as_str()]),
    ] {
        let script: String =
            (0..count).map(|number| format!("DEFINE QLOCAL({prefix}.{number:06})\n")).collect();
        let file = service.folder().join("single.mqsc");
        std::fs::write(&file, script).unwrap();
        let started = Instant::now();
        run_script(&service.data(), &args, &file);
        let rate = count as f64 / started.elapsed().as_secs_f64();
        println!(
            "{count} definitions by runmqsc over {route}: {rate:.0}/s; a ping-pong and a sync each: {floor:.0}/s; {:.2} of that (at least 0.3)",
            rate / floor
        );
    }
}

fn run_script(data: &Path, args: &[&str], script: &Path) {
    let mut command = Command::new(GATEWAY);
    command.args(["runmqsc", "-e", "-f"]).arg(script).args(args).arg("--data").arg(data);
    assert!(command.stdout(Stdio::null()).status().unwrap().success());
}

fn measure_start(service: &mut Service, many: usize, empty: Duration) {
    start_with_definitions(service, "MANY", many);
    service.stop().assert_success();
    let full = restart(service);
    println!(
        "start with {many} objects: {:.2} s (at most {:.2} s: three times the empty one and a second)",
        full.as_secs_f64(),
        3.0 * empty.as_secs_f64() + 1.0
    );
}

fn measure_display(service: &mut Service, many: usize) {
    let before = service.resident_kib();
    let quiet = put_p99(service, SAMPLE_TIME);
    let script = service.folder().join("display.mqsc");
    std::fs::write(&script, "DISPLAY QLOCAL(*) ALL\n").unwrap();
    let (data, done) = (service.data(), AtomicBool::new(false));
    let (busy, rounds) = std::thread::scope(|scope| {
        let (data, done, script) = (&data, &done, &script);
        let displays = scope.spawn(move || {
            let mut rounds = 0;
            while !done.load(Ordering::Relaxed) {
                run_script(data, &[], script);
                rounds += 1;
            }
            rounds
        });
        let busy = put_p99(service, 3 * SAMPLE_TIME);
        done.store(true, Ordering::Relaxed);
        (busy, displays.join().unwrap())
    });
    let after = service.resident_kib();
    println!(
        "puts while {many} queues are displayed ({rounds} times): p99 {:.0} us, else {:.0} us; {:.1} times (at most 3); memory {} MiB more",
        busy.as_secs_f64() * 1e6,
        quiet.as_secs_f64() * 1e6,
        busy.as_secs_f64() / quiet.as_secs_f64(),
        after.saturating_sub(before) / 1024
    );
}

/// Returns the 99th percentile latency of sequential non-persistent puts.
fn put_p99(service: &Service, span: Duration) -> Duration {
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let handle = app.open("DEV.QUEUE.1", "", OpenOptions::INPUT_SHARED | OpenOptions::OUTPUT).unwrap();
    let (started, mut times) = (Instant::now(), Vec::new());
    while started.elapsed() < span {
        let one = Instant::now();
        app.put(handle, Mqmd::default(), PutOptions::NO_SYNCPOINT, vec![b'x'; 256]).unwrap();
        times.push(one.elapsed());
        app.get(handle, mq_wire::GetOptions::NO_SYNCPOINT, Duration::ZERO).unwrap();
    }
    times.sort_unstable();
    times[times.len() * 99 / 100]
}
