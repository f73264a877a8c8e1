//! The task that serves one connection in the native protocol. It drives the protocol state machine, sends
//! requests and confirms to the core, and runs puts through the exits.

mod fetches;
mod offers;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_wire::{QMgrName, Reason};
use mqe::area::DisconnectReason;
use mqe::frame::{ErrorCode, Frame, Hello, Put, PutOutcome};
use mqe::gateway_end::{DeviceConnection, DeviceEvent, EndReason};
use mqe::parts::{PartSpan, Uploader};
use mqe::{ConnId, DeviceName, RequestId, Uid};
use tracing::Instrument;

use self::fetches::Fetches;
use self::offers::{DOWNLOAD_BYTES_MAX, next_chunk};
use super::core_connection::{
    COALESCE_BYTES_MAX, ClientOrigin, CoreConnection, Failure, ProtocolOutput, PutTask, QUEUED_PUT_BYTES_MAX,
    Refusal, wait_for_puts,
};
use super::peer_link::Link;
use super::pending_logins::PendingLogin;
use super::puts::{self, Submission};
use super::{BLOCKING_DELIVERIES, DeviceServer, handshake, mover};
use crate::clock;
use crate::core::{
    Command, DeviceCommand, DeviceLogin, DeviceOutput, DownloadCommand, DownloadSource, Lane, SessionCommand,
    Stopped,
};
use crate::net::{AcceptedConnection, PartialMessage, Pipe, SPOOLED_BYTES_MIN, SenderKind, Upload};
use crate::settings::DeviceListener;
use crate::telemetry;

