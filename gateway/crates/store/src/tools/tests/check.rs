//! Tests that `check` finds damage, and reports nothing for a healthy store.

use super::super::{CheckReport, Severity, check, stat};
use super::*;

fn sample(killed: bool) -> Rig {
    let mut rig = Rig::new();
    rig.run_workload();
    rig.put_with_body_file();
    rig.checkpoint();
    rig.run_workload();
    rig.stop(killed);
    rig
}

#[test]
fn healthy_store_has_no_findings() {
    for killed in [false, true] {
        let rig = sample(killed);
        let report = check(&rig.data_directory()).unwrap();
        assert_eq!(report.findings, []);
        let expected = load_contents(&rig.data_directory()).unwrap();
        let messages = expected.messages.len() + expected.prepared.iter().map(|p| p.1.len()).sum::<usize>();
        assert_eq!((report.messages, report.keys), (messages as u64, expected.keyed.len() as u64));
        assert_eq!(report.bodies, 1);
        let stat = stat(&rig.data_directory()).unwrap();
        assert_eq!((stat.messages, stat.keys, stat.prepared), (report.messages, report.keys, 2));
        assert_eq!(stat.body_files, 1);
        assert_eq!(stat.by_segment.len() as u64, report.segments);
        assert!(stat.by_segment.iter().all(|segment| segment.live <= segment.records));
        let live: u32 = stat.by_segment.iter().map(|segment| segment.live).sum();
        // Besides its message, each prepared unit has a prepare record and one key change.
        assert_eq!(u64::from(live), stat.messages + stat.keys + 2 * stat.prepared);
    }
}

/// `check` must find every flip that would affect startup or a read. Other flips must leave the contents
/// unchanged.
#[test]
fn flipped_byte_is_found_or_harmless() {
    for killed in [false, true] {
        let mut rig = Rig::new();
        rig.run_workload();
        rig.put_with_body_file();
        rig.checkpoint();
        rig.run_workload();
        rig.put(1);
        rig.stop(killed);
        let expected = load_contents(&rig.data_directory()).unwrap();
        let last = *rig.live.last().unwrap();
        let newest = segments(&rig.data_directory()).pop().unwrap();
        let mut files = segments(&rig.data_directory());
        files.extend(["checkpoint", "format"].map(|name| rig.data_directory().join(name)));
        files.extend(
            rig.data_directory().join("bodies").read_dir().unwrap().map(|entry| entry.unwrap().path()),
        );
        if killed {
            // A killed store differs from a closed one only after the checkpoint, so test only the newest
            // segment.
            files.retain(|path| *path == newest);
        }
        let (mut found, mut harmless) = (0, 0);
        for path in &files {
            let original = std::fs::read(path).unwrap();
            // Flip a byte in each field of a group header, and a sample of the other bytes.
            let fields = [0, 9, 13, 21, 25, 33, 37, 41, 45, 49, 53, 61, 77, 80, 85, 88, 97];
            let offsets = (0..original.len()).filter(|at| fields.contains(&(at % 32_768)) || at % 4001 == 0);
            let offsets = offsets.step_by(if killed { 1 } else { crate::tests::count(1, 3) });
            for at in offsets {
                flip_bit(path, at);
                let report = check(&rig.data_directory());
                if report.as_ref().map_or(true, CheckReport::is_damaged) {
                    found += 1;
                } else {
                    harmless += 1;
                    let context = format!("{} at {at}: {report:?}", path.display());
                    match load_contents(&rig.data_directory()) {
                        Ok(actual) if actual == expected => {}
                        // Damage to the last group is undetectable until a later header records it as synced
                        // (store.md#how-it-is-tested).
                        Ok(mut actual)
                            if killed && *path == newest && at as u32 >= last.place.offset - 80 =>
                        {
                            actual.messages.insert(last.order, expected.messages[&last.order].clone());
                            actual.ids.push(last.id);
                            assert_eq!(actual, expected, "{context}");
                        }
                        Ok(_) => panic!("{context}: the contents changed"),
                        Err(error) => panic!("{context}: {error}"),
                    }
                }
                std::fs::write(path, &original).unwrap();
            }
        }
        assert!(found > 10 && harmless > 3, "{found} {harmless}");
    }
}

