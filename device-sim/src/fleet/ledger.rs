//! The ledger compares the messages that applications put with those they received, by sequence number and
//! checksum. It is independent of the device library and the gateway, and shares no duplicate filter with
//! them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::payload::{Id, Label, LabelError, MessageDirection, Stream};

/// The record of all messages put and received in a run.
#[derive(Debug)]
pub struct Ledger {
    run: u64,
    streams: BTreeMap<Stream, StreamRecord>,
    foreign: u64,
    damaged: u64,
    /// The messages that arrived at the wrong destination.
    astray: Vec<Id>,
    /// The number of messages sent over all streams, indexed by [`MessageDirection`]. `delivered` holds the corresponding
    /// delivery totals.
    sent: [u64; 2],
    delivered: [u64; 2],
    may_repeat: BTreeSet<Id>,
    /// The messages that are allowed to be lost and have not arrived.
    may_lose: BTreeSet<Id>,
    /// The devices that are guaranteed only at-least-once delivery.
    at_least_once: BTreeSet<u32>,
}

/// The classification of a received message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Observation {
    /// A correctly routed message of this run, with its creation time.
    Message(Id, u64),
    Astray(Id),
    Foreign,
    Damaged,
}

impl Observation {
    /// Classifies a received payload. `way`, `device` and `queue` say where it arrived, as far as the
    /// application knows.
    pub(super) fn classify(
        run: u64,
        payload: &[u8],
        way: MessageDirection,
        device: Option<u32>,
        queue: Option<u32>,
    ) -> Self {
        let label = match Label::read(payload) {
            Ok(label) if label.run == run => label,
            Ok(_) | Err(LabelError::Foreign) => return Self::Foreign,
            Err(LabelError::Damaged) => return Self::Damaged,
        };
        let stream = label.stream;
        let is_misrouted = stream.way != way
            || device.is_some_and(|device| device != stream.device)
            || queue.is_some_and(|queue| queue != stream.queue)
            || label.sequence == 0;
        if is_misrouted { Self::Astray(label.id()) } else { Self::Message(label.id(), label.made_us) }
    }

    /// Moves the start of the latency measurement to no earlier than `since_us`.
    pub(super) fn clamp_start_time(self, since_us: u64) -> Self {
        match self {
            Self::Message(id, made_us) => Self::Message(id, made_us.max(since_us)),
            other => other,
        }
    }

    pub(super) fn id(&self) -> Option<Id> {
        if let Self::Message(id, _) = self { Some(*id) } else { None }
    }
}

/// The ledger's record for one stream of messages.
#[derive(Debug, Default)]
struct StreamRecord {
    /// The highest sequence number known to have been put. All lower ones were put too.
    sent: u32,
    /// The arrival count of each message, in sequence order. A saturating byte is enough to detect
    /// duplicates.
    arrival_counts: Vec<u8>,
    distinct: u32,
    /// The highest sequence number that has arrived.
    highest: u32,
    /// The messages that first arrived after a later message.
    reordered: Vec<u32>,
}

/// The ledger's classification of an arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrival {
    /// The message arrived for the first time.
    First {
        /// The message's creation time, in microseconds since the start of the run.
        made_us: u64,
    },
    /// The message is a duplicate.
    Again,
    /// The message arrived at the wrong destination.
    Astray,
    /// The message does not belong to this run.
    Foreign,
    /// The message is corrupted.
    Damaged,
}

/// The ledger's results for one direction.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct DeliverySummary {
    /// The number of messages whose put was committed or confirmed.
    pub sent: u64,
    /// The number of distinct messages that arrived.
    pub delivered: u64,
    /// Messages that were put but never arrived.
    pub lost: MessageIdList,
    /// Messages that arrived more than once.
    pub duplicated: MessageIdList,
    /// Messages that first arrived after a later message for the same device and queue.
    pub reordered: MessageIdList,
    /// Messages that arrived although their put was never committed or confirmed.
    pub phantom: MessageIdList,
    /// Messages that were redelivered to a device that lost its store before it received the response to
    /// their confirm. The protocol allows this.
    pub delivered_to_both: MessageIdList,
    /// Messages that were lost with the sending device's store before the gateway had accepted them. This
    /// cannot be prevented.
    pub gone_with_store: MessageIdList,
}

