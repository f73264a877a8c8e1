//! Handles HELLO, RESUME and closed connections, with the sessions, incarnations and fencing that they
//! involve (exactly-once.md#gateway-to-device).

use std::collections::BTreeMap;

use store::{Batch, Commit, Id, Position};

use super::counters::Counter;
use super::device::{Flags, InDoubtMessage, Link};
use super::history::TraceEventKind;
use super::onboard::EnrolError;
use super::{Area, AreaEffect, Credential, DisconnectReason, NoticeKind, keys};
use crate::frame::{ErrorCode, Frame, Hello, Refusal, RejectOutcome, VERSION, VERSION_MIN, Welcome};
use crate::{ConnId, Incarnation, RequestId, SessionId, Uid};

/// The width of the counter in a session number. The higher bits hold the store's start number, so that
/// session numbers increase across restarts without being stored.
const SESSION_BITS: u32 = 40;

/// The retry delay for a login that was refused temporarily.
const RETRY_LATER_MS: u32 = 10_000;

/// Returns up to a second of jitter, so that devices do not all retry at once.
pub(super) fn jitter_ms(conn: ConnId) -> u32 {
    (conn.0 % 1_000) as u32
}

impl Area {
    /// Handles a HELLO that [`Area::login`] has authenticated.
    pub fn hello(
        &mut self,
        conn: ConnId,
        request: RequestId,
        hello: &Hello,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let Some(version) = hello.common_version() else {
            let (low, high) = (hello.version, hello.version_max);
            let text = format!(
                "the device supports versions {low} to {high}, the gateway {VERSION_MIN} to {VERSION}"
            );
            return refuse(conn, request, ErrorCode::VERSION, text, out);
        };
        if self.links.contains_key(&conn) || self.offloaded.has_pending_hello(conn) {
            let text = "a second HELLO on one connection";
            return refuse(conn, request, ErrorCode::PROTOCOL, text, out);
        }
        let number = match self.find_or_enrol(&hello.device, batch) {
            Ok(number) => number,
            Err(EnrolError::Unknown) => {
                let text = format!("device {} is not known here", hello.device);
                return refuse(conn, request, ErrorCode::UNKNOWN_DEVICE, text, out);
            }
            Err(EnrolError::RateLimited) => {
                return refuse_temporarily(conn, request, "too many new devices in one minute", out);
            }
            Err(EnrolError::NoDiskSpace) => {
                let text = "the gateway has no disk space for a new device";
                return refuse_temporarily(conn, request, text, out);
            }
        };
        if self.refuse_if_moving(number, conn, request, version, out)
            || self.wait_for_entries(number, conn, request, hello)
        {
            return;
        }
        let (id, join) =
            self.hosted_sessions.pending_logins.remove(&conn).unwrap_or((hello.device.into(), None));
        if self.bind_id(id, batch) != Ok(true) {
            let text = format!("the id {id} has the MQ name {}, which belongs to another id", hello.device);
            return refuse(conn, request, ErrorCode::UNKNOWN_DEVICE, text, out);
        }
        self.sessions_issued += 1;
        let session =
            SessionId(self.highest_session(batch).saturating_add(self.moves.session_offset(number)));
        let Some(device) = self.devices.get_mut(number) else { return };

        let is_local = hello.giver.is_none_or(|issuer| {
            self.identities.iter().any(|(_, own)| *own == issuer) || self.moves.was_served_by(number, issuer)
        });
        // The device was removed and enrolled again, or the store was restored from before its first contact.
        // It has no active incarnation, so its store cannot be a stale copy. Its token shows that the
        // operator consents.
        let is_forgotten = is_local
            && device.active_incarnation.0 == 0
            && hello.incarnation > device.highest_incarnation
            && matches!(device.access_state().credential, Credential::Token(_));
        let known = hello.incarnation.0 != 0 && !device.flags.contains(Flags::RESET) && !is_forgotten;
        if known {
            if !is_local {
                let text = "another gateway assigned the incarnation of the device's store and has not moved the device here";
                return refuse_after_durable(
                    Some(self.last_change),
                    conn,
                    request,
                    ErrorCode::INCARNATION,
                    text,
                    out,
                );
            }
            let (low, high) = (device.active_incarnation, device.highest_incarnation);
            if hello.incarnation < low || hello.incarnation > high {
                let text = format!(
                    "this device state is out of date, probably because another client has connected as {0} with a new \
                     state or over MQTT (its incarnation is {1}, and the latest is {high}); `mqe-gateway devices reset \
                     {0}` readmits it",
                    hello.device, hello.incarnation
                );
                return refuse_after_durable(
                    Some(self.last_change),
                    conn,
                    request,
                    ErrorCode::INCARNATION,
                    text,
                    out,
                );
            }
            if hello.last_session < device.last_session {
                let text = format!(
                    "the device's store is a copy or was restored: it last resumed in session {}, session {} is recorded",
                    hello.last_session, device.last_session
                );
                return refuse_after_durable(
                    Some(self.last_change),
                    conn,
                    request,
                    ErrorCode::INCARNATION,
                    text,
                    out,
                );
            }
        }
        let incarnation = if known || join.is_some() {
            hello.incarnation
        } else {
            // Reserve a new incarnation. It is durable before WELCOME is sent, and the first RESUME activates
            // it.
            device.highest_incarnation = Incarnation(device.highest_incarnation.0 + 1);
            device.flags.set(Flags::RESET, false);
            let mut commit = Commit::default();
            device.save_record(&mut commit);
            device.commit(commit, batch, &mut self.last_change);
            device.highest_incarnation
        };

        // Use the latest change to any device, which also covers this device's changes in earlier sessions or
        // before a restart.
        let last_change = self.last_change;
        // For a returning device, WELCOME depends only on its access state, so it need not wait for other
        // devices' writes.
        let is_returning = known && self.moves.view(number).is_none();
        let mut needs = Some(if is_returning {
            *self.last_access_change.get_or_insert(last_change)
        } else {
            last_change
        });
        let protocol = join.as_ref().map(|join| join.protocol);
        let old = device.active().attach(Link {
            conn,
            session,
            incarnation,
            resumed: false,
            protocol,
            suspected_poison: None,
            waiting_get: None,
            selection: None,
            busy_sequence: None,
            puts_in_flight: 0,
            put_digests: BTreeMap::new(),
            deferred_puts: BTreeMap::new(),
            last_change,
        });
        let waiting = u32::try_from(device.available_count()).unwrap_or(u32::MAX);
        if let Some(old) = old {
            device.count(Counter::Takeover, 1);
            device.commit(Commit::default(), batch, &mut self.last_change);
            self.links.remove(&old.conn);
            let text = "a newer connection of this device took over";
            fence(old.conn, RequestId(0), text, out);
            self.on_link_closed(number, &old);
        }
        if let Some(join) = join {
            self.open_hosted_session(number, conn, *join, batch);
            needs = Some(self.last_change);
        }
        self.links.insert(conn, number);
        self.presence_changes.push(number, None);
        self.last_seen.record(number, self.history.now_ms);
        let frame = Frame::Welcome(Welcome {
            version,
            gateway: self.settings.gateway,
            session,
            incarnation,
            limits: self.settings.limits,
            waiting,
            giver: self.identities.first().map(|(_, identity)| *identity),
            // The caller sets these fields if it supports transfers in parts.
            part_bytes: 0,
            partial: None,
        });
        out.push(AreaEffect::Frame { conn, needs, request, frame });
        self.select_receiver(number, batch, out);
        self.set_timer(number);
    }

