//! Tests that `salvage` saves exactly the readable data and reports the rest.

use super::super::segment::segment_path;
use super::super::{SalvageReport, backup, check, restore, salvage};
use super::*;

fn sample() -> Rig {
    let mut rig = Rig::new();
    rig.run_workload();
    rig.put_with_body_file();
    rig.checkpoint();
    rig.run_workload();
    rig
}

/// Runs a salvage, and returns its report and the contents of the new store.
pub(super) fn salvage_and_load(rig: &Rig) -> (SalvageReport, StoreContents) {
    let to = rig.path("saved");
    let report = salvage(&rig.data_directory(), &to).unwrap();
    let contents = load_contents(&to).unwrap();
    let (_journal, _, recovered) = open(&to).unwrap();
    assert!(recovered.restored);
    let all = contents.messages.len() + contents.prepared.iter().map(|p| p.1.len()).sum::<usize>();
    assert_eq!(report.saved.len(), all);
    let json = std::fs::read_to_string(to.join("salvage.json")).unwrap();
    assert!(json.contains("\"saved\": [") && json.contains("\"doubtful\": ["));
    (report, contents)
}

/// Returns `true` if the contents are equal except for message ids.
pub(super) fn eq_ignoring_ids(a: &StoreContents, b: &StoreContents) -> bool {
    (&a.keyed, &a.messages, &a.prepared) == (&b.keyed, &b.messages, &b.prepared)
}

#[test]
fn intact_store_is_saved_with_new_ids() {
    let mut rig = sample();
    rig.kill();
    let expected = load_contents(&rig.data_directory()).unwrap();
    let (report, found) = salvage_and_load(&rig);
    assert!(eq_ignoring_ids(&found, &expected));
    assert!(report.lost.is_empty() && report.doubtful.is_empty(), "{report:?}");
    assert!(found.ids.iter().min() > expected.ids.iter().max());
    assert!(!rig.path("saved.unfinished").exists());
}

#[test]
fn missing_checkpoint_loses_nothing() {
    let mut rig = sample();
    rig.kill();
    let expected = load_contents(&rig.data_directory()).unwrap();
    std::fs::remove_file(rig.data_directory().join("checkpoint")).unwrap();
    let (report, found) = salvage_and_load(&rig);
    assert!(eq_ignoring_ids(&found, &expected));
    assert!(report.lost.is_empty() && report.doubtful.is_empty(), "{report:?}");
    assert!(report.notes[0].contains("checkpoint"));
}

#[test]
fn missing_segment_loses_only_its_messages() {
    let mut rig = sample();
    rig.close();
    let expected = load_contents(&rig.data_directory()).unwrap();
    let number = rig.message_to_corrupt().place.segment;
    std::fs::remove_file(rig.data_directory().join(segment_path(number))).unwrap();
    let (report, found) = salvage_and_load(&rig);
    let mut rest = expected.messages.clone();
    let affected: Vec<u64> = rig.live.iter().filter(|s| s.place.segment == number).map(|s| s.order).collect();
    assert!(affected.len() > 3);
    rest.retain(|order, _| !affected.contains(order));
    assert_eq!(found.messages, rest);
    assert_eq!((report.lost.len(), report.doubtful.len()), (1, 0), "{:?}", report.lost);
    assert!(report.lost[0].what.contains("missing"));
}

#[test]
fn damaged_range_is_skipped_and_reported() {
    for footer in [true, false] {
        let mut rig = sample();
        rig.close();
        let expected = load_contents(&rig.data_directory()).unwrap();
        let number = rig.message_to_corrupt().place.segment;
        let path = rig.data_directory().join(segment_path(number));
        let original = std::fs::read(&path).unwrap();
        let mut bytes = original.clone();
        let destroyed = 20_000..45_000;
        bytes[destroyed.clone()].fill(0xa5);
        if !footer {
            let end = bytes.len();
            bytes[end - 10] ^= 1;
        }
        std::fs::write(&path, &bytes).unwrap();
        let (report, found) = salvage_and_load(&rig);
        let lost: Vec<u64> =
            expected.messages.keys().filter(|o| !found.messages.contains_key(o)).copied().collect();
        assert!(lost.len() > 1);
        assert!(found.messages.iter().all(|(order, content)| expected.messages.get(order) == Some(content)));
        assert_eq!(found.prepared, expected.prepared);
        // With a footer to locate the records, only those that overlap the damage are lost.
        let touched = |s: &MessagePlacement| {
            let begin = s.place.offset as usize;
            let length = u32::from_le_bytes(record_length_bytes(&original, begin)) as usize;
            s.place.segment == number && begin < destroyed.end && begin + length > destroyed.start
        };
        let affected: Vec<u64> =
            rig.live.iter().filter(|s| s.place.segment == number && touched(s)).map(|s| s.order).collect();
        assert!(affected.iter().all(|order| lost.contains(order)));
        if footer {
            assert_eq!(lost, affected);
            let reported: Vec<u64> = report.lost.iter().flat_map(|l| &l.ids).map(|id| id.as_u64()).collect();
            assert_eq!(reported, affected);
        }
        assert!(report.doubtful.is_empty(), "the checkpoint determines which records are live");
    }
}

