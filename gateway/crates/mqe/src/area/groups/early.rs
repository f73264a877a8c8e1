//! Keeps a device's messages from overtaking a group message whose copy it has yet to get (messages.md#order).
//!
//! Such a message is not sent until the copy exists. So that it need not wait for the whole group, the copy is made early,
//! out of turn. A stored key then tells the cursor to skip the device.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bytes::Bytes;
use store::{Commit, Id};

use super::Groups;
use crate::area::common::{AreaEffect, DeviceNumber, PendingReport, keys};
use crate::area::messages::{Entry, Messages, Need};
use crate::area::registry::{Recipient, Registry, Role};

/// The time after which a step that the caller has not performed is requested again.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The group messages that a device has yet to get: the oldest of each group and priority.
#[derive(Debug, Default)]
pub(crate) struct Outstanding(Vec<(u8, Id)>);

impl Outstanding {
    pub(crate) fn find(&self, is_wanted: impl Fn(Id) -> bool) -> Option<Id> {
        self.0.iter().map(|(_, id)| *id).find(|id| is_wanted(*id))
    }

    /// Returns a group message that must reach the device before this one.
    pub(crate) fn before(&self, entry: &Entry, messages: &Messages) -> Option<Id> {
        let mut earlier =
            self.0.iter().filter(|(priority, id)| *priority >= entry.priority && *id < entry.id);
        earlier.find(|(_, id)| *id < messages.rank(entry.id)).map(|(_, id)| *id)
    }
}

#[derive(Debug, Default)]
pub(super) struct EarlyCopies {
    /// The devices that have had their turn, by original.
    served: BTreeSet<(Id, DeviceNumber)>,
    wanted: BTreeMap<Id, Wanted>,
    /// The queued originals that the caller could not read.
    unreadable: BTreeSet<Id>,
    /// The number of bytes that early copies have written since the disk became short of space.
    pub(super) reserve_bytes: usize,
}

/// The devices that wait for their copies of one original.
#[derive(Debug)]
struct Wanted {
    devices: BTreeSet<DeviceNumber>,
    /// Those of them that have a later message to get. The others have only joined the group.
    blocked: BTreeSet<DeviceNumber>,
    /// When the next step is requested.
    due: Instant,
    /// Whether a step is on its way.
    is_requested: bool,
}

impl EarlyCopies {
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.wanted.values().map(|wanted| wanted.due).min()
    }

    pub(super) fn is_requested(&self, original: Id) -> bool {
        self.wanted.get(&original).is_some_and(|wanted| wanted.is_requested)
    }

    pub(super) fn is_served(&self, original: Id, number: DeviceNumber) -> bool {
        self.served.contains(&(original, number))
    }

    /// Returns the devices that the step on its way should serve.
    pub(super) fn requested(&self, original: Id) -> impl Iterator<Item = DeviceNumber> {
        let wanted = self.wanted.get(&original).filter(|wanted| wanted.is_requested);
        wanted
            .into_iter()
            .flat_map(|wanted| wanted.blocked.iter().chain(wanted.devices.difference(&wanted.blocked)))
            .copied()
    }

    pub(super) fn is_requested_for(&self, number: DeviceNumber) -> bool {
        self.wanted.values().any(|wanted| wanted.devices.contains(&number))
    }

    pub(super) fn is_blocked(&self, original: Id, number: DeviceNumber) -> bool {
        self.wanted.get(&original).is_some_and(|wanted| wanted.blocked.contains(&number))
    }

    pub(super) fn request(&mut self, original: Id, number: DeviceNumber, is_blocked: bool, now: Instant) {
        let wanted = self.wanted.entry(original).or_insert(Wanted {
            devices: BTreeSet::new(),
            blocked: BTreeSet::new(),
            due: now,
            is_requested: false,
        });
        if (wanted.devices.insert(number) | (is_blocked && wanted.blocked.insert(number)))
            && !wanted.is_requested
        {
            wanted.due = now;
        }
    }

    pub(super) fn set_served(&mut self, original: Id, number: DeviceNumber, commit: &mut Commit) {
        self.served.insert((original, number));
        commit.set(keys::early_copy(number, original), Bytes::new());
    }

    /// Forgets the early turns for an original that match, and returns whether there were any.
    pub(super) fn forget_served(
        &mut self,
        original: Id,
        numbers: RangeInclusive<DeviceNumber>,
        commit: &mut Commit,
    ) -> bool {
        let served =
            self.served.extract_if((original, *numbers.start())..=(original, *numbers.end()), |_| true);
        served.map(|(_, number)| commit.remove(keys::early_copy(number, original))).count() > 0
    }

    /// Completes a requested step, after which `done` wait no longer. The others get another step at `next`.
    pub(super) fn end_step(&mut self, original: Id, done: &[DeviceNumber], next: Instant) {
        if let Some(wanted) = self.wanted.get_mut(&original)
            && wanted.is_requested
        {
            for number in done {
                wanted.devices.remove(number);
                wanted.blocked.remove(number);
            }
            wanted.is_requested = false;
            wanted.due = next;
        }
        self.wanted.retain(|_, wanted| !wanted.devices.is_empty());
    }
}

