//! The ledger: what the applications put, and what the applications got, by number and checksum. It shares no filter
//! with the device library or the gateway, and knows nothing of them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::payload::{Id, Label, Stream, Unreadable, Way};

/// The ledger of a run.
#[derive(Debug)]
pub struct Ledger {
    run: u64,
    streams: BTreeMap<Stream, Book>,
    foreign: u64,
    damaged: u64,
    /// Messages that came where they do not belong.
    astray: Vec<Id>,
    /// Sums of the books, by way.
    sent: [u64; 2],
    delivered: [u64; 2],
    may_repeat: BTreeSet<Id>,
    /// Those that may be lost and have not come.
    may_lose: BTreeSet<Id>,
    /// Devices that were promised each message at least once.
    at_least_once: BTreeSet<u32>,
}

/// What an application sees in a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Sighting {
    /// One of this run's, where it belongs, and when it was made.
    Message(Id, u64),
    Astray(Id),
    Foreign,
    Damaged,
}

impl Sighting {
    /// Of a message that came as one of `way` for `device` on `queue`, where the application knows that.
    pub(super) fn of(run: u64, payload: &[u8], way: Way, device: Option<u32>, queue: Option<u32>) -> Self {
        let label = match Label::read(payload) {
            Ok(label) if label.run == run => label,
            Ok(_) | Err(Unreadable::Foreign) => return Self::Foreign,
            Err(Unreadable::Damaged) => return Self::Damaged,
        };
        let stream = label.stream;
        let is_astray = stream.way != way
            || device.is_some_and(|device| device != stream.device)
            || queue.is_some_and(|queue| queue != stream.queue)
            || label.sequence == 0;
        if is_astray { Self::Astray(label.id()) } else { Self::Message(label.id(), label.made_us) }
    }

    /// Its latency counts from this time at the earliest.
    pub(super) fn not_before(self, since_us: u64) -> Self {
        match self {
            Self::Message(id, made_us) => Self::Message(id, made_us.max(since_us)),
            other => other,
        }
    }

    pub(super) fn id(&self) -> Option<Id> {
        if let Self::Message(id, _) = self { Some(*id) } else { None }
    }
}

/// One sequence of messages.
#[derive(Debug, Default)]
struct Book {
    /// Put for certain: 1 to this.
    sent: u32,
    /// How often each came, by place; a byte is enough to tell one from more.
    came: Vec<u8>,
    distinct: u32,
    /// The highest that came.
    highest: u32,
    /// Those whose first arrival was behind a later one.
    late: Vec<u32>,
}

/// What an arrival is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arrival {
    /// The first of this message, made so many microseconds after the run's begin.
    First {
        /// When it was made.
        made_us: u64,
    },
    /// It came before.
    Again,
    /// It came where it does not belong.
    Astray,
    /// It is none of this run's.
    Foreign,
    /// It is changed.
    Damaged,
}

/// What a ledger says of one way.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Account {
    /// Messages that were put, in committed units of work or confirmed.
    pub sent: u64,
    /// Different ones of them that came.
    pub delivered: u64,
    /// Put and not come.
    pub lost: Findings,
    /// Come more than once.
    pub duplicated: Findings,
    /// Come first behind a later one of the same device and queue.
    pub reordered: Findings,
    /// Come, and never put for certain.
    pub phantom: Findings,
    /// Come a second time to a device that lost its store before their confirm was answered. The protocol allows it.
    pub delivered_to_both: Findings,
    /// Gone with the store of the device that put them, before the gateway had taken them. Nothing can prevent it.
    pub gone_with_store: Findings,
}

/// Messages, by id: `down/device 1/queue 1/7`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Findings {
    /// How many.
    pub count: u64,
    /// Which.
    pub ids: Vec<String>,
}

impl Ledger {
    /// An empty one.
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

    /// The messages of this sequence up to this one are put for certain.
    pub fn sent(&mut self, stream: Stream, sequence: u32) {
        let book = self.streams.entry(stream).or_default();
        self.sent[stream.way as usize] += u64::from(sequence.saturating_sub(book.sent));
        book.sent = book.sent.max(sequence);
    }

    /// This message may come one more time: see [`Account::delivered_to_both`].
    pub fn may_repeat(&mut self, id: Id) {
        self.may_repeat.insert(id);
    }

    /// The messages to and from this device may come any number of times, as at QoS 1.
    pub(super) fn allow_repeats(&mut self, device: u32) {
        self.at_least_once.insert(device);
    }

