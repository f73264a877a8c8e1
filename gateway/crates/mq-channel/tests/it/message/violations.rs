//! Tests of protocol violations and variations by the peer, and of the responses to them.

use std::time::Instant;

use mq_channel::message::{
    ChannelResponder, FirstSegment, LastBatch, MessageError, ReceivingEnd, ReceivingEvent, SendingEnd,
    SendingEvent,
};
use mq_wire::{Luwid, StatusCode};

use super::pair::{HANDSHAKE_TIMEOUT, open, terms};
use super::partner::{
    HEARTBEAT, INITIAL_DATA, MESSAGE, PING, RESET, RESYNC, STATUS, msh, segment, segment_parts, status,
    transcript, with_xqh,
};

const LUWID: [u8; 8] = [3; 8];

fn receiver(last: u32) -> ReceivingEnd {
    let (_, opened) = open(Instant::now(), terms("QM1"), terms("QM2"), true);
    let last = LastBatch { luwid: Luwid([9; 8]), sequence: last };
    ReceivingEnd::new(opened, last, None).unwrap()
}

fn sender() -> SendingEnd {
    let (opened, _) = open(Instant::now(), terms("QM1"), terms("QM2"), true);
    SendingEnd::new(opened).unwrap()
}

/// Returns the code and value of an error STATUS that ends the channel.
fn parse_error_status(bytes: &[u8]) -> (u32, Option<u32>) {
    let (kind, cf1, body) = segment_parts(bytes);
    assert_eq!((kind, cf1), (STATUS, 0x0A));
    let field = |at: usize| body.get(at..at + 4).map(|field| u32::from_le_bytes(field.try_into().unwrap()));
    (field(4).unwrap(), field(8))
}

fn message(sequence: u32, cf1: u8) -> Vec<u8> {
    let data = with_xqh(b"x", true);
    let length = data.len() as u32;
    segment(MESSAGE, cf1, LUWID, &msh(sequence, length, 0, length, &data))
}

#[test]
fn sequence_error_reports_expected_number() {
    let now = Instant::now();
    let mut end = receiver(100);
    let error = end.handle_bytes(now, &message(151, 0x31)).unwrap_err();
    assert_eq!(error, MessageError::Sequence { found: 151, expected: 101 });
    assert_eq!(end.poll_event(), None);
    let status = end.poll_output().unwrap();
    assert_eq!(parse_error_status(&status), (StatusCode::MSG_SEQUENCE_ERROR.0, Some(101)));

    let mut end = sender();
    end.send(now, Luwid(LUWID), 151, with_xqh(b"x", true).into());
    end.confirm(now, None);
    let error = end.handle_bytes(now, &status).unwrap_err();
    assert_eq!(error, MessageError::Refused { code: StatusCode::MSG_SEQUENCE_ERROR, value: Some(101) });
    assert!(!end.is_in_doubt(), "a message that was refused was not stored");
}

#[test]
fn invalid_messages_get_specific_status_codes() {
    let data = with_xqh(b"x", true);
    let length = data.len() as u32;
    let check = |segments: &[Vec<u8>], code: StatusCode| {
        let (mut end, now) = (receiver(0), Instant::now());
        let failed = segments.iter().find_map(|segment| end.handle_bytes(now, segment).err());
        assert!(failed.is_some(), "{code}");
        assert_eq!(parse_error_status(&end.poll_output().unwrap()).0, code.0);
        assert_eq!(end.poll_event(), None);
    };
    let part = |cf1: u8, body: Vec<u8>| segment(MESSAGE, cf1, LUWID, &body);
    let first = part(0x10, msh(1, 100, 0, length, &data[..100]));
    // A message that exceeds the negotiated limit, differs from its declared length or has an invalid segment
    // number.
    check(&[part(0x10, msh(1, length, 0, 5_000_000, &data))], StatusCode::MESSAGE_LENGTH);
    check(&[part(0x30, msh(1, length, 0, length + 1, &data))], StatusCode::SEGMENT_NUMBER);
    check(&[first.clone(), part(0x20, msh(1, 9, 7, length, &data[100..]))], StatusCode::SEGMENT_NUMBER);
    check(&[first.clone(), part(0x20, msh(1, 9, 1, length, &data))], StatusCode::SEGMENT_NUMBER);
    // A repeated first segment, and a continuation without a first segment.
    check(&[first.clone(), first], StatusCode::PROTOCOL_SEGMENT);
    check(&[part(0x20, msh(1, 9, 1, length, &data[100..]))], StatusCode::PROTOCOL_SEGMENT);
    // A missing MQXQH, a missing MSH, an invalid segment header and an oversized segment.
    check(&[part(0x30, msh(1, 500, 0, 500, &[7; 500]))], StatusCode::PROTOCOL_INVALID_DATA);
    check(&[part(0x30, vec![7; 500])], StatusCode::PROTOCOL_INVALID_DATA);
    check(&[vec![7; 40]], StatusCode::PROTOCOL_ID);
    check(&[b"TSH \x00\x01\x00\x00".to_vec()], StatusCode::PROTOCOL_LENGTH);
}

