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
//! Puts take the native path, with sequence numbers that the caller assigns.

mod checkpoints;
mod receiver;
mod selection;
mod session;
mod steps;
mod subscriptions;
mod transfer;
mod wills;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use store::{Batch, Commit, Id};

use super::link::Link;
use super::puts::PutHistory;
use super::{Exchange, Sessions};
pub use crate::area::common::Protocol;
use crate::area::common::{DeviceNumber, NoticeKind, keys};
use crate::area::messages::{Outcome, Resumption, Transaction};
use crate::frame::Put;
use crate::{ConnId, DeviceId, Incarnation, Sequence, SessionId, Uid};
pub use checkpoints::Checkpoint;
pub use selection::{SelectionUpdate, UnmatchedMessages};
pub(super) use session::Session;
pub use session::{CORRELATIONS_MAX, Filters, InFlightSlot, PacketIdClaim};
pub use steps::SessionAction;
pub use subscriptions::{MqttSessionView, SESSION_ENTRY_TAG};
pub(crate) use transfer::ImportedSession;
pub use wills::WillId;

/// The incarnation of HTTP puts that the device does not number. It is never issued.
pub(crate) const UNNUMBERED: Incarnation = Incarnation(0);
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
    /// Whether wills of earlier connections must be put first; see `Area::pending_wills`.
    #[doc(hidden)]
    pub owes_wills: bool,
    /// Whether messages are waiting for the device.
    #[doc(hidden)]
    pub has_waiting: bool,
    /// The subscriptions other than `filters`; see `Area::set_subscriptions`.
    #[doc(hidden)]
    pub subscriptions: Vec<(String, u8)>,
}

/// The state of all MQTT and HTTP sessions.
#[derive(Debug, Default)]
pub(crate) struct HostedSessions {
    pub(crate) sessions: BTreeMap<DeviceNumber, Session>,
    pub(super) wills: wills::Wills,
    /// The arguments of `Area::set_login_params`, for each connection whose HELLO has no response yet.
    pub(super) pending_logins: BTreeMap<ConnId, (DeviceId, Option<Box<SessionParams>>)>,
    pub(super) opened_sessions: BTreeMap<ConnId, SessionSnapshot>,
    /// Sessions whose stored state lacks the time at which their connection ended.
    pub(crate) unsaved: BTreeSet<DeviceNumber>,
}

impl HostedSessions {
    pub(super) fn save(&self, number: DeviceNumber, commit: &mut Commit) {
        self.sessions.get(&number).inspect(|session| session.save(number, commit));
    }
}

impl Sessions {
    /// Starts the expiry of the recovered sessions that were connected when the gateway stopped.
    pub(crate) fn finish_recovery(&mut self, now_ms: u64) {
        for (number, session) in &mut self.hosted.sessions {
            if session.can_expire() && session.disconnected_at_ms.is_none() {
                session.disconnected_at_ms = Some(now_ms);
                self.hosted.unsaved.insert(*number);
            }
        }
    }

    pub(crate) fn session(&self, number: DeviceNumber) -> Option<&Session> {
        self.hosted.sessions.get(&number)
    }

    pub(crate) fn set_login_params(&mut self, conn: ConnId, id: DeviceId, join: Option<Box<SessionParams>>) {
        if join.is_some() || id != id.name().into() {
            self.hosted.pending_logins.insert(conn, (id, join));
        }
    }

    pub(crate) fn take_snapshot(&mut self, conn: ConnId) -> Option<SessionSnapshot> {
        self.hosted.opened_sessions.remove(&conn)
    }

    /// Discards a device's hosted session, if it has one.
    pub(crate) fn discard_hosted_session(&mut self, number: DeviceNumber, commit: &mut Commit) {
        if let Some(mut session) = self.hosted.sessions.remove(&number) {
            session.clear(number, commit);
            session.correlations.keys().for_each(|serial| commit.remove(keys::correlation(number, *serial)));
            commit.remove(keys::session(number));
        }
    }

    /// Stores when MQTT connections ended, so that a restart does not revive expired sessions.
    pub(crate) fn save_disconnect_times(&mut self, commit: &mut Commit) {
        for number in Vec::from_iter(std::iter::from_fn(|| self.hosted.unsaved.pop_first()).take(STEP_MAX)) {
            self.hosted.save(number, commit);
        }
    }
}

