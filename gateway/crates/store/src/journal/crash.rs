//! Seeded crash simulation (store.md#how-it-is-tested).
//!
//! A random workload runs on a simulated disk that can crash inside any file operation, including during
//! startup and repeatedly. After each crash the recovered state must match a prefix of the journal that
//! contains everything acknowledged and no partial change. A state that was recovered once must never be
//! rolled back.

mod cluster;
mod coverage;
mod index;
mod messages;
mod state;
mod world;

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use super::{Journal, OpenOptions};
use crate::files::sim::{Random, SimFiles, SyncFault};
use crate::planted::{Bug, inject};
use crate::{Position, Store, StoreError, Watch};
use coverage::Coverage;
use state::to_state;
use world::{CheckResult, World};

/// A `Watch` that records its notifications.
#[derive(Debug, Default)]
pub(super) struct RecordingWatch {
    pub(super) durable: Mutex<Position>,
    pub(super) failed: Mutex<Vec<StoreError>>,
    pub(super) wake_requests: AtomicU32,
}

impl Watch for RecordingWatch {
    fn durable(&self, position: Position) {
        *self.durable.lock().unwrap() = position;
    }

    fn failed(&self, error: StoreError) {
        self.failed.lock().unwrap().push(error);
    }

    fn turn_wanted(&self) {
        self.wake_requests.fetch_add(1, Ordering::Relaxed);
    }
}

fn run(seed: u64, fault: Option<SyncFault>) -> (CheckResult, Coverage) {
    let mut world = World::new(seed);
    world.files.set_sync_fault(fault);
    run_in(&mut world, seed)
}

fn run_in(world: &mut World, seed: u64) -> (CheckResult, Coverage) {
    world.index_client = index::IndexClient::new(!seed.is_multiple_of(3));
    // Some seeds run longer, so that there is something to compact.
    let mut steps = if seed.is_multiple_of(4) { 400 } else { 80 };
    if seed % 6 == 1 {
        (world.fault_rate_divisor, steps) = (10, 800);
    }
    (world.run(steps), world.coverage)
}

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|s| s.parse().ok()).unwrap_or(default)
}

/// `STORE_CRASH_SEEDS` sets the number of seeds, and `STORE_CRASH_FROM` the first seed.
#[test]
fn crashes_lose_no_acknowledged_data() {
    let (first, seeds) = (env_number("STORE_CRASH_FROM", 1), env_number("STORE_CRASH_SEEDS", 60));
    let mut total = Coverage::default();
    // A stale index is rare and depends on when sled flushes, so further seeds run until every case has
    // occurred.
    for seed in first..first + 10 * seeds {
        if seed >= first + seeds && (seeds < 50 || total.is_complete()) {
            break;
        }
        let (result, coverage) = run(seed, None);
        if let Err(error) = result {
            panic!("seed {seed}: {error}");
        }
        total.add(coverage);
    }
    println!("{total:?}");
    // Every situation must have occurred, or it was not tested.
    assert!(seeds < 50 || total.is_complete(), "{total:?}");
}

