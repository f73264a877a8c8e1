//! The messages that stay in the store outside any queue: those that are held for their time or their waves, and the current
//! ones (devices.md#releases).

use std::collections::BTreeSet;

use mq_wire::MsgId;
use store::{Id, Location};

use super::Tracking;
use super::extras::{Extras, Kept};
use super::record::{CopyState, DeviceCopy, FIRST_ID, LAST_ID, Record};
use super::replace::are_versions;
use super::schedule::{Schedule, Scheduled};
use crate::area::common::{
    DeviceNumber, Ending, Release, Rollout, RolloutRequest, RolloutStep, TrackingError, Version, WaveCounts,
};
use crate::area::messages::transaction::Transaction;
use crate::area::messages::{Messages, TraceEventKind, Usage};
use crate::{DeviceMessage, DeviceName};

pub(super) const SCHEDULED_MAX: usize = 100_000;
/// The maximum number of unfinished rollouts, and of the completed ones that can be retried.
pub(super) const ROLLOUTS_MAX: usize = 100;
/// The maximum size of all kept messages.
pub(super) const BYTES_MAX: u64 = 1 << 30;

/// The ids of the records whose messages are kept.
#[derive(Debug, Default)]
pub(super) struct KeptIndex {
    scheduled: Schedule,
    pub(super) rollouts: BTreeSet<Id>,
    pub(super) current: BTreeSet<Id>,
    pub(super) previous: BTreeSet<Id>,
    pub(super) previous_bytes: u64,
    /// The current and previous messages that expire, by that time.
    expiring: BTreeSet<(u64, Id)>,
    by_address: BTreeSet<(MsgId, DeviceName, Id)>,
    bytes: u64,
    /// The part of them that counts towards the limit.
    pub(super) limited_bytes: u64,
    /// Followers have limits of their own, so that messages which are not yet due cannot disturb the order of those that are.
    pub(super) followers: Usage,
    /// The current messages whose groups may have members that lack them.
    pub(super) unchecked: BTreeSet<Id>,
    /// See [`Tracking::lacking_checksum`].
    pub(super) without_checksum: BTreeSet<Id>,
}

/// A kept message.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct KeptMessage {
    /// The id of the message and its record.
    pub id: Id,
    /// Its location in the journal.
    pub location: Location,
    /// Its size.
    pub bytes: u64,
    /// Its MsgId.
    pub msg_id: MsgId,
    /// The device or group that it is for.
    pub address: DeviceName,
    /// Its version, unless it is only scheduled.
    pub version: Option<Version>,
    /// A digest of its address, queue and replacement key, if it has a key.
    pub subject: Option<u64>,
    /// The number of bytes at the end of its stored data that belong to the caller of `Area::hold`.
    pub trailer_bytes: u32,
    /// The time before which it is not released.
    pub due_ms: Option<u64>,
}

/// The numbers of kept messages.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct KeptStats {
    /// Those that wait only for their time.
    pub scheduled: u64,
    /// The current ones.
    pub current: u64,
    /// The unfinished rollouts.
    pub rollouts: u64,
    /// The paused ones among them.
    pub paused: u64,
}

impl KeptIndex {
    pub(super) fn is_empty(&self) -> bool {
        self.scheduled.is_empty()
            && self.rollouts.is_empty()
            && self.current.is_empty()
            && self.previous.is_empty()
    }

    pub(super) fn ids_for(&self, msg_id: MsgId, to: DeviceName) -> impl Iterator<Item = Id> {
        self.by_address.range((msg_id, to, FIRST_ID)..=(msg_id, to, LAST_ID)).map(|(.., id)| *id)
    }

    pub(super) fn insert(&mut self, id: Id, record: &Record) {
        let Some((extras, kept)) = record.extras.as_ref().zip(record.kept()) else { return };
        let address = record.address;
        self.by_address.insert((record.msg_id, address, id));
        self.bytes += kept.bytes;
        if kept.is_follower {
            self.followers = self.followers.plus(extras.limited_usage());
        } else if kept.is_previous {
            self.previous_bytes += kept.bytes;
        } else {
            self.limited_bytes += extras.limited_usage().bytes;
        }

        self.expiring.extend(kept.expiry_ms.filter(|_| kept.is_current).map(|at_ms| (at_ms, id)));
        if record.key.is_some() && extras.version.is_some() && extras.checksum.is_none() {
            self.without_checksum.insert(id);
        }
        if kept.is_previous {
            self.previous.insert(id);
        } else if kept.is_current {
            self.current.insert(id);
            self.unchecked.insert(id);
        } else if extras.rollout.is_some() {
            self.rollouts.insert(id);
        } else {
            let due_ms = extras.not_before_ms.unwrap_or(0);
            self.scheduled.insert(Scheduled { due_ms, id, address }, extras.rank.map(Id::from_u64));
        }
    }

