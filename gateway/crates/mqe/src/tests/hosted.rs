//! Tests of QoS 2 in hosted sessions, on a disk that syncs late and loses unsynced writes
//! (exactly-once.md#mqtt-and-http).
//!
//! Killing the real process rarely hits the window between a change and its sync. Most crashes in these tests
//! do.

mod state;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use store::{Commit, Position};

use super::pair::{Pair, device_name, message_number};
use super::random::Rng;
use crate::area::{
    AreaEffect, Counter, InFlightSlot, PacketIdClaim, PutCheck, SessionAction, SessionParams, SessionSnapshot,
};
use crate::frame::{Frame, Hello, PutOutcome};
use crate::{ConnId, RequestId, Sequence, Uid};

/// An MQTT packet that the gateway sends once its journal position is durable.
#[derive(Debug, Clone, Copy)]
enum Packet {
    Publish(u16, Uid, u32),
    Pubrel(u16, Uid),
    Pubrec,
    Pubcomp,
}

/// Simulates an MQTT client with a persistent session, together with the gateway's connection task.
#[derive(Default)]
pub(super) struct Client {
    conn: u64,
    outgoing: VecDeque<(Position, Packet)>,
    /// The gateway's record that the client's current put holds its QoS 2 packet id.
    claim: Option<PacketIdClaim>,
    next_put: Sequence,
    /// The messages for which PUBLISH has arrived but PUBREL has not, by packet id.
    awaiting_pubrel: BTreeMap<u16, u32>,
    pub(super) delivered: Vec<u32>,
    /// The number of completed puts, and whether the current one has received PUBREC. All puts use packet
    /// id 1.
    puts: (u8, bool),
}

const PUTS: u8 = 4;

impl Client {
    pub(super) fn connect(&mut self, pair: &mut Pair) {
        self.conn += 1;
        let (conn, join) =
            (self.conn(), SessionParams { expiry_s: u32::MAX, window: 2, ..SessionParams::default() });
        let (out, joined) = pair.turn(|area, _, batch, _| {
            let mut out = Vec::new();
            area.set_login_params(conn, device_name(0).into(), Some(Box::new(join)));
            area.hello(conn, RequestId(0), &Hello::new(device_name(0)), batch, &mut out);
            (out, area.take_session_snapshot(conn))
        });
        let Some(AreaEffect::Frame { needs: Some(needs), .. }) = out.last() else { panic!("{out:?}") };
        // CONNACK waits for this position to be durable, and the client sends nothing before CONNACK.
        while pair.disk.durable() < *needs {
            assert!(pair.sync());
        }
        let SessionSnapshot { slots, claims, next_put, .. } = joined.unwrap();
        (self.claim, self.next_put) = (claims.get(&1).copied(), next_put);
        let received = slots.into_iter().filter(|(slot, _)| slot.received);
        self.outgoing = received.map(|(slot, uid)| (*needs, Packet::Pubrel(slot.packet, uid))).collect();
        self.apply_steps(pair, &[], None);
    }

    fn conn(&self) -> ConnId {
        ConnId(1_000 + self.conn)
    }

    fn apply_steps(&mut self, pair: &mut Pair, steps: &[SessionAction], reply: Option<Packet>) {
        let get =
            SessionAction::Get { request: RequestId(2), qos: Some(2), bytes: u32::MAX, wait: Duration::ZERO };
        let (steps, mut out) = ([steps, &[get]].concat(), Vec::new());
        pair.turn(|area, now, batch, _| {
            area.apply_session_actions(now, (self.conn(), RequestId(1)), &steps, batch, &mut out);
        });
        self.queue(pair, out, reply);
    }

    fn queue(&mut self, pair: &Pair, effects: Vec<AreaEffect>, reply: Option<Packet>) {
        self.outgoing.extend(effects.into_iter().filter_map(|effect| match effect {
            AreaEffect::Message { needs, request, head, id, .. } => {
                let packet = InFlightSlot::of_message(request, head.uid).packet;
                Some((needs, Packet::Publish(packet, head.uid, message_number(&pair.disk.body(id).1))))
            }
            AreaEffect::Frame { needs, frame: Frame::Confirmed { .. } | Frame::PutAnswer(..), .. } => {
                Some((needs.unwrap_or_default(), reply?))
            }
            _ => None,
        }));
    }

