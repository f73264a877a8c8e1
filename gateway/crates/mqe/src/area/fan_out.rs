//! Copies a message that is addressed to a group or class to each member, in bounded steps.
//!
//! The original is accepted like any other message, into the queue of a hidden record under the group's
//! address. A source therefore transfers one message, however large the group is.
//!
//! The oldest original of all groups then becomes a pending action ([`PendingReport::Copies`]). The caller
//! reads it and calls [`Area::fan_out`] until all copies are made. Each step commits its copies in one unit
//! with the name of the last member served, so that a crash neither skips a member nor gives it two copies.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::area::outcome::Outcome;
use bytes::BufMut;
use mq_wire::{QName, Reason};
use store::{Batch, Commit, Id, SHARED_BYTES_MIN, UnitId};

use super::counters::Counter;
use super::device::{Device, Flags};
use super::history::TraceEventKind;
use super::intake::Recipient;
use super::tracking::{CopyState, Incoming, NewCopy};
use super::{Area, AreaEffect, EnqueueError, PendingReport, Usage, keys};
use crate::wire::Cursor;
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

/// The numbers of the hidden records that may have messages, each with the progress of the one being copied.
pub(super) type FanOuts = BTreeMap<u32, Option<FanOutProgress>>;

#[derive(Debug, Clone, Copy)]
pub(super) struct FanOutProgress {
    id: Id,
    /// The first device number assigned after the copying began. Devices from this number on get no copy.
    first_excluded: u32,
    copies: u32,
    last: Option<DeviceName>,
    /// Whether the last step stopped at a limit. This is not stored.
    waits_for_space: bool,
}

impl FanOutProgress {
    fn to_bytes(self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64(self.id.as_u64());
        out.put_u32(self.first_excluded);
        out.put_u32(self.copies);
        out.extend(self.last.iter().flat_map(DeviceName::trimmed));
        out
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        const WHAT: &str = "fan-out";
        let mut cursor = Cursor::new(bytes);
        let id = Id::from_u64(cursor.u64(WHAT).ok()?);
        let (first_excluded, copies) = (cursor.u32(WHAT).ok()?, cursor.u32(WHAT).ok()?);
        let last = match &bytes[cursor.position()..] {
            [] => None,
            name => Some(DeviceName::from_stored(name)?),
        };
        Some(Self { id, first_excluded, copies, last, waits_for_space: false })
    }
}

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
    /// Ends the step. The next one starts with this member.
    NextStep,
    /// Like `NextStep`, after this delay. Later messages to groups wait too.
    Wait(Duration),
}

/// The transaction of one step.
struct Step {
    original: Id,
    /// The copies, which are recorded at the end because expiry may add other commits in between.
    copies: Vec<NewCopy>,
    unit: UnitId,
    commit: Commit,
    /// The number of bytes written after the first copy, or `None` before it.
    bytes: Option<usize>,
    /// The queued originals. They do not count towards the limits, or they could use up the capacity that their
    /// own copies need.
    originals: Usage,
}

impl Area {
    /// Makes the next copies of a message in response to [`PendingReport::Copies`]. The effect is emitted
    /// again if copies remain. The copies share a payload that the caller has offered to the batch.
    pub fn fan_out(
        &mut self,
        now: Now,
        (id, address): (Id, DeviceName),
        message: &DeviceMessage,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.fan_out_with(now, (id, address), message, &mut |_, _| CopyDecision::Store, batch, out);
    }

    /// Returns up to `max` members that the next steps of a message will serve, unless the group changes first.
    #[doc(hidden)]
    pub fn next_recipients(&self, id: Id, address: &DeviceName, max: usize) -> Vec<DeviceName> {
        let progress = self.fan_outs.values().flatten().find(|progress| progress.id == id);
        let Some((progress, group)) = progress.zip(self.group(address)) else { return Vec::new() };
        let members = self.members_for(&group, Some(id), progress.last, max).members.into_iter();
        members.filter(|(_, number)| *number < progress.first_excluded).map(|(name, _)| name).collect()
    }

