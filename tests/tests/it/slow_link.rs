//! Optimisations that save round trips to a remote queue manager: pipelined gets, and the outbox's
//! asynchronous puts.

use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::linked::{app, get_texts};
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use pretty_assertions::assert_eq;

use crate::{DEVICE_SIM, GATEWAY, run_tool};

const TIMEOUT: Duration = Duration::from_secs(60);
const FALLBACK: &str = "a pipelined get failed: using single gets";

fn queue_manager() -> Service {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    hq
}

/// Queues messages with bodies of these lengths, drains them with pipelined gets and checks their order.
fn drain(hq: &Service, lengths: impl Iterator<Item = usize>) -> Service {
    let bodies: Vec<String> =
        lengths.enumerate().map(|(number, length)| format!("{number:-<length$}")).collect();
    let mut application = app(hq);
    for body in &bodies {
        application.put_one("ORDERS%DEV00001", "GATE1", body.clone()).unwrap();
    }
    let mut gateway = remote::gateway(GATEWAY, hq, "pipelined_gets = true", "");
    gateway.restart();
    let pulled = Device::new(DEVICE_SIM, gateway.devices(), "DEV00001", gateway.folder()).pull(bodies.len());
    assert_eq!(pulled.iter().map(|message| message["payload"].as_str().unwrap()).collect::<Vec<_>>(), bodies);
    hq.wait_until_transferred();
    gateway
}

#[test]
fn pipelined_gets_keep_order_with_large_messages() {
    let hq = queue_manager();
    let gateway = drain(&hq, (0..120).map(|number| if number % 25 == 7 { 500 * number } else { 10 }));
    assert!(!gateway.log().contains(FALLBACK));
}

#[test]
fn failed_pipelining_falls_back_to_single_gets() {
    let hq = queue_manager();
    hq.mqsc("ALTER QMGR MAXUMSGS(20)");
    let gateway = drain(&hq, std::iter::repeat_n(10, 60));
    assert_eq!(gateway.log().matches(FALLBACK).count(), 1);
}

#[test]
fn failed_async_put_keeps_batch_exactly_once() {
    let hq = queue_manager();
    let mut gateway = remote::gateway(GATEWAY, &hq, "start = false\nqueue_manager = \"HQ\"", "");
    gateway.restart();
    let device = Device::new(DEVICE_SIM, gateway.devices(), "DEV00001", gateway.folder());
    let lines: Vec<String> = (0..80).map(|number| number.to_string()).collect();
    device.push("DEV.QUEUE.1", &lines[..10]);
    device.push("NO.SUCH.QUEUE", &["stray".to_owned()]);
    device.push("DEV.QUEUE.1", &lines[10..]);
    run_tool(&gateway, &["sources", "start", "hq"]);
    wait::until("an empty outbox", TIMEOUT, || (gateway.source("outbox")["waiting"] == 0).then_some(()));
    assert_eq!([hq.depth("DEV.QUEUE.1"), hq.depth("DEV.DEAD.LETTER.QUEUE")], [80, 1]);
    assert_eq!(get_texts(&mut app(&hq), "DEV.QUEUE.1", 80), lines);
}
