//! The frames of the device protocol: types, bytes, limits, error codes
//! (`device-protocol.md` is the same for people who write a device).
//!
//! A frame is: length u32 of what follows, type u8, request id u32, body. Big-endian. What frames mean, and in which
//! order they come, is for the two machines and the area.

mod body;
mod splitter;

use bytes::{BufMut, Bytes, BytesMut};
use mq_wire::{QMgrName, QName, Reason};

use crate::parts::Span;
use crate::{
    DecodeError, DeviceId, DeviceName, Incarnation, RequestId, Sequence, SessionId, StoreIdentity, Uid,
};

pub use splitter::{FrameError, Splitter};

/// The newest version of the protocol that this crate speaks.
pub const VERSION: u16 = 2;
/// The oldest.
pub const VERSION_MIN: u16 = 1;
/// Longest frame by default, in bytes behind the length: 4 MiB of payload and what stands around it.
pub const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024 + 64 * 1024;
/// Longest frame before HELLO was accepted.
pub const HELLO_BYTES_MAX: usize = 4 * 1024;
/// Most uids in one RESUME or CONFIRM.
pub const UIDS_MAX: usize = 16_384;
/// Bytes of the length field.
pub const LENGTH_BYTES: usize = 4;
/// Bytes of type and request id.
pub const HEAD_BYTES: usize = 5;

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
    pub fn ends(self) -> bool {
        !matches!(self, Self::UNKNOWN_TYPE | Self::NOT_RESUMED)
    }
}

/// What the device says of itself.
#[derive(Clone, PartialEq, Eq)]
pub struct Hello {
    /// The oldest protocol version that it speaks.
    pub version: u16,
    /// The newest.
    pub version_max: u16,
    /// Its name.
    pub device: DeviceName,
    /// The incarnation of its store; 0 if it has none.
    pub incarnation: Incarnation,
    /// The session under which its store last resumed; 0 if none.
    pub last_session: SessionId,
    /// What proves who it is; empty if nothing.
    pub token: Bytes,
    /// What it is, for people; at most 64 characters.
    pub product: String,
    /// Who gave its incarnation, as the last WELCOME said (exactly-once.md#moving-a-device).
    pub giver: Option<StoreIdentity>,
    /// Longer payloads shall come in parts of this length; 0: all come whole.
    pub part_bytes: u32,
    /// A message of whose payload it has the first so many bytes.
    pub partial: Option<(Uid, u32)>,
}

/// Leaves out the token.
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
    /// Of a device with a new store, which asks for nothing special.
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

    /// Encodes the frame with `id` in place of the name that it maps to.
    pub(crate) fn to_bytes_as(&self, id: DeviceId, request: RequestId) -> Bytes {
        let mut out = BytesMut::new();
        framed(HELLO, request, &mut out, |out| body::encode_hello(self, id, out));
        out.freeze()
    }

    /// Returns the id in a HELLO frame without its length. The decoded frame has only the name that it maps to.
    pub(crate) fn id_in(frame: &[u8]) -> Option<DeviceId> {
        crate::fields::Fields::from_bytes(frame.get(HEAD_BYTES..)?).ok()?.ascii("device")?.parse().ok()
    }

    /// The newest version that both the device and this crate speak.
    pub fn common_version(&self) -> Option<u16> {
        Some(self.version_max.min(VERSION)).filter(|common| *common >= self.version.max(VERSION_MIN))
    }
}

/// What the gateway answers to HELLO.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Welcome {
    /// The protocol version that will be spoken.
    pub version: u16,
    /// The gateway's name.
    pub gateway: QMgrName,
    /// The session that begins.
    pub session: SessionId,
    /// The device's incarnation from now on.
    pub incarnation: Incarnation,
    /// Limits that hold for this connection.
    pub limits: Limits,
    /// Messages that wait for the device.
    pub waiting: u32,
    /// What the device names in its next HELLO as the giver of its incarnation.
    pub giver: Option<StoreIdentity>,
    /// Puts may come in parts of up to this length; 0: they may not.
    pub part_bytes: u32,
    /// A put of whose payload the gateway has the first so many bytes.
    pub partial: Option<(Sequence, u32)>,
}

/// Limits that the gateway names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Milliseconds of silence after which the device sends PING; after three times that the gateway cuts.
    pub heartbeat_ms: u32,
    /// Longest frame, in bytes behind the length, in both directions.
    pub frame_bytes_max: u32,
    /// Most messages in a window.
    pub window_messages_max: u32,
    /// Most bytes in a window (one message may be larger).
    pub window_bytes_max: u32,
    /// Longest wait of a GET.
    pub wait_ms_max: u32,
    /// Puts that may be unanswered: no sequence at or above the lowest unanswered one + this.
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
    /// Kind and detail, as RESUME and a device's store have them.
    pub(crate) fn to_parts(self) -> (u8, u32) {
        match self {
            Self::Rejected(reason) => (1, reason.0 as u32),
            Self::Released => (2, 0),
            Self::Deferred(delay_ms) => (2, delay_ms),
        }
    }

    pub(crate) fn of_parts(kind: u8, detail: u32) -> Option<Self> {
        match (kind, detail) {
            (1, reason) => Some(Self::Rejected(Reason(reason as i32))),
            (2, 0) => Some(Self::Released),
            (2, delay_ms) => Some(Self::Deferred(delay_ms)),
            _ => None,
        }
    }
}

