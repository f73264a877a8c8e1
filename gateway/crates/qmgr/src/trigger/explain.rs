//! Explains why a queue does or does not trigger, with the current state of each condition and advice for
//! those that fail. The checks are in `condition`, and this module supplies only the text.

use std::fmt;

use mq_wire::{QMgrName, QName, Reason};
use mqsc::{Attribute, Name, Namespace};

use super::condition::{Condition, InitiationQueue, Process, TriggerContext, TriggerEvent, TriggerType};
use super::history::TriggerRecord;
use crate::manager::QueueManager;
use crate::mqi::verb::Now;

/// An explanation of a queue's triggering, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TriggerExplanation {
    /// The local queue that the name resolves to.
    pub queue: QName,
    /// All conditions in order, evaluated for a new message with the queue's default priority.
    pub conditions: Vec<ConditionStatus>,
    /// The condition that would prevent the next message from triggering, if any.
    pub unmet: Option<Condition>,
    /// The number of messages on the queue.
    pub depth: u64,
    /// The outcomes of recent trigger events, oldest first.
    pub past: Vec<TriggerRecord>,
}

/// The current state of a trigger condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConditionStatus {
    /// The condition that was evaluated.
    pub condition: Condition,
    /// Whether the condition holds.
    pub holds: bool,
    /// A description of the current state.
    pub found: String,
    /// The suggested fix, or an empty string if the condition holds.
    pub advice: String,
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LocalQueue => "the queue is a local queue",
            Self::Priority => "the message has a qualifying priority",
            Self::Count => "the message count meets the trigger type",
            Self::NotOpen => "no program has the queue open for input",
            Self::GetEnabled => "gets are enabled",
            Self::Process => "the process exists",
            Self::InitiationQueue => "the initiation queue can be used",
            Self::Monitor => "the initiation queue is open for input",
            Self::TriggerOn => "TRIGGER is on",
            Self::TriggerType => "TRIGTYPE is not NONE",
        })
    }
}

impl QueueManager {
    /// Explains whether the next message put to `name` would trigger, and why.
    pub fn explain_trigger(&mut self, now: Now, name: QName) -> Result<TriggerExplanation, Reason> {
        let number = self.resolver().resolve(QMgrName::BLANK, name, &mut ())?.local_queue;
        let before = self.trigger_depth_before_put(now, number).unwrap_or_default();
        let object = self.directory.get(number).ok_or(Reason::UNKNOWN_OBJECT_NAME)?;
        let event = TriggerEvent::Put { priority: object.attrs.def_priority, before, messages: 1 };
        let context = TriggerContext { manager: self, object, event, now: now.instant };
        let conditions =
            Condition::ALL.into_iter().map(|condition| context.condition_status(condition)).collect();
        let local = object.local.as_deref();
        Ok(TriggerExplanation {
            queue: object.definition.queue_name(),
            conditions,
            unmet: context.first_unmet_condition(),
            depth: local.map_or(0, crate::queue::LocalQueue::depth),
            past: local.map(|local| local.trigger_history.records().copied().collect()).unwrap_or_default(),
        })
    }
}

