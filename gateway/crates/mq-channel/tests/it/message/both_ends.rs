//! Tests of a sending end and a receiving end connected to each other.

use std::time::Duration;

use bytes::Bytes;
use mq_channel::message::{
    Call, Called, Caller, ChannelEnd, LastBatch, MessageError, ReceivingEnd, ReceivingEvent, SendingEnd,
    SendingEvent,
};
use mq_wire::{Luwid, StatusCode};

use super::pair::{PATIENCE, Pair, open, terms};
use super::partner::wrapped;

const NEW: LastBatch = LastBatch { luwid: Luwid::NONE, sequence: 0 };

#[test]
fn long_messages_and_short_ones_come_as_they_were() {
    let mut pair = Pair::new(NEW);
    let long: Vec<u8> = (0..200_000_u32).map(|number| number as u8).collect();
    let all = [b"short".to_vec(), long, Vec::new()];
    for (sequence, data) in (1..).zip(&all) {
        pair.send(1, sequence, data);
    }
    pair.sending.confirm(pair.now, None);
    pair.talk();
    let batch = LastBatch { luwid: Luwid([1; 8]), sequence: 3 };
    assert_eq!(pair.received(), (all.to_vec(), vec![ReceivingEvent::Confirm(batch)]));
    pair.receiving.committed(pair.now, true).unwrap();
    pair.talk();
    assert_eq!(pair.sent(), [SendingEvent::Committed { dead_letters: true }]);
}

#[test]
fn numbers_wrap() {
    let small = |name| super::MessageTerms { wrap: 100, ..terms(name) };
    let mut pair = Pair::with(small("QM1"), small("QM2"), LastBatch { sequence: 99, ..NEW });
    for sequence in [100, 1, 2] {
        pair.send(1, sequence, b"x");
    }
    pair.sending.confirm(pair.now, None);
    pair.talk();
    assert_eq!(pair.received().0.len(), 3);
}

#[test]
fn what_is_not_persistent_is_in_no_batch_where_both_are_fast() {
    let check = |fast: bool| {
        let slow = |name| super::MessageTerms { fast, ..terms(name) };
        let mut pair = Pair::with(terms("QM1"), slow("QM2"), NEW);
        assert_eq!(pair.sending.terms().fast, fast);
        if !fast {
            return;
        }
        pair.send(1, 1, b"kept");
        pair.sending.send_outside(pair.now, Bytes::from(wrapped(b"fast", false)));
        pair.talk();
        // The fast message overtakes the persistent one, which is still held back.
        let Some(ReceivingEvent::Message(message)) = pair.receiving.poll_event() else { panic!("none") };
        assert_eq!((&message.data[..], message.in_batch), (&b"fast"[..], false));
        pair.sending.confirm(pair.now, None);
        pair.talk();
        assert_eq!(pair.received().0, [b"kept".to_vec()]);
    };
    check(true);
    check(false);
}

#[test]
fn a_batch_in_doubt_is_resolved_by_its_unit() {
    let last = LastBatch { luwid: Luwid([7; 8]), sequence: 5 };
    for (asked, committed) in [
        (last, true),
        (LastBatch { luwid: Luwid([8; 8]), sequence: 10 }, false),
        (LastBatch { luwid: Luwid([6; 8]), ..last }, false),
    ] {
        let mut pair = Pair::new(last);
        pair.sending.resolve(pair.now, asked);
        assert!(pair.sending.is_in_doubt());
        pair.talk();
        assert_eq!(pair.sent(), [SendingEvent::Resolved { committed }]);
        assert!(!pair.sending.is_in_doubt());
        pair.send(9, 6, b"next");
        pair.sending.confirm(pair.now, None);
        pair.talk();
        assert_eq!(pair.received().0.len(), 1);
    }
}

#[test]
fn a_reset_sets_the_number_that_is_expected() {
    let mut pair = Pair::new(LastBatch { sequence: 150, ..NEW });
    pair.sending.reset(pair.now, 7);
    pair.send(1, 7, b"x");
    pair.sending.confirm(pair.now, None);
    pair.talk();
    let (messages, others) = pair.received();
    assert_eq!((messages.len(), &others[0]), (1, &ReceivingEvent::Reset { sequence: 7 }));
}

