//! Half-open connections: the gateway loses its connection during a batch, a put or a recovery, but the queue
//! manager has not noticed yet.
//!
//! The gateway must make no wrong decision while the old connection exists. When that closes, each message
//! must arrive exactly once, whether the last request was processed late or not at all
//! (exactly-once.md#device-to-mq).

use std::time::Duration;

use integration_tests::fault_proxy::{Fault, Held};
use integration_tests::mq::persistent;
use integration_tests::{tools, wait};

use crate::world::{BATCH_REQUESTS, DEAD, TIME, World};

/// The maximum MQGET wait, so that an idle source sends no requests that the proxy would count.
const PATIENT: &str = "wait_seconds = 300";
/// A timeout that is much shorter than the time a call waits for its reply.
const AT_ONCE: Duration = Duration::from_secs(20);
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

/// Closes the old connection. If `is_done` is set, the held segment is forwarded first, and otherwise it is
/// discarded.
fn end(held: Held, is_done: bool) {
    if is_done {
        held.finish_alone();
    } else {
        drop(held);
    }
}

fn put_batch(world: &mut World) {
    let [one, two] = ["one", "two"].map(|text| ("ORDERS%DEV00001", text));
    world.put_to(&persistent(), &[one, ("NOWHERE", "dead"), two]);
}

#[track_caller]
fn batch_comes_once(world: &mut World, what: &str) {
    world.delivers(&["one", "two"], what);
    comes_once(world, DEAD, what);
}

#[track_caller]
fn comes_once(world: &mut World, queue: &str, what: &str) {
    let found = wait::until(queue, TIME, || Some(world.app.drain(queue)).filter(|all| !all.is_empty()));
    assert_eq!(found.len(), 1, "{what}");
}

/// Disconnects the source or outbox from the old connection, and triggers an immediate retry. Returns once it
/// is running or is waiting for the old connection.
#[track_caller]
fn loses(world: &World, kind: &str, held: &Held, what: &str) {
    held.cut_client();
    world.gateway.wait_until_source(kind, "RETRYING");
    world.tool(&["sources", "start", "hq"]);
    wait::until(what, TIME, || {
        let source = world.gateway.source(kind);
        let why = source["reason"].as_str().unwrap_or_default();
        let waits = source["state"] == "RETRYING" && (why.contains(IN_USE) || why.contains(NOT_FINISHED));
        (waits || source["state"] == "RUNNING").then_some(())
    });
}

#[test]
fn row_while_the_old_connection_is_there_the_source_waits_at_any_step_of_a_batch() {
    let mut world = World::new(PATIENT);
    for is_done in [true, false] {
        let faults = (1..=BATCH_REQUESTS).flat_map(|n| [Fault::HoldRequest(n), Fault::HoldAnswer(n)]);
        for fault in faults.chain([Fault::HoldCommit(1)]) {
            let what = format!("{fault:?}, done: {is_done}");
            world.cuts.arm(fault, None);
            put_batch(&mut world);
            let held = world.cuts.held(TIME);
            loses(&world, "remote", &held, &what);
            world.gateway.wait_until_source_says("remote", "RETRYING", IN_USE);
            assert_eq!(world.gateway.status()["area"]["messages"], 0, "{what}");
            end(held, is_done);
            world.tool(&["sources", "start", "hq"]);
            batch_comes_once(&mut world, &what);
            world.wait_until_running();
        }
    }
    assert_eq!(world.app.drain(DEAD).len(), 0);
}

/// Neither a sync message locked by an unfinished unit of work nor a browse without a reply may be mistaken
/// for a cleared sync queue.
#[test]
fn row_a_recovery_that_is_left_open_at_any_step_decides_nothing_wrong() {
    let mut world = World::new(PATIENT);
    for committed in [true, false] {
        for n in 1..=SOURCE_RECOVERY {
            let what = format!("recovery {n}, committed: {committed}");
            world.cuts.arm(Fault::HoldCommit(1), Some(Fault::HoldAnswer(n)));
            put_batch(&mut world);
            let batch = world.cuts.held(TIME);
            batch.cut_client();
            end(batch, committed);
            world.gateway.wait_until_source("remote", "RETRYING");
            world.tool(&["sources", "start", "hq"]);
            let recovery = world.cuts.held(TIME);
            loses(&world, "remote", &recovery, &what);
            drop(recovery);
            world.tool(&["sources", "start", "hq"]);
            batch_comes_once(&mut world, &what);
            world.wait_until_running();
        }
    }
    assert!(!world.gateway.log().contains(CLEARED), "{}", world.gateway.log());
}

