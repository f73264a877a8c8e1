//! Read-only views of the devices and their messages, for operators. Lists are iterators, so that long ones
//! can be paginated.

use store::{Id, Location};

use super::counters::Counters;
use super::device::{Device, Flags};
use super::{AccessState, Area, MoveView, OnboardError};
use crate::{ConnId, DeviceName, Incarnation, SessionId, Uid};

/// A snapshot of a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceView {
    /// The device's name.
    pub name: DeviceName,
    /// Whether an operator added the device. Otherwise it was enrolled automatically.
    pub listed: bool,
    /// The name of the device's class, if it has one.
    pub class: Option<String>,
    /// The device's access state.
    pub standing: AccessState,
    /// Whether the device has a new token that it has not used yet, so that the previous one is still valid.
    pub rotating: bool,
    /// The status of the move, if the device is being moved or has moved.
    pub moving: Option<MoveView>,
    /// The number of waiting messages.
    pub waiting: usize,
    /// The number of messages, waiting or being purged, whose entries are offloaded (see [`Area::ensure_loaded`]).
    pub away: usize,
    /// The number of messages that were sent and are not settled yet.
    pub in_doubt: usize,
    /// The number of messages in uncommitted units.
    pub arriving: usize,
    /// The number of messages that a purge has yet to delete. They are not included in `waiting`.
    pub clearing: usize,
    /// The number of forcibly removed messages that the device has not reported on.
    pub tombstones: usize,
    /// The total size of the device's messages.
    pub bytes: u64,
    /// The oldest waiting message of the highest priority, or `None` if there is none or entries are
    /// offloaded.
    pub first: Option<Uid>,
    /// The approximate arrival time of the oldest message, in wall-clock milliseconds.
    pub oldest_ms: Option<u64>,
    /// When the device was last connected, in wall-clock milliseconds.
    pub last_seen_ms: Option<u64>,
    /// Whether the device has a waiting GET.
    pub asking: bool,
    /// Whether the in-doubt limit is reached, so that no more messages are delivered.
    pub in_doubt_full: bool,
    /// The connection and session, if the device is connected.
    pub session: Option<(ConnId, SessionId)>,
    /// Whether the session's RESUME was applied.
    pub resumed: bool,
    /// The active incarnation.
    pub incarnation: Incarnation,
    /// The device's counters.
    pub counters: Counters,
}

/// The delivery state of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MessageState {
    /// The message is waiting for delivery.
    Waiting,
    /// The device released the message with a delay that has not passed yet.
    Deferred,
    /// The message was sent and is not settled yet.
    InDoubt,
    /// The device rejected the message, which is being moved to the dead-letter queue.
    Rejected,
}

/// A snapshot of one of a device's messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageView {
    /// The message's uid, as the device sees it.
    pub uid: Uid,
    /// The message's id in the store.
    pub id: Id,
    /// The location of the message in the journal.
    pub place: Location,
    /// The priority, from 0 to 9.
    pub priority: u8,
    /// Whether the message is stored as persistent.
    pub persistent: bool,
    /// The combined size of the envelope and payload.
    pub bytes: u32,
    /// The expiry time in wall-clock milliseconds, or `None` if the message never expires.
    pub expiry_ms: Option<u64>,
    /// The number of times that the message was sent, saturating at 7.
    pub deliveries: u8,
    /// The delivery state.
    pub state: MessageState,
}

impl Area {
    /// Returns the number of known devices.
    pub fn device_count(&self) -> usize {
        self.devices.len() - self.placeholder_numbers.len() - self.groups.records.len()
    }

