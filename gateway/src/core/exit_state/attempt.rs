//! Runs the exits for messages that the core will commit. Sources, devices and operators share this.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mqe_exits::{Chain, ChainOutcome, ExitMessage, PendingWrites, ProcessedBatch, StateAccess, StateKey};

use super::reservations::{Reservation, Ticket};
use super::shared::SharedState;

const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The exits' reads and writes for one message.
#[derive(Debug)]
pub(crate) struct StateUse {
    pub(super) access: StateAccess,
    pub(super) ticket: Option<Arc<Ticket>>,
    is_outdated: AtomicBool,
}

impl StateUse {
    pub(super) fn mark_outdated(&self) {
        self.is_outdated.store(true, Ordering::Release);
    }

    pub(crate) fn has_writes(&self) -> bool {
        !self.access.writes.is_empty()
    }

    pub(crate) fn written_keys(&self) -> impl Iterator<Item = &StateKey> {
        self.access.writes.keys()
    }

    pub(crate) fn is_atomic(&self) -> bool {
        self.access.is_atomic
    }

    /// Returns whether the exits must run again for a retry, because a refusal drops what they have done.
    pub(crate) fn is_lost_by_refusal(&self) -> bool {
        self.has_writes() || self.is_atomic() || self.access.discarded.is_some()
    }

    pub(crate) fn why_discarded(&self) -> &str {
        self.access.discarded.as_deref().unwrap_or_default()
    }

    /// Returns whether the message cannot be committed until its exits have run again.
    pub(crate) fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::Acquire)
    }
}

/// One attempt at consecutive messages. Keep it until the core has committed or refused them.
#[derive(Debug, Default)]
pub(crate) struct ExitAttempt {
    pending: PendingWrites,
    /// The keys that the messages used in the previous attempt, if that lost a conflict.
    contended: BTreeSet<StateKey>,
    exact_exits: BTreeSet<Arc<str>>,
    reservation: Option<Reservation>,
    waits_for_key: bool,
}

impl ExitAttempt {
    /// Returns the attempt that follows a conflict. It reserves the keys of these messages when it begins.
    pub(crate) fn after_conflict<'a>(uses: impl IntoIterator<Item = &'a Arc<StateUse>>) -> Self {
        let mut attempt = Self::default();
        for StateAccess { reads, writes, exact_exits, .. } in uses.into_iter().map(|used| &used.access) {
            attempt.contended.extend(reads.keys().chain(writes.keys()).cloned());
            attempt.exact_exits.extend(exact_exits.iter().cloned());
        }
        attempt
    }

    /// Returns whether its messages were held for another one's keys. Setting them aside would then be no remedy.
    pub(crate) fn waits_for_key(&self) -> bool {
        self.waits_for_key
    }

    /// Runs the exits on the next messages, which see the writes of the earlier ones.
    pub(crate) async fn process(
        &mut self,
        state: &SharedState,
        chain: &Chain,
        messages: Vec<ExitMessage>,
    ) -> impl Iterator<Item = (ChainOutcome, Option<Arc<StateUse>>)> + use<> {
        let mut processed = ProcessedBatch::default();
        if !self.contended.is_empty() {
            let reservation = state
                .reservations
                .reserve(std::mem::take(&mut self.contended), std::mem::take(&mut self.exact_exits));
            let reservation = Box::pin(reservation).await;
            if let Some(key) = reservation.waits_for() {
                let why = format!(
                    "exit {}: a key of its state is in use by a message that has no outcome yet",
                    key.exit
                );
                let held = ChainOutcome::Held { retry_after: Some(RETRY_AFTER), is_closed: false, why };
                processed.outcomes = vec![held; messages.len()];
                self.waits_for_key = true;
            }
            self.reservation = Some(reservation);
        }

        if processed.outcomes.is_empty() {
            processed = chain.process_with_state(messages, &self.pending).await;
        }
        let ProcessedBatch { outcomes, mut accesses, .. } = processed;
        let ticket = self.reservation.as_ref().map(|reservation| Arc::clone(&reservation.ticket));
        outcomes.into_iter().enumerate().map(move |(index, outcome)| {
            let used =
                |access| StateUse { access, ticket: ticket.clone(), is_outdated: AtomicBool::new(false) };
            (outcome, accesses.remove(&index).map(|access| Arc::new(used(access))))
        })
    }
}
