//! Read-only views of the devices and their messages, for operators. Lists are iterators, so that long ones
//! can be paginated.

use store::{Id, Location};

use crate::area::Area;
use crate::area::common::{Class, Classes, DeviceNumber, OnboardError};
use crate::area::messages::{Category, Counters, ParkedView, RecountError, Usage};
use crate::area::moves::MoveView;
use crate::area::registry::{AccessState, Census, DevicePresence, DisconnectReason, Recipient};
use crate::area::sessions::{MqttSessionView, Protocol, UnmatchedMessages};
use crate::{ConnId, DeviceName, Incarnation, SessionId, StoreIdentity, Uid};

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
    /// Returns the classes and their policies.
    pub fn classes(&self) -> &Classes {
        &self.settings.classes
    }

    /// Returns the identity of the store, which a restore changes.
    #[doc(hidden)]
    pub fn store_identity(&self) -> StoreIdentity {
        self.settings.identity
    }

    /// Returns the number of known devices.
    pub fn device_count(&self) -> usize {
        self.registry.census().devices
    }

    /// Returns the total size of all messages.
    pub fn bytes(&self) -> u64 {
        self.messages.totals().bytes()
    }

    /// Returns the usage for the gateway-wide limit. The store's figure alone would include completed messages
    /// that it still holds, and the sum of the lengths alone would count a shared body for each copy.
    #[doc(hidden)]
    pub fn used_bytes(&self) -> u64 {
        self.messages.totals().used_bytes()
    }

    /// Returns the usage that the gateway-wide limits apply to.
    #[doc(hidden)]
    pub fn total_usage(&self) -> Usage {
        let devices = self.registry.census().served(None);
        Usage { devices, bytes: self.used_bytes(), ..self.messages.totals().all() }
    }

    /// Returns each class with the total usage of its members.
    pub fn class_usage(&self) -> impl Iterator<Item = (&Class, Usage)> {
        self.classes().named.iter().enumerate().map(|(at, class)| {
            let devices = self.registry.census().served(Some(at));
            (class, Usage { devices, ..self.messages.totals().of(Category::Class(Some(at))) })
        })
    }

    /// Compares the totals of each device, each class and the whole area with a recount of their messages. An
    /// offloaded queue counts with its summary. This visits every entry in memory.
    #[doc(hidden)]
    pub fn recount(&self) -> Result<(), RecountError> {
        self.messages.recount(&self.registry)
    }

    /// Iterates in name order over the devices whose names sort after `after`.
    pub fn devices<'a>(&'a self, after: Option<&DeviceName>) -> impl Iterator<Item = DeviceView> + use<'a> {
        self.registry.iter_after(after).filter(|found| found.is_device()).map(|device| self.view(device))
    }

    /// Returns a snapshot of one device.
    pub fn device(&self, name: &DeviceName) -> Option<DeviceView> {
        self.registry.known(name).ok().map(|device| self.view(device))
    }

    /// Returns whether [`Self::device`] finds a device, without the cost of describing it.
    #[doc(hidden)]
    pub fn has_device(&self, name: &DeviceName) -> bool {
        self.registry.known(name).is_ok()
    }

    /// Returns the name of the device with this number, also if it has recently left with its slot.
    pub fn name_of(&self, number: u32) -> Option<DeviceName> {
        let number = DeviceNumber(number);
        self.registry.get(number).map(|device| device.name).or_else(|| self.registry.former_name(number))
    }

    /// Returns the device for which this connection holds a current session.
    pub fn device_of(&self, conn: ConnId) -> Option<DeviceName> {
        self.sessions.number_of(conn).map(|number| self.registry[number].name)
    }

    /// Iterates over a device's messages: first those in doubt, by id, then the waiting ones in delivery
    /// order. Offloaded messages are omitted (see [`Area::ensure_loaded`]).
    pub fn messages<'a>(
        &'a self,
        name: &DeviceName,
    ) -> Result<impl Iterator<Item = MessageView> + use<'a>, OnboardError> {
        self.registry.known(name)?;
        self.held_messages(name)
    }

    /// Like [`Area::messages`], and also for an unknown device whose messages are parked.
    pub fn held_messages<'a>(
        &'a self,
        name: &DeviceName,
    ) -> Result<impl Iterator<Item = MessageView> + use<'a>, OnboardError> {
        let number = self.registry.find(name).ok_or(OnboardError::Unknown { device: *name })?.number;
        let mailbox = self.messages.mailbox(number);
        let doubt = mailbox.in_doubt().map(|doubt| match doubt.reject_reason {
            Some(_) => (doubt.entry, MessageState::Rejected),
            None => (doubt.entry, MessageState::InDoubt),
        });
        let waiting = self.messages.in_order(number).map(move |entry| {
            let is_delayed = self.messages.is_delayed(number, entry.id);
            (entry, if is_delayed { MessageState::Deferred } else { MessageState::Waiting })
        });
        Ok(doubt.chain(waiting).map(|(entry, state)| MessageView {
            uid: self.messages.uid(entry.id),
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
        self.messages.arrived_ms(id)
    }

    /// Iterates over the names that sort after `after`, including those with parked messages. Each is paired
    /// with whether it has message `id` in memory.
    pub fn scan_devices_for_message<'a>(
        &'a self,
        id: Id,
        after: Option<&DeviceName>,
    ) -> impl Iterator<Item = (DeviceName, bool)> + use<'a> {
        self.registry.iter_after(after).map(move |device| {
            let mailbox = self.messages.mailbox(device.number);
            (device.name, mailbox.doubt(id).is_some() || mailbox.queue.find(id).is_some())
        })
    }

    /// Returns a summary for each device with parked messages, in order of device number.
    pub fn parked(&self) -> impl Iterator<Item = ParkedView> {
        self.registry
            .census()
            .parked
            .iter()
            .filter_map(|number| self.messages.parked_view(&self.registry[*number]))
    }

    /// Returns the number and total size of the parked messages, including uncommitted ones.
    pub fn parked_totals(&self) -> (u64, u64) {
        let Usage { messages, bytes, .. } = self.messages.totals().of(Category::Parked);
        (messages, bytes)
    }

    /// Returns the combined counters of unknown and removed devices. When an unknown device is enrolled, its
    /// counts move to its own counters.
    pub fn unknown_counters(&self) -> Counters {
        let Census { groups, parked, .. } = self.registry.census();
        let mut all = self.messages.orphan_counters().counts.clone();
        groups.iter().chain(parked).for_each(|number| all.add_all(&self.messages.mailbox(*number).counts));
        let waiting: usize = parked.iter().map(|number| self.messages.mailbox(*number).queue.len()).sum();
        let is_unknown = |number| !self.registry.get(number).is_some_and(Recipient::is_device);
        let unread = self.messages.unread_letters().count_where(is_unknown);
        all.get().with_accepted(waiting as u64).without_unread(unread)
    }

    /// Returns how often counters have been transferred between a device and [`Self::unknown_counters`]. A
    /// sum over all devices that is computed in several steps is valid only if this value has not changed in
    /// between.
    pub fn counter_moves(&self) -> u64 {
        self.messages.orphan_counters().transfer_count
    }

    /// Returns the state of a device, or `None` if it was removed or belongs to another gateway.
    #[doc(hidden)]
    pub fn presence(&self, number: u32) -> Option<DevicePresence> {
        self.presence_of(self.registry.get(DeviceNumber(number))?)
    }

    /// Returns the state of every device.
    #[doc(hidden)]
    pub fn presences(&self) -> impl Iterator<Item = DevicePresence> {
        self.registry.iter().filter_map(|device| self.presence_of(device))
    }

    /// Returns why a device number has no [`Self::presence`].
    #[doc(hidden)]
    pub fn absence_reason(&self, number: u32) -> DisconnectReason {
        if self.name_of(number).is_some() { DisconnectReason::Moved } else { DisconnectReason::Removed }
    }

    /// Returns the hosted protocol that a device uses, and whether its connection has asked for messages.
    pub fn hosted_session(&self, device: &DeviceName) -> Option<(Protocol, bool)> {
        let number = self.registry.device_number(device)?;
        let session = self.sessions.session(number)?;
        let protocol = self.sessions.link(number).map_or(session.receiver, |link| link.protocol)?;
        Some((protocol, protocol == Protocol::Http || session.qos.is_some()))
    }

    /// Returns whether a subscribed MQTT connection gets nothing because a message sent over HTTP is
    /// unsettled.
    #[doc(hidden)]
    pub fn waits_for_http(&self, device: &DeviceName) -> bool {
        let session = self.registry.device_number(device).and_then(|number| self.sessions.session(number));
        session.is_some_and(|session| session.qos.is_some() && session.receiver == Some(Protocol::Http))
    }

    /// Returns a device's MQTT session. An expired one has no subscriptions.
    #[doc(hidden)]
    pub fn mqtt_session(&self, device: &DeviceName) -> Option<MqttSessionView> {
        self.sessions.mqtt_session(
            self.registry.device_number(device)?,
            &self.registry,
            self.messages.now().wall_ms,
        )
    }

    /// Returns the waiting messages that the device's current or last MQTT connection had no subscription for.
    #[doc(hidden)]
    pub fn unmatched_messages(&self, device: &DeviceName) -> Option<UnmatchedMessages<'_>> {
        self.sessions.unmatched_messages(self.registry.device_number(device)?, &self.messages)
    }

    fn presence_of(&self, device: &Recipient) -> Option<DevicePresence> {
        device.belongs_here().then(|| DevicePresence {
            number: device.number.0,
            id: self.registry.stored_id(device.number).unwrap_or(device.name.into()),
            protocol: self.sessions.link(device.number).map(|link| match link.protocol {
                None => "native",
                Some(Protocol::Mqtt) => "mqtt",
                Some(Protocol::Http) => "http",
            }),
        })
    }

    fn view(&self, recipient: &Recipient) -> DeviceView {
        let number = recipient.number;
        let mailbox = self.messages.mailbox(number);
        let link = self.sessions.link(number);
        let offloaded = self.messages.offloaded().backlog(number);
        let first = if offloaded.is_none() { mailbox.queue.first() } else { None };
        let offloaded = offloaded.unwrap_or_default();
        let in_doubt = mailbox.in_doubt().next().map(|doubt| doubt.entry.id);
        let oldest = [in_doubt, mailbox.queue.first_id(), offloaded.first_id].into_iter().flatten().min();
        DeviceView {
            name: recipient.name,
            listed: recipient.device().is_none_or(|device| device.is_listed),
            class: recipient.class().map(|at| self.classes().named[at].name.clone()),
            standing: recipient.access_state(),
            rotating: self.registry.previous_token(number).is_some(),
            waiting: mailbox.queue.len() + offloaded.waiting,
            away: offloaded.count,
            in_doubt: mailbox.in_doubt_count(),
            arriving: mailbox.uncommitted as usize,
            clearing: mailbox.purging_count() + offloaded.count - offloaded.waiting,
            tombstones: mailbox.tombstones().count() + self.moves.tombstones(number),
            moving: self.moves.view(number),
            bytes: mailbox.bytes,
            first: first.map(|entry| self.messages.uid(entry.id)),
            oldest_ms: oldest.and_then(|id| self.arrived_ms(id)),
            last_seen_ms: link
                .map(|_| self.messages.now().wall_ms)
                .or_else(|| self.registry.last_seen.get(number)),
            asking: link.is_some_and(|link| link.waiting_get.is_some()),
            in_doubt_full: mailbox.in_doubt_count() >= self.settings.in_doubt_max as usize,
            session: link.map(|link| (link.conn, link.session)),
            resumed: link.is_some_and(|link| link.resumed),
            incarnation: recipient.device().map(|device| device.active_incarnation).unwrap_or_default(),
            counters: mailbox
                .counters(offloaded.count)
                .without_unread(self.messages.unread_letters().count_of(recipient.number)),
        }
    }
}