/// What stands before a message's envelope in MESSAGE.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageHead {
    /// Its name.
    pub uid: Uid,
    /// How often it was sent, this time included; stops at 7. For information only.
    pub deliveries: u8,
    /// Whether it may have been sent before.
    pub resent: bool,
    /// Milliseconds until it expires.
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

/// How a rejected message ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RejectOutcome {
    /// It is on the dead-letter queue.
    DeadLettered,
    /// It was gone already, or never handed out to this device.
    Gone,
}

/// A put of a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Put {
    /// Its number within the incarnation.
    pub sequence: Sequence,
    /// The queue that it is for.
    pub queue: QName,
    /// The queue manager of that queue; blank lets the gateway's own decide.
    pub queue_manager: QMgrName,
    /// The message, all but the payload.
    pub envelope: Bytes,
    /// The payload.
    pub payload: Bytes,
}

/// A frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// 0x01, device: who I am.
    Hello(Hello),
    /// 0x02, device: what I have stored, and refused, and saw no answer to.
    Resume {
        /// Stored, not seen confirmed.
        stored: Vec<Uid>,
        /// Refused, not seen answered.
        refused: Vec<(Uid, Refusal)>,
    },
    /// 0x03, device: give me messages.
    Get {
        /// At most so many.
        messages: u32,
        /// At most so many bytes (but always one message).
        bytes: u32,
        /// Milliseconds to wait if there is none.
        wait_ms: u32,
    },
    /// 0x04, device: these are stored.
    Confirm(Vec<Uid>),
    /// 0x05, device: I can never take this one.
    Reject {
        /// Which.
        uid: Uid,
        /// Why.
        reason: Reason,
    },
    /// 0x06, device: not now.
    Release(Uid),
    /// 0x07, device: a message for MQ or another device.
    Put(Put),
    /// 0x08, device: I am still here.
    Ping,
    /// 0x09, device, version 2: a part of a put. The last one has the envelope.
    PutPart(Span, Put),
    /// 0x0A, device, version 2: a release with a delay.
    Defer {
        /// Which.
        uid: Uid,
        /// For so long it is not handed out.
        delay_ms: u32,
    },
    /// 0x20, in the place of HELLO, and as its answer: this is a link between gateways.
    Peer {
        /// Who says so.
        gateway: QMgrName,
        /// Random, so that nothing of another link is good on this one.
        nonce: [u8; 32],
    },
    /// 0x81: session and limits.
    Welcome(Welcome),
    /// 0x82: all that RESUME named as stored or released may be forgotten.
    Resumed {
        /// How many of them ended now.
        ended: u32,
    },
    /// 0x83: a message.
    Message(MessageHead, Bytes, Bytes),
    /// 0x84: the end of what a GET gives.
    End {
        /// Messages given.
        given: u32,
        /// Messages that still wait.
        waiting: u32,
        /// Messages in doubt.
        in_doubt: u32,
    },
    /// 0x85: what CONFIRM named may be forgotten.
    Confirmed {
        /// How many of them ended now.
        ended: u32,
    },
    /// 0x86: the refusal may be forgotten.
    Rejected(Uid, RejectOutcome),
    /// 0x87: the refusal may be forgotten.
    Released(Uid),
    /// 0x88: what became of a put.
    PutAnswer(Sequence, PutOutcome),
    /// 0x89: so am I.
    Pong,
    /// 0x8A: messages wait, and no GET does.
    Wake {
        /// How many.
        waiting: u32,
    },
    /// 0x8B, version 2: a part of a message. The last one has the envelope.
    MessagePart(Span, MessageHead, Bytes, Bytes),
    /// 0x8C, version 2: the device is served there. [`ErrorCode::MOVED`] follows.
    Redirect {
        /// The other gateway.
        gateway: QMgrName,
        /// Its `host:port`.
        address: String,
    },
    /// 0xFF: something is wrong.
    Error {
        /// What.
        code: ErrorCode,
        /// Milliseconds after which it may be tried again; 0 if that does not depend on time.
        retry_after_ms: u32,
        /// For people.
        text: String,
    },
}

const HELLO: u8 = 0x01;

fn framed(code: u8, request: RequestId, out: &mut BytesMut, body: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_u32(0);
    out.put_u8(code);
    out.put_u32(request.0);
    body(out);
    let length = (out.len() - start - LENGTH_BYTES) as u32;
    out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
}

impl Frame {
    /// An ERROR frame.
    pub fn error(code: ErrorCode, retry_after_ms: u32, text: impl Into<String>) -> Self {
        Self::Error { code, retry_after_ms, text: text.into() }
    }

    /// Its bytes, the length included.
    pub fn to_bytes(&self, request: RequestId) -> Bytes {
        let carried = match self {
            Self::Message(_, envelope, payload) | Self::Put(Put { envelope, payload, .. }) => {
                envelope.len() + payload.len()
            }
            _ => 0,
        };
        // With room for the fields of most frames: to grow is to copy.
        let mut out = BytesMut::with_capacity(carried + 128);
        self.encode(request, &mut out);
        out.freeze()
    }

    /// Appends its bytes, the length included.
    pub fn encode(&self, request: RequestId, out: &mut BytesMut) {
        framed(self.code(), request, out, |out| body::encode(self, out));
    }

    /// Reads a frame without its length. An unknown type is [`Decoded::Unknown`], no error.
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
            Self::Welcome(_) => 0x81,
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

/// What a frame turned out to be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decoded {
    /// A frame.
    Frame(Frame),
    /// A type that this version does not know.
    Unknown(u8),
}
