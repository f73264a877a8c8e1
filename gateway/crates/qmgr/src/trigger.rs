//! Triggering: puts messages on initiation queues to announce that a queue has work.
//!
//! The conditions in `condition` are evaluated for each trigger event. A put is evaluated when it is written
//! (in `put/store`). Other events are recorded with `queue_trigger_event` and evaluated at the end of the
//! call. A resulting [`Trigger`] waits for the unit of work of the message that caused it to end. It is then
//! put by `process_triggers`, which `finish_step` runs at the end of each call.
//!
//! Trigger messages are not persistent, and only the TRIGGER attribute survives a restart. The first open of
//! an initiation queue then triggers all of its queues that have work.
//!
//! Loops are impossible: a trigger message does not trigger its initiation queue, and its dead letter can
//! cause only one further trigger message.

mod condition;
mod explain;
mod history;
pub(super) mod initiator;
mod message;

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{QMgrName, QName};
use mqsc::{Attribute, Value};
use store::{Batch, Commit, Id};

pub use self::condition::{Condition, TriggerEvent};
pub(crate) use self::condition::{TriggerAttributes, TriggerContext, TriggerType};
pub use self::explain::{ConditionStatus, TriggerExplanation};
pub(crate) use self::history::TriggerHistory;
pub use self::history::{TriggerCause, TriggerOutcome, TriggerRecord};
pub(crate) use self::message::is_dead_lettered_trigger_for;
use crate::UndeliverableMessage;
use crate::manager::QueueManager;
use crate::message::generated::GeneratedMessage;
use crate::mqi::verb::{Effect, Now, Rights};
use crate::object::DefinitionType;
use crate::queue::QueueObject;
use crate::queue::held::HeldMessage;

/// The maximum number of queues to evaluate per call, because very many queues can share an initiation queue.
const EVALUATIONS_MAX: usize = 1_000;

/// A trigger message that has yet to be put.
#[derive(Debug)]
pub(crate) struct Trigger {
    /// The object number of the queue that triggered.
    queue: u64,
    cause: TriggerCause,
    init_q: QName,
    /// The encoded MQTM.
    body: Bytes,
    /// Whether to put the trigger message even if the causing unit of work is backed out, because other puts
    /// may rely on it.
    survives_backout: bool,
    /// Whether the cause was the dead letter of another trigger message.
    from_dead_letter: bool,
}

/// The kind of message that `put_trigger` is currently putting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PutInProgress {
    TriggerMessage,
    DeadLetter,
}

/// Pending trigger messages and trigger events.
#[derive(Debug)]
pub(crate) struct Triggers {
    /// The start time of the queue manager, from which TRIGINT is first measured.
    pub(crate) started: Instant,
    /// Triggers caused by uncommitted messages, by message id.
    waiting: BTreeMap<Id, Trigger>,
    ready: VecDeque<Trigger>,
    /// Events other than puts that await evaluation, by queue.
    pending_events: BTreeMap<u64, TriggerEvent>,
    put_in_progress: Option<PutInProgress>,
    /// Warnings to log for the administrator.
    warnings: Vec<String>,
    /// The number of trigger messages that neither their initiation queue nor the dead-letter queue accepted.
    dropped: u64,
}

impl Triggers {
    pub(crate) fn new(started: Instant) -> Self {
        let (waiting, ready, pending_events) = (BTreeMap::new(), VecDeque::new(), BTreeMap::new());
        Self {
            started,
            waiting,
            ready,
            pending_events,
            put_in_progress: None,
            warnings: Vec::new(),
            dropped: 0,
        }
    }

    /// Returns `true` if there is nothing to do.
    pub(crate) fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.pending_events.is_empty() && self.warnings.is_empty()
    }

    /// Resolves the trigger caused by message `id`, which was committed if `committed` is `true` and
    /// otherwise backed out. Queues the trigger to be put, or returns it if the backout cancels it.
    pub(crate) fn resolve(&mut self, id: Id, committed: bool) -> Option<Trigger> {
        if self.waiting.is_empty() {
            return None;
        }
        let trigger = self.waiting.remove(&id)?;
        if !committed && !trigger.survives_backout {
            return Some(trigger);
        }
        self.ready.push_back(trigger);
        None
    }

    /// Returns the number of pending triggers that these messages caused.
    pub(crate) fn count_caused_by(&self, messages: &[HeldMessage]) -> usize {
        if self.waiting.is_empty() {
            return 0;
        }
        messages.iter().filter(|held| self.waiting.contains_key(&held.entry.id)).count()
    }
}

