//! Tests of `put_wait`, with which a put is acknowledged only once it is in the remote queue manager. The
//! response to a repeated put waits too (exactly-once.md#device-to-mq).

use std::time::Duration;

use mq_wire::Reason;

use super::pair::{Pair, PutMode};
use crate::area::Counter;
use crate::frame::PutOutcome;
use crate::{RequestId, Sequence};

fn pair_with_put_wait() -> Pair {
    let mut pair = Pair::new();
    pair.put_mode = PutMode::Outbox;
    pair.connect(0);
    pair.run_until_idle();
    pair
}

fn put(pair: &mut Pair, numbers: &[u32]) {
    for number in numbers {
        pair.put(0, *number);
    }
    pair.run_until_idle();
}

fn drain(pair: &mut Pair) {
    pair.complete_outbox_entry(None);
    pair.run_until_idle();
}

fn accepted(sequence: u64) -> (Sequence, PutOutcome) {
    (Sequence(sequence), PutOutcome::Taken)
}

#[test]
fn response_waits_for_outbox_entry() {
    let mut pair = pair_with_put_wait();
    put(&mut pair, &[1]);
    assert_eq!(pair.devices[0].put_outcomes, [], "the put has not reached MQ");
    assert_eq!(pair.view().counters.get(Counter::PutTaken), 0);
    pair.complete_outbox_entry(None);
    assert_eq!(pair.devices[0].put_outcomes, [], "the entry's completion is not durable");
    pair.run_until_idle();
    assert_eq!(pair.devices[0].put_outcomes, [accepted(1)]);
    assert_eq!((pair.messages_in_mq(), pair.view().counters.get(Counter::PutTaken)), (vec![1], 1));
    assert!(pair.devices[0].endpoint.is_settled());
}

#[test]
fn repeated_put_waits_after_any_fault() {
    let faults: [fn(&mut Pair); 4] = [
        |_| {},
        |pair| pair.crash_gateway(),
        |pair| pair.crash_device(0),
        |pair| {
            pair.crash_gateway();
            pair.crash_device(0);
        },
    ];
    for (number, fault) in faults.iter().enumerate() {
        let mut pair = pair_with_put_wait();
        put(&mut pair, &[1, 2]);
        for _ in 0..2 {
            fault(&mut pair);
            pair.connect(0);
            pair.run_until_idle();
            assert_eq!(
                pair.devices[0].put_outcomes,
                [],
                "fault {number}: no response before the put reaches MQ"
            );
        }
        drain(&mut pair);
        assert_eq!(pair.devices[0].put_outcomes, [accepted(1)], "fault {number}");
        fault(&mut pair);
        pair.connect(0);
        pair.run_until_idle();
        drain(&mut pair);
        assert_eq!(pair.messages_in_mq(), [1, 2], "fault {number}: each once");
        assert_eq!(pair.devices[0].put_outcomes.last(), Some(&accepted(2)), "fault {number}");
        assert_eq!(pair.view().counters.get(Counter::PutTaken), 2, "fault {number}");
        assert!(pair.devices[0].endpoint.is_settled(), "fault {number}");
    }
}

/// The outbox entry and the put history change in one unit, so a crash leaves both or neither.
#[test]
fn entry_is_created_once_despite_crash() {
    for syncs in 0..3 {
        let mut pair = pair_with_put_wait();
        pair.put(0, 1);
        while pair.device_sync(0) {}
        let conn = pair.devices[0].conn.unwrap();
        pair.transmit_to_gateway(conn, 10_000);
        for _ in 0..syncs {
            pair.sync();
        }
        pair.crash_gateway();
        pair.connect(0);
        pair.run_until_idle();
        drain(&mut pair);
        drain(&mut pair);
        assert_eq!(
            (pair.messages_in_mq(), pair.devices[0].put_outcomes.clone()),
            (vec![1], vec![accepted(1)]),
            "{syncs}"
        );
    }
}

/// A crash loses the entry's completion and the response. The entry is completed again afterwards, as the
/// sync message would require.
#[test]
fn unsynced_completion_is_repeated_after_crash() {
    let mut pair = pair_with_put_wait();
    put(&mut pair, &[1]);
    pair.complete_outbox_entry(None);
    pair.crash_gateway();
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.devices[0].put_outcomes, []);
    drain(&mut pair);
    assert_eq!((pair.messages_in_mq(), pair.devices[0].put_outcomes.clone()), (vec![1], vec![accepted(1)]));
}

