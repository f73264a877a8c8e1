//! Shared fixtures for testing the tools on real directories, with stores that the journal wrote and the
//! tests then damage.

mod backup;
mod check;
mod probe;
mod salvage;
mod sharing;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::rebuild::DurabilityWaiter;
use crate::{
    Batch, Commit, Deletion, Id, Journal, KeyedChange, MessagePlacement, NewMessage, OpenOptions, OwnerId,
    Prepare, Recovered, RecoveredMessage, Store, StoreError, UnitId, Watch,
};

/// The minimum segment size, so that each test uses several segments.
const SEGMENT_BYTES: u64 = 64 << 10;

/// A store in a temporary directory.
struct Rig {
    folder: tempfile::TempDir,
    waiter: Arc<DurabilityWaiter>,
    journal: Option<Box<Journal>>,
    clock_ms: u64,
    live: Vec<MessagePlacement>,
    count: u64,
    /// Whether compaction runs. If not, records stay where they were written.
    is_compaction_enabled: bool,
    turns: u64,
}

impl Rig {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut rig = Self {
            folder,
            waiter: Arc::default(),
            journal: None,
            clock_ms: 0,
            live: Vec::new(),
            count: 0,
            is_compaction_enabled: false,
            turns: 0,
        };
        rig.open();
        rig
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn data_directory(&self) -> PathBuf {
        self.path("data")
    }

    fn open(&mut self) {
        let (journal, waiter, _) = open(&self.data_directory()).unwrap();
        (self.journal, self.waiter) = (Some(journal), waiter);
    }

    /// Runs one iteration of the core's loop, and waits until its batch is durable.
    fn turn<T>(&mut self, work: impl FnOnce(&mut Batch) -> T) -> T {
        let journal = self.journal.as_mut().unwrap();
        let mut batch = journal.begin();
        let live = &mut self.live;
        let mut compact = |batch: &mut Batch| {
            journal.compact(batch, &mut |moved| {
                // A message that is about to be deleted is not in `live`, so it keeps its old location.
                let tracked = live.iter_mut().find(|stored| stored.id == moved.id);
                tracked.map(|stored| stored.place = moved.to).is_some()
            });
        };
        // Alternate between compacting before and after the batch's other records.
        let first = self.is_compaction_enabled && self.turns.is_multiple_of(2);
        if first {
            compact(&mut batch);
        }
        let result = work(&mut batch);
        if self.is_compaction_enabled && !first {
            compact(&mut batch);
        }
        self.turns += 1;
        let position = journal.submit(batch);
        self.waiter.wait(position).unwrap();
        result
    }

    /// Puts `count` messages outside any unit.
    fn put(&mut self, count: u64) {
        let first = self.count;
        self.count += count;
        let live = self.turn(|batch| {
            (first..first + count).map(|n| batch.message(message(n, None))).collect::<Vec<_>>()
        });
        self.live.extend(live);
    }

    /// Writes messages, keys, and committed, prepared and open units across more than two segments.
    fn run_workload(&mut self) {
        for round in 0..6 {
            self.put(8);
            let n = self.count;
            self.count += 2;
            let (unit, written) = self.turn(|batch| {
                let unit = batch.new_unit();
                batch.keyed(Some(unit), set(&format!("unit {round}"), "of a unit"));
                batch.keyed(None, set("plain", &format!("round {round}")));
                (unit, [n, n + 1].map(|n| batch.message(message(n, Some(unit)))))
            });
            let killed: Vec<MessagePlacement> = self.live.drain(..3).collect();
            self.turn(|batch| {
                let mut commit = Commit { unit: Some(unit), ..Commit::default() };
                killed.iter().for_each(|stored| commit.delete(stored.id, stored.place));
                commit.set("commit", format!("round {round}"));
                commit.remove(format!("unit {}", round - 1).into_bytes());
                batch.commit(commit);
            });
            self.live.extend(written);
        }
        let (n, victim) = (self.count, self.live[0]);
        self.count += 2;
        self.turn(|batch| {
            let unit = batch.new_unit();
            batch.message(message(n, Some(unit)));
            batch.keyed(Some(unit), set("prepared", "when committed"));
            let deletions = vec![Deletion { id: victim.id, place: victim.place }];
            batch.prepare(Prepare { unit, kills: deletions, note: Bytes::from_static(b"xid") });
            let open = batch.new_unit();
            batch.message(message(n + 1, Some(open)));
        });
    }

    /// Puts and deletes messages until compaction has moved records and segments have been recycled.
    fn churn(&mut self) {
        self.is_compaction_enabled = true;
        for round in 0..400 {
            self.put(10);
            // Keep one message in ten, and two that share the body of a deleted one.
            let from = self.live.len() - 10;
            let referrers = sharing::share(self, self.live[from], 2);
            self.live.extend(referrers);
            let killed: Vec<MessagePlacement> = self.live.drain(from..from + 9).collect();
            self.turn(|batch| {
                let mut commit = Commit::default();
                killed.iter().for_each(|stored| commit.delete(stored.id, stored.place));
                commit.set("round", round.to_string());
                batch.commit(commit);
            });
            if round % 5 == 4 {
                self.checkpoint();
            }
            let stat = self.journal.as_ref().unwrap().stat();
            if stat.moved_bytes > 20_000 && stat.recycled > 1 {
                return;
            }
        }
        panic!("nothing was moved: {:?}", self.journal.as_ref().unwrap().stat());
    }

