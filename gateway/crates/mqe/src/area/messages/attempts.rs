//! Poison message handling, for messages that a device releases repeatedly, receives without ever
//! acknowledging, or leaves in doubt (exactly-once.md#messages-that-are-never-settled). A bad network link
//! never counts as a failure.

use std::collections::BTreeSet;
use std::time::Duration;

use mq_wire::Reason;
use store::{Batch, Commit, Id};

use super::Messages;
use super::mailbox::InDoubtMessage;
use super::outcome::Outcome;
use super::queue::{DELIVERIES_MAX, Entry};
use super::transaction::Transaction;
use crate::Now;
use crate::area::common::{DeviceNumber, NoticeKind, Notices, keys};
use crate::area::registry::Recipient;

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
pub(crate) struct DeliveryAttempts {
    pub(crate) releases: u8,
    /// Whether the last release was counted from a connected device. If its response was lost, RESUME repeats
    /// the release, and it must not be counted again.
    was_released_online: bool,
    /// How often the device received the whole message and did not settle it.
    failures: u8,
    /// Whether the latest failure is older than the latest delivery, or was taken back. Not stored.
    is_failure_final: bool,
    /// Whether the message keeps being sent through a proxy.
    is_blocking: bool,
    /// Whether a native device keeps closing its connection while this message is in flight. Not stored.
    is_suspected: bool,
    /// The remaining in-doubt time of a suspected poison message, kept so that a new connection does not
    /// restart it. Not stored.
    remaining_time: Option<Duration>,
    /// Whether an MQTT or HTTP device is known to lack the message, although it was sent. Not stored.
    pub(super) is_absent: bool,
}

impl DeliveryAttempts {
    /// Records a new delivery, and returns the in-doubt time that remains from the previous one.
    pub(super) fn on_sent(&mut self) -> Option<Duration> {
        self.is_absent = false;
        self.is_failure_final = true;
        self.remaining_time.take()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            releases: *bytes.first()?,
            failures: bytes.get(1).copied().unwrap_or(0),
            was_released_online: bytes.get(2) == Some(&1),
            is_blocking: bytes.get(3) == Some(&1),
            ..Self::default()
        })
    }

    fn to_bytes(self) -> Vec<u8> {
        let mut bytes = vec![self.releases, self.failures, self.was_released_online.into()];
        bytes.extend(self.is_blocking.then_some(1));
        bytes
    }
}

impl Messages {
    /// Returns whether a message is suspected of being poison, so that nothing may be sent after it. `entry` must
    /// already count the latest delivery.
    pub(crate) fn is_suspect(&self, number: DeviceNumber, entry: &Entry, is_hosted: bool) -> bool {
        let DeliveryAttempts { releases, failures, is_suspected, is_blocking, .. } =
            self.attempts_of(number, entry.id);
        failures > 0
            || is_suspected
            || is_blocking
            || entry.deliveries() == DELIVERIES_MAX
            || (is_hosted && entry.deliveries().saturating_sub(releases) > UNACKNOWLEDGED_MAX)
    }

    /// Returns the unsettled messages that are suspected of being poison, oldest first.
    pub(crate) fn suspects(
        &self,
        number: DeviceNumber,
        is_hosted: bool,
    ) -> impl Iterator<Item = SuspectView> {
        let unsettled = self.mailboxes[number].in_doubt().filter(|doubt| doubt.reject_reason.is_none());
        unsettled.filter(move |doubt| self.is_suspect(number, &doubt.entry, is_hosted)).map(move |doubt| {
            let failures = self.attempts_of(number, doubt.entry.id).failures;
            SuspectView { id: doubt.entry.id, failures: (failures != EXHAUSTED).then_some(failures) }
        })
    }

    pub(crate) fn releases(&self, number: DeviceNumber, id: Id) -> u8 {
        self.attempts_of(number, id).releases
    }

    pub(crate) fn suspect(&mut self, number: DeviceNumber, id: Id) {
        self.attempts.entry((number, id)).or_default().is_suspected = true;
    }

