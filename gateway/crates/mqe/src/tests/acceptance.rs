//! Acceptance tests and real-world scenarios that involve the sessions of one device.

use mq_wire::Reason;

use super::pair::{Decide, Pair, Puts, number_of};
use crate::area::{Counter, NoticeKind, Policy};
use crate::frame::ErrorCode;
use crate::{ConnId, RequestId};

/// Performs the next possible step: carries a few bytes over the link, completes a disk write or drains the
/// outbox. Returns `false` if there is none.
fn step(pair: &mut Pair, conn: ConnId) -> bool {
    let link = &pair.links[&conn];
    if !link.up.is_empty() {
        pair.carry_up(conn, 9);
    } else if !link.down.is_empty() {
        pair.carry_down(conn, 9);
    } else if !pair.device_sync(0) && !pair.sync() {
        if pair.area.puts_waiting() == 0 {
            return false;
        }
        pair.drain(None);
    }
    true
}

/// The crash tests cover faults in the corresponding steps at the remote queue manager.
#[test]
fn acceptance_03_a_cut_or_a_kill_at_any_step_of_pull_and_put_leaves_exactly_one_copy() {
    let faults: [fn(&mut Pair, ConnId); 4] = [
        Pair::gateway_sees_end,
        |pair, _| pair.crash_gateway(),
        |pair, _| pair.crash_device(0),
        |pair, _| {
            pair.crash_gateway();
            pair.crash_device(0);
        },
    ];
    for (kind, puts) in (0..faults.len()).flat_map(|kind| [(kind, Puts::Take), (kind, Puts::Enter)]) {
        for steps in 0.. {
            let mut pair = Pair::new();
            pair.puts = puts;
            pair.give_all(1..=5);
            pair.put(0, 11);
            pair.put(0, 12);
            pair.settle();
            let conn = pair.connect(0);
            if !(0..steps).all(|_| step(&mut pair, conn)) {
                assert!(steps > 100, "{steps}");
                break;
            }
            faults[kind](&mut pair, conn);
            pair.give_up(0);
            pair.settle();
            let conn = pair.connect(0);
            while step(&mut pair, conn) {}
            let found = (pair.have(0), pair.in_mq(), pair.counted([Counter::Delivered, Counter::PutTaken]));
            assert_eq!(
                found,
                (vec![1, 2, 3, 4, 5], vec![11, 12], [5, 2]),
                "fault {kind}, {puts:?}, step {steps}"
            );
        }
    }
}

#[test]
fn acceptance_12_p53_of_two_devices_with_one_name_the_newest_wins_for_good() {
    let mut pair = Pair::new();
    let unconfirmed = pair.give(1, 0);
    pair.visit(Decide::Hold);
    let twin = pair.add_device(0);
    pair.connect(twin);
    pair.settle();
    pair.give(2, 0);
    pair.settle();
    assert_eq!((pair.ended_with(0), pair.devices[0].held.len()), (Some(ErrorCode::FENCED), 1));
    let notice = pair.area.take_notices().find(|notice| notice.kind == NoticeKind::PossiblyBoth).unwrap();
    assert!(notice.text.ends_with(&format!(": {}", unconfirmed.id)), "{notice:?}");
    // The older device is refused, so the two do not keep fencing each other.
    pair.visit(Decide::Store);
    assert_eq!((pair.ended_with(0), pair.ended_with(twin)), (Some(ErrorCode::INCARNATION), None));
    assert_eq!((pair.have(0), pair.have(twin)), (vec![], vec![1, 2]));
    pair.crash_gateway();
    assert_eq!(pair.counted([Counter::Takeover, Counter::PossiblyBoth, Counter::Delivered]), [1, 1, 2]);
}

