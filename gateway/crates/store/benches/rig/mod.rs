//! Shared code for the store's benchmarks: a directory on a physical disk, statistics, a driver that imitates
//! the gateway's core, and the disk baseline.

#![allow(dead_code, reason = "each benchmark uses only a part of this module")]

pub(crate) mod baseline;
mod core;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use store::{NewMessage, OwnerId};

pub(crate) use self::core::Core;

/// The approximate size of a message's envelope in the gateway.
pub(crate) const ENVELOPE_BYTES: usize = 64;

/// The command-line options of a benchmark.
#[derive(Debug)]
pub(crate) struct Args {
    /// A scratch directory, which is removed on drop.
    scratch_directory: PathBuf,
    /// The number of runs from which the median is taken.
    pub(crate) runs: usize,
    /// Whether to do fewer and smaller runs, only to check that the benchmark works.
    pub(crate) short: bool,
    /// Whether to use the full size that a performance budget specifies, even if that takes minutes.
    pub(crate) long: bool,
}

impl Args {
    /// Parses `[--short] [--long] [--runs N] [--directory PATH]`. Prints the reason and returns `None` if the
    /// directory is in memory.
    pub(crate) fn parse(bench: &str) -> Option<Self> {
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        let has = |flag: &str| arguments.iter().any(|w| w == flag);
        let value = |flag: &str| arguments.iter().skip_while(|w| *w != flag).nth(1);
        let short = has("--short");
        let runs = value("--runs").map_or(if short { 3 } else { 9 }, |runs| runs.parse().unwrap());
        let target = option_env!("CARGO_TARGET_TMPDIR").unwrap_or(".");
        let directory = value("--directory").map_or(target, String::as_str);
        if in_memory(Path::new(directory)) {
            println!("{directory} is in memory, where a sync costs nothing: choose another with --directory");
            return None;
        }
        let scratch_directory = Path::new(directory).join(format!("{bench}-{}", std::process::id()));
        std::fs::create_dir_all(&scratch_directory).unwrap();
        println!(
            "{bench}: medians of {runs} runs, in {directory}{}",
            if short { ", short: not for comparison" } else { "" }
        );
        Some(Self { scratch_directory, runs, short, long: has("--long") })
    }

    /// Returns a path in the scratch directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.scratch_directory.join(name)
    }

    /// Returns `short` in a short run, and otherwise `usual`.
    pub(crate) fn pick<T>(&self, usual: T, short: T) -> T {
        if self.short { short } else { usual }
    }
}

impl Drop for Args {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.scratch_directory) {
            eprintln!("cannot remove {}: {error}", self.scratch_directory.display());
        }
    }
}

/// Returns `true` if the directory is on tmpfs or ramfs, according to statfs(2).
fn in_memory(directory: &Path) -> bool {
    const TMPFS: u64 = 0x0102_1994;
    const RAMFS: u64 = 0x8584_58F6;
    rustix::fs::statfs(directory).is_ok_and(|fs| [TMPFS, RAMFS].contains(&(fs.f_type as u64)))
}

/// Returns a persistent message that belongs to no unit.
pub(crate) fn message(owner: u64, body: &Bytes) -> NewMessage {
    NewMessage {
        unit: None,
        owner: OwnerId(owner),
        order: None,
        priority: 4,
        persistent: true,
        expiry_ms: 0,
        tags: [owner, 0],
        envelope: Bytes::from_static(&[b'e'; ENVELOPE_BYTES]),
        body: body.clone(),
        file: None,
    }
}

/// Returns a body of the given length.
pub(crate) fn body(bytes: usize) -> Bytes {
    Bytes::from(vec![b'b'; bytes])
}

pub(crate) fn median(values: &[f64]) -> f64 {
    percentile(values, 50)
}

/// Returns the smallest value that `percent` percent of the values do not exceed, or 0 if there are none.
pub(crate) fn percentile(values: &[f64], percent: usize) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let index = (sorted.len() * percent).div_ceil(100).saturating_sub(1);
    sorted.get(index).copied().unwrap_or_default()
}

/// Returns the median of the per-run ratios.
pub(crate) fn ratio(measured: &[f64], baseline: &[f64]) -> f64 {
    let ratios: Vec<f64> =
        measured.iter().zip(baseline).map(|(measured, baseline)| measured / baseline).collect();
    median(&ratios)
}

/// Returns the numbers `0..count` in a fixed pseudo-random order.
pub(crate) fn shuffled(count: usize) -> Vec<usize> {
    let mut numbers: Vec<usize> = (0..count).collect();
    let mut state = 0x9E37_79B9_7F4A_7C15_u64;
    for index in (1..count).rev() {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        numbers.swap(index, (state >> 33) as usize % (index + 1));
    }
    numbers
}

/// Returns the disk space that the files in a directory use, in bytes.
pub(crate) fn disk_bytes(directory: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let mut bytes = 0;
    // A directory that does not exist yet uses no space.
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        // The file may have been removed since it was listed.
        let Ok(metadata) = entry.metadata() else { continue };
        bytes += if metadata.is_dir() { disk_bytes(&entry.path()) } else { metadata.blocks() * 512 };
    }
    bytes
}
