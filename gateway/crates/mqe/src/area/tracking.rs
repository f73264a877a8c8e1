//! Delivery records: the outcome of a message at each device, and the replacement and cancellation of waiting copies
//! (devices.md#delivery-records).
//!
//! A copy's state changes in the commit that causes the change. Several copies share a stored key, so no other commit
//! may be added to the batch between a change and its commit.

mod credit;
mod intake;
mod options;
mod record;
mod records;
mod replace;
mod requests;
mod retention;
mod view;
mod withdraw;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mq_wire::UserId;
use store::{Batch, Commit, Id, UnitId};

use super::history::Completion;
use super::{Area, keys};
use crate::Now;
pub(super) use credit::{Freed, Incoming};
pub(super) use intake::NewCopy;
pub(super) use options::ignored_request;
pub(super) use record::Origin;
pub use record::{CopyCounts, CopyRef, CopyState};
pub use requests::DueSummary;
pub use view::{CopyView, DeliveryView, TrackingStats};

/// The interval between checks for old records, withdrawn messages and summaries to retry.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The configuration of delivery records.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct TrackingRules {
    /// How long a record is kept after its last copy has an outcome.
    pub retention: Duration,
    /// The memory for such records, above which the oldest are deleted early.
    pub retained_bytes_max: u64,
    /// Patterns for the queues on which every message replaces the waiting ones, by class name. `None` stands for the
    /// devices without a class.
    pub newest_only: Vec<(Option<String>, String)>,
    /// Patterns for the users that may cancel other users' messages.
    pub cancel_users: Vec<UserId>,
}

#[derive(Debug, Default)]
pub(super) struct Tracking {
    /// No new message is tracked until the rules are set.
    rules: Option<TrackingRules>,
    is_suspended: bool,
    records: records::Records,
    requests: requests::Requests,
    retention: retention::Retention,
    staged: BTreeMap<UnitId, intake::StagedUnit>,
    next_check: Option<Instant>,
    /// When the offloaded queues that hold withdrawn messages are loaded.
    next_collection: Option<Instant>,
    /// The copies that were replaced or cancelled since the start.
    withdrawn: CopyCounts,
}

impl Tracking {
    /// Restores one stored key. Returns `None` if it is malformed. A record must come before its copies.
    pub(super) fn recover(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        match key.strip_prefix(keys::DELIVERY) {
            Some(key) => self.records.recover(key, value),
            None => self.requests.recover(key.strip_prefix(keys::REQUEST)?, value),
        }
    }

    /// Records the outcome of a message, if it is tracked.
    pub(super) fn on_completed(&mut self, completion: &Completion, now_ms: u64, commit: &mut Commit) {
        let Completion { number, id, outcome, reason } = *completion;
        let state = CopyState::after(outcome, reason.is_some());
        self.on_finished(number, id, state, now_ms, commit);
    }

    pub(super) fn on_finished(
        &mut self,
        number: u32,
        id: Id,
        state: CopyState,
        now_ms: u64,
        commit: &mut Commit,
    ) {
        if let Some(at) = self.records.find(id) {
            self.records.update(at, |copy| copy.state = state);
        } else if self.records.get(id).is_some_and(|record| record.is_copying) {
            self.records.end_copying(id, Some((number, state)));
        } else {
            return;
        }
        self.save(now_ms, commit);
    }

    /// Records that a device may have a message although it is queued again, so that it is never withdrawn.
    pub(super) fn on_possibly_delivered(&mut self, id: Id, now_ms: u64, commit: &mut Commit) {
        if let Some(at) = self.records.find(id) {
            self.records.update(at, |copy| copy.state = CopyState::InDoubt);
            self.save(now_ms, commit);
        }
    }

    /// Adds the changed records to `commit`.
    pub(super) fn save(&mut self, now_ms: u64, commit: &mut Commit) {
        self.records.save(now_ms, commit, |id, record| {
            self.requests.on_record_changed(record.msg_id);
            self.retention.on_record_changed(id, record);
        });
    }

    pub(super) fn next_timeout(&self, now: Instant) -> Option<Instant> {
        let check = (!self.records.is_empty()).then(|| self.next_check.unwrap_or(now));
        check.into_iter().chain(self.requests.next_step(now)).min()
    }
}

impl Area {
    /// Enables delivery records, or changes their configuration.
    #[doc(hidden)]
    pub fn set_tracking_rules(&mut self, rules: TrackingRules) {
        self.tracking.rules = Some(rules);
    }

    /// Sets whether new records are suspended, because a program that cannot read them may take over the store.
    #[doc(hidden)]
    pub fn suspend_tracking(&mut self, is_suspended: bool) {
        self.tracking.is_suspended = is_suspended;
    }

    /// Builds the derived state, after all keys were recovered.
    pub(super) fn finish_tracking_recovery(&mut self) {
        self.tracking.records.rebuild_replaceable();
        self.tracking.retention.recover(&mut self.tracking.records);
    }

    /// Runs one step of each background task that is due.
    pub(super) fn continue_tracking(&mut self, now: Now, batch: &mut Batch) {
        self.continue_cancellations(now, batch);
        if self.tracking.next_check.is_some_and(|at| at > now.instant) {
            return;
        }
        self.tracking.requests.retry_delayed();
        self.schedule_collection(now.instant);
        let mut commit = Commit::default();
        let has_more = self.sweep_paused_until().is_none() && self.tracking.prune(now.wall_ms, &mut commit);
        self.commit(commit, batch);
        self.tracking.next_check = (!has_more).then(|| now.instant + CHECK_INTERVAL);
    }
}
