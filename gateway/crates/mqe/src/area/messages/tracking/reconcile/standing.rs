//! Compares the version that a device has with the one that it should have (versions.md#which-version-a-device-has).

use std::collections::{BTreeMap, BTreeSet};

use mq_wire::{MsgId, QName};

use crate::DeviceName;
use crate::area::common::Version;
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::marks::{Mark, Receipt};
use crate::area::messages::tracking::record::{CopyRef, CopyState, FIRST_ID, Record};
use crate::area::messages::tracking::replace::{Key, Slot};
use crate::area::messages::tracking::versions::{Head, Subject};
use crate::area::registry::{Recipient, Registry};

/// Returns whether a device is in a group.
pub(super) type IsMember<'a> = &'a dyn Fn(&DeviceName, &Recipient) -> bool;

/// How a device's version differs from the one that it should have.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Difference {
    /// A copy waits for it, or is about to be made.
    Waiting,
    /// Its copy waits or was dropped, and it has long been taking other messages first.
    Starved,
    /// Its copy was dropped, and it gets another when it asks for messages.
    Dropped,
    /// It has reported a failure, or no result in time.
    Failed,
    /// Its copy was refused, rejected or purged.
    Stopped,
    /// An exit has left it out.
    Skipped,
    /// It has come from a peer, and is not known to have the version's data or a later message.
    Moved,
    /// Its version is halted or cancelled, or is a rollout that has ended early.
    Withdrawn,
    /// Its copy of a version that has ended was dropped, and no later one is current or on its way.
    Uncovered,
    /// Its version was rolled back, and it gets no other.
    Stranded,
}

/// A device's position for one queue and key.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct VersionStanding {
    /// The queue and the key, unless all their records are gone.
    pub subject: Option<(QName, Box<str>)>,
    /// The last message that it has confirmed, if that is known.
    pub has: Option<MsgId>,
    /// The message that it should have.
    pub wanted: Option<MsgId>,
    /// `None` if it needs nothing.
    pub difference: Option<Difference>,
    /// The version that it lacks, if it is uncovered.
    pub(super) missed: Option<Version>,
    /// The version whose data it has brought from a peer.
    pub(super) brought: Option<Version>,
}

/// The effect of a rollback on the devices of one store.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RollbackCounts {
    /// The number of devices that get each version in its place.
    pub returning: BTreeMap<MsgId, u64>,
    /// The number of devices at which each of those versions has failed.
    pub failures: BTreeMap<MsgId, u64>,
    /// The number of devices that have it, and no version to return to.
    pub stranded: u64,
    /// The number of devices that have taken it to a peer.
    pub moved: u64,
}

impl Tracking {
    pub(crate) fn key_count(&self) -> usize {
        self.versions.keys().count()
    }

    pub(crate) fn standings(&self, device: &Recipient, is_member: IsMember<'_>) -> Vec<VersionStanding> {
        self.versions.keys().filter_map(|key| self.standing(device, key, is_member)).collect()
    }

    /// Returns whether the devices that are owed a replaced version get no later one from its group.
    pub(super) fn is_missed(&self, head: Head) -> bool {
        head.can_be_missed() && !self.has_successor(head, |it| it.is_current || it.is_running)
    }

    /// Returns whether a rollout has ended early, and no later one is on its way to its group.
    pub(super) fn is_left_over(&self, head: Head) -> bool {
        head.is_abandoned() && !self.has_successor(head, |it| it.is_running)
    }

    /// Returns whether a condition holds for a later version in use with the same group and key.
    pub(super) fn has_successor(&self, head: Head, condition: fn(Head) -> bool) -> bool {
        head.subject.is_some_and(|own| {
            let is_later = |other: Subject| other.address == own.address && other.put_time >= own.put_time;
            let mut in_use = self.versions.in_use_with(own.key, false);
            in_use.any(|(_, other)| condition(other) && other.subject.is_some_and(is_later))
        })
    }

