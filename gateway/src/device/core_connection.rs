//! Logic shared by all device protocols: admission, login, waiting for durability, and reading bodies within
//! the budgets.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use mqe::area::{DisconnectReason, LoginClientInfo, SessionParams, SessionSnapshot};
use mqe::frame::{ErrorCode, Frame, Hello};
use mqe::{ConnId, DeviceId, DeviceName, RequestId, Uid};
use mqe_tls::Certificate;
use store::{BodyRef, Position, Record};
use tokio::sync::mpsc;

use super::download::DownloadLink;
use super::pacing::Backlog;
use super::text::PayloadForm;
use super::traffic::{FlowControl, RetryLater};
use super::{DeviceServer, handshake};
use crate::clock;
use crate::core::{
    self, Candidate, Command, CoreHandle, DeviceCommand, DeviceLogin, DeviceOutput, DisconnectGuard, Lane,
    LoginOrder, MemoryPermit, SessionCommand, Stopped, TopicRules, TransferRules,
};
use crate::net::{OpeningOrder, UploadError};
use crate::settings::DeviceListener;

/// The retry delay for a device whose next message is unreadable.
const DAMAGED_RETRY_MS: u32 = 60_000;
/// The retry delay for a put that did not fit in the memory budget.
const NO_MEMORY_RETRY_MS: u32 = 2_000;
/// The number of message bytes at which buffered output is written.
pub(super) const COALESCE_BYTES_MAX: usize = 256 * 1024;
/// The size of a connection's queued puts above which its reads are paused.
pub(super) const QUEUED_PUT_BYTES_MAX: usize = 1024 * 1024;

/// The reason a device is refused. Each protocol encodes it in its own way.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{text}")]
pub(super) struct Refusal {
    pub(super) code: ErrorCode,
    pub(super) retry_after_ms: u32,
    pub(super) text: String,
    /// The `host:port` of the gateway to which the device was moved.
    pub(super) moved_to: Option<String>,
}

impl Refusal {
    pub(super) fn new(code: ErrorCode, retry_after_ms: u32, text: impl Into<String>) -> Self {
        Self { code, retry_after_ms, text: text.into(), moved_to: None }
    }

    pub(super) fn stopping() -> Self {
        Self::new(ErrorCode::STOPPING, 1_000, "the gateway is stopping")
    }

    pub(super) fn to_frame(&self) -> Frame {
        Frame::error(self.code, self.retry_after_ms, self.text.clone())
    }
}

impl From<UploadError> for Refusal {
    fn from(error: UploadError) -> Self {
        match error {
            UploadError::NoMemory | UploadError::Unreadable => {
                Self::new(ErrorCode::LATER, NO_MEMORY_RETRY_MS, error.to_string())
            }
            UploadError::Stalled(_) => Self::new(ErrorCode::TIMED_OUT, 0, error.to_string()),
        }
    }
}

/// The protocol-independent reasons for closing a connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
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
    #[error("refused: {0}")]
    Refused(#[from] Refusal),
}

impl Failure {
    pub(super) fn disconnect_reason(&self) -> DisconnectReason {
        match self {
            Self::Closed => DisconnectReason::Closed,
            Self::Socket(_) => DisconnectReason::Lost,
            Self::Refused(refusal) if refusal.code == ErrorCode::TIMED_OUT => DisconnectReason::Timeout,
            Self::Refused(refusal) if refusal.code == ErrorCode::STOPPING => DisconnectReason::Restart,
            Self::Refused(_) | Self::Evicted => DisconnectReason::Error,
            Self::Stopped(_) | Self::NotDurable | Self::Recovery => DisconnectReason::Restart,
        }
    }
}

/// The listener, remote address and client certificate of a connection.
#[derive(Debug, Clone)]
pub(super) struct ClientOrigin {
    pub(super) opened: OpeningOrder,
    pub(super) listener: Arc<DeviceListener>,
    pub(super) address: SocketAddr,
    pub(super) certificate: Option<Arc<Certificate>>,
}

impl ClientOrigin {
    /// Returns the transport-level identity of a client that logs in as `id`.
    pub(super) fn caller(&self, id: DeviceId) -> Result<LoginClientInfo, Refusal> {
        let address = Some(self.address.ip());
        let Some(certificate) = &self.certificate else {
            return Ok(LoginClientInfo { address, certified: None });
        };
        let certified = handshake::certified_device(certificate, self.listener.certificate_name, id);
        if certified.is_none() {
            let subject = &certificate.subject;
            tracing::info!(subject, "the certificate names no device; see [devices] certificate_name");
            return Err(Refusal::new(ErrorCode::NOT_AUTHENTICATED, 0, "the certificate names no device"));
        }
        Ok(LoginClientInfo { address, certified })
    }
}

