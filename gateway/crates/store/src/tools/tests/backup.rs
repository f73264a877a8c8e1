//! Tests that backup and restore either preserve everything or fail with a clear error.

use super::super::manifest::{self, Manifest};
use super::super::restore::write;
use super::super::snapshot::Snapshot;
use super::super::{backup, check, restore, stat};
use super::*;
use crate::files::sim::SimFiles;

fn restore_and_load(rig: &Rig, from: &Path, name: &str) -> Result<StoreContents, StoreError> {
    let to = rig.path(name);
    restore(from, &to)?;
    load_contents(&to)
}

#[test]
fn backup_of_stopped_store_restores_everything() {
    for killed in [false, true] {
        let mut rig = Rig::new();
        rig.run_workload();
        rig.put_with_body_file();
        rig.checkpoint();
        rig.run_workload();
        rig.stop(killed);
        let expected = load_contents(&rig.data_directory()).unwrap();
        let to = rig.path("backup");
        let report = backup(&rig.data_directory(), &to, false, 1_000).unwrap();
        assert_eq!((report.time_ms, report.files_kept), (1_000, 0));
        assert_eq!(restore_and_load(&rig, &to, "again").unwrap(), expected);
        let (_journal, _, recovered) = open(&rig.path("again")).unwrap();
        assert!(recovered.restored, "the first start must take a new identity");
        // The backup passes a check, and reports its creation time.
        assert_eq!(check(&to).unwrap().findings, []);
        let stat = stat(&to).unwrap();
        assert_eq!((stat.backup_ms, stat.keys), (Some(1_000), expected.keyed.len() as u64));
    }
}

pub(super) fn snapshot(rig: &mut Rig) -> Snapshot {
    let ticket = rig.journal.as_mut().unwrap().snapshot();
    let data = rig.data_directory();
    let waiting = std::thread::spawn(move || Snapshot::from_ticket(ticket, &data, 5));
    rig.maintain_until("the snapshot", |_| waiting.is_finished());
    waiting.join().unwrap().unwrap()
}

/// Returns the store's current contents. This restarts the store.
fn current_contents(rig: &mut Rig) -> StoreContents {
    rig.kill();
    let contents = load_contents(&rig.data_directory()).unwrap();
    rig.open();
    contents
}

#[test]
fn snapshot_is_unaffected_by_later_writes() {
    let mut rig = Rig::new();
    rig.run_workload();
    rig.put_with_body_file();
    let expected = current_contents(&mut rig);
    let snapshot = snapshot(&mut rig);
    // Before the copy runs, delete all committed messages. This empties the segments that the snapshot refers
    // to, and makes its body file obsolete.
    let dead: Vec<MessagePlacement> = std::mem::take(&mut rig.live);
    rig.turn(|batch| {
        let mut commit = Commit::default();
        dead.iter().for_each(|stored| commit.delete(stored.id, stored.place));
        batch.commit(commit);
    });
    rig.run_workload();
    rig.checkpoint();
    rig.put(1);
    rig.checkpoint();
    let to = rig.path("backup");
    snapshot.copy_to(&to, false).unwrap();
    assert_eq!(restore_and_load(&rig, &to, "again").unwrap(), expected);
}

#[test]
fn incremental_backup_copies_only_new_files() {
    let mut rig = Rig::new();
    rig.run_workload();
    rig.put_with_body_file();
    let to = rig.path("backup");
    let first = snapshot(&mut rig).copy_to(&to, true).unwrap();
    assert_eq!((first.files_kept, first.removed), (0, 0));
    rig.put(20);
    let second = snapshot(&mut rig).copy_to(&to, true).unwrap();
    assert!(
        second.files_kept >= 2 && second.bytes_kept > 60_000,
        "a sealed segment and the body: {second:?}"
    );
    assert!(second.removed >= 2, "the old checkpoint, and the segment that was not full: {second:?}");
    let expected = current_contents(&mut rig);
    assert_eq!(restore_and_load(&rig, &to, "again").unwrap(), expected);
    // Only files in the new manifest remain.
    let manifest = Manifest::load(&to).unwrap().unwrap();
    let mut listed: Vec<_> = manifest.files.iter().map(|file| to.join(&file.backup_path)).collect();
    listed.push(to.join(manifest::NAME));
    for directory in [to.clone(), to.join("journal"), to.join("bodies")] {
        for entry in std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            assert!(entry.is_dir() || listed.contains(&entry), "{}", entry.display());
        }
    }
}

