//! Standby nodes repeatedly take over from nodes that lose their disks or freeze. Every message must arrive
//! once and in order, and a replaced node must acknowledge nothing.

mod channels;
mod load;
mod patroni;

use std::time::{Duration, Instant};

use integration_tests::ha::{Node, Nodes, Role};
use integration_tests::linked::app;
use integration_tests::mq::{Mq, persistent};
use integration_tests::postgres::Cluster;
use integration_tests::seed::Seed;
use integration_tests::{tools, wait};
use mq_wire::{OpenOptions, PutOptions};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::folders::assert_clean;
use load::BackgroundLoad;

const TIMEOUT: Duration = Duration::from_secs(180);
/// The queue for puts that are sent to a frozen node.
const FENCED_QUEUE: &str = "DEV.QUEUE.3";

/// Returns the lease duration. Full runs use an optimised build, which is fast enough for a shorter lease.
fn lease_ms() -> u32 {
    tools::count(1_500, 3_000)
}

/// A fault to inject into the active node.
#[derive(Debug, Clone, Copy)]
enum Fault {
    /// Kills the node and deletes its data directory.
    Destroy,
    /// Freezes the node, and resumes it as soon as another node is active.
    FreezeBriefly,
    /// Freezes the node until all traffic has moved to the other one, which takes the timeouts of the clients
    /// and the queue manager.
    FreezeUntilFailover,
    /// Destroys the node, and then its successor while that is starting.
    DestroyTwice,
    /// Destroys the node, and freezes its successor while that is starting.
    DestroyThenFreeze,
}

impl Fault {
    /// The sequence of faults. Short runs use the first four.
    const ALL: [Self; 8] = [
        Self::Destroy,
        Self::FreezeUntilFailover,
        Self::DestroyTwice,
        Self::FreezeBriefly,
        Self::DestroyThenFreeze,
        Self::Destroy,
        Self::FreezeBriefly,
        Self::Destroy,
    ];
}

#[suite::postgres]
#[test]
fn fleet_delivers_exactly_once_across_takeovers() {
    let seed = Seed::new("takeovers");
    let cluster = Cluster::start(2);
    let (mut rng, rounds, started) = (seed.rng(), tools::count(100, 4), Instant::now());
    let (mut load, mut nodes) = BackgroundLoad::start(&cluster.connection(), lease_ms(), seed.number);
    for (round, fault) in Fault::ALL.into_iter().cycle().take(rounds).enumerate() {
        load.wait_for_progress(&mut nodes);
        wait::pause(Duration::from_millis(rng.random_range(0..300)));
        eprintln!("takeovers: round {round} at {:.1?}: {fault:?}", started.elapsed());
        inject_fault(&mut nodes, fault, &mut load, &mut rng);
    }
    let messages = load.finish(&mut nodes);
    let active = nodes.active();
    assert_eq!(nodes[active].depth(FENCED_QUEUE), 0, "a put to a frozen node was stored");
    let epoch = nodes[active].metric("mqe_ha_epoch");
    assert!(epoch > rounds as f64, "epoch {epoch}");
    eprintln!("takeovers: {rounds} rounds, epoch {epoch}, {messages} messages in {:.1?}", started.elapsed());
    // Check each node's data directory after a takeover and a clean stop.
    for _ in 0..nodes.0.len() {
        let active = nodes.active();
        nodes[active].stop().assert_success();
        assert_clean(&nodes[active].data(), nodes[active].folder());
    }
}

/// Injects `fault`, and returns once another node has taken over and the affected nodes are running again.
fn inject_fault(nodes: &mut Nodes, fault: Fault, load: &mut BackgroundLoad, rng: &mut StdRng) {
    let victim = nodes.active();
    let other = 1 - victim;
    match fault {
        Fault::Destroy => {
            nodes[victim].destroy();
            nodes[other].wait_until(Role::Active);
            nodes[victim].start();
        }
        Fault::FreezeBriefly | Fault::FreezeUntilFailover => {
            let mut application = app(&nodes[victim]);
            let queue = application.open(FENCED_QUEUE, "", OpenOptions::OUTPUT).unwrap();
            nodes[victim].freeze();
            let put = std::thread::spawn(move || try_put(&mut application, queue));
            nodes[other].wait_until(Role::Active);
            if let Fault::FreezeUntilFailover = fault {
                load.wait_for_progress(nodes);
            }
            nodes[victim].resume();
            assert!(!put.join().unwrap(), "a node acknowledged a persistent put after it was replaced");
            nodes[victim].wait_until(Role::Standby);
        }
        Fault::DestroyTwice | Fault::DestroyThenFreeze => {
            let taken = takeover_count(&nodes[other]);
            nodes[victim].destroy();
            wait::until("the lease is taken", TIMEOUT, || {
                (takeover_count(&nodes[other]) > taken).then_some(())
            });
            wait::pause(Duration::from_millis(rng.random_range(0..tools::count(30, 150))));
            let is_frozen = matches!(fault, Fault::DestroyThenFreeze);
            if is_frozen {
                nodes[other].freeze();
            } else {
                nodes[other].destroy();
            }
            // The node starts from an empty directory, so it must restore everything from the database.
            nodes[victim].start();
            nodes[victim].wait_until(Role::Active);
            if is_frozen {
                nodes[other].resume();
                // The resumed node may announce its nearly finished start before it notices the takeover.
                let is_standby =
                    |node: &Node| node.try_get("/ha").is_ok_and(|(_, body)| body.contains("\"standby\""));
                wait::until("a standby", TIMEOUT, || is_standby(&nodes[other]).then_some(()));
                nodes[other].wait_until(Role::Standby);
            } else {
                nodes[other].start();
            }
        }
    }
}

fn try_put(application: &mut Mq, queue: i32) -> bool {
    application.put(queue, persistent(), PutOptions::NO_SYNCPOINT, "to a frozen node").is_ok()
}

fn takeover_count(node: &Node) -> usize {
    node.log().matches("taking over").count()
}
