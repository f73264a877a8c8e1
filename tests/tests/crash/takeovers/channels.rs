//! Tests message channels to and from a gateway whose active node freezes or is lost in the middle of a
//! batch.

use std::time::Duration;

use integration_tests::ha::{Nodes, Role};
use integration_tests::linked::queue_manager;
use integration_tests::postgres::Cluster;
use integration_tests::seed::Seed;
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use rand::RngExt;

use super::{TIMEOUT, lease_ms};
use crate::channels::{get_numbers, put_numbers};
use crate::{CONFIG, GATEWAY};

const UNIT_MESSAGES: usize = 100;

/// Messages travel from QM.ONE through the gateway to QM.THREE, so that the active node is both a receiver
/// and a sender.
#[suite::postgres]
#[test]
fn channels_deliver_exactly_once_across_takeovers() {
    let seed = Seed::new("takeovers_channels");
    let cluster = Cluster::start(1);
    let mut rng = seed.rng();
    let mut nodes = Nodes::start(GATEWAY, &cluster, 2, &format!("{CONFIG}[ha]\nlease_ms = {}\n", lease_ms()));
    let config = "[queue_manager]\nname = 'QM.ONE'\n[limits]\nhandshake_seconds_max = 2\n";
    let mut one = Service::prepare(GATEWAY).with_names("QM.ONE", "GATE1").with_config(config);
    let mut three = queue_manager(GATEWAY, "QM.THREE");
    one.restart();
    three.restart();
    let to_three = format!("127.0.0.1({})", three.mq().port());
    for (name, from, to, conname) in
        [("IN", &one, &*nodes[0], nodes.conname()), ("OUT", &nodes[0], &three, to_three)]
    {
        to.mqsc(&format!("DEFINE CHANNEL({name}) CHLTYPE(RCVR) HBINT(1)"));
        from.mqsc("DEFINE QLOCAL(QM.THREE) USAGE(XMITQ)");
        from.mqsc(&format!(
            "DEFINE CHANNEL({name}) CHLTYPE(SDR) XMITQ(QM.THREE) CONNAME('{conname}') HBINT(1) BATCHSZ(3) \
             SHORTTMR(1) SHORTRTY(999999)"
        ));
        from.mqsc(&format!("START CHANNEL({name})"));
    }
    let mut received = Vec::new();
    let mut wait_for = |count: usize| {
        wait::until(&format!("{count} messages"), TIMEOUT, || {
            get_numbers(&three, &mut received, Duration::ZERO);
            (received.len() >= count).then_some(())
        });
    };
    let rounds = tools::count(30, 2);
    for round in 0..rounds {
        let victim = nodes.active();
        put_numbers(&one, "QM.THREE", round * UNIT_MESSAGES..(round + 1) * UNIT_MESSAGES);
        wait::pause(Duration::from_millis(rng.random_range(0..tools::count(60, 200))));
        if round % 3 == 2 {
            nodes[victim].destroy();
            nodes[1 - victim].wait_until(Role::Active);
            nodes[victim].start();
        } else {
            nodes[victim].freeze();
            nodes[1 - victim].wait_until(Role::Active);
            // Resume the old node either after its channel partners have failed over, or while they are still
            // resolving its batches.
            if round % 3 == 0 {
                wait_for((round + 1) * UNIT_MESSAGES);
            }
            nodes[victim].resume();
        }
        nodes[victim].wait_until(Role::Standby);
        wait_for((round + 1) * UNIT_MESSAGES);
    }
    // A duplicate would arrive before this last message.
    put_numbers(&one, "QM.THREE", rounds * UNIT_MESSAGES..rounds * UNIT_MESSAGES + 1);
    wait_for(rounds * UNIT_MESSAGES + 1);
    assert_eq!(received, (0..=rounds * UNIT_MESSAGES).collect::<Vec<_>>());
}
