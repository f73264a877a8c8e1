//! The queue manager's replies to a [`Request`](crate::Request).

use bytes::Bytes;
use mq_wire::{
    CompCode, Mqgmo, Mqmd, Mqod, Mqpmo, MsgId, ObjectName, ObjectType, Persistence, QMgrName, Reason,
};

/// The reply to one request, with its completion code and reason.
///
/// Each request takes the variant of the same name. Close, Set, Commit, Back, Disconnect, Stat and a get that
/// unlocks take [`Reply::Plain`]. Any failure may also be a [`Reply::Plain`], to which the connection adds
/// the structures of the request.
/// Structures are sent in the version that the request used, regardless of their `version` field here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The reply to MQCONN.
    Connect {
        /// Completion code.
        cc: CompCode,
        /// Reason.
        reason: Reason,
        /// The queue manager's actual name. It is sent if the client requested a blank one.
        qmgr_name: QMgrName,
        /// The connection id: `AMQC`, 12 characters of the queue manager's name and 8 unique bytes.
        connection_id: [u8; 24],
    },
    /// The reply to MQOPEN.
    Open {
        /// Completion code.
        cc: CompCode,
        /// Reason.
        reason: Reason,
        /// The object handle, which is never 0.
        handle: i32,
        /// The object descriptor, with the resolved names.
        od: Box<Mqod>,
        /// The object's default attributes for puts and gets.
        defaults: OpenDefaults,
    },
    /// The reply to MQPUT.
    Put {
        /// Completion code.
        cc: CompCode,
        /// Reason.
        reason: Reason,
        /// The message descriptor, with ids and context filled in.
        md: Mqmd,
        /// The put options, with the resolved names.
        pmo: Mqpmo,
    },
    /// The reply to MQPUT1.
    Put1 {
        /// Completion code.
        cc: CompCode,
        /// Reason.
        reason: Reason,
        /// The object descriptor, with the resolved names.
        od: Box<Mqod>,
        /// The message descriptor, with ids and context filled in.
        md: Mqmd,
        /// The put options, with the resolved names.
        pmo: Mqpmo,
    },
    /// The reply to MQGET.
    Get {
        /// Completion code.
        cc: CompCode,
        /// Reason.
        reason: Reason,
        /// The message's descriptor.
        md: Mqmd,
        /// The get options, with the resolved name and the status bytes.
        gmo: Mqgmo,
        /// The length of the whole message, even if `data` is truncated.
        total_length: u32,
        /// The message data, at most the request's `buffer_length` bytes.
        data: Bytes,
    },
    /// The reply to MQINQ.
    Inquire {
        /// Completion code.
        cc: CompCode,
        /// Reason.
        reason: Reason,
        /// The values of the integer selectors, in order. The connection pads them to IntAttrCount.
        ints: Vec<i32>,
        /// Values of the character selectors, in order, padded to their lengths.
        chars: Vec<u8>,
    },
    /// The reply to SPI RESERVE.
    Reserved {
        /// The common prefix of the reserved ids. The last two bytes are zero, and the client uses them as a
        /// counter.
        base: MsgId,
    },
    /// The reply to MQSTAT, with counts supplied by the queue manager. A server connection also counts the
    /// outcomes of asynchronous puts, and reports its own counts if the reply is [`Reply::DONE`].
    Stat {
        /// Completion code.
        cc: CompCode,
        /// Reason.
        reason: Reason,
        /// The outcomes of asynchronous puts.
        puts: AsyncPuts,
    },
    /// A reply with only a completion code and reason.
    Plain {
        /// Completion code.
        cc: CompCode,
        /// Reason.
        reason: Reason,
    },
}

impl Reply {
    /// A successful reply without further data.
    pub const DONE: Self = Self::Plain { cc: CompCode::OK, reason: Reason::NONE };

    /// Creates a failure reply, which is valid for every request.
    pub const fn failed(reason: Reason) -> Self {
        Self::Plain { cc: CompCode::FAILED, reason }
    }

