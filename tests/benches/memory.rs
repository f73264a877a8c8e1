//! Measures the cost of a backlog: resident memory, the time from startup to the first delivery, and disk
//! space after a drain.
//!
//! `cargo bench -p benchmarks --bench memory [-- [short] [backlog] [rebuild] [disk]]`
//!
//! - `backlog`: 100,000 devices with 1 million waiting messages, and then with 10 million. It needs about 12
//!   GB of disk.
//! - `rebuild`: the peak memory of a start with 2 million waiting messages, with and without `index/`.
//! - `disk`: the disk space still in use after 1 GiB of messages was stored and drained.
//!
//! `short` uses a tenth of each. The data is under `TMPDIR`, which must be on a disk.

use std::path::Path;
use std::time::{Duration, Instant};

use integration_tests::service::Service;
use integration_tests::swarm::{self, MinimalDevice};
use integration_tests::wait;

const GATEWAY: &str = env!("CARGO_BIN_EXE_mqe-gateway-measured");
const PARTS: [&str; 3] = ["backlog", "rebuild", "disk"];
const BODY_BYTES: usize = 256;
const STARTS: usize = 5;
/// The idle time before a measurement. It exceeds the ten seconds within which jemalloc returns freed pages,
/// and after which the journal deletes its spare segments.
const SETTLE_TIME: Duration = Duration::from_secs(15);
const MIB: f64 = (1 << 20) as f64;

fn main() {
    let has = |word: &str| std::env::args().any(|arg| arg == word);
    let is_selected = |part: &str| has(part) || !PARTS.into_iter().any(has);
    let part = if has("short") { 10 } else { 1 };
    swarm::runtime().block_on(async {
        if is_selected("backlog") {
            measure_backlog(100_000 / part).await;
        }
        if is_selected("rebuild") {
            for devices in [100_000, 1_000] {
                measure_rebuild(devices / part, 2_000_000 / devices).await;
            }
        }
        if is_selected("disk") {
            measure_disk_usage(10_000 / part).await;
        }
    });
}

async fn measure_backlog(devices: usize) {
    println!(
        "{devices} offline devices, messages of {BODY_BYTES} bytes put round robin; medians of {STARTS} starts"
    );
    let (mut service, numbers) = (Service::start(GATEWAY), Vec::from_iter(0..devices));
    // Each device is drained at most once, and neighbours are not drained together.
    let mut unused = (0..devices).map(|number| number * 997 % devices);
    let (mut stored, mut results) = (0, Vec::new());
    for per_device in [10, 100] {
        let started_at = Instant::now();
        for _ in stored..per_device {
            swarm::put_backlog(&service, &numbers, 1, BODY_BYTES).await;
        }
        let rate = ((per_device - stored) * devices) as f64 / started_at.elapsed().as_secs_f64();
        stored = per_device;
        wait::pause(SETTLE_TIME);
        let [after_work, peak] =
            [service.resident_kib(), service.process().peak_kib()].map(|kib| kib as f64 / 1024.0);
        let mut starts = Vec::new();
        for device in unused.by_ref().take(STARTS) {
            service.stop().assert_success();
            starts.push(time_first_delivery(&mut service, device, per_device).await);
        }
        starts.sort_by(f64::total_cmp);
        let after_start = service.resident_kib() as f64 / 1024.0;
        let (sled, runs) = (service.metric("mqe_sled_disk_bytes") / MIB, service.metric("mqe_sled_runs"));
        // Kill an active store: some devices have drained, and new messages are not flushed yet.
        let drained: Vec<usize> = unused.by_ref().take(devices / 100).collect();
        let started_at = Instant::now();
        swarm::drain(MinimalDevice::create_many(&service, &drained, 64), 50, per_device).await;
        let drain_rate = (drained.len() * per_device) as f64 / started_at.elapsed().as_secs_f64();
        swarm::put_backlog(&service, &drained, per_device, BODY_BYTES).await;
        service.kill();
        let after_kill = time_first_delivery(&mut service, drained[0], per_device).await;
        let start = starts[STARTS / 2];
        println!(
            "  {} messages: put at {rate:.0}/s, drained from sled at {drain_rate:.0}/s; sled has {sled:.0} MiB in {runs} runs\n    \
             resident MiB: {after_work:.0} after the puts (peak {peak:.0}), {after_start:.0} just after a start\n    \
             seconds to the first delivery: {start:.2} after a clean stop, {after_kill:.2} after a kill",
            per_device * devices
        );
        results.push([after_work, after_start, start, after_kill]);
    }
    let [work, started, start, kill] = std::array::from_fn(|kind| results[1][kind] / results[0][kind]);
    println!(
        "  ten times the backlog: memory {work:.2} x after the puts and {started:.2} x after a start (target 2); \
         start {start:.2} x (target 2), after a kill {kill:.2} x"
    );
}

