//! Kills the gateway while two fleets exchange messages in both directions. One fleet's bodies are large
//! enough to be stored in separate files.
//!
//! Segments are small, so that compaction, segment reuse and checkpoints happen between the kills, and
//! offline devices are offloaded immediately. Before each start, the sled directory is in turn kept, deleted,
//! replaced by an older copy, or corrupted.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use integration_tests::process::Process;
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::Value;

use crate::fleet::{Fleet, assert_fleet_exactly_once};
use crate::folders::{INDEX, assert_clean, copy_folder};
use crate::{CONFIG, GATEWAY};

/// The timeout for progress after a start.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for a fleet to finish once the kills have stopped.
const FINISH_TIMEOUT: Duration = Duration::from_secs(400);
/// One in this many gateway processes runs until the store has done every kind of maintenance.
const LONG_RUN_INTERVAL: u32 = 20;

/// The store's maintenance counters. `totals` covers the killed processes, and `current` the current one.
#[derive(Debug, Default)]
struct MaintenanceCounters {
    totals: StoreStats,
    current: StoreStats,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct StoreStats {
    checkpoints: u64,
    compacted: u64,
    recycled: u64,
    moved_bytes: u64,
    body_files: u64,
    index_reused: u64,
    index_rebuilds: u64,
    entries_read: u64,
}

impl StoreStats {
    fn from_reports(store: &Value, index: &Value) -> Self {
        let number = |name: &str| store[name].as_u64().unwrap();
        Self {
            // Do not count the checkpoint written at startup.
            checkpoints: number("checkpoints") - 1,
            compacted: number("compacted"),
            recycled: number("recycled"),
            moved_bytes: number("moved_bytes"),
            body_files: number("body_files"),
            index_reused: u64::from(index["reused"] == true),
            index_rebuilds: index["rebuilds"].as_u64().unwrap(),
            entries_read: index["entries_read"].as_u64().unwrap(),
        }
    }

    fn add(&mut self, other: Self) {
        self.checkpoints += other.checkpoints;
        self.compacted += other.compacted;
        self.recycled += other.recycled;
        self.moved_bytes += other.moved_bytes;
        self.body_files += other.body_files;
        self.index_reused += other.index_reused;
        self.index_rebuilds += other.index_rebuilds;
        self.entries_read += other.entries_read;
    }

    fn has_all_maintenance_kinds(&self) -> bool {
        self.checkpoints > 0 && self.compacted > 0 && self.recycled > 0 && self.moved_bytes > 0
    }
}

impl MaintenanceCounters {
    /// Samples the service's counters, and returns the number of records that it has written.
    #[track_caller]
    fn sample(&mut self, service: &Service) -> u64 {
        let status = service.status();
        let before = self.current.body_files;
        self.current = StoreStats::from_reports(&status["store"], &crate::index::index_stats(service));
        // This is the only value that can decrease, so keep its maximum.
        self.current.body_files = self.current.body_files.max(before);
        status["store"]["records"].as_u64().unwrap()
    }

