//! Half-open connections: the gateway loses its connection during a batch, a put or a recovery, but the queue
//! manager has not noticed yet.
//!
//! The gateway must make no wrong decision while the old connection exists. When that closes, each message
//! must arrive exactly once, whether the last request was processed late or not at all
//! (exactly-once.md#device-to-mq).

use std::time::Duration;

use integration_tests::fault_proxy::{Fault, HeldSegment};
use integration_tests::mq::persistent;
use integration_tests::{tools, wait};

use crate::world::{BATCH_REQUESTS, DEAD_LETTER_QUEUE, RemoteFixture, TIMEOUT};

/// A source setting for the longest MQGET wait, so that an idle source sends no requests that the proxy would
/// count.
const LONG_WAIT: &str = "wait_seconds = 300";
/// A timeout that is much shorter than the time a call waits for its reply.
const SHORT_TIMEOUT: Duration = Duration::from_secs(20);
/// Parts of retry reasons. The source reports `IN_USE` while an old connection has the transmission queue
/// open. Source and outbox report `NOT_FINISHED` while an old unit of work holds the sync message.
const IN_USE: &str = "2042";
const NOT_FINISHED: &str = "waiting for an earlier unit of work";
/// The log message for a sync queue without its sync message.
const CLEARED: &str = "the sync message is missing";
/// The number of requests in an outbox put: MQPUT1, an MQPUT and an MQGET that replace the sync message, and
/// MQCMIT.
const PUT_REQUESTS: u32 = 4;
/// The number of requests from connecting until recovery has seen the sync message, for the source and for
/// the outbox.
const SOURCE_RECOVERY: u32 = 10;
const OUTBOX_RECOVERY: u32 = 9;

/// Closes the old connection. If `forward_held` is set, the held segment is forwarded first, and otherwise it
/// is discarded.
fn close_old_connection(held: HeldSegment, forward_held: bool) {
    if forward_held {
        held.forward_after_disconnect();
    } else {
        drop(held);
    }
}

fn put_batch(world: &mut RemoteFixture) {
    let [one, two] = ["one", "two"].map(|text| ("ORDERS%DEV00001", text));
    world.put_to(&persistent(), &[one, ("NOWHERE", "dead"), two]);
}

#[track_caller]
fn assert_batch_arrives_once(world: &mut RemoteFixture, case: &str) {
    world.assert_delivers(&["one", "two"], case);
    assert_arrives_once(world, DEAD_LETTER_QUEUE, case);
}

#[track_caller]
fn assert_arrives_once(world: &mut RemoteFixture, queue: &str, case: &str) {
    let found = wait::until(queue, TIMEOUT, || Some(world.app.drain(queue)).filter(|all| !all.is_empty()));
    assert_eq!(found.len(), 1, "{case}");
}

/// Disconnects the source or outbox from the old connection, and triggers an immediate retry. Returns once it
/// is running or is waiting for the old connection.
#[track_caller]
fn disconnect_and_retry(world: &RemoteFixture, kind: &str, held: &HeldSegment, case: &str) {
    held.disconnect_client();
    world.gateway.wait_until_source(kind, "RETRYING");
    world.run_cli(&["sources", "start", "hq"]);
    wait::until(case, TIMEOUT, || {
        let source = world.gateway.source(kind);
        let reason = source["reason"].as_str().unwrap_or_default();
        let is_waiting =
            source["state"] == "RETRYING" && (reason.contains(IN_USE) || reason.contains(NOT_FINISHED));
        (is_waiting || source["state"] == "RUNNING").then_some(())
    });
}

#[suite::long]
#[test]
fn source_waits_for_half_open_connection() {
    let mut world = RemoteFixture::new(LONG_WAIT);
    for forward_held in [true, false] {
        let faults = (1..=BATCH_REQUESTS).flat_map(|n| [Fault::HoldRequest(n), Fault::HoldReply(n)]);
        for fault in faults.chain([Fault::HoldCommit(1)]) {
            let case = format!("{fault:?}, forwarded: {forward_held}");
            world.proxy.arm(fault, None);
            put_batch(&mut world);
            let held = world.proxy.wait_for_held(TIMEOUT);
            disconnect_and_retry(&world, "remote", &held, &case);
            world.gateway.wait_until_source_reason("remote", "RETRYING", IN_USE);
            assert_eq!(world.gateway.status()["area"]["messages"], 0, "{case}");
            close_old_connection(held, forward_held);
            world.run_cli(&["sources", "start", "hq"]);
            assert_batch_arrives_once(&mut world, &case);
            world.wait_until_running();
        }
    }
    assert_eq!(world.app.drain(DEAD_LETTER_QUEUE).len(), 0);
}

