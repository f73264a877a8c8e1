//! The results that devices report for their copies, and the time that they have for it.

use mq_wire::MsgId;
use store::Id;

use super::Tracking;
use super::extras::{ResultTotals, Selection};
use super::marks::Mark;
use super::record::{CopyRef, CopyState, DeviceCopy, FIRST_ID, Record};
use crate::area::common::{DeviceNumber, TrackingError};
use crate::area::messages::Messages;
use crate::area::registry::Registry;
use crate::result::DeviceResult;

/// The maximum number of distinct texts in a record. Further ones are counted together.
const TEXTS_MAX: usize = 100;
const OTHER_TEXTS: &str = "(other texts)";
/// The maximum number of results that time out in one step.
const STEP_MAX: usize = 1_000;
/// The stored code of the first failure text, and the lowest that is a deadline.
const FIRST_TEXT: u32 = 3;
const FIRST_DEADLINE: u32 = 1_000;

/// The result of a copy whose message requests one.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResultState {
    /// The device has the message, and time to report.
    Awaited,
    /// The device has applied it.
    Applied,
    /// The device could not apply it.
    Failed,
    /// The device has not reported in time.
    Missing,
}

/// A copy's result in four bytes: none, a state, the index of a failure's text, or a deadline in Unix seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct StoredResult(pub(super) u32);

impl ResultState {
    /// Every state, with its name in reports.
    pub const ALL: [(Self, &str); 4] = [
        (Self::Awaited, "awaited"),
        (Self::Applied, "applied"),
        (Self::Failed, "failed"),
        (Self::Missing, "no_result"),
    ];

    /// Returns the name in reports.
    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }

    /// Returns whether a retry would send the message again.
    pub fn is_failure(self) -> bool {
        matches!(self, Self::Failed | Self::Missing)
    }
}

impl StoredResult {
    pub(super) const NONE: Self = Self(0);
    const APPLIED: Self = Self(1);
    const MISSING: Self = Self(2);

    pub(super) fn state(self) -> Option<ResultState> {
        match self {
            Self::NONE => None,
            Self::APPLIED => Some(ResultState::Applied),
            Self::MISSING => Some(ResultState::Missing),
            Self(FIRST_DEADLINE..) => Some(ResultState::Awaited),
            _ => Some(ResultState::Failed),
        }
    }

    pub(super) fn deadline_s(self) -> Option<u32> {
        Some(self.0).filter(|code| *code >= FIRST_DEADLINE)
    }

    pub(super) fn text_index(self) -> Option<usize> {
        (FIRST_TEXT..FIRST_DEADLINE).contains(&self.0).then(|| (self.0 - FIRST_TEXT) as usize)
    }

    /// Returns the result of a copy that is delivered now.
    pub(super) fn awaited(now_ms: u64, time_s: u32) -> Self {
        let deadline_s = u32::try_from(now_ms.div_ceil(1_000) + u64::from(time_s)).unwrap_or(u32::MAX);
        Self(deadline_s.max(FIRST_DEADLINE))
    }
}

impl ResultTotals {
    pub(super) fn count(&mut self, result: StoredResult, change: i64) {
        let total = match (result.state(), result.text_index()) {
            (_, Some(index)) => {
                self.failed.resize(self.failed.len().max(index + 1), 0);
                &mut self.failed[index]
            }
            (Some(ResultState::Awaited), _) => &mut self.awaited,
            (Some(ResultState::Applied), _) => &mut self.applied,
            (Some(_), _) => &mut self.missing,
            (None, _) => return,
        };
        *total = total.saturating_add_signed(change);
    }
}

impl Tracking {
    /// Records a result. Success is final and a failure keeps its first text, so a late repeat changes nothing.
    pub(super) fn set_result(&mut self, at: CopyRef, result: &DeviceResult) {
        let Some(copy) = self.records.copy_at(at) else { return };
        let new = match (copy.result.state(), result) {
            (Some(ResultState::Applied), _) | (Some(ResultState::Failed), DeviceResult::Failed(_)) => return,
            (_, DeviceResult::Applied) => StoredResult::APPLIED,
            (_, DeviceResult::Failed(text)) => self.failure(at.record, text),
        };
        self.store_result(at, copy.number, new);
    }

    /// Ends the wait for the results that are overdue. Returns whether more may be.
    pub(super) fn time_out_results(&mut self, now_ms: u64, registry: &Registry) -> bool {
        let due = self
            .records
            .deadlines
            .iter()
            .take_while(|(deadline_s, _)| u64::from(*deadline_s) * 1_000 <= now_ms);
        let due = due.filter_map(|(_, at)| Some((*at, self.records.copy_at(*at)?.number)));
        // A move takes the wait along.
        let is_here = |(_, number): &(CopyRef, DeviceNumber)| {
            registry.get(*number).is_none_or(|device| !device.is_held() || !device.belongs_here())
        };
        let due = Vec::from_iter(due.filter(is_here).take(STEP_MAX));
        due.iter().for_each(|(at, number)| self.store_result(*at, *number, StoredResult::MISSING));
        due.len() == STEP_MAX
    }

