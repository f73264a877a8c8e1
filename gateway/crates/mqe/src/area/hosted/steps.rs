//! The actions of a device in a hosted session: acknowledgements, subscriptions, requests for messages, and
//! QoS 2 puts.

use std::time::Duration;

use crate::area::outcome::Outcome;
use bytes::Bytes;
use store::{Batch, Commit};

use super::{Filters, PacketIdClaim, Protocol, Session, UNNUMBERED, WillId};
use crate::area::deliver::{Window, message_head};
use crate::area::device::{Device, WaitingGet};
use crate::area::history::TraceEventKind;
use crate::area::poison::is_suspect;
use crate::area::{Area, AreaEffect, NoticeKind, keys};
use crate::frame::{ErrorCode, Frame, Refusal};
use crate::{ConnId, Incarnation, Now, RequestId, Uid};

/// One action of a device in an MQTT or HTTP session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionAction {
    /// Settles a message and frees its slot. A rejection also gets a REJECTED response.
    Settle {
        /// The uid of the message.
        uid: Uid,
        /// The packet id, if the device supplies one. A release with a different id is stale, and is ignored.
        packet: Option<u16>,
        /// The refusal, or `None` to confirm the message.
        refusal: Option<Refusal>,
    },
    /// PUBREC for the slot with this packet id.
    Received(u16),
    /// PUBREL: the device's packet id is free again.
    Unclaim(u16),
    /// Replaces the subscriptions.
    Subscribe(Filters),
    /// An orderly end of the connection.
    Disconnect {
        /// Whether the will is still published.
        keep_will: bool,
        /// A new session expiry, in seconds.
        expiry_s: Option<u32>,
    },
    /// Requests messages after the other steps, as GET does. Slots not yet sent on this connection are
    /// delivered first.
    Get {
        /// The id that END will carry.
        request: RequestId,
        /// The QoS of new messages; `None` asks only for repeats.
        qos: Option<u8>,
        /// The window in bytes.
        bytes: u32,
        /// How long to wait for a message.
        wait: Duration,
    },
    /// The gateway is about to close the connection in order to stop, which does not start the session's
    /// expiry.
    #[doc(hidden)]
    Stopping,
    /// Completes the connection's waiting request for messages, if any, without a message.
    #[doc(hidden)]
    CancelGet,
}

/// The fields of [`SessionAction::Settle`].
struct Settlement {
    uid: Uid,
    packet: Option<u16>,
    refusal: Option<Refusal>,
}

impl Area {
    /// Applies steps in one unit. Unless `request` is 0, responds with CONFIRMED once they and all earlier
    /// changes are durable.
    pub fn apply_session_actions(
        &mut self,
        now: Now,
        (conn, request): (ConnId, RequestId),
        steps: &[SessionAction],
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.now = now.instant;
        let Some(number) = self.require_resumed(conn, request, out) else { return };
        let Some(link) = self.devices.get(number).and_then(|device| device.link_for(conn)) else { return };
        let (protocol, is_http, will) = (link.protocol, link.is_http(), WillId(number, link.session.0));
        let Some(mut session) = self.hosted_sessions.sessions.remove(&number) else { return };
        // Set aside the other protocol's in-flight messages, which this connection must not change.
        let foreign_slots = (session.receiver != protocol).then(|| std::mem::take(&mut session.slots));
        let (mut commit, mut changed, mut missing) = (Commit::default(), false, Vec::new());
        let mut get = None;
        for step in steps {
            changed |= !matches!(
                step,
                SessionAction::Get { .. }
                    | SessionAction::Unclaim(_)
                    | SessionAction::Stopping
                    | SessionAction::CancelGet
                    | SessionAction::Disconnect { expiry_s: None, .. }
            );
            match *step {
                SessionAction::Settle { uid, packet, refusal } => {
                    let settlement = Settlement { uid, packet, refusal };
                    if !self.settle_in_flight_message(number, &mut session, settlement, &mut commit, out) {
                        missing.push(uid);
                    }
                }
                SessionAction::Received(packet) => {
                    for slot in session.slots.iter_mut().filter(|slot| slot.packet == packet) {
                        (slot.received, slot.sent) = (true, true);
                    }
                }
                SessionAction::Unclaim(packet) => {
                    if session.claims.remove(&packet).is_some() {
                        commit.remove(keys::packet_id_claim(number, packet));
                    }
                }
                SessionAction::Subscribe(filters) => session.filters = filters,
                SessionAction::Disconnect { keep_will, expiry_s } => {
                    (session.expiry_s, session.window) = (expiry_s.unwrap_or(session.expiry_s), 0);
                    if !keep_will {
                        self.hosted_sessions.wills.remove(will, &mut commit);
                    }
                }
                SessionAction::Get { request, qos, bytes, wait } => {
                    if !is_http {
                        session.qos = qos;
                    }
                    let messages = if is_http { 1 } else { session.window };
                    get = Some((Window { request, messages, bytes }, wait));
                }
                SessionAction::Stopping => session.is_stopping = true,
                SessionAction::CancelGet => {
                    if self.devices.get(number).and_then(Device::link).is_some_and(|link| link.conn == conn) {
                        self.finish_waiting_get(number, out);
                    }
                }
            }
        }
        session.slots.extend(foreign_slots.into_iter().flatten());
        if changed {
            session.save(number, &mut commit);
        }
        self.hosted_sessions.sessions.insert(number, session);
        let Some(device) = self.devices.get_mut(number) else { return };
        device.commit(commit, batch, &mut self.last_change);
        let needs = Some(device.last_change());
        let rejected = missing.into_iter().map(|uid| Frame::Rejected(uid, crate::frame::RejectOutcome::Gone));
        let confirmed = (request.0 != 0).then_some(Frame::Confirmed { ended: 0 });
        out.extend(rejected.chain(confirmed).map(|frame| AreaEffect::Frame { conn, needs, request, frame }));
        if let Some((window, wait)) = get {
            self.select_receiver(number, batch, out);
            if is_http && let Err(reason) = self.receive_over_http(number, batch) {
                let frame = Frame::error(ErrorCode::FENCED, 0, reason.to_string());
                out.push(AreaEffect::Frame { conn, needs: None, request: window.request, frame });
            } else if let Some(active) = self.devices.get_mut(number).map(Device::active)
                && let Some(link) = active.second_link.as_mut().filter(|link| link.conn == conn)
            {
                let Window { request, messages, bytes } = window;
                link.waiting_get =
                    Some(WaitingGet { request, messages, bytes, deadline: now.instant + wait });
            } else {
                return self.request_window(number, now, window, wait, batch, out);
            }
        }
        self.serve_waiting_get(number, now, batch, out);
        self.set_timer(number);
    }

