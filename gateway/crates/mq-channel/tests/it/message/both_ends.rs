//! Tests of a sending end and a receiving end connected to each other.

use std::time::Duration;

use bytes::Bytes;
use mq_channel::message::{
    ChannelCaller, ChannelEnd, ChannelResponder, HandshakeOutcome, LastBatch, MessageError, ReceivingEnd,
    ReceivingEvent, SendingEnd, SendingEvent,
};
use mq_wire::{Luwid, StatusCode};

use super::pair::{HANDSHAKE_TIMEOUT, Pair, open, terms};
use super::partner::with_xqh;

const NO_LAST_BATCH: LastBatch = LastBatch { luwid: Luwid::NONE, sequence: 0 };

#[test]
fn long_and_short_messages_arrive_intact() {
    let mut pair = Pair::new(NO_LAST_BATCH);
    let long: Vec<u8> = (0..200_000_u32).map(|number| number as u8).collect();
    let all = [b"short".to_vec(), long, Vec::new()];
    for (sequence, data) in (1..).zip(&all) {
        pair.send(1, sequence, data);
    }
    pair.sending.confirm(pair.now, None);
    pair.drive();
    let batch = LastBatch { luwid: Luwid([1; 8]), sequence: 3 };
    assert_eq!(pair.received(), (all.to_vec(), vec![ReceivingEvent::Confirm(batch)]));
    pair.receiving.committed(pair.now, true).unwrap();
    pair.drive();
    assert_eq!(pair.sender_events(), [SendingEvent::Committed { dead_letters: true }]);
}

#[test]
fn sequence_numbers_wrap() {
    let small = |name| super::MessageChannelConfig { wrap: 100, ..terms(name) };
    let mut pair = Pair::with_terms(small("QM1"), small("QM2"), LastBatch { sequence: 99, ..NO_LAST_BATCH });
    for sequence in [100, 1, 2] {
        pair.send(1, sequence, b"x");
    }
    pair.sending.confirm(pair.now, None);
    pair.drive();
    assert_eq!(pair.received().0.len(), 3);
}

#[test]
fn fast_messages_bypass_the_batch() {
    let check = |fast: bool| {
        let with_speed = |name| super::MessageChannelConfig { fast, ..terms(name) };
        let mut pair = Pair::with_terms(terms("QM1"), with_speed("QM2"), NO_LAST_BATCH);
        assert_eq!(pair.sending.terms().fast, fast);
        if !fast {
            return;
        }
        pair.send(1, 1, b"kept");
        pair.sending.send_unbatched(pair.now, Bytes::from(with_xqh(b"fast", false)));
        pair.drive();
        // The fast message overtakes the persistent one, which is still held back.
        let Some(ReceivingEvent::Message(message)) = pair.receiving.poll_event() else { panic!("none") };
        assert_eq!((&message.data[..], message.in_batch), (&b"fast"[..], false));
        pair.sending.confirm(pair.now, None);
        pair.drive();
        assert_eq!(pair.received().0, [b"kept".to_vec()]);
    };
    check(true);
    check(false);
}

#[test]
fn in_doubt_batch_is_resolved_by_luwid() {
    let last = LastBatch { luwid: Luwid([7; 8]), sequence: 5 };
    for (in_doubt_batch, committed) in [
        (last, true),
        (LastBatch { luwid: Luwid([8; 8]), sequence: 10 }, false),
        (LastBatch { luwid: Luwid([6; 8]), ..last }, false),
    ] {
        let mut pair = Pair::new(last);
        pair.sending.resolve(pair.now, in_doubt_batch);
        assert!(pair.sending.is_in_doubt());
        pair.drive();
        assert_eq!(pair.sender_events(), [SendingEvent::Resolved { committed }]);
        assert!(!pair.sending.is_in_doubt());
        pair.send(9, 6, b"next");
        pair.sending.confirm(pair.now, None);
        pair.drive();
        assert_eq!(pair.received().0.len(), 1);
    }
}

#[test]
fn reset_sets_expected_sequence_number() {
    let mut pair = Pair::new(LastBatch { sequence: 150, ..NO_LAST_BATCH });
    pair.sending.reset(pair.now, 7);
    pair.send(1, 7, b"x");
    pair.sending.confirm(pair.now, None);
    pair.drive();
    let (messages, others) = pair.received();
    assert_eq!((messages.len(), &others[0]), (1, &ReceivingEvent::Reset { sequence: 7 }));
}

