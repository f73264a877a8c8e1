//! Read-only views of the delivery records.

use std::collections::BTreeMap;

use mq_wire::{MsgId, QName, UserId};
use store::Id;

use super::Tracking;
use super::record::{CopyCounts, CopyRef, CopyState, DeviceCopy, FIRST_ID, LAST_ID, Origin, Record};
use super::requests::DueSummary;
use super::results::ResultState;
use super::schedule::Scheduled;
use crate::DeviceName;
use crate::area::common::{DeviceNumber, Ending, Rollout, TrackingError, Version, WaveCounts};
use crate::area::messages::Messages;
use crate::area::messages::order::UNKNOWN_PRIORITY;
use crate::area::messages::queue::RankOf;

/// The maximum number of addresses in a view.
const ADDRESSES_MAX: usize = 10;

/// The combined records of the messages with one MsgId.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DeliveryView {
    /// The MsgId.
    pub msg_id: MsgId,
    /// The first destinations: the queue, and the group or device.
    pub addresses: Vec<(QName, DeviceName)>,
    /// The sender.
    pub user: UserId,
    /// The replacement key.
    pub key: Option<Box<str>>,
    /// When the gateway accepted the message, in wall-clock milliseconds.
    pub arrived_ms: u64,
    /// When the last copy got its outcome.
    pub finished_ms: Option<u64>,
    /// Whether members of a group are yet to be counted.
    pub is_copying: bool,
    /// Whether the message was cancelled.
    pub is_cancelled: bool,
    /// Whether a cancellation is in progress.
    pub is_cancelling: bool,
    /// The copies by state. Those in flight count as waiting: `Area::copies` tells them apart.
    pub counts: CopyCounts,
    /// The time for which it was scheduled.
    pub not_before_ms: Option<u64>,
    /// Whether it waits for its time or its first wave.
    pub is_scheduled: bool,
    /// Whether it is its group's current message.
    pub is_current: bool,
    /// The results, if it requests them.
    pub results: Option<ResultCounts>,
    /// Its rollout, if this store holds that.
    pub rollout: Option<Rollout>,
    /// The copies of each wave.
    pub waves: Vec<WaveCounts>,
}

/// The number of copies with each result.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ResultCounts {
    /// See [`ResultState::Awaited`].
    pub awaited: u64,
    /// See [`ResultState::Applied`].
    pub applied: u64,
    /// See [`ResultState::Missing`].
    pub missing: u64,
    /// The failures, by their text.
    pub failed: BTreeMap<Box<str>, u64>,
}

/// One device's copy of a message.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct CopyView {
    /// The position from which a listing can continue.
    pub at: CopyRef,
    /// The device's number: see `Area::name_of`. It is the group's if the message ended before it was copied.
    pub number: u32,
    /// The device, if it has no number here, as at a hub that has refused a held message for a member's device.
    pub unnumbered: Option<DeviceName>,
    /// The state.
    pub state: CopyState,
    /// Whether it came with its device from another gateway or member.
    pub is_imported: bool,
    /// Whether its previous member has already counted it in any summary.
    pub is_summarized: bool,
    /// Its result, once it has been delivered with a request for one.
    pub result: Option<ResultState>,
    /// If it was not sent because the device has brought the same data from a peer: the copy that stands for it, and has the result.
    pub brought: Option<CopyRef>,
}

/// The figures for `status` and the metrics.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct TrackingStats {
    /// The number of records.
    pub records: u64,
    /// The records with a copy that has no outcome yet.
    pub open: u64,
    /// The requested summaries and cancellations that are not complete.
    pub requests: u64,
    /// The withdrawn messages that are still in the store.
    pub uncollected: u64,
    /// The replaced versions that are kept for devices which may arrive from a peer.
    pub spares: u64,
    /// The copies that were replaced and cancelled since the store was opened.
    pub withdrawn: CopyCounts,
    /// Whether a newest-only queue has no effect, because new records are suspended.
    pub is_newest_only_suspended: bool,
}

impl Tracking {
    /// Returns whether new messages to groups get records, without which their copies cannot be ranked.
    pub(crate) fn is_enabled(&self) -> bool {
        self.rules.is_some() && !self.is_suspended
    }

    pub(crate) fn copy_counts(&self, id: Id) -> Option<CopyCounts> {
        Some(self.records.get(id)?.totals.counts)
    }

    pub(crate) fn has_record(&self, id: Id) -> bool {
        self.records.get(id).is_some()
    }