#[test]
fn accepts_all_continuation_segment_formats() {
    let data = with_xqh(&[5; 1_000], true);
    let length = data.len() as u32;
    let part = |cf1: u8, body: Vec<u8>| segment(MESSAGE, cf1, LUWID, &body);
    for second in [
        msh(1, length - 500, 1, length, &data[500..]),
        msh(1, length - 500, 2, length, &data[500..]),
        msh(1, length, 500, length, &data[500..]),
        data[500..].to_vec(),
    ] {
        let (mut end, now) = (receiver(0), Instant::now());
        end.handle_bytes(now, &part(0x10, msh(1, 500, 0, length, &data[..500]))).unwrap();
        end.handle_bytes(now, &part(0x20, second)).unwrap();
        let Some(ReceivingEvent::Message(message)) = end.poll_event() else { panic!("no message") };
        assert_eq!(message.data, vec![5; 1_000]);
    }
}

#[test]
fn resync_response_matches_request_format() {
    for body in
        [vec![8, 0, 0, 0, 7, 0, 0, 0], Vec::new(), [&[16, 0, 0, 0][..], &[9; 8], &[7, 0, 0, 0]].concat()]
    {
        let (mut end, now) = (receiver(7), Instant::now());
        end.handle_bytes(now, &segment(RESYNC, 1, [9; 8], &body)).unwrap();
        let response = end.poll_output().unwrap();
        assert_eq!((segment_parts(&response), &response[12..20]), ((RESYNC, 0, &body[..]), &[9; 8][..]));
    }
}

#[test]
fn accepts_all_resync_response_formats() {
    let check = |response: Vec<u8>, committed: bool| {
        let (mut end, now) = (sender(), Instant::now());
        end.resolve(now, LastBatch { luwid: Luwid(LUWID), sequence: 7 });
        end.handle_bytes(now, &response).unwrap();
        assert_eq!(end.poll_event(), Some(SendingEvent::Resolved { committed }));
    };
    let numbered = [8, 0, 0, 0, 7, 0, 0, 0];
    check(segment(RESYNC, 0, LUWID, &numbered), true);
    check(segment(RESYNC, 0, [0; 8], &numbered), false);
    check(segment(RESYNC, 0, LUWID, &[]), true);
    check(segment(RESYNC, 0, [0; 8], &[&[16, 0, 0, 0][..], &LUWID, &numbered[4..]].concat()), true);
    check(segment(STATUS, 0x40, LUWID, &[]), true);
    check(segment(STATUS, 0x02, LUWID, &[8, 0, 0, 0, 0x11, 0, 0, 0]), false);
    check(segment(STATUS, 0x02, LUWID, &[8, 0, 0, 0, 4, 0, 0, 0]), false);
}

#[test]
fn unrelated_error_leaves_batch_in_doubt() {
    for (code, in_doubt) in [
        (StatusCode::QM_TERMINATING, true),
        (StatusCode::USER_CLOSED, true),
        (StatusCode::SEGMENT_NUMBER, false),
    ] {
        let (mut end, now) = (sender(), Instant::now());
        end.send(now, Luwid(LUWID), 1, with_xqh(b"x", true).into());
        end.confirm(now, None);
        let _ = end.handle_bytes(now, &status(code.0, None));
        assert_eq!(end.is_in_doubt(), in_doubt, "{code}");
    }
    // An unrelated error does not resolve a RESYNC either.
    let (mut end, now) = (sender(), Instant::now());
    end.resolve(now, LastBatch::default());
    end.handle_bytes(now, &status(StatusCode::CHANNEL_UNAVAILABLE.0, None)).unwrap_err();
    assert!(end.is_in_doubt());
}

