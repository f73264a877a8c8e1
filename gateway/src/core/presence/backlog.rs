//! Tracks the last announced state of each device, and its unsent events.
//!
//! Only the state is stored, in the unit of work of each event. After a crash, the difference from the actual
//! state gives the missing events. A device's connection therefore writes nothing and never waits for an event.
//!
//! | key | value |
//! |---|---|
//! | `gP` number | the stream (`u32`), the state, and the device's id. The state is 1 if the last event said connected, 2 if its slot has begun to move before its first event, or else 0. 128 is added if it was removed while its slot moved |
//! | `gQ` | the last sequence number (`u64`), the stream (`u32`), and the stream's name |
//!
//! A stream is the events of one store to one queue. A new stream announces every device again.

use std::collections::BTreeMap;

use bytes::Buf;
use mqe::DeviceId;
use mqe::area::DisconnectReason;
use store::Commit;

const DEVICE_KEY: &[u8] = b"gP";
const STREAM_KEY: &[u8] = b"gQ";
/// The states, by their stored values.
const STORED_STATES: [State; 3] = [State::Offline, State::Online, State::Absent];
/// The bit of a stored state for [`Announced::is_removed`].
const REMOVED_FLAG: u8 = 0x80;
/// The number of a device's waiting events above which two that cancel each other are dropped.
const DEVICE_EVENTS_MAX: usize = 4;
/// The number of waiting devices above which one that is removed before its first event gets no events. The backlog
/// is thus bounded by this number, the known devices and the announced ones.
const UNMERGED_DEVICES_MAX: usize = 10_000;

/// The state of a device. Each event moves it to a neighbouring one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    Absent,
    Offline,
    Online,
}

/// The state that a device was found in.
#[derive(Debug, Clone, Copy)]
pub(super) struct Observation {
    pub(super) state: State,
    pub(super) at_ms: u64,
    pub(super) protocol: Option<&'static str>,
    pub(super) reason: Option<DisconnectReason>,
    /// Whether the device has come from another member, or has left for one.
    pub(super) is_move: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Event {
    pub(super) from: State,
    pub(super) to: Observation,
}

impl Event {
    /// Returns whether applications are not told, because the device remains in the sharded gateway.
    pub(super) fn is_silent(self) -> bool {
        self.to.is_move && [self.from, self.to.state].contains(&State::Absent)
    }
}

#[derive(Debug)]
struct Announced {
    id: DeviceId,
    stream: u32,
    state: State,
    /// Whether it is known to have been removed, and not to have left with its slot.
    is_removed: bool,
}

impl Announced {
    fn new(id: DeviceId, stream: u32, state: State) -> Self {
        Self { id, stream, state, is_removed: false }
    }
}

#[derive(Debug)]
struct Waiting {
    id: DeviceId,
    /// The device's key in [`Backlog::order`].
    position: u64,
    /// Never empty.
    events: Vec<Event>,
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    announced: BTreeMap<u32, Announced>,
    waiting: BTreeMap<u32, Waiting>,
    /// The keys of `waiting`, oldest first. A removed device thus precedes a new one of the same name.
    order: BTreeMap<u64, u32>,
    last_sequence: u64,
    stream: u32,
    stream_name: Vec<u8>,
    /// The number of events dropped by merging, since the start.
    pub(super) merged: u64,
}

impl Backlog {
    /// Restores a key, if it is one of this module's. An unreadable one only causes repeated events.
    pub(super) fn recover(&mut self, key: &[u8], mut value: &[u8]) -> Option<()> {
        if key == STREAM_KEY {
            (self.last_sequence, self.stream) = (value.try_get_u64().ok()?, value.try_get_u32().ok()?);
            self.stream_name = value.to_vec();
            return Some(());
        }
        let number = u32::from_be_bytes(key.strip_prefix(DEVICE_KEY)?.try_into().ok()?);
        let stream = value.try_get_u32().ok()?;
        let stored = value.try_get_u8().ok()?;
        let state = *STORED_STATES.get(usize::from(stored & !REMOVED_FLAG))?;
        let id = str::from_utf8(value).ok()?.parse().ok()?;
        self.announced
            .insert(number, Announced { id, stream, state, is_removed: stored & REMOVED_FLAG != 0 });
        Some(())
    }

