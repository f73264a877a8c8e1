//! The conditions for generating a trigger message. Triggering and `explain-trigger` use the same checks, so
//! they cannot disagree.

use std::time::{Duration, Instant};

use mq_wire::QName;
use mqsc::{Attribute, Attributes, Keyword, Name, Namespace, ObjectKind};

use crate::manager::QueueManager;
use crate::object::Definition;
use crate::queue::QueueObject;

/// The trigger type (TRIGTYPE).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TriggerType {
    None,
    First,
    Every,
    Depth,
}

/// The trigger attributes of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TriggerAttributes {
    pub(crate) on: bool,
    pub(crate) kind: TriggerType,
    pub(crate) priority: u8,
    pub(crate) depth: u64,
    pub(crate) init_q: QName,
    pub(crate) process: Name,
}

impl TriggerAttributes {
    pub(crate) fn from_attributes(attributes: &Attributes) -> Self {
        let name = |attribute| QName::from(attributes.name(attribute).unwrap_or_default());
        Self {
            on: attributes.flag(Attribute::TRIGGER).unwrap_or_default(),
            kind: match attributes.keyword(Attribute::TRIGTYPE) {
                Some(Keyword::FIRST) => TriggerType::First,
                Some(Keyword::EVERY) => TriggerType::Every,
                Some(Keyword::DEPTH) => TriggerType::Depth,
                _ => TriggerType::None,
            },
            priority: attributes.int(Attribute::TRIGMPRI).unwrap_or_default().clamp(0, 9) as u8,
            depth: attributes.int(Attribute::TRIGDPTH).unwrap_or(1).max(1) as u64,
            init_q: name(Attribute::INITQ),
            process: Name::from(name(Attribute::PROCESS)),
        }
    }

    /// Returns `true` if triggering was turned on, or if its type, priority or depth changed while it was on.
    pub(crate) fn is_enabled_or_changed(&self, old: &Self) -> bool {
        let settings = |attrs: &Self| (attrs.on, attrs.kind, attrs.priority, attrs.depth);
        self.on && settings(self) != settings(old)
    }
}

/// An event that can make a queue trigger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TriggerEvent {
    /// A message was put.
    Put {
        /// The message's priority.
        priority: u8,
        /// The number of qualifying messages before the put.
        before: u64,
        /// The number of messages stored, which is more than one if the message was segmented.
        messages: u64,
    },
    /// The last handle that was open for input was closed.
    Closed,
    /// Triggering was turned on, or its attributes changed while it was on.
    Changed,
    /// Gets were enabled.
    GetEnabled,
    /// The initiation queue was opened by its first consumer.
    Served,
}

/// A trigger condition. The order is that of the IBM MQ topic "Conditions for a trigger event".
/// `explain-trigger` shows the conditions as C1 to C10, by their discriminants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// The queue is a local queue.
    LocalQueue = 1,
    /// The message's priority is at least TRIGMPRI.
    Priority,
    /// The number of qualifying messages satisfies the trigger type.
    Count,
    /// The queue is not open for input, and the gateway does not read it. Does not apply to TRIGTYPE(EVERY).
    NotOpen,
    /// Gets are enabled, if the queue is a transmission queue.
    GetEnabled,
    /// The process exists.
    Process,
    /// The initiation queue exists, is a local queue other than a transmission queue, and allows puts and
    /// gets.
    InitiationQueue,
    /// The initiation queue is open for input, or the gateway reads it.
    Monitor,
    /// Triggering is on.
    TriggerOn,
    /// The trigger type is not NONE.
    TriggerType,
}

impl Condition {
    /// All conditions, in order.
    pub const ALL: [Self; 10] = [
        Self::LocalQueue,
        Self::Priority,
        Self::Count,
        Self::NotOpen,
        Self::GetEnabled,
        Self::Process,
        Self::InitiationQueue,
        Self::Monitor,
        Self::TriggerOn,
        Self::TriggerType,
    ];

    /// The evaluation order, which starts with the conditions that fail most often and cost least.
    const EVALUATION_ORDER: [Self; 10] = [
        Self::TriggerOn,
        Self::TriggerType,
        Self::LocalQueue,
        Self::Priority,
        Self::NotOpen,
        Self::Count,
        Self::GetEnabled,
        Self::InitiationQueue,
        Self::Monitor,
        Self::Process,
    ];

