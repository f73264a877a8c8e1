//! The commands that the core accepts, and the responses it sends to connections.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_wire::{Ccsid, ChannelName, Mqmd, Mqtm, QMgrName, QName, Reason, UserId};
use mqe::frame::{ErrorCode, Frame, MessageHead};
use mqe::{DeviceMessage, DeviceName, RequestId, Sequence, Uid};
use mqe_exits::ExitMessage;
use mqsc::{Display, Name, ObjectKind, Pattern};
use qmgr::{CallId, ConnId, DisplayCursor, Got, Holder, NotTriggered, TriggerExplanation, Verb};
use store::{BodyFile, BodyRef, Id, Position, Record, SnapshotTicket};
use tokio::sync::{mpsc, oneshot};

use super::channels::ChannelCommand;
use super::command_server::{Exchange, Shown};
use super::delivery::outbox::OutboxCommand;
use super::delivery::owed::OwedRecord;
use super::delivery::remote::{PreparedOutcome, RemoteBatch, RemoteState};
use super::storage::bodies::Records;
use super::storage::cold::ColdDone;
use super::storage::read_first::ReadRecord;
use crate::report::{Operation, OperationReport, StatusReport};

/// A command to the core.
#[derive(Debug)]
pub(crate) enum Command {
    /// An MQ client's connection asks to be served; its answers go to `out`.
    MqOpened { conn: ConnId, out: mpsc::UnboundedSender<ToMq> },
    /// The connection that was just opened uses TLS.
    MqSecured { conn: ConnId, session: Arc<qmgr::TlsSession> },
    /// A call of an MQ client.
    Mq { conn: ConnId, call: CallId, verb: Verb },
    /// What JMS adds to that.
    Jms(super::JmsCommand),
    /// A message that was given out has not the id that was asked for.
    MqMismatched { conn: ConnId, call: CallId, found: Box<qmgr::Mismatch> },
    /// The record of a message that a get has to know more of.
    RecordRead { conn: ConnId, call: CallId, read: ReadRecord },
    /// The record of a message that has expired.
    ExpiredRead { id: Id, read: ReadRecord },
    /// A message that was got cannot be read: in the unit of work it is not to die.
    MqUnreadable { conn: ConnId, ids: Vec<Id> },
    /// The MQ client's socket is gone, or it ended in order.
    MqClosed { conn: ConnId },
    /// What a channel allows.
    Channel { channel: ChannelName, answer: oneshot::Sender<Option<ChannelTerms>> },
    /// Of a message channel.
    MessageChannel(ChannelCommand),
    /// A device's connection asks to be served; what it is told goes to `out`.
    /// Boxed: a channel keeps room for dozens of its items, also while its connection is idle.
    DeviceOpened { conn: mqe::ConnId, out: mpsc::UnboundedSender<Box<ToDevice>> },
    /// A login, in any protocol.
    DeviceHello { conn: mqe::ConnId, login: Box<DeviceLogin> },
    /// Of an MQTT or HTTP device.
    Hosted(super::HostedCommand),
    /// A request of a device, all but its puts.
    Device { conn: mqe::ConnId, request: RequestId, frame: Frame },
    /// Puts of a device that arrived: which are new, so that exits look at them, and whose they are.
    DevicePutsArrived {
        conn: mqe::ConnId,
        puts: Vec<(RequestId, Sequence)>,
        answer: oneshot::Sender<Vec<Option<DeviceName>>>,
    },
    /// New puts of a device, behind the exits.
    DevicePuts { conn: mqe::ConnId, puts: Vec<DevicePut> },
    /// The device's socket is gone.
    DeviceClosed { conn: mqe::ConnId },
    /// A message that a device refused for good, read.
    Rejected { rejected: Box<RejectedMessage> },
    /// A message for which something is owed, read.
    Owed { owed: Box<OwedRecord> },
    /// Lock what comes next on a transmission queue.
    Lock {
        queue: QName,
        /// And of all transmission queues with such names.
        further: Arc<[Pattern]>,
        holder: Holder,
        limits: BatchLimits,
        answer: oneshot::Sender<Result<Vec<LockedBody>, Reason>>,
    },
    /// A listener, a service or a channel initiator runs, or has ended.
    Runs { kind: ObjectKind, name: Name, process: Option<u32> },
    /// Start what starts with the queue manager.
    StartWithQueueManager,
    /// Start the channel that a trigger message is for.
    StartTriggered { message: Box<Mqtm>, answer: oneshot::Sender<Result<Name, NotTriggered>> },
    /// Give back all that somebody has locked.
    Unlock { holder: Holder },
    /// Transfers locked messages in one unit, in order, up to the first that is refused. The rest stay locked.
    HandOver { holder: Holder, deliveries: VecDeque<HandOver>, answer: oneshot::Sender<HandedOver> },
    /// What the journal knows of a remote source.
    RemoteState { source: String, answer: oneshot::Sender<RemoteState> },
    /// A remote source begins, with this number in its sync message.
    RemoteBegin { source: String, q_mgr_id: String, number: u64, answer: oneshot::Sender<Position> },
    /// Write a batch of a remote source, durable and invisible.
    RemotePrepare { batch: Box<RemoteBatch>, answer: oneshot::Sender<PreparedOutcome> },
    /// Make a batch visible, or undo it.
    RemoteDecide { source: String, number: u64, committed: bool, answer: oneshot::Sender<Position> },
    /// Of a link between gateways.
    Peer(super::PeerCommand),
    /// Of the task of an outbox.
    Outbox { command: OutboxCommand },
    /// Go on with another configuration.
    Reconfigure {
        new: Box<super::Reconfiguration>,
        answer: oneshot::Sender<(Result<Vec<String>, String>, Position)>,
    },
    /// Run commands of a script, up to one whose outcome ends it.
    Script {
        commands: Vec<mqsc::Command>,
        ends: fn(&mqsc::Outcome) -> bool,
        answer: oneshot::Sender<(Vec<mqsc::Outcome>, Position)>,
    },
    /// Run a command of an administrator.
    Mqsc { command: Box<mqsc::Command>, answer: oneshot::Sender<MqscResult> },
    /// Run a command of somebody who may do what the authority records say.
    MqscAs { user: UserId, command: Box<mqsc::Command>, answer: oneshot::Sender<MqscResult> },
    /// One step of a DISPLAY, with what its user may see; without one with everything.
    Show {
        display: Arc<Display>,
        user: Option<UserId>,
        after: Option<DisplayCursor>,
        answer: oneshot::Sender<Shown>,
    },
    /// Lock what comes next on a queue, this once; without a queue the next commands in messages, and none while the command server
    /// is stopped.
    LockNext {
        queue: Option<QName>,
        holder: Holder,
        limits: BatchLimits,
        answer: oneshot::Sender<Result<Vec<LockedBody>, Reason>>,
    },
    /// Take locked messages and put others instead, in one unit.
    Exchange { exchange: Box<Exchange>, answer: oneshot::Sender<Result<Position, Reason>> },
    /// What came of a job on entries that are not in memory.
    Cold(ColdDone),
    /// A stored message cannot be read.
    Damaged { id: Id, what: String },
    /// The core's part of the status.
    Status { answer: oneshot::Sender<StatusReport> },
    /// Reads something from the core: see [`super::CoreHandle::query`].
    Query(Query),
    /// A copy of the store as it is: its files can be had from the ticket, outside of the core.
    Snapshot { answer: oneshot::Sender<SnapshotTicket> },
    /// An operator looks at devices or their messages.
    Inspect(super::Inspection),
    /// Records that the service has run since this time, and returns all such periods.
    RecordUptime { started_ms: u64, answer: oneshot::Sender<super::Uptime> },
    /// Something that an operator wants done with devices; when the position is durable it is.
    Operate { operation: Operation, answer: oneshot::Sender<Result<(OperationReport, Position), String>> },
    /// What the next message on a queue would trigger.
    ExplainTrigger { queue: QName, answer: oneshot::Sender<Result<TriggerExplanation, Reason>> },
    /// The service stops: waiting gets and long polls end, nothing new begins.
    Quiesce,
    /// The grace is over: every call of an MQ client that is still open ends, and so does every further one.
    Stopping,
    /// The last command: everything is handed over and durable, the store is closed.
    Stop,
}

