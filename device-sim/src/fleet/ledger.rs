//! The ledger compares the messages that applications put with those they received, by sequence number and
//! checksum. It is independent of the device library and the gateway, and shares no duplicate filter with
//! them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::payload::{Id, Label, LabelError, MessageDirection, Stream};

/// The number of waiting messages that a report names. An interrupted run can have millions.
const WAITING_IDS_MAX: usize = 100;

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
    /// The messages that are known not to arrive, and their number in each direction.
    outcomes: BTreeMap<Id, Outcome>,
    ended: [u64; 2],
    /// The ids of replies that were never put, because their requests did not arrive.
    skipped: BTreeSet<Id>,
    /// The number of messages sent in each flow, by direction and queue number.
    sent_by_flow: BTreeMap<(MessageDirection, u32), u64>,
}

/// Why a message will not arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Outcome {
    /// An exception report gave this reason code.
    DeadLettered(i32),
    /// The gateway refused a device's put with this reason code, or 0 if the protocol has none.
    Refused(i32),
    Expired,
    Replaced,
}

/// The classification of a received message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Observation {
    /// A correctly routed message of this run, with the time when it was due, and how long its device has been
    /// offline since then.
    Message(Id, u64, #[serde(default)] u64),
    Ended(Id, Outcome),
    /// This message was stored, so it replaced the earlier ones of its stream that have not arrived.
    Replacing(Id),
    Astray(Id),
    Foreign,
    Damaged,
}

impl Observation {
    /// Classifies a received payload. `way`, `device` and `queue` say where it arrived, as far as the
    /// application knows.
    pub(super) fn classify(
        run: u64,
        label: Result<Label, LabelError>,
        way: MessageDirection,
        device: Option<u32>,
        queue: Option<u32>,
    ) -> Self {
        let label = match label {
            Ok(label) if label.run == run => label,
            Ok(_) | Err(LabelError::Foreign) => return Self::Foreign,
            Err(LabelError::Damaged) => return Self::Damaged,
        };
        let stream = label.stream;
        let is_misrouted = stream.way != way
            || device.is_some_and(|device| device != stream.device)
            || queue.is_some_and(|queue| queue != stream.queue)
            || label.sequence == 0;
        if is_misrouted { Self::Astray(label.id()) } else { Self::Message(label.id(), label.made_us, 0) }
    }

