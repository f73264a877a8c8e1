//! Poison message handling, for messages that a device releases repeatedly, receives without ever
//! acknowledging, or leaves in doubt (exactly-once.md#messages-that-are-never-settled). A bad network link
//! never counts as a failure.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::area::outcome::Outcome;
use mq_wire::Reason;
use store::{Batch, Commit, Id};

use super::device::{Device, InDoubtMessage};
use super::queue::{DELIVERIES_MAX, Entry};
use super::{Area, NoticeKind, keys};
use crate::{DeviceName, Now, Uid};

/// The number of unacknowledged deliveries in a hosted session after which a message is suspected of being
/// poison.
const UNACKNOWLEDGED_MAX: u8 = 2;
/// The failure count that marks a message as having reached the delivery limit.
const EXHAUSTED: u8 = u8::MAX;

/// An in-doubt message that is delivered alone, because its device keeps leaving it unsettled.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SuspectView {
    pub id: Id,
    /// The deliveries that count towards the limit, or `None` if the limit has been reached.
    pub failures: Option<u8>,
}

/// The unsuccessful deliveries of one message.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DeliveryAttempts {
    pub(super) releases: u8,
    /// Whether the last release was counted from a connected device. If its response was lost, RESUME repeats
    /// the release, and it must not be counted again.
    was_released_online: bool,
    /// How often the device received the whole message and did not settle it.
    failures: u8,
    /// Whether a native device keeps closing its connection while this message is in flight. Not stored.
    is_suspected: bool,
    /// The remaining in-doubt time of a suspected poison message, kept so that a new connection does not
    /// restart it. Not stored.
    pub(super) remaining_time: Option<Duration>,
}

impl DeliveryAttempts {
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            releases: *bytes.first()?,
            failures: bytes.get(1).copied().unwrap_or(0),
            was_released_online: bytes.get(2) == Some(&1),
            ..Self::default()
        })
    }

    fn to_bytes(self) -> Vec<u8> {
        vec![self.releases, self.failures, self.was_released_online.into()]
    }
}

/// Returns whether a message is suspected of being poison, so that nothing may be sent after it. `entry` must
/// already count the latest delivery.
pub(super) fn is_suspect(
    attempts: &BTreeMap<(u32, Id), DeliveryAttempts>,
    number: u32,
    entry: &Entry,
    is_hosted: bool,
) -> bool {
    let DeliveryAttempts { releases, failures, is_suspected, .. } =
        attempts.get(&(number, entry.id)).copied().unwrap_or_default();
    failures > 0
        || is_suspected
        || entry.deliveries() == DELIVERIES_MAX
        || (is_hosted && entry.deliveries().saturating_sub(releases) > UNACKNOWLEDGED_MAX)
}

impl Area {
    /// Counts a delivery that the device received whole, with no other in flight, and did not settle. After
    /// `limit` of them, the message becomes a dead letter instead of being delivered again.
    #[doc(hidden)]
    pub fn count_failed_delivery(&mut self, device: &DeviceName, uid: Uid, limit: u8, batch: &mut Batch) {
        let Ok(number) = self.served_device_number(device) else { return };
        let uid = self.local_uids(number).get(&uid).copied().unwrap_or(uid);
        let has_message = |device: &Device| device.is_unsettled(uid.id) || device.find(uid.id).is_some();
        if limit == 0 || uid != self.uid(uid.id) || !self.devices.get(number).is_some_and(has_message) {
            return;
        }
        let mut commit = Commit::default();
        self.change_attempts(number, uid.id, &mut commit, |attempts| {
            let failures = attempts.failures.saturating_add(1);
            attempts.failures = if failures < limit { failures } else { EXHAUSTED };
        });
        self.commit(commit, batch);
    }

    /// Like [`Self::count_failed_delivery`], for an MQTT client that left in an orderly way. It may have left before
    /// it could handle the message, so only the delivery of a suspect counts.
    #[doc(hidden)]
    pub fn count_ignored_delivery(&mut self, device: &DeviceName, uid: Uid, limit: u8, batch: &mut Batch) {
        let Ok(number) = self.served_device_number(device) else { return };
        let id = self.local_uids(number).get(&uid).unwrap_or(&uid).id;
        if self.suspects(number).any(|suspect| suspect == id) {
            self.count_failed_delivery(device, uid, limit, batch);
        }
    }

