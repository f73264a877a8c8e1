//! Tests of the rules in exactly-once.md#gateway-to-device. Each checks for the failure that its rule
//! prevents.

mod resume;

use std::time::Duration;

use super::pair::{Decision, Pair, device_name, message};
use crate::area::{AreaEffect, Counter, NonPersistent};
use crate::frame::{ErrorCode, Frame, Hello, VERSION};
use crate::{ConnId, Incarnation, RequestId, Sequence, SessionId};

/// Connects device 0, and runs only until it is ready and its first GET has reached the gateway.
pub(super) fn connect_until_get(pair: &mut Pair) -> ConnId {
    let conn = pair.connect(0);
    while !pair.devices[0].endpoint.is_ready() {
        pair.sync_all();
        pair.transmit_to_gateway(conn, 1000);
        pair.sync_all();
        pair.transmit_to_device(conn, 1000);
        while pair.device_sync(0) {}
    }
    pair.transmit_to_gateway(conn, 1000);
    conn
}

fn hello(incarnation: Incarnation, last_session: SessionId) -> Hello {
    let (token, product) = (bytes::Bytes::new(), String::new());
    Hello { version: VERSION, incarnation, last_session, token, product, ..Hello::new(device_name(0)) }
}

fn expiring_message(pair: &Pair, number: u32, priority: u8) -> crate::DeviceMessage {
    let mut expiring = message(number, priority);
    expiring.expiry_ms = Some(pair.wall_ms + 10_000);
    expiring
}

fn sweep(pair: &mut Pair) {
    pair.advance(Duration::from_secs(40));
    pair.gateway_timeout();
    pair.advance(Duration::from_secs(40));
    pair.gateway_timeout();
    pair.sync_all();
}

#[test]
fn delivery_waits_for_durable_high_water_mark() {
    let mut pair = Pair::new();
    let message = expiring_message(&pair, 1, 0);
    pair.offer(device_name(0), &message).unwrap();
    pair.sync_all();
    let conn = connect_until_get(&mut pair);
    assert_eq!(pair.view().in_doubt, 1);
    assert!(pair.links[&conn].to_device.is_empty(), "nothing is sent before the mark is durable");
    pair.sync_all();
    assert!(!pair.links[&conn].to_device.is_empty());
    // The device stores the message and the gateway crashes. The message stays in doubt, and does not expire.
    pair.transmit_to_device(conn, 1000);
    while pair.device_sync(0) {}
    assert_eq!(pair.received(0), [1]);
    pair.crash_gateway();
    assert_eq!(pair.view().in_doubt, 1);
    sweep(&mut pair);
    assert_eq!(pair.view().counters.get(Counter::Expired), 0, "a message in doubt does not expire");
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.view().counters.get(Counter::Delivered), 1);
}

#[test]
fn high_water_mark_is_kept_per_priority() {
    let mut pair = Pair::with(|settings| settings.limits.window_messages_max = 1);
    // The urgent message has the higher id, and is the only one that is sent.
    let (low_priority, urgent) = (expiring_message(&pair, 1, 0), expiring_message(&pair, 2, 9));
    pair.offer(device_name(0), &low_priority).unwrap();
    pair.offer(device_name(0), &urgent).unwrap();
    pair.sync_all();
    connect_until_get(&mut pair);
    pair.sync_all();
    pair.crash_gateway();
    let urgent = pair.ledger.uid(2).unwrap();
    assert_eq!(
        pair.in_doubt().into_iter().collect::<Vec<_>>(),
        [urgent],
        "only the sent message is in doubt"
    );
    sweep(&mut pair);
    let view = pair.view();
    assert_eq!(view.counters.get(Counter::Expired), 1, "the unsent message expires");
    assert_eq!(view.in_doubt, 1);
}

#[test]
fn device_confirms_only_after_storing() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    let conn = connect_until_get(&mut pair);
    pair.sync_all();
    pair.transmit_to_device(conn, 1000);
    pair.transmit_to_gateway(conn, 1000);
    pair.sync_all();
    assert_eq!(pair.view().in_doubt, 1, "no confirm before the message is stored");
    pair.crash_device(0);
    assert_eq!(pair.received(0), []);
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1], "not lost");
    assert_eq!(pair.ledger.check(&[], true), []);
}

