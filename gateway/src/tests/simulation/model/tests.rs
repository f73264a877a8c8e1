//! Shows that the model accepts correct histories and rejects each kind of fault.

mod excuses;
mod history;
mod scheduled;

use std::time::Duration;

use mq_wire::{Reason, ReportOptions};

use super::*;
use crate::tests::simulation::history::Location;
use crate::tests::simulation::scenario::{Device, Protocol, SecondaryHttp};
use crate::tests::simulation::workload::Reaction;

const STORED: Event = Event::Stored { device: 0 };
const READ: Event = Event::Read { device: 0 };

fn device_message() -> Message {
    Message { route: Route::ToDevice(0), ..Message::default() }
}

fn dead_letter(reason: Reason) -> Event {
    Event::DeadLetter { device: Some(0), reason }
}

fn scenario(messages: &[Message], features: &[Feature], limits: &str) -> Scenario {
    let mut scenario = Scenario::default();
    scenario.features.extend(features);
    scenario.limits[0].devices = limits.to_owned();
    scenario.devices =
        vec![Device { protocol: Protocol::Native, secondary_http: SecondaryHttp::No, link_rate: None }; 6];
    scenario.messages =
        messages.iter().zip(0..).map(|(message, number)| Message { number, ..message.clone() }).collect();
    scenario
}

fn violations(
    messages: &[Message],
    features: &[Feature],
    events: &[(usize, Event)],
    counters: Counters,
) -> String {
    let entry = |(number, event): &(usize, Event)| Entry {
        at: Duration::ZERO,
        message: Some(*number),
        event: event.clone(),
    };
    let history: Vec<Entry> = events.iter().map(entry).collect();
    violations_in(&scenario(messages, features, "bytes_max = 1"), &history, counters)
}

fn violations_in(scenario: &Scenario, history: &[Entry], counters: Counters) -> String {
    let mut stored: Vec<_> =
        history.iter().filter(|entry| matches!(entry.event, Event::Stored { .. })).collect();
    stored.dedup_by_key(|entry| (entry.message, entry.event.clone()));
    let found = check(
        scenario,
        history,
        Counters { delivered: stored.len() as u64, ..counters },
        &mut Excuses::default(),
    );
    found.into_iter().map(|violation| violation.text).collect::<Vec<_>>().join("; ")
}

/// Checks the history of one message. An empty `expected` means that there is no violation.
#[track_caller]
fn assert_violation(
    message: &Message,
    features: &[Feature],
    events: &[Event],
    counters: Counters,
    expected: &str,
) {
    let events: Vec<_> = events.iter().map(|event| (0, event.clone())).collect();
    let found = violations(std::slice::from_ref(message), features, &events, counters);
    assert!(
        found.contains(expected) && found.is_empty() == expected.is_empty(),
        "{found:?}, not {expected:?}"
    );
}

#[test]
fn message_needs_exactly_one_outcome() {
    let check = |features: &[Feature], events: &[Event], expected| {
        assert_violation(&device_message(), features, events, Counters::default(), expected);
    };
    let limit = &[Feature::DeviceLimit];
    check(&[], &[STORED], "");
    check(limit, &[dead_letter(Reason::Q_FULL)], "");
    check(&[], &[], "lost");
    check(&[], &[STORED, STORED], "2 times");
    check(&[], &[STORED, Event::Read { device: 1 }], "wrong device");
    check(&[], &[dead_letter(Reason::Q_FULL)], "without a cause");
    check(&[], &[dead_letter(Reason::BACKOUT_THRESHOLD_REACHED)], "without a cause");
    check(limit, &[STORED, dead_letter(Reason::Q_FULL)], "both delivered and dead-lettered");
    check(limit, &[dead_letter(Reason::Q_FULL), dead_letter(Reason::Q_FULL)], "several dead letters");
    check(&[], &[Event::Accepted, STORED], "before it was durable");
    let poison = Message { reaction: Reaction::Crash, ..device_message() };
    assert_violation(
        &poison,
        &[],
        &[dead_letter(Reason::BACKOUT_THRESHOLD_REACHED)],
        Counters::default(),
        "",
    );
}

#[test]
fn each_class_member_needs_an_outcome() {
    let [first, second, third] = [0, 1, 2].map(|device| Event::Stored { device });
    let (message, none) = (Message::default(), Counters::default());
    assert_violation(&message, &[], &[first.clone(), second.clone(), third], none, "");
    assert_violation(&message, &[], &[first, second], none, "lost");
}

#[test]
fn unobserved_outcome_must_be_counted() {
    let drop_oldest = &[Feature::DeviceLimit, Feature::WhenFullDropOldest];
    assert_violation(
        &device_message(),
        drop_oldest,
        &[],
        Counters { displaced: 1, ..Counters::default() },
        "",
    );
    assert_violation(
        &device_message(),
        drop_oldest,
        &[],
        Counters { purged: 1, ..Counters::default() },
        "DISPLACED",
    );
}

#[test]
fn report_arrives_once_or_is_counted() {
    let (message, report) =
        (Message { report: ReportOptions::COD, ..device_message() }, Event::Report(ReportKind::Delivery));
    let (none, dropped) = (Counters::default(), Counters { reports_dropped: 1, ..Counters::default() });
    assert_violation(&message, &[], &[STORED, report.clone()], none, "");
    assert_violation(&message, &[], &[STORED], dropped, "");
    assert_violation(&message, &[], &[STORED], none, "REPORTS_DROPPED");
    assert_violation(&message, &[], &[STORED, report.clone(), report.clone()], none, "2 Delivery reports");
    assert_violation(&device_message(), &[], &[STORED, report], none, "1 Delivery reports");

    let naming = |device| [STORED, Event::Report(ReportKind::Delivery), Event::ReportedDelivered { device }];
    for (device, expected) in [(Some(0), ""), (Some(1), "wrong device"), (None, "no device")] {
        assert_violation(&message, &[], &naming(device), none, expected);
    }

    let returned =
        Message { report: ReportOptions::EXCEPTION | ReportOptions::DISCARD_MSG, ..device_message() };
    assert_violation(&returned, &[Feature::DeviceLimit], &[Event::Report(ReportKind::Exception)], none, "");
    assert_violation(&returned, &[Feature::DeviceLimit], &[], dropped, "lost");
}