    /// Returns the device's oldest in-doubt message that is suspected of being poison.
    #[doc(hidden)]
    pub fn first_suspect(&self, device: &DeviceName) -> Option<SuspectView> {
        let number = self.served_device_number(device).ok()?;
        let id = self.suspects(number).next()?;
        let failures = self.attempts.get(&(number, id)).map_or(0, |attempts| attempts.failures);
        Some(SuspectView { id, failures: (failures != EXHAUSTED).then_some(failures) })
    }

    fn suspects(&self, number: u32) -> impl Iterator<Item = Id> {
        let session = self.hosted_sessions.sessions.get(&number);
        let is_hosted = session.is_some_and(|session| session.receiver.is_some());
        let active = self.devices.get(number).and_then(|device| device.active.as_deref());
        let in_doubt = active.into_iter().flat_map(|active| active.in_doubt.values());
        in_doubt
            .filter(move |doubt| {
                doubt.reject_reason.is_none() && is_suspect(&self.attempts, number, &doubt.entry, is_hosted)
            })
            .map(|doubt| doubt.entry.id)
    }

    /// Marks messages that were in flight together as suspected poison messages, so that each is delivered
    /// alone.
    #[doc(hidden)]
    pub fn suspect(&mut self, device: &DeviceName, uids: &[Uid]) {
        let Ok(number) = self.served_device_number(device) else { return };
        for uid in uids {
            self.attempts.entry((number, uid.id)).or_default().is_suspected = true;
        }
    }

    /// Saves the remaining in-doubt time of each suspected message that is being requeued.
    pub(super) fn save_in_doubt_timeouts(
        &mut self,
        number: u32,
        unsettled: &[(Id, InDoubtMessage)],
        is_hosted: bool,
    ) {
        for (id, doubt) in unsettled {
            if is_suspect(&self.attempts, number, &doubt.entry, is_hosted) {
                let time_left = doubt.deadline.map(|at| at.saturating_duration_since(self.now));
                self.attempts.entry((number, *id)).or_default().remaining_time = time_left;
            }
        }
    }

    /// Dead-letters the messages that have reached the delivery limit. Call it only after the device has been
    /// able to settle them.
    pub(super) fn dead_letter_exhausted(&mut self, number: u32, commit: &mut Commit) {
        let exhausted =
            self.attempts.range(device_range(number)).filter(|(_, attempts)| attempts.failures == EXHAUSTED);
        for id in exhausted.map(|((_, id), _)| *id).collect::<Vec<_>>() {
            self.dead_letter_poison(
                number,
                id,
                "was received but not acknowledged deliveries_max times",
                commit,
            );
        }
    }

    /// Counts the release of an in-doubt message. At the poison limit, the message is completed with a
    /// pending dead letter.
    pub(super) fn count_release(&mut self, number: u32, id: Id, is_online: bool, commit: &mut Commit) {
        if !is_online && self.attempts.get(&(number, id)).is_some_and(|attempts| attempts.was_released_online)
        {
            return;
        }
        let Some(device) = self.devices.get(number).filter(|device| device.is_unsettled(id)) else { return };
        let count =
            self.attempts.get(&(number, id)).map_or(1, |attempts| attempts.releases.saturating_add(1));
        if count < self.settings.classes.policy(&device.name).releases_max {
            // The device evidently did not crash on this message, so reset its failures.
            self.change_attempts(number, id, commit, |attempts| {
                *attempts = DeliveryAttempts {
                    releases: count,
                    was_released_online: is_online,
                    ..DeliveryAttempts::default()
                };
            });
        } else {
            self.dead_letter_poison(
                number,
                id,
                &format!("was released {count} {}", if count == 1 { "time" } else { "times" }),
                commit,
            );
        }
        // Prune more than one entry per release, so that they do not accumulate on a long-lived connection.
        self.prune_attempts(number, 2, commit);
    }

