//! The task that keeps an HTTP device's session open while the device makes requests.
//!
//! A device has one session, so a long poll and a put cannot log in separately: each login would close the
//! other's session. Requests with the same credentials share a task, from any address. It exits when
//! the device has been idle for a while or is locked out.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mq_wire::Reason;
use mqe::area::{
    Checkpoint, DisconnectReason, InFlightSlot, LoginClientInfo, Protocol, Repeat, SessionAction,
    SessionParams,
};
use mqe::frame::{self, ErrorCode, Frame, Put, PutOutcome};
use mqe::{DeviceId, DeviceMessage, DeviceName, Incarnation, RequestId, Sequence, Uid};
use sha2::{Digest, Sha256};
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::TaskTracker;
use tracing::Instrument;

use crate::clock;
use crate::core::{Command, DeviceOutput, DownloadSource, Lane, MemoryPermit, SessionCommand, Stopped};
use crate::device::core_connection::{CoreConnection, Failure, Refusal};
use crate::device::download::DownloadLink;
use crate::device::puts::Submission;
use crate::device::{DeviceServer, puts};

/// How long a session's task outlives its last request.
const LINGER: Duration = Duration::from_secs(5);
/// The maximum number of concurrent requests per device.
pub(super) const REQUESTS_MAX: usize = 16;

/// An operation that an HTTP request performs on the session.
pub(super) enum Call {
    /// Only checks the credentials.
    LogIn,
    Next(MessagePoll),
    /// Confirms, releases or returns delivered messages.
    Apply(Vec<SessionAction>),
    Reject(Uid, Reason),
    /// Reserves an incarnation, for a checkpoint within a range.
    Reserve(Option<Checkpoint>),
    /// Puts messages, at most as many as the credit. If an incarnation is given, the device has chosen the sequence numbers.
    Puts(Vec<Put>, Option<Incarnation>),
}

/// A request for the next message, or for a batch of them.
#[derive(Default)]
pub(super) struct MessagePoll {
    pub(super) wait: Duration,
    /// A message that the client has read but not settled.
    pub(super) unsettled: Option<Uid>,
    /// A download that the message must overtake.
    pub(super) overtaken: Option<Uid>,
    /// Whether it asks for a range of the message.
    pub(super) has_range: bool,
    pub(super) batch: Option<BatchWindow>,
}

#[derive(Clone, Copy)]
pub(super) struct BatchWindow {
    pub(super) messages: u32,
    pub(super) bytes: u32,
}

/// The response to a [`Call`], sent once its result is durable.
pub(super) enum Reply {
    Done,
    LoggedIn {
        link: Box<DownloadLink>,
        put_bytes_max: u32,
        compresses: bool,
    },
    Messages(Vec<Delivery>),
    Reserved(Incarnation),
    /// The [`Reply::Put`] of each put that has begun.
    Submitted(Vec<oneshot::Receiver<Result<Reply, Refusal>>>),
    Put(PutOutcome, Option<Repeat>),
}

pub(super) struct Delivery {
    pub(super) packet: u16,
    pub(super) source: DownloadSource,
    pub(super) is_download: bool,
    /// The message unless it is a download or in a batch, with the memory permits that must be held until it has been written.
    pub(super) whole: Option<(DeviceMessage, Vec<MemoryPermit>)>,
}

type Responder = oneshot::Sender<Result<Reply, Refusal>>;

/// The key of a session: the device, the digest of its token, and the name in its certificate. The last field is
/// the address of a client that may not join the sessions of other addresses.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Key(DeviceId, [u8; 32], Option<DeviceName>, Option<IpAddr>);

/// The address that opened a session, and the channel to its task.
type Running = (Option<IpAddr>, mpsc::Sender<(Call, Responder)>);

/// The running sessions.
pub(super) struct Sessions {
    pub(super) server: Arc<DeviceServer>,
    tracker: TaskTracker,
    running: Mutex<HashMap<Key, Running>>,
}

