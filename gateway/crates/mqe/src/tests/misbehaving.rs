//! Tests misbehaving devices against a model. They send any frame at any time on any connection, with valid,
//! stale, foreign and invented values. The model predicts each response and the state of each message.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mq_wire::{QMgrName, Reason};

use super::frames::all_samples;
use super::pair::{Pair, device_name, message};
use super::random::Rng;
use crate::area::{EnqueueOutcome, MessageState};
use crate::frame::{Decoded, ErrorCode, Frame, Hello, Put, PutOutcome, Refusal, RejectOutcome, Splitter};
use crate::{ConnId, Incarnation, RequestId, Sequence, SessionId, StoreIdentity, Uid};

/// Opens a raw connection that is not driven by a device state machine.
pub(super) fn open_raw(pair: &mut Pair) -> ConnId {
    let conn = pair.connect(0);
    pair.devices[0].conn = None;
    pair.links.get_mut(&conn).unwrap().to_gateway.clear();
    conn
}

/// Sends a frame, and returns all frames received in response except WAKE.
pub(super) fn exchange(pair: &mut Pair, conn: ConnId, frame: &Frame) -> Vec<Frame> {
    exchange_bytes(pair, conn, &frame.to_bytes(RequestId(1)))
}

fn exchange_bytes(pair: &mut Pair, conn: ConnId, bytes: &[u8]) -> Vec<Frame> {
    let link = pair.links.get_mut(&conn).unwrap();
    link.to_gateway.extend(bytes);
    pair.transmit_to_gateway(conn, usize::MAX);
    while !pair.pending_reports.is_empty() {
        pair.send_pending_report();
    }
    pair.sync_all();
    let mut splitter = Splitter::new(1 << 20);
    splitter.extend(&Vec::from(std::mem::take(&mut pair.links.get_mut(&conn).unwrap().to_device)));
    let frames =
        std::iter::from_fn(|| splitter.next_frame().unwrap()).map(|bytes| Frame::decode(&bytes).unwrap().1);
    frames
        .filter_map(|decoded| match decoded {
            Decoded::Frame(Frame::Wake { .. }) => None,
            Decoded::Frame(Frame::Error { code, .. }) => Some(error(code)),
            Decoded::Frame(frame) => Some(frame),
            Decoded::Unknown(code) => panic!("{code}"),
        })
        .collect()
}

/// Opens a raw connection and completes HELLO and RESUME.
pub(super) fn open_session(pair: &mut Pair, hello: Hello) -> ConnId {
    let conn = open_raw(pair);
    exchange(pair, conn, &Frame::Hello(hello));
    assert_eq!(
        exchange(pair, conn, &Frame::Resume { stored: vec![], refused: vec![] }),
        [Frame::Resumed { ended: 0 }]
    );
    conn
}

pub(super) fn error(code: ErrorCode) -> Frame {
    Frame::error(code, 0, "")
}

#[derive(Default)]
struct Model {
    /// The queued messages, each with whether it is in doubt.
    messages: BTreeMap<Uid, bool>,
    /// The highest uid delivered since the last RESUME.
    high_water_mark: Option<Uid>,
    deliveries: BTreeMap<Uid, u32>,
    /// A suspected poison message: one delivered at least seven times, most recently in this session. No
    /// other message is sent while it is in doubt.
    suspect: Option<Uid>,
    highest_incarnation: u32,
    active_incarnation: u32,
    last_session: SessionId,
    /// The newest session's connection, incarnation and id, and whether it has sent RESUME.
    link: Option<(ConnId, u32, SessionId, bool)>,
    puts: BTreeMap<u32, BTreeSet<u64>>,
}

impl Model {
    fn delete(&mut self, uid: &Uid) -> bool {
        Some(*uid) <= self.high_water_mark && self.messages.remove(uid).is_some()
    }

    fn check_hello(&mut self, conn: ConnId, hello: &Hello, responses: &[Frame]) {
        let Incarnation(claimed) = hello.incarnation;
        let is_valid = (self.active_incarnation..=self.highest_incarnation).contains(&claimed)
            && hello.last_session >= self.last_session;
        if claimed != 0 && !is_valid {
            return assert_eq!(responses, [error(ErrorCode::INCARNATION)]);
        }
        self.highest_incarnation += u32::from(claimed == 0);
        let [Frame::Welcome(welcome)] = responses else { panic!("{responses:?}") };
        assert_eq!(welcome.incarnation.0, if claimed == 0 { self.highest_incarnation } else { claimed });
        assert!(welcome.session > self.last_session);
        (self.link, self.suspect) = (Some((conn, welcome.incarnation.0, welcome.session, false)), None);
    }

