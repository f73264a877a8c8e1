//! Tests with corrupted stores: flipped bytes, and files that are missing, truncated, doubled or from another
//! store. Each store must be rejected with the location of the damage, or hold all acknowledged data. Data
//! must never be lost silently.

use super::*;
use crate::files::Files;
use crate::{Commit, Id, KeyedChange, Prepare};

/// The contents of a store, including all bodies.
#[derive(Debug, PartialEq, Eq)]
struct Content {
    keyed: Vec<(Vec<u8>, Bytes)>,
    /// Each message's id and body. The body is `None` if reading it reports damage.
    messages: Vec<(Id, Option<Bytes>)>,
    prepared: usize,
}

/// Builds a small store that was opened twice, with a sealed segment, a body file, and prepared and open
/// units.
fn small_store() -> Rig {
    let mut rig = Rig::new();
    let first: Vec<MessagePlacement> = (0..5).map(|number| rig.put(100 * number)).collect();
    let body = Bytes::from(vec![b'l'; 3000]);
    let file = rig.journal().body_files().write(&body[1000..]).unwrap();
    rig.write(|batch| batch.message(NewMessage { body, file: Some(file), ..message(0) }));
    rig.write(|batch| {
        let unit = batch.new_unit();
        batch.message(NewMessage { unit: Some(unit), ..message(50) });
        let change = KeyedChange { key: b"of the unit".to_vec(), value: Some(Bytes::from_static(b"v")) };
        batch.keyed(Some(unit), change);
        let deletions = vec![Deletion { id: first[0].id, place: first[0].place }];
        batch.prepare(Prepare { unit, kills: deletions, note: Bytes::from_static(b"note") });
    });
    rig.journal.take().unwrap().close().unwrap();
    rig.open().unwrap();
    rig.put(700);
    rig.delete(&first[1]);
    rig.write(|batch| {
        let mut commit = Commit { unit: Some(batch.new_unit()), ..Commit::default() };
        batch.message(NewMessage { unit: commit.unit, ..message(60) });
        commit.set("key", "value");
        commit.set("other", "value");
        batch.commit(commit);
        let unit = batch.new_unit();
        batch.message(NewMessage { unit: Some(unit), ..message(40) });
    });
    rig.journal().run_idle_work_inline();
    rig.journal = None;
    rig.files.kill();
    rig
}

fn content(files: SimFiles) -> Result<Content, StoreError> {
    files.kill();
    let mut rig = Rig::on(files);
    let recovered = rig.open()?;
    let journal = rig.journal();
    let read = |m: &crate::RecoveredMessage| match journal.body(m.id, m.place).read() {
        Ok(record) => Some(record.body),
        Err(StoreError::Damaged { .. } | StoreError::NotThere { .. }) => None,
        Err(error) => panic!("{error}"),
    };
    let messages = recovered.messages.iter().map(|m| (m.id, read(m))).collect();
    Ok(Content { keyed: recovered.keyed.clone(), messages, prepared: recovered.prepared.len() })
}

/// Returns `true` if `got` equals `expected`, except for bodies that are reported as damaged.
fn has_no_silent_loss(got: &Content, expected: &Content) -> bool {
    got.keyed == expected.keyed
        && got.prepared == expected.prepared
        && got.messages.len() == expected.messages.len()
        && got.messages.iter().zip(&expected.messages).all(|((id, body), (expected_id, expected_body))| {
            id == expected_id && (body.is_none() || body == expected_body)
        })
}

fn all_files(files: &SimFiles) -> Vec<String> {
    let list_paths = |directory: &str| {
        let names = Files::list(files, directory).unwrap();
        names.into_iter().map(|name| format!("{directory}/{name}")).collect::<Vec<_>>()
    };
    let mut paths = vec!["format".to_owned(), "checkpoint".to_owned()];
    paths.extend(list_paths("journal"));
    paths.extend(list_paths("bodies"));
    paths
}

fn identifies_damaged_file(error: &StoreError) -> bool {
    let text = error.to_string();
    matches!(error, StoreError::Damaged { .. } | StoreError::Format { .. })
        && ["checkpoint", "format", ".seg", "bodies/"]
            .iter()
            .any(|part| text.contains(part) || text.contains("data directory"))
}

