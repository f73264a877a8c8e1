//! The task that serves one MQ client socket. It drives the channel state machine and holds a core connection
//! for each conversation.

mod admit;
mod jms;

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use mq_channel::message::FirstSegment;
use mq_channel::{CallDetails, Event, Reply, Request, ServerConfig, ServerConnection, ServerEvent};
use mq_wire::{ChannelName, Reason, StatusCode, UserId};
use mqe_exits::channel::ChannelExitError;
use qmgr::{CallExtras, CallId, ClientSocket, Login, Verb};
use store::BodyFile;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::conversation::Conversation;
use super::convert::{self, PendingCall, ReplyContext};
use super::deliver::{DeliveryResult, deliver};
use super::exits::SocketExits;
use super::pending::PendingOps;
use crate::channels::instances::InstanceGuard;
use crate::channels::{self, ChannelServer};
use crate::clock;
use crate::core::{
    self, BodyBudget, Command, ConnectionCount, CoreHandle, JmsCommand, Lane, MqCommand, MqResponse, Stopped,
};
use crate::net::{
    AcceptedConnection, ConnectionLimit, DESCRIPTORS, IncomingBudget, MemoryReservation, PartialMessage,
    Pipe, SenderKind, Upload, UploadError,
};
use crate::telemetry;
use crate::users::Users;

/// The state shared by all connections of the MQ listener.
#[derive(Debug)]
pub(crate) struct MqServer {
    pub(crate) hub: Option<Arc<dyn core::DeviceLookup>>,
    pub(crate) core: CoreHandle,
    /// The configuration for the protocol state machines.
    pub(crate) config: Arc<ServerConfig>,
    /// The memory budget for reading bodies.
    pub(crate) bodies: BodyBudget,
    pub(crate) incoming: IncomingBudget,
    /// The users that can log in.
    pub(crate) users: Arc<Users>,
    /// Closes the connections that have no call in flight.
    pub(crate) quiesce: CancellationToken,
    /// Closes all connections.
    pub(crate) stop: CancellationToken,
    /// The connection counts for `status`.
    pub(crate) count: Arc<ConnectionCount>,
    /// The time after which a client that reads nothing is disconnected.
    pub(crate) write_stall: Duration,
    /// The TLS acceptor, if the listeners accept TLS.
    pub(crate) tls: Option<mqe_tls::Acceptor>,
    /// The server for message channels, which other queue managers reach on the same port.
    pub(crate) channels: Arc<ChannelServer>,
}

/// The time after which an idle socket is closed while the queue manager quiesces. A call made before then
/// receives the quiescing reason code.
const QUIESCE_IDLE: Duration = Duration::from_secs(1);

// A put whose body is first written to a file must be the only outstanding call, or later puts would overtake
// it.
const _: () = assert!(mq_channel::UNANSWERED_BYTES_MAX <= store::BODY_FILE_BYTES);

