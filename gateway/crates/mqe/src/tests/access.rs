//! Tests of pausing and disabling a device, and of removals that take several steps.

use mq_wire::Reason;

use super::pair::{Decide, Pair, name};
use crate::area::{Access, Counter, OnboardError, Owed, Removal};
use crate::frame::ErrorCode;

fn retire(pair: &mut Pair, how: Removal, force: bool) -> Result<bool, OnboardError> {
    let gone = pair.turn(|area, now, batch, out| area.retire(now, &name(0), how, force, batch, out));
    pair.sync_all();
    gone
}

#[test]
fn a_paused_device_puts_and_gets_nothing_until_it_is_resumed() {
    let mut pair = Pair::new();
    pair.give(1, 0);
    pair.turn(|area, now, batch, out| area.set_paused(now, &name(0), true, batch, out)).unwrap();
    pair.sync_all();
    pair.crash_gateway();
    pair.visit(Decide::Store);
    pair.give(2, 0);
    pair.put(0, 7);
    pair.after(1);
    assert_eq!((pair.have(0), pair.in_mq()), (vec![], vec![7]));
    assert!(matches!(retire(&mut pair, Removal::Drain, false), Err(OnboardError::CannotDrain { .. })));
    pair.turn(|area, now, batch, out| area.set_paused(now, &name(0), false, batch, out)).unwrap();
    pair.settle();
    assert_eq!(pair.have(0), [1, 2]);
}

#[test]
fn a_disabled_device_is_cut_off_and_new_messages_are_kept_or_refused() {
    for (access, expected) in [(Access::DisabledKeeping, vec![1, 2]), (Access::DisabledRefusing, vec![1])] {
        let mut pair = Pair::new();
        pair.give(1, 0);
        pair.visit(Decide::Hold);
        pair.turn(|area, _, batch, out| area.set_access(&name(0), access, batch, out)).unwrap();
        pair.settle();
        assert_eq!(pair.ended_with(0), Some(ErrorCode::DISABLED));
        pair.crash_gateway();
        pair.give_all(2..=2);
        pair.visit(Decide::Store);
        assert_eq!(pair.have(0), []);
        pair.turn(|area, _, batch, out| area.set_access(&name(0), Access::Enabled, batch, out)).unwrap();
        pair.visit(Decide::Store);
        assert_eq!(pair.have(0), expected);
    }
}

#[test]
fn acceptance_11_a_long_removal_goes_on_after_a_crash_and_ends_each_message_once() {
    for (how, counter, letters) in
        [(Removal::Return, Counter::Returned, 1_196), (Removal::Purge, Counter::Purged, 0)]
    {
        let mut pair = Pair::new();
        pair.give_all(0..1_200);
        pair.visit(Decide::Hold);
        assert_eq!(
            retire(&mut pair, how, false),
            Err(OnboardError::InDoubt { device: name(0), messages: 4 })
        );
        assert_eq!(retire(&mut pair, how, true), Ok(false));
        pair.crash_gateway();
        assert_eq!((pair.view().waiting, pair.give_all(5_000..5_001)), (200, 1));
        pair.gateway_timeout();
        pair.sync_all();
        // The device is removed, but its dead letters are still pending.
        pair.crash_gateway();
        pair.after(0);
        let counters = pair.area.unknown_counters();
        assert_eq!([counter, Counter::Forced].map(|counter| counters.get(counter)), [1_196, 4]);
        assert_eq!(pair.paid(Owed::DeadLetter(Reason::Q_DELETED)), letters);
        assert_eq!(
            (pair.area.device_count(), pair.area.bytes(), pair.disk.recovered().messages.len()),
            (0, 0, 0)
        );
    }
}

#[test]
fn a_removal_fetches_entries_that_are_not_in_memory() {
    let mut pair = Pair::with(|settings| settings.index_bytes_max = 0).offloading();
    pair.give_all(0..3);
    (0..2).for_each(|_| pair.after(1));
    assert_eq!((pair.view().away, retire(&mut pair, Removal::Purge, false)), (3, Ok(false)));
    pair.gateway_timeout();
    (0..2).for_each(|_| pair.after(1));
    assert_eq!((pair.area.device_count(), pair.area.unknown_counters().get(Counter::Purged)), (0, 3));
}