    /// Discards the waiting events and selects a stream. Returns the announced devices, which the caller must
    /// observe before all others.
    pub(super) fn restart(&mut self, stream_name: Vec<u8>) -> Vec<u32> {
        self.clear();
        if stream_name != self.stream_name {
            (self.stream, self.stream_name) = (self.stream.wrapping_add(1), stream_name);
        }
        self.announced.keys().copied().collect()
    }

    pub(super) fn clear(&mut self) {
        (self.waiting, self.order) = Default::default();
    }

    /// Returns the number of devices with waiting events.
    pub(super) fn device_count(&self) -> usize {
        self.order.len()
    }

    pub(super) fn has_stream(&self, stream_name: &[u8]) -> bool {
        self.stream_name == stream_name
    }

    pub(super) fn announced_id(&self, number: u32) -> Option<DeviceId> {
        self.announced.get(&number).map(|announced| announced.id)
    }

    pub(super) fn waiting_ids(&self) -> impl Iterator<Item = DeviceId> {
        self.waiting.values().map(|waiting| waiting.id)
    }

    pub(super) fn last_sequence(&self) -> u64 {
        self.last_sequence
    }

    /// Makes the next sequence numbers greater than this one.
    pub(super) fn raise_sequence(&mut self, sequence: u64) {
        self.last_sequence = self.last_sequence.max(sequence);
    }

    /// Makes the waiting arrivals from other members count as enrolments.
    pub(super) fn announce_arrivals(&mut self) {
        let events = self.waiting.values_mut().flat_map(|waiting| &mut waiting.events);
        events.filter(|event| event.from == State::Absent).for_each(|event| event.to.is_move = false);
    }

    /// Stores the waiting enrolments and removals of the selected devices, which could not be told from moves after a crash.
    pub(super) fn save_unannounced(&mut self, is_selected: impl Fn(DeviceId) -> bool, commit: &mut Commit) {
        let mut changed = Vec::new();
        for (number, Waiting { id, events, .. }) in self.waiting.iter().filter(|(_, it)| is_selected(it.id)) {
            let is_new = events[0].from == State::Absent && !events[0].is_silent();
            let is_removed =
                events.last().is_some_and(|last| last.to.state == State::Absent && !last.is_silent());
            if is_new || is_removed && !self.announced.contains_key(number) {
                let state = if is_new { State::Absent } else { State::Offline };
                self.announced.insert(*number, Announced::new(*id, self.stream, state));
            }
            self.announced.entry(*number).and_modify(|announced| announced.is_removed |= is_removed);
            changed.extend((is_new || is_removed).then_some(*number));
        }
        self.save(&changed, commit);
    }

    /// Stores that another member has announced a device.
    pub(super) fn save_arrival(&mut self, number: u32, id: DeviceId, commit: &mut Commit) {
        self.announced.insert(number, Announced::new(id, self.stream, State::Offline));
        self.save(&[number], commit);
    }

    /// Stores that an announced device is absent because it was removed.
    pub(super) fn save_removal(&mut self, number: u32, commit: &mut Commit) {
        self.announced.entry(number).and_modify(|announced| announced.is_removed = true);
        self.save(&[number], commit);
    }

    pub(super) fn is_removed(&self, number: u32) -> bool {
        self.announced.get(&number).is_some_and(|announced| announced.is_removed)
    }

    /// Adds the events that lead to an observed state. An absent device has no `id`.
    pub(super) fn observe(&mut self, number: u32, id: Option<DeviceId>, observed: Observation) {
        let waiting = self.waiting.get(&number).and_then(|old| Some((old.id, old.events.last()?.to.state)));
        let announced = self.announced.get(&number).filter(|old| old.stream == self.stream || id.is_none());
        let known = waiting.or(announced.map(|old| (old.id, old.state)));
        let Some((old_id, mut from)) = known.or(id.map(|id| (id, State::Absent))) else { return };
        if waiting.is_none() && id.is_none() && from == State::Absent {
            let to = Observation { state: State::Offline, is_move: false, ..observed };
            self.push(number, old_id, Event { from, to });
            from = State::Offline;
        }

        while from != observed.state {
            let state = if from == State::Offline { observed.state } else { State::Offline };
            self.push(number, id.unwrap_or(old_id), Event { from, to: Observation { state, ..observed } });
            from = state;
        }
        if observed.state == State::Absent
            && self.order.len() > UNMERGED_DEVICES_MAX
            && !self.announced.contains_key(&number)
            && let Some(Waiting { position, events, .. }) = self.waiting.remove(&number)
        {
            self.order.remove(&position);
            self.merged += events.len() as u64;
        }
    }

