//! Rebuilds the messages from the store's recovered state. The unconfirmed messages up to the delivery mark of
//! their priority are in doubt (exactly-once.md#gateway-to-device), except those that an MQTT session skipped.

use store::{Batch, Commit, Id, Recovered, RecoveredMessage};

use super::Messages;
use super::admission::REPORTS_TAG;
use super::attempts::DeliveryAttempts;
use super::counters::Counts;
use super::finish::Taken;
use super::mailbox::DeliveryMark;
use super::outcome::Outcome;
use super::purge::PendingPurge;
use super::queue::{Entry, SubQueue};
use super::totals::Usage;
use super::transaction::Transaction;
use crate::Uid;
use crate::area::common::{DeviceNumber, NonPersistent, RecoverError, Table, keys};
use crate::area::registry::{Recipient, Registry};

/// The maximum number of messages discarded in one commit.
const DISCARD_BATCH_MAX: usize = 1_000;

impl Messages {
    /// Restores a key that belongs to no device.
    pub(crate) fn recover_key(&mut self, key: &[u8], value: &[u8]) -> Result<(), RecoverError> {
        let unreadable = |error| RecoverError::Value { key: key.to_vec(), error };
        let unknown = || RecoverError::Key { key: key.to_vec() };
        match &key[..2] {
            keys::IDENTITIES => self.identities = keys::decode_identities(value).map_err(unreadable)?,
            keys::ARRIVAL => self.arrivals.recover(key, value).ok_or_else(unknown)?,
            keys::ORPHAN_COUNTERS => {
                self.orphan_counters.counts = Counts::from_bytes(value).ok_or_else(unknown)?;
            }
            keys::PENDING_REPORT => {
                let id = key[2..].try_into().map(u64::from_be_bytes).map_err(|_| unknown())?;
                self.reports.recover(Id::from_u64(id), value, self.now.instant).map_err(unreadable)?;
            }
            _ => self.tracking.recover(key, value).ok_or_else(unknown)?,
        }
        Ok(())
    }

    /// Restores a key that has a device's number, and perhaps the id of a message.
    pub(crate) fn recover_device_key(
        &mut self,
        key: &[u8],
        number: DeviceNumber,
        id: Id,
        value: &[u8],
    ) -> Result<(), RecoverError> {
        let unreadable = |error| RecoverError::Value { key: key.to_vec(), error };
        let unknown = || RecoverError::Key { key: key.to_vec() };
        let mailbox = &mut self.mailboxes[number];
        match &key[..2] {
            keys::MARK => {
                mailbox.active().delivery_mark = DeliveryMark::from_bytes(value).map_err(unreadable)?;
            }
            keys::COUNTERS => mailbox.counts = Counts::from_bytes(value).ok_or_else(unknown)?,
            keys::TOMBSTONE => _ = mailbox.active().tombstones.insert(id),
            keys::RELEASES => {
                _ = self
                    .attempts
                    .insert((number, id), DeliveryAttempts::from_bytes(value).ok_or_else(unknown)?);
            }
            keys::PARKED => {
                self.parked.add(number, id, value.try_into().map(u64::from_be_bytes).map_err(|_| unknown())?);
            }
            keys::PURGE => {
                mailbox.active().purge = Some(Box::new(PendingPurge::from_bytes(value).map_err(unreadable)?));
                self.chores.purging.insert(number);
            }
            _ => return Err(unknown()),
        }
        Ok(())
    }

