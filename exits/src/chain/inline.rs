//! Runs a batch in the caller's task. For exits that never block, switching to an instance's thread would
//! cost more than the exits themselves.

use super::Verdict;
use super::instance::{StartedExit, run_exits};
use super::pool::Pool;
use crate::ExitMessage;

/// Returns the verdicts for a batch, as an instance would.
pub(super) async fn run(pool: &Pool, mut exits: Vec<StartedExit>, batch: Vec<ExitMessage>) -> Vec<Verdict> {
    let count = batch.len();
    let mut verdicts = Vec::with_capacity(count);
    for (original, number) in batch.into_iter().zip(pool.reserve_numbers(count)..) {
        // Only an instance can be abandoned, so there is always an outcome.
        let Some(outcome) = run_exits(pool, None, &mut exits, original.clone(), number, 0).await else {
            break;
        };
        let verdict = outcome.into_verdict(original);
        if verdict.is_stop() {
            verdicts.resize(count, verdict);
            break;
        }
        verdicts.push(verdict);
        // Let other tasks run during a long batch.
        tokio::task::coop::consume_budget().await;
    }
    verdicts
}