    /// Like [`Self::fan_out`], but lets `prepare` decide about each copy and change its properties.
    #[doc(hidden)]
    pub fn fan_out_with(
        &mut self,
        now: Now,
        (id, address): (Id, DeviceName),
        message: &DeviceMessage,
        prepare: &mut dyn FnMut(&DeviceName, &mut DeviceMessage) -> CopyDecision,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let Some(number) = self.devices.number(&address) else { return };
        let progress = self.fan_outs.get(&number).copied().flatten();
        let Some(mut progress) = progress.filter(|progress| progress.id == id) else { return };
        let short_step =
            (message.payload.len() / CHECKED_BYTES_PER_COPY).clamp(SHORT_STEP_COPIES, STEP_COPIES_MAX);
        let (max, mut pause) = if self.links.is_empty() {
            (STEP_COPIES_MAX, Duration::ZERO)
        } else {
            (short_step, SHORT_STEP_INTERVAL)
        };
        let group = self.group(&address);
        let page = group.map(|group| self.members_for(&group, Some(id), progress.last, max));
        let (group_exists, page) = (page.is_some(), page.unwrap_or_default());
        let unit = batch.new_unit();
        let commit = Commit { unit: Some(unit), ..Commit::default() };
        let mut step = Step {
            original: id,
            copies: Vec::new(),
            unit,
            commit,
            bytes: None,
            originals: self.queued_originals(),
        };
        let (mut is_full, mut waits) = (false, false);
        for (name, member) in page.members {
            is_full = step.bytes.is_some_and(|bytes| bytes >= STEP_BYTES_MAX);
            if is_full {
                break;
            }
            let is_retiring = self.devices.get(member).is_some_and(|device| device.access.is_retiring());
            if member < progress.first_excluded && !is_retiring {
                let mut copy = copy_for_device(message, &address, &name);
                let to = Recipient { number: member, device: &name };
                // An obsolete copy needs no decision, so that cancelling a message ends a wait for one.
                let obsolete = self.skipped_copy_state(id, member);
                match obsolete.map_or_else(|| prepare(&name, &mut copy), |_| CopyDecision::Skip) {
                    CopyDecision::Store => waits = !self.write_copy(now, to, &copy, None, &mut step, batch),
                    CopyDecision::Refuse(reason) => {
                        waits = !self.write_copy(now, to, &copy, Some(reason), &mut step, batch);
                    }
                    CopyDecision::Skip => {
                        if obsolete.is_none() {
                            self.note_discarded(&name, &copy.descriptor.msg_id);
                        }
                        let state = obsolete.unwrap_or(CopyState::Cancelled);
                        step.copies.push(NewCopy { number: member, entry: None, state });
                    }
                    CopyDecision::NextStep => is_full = true,
                    CopyDecision::Wait(delay) => (is_full, pause) = (true, delay),
                }
                if waits || is_full {
                    break;
                }
                progress.copies += 1;
            }
            progress.last = Some(name);
        }
        if !is_full && !waits {
            progress.last = page.next;
        }
        progress.waits_for_space = waits;
        let more = is_full || waits || page.next.is_some();
        let Step { mut commit, bytes, copies, .. } = step;
        self.add_group_copies(now, id, copies, &mut commit);
        self.fan_outs.insert(number, more.then_some(progress));
        if more {
            commit.set(keys::fan_out(number), progress.to_bytes());
        } else {
            commit.remove(keys::fan_out(number));
            self.groups.on_copied(address, &mut commit);
            self.end_copying(id, (progress.copies == 0 || !group_exists).then_some(number));
        }
        if waits {
            if bytes.is_some() {
                self.pending_reports.restart_back_off(id);
            }
            self.report_failed(id, now.instant);
        } else if more {
            self.pending_reports.renew(id, PendingReport::Copies, now.instant + pause, &mut commit);
        } else if progress.copies > 0 && group_exists {
            self.report_sent(id, &mut commit);
        } else if let Some(record) = self.devices.get_mut(number) {
            // The group has no members, or has been removed from the configuration.
            self.pending_reports.renew(
                id,
                PendingReport::DeadLetter(Reason::UNKNOWN_OBJECT_Q_MGR),
                now.instant,
                &mut commit,
            );
            record.count(Counter::DeadLettered, 1);
            record.commit_counters(&mut commit);
        }
        self.tracking.save(now.wall_ms, &mut commit);
        self.seal_unit(now, unit, &mut commit);
        self.commit(commit, batch);
        self.on_commit(now, unit, batch, out);
    }