impl Groups {
    /// Returns the group messages that a device has yet to get.
    pub(crate) fn outstanding(
        &self,
        device: &Recipient,
        registry: &Registry,
        messages: &Messages,
    ) -> Outstanding {
        let is_idle = self.copying.is_empty()
            && self.active.is_empty()
            && self.early.wanted.is_empty()
            && !self.has_unchecked_joins(registry, messages);
        if is_idle || !messages.tracking().is_enabled() {
            return Outstanding::default();
        }
        // The record of a withdrawn message must count a device that leaves before the copying reaches it.
        let is_leaving = messages.is_sharded() && device.role() != Role::Home;
        let is_skipped = |id| {
            self.early.is_served(id, device.number)
                || !self.keeps_order(id, messages)
                || !self.is_for(id, device, messages)
                || (!is_leaving && messages.obsolete_outcome(device, id).is_some())
        };
        let begun = self.copying.iter().filter(|(id, progress)| {
            !is_skipped(**id) && self.owes_copy(registry, progress.group, **id, device, messages)
        });
        let mut originals = Vec::from_iter(begun.map(|(id, _)| (messages.tracking().priority(*id), *id)));
        for group in &self.active {
            let queue = &messages.mailbox(*group).queue;
            if self.has_member(registry, *group, device, None) {
                originals.extend(queue.heads(is_skipped));
            } else if messages.tracking().withholds_from(device.number) {
                originals
                    .extend(queue.heads(|id| !messages.tracking().settles(id, device) || is_skipped(id)));
            }
        }
        for current @ (id, _) in messages.tracking().current() {
            if self.need(current, device, registry, messages) == Some(Need::Now)
                && self.keeps_order(id, messages)
            {
                originals.push((messages.tracking().priority(id), id));
            }
        }
        let policy = device.policy(&self.settings.classes);
        originals.iter_mut().for_each(|(priority, _)| *priority = policy.priority_of(*priority));
        originals.sort_unstable_by_key(|(priority, id)| (Reverse(*priority), *id));
        Outstanding(originals)
    }

    /// Requests a device's copy of a message out of turn.
    pub(crate) fn request_copy(&mut self, original: Id, number: DeviceNumber, now: Instant) {
        self.early.request(original, number, true, now);
    }

    /// Handles the caller's failure to read a message, if that is an original.
    pub(crate) fn on_unreadable(&mut self, original: Id, now: Instant) {
        if self.early.is_requested(original) && !self.copying.contains_key(&original) {
            self.early.unreadable.insert(original);
        }
        self.early.end_step(original, &[], now);
    }