    /// Passes up to `max` events to `put`, each with its sequence number, and records in `commit` those that it
    /// accepts. Stops at the first error.
    pub(super) fn publish<E>(
        &mut self,
        max: usize,
        now_ms: u64,
        commit: &mut Commit,
        mut put: impl FnMut(DeviceId, Event, u64) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut changed = Vec::new();
        let outcome = (0..max).try_for_each(|_| {
            let Some(number) = self.order.values().next().copied() else { return Ok(()) };
            let Some(Waiting { id, events, .. }) = self.waiting.get_mut(&number) else { return Ok(()) };
            // The clock keeps the numbers rising after a restore, which sets the stored one back.
            let sequence = (self.last_sequence + 1).max(now_ms.saturating_mul(1_000));
            put(*id, events[0], sequence)?;
            self.last_sequence = sequence;
            match events.remove(0).to.state {
                State::Absent => self.announced.remove(&number),
                state => {
                    let is_removed = self.announced.get(&number).is_some_and(|old| old.is_removed);
                    self.announced
                        .insert(number, Announced { id: *id, stream: self.stream, state, is_removed })
                }
            };
            if events.is_empty() {
                self.waiting.remove(&number);
                self.order.pop_first();
            }
            changed.push(number);
            Ok(())
        });
        changed.dedup();
        self.save(&changed, commit);
        outcome
    }

    fn push(&mut self, number: u32, id: DeviceId, event: Event) {
        let waiting = self.waiting.entry(number).or_insert_with(|| {
            let position = self.order.last_key_value().map_or(0, |(last, _)| last + 1);
            self.order.insert(position, number);
            Waiting { id, position, events: Vec::with_capacity(1) }
        });
        if waiting.events.len() >= DEVICE_EVENTS_MAX
            && let Some(at) = waiting.events.windows(2).position(|pair| pair[0].from == pair[1].to.state)
        {
            waiting.events.drain(at..at + 2);
            self.merged += 2;
        }
        waiting.id = id;
        waiting.events.push(event);
    }

    fn save(&self, numbers: &[u32], commit: &mut Commit) {
        let stream = &self.stream.to_be_bytes()[..];
        for number in numbers {
            let key = [DEVICE_KEY, &number.to_be_bytes()].concat();
            if let Some(Announced { id, state, is_removed, .. }) = self.announced.get(number) {
                let state = STORED_STATES.iter().position(|stored| stored == state).unwrap_or_default() as u8;
                let state = if *is_removed { state | REMOVED_FLAG } else { state };
                commit.set(key, [stream, &[state], id.as_str().as_bytes()].concat());
            } else {
                commit.remove(key);
            }
        }
        if !numbers.is_empty() {
            self.save_stream(commit);
        }
    }

