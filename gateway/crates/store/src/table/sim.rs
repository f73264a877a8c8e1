//! A simulated `Folder` in memory, which can lose unsynced writes, fail, be copied and be damaged.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Folder, Table, TableError};
#[cfg(test)]
use crate::files::sim::Random;

type Change = (Vec<u8>, Option<Vec<u8>>);

#[derive(Debug, Clone, Default)]
struct Database {
    values: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The undo log of the changes since the last sync.
    undo: Vec<Change>,
}

impl Database {
    fn set(&mut self, (key, value): Change) -> Change {
        let before = match value {
            Some(value) => self.values.insert(key.clone(), value),
            None => self.values.remove(&key),
        };
        (key, before)
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Content {
    databases: BTreeMap<u32, Database>,
    sidecars: BTreeMap<String, Vec<u8>>,
    /// The number of writes that succeed before all further writes fail.
    pub(crate) remaining_writes: Option<u32>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct SimFolder(Arc<Mutex<Content>>);

impl SimFolder {
    pub(crate) fn content(&self) -> MutexGuard<'_, Content> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
impl SimFolder {
    /// Simulates a crash, which loses a random number of the newest unsynced changes.
    pub(crate) fn crash(&self, random: &mut Random) {
        for database in self.content().databases.values_mut() {
            let mut undo = std::mem::take(&mut database.undo);
            let kept = random.below(undo.len() as u32 + 1) as usize;
            undo.drain(kept..).rev().for_each(|change| drop(database.set(change)));
        }
    }

    pub(crate) fn drop_sidecars(&self) {
        self.content().sidecars.clear();
    }

    /// Removes a random value from each database, or flips one of its bits.
    pub(crate) fn damage(&self, random: &mut Random) {
        for Database { values, .. } in self.content().databases.values_mut() {
            let key = values.keys().nth(random.below(values.len() as u32) as usize).cloned();
            let Some((key, mut value)) = key.and_then(|key| values.remove_entry(&key)) else { continue };
            if random.one_in(2) {
                let at = random.below(value.len() as u32) as usize;
                value[at] ^= 1;
                values.insert(key, value);
            }
        }
    }
}

impl Folder for SimFolder {
    fn tables(&self) -> Vec<u32> {
        self.content().databases.keys().copied().collect()
    }

    fn open(&self, number: u32) -> Result<Arc<dyn Table>, TableError> {
        self.content().databases.entry(number).or_default();
        Ok(Arc::new(SimTable { folder: self.clone(), number, is_discarded: AtomicBool::new(false) }))
    }

    fn delete(&self, number: u32) {
        self.content().databases.remove(&number);
    }

    fn read_sidecar(&self, name: &str) -> Vec<u8> {
        self.content().sidecars.get(name).cloned().unwrap_or_default()
    }

    fn write_sidecar(&self, name: &str, bytes: &[u8]) {
        self.content().sidecars.insert(name.to_owned(), bytes.to_vec());
    }

    fn append_sidecar(&self, name: &str, bytes: &[u8]) {
        self.content().sidecars.entry(name.to_owned()).or_default().extend_from_slice(bytes);
    }
}

#[derive(Debug)]
struct SimTable {
    folder: SimFolder,
    number: u32,
    is_discarded: AtomicBool,
}

impl SimTable {
    fn write(&self, work: impl FnOnce(&mut Database)) -> Result<(), TableError> {
        let mut content = self.folder.content();
        if let Some(left) = &mut content.remaining_writes {
            *left = left.checked_sub(1).ok_or_else(|| TableError::Write("simulated".to_owned()))?;
        }
        work(content.databases.entry(self.number).or_default());
        Ok(())
    }

    fn change(&self, key: &[u8], value: Option<Vec<u8>>) -> Result<(), TableError> {
        self.write(|database| {
            let undo = database.set((key.to_vec(), value));
            database.undo.push(undo);
        })
    }
}

impl Table for SimTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        Ok(self.folder.content().databases.get(&self.number).and_then(|found| found.values.get(key).cloned()))
    }

    fn put(&self, key: &[u8], value: Vec<u8>) -> Result<(), TableError> {
        self.change(key, Some(value))
    }

    fn remove(&self, key: &[u8]) -> Result<(), TableError> {
        self.change(key, None)
    }

    fn sync(&self) -> Result<(), TableError> {
        self.write(|database| database.undo.clear())
    }

    fn disk_bytes(&self) -> u64 {
        let content = self.folder.content();
        let values = content.databases.get(&self.number).into_iter().flat_map(|found| found.values.values());
        values.map(|value| value.len() as u64).sum()
    }

    fn discard(&self) {
        self.is_discarded.store(true, Ordering::Relaxed);
    }
}

impl Drop for SimTable {
    fn drop(&mut self) {
        if *self.is_discarded.get_mut() {
            self.folder.delete(self.number);
        }
    }
}
