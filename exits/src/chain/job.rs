//! A job: one slice of a batch, processed by one instance. Its messages and verdicts are never held only on
//! the instance's stack, so the pool can recover them from an instance that hangs.

use std::vec;

use mq_wire::Reason;
use tokio::sync::oneshot;

use super::Verdict;
use crate::ExitMessage;

/// The unprocessed messages of a slice, and the verdicts so far.
pub(super) struct Job {
    waiting: vec::IntoIter<ExitMessage>,
    /// A message that resumes after an exit that timed out.
    resumed: Option<WorkItem>,
    /// The message that an instance is processing.
    current: Option<CurrentMessage>,
    next_number: u64,
    verdicts: Vec<Verdict>,
    reply: oneshot::Sender<Vec<Verdict>>,
}

/// A message for an instance to process.
pub(super) struct WorkItem {
    pub(super) message: ExitMessage,
    /// The message before any exit changed it.
    original: ExitMessage,
    pub(super) number: u64,
    /// The index of the first exit that has yet to run.
    pub(super) from_exit: usize,
}

struct CurrentMessage {
    original: ExitMessage,
    number: u64,
    /// The input to the current exit. Kept only if the message passes when that exit fails.
    input: Option<ExitMessage>,
}

/// The outcome of running the exits on a message.
pub(super) enum MessageOutcome {
    Pass(ExitMessage),
    Undelivered { reason: Reason, explanation: String },
    Close { explanation: String },
    Stop { explanation: String },
}

impl MessageOutcome {
    /// Returns the verdict, given the message as it was before any exit changed it.
    pub(super) fn into_verdict(self, original: ExitMessage) -> Verdict {
        match self {
            Self::Pass(message) => Verdict::Pass(message),
            Self::Undelivered { reason, explanation } => {
                Verdict::Undelivered { message: original, reason, why: explanation }
            }
            Self::Close { explanation } => Verdict::CloseChannel { why: explanation },
            Self::Stop { explanation } => Verdict::Stopped { why: explanation },
        }
    }
}

impl Job {
    pub(super) fn new(
        messages: Vec<ExitMessage>,
        first_number: u64,
        reply: oneshot::Sender<Vec<Verdict>>,
    ) -> Self {
        let verdicts = Vec::with_capacity(messages.len());
        let waiting = messages.into_iter();
        Self { waiting, resumed: None, current: None, next_number: first_number, verdicts, reply }
    }

    /// Returns the next message, or `None` if all have a verdict or the caller has stopped waiting.
    pub(super) fn next(&mut self) -> Option<WorkItem> {
        if self.reply.is_closed() {
            return None;
        }
        let item = self.resumed.take().or_else(|| {
            let message = self.waiting.next()?;
            self.next_number += 1;
            Some(WorkItem { original: message.clone(), message, number: self.next_number - 1, from_exit: 0 })
        })?;
        self.current =
            Some(CurrentMessage { original: item.original.clone(), number: item.number, input: None });
        Some(item)
    }

    /// Saves the input to the exit that is about to run.
    pub(super) fn save_input(&mut self, input: Option<ExitMessage>) {
        if let Some(current) = &mut self.current {
            current.input = input;
        }
    }

    /// Records the verdict for the current message.
    pub(super) fn record_outcome(&mut self, outcome: MessageOutcome) {
        let Some(current) = self.current.take() else { return };
        match outcome.into_verdict(current.original) {
            verdict if verdict.is_stop() => self.fill_remaining(1, &verdict),
            verdict => self.verdicts.push(verdict),
        }
    }

    /// Makes the current message resume after `exit`, as if that exit had not been called.
    pub(super) fn skip_exit(&mut self, exit: usize) {
        self.resumed = self.current.take().map(|current| WorkItem {
            message: current.input.unwrap_or_else(|| current.original.clone()),
            original: current.original,
            number: current.number,
            from_exit: exit + 1,
        });
    }

    /// Gives every remaining message the verdict [`Verdict::Stopped`].
    pub(super) fn stop(&mut self, why: &str) {
        let in_progress =
            usize::from(self.current.take().is_some()) + usize::from(self.resumed.take().is_some());
        self.fill_remaining(in_progress, &Verdict::Stopped { why: why.to_owned() });
    }

    /// Returns whether all messages have a verdict.
    pub(super) fn is_done(&self) -> bool {
        self.current.is_none() && self.resumed.is_none() && self.waiting.as_slice().is_empty()
    }

    /// Sends the verdicts to the caller, if it is still waiting.
    pub(super) fn finish(self) {
        let _ = self.reply.send(self.verdicts);
    }

    fn fill_remaining(&mut self, in_progress: usize, verdict: &Verdict) {
        let count = in_progress + self.waiting.by_ref().count();
        self.verdicts.extend(std::iter::repeat_n(verdict, count).cloned());
    }
}
