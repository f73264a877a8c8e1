//! Benchmarks durable ingest against a bare loop of write and fdatasync of the same bytes on the three kinds
//! of baseline file. The two alternate within each run. The store is opened without a queue index.
//!
//! Each batch also sets a key, as a put from a device updates the device's stored state. The store's segments
//! are new here, which corresponds to the `preallocated` baseline. The benchmark has no pass or fail
//! threshold.
//!
//! `cargo bench -p store --bench ingest [-- [--short] [--runs N] [--directory PATH]]`

#![expect(clippy::unwrap_used, reason = "a benchmark panics on any error")]

mod rig;

use std::time::{Duration, Instant};

use rig::baseline::{BaselineFile, Mode};
use rig::{Args, Core};
use store::{KeyedChange, Position};

const BODY_BYTES: [usize; 3] = [100, 1024, 16 * 1024];
const BATCH_MESSAGES: [usize; 3] = [1, 32, 256];
/// The number of batches in flight at which the producer waits.
const IN_FLIGHT: [u64; 2] = [1, 4];
const OWNERS: u64 = 10_000;

fn main() {
    let Some(args) = Args::parse("ingest") else { return };
    let slice = Duration::from_millis(args.pick(250, 60));
    println!("body and {} bytes of envelope; ratio is store / baseline in the same run", rig::ENVELOPE_BYTES);
    println!(
        "{:>6} {:>6} {:>7} {:>10} {:>7} {:>9} | {:>28} | {:>28} | {:>28}",
        "body",
        "batch",
        "pending",
        "msg/s",
        "MB/s",
        "syncs/msg",
        "growing file msg/s, ratio",
        "preallocated msg/s, ratio",
        "overwritten msg/s, ratio"
    );
    for body_bytes in BODY_BYTES {
        for batch_messages in BATCH_MESSAGES {
            run_case(&args, slice, body_bytes, batch_messages);
        }
    }
}

fn run_case(args: &Args, slice: Duration, body_bytes: usize, batch_messages: usize) {
    let mut baselines = Mode::ALL.map(|mode| BaselineFile::create(&args.path(mode.name()), mode));
    let mut baseline_rates = [const { Vec::new() }; Mode::ALL.len()];
    let (mut rates, mut syncs) = ([const { Vec::new() }; 2], [const { Vec::new() }; 2]);
    let (mut core, _) = Core::open(&args.path("store"));
    let bytes = vec![b'b'; batch_messages * (rig::ENVELOPE_BYTES + body_bytes)];
    let body = rig::body(body_bytes);
    for _ in 0..args.runs {
        for (baseline, rates) in baselines.iter_mut().zip(&mut baseline_rates) {
            baseline.reset_if_large();
            let (started, mut messages) = (Instant::now(), 0);
            while started.elapsed() < slice {
                baseline.append(&bytes);
                messages += batch_messages;
            }
            rates.push(messages as f64 / started.elapsed().as_secs_f64());
        }
        for (index, in_flight) in IN_FLIGHT.into_iter().enumerate() {
            let before = core.stat().syncs;
            let (started, mut messages, mut last) = (Instant::now(), 0, Position::default());
            while started.elapsed() < slice {
                last = core.turn(|builder| {
                    for number in messages..messages + batch_messages {
                        builder.message(number as u64 % OWNERS, &body);
                    }
                    builder.batch.keyed(None, device_state_change(messages as u64));
                });
                messages += batch_messages;
                core.wait(last, in_flight);
            }
            core.wait(last, 1);
            rates[index].push(messages as f64 / started.elapsed().as_secs_f64());
            syncs[index].push((core.stat().syncs - before) as f64 / messages as f64);
        }
    }
    core.close();
    std::fs::remove_dir_all(args.path("store")).unwrap();
    for (index, in_flight) in IN_FLIGHT.into_iter().enumerate() {
        let rate = rig::median(&rates[index]);
        print!(
            "{body_bytes:>6} {batch_messages:>6} {in_flight:>7} {rate:>10.0} {:>7.1} {:>9.5}",
            rate * (body_bytes + rig::ENVELOPE_BYTES) as f64 / 1e6,
            rig::median(&syncs[index])
        );
        for baseline in &baseline_rates {
            print!(" | {:>20.0}, {:>6.2}", rig::median(baseline), rig::ratio(&rates[index], baseline));
        }
        println!();
    }
}

/// Returns the key change that accompanies a device's put.
fn device_state_change(number: u64) -> KeyedChange {
    let key = [b"mark/".as_slice(), &(number % OWNERS).to_be_bytes()].concat();
    KeyedChange { key, value: Some(number.to_le_bytes().repeat(2).into()) }
}