    /// Settles one message. Returns `false` for the rejection of a message that no longer exists.
    fn settle_in_flight_message(
        &mut self,
        number: u32,
        session: &mut Session,
        Settlement { uid: reported, packet, refusal }: Settlement,
        commit: &mut Commit,
        effects: &mut Vec<AreaEffect>,
    ) -> bool {
        let uid = self.local_uids(number).get(&reported).copied().unwrap_or(reported);
        let is_local = uid == self.uid(uid.id);
        let found = session.slots.iter().position(|slot| {
            is_local && slot.id == uid.id && packet.is_none_or(|reported| reported == slot.packet)
        });
        let slot = found.map(|at| session.slots.remove(at));
        match (refusal, slot) {
            (None, Some(slot)) if slot.qos == 0 => self.delete_unconfirmed(number, uid.id, commit),
            (None, _) => _ = self.complete_delivery(number, &uid, commit),
            (Some(Refusal::Rejected(reason)), _) => {
                return self.begin_reject(number, &uid, reason, commit, effects);
            }
            (Some(_), None) => {}
            (Some(refusal), Some(_)) => {
                if let Refusal::Deferred(delay_ms) = refusal {
                    self.delay(number, uid, delay_ms);
                }
                self.requeue_released(number, uid, commit);
            }
        }
        true
    }

    /// Completes the expired messages that an MQTT connection would be sent again at QoS 1, if its class
    /// prefers that to a late command. The client may have such a message: only the repeat would establish the outcome.
    pub(in crate::area) fn expire_repeats(&mut self, number: u32, now: Now, batch: &mut Batch) {
        let session = self.hosted_sessions.sessions.get_mut(&number);
        let session =
            session.filter(|session| session.drops_expired && session.receiver == Some(Protocol::Mqtt));
        let Some((session, device)) = session.zip(self.devices.get_mut(number)) else { return };
        let in_doubt = &mut device.active().in_doubt;
        let mut expired = Vec::new();
        session.slots.retain(|slot| {
            let is_expired = !slot.sent
                && slot.qos == 1
                && in_doubt.get(&slot.id).is_some_and(|doubt| doubt.entry.is_expired(now.wall_ms));
            if is_expired {
                expired.extend(in_doubt.remove(&slot.id).map(|doubt| doubt.entry));
            }
            !is_expired
        });
        let Some(first) = expired.first() else { return };
        let text = format!(
            "not repeating {} starting at {}: expired without an acknowledgement, and possibly delivered",
            crate::message_count(expired.len()),
            first.id
        );
        self.notices.push(device.name, NoticeKind::Forced, text);
        let mut commit = Commit::default();
        session.save(number, &mut commit);
        for entry in &expired {
            self.finish(number, entry, Outcome::Expired, &mut commit);
        }
        let Some(device) = self.devices.get_mut(number) else { return };
        device.commit(commit, batch, &mut self.last_change);
    }

