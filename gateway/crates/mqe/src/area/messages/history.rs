//! The history of messages and devices for `trace`. Events are recorded in an in-memory ring buffer, which the caller
//! may drain in order to store them.

mod event;
mod visits;

use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU16;

use mq_wire::{MsgId, Reason};
use store::Id;
use store::history::Event as StoredEvent;

use self::event::{Event, NO_ID, RecentTexts, StoredTexts};
pub use self::event::{Happening, HistoryEntry};
pub use self::visits::VisitView;
use self::visits::Visits;
use super::Messages;
use super::counters::Counter;
use crate::area::common::DeviceNumber;
use crate::area::registry::Registry;
use crate::{DeviceName, Uid, digest};

/// The maximum number of events in one trace, of which the newest are kept. A message to a class has events
/// for every member.
const TRACE_EVENTS_MAX: usize = 1_000;
/// The number of drained events that stay in the ring buffer for followers.
const DRAINED_EVENTS_MAX: usize = 65_536;
/// The maximum number of events that a follower gets at a time.
const FOLLOWED_EVENTS_MAX: usize = 10_000;

/// An event in the life of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TraceEventKind {
    /// The message was stored for its device.
    Stored,
    /// The message was parked for an unknown device.
    Parked,
    /// The unit that wrote the message was rolled back.
    Withdrawn,
    /// The message was sent to the device.
    HandedOut,
    /// The message was requeued, because the device released it or reconnected without it.
    WaitsAgain,
    /// The message reached this final outcome, with a reason code if one is known.
    Ended(Counter, Option<NonZeroU16>),
    /// No device accepted the message, and it was discarded with this reason code. Without one, an exit discarded it.
    Discarded(Option<NonZeroU16>),
}

impl TraceEventKind {
    /// A newer message replaced it. The counters are a released set, so this is a purge with a code that MQ does not use.
    #[doc(hidden)]
    pub const REPLACED: Self = Self::Ended(Counter::Purged, NonZeroU16::new(1));
    /// It was cancelled.
    #[doc(hidden)]
    pub const CANCELLED: Self = Self::Ended(Counter::Purged, NonZeroU16::new(2));
    /// It was parked, and an operator gave it to another device.
    #[doc(hidden)]
    pub const REDIRECTED: Self = Self::Ended(Counter::Returned, NonZeroU16::new(1));
    /// It is a segment, and was taken to be joined.
    #[doc(hidden)]
    pub const SEGMENT: Self = Self::Ended(Counter::Returned, NonZeroU16::new(2));

    /// Converts a reason code to the 16-bit form used in events, which fits all of MQ's codes.
    pub fn reason(reason: Reason) -> Option<NonZeroU16> {
        u16::try_from(reason.0).ok().and_then(NonZeroU16::new)
    }
}

/// The key by which a message is traced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TraceKey {
    /// The message's id in the store.
    Id(Id),
    /// The message's uid, as the device sees it.
    Uid(Uid),
    /// The MsgId in the message's descriptor.
    MsgId(MsgId),
}

/// One event in the result of a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceEntry {
    /// The wall-clock time of the event, in milliseconds.
    pub at_ms: u64,
    /// The id of the message, or `None` if it was never stored for a device.
    pub id: Option<Id>,
    /// The device, or `None` if there was none or it has been removed.
    pub device: Option<DeviceName>,
    /// The kind of event.
    pub happened: TraceEventKind,
}

/// A position in the sequence of events.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct EventCursor {
    /// When the ring buffer was created, which distinguishes the runs of a gateway.
    created_ms: u64,
    /// The number of earlier events in that run.
    sequence: u64,
}

impl EventCursor {
    /// Parses the displayed form.
    pub fn parse(text: &str) -> Option<Self> {
        let (created_ms, sequence) = text.split_once('-')?;
        Some(Self { created_ms: created_ms.parse().ok()?, sequence: sequence.parse().ok()? })
    }
}

impl std::fmt::Display for EventCursor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.created_ms, self.sequence)
    }
}

/// The events after a cursor.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct HistoryPage {
    /// The matching events, oldest first.
    pub events: Vec<HistoryEntry>,
    /// The position at which to continue.
    pub cursor: EventCursor,
    /// Whether the ring buffer no longer reaches back to the old cursor.
    pub has_gap: bool,
}

impl HistoryEntry {
    /// Returns the event in its released form, if it is about a message.
    pub fn of_message(&self) -> Option<TraceEntry> {
        let Happening::Message(happened) = self.happening else { return None };
        Some(TraceEntry { at_ms: self.at_ms, id: self.id, device: self.device, happened })
    }
}

/// Collects the newest events of one message or one device. Pass it every event, oldest first.
#[derive(Debug, Clone, Default)]
pub struct HistorySearch {
    ids: BTreeSet<Id>,
    tag: Option<u64>,
    device: Option<DeviceNumber>,
    found: VecDeque<Event>,
    /// Counts of all matching events, including those that `found` has dropped.
    totals: Vec<(Happening, u64)>,
    texts: StoredTexts,
    /// The sequence number of the first event that the caller does not offer.
    offered_until: Option<u64>,
}