    /// Forgets the deliveries of a message that its device did not settle because it was downloading it.
    pub(super) fn clear_suspicion(&mut self, number: DeviceNumber, id: Id) {
        let releases = self.releases(number, id);
        if let Some(attempts) = self.attempts.get_mut(&(number, id)) {
            attempts.is_suspected = false;
            attempts.is_blocking = false;
        }
        if let Some(InDoubtMessage { entry, .. }) = self.mailboxes[number].doubt_mut(id) {
            *entry = entry.with_deliveries(entry.deliveries().min(releases.saturating_add(1)));
        }
    }

    /// Counts a delivery that the device received and did not settle, towards `limit`.
    pub(crate) fn count_failure(&mut self, number: DeviceNumber, id: Id, limit: u8, commit: &mut Commit) {
        let mailbox = &self.mailboxes[number];
        let is_pending = mailbox.is_unsettled(id) || mailbox.find(id).is_some();
        if limit > 0 && is_pending && !self.downloads.is_under_way(number, id) {
            let attempts = self.attempts_of(number, id);
            let failures = attempts.failures.saturating_add(1);
            let failures = if failures < limit { failures } else { EXHAUSTED };
            self.set_attempts(
                number,
                id,
                DeliveryAttempts { failures, is_failure_final: false, ..attempts },
                commit,
            );
        }
    }

    /// Forgets a device's failed deliveries.
    pub(crate) fn clear_failures(&mut self, number: DeviceNumber, commit: &mut Commit) {
        let failed = self.attempts.range(number.messages()).filter(|(_, attempts)| attempts.failures > 0);
        for (id, attempts) in Vec::from_iter(failed.map(|((_, id), attempts)| (*id, *attempts))) {
            self.set_attempts(number, id, DeliveryAttempts { failures: 0, ..attempts }, commit);
        }
    }

    /// Takes back the failure of a device's last delivery, if that had one.
    pub(crate) fn retract_failure(&mut self, number: DeviceNumber, limit: u8, commit: &mut Commit) {
        let mut all = self.attempts.range(number.messages());
        if let Some((&(_, id), &attempts)) = all.find(|(_, it)| it.failures > 0 && !it.is_failure_final) {
            let failures = attempts.failures.min(limit).saturating_sub(1);
            self.set_attempts(
                number,
                id,
                DeliveryAttempts { failures, is_failure_final: true, ..attempts },
                commit,
            );
        }
    }

    /// Notes that a message keeps being sent through a proxy.
    pub(crate) fn set_blocking(&mut self, number: DeviceNumber, id: Id, commit: &mut Commit) {
        let attempts = self.attempts_of(number, id);
        if self.mailboxes[number].is_unsettled(id) && !attempts.is_blocking {
            self.set_attempts(number, id, DeliveryAttempts { is_blocking: true, ..attempts }, commit);
        }
    }

    /// Iterates over the devices that have such a message.
    pub(crate) fn blocked_devices(&self) -> impl Iterator<Item = DeviceNumber> {
        let blocking = self.attempts.iter().filter(|(_, attempts)| attempts.is_blocking);
        BTreeSet::from_iter(blocking.map(|((number, _), _)| *number)).into_iter()
    }

    pub(crate) fn has_failures(&self, number: DeviceNumber) -> bool {
        self.attempts.range(number.messages()).any(|(_, attempts)| attempts.failures > 0)
    }

    /// Takes over the release count of a message from another gateway.
    pub(crate) fn import_releases(
        &mut self,
        number: DeviceNumber,
        id: Id,
        releases: u8,
        commit: &mut Commit,
    ) {
        if releases > 0 {
            // The device may repeat its last release when it resumes here.
            let attempts =
                DeliveryAttempts { releases, was_released_online: true, ..DeliveryAttempts::default() };
            self.set_attempts(number, id, attempts, commit);
        }
    }

    /// Dead-letters the messages that have reached the delivery limit. Call it only after the device has been
    /// able to settle them.
    pub(crate) fn dead_letter_exhausted(
        &mut self,
        device: &Recipient,
        tx: &mut Transaction,
        notices: &mut Notices,
    ) {
        let exhausted = self
            .attempts
            .range(device.number.messages())
            .filter(|(_, attempts)| attempts.failures == EXHAUSTED);
        for id in Vec::from_iter(exhausted.map(|((_, id), _)| *id)) {
            let cause = "was received but not acknowledged deliveries_max times";
            self.dead_letter_poison(device, id, cause, tx, notices);
        }
    }

