//! Unit tests of the put history, `PutHistory`.

use mq_wire::Reason;

use store::Id;

use super::history::DIGESTS_MAX;
use super::{CREDIT_MAX, Decision, PutDigest, PutHistory, PutStatus};
use crate::Sequence;
use crate::frame::PutOutcome;

const ACCEPTED: PutStatus = PutStatus::Duplicate(PutOutcome::Taken);
const REFUSED: PutStatus = PutStatus::Duplicate(PutOutcome::Refused(Reason::Q_FULL));

fn history_with(steps: &[(u64, bool)]) -> PutHistory {
    let mut history = PutHistory::default();
    for (sequence, is_accepted) in steps {
        let decision = if *is_accepted { Decision::Accepted } else { Decision::Refused(Reason::Q_FULL) };
        history.record(Sequence(*sequence), decision);
    }
    assert_eq!(PutHistory::from_bytes(&history.to_bytes()), Ok(history.clone()), "survives a restart");
    history
}

fn check(steps: &[(u64, bool)], sequence: u64, expected: PutStatus) {
    assert_eq!(history_with(steps).lookup(Sequence(sequence)), expected, "{steps:?} then {sequence}");
}

#[test]
fn recorded_put_keeps_its_outcome() {
    check(&[], 1, PutStatus::New);
    check(&[], 0, PutStatus::TooOld);
    check(&[(1, true)], 1, ACCEPTED);
    check(&[(1, false)], 1, REFUSED);
    check(&[(1, true)], 2, PutStatus::New);
    check(&[(1, true), (3, true)], 2, PutStatus::New);
    check(&[(1, true), (3, true), (2, false)], 2, REFUSED);
    check(&[(1, true), (3, true), (2, true)], 3, ACCEPTED);
    check(&[(5, true)], 1, PutStatus::New);
}

#[test]
fn puts_below_credit_window_are_pruned() {
    check(&[(1, true), (CREDIT_MAX, true)], 1, ACCEPTED);
    check(&[(1, true), (CREDIT_MAX, true)], 2, PutStatus::New);
    check(&[(1, true), (CREDIT_MAX + 1, true)], 1, PutStatus::TooOld);
    check(&[(1, false), (CREDIT_MAX + 1, true)], 2, PutStatus::New);
    check(&[(u64::MAX, true)], u64::MAX, ACCEPTED);
    check(&[(u64::MAX, true)], 7, PutStatus::TooOld);
    let long = history_with(&[(1, true), (10_000, true)]);
    assert!(long.to_bytes().len() <= 10 + 2 * CREDIT_MAX as usize);
}

/// Returns an outbox entry id. The ids are far apart so that they cannot be confused.
fn entry_id(number: u64) -> Id {
    Id::from_u64(number << 40)
}

#[test]
fn put_waits_for_its_outbox_entry() {
    let mut history = PutHistory::default();
    for sequence in 1..=3 {
        history.record(Sequence(sequence), Decision::AwaitingOutbox(entry_id(sequence)));
        assert_eq!(PutHistory::from_bytes(&history.to_bytes()), Ok(history.clone()), "survives a restart");
    }
    let completed = [
        history.complete_entry(2, entry_id(2), None),
        history.complete_entry(3, entry_id(3), Some(Reason::Q_FULL)),
        // An entry of another put, and a repeated completion.
        history.complete_entry(1, entry_id(3), None),
        history.complete_entry(2, entry_id(2), None),
    ];
    assert_eq!(completed, [true, true, false, false]);
    assert_eq!(
        [1, 2, 3, 4].map(|number| history.lookup(Sequence(number))),
        [PutStatus::AwaitingOutbox, ACCEPTED, REFUSED, PutStatus::New]
    );
    assert_eq!(history.deferred_puts().collect::<Vec<_>>(), [(1, entry_id(1))]);
    let before = history.to_bytes();
    for length in before.len() - 13..before.len() {
        assert!(PutHistory::from_bytes(&before[..length]).is_err(), "{length} of {}", before.len());
    }
    // Puts that fall below the credit window are forgotten, because the device has already received their
    // responses.
    history.record(Sequence(CREDIT_MAX + 1), Decision::Accepted);
    assert_eq!(history.deferred_puts().count(), 0);
}

#[test]
fn rejects_truncated_encoding() {
    let bytes = history_with(&[(1, true), (4, false)]).to_bytes();
    for length in 0..bytes.len() {
        let truncated = PutHistory::from_bytes(&bytes[..length]);
        assert!(truncated.is_err() || length == bytes.len() - 6, "a prefix of {length}");
    }
}

#[test]
fn recent_puts_keep_their_digests() {
    let digest =
        |sequence: u64| PutDigest::new((sequence as u32).wrapping_mul(0x4000_0000) ^ (sequence as u32 / 8));
    let orders: [Vec<u64>; 4] =
        [(1..=200).collect(), vec![5, 3, 70, 6, 7, 69], vec![1, 2, 1_000], vec![u64::MAX - 1, u64::MAX]];
    for order in orders {
        let mut history = PutHistory::default();
        for sequence in order.iter().copied() {
            history.record(Sequence(sequence), Decision::Accepted);
            history.set_digest(Sequence(sequence), digest(sequence));
            assert_eq!(
                PutHistory::from_bytes(&history.to_bytes()),
                Ok(history.clone()),
                "survives a restart"
            );
        }
        let highest = history.highest_sequence();
        for sequence in highest.saturating_sub(300)..=highest.saturating_add(1) {
            let is_kept = order.contains(&sequence) && highest - sequence < DIGESTS_MAX;
            assert_eq!(history.digest(Sequence(sequence)), is_kept.then(|| digest(sequence)), "{sequence}");
        }
    }
}
