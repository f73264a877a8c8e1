//! Reference counts for body files. Messages without a body file use no memory here.

use std::collections::HashMap;

use crate::Location;
use crate::bodies::BodyFile;
use crate::planted::{Bug, is_injected};

#[derive(Debug, Default)]
pub(super) struct Bodies {
    in_use: HashMap<u64, UsedFile>,
    by_location: HashMap<(u32, u32), Reference>,
    /// The total size of the files that counted messages use.
    counted_bytes: u64,
    dead: Vec<BodyFile>,
    /// The files of the messages that the latest batch deleted or moved, by old location. A caller that
    /// retrieved such a message reads its body after the batch is submitted.
    recently_released: HashMap<(u32, u32), BodyFile>,
}

#[derive(Debug)]
struct UsedFile {
    file: BodyFile,
    /// The number of live records that refer to the file.
    users: u32,
    /// The number of those that belong to a counted owner.
    counted_users: u32,
}

#[derive(Debug, Clone, Copy)]
struct Reference {
    number: u64,
    is_counted: bool,
}

fn key(location: Location) -> (u32, u32) {
    (location.segment, location.record)
}

impl Bodies {
    /// Records that the message at `location` refers to `file`.
    pub(super) fn add_reference(&mut self, location: Location, file: &BodyFile, is_counted: bool) {
        file.guard.mark_referenced();
        let number = file.reference.number;
        let unused = || UsedFile { file: file.clone(), users: 0, counted_users: 0 };
        let used = self.in_use.entry(number).or_insert_with(unused);
        if is_counted && used.counted_users == 0 {
            self.counted_bytes += file.length();
        }
        used.users += 1;
        used.counted_users += u32::from(is_counted);
        self.by_location.insert(key(location), Reference { number, is_counted });
    }

    /// Records that the message at `location` was deleted.
    pub(super) fn remove_reference(&mut self, location: Location) {
        let Some(Reference { number, is_counted }) = self.by_location.remove(&key(location)) else { return };
        let Some(used) = self.in_use.get_mut(&number) else { return };
        self.recently_released.insert(key(location), used.file.clone());
        used.users -= 1;
        used.counted_users -= u32::from(is_counted);
        if is_counted && used.counted_users == 0 {
            self.counted_bytes -= used.file.length();
        }
        if used.users == 0
            && let Some(UsedFile { file, .. }) = self.in_use.remove(&number)
        {
            if is_injected(Bug::BodyUnlinkedEarly) {
                file.remove();
            }
            file.guard.mark_released();
            self.dead.push(file);
        }
    }

    pub(super) fn move_reference(&mut self, from: Location, to: Location) {
        if let Some(reference) = self.by_location.remove(&key(from)) {
            if let Some(file) = self.get(reference.number) {
                self.recently_released.insert(key(from), file);
            }
            self.by_location.insert(key(to), reference);
        }
    }

    pub(super) fn by_location(&self, location: Location) -> Option<BodyFile> {
        let current = self.by_location.get(&key(location)).and_then(|reference| self.get(reference.number));
        current.or_else(|| self.recently_released.get(&key(location)).cloned())
    }

    /// Drops the references kept for the previous batch's deleted and moved messages.
    pub(super) fn clear_recently_released(&mut self) {
        self.recently_released.clear();
    }

    pub(super) fn get(&self, number: u64) -> Option<BodyFile> {
        self.in_use.get(&number).map(|used| used.file.clone())
    }

    /// Returns the size of the files that became unused since the last checkpoint.
    pub(super) fn dead_bytes(&self) -> u64 {
        self.dead.iter().map(BodyFile::length).sum()
    }

    pub(super) fn counted_bytes(&self) -> u64 {
        self.counted_bytes
    }

    /// Takes the list of files that became unused, omitting those that a newer message has reused.
    pub(super) fn take_dead(&mut self) -> Vec<BodyFile> {
        let dead = std::mem::take(&mut self.dead);
        dead.into_iter().filter(|file| !self.in_use.contains_key(&file.reference.number)).collect()
    }

    pub(super) fn stats(&self) -> (u64, u64) {
        (self.in_use.len() as u64, self.in_use.values().map(|used| used.file.length()).sum())
    }

    pub(super) fn all(&self) -> Vec<BodyFile> {
        self.in_use.values().map(|used| used.file.clone()).collect()
    }
}
