//! The messages that block a source or an outbox, and an operator's request to set one aside. The task reports the
//! messages and carries out the request, because only it knows when no batch is in doubt.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::{Notify, oneshot};

use crate::schema::{BlockingMessage, Problem};

/// The state that a task shares with the admin API.
#[derive(Debug, Default)]
pub(crate) struct Blocking {
    state: Mutex<State>,
    requested: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The first message of each blocked sequence. A source has one sequence, and an outbox one for each device.
    messages: BTreeMap<u64, BlockingMessage>,
    request: Option<SetAsideRequest>,
}

/// A request to set a message aside.
#[derive(Debug)]
pub(crate) struct SetAsideRequest {
    pub(crate) message: BlockingMessage,
    responder: oneshot::Sender<Result<String, Problem>>,
}

impl SetAsideRequest {
    /// Reports what became of the message, as the rest of a sentence about it.
    pub(crate) fn succeed(self, outcome: &str) {
        let done = format!("message {} {outcome}", self.message.id);
        tracing::warn!(what = done, why = self.message.why, "operator action");
        _ = self.responder.send(Ok(done));
    }

    pub(crate) fn refuse(self, why: &str) {
        _ = self
            .responder
            .send(Err(Problem::refused(format!("message {} was not set aside: {why}", self.message.id))));
    }
}

impl Blocking {
    pub(crate) fn messages(&self) -> Vec<BlockingMessage> {
        self.state().messages.values().cloned().collect()
    }

    pub(crate) fn is_blocked(&self) -> bool {
        !self.state().messages.is_empty()
    }

    pub(crate) fn insert(&self, sequence: u64, message: BlockingMessage) {
        self.state().messages.insert(sequence, message);
    }

    pub(crate) fn remove(&self, sequences: impl IntoIterator<Item = u64>) {
        let mut state = self.state();
        for sequence in sequences {
            state.messages.remove(&sequence);
        }
    }

    pub(crate) fn clear(&self) {
        self.state().messages.clear();
    }

    /// Asks the task to set a message aside. Dropping the receiver withdraws the request, unless the task has begun.
    pub(crate) fn request_set_aside(
        &self,
        message: BlockingMessage,
    ) -> oneshot::Receiver<Result<String, Problem>> {
        let (responder, outcome) = oneshot::channel();
        let earlier = self.state().request.replace(SetAsideRequest { message, responder });
        if let Some(earlier) = earlier {
            earlier.refuse("a later request has replaced this one");
        }
        self.announce_request();
        outcome
    }

    pub(crate) fn has_request(&self) -> bool {
        self.state().request.as_ref().is_some_and(|request| !request.responder.is_closed())
    }

    /// Takes the request if the id of its message matches.
    pub(crate) fn take_request(&self, matches: impl FnOnce(&str) -> bool) -> Option<SetAsideRequest> {
        self.state().request.take_if(|request| !request.responder.is_closed() && matches(&request.message.id))
    }

    /// Lets [`Self::requested`] return once more.
    pub(super) fn announce_request(&self) {
        self.requested.notify_one();
    }

    /// Waits until a request is announced.
    pub(super) async fn requested(&self) {
        loop {
            self.requested.notified().await;
            if self.has_request() {
                return;
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
