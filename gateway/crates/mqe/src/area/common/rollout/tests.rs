//! Tests of the rules by which a rollout proceeds.

use super::*;

const TIMEOUT_MS: u64 = 60_000;
/// The devices whose copies a halt has withdrawn.
const WITHDRAWN: Audience = Audience::Percent(0);

fn start(waves: &str) -> Rollout {
    let mut rollout = Rollout::new(waves.parse().unwrap(), [90, 10], 60, true);
    step(&mut rollout);
    rollout
}

fn review(rollout: &mut Rollout, counts: &[WaveCounts], now_ms: u64) {
    rollout.review(counts, WaveMinimum::default(), now_ms);
}

/// Performs the next step, and returns the audience if it is a release.
fn step(rollout: &mut Rollout) -> Option<Audience> {
    let step = rollout.next_step(Version(1), true)?;
    rollout.complete_step(&step, 0);
    if let RolloutStep::Release(release) = step { Some(release.audience) } else { None }
}

#[track_caller]
fn assert_halts(rollout: &mut Rollout) {
    let next = rollout.next_step(Version(1), true);
    assert!(matches!(next, Some(RolloutStep::Release(Release { is_halted: true, .. }))), "{next:?}");
    assert_eq!(step(rollout), Some(Audience::Nobody));
}

fn review_with_brought(rollout: &mut Rollout, own: [u64; 5], brought: u64, brought_failed: u64) {
    review(rollout, &[WaveCounts { brought, brought_failed, ..WaveCounts::from_array(own) }], 0);
}

#[test]
fn only_a_new_failure_of_a_peers_copy_halts_and_it_does_so_also_after_a_resume() {
    let mut rollout = start("pilot,100%");
    let mut is_paused_after = |is_resumed, brought, brought_failed| {
        if is_resumed {
            let counts = WaveCounts { brought, brought_failed, ..WaveCounts::default() };
            rollout.apply_request(RolloutRequest::Resume, &[counts], 0);
        }
        review_with_brought(&mut rollout, [1, 0, 0, 0, 1], brought, brought_failed);
        rollout.pause().is_some()
    };
    assert!(!is_paused_after(false, 20, 0));
    assert!(!is_paused_after(false, 20, 1));
    assert!(!is_paused_after(false, 2, 1));
    assert!(is_paused_after(false, 2, 2));
    assert!(!is_paused_after(true, 5, 2));
    assert_eq!(step(&mut rollout), Some(Audience::Percent(100)));
    let waiting = WaveCounts::from_array([1, 0, 0, 0, 1]);
    for brought_failed in [2, 3] {
        review(&mut rollout, &[waiting, WaveCounts { brought: 5, brought_failed, ..waiting }], 0);
    }
    assert_eq!(rollout.pause(), Some(Pause::Failures { wave: 2, failed: 1, copies: 7 }));
}

#[test]
fn copies_from_a_peer_can_halt_a_wave_but_neither_pass_nor_save_it() {
    let outcome = |own, brought, brought_failed| {
        let mut rollout = start("pilot,100%");
        review_with_brought(&mut rollout, [1, 0, 0, 0, 1], brought, 0);
        review_with_brought(&mut rollout, own, brought, brought_failed);
        (rollout.pause(), rollout.progress.passed)
    };
    let halt = |failed, copies| (Some(Pause::Failures { wave: 1, failed, copies }), 0);
    let waiting = [1, 0, 0, 0, 1];
    assert_eq!(outcome(waiting, 20, 0), (None, 0));
    assert_eq!(outcome(waiting, 20, 2), (None, 0));
    assert_eq!(outcome(waiting, 20, 3), halt(3, 21));
    assert_eq!(outcome([1, 0, 1, 0, 0], 20, 0), halt(1, 1));
    assert_eq!(outcome([18, 17, 1, 0, 0], 2, 2), halt(3, 20));
    assert_eq!(outcome([20, 20, 0, 0, 0], 1, 1), (None, 1));
}

#[test]
fn waves_are_checked() {
    for valid in ["100%", "pilot, 10%,100%", "/pilot,north,1%,99%,100%"] {
        assert!(valid.parse::<Waves>().is_ok(), "{valid}");
    }
    let too_many = (80..=100).map(|percent| format!("{percent}%")).collect::<Vec<_>>().join(",");
    for invalid in [
        "",
        "pilot",
        "0%,100%",
        "50%,10%,100%",
        "101%",
        "10,100%",
        "a,a,100%",
        "100%,pilot",
        "a b,100%",
        "1.5%,100%",
        &too_many,
    ] {
        assert!(invalid.parse::<Waves>().is_err(), "{invalid}");
    }
}

