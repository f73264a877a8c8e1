//! The frames of the device protocol: their types, encoding, limits and error codes. `device-protocol.md`
//! specifies them for device implementers.
//!
//! A frame consists of a u32 length of the remainder, a u8 type, a u32 request id and the body. All integers
//! are big-endian. The meaning and order of frames are handled by the state machines at the two ends and by
//! `crate::area`.

mod body;
#[doc(hidden)]
pub mod download;
mod splitter;

use bytes::{BufMut, Bytes, BytesMut};
use mq_wire::{QMgrName, QName, Reason};

use crate::parts::PartSpan;
use crate::{
    DecodeError, DeviceId, DeviceName, Incarnation, RequestId, Sequence, SessionId, StoreIdentity, Uid,
};

pub use splitter::{FrameError, Splitter};

/// The newest protocol version that this crate supports.
pub const VERSION: u16 = 2;
/// The oldest protocol version that this crate supports.
pub const VERSION_MIN: u16 = 1;
/// The default maximum frame size in bytes, excluding the length field. It allows a 4 MiB payload plus
/// headers and envelope.
pub const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024 + 64 * 1024;
/// The maximum frame size until HELLO has been accepted.
pub const HELLO_BYTES_MAX: usize = 4 * 1024;
/// The maximum number of uids in one CONFIRM, or in each list of a RESUME.
pub const UIDS_MAX: usize = 16_384;
/// The size of the length field.
pub const LENGTH_BYTES: usize = 4;
/// The combined size of the type and request id fields.
pub const HEAD_BYTES: usize = 5;
/// The size of a MESSAGE frame without its envelope and payload.
pub(crate) const MESSAGE_HEAD_BYTES: usize = HEAD_BYTES + Uid::LENGTH + 1 + 1 + 8 + 4;

mq_wire::constants! {
    /// The reason for an ERROR frame.
    pub struct ErrorCode, "MQE_" {
        PROTOCOL = 1, "invalid or unexpected frame; the connection is closed";
        UNKNOWN_TYPE = 2, "unknown frame type; the connection stays open";
        VERSION = 3, "unsupported protocol version; the connection is closed";
        TOO_LONG = 4, "the frame exceeds the size limit; the connection is closed";
        NOT_RESUMED = 5, "RESUME must be sent first; the connection stays open";
        FENCED = 6, "a newer connection of this device took over; the connection is closed";
        INCARNATION = 7, "the device's store is older than one that the gateway has seen; an operator must reset the device; the connection is closed";
        UNKNOWN_DEVICE = 8, "the device is unknown and may not enrol itself; the connection is closed";
        NOT_AUTHENTICATED = 9, "the credentials are not valid; the connection is closed";
        LATER = 10, "temporarily unavailable, retry after the given time; the connection is closed";
        CREDIT = 11, "more puts than the credit allows; the connection is closed";
        SEQUENCE = 12, "the put's sequence number is older than the gateway's put history; the connection is closed";
        TIMED_OUT = 13, "timed out; the connection is closed";
        STOPPING = 14, "the gateway is stopping; the connection is closed";
        MOVED = 15, "the device was moved to another gateway; the connection is closed";
        PART = 16, "a part does not continue the put that the gateway has received so far; the connection is closed";
        DISABLED = 20, "an operator has disabled the device, or is removing it; the connection is closed";
    }
}

impl ErrorCode {
    /// Returns whether the connection is closed after the frame.
    pub fn closes_connection(self) -> bool {
        !matches!(self, Self::UNKNOWN_TYPE | Self::NOT_RESUMED)
    }
}

/// The body of HELLO, a device's login request.
#[derive(Clone, PartialEq, Eq)]
pub struct Hello {
    /// The oldest protocol version that the device supports.
    pub version: u16,
    /// The newest protocol version that the device supports.
    pub version_max: u16,
    /// The device's name.
    pub device: DeviceName,
    /// The incarnation of the device's store, or 0 if it has none.
    pub incarnation: Incarnation,
    /// The session in which the device's store last sent RESUME, or 0 if it never did.
    pub last_session: SessionId,
    /// The device's authentication token, or empty if it has none.
    pub token: Bytes,
    /// A human-readable product description of at most 64 characters.
    pub product: String,
    /// The identity of the gateway store that assigned the incarnation, from the last WELCOME
    /// (exactly-once.md#moving-a-device).
    pub giver: Option<StoreIdentity>,
    /// The part size in which the gateway should send longer payloads. 0 disables splitting.
    pub part_bytes: u32,
    /// A partially received message: its uid, and the number of payload bytes that the device has.
    pub partial: Option<(Uid, u32)>,
}

