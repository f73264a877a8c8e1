//! Measures the rates of messages for and from devices. The gateway syncs before it acknowledges, and
//! mosquitto does not.

use std::time::Duration;

use integration_tests::broker::{Addressing, Broker, Mosquitto};
use integration_tests::ha::{Node, Role};
use integration_tests::postgres::{self, Cluster};
use integration_tests::service::Service;
use integration_tests::swarm::{self, MinimalDevice, Payload};

use crate::table::{Measure, RATE, Sample, Side, Table};
use crate::{BYTES, CONCURRENCY, DEVICES, MESSAGES, gateways, register, scaled, space};

/// The number of devices that publish at once, each `PUBLISHED` messages in a round.
const PUBLISHERS: usize = 200;
const PUBLISHED: u16 = 100;
/// The default window of mosquitto's client.
const PUBLISH_WINDOW: u16 = 20;
/// The number of messages whose latency is timed in a round, and the pause before each.
const TIMED_MESSAGES: usize = 500;
const TIMED_INTERVAL: Duration = Duration::from_millis(2);

enum Server {
    Gateway(Box<Service>, Vec<MinimalDevice>),
    Mosquitto(Mosquitto),
}

impl Server {
    fn process_id(&mut self) -> u32 {
        match self {
            Self::Gateway(service, _) => service.process().id(),
            Self::Mosquitto(mosquitto) => mosquitto.process.id(),
        }
    }

    async fn put_backlog(&self, numbers: &[usize], payload: Payload) {
        match self {
            Self::Gateway(service, _) => swarm::put_payloads(service, numbers, MESSAGES, payload).await,
            Self::Mosquitto(mosquitto) => {
                mosquitto.broker.publish_backlog(numbers, MESSAGES, payload, Addressing::Broker).await;
            }
        }
    }

    fn broker(&self) -> (Broker, Addressing) {
        match self {
            Self::Gateway(service, _) => (Broker(service.mqtt()), Addressing::Gateway),
            Self::Mosquitto(mosquitto) => (mosquitto.broker, Addressing::Broker),
        }
    }

    /// Publishes over MQTT to offline devices, and waits until each message is in its device's queue.
    async fn publish_backlog(&self, numbers: &[usize], payload: Payload) {
        let (broker, addressing) = self.broker();
        broker.publish_backlog(numbers, MESSAGES, payload, addressing).await;
        if let Self::Gateway(service, _) = self {
            swarm::wait_until_stored(service);
        }
    }
}

/// Runs the same MQTT 3.1.1 client against all servers. The bodies are text, for which the gateway does more.
pub(crate) async fn mqtt(table: &mut Table) {
    let (numbers, publishers) = (Vec::from_iter(0..scaled(DEVICES)), scaled(PUBLISHERS));
    let (payload, published) = (Payload::Text(BYTES), publishers * usize::from(PUBLISHED));
    let mut sides = start_brokers(&numbers).await;
    let round = async |server: &mut Server| {
        let id = server.process_id();
        let (broker, _) = server.broker();
        let store =
            Sample::time(&[&[id]], numbers.len() * MESSAGES, server.publish_backlog(&numbers, payload)).await;
        let drain = Sample::time(&[&[id]], numbers.len() * MESSAGES, drain_mqtt(broker, &numbers)).await;
        if let Server::Mosquitto(_) = server {
            broker.reset_offline_subscriber().await;
        }
        let publish = move |device| broker.publish(device, PUBLISHED, PUBLISH_WINDOW, payload);
        let all = async { drop(swarm::map_concurrent(0..publishers, publishers, publish).await) };
        let publish = Sample::time(&[&[id]], published, all).await;
        if let Server::Gateway(service, _) = server {
            assert_eq!(service.depth("DEV.QUEUE.1"), published as u64);
            Sample::time(&[&[id]], 1, async { drop(service.mqsc("CLEAR QLOCAL(DEV.QUEUE.1)")) }).await;
        }
        vec![store, drain, publish]
    };
    let measures = ["MQTT: storing for offline devices", "MQTT: draining", "MQTT: publishing from devices"];
    table.rotate(&measures.map(|title| Measure(title, RATE)), &mut sides, round).await;
}

/// Times messages from one MQTT client to another that is connected, on an otherwise idle server.
pub(crate) async fn latency(table: &mut Table) {
    let mut sides = start_brokers(&[0]).await;
    let round = async |server: &mut Server| {
        let (broker, addressing) = server.broker();
        let mut pair = broker.connect_pair(0, addressing).await;
        let mut times = Vec::new();
        for _ in 0..scaled(TIMED_MESSAGES) {
            tokio::time::sleep(TIMED_INTERVAL).await;
            times.push(pair.time_delivery(Payload::Text(BYTES)).await);
        }
        times.sort();
        let percentile = |percent: usize| times[times.len() * percent / 100].as_secs_f64() * 1e3;
        vec![percentile(50).into(), percentile(99).into()]
    };
    let measures = [Measure("MQTT to an online device, median", "ms"), Measure("The same, p99", "ms")];
    table.rotate(&measures, &mut sides, round).await;
}

