//! The task that keeps an HTTP device's session open while the device makes requests.
//!
//! A device has one session, so a long poll and a put cannot log in separately: each login would close the
//! other's session. Requests with the same credentials share a task, from any address. It exits when
//! the device has been idle for a while or is locked out.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mqe::area::{
    DisconnectReason, InFlightSlot, LoginClientInfo, Protocol, Repeat, SessionAction, SessionParams,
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
    /// Confirms, rejects or releases a delivered message. See [`SessionAction::Settle`].
    Settle {
        uid: Uid,
        packet: Option<u16>,
        refusal: Option<frame::Refusal>,
    },
    /// Reserves an incarnation.
    Reserve,
    /// Puts a message. If an incarnation is given, the device has chosen the sequence number.
    Put(Box<Put>, Option<Incarnation>),
}

/// A request for the next message.
pub(super) struct MessagePoll {
    pub(super) wait: Duration,
    /// A message that the client has read but not settled.
    pub(super) unsettled: Option<Uid>,
    /// A download that the message must overtake.
    pub(super) overtaken: Option<Uid>,
    /// Whether it asks for a range of the message.
    pub(super) has_range: bool,
}

/// The response to a [`Call`], sent once its result is durable.
pub(super) enum Reply {
    Done,
    LoggedIn { link: Box<DownloadLink>, put_bytes_max: u32 },
    Message(Box<Delivery>),
    Reserved(Incarnation),
    Put(PutOutcome, Option<Repeat>),
}

pub(super) struct Delivery {
    pub(super) packet: u16,
    pub(super) source: DownloadSource,
    /// The message unless it is a download, with the memory permits that must be held until it has been written.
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
        let mut session =
            Session { sessions: &self, key, calls, is_registered: true, requests: Requests::default() };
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
    /// Queued puts. They run one at a time, because each selects its own sequence numbering.
    puts: VecDeque<(Box<Put>, Option<Incarnation>, Responder)>,
    /// The put that is running, and whether it is a repeat.
    running_put: Option<(RequestId, Option<Repeat>)>,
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
        self.sent.len() + self.rejections.len() + self.puts.len()
    }
}

struct Session<'a> {
    sessions: &'a Sessions,
    key: Key,
    calls: mpsc::Receiver<(Call, Responder)>,
    /// Whether this task is still registered in [`Sessions::running`].
    is_registered: bool,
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
        let (mut next_put, mut delivery) = (joined.next_put, None);
        loop {
            self.start_put(core_conn, &mut next_put).await?;
            tokio::select! {
                biased;
                reply = core_conn.next_response() => self.handle_response(core_conn, *reply?, &mut delivery).await?,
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
        let (conn, pause) = (core_conn.conn, core_conn.flow.count_request(now));
        if !pause.is_zero() {
            clock::sleep_until(Some(now + pause)).await;
        }
        let mut steps = Vec::new();
        let (request, step) = match call {
            Call::LogIn => {
                let link = Box::new(core_conn.download_link(self.key.0.name()));
                let _ = responder.send(Ok(Reply::LoggedIn { link, put_bytes_max: core_conn.put_bytes_max }));
                return Ok(());
            }
            Call::Reserve => {
                let reserve = |reply| Command::Session(SessionCommand::Reserve { conn, responder: reply });
                let (incarnation, after_durable) = core_conn.core.call(Lane::Control, reserve).await?;
                core_conn.wait_durable(Some(after_durable)).await?;
                let _ = responder.send(Ok(Reply::Reserved(incarnation)));
                return Ok(());
            }
            Call::Put(put, incarnation) => {
                self.requests.puts.push_back((put, incarnation, responder));
                return Ok(());
            }
            Call::Next(..) if responder.is_closed() => return Ok(()),
            Call::Next(MessagePoll { wait, unsettled, overtaken, has_range }) => {
                core_conn.set_streaming(has_range);
                steps.extend(overtaken.map(SessionAction::Overtake));
                if let Some(uid) = unsettled {
                    core_conn.count_failed_delivery(self.key.0.name(), uid).await?;
                }
                let request = self.requests.add(responder);
                self.requests.poll = Some(request);
                (RequestId(0), SessionAction::Get { request, qos: Some(1), bytes: 0, wait })
            }
            Call::Settle { uid, packet, refusal: refusal @ Some(frame::Refusal::Rejected(_)) } => {
                self.requests.rejections.push((uid, responder));
                (RequestId(0), SessionAction::Settle { uid, packet, refusal })
            }
            Call::Settle { uid, packet, refusal } => {
                (self.requests.add(responder), SessionAction::Settle { uid, packet, refusal })
            }
        };
        steps.push(step);
        Ok(core_conn
            .send_session_command(SessionCommand::UpdateState { conn, request, steps, subscriptions: None })
            .await?)
    }

    async fn start_put(
        &mut self,
        core_conn: &mut CoreConnection<'_>,
        next: &mut Sequence,
    ) -> Result<(), Stopped> {
        let (core, conn) = (core_conn.core, core_conn.conn);
        while self.requests.running_put.is_none()
            && let Some((mut put, reserved, responder)) = self.requests.puts.pop_front()
        {
            let select = |reply| {
                Command::Session(SessionCommand::SetPutNumbering { conn, reserved, responder: reply })
            };
            if !core.call(Lane::Request, select).await? {
                let text = "the incarnation was not issued to this device, or a newer one is in use";
                let _ = responder.send(Err(Refusal::new(ErrorCode::INCARNATION, 0, text)));
                continue;
            }
            if reserved.is_none() {
                put.sequence = std::mem::replace(next, Sequence(next.0 + 1));
            }
            let request = self.requests.add(responder);
            let put = Submission::native(request, *put);
            let mut repeats = puts::submit_and_compare(core, conn, core_conn.server, vec![put]).await?;
            self.requests.running_put = Some((request, repeats.pop().flatten()));
        }
        Ok(())
    }

    /// Handles a response from the core. `delivery` holds a message until the END frame that identifies its
    /// request.
    async fn handle_response(
        &mut self,
        core_conn: &mut CoreConnection<'_>,
        reply: DeviceOutput,
        delivery: &mut Option<Box<Delivery>>,
    ) -> Result<(), Failure> {
        let (after_durable, request, frame) = match reply {
            DeviceOutput::Frame { after_durable, request, frame } => (after_durable, request, frame),
            DeviceOutput::Message { after_durable, request, head, body, bytes, is_download } => {
                core_conn.wait_durable(Some(after_durable)).await?;
                let mut whole = None;
                if !is_download {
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
                *delivery =
                    Some(Box::new(Delivery { packet, source: DownloadSource { head, body, bytes }, whole }));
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
                let is_abandoned = self.requests.sent.get(&request).is_none_or(Responder::is_closed);
                if let Some(delivery) =
                    delivery.as_ref().filter(|delivery| is_abandoned && delivery.whole.is_some())
                {
                    core_conn.flow.refund(delivery.source.bytes.into());
                }
                self.requests.respond(request, delivery.take().map_or(Reply::Done, Reply::Message));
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
                let repeat = self.requests.running_put.take().and_then(|(_, repeat)| repeat);
                self.requests.respond(request, Reply::Put(outcome, repeat));
            }
            Frame::Error { code: code @ (ErrorCode::FENCED | ErrorCode::INCARNATION), text, .. }
                if let Some(responder) = self.requests.sent.remove(&request) =>
            {
                // A connection in another protocol is receiving the messages, or a put has reused a number. If the
                // session itself was fenced, the core closes it next.
                self.requests.running_put.take_if(|(put, _)| *put == request);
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
