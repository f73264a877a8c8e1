//! The commands that the core accepts, and the responses it sends to connections.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_wire::{Ccsid, Mqmd, QMgrName, QName, Reason};
use mqe::frame::{ErrorCode, Frame, MessageHead};
use mqe::{DeviceMessage, DeviceName, RequestId, Sequence, Uid};
use mqe_exits::ExitMessage;
use qmgr::{CallId, GetResult};
use store::{BodyFile, BodyRef, Id, Position, Record, SharedBody};

use super::channels::ChannelCommand;
use super::delivery::outbox::OutboxCommand;
use super::event_loop::Turn;
use super::storage::bodies::MessageRecords;
use super::storage::offload::LoadResult;
use super::{
    AdminCommand, Core, DeviceCommand, EmittedPut, MqCommand, ObjectCommand, OperationResult, SourceCommand,
    StateUse,
};
use crate::settings::QueueAddress;

/// A command to the core.
#[derive(Debug)]
pub(crate) enum Command {
    Mq(MqCommand),
    Device(DeviceCommand),
    Source(SourceCommand),
    Object(ObjectCommand),
    Admin(AdminCommand),
    /// A JMS extension to the MQI calls.
    Jms(super::JmsCommand),
    /// A command from a message channel.
    MessageChannel(ChannelCommand),
    /// A command for an MQTT or HTTP device.
    Session(super::SessionCommand),
    /// A command from a link between gateways.
    Peer(super::PeerCommand),
    /// A command from an outbox task.
    Outbox {
        command: OutboxCommand,
    },
    /// The result of a job that loads offloaded queues.
    LoadResult(LoadResult),
    /// Reports that a stored message is unreadable.
    Damaged {
        id: Id,
        description: String,
    },
    /// An operator's query about devices or their messages.
    Inspect(super::InspectCommand),
    /// Begins shutdown: new connections are refused, and calls with a FAIL_IF_QUIESCING option fail,
    /// including waiting gets.
    Quiesce,
    /// Ends the grace period: all waiting gets fail, as does every later MQ client call except MQDISC.
    Stopping,
    /// The last command. The core submits its batch and exits, and the store is then synced and closed.
    Stop,
}

/// The settings of a server-connection channel.
#[derive(Debug, Clone)]
pub(crate) struct ChannelSettings {
    /// All channel attributes, used for the exits and KAINT.
    pub(crate) attributes: mqsc::Attributes,
    pub(crate) max_msg_length: u32,
    pub(crate) heartbeat_s: u32,
    /// The maximum number of conversations on one socket (SHARECNV).
    pub(crate) conversations: u32,
    /// The maximum number of instances (MAXINST). `instances_per_client_max` is the limit for one address
    /// (MAXINSTC).
    pub(crate) instances_max: u32,
    pub(crate) instances_per_client_max: u32,
    /// The idle timeout (DISCINT), or 0 for none.
    pub(crate) idle_s: u32,
    /// Whether STOP CHANNEL is in effect, so that connections are refused.
    pub(crate) stopped: bool,
    /// The queue manager's CCSID.
    pub(crate) ccsid: Ccsid,
    /// The delay before the response to an incorrect password (FAILDLAY).
    pub(crate) fail_delay: Duration,
}

impl ChannelSettings {
    /// Returns the settings for a connection through the admin listener, which uses no channel definition.
    pub(crate) fn for_admin() -> Self {
        Self {
            attributes: mqsc::Attributes::new(),
            max_msg_length: super::event_loop::MAX_MSG_LENGTH,
            heartbeat_s: 300,
            conversations: 0,
            instances_max: u32::MAX,
            instances_per_client_max: u32::MAX,
            idle_s: 0,
            stopped: false,
            ccsid: Ccsid::UTF_8,
            fail_delay: Duration::ZERO,
        }
    }
}