/// Writes the files of a simulated disk to a real directory.
fn dump(files: &SimFiles, to: &Path) {
    use crate::files::Files;
    for directory in ["", "journal", "bodies"] {
        std::fs::create_dir_all(to.join(directory)).unwrap();
        for name in files.list(directory).unwrap_or_default() {
            let path = if directory.is_empty() { name } else { format!("{directory}/{name}") };
            if let Some(content) = files.content(&path) {
                std::fs::write(to.join(&path), content).unwrap();
            }
        }
    }
}

#[test]
fn incremental_backup_is_atomic() {
    let mut rig = Rig::new();
    rig.run_workload();
    let old = current_contents(&mut rig);
    let disk = SimFiles::new(1);
    snapshot(&mut rig).copy_into(&disk, None).unwrap();
    rig.run_workload();
    rig.put_with_body_file();
    let new = current_contents(&mut rig);
    let second = snapshot(&mut rig);
    let target = rig.path("backup");
    dump(&disk, &target);
    let earlier = Manifest::load(&target).unwrap().unwrap();
    let (mut old_count, mut new_count) = (0, 0);
    let seeds = crate::tests::count(3, 1);
    for operations in 0.. {
        for seed in 0..seeds {
            let disk = disk.fork(seed as u64 + 10);
            disk.set_crash_after(Some(operations));
            let outcome = second.copy_into(&disk, Some(&earlier));
            let done = !disk.has_crashed();
            disk.set_crash_after(None);
            disk.power_loss();
            std::fs::remove_dir_all(&target).unwrap();
            dump(&disk, &target);
            let found = restore_and_load(&rig, &target, "again").unwrap();
            std::fs::remove_dir_all(rig.path("again")).unwrap();
            old_count += usize::from(found == old);
            new_count += usize::from(found == new);
            assert!(found == new || (found == old && outcome.is_err()), "after {operations}, seed {seed}");
            if done {
                assert!(
                    outcome.is_ok() && old_count >= 7 * seeds && new_count > seeds,
                    "{old_count} {new_count}"
                );
                return;
            }
        }
    }
}

#[test]
fn interrupted_first_backup_is_rejected() {
    let mut rig = Rig::new();
    rig.run_workload();
    let snapshot = snapshot(&mut rig);
    let expected = current_contents(&mut rig);
    for operations in 0.. {
        let disk = SimFiles::new(operations.into());
        disk.set_crash_after(Some(operations));
        let outcome = snapshot.copy_into(&disk, None);
        let done = !disk.has_crashed();
        disk.set_crash_after(None);
        disk.power_loss();
        let target = rig.path(&format!("backup {operations}"));
        dump(&disk, &target);
        match restore_and_load(&rig, &target, &format!("again {operations}")) {
            Ok(found) => assert_eq!(found, expected),
            Err(error) => {
                assert!(outcome.is_err() && error.to_string().contains("unfinished"), "{error}");
                // The partial backup must not be accepted as a store, or as an earlier backup.
                if target.join("journal").read_dir().unwrap().next().is_some() {
                    assert!(open(&target).is_err());
                }
                let empty = target.read_dir().unwrap().all(|entry| entry.unwrap().path().is_dir());
                assert!(snapshot.copy_to(&target, false).is_err() || empty);
            }
        }
        if done {
            assert!(outcome.is_ok() && operations > 10);
            return;
        }
    }
}

