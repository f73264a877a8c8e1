//! The client library for devices: a durable inbox and outbox, and a connection to the gateway.
//!
//! A message is stored before it is confirmed, and the application receives it from the store. A put is
//! stored before it is sent, and kept until the gateway reports its outcome. A background task connects and
//! reconnects automatically for as long as the [`Device`] exists.
//!
//! This crate is supported API: its documented items keep working in every 0.1 release.
//!
#![doc = include_str!("../README.md")]

mod builder;
mod download;
mod download_store;
mod driver;
mod file;
mod forward_proxy;
mod link;
mod memory;
mod options;
mod poller;
mod refused;
mod released;
mod status;
mod storage;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub use bytes::Bytes;
pub use mq_wire::{QMgrName, QName, Reason};
use mqe::device_end::DeviceState;
pub use mqe::fields::{FieldError, Fields, Value};
use mqe::frame::download::PAYLOAD_BYTES_MAX;
pub use mqe::frame::{ErrorCode, PutOutcome};
pub use mqe::{DeviceId, DeviceMessage, DeviceName, Sequence, Uid};
pub use mqe_tls::{Connector, Files as TlsFiles};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time;

pub use builder::DeviceBuilder;
pub use download::{Delivery, DownloadOptions, DownloadProgress};
pub use download_store::DownloadStore;
#[doc(hidden)]
pub use driver::Transport;
pub use file::{FileStore, decode_group, encode_group};
pub use forward_proxy::{ForwardProxy, InvalidProxyUrl};
#[doc(hidden)]
pub use link::{Relay, RelayedSocket, SocketFactory};
pub use memory::{MemoryDisk, MemoryStore};
pub use options::{DeviceOptions, ReceiveMode, Route, StateLocation};
pub use poller::{PollFailurePolicy, Poller, Trigger};
pub use refused::RefusedPut;
#[doc(hidden)]
pub use released::*;
#[doc(hidden)]
pub use status::Traffic;
pub use status::{Counts, Status};
pub use storage::{DeviceStore, Entry, StateError, StoreContent, StoredMessage};

use driver::{Command, Decision, Driver};

/// A received message.
#[derive(Debug, Clone, PartialEq)]
pub struct Received {
    /// The message's unique id.
    pub uid: Uid,
    /// The number of times the message was sent, including this delivery.
    pub deliveries: u8,
    /// Whether the message was already in the store when the device was opened. If so, the application may
    /// have received it before.
    pub again: bool,
    /// The message.
    pub message: DeviceMessage,
}

impl Received {
    /// Returns a property if it is text. `message.properties` has the [`Value`] of every type.
    pub fn text_property(&self, name: &str) -> Option<&str> {
        match self.message.properties.get(name)? {
            Value::Ascii(text) | Value::Unicode(text) => Some(text),
            _ => None,
        }
    }

    /// Returns whether the sender asks for a result, which [`Self::applied`] or [`Self::failed`] builds.
    pub fn wants_result(&self) -> bool {
        match self.message.properties.get("mqe_result") {
            Some(Value::Boolean(wanted)) => *wanted,
            Some(Value::Ascii(text) | Value::Unicode(text)) => text.eq_ignore_ascii_case("true"),
            _ => false,
        }
    }

    /// Builds a reply for [`Device::answer`] by MQ's conventions. It is addressed to the reply-to queue, and
    /// its CorrelId is the request's MsgId, or the request's CorrelId if the request asks for that. Returns
    /// `None` if there is no reply-to queue.
    pub fn reply(&self, text: impl Into<Bytes>) -> Option<NewPut> {
        let request = &self.message.descriptor;
        let queue = Some(request.reply_to_q).filter(|queue| !queue.is_blank())?;
        let mut message = text_message(queue, text);
        let passes_correl_id = request.report.contains(mq_wire::ReportOptions::PASS_CORREL_ID);
        message.descriptor.correl_id =
            if passes_correl_id { request.correl_id } else { request.msg_id.into() };
        message.descriptor.msg_type = mq_wire::MsgType::REPLY;
        Some(NewPut { queue, queue_manager: request.reply_to_q_mgr, message })
    }

    /// Builds the result that the message was applied, for [`Device::answer`] or a later [`Device::put`]. The gateway
    /// refuses it unless the message has the property `mqe_result`.
    pub fn applied(&self) -> NewPut {
        self.result(&mqe::result::DeviceResult::Applied)
    }

