//! Tests that a pending GET is served when the number of messages in doubt drops below its limit without a
//! request from the device.

use std::time::Duration;

use super::pair::{Decision, Pair, device_name};
use super::to_device::connect_until_get;
use crate::RequestId;

/// Dead-lettering a message frees in-doubt capacity, so the pending GET receives the next message.
#[test]
fn dead_letter_unblocks_pending_get() {
    let mut pair = Pair::with(|settings| settings.in_doubt_max = 1);
    let one = pair.enqueue(1, 0);
    pair.devices[0].decision = Decision::Hold;
    let conn = connect_until_get(&mut pair);
    pair.sync_all();
    let two = pair.enqueue(2, 0);
    pair.turn(|area, now, batch, out| {
        area.get(now, conn, RequestId(60), 4, 1_000, 30_000, batch, out);
        let reason = mq_wire::Reason::UNKNOWN_OBJECT_NAME;
        area.reject(conn, RequestId(61), one, reason, batch, out);
    });
    assert_eq!(pair.in_doubt().into_iter().collect::<Vec<_>>(), [one], "the in-doubt limit is reached");
    pair.advance(Duration::from_secs(1));
    pair.send_pending_report();
    pair.gateway_timeout();
    assert_eq!(pair.in_doubt().into_iter().collect::<Vec<_>>(), [two]);
    // With nothing in doubt and no pending GET, no timer remains.
    pair.turn(|area, now, batch, out| {
        let reason = mq_wire::Reason::UNKNOWN_OBJECT_NAME;
        area.reject(conn, RequestId(62), two, reason, batch, out);
        assert!(area.poll_timeout().is_some_and(|at| at > now.instant));
    });
    pair.send_pending_report();
    assert_eq!(pair.area.poll_timeout(), None);
}

/// An operator's forced removal frees in-doubt capacity, so the pending GET receives the next message.
#[test]
fn forced_removal_unblocks_pending_get() {
    let mut pair = Pair::with(|settings| settings.in_doubt_max = 1);
    let one = pair.enqueue(1, 0);
    pair.devices[0].decision = Decision::Hold;
    let conn = connect_until_get(&mut pair);
    pair.sync_all();
    let two = pair.enqueue(2, 0);
    pair.turn(|area, now, batch, out| area.get(now, conn, RequestId(60), 4, 1_000, 30_000, batch, out));
    pair.advance(Duration::from_secs(1));
    pair.turn(|area, now, batch, _| area.force(now, &device_name(0), one, batch)).unwrap();
    pair.gateway_timeout();
    assert_eq!(pair.in_doubt().into_iter().collect::<Vec<_>>(), [two]);
}
