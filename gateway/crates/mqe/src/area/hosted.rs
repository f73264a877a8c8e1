//! Hosted sessions: the protocol state that the gateway keeps for MQTT and HTTP devices (exactly-once.md#mqtt-and-http).
//!
//! A native device says in RESUME what it has stored. These devices cannot, so each message that is handed out gets a durable
//! [`Slot`] with a packet id. It stays in doubt across connections and restarts, and is repeated under the same id.
//!
//! The caller's path: [`Area::login`], [`Area::introduce`], [`Area::hello`]; on WELCOME, [`Area::take_joined`]; then
//! [`Area::steps`]. Puts take the native path, with sequence numbers that the caller assigns.

mod session;
mod steps;
mod wills;

use std::collections::BTreeMap;

use bytes::Bytes;
use store::{Batch, Commit, Id};

use super::counters::Counter;
use super::{Area, keys};
use crate::frame::Put;
use crate::{ConnId, DeviceId, DeviceName, Incarnation, Sequence, Uid};

pub(super) use session::Session;
pub use session::{CORRELATIONS_MAX, Claim, Filters, Protocol, Slot};
pub use steps::Step;
pub use wills::WillId;

/// What a device asks for when it opens a hosted session.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Join {
    /// The device's protocol. A session of another protocol is discarded.
    pub protocol: Protocol,
    /// Whether to discard the stored session. Waiting messages are not part of it.
    pub clean: bool,
    /// Seconds for which the session outlives the connection; `u32::MAX` is for ever.
    pub expiry_s: u32,
    /// The most messages that the device accepts before it acknowledges one.
    pub window: u32,
    /// A put to make if the connection is lost, and its delay in seconds.
    pub will: Option<(Put, u32)>,
}

/// A hosted session as a new connection finds it.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Joined {
    /// Whether a stored session continues.
    pub resumed: bool,
    /// The subscriptions.
    pub filters: Filters,
    /// The messages in flight, in the order in which they were sent.
    pub slots: Vec<(Slot, Uid)>,
    /// The device's QoS 2 puts that it has not released, by packet id.
    pub claims: BTreeMap<u16, Claim>,
    /// Correlation data of recent requests, oldest first.
    pub correlations: Vec<Bytes>,
    /// The sequence number for the next put.
    pub next_put: Sequence,
}

/// The state of all hosted sessions.
#[derive(Debug, Default)]
pub(super) struct Hosted {
    pub(super) sessions: BTreeMap<u32, Session>,
    pub(super) wills: wills::Wills,
    /// What was introduced for a HELLO that has not been answered.
    pub(super) introduced: BTreeMap<ConnId, (DeviceId, Option<Box<Join>>)>,
    pub(super) joined: BTreeMap<ConnId, Joined>,
    /// When the area started. No session's expiry counts from before, since its connection may have lasted until then.
    pub(super) started_ms: u64,
}

impl Area {
    /// Gives the id, and for a hosted session the terms, of the HELLO that follows on this connection.
    pub fn introduce(&mut self, conn: ConnId, id: DeviceId, join: Option<Box<Join>>) {
        if join.is_some() || id != id.name().into() {
            self.hosted.introduced.insert(conn, (id, join));
        }
    }

    /// Returns the hosted session for which this connection was sent WELCOME.
    pub fn take_joined(&mut self, conn: ConnId) -> Option<Joined> {
        self.hosted.joined.remove(&conn)
    }

    /// Returns the protocol of a device's hosted session, and whether its newest connection has asked for messages.
    pub fn hosted_session(&self, device: &DeviceName) -> Option<(Protocol, bool)> {
        let session = self.hosted.sessions.get(&self.number(device).ok()?)?;
        Some((session.protocol, session.qos.is_some()))
    }

