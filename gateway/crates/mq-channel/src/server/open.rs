//! An open channel: its conversations and the state of the socket as a whole.
//!
//! An unshared socket has one conversation, with id 0, in TSH segments. On a shared socket, SOCKET_ACTION
//! starts and ends conversations, each segment carries its conversation's id, and heartbeats use TSHC in both
//! directions.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use mq_wire::{
    Body, ControlFlags1, Reason, SegmentKind, SegmentType, SocketAction, SocketActionType, Writer,
};

use super::ConnectionCore;
use super::conversation::{ConnectionContext, Conversation, unexpected};
use super::heartbeat::SocketHeartbeat;
use super::identity::Identity;
use crate::error::{ConnectionError, PeerError};
use crate::event::{CallId, Event, ServerChannelConfig, ServerEvent};
use crate::link::{Address, Frame};
use crate::negotiate::NegotiatedMqiParams;
use crate::reply::Reply;

/// Whether the channel stays open after an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flow {
    Continue,
    /// The client has disconnected normally.
    Ended,
}

/// The state of an open channel.
#[derive(Debug)]
pub(crate) struct OpenMqiChannel {
    negotiated: NegotiatedMqiParams,
    /// The disconnect interval (DISCINT).
    idle_timeout: Option<Duration>,
    /// The default credentials for conversations that do not send their own.
    socket_identity: Identity,
    conversations: BTreeMap<u32, Conversation>,
    heartbeat: Option<SocketHeartbeat>,
    /// The deadline that applies while the socket has no conversations.
    deadline: Option<Instant>,
}

impl OpenMqiChannel {
    /// Creates the channel with its first conversation.
    pub(crate) fn new(
        negotiated: NegotiatedMqiParams,
        terms: &ServerChannelConfig,
        first: u32,
        deadline: Instant,
    ) -> Self {
        let conversation = Conversation::new(first, Identity::default(), deadline);
        let heartbeat =
            if negotiated.is_shared() { SocketHeartbeat::new(negotiated.heartbeat_s) } else { None };
        Self {
            negotiated,
            idle_timeout: (terms.idle_s != 0).then(|| Duration::from_secs(terms.idle_s.into())),
            socket_identity: Identity::default(),
            conversations: BTreeMap::from([(first, conversation)]),
            heartbeat,
            deadline: None,
        }
    }

