//! Tests of JMS features: selector scans, listener rounds, read-ahead, interrupts and delivery delay.

use std::sync::Arc;

use bytes::Bytes;
use mq_wire::*;
use proptest::prelude::*;

use super::harness::*;
use crate::{CallExtras, CallId, ConnId, MessageSelector, OpenRequest, PutRequest, Reply, Verb};

/// A queue manager with a queue Q, and a producer's handle on it.
struct World {
    qm: Qm,
    producer: (ConnId, i32),
    calls: u64,
    /// The number of messages that scans have read.
    reads: usize,
}

impl World {
    fn new() -> Self {
        let mut qm = Qm::new();
        qm.script("DEFINE QLOCAL(Q) MAXDEPTH(100000)");
        Self::around(qm)
    }

    fn around(mut qm: Qm) -> Self {
        let conn = qm.connect();
        let producer = (conn, qm.open_all(conn, "Q"));
        Self { qm, producer, calls: 1 << 40, reads: 0 }
    }

    fn send(&mut self, conn: ConnId, verb: Verb, extras: CallExtras) -> CallId {
        self.calls += 1;
        let call = CallId(self.calls);
        self.qm.turn(|qm, now, batch, out| qm.apply_with(now, conn, call, verb, extras, batch, out));
        call
    }

    fn consumer(&mut self, selector: &str) -> (ConnId, i32) {
        let conn = self.qm.connect();
        let open = OpenRequest { od: od("", "Q"), options: OpenOptions::INPUT_SHARED };
        let selector = Some(Arc::new(MessageSelector::parse(selector).unwrap()));
        let call =
            self.send(conn, Verb::Open(Box::new(open)), CallExtras { selector, ..CallExtras::default() });
        let Reply::Opened(opened) = self.qm.answer(call).reply else { panic!("not opened") };
        (conn, opened.handle)
    }

    /// Puts a message that carries `number` in both its body and its feedback code.
    fn put(&mut self, number: i32, md: Mqmd, options: PutOptions, delay_ms: u32) -> Reason {
        let (conn, handle) = self.producer;
        let md = Mqmd { feedback: Feedback(65_536 + number), ..md };
        let (pmo, body) = (Mqpmo { options, ..Mqpmo::default() }, Bytes::from(number.to_string()));
        let put =
            PutRequest { handle, md, pmo, body, passed: None, properties: crate::Properties::default() };
        let call =
            self.send(conn, Verb::Put(Box::new(put)), CallExtras { delay_ms, ..CallExtras::default() });
        reason(&self.qm.answer(call).reply)
    }

    fn put_all(&mut self, numbers: std::ops::Range<i32>) {
        for number in numbers {
            assert_eq!(self.put(number, persistent(), PutOptions::empty(), 0), Reason::NONE);
        }
    }

    fn get(&mut self, (conn, handle): (ConnId, i32), wait_ms: i32, extras: CallExtras) -> CallId {
        let get = request(handle, GetOptions::WAIT | GetOptions::SYNCPOINT, wait_ms);
        self.send(conn, Verb::Get(Box::new(get)), extras)
    }

    /// Runs one pending selector scan. Returns `false` if there is none.
    fn scan(&mut self) -> bool {
        let Some(mut scan) = self.qm.turn(|qm, _, _, _| qm.next_scan()) else { return false };
        for message in scan.messages() {
            let record = store::Store::body(self.qm.store(), message.id, message.place).read().unwrap();
            message.evaluate(&record.envelope, &record.body);
            self.reads += 1;
        }
        self.qm.turn(|qm, now, batch, out| qm.scanned(now, scan, batch, out));
        true
    }

    fn outcome(&mut self, call: CallId) -> Result<i32, Reason> {
        while !self.qm.answers.contains_key(&call) && self.scan() {}
        self.qm.taken(call).map(|taken| text(&taken.body).parse().unwrap())
    }

    fn next(&mut self, consumer: (ConnId, i32)) -> Result<i32, Reason> {
        let call = self.get(consumer, 0, CallExtras::default());
        self.outcome(call)
    }
}

const NUMBER: &str = "JMS_IBM_Feedback - 65536";
const NONE: Result<i32, Reason> = Err(Reason::NO_MSG_AVAILABLE);