/// A response to an MQ client. It must not be sent until `after_durable` is durable.
#[derive(Debug)]
pub(crate) struct MqResponse {
    pub(crate) call: CallId,
    pub(crate) after_durable: Option<Position>,
    pub(crate) reply: MqReply,
}

/// The content of a response to an MQ client.
#[derive(Debug)]
pub(crate) enum MqReply {
    /// A response that needs no read from the store.
    Plain(qmgr::Reply),
    /// A retrieved message, whose descriptor and data must still be read.
    Message(Box<GetResult>, MessageRecords),
}

/// Output for a device. Items are sent in order, each once the position that it depends on is durable.
#[derive(Debug)]
pub(crate) enum DeviceOutput {
    /// A frame that needs no read from the store.
    Frame { after_durable: Option<Position>, request: RequestId, frame: Frame },
    /// A message, whose envelope and payload must still be read.
    Message {
        after_durable: Position,
        request: RequestId,
        head: MessageHead,
        body: BodyRef,
        bytes: u32,
        /// Whether the device gets the payload in ranges, so that it must not be read as a whole.
        is_download: bool,
    },
    /// The limits of the device's class, before WELCOME and after a reload. Sent only if they are not the present ones.
    Rules(super::TransferRules),
    /// The messages that an MQTT connection must check against its subscriptions. Precedes the END of `request`.
    Candidates { request: RequestId, candidates: Vec<Candidate> },
    /// The session of an MQTT or HTTP device has opened. Sent instead of WELCOME.
    SessionOpened {
        after_durable: Option<Position>,
        joined: Box<mqe::area::SessionSnapshot>,
        topics: Arc<super::TopicRules>,
    },
    /// Closes the connection.
    Close { code: ErrorCode },
}

/// A waiting message, and the size of its envelope and payload.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) body: BodyRef,
    pub(crate) bytes: usize,
}

/// A HELLO, with the transport's information about the sender.
#[derive(Debug)]
pub(crate) struct DeviceLogin {
    pub(crate) request: RequestId,
    pub(crate) id: mqe::DeviceId,
    pub(crate) hello: mqe::frame::Hello,
    pub(crate) caller: mqe::area::LoginClientInfo,
    /// The session parameters of an MQTT or HTTP device.
    pub(crate) join: Option<Box<mqe::area::SessionParams>>,
    /// Set only for MQTT, whose clean start discards a session.
    pub(crate) order: Option<super::LoginOrder>,
}

/// The options of a put, most of which are specific to MQTT.
#[derive(Debug, Clone, Default)]
pub(crate) struct DevicePutOptions {
    /// The QoS 2 packet id that the put reserves, for duplicate detection.
    pub(crate) packet_id_claim: Option<(u16, mqe::area::PacketIdClaim)>,
    /// The correlation data to keep for the reply.
    pub(crate) correlation: Option<Bytes>,
    /// Whether a refused put becomes a dead letter, because its device cannot be notified of the refusal.
    pub(crate) dead_letter_on_refusal: bool,
    /// The message for a dead letter, if the put was refused before it reached the core.
    pub(crate) refused_body: Option<Box<DevicePutBody>>,
    /// Whether an unauthorised put is refused without a dead letter.
    pub(crate) no_dead_letter_if_forbidden: bool,
    /// Whether a refusal ends the session, because the device's protocol has no other way to report it.
    pub(crate) close_on_refusal: bool,
    /// A digest of the put as the device sent it, by which a repetition is recognised.
    pub(crate) fingerprint: u32,
    /// Whether an operator has asked for a dead letter in place of a further wait.
    pub(crate) is_set_aside: bool,
    pub(crate) exits: ExitEffects,
}

