//! Acceptance tests and real-world scenarios that involve the sessions of one device.

use mq_wire::Reason;

use super::pair::{Decision, Pair, PutMode, message_number};
use crate::area::{Counter, NoticeKind, Policy};
use crate::frame::ErrorCode;
use crate::{ConnId, RequestId};

/// Performs the next possible step: carries a few bytes over the link, completes a disk write or drains the
/// outbox. Returns `false` if there is none.
fn step(pair: &mut Pair, conn: ConnId) -> bool {
    let link = &pair.links[&conn];
    if !link.to_gateway.is_empty() {
        pair.transmit_to_gateway(conn, 9);
    } else if !link.to_device.is_empty() {
        pair.transmit_to_device(conn, 9);
    } else if !pair.device_sync(0) && !pair.sync() {
        if pair.area.puts_waiting() == 0 {
            return false;
        }
        pair.complete_outbox_entry(None);
    }
    true
}

/// Faults at the remote queue manager are not injected here, because the crash tests cover them.
#[test]
fn fault_at_any_step_leaves_one_copy() {
    let faults: [fn(&mut Pair, ConnId); 4] = [
        Pair::close_at_gateway,
        |pair, _| pair.crash_gateway(),
        |pair, _| pair.crash_device(0),
        |pair, _| {
            pair.crash_gateway();
            pair.crash_device(0);
        },
    ];
    for (kind, put_mode) in
        (0..faults.len()).flat_map(|kind| [(kind, PutMode::Accept), (kind, PutMode::Outbox)])
    {
        for steps in 0.. {
            let mut pair = Pair::new();
            pair.put_mode = put_mode;
            pair.enqueue_all(1..=5);
            pair.put(0, 11);
            pair.put(0, 12);
            pair.run_until_idle();
            let conn = pair.connect(0);
            if !(0..steps).all(|_| step(&mut pair, conn)) {
                assert!(steps > 100, "{steps}");
                break;
            }
            faults[kind](&mut pair, conn);
            pair.close_at_device(0);
            pair.run_until_idle();
            let conn = pair.connect(0);
            while step(&mut pair, conn) {}
            let found = (
                pair.received(0),
                pair.messages_in_mq(),
                pair.counters([Counter::Delivered, Counter::PutTaken]),
            );
            assert_eq!(
                found,
                (vec![1, 2, 3, 4, 5], vec![11, 12], [5, 2]),
                "fault {kind}, {put_mode:?}, step {steps}"
            );
        }
    }
}

#[test]
fn newest_device_with_duplicate_name_wins() {
    let mut pair = Pair::new();
    let unconfirmed = pair.enqueue(1, 0);
    pair.reconnect(Decision::Hold);
    let twin = pair.add_device(0);
    pair.connect(twin);
    pair.run_until_idle();
    pair.enqueue(2, 0);
    pair.run_until_idle();
    assert_eq!((pair.close_code(0), pair.devices[0].undecided.len()), (Some(ErrorCode::FENCED), 1));
    let notice = pair.area.take_notices().find(|notice| notice.kind == NoticeKind::PossiblyBoth).unwrap();
    assert!(notice.text.ends_with(&format!(": {}", unconfirmed.id)), "{notice:?}");
    // The older device is refused, so the two do not keep fencing each other.
    pair.reconnect(Decision::Store);
    assert_eq!((pair.close_code(0), pair.close_code(twin)), (Some(ErrorCode::INCARNATION), None));
    assert_eq!((pair.received(0), pair.received(twin)), (vec![], vec![1, 2]));
    pair.crash_gateway();
    assert_eq!(pair.counters([Counter::Takeover, Counter::PossiblyBoth, Counter::Delivered]), [1, 1, 2]);
}

