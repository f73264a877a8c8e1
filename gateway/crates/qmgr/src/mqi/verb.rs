//! The interface between a connection and the queue manager: verbs as input, and effects as output.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use mq_wire::{
    AccountingToken, ApplName, ApplType, Ccsid, Chars, CloseOptions, CompCode, CorrelId, DataDescription,
    FormatName, GetOptions, GroupId, MessageFlags, Mqgmo, Mqmd, Mqod, Mqpmo, MsgId, MsgToken, OpenOptions,
    PropertyControl, QMgrName, QName, Reason, UserId,
};
use store::{BodyFile, Id, Location, Position};

use crate::admin::running::RunRequest;
pub(crate) use crate::authority::Rights;
use crate::authority::{AccessRefusal, ConnectionOrigin};
use crate::channels::ChannelRequest;
use crate::queue::extra_attributes::ExtraAttributes;
use crate::selector::MessageSelector;

/// The current time, supplied by the caller.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// Milliseconds since 1970 (GMT), used for put dates and expiry.
    pub wall_ms: u64,
    /// Monotonic time, used for everything else.
    pub instant: Instant,
}

/// Identifies a connection (conversation). The caller assigns ids and never reuses them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub u64);

/// Identifies a call, so that its reply can be matched to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u64);

impl CallId {
    /// Marks an [`Effect::Answer`] that belongs to no call. It asks the caller to close the socket that was
    /// attached to the connection, after sending the outstanding replies. `ChannelRequest::HangUp` cannot
    /// serve, because it also closes newer sockets from the same address.
    #[doc(hidden)]
    pub const HANG_UP: Self = Self(u64::MAX);
}

/// An MQI call from an application.
#[derive(Debug, Clone)]
pub enum Verb {
    /// MQCONN or MQCONNX. The reply is [`Reply::Connected`].
    Connect(Box<Connect>),
    /// MQOPEN. The reply is [`Reply::Opened`].
    Open(Box<OpenRequest>),
    /// MQCLOSE. The reply is [`Reply::Plain`].
    Close {
        /// The handle of the object to close.
        handle: i32,
        /// The close options.
        options: CloseOptions,
    },
    /// MQPUT. The reply is [`Reply::Put`].
    Put(Box<PutRequest>),
    /// MQPUT1. The reply is [`Reply::Put`].
    Put1(Box<Put1Request>),
    /// Like [`Verb::Put`], but the data, or its tail, is already in a file. The record refers to the file
    /// instead of copying it. The request must still contain all of the data.
    PutFile(Box<PutRequest>, BodyFile),
    /// Like [`Verb::PutFile`], for MQPUT1.
    Put1File(Box<Put1Request>, BodyFile),
    /// MQGET. The reply is [`Reply::Got`] or [`Reply::NotGot`], and may be deferred.
    Get(Box<GetRequest>),
    /// MQINQ. The reply is [`Reply::Inquired`].
    Inquire {
        /// The handle of the object to inquire about.
        handle: i32,
        /// The selectors of the attributes, in the order in which to return them.
        selectors: Vec<i32>,
        /// The capacity of the application's integer array.
        int_count: u32,
        /// The capacity of the application's character buffer.
        char_length: u32,
    },
    /// MQSET. The reply is [`Reply::Plain`].
    Set(Box<SetRequest>),
    /// SPI RESERVE, which reserves a range of MsgIds for the client to assign. The reply is
    /// [`Reply::Reserved`].
    Reserve,
    /// MQCMIT. The reply is [`Reply::Plain`].
    Commit,
    /// MQBACK. The reply is [`Reply::Plain`].
    Back,
    /// MQDISC, which commits and then closes the connection. The reply is [`Reply::Plain`].
    Disconnect,
}

impl Verb {
    /// Attaches the file that holds the tail of a put's data, if any. Other verbs are returned unchanged.
    #[must_use]
    pub fn with_file(self, file: Option<BodyFile>) -> Self {
        match (self, file) {
            (Self::Put(put), Some(file)) => Self::PutFile(put, file),
            (Self::Put1(put), Some(file)) => Self::Put1File(put, file),
            (verb, _) => verb,
        }
    }
}

