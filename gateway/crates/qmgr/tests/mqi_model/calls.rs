//! The calls of the model test and their results, in types that are independent of both implementations.
//! Calls use the model's names, ids and handles, and `adapter` translates them for the queue manager.

use std::fmt;

/// A connection number, assigned by the generator.
pub(crate) type Conn = u32;
/// An object handle number, assigned by the model.
pub(crate) type Hobj = u32;
/// A MsgId, CorrelId or GroupId.
pub(crate) type Id = [u8; 24];

pub(crate) const NO_ID: Id = [0; 24];

/// The MQI constants that the model uses.
pub(crate) mod value {
    pub(crate) const OO_INPUT_AS_Q_DEF: i32 = 0x1;
    pub(crate) const OO_INPUT_SHARED: i32 = 0x2;
    pub(crate) const OO_INPUT_EXCLUSIVE: i32 = 0x4;
    pub(crate) const OO_INPUT_ANY: i32 = 0x7;
    pub(crate) const OO_BROWSE: i32 = 0x8;
    pub(crate) const OO_OUTPUT: i32 = 0x10;
    pub(crate) const OO_INQUIRE: i32 = 0x20;
    pub(crate) const OO_SET: i32 = 0x40;
    pub(crate) const OO_SAVE_ALL: i32 = 0x80;
    pub(crate) const OO_PASS_IDENTITY: i32 = 0x100;
    pub(crate) const OO_PASS_ALL: i32 = 0x200;
    pub(crate) const OO_SET_IDENTITY: i32 = 0x400;
    pub(crate) const OO_SET_ALL: i32 = 0x800;
    pub(crate) const OO_CO_OP: i32 = 0x20000;

    pub(crate) const CO_NONE: i32 = 0;
    pub(crate) const CO_DELETE: i32 = 1;
    pub(crate) const CO_DELETE_PURGE: i32 = 2;

    pub(crate) const PMO_SYNCPOINT: i32 = 0x2;
    pub(crate) const PMO_NO_SYNCPOINT: i32 = 0x4;
    pub(crate) const PMO_NEW_MSG_ID: i32 = 0x40;
    pub(crate) const PMO_NEW_CORREL_ID: i32 = 0x80;
    pub(crate) const PMO_PASS_IDENTITY: i32 = 0x100;
    pub(crate) const PMO_PASS_ALL: i32 = 0x200;
    pub(crate) const PMO_SET_IDENTITY: i32 = 0x400;
    pub(crate) const PMO_SET_ALL: i32 = 0x800;
    pub(crate) const PMO_NO_CONTEXT: i32 = 0x4000;
    pub(crate) const PMO_CONTEXTS: i32 = 0x4f20;
    pub(crate) const PMO_LOGICAL_ORDER: i32 = 0x8000;

    pub(crate) const GMO_WAIT: i32 = 0x1;
    pub(crate) const GMO_SYNCPOINT: i32 = 0x2;
    pub(crate) const GMO_NO_SYNCPOINT: i32 = 0x4;
    pub(crate) const GMO_BROWSE_FIRST: i32 = 0x10;
    pub(crate) const GMO_BROWSE_NEXT: i32 = 0x20;
    pub(crate) const GMO_ACCEPT_TRUNCATED: i32 = 0x40;
    pub(crate) const GMO_UNDER_CURSOR: i32 = 0x100;
    pub(crate) const GMO_LOCK: i32 = 0x200;
    pub(crate) const GMO_UNLOCK: i32 = 0x400;
    pub(crate) const GMO_BROWSE_UNDER_CURSOR: i32 = 0x800;
    pub(crate) const GMO_BROWSES: i32 = 0x830;
    pub(crate) const GMO_IF_PERSISTENT: i32 = 0x1000;
    pub(crate) const GMO_LOGICAL_ORDER: i32 = 0x8000;
    pub(crate) const GMO_COMPLETE_MSG: i32 = 0x10000;
    pub(crate) const GMO_ALL_MSGS: i32 = 0x20000;
    pub(crate) const GMO_ALL_SEGMENTS: i32 = 0x40000;
    pub(crate) const GMO_MARK_HANDLE: i32 = 0x0010_0000;
    pub(crate) const GMO_MARK_CO_OP: i32 = 0x0020_0000;
    pub(crate) const GMO_UNMARK_CO_OP: i32 = 0x0040_0000;
    pub(crate) const GMO_UNMARK_HANDLE: i32 = 0x0080_0000;
    pub(crate) const GMO_UNMARKED: i32 = 0x0100_0000;
    pub(crate) const GMO_MARKS: i32 = 0x01f0_0000;

