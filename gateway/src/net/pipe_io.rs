//! A connection as `AsyncRead` and `AsyncWrite`, for libraries that drive a socket themselves.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use super::{Pipe, StallDetector, Stream};

trait Duplex: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

/// A pipe whose writes fail if the peer stops reading.
#[derive(Debug)]
pub(crate) struct PipeIo {
    pipe: Pipe,
    stall_max: Duration,
    /// The timer that runs while a write makes no progress.
    stalled: Option<Pin<Box<Sleep>>>,
    stall: StallDetector,
    receipt: ReadReceipt,
    is_shut_down: bool,
    limiter: UnsentLimiter,
}

/// Calls [`Pipe::limit_unsent_output`] on a pipe that a library owns.
#[derive(Debug, Clone, Default)]
pub(crate) struct UnsentLimiter(Arc<AtomicBool>);

impl UnsentLimiter {
    /// Applies the limit from the next write on.
    pub(crate) fn request(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Reports whether the peer read all output before it closed a pipe that a library owns.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReadReceipt(Arc<ReceiptState>);

#[derive(Debug, Default)]
struct ReceiptState {
    is_requested: AtomicBool,
    is_confirmed: AtomicBool,
}

impl ReadReceipt {
    /// Sets whether a receipt is requested. If so, a shutdown waits for the peer to close its side.
    pub(crate) fn request(&self, is_requested: bool) {
        self.0.is_requested.store(is_requested, Ordering::Relaxed);
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.0.is_confirmed.load(Ordering::Relaxed)
    }

    fn is_requested(&self) -> bool {
        self.0.is_requested.load(Ordering::Relaxed)
    }
}

impl Pipe {
    /// Converts a pipe from which nothing has been read.
    pub(crate) fn into_io(self, stall_max: Duration) -> PipeIo {
        let (stall, receipt, limiter) = Default::default();
        PipeIo { pipe: self, stall_max, stalled: None, stall, receipt, is_shut_down: false, limiter }
    }
}

impl PipeIo {
    pub(crate) fn receipt(&self) -> ReadReceipt {
        self.receipt.clone()
    }

    pub(crate) fn unsent_limiter(&self) -> UnsentLimiter {
        self.limiter.clone()
    }

    /// Takes the pipe back from the library. `unread` is the input that the library had buffered.
    pub(crate) fn into_pipe(self, unread: &[u8]) -> Pipe {
        Pipe { buffer: unread.into(), has_received: true, ..self.pipe }
    }

    fn stream(&mut self) -> io::Result<Pin<&mut dyn Duplex>> {
        match &mut self.pipe.stream {
            Stream::Tcp(stream) => Ok(Pin::new(stream)),
            Stream::Unix(stream) => Ok(Pin::new(stream)),
            Stream::Tls(stream) => Ok(Pin::new(&mut **stream)),
            #[cfg(test)]
            Stream::Simulated(stream) => Ok(Pin::new(stream)),
        }
    }

    fn check_stall<T>(&mut self, cx: &mut Context<'_>, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            (self.stalled, self.stall) = Default::default();
            if matches!(poll, Poll::Ready(Err(_))) {
                self.receipt.request(false);
            }
            return poll;
        }
        let limit = self.stall_max;
        ready!(self.stalled.get_or_insert_with(|| Box::pin(tokio::time::sleep(limit))).as_mut().poll(cx));
        let socket = self.pipe.stream.socket();
        let has_input =
            socket.is_some_and(|socket| rustix::io::ioctl_fionread(socket).is_ok_and(|bytes| bytes > 0));
        if self.stall.should_keep_waiting(socket, has_input) {
            self.stalled = None;
            return self.check_stall(cx, poll);
        }
        let text = format!("the remote end read nothing for {} s", limit.as_secs());
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, text)))
    }
}

impl AsyncRead for PipeIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(self.stream()?.poll_read(cx, buffer)).inspect_err(|_| self.receipt.request(false))?;
        if !std::mem::replace(&mut self.pipe.has_received, true) {
            super::proxy::explain_unexpected_header(&buffer.filled()[before..]);
        }
        if buffer.filled().len() == before && self.receipt.is_requested() {
            self.receipt.request(false);
            self.receipt.0.is_confirmed.store(self.pipe.peer_read_all_output(), Ordering::Relaxed);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PipeIo {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let poll = self.stream()?.poll_write(cx, bytes);
        self.check_stall(cx, poll)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.limiter.0.swap(false, Ordering::Relaxed) {
            self.pipe.limit_unsent_output();
        }
        let poll = self.stream()?.poll_write_vectored(cx, slices);
        self.check_stall(cx, poll)
    }

    /// Returns `true`, because hyper would otherwise copy each body into its own buffer, outside the memory
    /// budget.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let poll = self.stream()?.poll_flush(cx);
        if poll.is_ready() { poll } else { self.check_stall(cx, poll) }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut_down {
            let poll = self.stream()?.poll_shutdown(cx);
            ready!(self.check_stall(cx, poll))?;
            self.is_shut_down = true;
        }
        if !self.receipt.is_requested() {
            return Poll::Ready(Ok(()));
        }
        let poll = self.as_mut().poll_read(cx, &mut ReadBuf::new(&mut [0]));
        self.check_stall(cx, poll)
    }
}
