//! Measures a message to a whole fleet, its replacement and cancellation, and the cost of presence events.

use std::time::{Duration, Instant};

use integration_tests::mq::Mq;
use integration_tests::service::Service;
use integration_tests::swarm::{self, MinimalDevice, Payload};
use integration_tests::wait;
use mq_wire::{Mqmd, MsgId};
use serde_json::Value;

use crate::space::{all_bytes, settle};
use crate::table::{Measure, Sample, Side, Table};
use crate::{CONCURRENCY, program, register, scaled};

const FLEET: usize = 16_000;
const BODY_BYTES: usize = 200_000;
/// The number of a device outside the fleet, and the messages that it has for each round.
const PROBE: usize = 1_000_000;
const PROBE_BACKLOG: usize = 10_000;
/// The time in which queues are offloaded, and the index has written their summaries.
const INDEX_FLUSH_TIME: Duration = Duration::from_secs(7);
const OFFLOADS: &str = "mqe_device_index_evictions_total";
const LOADS: &str = "mqe_device_index_loads_total";

/// Puts 200 KB to `/all`, and waits until it has left the transmission queue.
pub(crate) fn put_to_all(service: &Service) {
    put_to_group(service, BODY_BYTES);
}

fn put_to_group(service: &Service, bytes: usize) {
    let options = service.connect_options("DEV.APP.SVRCONN");
    let payload = Payload::Binary(bytes);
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

/// Stores 100 group messages and 10,000 direct ones for an offline fleet: interleaved, or one load after the other.
pub(crate) async fn interleaved(table: &mut Table) {
    let numbers = Vec::from_iter(0..scaled(FLEET));
    let mut sides = [("interleaved", true), ("separately", false)].map(|(name, state)| Side { name, state });
    let run = async |is_interleaved: &mut bool| {
        let service = Service::start(&program());
        register(&service, &numbers).await;
        let wait_for_copies = || {
            service.wait_until_transferred();
            let is_copied = || service.get("/groups/all").1.contains(r#""fanning_out":0"#).then_some(());
            wait::until("the copies", Duration::from_secs(600), is_copied);
        };
        let direct = || numbers[..scaled(10_000)].chunks(scaled(10_000) / 100);
        let started = Instant::now();
        for devices in direct() {
            put_to_group(&service, 1_000);
            if *is_interleaved {
                swarm::put_backlog(&service, devices, 1, 1_000).await;
            }
        }
        wait_for_copies();
        if !*is_interleaved {
            for devices in direct() {
                swarm::put_backlog(&service, devices, 1, 1_000).await;
            }
            wait_for_copies();
        }
        let elapsed = started.elapsed();
        assert_eq!(service.status()["area"]["messages"], 100 * numbers.len() + scaled(10_000));
        vec![elapsed.as_secs_f64()]
    };
    table.once(&[Measure("Group and direct messages stored", "s")], &mut sides, run).await;
}

/// Times one device's confirms while a list for the offline fleet is replaced, while it is cancelled, and at rest.
pub(crate) async fn withdrawal(table: &mut Table) {
    let numbers = Vec::from_iter(0..scaled(FLEET));
    let config = "[devices]\nnewest_only = ['PRICES']\n[[group]]\nname = 'fleet'\npattern = 'DEV0*'";
    let mut service = Service::prepare(&program()).with_config(config);
    service.restart();
    register(&service, &numbers).await;
    let mut probe = MinimalDevice::create_many(&service, &[PROBE], 1).remove(0);
    let mut sides = [("at rest", Work::Rest), ("replace", Work::Replace), ("cancel", Work::Cancel)]
        .map(|(name, state)| Side { name, state });
    let (mut idle_service, mut backlog) = (Some(service), 0);
    let round = async |work: &mut Work| {
        // The blocking client has its own runtime, so the service moves to another thread and back.
        let service = idle_service.take().unwrap();
        swarm::put_backlog(&service, &[PROBE], PROBE_BACKLOG - backlog, 64).await;
        let offloads = service.metric(OFFLOADS);
        let (id, service) = std::thread::spawn(move || (put_list(&service), service)).join().unwrap();
        probe.time_confirm().await;
        let is_offloaded = || (service.metric(OFFLOADS) >= offloads + numbers.len() as f64).then_some(());
        wait::pause(INDEX_FLUSH_TIME);
        wait::until("offloaded queues", Duration::from_secs(60), is_offloaded);
        let (loads, started, mut times) = (service.metric(LOADS), Instant::now(), Vec::new());
        let work = *work;
        let worker = std::thread::spawn(move || {
            work.run(&service, &id);
            service
        });
        while !worker.is_finished() && times.len() < PROBE_BACKLOG - 1 {
            times.push(probe.time_confirm().await);
        }
        let service = idle_service.insert(worker.join().unwrap());
        let elapsed = started.elapsed();
        backlog = PROBE_BACKLOG - 1 - times.len();
        assert_eq!(service.metric(LOADS), loads, "a queue was loaded");
        times.sort_unstable();
        vec![(times[times.len() * 99 / 100].as_secs_f64() * 1e6).into(), (elapsed.as_secs_f64() * 1e3).into()]
    };
    table
        .rotate(
            &[Measure("p99 of another device's confirms", "µs"), Measure("Duration", "ms")],
            &mut sides,
            round,
        )
        .await;
}

#[derive(Clone, Copy)]
enum Work {
    Rest,
    Replace,
    Cancel,
}

impl Work {
    fn run(self, service: &Service, id: &str) {
        match self {
            Self::Rest => wait::pause(Duration::from_secs(1)),
            Self::Replace => drop(put_list(service)),
            Self::Cancel => {
                let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
                app.put_one("SYSTEM.MQE.CANCEL", "GATE1", id.to_owned()).unwrap();
                wait_for_list(service, |list| list["state"] == "finished");
            }
        }
    }
}

/// Puts 200 KB to the fleet, and returns the MsgId once every copy is durable.
fn put_list(service: &Service) -> String {
    let (payload, msg_id) =
        (Payload::Binary(BODY_BYTES), MsgId(Payload::Binary(24).generate()[..].try_into().unwrap()));
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    app.put_md("PRICES%/fleet", "GATE1", Mqmd { msg_id, ..payload.descriptor() }, payload.generate())
        .unwrap();
    wait_for_list(service, |list| list["message_id"] == msg_id.to_string() && list["state"] == "pending");
    msg_id.to_string()
}

fn wait_for_list(service: &Service, is_ready: impl Fn(&Value) -> bool) {
    wait::until("the newest list", Duration::from_secs(60), || {
        let page: Value = serde_json::from_str(&service.get("/deliveries?limit=1").1).unwrap();
        is_ready(&page["items"][0]).then_some(())
    });
}

/// Measures the cost of presence events.
pub(crate) async fn presence(table: &mut Table) {
    let events = "[devices]\nevents_queue = 'EVENTS'";
    reconnect_storm(
        table,
        &[("no events", "", 0), ("events", events, 1_000_000), ("a full queue", events, 0)],
    )
    .await;
}

/// Measures the cost of recording connections. There are fewer rounds than a device's allowance, so each is recorded.
pub(crate) async fn history(table: &mut Table) {
    reconnect_storm(table, &[("history", "", 0), ("no history", "[admin]\ntrace_events_max = 0", 0)]).await;
}

/// Lets every device connect and disconnect as fast as possible. A variant is a name, a configuration and the maximum
/// depth of the queue for events.
async fn reconnect_storm(table: &mut Table, variants: &[(&'static str, &str, u32)]) {
    let numbers = Vec::from_iter(0..scaled(FLEET / 4));
    let mut sides = Vec::new();
    for &(name, config, depth) in variants {
        let mut service = Service::prepare(&program())
            .with_config(&format!("[limits]\nhellos_per_second_max = 1000000\n{config}"));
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
