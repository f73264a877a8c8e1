//! GET handling. A window of messages is placed in doubt, under a durable delivery mark, before any of its
//! frames is sent (exactly-once.md#gateway-to-device).

use std::cmp::Reverse;
use std::time::Duration;

use store::Batch;

use super::link::{Link, WaitingGet};
use super::{Exchange, Protocol};
use crate::area::common::{AreaEffect, DeviceNumber};
use crate::area::messages::{Entry, InDoubtMessage, Outcome, Picker, Transaction};
use crate::frame::Frame;
use crate::{ConnId, Now, RequestId, Uid};

/// The maximum number of expired or obsolete messages that one GET removes while searching for deliverable ones.
const ENDED_MAX: usize = 1_000;
/// How long a GET waits for the copy of a group message at least, so that a device that polls finds the messages behind it.
const COPY_WAIT: Duration = Duration::from_secs(2);

/// The number and total size of the messages that a GET requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    pub(crate) request: RequestId,
    pub(crate) messages: u32,
    pub(crate) bytes: u32,
}

/// The result of serving a GET.
#[derive(Debug, Clone, Copy, Default)]
struct GetResult {
    sent: u32,
    /// Whether the search stopped at [`ENDED_MAX`] or at an unchecked message, so that deliverable messages
    /// may remain and the device should ask again.
    has_more: bool,
}

