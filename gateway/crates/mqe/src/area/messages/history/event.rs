//! An event of the history, and its stored form (store.md#message-history).

use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU16;
use std::sync::Arc;

use store::Id;
use store::history::Event as StoredEvent;

use super::TraceEventKind;
use crate::area::common::{DeviceNumber, Protocol};
use crate::area::messages::counters::Counter;
use crate::area::registry::{DisconnectReason, Registry};
use crate::{DeviceId, DeviceName};

pub(super) const NO_ID: Id = Id::from_u64(0);
/// The maximum length of an event's text. A longer one is truncated.
const TEXT_BYTES_MAX: usize = 512;
/// The number of texts that stored events can refer to at a time.
const SLOTS: usize = 15;
/// The kind of a stored event that holds a part of a text.
const TEXT: u8 = 15;
const TEXT_PART_BYTES: usize = 16;

/// An event of a message or a device.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Happening {
    /// An event of a message. The first one has the message's queue as its text.
    Message(TraceEventKind),
    /// The device connected over this protocol, or over the native one.
    Connected(Option<Protocol>),
    /// Its connection ended for this reason, or because a newer one replaced it.
    Disconnected(Option<DisconnectReason>),
    /// The gateway refused a login or another request. The text is the reason.
    Refused,
    /// An operator acted on the device. The caller defines the text.
    Action,
    /// This many connections or refusals were not recorded, because the device had too many.
    Omitted(u32),
}

/// An event in the result of a search.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct HistoryEntry {
    /// The wall-clock time of the event, in milliseconds.
    pub at_ms: u64,
    /// The id of the message, if it was stored for a device.
    pub id: Option<Id>,
    /// The device, unless there was none or it has been removed.
    pub device: Option<DeviceName>,
    /// The id with which that device logs in, if it has one.
    pub device_id: Option<DeviceId>,
    /// The kind of event.
    pub happening: Happening,
    /// The client's address, for a connection or a refusal.
    pub address: Option<IpAddr>,
    /// The text, for the kinds that have one.
    pub text: Option<Arc<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) at_ms: u64,
    /// For a message, its id and in its first event the digest of its MsgId. Otherwise the client's address, or 0.
    subject: [u64; 2],
    pub(super) number: DeviceNumber,
    kind: PackedKind,
    text: Option<Arc<String>>,
}

/// A [`Happening`] in four bytes. The numbers of kinds, counters and reasons are part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PackedKind(u32);

/// The texts that were used last, so that events can share them in memory and refer to them on disk.
#[derive(Debug, Default)]
pub(super) struct RecentTexts {
    texts: [Option<Arc<String>>; SLOTS],
    next: usize,
}

/// The texts that the stored events so far have defined.
#[derive(Debug, Clone, Default)]
pub(super) struct StoredTexts(Vec<Vec<u8>>);

impl Event {
    pub(super) fn new(at_ms: u64, number: DeviceNumber, happening: Happening) -> Self {
        Self { at_ms, subject: [0; 2], number, kind: PackedKind::new(happening), text: None }
    }

    pub(super) fn about(self, subject: [u64; 2], text: Option<Arc<String>>) -> Self {
        Self { subject, text, ..self }
    }

    pub(super) fn with_text(self, text: Option<Arc<String>>) -> Self {
        Self { text, ..self }
    }

    pub(super) fn with_address(self, address: Option<IpAddr>) -> Self {
        let bits = match address {
            Some(IpAddr::V4(address)) => address.to_ipv6_mapped().to_bits(),
            Some(IpAddr::V6(address)) => address.to_bits(),
            None => 0,
        };
        Self { subject: [(bits >> 64) as u64, bits as u64], ..self }
    }

    pub(super) fn happening(&self) -> Option<Happening> {
        self.kind.unpack()
    }

    /// Returns the id and the digest of the message that this event is about, if it is about one.
    pub(super) fn message(&self) -> Option<(Id, u64)> {
        self.kind.is_message().then(|| (Id::from_u64(self.subject[0]), self.subject[1]))
    }

