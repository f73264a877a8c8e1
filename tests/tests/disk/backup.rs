//! Backs up a busy service, and then checks, restores and starts the backup. Every message that was
//! acknowledged before the backup and not yet consumed must be present once, and devices must see a new store
//! identity.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use integration_tests::device::Device;
use integration_tests::ledger::Ledger;
use integration_tests::mq::Mq;
use integration_tests::service::Service;
use integration_tests::traffic::{Devices, Getter, Putter};
use integration_tests::{tools, wait};
use serde_json::Value;

use crate::checks::{TIMEOUT, assert_clean, is_drained, run_cli};
use crate::workload::Workload;
use crate::{DEVICE_SIM, GATEWAY};

const CONFIG: &str = "[store]\nsegment_bytes = 1048576\n";
/// A queue that has no getter during the backups.
const UNREAD_QUEUE: &str = "DEV.QUEUE.2";
/// `OFFLINE_DEVICE` is a device that stays offline during the backups. `PROBE_DEVICE` is a device whose
/// message uids the test compares.
const OFFLINE_DEVICE: &str = "DEV00077";
const PROBE_DEVICE: &str = "DEV00099";

/// Makes a backup. Returns its report, and the names of the messages that it must contain.
#[track_caller]
fn back_up(service: &Service, to: &str, incremental: bool, ledger: &Ledger) -> (Value, Vec<String>) {
    let before = ledger.required_messages();
    let data = service.data().display().to_string();
    let mut args = vec!["store", "backup", to, "--json", "--data", &data];
    args.extend(incremental.then_some("--incremental"));
    let finished = run_cli(&args, service.folder()).assert_success();
    let after = ledger.required_messages();
    assert_clean(&service.folder().join(to), service.folder());
    (
        serde_json::from_str(&finished.stdout).unwrap(),
        before.into_iter().filter(|name| after.contains(name)).collect(),
    )
}

/// Restores a backup into a temporary directory, starts it, and drains it. Returns the uid of the message put
/// for `PROBE_DEVICE` before the backup.
#[track_caller]
fn assert_restores(backup: &Path, required: &[String], original: &Ledger) -> String {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("restored");
    let (backup, at) = (backup.display().to_string(), data.display().to_string());
    let restored = run_cli(&["store", "restore", &backup, "--data", &at], folder.path()).assert_success();
    assert!(restored.stdout.contains("new identity"), "{}", restored.stdout);
    assert_clean(&data, folder.path());
    let mut service = Service::prepare(GATEWAY).with_data(&data).with_config(CONFIG);
    service.restart();
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    app.put_one(&format!("ORDERS%{PROBE_DEVICE}"), "GATE1", "after").unwrap();
    let pulled = Device::new(DEVICE_SIM, service.devices(), PROBE_DEVICE, service.folder()).pull(2);
    let uids: Vec<&str> = pulled.iter().map(|message| message["uid"].as_str().unwrap()).collect();
    assert_ne!(
        store_identity(uids[0]),
        store_identity(uids[1]),
        "the store identity did not change: {pulled:#?}"
    );

    let ledger = Arc::new(Ledger::with_required(required, original));
    let options = service.connect_options("DEV.APP.SVRCONN");
    let names: Vec<String> =
        (1..=3).map(|number| format!("DEV{number:05}")).chain([OFFLINE_DEVICE.to_owned()]).collect();
    let mut devices = Devices::new(service.devices(), &names, &ledger);
    devices.start(UNREAD_QUEUE, 0, 0);
    let mut getters =
        ["DEV.QUEUE.1", UNREAD_QUEUE, "DEV.QUEUE.3"].map(|queue| Getter::new(&options, queue, &ledger));
    wait::until("the restored store to drain", TIMEOUT, || {
        for getter in &mut getters {
            while getter.get(20, std::time::Duration::ZERO)? > 0 {}
        }
        is_drained(&service).then_some(())
    });
    devices.stop();
    ledger.assert_exactly_once();
    service.stop();
    assert_clean(&service.data(), service.folder());
    uids[0].to_owned()
}

/// Returns the store identity part of a uid.
fn store_identity(uid: &str) -> &str {
    uid.rsplit_once(|letter: char| !letter.is_ascii_alphanumeric()).expect("two parts").0
}

#[suite::long]
#[test]
fn online_backup_contains_acknowledged_messages() {
    let mut service = Service::prepare(GATEWAY).with_config(CONFIG);
    service.restart();
    let options = service.connect_options("DEV.APP.SVRCONN");
    let mut app = Mq::connect(&options).unwrap();
    app.put_one(&format!("ORDERS%{PROBE_DEVICE}"), "GATE1", "before").unwrap();
    let workload = Workload::start(&service);
    let ledger = Arc::clone(&workload.ledger);
    let stop_putters = Arc::new(AtomicBool::new(false));
    let units = vec![vec![700; 5], vec![1_100_000], vec![3_000]];
    let queue_putter =
        Putter::new(&options, UNREAD_QUEUE, "", "left", &ledger).run(&stop_putters, units.clone());
    let device_putter = Putter::new(&options, &format!("ORDERS%{OFFLINE_DEVICE}"), "GATE1", "away", &ledger)
        .run(&stop_putters, units);
    let mut uids = Vec::new();
    for round in 0..tools::count(8, 2) {
        workload.wait_for_arrivals(100);
        let (report, required) = back_up(&service, "backup", round > 0, &ledger);
        eprintln!("backup {round}: {} messages must be in it; {report}", required.len());
        assert!(required.len() > 5, "{required:?}");
        assert_eq!(report["files_kept"] != 0, round > 0, "{report:#}");
        // Otherwise the backlog would grow for as long as the restore takes.
        let backup = service.folder().join("backup");
        uids.push(service.process().while_suspended(|| assert_restores(&backup, &required, &ledger)));
    }
    stop_putters.store(true, Ordering::Relaxed);
    queue_putter.join().unwrap();
    device_putter.join().unwrap();
    // The original store has kept running, and its uids are unchanged.
    let pulled = Device::new(DEVICE_SIM, service.devices(), PROBE_DEVICE, service.folder()).pull(1);
    uids.push(pulled[0]["uid"].as_str().unwrap().to_owned());
    assert!(uids.iter().all(|uid| uid == &uids[0]), "the uid of an earlier message changed: {uids:?}");
    let mut devices = Devices::new(service.devices(), &[OFFLINE_DEVICE.to_owned()], &ledger);
    devices.start(UNREAD_QUEUE, 0, 0);
    let stop_getters = Arc::new(AtomicBool::new(false));
    let getter = Getter::new(&options, UNREAD_QUEUE, &ledger).run(&stop_getters, 20);
    workload.finish("backup", &service);
    stop_getters.store(true, Ordering::Relaxed);
    getter.join().unwrap();
    devices.stop();
    service.stop();
    assert_clean(&service.data(), service.folder());
}
