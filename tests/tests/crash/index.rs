//! Checks that the queues of offline devices are read from sled, and that the journal takes precedence when
//! the two disagree.

use std::fs;
use std::path::Path;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::mq::{Mq, persistent};
use integration_tests::process::folder;
use integration_tests::service::Service;
use integration_tests::wait;
use mq_wire::{Mqmd, OpenOptions, Selector};
use pretty_assertions::assert_eq;
use serde_json::Value;

use crate::folders::{INDEX, assert_clean, copy_folder};
use crate::{CONFIG, DEVICE_SIM, GATEWAY};

const QUEUES: [&str; 3] = ["DEV.QUEUE.1", "EARLY", "LATE"];
const DEVICES: [&str; 2] = ["DEV00001", "DEV00002"];

/// Starts a service on `data` with an MQSC script, and connects an application.
#[track_caller]
fn start(data: &Path, script: &str) -> (Service, Mq) {
    let service = Service::prepare(GATEWAY).with_data(data).with_config(CONFIG);
    fs::write(service.folder().join("under-test.mqsc"), script).unwrap();
    let mut service = service.with_args(&["--mqsc", "under-test.mqsc"]);
    service.restart();
    let app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    (service, app)
}

#[track_caller]
fn put(app: &mut Mq, to: &str, at: &str, texts: &[&str]) {
    for text in texts {
        app.put_one(to, at, (*text).to_owned()).unwrap();
    }
}

/// Drains a store through its public interfaces, and returns everything that it held.
#[track_caller]
fn drain_contents(data: &Path) -> Value {
    let (mut service, mut app) = start(data, "");
    let devices = DEVICES.map(|name| service.device(name));
    let queues = QUEUES.map(|queue| {
        let handle = app.open(queue, "", OpenOptions::INQUIRE).ok()?;
        let depth_max = app.inquire_integers(handle, &[Selector::IA_MAX_Q_DEPTH]).unwrap();
        let texts = app.drain(queue).into_iter().map(|got| String::from_utf8(got.data.to_vec()).unwrap());
        Some((depth_max, texts.collect::<Vec<_>>()))
    });
    let pulled = DEVICES.map(|name| {
        let waiting = service.device(name).map_or(0, |device| device["waiting"].as_u64().unwrap());
        let device = Device::new(DEVICE_SIM, service.devices(), name, service.folder());
        if waiting > 0 { device.pull(usize::try_from(waiting).unwrap()) } else { Vec::new() }
    });
    service.stop();
    assert_clean(data, service.folder());
    serde_json::json!({ "devices": devices, "queues": queues, "pulled": pulled })
}

#[suite::long]
#[test]
fn index_newer_than_journal_is_ignored() {
    let folder = folder();
    let [data, early, reference] = ["data", "early", "reference"].map(|name| folder.path().join(name));
    let (mut service, mut app) = start(&data, "DEFINE QLOCAL(EARLY) MAXDEPTH(11)");
    put(&mut app, "EARLY", "", &["one", "two"]);
    put(&mut app, "DEV.QUEUE.1", "", &["three"]);
    put(&mut app, "ORDERS%DEV00001", "GATE1", &["four", "five", "six"]);
    service.wait_until_transferred();
    service.stop();
    copy_folder(&data, &early);
    copy_folder(&data, &reference);

    let (mut service, mut app) = start(&data, "DEFINE QLOCAL(LATE)\nALTER QLOCAL(EARLY) MAXDEPTH(22)");
    put(&mut app, "LATE", "", &["seven"]);
    put(&mut app, "ORDERS%DEV00002", "GATE1", &["eight"]);
    service.wait_until_transferred();
    assert_eq!(app.drain("EARLY").len(), 2);
    Device::new(DEVICE_SIM, service.devices(), "DEV00001", service.folder()).pull(2);
    service.stop();
    let _ = fs::remove_dir_all(early.join(INDEX));
    copy_folder(&data.join(INDEX), &early.join(INDEX));

    let expected = drain_contents(&reference);
    assert_eq!(expected["queues"][1], serde_json::json!([[11], ["one", "two"]]));
    let found = drain_contents(&early);
    assert_eq!(found, expected);
}

/// Returns the statistics of the sled index.
pub(crate) fn index_stats(service: &Service) -> Value {
    serde_json::from_str(&service.get("/store/index").1).unwrap()
}

/// Waits until `devices` devices are evicted from memory and the write buffer is flushed.
fn wait_until_flushed(service: &Service, devices: u64) {
    wait::until("the flush", Duration::from_secs(60), || {
        let area = service.status()["area"].clone();
        (area["evicted_devices"] == devices && area["index_bytes"] == 0).then_some(())
    });
    wait::until("the flush", Duration::from_secs(60), || {
        (index_stats(service)["buffered_entries"] == 0).then_some(())
    });
}

fn pull_payloads(service: &Service, device: &str, count: usize) -> Vec<String> {
    let messages = Device::new(DEVICE_SIM, service.devices(), device, service.folder()).pull(count);
    messages.iter().map(|message| message["payload"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn delivers_from_sled_after_restart() {
    let mut service = Service::start(GATEWAY);
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    put(&mut app, "ORDERS%DEV00001", "GATE1", &["one", "two", "three"]);
    put(&mut app, "ORDERS%DEV00002", "GATE1", &["four", "five"]);
    wait_until_flushed(&service, 2);
    service.stop().assert_success();
    service.restart();
    let (area, index) = (service.status()["area"].clone(), index_stats(&service));
    assert_eq!(
        [&area["messages"], &area["evicted_devices"], &area["index_bytes"]],
        [5, 2, 0],
        "no device is in memory"
    );
    assert!(index["reused"] == true && index["rebuilds"] == 0 && index["entries_read"] == 0, "{index}");
    assert_eq!(pull_payloads(&service, "DEV00001", 3), ["one", "two", "three"]);
    assert_eq!(service.metric("mqe_sled_entries_read_total"), 3.0);

    // The confirms and the next put are only in the journal's tail.
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    put(&mut app, "ORDERS%DEV00002", "GATE1", &["six"]);
    service.wait_until_transferred();
    service.kill();
    service.restart();
    assert_eq!(service.status()["area"]["messages"], 3);
    assert_eq!(pull_payloads(&service, "DEV00002", 3), ["four", "five", "six"]);
    let index = index_stats(&service);
    assert!(
        index["reused"] == true && index["rebuilds"] == 0 && index["entries_read"].as_u64() >= Some(2),
        "{index}"
    );
    assert_eq!(service.status()["area"]["rebuilds"], 0, "no load has scanned the journal");
}

#[suite::long]
#[test]
fn offloaded_message_expires() {
    let mut service = Service::start(GATEWAY);
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    app.put_md("ORDERS%DEV00001", "GATE1", Mqmd { expiry: 50, ..persistent() }, "brief").unwrap();
    put(&mut app, "ORDERS%DEV00001", "GATE1", &["lasting"]);
    service.wait_until_transferred();
    service.stop().assert_success();
    service.restart();
    wait::until("the expiry", Duration::from_secs(120), || {
        (service.status()["area"]["ends"]["expired"] == 1).then_some(())
    });
    assert_eq!(pull_payloads(&service, "DEV00001", 1), ["lasting"]);
}