    /// Handles RESUME, applying in one unit the messages that the device has stored or refused
    /// (exactly-once.md#gateway-to-device).
    pub fn resume(
        &mut self,
        conn: ConnId,
        request: RequestId,
        stored: &[Uid],
        refused: &[(Uid, Refusal)],
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let Some(number) = self.require_session(conn, request, out) else { return };
        let Some(device) = self.devices.get_mut(number) else { return };
        let Some(link) = device.link_for(conn) else { return };
        if link.resumed {
            // Messages sent since the first RESUME may still be in transit, so they cannot be requeued on
            // this connection.
            let text = "a second RESUME on one connection";
            return self.close_with_error(conn, request, ErrorCode::PROTOCOL, text, out);
        }
        let (incarnation, session) = (link.incarnation, link.session);
        if incarnation < device.active_incarnation {
            let text = "a newer incarnation of the device is active";
            return self.close_with_error(conn, request, ErrorCode::INCARNATION, text, out);
        }
        if let Some(link) = device.link_for_mut(conn) {
            link.resumed = true;
        }
        let mut commit = Commit::default();
        let is_new_store = incarnation != device.active_incarnation;
        (device.active_incarnation, device.last_session) = (incarnation, session);
        device.save_record(&mut commit);

        let local = self.local_uids(number);
        let mut ended = 0;
        for uid in stored {
            ended += u32::from(self.complete_delivery(number, local.get(uid).unwrap_or(uid), &mut commit));
        }
        self.prune_attempts(number, usize::MAX, &mut commit);
        // Process refusals before the delivery mark is cleared, because the mark shows which of the messages
        // were sent.
        let (mut rejection_effects, mut released) = (Vec::new(), Vec::new());
        for (reported, refusal) in refused {
            let uid = local.get(reported).unwrap_or(reported);
            if let Refusal::Deferred(delay_ms) = refusal {
                self.delay(number, *uid, *delay_ms);
            }
            if !matches!(refusal, Refusal::Rejected(_)) && *uid == self.uid(uid.id) {
                self.count_release(number, uid.id, false, &mut commit);
                released.push(uid.id);
            }
            if let Refusal::Rejected(reason) = refusal
                && !self.begin_reject(number, uid, *reason, &mut commit, &mut rejection_effects)
            {
                let frame = Frame::Rejected(*reported, RejectOutcome::Gone);
                let needs = Some(batch.position());
                rejection_effects.push(AreaEffect::Frame { conn, needs, request: RequestId(0), frame });
            }
        }

        self.dead_letter_exhausted(number, &mut commit);
        let had_slots = self.switch_to_native_protocol(number, &mut commit);

        let Some(device) = self.devices.get_mut(number) else { return };
        let active = device.active();
        let tombstones = std::mem::take(&mut active.tombstones);
        let (rejected, unsettled): (Vec<_>, Vec<_>) = std::mem::take(&mut active.in_doubt)
            .into_iter()
            .partition(|(_, doubt)| doubt.reject_reason.is_some());
        active.in_doubt = rejected.into_iter().collect();
        let had_mark = !std::mem::take(&mut active.delivery_mark.highest_by_priority).is_empty();
        active.delivery_mark.unsent_ids.clear();
        // Rejected messages stay in doubt until they are dead-lettered, even after a crash.
        let remaining: Vec<_> =
            active.in_doubt.iter().map(|(id, doubt)| (doubt.entry.priority, *id)).collect();
        for (priority, id) in remaining {
            active.delivery_mark.raise(priority, id);
        }
        if !active.delivery_mark.highest_by_priority.is_empty() {
            commit.set(keys::delivery_mark(number), keys::encode_delivery_mark(&active.delivery_mark));
        } else if had_mark {
            commit.remove(keys::delivery_mark(number));
        }
        for id in &tombstones {
            commit.remove(keys::tombstone(number, *id));
        }
        if !tombstones.is_empty() {
            device.count(Counter::Late, tombstones.len() as u64);
        }
        self.save_in_doubt_timeouts(number, &unsettled, false);
        self.requeue(number, unsettled, is_new_store || had_slots, &mut commit);
        self.withdraw_obsolete(number, &released, &mut commit);
        self.finish_resume_after_move(number, &mut commit);
        let Some(device) = self.devices.get_mut(number) else { return };
        device.commit(commit, batch, &mut self.last_change);
        let needs = Some(device.last_change());
        out.push(AreaEffect::Frame { conn, needs, request, frame: Frame::Resumed { ended } });
        out.append(&mut rejection_effects);
        self.set_timer(number);
    }

