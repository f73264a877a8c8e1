//! Applies records to the store's state (see "Records" and step 1 of "Reading a store" in disk-format.md).

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use super::checkpoint::Checkpoint;
use super::records::{Content, MessageRecord, PrepareRecord, Record};

#[derive(Debug, Default)]
pub(super) struct State<'a> {
    /// The committed messages, by id.
    pub(super) messages: BTreeMap<u64, MessageRecord>,
    pub(super) keyed: BTreeMap<&'a [u8], &'a [u8]>,
    /// The undecided units, by id.
    pub(super) units: BTreeMap<u64, Unit<'a>>,
    /// The copies with a shared tail in the moved records after the checkpoint.
    pub(super) sharing_copies: Vec<MessageRecord>,
    /// The ids of all messages read so far, to detect duplicates.
    seen_ids: BTreeSet<u64>,
    /// The keys of the committed changes that the checkpoint lists as live.
    listed_keys: BTreeSet<&'a [u8]>,
}

#[derive(Debug, Default)]
pub(super) struct Unit<'a> {
    pub(super) messages: Vec<MessageRecord>,
    /// The key changes, in the order in which they were written.
    pub(super) changes: Vec<(&'a [u8], Option<&'a [u8]>)>,
    /// The prepare record, once the unit is prepared.
    pub(super) prepare: Option<PrepareRecord<'a>>,
}

impl<'a> State<'a> {
    /// Adds a record that the checkpoint lists as live.
    pub(super) fn add_listed(
        &mut self,
        record: Record<'a>,
        checkpoint: &Checkpoint,
    ) -> Result<(), Box<dyn Error>> {
        let prepared = checkpoint.prepared.contains(&record.unit);
        let undecided = record.unit != 0 && (prepared || checkpoint.open.contains(&record.unit));
        let unit = if undecided { record.unit } else { 0 };
        match record.content {
            Content::Message(message) => self.add_message(message, unit),
            Content::Keyed { key, value } => {
                // A key has at most one live committed record, because two could not be ordered.
                if !undecided && !self.listed_keys.insert(key) {
                    return Err("the checkpoint lists two live values of one key".into());
                }
                self.add_change(key, value, unit);
                Ok(())
            }
            Content::Prepare(prepare) if undecided && prepared => {
                let unit = self.units.entry(unit).or_default();
                match unit.prepare.replace(prepare) {
                    None => Ok(()),
                    Some(_) => Err("the checkpoint lists two live prepare records of one unit".into()),
                }
            }
            Content::Prepare(_) => {
                Err("a prepare record is live, but its unit is not listed as prepared".into())
            }
            // The dead bit of these kinds is always set.
            Content::Commit { .. } | Content::BackOut | Content::Moved { .. } => {
                Err("the checkpoint lists a commit, back-out or moved record as live".into())
            }
        }
    }

    /// Checks that each prepared unit has a live prepare record. Interpretation: a missing one is damage,
    /// because the unit's pending deletions are lost.
    pub(super) fn check_prepared(&self, checkpoint: &Checkpoint) -> Result<(), Box<dyn Error>> {
        let has_prepare_record = |id| self.units.get(id).is_some_and(|unit| unit.prepare.is_some());
        if checkpoint.prepared.iter().all(has_prepare_record) {
            Ok(())
        } else {
            Err("a prepared unit has no live prepare record".into())
        }
    }

    /// Applies the next journal record.
    pub(super) fn apply(&mut self, record: Record<'a>) -> Result<(), Box<dyn Error>> {
        let unit = record.unit;
        match record.content {
            Content::Message(message) => self.add_message(message, unit)?,
            Content::Keyed { key, value } => self.add_change(key, value, unit),
            Content::Commit { deletions, changes } => {
                let work = self.units.remove(&unit).unwrap_or_default();
                self.messages.extend(work.messages.into_iter().map(|message| (message.id, message)));
                for (key, value) in work.changes {
                    self.add_change(key, value, 0);
                }
                for id in &deletions {
                    self.messages.remove(id);
                }
                for change in changes {
                    if let Content::Keyed { key, value } = change.content {
                        self.add_change(key, value, 0);
                    }
                }
            }
            Content::BackOut => {
                self.units.remove(&unit);
            }
            Content::Prepare(_) if unit == 0 => return Err("a prepare record without a unit".into()),
            Content::Prepare(prepare) => self.units.entry(unit).or_default().prepare = Some(prepare),
            Content::Moved { copies } => {
                self.sharing_copies.extend(copies.into_iter().filter_map(|copy| match copy.content {
                    Content::Message(message) if message.shared_tail.is_some() => Some(message),
                    _ => None,
                }));
            }
        }
        Ok(())
    }

    fn add_message(&mut self, message: MessageRecord, unit: u64) -> Result<(), Box<dyn Error>> {
        // Interpretation: a duplicate id is damage, because the format gives it no meaning.
        if !self.seen_ids.insert(message.id) {
            return Err("duplicate message id".into());
        }
        if unit == 0 {
            self.messages.insert(message.id, message);
        } else {
            self.units.entry(unit).or_default().messages.push(message);
        }
        Ok(())
    }

    fn add_change(&mut self, key: &'a [u8], value: Option<&'a [u8]>, unit: u64) {
        if unit != 0 {
            self.units.entry(unit).or_default().changes.push((key, value));
        } else if let Some(value) = value {
            self.keyed.insert(key, value);
        } else {
            self.keyed.remove(key);
        }
    }
}