    pub(crate) const MO_MSG_ID: i32 = 0x1;
    pub(crate) const MO_CORREL_ID: i32 = 0x2;
    pub(crate) const MO_GROUP_ID: i32 = 0x4;
    pub(crate) const MO_SEQ: i32 = 0x8;
    pub(crate) const MO_OFFSET: i32 = 0x10;
    pub(crate) const MO_TOKEN: i32 = 0x20;

    pub(crate) const RO_PASS_CORREL_ID: i32 = 0x40;
    pub(crate) const RO_PASS_MSG_ID: i32 = 0x80;
    pub(crate) const RO_COA: i32 = 0x100;
    pub(crate) const RO_COA_DATA: i32 = 0x300;
    pub(crate) const RO_COA_FULL: i32 = 0x700;
    pub(crate) const RO_COD: i32 = 0x800;
    pub(crate) const RO_COD_DATA: i32 = 0x1800;
    pub(crate) const RO_COD_FULL: i32 = 0x3800;
    pub(crate) const RO_PASS_DISCARD_AND_EXPIRY: i32 = 0x4000;
    pub(crate) const RO_EXPIRATION: i32 = 0x0020_0000;
    pub(crate) const RO_EXPIRATION_DATA: i32 = 0x0060_0000;
    pub(crate) const RO_EXPIRATION_FULL: i32 = 0x00e0_0000;
    pub(crate) const RO_EXCEPTION: i32 = 0x0100_0000;
    pub(crate) const RO_EXCEPTION_FULL: i32 = 0x0700_0000;
    pub(crate) const RO_DISCARD: i32 = 0x0800_0000;

    pub(crate) const MF_SEGMENT: i32 = 2;
    pub(crate) const MF_LAST_SEGMENT: i32 = 4;
    pub(crate) const MF_IN_GROUP: i32 = 8;
    pub(crate) const MF_LAST_IN_GROUP: i32 = 0x10;

    pub(crate) const FB_EXPIRATION: i32 = 258;
    pub(crate) const FB_COA: i32 = 259;
    pub(crate) const FB_COD: i32 = 260;

    /// A command was refused because the queue is in use. The `REFUSED_*` values are not MQ reason codes.
    pub(crate) const REFUSED_IN_USE: i32 = 1;
    /// A command was refused because the queue is not empty.
    pub(crate) const REFUSED_NOT_EMPTY: i32 = 2;
    /// A command was refused because the queue does not exist.
    pub(crate) const REFUSED_NOT_FOUND: i32 = 3;

    pub(crate) const SEL_INHIBIT_GET: i32 = 9;
    pub(crate) const SEL_INHIBIT_PUT: i32 = 10;
    pub(crate) const SEL_MAX_DEPTH: i32 = 15;
    pub(crate) const SEL_DEPTH: i32 = 3;
    pub(crate) const SEL_OPEN_INPUT: i32 = 17;
    pub(crate) const SEL_OPEN_OUTPUT: i32 = 18;
}

