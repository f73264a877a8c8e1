//! Benchmarks that compare this build with a baseline binary, named by `MQE_BASELINE=PROGRAM`, in alternating
//! rounds of one run. Without the variable, only this build is measured.
//!
//! | Argument | Measurement |
//! |---|---|
//! | `baseline` | MQPUT to device confirm, with synchronous and with asynchronous puts |
//! | `slow-link` | A remote source and its outbox at a round trip of 20 ms |
//! | `latency` | Percentiles from put to an online device at 1,000 messages a second |

use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use device_sim::device::{Device, DeviceOptions, NewPut, text_message};
use integration_tests::delay::start_delay_proxy;
use integration_tests::mq::{Mq, persistent};
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_wire::{PutOptions, QMgrName};
use tokio::runtime::Runtime;

use crate::{APPLICATIONS, Applications, BODY_BYTES, DEVICES, GATEWAY, TIMEOUT};
use crate::{confirmed_count, measure_round, put_all, start_devices, warm_up};

const ROUNDS: usize = 7;
/// The number of messages per application in a round.
const ROUND_MESSAGES: usize = 4_000;
const ROUND_TRIP: Duration = Duration::from_millis(20);
const SLOW_ROUNDS: usize = 3;
/// The number of messages per round over the slow link, for this build and for the baseline. Each round takes
/// about two seconds.
const SLOW_MESSAGES: [usize; 2] = [1_000, 100];
const PUT_INTERVAL: Duration = Duration::from_millis(1);
const PACED_MESSAGES: usize = 3_000;
const PACED_ROUNDS: usize = 3;

/// Runs the benchmarks that the arguments name, and returns whether there were any.
pub(crate) fn run_selected(runtime: &Runtime) -> bool {
    let programs: Vec<String> =
        [GATEWAY.to_owned()].into_iter().chain(std::env::var("MQE_BASELINE")).collect();
    let mut ran = false;
    for argument in std::env::args().skip(1) {
        match argument.as_str() {
            "baseline" => measure_put_to_confirm(runtime, &programs),
            "slow-link" => measure_slow_link(runtime, &programs),
            "latency" => latency(runtime, &programs),
            _ => continue,
        }
        ran = true;
    }
    ran
}

/// Measures each side in turn, and prints the median rates and their ratio.
fn compare<S>(label: &str, rounds: usize, sides: &mut [S], mut rate: impl FnMut(&mut S) -> f64) {
    let mut rates = vec![Vec::new(); sides.len()];
    for _ in 0..rounds {
        sides.iter_mut().zip(&mut rates).for_each(|(side, rates)| rates.push(rate(side)));
    }
    rates.iter_mut().for_each(|rates| rates.sort_by(f64::total_cmp));
    let own = rates[0][rounds / 2];
    let against = rates.get(1).map(|rates| rates[rounds / 2]);
    let against = against.map(|baseline| format!(", baseline {baseline:.0}: {:.2} times", own / baseline));
    println!("{label}, median of {rounds}: {own:.0} messages/s{}", against.unwrap_or_default());
}

fn measure_put_to_confirm(runtime: &Runtime, programs: &[String]) {
    let side = |program: &String| {
        // The applications may run ahead of the transfer to the devices.
        let mut service = Service::prepare(program).with_args(&["--mqsc", "deep.mqsc"]);
        std::fs::write(service.folder().join("deep.mqsc"), "ALTER QLOCAL(GATE1) MAXDEPTH(999999999)\n")
            .unwrap();
        service.restart();
        let counts = start_devices(runtime, &service);
        warm_up(&Applications::new(&service), &counts);
        (service, counts)
    };
    let mut sides: Vec<_> = programs.iter().map(side).collect();
    for (kind, response) in
        [("synchronous", PutOptions::empty()), ("asynchronous", PutOptions::ASYNC_RESPONSE)]
    {
        compare(&format!("MQPUT to device confirm, {kind} puts"), ROUNDS, &mut sides, |(service, counts)| {
            let put_options = PutOptions::SYNCPOINT | response;
            measure_round(&Applications { put_options, ..Applications::new(service) }, counts, ROUND_MESSAGES)
                .per_second()
        });
    }
}

