//! A queue for each contended key, so that a message which has lost a conflict wins its next attempt.
//!
//! A reservation joins the queues of all its keys at once, which rules out deadlocks. While it is first in a queue, nobody
//! else may write that key. A *lock* is a reservation for writes that are undecided, and also keeps readers out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mqe_exits::StateKey;
use tokio::sync::Notify;

use super::StateUse;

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
    pub(super) fn reserve(&self, keys: BTreeSet<StateKey>, exact_exits: BTreeSet<Arc<str>>) -> Reservation {
        self.join(keys, false, exact_exits)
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

    pub(super) async fn wait_for_turn(&self) {
        while self.waits_for().is_some() {
            self.ticket.advanced.notified().await;
        }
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
