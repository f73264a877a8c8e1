//! Pending reports: the follow-up actions for a completed message, such as a report to its sender, a dead
//! letter or a retry.
//!
//! The message is completed and counted in the same unit that records the pending action. Its record is kept
//! until the caller has performed that action (exactly-once.md#device-to-mq).
//!
//! The caller reads the record, and calls `Area::report_sent` in the unit of the action, or
//! `Area::report_failed` if the action failed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::BufMut;
use mq_wire::Reason;
use store::{Commit, Id, Location};

use super::Messages;
use crate::area::common::{AreaEffect, PendingReport, keys};
use crate::slots::SlotSet;
use crate::wire::Cursor;
use crate::{DecodeError, DecodeErrorKind, DeviceName};

/// The maximum number of pending reports that the caller is processing at once.
const IN_PROGRESS_MAX: usize = 64;
/// The initial retry delay for a failed report. It doubles with each failure, up to `RETRY_DELAY_MAX`.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(5);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);

impl PendingReport {
    fn to_parts(self) -> (u8, i32) {
        match self {
            Self::Delivered => (1, 0),
            Self::Expired => (2, 0),
            Self::DeadLetter(reason) => (3, reason.0),
            Self::Again => (4, 0),
            Self::Displaced => (5, 0),
            Self::Copies => (6, 0),
        }
    }

    fn from_parts(code: u8, reason: i32) -> Option<Self> {
        match code {
            1 => Some(Self::Delivered),
            2 => Some(Self::Expired),
            3 => Some(Self::DeadLetter(Reason(reason))),
            4 => Some(Self::Again),
            5 => Some(Self::Displaced),
            6 => Some(Self::Copies),
            _ => None,
        }
    }
}

fn stored_value((code, reason): (u8, i32), device: &DeviceName) -> Vec<u8> {
    let mut value = Vec::with_capacity(5 + device.trimmed().len());
    value.put_u8(code);
    value.put_i32(reason);
    value.put_slice(device.trimmed());
    value
}

#[derive(Debug)]
struct ReportEntry {
    device: DeviceName,
    report: PendingReport,
    /// The location of the message, or `None` until recovery has found it.
    location: Option<Location>,
    /// When the next attempt is due, or `None` while the caller is processing the report.
    due: Option<Instant>,
    tries: u32,
}

#[derive(Debug, Default)]
pub(crate) struct PendingReports {
    all: BTreeMap<Id, ReportEntry>,
    /// The due times of the reports that the caller is not currently processing.
    due: BTreeSet<(Instant, Id)>,
    by_device: BTreeSet<(DeviceName, Id)>,
    /// The messages that are only kept for later releases or copies. They are never due.
    kept: BTreeSet<Id>,
    /// The spares that the start has found, each with the time until which it is kept.
    recovered_spares: Vec<(Id, u32)>,
    /// When a report last succeeded after a refusal.
    recovered_at: Option<Instant>,
}

impl PendingReports {
    /// Records a pending report for a message that is completed in `commit`.
    pub(crate) fn add(
        &mut self,
        id: Id,
        location: Location,
        device: DeviceName,
        report: PendingReport,
        now: Instant,
        commit: &mut Commit,
    ) {
        commit.set(keys::pending_report(id), stored_value(report.to_parts(), &device));
        self.all
            .insert(id, ReportEntry { device, report, location: Some(location), due: Some(now), tries: 0 });
        self.due.insert((now, id));
        self.by_device.insert((device, id));
    }

    /// Keeps a replaced message that may have to be put again. The time is stored in place of a reason.
    pub(super) fn add_spare(
        &mut self,
        (id, location): (Id, Location),
        device: DeviceName,
        until_s: u32,
        commit: &mut Commit,
    ) {
        let report = PendingReport::Again;
        let (code, _) = report.to_parts();
        commit.set(keys::pending_report(id), stored_value((code, until_s.cast_signed()), &device));
        self.all.insert(id, ReportEntry { device, report, location: Some(location), due: None, tries: 0 });
        self.kept.insert(id);
        self.by_device.insert((device, id));
    }

