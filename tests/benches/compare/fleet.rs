//! Measures a message to a whole fleet, and the cost of presence events.

use std::time::Duration;

use integration_tests::mq::Mq;
use integration_tests::service::Service;
use integration_tests::swarm::{self, MinimalDevice, Payload};
use integration_tests::wait;

use crate::space::{all_bytes, settle};
use crate::table::{Measure, Sample, Side, Table};
use crate::{CONCURRENCY, program, register, scaled};

const FLEET: usize = 16_000;
const BODY_BYTES: usize = 200_000;

/// Puts 200 KB to `/all`, and waits until it has left the transmission queue.
pub(crate) fn put_to_all(service: &Service) {
    let (options, payload) = (service.connect_options("DEV.APP.SVRCONN"), Payload::Binary(BODY_BYTES));
    // The blocking client has its own runtime, so it needs its own thread.
    let put = move || {
        Mq::connect(&options)?.put_md("ORDERS%/all", "GATE1", payload.descriptor(), payload.generate())
    };
    std::thread::spawn(put).join().unwrap().unwrap();
    service.wait_until_transferred();
}

/// Gives each offline device a message: with one put of 200 KB, or with a put of 100 bytes for each.
pub(crate) async fn group(table: &mut Table) {
    let numbers = Vec::from_iter(0..scaled(FLEET));
    let mut sides = Vec::new();
    for (name, is_group) in [("200 KB to a group", true), ("100 bytes to each", false)] {
        let service = Service::start(&program());
        register(&service, &numbers).await;
        sides.push(Side { name, state: (service, is_group) });
    }
    let send = async |service: &Service, is_group: bool| {
        if is_group {
            put_to_all(service);
            let is_copied = || service.get("/groups/all").1.contains(r#""fanning_out":0"#).then_some(());
            wait::until("the copies", Duration::from_secs(60), is_copied);
        } else {
            swarm::put_backlog(service, &numbers, 1, 100).await;
        }
        // A change is acknowledged when it is durable, and so is everything before it.
        service.mqsc("DEFINE QLOCAL(BARRIER) REPLACE");
    };
    let written = async |(service, is_group): &mut (Service, bool)| {
        let before = settle(|| all_bytes(service));
        send(service, *is_group).await;
        vec![(settle(|| all_bytes(service)) - before) / 1e6]
    };
    table.once(&[Measure("Written for a fleet", "MB")], &mut sides, written).await;
    let round = async |(service, is_group): &mut (Service, bool)| {
        vec![Sample::time(&[&[service.process().id()]], numbers.len(), send(service, *is_group)).await]
    };
    table.rotate(&[Measure("Stored for a fleet", "devices/s")], &mut sides, round).await;
    for Side { state: (service, _), .. } in &sides {
        assert_eq!(service.status()["area"]["devices_with_messages"], numbers.len());
    }
}

/// Lets every device connect and disconnect as fast as possible.
pub(crate) async fn presence(table: &mut Table) {
    let numbers = Vec::from_iter(0..scaled(FLEET / 4));
    let mut sides = Vec::new();
    for (name, queue, depth) in
        [("no events", "", 0), ("events", "EVENTS", 1_000_000), ("a full queue", "EVENTS", 0)]
    {
        let mut service = Service::prepare(&program()).with_config(&format!(
            "[limits]\nhellos_per_second_max = 1000000\n[devices]\nevents_queue = '{queue}'"
        ));
        service.restart();
        service.mqsc(&format!("DEFINE QLOCAL(EVENTS) MAXDEPTH({depth})"));
        let devices = register(&service, &numbers).await;
        sides.push(Side { name, state: (service, devices) });
    }
    let round = async |(service, devices): &mut (Service, Vec<MinimalDevice>)| {
        let visit = async { *devices = swarm::drain(std::mem::take(devices), CONCURRENCY, 0).await };
        vec![Sample::time(&[&[service.process().id()]], numbers.len(), visit).await]
    };
    table.rotate(&[Measure("Reconnect storm", "devices/s")], &mut sides, round).await;
}