/// A list of messages, by ids such as `down/device 1/queue 1/7`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct MessageIdList {
    /// The number of messages.
    pub count: u64,
    /// The ids of the messages.
    pub ids: Vec<String>,
}

impl Ledger {
    /// Creates an empty ledger for the run with this id.
    pub fn new(run: u64) -> Self {
        Self {
            run,
            streams: BTreeMap::new(),
            foreign: 0,
            damaged: 0,
            astray: Vec::new(),
            sent: [0; 2],
            delivered: [0; 2],
            may_repeat: BTreeSet::new(),
            may_lose: BTreeSet::new(),
            at_least_once: BTreeSet::new(),
        }
    }

    /// Records that the messages of `stream` up to `sequence` have definitely been put.
    pub fn sent(&mut self, stream: Stream, sequence: u32) {
        let record = self.streams.entry(stream).or_default();
        self.sent[stream.way as usize] += u64::from(sequence.saturating_sub(record.sent));
        record.sent = record.sent.max(sequence);
    }

    /// Allows this message to arrive one extra time. See [`DeliverySummary::delivered_to_both`].
    pub fn may_repeat(&mut self, id: Id) {
        self.may_repeat.insert(id);
    }

    /// Allows messages to and from this device to arrive any number of times, as at QoS 1.
    pub(super) fn allow_repeats(&mut self, device: u32) {
        self.at_least_once.insert(device);
    }

    /// Returns the number of duplicates that [`Ledger::allow_repeats`] has allowed.
    pub(super) fn allowed_repeats(&self) -> u64 {
        let records = self.streams.iter().filter(|(stream, _)| self.at_least_once.contains(&stream.device));
        records
            .flat_map(|(_, record)| &record.arrival_counts)
            .map(|times| u64::from(times.saturating_sub(1)))
            .sum()
    }

    /// Allows this message to be lost. See [`DeliverySummary::gone_with_store`].
    pub fn may_lose(&mut self, id @ (stream, sequence): Id) {
        if self.streams.get(&stream).is_none_or(|record| record.arrival_count(sequence) == 0) {
            self.may_lose.insert(id);
        }
    }

    /// Records that an application received `payload`. `way`, `device` and `queue` say where it arrived, as
    /// far as the application knows.
    pub fn arrived(
        &mut self,
        payload: &[u8],
        way: MessageDirection,
        device: Option<u32>,
        queue: Option<u32>,
    ) -> Arrival {
        self.record(Observation::classify(self.run, payload, way, device, queue))
    }

    pub(super) fn record(&mut self, observation: Observation) -> Arrival {
        match observation {
            Observation::Foreign => {
                self.foreign += 1;
                Arrival::Foreign
            }
            Observation::Damaged => {
                self.damaged += 1;
                Arrival::Damaged
            }
            Observation::Astray(id) => {
                self.astray.push(id);
                Arrival::Astray
            }
            Observation::Message(id @ (stream, sequence), made_us) => {
                if !self.streams.entry(stream).or_default().record_arrival(sequence) {
                    return Arrival::Again;
                }
                self.delivered[stream.way as usize] += 1;
                self.may_lose.remove(&id);
                Arrival::First { made_us }
            }
        }
    }

    /// Returns the number of distinct messages delivered to a device.
    pub fn delivered_to(&self, device: u32) -> u64 {
        let queue = |queue| Stream { way: MessageDirection::Down, device, queue };
        self.streams.range(queue(0)..=queue(u32::MAX)).map(|(_, record)| u64::from(record.distinct)).sum()
    }

    /// Returns the number of distinct messages delivered in one direction.
    pub fn delivered(&self, way: MessageDirection) -> u64 {
        self.delivered[way as usize]
    }

    /// Returns the number of messages that have definitely been put in one direction.
    pub fn put(&self, way: MessageDirection) -> u64 {
        self.sent[way as usize]
    }

