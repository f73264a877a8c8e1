//! Kills the service while IBM's classes put and get numbered persistent messages in units of work. No
//! message may be lost, duplicated or reordered.

use std::path::Path;
use std::time::{Duration, Instant};

use integration_tests::java::Java;
use integration_tests::process::Process;
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use rand::RngExt;

use crate::GATEWAY;

/// The number of messages per unit of work, and the size of a message in bytes.
const UNIT_MESSAGES: u64 = 10;
const SIZE: u64 = 256;
/// The timeout for progress after each kill.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(90);

#[suite::java]
#[test]
fn java_client_gets_exactly_once_across_kills() {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("interop-crash");
    std::fs::create_dir_all(&folder).unwrap();
    let java = Java::prepare(&folder);
    let seed = Seed::new("crash_mq");
    let mut rng = seed.rng();
    let (messages, kills): (u64, u64) = tools::count((10_000, 50), (400, 3));
    let mut service = Service::start(GATEWAY);
    let args = [service.mq().port().to_string(), "DEV.APP.SVRCONN".to_owned()]
        .into_iter()
        .chain([messages, UNIT_MESSAGES, SIZE].map(|number| number.to_string()))
        .collect::<Vec<_>>();
    let started = Instant::now();
    let mut ledger = java.start("KillLedger", &args, service.folder());
    let mut received = 0;
    for kill in 0..kills {
        // Pick a random point within this kill's share of the messages, and then a random delay of up to a
        // few units of work.
        let share = messages * 9 / 10 / kills;
        let at = kill * share + rng.random_range(0..share);
        while received < at.max(1) {
            received = read_progress(&mut ledger, PROGRESS_TIMEOUT);
        }
        wait::pause(Duration::from_micros(rng.random_range(0..30_000)));
        service.kill();
        service.restart();
    }
    let finished = ledger.wait(PROGRESS_TIMEOUT * 4);
    let report = finished.stdout.lines().last().unwrap_or_default().to_owned();
    eprintln!("crash_mq: {kills} kills in {:?}: {report}", started.elapsed());
    assert!(finished.status.success(), "{report}\n{}", finished.stderr);
    assert!(report.contains("\"exact\": true"), "{report}");
    assert_eq!(u64::from(service.starts()), kills + 1);
}

/// Returns the latest reported number of messages that were retrieved and committed.
#[track_caller]
fn read_progress(ledger: &mut Process, within: Duration) -> u64 {
    let line = ledger.line(within);
    let line = line.unwrap_or_else(|| panic!("the Java ledger exited early:\n{}", ledger.log()));
    let mut received = parse_progress(&line);
    while let Some(line) = ledger.try_line() {
        received = parse_progress(&line);
    }
    received
}

#[track_caller]
fn parse_progress(line: &str) -> u64 {
    line.strip_prefix("got ")
        .and_then(|number| number.parse().ok())
        .unwrap_or_else(|| panic!("not a progress line: {line}"))
}
