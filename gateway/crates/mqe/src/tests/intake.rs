//! Tests of accepting messages for a device: the exact size limits, the stored tags, and WAKE.

use bytes::Bytes;
use mq_wire::ReportOptions;
use store::Commit;

use super::pair::{Pair, device_name, message};
use crate::area::{AreaEffect, EnqueueError};
use crate::fields::Value;
use crate::frame::{Frame, Hello, LENGTH_BYTES, MessageHead};
use crate::message::ENVELOPE_BYTES_MAX;
use crate::{ConnId, DeviceMessage, RequestId, digest};

/// Checks that the device receives message 1, built by `padded(padding)`, and that one more byte is refused.
#[track_caller]
fn check_largest(mut pair: Pair, padding: usize, padded: impl Fn(usize) -> DeviceMessage) {
    let refused = pair.offer(device_name(0), &padded(padding + 1));
    assert!(matches!(refused, Err(EnqueueError::TooBig { .. })), "{refused:?}");
    pair.offer(device_name(0), &padded(padding)).unwrap();
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1]);
}

#[test]
fn largest_message_fills_a_frame() {
    const FRAME_BYTES: usize = 4_096;
    let padded = |zeros| DeviceMessage { payload: ("0".repeat(zeros) + "1").into(), ..message(1, 0) };
    let head =
        MessageHead { uid: Pair::new().enqueue(1, 0), deliveries: 1, resent: false, remaining_ms: None };
    let frame = Frame::Message(head, padded(0).envelope(), padded(0).payload).to_bytes(RequestId(1));
    let pair = Pair::with(|settings| settings.limits.frame_bytes_max = FRAME_BYTES as u32);
    check_largest(pair, FRAME_BYTES - (frame.len() - LENGTH_BYTES), padded);
}

#[test]
fn envelope_limit_is_inclusive() {
    let padded = |length| {
        let mut message = message(1, 0);
        message.properties.set("padding", Value::Bytes(Bytes::from(vec![0; length]))).unwrap();
        message
    };
    let overhead = padded(ENVELOPE_BYTES_MAX).envelope().len() - ENVELOPE_BYTES_MAX;
    check_largest(Pair::new(), ENVELOPE_BYTES_MAX - overhead, padded);
}

/// Recovery reads the lowest bit of the second tag as the request for reports, so the digest must not leak
/// into it.
#[test]
fn report_tag_ignores_correlation_id() {
    for (report, expected) in [(ReportOptions::empty(), 0), (ReportOptions::COD, 1)] {
        // The digests of these two ids differ in their lowest bit.
        for first_byte in [0, 1] {
            let (mut pair, mut message) = (Pair::new(), message(1, 0));
            message.descriptor.report = report;
            message.descriptor.correl_id.0[0] = first_byte;
            pair.offer(device_name(0), &message).unwrap();
            pair.sync_all();
            let tag = pair.disk.recovered().messages[0].tags[1];
            assert_eq!(tag & 1, expected, "{report:?} {first_byte}");
            assert_eq!(tag >> 1, digest(&message.descriptor.correl_id.0) >> 1);
        }
    }
}

/// Commits the messages in one unit, and returns the count in each WAKE that results.
fn wake_counts(pair: &mut Pair, numbers: &[u32]) -> Vec<u32> {
    let mut out = Vec::new();
    pair.turn(|area, now, batch, _| {
        let unit = batch.new_unit();
        for number in numbers {
            area.accept(now, &device_name(0), &message(*number, 0), unit, batch).unwrap();
        }
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        area.seal_unit(now, unit, &mut commit);
        batch.commit(commit);
        area.on_commit(now, unit, batch, &mut out);
    });
    let count = |effect| match effect {
        AreaEffect::Frame { frame: Frame::Wake { waiting }, .. } => Some(waiting),
        _ => None,
    };
    out.into_iter().filter_map(count).collect()
}

#[test]
fn only_first_arrival_wakes_device() {
    let mut pair = Pair::new();
    pair.turn(|area, _, batch, out| {
        area.hello(ConnId(1), RequestId(1), &Hello::new(device_name(0)), batch, out);
        area.resume(ConnId(1), RequestId(2), &[], &[], batch, out);
    });
    assert_eq!(wake_counts(&mut pair, &[1, 2]), [2]);
    assert_eq!(wake_counts(&mut pair, &[3]), [], "the queue was not empty");
}