/// Starts the gateways and mosquitto, each with an MQTT session for these devices.
async fn start_brokers(numbers: &[usize]) -> Vec<Side<Server>> {
    let mut sides = gateways(async |program| {
        let mut service = Service::prepare(program).with_protocols();
        service.restart();
        service.mqsc("ALTER QLOCAL(DEV.QUEUE.1) MAXDEPTH(1000000)");
        Broker(service.mqtt()).register(numbers, CONCURRENCY).await;
        Server::Gateway(service.into(), Vec::new())
    })
    .await;
    sides.extend(start_mosquitto(numbers).await);
    sides
}

/// Compares the drain with topic templates and wildcard filters to that with the default topics.
pub(crate) async fn templates(table: &mut Table) {
    const RULES: &str = "[devices]\ndeliver = ['RELAY -> relay/{id}', '* -> cmnd/{id}/{queue}']";
    let (numbers, mut sides) = (Vec::from_iter(0..scaled(DEVICES)), Vec::new());
    for (name, config, filters) in [
        ("mqe-gateway", RULES, &["cmnd/all/#", "+/{id}/config", "cmnd/{id}/#"][..]),
        ("default topics", "", &["devices/{id}/in/#"]),
    ] {
        let mut service = Service::prepare(&crate::program()).with_protocols().with_config(config);
        service.restart();
        let broker = Broker(service.mqtt());
        for filter in filters {
            swarm::map_concurrent(numbers.clone(), CONCURRENCY, move |device| {
                broker.add_filter(device, filter)
            })
            .await;
        }
        sides.push(Side { name, state: service });
    }
    let round = async |service: &mut Service| {
        let (id, broker) = (service.process().id(), Broker(service.mqtt()));
        Sample::time(&[&[id]], 1, swarm::put_payloads(service, &numbers, MESSAGES, Payload::Text(BYTES)))
            .await;
        vec![Sample::time(&[&[id]], numbers.len() * MESSAGES, drain_mqtt(broker, &numbers)).await]
    };
    table.rotate(&[Measure("MQTT drain with templates", RATE)], &mut sides, round).await;
}

/// Puts messages for offline devices and then drains them, with each server's own protocols.
pub(crate) async fn native(table: &mut Table) {
    let numbers = Vec::from_iter(0..scaled(DEVICES));
    let mut sides = gateways(async |program| {
        let service = Service::start(program);
        let devices = register(&service, &numbers).await;
        Server::Gateway(service.into(), devices)
    })
    .await;
    sides.extend(start_mosquitto(&numbers).await);
    let round = async |server: &mut Server| {
        let (id, total) = (server.process_id(), numbers.len() * MESSAGES);
        let ingest =
            Sample::time(&[&[id]], total, server.put_backlog(&numbers, Payload::Binary(BYTES))).await;
        let drain = async {
            match server {
                Server::Gateway(_, devices) => {
                    *devices = swarm::drain(std::mem::take(devices), CONCURRENCY, MESSAGES).await;
                }
                Server::Mosquitto(mosquitto) => drain_mqtt(mosquitto.broker, &numbers).await,
            }
        };
        vec![ingest, Sample::time(&[&[id]], total, drain).await]
    };
    table
        .rotate(
            &[Measure("Storing from MQ applications", RATE), Measure("Native protocol: draining", RATE)],
            &mut sides,
            round,
        )
        .await;
}

/// Puts a growing backlog through gateways that each have their own schema in one database.
pub(crate) async fn mirrored(table: &mut Table) {
    let cluster = Cluster::start_in(2, postgres::private_folder());
    // A lagging replica must be able to catch up.
    cluster.set(0, "wal_keep_size", "1GB");
    let (numbers, mut schemas) = (Vec::from_iter(0..scaled(DEVICES)), 1..);
    let mut sides = gateways(async |program| {
        let config = format!("[ha]\nlease_ms = 10000\nschema = 'side{}'", schemas.next().unwrap());
        let mut node = Node::new(Service::prepare(program), &cluster, "a", &config);
        node.start();
        node.wait_until(Role::Active);
        node
    })
    .await;
    let round = async |node: &mut Node| {
        (1..=2).for_each(|replica| cluster.wait_until_replayed(replica));
        let (id, total) = (node.process().id(), numbers.len() * MESSAGES);
        let work = swarm::put_backlog(node, &numbers, MESSAGES, BYTES);
        let sample = Sample::time(&[&[id], &cluster.process_ids()], total, work).await;
        // Compaction starts late, and would load the database during the other side's round.
        space::settle(|| space::journal_bytes(node));
        vec![sample]
    };
    table.rotate(&[Measure("Mirrored ingest", RATE)], &mut sides, round).await;
}

async fn start_mosquitto(numbers: &[usize]) -> Option<Side<Server>> {
    let mosquitto = Mosquitto::start("")?;
    mosquitto.broker.register(numbers, CONCURRENCY).await;
    Some(Side { name: "mosquitto, no sync", state: Server::Mosquitto(mosquitto) })
}

async fn drain_mqtt(broker: Broker, numbers: &[usize]) {
    swarm::map_concurrent(numbers.to_vec(), CONCURRENCY, move |device| broker.drain(device, MESSAGES, None))
        .await;
}
