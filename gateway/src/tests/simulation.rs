//! The whole-system simulation (testing.md#simulation): a gateway, MQ applications, devices and an operator
//! in one thread, on a simulated network with simulated time.
//!
//! ```text
//!  applications ── [hq] ══ gateway ──┬── site0: SHOP0, DEV3, DEV6
//!                             ║      ├── site1: SHOP1, DEV4
//!                           [east] ──┴── site2: SHOP2, DEV5
//! ```
//!
//! A sharded run has `member1` and `member2` instead of `east`, and the devices follow their slots.
//!
//! A seed chooses the configuration (`scenario`), the messages (`workload`) and the faults (`world`), and
//! determines every byte of the run. `resources` checks the totals and the disk space while it runs, and the
//! `model` then checks its `history`.

mod application;
mod context;
mod device;
mod disk;
mod exits;
mod feature;
mod history;
mod host;
mod model;
mod net;
mod operator;
mod resources;
mod run;
mod scenario;
mod workload;
mod world;

use std::fmt::Write;
use std::num::NonZero;
use std::path::Path;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tracing::subscriber::DefaultGuard;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

pub(crate) use context::random;
pub(crate) use net::{Listener, Stream, connect};

use context::{Guard, SentBytes};
use feature::Coverage;
use history::Event;
use model::{Excuses, Violation};
use run::Run;
use scenario::Scenario;
use world::World;

const SHORT_SEEDS: u64 = 24;
const FULL_SEEDS: u64 = 5_000;
/// The real-time limit for one seed, which normally takes about a second.
const SEED_DEADLINE: Duration = Duration::from_secs(300);
/// The number of failures that are printed in full. The others get one line each.
const EXPLAINED_MAX: usize = 3;
const SEARCHED_SEEDS_MAX: usize = 100_000;

/// Returns the simulated time since the Unix epoch, if this thread is in a simulation.
pub(crate) fn since_epoch() -> Option<Duration> {
    turmoil::since_epoch()
}

/// Runs one seed. Returns the run, and everything that was sent in it.
fn simulate(seed: u64) -> (Arc<Run>, Vec<SentBytes>) {
    // The services sync a few small files at each start, which is slow on a real disk.
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let guard = Guard::begin(seed);
    let run = Arc::new(Run::new(Scenario::generate()));
    World::new(seed, &run, folder.path()).run();
    (run, guard.trace())
}

/// Runs one seed on its own thread, because a task that loops without yielding stops simulated time.
fn simulate_with_deadline(seed: u64, with_log: bool) -> Result<Arc<Run>, RecvTimeoutError> {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let _log = with_log.then(start_log);
        let _ = sender.send(simulate(seed).0);
    });
    receiver.recv_timeout(SEED_DEADLINE)
}

fn violations(run: &Run, excuses: &mut Excuses) -> Vec<Violation> {
    let counters = *run.counters.lock().unwrap();
    model::check(&run.scenario, &run.history().entries, counters, excuses)
}

/// Describes a violation with the run's configuration and the history of the messages concerned.
fn explain(run: &Run, violation: &Violation) -> String {
    const LINES_MAX: usize = 1_500;
    let scenario = &run.scenario;
    let mut text = format!("{}\n\nfeatures: {:?}\n", violation.text, scenario.features);
    for (index, device) in scenario.devices.iter().enumerate() {
        writeln!(text, "{}: {device:?}", scenario::device_name(index)).unwrap();
    }
    writeln!(text, "\n{}", scenario.gateway_config(false, Path::new("data"), Some(0))).unwrap();
    let mut messages = violation.messages.clone();
    for message in &scenario.messages {
        let pair = message.duplicates.map(|first| [first, message.number]);
        messages.extend(
            pair.into_iter().filter(|pair| pair.iter().any(|it| violation.messages.contains(it))).flatten(),
        );
    }
    let is_version = |number: &usize| scenario.messages[*number].key == Some(scenario::TILLS_KEY);
    if messages.iter().any(is_version) {
        messages.extend((0..scenario.messages.len()).filter(is_version));
    }
    messages.sort_unstable();
    messages.dedup();
    for number in &messages {
        writeln!(text, "{:?}", scenario.messages[*number]).unwrap();
    }
    let history = run.history();
    let entries =
        history.entries.iter().filter(|entry| entry.message.is_none_or(|one| messages.contains(&one)));
    let entries = entries.filter(|entry| !matches!(entry.event, Event::Recounted | Event::OperationEnded));
    for entry in entries.take(LINES_MAX) {
        let subject = entry.message.map_or_else(String::new, |number| format!("message {number}: "));
        writeln!(text, "{:7.2} s  {subject}{:?}", entry.at.as_secs_f64(), entry.event).unwrap();
    }
    text
}

