//! Handles HELLO, RESUME and closed connections, with the sessions, incarnations and fencing that they
//! involve (exactly-once.md#gateway-to-device).

use std::collections::BTreeMap;

use store::Batch;

use super::downloads::HTTP_DOWNLOAD_BYTES;
use super::link::Link;
use super::{Exchange, Protocol, Sessions};
use crate::area::common::{AreaEffect, DeviceNumber, refuse, refuse_after_durable};
use crate::area::messages::{Counter, Resumption, Transaction};
use crate::area::registry::{Credential, Device, DisconnectReason, Role};
use crate::frame::download::WHOLE_BYTES_MAX;
use crate::frame::{ErrorCode, Frame, Hello, Refusal, RejectOutcome, Welcome};
use crate::{ConnId, Incarnation, RequestId, SessionId, Uid};

/// The width of the counter in a session number. The higher bits hold the store's start number, so that
/// session numbers increase across restarts without being stored.
const SESSION_BITS: u32 = 40;

/// The HELLOs that wait for their device's entries to be loaded.
#[derive(Debug, Default)]
pub(super) struct WaitingHellos {
    by_device: BTreeMap<DeviceNumber, Vec<(ConnId, RequestId, Hello)>>,
    numbers: BTreeMap<ConnId, DeviceNumber>,
}

impl Sessions {
    /// Returns whether a connection has sent a HELLO that was not refused.
    pub(crate) fn has_hello(&self, conn: ConnId) -> bool {
        self.numbers.contains_key(&conn) || self.waiting_hellos.numbers.contains_key(&conn)
    }

    pub(crate) fn take_waiting_hellos(&mut self, number: DeviceNumber) -> Vec<(ConnId, RequestId, Hello)> {
        let hellos = self.waiting_hellos.by_device.remove(&number).unwrap_or_default();
        hellos.iter().for_each(|(conn, ..)| _ = self.waiting_hellos.numbers.remove(conn));
        hellos
    }

    /// Returns an upper bound for the session numbers that this store has issued, not counting the offsets
    /// from moves.
    pub(crate) fn highest_session(&self, batch: &Batch) -> u64 {
        (u64::from(batch.start()) << SESSION_BITS) | self.issued
    }
}