impl Exchange<'_> {
    /// Handles a GET. If no message is available, the request waits.
    pub(crate) fn request_window(
        &mut self,
        number: DeviceNumber,
        now: Now,
        window: Window,
        wait: Duration,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        // Only one GET waits at a time, so complete the previous one.
        self.finish_waiting_get(number, out);
        let limits = &self.settings.limits;
        let messages = window.messages.clamp(1, limits.window_messages_max);
        let window = Window { messages, bytes: window.bytes.min(limits.window_bytes_max), ..window };
        let GetResult { sent, has_more } = self.deliver_window(number, now, window, batch, out);
        let wait = if self.waits_for_copy(number) { wait.max(COPY_WAIT) } else { wait };
        if sent > 0 || has_more || wait.is_zero() {
            self.push_end_frame(number, window.request, sent, out);
        } else if let Some(link) = self.sessions.link_mut(number) {
            link.waiting_get = Some(WaitingGet { window, deadline: now.instant + wait });
        }
        self.set_timer(number);
    }

    /// Delivers the available messages to a waiting GET. Returns whether a GET was waiting and has been
    /// completed.
    pub(crate) fn serve_waiting_get(
        &mut self,
        number: DeviceNumber,
        now: Now,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> bool {
        self.select_receiver(number, batch, out);
        let Some(WaitingGet { window, .. }) = self.sessions.link(number).and_then(|link| link.waiting_get)
        else {
            return false;
        };
        let GetResult { sent, has_more } = self.deliver_window(number, now, window, batch, out);
        if sent == 0 && !has_more {
            return false;
        }
        if let Some(link) = self.sessions.link_mut(number) {
            link.waiting_get = None;
        }
        self.push_end_frame(number, window.request, sent, out);
        self.set_timer(number);
        true
    }

    /// Delivers the available messages to a waiting GET, or tells a device without one that there are some.
    pub(crate) fn offer(
        &mut self,
        number: DeviceNumber,
        now: Now,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        if self.sessions.link(number).is_none() || self.serve_waiting_get(number, now, batch, out) {
            return;
        }
        let waiting = u32::try_from(self.ready_count(number)).unwrap_or(u32::MAX);
        if let Some(link) = self.sessions.link(number)
            && link.resumed
            && link.waiting_get.is_none()
            && waiting > 0
        {
            self.respond(number, (link.conn, RequestId(0)), Frame::Wake { waiting }, out);
        }
    }

    /// Returns the number of a device's messages that a GET can retrieve now.
    pub(crate) fn ready_count(&self, number: DeviceNumber) -> usize {
        let is_selective = self.sessions.link(number).is_some_and(|link| link.is_selective);
        self.messages.ready_count(&self.registry[number], is_selective)
    }

    /// Continues the delivery to devices whose next message has waited for the copy of a group message.
    pub(crate) fn end_copy_waits(
        &mut self,
        numbers: &[DeviceNumber],
        now: Now,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        for number in numbers {
            self.sessions.links_mut(*number).for_each(|link| link.waits_for_copy = false);
            self.offer(*number, now, batch, out);
        }
    }

    pub(super) fn waits_for_copy(&self, number: DeviceNumber) -> bool {
        self.sessions.link(number).is_some_and(|link| link.waits_for_copy)
    }

    /// Completes a waiting GET with no messages.
    pub(super) fn finish_waiting_get(&mut self, number: DeviceNumber, out: &mut Vec<AreaEffect>) {
        if let Some(get) = self.sessions.link_mut(number).and_then(|link| link.waiting_get.take()) {
            self.push_end_frame(number, get.window.request, 0, out);
        }
    }

    /// Returns how many more messages the device's connection may have in doubt.
    pub(super) fn in_doubt_capacity(&self, number: DeviceNumber) -> u32 {
        let mailbox = self.messages.mailbox(number);
        let capacity = self.settings.in_doubt_max.saturating_sub(mailbox.in_doubt_count() as u32);
        match self.sessions.link(number) {
            Some(link) if link.suspected_poison.is_some_and(|id| mailbox.is_unsettled(id)) => 0,
            Some(Link { protocol: Some(protocol), .. }) => {
                capacity.min(self.receive_window_capacity(number, *protocol))
            }
            _ => capacity,
        }
    }

    /// Resends messages that were not confirmed in time, at most one window per call. They stay in doubt
    /// (exactly-once.md#gateway-to-device). For rejected messages, emits [`AreaEffect::DeadLetter`] again
    /// instead.
    pub(super) fn resend(&mut self, number: DeviceNumber, now: Now, out: &mut Vec<AreaEffect>) {
        let conn = self.sessions.link(number).filter(|link| link.resumed).map(|link| link.conn);
        let is_due = |doubt: &&InDoubtMessage| {
            doubt.sent_at.is_some_and(|sent| sent + self.settings.resend_after <= now.instant)
        };
        let limits = self.settings.limits;
        let mut resends = Vec::new();
        let mut bytes = 0;
        for InDoubtMessage { entry, reject_reason, .. } in
            Vec::from_iter(self.messages.mailbox(number).in_doubt().filter(is_due).copied())
        {
            if let Some(reason) = reject_reason {
                self.messages.restart_resend_timer(number, entry.id, Some(now.instant));
                let uid = self.messages.uid(entry.id);
                out.push(AreaEffect::DeadLetter {
                    device: self.registry[number].name,
                    uid,
                    place: entry.location,
                    reason,
                });
            } else if conn.is_some() {
                bytes += u64::from(entry.length());
                let is_full = resends.len() >= limits.window_messages_max as usize
                    || bytes > u64::from(limits.window_bytes_max);
                if is_full && !resends.is_empty() {
                    break;
                }
                resends.extend(self.messages.send_again(number, entry.id, Some(now.instant)));
            }
        }
        let Some(link) = self.sessions.link_mut(number) else { return };
        if !resends.is_empty() {
            // The connection stayed open despite the suspected message, so stop withholding the messages
            // after it.
            link.suspected_poison = None;
        }
        let conn = link.conn;
        // Resend in the original delivery order.
        resends.sort_by_key(|entry| (Reverse(entry.priority), self.messages.rank(entry.id)));
        for entry in resends {
            out.push(self.message_effect(
                number,
                (conn, RequestId(0)),
                self.messages.uid(entry.id),
                entry,
                now,
            ));
        }
    }

    pub(super) fn message_effect(
        &self,
        number: DeviceNumber,
        (conn, request): (ConnId, RequestId),
        uid: Uid,
        entry: Entry,
        now: Now,
    ) -> AreaEffect {
        let head = entry.head(uid, now);
        let needs = self.messages.mailbox(number).last_change();
        AreaEffect::Message {
            conn,
            needs,
            request,
            head,
            id: entry.id,
            place: entry.location,
            bytes: entry.length(),
        }
    }

    fn deliver_window(
        &mut self,
        number: DeviceNumber,
        now: Now,
        window: Window,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> GetResult {
        let Some(&Link { conn, protocol, is_selective, .. }) = self.sessions.link(number) else {
            return GetResult::default();
        };
        if self.registry.device(number).state.paused {
            return GetResult::default();
        }
        let is_hosted = protocol.is_some();
        let mut repeated = 0;
        if is_hosted {
            self.expire_repeats(number, now, batch);
            repeated = self.resend_in_flight(number, now, window.bytes, out);
        }
        // The repeats of an HTTP batch may have stopped at its size, and nothing may pass the rest.
        let is_full = repeated > 0 && protocol == Some(Protocol::Http);
        let capacity = if is_full { 0 } else { window.messages.min(self.in_doubt_capacity(number)) as usize };
        let device = &self.registry[number];
        let picker = Picker { ahead: self.moves.transferred_ids(number), is_selective };
        let mut tx = Transaction::for_device(number);
        let mut delivered = Vec::new();
        let outstanding = self.groups.outstanding(device, self.registry, self.messages);
        let mut waits_for_copy = false;
        let download_priority = self.sessions.download_priority(number, self.messages);
        let mut waits_for_download = false;
        let mut needs_check = false;
        let mut bytes = 0;
        let mut ended = 0;
        while delivered.len() < capacity
            && ended < ENDED_MAX
            && let Some(next) = self.messages.next_waiting(number, picker)
        {
            if next.is_expired(now.wall_ms) {
                self.messages.finish_id(device, next.id, Outcome::Expired, &mut tx);
                ended += 1;
                continue;
            }
            if self.messages.withdraw_if_obsolete(device, next.id, &mut tx) {
                ended += 1;
                continue;
            }
            waits_for_download = download_priority.is_some_and(|priority| next.priority <= priority);
            if waits_for_download {
                break;
            }
            bytes += u64::from(next.length());
            needs_check = self
                .messages
                .mailbox(number)
                .selection(is_selective)
                .is_some_and(|selection| !selection.is_checked(next.id));
            if needs_check || (!delivered.is_empty() && bytes > u64::from(window.bytes)) {
                break;
            }
            if let Some(original) = outstanding.before(&next, self.messages) {
                self.groups.request_copy(original, number, now.instant);
                waits_for_copy = true;
                break;
            }
            let selected_qos =
                if is_selective { self.messages.deselect(number, next.id).flatten() } else { None };
            // MQTT and HTTP sessions get no resend timer, because MQTT allows a resend only on a new
            // connection.
            let entry = self.messages.send(now, device, next, !is_hosted, &mut tx);
            let request = match self.sessions.hosted.sessions.get_mut(&number) {
                Some(session) if is_hosted => {
                    session.add_slot(entry.id, selected_qos, download_priority.is_some())
                }
                _ => window.request,
            };
            delivered.push((request, entry));
            let is_download = self.sessions.begin_download(number, request, &entry, self.messages);
            if self.messages.is_suspect(number, &entry, is_hosted) {
                if let Some(link) = self.sessions.link_mut(number) {
                    link.suspected_poison = Some(entry.id);
                }
                break;
            }
            if is_download {
                break;
            }
        }
        // A device that is stuck behind a message would only let a new copy reach the age limit too.
        let takes_more = if delivered.is_empty() {
            capacity > 0 && self.messages.next_waiting(number, picker).is_none()
        } else {
            self.sessions.link_mut(number).is_some_and(|link| link.begin_owed_check(now.instant))
        };
        if takes_more && let Some(current) = self.groups.next_owed(device, self.registry, self.messages) {
            self.groups.request_copy(current, number, now.instant);
            waits_for_copy |= delivered.is_empty();
        }
        if let Some(link) = self.sessions.link_mut(number) {
            link.waits_for_copy = waits_for_copy;
            link.waits_for_download = waits_for_download;
        }
        if is_hosted && !delivered.is_empty() {
            self.sessions.hosted.save(number, &mut tx);
        }
        self.messages.commit(tx, batch);
        for &(request, entry) in &delivered {
            out.push(self.message_effect(number, (conn, request), self.messages.uid(entry.id), entry, now));
        }
        GetResult { sent: repeated + delivered.len() as u32, has_more: needs_check || ended == ENDED_MAX }
    }

    fn push_end_frame(
        &self,
        number: DeviceNumber,
        request: RequestId,
        given: u32,
        out: &mut Vec<AreaEffect>,
    ) {
        let Some(link) = self.sessions.link(number) else { return };
        // A device would otherwise ask again at once, for as long as its next message waits.
        let is_stalled = given == 0 && (link.waits_for_copy || self.waits_for_download(number));
        let waiting =
            if is_stalled { 0 } else { u32::try_from(self.ready_count(number)).unwrap_or(u32::MAX) };
        let in_doubt = u32::try_from(self.messages.mailbox(number).in_doubt_count()).unwrap_or(u32::MAX);
        self.respond(number, (link.conn, request), Frame::End { given, waiting, in_doubt }, out);
    }
}