#[test]
fn interrupted_restore_cannot_be_opened() {
    let mut rig = Rig::new();
    rig.run_workload();
    rig.put_with_body_file();
    rig.close();
    let expected = load_contents(&rig.data_directory()).unwrap();
    let from = rig.path("backup");
    backup(&rig.data_directory(), &from, false, 1).unwrap();
    let source = super::super::source::Source::new(&from).unwrap();
    for power_is_lost in [false, true] {
        for operations in 0.. {
            let disk = SimFiles::new(operations.into());
            disk.set_crash_after(Some(operations));
            let outcome = write(&source, source.manifest().unwrap(), &disk);
            let done = !disk.has_crashed();
            disk.set_crash_after(None);
            if power_is_lost {
                disk.power_loss();
            }
            let target = rig.path(&format!("again {operations} {power_is_lost}"));
            dump(&disk, &target);
            let has_files = target.read_dir().unwrap().any(|entry| entry.unwrap().path().is_file());
            match load_contents(&target) {
                Ok(found) if has_files => assert_eq!(found, expected, "{operations}"),
                // The restore was interrupted before it created any file.
                Ok(_) => assert!(operations < 10 && outcome.is_err()),
                Err(error) => {
                    assert!(outcome.is_err() && error.to_string().contains("version"), "{error}");
                    let found = check(&target).unwrap();
                    assert!(
                        found.is_damaged() && found.findings[0].what.contains("interrupted"),
                        "{found:?}"
                    );
                    let error = restore(&from, &target).unwrap_err().to_string();
                    assert!(error.contains("interrupted") || error.contains("not empty"), "{error}");
                }
            }
            if done {
                assert!(outcome.is_ok() && operations > 10);
                break;
            }
        }
    }
}

#[test]
fn restore_detects_corruption_before_writing() {
    let mut rig = Rig::new();
    rig.run_workload();
    rig.put_with_body_file();
    rig.close();
    let to = rig.path("backup");
    backup(&rig.data_directory(), &to, false, 1).unwrap();
    let manifest = Manifest::load(&to).unwrap().unwrap();
    for file in &manifest.files {
        let path = to.join(&file.backup_path);
        let bytes = std::fs::read(&path).unwrap();
        flip_bit(&path, bytes.len() / 2);
        let error = restore(&to, &rig.path("again")).unwrap_err();
        assert!(error.to_string().contains(&path.display().to_string()), "{error}");
        assert!(!rig.path("again").exists());
        assert!(check(&to).unwrap().is_damaged());
        std::fs::write(&path, bytes).unwrap();
    }
    flip_bit(&to.join(manifest::NAME), 40);
    let error = restore(&to, &rig.path("again")).unwrap_err();
    assert!(error.to_string().contains("does not verify"), "{error}");
}

#[test]
fn backup_of_damaged_store_fails() {
    let mut rig = Rig::new();
    rig.run_workload();
    let snapshot = snapshot(&mut rig);
    let location = rig.message_to_corrupt().place;
    let segment = rig.data_directory().join(super::super::segment::segment_path(location.segment));
    flip_bit(&segment, location.offset as usize + 100);
    let error = snapshot.copy_to(&rig.path("backup"), false).unwrap_err();
    let StoreError::Damaged { path, offset, .. } = &error else { panic!("{error}") };
    assert_eq!(*path, segment.display().to_string());
    assert!((*offset..*offset + 20_000).contains(&u64::from(location.offset)), "{error}");
    rig.close();
    assert!(backup(&rig.data_directory(), &rig.path("other"), false, 1).is_err());
}

#[test]
fn rejects_invalid_sources_and_targets() {
    let mut rig = Rig::new();
    rig.run_workload();
    let busy = backup(&rig.data_directory(), &rig.path("busy"), false, 1).unwrap_err();
    assert!(matches!(busy, StoreError::InUse { .. }), "{busy}");
    rig.close();
    let assert_rejected = |to: &Path, incremental, expected_text: &str| {
        let error = backup(&rig.data_directory(), to, incremental, 1).unwrap_err();
        assert!(error.to_string().contains(expected_text), "{error}");
    };
    assert_rejected(&rig.data_directory().join("backup"), false, "inside the data directory");
    assert_rejected(&rig.data_directory(), true, "inside the data directory");
    let full = rig.path("full");
    std::fs::create_dir(&full).unwrap();
    std::fs::write(full.join("x"), "x").unwrap();
    assert_rejected(&full, false, "not empty");
    assert_rejected(&full, true, "no finished backup");
    let to = rig.path("backup");
    backup(&rig.data_directory(), &to, false, 1).unwrap();
    assert_rejected(&to, false, "--incremental");
    assert!(restore(&to, &full).unwrap_err().to_string().contains("not empty"));
    assert!(
        restore(&rig.data_directory(), &rig.path("new")).unwrap_err().to_string().contains("not a backup")
    );
    assert!(backup(&to, &rig.path("new"), false, 1).unwrap_err().to_string().contains("already a backup"));
}
