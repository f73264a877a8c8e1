//! Benchmarks draining. Each batch reads and confirms ten messages for each of several devices, with one
//! commit record per device.
//!
//! The baseline is a minimal log. It reads each record from a single file at a known offset, verifies its
//! checksum, and appends a 16-byte acknowledgement (number, length, checksum). It does one write and one
//! fdatasync per batch, on each of the three kinds of file. The benchmark has no pass or fail threshold.
//!
//! `cargo bench -p store --bench drain [-- [--short] [--runs N] [--directory PATH]]`

#![expect(clippy::unwrap_used, reason = "a benchmark panics on any error")]

mod rig;

use std::fs::File;
use std::hint::black_box;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use rig::baseline::{BaselineFile, Mode};
use rig::{Args, Core};
use store::{Id, Position};

const BODY_BYTES: usize = 1024;
const DEVICE_MESSAGES: usize = 10;
const COMMIT_DEVICES: [usize; 2] = [32, 1];
const IN_FLIGHT: [u64; 2] = [1, 4];

/// The measurements of one configuration, across all runs.
#[derive(Debug, Default)]
struct Row {
    rates: Vec<f64>,
    syncs: Vec<f64>,
    commit_ms: Vec<f64>,
}

fn main() {
    let Some(args) = Args::parse("drain") else { return };
    // The number of devices drained per measurement, for each entry of `COMMIT_DEVICES`.
    let slices = args.pick([3200, 1500], [640, 150]);
    let devices = slices.iter().sum::<usize>() * IN_FLIGHT.len() * args.runs;
    println!("{devices} devices with {DEVICE_MESSAGES} messages of {BODY_BYTES} bytes; times are per commit");
    let (mut core, _) = Core::open(&args.path("store"));
    let ids = core.load(devices * DEVICE_MESSAGES, devices, &rig::body(BODY_BYTES));
    let log = Log::create(&args.path("log"), devices * DEVICE_MESSAGES);
    let order = rig::shuffled(devices);
    let mut store_order = order.iter().copied();
    let mut baselines = Mode::ALL.map(|mode| BaselineFile::create(&args.path(mode.name()), mode));
    let mut baseline_rows: [[Row; 3]; 2] = Default::default();
    let mut rows: [[Row; 2]; 2] = Default::default();
    for run in 0..args.runs {
        for (kind, (devices_per_commit, slice)) in COMMIT_DEVICES.into_iter().zip(slices).enumerate() {
            let baseline_devices = &order[run * slice..(run + 1) * slice];
            for (baseline, row) in baselines.iter_mut().zip(&mut baseline_rows[kind]) {
                baseline.reset_if_large();
                log.drain(baseline_devices, devices, devices_per_commit, baseline, row);
            }
            for (index, in_flight) in IN_FLIGHT.into_iter().enumerate() {
                let selected: Vec<usize> = store_order.by_ref().take(slice).collect();
                drain(
                    &mut core,
                    &ids,
                    devices,
                    &selected,
                    devices_per_commit,
                    in_flight,
                    &mut rows[kind][index],
                );
            }
        }
    }
    println!(
        "{:>7} {:>7} {:>10} {:>9} {:>7} {:>7} | {:>28} | {:>28} | {:>28}",
        "devices",
        "pending",
        "msg/s",
        "syncs/msg",
        "p50 ms",
        "p99 ms",
        "growing file msg/s, ratio",
        "preallocated msg/s, ratio",
        "overwritten msg/s, ratio"
    );
    for (kind, devices_per_commit) in COMMIT_DEVICES.into_iter().enumerate() {
        for (in_flight, row) in IN_FLIGHT.into_iter().zip(&rows[kind]) {
            print!(
                "{devices_per_commit:>7} {in_flight:>7} {:>10.0} {:>9.5}",
                rig::median(&row.rates),
                rig::median(&row.syncs)
            );
            // The latency of a single commit is meaningless when several are in flight.
            match row.commit_ms.as_slice() {
                [] => print!(" {:>7} {:>7}", "", ""),
                times => print!(" {:>7.2} {:>7.2}", rig::median(times), rig::percentile(times, 99)),
            }
            for baseline in &baseline_rows[kind] {
                print!(
                    " | {:>20.0}, {:>6.2}",
                    rig::median(&baseline.rates),
                    rig::ratio(&row.rates, &baseline.rates)
                );
            }
            println!();
        }
    }
    core.close();
}