    pub(crate) fn has_group_records(&self) -> bool {
        !self.records.to_groups.is_empty()
    }

    pub(crate) fn is_copying(&self) -> bool {
        !self.records.copying.is_empty()
    }

    /// Returns the priority of a group's original.
    pub(crate) fn priority(&self, original: Id) -> u8 {
        self.records.get(original).map_or(UNKNOWN_PRIORITY, |record| record.priority)
    }

    pub(crate) fn rank(&self, id: Id) -> Id {
        let at = if self.has_group_records() { self.records.find(id) } else { None };
        let at = at.filter(|at| self.records.copy(*at).is_some_and(|(_, copy)| !copy.is_return));
        at.map_or(id, |at| at.record)
    }

    pub(crate) fn with_ranks<T>(&self, action: impl FnOnce(RankOf<'_>) -> T) -> T {
        let rank_of = |id| self.rank(id);
        action(self.has_group_records().then_some(&rank_of))
    }

    pub(crate) fn delivery(&self, msg_id: MsgId) -> Result<DeliveryView, TrackingError> {
        let records = self.records.with_msg_id(msg_id, FIRST_ID).filter(|(_, record)| !record.is_uncounted());
        self.view(records).ok_or_else(|| self.missing_record(msg_id))
    }

    pub(crate) fn summarized(&self, summary: &DueSummary) -> Result<DeliveryView, TrackingError> {
        let records = self.records.with_msg_id(summary.msg_id, summary.first.record);
        let covered = records.filter(|(_, record)| summary.is_cancellation || !record.is_summarized());
        self.view(covered).ok_or_else(|| self.missing_record(summary.msg_id))
    }

    pub(crate) fn delivery_of_version(&self, msg_id: MsgId, version: Version) -> Option<DeliveryView> {
        let records = self.records.with_msg_id(msg_id, FIRST_ID);
        let mut view = self.view(records.filter(|(_, record)| record.version() == Some(version)))?;
        if let Some(wave) = view.waves.last_mut() {
            wave.is_requested = self.is_requested(version);
        }
        Some(view)
    }

    pub(crate) fn group_deliveries(&self, before: Option<Id>) -> impl Iterator<Item = (Id, DeliveryView)> {
        let ids = self.records.to_groups.range(..before.unwrap_or(LAST_ID)).rev();
        ids.filter_map(|id| Some((*id, self.listed_view(*id)?)))
    }

    /// Returns the view of a put, if this record is the one that stands for it in a list.
    fn listed_view(&self, id: Id) -> Option<DeliveryView> {
        let record =
            self.records.get(id).filter(|record| !record.is_uncounted() && record.copy_of().is_none())?;
        let mut later = self.records.with_msg_id(record.msg_id, id).skip(1);
        if !record.is_released_in_steps() {
            let copies = later
                .take_while(|(_, other)| other.address != record.address)
                .filter(|(_, other)| other.copy_of().is_some_and(|link| link.original() == id));
            return self.view([(id, record)].into_iter().chain(copies));
        }

        // The first listed record stands for all releases.
        let is_step = |(_, other): &(Id, &Record)| {
            let put = self.record_of_put(other);
            put.is_released_in_steps() && put.address == record.address && !put.is_uncounted()
        };
        let steps = || self.records.with_msg_id(record.msg_id, FIRST_ID).filter(is_step);
        steps().find(|(step, _)| self.records.to_groups.contains(step)).filter(|(first, _)| *first == id)?;
        // An ordinary message that has waited behind a due one gets another record when it enters.
        let has_entered = record.finished_ms.is_some()
            && later.find(|(_, other)| other.address == record.address).is_some_and(|next| !is_step(&next));
        self.view(steps()).filter(|view| !has_entered || view.counts != CopyCounts::default())
    }

    pub(crate) fn stats(&self) -> TrackingStats {
        let has_newest_only = self.rules.as_ref().is_some_and(|rules| !rules.newest_only.is_empty());
        TrackingStats {
            records: self.records.len() as u64,
            open: self.records.open.len() as u64,
            requests: self.requests.len() as u64,
            uncollected: self.records.uncollected.len() as u64,
            spares: self.spares.len() as u64,
            withdrawn: self.withdrawn,
            is_newest_only_suspended: self.is_suspended && has_newest_only,
        }
    }

    pub(super) fn missing_record(&self, msg_id: MsgId) -> TrackingError {
        if self.is_suspended { TrackingError::StoreNotUpgraded } else { TrackingError::NoRecord(msg_id) }
    }

    pub(super) fn view<'a>(&self, records: impl Iterator<Item = (Id, &'a Record)>) -> Option<DeliveryView> {
        let mut records = records.map(|(_, record)| record).peekable();
        let first = records.peek()?;
        let mut view = DeliveryView {
            msg_id: first.msg_id,
            addresses: Vec::new(),
            user: first.user,
            key: first.key.clone(),
            arrived_ms: first.arrived_ms,
            finished_ms: first.finished_ms,
            is_copying: false,
            is_cancelled: true,
            is_cancelling: self.requests.is_cancelling(first.msg_id),
            counts: CopyCounts::default(),
            not_before_ms: None,
            is_scheduled: false,
            is_current: false,
            results: None,
            rollout: None,
            waves: Vec::new(),
        };
        let mut rollout = None;
        for record in records {
            view.add(record, self.record_of_put(record));
            rollout = record.wave().and(record.version()).or(rollout);
        }
        if let Some((version, latest)) = rollout.zip(view.waves.last_mut()) {
            self.count_brought(version, latest);
            self.count_at_peers(version, latest);
        }
        Some(view)
    }
}

