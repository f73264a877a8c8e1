//! Stops the gateway at each step of a batch, while a request or its reply is in flight. The stop is one
//! signal, two signals, an operator stopping the source, or a kill.
//!
//! The batch must be committed as a whole or backed out. MQDISC commits implicitly, so it must never be sent
//! in an open unit of work (exactly-once.md#sources).

use integration_tests::fault_proxy::{Fault, HeldSegment};
use integration_tests::mq::persistent;
use integration_tests::{tools, wait};

use crate::world::{BATCH_REQUESTS, DEAD_LETTER_QUEUE, RemoteFixture, TIMEOUT};

/// For each request of a batch, holds first the request and then its reply, and calls `stop`, which must stop
/// and restart the source. Asserts that the batch arrives exactly once.
fn check_stop_at_each_step(stop: fn(&mut RemoteFixture, HeldSegment)) {
    let step = tools::count(1, 4) as usize;
    let faults =
        (1..=BATCH_REQUESTS).step_by(step).flat_map(|n| [Fault::HoldRequest(n), Fault::HoldReply(n)]);
    let mut world = RemoteFixture::new("wait_seconds = 1");
    for fault in faults.chain([Fault::HoldCommit(1)]) {
        let case = format!("{fault:?}");
        world.proxy.arm(fault, None);
        let [one, two] = ["one", "two"].map(|text| ("ORDERS%DEV00001", text));
        world.put_to(&persistent(), &[one, ("NOWHERE", "dead"), two]);
        let held = world.proxy.wait_for_held(TIMEOUT);
        stop(&mut world, held);
        world.assert_delivers(&["one", "two"], &case);
        let app = &mut world.app;
        let dead = wait::until("the dead letter", TIMEOUT, || {
            Some(app.drain(DEAD_LETTER_QUEUE)).filter(|all| !all.is_empty())
        });
        assert_eq!(dead.len(), 1, "{case}");
    }
    assert_eq!(world.proxy.uncommitted_disconnects(), 0);
    assert_eq!(world.app.drain(DEAD_LETTER_QUEUE).len(), 0);
}

#[test]
fn graceful_stop_mid_batch_delivers_exactly_once() {
    check_stop_at_each_step(|world, held| {
        let finished = world.gateway.stop();
        assert_eq!(finished.status.code(), Some(0), "{}", finished.stderr);
        drop(held);
        world.gateway.restart();
    });
}

#[suite::long]
#[test]
fn immediate_stop_mid_batch_delivers_exactly_once() {
    check_stop_at_each_step(|world, held| {
        world.gateway.process().terminate();
        let finished = world.gateway.stop();
        assert_eq!(finished.status.code(), Some(0), "{}", finished.stderr);
        drop(held);
        world.gateway.restart();
    });
}

#[suite::long]
#[test]
fn source_stop_mid_batch_delivers_exactly_once() {
    check_stop_at_each_step(|world, held| {
        world.run_cli(&["sources", "stop", "hq"]);
        held.release();
        for kind in ["remote", "outbox"] {
            world.gateway.wait_until_source_reason(kind, "STOPPED", "by an operator");
        }
        world.run_cli(&["sources", "start", "hq"]);
    });
}

/// Covers a remote queue manager. With the embedded one, a kill can only fall between journal writes, and
/// `devices` covers that with random kills.
#[test]
fn kill_mid_batch_delivers_exactly_once() {
    check_stop_at_each_step(|world, held| {
        world.kill(held, false);
        world.gateway.restart();
    });
}
