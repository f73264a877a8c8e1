//! The actions of a device in a hosted session: acknowledgements, subscriptions, requests for messages, and
//! QoS 2 puts.

use std::time::Duration;

use bytes::Bytes;
use store::{Batch, Commit};

use super::UNNUMBERED;
use super::session::{Filters, InFlightSlot, PacketIdClaim, Session};
use super::wills::WillId;
use crate::area::common::{AreaEffect, DeviceNumber, NoticeKind, Protocol, keys};
use crate::area::messages::{Outcome, Transaction};
use crate::area::sessions::deliver::Window;
use crate::area::sessions::downloads::HTTP_DOWNLOAD_BYTES;
use crate::area::sessions::link::{Link, WaitingGet};
use crate::area::sessions::{Exchange, Sessions};
use crate::frame::{ErrorCode, Frame, Refusal, RejectOutcome};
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
    /// PUBREC for the slot with this packet id, or the acknowledgement of its notice.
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
    /// Limits the `Get` of an HTTP device, which follows, to messages that may overtake this download.
    #[doc(hidden)]
    Overtake(Uid),
    /// Lets the `Get` of an HTTP device, which follows, have this many messages.
    #[doc(hidden)]
    Window(u32),
    /// An HTTP device has not begun to handle this delivery or any later one, so they wait again as if they had not been sent.
    #[doc(hidden)]
    Return { uid: Uid, packet: u16 },
}

/// The fields of [`SessionAction::Settle`].
struct Settlement {
    uid: Uid,
    packet: Option<u16>,
    refusal: Option<Refusal>,
}