#[test]
fn unexpected_segment_ends_channel() {
    let kinds = [INITIAL_DATA, RESYNC, RESET, MESSAGE, STATUS, PING, HEARTBEAT, 6, 8, 0x0C, 0x81, 0x92, 0xFF];
    for kind in kinds {
        let bytes = segment(kind, 0x30, [0; 8], &[]);
        let now = Instant::now();
        let mut end = sender();
        let is_allowed = matches!(kind, STATUS | HEARTBEAT | RESET);
        assert_eq!(end.handle_bytes(now, &bytes).is_ok(), is_allowed, "a sender, {kind:#x}");
        let mut end = receiver(0);
        let is_allowed = matches!(kind, STATUS | HEARTBEAT | PING | RESYNC);
        assert_eq!(end.handle_bytes(now, &bytes).is_ok(), is_allowed, "a receiver, {kind:#x}");
        let mut responder = ChannelResponder::new(now, HANDSHAKE_TIMEOUT);
        assert!(responder.handle_bytes(now, &bytes).is_err(), "a responder, {kind:#x}");
    }
}

#[test]
fn first_segment_identifies_connection_type() {
    let sender = transcript(1);
    for length in 0..34 {
        assert_eq!(FirstSegment::detect(&sender[..length]), FirstSegment::Unclear, "{length}");
    }
    assert_eq!(FirstSegment::detect(&sender), FirstSegment::MessageChannel);
    let mut client = sender;
    client[33] = 0x26;
    assert_eq!(FirstSegment::detect(&client), FirstSegment::Other);
    assert_eq!(FirstSegment::detect(b"GET / HTTP/1.1"), FirstSegment::Other);
    assert_eq!(FirstSegment::detect(&segment(HEARTBEAT, 1, [0; 8], &[])), FirstSegment::Other);
}

#[test]
fn incomplete_handshake_times_out() {
    let now = Instant::now();
    let mut responder = ChannelResponder::new(now, HANDSHAKE_TIMEOUT);
    responder.handle_bytes(now, &transcript(1)[..100]).unwrap();
    let at = responder.poll_timeout().unwrap();
    assert_eq!(at, now + HANDSHAKE_TIMEOUT);
    assert!(matches!(responder.handle_timeout(at), Err(MessageError::Silent(_))));
    assert_eq!(parse_error_status(&responder.poll_output().unwrap()).0, StatusCode::TIMEOUT_EXPIRED.0);
}

fn sender_awaiting_confirmation(now: Instant) -> SendingEnd {
    let mut end = sender();
    end.send(now, Luwid(LUWID), 1, with_xqh(b"x", true).into());
    end.confirm(now, None);
    end
}

/// The caller stops at the error and does not poll for events.
#[test]
fn error_after_unpolled_confirmation_stays_in_doubt() {
    let now = Instant::now();
    for trailing in
        [status(StatusCode::USER_CLOSED.0, None), status(StatusCode::CAN_NOT_STORE.0, None), vec![7; 40]]
    {
        let mut end = sender_awaiting_confirmation(now);
        end.handle_bytes(now, &[segment(STATUS, 0x40, LUWID, &[]), trailing].concat()).unwrap_err();
        assert!(end.is_in_doubt());
    }
}

#[test]
fn normal_close_does_not_confirm_batch() {
    let (now, mut resolving) = (Instant::now(), sender());
    resolving.resolve(now, LastBatch { luwid: Luwid(LUWID), sequence: 1 });
    for mut end in [sender_awaiting_confirmation(now), resolving] {
        end.handle_bytes(now, &segment(STATUS, 0x08, [0; 8], &[])).unwrap_err();
        assert_eq!((end.is_in_doubt(), end.poll_event()), (true, None));
    }
}

