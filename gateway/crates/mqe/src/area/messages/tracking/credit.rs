//! Credits the messages that a unit will replace against the limits, because they are removed only when it commits.

use std::collections::{BTreeMap, BTreeSet};

use store::{Id, UnitId};

use super::Tracking;
use super::intake::NewRecord;
use super::rank::{Ranked, is_newer};
use super::record::{CopyState, DeviceCopy};
use super::replace::are_versions;
use crate::area::common::{DeviceNumber, matches};
use crate::area::messages::Messages;
use crate::area::messages::admission::{Plan, Route};
use crate::area::messages::queue::Entry;
use crate::area::messages::totals::Usage;
use crate::area::registry::Recipient;

/// The messages that do not count towards each limit.
#[derive(Debug, Default)]
pub(crate) struct Freed {
    /// The id and length of those that the new message itself replaces.
    pub(crate) replaced: Vec<(Id, u32)>,
    /// Whether it supersedes an exempt message, which frees no space at its device. That one may be in doubt.
    pub(crate) replaces_exempt: bool,
    pub(crate) device: Usage,
    pub(crate) class: Usage,
    pub(crate) total: Usage,
}

/// The messages that a unit's messages will replace.
#[derive(Debug, Default)]
pub(crate) struct Credits {
    ids: BTreeSet<Id>,
    by_device: BTreeMap<DeviceNumber, Usage>,
    by_class: BTreeMap<Option<usize>, Usage>,
    total: Usage,
    /// Whether any of the unit's own messages is exempt.
    has_exempt: bool,
}

impl Tracking {
    /// Credits what an accepted message will replace to the later messages of its unit. `exempt` is its own usage, if that stops counting
    /// with the commit.
    pub(crate) fn credit(&mut self, to: &Recipient, freed: &Freed, exempt: Usage, unit: UnitId) {
        if freed.replaced.is_empty() && exempt.messages == 0 {
            return;
        }
        let (all, counted) = self.sum_freed(to, freed.replaced.iter().copied(), Some(unit));
        let Credits { ids, by_device, by_class, total, has_exempt } =
            &mut self.staged.entry(unit).or_default().credits;
        *has_exempt |= exempt.messages > 0;
        ids.extend(freed.replaced.iter().map(|(id, _)| *id));
        *total = total.plus(all);
        for sum in [by_device.entry(to.number).or_default(), by_class.entry(to.class()).or_default()] {
            *sum = sum.plus(counted).plus(exempt);
        }
    }

    /// Returns the usage of a device's messages, and the part of it that is not exempt.
    fn sum_freed(
        &self,
        to: &Recipient,
        messages: impl Iterator<Item = (Id, u32)>,
        unit: Option<UnitId>,
    ) -> (Usage, Usage) {
        let mut all = Usage::default();
        let mut counted = Usage::default();
        for (id, length) in messages {
            all = all.plus(Usage::of_message(length));
            if !self.is_exempt_in(to.number, id, unit) {
                counted = counted.plus(Usage::of_message(length));
            }
        }
        (all, counted)
    }

    /// Like [`Self::is_exempt`], including the messages of `unit`.
    fn is_exempt_in(&self, number: DeviceNumber, id: Id, unit: Option<UnitId>) -> bool {
        self.is_exempt(number, id)
            || self.credits(unit).is_some_and(|credits| credits.has_exempt)
                && self.staged_messages(unit).any(|(_, staged, _, record)| staged == id && record.is_exempt())
    }

    fn credits(&self, unit: Option<UnitId>) -> Option<&Credits> {
        self.staged.get(&unit?).map(|staged| &staged.credits)
    }
}

impl Messages {
    /// Returns what a message, together with the earlier ones of its unit, will replace, plus the `expired` messages, which
    /// are in id order.
    pub(crate) fn freed(&self, to: &Recipient, plan: &Plan<'_>, expired: &[Entry]) -> Freed {
        let credits = self.tracking.credits(plan.unit);
        let is_credited = |id: &Id| credits.is_some_and(|credits| credits.ids.contains(id));
        let mut replaced = self.replaced_by(to, plan);
        replaced.retain(|(id, _)| {
            !is_credited(id) && expired.binary_search_by_key(id, |entry| entry.id).is_err()
        });
        let uncredited = expired.iter().filter(|entry| !is_credited(&entry.id));
        let own = uncredited.map(|entry| (entry.id, entry.length())).chain(replaced.iter().copied());
        let (all, counted) = self.tracking.sum_freed(to, own, plan.unit);
        let with_own = |credited: Option<&Usage>| counted.plus(credited.copied().unwrap_or_default());
        Freed {
            replaces_exempt: self.supersedes_exempt(to, plan, &replaced),
            replaced,
            device: with_own(credits.and_then(|credits| credits.by_device.get(&to.number))),
            class: with_own(credits.and_then(|credits| credits.by_class.get(&to.class()))),
            total: all.plus(credits.map(|credits| credits.total).unwrap_or_default()),
        }
    }

