//! Kills the dead-letter handler and its queue manager with SIGKILL, at random moments while dead letters are
//! being processed.

use std::process::Command;
use std::time::Duration;

use integration_tests::linked::app;
use integration_tests::mq::{as_dead_letter, persistent};
use integration_tests::process::Process;
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use mq_wire::{GetOptions, OpenOptions, PutOptions, Reason};
use rand::RngExt;

use crate::{CONFIG, GATEWAY};

const DEAD_LETTER_QUEUE: &str = "DEV.DEAD.LETTER.QUEUE";
const TIMEOUT: Duration = Duration::from_secs(120);
/// The number of dead letters waiting when a handler starts, enough for several units of work.
const BACKLOG: u64 = 400;

#[suite::long]
#[test]
fn handler_retries_exactly_once_across_kills() {
    let seed = Seed::new("crash_dead_letters");
    let mut rng = seed.rng();
    let mut service = Service::prepare(GATEWAY).with_config(CONFIG);
    service.restart();
    std::fs::write(service.folder().join("dead.rules"), "WAIT(NO)\nACTION(RETRY)\n").unwrap();
    let (kills, mut kills_with_backlog, mut put, mut received) = (tools::count(200, 6), 0, 0_u64, Vec::new());
    for _ in 0..kills {
        let mut app = app(&service);
        let dead = app.open(DEAD_LETTER_QUEUE, "", OpenOptions::OUTPUT).unwrap();
        while put < received.len() as u64 + BACKLOG {
            let (md, data) =
                as_dead_letter(Reason::Q_FULL, "DEV.QUEUE.1", persistent(), put.to_string().as_bytes());
            app.put(dead, md, PutOptions::SYNCPOINT, data).unwrap();
            put += 1;
        }
        app.commit().unwrap();
        let target = app.open("DEV.QUEUE.1", "", OpenOptions::BROWSE).unwrap();
        let mut handler = start_handler(&service);
        app.get(target, GetOptions::BROWSE_FIRST, TIMEOUT).unwrap().unwrap();
        wait::pause(Duration::from_micros(rng.random_range(0..15_000)));
        let with_queue_manager = rng.random_bool(0.5);
        if with_queue_manager {
            service.kill();
        }
        handler.kill();
        if with_queue_manager {
            service.restart();
        }
        get_numbers(&service, &mut received);
        kills_with_backlog += u32::from((received.len() as u64) < put);
    }
    start_handler(&service).wait(TIMEOUT).assert_success();
    get_numbers(&service, &mut received);
    eprintln!(
        "crash_dead_letters: {kills} kills, {kills_with_backlog} of them with letters left, {put} letters"
    );
    assert!(
        received.iter().copied().eq(0..put),
        "lost, duplicated or out of order: {} of {put}",
        received.len()
    );
    assert!(kills_with_backlog > 0);
}

fn start_handler(service: &Service) -> Process {
    let mut command = Command::new(GATEWAY);
    command
        .args(["runmqdlq", "-f", "dead.rules", "--connect", &service.server("DEV.ADMIN.SVRCONN")])
        .current_dir(service.folder());
    Process::start("handler", command, service.folder())
}

/// Waits until the queue manager has noticed that the handler is gone, and appends the messages that have
/// arrived to `received`.
fn get_numbers(service: &Service, received: &mut Vec<u64>) {
    let readers = format!("DISPLAY QSTATUS({DEAD_LETTER_QUEUE}) IPPROCS");
    wait::until("the handler's connection to close", TIMEOUT, || {
        service.mqsc(&readers).contains("IPPROCS(0)").then_some(())
    });
    let mut app = app(service);
    let handle = app.open("DEV.QUEUE.1", "", OpenOptions::INPUT_SHARED).unwrap();
    while let Some(message) = app.get(handle, GetOptions::SYNCPOINT, Duration::ZERO).unwrap() {
        received.push(str::from_utf8(&message.data).unwrap().parse().unwrap());
    }
    app.commit().unwrap();
}
