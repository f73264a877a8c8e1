//! Tests of a hosted session's state: its expiry, slots, claims, correlation data and put numbering.

use std::time::Duration;

use bytes::Bytes;
use store::Commit;

use super::advance;
use crate::area::{
    AreaEffect, CORRELATIONS_MAX, Counter, InFlightSlot, PacketIdClaim, Protocol, SessionAction,
    SessionParams, SessionSnapshot,
};
use crate::frame::{Hello, Refusal};
use crate::tests::pair::{Pair, device_name};
use crate::{ConnId, Incarnation, RequestId, Sequence, Uid};

const FIRST: ConnId = ConnId(1);
const SECOND: ConnId = ConnId(2);

fn mqtt() -> SessionParams {
    SessionParams { expiry_s: u32::MAX, window: 4, ..SessionParams::default() }
}

fn http() -> SessionParams {
    SessionParams { protocol: Protocol::Http, ..SessionParams::default() }
}

/// Opens a session without requesting messages.
fn open(pair: &mut Pair, conn: ConnId, options: SessionParams) -> SessionSnapshot {
    let joined = pair.turn(|area, _, batch, out| {
        area.set_login_params(conn, device_name(0).into(), Some(Box::new(options)));
        area.hello(conn, RequestId(0), &Hello::new(device_name(0)), batch, out);
        area.take_session_snapshot(conn)
    });
    pair.sync_all();
    joined.unwrap()
}

fn apply(pair: &mut Pair, conn: ConnId, step: SessionAction) -> Vec<AreaEffect> {
    let mut out = Vec::new();
    pair.turn(|area, now, batch, _| {
        area.apply_session_actions(now, (conn, RequestId(0)), &[step], batch, &mut out);
    });
    pair.sync_all();
    out
}

/// Requests messages, and returns the packet id and uid of each that is sent.
fn receive(pair: &mut Pair, conn: ConnId, qos: u8) -> Vec<(u16, Uid)> {
    let sent = |effect| match effect {
        AreaEffect::Message { request, head, .. } => {
            Some((InFlightSlot::of_message(request, head.uid).packet, head.uid))
        }
        _ => None,
    };
    let get =
        SessionAction::Get { request: RequestId(2), qos: Some(qos), bytes: u32::MAX, wait: Duration::ZERO };
    apply(pair, conn, get).into_iter().filter_map(sent).collect()
}

fn record_put(pair: &mut Pair, claim: Option<(u16, PacketIdClaim)>, correlation: Option<Bytes>) {
    pair.turn(|area, _, batch, _| {
        let mut commit = Commit::default();
        area.remember_put(FIRST, claim, correlation, &mut commit);
        batch.commit(commit);
    });
    pair.sync_all();
}

fn reserve(pair: &mut Pair, conn: ConnId) -> Incarnation {
    pair.turn(|area, _, batch, _| area.reserve_incarnation(conn, batch)).unwrap()
}

fn accepts_incarnation(pair: &mut Pair, conn: ConnId, incarnation: Incarnation) -> bool {
    pair.turn(|area, _, batch, _| area.select_put_incarnation(conn, Some(incarnation), batch)).unwrap()
}

#[test]
fn session_resumes_until_it_expires() {
    for (absent_s, is_resumed) in [(1, true), (4, true), (5, false)] {
        let (mut pair, options) = (Pair::new(), SessionParams { expiry_s: 4, ..mqtt() });
        advance(&mut pair, 0);
        open(&mut pair, FIRST, options.clone());
        pair.area.closed(FIRST);
        advance(&mut pair, absent_s);
        assert_eq!(open(&mut pair, SECOND, options).resumed, is_resumed, "after {absent_s} s");
    }
}

#[test]
fn only_a_changed_session_is_saved() {
    let disconnect = SessionAction::Disconnect { keep_will: false, expiry_s: None };
    let expiring = SessionParams { expiry_s: 60, ..mqtt() };
    for (first, second, is_saved) in [
        (mqtt(), mqtt(), false),
        (http(), http(), false),
        (mqtt(), SessionParams { clean: true, ..mqtt() }, true),
        (mqtt(), expiring.clone(), true),
        (expiring.clone(), expiring, true),
        (http(), mqtt(), true),
    ] {
        let mut pair = Pair::new();
        open(&mut pair, FIRST, first.clone());
        apply(&mut pair, FIRST, SessionAction::Subscribe([Some(1), None, None]));
        pair.area.closed(FIRST);
        let before = pair.disk.durable();
        open(&mut pair, SECOND, second.clone());
        apply(&mut pair, SECOND, disconnect);
        assert_eq!(pair.disk.durable() > before, is_saved, "{first:?}, then {second:?}");
    }
}