    fn on_process_exit(&mut self) {
        self.totals.add(std::mem::take(&mut self.current));
    }
}

/// A running fleet and the path of its report.
type RunningFleet = (Process, PathBuf);

#[test]
fn fleets_deliver_exactly_once_across_kills() {
    let seed = Seed::new("crash_devices");
    let mut rng = seed.rng();
    let kills: u32 = tools::count(300, 5);
    let mut service = Service::prepare(GATEWAY).with_config(&format!("{CONFIG}index_bytes_max = 0\n"));
    service.restart();
    let (mut killed, mut fleets) = (0, 0);
    let mut maintenance = MaintenanceCounters::default();
    let started = Instant::now();
    // If the fleets finish before the last kill, start new ones on the same data directory.
    while killed < kills {
        fleets += 1;
        let mut running = start_fleets(&service, fleets, seed.number);
        while killed < kills
            && wait_for_records(&service, &mut running, rng.random_range(20..400), &mut maintenance)
        {
            if killed % LONG_RUN_INTERVAL == 1 {
                wait_for_maintenance(&service, &mut running, &mut maintenance);
            }
            wait::pause(Duration::from_micros(rng.random_range(0..20_000)));
            service.kill();
            maintenance.on_process_exit();
            killed += 1;
            tamper_with_index(&service, killed, &mut rng);
            service.restart();
        }
        for (process, report) in running {
            assert_fleet_exactly_once(process, &report, FINISH_TIMEOUT);
        }
        let status = service.status();
        assert_eq!(status["area"]["messages"], 0, "{status:#}");
        assert_eq!(service.depth("DEV.DEAD.LETTER.QUEUE"), 0);
        maintenance.sample(&service);
    }
    maintenance.on_process_exit();
    eprintln!(
        "crash_devices: {killed} kills, {fleets} fleets, {:?}, {:?}",
        started.elapsed(),
        maintenance.totals
    );
    assert!(maintenance.totals.has_all_maintenance_kinds(), "{:?}", maintenance.totals);
    // A short run may never sample the status while a body file exists.
    assert!(killed < 100 || maintenance.totals.body_files > 0, "{:?}", maintenance.totals);
    let StoreStats { index_reused, index_rebuilds, entries_read, .. } = maintenance.totals;
    assert!(
        index_rebuilds > 1 && (killed < 100 || index_reused.min(entries_read) > 0),
        "{:?}",
        maintenance.totals
    );
    service.stop();
    assert_clean(&service.data(), service.folder());
}

/// Starts one fleet with many devices and one with a few large messages, and waits until both are sending.
#[track_caller]
fn start_fleets(service: &Service, number: u64, seed: u64) -> [RunningFleet; 2] {
    let seed = seed.wrapping_add(number);
    let (devices, messages) = tools::count((200, 20), (40, 10));
    let (prefix, size) = (format!("DEV{number}X"), 2_000);
    let many =
        Fleet { devices, messages, size, messages_per_unit: 50, faults: "cut=0.1,crash=0.01", prefix, seed };
    let (prefix, size, messages) = (format!("DEV{number}L"), 1_200_000, tools::count(8, 2));
    let long = Fleet { devices: 3, messages, size, messages_per_unit: 2, faults: "", prefix, seed };
    [(many, "many"), (long, "long")].map(|(fleet, name)| {
        let accepted = accepted_count(service);
        let running = fleet.start(service, &format!("fleet-{name}-{number}"));
        // A fleet exits if the queue manager is down when it starts, so do not kill before it has connected.
        wait::until("messages of the fleet", PROGRESS_TIMEOUT, || {
            (accepted_count(service) > accepted).then_some(())
        });
        running
    })
}

/// Returns the number of messages accepted for devices since the data directory was created.
#[track_caller]
fn accepted_count(service: &Service) -> u64 {
    service.status()["area"]["ends"]["accepted"].as_u64().unwrap_or(0)
}

/// Waits until `records` more records are written. Returns `false` if the fleets finish first.
#[track_caller]
fn wait_for_records(
    service: &Service,
    fleets: &mut [RunningFleet],
    records: u64,
    maintenance: &mut MaintenanceCounters,
) -> bool {
    let target = maintenance.sample(service) + records;
    wait::until("progress of the fleets", PROGRESS_TIMEOUT, || {
        if fleets.iter_mut().all(|(fleet, _)| !fleet.is_running()) {
            return Some(false);
        }
        (maintenance.sample(service) >= target).then_some(true)
    })
}

/// Waits until the store has compacted and reused segments, or the fleets have finished.
#[track_caller]
fn wait_for_maintenance(
    service: &Service,
    fleets: &mut [RunningFleet],
    maintenance: &mut MaintenanceCounters,
) {
    wait::until("store maintenance", PROGRESS_TIMEOUT, || {
        maintenance.sample(service);
        let is_finished = fleets.iter_mut().all(|(fleet, _)| !fleet.is_running());
        (is_finished || maintenance.current.has_all_maintenance_kinds()).then_some(())
    });
}

/// Keeps the sled directory, deletes it, replaces it with an older copy, or overwrites parts of its files.
fn tamper_with_index(service: &Service, kill: u32, rng: &mut StdRng) {
    let (index, older) = (service.data().join(INDEX), service.folder().join("older-index"));
    let replace = |from, to| {
        let _ = fs::remove_dir_all(to);
        copy_folder(from, to);
    };
    fs::create_dir_all(&index).unwrap();
    match kill % 4 {
        1 if kill == 1 || rng.random_bool(0.7) => replace(&index, &older),
        1 => {}
        2 => fs::remove_dir_all(&index).unwrap(),
        3 => replace(&older, &index),
        _ => corrupt(&index, rng),
    }
}

fn corrupt(path: &Path, rng: &mut StdRng) {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.for_each(|entry| corrupt(&entry.unwrap().path(), rng));
    }
    let mut bytes = fs::read(path).unwrap();
    let written = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    if rng.random_bool(0.5) {
        bytes[rng.random_range(0..=written)..].iter_mut().take(64).for_each(|byte| *byte = rng.random());
        fs::write(path, bytes).unwrap();
    }
}