/// The fields of HELLO that cannot be added to the released [`Hello`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct HelloExtras {
    /// The length above which the device downloads a message, if it can.
    pub(crate) download_bytes: Option<u32>,
    /// Whether the device states that its last connection did not end in a crash, if it can state that.
    pub(crate) retracts_failure: Option<bool>,
}

/// Omits the token.
impl std::fmt::Debug for Hello {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hello")
            .field("version", &self.version)
            .field("version_max", &self.version_max)
            .field("device", &self.device)
            .field("incarnation", &self.incarnation)
            .field("last_session", &self.last_session)
            .field("product", &self.product)
            .field("giver", &self.giver)
            .field("part_bytes", &self.part_bytes)
            .field("partial", &self.partial)
            .finish_non_exhaustive()
    }
}

impl Hello {
    /// Creates the HELLO of a device with a new store and default options.
    pub fn new(device: DeviceName) -> Self {
        Self {
            version: VERSION_MIN,
            version_max: VERSION,
            device,
            incarnation: Incarnation(0),
            last_session: SessionId(0),
            token: Bytes::new(),
            product: String::new(),
            giver: None,
            part_bytes: 0,
            partial: None,
        }
    }

    /// Encodes the frame with the device id `id` instead of the device name. `download_bytes` is the length above which
    /// the device downloads a message.
    #[doc(hidden)]
    pub fn to_bytes_with(&self, id: DeviceId, download_bytes: Option<u32>, request: RequestId) -> Bytes {
        self.to_bytes_with_extras(id, HelloExtras { download_bytes, ..HelloExtras::default() }, request)
    }

    pub(crate) fn to_bytes_with_extras(
        &self,
        id: DeviceId,
        extras: HelloExtras,
        request: RequestId,
    ) -> Bytes {
        let mut out = BytesMut::new();
        encode_framed(HELLO, request, &mut out, |out| body::encode_hello(self, id, extras, out));
        out.freeze()
    }

    /// Returns the extras of an encoded HELLO, given without its length field.
    pub(crate) fn decode_extras(frame: &[u8]) -> HelloExtras {
        HelloExtras {
            download_bytes: body::extra_field(frame, "download_bytes"),
            retracts_failure: body::extra_field(frame, "retract_failure").map(|value| value == 1),
        }
    }

    /// Returns the device id from an encoded HELLO, given without its length field. The decoded frame has
    /// only the name that the id maps to.
    pub(crate) fn decode_id(frame: &[u8]) -> Option<DeviceId> {
        crate::fields::Fields::from_bytes(frame.get(HEAD_BYTES..)?).ok()?.ascii("device")?.parse().ok()
    }

    /// Returns the newest version that both the device and this crate support.
    pub fn common_version(&self) -> Option<u16> {
        Some(self.version_max.min(VERSION)).filter(|common| *common >= self.version.max(VERSION_MIN))
    }
}

/// The body of WELCOME, the gateway's response to HELLO.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Welcome {
    /// The negotiated protocol version.
    pub version: u16,
    /// The gateway's name.
    pub gateway: QMgrName,
    /// The new session.
    pub session: SessionId,
    /// The incarnation that the device must use from this session on.
    pub incarnation: Incarnation,
    /// The limits for this connection.
    pub limits: Limits,
    /// The number of messages waiting for the device.
    pub waiting: u32,
    /// The store identity that the device must present in its next HELLO as the issuer of its incarnation.
    pub giver: Option<StoreIdentity>,
    /// The maximum size of a part of a put. 0 means that puts must not be split.
    pub part_bytes: u32,
    /// A partially received put: its sequence number, and the number of payload bytes that the gateway has.
    pub partial: Option<(Sequence, u32)>,
}

impl Welcome {
    /// Encodes the frame, with the longest payload that the device may put.
    #[doc(hidden)]
    pub fn to_bytes_with(&self, put_bytes_max: Option<u32>, request: RequestId) -> Bytes {
        let mut out = BytesMut::new();
        encode_framed(WELCOME, request, &mut out, |out| body::encode_welcome(self, put_bytes_max, out));
        out.freeze()
    }

    /// Returns `put_bytes_max` from an encoded WELCOME, given without its length field.
    #[doc(hidden)]
    pub fn decode_put_bytes_max(frame: &[u8]) -> Option<u32> {
        body::extra_field(frame, "put_bytes_max")
    }
}

/// The connection limits that the gateway announces in WELCOME.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The idle time in milliseconds after which the device sends PING. The gateway disconnects after three
    /// times as long without input.
    pub heartbeat_ms: u32,
    /// The maximum frame size in both directions, excluding the length field.
    pub frame_bytes_max: u32,
    /// The maximum number of messages in a window (the response to one GET).
    pub window_messages_max: u32,
    /// The maximum number of bytes in a window. A single message may exceed it.
    pub window_bytes_max: u32,
    /// The maximum wait time of a GET.
    pub wait_ms_max: u32,
    /// The flow control window for puts. A put's sequence number must be less than the lowest unanswered one
    /// plus this value.
    pub put_credit: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            heartbeat_ms: 60_000,
            frame_bytes_max: FRAME_BYTES_MAX as u32,
            window_messages_max: 256,
            window_bytes_max: 1024 * 1024,
            wait_ms_max: 300_000,
            put_credit: 64,
        }
    }
}

