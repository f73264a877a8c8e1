//! Asynchronous consumption: turns a conversation's REQUEST_MSGS into gets for the caller, and their replies
//! into ASYNC_MESSAGE segments.
//!
//! Each handle has at most one request and one pending get. Three rules keep messages from being lost in the
//! client:
//!
//! - A client may repeat a request while a message is in flight, and silently drops a second message.
//!   Messages that it had not seen when it sent the request therefore count against the request's credit.
//! - All handles share one unit of work, so a commit for one message would also commit any other that is
//!   still buffered in the client. The listeners of a conversation therefore take turns. Their gets form a
//!   *round*, in which the caller serves only one get. After a message under syncpoint, the next round waits
//!   until that listener sends a new request.
//! - For the same reason, read-ahead takes only non-persistent messages outside syncpoint.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use mq_wire::{
    AsyncMessage, ControlFlags1, GetOptions, MatchOptions, MessageSelection, Mqgmo, Mqmd, Notification,
    NotificationCode, Persistence, Reason, RequestFlags, RequestMessages, SegmentType, Writer,
};

use super::ConnectionCore;
use super::conversation::ConnectionContext;
use crate::event::{CallDetails, CallId, ServerEvent};
use crate::link::Address;
use crate::reply::Reply;
use crate::request::Request;

/// The maximum credit that is honoured. It bounds the data in flight to a client that does not read.
const CREDIT_BYTES_MAX: u32 = 1 << 20;
/// The RequestId of ASYNC_MESSAGE segments. Clients accept no other value.
const ASYNC_REQUEST_ID: u32 = 1;
/// The retry delay after a listener's get has failed, because clients repeat the request immediately.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const BROWSE: GetOptions =
    GetOptions::BROWSE_FIRST.union(GetOptions::BROWSE_NEXT).union(GetOptions::BROWSE_MSG_UNDER_CURSOR);

/// The consumers of one conversation.
#[derive(Debug, Default)]
pub(super) struct Consumers {
    conversation: u32,
    by_handle: BTreeMap<i32, Consumer>,
    /// The pending gets of closed handles, whose replies are ignored.
    abandoned: BTreeSet<CallId>,
    /// The index of the last message sent on this conversation.
    global_index: u32,
    listeners: ListenerScheduler,
}

/// The state that the listeners of a conversation share.
#[derive(Debug, Default)]
struct ListenerScheduler {
    started: bool,
    round: u64,
    /// Whether one of the gets that the listeners issued together (a round) has been served or cancelled. The
    /// next round starts when all of those gets have returned.
    round_is_ending: bool,
    /// The listener that is processing a message under syncpoint.
    busy_listener: Option<i32>,
    /// The handle of the listener that was served most recently. Its next get is issued after those of the
    /// other listeners.
    last_served: i32,
    /// The pending reply to a notification, such as a stop. It must be sent after all messages in flight.
    pending_reply: Option<(Address, Notification)>,
}

#[derive(Debug, Default)]
struct Consumer {
    selection: MessageSelection,
    demand: Option<MessageRequest>,
    get: Option<PendingGet>,
    /// The time at which a listener may retry after a failed get.
    retry_at: Option<Instant>,
    index: u32,
    /// The global index and cost of each message that the client may not have seen yet.
    in_flight: VecDeque<(u32, u32)>,
}

/// The unfulfilled part of a REQUEST_MSGS segment.
#[derive(Debug, Clone, Copy)]
struct MessageRequest {
    options: GetOptions,
    wait_interval: i32,
    buffer_length: u32,
    credit: u32,
    is_listener: bool,
    /// Whether further messages are read ahead into the client's buffer, because the application already has
    /// one.
    is_read_ahead: bool,
    /// The address to which CHECK_MSG is sent when the request is complete.
    confirm_to: Option<Address>,
}

#[derive(Debug)]
struct PendingGet {
    call: CallId,
    demand: MessageRequest,
    selection_index: u16,
    md_version: i32,
    /// Whether the request was replaced, withdrawn or suspended. If so, only a reply with a message is
    /// forwarded.
    is_cancelled: bool,
}