#[test]
fn wave_is_judged_by_its_counts() {
    let too_few = |succeeded| Err(Pause::TooFewSucceeded { wave: 1, succeeded, copies: 10 });
    // The counts are of all copies, and of those that have succeeded, failed, not answered and not been delivered.
    let cases = [
        ([10, 9, 0, 0, 1], 0, Ok(true)),
        ([10, 9, 1, 0, 0], 0, Ok(true)),
        ([10, 8, 1, 0, 1], 0, Ok(false)),
        ([10, 0, 2, 0, 8], 0, Err(Pause::Failures { wave: 1, failed: 2, copies: 10 })),
        ([10, 3, 0, 0, 7], TIMEOUT_MS - 1, Ok(false)),
        ([10, 3, 0, 0, 7], TIMEOUT_MS, Ok(true)),
        ([10, 3, 0, 7, 0], TIMEOUT_MS, too_few(3)),
        ([10, 0, 0, 0, 10], TIMEOUT_MS, too_few(0)),
        ([10, 0, 0, 0, 0], 0, too_few(0)),
        ([0; 5], 0, Err(Pause::NoDevices { wave: 1 })),
    ];
    for (counts, now_ms, expected) in cases {
        let mut rollout = start("pilot,100%");
        review(&mut rollout, &[WaveCounts::from_array(counts)], now_ms);
        let outcome = rollout.pause().map_or_else(|| Ok(step(&mut rollout).is_some()), Err);
        assert_eq!(outcome, expected, "{counts:?} at {now_ms}");
    }
}

#[test]
fn late_failures_pause_a_later_wave_until_they_are_accepted() {
    let mut rollout = start("pilot,50%,100%");
    review(&mut rollout, &[WaveCounts::from_array([10, 3, 0, 0, 7])], TIMEOUT_MS);
    assert_eq!(step(&mut rollout), Some(Audience::Percent(50)));
    let counts = [[10, 3, 7, 0, 0], [10, 10, 0, 0, 0], [10, 10, 0, 0, 0]].map(WaveCounts::from_array);
    review(&mut rollout, &counts, 0);
    assert_halts(&mut rollout);
    assert_eq!(rollout.next_step(Version(1), true), Some(RolloutStep::Report));
    assert_eq!([step(&mut rollout), step(&mut rollout)], [None, None]);
    rollout.apply_request(RolloutRequest::Resume, &[], 0);
    assert_eq!(step(&mut rollout), Some(WITHDRAWN));
    assert_eq!(step(&mut rollout), Some(Audience::Percent(100)));
    review(&mut rollout, &counts, 0);
    assert_eq!(step(&mut rollout), Some(Audience::All));
    assert_eq!(rollout.ending(), Some(Ending::Completed));
}

#[test]
fn failures_halt_a_rollout_that_is_paused_by_request() {
    let mut rollout = start("100%");
    rollout.apply_request(RolloutRequest::Pause, &[], 0);
    review(&mut rollout, &[WaveCounts::from_array([10, 9, 0, 0, 1])], 0);
    assert_eq!([step(&mut rollout), step(&mut rollout)], [None, None]);
    review(&mut rollout, &[WaveCounts::from_array([10, 0, 3, 0, 7])], 0);
    assert_halts(&mut rollout);

    rollout.apply_request(RolloutRequest::Retry, &[], 0);
    assert_eq!([step(&mut rollout), step(&mut rollout)], [None, Some(Audience::Failed)]);
    review(&mut rollout, &[WaveCounts::from_array([10, 3, 0, 0, 0])], 0);
    assert_eq!(rollout.pause(), Some(Pause::Requested));
}

