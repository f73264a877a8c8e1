//! Measures a sharded gateway against a single one, and the cost of adding a member.
//!
//! `cargo bench -p benchmarks --bench sharding [-- [short] [PART]...]`
//!
//! - `hub`: the processor time of a mirrored hub without slots, against that of a mirrored single gateway.
//! - `members`: each member's processor time and memory with 1, 2 and 4 members.
//! - `add`: the longest wait of a message for a connected device while a member is added to 100,000 devices.
//!
//! `short` uses a twentieth of the load. `MQE_PROGRAM` replaces this build. It needs PostgreSQL and HAProxy.

use std::time::{Duration, Instant};

use integration_tests::ha::{Node, Nodes};
use integration_tests::linked::app;
use integration_tests::postgres::{self, Cluster};
use integration_tests::process::processor_time;
use integration_tests::recorders::{Protocol, Recorders};
use integration_tests::rounds::{format_target_result, median};
use integration_tests::service::Service;
use integration_tests::shards::{Layout, Shards};
use integration_tests::{swarm, wait};

const PARTS: [&str; 3] = ["hub", "members", "add"];
const TIMEOUT: Duration = Duration::from_secs(600);
const BYTES: usize = 1024;
const ROOM: &str = "[devices]\ncount_max = 1000000";

fn main() {
    let has = |word: &str| std::env::args().any(|arg| arg == word);
    let is_selected = |part: &str| has(part) || !PARTS.into_iter().any(has);
    let part = if has("short") { 20 } else { 1 };
    let program = std::env::var("MQE_PROGRAM").unwrap_or(env!("CARGO_BIN_EXE_mqe-gateway-measured").into());
    if is_selected("hub") {
        measure_hub(&program, 2_000 / part);
    }
    if is_selected("members") {
        measure_members(&program, 200_000 / part);
    }
    if is_selected("add") {
        measure_add(&program, 100_000 / part);
    }
}

/// Starts members that own all slots, so that the hub only routes.
fn start_routing(program: &str, layout: Layout<'_>) -> Shards {
    let shards = Shards::start(program, layout);
    (1..=layout.members).for_each(|member| shards.add(member));
    shards.members("drain GATE1").assert_success();
    shards
}

fn put(service: &Service, devices: usize, messages: usize) {
    swarm::runtime().block_on(swarm::put_backlog(service, &Vec::from_iter(0..devices), messages, BYTES));
}

/// Puts messages, and waits until the members have them.
fn route(shards: &Shards, devices: usize, messages: usize) {
    put(&shards[0], devices, messages);
    wait::until("empty queues", TIMEOUT, || {
        let report = shards.report();
        report["members"].as_array().unwrap().iter().all(|member| member["queued_at_hub"] == 0).then_some(())
    });
}

fn processor_seconds(node: &mut Node) -> f64 {
    processor_time(node.process().id()).as_secs_f64()
}

fn measure_hub(program: &str, devices: usize) {
    const MESSAGES: usize = 10;
    const ROUNDS: usize = 7;
    let start = || Cluster::start_in(0, postgres::private_folder());
    let one = start();
    let other = start();
    let mut single = Nodes::start_all([Node::new(Service::prepare(program), &one, "a", "")]);
    let mut shards =
        start_routing(program, Layout { members: 1, database: Some(&other), ..Layout::default() });
    let mut rounds = Vec::new();
    for _ in 0..=ROUNDS {
        let before = [&mut single[0], &mut shards[0]].map(processor_seconds);
        put(&single[0], devices, MESSAGES);
        route(&shards, devices, MESSAGES);
        let after = [&mut single[0], &mut shards[0]].map(processor_seconds);
        rounds.push([0, 1].map(|side| (after[side] - before[side]) * 1e6 / (devices * MESSAGES) as f64));
    }
    let median_of = |value: fn(&[f64; 2]) -> f64| median(rounds[1..].iter().map(value).collect());
    let ratio = median_of(|round| round[0] / round[1]);
    println!("{} messages of {BYTES} bytes; medians of {ROUNDS} rounds after a warm-up", devices * MESSAGES);
    println!(
        "  single gateway {:.0} us each, hub {:.0} us each",
        median_of(|it| it[0]),
        median_of(|it| it[1])
    );
    println!(
        "  the hub's messages per processor second are {ratio:.2} times; {}",
        format_target_result(ratio >= 0.5, "0.5")
    );
}

