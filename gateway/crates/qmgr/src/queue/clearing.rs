//! Deletes the messages of a cleared (CLEAR QLOCAL) or deleted queue in bounded steps, however many there are
//! (store.md#checkpoints-and-compaction).
//!
//! All cleared messages leave their queue at once, and are then neither visible nor counted. Those that one
//! step cannot delete are left to later steps. A "cleared up to this id" record is written first and removed
//! by the last step, so a restart resumes the work and messages put in the meantime are unaffected. Both
//! commands are refused while a unit of work or a lock holds a message of the queue, so the record needs no
//! list of exceptions.

use std::collections::BTreeMap;

use bytes::Bytes;
use mq_wire::QName;
use mqsc::{Name, ObjectKind, Refusal};
use store::{Batch, Commit, Id, MovedMessage};

use crate::error::RecordError;
use crate::manager::QueueManager;
use crate::mqi::verb::{Effect, Now};
use crate::object::key;
use crate::queue::delete_message;
use crate::queue::extra_attributes::ExtraAttributeTable;
use crate::queue::index::{Entry, Index, Key};

/// Cleared messages that await deletion, by queue number. Queue numbers are never reused.
#[derive(Debug, Default)]
pub(crate) struct ClearedMessages(BTreeMap<u64, Backlog>);

/// The cleared messages of one queue.
#[derive(Debug, Default)]
struct Backlog {
    /// Whether a clearing record is stored. Temporary dynamic queues have none, because their messages do not
    /// survive a restart.
    has_clear_record: bool,
    /// One index for each command that cleared the queue.
    indexes: Vec<Index>,
}

impl ClearedMessages {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a recovered message that was being cleared when the process stopped.
    pub(crate) fn recover(&mut self, number: u64, priority: u8, order: u64, entry: Entry) {
        let backlog = self.0.entry(number).or_default();
        backlog.has_clear_record = true;
        if backlog.indexes.is_empty() {
            backlog.indexes.push(Index::default());
        }
        if let Some(index) = backlog.indexes.first_mut() {
            index.insert(Key { class: 9 - priority.min(9), order }, entry, None);
        }
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.0.contains_key(&number)
    }

    /// Updates a message's location after compaction. Returns `true` if the message was found.
    pub(crate) fn set_location(&mut self, moved: &MovedMessage) -> bool {
        let Some(backlog) = self.0.get_mut(&moved.owner.0) else { return false };
        // The queue may have been in FIFO or priority order when it was cleared, so try both keys.
        let keys = [0, 9 - moved.priority.min(9)].map(|class| Key { class, order: moved.order });
        let mut indexes = backlog.indexes.iter_mut();
        indexes.any(|index| keys.iter().any(|key| index.set_location(*key, moved.id, moved.to)))
    }

    fn add(&mut self, number: u64, mut index: Index, recorded: bool) {
        index.drop_secondary_indexes();
        let backlog = self.0.entry(number).or_default();
        backlog.has_clear_record |= recorded;
        backlog.indexes.push(index);
    }

    /// Returns the commit for the next step. It deletes up to `messages_max` messages, and the clearing
    /// record once a queue is finished.
    fn step(&mut self, messages_max: usize, specials: &mut ExtraAttributeTable) -> Commit {
        let mut commit = Commit::default();
        let Some(mut first) = self.0.first_entry() else { return commit };
        let number = *first.key();
        let backlog = first.get_mut();
        if let Some(index) = backlog.indexes.first_mut() {
            for entry in index.take_first(messages_max) {
                delete_message(&entry, &mut commit);
                specials.remove(&entry);
            }
            if index.len() == 0 {
                backlog.indexes.remove(0);
            }
        }
        if backlog.indexes.is_empty() {
            if backlog.has_clear_record {
                commit.remove(key::clearing(number));
            }
            first.remove();
        }
        commit
    }

    fn message_count(&self) -> u64 {
        self.0.values().flat_map(|backlog| &backlog.indexes).map(|index| index.len() as u64).sum()
    }
}

/// The format version of the clearing record.
const VERSION: u8 = 1;

/// Encodes the clearing record: the version, then the id up to which the queue was cleared. Later releases
/// may append fields.
pub(crate) fn encode(up_to: Id) -> Bytes {
    let mut value = vec![VERSION];
    value.extend(up_to.as_u64().to_le_bytes());
    value.into()
}

/// Decodes a clearing record.
pub(crate) fn decode(key: &[u8], value: &[u8]) -> Result<Id, RecordError> {
    let key = || String::from_utf8_lossy(key).into_owned();
    if let Some(version) = value.first().copied().filter(|version| *version != VERSION) {
        return Err(RecordError::Version { key: key(), version });
    }
    let id = value.get(1..9).and_then(|id| id.try_into().ok()).map(u64::from_le_bytes);
    let damaged = || RecordError::Damaged { key: key(), what: "expected an id" };
    id.map(Id::from_u64).ok_or_else(damaged)
}

impl QueueManager {
    /// Runs CLEAR QLOCAL, which empties the queue immediately. Fails with AMQ8148 if the queue is open or any
    /// of its messages are held.
    pub fn clear(
        &mut self,
        now: Now,
        queue: &QName,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let name = Name::from(*queue);
        let number = self.directory.number(*queue).filter(|number| self.directory.local(*number).is_some());
        let number = number.ok_or(Refusal::NotFound { kind: ObjectKind::LocalQueue, name })?;
        if self.is_in_use(number) {
            return Err(Refusal::InUse { name });
        }
        // This id is at least as high as that of any message from this run or an earlier one.
        let up_to = self.highest_id.max(Id::new(batch.start(), 0));
        self.move_delayed_to_index(number);
        // Clearing an empty queue writes nothing, so no reply may wait for this batch.
        if let Some(local) = self.directory.local_mut(number).filter(|local| local.index.len() > 0) {
            local.last_change_position = batch.position();
            let index = std::mem::take(&mut local.index);
            let mut commit = Commit::default();
            self.discard(now, number, index, Some(up_to), &mut commit);
            batch.commit(commit);
        }
        self.finish_step(now, batch, out);
        Ok(())
    }

    /// Returns the number of cleared messages that are still in the store.
    pub fn clearing(&self) -> u64 {
        self.clearing.message_count()
    }

    /// Deletes the messages in `index`, immediately if there are few and otherwise in steps. `up_to` is the
    /// id up to which all of the queue's messages are deleted, or `None` if none of them would survive a
    /// restart.
    pub(crate) fn discard(
        &mut self,
        now: Now,
        number: u64,
        mut index: Index,
        up_to: Option<Id>,
        commit: &mut Commit,
    ) {
        let messages_max = self.settings.limits.clear_messages_max;
        if index.len() <= messages_max {
            for entry in index.take_first(messages_max) {
                delete_message(&entry, commit);
                self.extra_attributes.remove(&entry);
            }
            return;
        }
        if let Some(up_to) = up_to {
            commit.set(key::clearing(number), encode(up_to));
        }
        self.clearing.add(number, index, up_to.is_some());
        self.clear_at = Some(now.instant);
    }

    /// Runs one deletion step, and schedules the next if messages remain.
    pub(crate) fn clear_step(&mut self, now: Now, batch: &mut Batch) {
        let messages_max = self.settings.limits.clear_messages_max.max(1);
        batch.commit(self.clearing.step(messages_max, &mut self.extra_attributes));
        self.clear_at = (!self.clearing.is_empty()).then_some(now.instant);
    }
}