    pub(super) fn save_stream(&self, commit: &mut Commit) {
        let stream = &self.stream.to_be_bytes()[..];
        commit.set(STREAM_KEY, [&self.last_sequence.to_be_bytes(), stream, &self.stream_name].concat());
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    const STATES: [State; 3] = [State::Absent, State::Offline, State::Online];

    fn observe(backlog: &mut Backlog, number: usize, state: State) {
        let id = (state != State::Absent).then(|| number.to_string().parse().unwrap());
        backlog.observe(
            number as u32,
            id,
            Observation { state, at_ms: 0, protocol: None, reason: None, is_move: false },
        );
    }

    #[test]
    fn removed_devices_do_not_accumulate() {
        let mut backlog = Backlog::default();
        let announced = UNMERGED_DEVICES_MAX + 5;
        observe(&mut backlog, announced, State::Offline);
        backlog.publish(1, 0, &mut Commit::default(), |_, _, _| Ok::<(), ()>(())).unwrap();
        for number in 0..=announced {
            observe(&mut backlog, number, State::Offline);
            observe(&mut backlog, number, State::Absent);
        }
        assert_eq!((backlog.device_count(), backlog.merged), (UNMERGED_DEVICES_MAX + 1, 10));
        assert!(backlog.waiting.contains_key(&(announced as u32)), "an announced device gets its last event");
    }

    #[test]
    fn enrolment_of_a_moved_device_survives_a_crash() {
        let mut backlog = Backlog::default();
        let mut commit = Commit::default();
        observe(&mut backlog, 7, State::Offline);
        backlog.save_unannounced(|_| true, &mut commit);

        let mut backlog = Backlog::default();
        for change in commit.changes {
            backlog.recover(&change.key, &change.value.unwrap()).unwrap();
        }
        let left =
            Observation { state: State::Absent, at_ms: 0, protocol: None, reason: None, is_move: true };
        backlog.observe(7, None, left);
        let mut events = Vec::new();
        let put = |_, event: Event, _| {
            events.push((event.to.state, event.is_silent()));
            Ok::<(), ()>(())
        };
        backlog.publish(9, 0, &mut Commit::default(), put).unwrap();
        assert_eq!(events, [(State::Offline, false), (State::Absent, true)]);
    }

    #[test]
    fn removal_before_a_slot_move_survives_a_crash() {
        let mut backlog = Backlog::default();
        let mut commit = Commit::default();
        for number in [7, 8] {
            observe(&mut backlog, number, State::Offline);
        }
        backlog.publish(9, 0, &mut commit, |_, _, _| Ok::<(), ()>(())).unwrap();
        observe(&mut backlog, 7, State::Absent);
        backlog.save_unannounced(|_| true, &mut commit);

        let mut backlog = Backlog::default();
        for change in commit.changes {
            backlog.recover(&change.key, &change.value.unwrap()).unwrap();
        }
        assert_eq!([7, 8].map(|number| backlog.is_removed(number)), [true, false]);
    }

    proptest! {
        #[test]
        fn application_learns_last_state(steps in prop::collection::vec((0..12u8, 0..3usize, 0..3usize), 0..200)) {
            let (mut actual, mut told) = ([State::Absent; 3], [State::Absent; 3]);
            let (mut backlog, mut last_sequence) = (Backlog::default(), 0);
            let mut disk = BTreeMap::<Vec<u8>, Option<Bytes>>::new();
            for (action, device, mut amount) in steps.into_iter().chain([(0, 0, 100)]) {
                match action {
                    // The queue has space for `amount` events.
                    0..=1 => {
                        let mut commit = Commit::default();
                        let _ = backlog.publish(100, 0, &mut commit, |id, event, sequence| {
                            amount = amount.checked_sub(1).ok_or(())?;
                            let state = &mut told[id.as_str().parse::<usize>().unwrap()];
                            assert_eq!((event.from, sequence), (*state, last_sequence + 1));
                            assert_eq!((event.from as u8).abs_diff(event.to.state as u8), 1);
                            (*state, last_sequence) = (event.to.state, sequence);
                            Ok::<(), ()>(())
                        });
                        disk.extend(commit.changes.into_iter().map(|change| (change.key, change.value)));
                    }
                    // The gateway crashes.
                    2 => {
                        (backlog, actual) = (Backlog::default(), actual.map(|state| state.min(State::Offline)));
                        for (key, value) in &disk {
                            value.iter().for_each(|value| backlog.recover(key, value).unwrap());
                        }
                        (0..3).for_each(|device| observe(&mut backlog, device, actual[device]));
                    }
                    _ => {
                        actual[device] = STATES[amount];
                        observe(&mut backlog, device, actual[device]);
                    }
                }
                prop_assert!(backlog.waiting.values().all(|waiting| waiting.events.len() <= DEVICE_EVENTS_MAX));
            }
            prop_assert_eq!(told, actual);
        }
    }
}
