//! GET handling. A window of messages is placed in doubt, under a durable delivery mark, before any of its
//! frames is sent (exactly-once.md#gateway-to-device).

use std::time::Duration;

use crate::area::outcome::Outcome;
use store::{Batch, Commit};

use super::device::{InDoubtMessage, Link, WaitingGet};
use super::history::TraceEventKind;
use super::poison::is_suspect;
use super::queue::Entry;
use super::settle::uid_for;
use super::{Area, AreaEffect, keys};
use crate::frame::{Frame, MessageHead};
use crate::{ConnId, Now, RequestId, Uid};

/// The maximum number of expired messages that one GET removes while searching for deliverable ones.
const EXPIRED_MAX: usize = 1_000;

/// The number and total size of the messages that a GET requests.
#[derive(Debug, Clone, Copy)]
pub(super) struct Window {
    pub(super) request: RequestId,
    pub(super) messages: u32,
    pub(super) bytes: u32,
}

/// The result of serving a GET.
#[derive(Debug, Clone, Copy, Default)]
struct GetResult {
    sent: u32,
    /// Whether the search stopped at [`EXPIRED_MAX`] or at an unchecked message, so that deliverable messages
    /// may remain and the device should ask again.
    has_more: bool,
}

impl Area {
    /// Handles a GET. If no message is available, the request waits for up to `wait_ms`.
    #[expect(clippy::too_many_arguments, reason = "takes the fields of GET, plus the batch and effects")]
    pub fn get(
        &mut self,
        now: Now,
        conn: ConnId,
        request: RequestId,
        messages: u32,
        bytes: u32,
        wait_ms: u32,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.now = now.instant;
        let Some(number) = self.require_resumed(conn, request, out) else { return };
        let wait = Duration::from_millis(wait_ms.min(self.settings.limits.wait_ms_max).into());
        self.request_window(number, now, Window { request, messages, bytes }, wait, batch, out);
    }

    pub(super) fn request_window(
        &mut self,
        number: u32,
        now: Now,
        Window { request, messages, bytes }: Window,
        wait: Duration,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        // Only one GET waits at a time, so complete the previous one.
        self.finish_waiting_get(number, out);
        let limits = &self.settings.limits;
        let messages = messages.clamp(1, limits.window_messages_max);
        let bytes = bytes.min(limits.window_bytes_max);
        let GetResult { sent, has_more } =
            self.deliver_window(number, now, Window { request, messages, bytes }, batch, out);
        if sent > 0 || has_more || wait.is_zero() {
            self.push_end_frame(number, request, sent, out);
        } else if let Some(link) = self.devices.get_mut(number).and_then(|device| device.link_mut()) {
            link.waiting_get = Some(WaitingGet { request, messages, bytes, deadline: now.instant + wait });
        }
        self.set_timer(number);
    }