    /// Counts the devices that get another version, or keep this one, if a message is rolled back. Those whose copy is in doubt
    /// count as having it.
    pub(crate) fn predict_rollback(
        &self,
        msg_id: MsgId,
        in_doubt: &BTreeSet<u32>,
        registry: &Registry,
        is_member: IsMember<'_>,
    ) -> RollbackCounts {
        let mut counts = RollbackCounts::default();
        for (version, head) in self.versions.with_msg_id(msg_id) {
            let Some(Subject { key, put_time, address }) = head.subject else { continue };
            let restored = self.restored_in_place_of(version).and_then(|id| self.records.get(id)?.version());
            if !self.is_sharded {
                let holders = self.versions.devices_with(version, Receipt::Held);
                let moved = self.copies_of(version).filter(|(_, copy)| copy.state == CopyState::Moved);
                let numbers = BTreeSet::from_iter(holders.chain(moved.map(|(_, copy)| copy.number)));
                let devices = numbers.into_iter().filter_map(|number| registry.get(number));
                counts.moved += devices.filter(|device| !device.belongs_here()).count() as u64;
            }
            for device in registry.iter().filter(|device| device.belongs_here()) {
                let held = self.versions.held(key, device.number);
                let holds_it = held.is_some_and(|(held, _)| held == version)
                    || self.may_have_brought(version, device.number)
                    || self.versions.is_in_doubt(version, device.number)
                    || in_doubt.contains(&device.number.0);
                let others = self.versions.in_use_with(key, false).filter(|(other, it)| {
                    *other != version && (self.is_for(*other, it, device) || Some(*other) == restored)
                });
                let wanted = latest_for(others, device, is_member);
                // Its copy of that version has made way for this one, or it has joined since.
                let is_uncovered = |(other, it): (Version, Head)| {
                    matches!(self.versions.mark(other, device.number), Mark::Owed | Mark::Unserved)
                        && it.put_time() <= put_time
                        && held.is_none_or(|(_, held)| held.put_time() < it.put_time())
                        && is_member(&address, device)
                };
                match wanted {
                    Some((other, it)) if holds_it || is_uncovered((other, it)) => {
                        *counts.returning.entry(it.msg_id).or_default() += 1;
                        counts.failures.entry(it.msg_id).or_insert_with(|| {
                            self.versions.devices_with(other, Mark::Failed).count() as u64
                        });
                    }
                    Some(_) => {}
                    None => counts.stranded += u64::from(holds_it),
                }
            }
        }
        counts
    }

    /// Returns whether a version is current, or has been released to a device and continues.
    fn is_for(&self, version: Version, head: &Head, device: &Recipient) -> bool {
        head.is_current || head.is_offered() && self.versions.mark(version, device.number) != Mark::Unserved
    }

