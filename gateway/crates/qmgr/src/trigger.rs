//! Triggering: messages on initiation queues that say which queue has work.
//!
//! Whether a queue triggers is decided by the conditions (`condition`) at the moment of an event: a put (in `put/store`), or
//! one of those that are noted with `look_at` and looked at when the event ends. What is to be put waits as [`Trigger`],
//! for the end of the unit of work of the message that made it, then for the end of the event (`trigger`, called by
//! `finish`).
//!
//! Trigger messages are not persistent, and nothing of this survives a restart but TRIGGER itself: whoever opens an
//! initiation queue first is told of all queues that have work then.
//!
//! A trigger message does not make its initiation queue trigger, and a dead letter of one does so once: there is no loop.

mod condition;
mod explain;
pub(super) mod initiator;
mod message;
mod past;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{QMgrName, QName};
use mqsc::{Attribute, Value};
use store::{Batch, Commit, Id};

pub use self::condition::{Condition, TriggerEvent};
pub(crate) use self::condition::{Situation, TriggerFacts, TriggerType};
pub use self::explain::{ConditionFound, TriggerExplanation};
pub(crate) use self::message::is_dead_trigger_of;
pub(crate) use self::past::Past;
pub use self::past::{TriggerCause, TriggerOutcome, TriggerRecord};
use crate::manager::QueueManager;
use crate::mqi::verb::{Effect, Now, Rights};
use crate::object::Dynamic;
use crate::queue::Object;
use crate::queue::held::Held;

/// Queues that are looked at with one event: an initiation queue may be that of very many.
const LOOKS_MAX: usize = 1_000;

/// A trigger message that is to be put.
#[derive(Debug)]
pub(crate) struct Trigger {
    /// The queue that triggered.
    queue: u64,
    cause: TriggerCause,
    init_q: QName,
    /// Its MQTM.
    body: Bytes,
    /// Whether it is put although the unit of work that made it is backed out: others may count on it.
    lasting: bool,
    /// Whether the dead letter of a trigger message made it.
    second: bool,
}

/// What is being put while a trigger message is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Putting {
    TriggerMessage,
    DeadLetter,
}

/// What is on its way to initiation queues.
#[derive(Debug)]
pub(crate) struct Triggers {
    /// When the queue manager was started: TRIGINT counts from then.
    pub(crate) started: Instant,
    /// Made by messages that nobody can see yet, by their ids.
    waiting: BTreeMap<Id, Trigger>,
    ready: VecDeque<Trigger>,
    /// Queues to which something has happened that is no put.
    looks: BTreeMap<u64, TriggerEvent>,
    putting: Option<Putting>,
    /// What an administrator should know.
    warnings: Vec<String>,
    /// Trigger messages that neither their initiation queue nor the dead-letter queue took.
    dropped: u64,
}

impl Triggers {
    pub(crate) fn new(started: Instant) -> Self {
        let (waiting, ready, looks) = (BTreeMap::new(), VecDeque::new(), BTreeMap::new());
        Self { started, waiting, ready, looks, putting: None, warnings: Vec::new(), dropped: 0 }
    }

    /// Whether there is nothing to do.
    pub(crate) fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.looks.is_empty() && self.warnings.is_empty()
    }

    /// The message can be had, or never was: what it made is put now, or is given back if it is not to be.
    pub(crate) fn settled(&mut self, id: Id, real: bool) -> Option<Trigger> {
        if self.waiting.is_empty() {
            return None;
        }
        let trigger = self.waiting.remove(&id)?;
        if !real && !trigger.lasting {
            return Some(trigger);
        }
        self.ready.push_back(trigger);
        None
    }

    /// Trigger messages that these messages made.
    pub(crate) fn made_by(&self, messages: &[Held]) -> usize {
        if self.waiting.is_empty() {
            return 0;
        }
        messages.iter().filter(|held| self.waiting.contains_key(&held.entry.id)).count()
    }
}

impl QueueManager {
    /// Trigger messages that were lost: neither their initiation queue nor the dead-letter queue took them.
    pub fn triggers_dropped(&self) -> u64 {
        self.triggers.dropped
    }

    /// TRIGINT.
    pub(crate) fn trigger_interval(&self) -> Duration {
        Duration::from_millis(self.number(Attribute::TRIGINT).max(0) as u64)
    }

    /// Whether somebody gets from the queue: with a handle, or the owner by itself.
    pub(crate) fn is_read(&self, object: &Object) -> bool {
        let open = object.local.as_ref().is_some_and(|local| local.open_input > 0);
        open || self.is_watched(object.number())
    }

    /// Messages that count before one is put; none if the queue does not trigger. What has expired does not count.
    pub(crate) fn counted_before(&mut self, now: Now, number: u64) -> Option<u64> {
        let object = self.directory.get(number).filter(|object| object.facts.trigger.on)?;
        if object.local.as_ref()?.due.is_some_and(|due| due <= now.wall_ms) {
            self.sweep_queue(now, number);
        }
        Some(self.directory.get(number)?.counted())
    }

    /// A message was put, as so many, onto a queue on which so many counted before.
    pub(crate) fn trigger_by_put(
        &mut self,
        now: Now,
        first: &Held,
        before: u64,
        messages: u64,
        batch: &mut Batch,
    ) {
        if self.triggers.putting == Some(Putting::TriggerMessage) {
            return;
        }
        let event = TriggerEvent::Put { priority: first.entry.priority, before, messages };
        if let Some(trigger) = self.decide(now, first.queue, event, batch) {
            self.triggers.waiting.insert(first.entry.id, trigger);
        }
    }

