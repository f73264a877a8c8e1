//! Reference counts for body files. Messages without a body file use no memory here.

use std::collections::HashMap;

use crate::Location;
use crate::bodies::BodyFile;
use crate::planted::{Bug, is_injected};

#[derive(Debug, Default)]
pub(super) struct Bodies {
    /// The files by number, each with the count of live records that refer to it.
    ref_counts: HashMap<u64, (BodyFile, u32)>,
    by_location: HashMap<(u32, u32), u64>,
    dead: Vec<BodyFile>,
    /// The files of the messages that the latest batch deleted or moved, by old location. A caller that
    /// retrieved such a message reads its body after the batch is submitted.
    recently_released: HashMap<(u32, u32), BodyFile>,
}

fn key(location: Location) -> (u32, u32) {
    (location.segment, location.record)
}

impl Bodies {
    /// Records that the message at `location` refers to `file`.
    pub(super) fn add_reference(&mut self, location: Location, file: &BodyFile) {
        file.guard.mark_referenced();
        self.ref_counts.entry(file.reference.number).or_insert_with(|| (file.clone(), 0)).1 += 1;
        self.by_location.insert(key(location), file.reference.number);
    }

    /// Records that the message at `location` was deleted.
    pub(super) fn remove_reference(&mut self, location: Location) {
        let Some(number) = self.by_location.remove(&key(location)) else { return };
        if let Some((file, _)) = self.ref_counts.get(&number) {
            self.recently_released.insert(key(location), file.clone());
        }
        if let Some((_, uses)) = self.ref_counts.get_mut(&number) {
            *uses -= 1;
            if *uses == 0
                && let Some((file, _)) = self.ref_counts.remove(&number)
            {
                if is_injected(Bug::BodyUnlinkedEarly) {
                    file.remove();
                }
                file.guard.mark_released();
                self.dead.push(file);
            }
        }
    }

    pub(super) fn move_reference(&mut self, from: Location, to: Location) {
        if let Some(number) = self.by_location.remove(&key(from)) {
            if let Some((file, _)) = self.ref_counts.get(&number) {
                self.recently_released.insert(key(from), file.clone());
            }
            self.by_location.insert(key(to), number);
        }
    }

    pub(super) fn by_location(&self, location: Location) -> Option<BodyFile> {
        let current = self
            .by_location
            .get(&key(location))
            .and_then(|number| self.ref_counts.get(number))
            .map(|(file, _)| file);
        current.or_else(|| self.recently_released.get(&key(location))).cloned()
    }

    /// Drops the references kept for the previous batch's deleted and moved messages.
    pub(super) fn clear_recently_released(&mut self) {
        self.recently_released.clear();
    }

    pub(super) fn get(&self, number: u64) -> Option<BodyFile> {
        self.ref_counts.get(&number).map(|(file, _)| file.clone())
    }

    pub(super) fn has_dead(&self) -> bool {
        !self.dead.is_empty()
    }

    /// Takes the list of files that became unused, omitting those that a newer message has reused.
    pub(super) fn take_dead(&mut self) -> Vec<BodyFile> {
        let dead = std::mem::take(&mut self.dead);
        dead.into_iter().filter(|file| !self.ref_counts.contains_key(&file.reference.number)).collect()
    }

    pub(super) fn stats(&self) -> (u64, u64) {
        (self.ref_counts.len() as u64, self.ref_counts.values().map(|(file, _)| file.reference.length).sum())
    }

    pub(super) fn all(&self) -> Vec<BodyFile> {
        self.ref_counts.values().map(|(file, _)| file.clone()).collect()
    }
}
