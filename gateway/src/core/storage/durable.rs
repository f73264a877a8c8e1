//! Publishes the journal's durable position, and other store notifications, to tasks outside the core.
//!
//! Each time the store is opened, at startup or in a recovery, a new *run* begins with a new channel. A
//! failure is the last value on its channel, so no waiter can miss it, and a later run never reports an
//! earlier run's unsynced position as durable.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use store::{Position, StoreError, Watch};
use tokio::sync::Notify;

use crate::core::watch;

/// The latest state that the committer reported.
#[derive(Debug, Clone, Default)]
struct State {
    /// The final durable position before the store was last reopened.
    previous_run_end: Position,
    durable: Position,
    failed: Option<Arc<StoreError>>,
}

impl State {
    fn is_durable(&self, position: Position) -> bool {
        position <= self.previous_run_end
            || (position.start > self.previous_run_end.start && position <= self.durable)
    }
}

/// Receives the store's notifications and publishes them to each [`DurabilityWatcher`]. It lives as long as the store,
/// across recoveries.
#[derive(Debug)]
pub(crate) struct DurabilityNotifier {
    /// The channel for the currently open store. It is replaced by each recovery.
    state: Mutex<watch::Sender<State>>,
    /// Wakes the core, so that it can submit the batch that it has collected in the meantime.
    core: Notify,
    turn_wanted: AtomicBool,
}

impl DurabilityNotifier {
    /// Creates a notifier, and the receiver for the store's first run.
    pub(crate) fn new() -> (Arc<Self>, DurabilityWatcher) {
        let (sender, receiver) = watch::channel(State::default());
        let notifier =
            Self { state: Mutex::new(sender), core: Notify::new(), turn_wanted: AtomicBool::new(false) };
        (Arc::new(notifier), DurabilityWatcher { state: receiver })
    }

    /// Ends the current run, and returns the receiver for the next. Tasks that are still waiting for a
    /// position of the old run get an error.
    pub(crate) fn next_run(&self) -> DurabilityWatcher {
        let mut current = self.lock();
        let previous_run_end = current.get().durable;
        current.update(|state| {
            state.failed.get_or_insert_with(|| Arc::new(StoreError::Stopped));
        });
        let (sender, receiver) =
            watch::channel(State { previous_run_end, durable: previous_run_end, failed: None });
        *current = sender;
        DurabilityWatcher { state: receiver }
    }

    /// Waits until the store has sent a notification since the last call.
    pub(crate) async fn notified(&self) {
        self.core.notified().await;
    }

    /// Returns whether the store has asked to wake the core since the last call.
    pub(crate) fn take_wakeup_request(&self) -> bool {
        self.turn_wanted.swap(false, Ordering::AcqRel)
    }

    fn lock(&self) -> MutexGuard<'_, watch::Sender<State>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Watch for DurabilityNotifier {
    fn durable(&self, position: Position) {
        self.lock().update(|state| state.durable = state.durable.max(position));
        self.core.notify_one();
    }

    fn failed(&self, error: StoreError) {
        self.lock().update(|state| {
            state.failed.get_or_insert_with(|| Arc::new(error));
        });
        self.core.notify_one();
    }

    fn turn_wanted(&self) {
        self.turn_wanted.store(true, Ordering::Release);
        self.core.notify_one();
    }
}

/// Waits for journal positions to become durable. It is valid until the store is reopened.
#[derive(Debug, Clone)]
pub(crate) struct DurabilityWatcher {
    state: watch::Receiver<State>,
}

/// The journal failed or closed before the position was durable, so the response must not be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NotDurable;

impl DurabilityWatcher {
    /// Waits until the position is durable. Returns an error if the journal fails first.
    pub(crate) async fn wait(&self, position: Option<Position>) -> Result<(), NotDurable> {
        let Some(position) = position else { return Ok(()) };
        let check = |state: &State| match state.is_durable(position) {
            true => Some(Ok(())),
            false => state.failed.is_some().then_some(Err(NotDurable)),
        };
        self.state.wait(check).await.unwrap_or(Err(NotDurable))
    }

    pub(crate) fn is_durable(&self, position: Position) -> bool {
        self.state.get().is_durable(position)
    }

    /// Returns the error that stopped the journal, if any.
    pub(crate) fn failure(&self) -> Option<Arc<StoreError>> {
        self.state.get().failed.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(start: u32, batch: u64) -> Position {
        Position { start, batch }
    }

    #[tokio::test]
    async fn unsynced_position_never_becomes_durable() {
        let (notifier, old) = DurabilityNotifier::new();
        notifier.durable(position(3, 5));
        let waiting = tokio::spawn({
            let old = old.clone();
            async move { old.wait(Some(position(3, 6))).await }
        });
        let new = notifier.next_run();
        notifier.durable(position(4, 9));
        assert_eq!(waiting.await.unwrap(), Err(NotDurable));
        for durable in [&old, &new] {
            assert_eq!(durable.wait(Some(position(3, 5))).await, Ok(()));
            assert!(!durable.is_durable(position(3, 6)));
            assert!(durable.is_durable(position(2, 99)), "recovered positions are durable");
        }
        assert_eq!(
            old.wait(Some(position(4, 1))).await,
            Err(NotDurable),
            "the old receiver ignores the next run"
        );
        assert_eq!(new.wait(Some(position(4, 9))).await, Ok(()));
        assert!(old.failure().is_some() && new.failure().is_none());
    }

    #[tokio::test]
    async fn failure_does_not_outlive_recovery() {
        let (notifier, old) = DurabilityNotifier::new();
        notifier.failed(StoreError::Stopped);
        let new = notifier.next_run();
        notifier.durable(position(2, 1));
        assert!(old.failure().is_some());
        assert!(new.failure().is_none());
        notifier.failed(StoreError::Stopped);
        assert!(new.failure().is_some());
    }

    #[tokio::test]
    async fn store_request_wakes_core_once() {
        let (notifier, _durable) = DurabilityNotifier::new();
        notifier.turn_wanted();
        notifier.notified().await;
        assert!(notifier.take_wakeup_request());
        assert!(!notifier.take_wakeup_request());
    }
}
