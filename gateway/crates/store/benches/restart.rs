//! Benchmarks the time from opening the store to reading the first body, with 1,000,000 messages of 256 bytes
//! for 100,000 owners.
//!
//! The store was either killed or closed cleanly, and is either fresh or has stored and drained ten times as
//! many messages before. Each run opens its own copy, whose files are in the page cache. The benchmark has no
//! pass or fail threshold.
//!
//! `cargo bench -p store --bench restart [-- [--short] [--runs N] [--directory PATH]]`

#![expect(clippy::unwrap_used, reason = "a benchmark panics on any error")]

mod rig;

use std::path::Path;
use std::time::Instant;

use rig::{Args, Core};

const BODY_BYTES: usize = 256;
const DRAIN_ROUNDS: usize = 10;

const KINDS: [(&str, bool, bool); 4] = [
    ("killed", false, false),
    ("killed, ten times as much drained before", true, false),
    ("closed", false, true),
    ("closed, ten times as much drained before", true, true),
];

fn main() {
    let Some(args) = Args::parse("restart") else { return };
    let (messages, owners) = args.pick((1_000_000, 100_000), (100_000, 10_000));
    println!("{messages} messages of {BODY_BYTES} bytes, {owners} owners");
    for (number, (_, drained, closed)) in KINDS.into_iter().enumerate() {
        create_store(&args.path(&number.to_string()), messages, owners, drained, closed);
    }
    let (mut open_times, mut first_body_times) = ([const { Vec::new() }; 4], [const { Vec::new() }; 4]);
    for _ in 0..args.runs {
        for number in 0..KINDS.len() {
            let copy = args.path("copy");
            copy_all(&args.path(&number.to_string()), &copy);
            let started = Instant::now();
            let (core, recovered) = Core::open(&copy);
            open_times[number].push(started.elapsed().as_secs_f64());
            let first = recovered.messages.first().unwrap();
            assert_eq!(core.store.body(first.id, first.place).read().unwrap().body.len(), BODY_BYTES);
            first_body_times[number].push(started.elapsed().as_secs_f64());
            assert_eq!(recovered.messages.len(), messages);
            drop(core);
            std::fs::remove_dir_all(&copy).unwrap();
        }
    }
    println!("{:<42} {:>9} {:>12} {:>7} {:>9}", "", "open s", "first body s", "ratio", "disk MiB");
    for (number, (name, ..)) in KINDS.into_iter().enumerate() {
        println!(
            "{name:<42} {:>9.3} {:>12.3} {:>7.2} {:>9.1}",
            rig::median(&open_times[number]),
            rig::median(&first_body_times[number]),
            rig::ratio(&first_body_times[number], &first_body_times[0]),
            rig::disk_bytes(&args.path(&number.to_string())) as f64 / (1 << 20) as f64
        );
    }
}

fn create_store(directory: &Path, messages: usize, owners: usize, drained: bool, closed: bool) {
    let (mut core, _) = Core::open(directory);
    let body = rig::body(BODY_BYTES);
    if drained {
        for _ in 0..DRAIN_ROUNDS {
            let ids = core.load(messages, owners, &body);
            core.delete_all(&ids);
        }
    }
    core.load(messages, owners, &body);
    if closed {
        core.close();
    }
}

/// Copies a directory and syncs its files, so that later writeback does not disturb the measurement.
fn copy_all(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().flatten() {
        let target = to.join(entry.file_name());
        if entry.metadata().unwrap().is_dir() {
            copy_all(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), &target).unwrap();
            std::fs::File::open(&target).unwrap().sync_all().unwrap();
        }
    }
}