    pub(super) fn remove(&mut self, id: Id, record: &Record) {
        let Some((extras, kept)) = record.extras.as_ref().zip(record.kept()) else { return };
        self.by_address.remove(&(record.msg_id, record.address, id));
        self.bytes -= kept.bytes;
        if kept.is_follower {
            self.followers = self.followers.minus(extras.limited_usage());
        } else if kept.is_previous {
            self.previous_bytes -= kept.bytes;
        } else {
            self.limited_bytes -= extras.limited_usage().bytes;
        }

        if let Some(at_ms) = kept.expiry_ms {
            self.expiring.remove(&(at_ms, id));
        }
        self.current.remove(&id);
        self.previous.remove(&id);
        self.unchecked.remove(&id);
        self.without_checksum.remove(&id);
        self.rollouts.remove(&id);
        self.scheduled.remove(extras.not_before_ms.unwrap_or(0), id);
    }
}

impl Tracking {
    pub(crate) fn has_kept(&self) -> bool {
        !self.kept.is_empty()
    }

    pub(crate) fn kept_bytes(&self) -> u64 {
        self.kept.bytes
    }

    /// Returns whether another follower stays within a percentage of their limits.
    pub(crate) fn has_room_for_follower(
        &self,
        message: &DeviceMessage,
        total_bytes_max: u64,
        percent: u64,
    ) -> bool {
        let share = |max: u64| max * percent / 100;
        let staged = self.staged_extras().filter(|extras| extras.is_follower()).map(Extras::limited_usage);
        let usage = staged.fold(self.kept.followers, Usage::plus);
        let bytes = (message.envelope().len() + message.payload.len()) as u64;
        usage.messages < share(SCHEDULED_MAX as u64)
            && usage.bytes + bytes <= share(BYTES_MAX.min(total_bytes_max))
    }

    pub(crate) fn is_kept(&self, id: Id) -> bool {
        self.records.get(id).and_then(Record::kept).is_some()
    }

    pub(crate) fn schedule(&self) -> &Schedule {
        &self.kept.scheduled
    }

    /// Iterates over the current messages with their groups, oldest first.
    pub(crate) fn current(&self) -> impl Iterator<Item = (Id, DeviceName)> {
        self.kept.current.iter().filter_map(|id| Some((*id, self.records.get(*id)?.address)))
    }

    /// Iterates over the current messages and the previous ones, oldest first.
    pub(crate) fn current_and_previous(&self) -> impl Iterator<Item = Id> {
        self.kept.current.union(&self.kept.previous).copied()
    }

    pub(crate) fn has_current(&self) -> bool {
        !self.kept.current.is_empty()
    }

    pub(crate) fn is_current(&self, id: Id) -> bool {
        self.kept.current.contains(&id)
    }

    pub(crate) fn has_unchecked_current(&self) -> bool {
        !self.kept.unchecked.is_empty()
    }

    pub(crate) fn rollouts(&self) -> impl Iterator<Item = (Id, &Rollout)> {
        self.kept.rollouts.iter().filter_map(|id| Some((*id, self.rollout(*id)?)))
    }

    pub(crate) fn kept_stats(&self) -> KeptStats {
        let unfinished = || self.rollouts().filter(|(_, rollout)| !rollout.has_ended());
        KeptStats {
            scheduled: self.kept.scheduled.len() as u64,
            current: self.kept.current.len() as u64,
            rollouts: unfinished().count() as u64,
            paused: unfinished().filter(|(_, rollout)| rollout.pause().is_some()).count() as u64,
        }
    }