#[test]
fn device_remembers_uid_until_acknowledged() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    let conn = connect_until_get(&mut pair);
    pair.sync_all();
    pair.transmit_to_device(conn, 1000);
    while pair.device_sync(0) {}
    // CONFIRM has been sent, but never arrives.
    assert!(!pair.links[&conn].to_gateway.is_empty());
    assert_eq!(pair.devices[0].endpoint.state().noted.len(), 1, "the uid is remembered until CONFIRMED");
    pair.close_at_gateway(conn);
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1], "the message is not delivered twice");
    assert_eq!(pair.view().counters.get(Counter::Delivered), 1);
    assert!(pair.devices[0].endpoint.state().noted.is_empty());
}

#[test]
fn older_session_is_fenced() {
    let mut pair = Pair::new();
    let message = expiring_message(&pair, 1, 0);
    pair.offer(device_name(0), &message).unwrap();
    pair.sync_all();
    let old = connect_until_get(&mut pair);
    pair.sync_all();
    pair.transmit_to_device(old, 1000);
    while pair.device_sync(0) {}
    assert!(!pair.links[&old].to_gateway.is_empty(), "the confirm on the old connection");
    // A second device with the same name and a different store connects.
    let other = pair.add_device(0);
    pair.devices[other].decision = Decision::Hold;
    let new = pair.connect(other);
    for _ in 0..4 {
        pair.sync_all();
        pair.transmit_to_gateway(new, 1000);
        pair.sync_all();
        pair.transmit_to_device(new, 1000);
        while pair.device_sync(other) {}
    }
    assert_eq!(pair.view().in_doubt, 1, "the message is sent to the second device");
    pair.transmit_to_gateway(old, 1000);
    pair.sync_all();
    assert_eq!(pair.view().in_doubt, 1, "the older session's confirm deletes nothing");
    pair.transmit_to_device(old, 10_000);
    assert_eq!(pair.close_code(0), Some(ErrorCode::FENCED));
}

#[test]
fn device_ignores_old_connection() {
    let mut pair = Pair::new();
    let message = expiring_message(&pair, 1, 0);
    pair.offer(device_name(0), &message).unwrap();
    pair.sync_all();
    let old = connect_until_get(&mut pair);
    pair.sync_all();
    assert!(!pair.links[&old].to_device.is_empty(), "the message is on its way");
    let new = pair.connect(0);
    pair.transmit_to_device(old, 10_000);
    while pair.device_sync(0) {}
    assert_eq!(pair.received(0), [], "data on the old connection is ignored");
    // RESUME returns the message to waiting, so it can expire.
    pair.devices[0].decision = Decision::Hold;
    pair.transmit_to_gateway(new, 1000);
    pair.sync_all();
    pair.transmit_to_device(new, 1000);
    while pair.device_sync(0) {}
    pair.advance(Duration::from_secs(11));
    pair.run_until_idle();
    assert_eq!(pair.view().counters.get(Counter::Expired), 1);
    assert_eq!(pair.received(0), []);
}

/// The device delays HELLO until the application has decided on the messages from the old connection.
#[test]
fn hello_waits_for_undecided_messages() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    pair.devices[0].decision = Decision::Hold;
    let old = connect_until_get(&mut pair);
    pair.sync_all();
    pair.transmit_to_device(old, 1000);
    assert_eq!(pair.devices[0].undecided.len(), 1);
    let new = pair.connect(0);
    assert!(pair.links[&new].to_gateway.is_empty(), "HELLO waits for the undecided message");
    pair.devices[0].decision = Decision::Store;
    pair.apply_decision(0);
    pair.run_device(0);
    while pair.device_sync(0) {}
    assert!(!pair.links[&new].to_gateway.is_empty());
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1]);
    assert_eq!(pair.view().counters.get(Counter::Delivered), 1);
}

#[test]
fn welcome_reserves_and_resume_activates_incarnation() {
    let mut pair = Pair::new();
    // A HELLO with incarnation 0 arrives late, after the device has abandoned its connection.
    let late = pair.connect(0);
    let bytes: Vec<u8> = pair.links[&late].to_gateway.iter().copied().collect();
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.view().incarnation, Incarnation(2), "the first number was reserved and never used");
    // Replay the same HELLO on another connection.
    pair.close_at_device(0);
    let again = pair.connect(0);
    pair.links.get_mut(&again).unwrap().to_gateway = bytes.into_iter().collect();
    pair.devices[0].endpoint.disconnected();
    pair.transmit_to_gateway(again, 1000);
    pair.sync_all();
    assert_eq!(pair.view().incarnation, Incarnation(2), "reserved only");
    pair.close_at_gateway(again);
    pair.connect(0);
    pair.run_until_idle();
    assert!(pair.devices[0].endpoint.is_ready(), "the device is not locked out");
}

