//! Tests of pausing and disabling a device, and of removals that take several steps.

use mq_wire::Reason;

use super::pair::{Decision, Pair, device_name};
use crate::area::{Access, Counter, OnboardError, PendingReport, RemovalMode};
use crate::frame::ErrorCode;

fn retire(pair: &mut Pair, mode: RemovalMode, force: bool) -> Result<bool, OnboardError> {
    let removed =
        pair.turn(|area, now, batch, out| area.retire(now, &device_name(0), mode, force, batch, out));
    pair.sync_all();
    removed
}

#[test]
fn paused_device_can_put_but_not_receive() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    pair.turn(|area, now, batch, out| area.set_paused(now, &device_name(0), true, batch, out)).unwrap();
    pair.sync_all();
    pair.crash_gateway();
    pair.reconnect(Decision::Store);
    pair.enqueue(2, 0);
    pair.put(0, 7);
    pair.run_for(1);
    assert_eq!((pair.received(0), pair.messages_in_mq()), (vec![], vec![7]));
    assert!(matches!(retire(&mut pair, RemovalMode::Drain, false), Err(OnboardError::CannotDrain { .. })));
    pair.turn(|area, now, batch, out| area.set_paused(now, &device_name(0), false, batch, out)).unwrap();
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1, 2]);
}

#[test]
fn disabling_disconnects_and_keeps_or_refuses_messages() {
    for (access, expected) in [(Access::DisabledKeeping, vec![1, 2]), (Access::DisabledRefusing, vec![1])] {
        let mut pair = Pair::new();
        pair.enqueue(1, 0);
        pair.reconnect(Decision::Hold);
        pair.turn(|area, _, batch, out| area.set_access(&device_name(0), access, batch, out)).unwrap();
        pair.run_until_idle();
        assert_eq!(pair.close_code(0), Some(ErrorCode::DISABLED));
        pair.crash_gateway();
        pair.enqueue_all(2..=2);
        pair.reconnect(Decision::Store);
        assert_eq!(pair.received(0), []);
        pair.turn(|area, _, batch, out| area.set_access(&device_name(0), Access::Enabled, batch, out))
            .unwrap();
        pair.reconnect(Decision::Store);
        assert_eq!(pair.received(0), expected);
    }
}

#[test]
fn long_removal_resumes_after_crash() {
    for (mode, counter, dead_letters) in
        [(RemovalMode::Return, Counter::Returned, 1_196), (RemovalMode::Purge, Counter::Purged, 0)]
    {
        let mut pair = Pair::new();
        pair.enqueue_all(0..1_200);
        pair.reconnect(Decision::Hold);
        assert_eq!(
            retire(&mut pair, mode, false),
            Err(OnboardError::InDoubt { device: device_name(0), messages: 4 })
        );
        assert_eq!(retire(&mut pair, mode, true), Ok(false));
        pair.crash_gateway();
        assert_eq!((pair.view().waiting, pair.enqueue_all(5_000..5_001)), (200, 1));
        pair.gateway_timeout();
        pair.sync_all();
        // The device is removed, but its dead letters are still pending.
        pair.crash_gateway();
        pair.run_for(0);
        let counters = pair.area.unknown_counters();
        assert_eq!([counter, Counter::Forced].map(|counter| counters.get(counter)), [1_196, 4]);
        assert_eq!(pair.reports_sent(PendingReport::DeadLetter(Reason::Q_DELETED)), dead_letters);
        assert_eq!(
            (pair.area.device_count(), pair.area.bytes(), pair.disk.recovered().messages.len()),
            (0, 0, 0)
        );
    }
}

#[test]
fn removal_loads_offloaded_entries() {
    let mut pair = Pair::with(|settings| settings.index_bytes_max = 0).with_offloading();
    pair.enqueue_all(0..3);
    (0..2).for_each(|_| pair.run_for(1));
    assert_eq!((pair.view().away, retire(&mut pair, RemovalMode::Purge, false)), (3, Ok(false)));
    pair.gateway_timeout();
    (0..2).for_each(|_| pair.run_for(1));
    assert_eq!((pair.area.device_count(), pair.area.unknown_counters().get(Counter::Purged)), (0, 3));
}