impl Consumers {
    pub(super) fn new(conversation: u32) -> Self {
        Self { conversation, ..Self::default() }
    }

    /// Returns `true` if `call` is a get that was issued for a consumer.
    pub(super) fn owns(&self, call: CallId) -> bool {
        self.abandoned.contains(&call) || self.pending_gets().any(|get| get.call == call)
    }

    /// Returns `true` if no get is pending or scheduled for retry.
    pub(super) fn is_idle(&self) -> bool {
        self.pending_gets().next().is_none() && self.poll_timeout().is_none()
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.by_handle.values().filter_map(|consumer| consumer.retry_at).min()
    }

    pub(super) fn handle_timeout(&mut self, cx: &mut ConnectionContext<'_>) {
        for consumer in self.by_handle.values_mut() {
            consumer.retry_at.take_if(|at| *at <= cx.now);
        }
        self.advance(cx);
    }

    /// Removes the consumer of a closed handle.
    pub(super) fn close(&mut self, handle: i32, cx: &mut ConnectionContext<'_>) {
        let Some(mut consumer) = self.by_handle.remove(&handle) else { return };
        consumer.complete_request(handle, cx.shared);
        self.abandoned.extend(consumer.get.map(|get| get.call));
        self.listeners.busy_listener.take_if(|busy| *busy == handle);
        self.advance(cx);
    }

    /// Removes all consumers.
    pub(super) fn close_all(&mut self) {
        let consumers = std::mem::take(&mut self.by_handle);
        self.abandoned.extend(consumers.into_values().filter_map(|consumer| Some(consumer.get?.call)));
    }

    /// Rejects a request with `reason`.
    pub(super) fn refuse(
        &mut self,
        request: &RequestMessages,
        confirm: Option<Address>,
        reason: Reason,
        shared: &mut ConnectionCore,
    ) {
        let known = self.by_handle.get(&request.handle).map(|consumer| &consumer.selection);
        let selection = request.selection.as_ref().or(known).cloned().unwrap_or_default();
        let head = AsyncMessage {
            handle: request.handle,
            index: 1,
            selection_index: selection.index,
            reason,
            md: Mqmd { version: selection.md.version, ..Mqmd::default() },
            ..AsyncMessage::default()
        };
        self.send(head, &[], shared);
        notify_complete(request.handle, confirm, shared);
    }

    /// Handles a REQUEST_MSGS for an open handle.
    pub(super) fn handle_request(
        &mut self,
        request: RequestMessages,
        confirm_to: Option<Address>,
        cx: &mut ConnectionContext<'_>,
    ) {
        let RequestMessages { handle, requested_bytes, mut options, flags, global_index, .. } = request;
        let is_listener = !flags.contains(RequestFlags::GET);
        if options.contains(GetOptions::BROWSE_FIRST | GetOptions::BROWSE_NEXT) {
            // BROWSE_FIRST with BROWSE_NEXT means "the first message, then the following ones". A new handle
            // starts at the head of the queue anyway.
            options.remove(if is_listener { GetOptions::BROWSE_FIRST } else { GetOptions::BROWSE_NEXT });
        }
        let consumer = self.by_handle.entry(handle).or_default();
        consumer.cancel_request(handle, cx.shared);
        if let Some(selection) = request.selection {
            consumer.selection = selection;
        }
        // The indexes wrap around.
        consumer.in_flight.retain(|(index, _)| index.wrapping_sub(global_index).cast_signed() > 0);
        let in_flight = consumer.in_flight.iter().fold(0_u32, |sum, (_, cost)| sum.saturating_add(*cost));
        let is_waiting = in_flight == 0
            && (flags.intersects(RequestFlags::GET | RequestFlags::LISTENER_IDLE)
                || options.contains(GetOptions::WAIT));
        consumer.demand = Some(MessageRequest {
            options,
            wait_interval: request.wait_interval,
            buffer_length: request.max_msg_length.min(cx.negotiated.max_msg_length),
            credit: requested_bytes.min(CREDIT_BYTES_MAX).saturating_sub(in_flight),
            is_listener,
            is_read_ahead: requested_bytes > 1 && !is_waiting && !options.intersects(BROWSE),
            confirm_to,
        });
        self.listeners.busy_listener.take_if(|busy| *busy == handle && in_flight == 0);
        self.advance(cx);
    }