#[test]
fn welcome_waits_for_durable_incarnation() {
    let mut pair = Pair::new();
    let conn = pair.connect(0);
    pair.transmit_to_gateway(conn, 1000);
    assert!(pair.links[&conn].to_device.is_empty());
    pair.crash_gateway();
    pair.transmit_to_device(conn, 0);
    let other = pair.add_device(0);
    pair.connect(other);
    pair.run_until_idle();
    let one = pair.devices[other].endpoint.state().incarnation;
    pair.close_at_device(other);
    pair.connect(0);
    pair.run_until_idle();
    assert_ne!(pair.devices[0].endpoint.state().incarnation, one, "each store gets its own incarnation");
}

#[test]
fn device_persists_incarnation_before_resume() {
    let mut pair = Pair::new();
    let conn = pair.connect(0);
    pair.transmit_to_gateway(conn, 1000);
    pair.sync_all();
    pair.transmit_to_device(conn, 1000);
    assert!(pair.links[&conn].to_gateway.is_empty(), "no RESUME before the incarnation is persisted");
    pair.device_sync(0);
    assert!(!pair.links[&conn].to_gateway.is_empty());
}

#[test]
fn older_incarnation_is_refused_until_reset() {
    let mut pair = Pair::new();
    pair.connect(0);
    pair.run_until_idle();
    pair.close_at_device(0);
    let other = pair.add_device(0);
    pair.connect(other);
    pair.run_until_idle();
    pair.close_at_device(other);
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.close_code(0), Some(ErrorCode::INCARNATION));
    pair.turn(|area, _, batch, _| area.reset_device(&device_name(0), batch)).unwrap();
    pair.sync_all();
    pair.crash_gateway();
    pair.connect(0);
    pair.run_until_idle();
    assert!(pair.devices[0].endpoint.is_ready());
    assert_eq!(pair.view().incarnation, Incarnation(3));
    pair.close_at_device(0);
    pair.connect(other);
    pair.run_until_idle();
    assert_eq!(pair.close_code(other), Some(ErrorCode::INCARNATION), "a reset admits only one older store");
}

#[test]
fn copied_device_store_is_refused() {
    let mut pair = Pair::new();
    pair.connect(0);
    pair.run_until_idle();
    let copy = pair.add_device(0);
    pair.devices[copy].file = pair.devices[0].file.clone();
    pair.connect(0);
    pair.run_until_idle();
    pair.close_at_device(0);
    pair.crash_device(copy);
    pair.connect(copy);
    pair.run_until_idle();
    assert_eq!(pair.close_code(copy), Some(ErrorCode::INCARNATION));
}

#[test]
fn in_doubt_messages_are_resent_after_store_loss() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    let conn = connect_until_get(&mut pair);
    pair.sync_all();
    pair.transmit_to_device(conn, 1000);
    while pair.device_sync(0) {}
    pair.lose_device_store(0);
    pair.close_at_gateway(conn);
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1], "the new store has it");
    assert_eq!(pair.view().incarnation, Incarnation(2));
}

#[test]
fn timeout_resends_but_keeps_in_doubt() {
    let mut pair = Pair::new();
    let message = expiring_message(&pair, 1, 0);
    pair.offer(device_name(0), &message).unwrap();
    pair.sync_all();
    let conn = connect_until_get(&mut pair);
    pair.sync_all();
    pair.transmit_to_device(conn, 1000);
    let before = pair.links[&conn].to_device.len();
    pair.advance(Duration::from_secs(61));
    pair.gateway_timeout();
    pair.sync_all();
    assert!(pair.links[&conn].to_device.len() > before, "sent again on the same session");
    assert_eq!(pair.view().in_doubt, 1, "and still in doubt");
    sweep(&mut pair);
    assert_eq!(pair.view().counters.get(Counter::Expired), 0);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1], "the repeats were ignored");
    assert_eq!(pair.view().counters.get(Counter::Delivered), 1);
}

#[test]
fn message_in_doubt_does_not_expire() {
    let mut pair = Pair::new();
    let message = expiring_message(&pair, 1, 0);
    pair.offer(device_name(0), &message).unwrap();
    pair.sync_all();
    let conn = connect_until_get(&mut pair);
    pair.sync_all();
    pair.transmit_to_device(conn, 1000);
    while pair.device_sync(0) {}
    pair.close_at_gateway(conn);
    sweep(&mut pair);
    assert_eq!((pair.view().in_doubt, pair.view().waiting), (1, 0));
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.view().counters.get(Counter::Delivered), 1);
    assert_eq!(pair.view().counters.get(Counter::Expired), 0);
}