    /// Puts a message whose body ends in a body file.
    fn put_with_body_file(&mut self) {
        let file = self.journal.as_ref().unwrap().body_files().write(&[7; 5000]).unwrap();
        let n = self.count;
        self.count += 1;
        let body = Bytes::from([vec![1; 100], vec![7; 5000]].concat());
        let stored =
            self.turn(|batch| batch.message(NewMessage { body, file: Some(file), ..message(n, None) }));
        self.live.push(stored);
    }

    /// Forces a checkpoint. It writes a record first, because no checkpoint is taken if the last one covers
    /// everything.
    fn checkpoint(&mut self) {
        let before = self.journal.as_ref().unwrap().stat().checkpoints;
        self.turn(|batch| batch.keyed(None, KeyedChange { key: b"nothing".to_vec(), value: None }));
        self.maintain_until("a checkpoint", |rig| rig.journal.as_ref().unwrap().stat().checkpoints > before);
    }

    fn maintain_until(&mut self, label: &str, is_done: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(60);
        let mut turns = 0_u32;
        while !is_done(self) {
            assert!(Instant::now() < deadline, "timed out waiting for {label} after {turns} turns");
            turns += 1;
            self.clock_ms += 100_000;
            self.journal.as_mut().unwrap().maintain(self.clock_ms);
            std::thread::yield_now();
            std::fs::metadata(self.folder.path()).unwrap();
        }
    }

    fn close(&mut self) {
        self.journal.take().unwrap().close().unwrap();
    }

    /// Returns a live message to damage. It is in a sealed segment that holds more than three live messages.
    fn message_to_corrupt(&self) -> MessagePlacement {
        let newest = self.live.last().unwrap().place.segment;
        let sealed: Vec<_> = self.live.iter().filter(|s| s.place.segment < newest).collect();
        **sealed
            .iter()
            .find(|s| sealed.iter().filter(|o| o.place.segment == s.place.segment).count() > 3)
            .unwrap()
    }

    fn stop(&mut self, killed: bool) {
        if killed {
            self.kill();
        } else {
            self.close();
        }
    }

    /// Drops the journal without closing it, as if the process were killed.
    fn kill(&mut self) {
        drop(self.journal.take());
    }
}

fn open(directory: &Path) -> Result<(Box<Journal>, Arc<DurabilityWaiter>, Recovered), StoreError> {
    let waiter = Arc::<DurabilityWaiter>::default();
    let options = OpenOptions {
        index: false,
        segment_bytes: SEGMENT_BYTES,
        ..OpenOptions::new(directory, Arc::clone(&waiter) as Arc<dyn Watch>)
    };
    let (journal, recovered) = Journal::open(options)?;
    Ok((Box::new(journal), waiter, recovered))
}

fn message(n: u64, unit: Option<UnitId>) -> NewMessage {
    NewMessage {
        unit,
        owner: OwnerId(n % 3),
        order: None,
        priority: (n % 10) as u8,
        persistent: true,
        expiry_ms: 0,
        tags: [n, n * 7],
        envelope: Bytes::from(format!("envelope {n}")),
        body: Bytes::from(vec![n as u8; 1500 + (n as usize * 37) % 900]),
        file: None,
    }
}

fn set(key: &str, value: &str) -> KeyedChange {
    KeyedChange { key: key.into(), value: Some(Bytes::copy_from_slice(value.as_bytes())) }
}

/// The contents of a store, with a checksum of every body.
#[derive(Debug, PartialEq, Eq)]
struct StoreContents {
    keyed: Vec<(Vec<u8>, Bytes)>,
    /// The messages by order key, which a salvage preserves.
    messages: BTreeMap<u64, String>,
    prepared: Vec<Prepared>,
    ids: Vec<Id>,
}

/// The note, messages, key changes and number of pending deletions of a prepared unit.
type Prepared = (Bytes, BTreeMap<u64, String>, Vec<KeyedChange>, usize);

/// Returns the contents of a store, by opening a copy of its directory.
fn load_contents(directory: &Path) -> Result<StoreContents, StoreError> {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    copy(directory, &data);
    let (journal, _, recovered) = open(&data)?;
    read(&journal, &recovered)
}

fn read(journal: &Journal, recovered: &Recovered) -> Result<StoreContents, StoreError> {
    let read = |messages: &[RecoveredMessage]| {
        messages
            .iter()
            .map(|m| {
                let record = journal.body(m.id, m.place).read()?;
                let numbers = format!("{:?} {} {:?} {} ", m.owner, m.priority, m.tags, m.body_length);
                let body = crc32fast::hash(&record.body);
                Ok((m.order, format!("{numbers} {:?} {body:08x}", record.envelope)))
            })
            .collect::<Result<BTreeMap<_, _>, StoreError>>()
    };
    let mut prepared = Vec::new();
    for unit in &recovered.prepared {
        prepared.push((unit.note.clone(), read(&unit.messages)?, unit.changes.clone(), unit.kills.len()));
    }
    Ok(StoreContents {
        keyed: recovered.keyed.clone(),
        messages: read(&recovered.messages)?,
        prepared,
        ids: recovered.messages.iter().map(|m| m.id).collect(),
    })
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Flips one bit in a file.
fn flip_bit(path: &Path, offset: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[offset] ^= 0x10;
    std::fs::write(path, bytes).unwrap();
}

/// Returns the paths of a data directory's segments, in ascending order.
fn segments(data: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(data.join("journal")).unwrap().map(|entry| entry.unwrap().path());
    let mut found: Vec<_> = entries.filter(|path| path.extension().is_some_and(|e| e == "seg")).collect();
    found.sort();
    found
}