    /// A message never was. For EVERY its trigger message never was either.
    pub(crate) fn trigger_backed_out(&mut self, message: Id) {
        if let Some(Trigger { queue, cause, .. }) = self.triggers.settled(message, false)
            && let Some(local) = self.directory.local_mut(queue)
        {
            local.past.note_backed_out(cause);
        }
    }

    /// Something happened to a queue that is no put: it is looked at when the event ends.
    pub(crate) fn look_at(&mut self, number: u64, event: TriggerEvent) {
        if self.directory.get(number).is_some_and(|object| object.facts.trigger.on && object.counted() > 0) {
            self.triggers.looks.entry(number).or_insert(event);
        }
    }

    /// Somebody reads a queue that nobody read: it may be the initiation queue of others.
    pub(crate) fn look_at_served(&mut self, init_q: QName) {
        for number in self.directory.initiated_by(init_q) {
            self.look_at(number, TriggerEvent::Served);
        }
    }

    /// The trigger message of a queue, if all conditions hold. From here on it counts as triggered.
    fn decide(&mut self, now: Now, number: u64, event: TriggerEvent, batch: &mut Batch) -> Option<Trigger> {
        let object = self.directory.get(number)?;
        let situation = Situation { manager: self, object, event, now: now.instant };
        if let Some(unmet) = situation.unmet() {
            self.note_unmet(now, number, event, unmet);
            return None;
        }
        let body = message::body(&situation, self.ccsid());
        let TriggerFacts { init_q, kind, .. } = object.facts.trigger;
        let second = self.triggers.putting == Some(Putting::DeadLetter);
        if let Some(local) = self.directory.local_mut(number) {
            (local.past.triggered, local.past.told) = (Some(now.instant), None);
            local.past.note(now.wall_ms, event.into(), TriggerOutcome::Triggered);
        }
        if kind == TriggerType::Depth {
            self.turn_trigger_off(number, batch);
        }
        Some(Trigger {
            queue: number,
            cause: event.into(),
            init_q,
            body,
            lasting: kind != TriggerType::Every,
            second,
        })
    }

    /// Remembers why there was no trigger message. What is missing around the queue is said, once for each thing: nobody
    /// else will notice.
    fn note_unmet(&mut self, now: Now, number: u64, event: TriggerEvent, unmet: Condition) {
        let Some(local) = self.directory.local_mut(number) else { return };
        local.past.note(now.wall_ms, event.into(), TriggerOutcome::Unmet(unmet));
        let around = matches!(unmet, Condition::Process | Condition::InitiationQueue | Condition::Monitor);
        if !around || local.past.told == Some(unmet) {
            return;
        }
        local.past.told = Some(unmet);
        let Some(object) = self.directory.get(number) else { return };
        let ConditionFound { found, advice, .. } =
            Situation { manager: self, object, event, now: now.instant }.found(unmet);
        let queue = object.definition.queue_name();
        self.triggers.warnings.push(format!("{queue} does not trigger: {found}; {advice}"));
    }

    /// After DEPTH the trigger is off until somebody turns it on again.
    fn turn_trigger_off(&mut self, number: u64, batch: &mut Batch) {
        let Some(object) = self.directory.get_mut(number) else { return };
        object.definition.attributes.set(Attribute::TRIGGER, Value::Flag(false));
        object.facts.trigger.on = false;
        if object.definition.dynamic != Dynamic::Temporary {
            object.position = batch.position();
            let mut commit = Commit::default();
            commit.set(object.definition.key(), object.definition.encode());
            batch.commit(commit);
        }
    }

    /// What an event ends with: trigger messages are put, and queues to which something happened are looked at, one after the
    /// other.
    pub(crate) fn trigger(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<Effect>) {
        for looks in 0.. {
            while let Some(trigger) = self.triggers.ready.pop_front() {
                self.put_trigger(now, trigger, batch, out);
            }
            if looks == LOOKS_MAX {
                break;
            }
            let Some((number, event)) = self.triggers.looks.pop_first() else { break };
            let trigger = self.decide(now, number, event, batch);
            self.triggers.ready.extend(trigger);
        }
        out.extend(std::mem::take(&mut self.triggers.warnings).into_iter().map(Effect::Warn));
    }

    /// Puts a trigger message onto its initiation queue; else onto the dead-letter queue; else nowhere, which is counted.
    fn put_trigger(&mut self, now: Now, trigger: Trigger, batch: &mut Batch, out: &mut Vec<Effect>) {
        let Trigger { queue, cause, init_q, body, second, .. } = trigger;
        let md = message::descriptor(now, self.settings.name, self.ccsid(), self.new_msg_id(batch.start()));
        let (to, mut held) = ((init_q, QMgrName::BLANK), Vec::new());
        self.triggers.putting = Some(Putting::TriggerMessage);
        let put = self.put_own(now, to, Rights::Admin, (md.clone(), body.clone()), None, batch, &mut held);
        if let Err(reason) = put {
            self.triggers.putting = Some(Putting::DeadLetter);
            let to = (init_q, self.settings.name);
            let dead = match second {
                true => Err(reason),
                false => self.dead_letter(now, to, reason, (md, body), None, batch, &mut held),
            };
            let outcome = match dead {
                Ok(()) => TriggerOutcome::DeadLetter(reason),
                Err(_) => TriggerOutcome::Lost(reason),
            };
            self.triggers.dropped += u64::from(dead.is_err());
            if let Some(object) = self.directory.get_mut(queue) {
                let name = object.definition.queue_name();
                self.triggers.warnings.push(format!("{name}, initiation queue {init_q}: {outcome}"));
                if let Some(local) = object.local.as_deref_mut() {
                    local.past.note(now.wall_ms, cause, outcome);
                }
            }
        }
        self.triggers.putting = None;
        self.make_visible(now, held, None, batch, out);
    }
}