/// The parts of a call that [`Verb`] has no field for.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct CallExtras {
    /// The parsed selection string of an open. If it is set, the caller must run
    /// [scans](crate::QueueManager::next_scan).
    pub selector: Option<Arc<MessageSelector>>,
    /// The delivery delay of a put, in milliseconds.
    pub delay_ms: u32,
    /// The number shared by a set of gets that a message listener issues together. At most one get per
    /// connection and number is served, and the others fail with 2107. Later sets have higher numbers.
    pub listener_round: Option<u64>,
    /// Whether the get fills a client's read-ahead buffer. Such a get returns no message if the next one is
    /// persistent.
    pub read_ahead: bool,
}

/// The arguments of MQCONN.
#[derive(Debug, Clone)]
pub struct Connect {
    /// The requested queue manager. A blank name accepts any.
    pub q_mgr: QMgrName,
    /// The user id, either asserted by the client or authenticated.
    pub user: UserId,
    /// The application's name, for PutApplName.
    pub appl_name: ApplName,
    /// The application's type, for PutApplType.
    pub appl_type: ApplType,
    /// The kind of connection, which determines its permissions.
    pub entrance: ConnectionKind,
}

/// How a connection reached the queue manager.
#[derive(Debug, Clone, Copy)]
pub enum ConnectionKind {
    /// A client channel. The authorization rules decide whether to admit the connection, and as which user.
    Channel(ConnectionOrigin),
    /// The gateway itself, which has already determined the connection's rights.
    Owner(Rights),
}

/// The arguments of MQOPEN.
#[derive(Debug, Clone)]
pub struct OpenRequest {
    /// The object descriptor.
    pub od: Mqod,
    /// The open options.
    pub options: OpenOptions,
}

/// The arguments of MQPUT.
#[derive(Debug, Clone)]
pub struct PutRequest {
    /// The queue's handle.
    pub handle: i32,
    /// The message descriptor.
    pub md: Mqmd,
    /// The put options.
    pub pmo: Mqpmo,
    /// The message data.
    pub body: Bytes,
    /// For MQPMO_PASS_*, the context of the message last retrieved with the handle `pmo.context`. The
    /// connection's task saves it for handles opened with MQOO_SAVE_ALL_CONTEXT, because the queue manager
    /// keeps no descriptors in memory.
    pub passed: Option<Box<Context>>,
    /// The message properties at the start of the data.
    pub properties: Properties,
}

/// The arguments of MQPUT1.
#[derive(Debug, Clone)]
pub struct Put1Request {
    /// The object descriptor of the queue.
    pub od: Mqod,
    /// The message descriptor.
    pub md: Mqmd,
    /// The put options.
    pub pmo: Mqpmo,
    /// The message data.
    pub body: Bytes,
    /// The context to pass on with MQPMO_PASS_*. See [`PutRequest::passed`].
    pub passed: Option<Box<Context>>,
    /// The message properties at the start of the data.
    pub properties: Properties,
}

/// The arguments of MQGET. Only the descriptor fields that select a message are included.
#[derive(Debug, Clone)]
pub struct GetRequest {
    /// The queue's handle.
    pub handle: i32,
    /// The descriptor's MsgId.
    pub msg_id: MsgId,
    /// The descriptor's CorrelId.
    pub correl_id: CorrelId,
    /// The descriptor's GroupId, or `GroupId::NONE` for a version 1 descriptor.
    pub group_id: GroupId,
    /// The descriptor's MsgSeqNumber, or 1 for a version 1 descriptor.
    pub msg_seq_number: i32,
    /// The descriptor's Offset, or 0 for a version 1 descriptor.
    pub offset: i32,
    /// The descriptor's version.
    pub md_version: i32,
    /// The get options.
    pub gmo: Mqgmo,
    /// The size of the application's buffer in bytes.
    pub buffer_length: u32,
}

