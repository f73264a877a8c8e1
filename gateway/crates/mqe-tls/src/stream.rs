//! An encrypted TCP connection.
//!
//! It has the readiness interface of tokio's `TcpStream`, which lets one task read while it writes and keeps
//! no read buffer for an idle connection. `AsyncRead` and `AsyncWrite` are built on that.

use std::cell::RefCell;
use std::io::{self, BufRead, IoSlice, Write};
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use rustls::pki_types::CertificateDer;
use rustls::{Connection, HandshakeKind};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, Ready};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::certificate::Certificate;
use crate::error::TlsError;
use crate::reloading::Revocable;

const READ_BYTES_MAX: usize = 64 * 1024;
/// The maximum plaintext in a TLS record.
pub(crate) const RECORD_BYTES_MAX: usize = 16 * 1024;
/// How long a server keeps reading after a failed handshake. Closing with unread input would reset the
/// connection, and the client might never see the alert.
const LINGER: Duration = Duration::from_secs(1);

thread_local! {
    /// A shared read buffer. Without it, rustls would read only 4 KiB per system call.
    static CIPHERTEXT: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES_MAX].into());
}

/// Returns whether a connection that starts with this byte is a TLS handshake.
pub fn is_handshake(first_byte: u8) -> bool {
    first_byte == u8::from(rustls::ContentType::Handshake)
}

/// The socket of a stream, shared so that another task can close it on revocation.
#[derive(Debug)]
pub(crate) struct Socket {
    tcp: TcpStream,
    is_revoked: AtomicBool,
}

impl Revocable for Socket {
    /// Fails all further reads and writes, and wakes the stream's task.
    fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Release);
        // An error means that the connection is already closed.
        let _ = SockRef::from(&self.tcp).shutdown(Shutdown::Both);
    }
}

impl Socket {
    fn check(&self) -> io::Result<()> {
        if self.is_revoked.load(Ordering::Acquire) { Err(TlsError::revoked().into()) } else { Ok(()) }
    }
}

impl Write for &Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.tcp.try_write(bytes)
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.tcp.try_write_vectored(pieces)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An established TLS connection.
///
/// Written data may stay buffered until the stream is flushed. A close without `close_notify` is reported as
/// a normal EOF, because every protocol on top has its own framing.
pub struct Stream {
    socket: Arc<Socket>,
    tls: Box<Connection>,
    /// Decrypted data that has not been read yet.
    plaintext: BytesMut,
    /// The EOF or error that ended the input. It is reported after the remaining plaintext.
    input_end: Option<Result<(), TlsError>>,
    /// A limit on the size of the records sent, if it was set after the handshake.
    record_bytes_max: Option<u16>,
}

impl Stream {
    pub(crate) async fn handshake(
        tcp: TcpStream,
        tls: Connection,
        limit: Duration,
    ) -> Result<Self, TlsError> {
        let socket = Arc::new(Socket { tcp, is_revoked: AtomicBool::new(false) });
        let mut stream = Self {
            socket,
            tls: Box::new(tls),
            plaintext: BytesMut::new(),
            input_end: None,
            record_bytes_max: None,
        };
        let outcome = timeout(limit, stream.negotiate()).await.map_err(|_| TlsError::TimedOut(limit))?;
        let Err(error) = outcome else { return Ok(stream) };
        if matches!(*stream.tls, Connection::Server(_)) {
            let _ = timeout(LINGER, stream.linger()).await;
        }
        Err(TlsError::from_io(&error))
    }

    async fn negotiate(&mut self) -> io::Result<()> {
        loop {
            let flushed = std::future::poll_fn(|cx| Pin::new(&mut *self).poll_flush(cx)).await;
            match &self.input_end {
                Some(Err(error)) => return Err(error.clone().into()),
                _ if !self.tls.is_handshaking() => return flushed,
                Some(Ok(())) => return Err(TlsError::Closed.into()),
                // If the write failed, keep reading to get the peer's alert.
                None => {}
            }
            self.socket.tcp.readable().await?;
            self.receive().or_else(ignore_would_block)?;
        }
    }

    async fn linger(&self) -> io::Result<()> {
        SockRef::from(&self.socket.tcp).shutdown(Shutdown::Write)?;
        loop {
            self.socket.tcp.readable().await?;
            match CIPHERTEXT.with_borrow_mut(|scratch| self.socket.tcp.try_read(scratch)) {
                Ok(0) => return Ok(()),
                Ok(_) => tokio::task::yield_now().await,
                Err(error) => ignore_would_block(error)?,
            }
        }
    }

    /// Returns the underlying socket, for its addresses and options.
    pub fn socket(&self) -> &TcpStream {
        &self.socket.tcp
    }

    /// Returns the peer's verified certificate, if it presented one.
    pub fn peer(&self) -> Option<Certificate> {
        Certificate::parse(self.peer_chain().first()?)
    }

    /// Returns the IANA number of the negotiated cipher suite.
    pub fn cipher_suite(&self) -> u16 {
        self.tls.negotiated_cipher_suite().map_or(0, |suite| suite.suite().into())
    }

    /// Returns whether the handshake resumed an earlier session.
    pub fn is_resumed(&self) -> bool {
        self.tls.handshake_kind() == Some(HandshakeKind::Resumed)
    }

    /// Limits the plaintext in each further record that is sent.
    #[doc(hidden)]
    pub fn limit_records(&mut self, bytes: usize) {
        self.record_bytes_max = (1..RECORD_BYTES_MAX).contains(&bytes).then_some(bytes as u16);
    }