impl QueueManager {
    /// Returns the number of trigger messages that were lost because neither their initiation queue nor the
    /// dead-letter queue accepted them.
    pub fn triggers_dropped(&self) -> u64 {
        self.triggers.dropped
    }

    /// Returns the trigger interval (TRIGINT).
    pub(crate) fn trigger_interval(&self) -> Duration {
        Duration::from_millis(self.int_attribute(Attribute::TRIGINT).max(0) as u64)
    }

    /// Returns `true` if the queue has a consumer: a handle that is open for input, or the gateway itself.
    pub(crate) fn has_consumer(&self, object: &QueueObject) -> bool {
        let open = object.local.as_ref().is_some_and(|local| local.open_input > 0);
        open || self.is_watched(object.number())
    }

    /// Returns the number of messages that count for triggering before a put, or `None` if triggering is off.
    /// Expired messages do not count.
    pub(crate) fn trigger_depth_before_put(&mut self, now: Now, number: u64) -> Option<u64> {
        let object = self.directory.get(number).filter(|object| object.attrs.trigger.on)?;
        if object.local.as_ref()?.next_expiry.is_some_and(|due| due <= now.wall_ms) {
            self.sweep_queue(now, number);
        }
        Some(self.directory.get(number)?.trigger_depth())
    }

    /// Evaluates triggering for a put. `first` is its first stored message, `messages` is its number of
    /// segments (1 if unsegmented), and `before` is the number of qualifying messages before the put.
    pub(crate) fn evaluate_put_trigger(
        &mut self,
        now: Now,
        first: &HeldMessage,
        before: u64,
        messages: u64,
        batch: &mut Batch,
    ) {
        if self.triggers.put_in_progress == Some(PutInProgress::TriggerMessage) {
            return;
        }
        let event = TriggerEvent::Put { priority: first.entry.priority, before, messages };
        if let Some(trigger) = self.evaluate_trigger(now, first.queue, event, batch) {
            self.triggers.waiting.insert(first.entry.id, trigger);
        }
    }

    /// Handles the backout of a put. With TRIGTYPE(EVERY), its trigger message is cancelled too.
    pub(crate) fn on_put_backed_out(&mut self, message: Id) {
        if let Some(Trigger { queue, cause, .. }) = self.triggers.resolve(message, false)
            && let Some(local) = self.directory.local_mut(queue)
        {
            local.trigger_history.record_backout(cause);
        }
    }

    /// Records a trigger event other than a put, to be evaluated at the end of the call.
    pub(crate) fn queue_trigger_event(&mut self, number: u64, event: TriggerEvent) {
        if self
            .directory
            .get(number)
            .is_some_and(|object| object.attrs.trigger.on && object.trigger_depth() > 0)
        {
            self.triggers.pending_events.entry(number).or_insert(event);
        }
    }

    /// Records a trigger event for every queue that uses `init_q`, which has just gained its first consumer.
    pub(crate) fn on_init_q_opened(&mut self, init_q: QName) {
        for number in self.directory.queues_with_init_q(init_q) {
            self.queue_trigger_event(number, TriggerEvent::Served);
        }
    }

    /// Returns the queue's trigger message if all conditions hold, and records that the queue has triggered.
    fn evaluate_trigger(
        &mut self,
        now: Now,
        number: u64,
        event: TriggerEvent,
        batch: &mut Batch,
    ) -> Option<Trigger> {
        let object = self.directory.get(number)?;
        let context = TriggerContext { manager: self, object, event, now: now.instant };
        if let Some(unmet) = context.first_unmet_condition() {
            self.record_unmet_condition(now, number, event, unmet);
            return None;
        }
        let body = message::body(&context, self.ccsid());
        let TriggerAttributes { init_q, kind, .. } = object.attrs.trigger;
        let from_dead_letter = self.triggers.put_in_progress == Some(PutInProgress::DeadLetter);
        if let Some(local) = self.directory.local_mut(number) {
            (local.trigger_history.last_triggered, local.trigger_history.last_warning) =
                (Some(now.instant), None);
            local.trigger_history.record(now.wall_ms, event.into(), TriggerOutcome::Triggered);
        }
        if kind == TriggerType::Depth {
            self.turn_trigger_off(number, batch);
        }
        Some(Trigger {
            queue: number,
            cause: event.into(),
            init_q,
            body,
            survives_backout: kind != TriggerType::Every,
            from_dead_letter,
        })
    }