/// Returns the length field of the record at offset `at`.
fn record_length_bytes(segment: &[u8], at: usize) -> [u8; 4] {
    segment[at..at + 4].try_into().unwrap()
}

#[test]
fn possibly_deleted_messages_are_flagged() {
    let mut rig = sample();
    // After the checkpoint, put and delete a message. The deletion record is then corrupted.
    rig.put(2);
    let [kept, deleted] = [rig.live[rig.live.len() - 2], rig.live[rig.live.len() - 1]];
    let key = rig.turn(|batch| {
        let mut commit = Commit::default();
        commit.delete(deleted.id, deleted.place);
        commit.set("last", "with the end");
        batch.commit(commit);
        batch.ops().len()
    });
    assert_eq!(key, 1);
    rig.put(1);
    rig.kill();
    let expected = load_contents(&rig.data_directory()).unwrap();
    let needle = b"with the end";
    let find = |path: &PathBuf| {
        let bytes = std::fs::read(path).unwrap();
        bytes.windows(needle.len()).position(|window| window == needle)
    };
    let (path, at) =
        segments(&rig.data_directory()).iter().find_map(|path| Some((path.clone(), find(path)?))).unwrap();
    flip_bit(&path, at);
    assert!(load_contents(&rig.data_directory()).is_err(), "startup must fail on the damage");
    let (report, found) = salvage_and_load(&rig);
    assert_eq!(report.lost.len(), 1, "{:?}", report.lost);
    assert!(found.messages.contains_key(&deleted.order) && !expected.messages.contains_key(&deleted.order));
    let doubtful: Vec<u64> = report.doubtful.iter().map(|doubt| doubt.id.as_u64()).collect();
    assert!(doubtful.contains(&deleted.id.as_u64()) && doubtful.contains(&kept.id.as_u64()));
    let last = rig.live.last().unwrap();
    assert!(!doubtful.contains(&last.id.as_u64()), "it was put after the damaged range");
    // The open units may have been committed in the damaged range.
    let undecided = report.doubtful.iter().filter(|doubt| doubt.why.contains("never committed")).count();
    let mut rest = found.messages;
    rest.remove(&deleted.order);
    rest.retain(|order, content| undecided == 0 || expected.messages.get(order) == Some(content));
    assert_eq!(rest, expected.messages);
    assert_eq!(found.ids.len(), expected.ids.len() + 1 + undecided);
}

#[test]
fn body_is_not_mistaken_for_records() {
    let mut rig = Rig::new();
    rig.put(3);
    // A message whose body contains encoded records for a key that was never set.
    let mut image = Vec::new();
    crate::format::record::write_keyed(&mut image, None, &set("forged", "value"));
    let body = Bytes::from(image.repeat(20));
    let stored = rig.turn(|batch| {
        let stored = batch.message(NewMessage { body, ..message(90, None) });
        batch.message(message(91, None));
        stored
    });
    rig.put(3);
    rig.checkpoint();
    rig.kill();
    let path = rig.data_directory().join(segment_path(stored.place.segment));
    // Corrupt the record's length, so that the reader must search for the next record.
    let offset = stored.place.offset as usize;
    flip_bit(&path, offset);
    flip_bit(&path, offset + 1);
    let (report, found) = salvage_and_load(&rig);
    assert!(found.keyed.is_empty());
    assert_eq!(report.lost.len(), 1);
    // The next record is found, because only it gives the correct record count.
    let orders: Vec<u64> = found.messages.keys().copied().collect();
    assert!(!orders.contains(&stored.order));
    assert_eq!(orders.len(), 7);
}

