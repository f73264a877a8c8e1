//! One conversation: from MQCONN, or what the client says about itself before, to MQDISC and its end.
//!
//! ```text
//!                                    reply: failed
//!   Identifying ──MQCONN──> Calling ───────────────> Disconnected <──┐
//!     │     ^                │   ^                                   │ reply to MQDISC
//!     └─────┘          reply │   │ a call                            │
//!   USERID, CONAUTH_INFO     v   │                                   │
//!                          Connected ──DISCINT──> Dead          (Calling)
//! ```
//!
//! One call is open at a time, or several puts whose answers the client does not wait for (`Putting`, in the place of
//! `Calling`). What it sends behind these is held until they are done and counted. The gets of
//! [`Consumers`] are open beside all of these.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use mq_wire::{
    Body, CompCode, ControlFlags1, GetOptions, Notification, Reader, Reason, RequestMessages, SegmentHeader,
    SegmentType,
};

use super::consumers::Consumers;
use super::form::{self, Asked, Form};
use super::heartbeat::Heartbeat;
use super::identity::{Identity, is_identity};
use super::unanswered::Unanswered;
use super::{Shared, xa};
use crate::error::{ConnectionError, OwnerError, PeerError};
use crate::event::{CallDetails, CallId, ServerEvent};
use crate::link::{Address, Arrived, CALL_OVERHEAD_BYTES, Message};
use crate::negotiate::Agreed;
use crate::reply::{AsyncPuts, PutObject, Reply};
use crate::request::Request;

/// What a conversation sees of its connection.
pub(crate) struct Around<'a> {
    pub(crate) agreed: &'a Agreed,
    pub(crate) now: Instant,
    pub(crate) shared: &'a mut Shared,
}

/// One conversation; that of a connection without sharing is one too.
#[derive(Debug)]
pub(crate) struct Conversation {
    id: u32,
    state: State,
    /// What came while a put was open that is not answered.
    held: VecDeque<Arrived>,
    /// How puts went that were not answered.
    puts: AsyncPuts,
    /// One of them failed in the unit of work: it cannot be committed.
    unit_failed: bool,
    /// By handle: objects open for output, for MQSTAT.
    objects: BTreeMap<i32, PutObject>,
    /// All open handles.
    handles: BTreeSet<i32>,
    pub(super) consumers: Consumers,
    /// Runs until MQCONN and after MQDISC.
    deadline: Option<Instant>,
}

/// Where a conversation stands; each state holds what exists then.
#[derive(Debug)]
enum State {
    /// The client says who it is; MQCONN ends that.
    Identifying(Identity),
    /// A call is open.
    Calling(Box<Calling>),
    /// Puts are open that the client does not wait for.
    Putting(Unanswered),
    /// Connected, no call is open.
    Connected {
        /// Since when.
        since: Instant,
    },
    /// MQDISC was answered, or MQCONN refused: the client is to end.
    Disconnected,
    /// This end has given it up: whatever is asked has this reason.
    Dead(Reason),
}

#[derive(Debug)]
struct Calling {
    call: CallId,
    /// Where the answer goes.
    to: Address,
    form: Form,
    /// Of an MQGET that waits on a connection without sharing.
    heartbeat: Option<Heartbeat>,
    /// How a commit goes on whose unit of work has to be backed out.
    backing_out: Option<BackingOut>,
    /// It is an MQGET that does not wait, so a client may send further gets before the reply.
    may_pipeline: bool,
}

/// The end of a unit of work in which a put has failed that was not answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BackingOut {
    /// It is being backed out in place of MQCMIT.
    Commit,
    /// It is being backed out before MQDISC.
    BeforeDisconnect,
    /// It was, and MQDISC is under way.
    Disconnect,
}

impl Conversation {
    /// A conversation that begins; until `deadline` it has to be connected.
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