/// Returns the names of the outcome events in a run, for the coverage report.
fn outcomes(run: &Run) -> Vec<String> {
    let name = |entry: &history::Entry| match &entry.event {
        Event::DeadLetter { reason, .. } => Some(format!("DeadLetter({reason})")),
        Event::Stored { .. } => Some("Stored".to_owned()),
        Event::Presence { event, .. } => Some(format!("Presence({event})")),
        Event::Recorded { state, .. } => Some(format!("Recorded({state})")),
        Event::RecordedResult { result, .. } => Some(format!("RecordedResult({result})")),
        Event::ResultRefused { .. } => Some("ResultRefused".to_owned()),
        Event::Stall { blocks, .. } => Some(format!("Stall({blocks:?})")),
        Event::Remedy(command) => Some(format!("Remedy({command})")),
        Event::Stopped { is_cancelled, .. } => Some(format!("Stopped(is_cancelled: {is_cancelled})")),
        Event::Restart { .. } => Some("Restart".to_owned()),
        event @ (Event::Accepted
        | Event::Refused
        | Event::Retrieved
        | Event::Report(_)
        | Event::Summary
        | Event::PauseReport
        | Event::ResultLetter
        | Event::StoppedByExit
        | Event::Recounted
        | Event::Resumed
        | Event::DownloadStopped
        | Event::ReturnStarted
        | Event::ScheduleMoved
        | Event::SlotsMoved
        | Event::RetriedByExit
        | Event::ParkedReleased) => Some(format!("{event:?}")),
        _ => None,
    };
    run.history().entries.iter().filter_map(name).collect()
}

/// Prints the log that `RUST_LOG` selects, with simulated time.
fn start_log() -> DefaultGuard {
    struct Elapsed;
    impl FormatTime for Elapsed {
        fn format_time(&self, writer: &mut Writer<'_>) -> std::fmt::Result {
            write!(writer, "{:?}", turmoil::sim_elapsed().unwrap_or_default())
        }
    }
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::from_default_env())
        .with_timer(Elapsed)
        .with_test_writer();
    tracing::subscriber::set_default(subscriber.finish())
}

/// Returns the seeds of the short form: the first ones, and then each that has a feature which those lack.
fn short_form() -> Vec<u64> {
    let mut coverage = Coverage::default();
    let mut seeds = Vec::new();
    for seed in 1..=FULL_SEEDS {
        let missing = coverage.missing_features();
        if seed > SHORT_SEEDS && missing.is_empty() {
            break;
        }
        let _guard = Guard::begin(seed);
        let features = Scenario::generate().features;
        if seed <= SHORT_SEEDS || missing.iter().any(|feature| features.contains(feature)) {
            coverage.add(&features, []);
            seeds.push(seed);
        }
    }
    seeds
}

fn has_requested_features(seed: u64) -> bool {
    let Ok(requested) = std::env::var("MQE_SIMULATION_FEATURES") else { return true };
    let _guard = Guard::begin(seed);
    let features = Scenario::generate().features;
    requested.split(',').all(|name| features.iter().any(|feature| format!("{feature:?}") == name))
}

fn is_full_run() -> bool {
    std::env::var("MQE_TESTS").is_ok_and(|tests| tests == "full")
}

