//! One conversation, from the credentials that precede MQCONN to MQDISC.
//!
//! ```text
//!                                        reply: failed
//!   AwaitingConnect ──MQCONN──> Calling ───────────────> Disconnected <──┐
//!     │     ^                    │   ^                                   │ reply to MQDISC
//!     └─────┘              reply │   │ a call                            │
//!   USERID, CONAUTH_INFO         v   │                                   │
//!                              Connected ──DISCINT──> Abandoned     (Calling)
//! ```
//!
//! At any time, either one call (`Calling`) or several asynchronous puts (`AsyncPutsInProgress`) can be in progress.
//! Calls that follow asynchronous puts are queued until the puts have completed and their outcomes are
//! recorded. The gets of [`Consumers`] run concurrently with all of these.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use mq_wire::{
    Body, CompCode, ControlFlags1, GetOptions, Notification, Reader, Reason, RequestMessages, SegmentHeader,
    SegmentType,
};

use super::async_puts::AsyncPutBatch;
use super::codec::{self, DecodedCall, ReplyFormat};
use super::consumers::Consumers;
use super::heartbeat::Heartbeat;
use super::identity::{Identity, is_credentials_segment};
use super::{ConnectionCore, xa};
use crate::error::{ConnectionError, PeerError, UsageError};
use crate::event::{CallDetails, CallId, ServerEvent};
use crate::link::{Address, CALL_OVERHEAD_BYTES, Frame, Message};
use crate::negotiate::NegotiatedMqiParams;
use crate::reply::{AsyncPuts, PutObject, Reply};
use crate::request::Request;

/// The connection state that a conversation has access to.
pub(crate) struct ConnectionContext<'a> {
    pub(crate) negotiated: &'a NegotiatedMqiParams,
    pub(crate) now: Instant,
    pub(crate) shared: &'a mut ConnectionCore,
}

/// One conversation. An unshared connection has exactly one.
#[derive(Debug)]
pub(crate) struct Conversation {
    id: u32,
    state: State,
    /// The calls that were received during asynchronous puts or a pipelined get, in order.
    queued: VecDeque<Frame>,
    /// The outcomes of asynchronous puts, for MQSTAT.
    puts: AsyncPuts,
    /// Whether an asynchronous put failed in the current unit of work, which therefore cannot be committed.
    unit_of_work_failed: bool,
    /// The objects that are open for output, by handle, for MQSTAT.
    objects: BTreeMap<i32, PutObject>,
    /// All open handles.
    handles: BTreeSet<i32>,
    pub(super) consumers: Consumers,
    /// The deadline that applies before MQCONN and after MQDISC.
    deadline: Option<Instant>,
}

/// The state of a conversation.
#[derive(Debug)]
enum State {
    /// The client may send credentials, until it sends MQCONN.
    AwaitingConnect(Identity),
    /// A call is in progress.
    Calling(Box<Calling>),
    /// Asynchronous puts are in progress.
    AsyncPutsInProgress(AsyncPutBatch),
    /// The client is connected, and no call is in progress.
    Connected {
        /// The time of the last activity.
        since: Instant,
    },
    /// MQDISC has completed or MQCONN has failed, and the client is expected to end the conversation.
    Disconnected,
    /// The server has abandoned the conversation. Every call fails with this reason.
    Abandoned(Reason),
}

#[derive(Debug)]
struct Calling {
    call: CallId,
    /// The address to which the reply is sent.
    reply_address: Address,
    format: ReplyFormat,
    /// The heartbeat state, for a waiting MQGET on an unshared connection.
    heartbeat: Option<Heartbeat>,
    /// The progress of a forced backout, if this call would commit a failed unit of work.
    backout_step: Option<BackoutStep>,
    /// Whether the call is a non-waiting MQGET, after which the client may send further gets before the
    /// reply.
    may_pipeline: bool,
}

/// A step in backing out a unit of work in which an asynchronous put has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BackoutStep {
    /// The unit of work is being backed out instead of committed by MQCMIT.
    Commit,
    /// The unit of work is being backed out before MQDISC.
    BeforeDisconnect,
    /// The backout is complete, and MQDISC is in progress.
    Disconnect,
}