#[test]
fn mismatched_reply_leaves_batch_in_doubt() {
    let now = Instant::now();
    let resolving = || {
        let mut end = sender();
        end.resolve(now, LastBatch { luwid: Luwid(LUWID), sequence: 7 });
        end
    };
    let mut cases = vec![
        (resolving(), segment(RESYNC, 0, LUWID, &[8, 0, 0, 0, 6, 0, 0, 0])),
        (resolving(), segment(RESYNC, 0x02, LUWID, &[])),
        (resolving(), segment(RESYNC, 0x01, LUWID, &[])),
        (resolving(), status(StatusCode::MSG_SEQUENCE_ERROR.0, None)),
    ];
    for (flags, luwid) in [(0, [0; 8]), (0x40, [0; 8]), (0x40, [4; 8])] {
        cases.extend(
            [resolving(), sender_awaiting_confirmation(now)]
                .map(|end| (end, segment(STATUS, flags, luwid, &[]))),
        );
    }
    for (mut end, reply) in cases {
        end.handle_bytes(now, &reply).unwrap_err();
        assert_eq!((end.is_in_doubt(), end.poll_event()), (true, None), "{reply:02X?}");
    }
}

#[test]
fn reset_reply_does_not_commit_batch() {
    let (mut end, now) = (sender(), Instant::now());
    end.reset(now, 1);
    end.send(now, Luwid(LUWID), 1, with_xqh(b"x", true).into());
    end.confirm(now, None);
    end.handle_bytes(now, &segment(STATUS, 0x40, [0; 8], &[])).unwrap();
    assert_eq!(end.poll_event(), None);
    end.handle_bytes(now, &segment(STATUS, 0x40, LUWID, &[])).unwrap();
    assert_eq!(end.poll_event(), Some(SendingEvent::Committed { dead_letters: false }));
}

#[test]
fn every_confirmation_request_gets_response() {
    let (mut end, now) = (receiver(0), Instant::now());
    for request in
        [segment(RESET, 0x01, [0; 8], &[8, 0, 0, 0, 5, 0, 0, 0]), segment(STATUS, 0x01, LUWID, &[])]
    {
        end.handle_bytes(now, &request).unwrap();
        let response = end.poll_output().unwrap();
        assert_eq!(
            (segment_parts(&response), &response[12..20]),
            ((STATUS, 0x40, &[][..]), &[9; 8][..]),
            "the response names the last committed batch"
        );
    }
    end.handle_bytes(now, &[message(5, 0x30), segment(STATUS, 0x01, [0; 8], &[])].concat()).unwrap();
    let batch = LastBatch { luwid: Luwid(LUWID), sequence: 5 };
    assert_eq!(std::iter::from_fn(|| end.poll_event()).last(), Some(ReceivingEvent::Confirm(batch)));
    assert_eq!(end.poll_output(), None, "not before the batch is on disk");
    end.committed(now, false).unwrap();
    assert_eq!(end.poll_output().unwrap()[12..20], LUWID);
}

#[test]
fn fast_messages_may_consume_sequence_numbers() {
    let data = with_xqh(b"x", false);
    let fast = |sequence| segment(MESSAGE, 0x30, LUWID, &msh(sequence, 429, 0, 429, &data));
    for (next, accepted) in [(2, true), (4, true), (3, false), (5, false)] {
        let (mut end, now) = (receiver(0), Instant::now());
        let segments = [message(1, 0x30), fast(2), fast(3), message(next, 0x30), message(next + 1, 0x31)];
        assert_eq!(end.handle_bytes(now, &segments.concat()).is_ok(), accepted, "{next}");
    }
}

#[test]
fn close_with_reason_is_normal_close() {
    let (close, now) = (segment(STATUS, 0x08, [0; 8], &[8, 0, 0, 0, 8, 0, 0, 0]), Instant::now());
    let (mut receiving, mut sending) = (receiver(0), sender());
    receiving.handle_bytes(now, &close).unwrap();
    assert!(matches!(receiving.poll_event(), Some(ReceivingEvent::Ended(_))));
    sending.handle_bytes(now, &close).unwrap();
    assert_eq!(sending.poll_event(), Some(SendingEvent::CloseWanted));
}

#[test]
fn rejects_oversized_batch() {
    let (mut end, now) = (receiver(0), Instant::now());
    let refused = (1..100).find(|sequence| end.handle_bytes(now, &message(*sequence, 0x30)).is_err());
    assert_eq!(refused, Some(51));
}