impl Exchange<'_> {
    /// Opens or resumes the session of a connection that has just become one of the device's links.
    pub(super) fn open_hosted_session(
        &mut self,
        number: DeviceNumber,
        (conn, session_id): (ConnId, SessionId),
        join: SessionParams,
        batch: &mut Batch,
    ) {
        let mut tx = Transaction::for_device(number);
        let stored = self.sessions.hosted.sessions.remove(&number);
        let before = stored.as_ref().map(Session::stored_value);
        let mut session = stored.unwrap_or_default();
        let is_mqtt = join.protocol == Protocol::Mqtt;
        let now_ms = self.messages.now().wall_ms;
        let resumed = if is_mqtt {
            !join.clean && !session.has_expired(number, self.registry, now_ms)
        } else {
            before.is_some()
        };
        let was_native = self.registry.device(number).last_session.0 > 0 && !session.has_mqtt;
        if is_mqtt && !session.has_mqtt {
            self.registry.update(number, &mut tx, |device| {
                device.highest_incarnation = Incarnation(device.highest_incarnation.0 + 1);
                device.active_incarnation = device.highest_incarnation;
            });
            if was_native {
                let text =
                    "it changed from the native protocol to MQTT; its native store now needs `devices reset`";
                self.notices.push(self.registry[number].name, NoticeKind::PossiblyBoth, text);
            }
        } else if self.registry.device(number).highest_incarnation == UNNUMBERED {
            // A move treats a nonzero incarnation as evidence that the device has connected here.
            self.registry.update(number, &mut tx, |device| device.highest_incarnation = Incarnation(1));
        }
        if session.receiver.is_none() && (is_mqtt || !was_native) {
            session.receiver = Some(join.protocol);
        }
        let incarnation = if is_mqtt { self.registry.device(number).active_incarnation } else { UNNUMBERED };
        if let Some(link) = self.sessions.link_of_mut(conn) {
            link.incarnation = incarnation;
            link.resumed = true;
        }

        let receives = session.receiver == Some(join.protocol);
        if receives {
            self.restore_slots(number, &mut session, !resumed, &mut tx);
        }
        let mut owes_wills = false;
        if is_mqtt {
            if !resumed {
                session.clear(number, &mut tx);
            }
            session.connect_mqtt(&join);
            let wills = &mut self.sessions.hosted.wills;
            owes_wills = wills.device_reconnected(number, resumed, now_ms, &mut tx);
            if let Some((put, delay_s)) = join.will {
                wills.add(WillId(number, session_id.0), put, delay_s, &mut tx);
            }
        }
        if before != Some(session.stored_value()) {
            session.save(number, &mut tx);
        }
        let slots = if receives { &session.slots[..] } else { &[] };
        let last_put = self.sessions.put_history(number, incarnation).map_or(0, PutHistory::highest_sequence);
        let snapshot = SessionSnapshot {
            resumed,
            filters: session.filters,
            slots: slots.iter().map(|slot| (*slot, self.device_uid(number, slot.id))).collect(),
            claims: session.claims.clone(),
            correlations: session.requests().map(|(_, data)| data.clone()).collect(),
            subscriptions: if is_mqtt { session.subscriptions() } else { Vec::new() },
            next_put: Sequence(last_put + 1),
            owes_wills,
            has_waiting: self.messages.available_count(&self.registry[number]) > 0,
        };
        self.sessions.hosted.opened_sessions.insert(conn, snapshot);
        self.sessions.hosted.sessions.insert(number, session);
        self.messages.commit(tx, batch);
    }

    /// Starts the session's expiry and the will's delay, if the closed connection was an MQTT one.
    pub(super) fn on_link_closed(&mut self, link: &Link) {
        let number = link.number;
        if link.is_selective {
            self.messages.restart_selection(number, false);
        }
        let HostedSessions { sessions, wills, unsaved, .. } = &mut self.sessions.hosted;
        if link.protocol == Some(Protocol::Mqtt)
            && let Some(session) = sessions.get_mut(&number)
        {
            let now_ms = self.messages.now().wall_ms;
            session.qos = None;
            wills.connection_lost(number, session.expiry_s, now_ms);
            if !std::mem::take(&mut session.is_stopping) && session.can_expire() {
                session.disconnected_at_ms = Some(now_ms);
                unsaved.insert(number);
            }
        }
    }

    /// Prepares the messages in flight for a new receiver, or with `discard` returns them to the queue.
    fn restore_slots(
        &mut self,
        number: DeviceNumber,
        session: &mut Session,
        discard: bool,
        tx: &mut Transaction,
    ) {
        self.messages.dead_letter_exhausted(&self.registry[number], tx, self.notices);
        self.prepare_in_flight_for_resume(number, session, tx);
        if discard {
            session.slots.clear();
        }
        // A repeated PUBREL is a delivery, because some clients handle a message only then.
        for slot in session.slots.iter().filter(|slot| slot.received) {
            self.messages.count_delivery(number, slot.id);
        }
        let device = &self.registry[number];
        self.messages.remove_tombstones(number, |id| !session.has_slot(id), tx);
        let resumption =
            Resumption { is_hosted: true, has_new_store: discard, is_in_flight: &|id| session.has_slot(id) };
        self.messages.requeue_unsettled(device, resumption, tx, self.notices);
        self.messages.prune_attempts(number, tx);
        self.moves.on_resumed(number, self.messages, tx);
    }

    /// Prepares a session's in-flight messages for a new connection.
    fn prepare_in_flight_for_resume(
        &mut self,
        number: DeviceNumber,
        session: &mut Session,
        tx: &mut Transaction,
    ) {
        // After an abandoned move, the returned messages have new ids.
        let local = self.moves.local_uids(number, self.messages);
        session.slots.retain_mut(|slot| {
            slot.id = local.get(&self.device_uid(number, slot.id)).map_or(slot.id, |uid| uid.id);
            if slot.qos == 0 {
                // A QoS 0 message may already have been sent, and must never be sent twice.
                self.finish_unconfirmed(number, slot.id, tx);
                return false;
            }
            let is_completed = self.messages.mailbox(number).doubt(slot.id).is_none();
            // The device may still hold the packet id of a forcibly removed message. Only PUBREL frees it.
            slot.received = !slot.is_notice() && (slot.received || is_completed);
            slot.sent = slot.received;
            slot.qos == 2 || !is_completed
        });
    }

    /// Ends a message that was sent at QoS 0.
    fn finish_unconfirmed(&mut self, number: DeviceNumber, id: Id, tx: &mut Transaction) {
        if let Some(message) = self.messages.take_in_doubt(&self.registry[number], id) {
            self.messages.finish(message, Outcome::SentUnconfirmed, tx);
        }
    }

    /// Returns the uid by which the device knows a message.
    fn device_uid(&self, number: DeviceNumber, id: Id) -> Uid {
        self.moves.device_uid(number, self.messages.uid(id))
    }
}