/// Neither a sync message locked by an unfinished unit of work nor a browse without a reply may be mistaken
/// for a cleared sync queue.
#[suite::long]
#[test]
fn half_open_source_recovery_delivers_exactly_once() {
    let mut world = RemoteFixture::new(LONG_WAIT);
    for committed in [true, false] {
        for n in 1..=SOURCE_RECOVERY {
            let case = format!("recovery {n}, committed: {committed}");
            world.proxy.arm(Fault::HoldCommit(1), Some(Fault::HoldReply(n)));
            put_batch(&mut world);
            let batch = world.proxy.wait_for_held(TIMEOUT);
            batch.disconnect_client();
            close_old_connection(batch, committed);
            world.gateway.wait_until_source("remote", "RETRYING");
            world.run_cli(&["sources", "start", "hq"]);
            let recovery = world.proxy.wait_for_held(TIMEOUT);
            disconnect_and_retry(&world, "remote", &recovery, &case);
            drop(recovery);
            world.run_cli(&["sources", "start", "hq"]);
            assert_batch_arrives_once(&mut world, &case);
            world.wait_until_running();
        }
    }
    assert!(!world.gateway.log().contains(CLEARED), "{}", world.gateway.log());
}

/// The connection stays open, but the queue manager does not respond. An operator can stop the source without
/// waiting, and delivery remains exactly once.
#[suite::long]
#[test]
fn hung_recovery_can_be_stopped() {
    let mut world = RemoteFixture::new(LONG_WAIT);
    for (kind, steps) in [("remote", SOURCE_RECOVERY), ("outbox", OUTBOX_RECOVERY)] {
        for n in (1..=steps).step_by(tools::count(1, 4) as usize) {
            let case = format!("{kind}, recovery {n}");
            world.proxy.arm(Fault::HoldCommit(1), Some(Fault::HoldReply(n)));
            match kind {
                "remote" => put_batch(&mut world),
                _ => drop(world.device().push("DEV.QUEUE.1", &["up".to_owned()])),
            }
            drop(world.proxy.wait_for_held(TIMEOUT));
            let recovery = world.proxy.wait_for_held(TIMEOUT);
            world.run_cli(&["sources", "stop", "hq"]);
            wait::until(&case, SHORT_TIMEOUT, || {
                (world.gateway.source(kind)["state"] == "STOPPED").then_some(())
            });
            drop(recovery);
            world.run_cli(&["sources", "start", "hq"]);
            match kind {
                "remote" => assert_batch_arrives_once(&mut world, &case),
                _ => assert_arrives_once(&mut world, "DEV.QUEUE.1", &case),
            }
            world.wait_until_running();
        }
    }
    assert!(!world.gateway.log().contains(CLEARED), "{}", world.gateway.log());
}

#[test]
fn half_open_outbox_connection_causes_no_duplicates() {
    let mut world = RemoteFixture::new(LONG_WAIT);
    for forward_held in [true, false] {
        for fault in (1..=PUT_REQUESTS).flat_map(|n| [Fault::HoldRequest(n), Fault::HoldReply(n)]) {
            let case = format!("{fault:?}, forwarded: {forward_held}");
            // The first put on a connection has further requests, which bind its destination.
            world.device().push("DEV.QUEUE.1", &["first".to_owned()]);
            assert_arrives_once(&mut world, "DEV.QUEUE.1", &case);
            wait::until(&case, TIMEOUT, || (world.gateway.source("outbox")["waiting"] == 0).then_some(()));
            world.proxy.arm(fault, None);
            world.device().push("DEV.QUEUE.1", &["up".to_owned()]);
            let held = world.proxy.wait_for_held(TIMEOUT);
            disconnect_and_retry(&world, "outbox", &held, &case);
            close_old_connection(held, forward_held);
            world.run_cli(&["sources", "start", "hq"]);
            assert_arrives_once(&mut world, "DEV.QUEUE.1", &case);
            world.wait_until_running();
        }
    }
    assert_eq!(world.app.drain("DEV.QUEUE.1").len(), 0);
}

#[suite::long]
#[test]
fn half_open_outbox_recovery_causes_no_duplicates() {
    let mut world = RemoteFixture::new(LONG_WAIT);
    for committed in [true, false] {
        for n in 1..=OUTBOX_RECOVERY {
            let case = format!("recovery {n}, committed: {committed}");
            world.proxy.arm(Fault::HoldCommit(1), Some(Fault::HoldReply(n)));
            world.device().push("DEV.QUEUE.1", &["up".to_owned()]);
            let put = world.proxy.wait_for_held(TIMEOUT);
            put.disconnect_client();
            close_old_connection(put, committed);
            world.gateway.wait_until_source("outbox", "RETRYING");
            world.run_cli(&["sources", "start", "hq"]);
            let recovery = world.proxy.wait_for_held(TIMEOUT);
            disconnect_and_retry(&world, "outbox", &recovery, &case);
            drop(recovery);
            world.run_cli(&["sources", "start", "hq"]);
            assert_arrives_once(&mut world, "DEV.QUEUE.1", &case);
            world.wait_until_running();
        }
    }
    assert_eq!(world.app.drain("DEV.QUEUE.1").len(), 0);
    assert!(!world.gateway.log().contains(CLEARED), "{}", world.gateway.log());
}
