//! Delivery records: the outcome of a message at each device, and the replacement and cancellation of waiting copies
//! (devices.md#delivery-records).

mod claims;
mod credit;
mod discarded;
mod exempt;
mod extras;
mod handover;
mod held_copies;
mod intake;
mod kept;
mod kept_limits;
mod letters;
mod marks;
mod moved;
mod options;
mod overflow;
mod peer_notices;
mod previous;
mod rank;
mod reconcile;
mod record;
mod records;
mod refused;
mod releases;
mod replace;
mod requests;
mod results;
mod retention;
mod schedule;
mod spares;
mod starvation;
mod travelling;
mod versions;
mod view;
mod withdraw;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use mq_wire::{MsgId, UserId};
use store::{Batch, Commit, Id, UnitId};

use super::Messages;
use super::transaction::Transaction;
use crate::Now;
use crate::area::common::{DeviceNumber, Version, WaveMinimum, keys};
use crate::area::registry::Registry;
use claims::ClaimReader;
pub use claims::RecipientList;
pub(crate) use credit::Freed;
pub(crate) use extras::Selection;
pub(crate) use handover::ImportedDeliveries;
use intake::StagedUnit;
pub(crate) use intake::{CopyRules, NewRecord};
use kept::KeptIndex;
pub use kept::{KeptMessage, KeptStats};
pub(crate) use marks::Mark;
pub(crate) use options::ignored_request;
use peer_notices::Outbox;
pub use peer_notices::{PeerNotices, UnconfirmedStop};
use rank::PutTimes;
use reconcile::RepeatedCopies;
pub use reconcile::RepeatsElsewhere;
pub(crate) use reconcile::{Checksum, Need};
pub use reconcile::{Difference, RollbackCounts, Stuck, StuckSearch, VersionStanding};
pub(super) use record::LAST_ID;
use record::Record;
pub use record::{CopyCounts, CopyRef, CopyState};
use records::Records;
pub use releases::Treatment;
pub use requests::DueSummary;
use requests::Requests;
pub use results::ResultState;
use results::StoredResult;
use retention::Retention;
pub use schedule::Scheduled;
use spares::Spares;
use starvation::Starvation;
use versions::Versions;
pub use view::{CopyView, DeliveryView, ResultCounts, TrackingStats};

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
    /// The successes that each wave but the last needs, unless its message says otherwise.
    pub wave_minimum: WaveMinimum,
}

#[derive(Debug, Default)]
pub(crate) struct Tracking {
    /// No new message is tracked until the rules are set.
    rules: Option<TrackingRules>,
    claim_reader: Option<ClaimReader>,
    is_suspended: bool,
    /// Whether this is a member of a sharded gateway, whose summaries are parts of a whole.
    is_sharded: bool,
    /// See `Area::set_older_reader`.
    has_older_reader: bool,
    records: Records,
    requests: Requests,
    retention: Retention,
    kept: KeptIndex,
    spares: Spares,
    starvation: Starvation,
    versions: Versions,
    put_times: PutTimes,
    outbox: Outbox,
    /// The next copy of each version whose waiting copies are being withdrawn. After a restart it begins again.
    halting: BTreeMap<Version, CopyRef>,
    repeated: RepeatedCopies,
    /// The devices among those whose earlier copies are at other members.
    repeated_elsewhere: Vec<RepeatsElsewhere<DeviceNumber>>,
    /// The owed versions whose last copies matched no subscription of their devices' connections.
    unmatched: BTreeSet<(DeviceNumber, Version)>,
    /// The running rollouts for which a device that is owed a copy has asked for messages since their last release.
    requested: BTreeSet<Version>,
    /// The last put that was older than a version which had arrived before it, and that version.
    outranked: Option<(MsgId, MsgId)>,
    is_outranked_reported: bool,
    staged: BTreeMap<UnitId, StagedUnit>,
    next_check: Option<Instant>,
    /// When the offloaded queues that hold withdrawn messages are loaded.
    next_collection: Option<Instant>,
    /// The copies that were replaced or cancelled since the start.
    withdrawn: CopyCounts,
}

impl Tracking {
    /// Restores one stored key. Returns `None` if it is malformed. A record must come before its copies.
    pub(crate) fn recover(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        match key.split_at_checked(2)? {
            (keys::DELIVERY, key) => self.records.recover(key, value),
            (keys::REQUEST, key) => self.requests.recover(key, value),
            (keys::MARKS, key) => self.versions.recover(key, value),
            _ => (key == keys::HAS_EXTRAS).then(|| self.records.has_extras_key = true),
        }
    }