/// What a server-connection channel allows.
#[derive(Debug, Clone)]
pub(crate) struct ChannelTerms {
    /// For its exits and KAINT.
    pub(crate) attributes: mqsc::Attributes,
    pub(crate) max_msg_length: u32,
    pub(crate) heartbeat_s: u32,
    /// SHARECNV.
    pub(crate) conversations: u32,
    /// MAXINST, and MAXINSTC for one address.
    pub(crate) instances_max: u32,
    pub(crate) instances_of_client_max: u32,
    /// DISCINT; 0 is never.
    pub(crate) idle_s: u32,
    /// STOP CHANNEL: it takes nobody until it is started.
    pub(crate) stopped: bool,
    /// CCSID of the queue manager.
    pub(crate) ccsid: Ccsid,
    /// What a client waits for the answer to a wrong password (FAILDLAY).
    pub(crate) fail_delay: Duration,
}

impl ChannelTerms {
    /// The terms of a connection through the admin listener, which uses no channel definition.
    pub(crate) fn for_admin() -> Self {
        Self {
            attributes: mqsc::Attributes::new(),
            max_msg_length: super::turn::MAX_MSG_LENGTH,
            heartbeat_s: 300,
            conversations: 0,
            instances_max: u32::MAX,
            instances_of_client_max: u32::MAX,
            idle_s: 0,
            stopped: false,
            ccsid: Ccsid::UTF_8,
            fail_delay: Duration::ZERO,
        }
    }
}

