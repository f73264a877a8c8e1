//! Tests of the rules in exactly-once.md#device-to-mq for puts from a device to the local queue manager.

use std::time::Duration;

use super::pair::{Pair, PutMode};
use crate::area::{AreaEffect, Counter, PutCheck};
use crate::frame::{ErrorCode, Frame, PutOutcome};
use crate::{ConnId, RequestId, Sequence};

fn connect_and_settle(pair: &mut Pair) -> ConnId {
    let conn = pair.connect(0);
    pair.run_until_idle();
    conn
}

/// Puts messages and carries them to the gateway, where they enter the exits.
fn send_puts(pair: &mut Pair, conn: ConnId, numbers: &[u32]) {
    for number in numbers {
        pair.put(0, *number);
        while pair.device_sync(0) {}
    }
    pair.transmit_to_gateway(conn, 10_000);
}

#[test]
fn put_history_commits_with_put() {
    for syncs in 0..3 {
        let mut pair = Pair::new();
        let conn = connect_and_settle(&mut pair);
        send_puts(&mut pair, conn, &[1]);
        assert_eq!(pair.view().counters.get(Counter::PutTaken), 1);
        for _ in 0..syncs {
            pair.sync();
        }
        // The response is lost whether or not the put was synced.
        pair.crash_gateway();
        pair.connect(0);
        pair.run_until_idle();
        assert_eq!(pair.messages_in_mq(), [1], "put exactly once after {syncs} syncs");
        assert_eq!(pair.view().counters.get(Counter::PutTaken), 1);
        assert!(pair.devices[0].endpoint.is_settled());
    }
}

#[test]
fn put_response_waits_for_durability() {
    let mut pair = Pair::new();
    let conn = connect_and_settle(&mut pair);
    send_puts(&mut pair, conn, &[1]);
    assert!(pair.links[&conn].to_device.is_empty());
    // A repeat in a new session must not be acknowledged before the put is durable either.
    let conn = pair.connect(0);
    for _ in 0..3 {
        pair.transmit_to_gateway(conn, 1000);
        pair.transmit_to_device(conn, 1000);
        while pair.device_sync(0) {}
    }
    assert_eq!(pair.devices[0].put_outcomes, []);
    pair.run_until_idle();
    assert_eq!(pair.devices[0].put_outcomes, [(Sequence(1), PutOutcome::Taken)]);
    assert_eq!(pair.messages_in_mq(), [1]);
}

#[test]
fn repeated_put_response_waits_for_durability() {
    let mut pair = Pair::new();
    let conn = connect_and_settle(&mut pair);
    send_puts(&mut pair, conn, &[1]);
    let durable = pair.disk.durable();
    let effects = pair.turn(|area, _, _, out| {
        let check = area.put_arrived(conn, RequestId(77), Sequence(1), out);
        assert_eq!(check, PutCheck::Done);
        std::mem::take(out)
    });
    let [AreaEffect::Frame { needs, frame, .. }] = &effects[..] else { panic!("{effects:?}") };
    assert_eq!(*frame, Frame::PutAnswer(Sequence(1), PutOutcome::Taken));
    assert!(needs.is_some_and(|needs| needs > durable));
}

#[test]
fn duplicate_put_is_detected_before_commit() {
    let mut pair = Pair::new();
    pair.put_mode = PutMode::Hold;
    let conn = connect_and_settle(&mut pair);
    send_puts(&mut pair, conn, &[1]);
    assert_eq!(pair.puts_in_exits.len(), 1);
    // While the put is in the exits, the device reconnects and repeats it.
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.puts_in_exits.len(), 2);
    pair.put_mode = PutMode::Accept;
    pair.run_until_idle();
    assert_eq!(pair.messages_in_mq(), [1], "not twice");
    assert_eq!(pair.devices[0].put_outcomes, [(Sequence(1), PutOutcome::Taken)]);
}

