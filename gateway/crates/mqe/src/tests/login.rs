//! Tests of tokens, certificates, enrolment, and the limit on failed logins.

use std::time::Duration;

use super::general::hello;
use super::pair::{Decision, Pair, device_name, message};
use crate::area::{AreaEffect, Counter, LoginClientInfo, NoticeKind, TokenDigest};
use crate::frame::{ErrorCode, Frame, Hello};
use crate::{ConnId, RequestId};

const REFUSED: Result<(), ErrorCode> = Err(ErrorCode::NOT_AUTHENTICATED);
const LATER: Result<(), ErrorCode> = Err(ErrorCode::LATER);

/// Returns a gateway that requires tokens. Device 0 has the token `one`. At most two of the devices up to 9
/// may enrol with the key `key`.
fn pair_with_tokens() -> Pair {
    let mut pair = Pair::with(|settings| {
        settings.onboarding.patterns.clear();
        settings.onboarding.devices_max = 2;
        settings.logins.require_token = true;
        settings.logins.registering = vec!["DEV0000*".to_owned()];
        settings.classes.default.enrolment_key = Some(TokenDigest::of(b"key"));
    });
    pair.turn(|area, _, batch, _| area.add_device(device_name(0), batch)).unwrap();
    set_token(&mut pair, "one", false);
    pair
}

fn set_token(pair: &mut Pair, token: &str, overlap: bool) {
    let token = TokenDigest::of(token.as_bytes());
    pair.turn(|area, _, batch, out| area.set_token(&device_name(0), token, overlap, batch, out)).unwrap();
    pair.run_until_idle();
}

fn login_as(
    pair: &mut Pair,
    device: usize,
    token: &'static str,
    caller: LoginClientInfo,
) -> Result<(), ErrorCode> {
    let (hello, mut out) =
        (Hello { device: device_name(device), token: token.into(), ..hello() }, Vec::new());
    let is_admitted = pair.turn(|area, now, batch, _| {
        area.login(now, (ConnId(999), RequestId(1)), &hello, caller, batch, &mut out)
    });
    pair.sync_all();
    match (is_admitted, &out[..]) {
        (true, []) => Ok(()),
        (false, [AreaEffect::Frame { frame: Frame::Error { code, .. }, .. }, AreaEffect::Close { .. }]) => {
            Err(*code)
        }
        other => panic!("{other:?}"),
    }
}

fn login(pair: &mut Pair, device: usize, token: &'static str) -> Result<(), ErrorCode> {
    login_as(pair, device, token, LoginClientInfo::default())
}

#[test]
fn token_digest_is_truncated_sha256() {
    // The test vector from FIPS 180-2, B.1.
    let abc = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    assert_eq!(TokenDigest::from_hex(abc), Some(TokenDigest::of(b"abc")));
    assert_eq!(TokenDigest::from_hex(&abc.replacen('b', "+", 1)), None);
}

#[test]
fn revocation_disconnects_but_bad_token_does_not() {
    let mut pair = pair_with_tokens();
    pair.devices[0].settings.token = "one".into();
    pair.reconnect(Decision::Store);
    let impostor = pair.add_device(0);
    pair.connect(impostor);
    pair.run_until_idle();
    pair.enqueue(1, 0);
    pair.run_until_idle();
    assert_eq!((pair.received(0), pair.close_code(impostor)), (vec![1], REFUSED.err()));
    pair.turn(|area, _, batch, out| area.revoke(&device_name(0), batch, out)).unwrap();
    pair.run_until_idle();
    assert_eq!(pair.close_code(0), REFUSED.err());
    pair.settings.logins.require_token = false;
    pair.crash_gateway();
    assert_eq!(["one", "", "key:0123456789abcdef"].map(|token| login(&mut pair, 0, token)), [REFUSED; 3]);
}

#[test]
fn old_token_works_until_newest_is_used() {
    let mut pair = pair_with_tokens();
    set_token(&mut pair, "two", true);
    set_token(&mut pair, "three", true);
    for (token, expected) in [("one", Ok(())), ("two", REFUSED), ("three", Ok(())), ("one", REFUSED)] {
        pair.crash_gateway();
        assert_eq!(login(&mut pair, 0, token), expected, "{token}");
    }
    set_token(&mut pair, "four", false);
    assert_eq!(login(&mut pair, 0, "three"), REFUSED);
    set_token(&mut pair, "five", true);
    pair.turn(|area, _, batch, out| area.remove_device(&device_name(0), batch, out)).unwrap();
    pair.sync_all();
    pair.crash_gateway();
    assert_eq!(login(&mut pair, 0, "four"), REFUSED);
}