impl Exchange<'_> {
    pub(crate) fn apply_actions(
        &mut self,
        now: Now,
        (conn, request): (ConnId, RequestId),
        steps: &[SessionAction],
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.require_resumed(conn, request, out);
        let Some(link) = self.sessions.link_of(conn).filter(|link| link.resumed) else { return };
        let Link { number, protocol, .. } = *link;
        let is_http = link.is_http();
        let will = WillId(number, link.session.0);
        let Some(mut session) = self.sessions.hosted.sessions.remove(&number) else { return };
        // Set aside the other protocol's in-flight messages, which this connection must not change.
        let mut foreign_slots = (session.receiver != protocol).then(|| std::mem::take(&mut session.slots));
        let mut tx = Transaction::for_device(number);
        let mut changed = false;
        let mut missing = Vec::new();
        let mut get = None;
        let mut overtaken = None;
        let mut http_window = 1;
        for step in steps {
            changed |= !matches!(
                step,
                SessionAction::Get { .. }
                    | SessionAction::Unclaim(_)
                    | SessionAction::Stopping
                    | SessionAction::CancelGet
                    | SessionAction::Overtake(_)
                    | SessionAction::Window(_)
                    | SessionAction::Disconnect { expiry_s: None, .. }
            );
            match *step {
                SessionAction::Settle { uid, packet, refusal } => {
                    if let (Some(slots), Some(Refusal::Released | Refusal::Deferred(_))) =
                        (&mut foreign_slots, refusal)
                    {
                        // An MQTT device settles its notices over HTTP.
                        let id = self.local_id(number, uid);
                        session.slots.extend(slots.extract_if(.., |slot| {
                            slot.is_notice()
                                && Some(slot.id) == id
                                && packet.is_none_or(|it| it == slot.packet)
                        }));
                    }
                    let settlement = Settlement { uid, packet, refusal };
                    if !self.settle_in_flight_message(number, &mut session, settlement, &mut tx, out) {
                        missing.push(uid);
                    }
                }
                SessionAction::Received(packet) => {
                    for slot in session.slots.iter_mut().filter(|slot| slot.packet == packet) {
                        slot.received = true;
                        slot.sent = true;
                    }
                }
                SessionAction::Unclaim(packet) => {
                    if session.claims.remove(&packet).is_some() {
                        tx.remove(keys::packet_id_claim(number, packet));
                    }
                }
                SessionAction::Subscribe(filters) => session.filters = filters,
                SessionAction::Disconnect { keep_will, expiry_s } => {
                    session.expiry_s = expiry_s.unwrap_or(session.expiry_s);
                    session.window = 0;
                    if !keep_will {
                        self.sessions.hosted.wills.remove(will, &mut tx);
                    }
                }
                SessionAction::Get { request, qos, bytes, wait } => {
                    if is_http {
                        session.http_window = http_window;
                    } else {
                        session.qos = qos;
                    }
                    let messages = if is_http { http_window } else { session.window };
                    get = Some((Window { request, messages, bytes }, wait));
                }
                SessionAction::Overtake(uid) => overtaken = self.local_id(number, uid),
                SessionAction::Window(messages) => {
                    http_window = messages.min(self.settings.limits.window_messages_max);
                }
                SessionAction::Return { uid, packet } => {
                    let id = self.local_id(number, uid);
                    if let Some(at) =
                        session.slots.iter().position(|slot| Some(slot.id) == id && slot.packet == packet)
                    {
                        self.return_slots(number, &mut session, at, 0, &mut tx);
                    }
                }
                SessionAction::Stopping => session.is_stopping = true,
                SessionAction::CancelGet => {
                    if self.sessions.link(number).is_some_and(|link| link.conn == conn) {
                        self.finish_waiting_get(number, out);
                    }
                }
            }
        }
        session.slots.extend(foreign_slots.into_iter().flatten());
        session.drop_finished_notices(self.messages.mailbox(number));
        if changed {
            session.save(number, &mut tx);
        }
        self.sessions.hosted.sessions.insert(number, session);
        self.messages.commit(tx, batch);
        let rejected = missing.into_iter().map(|uid| Frame::Rejected(uid, RejectOutcome::Gone));
        let confirmed = (request.0 != 0).then_some(Frame::Confirmed { ended: 0 });
        rejected.chain(confirmed).for_each(|frame| self.respond(number, (conn, request), frame, out));
        if let Some((window, wait)) = get {
            if let Some(link) = self.sessions.link_of_mut(conn).filter(|_| is_http) {
                link.downloads = Vec::from_iter(overtaken);
            }
            self.select_receiver(number, batch, out);
            if is_http && let Err(reason) = self.receive_over_http(number, batch) {
                let frame = Frame::error(ErrorCode::FENCED, 0, reason.to_string());
                out.push(AreaEffect::Frame { conn, needs: None, request: window.request, frame });
            } else if let Some(second) =
                self.sessions.links_mut(number).skip(1).find(|link| link.conn == conn)
            {
                second.waiting_get = Some(WaitingGet { window, deadline: now.instant + wait });
            } else {
                return self.request_window(number, now, window, wait, batch, out);
            }
        }
        self.serve_waiting_get(number, now, batch, out);
        self.set_timer(number);
    }

    /// Completes the expired messages that an MQTT connection would be sent again at QoS 1, if its class
    /// prefers that to a late command. The client may have such a message: only the repeat would establish the outcome.
    pub(crate) fn expire_repeats(&mut self, number: DeviceNumber, now: Now, batch: &mut Batch) {
        let session = self.sessions.hosted.sessions.get_mut(&number);
        let Some(session) =
            session.filter(|session| session.drops_expired && session.receiver == Some(Protocol::Mqtt))
        else {
            return;
        };
        let mailbox = self.messages.mailbox(number);
        let is_expired = |slot: &mut InFlightSlot| {
            !slot.sent
                && slot.qos == 1
                && mailbox.doubt(slot.id).is_some_and(|doubt| doubt.entry.is_expired(now.wall_ms))
        };
        let expired = Vec::from_iter(session.slots.extract_if(.., is_expired));
        let Some(first) = expired.first() else { return };
        let text = format!(
            "not repeating {} starting at {}: expired without an acknowledgement, and possibly delivered",
            crate::message_count(expired.len()),
            first.id
        );
        let device = &self.registry[number];
        self.notices.push(device.name, NoticeKind::Forced, text);
        let mut tx = Transaction::default();
        for slot in expired {
            self.messages.finish_id(device, slot.id, Outcome::Expired, &mut tx);
        }
        session.save(number, &mut tx);
        self.messages.commit(tx, batch);
    }

    /// Resends the slots not yet sent on the current connection, as far as its window allows. Returns how
    /// many were sent. `bytes_max` limits only an HTTP batch.
    pub(crate) fn resend_in_flight(
        &mut self,
        number: DeviceNumber,
        now: Now,
        bytes_max: u32,
        out: &mut Vec<AreaEffect>,
    ) -> u32 {
        let Some(&Link { conn, protocol, suspected_poison, .. }) = self.sessions.link(number) else {
            return 0;
        };
        let is_http = protocol == Some(Protocol::Http);
        let overtaken_priority =
            is_http.then(|| self.sessions.download_priority(number, self.messages)).flatten();
        let Some(session) =
            self.sessions.hosted.sessions.get_mut(&number).filter(|session| session.receiver == protocol)
        else {
            return 0;
        };
        let mailbox = self.messages.mailbox(number);
        let mut suspect = suspected_poison.filter(|id| mailbox.is_unsettled(*id));
        let awaiting_pubcomp = session
            .slots
            .iter()
            .find(|slot| slot.received && !slot.is_notice() && mailbox.is_unsettled(slot.id))
            .map(|slot| slot.id);
        let free = session.free_slots() as usize;
        let mut repeats = Vec::new();
        let mut bytes = 0;
        for slot in session.slots.iter_mut().filter(|slot| !slot.sent) {
            let Some(doubt) = self.messages.mailbox(number).doubt(slot.id) else { continue };
            if overtaken_priority.is_some_and(|priority| doubt.entry.priority <= priority) {
                continue;
            }
            if self.messages.is_suspect(number, &doubt.entry, true) {
                // A client that crashes on this message would never complete the earlier one.
                suspect = suspect.or(awaiting_pubcomp);
            }
            bytes += u64::from(doubt.entry.length());
            let is_too_long = is_http && !repeats.is_empty() && bytes > u64::from(bytes_max);
            if suspect.is_some() || repeats.len() >= free || is_too_long {
                // The device cannot acknowledge what is withheld from it, so its time in doubt starts again.
                self.messages.restart_deadline(now, &self.registry[number], slot.id);
            } else if let Some(entry) = self.messages.send_again(number, slot.id, None) {
                slot.sent = true;
                repeats.push((slot.to_request(), entry));
                suspect = self.messages.is_suspect(number, &entry, true).then_some(slot.id);
            }
        }
        if let Some(link) = self.sessions.link_mut(number) {
            link.suspected_poison = suspect;
        }
        for &(request, entry) in &repeats {
            out.push(self.message_effect(
                number,
                (conn, request),
                self.device_uid(number, entry.id),
                entry,
                now,
            ));
        }
        repeats.len() as u32
    }

    /// Restarts the time in doubt of the overdue messages behind the first of an HTTP batch. A device that was switched off would
    /// otherwise lose all of them at once, and not just the one that it was handling.
    pub(crate) fn spare_rest_of_batch(&mut self, number: DeviceNumber, now: Now) {
        let session =
            self.sessions.session(number).filter(|session| session.receiver == Some(Protocol::Http));
        let mailbox = self.messages.mailbox(number);
        let slots = session.into_iter().flat_map(|session| &session.slots);
        for doubt in Vec::from_iter(slots.filter_map(|slot| mailbox.doubt(slot.id)).skip(1).copied()) {
            // An overtaken download is in no batch.
            if doubt.deadline.is_some_and(|at| at <= now.instant)
                && doubt.entry.length() <= HTTP_DOWNLOAD_BYTES
                && !doubt.entry.is_expired(now.wall_ms)
            {
                self.messages.restart_deadline(now, &self.registry[number], doubt.entry.id);
            }
        }
    }

    pub(crate) fn select_put_incarnation(
        &mut self,
        conn: ConnId,
        reserved: Option<Incarnation>,
        batch: &mut Batch,
    ) -> Option<bool> {
        let number = self.sessions.number_of(conn)?;
        let current = self.sessions.session(number)?.http_incarnation;
        if reserved == Some(UNNUMBERED) {
            return Some(false);
        }
        if let Some(reserved) = reserved
            && reserved != current
        {
            let device = self.registry.device(number);
            let is_used = reserved == device.active_incarnation
                || self.sessions.put_history(number, reserved).is_some();
            if reserved < current || reserved > device.highest_incarnation || is_used {
                return Some(false);
            }
            let mut tx = Transaction::for_device(number);
            self.sessions.hosted.sessions.get_mut(&number)?.http_incarnation = reserved;
            self.sessions.hosted.save(number, &mut tx);
            self.messages.commit(tx, batch);
        }
        let link = self.sessions.link_of_mut(conn)?;
        link.incarnation = reserved.unwrap_or(UNNUMBERED);
        link.busy_sequence = None;
        Some(true)
    }

    /// Takes back the deliveries from the slot at `first` on that have at least this priority.
    fn return_slots(
        &mut self,
        number: DeviceNumber,
        session: &mut Session,
        first: usize,
        priority: u8,
        tx: &mut Transaction,
    ) {
        let mailbox = self.messages.mailbox(number);
        let is_returned = |slot: &mut InFlightSlot| {
            mailbox.doubt(slot.id).is_none_or(|doubt| doubt.entry.priority >= priority)
        };
        for slot in Vec::from_iter(session.slots.extract_if(first.., is_returned)) {
            self.messages.take_back(&self.registry[number], slot.id, tx);
        }
    }

    /// Settles one message. Returns `false` for the rejection of a message that no longer exists.
    fn settle_in_flight_message(
        &mut self,
        number: DeviceNumber,
        session: &mut Session,
        Settlement { uid: reported, packet, refusal }: Settlement,
        tx: &mut Transaction,
        effects: &mut Vec<AreaEffect>,
    ) -> bool {
        let uid = self.moves.local_uids(number, self.messages).get(&reported).copied().unwrap_or(reported);
        let is_own = self.messages.is_own(uid);
        let found = session.slots.iter().position(|slot| {
            is_own && slot.id == uid.id && packet.is_none_or(|reported| reported == slot.packet)
        });
        let slot = found.map(|at| session.slots.remove(at));
        if let (Some(at), Some(Refusal::Released | Refusal::Deferred(_))) = (found, refusal)
            && session.receiver == Some(Protocol::Http)
            && let Some(priority) =
                self.messages.mailbox(number).doubt(uid.id).map(|doubt| doubt.entry.priority)
        {
            // The rest of its batch would otherwise be repeated before it. An overtaken download has a lower priority.
            self.return_slots(number, session, at, priority, tx);
        }
        match (refusal, slot) {
            (None, Some(slot)) if slot.qos == 0 => self.finish_unconfirmed(number, uid.id, tx),
            (None, _) => _ = self.confirm_one(number, uid, tx),
            (Some(Refusal::Rejected(reason)), _) => {
                return self.begin_reject(number, uid, reason, tx, effects);
            }
            (Some(_), None) => {}
            (Some(Refusal::Deferred(delay_ms)), Some(_)) => self.release_one(number, uid, Some(delay_ms), tx),
            (Some(_), Some(_)) => self.release_one(number, uid, None, tx),
        }
        true
    }
}

impl Sessions {
    pub(crate) fn remember_put(
        &mut self,
        conn: ConnId,
        claim: Option<(u16, PacketIdClaim)>,
        correlation: Option<Bytes>,
        commit: &mut Commit,
    ) {
        let Some(number) = self.number_of(conn) else { return };
        let Some(session) = self.hosted.sessions.get_mut(&number) else { return };
        if let Some((packet, claim)) = claim {
            session.claims.insert(packet, claim);
            commit.set(keys::packet_id_claim(number, packet), claim.to_bytes());
        }
        if let Some(data) = correlation {
            session.add_correlation(number, data, commit);
        }
    }
}