impl Sessions {
    pub(super) fn new(server: Arc<DeviceServer>, tracker: TaskTracker) -> Self {
        Self { server, tracker, running: Mutex::default() }
    }

    /// Makes a call in the device's session, and logs in first if there is none.
    pub(super) async fn call(
        self: &Arc<Self>,
        id: DeviceId,
        token: &[u8],
        caller: LoginClientInfo,
        call: Call,
    ) -> Result<Reply, Refusal> {
        let mut key = Key(id, Sha256::digest(token).into(), caller.certified, None);
        // Joining a session involves no login, so it must not bypass the limit on guesses at a password.
        if matches!(call, Call::LogIn)
            && self.running().get(&key).is_some_and(|(opener, _)| *opener != caller.address)
        {
            let core = self.server.core.connection();
            let is_barred = core.query(move |core| core.is_out_of_guesses(&id.name(), caller)).await;
            key.3 = caller.address.filter(|_| is_barred != Ok(false));
        }
        let (responder, reply) = oneshot::channel();
        let start = || {
            let (sender, calls) = mpsc::channel(REQUESTS_MAX);
            let task = Arc::clone(self).serve(key, token.to_vec(), caller, calls);
            self.tracker.spawn(task.in_current_span());
            (caller.address, sender)
        };
        let sent = self.running().entry(key).or_insert_with(start).1.try_send((call, responder));
        sent.map_err(|_| too_many_requests())?;
        reply.await.unwrap_or_else(|_| Err(unavailable()))
    }

    async fn serve(
        self: Arc<Self>,
        key: Key,
        token: Vec<u8>,
        caller: LoginClientInfo,
        calls: mpsc::Receiver<(Call, Responder)>,
    ) {
        let _count_guard = self.server.count.register();
        let mut session = Session {
            sessions: &self,
            key,
            calls,
            is_registered: true,
            wants_batch: false,
            requests: Requests::default(),
        };
        let outcome = async {
            let core = Arc::new(self.server.core.live_connection().await?);
            let mut core_conn = CoreConnection::open(&self.server, &core).await?;
            let outcome = tokio::select! {
                biased;
                () = core.wait_for_journal_failure() => Err(Failure::Recovery),
                () = self.server.quiesce.cancelled() => Err(Refusal::stopping().into()),
                outcome = session.run(&mut core_conn, &token, caller) => outcome,
            };
            core_conn.close(DisconnectReason::Idle).await;
            outcome
        }
        .await;
        match outcome {
            Ok(()) => {}
            Err(Failure::Refused(refusal)) => {
                tracing::info!(device = %key.0, why = refusal.text, "session closed");
                session.refuse_all(&refusal);
            }
            Err(_) => session.refuse_all(&unavailable()),
        }
    }

    fn running(&self) -> MutexGuard<'_, HashMap<Key, Running>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn too_many_requests() -> Refusal {
    Refusal::new(
        ErrorCode::LATER,
        1_000,
        format!("the device has more than {REQUESTS_MAX} requests under way"),
    )
}

pub(super) fn unavailable() -> Refusal {
    Refusal::new(ErrorCode::LATER, 1_000, "the outcome of the request is not known; repeat it")
}

/// The calls that await a response.
#[derive(Default)]
struct Requests {
    last: u32,
    /// Calls sent to the core, by the request id of the expected response frame.
    sent: BTreeMap<RequestId, Responder>,
    /// The latest request for a message. The core has completed all earlier ones.
    poll: Option<RequestId>,
    rejections: Vec<(Uid, Responder)>,
    /// Queued calls with puts. They run one at a time, because each selects its own sequence numbering.
    puts: VecDeque<(Vec<Put>, Option<Incarnation>, Responder)>,
    /// The puts of the running call, and whether each is a repeat.
    running_puts: BTreeMap<RequestId, Option<Repeat>>,
}

impl Requests {
    fn add(&mut self, responder: Responder) -> RequestId {
        self.last = self.last.checked_add(1).unwrap_or(1);
        self.sent.insert(RequestId(self.last), responder);
        RequestId(self.last)
    }