    /// Like [`Self::applied`], for a failure. The gateway keeps the first 200 bytes of the text.
    pub fn failed(&self, text: impl Into<String>) -> NewPut {
        self.result(&mqe::result::DeviceResult::Failed(text.into()))
    }

    fn result(&self, result: &mqe::result::DeviceResult) -> NewPut {
        let message = result.to_message(self.message.descriptor.msg_id);
        NewPut { queue: message.queue, queue_manager: QMgrName::BLANK, message }
    }
}

/// A message to put.
#[derive(Debug, Clone, PartialEq)]
pub struct NewPut {
    /// The destination queue.
    pub queue: QName,
    /// The destination queue manager. If blank, the gateway's own queue manager resolves the queue.
    pub queue_manager: QMgrName,
    /// The message.
    pub message: DeviceMessage,
}

/// The result of [`Device::flush`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FlushResult {
    /// The outcomes of the puts that completed since the previous flush.
    pub outcomes: Vec<(Sequence, PutOutcome)>,
    /// The number of puts that have no outcome yet.
    pub open: usize,
}

/// A failure of a device.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DeviceError {
    /// The device's store failed.
    #[error(transparent)]
    State(#[from] StateError),
    /// The gateway refused the device, and retrying will not help.
    #[error("the gateway refused the device: {code}: {text}{}", error_hint(*code))]
    Refused {
        /// The error code.
        code: ErrorCode,
        /// A human-readable explanation.
        text: String,
    },
    /// The connection that delivered the message was lost. The message will be redelivered.
    #[error("the connection was lost before the decision; the message will be redelivered")]
    TooLate,
    /// The device's background task has stopped.
    #[error("the device was closed")]
    Closed,
}

/// Returns advice on fixing a refusal, to append to the gateway's reason.
fn error_hint(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::INCARNATION => "; an operator must reset the device",
        ErrorCode::UNKNOWN_DEVICE => "; an operator must enrol the device",
        ErrorCode::NOT_AUTHENTICATED => {
            "; give the device the token that was last issued for it, or its certificate"
        }
        _ => "",
    }
}

/// A device with its store and connection. See the [crate documentation](crate).
#[derive(Debug)]
pub struct Device {
    /// Commands and messages are boxed, because even an empty channel has room for 32.
    commands: mpsc::Sender<Box<Command>>,
    inbox: mpsc::UnboundedReceiver<Box<Delivery>>,
    outcomes: mpsc::UnboundedReceiver<(Sequence, PutOutcome)>,
    status: watch::Receiver<Status>,
    download: watch::Receiver<Option<DownloadProgress>>,
    long_put_parts: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

/// The maximum number of commands queued for the device's task.
const COMMANDS_MAX: usize = 64;

impl Device {
    /// Opens the device's store and starts to connect.
    pub async fn open(options: DeviceOptions) -> Result<Self, DeviceError> {
        Self::open_with(options, None).await
    }

    /// Returns a builder that opens a device with TLS, a forward proxy or other further options.
    pub fn builder(options: DeviceOptions) -> DeviceBuilder {
        DeviceBuilder::new(options)
    }

    /// Like [`Device::open`], and over TLS if `tls` is given. The gateway's certificate must name the host
    /// that is dialled.
    pub async fn open_with(options: DeviceOptions, tls: Option<Connector>) -> Result<Self, DeviceError> {
        Self::open_as(options.name.into(), options, tls).await
    }

    /// Like [`Device::open_with`], for a device whose id contains `-` or `:`. It ignores `options.name`.
    pub async fn open_as(
        id: DeviceId,
        options: DeviceOptions,
        tls: Option<Connector>,
    ) -> Result<Self, DeviceError> {
        Self::open_with_downloads(id, options, tls, DownloadOptions::default()).await
    }

    /// Like [`Device::open_as`], with options for downloads.
    pub async fn open_with_downloads(
        id: DeviceId,
        options: DeviceOptions,
        tls: Option<Connector>,
        downloads: DownloadOptions,
    ) -> Result<Self, DeviceError> {
        Self::builder(options).id(id).tls(tls).downloads(downloads).open().await
    }

    /// Like [`Device::open`], but uses `store` and ignores `options.place`.
    pub fn open_on(options: DeviceOptions, store: impl DeviceStore) -> Self {
        Self::open_on_with(options, store, None)
    }