impl GetRequest {
    /// Creates a request with no ids to match, so that only the options select the message.
    pub fn new(handle: i32, gmo: Mqgmo, buffer_length: u32) -> Self {
        let (msg_id, correl_id, group_id) = (MsgId::NONE, CorrelId::NONE, GroupId::NONE);
        Self {
            handle,
            msg_id,
            correl_id,
            group_id,
            msg_seq_number: 1,
            offset: 0,
            md_version: 2,
            gmo,
            buffer_length,
        }
    }
}

/// The arguments of MQSET.
#[derive(Debug, Clone)]
pub struct SetRequest {
    /// The queue's handle.
    pub handle: i32,
    /// The selectors of the attributes to set.
    pub selectors: Vec<i32>,
    /// The values of the integer attributes.
    pub integers: Vec<i32>,
    /// The concatenated values of the character attributes, each with its fixed length.
    pub characters: Bytes,
}

/// The identity and origin context of a message.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Context {
    /// The MQMD's UserIdentifier field.
    pub user_identifier: UserId,
    /// The MQMD's AccountingToken field.
    pub accounting_token: AccountingToken,
    /// The MQMD's ApplIdentityData field.
    pub appl_identity_data: Chars<32>,
    /// The MQMD's PutApplType field.
    pub put_appl_type: ApplType,
    /// The MQMD's PutApplName field.
    pub put_appl_name: ApplName,
    /// The MQMD's PutDate field.
    pub put_date: Chars<8>,
    /// The MQMD's PutTime field.
    pub put_time: Chars<8>,
    /// The MQMD's ApplOriginData field.
    pub appl_origin_data: Chars<4>,
}

impl Context {
    /// Copies the context fields of a descriptor.
    pub fn from_descriptor(md: &Mqmd) -> Self {
        Self {
            user_identifier: md.user_identifier,
            accounting_token: md.accounting_token,
            appl_identity_data: md.appl_identity_data,
            put_appl_type: md.put_appl_type,
            put_appl_name: md.put_appl_name,
            put_date: md.put_date,
            put_time: md.put_time,
            appl_origin_data: md.appl_origin_data,
        }
    }
}

/// An action that the caller must perform.
#[derive(Debug, Clone)]
pub enum Effect {
    /// Send the reply to a call.
    Answer {
        /// The connection that made the call.
        conn: ConnId,
        /// The call that this reply belongs to.
        call: CallId,
        /// The journal position that must be durable before the reply is sent, or `None` to send it
        /// immediately.
        needs: Option<Position>,
        /// The reply to send.
        reply: Reply,
    },
    /// Read the record of an expired message that requests a report, and pass it to
    /// `QueueManager::expired_read`. Emitted once per message.
    ReadExpired {
        /// The message's id in the store.
        id: Id,
        /// The location of the message's record.
        place: Location,
    },
    /// Start or stop a listener or a service.
    Run(Box<RunRequest>),
    /// Log a warning for the administrator.
    Warn(String),
    /// Connect a message channel to its partner, or stop it.
    Channel(Box<ChannelRequest>),
    /// Log an access that was refused with reason 2035.
    Refused(Box<AccessRefusal>),
    /// A message is available on a watched queue.
    Arrived {
        /// The name of the queue.
        queue: QName,
    },
}

/// The result of an MQI call.
#[derive(Debug, Clone)]
pub enum Reply {
    /// The result of a successful [`Verb::Connect`].
    Connected(Box<ConnectResponse>),
    /// The result of a successful [`Verb::Open`].
    Opened(Box<OpenResponse>),
    /// The result of a put that succeeded, possibly with a warning.
    Put(Box<PutResponse>),
    /// The result of a get that found a message.
    Got(Box<GetResult>),
    /// An intermediate result of a get that needs the message's records. The caller must read them and pass
    /// them to `QueueManager::record_read`, which emits the final reply.
    ReadFirst(Box<RecordReadRequest>),
    /// The result of a get that found no message.
    NotGot(Box<NoMessage>),
    /// The result of [`Verb::Inquire`].
    Inquired(Box<InquireResult>),
    /// The result of [`Verb::Reserve`].
    Reserved {
        /// The common prefix of the reserved ids. Its last two bytes are zero, and the client uses them as a
        /// counter.
        base: MsgId,
    },
    /// The result of any other verb, or of a failed call.
    Plain {
        /// The completion code.
        cc: CompCode,
        /// The reason code.
        reason: Reason,
    },
}