    /// Requeues messages that were in doubt, and reports them if the device's previous store may have them.
    pub(super) fn requeue(
        &mut self,
        number: u32,
        unsettled: Vec<(Id, InDoubtMessage)>,
        is_new_store: bool,
        commit: &mut Commit,
    ) {
        let Some(device) = self.devices.get_mut(number) else { return };
        if is_new_store && !unsettled.is_empty() {
            device.count(Counter::PossiblyBoth, unsettled.len() as u64);
            let ids: Vec<String> = unsettled.iter().map(|(id, _)| id.to_string()).collect();
            let text = format!(
                "it connected with a new store; the previous store may also have these messages: {}",
                ids.join(" ")
            );
            self.notices.push(device.name, NoticeKind::PossiblyBoth, text);
        }
        for (_, doubt) in unsettled {
            device.enqueue(doubt.entry, &mut self.index);
            self.history.record(number, doubt.entry.id, TraceEventKind::WaitsAgain);
            if is_new_store {
                self.tracking.on_possibly_delivered(doubt.entry.id, self.history.now_ms, commit);
            }
        }
    }

    /// Handles a closed connection. The messages sent on it stay in doubt.
    pub fn closed(&mut self, conn: ConnId) {
        self.offloaded.on_close(conn);
        self.hosted_sessions.pending_logins.remove(&conn);
        self.hosted_sessions.opened_sessions.remove(&conn);
        let Some(number) = self.links.remove(&conn) else { return };
        self.last_seen.record(number, self.history.now_ms);
        let Some(device) = self.devices.get_mut(number) else { return };
        if let Some(link) = device.active().detach(|link| link.conn == conn) {
            device.flags.set(Flags::RECENT, true);
            self.on_link_closed(number, &link);
        }
        self.set_timer(number);
        self.shrink_if_idle(number);
    }

