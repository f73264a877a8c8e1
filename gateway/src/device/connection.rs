//! The task that serves one device connection. It drives the protocol state machine, sends requests and
//! confirms to the core, and runs puts through the exits.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_wire::QMgrName;
use mqe::area::Caller;
use mqe::frame::Limits;
use mqe::frame::{ErrorCode, Frame, Put, PutOutcome};
use mqe::gateway_end::{DeviceConnection, DeviceEvent, EndReason};
use mqe::parts::{PART_BYTES, Uploader};
use mqe::{ConnId, DeviceName, RequestId};
use mqe_exits::Chain;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::lobby::Waiter;
use super::mover;
use super::peer_link::{Link, Peer};
use super::puts::{self, Names};
use super::secure;
use super::traffic::{Flow, Later, Traffic};
use crate::clock;
use crate::core::{
    self, Bodies, Command, ConnectionCount, CoreHandle, Farewell, Lane, Share, Stopped, ToDevice,
};
use crate::net::{Accepted, Certificates, Pipe};
use crate::settings::CertificateName;
use crate::telemetry;

/// What the connections of the device listener share.
#[derive(Debug)]
pub(crate) struct DeviceServer {
    /// The way into the core.
    pub(crate) core: CoreHandle,
    /// What the machines are told.
    pub(crate) limits: Limits,
    /// What the connections share out.
    pub(crate) traffic: Traffic,
    /// The gateways that may call here too.
    pub(crate) peers: Vec<Peer>,
    pub(crate) certificates: Arc<Certificates>,
    /// Where a device's name is in its certificate.
    pub(crate) certificate_name: CertificateName,
    /// Until when HELLO must have come.
    pub(crate) handshake_timeout: Duration,
    /// Reads bodies.
    pub(crate) bodies: Bodies,
    /// The exits, for puts.
    pub(crate) chain: Arc<Chain>,
    pub(crate) gateway: QMgrName,
    pub(crate) q_mgr: QMgrName,
    pub(crate) separator: char,
    /// `[gateway] jms_safe_reply_to`.
    pub(crate) jms_safe: bool,
    /// Tells devices that the gateway stops.
    pub(crate) quiesce: CancellationToken,
    /// Ends all connections.
    pub(crate) stop: CancellationToken,
    /// For the counts in status.
    pub(crate) count: Arc<ConnectionCount>,
    /// A device that takes nothing for this long is cut.
    pub(crate) write_stall: Duration,
}

