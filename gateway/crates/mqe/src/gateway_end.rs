//! The gateway's end of a device connection, without I/O: decodes requests, encodes responses and tracks
//! timeouts.
//!
//! ```text
//!  AwaitingHello ──HELLO──> Authenticating ──WELCOME sent──> Open ──error, time-out, close──> Ended
//! ```
//!
//! `crate::area` acts on the requests. This module enforces size limits, requires HELLO first and in time,
//! closes silent connections and responds to PING. The caller must drain all events before reading more
//! input, and must not read while [`DeviceConnection::wants_input`] is false.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};

use crate::frame::download::{DownloadFrame, FETCHES_MAX};
use crate::frame::{
    Decoded, ErrorCode, Frame, FrameError, HELLO_BYTES_MAX, Hello, HelloExtras, LENGTH_BYTES, Limits,
    MessageHead, Splitter,
};
use crate::parts::PartSplitter;
use crate::{DecodeError, DeviceId, RequestId, Uid};

/// The amount of pending output at which reading pauses.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;
/// The maximum size of a payload that is copied into its frame's buffer. Longer payloads are queued without
/// copying.
const COPY_BYTES_MAX: usize = 16 * 1024;
/// The number of heartbeat intervals without input after which the connection is closed.
const SILENT_HEARTBEATS: u32 = 3;

/// An event for the caller to handle.
#[derive(Debug, Clone, PartialEq)]
pub enum DeviceEvent {
    /// A request. HELLO, RESUME, GET, CONFIRM, REJECT, RELEASE, DEFER and PUT go to `crate::area`, and
    /// PUT_PART goes to [`crate::parts::Uploads`]. PEER means that the connection is from another gateway
    /// rather than a device.
    Request {
        /// The request id, which the response must repeat.
        request: RequestId,
        /// The request.
        frame: Frame,
    },
    /// The connection has ended. The caller must write the remaining output and then close the socket.
    Ended(EndReason),
}

/// A request for a range of an offered payload.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fetch {
    pub request: RequestId,
    pub uid: Uid,
    pub offset: u32,
    pub length: u32,
}