/// The result of MQCONN, which describes the queue manager.
#[derive(Debug, Clone)]
pub struct ConnectResponse {
    /// The queue manager's name.
    pub q_mgr: QMgrName,
    /// The queue manager's identifier (QMID).
    pub id: Chars<48>,
    /// The queue manager's character set.
    pub ccsid: Ccsid,
}

/// The result of MQOPEN.
#[derive(Debug, Clone)]
pub struct OpenResponse {
    /// The new handle.
    pub handle: i32,
    /// The object descriptor to return to the application.
    pub od: Mqod,
    /// The effective options. The queue's DEFREADA may set or override the read-ahead option.
    pub options: OpenOptions,
    /// The queue's put and get defaults, or `None` if the object is not a queue.
    pub defaults: Option<QueueDefaults>,
}

/// The attributes of a queue that clients act on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueDefaults {
    /// The default persistence (DEFPSIST).
    pub persistent: bool,
    /// The default put response (DEFPRESP): 1 synchronous, 2 asynchronous.
    pub put_response: i32,
    /// The property control (PROPCTL): 0 COMPAT, 1 NONE, 2 ALL, 3 FORCE, 4 V6COMPAT.
    pub property_control: i32,
}

/// Describes the message properties, which are stored as MQRFH2 headers at the start of the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Properties {
    /// The length of the headers in bytes, or 0 if there are no properties.
    pub length: u32,
    /// Whether any property name starts with `mcd.`, `jms.`, `usr.` or `mqext.`. PROPCTL(COMPAT) depends on
    /// this.
    pub compatible: bool,
}

impl Properties {
    /// Describes the properties of a message with this descriptor and data.
    #[doc(hidden)]
    pub fn from_message(md: &Mqmd, data: &Bytes) -> Self {
        let described = DataDescription::from_md(md);
        if md.format != FormatName::RF_HEADER_2 {
            let length = mq_wire::GatewayHeader::find(described, data).map_or(0, |header| header.length());
            return Self { length, compatible: false };
        }
        let (_, without) = mq_wire::without_properties(described, data);
        let length = u32::try_from(data.len() - without.len()).unwrap_or_default();
        let compatible = length > 0
            && mq_wire::deliver(PropertyControl::Compatibility, GetOptions::empty(), false, described, data)
                .is_ok_and(|(_, delivered)| delivered.len() == data.len());
        Self { length, compatible }
    }
}

/// A further segment of a reassembled message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentLocation {
    /// The segment's id in the store.
    pub id: Id,
    /// The location of the segment's record.
    pub place: Location,
    /// The length of the segment's data in bytes.
    pub body_length: u32,
}

/// The result of a successful put.
#[derive(Debug, Clone)]
pub struct PutResponse {
    /// The completion code: OK or warning.
    pub cc: CompCode,
    /// The reason for a warning.
    pub reason: Reason,
    /// The descriptor to return to the application, with its resolved and generated fields.
    pub md: Mqmd,
    /// The options to return to the application, with the resolved names.
    pub pmo: Mqpmo,
}