    /// Returns the completion code and reason.
    pub fn outcome(&self) -> (CompCode, Reason) {
        match self {
            Self::Connect { cc, reason, .. }
            | Self::Open { cc, reason, .. }
            | Self::Put { cc, reason, .. }
            | Self::Put1 { cc, reason, .. }
            | Self::Get { cc, reason, .. }
            | Self::Inquire { cc, reason, .. }
            | Self::Stat { cc, reason, .. }
            | Self::Plain { cc, reason } => (*cc, *reason),
            Self::Reserved { .. } => (CompCode::OK, Reason::NONE),
        }
    }
}

/// The object's default attributes, as returned by a successful open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenDefaults {
    /// DEFPSIST, or -1 if the object is not a queue.
    pub persistence: Persistence,
    /// DEFPRESP: 1 for synchronous, 2 for asynchronous.
    pub put_response: i32,
    /// DEFREADA: 0 for no, 1 for yes, 2 for disabled.
    pub read_ahead: i32,
    /// PROPCTL, where 0 means compatibility mode.
    pub property_control: i32,
}

impl OpenDefaults {
    /// The values for an object that is not a queue, and for a failed open.
    #[doc(hidden)]
    pub const NONE: Self =
        Self { persistence: Persistence(-1), put_response: -1, read_ahead: -1, property_control: -1 };
}

impl Default for OpenDefaults {
    fn default() -> Self {
        Self { persistence: Persistence::NOT_PERSISTENT, put_response: 1, read_ahead: 0, property_control: 0 }
    }
}

/// The part of MQSTS that reports the outcomes of asynchronous puts since the last MQSTAT.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AsyncPuts {
    /// Completion code of the first failure, or of the first warning if nothing failed.
    pub cc: CompCode,
    /// The reason code of the first failure, or of the first warning if nothing failed.
    pub reason: Reason,
    /// The number of puts that succeeded.
    pub successes: i32,
    /// The number of puts that succeeded with a warning.
    pub warnings: i32,
    /// The number of puts that failed.
    pub failures: i32,
    /// The target of the put that `cc` and `reason` describe.
    pub object: PutObject,
}

/// The target of a put, with its requested and resolved names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutObject {
    /// The object's type.
    pub object_type: ObjectType,
    /// The requested object name.
    pub name: ObjectName,
    /// The requested queue manager name.
    pub q_mgr_name: QMgrName,
    /// The resolved queue name.
    pub resolved_name: ObjectName,
    /// The resolved queue manager name.
    pub resolved_q_mgr_name: QMgrName,
}

impl Default for PutObject {
    /// Returns the initial values of MQSTS, which name no object.
    fn default() -> Self {
        Self {
            object_type: ObjectType::Q,
            name: ObjectName::BLANK,
            q_mgr_name: QMgrName::BLANK,
            resolved_name: ObjectName::BLANK,
            resolved_q_mgr_name: QMgrName::BLANK,
        }
    }
}

impl PutObject {
    /// Takes the requested names from `requested` and the resolved names from `resolved`.
    pub(crate) fn new(requested: &Mqod, resolved: Option<&Mqod>) -> Self {
        let resolved = resolved.filter(|od| od.version >= 3);
        Self {
            object_type: requested.object_type,
            name: requested.object_name,
            q_mgr_name: requested.object_q_mgr_name,
            resolved_name: resolved.map(|od| od.resolved_q_name).unwrap_or_default(),
            resolved_q_mgr_name: resolved.map(|od| od.resolved_q_mgr_name).unwrap_or_default(),
        }
    }
}

impl AsyncPuts {
    /// Records the outcome of a put. Keeps the details of the first failure, or of the first warning if
    /// nothing has failed.
    pub(crate) fn record(&mut self, cc: CompCode, reason: Reason, object: impl FnOnce() -> PutObject) {
        let count = match cc {
            CompCode::OK => &mut self.successes,
            CompCode::WARNING => &mut self.warnings,
            _ => &mut self.failures,
        };
        *count = count.saturating_add(1);
        if cc > self.cc {
            (self.cc, self.reason, self.object) = (cc, reason, object());
        }
    }
}