    /// Returns the number of messages to a group or class that have not been copied to all members yet.
    pub fn pending_fan_outs(&self, class: &str) -> usize {
        let number = DeviceName::of_class(class).ok().and_then(|address| self.devices.number(&address));
        let Some(record) = number.and_then(|number| self.devices.get(number)) else { return 0 };
        record.queue.len() + usize::from(self.message_being_copied(record.number).is_some())
    }

    /// Returns the address of each group whose copying waits for space, with the number of copies made so
    /// far.
    #[doc(hidden)]
    pub fn blocked_fan_outs(&self) -> impl Iterator<Item = (DeviceName, u32)> {
        self.fan_outs.iter().filter_map(|(number, progress)| {
            let progress = progress.filter(|progress| self.pending_reports.is_delayed(progress.id))?;
            Some((self.devices.get(*number)?.name, progress.copies))
        })
    }

    /// Returns the number of a group's hidden record, creating the record for the first message.
    pub(super) fn group_record(
        &mut self,
        address: DeviceName,
        batch: &mut Batch,
    ) -> Result<u32, EnqueueError> {
        self.group(&address).ok_or(EnqueueError::UnknownClass { address })?;
        let number =
            self.devices.number(&address).unwrap_or_else(|| self.create_with(address, Flags::LISTED, batch));
        self.groups.records.insert(number);
        self.fan_outs.entry(number).or_default();
        Ok(number)
    }

    /// Returns the hidden record with the oldest message, unless one is being copied. Messages are copied one at a
    /// time, so that a member of several groups gets them in order.
    pub(super) fn next_fan_out(&self) -> Option<u32> {
        // Any other delay means that the original is unreadable, which must not block the other groups.
        let is_active = |FanOutProgress { id, waits_for_space, .. }: &FanOutProgress| {
            self.pending_reports.contains(*id) && (*waits_for_space || !self.pending_reports.is_delayed(*id))
        };
        if self.fan_outs.values().flatten().any(is_active) {
            return None;
        }
        let idle = self.group_records().filter(|record| self.message_being_copied(record.number).is_none());
        let oldest = idle.filter_map(|record| Some((record.queue.first_id()?, record.number)));
        oldest.min().map(|(_, number)| number)
    }

    pub(super) fn begin_fan_out(&mut self, now: Now, batch: &mut Batch) {
        // Forget idle records, because every turn visits the others.
        self.fan_outs.retain(|number, progress| {
            progress.is_some() || self.devices.get(*number).is_some_and(|record| record.message_count() > 0)
        });
        if let Some(number) = self.next_fan_out() {
            let Some(record) = self.devices.get_mut(number) else { return };
            let (before, mut commit) = (record.queue.bytes(), Commit::default());
            let Some(entry) = record.queue.pop_first() else { return };
            self.index.on_dequeue(record, before);
            self.finish(number, &entry, Outcome::Copying, &mut commit);
            let progress = FanOutProgress {
                id: entry.id,
                first_excluded: self.next_number,
                copies: 0,
                last: None,
                waits_for_space: false,
            };
            commit.set(keys::fan_out(number), progress.to_bytes());
            self.fan_outs.insert(number, Some(progress));
            self.commit(commit, batch);
        }
    }

    /// Returns the message of a hidden record that is being copied. This checks for the pending action, because a
    /// salvaged store may have lost the original.
    pub(super) fn message_being_copied(&self, number: u32) -> Option<Id> {
        Some(self.fan_outs.get(&number)?.as_ref()?.id).filter(|id| self.pending_reports.contains(*id))
    }