/// The message descriptor fields that are modelled.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Md {
    pub(crate) report: i32,
    pub(crate) msg_type: i32,
    pub(crate) expiry: i32,
    pub(crate) feedback: i32,
    pub(crate) format: String,
    pub(crate) priority: i32,
    pub(crate) persistence: i32,
    pub(crate) msg_id: Id,
    pub(crate) correl_id: Id,
    pub(crate) backout: i32,
    pub(crate) reply_q: String,
    pub(crate) reply_qm: String,
    pub(crate) user: String,
    pub(crate) identity: String,
    pub(crate) put_type: i32,
    pub(crate) put_name: String,
    pub(crate) origin: String,
    pub(crate) group_id: Id,
    pub(crate) seq: i32,
    pub(crate) offset: i32,
    pub(crate) flags: i32,
    pub(crate) original_length: i32,
}

impl Default for Md {
    fn default() -> Self {
        Self {
            report: 0,
            msg_type: 8,
            expiry: -1,
            feedback: 0,
            format: String::new(),
            priority: -1,
            persistence: 2,
            msg_id: NO_ID,
            correl_id: NO_ID,
            backout: 0,
            reply_q: String::new(),
            reply_qm: String::new(),
            user: String::new(),
            identity: String::new(),
            put_type: 0,
            put_name: String::new(),
            origin: String::new(),
            group_id: NO_ID,
            seq: 1,
            offset: 0,
            flags: 0,
            original_length: -1,
        }
    }
}

/// Prints only non-default fields, to keep traces readable.
impl fmt::Debug for Md {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let initial = Self::default();
        let mut out = f.debug_struct("Md");
        macro_rules! numbers {
            ($($field:ident)*) => { $(if self.$field != initial.$field { out.field(stringify!($field), &self.$field); })* };
        }
        macro_rules! ids {
            ($($field:ident)*) => { $(if self.$field != NO_ID { out.field(stringify!($field), &ShortId(&self.$field)); })* };
        }
        numbers!(report msg_type expiry feedback format priority persistence backout reply_q reply_qm user identity);
        numbers!(put_type put_name origin seq offset flags original_length);
        ids!(msg_id correl_id group_id);
        out.finish()
    }
}

/// Formats an id as text if it is printable, and as hexadecimal otherwise.
pub(crate) struct ShortId<'a>(pub &'a Id);

impl fmt::Debug for ShortId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.iter().all(|byte| *byte == 0 || byte.is_ascii_graphic()) {
            let text: String =
                self.0.iter().filter(|byte| **byte != 0).map(|byte| char::from(*byte)).collect();
            return write!(f, "{text}");
        }
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A header that precedes the application data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Header {
    /// An MQXQH.
    Transmission { q: String, qm: String, md: Box<Md> },
    /// An MQDLH.
    DeadLetter { reason: i32, q: String, extension: Option<Extension> },
}

/// An MQMDE after an MQDLH. It holds the fields that the dead letter's descriptor omits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Extension {
    pub(crate) group_id: Id,
    pub(crate) seq: i32,
    pub(crate) offset: i32,
    pub(crate) flags: i32,
    pub(crate) original_length: i32,
}

#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct Data {
    pub(crate) header: Option<Header>,
    pub(crate) bytes: Body,
}

impl Data {
    pub(crate) fn header_length(&self) -> usize {
        match self.header {
            None => 0,
            Some(Header::Transmission { .. }) => 428,
            Some(Header::DeadLetter { extension: None, .. }) => 172,
            Some(Header::DeadLetter { extension: Some(_), .. }) => 172 + 72,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.header_length() + self.bytes.0.len()
    }
}

/// Application data. Traces show only its first word and its length.
#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) struct Body(pub Vec<u8>);

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first: String =
            self.0.iter().take_while(|byte| **byte != b' ').map(|byte| char::from(*byte)).collect();
        write!(f, "{first:?} {}", self.0.len())
    }
}

/// The MQGMO, and the descriptor fields that MQGET matches on.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Gmo {
    pub(crate) options: i32,
    pub(crate) wait_ms: i32,
    pub(crate) matches: i32,
    pub(crate) msg_id: Id,
    pub(crate) correl_id: Id,
    pub(crate) group_id: Id,
    pub(crate) seq: i32,
    pub(crate) offset: i32,
    /// The model's message token, or 0 for none.
    pub(crate) token: u64,
}