/// The reason why a connection ended abnormally.
#[derive(Debug, thiserror::Error)]
pub(super) enum CloseReason {
    #[error("{0}")]
    Exit(#[from] ChannelExitError),
    #[error("{0}")]
    Length(#[from] mq_channel::SegmentLengthError),
    #[error("{0}")]
    Protocol(#[from] mq_channel::ConnectionError),
    #[error("{0}")]
    Upload(#[from] UploadError),
    #[error("socket error: {0}")]
    Socket(#[from] io::Error),
    #[error("{0}")]
    Stopped(#[from] Stopped),
    #[error("the journal failed; pending requests will not be answered")]
    NotDurable,
    #[error("the journal failed; dropping all connections")]
    Recovery,
    #[error("an operator stopped the channel")]
    ByOperator,
    #[error("the caller is a queue manager, not a client")]
    MessageChannel(Bytes),
}

/// Serves one client until it disconnects.
pub(crate) async fn serve(server: Arc<MqServer>, accepted: AcceptedConnection) {
    // Wait for store recovery. If the core has stopped, close the connection.
    let Ok(core) = server.core.live_connection().await else { return };
    let core = Arc::new(core);
    let span = telemetry::mq_connection(core.conn(), accepted.peer);
    let count_guard = server.count.register();
    async {
        tracing::debug!("connected");
        let AcceptedConnection { mut pipe, peer, over_limit, exposed, permit, operator, .. } = accepted;
        if let Some(acceptor) = server.tls.as_ref().filter(|_| operator.is_none()) {
            let secured = Box::pin(server.stop.run_until_cancelled(accept_optional_tls(
                pipe,
                acceptor,
                server.config.handshake_timeout,
            )));
            let Some(Some(secured)) = secured.await else { return };
            pipe = secured;
        }
        // The channel is unbounded because the core never waits for a connection. The state machine limits
        // the outstanding calls, and thus the queued responses.
        let (out, responses) = mpsc::unbounded_channel();
        let state_machine = ServerConnection::new(Arc::clone(&server.config), clock::instant()).with_jms();
        let mut socket = Socket {
            server: &server,
            core: &core,
            peer,
            pipe,
            state_machine,
            responses,
            out,
            channel: None,
            exits: None,
            first_bytes: Some(BytesMut::new()),
            over_limit,
            exposed,
            operator,
            conversations: HashMap::new(),
            pending: HashMap::new(),
            upload: server.incoming.upload(SenderKind::Server),
            reservations: Vec::new(),
            pending_ops: PendingOps::new(),
            next_call: 1,
            idle_since: clock::instant(),
            ended: false,
            is_stopped: false,
        };
        let outcome = tokio::select! {
            biased;
            () = core.wait_for_journal_failure() => Err(CloseReason::Recovery),
            outcome = socket.run() => outcome,
        };
        if let Err(CloseReason::Exit(_)) = outcome {
            socket.state_machine.close_with(StatusCode::CLOSED_BY_EXIT);
            // The exit that closed the channel may block this write too.
            let _ = socket.flush().await;
        }
        let Socket {
            pipe,
            conversations,
            channel,
            exits,
            state_machine,
            pending_ops,
            upload,
            reservations,
            ..
        } = socket;
        // Closing takes a while, and other connections may be waiting for this memory.
        drop((state_machine, pending_ops, upload, reservations));
        // Notify the core first, so that units of work are backed out while the socket drains.
        for conversation in conversations.into_values() {
            conversation.close().await;
        }
        match outcome {
            _ if pipe.record_if_empty_connection() => tracing::debug!("closed without sending anything"),
            _ if pipe.client_attempted_tls() => {
                tracing::info!("refused: the caller uses TLS, but [queue_manager] lacks tls = true");
            }
            Ok(()) => tracing::debug!("ended"),
            Err(CloseReason::MessageChannel(_)) if let Some(limit) = over_limit => log_refusal(limit),
            Err(CloseReason::MessageChannel(first_bytes)) => {
                // Box the future, or it would enlarge every client's task.
                Box::pin(channels::serve(&server.channels, pipe, peer, exposed, first_bytes)).await;
                return drop((permit, count_guard));
            }
            Err(CloseReason::Exit(cause)) => tracing::warn!("{cause}"),
            Err(cause @ CloseReason::Stopped(_)) => tracing::debug!(why = %cause, "connection closed"),
            Err(cause) => tracing::info!(why = %cause, "connection closed"),
        }
        drop(channel);
        pipe.close().await;
        if let Some(socket) = exits {
            socket.exits.term().await;
        }
        drop((permit, count_guard));
    }
    .instrument(span)
    .await;
}

/// Runs a TLS handshake if the caller starts one: TLS and plain channels share a port.
async fn accept_optional_tls(mut pipe: Pipe, acceptor: &mqe_tls::Acceptor, limit: Duration) -> Option<Pipe> {
    if pipe.starts_with_tls(limit).await? { pipe.accept_tls(acceptor, limit).await } else { Some(pipe) }
}

fn log_refusal(limit: ConnectionLimit) {
    match limit {
        ConnectionLimit::Configured => {
            tracing::warn!("refused: [limits] mq_connections_max is reached");
        }
        ConnectionLimit::OpenFiles => {
            DESCRIPTORS.count_refusal();
            tracing::warn!("refused: the limit of open files (ulimit -n) is reached");
        }
    }
}

struct Socket<'a> {
    server: &'a MqServer,
    /// A handle to the core. It becomes invalid if the core restarts.
    core: &'a CoreHandle,
    peer: SocketAddr,
    pipe: Pipe,
    state_machine: ServerConnection,
    responses: mpsc::UnboundedReceiver<MqResponse>,
    /// The sender for `responses`, passed to the core with each MQCONN.
    out: mpsc::UnboundedSender<MqResponse>,
    channel: Option<Channel>,
    /// The channel's exits, boxed because few channels have any.
    exits: Option<Box<SocketExits>>,
    /// The initial bytes, buffered until they show whether the peer is a client or a queue manager.
    first_bytes: Option<BytesMut>,
    over_limit: Option<ConnectionLimit>,
    /// The operator's user if the socket belongs to the admin listener, which needs no channel and grants all permissions.
    operator: Option<UserId>,
    /// Whether other hosts can reach the listener.
    exposed: bool,
    conversations: HashMap<u32, Conversation>,
    /// The outstanding calls, by their id in the core.
    pending: HashMap<CallId, PendingCall>,
    upload: Upload,
    /// The memory reservations for the large puts among the outstanding calls.
    reservations: Vec<(CallId, MemoryReservation)>,
    pending_ops: PendingOps<Completion>,
    next_call: u64,
    /// The time of the last reply.
    idle_since: Instant,
    /// Whether the client has ended the connection.
    ended: bool,
    /// Whether the grace period of STOP CHANNEL has ended for all conversations.
    is_stopped: bool,
}

/// The accepted channel.
struct Channel {
    name: ChannelName,
    /// The delay before the response to a failed login (FAILDLAY).
    fail_delay: Duration,
    /// Whether the channel's clients send passwords in a readable form.
    reads_passwords: bool,
    /// The queue manager's CCSID.
    ccsid: mq_wire::Ccsid,
    instance: InstanceGuard,
    tls: Option<Arc<qmgr::TlsSession>>,
    /// The counters that DISPLAY CHSTATUS shows.
    status: Arc<ClientSocket>,
}

/// The result of a background operation.
#[expect(clippy::large_enum_variant, reason = "rarely moved, and boxing would allocate on every call")]
enum Completion {
    /// A reply is ready.
    Delivered { id: CallId, pending: PendingCall, delivered: DeliveryResult },
    /// A large message's body was written to a file, so the put can be sent to the core.
    Written {
        id: CallId,
        verb: Box<Verb>,
        extras: Option<CallExtras>,
        file: Result<Option<BodyFile>, store::StoreError>,
    },
    /// The credentials of an MQCONN were checked.
    LoggedIn { id: CallId, connect: Box<mq_channel::Connect>, user: UserId, login: Login },
}

impl Socket<'_> {
    async fn run(&mut self) -> Result<(), CloseReason> {
        let server = self.server;
        let mut stopped = std::pin::pin!(server.stop.cancelled());
        let mut quiesced = std::pin::pin!(server.quiesce.cancelled());
        let mut quiescing = false;
        let mut alarm = clock::DeadlineTimer::new();
        loop {
            while let Some(event) = self.state_machine.poll_server_event() {
                self.on_event(event).await?;
            }
            self.flush().await?;
            if self.ended || self.state_machine.is_finished() {
                return Ok(());
            }
            if self.is_stopped && self.pending.is_empty() {
                return Err(CloseReason::ByOperator);
            }
            let input = self.partial_input();
            if self.upload.spool(input, self.state_machine.partial_buffers()).await? {
                self.state_machine.handle_bytes(clock::instant(), &[])?;
                continue;
            }
            let reads = self.upload.may_read(input, self.state_machine.wants_input());
            let timeout = self.state_machine.poll_timeout();
            let instance = self.channel.as_ref().map(|channel| &channel.instance);
            let close_at = (quiescing && self.is_idle()).then(|| self.idle_since + QUIESCE_IDLE);
            tokio::select! {
                biased;
                () = &mut stopped => return self.stop().await,
                () = clock::sleep_until(close_at), if close_at.is_some() => return self.stop().await,
                () = &mut quiesced, if !quiescing => {
                    quiescing = true;
                    self.idle_since = clock::instant();
                }
                completion = self.pending_ops.next() => self.on_completion(completion).await?,
                Some(response) = self.responses.recv() => {
                    self.on_response(response)?;
                    while let Ok(response) = self.responses.try_recv() {
                        self.on_response(response)?;
                    }
                }
                () = InstanceGuard::disconnect_requested(instance), if self.pending.is_empty() => return Err(CloseReason::ByOperator),
                read = self.pipe.read(), if reads => match read? {
                    Some(bytes) => {
                        let Some(mut bytes) = self.classify_peer(bytes)? else { continue };
                        if let Some(exits) = &mut self.exits {
                            bytes = exits.run_receive_exits(bytes, self.state_machine.segment_bytes_max()).await?;
                        }
                        let outcome = self.state_machine.handle_bytes(clock::instant(), &bytes);
                        if let Some(Channel { status, .. }) = &self.channel {
                            status.bytes_received.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                            status.segments_received.store(self.state_machine.segments_received(), Ordering::Relaxed);
                        }
                        if let Err(error) = outcome {
                            // The state machine may have a final message for the peer.
                            self.flush().await?;
                            return Err(error.into());
                        }
                    }
                    None => {
                        self.state_machine.handle_end_of_stream()?;
                        return Ok(());
                    }
                },
                outcome = self.upload.watch() => match outcome {
                    Ok(()) => {}
                    Err(cause @ UploadError::NoMemory) => {
                        tracing::warn!(why = %cause, "a put was refused");
                        self.state_machine.refuse_partial_input(Reason::STORAGE_NOT_AVAILABLE);
                        self.state_machine.handle_bytes(clock::instant(), &[])?;
                    }
                    Err(cause) => return Err(cause.into()),
                },
                () = alarm.sleep_until(timeout) => {
                    if self.upload.is_waiting() {
                        // The client's heartbeat response cannot be read while reads are paused.
                        self.state_machine.handle_bytes(clock::instant(), &[])?;
                    }
                    if let Err(error) = self.state_machine.handle_timeout(clock::instant()) {
                        self.flush().await?;
                        return Err(error.into());
                    }
                }
            }
        }
    }

    /// Releases the memory of the finished puts, and returns the buffered input.
    fn partial_input(&mut self) -> PartialMessage {
        self.reservations.retain(|(call, _)| self.pending.contains_key(call));
        let (received, expected) = self.state_machine.partial_input();
        let received = received + self.exits.as_ref().map_or(0, |exits| exits.buffered());
        PartialMessage { received, expected }
    }

    /// Buffers the first segment until it shows whether the peer is a client or another queue manager.
    fn classify_peer(&mut self, bytes: Bytes) -> Result<Option<Bytes>, CloseReason> {
        let Some(mut first_bytes) = self.first_bytes.take() else { return Ok(Some(bytes)) };
        first_bytes.extend_from_slice(&bytes);
        match FirstSegment::detect(&first_bytes) {
            FirstSegment::Unclear => {
                self.first_bytes = Some(first_bytes);
                Ok(None)
            }
            FirstSegment::MessageChannel => Err(CloseReason::MessageChannel(first_bytes.freeze())),
            FirstSegment::Other => Ok(Some(first_bytes.freeze())),
        }
    }

    /// Returns whether no call or unit of work is in progress.
    fn is_idle(&self) -> bool {
        self.pending.is_empty() && !self.conversations.values().any(|conversation| conversation.in_unit)
    }

    async fn stop(&mut self) -> Result<(), CloseReason> {
        self.state_machine.terminate();
        self.flush().await?;
        Err(Stopped.into())
    }

    async fn flush(&mut self) -> Result<(), CloseReason> {
        let (machine, status) =
            (&mut self.state_machine, self.channel.as_ref().map(|channel| &channel.status));
        let segment_bytes_max = machine.segment_bytes_max();
        let next = || {
            let segment = machine.poll_output()?;
            if let Some(status) = status {
                status.bytes_sent.fetch_add(segment.len() as u64, Ordering::Relaxed);
                status.segments_sent.fetch_add(1, Ordering::Relaxed);
            }
            Some(segment)
        };
        if let Some(exits) = &self.exits {
            let mut output = BytesMut::new();
            output.extend(std::iter::from_fn(next));
            let bytes = exits.run_send_exits(output, segment_bytes_max).await?;
            return Ok(self.pipe.write(bytes, self.server.write_stall).await?);
        }
        Ok(self.pipe.write_from(next, self.server.write_stall).await?)
    }

    async fn on_event(&mut self, event: ServerEvent) -> Result<(), CloseReason> {
        match event {
            ServerEvent::Call { conversation, call, request, details } => {
                self.on_call(conversation, call, request, details).await?;
            }
            ServerEvent::CancelGet { call } => self.cancel_get(call).await?,
            ServerEvent::Interrupt { conversation, connection_id } => {
                self.interrupt(conversation, connection_id).await?;
            }
            ServerEvent::Basic(Event::ChannelRequested(request)) => {
                Box::pin(self.admit_channel(request)).await?;
            }
            ServerEvent::Basic(Event::Security(message)) => {
                if let Some(socket) = &self.exits {
                    let response = socket.exits.security_message(message).await?;
                    self.state_machine.security_reply(response.as_deref());
                }
            }
            ServerEvent::Basic(Event::ConversationEnded { conversation }) => {
                self.close_conversation(conversation).await;
            }
            ServerEvent::ConversationFailed { conversation, error } => {
                tracing::info!(conversation, why = %error, "conversation closed");
                self.close_conversation(conversation).await;
            }
            ServerEvent::Basic(Event::Ended) => self.ended = true,
            _ => tracing::error!("the channel reported an event that is not handled"),
        }
        Ok(())
    }

    async fn close_conversation(&mut self, conversation: u32) {
        self.pending.retain(|_, pending| pending.conversation != conversation);
        if let Some(conversation) = self.conversations.remove(&conversation) {
            conversation.close().await;
        }
    }

    async fn on_call(
        &mut self,
        conversation: u32,
        call: mq_channel::CallId,
        request: Request,
        details: CallDetails,
    ) -> Result<(), CloseReason> {
        if let Some(Channel { status, .. }) = &self.channel {
            status.calls.fetch_add(1, Ordering::Relaxed);
            status.last_call_ms.store(clock::now().wall_ms, Ordering::Relaxed);
        }
        let id = CallId(self.next_call);
        self.next_call += 1;
        if let Request::Connect(connect) = request {
            // Checking a password is slow, so it runs in the background.
            let pending =
                PendingCall { call, conversation, reply_context: ReplyContext::Empty, in_unit: false };
            self.pending.insert(id, pending);
            let users = Arc::clone(&self.server.users);
            // Ignore the password unless the channel requested it in a readable form.
            let reads = self.channel.as_ref().is_some_and(|channel| channel.reads_passwords);
            self.pending_ops.push(async move {
                let mut connect = connect;
                let password = connect.password.take().filter(|_| reads);
                let may_be_truncated = password.as_ref().is_some_and(mq_channel::Password::may_be_truncated);
                let (user, login) = users.log_in(&connect.user, password).await;
                if login == Login::Wrong && may_be_truncated {
                    tracing::warn!(
                        %user,
                        "the client may have shortened the password to 12 characters; turn on MQCSP authentication, avoid \
                         provider version 6, SHARECNV(0) and channel exits, or use a password of at most 12 characters"
                    );
                }
                Completion::LoggedIn { id, connect, user, login }
            });
            return Ok(());
        }
        // The state machine begins every conversation with MQCONN.
        let Some(state) = self.conversations.get_mut(&conversation) else {
            return self.reply(call, Reply::failed(Reason::HCONN_ERROR));
        };
        if let Request::Stat { .. } = request {
            // The state machine has the counts, but the puts that it counted must be durable first.
            let after_durable = state.required_position(None);
            let reply =
                core::MqReply::Plain(qmgr::Reply::Plain { cc: mq_wire::CompCode::OK, reason: Reason::NONE });
            let new_pending =
                || PendingCall { call, conversation, reply_context: ReplyContext::Empty, in_unit: false };
            let pending = new_pending();
            self.pending.insert(id, new_pending());
            self.deliver(MqResponse { call: id, after_durable, reply }, pending);
            return Ok(());
        }
        let passed = |handle: i32| state.saved_context(handle);
        let converted = convert::to_verb(request, passed).and_then(|verb| Ok((verb, jms::extras(details)?)));
        let ((verb, reply_context), extras) = match converted {
            Ok(converted) => converted,
            Err(reason) => return self.reply(call, Reply::failed(reason)),
        };
        if let Some(hub) = &self.server.hub
            && let Some(od) = core::redrive_target(&verb)
            && let Err(error) =
                Arc::clone(hub).prepare_redrive(od.object_name.into(), od.object_q_mgr_name).await
        {
            tracing::warn!(name = %od.object_q_mgr_name, %error, "cannot tell whether a put is for a device");
            return self.reply(call, Reply::failed(Reason::CLUSTER_RESOLUTION_ERROR));
        }

        let in_unit = state.begin_call(&verb);
        self.pending.insert(id, PendingCall { call, conversation, reply_context, in_unit });
        let data_bytes = convert::put_message(&verb).map_or(0, |(_, data)| data.len());
        self.reservations.extend(self.upload.complete(data_bytes).map(|charge| (id, charge)));
        if data_bytes > store::BODY_FILE_BYTES {
            let core = Arc::clone(&state.core);
            self.pending_ops.push(async move {
                let verb = Box::new(verb);
                let file = match convert::put_message(&verb) {
                    Some((md, data)) => core::write_body_file(&core, &core::data_for_file(md, data)).await,
                    None => Ok(None),
                };
                Completion::Written { id, verb, extras, file }
            });
            return Ok(());
        }
        self.send(id, conversation, verb, extras).await
    }

    /// Sends a call to the core.
    async fn send(
        &mut self,
        id: CallId,
        conversation: u32,
        verb: Verb,
        extras: Option<CallExtras>,
    ) -> Result<(), CloseReason> {
        let Some(state) = self.conversations.get(&conversation) else { return Ok(()) };
        let lane = match verb {
            Verb::Commit | Verb::Back | Verb::Disconnect | Verb::Close { .. } => Lane::Completion,
            _ => Lane::Request,
        };
        let (conn, call) = (state.conn(), id);
        let command = match extras {
            Some(extras) => Command::Jms(JmsCommand::Call { conn, call, verb, extras }),
            None => Command::Mq(MqCommand::Call { conn, call, verb }),
        };
        Ok(state.core.send(lane, command).await?)
    }

    /// Handles a response from the core.
    fn on_response(&mut self, mut response: MqResponse) -> Result<(), CloseReason> {
        self.is_stopped |= response.call == CallId::HANG_UP;
        // The conversation may have ended in the meantime.
        let Some(pending) = self.pending.remove(&response.call) else { return Ok(()) };
        let Some(state) = self.conversations.get_mut(&pending.conversation) else { return Ok(()) };
        if !self.state_machine.is_awaited(pending.call)
            && let core::MqReply::Plain(reply) = response.reply
        {
            // Complete an asynchronous put now, so that later calls can proceed. Their responses wait until
            // this put is durable too.
            state.record_async_put(response.after_durable);
            state.record_put(pending.in_unit, &reply);
            return self.reply(pending.call, convert::to_channel_reply(reply, &pending.reply_context));
        }
        response.after_durable = state.required_position(response.after_durable);
        if let core::MqReply::Plain(reply) = &response.reply {
            state.record_open_or_close(&pending.reply_context, reply);
            state.record_put(pending.in_unit, reply);
        }
        // Keep the call outstanding, because the conversation may end before the reply is ready.
        let open = PendingCall { reply_context: ReplyContext::Empty, ..pending };
        self.pending.insert(response.call, open);
        self.deliver(response, pending);
        Ok(())
    }

    /// Starts building the reply to a response in the background.
    fn deliver(&mut self, response: MqResponse, pending: PendingCall) {
        let Some(state) = self.conversations.get(&pending.conversation) else { return };
        let (core, bodies) = (Arc::clone(&state.core), self.server.bodies.clone());
        // The default is never used, because calls arrive only after the channel is accepted.
        let ccsid = self.channel.as_ref().map_or(mq_wire::Ccsid::UTF_8, |channel| channel.ccsid);
        let MqResponse { call: id, after_durable, reply } = response;
        self.pending_ops.push(async move {
            let delivered = deliver(core, bodies, after_durable, reply, ccsid, &pending.reply_context).await;
            Completion::Delivered { id, pending, delivered }
        });
    }

    async fn on_completion(&mut self, completion: Completion) -> Result<(), CloseReason> {
        match completion {
            Completion::Delivered { id, pending, delivered } => {
                self.on_delivered(id, pending, delivered).await
            }
            Completion::LoggedIn { id, connect, user, login } => {
                self.connect(id, *connect, user, login).await
            }
            Completion::Written { id, verb, extras, file } => {
                let Some(pending) = self.pending.get(&id) else { return Ok(()) };
                let (call, conversation) = (pending.call, pending.conversation);
                match file {
                    Ok(file) => self.send(id, conversation, verb.with_file(file), extras).await,
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a large message now");
                        self.pending.remove(&id);
                        self.reply(call, Reply::failed(Reason::STORAGE_MEDIUM_FULL))
                    }
                }
            }
        }
    }

    async fn on_delivered(
        &mut self,
        id: CallId,
        pending: PendingCall,
        delivered: DeliveryResult,
    ) -> Result<(), CloseReason> {
        if self.pending.remove(&id).is_none() {
            return Ok(());
        }
        let Some(state) = self.conversations.get_mut(&pending.conversation) else { return Ok(()) };
        match delivered {
            DeliveryResult::Reply { reply, context, permit } => {
                if let Some((handle, context)) = context {
                    state.record_get(pending.in_unit, handle, context);
                }
                if tracing::enabled!(tracing::Level::TRACE) {
                    let (cc, reason) = reply.outcome();
                    tracing::trace!(conversation = pending.conversation, %cc, %reason, "answer");
                }
                self.reply(pending.call, reply)?;
                // Hold the memory permit until the bytes are written to the socket.
                self.flush().await?;
                drop(permit);
                Ok(())
            }
            DeliveryResult::Mismatched(mismatch) => {
                let command = Command::Mq(MqCommand::Mismatched { conn: state.conn(), call: id, mismatch });
                let core = Arc::clone(&state.core);
                self.pending.insert(id, pending);
                Ok(core.send(Lane::Completion, command).await?)
            }
            DeliveryResult::Damaged { ids, removed, description } => {
                tracing::error!(what = description, "cannot deliver a stored message");
                let (core, conn) = (Arc::clone(&state.core), state.conn());
                if let Some(id) = ids.first().copied() {
                    core.send(Lane::Control, Command::Damaged { id, description }).await?;
                }
                if removed {
                    // Notify the core before the client's next call, because an MQCMIT must not delete a
                    // message that was never delivered. A message retrieved outside syncpoint was already
                    // deleted by the get, on disk too if it was persistent, so the log line above is its only
                    // trace.
                    core.send(Lane::Completion, Command::Mq(MqCommand::Unreadable { conn, ids })).await?;
                }
                self.reply(pending.call, Reply::failed(Reason::OBJECT_DAMAGED))
            }
            DeliveryResult::NotDurable => Err(CloseReason::NotDurable),
        }
    }

    fn reply(&mut self, call: mq_channel::CallId, reply: Reply) -> Result<(), CloseReason> {
        let now = clock::instant();
        self.idle_since = now;
        Ok(self.state_machine.reply(now, call, reply)?)
    }
}
