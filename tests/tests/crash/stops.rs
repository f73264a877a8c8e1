//! Stops the gateway at each step of a batch, while a request or its reply is in flight. The stop is one
//! signal, two signals, an operator stopping the source, or a kill.
//!
//! The batch must be committed as a whole or backed out. MQDISC commits implicitly, so it must never be sent
//! in an open unit of work (exactly-once.md#sources).

use integration_tests::fault_proxy::{Fault, Held};
use integration_tests::mq::persistent;
use integration_tests::{tools, wait};

use crate::world::{BATCH_REQUESTS, DEAD, TIME, World};

/// For each request of a batch, holds first the request and then its reply, and calls `stop`, which must stop
/// and restart the source. Asserts that the batch arrives exactly once.
fn stopped_at_each_step(stop: fn(&mut World, Held)) {
    let step = tools::count(1, 3) as usize;
    let faults =
        (1..=BATCH_REQUESTS).step_by(step).flat_map(|n| [Fault::HoldRequest(n), Fault::HoldAnswer(n)]);
    let mut world = World::new("wait_seconds = 1");
    for fault in faults.chain([Fault::HoldCommit(1)]) {
        let what = format!("{fault:?}");
        world.cuts.arm(fault, None);
        let [one, two] = ["one", "two"].map(|text| ("ORDERS%DEV00001", text));
        world.put_to(&persistent(), &[one, ("NOWHERE", "dead"), two]);
        let held = world.cuts.held(TIME);
        stop(&mut world, held);
        world.delivers(&["one", "two"], &what);
        let app = &mut world.app;
        let dead =
            wait::until("the dead letter", TIME, || Some(app.drain(DEAD)).filter(|all| !all.is_empty()));
        assert_eq!(dead.len(), 1, "{what}");
    }
    assert_eq!(world.cuts.disconnected_in_unit(), 0);
    assert_eq!(world.app.drain(DEAD).len(), 0);
}

#[test]
fn row_a_stop_by_a_signal_at_any_step_of_a_batch_leaves_exactly_one_copy() {
    stopped_at_each_step(|world, held| {
        let ended = world.gateway.stop();
        assert_eq!(ended.status.code(), Some(0), "{}", ended.stderr);
        drop(held);
        world.gateway.restart();
    });
}

#[test]
fn row_a_stop_at_once_at_any_step_of_a_batch_leaves_exactly_one_copy() {
    stopped_at_each_step(|world, held| {
        world.gateway.process().terminate();
        let ended = world.gateway.stop();
        assert_eq!(ended.status.code(), Some(0), "{}", ended.stderr);
        drop(held);
        world.gateway.restart();
    });
}

#[test]
fn row_a_source_that_is_stopped_at_any_step_of_a_batch_leaves_exactly_one_copy() {
    stopped_at_each_step(|world, held| {
        world.tool(&["sources", "stop", "hq"]);
        held.pass();
        for kind in ["remote", "outbox"] {
            world.gateway.wait_until_source_says(kind, "STOPPED", "by an operator");
        }
        world.tool(&["sources", "start", "hq"]);
    });
}

/// Covers a remote queue manager. With the embedded one, a kill can only fall between journal writes, and
/// `devices` covers that with random kills.
#[test]
fn acceptance_02_a_kill_at_any_step_of_a_batch_leaves_exactly_one_copy() {
    stopped_at_each_step(|world, held| {
        world.kill(held, false);
        world.gateway.restart();
    });
}