/// Each bug must be found within 2,000 seeds. Set `PLANTED` to a bug's name to test only that bug.
#[suite::long]
#[test]
fn each_injected_bug_is_detected() {
    let selected = std::env::var("PLANTED").ok();
    let bugs = Bug::ALL.iter().chain(&Bug::MIRROR_BUGS);
    let bugs = bugs.filter(|bug| selected.as_ref().is_none_or(|name| format!("{bug:?}") == *name));
    let mut missed = Vec::new();
    for bug in bugs {
        match find_failing_seed(*bug) {
            Some(seed) => println!("{bug:?}: seed {seed}"),
            None => missed.push(*bug),
        }
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}

fn find_failing_seed(bug: Bug) -> Option<u64> {
    inject(Some(bug));
    // Few seeds find these bugs, so start with one that is known to.
    let first = match bug {
        Bug::CheckpointNotResynced => 39,
        Bug::IndexUnchecked => 125,
        Bug::SummariesUnchecked => 28,
        Bug::KeysInWriteOrder => 13,
        Bug::SentStepNotSynced => 8,
        Bug::FooterSegmentUnchecked | Bug::SummaryKeptOnLoad => 7,
        _ => 1,
    };
    let found = (first..2000).chain(1..first).find(|seed| {
        // The bug may also show up as a failed assertion in the simulation.
        let outcome = std::panic::catch_unwind(|| match bug {
            Bug::SyncedOffsetsIgnored | Bug::SharedTailUnchecked => check_bit_flips(*seed),
            Bug::TailCopiedForEachReference | Bug::SharedBytesUncounted => {
                messages::check_full_disk_start(*seed)
            }
            _ if Bug::MIRROR_BUGS.contains(&bug) => cluster::run(*seed).0,
            _ => run(*seed, None).0,
        });
        !matches!(outcome, Ok(Ok(())))
    });
    inject(None);
    found
}

#[test]
fn each_sync_fault_is_found() {
    for fault in [
        SyncFault::Directory("journal"),
        SyncFault::Directory(""),
        SyncFault::Files(".seg"),
        SyncFault::Files("checkpoint.new"),
        SyncFault::Lengths,
        SyncFault::FailedSync,
    ] {
        let found = (1..3000).find(|seed| {
            // The fault may also show up as a failed assertion in the simulation.
            let outcome = std::panic::catch_unwind(|| run(*seed, Some(fault)).0);
            !matches!(outcome, Ok(Ok(())))
        });
        assert!(found.is_some(), "{fault:?} was not found");
    }
}

#[test]
fn flipped_bit_is_reported_or_harmless() {
    for seed in 1..60 {
        if let Err(error) = check_bit_flips(seed) {
            panic!("seed {seed}: {error}");
        }
    }
}

/// Flips one bit at a time in a store whose groups are all recorded as synced, and checks that each flip is
/// reported or harmless.
fn check_bit_flips(seed: u64) -> CheckResult {
    let mut world = World::new(seed);
    world.run_until_sync_marker()?;
    let expected = world.acknowledged.clone();
    world.journal = None;
    for flip in 0..12 {
        let files = world.files.fork(flip);
        let Some((path, offset)) = pick_byte(&files, &mut world.random) else { continue };
        files.flip_bits(&path, offset, 1 << world.random.below(8));
        let watch = Arc::new(RecordingWatch::default());
        let options = OpenOptions { index: false, segment_bytes: 0, ..OpenOptions::new("", watch) };
        let Ok((journal, recovered)) = Journal::open_inline(Arc::new(files), &options) else { continue };
        if to_state(&recovered) != expected {
            return Err(
                format!("{path} at {offset}: {:?} instead of {expected:?}", to_state(&recovered)).into()
            );
        }
        for message in &recovered.messages {
            match journal.body(message.id, message.place).read() {
                Ok(record) if record.body == world.bodies[&message.id] => {}
                Err(StoreError::Damaged { .. } | StoreError::NotThere { .. }) => {}
                other => return Err(format!("{path} at {offset}: {} is {other:?}", message.id).into()),
            }
        }
    }
    Ok(())
}

/// Picks a random non-zero byte of a journal file or the checkpoint, which avoids unwritten space.
fn pick_byte(files: &SimFiles, random: &mut Random) -> Option<(String, usize)> {
    use crate::files::Files;
    let mut paths: Vec<String> =
        files.list("journal").unwrap().iter().map(|name| format!("journal/{name}")).collect();
    paths.push("checkpoint".to_owned());
    let path = paths.swap_remove(random.below(paths.len() as u32) as usize);
    let content = files.content(&path)?;
    let written: Vec<usize> = (0..content.len()).filter(|at| content[*at] != 0).collect();
    let offset = *written.get(random.below(written.len() as u32) as usize)?;
    Some((path, offset))
}
