//! Measures a message channel between two queue manager processes on loopback, and compares it with puts to a
//! local queue and a bare TCP round trip in the same run. Then measures many channels at once. Prints results
//! and ratios, and asserts no timings.
//!
//! `cargo bench -p benchmarks --bench channels [-- [exits] [MESSAGES]]`. With `exits`, it measures
//! only the cost of idle exits. The data directories are under `TMPDIR`, which must be on a disk for the
//! results to be meaningful.

use std::time::{Duration, Instant};

use integration_tests::linked::{QueueManagerPair, app};
use integration_tests::mq::{Mq, persistent};
use integration_tests::ping::{PacketSizes, PingClient, start_echo_server};
use integration_tests::service::Service;
use integration_tests::wait;
use mq_wire::{GetOptions, Mqmd, OpenOptions, Persistence, PutOptions};

const GATEWAY: &str = env!("CARGO_BIN_EXE_mqe-gateway-measured");
const BODY_BYTES: usize = 1024;
const UNIT_MESSAGES: usize = 50;
const LATENCY_SAMPLES: usize = 200;
const CHANNELS: usize = 200;
const MESSAGES_PER_CHANNEL: usize = 500;
const ROUNDS: usize = 9;
const EXIT_ROUNDS: usize = 21;
const PING: PacketSizes = PacketSizes { request: 64, response: 64 };
const TIMEOUT: Duration = Duration::from_secs(120);

/// Puts `count` messages in units of work, and returns the rate in messages per second.
fn put(app: &mut Mq, queue: &str, q_mgr: &str, md: &Mqmd, count: usize) -> f64 {
    let handle = app.open(queue, q_mgr, OpenOptions::OUTPUT).unwrap();
    let body = vec![b'x'; BODY_BYTES];
    let started = Instant::now();
    for number in 1..=count {
        app.put(handle, md.clone(), PutOptions::SYNCPOINT, body.clone()).unwrap();
        if number % UNIT_MESSAGES == 0 {
            app.commit().unwrap();
        }
    }
    app.commit().unwrap();
    let rate = count as f64 / started.elapsed().as_secs_f64();
    app.close(handle).unwrap();
    rate
}

/// Sends a backlog through the channel, with `attributes` set at both ends. Returns the rate in messages per
/// second.
fn drain(pair: &QueueManagerPair, attributes: &str, md: &Mqmd, messages: usize) -> f64 {
    let QueueManagerPair { one, two } = pair;
    for attributes in ["BATCHSZ(50) MSGEXIT(' ') SENDEXIT(' ') RCVEXIT(' ')", attributes] {
        QueueManagerPair::CHANNEL.alter(one, attributes, two, attributes);
    }
    let (mut sender, mut receiver) = (app(one), app(two));
    put(&mut sender, "DEV.QUEUE.1", "QM.TWO", md, messages);
    // A marker message. Its arrival shows that all earlier messages have arrived.
    put(&mut sender, "DEV.QUEUE.2", "QM.TWO", md, 1);
    let marker_queue = receiver.open("DEV.QUEUE.2", "", OpenOptions::INPUT_SHARED).unwrap();
    let started = Instant::now();
    QueueManagerPair::CHANNEL.start(one, two);
    receiver.get_one(marker_queue, TIMEOUT);
    let rate = messages as f64 / started.elapsed().as_secs_f64();
    pair.stop_channel();
    assert_eq!(two.depth("DEV.QUEUE.1"), messages as u64);
    two.mqsc("CLEAR QLOCAL(DEV.QUEUE.1)");
    rate
}

fn main() {
    let messages = std::env::args().skip(1).find_map(|arg| arg.parse().ok()).unwrap_or(10_000);
    // Keep the default segment size.
    let [one, two] = ["QM.ONE", "QM.TWO"].map(|name| {
        let config = format!("[queue_manager]\nname = \"{name}\"\n");
        let mut service = Service::prepare(GATEWAY).with_names(name, "GATE1").with_config(&config);
        service.restart();
        service.mqsc("ALTER QLOCAL(DEV.QUEUE.1) MAXDEPTH(999999999)");
        service
    });
    QueueManagerPair::CHANNEL.define(&one, one.mq(), &two, two.mq(), "");
    one.mqsc("ALTER QLOCAL(QM.TWO) MAXDEPTH(999999999)");
    let mut sender = app(&one);
    let mut pair = QueueManagerPair { one, two };
    measure_exits(&pair, messages);
    if std::env::args().any(|arg| arg == "exits") {
        return;
    }
    let fast = Mqmd { persistence: Persistence::NOT_PERSISTENT, ..persistent() };
    let variants = [("BATCHSZ(50)", persistent()), ("BATCHSZ(200)", persistent()), ("NPMSPEED(FAST)", fast)];
    let (mut local, mut rates) = (Vec::new(), variants.each_ref().map(|_| Vec::new()));
    for _ in 0..ROUNDS {
        local.push(put(&mut sender, "DEV.QUEUE.1", "", &persistent(), messages));
        pair.one.mqsc("CLEAR QLOCAL(DEV.QUEUE.1)");
        for ((attributes, md), rates) in variants.iter().zip(&mut rates) {
            rates.push(drain(&pair, attributes, md, messages));
        }
    }
    let median = |mut rates: Vec<f64>| {
        rates.sort_by(f64::total_cmp);
        rates[ROUNDS / 2]
    };
    let (local, rates) = (median(local), rates.map(median));
    println!(
        "puts to a local queue, persistent, {BODY_BYTES} bytes, units of {UNIT_MESSAGES}: {local:.0}/s; medians of {ROUNDS}, in turns"
    );
    for ((attributes, _), rate) in variants.iter().zip(rates) {
        println!(
            "{attributes:48}{rate:8.0}/s, {:.2} of the local puts, {:.2} of the first",
            rate / local,
            rate / rates[0]
        );
    }
    measure_latency(&pair.one, &pair.two, &mut sender);
    measure_many_channels(&pair.one, &mut pair.two, &mut sender);
}