#[test]
fn a_heartbeat_is_answered_and_tells_that_the_receiver_wants_to_stop() {
    let mut pair = Pair::new(NEW);
    let check = |pair: &mut Pair, expected: &[SendingEvent]| {
        pair.now = pair.sending.poll_timeout().unwrap();
        pair.sending.handle_timeout(pair.now).unwrap();
        pair.talk();
        assert_eq!(pair.sent(), expected);
    };
    check(&mut pair, &[]);
    check(&mut pair, &[]);
    pair.receiving.stop();
    check(&mut pair, &[SendingEvent::CloseWanted]);
    pair.sending.close(pair.now);
    pair.talk();
    assert_eq!(pair.received().1, [ReceivingEvent::Ended(ChannelEnd::Said)]);
}

#[test]
fn a_silent_partner_is_given_up() {
    let mut pair = Pair::new(NEW);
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
fn a_sign_of_life_before_the_confirmation_leaves_nothing_in_doubt() {
    let mut pair = Pair::new(NEW);
    pair.now += Duration::from_secs(5);
    pair.send(1, 1, b"x");
    pair.sending.confirm(pair.now, Some(Duration::from_secs(1)));
    let late = pair.sending.poll_timeout().unwrap();
    assert!(!pair.sending.is_in_doubt());
    pair.talk();
    assert!(pair.sending.is_in_doubt(), "it was answered, so the batch went on");
    assert_eq!(pair.received().0.len(), 1);
    let mut pair = Pair::new(NEW);
    pair.now += Duration::from_secs(5);
    pair.send(1, 1, b"x");
    pair.sending.confirm(pair.now, Some(Duration::from_secs(1)));
    assert!(pair.sending.handle_timeout(late + Duration::from_secs(60)).is_err());
    assert!(!pair.sending.is_in_doubt());
}

#[test]
fn a_ping_comes_back() {
    for length in [16, 32_768] {
        let mut pair = Pair::new(NEW);
        pair.sending.ping(pair.now, Bytes::from(vec![b'p'; length]));
        pair.talk();
        assert_eq!(pair.sent(), [SendingEvent::Pinged]);
    }
}

#[test]
fn a_requester_is_sent_to_by_a_server() {
    let now = std::time::Instant::now();
    let (requester, server) = open(now, terms("QM2"), terms("QM1"), false);
    let receiving = ReceivingEnd::new(requester, NEW, None).unwrap();
    let mut pair = Pair { now, sending: SendingEnd::new(server).unwrap(), receiving };
    pair.send(1, 1, b"x");
    pair.sending.confirm(pair.now, None);
    pair.talk();
    assert_eq!(pair.received().0.len(), 1);
}

#[test]
fn a_requester_hears_that_a_sender_calls_back() {
    let now = std::time::Instant::now();
    // The sender signals the callback either with a STATUS or only by closing the stream.
    for with_word in [true, false] {
        let mut requester = Caller::new(terms("QM2"), false, now, PATIENCE);
        let mut sender = Called::new(now, PATIENCE);
        sender.handle_bytes(now, &requester.poll_output().unwrap()).unwrap();
        assert!(sender.call().unwrap().requests);
        sender.call_back(now);
        if with_word {
            requester.handle_bytes(now, &sender.poll_output().unwrap()).unwrap();
        }
        requester.handle_end_of_stream().unwrap();
        assert!(matches!(requester.outcome(), Call::CallsBack));
    }
}

#[test]
fn a_refused_batch_is_not_in_doubt() {
    let mut pair = Pair::new(NEW);
    pair.send(1, 1, b"x");
    pair.sending.confirm(pair.now, None);
    pair.talk();
    pair.receiving.refused(pair.now, StatusCode::CAN_NOT_STORE);
    pair.talk();
    let backed_out = SendingEvent::BackedOut { code: StatusCode::CAN_NOT_STORE };
    assert_eq!(pair.sent(), [backed_out, SendingEvent::CloseWanted]);
    assert!(!pair.sending.is_in_doubt());
}