#[test]
fn forced_removal_leaves_tombstone() {
    let mut pair = Pair::new();
    let uid = pair.enqueue(1, 0);
    let conn = connect_until_get(&mut pair);
    pair.sync_all();
    pair.transmit_to_device(conn, 1000);
    while pair.device_sync(0) {}
    let forced = pair.turn(|area, now, batch, _| area.force(now, &device_name(0), uid, batch));
    assert_eq!(forced, Ok(true));
    pair.sync_all();
    pair.crash_gateway();
    assert_eq!((pair.view().tombstones, pair.view().in_doubt), (1, 0), "the tombstone survives a crash");
    pair.connect(0);
    pair.run_until_idle();
    let view = pair.view();
    assert_eq!(view.counters.get(Counter::Late), 1, "the late confirm is counted");
    assert_eq!((view.tombstones, view.counters.get(Counter::Forced)), (0, 1));
    assert_eq!(view.counters.get(Counter::Delivered), 0);
    pair.crash_gateway();
    assert_eq!(pair.view().tombstones, 0, "the tombstone's removal is durable");
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.view().counters.get(Counter::Late), 1, "the late confirm is counted only once");
}

#[test]
fn resend_of_rejected_message_is_ignored() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    pair.devices[0].decision = Decision::Reject;
    let conn = connect_until_get(&mut pair);
    pair.sync_all();
    pair.transmit_to_device(conn, 1000);
    while pair.device_sync(0) {}
    // While REJECT is in transit, the gateway resends the message.
    pair.advance(Duration::from_secs(61));
    pair.gateway_timeout();
    pair.sync_all();
    pair.devices[0].decision = Decision::Store;
    pair.run_until_idle();
    assert_eq!(pair.received(0), [], "the message is dead-lettered and not delivered");
    assert_eq!(pair.dead_letters(), 1);
    assert_eq!(pair.view().counters.get(Counter::Rejected), 1);
    assert!(pair.devices[0].endpoint.is_settled());
}

#[test]
fn resend_of_released_message_is_ignored() {
    let mut pair = Pair::new();
    let message = expiring_message(&pair, 1, 0);
    pair.offer(device_name(0), &message).unwrap();
    pair.sync_all();
    pair.devices[0].decision = Decision::Release;
    let conn = connect_until_get(&mut pair);
    pair.sync_all();
    pair.transmit_to_device(conn, 1000);
    while pair.device_sync(0) {}
    pair.advance(Duration::from_secs(61));
    pair.gateway_timeout();
    pair.devices[0].decision = Decision::Store;
    pair.run_until_idle();
    assert_eq!(pair.received(0), [], "the released message expires and is not delivered");
    assert_eq!(pair.view().counters.get(Counter::Expired), 1);
    assert!(pair.devices[0].endpoint.is_settled());
}

/// A rejected message is dead-lettered exactly once, whether a crash or a RESUME comes before or after the
/// dead-letter put.
#[test]
fn rejection_dead_letters_once_despite_crashes() {
    for crash in 0..4 {
        let mut pair = Pair::new();
        pair.enqueue(1, 0);
        pair.devices[0].decision = Decision::Reject;
        let conn = connect_until_get(&mut pair);
        pair.sync_all();
        pair.transmit_to_device(conn, 1000);
        while pair.device_sync(0) {}
        pair.transmit_to_gateway(conn, 1000);
        assert_eq!(pair.pending_reports.len(), 1);
        match crash {
            0 => pair.crash_gateway(),
            1 => {
                pair.send_pending_report();
                pair.crash_gateway();
            }
            2 => {
                // The device reconnects while the dead letter is pending.
                pair.connect(0);
            }
            _ => {
                // The device reconnects while the dead letter is pending, and the gateway crashes after
                // RESUMED.
                connect_until_get(&mut pair);
                pair.sync_all();
                pair.crash_gateway();
                assert_eq!(pair.view().in_doubt, 1, "still covered by the mark");
            }
        }
        pair.run_until_idle();
        pair.connect(0);
        pair.run_until_idle();
        assert_eq!((pair.received(0).len(), pair.dead_letters()), (0, 1), "crash {crash}");
        assert_eq!(pair.view().counters.get(Counter::Rejected), 1);
        assert!(pair.devices[0].endpoint.is_settled());
    }
}