/// Compares a channel with idle exits at both ends with the same channel without exits, round by round.
fn measure_exits(pair: &QueueManagerPair, messages: usize) {
    let variants = [
        "MSGEXIT(' ')",
        "MSGEXIT('when-told','when-told','when-told')",
        "SENDEXIT('idle','idle') RCVEXIT('idle','idle')",
    ];
    let rounds: [_; EXIT_ROUNDS] =
        std::array::from_fn(|_| variants.map(|exits| drain(pair, exits, &persistent(), messages)));
    let quartiles = |mut values: [f64; EXIT_ROUNDS]| {
        values.sort_by(f64::total_cmp);
        [1, 2, 3].map(|quarter| values[EXIT_ROUNDS * quarter / 4])
    };
    for (index, exits) in variants.iter().enumerate() {
        let [_, rate, _] = quartiles(rounds.map(|rates| rates[index]));
        let [low, ratio, high] = quartiles(rounds.map(|rates| rates[index] / rates[0]));
        println!("{exits:48}{rate:8.0}/s, {ratio:.2} of no exits (quartiles {low:.2} and {high:.2})");
    }
}

/// Measures latency by putting one message at a time, and getting it at the other end before the next put.
fn measure_latency(one: &Service, two: &Service, sender: &mut Mq) {
    QueueManagerPair::CHANNEL.start(one, two);
    let mut receiver = app(two);
    let to = sender.open("DEV.QUEUE.1", "QM.TWO", OpenOptions::OUTPUT).unwrap();
    let from = receiver.open("DEV.QUEUE.1", "", OpenOptions::INPUT_SHARED).unwrap();
    let local = sender.open("DEV.QUEUE.2", "", OpenOptions::OUTPUT).unwrap();
    let (mut remote_time, mut local_time) = (Vec::new(), Vec::new());
    for _ in 0..LATENCY_SAMPLES {
        let started = Instant::now();
        sender.put(local, persistent(), PutOptions::NO_SYNCPOINT, vec![b'x'; BODY_BYTES]).unwrap();
        local_time.push(started.elapsed());
        let started = Instant::now();
        sender.put(to, persistent(), PutOptions::NO_SYNCPOINT, vec![b'x'; BODY_BYTES]).unwrap();
        receiver.get(from, GetOptions::SYNCPOINT, TIMEOUT).unwrap().unwrap();
        remote_time.push(started.elapsed());
        receiver.commit().unwrap();
    }
    let mut ping = PingClient::connect(start_echo_server(PING), PING);
    let span = Duration::from_millis(500);
    let ping_us = span.as_secs_f64() * 1e6 / ping.round_trips_for(span) as f64;
    let [remote_time, local_time] = [remote_time, local_time].map(|mut all| {
        all.sort();
        all[LATENCY_SAMPLES / 2].as_secs_f64() * 1e6
    });
    println!(
        "put here to got there, one by one, median: {remote_time:.0} us; a put with its sync {local_time:.0} us, a TCP ping-pong \
         {ping_us:.0} us: {:.1} ping-pongs beside two syncs",
        (remote_time - 2.0 * local_time).max(0.0) / ping_us
    );
}

/// Starts many channels at once, each with its own transmission queue.
fn measure_many_channels(one: &Service, two: &mut Service, sender: &mut Mq) {
    for number in 0..CHANNELS {
        two.mqsc(&format!("DEFINE QLOCAL(Q{number})"));
        two.mqsc(&format!("DEFINE CHANNEL(C{number}) CHLTYPE(RCVR)"));
        one.mqsc(&format!("DEFINE QLOCAL(X{number}) USAGE(XMITQ)"));
        one.mqsc(&format!("DEFINE QREMOTE(Q{number}) RNAME(Q{number}) RQMNAME(QM.TWO) XMITQ(X{number})"));
        let port = two.mq().port();
        one.mqsc(&format!(
            "DEFINE CHANNEL(C{number}) CHLTYPE(SDR) CONNAME('127.0.0.1({port})') XMITQ(X{number})"
        ));
        put(sender, &format!("Q{number}"), "", &persistent(), MESSAGES_PER_CHANNEL);
    }
    let before = two.resident_kib();
    // Freeze the receiver so that no channel has a head start.
    two.process().while_suspended(|| {
        for number in 0..CHANNELS {
            one.mqsc(&format!("START CHANNEL(C{number})"));
        }
    });
    let started = Instant::now();
    let mut done = vec![None; CHANNELS];
    wait::until("all channels", TIMEOUT, || {
        let status = two.status();
        for queue in status["queues"].as_array().unwrap() {
            let number =
                queue["name"].as_str().and_then(|name| name.strip_prefix('Q')?.parse::<usize>().ok());
            if let Some(number) =
                number.filter(|_| queue["depth"].as_u64() == Some(MESSAGES_PER_CHANNEL as u64))
            {
                done[number].get_or_insert(started.elapsed());
            }
        }
        done.iter().all(Option::is_some).then_some(())
    });
    let times: Vec<Duration> = done.into_iter().flatten().collect();
    let (fastest, slowest) = (times.iter().min().unwrap(), times.iter().max().unwrap());
    println!(
        "{CHANNELS} channels with {MESSAGES_PER_CHANNEL} messages each: first done after {fastest:.0?}, last after {slowest:.0?}; {} KiB of memory for \
         each receiver",
        two.resident_kib().saturating_sub(before) / CHANNELS as u64
    );
}