    /// Delivers the available messages to a waiting GET. Returns whether a GET was waiting and has been
    /// completed.
    pub(super) fn serve_waiting_get(
        &mut self,
        number: u32,
        now: Now,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> bool {
        self.select_receiver(number, batch, out);
        let link = self.devices.get_mut(number).and_then(|device| device.link_mut());
        let Some(WaitingGet { request, messages, bytes, .. }) = link.and_then(|link| link.waiting_get) else {
            return false;
        };
        let window = Window { request, messages, bytes };
        let GetResult { sent, has_more } = self.deliver_window(number, now, window, batch, out);
        if sent == 0 && !has_more {
            return false;
        }
        if let Some(link) = self.devices.get_mut(number).and_then(|device| device.link_mut()) {
            link.waiting_get = None;
        }
        self.push_end_frame(number, request, sent, out);
        self.set_timer(number);
        true
    }

    /// Completes a waiting GET with no messages.
    pub(super) fn finish_waiting_get(&mut self, number: u32, out: &mut Vec<AreaEffect>) {
        let link = self.devices.get_mut(number).and_then(|device| device.link_mut());
        if let Some(get) = link.and_then(|link| link.waiting_get.take()) {
            self.push_end_frame(number, get.request, 0, out);
        }
    }

    fn deliver_window(
        &mut self,
        number: u32,
        now: Now,
        window: Window,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> GetResult {
        let device = self.devices.get(number).filter(|device| !device.access_state().paused);
        let Some(link) = device.and_then(|device| device.link()) else { return GetResult::default() };
        let (conn, is_hosted) = (link.conn, link.protocol.is_some());
        let repeated = if is_hosted {
            self.expire_repeats(number, now, batch);
            self.resend_in_flight(number, now, out)
        } else {
            0
        };
        let capacity = self.in_doubt_capacity(number);
        let Some(device) = self.devices.get_mut(number) else { return GetResult::default() };
        let age_max = self.settings.classes.policy(&device.name).in_doubt_age_max;
        let messages = window.messages.min(capacity);
        let waiting_bytes = device.queue.bytes();
        let mut commit = Commit::default();
        let mut delivered: Vec<Entry> = Vec::new();
        let (mut selected_qos, mut needs_check) = (Vec::new(), false);
        let (mut bytes, mut expired, mut raised) = (0u64, Vec::new(), false);
        while (delivered.len() as u32) < messages && expired.len() < EXPIRED_MAX {
            let Some(next) = device
                .next_candidate(self.moves.transferred_ids(number), |id| self.delays.contains(number, id))
            else {
                break;
            };
            if next.is_expired(now.wall_ms) {
                expired.extend(device.queue.remove(next.id));
                continue;
            }
            bytes += u64::from(next.length());
            needs_check = device.selection().is_some_and(|selection| !selection.is_checked(next.id));
            if needs_check || (!delivered.is_empty() && bytes > u64::from(window.bytes)) {
                break;
            }
            selected_qos.extend(device.selection_mut().and_then(|selection| selection.remove(next.id)));
            let Some(mut entry) = device.queue.remove(next.id) else { break };
            entry.count_delivery();
            delivered.push(entry);
            self.history.record(number, entry.id, TraceEventKind::HandedOut);
            let active = device.active();
            raised |= active.delivery_mark.raise(entry.priority, entry.id);
            // Update the time even if the mark already covers the message, because after a restart the
            // in-doubt age is measured from it.
            raised |= active.delivery_mark.last_delivery_ms != now.wall_ms;
            // MQTT and HTTP sessions get no resend timer, because MQTT allows a resend only on a new
            // connection.
            let sent_at = (!is_hosted).then_some(now.instant);
            let time_left = self
                .attempts
                .get_mut(&(number, entry.id))
                .and_then(|attempts| attempts.remaining_time.take());
            let deadline = age_max.map(|limit| now.instant + time_left.unwrap_or(limit));
            active
                .in_doubt
                .insert(entry.id, InDoubtMessage { entry, sent_at, deadline, reject_reason: None });
            if let Some(link) =
                active.link.as_mut().filter(|_| is_suspect(&self.attempts, number, &entry, is_hosted))
            {
                link.suspected_poison = Some(entry.id);
                break;
            }
        }
        self.index.on_dequeue(device, waiting_bytes);
        if raised {
            let active = device.active();
            active.delivery_mark.last_delivery_ms = now.wall_ms;
            commit.set(keys::delivery_mark(number), keys::encode_delivery_mark(&active.delivery_mark));
        }
        let mut requests = vec![window.request; delivered.len()];
        if let Some(session) =
            self.hosted_sessions.sessions.get_mut(&number).filter(|_| is_hosted && !delivered.is_empty())
        {
            let mut selected_qos = selected_qos.into_iter();
            requests =
                delivered.iter().map(|entry| session.add_slot(entry.id, selected_qos.next())).collect();
            session.save(number, &mut commit);
        }
        for entry in &expired {
            self.finish(number, entry, Outcome::Expired, &mut commit);
        }
        let Some(device) = self.devices.get_mut(number) else { return GetResult::default() };
        device.commit(commit, batch, &mut self.last_change);
        let needs = device.last_change();
        for (entry, request) in delivered.iter().zip(requests) {
            let head = message_head(self.uid(entry.id), entry, now);
            let (id, place, bytes) = (entry.id, entry.location, entry.length());
            out.push(AreaEffect::Message { conn, needs, request, head, id, place, bytes });
        }
        GetResult {
            sent: repeated + delivered.len() as u32,
            has_more: needs_check || expired.len() == EXPIRED_MAX,
        }
    }

    /// Returns how many more messages the device's connection may have in doubt.
    pub(super) fn in_doubt_capacity(&self, number: u32) -> u32 {
        let Some(device) = self.devices.get(number) else { return 0 };
        let capacity = self.settings.in_doubt_max.saturating_sub(device.in_doubt_count() as u32);
        match device.link() {
            Some(link) if link.suspected_poison.is_some_and(|id| device.is_unsettled(id)) => 0,
            Some(Link { protocol: Some(protocol), .. }) => {
                capacity.min(self.receive_window_capacity(device, *protocol))
            }
            _ => capacity,
        }
    }

    /// Resends messages that were not confirmed in time, at most one window per call. They stay in doubt
    /// (exactly-once.md#gateway-to-device). For rejected messages, emits [`AreaEffect::DeadLetter`] again
    /// instead.
    pub(super) fn resend(&mut self, number: u32, now: Now, out: &mut Vec<AreaEffect>) {
        let Some(device) = self.devices.get_mut(number) else { return };
        let (name, needs) = (device.name, device.last_change());
        let conn = device.link().filter(|link| link.resumed).map(|link| link.conn);
        let limits = self.settings.limits;
        let (mut messages, mut bytes) = (0, 0u64);
        let mut resends = Vec::new();
        for doubt in device.active().in_doubt.values_mut() {
            if doubt.sent_at.is_none_or(|sent| sent + self.settings.resend_after > now.instant) {
                continue;
            }
            if let Some(reason) = doubt.reject_reason {
                doubt.sent_at = Some(now.instant);
                let (uid, place) = (uid_for(&self.identities, doubt.entry.id), doubt.entry.location);
                out.push(AreaEffect::DeadLetter { device: name, uid, place, reason });
                continue;
            }
            if conn.is_none() {
                continue;
            }
            bytes += u64::from(doubt.entry.length());
            if messages > 0
                && (messages >= limits.window_messages_max || bytes > u64::from(limits.window_bytes_max))
            {
                break;
            }
            messages += 1;
            doubt.sent_at = Some(now.instant);
            doubt.entry.count_delivery();
            resends.push(doubt.entry);
            self.history.record(number, doubt.entry.id, TraceEventKind::HandedOut);
        }
        let Some(conn) = conn else { return };
        if let Some(link) = device.link_mut().filter(|_| !resends.is_empty()) {
            // The connection stayed open despite the suspected message, so stop withholding the messages
            // after it.
            link.suspected_poison = None;
        }
        // Resend in the original delivery order.
        resends.sort_by_key(|entry| (std::cmp::Reverse(entry.priority), entry.id));
        for entry in &resends {
            let head = message_head(self.uid(entry.id), entry, now);
            let (id, place, bytes) = (entry.id, entry.location, entry.length());
            out.push(AreaEffect::Message { conn, needs, request: RequestId(0), head, id, place, bytes });
        }
    }

    fn push_end_frame(&self, number: u32, request: RequestId, delivered: u32, out: &mut Vec<AreaEffect>) {
        let Some(device) = self.devices.get(number) else { return };
        let Some(link) = device.link() else { return };
        let waiting = u32::try_from(self.delays.ready_count(device)).unwrap_or(u32::MAX);
        let in_doubt = u32::try_from(device.in_doubt_count()).unwrap_or(u32::MAX);
        let frame = Frame::End { given: delivered, waiting, in_doubt };
        out.push(AreaEffect::Frame { conn: link.conn, needs: Some(device.last_change()), request, frame });
    }
}

pub(super) fn message_head(uid: Uid, entry: &Entry, now: Now) -> MessageHead {
    MessageHead {
        uid,
        deliveries: entry.deliveries(),
        resent: entry.deliveries() > 1,
        remaining_ms: (entry.expiry_ms != 0).then(|| entry.expiry_ms.saturating_sub(now.wall_ms)),
    }
}
