//! The state of one hosted session, and its encoding.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use store::{Commit, Id};

use super::SessionParams;
use super::checkpoints::CheckpointHistory;
use super::subscriptions::subscriptions_in;
use crate::area::common::{DeviceNumber, Protocol, keys};
use crate::area::messages::Mailbox;
use crate::area::registry::Registry;
use crate::peer::{put_list, read_list};
use crate::wire::Cursor;
use crate::{DecodeError, DecodeErrorKind, Incarnation, RequestId, Sequence, Uid};

pub(super) const WHAT: &str = "hosted session";

/// The maximum number of requests per device whose correlation data is kept.
pub const CORRELATIONS_MAX: usize = 64;

/// The granted QoS of each topic filter that a device can subscribe to. The caller defines their order.
pub type Filters = [Option<u8>; 3];

/// A message in flight to the device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InFlightSlot {
    /// The packet id, which is never 0.
    pub packet: u16,
    /// The QoS level: 0, 1 or 2. For a message that is sent as a notice, see `InFlightSlot::notice_qos`.
    pub qos: u8,
    /// Whether the device has sent PUBREC, or has acknowledged the notice.
    pub received: bool,
    pub(super) id: Id,
    /// Whether the slot counts against the window of the current connection. Not stored.
    pub(super) sent: bool,
}

/// The bit in a slot's QoS that marks a notice. A release that does not know it takes no acknowledgement for such a slot.
const NOTICE: u8 = 4;

impl InFlightSlot {
    /// Returns the QoS with which a connection selects a message that it will send as a notice. The device downloads such a
    /// message and settles it over HTTP, and the notice is repeated on each connection until then.
    #[doc(hidden)]
    pub fn notice_qos(granted: u8) -> u8 {
        NOTICE | granted.min(1)
    }

    #[doc(hidden)]
    pub fn is_notice(self) -> bool {
        self.qos & NOTICE != 0
    }

    /// Returns the QoS of the PUBLISH packet.
    #[doc(hidden)]
    pub fn publish_qos(self) -> u8 {
        self.qos & !NOTICE
    }

    pub(crate) fn is_notice_request(request: RequestId) -> bool {
        (request.0 >> 16) as u8 & NOTICE != 0
    }

    fn is_acknowledged_notice(self) -> bool {
        self.is_notice() && self.received
    }

    /// Returns the slot of an [`AreaEffect::Message`](crate::area::AreaEffect::Message) for a hosted session,
    /// which carries it in place of a request id.
    pub fn of_message(request: RequestId, uid: Uid) -> Self {
        Self {
            packet: request.0 as u16,
            qos: (request.0 >> 16) as u8,
            received: false,
            id: uid.id,
            sent: true,
        }
    }

    pub(super) fn to_request(self) -> RequestId {
        RequestId(u32::from(self.qos) << 16 | u32::from(self.packet))
    }
}

/// The put that holds a QoS 2 packet id of the device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PacketIdClaim {
    /// The put's sequence number.
    pub sequence: Sequence,
    /// A digest of the put's content, which distinguishes a repeat from a new message of a client that has
    /// lost its session.
    pub digest: u64,
}

impl PacketIdClaim {
    /// Creates the record of a put that holds a QoS 2 packet id.
    pub fn new(sequence: Sequence, digest: u64) -> Self {
        Self { sequence, digest }
    }

    pub(super) fn to_bytes(self) -> Vec<u8> {
        [self.sequence.0.to_be_bytes(), self.digest.to_be_bytes()].concat()
    }

    pub(super) fn read(cursor: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self::new(Sequence(cursor.u64(WHAT)?), cursor.u64(WHAT)?))
    }
}

