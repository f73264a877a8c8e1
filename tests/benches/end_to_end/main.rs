//! Measures the path from an application's put to a device's confirm, through a gateway process, compared
//! with a bare TCP round trip of 64 bytes in the same run. It prints results and ratios, and asserts no
//! timings. The parts are:
//!
//! - The default configuration, with the gateway's CPU time for each thread.
//! - A chain of five exits compared with no exits, in alternating rounds.
//! - Applications on another queue manager, whose transmission queue the gateway drains as an MQ client, with
//!   added latency between the two.
//!
//! `cargo bench -p integration-tests --bench end_to_end [-- short]`. The short form sends a fifth of the
//! messages and takes a minute or two. The data directory is under `TMPDIR`, which must be on a disk for the
//! results to be meaningful.
//!
//! The arguments `baseline`, `slow-link` and `latency` run the comparisons with another build instead.

#![expect(clippy::unwrap_used, reason = "benchmarks panic on failure")]

mod baseline;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use device_sim::device::{Counts, Device, DeviceOptions};
use integration_tests::delay::start_delay_proxy;
use integration_tests::mq::{Mq, persistent};
use integration_tests::ping::{PacketSizes, PingClient, start_echo_server};
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_client::ConnectOptions;
use mq_wire::{OpenOptions, PutOptions};
use tokio::runtime::Runtime;

const GATEWAY: &str = env!("CARGO_BIN_EXE_mqe-gateway-under-test");
const DEVICES: usize = 20;
const APPLICATIONS: usize = 4;
const ROUNDS: usize = 5;
/// The number of messages per application in a round.
const MESSAGES: usize = 2_500;
/// The divisor for all message counts in the short form.
const SHORT_DIVISOR: usize = 5;
const UNIT_MESSAGES: usize = 50;
const BODY_BYTES: usize = 256;
/// The number of messages per latency round. Each is put after the previous one is confirmed.
const LATENCY_SAMPLES: usize = 50;
const PING_BYTES: usize = 64;
const PING: PacketSizes = PacketSizes { request: PING_BYTES, response: PING_BYTES };
const PING_SLICE: Duration = Duration::from_millis(250);
/// Each added round-trip time between the gateway and the queue manager, with its number of messages per
/// application in a round.
const LATENCIES: [(Duration, usize); 3] =
    [(Duration::ZERO, MESSAGES), (Duration::from_millis(1), 250), (Duration::from_millis(20), 25)];
/// The number of rounds in the exit comparison. `EXIT_ROUND_MESSAGES` is the number of messages per
/// application in each.
const EXIT_ROUNDS: usize = 9;
const EXIT_ROUND_MESSAGES: usize = 1_500;
/// Five cheap exits, typical of a fleet, with their data.
const EXITS: [(&str, &str); 5] = [
    ("destination-rewrite", ""),
    ("access-list", "allow_devices=DEV* deny_queues=ADMIN*|SYSTEM*"),
    ("size-limit", "max=4096"),
    ("header-stamp", "identity=\"VIA GATE1\""),
    ("rate-limit", "per_second=1000000"),
];
const TIMEOUT: Duration = Duration::from_secs(120);

/// The total count and time of several rounds.
#[derive(Debug, Default)]
struct Totals {
    count: usize,
    time: Duration,
}

impl Totals {
    fn add(&mut self, count: usize, time: Duration) {
        self.count += count;
        self.time += time;
    }

    fn per_second(&self) -> f64 {
        self.count as f64 / self.time.as_secs_f64()
    }

    fn micros(&self) -> f64 {
        1e6 / self.per_second()
    }
}

/// A function that returns the queue and queue manager names that address a device's queue.
type Destination = fn(usize) -> (String, String);

/// Addresses a device through the destination rewrite, which needs one definition for all devices.
fn rewritten_destination(device: usize) -> (String, String) {
    (format!("ORDERS%DEV{device:05}"), "GATE1".to_owned())
}

/// Addresses a device through its own remote queue definition.
fn defined_destination(device: usize) -> (String, String) {
    ("ORDERS".to_owned(), format!("DEV{device:05}"))
}

/// The connection options, addressing and put options of the applications.
struct Applications {
    options: ConnectOptions,
    destination: Destination,
    put_options: PutOptions,
}

impl Applications {
    fn new(service: &Service) -> Self {
        let options = service.connect_options("DEV.APP.SVRCONN");
        Self { options, destination: rewritten_destination, put_options: PutOptions::SYNCPOINT }
    }

    fn open(&self, app: &mut Mq, device: usize) -> i32 {
        let (queue, queue_manager) = (self.destination)(device);
        app.open(&queue, &queue_manager, OpenOptions::OUTPUT).unwrap()
    }
}

