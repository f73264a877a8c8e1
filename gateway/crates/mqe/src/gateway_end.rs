//! The gateway's end of a device connection, without I/O: decodes requests, encodes responses and tracks timeouts.
//!
//! ```text
//!  Hello ──HELLO──> Greeting ──WELCOME sent──> Open ──error, time-out, close──> Ended
//! ```
//!
//! `crate::area` acts on the requests. This module enforces size limits, requires HELLO first and in time, closes silent
//! connections and responds to PING. The caller must drain all events before reading more input, and must not read while
//! [`DeviceConnection::wants_input`] is false.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};

use crate::frame::{
    Decoded, ErrorCode, Frame, FrameError, HELLO_BYTES_MAX, Hello, LENGTH_BYTES, Limits, MessageHead,
    Splitter,
};
use crate::parts::Cutter;
use crate::{DecodeError, DeviceId, RequestId, Uid};

/// Output beyond which nothing more is read.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;
/// Payloads up to this are copied behind their head; longer ones go out as they are.
const COPY_BYTES_MAX: usize = 16 * 1024;
/// Silent heartbeats after which a connection ends.
const SILENT_HEARTBEATS: u32 = 3;

/// What the owner is told.
#[derive(Debug, Clone, PartialEq)]
pub enum DeviceEvent {
    /// A request, for the area: HELLO, RESUME, GET, CONFIRM, REJECT, RELEASE, DEFER or PUT; PUT_PART, for
    /// [`crate::parts::Uploads`]; or PEER, with which the socket is no device's.
    Request {
        /// Its id, for the answer.
        request: RequestId,
        /// The request.
        frame: Frame,
    },
    /// The connection is over: write what is left of the output, then close the socket.
    Ended(EndReason),
}