/// What the exits did with a device's put, apart from changing it.
#[derive(Debug, Clone, Default)]
pub(crate) struct ExitEffects {
    /// Whether the exits did not see the put, because they held an earlier one.
    pub(crate) is_behind_held: bool,
    /// Whether the put is accepted without being delivered.
    pub(crate) is_discarded: bool,
    /// The further messages, which are accepted or refused with the put.
    pub(crate) emitted: Vec<DevicePutBody>,
    /// The destination of the emitted message for which the put was refused.
    pub(crate) refused_emitted: Option<QueueAddress>,
    /// The delay after which the device should repeat the put.
    pub(crate) retry_after: Duration,
    /// The explanation of a refusal or retry, for a dead letter.
    pub(crate) explanation: Option<String>,
    pub(crate) state: Option<Arc<StateUse>>,
}

/// A device's put that has run through the exits.
#[derive(Debug)]
pub(crate) struct DevicePut {
    pub(crate) request: RequestId,
    pub(crate) sequence: Sequence,
    pub(crate) device: DeviceName,
    /// The message to put, or the reason why it is refused.
    pub(crate) body: Result<DevicePutBody, Reason>,
    pub(crate) options: DevicePutOptions,
}

/// The message and destination of a device's put.
#[derive(Debug, Clone)]
pub(crate) struct DevicePutBody {
    pub(crate) queue: QName,
    /// The destination queue manager. Blank means the embedded one.
    pub(crate) q_mgr: QMgrName,
    /// The reply token in the message, and the device queue that it maps to.
    pub(crate) token: Option<(QName, QName)>,
    /// For an emitted message, the `may_emit` of the exit's section.
    pub(crate) may_emit: Option<Arc<[String]>>,
    pub(crate) message: DeviceMessage,
}

/// A message that a device rejected permanently.
#[derive(Debug)]
pub(crate) struct RejectedMessage {
    pub(crate) device: DeviceName,
    pub(crate) uid: Uid,
    pub(crate) reason: Reason,
    pub(crate) record: Record,
}

/// A reference to the body of a locked message.
#[derive(Debug)]
pub(crate) struct LockedBody {
    pub(crate) body: BodyRef,
    /// The length of the data, in bytes.
    pub(crate) length: usize,
    /// The expiry time in wall-clock milliseconds, or 0 for none.
    pub(crate) expiry_ms: u64,
}

/// A message from a source, with its destination.
#[derive(Debug, Clone)]
pub(crate) struct Transfer {
    pub(crate) key: MessageKey,
    /// The message as it was on the transmission queue or as it was emitted, for use in a dead letter.
    pub(crate) original: ExitMessage,
    /// The body file that holds the tail of the data, if any.
    pub(crate) file: Option<BodyFile>,
    /// The data as the store has it, which the message's next record can share.
    pub(crate) shared_body: Option<SharedBody>,
    pub(crate) delivery: Delivery,
    /// The device that the message was for, which an exception report names.
    pub(crate) reporter: Option<QMgrName>,
    /// The explanation of the exit that refused the message.
    pub(crate) explanation: Option<String>,
    /// The original, if the exits have changed more than its address and a hub will pass it to a member.
    pub(crate) before_exits: Option<Box<DeviceMessage>>,
    /// The exits' use of their state. That for emitted messages is part of their original's.
    pub(crate) state: Option<Arc<StateUse>>,
}

/// Identifies a message while its source is processing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct MessageKey {
    /// Identifies the message on the transmission queue.
    pub(crate) id: u64,
    /// 0 for that message, and from 1 for those that exits emitted for it.
    pub(crate) part: u32,
}

impl MessageKey {
    pub(crate) fn new(id: u64) -> Self {
        Self { id, part: 0 }
    }
}

/// The destination of a message.
#[derive(Debug, Clone)]
pub(crate) enum Delivery {
    /// Stores the message for a device.
    Device { device: DeviceName, message: Box<DeviceMessage> },
    /// Parks the message until the device is known.
    Park { device: DeviceName, message: Box<DeviceMessage>, reason: Reason, detail: String },
    /// Adds a retried dead letter to a source's outbox.
    Outbox { source: String, message: Box<DeviceMessage> },
    /// Puts the message to one of the gateway's own queues, or to the target of a reply token.
    Queue { message: Box<DeviceMessage> },
    /// Puts an emitted message to a queue manager.
    Emitted(Box<EmittedPut>),
    /// The message has no valid destination. It is always refused, so that the configured rule for
    /// undelivered messages applies.
    Undeliverable { reason: Reason, detail: String },
    /// Puts the message to the dead-letter queue, unless its report options ask to discard it.
    DeadLetter(Reason),
    /// Discards the message. If it requests an exception report, the report carries this reason.
    Discard(Reason),
    /// Discards the message without a report, because an exit has dropped it on purpose.
    DiscardedByExit,
}

