//! One conversation, from the credentials that precede MQCONN to MQDISC.
//!
//! ```text
//!                                    reply: failed
//!   Identifying ──MQCONN──> Calling ───────────────> Disconnected <──┐
//!     │     ^                │   ^                                   │ reply to MQDISC
//!     └─────┘          reply │   │ a call                            │
//!   USERID, CONAUTH_INFO     v   │                                   │
//!                          Connected ──DISCINT──> Abandoned     (Calling)
//! ```
//!
//! At any time, either one call (`Calling`) or several asynchronous puts (`Putting`) can be in progress.
//! Calls that follow asynchronous puts are queued until the puts have completed and their outcomes are
//! recorded. The gets of [`Consumers`] run concurrently with all of these.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use mq_wire::{
    Body, CompCode, ControlFlags1, GetOptions, Notification, Reader, Reason, RequestMessages, SegmentHeader,
    SegmentType,
};

use super::consumers::Consumers;
use super::codec::{self, Asked, Form};
use super::heartbeat::Heartbeat;
use super::identity::{Identity, is_identity};
use super::async_puts::Unanswered;
use super::{Shared, xa};
use crate::error::{ConnectionError, OwnerError, PeerError};
use crate::event::{CallDetails, CallId, ServerEvent};
use crate::link::{Address, Arrived, CALL_OVERHEAD_BYTES, Message};
use crate::negotiate::Agreed;
use crate::reply::{AsyncPuts, PutObject, Reply};
use crate::request::Request;

/// The connection state that a conversation has access to.
pub(crate) struct Around<'a> {
    pub(crate) agreed: &'a Agreed,
    pub(crate) now: Instant,
    pub(crate) shared: &'a mut Shared,
}

/// One conversation. An unshared connection has exactly one.
#[derive(Debug)]
pub(crate) struct Conversation {
    id: u32,
    state: State,
    /// The calls that were received during asynchronous puts or a pipelined get, in order.
    held: VecDeque<Arrived>,
    /// The outcomes of asynchronous puts, for MQSTAT.
    puts: AsyncPuts,
    /// Whether an asynchronous put failed in the current unit of work, which therefore cannot be committed.
    unit_failed: bool,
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
    Identifying(Identity),
    /// A call is in progress.
    Calling(Box<Calling>),
    /// Asynchronous puts are in progress.
    Putting(Unanswered),
    /// The client is connected, and no call is in progress.
    Connected {
        /// The time of the last activity.
        since: Instant,
    },
    /// MQDISC has completed or MQCONN has failed, and the client is expected to end the conversation.
    Disconnected,
    /// The server has abandoned the conversation. Every call fails with this reason.
    Dead(Reason),
}

#[derive(Debug)]
struct Calling {
    call: CallId,
    /// The address to which the reply is sent.
    to: Address,
    form: Form,
    /// The heartbeat state, for a waiting MQGET on an unshared connection.
    heartbeat: Option<Heartbeat>,
    /// The progress of a forced backout, if this call would commit a failed unit of work.
    backing_out: Option<BackingOut>,
    /// Whether the call is a non-waiting MQGET, after which the client may send further gets before the
    /// reply.
    may_pipeline: bool,
}

