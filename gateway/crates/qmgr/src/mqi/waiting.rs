//! The waiting gets of a queue. Gets that match a new message are served in arrival order, and gets that do
//! not match it add no cost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use mq_wire::GroupId;
use store::Id;

use crate::mqi::get::GetPlan;
use crate::mqi::verb::{CallId, ConnId};
use crate::queue::index::{Entry, Key, MatchKey};

/// A waiting get.
#[derive(Debug, Clone)]
pub(crate) struct Waiter {
    pub(crate) conn: ConnId,
    pub(crate) call: CallId,
    pub(crate) plan: GetPlan,
    /// The time at which the get fails with 2033, or `None` to wait indefinitely.
    pub(crate) deadline: Option<Instant>,
}

/// A waiter's sequence number, assigned in arrival order.
pub(crate) type Turn = u64;

#[derive(Debug, Default)]
pub(crate) struct WaitList {
    waiters: BTreeMap<Turn, Waiter>,
    /// Destructive gets, by match key. The oldest matching one receives the message.
    consumers: BTreeSet<(MatchKey, Turn)>,
    /// Browses, by match key. Every matching one receives the message.
    browsers: BTreeSet<(MatchKey, Turn)>,
    /// Gets and browses that must repeat their search when a message arrives, because it may make a different
    /// message eligible.
    rescan_waiters: BTreeSet<(MatchKey, Turn)>,
    /// Gets that resume when the queue's next scan completes.
    awaiting_scan: BTreeSet<Turn>,
}

/// A waiter that may be served after a message arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Candidate {
    /// The new message matches the waiter.
    Matches(Turn),
    /// The new message may make some message eligible, so the waiter must search again.
    MustSearch(Turn),
}

impl WaitList {
    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    pub(crate) fn add(&mut self, turn: Turn, waiter: Waiter) {
        let (match_key, _) = waiter.plan.criteria.match_key();
        let set = match (waiter.plan.needs_search(), waiter.plan.is_exclusive()) {
            (true, _) => &mut self.rescan_waiters,
            (false, true) => &mut self.consumers,
            (false, false) => &mut self.browsers,
        };
        set.insert((match_key, turn));
        self.waiters.insert(turn, waiter);
    }

    pub(crate) fn remove(&mut self, turn: Turn) -> Option<Waiter> {
        let waiter = self.waiters.remove(&turn)?;
        let (match_key, _) = waiter.plan.criteria.match_key();
        for set in [&mut self.consumers, &mut self.browsers, &mut self.rescan_waiters] {
            set.remove(&(match_key, turn));
        }
        self.awaiting_scan.remove(&turn);
        Some(waiter)
    }

    pub(crate) fn mark_awaiting_scan(&mut self, turn: Turn) {
        self.awaiting_scan.insert(turn);
    }

    pub(crate) fn take_awaiting_scan(&mut self) -> BTreeSet<Turn> {
        std::mem::take(&mut self.awaiting_scan)
    }

    /// If the get is waiting for a scan, makes it end once the messages up to `newest` have been examined,
    /// and returns `true`.
    pub(crate) fn expire_after_scan(&mut self, turn: Turn, newest: Id) -> bool {
        let waiter = self.waiters.get_mut(&turn).filter(|_| self.awaiting_scan.contains(&turn));
        waiter
            .map(|Waiter { plan, .. }| (plan.gmo.wait_interval, plan.max_scan_id) = (0, Some(newest)))
            .is_some()
    }

    pub(crate) fn get(&self, turn: Turn) -> Option<&Waiter> {
        self.waiters.get(&turn)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Turn, &Waiter)> {
        self.waiters.iter().map(|(turn, waiter)| (*turn, waiter))
    }

    /// Returns the oldest waiter after `after` that either consumes this message or must search again because
    /// of it.
    pub(crate) fn next_candidate(
        &self,
        key: Key,
        entry: &Entry,
        group_id: Option<GroupId>,
        after: Option<Turn>,
    ) -> Option<Candidate> {
        let from = after.map_or(0, |turn| turn + 1);
        let first = |set: &BTreeSet<(MatchKey, Turn)>, match_key| {
            set.range((match_key, from)..=(match_key, Turn::MAX)).next().map(|(_, turn)| *turn)
        };
        let consumer = MatchKey::all_matching(key, entry, group_id)
            .filter_map(|match_key| first(&self.consumers, match_key))
            .min();
        if self.rescan_waiters.is_empty() {
            return consumer.map(Candidate::Matches);
        }
        let searcher = MatchKey::all_matching(key, entry, group_id)
            .filter_map(|match_key| first(&self.rescan_waiters, match_key))
            .min();
        match (consumer, searcher) {
            (Some(consumer), Some(searcher)) if searcher < consumer => Some(Candidate::MustSearch(searcher)),
            (Some(consumer), _) => Some(Candidate::Matches(consumer)),
            (None, searcher) => searcher.map(Candidate::MustSearch),
        }
    }

    /// Returns all waiting browses that match this message, oldest first.
    pub(crate) fn browsers(&self, key: Key, entry: &Entry, group_id: Option<GroupId>) -> Vec<Turn> {
        if self.browsers.is_empty() {
            return Vec::new();
        }
        let mut turns: Vec<Turn> = MatchKey::all_matching(key, entry, group_id)
            .flat_map(|match_key| {
                self.browsers.range((match_key, 0)..=(match_key, Turn::MAX)).map(|(_, turn)| *turn)
            })
            .collect();
        turns.sort_unstable();
        turns
    }
}
