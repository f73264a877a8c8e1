//! Streams a payload from disk in chunks, for every protocol (devices.md#downloads).
//!
//! The core is told of the progress a few times a second, and always before the last byte. Its response stops a download
//! whose message is gone.

mod payload;
mod turns;

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mqe::area::{DownloadRefusal, DownloadStep};
use mqe::frame::ErrorCode;
use mqe::frame::download::GoneCause;
use mqe::{ConnId, DeviceMessage, DeviceName, Uid};
use store::{OpenRecord, Position};

pub(crate) use payload::Layouts;
use payload::Payload;
pub(crate) use turns::Turns;

use super::DeviceServer;
use super::core_connection::{Failure, Refusal, report_damaged};
use super::text::PayloadForm;
use super::traffic::ByteRates;
use crate::clock;
use crate::core::{
    self, BodyBudget, Command, CoreHandle, DeviceCommand, DownloadCommand, DownloadReport, DownloadSource,
    IncidentKind, Lane, MemoryPermit,
};
use crate::erased::boxed;
use crate::net::{DESCRIPTORS, DescriptorPermit, SocketKind};

/// The bounds of a chunk's size. It shrinks on a slow link, so that the memory that waits for one stays small.
const CHUNK_BYTES_MIN: u32 = 16 << 10;
const CHUNK_BYTES_MAX: u32 = 256 << 10;
/// The time that the link should take for a chunk.
const CHUNK_TIME: Duration = Duration::from_millis(250);
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// The reason why a download cannot start or continue.
#[derive(Debug, thiserror::Error)]
pub(super) enum DownloadError {
    #[error("{0}")]
    Gone(GoneCause),
    #[error("{0}")]
    Failed(Failure),
}

impl<T: Into<Failure>> From<T> for DownloadError {
    fn from(failure: T) -> Self {
        Self::Failed(failure.into())
    }
}

/// The parts of a device's connection that its downloads use. They can run in other tasks.
#[derive(Debug, Clone)]
pub(super) struct DownloadLink {
    core: Arc<CoreHandle>,
    conn: ConnId,
    device: DeviceName,
    rates: ByteRates,
    bodies: BodyBudget,
    layouts: Arc<Layouts>,
    turns: Turns,
    /// The form in which the device gets payloads over HTTP.
    pub(super) form: PayloadForm,
}

impl DownloadLink {
    pub(super) fn new(
        core: Arc<CoreHandle>,
        (conn, device): (ConnId, DeviceName),
        rates: ByteRates,
        form: PayloadForm,
        server: &DeviceServer,
    ) -> Self {
        Self {
            core,
            conn,
            device,
            rates,
            bodies: server.bodies.clone(),
            layouts: Arc::clone(&server.layouts),
            turns: server.download_turns.clone(),
            form,
        }
    }

    /// Returns the number of links and downloads that the connection has.
    pub(super) fn count(&self) -> usize {
        self.rates.sharers()
    }

    /// Looks up a message that the device was sent in any protocol, and the packet id of that delivery.
    pub(super) async fn find(&self, uid: Uid) -> Result<(DownloadSource, u16), DownloadError> {
        loop {
            let find = |responder| command(DownloadCommand::Find { conn: self.conn, uid, responder });
            let (found, after_durable) = self.core.call(Lane::Request, find).await?;
            self.wait_durable(after_durable).await?;
            if let Some(source) = found.map_err(refused)? {
                return Ok(source);
            }
        }
    }

    /// Opens a message whose delivery is durable. This waits for memory, so the caller must hold no permit.
    pub(super) async fn open(
        self,
        source: DownloadSource,
        form: PayloadForm,
    ) -> Result<Opened, DownloadError> {
        let DownloadSource { head, body, bytes } = source;
        let no_descriptor =
            || Refusal::new(ErrorCode::LATER, 10_000, "the gateway has reached its limit of open files");
        let descriptor =
            (body.file_bytes() > 0).then(|| DESCRIPTORS.take(SocketKind::Device).ok_or_else(no_descriptor));
        let descriptor = descriptor.transpose()?;
        let prepare = async {
            let permit = self.bodies.acquire((bytes as usize).saturating_sub(body.file_bytes())).await;
            let OpenRecord { envelope, body, .. } = core::open(body).await?;
            drop(permit);
            let message = DeviceMessage::from_envelope(&envelope, Bytes::new())?;
            let coding = form.coding(&message.descriptor);
            anyhow::Ok((self.layouts.payload(body, coding).await?, envelope, message))
        };
        let (payload, envelope, message) = match prepare.await {
            Ok(prepared) => prepared,
            Err(error) => return Err(report_damaged(&self.core, head.uid, error.to_string()).await.into()),
        };
        let download = Download {
            link: self,
            uid: head.uid,
            payload,
            range: 0..0,
            chunk_bytes: CHUNK_BYTES_MAX / 2,
            last_chunk_at: None,
            next_report_at: None,
            unreported_bytes: 0,
            _descriptor: descriptor,
        };
        Ok(Opened { envelope, message, download })
    }