    /// Builds the derived state, after all keys were recovered.
    pub(super) fn finish_recovery(&mut self) {
        self.records.rebuild_replaceable();
        self.retention.recover(&mut self.records);
        for (id, record) in self.records.iter_mut() {
            self.kept.insert(id, record);
            self.versions.recover_subject(record);
            self.put_times.recover(record);
            self.outbox.on_record_changed(record);
        }
        self.versions.finish_recovery();
        self.derive_receipts();
        self.complete_receipts();
        let halted = self.versions.iter().filter(|(_, head)| head.is_halted);
        self.halting.extend(halted.map(|(version, _)| (version, CopyRef::MIN)));
    }

    /// Records the outcome of a message, if it is tracked.
    pub(super) fn on_finished(
        &mut self,
        number: DeviceNumber,
        id: Id,
        state: CopyState,
        is_uncollected: bool,
        now_ms: u64,
    ) {
        self.withdrawn[state] += u64::from(matches!(state, CopyState::Replaced | CopyState::Cancelled));
        if let Some(at) = self.records.find(id) {
            let result_s = self.records.get(at.record).and_then(Record::result_s);
            self.records.update(at, |copy| {
                copy.result = match result_s.filter(|_| state == CopyState::Delivered) {
                    Some(time_s) if copy.result == StoredResult::NONE => {
                        StoredResult::awaited(now_ms, time_s)
                    }
                    Some(_) => copy.result,
                    None => StoredResult::NONE,
                };
                copy.state = state;
                copy.is_uncollected = is_uncollected;
            });
            self.restore_retried(at, number, state);
            if state == CopyState::Delivered {
                self.on_delivered(at.record, number);
            }
        } else if self.records.get(id).is_some_and(|record| record.is_copying) {
            self.end_deferral(id);
            self.records.end_copying(id, Some((number, state)));
            self.forget_kept(id, now_ms);
        }
    }

    /// Records that a device may have a message although it is queued again, so that it is never reported as withdrawn.
    pub(super) fn on_possibly_delivered(&mut self, id: Id) {
        if let Some(at) = self.records.find(id) {
            self.records.update(at, |copy| copy.state = CopyState::InDoubt);
        }
    }

    /// Adds the changed records to `commit`.
    pub(crate) fn save(&mut self, now_ms: u64, commit: &mut Commit) {
        self.hide_repeated();
        self.versions.save(commit, |msg_id| self.outbox.on_version_changed(msg_id));
        self.records.save(now_ms, commit, |id, record| {
            self.requests.on_record_changed(record.msg_id);
            self.retention.on_record_changed(id, record);
            self.outbox.on_record_changed(record);
        });
    }

    pub(crate) fn has_older_reader(&self) -> bool {
        self.has_older_reader
    }

    pub(crate) fn next_timeout(&self, now: Instant) -> Option<Instant> {
        let check =
            (!self.records.is_empty() || !self.versions.is_empty()).then(|| self.next_check.unwrap_or(now));
        let step = (!self.halting.is_empty() || self.outbox.is_outdated()).then_some(now);
        check.into_iter().chain(self.requests.next_step(now)).chain(step).min()
    }
}

impl Messages {
    /// Takes a finished message out of its record, because a copy in another record stands for it.
    pub(crate) fn uncount_copy(&mut self, id: Id) {
        let records = &mut self.tracking.records;
        if let Some(at) = records.find(id) {
            records.update(at, |copy| copy.has_returned = true);
        }
    }

    pub(crate) fn set_tracking_rules(&mut self, rules: TrackingRules) {
        self.tracking.rules = Some(rules);
    }

    pub(crate) fn set_dead_letters(&mut self, may_exist: bool) {
        self.tracking.retention.has_dead_letters = may_exist || self.reports.len() > 0;
    }

    pub(crate) fn set_older_reader(&mut self, is_present: bool) {
        self.tracking.has_older_reader = is_present;
    }

    pub(crate) fn suspend_tracking(&mut self, is_suspended: bool) {
        self.tracking.is_suspended = is_suspended;
    }

    /// Runs one step of each background task that is due.
    pub(crate) fn continue_tracking(&mut self, now: Now, registry: &Registry, batch: &mut Batch) {
        let mut tx = Transaction::default();
        self.continue_cancellations(now, registry, &mut tx);
        self.continue_halting(registry, &mut tx);
        self.commit(tx, batch);
        self.update_notices();
        if self.tracking.next_check.is_some_and(|at| at > now.instant) {
            return;
        }
        self.tracking.requests.retry_delayed();
        self.schedule_collection(now.instant);
        let mut tx = Transaction::default();
        let mut has_more = false;
        if self.sweep_paused_until().is_none() {
            self.expire_kept(now.wall_ms, &mut tx);
            has_more |= self.tracking.time_out_results(now.wall_ms, registry);
            has_more |= self.expire_spares(registry, &mut tx);
            has_more |= self.tracking.prune(now.wall_ms, &mut tx);
        }
        self.commit(tx, batch);
        self.tracking.next_check = (!has_more).then(|| now.instant + CHECK_INTERVAL);
    }
}