/// The reason a connection closed abnormally.
#[derive(Debug, thiserror::Error)]
enum CloseReason {
    #[error("{0}")]
    Protocol(#[from] EndReason),
    #[error("{0}")]
    Failure(Failure),
    #[error("the client is a peer gateway")]
    Peer(Box<Link>),
    #[error("the client failed to authenticate as gateway {0}: {1:#}")]
    PeerAuthFailed(QMgrName, anyhow::Error),
    #[error("refused: {0}")]
    Refused(ErrorCode),
}

impl<T: Into<Failure>> From<T> for CloseReason {
    fn from(failure: T) -> Self {
        Self::Failure(failure.into())
    }
}

/// Serves one device connection until it closes.
pub(super) async fn serve(
    server: Arc<DeviceServer>,
    listener: Arc<DeviceListener>,
    accepted: AcceptedConnection,
) {
    // Wait for store recovery. If the core has stopped, close the connection.
    let Ok(core) = server.core.live_connection().await.map(Arc::new) else { return };
    let conn = ConnId(core.conn().0);
    let span = telemetry::device_connection(conn, accepted.peer);
    let count_guard = server.count.register();
    async {
        let needs_tls = Frame::error(ErrorCode::PROTOCOL, 0, "this port requires TLS").to_bytes(RequestId(0));
        let Some((pipe, origin, pending_login)) =
            handshake::accept(&server, conn, accepted, listener, needs_tls).await
        else {
            return;
        };
        let Ok(core_conn) = CoreConnection::open(&server, &core).await else { return };
        let is_proxied = server.distrusts_connection(origin.listener.behind_proxy);
        let state_machine = DeviceConnection::new(clock::instant(), server.limits, server.handshake_timeout);
        let mut connection = Connection {
            server: &server,
            core_conn,
            transport: Transport { pipe, state_machine, write_stall: server.write_stall, uploader: None },
            put_task: None,
            queued_puts: Vec::new(),
            last_put_was_busy: false,
            origin: Some(origin),
            is_proxied,
            pending_login: Some(pending_login),
            device: None,
            paused_until: None,
            next_pong_at: None,
            unsettled: BTreeMap::new(),
            upload: server.incoming.upload(SenderKind::Device),
            parts: PartialMessage::default(),
            last_part: None,
            fetches: None,
            withheld: 0,
            undeliverable: Vec::new(),
        };
        let outcome = tokio::select! {
            biased;
            () = core.wait_for_journal_failure() => Err(Failure::Recovery.into()),
            outcome = connection.run() => outcome,
        };
        let (mut pipe, core_conn) = connection.into_parts();
        let reason = match &outcome {
            Ok(()) if server.quiesce.is_cancelled() => DisconnectReason::Restart,
            Ok(()) => DisconnectReason::Closed,
            Err(CloseReason::Failure(failure)) => failure.disconnect_reason(),
            Err(CloseReason::Protocol(EndReason::Silent)) => DisconnectReason::Timeout,
            Err(_) => DisconnectReason::Error,
        };
        core_conn.close(reason).await;
        let is_empty = pipe.record_if_empty_connection();
        match outcome {
            Ok(()) | Err(CloseReason::Failure(Failure::Stopped(_) | Failure::Closed)) => {
                tracing::debug!("ended");
            }
            Err(CloseReason::Peer(mut link)) => {
                drop(count_guard);
                // Boxed, so that this future does not enlarge the task of every device.
                let rounds = Box::pin(mover::serve(&core, &server.incoming, &mut link, &mut pipe));
                if let Some(Err(reason)) = server.quiesce.run_until_cancelled(rounds).await {
                    tracing::warn!(peer = %link.peer, "peer gateway link closed: {reason:#}");
                }
                return;
            }
            // Close at once and log at debug level, because the descriptor is needed now and there may be
            // thousands of evictions.
            Err(CloseReason::Failure(reason @ Failure::Evicted)) => {
                return tracing::debug!(why = %reason, "connection closed");
            }
            Err(_) if pipe.client_attempted_tls() => {
                tracing::info!("refused: the caller uses TLS, but [devices] lacks tls = true");
            }
            Err(reason) if is_empty => tracing::debug!(why = %reason, "closed without sending anything"),
            Err(reason) => tracing::info!(why = %reason, "connection closed"),
        }
        pipe.close().await;
        drop(count_guard);
    }
    .instrument(span)
    .await;
}

/// The socket and the protocol state machine.
struct Transport {
    pipe: Pipe,
    state_machine: DeviceConnection,
    write_stall: Duration,
    /// The key for multi-part puts. Set when WELCOME is sent.
    uploader: Option<Uploader>,
}

impl ProtocolOutput for Transport {
    async fn flush(&mut self) -> io::Result<()> {
        self.pipe.write_from(|| self.state_machine.poll_output(), self.write_stall).await
    }
}

struct Connection<'a> {
    server: &'a DeviceServer,
    core_conn: CoreConnection<'a>,
    transport: Transport,
    put_task: PutTask<'a>,
    /// Puts queued for the exits. Reads are paused while there are more than the put credit.
    queued_puts: Vec<Submission>,
    /// Whether the last put got BUSY. If so, the next put is submitted alone, before the exits process later
    /// ones.
    last_put_was_busy: bool,
    /// The entry among the pending logins, held until HELLO.
    pending_login: Option<PendingLogin<'a>>,
    origin: Option<ClientOrigin>,
    /// Whether the socket is a proxy's, and its close is no evidence of what the device has read.
    is_proxied: bool,
    /// The device's name, known after HELLO.
    device: Option<DeviceName>,
    /// The time until which reads are paused, because the device exceeded its request rate.
    paused_until: Option<Instant>,
    next_pong_at: Option<Instant>,
    /// The messages sent on this connection that the device has not settled, with their delivery counts.
    unsettled: BTreeMap<Uid, u8>,
    upload: Upload,
    /// The progress of the multi-part put being received.
    parts: PartialMessage,
    /// The last part of a long put, until the others are in memory. No later frame is handled meanwhile.
    last_part: Option<Box<(RequestId, PartSpan, Put)>>,
    /// The downloads, from the first OFFER on.
    fetches: Option<Box<Fetches>>,
    /// The number of messages in the current window that were not sent after all.
    withheld: u32,
    /// The messages that the connection has rejected for a device that cannot download. The device must not get the responses.
    undeliverable: Vec<Uid>,
}

impl<'a> Connection<'a> {
    /// Records any interrupted multi-part put, and releases the upload's memory budget.
    fn into_parts(self) -> (Pipe, CoreConnection<'a>) {
        if let Some(uploader) = self.transport.uploader.filter(|_| self.parts.received > 0) {
            self.server.parts.interrupt(uploader, self.parts.received);
        }
        (self.transport.pipe, self.core_conn)
    }

    async fn run(&mut self) -> Result<(), CloseReason> {
        let outcome = self.event_loop().await;
        if let Err(CloseReason::Failure(Failure::Refused(refusal))) = &outcome {
            // The error is sent after the messages that are already buffered.
            self.transport.state_machine.send(RequestId(0), &refusal.to_frame());
            self.flush().await?;
        }
        outcome
    }