#[test]
fn enrolment_key_registers_only_unused_names() {
    let mut pair = pair_with_tokens();
    for (device, token, expected) in [
        (1, "0123456789abcdef", REFUSED),
        (1, "wrong:0123456789abcdef", REFUSED),
        (1, "key:short", REFUSED),
        (10, "key:0123456789abcdef", REFUSED),
        (0, "key:0123456789abcdef", REFUSED),
        (1, "key:0123456789abcdef", Ok(())),
        (1, "key:0123456789abcdef", Ok(())),
        (1, "0123456789abcdef", Ok(())),
        (1, "key:fedcba9876543210", REFUSED),
        (2, "key:fedcba9876543210", Ok(())),
        (3, "key:fedcba9876543210", REFUSED),
    ] {
        assert_eq!(login(&mut pair, device, token), expected, "{device} {token}");
        pair.crash_gateway();
    }
    assert_eq!(pair.area.device_count(), 3);
}

#[test]
fn failed_logins_never_lock_out_valid_credentials() {
    let mut pair = pair_with_tokens();
    let from = |address: &str| LoginClientInfo { address: address.parse().ok(), certified: None };
    for guess in 1..=10 {
        assert_eq!(login_as(&mut pair, 0, "guess", from(&format!("2001:db8::{guess}"))), REFUSED);
        assert_eq!(login_as(&mut pair, guess, "guess:0123456789abcdef", from("192.0.2.1")), REFUSED);
    }
    assert_eq!(login_as(&mut pair, 0, "guess", from("2001:db8::ff")), LATER);
    assert_eq!((pair.counters([Counter::LoginRefused]), pair.warnings().len()), ([10], 20));
    // The response is the same for a name with a token and for an unknown one.
    assert_eq!([0, 7].map(|device| login_as(&mut pair, device, "guess", from("192.0.2.1"))), [LATER; 2]);
    assert_eq!(login_as(&mut pair, 0, "one", from("2001:db8::ff")), Ok(()));
    assert_eq!(login_as(&mut pair, 1, "key:0123456789abcdef", from("192.0.2.1")), Ok(()));
    assert_eq!(
        login_as(&mut pair, 2, "", LoginClientInfo { certified: Some(device_name(2)), ..from("192.0.2.1") }),
        Ok(())
    );
    pair.advance(Duration::from_secs(60));
    assert_eq!(login_as(&mut pair, 0, "guess", from("2001:db8::ff")), REFUSED);
}

#[test]
fn certificate_authenticates_only_its_device() {
    let mut pair = pair_with_tokens();
    let certified = |device| LoginClientInfo { address: None, certified: Some(device_name(device)) };
    assert_eq!(login_as(&mut pair, 0, "", certified(0)), Ok(()));
    assert_eq!(login_as(&mut pair, 0, "one", certified(1)), REFUSED);
    assert_eq!(
        (pair.counters([Counter::LoginRefused]), pair.warnings()),
        ([1], vec![NoticeKind::LoginRefused])
    );
}

#[test]
fn enrolment_is_rate_limited() {
    let mut pair = Pair::with(|settings| settings.logins.enrolments_per_minute_max = 3);
    let accepted = [1, 2, 3, 0, 1].map(|device| pair.offer(device_name(device), &message(1, 0)).is_ok());
    assert_eq!(accepted, [true, true, true, false, true]);
    pair.reconnect(Decision::Store);
    assert_eq!(pair.close_code(0), LATER.err());
    assert_eq!(
        (pair.area.unknown_counters().get(Counter::EnrolmentDelayed), pair.area.take_notices().count()),
        (2, 3)
    );
    pair.run_for(60);
    pair.enqueue(2, 0);
    pair.reconnect(Decision::Store);
    assert_eq!(pair.received(0), [2]);
}

#[test]
fn gateway_name_cannot_be_enrolled() {
    let pair = Pair::with(|settings| settings.onboarding.patterns = vec!["*".to_owned()]);
    assert_eq!(["ANY", "GATE1"].map(|name| pair.area.may_enrol(&name.parse().unwrap())), [true, false]);
}