    /// What it was doing, to follow "nothing came" or "unexpected".
    pub(crate) fn name(&self) -> &'static str {
        match &self.state {
            State::Identifying(_) => "before MQCONN",
            State::Calling(_) | State::Putting(_) => "while a call is in progress",
            State::Connected { .. } => "between two calls",
            State::Disconnected => "after MQDISC",
            State::Dead(_) => "after it was abandoned",
        }
    }

    /// The most bytes of a call: calls stay short until somebody has connected.
    pub(crate) fn call_bytes_max(&self, agreed: &Agreed) -> usize {
        match self.state {
            State::Identifying(_) | State::Disconnected | State::Dead(_) => CALL_OVERHEAD_BYTES,
            State::Calling(_) | State::Putting(_) | State::Connected { .. } => agreed.call_bytes_max(),
        }
    }

    /// Bytes of calls that wait for their turn.
    pub(crate) fn held_bytes(&self) -> usize {
        self.held.iter().map(|arrived| arrived.body.len()).sum()
    }

    /// Whether MQDISC was answered, or MQCONN refused.
    pub(crate) fn is_disconnected(&self) -> bool {
        matches!(self.state, State::Disconnected)
    }

    /// Whether something is still to be expected of it.
    pub(crate) fn is_alive(&self) -> bool {
        !matches!(self.state, State::Disconnected | State::Dead(_))
    }

    /// A segment, or a call whose segments have been joined, has come.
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
            // The get that is to be interrupted may be this conversation's open call.
            State::Calling(_) if segment_type == SegmentType::SPI => match self.read(&arrived, around)? {
                Asked::Interrupt(target, reply) => {
                    self.interrupt(target, &reply, &arrived, around);
                    Ok(())
                }
                _ => Err(unexpected(segment_type, self.name())),
            },
            State::Dead(reason) if is_call => {
                let message = form::refused(segment_type, 0, *reason, around.shared.outbound.coding());
                around.shared.outbound.call(Address::of(&arrived.header), &message);
                Ok(())
            }
            // Who was late says who it is after it was given up: that is no fault of the others on the socket.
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

    /// The owner answers a call.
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
            // Given up meanwhile.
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

    /// Whether the client waits for the answer to a call.
    pub(crate) fn is_awaited(&self, call: CallId) -> bool {
        !matches!(self.state, State::Putting(_)) || self.consumers.owns(call)
    }

    /// Gives up after a protocol violation, and fails the calls for which the client waits.
    pub(crate) fn fail(&mut self, violation: &SegmentHeader, shared: &mut Shared) {
        let (reason, out) = (Reason::CONNECTION_BROKEN, shared.outbound.coding());
        if let State::Calling(calling) = std::mem::replace(&mut self.state, State::Dead(reason)) {
            shared.outbound.call(calling.to, &calling.form.failed(reason, out));
        }
        if violation.segment_type.is_call() && !violation.segment_type.is_reply() {
            shared
                .outbound
                .call(Address::of(violation), &form::refused(violation.segment_type, 0, reason, out));
        }
        self.give_up(reason);
    }

    /// It was not connected in time, nothing was asked for the channel's disconnect interval, or the owner ends it.
    /// Whatever comes has this reason.
    pub(crate) fn give_up(&mut self, reason: Reason) {
        self.state = State::Dead(reason);
        self.held.clear();
        self.forget_handles();
        self.deadline = None;
    }

    /// The queue manager stops: a get that waits is told, what else is open is not, since it may have been done. Says
    /// whether it was told.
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

    /// When the handshake must be over, or the client have ended.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// When it has been idle for so long.
    pub(crate) fn idle_at(&self, idle: Option<Duration>) -> Option<Instant> {
        match self.state {
            State::Connected { since } if self.consumers.is_idle() => idle.map(|idle| since + idle),
            _ => None,
        }
    }

    /// The heartbeats of a waiting MQGET without sharing.
    pub(crate) fn heartbeat(&mut self) -> Option<&mut Heartbeat> {
        match &mut self.state {
            State::Calling(calling) => calling.heartbeat.as_mut(),
            _ => None,
        }
    }

    /// When they are due.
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

    /// A call has come and none is open.
    fn called(&mut self, arrived: &Arrived, around: &mut Around<'_>) -> Result<(), ConnectionError> {
        let segment_type = arrived.header.segment_type;
        // MQCONN is the first call, and never comes again.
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

    /// Unanswered puts that are next join those that are open. Whatever else is next, wrong or right, is read again in its turn.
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
            return form::cut(arrived, reason, around.agreed, out).ok_or(too_long.into());
        }
        match Body::decode(&arrived.header, &arrived.body, around.agreed.fap_level) {
            Ok(Body::Call(api, body)) => Ok(form::ask(arrived, api, body, around.agreed, around.shared)?),
            Ok(_) => Err(unexpected(segment_type, self.name())),
            Err(error) => match form::reason_of(&error) {
                Some(reason) if segment_type == SegmentType::MQOPEN => {
                    Ok(Asked::Answered(form::refused_open(arrived, reason, out)))
                }
                Some(reason) => Ok(Asked::Answered(form::refused(segment_type, 0, reason, out))),
                None => Err(PeerError::Decode { segment: segment_type, error }.into()),
            },
        }
    }

    /// A call that the owner never sees.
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
            // What the unit of work was to do has not been done, and nothing of it is left (MQRC 2003).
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
        // A warning (2241, 2242) closes it as well.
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
    // XA has names, but what comes at another time than a call is none that this machine serves.
    if segment.name().is_none() || segment.0 >= SegmentType::XA_START.0 {
        return PeerError::Unknown(segment).into();
    }
    PeerError::Unexpected { segment, state }.into()
}
