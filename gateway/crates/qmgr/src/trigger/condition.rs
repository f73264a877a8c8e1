//! The conditions of a trigger message, a function each. What decides and what explains ask the same
//! functions: so they cannot disagree.

use std::time::{Duration, Instant};

use mq_wire::QName;
use mqsc::{Attribute, Attributes, Keyword, Name, ObjectKind, Space};

use crate::manager::QueueManager;
use crate::object::Definition;
use crate::queue::Object;

/// TRIGTYPE.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TriggerType {
    None,
    First,
    Every,
    Depth,
}

/// What the definition of a queue says about triggering.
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

    /// Whether it was turned on, or what it goes by is another while it is on (C13a).
    pub(crate) fn is_set_anew(&self, old: &Self) -> bool {
        let goes_by = |facts: &Self| (facts.on, facts.kind, facts.priority, facts.depth);
        self.on && goes_by(self) != goes_by(old)
    }
}

/// What can make a queue trigger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TriggerEvent {
    /// A message was put (C1, C11).
    Put {
        /// Its priority.
        priority: u8,
        /// Messages that counted before.
        before: u64,
        /// Messages that it was put as: more than one if it was cut into segments.
        messages: u64,
    },
    /// The last handle that was open for input was closed (C12).
    Closed,
    /// Triggering was turned on, or changed while it was on (C13a).
    Changed,
    /// Gets were enabled (C13b).
    GetEnabled,
    /// The initiation queue was opened by the first who reads it (C13c).
    Served,
}

/// A condition, in the order of the IBM MQ topic "Conditions for a trigger event".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// C1: the queue is a local one.
    LocalQueue = 1,
    /// C2: the priority of the message is at least TRIGMPRI.
    Priority,
    /// C3: as many messages count as the trigger type wants.
    Count,
    /// C4: nobody has the queue open for input.
    NotOpen,
    /// C5: gets are enabled, if it is a transmission queue.
    GetEnabled,
    /// C6: the process exists.
    Process,
    /// C7: the initiation queue can take trigger messages, and somebody could get them.
    InitiationQueue,
    /// C8: somebody has the initiation queue open for input.
    Monitor,
    /// C9: triggering is on.
    TriggerOn,
    /// C10: the trigger type is not NONE.
    TriggerType,
}

impl Condition {
    /// All of them, in order.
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

    /// What is asked first when it is decided: what most queues lack, and what costs least.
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

    /// Whether it holds.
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

/// What a queue's PROCESS says.
pub(crate) enum Process<'a> {
    Found(&'a Definition),
    /// There is none, and it is a transmission queue: a channel is started.
    Channel,
    Blank,
    Missing,
}

/// What a queue's INITQ says.
pub(crate) enum InitiationQueue<'a> {
    Ready(&'a Object),
    Blank,
    Missing,
    NotLocal(ObjectKind),
    Transmission,
    GetDisabled,
    PutDisabled,
}

/// A queue at the moment of an event.
pub(crate) struct Situation<'a> {
    pub(crate) manager: &'a QueueManager,
    pub(crate) object: &'a Object,
    pub(crate) event: TriggerEvent,
    pub(crate) now: Instant,
}

impl<'a> Situation<'a> {
    /// What speaks against a trigger message; none if there is to be one.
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
            // It had a trigger message for each.
            (TriggerEvent::Closed, TriggerType::Every) => false,
            (_, TriggerType::Depth) => self.object.counted() >= depth,
            _ => self.object.counted() > 0,
        }
    }

    /// Time since the last trigger message for the queue, or since the start of the queue manager.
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
    /// Whether a message of this priority counts for triggering. On a queue in the order of arrival each is as if it had
    /// the queue's default priority.
    fn counts(&self, priority: u8) -> bool {
        let priority = if self.facts.fifo { self.facts.def_priority } else { priority };
        priority >= self.facts.trigger.priority
    }

    /// Messages on the queue that count for triggering: uncommitted puts do, uncommitted gets and delayed messages do not.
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