    /// Returns the number of messages in one direction that have been put and must still arrive.
    pub fn awaited(&self, way: MessageDirection) -> u64 {
        let excused = self.may_lose.iter().filter(|(stream, _)| stream.way == way).count() as u64;
        self.put(way).saturating_sub(self.delivered(way) + excused)
    }

    /// Returns the number of received messages that do not belong to this run.
    pub fn foreign(&self) -> u64 {
        self.foreign
    }

    /// Returns the number of messages that were corrupted in transit.
    pub fn damaged(&self) -> u64 {
        self.damaged
    }

    /// Returns the messages that arrived at the wrong destination.
    pub fn astray(&self) -> MessageIdList {
        let mut found = MessageIdList::default();
        self.astray.iter().for_each(|id| found.add(*id));
        found
    }

    /// Returns the results for one direction.
    pub fn account(&self, way: MessageDirection) -> DeliverySummary {
        let mut account = DeliverySummary::default();
        for (stream, record) in self.streams_for(way) {
            account.sent += u64::from(record.sent);
            account.delivered += u64::from(record.distinct);
            for sequence in 1..=record.sent.max(record.arrival_counts.len() as u32) {
                let (id, times) = ((*stream, sequence), record.arrival_count(sequence));
                match times {
                    0 if self.may_lose.contains(&id) => account.gone_with_store.add(id),
                    0 if sequence <= record.sent => account.lost.add(id),
                    0 | 1 => {}
                    _ if self.at_least_once.contains(&stream.device) => {}
                    2 if self.may_repeat.contains(&id) => account.delivered_to_both.add(id),
                    _ => account.duplicated.add(id),
                }
                if times > 0 && sequence > record.sent {
                    account.phantom.add(id);
                }
            }
            for sequence in &record.reordered {
                account.reordered.add((*stream, *sequence));
            }
        }
        account
    }

    fn streams_for(&self, way: MessageDirection) -> impl Iterator<Item = (&Stream, &StreamRecord)> {
        self.streams.iter().filter(move |(stream, _)| stream.way == way)
    }
}

impl DeliverySummary {
    /// Returns whether every message that was put arrived exactly once and in order.
    pub fn is_exact(&self) -> bool {
        [&self.lost, &self.duplicated, &self.reordered, &self.phantom].iter().all(|found| found.count == 0)
    }
}

impl MessageIdList {
    fn add(&mut self, (stream, sequence): Id) {
        self.count += 1;
        self.ids.push(format!("{stream}/{sequence}"));
    }
}

impl StreamRecord {
    fn arrival_count(&self, sequence: u32) -> u8 {
        self.arrival_counts.get((sequence as usize).wrapping_sub(1)).copied().unwrap_or(0)
    }