impl DeliveryView {
    fn add(&mut self, record: &Record, put: &Record) {
        let mut counts = record.totals.counts;
        counts[CopyState::Waiting] += u64::from(record.held_copy().is_some());
        let mut discarded_letters = u64::from(record.totals.discarded_letters);
        if record.restores_failures() {
            counts[CopyState::DeadLettered] = 0;
            discarded_letters = 0;
        }
        if self.addresses.len() < ADDRESSES_MAX && !self.addresses.contains(&(put.queue, put.address)) {
            self.addresses.push((put.queue, put.address));
        }
        self.finished_ms = self.finished_ms.zip(record.finished_ms).map(|(one, other)| one.max(other));
        self.is_copying |= record.is_copying;
        let unreleased = record.extras.as_ref().and_then(|extras| extras.unreleased);
        self.is_cancelled &= record.is_cancelled || unreleased == Some(Ending::Cancelled);
        CopyState::ALL.iter().for_each(|(state, _)| self.counts[*state] += counts[*state]);
        self.counts[CopyState::DeadLettered] -= discarded_letters;
        self.counts[CopyState::Discarded] += discarded_letters;

        let Some(extras) = &record.extras else { return };
        let results = &extras.results;
        let has_begun = extras.rollout.as_ref().is_some_and(|it| it.released() > 0 || it.ending().is_some());
        if extras.copy_of.is_none() {
            self.not_before_ms =
                self.not_before_ms.filter(|ms| *ms != Scheduled::RETURNED_MS).or(extras.not_before_ms);
            self.is_scheduled |= extras.is_held() && extras.not_before_ms.is_some() && !has_begun;
        }
        self.is_current |= record.kept().is_some_and(|kept| kept.is_current && !kept.is_previous);
        self.rollout = extras.rollout.clone().or(self.rollout.take());
        if extras.result_s.is_some() {
            let sum = self.results.get_or_insert_default();
            sum.awaited += results.awaited;
            sum.applied += results.applied;
            sum.missing += results.missing;
            for (text, count) in extras.failures.iter().zip(&results.failed).filter(|(_, count)| **count > 0)
            {
                *sum.failed.entry(text.clone()).or_default() += count;
            }
        }
        if let Some(wave) = extras.wave.map(usize::from).filter(|_| extras.unreleased.is_none()) {
            self.waves.resize(self.waves.len().max(wave + 1), WaveCounts::default());
            let is_restored = record.restores_failures();
            let dropped = counts[CopyState::Expired] + counts[CopyState::Discarded];
            let refused = counts[CopyState::DeadLettered];
            let waiting = counts[CopyState::Waiting] + counts[CopyState::InDoubt];
            let sum = &mut self.waves[wave];
            sum.copies +=
                waiting + counts[CopyState::Delivered] + if is_restored { 0 } else { dropped + refused };
            sum.copies += if extras.was_halted { counts[CopyState::Cancelled] } else { 0 };
            sum.succeeded +=
                if extras.result_s.is_some() { results.applied } else { counts[CopyState::Delivered] };
            sum.failed += results.failed.iter().sum::<u64>() + results.missing;
            if !is_restored {
                sum.failed += refused + if extras.continues_retry { dropped } else { 0 };
            }
            sum.has_omitted |= extras.has_omitted;
            sum.unanswered += results.awaited;
            sum.waiting += waiting;
            // A result can overtake its confirmation.
            let early_results =
                (results.applied + results.failed.iter().sum::<u64>() + results.missing + results.awaited)
                    .saturating_sub(counts[CopyState::Delivered]);
            if extras.is_retry() {
                sum.retrying += (waiting + results.awaited).saturating_sub(early_results);
            }
        }
    }
}