/// A step in backing out a unit of work in which an asynchronous put has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BackingOut {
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
            state: State::Identifying(identity),
            held: VecDeque::new(),
            puts: AsyncPuts::default(),
            unit_failed: false,
            objects: BTreeMap::new(),
            handles: BTreeSet::new(),
            consumers: Consumers::new(id),
            deadline: Some(deadline),
        }
    }

    /// Returns a phrase that describes the state, for use at the end of an error message.
    pub(crate) fn name(&self) -> &'static str {
        match &self.state {
            State::Identifying(_) => "before MQCONN",
            State::Calling(_) | State::Putting(_) => "while a call is in progress",
            State::Connected { .. } => "between two calls",
            State::Disconnected => "after MQDISC",
            State::Dead(_) => "after it was abandoned",
        }
    }

    /// Returns the maximum size of a call. The limit is small unless the client is connected.
    pub(crate) fn call_bytes_max(&self, agreed: &Agreed) -> usize {
        match self.state {
            State::Identifying(_) | State::Disconnected | State::Dead(_) => CALL_OVERHEAD_BYTES,
            State::Calling(_) | State::Putting(_) | State::Connected { .. } => agreed.call_bytes_max(),
        }
    }

    /// Returns the total size of the queued calls, in bytes.
    pub(crate) fn held_bytes(&self) -> usize {
        self.held.iter().map(|arrived| arrived.body.len()).sum()
    }

    /// Returns `true` if MQDISC has completed or MQCONN has failed.
    pub(crate) fn is_disconnected(&self) -> bool {
        matches!(self.state, State::Disconnected)
    }

    /// Returns `true` unless the conversation is disconnected or abandoned.
    pub(crate) fn is_alive(&self) -> bool {
        !matches!(self.state, State::Disconnected | State::Dead(_))
    }

    /// Processes a control segment or a reassembled call.
    pub(crate) fn handle(
        &mut self,
        arrived: Arrived,
        uid: &mut Identity,
        around: &mut Around<'_>,
    ) -> Result<(), ConnectionError> {
        let segment_type = arrived.header.segment_type;
        let is_call = segment_type.is_call() && !segment_type.is_reply();
        let consumes = around.shared.jms
            && around.agreed.is_shared()
            && matches!(segment_type, SegmentType::REQUEST_MSGS | SegmentType::NOTIFICATION);
        match &mut self.state {
            State::Identifying(identity) if !is_call => {
                if identity.handle(&arrived, around)? {
                    *uid = identity.clone();
                }
                Ok(())
            }
            State::Identifying(_) | State::Connected { .. } if is_call => self.called(&arrived, around),
            State::Putting(_) if is_call || consumes => {
                self.held.push_back(arrived);
                if self.held.len() == 1 {
                    self.open_further_puts(around);
                }
                Ok(())
            }
            State::Calling(calling) if calling.may_pipeline && segment_type == SegmentType::MQGET => {
                self.held.push_back(arrived);
                Ok(())
            }
            _ if consumes => self.consume(&arrived, around),
            // The get to interrupt may be this conversation's current call.
            State::Calling(_) if segment_type == SegmentType::SPI => match self.read(&arrived, around)? {
                Asked::Interrupt(target, reply) => {
                    self.interrupt(target, &reply, &arrived, around);
                    Ok(())
                }
                _ => Err(unexpected(segment_type, self.name())),
            },
            State::Dead(reason) if is_call => {
                let message = codec::refused(segment_type, 0, *reason, around.shared.outbound.coding());
                around.shared.outbound.call(Address::of(&arrived.header), &message);
                Ok(())
            }
            // Ignore late credentials for an abandoned conversation, so that the shared socket stays open.
            State::Dead(_) if is_identity(segment_type) => {
                Identity::default().handle(&arrived, around)?;
                Ok(())
            }
            State::Connected { .. } if xa::is_call(segment_type) => {
                let body = xa::refused(&arrived, around.shared.outbound.coding());
                let whole = ControlFlags1::FIRST | ControlFlags1::LAST;
                let reply = segment_type.reply().unwrap_or(segment_type);
                around.shared.outbound.control(Address::of(&arrived.header), reply, whole, &body);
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
        uid: &mut Identity,
        around: &mut Around<'_>,
    ) -> Result<(), ConnectionError> {
        if self.consumers.owns(call) {
            self.consumers.reply(call, reply, around);
            self.touch(around.now);
            return Ok(());
        }
        match std::mem::replace(&mut self.state, State::Disconnected) {
            State::Calling(calling) if calling.call == call => self.replied(*calling, reply, around)?,
            State::Putting(mut puts) => {
                if !puts.reply(call, reply.outcome())? {
                    self.state = State::Putting(puts);
                    return Ok(());
                }
                for (form, (cc, reason)) in puts.outcomes() {
                    self.count(form, cc, reason);
                }
                self.state = State::Connected { since: around.now };
            }
            // The conversation was abandoned while the call was in progress.
            dead @ State::Dead(_) => {
                self.state = dead;
                return Ok(());
            }
            other => {
                self.state = other;
                return Err(OwnerError::NoSuchCall.into());
            }
        }
        while matches!(self.state, State::Connected { .. })
            && let Some(next) = self.held.pop_front()
        {
            self.handle(next, uid, around)?;
        }
        Ok(())
    }

    /// Returns `true` if the client is waiting for the reply to `call`.
    pub(crate) fn is_awaited(&self, call: CallId) -> bool {
        !matches!(self.state, State::Putting(_)) || self.consumers.owns(call)
    }

    /// Abandons the conversation after a protocol violation, and fails the calls that the client is waiting
    /// for.
    pub(crate) fn fail(&mut self, violation: &SegmentHeader, shared: &mut Shared) {
        let (reason, out) = (Reason::CONNECTION_BROKEN, shared.outbound.coding());
        if let State::Calling(calling) = std::mem::replace(&mut self.state, State::Dead(reason)) {
            shared.outbound.call(calling.to, &calling.form.failed(reason, out));
        }
        if violation.segment_type.is_call() && !violation.segment_type.is_reply() {
            shared
                .outbound
                .call(Address::of(violation), &codec::refused(violation.segment_type, 0, reason, out));
        }
        self.give_up(reason);
    }

    /// Abandons the conversation after a handshake timeout, an idle timeout or a protocol violation. All
    /// later calls fail with `reason`.
    pub(crate) fn give_up(&mut self, reason: Reason) {
        self.state = State::Dead(reason);
        self.held.clear();
        self.forget_handles();
        self.deadline = None;
    }

    /// Handles a queue manager shutdown. Fails a pending get, and returns `true` if there was one. Other
    /// pending calls get no reply, because they may have taken effect.
    pub(crate) fn stop(&mut self, shared: &mut Shared) -> bool {
        if let State::Calling(calling) = std::mem::replace(&mut self.state, State::Disconnected)
            && calling.form.is_get()
        {
            let Calling { to, form, .. } = *calling;
            let message = form.failed(Reason::Q_MGR_STOPPING, shared.outbound.coding());
            shared.outbound.call(to, &message);
            return true;
        }
        false
    }

    /// Returns the time by which the client must have connected or, after MQDISC, ended the conversation.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Returns the time at which the conversation will have been idle for `idle`.
    pub(crate) fn idle_at(&self, idle: Option<Duration>) -> Option<Instant> {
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
    pub(crate) fn heartbeat_at(&self, heard: Instant) -> Option<Instant> {
        match &self.state {
            State::Calling(calling) => {
                calling.heartbeat.as_ref().map(|heartbeat| heartbeat.poll_timeout(heard))
            }
            _ => None,
        }
    }

    /// Handles a REQUEST_MSGS or NOTIFICATION.
    fn consume(&mut self, arrived: &Arrived, around: &mut Around<'_>) -> Result<(), ConnectionError> {
        let Arrived { header, body, .. } = arrived;
        let reader = &mut Reader::new(body, header.coding());
        let malformed = |error| PeerError::Decode { segment: header.segment_type, error };
        let confirm =
            header.control_flags_1.contains(ControlFlags1::CONFIRM_REQUEST).then(|| Address::of(header));
        self.touch(around.now);
        if header.segment_type == SegmentType::NOTIFICATION {
            self.consumers.notified(Notification::decode(reader).map_err(malformed)?, confirm, around);
            return Ok(());
        }
        let request = RequestMessages::decode(reader).map_err(malformed)?;
        if self.handles.contains(&request.handle) {
            self.consumers.request(request, confirm, around);
        } else {
            let reason = if let State::Dead(reason) = self.state { reason } else { Reason::HOBJ_ERROR };
            self.consumers.refuse(&request, confirm, reason, around.shared);
        }
        Ok(())
    }

    fn interrupt(
        &self,
        connection_id: [u8; 24],
        reply: &Message,
        arrived: &Arrived,
        around: &mut Around<'_>,
    ) {
        around.shared.events.push_back(ServerEvent::Interrupt { conversation: self.id, connection_id });
        around.shared.outbound.call(Address::of(&arrived.header), reply);
    }

    /// Restarts the disconnect interval.
    fn touch(&mut self, now: Instant) {
        if let State::Connected { since } = &mut self.state {
            *since = now;
        }
    }

    fn forget_handles(&mut self) {
        self.objects.clear();
        self.handles.clear();
        self.consumers.close_all();
    }

    /// Starts a call. No other call may be in progress.
    fn called(&mut self, arrived: &Arrived, around: &mut Around<'_>) -> Result<(), ConnectionError> {
        let segment_type = arrived.header.segment_type;
        // MQCONN must be the first call, and cannot be repeated.
        let identity = match &mut self.state {
            State::Identifying(identity) => Some(std::mem::take(identity)),
            _ => None,
        };
        if identity.is_some() != (segment_type == SegmentType::MQCONN) {
            let state = if identity.is_some() { "before MQCONN" } else { "after MQCONN" };
            return Err(unexpected(segment_type, state));
        }
        let (mut request, mut form) = match self.read(arrived, around)? {
            Asked::Owner(request, form) => (request, form),
            Asked::Refused(form, reason) => {
                self.refused(form, reason, Address::of(&arrived.header), around);
                return Ok(());
            }
            Asked::Interrupt(target, reply) => {
                self.interrupt(target, &reply, arrived, around);
                return Ok(());
            }
            Asked::Answered(message) => {
                around.shared.outbound.call(Address::of(&arrived.header), &message);
                if identity.is_some() {
                    self.disconnected(around);
                }
                return Ok(());
            }
        };
        let details = form.take_details();
        if form.silent().is_some() {
            let mut puts = Unanswered::default();
            puts.add(around.shared.call(self.id, request, details), form, arrived.body.len());
            self.state = State::Putting(puts);
            self.open_further_puts(around);
            return Ok(());
        }
        let mut backing_out = None;
        if let (Request::Connect(connect), Some(identity)) = (&mut request, identity) {
            connect.user = identity.user;
            connect.password = identity.password;
            self.deadline = None;
        } else if self.unit_failed && (form.is_commit() || form.is_disconnect()) {
            backing_out = Some(match form.is_commit() {
                true => BackingOut::Commit,
                false => BackingOut::BeforeDisconnect,
            });
            request = Request::Back;
        }
        let heartbeat = match &request {
            Request::Get { gmo, .. }
                if gmo.options.contains(GetOptions::WAIT) && !around.agreed.is_shared() =>
            {
                Heartbeat::new(around.agreed.heartbeat_s, around.now)
            }
            _ => None,
        };
        let may_pipeline = !around.agreed.is_shared()
            && matches!(&request, Request::Get { gmo, .. } if !gmo.options.contains(GetOptions::WAIT));
        let call = around.shared.call(self.id, request, details);
        let to = Address::of(&arrived.header);
        self.state =
            State::Calling(Box::new(Calling { call, to, form, heartbeat, backing_out, may_pipeline }));
        Ok(())
    }

    /// Moves asynchronous puts from the front of the queue into the current batch. Any other call, valid or
    /// not, stays queued and is decoded again later.
    fn open_further_puts(&mut self, around: &mut Around<'_>) {
        while let Some(next) = self.held.front()
            && matches!(next.header.segment_type, SegmentType::MQPUT | SegmentType::MQPUT1)
            && matches!(&self.state, State::Putting(puts) if puts.has_room_for(next.body.len()))
            && let Ok(Asked::Owner(request, form)) = self.read(next, around)
            && form.silent().is_some()
        {
            let call = around.shared.call(self.id, request, CallDetails::default());
            if let State::Putting(puts) = &mut self.state {
                puts.add(call, form, next.body.len());
            }
            self.held.pop_front();
        }
    }

    fn read(&self, arrived: &Arrived, around: &mut Around<'_>) -> Result<Asked, ConnectionError> {
        let segment_type = arrived.header.segment_type;
        let out = around.shared.outbound.coding();
        if let Some(reason) = arrived.cut {
            let max = self.call_bytes_max(around.agreed);
            let too_long = PeerError::CallLength { segment: segment_type, max };
            return codec::cut(arrived, reason, around.agreed, out).ok_or(too_long.into());
        }
        match Body::decode(&arrived.header, &arrived.body, around.agreed.fap_level) {
            Ok(Body::Call(api, body)) => Ok(codec::ask(arrived, api, body, around.agreed, around.shared)?),
            Ok(_) => Err(unexpected(segment_type, self.name())),
            Err(error) => match codec::reason_of(&error) {
                Some(reason) if segment_type == SegmentType::MQOPEN => {
                    Ok(Asked::Answered(codec::refused_open(arrived, reason, out)))
                }
                Some(reason) => Ok(Asked::Answered(codec::refused(segment_type, 0, reason, out))),
                None => Err(PeerError::Decode { segment: segment_type, error }.into()),
            },
        }
    }

    /// Fails a call without passing it to the caller.
    fn refused(&mut self, form: Form, reason: Reason, to: Address, around: &mut Around<'_>) {
        match form.silent() {
            Some(_) => self.count(&form, CompCode::FAILED, reason),
            None => {
                let message = form.failed(reason, around.shared.outbound.coding());
                around.shared.outbound.call(to, &message);
            }
        }
    }

    fn replied(
        &mut self,
        calling: Calling,
        reply: Reply,
        around: &mut Around<'_>,
    ) -> Result<(), ConnectionError> {
        let Calling { to, form, backing_out, .. } = calling;
        let done = reply.outcome().0 != CompCode::FAILED;
        if backing_out == Some(BackingOut::BeforeDisconnect) && done {
            let call = around.shared.call(self.id, Request::Disconnect, CallDetails::default());
            let backing_out = Some(BackingOut::Disconnect);
            self.state = State::Calling(Box::new(Calling {
                call,
                to,
                form,
                heartbeat: None,
                backing_out,
                may_pipeline: false,
            }));
            return Ok(());
        }
        let is_over = (form.is_disconnect() && done) || (form.is_connect() && !done);
        if form.is_commit() || form.is_back() || form.is_disconnect() {
            self.unit_failed &= !done;
        }
        self.remember(&form, &reply, around);
        let message = self.message(form, backing_out.is_some(), reply, around)?;
        around.shared.outbound.call(to, &message);
        if is_over {
            self.disconnected(around);
        } else {
            self.state = State::Connected { since: around.now };
        }
        Ok(())
    }

    fn message(
        &mut self,
        form: Form,
        backed_out: bool,
        reply: Reply,
        around: &Around<'_>,
    ) -> Result<Message, OwnerError> {
        let out = around.shared.outbound.coding();
        let done = matches!(reply, Reply::Plain { cc: CompCode::OK, .. });
        if form.is_stat() && done {
            return Ok(form.counted(&std::mem::take(&mut self.puts), out));
        }
        if backed_out && done {
            // Report that the whole unit of work was backed out instead of committed (MQRC 2003).
            let reply = Reply::Plain { cc: CompCode::WARNING, reason: Reason::BACKED_OUT };
            return form.answer(reply, out);
        }
        form.answer(reply, out)
    }

    /// Tracks the open handles, and their objects' names for MQSTAT.
    fn remember(&mut self, form: &Form, reply: &Reply, around: &mut Around<'_>) {
        if let Reply::Open { cc, handle, od, .. } = reply
            && *cc != CompCode::FAILED
        {
            self.handles.insert(*handle);
            self.objects
                .extend(form.opens_for_output().map(|asked| (*handle, PutObject::new(asked, Some(od)))));
        }
        // A close that completes with a warning (2241, 2242) also releases the handle.
        if let Some(handle) = form.closes()
            && reply.outcome().0 != CompCode::FAILED
        {
            self.objects.remove(&handle);
            self.handles.remove(&handle);
            self.consumers.close(handle, around);
        }
    }

    fn count(&mut self, form: &Form, cc: CompCode, reason: Reason) {
        let objects = &self.objects;
        self.puts.count(cc, reason, || match form.put_object() {
            Ok(od) => PutObject::new(od, None),
            Err(handle) => objects.get(&handle).cloned().unwrap_or_default(),
        });
        let in_unit = form.silent().is_some_and(|silent| silent.in_unit);
        self.unit_failed |= in_unit && cc == CompCode::FAILED;
    }

    fn disconnected(&mut self, around: &Around<'_>) {
        self.state = State::Disconnected;
        self.forget_handles();
        self.deadline = Some(around.now + around.shared.config.handshake_timeout);
    }
}

pub(crate) fn unexpected(segment: SegmentType, state: &'static str) -> ConnectionError {
    // XA segment types have names, but are treated as unknown in any state that does not accept a call.
    if segment.name().is_none() || segment.0 >= SegmentType::XA_START.0 {
        return PeerError::Unknown(segment).into();
    }
    PeerError::Unexpected { segment, state }.into()
}