#[test]
fn a_device_neither_gets_nor_settles_the_messages_of_another() {
    let mut pair = Pair::under(Policy { releases_max: 1, ..Policy::default() });
    let uids: Vec<_> = (1..=6).map(|number| pair.give(number, 0)).collect();
    pair.visit(Decide::Hold);
    let (before, other) = (pair.view(), pair.add_device(1));
    let conn = pair.connect(other);
    pair.settle();
    let mut answers = |uid| {
        let (request, mut out) = (RequestId(9), Vec::new());
        pair.turn(|area, now, batch, _| {
            area.confirm(now, conn, request, &[uid], batch, &mut out);
            area.reject(conn, request, uid, Reason::FORMAT_ERROR, batch, &mut out);
            area.release(now, conn, request, uid, batch, &mut out);
        });
        format!("{out:?}").replace(&format!("{uid:?}"), "")
    };
    // The responses are the same as for an unknown uid, so they do not reveal that the messages exist.
    let for_nothing = answers(crate::Uid { id: store::Id::new(1, 9_999), ..uids[0] });
    assert!(uids.iter().all(|uid| answers(*uid) == for_nothing));
    assert_eq!((pair.view(), pair.have(other)), (before, vec![]));
}

#[test]
fn p47_a_long_backlog_comes_whole_and_in_order() {
    let mut pair = Pair::new();
    // More messages than may be in doubt at once.
    let count = pair.settings.in_doubt_max + 500;
    pair.give_all(0..count);
    assert!(pair.area.index_bytes() < 25 * u64::from(count));
    (pair.devices[0].settings.window_messages, pair.devices[0].settings.confirm_batch) = (100, 100);
    pair.visit(Decide::Store);
    assert_eq!(pair.have(0), Vec::from_iter(0..count));
}

#[test]
fn p56_rejected_messages_free_their_room_and_delayed_ones_come_back() {
    let mut pair = Pair::under(Policy { messages_max: 10, ..Policy::default() });
    pair.give_all(1..=10);
    pair.devices[0].settings.window_messages = 10;
    pair.visit(Decide::Hold);
    let side = &mut pair.devices[0];
    for (uid, _, payload) in side.held.drain(..5) {
        match number_of(&payload) {
            1..=3 => side.machine.reject(pair.time, uid, Reason::FORMAT_ERROR),
            _ => side.machine.defer(pair.time, uid, std::time::Duration::from_secs(5)),
        }
    }
    pair.act(0);
    pair.settle();
    assert_eq!((pair.dead_letters(), pair.give_all(11..=14)), (3, 1));
    pair.devices[0].decide = Decide::Store;
    pair.decide_held(0);
    pair.after(4);
    pair.after(1);
    assert_eq!(pair.have(0), [6, 7, 8, 9, 10, 11, 12, 13, 4, 5]);
}

#[test]
fn p57_after_a_drop_the_unconfirmed_come_first_within_their_priority() {
    for (fifo, expected) in [(false, [2, 4, 6, 1, 3, 5]), (true, [1, 2, 3, 4, 5, 6])] {
        let mut pair = Pair::under(Policy { fifo, ..Policy::default() });
        for number in 1..=6 {
            pair.give(number, if number % 2 == 0 { 7 } else { 0 });
            pair.visit(Decide::Hold);
        }
        pair.crash_gateway();
        pair.visit(Decide::Store);
        assert_eq!(pair.have(0), expected);
    }
}

#[test]
fn p58_what_was_in_flight_comes_again_and_lost_links_poison_nothing() {
    let mut pair = Pair::under(Policy { releases_max: 1, ..Policy::default() });
    let uids: Vec<_> = (1..=4).map(|number| pair.give(number, 0)).collect();
    // After a restart, the gateway knows that the messages were sent, but not how many times.
    for (kill, deliveries) in [(false, 1), (true, 2), (false, 3), (false, 4)] {
        if kill {
            pair.crash_gateway();
        }
        pair.visit(Decide::Hold);
        assert_eq!(Vec::from_iter(pair.devices[0].held.iter().map(|(uid, ..)| *uid)), uids);
        assert!(pair.area.messages(&pair.view().name).unwrap().all(|view| view.deliveries == deliveries));
    }
    assert_eq!(pair.counted([Counter::DeadLettered, Counter::PossiblyBoth]), [0, 0]);
}