#[test]
fn tools_handle_compacted_store() {
    let mut rig = Rig::new();
    rig.run_workload();
    rig.churn();
    rig.put(3);
    rig.kill();
    let expected = load_contents(&rig.data_directory()).unwrap();
    assert_eq!(check(&rig.data_directory()).unwrap().findings, []);
    let to = rig.path("backup");
    backup(&rig.data_directory(), &to, false, 1).unwrap();
    restore(&to, &rig.path("again")).unwrap();
    assert_eq!(load_contents(&rig.path("again")).unwrap(), expected);
    let (report, found) = salvage_and_load(&rig);
    assert!(eq_ignoring_ids(&found, &expected));
    assert!(report.lost.is_empty() && report.doubtful.is_empty(), "{report:?}");
    check_all_segment_removals(&rig, &expected);
}

/// Salvages without the checkpoint, and checks that nothing is lost. Messages whose deletion was in a removed
/// segment may reappear, but must be reported as doubtful.
fn check_salvage_without_checkpoint(rig: &Rig, expected: &StoreContents) {
    let _ = std::fs::remove_dir_all(rig.path("saved"));
    let _ = std::fs::remove_file(rig.data_directory().join("checkpoint"));
    let (report, found) = salvage_and_load(rig);
    let doubtful: Vec<u64> = report.doubtful.iter().map(|doubt| doubt.id.as_u64()).collect();
    for (order, content) in &expected.messages {
        let saved = found.messages.get(order);
        // A decided unit may be saved as still prepared. The store's user then has to resolve it again.
        let saved = saved.or_else(|| found.prepared.iter().find_map(|unit| unit.1.get(order)));
        assert_eq!(saved, Some(content), "message {order} is missing");
        assert!(
            found.messages.contains_key(order) || doubtful.contains(order),
            "{order} is not reported as doubtful"
        );
    }
    for (order, _) in found.messages.iter().filter(|(order, _)| !expected.messages.contains_key(order)) {
        assert!(doubtful.contains(order), "message {order} reappeared, but is not reported as doubtful");
    }
    for pair in &expected.keyed {
        let changes = || found.prepared.iter().flat_map(|unit| &unit.2);
        let is_pending =
            changes().any(|change| change.key == pair.0 && change.value.as_ref() == Some(&pair.1));
        let key = String::from_utf8_lossy(&pair.0);
        assert!(found.keyed.contains(pair) || is_pending, "{key:?} is missing or outdated");
    }
    for unit in &expected.prepared {
        assert!(found.prepared.contains(unit), "{unit:?}");
    }
    for unit in found.prepared.iter().filter(|unit| !expected.prepared.contains(unit)) {
        assert!(unit.1.keys().all(|order| doubtful.contains(order)), "{unit:?}");
    }
    assert!(report.lost.is_empty(), "{:?}", report.lost);
}

/// Returns the segments without live records, which are the only ones that a running store may remove.
fn removable_segments(rig: &Rig) -> Vec<PathBuf> {
    let source = super::super::source::Source::new(&rig.data_directory()).unwrap();
    let survey = super::super::survey::scan_store(&source, Default::default()).unwrap();
    let live: std::collections::HashSet<u32> = survey.contents.live_records().into_keys().collect();
    let newest = *survey.segments.keys().last().unwrap();
    let dead = survey.segments.keys().filter(|number| **number < newest && !live.contains(number));
    dead.map(|number| rig.data_directory().join(segment_path(*number))).collect()
}

/// Salvages without the checkpoint for every subset of the removable segments. Returns the number of segments
/// that were varied.
fn check_all_segment_removals(rig: &Rig, expected: &StoreContents) -> usize {
    let mut files: Vec<(PathBuf, Vec<u8>)> = removable_segments(rig)
        .into_iter()
        .map(|path| (path.clone(), std::fs::read(path).unwrap()))
        .collect();
    // Each additional segment doubles the running time.
    files.truncate(crate::tests::count(5, 4));
    for dropped in 0..1_u32 << files.len() {
        for (number, (path, bytes)) in files.iter().enumerate() {
            if dropped & 1 << number == 0 {
                std::fs::write(path, bytes).unwrap();
            } else {
                std::fs::remove_file(path).unwrap();
            }
        }
        check_salvage_without_checkpoint(rig, expected);
        for (path, bytes) in &files {
            std::fs::write(path, bytes).unwrap();
        }
    }
    files.len()
}

