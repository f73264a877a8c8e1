//! Tests of JMS features: selector scans, message listeners, read-ahead, interrupts and delivery delay.

use std::sync::Arc;

use bytes::Bytes;
use mq_wire::*;
use proptest::prelude::*;

use super::harness::*;
use crate::{CallExtras, CallId, ConnId, MessageSelector, OpenRequest, PutRequest, Reply, Verb};

#[derive(Clone, Copy)]
struct OpenQueue {
    conn: ConnId,
    handle: i32,
}

/// A queue manager with a queue Q, and a producer's handle on it.
struct Fixture {
    qm: Qm,
    producer: OpenQueue,
    calls: u64,
    /// The number of messages that scans have read.
    reads: usize,
}

impl Fixture {
    fn new() -> Self {
        let mut qm = Qm::new();
        qm.script("DEFINE QLOCAL(Q) MAXDEPTH(100000)");
        Self::from_qm(qm)
    }

    fn from_qm(mut qm: Qm) -> Self {
        let conn = qm.connect();
        let producer = OpenQueue { conn, handle: qm.open_all(conn, "Q") };
        Self { qm, producer, calls: 1 << 40, reads: 0 }
    }

    fn send(&mut self, conn: ConnId, verb: Verb, extras: CallExtras) -> CallId {
        self.calls += 1;
        let call = CallId(self.calls);
        self.qm.run_step(|qm, now, batch, out| qm.apply_with(now, conn, call, verb, extras, batch, out));
        call
    }

    fn consumer(&mut self, selector: &str) -> OpenQueue {
        let conn = self.qm.connect();
        let open = OpenRequest { od: od("", "Q"), options: OpenOptions::INPUT_SHARED };
        let selector = Some(Arc::new(MessageSelector::parse(selector).unwrap()));
        let call =
            self.send(conn, Verb::Open(Box::new(open)), CallExtras { selector, ..CallExtras::default() });
        let Reply::Opened(opened) = self.qm.take_response(call).reply else { panic!("not opened") };
        OpenQueue { conn, handle: opened.handle }
    }

    /// Puts a message that carries `number` in both its body and its feedback code.
    fn put(&mut self, number: i32, md: Mqmd, options: PutOptions, delay_ms: u32) -> Reason {
        let OpenQueue { conn, handle } = self.producer;
        let md = Mqmd { feedback: Feedback(65_536 + number), ..md };
        let (pmo, body) = (Mqpmo { options, ..Mqpmo::default() }, Bytes::from(number.to_string()));
        let put =
            PutRequest { handle, md, pmo, body, passed: None, properties: crate::Properties::default() };
        let call =
            self.send(conn, Verb::Put(Box::new(put)), CallExtras { delay_ms, ..CallExtras::default() });
        reason(&self.qm.take_response(call).reply)
    }

    fn put_all(&mut self, numbers: std::ops::Range<i32>) {
        for number in numbers {
            assert_eq!(self.put(number, persistent(), PutOptions::empty(), 0), Reason::NONE);
        }
    }

    fn get(&mut self, OpenQueue { conn, handle }: OpenQueue, wait_ms: i32, extras: CallExtras) -> CallId {
        let get = request(handle, GetOptions::WAIT | GetOptions::SYNCPOINT, wait_ms);
        self.send(conn, Verb::Get(Box::new(get)), extras)
    }

    /// Runs one pending selector scan. Returns `false` if there is none.
    fn scan(&mut self) -> bool {
        let Some(mut scan) = self.qm.run_step(|qm, _, _, _| qm.next_scan()) else { return false };
        for message in scan.messages() {
            let record = store::Store::body(self.qm.store(), message.id, message.place).read().unwrap();
            message.evaluate(&record.envelope, &record.body);
            self.reads += 1;
        }
        self.qm.run_step(|qm, now, batch, out| qm.scanned(now, scan, batch, out));
        true
    }

    fn outcome(&mut self, call: CallId) -> Result<i32, Reason> {
        while !self.qm.responses.contains_key(&call) && self.scan() {}
        self.qm.get_result(call).map(|taken| text(&taken.body).parse().unwrap())
    }

    fn next(&mut self, consumer: OpenQueue) -> Result<i32, Reason> {
        let call = self.get(consumer, 0, CallExtras::default());
        self.outcome(call)
    }
}

const NUMBER_EXPR: &str = "JMS_IBM_Feedback - 65536";
const NO_MESSAGE: Result<i32, Reason> = Err(Reason::NO_MSG_AVAILABLE);