    fn group_records(&self) -> impl Iterator<Item = &Device> {
        self.fan_outs.keys().filter_map(|number| self.devices.get(*number))
    }

    fn queued_originals(&self) -> Usage {
        let mut originals = Usage::default();
        for record in self.group_records() {
            originals.messages += record.message_count() as u64;
            originals.bytes += record.bytes;
        }
        originals
    }

    /// Writes a copy for one member. Returns `false` if it must be retried later.
    ///
    /// A copy that the member refuses is completed in the same unit, with a pending dead letter. Thus neither
    /// a full device nor a full dead-letter queue blocks the rest of the group.
    fn write_copy(
        &mut self,
        now: Now,
        to: Recipient<'_>,
        copy: &DeviceMessage,
        refusal: Option<Reason>,
        step: &mut Step,
        batch: &mut Batch,
    ) -> bool {
        let Recipient { number, device: name } = to;
        let mut freed = self.freed(number, Incoming::Copy(step.original), Some(step.unit));
        let excluded = step.originals.combine(freed.total, u64::saturating_add);
        let checked = self.check_message(name, copy);
        let envelope = checked.clone().unwrap_or_else(|_| copy.envelope());
        let length = envelope.len() + copy.payload.len();
        // The original is still stored, so its body is counted already.
        let shared = if copy.payload.len() >= SHARED_BYTES_MIN { copy.payload.len() } else { 0 };
        let capacity = checked
            .and_then(|_| self.check_total_capacity_sharing(length as u64, shared as u64, excluded))
            .and_then(|()| self.ensure_capacity(number, now, length as u64, &mut freed, *name, batch));
        if capacity.as_ref().is_err_and(EnqueueError::is_temporary) {
            return false;
        }
        let capacity = refusal.map_or(capacity.map_err(|error| error.reason()), Err);
        if step.bytes.is_none() && copy.file.is_none() {
            // If the original is in an earlier segment, an earlier step has written the body to this one.
            batch.deduplicate_offered();
        }
        let before = batch.bytes();
        let entry = self.write_record(now, to, copy, envelope, step.unit, batch);
        let written = batch.bytes() - before;
        step.bytes = Some(step.bytes.map_or(0, |bytes| bytes + written));
        if capacity.is_ok() && !entry.is_expired(now.wall_ms) {
            self.credit(number, freed);
        }
        let state = if capacity.is_ok() { CopyState::Waiting } else { CopyState::DeadLettered };
        step.copies.push(NewCopy { number, entry: Some(entry), state });
        match capacity {
            // A copy that has already expired is queued anyway, so that it expires normally and gets its
            // report.
            Ok(()) => self.count_in_unit(number, entry, (length - shared) as u64, step.unit),
            Err(reason) => {
                self.history.record(
                    number,
                    entry.id,
                    TraceEventKind::Ended(Counter::DeadLettered, TraceEventKind::reason(reason)),
                );
                let report = PendingReport::DeadLetter(reason);
                self.pending_reports.add(
                    entry.id,
                    entry.location,
                    *name,
                    report,
                    now.instant,
                    &mut step.commit,
                );
                if let Some(device) = self.devices.get_mut(number) {
                    device.count(Counter::DeadLettered, 1);
                    device.commit_counters(&mut step.commit);
                }
            }
        }
        true
    }
}

/// Returns a copy that is addressed to one device, so that re-driving it from the dead-letter queue does not
/// reach the whole group.
fn copy_for_device(message: &DeviceMessage, address: &DeviceName, device: &DeviceName) -> DeviceMessage {
    let via = message.via_queue.to_string().replace('@', "/");
    let device_queue =
        via.strip_suffix(&address.to_string()).and_then(|queue| QName::new(&format!("{queue}{device}")).ok());
    DeviceMessage { via_queue: device_queue.unwrap_or(QName::BLANK), ..message.clone() }
}