    /// Returns `true` if the condition holds.
    pub(crate) fn is_met(self, context: &TriggerContext<'_>) -> bool {
        let attrs = &context.object.attrs;
        let (trigger, requires_no_consumer) = (&attrs.trigger, attrs.trigger.kind != TriggerType::Every);
        match self {
            Self::LocalQueue => context.object.local.is_some(),
            Self::Priority => match context.event {
                TriggerEvent::Put { priority, .. } => context.object.qualifies_for_trigger(priority),
                _ => true,
            },
            Self::Count => context.is_count_met(),
            Self::NotOpen => !requires_no_consumer || !context.manager.has_consumer(context.object),
            Self::GetEnabled => {
                attrs.get_enabled || !attrs.transmission || context.event == TriggerEvent::Closed
            }
            Self::Process => !matches!(context.process(), Process::Missing | Process::Blank),
            Self::InitiationQueue => matches!(context.initiation_queue(), InitiationQueue::Ready(_)),
            Self::Monitor => match context.initiation_queue() {
                InitiationQueue::Ready(object) => context.manager.has_consumer(object),
                _ => false,
            },
            Self::TriggerOn => trigger.on,
            Self::TriggerType => trigger.kind != TriggerType::None,
        }
    }
}

/// The result of looking up a queue's PROCESS.
pub(crate) enum Process<'a> {
    Found(&'a Definition),
    /// PROCESS is blank on a transmission queue, so the trigger starts a channel.
    Channel,
    Blank,
    Missing,
}

/// The result of looking up a queue's INITQ.
pub(crate) enum InitiationQueue<'a> {
    Ready(&'a QueueObject),
    Blank,
    Missing,
    NotLocal(ObjectKind),
    Transmission,
    GetDisabled,
    PutDisabled,
}

/// A queue and a trigger event, against which the conditions are evaluated.
pub(crate) struct TriggerContext<'a> {
    pub(crate) manager: &'a QueueManager,
    pub(crate) object: &'a QueueObject,
    pub(crate) event: TriggerEvent,
    pub(crate) now: Instant,
}

impl<'a> TriggerContext<'a> {
    /// Returns the first condition that fails, or `None` if a trigger message is due.
    pub(crate) fn first_unmet_condition(&self) -> Option<Condition> {
        Condition::EVALUATION_ORDER.into_iter().find(|condition| !condition.is_met(self))
    }

    fn is_count_met(&self) -> bool {
        let TriggerAttributes { kind, depth, .. } = self.object.attrs.trigger;
        match (self.event, kind) {
            (TriggerEvent::Put { .. }, TriggerType::Every | TriggerType::None) => true,
            (TriggerEvent::Put { before, .. }, TriggerType::First) => {
                before == 0 || self.time_since_last_trigger() >= self.manager.trigger_interval()
            }
            (TriggerEvent::Put { before, messages, .. }, TriggerType::Depth) => before + messages >= depth,
            // Each message has already generated its own trigger message.
            (TriggerEvent::Closed, TriggerType::Every) => false,
            (_, TriggerType::Depth) => self.object.trigger_depth() >= depth,
            _ => self.object.trigger_depth() > 0,
        }
    }

    /// Returns the time since the queue's last trigger message, or since the queue manager started.
    pub(crate) fn time_since_last_trigger(&self) -> Duration {
        let last = self.object.local.as_ref().and_then(|local| local.trigger_history.last_triggered);
        self.now.saturating_duration_since(last.unwrap_or(self.manager.triggers.started))
    }

    pub(crate) fn process(&self) -> Process<'a> {
        let attrs = &self.object.attrs;
        if attrs.trigger.process != Name::BLANK {
            let found = self.manager.other_definitions.get(&(Namespace::Process, attrs.trigger.process));
            return found.map_or(Process::Missing, Process::Found);
        }
        if attrs.transmission { Process::Channel } else { Process::Blank }
    }

    pub(crate) fn initiation_queue(&self) -> InitiationQueue<'a> {
        let name = self.object.attrs.trigger.init_q;
        if name.is_blank() {
            return InitiationQueue::Blank;
        }
        let Some(object) = self.manager.directory.by_name(name) else { return InitiationQueue::Missing };
        if object.local.is_none() {
            return InitiationQueue::NotLocal(object.definition.kind);
        }
        match &object.attrs {
            attrs if attrs.transmission => InitiationQueue::Transmission,
            attrs if !attrs.get_enabled => InitiationQueue::GetDisabled,
            attrs if !attrs.put_enabled => InitiationQueue::PutDisabled,
            _ => InitiationQueue::Ready(object),
        }
    }
}

impl QueueObject {
    /// Returns `true` if a message of this priority counts for triggering. On a FIFO queue, every message
    /// counts as having the queue's default priority.
    fn qualifies_for_trigger(&self, priority: u8) -> bool {
        let priority = if self.attrs.fifo { self.attrs.def_priority } else { priority };
        priority >= self.attrs.trigger.priority
    }

    /// Returns the number of messages that count for triggering. Uncommitted puts count, but uncommitted gets
    /// and delayed messages do not.
    pub(crate) fn trigger_depth(&self) -> u64 {
        let Some(local) = self.local.as_deref() else { return 0 };
        match self.attrs.trigger.priority {
            0 => local.depth() - local.delayed,
            _ if self.attrs.fifo => {
                if self.qualifies_for_trigger(0) {
                    local.depth() - local.delayed
                } else {
                    0
                }
            }
            min_priority => local.depth_at_priority(min_priority),
        }
    }
}