impl TriggerContext<'_> {
    /// Evaluates and describes a condition.
    pub(super) fn condition_status(&self, condition: Condition) -> ConditionStatus {
        let (found, advice) = self.describe(condition);
        let holds = condition.is_met(self);
        ConditionStatus { condition, holds, found, advice: if holds { String::new() } else { advice } }
    }

    /// Returns a description of the condition's state, and the advice to give if it fails.
    fn describe(&self, condition: Condition) -> (String, String) {
        let (queue, attrs) = (self.object.definition.queue_name(), &self.object.attrs);
        let trigger = &attrs.trigger;
        let alter = |attribute: &str| format!("ALTER QLOCAL({queue}) {attribute}");
        match condition {
            Condition::LocalQueue => (
                format!("{queue} is a {}", self.object.definition.kind),
                "specify a local queue: only local queues trigger".to_owned(),
            ),
            Condition::Priority => {
                let (min_priority, default) = (trigger.priority, attrs.def_priority);
                let found = match self.event {
                    _ if attrs.fifo => {
                        format!(
                            "TRIGMPRI is {min_priority}; with MSGDLVSQ(FIFO) each message counts as having DEFPRTY, {default}"
                        )
                    }
                    TriggerEvent::Put { priority, .. } => {
                        format!("TRIGMPRI is {min_priority}, and the message's priority is {priority}")
                    }
                    _ => format!("TRIGMPRI is {min_priority}"),
                };
                let advice =
                    format!("put with priority {min_priority} or higher, or {}", alter("TRIGMPRI(0)"));
                (found, advice)
            }
            Condition::Count => self.describe_count(),
            Condition::NotOpen => {
                let open = self.object.local.as_ref().map_or(0, |local| local.open_input);
                let found = match (open, self.manager.has_consumer(self.object)) {
                    (0, true) => "the gateway reads the queue".to_owned(),
                    (0, false) => "no program has it open".to_owned(),
                    (1, _) => "1 handle has it open".to_owned(),
                    (open, _) => format!("{open} handles have it open"),
                };
                let advice = format!(
                    "nothing, if these programs get the messages; DISPLAY QSTATUS({queue}) TYPE(HANDLE) lists them"
                );
                (found, advice)
            }
            Condition::GetEnabled => {
                let found = if attrs.get_enabled { "GET(ENABLED)" } else { "GET(DISABLED)" };
                let advice = "START CHANNEL, if its channel was stopped; else ";
                (found.to_owned(), format!("{advice}{}", alter("GET(ENABLED)")))
            }
            Condition::Process => self.describe_process(),
            Condition::InitiationQueue => self.describe_initiation_queue(),
            Condition::Monitor => {
                let init_q = trigger.init_q;
                let found = match (self.initiation_queue(), Condition::Monitor.is_met(self)) {
                    (InitiationQueue::Ready(_), true) => format!("{init_q} is open for input"),
                    (InitiationQueue::Ready(_), false) => format!("no program has {init_q} open for input"),
                    _ => "there is no initiation queue to read".to_owned(),
                };
                let advice =
                    format!("start a trigger monitor: runmqtrm -m {} -q {init_q}", self.manager.name());
                (found, advice)
            }
            Condition::TriggerOn => {
                let found = if trigger.on { "TRIGGER" } else { "NOTRIGGER" };
                let note = match trigger.kind {
                    TriggerType::Depth => "; this is needed each time TRIGTYPE(DEPTH) has triggered",
                    _ => "",
                };
                (found.to_owned(), format!("{}{note}", alter("TRIGGER")))
            }
            Condition::TriggerType => {
                let found = match trigger.kind {
                    TriggerType::None => "TRIGTYPE(NONE)",
                    TriggerType::First => "TRIGTYPE(FIRST)",
                    TriggerType::Every => "TRIGTYPE(EVERY)",
                    TriggerType::Depth => "TRIGTYPE(DEPTH)",
                };
                (found.to_owned(), alter("TRIGTYPE(FIRST)"))
            }
        }
    }

    fn describe_count(&self) -> (String, String) {
        let (queue, trigger) = (self.object.definition.queue_name(), &self.object.attrs.trigger);
        let qualifying = self.object.trigger_depth();
        let messages =
            format!("{qualifying} qualifying {}", if qualifying == 1 { "message" } else { "messages" });
        let retrigger = format!("ALTER QLOCAL({queue}) NOTRIGGER, then ALTER QLOCAL({queue}) TRIGGER");
        match trigger.kind {
            TriggerType::Depth => {
                let found = format!("the queue has {messages}, and TRIGDPTH is {}", trigger.depth);
                (found, "wait for more messages, or lower TRIGDPTH".to_owned())
            }
            TriggerType::First if qualifying > 0 => {
                let interval = self.manager.trigger_interval();
                let remaining = interval.saturating_sub(self.time_since_last_trigger());
                let found = format!("the queue already has {messages}, and FIRST triggers only on the first");
                let advice = format!(
                    "let a program empty the queue; or trigger now: {retrigger}; or wait: TRIGINT expires in {} s",
                    remaining.as_secs()
                );
                (found, advice)
            }
            _ => (format!("the queue has {messages}"), String::new()),
        }
    }

    fn describe_process(&self) -> (String, String) {
        let (queue, trigger) = (self.object.definition.queue_name(), &self.object.attrs.trigger);
        let process = trigger.process;
        // Naming the process in TRIGDATA instead of PROCESS is a common error.
        let data = self.object.definition.attributes.text(Attribute::TRIGDATA).unwrap_or_default();
        let data = QName::new(data).ok().map(Name::from);
        let data =
            data.filter(|name| self.manager.other_definitions.contains_key(&(Namespace::Process, *name)));
        match self.process() {
            Process::Found(_) => (format!("PROCESS({process}) exists"), String::new()),
            Process::Channel => {
                ("PROCESS is blank: a channel serves the transmission queue".to_owned(), String::new())
            }
            Process::Missing => (
                format!("there is no process {process}"),
                format!("DEFINE PROCESS({process}), or name another one: ALTER QLOCAL({queue}) PROCESS(...)"),
            ),
            Process::Blank => match data {
                Some(name) => (
                    format!(
                        "PROCESS is blank; TRIGDATA holds the name of a process, where it has no effect: {name}"
                    ),
                    format!("ALTER QLOCAL({queue}) PROCESS({name})"),
                ),
                None => (
                    "PROCESS is blank".to_owned(),
                    format!(
                        "DEFINE PROCESS with the program to start, and ALTER QLOCAL({queue}) PROCESS(...)"
                    ),
                ),
            },
        }
    }

    fn describe_initiation_queue(&self) -> (String, String) {
        let (queue, init_q) = (self.object.definition.queue_name(), self.object.attrs.trigger.init_q);
        let other = format!("name another one: ALTER QLOCAL({queue}) INITQ(...)");
        match self.initiation_queue() {
            InitiationQueue::Ready(_) => (format!("{init_q} can be used"), String::new()),
            InitiationQueue::Blank => {
                let name = if self.object.attrs.transmission {
                    "SYSTEM.CHANNEL.INITQ"
                } else {
                    "SYSTEM.DEFAULT.INITIATION.QUEUE"
                };
                ("INITQ is blank".to_owned(), format!("ALTER QLOCAL({queue}) INITQ({name})"))
            }
            InitiationQueue::Missing => {
                (format!("there is no queue {init_q}"), format!("DEFINE QLOCAL({init_q}), or {other}"))
            }
            InitiationQueue::NotLocal(kind) => {
                (format!("{init_q} is a {kind}: trigger messages go to local queues only"), other)
            }
            InitiationQueue::Transmission => (
                format!("{init_q} is a transmission queue"),
                format!("ALTER QLOCAL({init_q}) USAGE(NORMAL), or {other}"),
            ),
            InitiationQueue::GetDisabled => {
                (format!("{init_q} has GET(DISABLED)"), format!("ALTER QLOCAL({init_q}) GET(ENABLED)"))
            }
            InitiationQueue::PutDisabled => {
                (format!("{init_q} has PUT(DISABLED)"), format!("ALTER QLOCAL({init_q}) PUT(ENABLED)"))
            }
        }
    }
}