#[test]
fn only_higher_priority_may_overtake() {
    let swapped = [(1, READ), (1, STORED), (0, READ), (0, STORED)];
    let check = |later| violations(&[device_message(), later], &[], &swapped, Counters::default());
    assert_eq!(check(device_message()), "ToDevice(0): message 1 overtook message 0");
    assert_eq!(check(Message { priority: 1, ..device_message() }), "");
}

#[test]
fn device_put_outcome_matches_response() {
    let route = Route::FromDevice { device: 0, over_http: false, to_unknown_queue: false };
    let written = Event::Written { host: "gateway", id: store::Id::from_u64(1), location: Location::Queue };
    let check = |events: &[Event], expected| {
        let events = [std::slice::from_ref(&written), events].concat();
        assert_violation(
            &Message { route, ..Message::default() },
            &[],
            &events,
            Counters::default(),
            expected,
        );
    };
    check(&[Event::Accepted, Event::Retrieved], "");
    check(&[Event::StoppedByExit, Event::Refused], "");
    check(&[Event::Accepted], "lost");
    check(&[Event::Accepted, Event::Retrieved, Event::Retrieved], "2 times");
    check(&[Event::Refused], "without a cause");
    check(&[Event::StoppedByExit, Event::Refused, Event::Retrieved], "both refused and accepted");
}

#[test]
fn record_must_agree_with_device() {
    let message = Message { key: Some(1), ..device_message() };
    let recorded = |state: &str| Event::Recorded { device: Some(0), state: state.to_owned() };
    for (events, expected) in [
        (vec![STORED, recorded("delivered")], ""),
        (vec![Event::CancelRequested, recorded("cancelled")], ""),
        (vec![STORED], "lacks a delivery"),
        (
            vec![Event::LetterCancelled { device: 0 }, STORED, recorded("delivered")],
            "a cancelled dead letter",
        ),
        (vec![STORED, recorded("delivered"), recorded("dead_lettered")], "still counts as a dead letter"),
        (vec![recorded("dead_lettered")], "but has none"),
        (vec![recorded("delivered")], "claims a delivery"),
        (vec![recorded("cancelled")], "nobody cancelled"),
        (vec![recorded("replaced")], "not by a newer version"),
        (vec![STORED, Event::CancelRequested, recorded("cancelled")], "stored a withdrawn copy"),
        (vec![STORED, recorded("delivered"), Event::Summary], "1 summaries"),
    ] {
        assert_violation(&message, &[], &events, Counters::default(), expected);
    }
}

#[test]
fn discarded_copy_is_not_a_dead_letter() {
    let message = Message { report: ReportOptions::DISCARD_MSG, ..device_message() };
    for (state, expected) in [("discarded", ""), ("dead_lettered", "but has none")] {
        let recorded = Event::Recorded { device: Some(0), state: state.to_owned() };
        assert_violation(&message, &[Feature::DeviceLimit], &[recorded], Counters::default(), expected);
    }
}

#[test]
fn only_a_hopeless_or_chosen_message_may_be_set_aside() {
    let letter = dead_letter(mqe_exits::STOPPED_BY_MSG_EXIT);
    let check = |exit, events: &[Event], expected| {
        let message = Message { exit, ..device_message() };
        assert_violation(&message, &[Feature::Blockers], events, Counters::default(), expected);
    };
    check(ExitAction::RetryForever, &[Event::RetriedByExit, letter.clone()], "");
    check(ExitAction::Retry(2), &[Event::RetriedByExit, Event::SetAsideEarly, letter.clone()], "");
    check(ExitAction::Retry(2), &[Event::RetriedByExit, letter], "without a cause");
    check(ExitAction::Pass, &[dead_letter(Reason::MSG_TOO_BIG_FOR_Q)], "without a cause");
    check(ExitAction::RetryForever, &[Event::RetriedByExit], "lost");
    check(ExitAction::RetryForever, &[dead_letter(Reason::BACKOUT_THRESHOLD_REACHED)], "without a cause");
}

#[test]
fn message_stays_discarded_when_its_report_is_set_aside() {
    let message = Message { report: ReportOptions::DISCARD_MSG, ..device_message() };
    let letter = dead_letter(mqe_exits::STOPPED_BY_MSG_EXIT);
    for (event, expected) in [(Event::SetAsideEarly, ""), (Event::LetterSetAside, "despite MQRO_DISCARD_MSG")]
    {
        assert_violation(&message, &[], &[event, letter.clone()], Counters::default(), expected);
    }
}

#[test]
fn split_message_has_either_a_letter_or_parts() {
    let original = Message { exit: ExitAction::Split(1), ..device_message() };
    let messages = [original, Message { is_emitted: true, ..device_message() }];
    let check = |events: &[(usize, Event)]| violations(&messages, &[], events, Counters::default());
    let set_aside = (0, Event::SetAsideEarly);
    let letter = (0, dead_letter(mqe_exits::STOPPED_BY_MSG_EXIT));
    assert_eq!(check(&[set_aside.clone(), letter.clone()]), "");
    assert!(check(&[set_aside.clone(), letter, (1, STORED)]).contains("another outcome"));
    assert!(check(&[set_aside]).contains("lost"));
}