    pub(crate) fn peer_chain(&self) -> &[CertificateDer<'static>] {
        self.tls.peer_certificates().unwrap_or_default()
    }

    pub(crate) fn weak_socket(&self) -> Weak<Socket> {
        Arc::downgrade(&self.socket)
    }

    /// Returns whether a read would succeed without any input on the socket.
    pub fn has_buffered_input(&self) -> bool {
        !self.plaintext.is_empty() || self.input_end.is_some()
    }

    /// Returns whether written data is waiting for [`Stream::try_flush`].
    pub fn has_buffered_output(&self) -> bool {
        self.tls.wants_write()
    }

    /// Waits until a read or write may make progress. Cancel safe.
    pub async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        if interest.is_readable() && self.has_buffered_input() {
            return Ok(Ready::READABLE);
        }
        self.socket.tcp.ready(interest).await
    }

    /// Appends the available plaintext to `buffer` and returns its length. Returns 0 at EOF, and `WouldBlock`
    /// if no data is available yet.
    pub fn try_read_buf(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        self.fill()?;
        let length = self.plaintext.len();
        buffer.unsplit(std::mem::take(&mut self.plaintext));
        Ok(length)
    }

    /// Encrypts a prefix of `pieces` and returns its length, or fails with `WouldBlock` while earlier output
    /// is buffered.
    pub fn try_write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.try_flush()?;
        let written = match self.record_bytes_max.zip(pieces.iter().find(|piece| !piece.is_empty())) {
            // rustls fixes its record size before the handshake, but never joins two writes.
            Some((limit, piece)) => self.tls.writer().write(&piece[..piece.len().min(limit.into())])?,
            None => self.tls.writer().write_vectored(pieces)?,
        };
        self.try_flush().or_else(ignore_would_block)?;
        Ok(written)
    }

    /// Sends the buffered output, or fails with `WouldBlock` if some remains.
    pub fn try_flush(&mut self) -> io::Result<()> {
        self.socket.check()?;
        while self.tls.wants_write() {
            if self.tls.write_tls(&mut &*self.socket)? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Fills the plaintext buffer. Success with an empty buffer means EOF.
    fn fill(&mut self) -> io::Result<()> {
        self.socket.check()?;
        if !self.has_buffered_input() {
            self.receive()?;
            // An alert or key update may need to be sent. If that fails, the next write reports the error.
            let _ = self.try_flush();
        }
        match &self.input_end {
            _ if !self.plaintext.is_empty() => Ok(()),
            Some(input_end) => Ok(input_end.clone()?),
            None => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    /// Reads from the socket once, and decrypts all complete records.
    fn receive(&mut self) -> io::Result<()> {
        CIPHERTEXT.with_borrow_mut(|scratch| {
            let (tcp, mut length) = (&self.socket.tcp, None);
            // A short read means that the socket is drained. Returning `WouldBlock` clears the readiness flag
            // and saves a system call.
            let outcome = tcp.try_io(Interest::READABLE, || match *length.insert(tcp.try_read(scratch)?) {
                1..READ_BYTES_MAX => Err(io::ErrorKind::WouldBlock.into()),
                read => Ok(read),
            });
            match length.map_or(outcome, Ok)? {
                0 => self.input_end = Some(Ok(())),
                length => self.input_end = self.decrypt(&scratch[..length]).err(),
            }
            Ok(())
        })
    }

    /// Decrypts `ciphertext` into the plaintext buffer. `Err` means that the input has ended, and holds `Ok`
    /// for an orderly close or else the error.
    fn decrypt(&mut self, mut ciphertext: &[u8]) -> Result<(), Result<(), TlsError>> {
        while !ciphertext.is_empty() {
            // Reading from a slice fails only if the buffer for one handshake message is full.
            self.tls.read_tls(&mut ciphertext).map_err(|_| Err(TlsError::oversized()))?;
            let state = self.tls.process_new_packets();
            let mut reader = self.tls.reader();
            while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
                let length = chunk.len();
                self.plaintext.reserve(length + ciphertext.len());
                self.plaintext.extend_from_slice(chunk);
                reader.consume(length);
            }
            if state.map_err(|error| Err(TlsError::from_rustls(error)))?.peer_has_closed() {
                return Err(Ok(()));
            }
        }
        Ok(())
    }

    fn poll_writing<T>(
        &mut self,
        cx: &mut Context<'_>,
        mut attempt: impl FnMut(&mut Self) -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        loop {
            match attempt(self) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(self.socket.tcp.poll_write_ready(cx))?;
                }
                outcome => return Poll::Ready(outcome),
            }
        }
    }
}

fn ignore_would_block(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::WouldBlock { Ok(()) } else { Err(error) }
}

/// Omits the plaintext.
impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Stream").field(&self.socket.tcp).finish()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while let Err(error) = self.fill() {
            ignore_would_block(error)?;
            ready!(self.socket.tcp.poll_read_ready(cx))?;
        }
        let length = self.plaintext.len().min(buffer.remaining());
        buffer.put_slice(&self.plaintext[..length]);
        self.plaintext.advance(length);
        if self.plaintext.is_empty() {
            self.plaintext = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_writing(cx, |stream| stream.try_write_vectored(&[IoSlice::new(bytes)]))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_writing(cx, Self::try_flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tls.send_close_notify();
        ready!(self.poll_writing(cx, Self::try_flush))?;
        Poll::Ready(SockRef::from(&self.socket.tcp).shutdown(Shutdown::Write))
    }
}