    async fn event_loop(&mut self) -> Result<(), CloseReason> {
        let mut quiesced = false;
        // Create these futures once, because each new wait takes a lock that all connections share.
        let mut stop = std::pin::pin!(self.server.stop.cancelled());
        let mut quiesce = std::pin::pin!(self.server.quiesce.cancelled());
        let mut alarm = clock::DeadlineTimer::new();
        loop {
            self.handle_events().await?;
            let pong_at = self.send_keepalive_if_delayed();
            self.flush().await?;
            if self.transport.state_machine.is_ended() {
                return Ok(());
            }
            if self.put_task.is_none() && !self.queued_puts.is_empty() {
                let batch_len = if self.last_put_was_busy { 1 } else { self.queued_puts.len() };
                let puts = self.queued_puts.drain(..batch_len).collect();
                let CoreConnection { core, conn, server, .. } = self.core_conn;
                self.put_task = Some(Box::pin(puts::submit(core, conn, server, puts)));
            }
            if self.spool().await? {
                continue;
            }
            let may_read = self.may_read();
            // Do not time out a device while its reads are paused or its messages are delayed.
            let idle_deadline =
                self.transport.state_machine.poll_timeout().filter(|_| !self.upload.is_waiting());
            let timeout = self.paused_until.or(pong_at).or(idle_deadline);
            tokio::select! {
                biased;
                () = &mut stop => return Err(Stopped.into()),
                () = &mut quiesce, if !quiesced => {
                    // The error is sent after all responses buffered so far. The device then reconnects
                    // automatically.
                    quiesced = true;
                    self.transport.state_machine.send(RequestId(0), &Refusal::stopping().to_frame());
                    self.transport.state_machine.close();
                }
                outcome = wait_for_puts(&mut self.put_task) => outcome?,
                response = self.core_conn.next_response() => self.send_responses(response?).await?,
                read = self.transport.pipe.read(), if may_read => match read {
                    Ok(Some(bytes)) => self.transport.state_machine.handle_bytes(clock::instant(), &bytes),
                    Ok(None) => return self.on_socket_closed(Failure::Closed).await,
                    Err(error) => return self.on_socket_closed(error.into()).await,
                },
                (fetch, chunk) = next_chunk(&mut self.fetches) => self.send_chunk(fetch, chunk)?,
                outcome = self.upload.watch() => {
                    outcome.map_err(Refusal::from)?;
                    self.transport.state_machine.handle_bytes(clock::instant(), &[]);
                }
                () = wait_for_eviction(&mut self.pending_login) => return Err(Failure::Evicted.into()),
                () = alarm.sleep_until(timeout) => match (self.paused_until, clock::instant()) {
                    (None, now) => self.transport.state_machine.handle_timeout(now),
                    (Some(until), now) => self.paused_until = Some(until).filter(|until| *until > now),
                },
            }
        }
    }

    /// Sends a PONG every heartbeat while messages are delayed, and returns when the next is due.
    fn send_keepalive_if_delayed(&mut self) -> Option<Instant> {
        if self.core_conn.backlog.is_empty() && self.next_pong_at.is_none() {
            return None;
        }
        let now = clock::instant();
        self.transport.state_machine.handle_bytes(now, &[]);
        if self
            .next_pong_at
            .take_if(|at| *at <= now || self.core_conn.backlog.is_empty())
            .is_some_and(|at| at <= now)
        {
            self.transport.state_machine.send(RequestId(0), &Frame::Pong);
        }
        let heartbeat = Duration::from_millis(self.server.limits.heartbeat_ms.into());
        (!self.core_conn.backlog.is_empty()).then(|| *self.next_pong_at.get_or_insert(now + heartbeat))
    }

    /// Handles a socket that the device closed. Counts a failed delivery if the device had read its only
    /// in-flight message. With several in flight, reports the repeatedly delivered ones as suspected poison
    /// messages.
    async fn on_socket_closed(&mut self, failure: Failure) -> Result<(), CloseReason> {
        let Some(device) = self.device else { return Err(failure.into()) };
        if self.unsettled.len() > 1 {
            self.unsettled.retain(|_, deliveries| *deliveries >= SUSPECT_DELIVERIES);
            let uids = self.unsettled.keys().copied().collect();
            self.core_conn.send_session_command(SessionCommand::SuspectedPoison { device, uids }).await?;
        } else if let Some((uid, deliveries)) = self.unsettled.pop_first()
            && matches!(failure, Failure::Closed)
            && self.transport.pipe.peer_read_all_output()
        {
            let can_retract = self.transport.state_machine.retracts_failure().is_some();
            if !self.is_proxied || can_retract {
                self.core_conn.count_failed_delivery(device, uid).await?;
            } else if deliveries >= BLOCKING_DELIVERIES {
                self.core_conn.send_session_command(SessionCommand::Blocked { device, uid }).await?;
            }
        }
        Err(failure.into())
    }

