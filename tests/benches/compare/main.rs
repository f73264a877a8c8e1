//! Compares this build with a baseline build and with other servers, in their default durability settings.
//! Prints a Markdown table and draws a chart. Asserts no timings.
//!
//! `MQE_BASELINE=/path/to/mqe-gateway cargo bench -p benchmarks --bench compare [-- WORD...]`
//!
//! | Word | Rows |
//! |---|---|
//! | `mqtt` | MQTT storing, draining and publishing at QoS 1, against mosquitto |
//! | `latency` | The time from an MQTT publisher to a connected device, against mosquitto |
//! | `templates` | MQTT drain with templates and wildcard filters, against the default topics |
//! | `native` | Ingest for offline devices and the native drain, against mosquitto |
//! | `mirrored` | Ingest with PostgreSQL and two replicas, of which one must confirm |
//! | `jms` | Sends and receives on one thread, against a TCP ping-pong. `artemis` adds that broker |
//! | `bytes` | Bytes written from put to confirm |
//! | `class` | Bytes written for one message to a class |
//! | `backlog` | Bytes written, memory and start time with a backlog |
//! | `fleet` | One message to 16,000 devices against a put for each |
//! | `interleaved` | 100 messages to 16,000 devices and 10,000 direct ones, interleaved against separately |
//! | `withdrawal` | One device's confirms while that message is replaced or cancelled |
//! | `rollouts` | Current messages for 10,000 new devices, and five waves to 100,000, against plain group messages |
//! | `versions` | A retained version to 100,000 devices, and an idle gateway with 100 keys |
//! | `keys` | Memory under a million messages with new keys, or ten million with `long` |
//! | `large` | 100 MB: bytes written for 1,500 devices, 200 downloads against nginx, and another device's confirms meanwhile |
//! | `uploads` | Twenty simultaneous puts of 100 MB by each route: time and peak memory |
//! | `presence` | The cost of presence events in a reconnect storm |
//! | `history` | The cost of recording the connections of that storm |
//! | `exits` | The cost of idle exits, and the overlap of calls that wait |
//! | `state` | The ingest rate and memory of `deduplicate` with a million keys, against no such exit |
//! | `operators` | With 100,000 devices: pausing against enrolling, and the cost of consoles and a follower |
//!
//! All rows run if none is named. `short` is a smoke test, with two rounds and a twentieth of the load.
//! `MQE_BASELINE` is optional, and `MQE_PROGRAM` replaces this build. The data is under `TMPDIR`, which must
//! be on a disk and needs about 15 GB.

mod chart;
mod exits;
mod fleet;
mod jms;
mod large;
mod operators;
mod rates;
mod rollouts;
mod space;
mod table;
mod uploads;
mod versions;

use std::path::Path;

use integration_tests::service::Service;
use integration_tests::swarm::{self, MinimalDevice};

use crate::table::{Side, Table};

const PARTS: [&str; 22] = [
    "mqtt",
    "latency",
    "templates",
    "native",
    "mirrored",
    "jms",
    "bytes",
    "class",
    "backlog",
    "fleet",
    "interleaved",
    "withdrawal",
    "rollouts",
    "versions",
    "keys",
    "large",
    "uploads",
    "presence",
    "history",
    "exits",
    "state",
    "operators",
];
/// The number of offline devices, each of which gets `MESSAGES` messages of `BYTES` bytes in a round.
const DEVICES: usize = 2_000;
const MESSAGES: usize = 10;
const BYTES: usize = 1024;
/// The number of devices that are connected at a time.
const CONCURRENCY: usize = 50;
const WINDOW: u32 = 64;

fn main() {
    let is_selected = |part: &str| has_word(part) || !PARTS.into_iter().any(has_word);
    let mut table = Table::start();
    swarm::runtime().block_on(async {
        for part in PARTS.into_iter().filter(|part| is_selected(part)) {
            match part {
                "mqtt" => rates::mqtt(&mut table).await,
                "latency" => rates::latency(&mut table).await,
                "templates" => rates::templates(&mut table).await,
                "native" => rates::native(&mut table).await,
                "mirrored" => rates::mirrored(&mut table).await,
                "jms" => jms::run(&mut table).await,
                "bytes" => space::put_to_confirm(&mut table).await,
                "class" => space::class(&mut table).await,
                "fleet" => fleet::group(&mut table).await,
                "interleaved" => fleet::interleaved(&mut table).await,
                "withdrawal" => fleet::withdrawal(&mut table).await,
                "rollouts" => rollouts::run(&mut table).await,
                "versions" => versions::run(&mut table).await,
                "keys" => versions::run_new_keys(&mut table).await,
                "large" => large::run(&mut table).await,
                "uploads" => uploads::run(&mut table).await,
                "presence" => fleet::presence(&mut table).await,
                "history" => fleet::history(&mut table).await,
                "state" => exits::deduplicate(&mut table).await,
                "exits" => exits::run(&mut table).await,
                "operators" => operators::run(&mut table).await,
                _ => space::backlog(&mut table).await,
            }
        }
    });
    if let Some(svg) = chart::draw(&table.rows) {
        let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("benchmarks.svg");
        std::fs::write(&file, svg).unwrap();
        println!("\nThe chart is in {}", file.display());
    }
}

fn has_word(word: &str) -> bool {
    std::env::args().any(|arg| arg == word)
}

/// Reduces a count for the smoke test.
fn scaled(count: usize) -> usize {
    if has_word("short") { count / 20 } else { count }
}

fn program() -> String {
    std::env::var("MQE_PROGRAM").unwrap_or(env!("CARGO_BIN_EXE_mqe-gateway-measured").into())
}

/// Sets up a side for the program under test, and another for the baseline if there is one.
async fn gateways<S>(mut set_up: impl AsyncFnMut(&str) -> S) -> Vec<Side<S>> {
    let mut sides = vec![Side { name: "mqe-gateway", state: set_up(&program()).await }];
    if let Ok(baseline) = std::env::var("MQE_BASELINE") {
        sides.push(Side { name: "baseline", state: set_up(&baseline).await });
    }
    sides
}

/// Connects each device once, which registers it.
async fn register(service: &Service, numbers: &[usize]) -> Vec<MinimalDevice> {
    swarm::drain(MinimalDevice::create_many(service, numbers, WINDOW), CONCURRENCY, 0).await
}