#[test]
fn selector_sees_own_uncommitted_puts() {
    let mut fixture = Fixture::new();
    let [own, other] = [(); 2].map(|()| fixture.consumer(&format!("{NUMBER_EXPR} >= 1")));
    fixture.producer = OpenQueue { conn: own.conn, handle: fixture.qm.open_all(own.conn, "Q") };
    for (number, delay_ms) in [(0, 0), (1, 60_000), (2, 0), (3, 0)] {
        assert_eq!(fixture.put(number, persistent(), PutOptions::SYNCPOINT, delay_ms), Reason::NONE);
    }
    assert_eq!(
        (fixture.next(other), fixture.next(own), fixture.next(other)),
        (NO_MESSAGE, Ok(2), NO_MESSAGE)
    );
    fixture.qm.commit(own.conn);
    assert_eq!((fixture.next(other), fixture.next(own)), (Ok(3), NO_MESSAGE));
}

#[test]
fn deep_queue_is_scanned_once_without_blocking() {
    let mut fixture = Fixture::new();
    fixture.put_all(0..3_000);
    let consumer = fixture.consumer(&format!("{NUMBER_EXPR} >= 2998"));
    let waiting = fixture.get(consumer, 1, CallExtras::default());
    assert!(fixture.scan() && fixture.reads <= 512);
    assert_eq!(fixture.next(fixture.producer), Ok(0));
    fixture.qm.advance(5);
    assert_eq!(fixture.outcome(waiting), Ok(2_998), "the wait interval does not cut the scan short");
    assert_eq!(
        (fixture.next(consumer), fixture.next(consumer), fixture.reads),
        (Ok(2_999), NO_MESSAGE, 3_000)
    );
}

#[test]
fn no_wait_get_returns_despite_new_arrivals() {
    let mut fixture = Fixture::new();
    fixture.put_all(0..1);
    let consumer = fixture.consumer("FALSE");
    let call = fixture.get(consumer, 0, CallExtras::default());
    let scan = fixture.qm.run_step(|qm, _, _, _| qm.next_scan()).unwrap();
    fixture.put_all(1..2);
    fixture.qm.run_step(|qm, now, batch, out| qm.scanned(now, scan, batch, out));
    assert_eq!(fixture.qm.get_result(call).err(), NO_MESSAGE.err());
}

#[test]
fn correlation_id_selector_reads_only_matches() {
    let mut fixture = Fixture::new();
    fixture.put_all(0..500);
    fixture.put(500, Mqmd { correl_id: CorrelId([7; 24]), ..persistent() }, PutOptions::empty(), 0);
    let consumer =
        fixture.consumer(&format!("JMSPriority >= 0 AND JMSCorrelationID = 'ID:{}'", "07".repeat(24)));
    assert_eq!((fixture.next(consumer), fixture.next(consumer), fixture.reads), (Ok(500), NO_MESSAGE, 1));
}

#[test]
fn put_wakes_one_of_many_consumers() {
    for selects in [false, true] {
        let mut fixture = Fixture::new();
        for number in 0..200 {
            let consumer =
                fixture.consumer(&if selects { format!("{NUMBER_EXPR} = {number}") } else { String::new() });
            fixture.get(consumer, -1, CallExtras { listener_round: Some(0), ..CallExtras::default() });
        }
        fixture.put_all(150..151);
        while fixture.scan() {}
        assert_eq!((fixture.qm.responses.len(), fixture.reads), (1, usize::from(selects)));
    }
}

#[test]
fn listener_receives_one_message_across_pending_gets() {
    let mut fixture = Fixture::new();
    let OpenQueue { conn, handle: first } = fixture.consumer("");
    let second = fixture.qm.open_all(conn, "Q");
    let round = |round| CallExtras { listener_round: Some(round), ..CallExtras::default() };
    let calls = [first, second].map(|handle| fixture.get(OpenQueue { conn, handle }, -1, round(0)));
    fixture.put_all(0..2);
    assert_eq!(calls.map(|call| fixture.outcome(call)), [Ok(0), Err(Reason::XWAIT_CANCELED)]);
    let calls = [0, 1].map(|number| fixture.get(OpenQueue { conn, handle: second }, -1, round(number)));
    assert_eq!(calls.map(|call| fixture.outcome(call)), [Err(Reason::XWAIT_CANCELED), Ok(1)]);
}

#[test]
fn read_ahead_stops_at_a_persistent_message() {
    let mut fixture = Fixture::new();
    fixture.put(0, Mqmd::default(), PutOptions::empty(), 0);
    fixture.put_all(1..2);
    let ahead = CallExtras { read_ahead: true, ..CallExtras::default() };
    let calls = [(); 2].map(|()| fixture.get(fixture.producer, 0, ahead.clone()));
    assert_eq!(calls.map(|call| fixture.outcome(call)), [Ok(0), NO_MESSAGE]);
}