/// The reason why the gateway closed a connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EndReason {
    /// The input cannot be split into frames.
    #[error("the device sent {0}")]
    Frame(#[from] FrameError),
    /// A frame cannot be decoded.
    #[error("the device sent a frame that cannot be read: {0}")]
    Decode(#[from] DecodeError),
    /// The first frame was not HELLO, or the device sent a frame that only gateways send.
    #[error("the device sent an unexpected frame")]
    Unexpected,
    /// The handshake did not complete in time.
    #[error("timed out waiting for HELLO")]
    HandshakeTimeout,
    /// Nothing was received for several heartbeat intervals.
    #[error("nothing received for {SILENT_HEARTBEATS} heartbeats")]
    Silent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    AwaitingHello { until: Instant },
    Authenticating { until: Instant },
    Open,
    Ended,
}

/// The state machine for the gateway's end of a device connection. See the module documentation.
#[derive(Debug)]
pub struct DeviceConnection {
    state: State,
    splitter: Splitter,
    limits: Limits,
    /// The protocol version sent in WELCOME.
    version: u16,
    part_splitter: PartSplitter<Uid>,
    last_received: Instant,
    output: VecDeque<Bytes>,
    output_bytes: usize,
    /// The request id of the latest unanswered PING. One PONG answers all earlier ones too.
    pong: Option<RequestId>,
    end_reason: Option<EndReason>,
    id: Option<DeviceId>,
    extras: HelloExtras,
    /// The longest payload that WELCOME permits in a put.
    put_bytes_max: Option<u32>,
    fetches: VecDeque<Fetch>,
}

impl DeviceConnection {
    /// Creates the state for a newly accepted connection.
    pub fn new(now: Instant, limits: Limits, handshake_timeout: Duration) -> Self {
        Self {
            state: State::AwaitingHello { until: now + handshake_timeout },
            splitter: Splitter::new(HELLO_BYTES_MAX),
            limits,
            version: 0,
            part_splitter: PartSplitter::DISABLED,
            last_received: now,
            output: VecDeque::new(),
            output_bytes: 0,
            pong: None,
            end_reason: None,
            id: None,
            extras: HelloExtras::default(),
            put_bytes_max: None,
            fetches: VecDeque::new(),
        }
    }

    /// Buffers bytes received from the socket.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) {
        if self.state != State::Ended {
            self.last_received = now;
            self.splitter.extend(bytes);
        }
    }

    /// Closes the connection if its handshake or idle deadline has passed.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.poll_timeout().is_none_or(|at| at > now) {
            return;
        }
        let (reason, text) = match self.state {
            State::AwaitingHello { .. } | State::Authenticating { .. } => {
                (EndReason::HandshakeTimeout, "the handshake took too long")
            }
            State::Open | State::Ended => (EndReason::Silent, "nothing received for several heartbeats"),
        };
        self.fail(RequestId(0), ErrorCode::TIMED_OUT, text.to_owned(), reason);
    }

    /// Returns the time at which [`DeviceConnection::handle_timeout`] should be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match self.state {
            State::AwaitingHello { until } | State::Authenticating { until } => Some(until),
            State::Open => {
                let silence = Duration::from_millis(u64::from(self.limits.heartbeat_ms)) * SILENT_HEARTBEATS;
                Some(self.last_received + silence)
            }
            State::Ended => None,
        }
    }

    /// Returns the next event from the buffered input.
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
                        self.id = Hello::decode_id(&bytes);
                        self.extras = Hello::decode_extras(&bytes);
                    }
                    if let Some(event) = self.handle_frame(request, frame) {
                        return Some(event);
                    }
                }
                Ok((request, Decoded::Unknown(_))) if self.state != State::Open => {
                    self.fail_unexpected(request);
                }
                Ok((request, Decoded::Unknown(code))) => self.handle_other_frame(request, code, &bytes),
                Err(error) => {
                    self.fail(RequestId(0), ErrorCode::PROTOCOL, error.to_string(), error.into());
                }
            }
        }
        self.end_reason.take().map(DeviceEvent::Ended)
    }

    /// Returns the device id from the last HELLO. The HELLO event has only the name that the id maps to.
    pub fn id(&self) -> Option<DeviceId> {
        self.id
    }

    /// Returns `download_bytes` from the last HELLO.
    #[doc(hidden)]
    pub fn download_bytes(&self) -> Option<u32> {
        self.extras.download_bytes
    }

    /// Returns `retract_failure` from the last HELLO.
    #[doc(hidden)]
    pub fn retracts_failure(&self) -> Option<bool> {
        self.extras.retracts_failure
    }

    /// Sets `put_bytes_max` for WELCOME.
    #[doc(hidden)]
    pub fn set_put_bytes_max(&mut self, bytes: u32) {
        self.put_bytes_max = Some(bytes);
    }

    /// Takes the oldest FETCH among the input that [`DeviceConnection::poll_event`] has decoded.
    #[doc(hidden)]
    pub fn poll_fetch(&mut self) -> Option<Fetch> {
        self.fetches.pop_front()
    }

    /// Sends a frame of a download, without copying its data.
    #[doc(hidden)]
    pub fn send_download_frame(&mut self, request: RequestId, frame: &DownloadFrame) {
        if self.state != State::Ended {
            let (head, data) = frame.to_parts(request);
            self.push(head);
            self.push(data);
        }
    }

    /// Returns whether the caller may read more from the socket.
    pub fn wants_input(&self) -> bool {
        self.state != State::Ended && self.output_bytes < OUTPUT_BYTES_MAX
    }

    /// Returns the declared length of the next frame, so that the caller can reserve memory for it before
    /// reading more.
    pub fn announced(&self) -> Option<usize> {
        self.splitter.announced()
    }

    /// Returns the number of input bytes that have not been turned into events yet.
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
                self.part_splitter = PartSplitter::DISABLED;
            }
            self.splitter.set_frame_bytes_max(welcome.limits.frame_bytes_max as usize);
            return self.push(welcome.to_bytes_with(self.put_bytes_max, request));
        }
        self.push(frame.to_bytes(request));
    }

    /// Sends a MESSAGE whose envelope and payload were read from the store, without copying a long payload.
    pub fn send_message(&mut self, request: RequestId, head: MessageHead, envelope: Bytes, payload: Bytes) {
        if self.state == State::Ended {
            return;
        }
        if let Some(parts) = self.part_splitter.split(&head.uid, &envelope, &payload) {
            for (span, envelope, data) in parts {
                self.push_with_payload(
                    request,
                    &Frame::MessagePart(span, head, envelope, Bytes::new()),
                    data,
                );
            }
            return;
        }
        if payload.len() <= COPY_BYTES_MAX {
            return self.push(Frame::Message(head, envelope, payload).to_bytes(request));
        }
        self.push_with_payload(request, &Frame::Message(head, envelope, Bytes::new()), payload);
    }

    /// Queues a frame that was built with an empty payload, followed by `payload`, and corrects the frame's
    /// length field.
    fn push_with_payload(&mut self, request: RequestId, frame: &Frame, payload: Bytes) {
        let mut start = BytesMut::new();
        frame.encode(request, &mut start);
        let length = (start.len() - LENGTH_BYTES + payload.len()) as u32;
        (&mut start[..LENGTH_BYTES]).put_u32(length);
        self.push(start.freeze());
        self.push(payload);
    }

    /// Closes the connection. Output that is already queued can still be polled, but no more input is
    /// processed.
    pub fn close(&mut self) {
        self.state = State::Ended;
        self.splitter.clear();
        self.pong = None;
        self.fetches.clear();
    }

    /// Returns the next bytes to write to the socket.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        if let Some(request) = self.pong.take() {
            self.push(Frame::Pong.to_bytes(request));
        }
        let bytes = self.output.pop_front()?;
        self.output_bytes -= bytes.len();
        Some(bytes)
    }

    /// Returns the number of bytes waiting to be written.
    pub fn output_bytes(&self) -> usize {
        self.output_bytes
    }

    /// Returns whether the connection is closed to further input.
    pub fn is_ended(&self) -> bool {
        self.state == State::Ended
    }

    fn handle_frame(&mut self, request: RequestId, frame: Frame) -> Option<DeviceEvent> {
        match (self.state, &frame) {
            (State::AwaitingHello { until }, Frame::Hello(hello)) => {
                self.part_splitter = PartSplitter { part_bytes: hello.part_bytes, partial: hello.partial };
                self.state = State::Authenticating { until };
            }
            (State::AwaitingHello { until }, Frame::Peer { .. }) => {
                self.state = State::Authenticating { until }
            }
            (State::Open, Frame::Defer { .. }) if self.version >= 2 => {}
            // On a slow link, the device's PING is queued after all its parts. Send a PONG so that the device
            // does not time out meanwhile.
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
                self.fail_unexpected(request);
                return None;
            }
        }
        Some(DeviceEvent::Request { request, frame })
    }

    fn handle_other_frame(&mut self, request: RequestId, code: u8, bytes: &Bytes) {
        match self.extras.download_bytes.map_or(Ok(None), |_| DownloadFrame::decode(bytes)) {
            Ok(None) => {
                let text = format!("unknown frame type {code:#04x}");
                self.send(request, &Frame::error(ErrorCode::UNKNOWN_TYPE, 0, text));
            }
            // The limit has a margin for the requests of downloads that the device has given up.
            Ok(Some(DownloadFrame::Fetch { uid, offset, length }))
                if self.fetches.len() < 4 * FETCHES_MAX =>
            {
                self.fetches.push_back(Fetch { request, uid, offset, length });
            }
            Ok(Some(DownloadFrame::Fetch { .. })) => {
                let text = format!("more than {FETCHES_MAX} FETCH requests are unanswered");
                self.fail(request, ErrorCode::PROTOCOL, text, EndReason::Unexpected);
            }
            Ok(Some(_)) => self.fail_unexpected(request),
            Err(error) => self.fail(request, ErrorCode::PROTOCOL, error.to_string(), error.into()),
        }
    }

    fn fail_unexpected(&mut self, request: RequestId) {
        let text = "unexpected frame".to_owned();
        self.fail(request, ErrorCode::PROTOCOL, text, EndReason::Unexpected);
    }

    fn fail(&mut self, request: RequestId, code: ErrorCode, text: String, reason: EndReason) {
        self.send(request, &Frame::error(code, 0, text));
        self.close();
        self.end_reason = Some(reason);
    }

    fn push(&mut self, bytes: Bytes) {
        self.output_bytes += bytes.len();
        self.output.push_back(bytes);
    }
}