/// The state of an MQTT or HTTP session. QoS 2 packet ids and correlation data are stored under separate
/// keys, so that a put does not rewrite the rest.
#[derive(Debug, Default)]
pub(crate) struct Session {
    /// The protocol that the slots belong to, or `None` for the native protocol, which has no slots.
    pub(crate) receiver: Option<Protocol>,
    /// Whether the device has connected with MQTT since it last used the native protocol.
    pub(super) has_mqtt: bool,
    /// The MQTT session expiry interval, in seconds.
    pub(super) expiry_s: u32,
    /// When the MQTT connection ended. For a session that was connected when the gateway stopped, this is the
    /// time of the next start.
    pub(super) disconnected_at_ms: Option<u64>,
    /// Whether the gateway is closing the MQTT connection in order to stop. Not stored.
    pub(super) is_stopping: bool,
    /// The last packet id assigned. It outlives the session, so that a late acknowledgement does not match a
    /// new message.
    last_packet: u16,
    /// The newest incarnation under which an HTTP device has numbered its own puts.
    pub(crate) http_incarnation: Incarnation,
    pub(super) checkpoints: CheckpointHistory,
    pub(super) filters: Filters,
    pub(super) slots: Vec<InFlightSlot>,
    pub(super) claims: BTreeMap<u16, PacketIdClaim>,
    pub(super) correlations: BTreeMap<u64, Bytes>,
    /// The window of the current MQTT connection. Not stored.
    pub(super) window: u32,
    /// The window of the latest HTTP request. Not stored.
    pub(super) http_window: u32,
    /// The protocol level of the latest MQTT connection. Not stored.
    pub(super) mqtt_level: u8,
    /// See [`SessionParams::drops_expired`](super::SessionParams::drops_expired). It is not stored.
    pub(super) drops_expired: bool,
    /// The QoS at which the current MQTT connection receives new messages. Not stored.
    pub(crate) qos: Option<u8>,
    /// The latest messages that no subscription matched, with their topics. Not stored.
    pub(super) unmatched: Vec<(Id, String)>,
}

impl Session {
    /// Returns the number of free slots in the receiver's window.
    pub(super) fn free_slots(&self) -> u32 {
        let window =
            if self.receiver == Some(Protocol::Http) { self.http_window.max(1) } else { self.window };
        window.saturating_sub(
            self.slots.iter().filter(|slot| slot.sent && !slot.is_acknowledged_notice()).count() as u32,
        )
    }

    /// Returns the messages that were sent as notices.
    pub(crate) fn notices(&self) -> impl Iterator<Item = Id> {
        self.slots.iter().filter(|slot| slot.is_notice()).map(|slot| slot.id)
    }

    /// Frees the slots of acknowledged notices whose message has ended.
    pub(super) fn drop_finished_notices(&mut self, mailbox: &Mailbox) {
        self.slots.retain(|slot| !slot.is_acknowledged_notice() || mailbox.doubt(slot.id).is_some());
    }

    /// Returns whether the MQTT session has a finite, nonzero expiry interval, so that its disconnect time
    /// matters.
    pub(super) fn can_expire(&self) -> bool {
        (1..u32::MAX).contains(&self.expiry_s)
    }

    /// Returns whether a message under the delivery mark is nevertheless not in flight. The mark of an MQTT
    /// device also passes the messages that no subscription matches.
    pub(crate) fn has_skipped(&self, id: Id) -> bool {
        self.has_mqtt && self.receiver.is_some() && !self.has_slot(id)
    }

    pub(crate) fn has_slot(&self, id: Id) -> bool {
        self.packet_of(id).is_some()
    }

    pub(crate) fn packet_of(&self, id: Id) -> Option<u16> {
        self.slots.iter().find(|slot| slot.id == id).map(|slot| slot.packet)
    }

    /// Returns whether there is no MQTT session to resume. The device must have no other MQTT connection.
    pub(super) fn has_expired(&self, number: DeviceNumber, registry: &Registry, now_ms: u64) -> bool {
        // After a move only the last-seen time is available, which is rounded down to seconds.
        let ended_ms = self.disconnected_at_ms.or_else(|| registry.last_seen.get(number)).unwrap_or(now_ms);
        self.expiry_s == 0 || now_ms.saturating_sub(ended_ms) / 1_000 > self.expiry_s.into()
    }

    /// Applies the parameters of a new MQTT connection.
    pub(super) fn connect_mqtt(&mut self, params: &SessionParams) {
        self.has_mqtt = true;
        self.expiry_s = params.expiry_s;
        self.disconnected_at_ms = None;
        self.window = params.window;
        self.mqtt_level = params.mqtt_level;
        self.drops_expired = params.drops_expired;
        self.qos = None;
        self.unmatched.clear();
    }

    /// Assigns a slot to a message, and returns the slot encoded as the request id for its effect.
    pub(crate) fn add_slot(&mut self, id: Id, selected_qos: Option<u8>, overtakes: bool) -> RequestId {
        loop {
            self.last_packet = self.last_packet.checked_add(1).unwrap_or(1);
            if self.slots.iter().all(|slot| slot.packet != self.last_packet) {
                break;
            }
        }
        let qos =
            if self.receiver == Some(Protocol::Mqtt) { selected_qos.or(self.qos).unwrap_or(1) } else { 1 };
        let slot = InFlightSlot { packet: self.last_packet, qos, received: false, id, sent: true };
        // A message that has overtaken an HTTP download is repeated before it.
        let at = if overtakes && self.receiver == Some(Protocol::Http) { 0 } else { self.slots.len() };
        self.slots.insert(at, slot);
        slot.to_request()
    }

