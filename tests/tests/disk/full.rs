//! Tests with a full disk. The gateway stops accepting new messages, and the status reports this. Everything
//! that drains the store continues, even across a SIGKILL, and puts resume automatically
//! (store.md#a-full-or-failing-disk).

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use integration_tests::disk::Disk;
use integration_tests::ledger::{Ledger, PutStatus};
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::traffic::{Devices, Getter, Outcome, Putter};
use integration_tests::{tools, wait};
use rand::RngExt;
use serde_json::Value;

use crate::GATEWAY;
use crate::checks::{TIMEOUT, assert_clean, is_disk_full, is_drained};

/// Small segments, so that the reserve and the journal fit on the disk.
const CONFIG: &str = "[store]\nsegment_bytes = 2097152\n";
const DISK_MIB: u64 = 96;
const LOCAL: &str = "DEV.QUEUE.1";
const FROM_DEVICES: &str = "DEV.QUEUE.3";
/// The segment size set in `CONFIG`. The arrays below are the message sizes of the units of work that fill
/// the disk.
const SEGMENT_BYTES: u64 = 2 << 20;
const UNIT: [usize; 8] = [100_000; 8];
const LARGE: [usize; 1] = [1_500_000];
const SMALL: [usize; 1] = [500];

fn device_names(count: u32) -> Vec<String> {
    (1..=count).map(|number| format!("DEV{number:05}")).collect()
}

/// Returns one putter for each device, and one for the local queue.
fn putters(service: &Service, names: &[String], ledger: &Arc<Ledger>) -> Vec<Putter> {
    let options = service.connect_options("DEV.APP.SVRCONN");
    let to_devices = names
        .iter()
        .map(|name| Putter::new(&options, &format!("ORDERS%{name}"), "GATE1", &format!("to-{name}"), ledger));
    to_devices.chain([Putter::new(&options, LOCAL, "", "local", ledger)]).collect()
}

/// Returns `true` if compaction will free no more space: the deleted data is below its threshold, and no
/// empty segment is waiting for a checkpoint.
#[track_caller]
fn is_compaction_done(service: &Service) -> bool {
    let store = &service.status()["store"];
    let segments = store["by_segment"].as_array().unwrap();
    let number = |value: &Value| value.as_u64().unwrap();
    let bytes: u64 = segments.iter().map(|segment| number(&segment["bytes"])).sum();
    let sealed = &segments[..segments.len() - 1];
    sealed.iter().all(|segment| number(&segment["live"]) > 0)
        && bytes < number(&store["live_bytes"]) * 110 / 100 + 2 * SEGMENT_BYTES
}

/// Puts until every putter is refused for every message size.
fn fill(putters: &mut [Putter]) {
    let started = Instant::now();
    let mut full = 0;
    while full < putters.len() {
        full = 0;
        for putter in &mut *putters {
            full += usize::from(
                putter.put(&UNIT) == Outcome::StoreFull
                    && putter.put(&LARGE) == Outcome::StoreFull
                    && putter.put(&SMALL) == Outcome::StoreFull,
            );
        }
        assert!(started.elapsed() < TIMEOUT, "the disk is never full");
    }
}