    pub(super) fn id(&self) -> Option<Id> {
        if let Self::Message(id, ..) = self { Some(*id) } else { None }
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
    /// The number of messages that have an [`Outcome`].
    ended: u32,
    /// The latest message that is known to have replaced the earlier ones.
    replacing: u32,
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
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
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
            outcomes: BTreeMap::new(),
            ended: [0; 2],
            skipped: BTreeSet::new(),
            sent_by_flow: BTreeMap::new(),
        }
    }

    /// Records that the messages of `stream` up to `sequence` have definitely been put.
    pub fn sent(&mut self, stream: Stream, sequence: u32) {
        let record = self.streams.entry(stream).or_default();
        let added = u64::from(sequence.saturating_sub(record.sent));
        self.sent[stream.way as usize] += added;
        *self.sent_by_flow.entry((stream.way, stream.queue)).or_default() += added;
        record.sent = record.sent.max(sequence);
    }

    /// Records that this message has been put, and that the stream skipped any since its previous one.
    pub(super) fn sent_next(&mut self, (stream, sequence): Id) {
        let record = self.streams.entry(stream).or_default();
        self.skipped.extend((record.sent + 1..sequence).map(|skipped| (stream, skipped)));
        record.sent = record.sent.max(sequence.saturating_sub(1));
        self.sent(stream, sequence);
    }

    pub(super) fn has_arrived(&self, (stream, sequence): Id) -> bool {
        self.streams.get(&stream).is_some_and(|record| record.arrival_count(sequence) > 0)
    }

    pub(super) fn last_sent(&self, stream: Stream) -> u32 {
        self.streams.get(&stream).map_or(0, |record| record.sent)
    }

    pub(super) fn sent_in_flow(&self, way: MessageDirection, number: u32) -> u64 {
        self.sent_by_flow.get(&(way, number)).copied().unwrap_or(0)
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
    pub fn may_lose(&mut self, id: Id) {
        if !self.has_arrived(id) && !self.outcomes.contains_key(&id) {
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
        self.record(Observation::classify(self.run, Label::read(payload), way, device, queue))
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
            Observation::Ended(id, outcome) => {
                self.end(id, outcome);
                Arrival::Again
            }
            Observation::Replacing((stream, sequence)) => {
                let previous =
                    std::mem::replace(&mut self.streams.entry(stream).or_default().replacing, sequence);
                (previous + 1..sequence).for_each(|earlier| self.end((stream, earlier), Outcome::Replaced));
                Arrival::Again
            }
            Observation::Message(id @ (stream, sequence), made_us, _) => {
                let record = self.streams.entry(stream).or_default();
                if !record.record_arrival(sequence) {
                    return Arrival::Again;
                }
                // A dead letter can be re-driven, and a message in doubt can expire.
                if self.outcomes.remove(&id).is_some() {
                    record.ended -= 1;
                    self.ended[stream.way as usize] -= 1;
                }
                self.delivered[stream.way as usize] += 1;
                self.may_lose.remove(&id);
                Arrival::First { made_us }
            }
        }
    }

    /// Records an outcome, unless the message has arrived. A report overrides `Replaced`, which is only inferred.
    fn end(&mut self, id @ (stream, sequence): Id, outcome: Outcome) {
        let record = self.streams.entry(stream).or_default();
        if record.arrival_count(sequence) > 0
            || outcome == Outcome::Replaced && self.outcomes.contains_key(&id)
        {
            return;
        }
        if self.outcomes.insert(id, outcome).is_none() {
            record.ended += 1;
            self.ended[stream.way as usize] += 1;
            self.may_lose.remove(&id);
        }
    }

    /// Returns the number of distinct messages delivered to a device.
    pub fn delivered_to(&self, device: u32) -> u64 {
        self.streams_of(MessageDirection::Down, device).map(|(_, record)| u64::from(record.distinct)).sum()
    }

    /// Returns the number of messages to a device that have arrived or have an outcome.
    pub(super) fn resolved_for(&self, device: u32) -> u64 {
        let streams = self.streams_of(MessageDirection::Down, device);
        streams.map(|(_, record)| u64::from(record.distinct + record.ended)).sum()
    }

    /// Returns a device's messages that have been put and must still arrive.
    pub(super) fn awaited_for(&self, way: MessageDirection, device: u32) -> impl Iterator<Item = Id> {
        let incomplete = self.streams_of(way, device).filter(|(_, it)| it.distinct + it.ended < it.sent);
        let missing = incomplete.flat_map(|(stream, record)| {
            (1..=record.sent).filter(|sequence| record.arrival_count(*sequence) == 0).map(|it| (*stream, it))
        });
        missing.filter(|id| !self.outcomes.contains_key(id) && !self.skipped.contains(id))
    }

    pub(super) fn outcomes(&self, way: MessageDirection) -> impl Iterator<Item = (Stream, Outcome)> {
        self.outcomes
            .iter()
            .filter(move |((stream, _), _)| stream.way == way)
            .map(|(id, outcome)| (id.0, *outcome))
    }

    /// Returns the number of messages that have an outcome, in both directions.
    pub(super) fn ended(&self) -> u64 {
        self.ended.iter().sum()
    }

    fn streams_of(
        &self,
        way: MessageDirection,
        device: u32,
    ) -> impl Iterator<Item = (&Stream, &StreamRecord)> {
        self.streams.range(Stream { way, device, queue: 0 }..=Stream { way, device, queue: u32::MAX })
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
        self.put(way).saturating_sub(self.delivered(way) + self.ended[way as usize] + excused)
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
        self.astray.iter().for_each(|id| found.add(1, numeric_name(*id)));
        found
    }

    /// Returns the results for one direction.
    pub fn account(&self, way: MessageDirection) -> DeliverySummary {
        self.summarize(way, numeric_name, |_, _| true).0
    }

    /// Returns the results for one direction, and the messages that are still waiting. `is_lost` judges a missing
    /// message, given its stream and whether a later message has arrived.
    pub(super) fn summarize(
        &self,
        way: MessageDirection,
        name: impl Fn(Id) -> String,
        is_lost: impl Fn(Stream, bool) -> bool,
    ) -> (DeliverySummary, MessageIdList) {
        let mut account = DeliverySummary { sent: self.put(way), ..DeliverySummary::default() };
        let mut waiting = MessageIdList::default();
        for (stream, record) in self.streams_for(way) {
            account.delivered += u64::from(record.distinct);
            for sequence in 1..=record.sent.max(record.arrival_counts.len() as u32) {
                let (id, times) = ((*stream, sequence), record.arrival_count(sequence));
                match times {
                    0 if self.may_lose.contains(&id) => account.gone_with_store.add(1, name(id)),
                    0 if sequence > record.sent
                        || self.outcomes.contains_key(&id)
                        || self.skipped.contains(&id) => {}
                    0 if is_lost(*stream, sequence < record.highest) => account.lost.add(1, name(id)),
                    0 if waiting.ids.len() < WAITING_IDS_MAX => waiting.add(1, name(id)),
                    0 => waiting.count += 1,
                    1 => {}
                    _ if self.at_least_once.contains(&stream.device) => {}
                    2 if self.may_repeat.contains(&id) => account.delivered_to_both.add(1, name(id)),
                    _ => account.duplicated.add(1, name(id)),
                }
                if times > 0 && (sequence > record.sent || self.skipped.contains(&id)) {
                    account.phantom.add(1, name(id));
                }
            }
            for sequence in &record.reordered {
                account.reordered.add(1, name((*stream, *sequence)));
            }
        }
        (account, waiting)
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
    /// Adds one name for `count` messages.
    pub(super) fn add(&mut self, count: u64, name: String) {
        self.count = self.count.saturating_add(count);
        self.ids.push(name);
    }
}

fn numeric_name((stream, sequence): Id) -> String {
    format!("{stream}/{sequence}")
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
    fn tells_outcomes_from_lost_and_waiting() {
        let mut ledger = Ledger::new(1);
        [1, 2, 3, 4, 5, 7, 8, 9].into_iter().for_each(|sequence| ledger.sent_next((STREAM, sequence)));
        for seen in [
            Observation::Ended((STREAM, 1), Outcome::Expired),
            Observation::Message((STREAM, 4), 0, 0),
            Observation::Replacing((STREAM, 4)),
            Observation::Ended((STREAM, 2), Outcome::DeadLettered(2053)),
            Observation::Ended((STREAM, 4), Outcome::Expired),
            Observation::Ended((STREAM, 7), Outcome::DeadLettered(2053)),
            Observation::Message((STREAM, 7), 0, 0),
        ] {
            ledger.record(seen);
        }
        let outcomes = Vec::from_iter(ledger.outcomes(STREAM.way).map(|(_, outcome)| outcome));
        assert_eq!(outcomes, [Outcome::Expired, Outcome::DeadLettered(2053), Outcome::Replaced]);
        let (account, waiting) =
            ledger.summarize(STREAM.way, |id| id.1.to_string(), |_, is_overtaken| is_overtaken);
        assert_eq!([account.lost.ids.concat(), waiting.ids.concat()], ["5", "89"]);
        assert_eq!((account.sent, ledger.awaited(STREAM.way), ledger.resolved_for(1)), (8, 3, 5));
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