    /// Returns an upper bound for the session numbers that this store has issued, not counting the offsets
    /// from moves.
    pub(super) fn highest_session(&self, batch: &Batch) -> u64 {
        (u64::from(batch.start()) << SESSION_BITS) | self.sessions_issued
    }

    /// Returns the device number if this connection holds a current session. Otherwise responds that it is
    /// fenced.
    pub(super) fn require_session(
        &self,
        conn: ConnId,
        request: RequestId,
        out: &mut Vec<AreaEffect>,
    ) -> Option<u32> {
        let number = self.links.get(&conn).copied();
        if number.is_none() {
            fence(conn, request, "this connection no longer has a session", out);
        }
        number
    }

    /// Like [`Self::require_session`], but also requires that RESUME was applied, as GET, PUT and the other
    /// requests do.
    pub(super) fn require_resumed(
        &self,
        conn: ConnId,
        request: RequestId,
        out: &mut Vec<AreaEffect>,
    ) -> Option<u32> {
        let number = self.require_session(conn, request, out)?;
        let resumed = self.devices.get(number)?.link_for(conn).is_some_and(|link| link.resumed);
        if !resumed {
            let frame = Frame::error(ErrorCode::NOT_RESUMED, 0, "RESUME comes first");
            out.push(AreaEffect::Frame { conn, needs: None, request, frame });
        }
        resumed.then_some(number)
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
        self.closed_because(conn, DisconnectReason::Error);
    }
}

fn fence(conn: ConnId, request: RequestId, text: &str, out: &mut Vec<AreaEffect>) {
    refuse(conn, request, ErrorCode::FENCED, text, out);
}

fn refuse(
    conn: ConnId,
    request: RequestId,
    code: ErrorCode,
    text: impl Into<String>,
    out: &mut Vec<AreaEffect>,
) {
    refuse_after_durable(None, conn, request, code, text, out);
}

/// Refuses a valid login temporarily, with a retry delay, and closes the connection.
pub(super) fn refuse_temporarily(
    conn: ConnId,
    request: RequestId,
    text: impl Into<String>,
    out: &mut Vec<AreaEffect>,
) {
    let frame = Frame::error(ErrorCode::LATER, RETRY_LATER_MS + jitter_ms(conn), text);
    out.push(AreaEffect::Frame { conn, needs: None, request, frame });
    out.push(AreaEffect::Close { conn, why: ErrorCode::LATER });
}

/// Sends an error once `needs` is durable, and closes the connection.
fn refuse_after_durable(
    needs: Option<Position>,
    conn: ConnId,
    request: RequestId,
    code: ErrorCode,
    text: impl Into<String>,
    out: &mut Vec<AreaEffect>,
) {
    out.push(AreaEffect::Frame { conn, needs, request, frame: Frame::error(code, 0, text) });
    out.push(AreaEffect::Close { conn, why: code });
}