#[test]
fn duplicate_put_is_detected_within_session() {
    let mut pair = Pair::new();
    pair.put_mode = PutMode::Hold;
    let conn = connect_and_settle(&mut pair);
    send_puts(&mut pair, conn, &[1]);
    let (conn, _, put) = pair.puts_in_exits.front().unwrap().clone();
    let check = pair.turn(|area, _, _, out| area.put_arrived(conn, RequestId(77), put.sequence, out));
    assert!(matches!(check, PutCheck::New(_)));
    pair.puts_in_exits.push_back((conn, RequestId(77), put));
    pair.put_mode = PutMode::Accept;
    pair.run_until_idle();
    assert_eq!(pair.messages_in_mq(), [1]);
}

#[test]
fn refusal_is_recorded_in_put_history() {
    let refused = PutOutcome::Refused(mq_wire::Reason::NOT_AUTHORIZED);
    for syncs in 0..3 {
        let mut pair = Pair::new();
        pair.put_mode = PutMode::Refuse;
        let conn = connect_and_settle(&mut pair);
        send_puts(&mut pair, conn, &[1]);
        for _ in 0..syncs {
            pair.sync();
        }
        let decided = pair.disk.pending() == 0;
        pair.crash_gateway();
        // Permissions now allow the put, but a durable refusal is never reconsidered.
        pair.put_mode = PutMode::Accept;
        send_puts(&mut pair, conn, &[2]);
        pair.connect(0);
        pair.run_until_idle();
        if decided {
            assert_eq!(pair.messages_in_mq(), [2]);
            assert_eq!(pair.devices[0].put_outcomes[0], (Sequence(1), refused));
        } else {
            assert_eq!(pair.messages_in_mq(), [1, 2], "order is preserved");
        }
        assert!(pair.devices[0].endpoint.is_settled(), "a sequence gap does not block the device");
    }
}

#[test]
fn busy_response_blocks_in_flight_puts() {
    let mut pair = Pair::new();
    let conn = connect_and_settle(&mut pair);
    pair.put_mode = PutMode::Hold;
    send_puts(&mut pair, conn, &[1, 2, 3]);
    assert_eq!(pair.puts_in_exits.len(), 3);
    // The first put gets BUSY, when the others are already in the exits.
    pair.put_mode = PutMode::Busy;
    pair.finish_next_put();
    pair.put_mode = PutMode::Accept;
    pair.run_until_idle();
    assert_eq!(pair.messages_in_mq(), [], "later puts wait for the first");
    pair.advance(Duration::from_secs(2));
    pair.device_timeout(0);
    pair.run_until_idle();
    assert_eq!(pair.messages_in_mq(), [1, 2, 3], "order kept");
    assert!(pair.devices[0].endpoint.is_settled());
}

#[test]
fn busy_response_blocks_later_puts() {
    let mut pair = Pair::new();
    let conn = connect_and_settle(&mut pair);
    pair.put_mode = PutMode::Busy;
    send_puts(&mut pair, conn, &[1]);
    pair.put_mode = PutMode::Hold;
    // The device has not read BUSY yet, and sends its next put.
    send_puts(&mut pair, conn, &[2]);
    assert!(pair.puts_in_exits.is_empty(), "the put gets BUSY without reaching the exits");
    pair.put_mode = PutMode::Accept;
    pair.sync_all();
    assert_eq!(pair.messages_in_mq(), []);
    pair.run_until_idle();
    pair.advance(Duration::from_secs(2));
    pair.device_timeout(0);
    pair.run_until_idle();
    assert_eq!(pair.messages_in_mq(), [1, 2]);
}

#[test]
fn busy_response_to_completed_put_does_not_block() {
    let mut pair = Pair::new();
    let conn = connect_and_settle(&mut pair);
    send_puts(&mut pair, conn, &[1]);
    pair.turn(|area, _, _, out| area.put_busy(conn, RequestId(77), Sequence(1), 500, out));
    send_puts(&mut pair, conn, &[2]);
    pair.run_until_idle();
    assert_eq!(pair.messages_in_mq(), [1, 2]);
}

