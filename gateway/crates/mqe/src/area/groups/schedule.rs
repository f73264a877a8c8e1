//! Decides which message to a group is copied next: the oldest of the highest priority. It interrupts the copying of one with
//! a lower priority.
//!
//! The order in which a device gets its messages does not depend on this (see `early`).

use std::cmp::Reverse;
use std::time::Instant;

use bytes::{Buf, BufMut};
use store::{Batch, Commit, Id};

use super::Groups;
use crate::DeviceName;
use crate::area::common::{DeviceNumber, keys};
use crate::area::messages::{Entry, Messages, Outcome, Transaction};
use crate::area::registry::{Recipient, Registry};

/// The state of a message whose copying has begun.
#[derive(Debug, Clone)]
pub(super) struct Progress {
    pub(super) group: DeviceNumber,
    /// The first device number assigned after the copying began. Devices from this number on get no copy.
    pub(super) first_excluded: DeviceNumber,
    pub(super) copies: u32,
    pub(super) last: Option<DeviceName>,
    pub(super) key: Vec<u8>,
    pub(super) state: CopyingState,
    priority: u8,
}

/// Why the last step ended. This is not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyingState {
    Running,
    WaitingForSpace,
    /// A message with a higher priority is being copied.
    Interrupted,
}

impl Progress {
    pub(super) fn save(&self, id: Id, commit: &mut Commit) {
        let mut value = Vec::new();
        value.put_u64(id.as_u64());
        value.put_u32(self.first_excluded.0);
        value.put_u32(self.copies);
        value.extend(self.last.iter().flat_map(DeviceName::trimmed));
        commit.set(self.key.clone(), value);
    }

    /// Returns whether the original cannot be read, which must not block other messages.
    pub(super) fn is_unreadable(&self, id: Id, messages: &Messages) -> bool {
        self.state != CopyingState::WaitingForSpace && messages.reports().is_delayed(id)
    }

    /// Returns whether the cursor has yet to reach a device.
    pub(super) fn will_visit(&self, device: &Recipient) -> bool {
        device.number < self.first_excluded && Some(device.name) > self.last
    }
}

impl Groups {
    /// Records that a group may have messages.
    pub(crate) fn on_message(&mut self, group: DeviceNumber) {
        self.active.insert(group);
    }

    pub(crate) fn recover_progress(
        &mut self,
        key: &[u8],
        group: DeviceNumber,
        mut value: &[u8],
    ) -> Option<()> {
        let id = Id::from_u64(value.try_get_u64().ok()?);
        let first_excluded = DeviceNumber(value.try_get_u32().ok()?);
        let copies = value.try_get_u32().ok()?;
        let last = if value.is_empty() { None } else { Some(DeviceName::from_stored(value)?) };
        let state = CopyingState::Running;
        self.copying.insert(
            id,
            Progress { group, first_excluded, copies, last, key: key.to_vec(), state, priority: 0 },
        );
        Some(())
    }

    pub(crate) fn finish_recovery(&mut self, registry: &Registry, messages: &Messages) {
        self.active.clone_from(&registry.census().groups);
        // A salvaged store may have lost an original.
        self.copying.retain(|id, _| messages.reports().contains(*id));
        self.copying
            .iter_mut()
            .for_each(|(id, progress)| progress.priority = messages.tracking().priority(*id));
    }

    /// Returns the messages to a group whose copying has begun.
    pub(crate) fn being_copied(&self, group: DeviceNumber) -> impl Iterator<Item = Id> {
        self.copying.iter().filter(move |(_, progress)| progress.group == group).map(|(id, _)| *id)
    }

    /// Returns the groups whose copying waits, with the number of copies made so far.
    pub(crate) fn blocked(&self, messages: &Messages) -> impl Iterator<Item = (DeviceNumber, u32)> {
        let blocked = self.copying.iter().filter(|(id, _)| messages.reports().is_delayed(**id));
        blocked.map(|(_, progress)| (progress.group, progress.copies))
    }

    /// Returns when [`Self::advance`] has work to do.
    pub(crate) fn next_timeout(&self, registry: &Registry, messages: &Messages) -> Option<Instant> {
        let resumes =
            self.current(messages).is_some_and(|(_, progress)| progress.state == CopyingState::Interrupted);
        if resumes || self.next_to_begin(messages).is_some() {
            Some(messages.now().instant)
        } else {
            self.early.next_due().into_iter().chain(self.next_join_check(registry, messages)).min()
        }
    }

    /// Begins or resumes the copying of the message whose turn it is.
    pub(crate) fn advance(&mut self, registry: &Registry, messages: &mut Messages, batch: &mut Batch) {
        // Forget idle groups, because every turn visits the others.
        self.active.retain(|group| messages.mailbox(*group).message_count() > 0);
        if let Some((group, Entry { id, priority, .. })) = self.next_to_begin(messages) {
            let mut tx = Transaction::default();
            messages.finish_id(&registry[group], id, Outcome::Copying, &mut tx);
            let is_further = self.being_copied(group).next().is_some();
            let key = if is_further { keys::further_fan_out(group, id) } else { keys::fan_out(group) };
            let first_excluded = registry.next_number();
            let progress = Progress {
                group,
                first_excluded,
                copies: 0,
                last: None,
                key,
                state: CopyingState::Running,
                priority,
            };
            progress.save(id, &mut tx);
            self.copying.insert(id, progress);
            messages.commit(tx, batch);
        }
        if let Some((id, Progress { state: CopyingState::Interrupted, .. })) = self.current(messages) {
            self.request_step(id, messages);
        }
    }

    /// Returns the message whose cursor may advance.
    pub(super) fn current(&self, messages: &Messages) -> Option<(Id, &Progress)> {
        let readable = self.copying.iter().filter(|(id, progress)| !progress.is_unreadable(**id, messages));
        readable
            .map(|(id, progress)| (*id, progress))
            .min_by_key(|(id, progress)| (Reverse(progress.priority), *id))
    }

    /// Asks the caller for a step of a message whose copying has begun, unless one is on its way.
    pub(super) fn request_step(&mut self, id: Id, messages: &mut Messages) {
        let Some(Progress { state, .. }) = self.copying.get_mut(&id) else { return };
        let is_interrupted = *state == CopyingState::Interrupted;
        if is_interrupted {
            *state = CopyingState::Running;
        }
        messages.expedite_report(id, is_interrupted);
    }

    fn next_to_begin(&self, messages: &Messages) -> Option<(DeviceNumber, Entry)> {
        let is_stuck =
            |group| self.being_copied(group).any(|id| self.copying[&id].is_unreadable(id, messages));
        let heads = self.active.iter().filter(|group| !is_stuck(**group));
        let heads = heads.filter_map(|group| Some((*group, messages.mailbox(*group).queue.first()?)));
        let (group, next) = heads.min_by_key(|(_, entry)| (Reverse(entry.priority), entry.id))?;
        let overtakes =
            |current: &Progress| next.priority > current.priority && messages.tracking().is_enabled();
        let is_its_turn = self.current(messages).is_none_or(|(_, current)| overtakes(current));
        // The caller must not have two steps of one message.
        (is_its_turn && !self.early.is_requested(next.id)).then_some((group, next))
    }
}