async fn measure_rebuild(devices: usize, per_device: usize) {
    let (mut service, numbers) = (Service::start(GATEWAY), Vec::from_iter(0..devices));
    for _ in 0..20 {
        swarm::put_backlog(&service, &numbers, per_device / 20, BODY_BYTES).await;
    }
    // Wait for compaction to finish, because it would inflate the results of the normal start.
    let mut written = -1.0;
    while std::mem::replace(&mut written, service.metric("mqe_store_written_bytes_total")) < written {
        wait::pause(SETTLE_TIME);
    }
    let [(normal, normal_s), (rebuilt, rebuilt_s)] = [true, false].map(|has_index| {
        service.stop().assert_success();
        if !has_index {
            std::fs::remove_dir_all(service.data().join("index")).unwrap();
        }
        let started_at = Instant::now();
        service.restart();
        let seconds = started_at.elapsed().as_secs_f64();
        // The indexer merges its runs in the background.
        wait::pause(SETTLE_TIME);
        (service.process().peak_kib() as f64 / 1024.0, seconds)
    });
    swarm::drain(MinimalDevice::create_many(&service, &[0], 100), 1, per_device).await;
    println!(
        "{} messages for {devices} devices: a start peaks at {normal:.0} MiB and is ready after {normal_s:.2} s; \
         without the index {rebuilt:.0} MiB and {rebuilt_s:.2} s, {:.2} x the memory (target 2)",
        devices * per_device,
        rebuilt / normal
    );
}

/// Starts the service, and returns the seconds until a device has received and confirmed its messages.
async fn time_first_delivery(service: &mut Service, device: usize, messages: usize) -> f64 {
    let started_at = Instant::now();
    service.restart();
    swarm::drain(MinimalDevice::create_many(service, &[device], 100), 1, messages).await;
    started_at.elapsed().as_secs_f64()
}

async fn measure_disk_usage(devices: usize) {
    const MESSAGES_PER_DEVICE: usize = 105;
    const BYTES: usize = 1024;
    let (service, numbers) = (Service::start(GATEWAY), Vec::from_iter(0..devices));
    let bodies = (devices * MESSAGES_PER_DEVICE * BYTES) as f64;
    println!("{:.0} MiB of messages for {devices} devices are stored and drained", bodies / MIB);
    let row = |when: &str| {
        let [all, sled, history] =
            ["", "index", "history"].map(|folder| disk_bytes(&service.data().join(folder)));
        let (share, [store, sled, history]) =
            ((all - history) / bodies, [all - history, sled, history].map(|bytes| bytes / MIB));
        println!(
            "  {when}: {store:.0} MiB, {:.1} % of the bodies, {sled:.0} MiB of it sled; history {history:.0} MiB",
            share * 100.0
        );
    };
    for _ in 0..MESSAGES_PER_DEVICE / 5 {
        swarm::put_backlog(&service, &numbers, 5, BYTES).await;
    }
    wait::pause(SETTLE_TIME);
    row("stored");
    swarm::drain(MinimalDevice::create_many(&service, &numbers, 64), 50, MESSAGES_PER_DEVICE).await;
    wait::pause(2 * SETTLE_TIME);
    row("30 s after the drain (target 10 %)");
}

/// Returns the allocated size of a file or directory, in bytes.
fn disk_bytes(path: &Path) -> f64 {
    use std::os::unix::fs::MetadataExt;
    match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| disk_bytes(&entry.unwrap().path())).sum(),
        Err(_) => path.metadata().map_or(0.0, |file| file.blocks() as f64 * 512.0),
    }
}
