//! A queue for each contended key, so that a message which has lost a conflict wins its next attempt.
//!
//! A reservation joins the queues of all its keys at once, which rules out deadlocks. While it is first in a queue, nobody
//! else may write that key. A *lock* is a reservation for writes that are undecided, and also keeps readers out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mqe_exits::StateKey;
use tokio::sync::Notify;

use super::StateUse;

/// How long messages wait for contended keys before they are held as for a retry.
const TURN_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Default, Clone)]
pub(super) struct Reservations(Arc<Mutex<BTreeMap<StateKey, VecDeque<Arc<Ticket>>>>>);

/// Identifies a reservation by its address.
#[derive(Debug)]
pub(super) struct Ticket {
    is_lock: bool,
    /// The exits for whose keys it waits as long as a lock lasts.
    exact_exits: BTreeSet<Arc<str>>,
    advanced: Notify,
}

/// A place in the queues of some keys, until it is dropped.
#[derive(Debug)]
pub(super) struct Reservation {
    reservations: Reservations,
    keys: BTreeSet<StateKey>,
    pub(super) ticket: Arc<Ticket>,
}

impl Reservations {
    /// Queues for some keys, and waits a while for the turn. The lock on an exact exit's key can last for days, so the other keys
    /// stay free until that has ended.
    pub(super) async fn reserve(
        &self,
        keys: BTreeSet<StateKey>,
        exact_exits: BTreeSet<Arc<str>>,
    ) -> Reservation {
        let locked = keys.iter().filter(|key| exact_exits.contains(&key.exit) && self.is_locked(key));
        let locked = BTreeSet::from_iter(locked.cloned());
        if locked.len() < keys.len() {
            let partial = self.join(locked, false, exact_exits.clone());
            if !partial.wait_for_turn().await {
                return partial;
            }
        }

        let whole = self.join(keys, false, exact_exits);
        whole.wait_for_turn().await;
        whole
    }

    pub(super) fn lock(&self, keys: BTreeSet<StateKey>) -> Reservation {
        self.join(keys, true, BTreeSet::new())
    }

    /// Returns whether a message's reads and writes respect the reservations of others.
    pub(super) fn admit(&self, used: &StateUse) -> bool {
        let queues = self.queues();
        let first = |key| queues.get(key).and_then(VecDeque::front);
        let is_own = |first: &Arc<Ticket>| used.ticket.as_ref().is_some_and(|own| Arc::ptr_eq(own, first));
        used.access.reads.keys().filter_map(first).all(|first| !first.is_lock)
            && used.access.writes.keys().filter_map(first).all(is_own)
    }

    fn is_locked(&self, key: &StateKey) -> bool {
        self.queues().get(key).and_then(VecDeque::front).is_some_and(|first| first.is_lock)
    }

    fn join(&self, keys: BTreeSet<StateKey>, is_lock: bool, exact_exits: BTreeSet<Arc<str>>) -> Reservation {
        let ticket = Arc::new(Ticket { is_lock, exact_exits, advanced: Notify::new() });
        let mut queues = self.queues();
        for key in &keys {
            let queue = queues.entry(key.clone()).or_default();
            queue.insert(if is_lock { 0 } else { queue.len() }, Arc::clone(&ticket));
        }
        Reservation { reservations: self.clone(), keys, ticket }
    }

    fn queues(&self) -> MutexGuard<'_, BTreeMap<StateKey, VecDeque<Arc<Ticket>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reservation {
    /// Returns a key for which this is not first in the queue.
    pub(super) fn waits_for(&self) -> Option<&StateKey> {
        let queues = self.reservations.queues();
        let first = |key| queues.get(key).and_then(VecDeque::front);
        self.keys.iter().find(|key| first(*key).is_some_and(|first| !Arc::ptr_eq(first, &self.ticket)))
    }

    /// Returns the keys that others are also queuing for, and that may be committed early for them.
    pub(super) fn awaited_keys(&self) -> Vec<StateKey> {
        let queues = self.reservations.queues();
        self.keys
            .iter()
            .filter(|key| {
                queues.get(*key).is_some_and(|queue| {
                    queue.iter().skip(1).any(|other| !other.exact_exits.contains(&key.exit))
                })
            })
            .cloned()
            .collect()
    }

    /// Returns `false` after a timeout.
    async fn wait_for_turn(&self) -> bool {
        let turn = async {
            while self.waits_for().is_some() {
                self.ticket.advanced.notified().await;
            }
        };
        tokio::time::timeout(TURN_WAIT_MAX, turn).await.is_ok()
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut queues = self.reservations.queues();
        for key in &self.keys {
            let Some(queue) = queues.get_mut(key) else { continue };
            if let Some(at) = queue.iter().position(|ticket| Arc::ptr_eq(ticket, &self.ticket)) {
                queue.remove(at);
            }
            match queue.front() {
                Some(next) => next.advanced.notify_one(),
                None => _ = queues.remove(key),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn message_that_waits_for_a_claim_leaves_its_other_keys_free() {
        let claim = StateKey::new("deduplicate".into(), "order".into());
        let counter = StateKey::new("number".into(), "last".into());
        let reservations = Reservations::default();
        let duplicate = || {
            reservations.reserve([claim.clone(), counter.clone()].into(), [Arc::clone(&claim.exit)].into())
        };
        let other = || reservations.reserve([counter.clone()].into(), BTreeSet::new());

        let lock = reservations.lock([claim.clone()].into());
        let waiting = duplicate().await;
        assert_eq!(waiting.waits_for(), Some(&claim));
        assert_eq!(other().await.waits_for(), None);

        drop(waiting);
        let (first, ()) = tokio::join!(duplicate(), async { drop(lock) });
        assert_eq!(first.waits_for(), None);
        assert_eq!(other().await.waits_for(), Some(&counter));
    }
}