/// Why a connection ended on this side.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EndReason {
    /// The stream of frames cannot be read.
    #[error("the device sent {0}")]
    Frame(#[from] FrameError),
    /// A frame cannot be read.
    #[error("the device sent a frame that cannot be read: {0}")]
    Decode(#[from] DecodeError),
    /// Another frame than HELLO came first, or one that only gateways send.
    #[error("the device sent an unexpected frame")]
    Unexpected,
    /// No HELLO in time.
    #[error("timed out waiting for HELLO")]
    HandshakeTimeout,
    /// Nothing came for several heartbeats.
    #[error("nothing received for {SILENT_HEARTBEATS} heartbeats")]
    Silent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Hello { until: Instant },
    Greeting { until: Instant },
    Open,
    Ended,
}

/// The gateway's end. See the module's text.
#[derive(Debug)]
pub struct DeviceConnection {
    state: State,
    splitter: Splitter,
    limits: Limits,
    /// What WELCOME said.
    version: u16,
    cutter: Cutter<Uid>,
    heard: Instant,
    output: VecDeque<Bytes>,
    output_bytes: usize,
    /// The newest PING that was not answered: one PONG answers all.
    pong: Option<RequestId>,
    ended: Option<EndReason>,
    id: Option<DeviceId>,
}

impl DeviceConnection {
    /// A connection that was accepted now.
    pub fn new(now: Instant, limits: Limits, handshake_timeout: Duration) -> Self {
        Self {
            state: State::Hello { until: now + handshake_timeout },
            splitter: Splitter::new(HELLO_BYTES_MAX),
            limits,
            version: 0,
            cutter: Cutter::WHOLE,
            heard: now,
            output: VecDeque::new(),
            output_bytes: 0,
            pong: None,
            ended: None,
            id: None,
        }
    }

    /// Bytes came.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) {
        if self.state != State::Ended {
            self.heard = now;
            self.splitter.extend(bytes);
        }
    }

    /// Time has come.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.poll_timeout().is_none_or(|at| at > now) {
            return;
        }
        let (reason, text) = match self.state {
            State::Hello { .. } | State::Greeting { .. } => {
                (EndReason::HandshakeTimeout, "the handshake took too long")
            }
            State::Open | State::Ended => (EndReason::Silent, "nothing received for several heartbeats"),
        };
        self.fail(RequestId(0), ErrorCode::TIMED_OUT, text.to_owned(), reason);
    }

    /// When [`DeviceConnection::handle_timeout`] wants to be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match self.state {
            State::Hello { until } | State::Greeting { until } => Some(until),
            State::Open => {
                let silence = Duration::from_millis(u64::from(self.limits.heartbeat_ms)) * SILENT_HEARTBEATS;
                Some(self.heard + silence)
            }
            State::Ended => None,
        }
    }

    /// What came, one at a time.
    pub fn poll_event(&mut self) -> Option<DeviceEvent> {
        while self.state != State::Ended {
            let bytes = match self.splitter.next_frame() {
                Ok(Some(bytes)) => bytes,
                Ok(None) => return None,
                Err(error) => {
                    let code = match error {
                        FrameError::TooLong { .. } => ErrorCode::TOO_LONG,
                        FrameError::TooShort { .. } => ErrorCode::PROTOCOL,
                    };
                    self.fail(RequestId(0), code, error.to_string(), error.into());
                    break;
                }
            };
            match Frame::decode(&bytes) {
                Ok((request, Decoded::Frame(frame))) => {
                    if let Frame::Hello(_) = frame {
                        self.id = Hello::id_in(&bytes);
                    }
                    if let Some(event) = self.handle_frame(request, frame) {
                        return Some(event);
                    }
                }
                Ok((request, Decoded::Unknown(_))) if self.state != State::Open => self.unexpected(request),
                Ok((request, Decoded::Unknown(code))) => {
                    let text = format!("unknown frame type {code:#04x}");
                    self.send(request, &Frame::error(ErrorCode::UNKNOWN_TYPE, 0, text));
                }
                Err(error) => {
                    self.fail(RequestId(0), ErrorCode::PROTOCOL, error.to_string(), error.into());
                }
            }
        }
        self.ended.take().map(DeviceEvent::Ended)
    }

    /// The id in the last HELLO, whose event has only the name that it maps to.
    pub fn id(&self) -> Option<DeviceId> {
        self.id
    }

    /// Whether the owner may read more from the socket.
    pub fn wants_input(&self) -> bool {
        self.state != State::Ended && self.output_bytes < OUTPUT_BYTES_MAX
    }

    /// The length of the frame that has begun to come: the owner may want room for it before it reads on.
    pub fn announced(&self) -> Option<usize> {
        self.splitter.announced()
    }

    /// Returns the bytes of input that have not become events yet.
    #[doc(hidden)]
    pub fn buffered(&self) -> usize {
        self.splitter.buffered()
    }

    /// Sends a frame. WELCOME opens the connection.
    pub fn send(&mut self, request: RequestId, frame: &Frame) {
        if self.state == State::Ended {
            return;
        }
        if let Frame::Welcome(welcome) = frame {
            self.state = State::Open;
            self.limits = welcome.limits;
            self.version = welcome.version;
            if welcome.version < 2 {
                self.cutter = Cutter::WHOLE;
            }
            self.splitter.set_frame_bytes_max(welcome.limits.frame_bytes_max as usize);
        }
        self.push(frame.to_bytes(request));
    }

    /// Sends a MESSAGE whose envelope and payload were read from the store, without copying a long payload.
    pub fn send_message(&mut self, request: RequestId, head: MessageHead, envelope: Bytes, payload: Bytes) {
        if self.state == State::Ended {
            return;
        }
        if let Some(parts) = self.cutter.cut(&head.uid, &envelope, &payload) {
            for (span, envelope, data) in parts {
                self.push_with(request, &Frame::MessagePart(span, head, envelope, Bytes::new()), data);
            }
            return;
        }
        if payload.len() <= COPY_BYTES_MAX {
            return self.push(Frame::Message(head, envelope, payload).to_bytes(request));
        }
        self.push_with(request, &Frame::Message(head, envelope, Bytes::new()), payload);
    }

    /// A frame, and behind it the payload with which it ends.
    fn push_with(&mut self, request: RequestId, frame: &Frame, payload: Bytes) {
        let mut start = BytesMut::new();
        frame.encode(request, &mut start);
        let length = (start.len() - LENGTH_BYTES + payload.len()) as u32;
        (&mut start[..LENGTH_BYTES]).put_u32(length);
        self.push(start.freeze());
        self.push(payload);
    }

    /// The owner ends the connection, behind what was sent. Nothing is read any more.
    pub fn close(&mut self) {
        self.state = State::Ended;
        self.splitter.clear();
        self.pong = None;
    }

    /// What must be written, in this order.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        if let Some(request) = self.pong.take() {
            self.push(Frame::Pong.to_bytes(request));
        }
        let bytes = self.output.pop_front()?;
        self.output_bytes -= bytes.len();
        Some(bytes)
    }

    /// Bytes that wait to be written.
    pub fn output_bytes(&self) -> usize {
        self.output_bytes
    }

    /// Whether nothing will be read any more.
    pub fn is_ended(&self) -> bool {
        self.state == State::Ended
    }

    fn handle_frame(&mut self, request: RequestId, frame: Frame) -> Option<DeviceEvent> {
        match (self.state, &frame) {
            (State::Hello { until }, Frame::Hello(hello)) => {
                self.cutter = Cutter { part_bytes: hello.part_bytes, partial: hello.partial };
                self.state = State::Greeting { until };
            }
            (State::Hello { until }, Frame::Peer { .. }) => self.state = State::Greeting { until },
            (State::Open, Frame::Defer { .. }) if self.version >= 2 => {}
            // On a slow link the device's PING stands behind all parts: it must hear something meanwhile.
            (State::Open, Frame::PutPart(..)) if self.version >= 2 => {
                self.pong.get_or_insert(RequestId(0));
            }
            (State::Open, Frame::Ping) => {
                self.pong = Some(request);
                return None;
            }
            (
                State::Open,
                Frame::Hello(_)
                | Frame::Resume { .. }
                | Frame::Get { .. }
                | Frame::Confirm(_)
                | Frame::Reject { .. }
                | Frame::Release(_)
                | Frame::Put(_),
            ) => {}
            _ => {
                self.unexpected(request);
                return None;
            }
        }
        Some(DeviceEvent::Request { request, frame })
    }

    fn unexpected(&mut self, request: RequestId) {
        let text = "unexpected frame".to_owned();
        self.fail(request, ErrorCode::PROTOCOL, text, EndReason::Unexpected);
    }

    fn fail(&mut self, request: RequestId, code: ErrorCode, text: String, reason: EndReason) {
        self.send(request, &Frame::error(code, 0, text));
        self.close();
        self.ended = Some(reason);
    }

    fn push(&mut self, bytes: Bytes) {
        self.output_bytes += bytes.len();
        self.output.push_back(bytes);
    }
}
