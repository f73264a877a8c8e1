//! Kills the gateway with a batch prepared, and changes the sync queue or the transmission queue before the
//! restart. Either an operator clears it, or its messages expire. No message may be duplicated, and the
//! source must resume automatically (exactly-once.md#sources).

use std::time::Duration;

use integration_tests::fault_proxy::Fault;
use integration_tests::mq::persistent;
use integration_tests::wait;
use mq_wire::{GetOptions, Mqmd, OpenOptions};

use crate::world::{RemoteFixture, TIMEOUT};

const SYNC_QUEUE: &str = "MQE.SYNCQ";
const TRANSMISSION_QUEUE: &str = "GATE1";

/// Prepares a batch of two messages and kills the gateway. The remote unit of work is committed if
/// `committed` is set, and backed out otherwise.
fn kill_with_prepared_batch(md: &Mqmd, committed: bool) -> RemoteFixture {
    let mut world = RemoteFixture::new("wait_seconds = 1");
    world.proxy.arm(Fault::HoldCommit(1), None);
    world.put_with_md(md, &["one", "two"]);
    let held = world.proxy.wait_for_held(TIMEOUT);
    world.kill(held, committed);
    world
}

/// Puts one more message and restarts the gateway. Asserts that `expected` is delivered, followed by that
/// message.
fn assert_resumes(mut world: RemoteFixture, expected: &[&str], case: &str) {
    world.put(&["behind"]);
    world.gateway.restart();
    world.assert_delivers(&[expected, &["behind"]].concat(), case);
    world.wait_until_running();
    assert_eq!(world.app.drain(SYNC_QUEUE).len(), 2, "{case}: one sync message for each direction");
}

#[suite::long]
#[test]
fn prepared_batch_resolves_without_sync_message() {
    for committed in [true, false] {
        let mut world = kill_with_prepared_batch(&persistent(), committed);
        assert_eq!(world.app.drain(SYNC_QUEUE).len(), 2);
        assert_resumes(world, &["one", "two"], &format!("committed: {committed}"));
    }
}

/// Only an operator can find out whether the puts in flight were committed. The gateway must not guess,
/// because that could lose or duplicate them (exactly-once.md#device-to-mq).
#[suite::long]
#[test]
fn outbox_without_sync_message_waits_for_operator() {
    for (committed, decision) in [(true, "drained"), (false, "again")] {
        let mut world = RemoteFixture::new("wait_seconds = 1");
        world.proxy.arm(Fault::HoldCommit(1), None);
        world.device().push("DEV.QUEUE.1", &["one".to_owned(), "two".to_owned()]);
        let held = world.proxy.wait_for_held(TIMEOUT);
        world.kill(held, committed);
        assert_eq!(world.app.drain(SYNC_QUEUE).len(), 2);
        world.gateway.restart();
        world.gateway.wait_until_source_reason("outbox", "STOPPED", "--outbox drained");
        world.device().push("DEV.QUEUE.1", &["three".to_owned()]);
        let in_flight = world.gateway.source("outbox")["waiting"].as_u64().unwrap();
        assert!((2..=3).contains(&in_flight), "{in_flight}");
        world.run_cli(&["sources", "start", "hq", "--outbox", decision]);
        wait::until("an empty outbox", TIMEOUT, || {
            (world.gateway.source("outbox")["waiting"] == 0).then_some(())
        });
        let received: Vec<_> = world.app.drain("DEV.QUEUE.1").into_iter().map(|got| got.data).collect();
        assert_eq!(received, ["one", "two", "three"], "{decision}");
        assert_eq!(world.app.drain(SYNC_QUEUE).len(), 2, "{decision}: one sync message for each direction");
    }
}

#[test]
fn cleared_transmission_queue_causes_no_duplicates() {
    // The sync message shows that nothing was committed, so the messages that the operator cleared must not
    // be delivered.
    let mut world = kill_with_prepared_batch(&persistent(), false);
    assert_eq!(world.app.drain(TRANSMISSION_QUEUE).len(), 2);
    assert_resumes(world, &[], "cleared");
    // Neither the messages nor the sync message remain, which is indistinguishable from a commit.
    let mut world = kill_with_prepared_batch(&persistent(), false);
    assert_eq!((world.app.drain(TRANSMISSION_QUEUE).len(), world.app.drain(SYNC_QUEUE).len()), (2, 2));
    assert_resumes(world, &["one", "two"], "both cleared");
    // One message remains, which proves that the batch was not committed.
    let mut world = kill_with_prepared_batch(&persistent(), false);
    let queue = world.app.open(TRANSMISSION_QUEUE, "", OpenOptions::INPUT_SHARED).unwrap();
    world.app.get_one(queue, Duration::ZERO);
    world.app.close(queue).unwrap();
    assert_eq!(world.app.drain(SYNC_QUEUE).len(), 2);
    assert_resumes(world, &["two"], "first message removed, and the sync queue cleared");
}

#[suite::long]
#[test]
fn expired_prepared_batch_does_not_block_source() {
    let short_lived = Mqmd { expiry: 10, ..persistent() };
    for (committed, cleared) in [(false, false), (false, true), (true, false)] {
        let case = format!("committed: {committed}, cleared: {cleared}");
        let mut world = kill_with_prepared_batch(&short_lived, committed);
        if cleared {
            world.app.drain(SYNC_QUEUE);
        }
        // This message is newer than the batch, so once it has expired, the committed messages have expired
        // too.
        world.put_with_md(&short_lived, &["younger"]);
        let queue = world.app.open(TRANSMISSION_QUEUE, "", OpenOptions::BROWSE).unwrap();
        wait::until("expired messages", TIMEOUT, || {
            let found = world.app.get(queue, GetOptions::BROWSE_FIRST, Duration::ZERO).unwrap();
            found.is_none().then_some(())
        });
        world.app.close(queue).unwrap();
        assert_resumes(world, &[], &case);
    }
}
