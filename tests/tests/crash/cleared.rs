//! Kills the gateway with a batch prepared, and changes the sync queue or the transmission queue before the
//! restart. Either an operator clears it, or its messages expire. No message may be duplicated, and the
//! source must resume automatically (exactly-once.md#sources).

use std::time::Duration;

use integration_tests::fault_proxy::Fault;
use integration_tests::mq::persistent;
use integration_tests::wait;
use mq_wire::{GetOptions, Mqmd, OpenOptions};

use crate::world::{TIME, World};

const SYNC: &str = "MQE.SYNCQ";
const TRANSMISSION: &str = "GATE1";

/// Prepares a batch of two messages and kills the gateway. The remote unit of work is committed if
/// `committed` is set, and backed out otherwise.
fn prepared(md: &Mqmd, committed: bool) -> World {
    let mut world = World::new("wait_seconds = 1");
    world.cuts.arm(Fault::HoldCommit(1), None);
    world.put_as(md, &["one", "two"]);
    let held = world.cuts.held(TIME);
    world.kill(held, committed);
    world
}

/// Puts one more message and restarts the gateway. Asserts that `expected` is delivered, followed by that
/// message.
fn goes_on(mut world: World, expected: &[&str], what: &str) {
    world.put(&["behind"]);
    world.gateway.restart();
    world.delivers(&[expected, &["behind"]].concat(), what);
    world.wait_until_running();
    assert_eq!(world.app.drain(SYNC).len(), 2, "{what}: one for each direction");
}

#[test]
fn row_a_sync_queue_that_was_cleared_with_a_batch_prepared_is_replaced_by_the_messages_themselves() {
    for committed in [true, false] {
        let mut world = prepared(&persistent(), committed);
        assert_eq!(world.app.drain(SYNC).len(), 2);
        goes_on(world, &["one", "two"], &format!("committed: {committed}"));
    }
}

/// Only an operator can find out whether the puts in flight were committed. The gateway must not guess,
/// because that could lose or duplicate them (exactly-once.md#device-to-mq).
#[test]
fn row_a_sync_queue_that_was_cleared_with_puts_under_way_waits_for_an_operators_word() {
    for (committed, word) in [(true, "drained"), (false, "again")] {
        let mut world = World::new("wait_seconds = 1");
        world.cuts.arm(Fault::HoldCommit(1), None);
        world.device().push("DEV.QUEUE.1", &["one".to_owned(), "two".to_owned()]);
        let held = world.cuts.held(TIME);
        world.kill(held, committed);
        assert_eq!(world.app.drain(SYNC).len(), 2);
        world.gateway.restart();
        world.gateway.wait_until_source_says("outbox", "STOPPED", "--outbox drained");
        world.device().push("DEV.QUEUE.1", &["three".to_owned()]);
        let under_way = world.gateway.source("outbox")["waiting"].as_u64().unwrap();
        assert!((2..=3).contains(&under_way), "{under_way}");
        world.tool(&["sources", "start", "hq", "--outbox", word]);
        wait::until("an empty outbox", TIME, || {
            (world.gateway.source("outbox")["waiting"] == 0).then_some(())
        });
        let came: Vec<_> = world.app.drain("DEV.QUEUE.1").into_iter().map(|got| got.data).collect();
        assert_eq!(came, ["one", "two", "three"], "{word}");
        assert_eq!(world.app.drain(SYNC).len(), 2, "{word}: one for each direction");
    }
}

#[test]
fn row_a_transmission_queue_that_was_cleared_with_a_batch_prepared_gives_nothing_twice() {
    // The sync message shows that nothing was committed, so the messages that the operator cleared must not
    // be delivered.
    let mut world = prepared(&persistent(), false);
    assert_eq!(world.app.drain(TRANSMISSION).len(), 2);
    goes_on(world, &[], "cleared");
    // Neither the messages nor the sync message remain, which is indistinguishable from a commit.
    let mut world = prepared(&persistent(), false);
    assert_eq!((world.app.drain(TRANSMISSION).len(), world.app.drain(SYNC).len()), (2, 2));
    goes_on(world, &["one", "two"], "both cleared");
    // One message remains, which proves that the batch was not committed.
    let mut world = prepared(&persistent(), false);
    let queue = world.app.open(TRANSMISSION, "", OpenOptions::INPUT_SHARED).unwrap();
    world.app.get_one(queue, Duration::ZERO);
    world.app.close(queue).unwrap();
    assert_eq!(world.app.drain(SYNC).len(), 2);
    goes_on(world, &["two"], "the first one taken away, and the sync queue cleared");
}

#[test]
fn row_messages_that_expired_with_their_batch_prepared_hold_up_nothing() {
    let soon = Mqmd { expiry: 10, ..persistent() };
    for (committed, cleared) in [(false, false), (false, true), (true, false)] {
        let what = format!("committed: {committed}, cleared: {cleared}");
        let mut world = prepared(&soon, committed);
        if cleared {
            world.app.drain(SYNC);
        }
        // This message is newer than the batch, so once it has expired, the committed messages have expired
        // too.
        world.put_as(&soon, &["younger"]);
        let queue = world.app.open(TRANSMISSION, "", OpenOptions::BROWSE).unwrap();
        wait::until("expired messages", TIME, || {
            let found = world.app.get(queue, GetOptions::BROWSE_FIRST, Duration::ZERO).unwrap();
            found.is_none().then_some(())
        });
        world.app.close(queue).unwrap();
        goes_on(world, &[], &what);
    }
}
