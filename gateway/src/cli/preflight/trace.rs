//! Records the segments of a connection as text, after decryption. Segments that can carry credentials are
//! named but not shown.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use anyhow::Context as _;
use mq_client::Transport;
use mq_wire::{SegmentHeader, SegmentType};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::clock;

const SEGMENT_BYTES_MAX: usize = 32_766;
/// The number of bytes shown of a response that is not MQ, enough to recognize HTTP or TLS.
const NON_MQ_BYTES_MAX: usize = 16;
const LINE_BYTES: usize = 32;
const REDACTED_SEGMENTS: [SegmentType; 3] =
    [SegmentType::USERID, SegmentType::CONAUTH_INFO, SegmentType::SECURITY];

/// A shared handle to the trace file, or to the error that stopped it from being written.
#[derive(Debug, Clone)]
pub(super) struct Trace {
    file: Arc<Mutex<io::Result<File>>>,
    started_at: Instant,
}

impl Trace {
    pub(super) fn create(path: &Path) -> anyhow::Result<Self> {
        let file = File::create_new(path).with_context(|| format!("cannot create {}", path.display()))?;
        let trace = Self { file: Arc::new(Mutex::new(Ok(file))), started_at: clock::instant() };
        trace.note(&format!(
            "mqe-gateway {}\nThis trace has the names of hosts, users and objects, but no password, key or application message.",
            env!("CARGO_PKG_VERSION")
        ));
        Ok(trace)
    }

    /// Appends lines as comments.
    pub(super) fn note(&self, text: &str) {
        self.write(&text.lines().map(|line| format!("# {line}\n")).collect::<String>());
    }

    /// Wraps `stream` so that all traffic is recorded.
    pub(super) fn record(&self, stream: Box<dyn Transport>) -> impl Transport + use<> {
        let recorder =
            |direction| DirectionRecorder { trace: self.clone(), direction, pending: Some(Vec::new()) };
        RecordingStream { stream, sent: recorder("sent"), received: recorder("received") }
    }

    /// Returns the first write error, if there was one.
    pub(super) fn finish(&self) -> io::Result<()> {
        let file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        file.as_ref().map(drop).map_err(|error| io::Error::new(error.kind(), error.to_string()))
    }

    fn write(&self, text: &str) {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        if let Ok(Err(error)) = file.as_mut().map(|file| file.write_all(text.as_bytes())) {
            *file = Err(error);
        }
    }
}

/// One direction of a connection.
#[derive(Debug)]
struct DirectionRecorder {
    trace: Trace,
    direction: &'static str,
    /// The buffered start of the next segment, or `None` once the stream is known not to be MQ.
    pending: Option<Vec<u8>>,
}

impl DirectionRecorder {
    fn record_bytes(&mut self, bytes: &[u8]) {
        let Some(mut pending) = self.pending.take() else { return };
        pending.extend_from_slice(bytes);
        loop {
            let (header, length) = match SegmentHeader::peek(&pending, SEGMENT_BYTES_MAX) {
                Ok(Some((header, length))) if length <= pending.len() => (header, length),
                Ok(_) => break,
                Err(_) => {
                    return self.write_entry(
                        "bytes that are not a segment",
                        &pending[..pending.len().min(NON_MQ_BYTES_MAX)],
                    );
                }
            };
            let name = header.segment_type.name().unwrap_or("an unknown segment");
            if REDACTED_SEGMENTS.contains(&header.segment_type) {
                // Withhold the length too, because it would reveal the length of the password.
                self.write_entry(&format!("{name} (withheld)"), &[]);
            } else {
                self.write_entry(name, &pending[..length]);
            }
            pending.drain(..length);
        }
        self.pending = Some(pending);
    }

    fn write_entry(&self, label: &str, bytes: &[u8]) {
        let seconds = clock::instant().duration_since(self.trace.started_at).as_secs_f64();
        let mut text = format!("{seconds:.3} {} {label}\n", self.direction);
        for line in bytes.chunks(LINE_BYTES) {
            let printable =
                line.iter().map(|byte| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' });
            text += &format!(
                "    {:width$}  {}\n",
                hex::encode(line),
                String::from_iter(printable),
                width = 2 * LINE_BYTES
            );
        }
        self.trace.write(&text);
    }
}

#[derive(Debug)]
struct RecordingStream {
    stream: Box<dyn Transport>,
    sent: DirectionRecorder,
    received: DirectionRecorder,
}

impl AsyncRead for RecordingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.received.record_bytes(&buffer.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for RecordingStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        self.sent.record_bytes(&bytes[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
