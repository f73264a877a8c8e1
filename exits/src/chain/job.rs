//! A job: one slice of a batch, processed by one worker. Its messages and results are never held only on the
//! worker's stack, so the pool can recover them from an instance that hangs.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::progress::{Halt, Item, Progress, Step};

/// The unprocessed messages of a slice, and the results so far.
pub(super) struct Job {
    waiting: VecDeque<Item>,
    /// The message that a worker is processing. It is the current exit's input if that exit passes failures on.
    current: Option<Item>,
    progress: Progress,
    reply: oneshot::Sender<Progress>,
    /// Counts the job as running in its direction while a worker has it.
    pub(super) running: Option<Arc<()>>,
}

impl Job {
    pub(super) fn new(items: Vec<Item>, reply: oneshot::Sender<Progress>) -> Self {
        let progress = Progress::with_capacity(items.len());
        Self { waiting: items.into(), current: None, progress, reply, running: None }
    }

    /// Returns the first message that has no result, if any.
    pub(super) fn first(&self) -> Option<&Item> {
        self.current.as_ref().or(self.waiting.front())
    }

    /// Returns the next message, or `None` if all have a result or the caller has stopped waiting.
    pub(super) fn next(&mut self) -> Option<Item> {
        self.current =
            self.current.take().or_else(|| self.waiting.pop_front()).filter(|_| !self.reply.is_closed());
        self.current.clone()
    }

    /// Saves the input to the exit that is about to run.
    pub(super) fn save_input(&mut self, input: &Item) {
        self.current = Some(input.clone());
    }

    /// Records the result for the current message.
    pub(super) fn record(&mut self, step: Step) {
        if let Some(current) = self.current.take() {
            self.progress.record(current.input, step, &mut self.waiting);
        }
    }

    /// Records a timeout for the current message. Without a result, the message skips the exit that timed out.
    pub(super) fn fail(&mut self, step: Option<Step>) {
        match step {
            Some(step) => self.record(step),
            None => self.current.iter_mut().for_each(|current| current.next_exit += 1),
        }
    }

    /// Finishes the job without running its remaining messages.
    pub(super) fn stop(mut self, why: &str) {
        if let Some(input) = self.first().map(|item| item.input) {
            self.progress.record(input, Step::Halt(Halt::Stop(why.to_owned())), &mut self.waiting);
        }
        self.finish();
    }

    /// Sends the results to the caller, if it is still waiting.
    pub(super) fn finish(self) {
        drop(self.running);
        let _ = self.reply.send(self.progress);
    }
}