    /// Records why no trigger message was generated. A missing process, initiation queue or trigger monitor
    /// would otherwise go unnoticed, so it is also logged, once per condition.
    fn record_unmet_condition(&mut self, now: Now, number: u64, event: TriggerEvent, unmet: Condition) {
        let Some(local) = self.directory.local_mut(number) else { return };
        local.trigger_history.record(now.wall_ms, event.into(), TriggerOutcome::Unmet(unmet));
        let is_setup_problem =
            matches!(unmet, Condition::Process | Condition::InitiationQueue | Condition::Monitor);
        if !is_setup_problem || local.trigger_history.last_warning == Some(unmet) {
            return;
        }
        local.trigger_history.last_warning = Some(unmet);
        let Some(object) = self.directory.get(number) else { return };
        let ConditionStatus { found, advice, .. } =
            TriggerContext { manager: self, object, event, now: now.instant }.condition_status(unmet);
        let queue = object.definition.queue_name();
        self.triggers.warnings.push(format!("{queue} does not trigger: {found}; {advice}"));
    }

    /// Sets NOTRIGGER after a TRIGTYPE(DEPTH) trigger. An application or operator must turn triggering on
    /// again.
    fn turn_trigger_off(&mut self, number: u64, batch: &mut Batch) {
        let Some(object) = self.directory.get_mut(number) else { return };
        object.definition.attributes.set(Attribute::TRIGGER, Value::Flag(false));
        object.attrs.trigger.on = false;
        if object.definition.dynamic != DefinitionType::Temporary {
            object.position = batch.position();
            let mut commit = Commit::default();
            commit.set(object.definition.key(), object.definition.encode());
            batch.commit(commit);
        }
    }

    /// Runs at the end of each call. Puts the ready trigger messages, and evaluates the recorded trigger
    /// events one at a time.
    pub(crate) fn process_triggers(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<Effect>) {
        for evaluations in 0.. {
            while let Some(trigger) = self.triggers.ready.pop_front() {
                self.put_trigger(now, trigger, batch, out);
            }
            if evaluations == EVALUATIONS_MAX {
                break;
            }
            let Some((number, event)) = self.triggers.pending_events.pop_first() else { break };
            let trigger = self.evaluate_trigger(now, number, event, batch);
            self.triggers.ready.extend(trigger);
        }
        out.extend(std::mem::take(&mut self.triggers.warnings).into_iter().map(Effect::Warn));
    }

    /// Puts a trigger message on its initiation queue or, failing that, on the dead-letter queue. If both
    /// fail, the message is dropped and counted.
    fn put_trigger(&mut self, now: Now, trigger: Trigger, batch: &mut Batch, out: &mut Vec<Effect>) {
        let Trigger { queue, cause, init_q, body, from_dead_letter, .. } = trigger;
        let md = message::descriptor(now, self.settings.name, self.ccsid(), self.new_msg_id(batch.start()));
        let message =
            GeneratedMessage { queue: init_q, q_mgr: QMgrName::BLANK, md: md.clone(), body: body.clone() };
        let mut held = Vec::new();
        self.triggers.put_in_progress = Some(PutInProgress::TriggerMessage);
        let put = self.put_generated(now, message, Rights::Admin, None, batch, &mut held);
        if let Err(reason) = put {
            self.triggers.put_in_progress = Some(PutInProgress::DeadLetter);
            let letter = UndeliverableMessage { reason, queue: init_q, q_mgr: self.settings.name, md, body };
            let dead_letter_result = match from_dead_letter {
                true => Err(reason),
                false => self.dead_letter(now, letter, None, batch, &mut held),
            };
            let outcome = match dead_letter_result {
                Ok(()) => TriggerOutcome::DeadLetter(reason),
                Err(_) => TriggerOutcome::Lost(reason),
            };
            self.triggers.dropped += u64::from(dead_letter_result.is_err());
            if let Some(object) = self.directory.get_mut(queue) {
                let name = object.definition.queue_name();
                self.triggers.warnings.push(format!("{name}, initiation queue {init_q}: {outcome}"));
                if let Some(local) = object.local.as_deref_mut() {
                    local.trigger_history.record(now.wall_ms, cause, outcome);
                }
            }
        }
        self.triggers.put_in_progress = None;
        self.make_visible(now, held, None, batch, out);
    }
}