#[test]
fn a_selector_finds_the_puts_of_its_own_unit() {
    let mut world = World::new();
    let [own, other] = [(); 2].map(|()| world.consumer(&format!("{NUMBER} >= 1")));
    world.producer = (own.0, world.qm.open_all(own.0, "Q"));
    for (number, delay_ms) in [(0, 0), (1, 60_000), (2, 0), (3, 0)] {
        assert_eq!(world.put(number, persistent(), PutOptions::SYNCPOINT, delay_ms), Reason::NONE);
    }
    assert_eq!((world.next(other), world.next(own), world.next(other)), (NONE, Ok(2), NONE));
    world.qm.commit(own.0);
    assert_eq!((world.next(other), world.next(own)), (Ok(3), NONE));
}

#[test]
fn a_deep_queue_is_scanned_once_in_steps_while_others_are_served() {
    let mut world = World::new();
    world.put_all(0..3_000);
    let consumer = world.consumer(&format!("{NUMBER} >= 2998"));
    let waiting = world.get(consumer, 1, CallExtras::default());
    assert!(world.scan() && world.reads <= 512);
    assert_eq!(world.next(world.producer), Ok(0));
    world.qm.pass(5);
    assert_eq!(world.outcome(waiting), Ok(2_998), "the wait interval does not cut the scan short");
    assert_eq!((world.next(consumer), world.next(consumer), world.reads), (Ok(2_999), NONE, 3_000));
}

#[test]
fn a_get_without_wait_ends_although_messages_keep_coming() {
    let mut world = World::new();
    world.put_all(0..1);
    let consumer = world.consumer("FALSE");
    let call = world.get(consumer, 0, CallExtras::default());
    let scan = world.qm.turn(|qm, _, _, _| qm.next_scan()).unwrap();
    world.put_all(1..2);
    world.qm.turn(|qm, now, batch, out| qm.scanned(now, scan, batch, out));
    assert_eq!(world.qm.taken(call).err(), NONE.err());
}

#[test]
fn equality_on_a_correlation_id_reads_only_its_messages() {
    let mut world = World::new();
    world.put_all(0..500);
    world.put(500, Mqmd { correl_id: CorrelId([7; 24]), ..persistent() }, PutOptions::empty(), 0);
    let consumer =
        world.consumer(&format!("JMSPriority >= 0 AND JMSCorrelationID = 'ID:{}'", "07".repeat(24)));
    assert_eq!((world.next(consumer), world.next(consumer), world.reads), (Ok(500), NONE, 1));
}

#[test]
fn two_hundred_waiting_consumers_cause_one_wake_up_and_one_read() {
    for selects in [false, true] {
        let mut world = World::new();
        for number in 0..200 {
            let consumer =
                world.consumer(&if selects { format!("{NUMBER} = {number}") } else { String::new() });
            world.get(consumer, -1, CallExtras { listener_round: Some(0), ..CallExtras::default() });
        }
        world.put_all(150..151);
        while world.scan() {}
        assert_eq!((world.qm.answers.len(), world.reads), (1, usize::from(selects)));
    }
}

#[test]
fn one_get_of_a_round_is_served() {
    let mut world = World::new();
    let (conn, first) = world.consumer("");
    let second = world.qm.open_all(conn, "Q");
    let round = |round| CallExtras { listener_round: Some(round), ..CallExtras::default() };
    let calls = [first, second].map(|handle| world.get((conn, handle), -1, round(0)));
    world.put_all(0..2);
    assert_eq!(calls.map(|call| world.outcome(call)), [Ok(0), Err(Reason::XWAIT_CANCELED)]);
    let calls = [0, 1].map(|number| world.get((conn, second), -1, round(number)));
    assert_eq!(calls.map(|call| world.outcome(call)), [Err(Reason::XWAIT_CANCELED), Ok(1)]);
}

#[test]
fn read_ahead_stops_at_a_persistent_message() {
    let mut world = World::new();
    world.put(0, Mqmd::default(), PutOptions::empty(), 0);
    world.put_all(1..2);
    let ahead = CallExtras { read_ahead: true, ..CallExtras::default() };
    let calls = [(); 2].map(|()| world.get(world.producer, 0, ahead.clone()));
    assert_eq!(calls.map(|call| world.outcome(call)), [Ok(0), NONE]);
}

