//! An in-memory mirror for tests, with a primary and one replica. It simulates lost responses and cancelled
//! replication waits from a seed, and failovers.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;

use super::{Change, FileEntry, Head, Mirror, MirrorError, Receipt, State, Step};
use crate::files::sim::Random;

#[derive(Debug)]
pub(crate) struct MemMirror(Mutex<Servers>);

#[derive(Debug)]
struct Servers {
    primary: Database,
    replica: Database,
    random: Random,
    has_faults: bool,
    /// The number of calls left before the database becomes unreachable.
    remaining_calls: Option<u32>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Database {
    head: Head,
    files: BTreeMap<u64, (FileEntry, Vec<Bytes>)>,
}

impl MemMirror {
    pub(crate) fn new(seed: u64, state: State) -> Self {
        let primary =
            Database { head: Head { store: seed, state, ..Head::default() }, ..Database::default() };
        let (replica, random) = (primary.clone(), Random::new(seed));
        Self(Mutex::new(Servers { primary, replica, random, has_faults: false, remaining_calls: None }))
    }

    /// Makes some writes end with an unknown outcome.
    pub(crate) fn set_faults(&self, has_faults: bool) {
        self.lock().has_faults = has_faults;
    }

    /// Makes the database unreachable after this many calls. The last call is applied, but its response is
    /// lost.
    pub(crate) fn set_call_limit(&self, calls: Option<u32>) {
        self.lock().remaining_calls = calls;
    }

    /// Promotes the replica, which loses the commits that were never replicated.
    pub(crate) fn fail_over(&self) {
        let servers = &mut *self.lock();
        servers.primary = servers.replica.clone();
    }

    pub(crate) fn backup(&self) -> Database {
        self.lock().primary.clone()
    }

    pub(crate) fn restore(&self, backup: Database) {
        self.lock().replica = backup;
        self.fail_over();
    }

    fn lock(&self) -> MutexGuard<'_, Servers> {
        self.0.lock().unwrap()
    }

    fn query<T>(&self, query: impl FnOnce(&mut Servers) -> Result<T, MirrorError>) -> Result<T, MirrorError> {
        let servers = &mut *self.lock();
        if servers.remaining_calls == Some(0) {
            return Err(MirrorError::Unusable("the call limit was reached".to_owned()));
        }
        servers.remaining_calls = servers.remaining_calls.map(|calls| calls - 1);
        let result = query(servers);
        if servers.remaining_calls == Some(0) { Err(connection_lost()) } else { result }
    }

    fn write<T>(&self, write: impl FnOnce(&mut Database) -> T) -> Result<T, MirrorError> {
        self.query(|servers| {
            let fault = if servers.has_faults { servers.random.below(12) } else { u32::MAX };
            if fault == 0 {
                return Err(connection_lost());
            }
            let result = write(&mut servers.primary);
            match fault {
                1 => return Err(connection_lost()),
                2 => return Err(MirrorError::Unconfirmed("the wait was cancelled".to_owned())),
                _ => servers.replica = servers.primary.clone(),
            }
            if fault == 3 { Err(connection_lost()) } else { Ok(result) }
        })
    }
}

fn connection_lost() -> MirrorError {
    MirrorError::Unavailable("the connection was lost".to_owned())
}

impl Database {
    fn apply(&mut self, id: u64, change: Change) {
        if let Change::Create { path } | Change::Rename { path } = &change {
            assert!(self.files.values().all(|(entry, _)| entry.path != *path), "{path} exists");
        }
        match change {
            Change::Create { path } => {
                let entry = FileEntry { id, path, length: 0, checksum: super::EMPTY_CHECKSUM };
                assert!(self.files.insert(id, (entry, Vec::new())).is_none(), "id {id} is used again");
            }
            Change::Append { offset, bytes, checksum } => {
                let (entry, extents) = self.files.get_mut(&id).unwrap();
                assert_eq!(entry.length, offset);
                (entry.length, entry.checksum) = (offset + bytes.len() as u64, checksum);
                extents.push(bytes);
            }
            Change::Rename { path } => self.files.get_mut(&id).unwrap().0.path = path,
            Change::Remove => drop(self.files.remove(&id).unwrap()),
        }
    }
}

impl Mirror for MemMirror {
    fn head(&self) -> Result<Head, MirrorError> {
        self.query(|servers| Ok(servers.primary.head.clone()))
    }

    fn list(&self) -> Result<(Head, Vec<FileEntry>), MirrorError> {
        self.query(|Servers { primary, .. }| {
            Ok((primary.head.clone(), primary.files.values().map(|(entry, _)| entry.clone()).collect()))
        })
    }

    fn read(&self, file: u64, offset: u64, length: u64) -> Result<Vec<u8>, MirrorError> {
        self.query(|servers| {
            let content = servers.primary.files.get(&file).map(|(_, extents)| extents.concat());
            Ok(content.map_or(Vec::new(), |content| content[offset as usize..][..length as usize].to_vec()))
        })
    }

    fn take(&self, seen: &Head, holder: u64) -> Result<Option<Head>, MirrorError> {
        self.write(|Database { head, .. }| {
            if head.holder != Some(holder) {
                if (head.epoch, head.seq, head.state) != (seen.epoch, seen.seq, seen.state) {
                    return None;
                }
                (head.epoch, head.holder) = (head.epoch + 1, Some(holder));
            }
            Some(head.clone())
        })
    }

    fn append(&self, step: &Step, while_in_flight: &mut dyn FnMut()) -> Result<Receipt, MirrorError> {
        if step.seq.is_multiple_of(2) {
            while_in_flight();
        }
        self.write(|database| {
            let head = &mut database.head;
            let is_next = step.seq == head.seq + 1;
            if (head.epoch, head.holder) != (step.epoch, Some(step.holder))
                || !(is_next || step.seq == head.seq)
            {
                return Receipt::Fenced;
            }
            head.seq = step.seq;
            if is_next && !step.changes.is_empty() {
                head.changed = step.seq;
                step.changes.iter().for_each(|(id, change)| database.apply(*id, change.clone()));
            }
            Receipt::Applied { hand_over: false }
        })
    }

    fn release(&self, holder: u64) -> Result<(), MirrorError> {
        self.write(|Database { head, .. }| head.holder = head.holder.filter(|current| *current != holder))
    }

    fn set_state(&self, seen: &Head, state: State) -> Result<bool, MirrorError> {
        self.write(|Database { head, .. }| {
            let is_current = (head.store, head.epoch) == (seen.store, seen.epoch);
            head.state = if is_current { state } else { head.state };
            is_current
        })
    }
}