    /// Opens or resumes the session of a connection that has just become the device's link. `absent_since_ms` is when its
    /// previous connection ended.
    pub(super) fn join(&mut self, number: u32, join: Join, absent_since_ms: Option<u64>, batch: &mut Batch) {
        let mut commit = Commit::default();
        let now_ms = self.history.now_ms;
        // Last-seen times are rounded down to seconds.
        let since_ms = absent_since_ms.unwrap_or(0).max(self.hosted.started_ms);
        let absent_s = now_ms.saturating_sub(since_ms) / 1_000;
        let stored = self.hosted.sessions.remove(&number);
        let is_same_protocol = stored.as_ref().is_some_and(|session| session.protocol == join.protocol);
        let mut session = stored.unwrap_or_default();
        let resumed =
            is_same_protocol && !join.clean && session.expiry_s > 0 && absent_s <= session.expiry_s.into();

        self.check_slots(number, &mut session, &mut commit);
        if !resumed {
            session.clear(number, &mut commit);
        }
        (session.protocol, session.expiry_s) = (join.protocol, join.expiry_s);
        (session.window, session.qos) = (join.window, None);
        session.save(number, &mut commit);
        self.return_unslotted(number, &session, !resumed, &mut commit);
        self.forget_releases(number, usize::MAX, &mut commit);
        self.resumed_after_move(number, &mut commit);
        self.hosted.wills.device_returned(number, resumed, now_ms, &mut commit);

        let slots = session.slots.iter().map(|slot| (*slot, self.known_uid(number, slot.id))).collect();
        let Some(device) = self.devices.get_mut(number) else { return };
        if !is_same_protocol {
            device.given = Incarnation(device.given.0 + 1);
            device.in_force = device.given;
            device.set_record(&mut commit);
        }
        let incarnation = device.in_force;
        let last_put =
            device.puts.iter().find(|(of, _)| *of == incarnation).map_or(0, |(_, mark)| mark.high());
        let Some(link) = device.link_mut() else { return };
        (link.incarnation, link.resumed, link.is_hosted) = (incarnation, true, true);
        if let Some((put, delay_s)) = join.will {
            self.hosted.wills.add(WillId(number, link.session.0), put, delay_s, &mut commit);
        }
        let joined = Joined {
            resumed,
            filters: session.filters,
            slots,
            claims: session.claims.clone(),
            correlations: session.correlations.values().cloned().collect(),
            next_put: Sequence(last_put + 1),
        };
        self.hosted.joined.insert(link.conn, joined);
        self.hosted.sessions.insert(number, session);
        device.commit(commit, batch, &mut self.newest);
    }

    /// Prepares the slots for a new connection.
    fn check_slots(&mut self, number: u32, session: &mut Session, commit: &mut Commit) {
        // The messages of an abandoned move came back under new ids.
        let local = self.local_names(number);
        session.slots.retain_mut(|slot| {
            slot.id = local.get(&self.uid(slot.id)).map_or(slot.id, |uid| uid.id);
            if slot.qos == 0 {
                // It may have been sent, and is never sent twice.
                self.end_unconfirmed(number, slot.id, commit);
                return false;
            }
            let has_ended = !self.is_in_doubt(number, slot.id);
            // The device may hold the packet id of a message that was ended by force. Only PUBREL frees it.
            slot.received |= has_ended;
            slot.sent = slot.received;
            slot.qos == 2 || !has_ended
        });
    }

    /// Lets what is in doubt without a slot wait again.
    fn return_unslotted(&mut self, number: u32, session: &Session, is_new: bool, commit: &mut Commit) {
        let Some(device) = self.devices.get_mut(number) else { return };
        let has_slot = |id: &Id| session.slots.iter().any(|slot| slot.id == *id);
        let live = device.live();
        for id in live.tombs.extract_if(.., |id| !has_slot(id)) {
            commit.remove(keys::tombstone(number, id));
        }
        let undecided = live.doubt.extract_if(.., |id, doubt| doubt.rejected.is_none() && !has_slot(id));
        let undecided = undecided.collect();
        self.wait_again(number, undecided, is_new);
    }

    /// Ends a message that was sent at QoS 0. It counts as delivered, but nobody has confirmed that, so there is no report.
    fn end_unconfirmed(&mut self, number: u32, id: Id, commit: &mut Commit) {
        let Some(device) = self.devices.get_mut(number) else { return };
        let Some(doubt) = device.live().doubt.remove(&id) else { return };
        self.bytes -= u64::from(doubt.entry.length());
        self.history.ended(device.end(&doubt.entry, Counter::Delivered, commit));
    }

    fn is_in_doubt(&self, number: u32, id: Id) -> bool {
        let live = self.devices.get(number).and_then(|device| device.live.as_deref());
        live.is_some_and(|live| live.doubt.contains_key(&id))
    }

    fn known_uid(&self, number: u32, id: Id) -> Uid {
        self.moves.known_as(number, self.uid(id))
    }

    /// Discards a device's hosted session, if it has one.
    pub(super) fn end_hosted(&mut self, number: u32, commit: &mut Commit) {
        if let Some(mut session) = self.hosted.sessions.remove(&number) {
            session.clear(number, commit);
            session.correlations.keys().for_each(|serial| commit.remove(keys::correlation(number, *serial)));
            commit.remove(keys::session(number));
        }
    }

    /// The device's connection has ended, so the delay of its will begins.
    pub(super) fn link_lost(&mut self, number: u32) {
        let expiry_s = self.hosted.sessions.get(&number).map_or(0, |session| session.expiry_s);
        self.hosted.wills.connection_lost(number, expiry_s, self.history.now_ms);
    }
}
