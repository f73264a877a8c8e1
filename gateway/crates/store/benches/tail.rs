//! Benchmarks put latency with and without background work in the store, alternating within each run.
//!
//! One producer puts 1 KiB messages in batches of 1 or 32, and waits for each batch to be durable. The
//! background loads are:
//!
//! - Compaction: segments in which every second message is dead are compacted at the store's normal rate.
//! - Checkpoints: with 1,000,000 live messages, checkpoints are taken back to back.
//! - Backup: with 1,000,000 live messages, another thread copies snapshots back to back.
//! - Purge: 1,000,000 messages are deleted, 1,000 per turn.
//!
//! Each run measures the puts of one time slice. A put is "touched" if background work was added in its turn.
//! The benchmark has no pass or fail threshold.
//!
//! `cargo bench -p store --bench tail [-- [--short] [--runs N] [--directory PATH]]`

#![expect(clippy::unwrap_used, reason = "a benchmark panics on any error")]

mod rig;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rig::{Args, Core};
use store::tools::Snapshot;
use store::{Id, SnapshotTicket};

const BODY_BYTES: usize = 1024;
const OWNERS: usize = 10_000;
const BATCH_MESSAGES: [usize; 2] = [1, 32];
/// The body size of the preloaded messages, which is small because they are numerous.
const PRELOAD_BODY_BYTES: usize = 100;
const STEP_MESSAGES: usize = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Load {
    Compaction,
    Checkpoints,
    Backup,
    Purge,
}

impl Load {
    const ALL: [Self; 4] = [Self::Compaction, Self::Checkpoints, Self::Backup, Self::Purge];

    fn name(self) -> &'static str {
        match self {
            Self::Compaction => "compaction",
            Self::Checkpoints => "checkpoints",
            Self::Backup => "backup",
            Self::Purge => "purge",
        }
    }
}

/// Put latencies in milliseconds, with one entry for each time slice.
#[derive(Debug, Default)]
struct Latencies {
    p50: Vec<f64>,
    p99: Vec<f64>,
    max: Vec<f64>,
    contended_p99: Vec<f64>,
    contended_percent: Vec<f64>,
}

impl Latencies {
    fn add(&mut self, puts: &[(f64, bool)]) {
        let all: Vec<f64> = puts.iter().map(|put| put.0).collect();
        let touched: Vec<f64> = puts.iter().filter(|put| put.1).map(|put| put.0).collect();
        self.p50.push(rig::percentile(&all, 50));
        self.p99.push(rig::percentile(&all, 99));
        self.max.push(rig::percentile(&all, 100));
        self.contended_p99.push(rig::percentile(&touched, 99));
        self.contended_percent.push(touched.len() as f64 * 100.0 / puts.len() as f64);
    }
}

fn main() {
    let Some(args) = Args::parse("tail") else { return };
    println!(
        "{:<12} {:>5} | {:>22} | {:>30} | {:>9} {:>9} | {:>20} | work done",
        "load",
        "batch",
        "quiet ms p50, p99, max",
        "loaded ms p50, p99, max",
        "p50 ratio",
        "p99 ratio",
        "touched, their p99"
    );
    for load in Load::ALL {
        for batch_messages in BATCH_MESSAGES {
            measure(&args, load, batch_messages);
        }
    }
}

fn measure(args: &Args, load: Load, batch_messages: usize) {
    let preload_count = args.pick(1_000_000, 100_000);
    let directory = args.path(load.name());
    let (mut core, _) = Core::open(&directory);
    if matches!(load, Load::Checkpoints | Load::Backup) {
        core.load(preload_count, OWNERS, &rig::body(PRELOAD_BODY_BYTES));
    }
    let (mut quiet, mut busy) = (Latencies::default(), Latencies::default());
    let mut bench = Bench {
        core,
        body: rig::body(BODY_BYTES),
        batch_messages,
        slice: Duration::from_millis(args.pick(1000, 300)),
        directory: directory.clone(),
        target: args.path("target"),
        to_purge: Vec::new(),
    };
    let mut work_done = Vec::new();
    for run in 0..args.runs {
        bench.prepare(load, args.pick(256 << 20, 192 << 20), preload_count);
        // Alternate the order, so that neither measurement is favoured.
        for quiet_now in [run % 2 == 0, run % 2 == 1] {
            bench.core.wait_for_background_work();
            if quiet_now {
                quiet.add(&bench.measure_quiet());
            } else {
                let (puts, done) = bench.measure_loaded(load);
                busy.add(&puts);
                work_done.push(done);
            }
        }
    }
    let medians = |latencies: &Latencies| {
        [&latencies.p50, &latencies.p99, &latencies.max].map(|values| rig::median(values))
    };
    let ([p50, p99, max], [busy_p50, busy_p99, busy_max]) = (medians(&quiet), medians(&busy));
    let unit = match load {
        Load::Compaction => "MiB moved",
        Load::Checkpoints => "checkpoints",
        Load::Backup => "MiB copied",
        Load::Purge => "thousands purged",
    };
    println!(
        "{:<12} {batch_messages:>5} | {p50:>6.2}, {p99:>6.2}, {max:>6.2} | {busy_p50:>8.2}, {busy_p99:>8.2}, {busy_max:>10.2} | \
         {:>9.2} {:>9.2} | {:>10.1}%, {:>7.2} | {:.0} {unit} per slice",
        load.name(),
        rig::ratio(&busy.p50, &quiet.p50),
        rig::ratio(&busy.p99, &quiet.p99),
        rig::median(&busy.contended_percent),
        rig::median(&busy.contended_p99),
        rig::median(&work_done)
    );
    bench.core.close();
    std::fs::remove_dir_all(&directory).unwrap();
}

