//! Tests that the derived index never changes a result, whatever happens to its directory
//! (store.md#the-queue-index).

use std::path::Path;

use super::*;
use crate::{Id, Lookup, OwnerId, RecoveredMessage, Summary, UnitId};

fn open(directory: &Path) -> (Box<Journal>, Recovered) {
    let (journal, recovered) =
        Journal::open(OpenOptions::new(directory, Arc::new(RecordingWatch::default()))).unwrap();
    (Box::new(journal), recovered)
}

fn copy(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Opens the store with an index for owners 1 to 9, and waits until the index is ready.
fn open_indexed(directory: &Path) -> (Box<Journal>, Recovered) {
    let options = OpenOptions::new(directory, Arc::new(RecordingWatch::default()));
    let (mut journal, recovered) = Journal::open_indexed(options, 1..=9).unwrap();
    while !journal.queue_index().unwrap().is_ready() {
        std::thread::yield_now();
    }
    (Box::new(journal), recovered)
}

/// Adds messages for each owner, offloads all owners and closes the store. Returns all messages by owner.
fn add_and_offload(directory: &Path) -> Vec<Vec<RecoveredMessage>> {
    let (mut journal, _) = open_indexed(directory);
    let mut batch = journal.begin();
    for number in 0..450 {
        batch.message(NewMessage { owner: OwnerId(1 + number % 9), ..message(10) });
    }
    journal.submit(batch);
    let offload = |owner| {
        let (messages, mut summary) = (journal.entries(owner).read().unwrap(), Summary::EMPTY);
        messages.iter().for_each(|message| summary.add(message));
        journal.queue_index().unwrap().offloaded(owner, summary);
        messages
    };
    let all = (1..=9).map(OwnerId).map(offload).collect();
    journal.close().unwrap();
    all
}

/// Opens the store, and checks that every message is either recovered or counted in a summary, and can be
/// loaded. Returns whether sled served the startup and all loads.
fn check_start(directory: &Path, expected: &[Vec<RecoveredMessage>]) -> bool {
    let (mut journal, recovered) = open_indexed(directory);
    let mut index = journal.queue_index().unwrap();
    let summarized: u64 = index.take_summaries().iter().map(|(_, summary)| summary.messages).sum();
    assert_eq!(summarized as usize + recovered.messages.len(), expected.concat().len());
    let mut is_from_sled = index.stat().was_reused && recovered.messages.is_empty();
    for (owner, expected) in (1..).zip(expected) {
        match index.load(OwnerId(owner)).and_then(Lookup::read) {
            Some(candidates) => assert_eq!(index.resolve(candidates), *expected),
            None => is_from_sled = false,
        }
    }
    is_from_sled
}

#[test]
fn missing_foreign_or_newer_index_is_rebuilt() {
    let [directory, older, other] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let index = directory.path().join("index");
    let first = add_and_offload(directory.path());
    copy(directory.path(), older.path());
    let expected = add_and_offload(directory.path());
    add_and_offload(other.path());
    assert!(check_start(directory.path(), &expected));
    copy(&index, &older.path().join("index"));
    assert!(!check_start(older.path(), &first), "newer");
    copy(&other.path().join("index"), &index);
    assert!(!check_start(directory.path(), &expected), "foreign");
    std::fs::remove_dir_all(&index).unwrap();
    std::fs::write(&index, "a file in its place").unwrap();
    assert!(!check_start(directory.path(), &expected), "missing");
    let expected = add_and_offload(directory.path());
    assert!(check_start(directory.path(), &expected));
}

#[test]
fn index_rebuild_does_not_load_messages() {
    let directory = tempfile::tempdir().unwrap();
    let expected = add_and_offload(directory.path());
    std::fs::remove_dir_all(directory.path().join("index")).unwrap();
    let (mut journal, recovered) = open_indexed(directory.path());
    let mut index = journal.queue_index().unwrap();
    assert_eq!((recovered.messages.len(), index.take_summaries().len()), (0, 9));
    assert_eq!((index.stat().was_reused, index.stat().rebuilds), (false, 1));
    journal.close().unwrap();
    assert!(check_start(directory.path(), &expected), "the next start reuses it");
}

#[test]
fn stale_index_preserves_prepared_deletions() {
    let [directory, older] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let index = directory.path().join("index");
    let locked = add_and_offload(directory.path())[0][0];
    copy(&index, older.path());
    let (mut journal, _) = open_indexed(directory.path());
    journal.queue_index().unwrap().load(locked.owner);
    let mut batch = journal.begin();
    let (unit, deletions) = (batch.new_unit(), vec![Deletion { id: locked.id, place: locked.place }]);
    batch.prepare(crate::Prepare { unit, kills: deletions.clone(), note: Bytes::new() });
    journal.submit(batch);
    journal.close().unwrap();
    copy(older.path(), &index);
    assert_eq!(open_indexed(directory.path()).1.prepared[0].kills, deletions);
}

#[test]
fn damaged_sled_files_lose_nothing() {
    let [original, directory] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    add_and_offload(original.path());
    let expected = add_and_offload(original.path());
    let mut random = crate::files::sim::Random::new(1);
    for _ in 0..24 {
        copy(original.path(), directory.path());
        let entries =
            |folder| std::fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path());
        let mut files: Vec<_> =
            entries(directory.path().join("index")).flat_map(entries).filter(|path| path.is_file()).collect();
        files.sort();
        let file = &files[random.below(files.len() as u32) as usize];
        let mut bytes = std::fs::read(file).unwrap();
        let written: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        let at = written[random.below(written.len() as u32) as usize];
        match random.below(3) {
            0 => bytes.truncate(at),
            1 => bytes[at] ^= 0x10,
            _ => bytes[at..].iter_mut().take(300).for_each(|byte| *byte = 0xFF),
        }
        std::fs::write(file, bytes).unwrap();
        check_start(directory.path(), &expected);
    }
}

