//! Tests the tools on stores with compact messages, and their handling of format versions.

use super::super::manifest::Manifest;
use super::super::segment::segment_path;
use super::super::{Severity, backup, check, predict_salvage, restore, salvage, stat};
use super::backup::snapshot;
use super::salvage::{eq_ignoring_ids, salvage_and_load};
use super::*;
use crate::SharedBody;

const TAIL_BYTES: usize = 9000;
const PREFIX_BYTES: usize = 300;

/// A store in which a deleted message holds the body of three live ones.
struct Sample {
    rig: Rig,
    holder: MessagePlacement,
    referrers: Vec<MessagePlacement>,
}

impl Sample {
    /// Writes the store. Its first segment is sealed and listed, and the holder is deleted before the
    /// checkpoint or after it.
    fn new(is_deleted_early: bool) -> Self {
        let mut rig = Rig::new();
        let holder = rig.turn(|batch| batch.message(NewMessage { body: tail(0), ..message(0, None) }));
        let referrers = share(&mut rig, holder, 3);
        rig.put(30);
        let delete = |rig: &mut Rig| {
            let kills = vec![Deletion { id: holder.id, place: holder.place }];
            rig.turn(|batch| batch.commit(Commit { kills, ..Commit::default() }));
        };
        if is_deleted_early {
            delete(&mut rig);
        }
        rig.checkpoint();
        if !is_deleted_early {
            delete(&mut rig);
        }
        rig.put(1);
        rig.kill();
        Self { rig, holder, referrers }
    }

    fn segment(&self) -> PathBuf {
        self.rig.data_directory().join(segment_path(self.holder.place.segment))
    }

    fn flip_in_holder(&self, offset: usize) {
        flip_bit(&self.segment(), self.holder.place.offset as usize + offset);
    }

    fn referrer_ids(&self) -> Vec<Id> {
        self.referrers.iter().map(|stored| stored.id).collect()
    }
}

fn tail(seed: usize) -> Bytes {
    (0..TAIL_BYTES).map(|index| ((index + seed) % 251) as u8).collect()
}

/// Adds messages whose bodies are a packed prefix of their own, followed by the body of `holder`.
pub(super) fn share(rig: &mut Rig, holder: MessagePlacement, count: u64) -> Vec<MessagePlacement> {
    let handle = rig.journal.as_ref().unwrap().body(holder.id, holder.place);
    let (record, shared) = handle.read_shareable().unwrap().into_parts();
    rig.turn(|batch| {
        batch.share_body(shared);
        let add = |n: u64| {
            let body = [&[n as u8; PREFIX_BYTES][..], &record.body].concat().into();
            batch.packed_message(NewMessage { body, ..message(n, None) }, PREFIX_BYTES)
        };
        (0..count).map(add).collect()
    })
}

/// Changes a byte of the first record in a group, and corrects the checksums of the record and its payload.
/// The checksum of the group's header changes, so the group must precede the checkpoint.
fn rewrite_record(path: &Path, record: usize, offset: usize, value: u8) {
    let mut bytes = std::fs::read(path).unwrap();
    let number = |at: usize| u32::from_le_bytes(*bytes[at..].first_chunk().unwrap()) as usize;
    let group = record - 80;
    let checksums = [
        (record + 4, record + 8..record + number(record)),
        (group + 36, record..record + number(group + 40)),
        (group + 76, group..group + 76),
    ];
    bytes[record + offset] = value;
    for (at, covered) in checksums {
        let checksum = crc32fast::hash(&bytes[covered]);
        bytes[at..at + 4].copy_from_slice(&checksum.to_le_bytes());
    }
    std::fs::write(path, bytes).unwrap();
}

#[test]
fn intact_shared_body_counts_once() {
    let Sample { rig, .. } = Sample::new(true);
    let data = rig.data_directory();
    assert_eq!(check(&data).unwrap().findings, []);
    let length = |message: NewMessage| 72 + message.envelope.len() + message.body.len();
    let plain: usize = (0..rig.count).map(|n| length(message(n, None))).sum();
    let compact = stat(&data).unwrap().live_bytes as usize - plain;
    assert!((TAIL_BYTES..TAIL_BYTES + 3 * PREFIX_BYTES).contains(&compact), "{compact}");
    backup(&data, &rig.path("backup"), false, 1).unwrap();
    restore(&rig.path("backup"), &rig.path("again")).unwrap();
    assert_eq!(load_contents(&rig.path("again")).unwrap(), load_contents(&data).unwrap());
}

#[test]
fn damaged_dead_holder_affects_its_referrers() {
    for is_deleted_early in [true, false] {
        let sample = Sample::new(is_deleted_early);
        let data = sample.rig.data_directory();
        let mut expected = load_contents(&data).unwrap();
        sample.flip_in_holder(5000);
        let report = check(&data).unwrap();
        let [finding] = &report.findings[..] else { panic!("{report:?}") };
        assert_eq!((finding.severity, &finding.affected.ids), (Severity::Damage, &sample.referrer_ids()));

        let predicted = predict_salvage(&data, &sample.rig.path("saved")).unwrap();
        let (report, found) = salvage_and_load(&sample.rig);
        assert_eq!(
            Vec::from_iter(report.lost.iter().flat_map(|lost| lost.ids.clone())),
            sample.referrer_ids()
        );
        assert_eq!(predicted.lost, report.lost);
        expected.messages.retain(|order, _| sample.referrers.iter().all(|stored| stored.order != *order));
        assert!(eq_ignoring_ids(&found, &expected));
    }
}