    pub(super) fn take_recovered_spares(&mut self) -> Vec<(Id, u32)> {
        std::mem::take(&mut self.recovered_spares)
    }

    /// Restores a pending report from its stored value.
    pub(crate) fn recover(&mut self, id: Id, value: &[u8], now: Instant) -> Result<(), DecodeError> {
        const WHAT: &str = "pending report";
        let mut cursor = Cursor::new(value);
        let code = cursor.u8(WHAT)?;
        let reason = cursor.u32(WHAT)? as i32;
        let error = |kind| DecodeError { what: WHAT, offset: 0, kind };
        let report =
            PendingReport::from_parts(code, reason).ok_or(error(DecodeErrorKind::Code { found: code }))?;
        let device = value.get(5..).and_then(DeviceName::from_stored);
        let device = device.ok_or(error(DecodeErrorKind::Name))?;
        if report == PendingReport::Again && reason != 0 {
            self.recovered_spares.push((id, reason.cast_unsigned()));
        }
        self.all.insert(id, ReportEntry { device, report, location: None, due: Some(now), tries: 0 });
        self.due.insert((now, id));
        self.by_device.insert((device, id));
        Ok(())
    }

    /// Sets the location of a message if it has a pending report, and returns whether it has.
    pub(super) fn locate(&mut self, id: Id, location: Location) -> bool {
        let entry = self.all.get_mut(&id);
        entry.map(|entry| entry.location = Some(location)).is_some()
    }

    /// Discards the pending reports whose messages were not found during recovery.
    pub(super) fn discard_missing(&mut self, commit: &mut Commit) {
        let missing: Vec<Id> =
            self.all.iter().filter(|(_, entry)| entry.location.is_none()).map(|(id, _)| *id).collect();
        for id in missing {
            self.remove(id);
            commit.remove(keys::pending_report(id));
        }
    }

    fn remove(&mut self, id: Id) -> Option<ReportEntry> {
        let entry = self.all.remove(&id)?;
        self.by_device.remove(&(entry.device, id));
        self.kept.remove(&id);
        if let Some(at) = entry.due {
            self.due.remove(&(at, id));
        }
        Some(entry)
    }

    pub(crate) fn has_any_for(&self, device: &DeviceName) -> bool {
        self.ids_for(device).next().is_some()
    }

    /// Returns the ids of a device's messages that have a pending report.
    pub(crate) fn ids_for(&self, device: &DeviceName) -> impl Iterator<Item = Id> {
        let all = (*device, Id::from_u64(0))..=(*device, Id::from_u64(u64::MAX));
        self.by_device.range(all).map(|(_, id)| *id)
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len() - self.kept.len()
    }

    /// Keeps a message without any action, until it is deleted. Returns whether it is here.
    pub(super) fn keep(&mut self, id: Id) -> bool {
        let Some(entry) = self.all.get_mut(&id) else { return false };
        entry.due.take().into_iter().for_each(|at| _ = self.due.remove(&(at, id)));
        entry.tries = 0;
        self.kept.insert(id);
        true
    }

    pub(crate) fn is_kept(&self, id: Id) -> bool {
        self.kept.contains(&id)
    }

    pub(super) fn location(&self, id: Id) -> Option<Location> {
        self.all.get(&id)?.location
    }

    pub(crate) fn get(&self, id: Id) -> Option<PendingReport> {
        self.all.get(&id).map(|entry| entry.report)
    }

    pub(crate) fn is_spare(&self, id: Id) -> bool {
        self.is_kept(id) && self.get(id) == Some(PendingReport::Again)
    }

    pub(crate) fn has_any(&self, report: PendingReport) -> bool {
        self.all.iter().any(|(id, entry)| entry.report == report && !self.is_spare(*id))
    }