    /// How many repeats [`Ledger::allow_repeats`] has excused.
    pub(super) fn allowed_repeats(&self) -> u64 {
        let books = self.streams.iter().filter(|(stream, _)| self.at_least_once.contains(&stream.device));
        books.flat_map(|(_, book)| &book.came).map(|times| u64::from(times.saturating_sub(1))).sum()
    }

    /// This message need not come: see [`Account::gone_with_store`].
    pub fn may_lose(&mut self, id @ (stream, sequence): Id) {
        if self.streams.get(&stream).is_none_or(|book| book.times(sequence) == 0) {
            self.may_lose.insert(id);
        }
    }

    /// An application got a message, as one of `way` for `device` on `queue`, where it knows that.
    pub fn arrived(&mut self, payload: &[u8], way: Way, device: Option<u32>, queue: Option<u32>) -> Arrival {
        self.book(Sighting::of(self.run, payload, way, device, queue))
    }

    pub(super) fn book(&mut self, sighting: Sighting) -> Arrival {
        match sighting {
            Sighting::Foreign => {
                self.foreign += 1;
                Arrival::Foreign
            }
            Sighting::Damaged => {
                self.damaged += 1;
                Arrival::Damaged
            }
            Sighting::Astray(id) => {
                self.astray.push(id);
                Arrival::Astray
            }
            Sighting::Message(id @ (stream, sequence), made_us) => {
                if !self.streams.entry(stream).or_default().arrived(sequence) {
                    return Arrival::Again;
                }
                self.delivered[stream.way as usize] += 1;
                self.may_lose.remove(&id);
                Arrival::First { made_us }
            }
        }
    }

    /// How many different messages came to a device.
    pub fn delivered_to(&self, device: u32) -> u64 {
        let queue = |queue| Stream { way: Way::Down, device, queue };
        self.streams.range(queue(0)..=queue(u32::MAX)).map(|(_, book)| u64::from(book.distinct)).sum()
    }

    /// How many different messages came, one way.
    pub fn delivered(&self, way: Way) -> u64 {
        self.delivered[way as usize]
    }

    /// How many messages are put for certain, one way.
    pub fn put(&self, way: Way) -> u64 {
        self.sent[way as usize]
    }

    /// How many of those must still come.
    pub fn awaited(&self, way: Way) -> u64 {
        let excused = self.may_lose.iter().filter(|(stream, _)| stream.way == way).count() as u64;
        self.put(way).saturating_sub(self.delivered(way) + excused)
    }

    /// Messages that are none of this run's.
    pub fn foreign(&self) -> u64 {
        self.foreign
    }

    /// Messages that were changed on their way.
    pub fn damaged(&self) -> u64 {
        self.damaged
    }

    /// Messages that came where they do not belong, by id.
    pub fn astray(&self) -> Findings {
        let mut found = Findings::default();
        self.astray.iter().for_each(|id| found.add(*id));
        found
    }

    /// What it says of one way.
    pub fn account(&self, way: Way) -> Account {
        let mut account = Account::default();
        for (stream, book) in self.of(way) {
            account.sent += u64::from(book.sent);
            account.delivered += u64::from(book.distinct);
            for sequence in 1..=book.sent.max(book.came.len() as u32) {
                let (id, times) = ((*stream, sequence), book.times(sequence));
                match times {
                    0 if self.may_lose.contains(&id) => account.gone_with_store.add(id),
                    0 if sequence <= book.sent => account.lost.add(id),
                    0 | 1 => {}
                    _ if self.at_least_once.contains(&stream.device) => {}
                    2 if self.may_repeat.contains(&id) => account.delivered_to_both.add(id),
                    _ => account.duplicated.add(id),
                }
                if times > 0 && sequence > book.sent {
                    account.phantom.add(id);
                }
            }
            for sequence in &book.late {
                account.reordered.add((*stream, *sequence));
            }
        }
        account
    }

    fn of(&self, way: Way) -> impl Iterator<Item = (&Stream, &Book)> {
        self.streams.iter().filter(move |(stream, _)| stream.way == way)
    }
}

impl Account {
    /// Whether everything that was put came once and in order.
    pub fn is_exact(&self) -> bool {
        [&self.lost, &self.duplicated, &self.reordered, &self.phantom].iter().all(|found| found.count == 0)
    }
}

impl Findings {
    fn add(&mut self, (stream, sequence): Id) {
        self.count += 1;
        self.ids.push(format!("{stream}/{sequence}"));
    }
}