struct Bench {
    core: Core,
    body: Bytes,
    batch_messages: usize,
    slice: Duration,
    directory: PathBuf,
    target: PathBuf,
    /// The messages that remain to be purged.
    to_purge: Vec<Id>,
}

impl Bench {
    /// Stores the messages that the background load needs. This is not timed.
    fn prepare(&mut self, load: Load, sparse_bytes: usize, preload_count: usize) {
        match load {
            Load::Compaction => {
                let ids = self.core.load(sparse_bytes / BODY_BYTES, OWNERS, &self.body);
                let half: Vec<Id> = ids.into_iter().step_by(2).collect();
                self.core.delete_all(&half);
            }
            Load::Purge => {
                self.to_purge = self.core.load(preload_count, OWNERS, &rig::body(PRELOAD_BODY_BYTES));
            }
            Load::Checkpoints | Load::Backup => {}
        }
    }

    /// Measures puts without background work.
    fn measure_quiet(&mut self) -> Vec<(f64, bool)> {
        let (started, mut puts) = (Instant::now(), Vec::new());
        while started.elapsed() < self.slice {
            let put = Instant::now();
            let last = self.core.turn_without_maintenance(|builder| {
                (0..self.batch_messages).for_each(|owner| _ = builder.message(owner as u64, &self.body));
            });
            self.core.wait(last, 1);
            puts.push((put.elapsed().as_secs_f64() * 1e3, false));
        }
        puts
    }

    /// Measures puts under a background load. Also returns the amount of background work done.
    fn measure_loaded(&mut self, load: Load) -> (Vec<(f64, bool)>, f64) {
        let (mut moved, mut checkpoints) = (self.core.stat().moved_bytes, self.core.stat().checkpoints);
        let copier = (load == Load::Backup).then(|| Copier::start(&self.directory, &self.target));
        let (moved_before, checkpoints_before) = (moved, checkpoints);
        let (started, mut puts, mut purged) = (Instant::now(), Vec::new(), 0);
        if load == Load::Checkpoints {
            drop(self.core.store.snapshot());
        }
        loop {
            let in_time = started.elapsed() < self.slice;
            // A purge or backup is measured until it completes.
            let keep_running = match (load, &copier) {
                (Load::Purge, _) => !self.to_purge.is_empty(),
                (_, Some(copier)) => in_time || copier.is_busy(),
                _ => in_time,
            };
            if !keep_running {
                break;
            }
            let put = Instant::now();
            if load == Load::Checkpoints {
                self.core.maintain();
            }
            let step: Vec<Id> = match load {
                Load::Purge => self.to_purge.split_off(self.to_purge.len().saturating_sub(STEP_MESSAGES)),
                _ => Vec::new(),
            };
            if let Some(copier) = copier.as_ref().filter(|_| in_time) {
                copier.request_snapshot(&mut self.core);
            }
            let last = self.core.turn(|builder| {
                (0..self.batch_messages).for_each(|owner| _ = builder.message(owner as u64, &self.body));
                if !step.is_empty() {
                    builder.delete(&step);
                }
            });
            self.core.wait(last, 1);
            let waited = put.elapsed().as_secs_f64() * 1e3;
            // Collecting statistics is not timed.
            let stat = self.core.stat();
            let touched = match load {
                Load::Compaction => stat.moved_bytes > moved,
                _ => true,
            };
            puts.push((waited, touched));
            purged += step.len();
            if load == Load::Checkpoints && stat.checkpoints > checkpoints {
                drop(self.core.store.snapshot());
            }
            (moved, checkpoints) = (stat.moved_bytes, stat.checkpoints);
        }
        let work_done = match load {
            Load::Compaction => (moved - moved_before) as f64 / (1 << 20) as f64,
            Load::Checkpoints => (checkpoints - checkpoints_before) as f64,
            Load::Backup => copier.map(Copier::stop).unwrap_or_default() as f64 / (1 << 20) as f64,
            Load::Purge => purged as f64 / 1e3,
        };
        (puts, work_done)
    }
}

/// A thread that copies snapshots of a running store, one at a time.
struct Copier {
    tickets: Sender<SnapshotTicket>,
    busy: Arc<AtomicBool>,
    thread: JoinHandle<u64>,
}

impl Copier {
    fn start(directory: &Path, target: &Path) -> Self {
        let (tickets, queue) = channel::<SnapshotTicket>();
        let busy = Arc::new(AtomicBool::new(false));
        let (directory, target, done) = (directory.to_owned(), target.to_owned(), Arc::clone(&busy));
        let thread = std::thread::spawn(move || {
            let mut bytes = 0;
            for (number, ticket) in queue.iter().enumerate() {
                let snapshot = Snapshot::from_ticket(ticket, &directory, 0).unwrap();
                bytes += snapshot.copy_to(&target.join(number.to_string()), false).unwrap().bytes_copied;
                done.store(false, Ordering::Release);
            }
            // Remove the copies only at the end, because removal would disturb the measurement and is not
            // part of a backup.
            std::fs::remove_dir_all(&target).unwrap();
            bytes
        });
        Self { tickets, busy, thread }
    }

    fn is_busy(&self) -> bool {
        self.busy.load(Ordering::Acquire)
    }

    /// Requests another snapshot if the previous one has been copied.
    fn request_snapshot(&self, core: &mut Core) {
        if !self.is_busy() {
            self.busy.store(true, Ordering::Release);
            self.tickets.send(core.store.snapshot()).unwrap();
            core.maintain();
        }
    }

    fn stop(self) -> u64 {
        drop(self.tickets);
        self.thread.join().unwrap()
    }
}
