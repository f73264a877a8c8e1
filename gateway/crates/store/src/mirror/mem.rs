//! An in-memory mirror for tests, with a primary and one replica. It simulates lost responses and cancelled
//! replication waits from a seed, failovers, and a former primary that still responds.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;

use super::history::journal_end;
use super::{
    Change, Epoch, FileEntry, Head, History, Mirror, MirrorError, Proof, Receipt, State, Step, StepId,
    Withdrawal,
};
use crate::files::sim::Random;

#[derive(Debug)]
pub(crate) struct MemMirror(Mutex<Servers>);

#[derive(Debug)]
struct Servers {
    primary: Database,
    replica: Database,
    /// A former primary that responds to some calls, and the number of calls for which it stays reachable. It
    /// has no replica, so it confirms nothing.
    stale: Option<(Database, u32)>,
    random: Random,
    has_faults: bool,
    store_format: u32,
    /// The number of calls left before the database becomes unreachable.
    remaining_calls: Option<u32>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Database {
    head: Head,
    epochs: Vec<Epoch>,
    files: BTreeMap<u64, (FileEntry, Vec<Bytes>)>,
}

impl MemMirror {
    pub(crate) fn new(seed: u64, state: State) -> Self {
        let head = Head { store: seed, state, ..Head::default() };
        let primary = Database { head, epochs: vec![Epoch::default()], files: BTreeMap::new() };
        let (replica, random) = (primary.clone(), Random::new(seed));
        Self(Mutex::new(Servers {
            primary,
            replica,
            stale: None,
            random,
            has_faults: false,
            store_format: crate::format::VERSION,
            remaining_calls: None,
        }))
    }

    /// Makes some writes end with an unknown outcome.
    pub(crate) fn set_faults(&self, has_faults: bool) {
        self.lock().has_faults = has_faults;
    }

    pub(crate) fn set_store_format(&self, version: u32) {
        self.lock().store_format = version;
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

    /// Lets a former primary respond to about half of the next `calls` calls.
    pub(crate) fn start_stale_primary(&self, database: Database, calls: u32) {
        self.lock().stale = Some((database, calls));
    }

    pub(crate) fn stop_stale_primary(&self) {
        self.lock().stale = None;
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

    fn read_database<T>(&self, read: impl FnOnce(&Database) -> T) -> Result<T, MirrorError> {
        self.query(|servers| {
            Ok(match servers.pick_stale() {
                Some(stale) => read(stale),
                None => read(&servers.primary),
            })
        })
    }

    fn write<T>(&self, write: impl FnOnce(&mut Database) -> T) -> Result<T, MirrorError> {
        self.query(|servers| {
            if let Some(stale) = servers.pick_stale() {
                write(stale);
                return Err(MirrorError::Unavailable("waiting for a replica".to_owned()));
            }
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

impl Servers {
    /// Returns the former primary if it gets the next call.
    fn pick_stale(&mut self) -> Option<&mut Database> {
        let (stale, calls) = self.stale.as_mut().filter(|(_, calls)| *calls > 0)?;
        *calls -= 1;
        self.random.one_in(2).then_some(stale)
    }
}

fn connection_lost() -> MirrorError {
    MirrorError::Unavailable("the connection was lost".to_owned())
}

impl Database {
    pub(crate) fn seq(&self) -> u64 {
        self.head.seq
    }

    pub(crate) fn journal_end(&self) -> crate::Location {
        journal_end(&self.entries())
    }

    fn entries(&self) -> Vec<FileEntry> {
        self.files.values().map(|(entry, _)| entry.clone()).collect()
    }

    fn record(&mut self, last: StepId) {
        let journal_start = self.journal_end();
        match self.epochs.last_mut().filter(|epoch| epoch.last.holder == last.holder) {
            Some(epoch) => epoch.last = last,
            None => self.epochs.push(Epoch { last, journal_start }),
        }
        self.head.seq = last.seq;
    }

    fn append(&mut self, step: &Step) -> Receipt {
        let is_next = step.seq == self.head.seq + 1;
        if (self.head.epoch, self.head.holder) != (step.epoch, Some(step.holder))
            || self.head.state == State::RolledBack
            || !(is_next || step.seq == self.head.seq)
        {
            return Receipt::Fenced;
        }
        self.record(StepId::new(step.seq, step.epoch, step.holder));
        if is_next && !step.changes.is_empty() {
            self.head.changed = step.seq;
            step.changes.iter().for_each(|(id, change)| self.apply(*id, change.clone()));
        }
        Receipt::Applied { hand_over: false }
    }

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
    fn store_format(&self) -> u32 {
        self.lock().store_format
    }

    fn head(&self) -> Result<Head, MirrorError> {
        self.read_database(|database| database.head.clone())
    }

    fn list(&self) -> Result<(Head, Vec<FileEntry>), MirrorError> {
        self.read_database(|database| (database.head.clone(), database.entries()))
    }

    fn read(&self, file: u64, offset: u64, length: u64) -> Result<Vec<u8>, MirrorError> {
        self.read_database(|database| {
            let content = database.files.get(&file).map_or(Vec::new(), |(_, extents)| extents.concat());
            let rest = content.get(offset as usize..).unwrap_or_default();
            rest[..rest.len().min(length as usize)].to_vec()
        })
    }

    fn history(&self, since: u64, proof: Proof) -> Result<History, MirrorError> {
        let read = |database: &Database| {
            let epochs = database.epochs.iter().filter(|epoch| epoch.last.seq >= since).copied().collect();
            History::new(database.head.clone(), epochs, "the database".to_owned())
        };
        if proof == Proof::Visible { self.read_database(read) } else { self.write(|database| read(database)) }
    }

    fn extend_history(&self, seen: &Head, steps: &[StepId]) -> Result<bool, MirrorError> {
        self.write(|database| {
            if (database.head.epoch, database.head.seq) != (seen.epoch, seen.seq) {
                return false;
            }
            steps.iter().for_each(|step| database.record(*step));
            let epoch = steps.iter().map(|step| step.epoch).fold(seen.epoch, u64::max) + 1;
            let head = &mut database.head;
            (head.state, head.epoch, head.holder, head.changed) = (State::Importing, epoch, None, head.seq);
            true
        })
    }

    fn withdraw(&self, step: &Step) -> Result<Withdrawal, MirrorError> {
        let (content, changes): (Vec<_>, Vec<_>) =
            step.changes.iter().cloned().partition(|(_, change)| matches!(change, Change::Append { .. }));
        self.write(|database| {
            let receipt = database.append(&Step { changes, ..step.clone() });
            let is_stored = |(id, change): &(u64, Change)| {
                let length = database.files.get(id).map_or(0, |(entry, _)| entry.length);
                matches!(change, Change::Append { offset, .. } if length > *offset)
            };
            if content.iter().any(is_stored) {
                Withdrawal::TooLate(receipt)
            } else {
                Withdrawal::Withdrawn(receipt)
            }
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
        self.write(|database| database.append(step))
    }

    fn release(&self, holder: u64) -> Result<(), MirrorError> {
        self.write(|Database { head, .. }| head.holder = head.holder.filter(|current| *current != holder))
    }

    fn set_state(&self, seen: &Head, state: State) -> Result<bool, MirrorError> {
        self.write(|Database { head, .. }| {
            let is_current = (head.store, head.epoch) == (seen.store, seen.epoch)
                && (state != State::RolledBack || head.seq == seen.seq);
            head.state = if is_current { state } else { head.state };
            is_current
        })
    }
}