#[test]
fn only_same_user_can_interrupt_get() {
    let mut fixture = Fixture::new();
    let consumer = fixture.consumer("");
    let call = fixture.get(consumer, -1, CallExtras::default());
    let stranger =
        fixture.qm.try_connect("stranger", crate::ConnectionKind::Owner(crate::Rights::Admin)).unwrap();
    for (caller, response_count) in [(stranger, 0), (fixture.producer.conn, 1)] {
        fixture.qm.run_step(|qm, _, _, out| qm.interrupt(caller, consumer.conn, out));
        assert_eq!(fixture.qm.responses.len(), response_count);
    }
    assert_eq!(fixture.outcome(call), Err(Reason::XWAIT_CANCELED));
}

#[test]
fn delivery_delay_survives_restart() {
    let mut fixture = Fixture::new();
    fixture.put(0, persistent(), PutOptions::empty(), 5_000);
    fixture.put(1, persistent(), PutOptions::SYNCPOINT, 3_000);
    fixture.qm.commit(fixture.producer.conn);
    let mut fixture = Fixture::from_qm(fixture.qm.restart());
    assert_eq!((fixture.next(fixture.producer), fixture.qm.depth("Q")), (NO_MESSAGE, 2));
    let waiting = fixture.get(fixture.producer, -1, CallExtras::default());
    fixture.qm.advance(2_000);
    assert!(fixture.qm.responses.is_empty());
    fixture.qm.advance(1_000);
    assert_eq!((fixture.outcome(waiting), fixture.next(fixture.producer)), (Ok(1), NO_MESSAGE));
    fixture.qm.advance(2_000);
    assert_eq!(fixture.next(fixture.producer), Ok(0));
}

#[test]
fn delayed_messages_count_toward_depth_until_purged() {
    for command in ["CLEAR QLOCAL(Q)", "DELETE QLOCAL(Q) PURGE\nDEFINE QLOCAL(Q)"] {
        let mut fixture = Fixture::new();
        fixture.qm.script("ALTER QLOCAL(Q) MAXDEPTH(1)");
        let outcomes = [0, 1].map(|number| fixture.put(number, persistent(), PutOptions::empty(), 1_000));
        assert_eq!(outcomes, [Reason::NONE, Reason::Q_FULL]);
        fixture.qm.close_socket(fixture.producer.conn);
        fixture.qm.script(command);
        fixture.qm.advance(2_000);
        assert_eq!(fixture.qm.depth("Q"), 0);
        let qm = fixture.qm.restart();
        assert_eq!((qm.depth("Q"), qm.qm.orphans()), (0, 0));
    }
}

#[test]
fn delayed_message_triggers_when_due() {
    let mut qm = Qm::new();
    qm.script(
        "DEFINE QLOCAL(INIT)\nDEFINE PROCESS(P) APPLICID(x)\nDEFINE QLOCAL(Q) TRIGGER INITQ(INIT) PROCESS(P)",
    );
    let conn = qm.connect();
    qm.open_all(conn, "INIT");
    let producer = OpenQueue { conn, handle: qm.open(conn, "Q", OpenOptions::OUTPUT) };
    let mut fixture = Fixture { qm, producer, calls: 1 << 40, reads: 0 };
    fixture.put(0, persistent(), PutOptions::empty(), 1_000);
    assert_eq!(fixture.qm.depth("INIT"), 0);
    fixture.qm.advance(1_000);
    assert_eq!(fixture.qm.depth("INIT"), 1);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Late commits and backouts make messages visible at positions that a scan has already passed.
    #[test]
    fn get_always_returns_first_match(steps in prop::collection::vec((0..7, 0..3_i32), 1..80)) {
        let mut fixture = Fixture::new();
        let consumers = [0, 1].map(|remainder| fixture.consumer(&format!("{NUMBER_EXPR} - ({NUMBER_EXPR}) / 2 * 2 = {remainder}")));
        // Each entry is (negated priority, number), which sorts in queue order.
        let (mut visible, mut uncommitted, mut taken) = (Vec::new(), Vec::new(), [Vec::new(), Vec::new()]);
        for (number, (step, choice)) in (0..).zip(steps) {
            let (side, md) = (choice as usize % 2, Mqmd { priority: choice, ..persistent() });
            match step {
                0 | 1 => {
                    fixture.put(number, md, PutOptions::empty(), 0);
                    visible.push((-choice, number));
                }
                2 => {
                    fixture.put(number, md, PutOptions::SYNCPOINT, 0);
                    uncommitted.push((-choice, number));
                }
                3 => {
                    fixture.qm.commit(fixture.producer.conn);
                    visible.append(&mut uncommitted);
                }
                4 => {
                    fixture.qm.backout(consumers[side].conn);
                    visible.append(&mut taken[side]);
                }
                _ => {
                    let first = visible.iter().copied().filter(|(_, number)| number % 2 == choice % 2).min();
                    prop_assert_eq!(fixture.next(consumers[side]).ok(), first.map(|(_, number)| number));
                    visible.retain(|message| Some(*message) != first);
                    taken[side].extend(first);
                }
            }
        }
    }
}