#[test]
fn device_respects_put_credit() {
    let mut pair = Pair::with(|settings| settings.limits.put_credit = 2);
    let conn = connect_and_settle(&mut pair);
    pair.put_mode = PutMode::Hold;
    send_puts(&mut pair, conn, &[1, 2, 3, 4, 5]);
    assert_eq!(pair.puts_in_exits.len(), 2, "the device stays within its credit");
    pair.put_mode = PutMode::Accept;
    pair.finish_next_put();
    pair.put_mode = PutMode::Hold;
    pair.sync_all();
    pair.transmit_to_device(conn, 10_000);
    pair.transmit_to_gateway(conn, 10_000);
    assert_eq!(pair.puts_in_exits.len(), 1, "the device has not persisted the response yet");
    pair.put_mode = PutMode::Accept;
    pair.run_until_idle();
    assert_eq!(pair.messages_in_mq(), [1, 2, 3, 4, 5]);
}

#[test]
fn exceeding_put_credit_closes_connection() {
    let mut pair = Pair::with(|settings| settings.limits.put_credit = 2);
    let conn = connect_and_settle(&mut pair);
    for sequence in 1..=3 {
        pair.turn(|area, _, _, out| {
            area.put_arrived(conn, RequestId(sequence), Sequence(sequence.into()), out)
        });
    }
    pair.run_until_idle();
    assert_eq!(pair.close_code(0), Some(ErrorCode::CREDIT));
}

#[test]
fn outcome_is_repeated_after_device_crash() {
    let mut pair = Pair::new();
    let conn = connect_and_settle(&mut pair);
    send_puts(&mut pair, conn, &[1, 2]);
    pair.sync_all();
    pair.transmit_to_device(conn, 10_000);
    // The device has received the responses, but has not made them durable.
    assert_eq!(pair.devices[0].put_outcomes.len(), 2);
    pair.crash_device(0);
    assert_eq!(pair.devices[0].endpoint.state().outbox.len(), 2);
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.messages_in_mq(), [1, 2]);
    assert!(pair.devices[0].endpoint.is_settled());
}

#[test]
fn device_sends_put_only_when_durable() {
    let mut pair = Pair::new();
    let conn = connect_and_settle(&mut pair);
    pair.put(0, 1);
    assert!(pair.links[&conn].to_gateway.is_empty());
    pair.crash_device(0);
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.messages_in_mq(), [], "the put was lost before it was reported as durable");
    let next = pair.put(0, 2);
    assert_eq!(next, Sequence(1));
    pair.run_until_idle();
    assert_eq!(pair.messages_in_mq(), [2]);
}

#[test]
fn put_history_is_per_incarnation() {
    let mut pair = Pair::new();
    let conn = connect_and_settle(&mut pair);
    send_puts(&mut pair, conn, &[1, 2]);
    pair.run_until_idle();
    pair.lose_device_store(0);
    pair.connect(0);
    pair.run_until_idle();
    // The new store numbers its puts from 1 again.
    pair.put(0, 3);
    pair.run_until_idle();
    assert_eq!(pair.messages_in_mq(), [1, 2, 3]);
    for number in 4..16 {
        pair.lose_device_store(0);
        pair.connect(0);
        pair.run_until_idle();
        pair.put(0, number);
        pair.run_until_idle();
    }
    assert_eq!(pair.messages_in_mq().len(), 15);
    assert_eq!(pair.disk.values(b"dP").len(), 8, "the last eight put histories are kept");
    pair.crash_gateway();
    pair.connect(0);
    pair.run_until_idle();
    pair.put(0, 99);
    pair.run_until_idle();
    assert_eq!(pair.messages_in_mq().last(), Some(&99));
}