    /// Discards the MQTT session's subscriptions and the QoS 2 packet ids that its puts hold.
    pub(super) fn clear(&mut self, number: DeviceNumber, commit: &mut Commit) {
        (self.expiry_s, self.disconnected_at_ms, self.filters) = Default::default();
        self.set_subscriptions(number, &[], commit);
        for packet in std::mem::take(&mut self.claims).into_keys() {
            commit.remove(keys::packet_id_claim(number, packet));
        }
    }

    pub(crate) fn save(&self, number: DeviceNumber, commit: &mut Commit) {
        commit.set(keys::session(number), self.stored_value());
    }

    /// Returns the value that [`Self::save`] stores.
    pub(super) fn stored_value(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(28 + 12 * self.slots.len());
        self.write(&mut value);
        if self.can_expire()
            && let Some(ended_ms) = self.disconnected_at_ms
        {
            value.put_u64(ended_ms);
        }
        value
    }

    /// Iterates over the data that is kept for replies, oldest first.
    pub(super) fn requests(&self) -> impl DoubleEndedIterator<Item = (&u64, &Bytes)> {
        self.correlations.iter().filter(|(_, entry)| subscriptions_in(entry).is_none())
    }

    pub(super) fn next_serial(&self) -> u64 {
        self.correlations.last_key_value().map_or(0, |(last, _)| last + 1)
    }

    pub(super) fn add_correlation(&mut self, number: DeviceNumber, data: Bytes, commit: &mut Commit) {
        let serial = self.next_serial();
        commit.set(keys::correlation(number, serial), data.clone());
        self.correlations.insert(serial, data);
        let oldest = self.requests().nth_back(CORRELATIONS_MAX).map(|(serial, _)| *serial);
        if let Some(oldest) = oldest {
            self.correlations.remove(&oldest);
            commit.remove(keys::correlation(number, oldest));
        }
    }

    /// Restores one of the session's keys. `suffix` is the part of the key after the device number.
    pub(crate) fn recover(&mut self, key: &[u8], suffix: u64, value: &[u8]) -> Result<(), DecodeError> {
        let mut cursor = Cursor::new(value);
        if key.starts_with(keys::CORRELATION) {
            self.correlations.insert(suffix, Bytes::copy_from_slice(value));
            return Ok(());
        } else if key.starts_with(keys::CLAIM) {
            self.claims.insert(suffix as u16, PacketIdClaim::read(&mut cursor)?);
        } else {
            self.read(&mut cursor)?;
            self.disconnected_at_ms = (cursor.remaining() > 0).then(|| cursor.u64(WHAT)).transpose()?;
        }
        cursor.finish(WHAT)
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.put_u8(match (self.receiver, self.has_mqtt) {
            (Some(Protocol::Mqtt), _) => 0,
            (Some(Protocol::Http), false) => 1,
            (Some(Protocol::Http), true) => 2,
            (None, _) => 3,
        });
        // Older releases, which keep only one protocol's state, read this as the expiry of the HTTP session.
        out.put_u32(if self.has_mqtt { self.expiry_s } else { u32::MAX });
        out.put_u16(self.last_packet);
        out.put_u32(self.http_incarnation.0);
        out.extend(self.filters.map(|qos| qos.unwrap_or(u8::MAX)));
        put_list(&self.slots, out, |slot, out| {
            out.put_u16(slot.packet);
            out.extend([slot.qos, slot.received.into()]);
            out.put_u64(slot.id.as_u64());
        });
    }

    pub(super) fn read(&mut self, cursor: &mut Cursor<'_>) -> Result<(), DecodeError> {
        (self.receiver, self.has_mqtt) = match cursor.u8(WHAT)? {
            0 => (Some(Protocol::Mqtt), true),
            1 => (Some(Protocol::Http), false),
            2 => (Some(Protocol::Http), true),
            3 => (None, false),
            found => return Err(cursor.error(WHAT, DecodeErrorKind::Code { found })),
        };
        let expiry_s = cursor.u32(WHAT)?;
        self.expiry_s = if self.has_mqtt { expiry_s } else { 0 };
        self.last_packet = cursor.u16(WHAT)?;
        self.http_incarnation = Incarnation(cursor.u32(WHAT)?);
        self.filters = cursor.array(WHAT)?.map(|qos| (qos <= 2).then_some(qos));
        self.slots = read_list(cursor, |cursor| {
            let packet = cursor.u16(WHAT)?;
            let [qos, received] = cursor.array(WHAT)?;
            Ok(InFlightSlot {
                packet,
                qos,
                received: received != 0,
                id: Id::from_u64(cursor.u64(WHAT)?),
                sent: false,
            })
        })?;
        Ok(())
    }
}