    pub(crate) fn has_untried_letters(&self, slots: &SlotSet) -> bool {
        self.all.values().any(|entry| {
            matches!(entry.report, PendingReport::DeadLetter(_))
                && entry.tries == 0
                && slots.covers(&entry.device)
        })
    }

    pub(crate) fn contains(&self, id: Id) -> bool {
        self.all.contains_key(&id)
    }

    /// Returns whether an attempt has failed, so that the report is waiting for a retry.
    pub(crate) fn is_delayed(&self, id: Id) -> bool {
        self.all.get(&id).is_some_and(|entry| entry.tries > 0)
    }

    /// Makes a report that waits for a retry due now.
    pub(super) fn expedite(&mut self, id: Id, now: Instant) {
        if let Some(due) = self.all.get_mut(&id).and_then(|entry| entry.due.as_mut()) {
            self.due.remove(&(std::mem::replace(due, now), id));
            self.due.insert((now, id));
        }
    }

    pub(crate) fn next_due(&self) -> Option<Instant> {
        let in_progress = self.len() - self.due.len();
        if in_progress < IN_PROGRESS_MAX { self.due.first().map(|(at, _)| *at) } else { None }
    }
}

impl Messages {
    /// Completes a pending report, and deletes its message. Returns `false` if none is pending.
    pub(crate) fn report_sent(&mut self, id: Id, commit: &mut Commit) -> bool {
        let Some(ReportEntry { location: Some(location), report, tries, .. }) = self.reports.remove(id)
        else {
            return false;
        };
        if tries > 0 {
            self.reports.recovered_at = Some(self.now.instant);
        }
        if matches!(report, PendingReport::DeadLetter(_)) {
            self.tracking.on_letter_sent(id);
            self.unread_letters.remove(id, commit);
        }
        commit.delete(id, location);
        commit.remove(keys::pending_report(id));
        true
    }

    /// Schedules a retry for a pending report that could not be sent.
    pub(crate) fn report_failed(&mut self, id: Id, now: Instant) {
        if let Some(entry) = self.reports.all.get_mut(&id)
            && entry.due.is_none()
            && !self.reports.kept.contains(&id)
        {
            // Reports that wait together may fill their destination in each round, although it is draining.
            if self.reports.recovered_at.is_some_and(|at| now < at + RETRY_DELAY_MIN) {
                entry.tries = 0;
            }
            let wait = RETRY_DELAY_MIN.saturating_mul(1 << entry.tries.min(10)).min(RETRY_DELAY_MAX);
            entry.tries += 1;
            entry.due = Some(now + wait);
            self.reports.due.insert((now + wait, id));
        }
    }

    /// Replaces the pending action for a message, which also restarts its back-off.
    pub(crate) fn renew_report(&mut self, id: Id, report: PendingReport, due: Instant, commit: &mut Commit) {
        if let Some(ReportEntry { device, location: Some(location), .. }) = self.reports.remove(id) {
            self.reports.add(id, location, device, report, due, commit);
        }
    }

    /// Makes a pending report due now. With `is_held`, also one that the caller was given, and has put aside.
    pub(crate) fn expedite_report(&mut self, id: Id, is_held: bool) {
        if is_held && let Some(entry) = self.reports.all.get_mut(&id) {
            entry.due.get_or_insert(self.now.instant);
        }
        self.reports.expedite(id, self.now.instant);
    }

    pub(crate) fn restart_back_off(&mut self, id: Id) {
        self.reports.all.entry(id).and_modify(|entry| entry.tries = 0);
    }

    /// Emits an effect for each pending report that is due.
    pub(crate) fn emit_due_reports(&mut self, now: Instant, out: &mut Vec<AreaEffect>) {
        while self.reports.next_due().is_some_and(|at| at <= now)
            && let Some((_, id)) = self.reports.due.pop_first()
            && let Some(entry) = self.reports.all.get_mut(&id)
        {
            entry.due = None;
            if let ReportEntry { device, report, location: Some(location), .. } = entry {
                out.push(AreaEffect::Owes { id, place: *location, device: *device, owed: *report });
            }
        }
    }
}