#[test]
fn only_the_same_user_can_interrupt_a_get() {
    let mut world = World::new();
    let consumer = world.consumer("");
    let call = world.get(consumer, -1, CallExtras::default());
    let stranger = world.qm.enter("stranger", crate::Entrance::Owner(crate::Rights::Admin)).unwrap();
    for (by, ended) in [(stranger, 0), (world.producer.0, 1)] {
        world.qm.turn(|qm, _, _, out| qm.interrupt(by, consumer.0, out));
        assert_eq!(world.qm.answers.len(), ended);
    }
    assert_eq!(world.outcome(call), Err(Reason::XWAIT_CANCELED));
}

#[test]
fn a_delay_survives_a_restart() {
    let mut world = World::new();
    world.put(0, persistent(), PutOptions::empty(), 5_000);
    world.put(1, persistent(), PutOptions::SYNCPOINT, 3_000);
    world.qm.commit(world.producer.0);
    let mut world = World::around(world.qm.restart());
    assert_eq!((world.next(world.producer), world.qm.depth("Q")), (NONE, 2));
    let waiting = world.get(world.producer, -1, CallExtras::default());
    world.qm.pass(2_000);
    assert!(world.qm.answers.is_empty());
    world.qm.pass(1_000);
    assert_eq!((world.outcome(waiting), world.next(world.producer)), (Ok(1), NONE));
    world.qm.pass(2_000);
    assert_eq!(world.next(world.producer), Ok(0));
}

#[test]
fn delayed_messages_fill_their_queue_and_go_with_it() {
    for command in ["CLEAR QLOCAL(Q)", "DELETE QLOCAL(Q) PURGE\nDEFINE QLOCAL(Q)"] {
        let mut world = World::new();
        world.qm.script("ALTER QLOCAL(Q) MAXDEPTH(1)");
        let outcomes = [0, 1].map(|number| world.put(number, persistent(), PutOptions::empty(), 1_000));
        assert_eq!(outcomes, [Reason::NONE, Reason::Q_FULL]);
        world.qm.closed(world.producer.0);
        world.qm.script(command);
        world.qm.pass(2_000);
        assert_eq!(world.qm.depth("Q"), 0);
        let qm = world.qm.restart();
        assert_eq!((qm.depth("Q"), qm.qm.orphans()), (0, 0));
    }
}

#[test]
fn a_delayed_message_triggers_when_it_is_due() {
    let mut qm = Qm::new();
    qm.script(
        "DEFINE QLOCAL(INIT)\nDEFINE PROCESS(P) APPLICID(x)\nDEFINE QLOCAL(Q) TRIGGER INITQ(INIT) PROCESS(P)",
    );
    let conn = qm.connect();
    qm.open_all(conn, "INIT");
    let producer = (conn, qm.open(conn, "Q", OpenOptions::OUTPUT));
    let mut world = World { qm, producer, calls: 1 << 40, reads: 0 };
    world.put(0, persistent(), PutOptions::empty(), 1_000);
    assert_eq!(world.qm.depth("INIT"), 0);
    world.qm.pass(1_000);
    assert_eq!(world.qm.depth("INIT"), 1);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Late commits and backouts make messages visible at positions that a scan has already passed.
    #[test]
    fn a_get_returns_the_first_match_whatever_came_before(steps in prop::collection::vec((0..7, 0..3_i32), 1..80)) {
        let mut world = World::new();
        let consumers = [0, 1].map(|rest| world.consumer(&format!("{NUMBER} - ({NUMBER}) / 2 * 2 = {rest}")));
        // Each entry is (negated priority, number), which sorts in queue order.
        let (mut visible, mut uncommitted, mut taken) = (Vec::new(), Vec::new(), [Vec::new(), Vec::new()]);
        for (number, (step, choice)) in (0..).zip(steps) {
            let (side, md) = (choice as usize % 2, Mqmd { priority: choice, ..persistent() });
            match step {
                0 | 1 => {
                    world.put(number, md, PutOptions::empty(), 0);
                    visible.push((-choice, number));
                }
                2 => {
                    world.put(number, md, PutOptions::SYNCPOINT, 0);
                    uncommitted.push((-choice, number));
                }
                3 => {
                    world.qm.commit(world.producer.0);
                    visible.append(&mut uncommitted);
                }
                4 => {
                    world.qm.back(consumers[side].0);
                    visible.append(&mut taken[side]);
                }
                _ => {
                    let first = visible.iter().copied().filter(|(_, number)| number % 2 == choice % 2).min();
                    prop_assert_eq!(world.next(consumers[side]).ok(), first.map(|(_, number)| number));
                    visible.retain(|message| Some(*message) != first);
                    taken[side].extend(first);
                }
            }
        }
    }
}
