//! Copies a message that is addressed to a group or class to each member, in bounded steps.
//!
//! The original is accepted like any other message, into the queue of the group's address. A source therefore transfers one
//! message, however large the group is.
//!
//! In its turn, an original becomes a pending action ([`PendingReport::Copies`]). The caller
//! reads it and calls `Area::fan_out` until all copies are made. Each step commits its copies in one unit
//! with the name of the last member served, so that a crash neither skips a member nor gives it two copies.

use std::collections::BTreeSet;
use std::time::Duration;

use mq_wire::{Reason, ReportOptions};
use store::{Batch, Id, UnitId};

use super::Groups;
use super::schedule::CopyingState;
use crate::area::common::{DeviceNumber, EnqueueError, Notices, PendingReport};
use crate::area::messages::{Mark, Messages, Outcome, Route, TraceEventKind, Transaction};
use crate::area::registry::{Recipient, Registry};
use crate::{DeviceMessage, DeviceName, Now};

/// The maximum number of copies in one step.
const STEP_COPIES_MAX: usize = 500;
/// The number of copies in a step while devices are connected, whose requests wait for it.
const SHORT_STEP_COPIES: usize = 16;
/// The interval between short steps, so that a request seldom waits for more than one.
const SHORT_STEP_INTERVAL: Duration = Duration::from_millis(1);
/// Each step computes the body's checksum, so it makes at least one copy for this many bytes of it.
const CHECKED_BYTES_PER_COPY: usize = 32 << 10;
/// The number of bytes written at which a step stops, not counting the first copy.
const STEP_BYTES_MAX: usize = 1 << 20;
/// The share of a full disk's reserve that early copies may use, because the messages behind them could not drain otherwise.
const RESERVE_BYTES_MAX: usize = 4 << 20;
/// The retry delay for a copy whose member's queue must be loaded first.
const LOAD_RETRY: Duration = Duration::from_millis(5);
/// The retry delay for an early copy that lacks space.
const SPACE_RETRY: Duration = Duration::from_secs(1);

/// The caller's decision about the copy for one member.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CopyDecision {
    /// Stores the copy for the member.
    Store,
    /// Makes the copy a dead letter.
    Refuse(Reason),
    /// Makes no copy, and records it as cancelled.
    Skip,
    /// Makes no copy, and leaves the member out of the record, because it has had the message elsewhere.
    Omit,
    /// Ends the step. The next one starts with this member.
    NextStep,
    /// Like `NextStep`, after this delay. Later messages to groups wait too.
    Wait(Duration),
    /// Adds the copy to the schedule with this time, behind the member's due messages.
    Hold { due_ms: u64 },
}

/// One step of copying, which is one transaction.
pub(crate) struct CopyStep<'a> {
    pub(crate) now: Now,
    pub(crate) original: Id,
    pub(crate) address: DeviceName,
    pub(crate) message: &'a DeviceMessage,
    pub(crate) prepare: &'a mut dyn FnMut(&DeviceName, &mut DeviceMessage) -> CopyDecision,
    /// Whether devices are connected, whose requests wait for the step.
    pub(crate) is_busy: bool,
    pub(crate) unit: UnitId,
    pub(crate) tx: &'a mut Transaction,
    pub(crate) registry: &'a Registry,
    pub(crate) messages: &'a mut Messages,
    pub(crate) notices: &'a mut Notices,
    pub(crate) batch: &'a mut Batch,
    /// The copies that the caller must add to the schedule, in the step's unit.
    pub(crate) held: &'a mut Vec<HeldCopy>,
    /// The number of bytes written after the first copy, or `None` before it.
    pub(crate) bytes: Option<usize>,
}

pub(crate) struct HeldCopy {
    pub(crate) member: DeviceName,
    pub(crate) number: DeviceNumber,
    pub(crate) copy: DeviceMessage,
    pub(crate) due_ms: u64,
    pub(crate) is_further: bool,
}

/// Why a member was not served.
enum Pause {
    /// The next step continues after this delay.
    For(Duration),
    /// A limit is reached.
    ForSpace,
}

