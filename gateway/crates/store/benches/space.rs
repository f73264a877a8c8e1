//! Benchmarks how disk space is reclaimed, in two parts:
//!
//! 1. 1 GiB of 1 KiB messages for 10,000 owners is stored and drained. The core then idles, and the disk
//!    usage is printed over time.
//! 2. 1 GiB (10 GiB with `--long`) passes through the store at full speed. Every message is deleted soon,
//!    except for one per segment that is kept. Compaction must keep the disk usage low, and its share of the
//!    writes is printed.
//!
//! Disk usage counts all files: segments, spare segments, the reserve, the checkpoint and sled. The benchmark
//! has no pass or fail threshold.
//!
//! `cargo bench -p store --bench space [-- [--short] [--long] [--runs N] [--directory PATH]]`. Each part runs
//! once.

#![expect(clippy::unwrap_used, reason = "a benchmark panics on any error")]

mod rig;

use std::collections::VecDeque;
use std::path::Path;
use std::time::{Duration, Instant};

use rig::{Args, Core};
use store::{Id, Stat};

const BODY_BYTES: usize = 1024;
const OWNERS: usize = 10_000;
const SEGMENT_BYTES: f64 = (64 << 20) as f64;
/// The number of short-lived messages that are live at any time in the second part. They model the backlog of
/// connected devices.
const WINDOW_MESSAGES: usize = 32_000;
const BATCH_MESSAGES: usize = 256;

fn main() {
    let Some(args) = Args::parse("space") else { return };
    measure_reclaim(&args);
    println!();
    measure_churn(&args, if args.long { 10 << 30 } else { args.pick(1 << 30, 512 << 20) });
}

fn measure_reclaim(args: &Args) {
    let bytes: usize = args.pick(1 << 30, 128 << 20);
    let seconds: &[u64] = args.pick(&[0, 1, 2, 5, 10, 15, 20, 30, 45, 60], &[0, 1, 5, 10, 15]);
    let directory = args.path("back");
    let (mut core, _) = Core::open(&directory);
    let empty = rig::disk_bytes(&directory);
    let started = Instant::now();
    let ids = core.load(bytes / BODY_BYTES, OWNERS, &rig::body(BODY_BYTES));
    let (stored, stored_s) = (rig::disk_bytes(&directory), started.elapsed().as_secs_f64());
    let live = core.stat().live_bytes;
    let started = Instant::now();
    core.delete_all(&ids);
    println!(
        "1. {} MiB of bodies stored in {stored_s:.1} s and drained in {:.1} s, then idle",
        bytes >> 20,
        { started.elapsed().as_secs_f64() }
    );
    println!("{:>22} {:>10} {:>14} {:>9}", "", "disk MiB", "of the bodies", "segments");
    let row = |when: &str, disk: u64, stat: &Stat| {
        println!(
            "{when:>22} {:>10.1} {:>13.1}% {:>9}",
            disk as f64 / (1 << 20) as f64,
            disk as f64 * 100.0 / bytes as f64,
            stat.segments
        );
    };
    row("empty", empty, &Stat::default());
    row("stored", stored, &core.stat());
    println!("{:>22} {:>10.2} of the live records", "", stored as f64 / live as f64);
    let started = Instant::now();
    for second in seconds {
        core.idle((started + Duration::from_secs(*second)).saturating_duration_since(Instant::now()));
        row(&format!("{second} s after the drain"), rig::disk_bytes(&directory), &core.stat());
    }
    print_files(&directory);
    core.close();
    std::fs::remove_dir_all(&directory).unwrap();
}

/// Prints the sizes of the remaining journal files and of the index.
fn print_files(directory: &Path) {
    let mut journal: Vec<(String, u64)> = Vec::new();
    for entry in std::fs::read_dir(directory.join("journal")).unwrap().flatten() {
        journal.push((entry.file_name().to_string_lossy().into_owned(), entry.metadata().unwrap().len()));
    }
    journal.sort();
    let files: Vec<String> =
        journal.iter().map(|(name, bytes)| format!("{name} {} KiB", bytes >> 10)).collect();
    println!("   left: {}; index {} KiB", files.join(", "), rig::disk_bytes(&directory.join("index")) >> 10);
}