    /// Returns the action that a rollout needs now.
    pub(crate) fn rollout_step(&self, id: Id, now_ms: u64) -> Option<RolloutStep> {
        let record = self.records.get(id).filter(|record| !self.requests.is_cancelling(record.msg_id))?;
        let extras = record.extras.as_ref().filter(|extras| extras.kept.is_some())?;
        let rollout =
            extras.rollout.as_ref().filter(|it| !(it.owes_repeat() && self.requests.is_cancelling_any()))?;
        match rollout.next_step(extras.version?, !self.has_older_reader)? {
            RolloutStep::Release(_) if extras.not_before_ms > Some(now_ms) && rollout.ending().is_none() => {
                None
            }
            RolloutStep::Release(release) => Some(RolloutStep::Release(Release {
                counts_as_put: extras.counts_as_put.or(Some(record.put_at)),
                ..release
            })),
            step @ RolloutStep::Report => Some(step),
        }
    }

    /// Returns the rollouts of a MsgId that accept a request, or fails if there is none.
    pub(crate) fn check_request(
        &self,
        msg_id: MsgId,
        request: RolloutRequest,
    ) -> Result<Vec<Id>, TrackingError> {
        let mut refusal = self.missing_record(msg_id);
        let mut accepting = Vec::new();
        for (id, record) in self.records.with_msg_id(msg_id, FIRST_ID) {
            match self.rollout(id).map(|rollout| rollout.check_request(request)) {
                Some(Ok(())) if record.kept().is_some() => accepting.push(id),
                Some(Ok(())) => refusal = TrackingError::NoLongerKept(msg_id),
                Some(Err(error)) => refusal = error,
                None if refusal == self.missing_record(msg_id) => refusal = TrackingError::NoRollout(msg_id),
                None => {}
            }
        }
        if accepting.is_empty() { Err(refusal) } else { Ok(accepting) }
    }

    pub(super) fn rollout(&self, id: Id) -> Option<&Rollout> {
        self.records.get(id)?.extras.as_ref()?.rollout.as_ref()
    }

    /// Gives the rollout of a release the waits of one that it replaces.
    pub(super) fn pass_on_absences(&mut self, replaced: Id, release: &Record) {
        let is_own = |id: &Id| self.records.get(*id).and_then(Record::version) == release.version();
        if let Some(old) = self.rollout(replaced).cloned()
            && let Some(id) = self.kept.rollouts.iter().copied().find(is_own)
        {
            self.change_rollout(id, |rollout| rollout.inherit_absences(&old));
        }
    }

    /// Has the running rollouts with a message's key release the copies again that it has replaced, because it is withdrawn.
    pub(super) fn repeat_uncovered(&mut self, msg_id: MsgId) {
        let is_uncovered = |id: &Id| {
            self.records.get(*id).is_some_and(|rollout| {
                let mut withdrawn = self.records.with_msg_id(msg_id, FIRST_ID);
                rollout.msg_id != msg_id && withdrawn.any(|(_, it)| are_versions(rollout, it, false))
            })
        };
        for id in Vec::from_iter(self.kept.rollouts.iter().copied().filter(is_uncovered)) {
            self.change_rollout(id, Rollout::repeat_owed);
        }
    }

    fn is_watched(&self, id: Id) -> bool {
        self.rollout(id).is_some_and(Rollout::is_watched)
    }

    /// Halts the replaced rollouts that exceed the limits, those with the fewest waves first. Their copies would otherwise spread
    /// unjudged.
    fn limit_watched(&mut self, bytes_max: u64) {
        let mut watched =
            Vec::from_iter(self.kept.rollouts.iter().copied().filter(|id| self.is_watched(*id)));
        watched.sort_by_key(|id| self.rollout(*id).map(Rollout::released));
        let mut excess_bytes = self.kept.limited_bytes.saturating_sub(bytes_max);
        for (position, id) in watched.iter().enumerate() {
            if excess_bytes == 0 && watched.len() - position <= ROLLOUTS_MAX {
                return;
            }
            let bytes = self.records.get(*id).and_then(Record::kept).map_or(0, |kept| kept.bytes);
            excess_bytes = excess_bytes.saturating_sub(bytes);
            self.change_rollout(*id, Rollout::evict);
        }
    }

    fn change_rollout(&mut self, id: Id, change: impl FnOnce(&mut Rollout)) {
        let Some(mut rollout) = self.rollout(id).cloned() else { return };
        change(&mut rollout);
        if self.rollout(id) != Some(&rollout) {
            self.records.change_extras(id, |extras| extras.rollout = Some(rollout));
        }
    }
}