    pub(super) fn change_attempts(
        &mut self,
        number: u32,
        id: Id,
        commit: &mut Commit,
        change: impl FnOnce(&mut DeliveryAttempts),
    ) {
        let attempts = self.attempts.entry((number, id)).or_default();
        change(attempts);
        commit.set(keys::release_count(number, id), attempts.to_bytes());
    }

    fn dead_letter_poison(&mut self, number: u32, id: Id, cause: &str, commit: &mut Commit) {
        let Some(device) = self.devices.get_mut(number).filter(|device| device.is_unsettled(id)) else {
            return;
        };
        let Some(entry) = device.active().in_doubt.remove(&id).map(|doubt| doubt.entry) else { return };
        let text = format!("message {id} {cause}; moving it to the dead-letter queue");
        self.notices.push(device.name, NoticeKind::Poison, text);
        self.finish(number, &entry, Outcome::DeadLettered(Reason::BACKOUT_THRESHOLD_REACHED), commit);
    }

    pub(super) fn remove_attempts(&mut self, number: u32, id: Id, commit: &mut Commit) {
        if self.attempts.remove(&(number, id)).is_some() {
            commit.remove(keys::release_count(number, id));
        }
    }

    /// Examines up to `oldest` of a device's oldest attempt counts, and removes those whose message is gone.
    /// The device's entries must be in memory.
    pub(super) fn prune_attempts(&mut self, number: u32, oldest: usize, commit: &mut Commit) {
        let Some(device) = self.devices.get(number) else { return };
        let in_doubt =
            |id: &Id| device.active.as_ref().is_some_and(|active| active.in_doubt.contains_key(id));
        let ids = self.attempts.range(device_range(number)).take(oldest).map(|((_, id), _)| *id);
        let completed: Vec<Id> = ids.filter(|id| !in_doubt(id) && device.find(*id).is_none()).collect();
        for id in completed {
            self.remove_attempts(number, id, commit);
        }
    }

    /// Removes the messages that have been in doubt for too long, and returns their number. They become dead
    /// letters, because the device may never have received them.
    pub(super) fn remove_overdue(&mut self, number: u32, now: Now, batch: &mut Batch) -> usize {
        let Some(device) = self.devices.get(number) else { return 0 };
        let in_doubt = device.active.iter().flat_map(|active| active.in_doubt.values());
        let overdue = in_doubt.filter(|doubt| doubt.deadline.is_some_and(|at| at <= now.instant));
        let ids: Vec<Id> = overdue.map(|doubt| doubt.entry.id).collect();
        let Some(first) = ids.first() else { return 0 };
        let text = format!(
            "moving {} starting at {first} to the dead-letter queue: in doubt for too long, and possibly \
             delivered as well",
            crate::message_count(ids.len())
        );
        self.notices.push(device.name, NoticeKind::Forced, text);
        self.force_remove(number, &ids, true, now, batch)
    }

    /// Forcibly removes the in-doubt messages among `ids`, leaving a tombstone for each. Returns how many
    /// were removed.
    pub(super) fn force_remove(
        &mut self,
        number: u32,
        ids: &[Id],
        dead_letter: bool,
        now: Now,
        batch: &mut Batch,
    ) -> usize {
        let (mut commit, mut completed) = (Commit::default(), 0);
        for id in ids {
            let Some(device) = self.devices.get_mut(number) else { return 0 };
            let Some(doubt) = device.active().in_doubt.remove(id) else { continue };
            device.active().tombstones.insert(*id);
            commit.set(keys::tombstone(number, *id), now.wall_ms.to_be_bytes().to_vec());
            // A distinct reason code warns the operator who re-drives the message that the device may
            // already have it.
            let reason = doubt.reject_reason.unwrap_or(Reason::OUTCOME_PENDING);
            self.finish(number, &doubt.entry, Outcome::Forced(dead_letter.then_some(reason)), &mut commit);
            completed += 1;
        }
        let Some(device) = self.devices.get_mut(number) else { return 0 };
        device.commit(commit, batch, &mut self.last_change);
        self.set_timer(number);
        self.shrink_if_idle(number);
        completed
    }
}

fn device_range(number: u32) -> RangeInclusive<(u32, Id)> {
    (number, Id::from_u64(0))..=(number, Id::from_u64(u64::MAX))
}