#[test]
fn damaged_head_of_holder_loses_no_referrer() {
    let sample = Sample::new(true);
    let expected = load_contents(&sample.rig.data_directory()).unwrap();
    sample.flip_in_holder(30);
    assert!(!check(&sample.rig.data_directory()).unwrap().is_damaged());
    let (report, found) = salvage_and_load(&sample.rig);
    assert!(report.lost.is_empty() && eq_ignoring_ids(&found, &expected), "{report:?}");
}

#[test]
fn salvage_resumes_at_compact_record() {
    let mut rig = Rig::new();
    let [holder, referrer] = rig.turn(|batch| {
        batch.share_body(SharedBody::new(tail(0)));
        [0, 1].map(|n| batch.message(NewMessage { body: tail(0), ..message(n, None) }))
    });
    rig.close();
    // Without a footer or the holder's length, the reader has to search for the next record.
    let path = rig.data_directory().join(segment_path(holder.place.segment));
    flip_bit(&path, std::fs::metadata(&path).unwrap().len() as usize - 1);
    flip_bit(&path, holder.place.offset as usize + 1);
    let (report, _) = salvage_and_load(&rig);
    assert_eq!(Vec::from_iter(report.saved.iter().map(|saved| saved.id)), [referrer.id]);
}

#[test]
fn invalid_compact_record_with_correct_checksum_is_damage() {
    // The changes: the first token of the packed front, and two wrong distances.
    for (offset, value) in [(84, 0), (83, 1), (80, 0)] {
        let Sample { mut rig, referrers, .. } = Sample::new(true);
        let (data, victim) = (rig.data_directory(), referrers[0]);
        let path = data.join(segment_path(victim.place.segment));
        rewrite_record(&path, victim.place.offset as usize, offset, value);
        assert_eq!(check(&data).unwrap().findings[0].affected.ids, [victim.id]);
        assert!(backup(&data, &rig.path("stopped"), false, 1).is_err());
        // The backup of a running store verifies only the groups.
        rig.open();
        snapshot(&mut rig).copy_to(&rig.path("running"), false).unwrap();
        assert!(check(&rig.path("running")).unwrap().is_damaged());
        assert!(matches!(restore(&rig.path("running"), &rig.path("again")), Err(StoreError::Damaged { .. })));
    }
}

#[test]
fn salvage_keeps_interleaved_bodies_shared() {
    let mut rig = Rig::new();
    let holders = [0, 1]
        .map(|seed| rig.turn(|batch| batch.message(NewMessage { body: tail(seed), ..message(0, None) })));
    for holder in holders.repeat(2) {
        share(&mut rig, holder, 20);
    }
    rig.close();
    let (from, to) = (rig.data_directory(), rig.path("saved"));
    salvage(&from, &to).unwrap();
    assert_eq!(stat(&to).unwrap().live_bytes, stat(&from).unwrap().live_bytes);
    assert!(eq_ignoring_ids(&load_contents(&to).unwrap(), &load_contents(&from).unwrap()));
}

fn format_of(directory: &Path) -> String {
    std::fs::read_to_string(directory.join("format")).unwrap()
}

/// Returns the formats of a restored backup and of a salvaged copy of a stopped store.
fn formats_of_copies(rig: &Rig) -> [String; 2] {
    backup(&rig.data_directory(), &rig.path("backup"), false, 1).unwrap();
    restore(&rig.path("backup"), &rig.path("again")).unwrap();
    salvage(&rig.data_directory(), &rig.path("saved")).unwrap();
    ["again", "saved"].map(|name| format_of(&rig.path(name)))
}

#[test]
fn copies_keep_older_format() {
    let mut rig = Rig::new();
    rig.put(3);
    let data = rig.data_directory();
    std::fs::write(data.join("format"), "2\n").unwrap();
    snapshot(&mut rig).copy_to(&rig.path("running"), false).unwrap();
    assert_eq!(Manifest::load(&rig.path("running")).unwrap().unwrap().format, 2);
    rig.close();
    assert_eq!(formats_of_copies(&rig), ["2\n", "2\n"]);
    assert!(check(&data).unwrap().findings[0].what.contains("the next start"));
    std::fs::write(data.join(crate::mirror::MARKER), "").unwrap();
    let note = check(&data).unwrap().findings.remove(0).what;
    assert!(note.contains("ha upgrade") && !note.contains("the next start"), "{note}");
}

#[test]
fn compact_records_are_never_labelled_older() {
    let Sample { rig, .. } = Sample::new(true);
    let format = rig.data_directory().join("format");
    std::fs::write(&format, "2\n").unwrap();
    assert_eq!(formats_of_copies(&rig), ["3\n", "3\n"]);
    let remedy = || check(&rig.data_directory()).unwrap().findings.remove(0).to_do;
    assert!(remedy().contains("the text 3"));
    std::fs::remove_file(&format).unwrap();
    assert!(remedy().contains("the text 3"));
}
