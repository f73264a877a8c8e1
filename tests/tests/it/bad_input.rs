//! Sends random, corrupted and truncated bytes to the MQ and device listeners. Each such connection must be
//! closed with a reason in the log, without affecting other clients or leaking memory.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use integration_tests::device::Device;
use integration_tests::mq::{Mq, persistent, reason};
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::wait;
use mq_client::ConnectOptions;
use mq_wire::{GetOptions, OpenOptions, PutOptions, Reason};
use rand::rngs::StdRng;
use rand::{Rng, RngExt};

use crate::{DEVICE_SIM, GATEWAY};

/// The number of bad connections, half of them on each listener.
const CONNECTIONS: usize = 1000;
/// The maximum growth in resident memory after all connections, in KiB.
const GROWTH_KIB_MAX: u64 = 5 * 1024;
/// The timeout for the service to close a connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of concurrent bad connections.
const CONCURRENCY: usize = 8;
/// The number of messages that a well-behaved device receives during the test.
const GOOD_MESSAGES: usize = 20;

/// Returns valid MQ client input to corrupt: the recorded session of IBM's client at FAP 12. It is sent all
/// at once, so only its first segments matter. `bad_calls` replays conversations step by step.
fn mq_bytes() -> Vec<u8> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/wire/base-fap12-tsh.jsonl");
    let text = std::fs::read_to_string(file).unwrap();
    let mut bytes = Vec::new();
    for line in text.lines() {
        let segment: serde_json::Value = serde_json::from_str(line).unwrap();
        if segment["dir"] == "c>s" {
            let hex = segment["hex"].as_str().unwrap();
            let pairs = hex.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).unwrap());
            bytes.extend(pairs.map(|pair| u8::from_str_radix(pair, 16).unwrap()));
        }
    }
    assert!(bytes.starts_with(b"TSH "), "the recording begins with a segment");
    bytes
}

/// Returns the first bytes that a device sends.
fn device_bytes() -> Vec<u8> {
    let now = Instant::now();
    let settings = mqe::device_end::DeviceSettings::new("DEV77777".parse().unwrap());
    let mut device = mqe::device_end::Device::new(now, settings, mqe::device_end::DeviceState::default());
    device.connected(now);
    let bytes: Vec<u8> = std::iter::from_fn(|| device.poll_output()).flatten().collect();
    assert!(bytes.len() > 8, "the device sends HELLO");
    bytes
}

/// Returns a corrupted version of `good`, and whether it is certainly invalid rather than possibly a client
/// that disconnected early.
fn corrupt(good: &[u8], rng: &mut StdRng) -> (Vec<u8>, bool) {
    let random = |length: usize, rng: &mut StdRng| {
        let mut bytes = vec![0; length];
        rng.fill_bytes(&mut bytes);
        bytes
    };
    let truncated = good[..rng.random_range(0..good.len())].to_vec();
    match rng.random_range(0..4) {
        // The 0xFF prefix ensures that the input never starts with a TSH or a valid length by chance.
        0 => {
            let length = rng.random_range(64..4096);
            (vec![0xFF; 4].into_iter().chain(random(length, rng)).collect(), true)
        }
        1 => (truncated, false),
        2 => {
            let mut bytes = truncated;
            for _ in 0..rng.random_range(1..8) {
                if let Some(last) = bytes.len().checked_sub(1) {
                    bytes[rng.random_range(0..=last)] = rng.random();
                }
            }
            (bytes, false)
        }
        _ => {
            let length = rng.random_range(1..2048);
            (truncated.into_iter().chain(random(length, rng)).collect(), false)
        }
    }
}