/// The buffered output of a device protocol.
pub(super) trait ProtocolOutput {
    /// Writes the buffered output.
    async fn flush(&mut self) -> io::Result<()>;
}

/// One device's connection to the core.
pub(super) struct CoreConnection<'a> {
    pub(super) server: &'a DeviceServer,
    pub(super) core: &'a Arc<CoreHandle>,
    pub(super) conn: ConnId,
    /// Responses from the core. Unbounded, because the core never waits for a connection. The windows of the
    /// device's requests limit its length.
    pub(super) responses: mpsc::UnboundedReceiver<Box<DeviceOutput>>,
    pub(super) backlog: Backlog<'a>,
    pub(super) flow: FlowControl<'a>,
    /// The longest payload that the device may put.
    pub(super) put_bytes_max: u32,
    pub(super) payload_form: PayloadForm,
    /// Whether the device's class allows compression.
    pub(super) compresses: bool,
    /// Memory permits for bodies that have been read but not yet written to the socket.
    pub(super) permits: Vec<MemoryPermit>,
    /// The messages to check first, which arrive with a resumed MQTT session to save a round trip.
    pub(super) first_candidates: Vec<Candidate>,
    disconnect_guard: DisconnectGuard,
}

impl<'a> CoreConnection<'a> {
    pub(super) async fn open(server: &'a DeviceServer, core: &'a Arc<CoreHandle>) -> Result<Self, Stopped> {
        let (conn, (out, responses)) = (ConnId(core.conn().0), mpsc::unbounded_channel());
        let disconnect_guard = DisconnectGuard::new(
            Arc::clone(core),
            Command::Device(DeviceCommand::Closed { conn, reason: DisconnectReason::Error }),
        );
        core.send(Lane::Control, Command::Device(DeviceCommand::Opened { conn, out })).await?;
        let (backlog, flow) = (Backlog::default(), server.traffic.new_flow_control());
        let (permits, first_candidates) = Default::default();
        let put_bytes_max = TransferRules::DEFAULT.put_bytes_max;
        Ok(Self {
            server,
            core,
            conn,
            responses,
            backlog,
            flow,
            put_bytes_max,
            payload_form: PayloadForm::Converted,
            compresses: TransferRules::DEFAULT.compress,
            permits,
            first_candidates,
            disconnect_guard,
        })
    }

    pub(super) fn set_rules(&mut self, rules: TransferRules) {
        self.put_bytes_max = rules.put_bytes_max;
        self.payload_form = PayloadForm::of_class(rules.convert_text);
        self.compresses = rules.compress;
        self.flow.set_class_rate(rules.bytes_per_second_max);
    }

    /// Returns what the downloads of this connection need.
    pub(super) fn download_link(&self, device: DeviceName) -> DownloadLink {
        DownloadLink::new(
            Arc::clone(self.core),
            (self.conn, device),
            self.flow.rates().clone(),
            self.payload_form,
            self.server,
        )
    }

    /// Releases the connection's share of the rate and memory budgets, and notifies the core.
    pub(super) async fn close(self, reason: DisconnectReason) {
        drop((self.backlog, self.flow, self.permits));
        self.disconnect_guard
            .notify_with(Command::Device(DeviceCommand::Closed { conn: self.conn, reason }))
            .await;
    }

    /// Applies the limits on connections and logins, and passes the login to the core.
    pub(super) async fn log_in(&mut self, login: DeviceLogin) -> Result<(), Failure> {
        match self.flow.admit(clock::instant()) {
            Ok(delay) if delay.is_zero() => {}
            Ok(delay) => {
                let wait = clock::sleep_until(Some(clock::instant() + delay));
                self.server.quiesce.run_until_cancelled(wait).await.ok_or(Stopped)?;
            }
            Err(RetryLater { detail, retry_after }) => {
                tracing::warn!("refused: {detail}");
                return Err(Refusal::new(ErrorCode::LATER, retry_after.as_millis() as u32, detail).into());
            }
        }
        Ok(self
            .core
            .send(
                Lane::Control,
                Command::Device(DeviceCommand::Hello { conn: self.conn, login: Box::new(login) }),
            )
            .await?)
    }