    /// Reads short messages whose delivery is durable. This waits for memory, so the caller must hold no permit.
    pub(super) async fn read_whole(
        &self,
        sources: Vec<DownloadSource>,
    ) -> Result<(Vec<DeviceMessage>, Option<MemoryPermit>), DownloadError> {
        let permit = self.bodies.acquire(sources.iter().map(|source| source.bytes as usize).sum()).await;
        let mut messages = Vec::with_capacity(sources.len());
        for DownloadSource { head, body, .. } in sources {
            let read = async {
                let record = core::read(body).await?;
                anyhow::Ok(DeviceMessage::from_envelope(&record.envelope, record.body)?)
            };
            match read.await {
                Ok(message) => messages.push(message),
                // The damaged message is reported when it is the first.
                Err(_) if !messages.is_empty() => break,
                Err(error) => {
                    return Err(report_damaged(&self.core, head.uid, error.to_string()).await.into());
                }
            }
        }
        Ok((messages, permit))
    }

    /// Adds a problem to `status` if the payload of a first delivery should have been converted.
    pub(super) async fn report_unconverted_text(
        &self,
        head: &mqe::frame::MessageHead,
        message: &DeviceMessage,
        is_text: bool,
    ) {
        if !head.resent
            && let Some(problem) = self.form.problem(self.device, &message.descriptor, is_text)
        {
            // A core that has stopped has no status.
            _ = self
                .core
                .send(Lane::Control, Command::Incident { kind: IncidentKind::UnconvertedText, problem })
                .await;
        }
    }

    async fn wait_durable(&self, position: Position) -> Result<(), Failure> {
        self.core.wait_durable(Some(position)).await.map_err(|_| Failure::NotDurable)
    }
}

/// A message whose payload is ready to be downloaded.
pub(super) struct Opened {
    pub(super) envelope: Bytes,
    /// The message, with an empty payload.
    pub(super) message: DeviceMessage,
    pub(super) download: Download,
}

/// The next bytes of a payload.
pub(super) struct Chunk {
    pub(super) offset: u32,
    pub(super) data: Bytes,
    /// Must be held until the data has been written.
    pub(super) permit: Option<MemoryPermit>,
}

/// Sends ranges of one payload.
pub(super) struct Download {
    link: DownloadLink,
    uid: Uid,
    payload: Payload,
    /// The rest of the current range.
    range: Range<u32>,
    chunk_bytes: u32,
    last_chunk_at: Option<Instant>,
    next_report_at: Option<Instant>,
    unreported_bytes: u64,
    _descriptor: Option<DescriptorPermit>,
}

impl Download {
    pub(super) fn uid(&self) -> Uid {
        self.uid
    }

    pub(super) fn payload(&self) -> &Payload {
        &self.payload
    }

    pub(super) fn length(&self) -> u32 {
        self.payload.summary().length
    }

    /// Returns the number of bytes that remain of the current range.
    pub(super) fn remaining(&self) -> u32 {
        self.range.end - self.range.start
    }

    /// Records that the device is being told of the message, in a delivery that `is_first` or a repeat.
    pub(super) async fn announce(&mut self, is_first: bool) -> Result<(), DownloadError> {
        self.report(DownloadStep::Announced { length: self.length(), is_first }).await
    }

    /// Returns whether the device cannot have the payload up to `offset`.
    pub(super) async fn is_beyond_sent(&self, offset: u32) -> Result<bool, DownloadError> {
        let DownloadLink { core, conn, .. } = &self.link;
        let ask = |responder| {
            command(DownloadCommand::IsBeyondSent { conn: *conn, uid: self.uid, offset, responder })
        };
        Ok(core.call(Lane::Request, ask).await?)
    }

