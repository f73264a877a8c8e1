//! Hosted sessions: the protocol state that the gateway keeps for MQTT and HTTP devices
//! (exactly-once.md#mqtt-and-http).
//!
//! A native device reports in RESUME which messages it has stored. MQTT and HTTP devices cannot, so each
//! message sent to them gets a durable [`InFlightSlot`] with a packet id. The message stays in doubt across
//! connections and restarts, and is resent with the same packet id.
//!
//! MQTT and HTTP have separate state, and a device can have one connection of each. `receiver` decides which
//! of them gets the messages.
//!
//! The caller calls [`Area::login`], [`Area::set_login_params`] and [`Area::hello`], then [`Area::take_session_snapshot`] on
//! WELCOME, and [`Area::apply_session_actions`] from then on. Puts take the native path, with sequence numbers that the
//! caller assigns.

mod receiver;
mod session;
mod steps;
mod subscriptions;
mod wills;

use std::collections::{BTreeMap, BTreeSet};

use crate::area::outcome::Outcome;
use bytes::Bytes;
use store::{Batch, Commit, Id};

use super::device::Link;
use super::{Area, NoticeKind, keys};
use crate::frame::Put;
use crate::{ConnId, DeviceId, DeviceName, Incarnation, Sequence, Uid};

pub(super) use session::Session;
pub use session::{CORRELATIONS_MAX, Filters, InFlightSlot, PacketIdClaim, Protocol};
pub use steps::SessionAction;
#[doc(hidden)]
pub use subscriptions::MqttSessionView;
pub use subscriptions::SESSION_ENTRY_TAG;
pub use wills::WillId;

/// The incarnation of HTTP puts that the device does not number. It is never issued.
pub(super) const UNNUMBERED: Incarnation = Incarnation(0);
/// The maximum number of sessions saved in one step.
const STEP_MAX: usize = 1_000;

/// The parameters with which a device opens a hosted session.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct SessionParams {
    /// The device's protocol. The other fields apply only to MQTT.
    pub protocol: Protocol,
    /// Whether to discard the stored session. Waiting messages are not part of it.
    pub clean: bool,
    /// Seconds for which the session outlives the connection; `u32::MAX` is for ever.
    pub expiry_s: u32,
    /// The maximum number of unacknowledged messages that the device accepts.
    pub window: u32,
    /// A put to make if the connection is lost, and its delay in seconds.
    pub will: Option<(Put, u32)>,
    /// The protocol level in CONNECT: 4 for MQTT 3.1.1, or 5.
    #[doc(hidden)]
    pub mqtt_level: u8,
    /// Whether an unacknowledged QoS 1 message is dropped instead of repeated once it has expired.
    #[doc(hidden)]
    pub drops_expired: bool,
}

/// The state of a hosted session at the start of a connection.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SessionSnapshot {
    /// Whether a stored session continues.
    pub resumed: bool,
    /// The subscriptions.
    pub filters: Filters,
    /// The messages in flight, in the order in which they were sent.
    pub slots: Vec<(InFlightSlot, Uid)>,
    /// The device's QoS 2 puts that it has not released, by packet id.
    pub claims: BTreeMap<u16, PacketIdClaim>,
    /// Correlation data of recent requests, oldest first.
    pub correlations: Vec<Bytes>,
    /// The sequence number for the next put.
    pub next_put: Sequence,
    /// Whether wills of earlier connections must be put first; see [`Area::pending_wills`].
    #[doc(hidden)]
    pub owes_wills: bool,
    /// Whether messages are waiting for the device.
    #[doc(hidden)]
    pub has_waiting: bool,
    /// The subscriptions other than `filters`; see [`Area::set_subscriptions`].
    #[doc(hidden)]
    pub subscriptions: Vec<(String, u8)>,
}