impl fmt::Debug for Gmo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Gmo {{ {:#x}", self.options)?;
        if self.options & value::GMO_WAIT != 0 {
            write!(f, " wait {}", self.wait_ms)?;
        }
        write!(f, " match {:#x}", self.matches)?;
        let ids = [(1, "msg", &self.msg_id), (2, "correl", &self.correl_id), (4, "group", &self.group_id)];
        for (bit, name, id) in ids {
            if self.matches & bit != 0 {
                write!(f, " {name} {:?}", ShortId(id))?;
            }
        }
        if self.matches & 0x38 != 0 {
            write!(f, " seq {} offset {} token {}", self.seq, self.offset, self.token)?;
        }
        write!(f, " }}")
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    Connect {
        conn: Conn,
    },
    Disconnect {
        conn: Conn,
    },
    /// The connection is lost without an MQDISC.
    ConnectionLost {
        conn: Conn,
    },
    Open {
        conn: Conn,
        name: String,
        qm: String,
        dynamic: String,
        options: i32,
    },
    Close {
        conn: Conn,
        hobj: Hobj,
        options: i32,
    },
    Put {
        conn: Conn,
        hobj: Hobj,
        md: Md,
        options: i32,
        context: Hobj,
        data: Body,
    },
    Put1 {
        conn: Conn,
        name: String,
        qm: String,
        md: Md,
        options: i32,
        data: Body,
    },
    Get {
        conn: Conn,
        hobj: Hobj,
        gmo: Gmo,
        buffer: usize,
    },
    Commit {
        conn: Conn,
    },
    Backout {
        conn: Conn,
    },
    Inquire {
        conn: Conn,
        hobj: Hobj,
        selectors: Vec<i32>,
    },
    Set {
        conn: Conn,
        hobj: Hobj,
        values: Vec<(i32, i32)>,
    },
    /// CLEAR QLOCAL.
    Clear {
        name: String,
    },
    /// DELETE QLOCAL.
    Delete {
        name: String,
        purge: bool,
    },
    /// Advances the clock by `ms` milliseconds.
    Advance {
        ms: u64,
    },
    /// The queue manager crashes and restarts.
    Crash,
}

/// The result of an MQGET.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Retrieved {
    pub(crate) md: Md,
    pub(crate) data: Data,
    /// The number of bytes written to the buffer.
    pub(crate) returned: usize,
    /// The full message length (DataLength).
    pub(crate) length: usize,
    pub(crate) group_status: u8,
    pub(crate) segment_status: u8,
    pub(crate) token: u64,
    pub(crate) q: String,
    /// Whether several segments were reassembled. If so, the message flags and the original length are not
    /// compared.
    pub(crate) assembled: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    Nothing,
    /// The call has not completed yet.
    Waiting,
    Opened {
        hobj: Hobj,
        q: String,
        qm: String,
    },
    Put {
        msg_id: Id,
        correl_id: Id,
        group_id: Id,
        seq: i32,
        offset: i32,
    },
    Retrieved(Box<Retrieved>),
    Values(Vec<i32>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) cc: i32,
    pub(crate) reason: i32,
    pub(crate) output: Output,
}

impl Outcome {
    pub(crate) fn ok(output: Output) -> Self {
        Self { cc: 0, reason: 0, output }
    }

    pub(crate) fn failed(reason: i32) -> Self {
        Self { cc: 2, reason, output: Output::Nothing }
    }

    pub(crate) fn warning(reason: i32, output: Output) -> Self {
        Self { cc: if reason == 0 { 0 } else { 1 }, reason, output }
    }
}

/// The effects of one call: its own outcome, and the outcomes of the waiting calls that it completed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) outcome: Outcome,
    pub(crate) woken: Vec<(Conn, Outcome)>,
    /// Every reason code that applies to a failed call. Any of them is accepted, because IBM does not
    /// document which takes precedence.
    pub(crate) possible_reasons: Vec<i32>,
}