    /// Like [`Device::open_with`], but uses `store` and ignores `options.place`.
    pub fn open_on_with(options: DeviceOptions, store: impl DeviceStore, tls: Option<Connector>) -> Self {
        Self::open_on_as(options.name.into(), options, store, tls)
    }

    /// Like [`Device::open_as`], but uses `store` and ignores `options.place`.
    pub fn open_on_as(
        id: DeviceId,
        options: DeviceOptions,
        store: impl DeviceStore,
        tls: Option<Connector>,
    ) -> Self {
        Self::open_with_relay(id, options, store, tls, None, None)
    }

    /// Like [`Device::open_on_as`], with options for downloads.
    pub fn open_on_with_downloads(
        id: DeviceId,
        options: DeviceOptions,
        store: impl DeviceStore,
        tls: Option<Connector>,
        downloads: DownloadOptions,
    ) -> Self {
        Self::open_with_relay_and_downloads(id, options, store, tls, None, None, downloads)
    }

    /// Like [`Device::open_on_as`], but gets its sockets from `sockets`, and passes each connection through `relay`.
    #[doc(hidden)]
    pub fn open_with_relay(
        id: DeviceId,
        options: DeviceOptions,
        store: impl DeviceStore,
        tls: Option<Connector>,
        relay: Option<Relay>,
        sockets: Option<SocketFactory>,
    ) -> Self {
        Self::open_with_relay_and_downloads(
            id,
            options,
            store,
            tls,
            relay,
            sockets,
            DownloadOptions::default(),
        )
    }

    /// Like [`Device::open_with_relay`], with options for downloads.
    #[doc(hidden)]
    pub fn open_with_relay_and_downloads(
        id: DeviceId,
        options: DeviceOptions,
        store: impl DeviceStore,
        tls: Option<Connector>,
        relay: Option<Relay>,
        sockets: Option<SocketFactory>,
        downloads: DownloadOptions,
    ) -> Self {
        let transport = Transport { tls, relay, sockets, ..Transport::default() };
        Self::open_with_transport(id, options, store, transport, downloads)
    }

    /// Like [`Device::open_with_relay_and_downloads`], and counts the device's traffic.
    #[doc(hidden)]
    pub fn open_with_transport(
        id: DeviceId,
        options: DeviceOptions,
        store: impl DeviceStore,
        transport: Transport,
        downloads: DownloadOptions,
    ) -> Self {
        let options = DeviceOptions { name: id.name(), ..options };
        let (commands, command_receiver) = mpsc::channel(COMMANDS_MAX);
        let (inbox_sender, inbox) = mpsc::unbounded_channel();
        let (outcome_sender, outcomes) = mpsc::unbounded_channel();
        let (status_sender, status) = watch::channel(Status::default());
        let (progress, download) = watch::channel(None);
        let long_put_parts = Arc::default();
        let driver = Driver::new(
            id,
            options,
            downloads,
            transport,
            store,
            driver::Channels {
                commands: command_receiver,
                inbox: inbox_sender,
                outcomes: outcome_sender,
                status_sender,
                progress,
                long_put_parts: Arc::clone(&long_put_parts),
            },
        );
        let task = tokio::spawn(Box::new(driver).run());
        Self { commands, inbox, outcomes, status, download, long_put_parts, task }
    }

    /// Returns the next message, or `None` if none arrives within `wait`, even during a download. This method is
    /// cancel safe.
    pub async fn next(&mut self, wait: Duration) -> Result<Option<Received>, DeviceError> {
        Ok(self.next_delivery(wait).await?.map(|delivery| delivery.received))
    }

    /// Returns the next message if one is available, without waiting.
    pub fn try_next(&mut self) -> Option<Received> {
        self.try_receive().map(|delivery| delivery.received)
    }

    /// Like [`Device::next`], but includes the payload's file, and waits again each time that a download has advanced
    /// within `wait`. This method is cancel safe.
    pub async fn receive(&mut self, wait: Duration) -> Result<Option<Delivery>, DeviceError> {
        loop {
            let before = *self.download.borrow();
            let delivery = self.next_delivery(wait).await?;
            let after = *self.download.borrow();
            let is_verifying = after.is_some_and(|progress| progress.received == progress.length);
            if delivery.is_some() || (after == before && !is_verifying) {
                return Ok(delivery);
            }
        }
    }