impl Messages {
    pub(crate) fn kept_message(&self, id: Id) -> Option<KeptMessage> {
        let record = self.tracking.records.get(id)?;
        Some(KeptMessage {
            id,
            location: self.reports.location(id)?,
            bytes: record.kept()?.bytes,
            msg_id: record.msg_id,
            address: record.address,
            version: record.version(),
            due_ms: record.extras.as_ref()?.not_before_ms,
            subject: record.subject(),
            trailer_bytes: record.kept()?.trailer_bytes,
        })
    }

    pub(crate) fn cancel_scheduled(&mut self, id: Id, tx: &mut Transaction) {
        self.tracking.end_held_copy(id, DeviceCopy { state: CopyState::Discarded, ..DeviceCopy::default() });
        self.tracking.records.mark_cancelled(id);
        self.stop_keeping(id, tx);
    }

    pub(crate) fn return_scheduled(&mut self, Scheduled { due_ms, id, address }: Scheduled) {
        self.tracking.kept.scheduled.remove(due_ms, id);
        self.tracking.kept.scheduled.insert(Scheduled { due_ms: Scheduled::RETURNED_MS, id, address }, None);
        self.tracking.records.change_extras(id, |extras| extras.not_before_ms = Some(Scheduled::RETURNED_MS));
    }

    /// Returns a current message whose group may have members that lack it, and counts it as checked.
    pub(crate) fn take_unchecked_current(&mut self) -> Option<Id> {
        self.tracking.kept.unchecked.pop_first()
    }

    /// Stops keeping the current messages, in such a way that they can become current again.
    pub(crate) fn forget_current(&mut self, tx: &mut Transaction) {
        for id in Vec::from_iter(self.tracking.current_and_previous()) {
            if let Some((version, msg_id)) =
                self.tracking.records.get(id).and_then(|it| Some((it.version()?, it.msg_id)))
            {
                self.tracking
                    .versions
                    .update(version, msg_id, self.now.wall_ms, |head| head.was_current = false);
            }
            self.stop_keeping(id, tx);
        }
    }

    /// Has the members of every current message's group checked again.
    pub(crate) fn recheck_current(&mut self) {
        let KeptIndex { current, unchecked, .. } = &mut self.tracking.kept;
        unchecked.clone_from(current);
    }

    pub(crate) fn review_rollout(&mut self, id: Id, counts: &[WaveCounts], is_complete: bool) {
        // It is judged again if it becomes current again.
        if self.tracking.head_with_id(id).is_some_and(|head| head.is_previous)
            || self.tracking.has_older_reader && self.tracking.rollout(id).is_some_and(Rollout::has_ended)
        {
            return;
        }
        let minimum = self.tracking.rules.as_ref().map(|rules| rules.wave_minimum).unwrap_or_default();
        self.tracking.change_rollout(id, |rollout| match is_complete {
            true => rollout.review(counts, minimum, self.now.wall_ms),
            false => rollout.review_failures(counts),
        });
    }

    pub(crate) fn apply_request(&mut self, msg_id: MsgId, request: RolloutRequest) {
        for id in self.tracking.check_request(msg_id, request).unwrap_or_default() {
            let version = self.tracking.records.get(id).and_then(Record::version);
            let view = version.and_then(|version| self.tracking.delivery_of_version(msg_id, version));
            let counts = view.map(|view| view.waves).unwrap_or_default();
            self.tracking
                .change_rollout(id, |rollout| rollout.apply_request(request, &counts, self.now.wall_ms));
        }
    }

    /// Records that a rollout has taken its step, or without one, that a scheduled message was released.
    pub(crate) fn complete_step(&mut self, id: Id, step: Option<RolloutStep>, tx: &mut Transaction) {
        if let Some(step) = step {
            self.tracking.change_rollout(id, |rollout| rollout.complete_step(&step, self.now.wall_ms));
        }
        if self.tracking.rollout(id).is_none_or(|rollout| !rollout.needs_message()) {
            self.stop_keeping(id, tx);
        }
    }

    /// Stops keeping a message. A rollout first tells the stores, in its last step.
    pub(super) fn withdraw_kept(&mut self, id: Id, ending: Ending, tx: &mut Transaction) {
        let is_replaced = |kept: &Kept| match ending {
            Ending::Replaced => kept.is_current,
            Ending::Cancelled => kept.is_previous,
            _ => false,
        };
        if let Some(record) = self.tracking.records.get(id).filter(|it| it.kept().is_some_and(is_replaced))
            && let Some(version) = record.version()
        {
            self.tracking.versions.supersede(version, record, self.now.wall_ms);
        }
        self.tracking.change_rollout(id, |rollout| rollout.end(ending));
        if self.tracking.rollout(id).is_none_or(Rollout::has_ended) {
            self.stop_keeping(id, tx);
        }
    }