/// The state of all MQTT and HTTP sessions.
#[derive(Debug, Default)]
pub(super) struct HostedSessions {
    pub(super) sessions: BTreeMap<u32, Session>,
    pub(super) wills: wills::Wills,
    /// The arguments of [`Area::set_login_params`], for each connection whose HELLO has no response yet.
    pub(super) pending_logins: BTreeMap<ConnId, (DeviceId, Option<Box<SessionParams>>)>,
    pub(super) opened_sessions: BTreeMap<ConnId, SessionSnapshot>,
    /// Sessions whose stored state lacks the time at which their connection ended.
    pub(super) unsaved: BTreeSet<u32>,
}

impl HostedSessions {
    /// Starts the expiry of the recovered sessions that were connected when the gateway stopped.
    pub(super) fn start_expiry(&mut self, now_ms: u64) {
        for (number, session) in &mut self.sessions {
            if session.can_expire() && session.disconnected_at_ms.is_none() {
                session.disconnected_at_ms = Some(now_ms);
                self.unsaved.insert(*number);
            }
        }
    }
}

impl Area {
    /// Supplies the device id and, for a hosted session, the session parameters for the next HELLO on this
    /// connection.
    pub fn set_login_params(&mut self, conn: ConnId, id: DeviceId, join: Option<Box<SessionParams>>) {
        if join.is_some() || id != id.name().into() {
            self.hosted_sessions.pending_logins.insert(conn, (id, join));
        }
    }

    /// Returns the hosted session for which this connection was sent WELCOME.
    pub fn take_session_snapshot(&mut self, conn: ConnId) -> Option<SessionSnapshot> {
        self.hosted_sessions.opened_sessions.remove(&conn)
    }

    /// Returns the hosted protocol that a device uses, and whether its connection has asked for messages.
    pub fn hosted_session(&self, device: &DeviceName) -> Option<(Protocol, bool)> {
        let number = self.number(device).ok()?;
        let session = self.hosted_sessions.sessions.get(&number)?;
        let protocol = self.devices.get(number)?.link().map_or(session.receiver, |link| link.protocol)?;
        Some((protocol, protocol == Protocol::Http || session.qos.is_some()))
    }

