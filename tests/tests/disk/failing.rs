//! Tests with a disk that returns I/O errors. Its image is on a tmpfs that has no space for some of its
//! blocks, so the file system accepts a write that never reaches the device, and the sync fails
//! (store.md#start-and-recovery).

use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use integration_tests::disk::Disk;
use integration_tests::ledger::Ledger;
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::traffic::{Getter, Outcome, Putter};
use integration_tests::{tools, wait};
use rand::RngExt;

use crate::GATEWAY;
use crate::checks::{TIMEOUT, assert_clean, has_problem, is_drained};
use crate::workload::Workload;

const CONFIG: &str = "[store]\nsegment_bytes = 8388608\n";
const LOCAL: &str = "DEV.QUEUE.1";

/// Makes the allocated but unwritten blocks of the newest segment fail. Returns `false` if there are none.
fn break_newest_segment(service: &mut Service, disk: &Disk) -> bool {
    let journal = service.data().join("journal");
    service.process().while_suspended(|| {
        let names = fs::read_dir(journal).unwrap().map(|entry| entry.unwrap().path());
        let newest = names.filter(|path| path.extension().is_some_and(|kind| kind == "seg")).max().unwrap();
        let bytes = fs::read(&newest).unwrap();
        let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at as u64 + 1);
        disk.fail_writes_from(&newest, end.next_multiple_of(4096))
    })
}

#[suite::root]
#[test]
fn recovers_from_failed_sync_without_restart() {
    let seed = Seed::new("disk_breaks");
    let mut rng = seed.rng();
    let disk = Disk::with_fault_injection(192);
    let mut service = Service::prepare(GATEWAY).with_data(disk.path().join("data")).with_config(CONFIG);
    service.restart();
    let id = service.process().id();
    let workload = Workload::start(&service);
    let recoveries = |service: &Service| service.status()["store"]["recoveries"].as_u64().unwrap();
    let rounds = tools::count(30, 2);
    for round in 1..=rounds {
        workload.wait_for_arrivals(rng.random_range(50..400));
        let deadline = Instant::now() + 5 * TIMEOUT;
        while recoveries(&service) < round {
            assert!(Instant::now() < deadline, "no sync failed in round {round}");
            let written = |service: &Service| service.status()["store"]["written_bytes"].as_u64().unwrap();
            let broken_at = written(&service);
            let is_broken = break_newest_segment(&mut service, &disk);
            // At most 8 MiB are allocated ahead, so after that many bytes the journal is past all broken
            // blocks.
            wait::until("a recovery, or another segment", TIMEOUT, || {
                let is_past_damage = !is_broken || written(&service) > broken_at + (8 << 20);
                (is_past_damage || recoveries(&service) >= round).then_some(())
            });
            disk.repair();
        }
        workload.wait_for_arrivals(100);
        let status = service.status();
        assert!(has_problem(&status, "the store recovered from"), "{status:#}");
        assert_eq!(service.get("/readyz").0, 200);
    }
    assert!(!disk.is_read_only());
    assert_eq!(service.process().id(), id);
    assert!(service.process().is_running());
    eprintln!("disk breaks: {} recoveries", recoveries(&service));
    workload.finish("disk breaks", &service);
    service.stop();
    assert_clean(&service.data(), service.folder());
}

#[suite::root]
#[test]
fn exhausted_thin_disk_causes_exit_or_recovery() {
    let disk = Disk::thin_provisioned(256, 24);
    let mut service = Service::prepare(GATEWAY).with_data(disk.path().join("data")).with_config(CONFIG);
    service.restart();
    let ledger = Arc::new(Ledger::default());
    let options = service.connect_options("DEV.APP.SVRCONN");
    let mut putter = Putter::new(&options, LOCAL, "", "local", &ledger);
    let mut getter = Getter::new(&options, LOCAL, &ledger);
    wait::until("a write that fails", TIMEOUT, || {
        (putter.put(&[200_000; 5]) == Outcome::ConnectionLost).then_some(())
    });
    service.wait_until_logged("cannot write the journal");
    // Recovery also writes, and may or may not be given blocks that already have backing storage. Both a
    // recovery and an exit are therefore valid.
    let recovered = wait::until("a recovery or an exit", TIMEOUT, || {
        if !service.process().is_running() {
            return Some(false);
        }
        let (_, body) = service.try_get("/status").ok()?;
        let status: serde_json::Value = serde_json::from_str(&body).ok()?;
        (status["store"]["recoveries"].as_u64()? > 0).then_some(true)
    });
    let finished = (!recovered).then(|| service.wait_for_exit());
    disk.repair();
    if let Some(finished) = finished {
        assert_eq!(finished.status.code(), Some(1), "{}", finished.stderr);
        let line = finished.stderr.lines().last().unwrap();
        assert!(line.starts_with("mqe-gateway: ") && line.contains("cannot write the journal"), "{line}");
    }
    // A directory that recovery creates may also lack backing storage.
    let is_read_only = disk.is_read_only();
    if is_read_only {
        if recovered {
            service.stop();
        }
        disk.remount();
    }
    if is_read_only || !recovered {
        service.restart();
    }
    eprintln!("thin disk: {}", if recovered { "recovered" } else { "exited and restarted" });
    wait::until("a put", TIMEOUT, || (putter.put(&[500]) == Outcome::Committed).then_some(()));
    wait::until("all messages", TIMEOUT, || {
        getter.get(10, Duration::ZERO)?;
        (ledger.missing_count() == 0 && is_drained(&service)).then_some(())
    });
    ledger.assert_exactly_once();
    service.stop();
    assert_clean(&service.data(), service.folder());
}
