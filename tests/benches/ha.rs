//! Measures takeovers and the size of the database. The `compare` benchmark has the mirrored ingest rate.
//!
//! `cargo bench -p benchmarks --bench ha [-- [short] [PART]...]`
//!
//! - `takeover`: the time from a kill until the standby is ready, with 1 million waiting messages, compared
//!   with ordinary restarts.
//! - `size`, only if named: the size of the schema under a steady load for 20 minutes.
//!
//! `short` uses a twentieth of the messages and of the time. The data is under `TMPDIR`, which must be on a
//! disk and needs about 12 GB.

use std::time::{Duration, Instant};

use integration_tests::ha::{Node, Nodes, Role};
use integration_tests::postgres::Cluster;
use integration_tests::rounds::{format_target_result, median};
use integration_tests::service::Service;
use integration_tests::swarm::{self, MinimalDevice};
use integration_tests::wait;

const GATEWAY: &str = env!("CARGO_BIN_EXE_mqe-gateway-measured");
const PARTS: [&str; 2] = ["takeover", "size"];
const SCHEMA: &str = "mqe_gate1";
/// The default duration of the active node's lease.
const LEASE: Duration = Duration::from_secs(10);
const BYTES: usize = 1024;
const MIB: f64 = (1 << 20) as f64;

fn main() {
    let has = |word: &str| std::env::args().any(|arg| arg == word);
    let is_selected = |part: &str| has(part) || !PARTS.into_iter().any(has);
    let part = if has("short") { 20 } else { 1 };
    swarm::runtime().block_on(async {
        if is_selected("takeover") {
            measure_takeover(100_000 / part).await;
        }
        if has("size") {
            measure_schema_size(Duration::from_secs(30) / part as u32).await;
        }
    });
}

/// Starts a database with `replicas` replicas, and a gateway with `nodes` nodes.
fn start(replicas: usize, nodes: usize) -> (Cluster, Nodes) {
    let cluster = Cluster::start_in(replicas, integration_tests::postgres::private_folder());
    // A lagging replica must be able to catch up.
    cluster.set(0, "wal_keep_size", "2GB");
    let config = format!("[ha]\nlease_ms = {}", LEASE.as_millis());
    let node = |name: char| Node::new(Service::prepare(GATEWAY), &cluster, &name.to_string(), &config);
    let nodes = Nodes::start_all(('a'..='z').take(nodes).map(node));
    (cluster, nodes)
}

fn query_number(cluster: &Cluster, query: &str) -> f64 {
    cluster.sql(0, query).parse().unwrap()
}

/// Returns the size of the schema including its indexes, and the total size of the files stored in it, in
/// bytes.
fn schema_bytes(cluster: &Cluster) -> [f64; 2] {
    let tables = format!("pg_class WHERE relnamespace = '{SCHEMA}'::regnamespace AND relkind = 'r'");
    [format!("pg_total_relation_size(oid)) FROM {tables}"), format!("length) FROM {SCHEMA}.file")]
        .map(|sum| query_number(cluster, &format!("SELECT sum({sum}")))
}

fn time_seconds(work: impl FnOnce()) -> f64 {
    let started = Instant::now();
    work();
    started.elapsed().as_secs_f64()
}