/// The content of a dead letter, before its MQDLH is added.
#[derive(Debug, Clone)]
pub(crate) struct DeadLetter {
    pub(crate) reason: Reason,
    /// The original destination queue.
    pub(crate) queue: QName,
    /// The original destination queue manager.
    pub(crate) q_mgr: QMgrName,
    /// The message's own descriptor.
    pub(crate) md: Mqmd,
    pub(crate) body: Bytes,
    /// The body file that holds the tail of the data, if any.
    pub(crate) file: Option<BodyFile>,
    /// The explanation of the exit that refused the message.
    pub(crate) explanation: Option<String>,
}

/// The result of transferring a batch.
#[derive(Debug, Default)]
pub(crate) struct TransferResult {
    pub(crate) moved: u64,
    pub(crate) parked: u64,
    pub(crate) dead_lettered: u64,
    pub(crate) discarded: u64,
    /// The refused messages, in order. They remain on the transmission queue.
    pub(crate) refused: Vec<RefusedMessage>,
    /// The message whose exits must run again, because the state that they used has changed. None is refused then.
    pub(crate) outdated: Option<MessageKey>,
    /// The messages that were not transferred, in order: the refused ones and those blocked by them.
    pub(crate) remaining: VecDeque<Transfer>,
    /// The position at which the transfers are durable.
    pub(crate) after_durable: Position,
}

/// A message that its destination refused.
#[derive(Debug, Clone)]
pub(crate) struct RefusedMessage {
    pub(crate) key: MessageKey,
    pub(crate) reason: Reason,
    pub(crate) detail: String,
    /// Whether a retry may succeed without intervention.
    pub(crate) temporary: bool,
    pub(crate) refused_by: RefusalSource,
}

/// The destination that refused a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RefusalSource {
    /// The device's queue, or one of the gateway's own queues.
    Destination,
    Park,
    DeadLetterQueue,
    /// The reply-to queue and the dead-letter queue, which refused the exception report of a message that was
    /// to be discarded.
    ReportQueues,
}

/// The outcome of an MQSC command, and the position at which it is durable.
#[derive(Debug)]
pub(crate) struct MqscResult {
    pub(crate) outcome: mqsc::Outcome,
    pub(crate) after_durable: Option<Position>,
}

/// The size limits of a batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchLimits {
    pub(crate) messages_max: usize,
    pub(crate) bytes_max: usize,
}

/// A function that reads the core's state and sends the result to its caller.
pub(crate) struct StateQuery(pub(super) Box<dyn FnOnce(&Core) + Send + Sync>);

impl std::fmt::Debug for StateQuery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Query")
    }
}

/// A function that performs an operator's operation on the core's state.
pub(crate) struct StateMutation(pub(super) Box<StateMutationFn>);

type StateMutationFn = dyn FnOnce(&mut Core, &mut Turn) -> OperationResult + Send + Sync;

impl StateMutation {
    pub(crate) fn new(
        change: impl FnOnce(&mut Core, &mut Turn) -> OperationResult + Send + Sync + 'static,
    ) -> Self {
        Self(Box::new(change))
    }
}

/// A function that changes the core's state and sends the result to its caller.
pub(crate) struct StateUpdate(pub(super) Box<StateUpdateFn>);

type StateUpdateFn = dyn FnOnce(&mut Core, &mut Turn) + Send + Sync;

impl std::fmt::Debug for StateUpdate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Change")
    }
}
