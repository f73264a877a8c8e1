//! Message history, operator notices and presence changes.

use std::net::IpAddr;

use mq_wire::{MsgId, Reason};
use store::history::Event as StoredEvent;
use store::{Commit, Id};

use crate::DeviceName;
use crate::area::Area;
use crate::area::common::{DeviceNumber, Notice, SenderMistake};
use crate::area::messages::{
    Counter, EventCursor, Happening, HistoryEntry, HistoryPage, HistorySearch, TraceEntry, TraceEventKind,
    TraceKey, Transaction, VisitView,
};
use crate::area::registry::DisconnectReason;

impl Area {
    /// Records the outcome of a message that was never stored for a device.
    pub fn note_undelivered(&mut self, msg_id: &MsgId, kind: TraceEventKind) {
        self.messages.note_unstored(DeviceNumber::NONE, msg_id, kind);
    }

    /// Records that an exit discarded a device's put, or its copy of a group message.
    #[doc(hidden)]
    pub fn note_discarded(&mut self, device: &DeviceName, msg_id: &MsgId) {
        self.note_undelivered_to(device, msg_id, TraceEventKind::Discarded(None));
    }

    /// Records that a segment was taken to be joined.
    #[doc(hidden)]
    pub fn note_segment(&mut self, msg_id: &MsgId, text: &str) {
        self.messages.note_unstored_for(DeviceNumber::NONE, msg_id, TraceEventKind::SEGMENT, text);
    }

    /// Records that an exit discarded a message, with its explanation.
    #[doc(hidden)]
    pub fn note_discarded_by_exit(&mut self, sender: Option<&DeviceName>, msg_id: &MsgId, why: &str) {
        let number =
            sender.and_then(|device| self.registry.device_number(device)).unwrap_or(DeviceNumber::NONE);
        self.messages.note_unstored_for(number, msg_id, TraceEventKind::Discarded(None), why);
    }

    /// Records in `commit` that a refused message, which has ended, was discarded in place of becoming a dead letter.
    #[doc(hidden)]
    pub fn record_discarded_letter(
        &mut self,
        device: &DeviceName,
        id: Id,
        reason: Reason,
        commit: &mut Commit,
    ) {
        let number = self.registry.find(device).map_or(DeviceNumber::NONE, |found| found.number);
        let tx = Transaction::continuing(commit);
        self.messages.record_discarded_letter(number, id, reason);
        *commit = self.messages.save(tx, None);
    }

    /// Like [`Self::note_undelivered`], for a message whose device is known.
    #[doc(hidden)]
    pub fn note_undelivered_to(&mut self, device: &DeviceName, msg_id: &MsgId, kind: TraceEventKind) {
        let number = self.registry.find(device).map_or(DeviceNumber::NONE, |found| found.number);
        self.messages.note_unstored(number, msg_id, kind);
    }

    /// Records that a device's put was accepted, or refused with a reason code.
    pub fn note_put(&mut self, device: &DeviceName, msg_id: &MsgId, refused: Option<Reason>) {
        self.note_put_to(device, (msg_id, ""), refused);
    }

    /// Like [`Self::note_put`], with the put's destination.
    #[doc(hidden)]
    pub fn note_put_to(
        &mut self,
        device: &DeviceName,
        (msg_id, to): (&MsgId, &str),
        refused: Option<Reason>,
    ) {
        let outcome = if refused.is_some() { Counter::PutRefused } else { Counter::PutTaken };
        let kind = TraceEventKind::Ended(outcome, refused.and_then(TraceEventKind::reason));
        let number = self.registry.find(device).map_or(DeviceNumber::NONE, |found| found.number);
        self.messages.note_unstored_for(number, msg_id, kind, to);
    }

    /// Records that the gateway refused a login or another request in the name of a device, if that exists.
    #[doc(hidden)]
    pub fn note_refusal(&mut self, device: &DeviceName, address: Option<IpAddr>, text: &str) {
        if let Some(number) = self.registry.device_number(device) {
            self.messages.history_mut().record_refusal(number, address, text);
        }
    }

    /// Records an operator's action on a device, if that exists. The action began at `at_ms`.
    #[doc(hidden)]
    pub fn note_action(&mut self, device: &DeviceName, at_ms: u64, text: &str) {
        if let Some(number) = self.registry.device_number(device) {
            self.messages.history_mut().record_action(number, at_ms, text);
        }
    }