    /// Applies a frame of the newest session. Returns the messages that should be delivered, and the response
    /// that follows them.
    fn expected_response(&mut self, frame: &Frame) -> (Vec<Uid>, Frame) {
        let (conn, incarnation, session, resumed) = self.link.unwrap();
        let mut issued = Vec::new();
        let response = match frame {
            Frame::Ping => Frame::Pong,
            Frame::Resume { stored, .. } if !resumed => {
                let ended = stored.iter().filter(|uid| self.delete(uid)).count() as u32;
                self.messages.values_mut().for_each(|in_doubt| *in_doubt = false);
                (self.high_water_mark, self.active_incarnation, self.last_session) =
                    (None, incarnation, session);
                self.link = Some((conn, incarnation, session, true));
                Frame::Resumed { ended }
            }
            Frame::Hello(_) | Frame::Resume { .. } | Frame::Pong => error(ErrorCode::PROTOCOL),
            _ if !resumed => error(ErrorCode::NOT_RESUMED),
            Frame::Get { messages, bytes, .. } => {
                let count = match self.suspect.and_then(|uid| self.messages.get(&uid)) {
                    Some(true) => 0,
                    _ if *bytes == 0 => 1,
                    _ => (*messages).max(1) as usize,
                };
                for (uid, in_doubt) in
                    self.messages.iter_mut().filter(|(_, in_doubt)| !**in_doubt).take(count)
                {
                    (*in_doubt, self.high_water_mark) = (true, self.high_water_mark.max(Some(*uid)));
                    issued.push(*uid);
                    if *self.deliveries.entry(*uid).and_modify(|count| *count += 1).or_insert(1) >= 7 {
                        self.suspect = Some(*uid);
                        break;
                    }
                }
                let in_doubt = self.messages.values().filter(|in_doubt| **in_doubt).count() as u32;
                Frame::End {
                    given: issued.len() as u32,
                    waiting: self.messages.len() as u32 - in_doubt,
                    in_doubt,
                }
            }
            Frame::Confirm(uids) => {
                Frame::Confirmed { ended: uids.iter().filter(|uid| self.delete(uid)).count() as u32 }
            }
            Frame::Reject { uid, .. } => Frame::Rejected(
                *uid,
                if self.delete(uid) { RejectOutcome::DeadLettered } else { RejectOutcome::Gone },
            ),
            Frame::Release(uid) => {
                self.messages.entry(*uid).and_modify(|in_doubt| *in_doubt = false);
                Frame::Released(*uid)
            }
            Frame::Put(Put { sequence, .. }) => {
                let seen = self.puts.entry(incarnation).or_default();
                if sequence.0 == 0 || seen.last().is_some_and(|high| high.saturating_sub(sequence.0) >= 256) {
                    return (issued, error(ErrorCode::SEQUENCE));
                }
                seen.insert(sequence.0);
                Frame::PutAnswer(*sequence, PutOutcome::Taken)
            }
            other => panic!("{other:?}"),
        };
        (issued, response)
    }
}

fn random_frame(rng: &mut Rng, uids: &[Uid], preferred_kind: Option<u64>, models: &[Model]) -> Frame {
    let mut uid = || {
        let uid = uids[uids.len() - 1 - rng.below(uids.len().min(12) as u64) as usize];
        if rng.below(8) == 0 { Uid { store: StoreIdentity([1; 16]), ..uid } } else { uid }
    };
    let (one, several) = (uid(), vec![uid(), uid(), uid()]);
    let kind = preferred_kind.filter(|_| rng.below(5) > 0).unwrap_or_else(|| rng.below(30));
    let device = rng.below(2) as usize;
    let mut pick = |values: &[u64]| values[rng.below(values.len() as u64) as usize];
    match kind {
        0 => {
            let (issued, last) =
                (u64::from(models[device].highest_incarnation), models[device].last_session.0);
            let incarnation = Incarnation(pick(&[0, 1, issued, issued, issued + 1, u64::MAX]) as u32);
            Frame::Hello(Hello {
                incarnation,
                last_session: SessionId(pick(&[0, last, last, u64::MAX >> 1])),
                ..Hello::new(device_name(device))
            })
        }
        1 => Frame::Resume { stored: several, refused: vec![(one, Refusal::Released); 2] },
        2 => Frame::Pong,
        3 => Frame::Ping,
        4..=10 => Frame::Get {
            messages: pick(&[0, 2, u64::MAX]) as u32,
            bytes: pick(&[0, u64::MAX]) as u32,
            wait_ms: 0,
        },
        11..=15 => Frame::Confirm(several),
        16..=18 => Frame::Reject { uid: one, reason: Reason(pick(&[0, 1 << 31]) as i32) },
        19..=22 => Frame::Release(one),
        _ => {
            let (put, sequence) =
                (message(1, 0), Sequence(pick(&[0, 1, 1, 2, 2, 3, 256, 257, u64::MAX - 1, u64::MAX])));
            Frame::Put(Put {
                sequence,
                queue: put.queue,
                queue_manager: QMgrName::BLANK,
                envelope: put.envelope(),
                payload: put.payload,
            })
        }
    }
}