    /// Restores the messages, after all keys. `was_skipped` selects those that the delivery mark covers although they were
    /// not sent.
    pub(crate) fn recover(
        &mut self,
        registry: &Registry,
        recovered: &Recovered,
        was_skipped: impl Fn(DeviceNumber, Uid) -> bool,
        batch: &mut Batch,
    ) -> Result<(), RecoverError> {
        self.tracking.finish_recovery();
        self.tracking.classify_exempt(registry);
        self.update_notices();
        let owned = || {
            recovered
                .messages
                .iter()
                .filter_map(|message| Some((DeviceNumber::of_owner(message.owner)?, message)))
        };
        // First count each device's messages, so that its queue is allocated once.
        let mut remaining = Table::<usize>::default();
        for (number, message) in owned() {
            let is_pending = self.reports.locate(message.id, message.place);
            if registry.get(number).is_some() {
                self.residents.add(number);
                remaining[number] += usize::from(!is_pending);
            } else if !is_pending {
                return Err(RecoverError::Orphan { id: message.id, number: number.0 });
            }
        }
        let mut tx = Transaction::default();
        self.reports.discard_missing(&mut tx);
        self.recover_spares(&mut tx);
        for (number, message) in owned() {
            if self.reports.contains(message.id) {
                continue;
            }
            if tx.kills.len() >= DISCARD_BATCH_MAX {
                self.commit(std::mem::take(&mut tx), batch);
            }
            let entry = self.recovered_entry_of(&registry[number], message);
            let is_in_doubt =
                self.mailboxes[number].is_marked(&entry) && !was_skipped(number, self.uid(entry.id));
            if !self.collect(&registry[number], &entry, &mut tx) {
                self.restore(&registry[number], entry, is_in_doubt, remaining[number], &mut tx);
            }
            remaining[number] -= 1;
        }
        for recipient in registry.iter() {
            if !self.mailboxes[recipient.number].queue.is_empty() {
                self.change_queue(recipient.number, SubQueue::shrink);
            }
            self.shrink_if_idle(recipient.number);
        }
        // The messages of the prepared units that have no outcome yet stay invisible.
        for prepared in &recovered.prepared {
            for message in &prepared.messages {
                let Some(number) = DeviceNumber::of_owner(message.owner) else { continue };
                // A salvaged store may lack the device.
                let Some(to) = registry.get(number) else { continue };
                self.add_to_unit(to, self.recovered_entry_of(to, message), 0, prepared.unit);
            }
            self.tracking.recover_staged(prepared)?;
        }
        self.recover_unread_letters(recovered, &mut tx)?;
        self.recover_downloads(recovered, batch.start(), &mut tx);
        self.recover_kept(&mut tx);
        self.expiry.delay_first_sweep(self.now.instant + self.settings.sweep_every);
        self.record_identity(batch.start(), &mut tx);
        self.commit(tx, batch);
        Ok(())
    }

    fn recovered_entry_of(&self, owner: &Recipient, message: &RecoveredMessage) -> Entry {
        let mut entry = recovered_entry(message);
        if owner.is_group() {
            entry.priority = self.tracking.priority(entry.id);
        }
        entry
    }

    /// Returns a message to the state that it had. `remaining` is the number of its owner's messages from this one on.
    fn restore(
        &mut self,
        owner: &Recipient,
        entry: Entry,
        is_in_doubt: bool,
        remaining: usize,
        tx: &mut Transaction,
    ) {
        let number = owner.number;
        self.add_usage(owner, Usage::of_message(entry.length()), 0);
        if self.settings.non_persistent == NonPersistent::Lost && !entry.persistent() && !owner.is_held() {
            if is_in_doubt {
                self.add_tombstone(self.now, number, entry.id, tx);
            }
            self.finish(Taken::new(owner, entry), Outcome::Lost, tx);
        } else if self.mailboxes[number].is_being_purged(entry.id) {
            // Ignore the delivery mark, because the message was waiting when the purge began.
            self.begin_purging(owner, entry.length().into());
            self.mailboxes[number].active().purge.get_or_insert_default().insert(entry);
        } else if is_in_doubt {
            self.restore_in_doubt(self.now, owner, entry, self.mailboxes[number].last_delivery_ms());
        } else {
            self.change_queue(number, |queue| queue.insert_with_capacity(entry, remaining));
            self.expiry.on_enqueue(number, &mut self.mailboxes[number], entry.expiry_ms);
        }
    }

    /// Records the store's identity if it has changed. A restored or copied store gets a new one, but its
    /// existing messages keep the old one.
    fn record_identity(&mut self, start: u32, commit: &mut Commit) {
        let identity = self.settings.identity;
        if self.identities.last().is_none_or(|(_, last)| *last != identity) {
            let from = if self.identities.is_empty() { 0 } else { start };
            self.identities.push((from, identity));
            commit.set(keys::IDENTITIES, keys::encode_identities(&self.identities));
        }
    }
}

/// Builds the index entry for a recovered message.
pub(crate) fn recovered_entry(message: &RecoveredMessage) -> Entry {
    let length = message.envelope_length.saturating_add(message.body_length);
    let RecoveredMessage { id, place, priority, expiry_ms, persistent, .. } = *message;
    let reports = message.tags[1] & REPORTS_TAG != 0;
    Entry::new(id, place, priority, length, expiry_ms, persistent).with_reports(reports)
}