    pub(super) fn to_entry(&self, registry: &Registry) -> Option<HistoryEntry> {
        let device = registry.get(self.number);
        let bits = u128::from(self.subject[0]) << 64 | u128::from(self.subject[1]);
        let has_address = bits != 0 && !self.kind.is_message();
        Some(HistoryEntry {
            at_ms: self.at_ms,
            id: self.message().map(|(id, _)| id).filter(|id| *id != NO_ID),
            device: device.map(|device| device.name),
            device_id: device.and_then(|device| registry.bound_id(device)),
            happening: self.happening()?,
            address: has_address.then(|| Ipv6Addr::from_bits(bits).to_canonical()),
            text: self.text.clone(),
        })
    }

    /// Appends the stored form, after the parts of its text unless a slot of `texts` has that already.
    pub(super) fn store(&self, texts: &mut RecentTexts, out: &mut Vec<StoredEvent>) {
        let mut slot_bits = 0;
        if let Some(text) = &self.text {
            let known = texts.find(text);
            let slot = known.unwrap_or_else(|| texts.insert(Arc::clone(text)));
            slot_bits = (slot as u64 + 1) << 4;
            for (index, part) in
                text.as_bytes().chunks(TEXT_PART_BYTES).enumerate().filter(|_| known.is_none())
            {
                let mut bytes = [0; TEXT_PART_BYTES];
                bytes[..part.len()].copy_from_slice(part);
                let bits = u128::from_le_bytes(bytes);
                let packed = (index as u64) << 16 | (part.len() as u64) << 8 | slot_bits | u64::from(TEXT);
                out.push([self.at_ms, bits as u64, (bits >> 64) as u64, packed]);
            }
        }
        let packed = u64::from(self.number.0) << 32 | u64::from(self.kind.0) | slot_bits;
        out.push([self.at_ms, self.subject[0], self.subject[1], packed]);
    }
}

impl PackedKind {
    fn new(happening: Happening) -> Self {
        let code = |reason: Option<NonZeroU16>| u32::from(reason.map_or(0, u16::from)) << 8;
        let (kind, detail) = match happening {
            Happening::Message(TraceEventKind::Stored) => (0, 0),
            Happening::Message(TraceEventKind::Parked) => (1, 0),
            Happening::Message(TraceEventKind::Withdrawn) => (2, 0),
            Happening::Message(TraceEventKind::HandedOut) => (3, 0),
            Happening::Message(TraceEventKind::WaitsAgain) => (4, 0),
            Happening::Message(TraceEventKind::Ended(outcome, reason)) => (5, outcome as u32 | code(reason)),
            Happening::Message(TraceEventKind::Discarded(reason)) => (6, code(reason)),
            Happening::Connected(protocol) => (7, protocol.map_or(0, |protocol| protocol as u32 + 1)),
            Happening::Disconnected(reason) => (8, reason.map_or(0, |reason| reason as u32 + 1)),
            Happening::Refused => (9, 0),
            Happening::Action => (10, 0),
            Happening::Omitted(count) => (11, count.min(u32::MAX >> 8)),
        };
        Self(detail << 8 | kind)
    }

    fn is_message(self) -> bool {
        self.0 as u8 <= 6
    }

    fn unpack(self) -> Option<Happening> {
        let detail = self.0 >> 8;
        let index = usize::from(detail as u8);
        let reason = NonZeroU16::new((detail >> 8) as u16);
        Some(match self.0 as u8 {
            0 => Happening::Message(TraceEventKind::Stored),
            1 => Happening::Message(TraceEventKind::Parked),
            2 => Happening::Message(TraceEventKind::Withdrawn),
            3 => Happening::Message(TraceEventKind::HandedOut),
            4 => Happening::Message(TraceEventKind::WaitsAgain),
            5 => Happening::Message(TraceEventKind::Ended(*Counter::ALL.get(index)?, reason)),
            6 => Happening::Message(TraceEventKind::Discarded(reason)),
            7 => Happening::Connected(*[None, Some(Protocol::Mqtt), Some(Protocol::Http)].get(index)?),
            8 if index == 0 => Happening::Disconnected(None),
            8 => Happening::Disconnected(Some(*DisconnectReason::ALL.get(index - 1)?)),
            9 => Happening::Refused,
            10 => Happening::Action,
            11 => Happening::Omitted(detail),
            _ => return None,
        })
    }
}

impl RecentTexts {
    /// Returns a shared copy of a text, or `None` if it is empty.
    pub(super) fn share(&mut self, text: &str) -> Option<Arc<String>> {
        let text = Some(&text[..text.floor_char_boundary(TEXT_BYTES_MAX)]).filter(|text| !text.is_empty())?;
        let slot = self.find(text).unwrap_or_else(|| self.insert(Arc::new(text.to_owned())));
        self.texts[slot].clone()
    }

