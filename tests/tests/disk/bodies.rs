//! Sends messages whose bodies are stored in separate files from an MQ client to a device, across kills. A
//! body file must exist as long as its message does, and must be deleted eventually.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use integration_tests::ledger::Ledger;
use integration_tests::mq::Mq;
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::traffic::{Devices, Getter, Outcome, Putter};
use integration_tests::{tools, wait};
use mq_wire::{GetOptions, OpenOptions};
use rand::RngExt;

use crate::GATEWAY;
use crate::checks::{TIMEOUT, assert_clean, is_drained, run_cli};

const LARGE_BODY_BYTES: usize = 3 << 20;
const QUEUE: &str = "DEV.QUEUE.1";
/// The timeout for a checkpoint, which is written within a minute (store.md#checkpoints-and-compaction).
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the number of files in `bodies/`.
#[track_caller]
fn body_file_count(service: &Service) -> usize {
    fs::read_dir(service.data().join("bodies")).unwrap().count()
}

#[test]
fn body_file_lives_as_long_as_message() {
    let seed = Seed::new("bodies");
    let mut rng = seed.rng();
    let mut service = Service::start(GATEWAY);
    let ledger = Arc::new(Ledger::default());
    let options = service.connect_options("DEV.APP.SVRCONN");
    let mut putter = Putter::new(&options, "ORDERS%DEV00001", "GATE1", "long", &ledger);
    let mut devices = Devices::new(service.devices(), &["DEV00001".to_owned()], &ledger);
    let mut getter = Getter::new(&options, QUEUE, &ledger);
    for round in 0..tools::count(40, 1) {
        assert_eq!(putter.put(&[LARGE_BODY_BYTES]), Outcome::Committed);
        wait::pause(Duration::from_micros(rng.random_range(0..100_000)));
        service.kill();
        service.restart();
        assert!(body_file_count(&service) > 0, "the body file of a live message was deleted");
        assert_eq!(putter.put(&[500]), Outcome::ConnectionLost, "the connection was killed");
        // The device pulls the message and puts a large one of its own. Kill the service meanwhile.
        devices.start(QUEUE, 1, LARGE_BODY_BYTES);
        wait::pause(Duration::from_micros(rng.random_range(0..300_000)));
        service.kill();
        service.restart();
        let mut through = Putter::new(&options, QUEUE, "", &format!("through-{round}"), &ledger);
        wait::until("the messages", TIMEOUT, || {
            getter.get(1, Duration::ZERO)?;
            (ledger.missing_count() == 0 && is_drained(&service)).then_some(())
        });
        devices.stop();
        // Known limitation: a body file is kept while its put is among the newest 8 MiB cached in memory.
        // Only a checkpoint rechecks this, and an idle store writes none. So send enough data to evict the
        // put from the cache.
        for _ in 0..10 {
            assert_eq!(through.put(&[1_000_000]), Outcome::Committed);
            assert_eq!(getter.get(1, Duration::ZERO), Some(1));
        }
        // A backup forces a checkpoint, which could otherwise take a minute.
        let (to, data) = (format!("backup-{round}"), service.data().display().to_string());
        run_cli(&["store", "backup", &to, "--data", &data], service.folder()).assert_success();
        fs::remove_dir_all(service.folder().join(&to)).unwrap();
        wait::until("the body files to be deleted", CHECKPOINT_TIMEOUT, || {
            (body_file_count(&service) == 0).then_some(())
        });
        assert_eq!(service.status()["store"]["body_files"], 0);
    }
    ledger.assert_exactly_once();
    service.stop();
    assert_eq!(body_file_count(&service), 0);
    assert_clean(&service.data(), service.folder());
}

/// A get outside of a unit of work reads and deletes the message in the same iteration of the core's event
/// loop. The body file must still be read, even if the message is not cached in memory.
#[test]
fn get_without_syncpoint_reads_uncached_body_file() {
    let mut service = Service::start(GATEWAY);
    let ledger = Arc::new(Ledger::default());
    let options = service.connect_options("DEV.APP.SVRCONN");
    let mut putter = Putter::new(&options, QUEUE, "", "long", &ledger);
    let get = |service: &Service, options| {
        let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
        let handle = app.open(QUEUE, "", OpenOptions::INPUT_SHARED).unwrap();
        let got = app.get(handle, options, Duration::ZERO);
        app.disconnect().unwrap();
        got
    };
    assert_eq!(putter.put(&[LARGE_BODY_BYTES]), Outcome::Committed);
    let newest = get(&service, GetOptions::NO_SYNCPOINT).unwrap().unwrap();
    ledger.record_get(&newest.data);
    for _ in 0..2 {
        assert_eq!(putter.put(&[LARGE_BODY_BYTES]), Outcome::Committed);
    }
    service.kill();
    service.restart();
    let outside = get(&service, GetOptions::NO_SYNCPOINT).unwrap().unwrap();
    ledger.record_get(&outside.data);
    let in_a_unit = get(&service, GetOptions::SYNCPOINT).unwrap().unwrap();
    ledger.record_get(&in_a_unit.data);
    assert_eq!(service.depth(QUEUE), 0);
    assert_eq!(ledger.missing_count(), 0);
}
