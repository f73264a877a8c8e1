//! What a person may see of the area: devices and their messages. Iterators, so that long lists go in pieces.

use store::{Id, Place};

use super::counters::Counters;
use super::device::{Device, Flags};
use super::{Area, MoveView, OnboardError, Standing};
use crate::{ConnId, DeviceName, Incarnation, SessionId, Uid};

/// A device as it is now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceView {
    /// Its name.
    pub name: DeviceName,
    /// Whether an operator listed it; else it enrolled itself.
    pub listed: bool,
    /// Its class.
    pub class: Option<String>,
    /// What an operator has decided about it.
    pub standing: Standing,
    /// Whether it has a new token that it has not used yet, and the former one is still valid.
    pub rotating: bool,
    /// Where it goes, has gone or comes from.
    pub moving: Option<MoveView>,
    /// Messages that wait.
    pub waiting: usize,
    /// Of these and of those being purged, how many are not in memory ([`Area::warm`]).
    pub away: usize,
    /// Messages that were handed out and not decided.
    pub in_doubt: usize,
    /// Messages of units that are not real yet.
    pub arriving: usize,
    /// Messages that a purge has not come to yet; they are not among those that wait.
    pub clearing: usize,
    /// Forced ends that the device has not answered.
    pub tombstones: usize,
    /// Bytes of all its messages.
    pub bytes: u64,
    /// The oldest message that waits, of the highest priority; none when it is not in memory.
    pub first: Option<Uid>,
    /// About when its oldest message came: wall clock milliseconds.
    pub oldest_ms: Option<u64>,
    /// When it was last connected.
    pub last_seen_ms: Option<u64>,
    /// Whether a GET of it waits.
    pub asking: bool,
    /// Whether so many are in doubt that no more are handed out.
    pub in_doubt_full: bool,
    /// Connection and session, if it is connected.
    pub session: Option<(ConnId, SessionId)>,
    /// Whether the session's RESUME was applied.
    pub resumed: bool,
    /// The incarnation in force.
    pub incarnation: Incarnation,
    /// What became of its messages.
    pub counters: Counters,
}

/// What state a message is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MessageState {
    /// It waits.
    Waiting,
    /// The device has released it with a delay that is not over.
    Deferred,
    /// It was handed out, and is not decided.
    InDoubt,
    /// The device refused it; it is on its way to the dead-letter queue.
    Rejected,
}

/// A message of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageView {
    /// Its name.
    pub uid: Uid,
    /// Its id in the store.
    pub id: Id,
    /// Where it lies.
    pub place: Place,
    /// 0 to 9.
    pub priority: u8,
    /// Whether it is stored as persistent.
    pub persistent: bool,
    /// Bytes of envelope and payload.
    pub bytes: u32,
    /// When it expires, wall clock milliseconds; none is never.
    pub expiry_ms: Option<u64>,
    /// How often it was sent; stops at 7.
    pub deliveries: u8,
    /// Its state.
    pub state: MessageState,
}

impl Area {
    /// How many devices there are.
    pub fn device_count(&self) -> usize {
        self.devices.len() - self.parked_numbers.len() - self.fan_outs.len()
    }

    /// Bytes of all messages.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The devices in the order of their names, behind `after`.
    pub fn devices<'a>(&'a self, after: Option<&DeviceName>) -> impl Iterator<Item = DeviceView> + use<'a> {
        let known = self.devices.after(after).filter(|device| device.is_known());
        known.map(|device| self.view(device))
    }

    /// One device.
    pub fn device(&self, name: &DeviceName) -> Option<DeviceView> {
        let number = self.number(name).ok()?;
        self.devices.get(number).map(|device| self.view(device))
    }

    /// The name of the device with this number.
    pub fn name_of(&self, number: u32) -> Option<DeviceName> {
        self.devices.get(number).map(|device| device.name)
    }

    /// The device whose newest session a connection has.
    pub fn device_of(&self, conn: ConnId) -> Option<DeviceName> {
        let number = self.links.get(&conn)?;
        self.devices.get(*number).map(|device| device.name)
    }

    /// The messages of a device: first those in doubt, by id, then those that wait, in the order in which they go.
    /// Those that are not in memory are not among them: see [`Area::warm`].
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
        let doubt = device.live.iter().flat_map(|live| live.doubt.values()).map(|doubt| {
            let state = if doubt.rejected.is_some() { MessageState::Rejected } else { MessageState::InDoubt };
            (doubt.entry, state)
        });
        let waiting = device.queue.iter().map(move |entry| {
            (
                entry,
                if self.delays.holds(number, entry.id) {
                    MessageState::Deferred
                } else {
                    MessageState::Waiting
                },
            )
        });
        Ok(doubt.chain(waiting).map(|(entry, state)| MessageView {
            uid: self.uid(entry.id),
            id: entry.id,
            place: entry.place,
            priority: entry.priority,
            persistent: entry.persistent(),
            bytes: entry.length(),
            expiry_ms: (entry.expiry_ms != 0).then_some(entry.expiry_ms),
            deliveries: entry.deliveries(),
            state,
        }))
    }

    /// About when a message came: to a second, or a few per cent of its age.
    pub fn arrived_ms(&self, id: Id) -> Option<u64> {
        self.arrivals.of(id)
    }

    /// The names behind `after`, those for which something is parked too, each with whether it has this message in memory.
    pub fn holders<'a>(
        &'a self,
        id: Id,
        after: Option<&DeviceName>,
    ) -> impl Iterator<Item = (DeviceName, bool)> + use<'a> {
        self.devices.after(after).map(move |device| {
            let in_doubt = device.live.as_ref().is_some_and(|live| live.doubt.contains_key(&id));
            (device.name, in_doubt || device.queue.find(id).is_some())
        })
    }

    fn view(&self, device: &Device) -> DeviceView {
        let first = device.queue.first().filter(|_| !self.cold.is_away(device.number));
        let in_doubt = device.live.as_ref().and_then(|live| live.doubt.keys().next().copied());
        let oldest = [in_doubt, device.queue.first_id(), self.cold.first_id(device.number)]
            .into_iter()
            .flatten()
            .min();
        DeviceView {
            name: device.name,
            listed: device.flags.is(Flags::LISTED),
            class: self.classes().of(&device.name).map(|class| class.name.clone()),
            standing: device.standing(),
            rotating: self.former_tokens.contains_key(&device.number),
            waiting: device.queue.len() + self.cold.waiting(device.number),
            away: self.cold.count(device.number),
            in_doubt: device.in_doubt(),
            arriving: device.unreal as usize,
            clearing: device.clearing() + self.cold.clearing(device.number),
            tombstones: device.live.as_ref().map_or(0, |live| live.tombs.len())
                + self.moves.tombstones(device.number),
            moving: self.moves.view(device.number),
            bytes: device.bytes,
            first: first.map(|entry| self.uid(entry.id)),
            oldest_ms: oldest.and_then(|id| self.arrived_ms(id)),
            last_seen_ms: device.link().map(|_| self.history.now_ms).or_else(|| self.seen.of(device.number)),
            asking: device.link().is_some_and(|link| link.get.is_some()),
            in_doubt_full: device.in_doubt() >= self.settings.in_doubt_max as usize,
            session: device.link().map(|link| (link.conn, link.session)),
            resumed: device.link().is_some_and(|link| link.resumed),
            incarnation: device.in_force,
            counters: device.counters(self.cold.count(device.number)),
        }
    }
}