    /// Counts the buffered input, and returns whether more may be read now.
    fn may_read(&mut self) -> bool {
        // The device store refuses puts beyond the credit once it receives them. Until then, pause reads.
        let bytes: usize = self.queued_puts.iter().map(|waiting| waiting.put.payload.len()).sum();
        let is_full =
            self.queued_puts.len() > self.server.limits.put_credit as usize || bytes > QUEUED_PUT_BYTES_MAX;
        let wants_input =
            !is_full && self.paused_until.is_none() && self.transport.state_machine.wants_input();
        self.upload.may_read(self.partial_input(), wants_input || self.last_part.is_some())
    }

    fn partial_input(&self) -> PartialMessage {
        let machine = &self.transport.state_machine;
        PartialMessage {
            received: self.parts.received + machine.buffered(),
            expected: self.parts.expected.max(self.parts.received + machine.announced().unwrap_or(0)),
        }
    }

    /// Receives a long put through the disk. Returns whether it has become complete.
    async fn spool(&mut self) -> Result<bool, CloseReason> {
        let Some(uploader) = self.transport.uploader.filter(|_| self.parts.expected > 0) else {
            return Ok(self.upload.spool(self.parts, None).await.map_err(Refusal::from)?);
        };
        let input = self.partial_input();
        let spool = self.server.parts.spool(uploader, &mut self.upload, input, self.last_part.is_some());
        let is_in_memory = Box::pin(spool).await.map_err(Refusal::from)?;
        if is_in_memory && let Some(last) = self.last_part.take() {
            let (request, span, part) = *last;
            Box::pin(self.add_part(uploader, request, span, part)).await?;
            return Ok(true);
        }
        Ok(false)
    }

    async fn add_part(
        &mut self,
        uploader: Uploader,
        request: RequestId,
        span: PartSpan,
        part: Put,
    ) -> Result<(), CloseReason> {
        let received = span.offset as usize + part.payload.len();
        match self.server.parts.add(uploader, span, part) {
            Ok(None) => self.parts = PartialMessage { received, expected: span.total as usize },
            Ok(Some(put)) => {
                self.parts = PartialMessage::default();
                self.submit(request, put);
            }
            Err(error) => return Err(self.refuse(request, &error.to_frame()).await),
        }
        Ok(())
    }

    /// Queues a complete put for the exits.
    fn submit(&mut self, request: RequestId, put: Put) {
        let reservation = self.upload.complete(put.payload.len()).map(Arc::new);
        let is_too_long = put.payload.len() > self.core_conn.put_bytes_max as usize;
        let refusal = is_too_long.then_some(Reason::MSG_TOO_BIG_FOR_Q);
        self.queued_puts.push(Submission { reservation, refusal, ..Submission::native(request, put) });
    }

    /// Passes the first HELLO to the core.
    async fn handle_hello(&mut self, request: RequestId, hello: Hello) -> Result<(), CloseReason> {
        let id = self.transport.state_machine.id().unwrap_or(hello.device.into());
        let Some(origin) = self.origin.take() else {
            let error = Frame::error(ErrorCode::PROTOCOL, 0, "a second HELLO on one connection");
            return Err(self.refuse(request, &error).await);
        };
        (self.pending_login, self.device) = (None, Some(hello.device));
        let log_in = async {
            let login =
                DeviceLogin { request, id, hello, caller: origin.caller(id)?, join: None, order: None };
            self.core_conn.log_in(login).await
        };
        match log_in.await {
            Err(Failure::Refused(refusal)) => Err(self.refuse(request, &refusal.to_frame()).await),
            outcome => Ok(outcome?),
        }
    }