/// A message that a get found. The caller reads its descriptor and data at `place`. The fields of this struct
/// override the stored descriptor.
#[derive(Debug, Clone)]
pub struct GetResult {
    /// The completion code: OK, or warning if the data must be truncated. With reason 2079 the get succeeds
    /// anyway, and with 2080 the message stays on the queue.
    pub cc: CompCode,
    /// The reason for a warning.
    pub reason: Reason,
    /// The message's id in the store.
    pub id: Id,
    /// The location of the message's record.
    pub place: Location,
    /// The further segments, in order. Their data is appended to that of the first record.
    pub parts: Vec<SegmentLocation>,
    /// Whether this is a complete logical message that was put or stored in segments. See
    /// [`GetResult::amend`].
    pub whole: bool,
    /// The number of leading bytes not to deliver: the message properties and the header that contains them.
    pub skip: u32,
    /// The length of the MQMDE to prepend to the data for fields that a version 1 descriptor cannot hold: 72
    /// or 0.
    pub extension_length: u32,
    /// DataLength, even if the data is truncated. It includes the MQMDE and excludes the skipped bytes.
    pub body_length: u32,
    /// The number of data bytes that fit in the buffer.
    pub deliver_length: u32,
    /// The message's BackoutCount.
    pub backout_count: i32,
    /// The remaining lifetime in tenths of a second, or -1 if unlimited.
    pub expiry: i32,
    /// The options to return to the application.
    pub gmo: Mqgmo,
    /// The message token. It is unique and stable, and can be matched with MQMO_MATCH_MSG_TOKEN.
    pub token: MsgToken,
    /// The ids that the reader must verify in the descriptor. If they differ, it must call
    /// `QueueManager::handle_mismatch`.
    pub check: Option<Box<IdCheck>>,
    /// Whether this get removed the message from the queue. A browse or a get with reason 2080 does not.
    pub taken: bool,
    /// The handle of the get. If it was opened with MQOO_SAVE_ALL_CONTEXT, the caller must save the message's
    /// context.
    pub handle: i32,
    /// The message's attributes that are stored outside its index entry.
    pub(crate) extra_attributes: Option<Box<ExtraAttributes>>,
}

impl GetResult {
    /// Converts the stored descriptor into the one that the application receives.
    pub fn amend(&self, md: &mut Mqmd) {
        (md.backout_count, md.expiry) = (self.backout_count, self.expiry);
        if self.whole {
            // A reassembled message is its own first and last segment.
            md.msg_flags.insert(MessageFlags::SEGMENT | MessageFlags::LAST_SEGMENT);
        }
        if !self.parts.is_empty() {
            // The stored OriginalLength applies only to the first segment.
            md.original_length = -1;
        }
    }
}

/// The records that must be read before a get can complete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordReadRequest {
    /// The message's id in the store.
    pub id: Id,
    /// The location of the message's record.
    pub place: Location,
    /// The further segments, in order.
    pub parts: Vec<SegmentLocation>,
}

/// The ids that a get requested. They must be verified because the index matches only their hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdCheck {
    /// The required MsgId.
    pub msg_id: Option<MsgId>,
    /// The required CorrelId.
    pub correl_id: Option<CorrelId>,
}

impl IdCheck {
    /// Returns `true` if the descriptor has the required ids.
    pub fn matches(&self, md: &Mqmd) -> bool {
        self.msg_id.is_none_or(|id| id == md.msg_id) && self.correl_id.is_none_or(|id| id == md.correl_id)
    }
}

/// The result of a get that found no message.
#[derive(Debug, Clone)]
pub struct NoMessage {
    /// Reason 2033, or the reason that ended the wait: 2009, 2016, 2019, 2041, 2052, 2107, 2161, 2162
    /// or 2202.
    pub reason: Reason,
    /// The options to return to the application.
    pub gmo: Mqgmo,
}

/// The result of MQINQ.
#[derive(Debug, Clone)]
pub struct InquireResult {
    /// The completion code: OK, or warning with reason 2068.
    pub cc: CompCode,
    /// The reason for a warning.
    pub reason: Reason,
    /// The values of the integer attributes, in selector order.
    pub integers: Vec<i32>,
    /// The concatenated values of the character attributes, in selector order, each with its fixed length.
    pub characters: Bytes,
}