    /// Returns a phrase that describes the state, for use at the end of an error message.
    pub(crate) fn name(&self) -> &'static str {
        let mut conversations = self.conversations.values();
        match (conversations.next(), conversations.next()) {
            (None, _) => "without a conversation",
            (Some(only), None) => only.name(),
            _ => "on a shared socket",
        }
    }

    /// Returns the maximum size of a call on `conversation`, or `None` if it does not exist.
    pub(crate) fn call_bytes_max(&self, conversation: u32) -> Option<usize> {
        self.conversations.get(&conversation).map(|found| found.call_bytes_max(&self.negotiated))
    }

    /// Returns the total size of the queued calls, in bytes.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.conversations.values().map(Conversation::queued_bytes).sum()
    }

    /// Returns `true` if every conversation has disconnected, so that the end of the stream is not an error.
    pub(crate) fn all_disconnected(&self) -> bool {
        self.conversations.values().all(Conversation::is_disconnected)
    }

    /// Processes a control segment or a reassembled call.
    pub(crate) fn handle(
        &mut self,
        frame: Frame,
        now: Instant,
        shared: &mut ConnectionCore,
    ) -> Result<Flow, ConnectionError> {
        let (kind, segment_type) = (frame.header.kind, frame.header.segment_type);
        if (kind == SegmentKind::Tsh) == self.negotiated.is_shared() {
            return Err(PeerError::HeaderKind.into());
        }
        match segment_type {
            SegmentType::HEARTBEAT => self.heartbeat(&frame, shared),
            SegmentType::SOCKET_ACTION if self.negotiated.is_shared() => {
                return self.handle_socket_action(&frame, now, shared);
            }
            SegmentType::STATUS => return self.handle_status(&frame),
            _ => self.dispatch(frame, now, shared),
        }
        .map(|()| Flow::Continue)
    }

    /// Passes a segment to its conversation. With JMS, a protocol violation ends only that conversation if
    /// others share the socket.
    fn dispatch(
        &mut self,
        frame: Frame,
        now: Instant,
        shared: &mut ConnectionCore,
    ) -> Result<(), ConnectionError> {
        let header = frame.header;
        let id = header.conversation_id;
        let isolate_violations = shared.jms
            && header.kind == SegmentKind::Tshm
            && self.conversations.iter().any(|(other, found)| *other != id && found.is_alive());
        let Some(conversation) = self.conversations.get_mut(&id).filter(|_| header.kind != SegmentKind::Tshc)
        else {
            // A listener's thread may still send after its conversation has ended.
            return if isolate_violations { Ok(()) } else { Err(PeerError::Conversation(id).into()) };
        };
        let mut cx = ConnectionContext { negotiated: &self.negotiated, now, shared };
        match conversation.handle(frame, &mut self.socket_identity, &mut cx) {
            Err(error @ ConnectionError::Peer(_)) if isolate_violations => {
                if conversation.is_alive() {
                    shared.events.push_back(ServerEvent::ConversationFailed { conversation: id, error });
                }
                conversation.fail(&header, shared);
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Handles the caller's reply to a call.
    pub(crate) fn reply(
        &mut self,
        call: CallId,
        reply: Reply,
        now: Instant,
        shared: &mut ConnectionCore,
    ) -> Result<(), ConnectionError> {
        // The conversation may have ended before the caller replied.
        let Some(conversation) = self.conversations.get_mut(&call.conversation) else { return Ok(()) };
        let mut cx = ConnectionContext { negotiated: &self.negotiated, now, shared };
        conversation.reply(call, reply, &mut self.socket_identity, &mut cx)
    }

    /// Returns `true` if the client is waiting for the reply to `call`.
    pub(crate) fn is_reply_awaited(&self, call: CallId) -> bool {
        self.conversations.get(&call.conversation).is_none_or(|found| found.is_reply_awaited(call))
    }

    /// Handles a queue manager shutdown. Returns whether a STATUS should follow. It must not on an unshared
    /// socket whose get was just failed, because the client would mistake it for the reply.
    pub(crate) fn stop(&mut self, shared: &mut ConnectionCore) -> bool {
        let mut get_failed = false;
        for conversation in self.conversations.values_mut() {
            get_failed |= conversation.stop(shared);
        }
        self.negotiated.is_shared() || !get_failed
    }

    /// Returns the time at which [`Self::handle_timeout`] must be called.
    pub(crate) fn poll_timeout(&self, last_received: Instant) -> Option<Instant> {
        let conversations = self.conversations.values().flat_map(|conversation| {
            let (idle_at, heartbeat_at) = (
                conversation.idle_deadline(self.idle_timeout),
                conversation.heartbeat_deadline(last_received),
            );
            [conversation.deadline(), idle_at, heartbeat_at, conversation.consumers.poll_timeout()]
                .into_iter()
                .flatten()
        });
        let socket = self.heartbeat.as_ref().map(|heartbeat| heartbeat.poll_timeout(last_received));
        conversations.chain(socket).chain(self.deadline).min()
    }

    /// Handles all expired timers.
    pub(crate) fn handle_timeout(
        &mut self,
        now: Instant,
        shared: &mut ConnectionCore,
    ) -> Result<Flow, ConnectionError> {
        let expired = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        let last_received = shared.last_received;
        let mut finished = expired(self.deadline);
        let (mut ended, mut abandoned) = (Vec::new(), Vec::new());
        let is_active = |found: &Conversation| found.is_alive() && !expired(found.deadline());
        let is_used = self.conversations.values().any(is_active);
        for (id, conversation) in &mut self.conversations {
            if expired(conversation.deadline()) {
                if conversation.is_disconnected() {
                    // The conversation's work is complete, so it is harmless that the client did not end it.
                    ended.push(*id);
                } else if is_used {
                    // Keep the socket open for the other conversations. The server has no segment for ending
                    // a single conversation, so the client finds out from its next call, which is MQCONN.
                    conversation.abandon(Reason::CONNECTION_BROKEN);
                    abandoned.push(*id);
                } else {
                    return Err(ConnectionError::Silent(conversation.name()));
                }
            }
            if expired(conversation.idle_deadline(self.idle_timeout)) {
                conversation.abandon(Reason::CONNECTION_BROKEN);
                abandoned.push(*id);
            }
            conversation.consumers.handle_timeout(&mut ConnectionContext {
                negotiated: &self.negotiated,
                now,
                shared,
            });
            if let Some(heartbeat) = conversation.heartbeat() {
                heartbeat.handle_timeout(now, last_received, &mut shared.outbound)?;
            }
        }
        for id in &ended {
            self.conversations.remove(id);
        }
        finished |= self.conversations.is_empty() && !ended.is_empty();
        if finished {
            return Ok(Flow::Ended);
        }
        let events = ended.into_iter().chain(abandoned);
        shared.events.extend(events.map(|conversation| Event::ConversationEnded { conversation }.into()));
        if !self.conversations.values().any(Conversation::is_alive) && !self.all_disconnected() {
            return Err(ConnectionError::Idle);
        }
        if let Some(heartbeat) = &mut self.heartbeat {
            heartbeat.handle_timeout(now, last_received, &mut shared.outbound)?;
        }
        Ok(Flow::Continue)
    }

    fn heartbeat(&mut self, frame: &Frame, shared: &mut ConnectionCore) -> Result<(), ConnectionError> {
        // On an unshared socket, heartbeats belong to an MQGET. On a shared socket, the client may send them
        // at any time.
        let starting = self.conversations.values().all(|conversation| conversation.deadline().is_some());
        if starting && !self.negotiated.is_shared() {
            return Err(unexpected(frame.header.segment_type, self.name()));
        }
        // A heartbeat without CONFIRM_REQUEST is the response to ours.
        if frame.header.control_flags_1.contains(ControlFlags1::CONFIRM_REQUEST) {
            let to = if self.negotiated.is_shared() { Address::SOCKET } else { Address::UNSHARED };
            let single_segment = ControlFlags1::FIRST | ControlFlags1::LAST;
            shared.outbound.send_control(to, SegmentType::HEARTBEAT, single_segment, &[]);
        }
        Ok(())
    }

    /// Handles a SOCKET_ACTION, which starts or ends a conversation.
    fn handle_socket_action(
        &mut self,
        frame: &Frame,
        now: Instant,
        shared: &mut ConnectionCore,
    ) -> Result<Flow, ConnectionError> {
        let segment = frame.header.segment_type;
        let action = match Body::decode(&frame.header, &frame.body, self.negotiated.fap_level) {
            Ok(Body::SocketAction(action)) => action,
            Ok(_) => return Err(unexpected(segment, self.name())),
            Err(error) => return Err(PeerError::Decode { segment, error }.into()),
        };
        let id = action.conversation_id;
        match action.action {
            SocketActionType::START => {
                let is_full = self.conversations.len() >= self.negotiated.conversations as usize;
                if is_full || self.conversations.contains_key(&id) {
                    return Err(PeerError::Conversation(id).into());
                }
                let deadline = now + shared.config.handshake_timeout;
                self.conversations.insert(id, Conversation::new(id, self.socket_identity.clone(), deadline));
                self.deadline = None;
                // Echo the request's ids. The fields after them are only for tracing.
                let response = SocketAction { action: SocketActionType::STARTED, ..action };
                let mut body = BytesMut::new();
                response.encode(&mut Writer::new(&mut body, shared.outbound.coding()));
                let to = Address::conversation(id, action.request_id);
                shared.outbound.send_control(to, segment, ControlFlags1::empty(), &body);
                Ok(Flow::Continue)
            }
            SocketActionType::END => {
                if self.conversations.remove(&id).is_none() {
                    return Err(PeerError::Conversation(id).into());
                }
                shared.inbound.discard_partial_call(id);
                shared.events.push_back(Event::ConversationEnded { conversation: id }.into());
                if !self.conversations.is_empty() {
                    return Ok(Flow::Continue);
                }
                // When it ends the last conversation, the client may announce that it is closing the socket.
                if frame.header.control_flags_1.contains(ControlFlags1::CLOSE_CHANNEL) {
                    return Ok(Flow::Ended);
                }
                self.deadline = Some(now + shared.config.handshake_timeout);
                Ok(Flow::Continue)
            }
            other => Err(PeerError::SocketAction(other).into()),
        }
    }

    fn handle_status(&self, frame: &Frame) -> Result<Flow, ConnectionError> {
        if self.all_disconnected() {
            return Ok(Flow::Ended);
        }
        let segment = frame.header.segment_type;
        match Body::decode(&frame.header, &frame.body, self.negotiated.fap_level) {
            Ok(Body::Status(Some(status))) => Err(ConnectionError::Refused(status.code)),
            Ok(_) => Err(ConnectionError::Closed(self.name())),
            Err(error) => Err(PeerError::Decode { segment, error }.into()),
        }
    }
}