    /// Like [`Device::try_next`], but includes the payload's file.
    pub fn try_receive(&mut self) -> Option<Delivery> {
        self.inbox.try_recv().ok().map(|delivery| *delivery)
    }

    /// Takes one of the outcomes that [`Device::flush`] would return, without waiting.
    #[doc(hidden)]
    pub fn try_outcome(&mut self) -> Option<(Sequence, PutOutcome)> {
        self.outcomes.try_recv().ok()
    }

    /// Marks messages as processed by the application. The change is durable when this returns.
    pub async fn used(&self, uids: &[Uid]) -> Result<(), DeviceError> {
        self.answer(uids, Vec::new()).await.map(drop)
    }

    /// Puts a message. When this returns, the message is durable in the outbox but may not have reached the
    /// gateway. See [`Device::flush`]. A payload above 100 MiB is an error, after which the device remains usable.
    pub async fn put(&self, put: NewPut) -> Result<Sequence, DeviceError> {
        let sequences = self.answer(&[], vec![put]).await?;
        sequences.first().copied().ok_or(DeviceError::Closed)
    }

    /// Atomically marks messages as processed and puts others, so that each request gets exactly one reply.
    /// If `used` is not empty, this waits for as long as the disk is full.
    pub async fn answer(&self, used: &[Uid], puts: Vec<NewPut>) -> Result<Vec<Sequence>, DeviceError> {
        let longest = puts.iter().map(|put| put.message.payload.len()).max().unwrap_or(0);
        if longest > PAYLOAD_BYTES_MAX as usize {
            return Err(DeviceError::State(StateError::Io {
                action: "put",
                path: format!("a payload of {longest} bytes"),
                error: format!("the limit is {} MiB", PAYLOAD_BYTES_MAX >> 20),
            }));
        }
        let (reply, response) = oneshot::channel();
        self.command(Command::Change { used: used.to_vec(), puts, reply }).await?;
        response.await.map_err(|_| self.stopped_error())
    }

    /// With [`ReceiveMode::Ask`]: stores and confirms a message. It must still be marked as used.
    pub async fn accept(&self, uid: Uid) -> Result<(), DeviceError> {
        self.decide(uid, Decision::Accept).await
    }

    /// With [`ReceiveMode::Ask`]: rejects a message permanently. It goes to the dead-letter queue.
    pub async fn reject(&self, uid: Uid, reason: Reason) -> Result<(), DeviceError> {
        self.decide(uid, Decision::Reject(reason)).await
    }

    /// With [`ReceiveMode::Ask`]: returns a message to the gateway for later delivery.
    pub async fn release(&self, uid: Uid) -> Result<(), DeviceError> {
        self.decide(uid, Decision::Release).await
    }

    /// With [`ReceiveMode::Ask`]: returns a message to the gateway until the delay has passed. Later messages are
    /// delivered meanwhile.
    pub async fn release_for(&self, uid: Uid, delay: Duration) -> Result<(), DeviceError> {
        self.decide(uid, Decision::Defer(delay)).await
    }

    /// Waits until all puts have an outcome, or until the timeout.
    pub async fn flush(&mut self, wait: Duration) -> Result<FlushResult, DeviceError> {
        self.until(wait, |status| status.open_puts == 0).await?;
        let outcomes = std::iter::from_fn(|| self.outcomes.try_recv().ok()).collect();
        let open = self.status.borrow().open_puts;
        Ok(FlushResult { outcomes, open })
    }

    /// Sets the token for later connections, and keeps the current one open. The token is not stored.
    pub async fn set_token(&self, token: impl Into<Bytes>) -> Result<(), DeviceError> {
        let (reply, response) = oneshot::channel();
        self.command(Command::SetToken { token: token.into(), reply }).await?;
        response.await.map_err(|_| self.stopped_error())
    }

    /// Waits until the gateway has acknowledged all confirms, rejections and puts. Returns `false` on
    /// timeout.
    pub async fn settle(&mut self, wait: Duration) -> Result<bool, DeviceError> {
        self.until(wait, |status| status.settled).await
    }

    /// Waits until the status meets a condition. Returns `false` on timeout.
    pub async fn until(
        &mut self,
        wait: Duration,
        mut condition: impl FnMut(&Status) -> bool,
    ) -> Result<bool, DeviceError> {
        let changed = self.status.wait_for(|status| status.has_failed() || condition(status));
        let result = time::timeout(wait, changed).await;
        // Reduce the result to a `bool` first, because it borrows the status.
        match result.map(|status| status.is_ok_and(|status| !status.has_failed())) {
            Err(_) => Ok(false),
            Ok(true) => Ok(true),
            Ok(false) => Err(self.stopped_error()),
        }
    }