    /// Returns the text of a copy's failure.
    pub(crate) fn failure_text(&self, at: CopyRef) -> Option<&str> {
        let index = self.records.copy_at(at)?.result.text_index()?;
        self.records.get(at.record)?.extras.as_ref()?.failures.get(index).map(|text| &**text)
    }

    fn store_result(&mut self, at: CopyRef, number: DeviceNumber, result: StoredResult) {
        let is_failure = |result: StoredResult| result.state().is_some_and(ResultState::is_failure);
        let has_failed = is_failure(result);
        if has_failed
            && self.records.copy_at(at).is_some_and(|old| !old.has_returned && !is_failure(old.result))
        {
            self.note_failure(at.record);
        }
        self.records.update(at, |copy| copy.result = result);
        let Some(version) = self.records.get(at.record).and_then(Record::version) else { return };
        if self.records.copy_at(at).is_some_and(|copy| copy.has_returned) {
            // A retry stands for this copy, unless a success makes it unnecessary in time.
            if has_failed || self.versions.mark(version, number) != Mark::Failed {
                return;
            }
            self.records.update(at, |copy| copy.has_returned = false);
        }
        // The result for a void version must not make it count again.
        if self.versions.mark(version, number) == Mark::Unserved {
            return;
        }
        self.versions.set_mark(version, number, if has_failed { Mark::Failed } else { Mark::Served });
    }

    /// Counts a device's earlier copy again, if the retry that stood for it has ended without a delivery.
    pub(super) fn restore_retried(&mut self, retry: CopyRef, number: DeviceNumber, state: CopyState) {
        if matches!(self.selection(retry.record), Some((_, Selection::Failed)))
            && !matches!(state, CopyState::Delivered | CopyState::Moved)
            && let Some(msg_id) = self.records.get(retry.record).map(|record| record.msg_id)
            && let Some((at, copy)) =
                { self.reporting_copies(number, msg_id).find(|(_, copy)| copy.result != StoredResult::NONE) }
        {
            self.records.update(at, |copy| copy.has_returned = false);
            self.store_result(at, number, copy.result);
            self.records.update(retry, |copy| copy.has_returned |= state != CopyState::DeadLettered);
        }
    }

    /// Iterates over a device's copies of a message that requests a result, newest first, including the uncounted ones.
    pub(super) fn reporting_copies(
        &self,
        number: DeviceNumber,
        msg_id: MsgId,
    ) -> impl Iterator<Item = (CopyRef, DeviceCopy)> {
        let own = move || {
            let own = self.records.with_msg_id(msg_id, FIRST_ID).rev().flat_map(move |(id, _)| {
                let (first, last) = CopyRef::all_in(id).into_inner();
                self.records.reporting.range((number, first)..=(number, last)).rev()
            });
            own.filter_map(|(_, at)| Some((*at, self.records.copy_at(*at)?)))
        };
        // A result that has moved here is stored after the device's waiting messages, although it is older.
        let is_older = move |(at, copy): &(CopyRef, DeviceCopy)| {
            copy.result.state().is_some_and(|state| state != ResultState::Awaited)
                && self.records.copy(*at).is_none()
        };
        own().filter(move |copy| !is_older(copy)).chain(own().filter(is_older))
    }

    /// Returns the result for a failure, and adds its text to the record.
    pub(super) fn failure(&mut self, id: Id, text: &str) -> StoredResult {
        let texts = self.records.get(id).and_then(|record| record.extras.as_ref());
        let texts = texts.map_or(&[][..], |extras| &extras.failures);
        let find = |text: &str| texts.iter().position(|known| **known == *text);
        let text = if find(text).is_none() && texts.len() >= TEXTS_MAX { OTHER_TEXTS } else { text };
        let known = find(text);
        let count = texts.len();
        if known.is_none() {
            self.records.change_extras(id, |extras| extras.failures.push(text.into()));
        }
        StoredResult(FIRST_TEXT + known.unwrap_or(count) as u32)
    }
}

impl Messages {
    /// Returns the copy that a device's result is for: its newest with this MsgId that it has, or may have. A result can
    /// overtake the confirmation.
    pub(crate) fn copy_for_result(
        &self,
        number: DeviceNumber,
        msg_id: MsgId,
        result: &DeviceResult,
    ) -> Result<CopyRef, TrackingError> {
        let records = &self.tracking.records;
        let has_arrived = |at: CopyRef, copy: DeviceCopy| match copy.state {
            CopyState::Delivered | CopyState::InDoubt => true,
            CopyState::Waiting => records.copy(at).is_some_and(|(id, _)| self.may_have_message(number, id)),
            _ => false,
        };
        let mut own = self.tracking.reporting_copies(number, msg_id);
        let (at, copy) =
            own.find(|(at, copy)| has_arrived(*at, *copy)).ok_or(TrackingError::NoCopy(msg_id))?;
        if copy.result == StoredResult::APPLIED && *result != DeviceResult::Applied {
            return Err(TrackingError::AlreadyApplied(msg_id));
        }
        Ok(at)
    }
}
