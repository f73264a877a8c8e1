//! The task that serves one connection in the native protocol. It drives the protocol state machine, sends
//! requests and confirms to the core, and runs puts through the exits.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_wire::QMgrName;
use mqe::frame::{ErrorCode, Frame, Hello, Put, PutOutcome};
use mqe::gateway_end::{DeviceConnection, DeviceEvent, EndReason};
use mqe::parts::Uploader;
use mqe::{ConnId, DeviceName, RequestId, Uid};
use tracing::Instrument;

use super::core_connection::{
    Attachment, Failure, GATHER_BYTES_MAX, Origin, Outlet, Refusal, WAITING_BYTES_MAX, Work, worked,
};
use super::pending_logins::Waiter;
use super::peer_link::Link;
use super::puts::{self, Submission};
use super::{DeviceServer, mover, secure};
use crate::clock;
use crate::core::{Command, DeviceLogin, HostedCommand, Lane, Stopped, ToDevice};
use crate::net::{Accepted, Partial, Pipe, Sender, Upload};
use crate::telemetry;

/// The reason a connection closed abnormally.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error("{0}")]
    Protocol(#[from] EndReason),
    #[error("{0}")]
    Failure(Failure),
    #[error("the client is a peer gateway")]
    Peer(Box<Link>),
    #[error("the client failed to authenticate as gateway {0}: {1:#}")]
    Impostor(QMgrName, anyhow::Error),
    #[error("refused: {0}")]
    Refused(ErrorCode),
}

impl<T: Into<Failure>> From<T> for Ended {
    fn from(failure: T) -> Self {
        Self::Failure(failure.into())
    }
}

/// Serves one device connection until it closes.
pub(super) async fn serve(server: Arc<DeviceServer>, accepted: Accepted) {
    // Wait for store recovery. If the core has stopped, close the connection.
    let Ok(core) = server.core.newest().await.map(Arc::new) else { return };
    let conn = ConnId(core.conn().0);
    let span = telemetry::device_connection(conn, accepted.peer);
    let counted = server.count.enter();
    async {
        let needs_tls = Frame::error(ErrorCode::PROTOCOL, 0, "this port requires TLS").to_bytes(RequestId(0));
        let tls = (server.certificates.devices.as_ref(), needs_tls);
        let Some((pipe, origin, waiter)) = secure::receive(&server, conn, accepted, tls).await else {
            return;
        };
        let Ok(attachment) = Attachment::open(&server, &core).await else { return };
        let machine = DeviceConnection::new(clock::now().instant, server.limits, server.handshake_timeout);
        let mut connection = Connection {
            server: &server,
            attachment,
            wire: Wire { pipe, machine, write_stall: server.write_stall, uploader: None },
            work: None,
            waiting: Vec::new(),
            held: false,
            origin: Some(origin),
            waiter: Some(waiter),
            device: None,
            paused_until: None,
            pong_at: None,
            unsettled: BTreeMap::new(),
            upload: server.incoming.upload(Sender::Device),
            parts: Partial::default(),
        };
        let outcome = tokio::select! {
            biased;
            () = core.ended() => Err(Failure::Recovery.into()),
            outcome = connection.run() => outcome,
        };
        let (mut pipe, attachment) = connection.into_parts();
        attachment.close().await;
        let is_empty = pipe.count_if_empty();
        match outcome {
            Ok(()) | Err(Ended::Failure(Failure::Stopped(_) | Failure::Closed)) => tracing::debug!("ended"),
            Err(Ended::Peer(mut link)) => {
                drop(counted);
                // Boxed, so that this future does not enlarge the task of every device.
                let rounds = Box::pin(mover::serve(&core, &server.incoming, &mut link, &mut pipe));
                if let Some(Err(why)) = server.quiesce.run_until_cancelled(rounds).await {
                    tracing::warn!(peer = %link.peer, "peer gateway link closed: {why:#}");
                }
                return;
            }
            // Close at once and log at debug level, because the descriptor is needed now and there may be
            // thousands of evictions.
            Err(Ended::Failure(why @ Failure::Evicted)) => return tracing::debug!(%why, "connection closed"),
            Err(_) if pipe.wanted_tls() => {
                tracing::info!("refused: the caller uses TLS, but [devices] lacks tls = true");
            }
            Err(why) if is_empty => tracing::debug!(%why, "closed without sending anything"),
            Err(why) => tracing::info!(%why, "connection closed"),
        }
        pipe.close().await;
        drop(counted);
    }
    .instrument(span)
    .await;
}

/// The socket and the protocol state machine.
struct Wire {
    pipe: Pipe,
    machine: DeviceConnection,
    write_stall: Duration,
    /// The key for multi-part puts. Set when WELCOME is sent.
    uploader: Option<Uploader>,
}

