//! Shows that an event excuses only the message that it concerned, and only at that time.

use super::history::{Case, case};
use super::*;
use crate::tests::simulation::scenario::{OUTBOX_BYTES_MAX, REMOVED_DEVICE, ROAMING_DEVICE, TILLS_KEY};
use Event::*;
use Feature::*;

/// Returns a message that waits from the second 10 to the second 12, and then vanishes.
fn dropped(features: &[Feature], message: Message) -> Case {
    case(features, [message]).waits(0, 10..12)
}

/// Returns two messages that arrive in reverse order.
fn swapped(features: &[Feature], later: Message) -> Case {
    case(features, [device_message(), later]).waits(0, 1..9).waits(1, 3..8).arrives(1, 8).arrives(0, 9)
}

#[test]
fn message_expires_only_at_its_age_and_is_counted() {
    let expired = Counters { expired: 1, ..Counters::default() };
    let aged = |end| case(&[AgeLimit], [device_message()]).waits(0, 1..end);
    aged(9).counters(expired).accepts();
    aged(8).counters(expired).rejects("lost");
    aged(9).rejects("EXPIRED");

    let expiring = |seconds| Message { expiry: Some(Duration::from_secs(seconds)), ..device_message() };
    dropped(&[], expiring(2)).counters(expired).accepts();
    dropped(&[], expiring(3)).counters(expired).rejects("lost");
}

#[test]
fn purge_excuses_only_what_waits_for_its_device() {
    let purged = |at, device| {
        let case = dropped(&[], device_message()).counters(Counters { purged: 1, ..Counters::default() });
        case.global(at, Purge { device }).global(at, OperationEnded)
    };
    purged(12, Some(0)).accepts();
    for (at, device) in [(5, Some(0)), (15, Some(0)), (12, Some(1)), (12, None)] {
        purged(at, device).rejects("lost");
    }
}

#[test]
fn removal_excuses_a_batch_in_doubt_but_not_the_transmission_queue() {
    let purged = |device, left_queue| {
        let message = Message { route: Route::ToDevice(device), ..device_message() };
        let case = dropped(&[], message).counters(Counters { purged: 1, ..Counters::default() });
        let case = case.stays_in("hq", Location::Queue, 0, 1..left_queue);
        case.global(5, Purge { device: Some(device) }).global(5, OperationEnded)
    };
    purged(REMOVED_DEVICE, 3).accepts();
    purged(REMOVED_DEVICE, 7).rejects("lost");
    purged(0, 3).rejects("lost");
}

#[test]
fn restart_excuses_only_what_is_in_the_system() {
    let message = Message { is_non_persistent: true, ..device_message() };
    let restarted = |at| dropped(&[], message.clone()).global(at, Restart { host: "gateway".to_owned() });
    restarted(12).accepts();
    restarted(5).rejects("lost");
    restarted(15).rejects("lost");
}

#[test]
fn limit_applies_only_while_other_messages_wait() {
    let behind = |end| {
        let case = case(&[DeviceLimit, WhenFullDropOldest], [device_message(), device_message()]);
        case.waits(0, 1..end).arrives(0, end).waits(1, 5..6)
    };
    behind(7).event(1, 6, dead_letter(Reason::Q_FULL)).accepts();
    behind(3).event(1, 6, dead_letter(Reason::Q_FULL)).rejects("without a cause");

    let displaced = Counters { displaced: 1, ..Counters::default() };
    behind(7).counters(displaced).accepts();
    behind(3).counters(displaced).rejects("lost");
}

#[test]
fn byte_limit_counts_only_the_properties_that_a_message_has() {
    let refused = |message: Message, limits| {
        dropped(&[DeviceLimit], message).device_limits(limits).event(0, 12, dead_letter(Reason::Q_FULL))
    };
    let with_four = Message { has_property: true, key: Some(1), result_seconds: Some(3), ..device_message() };
    refused(with_four.clone(), "bytes_max = 800").accepts();
    refused(with_four, "bytes_max = 900").rejects("without a cause");
    refused(device_message(), "bytes_max = 800").rejects("without a cause");
}