impl HistorySearch {
    pub(crate) fn for_device(number: DeviceNumber) -> Self {
        Self { device: Some(number), ..Self::default() }
    }

    pub(crate) fn for_key(key: TraceKey) -> Self {
        match key {
            TraceKey::Id(id) | TraceKey::Uid(Uid { id, .. }) => Self { ids: [id].into(), ..Self::default() },
            TraceKey::MsgId(msg_id) => Self { tag: Some(digest(&msg_id.0)), ..Self::default() },
        }
    }

    /// Adds an event from [`Area::take_history`](crate::area::Area::take_history) to the results if it matches.
    pub fn offer(&mut self, event: &StoredEvent) {
        if let Some(read) = self.texts.read(event)
            && self.accepts(&read)
        {
            self.add(read.with_text(self.texts.text_of(event)));
        }
    }

    /// Returns whether an event matches, and remembers the ids that belong to the MsgId.
    fn accepts(&mut self, event: &Event) -> bool {
        let is_of_device = Some(event.number) == self.device;
        let Some((id, tag)) = event.message() else { return is_of_device };
        let is_tagged = Some(tag) == self.tag;
        if is_tagged {
            self.ids.insert(id);
        }
        is_tagged || is_of_device || (id != NO_ID && self.ids.contains(&id))
    }

    fn add(&mut self, event: Event) {
        let Some(happening) = event.happening() else { return };
        let counted = if let Happening::Omitted(_) = happening { Happening::Omitted(0) } else { happening };
        match self.totals.iter_mut().find(|(kind, _)| *kind == counted) {
            Some((_, count)) => *count += 1,
            None => self.totals.push((counted, 1)),
        }
        if self.found.len() == TRACE_EVENTS_MAX {
            self.found.pop_front();
        }
        // An action is recorded when it has succeeded, but belongs before its effects.
        let is_effect = |other: &&Event| {
            happening == Happening::Action
                && other.at_ms >= event.at_ms
                && other.happening() != Some(happening)
        };
        let effects = self.found.iter().rev().take_while(is_effect).count();
        self.found.insert(self.found.len() - effects, event);
    }
}

#[derive(Debug)]
pub(crate) struct History {
    texts: RecentTexts,
    visits: Visits,
    events: VecDeque<Event>,
    pub(crate) events_max: usize,
    /// The position after the newest event.
    pub(crate) end: EventCursor,
    /// The sequence number of the first event that has not been drained.
    drained_until: u64,
    /// The wall-clock time that the caller last supplied, used to timestamp new events.
    pub(crate) now_ms: u64,
    /// The time since which the history is complete.
    pub(crate) since_ms: u64,
}

impl History {
    pub(crate) fn new(events_max: usize, now_ms: u64) -> Self {
        let end = EventCursor { created_ms: now_ms, sequence: 0 };
        Self {
            texts: RecentTexts::default(),
            visits: Visits::default(),
            events: VecDeque::new(),
            events_max,
            end,
            drained_until: 0,
            now_ms,
            since_ms: now_ms,
        }
    }

    /// Records the first event of a message, with its queue or destination.
    pub(crate) fn record_first(
        &mut self,
        number: DeviceNumber,
        (id, msg_id): (Id, &MsgId),
        kind: TraceEventKind,
        queue: &str,
    ) {
        let event = Event::new(self.now_ms, number, Happening::Message(kind));
        let text = self.texts.share(queue);
        self.push(event.about([id.as_u64(), digest(&msg_id.0)], text));
    }

    pub(crate) fn record(&mut self, number: DeviceNumber, id: Id, kind: TraceEventKind) {
        match kind {
            TraceEventKind::Ended(Counter::Delivered, _) => self.visits.on_delivered(number, self.now_ms),
            TraceEventKind::HandedOut | TraceEventKind::WaitsAgain if self.visits.is_looping(number) => {
                return;
            }
            _ => {}
        }
        self.push(Event::new(self.now_ms, number, Happening::Message(kind)).about([id.as_u64(), 0], None));
    }

    /// Records an operator's action that began at `at_ms`.
    pub(crate) fn record_action(&mut self, number: DeviceNumber, at_ms: u64, text: &str) {
        let text = self.texts.share(text);
        self.push(Event::new(at_ms, number, Happening::Action).with_text(text));
    }

    fn push(&mut self, event: Event) {
        if self.events.len() == self.events_max {
            self.since_ms = self.events.pop_front().map_or(event.at_ms, |oldest| oldest.at_ms);
        }
        if self.events_max > 0 {
            self.events.push_back(event);
            self.end.sequence += 1;
        }
    }

