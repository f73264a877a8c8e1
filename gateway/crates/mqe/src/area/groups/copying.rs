//! Copies a message that is addressed to a group or class to each member, in bounded steps.
//!
//! The original is accepted like any other message, into the queue of the group's address. A source therefore transfers one
//! message, however large the group is.
//!
//! The oldest original of all groups then becomes a pending action ([`PendingReport::Copies`]). The caller
//! reads it and calls `Area::fan_out` until all copies are made. Each step commits its copies in one unit
//! with the name of the last member served, so that a crash neither skips a member nor gives it two copies.

use std::time::Duration;

use bytes::BufMut;
use mq_wire::{QName, Reason};
use store::{Batch, Id, UnitId};

use super::Groups;
use crate::area::common::{DeviceNumber, Notices, PendingReport, keys};
use crate::area::messages::{Messages, Outcome, Route, TraceEventKind, Transaction};
use crate::area::registry::{Recipient, Registry};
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

#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    id: Id,
    /// The first device number assigned after the copying began. Devices from this number on get no copy.
    first_excluded: DeviceNumber,
    copies: u32,
    last: Option<DeviceName>,
    /// Whether the last step stopped at a limit. This is not stored.
    waits_for_space: bool,
}

impl Progress {
    fn to_bytes(self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64(self.id.as_u64());
        out.put_u32(self.first_excluded.0);
        out.put_u32(self.copies);
        out.extend(self.last.iter().flat_map(DeviceName::trimmed));
        out
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        const WHAT: &str = "fan-out";
        let mut cursor = Cursor::new(bytes);
        let id = Id::from_u64(cursor.u64(WHAT).ok()?);
        let first_excluded = DeviceNumber(cursor.u32(WHAT).ok()?);
        let copies = cursor.u32(WHAT).ok()?;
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
    /// The number of bytes written after the first copy, or `None` before it.
    pub(crate) bytes: Option<usize>,
}

/// Why a member was not served.
enum Pause {
    /// The next step continues after this delay.
    For(Duration),
    /// A limit is reached.
    ForSpace,
}

impl Groups {
    /// Records that a group may have messages.
    pub(crate) fn on_message(&mut self, group: DeviceNumber) {
        self.copying.entry(group).or_default();
    }

    pub(crate) fn recover_progress(&mut self, group: DeviceNumber, value: &[u8]) -> Option<()> {
        self.copying.insert(group, Some(Progress::from_bytes(value)?));
        Some(())
    }

    /// Forgets the copying of originals that a salvaged store has lost.
    pub(crate) fn finish_recovery(&mut self, registry: &Registry, messages: &Messages) {
        for group in &registry.census().groups {
            self.copying
                .entry(*group)
                .or_default()
                .take_if(|progress| !messages.reports().contains(progress.id));
        }
    }

    pub(crate) fn message_being_copied(&self, group: DeviceNumber) -> Option<Id> {
        Some(self.copying.get(&group)?.as_ref()?.id)
    }

    /// Returns the groups whose copying waits, with the number of copies made so far.
    pub(crate) fn blocked(&self, messages: &Messages) -> impl Iterator<Item = (DeviceNumber, u32)> {
        let copying = self.copying.iter().filter_map(|(group, progress)| Some((*group, progress.as_ref()?)));
        let blocked = copying.filter(|(_, progress)| messages.reports().is_delayed(progress.id));
        blocked.map(|(group, progress)| (group, progress.copies))
    }

    /// Returns up to `max` members that the next steps of a message will serve, unless the group changes first.
    pub(crate) fn next_recipients(
        &self,
        registry: &Registry,
        id: Id,
        address: &DeviceName,
        max: usize,
    ) -> Vec<DeviceName> {
        let Some(progress) = self.copying.values().flatten().find(|progress| progress.id == id) else {
            return Vec::new();
        };
        let page = self.get(address).map(|group| group.members(registry, Some(id), progress.last, max));
        let members = page.unwrap_or_default().members.into_iter();
        members
            .filter(|(_, number)| DeviceNumber(*number) < progress.first_excluded)
            .map(|(name, _)| name)
            .collect()
    }

    /// Returns the group with the oldest message, unless one is being copied. Messages are copied one at a
    /// time, so that a member of several groups gets them in order.
    pub(crate) fn next_to_begin(&self, messages: &Messages) -> Option<DeviceNumber> {
        // Any other delay means that the original is unreadable, which must not block the other groups.
        let is_active =
            |progress: &Progress| progress.waits_for_space || !messages.reports().is_delayed(progress.id);
        if self.copying.values().flatten().any(is_active) {
            return None;
        }
        let idle = self.copying.iter().filter(|(_, progress)| progress.is_none());
        let oldest = idle.filter_map(|(group, _)| Some((messages.mailbox(*group).queue.first_id()?, *group)));
        oldest.min().map(|(_, group)| group)
    }