#[test]
fn units_survive_missing_checkpoint_and_segments() {
    let mut rig = Rig::new();
    rig.run_workload();
    // Create units that commit or back out in a later segment than they begin in, and one that commits after
    // a restart.
    let begin = |rig: &mut Rig, name: &str, prepared: bool| {
        let n = rig.count;
        rig.count += 1;
        rig.turn(|batch| {
            let unit = batch.new_unit();
            let stored = batch.message(message(n, Some(unit)));
            batch.keyed(Some(unit), set(name, "of a unit"));
            if prepared {
                let note = Bytes::copy_from_slice(name.as_bytes());
                batch.prepare(Prepare { unit, kills: Vec::new(), note });
            }
            (unit, stored)
        })
    };
    let end = |rig: &mut Rig, (unit, stored): (UnitId, MessagePlacement), commits: bool| {
        rig.turn(|batch| match commits {
            true => batch.commit(Commit { unit: Some(unit), ..Commit::default() }),
            false => batch.back_out(unit, vec![Deletion { id: stored.id, place: stored.place }]),
        });
    };
    // Fills segments with messages that are deleted immediately.
    let fill = |rig: &mut Rig| {
        for _ in 0..3 {
            rig.put(20);
            let from = rig.live.len() - 20;
            let deleted: Vec<MessagePlacement> = rig.live.drain(from..).collect();
            rig.turn(|batch| {
                let mut commit = Commit::default();
                deleted.iter().for_each(|stored| commit.delete(stored.id, stored.place));
                commit.set("filled", "again");
                batch.commit(commit);
            });
        }
    };
    let committed = begin(&mut rig, "committed", false);
    let backed_out = begin(&mut rig, "backed out", false);
    begin(&mut rig, "cut off", false);
    begin(&mut rig, "in doubt", true);
    let later = begin(&mut rig, "prepared", true);
    fill(&mut rig);
    end(&mut rig, committed, true);
    end(&mut rig, backed_out, false);
    fill(&mut rig);
    rig.put(2);
    rig.kill();
    rig.open();
    fill(&mut rig);
    end(&mut rig, later, true);
    fill(&mut rig);
    rig.put(2);
    rig.kill();
    let expected = load_contents(&rig.data_directory()).unwrap();
    assert!(check_all_segment_removals(&rig, &expected) > 3);
}

#[test]
fn salvages_empty_store() {
    let mut rig = Rig::new();
    rig.close();
    let (report, found) = salvage_and_load(&rig);
    assert!(found.messages.is_empty() && report.lost.is_empty(), "{report:?}");
}

#[test]
fn interrupted_salvage_cannot_be_opened() {
    let rig = Rig::new();
    let staging = rig.path("to.unfinished");
    let mut store = super::super::rebuild::StoreBuilder::new(&staging, 3).unwrap();
    for n in 0..3 {
        store.add_message(message(n, None), Default::default()).unwrap();
    }
    // All data is written, but the final steps of the salvage are omitted.
    store.finish().unwrap();
    assert!(open(&staging).unwrap_err().to_string().contains("version"));
    let found = check(&staging).unwrap();
    assert!(found.is_damaged() && found.findings[0].what.contains("interrupted"), "{found:?}");
}

#[test]
fn rejects_locked_source_and_occupied_target() {
    let mut rig = sample();
    assert!(matches!(salvage(&rig.data_directory(), &rig.path("to")), Err(StoreError::InUse { .. })));
    rig.close();
    let full = rig.path("full");
    std::fs::create_dir(&full).unwrap();
    std::fs::write(full.join("x"), "x").unwrap();
    assert!(salvage(&rig.data_directory(), &full).unwrap_err().to_string().contains("not empty"));
    std::fs::create_dir(rig.path("to.unfinished")).unwrap();
    assert!(salvage(&rig.data_directory(), &rig.path("to")).unwrap_err().to_string().contains("interrupted"));
}