impl Groups {
    /// Returns up to `max` members that the next steps of a message will serve, unless the group changes first.
    pub(crate) fn next_recipients(
        &self,
        registry: &Registry,
        messages: &Messages,
        id: Id,
        address: &DeviceName,
        max: usize,
    ) -> Vec<DeviceName> {
        let names = self.early_and_next(registry, messages, id, address, max);
        let mut seen = BTreeSet::new();
        names.into_iter().filter(|name| seen.insert(*name)).take(max).collect()
    }

    /// Returns the members that a step with `max` copies at the cursor can serve. One may occur twice.
    pub(crate) fn early_and_next(
        &self,
        registry: &Registry,
        messages: &Messages,
        id: Id,
        address: &DeviceName,
        max: usize,
    ) -> Vec<DeviceName> {
        let early =
            self.early.requested(id).filter_map(|number| registry.get(number)).map(|device| device.name);
        let mut names = Vec::from_iter(early.take(max.max(STEP_COPIES_MAX)));
        if let Some(progress) = self.copying.get(&id) {
            let page = self.candidates(id, address, progress.last, max, registry, messages);
            let members = page.unwrap_or_default().members.into_iter();
            let is_due = |number| number < progress.first_excluded && !self.early.is_served(id, number);
            names.extend(members.filter(|(_, number)| is_due(DeviceNumber(*number))).map(|(name, _)| name));
        }
        names
    }

    /// Makes the next copies of a message: first the early ones, and then those at the cursor. Returns the devices that have
    /// waited for this.
    pub(crate) fn copy(&mut self, mut step: CopyStep<'_>) -> Vec<DeviceNumber> {
        let original = step.original;
        let Some(group) = step.registry.find(&step.address).map(|group| group.number) else {
            return Vec::new();
        };
        let released = self.copy_early(group, &mut step);
        let is_overtaken = self.current(step.messages).is_some_and(|(current, _)| current != original);
        match self.copying.get_mut(&original) {
            // Its pending action stays with the caller, until `request_step` makes it due again.
            Some(progress) if is_overtaken && !progress.is_unreadable(original, step.messages) => {
                progress.state = CopyingState::Interrupted;
                step.messages.restart_back_off(original);
            }
            Some(_) => self.copy_in_turn(step),
            None => {}
        }
        released
    }

    fn copy_early(&mut self, group: DeviceNumber, step: &mut CopyStep<'_>) -> Vec<DeviceNumber> {
        let CopyStep { now, original, registry, .. } = *step;
        let is_pending = self.is_pending(original, step.messages);
        let is_low_on_disk = step.messages.is_low_on_disk();
        if !is_low_on_disk {
            self.early.reserve_bytes = 0;
        }
        let mut done = Vec::new();
        let mut delay = Duration::ZERO;
        for number in Vec::from_iter(self.early.requested(original).take(STEP_COPIES_MAX)) {
            if is_pending
                && let Some(member) = registry.get(number)
                && self.owes_early_copy(group, member, step)
            {
                if let Some((version, _)) = step.messages.tracking().selection(original)
                    && step.messages.reports().is_kept(original)
                    && step.messages.tracking().mark(version, number) == Mark::Unserved
                {
                    self.change_zone(version, member, step.messages, step.tx);
                }
                let before = step.batch.bytes();
                let is_early = self.early.is_blocked(original, number);
                let served = if self.early.reserve_bytes < RESERVE_BYTES_MAX {
                    step.serve(member, is_early)
                } else {
                    Err(Pause::ForSpace)
                };
                if let Err(pause) = served {
                    delay = delay.max(if let Pause::For(delay) = pause { delay } else { SPACE_RETRY });
                    continue;
                }
                self.early.reserve_bytes += if is_low_on_disk { step.batch.bytes() - before } else { 0 };
                // A dropped copy makes its version owed again, but this original must not repeat it.
                if !step.messages.reports().is_kept(original) {
                    self.early.set_served(original, number, step.tx);
                }
            }
            done.push(number);
        }
        self.early.end_step(original, &done, now.instant + delay);
        done
    }