/// Sends `bytes`, shuts down the write side, and waits until the service closes the connection. Returns the
/// local port.
fn bad_connection(to: SocketAddr, bytes: &[u8]) -> u16 {
    let mut stream = TcpStream::connect(to).unwrap();
    let port = stream.local_addr().unwrap().port();
    stream.set_read_timeout(Some(CLOSE_TIMEOUT)).unwrap();
    // The service may close the connection before everything is written.
    let _ = stream.write_all(bytes);
    let _ = stream.shutdown(Shutdown::Write);
    read_to_end(&mut stream);
    port
}

#[track_caller]
fn read_to_end(stream: &mut TcpStream) {
    let mut buffer = [0; 4096];
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return,
            Err(error) => panic!("the service did not close a bad connection: {error}"),
        }
    }
}

/// Puts and gets until `stop` is set, and returns the number of rounds. Every round must succeed.
fn run_good_client(options: &ConnectOptions, stop: &AtomicBool) -> usize {
    let mut app = Mq::connect(options).unwrap();
    let handle = app.open("APP.GOOD", "", OpenOptions::OUTPUT | OpenOptions::INPUT_SHARED).unwrap();
    let mut rounds = 0;
    while !stop.load(Ordering::Relaxed) {
        let text = format!("round {rounds}");
        app.put(handle, persistent(), PutOptions::SYNCPOINT, text.clone()).unwrap();
        app.commit().unwrap();
        let got =
            app.get(handle, GetOptions::NO_SYNCPOINT, Duration::ZERO).unwrap().expect("its own message");
        assert_eq!(got.data, text);
        rounds += 1;
    }
    rounds
}

#[test]
fn bad_connections_close_without_affecting_others() {
    let seed = Seed::new("bad_input");
    // The well-behaved client needs its own queue, because corrupted conversations can still put and get.
    let service = Service::prepare(GATEWAY).with_args(&["--mqsc", "good.mqsc"]);
    // Any debug directive turns the rate limit of the log off.
    let mut service = service.with_shell_setup("export RUST_LOG=info,none=debug");
    std::fs::write(service.folder().join("good.mqsc"), "DEFINE QLOCAL(APP.GOOD)\n").unwrap();
    service.restart();
    let options = service.connect_options("DEV.APP.SVRCONN");
    let device = Device::new(DEVICE_SIM, service.devices(), "DEV00001", service.folder());
    let mut app = Mq::connect(&options).unwrap();
    // Exercise both protocols once before measuring memory.
    app.put_one("ORDERS%DEV00001", "GATE1", "first").unwrap();
    device.pull(1);
    service.warm_up_store();
    let before = service.resident_kib();

    let good_device = device.start_pull(&["--max", &GOOD_MESSAGES.to_string(), "--wait", "60"]);
    let stop = AtomicBool::new(false);
    let sent = AtomicUsize::new(0);
    let targets = [(service.mq(), mq_bytes()), (service.devices(), device_bytes())];
    let (rounds, reported) = thread::scope(|scope| {
        let good = scope.spawn(|| run_good_client(&options, &stop));
        let bad: Vec<_> = (0..CONCURRENCY as u64)
            .map(|worker| {
                let mut rng = seed.worker_rng(worker);
                let (targets, sent) = (&targets, &sent);
                scope.spawn(move || {
                    let mut to_report = Vec::new();
                    loop {
                        let number = sent.fetch_add(1, Ordering::Relaxed);
                        if number >= CONNECTIONS {
                            return to_report;
                        }
                        let (address, good) = &targets[number % 2];
                        let (bytes, garbage) = corrupt(good, &mut rng);
                        let port = bad_connection(*address, &bytes);
                        if garbage {
                            to_report.push(port);
                        }
                    }
                })
            })
            .collect();
        for number in 0..GOOD_MESSAGES {
            app.put_one("ORDERS%DEV00001", "GATE1", format!("good {number}")).unwrap();
        }
        let reported: Vec<u16> = bad.into_iter().flat_map(|bad| bad.join().unwrap()).collect();
        stop.store(true, Ordering::Relaxed);
        (good.join().unwrap(), reported)
    });
    assert!(rounds > 0, "the good client did nothing meanwhile");
    let pulled = good_device.wait(CLOSE_TIMEOUT * 3).assert_success();
    assert_eq!(pulled.stdout.lines().count(), GOOD_MESSAGES, "{}", pulled.stdout);

    wait::until("no connection but the good one", CLOSE_TIMEOUT, || {
        let status = service.status();
        (status["mq_connections"] == 1 && status["device_connections"] == 0).then_some(())
    });
    let after = service.resident_kib();
    eprintln!("bad_input: {rounds} good rounds meanwhile; memory {before} KiB before, {after} KiB after");
    assert!(after <= before + GROWTH_KIB_MAX, "{before} KiB before, {after} KiB after");

    let log = service.log();
    let silent: Vec<&u16> = reported.iter().filter(|port| !logs_close_reason(&log, **port)).collect();
    assert!(silent.is_empty(), "{} of {} closed without a reason in the log", silent.len(), reported.len());
    assert!(!log.contains("panicked"), "{log}");
}

