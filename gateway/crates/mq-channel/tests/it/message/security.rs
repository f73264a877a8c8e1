//! Tests of truncated, repeated and misplaced SECURITY segments.

use std::time::Instant;

use mq_channel::message::{
    ChannelCaller, ChannelResponder, HandshakeOutcome, MessageChannelConfig, SecurityExitInput,
};

use super::pair::{HANDSHAKE_TIMEOUT, terms};
use super::partner::{HEARTBEAT, RESYNC, STATUS, segment, transcript};

const SECURITY_BODY: &[u8] = b"\x04\0\0\0word";

fn security_segment(body: &[u8]) -> Vec<u8> {
    segment(6, 1, [0; 8], body)
}

/// Returns both ends in the state in which they accept a security message.
fn start_security_exchange(now: Instant) -> (ChannelCaller, ChannelResponder) {
    let mut caller = ChannelCaller::new(
        MessageChannelConfig { secures: true, ..terms("QM1") },
        true,
        now,
        HANDSHAKE_TIMEOUT,
    );
    let mut responder = ChannelResponder::new(now, HANDSHAKE_TIMEOUT);
    responder.handle_bytes(now, &caller.poll_output().unwrap()).unwrap();
    responder.accept(now, terms("QM2")).unwrap();
    caller.handle_bytes(now, &responder.poll_output().unwrap()).unwrap();
    assert!(matches!(caller.poll_security(), Some(SecurityExitInput::Begin(_))));
    (caller, responder)
}

#[track_caller]
fn assert_both_reject(bytes: &[u8]) {
    let now = Instant::now();
    let (mut caller, mut responder) = start_security_exchange(now);
    caller.handle_bytes(now, bytes).unwrap_err();
    responder.handle_bytes(now, bytes).unwrap_err();
    assert_eq!((caller.poll_security(), responder.poll_security()), (None, None));
    responder.secured(now);
    assert!(responder.opened().is_none() && matches!(caller.outcome(), HandshakeOutcome::Goes(_)));
}

#[test]
fn only_complete_security_data_reaches_exit() {
    let now = Instant::now();
    let (mut caller, mut responder) = start_security_exchange(now);
    caller.handle_bytes(now, &security_segment(SECURITY_BODY)).unwrap();
    responder.handle_bytes(now, &security_segment(SECURITY_BODY)).unwrap();
    assert_eq!(caller.poll_security(), Some(SecurityExitInput::Message("word".into())));
    assert_eq!(responder.poll_security().unwrap(), "word");
    (0..SECURITY_BODY.len())
        .for_each(|length| assert_both_reject(&security_segment(&SECURITY_BODY[..length])));
    assert_both_reject(&security_segment(&[0xFF; 8]));
}

#[test]
fn partial_segment_hits_handshake_timeout() {
    let (now, complete) = (Instant::now(), security_segment(SECURITY_BODY));
    for length in 0..complete.len() {
        let (mut caller, mut responder) = start_security_exchange(now);
        caller.handle_bytes(now, &complete[..length]).unwrap();
        responder.handle_bytes(now, &complete[..length]).unwrap();
        caller.handle_timeout(now + HANDSHAKE_TIMEOUT).unwrap_err();
        responder.handle_timeout(now + HANDSHAKE_TIMEOUT).unwrap_err();
    }
}

#[test]
fn rejects_other_segments_during_security_exchange() {
    let acknowledgement = segment(STATUS, 0, [0; 8], &[]);
    assert_both_reject(&security_segment(SECURITY_BODY).repeat(2));
    assert_both_reject(&[security_segment(SECURITY_BODY), acknowledgement.clone()].concat());
    for other in
        [transcript(1), transcript(3), segment(RESYNC, 1, [0; 8], &[]), segment(HEARTBEAT, 1, [0; 8], &[])]
    {
        assert_both_reject(&other);
    }
    let now = Instant::now();
    assert!(
        start_security_exchange(now).1.handle_bytes(now, &acknowledgement).is_err(),
        "only the responder can end the security exchange"
    );
}

#[test]
fn rejects_security_segment_outside_exchange() {
    let (now, bytes) = (Instant::now(), security_segment(SECURITY_BODY));
    ChannelResponder::new(now, HANDSHAKE_TIMEOUT).handle_bytes(now, &bytes).unwrap_err();
    ChannelCaller::new(terms("QM1"), true, now, HANDSHAKE_TIMEOUT).handle_bytes(now, &bytes).unwrap_err();
    let mut pair = super::pair::Pair::new(Default::default());
    pair.sending.handle_bytes(now, &bytes).unwrap_err();
    pair.receiving.handle_bytes(now, &bytes).unwrap_err();
}
