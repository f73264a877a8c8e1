//! Runs one MQTT 3.1.1 client against both the gateway and mosquitto, at QoS 1. Only the gateway syncs to
//! disk.

use std::time::Duration;

use integration_tests::service::Service;
use integration_tests::swarm::{self, SENDERS};
use integration_tests::wait;

use crate::brokers::{Broker, Kind};
use crate::{BYTES, CONCURRENCY, GATEWAY, MESSAGES, ROUNDS, RoundTimings, format_target_result};

/// The number of messages that each publisher sends in a round, and its window. The window is the default of
/// mosquitto's client.
const PUBLISH_LOAD: (u16, u16) = (100, 20);

/// Runs the MQTT benchmarks, with the device counts divided by `divisor`.
pub(crate) async fn run(divisor: usize, install: bool) {
    compare_with_mosquitto(2_000 / divisor, 200 / divisor, install).await;
    measure_idle_memory(10_000 / divisor).await;
}

fn gateway() -> (Service, Broker) {
    let mut service = Service::prepare(GATEWAY).with_protocols();
    service.restart();
    let address = service.mqtt();
    (service, Broker { kind: Kind::Mosquitto, address })
}

async fn compare_with_mosquitto(offline: usize, publishers: usize, install: bool) {
    let (published, window) = PUBLISH_LOAD;
    println!(
        "MQTT at QoS 1, {BYTES} bytes: {offline} offline devices drain {MESSAGES} messages each, {CONCURRENCY} at a time; \
         {publishers} devices publish {published} each, {window} under way"
    );
    let Some((mosquitto, (process, _folder))) = Kind::Mosquitto.start(install, "").await else {
        return println!("  mosquitto is not installed: give the word `install`, as root");
    };
    let (mut service, gateway) = gateway();
    service.mqsc("ALTER QLOCAL(DEV.QUEUE.1) MAXDEPTH(1000000)");
    let mut sides = [(gateway, service.process().id()), (mosquitto, process.id())]
        .map(|(broker, process)| (broker, process, <[RoundTimings; 2]>::default()));
    let numbers = Vec::from_iter(0..offline);
    for (broker, ..) in &sides {
        let broker = *broker;
        swarm::map_concurrent(0..offline, CONCURRENCY, move |device| broker.register(device)).await;
    }
    for _ in 0..2 * ROUNDS - 1 {
        for (broker, process, [drain, publish]) in &mut sides {
            let broker = *broker;
            if broker.address == gateway.address {
                service.mqsc("CLEAR QLOCAL(DEV.QUEUE.1)");
                swarm::put_backlog(&service, &numbers, MESSAGES, BYTES).await;
            } else {
                broker.reset_offline_subscriber().await;
                let senders =
                    (0..SENDERS).map(|sender| swarm::sender_destinations(&numbers, sender, MESSAGES));
                swarm::map_concurrent(senders, SENDERS, move |share| broker.publish_backlog(share, BYTES))
                    .await;
            }
            drain
                .time(
                    *process,
                    swarm::map_concurrent(0..offline, CONCURRENCY, move |device| {
                        broker.drain(device, MESSAGES)
                    }),
                )
                .await;
            let all = swarm::map_concurrent(0..publishers, publishers, move |device| {
                broker.publish(device, published, window, BYTES)
            });
            publish.time(*process, all).await;
        }
    }
    let counts = [offline * MESSAGES, publishers * usize::from(published)];
    assert_eq!(service.depth("DEV.QUEUE.1"), counts[1] as u64);
    for (step, (phase, all)) in ["drain", "publish"].into_iter().zip(counts).enumerate() {
        let [gateway_rounds, mosquitto_rounds] = sides.each_ref().map(|(.., rounds)| &rounds[step]);
        let ratio = mosquitto_rounds.micros_per_op(all)[0] / gateway_rounds.micros_per_op(all)[0];
        println!("{}", gateway_rounds.row(&format!("{phase}, gateway"), all));
        let row = mosquitto_rounds.row(&format!("{phase}, mosquitto"), all);
        println!("{row}; the gateway is {ratio:.2} x as fast; {}", format_target_result(ratio >= 1.0, "1 x"));
    }
}

async fn measure_idle_memory(count: usize) {
    println!("{count} MQTT devices connect, subscribe and wait");
    let (mut service, gateway) = gateway();
    let before = service.resident_kib() as f64;
    let subscribe = move |device| async move {
        let name = swarm::device_name(device);
        gateway.subscribe(&name, &format!("devices/{name}/in/#")).await
    };
    let _connected = swarm::map_concurrent(0..count, 10 * CONCURRENCY, subscribe).await;
    // The allocator returns the memory freed after the connection storm within ten seconds.
    wait::pause(Duration::from_secs(12));
    assert_eq!(service.status()["device_connections"], count);
    let kib_per_device = (service.resident_kib() as f64 - before) / count as f64;
    println!(
        "  {kib_per_device:.1} KiB of resident memory each; {}",
        format_target_result(kib_per_device <= 16.0, "16 KiB")
    );
}