#[test]
fn status_shows_protocol_and_subscription() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    assert_eq!(pair.area.hosted_session(&device_name(0)), None);
    open(&mut pair, FIRST, mqtt());
    assert_eq!(pair.area.hosted_session(&device_name(0)), Some((Protocol::Mqtt, false)));
    receive(&mut pair, FIRST, 1);
    assert_eq!(pair.area.hosted_session(&device_name(0)), Some((Protocol::Mqtt, true)));

    let mut pair = Pair::new();
    open(&mut pair, FIRST, http());
    assert_eq!(pair.area.hosted_session(&device_name(0)), Some((Protocol::Http, true)));
}

/// After a forced removal, only a QoS 2 packet id survives a reconnect, so only a QoS 2 device can still
/// report on the message.
#[test]
fn tombstone_survives_reconnect_only_at_qos2() {
    for (qos, expected) in [(1, 0), (2, 1)] {
        let mut pair = Pair::new();
        let uid = pair.enqueue(1, 0);
        open(&mut pair, FIRST, mqtt());
        assert_eq!(receive(&mut pair, FIRST, qos), [(1, uid)]);
        assert_eq!(pair.turn(|area, now, batch, _| area.force(now, &device_name(0), uid, batch)), Ok(true));
        let slots = open(&mut pair, SECOND, mqtt()).slots;
        assert_eq!((slots.len(), pair.view().tombstones), (expected, expected), "QoS {qos}");
        apply(&mut pair, SECOND, SessionAction::Settle { uid, packet: Some(1), refusal: None });
        assert_eq!(pair.view().counters.get(Counter::Late), expected as u64, "QoS {qos}");
    }
}

#[test]
fn clean_start_discards_session_state() {
    let (filters, claim) = ([Some(2), None, None], PacketIdClaim::new(Sequence(1), 7));
    for clean in [false, true] {
        let mut pair = Pair::new();
        open(&mut pair, FIRST, mqtt());
        apply(&mut pair, FIRST, SessionAction::Subscribe(filters));
        record_put(&mut pair, Some((1, claim)), None);
        let before_crash = open(&mut pair, SECOND, SessionParams { clean, ..mqtt() });
        pair.crash_gateway();
        let expected = if clean { ([None; 3], None) } else { (filters, Some(&claim)) };
        for joined in [before_crash, open(&mut pair, FIRST, mqtt())] {
            assert_eq!((joined.filters, joined.claims.get(&1)), expected, "clean: {clean}");
        }
    }
}

#[test]
fn only_newest_correlations_are_kept() {
    let mut pair = Pair::new();
    open(&mut pair, FIRST, mqtt());
    let all: Vec<_> = (0..=CORRELATIONS_MAX).map(|number| Bytes::from(number.to_string())).collect();
    for data in &all {
        record_put(&mut pair, None, Some(data.clone()));
    }
    assert_eq!(open(&mut pair, SECOND, mqtt()).correlations, all[1..]);
    pair.crash_gateway();
    assert_eq!(open(&mut pair, FIRST, mqtt()).correlations, all[1..]);
}

#[test]
fn release_needs_matching_packet_id() {
    let mut pair = Pair::new();
    let [one, two] = [1, 2].map(|number| pair.enqueue(number, 0));
    open(&mut pair, FIRST, mqtt());
    assert_eq!(receive(&mut pair, FIRST, 1), [(1, one), (2, two)]);
    let release =
        |packet| SessionAction::Settle { uid: two, packet: Some(packet), refusal: Some(Refusal::Released) };
    apply(&mut pair, FIRST, release(1));
    assert_eq!(pair.in_doubt(), [one, two].into());
    apply(&mut pair, FIRST, release(2));
    assert_eq!(pair.in_doubt(), [one].into());
}

#[test]
fn reserved_incarnations_are_never_reissued() {
    let mut pair = Pair::new();
    open(&mut pair, FIRST, http());
    let first = reserve(&mut pair, FIRST);
    pair.sync_all();
    pair.crash_gateway();
    open(&mut pair, SECOND, http());
    assert_eq!(reserve(&mut pair, SECOND), Incarnation(first.0 + 1));
}

#[test]
fn http_puts_need_reserved_incarnation() {
    let mut pair = Pair::new();
    open(&mut pair, FIRST, mqtt());
    open(&mut pair, SECOND, http());
    let mqtt_incarnation = pair.view().incarnation;
    let [older, newer] = [(); 2].map(|()| reserve(&mut pair, SECOND));
    for (incarnation, is_valid, case) in [
        (Incarnation(0), false, "the gateway's own numbering"),
        (mqtt_incarnation, false, "used by MQTT"),
        (Incarnation(newer.0 + 1), false, "not issued"),
        (older, true, "first use"),
        (older, true, "repeated use"),
        (newer, true, "first use of the next"),
        (older, false, "retired"),
    ] {
        assert_eq!(accepts_incarnation(&mut pair, SECOND, incarnation), is_valid, "{case}");
    }
    pair.sync_all();
    pair.crash_gateway();
    open(&mut pair, FIRST, http());
    assert_eq!(
        [older, newer].map(|incarnation| accepts_incarnation(&mut pair, FIRST, incarnation)),
        [false, true]
    );
}