    /// Sends the PUBLISH or PUBREL of the current put. A store key represents the put's effect in MQ.
    fn put(&mut self, pair: &mut Pair) {
        let (conn, (number, is_received)) = (self.conn(), self.puts);
        if number == PUTS {
            return;
        } else if is_received {
            self.claim = None;
            return self.apply_steps(pair, &[SessionAction::Unclaim(1)], Some(Packet::Pubcomp));
        }
        let claim = *self.claim.get_or_insert_with(|| PacketIdClaim::new(self.next_put, 0));
        self.next_put = self.next_put.max(Sequence(claim.sequence.0 + 1));
        let (request, sequence, mut out) = (RequestId(3), claim.sequence, Vec::new());
        pair.turn(|area, _, batch, _| {
            if let PutCheck::New(_) = area.put_arrived(conn, request, sequence, &mut out) {
                let mut commit = Commit::default();
                commit.set([b"put", &sequence.0.to_be_bytes()[..]].concat(), vec![number]);
                area.put_in_unit(conn, sequence, &mut commit).unwrap();
                area.remember_put(conn, Some((1, claim)), None, &mut commit);
                batch.commit(commit);
                area.put_answer(conn, request, sequence, PutOutcome::Taken, batch, &mut out);
            }
        });
        self.queue(pair, out, Some(Packet::Pubrec));
    }

    /// Receives the next packet if its position is durable. Returns whether it did.
    pub(super) fn receive(&mut self, pair: &mut Pair) -> bool {
        let Some((_, packet)) = self.outgoing.pop_front_if(|(needs, _)| *needs <= pair.disk.durable()) else {
            return false;
        };
        match packet {
            Packet::Publish(packet, uid, number) => {
                self.awaiting_pubrel.entry(packet).or_insert(number);
                self.apply_steps(pair, &[SessionAction::Received(packet)], Some(Packet::Pubrel(packet, uid)));
            }
            Packet::Pubrel(packet, uid) => {
                self.delivered.extend(self.awaiting_pubrel.remove(&packet));
                self.apply_steps(
                    pair,
                    &[SessionAction::Settle { uid, packet: Some(packet), refusal: None }],
                    None,
                );
            }
            Packet::Pubrec | Packet::Pubcomp => {
                let (number, is_received) = self.puts;
                self.puts = (number + u8::from(is_received), !is_received);
                self.put(pair);
            }
        }
        true
    }

    pub(super) fn finish(&mut self, pair: &mut Pair) {
        while self.receive(pair) || pair.sync() {}
    }
}

#[test]
fn qos2_is_exactly_once_despite_faults() {
    for seed in 0..300 {
        let (mut rng, mut pair, mut client) = (Rng(seed), Pair::new(), Client::default());
        (1..=5).for_each(|number| _ = pair.enqueue(number, 0));
        for step in 0..80 {
            match if step == 0 { 1 } else { rng.below(12) } {
                fault @ (0 | 1) => {
                    if fault == 0 {
                        pair.crash_gateway();
                    }
                    client.connect(&mut pair);
                    client.put(&mut pair);
                }
                2..=5 => _ = pair.sync(),
                _ => _ = client.receive(&mut pair),
            }
        }
        client.finish(&mut pair);
        assert_eq!(client.delivered, [1, 2, 3, 4, 5], "seed {seed}");
        assert_eq!(pair.disk.values(b"put").concat(), Vec::from_iter(0..PUTS), "seed {seed}");
        assert_eq!(pair.area.bytes(), 0, "seed {seed}");
    }
}

#[test]
fn forced_removal_frees_packet_id_with_pubrel() {
    let (mut pair, mut client) = (Pair::new(), Client::default());
    let uid = pair.enqueue(1, 0);
    client.connect(&mut pair);
    pair.sync_all();
    client.awaiting_pubrel.insert(1, 1);
    assert_eq!(pair.turn(|area, now, batch, _| area.force(now, &device_name(0), uid, batch)), Ok(true));
    client.connect(&mut pair);
    client.finish(&mut pair);
    assert_eq!((client.delivered, pair.view().tombstones), (vec![1], 0));
}