    /// Returns the current status.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Returns a receiver of status changes, for use concurrently with [`Device::next`] or in another task.
    pub fn watch(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Returns a receiver of the progress of the current download, or of the one that a disconnect has interrupted.
    pub fn watch_download(&self) -> watch::Receiver<Option<DownloadProgress>> {
        self.download.clone()
    }

    /// Returns the number of parts of long puts that were sent, which shows whether such a put is advancing.
    #[doc(hidden)]
    pub fn long_put_parts(&self) -> u64 {
        self.long_put_parts.load(Ordering::Relaxed)
    }

    /// Closes the device gracefully, waiting up to `wait` for outstanding acknowledgements. Returns `false`
    /// if some are missing; that work stays in the store and completes when the device is reopened.
    pub async fn close(mut self, wait: Duration) -> Result<bool, DeviceError> {
        let settled = self.settle(wait).await;
        let Self { commands, task, .. } = self;
        drop(commands);
        // Ignore the join error, because a panic in the task has already been reported as an error.
        let _ = task.await;
        settled
    }

    /// Stops the device immediately, as a crash would. Anything that is not durable is lost, and the gateway
    /// is not notified.
    pub async fn crash(self) {
        self.task.abort();
        let _ = self.task.await;
    }

    async fn next_delivery(&mut self, wait: Duration) -> Result<Option<Delivery>, DeviceError> {
        if let Some(delivery) = self.try_receive() {
            return Ok(Some(delivery));
        }
        match time::timeout(wait, self.inbox.recv()).await {
            Err(_) => Ok(None),
            Ok(Some(delivery)) => Ok(Some(*delivery)),
            Ok(None) => Err(self.stopped_error()),
        }
    }

    async fn decide(&self, uid: Uid, decision: Decision) -> Result<(), DeviceError> {
        let (reply, response) = oneshot::channel();
        self.command(Command::Decide { uid, decision, reply }).await?;
        match response.await {
            Ok(true) => Ok(()),
            Ok(false) => Err(DeviceError::TooLate),
            Err(_) => Err(self.stopped_error()),
        }
    }

    async fn command(&self, command: Command) -> Result<(), DeviceError> {
        self.commands.send(Box::new(command)).await.map_err(|_| self.stopped_error())
    }

    fn stopped_error(&self) -> DeviceError {
        self.status.borrow().error.clone().unwrap_or(DeviceError::Closed)
    }
}

/// Returns the protocol state in a store, for inspection.
pub fn protocol_state(store: &impl DeviceStore) -> &DeviceState {
    &store.content().state
}

/// Creates a text message as MQ programs send it.
pub fn text_message(queue: QName, text: impl Into<Bytes>) -> DeviceMessage {
    let mut message = DeviceMessage::new(queue, text.into());
    message.descriptor.format = mq_wire::Chars::truncated("MQSTR");
    message.descriptor.ccsid = mq_wire::Ccsid::UTF_8;
    message.descriptor.persistence = mq_wire::Persistence::PERSISTENT;
    message
}

/// Returns the name of a simulated device: a prefix and five digits.
pub fn device_name(prefix: &str, number: u32) -> Result<DeviceName, mq_wire::NameError> {
    DeviceName::new(&format!("{prefix}{number:05}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_read_by_type() {
        for (value, text, wants_result) in [
            (None, None, false),
            (Some(Value::Boolean(true)), None, true),
            (Some(Value::Boolean(false)), None, false),
            (Some(Value::Ascii("TRUE".into())), Some("TRUE"), true),
            (Some(Value::Unicode("false".into())), Some("false"), false),
            (Some(Value::Int(1)), None, false),
        ] {
            let mut message = text_message(QName::BLANK, "");
            if let Some(value) = value {
                message.properties.set("mqe_result", value).unwrap();
            }
            let uid = Uid::from_text(&format!("{}-1-1", "0".repeat(32))).unwrap();
            let received = Received { uid, deliveries: 1, again: false, message };
            assert_eq!(received.text_property("mqe_result"), text);
            assert_eq!(received.wants_result(), wants_result);
        }
    }
}