    /// Iterates over the remaining events from a sequence number on.
    fn since(&self, sequence: u64) -> impl ExactSizeIterator<Item = &Event> {
        let newer = usize::try_from(self.end.sequence.saturating_sub(sequence)).unwrap_or(usize::MAX);
        self.events.range(self.events.len().saturating_sub(newer)..)
    }

    fn search(&self, mut search: HistorySearch) -> HistorySearch {
        for event in self.since(search.offered_until.unwrap_or(self.drained_until)) {
            if search.accepts(event) {
                search.add(event.clone());
            }
        }
        for event in search.device.into_iter().flat_map(|number| self.visits.unrecorded(number)) {
            let later = search.found.iter().rev().take_while(|other| other.at_ms > event.at_ms).count();
            search.add(event);
            let found = search.found.make_contiguous();
            let start = found.len().saturating_sub(later + 1);
            found[start..].rotate_right(1);
        }
        search
    }

    /// Adds the events in the ring buffer to a search, and returns its results and its totals.
    pub(crate) fn finish_search(
        &self,
        search: HistorySearch,
        registry: &Registry,
    ) -> (Vec<HistoryEntry>, Vec<(Happening, u64)>) {
        let HistorySearch { found, totals, .. } = self.search(search);
        (found.iter().filter_map(|event| event.to_entry(registry)).collect(), totals)
    }

    pub(crate) fn mark_drained(&self, search: &mut HistorySearch) {
        search.offered_until = Some(self.drained_until);
    }

    pub(crate) fn events_after(
        &self,
        after: EventCursor,
        mut search: Option<&mut HistorySearch>,
        registry: &Registry,
    ) -> HistoryPage {
        let end = self.end;
        if let Some(search) = &mut search
            && let Some(sequence) = search.offered_until.take()
        {
            self.since(sequence).for_each(|event| _ = search.accepts(event));
        }
        let mut newer = self.since(if after.created_ms == end.created_ms { after.sequence } else { 0 });
        let position = |unread: usize| EventCursor { sequence: end.sequence - unread as u64, ..end };
        let has_gap = position(newer.len()) != after;
        let matching = newer.by_ref().filter(|event| {
            search.as_mut().map_or(event.message().is_some(), |search| search.accepts(event))
        });
        let events =
            matching.take(FOLLOWED_EVENTS_MAX).filter_map(|event| event.to_entry(registry)).collect();
        HistoryPage { events, cursor: position(newer.len()), has_gap }
    }
}

impl Messages {
    /// Records the outcome of a message that was never stored for a device.
    pub(crate) fn note_unstored(&mut self, number: DeviceNumber, msg_id: &MsgId, kind: TraceEventKind) {
        self.note_unstored_for(number, msg_id, kind, "");
    }

    /// Like [`Self::note_unstored`], with the message's destination.
    pub(crate) fn note_unstored_for(
        &mut self,
        number: DeviceNumber,
        msg_id: &MsgId,
        kind: TraceEventKind,
        to: &str,
    ) {
        self.history.record_first(number, (NO_ID, msg_id), kind, to);
    }

    pub(crate) fn history_mut(&mut self) -> &mut History {
        &mut self.history
    }

    pub(crate) fn take_history(&mut self, count: usize) -> Vec<StoredEvent> {
        let history = &mut self.history;
        let new = history.since(history.drained_until);
        if new.len() < count.min(history.events_max / 2) {
            return Vec::new();
        }
        // Each drain defines its texts again, because the stored events of an earlier one may be deleted first.
        let mut texts = RecentTexts::default();
        let mut drained = Vec::with_capacity(new.len());
        new.for_each(|event| event.store(&mut texts, &mut drained));
        history.drained_until = history.end.sequence;
        history.events.drain(..history.events.len().saturating_sub(DRAINED_EVENTS_MAX));
        drained
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_ring_drops_oldest_events() {
        let mut history = History::new(3, 5);
        let id = Id::new(1, 1);
        let msg_id = MsgId([7; 24]);
        history.now_ms = 10;
        history.record_first(DeviceNumber(1), (id, &msg_id), TraceEventKind::Stored, "Q");
        history.record_first(DeviceNumber(1), (Id::new(1, 2), &MsgId([8; 24])), TraceEventKind::Stored, "Q");
        history.record(DeviceNumber(1), id, TraceEventKind::HandedOut);
        assert_eq!(
            (history.search(HistorySearch::for_key(TraceKey::MsgId(msg_id))).found.len(), history.since_ms),
            (2, 5)
        );
        history.record(DeviceNumber(1), id, TraceEventKind::WaitsAgain);
        assert_eq!(
            (
                history.search(HistorySearch::for_key(TraceKey::Id(id))).found.len(),
                history.events.len(),
                history.since_ms
            ),
            (2, 3, 10)
        );
        let mut disabled = History::new(0, 5);
        disabled.record(DeviceNumber(1), id, TraceEventKind::HandedOut);
        assert!(disabled.events.is_empty());
    }
}
