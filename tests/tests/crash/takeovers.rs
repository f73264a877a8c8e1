//! Standby nodes take over, again and again, from nodes that lose their disks or freeze. Every message arrives once and in
//! order, and a node that was replaced acknowledges nothing.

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
use load::Load;

const TIME: Duration = Duration::from_secs(180);
/// The queue for puts that go to a frozen node.
const FENCED_QUEUE: &str = "DEV.QUEUE.3";

/// The full counts run on an optimised build, which keeps a shorter lease.
fn lease_ms() -> u32 {
    tools::count(1_500, 3_000)
}

/// What happens to the active node.
#[derive(Debug, Clone, Copy)]
enum Fault {
    /// It is killed, and its disk deleted.
    Destroy,
    /// It is frozen, and resumed as soon as another node is active.
    FreezeBriefly,
    /// It stays frozen until all traffic has left it, which takes the timeouts of the clients and the queue manager.
    FreezeLong,
    /// It is destroyed, and so is its successor while that starts.
    DestroyTwice,
    /// It is destroyed, and its successor is frozen while that starts.
    DestroyThenFreeze,
}

impl Fault {
    /// Short runs take the first four.
    const ALL: [Self; 8] = [
        Self::Destroy,
        Self::FreezeLong,
        Self::DestroyTwice,
        Self::FreezeBriefly,
        Self::DestroyThenFreeze,
        Self::Destroy,
        Self::FreezeBriefly,
        Self::Destroy,
    ];
}

#[test]
fn a_mixed_fleet_with_a_remote_source_is_exact_through_takeovers() {
    let seed = Seed::new("takeovers");
    let Some(cluster) = Cluster::start(2) else { return };
    let (mut rng, rounds, begun) = (seed.rng(), tools::count(100, 4), Instant::now());
    let (mut load, mut nodes) = Load::start((&cluster.connection(), lease_ms()), seed.number);
    for (round, fault) in Fault::ALL.into_iter().cycle().take(rounds).enumerate() {
        load.wait_for_progress(&mut nodes);
        wait::pause(Duration::from_millis(rng.random_range(0..300)));
        eprintln!("takeovers: round {round} at {:.1?}: {fault:?}", begun.elapsed());
        strike(&mut nodes, fault, &mut load, &mut rng);
    }
    let messages = load.finish(&mut nodes);
    let active = nodes.active();
    assert_eq!(nodes[active].depth(FENCED_QUEUE), 0, "a put to a frozen node was stored");
    let epoch = nodes[active].metric("mqe_ha_epoch");
    assert!(epoch > rounds as f64, "epoch {epoch}");
    eprintln!("takeovers: {rounds} rounds, epoch {epoch}, {messages} messages in {:.1?}", begun.elapsed());
    // Each node's directory is checked as it is after a takeover and a clean stop.
    for _ in 0..nodes.0.len() {
        let active = nodes.active();
        nodes[active].stop().succeeded();
        assert_clean(&nodes[active].data(), nodes[active].folder());
    }
}

/// Returns when another node has taken over, and the victims run again.
fn strike(nodes: &mut Nodes, fault: Fault, load: &mut Load, rng: &mut StdRng) {
    let victim = nodes.active();
    let other = 1 - victim;
    match fault {
        Fault::Destroy => {
            nodes[victim].destroy();
            nodes[other].wait_until(Role::Active);
            nodes[victim].start();
        }
        Fault::FreezeBriefly | Fault::FreezeLong => {
            let mut application = app(&nodes[victim]);
            let queue = application.open(FENCED_QUEUE, "", OpenOptions::OUTPUT).unwrap();
            nodes[victim].freeze();
            let put = std::thread::spawn(move || put_one(&mut application, queue));
            nodes[other].wait_until(Role::Active);
            if let Fault::FreezeLong = fault {
                load.wait_for_progress(nodes);
            }
            nodes[victim].resume();
            assert!(!put.join().unwrap(), "a node acknowledged a persistent put after it was replaced");
            nodes[victim].wait_until(Role::Standby);
        }
        Fault::DestroyTwice | Fault::DestroyThenFreeze => {
            let taken = leases_taken(&nodes[other]);
            nodes[victim].destroy();
            wait::until("the lease is taken", TIME, || (leases_taken(&nodes[other]) > taken).then_some(()));
            wait::pause(Duration::from_millis(rng.random_range(0..tools::count(30, 150))));
            let is_frozen = matches!(fault, Fault::DestroyThenFreeze);
            if is_frozen {
                nodes[other].freeze();
            } else {
                nodes[other].destroy();
            }
            // From an empty directory, with nothing but the database.
            nodes[victim].start();
            nodes[victim].wait_until(Role::Active);
            if is_frozen {
                nodes[other].resume();
                // It may announce the start that it had nearly finished, before it finds out.
                let is_standby =
                    |node: &Node| node.try_get("/ha").is_ok_and(|(_, body)| body.contains("\"standby\""));
                wait::until("a standby", TIME, || is_standby(&nodes[other]).then_some(()));
                nodes[other].wait_until(Role::Standby);
            } else {
                nodes[other].start();
            }
        }
    }
}

fn put_one(application: &mut Mq, queue: i32) -> bool {
    application.put(queue, persistent(), PutOptions::NO_SYNCPOINT, "to a frozen node").is_ok()
}

fn leases_taken(node: &Node) -> usize {
    node.log().matches("taking over").count()
}
