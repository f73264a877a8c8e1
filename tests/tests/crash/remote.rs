//! Repeatedly kills a gateway and its remote queue manager while a fleet exchanges messages in both
//! directions. Every message must arrive exactly once (exactly-once.md#device-to-mq).

use std::time::{Duration, Instant};

use integration_tests::seed::Seed;
use integration_tests::{remote, tools, wait};
use rand::RngExt;

use crate::fleet::{Fleet, assert_fleet_exactly_once};
use crate::{CONFIG, GATEWAY};

/// The timeout for a fleet to finish once the kills have stopped.
const FINISH_TIMEOUT: Duration = Duration::from_secs(400);

#[test]
fn remote_source_delivers_exactly_once_across_kills() {
    run_with_kills(Seed::new("crash_remote"), "");
}

#[suite::long]
#[test]
fn pipelined_gets_deliver_exactly_once_across_kills() {
    run_with_kills(Seed::new("crash_pipelined"), "pipelined_gets = true");
}

/// Runs the test. `source` holds extra keys for the `[[source]]` section.
fn run_with_kills(seed: Seed, source: &str) {
    let mut rng = seed.rng();
    let kills: u32 = tools::count(300, 4);
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut service = remote::gateway(
        GATEWAY,
        &hq,
        &format!("batch_messages_max = 20\nwait_seconds = 1\n{source}"),
        CONFIG,
    );
    service.restart();
    let (mut killed, mut fleets) = (0, 0);
    let started = Instant::now();
    while killed < kills {
        fleets += 1;
        let (devices, messages) = tools::count((200, 20), (30, 8));
        let prefix = format!("DEV{fleets}R");
        let seed = seed.number.wrapping_add(fleets);
        let fleet = Fleet {
            devices,
            messages,
            size: 500,
            messages_per_unit: 25,
            faults: "cut=0.05,crash=0.01",
            prefix,
            seed,
        };
        let (mut process, report) = fleet.start_with_remote(&service, &hq, &format!("fleet-{fleets}"));
        wait::until("messages of the fleet", Duration::from_secs(60), || {
            (hq.status()["queues"].as_array().is_some_and(|queues| !queues.is_empty())).then_some(())
        });
        while killed < kills && process.is_running() {
            wait::pause(Duration::from_millis(rng.random_range(50..900)));
            if !process.is_running() {
                break;
            }
            let choice = rng.random_range(0..5);
            if choice != 1 {
                service.kill();
            }
            if choice <= 1 {
                hq.kill();
                hq.restart();
            }
            if choice != 1 {
                service.restart();
            }
            killed += 1;
        }
        assert_fleet_exactly_once(process, &report, FINISH_TIMEOUT);
        assert_eq!(hq.depth("DEV.DEAD.LETTER.QUEUE"), 0);
        assert_eq!(service.status()["area"]["messages"], 0);
    }
    eprintln!("crash_remote: {killed} kills, {fleets} fleets, {:?}", started.elapsed());
}
