//! The changes that are stored together.
//!
//! Several copies of a message share a stored key, so no other commit may be added to the batch between the start of a
//! transaction and its end.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use store::{Batch, Commit, Position, UnitId};

use super::Messages;
use crate::area::common::{DeviceNumber, keys};

/// A commit under construction. It can only be completed by [`Messages::commit`] or [`Messages::save`], which add the
/// counters, delivery marks and delivery records that have changed. Other parts of the area add their keys directly.
#[derive(Debug, Default)]
#[must_use = "the changes are in memory already, and must be committed"]
pub(crate) struct Transaction {
    commit: Commit,
    devices: BTreeMap<DeviceNumber, Changes>,
}

/// A transaction's changes to one mailbox.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) counters: bool,
    pub(super) mark: bool,
}

impl Transaction {
    /// Starts a transaction that later responses to this device wait for.
    pub(crate) fn for_device(number: DeviceNumber) -> Self {
        Self { commit: Commit::default(), devices: [(number, Changes::default())].into() }
    }

    pub(crate) fn for_unit(unit: UnitId) -> Self {
        Self::continuing(&mut Commit { unit: Some(unit), ..Commit::default() })
    }

    /// Takes over the caller's commit, until [`Messages::save`] returns it.
    pub(crate) fn continuing(commit: &mut Commit) -> Self {
        Self { commit: std::mem::take(commit), devices: BTreeMap::new() }
    }

    pub(super) fn changes_of(&mut self, number: DeviceNumber) -> &mut Changes {
        self.devices.entry(number).or_default()
    }
}

impl Deref for Transaction {
    type Target = Commit;

    fn deref(&self) -> &Commit {
        &self.commit
    }
}

impl DerefMut for Transaction {
    fn deref_mut(&mut self) -> &mut Commit {
        &mut self.commit
    }
}

impl Messages {
    /// Adds a transaction to the batch. Later responses to its devices wait until it is durable.
    pub(crate) fn commit(&mut self, tx: Transaction, batch: &mut Batch) {
        let commit = self.save(tx, Some(batch.position()));
        if !commit.is_empty() {
            batch.commit(commit);
        }
    }

    /// Completes a transaction whose commit the caller adds to the batch, at `position` if that is known.
    #[must_use]
    pub(crate) fn save(&mut self, tx: Transaction, position: Option<Position>) -> Commit {
        let Transaction { mut commit, devices } = tx;
        self.tracking.save(self.now.wall_ms, &mut commit);
        for (number, changes) in &devices {
            let mailbox = &self.mailboxes[*number];
            if changes.counters {
                commit.set(keys::counters(*number), mailbox.counts.to_bytes());
            }
            match mailbox.active.as_ref().map(|active| &active.delivery_mark) {
                _ if !changes.mark => {}
                Some(mark) if !mark.highest_by_priority.is_empty() => {
                    commit.set(keys::delivery_mark(*number), mark.to_bytes());
                }
                _ => commit.remove(keys::delivery_mark(*number)),
            }
        }
        let position = if commit.is_empty() { None } else { position };
        self.last_change = self.last_change.max(position.unwrap_or_default());
        for number in devices.into_keys() {
            self.record_change(number, position.unwrap_or_default());
            self.shrink_if_idle(number);
        }
        commit
    }

    /// Returns the journal position of the most recent change to any device.
    pub(crate) fn last_change(&self) -> Position {
        self.last_change
    }

    /// Records that a device's state changes at `position`.
    pub(crate) fn record_change(&mut self, number: DeviceNumber, position: Position) {
        self.last_change = self.last_change.max(position);
        if self.mailboxes[number].active.is_some()
            && let Some(last_change) = &mut self.mailboxes[number].active().last_change
        {
            *last_change = position.max(*last_change);
        }
    }
}
