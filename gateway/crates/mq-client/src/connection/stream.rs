//! The transport of a connection: TCP, TLS or any other ordered byte stream.

use std::fmt::Debug;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// An ordered, bidirectional byte stream.
pub trait Transport: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin + 'static> Transport for T {}

#[derive(Debug)]
pub(super) enum Stream {
    Tcp(TcpStream),
    Tls(mqe_tls::Stream),
    Other(Box<dyn Transport>),
}

impl Stream {
    /// Reads the available input without waiting. `Some(0)` means the end of the stream. Queries the socket
    /// directly, because the runtime's readiness can be stale, and a commit could then be sent on a
    /// connection that has already closed.
    pub(super) async fn read_available(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let mut buffer = ReadBuf::new(buffer);
        loop {
            let socket = match &*self {
                Self::Tcp(socket) => Some(socket),
                Self::Tls(stream) if !stream.has_buffered_input() => Some(stream.socket()),
                Self::Tls(_) | Self::Other(_) => None,
            };
            if let Some(socket) = socket {
                match socket2::SockRef::from(socket).peek(&mut [MaybeUninit::uninit()]) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                    peeked => peeked?,
                };
                socket.readable().await?;
            }
            match poll_fn(|cx| Poll::Ready(self.transport().poll_read(cx, &mut buffer))).await {
                Poll::Ready(read) => return read.map(|()| Some(buffer.filled().len())),
                Poll::Pending if matches!(self, Self::Other(_)) => return Ok(None),
                // The input was not application data, but for example a session ticket or a partial TLS
                // record.
                Poll::Pending => tokio::task::yield_now().await,
            }
        }
    }

    fn transport(&mut self) -> Pin<&mut dyn Transport> {
        match self {
            Self::Tcp(stream) => Pin::new(stream),
            Self::Tls(stream) => Pin::new(stream),
            Self::Other(stream) => Pin::new(&mut **stream),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.transport().poll_read(cx, buf)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.transport().poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.transport().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.transport().poll_shutdown(cx)
    }
}