    /// Handles a NOTIFICATION.
    pub(super) fn handle_notification(
        &mut self,
        notification: Notification,
        confirm: Option<Address>,
        cx: &mut ConnectionContext<'_>,
    ) {
        let listening = self.by_handle.iter_mut().filter(|(_, consumer)| consumer.is_listener());
        let code = match notification.code {
            NotificationCode::CONN_STATE => {
                self.listeners.started = notification.value == Notification::STARTED;
                if !self.listeners.started {
                    // Keep the requests, because the client does not repeat an outstanding request when it
                    // restarts the connection.
                    listening.for_each(|(_, consumer)| consumer.cancel_get(cx.shared));
                }
                NotificationCode::CONN_STATE_REPLY
            }
            NotificationCode::Q_STATE => {
                for (handle, consumer) in listening.filter(|(handle, _)| **handle == notification.handle) {
                    consumer.cancel_request(*handle, cx.shared);
                }
                NotificationCode::Q_STATE_REPLY
            }
            NotificationCode::TXN_ALLOWED if notification.value == self.global_index => {
                self.listeners.busy_listener = None;
                notification.code
            }
            // Other notifications, such as the end of a reconnection, are informational.
            other => other,
        };
        if let Some(to) = confirm
            && let Some((to, earlier)) =
                self.listeners.pending_reply.replace((to, Notification { code, ..notification }))
        {
            notify(to, earlier, cx.shared);
        }
        self.advance(cx);
    }

    /// Handles the caller's reply to a get.
    pub(super) fn handle_reply(&mut self, call: CallId, reply: Reply, cx: &mut ConnectionContext<'_>) {
        self.abandoned.remove(&call);
        let found = self.by_handle.iter_mut().find_map(|(handle, consumer)| {
            Some((*handle, consumer.get.take_if(|get| get.call == call)?, consumer))
        });
        let Some((handle, get, consumer)) = found else { return };
        let (mut head, data) = to_async_message(reply, &get);
        let MessageRequest { is_listener, is_read_ahead, options, .. } = get.demand;
        let is_message = data.is_some();
        let is_whole = is_message && head.reason != Reason::TRUNCATED_MSG_FAILED;
        let lost_turn = is_listener && head.reason == Reason::XWAIT_CANCELED && !get.is_cancelled;
        self.listeners.round_is_ending |= lost_turn || (is_listener && is_message);
        let has_failed =
            !is_message && ![Reason::NO_MSG_AVAILABLE, Reason::XWAIT_CANCELED].contains(&head.reason);
        if is_listener && has_failed {
            consumer.retry_at = Some(cx.now + RETRY_DELAY);
        }
        let should_send = match head.reason {
            _ if is_whole => true,
            Reason::NO_MSG_AVAILABLE => false,
            // Keep the request. A client that receives this reason never retries, and does not notify the
            // application.
            Reason::GET_INHIBITED if is_listener => return self.advance(cx),
            // A client that receives this reason keeps retrying, which would delay the shutdown. Let it
            // detect the closed socket instead.
            Reason::Q_MGR_QUIESCING if is_listener => false,
            _ => !get.is_cancelled && !is_read_ahead && !lost_turn,
        };
        if should_send {
            let data = data.unwrap_or_default();
            let in_unit = is_whole
                && (options.contains(GetOptions::SYNCPOINT)
                    || options.contains(GetOptions::SYNCPOINT_IF_PERSISTENT)
                        && head.md.persistence == Persistence::PERSISTENT);
            if is_listener {
                self.listeners.last_served = handle;
                self.listeners.busy_listener = in_unit.then_some(handle).or(self.listeners.busy_listener);
            }
            let cost = (data.len() + Mqmd::length(head.md.version)) as u32;
            consumer.record_sent(self.global_index.wrapping_add(1), cost, is_whole && !in_unit);
            (head.handle, head.index) = (handle, consumer.index);
            self.send(head, &data, cx.shared);
        } else if !get.is_cancelled && !lost_turn {
            consumer.complete_request(handle, cx.shared);
        }
        self.advance(cx);
    }