    /// Counts the release of an in-doubt message. At the poison limit, the message becomes a dead letter.
    pub(crate) fn count_release(
        &mut self,
        device: &Recipient,
        id: Id,
        is_online: bool,
        tx: &mut Transaction,
        notices: &mut Notices,
    ) {
        let attempts = self.attempts_of(device.number, id);
        if (!is_online && attempts.was_released_online) || !self.mailboxes[device.number].is_unsettled(id) {
            return;
        }
        let releases = attempts.releases.saturating_add(1);
        if releases < device.policy(&self.settings.classes).releases_max {
            // The device evidently did not crash on this message, so reset its failures.
            let attempts =
                DeliveryAttempts { releases, was_released_online: is_online, ..DeliveryAttempts::default() };
            self.set_attempts(device.number, id, attempts, tx);
        } else {
            let cause = format!("was released {releases} {}", if releases == 1 { "time" } else { "times" });
            self.dead_letter_poison(device, id, &cause, tx, notices);
        }
    }

    /// Removes the attempt counts whose message is gone, as older versions left them. The device's entries must be in memory.
    pub(crate) fn prune_attempts(&mut self, number: DeviceNumber, commit: &mut Commit) {
        let mailbox = &self.mailboxes[number];
        let ids = self.attempts.range(number.messages()).map(|((_, id), _)| *id);
        for id in Vec::from_iter(ids.filter(|id| mailbox.doubt(*id).is_none() && mailbox.find(*id).is_none()))
        {
            self.remove_attempts(number, id, commit);
        }
    }

    /// Removes the messages that have been in doubt for too long, and returns their number. They become dead
    /// letters, because the device may never have received them.
    pub(crate) fn remove_overdue(
        &mut self,
        now: Now,
        device: &Recipient,
        batch: &mut Batch,
        notices: &mut Notices,
    ) -> usize {
        let in_doubt = self.mailboxes[device.number].in_doubt();
        let overdue = in_doubt.filter(|doubt| doubt.deadline.is_some_and(|at| at <= now.instant));
        let ids: Vec<Id> = overdue.map(|doubt| doubt.entry.id).collect();
        let Some(first) = ids.first() else { return 0 };
        let text = format!(
            "moving {} starting at {first} to the dead-letter queue: in doubt for too long, and possibly \
             delivered as well",
            crate::message_count(ids.len())
        );
        notices.push(device.name, NoticeKind::Forced, text);
        let mut tx = Transaction::default();
        let forced = self.force(now, device, &ids, true, &mut tx);
        self.commit(tx, batch);
        forced
    }

    /// Saves the remaining in-doubt time of a suspected message that is being requeued.
    pub(super) fn save_time_in_doubt(
        &mut self,
        number: DeviceNumber,
        doubt: &InDoubtMessage,
        is_hosted: bool,
    ) {
        if self.is_suspect(number, &doubt.entry, is_hosted) {
            let time_left = doubt.deadline.map(|at| at.saturating_duration_since(self.now.instant));
            self.attempts.entry((number, doubt.entry.id)).or_default().remaining_time = time_left;
        }
    }

    pub(super) fn remove_attempts(&mut self, number: DeviceNumber, id: Id, commit: &mut Commit) {
        if self.attempts.remove(&(number, id)).is_some() {
            commit.remove(keys::release_count(number, id));
        }
    }

    pub(super) fn attempts_of(&self, number: DeviceNumber, id: Id) -> DeliveryAttempts {
        self.attempts.get(&(number, id)).copied().unwrap_or_default()
    }

    fn set_attempts(
        &mut self,
        number: DeviceNumber,
        id: Id,
        attempts: DeliveryAttempts,
        commit: &mut Commit,
    ) {
        self.attempts.insert((number, id), attempts);
        commit.set(keys::release_count(number, id), attempts.to_bytes());
    }

    fn dead_letter_poison(
        &mut self,
        device: &Recipient,
        id: Id,
        cause: &str,
        tx: &mut Transaction,
        notices: &mut Notices,
    ) {
        if self.mailboxes[device.number].is_unsettled(id) {
            self.finish_id(device, id, Outcome::Undeliverable(Reason::BACKOUT_THRESHOLD_REACHED), tx);
            let text = format!("message {id} {cause}; moving it to the dead-letter queue");
            notices.push(device.name, NoticeKind::Poison, text);
        }
    }
}