#[test]
fn random_frame_sequences_match_model() {
    for seed in 0..30 {
        println!("seed {seed}");
        let mut pair = Pair::with(|settings| settings.classes.default.releases_max = u8::MAX);
        let (mut rng, mut models, mut uids) = (Rng(seed), <[Model; 2]>::default(), Vec::new());
        let mut conns = [(); 3].map(|()| open_raw(&mut pair));
        for step in 0..500 {
            for (device, model) in models.iter_mut().enumerate().filter(|_| step % 16 == 0) {
                let Ok(EnqueueOutcome::Stored(uid)) = pair.offer(device_name(device), &message(step, 0))
                else {
                    panic!()
                };
                model.messages.insert(uid, false);
                uids.push(uid);
            }
            let conn = conns[[0, 0, 0, 0, 1, 1, 1, 2][rng.below(8) as usize]];
            let owner =
                models.iter().position(|model| model.link.is_some_and(|(link_conn, ..)| link_conn == conn));
            let preferred_kind =
                owner.map_or(Some(0), |owner| models[owner].link.filter(|(.., resumed)| !resumed).map(|_| 1));
            let frame = random_frame(&mut rng, &uids, preferred_kind, &models);
            let responses = exchange(&mut pair, conn, &frame);
            let mut ended = matches!(responses[..], [Frame::Error { code, .. }] if code.closes_connection())
                .then_some(conn);
            match (owner, &frame) {
                (None, Frame::Hello(hello)) => {
                    let model = &mut models[usize::from(hello.device == device_name(1))];
                    if let Some((older, ..)) =
                        model.link.filter(|link| ended.is_none() && conns.contains(&link.0))
                    {
                        // A second login with the same name fences the older connection, whose requests then
                        // have no effect.
                        assert_eq!(
                            exchange(&mut pair, older, &Frame::Confirm(uids.clone())),
                            [error(ErrorCode::FENCED)]
                        );
                        ended = Some(older);
                    }
                    model.check_hello(conn, hello, &responses);
                }
                (None, _) => assert_eq!(responses, [error(ErrorCode::PROTOCOL)]),
                (Some(owner), _) => {
                    let (last, messages) = responses.split_last().unwrap();
                    let uid = |frame: &Frame| {
                        if let Frame::Message(head, ..) = frame { head.uid } else { panic!("{frame:?}") }
                    };
                    assert_eq!(
                        (messages.iter().map(uid).collect(), last.clone()),
                        models[owner].expected_response(&frame),
                        "{frame:?}"
                    );
                }
            }
            for conn in conns.iter_mut().filter(|conn| Some(**conn) == ended) {
                assert!(!pair.links.remove(conn).unwrap().open_at_gateway);
                *conn = open_raw(&mut pair);
            }
            for (device, model) in models.iter().enumerate() {
                let actual = pair
                    .area
                    .messages(&device_name(device))
                    .unwrap()
                    .map(|view| (view.uid, view.state != MessageState::Waiting));
                assert_eq!(actual.collect::<BTreeMap<_, _>>(), model.messages, "{frame:?}");
            }
        }
        assert_eq!(
            pair.messages_in_mq().len(),
            models.iter().flat_map(|model| model.puts.values()).flatten().count()
        );
        // Recovery must succeed with everything that the invalid requests left on disk.
        pair.crash_gateway();
    }
}

#[test]
fn corrupted_frames_never_affect_other_devices() {
    let mut pair = Pair::new();
    pair.offer(device_name(99), &message(1, 0)).unwrap();
    let before = pair.area.device(&device_name(99));
    // These two frame types never reach the `Area`.
    for frame in
        all_samples().iter().filter(|frame| !matches!(frame, Frame::PutPart(..) | Frame::Peer { .. }))
    {
        let good = frame.to_bytes(RequestId(1));
        for (at, corrupt) in (0..good.len()).flat_map(|at| [(at, 0), (at, 0x7F), (at, 0xFF)]) {
            let conn = if let Frame::Hello(_) = frame {
                open_raw(&mut pair)
            } else {
                open_session(&mut pair, Hello::new(device_name(0)))
            };
            let mut bytes = good.to_vec();
            bytes[at] = corrupt;
            let responses = exchange_bytes(&mut pair, conn, &bytes.repeat(2));
            assert!(!responses.iter().any(|response| matches!(response, Frame::Message(..))));
            let got_error = responses.iter().any(|response| matches!(response, Frame::Error { .. }));
            assert!(pair.links.remove(&conn).unwrap().open_at_gateway || got_error, "{frame:?} at {at}");
            pair.area.closed(conn);
        }
    }
    pair.crash_gateway();
    assert_eq!(pair.area.device(&device_name(99)), before);
}

#[test]
fn unconfirmed_messages_are_bounded_and_kept() {
    let mut pair = Pair::with(|settings| settings.in_doubt_max = 5);
    for number in 0..20 {
        pair.enqueue(number, 0);
    }
    let conn = open_session(&mut pair, Hello::new(device_name(0)));
    for _ in 0..30 {
        let responses =
            exchange(&mut pair, conn, &Frame::Get { messages: u32::MAX, bytes: u32::MAX, wait_ms: 0 });
        assert!(matches!(responses[5..], [Frame::End { waiting: 15, in_doubt: 5, .. }]), "{responses:?}");
        pair.advance(Duration::from_secs(60));
        pair.gateway_timeout();
    }
    pair.links.clear();
    pair.connect(0);
    pair.run_until_idle();
    assert!(pair.received(0).into_iter().eq(0..20));
}