    fn find(&self, text: &str) -> Option<usize> {
        self.texts.iter().position(|known| known.as_ref().is_some_and(|known| **known == text))
    }

    fn insert(&mut self, text: Arc<String>) -> usize {
        let slot = self.next;
        self.texts[slot] = Some(text);
        self.next = (slot + 1) % SLOTS;
        slot
    }
}

impl StoredTexts {
    /// Returns a stored event without its text, or `None` if it is a part of a text.
    pub(super) fn read(&mut self, stored: &StoredEvent) -> Option<Event> {
        let &[at_ms, first, second, packed] = stored;
        if packed as u8 & 0xF != TEXT {
            let number = DeviceNumber((packed >> 32) as u32);
            let kind = PackedKind(packed as u32 & !0xF0);
            return Some(Event { at_ms, subject: [first, second], number, kind, text: None });
        }
        self.0.resize(SLOTS + 1, Vec::new());
        let text = &mut self.0[slot_of(stored)];
        text.truncate(usize::from((packed >> 16) as u8) * TEXT_PART_BYTES);
        let bytes = (u128::from(second) << 64 | u128::from(first)).to_le_bytes();
        text.extend(bytes.iter().take(usize::from((packed >> 8) as u8)));
        None
    }

    /// Returns the text of the event that was read last.
    pub(super) fn text_of(&self, stored: &StoredEvent) -> Option<Arc<String>> {
        let text = self.0.get(slot_of(stored)).filter(|text| !text.is_empty())?;
        Some(Arc::new(String::from_utf8_lossy(text).into_owned()))
    }
}

/// Returns the slot of an event's text, from 1, or 0 if it has none.
fn slot_of([.., packed]: &StoredEvent) -> usize {
    usize::from(*packed as u8 >> 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_round_trips_with_its_text() {
        assert_eq!(size_of::<Event>(), 40);
        let reason = NonZeroU16::new(2_053);
        let plain = [
            TraceEventKind::Stored,
            TraceEventKind::Parked,
            TraceEventKind::Withdrawn,
            TraceEventKind::HandedOut,
            TraceEventKind::WaitsAgain,
            TraceEventKind::Discarded(reason),
            TraceEventKind::Discarded(None),
        ];
        let outcomes = Counter::ALL.iter().map(|outcome| TraceEventKind::Ended(*outcome, reason));
        let mut kinds = Vec::from_iter(plain.into_iter().chain(outcomes).map(Happening::Message));
        kinds.extend([None, Some(Protocol::Mqtt), Some(Protocol::Http)].map(Happening::Connected));
        kinds.extend(DisconnectReason::ALL.map(Some).map(Happening::Disconnected));
        kinds.extend([
            Happening::Disconnected(None),
            Happening::Refused,
            Happening::Action,
            Happening::Omitted(70_000),
        ]);
        let mut shared = RecentTexts::default();
        let mut events = Vec::new();
        for (index, kind) in kinds.iter().enumerate() {
            // There are more texts than slots, of which some repeat and one is empty.
            let text = shared.share(&"é1".repeat(if index % 3 == 0 { 2 } else { index - 1 }));
            let event = Event::new(5, DeviceNumber(u32::MAX), *kind);
            events.push(Event { subject: [3, u64::MAX], text, ..event });
        }
        let mut stored = Vec::new();
        let mut written = RecentTexts::default();
        events.iter().for_each(|event| event.store(&mut written, &mut stored));

        let mut texts = StoredTexts::default();
        let read = |stored| texts.read(stored).map(|event| Event { text: texts.text_of(stored), ..event });
        assert_eq!(Vec::from_iter(stored.iter().filter_map(read)), events);
        assert_eq!(Vec::from_iter(events.iter().filter_map(Event::happening)), kinds);
    }

    #[test]
    fn released_form_is_read() {
        let event = StoredTexts::default().read(&[5, 7, 9, 3 << 32 | 2_053 << 16 | 6]).unwrap();
        let discarded = Happening::Message(TraceEventKind::Discarded(NonZeroU16::new(2_053)));
        assert_eq!((event.happening(), event.number), (Some(discarded), DeviceNumber(3)));
        assert_eq!(event.message(), Some((Id::from_u64(7), 9)));
    }
}