/// Runs `sources VERB hq`, and waits until the source and the outbox are in `state`.
fn control_source(program: &str, gateway: &Service, verb: &str, state: &str) {
    let output = Command::new(program).args(["sources", verb, "hq", "--data"]).arg(gateway.data()).output();
    assert!(output.unwrap().status.success());
    ["remote", "outbox"].into_iter().for_each(|kind| gateway.wait_until_source(kind, state));
}

/// Measures draining a backlog over a slow link, in batches of 50. The remote queue manager is always this
/// build.
fn measure_slow_link(runtime: &Runtime, programs: &[String]) {
    let side = |(program, messages): (&String, usize)| {
        let mut hq = remote::queue_manager(GATEWAY);
        hq.restart();
        // The baseline may not support this configuration key.
        let source = if program == GATEWAY { "pipelined_gets = true" } else { "" };
        let mut gateway =
            remote::gateway_at(program, start_delay_proxy(hq.mq(), ROUND_TRIP).unwrap(), source, "");
        gateway.restart();
        gateway.wait_until_source("outbox", "RUNNING");
        let counts = start_devices(runtime, &gateway);
        (program.clone(), hq, gateway, counts, messages)
    };
    let mut sides: Vec<_> = programs.iter().zip(SLOW_MESSAGES).map(side).collect();
    compare("source at 20 ms", SLOW_ROUNDS, &mut sides, |(program, hq, gateway, counts, messages)| {
        control_source(program, gateway, "stop", "STOPPED");
        let expected = confirmed_count(counts) + *messages;
        put_all(&Applications::new(hq), *messages / APPLICATIONS);
        control_source(program, gateway, "start", "RUNNING");
        let started = Instant::now();
        wait::until("all confirms", TIMEOUT, || (confirmed_count(counts) == expected).then_some(()));
        *messages as f64 / started.elapsed().as_secs_f64()
    });
    compare("outbox at 20 ms", SLOW_ROUNDS, &mut sides, |(program, hq, gateway, _, messages)| {
        control_source(program, gateway, "stop", "STOPPED");
        runtime.block_on(push(gateway, *messages));
        control_source(program, gateway, "start", "RUNNING");
        let started = Instant::now();
        wait::until("an empty outbox", TIMEOUT, || (gateway.source("outbox")["waiting"] == 0).then_some(()));
        let rate = *messages as f64 / started.elapsed().as_secs_f64();
        assert_eq!(hq.depth("DEV.QUEUE.1"), *messages as u64);
        hq.mqsc("CLEAR QLOCAL(DEV.QUEUE.1)");
        rate
    });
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

/// Measures the latency of persistent puts outside syncpoint. Each message is timed from its scheduled send
/// time until the device's application receives it, so a stalled put also counts against later ones.
fn latency(runtime: &Runtime, programs: &[String]) {
    let epoch = Instant::now();
    let side = |program: &String| {
        let service = Service::start(program);
        let (sender, arrivals) = mpsc::channel();
        for index in 0..DEVICES {
            let name = format!("DEV{index:05}").parse().unwrap();
            let options = DeviceOptions::new(service.devices().to_string(), name);
            runtime.spawn(record_arrival_times(options, epoch, sender.clone()));
        }
        (service, arrivals, Vec::new())
    };
    let mut sides: Vec<_> = programs.iter().map(side).collect();
    for round in 0..=PACED_ROUNDS {
        for (service, arrivals, times) in &mut sides {
            // Round 0 is a warm-up.
            let messages = if round == 0 { PACED_MESSAGES / 10 } else { PACED_MESSAGES };
            put_paced(&Applications::new(service), epoch, messages);
            let arrived = (0..messages).map(|_| arrivals.recv_timeout(TIMEOUT).unwrap());
            times.extend(arrived.filter(|_| round > 0));
        }
    }
    for ((_, _, mut times), build) in sides.into_iter().zip(["this build", "baseline"]) {
        times.sort();
        let [p50, p99] = [50, 99].map(|percent| times[times.len() * percent / 100]);
        println!("put to an online device at 1,000 messages/s, {build}: p50 {p50:.2?}, p99 {p99:.2?}");
    }
}

fn put_paced(applications: &Applications, epoch: Instant, messages: usize) {
    let start = epoch.elapsed() + Duration::from_millis(200);
    thread::scope(|scope| {
        for application in 0..APPLICATIONS {
            scope.spawn(move || {
                let mut app = Mq::connect(&applications.options).unwrap();
                let handles: Vec<i32> =
                    (0..DEVICES).map(|device| applications.open(&mut app, device)).collect();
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