impl Exchange<'_> {
    /// Handles the HELLO of a device that exists.
    pub(crate) fn open(
        &mut self,
        number: DeviceNumber,
        (conn, request): (ConnId, RequestId),
        (hello, version): (&Hello, u16),
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        if let Some((frames, why)) = self.moves.refusal(number, conn, version) {
            let needs = Some(self.messages.last_change());
            out.extend(frames.into_iter().map(|frame| AreaEffect::Frame { conn, needs, request, frame }));
            return out.push(AreaEffect::Close { conn, why });
        }
        if self.messages.offloaded().contains(number) {
            self.messages.request_load(number);
            let waiting = &mut self.sessions.waiting_hellos;
            waiting.by_device.entry(number).or_default().push((conn, request, hello.clone()));
            waiting.numbers.insert(conn, number);
            return;
        }
        let (id, join) =
            self.sessions.hosted.pending_logins.remove(&conn).unwrap_or((hello.device.into(), None));
        let mut tx = Transaction::default();
        let is_bound = self.registry.bind_id(number, id, &mut tx);
        self.messages.commit(tx, batch);
        if !is_bound {
            let text = format!("the id {id} has the MQ name {}, which belongs to another id", hello.device);
            return refuse(conn, request, ErrorCode::UNKNOWN_DEVICE, text, out);
        }
        self.sessions.issued += 1;
        let session =
            SessionId(self.sessions.highest_session(batch).saturating_add(self.moves.session_offset(number)));
        let is_known = match self.check_incarnation(number, hello) {
            Ok(is_known) => is_known,
            Err(text) => {
                return refuse_after_durable(
                    Some(self.messages.last_change()),
                    conn,
                    request,
                    ErrorCode::INCARNATION,
                    text,
                    out,
                );
            }
        };
        let mut incarnation = hello.incarnation;
        if !is_known && join.is_none() {
            // Reserve a new incarnation. It is durable before WELCOME is sent, and the first RESUME activates
            // it.
            incarnation = Incarnation(self.registry.device(number).highest_incarnation.0 + 1);
            self.update_device(number, batch, |device| {
                device.highest_incarnation = incarnation;
                device.is_reset = false;
            });
        }
        let mut needs = self.messages.last_change();
        // For a returning device, WELCOME depends only on its access state, so it need not wait for other
        // devices' writes.
        if is_known && self.registry[number].role() == Role::Home {
            needs = self.registry.last_access_change(needs);
        }
        self.messages.on_connected(number);
        let protocol = join.as_ref().map(|join| join.protocol);
        let old = self.sessions.attach(Link {
            conn,
            number,
            session,
            incarnation,
            resumed: false,
            protocol,
            suspected_poison: None,
            waiting_get: None,
            is_selective: false,
            waits_for_copy: false,
            next_owed_check: None,
            download_bytes: if protocol.is_some() { HTTP_DOWNLOAD_BYTES } else { WHOLE_BYTES_MAX },
            downloads: Vec::new(),
            waits_for_download: false,
            busy_sequence: None,
            puts_in_flight: 0,
            put_digests: BTreeMap::new(),
            deferred_puts: BTreeMap::new(),
        });
        let waiting =
            u32::try_from(self.messages.available_count(&self.registry[number])).unwrap_or(u32::MAX);
        if let Some(old) = old {
            let mut tx = Transaction::default();
            self.messages.count(number, Counter::Takeover, 1, &mut tx);
            self.messages.commit(tx, batch);
            refuse(
                old.conn,
                RequestId(0),
                ErrorCode::FENCED,
                "a newer connection of this device took over",
                out,
            );
            self.record_end(&old, None);
            self.on_link_closed(&old);
        }
        // An HTTP device may send often and poll seldom.
        let expected = match protocol {
            Some(Protocol::Http) => self.messages.mailbox(number).in_doubt_count() as u64,
            _ => self.messages.usage(number).messages,
        };
        let has_messages = expected > 0 && !self.registry[number].access_state().paused;
        let address = self.registry.last_address(number);
        self.messages.history_mut().record_connection(number, (protocol, address), has_messages);
        if let Some(join) = join {
            self.open_hosted_session(number, (conn, session), *join, batch);
            needs = self.messages.last_change();
        }
        self.registry.presence_changes.push(number, None);
        self.registry.last_seen.record(number, self.messages.now().wall_ms);
        let frame = Frame::Welcome(Welcome {
            version,
            gateway: self.settings.gateway,
            session,
            incarnation,
            limits: self.settings.limits,
            waiting,
            giver: self.messages.identities().next(),
            // The caller sets these fields if it supports transfers in parts.
            part_bytes: 0,
            partial: None,
        });
        out.push(AreaEffect::Frame { conn, needs: Some(needs), request, frame });
        self.select_receiver(number, batch, out);
        self.set_timer(number);
    }

    pub(crate) fn resume(
        &mut self,
        (conn, request): (ConnId, RequestId),
        stored: &[Uid],
        refused: &[(Uid, Refusal)],
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let Some(link) = self.sessions.link_of_mut(conn) else { return fence(conn, request, out) };
        let Link { number, incarnation, session, .. } = *link;
        let active_incarnation = self.registry.device(number).active_incarnation;
        if link.resumed {
            // Messages sent since the first RESUME may still be in transit, so they cannot be requeued on
            // this connection.
            return self.close_with_error(
                conn,
                request,
                ErrorCode::PROTOCOL,
                "a second RESUME on one connection",
                out,
            );
        }
        if incarnation < active_incarnation {
            return self.close_with_error(
                conn,
                request,
                ErrorCode::INCARNATION,
                "a newer incarnation of the device is active",
                out,
            );
        }
        link.resumed = true;
        let mut tx = Transaction::for_device(number);
        self.registry.update(number, &mut tx, |device| {
            device.active_incarnation = incarnation;
            device.last_session = session;
        });

        let local = self.moves.local_uids(number, self.messages);
        let to_local = |uid: &Uid| *local.get(uid).unwrap_or(uid);
        let ended =
            stored.iter().map(|uid| u32::from(self.confirm_one(number, to_local(uid), &mut tx))).sum();
        self.messages.prune_attempts(number, &mut tx);
        // Process refusals before the delivery mark is cleared, because the mark shows which of the messages
        // were sent.
        let mut rejection_effects = Vec::new();
        for (reported, refusal) in refused {
            let uid = to_local(reported);
            if let Refusal::Deferred(delay_ms) = refusal {
                self.messages.delay(number, uid, *delay_ms);
            }
            if let Refusal::Rejected(reason) = refusal {
                if !self.begin_reject(number, uid, *reason, &mut tx, &mut rejection_effects) {
                    let frame = Frame::Rejected(*reported, RejectOutcome::Gone);
                    let needs = Some(batch.position());
                    rejection_effects.push(AreaEffect::Frame { conn, needs, request: RequestId(0), frame });
                }
            } else if self.messages.is_own(uid) {
                self.messages.count_release(&self.registry[number], uid.id, false, &mut tx, self.notices);
            }
        }
        self.messages.dead_letter_exhausted(&self.registry[number], &mut tx, self.notices);
        let had_slots = self.switch_to_native_protocol(number, &mut tx);

        let device = &self.registry[number];
        let late = self.messages.remove_tombstones(number, |_| true, &mut tx);
        self.messages.count(number, Counter::Late, late, &mut tx);
        self.messages.reset_mark(number, &mut tx);
        let has_new_store = incarnation != active_incarnation || had_slots;
        let resumption = Resumption { is_hosted: false, has_new_store, is_in_flight: &|_| false };
        self.messages.requeue_unsettled(device, resumption, &mut tx, self.notices);
        if incarnation != active_incarnation && active_incarnation.0 != 0 {
            self.groups.on_reset(device, self.messages);
        }
        self.moves.on_resumed(number, self.messages, &mut tx);
        self.messages.commit(tx, batch);
        self.respond(number, (conn, request), Frame::Resumed { ended }, out);
        out.append(&mut rejection_effects);
        self.set_timer(number);
    }

    /// Ends the session of a closed connection, if it has one, and records why.
    pub(crate) fn close(&mut self, conn: ConnId, reason: Option<DisconnectReason>) {
        let Sessions { waiting_hellos, hosted, .. } = self.sessions;
        if let Some(hellos) =
            waiting_hellos.numbers.remove(&conn).and_then(|number| waiting_hellos.by_device.get_mut(&number))
        {
            hellos.retain(|(other, ..)| *other != conn);
        }
        hosted.pending_logins.remove(&conn);
        hosted.opened_sessions.remove(&conn);
        let Some(link) = self.sessions.detach(conn) else { return };
        let number = link.number;
        if reason.is_some() {
            self.registry.presence_changes.push(number, reason);
            self.record_end(&link, reason);
        }
        self.registry.last_seen.record(number, self.messages.now().wall_ms);
        self.on_link_closed(&link);
        if self.sessions.link(number).is_none() {
            self.messages.on_disconnected(number);
        }
        self.set_timer(number);
    }

    /// Closes the device's connections, including authenticated ones that are still waiting for WELCOME.
    pub(crate) fn disconnect(
        &mut self,
        number: DeviceNumber,
        code: ErrorCode,
        text: &str,
        out: &mut Vec<AreaEffect>,
    ) {
        let reason = match code {
            ErrorCode::NOT_AUTHENTICATED => DisconnectReason::Revoked,
            ErrorCode::DISABLED => DisconnectReason::Disabled,
            _ => DisconnectReason::Moved,
        };
        // This also concerns an HTTP device between two requests, which has no connection.
        self.registry.presence_changes.push(number, Some(reason));
        if self.sessions.links(number).any(|link| !link.is_http()) {
            self.messages.history_mut().record_disconnection(number, Some(reason));
        }
        let waiting = self.sessions.take_waiting_hellos(number).into_iter().map(|(conn, ..)| conn);
        for conn in Vec::from_iter(waiting.chain(self.sessions.links(number).map(|link| link.conn))) {
            refuse_after_durable(Some(self.messages.last_change()), conn, RequestId(0), code, text, out);
            self.close(conn, None);
        }
    }

    /// Returns the device if this connection holds a current session whose RESUME was applied, as GET, PUT and the other
    /// requests require. Otherwise responds with the reason.
    pub(crate) fn require_resumed(
        &self,
        conn: ConnId,
        request: RequestId,
        out: &mut Vec<AreaEffect>,
    ) -> Option<DeviceNumber> {
        match self.sessions.link_of(conn) {
            Some(link) if link.resumed => return Some(link.number),
            Some(_) => {
                let frame = Frame::error(ErrorCode::NOT_RESUMED, 0, "RESUME comes first");
                out.push(AreaEffect::Frame { conn, needs: None, request, frame });
            }
            None => fence(conn, request, out),
        }
        None
    }

    /// Closes a connection with an error, and ends its session.
    pub(super) fn close_with_error(
        &mut self,
        conn: ConnId,
        request: RequestId,
        code: ErrorCode,
        text: &str,
        out: &mut Vec<AreaEffect>,
    ) {
        refuse(conn, request, code, text, out);
        self.close(conn, Some(DisconnectReason::Error));
    }

    /// Records the end of a connection in the history. That of an HTTP request is not an event.
    fn record_end(&mut self, link: &Link, reason: Option<DisconnectReason>) {
        if !link.is_http() {
            self.messages.history_mut().record_disconnection(link.number, reason);
        }
    }

    /// Changes a device's record in a transaction of its own.
    pub(crate) fn update_device(
        &mut self,
        number: DeviceNumber,
        batch: &mut Batch,
        change: impl FnOnce(&mut Device),
    ) {
        let mut tx = Transaction::for_device(number);
        self.registry.update(number, &mut tx, change);
        self.messages.commit(tx, batch);
    }

    /// Returns whether a HELLO continues an incarnation. Fails with the text for the device if its store is stale.
    fn check_incarnation(&self, number: DeviceNumber, hello: &Hello) -> Result<bool, String> {
        let device = self.registry.device(number);
        let is_local = hello.giver.is_none_or(|issuer| {
            self.messages.identities().any(|own| own == issuer) || self.moves.was_served_by(number, issuer)
        });
        // The device was removed and enrolled again, or the store was restored from before its first contact.
        // It has no active incarnation, so its store cannot be a stale copy. Its token shows that the
        // operator consents.
        let is_forgotten = is_local
            && device.active_incarnation.0 == 0
            && hello.incarnation > device.highest_incarnation
            && matches!(device.state.credential, Credential::Token(_));
        if hello.incarnation.0 == 0 || device.is_reset || is_forgotten {
            return Ok(false);
        }
        if !is_local {
            let text = "another gateway assigned the incarnation of the device's store and has not moved the device here";
            return Err(text.to_owned());
        }
        if !(device.active_incarnation..=device.highest_incarnation).contains(&hello.incarnation) {
            return Err(format!(
                "this device state is out of date, probably because another client has connected as {0} with a new \
                 state or over MQTT (its incarnation is {1}, and the latest is {2}); `mqe-gateway devices reset \
                 {0}` readmits it",
                hello.device, hello.incarnation, device.highest_incarnation
            ));
        }
        if hello.last_session < device.last_session {
            return Err(format!(
                "the device's store is a copy or was restored: it last resumed in session {}, session {} is recorded",
                hello.last_session, device.last_session
            ));
        }
        Ok(true)
    }
}

fn fence(conn: ConnId, request: RequestId, out: &mut Vec<AreaEffect>) {
    refuse(conn, request, ErrorCode::FENCED, "this connection no longer has a session", out);
}
