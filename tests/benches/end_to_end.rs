//! Measures the path from an application to online devices: its latency, and its rate over a slow link.
//!
//! `cargo bench -p benchmarks --bench end_to_end [-- [latency] [slow-link]]`
//!
//! - `latency`: percentiles from put to an online device at 1,000 messages a second.
//! - `slow-link`: a remote source and its outbox, with added latency to the queue manager.
//!
//! The data is under `TMPDIR`, which must be on a disk.

use std::process::Command;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use device_sim::device::{Counts, Device, DeviceOptions, NewPut, text_message};
use integration_tests::delay::start_delay_proxy;
use integration_tests::mq::{Mq, persistent};
use integration_tests::rounds::median;
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_wire::{OpenOptions, PutOptions, QMgrName};
use tokio::runtime::Runtime;

const GATEWAY: &str = env!("CARGO_BIN_EXE_mqe-gateway-measured");
const PARTS: [&str; 2] = ["latency", "slow-link"];
const DEVICES: usize = 20;
const APPLICATIONS: usize = 4;
const UNIT_MESSAGES: usize = 50;
const BODY_BYTES: usize = 256;
const ROUNDS: usize = 3;
const PUT_INTERVAL: Duration = Duration::from_millis(1);
const PACED_MESSAGES: usize = 9_000;
const TIMEOUT: Duration = Duration::from_secs(120);

fn main() {
    let has = |word: &str| std::env::args().any(|arg| arg == word);
    let is_selected = |part: &str| has(part) || !PARTS.into_iter().any(has);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    if is_selected("latency") {
        measure_latency(&runtime);
    }
    if is_selected("slow-link") {
        // Each round takes about two seconds.
        for (millis, is_pipelined, messages) in [(1, false, 1_000), (20, false, 100), (20, true, 1_000)] {
            measure_slow_link(&runtime, Duration::from_millis(millis), is_pipelined, messages);
        }
    }
}

/// Measures draining a backlog over a slow link in each direction, in batches of 50.
fn measure_slow_link(runtime: &Runtime, round_trip: Duration, is_pipelined: bool, messages: usize) {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let (proxy, setting) =
        (start_delay_proxy(hq.mq(), round_trip).unwrap(), format!("pipelined_gets = {is_pipelined}"));
    let mut gateway = remote::gateway_at(GATEWAY, proxy, &setting, "");
    gateway.restart();
    gateway.wait_until_source("outbox", "RUNNING");
    let counts = start_devices(runtime, &gateway);
    let rate = |fill: &dyn Fn(), is_drained: &dyn Fn() -> bool| {
        control_source(&gateway, "stop", "STOPPED");
        fill();
        control_source(&gateway, "start", "RUNNING");
        let started = Instant::now();
        wait::until("the end of the backlog", TIMEOUT, || is_drained().then_some(()));
        messages as f64 / started.elapsed().as_secs_f64()
    };
    let (mut source, mut outbox) = (Vec::new(), Vec::new());
    for round in 1..=ROUNDS {
        source.push(rate(&|| put_all(&hq, messages / APPLICATIONS), &|| {
            confirmed_count(&counts) == round * messages
        }));
        outbox.push(rate(&|| runtime.block_on(push(&gateway, messages)), &|| {
            gateway.source("outbox")["waiting"] == 0
        }));
        assert_eq!(hq.depth("DEV.QUEUE.1"), (round * messages) as u64);
    }
    let [source, outbox] = [source, outbox].map(median);
    println!(
        "round trip of {round_trip:?}, {setting}: source {source:.0} messages/s, outbox {outbox:.0} messages/s"
    );
}

/// Runs `sources VERB hq`, and waits until the source and the outbox are in `state`.
fn control_source(gateway: &Service, verb: &str, state: &str) {
    let output = Command::new(GATEWAY).args(["sources", verb, "hq", "--data"]).arg(gateway.data()).output();
    assert!(output.unwrap().status.success());
    ["remote", "outbox"].into_iter().for_each(|kind| gateway.wait_until_source(kind, state));
}

