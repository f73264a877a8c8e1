//! Tests of RESUME, which settles the messages that were in doubt when a connection ended.

use super::*;

#[test]
fn resume_repeats_unacknowledged_refusals() {
    for is_reject_lost in [true, false] {
        let mut pair = Pair::new();
        pair.enqueue(1, 0);
        pair.devices[0].decision = Decision::Reject;
        let conn = connect_until_get(&mut pair);
        pair.sync_all();
        pair.transmit_to_device(conn, 1000);
        while pair.device_sync(0) {}
        if !is_reject_lost {
            pair.transmit_to_gateway(conn, 1000);
        }
        pair.close_at_gateway(conn);
        pair.crash_device(0);
        pair.crash_gateway();
        pair.devices[0].decision = Decision::Store;
        pair.connect(0);
        pair.run_until_idle();
        assert_eq!((pair.received(0).len(), pair.dead_letters()), (0, 1));
        assert!(pair.devices[0].endpoint.is_settled());
    }
}

#[test]
fn resume_settles_all_in_doubt_messages() {
    let mut pair = Pair::new();
    for number in 1..=4 {
        pair.enqueue(number, 0);
    }
    let conn = connect_until_get(&mut pair);
    pair.sync_all();
    pair.devices[0].decision = Decision::Hold;
    pair.transmit_to_device(conn, 10_000);
    // Two of the four messages are stored when the connection is lost.
    pair.devices[0].decision = Decision::Store;
    pair.apply_decision(0);
    pair.device_sync(0);
    pair.device_sync(0);
    pair.crash_device(0);
    pair.close_at_gateway(conn);
    assert_eq!(pair.view().in_doubt, 4);
    pair.devices[0].decision = Decision::Hold;
    connect_until_get(&mut pair);
    pair.sync_all();
    assert_eq!(pair.view().counters.get(Counter::Delivered), 2);
    assert_eq!(pair.view().in_doubt, 2, "the other two are sent again");
    let again: Vec<u8> = pair.area.messages(&device_name(0)).unwrap().map(|view| view.deliveries).collect();
    assert_eq!(again, [2, 2], "marked as sent before");
    pair.crash_gateway();
    connect_until_get(&mut pair);
    let again: Vec<u8> = pair.area.messages(&device_name(0)).unwrap().map(|view| view.deliveries).collect();
    assert_eq!(again, [2, 2], "marked as sent before, even after a restart");
    pair.devices[0].decision = Decision::Store;
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1, 2, 3, 4]);
    assert_eq!(pair.ledger.check(&[], true), []);
}

#[test]
fn resume_clears_high_water_mark() {
    let mut pair = Pair::with(|settings| settings.limits.window_messages_max = 1);
    let (one, two) = (expiring_message(&pair, 1, 0), expiring_message(&pair, 2, 9));
    pair.offer(device_name(0), &one).unwrap();
    pair.sync_all();
    let conn = connect_until_get(&mut pair);
    pair.sync_all();
    pair.close_at_gateway(conn);
    // RESUME shows that the device never received the first message. The second is then sent instead.
    pair.offer(device_name(0), &two).unwrap();
    pair.sync_all();
    connect_until_get(&mut pair);
    pair.sync_all();
    pair.crash_gateway();
    let two = pair.ledger.uid(2).unwrap();
    assert_eq!(pair.in_doubt().into_iter().collect::<Vec<_>>(), [two]);
    sweep(&mut pair);
    assert_eq!(
        pair.view().counters.get(Counter::Expired),
        1,
        "the first message is not in doubt, so it expires"
    );
}

#[test]
fn resume_clears_high_water_mark_durably() {
    let mut pair = Pair::new();
    let message = expiring_message(&pair, 1, 0);
    pair.offer(device_name(0), &message).unwrap();
    pair.sync_all();
    let old = connect_until_get(&mut pair);
    pair.sync_all();
    pair.close_at_device(0);
    pair.close_at_gateway(old);
    assert_eq!(pair.view().in_doubt, 1);
    // The device resumes, but sends no GET.
    let (incarnation, last_session) = {
        let state = pair.devices[0].endpoint.state();
        (state.incarnation, state.session)
    };
    let hello = hello(incarnation, last_session);
    pair.turn(|area, _, batch, out| {
        area.hello(ConnId(100), RequestId(1), &hello, batch, out);
        area.resume(ConnId(100), RequestId(2), &[], &[], batch, out);
    });
    pair.sync_all();
    pair.crash_gateway();
    assert_eq!((pair.view().in_doubt, pair.view().waiting), (0, 1));
    sweep(&mut pair);
    assert_eq!(pair.view().counters.get(Counter::Expired), 1, "the message is not in doubt, so it expires");
}