/// Why a connection ended other than in order.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error("{0}")]
    Protocol(#[from] EndReason),
    #[error("socket error: {0}")]
    Socket(#[from] io::Error),
    #[error("the device closed the socket")]
    Closed,
    #[error("{0}")]
    Stopped(#[from] Stopped),
    #[error("the journal failed; pending requests will not be answered")]
    NotDurable,
    #[error("the journal failed; dropping all connections")]
    Recovery,
    #[error("closed before login to free a slot for newer connections")]
    Evicted,
    #[error("the client is a peer gateway")]
    Peer(Box<Link>),
    #[error("the client failed to authenticate as gateway {0}: {1:#}")]
    Impostor(QMgrName, anyhow::Error),
    #[error("refused: {0}")]
    Refused(ErrorCode),
}

/// Serves one device until it ends.
pub(crate) async fn serve(server: Arc<DeviceServer>, accepted: Accepted) {
    // Who comes while the store recovers waits. A core that has ended serves nobody.
    let Ok(core) = server.core.newest().await else { return };
    let core = Arc::new(core);
    let conn = ConnId(core.conn().0);
    let span = telemetry::device_connection(conn, accepted.peer);
    let counted = server.count.enter();
    async {
        tracing::debug!("connected");
        let Accepted { mut pipe, peer, over_limit, .. } = accepted;
        let mut waiter = server.traffic.lobby.enter(conn, over_limit.is_some());
        if let Some(acceptor) = &server.certificates.devices {
            // Boxed, so that the task keeps no room for it.
            let handshake = Box::pin(secure::handshake(pipe, acceptor, server.handshake_timeout));
            pipe = tokio::select! {
                biased;
                () = server.quiesce.cancelled() => return,
                () = waiter.evicted() => return,
                secured = handshake => match secured {
                    Some(pipe) => pipe,
                    None => return,
                },
            };
        }
        // The core never waits for a connection. What waits here is bounded by the windows of the device's requests.
        let (out, answers) = mpsc::unbounded_channel();
        let machine = DeviceConnection::new(clock::now().instant, server.limits, server.handshake_timeout);
        let names = Names {
            gateway: server.gateway,
            q_mgr: server.q_mgr,
            separator: server.separator,
            jms_safe: server.jms_safe,
        };
        let mut connection = Connection {
            server: &server,
            core: &core,
            conn,
            names,
            caller: Caller { address: Some(peer.ip()), certified: None },
            pipe,
            machine,
            answers,
            work: None,
            waiting: Vec::new(),
            held: false,
            waiter: Some(waiter),
            flow: server.traffic.flow(),
            device: None,
            uploader: None,
            paused_until: None,
            slow_until: None,
            room: Room::default(),
        };
        let farewell = Farewell::new(Arc::clone(&core), Command::DeviceClosed { conn });
        let outcome = match core.send(Lane::Control, Command::DeviceOpened { conn, out }).await {
            Ok(()) => tokio::select! {
                biased;
                () = core.ended() => Err(Ended::Recovery),
                outcome = connection.run() => outcome,
            },
            Err(stopped) => Err(stopped.into()),
        };
        let mut pipe = connection.into_pipe();
        farewell.say().await;
        let is_empty = pipe.count_if_empty();
        match outcome {
            Ok(()) | Err(Ended::Stopped(_) | Ended::Closed) => tracing::debug!("ended"),
            Err(Ended::Peer(mut link)) => {
                drop(counted);
                // Boxed, so that the tasks of devices are no larger for it.
                let rounds = Box::pin(mover::serve(&core, &mut link, &mut pipe));
                if let Some(Err(why)) = server.quiesce.run_until_cancelled(rounds).await {
                    tracing::warn!(peer = %link.peer, "peer gateway link closed: {why:#}");
                }
                return;
            }
            // There may be thousands, and the descriptor is needed now.
            Err(why @ Ended::Evicted) => return tracing::debug!(%why, "connection closed"),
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

type Work<'a> = Pin<Box<dyn Future<Output = Result<(), Stopped>> + Send + 'a>>;

struct Connection<'a> {
    server: &'a DeviceServer,
    core: &'a CoreHandle,
    conn: ConnId,
    names: Names,
    caller: Caller,
    pipe: Pipe,
    machine: DeviceConnection,
    answers: mpsc::UnboundedReceiver<Box<ToDevice>>,
    /// Puts that are with the exits or on their way to the core. Those behind them wait, so that order holds.
    work: Option<Work<'a>>,
    /// Bounded: with more than the credit here nothing is read.
    waiting: Vec<(RequestId, Put)>,
    /// The last put that was answered found no room: the next one goes alone, before exits look at those behind it.
    held: bool,
    /// Until HELLO.
    waiter: Option<Waiter<'a>>,
    flow: Flow<'a>,
    /// From HELLO on.
    device: Option<DeviceName>,
    /// From WELCOME on.
    uploader: Option<Uploader>,
    /// It has asked too much: nothing is read before.
    paused_until: Option<Instant>,
    /// Messages were slow to leave: none is repeated before.
    slow_until: Option<Instant>,
    room: Room<'a>,
}

/// The share of the budget that a long frame needs before it is read.
#[derive(Default)]
enum Room<'a> {
    #[default]
    NotNeeded,
    /// Kept over the turns of the loop, so that it keeps its place in the line.
    Awaited(Pin<Box<dyn Future<Output = Option<Share>> + Send + 'a>>),
    Had(#[expect(dead_code, reason = "given back when it is dropped")] Option<Share>),
}

impl Room<'_> {
    /// Returns when what was awaited is had.
    async fn comes(&mut self) {
        let Self::Awaited(share) = self else { return std::future::pending().await };
        *self = Self::Had(share.await);
    }
}

impl Connection<'_> {
    /// Gives back all that it has of what connections share.
    fn into_pipe(self) -> Pipe {
        self.pipe
    }

    async fn run(&mut self) -> Result<(), Ended> {
        let mut quiesced = false;
        // Made once: each new wait takes a lock that all connections share.
        let mut stop = std::pin::pin!(self.server.stop.cancelled());
        let mut quiesce = std::pin::pin!(self.server.quiesce.cancelled());
        let mut alarm = clock::Alarm::new();
        loop {
            self.events().await?;
            self.flush().await?;
            if self.machine.is_ended() {
                return Ok(());
            }
            if self.work.is_none() && !self.waiting.is_empty() {
                let together = if self.held { 1 } else { self.waiting.len() };
                let puts = self.waiting.drain(..together).collect();
                let (core, conn, names, server) = (self.core, self.conn, self.names, self.server);
                self.work = Some(Box::pin(puts::deliver(core, conn, &server.chain, names, puts)));
            }
            let reads = self.may_read();
            // Who is not listened to is not silent.
            let timeout = self.paused_until.or(self.machine.poll_timeout());
            tokio::select! {
                biased;
                () = &mut stop => return Err(Stopped.into()),
                () = &mut quiesce, if !quiesced => {
                    // The device hears it behind all that it was promised so far, and comes back by itself.
                    quiesced = true;
                    let frame = Frame::error(ErrorCode::STOPPING, 1_000, "the gateway is stopping");
                    self.machine.send(RequestId(0), &frame);
                    self.machine.close();
                }
                outcome = worked(&mut self.work) => {
                    self.work = None;
                    outcome?;
                }
                Some(answer) = self.answers.recv() => self.answer(answer).await?,
                read = self.pipe.read(), if reads => match read? {
                    Some(bytes) => self.machine.handle_bytes(clock::now().instant, &bytes),
                    None => return Err(Ended::Closed),
                },
                () = self.room.comes() => {}
                () = evicted(&mut self.waiter) => return Err(Ended::Evicted),
                () = alarm.until(timeout) => match (self.paused_until, clock::now().instant) {
                    (None, now) => self.machine.handle_timeout(now),
                    (Some(until), now) => self.paused_until = Some(until).filter(|until| *until > now),
                },
            }
        }
    }

    /// Whether more may be read now; asks for room if that is all that is missing.
    fn may_read(&mut self) -> bool {
        // More than the credit is refused by the area, once it sees them: until then nothing more is read.
        let bytes: usize = self.waiting.iter().map(|(_, put)| put.payload.len()).sum();
        let is_full =
            self.waiting.len() > self.server.limits.put_credit as usize || bytes > WAITING_BYTES_MAX;
        if is_full || self.paused_until.is_some() || !self.machine.wants_input() {
            return false;
        }
        match (self.machine.announced().filter(|bytes| *bytes > FREE_FRAME_BYTES_MAX), &self.room) {
            (Some(bytes), Room::NotNeeded) => {
                self.room = Room::Awaited(Box::pin(self.server.traffic.incoming.share(bytes)));
            }
            (Some(_), _) => {}
            (None, _) => self.room = Room::NotNeeded,
        }
        !matches!(self.room, Room::Awaited(_))
    }

    /// Does what a request needs here; gives it back if it goes to the core now.
    async fn sort(&mut self, request: RequestId, mut frame: Frame) -> Result<Option<Frame>, Ended> {
        let now = clock::now().instant;
        match frame {
            Frame::Hello(ref hello) if self.waiter.is_some() => {
                (self.waiter, self.device) = (None, Some(hello.device));
                if let Some(certificate) = self.pipe.tls().and_then(mqe_tls::Stream::peer) {
                    self.caller.certified =
                        secure::certified(&certificate, self.server.certificate_name, hello.device);
                    if self.caller.certified.is_none() {
                        tracing::info!(
                            subject = certificate.subject,
                            "the certificate names no device; see [devices] certificate_name"
                        );
                        let error =
                            Frame::error(ErrorCode::NOT_AUTHENTICATED, 0, "the certificate names no device");
                        return Err(self.refuse(request, &error).await);
                    }
                }
                match self.flow.admit(now) {
                    Ok(turn) => self.pause(turn).await?,
                    Err(Later { why, retry_after }) => {
                        tracing::warn!("refused: {why}");
                        let error = Frame::error(ErrorCode::LATER, retry_after.as_millis() as u32, why);
                        return Err(self.refuse(request, &error).await);
                    }
                }
            }
            Frame::Peer { gateway, .. } => {
                let proof = Box::pin(Link::answer(
                    self.server.gateway,
                    &self.server.peers,
                    (gateway, &frame),
                    &mut self.pipe,
                ));
                return Err(tokio::select! {
                    biased;
                    proof = proof => match proof {
                        Ok(link) => Ended::Peer(Box::new(link)),
                        Err(why) => Ended::Impostor(gateway, why),
                    },
                    () = evicted(&mut self.waiter) => Ended::Evicted,
                    () = clock::until(self.machine.poll_timeout()) => EndReason::HandshakeTimeout.into(),
                });
            }
            Frame::Put(put) => {
                self.waiting.push((request, put));
                return Ok(None);
            }
            Frame::PutPart(span, part) => {
                let uploader = self.uploader.ok_or(EndReason::Unexpected)?;
                let added = self.server.traffic.uploads().add(now, uploader, span, part);
                match added {
                    Ok(put) => self.waiting.extend(put.map(|put| (request, put))),
                    Err(error) => return Err(self.refuse(request, &error.to_frame()).await),
                }
                return Ok(None);
            }
            Frame::Get { ref mut bytes, .. } => *bytes = self.flow.window(*bytes),
            _ => {}
        }
        let pause = self.flow.requested(now);
        self.paused_until = (!pause.is_zero()).then(|| now + pause);
        Ok(Some(frame))
    }

    /// Says the last word.
    async fn refuse(&mut self, request: RequestId, error: &Frame) -> Ended {
        self.machine.send(request, error);
        let code = if let Frame::Error { code, .. } = error { *code } else { ErrorCode::PROTOCOL };
        self.flush().await.err().unwrap_or(Ended::Refused(code))
    }

    /// Waits for its turn. PINGs are not read meanwhile, so a device with a session is sent signs of life unasked.
    async fn pause(&mut self, mut left: Duration) -> Result<(), Ended> {
        while !left.is_zero() {
            if self.uploader.is_some() {
                self.machine.send(RequestId(0), &Frame::Pong);
            }
            self.flush().await?;
            let step = left.min(Duration::from_millis(self.server.limits.heartbeat_ms.into()));
            left -= step;
            tokio::select! {
                biased;
                () = self.server.quiesce.cancelled() => return Err(Stopped.into()),
                () = clock::until(Some(clock::now().instant + step)) => {}
            }
        }
        Ok(())
    }

    /// What this side learns from a frame for the device, and adds to it.
    fn note(&mut self, frame: &mut Frame) {
        match frame {
            Frame::PutAnswer(_, PutOutcome::Busy(ms)) => {
                self.held = true;
                *ms = self.server.traffic.repeat_ms(clock::now().instant).max(*ms);
            }
            Frame::PutAnswer(..) => self.held = false,
            Frame::End { waiting, .. } => self.flow.set_waiting(*waiting),
            Frame::Welcome(welcome) => {
                self.flow.set_waiting(welcome.waiting);
                self.uploader =
                    self.device.map(|device| self.server.traffic.uploads().welcome(device, welcome));
            }
            _ => {}
        }
    }

    async fn events(&mut self) -> Result<(), Ended> {
        while self.paused_until.is_none()
            && let Some(event) = self.machine.poll_event()
        {
            self.room = Room::NotNeeded;
            let (request, frame) = match event {
                DeviceEvent::Request { request, frame } => (request, frame),
                DeviceEvent::Ended(reason) => {
                    // The machine has a last word for the device.
                    self.flush().await?;
                    return Err(reason.into());
                }
            };
            let Some(frame) = self.sort(request, frame).await? else { continue };
            let lane = match &frame {
                Frame::Hello(_) | Frame::Resume { .. } => Lane::Control,
                Frame::Confirm(_) | Frame::Reject { .. } | Frame::Release(_) | Frame::Defer { .. } => {
                    Lane::Complete
                }
                _ => Lane::Intake,
            };
            let (conn, caller) = (self.conn, self.caller);
            let command = match frame {
                Frame::Hello(hello) => Command::DeviceHello { conn, request, hello: Box::new(hello), caller },
                frame => Command::Device { conn, request, frame },
            };
            self.core.send(lane, command).await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Ended> {
        let machine = &mut self.machine;
        Ok(self.pipe.write_from(|| machine.poll_output(), self.server.write_stall).await?)
    }

    /// One thing after the other, each when it is durable: the order in which the core made them.
    async fn answer(&mut self, answer: Box<ToDevice>) -> Result<(), Ended> {
        let begun = clock::now().instant;
        let mut next = Some(answer);
        let mut shares = Vec::new();
        let mut bytes_gathered = 0;
        while let Some(answer) = next {
            match *answer {
                ToDevice::Frame { needs, request, mut frame } => {
                    self.core.durable(needs).await.map_err(|_| Ended::NotDurable)?;
                    self.note(&mut frame);
                    self.machine.send(request, &frame);
                }
                // On a slow link the repeat is due before the device can have confirmed, and would keep the link full for ever.
                ToDevice::Message { request: RequestId(0), head, .. }
                    if head.resent && self.slow_until.is_some_and(|until| begun < until) => {}
                ToDevice::Message { needs, request, head, body, bytes } => {
                    self.core.durable(Some(needs)).await.map_err(|_| Ended::NotDurable)?;
                    while let Some(wait) =
                        self.flow.pay(clock::now().instant, bytes.into(), self.answers.len() as u64)
                    {
                        if !wait.is_zero() {
                            // Who waits for its turn holds no share.
                            self.flush().await?;
                            shares.clear();
                            self.pause(wait).await?;
                        }
                    }
                    let share = match self.server.bodies.try_share(bytes as usize) {
                        Some(share) => Some(share),
                        None => {
                            // Who waits for a share holds none.
                            self.flush().await?;
                            shares.clear();
                            self.server.bodies.share(bytes as usize).await
                        }
                    };
                    let record = match core::read(body).await {
                        Ok(record) => record,
                        Err(error) => {
                            // It stays in doubt, and whatever is behind it waits: an operator must look. What was
                            // read before it goes out; the device is told not to come again at once.
                            let what = format!("message {} for a device: {error}", head.uid);
                            self.core.send(Lane::Control, Command::Damaged { id: head.uid.id, what }).await?;
                            let text = "the gateway cannot read a message; contact its operator";
                            let error = Frame::error(ErrorCode::LATER, DAMAGED_RETRY_MS, text);
                            return Err(self.refuse(request, &error).await);
                        }
                    };
                    self.machine.send_message(request, head, record.envelope, record.body);
                    bytes_gathered += bytes as usize;
                    shares.extend(share);
                }
                ToDevice::Close { why } => {
                    self.flush().await?;
                    return Err(Ended::Refused(why));
                }
            }
            // A window goes out in few writes.
            let gathers = bytes_gathered < GATHER_BYTES_MAX && clock::now().instant < begun + SLOW;
            next = if gathers { self.answers.try_recv().ok() } else { None };
        }
        // The shares of the budget are held until the bytes are with the socket.
        self.flush().await?;
        drop(shares);
        let now = clock::now().instant;
        if bytes_gathered > 0 && now >= begun + SLOW {
            self.slow_until = Some(now + SLOW_FOR);
        }
        Ok(())
    }
}

/// When a device whose next message cannot be read may come again.
const DAMAGED_RETRY_MS: u32 = 60_000;

/// Bytes of messages that are written together.
const GATHER_BYTES_MAX: usize = 256 * 1024;

/// Longer frames need a share of the budget for what comes in; a part with its envelope does not.
const FREE_FRAME_BYTES_MAX: usize = 2 * PART_BYTES as usize;

/// With more bytes of puts waiting for the exits nothing is read.
const WAITING_BYTES_MAX: usize = 1024 * 1024;

/// A link is slow if what is written together takes this long, and counts as that for so long.
const SLOW: Duration = Duration::from_secs(1);
const SLOW_FOR: Duration = Duration::from_secs(30);

async fn evicted(waiter: &mut Option<Waiter<'_>>) {
    match waiter {
        Some(waiter) => waiter.evicted().await,
        None => std::future::pending().await,
    }
}

/// The end of the work, if there is any.
async fn worked(work: &mut Option<Work<'_>>) -> Result<(), Stopped> {
    match work {
        Some(work) => work.await,
        None => std::future::pending().await,
    }
}
