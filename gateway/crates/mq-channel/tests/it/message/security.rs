//! Tests of truncated, repeated and misplaced SECURITY segments.

use std::time::Instant;

use mq_channel::message::{Call, Called, Caller, MessageTerms, SecurityTurn};

use super::pair::{PATIENCE, terms};
use super::partner::{HEARTBEAT, RESYNC, STATUS, segment, transcript};

const WORD: &[u8] = b"\x04\0\0\0word";

fn security(body: &[u8]) -> Vec<u8> {
    segment(6, 1, [0; 8], body)
}

/// Returns both ends in the state in which they accept a security message.
fn securing(now: Instant) -> (Caller, Called) {
    let mut caller = Caller::new(MessageTerms { secures: true, ..terms("QM1") }, true, now, PATIENCE);
    let mut called = Called::new(now, PATIENCE);
    called.handle_bytes(now, &caller.poll_output().unwrap()).unwrap();
    called.accept(now, terms("QM2")).unwrap();
    caller.handle_bytes(now, &called.poll_output().unwrap()).unwrap();
    assert!(matches!(caller.poll_security(), Some(SecurityTurn::Begin(_))));
    (caller, called)
}

#[track_caller]
fn both_refuse(bytes: &[u8]) {
    let now = Instant::now();
    let (mut caller, mut called) = securing(now);
    caller.handle_bytes(now, bytes).unwrap_err();
    called.handle_bytes(now, bytes).unwrap_err();
    assert_eq!((caller.poll_security(), called.poll_security()), (None, None));
    called.secured(now);
    assert!(called.opened().is_none() && matches!(caller.outcome(), Call::Goes(_)));
}

#[test]
fn a_message_reaches_the_exit_whole_or_not_at_all() {
    let now = Instant::now();
    let (mut caller, mut called) = securing(now);
    caller.handle_bytes(now, &security(WORD)).unwrap();
    called.handle_bytes(now, &security(WORD)).unwrap();
    assert_eq!(caller.poll_security(), Some(SecurityTurn::Message("word".into())));
    assert_eq!(called.poll_security().unwrap(), "word");
    (0..WORD.len()).for_each(|length| both_refuse(&security(&WORD[..length])));
    both_refuse(&security(&[0xFF; 8]));
}

#[test]
fn a_segment_that_stops_halfway_ends_with_the_time_for_the_start() {
    let (now, whole) = (Instant::now(), security(WORD));
    for length in 0..whole.len() {
        let (mut caller, mut called) = securing(now);
        caller.handle_bytes(now, &whole[..length]).unwrap();
        called.handle_bytes(now, &whole[..length]).unwrap();
        caller.handle_timeout(now + PATIENCE).unwrap_err();
        called.handle_timeout(now + PATIENCE).unwrap_err();
    }
}

#[test]
fn nothing_overtakes_the_answer_of_the_exit() {
    let consent = segment(STATUS, 0, [0; 8], &[]);
    both_refuse(&security(WORD).repeat(2));
    both_refuse(&[security(WORD), consent.clone()].concat());
    for other in
        [transcript(1), transcript(3), segment(RESYNC, 1, [0; 8], &[]), segment(HEARTBEAT, 1, [0; 8], &[])]
    {
        both_refuse(&other);
    }
    let now = Instant::now();
    assert!(securing(now).1.handle_bytes(now, &consent).is_err(), "a caller cannot let itself in");
}

#[test]
fn there_is_no_exchange_before_the_terms_or_on_an_open_channel() {
    let (now, bytes) = (Instant::now(), security(WORD));
    Called::new(now, PATIENCE).handle_bytes(now, &bytes).unwrap_err();
    Caller::new(terms("QM1"), true, now, PATIENCE).handle_bytes(now, &bytes).unwrap_err();
    let mut pair = super::pair::Pair::new(Default::default());
    pair.sending.handle_bytes(now, &bytes).unwrap_err();
    pair.receiving.handle_bytes(now, &bytes).unwrap_err();
}
