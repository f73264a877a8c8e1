//! The park area, which holds messages for unknown devices until they are enrolled.
//!
//! The messages are queued for a recipient of the kind [`Kind::Parked`]. Enrolment changes its kind, which leaves them in
//! place and in order. A message that exceeds the time limit, measured from when it was parked, becomes a dead letter.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use mq_wire::Reason;
use store::{Batch, Commit, Id};

use super::Messages;
use super::outcome::Outcome;
use super::totals::{Category, Usage};
use super::transaction::Transaction;
use crate::area::common::{DeviceNumber, EnqueueError, ParkLimits, keys};
use crate::area::registry::{Recipient, Registry};
use crate::{DeviceName, Now};

/// The maximum number of messages removed in one step.
const STEP_MAX: usize = 1_000;
/// The interval between checks for messages that have been parked for too long.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// A summary of the messages parked for one device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParkedView {
    /// The name of the unknown device.
    pub device: DeviceName,
    /// The number of parked messages.
    pub messages: usize,
    /// The total size of the parked messages.
    pub bytes: u64,
    /// The wall-clock time at which the oldest message was parked, in milliseconds.
    pub oldest_ms: u64,
}

/// The index of the parked messages.
#[derive(Debug)]
pub(super) struct ParkIndex {
    /// The time at which each message was parked.
    since_ms: BTreeMap<(DeviceNumber, Id), u64>,
    /// The parked messages, in the order in which they time out.
    order: BTreeSet<(u64, DeviceNumber, Id)>,
    next_check: Instant,
}

impl ParkIndex {
    pub(super) fn new(now: Now) -> Self {
        Self { since_ms: BTreeMap::new(), order: BTreeSet::new(), next_check: now.instant }
    }

    pub(super) fn add(&mut self, number: DeviceNumber, id: Id, since_ms: u64) {
        self.since_ms.insert((number, id), since_ms);
        self.order.insert((since_ms, number, id));
    }

    pub(super) fn remove(&mut self, number: DeviceNumber, id: Id, commit: &mut Commit) {
        if let Some(since_ms) = self.since_ms.remove(&(number, id)) {
            self.order.remove(&(since_ms, number, id));
            commit.remove(keys::parked(number, id));
        }
    }

    pub(super) fn remove_all(&mut self, number: DeviceNumber, commit: &mut Commit) {
        for id in Vec::from_iter(self.since_ms.range(number.messages()).map(|((_, id), _)| *id)) {
            self.remove(number, id, commit);
        }
    }
}

impl Messages {
    /// Summarizes the messages that are parked for a name, if there are any.
    pub(crate) fn parked_view(&self, owner: &Recipient) -> Option<ParkedView> {
        let mailbox = &self.mailboxes[owner.number];
        // Nothing expires while the sweep is paused.
        let expired = mailbox.queue.expired(self.now.wall_ms).filter(|_| self.expiry.paused_until.is_none());
        let expired = BTreeMap::from_iter(expired.map(|entry| (entry.id, entry)));
        let parked = self.parked.since_ms.range(owner.number.messages());
        let live = parked.filter(|((_, id), _)| !expired.contains_key(id));
        let oldest_ms = *live.map(|(_, since_ms)| since_ms).min()?;
        Some(ParkedView {
            device: owner.name,
            messages: mailbox.queue.len() - expired.len(),
            bytes: mailbox.bytes - Usage::of_entries(expired.into_values()).bytes,
            oldest_ms,
        })
    }

    /// Ends the expired messages of a name ahead of the sweep, so that an operator's action does not count them.
    pub(crate) fn sweep_parked(&mut self, owner: &Recipient, batch: &mut Batch) {
        if self.expiry.paused_until.is_none() {
            let mut tx = Transaction::default();
            self.expire_messages(owner, usize::MAX, self.now, &mut tx);
            self.commit(tx, batch);
        }
    }

    /// Releases the parked messages of a name to the recipient that it has become.
    pub(crate) fn unpark(&mut self, recipient: &Recipient, tx: &mut Transaction) {
        self.parked.remove_all(recipient.number, tx);
        self.reclassify_parked(recipient);
        self.orphan_counters.transfer_count += 1;
    }

    /// Dead-letters the messages that have been parked for too long, if a check is due. Returns whether it completed one.
    pub(crate) fn expire_parked(&mut self, now: Now, registry: &Registry, batch: &mut Batch) -> bool {
        if self.expiry.paused_until.is_some()
            || self.next_park_check(registry).is_none_or(|at| at > now.instant)
        {
            return false;
        }
        let time_ms = u64::try_from(self.settings.park.time_max.as_millis()).unwrap_or(u64::MAX);
        let overdue = self
            .parked
            .order
            .iter()
            .take_while(|(since_ms, ..)| since_ms.saturating_add(time_ms) <= now.wall_ms);
        let overdue = Vec::from_iter(overdue.take(STEP_MAX).copied());
        let mut tx = Transaction::default();
        for &(_, number, id) in &overdue {
            self.return_parked(&registry[number], id, &mut tx);
        }
        self.commit(tx, batch);
        let is_complete = overdue.len() < STEP_MAX;
        if is_complete {
            self.parked.next_check = now.instant + CHECK_INTERVAL;
        }
        is_complete
    }

    /// Makes a parked message a dead letter.
    pub(crate) fn return_parked(&mut self, owner: &Recipient, id: Id, tx: &mut Transaction) {
        // A salvaged store may lack the message.
        self.parked.remove(owner.number, id, tx);
        self.finish_id(owner, id, Outcome::Undeliverable(Reason::UNKNOWN_REMOTE_Q_MGR), tx);
    }

    /// Returns when parked messages are checked next. They do not time out while the sweep is paused.
    pub(super) fn next_park_check(&self, registry: &Registry) -> Option<Instant> {
        let at = self.parked.next_check.max(self.expiry.paused_until.unwrap_or(self.parked.next_check));
        (!registry.census().parked.is_empty()).then_some(at)
    }

    pub(super) fn check_park_limits(&self, added_bytes: u64) -> Result<(), EnqueueError> {
        let ParkLimits { messages_max, bytes_max, .. } = self.settings.park;
        let Usage { messages, bytes, .. } = self.totals.of(Category::Parked);
        if messages >= u64::from(messages_max) || bytes + added_bytes > bytes_max {
            return Err(EnqueueError::ParkFull { messages, bytes });
        }
        Ok(())
    }
}
