//! Gives a batch the result of running its messages one at a time. They first run together. Then each message's reads of
//! the state are checked in order, and one that has missed an earlier write runs again.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use super::ChainOutcome;
use super::progress::{Halt, Item, Progress};
use super::stages::Stages;
use crate::attempts::RetryCounts;
use crate::state::Run;
use crate::{ExitMessage, PendingWrites, StableId, StateAccess};

/// A batch on its way through the chain.
pub(super) struct Batch<'a> {
    pub(super) stages: &'a Stages,
    pub(super) messages: &'a [ExitMessage],
    pub(super) retries: Vec<RetryCounts>,
    /// The message number of the first message.
    pub(super) first_number: u64,
    pub(super) pending: &'a PendingWrites,
}

/// The results for consecutive inputs.
#[derive(Default)]
pub(super) struct Results {
    pub(super) outcomes: Vec<ChainOutcome>,
    /// The reason why the input after those with an outcome stays at its source.
    pub(super) halt: Option<Halt>,
    /// The state accesses, by input.
    pub(super) accesses: BTreeMap<usize, StateAccess>,
}

type InputResult = (Result<ChainOutcome, Halt>, Option<StateAccess>);

impl Results {
    fn by_input(mut self, first_input: usize) -> VecDeque<InputResult> {
        let results = self.outcomes.into_iter().map(Ok).chain(self.halt.map(Err));
        results.zip(first_input..).map(|(result, input)| (result, self.accesses.remove(&input))).collect()
    }
}

impl Batch<'_> {
    pub(super) async fn run(&self) -> Results {
        let results = self.run_inputs(0..self.messages.len(), false).await;
        if results.accesses.is_empty() {
            return results;
        }
        // Boxing keeps the future small for exits without state.
        Box::pin(self.check_in_order(results)).await
    }

    async fn check_in_order(&self, first_results: Results) -> Results {
        let Some(committed) = self.stages.settings.state.as_deref() else { return first_results };
        let count = self.messages.len();
        let mut unchecked = first_results.by_input(0);
        let mut checked = Results::default();
        for input in 0..count {
            // The earlier run halted at a message that has since been run again.
            if unchecked.is_empty() {
                unchecked = self.run_inputs(input..count, false).await.by_input(input);
            }
            let mut next = unchecked.pop_front();
            if matches!(&next, Some((_, Some(access))) if !self.pending.confirms(access, committed)) {
                next = self.run_inputs(input..input + 1, true).await.by_input(input).pop_front();
            }
            let Some((result, access)) = next else { break };
            let result = result.and_then(|outcome| {
                let Some(mut access) = access else { return Ok(outcome) };
                if !matches!(outcome, ChainOutcome::Passed { .. }) {
                    access.writes.clear();
                }
                self.pending.add(&access, committed, |exit| self.stages.state_bytes_max(exit)).map_err(
                    |full| Halt::Retry {
                        exit: full.exit.to_string(),
                        why: format!("exit {}: {full}", full.exit),
                    },
                )?;
                checked.accesses.insert(input, access);
                Ok(outcome)
            });
            match result {
                Ok(outcome) => checked.outcomes.push(outcome),
                Err(halt) => return Results { halt: Some(halt), ..checked },
            }
        }
        checked
    }

    async fn run_inputs(&self, inputs: Range<usize>, is_sequential: bool) -> Results {
        let run = Run::new(self.stages.settings.state.clone(), self.pending.clone(), is_sequential);
        let item = |input: usize| Item {
            message: self.messages[input].clone().resumed(),
            trail: self.messages[input].trail.clone(),
            earlier_attempt: self.messages[input].earlier_attempt.clone(),
            passed_exits: self.stages.passed_by(&self.messages[input]),
            input,
            number: self.first_number + input as u64,
            stable_id: StableId::of(&self.messages[input]),
            is_emitted: false,
            may_emit: None,
            emitted_count: None,
            retries: self.retries[input].clone(),
            run: Arc::clone(&run),
            is_out_of_turn: false,
            next_exit: 0,
        };
        let mut progress = Progress::default();
        progress.items = inputs.clone().map(item).collect();
        self.stages.run(&mut progress).await;
        let outcomes = progress.take_outcomes(inputs);
        Results { outcomes, halt: progress.halt.map(|(_, halt)| halt), accesses: run.finish() }
    }
}
