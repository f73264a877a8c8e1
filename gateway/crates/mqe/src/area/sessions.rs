//! Handles HELLO, RESUME and closed connections, with the sessions, incarnations and fencing that they
//! involve (exactly-once.md#gateway-to-device).

use std::collections::BTreeMap;

use store::{Batch, Commit, Id, Position};

use super::counters::Counter;
use super::device::{Flags, InDoubt, Link};
use super::history::Happened;
use super::onboard::NoDevice;
use super::{Area, AreaEffect, Credential, NoticeKind, keys};
use crate::frame::{ErrorCode, Frame, Hello, Refusal, RejectOutcome, VERSION, VERSION_MIN, Welcome};
use crate::{ConnId, Incarnation, RequestId, SessionId, Uid};

/// The width of the counter in a session number. The higher bits hold the store's start number, so that
/// session numbers increase across restarts without being stored.
const SESSION_BITS: u32 = 40;

/// The retry delay for a login that was refused temporarily.
const LATER_MS: u32 = 10_000;

/// Returns up to a second of jitter, so that devices do not all retry at once.
pub(super) fn spread_ms(conn: ConnId) -> u32 {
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
        if self.links.contains_key(&conn) || self.cold.awaits(conn) {
            let text = "a second HELLO on one connection";
            return refuse(conn, request, ErrorCode::PROTOCOL, text, out);
        }
        let number = match self.find_or_enrol(&hello.device, batch) {
            Ok(number) => number,
            Err(NoDevice::Unknown) => {
                let text = format!("device {} is not known here", hello.device);
                return refuse(conn, request, ErrorCode::UNKNOWN_DEVICE, text, out);
            }
            Err(NoDevice::TooFast) => {
                return come_later(conn, request, "too many new devices in one minute", out);
            }
            Err(NoDevice::NoRoom) => {
                let text = "the gateway has no disk space for a new device";
                return come_later(conn, request, text, out);
            }
        };
        if self.turn_away(number, (conn, request), version, out)
            || self.wait_for_entries(number, conn, request, hello)
        {
            return;
        }
        let (id, join) = self.hosted.introduced.remove(&conn).unwrap_or((hello.device.into(), None));
        if self.bind_id(id, batch) != Ok(true) {
            let text = format!("the id {id} has the MQ name {}, which belongs to another id", hello.device);
            return refuse(conn, request, ErrorCode::UNKNOWN_DEVICE, text, out);
        }
        self.sessions_given += 1;
        let session =
            SessionId(self.highest_session(batch).saturating_add(self.moves.session_offset(number)));
        let Some(device) = self.devices.get_mut(number) else { return };

        let is_ours = hello.giver.is_none_or(|giver| {
            self.identities.iter().any(|(_, own)| *own == giver) || self.moves.came_from(number, giver)
        });
        // The device was removed and enrolled again, or the store was restored from before its first contact.
        // It has no active incarnation, so its store cannot be a stale copy. Its token shows that the
        // operator consents.
        let is_forgotten = is_ours
            && device.in_force.0 == 0
            && hello.incarnation > device.given
            && matches!(device.standing().credential, Credential::Token(_));
        let known = hello.incarnation.0 != 0 && !device.flags.is(Flags::RESET) && !is_forgotten;
        if known {
            if !is_ours {
                let text = "another gateway assigned the incarnation of the device's store and has not moved the device here";
                return refuse_when(Some(self.newest), conn, request, ErrorCode::INCARNATION, text, out);
            }
            let (low, high) = (device.in_force, device.given);
            if hello.incarnation < low || hello.incarnation > high {
                let text = format!(
                    "the gateway does not know this device state, which may have been replaced by a newer one: its incarnation is {}, not {low} to {high}",
                    hello.incarnation
                );
                return refuse_when(Some(self.newest), conn, request, ErrorCode::INCARNATION, text, out);
            }
            if hello.last_session < device.last_session {
                let text = format!(
                    "the device's store is a copy or was restored: it last resumed in session {}, session {} is recorded",
                    hello.last_session, device.last_session
                );
                return refuse_when(Some(self.newest), conn, request, ErrorCode::INCARNATION, text, out);
            }
        }
        let incarnation = if known || join.is_some() {
            hello.incarnation
        } else {
            // Reserve a new incarnation. It is durable before WELCOME is sent, and the first RESUME activates
            // it.
            device.given = Incarnation(device.given.0 + 1);
            device.flags.set(Flags::RESET, false);
            let mut commit = Commit::default();
            device.set_record(&mut commit);
            device.commit(commit, batch, &mut self.newest);
            device.given
        };

        // Use the latest change to any device, which also covers this device's changes in earlier sessions or
        // before a restart.
        let newest = self.newest;
        // For a returning device, WELCOME depends only on its access state, so it need not wait for other
        // devices' writes.
        let is_routine = known && self.moves.view(number).is_none();
        let mut needs = Some(if is_routine { *self.standings_changed.get_or_insert(newest) } else { newest });
        let protocol = join.as_ref().map(|join| join.protocol);
        let old = device.live().attach(Link {
            conn,
            session,
            incarnation,
            resumed: false,
            protocol,
            suspect: None,
            get: None,
            busy: None,
            puts_in_flight: 0,
            put_waits: BTreeMap::new(),
            newest,
        });
        let waiting = u32::try_from(device.offered()).unwrap_or(u32::MAX);
        if let Some(old) = old {
            device.count(Counter::Takeover, 1);
            device.commit(Commit::default(), batch, &mut self.newest);
            self.links.remove(&old.conn);
            let text = "a newer connection of this device took over";
            fence(old.conn, RequestId(0), text, out);
            self.link_lost(number, &old);
        }
        if let Some(join) = join {
            self.join(number, conn, *join, batch);
            needs = Some(self.newest);
        }
        self.links.insert(conn, number);
        self.seen.note(number, self.history.now_ms);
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
        let Some(number) = self.newest_session(conn, request, out) else { return };
        let Some(device) = self.devices.get_mut(number) else { return };
        let Some(link) = device.link_of(conn) else { return };
        if link.resumed {
            // Messages sent since the first RESUME may still be in transit, so they cannot be requeued on
            // this connection.
            let text = "a second RESUME on one connection";
            return self.end(conn, request, ErrorCode::PROTOCOL, text, out);
        }
        let (incarnation, session) = (link.incarnation, link.session);
        if incarnation < device.in_force {
            let text = "a newer incarnation of the device is active";
            return self.end(conn, request, ErrorCode::INCARNATION, text, out);
        }
        if let Some(link) = device.link_of_mut(conn) {
            link.resumed = true;
        }
        let mut commit = Commit::default();
        let is_new_store = incarnation != device.in_force;
        (device.in_force, device.last_session) = (incarnation, session);
        device.set_record(&mut commit);

        let local = self.local_names(number);
        let mut ended = 0;
        for uid in stored {
            ended += u32::from(self.settle(number, local.get(uid).unwrap_or(uid), &mut commit));
        }
        self.forget_releases(number, usize::MAX, &mut commit);
        // Process refusals before the mark is cleared, because the mark shows which of the messages were
        // sent.
        let mut letters = Vec::new();
        for (named, refusal) in refused {
            let uid = local.get(named).unwrap_or(named);
            if let Refusal::Deferred(delay_ms) = refusal {
                self.delay(number, *uid, *delay_ms);
            }
            if !matches!(refusal, Refusal::Rejected(_)) && *uid == self.uid(uid.id) {
                self.count_release(number, uid.id, false, &mut commit);
            }
            if let Refusal::Rejected(reason) = refusal
                && !self.begin_reject(number, uid, *reason, &mut commit, &mut letters)
            {
                let frame = Frame::Rejected(*named, RejectOutcome::Gone);
                let needs = Some(batch.position());
                letters.push(AreaEffect::Frame { conn, needs, request: RequestId(0), frame });
            }
        }

        self.end_exhausted(number, &mut commit);
        let had_slots = self.yield_to_native(number, &mut commit);

        let Some(device) = self.devices.get_mut(number) else { return };
        let live = device.live();
        let tombs = std::mem::take(&mut live.tombs);
        let (rejected, undecided): (Vec<_>, Vec<_>) =
            std::mem::take(&mut live.doubt).into_iter().partition(|(_, doubt)| doubt.rejected.is_some());
        live.doubt = rejected.into_iter().collect();
        let had_mark = !std::mem::take(&mut live.mark.orders).is_empty();
        live.mark.except.clear();
        // Rejected messages stay in doubt until they are dead-lettered, even after a crash.
        let still: Vec<_> = live.doubt.iter().map(|(id, doubt)| (doubt.entry.priority, *id)).collect();
        for (priority, id) in still {
            live.mark.raise(priority, id);
        }
        if !live.mark.orders.is_empty() {
            commit.set(keys::mark(number), keys::mark_value(&live.mark));
        } else if had_mark {
            commit.remove(keys::mark(number));
        }
        for id in &tombs {
            commit.remove(keys::tombstone(number, *id));
        }
        if !tombs.is_empty() {
            device.count(Counter::Late, tombs.len() as u64);
        }
        self.keep_time_in_doubt(number, &undecided, false);
        self.wait_again(number, undecided, is_new_store || had_slots);
        self.resumed_after_move(number, &mut commit);
        let Some(device) = self.devices.get_mut(number) else { return };
        device.commit(commit, batch, &mut self.newest);
        let needs = Some(device.newest());
        out.push(AreaEffect::Frame { conn, needs, request, frame: Frame::Resumed { ended } });
        out.append(&mut letters);
        self.set_timer(number);
    }

    /// Requeues messages that were in doubt, and reports them if the device's previous store may have them.
    pub(super) fn wait_again(&mut self, number: u32, undecided: Vec<(Id, InDoubt)>, is_new_store: bool) {
        let Some(device) = self.devices.get_mut(number) else { return };
        if is_new_store && !undecided.is_empty() {
            device.count(Counter::PossiblyBoth, undecided.len() as u64);
            let ids: Vec<String> = undecided.iter().map(|(id, _)| id.to_string()).collect();
            let text = format!(
                "it connected with a new store; the previous store may also have these messages: {}",
                ids.join(" ")
            );
            self.notices.tell(device.name, NoticeKind::PossiblyBoth, text);
        }
        for (_, doubt) in undecided {
            device.wait(doubt.entry, &mut self.index);
            self.history.note(number, doubt.entry.id, Happened::WaitsAgain);
        }
    }

    /// Handles a closed connection. The messages sent on it stay in doubt.
    pub fn closed(&mut self, conn: ConnId) {
        self.cold.closed(conn);
        self.hosted.introduced.remove(&conn);
        self.hosted.joined.remove(&conn);
        let Some(number) = self.links.remove(&conn) else { return };
        self.seen.note(number, self.history.now_ms);
        let Some(device) = self.devices.get_mut(number) else { return };
        if let Some(link) = device.live().detach(|link| link.conn == conn) {
            device.flags.set(Flags::RECENT, true);
            self.link_lost(number, &link);
        }
        self.set_timer(number);
        self.rest(number);
    }

    /// Returns an upper bound for the session numbers that this store has issued, not counting the offsets
    /// from moves.
    pub(super) fn highest_session(&self, batch: &Batch) -> u64 {
        (u64::from(batch.start()) << SESSION_BITS) | self.sessions_given
    }

    /// Returns the device number if this connection holds a current session. Otherwise responds that it is
    /// fenced.
    pub(super) fn newest_session(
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

    /// Like [`Self::newest_session`], but also requires that RESUME was applied, as GET, PUT and the other
    /// requests do.
    pub(super) fn resumed_session(
        &self,
        conn: ConnId,
        request: RequestId,
        out: &mut Vec<AreaEffect>,
    ) -> Option<u32> {
        let number = self.newest_session(conn, request, out)?;
        let resumed = self.devices.get(number)?.link_of(conn).is_some_and(|link| link.resumed);
        if !resumed {
            let frame = Frame::error(ErrorCode::NOT_RESUMED, 0, "RESUME comes first");
            out.push(AreaEffect::Frame { conn, needs: None, request, frame });
        }
        resumed.then_some(number)
    }

    /// Closes a connection with an error, and ends its session.
    pub(super) fn end(
        &mut self,
        conn: ConnId,
        request: RequestId,
        code: ErrorCode,
        text: &str,
        out: &mut Vec<AreaEffect>,
    ) {
        refuse(conn, request, code, text, out);
        self.closed(conn);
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
    refuse_when(None, conn, request, code, text, out);
}

/// Refuses a valid login temporarily, with a retry delay, and closes the connection.
pub(super) fn come_later(
    conn: ConnId,
    request: RequestId,
    text: impl Into<String>,
    out: &mut Vec<AreaEffect>,
) {
    let frame = Frame::error(ErrorCode::LATER, LATER_MS + spread_ms(conn), text);
    out.push(AreaEffect::Frame { conn, needs: None, request, frame });
    out.push(AreaEffect::Close { conn, why: ErrorCode::LATER });
}

/// Sends an error once `needs` is durable, and closes the connection.
fn refuse_when(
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