    fn owes_early_copy(&self, group: DeviceNumber, member: &Recipient, step: &CopyStep<'_>) -> bool {
        let CopyStep { original, address, registry, .. } = *step;
        self.need((original, address), member, registry, step.messages).is_some()
            || (!step.messages.reports().is_kept(original)
                && !self.early.is_served(original, member.number)
                && self.owes_copy(registry, group, original, member, step.messages)
                && self.is_for(original, member, step.messages))
    }

    fn copy_in_turn(&mut self, mut step: CopyStep<'_>) {
        let CopyStep { now, original, address, registry, .. } = step;
        let Some(mut progress) = self.copying.remove(&original) else { return };
        let max = CopyStep::copies_max(step.message, step.is_busy);
        let page = self.candidates(original, &address, progress.last, max, registry, step.messages);
        let group_exists = page.is_some();
        let page = page.unwrap_or_default();
        let served = page.members.into_iter().try_for_each(|(name, member)| {
            let member = &registry[DeviceNumber(member)];
            if self.early.forget_served(original, member.number..=member.number, step.tx) {
                progress.copies += 1;
            } else if member.number < progress.first_excluded
                && !member.is_retiring()
                && self.is_for(original, member, step.messages)
            {
                step.serve(member, false)?;
                progress.copies += 1;
            }
            progress.last = Some(name);
            Ok(())
        });
        let mut pause = served.err();
        if pause.is_none() && page.next.is_some() {
            progress.last = page.next;
            pause = Some(step.short_pause());
        }
        let CopyStep { tx, messages, bytes, .. } = step;
        match pause {
            Some(Pause::For(delay)) => {
                progress.state = CopyingState::Running;
                messages.renew_report(original, PendingReport::Copies, now.instant + delay, tx);
            }
            Some(Pause::ForSpace) => {
                progress.state = CopyingState::WaitingForSpace;
                if bytes.is_some() {
                    messages.restart_back_off(original);
                }
                messages.report_failed(original, now.instant);
            }
            None => {
                tx.remove(progress.key);
                if self.being_copied(progress.group).next().is_none() {
                    self.change(address, |added| added.remove_empty_chunks(&address, tx));
                }
                let has_copies =
                    self.early.forget_served(original, DeviceNumber::ALL, tx) || progress.copies > 0;
                // The hub decides whether a group is empty, and its last member here may have moved.
                let is_done = (has_copies && group_exists) || messages.tracking().has_scope(original);
                return messages.end_copying(progress.group, original, is_done, tx);
            }
        }
        progress.save(original, tx);
        self.copying.insert(original, progress);
    }
}