    fn supersedes_exempt(&self, to: &Recipient, plan: &Plan<'_>, replaced: &[(Id, u32)]) -> bool {
        let is_exempt = |id| self.tracking.is_exempt_in(to.number, id, plan.unit);
        let is_pending_and_exempt = |(id, copy): (Id, DeviceCopy)| copy.state.is_pending() && is_exempt(id);
        replaced.iter().any(|(id, _)| is_exempt(*id))
            || self.tracking.exempt_of(to.number).messages > 0
                && self.superseded_copies(to, plan).any(is_pending_and_exempt)
    }

    /// Returns whether a message to a group may exceed the gateway-wide limits, because its copies may need no new
    /// space. Only one such message at a time may.
    pub(crate) fn may_exceed_total(&self, plan: &Plan<'_>) -> bool {
        let Some(NewRecord { record, .. }) = plan.record.as_deref() else { return false };
        let mut newest_only = self.tracking.rules.iter().flat_map(|rules| &rules.newest_only);
        record.is_copying
            && (record.key.is_some()
                || newest_only.any(|(_, queue)| matches(queue.as_bytes(), record.queue.trimmed())))
            && self.tracking.records.copying.is_empty()
            && !self.tracking.staged_messages(plan.unit).any(|(.., other)| other.is_copying)
    }

    /// Returns whether a message supersedes a version that the device may yet get, by a retry or as a group's copy too.
    pub(crate) fn supersedes_undelivered(&self, to: &Recipient, plan: &Plan<'_>) -> bool {
        let Some(new @ (_, record)) = self.as_version(to, plan) else { return false };
        let records = &self.tracking.records;
        let any_key = self.is_newest_only(to, &record.queue);
        let stored = records.copying.iter().filter_map(|id| Some((*id, records.get(*id)?)));
        let staged = self.tracking.staged_messages(plan.unit).map(|(_, id, _, other)| (id, other));
        let mut originals = stored.chain(staged.filter(|(_, other)| other.is_copying));
        let mut states = self.superseded_copies(to, plan).map(|(_, copy)| copy.state);
        states.any(|state| state.is_pending() || state == CopyState::DeadLettered)
            || originals.any(|old| are_versions(record, old.1, any_key) && is_newer(new, old))
    }

    /// Returns the ids of the device's versions that are older than a message.
    pub(crate) fn superseded_ids(&self, to: &Recipient, plan: &Plan<'_>) -> Vec<Id> {
        self.superseded_copies(to, plan).map(|(id, _)| id).collect()
    }

    /// Returns the device's copies of the versions that are older than a message, with their ids.
    fn superseded_copies<'a>(
        &'a self,
        to: &'a Recipient,
        plan: &'a Plan<'a>,
    ) -> impl Iterator<Item = (Id, DeviceCopy)> {
        let older = self.as_version(to, plan).into_iter().flat_map(|new| self.older_versions(to, new));
        older.filter_map(|(_, at)| self.tracking.records.copy(at))
    }

    /// Returns a message's record, if the message can replace others.
    fn as_version<'a>(&'a self, to: &Recipient, plan: &'a Plan<'_>) -> Option<Ranked<'a>> {
        let record = match plan.route {
            Route::Copy { original, .. } => self.tracking.records.get(original)?,
            _ => &plan.record.as_ref()?.record,
        };
        (!to.is_group() && self.is_replaceable(to, record)).then(|| (plan.rank(), record))
    }

    /// Returns the id and length of each message that this one will replace.
    fn replaced_by(&self, to: &Recipient, plan: &Plan<'_>) -> Vec<(Id, u32)> {
        let Some(new @ (_, record)) = self.as_version(to, plan) else { return Vec::new() };
        let stored = self.superseded_copies(to, plan).filter(|(_, copy)| copy.state == CopyState::Waiting);
        let stored = stored.map(|(id, copy)| (id, copy.length));
        let any_key = self.is_newest_only(to, &record.queue);
        let staged = self.tracking.staged_messages(plan.unit).filter(|(number, id, _, other)| {
            *number == to.number && are_versions(record, other, any_key) && is_newer(new, (*id, other))
        });
        stored
            .chain(staged.map(|(_, id, length, _)| (id, length)))
            .filter(|(id, _)| self.can_withdraw(to, *id))
            .collect()
    }
}