/// Puts messages to the outbox from a new device.
async fn push(gateway: &Service, messages: usize) {
    let name = format!("DEVOUT{}", gateway.source("outbox")["moved"]).parse().unwrap();
    let mut device = Device::open(DeviceOptions::new(gateway.devices().to_string(), name)).await.unwrap();
    let queue = "DEV.QUEUE.1".parse().unwrap();
    let put = |_| NewPut {
        queue,
        queue_manager: QMgrName::BLANK,
        message: text_message(queue, vec![b'x'; BODY_BYTES]),
    };
    device.answer(&[], (0..messages).map(put).collect()).await.unwrap();
    device.flush(TIMEOUT).await.unwrap();
    device.close(Duration::ZERO).await.unwrap();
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
fn put_all(service: &Service, messages: usize) {
    thread::scope(|scope| {
        for _ in 0..APPLICATIONS {
            let (mut app, handles) = open_devices(service);
            scope.spawn(move || {
                for number in 0..messages {
                    let handle = handles[number % DEVICES];
                    app.put(handle, persistent(), PutOptions::SYNCPOINT, vec![b'x'; BODY_BYTES]).unwrap();
                    if (number + 1) % UNIT_MESSAGES == 0 || number + 1 == messages {
                        app.commit().unwrap();
                    }
                }
                app.disconnect().unwrap();
            });
        }
    });
}

/// Connects an application, and opens a queue of each device.
fn open_devices(service: &Service) -> (Mq, Vec<i32>) {
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let open = |device| app.open(&format!("ORDERS%DEV{device:05}"), "GATE1", OpenOptions::OUTPUT).unwrap();
    let handles = (0..DEVICES).map(open).collect();
    (app, handles)
}

/// Measures the latency of persistent puts outside syncpoint. Each message is timed from its scheduled send
/// time until the device's application receives it, so a stalled put also counts against later ones.
fn measure_latency(runtime: &Runtime) {
    let (epoch, service, (sender, arrivals)) = (Instant::now(), Service::start(GATEWAY), mpsc::channel());
    for index in 0..DEVICES {
        let name = format!("DEV{index:05}").parse().unwrap();
        let options = DeviceOptions::new(service.devices().to_string(), name);
        runtime.spawn(record_arrival_times(options, epoch, sender.clone()));
    }
    let [_warm_up, mut times] = [PACED_MESSAGES / 30, PACED_MESSAGES].map(|messages| {
        put_paced(&service, epoch, messages);
        Vec::from_iter((0..messages).map(|_| arrivals.recv_timeout(TIMEOUT).unwrap()))
    });
    times.sort();
    let [p50, p99] = [50, 99].map(|percent| times[times.len() * percent / 100]);
    println!("put to an online device at 1,000 messages/s: p50 {p50:.2?}, p99 {p99:.2?}");
}

fn put_paced(service: &Service, epoch: Instant, messages: usize) {
    let start = epoch.elapsed() + Duration::from_millis(200);
    thread::scope(|scope| {
        for application in 0..APPLICATIONS {
            let (mut app, handles) = open_devices(service);
            scope.spawn(move || {
                for number in (application..messages).step_by(APPLICATIONS) {
                    let due = start + PUT_INTERVAL * number as u32;
                    let mut body = (due.as_nanos() as u64).to_be_bytes().to_vec();
                    body.resize(BODY_BYTES, b'x');
                    wait::pause(due.saturating_sub(epoch.elapsed()));
                    app.put(handles[number % DEVICES], persistent(), PutOptions::NO_SYNCPOINT, body).unwrap();
                }
                app.disconnect().unwrap();
            });
        }
    });
}

async fn record_arrival_times(options: DeviceOptions, epoch: Instant, times: mpsc::Sender<Duration>) {
    let mut device = Device::open(options).await.unwrap();
    while let Ok(Some(received)) = device.next(TIMEOUT).await {
        let due = Duration::from_nanos(u64::from_be_bytes(*received.message.payload.first_chunk().unwrap()));
        times.send(epoch.elapsed() - due).unwrap();
        device.used(&[received.uid]).await.unwrap();
    }
}