    /// Returns the total size of all messages.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Iterates in name order over the devices whose names sort after `after`.
    pub fn devices<'a>(&'a self, after: Option<&DeviceName>) -> impl Iterator<Item = DeviceView> + use<'a> {
        let known = self.devices.iter_after(after).filter(|device| device.is_known());
        known.map(|device| self.view(device))
    }

    /// Returns a snapshot of one device.
    pub fn device(&self, name: &DeviceName) -> Option<DeviceView> {
        let number = self.number(name).ok()?;
        self.devices.get(number).map(|device| self.view(device))
    }

    /// Returns the name of the device with this number.
    pub fn name_of(&self, number: u32) -> Option<DeviceName> {
        self.devices.get(number).map(|device| device.name)
    }

    /// Returns the device for which this connection holds a current session.
    pub fn device_of(&self, conn: ConnId) -> Option<DeviceName> {
        let number = self.links.get(&conn)?;
        self.devices.get(*number).map(|device| device.name)
    }

    /// Iterates over a device's messages: first those in doubt, by id, then the waiting ones in delivery
    /// order. Offloaded messages are omitted (see [`Area::ensure_loaded`]).
    pub fn messages<'a>(
        &'a self,
        name: &DeviceName,
    ) -> Result<impl Iterator<Item = MessageView> + use<'a>, OnboardError> {
        self.number(name)?;
        self.held_messages(name)
    }

    /// Like [`Area::messages`], and also for an unknown device whose messages are parked.
    pub fn held_messages<'a>(
        &'a self,
        name: &DeviceName,
    ) -> Result<impl Iterator<Item = MessageView> + use<'a>, OnboardError> {
        let device = self.devices.number(name).and_then(|number| self.devices.get(number));
        let device = device.ok_or(OnboardError::Unknown { device: *name })?;
        let number = device.number;
        let doubt = device.active.iter().flat_map(|active| active.in_doubt.values()).map(|doubt| {
            let state =
                if doubt.reject_reason.is_some() { MessageState::Rejected } else { MessageState::InDoubt };
            (doubt.entry, state)
        });
        let waiting = device.queue.iter().map(move |entry| {
            (
                entry,
                if self.delays.contains(number, entry.id) {
                    MessageState::Deferred
                } else {
                    MessageState::Waiting
                },
            )
        });
        Ok(doubt.chain(waiting).map(|(entry, state)| MessageView {
            uid: self.uid(entry.id),
            id: entry.id,
            place: entry.location,
            priority: entry.priority,
            persistent: entry.persistent(),
            bytes: entry.length(),
            expiry_ms: (entry.expiry_ms != 0).then_some(entry.expiry_ms),
            deliveries: entry.deliveries(),
            state,
        }))
    }

    /// Returns the approximate arrival time of a message, accurate to a second or to a few per cent of its
    /// age.
    pub fn arrived_ms(&self, id: Id) -> Option<u64> {
        self.arrivals.get(id)
    }

    /// Iterates over the names that sort after `after`, including those with parked messages. Each is paired
    /// with whether it has message `id` in memory.
    pub fn scan_devices_for_message<'a>(
        &'a self,
        id: Id,
        after: Option<&DeviceName>,
    ) -> impl Iterator<Item = (DeviceName, bool)> + use<'a> {
        self.devices.iter_after(after).map(move |device| {
            let in_doubt = device.active.as_ref().is_some_and(|active| active.in_doubt.contains_key(&id));
            (device.name, in_doubt || device.queue.find(id).is_some())
        })
    }

    fn view(&self, device: &Device) -> DeviceView {
        let offloaded = self.offloaded.backlog(device.number);
        let first = device.queue.first().filter(|_| offloaded.is_none());
        let offloaded = offloaded.unwrap_or_default();
        let in_doubt = device.active.as_ref().and_then(|active| active.in_doubt.keys().next().copied());
        let oldest = [in_doubt, device.queue.first_id(), offloaded.first_id].into_iter().flatten().min();
        DeviceView {
            name: device.name,
            listed: device.flags.contains(Flags::LISTED),
            class: self.classes().class_for(&device.name).map(|class| class.name.clone()),
            standing: device.access_state(),
            rotating: self.previous_tokens.contains_key(&device.number),
            waiting: device.queue.len() + offloaded.waiting,
            away: offloaded.count,
            in_doubt: device.in_doubt_count(),
            arriving: device.uncommitted as usize,
            clearing: device.purging_count() + offloaded.count - offloaded.waiting,
            tombstones: device.active.as_ref().map_or(0, |active| active.tombstones.len())
                + self.moves.tombstones(device.number),
            moving: self.moves.view(device.number),
            bytes: device.bytes,
            first: first.map(|entry| self.uid(entry.id)),
            oldest_ms: oldest.and_then(|id| self.arrived_ms(id)),
            last_seen_ms: device
                .link()
                .map(|_| self.history.now_ms)
                .or_else(|| self.last_seen.get(device.number)),
            asking: device.link().is_some_and(|link| link.waiting_get.is_some()),
            in_doubt_full: device.in_doubt_count() >= self.settings.in_doubt_max as usize,
            session: device.link().map(|link| (link.conn, link.session)),
            resumed: device.link().is_some_and(|link| link.resumed),
            incarnation: device.active_incarnation,
            counters: device.counters(offloaded.count),
        }
    }
}