impl Outlet for Wire {
    async fn flush(&mut self) -> io::Result<()> {
        self.pipe.write_from(|| self.machine.poll_output(), self.write_stall).await
    }
}

struct Connection<'a> {
    server: &'a DeviceServer,
    attachment: Attachment<'a>,
    wire: Wire,
    work: Work<'a>,
    /// Puts queued for the exits. Reads are paused while there are more than the put credit.
    waiting: Vec<Submission>,
    /// Whether the last put got BUSY. If so, the next put is submitted alone, before the exits process later
    /// ones.
    held: bool,
    /// The entry among the pending logins, held until HELLO.
    waiter: Option<Waiter<'a>>,
    origin: Option<Origin>,
    /// The device's name, known after HELLO.
    device: Option<DeviceName>,
    /// The time until which reads are paused, because the device exceeded its request rate.
    paused_until: Option<Instant>,
    pong_at: Option<Instant>,
    /// The messages sent on this connection that the device has not settled, with their delivery counts.
    unsettled: BTreeMap<Uid, u8>,
    upload: Upload,
    /// The progress of the multi-part put being received.
    parts: Partial,
}

impl<'a> Connection<'a> {
    /// Records any interrupted multi-part put, and releases the upload's memory budget.
    fn into_parts(self) -> (Pipe, Attachment<'a>) {
        if let Some(uploader) = self.wire.uploader.filter(|_| self.parts.received > 0) {
            self.server.parts.interrupt(uploader, self.parts.received);
        }
        (self.wire.pipe, self.attachment)
    }

    async fn run(&mut self) -> Result<(), Ended> {
        let outcome = self.converse().await;
        if let Err(Ended::Failure(Failure::Refused(refusal))) = &outcome {
            // The error is sent after the messages that are already buffered.
            self.wire.machine.send(RequestId(0), &refusal.to_frame());
            self.flush().await?;
        }
        outcome
    }

    async fn converse(&mut self) -> Result<(), Ended> {
        let mut quiesced = false;
        // Create these futures once, because each new wait takes a lock that all connections share.
        let mut stop = std::pin::pin!(self.server.stop.cancelled());
        let mut quiesce = std::pin::pin!(self.server.quiesce.cancelled());
        let mut alarm = clock::Alarm::new();
        loop {
            self.events().await?;
            let pong_at = self.pong_while_delayed();
            self.flush().await?;
            if self.wire.machine.is_ended() {
                return Ok(());
            }
            if self.work.is_none() && !self.waiting.is_empty() {
                let together = if self.held { 1 } else { self.waiting.len() };
                let puts = self.waiting.drain(..together).collect();
                let Attachment { core, conn, server, .. } = self.attachment;
                self.work = Some(Box::pin(puts::deliver(core, conn, server, puts)));
            }
            let reads = self.may_read();
            // Do not time out a device while its reads are paused or its messages are delayed.
            let silent_at = self.wire.machine.poll_timeout().filter(|_| !self.upload.is_waiting());
            let timeout = self.paused_until.or(pong_at).or(silent_at);
            tokio::select! {
                biased;
                () = &mut stop => return Err(Stopped.into()),
                () = &mut quiesce, if !quiesced => {
                    // The error is sent after all responses buffered so far. The device then reconnects
                    // automatically.
                    quiesced = true;
                    self.wire.machine.send(RequestId(0), &Refusal::stopping().to_frame());
                    self.wire.machine.close();
                }
                outcome = worked(&mut self.work) => outcome?,
                answer = self.attachment.next_answer() => self.answer(answer?).await?,
                read = self.wire.pipe.read(), if reads => match read {
                    Ok(Some(bytes)) => self.wire.machine.handle_bytes(clock::now().instant, &bytes),
                    Ok(None) => return self.closed(Failure::Closed).await,
                    Err(error) => return self.closed(error.into()).await,
                },
                outcome = self.upload.watch() => {
                    outcome.map_err(Refusal::from)?;
                    self.wire.machine.handle_bytes(clock::now().instant, &[]);
                }
                () = evicted(&mut self.waiter) => return Err(Failure::Evicted.into()),
                () = alarm.until(timeout) => match (self.paused_until, clock::now().instant) {
                    (None, now) => self.wire.machine.handle_timeout(now),
                    (Some(until), now) => self.paused_until = Some(until).filter(|until| *until > now),
                },
            }
        }
    }

