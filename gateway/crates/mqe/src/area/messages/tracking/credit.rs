//! Credits the messages that a unit will replace against the limits, because they are removed only when it commits.

use std::collections::{BTreeMap, BTreeSet};

use store::{Id, UnitId};

use super::Tracking;
use super::intake::NewRecord;
use super::record::{CopyState, LAST_ID};
use super::replace::{are_versions, is_newer};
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
}

impl Tracking {
    /// Credits what an accepted message will replace to the later messages of its unit.
    pub(crate) fn credit(&mut self, to: &Recipient, freed: &Freed, unit: UnitId) {
        for (id, length) in &freed.replaced {
            let Credits { ids, by_device, by_class, total } =
                &mut self.staged.entry(unit).or_default().credits;
            ids.insert(*id);
            for sum in
                [by_device.entry(to.number).or_default(), by_class.entry(to.class()).or_default(), total]
            {
                *sum = sum.plus(Usage::of_message(*length));
            }
        }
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
        let own = Usage::of_entries(expired.iter().copied().filter(|entry| !is_credited(&entry.id)));
        let own = replaced.iter().fold(own, |sum, (_, length)| sum.plus(Usage::of_message(*length)));
        let with_own = |credited: Option<&Usage>| own.plus(credited.copied().unwrap_or_default());
        Freed {
            replaced,
            device: with_own(credits.and_then(|credits| credits.by_device.get(&to.number))),
            class: with_own(credits.and_then(|credits| credits.by_class.get(&to.class()))),
            total: with_own(credits.map(|credits| &credits.total)),
        }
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

    /// Returns the id and length of each message that this one will replace.
    fn replaced_by(&self, to: &Recipient, plan: &Plan<'_>) -> Vec<(Id, u32)> {
        let new = match plan.route {
            Route::Copy { original, .. } => {
                self.tracking.records.get(original).map(|record| (original, record))
            }
            _ => plan.record.as_ref().map(|new| (LAST_ID, &new.record)),
        };
        let Some(new @ (_, record)) = new else { return Vec::new() };
        if to.is_group() || !self.is_replaceable(to, record) {
            return Vec::new();
        }
        let stored = self.older_versions(to, new).filter_map(|(_, at)| self.tracking.records.copy(at));
        let stored =
            stored.filter(|(_, copy)| copy.state == CopyState::Waiting).map(|(id, copy)| (id, copy.length));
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
