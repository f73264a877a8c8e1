//! The progress of a batch through the chain. An input becomes any number of messages, which succeed or fail together.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use mq_wire::{QMgrName, QName, Reason};

use super::ChainOutcome;
use super::call::ExitSpec;
use crate::attempts::RetryCounts;
use crate::state::Run;
use crate::{Claim, EarlierAttempt, ExitMessage, StableId, Trail};

/// A message in the chain.
#[derive(Clone)]
pub(super) struct Item {
    pub(super) message: ExitMessage,
    /// The index in the batch of the input that this message is, or was emitted for.
    pub(super) input: usize,
    /// The input's number since the chain was started.
    pub(super) number: u64,
    pub(super) stable_id: StableId,
    /// This is not in `message`, which an exit can replace.
    pub(super) trail: Option<Arc<Trail>>,
    pub(super) earlier_attempt: Option<Arc<EarlierAttempt>>,
    /// The number of exits at the start of the chain that an earlier attempt has passed.
    pub(super) passed_exits: usize,
    pub(super) is_emitted: bool,
    /// The destinations that the section of the emitting exit authorises.
    pub(super) may_emit: Option<Arc<[String]>>,
    /// The number of the input's emitted messages, which all of its items share once there are any.
    pub(super) emitted_count: Option<Arc<AtomicUsize>>,
    pub(super) retries: RetryCounts,
    pub(super) run: Arc<Run>,
    /// Whether another worker of the current stage has an earlier message of the same input.
    pub(super) is_out_of_turn: bool,
    /// The index within the current stage of the first exit that has yet to run.
    pub(super) next_exit: usize,
}

impl Item {
    /// Returns whether an exit must not be called, because the message has had its effects.
    pub(super) fn has_passed(&self, exit: &ExitSpec) -> bool {
        let has_changed = |trail: &Arc<Trail>| trail.exits(self.message.origin()).contains(&exit.trail_name);
        self.trail.as_ref().is_some_and(|trail| trail.is_kept)
            || exit.number <= self.passed_exits && !exit.checks_every_attempt.load(Relaxed)
            || self.trail.as_ref().is_some_and(has_changed)
    }

    /// Adds the exit that has produced the message to its trail.
    pub(super) fn record_change(&mut self, exit: &ExitSpec, claims: &mut Vec<Claim>) {
        let trail = Arc::make_mut(self.trail.get_or_insert_default());
        trail.add(&exit.trail_name, &self.message);
        for claim in claims.iter_mut() {
            claim.keep_on = exit.section.keep_discarded.map(|queue| queue.to_string());
        }
        trail.claims.append(claims);
    }

    /// Returns a discarded message addressed to `queue`, at the queue manager that it came from.
    pub(super) fn kept_on(&self, queue: QName) -> Self {
        let mut message = self.message.clone();
        let mut trail = Trail { is_kept: true, ..Trail::default() };
        if let Ok(mut header) = message.xqh_mut() {
            header.remote_q_name = queue;
            header.remote_q_mgr_name = QMgrName::BLANK;
            trail = Trail::for_kept(&mut header.msg_desc);
        }
        let may_emit = Some([queue.to_string(), format!("{queue}@*")].into());
        Self { message, trail: Some(trail.into()), is_emitted: true, may_emit, ..self.clone() }
    }

    fn into_message(mut self) -> ExitMessage {
        self.message.may_emit = self.may_emit;
        self.message.trail = self.trail;
        self.message
    }
}

/// The result of running a message through some exits.
#[expect(clippy::large_enum_variant, reason = "nearly every step is `Done`")]
pub(super) enum Step {
    /// The message has passed all exits that the caller can run.
    Done(Item),
    /// An exit discarded the message or emitted others. These messages continue in its place.
    Replace(Vec<Item>),
    Refuse(Reason, String),
    Halt(Halt),
}

/// The reason why an input and all later ones stay at their source. The text names the exit.
pub(super) enum Halt {
    Retry { exit: String, why: String },
    Close(String),
    Stop(String),
}

/// The results for consecutive messages.
#[derive(Default)]
pub(super) struct Progress {
    /// The messages that continue, in order.
    pub(super) items: Vec<Item>,
    refused: BTreeMap<usize, ChainOutcome>,
    /// The first input that stays at its source.
    pub(super) halt: Option<(usize, Halt)>,
}

impl Progress {
    pub(super) fn with_capacity(count: usize) -> Self {
        Self { items: Vec::with_capacity(count), ..Self::default() }
    }

    /// Records the result for a message of `input`, which was at the front of `waiting`.
    pub(super) fn record(&mut self, input: usize, step: Step, waiting: &mut VecDeque<Item>) {
        match step {
            Step::Done(item) => self.items.push(item),
            Step::Replace(items) => items.into_iter().rev().for_each(|item| waiting.push_front(item)),
            Step::Refuse(reason, why) => {
                while waiting.pop_front_if(|item| item.input == input).is_some() {}
                self.refused.entry(input).or_insert(ChainOutcome::Refused { reason, why });
            }
            Step::Halt(halt) => {
                waiting.clear();
                self.halt = Some((input, halt));
            }
        }
    }

    /// Adds the results for messages from [`Self::take_items`], which precede any earlier halt.
    pub(super) fn append(&mut self, other: Self) {
        self.items.extend(other.items);
        for (input, outcome) in other.refused {
            self.refused.entry(input).or_insert(outcome);
        }
        self.halt = other.halt.or(self.halt.take());
    }

    /// Removes the messages, and returns those whose input is neither refused nor halted.
    pub(super) fn take_items(&mut self) -> Vec<Item> {
        let mut items = std::mem::take(&mut self.items);
        let end = self.halt.as_ref().map_or(usize::MAX, |(input, _)| *input);
        items.retain(|item| item.input < end && !self.refused.contains_key(&item.input));
        items
    }

    /// Returns the outcomes of the inputs, or of those before the halt.
    pub(super) fn take_outcomes(&mut self, inputs: Range<usize>) -> Vec<ChainOutcome> {
        let mut items = self.take_items().into_iter().peekable();
        let end = self.halt.as_ref().map_or(inputs.end, |(input, _)| *input);
        let outcome = |input| {
            let message =
                items.next_if(|item| item.input == input && !item.is_emitted).map(Item::into_message);
            let emitted = std::iter::from_fn(|| items.next_if(|item| item.input == input));
            let emitted = Vec::from_iter(emitted.map(Item::into_message));
            self.refused.remove(&input).unwrap_or(ChainOutcome::Passed { message, emitted })
        };
        (inputs.start..end).map(outcome).collect()
    }
}
