//! Unit tests of the put history, `PutHistory`.

use mq_wire::Reason;

use store::Id;

use super::{CREDIT_MAX, Decision, PutHistory, PutStatus};
use crate::Sequence;
use crate::frame::PutOutcome;

const TAKEN: PutStatus = PutStatus::Seen(PutOutcome::Taken);
const REFUSED: PutStatus = PutStatus::Seen(PutOutcome::Refused(Reason::Q_FULL));

fn mark(steps: &[(u64, bool)]) -> PutHistory {
    let mut mark = PutHistory::default();
    for (sequence, taken) in steps {
        let decision = if *taken { Decision::Accepted } else { Decision::Refused(Reason::Q_FULL) };
        mark.record(Sequence(*sequence), decision);
    }
    assert_eq!(PutHistory::from_bytes(&mark.to_bytes()), Ok(mark.clone()), "survives a restart");
    mark
}

fn check(steps: &[(u64, bool)], sequence: u64, expected: PutStatus) {
    assert_eq!(mark(steps).lookup(Sequence(sequence)), expected, "{steps:?} then {sequence}");
}

#[test]
fn recorded_put_keeps_its_outcome() {
    check(&[], 1, PutStatus::New);
    check(&[], 0, PutStatus::TooOld);
    check(&[(1, true)], 1, TAKEN);
    check(&[(1, false)], 1, REFUSED);
    check(&[(1, true)], 2, PutStatus::New);
    check(&[(1, true), (3, true)], 2, PutStatus::New);
    check(&[(1, true), (3, true), (2, false)], 2, REFUSED);
    check(&[(1, true), (3, true), (2, true)], 3, TAKEN);
    check(&[(5, true)], 1, PutStatus::New);
}

#[test]
fn puts_below_credit_window_are_forgotten() {
    check(&[(1, true), (CREDIT_MAX, true)], 1, TAKEN);
    check(&[(1, true), (CREDIT_MAX, true)], 2, PutStatus::New);
    check(&[(1, true), (CREDIT_MAX + 1, true)], 1, PutStatus::TooOld);
    check(&[(1, false), (CREDIT_MAX + 1, true)], 2, PutStatus::New);
    check(&[(u64::MAX, true)], u64::MAX, TAKEN);
    check(&[(u64::MAX, true)], 7, PutStatus::TooOld);
    let long = mark(&[(1, true), (10_000, true)]);
    assert!(long.to_bytes().len() <= 10 + 2 * CREDIT_MAX as usize);
}

/// Returns an outbox entry id. The ids are far apart so that they cannot be confused.
fn entry(number: u64) -> Id {
    Id::from_u64(number << 40)
}

#[test]
fn put_waits_for_its_outbox_entry() {
    let mut mark = PutHistory::default();
    for sequence in 1..=3 {
        mark.record(Sequence(sequence), Decision::WithEntry(entry(sequence)));
        assert_eq!(PutHistory::from_bytes(&mark.to_bytes()), Ok(mark.clone()), "survives a restart");
    }
    let ended = [
        mark.complete_entry(2, entry(2), None),
        mark.complete_entry(3, entry(3), Some(Reason::Q_FULL)),
        // An entry of another put, and a repeated completion.
        mark.complete_entry(1, entry(3), None),
        mark.complete_entry(2, entry(2), None),
    ];
    assert_eq!(ended, [true, true, false, false]);
    assert_eq!(
        [1, 2, 3, 4].map(|of| mark.lookup(Sequence(of))),
        [PutStatus::Waits, TAKEN, REFUSED, PutStatus::New]
    );
    assert_eq!(mark.waits().collect::<Vec<_>>(), [(1, entry(1))]);
    let before = mark.to_bytes();
    for length in before.len() - 13..before.len() {
        assert!(PutHistory::from_bytes(&before[..length]).is_err(), "{length} of {}", before.len());
    }
    // Puts that fall below the credit window are forgotten, because the device has already received their
    // responses.
    mark.record(Sequence(CREDIT_MAX + 1), Decision::Accepted);
    assert_eq!(mark.waits().count(), 0);
}

#[test]
fn rejects_truncated_encoding() {
    let bytes = mark(&[(1, true), (4, false)]).to_bytes();
    for length in 0..bytes.len() {
        let truncated = PutHistory::from_bytes(&bytes[..length]);
        assert!(truncated.is_err() || length == bytes.len() - 6, "a prefix of {length}");
    }
}