    /// Handles the connection's part of a request. Returns the frame if it must be sent to the core now.
    async fn preprocess_request(
        &mut self,
        request: RequestId,
        mut frame: Frame,
    ) -> Result<Option<Frame>, CloseReason> {
        let now = clock::instant();
        match frame {
            // Boxed to keep the task small.
            Frame::Hello(hello) => return Box::pin(self.handle_hello(request, hello)).await.map(|()| None),
            Frame::Peer { gateway, .. } => {
                let handshake = Box::pin(Link::accept(
                    self.server.names.gateway,
                    self.server.peers.find(gateway),
                    gateway,
                    &frame,
                    self.core_conn.core.is_store_upgraded(),
                    &mut self.transport.pipe,
                ));
                return Err(tokio::select! {
                    biased;
                    handshake = handshake => match handshake {
                        Ok(link) => CloseReason::Peer(Box::new(link)),
                        Err(reason) => CloseReason::PeerAuthFailed(gateway, reason),
                    },
                    () = wait_for_eviction(&mut self.pending_login) => Failure::Evicted.into(),
                    () = clock::sleep_until(self.transport.state_machine.poll_timeout()) => EndReason::HandshakeTimeout.into(),
                });
            }
            Frame::Put(put) => {
                self.submit(request, put);
                return Ok(None);
            }
            Frame::PutPart(span, part) => {
                let uploader = self.transport.uploader.ok_or(EndReason::Unexpected)?;
                let received = span.offset as usize + part.payload.len();
                if uploader.is_too_long(span) {
                    self.parts = PartialMessage::default();
                    let is_last = received >= span.total as usize;
                    self.queued_puts.extend(is_last.then(|| Submission::unreceived(request, part)));
                    return Ok(None);
                }
                if span.offset > 0 && received == span.total as usize && received > SPOOLED_BYTES_MIN {
                    self.parts = PartialMessage { received: span.offset as usize, expected: received };
                    self.last_part = Some(Box::new((request, span, part)));
                } else {
                    Box::pin(self.add_part(uploader, request, span, part)).await?;
                }
                return Ok(None);
            }
            Frame::Get { ref mut bytes, .. } => *bytes = self.core_conn.flow.window(*bytes),
            Frame::Resume { .. } => self.apply_hello_options().await?,
            Frame::Confirm(ref uids) => uids.iter().for_each(|uid| self.on_settled(*uid)),
            Frame::Reject { uid, .. } | Frame::Release(uid) | Frame::Defer { uid, .. } => {
                self.on_settled(uid);
            }
            _ => {}
        }
        let pause = self.core_conn.flow.count_request(now);
        self.paused_until = (!pause.is_zero()).then(|| now + pause);
        Ok(Some(frame))
    }

    /// Passes the optional fields of HELLO to the core, in the lane of RESUME and so ahead of it.
    async fn apply_hello_options(&mut self) -> Result<(), Stopped> {
        let CoreConnection { core, conn, .. } = self.core_conn;
        if let Some(bytes) = self.transport.state_machine.download_bytes() {
            let enable = DownloadCommand::Enable { conn, bytes: bytes.min(DOWNLOAD_BYTES_MAX) };
            core.send(Lane::Control, Command::Device(DeviceCommand::Download(enable))).await?;
        }
        if let Some(device) = self.device
            && self.transport.state_machine.retracts_failure() == Some(true)
        {
            core.send(Lane::Control, Command::Session(SessionCommand::RetractFailure { device })).await?;
        }
        Ok(())
    }

    fn on_settled(&mut self, uid: Uid) {
        self.unsettled.remove(&uid);
        self.fetches.iter_mut().for_each(|fetches| _ = fetches.end(uid, None));
    }

    /// Sends a final error frame, and returns the reason for closing.
    async fn refuse(&mut self, request: RequestId, error: &Frame) -> CloseReason {
        self.transport.state_machine.send(request, error);
        let code = if let Frame::Error { code, .. } = error { *code } else { ErrorCode::PROTOCOL };
        self.flush().await.err().unwrap_or(CloseReason::Refused(code))
    }

    /// Updates the connection's state from an outgoing frame, and fills in the frame's connection-level
    /// fields.
    fn on_outgoing_frame(&mut self, frame: &mut Frame) {
        match frame {
            Frame::PutAnswer(_, PutOutcome::Busy(ms)) => {
                self.last_put_was_busy = true;
                *ms = self.server.traffic.put_retry_ms(clock::instant()).max(*ms);
            }
            Frame::PutAnswer(..) => self.last_put_was_busy = false,
            Frame::End { given, waiting, .. } => {
                *given = given.saturating_sub(std::mem::take(&mut self.withheld));
                self.core_conn.flow.set_waiting(*waiting);
            }
            Frame::Welcome(welcome) => {
                self.core_conn.flow.set_waiting(welcome.waiting);
                let limit = self.core_conn.put_bytes_max;
                self.transport.state_machine.set_put_bytes_max(limit);
                self.transport.uploader = self
                    .device
                    .map(|device| self.server.parts.update_welcome(device, welcome).with_limit(limit));
            }
            _ => {}
        }
    }

