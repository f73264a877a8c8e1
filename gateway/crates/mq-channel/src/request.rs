//! Client requests, independent of their wire format. For example, MQOPEN and SPI OPEN are the same request.
//! The queue manager implements their semantics.

use std::fmt;

use bytes::Bytes;
use mq_wire::{
    AccountingToken, ApplName, ApplType, CloseOptions, Mqgmo, Mqmd, Mqod, Mqpmo, OpenOptions, QMgrName,
    Selector,
};

/// An MQI call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// MQCONN or MQCONNX, with the credentials that the client sent before it.
    Connect(Box<Connect>),
    /// MQOPEN, or SPI OPEN.
    Open {
        /// The object to open.
        od: Box<Mqod>,
        /// MQOO_*.
        options: OpenOptions,
    },
    /// MQCLOSE.
    Close {
        /// The object handle.
        handle: i32,
        /// MQCO_*.
        options: CloseOptions,
    },
    /// MQPUT.
    Put {
        /// The queue handle.
        handle: i32,
        /// The descriptor as the application set it.
        md: Mqmd,
        /// MQPMO.
        pmo: Mqpmo,
        /// The message data.
        data: Bytes,
    },
    /// MQPUT1.
    Put1 {
        /// The destination.
        od: Box<Mqod>,
        /// The descriptor as the application set it.
        md: Mqmd,
        /// MQPMO.
        pmo: Mqpmo,
        /// The message data.
        data: Bytes,
    },
    /// MQGET. This is the only call that may wait for a long time.
    Get {
        /// The queue handle.
        handle: i32,
        /// The ids to match, and the target encoding for data conversion.
        md: Mqmd,
        /// MQGMO, with the wait interval.
        gmo: Mqgmo,
        /// The maximum length of the data in the reply, in bytes.
        buffer_length: u32,
    },
    /// MQINQ.
    Inquire {
        /// The object handle.
        handle: i32,
        /// The attributes to query, in order.
        selectors: Vec<Selector>,
        /// The number of integers that the reply must hold, regardless of the selectors.
        int_count: u32,
        /// The maximum number of characters in the reply.
        char_length: u32,
    },
    /// MQSET.
    Set {
        /// The object handle.
        handle: i32,
        /// The attributes to set, in order.
        selectors: Vec<Selector>,
        /// Values of the integer attributes.
        ints: Vec<i32>,
        /// The values of the character attributes, concatenated.
        chars: Vec<u8>,
    },
    /// MQCMIT.
    Commit,
    /// MQBACK.
    Back,
    /// MQDISC, which commits any open unit of work.
    Disconnect,
    /// SPI RESERVE, which reserves message ids for asynchronous puts.
    Reserve,
    /// MQSTAT, which queries the outcomes of asynchronous puts. It is passed to the caller only after all
    /// earlier puts have been replied to.
    Stat {
        /// The type of status requested. 0 selects the errors of asynchronous puts.
        kind: u32,
    },
}

impl Request {
    /// Returns the call's name in the MQ documentation.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Connect(_) => "MQCONN",
            Self::Open { .. } => "MQOPEN",
            Self::Close { .. } => "MQCLOSE",
            Self::Put { .. } => "MQPUT",
            Self::Put1 { .. } => "MQPUT1",
            Self::Get { .. } => "MQGET",
            Self::Inquire { .. } => "MQINQ",
            Self::Set { .. } => "MQSET",
            Self::Commit => "MQCMIT",
            Self::Back => "MQBACK",
            Self::Disconnect => "MQDISC",
            Self::Reserve => "SPI RESERVE",
            Self::Stat { .. } => "MQSTAT",
        }
    }
}

/// The parameters of MQCONN.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Connect {
    /// The requested queue manager. A name that is blank or starts with `*` matches any queue manager.
    pub qmgr_name: QMgrName,
    /// The application's name.
    pub appl_name: ApplName,
    /// The application's type.
    pub appl_type: ApplType,
    /// The application's accounting token.
    pub accounting_token: AccountingToken,
    /// The user id that the client asserts, from CONAUTH_INFO if present, or else from USERID.
    pub user: String,
    /// The clear-text password, if the client sent one.
    pub password: Option<Password>,
}

/// A password. Its `Debug` output is redacted.
#[derive(Clone, Eq)]
pub struct Password {
    bytes: Vec<u8>,
    pub(crate) may_be_truncated: bool,
}

impl Password {
    /// Creates a password from its bytes.
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self { bytes: bytes.into(), may_be_truncated: false }
    }

    /// Returns the password's bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns whether the password filled the 12-character field that clients use without MQCSP.
    #[doc(hidden)]
    pub fn may_be_truncated(&self) -> bool {
        self.may_be_truncated
    }
}

impl PartialEq for Password {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}