#[test]
fn device_refuses_only_until_it_is_enabled() {
    let refused = || {
        let case = dropped(&[], device_message()).event(0, 12, dead_letter(Reason::PUT_INHIBITED));
        case.global(1, RefuseNewMessages { device: 0 })
    };
    refused().accepts();
    refused().global(2, Enabled { device: 0 }).rejects("without a cause");
}

#[test]
fn only_a_message_that_was_put_again_loses_its_place() {
    let plain = || swapped(&[LetterRetries, DeviceLimit], device_message());
    plain().event(0, 5, RetryStarted { device: None }).accepts();
    plain()
        .event(0, 5, RetryStarted { device: None })
        .event(0, 5, RetryFailed { device: None })
        .rejects("overtook");
    plain().event(0, 5, RetryStarted { device: Some(1) }).rejects("overtook");
    plain().event(1, 5, RetryStarted { device: None }).rejects("overtook");

    plain().global(5, ParkedReleased).stays(0, 1..5).stays(0, 5..9).accepts();
    plain().global(5, ParkedReleased).rejects("overtook");
}

#[test]
fn stored_message_is_not_overtaken_by_a_send_or_under_fifo() {
    swapped(&[], Message { is_from_operator: true, ..device_message() }).rejects("overtook");
    swapped(&[Fifo], Message { priority: 5, ..device_message() }).rejects("overtook");
    swapped(&[], Message { priority: 5, ..device_message() }).accepts();
}

#[test]
fn in_doubt_limit_excuses_only_a_copy_that_reached_it() {
    let reported = Message { report: ReportOptions::COD, ..device_message() };
    let stored =
        |message: &Message, end| case(&[InDoubtLimit], [message.clone()]).waits(0, 1..end).arrives(0, 2);
    stored(&reported, 9).event(0, 9, dead_letter(Reason::OUTCOME_PENDING)).accepts();
    stored(&reported, 3).event(0, 3, dead_letter(Reason::OUTCOME_PENDING)).rejects("without a cause");
    stored(&reported, 9).rejects("REPORTS_DROPPED");

    let result = ResultAcknowledged { device: 0, is_applied: true };
    stored(&Message { result_seconds: Some(3), ..device_message() }, 9)
        .event(0, 3, result)
        .rejects("success is lost");
}

#[test]
fn each_missing_summary_needs_a_dropped_report() {
    let message = Message { wants_summary: true, ..device_message() };
    let missing = |reports_dropped| {
        let case = case(&[], [message.clone(), message.clone()]).arrives(0, 1).arrives(1, 2);
        case.counters(Counters { reports_dropped, ..Counters::default() })
    };
    missing(2).accepts();
    missing(1).rejects("REPORTS_DROPPED");
}

#[test]
fn version_is_owed_without_a_record_and_resent_to_one_device() {
    let version = Message { route: Route::ToTills, ..Message::default() };
    let stored = Stored { device: 2 };
    let second = || {
        case(&[], [version.clone(), version.clone()]).waits(0, 1..2).waits(1, 5..9).event(
            1,
            6,
            stored.clone(),
        )
    };
    second().rejects("lost");

    let repeated = |device| {
        let case = second().event(0, 2, stored.clone()).event(1, 8, stored.clone());
        case.event(1, 7, RepeatRequested { device: Some(device) })
    };
    repeated(2).accepts();
    repeated(1).rejects("2 times");
}

#[test]
fn till_without_a_version_or_its_successor_must_be_named() {
    let version =
        Message { route: Route::ToTills, key: Some(TILLS_KEY), is_retained: true, ..Message::default() };
    let replaced = || {
        case(&[], [version.clone(), version.clone()])
            .event(0, 2, Recorded { device: Some(2), state: "replaced".to_owned() })
            .event(1, 3, CancelRequested)
    };
    let violation = "neither it nor a later one";
    replaced().rejects(violation);
    replaced().event(1, 4, Read { device: 2 }).passes(violation);
    let named = Standing { device: 2, has: None, difference: Some("uncovered".to_owned()) };
    replaced().global(4, named).passes(violation);
}