async fn measure_takeover(devices: usize) {
    const MESSAGES_PER_DEVICE: usize = 10;
    const BODY_BYTES: usize = 256;
    const ROUNDS: usize = 3;
    let (cluster, mut nodes) = start(1, 2);
    let numbers = Vec::from_iter(0..devices);
    println!(
        "{} messages of {BODY_BYTES} bytes wait for {devices} devices; medians of {ROUNDS}",
        devices * MESSAGES_PER_DEVICE
    );
    let fill = async |service: &Service| {
        for _ in 0..MESSAGES_PER_DEVICE {
            swarm::put_backlog(service, &numbers, 1, BODY_BYTES).await;
        }
    };
    // Runs before each stop, so that the stop interrupts an active store. It also verifies that the messages
    // are present.
    let work = async |service: &Service, round: usize| {
        let subset = &numbers[round * devices / 100..][..devices / 100];
        swarm::drain(MinimalDevice::create_many(service, subset, 64), 50, MESSAGES_PER_DEVICE).await;
        swarm::put_backlog(service, subset, MESSAGES_PER_DEVICE, BODY_BYTES).await;
    };

    let mut local = Service::start(GATEWAY);
    fill(&local).await;
    let [mut after_kill, mut after_stop, mut takeovers] = <[Vec<f64>; 3]>::default();
    for round in 0..ROUNDS {
        work(&local, 2 * round).await;
        local.kill();
        after_kill.push(time_seconds(|| local.restart()));
        work(&local, 2 * round + 1).await;
        local.stop().assert_success();
        after_stop.push(time_seconds(|| local.restart()));
    }
    drop(local);
    let [after_kill, after_stop] = [after_kill, after_stop].map(median);
    println!(
        "  restart on the local store: {after_kill:.2} s after a kill, {after_stop:.2} s after a clean stop"
    );

    fill(&nodes[0]).await;
    let [schema, live] = schema_bytes(&cluster).map(|bytes| bytes / MIB);
    println!("  the schema has {schema:.0} MiB for {live:.0} MiB of files");
    for round in 0..ROUNDS {
        let (active, standby) = (round % 2, 1 - round % 2);
        work(&nodes[active], round).await;
        takeovers.push(time_seconds(|| {
            nodes[active].kill();
            nodes[standby].wait_until(Role::Active);
        }));
        nodes[active].start();
        nodes[active].wait_until(Role::Standby);
    }
    work(&nodes[ROUNDS % 2], ROUNDS).await;
    let (takeover, lease) = (median(takeovers.clone()), LEASE.as_secs_f64());
    println!(
        "  from the kill until the standby is ready: {takeover:.2} s, of {takeovers:.2?}; the lease is {lease} s"
    );
    for (cause, restart) in [("a kill", after_kill), ("a clean stop", after_stop)] {
        let target = lease + 2.0 * restart;
        println!(
            "  lease + 2 x restart after {cause}; {}",
            format_target_result(takeover <= target, &format!("{target:.2} s"))
        );
    }
}

async fn measure_schema_size(interval: Duration) {
    const SAMPLES: usize = 40;
    const DEVICES: usize = 50;
    const MESSAGES_PER_DEVICE: usize = 10;
    let (cluster, nodes) = start(0, 1);
    let (gateway, numbers) = (&nodes[0], Vec::from_iter(0..DEVICES));
    println!("each second, {} messages of {BYTES} bytes are put and drained", DEVICES * MESSAGES_PER_DEVICE);
    println!("  seconds  written MiB  schema MiB  files MiB  live MiB");
    let (mut devices, mut sizes) = (MinimalDevice::create_many(gateway, &numbers, 64), Vec::new());
    let (started, mut next) = (Instant::now(), Instant::now());
    for sample in 1..=SAMPLES as u32 {
        while started.elapsed() < interval * sample {
            swarm::put_backlog(gateway, &numbers, MESSAGES_PER_DEVICE, BYTES).await;
            devices = swarm::receive(devices, DEVICES, MESSAGES_PER_DEVICE).await;
            next += Duration::from_secs(1);
            wait::pause(next.saturating_duration_since(Instant::now()));
        }
        let [schema, files] = schema_bytes(&cluster).map(|bytes| bytes / MIB);
        let [written, live] =
            ["mqe_store_written_bytes_total", "mqe_store_live_bytes"].map(|name| gateway.metric(name) / MIB);
        println!(
            "  {:>7} {written:>12.0} {schema:>11.0} {files:>10.0} {live:>9.1}",
            started.elapsed().as_secs()
        );
        sizes.push(schema);
    }
    // Vacuuming makes the size a sawtooth curve, so compare the peaks.
    let peak = |sizes: &[f64]| sizes.iter().copied().fold(0.0, f64::max);
    let (first, second) = (peak(&sizes[..SAMPLES / 2]), peak(&sizes[SAMPLES / 2..]));
    println!(
        "  the schema peaked at {first:.0} MiB in the first half and {second:.0} MiB in the second: {:.2} x, where steady \
         growth gives 2; {}",
        second / first,
        format_target_result(second <= 1.2 * first, "1.2 x")
    );
}
