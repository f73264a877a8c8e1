//! Tests of the features of protocol version 2 (parts that resume after a disconnect, and DEFER), and of
//! compatibility with version 1 devices.

use std::time::Duration;

use bytes::Bytes;
use mq_wire::QMgrName;

use super::misbehaving::{error, exchange, open_raw, open_session};
use super::pair::{Decision, Pair, device_name, message};
use crate::frame::{ErrorCode, Frame, Hello, Put};
use crate::parts::{PartError, PartSpan, PartSplitter, Reassembler, Uploader, Uploads};
use crate::{DeviceMessage, Sequence};

const GET: Frame = Frame::Get { messages: 9, bytes: 1 << 20, wait_ms: 0 };

fn long_message(number: u32) -> DeviceMessage {
    DeviceMessage { payload: format!("{}{number}", "0".repeat(300_000)).into(), ..message(number, 0) }
}

#[test]
fn long_messages_resume_across_disconnects() {
    let mut pair = Pair::new();
    pair.offer(device_name(0), &long_message(1)).unwrap();
    for disconnects in 0..10 {
        if disconnects == 2 {
            // A higher-priority message overtakes the first, and replaces the prefix of it that the device
            // has.
            let mut urgent = long_message(2);
            urgent.descriptor.priority = 9;
            pair.offer(device_name(0), &urgent).unwrap();
        }
        let conn = pair.connect(0);
        for _ in ["HELLO", "RESUME", "GET"] {
            pair.transmit_to_gateway(conn, usize::MAX);
            pair.sync_all();
            pair.transmit_to_device(conn, 110_000);
            while pair.device_sync(0) {}
        }
    }
    assert_eq!(pair.received(0), [2, 1]);
}

#[test]
fn invalid_parts_are_refused_and_discarded() {
    let payload = Bytes::from(vec![7; 2_000]);
    let parts = PartSplitter { part_bytes: 1, partial: Some((1, u32::MAX)) }
        .split(&1, &Bytes::new(), &payload)
        .unwrap();
    let [(first, _, head), (second, _, tail)] = &parts[..] else { panic!("{parts:?}") };
    let check = |key, span, data: &[u8], expected| {
        let mut reassembler = Reassembler::EMPTY;
        assert_eq!(reassembler.add(1, *first, head), Ok(None));
        assert_eq!((reassembler.add(key, span, data), reassembler.partial()), (expected, None));
    };
    check(1, *second, tail, Ok(Some(payload.clone())));
    check(1, *second, &[8; 976], Err(PartError::Checksum));
    check(1, PartSpan { total: u32::MAX, ..*first }, head, Err(PartError::TooLong(u32::MAX)));
    for (key, span, data) in [
        (2, *second, &tail[..]),
        (1, *second, head),
        (1, *second, &[]),
        (1, PartSpan { offset: 1_023, ..*second }, tail),
        (1, PartSpan { total: 3_000, ..*second }, tail),
        (1, PartSpan { checksum: 0, ..*second }, tail),
    ] {
        check(key, span, data, Err(PartError::OutOfPlace(span.offset)));
    }
}

#[test]
fn uploads_respect_newest_session_and_budget() {
    let (mut pair, mut uploads) = (Pair::new(), Uploads::new(15));
    let (conn, start) = (open_raw(&mut pair), pair.time);
    let Some(Frame::Welcome(first)) =
        exchange(&mut pair, conn, &Frame::Hello(Hello::new(device_name(0)))).pop()
    else {
        panic!()
    };
    let welcome = |uploads: &mut Uploads, device, session, incarnation| {
        let mut welcome = first.clone();
        (welcome.session.0, welcome.incarnation.0) = (session, incarnation);
        (uploads.welcome(device_name(device), &mut welcome), welcome.partial)
    };
    let add = |uploads: &mut Uploads, uploader: Uploader, offset, seconds| {
        let DeviceMessage { queue, payload, .. } = message(1, 0);
        let part = Put {
            sequence: Sequence(1),
            queue,
            queue_manager: QMgrName::BLANK,
            envelope: Bytes::new(),
            payload,
        };
        uploads.add(
            start + Duration::from_secs(seconds),
            uploader,
            PartSpan { offset, total: 10, checksum: 0 },
            part,
        )
    };
    let uploads = &mut uploads;
    let (old, _) = welcome(uploads, 0, 1, 1);
    assert_eq!(add(uploads, old, 0, 0), Ok(None));
    let (new, partial) = welcome(uploads, 0, 2, 1);
    assert_eq!(partial, Some((Sequence(1), 1)));
    assert_eq!((add(uploads, old, 1, 0), add(uploads, new, 1, 0)), (Err(PartError::OutOfPlace(1)), Ok(None)));
    assert_eq!(welcome(uploads, 0, 3, 2).1, None, "a new incarnation does not resume the put");
    let (other, partial) = welcome(uploads, 1, 4, 1);
    assert_eq!(
        (partial, add(uploads, other, 0, 29), add(uploads, other, 0, 30)),
        (None, Err(PartError::NoRoom), Ok(None))
    );
    assert_eq!(welcome(uploads, 0, 5, 1).1, None, "the stale put was evicted");
}

#[test]
fn deferred_message_is_skipped_then_redelivered() {
    for is_reported_in_resume in [false, true] {
        let mut pair = Pair::new();
        let uid = pair.enqueue(1, 9);
        pair.devices[0].decision = Decision::Hold;
        pair.connect(0);
        pair.run_until_idle();
        pair.devices[0].undecided.clear();
        pair.devices[0].decision = Decision::Store;
        pair.devices[0].endpoint.defer(pair.time, uid, Duration::from_secs(20));
        pair.run_device(0);
        if !is_reported_in_resume {
            pair.run_until_idle();
        }
        pair.connect(0);
        pair.enqueue(2, 0);
        for (seconds, received) in [(0, &[2][..]), (19, &[2]), (1, &[2, 1])] {
            pair.advance(Duration::from_secs(seconds));
            pair.gateway_timeout();
            pair.run_until_idle();
            assert_eq!(pair.received(0), received);
        }
    }
}

#[test]
fn negotiates_newest_common_version() {
    let mut pair = Pair::new();
    for (version, version_max, negotiated) in
        [(1, 1, Some(1)), (1, 2, Some(2)), (2, 9, Some(2)), (3, 9, None), (0, 0, None), (2, 1, None)]
    {
        let conn = open_raw(&mut pair);
        match &exchange(
            &mut pair,
            conn,
            &Frame::Hello(Hello { version, version_max, ..Hello::new(device_name(0)) }),
        )[..]
        {
            [Frame::Welcome(welcome)] => assert_eq!(Some(welcome.version), negotiated),
            responses => assert_eq!((responses, negotiated), (&[error(ErrorCode::VERSION)][..], None)),
        }
    }
}

#[test]
fn version_1_excludes_parts_and_defer() {
    let mut pair = Pair::new();
    pair.offer(device_name(0), &long_message(1)).unwrap();
    let conn =
        open_session(&mut pair, Hello { version_max: 1, part_bytes: 1_024, ..Hello::new(device_name(0)) });
    let [Frame::Message(head, ..), Frame::End { .. }] = exchange(&mut pair, conn, &GET)[..] else { panic!() };
    assert_eq!(
        exchange(&mut pair, conn, &Frame::Defer { uid: head.uid, delay_ms: 1 }),
        [error(ErrorCode::PROTOCOL)]
    );
}