#[test]
fn failures_after_completion_are_judged_against_the_whole_wave() {
    let mut rollout = start("100%");
    review(&mut rollout, &[WaveCounts::from_array([100, 2, 0, 0, 98])], TIMEOUT_MS);
    assert_eq!(step(&mut rollout), Some(Audience::All));
    // Only one member has failures, and so reports its copies.
    review(&mut rollout, &[WaveCounts::from_array([20, 0, 10, 0, 10])], 0);
    assert_eq!(rollout.ending(), Some(Ending::Completed));
    review(&mut rollout, &[WaveCounts::from_array([20, 0, 11, 0, 9])], 0);
    assert_eq!(rollout.pause(), Some(Pause::Failures { wave: 1, failed: 11, copies: 100 }));
    assert_halts(&mut rollout);
    assert_eq!(rollout.next_step(Version(1), true), None);
    review(&mut rollout, &[WaveCounts::from_array([100, 2, 11, 0, 0])], 0);
    assert_eq!(rollout.next_step(Version(1), true), Some(RolloutStep::Report));

    rollout.apply_request(RolloutRequest::Resume, &[], 0);
    assert_eq!([step(&mut rollout), step(&mut rollout)], [Some(WITHDRAWN), Some(Audience::All)]);
    assert!(!rollout.needs_review());
}

/// Returns a rollout in its second wave, which is paused for the first and retried.
fn retried() -> Rollout {
    let mut rollout = start("pilot,100%");
    review(&mut rollout, &[WaveCounts::from_array([10, 1, 0, 0, 9])], TIMEOUT_MS);
    step(&mut rollout);
    review(&mut rollout, &[[10, 1, 9, 0, 0], [900, 900, 0, 0, 0]].map(WaveCounts::from_array), 0);
    rollout.apply_request(RolloutRequest::Retry, &[], 0);
    assert_halts(&mut rollout);
    assert_eq!(step(&mut rollout), None);
    let retry = rollout.next_step(Version(1), true);
    assert!(matches!(retry, Some(RolloutStep::Release(Release { wave: Some(0), .. }))), "{retry:?}");
    step(&mut rollout);
    rollout
}

/// Returns its counts, with this number of pilots that have failed again and that are offline.
fn after_retry(failed: u64, retrying: u64) -> [WaveCounts; 2] {
    let pilots = WaveCounts::from_array([10, 10 - failed - retrying, failed, 0, retrying]);
    [WaveCounts { retrying, ..pilots }, WaveCounts::from_array([900, 900, 0, 0, 0])]
}

#[test]
fn retry_ends_a_pause_only_through_successes() {
    let mut rollout = retried();
    review(&mut rollout, &after_retry(0, 2), 10 * TIMEOUT_MS);
    assert_eq!(rollout.pause(), Some(Pause::Failures { wave: 1, failed: 2, copies: 10 }));
    assert_eq!(rollout.next_step(Version(1), true), None);
    review(&mut rollout, &after_retry(0, 1), 10 * TIMEOUT_MS);
    assert_eq!(step(&mut rollout), Some(WITHDRAWN));
    review(&mut rollout, &after_retry(0, 1), 0);
    assert_eq!(step(&mut rollout), Some(Audience::All));
}

#[test]
fn withdrawn_copies_that_leave_their_wave_cause_no_second_halt() {
    let mut rollout = retried();
    review(&mut rollout, &after_retry(1, 0), 0);
    assert_eq!(step(&mut rollout), Some(WITHDRAWN));
    let counts = |failed| [[6, 6 - failed, failed, 0, 0], [904, 900, 0, 0, 4]].map(WaveCounts::from_array);
    review(&mut rollout, &counts(1), 0);
    assert_eq!(step(&mut rollout), Some(Audience::All));
    review(&mut rollout, &counts(2), 0);
    assert_eq!(rollout.pause(), Some(Pause::Failures { wave: 1, failed: 2, copies: 10 }));
}

#[test]
fn pause_lasts_if_the_retry_fails_or_an_operator_asks() {
    let mut failed = retried();
    review(&mut failed, &after_retry(2, 0), 0);
    assert_eq!(failed.next_step(Version(1), true), Some(RolloutStep::Report));
    let mut held = retried();
    held.apply_request(RolloutRequest::Pause, &[], 0);
    for mut rollout in [failed, held] {
        review(&mut rollout, &after_retry(0, 0), 0);
        assert!(rollout.pause().is_some());
    }
}