    /// Begins the copying of the next message, if it is its turn.
    pub(crate) fn begin_next(&mut self, registry: &Registry, messages: &mut Messages, batch: &mut Batch) {
        // Forget idle groups, because every turn visits the others.
        self.copying
            .retain(|group, progress| progress.is_some() || messages.mailbox(*group).message_count() > 0);
        let Some(group) = self.next_to_begin(messages) else { return };
        let Some(id) = messages.mailbox(group).queue.first_id() else { return };
        let mut tx = Transaction::default();
        messages.finish_id(&registry[group], id, Outcome::Copying, &mut tx);
        let progress = Progress {
            id,
            first_excluded: registry.next_number(),
            copies: 0,
            last: None,
            waits_for_space: false,
        };
        tx.set(keys::fan_out(group), progress.to_bytes());
        self.copying.insert(group, Some(progress));
        messages.commit(tx, batch);
    }

    /// Makes the next copies of a message. Returns `false` if it is not being copied.
    pub(crate) fn copy(&mut self, mut step: CopyStep<'_>) -> bool {
        let CopyStep { now, original, address, registry, .. } = step;
        let Some(number) = registry.find(&address).map(|group| group.number) else { return false };
        let progress = self.copying.get(&number).copied().flatten();
        let Some(mut progress) = progress.filter(|progress| progress.id == original) else { return false };
        let short_step =
            (step.message.payload.len() / CHECKED_BYTES_PER_COPY).clamp(SHORT_STEP_COPIES, STEP_COPIES_MAX);
        let max = if step.is_busy { short_step } else { STEP_COPIES_MAX };
        let page =
            self.get(&address).map(|group| group.members(registry, Some(original), progress.last, max));
        let group_exists = page.is_some();
        let page = page.unwrap_or_default();
        let served = page.members.into_iter().try_for_each(|(name, member)| {
            let member = &registry[DeviceNumber(member)];
            if member.number < progress.first_excluded && !member.is_retiring() {
                step.serve(member)?;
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
        progress.waits_for_space = matches!(pause, Some(Pause::ForSpace));
        self.copying.insert(number, pause.as_ref().map(|_| progress));
        match pause {
            Some(Pause::For(delay)) => {
                messages.renew_report(original, PendingReport::Copies, now.instant + delay, tx)
            }
            Some(Pause::ForSpace) => {
                if bytes.is_some() {
                    messages.restart_back_off(original);
                }
                messages.report_failed(original, now.instant);
            }
            None => {
                tx.remove(keys::fan_out(number));
                // Forget the former members.
                self.change(address, |added| added.remove_empty_chunks(&address, tx));
                messages.end_copying(number, original, progress.copies > 0 && group_exists, tx);
                return true;
            }
        }
        tx.set(keys::fan_out(number), progress.to_bytes());
        true
    }
}

impl CopyStep<'_> {
    fn short_pause(&self) -> Pause {
        Pause::For(if self.is_busy { SHORT_STEP_INTERVAL } else { Duration::ZERO })
    }

    /// Decides about the copy for one member, and writes it.
    fn serve(&mut self, member: &Recipient) -> Result<(), Pause> {
        if self.bytes.is_some_and(|bytes| bytes >= STEP_BYTES_MAX) {
            return Err(self.short_pause());
        }
        // An obsolete copy needs no decision, so that cancelling a message ends a wait for one.
        if let Some(outcome) = self.messages.obsolete_outcome(member, self.original) {
            self.messages.skip_copy(member.number, self.original, outcome, self.tx);
            return Ok(());
        }
        let mut copy = copy_for_device(self.message, &self.address, &member.name);
        match (self.prepare)(&member.name, &mut copy) {
            CopyDecision::Store => self.write(member, &copy, None),
            CopyDecision::Refuse(reason) => self.write(member, &copy, Some(reason)),
            CopyDecision::Skip => {
                self.messages.note_unstored(
                    member.number,
                    &copy.descriptor.msg_id,
                    TraceEventKind::Discarded(None),
                );
                self.messages.skip_copy(member.number, self.original, Outcome::Cancelled, self.tx);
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
        mut refusal: Option<Reason>,
    ) -> Result<(), Pause> {
        let Self { now, original, unit, registry, .. } = *self;
        let route = Route::Copy(original);
        let checked = self.messages.check_message(member.name, copy);
        let plan = match checked.and_then(|envelope| {
            self.messages.plan(now, (registry, member), (copy, envelope), route, Some(unit))
        }) {
            Ok(plan) => plan,
            Err(error) => {
                self.messages.on_refused(now, member, &error, self.tx, self.notices);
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

/// Returns a copy that is addressed to one device, so that re-driving it from the dead-letter queue does not
/// reach the whole group.
fn copy_for_device(message: &DeviceMessage, address: &DeviceName, device: &DeviceName) -> DeviceMessage {
    let via = message.via_queue.to_string().replace('@', "/");
    let device_queue =
        via.strip_suffix(&address.to_string()).and_then(|queue| QName::new(&format!("{queue}{device}")).ok());
    DeviceMessage { via_queue: device_queue.unwrap_or(QName::BLANK), ..message.clone() }
}