fn main() {
    let divisor = if std::env::args().any(|arg| arg == "short") { SHORT_DIVISOR } else { 1 };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    if baseline::run_selected(&runtime) {
        return;
    }
    let mut service = Service::start(GATEWAY);
    let counts = start_devices(&runtime, &service);
    let confirmed = || confirmed_count(&counts);
    let mut single = Totals::default();
    let applications = Applications::new(&service);
    let mut ping = PingClient::connect(start_echo_server(PING), PING);
    warm_up(&applications, &counts);

    let (syncs, threads) = (sync_count(&service), thread_millis(service.process().id()));
    let (mut ping_pong, stream) = measure_rounds(&mut ping, &applications, &counts, MESSAGES / divisor);
    let stream_syncs = sync_count(&service) - syncs;
    let stream_threads = thread_millis(service.process().id());
    for _ in 0..ROUNDS {
        ping_pong.add(ping.round_trips_for(PING_SLICE), PING_SLICE);
        single.add(LATENCY_SAMPLES, measure_latency(&applications, confirmed));
    }

    println!(
        "TCP ping-pong, {PING_BYTES} bytes: {:.0}/s, {:.1} us each",
        ping_pong.per_second(),
        ping_pong.micros()
    );
    println!(
        "put to confirm, {BODY_BYTES} bytes, persistent, units of {UNIT_MESSAGES}, {APPLICATIONS} applications, {DEVICES} devices: \
         {:.0} messages/s, {:.1} us each, {:.2} ping-pongs each ({:.3} messages each ping-pong), {:.4} syncs each",
        stream.per_second(),
        stream.micros(),
        stream.micros() / ping_pong.micros(),
        ping_pong.micros() / stream.micros(),
        stream_syncs as f64 / stream.count as f64
    );
    println!(
        "put to confirm, one by one: {:.0}/s, {:.0} us each, {:.1} ping-pongs each",
        single.per_second(),
        single.micros(),
        single.micros() / ping_pong.micros()
    );
    println!("processor time of the gateway's threads in the stream:");
    for (name, after) in stream_threads {
        let used = after - threads.get(&name).copied().unwrap_or(0);
        println!("  {name:<16} {used:>6} ms {:>7.2} us a message", used as f64 * 1e3 / stream.count as f64);
    }
    service.stop();
    compare_exits(&runtime, EXIT_ROUND_MESSAGES / divisor);
    for (latency, messages) in LATENCIES {
        measure_remote_source(&runtime, &mut ping, latency, messages / divisor, &stream);
    }
}

/// Compares five exits with none. With exits, one definition serves all devices through the rewrite. Without
/// them, each device has its own definition. The variants alternate, so that other load on the host affects
/// both.
fn compare_exits(runtime: &Runtime, messages: usize) {
    let five = EXITS.map(|(kind, data)| format!("[[exit]]\nkind = \"{kind}\"\ndata = '{data}'\n")).concat();
    let define = |device| format!("DEFINE QREMOTE(DEV{device:05}) RQMNAME(DEV{device:05}) XMITQ(GATE1)\n");
    let definitions: String = (0..DEVICES).map(define).collect();
    let mut sides = [
        ("exit = []", defined_destination as Destination, definitions),
        (&five, rewritten_destination, String::new()),
    ]
    .map(|(config, destination, definitions)| {
        let service = Service::prepare(GATEWAY).with_config(config);
        let script = service.folder().join("devices.mqsc");
        std::fs::write(&script, definitions).unwrap();
        let mut service = service.with_args(&["--mqsc", &script.display().to_string()]);
        service.restart();
        let counts = start_devices(runtime, &service);
        let applications = Applications { destination, ..Applications::new(&service) };
        warm_up(&applications, &counts);
        (service, applications, counts, Vec::new())
    });
    for _ in 0..EXIT_ROUNDS {
        for (_, applications, counts, micros) in &mut sides {
            micros.push(measure_round(applications, counts, messages).micros());
        }
    }
    let [none, five] = sides.map(|(mut service, .., mut micros)| {
        service.stop();
        micros.sort_by(f64::total_cmp);
        micros[EXIT_ROUNDS / 2]
    });
    println!(
        "put to confirm, median of {EXIT_ROUNDS}: {none:.1} us each without exits, {five:.1} us with five: {:.1} % more",
        (five / none - 1.0) * 100.0
    );
}

/// Measures put to confirm with the applications on another queue manager, in batches of 50.
fn measure_remote_source(
    runtime: &Runtime,
    ping: &mut PingClient,
    latency: Duration,
    messages: usize,
    local: &Totals,
) {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let address = if latency.is_zero() { hq.mq() } else { start_delay_proxy(hq.mq(), latency).unwrap() };
    let mut gateway = remote::gateway_at(GATEWAY, address, "batch_messages_max = 50", "");
    gateway.restart();
    let counts = start_devices(runtime, &gateway);
    let applications = Applications::new(&hq);
    warm_up(&applications, &counts);
    let (ping_pong, stream) = measure_rounds(ping, &applications, &counts, messages);
    println!(
        "put to confirm from another queue manager, round trips to it {} ms longer: {:.0} messages/s, {:.1} us each, \
         {:.2} ping-pongs each ({:.3} messages each ping-pong), {:.2} of the local rate",
        latency.as_millis(),
        stream.per_second(),
        stream.micros(),
        stream.micros() / ping_pong.micros(),
        ping_pong.micros() / stream.micros(),
        stream.per_second() / local.per_second()
    );
    gateway.stop();
    hq.stop();
}