#[test]
fn device_cannot_access_other_devices_messages() {
    let mut pair = Pair::with_policy(Policy { releases_max: 1, ..Policy::default() });
    let uids: Vec<_> = (1..=6).map(|number| pair.enqueue(number, 0)).collect();
    pair.reconnect(Decision::Hold);
    let (before, other) = (pair.view(), pair.add_device(1));
    let conn = pair.connect(other);
    pair.run_until_idle();
    let mut responses = |uid| {
        let (request, mut out) = (RequestId(9), Vec::new());
        pair.turn(|area, now, batch, _| {
            area.confirm(now, conn, request, &[uid], batch, &mut out);
            area.reject(conn, request, uid, Reason::FORMAT_ERROR, batch, &mut out);
            area.release(now, conn, request, uid, batch, &mut out);
        });
        format!("{out:?}").replace(&format!("{uid:?}"), "")
    };
    // The responses are the same as for an unknown uid, so they do not reveal that the messages exist.
    let for_unknown_uid = responses(crate::Uid { id: store::Id::new(1, 9_999), ..uids[0] });
    assert!(uids.iter().all(|uid| responses(*uid) == for_unknown_uid));
    assert_eq!((pair.view(), pair.received(other)), (before, vec![]));
}

#[test]
fn long_backlog_is_delivered_in_order() {
    let mut pair = Pair::new();
    // More messages than may be in doubt at once.
    let count = pair.settings.in_doubt_max + 500;
    pair.enqueue_all(0..count);
    assert!(pair.area.index_bytes() < 25 * u64::from(count));
    (pair.devices[0].settings.window_messages, pair.devices[0].settings.confirm_batch) = (100, 100);
    pair.reconnect(Decision::Store);
    assert_eq!(pair.received(0), Vec::from_iter(0..count));
}

#[test]
fn reject_frees_capacity_and_defer_redelivers() {
    let mut pair = Pair::with_policy(Policy { messages_max: 10, ..Policy::default() });
    pair.enqueue_all(1..=10);
    pair.devices[0].settings.window_messages = 10;
    pair.reconnect(Decision::Hold);
    let side = &mut pair.devices[0];
    for (uid, _, payload) in side.undecided.drain(..5) {
        match message_number(&payload) {
            1..=3 => side.endpoint.reject(pair.time, uid, Reason::FORMAT_ERROR),
            _ => side.endpoint.defer(pair.time, uid, std::time::Duration::from_secs(5)),
        }
    }
    pair.run_device(0);
    pair.run_until_idle();
    assert_eq!((pair.dead_letters(), pair.enqueue_all(11..=14)), (3, 1));
    pair.devices[0].decision = Decision::Store;
    pair.apply_decision(0);
    pair.run_for(4);
    pair.run_for(1);
    assert_eq!(pair.received(0), [6, 7, 8, 9, 10, 11, 12, 13, 4, 5]);
}

#[test]
fn unconfirmed_messages_stay_first_within_priority() {
    for (fifo, expected) in [(false, [2, 4, 6, 1, 3, 5]), (true, [1, 2, 3, 4, 5, 6])] {
        let mut pair = Pair::with_policy(Policy { fifo, ..Policy::default() });
        for number in 1..=6 {
            pair.enqueue(number, if number % 2 == 0 { 7 } else { 0 });
            pair.reconnect(Decision::Hold);
        }
        pair.crash_gateway();
        pair.reconnect(Decision::Store);
        assert_eq!(pair.received(0), expected);
    }
}

#[test]
fn disconnects_redeliver_without_dead_lettering() {
    let mut pair = Pair::with_policy(Policy { releases_max: 1, ..Policy::default() });
    let uids: Vec<_> = (1..=4).map(|number| pair.enqueue(number, 0)).collect();
    // After a restart, the gateway knows that the messages were sent, but not how many times.
    for (crashes, deliveries) in [(false, 1), (true, 2), (false, 3), (false, 4)] {
        if crashes {
            pair.crash_gateway();
        }
        pair.reconnect(Decision::Hold);
        assert_eq!(Vec::from_iter(pair.devices[0].undecided.iter().map(|(uid, ..)| *uid)), uids);
        assert!(pair.area.messages(&pair.view().name).unwrap().all(|view| view.deliveries == deliveries));
    }
    assert_eq!(pair.counters([Counter::DeadLettered, Counter::PossiblyBoth]), [0, 0]);
}