#[suite::root]
#[test]
fn full_disk_blocks_puts_but_not_gets() {
    let disk = Disk::healthy(DISK_MIB);
    let mut service = Service::prepare(GATEWAY).with_data(disk.path().join("data")).with_config(CONFIG);
    service.restart();
    let ledger = Arc::new(Ledger::default());
    let options = service.connect_options("DEV.APP.SVRCONN");
    let names = device_names(4);
    let mut devices = Devices::new(service.devices(), &names, &ledger);
    let mut putters = putters(&service, &names, &ledger);
    let mut local = Getter::new(&options, LOCAL, &ledger);
    let mut from_devices = Getter::new(&options, FROM_DEVICES, &ledger);

    let mut putting_device = Devices::new(service.devices(), &["DEV00009".to_owned()], &ledger);
    putting_device.start(FROM_DEVICES, 1, 500);
    wait::until("the first put of a device", TIMEOUT, || {
        (from_devices.get(1, Duration::ZERO)? == 1).then_some(())
    });
    putting_device.stop();

    for putter in &mut putters {
        for sizes in [&UNIT[..], &LARGE, &UNIT, &SMALL] {
            assert_eq!(putter.put(sizes), Outcome::Committed);
        }
    }
    service.wait_until_transferred();
    let (_, last) = putters.split_at_mut(names.len());
    wait::until("a disk that stays full", TIMEOUT, || {
        fill(last);
        (is_disk_full(&service) && is_compaction_done(&service)).then_some(())
    });
    // A device's puts are deferred, and the device keeps the messages.
    putting_device.start(FROM_DEVICES, 3, 500);
    wait::until("a session of the device", TIMEOUT, || {
        service.device("DEV00009").filter(|device| device["connected"] == true)
    });
    assert_eq!(from_devices.get(3, Duration::from_millis(300)), Some(0), "a put was accepted on a full disk");
    assert_eq!(local.get(2, Duration::ZERO), Some(2), "a get on a full disk");
    assert_eq!(putters[0].put(&SMALL), Outcome::StoreFull);

    // Kill the service while the disk is full, and use up the remaining space before the restart.
    service.kill();
    disk.fill(0);
    service.restart();
    assert!(is_disk_full(&service));
    assert_eq!(putters[0].put(&SMALL), Outcome::ConnectionLost, "the connection was killed");
    assert_eq!(putters[0].put(&SMALL), Outcome::StoreFull);
    assert_eq!(local.get(2, Duration::ZERO), None, "the connection was killed");
    assert_eq!(local.get(2, Duration::ZERO), Some(2), "a get on a full disk");
    let arrived = ledger.arrived_count();
    devices.start(FROM_DEVICES, 0, 0);
    wait::until("deliveries to devices on a full disk", TIMEOUT, || {
        (ledger.arrived_count() >= arrived + 20).then_some(())
    });

    // Drain everything. That frees enough space, although the filler file is still there.
    wait::until("all messages", TIMEOUT, || {
        while local.get(20, Duration::ZERO)? > 0 {}
        from_devices.get(20, Duration::ZERO)?;
        (ledger.missing_count() == 0).then_some(())
    });
    wait::until("intake to resume", TIMEOUT, || (putters[0].put(&SMALL) == Outcome::Committed).then_some(()));
    assert!(!is_disk_full(&service));

    wait::until("the last message", TIMEOUT, || is_drained(&service).then_some(()));
    devices.stop();
    putting_device.stop();
    eprintln!(
        "disk full: {} acknowledged, {} refused",
        ledger.count(PutStatus::Acknowledged),
        ledger.count(PutStatus::Refused)
    );
    ledger.assert_exactly_once();
    service.stop();
    assert_clean(&service.data(), service.folder());
}

#[suite::root]
#[test]
fn puts_resume_when_disk_space_is_freed() {
    let disk = Disk::healthy(DISK_MIB);
    let mut service = Service::prepare(GATEWAY).with_data(disk.path().join("data")).with_config(CONFIG);
    service.restart();
    let ledger = Arc::new(Ledger::default());
    let names = device_names(2);
    let mut putters = putters(&service, &names, &ledger);
    let mut devices = Devices::new(service.devices(), &names, &ledger);
    devices.start(FROM_DEVICES, 0, 0);
    let mut local = Getter::new(&service.connect_options("DEV.APP.SVRCONN"), LOCAL, &ledger);
    for putter in &mut putters {
        assert_eq!(putter.put(&SMALL), Outcome::Committed);
    }
    // First leave too little space for a large body, and then none at all.
    wait::until("a large body to be refused", TIMEOUT, || {
        disk.fill(1 << 20);
        (putters[0].put(&LARGE) == Outcome::StoreFull).then_some(())
    });
    let filler_file = disk.fill(0);
    fill(&mut putters);
    assert!(is_disk_full(&service));
    assert_eq!(local.get(1, Duration::ZERO), Some(1), "a get on a full disk");
    // Stopping and starting need no free space.
    let stopped = service.stop();
    assert_eq!(stopped.status.code(), Some(0), "{}", stopped.stderr);
    assert_clean(&service.data(), service.folder());
    disk.fill(0);
    service.restart();
    for putter in &mut putters {
        assert_eq!(putter.put(&SMALL), Outcome::ConnectionLost, "the connection was closed");
    }
    fill(&mut putters);
    assert!(is_disk_full(&service));
    fs::remove_file(filler_file).unwrap();
    wait::until("intake to resume", TIMEOUT, || (putters[0].put(&SMALL) == Outcome::Committed).then_some(()));
    assert!(!is_disk_full(&service));
    wait::until("all messages", TIMEOUT, || {
        while local.get(20, Duration::ZERO)? > 0 {}
        (ledger.missing_count() == 0 && is_drained(&service)).then_some(())
    });
    devices.stop();
    ledger.assert_exactly_once();
    service.stop();
    assert_clean(&service.data(), service.folder());
}