fn measure_members(program: &str, devices: usize) {
    /// Enough messages to fill a member's bounded caches, which an empty member would otherwise lack.
    const WARM_UP: (usize, usize) = (100, 200);
    const MESSAGES: usize = 2;
    println!(
        "{MESSAGES} messages of {BYTES} bytes for each of {devices} offline devices; the mean member, above its start"
    );
    let mut of_one = None;
    for members in [1, 2, 4] {
        let mut shards = start_routing(program, Layout { members, config: ROOM, ..Layout::default() });
        route(&shards, WARM_UP.0 * members, WARM_UP.1);
        let sample = |shards: &mut Shards| {
            let sum = |sum: [f64; 2], node: &mut Node| {
                [sum[0] + processor_seconds(node), sum[1] + node.resident_kib() as f64 / 1024.0]
            };
            shards.gateways[1..].iter_mut().fold([0.0; 2], sum)
        };
        let before = sample(&mut shards);
        route(&shards, devices, MESSAGES);
        // The members write their indexes and return freed memory after a delay.
        wait::pause(Duration::from_secs(12));
        let after = sample(&mut shards);
        let [seconds, mib] = [0, 1].map(|kind| (after[kind] - before[kind]) / members as f64);
        let [one_seconds, one_mib] = *of_one.get_or_insert([seconds, mib]);
        let ratios = [seconds / one_seconds, mib / one_mib].map(|share| share * members as f64);
        let result = format_target_result(ratios.iter().all(|ratio| *ratio <= 1.25), "1.25");
        println!(
            "  {members} members: {seconds:.1} s and {mib:.0} MiB, {ratios:.2?} times the proportion; {result}"
        );
    }
}

fn measure_add(program: &str, devices: usize) {
    const CONNECTED: usize = 300;
    const INTERVAL: Duration = Duration::from_millis(10);
    let database = Cluster::start_in(0, postgres::private_folder());
    let config = "[sharding]\nproxies = ['127.0.0.1']";
    let shards =
        Shards::start(program, Layout { members: 2, config, database: Some(&database), ..Layout::default() });
    shards.add(1);
    route(&shards, devices, 1);
    let proxy = shards.haproxy();
    let recorders = Recorders::default();
    let protocols = [(Protocol::Native, "devices"), (Protocol::Mqtt, "mqtt"), (Protocol::Http, "http")];
    for (number, (protocol, listener)) in protocols.into_iter().cycle().take(CONNECTED).enumerate() {
        recorders.start(&swarm::device_name(devices + number), protocol, proxy.address(listener));
    }
    let mut sender = app(&shards[0]);
    let mut sent = Vec::new();
    // Sends to the connected devices in turn until `is_done`, and returns the longest wait in seconds.
    let mut longest_wait = |is_done: &dyn Fn() -> bool| {
        let first = sent.len();
        while !is_done() {
            for _ in 0..50 {
                let address = format!("PROBE%{}", swarm::device_name(devices + sent.len() % CONNECTED));
                sent.push(Instant::now());
                sender.put_one(&address, "GATE1", "probe").unwrap();
                wait::pause(INTERVAL);
            }
        }
        let arrivals = wait::until("all probes", TIMEOUT, || {
            Some(recorders.arrivals()).filter(|all| all.iter().map(Vec::len).sum::<usize>() == sent.len())
        });
        let waits =
            (first..sent.len()).map(|index| arrivals[index % CONNECTED][index / CONNECTED] - sent[index]);
        waits.max().unwrap_or_default().as_secs_f64()
    };
    let [_warm_up, quiet] = [5, 15].map(|seconds| {
        let started = Instant::now();
        longest_wait(&|| started.elapsed().as_secs() >= seconds)
    });
    let started = Instant::now();
    shards.members(&format!("add M2 --address {} --no-wait", shards.address(2))).assert_success();
    let adding = longest_wait(&|| shards.is_settled());
    let moved = &shards.report()["members"][2]["devices"];
    println!(
        "{devices} mirrored devices with a message each, and {CONNECTED} connected ones that get up to 100 a second"
    );
    println!("  a third member took {moved} devices in {:.0} s", started.elapsed().as_secs_f64());
    let result = format_target_result(adding - quiet <= 5.0, "5 s longer");
    println!("  the longest wait was {adding:.2} s, against {quiet:.2} s before; {result}");
}