#[test]
fn permanent_refusal_survives_crash() {
    let mut pair = pair_with_put_wait();
    put(&mut pair, &[1, 2]);
    pair.complete_outbox_entry(Some(Reason::MSG_TOO_BIG_FOR_CHANNEL));
    pair.sync_all();
    // The response is lost.
    pair.crash_gateway();
    pair.connect(0);
    pair.run_until_idle();
    let refused = (Sequence(1), PutOutcome::Refused(Reason::MSG_TOO_BIG_FOR_CHANNEL));
    assert_eq!(pair.devices[0].put_outcomes, [refused]);
    drain(&mut pair);
    assert_eq!((pair.messages_in_mq(), pair.devices[0].put_outcomes[1]), (vec![2], accepted(2)));
    let counters = pair.view().counters;
    assert_eq!((counters.get(Counter::PutTaken), counters.get(Counter::PutRefused)), (1, 1));
}

/// A request never waits longer than the limit in WELCOME. It then gets BUSY, which is not an outcome, and
/// the device repeats the put.
#[test]
fn deferred_put_times_out_with_busy_response() {
    let mut pair = Pair::with(|settings| settings.limits.wait_ms_max = 5_000);
    pair.put_mode = PutMode::Outbox;
    pair.connect(0);
    pair.run_until_idle();
    put(&mut pair, &[1, 2]);
    for _ in 0..3 {
        pair.advance(Duration::from_secs(5));
        pair.gateway_timeout();
        pair.run_until_idle();
        pair.advance(Duration::from_secs(3));
        pair.device_timeout(0);
        pair.run_until_idle();
    }
    assert_eq!((pair.devices[0].put_outcomes.clone(), pair.close_code(0)), (vec![], None));
    // The put reaches MQ while the device is backing off. The device learns the outcome when it retries.
    pair.advance(Duration::from_secs(5));
    pair.gateway_timeout();
    pair.run_until_idle();
    drain(&mut pair);
    assert_eq!(pair.devices[0].put_outcomes, []);
    pair.put(0, 3);
    pair.advance(Duration::from_secs(3));
    pair.device_timeout(0);
    pair.run_until_idle();
    assert_eq!(pair.devices[0].put_outcomes, [accepted(1)]);
    drain(&mut pair);
    drain(&mut pair);
    assert_eq!(pair.messages_in_mq(), [1, 2, 3], "in order, each once");
    assert!(pair.devices[0].endpoint.is_settled());
}

#[test]
fn deferred_puts_are_bounded_by_credit() {
    let mut pair = Pair::with(|settings| settings.limits.put_credit = 3);
    pair.put_mode = PutMode::Outbox;
    pair.connect(0);
    pair.run_until_idle();
    put(&mut pair, &[1, 2, 3, 4, 5]);
    assert_eq!(pair.area.awaited_entries().count(), 3, "the device sends no more");
    // A put that is repeated on the same connection counts only once against the credit.
    let conn = pair.devices[0].conn.unwrap();
    pair.turn(|area, now, _, out| {
        area.put_arrived(conn, RequestId(99), Sequence(1), out);
        area.put_waits(now, conn, RequestId(99), Sequence(1));
    });
    (0..5).for_each(|_| drain(&mut pair));
    assert_eq!(pair.messages_in_mq(), [1, 2, 3, 4, 5]);
    assert_eq!((pair.area.awaited_entries().count(), pair.close_code(0)), (0, None));
    assert!(pair.devices[0].endpoint.is_settled());
}

#[test]
fn put_from_lost_store_gets_no_response() {
    let mut pair = pair_with_put_wait();
    put(&mut pair, &[1]);
    pair.lose_device_store(0);
    pair.connect(0);
    pair.run_until_idle();
    put(&mut pair, &[2]);
    drain(&mut pair);
    assert_eq!(
        (pair.messages_in_mq(), pair.devices[0].put_outcomes.clone()),
        (vec![1], vec![]),
        "the lost store's put gets no response"
    );
    drain(&mut pair);
    assert_eq!(
        (pair.messages_in_mq(), pair.devices[0].put_outcomes.clone()),
        (vec![1, 2], vec![accepted(1)])
    );
}
