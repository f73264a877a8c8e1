//! Drops the connections between a gateway and its queue manager at every request, both before the request
//! and before its reply. Also makes MQCMIT report a backout or another failure. Each message must still
//! arrive exactly once, in both directions (exactly-once.md#device-to-mq).

use std::time::Duration;

use integration_tests::fault_proxy::Fault;
use integration_tests::{tools, wait};

use crate::world::{DEAD_LETTER_QUEUE, RemoteFixture, TIMEOUT};

/// An upper bound on the requests in one test iteration: the gets, the dead letter, the sync message and the
/// MQCMIT on both connections.
const ROUND_REQUESTS: u32 = 20;
/// A lower bound on the requests needed to connect and recover.
const RECOVERY_REQUESTS: u32 = 14;

struct Scenario {
    world: RemoteFixture,
    round: u32,
}

impl Scenario {
    fn new(source: &str) -> Self {
        Self { world: RemoteFixture::new(source), round: 0 }
    }

    /// Sends two messages to the device, one dead letter and one message from the device. Asserts that
    /// exactly these arrive.
    fn round(&mut self, fault: Fault, then: Option<Fault>) {
        self.round += 1;
        let round = self.round;
        let RemoteFixture { proxy, app, .. } = &mut self.world;
        proxy.arm(fault, then);
        for text in [format!("{round} one"), format!("{round} two")] {
            app.put_one("ORDERS%DEV00001", "GATE1", text).unwrap();
        }
        app.put_one("NOWHERE", "GATE1", format!("{round} dead")).unwrap();
        let device = self.world.device();
        device.push("DEV.QUEUE.1", &[format!("{round} up")]);
        let pulled = device.pull_up_to(2, TIMEOUT);
        let texts: Vec<&str> = pulled.iter().filter_map(|message| message["payload"].as_str()).collect();
        assert_eq!(texts, [format!("{round} one"), format!("{round} two")], "{fault:?}");
        for (queue, text) in [("DEV.QUEUE.1", "up"), (DEAD_LETTER_QUEUE, "dead")] {
            let found = wait::until(text, TIMEOUT, || {
                Some(self.world.app.drain(queue)).filter(|all| !all.is_empty())
            });
            assert_eq!(found.len(), 1, "{fault:?} {queue}");
            assert!(found[0].data.ends_with(format!("{round} {text}").as_bytes()), "{fault:?} {queue}");
        }
    }

    /// Asserts that no message remains and that none was delivered twice.
    fn finish(mut self) {
        let device = self.world.device();
        let RemoteFixture { queue_manager, gateway, app, .. } = &mut self.world;
        assert_eq!(device.pull_up_to(1, Duration::from_secs(1)).len(), 0);
        for queue in ["DEV.QUEUE.1", DEAD_LETTER_QUEUE] {
            assert_eq!(app.drain(queue).len(), 0, "{queue}");
        }
        assert_eq!(queue_manager.depth("GATE1"), 0);
        let delivered = gateway.status()["area"]["ends"]["delivered"].as_u64();
        assert_eq!(delivered, Some(2 * u64::from(self.round)));
    }
}

#[test]
fn disconnect_at_any_request_delivers_exactly_once() {
    let step = tools::count(1, 5) as usize;
    let mut rounds = Scenario::new("wait_seconds = 1");
    let mut disconnects = 0;
    for n in (1..=ROUND_REQUESTS).step_by(step) {
        for fault in [Fault::DisconnectBefore(n), Fault::DisconnectAfter(n)] {
            rounds.round(fault, None);
            disconnects += u32::from(rounds.world.proxy.all_fired());
        }
    }
    eprintln!("disconnects: {disconnects} of {} rounds were disconnected", rounds.round);
    // The highest request numbers may not be reached in a round.
    assert!(2 * disconnects > rounds.round);
    rounds.finish();
}

#[test]
fn backed_out_commit_is_retried() {
    let mut rounds = Scenario::new("wait_seconds = 1");
    for n in 1..=tools::count(6, 2) {
        rounds.round(Fault::BackOut(n), None);
    }
    rounds.finish();
}

/// Any reason other than 2003 leaves the outcome unknown. Here the commit succeeded, and the messages must be
/// neither lost nor duplicated.
#[test]
fn ambiguous_commit_outcome_is_looked_up() {
    let mut rounds = Scenario::new("wait_seconds = 1");
    for n in 1..=tools::count(6, 3) {
        rounds.round(Fault::ReportFailure(n), None);
        assert!(n > 1 || rounds.world.proxy.all_fired());
    }
    rounds.finish();
}

/// The connection breaks around MQCMIT, with the request or its reply lost, and breaks again at each step of
/// the recovery.
#[suite::long]
#[test]
fn disconnect_during_recovery_delivers_exactly_once() {
    let mut rounds = Scenario::new("wait_seconds = 1\nbatch_messages_max = 2");
    for (number, first) in [8, 9, 10].into_iter().enumerate() {
        for n in tools::sample((1..=RECOVERY_REQUESTS).step_by(3), 2 * number, 5) {
            rounds.round(Fault::DisconnectAfter(first), Some(Fault::DisconnectAfter(n)));
            rounds.round(Fault::DisconnectBefore(first), Some(Fault::DisconnectBefore(n)));
        }
    }
    rounds.finish();
}