#[suite::long]
#[test]
fn flipped_bytes_are_reported_or_harmless() {
    let rig = small_store();
    let expected = content(rig.files.fork(0)).unwrap();
    let (mut refused, mut reported, mut harmless) = (0, 0, 0);
    for path in all_files(&rig.files) {
        let bytes = rig.files.content(&path).unwrap();
        for (at, byte) in bytes.iter().enumerate() {
            // Zeros are mostly padding or unwritten space, so test only a sample of them.
            if *byte == 0 && at % 61 != 0 {
                continue;
            }
            let files = rig.files.fork(at as u64);
            files.flip_bits(&path, at, 1 << (at % 8));
            match content(files) {
                Err(error) => {
                    assert!(identifies_damaged_file(&error), "{path} at {at}: {error}");
                    refused += 1;
                }
                Ok(got) if got == expected => harmless += 1,
                Ok(got) => {
                    assert!(has_no_silent_loss(&got, &expected), "{path} at {at}: {got:?}");
                    reported += 1;
                }
            }
        }
    }
    println!("refused {refused}, reported on read {reported}, harmless {harmless}");
    assert!(refused > 1000 && reported > 1000, "refused {refused}, reported {reported}");
}

#[test]
fn missing_or_resized_files_lose_nothing_silently() {
    let rig = small_store();
    let expected = content(rig.files.fork(0)).unwrap();
    for path in all_files(&rig.files) {
        let bytes = rig.files.content(&path).unwrap();
        let check = |files: SimFiles, case: &str| match content(files) {
            Err(error) => assert!(identifies_damaged_file(&error), "{path} {case}: {error}"),
            Ok(got) => assert!(has_no_silent_loss(&got, &expected), "{path} {case}: {got:?}"),
        };
        let files = rig.files.fork(1);
        Files::remove(&files, &path).unwrap();
        check(files, "missing");
        let files = rig.files.fork(1);
        files.set_content(&path, [bytes.as_slice(), &bytes].concat());
        check(files, "doubled");
        // Truncation is undetectable unless a later group records the data as synced (see "Reading a store"
        // in disk-format.md). Therefore truncate the last segment only after its sync marker.
        let last = rig.headers(2).iter().map(|h| h.end().offset as usize).max().unwrap_or(0);
        for length in (0..bytes.len()).step_by(487).chain([1, 4095, 4096, 4097]) {
            if length >= bytes.len() || (path.ends_with("00000002.seg") && length < last) {
                continue;
            }
            let files = rig.files.fork(1);
            files.truncate(&path, length);
            check(files, &format!("truncated to {length}"));
        }
    }
}

#[test]
fn foreign_files_are_rejected_or_harmless() {
    let (rig, mut other) = (small_store(), Rig::new());
    let expected = content(rig.files.fork(0)).unwrap();
    for number in 0..9 {
        other.put(200 * number);
    }
    other.journal.take().unwrap().close().unwrap();
    other.open().unwrap();
    other.put(10);
    other.journal().run_idle_work_inline();
    for path in all_files(&rig.files).iter().filter(|path| !path.starts_with("bodies")) {
        let Some(foreign) = other.files.content(path) else { continue };
        let files = rig.files.fork(1);
        files.set_content(path, foreign);
        match content(files) {
            Err(error) => assert!(identifies_damaged_file(&error), "{path}: {error}"),
            Ok(got) => assert!(has_no_silent_loss(&got, &expected), "{path}: {got:?}"),
        }
    }
}

/// Simulates a partial file-by-file copy of a running store, made without a snapshot.
#[test]
fn partial_copy_is_rejected_or_complete() {
    let rig = small_store();
    let expected = content(rig.files.fork(0)).unwrap();
    let paths = all_files(&rig.files);
    for kept in 0..1u32 << paths.len().min(8) {
        let files = rig.files.fork(u64::from(kept));
        for (index, path) in paths.iter().enumerate().take(8) {
            if kept & 1 << index == 0 {
                Files::remove(&files, path).unwrap();
            }
        }
        let has_journal = Files::list(&files, "journal").unwrap().iter().any(|name| name.ends_with(".seg"));
        match content(files) {
            Err(error) => assert!(identifies_damaged_file(&error), "{kept:b}: {error}"),
            // A directory with no segments, and at most a checkpoint, counts as empty.
            Ok(got) if got.messages.is_empty() => assert!(!has_journal, "{kept:b}: {got:?}"),
            Ok(got) => assert!(has_no_silent_loss(&got, &expected), "{kept:b}: {got:?}"),
        }
    }
}