/// The connection stays open, but the queue manager does not respond. An operator can stop the source without
/// waiting, and delivery remains exactly once.
#[test]
fn row_a_recovery_that_hangs_can_be_stopped_at_any_step() {
    let mut world = World::new(PATIENT);
    for (kind, steps) in [("remote", SOURCE_RECOVERY), ("outbox", OUTBOX_RECOVERY)] {
        for n in (1..=steps).step_by(tools::count(1, 4) as usize) {
            let what = format!("{kind}, recovery {n}");
            world.cuts.arm(Fault::HoldCommit(1), Some(Fault::HoldAnswer(n)));
            match kind {
                "remote" => put_batch(&mut world),
                _ => drop(world.device().push("DEV.QUEUE.1", &["up".to_owned()])),
            }
            drop(world.cuts.held(TIME));
            let recovery = world.cuts.held(TIME);
            world.tool(&["sources", "stop", "hq"]);
            wait::until(&what, AT_ONCE, || (world.gateway.source(kind)["state"] == "STOPPED").then_some(()));
            drop(recovery);
            world.tool(&["sources", "start", "hq"]);
            match kind {
                "remote" => batch_comes_once(&mut world, &what),
                _ => comes_once(&mut world, "DEV.QUEUE.1", &what),
            }
            world.wait_until_running();
        }
    }
    assert!(!world.gateway.log().contains(CLEARED), "{}", world.gateway.log());
}

#[test]
fn row_while_the_old_connection_is_there_the_outbox_puts_nothing_twice_at_any_step() {
    let mut world = World::new(PATIENT);
    for is_done in [true, false] {
        for fault in (1..=PUT_REQUESTS).flat_map(|n| [Fault::HoldRequest(n), Fault::HoldAnswer(n)]) {
            let what = format!("{fault:?}, done: {is_done}");
            world.cuts.arm(fault, None);
            world.device().push("DEV.QUEUE.1", &["up".to_owned()]);
            let held = world.cuts.held(TIME);
            loses(&world, "outbox", &held, &what);
            end(held, is_done);
            world.tool(&["sources", "start", "hq"]);
            comes_once(&mut world, "DEV.QUEUE.1", &what);
            world.wait_until_running();
        }
    }
    assert_eq!(world.app.drain("DEV.QUEUE.1").len(), 0);
}

#[test]
fn row_a_recovery_of_the_outbox_that_is_left_open_at_any_step_puts_nothing_twice() {
    let mut world = World::new(PATIENT);
    for committed in [true, false] {
        for n in 1..=OUTBOX_RECOVERY {
            let what = format!("recovery {n}, committed: {committed}");
            world.cuts.arm(Fault::HoldCommit(1), Some(Fault::HoldAnswer(n)));
            world.device().push("DEV.QUEUE.1", &["up".to_owned()]);
            let put = world.cuts.held(TIME);
            put.cut_client();
            end(put, committed);
            world.gateway.wait_until_source("outbox", "RETRYING");
            world.tool(&["sources", "start", "hq"]);
            let recovery = world.cuts.held(TIME);
            loses(&world, "outbox", &recovery, &what);
            drop(recovery);
            world.tool(&["sources", "start", "hq"]);
            comes_once(&mut world, "DEV.QUEUE.1", &what);
            world.wait_until_running();
        }
    }
    assert_eq!(world.app.drain("DEV.QUEUE.1").len(), 0);
    assert!(!world.gateway.log().contains(CLEARED), "{}", world.gateway.log());
}