    fn respond(&mut self, request: RequestId, reply: Reply) {
        // Ignore a failed send, because a client that has disconnected retries its request.
        self.sent.remove(&request).map(|responder| responder.send(Ok(reply)));
    }

    /// Waits until the client of the waiting poll has disconnected. Cancel safe.
    async fn poll_abandoned(&mut self) {
        match self.poll.and_then(|request| self.sent.get_mut(&request)) {
            Some(responder) => responder.closed().await,
            None => std::future::pending().await,
        }
        self.poll = None;
    }

    fn len(&mut self) -> usize {
        self.rejections.retain(|(_, responder)| !responder.is_closed());
        let further_puts = self.running_puts.len().saturating_sub(1);
        self.sent.len().saturating_sub(further_puts) + self.rejections.len() + self.puts.len()
    }
}

struct Session<'a> {
    sessions: &'a Sessions,
    key: Key,
    calls: mpsc::Receiver<(Call, Responder)>,
    /// Whether this task is still registered in [`Sessions::running`].
    is_registered: bool,
    /// Whether the latest poll is for a batch.
    wants_batch: bool,
    requests: Requests,
}

impl Session<'_> {
    async fn run(
        &mut self,
        core_conn: &mut CoreConnection<'_>,
        token: &[u8],
        caller: LoginClientInfo,
    ) -> Result<(), Failure> {
        let mut join = SessionParams::default();
        (join.protocol, join.expiry_s, join.window) = (Protocol::Http, u32::MAX, 1);
        let (joined, _, after_durable) =
            core_conn.open_session(self.key.0, token, caller, join, None).await?;
        core_conn.wait_durable(after_durable).await?;
        let mut next_put = joined.next_put;
        let mut deliveries = Vec::new();
        loop {
            self.start_puts(core_conn, &mut next_put).await?;
            tokio::select! {
                biased;
                reply = core_conn.next_response() => self.handle_response(core_conn, *reply?, &mut deliveries).await?,
                () = self.requests.poll_abandoned() => {
                    let (conn, request, steps) = (core_conn.conn, RequestId(0), vec![SessionAction::CancelGet]);
                    core_conn.send_session_command(SessionCommand::UpdateState { conn, request, steps, subscriptions: None }).await?;
                }
                Some((call, responder)) = self.calls.recv() => self.handle_call(core_conn, call, responder).await?,
                () = tokio::time::sleep(LINGER) => {
                    // Check while holding the lock, so that no call can arrive between the check and the
                    // removal.
                    let mut running = self.sessions.running();
                    if self.requests.len() == 0 && self.calls.is_empty() && core_conn.flow.rates().sharers() == 0 {
                        running.remove(&self.key);
                        self.is_registered = false;
                        return Ok(());
                    }
                }
            }
        }
    }

    async fn handle_call(
        &mut self,
        core_conn: &mut CoreConnection<'_>,
        call: Call,
        responder: Responder,
    ) -> Result<(), Failure> {
        if self.requests.len() >= REQUESTS_MAX {
            let _ = responder.send(Err(too_many_requests()));
            return Ok(());
        }
        let now = clock::instant();
        let conn = core_conn.conn;
        let requests = if let Call::Puts(puts, _) = &call { puts.len() } else { 1 };
        let pause = (0..requests).map(|_| core_conn.flow.count_request(now)).max().unwrap_or_default();
        if !pause.is_zero() {
            clock::sleep_until(Some(now + pause)).await;
        }
        let (request, steps) = match call {
            Call::LogIn => {
                let link = Box::new(core_conn.download_link(self.key.0.name()));
                let _ = responder.send(Ok(Reply::LoggedIn {
                    link,
                    put_bytes_max: core_conn.put_bytes_max,
                    compresses: core_conn.compresses,
                }));
                return Ok(());
            }
            Call::Reserve(expected) => {
                let reserve =
                    |reply| Command::Session(SessionCommand::Reserve { conn, expected, responder: reply });
                let (incarnation, after_durable) = core_conn.core.call(Lane::Control, reserve).await?;
                core_conn.wait_durable(Some(after_durable)).await?;
                let _ = responder.send(Ok(Reply::Reserved(incarnation)));
                return Ok(());
            }
            Call::Puts(puts, incarnation) => {
                self.requests.puts.push_back((puts, incarnation, responder));
                return Ok(());
            }
            Call::Next(..) if responder.is_closed() => return Ok(()),
            Call::Next(MessagePoll { wait, unsettled, overtaken, has_range, batch }) => {
                core_conn.set_streaming(has_range);
                self.wants_batch = batch.is_some();
                let mut steps = Vec::from_iter(overtaken.map(SessionAction::Overtake));
                steps.extend(batch.map(|window| SessionAction::Window(window.messages)));
                // Nothing of a batch is sent until the byte rates allow all of it.
                let turn = u32::try_from(core_conn.flow.rates().turn_bytes_max()).unwrap_or(u32::MAX);
                let bytes = batch.map_or(0, |window| core_conn.flow.window(window.bytes.min(turn)));
                if let Some(uid) = unsettled {
                    core_conn.count_failed_delivery(self.key.0.name(), uid).await?;
                }
                let request = self.requests.add(responder);
                self.requests.poll = Some(request);
                steps.push(SessionAction::Get { request, qos: Some(1), bytes, wait });
                (RequestId(0), steps)
            }
            Call::Reject(uid, reason) => {
                self.requests.rejections.push((uid, responder));
                let refusal = Some(frame::Refusal::Rejected(reason));
                (RequestId(0), vec![SessionAction::Settle { uid, packet: None, refusal }])
            }
            Call::Apply(steps) => (self.requests.add(responder), steps),
        };
        Ok(core_conn
            .send_session_command(SessionCommand::UpdateState { conn, request, steps, subscriptions: None })
            .await?)
    }

    async fn start_puts(
        &mut self,
        core_conn: &mut CoreConnection<'_>,
        next: &mut Sequence,
    ) -> Result<(), Stopped> {
        let (core, conn) = (core_conn.core, core_conn.conn);
        while self.requests.running_puts.is_empty()
            && let Some((puts, reserved, responder)) = self.requests.puts.pop_front()
        {
            let select = |reply| {
                Command::Session(SessionCommand::SetPutNumbering { conn, reserved, responder: reply })
            };
            if !core.call(Lane::Request, select).await? {
                let text = "the incarnation was not issued to this device, or a newer one is in use";
                let _ = responder.send(Err(Refusal::new(ErrorCode::INCARNATION, 0, text)));
                continue;
            }
            let mut submissions = Vec::new();
            let mut pending = Vec::new();
            for mut put in puts {
                if reserved.is_none() {
                    put.sequence = std::mem::replace(next, Sequence(next.0 + 1));
                }
                let (responder, reply) = oneshot::channel();
                submissions.push(Submission::native(self.requests.add(responder), put));
                pending.push(reply);
            }
            let _ = responder.send(Ok(Reply::Submitted(pending)));
            let requests = Vec::from_iter(submissions.iter().map(|submission| submission.request));
            let repeats = puts::submit_and_compare(core, conn, core_conn.server, submissions).await?;
            self.requests.running_puts = requests.into_iter().zip(repeats).collect();
        }
        Ok(())
    }

    /// Handles a response from the core. `deliveries` holds messages until the END frame that identifies their
    /// request.
    async fn handle_response(
        &mut self,
        core_conn: &mut CoreConnection<'_>,
        reply: DeviceOutput,
        deliveries: &mut Vec<Delivery>,
    ) -> Result<(), Failure> {
        let (after_durable, request, frame) = match reply {
            DeviceOutput::Frame { after_durable, request, frame } => (after_durable, request, frame),
            DeviceOutput::Message { after_durable, request, head, body, bytes, is_download } => {
                core_conn.wait_durable(Some(after_durable)).await?;
                let mut whole = None;
                if self.wants_batch || !deliveries.is_empty() {
                    // Batches that each held some memory while they waited for more would deadlock.
                    core_conn.permits.clear();
                } else if !is_download {
                    let record = core_conn.read_message(after_durable, head.uid, body.clone()).await?;
                    let message = match DeviceMessage::from_envelope(&record.envelope, record.body) {
                        Ok(message) => message,
                        Err(error) => {
                            return Err(core_conn.report_damaged(head.uid, error.to_string()).await);
                        }
                    };
                    whole = Some((message, std::mem::take(&mut core_conn.permits)));
                }
                let packet = InFlightSlot::of_message(request, head.uid).packet;
                deliveries.push(Delivery {
                    packet,
                    source: DownloadSource { head, body, bytes },
                    is_download,
                    whole,
                });
                return Ok(());
            }
            DeviceOutput::Rules(_) => return Ok(()),
            DeviceOutput::Close { .. }
            | DeviceOutput::SessionOpened { .. }
            | DeviceOutput::Candidates { .. } => return Err(Failure::Closed),
        };
        core_conn.wait_durable(after_durable).await?;
        match frame {
            Frame::End { .. } => {
                // Refund the bytes, so that a client that timed out during the rate limit's delay does not
                // wait as long again.
                if self.requests.sent.get(&request).is_none_or(Responder::is_closed) {
                    let charged = deliveries.iter().filter(|delivery| !delivery.is_download);
                    core_conn.flow.refund(charged.map(|delivery| u64::from(delivery.source.bytes)).sum());
                }
                self.requests.respond(request, Reply::Messages(std::mem::take(deliveries)));
            }
            Frame::Confirmed { .. } => self.requests.respond(request, Reply::Done),
            Frame::Rejected(uid, _) => {
                for (_, responder) in
                    self.requests.rejections.extract_if(.., |(rejected, _)| *rejected == uid)
                {
                    let _ = responder.send(Ok(Reply::Done));
                }
            }
            Frame::PutAnswer(_, mut outcome) => {
                if let PutOutcome::Busy(ms) = &mut outcome {
                    *ms = core_conn.server.traffic.put_retry_ms(clock::instant()).max(*ms);
                }
                let repeat = self.requests.running_puts.remove(&request).flatten();
                self.requests.respond(request, Reply::Put(outcome, repeat));
            }
            Frame::Error { code: code @ (ErrorCode::FENCED | ErrorCode::INCARNATION), text, .. }
                if let Some(responder) = self.requests.sent.remove(&request) =>
            {
                // A connection in another protocol is receiving the messages, or a put has reused a number. If the
                // session itself was fenced, the core closes it next.
                self.requests.running_puts.remove(&request);
                let _ = responder.send(Err(Refusal::new(code, 0, text)));
            }
            Frame::Error { code, retry_after_ms, text } => {
                return Err(Refusal::new(code, retry_after_ms, text).into());
            }
            _ => {}
        }
        Ok(())
    }

    fn refuse_all(&mut self, refusal: &Refusal) {
        self.unregister();
        let Requests { sent, rejections, puts, .. } = std::mem::take(&mut self.requests);
        let unread = std::iter::from_fn(|| self.calls.try_recv().ok()).map(|(_, responder)| responder);
        let rejections = rejections.into_iter().map(|(_, responder)| responder);
        let puts = puts.into_iter().map(|(.., responder)| responder);
        for responder in sent.into_values().chain(rejections).chain(puts).chain(unread) {
            let _ = responder.send(Err(refusal.clone()));
        }
    }

    fn unregister(&mut self) {
        if std::mem::take(&mut self.is_registered) {
            self.sessions.running().remove(&self.key);
        }
    }
}

/// Unregisters the session even after a panic, so that the device's next request starts a new task.
impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.unregister();
    }
}