impl CopyStep<'_> {
    pub(crate) fn copies_max(message: &DeviceMessage, is_busy: bool) -> usize {
        let short_step =
            (message.payload.len() / CHECKED_BYTES_PER_COPY).clamp(SHORT_STEP_COPIES, STEP_COPIES_MAX);
        if is_busy { short_step } else { STEP_COPIES_MAX }
    }

    fn short_pause(&self) -> Pause {
        Pause::For(if self.is_busy { SHORT_STEP_INTERVAL } else { Duration::ZERO })
    }

    /// Gives a member its turn.
    fn serve(&mut self, member: &Recipient, is_early: bool) -> Result<(), Pause> {
        if self.bytes.is_some_and(|bytes| bytes >= STEP_BYTES_MAX) {
            return Err(self.short_pause());
        }
        let original = self.original;
        if self.messages.settle_if_needless(original, member, self.tx) {
            return Ok(());
        }
        if self.messages.is_copied_as_spare(member, original) {
            self.decide_and_write(member, Route::Copy { original, is_early, is_further: false })?;
            self.messages.note_if_outranked_on_arrival(member, original);
            self.messages.mark_served_as_spare(original, member.number);
            return Ok(());
        }
        if self.messages.count_if_covered(original, member.number, self.tx) {
            return Ok(());
        }
        // An obsolete copy needs no decision, so that cancelling a message ends a wait for one.
        if let Some(outcome) = self.messages.obsolete_outcome(member, original) {
            self.messages.note_if_outranked_on_arrival(member, original);
            self.messages.skip_obsolete(original, member.number, outcome, self.tx);
            return Ok(());
        }
        let is_further = self.messages.is_further_copy(original, member.number);
        let repeat = self.messages.place_of_repeat(original, member.number);
        self.decide_and_write(member, Route::Copy { original, is_early, is_further })?;
        self.messages.mark_served(original, member.number, repeat);
        Ok(())
    }

    fn decide_and_write(&mut self, member: &Recipient, route: Route) -> Result<(), Pause> {
        // Re-driving the copy from the dead-letter queue must not reach the whole group.
        let mut copy = self.message.clone().readdressed(&self.address, &member.name);
        match (self.prepare)(&member.name, &mut copy) {
            CopyDecision::Store => self.write(member, &copy, route, None),
            CopyDecision::Refuse(reason) => self.write(member, &copy, route, Some(reason)),
            decision @ (CopyDecision::Skip | CopyDecision::Omit) => {
                self.messages.note_unstored(
                    member.number,
                    &copy.descriptor.msg_id,
                    TraceEventKind::Discarded(None),
                );
                if decision == CopyDecision::Skip {
                    self.messages.skip_copy(member.number, self.original, Outcome::Cancelled, self.tx);
                } else {
                    self.messages.note_omitted(self.original);
                }
                Ok(())
            }
            CopyDecision::Hold { .. } if self.messages.is_low_on_disk() => Err(Pause::ForSpace),
            CopyDecision::Hold { due_ms } => {
                // The original has reported the arrival.
                copy.descriptor.report.remove(ReportOptions::COA_WITH_FULL_DATA);
                self.messages.on_copy_held(self.original, member.number);
                let is_further = matches!(route, Route::Copy { is_further: true, .. });
                self.held.push(HeldCopy {
                    member: member.name,
                    number: member.number,
                    copy,
                    due_ms,
                    is_further,
                });
                Ok(())
            }
            CopyDecision::NextStep => Err(self.short_pause()),
            CopyDecision::Wait(delay) => Err(Pause::For(delay)),
        }
    }

    /// Writes a copy. One that is refused ends in the same unit, with a pending dead letter. Thus neither a full device nor
    /// a full dead-letter queue blocks the rest of the group.
    fn write(
        &mut self,
        member: &Recipient,
        copy: &DeviceMessage,
        route: Route,
        mut refusal: Option<Reason>,
    ) -> Result<(), Pause> {
        let Self { now, unit, registry, .. } = *self;
        let checked = match route {
            Route::Copy { is_early: true, .. } => self.messages.check_content(member.name, copy),
            _ => self.messages.check_message(member.name, copy),
        };
        let plan = match checked.and_then(|envelope| {
            self.messages.plan(now, (registry, member), (copy, envelope), route, Some(unit))
        }) {
            Ok(plan) => plan,
            Err(error) => {
                self.messages.on_refused(now, member, &error, self.tx, self.notices);
                if matches!(error, EnqueueError::NotInMemory { .. }) {
                    return Err(Pause::For(LOAD_RETRY));
                }
                if error.is_temporary() {
                    return Err(Pause::ForSpace);
                }
                refusal = refusal.or(Some(error.reason()));
                self.messages.plan_unchecked(now, (registry, member), copy, route)
            }
        };
        if self.bytes.is_none() && copy.file.is_none() {
            // If the original is in an earlier segment, an earlier step has written the body to this one.
            self.batch.deduplicate_offered();
        }
        let before = self.batch.bytes();
        self.messages.admit(
            now,
            (member, plan.refused_with(refusal)),
            unit,
            self.tx,
            self.batch,
            self.notices,
        );
        self.bytes = Some(self.bytes.map_or(0, |bytes| bytes + self.batch.bytes() - before));
        Ok(())
    }
}