    async fn handle_events(&mut self) -> Result<(), CloseReason> {
        while self.paused_until.is_none()
            && self.last_part.is_none()
            && let Some(event) = self.transport.state_machine.poll_event()
        {
            if self.parts.received == 0 {
                self.upload.complete(0);
            }
            let (request, frame) = match event {
                DeviceEvent::Request { request, frame } => (request, frame),
                DeviceEvent::Ended(reason) => {
                    // Send the final frame that the state machine has queued.
                    self.flush().await?;
                    return Err(reason.into());
                }
            };
            let Some(frame) = self.preprocess_request(request, frame).await? else { continue };
            let lane = match &frame {
                Frame::Resume { .. } => Lane::Control,
                Frame::Confirm(_) | Frame::Reject { .. } | Frame::Release(_) | Frame::Defer { .. } => {
                    Lane::Completion
                }
                _ => Lane::Request,
            };
            let CoreConnection { core, conn, .. } = self.core_conn;
            core.send(lane, Command::Device(DeviceCommand::Request { conn, request, frame })).await?;
        }
        self.queue_fetches()
    }

    async fn flush(&mut self) -> Result<(), CloseReason> {
        Ok(self.core_conn.flush(&mut self.transport).await?)
    }

    /// Sends the responses that are ready, each once it is durable.
    async fn send_responses(&mut self, response: Box<DeviceOutput>) -> Result<(), CloseReason> {
        let started = clock::instant();
        let mut next = Some(response);
        let mut bytes_buffered = 0;
        while let Some(response) = next {
            match *response {
                DeviceOutput::Frame { frame: Frame::Rejected(uid, _), .. }
                    if self.undeliverable.contains(&uid) =>
                {
                    self.undeliverable.retain(|other| *other != uid);
                }
                DeviceOutput::Frame { after_durable, request, mut frame } => {
                    self.core_conn.wait_durable(after_durable).await?;
                    self.on_outgoing_frame(&mut frame);
                    self.transport.state_machine.send(request, &frame);
                }
                DeviceOutput::Message { after_durable, request, head, body, bytes, is_download: true } => {
                    self.core_conn.wait_durable(Some(after_durable)).await?;
                    // Boxed to keep the task small.
                    let is_sent = Box::pin(self.offer(request, DownloadSource { head, body, bytes })).await?;
                    self.withheld += u32::from(!is_sent && request != RequestId(0));
                }
                DeviceOutput::Message { after_durable, request, head, body, bytes, .. } => {
                    let record = self.core_conn.read_message(after_durable, head.uid, body).await?;
                    // Do not track resent messages, because a resend may cross the device's confirm.
                    self.unsettled.extend((request != RequestId(0)).then_some((head.uid, head.deliveries)));
                    self.transport.state_machine.send_message(request, head, record.envelope, record.body);
                    bytes_buffered += bytes as usize;
                }
                DeviceOutput::SessionOpened { .. }
                | DeviceOutput::Candidates { .. }
                | DeviceOutput::Rules(_) => {}
                DeviceOutput::Close { code: reason } => {
                    self.flush().await?;
                    return Err(CloseReason::Refused(reason));
                }
            }
            // Coalesce a window of messages into few writes.
            let coalesces = bytes_buffered < COALESCE_BYTES_MAX && clock::instant() < started + SLOW_WRITE;
            next = if coalesces { self.core_conn.try_next_response() } else { None };
        }
        self.flush().await?;
        let now = clock::instant();
        if bytes_buffered > 0 && now >= started + SLOW_WRITE {
            self.core_conn.backlog.mark_slow(now);
        }
        Ok(())
    }
}

/// A message with at least this many deliveries is a suspected poison message if it is in flight when the
/// device closes its socket.
const SUSPECT_DELIVERIES: u8 = 3;
/// A link counts as slow if one coalesced write takes at least this long.
const SLOW_WRITE: Duration = Duration::from_secs(1);

async fn wait_for_eviction(pending_login: &mut Option<PendingLogin<'_>>) {
    match pending_login {
        Some(pending_login) => pending_login.evicted().await,
        None => std::future::pending().await,
    }
}