    /// Requests the steps for early copies that are due. Returns the devices whose wait has ended without a copy.
    pub(crate) fn request_early_steps(
        &mut self,
        registry: &Registry,
        messages: &mut Messages,
        commit: &mut Commit,
        out: &mut Vec<AreaEffect>,
    ) -> Vec<DeviceNumber> {
        let now = messages.now().instant;
        let mut released = Vec::new();
        for id in Vec::from_iter(
            self.early.wanted.iter().filter(|(_, wanted)| wanted.due <= now).map(|(id, _)| *id),
        ) {
            if !self.is_pending(id, messages) || !self.keeps_order(id, messages) {
                released.extend(self.early.wanted.remove(&id).into_iter().flat_map(|wanted| wanted.devices));
                continue;
            }
            self.early.wanted.entry(id).and_modify(|wanted| {
                wanted.is_requested = true;
                wanted.due = now + REQUEST_TIMEOUT;
            });
            let queued =
                self.find_queued(id, messages).map(|(group, entry)| (registry[group].name, entry.location));
            let kept = messages.kept_message(id).filter(|_| messages.reports().is_kept(id));
            match queued.or(kept.map(|kept| (kept.address, kept.location))) {
                Some((device, place)) => {
                    out.push(AreaEffect::Owes { id, place, device, owed: PendingReport::Copies });
                }
                None => self.request_step(id, messages),
            }
        }
        // An original may have expired or been purged in its queue.
        while let Some(&(id, _)) = self.early.served.first()
            && !self.is_pending(id, messages)
        {
            self.early.forget_served(id, DeviceNumber::ALL, commit);
        }
        for id in
            Vec::from_iter(
                self.early.unreadable.iter().copied().filter(|id| {
                    self.find_queued(*id, messages).is_none() && !messages.reports().is_kept(*id)
                }),
            )
        {
            self.early.unreadable.remove(&id);
        }
        released
    }

    pub(crate) fn recover_early_copy(&mut self, original: Id, number: DeviceNumber) {
        self.early.served.insert((original, number));
    }

    /// Forgets a device that is being removed.
    pub(crate) fn remove_device(&mut self, registry: &Registry, number: DeviceNumber, commit: &mut Commit) {
        self.leave_all(registry, number, commit);
        let mut next = self.early.served.first().copied();
        while let Some((id, _)) = next {
            self.early.forget_served(id, number..=number, commit);
            next = self.early.served.range((id, *DeviceNumber::ALL.end())..).next().copied();
        }
    }

    /// Returns whether a message's copying has yet to end. That of a current message never does.
    pub(super) fn is_pending(&self, original: Id, messages: &Messages) -> bool {
        self.copying.contains_key(&original)
            || self.find_queued(original, messages).is_some()
            || messages.tracking().is_current(original)
    }

    /// Returns whether the copying of a message has yet to reach a candidate, apart from any early copy.
    pub(super) fn owes_copy(
        &self,
        registry: &Registry,
        group: DeviceNumber,
        original: Id,
        device: &Recipient,
        messages: &Messages,
    ) -> bool {
        let progress = self.copying.get(&original);
        progress.is_none_or(|progress| progress.will_visit(device))
            && (self.has_member(registry, group, device, progress.map(|_| original))
                || messages.tracking().settles(original, device))
    }

    fn has_member(
        &self,
        registry: &Registry,
        group: DeviceNumber,
        device: &Recipient,
        copying: Option<Id>,
    ) -> bool {
        !device.is_retiring()
            && self.get(&registry[group].name).is_some_and(|view| view.contains(device, copying))
    }

    /// Returns whether later messages wait for a message. One that is unreadable would block them for ever, and the copies
    /// of one without a record cannot be ranked.
    pub(super) fn keeps_order(&self, original: Id, messages: &Messages) -> bool {
        let is_unreadable = match self.copying.get(&original) {
            Some(progress) => progress.is_unreadable(original, messages),
            None => self.early.unreadable.contains(&original),
        };
        !is_unreadable && messages.tracking().has_record(original)
    }

    fn find_queued(&self, original: Id, messages: &Messages) -> Option<(DeviceNumber, Entry)> {
        self.active.iter().find_map(|group| Some((*group, messages.mailbox(*group).queue.find(original)?)))
    }
}