    /// Keeps a message whose copying has ended or is not needed, if its record says so. Returns whether it does.
    pub(super) fn keep(&mut self, id: Id) -> bool {
        if self.tracking.is_current(id) {
            self.tracking.kept.unchecked.insert(id);
        }
        self.tracking.is_kept(id) && self.reports.keep(id)
    }

    /// Restores the state of the kept messages, after their locations.
    pub(crate) fn recover_kept(&mut self, tx: &mut Transaction) {
        let kept = self.tracking.records.iter_mut().filter(|(_, record)| record.kept().is_some());
        for (id, is_copying) in Vec::from_iter(kept.map(|(id, record)| (id, record.is_copying))) {
            // Only a salvaged store lacks the message.
            if !is_copying && !self.keep(id) {
                self.stop_keeping(id, tx);
            }
        }
    }

    /// Withdraws the current messages and rollouts that have expired, and the ended rollouts that are too old or too many.
    pub(super) fn expire_kept(&mut self, now_ms: u64, tx: &mut Transaction) {
        let Tracking { kept, records, rules, .. } = &self.tracking;
        let retention_ms = rules.as_ref().map_or(u64::MAX, |rules| rules.retention.as_millis() as u64);
        let mut completed = 0;
        let is_over = |id: &Id| {
            let Some((record, Kept { expiry_ms, .. })) =
                records.get(*id).and_then(|it| Some((it, it.kept()?)))
            else {
                return false;
            };
            let is_watched = self.tracking.is_watched(*id);
            let finished_ms = record.finished_ms.filter(|_| !is_watched);
            completed += usize::from(finished_ms.is_some());
            expiry_ms.is_some_and(|expiry_ms| expiry_ms <= now_ms)
                || is_watched && self.tracking.has_older_reader
                || self.tracking.rollout(*id).is_some_and(|rollout| !rollout.needs_message())
                || finished_ms.is_some_and(|at_ms| {
                    completed > ROLLOUTS_MAX || at_ms.saturating_add(retention_ms) <= now_ms
                })
        };
        let expired = kept.expiring.range(..=(now_ms, LAST_ID)).map(|(_, id)| *id);
        for id in Vec::from_iter(kept.rollouts.iter().rev().copied().filter(is_over).chain(expired)) {
            self.withdraw_kept(id, Ending::Expired, tx);
        }

        // Previous messages and replaced rollouts only use the space that the limit leaves.
        let bytes_max = BYTES_MAX.min(self.settings.total_bytes_max);
        self.limit_previous(bytes_max, tx);
        self.tracking.limit_watched(bytes_max);
    }

    pub(super) fn stop_keeping(&mut self, id: Id, tx: &mut Transaction) {
        let cancelled = self.tracking.records.get(id).filter(|record| record.is_cancelled);
        let has_begun = self.tracking.rollout(id).is_some_and(|rollout| rollout.released() > 0);
        if cancelled.and_then(Record::kept).is_some_and(|kept| !kept.is_current) && !has_begun {
            self.history.record(DeviceNumber::NONE, id, TraceEventKind::CANCELLED);
        }
        if self.tracking.forget_kept(id, self.now.wall_ms) && self.reports.is_kept(id) {
            self.report_sent(id, tx);
        }
    }
}

impl Tracking {
    /// Records that a message is no longer kept. Returns whether it was.
    pub(super) fn forget_kept(&mut self, id: Id, now_ms: u64) -> bool {
        let Some(record) = self.records.get(id) else { return false };
        let Some((extras, kept)) = record.extras.as_ref().zip(record.kept()) else { return false };
        if let Some(version) = extras.version.filter(|_| kept.is_current) {
            self.versions.update(version, record.msg_id, now_ms, |head| {
                head.is_current = false;
                head.is_previous = false;
            });
        }
        self.kept.remove(id, record);
        let state = if record.is_cancelled { CopyState::Cancelled } else { CopyState::DeadLettered };
        self.end_held_copy(id, DeviceCopy { state, ..DeviceCopy::default() });
        self.records.change_extras(id, |extras| extras.kept = None);
        true
    }
}