    /// Opens or resumes the session of a connection that has just become one of the device's links.
    pub(super) fn open_hosted_session(
        &mut self,
        number: u32,
        conn: ConnId,
        join: SessionParams,
        batch: &mut Batch,
    ) {
        let (mut commit, stored) = (Commit::default(), self.hosted_sessions.sessions.remove(&number));
        let (is_new, is_mqtt) = (stored.is_none(), join.protocol == Protocol::Mqtt);
        let before = stored.as_ref().map(Session::stored_value);
        let mut session = stored.unwrap_or_default();
        let resumed =
            if is_mqtt { !join.clean && !self.session_has_expired(number, &session) } else { !is_new };
        let Some(device) = self.devices.get_mut(number) else { return };
        let was_native = device.last_session.0 > 0 && !session.has_mqtt;
        if is_mqtt && !session.has_mqtt {
            device.highest_incarnation = Incarnation(device.highest_incarnation.0 + 1);
            device.active_incarnation = device.highest_incarnation;
            device.save_record(&mut commit);
            if was_native {
                let text =
                    "it changed from the native protocol to MQTT; its native store now needs `devices reset`";
                self.notices.push(device.name, NoticeKind::PossiblyBoth, text);
            }
        } else if device.highest_incarnation == UNNUMBERED {
            // A move treats a nonzero incarnation as evidence that the device has connected here.
            device.highest_incarnation = Incarnation(1);
            device.save_record(&mut commit);
        }
        if session.receiver.is_none() && (is_mqtt || !was_native) {
            session.receiver = Some(join.protocol);
        }
        let incarnation = if is_mqtt { device.active_incarnation } else { UNNUMBERED };
        let last_put = device
            .put_histories
            .iter()
            .find(|(other, _)| *other == incarnation)
            .map_or(0, |(_, history)| history.highest_sequence());
        let Some(link) = device.link_for_mut(conn) else { return };
        (link.incarnation, link.resumed) = (incarnation, true);
        let will = WillId(number, link.session.0);

        let receives = session.receiver == Some(join.protocol);
        if receives {
            self.restore_slots(number, &mut session, !resumed, &mut commit);
        }
        let mut owes_wills = false;
        if is_mqtt {
            if !resumed {
                session.clear(number, &mut commit);
            }
            (session.has_mqtt, session.expiry_s, session.disconnected_at_ms) = (true, join.expiry_s, None);
            (session.window, session.qos, session.unmatched) = (join.window, None, Vec::new());
            session.mqtt_level = join.mqtt_level;
            session.drops_expired = join.drops_expired;
            owes_wills = self.hosted_sessions.wills.device_reconnected(
                number,
                resumed,
                self.history.now_ms,
                &mut commit,
            );
            if let Some((put, delay_s)) = join.will {
                self.hosted_sessions.wills.add(will, put, delay_s, &mut commit);
            }
        }
        if before != Some(session.stored_value()) {
            session.save(number, &mut commit);
        }
        let slots = session.slots.iter().filter(|_| receives);
        let joined = SessionSnapshot {
            resumed,
            filters: session.filters,
            slots: slots.map(|slot| (*slot, self.device_visible_uid(number, slot.id))).collect(),
            claims: session.claims.clone(),
            correlations: session.requests().map(|(_, data)| data.clone()).collect(),
            subscriptions: if is_mqtt { session.subscriptions() } else { Vec::new() },
            next_put: Sequence(last_put + 1),
            owes_wills,
            has_waiting: self.devices.get(number).is_some_and(|device| device.available_count() > 0),
        };
        self.hosted_sessions.opened_sessions.insert(conn, joined);
        self.hosted_sessions.sessions.insert(number, session);
        if let Some(device) = self.devices.get_mut(number) {
            device.commit(commit, batch, &mut self.last_change);
        }
    }

    /// Returns whether there is no MQTT session to resume. The device must have no other MQTT connection.
    fn session_has_expired(&self, number: u32, session: &Session) -> bool {
        // After a move only the last-seen time is available, which is rounded down to seconds.
        let ended_ms =
            session.disconnected_at_ms.or_else(|| self.last_seen.get(number)).unwrap_or(self.history.now_ms);
        let absent_s = self.history.now_ms.saturating_sub(ended_ms) / 1_000;
        session.expiry_s == 0 || absent_s > session.expiry_s.into()
    }

    /// Prepares the messages in flight for a new receiver, or with `discard` returns them to the queue.
    fn restore_slots(&mut self, number: u32, session: &mut Session, discard: bool, commit: &mut Commit) {
        self.dead_letter_exhausted(number, commit);
        self.prepare_in_flight_for_resume(number, session, commit);
        if discard {
            session.slots.clear();
        }
        if let Some(active) = self.devices.get_mut(number).and_then(|device| device.active.as_deref_mut()) {
            // A repeated PUBREL is a delivery, because some clients handle a message only then.
            for slot in session.slots.iter().filter(|slot| slot.received) {
                active.in_doubt.entry(slot.id).and_modify(|doubt| doubt.entry.count_delivery());
            }
        }
        self.requeue_without_packet_id(number, session, discard, commit);
        self.prune_attempts(number, usize::MAX, commit);
        self.finish_resume_after_move(number, commit);
    }

    /// Prepares a session's in-flight messages for a new connection.
    fn prepare_in_flight_for_resume(&mut self, number: u32, session: &mut Session, commit: &mut Commit) {
        // After an abandoned move, the returned messages have new ids.
        let local = self.local_uids(number);
        session.slots.retain_mut(|slot| {
            slot.id = local.get(&self.device_visible_uid(number, slot.id)).map_or(slot.id, |uid| uid.id);
            if slot.qos == 0 {
                // A QoS 0 message may already have been sent, and must never be sent twice.
                self.delete_unconfirmed(number, slot.id, commit);
                return false;
            }
            let is_completed = !self.is_in_doubt(number, slot.id);
            // The device may still hold the packet id of a forcibly removed message. Only PUBREL frees it.
            slot.received |= is_completed;
            slot.sent = slot.received;
            slot.qos == 2 || !is_completed
        });
    }