    /// Describes a device's connections since the start, if it has had any.
    #[doc(hidden)]
    pub fn visits(&self, device: &DeviceName, now_ms: u64) -> Option<VisitView> {
        self.messages.history().visits(self.registry.device_number(device)?, now_ms)
    }

    /// Returns whether a connected device has a message that it has not deferred.
    #[doc(hidden)]
    pub fn has_ready_message(&self, device: &DeviceName) -> bool {
        self.registry.find(device).is_some_and(|device| self.messages.ready_count(device, false) > 0)
    }

    /// Returns the events of a message that are in the ring buffer, oldest first.
    pub fn trace(&self, key: TraceKey) -> Vec<TraceEntry> {
        self.finish_search(self.search_message(key))
    }

    /// Starts a search for the events of a message.
    pub fn search_message(&self, key: TraceKey) -> HistorySearch {
        let is_foreign = matches!(key, TraceKey::Uid(_)) && self.resolve_trace_key(key).is_none();
        if is_foreign { HistorySearch::default() } else { HistorySearch::for_key(key) }
    }

    /// Starts a search for the events of a device, if it exists.
    pub fn search_device(&self, device: &DeviceName) -> Option<HistorySearch> {
        Some(HistorySearch::for_device(self.registry.find(device)?.number))
    }

    /// Adds the events in the ring buffer to a search, and returns its results, oldest first.
    pub fn finish_search(&self, search: HistorySearch) -> Vec<TraceEntry> {
        self.finish_history_search(search).0.iter().filter_map(HistoryEntry::of_message).collect()
    }

    /// Like [`Area::finish_search`], with the events of devices, and also counts all events of each kind, including those too old to be
    /// returned.
    #[doc(hidden)]
    pub fn finish_history_search(&self, search: HistorySearch) -> (Vec<HistoryEntry>, Vec<(Happening, u64)>) {
        self.messages.history().finish_search(search, &self.registry)
    }

    /// Notes that a search is about to be offered the events drained so far. Finishing it then adds all later ones,
    /// even if they are drained meanwhile.
    #[doc(hidden)]
    pub fn mark_drained(&self, search: &mut HistorySearch) {
        self.messages.history().mark_drained(search);
    }

    /// Returns the position after the newest event.
    #[doc(hidden)]
    pub fn event_cursor(&self) -> EventCursor {
        self.messages.history().end
    }

    /// Returns the next events after a cursor: those that match `search`, or those of all messages without one.
    #[doc(hidden)]
    pub fn history_after(&self, after: EventCursor, search: Option<&mut HistorySearch>) -> HistoryPage {
        self.messages.history().events_after(after, search, &self.registry)
    }

    /// Drains the ring buffer if it has at least `count` events or is half full.
    pub fn take_history(&mut self, count: usize) -> Vec<StoredEvent> {
        self.messages.take_history(count)
    }

    /// Returns the store id for a trace key, or `None` for a MsgId or for a uid from another store.
    pub fn resolve_trace_key(&self, key: TraceKey) -> Option<Id> {
        match key {
            TraceKey::Id(id) => Some(id),
            TraceKey::Uid(uid) => self.messages.is_own(uid).then_some(uid.id),
            TraceKey::MsgId(_) => None,
        }
    }

    /// Returns the time since which the history is complete, and the capacity of the ring buffer.
    pub fn history_coverage(&self) -> (u64, usize) {
        (self.messages.history().since_ms, self.messages.history().events_max)
    }

    /// Returns the notices since the last call, oldest first.
    pub fn take_notices(&mut self) -> impl Iterator<Item = Notice> + use<> {
        self.notices.take().into_iter()
    }

    /// Returns the mistakes of senders since the last call, oldest first.
    #[doc(hidden)]
    pub fn take_mistakes(&mut self) -> Vec<SenderMistake> {
        let mut mistakes = self.notices.take_mistakes();
        mistakes.extend(self.messages.take_outranked());
        mistakes
    }

    /// Starts or stops recording changes. While it is on, call [`Self::take_presence_changes`] in every turn.
    #[doc(hidden)]
    pub fn watch_presence(&mut self, is_on: bool) {
        self.registry.presence_changes.watch(is_on);
    }

    /// Returns the numbers of the devices whose [`Self::presence`] may have changed, in the order of the changes.
    #[doc(hidden)]
    pub fn take_presence_changes(&mut self) -> Vec<(u32, Option<DisconnectReason>)> {
        self.registry.presence_changes.take()
    }
}