/// A device's refusal of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// Refused permanently. The message goes to the dead-letter queue with this reason.
    Rejected(Reason),
    /// Returned to the gateway for later delivery.
    Released,
    /// Like `Released`, but not redelivered for this many milliseconds.
    Deferred(u32),
}

impl Refusal {
    /// Returns the kind and detail fields that encode the refusal in RESUME and in a device's store.
    pub(crate) fn to_parts(self) -> (u8, u32) {
        match self {
            Self::Rejected(reason) => (1, reason.0 as u32),
            Self::Released => (2, 0),
            Self::Deferred(delay_ms) => (2, delay_ms),
        }
    }

    pub(crate) fn from_parts(kind: u8, detail: u32) -> Option<Self> {
        match (kind, detail) {
            (1, reason) => Some(Self::Rejected(Reason(reason as i32))),
            (2, 0) => Some(Self::Released),
            (2, delay_ms) => Some(Self::Deferred(delay_ms)),
            _ => None,
        }
    }
}

/// The header of a MESSAGE frame, which precedes the envelope.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageHead {
    /// The message's unique id.
    pub uid: Uid,
    /// The number of times the message was sent, including this one. It saturates at 7, and is informational
    /// only.
    pub deliveries: u8,
    /// Whether the message may have been sent before.
    pub resent: bool,
    /// The time until the message expires, in milliseconds.
    pub remaining_ms: Option<u64>,
}

/// The outcome of a put. Except for `Busy`, the outcome of a sequence number never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PutOutcome {
    /// Accepted and durable.
    Taken,
    /// Refused permanently.
    Refused(Reason),
    /// No outcome yet. Resend this put and all later ones after this many milliseconds.
    Busy(u32),
}

/// The outcome of rejecting a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RejectOutcome {
    /// The message is on the dead-letter queue.
    DeadLettered,
    /// The message was already deleted, or was never delivered to this device.
    Gone,
}

/// A message that a device puts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Put {
    /// The put's sequence number within the incarnation.
    pub sequence: Sequence,
    /// The destination queue.
    pub queue: QName,
    /// The destination queue manager. If blank, the gateway's own queue manager resolves the queue.
    pub queue_manager: QMgrName,
    /// The encoded message without its payload.
    pub envelope: Bytes,
    /// The payload.
    pub payload: Bytes,
}

/// A frame of the device protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// 0x01, from the device: logs in.
    Hello(Hello),
    /// 0x02, from the device: reports the confirms and refusals that were never acknowledged.
    Resume {
        /// Stored messages whose confirm has not been acknowledged.
        stored: Vec<Uid>,
        /// Refusals that have not been acknowledged.
        refused: Vec<(Uid, Refusal)>,
    },
    /// 0x03, from the device: requests messages.
    Get {
        /// The maximum number of messages.
        messages: u32,
        /// The maximum number of bytes. The first message is sent whatever its size.
        bytes: u32,
        /// The time to wait if no message is available, in milliseconds.
        wait_ms: u32,
    },
    /// 0x04, from the device: confirms that these messages are stored.
    Confirm(Vec<Uid>),
    /// 0x05, from the device: refuses a message permanently.
    Reject {
        /// The rejected message.
        uid: Uid,
        /// The MQ reason code for the dead-letter header.
        reason: Reason,
    },
    /// 0x06, from the device: returns a message for later delivery.
    Release(Uid),
    /// 0x07, from the device: puts a message to MQ or to another device.
    Put(Put),
    /// 0x08, from the device: a heartbeat.
    Ping,
    /// 0x09, from the device, version 2: a part of a put. Only the last part has the envelope.
    PutPart(PartSpan, Put),
    /// 0x0A, from the device, version 2: releases a message with a delay.
    Defer {
        /// The released message.
        uid: Uid,
        /// The time before the message may be redelivered, in milliseconds.
        delay_ms: u32,
    },
    /// 0x20: opens a link between gateways. It is sent instead of HELLO, and also as the response.
    Peer {
        /// The name of the sending gateway.
        gateway: QMgrName,
        /// A random value that prevents frames from another link from being replayed on this one.
        nonce: [u8; 32],
    },
    /// 0x81: accepts HELLO, and gives the session and limits.
    Welcome(Welcome),
    /// 0x82: acknowledges RESUME. The device may forget the uids that it listed as stored or released.
    Resumed {
        /// The number of messages that this request deleted from the queue.
        ended: u32,
    },
    /// 0x83: a message for the device, as header, envelope and payload.
    Message(MessageHead, Bytes, Bytes),
    /// 0x84: ends the response to a GET.
    End {
        /// The number of messages sent.
        given: u32,
        /// The number of messages still waiting.
        waiting: u32,
        /// The number of messages in doubt.
        in_doubt: u32,
    },
    /// 0x85: acknowledges CONFIRM. The device may forget the confirmed uids.
    Confirmed {
        /// The number of messages that this request deleted from the queue.
        ended: u32,
    },
    /// 0x86: acknowledges a rejection. The device may forget the refusal.
    Rejected(Uid, RejectOutcome),
    /// 0x87: acknowledges a release. The device may forget the refusal.
    Released(Uid),
    /// 0x88: the outcome of a put.
    PutAnswer(Sequence, PutOutcome),
    /// 0x89: the response to PING.
    Pong,
    /// 0x8A: notifies the device that messages are waiting. It is sent only when no GET is pending.
    Wake {
        /// The number of waiting messages.
        waiting: u32,
    },
    /// 0x8B, version 2: a part of a message. Only the last part has the envelope.
    MessagePart(PartSpan, MessageHead, Bytes, Bytes),
    /// 0x8C, version 2: redirects the device to the gateway that serves it. [`ErrorCode::MOVED`] follows.
    Redirect {
        /// The other gateway's name.
        gateway: QMgrName,
        /// The other gateway's `host:port`.
        address: String,
    },
    /// 0xFF: reports an error.
    Error {
        /// The error code.
        code: ErrorCode,
        /// The delay before a retry, in milliseconds, or 0 if waiting does not help.
        retry_after_ms: u32,
        /// A human-readable description.
        text: String,
    },
}