#[test]
fn retry_hides_no_failure_of_a_later_wave_but_adds_none_from_one_that_has_passed() {
    for (earlier, latest, is_paused) in [(0, 3, true), (5, 0, false), (5, 3, true)] {
        let mut rollout = start("a,b,100%");
        let first = WaveCounts::from_array([100, 100 - earlier, earlier, 0, 0]);
        review(&mut rollout, &[first], 0);
        step(&mut rollout);
        review(&mut rollout, &[first, WaveCounts::from_array([4, 0, 0, 0, 4])], TIMEOUT_MS);
        rollout.apply_request(RolloutRequest::Retry, &[], 0);
        assert_eq!(step(&mut rollout), Some(Audience::Failed));

        let first = WaveCounts::from_array([100 - earlier, 100 - earlier, 0, 0, 0]);
        let retrying = earlier + latest;
        let second =
            WaveCounts { retrying, ..WaveCounts::from_array([4 + earlier, 4 - latest, 0, 0, retrying]) };
        review(&mut rollout, &[first, second], TIMEOUT_MS);
        assert_eq!(rollout.pause().is_some(), is_paused, "{earlier} {latest}");
        review(&mut rollout, &[first, WaveCounts::from_array([4 + earlier, 4 + earlier, 0, 0, 0])], 0);
        assert_eq!(step(&mut rollout), Some(Audience::Percent(100)));
    }
}

#[test]
fn default_minimum_spares_the_last_wave() {
    let counts = [WaveCounts::from_array([10, 4, 0, 0, 6])];
    let half = WaveMinimum::Percent(50);
    for (waves, own, has_passed) in
        [("pilot,100%", None, false), ("100%", None, true), ("100%", Some(half), false)]
    {
        let mut rollout = Rollout { minimum: own, ..start(waves) };
        rollout.review(&counts, half, TIMEOUT_MS);
        assert_eq!(rollout.pause().is_none(), has_passed, "{waves} {own:?}");
    }
}

#[test]
fn requested_pause_neither_passes_a_wave_nor_ends_with_a_retry() {
    let mut rollout = start("pilot,100%");
    rollout.apply_request(RolloutRequest::Pause, &[], 0);
    rollout.apply_request(RolloutRequest::Retry, &[], 0);
    assert_eq!([step(&mut rollout), step(&mut rollout)], [None, Some(Audience::Failed)]);
    assert_eq!(rollout.pause(), Some(Pause::Requested));
    rollout.apply_request(RolloutRequest::Resume, &[], 0);
    assert_eq!(rollout.next_step(Version(1), true), None);
}

#[test]
fn halt_by_incomplete_counts_lasts_only_if_the_complete_ones_confirm_it() {
    for (failed, is_confirmed) in [(2, false), (3, true)] {
        let mut rollout = start("100%");
        rollout.review_failures(&[WaveCounts::from_array([10, 10, 0, 0, 0])]);
        assert_eq!(step(&mut rollout), None, "incomplete counts never complete a wave");
        rollout.review_failures(&[WaveCounts::from_array([10, 0, 2, 0, 8])]);
        assert_halts(&mut rollout);
        assert_eq!([step(&mut rollout), step(&mut rollout)], [None, None]);

        for _ in 0..2 {
            review(&mut rollout, &[WaveCounts::from_array([20, 0, failed, 0, 10])], 0);
        }
        assert_eq!(rollout.pause().is_some(), is_confirmed);
        let next = rollout.next_step(Version(1), true);
        assert_eq!(next.is_none(), is_confirmed, "{next:?}");
    }
}

#[test]
fn incomplete_counts_are_judged_against_the_whole_wave() {
    let mut rollout = start("100%");
    review(&mut rollout, &[WaveCounts::from_array([40, 0, 2, 0, 38])], 0);
    rollout.review_failures(&[WaveCounts::from_array([10, 0, 4, 0, 6])]);
    assert_eq!(rollout.pause(), None);
    rollout.review_failures(&[WaveCounts::from_array([10, 0, 5, 0, 5])]);
    assert_halts(&mut rollout);
}

#[test]
fn replaced_rollout_is_halted_by_later_failures() {
    let mut rollout = start("100%");
    review(&mut rollout, &[WaveCounts::from_array([20, 0, 0, 0, 20])], 0);
    rollout.end(Ending::Replaced);
    assert_eq!(step(&mut rollout), Some(Audience::Nobody));

    review(&mut rollout, &[WaveCounts::from_array([10, 0, 2, 0, 8])], 0);
    assert_eq!(step(&mut rollout), None);
    review(&mut rollout, &[WaveCounts::from_array([10, 0, 3, 0, 7])], 0);
    assert_halts(&mut rollout);
    assert_eq!((rollout.ending(), rollout.pause()), (Some(Ending::Replaced), None));
    assert!(!rollout.needs_message());
}
