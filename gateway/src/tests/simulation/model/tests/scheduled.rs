//! Shows that a scheduled message counts as put at its due time, and belongs to its device until then.

use super::history::case;
use super::*;
use crate::tests::simulation::scenario::ROAMING_DEVICE;

fn scheduled(seconds: u64) -> Message {
    Message { not_before: Some(Duration::from_secs(seconds)), ..device_message() }
}

#[test]
fn message_enters_at_its_time() {
    let arriving = |at| case(&[], [scheduled(5)]).waits(0, 1..at).arrives(0, at);
    arriving(5).accepts();
    arriving(4).rejects("before its time");
    arriving(9).rejects("waited without a cause");
    arriving(9).global(4, Event::Restart { host: "gateway".to_owned() }).accepts();
    case(&[], [scheduled(5)]).waits(0, 1..5).rejects("lost");
}

#[test]
fn messages_arrive_in_order_of_due_time() {
    let both = || case(&[], [scheduled(6), scheduled(5)]).waits(0, 1..6).waits(1, 2..6);
    both().arrives(1, 7).arrives(0, 8).accepts();
    both().arrives(0, 7).arrives(1, 8).rejects("0 overtook message 1");
}

#[test]
fn messages_with_one_time_arrive_in_order_of_their_puts() {
    let both = || case(&[], [scheduled(5), scheduled(5)]).waits(0, 1..5).waits(1, 2..5);
    both().arrives(0, 6).arrives(1, 7).accepts();
    both().arrives(1, 6).arrives(0, 7).rejects("1 overtook message 0");
}

#[test]
fn due_message_waits_only_while_a_backlog_with_an_overdue_one_arrives() {
    let waiting = |first: Message, last_taken: u64, entered: u64| {
        let held = case(&[], [scheduled(5), first, device_message()]).waits(0, 1..entered);
        let put = held.event(1, 2, Event::SendStarted).event(2, 3, Event::SendStarted);
        let taken = put.stays(1, 6..7).stays(2, last_taken..entered);
        taken.arrives(1, 7).arrives(2, entered).arrives(0, entered)
    };
    waiting(scheduled(4), 11, 12).accepts();
    waiting(device_message(), 11, 12).rejects("waited without a cause");
    waiting(scheduled(4), 7, 12).rejects("waited without a cause");
    waiting(scheduled(4), 17, 18).rejects("waited without a cause");
}

#[test]
fn only_a_message_that_was_put_before_the_due_time_may_overtake() {
    let overtaking = |put| {
        case(&[], [scheduled(5), device_message()])
            .waits(0, 1..7)
            .waits(1, put..7)
            .arrives(1, 7)
            .arrives(0, 8)
    };
    overtaking(4).accepts();
    overtaking(6).rejects("overtook");
}

#[test]
fn purge_covers_scheduled_message() {
    let purged = |device, at| {
        let emptied = Event::Emptied { device, started: Duration::from_secs(at), is_purge: true };
        case(&[], [scheduled(5)]).waits(0, 2..5).global(at, emptied).arrives(0, 5)
    };
    purged(0, 3).rejects("survived");
    purged(0, 1).accepts();
    purged(1, 3).accepts();
}

#[test]
fn message_follows_its_device() {
    let message = Message { route: Route::ToDevice(ROAMING_DEVICE), ..scheduled(9) };
    let leaving = |at| {
        let case = case(&[Feature::Moves], [message.clone()]).waits(0, 1..at).event(
            0,
            9,
            Event::Stored { device: ROAMING_DEVICE },
        );
        case.global(2, Event::ScheduleMoved)
    };
    leaving(3).accepts();
    leaving(9).rejects("did not move");
    for event in [Event::ReturnStarted, Event::PeerLinkBroken] {
        leaving(9).global(3, event.clone()).accepts();
        leaving(9).global(6, event).rejects("did not move");
    }
}

#[test]
fn message_that_followed_its_device_may_overtake_only_a_later_arrival() {
    let device = ROAMING_DEVICE;
    let overtaking = |requested| {
        let messages = [9, 8].map(|due| Message { route: Route::ToDevice(device), ..scheduled(due) });
        let held = case(&[Feature::Moves], messages).waits(0, 1..9).waits(1, 4..9);
        let delivered = (0..2).fold(held, |case, message| {
            case.event(message, 10, Event::Read { device }).event(message, 10, Event::Stored { device })
        });
        delivered.global(requested, Event::ScheduleMoveRequested)
    };
    overtaking(3).accepts();
    overtaking(5).rejects("0 overtook message 1");
}

#[test]
fn message_may_be_overtaken_only_while_it_is_at_the_peer_that_its_device_has_left() {
    let device = ROAMING_DEVICE;
    let overtaken = |device_returns, message_returns| {
        let messages = [scheduled(9), device_message()]
            .map(|message| Message { route: Route::ToDevice(device), ..message });
        let moved = case(&[Feature::Moves], messages)
            .waits(0, 1..3)
            .global(2, Event::ScheduleMoveRequested)
            .stays_at("east", 0, 3..message_returns);
        let returned =
            moved.global(device_returns, Event::ReturnStarted).stays(0, message_returns..14).waits(1, 11..14);
        [1, 0].into_iter().fold(returned, |case, message| {
            case.event(message, 14, Event::Read { device }).event(message, 14, Event::Stored { device })
        })
    };
    overtaken(8, 13).accepts();
    overtaken(8, 13).stays_at("east", 1, 14..15).accepts();
    overtaken(8, 13).stays_at("east", 1, 12..13).rejects("1 overtook message 0");
    let departed = |at| overtaken(8, 13).global(at, Event::DepartureStarted).stays_at("east", 1, 12..13);
    departed(11).accepts();
    departed(7).rejects("1 overtook message 0");
    departed(13).rejects("1 overtook message 0");
    overtaken(8, 10).rejects("1 overtook message 0");
    overtaken(12, 13).rejects("1 overtook message 0");
}

#[test]
fn refusal_follows_the_undelivered_rule() {
    let refused = |rule| {
        case(&[rule], [scheduled(5)]).waits(0, 1..5).global(2, Event::RefuseNewMessages { device: 0 }).event(
            0,
            5,
            dead_letter(Reason::PUT_INHIBITED),
        )
    };
    let recorded = |rule| {
        refused(rule).event(0, 6, Event::Recorded { device: Some(0), state: "dead_lettered".to_owned() })
    };
    refused(Feature::FleetRule).rejects("its record lacks its dead letter");
    recorded(Feature::FleetRule).accepts();
    recorded(Feature::CompatRule).rejects("against the undelivered rule");
}