    /// Starts a range that the device has asked for, which shows that it has not stored the message.
    pub(super) async fn request(&mut self, range: Range<u32>) -> Result<(), DownloadError> {
        if range.start != self.range.start || self.last_chunk_at.is_none() {
            self.report(DownloadStep::Requested { length: self.length(), offset: range.start }).await?;
        }
        self.range = range;
        Ok(())
    }

    /// Starts to send the payload up to `end`, to a device that may already have stored it.
    pub(super) fn repeat(&mut self, end: u32) {
        self.range = 0..end;
    }

    /// Waits until the byte rates allow these bytes, which are sent besides the payload.
    pub(super) async fn charge(&mut self, bytes: usize) {
        let now = clock::instant();
        let delay = self.link.rates.take(now, bytes as u64);
        if !delay.is_zero() {
            clock::sleep_until(Some(now + delay)).await;
        }
    }

    /// Waits for the byte rates, and returns the next chunk of the range, which must have some left.
    pub(super) async fn next_chunk(&mut self) -> Result<Chunk, DownloadError> {
        let now = clock::instant();
        if let Some(elapsed) = self.last_chunk_at.replace(now).map(|last| now - last) {
            let scaled = f64::from(self.chunk_bytes) * CHUNK_TIME.div_duration_f64(elapsed).min(2.0);
            self.chunk_bytes =
                (scaled as u32).next_multiple_of(CHUNK_BYTES_MIN).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX);
        }
        let bytes = u64::from(self.chunk_bytes.min(self.remaining())).min(self.link.rates.turn_bytes_max());
        // A download never waits for memory, so that stalled ones delay no other.
        let permit = self.link.bodies.try_acquire_spare(bytes as usize);
        let bytes = if permit.is_some() { bytes } else { bytes.min(CHUNK_BYTES_MIN.into()) };
        let range = self.range.start..self.range.start + bytes as u32;
        let delay = self.link.rates.take(now, bytes);
        if !delay.is_zero() {
            clock::sleep_until(Some(now + delay)).await;
        }
        if range.end == self.length() || self.next_report_at.is_none_or(|at| at <= now + delay) {
            self.report(DownloadStep::Sending { end: range.end }).await?;
        }
        self.link.turns.wait().await;
        let data = match self.payload.read(range.clone()).await {
            Ok(data) => data,
            Err(error) => {
                return Err(report_damaged(&self.link.core, self.uid, error.to_string()).await.into());
            }
        };
        self.range.start = range.end;
        self.unreported_bytes += bytes;
        Ok(Chunk { offset: range.start, data, permit })
    }

    async fn report(&mut self, step: DownloadStep) -> Result<(), DownloadError> {
        let report = self.take_report();
        let ask = |responder| command(DownloadCommand::Report { report, step: Some((step, responder)) });
        let (outcome, after_durable) = self.link.core.call(Lane::Request, ask).await?;
        self.next_report_at = Some(clock::instant() + REPORT_INTERVAL);
        if outcome.is_err() {
            self.link.wait_durable(after_durable).await?;
        }
        outcome.map_err(refused)
    }

    fn take_report(&mut self) -> DownloadReport {
        let DownloadLink { conn, device, .. } = self.link;
        let bytes = std::mem::take(&mut self.unreported_bytes);
        DownloadReport { conn, device, uid: self.uid, sent: (bytes > 0).then_some((bytes, self.range.start)) }
    }
}

/// Reports the last bytes, however the download ends.
impl Drop for Download {
    fn drop(&mut self) {
        if self.unreported_bytes > 0
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let report = command(DownloadCommand::Report { report: self.take_report(), step: None });
            let core = Arc::clone(&self.link.core);
            // A failure means that the core has stopped, and its counts with it.
            runtime.spawn(boxed(async move { core.send(Lane::Request, report).await }));
        }
    }
}

fn command(command: DownloadCommand) -> Command {
    Command::Device(DeviceCommand::Download(command))
}

fn refused(refusal: DownloadRefusal) -> DownloadError {
    match refusal {
        DownloadRefusal::Gone(cause) => DownloadError::Gone(cause),
        _ => Refusal::new(ErrorCode::LATER, 1_000, "the device's session has ended; connect again").into(),
    }
}