/// Samples of the disk usage.
#[derive(Debug, Default)]
struct DiskSamples {
    disk_max: u64,
    /// The maximum disk usage in excess of 1.15 times the live bytes, measured in segments.
    excess_max: f64,
    excess: Vec<f64>,
}

impl DiskSamples {
    fn sample(&mut self, directory: &Path, stat: &Stat) -> (u64, f64) {
        let disk = rig::disk_bytes(directory);
        let excess = (disk as f64 - 1.15 * stat.live_bytes as f64) / SEGMENT_BYTES;
        self.disk_max = self.disk_max.max(disk);
        self.excess_max = self.excess_max.max(excess);
        self.excess.push(excess);
        (disk, excess)
    }
}

fn measure_churn(args: &Args, bytes: u64) {
    const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
    let directory = args.path("through");
    let (mut core, _) = Core::open(&directory);
    let body = rig::body(BODY_BYTES);
    let mut window: VecDeque<Id> = VecDeque::new();
    let (mut segment, mut retained) = (0, 0_u64);
    let mut samples = DiskSamples::default();
    let (started, mut sampled_at, mut stored) = (Instant::now(), Instant::now(), 0_u64);
    while stored * (BODY_BYTES as u64) < bytes {
        let to_delete: Vec<Id> = window.drain(..window.len().saturating_sub(WINDOW_MESSAGES)).collect();
        let last = core.turn(|builder| {
            for _ in 0..BATCH_MESSAGES {
                let new = builder.message(stored % OWNERS as u64, &body);
                stored += 1;
                // Never delete the first message of each segment.
                if new.place.segment == segment {
                    window.push_back(new.id);
                } else {
                    (segment, retained) = (new.place.segment, retained + 1);
                }
            }
            if !to_delete.is_empty() {
                builder.delete(&to_delete);
            }
        });
        core.wait(last, 2);
        if sampled_at.elapsed() >= SAMPLE_INTERVAL {
            sampled_at = Instant::now();
            samples.sample(&directory, &core.stat());
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    println!(
        "2. {:.1} GiB of bodies through the store in {seconds:.1} s ({:.0} msg/s), {WINDOW_MESSAGES} messages live, \
         and {retained} that are never deleted",
        bytes as f64 / (1 << 30) as f64,
        stored as f64 / seconds
    );
    let print_stats = |when: &str, samples: &mut DiskSamples, core: &Core| {
        let stat = core.stat();
        let (disk, excess) = samples.sample(&directory, &stat);
        println!(
            "{when:>22}: disk {:.1} MiB, live {:.1} MiB, beyond 1.15 x live: {excess:.2} segments",
            disk as f64 / (1 << 20) as f64,
            stat.live_bytes as f64 / (1 << 20) as f64
        );
    };
    print_stats("at the end", &mut samples, &core);
    println!(
        "{:>22}: disk {:.1} MiB, beyond 1.15 x live: {:.2} segments at most, {:.2} median",
        "meanwhile",
        samples.disk_max as f64 / (1 << 20) as f64,
        samples.excess_max,
        rig::median(&samples.excess)
    );
    let stat = core.stat();
    println!(
        "{:>22}: {:.2}% of the bytes written ({:.1} MiB) by compaction, {} segments emptied by it, {} recycled, \
         {} checkpoints",
        "writes",
        stat.moved_bytes as f64 * 100.0 / stat.written_bytes as f64,
        stat.moved_bytes as f64 / (1 << 20) as f64,
        stat.compacted,
        stat.recycled,
        stat.checkpoints
    );
    for seconds in [args.pick(5, 2), args.pick(15, 2), args.pick(40, 10)] {
        core.idle(Duration::from_secs(seconds));
        print_stats(&format!("{seconds} s more of idling"), &mut samples, &core);
    }
    print_files(&directory);
    core.close();
}