    /// Sends a PONG every heartbeat while messages are delayed, and returns when the next is due.
    fn pong_while_delayed(&mut self) -> Option<Instant> {
        if self.attachment.backlog.is_empty() && self.pong_at.is_none() {
            return None;
        }
        let now = clock::now().instant;
        self.wire.machine.handle_bytes(now, &[]);
        if self
            .pong_at
            .take_if(|at| *at <= now || self.attachment.backlog.is_empty())
            .is_some_and(|at| at <= now)
        {
            self.wire.machine.send(RequestId(0), &Frame::Pong);
        }
        let heartbeat = Duration::from_millis(self.server.limits.heartbeat_ms.into());
        (!self.attachment.backlog.is_empty()).then(|| *self.pong_at.get_or_insert(now + heartbeat))
    }

    /// Handles a socket that the device closed. Counts a failed delivery if the device had read its only
    /// in-flight message. With several in flight, reports the repeatedly delivered ones as suspected poison
    /// messages.
    async fn closed(&mut self, failure: Failure) -> Result<(), Ended> {
        let Some(device) = self.device else { return Err(failure.into()) };
        if self.unsettled.len() > 1 {
            self.unsettled.retain(|_, deliveries| *deliveries >= SUSPECT_DELIVERIES);
            let uids = self.unsettled.keys().copied().collect();
            self.attachment.tell(HostedCommand::Suspect { device, uids }).await?;
        } else if let Some((uid, _)) = self.unsettled.pop_first()
            && matches!(failure, Failure::Closed)
            && self.wire.pipe.was_read_to_the_end()
        {
            self.attachment.count_failed_delivery(device, uid).await?;
        }
        Err(failure.into())
    }

    /// Counts the buffered input, and returns whether more may be read now.
    fn may_read(&mut self) -> bool {
        // The device store refuses puts beyond the credit once it receives them. Until then, pause reads.
        let bytes: usize = self.waiting.iter().map(|waiting| waiting.put.payload.len()).sum();
        let is_full =
            self.waiting.len() > self.server.limits.put_credit as usize || bytes > WAITING_BYTES_MAX;
        let machine = &self.wire.machine;
        let partial = Partial {
            received: self.parts.received + machine.buffered(),
            expected: self.parts.expected.max(self.parts.received + machine.announced().unwrap_or(0)),
        };
        self.upload.may_read(partial, !is_full && self.paused_until.is_none() && machine.wants_input())
    }

    /// Queues a complete put for the exits.
    fn submit(&mut self, request: RequestId, put: Put) {
        let charge = self.upload.complete(put.payload.len()).map(Arc::new);
        self.waiting.push(Submission { charge, ..Submission::native(request, put) });
    }

    /// Passes the first HELLO to the core.
    async fn hello(&mut self, request: RequestId, hello: Hello) -> Result<(), Ended> {
        let id = self.wire.machine.id().unwrap_or(hello.device.into());
        let Some(origin) = self.origin.take() else {
            let error = Frame::error(ErrorCode::PROTOCOL, 0, "a second HELLO on one connection");
            return Err(self.refuse(request, &error).await);
        };
        (self.waiter, self.device) = (None, Some(hello.device));
        let log_in = async {
            let login =
                DeviceLogin { request, id, hello, caller: origin.caller(self.server, id)?, join: None };
            self.attachment.log_in(login).await
        };
        match log_in.await {
            Err(Failure::Refused(refusal)) => Err(self.refuse(request, &refusal.to_frame()).await),
            outcome => Ok(outcome?),
        }
    }

    /// Handles the connection's part of a request. Returns the frame if it must be sent to the core now.
    async fn sort(&mut self, request: RequestId, mut frame: Frame) -> Result<Option<Frame>, Ended> {
        let now = clock::now().instant;
        match frame {
            // Boxed to keep the task small.
            Frame::Hello(hello) => return Box::pin(self.hello(request, hello)).await.map(|()| None),
            Frame::Peer { gateway, .. } => {
                let proof = Box::pin(Link::answer(
                    self.server.names.gateway,
                    &self.server.peers,
                    (gateway, &frame),
                    &mut self.wire.pipe,
                ));
                return Err(tokio::select! {
                    biased;
                    proof = proof => match proof {
                        Ok(link) => Ended::Peer(Box::new(link)),
                        Err(why) => Ended::Impostor(gateway, why),
                    },
                    () = evicted(&mut self.waiter) => Failure::Evicted.into(),
                    () = clock::until(self.wire.machine.poll_timeout()) => EndReason::HandshakeTimeout.into(),
                });
            }
            Frame::Put(put) => {
                self.submit(request, put);
                return Ok(None);
            }
            Frame::PutPart(span, part) => {
                let uploader = self.wire.uploader.ok_or(EndReason::Unexpected)?;
                let received = span.offset as usize + part.payload.len();
                match self.server.parts.add(uploader, span, part) {
                    Ok(None) => self.parts = Partial { received, expected: span.total as usize },
                    Ok(Some(put)) => {
                        self.parts = Partial::default();
                        self.submit(request, put);
                    }
                    Err(error) => return Err(self.refuse(request, &error.to_frame()).await),
                }
                return Ok(None);
            }
            Frame::Get { ref mut bytes, .. } => *bytes = self.attachment.flow.window(*bytes),
            Frame::Confirm(ref uids) => uids.iter().for_each(|uid| _ = self.unsettled.remove(uid)),
            Frame::Reject { uid, .. } | Frame::Release(uid) | Frame::Defer { uid, .. } => {
                self.unsettled.remove(&uid);
            }
            _ => {}
        }
        let pause = self.attachment.flow.requested(now);
        self.paused_until = (!pause.is_zero()).then(|| now + pause);
        Ok(Some(frame))
    }

