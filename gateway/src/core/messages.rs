//! The messages that sources and devices pass to the core, and the results that they get.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mq_wire::{MsgId, QMgrName, QName, Reason};
use mqe::area::{EnqueueError, Intake};
use mqe::{DeviceMessage, DeviceName, RequestId, Sequence};
use mqe_exits::ExitMessage;
use store::{BodyFile, Position, SharedBody};

use crate::core::exit_state::StateUse;
use crate::core::segments::{Segment, SegmentUse};
use crate::core::undelivered::letter::DeadLetter;
use crate::core::undelivered::policy::{Cause, RefusalSource};
use crate::refusal::RefusedBy;
use crate::settings::QueueAddress;

/// The options of a put, most of which are specific to MQTT.
#[derive(Debug, Clone, Default)]
pub(crate) struct DevicePutOptions {
    /// The QoS 2 packet id that the put reserves, for duplicate detection.
    pub(crate) packet_id_claim: Option<(u16, mqe::area::PacketIdClaim)>,
    /// The correlation data to keep for the reply.
    pub(crate) correlation: Option<Bytes>,
    /// Whether a refused put becomes a dead letter, because its device cannot be notified of the refusal.
    pub(crate) dead_letter_on_refusal: bool,
    /// The message before the exits, for a dead letter. It is set if they have refused it, or if a refusal would undo their work.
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

/// The effects of the exits on a device's put, other than changes to the message.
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
    /// Set for a segment, and for a message that was joined from segments.
    pub(crate) segments: Option<Box<SegmentUse>>,
}

impl Transfer {
    /// Returns how a message from a transmission queue enters. A letter that a handler has put is as old as one that an operator
    /// retries. Only a new put has its options checked against its address, so a letter that failed that check counts as one.
    pub(super) fn intake(&self) -> Intake {
        match self.original.earlier_attempt() {
            Some(earlier) if earlier.reason != Reason::PROPERTY_TYPE_ERROR => Intake::Retry,
            _ => Intake::Deliver,
        }
    }

    /// Returns the MsgId that the application knows.
    pub(super) fn msg_id(&self) -> MsgId {
        self.original.xqh().map_or(self.original.descriptor().msg_id, |header| header.msg_desc.msg_id)
    }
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
    /// Stores a due message for a member's device that has refused it, because it has nowhere else to wait.
    Overflow { device: DeviceName, message: Box<DeviceMessage> },
    /// Parks the message until the device is known.
    Park { device: DeviceName, message: Box<DeviceMessage>, reason: Reason, detail: String },
    /// Stores a segment until the rest of its message has arrived.
    Segment(Box<Segment>),
    /// Adds a retried dead letter to a source's outbox.
    Outbox { source: String, message: Box<DeviceMessage> },
    /// Puts the message to one of the gateway's own queues, or to the target of a reply token.
    Queue { message: Box<DeviceMessage> },
    /// Puts an emitted message to a queue manager.
    Emitted(Box<EmittedPut>),
    /// Forwards the retried dead letter of a device's put, which has passed the exits only now.
    DevicePut {
        device: DeviceName,
        body: Box<DevicePutBody>,
        /// Whether it goes where its letter or the operator said. Otherwise it needs the device's rights.
        is_authorised: bool,
    },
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

impl Delivery {
    /// Returns the device or group that it stores or parks the message for.
    pub(crate) fn recipient(&self) -> Option<DeviceName> {
        match *self {
            Self::Device { device, .. } | Self::Park { device, .. } => Some(device),
            _ => None,
        }
    }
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
    /// Whether any message was held behind a scheduled one.
    pub(crate) has_followers: bool,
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

/// A message that an exit has addressed to the embedded queue manager or to that of a source.
#[derive(Debug, Clone)]
pub(crate) struct EmittedPut {
    pub(crate) q_mgr: QMgrName,
    pub(crate) message: DeviceMessage,
    /// The `may_emit` of the exit's section.
    pub(crate) may_emit: Option<Arc<[String]>>,
}

/// The outcome for a transferred message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disposition {
    Moved,
    Parked,
    DeadLettered,
    Discarded,
}

impl Disposition {
    /// Returns `DeadLettered`, or `Discarded` if the message's report options ask for that.
    pub(super) fn for_dead_letter(letter: &DeadLetter) -> Self {
        if letter.is_discarded() { Self::Discarded } else { Self::DeadLettered }
    }
}

/// The reason why a message was refused.
#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) reason: Reason,
    pub(super) detail: String,
    pub(super) temporary: bool,
    refused_by: RefusalSource,
}

impl Refusal {
    pub(super) fn from_undelivered(undelivered: &EnqueueError, refused_by: RefusalSource) -> Self {
        let temporary = RefusedBy::DeviceStore(undelivered).is_temporary();
        Self { reason: undelivered.reason(), detail: undelivered.to_string(), temporary, refused_by }
    }

    pub(super) fn from_reason(reason: Reason, context: &str, refused_by: RefusalSource) -> Self {
        let detail = format!("{context}: {reason}: {}", reason.meaning().unwrap_or("see the reason code"));
        Self { reason, detail, temporary: RefusedBy::Gateway(reason).is_temporary(), refused_by }
    }

    /// Returns the permanent refusal for a message that has no valid destination.
    pub(super) fn undeliverable(reason: Reason, detail: &str) -> Self {
        Self { reason, detail: detail.to_owned(), temporary: false, refused_by: RefusalSource::Destination }
    }

    pub(super) fn cause(&self) -> Cause {
        Cause { is_temporary: self.temporary, ..Cause::new(RefusedBy::Gateway(self.reason), self.refused_by) }
    }

    pub(super) fn for_message(self, key: MessageKey) -> RefusedMessage {
        let Self { reason, detail, temporary, refused_by } = self;
        RefusedMessage { key, reason, detail, temporary, refused_by }
    }
}

impl TransferResult {
    pub(super) fn count(&mut self, disposition: Disposition) {
        match disposition {
            Disposition::Moved => self.moved += 1,
            Disposition::Parked => self.parked += 1,
            Disposition::DeadLettered => self.dead_lettered += 1,
            Disposition::Discarded => self.discarded += 1,
        }
    }
}

impl RefusedMessage {
    pub(crate) fn cause(&self) -> Cause {
        Cause { is_temporary: self.temporary, ..Cause::new(RefusedBy::Gateway(self.reason), self.refused_by) }
    }
}
