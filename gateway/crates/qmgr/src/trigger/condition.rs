//! The conditions for generating a trigger message. Triggering and `explain-trigger` use the same checks, so
//! they cannot disagree.

use std::time::{Duration, Instant};

use mq_wire::QName;
use mqsc::{Attribute, Attributes, Keyword, Name, ObjectKind, Space};

use crate::manager::QueueManager;
use crate::object::Definition;
use crate::queue::Object;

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
pub(crate) struct TriggerFacts {
    pub(crate) on: bool,
    pub(crate) kind: TriggerType,
    pub(crate) priority: u8,
    pub(crate) depth: u64,
    pub(crate) init_q: QName,
    pub(crate) process: Name,
}

impl TriggerFacts {
    pub(crate) fn of(attributes: &Attributes) -> Self {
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
    pub(crate) fn is_set_anew(&self, old: &Self) -> bool {
        let goes_by = |facts: &Self| (facts.on, facts.kind, facts.priority, facts.depth);
        self.on && goes_by(self) != goes_by(old)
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// The queue is a local queue.
    LocalQueue = 1,
    /// The message's priority is at least TRIGMPRI.
    Priority,
    /// The number of qualifying messages satisfies the trigger type.
    Count,
    /// No application has the queue open for input.
    NotOpen,
    /// Gets are enabled, if the queue is a transmission queue.
    GetEnabled,
    /// The process exists.
    Process,
    /// The initiation queue exists and allows puts and gets.
    InitiationQueue,
    /// An application has the initiation queue open for input.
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
    const DECIDING: [Self; 10] = [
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
    pub(crate) fn holds(self, of: &Situation<'_>) -> bool {
        let facts = &of.object.facts;
        let (trigger, served_alone) = (&facts.trigger, facts.trigger.kind != TriggerType::Every);
        match self {
            Self::LocalQueue => of.object.local.is_some(),
            Self::Priority => match of.event {
                TriggerEvent::Put { priority, .. } => of.object.counts(priority),
                _ => true,
            },
            Self::Count => of.count_fits(),
            Self::NotOpen => !served_alone || !of.manager.is_read(of.object),
            Self::GetEnabled => facts.get || !facts.transmission || of.event == TriggerEvent::Closed,
            Self::Process => !matches!(of.process(), Process::Missing | Process::Blank),
            Self::InitiationQueue => matches!(of.initiation_queue(), InitiationQueue::Ready(_)),
            Self::Monitor => match of.initiation_queue() {
                InitiationQueue::Ready(object) => of.manager.is_read(object),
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
    Ready(&'a Object),
    Blank,
    Missing,
    NotLocal(ObjectKind),
    Transmission,
    GetDisabled,
    PutDisabled,
}

/// A queue and a trigger event, against which the conditions are evaluated.
pub(crate) struct Situation<'a> {
    pub(crate) manager: &'a QueueManager,
    pub(crate) object: &'a Object,
    pub(crate) event: TriggerEvent,
    pub(crate) now: Instant,
}

impl<'a> Situation<'a> {
    /// Returns the first condition that fails, or `None` if a trigger message is due.
    pub(crate) fn unmet(&self) -> Option<Condition> {
        Condition::DECIDING.into_iter().find(|condition| !condition.holds(self))
    }

    fn count_fits(&self) -> bool {
        let TriggerFacts { kind, depth, .. } = self.object.facts.trigger;
        match (self.event, kind) {
            (TriggerEvent::Put { .. }, TriggerType::Every | TriggerType::None) => true,
            (TriggerEvent::Put { before, .. }, TriggerType::First) => {
                before == 0 || self.since_last() >= self.manager.trigger_interval()
            }
            (TriggerEvent::Put { before, messages, .. }, TriggerType::Depth) => before + messages >= depth,
            // Each message has already generated its own trigger message.
            (TriggerEvent::Closed, TriggerType::Every) => false,
            (_, TriggerType::Depth) => self.object.counted() >= depth,
            _ => self.object.counted() > 0,
        }
    }

    /// Returns the time since the queue's last trigger message, or since the queue manager started.
    pub(crate) fn since_last(&self) -> Duration {
        let last = self.object.local.as_ref().and_then(|local| local.past.triggered);
        self.now.saturating_duration_since(last.unwrap_or(self.manager.triggers.started))
    }

    pub(crate) fn process(&self) -> Process<'a> {
        let facts = &self.object.facts;
        if facts.trigger.process != Name::BLANK {
            let found = self.manager.others.get(&(Space::Process, facts.trigger.process));
            return found.map_or(Process::Missing, Process::Found);
        }
        if facts.transmission { Process::Channel } else { Process::Blank }
    }

    pub(crate) fn initiation_queue(&self) -> InitiationQueue<'a> {
        let name = self.object.facts.trigger.init_q;
        if name.is_blank() {
            return InitiationQueue::Blank;
        }
        let Some(object) = self.manager.directory.by_name(name) else { return InitiationQueue::Missing };
        if object.local.is_none() {
            return InitiationQueue::NotLocal(object.definition.kind);
        }
        match &object.facts {
            facts if facts.transmission => InitiationQueue::Transmission,
            facts if !facts.get => InitiationQueue::GetDisabled,
            facts if !facts.put => InitiationQueue::PutDisabled,
            _ => InitiationQueue::Ready(object),
        }
    }
}

impl Object {
    /// Returns `true` if a message of this priority counts for triggering. On a FIFO queue, every message
    /// counts as having the queue's default priority.
    fn counts(&self, priority: u8) -> bool {
        let priority = if self.facts.fifo { self.facts.def_priority } else { priority };
        priority >= self.facts.trigger.priority
    }

    /// Returns the number of messages that count for triggering. Uncommitted puts count, but uncommitted gets
    /// and delayed messages do not.
    pub(crate) fn counted(&self) -> u64 {
        let Some(local) = self.local.as_deref() else { return 0 };
        match self.facts.trigger.priority {
            0 => local.depth() - local.delayed,
            _ if self.facts.fifo => {
                if self.counts(0) {
                    local.depth() - local.delayed
                } else {
                    0
                }
            }
            least => local.depth_from(least),
        }
    }
}