#[test]
fn exit_state_is_committed_once() {
    let host = "gateway";
    let tallied = |count| {
        let case = case(&[ExitState], [device_message()]).global(1, ParkedReleased);
        case.event(0, 9, Tallied { host, count }).global(9, TallySum { host, index: 0, count })
    };
    tallied(1).arrives(0, 2).accepts();
    tallied(0).arrives(0, 2).rejects("not committed");
    tallied(2).arrives(0, 2).rejects("2 times");
    tallied(1).arrives(0, 2).global(9, TallySum { host, index: 0, count: 1 }).rejects("their sum");
    tallied(1)
        .event(0, 2, dead_letter(mqe_exits::STOPPED_BY_MSG_EXIT))
        .rejects("refused, but its exit's state");
}

#[test]
fn park_purge_excuses_only_a_put_that_a_hub_could_never_pass_on() {
    let purged = |features: &[Feature], filler_bytes, at| {
        let route = Route::FromDevice { device: 0, over_http: true, to_unknown_queue: false };
        let parked = dropped(features, Message { route, filler_bytes, ..Message::default() });
        parked.event(0, 11, Accepted).global(at, Purge { device: None }).global(at, OperationEnded)
    };
    let sharded = &[RemoteSource, InvalidMessages, Sharding];
    purged(sharded, OUTBOX_BYTES_MAX, 12).accepts();
    purged(sharded, OUTBOX_BYTES_MAX, 5).rejects("lost");
    purged(sharded, 100, 12).rejects("lost");
    purged(&sharded[..2], OUTBOX_BYTES_MAX, 12).rejects("lost");
}

#[test]
fn only_a_resend_that_waits_for_a_returning_device_becomes_a_letter_for_an_unknown_one() {
    let device = ROAMING_DEVICE;
    let returned = |duplicates, return_started| {
        let first = Message { route: Route::ToDevice(device), ..device_message() };
        let letter = DeadLetter { device: Some(device), reason: Reason::UNKNOWN_REMOTE_Q_MGR };
        case(&[Moves, Deduplication], [first.clone(), Message { duplicates, ..first }])
            .waits(0, 1..2)
            .event(0, 2, Read { device })
            .event(0, 2, Stored { device })
            .waits(1, 10..12)
            .event(1, 12, letter)
            .global(return_started, ReturnStarted)
    };
    returned(Some(0), 11).accepts();
    returned(Some(0), 5).rejects("without a cause");
    returned(None, 11).rejects("without a cause");
}

#[test]
fn message_may_precede_a_scheduled_one_only_if_its_first_segment_was_put_before_that_was_due() {
    let overtaking = |first_segment| {
        let scheduled = Message { not_before: Some(Duration::from_secs(5)), ..device_message() };
        case(&[], [scheduled, device_message()])
            .waits(0, 1..5)
            .stays(0, 5..9)
            .event(1, first_segment, FirstSegmentStarted)
            .waits(1, 7..8)
            .arrives(1, 8)
            .arrives(0, 9)
    };
    overtaking(4).accepts();
    overtaking(6).rejects("1 overtook message 0");
}

#[test]
fn duplicate_has_a_summary_only_if_it_was_parked() {
    let summarized = |is_misspelt, summaries| {
        let second = Message { duplicates: Some(0), wants_summary: true, is_misspelt, ..device_message() };
        let both =
            case(&[Deduplication], [device_message(), second]).waits(0, 1..2).arrives(0, 2).waits(1, 3..4);
        (0..summaries).fold(both, |case, _| case.event(1, 5, Summary))
    };
    summarized(true, 1).accepts();
    summarized(true, 2).rejects("2 summaries");
    summarized(false, 1).rejects("1 summaries");
}

#[test]
fn only_a_success_or_a_resume_ends_the_failure_of_a_pilot() {
    let spread = |remedy| {
        let version = Message {
            route: Route::ToTills,
            has_waves: true,
            result_seconds: Some(40),
            ..Message::default()
        };
        case(&[Rollouts, Results], [version])
            .global(0, JoinRequested { device: 4 })
            .event(0, 2, ResultAcknowledged { device: 0, is_applied: false })
            .event(0, 3, ResultSent { device: 1, is_applied: true })
            .event(0, 4, remedy)
            .event(0, 5, Read { device: 4 })
    };
    let violation = "although a pilot had failed";
    spread(RepeatRequested { device: None }).rejects(violation);
    spread(ResumeRequested).passes(violation);
    spread(ResultSent { device: 0, is_applied: true }).passes(violation);
}
