//! The units that messages are written ahead in. A message becomes visible when its unit commits.

use store::{Deletion, Position, UnitId};

use super::Messages;
use super::counters::Counter;
use super::finish::Taken;
use super::outcome::Outcome;
use super::queue::Entry;
use super::totals::Usage;
use super::transaction::Transaction;
use crate::Now;
use crate::area::common::{DeviceNumber, keys};
use crate::area::registry::{Recipient, Registry};

/// The messages written in a unit that has not committed yet.
#[derive(Debug, Default)]
pub(crate) struct OpenUnit {
    /// The stored messages, in id order.
    pub(crate) stored: Vec<UncommittedMessage>,
    /// The device number of each message that had already expired. Such messages are counted but not stored.
    pub(super) expired: Vec<DeviceNumber>,
}

/// A message in an open unit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UncommittedMessage {
    pub(crate) number: DeviceNumber,
    pub(crate) entry: Entry,
}

impl Messages {
    /// Returns the messages in an open unit.
    pub(crate) fn uncommitted(&self, unit: UnitId) -> &[UncommittedMessage] {
        self.open_units.get(&unit).map_or(&[], |open| &open.stored)
    }

    pub(crate) fn unit_expired(&self, unit: UnitId) -> &[DeviceNumber] {
        self.open_units.get(&unit).map_or(&[], |open| &open.expired)
    }

    pub(crate) fn adopt_expired(&mut self, unit: UnitId, expired: Vec<DeviceNumber>) {
        self.open_units.entry(unit).or_default().expired = expired;
    }

    /// Adds a unit's bookkeeping to its transaction: delivery records, replacements, the counts of expired messages, and
    /// the times at which messages were parked.
    pub(crate) fn seal(&mut self, now: Now, registry: &Registry, unit: UnitId, tx: &mut Transaction) {
        self.apply_staged(now, registry, unit, tx);
        let Some(OpenUnit { stored, expired }) = self.open_units.get(&unit) else { return };
        self.arrivals.save(tx);
        for &UncommittedMessage { number, entry } in stored {
            if self.mailboxes[number].is_marked(&entry) {
                // A newer message was sent while the unit was open. Exclude this one from the mark, so that
                // it does not appear sent after a restart (exactly-once.md#gateway-to-device).
                self.mailboxes[number].active().delivery_mark.unsent_ids.insert(entry.id);
                tx.changes_of(number).mark = true;
            }
            if registry[number].is_parked() {
                tx.set(keys::parked(number, entry.id), now.wall_ms.to_be_bytes().to_vec());
                self.parked.add(number, entry.id, now.wall_ms);
            }
        }
        // A message that was not stored does not keep its device from being removed.
        for number in expired.clone().into_iter().filter(|number| registry.get(*number).is_some()) {
            self.count(number, Counter::Expired, 1, tx);
        }
    }

    /// Makes a unit's messages visible, after its commit was added to the batch.
    pub(crate) fn on_commit(&mut self, unit: UnitId, position: Position) {
        let OpenUnit { stored, expired } = self.open_units.remove(&unit).unwrap_or_default();
        for number in expired {
            self.record_change(number, position);
        }
        for UncommittedMessage { number, entry } in stored {
            self.record_change(number, position);
            self.mailboxes[number].uncommitted -= 1;
            self.enqueue(number, entry);
        }
    }

    /// Rolls back a unit, and returns the deletions of its messages.
    pub(crate) fn roll_back(&mut self, registry: &Registry, unit: UnitId) -> Vec<Deletion> {
        self.tracking.discard_staged(unit);
        // Nothing else was stored for these messages.
        let mut tx = Transaction::default();
        for UncommittedMessage { number, entry } in self.open_units.remove(&unit).unwrap_or_default().stored {
            self.mailboxes[number].uncommitted -= 1;
            self.finish(Taken::new(&registry[number], entry), Outcome::RolledBack, &mut tx);
        }
        std::mem::take(&mut tx.kills)
    }

    /// Counts a message that was written in an open unit. Only `new_bytes` of it were not stored already.
    pub(super) fn add_to_unit(&mut self, to: &Recipient, entry: Entry, new_bytes: u64, unit: UnitId) {
        let number = to.number;
        self.add_usage(to, Usage::of_message(entry.length()), new_bytes);
        self.mailboxes[number].uncommitted += 1;
        self.residents.add(number);
        self.open_units.entry(unit).or_default().stored.push(UncommittedMessage { number, entry });
    }

    /// Returns a recipient's messages in all open units.
    pub(super) fn uncommitted_of(&self, number: DeviceNumber) -> impl Iterator<Item = Entry> {
        let stored = self.open_units.values().flat_map(|unit| &unit.stored);
        let stored = stored.filter(move |stored| stored.number == number).map(|stored| stored.entry);
        stored.take(self.mailboxes[number].uncommitted as usize)
    }
}