    /// Logs in and opens an MQTT or HTTP session. The result must not be sent to the device until the
    /// returned position is durable.
    pub(super) async fn open_session(
        &mut self,
        id: DeviceId,
        token: &[u8],
        caller: LoginClientInfo,
        join: SessionParams,
        order: Option<LoginOrder>,
    ) -> Result<(SessionSnapshot, Arc<TopicRules>, Option<Position>), Failure> {
        let hello = Hello { token: bytes::Bytes::copy_from_slice(token), ..Hello::new(id.name()) };
        let login =
            DeviceLogin { request: RequestId(0), id, hello, caller, join: Some(Box::new(join)), order };
        self.log_in(login).await?;
        let mut moved_to = None;
        loop {
            match *self.responses.recv().await.ok_or(Stopped)? {
                DeviceOutput::SessionOpened { after_durable, joined, topics } => {
                    return Ok((*joined, topics, after_durable));
                }
                DeviceOutput::Rules(rules) => self.set_rules(rules),
                DeviceOutput::Candidates { candidates, .. } => self.first_candidates = candidates,
                DeviceOutput::Frame { frame: Frame::Redirect { address, .. }, .. } => {
                    moved_to = Some(address);
                }
                DeviceOutput::Frame {
                    after_durable,
                    frame: Frame::Error { code, retry_after_ms, text },
                    ..
                } => {
                    self.wait_durable(after_durable).await?;
                    return Err(Refusal { code, retry_after_ms, text, moved_to }.into());
                }
                _ => {}
            }
        }
    }

    /// Sends a command for the device's MQTT or HTTP session to the core.
    pub(super) async fn send_session_command(&mut self, command: SessionCommand) -> Result<(), Stopped> {
        self.core.send(Lane::Completion, Command::Session(command)).await
    }

    /// Waits until the core has applied this connection's commands.
    pub(super) async fn barrier(&mut self) -> Result<(), Stopped> {
        self.core
            .call(Lane::Completion, |responder| Command::Session(SessionCommand::Barrier { responder }))
            .await
    }

    /// Waits until the journal position that a response depends on is durable.
    pub(super) async fn wait_durable(&mut self, after_durable: Option<Position>) -> Result<(), Failure> {
        self.core.wait_durable(after_durable).await.map_err(|_| Failure::NotDurable)
    }

    /// Reports that the device received a whole message, with no other in flight, and did not settle it.
    pub(super) async fn count_failed_delivery(
        &mut self,
        device: DeviceName,
        uid: Uid,
    ) -> Result<(), Stopped> {
        self.send_session_command(SessionCommand::FailedDelivery { device, uid }).await
    }

    /// Reads a message once its delivery is durable.
    pub(super) async fn read_message(
        &mut self,
        after_durable: Position,
        uid: Uid,
        body: BodyRef,
    ) -> Result<Record, Failure> {
        self.wait_durable(Some(after_durable)).await?;
        match core::read(body).await {
            Ok(record) => Ok(record),
            Err(error) => Err(self.report_damaged(uid, error.to_string()).await),
        }
    }

    pub(super) async fn report_damaged(&mut self, uid: Uid, error: String) -> Failure {
        report_damaged(self.core, uid, error).await
    }

    /// Writes the buffered output and releases its memory permits, so that a waiting connection holds none.
    pub(super) async fn flush(&mut self, output: &mut impl ProtocolOutput) -> io::Result<()> {
        output.flush().await?;
        self.permits = Vec::new();
        Ok(())
    }
}

/// Reports an unreadable message. It stays in doubt, and blocks the device's later messages until an operator intervenes.
pub(super) async fn report_damaged(core: &CoreHandle, uid: Uid, error: String) -> Failure {
    let description = format!("message {uid} for a device: {error}");
    if let Err(stopped) = core.send(Lane::Control, Command::Damaged { id: uid.id, description }).await {
        return stopped.into();
    }
    let text = "the gateway cannot read a message; contact its operator";
    Refusal::new(ErrorCode::LATER, DAMAGED_RETRY_MS, text).into()
}

/// The puts that are running through the exits or being sent to the core. Later puts wait, to preserve order.
pub(super) type PutTask<'a> = Option<Pin<Box<dyn Future<Output = Result<(), Stopped>> + Send + 'a>>>;

/// Waits for the puts in progress to finish. Stays pending if there are none. Cancel safe.
pub(super) async fn wait_for_puts(task: &mut PutTask<'_>) -> Result<(), Stopped> {
    let Some(running) = task else { return std::future::pending().await };
    let outcome = running.await;
    *task = None;
    outcome
}