#[test]
fn all_seeds_satisfy_model() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let first = number("MQE_SEED");
    let count = number("MQE_SIMULATION_SEEDS").or(first.map(|_| 1)).or(is_full_run().then_some(FULL_SEEDS));
    let selected =
        (first.unwrap_or(1)..).take(SEARCHED_SEEDS_MAX).filter(|seed| has_requested_features(*seed));
    let seeds = count.map_or_else(short_form, |count| selected.take(count as usize).collect());
    assert!(!seeds.is_empty(), "no seed has all of MQE_SIMULATION_FEATURES");
    let count = seeds.len() as u64;
    let seeds = Mutex::new(seeds.into_iter());
    let (coverage, failures) = (Mutex::new(Coverage::default()), Mutex::new(Vec::new()));
    let excuses = Mutex::new(Excuses::default());
    let work = || {
        while let Some(seed) = { seeds.lock().unwrap().next() } {
            let run = match simulate_with_deadline(seed, count == 1) {
                Ok(run) => run,
                Err(error) => panic!("MQE_SEED={seed} hung or panicked: {error}"),
            };
            coverage.lock().unwrap().add(&run.scenario.features, outcomes(&run));
            let violations = violations(&run, &mut excuses.lock().unwrap());
            for Violation { messages, text } in &violations {
                println!("seed {seed}, messages {messages:?}: {}", text.lines().next().unwrap());
            }
            if let Some(violation) = violations.first() {
                failures.lock().unwrap().push((seed, explain(&run, violation)));
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(work);
        }
    });

    let (coverage, mut failures) = (coverage.into_inner().unwrap(), failures.into_inner().unwrap());
    failures.sort();
    for (seed, text) in failures.iter().take(EXPLAINED_MAX) {
        println!("MQE_SEED={seed}: {text}");
    }
    if count >= SHORT_SEEDS {
        println!("{coverage}");
    }
    println!("{}", excuses.into_inner().unwrap());
    assert!(failures.is_empty(), "{} of {count} seeds violate the model", failures.len());
    if first.is_none() && count >= SHORT_SEEDS && std::env::var_os("MQE_SIMULATION_FEATURES").is_none() {
        assert_eq!(coverage.missing_features(), []);
    }
    if count >= FULL_SEEDS {
        assert!(coverage.rarest_pair().0 >= 100, "{:?}", coverage.rarest_pair());
    }
}

/// A message that is scheduled after a move, a redirected one that a member refuses, an overdue one that is too large to hold, a
/// later version behind a held wave, a retry behind a due message, a discarded due message whose report has no place, a quick
/// move back, a restart while a group passes a device, a wave beside a prepared version, ranges under a byte rate, and a
/// discarded copy whose slot moves. Also a source that waits for the keys of a blocked put, a purge of scheduled messages on a
/// full disk, a duplicate in a batch in doubt, a group message that is rejected while it is being copied, one whose copies are
/// all held, a scheduled message whose key is taken, a message that is set aside while its segments are still on the queue, the
/// purge of a batch in doubt, a device that is added during one, a message that becomes due between the segments of another, a
/// resend that waits for its device to return, a backlog that returns to a peer, a redirect behind an overdue message, one with a
/// summary at a hub, a message that expires just after a hub has passed it to its own store, a misspelt address that an exit
/// corrects, a current version that is displaced, one that its device defers until the age limit, a backlog whose records fill the
/// gateway, the release of a parked put that no exit has passed, versions that are displaced while they are being copied,
/// the release of a letter that was redirected to a member's device, lists that an exit's priority or a hub's schedule reorders, a
/// held copy that is displaced, a resend after all held copies were refused, a released put that blocks beside another device's, a
/// rejected retry, an old list after a successor that never arrives or after a restart, an earlier confirmation that a resend
/// uncovers, a withdrawn copy whose device takes a later list, a class message that expires after an early copy, a download that waits
/// behind a poison message, and the rollback of a version in doubt.
#[suite::long]
#[test]
fn seeds_with_rare_cases_satisfy_model() {
    for seed in [
        27, 30, 103, 126, 158, 187, 203, 258, 261, 342, 345, 366, 417, 521, 747, 844, 946, 1131, 1310, 1370,
        1496, 1576, 1587, 1894, 2221, 2301, 2568, 2678, 2992, 3067, 10239, 30104, 30126, 40547, 40749, 64086,
        67844, 80102, 90118, 101_328, 101_845, 110_931, 120_398, 121_181, 160_589, 161_501, 162_046, 164_110,
        165_455, 178_923, 201_577, 300_136, 301_312,
    ] {
        let run = simulate_with_deadline(seed, false).unwrap();
        let first = violations(&run, &mut Excuses::default()).into_iter().next();
        assert_eq!(first.map(|violation| violation.text), None, "seed {seed}");
    }
}

#[suite::long]
#[test]
fn same_seed_gives_identical_run() {
    for seed in 1..=if is_full_run() { 50 } else { 2 } {
        let [first, second] = [simulate(seed).1, simulate(seed).1];
        assert!(first.len() > 500);
        let difference = first.iter().zip(&second).find(|(one, other)| one != other);
        assert_eq!((difference, first.len()), (None, second.len()), "seed {seed}");
    }
}
