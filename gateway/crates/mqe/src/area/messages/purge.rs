//! Purges a device's messages, as a long-running command whose progress is keyed state
//! (store.md#checkpoints-and-compaction).
//!
//! A purge starts by recording the highest id that it covers and the messages that it skips: those in doubt
//! or in open units at that moment. All other messages become invisible immediately. They are then deleted in
//! bounded steps, which resume after a restart.

use std::collections::BTreeSet;

use bytes::BufMut;
use store::{Batch, Id};

use super::Messages;
use super::finish::Taken;
use super::outcome::Outcome;
use super::queue::{Entry, SubQueue};
use super::totals::Usage;
use super::transaction::Transaction;
use crate::DecodeError;
use crate::area::common::{DeviceNumber, keys};
use crate::area::registry::{Recipient, Registry};
use crate::wire::Cursor;

/// The maximum number of messages deleted in one step.
const STEP_MAX: usize = 1_000;

/// The scope of a purge, determined when it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PurgeSummary {
    /// The number of messages that will be deleted. They are already invisible.
    pub messages: usize,
    /// The total size of the messages that will be deleted.
    pub bytes: u64,
    /// The number of messages that are kept because they are in doubt or not yet committed.
    pub kept: usize,
}

/// A purge in progress.
#[derive(Debug, Default)]
pub(super) struct PendingPurge {
    /// The highest id that the purge covers.
    highest_id: Option<Id>,
    excluded_ids: BTreeSet<Id>,
    /// The messages that remain to be deleted. Each purge command adds one queue.
    pub(super) remaining: Vec<SubQueue>,
}

impl PendingPurge {
    /// Returns whether the purge covers a recovered message.
    pub(super) fn covers(&self, id: Id) -> bool {
        self.highest_id.is_some_and(|upto| id <= upto) && !self.excluded_ids.contains(&id)
    }

    /// Adds a recovered or loaded message to the purge.
    pub(super) fn insert(&mut self, entry: Entry) {
        if self.remaining.is_empty() {
            self.remaining.push(SubQueue::default());
        }
        self.remaining[0].insert(entry);
    }

    pub(crate) fn len(&self) -> usize {
        self.remaining.iter().map(SubQueue::len).sum()
    }

    /// Encodes the highest covered id, followed by the ids of the exceptions.
    fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(8 * (1 + self.excluded_ids.len()));
        for id in self.highest_id.iter().chain(&self.excluded_ids) {
            out.put_u64(id.as_u64());
        }
        out
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        const WHAT: &str = "purge";
        let mut cursor = Cursor::new(bytes);
        let mut clearing = Self { highest_id: Some(Id::from_u64(cursor.u64(WHAT)?)), ..Self::default() };
        while cursor.remaining() > 0 {
            clearing.excluded_ids.insert(Id::from_u64(cursor.u64(WHAT)?));
        }
        Ok(clearing)
    }
}

impl Messages {
    /// Returns what [`Self::purge`] would do.
    pub(crate) fn plan_purge(&self, number: DeviceNumber) -> PurgeSummary {
        let mailbox = &self.mailboxes[number];
        let kept = Usage::of_entries(self.purge_exempt_entries(number));
        let messages = mailbox.queue.len() + self.offloaded.waiting_count(number);
        let bytes = if messages == 0 { 0 } else { mailbox.bytes - kept.bytes };
        PurgeSummary { messages, bytes, kept: kept.messages as usize }
    }

    /// Starts a purge of the waiting messages.
    pub(crate) fn purge(&mut self, owner: &Recipient, tx: &mut Transaction) {
        let number = owner.number;
        let Some(last) = self.mailboxes[number].queue.last_id().max(self.offloaded.last_id(number)) else {
            return;
        };
        let excluded_ids = self.purge_exempt_entries(number).map(|entry| entry.id).collect();
        self.begin_purging(owner, self.plan_purge(number).bytes);
        let queue = self.change_queue(number, std::mem::take);
        let purge = self.mailboxes[number].active().purge.get_or_insert_default();
        // Messages left by an earlier purge are older and not among the exceptions, so they stay covered.
        purge.highest_id = purge.highest_id.max(Some(last));
        purge.excluded_ids = excluded_ids;
        purge.remaining.push(queue);
        tx.set(keys::purge(number), purge.to_bytes());
        self.chores.purging.insert(number);
        // Offloaded entries are loaded first, and purged afterwards.
        self.offloaded.start_purge(number);
    }

    /// Performs the next step of the purges in progress.
    pub(crate) fn continue_purges(&mut self, registry: &Registry, batch: &mut Batch) {
        let mut left = STEP_MAX;
        while let Some(number) = self.chores.purging.first().copied()
            && left > 0
        {
            let mut tx = Transaction::for_device(number);
            while left > 0
                && let Some(message) = self.take_purged(&registry[number], SubQueue::pop_first)
            {
                self.finish(message, Outcome::Purged, &mut tx);
                left -= 1;
            }
            if self.mailboxes[number].purging_count() == 0 {
                self.chores.purging.remove(&number);
                // Otherwise the purge continues once the offloaded entries are loaded.
                if !self.offloaded.contains(number) {
                    tx.remove(keys::purge(number));
                    self.mailboxes[number].active().purge = None;
                }
            }
            self.commit(tx, batch);
        }
    }

    /// Takes the first message that `take` finds in a purge in progress.
    pub(super) fn take_purged<'a>(
        &mut self,
        owner: &'a Recipient,
        take: impl FnMut(&mut SubQueue) -> Option<Entry>,
    ) -> Option<Taken<'a>> {
        let purge = self.mailboxes[owner.number].active.as_mut()?.purge.as_mut()?;
        let entry = purge.remaining.iter_mut().rev().find_map(take)?;
        self.end_purging(owner, entry.length().into());
        Some(Taken::new(owner, entry))
    }

    /// Returns the messages that are in open units or in doubt.
    fn purge_exempt_entries(&self, number: DeviceNumber) -> impl Iterator<Item = Entry> {
        self.uncommitted_of(number).chain(self.mailboxes[number].in_doubt().map(|doubt| doubt.entry))
    }
}