/// Advances the clock and runs the timers.
fn advance(pair: &mut Pair, seconds: u64) {
    pair.advance(Duration::from_secs(seconds));
    pair.area.set_wall_clock(pair.wall_ms);
    pair.area.set_time(pair.now());
    pair.gateway_timeout();
    pair.sync_all();
}

/// Opens a session and requests messages. Returns whether the session was resumed, and the uids that are
/// sent.
fn open_session(pair: &mut Pair, conn: ConnId, join: SessionParams) -> (bool, Vec<Uid>) {
    let get =
        SessionAction::Get { request: RequestId(2), qos: Some(1), bytes: u32::MAX, wait: Duration::ZERO };
    let mut out = Vec::new();
    let joined = pair.turn(|area, now, batch, _| {
        area.set_login_params(conn, device_name(0).into(), Some(Box::new(join)));
        area.hello(conn, RequestId(0), &Hello::new(device_name(0)), batch, &mut out);
        area.apply_session_actions(now, (conn, RequestId(0)), &[get], batch, &mut out);
        area.take_session_snapshot(conn)
    });
    pair.sync_all();
    let uid = |effect| if let AreaEffect::Message { head, .. } = effect { Some(head.uid) } else { None };
    (joined.unwrap().resumed, out.into_iter().filter_map(uid).collect())
}

#[test]
fn restart_renews_only_connected_sessions() {
    for (is_connected, restarts, is_resumed) in [(false, 1, false), (true, 1, true), (true, 2, false)] {
        let (mut pair, short_session) =
            (Pair::new(), SessionParams { expiry_s: 4, ..SessionParams::default() });
        open_session(&mut pair, ConnId(1), short_session.clone());
        if !is_connected {
            pair.area.closed(ConnId(1));
        }
        for _ in 0..restarts {
            advance(&mut pair, 7);
            pair.crash_gateway();
        }
        assert_eq!(
            open_session(&mut pair, ConnId(2), short_session).0,
            is_resumed,
            "{is_connected} {restarts}"
        );
    }
}

#[test]
fn in_doubt_limit_removes_only_poison_message() {
    for clean in [true, false] {
        let limit = Some(Duration::from_secs(4));
        let mut pair = Pair::with(|settings| settings.classes.default.in_doubt_age_max = limit);
        let [poison, healthy] = [1, 2].map(|number| pair.enqueue(number, 0));
        let options = SessionParams { clean, expiry_s: u32::MAX, window: 16, ..SessionParams::default() };
        let sent = (0..10).find_map(|attempt| {
            advance(&mut pair, 1);
            Some(open_session(&mut pair, ConnId(attempt), options.clone()).1)
                .filter(|sent| !sent.contains(&poison))
        });
        assert_eq!((sent, pair.view().counters.get(Counter::Forced)), (Some(vec![healthy]), 1), "{clean}");
    }
}

#[test]
fn suspect_waits_for_earlier_pubcomp() {
    let mut pair = Pair::new();
    let [stored, poison] = [1, 2].map(|number| pair.enqueue(number, 0));
    let mut client = Client::default();
    client.connect(&mut pair);
    client.apply_steps(&mut pair, &[SessionAction::Received(1)], None);
    // The client crashes on the second message before it has written PUBCOMP for the first.
    (0..3).for_each(|_| client.connect(&mut pair));
    assert!(
        matches!(client.outgoing.make_contiguous(), [(_, Packet::Pubrel(1, _))]),
        "{:?}",
        client.outgoing
    );
    let pubcomp = SessionAction::Settle { uid: stored, packet: Some(1), refusal: None };
    client.apply_steps(&mut pair, &[pubcomp], None);
    assert!(matches!(client.outgoing.back(), Some((_, Packet::Publish(_, uid, _))) if *uid == poison));
}