    /// Records an arrival. Returns `true` if it is the message's first.
    fn record_arrival(&mut self, sequence: u32) -> bool {
        let index = sequence as usize - 1;
        if self.arrival_counts.len() <= index {
            self.arrival_counts.resize(index + 1, 0);
        }
        let times = &mut self.arrival_counts[index];
        *times = times.saturating_add(1);
        if *times > 1 {
            return false;
        }
        self.distinct += 1;
        if sequence < self.highest {
            self.reordered.push(sequence);
        }
        self.highest = self.highest.max(sequence);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: Stream = Stream { way: MessageDirection::Down, device: 1, queue: 1 };

    fn message(stream: Stream, sequence: u32) -> bytes::Bytes {
        Label { run: 1, stream, sequence, made_us: 0 }.payload(100)
    }

    /// Returns the ledger's results after ten messages were put and `arrivals` were received in the given
    /// order.
    fn account(arrivals: &[u32]) -> DeliverySummary {
        let mut ledger = Ledger::new(1);
        ledger.sent(STREAM, 10);
        for sequence in arrivals {
            ledger.arrived(&message(STREAM, *sequence), MessageDirection::Down, Some(1), Some(1));
        }
        ledger.account(MessageDirection::Down)
    }

    fn check(arrivals: &[u32], lost: &[u32], duplicated: &[u32], reordered: &[u32], phantom: &[u32]) {
        let found = account(arrivals);
        let ids = |sequences: &[u32]| -> Vec<String> {
            sequences.iter().map(|sequence| format!("{STREAM}/{sequence}")).collect()
        };
        assert_eq!(found.lost.ids, ids(lost), "lost, for arrivals {arrivals:?}");
        assert_eq!(found.duplicated.ids, ids(duplicated), "duplicated, for arrivals {arrivals:?}");
        assert_eq!(found.reordered.ids, ids(reordered), "reordered, for arrivals {arrivals:?}");
        assert_eq!(found.phantom.ids, ids(phantom), "phantom, for arrivals {arrivals:?}");
        let is_clean = [lost, duplicated, reordered, phantom].iter().all(|found| found.is_empty());
        assert_eq!(found.is_exact(), is_clean);
    }

    #[test]
    fn reports_exactly_the_delivery_errors() {
        check(&[1, 2, 3, 4, 5, 6, 7, 8, 9, 10], &[], &[], &[], &[]);
        check(&[1, 2, 3, 5, 6, 7, 8, 9, 10], &[4], &[], &[], &[]);
        check(&[1, 2, 3, 4, 4, 5, 6, 7, 8, 9, 10], &[], &[4], &[], &[]);
        check(&[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 2], &[], &[2], &[], &[]);
        check(&[1, 2, 4, 3, 5, 6, 7, 8, 9, 10], &[], &[], &[3], &[]);
        check(&[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11], &[], &[], &[], &[11]);
        check(&[2, 1, 1, 4, 5, 6, 7, 8, 9], &[3, 10], &[1], &[1], &[]);
        check(&[], &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10], &[], &[], &[]);
    }

    #[test]
    fn store_loss_exempts_only_in_flight_messages() {
        let mut ledger = Ledger::new(1);
        ledger.sent(STREAM, 6);
        for sequence in [1, 2] {
            ledger.may_repeat((STREAM, sequence));
            ledger.may_lose((STREAM, sequence + 3));
        }
        for sequence in [1, 1, 2, 2, 2, 3, 3, 4, 4] {
            ledger.arrived(&message(STREAM, sequence), MessageDirection::Down, None, None);
        }
        let DeliverySummary { delivered_to_both, duplicated, gone_with_store, lost, .. } =
            ledger.account(MessageDirection::Down);
        let last_digits =
            |found: MessageIdList| found.ids.iter().filter_map(|id| id.chars().last()).collect::<String>();
        assert_eq!(
            [delivered_to_both, duplicated, gone_with_store, lost].map(last_digits),
            ["1", "234", "5", "6"]
        );
        assert_eq!(ledger.awaited(MessageDirection::Down), 1);
    }

    #[test]
    fn classifies_unknown_corrupt_and_misrouted_messages() {
        let mut ledger = Ledger::new(1);
        ledger.sent(STREAM, 1);
        let good = message(STREAM, 1);
        let mut bad = good.to_vec();
        bad[50] ^= 1;
        assert_eq!(ledger.arrived(&bad, MessageDirection::Down, None, None), Arrival::Damaged);
        assert_eq!(ledger.arrived(b"hello", MessageDirection::Down, None, None), Arrival::Foreign);
        let other = Label { run: 2, stream: STREAM, sequence: 1, made_us: 0 }.payload(100);
        assert_eq!(ledger.arrived(&other, MessageDirection::Down, None, None), Arrival::Foreign);
        assert_eq!(ledger.arrived(&good, MessageDirection::Down, Some(2), Some(1)), Arrival::Astray);
        assert_eq!(ledger.arrived(&good, MessageDirection::Up, Some(1), Some(1)), Arrival::Astray);
        assert_eq!(
            ledger.arrived(&good, MessageDirection::Down, Some(1), Some(1)),
            Arrival::First { made_us: 0 }
        );
        assert_eq!(ledger.arrived(&good, MessageDirection::Down, None, None), Arrival::Again);
        assert_eq!((ledger.foreign(), ledger.damaged(), ledger.astray().count), (2, 1, 2));
    }
}