    /// Requeues the in-doubt messages that have no packet id in the session.
    fn requeue_without_packet_id(
        &mut self,
        number: u32,
        session: &Session,
        is_new: bool,
        commit: &mut Commit,
    ) {
        let Some(device) = self.devices.get_mut(number) else { return };
        let has_slot = |id: &Id| session.slots.iter().any(|slot| slot.id == *id);
        let active = device.active();
        for id in active.tombstones.extract_if(.., |id| !has_slot(id)) {
            commit.remove(keys::tombstone(number, id));
        }
        let unsettled =
            active.in_doubt.extract_if(.., |id, doubt| doubt.reject_reason.is_none() && !has_slot(id));
        let unsettled: Vec<_> = unsettled.collect();
        self.save_in_doubt_timeouts(number, &unsettled, true);
        self.requeue(number, unsettled, is_new, commit);
    }

    /// Deletes a message that was sent at QoS 0. It counts as delivered, but gets no report because the
    /// delivery is unconfirmed.
    fn delete_unconfirmed(&mut self, number: u32, id: Id, commit: &mut Commit) {
        let Some(device) = self.devices.get_mut(number) else { return };
        let Some(doubt) = device.active().in_doubt.remove(&id) else { return };
        self.finish(number, &doubt.entry, Outcome::SentUnconfirmed, commit);
    }

    fn is_in_doubt(&self, number: u32, id: Id) -> bool {
        let active = self.devices.get(number).and_then(|device| device.active.as_deref());
        active.is_some_and(|active| active.in_doubt.contains_key(&id))
    }

    fn device_visible_uid(&self, number: u32, id: Id) -> Uid {
        self.moves.device_uid(number, self.uid(id))
    }

    /// Returns the ids of the messages that are in flight in a device's hosted session.
    pub(super) fn ids_in_session(&self, number: u32) -> Vec<Id> {
        let session = self.hosted_sessions.sessions.get(&number);
        session.into_iter().flat_map(|session| &session.slots).map(|slot| slot.id).collect()
    }

    /// Discards a device's hosted session, if it has one.
    pub(super) fn discard_hosted_session(&mut self, number: u32, commit: &mut Commit) {
        if let Some(mut session) = self.hosted_sessions.sessions.remove(&number) {
            session.clear(number, commit);
            session.correlations.keys().for_each(|serial| commit.remove(keys::correlation(number, *serial)));
            commit.remove(keys::session(number));
        }
    }

    /// Starts the session's expiry and the will's delay, if the closed connection was an MQTT one.
    pub(super) fn on_link_closed(&mut self, number: u32, link: &Link) {
        let session = self.hosted_sessions.sessions.get_mut(&number);
        let Some(session) = session.filter(|_| link.protocol == Some(Protocol::Mqtt)) else { return };
        session.qos = None;
        self.hosted_sessions.wills.connection_lost(number, session.expiry_s, self.history.now_ms);
        if !std::mem::take(&mut session.is_stopping) && session.can_expire() {
            session.disconnected_at_ms = Some(self.history.now_ms);
            self.hosted_sessions.unsaved.insert(number);
        }
    }

    /// Stores when MQTT connections ended, so that a restart does not revive expired sessions.
    pub(super) fn save_disconnect_times(&mut self, batch: &mut Batch) {
        let mut commit = Commit::default();
        for number in std::iter::from_fn(|| self.hosted_sessions.unsaved.pop_first()).take(STEP_MAX) {
            if let Some(session) = self.hosted_sessions.sessions.get(&number) {
                session.save(number, &mut commit);
            }
        }
        self.commit(commit, batch);
    }
}