#[test]
fn scratch_index_is_cleared_on_restart() {
    let directory = tempfile::tempdir().unwrap();
    let (journal, _) = open(directory.path());
    let cold = journal.cold_index().unwrap();
    let (one, two) = (OwnerId(1), OwnerId(2));
    assert_eq!(cold.get(one, 1), None);
    assert!(cold.put(one, 0, b"entries") && cold.put(one, 0, b"newer") && cold.put(two, 0, b""));
    assert!(cold.put(one, 1, b" part"));
    assert_eq!(cold.get(one, 2), Some(b"newer part".to_vec()));
    assert_eq!((cold.get(one, 1), cold.get(two, 1)), (Some(b"newer".to_vec()), Some(Vec::new())));
    assert_eq!(cold.get(two, 2), None, "a part is missing");
    cold.remove(one, 2);
    assert_eq!(cold.get(one, 1), None);
    journal.close().unwrap();
    assert!(!cold.put(one, 0, b"late"), "a put fails after close, so the caller keeps the entries");
    let (journal, _) = open(directory.path());
    let cold = journal.cold_index().unwrap();
    assert_eq!((cold.get(one, 1), cold.get(two, 1)), (None, None));
}

/// Covers interleaved owners, written and unwritten batches, and committed and open units.
#[test]
fn reads_queue_entries_from_journal() {
    let mut rig = Rig::new();
    let make_message = |owner: u64, unit| NewMessage { owner: OwnerId(owner), unit, ..message(3000) };
    let mut expected = Vec::new();
    for number in 0..60 {
        let stored = rig.write(|batch| batch.message(make_message(number % 3, None)));
        if number % 3 == 1 {
            expected.push(stored);
        }
    }
    let dead = expected.remove(4);
    rig.delete(&dead);
    let committed = rig.submit(|batch| {
        batch.message(make_message(1, Some(UnitId(Id::new(1, 999)))));
        let unit = batch.new_unit();
        let stored = batch.message(make_message(1, Some(unit)));
        batch.commit(Commit { unit: Some(unit), ..Commit::default() });
        stored
    });
    expected.push(committed);
    let entries = rig.journal().entries(OwnerId(1)).read().unwrap();
    let ids = |entries: &[RecoveredMessage]| entries.iter().map(|e| e.id).collect::<Vec<_>>();
    assert_eq!(ids(&entries), expected.iter().map(|w| w.id).collect::<Vec<_>>());
    assert!(entries.iter().zip(&expected).all(|(entry, expected)| entry.place == expected.place));
    rig.journal().process_jobs_inline();
    assert_eq!(rig.journal().entries(OwnerId(1)).read().unwrap(), entries, "after the batch is written");
}