impl Book {
    fn times(&self, sequence: u32) -> u8 {
        self.came.get((sequence as usize).wrapping_sub(1)).copied().unwrap_or(0)
    }

    /// Whether it is the first time.
    fn arrived(&mut self, sequence: u32) -> bool {
        let index = sequence as usize - 1;
        if self.came.len() <= index {
            self.came.resize(index + 1, 0);
        }
        let times = &mut self.came[index];
        *times = times.saturating_add(1);
        if *times > 1 {
            return false;
        }
        self.distinct += 1;
        if sequence < self.highest {
            self.late.push(sequence);
        }
        self.highest = self.highest.max(sequence);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: Stream = Stream { way: Way::Down, device: 1, queue: 1 };

    fn message(stream: Stream, sequence: u32) -> bytes::Bytes {
        Label { run: 1, stream, sequence, made_us: 0 }.payload(100)
    }

    /// What a ledger says of ten messages of which these came, in this order.
    fn account(arrivals: &[u32]) -> Account {
        let mut ledger = Ledger::new(1);
        ledger.sent(STREAM, 10);
        for sequence in arrivals {
            ledger.arrived(&message(STREAM, *sequence), Way::Down, Some(1), Some(1));
        }
        ledger.account(Way::Down)
    }

    fn check(arrivals: &[u32], lost: &[u32], duplicated: &[u32], reordered: &[u32], phantom: &[u32]) {
        let found = account(arrivals);
        let ids = |sequences: &[u32]| -> Vec<String> {
            sequences.iter().map(|sequence| format!("{STREAM}/{sequence}")).collect()
        };
        assert_eq!(found.lost.ids, ids(lost), "lost of {arrivals:?}");
        assert_eq!(found.duplicated.ids, ids(duplicated), "duplicated of {arrivals:?}");
        assert_eq!(found.reordered.ids, ids(reordered), "reordered of {arrivals:?}");
        assert_eq!(found.phantom.ids, ids(phantom), "phantom of {arrivals:?}");
        let is_clean = [lost, duplicated, reordered, phantom].iter().all(|found| found.is_empty());
        assert_eq!(found.is_exact(), is_clean);
    }

    #[test]
    fn finds_what_is_wrong_and_nothing_else() {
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
    fn a_lost_store_excuses_what_it_had_under_way_and_nothing_else() {
        let mut ledger = Ledger::new(1);
        ledger.sent(STREAM, 6);
        for sequence in [1, 2] {
            ledger.may_repeat((STREAM, sequence));
            ledger.may_lose((STREAM, sequence + 3));
        }
        for sequence in [1, 1, 2, 2, 2, 3, 3, 4, 4] {
            ledger.arrived(&message(STREAM, sequence), Way::Down, None, None);
        }
        let Account { delivered_to_both, duplicated, gone_with_store, lost, .. } = ledger.account(Way::Down);
        let last_digits =
            |found: Findings| found.ids.iter().filter_map(|id| id.chars().last()).collect::<String>();
        assert_eq!(
            [delivered_to_both, duplicated, gone_with_store, lost].map(last_digits),
            ["1", "234", "5", "6"]
        );
        assert_eq!(ledger.awaited(Way::Down), 1);
    }

    #[test]
    fn what_is_not_its_own_is_told_apart() {
        let mut ledger = Ledger::new(1);
        ledger.sent(STREAM, 1);
        let good = message(STREAM, 1);
        let mut bad = good.to_vec();
        bad[50] ^= 1;
        assert_eq!(ledger.arrived(&bad, Way::Down, None, None), Arrival::Damaged);
        assert_eq!(ledger.arrived(b"hello", Way::Down, None, None), Arrival::Foreign);
        let other = Label { run: 2, stream: STREAM, sequence: 1, made_us: 0 }.payload(100);
        assert_eq!(ledger.arrived(&other, Way::Down, None, None), Arrival::Foreign);
        assert_eq!(ledger.arrived(&good, Way::Down, Some(2), Some(1)), Arrival::Astray);
        assert_eq!(ledger.arrived(&good, Way::Up, Some(1), Some(1)), Arrival::Astray);
        assert_eq!(ledger.arrived(&good, Way::Down, Some(1), Some(1)), Arrival::First { made_us: 0 });
        assert_eq!(ledger.arrived(&good, Way::Down, None, None), Arrival::Again);
        assert_eq!((ledger.foreign(), ledger.damaged(), ledger.astray().count), (2, 1, 2));
    }
}