/// An answer to an MQ client. It leaves when `needs` is durable.
#[derive(Debug)]
pub(crate) struct ToMq {
    pub(crate) call: CallId,
    pub(crate) needs: Option<Position>,
    pub(crate) reply: MqReply,
}

/// What an MQ client is told.
#[derive(Debug)]
pub(crate) enum MqReply {
    /// All there is to say.
    Plain(qmgr::Reply),
    /// A message; its descriptor and data are to be read.
    Got(Box<Got>, Records),
}

/// Something for a device. It leaves behind what was said before, when what it needs is durable.
#[derive(Debug)]
pub(crate) enum ToDevice {
    /// A frame.
    Frame { needs: Option<Position>, request: RequestId, frame: Frame },
    /// A message; envelope and payload are to be read.
    Message { needs: Position, request: RequestId, head: MessageHead, body: BodyRef, bytes: u32 },
    /// In place of WELCOME: a hosted session is open.
    Joined { needs: Option<Position>, joined: Box<mqe::area::Joined>, topics: Arc<super::TopicRules> },
    /// The end of the connection.
    Close { why: ErrorCode },
}

/// A HELLO, with what the transport knows of who says it.
#[derive(Debug)]
pub(crate) struct DeviceLogin {
    pub(crate) request: RequestId,
    pub(crate) id: mqe::DeviceId,
    pub(crate) hello: mqe::frame::Hello,
    pub(crate) caller: mqe::area::Caller,
    /// The terms of a hosted session.
    pub(crate) join: Option<Box<mqe::area::Join>>,
}

/// What MQTT adds to a put.
#[derive(Debug, Clone, Default)]
pub(crate) struct PutTerms {
    /// The QoS 2 packet id that it holds.
    pub(crate) claim: Option<(u16, mqe::area::Claim)>,
    /// Correlation data to keep for its reply.
    pub(crate) correlation: Option<Bytes>,
    /// For a device that cannot be told of a refusal: the dead letter to write instead.
    pub(crate) letter: Option<Box<DevicePutBody>>,
    /// Whether a put that is not permitted is refused without that dead letter.
    pub(crate) no_letter_if_forbidden: bool,
    /// Whether a refusal ends the session, because the device's protocol has no other way to report it.
    pub(crate) refusal_closes: bool,
}

/// A put of a device that came through the exits.
#[derive(Debug)]
pub(crate) struct DevicePut {
    pub(crate) request: RequestId,
    pub(crate) sequence: Sequence,
    pub(crate) device: DeviceName,
    /// What is put, or why it is refused.
    pub(crate) body: Result<DevicePutBody, Reason>,
    pub(crate) terms: PutTerms,
}

/// What a device puts, and where to.
#[derive(Debug, Clone)]
pub(crate) struct DevicePutBody {
    pub(crate) queue: QName,
    /// Blank: the embedded queue manager.
    pub(crate) q_mgr: QMgrName,
    /// The reply token that the message names, and the device's queue that it stands for.
    pub(crate) token: Option<(QName, QName)>,
    pub(crate) message: DeviceMessage,
}