    pub(super) fn standing(
        &self,
        device: &Recipient,
        key: Key,
        is_member: IsMember<'_>,
    ) -> Option<VersionStanding> {
        if !device.belongs_here() {
            return None;
        }
        let number = device.number;
        let offered =
            self.versions.in_use_with(key, false).filter(|(it, head)| self.is_for(*it, head, device));
        let offered = latest_for(offered, device, is_member);
        let awaits_later = |missed: &Head| {
            let running = self.versions.in_use_with(key, false).filter(|(it, head)| {
                head.is_running && !head.is_halted && self.versions.mark(*it, number) == Mark::Unserved
            });
            latest_for(running, device, is_member).is_some_and(|(_, it)| it.put_time() > missed.put_time())
        };
        let is_missed = |(version, head): &(Version, Head)| {
            self.versions.mark(*version, number) == Mark::Owed
                && self.is_missed(*head)
                && !awaits_later(head)
                && offered.is_none_or(|(_, offered)| offered.put_time() < head.put_time())
        };
        let missed = latest_for(self.versions.owable_with(key, false).filter(is_missed), device, is_member);
        let wanted = offered.filter(|_| missed.is_none());
        let held = self.versions.held(key, number);
        let brought = self.held_counterpart(key, number).filter(|_| held.is_none());
        let (_, head) = wanted.or(held).or(missed).or(brought)?;

        // These copies include the messages that are neither retained nor released in waves.
        let since = wanted.or(missed).map(|(_, head)| head.put_time()).unwrap_or_default();
        let copies = |is_selected: fn(CopyState) -> bool| {
            let copies = self.records.replaceable.range(Slot::with_key(number, key).copies(false));
            let selected = copies
                .filter(move |(_, at)| self.records.copy_at(*at).is_some_and(|it| is_selected(it.state)));
            selected.filter_map(|(_, at)| Some((*at, self.records.get(at.record)?)))
        };
        let is_recent = |record: &&Record| {
            record.put_time().compare(since).is_ge()
                || wanted.or(missed).is_some_and(|(_, head)| self.has_brought_data_of(record, head))
        };
        let confirmed = self.last_confirmed_in(Slot::with_key(number, key)).map(|(_, record)| record);
        let in_use = self.versions.in_use_with(key, false).map(|(_, head)| head);
        // A rollback treats a version in doubt as held.
        let is_confirmed =
            |(it, head): &(Version, Head)| !(head.is_recalled && self.versions.is_in_doubt(*it, number));
        let mut standing = VersionStanding {
            subject: [head]
                .into_iter()
                .chain(in_use)
                .flat_map(|head| self.records.with_msg_id(head.msg_id, FIRST_ID))
                .find_map(|(_, it)| Some((it.queue, it.key.clone()?))),
            has: held
                .filter(is_confirmed)
                .map(|(_, head)| head.msg_id)
                .or(confirmed.map(|record| record.msg_id)),
            wanted: wanted.map(|(_, head)| head.msg_id),
            difference: None,
            missed: None,
            brought: brought.map(|(version, _)| version),
        };

        let counted = held.filter(|(version, head)| {
            self.versions.mark(*version, number) != Mark::Unserved && head.put_time().compare(since).is_ge()
        });
        let pending = copies(CopyState::is_pending).max_by_key(|(_, record)| record.put_time());
        let will_be_sent = |record: &Record| !record.is_cancelled && !self.is_stopped_here(record);
        if let Some((at, record)) = pending.filter(|(_, it)| is_recent(it) && will_be_sent(it)) {
            standing.wanted = Some(record.msg_id);
            standing.difference =
                Some(if self.is_starved(at) { Difference::Starved } else { Difference::Waiting });
        } else if let Some((version, head)) = counted {
            let has_failed = self.versions.mark(version, number) == Mark::Failed;
            if head.is_halted || head.is_cancelled || self.is_left_over(head) {
                standing.difference = Some(Difference::Withdrawn);
            } else {
                standing.wanted = standing.has;
                standing.difference = has_failed.then_some(Difference::Failed);
            }
        } else if let Some(record) = confirmed.filter(|it| held.is_none() && is_recent(it)) {
            if self.has_brought_failure(record, number) {
                standing.difference = Some(Difference::Failed);
            } else {
                standing.wanted = standing.has;
            }
        } else if let Some((version, head)) = wanted {
            let is_covering = |(at, record): (CopyRef, &Record)| {
                record.put_time().compare(since).is_gt()
                    && self.records.copy_at(at).is_some_and(|it| self.covers(record, it.state))
            };
            let is_refused = copies(|_| true).any(is_covering);
            let has_gone_to_peer =
                !self.is_sharded && copies(|state| state == CopyState::Moved).any(is_covering);
            standing.difference =
                match (self.versions.mark(version, number), self.versions.receipt(version, number)) {
                    _ if self.held_record(head.msg_id, device.name).is_some() => Some(Difference::Waiting),
                    (Mark::Unserved, _) => Some(Difference::Waiting),
                    (Mark::Owed, _) if !is_refused && self.is_starved_of(number, head.msg_id) => {
                        Some(Difference::Starved)
                    }
                    (Mark::Owed, _) if !is_refused => Some(Difference::Dropped),
                    (Mark::Owed, _) if has_gone_to_peer => Some(Difference::Moved),
                    (Mark::Owed, _) | (_, Receipt::Stopped) => Some(Difference::Stopped),
                    (_, Receipt::Again) => Some(Difference::Moved),
                    // Otherwise it has had a later message whose record is gone.
                    _ => held.map(
                        |(_, held)| if held.is_recalled { Difference::Stranded } else { Difference::Skipped },
                    ),
                };
        } else {
            standing.missed = missed.map(|(version, _)| version);
            standing.difference = if held.is_some() && head.is_recalled && offered.is_none() {
                Some(Difference::Stranded)
            } else {
                missed.map(|_| Difference::Uncovered)
            };
        }
        Some(standing)
    }
}

/// Returns the latest of the versions that are for a device's groups.
fn latest_for(
    versions: impl Iterator<Item = (Version, Head)>,
    device: &Recipient,
    is_member: IsMember<'_>,
) -> Option<(Version, Head)> {
    let is_own = |Subject { address, .. }| is_member(&address, device);
    let own = versions.filter(|(_, head)| head.subject.is_some_and(is_own));
    own.max_by_key(|(_, head)| (head.put_time(), head.is_running))
}