fn drain(
    core: &mut Core,
    ids: &[Id],
    devices: usize,
    selected: &[usize],
    devices_per_commit: usize,
    in_flight: u64,
    row: &mut Row,
) {
    let before = core.stat().syncs;
    let (started, mut last) = (Instant::now(), Position::default());
    for group in selected.chunks(devices_per_commit) {
        let commit_started = Instant::now();
        let group_ids: Vec<Vec<Id>> = group
            .iter()
            .map(|device| (0..DEVICE_MESSAGES).map(|message| ids[message * devices + device]).collect())
            .collect();
        for id in group_ids.iter().flatten() {
            black_box(core.read(*id));
        }
        last = core.turn(|builder| group_ids.iter().for_each(|ids| builder.delete(ids)));
        core.wait(last, in_flight);
        if in_flight == 1 {
            row.commit_ms.push(commit_started.elapsed().as_secs_f64() * 1e3);
        }
    }
    core.wait(last, 1);
    let messages = (selected.len() * DEVICE_MESSAGES) as f64;
    row.rates.push(messages / started.elapsed().as_secs_f64());
    row.syncs.push((core.stat().syncs - before) as f64 / messages);
}

/// The baseline's message file. All records have the same length, and begin with their checksum.
#[derive(Debug)]
struct Log {
    file: File,
}

const RECORD_BYTES: usize = 4 + rig::ENVELOPE_BYTES + BODY_BYTES;

impl Log {
    fn create(path: &Path, messages: usize) -> Self {
        let file = File::options().create(true).truncate(true).read(true).write(true).open(path).unwrap();
        let mut record = vec![b'b'; RECORD_BYTES];
        let checksum = crc32fast::hash(&record[4..]);
        record[..4].copy_from_slice(&checksum.to_le_bytes());
        let piece = record.repeat(1000);
        let mut remaining = messages * RECORD_BYTES;
        while remaining > 0 {
            let part = &piece[..remaining.min(piece.len())];
            file.write_all_at(part, (messages * RECORD_BYTES - remaining) as u64).unwrap();
            remaining -= part.len();
        }
        file.sync_all().unwrap();
        Self { file }
    }

    fn drain(
        &self,
        selected: &[usize],
        devices: usize,
        devices_per_commit: usize,
        baseline: &mut BaselineFile,
        row: &mut Row,
    ) {
        let started = Instant::now();
        let mut acknowledgements = Vec::new();
        for group in selected.chunks(devices_per_commit) {
            acknowledgements.clear();
            for number in
                group.iter().flat_map(|device| (0..DEVICE_MESSAGES).map(move |m| m * devices + device))
            {
                let mut record = vec![0; RECORD_BYTES];
                self.file.read_exact_at(&mut record, (number * RECORD_BYTES) as u64).unwrap();
                assert_eq!(record[..4], crc32fast::hash(&record[4..]).to_le_bytes());
                black_box(&record);
                let begin = acknowledgements.len();
                acknowledgements.extend_from_slice(&(number as u64).to_le_bytes());
                acknowledgements.extend_from_slice(&8_u32.to_le_bytes());
                let checksum = crc32fast::hash(&acknowledgements[begin..]);
                acknowledgements.extend_from_slice(&checksum.to_le_bytes());
            }
            baseline.append(&acknowledgements);
        }
        row.rates.push((selected.len() * DEVICE_MESSAGES) as f64 / started.elapsed().as_secs_f64());
    }
}