    fn pending_gets(&self) -> impl Iterator<Item = &PendingGet> {
        self.by_handle.values().filter_map(|consumer| consumer.get.as_ref())
    }

    /// Completes exhausted requests, and starts every get that is allowed to run.
    fn advance(&mut self, cx: &mut ConnectionContext<'_>) {
        let is_listening = self.pending_gets().any(|get| get.demand.is_listener);
        let is_cancelling = self.pending_gets().any(|get| get.is_cancelled && get.demand.is_listener);
        let listeners = &mut self.listeners;
        if let Some((to, notification)) = listeners.pending_reply.take_if(|_| !is_cancelling) {
            notify(to, notification, cx.shared);
        }
        if listeners.round_is_ending && !is_listening {
            (listeners.round, listeners.round_is_ending) = (listeners.round + 1, false);
        }
        let may_listen = listeners.started && !listeners.round_is_ending && listeners.busy_listener.is_none();
        let mut waiting: Vec<_> =
            self.by_handle.iter_mut().filter(|(_, found)| found.get.is_none()).collect();
        let served = waiting.partition_point(|(handle, _)| **handle <= listeners.last_served);
        waiting.rotate_left(served);
        for (handle, consumer) in waiting {
            let Some(demand) = consumer.demand else { continue };
            let is_exhausted = demand.credit == 0
                || (demand.is_read_ahead && demand.options.contains(GetOptions::SYNCPOINT));
            if is_exhausted {
                consumer.complete_request(*handle, cx.shared);
            } else if !demand.is_listener || (may_listen && consumer.retry_at.is_none()) {
                let details = CallDetails {
                    listener_round: demand.is_listener.then_some(listeners.round),
                    read_ahead: demand.is_read_ahead,
                    ..CallDetails::default()
                };
                let request = demand.get_request(*handle, &consumer.selection);
                let call = cx.shared.emit_call(self.conversation, request, details);
                let (selection_index, md_version) = (consumer.selection.index, consumer.selection.md.version);
                consumer.get =
                    Some(PendingGet { call, demand, selection_index, md_version, is_cancelled: false });
            } else {
                notify_complete(
                    *handle,
                    consumer.demand.as_mut().and_then(|current| current.confirm_to.take()),
                    cx.shared,
                );
            }
        }
    }

    /// Sends a message in as many segments as it needs. Each is padded to a multiple of four bytes.
    fn send(&mut self, mut head: AsyncMessage, mut data: &[u8], shared: &mut ConnectionCore) {
        self.global_index = self.global_index.wrapping_add(1);
        head.global_index = self.global_index;
        let to = Address::conversation(self.conversation, ASYNC_REQUEST_ID);
        let capacity = (shared.outbound.body_bytes_max(to) - AsyncMessage::HEAD_BYTES_MAX) & !3;
        let mut flags = ControlFlags1::FIRST;
        for number in 0_usize.. {
            let part;
            (part, data) = data.split_at(data.len().min(capacity));
            flags.set(ControlFlags1::LAST, data.is_empty());
            let mut bytes = BytesMut::with_capacity(AsyncMessage::HEAD_BYTES_MAX);
            // Saturate instead of wrapping, because index 0 marks the first segment.
            let index = u16::try_from(number).unwrap_or(u16::MAX);
            head.encode(index, part.len() as u32, &mut Writer::new(&mut bytes, shared.outbound.coding()));
            let padding = &[0; 3][..part.len().next_multiple_of(4) - part.len()];
            shared.outbound.send_segment(to, SegmentType::ASYNC_MESSAGE, flags, &[&bytes, part, padding]);
            if data.is_empty() {
                break;
            }
            flags = ControlFlags1::empty();
        }
    }
}