    /// Resends the slots not yet sent on the current connection, as far as its window allows. Returns how
    /// many were sent.
    pub(in crate::area) fn resend_in_flight(
        &mut self,
        number: u32,
        now: Now,
        out: &mut Vec<AreaEffect>,
    ) -> u32 {
        let Some((session, device)) =
            self.hosted_sessions.sessions.get_mut(&number).zip(self.devices.get_mut(number))
        else {
            return 0;
        };
        let link = device.link().filter(|link| link.protocol == session.receiver);
        let Some((conn, suspect)) = link.map(|link| (link.conn, link.suspected_poison)) else { return 0 };
        let (needs, mut suspect) = (device.last_change(), suspect.filter(|id| device.is_unsettled(*id)));
        let age_max = self.settings.classes.policy(&device.name).in_doubt_age_max;
        let (free, mut repeats) = (session.free_slots() as usize, Vec::new());
        let awaiting_pubcomp = session
            .slots
            .iter()
            .find(|slot| slot.received && device.is_unsettled(slot.id))
            .map(|slot| slot.id);
        for slot in session.slots.iter_mut().filter(|slot| !slot.sent) {
            let Some(doubt) = device.active().in_doubt.get_mut(&slot.id) else { continue };
            if is_suspect(&self.attempts, number, &doubt.entry, true) {
                // A client that crashes on this message would never complete the earlier one.
                suspect = suspect.or(awaiting_pubcomp);
            }
            if suspect.is_some() || repeats.len() >= free {
                // The device cannot acknowledge what is withheld from it, so its time in doubt starts again.
                doubt.deadline = age_max.map(|limit| now.instant + limit);
                continue;
            }
            slot.sent = true;
            doubt.entry.count_delivery();
            repeats.push((slot.to_request(), doubt.entry));
            suspect = Some(slot.id).filter(|_| is_suspect(&self.attempts, number, &doubt.entry, true));
        }
        if let Some(link) = device.link_mut() {
            link.suspected_poison = suspect;
        }
        for (request, entry) in &repeats {
            self.history.record(number, entry.id, TraceEventKind::HandedOut);
            let head = message_head(self.device_visible_uid(number, entry.id), entry, now);
            let (id, place, bytes) = (entry.id, entry.location, entry.length());
            out.push(AreaEffect::Message { conn, needs, request: *request, head, id, place, bytes });
        }
        repeats.len() as u32
    }

    /// Records in the unit of an accepted put that it holds a QoS 2 packet id, and the correlation data for
    /// its reply.
    pub fn remember_put(
        &mut self,
        conn: ConnId,
        claim: Option<(u16, PacketIdClaim)>,
        correlation: Option<Bytes>,
        commit: &mut Commit,
    ) {
        let Some(number) = self.links.get(&conn).copied() else { return };
        let Some(session) = self.hosted_sessions.sessions.get_mut(&number) else { return };
        if let Some((packet, claim)) = claim {
            session.claims.insert(packet, claim);
            commit.set(keys::packet_id_claim(number, packet), claim.to_bytes());
        }
        if let Some(data) = correlation {
            session.add_correlation(number, data, commit);
        }
    }

    /// Reserves an incarnation under which the device can number its own puts.
    pub fn reserve_incarnation(&mut self, conn: ConnId, batch: &mut Batch) -> Option<Incarnation> {
        let device = self.devices.get_mut(*self.links.get(&conn)?)?;
        device.highest_incarnation = Incarnation(device.highest_incarnation.0.checked_add(1)?);
        let mut commit = Commit::default();
        device.save_record(&mut commit);
        device.commit(commit, batch, &mut self.last_change);
        Some(device.highest_incarnation)
    }

    /// Selects the incarnation for the next put: a reserved one, or with `None` the caller's own numbering.
    /// No other put may be in flight. The first use of a reserved incarnation invalidates the earlier ones.
    /// Returns whether the selection is valid.
    pub fn select_put_incarnation(
        &mut self,
        conn: ConnId,
        reserved: Option<Incarnation>,
        batch: &mut Batch,
    ) -> Option<bool> {
        let number = *self.links.get(&conn)?;
        let (session, device) =
            self.hosted_sessions.sessions.get_mut(&number).zip(self.devices.get_mut(number))?;
        if let Some(reserved) = reserved {
            let is_used = reserved == device.active_incarnation
                || device.put_histories.iter().any(|(other, _)| *other == reserved);
            let is_new =
                reserved > session.http_incarnation && reserved <= device.highest_incarnation && !is_used;
            if reserved == UNNUMBERED || (reserved != session.http_incarnation && !is_new) {
                return Some(false);
            }
            if std::mem::replace(&mut session.http_incarnation, reserved) != reserved {
                let mut commit = Commit::default();
                session.save(number, &mut commit);
                device.commit(commit, batch, &mut self.last_change);
            }
        }
        let incarnation = reserved.unwrap_or(UNNUMBERED);
        let link = device.link_for_mut(conn)?;
        (link.incarnation, link.busy_sequence) = (incarnation, None);
        Some(true)
    }
}