#[test]
fn finding_lists_affected_messages_and_owners() {
    let rig = sample(false);
    let data = rig.data_directory();
    // Damage a sealed segment, whose footer identifies the lost record.
    let victim = rig.message_to_corrupt();
    let first = data.join(super::super::segment::segment_path(victim.place.segment));
    flip_bit(&first, victim.place.offset as usize + 100);
    let report = check(&data).unwrap();
    let finding = &report.findings[0];
    assert_eq!((finding.severity, &finding.path), (Severity::Damage, &first.display().to_string()));
    assert_eq!((finding.affected.records, &finding.affected.ids), (1, &vec![victim.id]));
    assert_eq!(finding.affected.owners.len(), 1);
    assert!(finding.to_do.contains("store salvage"));
    flip_bit(&first, victim.place.offset as usize + 100);
    assert_eq!(check(&data).unwrap().findings, []);
    std::fs::remove_file(&first).unwrap();
    let report = check(&data).unwrap();
    assert!(
        report.findings[0].what.contains("missing") && report.findings[0].affected.records > 5,
        "{report:?}"
    );
}

#[test]
fn reports_stray_and_read_only_files() {
    use std::os::unix::fs::PermissionsExt;
    let rig = sample(false);
    let data = rig.data_directory();
    for stray in ["notes.txt", "journal/x", "bodies/007", "bodies/12345", "checkpoint.new", "restored"] {
        std::fs::write(data.join(stray), "").unwrap();
        let report = check(&data).unwrap();
        assert!(!report.is_damaged());
        assert_eq!(report.findings.len(), 1, "{report:?}");
        assert_eq!(report.findings[0].path, data.join(stray).display().to_string());
        std::fs::remove_file(data.join(stray)).unwrap();
    }
    let segment = segments(&data).remove(0);
    std::fs::set_permissions(&segment, std::fs::Permissions::from_mode(0o444)).unwrap();
    let report = check(&data).unwrap();
    assert!(report.is_damaged() && report.findings[0].to_do.contains("chmod"), "{report:?}");
}

#[test]
fn rejects_missing_locked_or_newer_store() {
    let folder = tempfile::tempdir().unwrap();
    let report = check(folder.path()).unwrap();
    assert!(report.is_damaged() && report.findings[0].what.contains("not a data directory"));
    assert!(stat(folder.path()).is_err());
    let error = check(&folder.path().join("nowhere")).unwrap_err();
    assert!(error.to_string().contains("nowhere"), "{error}");
    let mut rig = Rig::new();
    assert!(matches!(check(&rig.data_directory()), Err(StoreError::InUse { .. })));
    rig.close();
    std::fs::write(rig.data_directory().join("format"), "4\n").unwrap();
    assert!(matches!(check(&rig.data_directory()), Err(StoreError::Format { found: 4, .. })));
}

/// Covers a header that declares billions of records. Counting them one by one would take minutes, and
/// overflow.
#[test]
fn huge_record_count_is_reported() {
    let rig = sample(false);
    let path = &segments(&rig.data_directory())[0];
    let mut bytes = std::fs::read(path).unwrap();
    // Without a footer, the segment is read by its group headers.
    *bytes.last_mut().unwrap() ^= 1;
    let has_records = |block: &&mut [u8]| block.starts_with(b"MQEGRP01") && block[48..52] != [0; 4];
    let group = bytes.chunks_mut(4096).filter(has_records).nth(1).unwrap();
    group[48..52].copy_from_slice(&u32::MAX.to_le_bytes());
    let checksum = crc32fast::hash(&group[..76]);
    group[76..80].copy_from_slice(&checksum.to_le_bytes());
    // Corrupt the payload too, so that its records count as lost.
    group[90] ^= 1;
    std::fs::write(path, bytes).unwrap();
    assert_ne!(check(&rig.data_directory()).unwrap().findings, []);
}