/// Returns `true` if the log gives a reason for closing the connection from `port`.
fn logs_close_reason(log: &str, port: u16) -> bool {
    let peer = format!("127.0.0.1:{port}");
    log.lines()
        .any(|line| line.contains(&peer) && line.contains("connection closed") && line.contains("why="))
}

#[test]
fn incomplete_handshakes_time_out() {
    let mut service = Service::prepare(GATEWAY).with_args(&["--config", "quick.toml"]);
    std::fs::write(service.folder().join("quick.toml"), "[limits]\nhandshake_seconds_max = 1\n").unwrap();
    service.restart();
    let mq = mq_bytes();
    let device = device_bytes();
    let silent: Vec<(&str, SocketAddr, &[u8])> = vec![
        ("nothing, MQ", service.mq(), &[]),
        ("four bytes, MQ", service.mq(), &mq[..4]),
        ("a header without its end, MQ", service.mq(), &mq[..27]),
        ("the first segment only, MQ", service.mq(), &mq[..268]),
        ("nothing, device", service.devices(), &[]),
        ("half a HELLO, device", service.devices(), &device[..device.len() / 2]),
    ];
    for (case, address, bytes) in silent {
        let started = Instant::now();
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        stream.write_all(bytes).unwrap();
        let port = stream.local_addr().unwrap().port();
        read_to_end(&mut stream);
        assert!(
            started.elapsed() >= Duration::from_millis(900),
            "{case}: closed after {:?}",
            started.elapsed()
        );
        drop(stream);
        wait::until(case, CLOSE_TIMEOUT, || logs_close_reason(&service.log(), port).then_some(()));
    }
}

#[test]
fn unknown_names_return_reason_codes() {
    let service = Service::start(GATEWAY);
    let options = service.connect_options("DEV.APP.SVRCONN");
    let elsewhere = ConnectOptions { qmgr_name: "NOSUCHQM".parse().unwrap(), ..options.clone() };
    assert_eq!(reason(Mq::connect(&elsewhere)), Reason::Q_MGR_NAME_ERROR);
    let named = ConnectOptions { qmgr_name: "QM1".parse().unwrap(), ..options.clone() };
    assert!(Mq::connect(&named).is_ok());
    assert_eq!(
        reason(Mq::connect(&service.connect_options("NO.SUCH.CHANNEL"))),
        Reason::UNKNOWN_CHANNEL_NAME
    );
    let mut app = Mq::connect(&options).unwrap();
    let opened = app.open("NO.SUCH.QUEUE", "", OpenOptions::OUTPUT);
    assert_eq!(reason(opened), Reason::UNKNOWN_OBJECT_NAME);
    let opened = app.open("DEV.QUEUE.1", "NOWHERE", OpenOptions::OUTPUT);
    assert_eq!(reason(opened), Reason::UNKNOWN_REMOTE_Q_MGR);
}