impl Conversation {
    /// Creates a conversation that must send MQCONN before `deadline`.
    pub(crate) fn new(id: u32, identity: Identity, deadline: Instant) -> Self {
        Self {
            id,
            state: State::AwaitingConnect(identity),
            queued: VecDeque::new(),
            puts: AsyncPuts::default(),
            unit_of_work_failed: false,
            objects: BTreeMap::new(),
            handles: BTreeSet::new(),
            consumers: Consumers::new(id),
            deadline: Some(deadline),
        }
    }

    /// Returns a phrase that describes the state, for use at the end of an error message.
    pub(crate) fn name(&self) -> &'static str {
        match &self.state {
            State::AwaitingConnect(_) => "before MQCONN",
            State::Calling(_) | State::AsyncPutsInProgress(_) => "while a call is in progress",
            State::Connected { .. } => "between two calls",
            State::Disconnected => "after MQDISC",
            State::Abandoned(_) => "after it was abandoned",
        }
    }

    /// Returns the maximum size of a call. The limit is small unless the client is connected.
    pub(crate) fn call_bytes_max(&self, negotiated: &NegotiatedMqiParams) -> usize {
        match self.state {
            State::AwaitingConnect(_) | State::Disconnected | State::Abandoned(_) => CALL_OVERHEAD_BYTES,
            State::Calling(_) | State::AsyncPutsInProgress(_) | State::Connected { .. } => {
                negotiated.call_bytes_max()
            }
        }
    }

    /// Returns the total size of the queued calls, in bytes.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued.iter().map(|frame| frame.body.len()).sum()
    }

    /// Returns `true` if MQDISC has completed or MQCONN has failed.
    pub(crate) fn is_disconnected(&self) -> bool {
        matches!(self.state, State::Disconnected)
    }

    /// Returns `true` unless the conversation is disconnected or abandoned.
    pub(crate) fn is_alive(&self) -> bool {
        !matches!(self.state, State::Disconnected | State::Abandoned(_))
    }

    /// Processes a control segment or a reassembled call.
    pub(crate) fn handle(
        &mut self,
        frame: Frame,
        socket_identity: &mut Identity,
        cx: &mut ConnectionContext<'_>,
    ) -> Result<(), ConnectionError> {
        let segment_type = frame.header.segment_type;
        let is_call = segment_type.is_call() && !segment_type.is_reply();
        let is_for_consumers = cx.shared.jms
            && cx.negotiated.is_shared()
            && matches!(segment_type, SegmentType::REQUEST_MSGS | SegmentType::NOTIFICATION);
        match &mut self.state {
            State::AwaitingConnect(identity) if !is_call => {
                if identity.handle(&frame, cx)? {
                    *socket_identity = identity.clone();
                }
                Ok(())
            }
            State::AwaitingConnect(_) | State::Connected { .. } if is_call => self.start_call(&frame, cx),
            State::AsyncPutsInProgress(_) if is_call || is_for_consumers => {
                self.queued.push_back(frame);
                if self.queued.len() == 1 {
                    self.start_queued_puts(cx);
                }
                Ok(())
            }
            State::Calling(calling) if calling.may_pipeline && segment_type == SegmentType::MQGET => {
                self.queued.push_back(frame);
                Ok(())
            }
            _ if is_for_consumers => self.handle_consumer_frame(&frame, cx),
            // The get to interrupt may be this conversation's current call.
            State::Calling(_) if segment_type == SegmentType::SPI => match self.decode_call(&frame, cx)? {
                DecodedCall::Interrupt(target, reply) => {
                    self.interrupt(target, &reply, &frame, cx);
                    Ok(())
                }
                _ => Err(unexpected(segment_type, self.name())),
            },
            State::Abandoned(reason) if is_call => {
                let reason = *reason;
                let message = self.encode_refusal(&frame, reason, cx);
                cx.shared.outbound.send_call(Address::from_header(&frame.header), &message);
                Ok(())
            }
            // Process and discard late credentials for an abandoned conversation, so that the shared socket
            // stays open.
            State::Abandoned(_) if is_credentials_segment(segment_type) => {
                Identity::default().handle(&frame, cx)?;
                Ok(())
            }
            State::Connected { .. } if xa::is_call(segment_type) => {
                let body = xa::error_reply(&frame, cx.shared.outbound.coding());
                let single_segment = ControlFlags1::FIRST | ControlFlags1::LAST;
                let reply = segment_type.reply().unwrap_or(segment_type);
                cx.shared.outbound.send_control(
                    Address::from_header(&frame.header),
                    reply,
                    single_segment,
                    &body,
                );
                Ok(())
            }
            _ => Err(unexpected(segment_type, self.name())),
        }
    }

    /// Handles the caller's reply to a call.
    pub(crate) fn reply(
        &mut self,
        call: CallId,
        reply: Reply,
        socket_identity: &mut Identity,
        cx: &mut ConnectionContext<'_>,
    ) -> Result<(), ConnectionError> {
        if self.consumers.owns(call) {
            self.consumers.handle_reply(call, reply, cx);
            self.touch(cx.now);
            return Ok(());
        }
        match std::mem::replace(&mut self.state, State::Disconnected) {
            State::Calling(calling) if calling.call == call => self.finish_call(*calling, reply, cx)?,
            State::AsyncPutsInProgress(mut puts) => {
                if !puts.reply(call, reply.outcome())? {
                    self.state = State::AsyncPutsInProgress(puts);
                    return Ok(());
                }
                for (format, (cc, reason)) in puts.outcomes() {
                    self.record_async_put(format, cc, reason);
                }
                self.state = State::Connected { since: cx.now };
            }
            // The conversation was abandoned while the call was in progress.
            abandoned @ State::Abandoned(_) => {
                self.state = abandoned;
                return Ok(());
            }
            other => {
                self.state = other;
                return Err(UsageError::NoSuchCall.into());
            }
        }
        while matches!(self.state, State::Connected { .. })
            && let Some(next) = self.queued.pop_front()
        {
            self.handle(next, socket_identity, cx)?;
        }
        Ok(())
    }

    /// Returns `true` if the client is waiting for the reply to `call`.
    pub(crate) fn is_reply_awaited(&self, call: CallId) -> bool {
        !matches!(self.state, State::AsyncPutsInProgress(_)) || self.consumers.owns(call)
    }

    /// Abandons the conversation after a protocol violation, and fails the calls that the client is waiting
    /// for.
    pub(crate) fn fail(&mut self, violation: &SegmentHeader, shared: &mut ConnectionCore) {
        let (reason, out) = (Reason::CONNECTION_BROKEN, shared.outbound.coding());
        if let State::Calling(calling) = std::mem::replace(&mut self.state, State::Abandoned(reason)) {
            shared.outbound.send_call(calling.reply_address, &calling.format.encode_failure(reason, out));
        }
        if violation.segment_type.is_call() && !violation.segment_type.is_reply() {
            shared.outbound.send_call(
                Address::from_header(violation),
                &codec::failure_reply(violation.segment_type, 0, reason, out),
            );
        }
        self.abandon(reason);
    }

    /// Abandons the conversation after a handshake timeout, an idle timeout or a protocol violation. All
    /// later calls fail with `reason`.
    pub(crate) fn abandon(&mut self, reason: Reason) {
        self.state = State::Abandoned(reason);
        self.queued.clear();
        self.clear_handles();
        self.deadline = None;
    }

    /// Handles a queue manager shutdown. Fails a pending get, and returns `true` if there was one. Other
    /// pending calls get no reply, because they may have taken effect.
    pub(crate) fn stop(&mut self, shared: &mut ConnectionCore) -> bool {
        if let State::Calling(calling) = std::mem::replace(&mut self.state, State::Disconnected)
            && calling.format.is_get()
        {
            let Calling { reply_address, format, .. } = *calling;
            let message = format.encode_failure(Reason::Q_MGR_STOPPING, shared.outbound.coding());
            shared.outbound.send_call(reply_address, &message);
            return true;
        }
        false
    }

    /// Returns the time by which the client must have connected or, after MQDISC, ended the conversation.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Returns the time at which the conversation will have been idle for `idle`.
    pub(crate) fn idle_deadline(&self, idle: Option<Duration>) -> Option<Instant> {
        match self.state {
            State::Connected { since } if self.consumers.is_idle() => idle.map(|idle| since + idle),
            _ => None,
        }
    }

    /// Returns the heartbeat state of a waiting MQGET on an unshared connection.
    pub(crate) fn heartbeat(&mut self) -> Option<&mut Heartbeat> {
        match &mut self.state {
            State::Calling(calling) => calling.heartbeat.as_mut(),
            _ => None,
        }
    }

    /// Returns the time at which the heartbeat timer of a waiting MQGET expires.
    pub(crate) fn heartbeat_deadline(&self, last_received: Instant) -> Option<Instant> {
        match &self.state {
            State::Calling(calling) => {
                calling.heartbeat.as_ref().map(|heartbeat| heartbeat.poll_timeout(last_received))
            }
            _ => None,
        }
    }

    /// Handles a REQUEST_MSGS or NOTIFICATION.
    fn handle_consumer_frame(
        &mut self,
        frame: &Frame,
        cx: &mut ConnectionContext<'_>,
    ) -> Result<(), ConnectionError> {
        let Frame { header, body, .. } = frame;
        let reader = &mut Reader::new(body, header.coding());
        let malformed = |error| PeerError::Decode { segment: header.segment_type, error };
        let confirm = header
            .control_flags_1
            .contains(ControlFlags1::CONFIRM_REQUEST)
            .then(|| Address::from_header(header));
        self.touch(cx.now);
        if header.segment_type == SegmentType::NOTIFICATION {
            self.consumers.handle_notification(Notification::decode(reader).map_err(malformed)?, confirm, cx);
            return Ok(());
        }
        let request = RequestMessages::decode(reader).map_err(malformed)?;
        if self.handles.contains(&request.handle) {
            self.consumers.handle_request(request, confirm, cx);
        } else {
            let reason = if let State::Abandoned(reason) = self.state { reason } else { Reason::HOBJ_ERROR };
            self.consumers.refuse(&request, confirm, reason, cx.shared);
        }
        Ok(())
    }

    fn interrupt(
        &self,
        connection_id: [u8; 24],
        reply: &Message,
        frame: &Frame,
        cx: &mut ConnectionContext<'_>,
    ) {
        cx.shared.events.push_back(ServerEvent::Interrupt { conversation: self.id, connection_id });
        cx.shared.outbound.send_call(Address::from_header(&frame.header), reply);
    }

    /// Restarts the disconnect interval.
    fn touch(&mut self, now: Instant) {
        if let State::Connected { since } = &mut self.state {
            *since = now;
        }
    }

    fn clear_handles(&mut self) {
        self.objects.clear();
        self.handles.clear();
        self.consumers.close_all();
    }

    /// Starts a call. No other call may be in progress.
    fn start_call(&mut self, frame: &Frame, cx: &mut ConnectionContext<'_>) -> Result<(), ConnectionError> {
        let segment_type = frame.header.segment_type;
        // MQCONN must be the first call, and cannot be repeated.
        let identity = match &mut self.state {
            State::AwaitingConnect(identity) => Some(std::mem::take(identity)),
            _ => None,
        };
        if identity.is_some() != (segment_type == SegmentType::MQCONN) {
            let state = if identity.is_some() { "before MQCONN" } else { "after MQCONN" };
            return Err(unexpected(segment_type, state));
        }
        let (mut request, mut format) = match self.decode_call(frame, cx)? {
            DecodedCall::Dispatch(request, format) => (request, format),
            DecodedCall::Refused(format, reason) => {
                self.reject_call(format, reason, Address::from_header(&frame.header), cx);
                return Ok(());
            }
            DecodedCall::Interrupt(target, reply) => {
                self.interrupt(target, &reply, frame, cx);
                return Ok(());
            }
            DecodedCall::Handled(message) => {
                cx.shared.outbound.send_call(Address::from_header(&frame.header), &message);
                if identity.is_some() {
                    self.set_disconnected(cx);
                }
                return Ok(());
            }
        };
        let details = format.take_details();
        if format.async_put().is_some() {
            let mut puts = AsyncPutBatch::default();
            puts.add(cx.shared.emit_call(self.id, request, details), format, frame.body.len());
            self.state = State::AsyncPutsInProgress(puts);
            self.start_queued_puts(cx);
            return Ok(());
        }
        let mut backout_step = None;
        if let (Request::Connect(connect), Some(identity)) = (&mut request, identity) {
            connect.user = identity.user;
            connect.password = identity.password;
            self.deadline = None;
        } else if self.unit_of_work_failed && (format.is_commit() || format.is_disconnect()) {
            backout_step = Some(match format.is_commit() {
                true => BackoutStep::Commit,
                false => BackoutStep::BeforeDisconnect,
            });
            request = Request::Back;
        }
        let heartbeat = match &request {
            Request::Get { gmo, .. }
                if gmo.options.contains(GetOptions::WAIT) && !cx.negotiated.is_shared() =>
            {
                Heartbeat::new(cx.negotiated.heartbeat_s, cx.now)
            }
            _ => None,
        };
        let may_pipeline = !cx.negotiated.is_shared()
            && matches!(&request, Request::Get { gmo, .. } if !gmo.options.contains(GetOptions::WAIT));
        let call = cx.shared.emit_call(self.id, request, details);
        let reply_address = Address::from_header(&frame.header);
        self.state = State::Calling(Box::new(Calling {
            call,
            reply_address,
            format,
            heartbeat,
            backout_step,
            may_pipeline,
        }));
        Ok(())
    }

    /// Moves asynchronous puts from the front of the queue into the current batch. Any other call, valid or
    /// not, stays queued and is decoded again later.
    fn start_queued_puts(&mut self, cx: &mut ConnectionContext<'_>) {
        while let Some(next) = self.queued.front()
            && matches!(next.header.segment_type, SegmentType::MQPUT | SegmentType::MQPUT1)
            && matches!(&self.state, State::AsyncPutsInProgress(puts) if puts.has_capacity_for(next.body.len()))
            && let Ok(DecodedCall::Dispatch(request, format)) = self.decode_call(next, cx)
            && format.async_put().is_some()
        {
            let call = cx.shared.emit_call(self.id, request, CallDetails::default());
            if let State::AsyncPutsInProgress(puts) = &mut self.state {
                puts.add(call, format, next.body.len());
            }
            self.queued.pop_front();
        }
    }

    fn decode_call(
        &self,
        frame: &Frame,
        cx: &mut ConnectionContext<'_>,
    ) -> Result<DecodedCall, ConnectionError> {
        let segment_type = frame.header.segment_type;
        let out = cx.shared.outbound.coding();
        if let Some(reason) = frame.truncated {
            let max = self.call_bytes_max(cx.negotiated);
            let too_long = PeerError::CallLength { segment: segment_type, max };
            return codec::reject_truncated(frame, reason, cx.negotiated, out).ok_or(too_long.into());
        }
        match Body::decode(&frame.header, &frame.body, cx.negotiated.fap_level) {
            Ok(Body::Call(api, body)) => Ok(codec::decode_call(frame, api, body, cx.negotiated, cx.shared)?),
            Ok(_) => Err(unexpected(segment_type, self.name())),
            Err(error) => match codec::reason_for_decode_error(&error) {
                Some(reason) if segment_type == SegmentType::MQOPEN => {
                    Ok(DecodedCall::Handled(codec::malformed_open_reply(frame, reason, out)))
                }
                Some(reason) => Ok(DecodedCall::Handled(codec::failure_reply(segment_type, 0, reason, out))),
                None => Err(PeerError::Decode { segment: segment_type, error }.into()),
            },
        }
    }

    /// Encodes the failure of a call that an abandoned conversation has received.
    fn encode_refusal(&self, frame: &Frame, reason: Reason, cx: &mut ConnectionContext<'_>) -> Message {
        let out = cx.shared.outbound.coding();
        match self.decode_call(frame, cx) {
            Ok(DecodedCall::Dispatch(_, format) | DecodedCall::Refused(format, _)) => {
                format.encode_failure(reason, out)
            }
            _ => codec::failure_reply(frame.header.segment_type, 0, reason, out),
        }
    }

    /// Fails a call without passing it to the caller.
    fn reject_call(
        &mut self,
        format: ReplyFormat,
        reason: Reason,
        to: Address,
        cx: &mut ConnectionContext<'_>,
    ) {
        match format.async_put() {
            Some(_) => self.record_async_put(&format, CompCode::FAILED, reason),
            None => {
                let message = format.encode_failure(reason, cx.shared.outbound.coding());
                cx.shared.outbound.send_call(to, &message);
            }
        }
    }

    fn finish_call(
        &mut self,
        calling: Calling,
        reply: Reply,
        cx: &mut ConnectionContext<'_>,
    ) -> Result<(), ConnectionError> {
        let Calling { reply_address, format, backout_step, .. } = calling;
        let succeeded = reply.outcome().0 != CompCode::FAILED;
        if backout_step == Some(BackoutStep::BeforeDisconnect) && succeeded {
            let call = cx.shared.emit_call(self.id, Request::Disconnect, CallDetails::default());
            let backout_step = Some(BackoutStep::Disconnect);
            self.state = State::Calling(Box::new(Calling {
                call,
                reply_address,
                format,
                heartbeat: None,
                backout_step,
                may_pipeline: false,
            }));
            return Ok(());
        }
        let ends_conversation = (format.is_disconnect() && succeeded) || (format.is_connect() && !succeeded);
        if format.is_commit() || format.is_back() || format.is_disconnect() {
            self.unit_of_work_failed &= !succeeded;
        }
        self.track_handles(&format, &reply, cx);
        let message = self.encode_reply(format, backout_step.is_some(), reply, cx)?;
        cx.shared.outbound.send_call(reply_address, &message);
        if ends_conversation {
            self.set_disconnected(cx);
        } else {
            self.state = State::Connected { since: cx.now };
        }
        Ok(())
    }

    fn encode_reply(
        &mut self,
        format: ReplyFormat,
        backed_out: bool,
        reply: Reply,
        cx: &ConnectionContext<'_>,
    ) -> Result<Message, UsageError> {
        let out = cx.shared.outbound.coding();
        let succeeded = matches!(reply, Reply::Plain { cc: CompCode::OK, .. });
        if format.is_stat() && succeeded {
            return Ok(format.encode_stat(&std::mem::take(&mut self.puts), out));
        }
        if backed_out && succeeded {
            // Report that the whole unit of work was backed out instead of committed (MQRC 2003).
            let reply = Reply::Plain { cc: CompCode::WARNING, reason: Reason::BACKED_OUT };
            return format.encode_reply(reply, out);
        }
        format.encode_reply(reply, out)
    }

    /// Tracks the open handles, and their objects' names for MQSTAT.
    fn track_handles(&mut self, format: &ReplyFormat, reply: &Reply, cx: &mut ConnectionContext<'_>) {
        if let Reply::Open { cc, handle, od, .. } = reply
            && *cc != CompCode::FAILED
        {
            self.handles.insert(*handle);
            self.objects.extend(
                format.output_object().map(|requested| (*handle, PutObject::new(requested, Some(od)))),
            );
        }
        // A close that completes with a warning (2241, 2242) also releases the handle.
        if let Some(handle) = format.closed_handle()
            && reply.outcome().0 != CompCode::FAILED
        {
            self.objects.remove(&handle);
            self.handles.remove(&handle);
            self.consumers.close(handle, cx);
        }
    }

    fn record_async_put(&mut self, format: &ReplyFormat, cc: CompCode, reason: Reason) {
        let objects = &self.objects;
        self.puts.record(cc, reason, || match format.put_target() {
            Ok(od) => PutObject::new(od, None),
            Err(handle) => objects.get(&handle).cloned().unwrap_or_default(),
        });
        let in_unit = format.async_put().is_some_and(|async_put| async_put.in_unit_of_work);
        self.unit_of_work_failed |= in_unit && cc == CompCode::FAILED;
    }

    fn set_disconnected(&mut self, cx: &ConnectionContext<'_>) {
        self.state = State::Disconnected;
        self.clear_handles();
        self.deadline = Some(cx.now + cx.shared.config.handshake_timeout);
    }
}

pub(crate) fn unexpected(segment: SegmentType, state: &'static str) -> ConnectionError {
    // XA segment types have names, but are treated as unknown in any state that does not accept a call.
    if segment.name().is_none() || segment.0 >= SegmentType::XA_START.0 {
        return PeerError::Unknown(segment).into();
    }
    PeerError::Unexpected { segment, state }.into()
}