impl Messages {
    pub(crate) fn copies(&self, msg_id: MsgId, from: CopyRef) -> impl Iterator<Item = CopyView> {
        let records = &self.tracking.records;
        let copies = records.with_msg_id(msg_id, from.record).flat_map(move |(id, record)| {
            let (first, last) = CopyRef::all_in(id).into_inner();
            let held = record.held_copy().filter(|_| first >= from).map(|link| {
                (first, None, DeviceCopy { number: DeviceNumber(link.number), ..DeviceCopy::default() })
            });
            let counted = records
                .copies(first.max(from)..=last)
                .filter(|(.., copy)| copy.state != CopyState::DeadLettered || !record.restores_failures());
            counted.chain(held).map(move |copy| (copy, record))
        });
        copies.map(|((at, id, copy), record)| {
            let is_in_flight =
                copy.state.is_pending() && id.is_some_and(|id| self.may_have_message(copy.number, id));
            let brought = self.tracking.brought_in_place_of(record, copy);
            CopyView {
                at,
                number: copy.number.0,
                unnumbered: (copy.number == DeviceNumber::NONE && !record.address.is_class())
                    .then_some(record.address),
                state: if is_in_flight { CopyState::InDoubt } else { copy.reported_state() },
                is_imported: record.origin == Origin::Imported,
                is_summarized: record.is_summarized(),
                result: brought.map_or(copy, |(_, brought)| brought).result.state(),
                brought: brought.map(|(at, _)| at),
            }
        })
    }

    pub(crate) fn retried_copies(&self, summary: &DueSummary) -> impl Iterator<Item = CopyView> {
        let first = summary.first.record;
        let records = &self.tracking.records;
        let earlier = records
            .with_msg_id(summary.msg_id, FIRST_ID)
            .filter(move |(id, record)| !summary.is_cancellation && (*id < first || record.is_summarized()));
        let copies = earlier.flat_map(|(id, _)| records.copies(CopyRef::all_in(id)));
        copies
            .filter(move |(at, _, copy)| copy.is_return && self.tracking.has_returned_since(*at, first))
            .filter_map(|(at, ..)| self.copies(summary.msg_id, at).next())
    }

    /// Counts the copies from `from` on that came from another member, and that [`Self::copies`] omits because they were redirected
    /// or sent again.
    pub(crate) fn redirected_imports(&self, msg_id: MsgId, from: CopyRef) -> u64 {
        let records = &self.tracking.records;
        let imported = records
            .with_msg_id(msg_id, from.record)
            .filter(|(_, it)| it.origin == Origin::Imported && !it.is_summarized());
        let copies = imported.flat_map(|(id, _)| records.all_copies(CopyRef::all_in(id)));
        // The retry of a dead letter continues its record, and counts in its place.
        copies.filter(|(.., copy)| copy.has_returned && copy.state != CopyState::DeadLettered).count() as u64
    }

    pub(crate) fn is_redundant(&self, id: Id) -> bool {
        let records = &self.tracking.records;
        // A wave is not for its whole group, so only its copies are taken over.
        let is_wave =
            |id| records.get(id).is_some_and(|record| record.wave().is_some() && record.kept().is_none());
        let is_copy =
            records.find(id).is_some_and(|at| records.copying.contains(&at.record) && !is_wave(at.record));
        let has_ended = self.tracking.rollout(id).is_some_and(|rollout| rollout.ending().is_some());
        if has_ended
            || self.tracking.kept.previous.contains(&id)
            || (is_wave(id) && records.find(id).is_none())
        {
            return true;
        }
        let record = records.get(records.find(id).map_or(id, |at| at.record));
        // A refused copy is made and refused again, but a cancelled message's dead letter must stay.
        let record = record.filter(|record| record.is_copying || !self.reports.contains(id));
        is_copy || self.tracking.is_withdrawn(id) || record.is_some_and(|record| record.is_cancelled)
    }
}
