//! Tests of a full disk: new work is refused, queues keep draining, and work resumes in order afterwards
//! (store.md#a-full-or-failing-disk).

use std::time::Duration;

use mq_wire::Reason;
use store::DiskSpace;

use super::pair::{Decision, Pair, PutMode, device_name, message};
use crate::area::{AreaEffect, Counter, EnqueueError, OnboardError};
use crate::frame::{ErrorCode, Frame, Hello};
use crate::{ConnId, RequestId};

fn wait_for_retry(pair: &mut Pair) {
    pair.advance(Duration::from_secs(3));
    pair.device_timeout(0);
    pair.run_until_idle();
}

#[test]
fn new_messages_are_refused_temporarily() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    pair.area.set_disk_space(DiskSpace::Short);
    for device in [0, 1] {
        let refused = pair.offer(device_name(device), &message(2, 0)).unwrap_err();
        assert_eq!(refused, EnqueueError::NoRoom { device: device_name(device) });
        assert_eq!((refused.reason(), refused.is_temporary()), (Reason::STORAGE_MEDIUM_FULL, true));
    }
    // An invalid message is also refused only temporarily, because a permanent refusal would need disk space
    // elsewhere.
    let mut bad = message(3, 0);
    bad.queue = Default::default();
    assert!(pair.offer(device_name(0), &bad).unwrap_err().is_temporary());
    assert_eq!(pair.area.device_count(), 1);
    pair.area.set_disk_space(DiskSpace::Enough);
    pair.enqueue(2, 0);
    assert_eq!(pair.view().counters.get(Counter::Accepted), 2);
}

#[test]
fn queues_keep_draining() {
    let mut pair = Pair::new();
    for number in 0..8 {
        pair.enqueue(number, 0);
    }
    pair.area.set_disk_space(DiskSpace::Short);
    // Reject, release and confirm messages, with a RESUME after each.
    pair.devices[0].decision = Decision::Hold;
    pair.connect(0);
    pair.run_until_idle();
    for decision in [Decision::Reject, Decision::Release, Decision::Store] {
        pair.devices[0].decision = decision;
        pair.apply_decision(0);
        pair.run_device(0);
        pair.devices[0].decision = Decision::Hold;
        pair.run_until_idle();
        pair.connect(0);
        pair.run_until_idle();
    }
    pair.devices[0].decision = Decision::Store;
    pair.apply_decision(0);
    pair.run_device(0);
    pair.run_until_idle();
    let view = pair.view();
    assert_eq!((view.waiting, view.in_doubt), (0, 0), "{view:?}");
    assert!(view.counters.get(Counter::Rejected) > 0);
    assert_eq!(view.counters.get(Counter::Rejected) + view.counters.get(Counter::Delivered), 8);
}

#[test]
fn puts_pause_and_resume_in_order() {
    let mut pair = Pair::new();
    pair.connect(0);
    pair.run_until_idle();
    pair.put(0, 1);
    pair.run_until_idle();
    // One put is in the exits when the disk fills up.
    pair.put_mode = PutMode::Hold;
    pair.put(0, 2);
    pair.run_until_idle();
    assert_eq!(pair.puts_in_exits.len(), 1);
    pair.area.set_disk_space(DiskSpace::Short);
    pair.put(0, 3);
    pair.run_until_idle();
    pair.put_mode = PutMode::Accept;
    pair.put(0, 4);
    pair.run_until_idle();
    wait_for_retry(&mut pair);
    assert_eq!(pair.messages_in_mq(), [1]);
    // Refusals are postponed too, because they are recorded outcomes.
    pair.put_mode = PutMode::Refuse;
    wait_for_retry(&mut pair);
    pair.put_mode = PutMode::Accept;
    assert_eq!(pair.view().counters.get(Counter::PutRefused), 0);
    // Puts stay blocked on a new connection, while those accepted earlier are still acknowledged.
    pair.connect(0);
    pair.run_until_idle();
    wait_for_retry(&mut pair);
    assert_eq!(pair.messages_in_mq(), [1]);
    pair.area.set_disk_space(DiskSpace::Enough);
    wait_for_retry(&mut pair);
    assert_eq!(pair.messages_in_mq(), [1, 2, 3, 4]);
    assert!(pair.devices[0].endpoint.is_settled());
    assert_eq!(pair.view().counters.get(Counter::PutTaken), 4);
}

#[test]
fn new_devices_must_retry_later() {
    let mut pair = Pair::new();
    pair.connect(0);
    pair.run_until_idle();
    pair.area.set_disk_space(DiskSpace::Short);
    let device = pair.add_device(1);
    pair.connect(device);
    pair.run_until_idle();
    assert_eq!(pair.close_code(device), Some(ErrorCode::LATER));
    let listed = pair.turn(|area, _, batch, _| area.add_device(device_name(2), batch));
    assert_eq!(listed, Err(OnboardError::NoRoom { device: device_name(2) }));
    assert_eq!(pair.area.device_count(), 1);
    // A known device that lost its store can still log in.
    pair.lose_device_store(0);
    pair.connect(0);
    pair.run_until_idle();
    assert!(pair.devices[0].endpoint.is_ready());
    pair.area.set_disk_space(DiskSpace::Enough);
    pair.connect(device);
    pair.run_until_idle();
    assert!(pair.devices[device].endpoint.is_ready());
}

/// The retry jitter is derived from the connection id, and must stay bounded however large the id grows.
#[test]
fn retry_jitter_is_bounded() {
    let mut pair = Pair::new();
    pair.area.set_disk_space(DiskSpace::Short);
    let delays = [1, 999, 5_000_123].map(|conn| {
        let (hello, mut out) = (Hello::new(device_name(0)), Vec::new());
        pair.turn(|area, _, batch, _| area.hello(ConnId(conn), RequestId(1), &hello, batch, &mut out));
        match out.first() {
            Some(AreaEffect::Frame { frame: Frame::Error { retry_after_ms, .. }, .. }) => *retry_after_ms,
            other => panic!("{other:?}"),
        }
    });
    assert_eq!(delays, [10_001, 10_999, 10_123]);
}