const HELLO: u8 = 0x01;
const WELCOME: u8 = 0x81;

fn encode_framed(code: u8, request: RequestId, out: &mut BytesMut, body: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_u32(0);
    out.put_u8(code);
    out.put_u32(request.0);
    body(out);
    let length = (out.len() - start - LENGTH_BYTES) as u32;
    out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
}

impl Frame {
    /// Creates an ERROR frame.
    pub fn error(code: ErrorCode, retry_after_ms: u32, text: impl Into<String>) -> Self {
        Self::Error { code, retry_after_ms, text: text.into() }
    }

    /// Encodes the frame, including its length field.
    pub fn to_bytes(&self, request: RequestId) -> Bytes {
        let data_bytes = match self {
            Self::Message(_, envelope, payload) | Self::Put(Put { envelope, payload, .. }) => {
                envelope.len() + payload.len()
            }
            _ => 0,
        };
        // Reserve enough for the fields of most frames, to avoid reallocating.
        let mut out = BytesMut::with_capacity(data_bytes + 128);
        self.encode(request, &mut out);
        out.freeze()
    }

    /// Appends the encoded frame, including its length field.
    pub fn encode(&self, request: RequestId, out: &mut BytesMut) {
        encode_framed(self.code(), request, out, |out| body::encode(self, out));
    }

    /// Decodes a frame, given without its length field. An unknown type is not an error, and yields
    /// [`Decoded::Unknown`].
    pub fn decode(bytes: &Bytes) -> Result<(RequestId, Decoded), DecodeError> {
        body::decode(bytes)
    }

    fn code(&self) -> u8 {
        match self {
            Self::Hello(_) => HELLO,
            Self::Resume { .. } => 0x02,
            Self::Get { .. } => 0x03,
            Self::Confirm(_) => 0x04,
            Self::Reject { .. } => 0x05,
            Self::Release(_) => 0x06,
            Self::Put(_) => 0x07,
            Self::Ping => 0x08,
            Self::PutPart(..) => 0x09,
            Self::Defer { .. } => 0x0A,
            Self::Peer { .. } => 0x20,
            Self::Welcome(_) => WELCOME,
            Self::Resumed { .. } => 0x82,
            Self::Message(..) => 0x83,
            Self::End { .. } => 0x84,
            Self::Confirmed { .. } => 0x85,
            Self::Rejected(..) => 0x86,
            Self::Released(_) => 0x87,
            Self::PutAnswer(..) => 0x88,
            Self::Pong => 0x89,
            Self::Wake { .. } => 0x8A,
            Self::MessagePart(..) => 0x8B,
            Self::Redirect { .. } => 0x8C,
            Self::Error { .. } => 0xFF,
        }
    }
}

/// The result of decoding a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decoded {
    /// A frame of a known type.
    Frame(Frame),
    /// The type code of a frame that this version does not support.
    Unknown(u8),
}