#[suite::root]
#[test]
fn kills_on_full_disk_lose_nothing() {
    let seed = Seed::new("disk_full");
    let mut rng = seed.rng();
    let disk = Disk::healthy(DISK_MIB);
    let mut service = Service::prepare(GATEWAY).with_data(disk.path().join("data")).with_config(CONFIG);
    service.restart();
    let ledger = Arc::new(Ledger::default());
    let options = service.connect_options("DEV.APP.SVRCONN");
    let names = device_names(6);
    let mut devices = Devices::new(service.devices(), &names, &ledger);
    let stop_putters = Arc::new(AtomicBool::new(false));
    let units = vec![UNIT.to_vec(), SMALL.to_vec(), LARGE.to_vec(), vec![10_000; 20], vec![1_200_000; 2]];
    let mut putters: Vec<_> = putters(&service, &names, &ledger)
        .into_iter()
        .map(|putter| putter.run(&stop_putters, units.clone()))
        .collect();
    let rounds = tools::count(20, 1);
    for round in 0..rounds {
        // Nothing drains the store until the disk is full.
        wait::until("a full disk", TIMEOUT, || is_disk_full(&service).then_some(()));
        for _ in 0..rng.random_range(1..4) {
            wait::pause(Duration::from_micros(rng.random_range(0..200_000)));
            service.kill();
            service.restart();
        }
        let stop_getters = Arc::new(AtomicBool::new(false));
        let getters =
            [LOCAL, FROM_DEVICES].map(|queue| Getter::new(&options, queue, &ledger).run(&stop_getters, 20));
        devices.start(FROM_DEVICES, 5, 20_000);
        // Puts are accepted and refused repeatedly while the store drains.
        let arrived = ledger.arrived_count();
        wait::until("messages", TIMEOUT, || (ledger.arrived_count() > arrived + 300).then_some(()));
        service.kill();
        service.restart();
        if round + 1 == rounds {
            stop_putters.store(true, Ordering::Relaxed);
            putters.drain(..).for_each(|putter| putter.join().unwrap());
        }
        let arrived = ledger.arrived_count();
        wait::until("messages", TIMEOUT, || {
            (ledger.missing_count() == 0 || ledger.arrived_count() > arrived + 300).then_some(())
        });
        if round + 1 == rounds {
            wait::until("all messages", TIMEOUT, || {
                (ledger.missing_count() == 0 && is_drained(&service)).then_some(())
            });
            wait::until("free space", TIMEOUT, || (!is_disk_full(&service)).then_some(()));
        }
        devices.stop();
        stop_getters.store(true, Ordering::Relaxed);
        for getter in getters {
            getter.join().unwrap();
        }
    }
    let counts =
        [PutStatus::Acknowledged, PutStatus::Refused, PutStatus::InDoubt].map(|put| ledger.count(put));
    eprintln!(
        "disk full: {rounds} rounds, {} starts, acknowledged/refused/in doubt {counts:?}",
        service.starts()
    );
    ledger.assert_exactly_once();
    service.stop();
    assert_clean(&service.data(), service.folder());
}

#[suite::root]
#[test]
fn long_message_that_fills_the_disk_midway_is_refused_and_leaves_nothing() {
    let disk = Disk::healthy(DISK_MIB);
    let config = format!("{CONFIG}[devices]\nlisted = ['SHOP1']\nmessage_bytes_max = 104857600\n");
    let mut service = Service::prepare(GATEWAY).with_data(disk.path().join("data")).with_config(&config);
    service.restart();
    let send = |length: usize| {
        fs::write(service.folder().join("update"), vec![0xFF; length]).unwrap();
        let data = service.data().display().to_string();
        crate::checks::run_cli(
            &["send", "SHOP1", "UPDATES", "--file", "update", "--data", &data],
            service.folder(),
        )
    };
    disk.fill(24 << 20);
    let refused = send(25 << 20);
    assert!(!refused.status.success() && refused.stderr.contains("No space left"), "{}", refused.stderr);
    assert_eq!(fs::read_dir(service.data().join("bodies")).unwrap().count(), 0);
    wait::until("a message that fits", TIMEOUT, || send(5 << 20).status.success().then_some(()));
    assert_eq!(service.status()["area"]["messages"], 1);
}