/// Starts devices that receive all their messages, and returns their shared counters.
fn start_devices(runtime: &Runtime, service: &Service) -> Arc<Counts> {
    let counts = Arc::new(Counts::default());
    for index in 0..DEVICES {
        let options = DeviceOptions {
            counts: Arc::clone(&counts),
            ..DeviceOptions::new(service.devices().to_string(), format!("DEV{index:05}").parse().unwrap())
        };
        runtime.spawn(run_device(options));
    }
    counts
}

fn confirmed_count(counts: &Counts) -> usize {
    usize::try_from(counts.confirmed.load(Ordering::Relaxed)).unwrap()
}

/// Sends a first batch, so that everything that is created on first use exists before the measurement.
fn warm_up(applications: &Applications, counts: &Counts) {
    put_all(applications, UNIT_MESSAGES);
    wait::until("the first messages", TIMEOUT, || {
        (confirmed_count(counts) == APPLICATIONS * UNIT_MESSAGES).then_some(())
    });
}

/// Runs rounds of `messages` messages per application, each preceded by a period of TCP round trips. Returns
/// the totals for the round trips and for the messages.
fn measure_rounds(
    ping: &mut PingClient,
    applications: &Applications,
    counts: &Counts,
    messages: usize,
) -> (Totals, Totals) {
    let (mut ping_pong, mut all) = <(Totals, Totals)>::default();
    for _ in 0..ROUNDS {
        ping_pong.add(ping.round_trips_for(PING_SLICE), PING_SLICE);
        let round = measure_round(applications, counts, messages);
        all.add(round.count, round.time);
    }
    (ping_pong, all)
}

/// Times `messages` messages per application, from put to confirm.
fn measure_round(applications: &Applications, counts: &Counts, messages: usize) -> Totals {
    let (before, started) = (confirmed_count(counts), Instant::now());
    put_all(applications, messages);
    let count = APPLICATIONS * messages;
    wait::until("all confirms", TIMEOUT, || (confirmed_count(counts) == before + count).then_some(()));
    Totals { count, time: started.elapsed() }
}

/// Runs a device that receives and confirms messages forever.
async fn run_device(options: DeviceOptions) {
    let mut device = Device::open(options).await.unwrap();
    loop {
        let Some(first) = device.next(TIMEOUT).await.unwrap() else { continue };
        let more = std::iter::from_fn(|| device.try_next());
        let uids: Vec<_> = std::iter::once(first).chain(more).map(|message| message.uid).collect();
        device.used(&uids).await.unwrap();
    }
}

/// Puts `messages` messages from each application, round robin to all devices.
fn put_all(applications: &Applications, messages: usize) {
    thread::scope(|scope| {
        for _ in 0..APPLICATIONS {
            scope.spawn(|| {
                let mut app = Mq::connect(&applications.options).unwrap();
                let handles: Vec<i32> =
                    (0..DEVICES).map(|device| applications.open(&mut app, device)).collect();
                for number in 0..messages {
                    let handle = handles[number % DEVICES];
                    app.put(handle, persistent(), applications.put_options, vec![b'x'; BODY_BYTES]).unwrap();
                    if (number + 1) % UNIT_MESSAGES == 0 || number + 1 == messages {
                        app.commit().unwrap();
                    }
                }
                app.disconnect().unwrap();
            });
        }
    });
}

/// Puts one message at a time, waiting for each confirm, and returns the total time.
fn measure_latency(applications: &Applications, confirmed: impl Fn() -> usize) -> Duration {
    let mut app = Mq::connect(&applications.options).unwrap();
    let handle = applications.open(&mut app, 0);
    let before = confirmed();
    let started = Instant::now();
    for number in 0..LATENCY_SAMPLES {
        app.put(handle, persistent(), PutOptions::NO_SYNCPOINT, vec![b'x'; BODY_BYTES]).unwrap();
        // Spin, because a sleep would be longer than the time being measured.
        while confirmed() <= before + number {
            assert!(started.elapsed() < TIMEOUT, "a message is not confirmed");
            thread::yield_now();
        }
    }
    let time = started.elapsed();
    app.disconnect().unwrap();
    time
}

/// Returns the number of syncs since the store started.
fn sync_count(service: &Service) -> u64 {
    service.status()["store"]["syncs"].as_u64().unwrap()
}

/// Returns the CPU time by thread name, in milliseconds. See proc(5): fields 14 and 15 of `stat`, in
/// hundredths of a second.
fn thread_millis(process: u32) -> BTreeMap<String, u64> {
    let mut millis = BTreeMap::new();
    for task in std::fs::read_dir(Path::new("/proc").join(process.to_string()).join("task")).unwrap() {
        let stat = std::fs::read_to_string(task.unwrap().path().join("stat")).unwrap_or_default();
        let Some((prefix, rest)) = stat.rsplit_once(") ") else { continue };
        let name = prefix.split_once('(').unwrap().1;
        let ticks: u64 = rest.split(' ').skip(11).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum();
        *millis.entry(name.to_owned()).or_default() += ticks * 10;
    }
    millis
}