/// A message that a device refused for good.
#[derive(Debug)]
pub(crate) struct RejectedMessage {
    pub(crate) device: DeviceName,
    pub(crate) uid: Uid,
    pub(crate) reason: Reason,
    pub(crate) record: Record,
}

/// A locked message.
#[derive(Debug)]
pub(crate) struct LockedBody {
    pub(crate) body: BodyRef,
    /// Bytes of its data.
    pub(crate) length: usize,
    /// Wall clock milliseconds at which it expires; 0 is never.
    pub(crate) expiry_ms: u64,
}

/// A message that a source has taken, and where it goes.
#[derive(Debug, Clone)]
pub(crate) struct HandOver {
    pub(crate) key: TakenKey,
    /// The message as it lay on the transmission queue, for a dead letter.
    pub(crate) original: ExitMessage,
    /// The file that holds the end of it, if one does.
    pub(crate) file: Option<BodyFile>,
    pub(crate) delivery: Delivery,
}

/// Names a message while its source has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TakenKey(pub(crate) u64);

/// Where a message goes.
#[derive(Debug, Clone)]
pub(crate) enum Delivery {
    /// To a device.
    Device { device: DeviceName, message: Box<DeviceMessage> },
    /// To the park area, until the device is known.
    Park { device: DeviceName, message: Box<DeviceMessage>, why: String },
    /// To the outbox of a source: a dead letter that is retried.
    Outbox { source: String, message: Box<DeviceMessage> },
    /// To a queue of the gateway itself, or to where a reply token leads.
    Queue { message: Box<DeviceMessage> },
    /// Nowhere as it is: always refused, so that the undelivered rule decides.
    Undeliverable { reason: Reason, why: String },
    /// To the dead-letter queue, as far as its report options do not say otherwise.
    DeadLetter(Reason),
    /// Nowhere; the exception report that it asks for says why.
    Discard(Reason),
}

/// A dead letter before its header is made.
#[derive(Debug)]
pub(crate) struct DeadLetter {
    pub(crate) reason: Reason,
    /// The queue it was meant for.
    pub(crate) queue: QName,
    /// The queue manager it was meant for.
    pub(crate) q_mgr: QMgrName,
    /// The message's own descriptor.
    pub(crate) md: Mqmd,
    pub(crate) body: Bytes,
    /// The file that holds the end of it, if one does.
    pub(crate) file: Option<BodyFile>,
}

/// What became of a batch.
#[derive(Debug, Default)]
pub(crate) struct HandedOver {
    pub(crate) moved: u64,
    pub(crate) parked: u64,
    pub(crate) dead_lettered: u64,
    pub(crate) discarded: u64,
    /// What was refused, and still is where it was; in order.
    pub(crate) refused: Vec<Refused>,
    /// All that was not moved, in order: what was refused, and what waits behind it.
    pub(crate) left: VecDeque<HandOver>,
    /// When this is on disk, the rest has happened.
    pub(crate) needs: Position,
}

/// A message that was not taken where it was to go.
#[derive(Debug, Clone)]
pub(crate) struct Refused {
    pub(crate) key: TakenKey,
    pub(crate) reason: Reason,
    pub(crate) why: String,
    /// It may be taken later without anybody doing anything.
    pub(crate) temporary: bool,
    pub(crate) by: RefusedBy,
}

/// Who refused it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RefusedBy {
    /// The device's sub-queue, or a queue of the gateway.
    Destination,
    /// The park area.
    Park,
    /// The dead-letter queue.
    DeadLetterQueue,
    /// The reply-to queue and the dead-letter queue, which refused the exception report of a message that was to be discarded.
    ReportQueues,
}

/// What became of a command of a script, and the position at which it is durable.
#[derive(Debug)]
pub(crate) struct MqscResult {
    pub(crate) outcome: mqsc::Outcome,
    pub(crate) needs: Option<Position>,
}

/// How much a batch may hold.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchLimits {
    pub(crate) messages_max: usize,
    pub(crate) bytes_max: usize,
}

/// A function that reads the core's state and sends its result itself.
pub(crate) struct Query(pub(super) Box<dyn FnOnce(&super::Core) + Send + Sync>);

impl std::fmt::Debug for Query {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Query")
    }
}
