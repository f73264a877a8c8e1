//! The gateway loses its connection, and the queue manager keeps the old unit of work open for a while, first
//! with its handles and then without them.
//!
//! The gateway must not resolve the batch until that unit ends. Each message must then arrive exactly once,
//! whether the unit commits or not (exactly-once.md#device-to-mq). Also checks that a standby with its own
//! store takes over once the first gateway's connection is closed.

use integration_tests::device::Device;
use integration_tests::fault_proxy::Fault;
use integration_tests::service::Service;
use integration_tests::{remote, tools, wait};

use crate::world::{RemoteFixture, TIMEOUT};
use crate::{DEVICE_SIM, GATEWAY};

#[suite::long]
#[test]
fn source_waits_for_uncommitted_transaction() {
    for commits in [true, false] {
        let mut world = RemoteFixture::new("wait_seconds = 1");
        world.proxy.arm(Fault::HoldCommit(1), None);
        world.put(&["one", "two"]);
        let held = world.proxy.wait_for_held(TIMEOUT);
        held.disconnect_client();
        // The old connection still has the transmission queue open.
        world.gateway.wait_until_source_reason("remote", "RETRYING", "2042");
        held.close_queue().unwrap();
        // Retry immediately instead of after the retry delay.
        world.run_cli(&["sources", "start", "hq"]);
        // The queue is empty and no longer open exclusively, but that does not prove that the gets were
        // committed.
        world.gateway.wait_until_source_reason("remote", "RETRYING", "waiting for an earlier unit of work");
        assert_eq!(world.queue_manager.depth("GATE1"), 0);
        let status = world.gateway.status();
        assert_eq!(
            (&status["area"]["messages"], &world.gateway.source("remote")["batch"]),
            (&0.into(), &0.into())
        );
        if commits {
            held.forward_after_disconnect();
        } else {
            drop(held);
        }
        world.assert_delivers(&["one", "two"], &format!("committed: {commits}"));
        world.put(&["three"]);
        world.assert_delivers(&["three"], "the source continues");
    }
}

#[test]
fn outbox_waits_for_uncommitted_transaction() {
    for commits in tools::sample([true, false], 0, 2) {
        let mut world = RemoteFixture::new("wait_seconds = 1");
        world.proxy.arm(Fault::HoldCommit(1), None);
        world.device().push("DEV.QUEUE.1", &["up".to_owned()]);
        let held = world.proxy.wait_for_held(TIMEOUT);
        held.disconnect_client();
        world.gateway.wait_until_source_reason("outbox", "RETRYING", "waiting for an earlier unit of work");
        assert_eq!(world.app.drain("DEV.QUEUE.1").len(), 0);
        assert_eq!(world.gateway.source("outbox")["waiting"], 1);
        if commits {
            held.forward_after_disconnect();
        } else {
            drop(held);
        }
        wait::until("an empty outbox", TIMEOUT, || {
            (world.gateway.source("outbox")["waiting"] == 0).then_some(())
        });
        let received: Vec<_> = world.app.drain("DEV.QUEUE.1").into_iter().map(|got| got.data).collect();
        assert_eq!(received, ["up"], "committed: {commits}");
    }
}

/// Both gateways have a device with the same name. A message delivered by one must never be delivered by the
/// other.
#[test]
fn standby_takes_over_after_old_transaction_ends() {
    for commits in tools::sample([true, false], 1, 2) {
        let mut world = RemoteFixture::new("wait_seconds = 1");
        let mut standby = remote::gateway(GATEWAY, &world.queue_manager, "wait_seconds = 1", "");
        standby.restart();
        standby.wait_until_source_reason("remote", "RETRYING", "2042");
        world.proxy.arm(Fault::HoldCommit(1), None);
        world.put(&["one", "two"]);
        let held = world.proxy.wait_for_held(TIMEOUT);
        world.gateway.kill();
        held.disconnect_client();
        // The first gateway is down, but its connection is still open.
        wait_for_retry(&standby);
        standby.wait_until_source_reason("remote", "RETRYING", "2042");
        if commits {
            held.forward_after_disconnect();
        } else {
            drop(held);
        }
        standby.wait_until_source("remote", "RUNNING");
        world.put(&["three"]);
        let standby_device = Device::new(DEVICE_SIM, standby.devices(), "DEV00001", standby.folder());
        let pulled = standby_device.pull(if commits { 1 } else { 3 });
        assert_eq!(pulled.last().unwrap()["payload"], "three");
        // The first gateway restarts, and resolves its batch once it can open the queue again.
        world.gateway.restart();
        world.gateway.wait_until_source_reason("remote", "RETRYING", "2042");
        assert_eq!(world.gateway.status()["area"]["messages"], 0);
        standby.stop();
        world.put(&["four"]);
        let expected: &[&str] = if commits { &["one", "two", "four"] } else { &["four"] };
        world.assert_delivers(expected, &format!("committed: {commits}"));
    }
}

/// Waits until the standby's source has made another attempt.
#[track_caller]
fn wait_for_retry(standby: &Service) {
    let next = || standby.source("remote")["next_try_ms"].as_u64();
    let before = next();
    wait::until("another attempt", TIMEOUT, || next().filter(|_| next() != before));
}