#[test]
fn heartbeat_response_carries_stop_request() {
    let mut pair = Pair::new(NO_LAST_BATCH);
    let check = |pair: &mut Pair, expected: &[SendingEvent]| {
        pair.now = pair.sending.poll_timeout().unwrap();
        pair.sending.handle_timeout(pair.now).unwrap();
        pair.drive();
        assert_eq!(pair.sender_events(), expected);
    };
    check(&mut pair, &[]);
    check(&mut pair, &[]);
    pair.receiving.stop();
    check(&mut pair, &[SendingEvent::CloseWanted]);
    pair.sending.close(pair.now);
    pair.drive();
    assert_eq!(pair.received().1, [ReceivingEvent::Ended(ChannelEnd::Said)]);
}

#[test]
fn silent_peer_times_out() {
    let mut pair = Pair::new(NO_LAST_BATCH);
    let start = pair.now;
    let at = pair.receiving.poll_timeout().unwrap();
    assert_eq!(at - start, Duration::from_secs(360));
    assert_eq!(pair.receiving.handle_timeout(at), Err(MessageError::Silent("between messages")));
    pair.send(1, 1, b"x");
    pair.sending.confirm(pair.now, None);
    let at = pair.sending.poll_timeout().unwrap();
    assert_eq!(at - start, Duration::from_secs(360));
    let silent = MessageError::Silent("when the confirmation of a batch was due");
    assert_eq!(pair.sending.handle_timeout(at), Err(silent));
    assert!(pair.sending.is_in_doubt());
}

#[test]
fn batch_heartbeat_avoids_in_doubt_batch() {
    let mut pair = Pair::new(NO_LAST_BATCH);
    pair.now += Duration::from_secs(5);
    pair.send(1, 1, b"x");
    pair.sending.confirm(pair.now, Some(Duration::from_secs(1)));
    let late = pair.sending.poll_timeout().unwrap();
    assert!(!pair.sending.is_in_doubt());
    pair.drive();
    assert!(pair.sending.is_in_doubt(), "confirmation is requested after the heartbeat response");
    assert_eq!(pair.received().0.len(), 1);
    let mut pair = Pair::new(NO_LAST_BATCH);
    pair.now += Duration::from_secs(5);
    pair.send(1, 1, b"x");
    pair.sending.confirm(pair.now, Some(Duration::from_secs(1)));
    assert!(pair.sending.handle_timeout(late + Duration::from_secs(60)).is_err());
    assert!(!pair.sending.is_in_doubt());
}

#[test]
fn ping_is_echoed() {
    for length in [16, 32_768] {
        let mut pair = Pair::new(NO_LAST_BATCH);
        pair.sending.ping(pair.now, Bytes::from(vec![b'p'; length]));
        pair.drive();
        assert_eq!(pair.sender_events(), [SendingEvent::Pinged]);
    }
}

#[test]
fn requester_receives_from_server() {
    let now = std::time::Instant::now();
    let (requester, server) = open(now, terms("QM2"), terms("QM1"), false);
    let receiving = ReceivingEnd::new(requester, NO_LAST_BATCH, None).unwrap();
    let mut pair = Pair { now, sending: SendingEnd::new(server).unwrap(), receiving };
    pair.send(1, 1, b"x");
    pair.sending.confirm(pair.now, None);
    pair.drive();
    assert_eq!(pair.received().0.len(), 1);
}

#[test]
fn requester_detects_sender_callback() {
    let now = std::time::Instant::now();
    // The sender signals the callback either with a STATUS or only by closing the stream.
    for sends_status in [true, false] {
        let mut requester = ChannelCaller::new(terms("QM2"), false, now, HANDSHAKE_TIMEOUT);
        let mut sender = ChannelResponder::new(now, HANDSHAKE_TIMEOUT);
        sender.handle_bytes(now, &requester.poll_output().unwrap()).unwrap();
        assert!(sender.call().unwrap().requests);
        sender.call_back(now);
        if sends_status {
            requester.handle_bytes(now, &sender.poll_output().unwrap()).unwrap();
        }
        requester.handle_end_of_stream().unwrap();
        assert!(matches!(requester.outcome(), HandshakeOutcome::CallsBack));
    }
}

#[test]
fn refused_batch_is_not_in_doubt() {
    let mut pair = Pair::new(NO_LAST_BATCH);
    pair.send(1, 1, b"x");
    pair.sending.confirm(pair.now, None);
    pair.drive();
    pair.receiving.refused(pair.now, StatusCode::CAN_NOT_STORE);
    pair.drive();
    let backed_out = SendingEvent::BackedOut { code: StatusCode::CAN_NOT_STORE };
    assert_eq!(pair.sender_events(), [backed_out, SendingEvent::CloseWanted]);
    assert!(!pair.sending.is_in_doubt());
}