    /// Sends a final error frame, and returns the reason for closing.
    async fn refuse(&mut self, request: RequestId, error: &Frame) -> Ended {
        self.wire.machine.send(request, error);
        let code = if let Frame::Error { code, .. } = error { *code } else { ErrorCode::PROTOCOL };
        self.flush().await.err().unwrap_or(Ended::Refused(code))
    }

    /// Updates the connection's state from an outgoing frame, and fills in the frame's connection-level
    /// fields.
    fn note(&mut self, frame: &mut Frame) {
        match frame {
            Frame::PutAnswer(_, PutOutcome::Busy(ms)) => {
                self.held = true;
                *ms = self.server.traffic.repeat_ms(clock::now().instant).max(*ms);
            }
            Frame::PutAnswer(..) => self.held = false,
            Frame::End { waiting, .. } => self.attachment.flow.set_waiting(*waiting),
            Frame::Welcome(welcome) => {
                self.attachment.flow.set_waiting(welcome.waiting);
                self.wire.uploader = self.device.map(|device| self.server.parts.welcome(device, welcome));
            }
            _ => {}
        }
    }

    async fn events(&mut self) -> Result<(), Ended> {
        while self.paused_until.is_none()
            && let Some(event) = self.wire.machine.poll_event()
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
            let Some(frame) = self.sort(request, frame).await? else { continue };
            let lane = match &frame {
                Frame::Resume { .. } => Lane::Control,
                Frame::Confirm(_) | Frame::Reject { .. } | Frame::Release(_) | Frame::Defer { .. } => {
                    Lane::Complete
                }
                _ => Lane::Intake,
            };
            let Attachment { core, conn, .. } = self.attachment;
            core.send(lane, Command::Device { conn, request, frame }).await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Ended> {
        Ok(self.attachment.flush(&mut self.wire).await?)
    }

    /// Sends the responses that are ready, each once it is durable.
    async fn answer(&mut self, answer: Box<ToDevice>) -> Result<(), Ended> {
        let begun = clock::now().instant;
        let mut next = Some(answer);
        let mut bytes_gathered = 0;
        while let Some(answer) = next {
            match *answer {
                ToDevice::Frame { needs, request, mut frame } => {
                    self.attachment.durable(needs).await?;
                    self.note(&mut frame);
                    self.wire.machine.send(request, &frame);
                }
                ToDevice::Message { needs, request, head, body, bytes } => {
                    let record = self.attachment.read(needs, head.uid, body).await?;
                    // Do not track resent messages, because a resend may cross the device's confirm.
                    self.unsettled.extend((request != RequestId(0)).then_some((head.uid, head.deliveries)));
                    self.wire.machine.send_message(request, head, record.envelope, record.body);
                    bytes_gathered += bytes as usize;
                }
                ToDevice::Joined { .. } => {}
                ToDevice::Close { why } => {
                    self.flush().await?;
                    return Err(Ended::Refused(why));
                }
            }
            // Coalesce a window of messages into few writes.
            let gathers = bytes_gathered < GATHER_BYTES_MAX && clock::now().instant < begun + SLOW;
            next = if gathers { self.attachment.try_next_answer() } else { None };
        }
        self.flush().await?;
        let now = clock::now().instant;
        if bytes_gathered > 0 && now >= begun + SLOW {
            self.attachment.backlog.note_slow(now);
        }
        Ok(())
    }
}

/// The delivery count from which a message is a suspected poison message, if it is in flight when the device
/// closes its socket.
const SUSPECT_DELIVERIES: u8 = 3;
/// The time for one coalesced write from which a link counts as slow.
const SLOW: Duration = Duration::from_secs(1);

async fn evicted(waiter: &mut Option<Waiter<'_>>) {
    match waiter {
        Some(waiter) => waiter.evicted().await,
        None => std::future::pending().await,
    }
}
