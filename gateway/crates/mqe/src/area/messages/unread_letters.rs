//! The counts of undeliverable messages that ended without being read.
//!
//! Only its descriptor shows whether such a message becomes a dead letter or is discarded (MQRO_DISCARD_MSG). It is stored
//! as `dead_lettered` at once, but views omit it until it has been read, because a counter must not drop.

use std::collections::BTreeMap;

use store::{Commit, Id, Recovered};

use super::Messages;
use super::transaction::Transaction;
use crate::area::common::{DeviceNumber, RecoverError, keys};
use crate::area::registry::Registry;

#[derive(Debug, Default)]
pub(crate) struct UnreadLetters {
    /// The recipient that has counted each message.
    owners: BTreeMap<Id, DeviceNumber>,
    counts: BTreeMap<DeviceNumber, usize>,
}

impl UnreadLetters {
    pub(super) fn add(&mut self, id: Id, number: DeviceNumber, commit: &mut Commit) {
        commit.set(keys::unread_letter(number, id), Vec::new());
        self.insert(id, number);
    }

    fn insert(&mut self, id: Id, number: DeviceNumber) {
        self.owners.insert(id, number);
        *self.counts.entry(number).or_default() += 1;
    }

    /// Returns the message's recipient, if it was unread.
    pub(super) fn remove(&mut self, id: Id, commit: &mut Commit) -> Option<DeviceNumber> {
        let number = self.owners.remove(&id)?;
        commit.remove(keys::unread_letter(number, id));
        if let Some(count @ 2..) = self.counts.remove(&number) {
            self.counts.insert(number, count - 1);
        }
        Some(number)
    }

    pub(crate) fn count_of(&self, number: DeviceNumber) -> usize {
        self.counts.get(&number).copied().unwrap_or_default()
    }

    pub(crate) fn count_where(&self, is_selected: impl Fn(DeviceNumber) -> bool) -> usize {
        self.counts.iter().filter(|(number, _)| is_selected(**number)).map(|(_, count)| count).sum()
    }
}

impl Messages {
    pub(crate) fn unread_letters(&self) -> &UnreadLetters {
        &self.unread_letters
    }

    /// Makes the count of a message final, if it was unread.
    pub(crate) fn letter_read(
        &mut self,
        registry: &Registry,
        id: Id,
        is_discarded: bool,
        tx: &mut Transaction,
    ) {
        if let Some(number) = self.unread_letters.remove(id, tx)
            && is_discarded
        {
            self.count_discarded_letter(registry, number, tx);
        }
    }

    /// Restores the unread letters, after the pending reports. An older version leaves the key of a letter that it has sent.
    pub(super) fn recover_unread_letters(
        &mut self,
        recovered: &Recovered,
        commit: &mut Commit,
    ) -> Result<(), RecoverError> {
        for (key, _) in recovered.keyed.iter().filter(|(key, _)| key.starts_with(keys::UNREAD_LETTER)) {
            let (number, id) =
                keys::parse_numbered(key).ok_or_else(|| RecoverError::Key { key: key.clone() })?;
            let id = Id::from_u64(id);
            if self.reports.contains(id) {
                self.unread_letters.insert(id, number);
            } else {
                commit.remove(key.clone());
            }
        }
        Ok(())
    }
}
