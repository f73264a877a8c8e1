//! Credits the messages that a unit will replace against the limits, because they are removed only when it commits.

use std::collections::{BTreeMap, BTreeSet};

use store::{Id, UnitId};

use super::intake::NewRecord;
use super::record::{CopyState, LAST_ID};
use super::replace::{are_versions, is_newer};
use crate::area::{Area, Usage, matches};

/// A message for a device whose limits are checked.
#[derive(Clone, Copy)]
pub(in crate::area) enum Incoming<'a> {
    /// A message to that device, with its record if it gets one.
    Message(Option<&'a NewRecord>),
    /// A copy of the original with this id.
    Copy(Id),
}

/// The messages that do not count towards each limit.
#[derive(Debug, Default)]
pub(in crate::area) struct Freed {
    /// The id and length of those that the new message itself replaces.
    replaced: Vec<(Id, u32)>,
    unit: Option<UnitId>,
    pub(in crate::area) device: Usage,
    pub(in crate::area) class: Usage,
    pub(in crate::area) total: Usage,
}

/// The messages that a unit's messages will replace.
#[derive(Debug, Default)]
pub(super) struct Credits {
    ids: BTreeSet<Id>,
    by_device: BTreeMap<u32, Usage>,
    by_class: BTreeMap<Option<usize>, Usage>,
    total: Usage,
}

impl Area {
    /// Returns what a message, together with the earlier ones of its unit, will replace.
    pub(in crate::area) fn freed(&self, number: u32, incoming: Incoming<'_>, unit: Option<UnitId>) -> Freed {
        self.sum_freed(number, self.replaced_by(number, incoming, unit), unit)
    }

    /// Stops counting the replaced messages that have just expired, because their space is free already.
    pub(in crate::area) fn exclude_expired(&self, number: u32, freed: &mut Freed) {
        let (records, mut replaced) = (&self.tracking.records, std::mem::take(&mut freed.replaced));
        replaced.retain(|(id, _)| {
            let is_staged = |unit| self.staged_messages(unit).any(|(_, staged, ..)| staged == *id);
            freed.unit.is_some_and(is_staged)
                || records
                    .find(*id)
                    .and_then(|at| records.copy(at))
                    .is_some_and(|(_, copy)| copy.state == CopyState::Waiting)
        });
        *freed = self.sum_freed(number, replaced, freed.unit);
    }

    /// Credits what an accepted message will replace to the later messages of its unit.
    pub(in crate::area) fn credit(&mut self, number: u32, freed: Freed) {
        let Some(unit) = freed.unit else { return };
        for (id, length) in freed.replaced {
            let class = self.class_index(number);
            let credits = &mut self.tracking.staged.entry(unit).or_default().credits;
            credits.ids.insert(id);
            credits.by_device.entry(number).or_default().add_message(length);
            credits.by_class.entry(class).or_default().add_message(length);
            credits.total.add_message(length);
        }
    }

    /// Returns whether a message to a group may exceed the gateway-wide limits, because its copies may need no new
    /// space. Only one such message at a time may.
    pub(in crate::area) fn may_exceed_total(
        &self,
        NewRecord { record, .. }: &NewRecord,
        unit: UnitId,
    ) -> bool {
        let mut newest_only = self.tracking.rules.iter().flat_map(|rules| &rules.newest_only);
        record.is_copying
            && (record.key.is_some()
                || newest_only.any(|(_, queue)| matches(queue.as_bytes(), record.queue.trimmed())))
            && self.tracking.records.copying.is_empty()
            && !self.staged_messages(unit).any(|(.., other)| other.is_copying)
    }

    /// Returns the id and length of each message that this one will replace, unless it is credited already.
    fn replaced_by(&self, number: u32, incoming: Incoming<'_>, unit: Option<UnitId>) -> Vec<(Id, u32)> {
        let new = match incoming {
            Incoming::Message(new) => {
                new.map(|new| (LAST_ID, &new.record)).filter(|(_, record)| !record.is_copying)
            }
            Incoming::Copy(original) => self.tracking.records.get(original).map(|record| (original, record)),
        };
        let Some(new @ (_, record)) = new.filter(|(_, record)| self.is_replaceable(number, record)) else {
            return Vec::new();
        };
        let stored = self.older_versions(number, new).filter_map(|(_, at)| self.tracking.records.copy(at));
        let stored =
            stored.filter(|(_, copy)| copy.state == CopyState::Waiting).map(|(id, copy)| (id, copy.length));
        let any_key = self.is_newest_only(number, &record.queue);
        let staged = unit.into_iter().flat_map(|unit| self.staged_messages(unit)).filter_map(
            |(to, id, length, other)| {
                (to == number && are_versions(record, other, any_key) && is_newer(new, (id, other)))
                    .then_some((id, length))
            },
        );
        let credits = self.credits(unit);
        let is_new = |id: &Id| credits.is_none_or(|credits| !credits.ids.contains(id));
        stored.chain(staged).filter(|(id, _)| is_new(id) && self.can_withdraw(number, *id)).collect()
    }

    fn sum_freed(&self, number: u32, replaced: Vec<(Id, u32)>, unit: Option<UnitId>) -> Freed {
        let mut usage = self.credits(unit).map_or_else(Default::default, |credits| {
            [
                credits.by_device.get(&number),
                credits.by_class.get(&self.class_index(number)),
                Some(&credits.total),
            ]
            .map(|usage| usage.copied().unwrap_or_default())
        });
        for (_, length) in &replaced {
            usage.iter_mut().for_each(|usage| usage.add_message(*length));
        }
        let [device, class, total] = usage;
        Freed { replaced, unit, device, class, total }
    }

    fn credits(&self, unit: Option<UnitId>) -> Option<&Credits> {
        self.tracking.staged.get(&unit?).map(|staged| &staged.credits)
    }

    fn class_index(&self, number: u32) -> Option<usize> {
        self.classes().index_of(&self.devices.get(number).filter(|device| device.is_known())?.name)
    }
}