/// If the dead-letter put fails, it is retried after a timeout or when the device repeats its rejection.
#[test]
fn failed_dead_letter_is_retried() {
    for after_timeout in [true, false] {
        let mut pair = Pair::new();
        pair.enqueue(1, 0);
        pair.devices[0].decision = Decision::Reject;
        let conn = connect_until_get(&mut pair);
        pair.sync_all();
        pair.transmit_to_device(conn, 1000);
        while pair.device_sync(0) {}
        pair.transmit_to_gateway(conn, 1000);
        assert_eq!(pair.pending_reports.len(), 1);
        pair.pending_reports.clear();
        if after_timeout {
            // The retry happens even if the device has disconnected.
            pair.close_at_gateway(conn);
            pair.advance(Duration::from_secs(61));
            pair.gateway_timeout();
            assert_eq!(pair.pending_reports.len(), 1);
            pair.send_pending_report();
        }
        pair.connect(0);
        pair.run_until_idle();
        assert_eq!((pair.received(0).len(), pair.dead_letters()), (0, 1), "after timeout: {after_timeout}");
        assert!(pair.devices[0].endpoint.is_settled());
    }
}

/// The core refuses requests of an older connection that were read before it was closed, but arrive after the
/// new HELLO.
#[test]
fn core_refuses_requests_of_fenced_session() {
    let mut pair = Pair::new();
    let uid = pair.enqueue(1, 0);
    let old = connect_until_get(&mut pair);
    pair.sync_all();
    assert_eq!(pair.view().in_doubt, 1);
    let effects = pair.turn(|area, now, batch, out| {
        area.hello(ConnId(100), RequestId(1), &hello(Incarnation(0), SessionId(0)), batch, out);
        out.clear();
        area.confirm(now, old, RequestId(50), &[uid], batch, out);
        area.get(now, old, RequestId(51), 1, 1, 0, batch, out);
        area.resume(old, RequestId(52), &[uid], &[], batch, out);
        area.put_arrived(old, RequestId(53), Sequence(1), out);
        std::mem::take(out)
    });
    let mut fenced = 0;
    for effect in effects {
        match effect {
            AreaEffect::Frame { conn, frame: Frame::Error { code, .. }, .. } => {
                assert_eq!((conn, code), (old, ErrorCode::FENCED));
                fenced += 1;
            }
            AreaEffect::Close { conn, .. } => assert_eq!(conn, old),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(fenced, 4);
    assert_eq!(pair.view().in_doubt, 1, "nothing was deleted");
    // The late close of the older connection does not end the newer session either.
    pair.turn(|area, _, _, _| area.closed(old));
    assert_eq!(pair.view().session.map(|(conn, _)| conn), Some(ConnId(100)));
}

#[test]
fn only_rejected_message_is_dead_lettered() {
    let mut pair = Pair::new();
    let uid = pair.enqueue(1, 0);
    connect_until_get(&mut pair);
    pair.sync_all();
    let finished = pair.turn(|area, _, batch, out| {
        let mut commit = store::Commit::default();
        let finished = area.finish_reject(&device_name(0), uid, &mut commit, batch, out);
        assert!(commit.is_empty());
        finished
    });
    assert!(!finished);
    assert_eq!(pair.view().in_doubt, 1);
}

/// On a disconnect, the device discards messages that it has read but not yet passed to the application.
#[test]
fn disconnect_discards_unreported_messages() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    let conn = connect_until_get(&mut pair);
    pair.sync_all();
    let bytes: Vec<u8> = pair.links.get_mut(&conn).unwrap().to_device.drain(..).collect();
    pair.devices[0].endpoint.handle_bytes(pair.time, &bytes);
    pair.close_at_device(0);
    assert!(pair.devices[0].undecided.is_empty());
    pair.connect(0);
    pair.run_until_idle();
    assert!(pair.devices[0].endpoint.is_ready(), "HELLO does not wait for discarded messages");
    assert_eq!(pair.received(0), [1]);
    assert_eq!(pair.view().counters.get(Counter::Delivered), 1);
}

#[test]
fn lost_non_persistent_delivery_leaves_tombstone() {
    let mut pair = Pair::with(|settings| {
        settings.non_persistent = NonPersistent::Lost;
        settings.limits.window_messages_max = 1;
    });
    for number in 1..=2 {
        let mut volatile = message(number, 0);
        volatile.descriptor.persistence = mq_wire::Persistence::NOT_PERSISTENT;
        pair.offer(device_name(0), &volatile).unwrap();
    }
    pair.sync_all();
    let conn = connect_until_get(&mut pair);
    pair.sync_all();
    pair.transmit_to_device(conn, 1000);
    while pair.device_sync(0) {}
    pair.crash_gateway();
    let view = pair.view();
    assert_eq!(view.counters.get(Counter::LostNonPersistent), 2);
    assert_eq!((view.tombstones, view.waiting, view.in_doubt), (1, 0, 0));
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.view().counters.get(Counter::Late), 1);
    assert_eq!(pair.view().tombstones, 0);
}
