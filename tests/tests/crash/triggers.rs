//! Kills the service at random moments around the reply to a put on a triggered queue.
//!
//! Messages survive a kill, but trigger messages do not. Opening the initiation queue afterwards must
//! generate a new trigger message, or the messages would wait forever.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use integration_tests::mq::{Mq, persistent};
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use mq_client::{ClientError, ConnectOptions};
use mq_wire::{GetOptions, OpenOptions, PutOptions};
use rand::RngExt;

use crate::GATEWAY;

const SCRIPT: &str = "\
DEFINE QLOCAL(INIT) REPLACE
DEFINE PROCESS(SERVE) REPLACE
DEFINE QLOCAL(JOBS) TRIGGER TRIGTYPE(FIRST) INITQ(INIT) PROCESS(SERVE) REPLACE
";

/// The message numbers whose put was acknowledged, and those that were retrieved, before the connection
/// broke.
#[derive(Debug, Default)]
struct Ledger {
    acknowledged: BTreeSet<u64>,
    received: BTreeSet<u64>,
}

/// Puts the numbers, or as many as precede the kill, and drains the queue whenever a trigger message arrives.
fn run_worker(options: &ConnectOptions, numbers: Range<u64>, in_units: bool) -> Ledger {
    let mut ledger = Ledger::default();
    let mut work = || -> Result<(), ClientError> {
        let mut mq = Mq::connect(options)?;
        let init = mq.open("INIT", "", OpenOptions::INPUT_SHARED)?;
        let jobs = mq.open("JOBS", "", OpenOptions::OUTPUT)?;
        for number in numbers.clone() {
            let options = if in_units { PutOptions::SYNCPOINT } else { PutOptions::NO_SYNCPOINT };
            mq.put(jobs, persistent(), options, number.to_string())?;
            if in_units {
                mq.commit()?;
            }
            ledger.acknowledged.insert(number);
            // Let some messages accumulate. The queue is drained only in response to a trigger message.
            if number % 3 == 0 && mq.get(init, GetOptions::NO_SYNCPOINT, Duration::ZERO)?.is_some() {
                drain_jobs(&mut mq, &mut ledger.received)?;
            }
        }
        Ok(())
    };
    // The kill makes the current call fail, so the error is expected.
    let _ = work();
    ledger
}

/// Gets all available messages, as a triggered program does.
fn drain_jobs(mq: &mut Mq, received: &mut BTreeSet<u64>) -> Result<(), ClientError> {
    let jobs = mq.open("JOBS", "", OpenOptions::INPUT_SHARED)?;
    while let Some(message) = mq.get(jobs, GetOptions::NO_SYNCPOINT, Duration::ZERO)? {
        let text = std::str::from_utf8(&message.data).unwrap();
        assert!(received.insert(text.parse().unwrap()), "{text} arrived twice");
    }
    mq.close(jobs)
}

#[test]
fn waiting_messages_trigger_again_after_kill() {
    let seed = Seed::new("crash_triggers");
    let mut rng = seed.rng();
    let mut service = Service::prepare(GATEWAY).with_args(&["--mqsc", "triggers.mqsc"]);
    std::fs::write(service.folder().join("triggers.mqsc"), SCRIPT).unwrap();
    service.restart();
    let (mut first, mut kills_with_backlog) = (0, 0);
    for kill in 0..tools::count(100, 6) {
        let options = service.connect_options("DEV.ADMIN.SVRCONN");
        // The first worker ends before it would drain the queue, so that one kill is sure to find a backlog.
        let numbers = if kill == 0 { 1..3 } else { first..u64::MAX };
        let worker = std::thread::spawn(move || run_worker(&options, numbers, kill % 2 == 0));
        if kill == 0 {
            wait::until("the first puts", Duration::from_secs(60), || worker.is_finished().then_some(()));
        }
        wait::pause(Duration::from_micros(rng.random_range(20_000..80_000)));
        service.kill();
        let mut ledger = worker.join().unwrap();
        service.restart();
        let mut mq = Mq::connect(&service.connect_options("DEV.ADMIN.SVRCONN")).unwrap();
        let waiting = service.depth("JOBS");
        let init = mq.open("INIT", "", OpenOptions::INPUT_SHARED).unwrap();
        let trigger = mq.get(init, GetOptions::NO_SYNCPOINT, Duration::ZERO).unwrap();
        assert_eq!(trigger.is_some(), waiting > 0, "kill {kill}: {waiting} messages wait");
        kills_with_backlog += u64::from(waiting > 0);
        // A get whose reply was lost in the kill still removed its message, so one message may be unaccounted
        // for.
        let before = ledger.received.len();
        drain_jobs(&mut mq, &mut ledger.received).unwrap();
        assert_eq!((ledger.received.len() - before) as u64, waiting);
        let lost: Vec<_> = ledger.acknowledged.difference(&ledger.received).collect();
        assert!(lost.len() <= 1, "kill {kill}: {lost:?} are lost");
        first = ledger.acknowledged.iter().chain(&ledger.received).max().map_or(first, |last| last + 1);
        mq.disconnect().unwrap();
    }
    assert!(kills_with_backlog > 0, "no kill happened while a message was waiting");
    service.stop();
}
