//! Measures an application's MQI calls against a queue manager process, each compared with a baseline from
//! the same run. Prints results and ratios, and asserts no timings.
//!
//! | Part | Comparison |
//! |---|---|
//! | `round-trip` | One non-persistent MQPUT and one MQGET with mq-client, against a bare TCP round trip of the same sizes |
//! | `java` | The same calls with IBM's classes for Java, against a TCP round trip in Java |
//! | `many` | Persistent puts on 50 connections, against TCP round trips of the same sizes on 50 connections |
//! | `long` | Calls on a queue of 1,000,000 messages, against a queue of 1,000 |
//! | `idle` | The memory and threads of 1,000 connections with an open queue |
//! | `remote` | An open, put and close with 20,000 remote queue definitions, against 10 definitions |
//!
//! `cargo bench -p benchmarks --bench mqi [-- [--short] [PART]...]`. All parts run if none is named.
//! `--short` uses a tenth of the messages. The data directory is under `TMPDIR`.

mod idle;
mod long;
mod many;
mod remote;
mod round_trip;

use std::time::Duration;

use integration_tests::service::Service;

/// The duration of one sample.
const SAMPLE_TIME: Duration = Duration::from_millis(300);

fn main() {
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    let short = args.iter().any(|arg| arg == "--short");
    let parts: Vec<&str> = args.iter().map(String::as_str).filter(|arg| !arg.starts_with("--")).collect();
    let is_selected = |part: &str| parts.is_empty() || parts.contains(&part);
    if is_selected("round-trip") {
        round_trip::run();
    }
    if is_selected("java") {
        round_trip::run_java();
    }
    if is_selected("many") {
        many::run();
    }
    if is_selected("long") {
        long::run(if short { 100_000 } else { 1_000_000 });
    }
    if is_selected("idle") {
        idle::run(if short { 100 } else { 1_000 });
    }
    if is_selected("remote") {
        remote::run(if short { 2_000 } else { 20_000 });
    }
}

/// Starts a service that runs the MQSC `script` at startup.
fn service(script: &str) -> Service {
    let service = Service::prepare(env!("CARGO_BIN_EXE_mqe-gateway-measured"));
    let file = service.folder().join("bench.mqsc");
    std::fs::write(&file, script).unwrap();
    let mut service = service.with_args(&["--mqsc", &file.display().to_string()]);
    service.restart();
    service
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