impl Consumer {
    fn is_listener(&self) -> bool {
        self.demand.or(self.get.as_ref().map(|get| get.demand)).is_some_and(|demand| demand.is_listener)
    }

    /// Ends the current request, and cancels its get.
    fn cancel_request(&mut self, handle: i32, shared: &mut ConnectionCore) {
        self.complete_request(handle, shared);
        self.cancel_get(shared);
    }

    fn cancel_get(&mut self, shared: &mut ConnectionCore) {
        if let Some(get) = self.get.as_mut().filter(|get| !get.is_cancelled) {
            get.is_cancelled = true;
            shared.events.push_back(ServerEvent::CancelGet { call: get.call });
        }
    }

    fn complete_request(&mut self, handle: i32, shared: &mut ConnectionCore) {
        notify_complete(handle, self.demand.take().and_then(|demand| demand.confirm_to), shared);
    }

    /// Charges a message to the current request, which may be newer than its get.
    fn record_sent(&mut self, global_index: u32, cost: u32, more_may_follow: bool) {
        self.index = self.index.wrapping_add(1);
        let cost = if more_may_follow { cost } else { u32::MAX };
        self.in_flight.push_back((global_index, cost));
        if let Some(demand) = &mut self.demand {
            demand.credit = demand.credit.saturating_sub(cost);
            demand.is_read_ahead = !demand.options.intersects(BROWSE);
            if demand.options.contains(GetOptions::BROWSE_FIRST)
                && !demand.options.contains(GetOptions::UNMARKED_BROWSE_MSG)
            {
                demand.options = (demand.options - GetOptions::BROWSE_FIRST) | GetOptions::BROWSE_NEXT;
            }
        }
    }
}

impl MessageRequest {
    fn get_request(&self, handle: i32, selection: &MessageSelection) -> Request {
        let mut gmo = Mqgmo {
            version: 3,
            options: self.options,
            wait_interval: self.wait_interval,
            match_options: selection.match_options,
            msg_token: selection.token,
            ..Mqgmo::default()
        };
        if self.confirm_to.is_some() || self.is_read_ahead {
            gmo.options.remove(GetOptions::WAIT);
        } else if self.is_listener && !selection.match_options.contains(MatchOptions::MSG_TOKEN) {
            (gmo.options, gmo.wait_interval) = (gmo.options | GetOptions::WAIT, -1);
        }
        Request::Get { handle, md: selection.md.clone(), gmo, buffer_length: self.buffer_length }
    }
}

/// Converts a get's reply to an ASYNC_MESSAGE header and data. The data is `None` if the get failed.
fn to_async_message(reply: Reply, get: &PendingGet) -> (AsyncMessage, Option<Bytes>) {
    let mut head = AsyncMessage {
        selection_index: get.selection_index,
        reason: reply.outcome().1,
        ..AsyncMessage::default()
    };
    let mut found = None;
    if let Reply::Get { md, gmo, total_length, data, .. } = reply {
        (head.md, head.token, head.queue) = (md, gmo.msg_token, gmo.resolved_q_name);
        (head.delivered_length, head.whole_length) = (data.len() as u32, total_length);
        found = Some(data);
    }
    head.md.version = get.md_version;
    (head, found)
}

/// Notifies the client that its request is complete, if it asked for confirmation.
fn notify_complete(handle: i32, confirm: Option<Address>, shared: &mut ConnectionCore) {
    if let Some(to) = confirm {
        notify(to, Notification { handle, code: NotificationCode::CHECK_MSG, value: 0 }, shared);
    }
}

fn notify(to: Address, notification: Notification, shared: &mut ConnectionCore) {
    let mut body = BytesMut::new();
    notification.encode(&mut Writer::new(&mut body, shared.outbound.coding()));
    shared.outbound.send_control(to, SegmentType::NOTIFICATION, ControlFlags1::FIRST, &body);
}
