//! Tests that a format 1 directory opens with all its contents, and is upgraded.
//!
//! The fixtures were written by the last commit before format 2 (9537ac0). They have 64 KiB segments, two
//! starts, and committed, backed-out, prepared and open units. One was closed cleanly, and the other was
//! copied while it was open.

#![expect(clippy::unwrap_used, clippy::panic, reason = "any error fails the test")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use store::{
    Journal, OpenOptions, OwnerId, Position, Recovered, RecoveredMessage, Store, StoreError, UnitId, Watch,
};

#[derive(Debug)]
struct PanicOnFailure;

impl Watch for PanicOnFailure {
    fn durable(&self, _position: Position) {}
    fn failed(&self, error: StoreError) {
        panic!("{error}");
    }
}

/// The parsed `expected.txt`, whose lines hold space-separated fields. `-` is an empty value.
#[derive(Debug, Default)]
struct Expected {
    /// The fields after the keyword of each line `message ID OWNER ORDER PRIORITY PERSISTENT EXPIRY TAG TAG
    /// ENVELOPE LENGTH CHECKSUM`.
    messages: BTreeMap<u64, Vec<String>>,
    /// The keys from the lines `keyed KEY VALUE`.
    keyed: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The prepared units, from the lines `prepared UNIT NOTE KILL,KILL,...`, `of-prepared UNIT` followed by
    /// the fields of a message, and `change UNIT KEY VALUE`, where the value may be `removed`.
    prepared: BTreeMap<u64, Unit>,
}

#[derive(Debug, Default)]
struct Unit {
    note: Vec<u8>,
    deletions: Vec<u64>,
    messages: BTreeMap<u64, Vec<String>>,
    changes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

fn number(field: &str) -> u64 {
    field.parse().unwrap()
}

fn hex(field: &str) -> Vec<u8> {
    if field == "-" {
        return Vec::new();
    }
    (0..field.len()).step_by(2).map(|at| u8::from_str_radix(&field[at..at + 2], 16).unwrap()).collect()
}

impl Expected {
    fn read(path: &Path) -> Self {
        let mut expected = Self::default();
        for line in std::fs::read_to_string(path).unwrap().lines() {
            let fields: Vec<&str> = line.split(' ').collect();
            let owned = |fields: &[&str]| fields.iter().map(|w| (*w).to_owned()).collect::<Vec<String>>();
            match fields[0] {
                "#" => {}
                "message" => drop(expected.messages.insert(number(fields[1]), owned(&fields[1..]))),
                "keyed" => drop(expected.keyed.insert(hex(fields[1]), hex(fields[2]))),
                "prepared" => {
                    let unit = expected.prepared.entry(number(fields[1])).or_default();
                    unit.note = hex(fields[2]);
                    unit.deletions = fields[3].split(',').map(number).collect();
                }
                "of-prepared" => {
                    let unit = expected.prepared.entry(number(fields[1])).or_default();
                    unit.messages.insert(number(fields[2]), owned(&fields[2..]));
                }
                "change" => {
                    let unit = expected.prepared.entry(number(fields[1])).or_default();
                    let value = (fields[3] != "removed").then(|| hex(fields[3]));
                    unit.changes.push((hex(fields[2]), value));
                }
                field => panic!("{field}"),
            }
        }
        expected
    }

    fn compare(&self, store: &Journal, recovered: &Recovered) {
        let keyed: BTreeMap<_, _> = recovered.keyed.iter().map(|(k, v)| (k.clone(), v.to_vec())).collect();
        assert_eq!(keyed, self.keyed);
        assert_eq!(read_all(store, &recovered.messages), self.messages);
        let units: Vec<u64> = recovered.prepared.iter().map(|unit| unit.unit.0.as_u64()).collect();
        assert_eq!(units, self.prepared.keys().copied().collect::<Vec<_>>());
        for unit in &recovered.prepared {
            let UnitId(id) = unit.unit;
            let expected = &self.prepared[&id.as_u64()];
            assert_eq!(unit.note, expected.note);
            assert_eq!(
                unit.kills.iter().map(|deletion| deletion.id.as_u64()).collect::<Vec<_>>(),
                expected.deletions
            );
            assert_eq!(read_all(store, &unit.messages), expected.messages);
            let changes = unit.changes.iter().map(|c| (c.key.clone(), c.value.as_ref().map(|v| v.to_vec())));
            assert_eq!(changes.collect::<Vec<_>>(), expected.changes);
        }
    }
}

/// Reads each message from the store, and formats it as the fields of its line in `expected.txt`.
fn read_all(store: &Journal, messages: &[RecoveredMessage]) -> BTreeMap<u64, Vec<String>> {
    let fields = |m: &RecoveredMessage| {
        let record = store.body(m.id, m.place).read().unwrap();
        assert_eq!(record.owner, m.owner);
        assert_eq!(record.envelope.len(), m.envelope_length as usize);
        assert_eq!(record.body.len(), m.body_length as usize);
        let OwnerId(owner) = m.owner;
        let envelope: String = record.envelope.iter().map(|byte| format!("{byte:02x}")).collect();
        vec![
            m.id.as_u64().to_string(),
            owner.to_string(),
            m.order.to_string(),
            m.priority.to_string(),
            u8::from(m.persistent).to_string(),
            m.expiry_ms.to_string(),
            m.tags[0].to_string(),
            m.tags[1].to_string(),
            envelope,
            record.body.len().to_string(),
            crc32fast::hash(&record.body).to_string(),
        ]
    };
    messages.iter().map(|m| (m.id.as_u64(), fields(m))).collect()
}

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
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

fn open(directory: &Path) -> Result<(Box<Journal>, Recovered), StoreError> {
    let mut options = OpenOptions::new(directory, Arc::new(PanicOnFailure));
    options.segment_bytes = 64 << 10;
    Journal::open(options).map(|(journal, recovered)| (Box::new(journal), recovered))
}

fn check(name: &str) {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    copy(&fixture(name), &data);
    std::fs::remove_file(data.join("expected.txt")).unwrap();
    let expected = Expected::read(&fixture(name).join("expected.txt"));
    assert!(expected.messages.len() > 40 && expected.keyed.len() > 5 && expected.prepared.len() == 2);
    assert_eq!(std::fs::read_to_string(data.join("format")).unwrap(), "1\n");
    // Open the store twice, so that the second startup reads what the first wrote in the new format.
    for _ in 0..2 {
        let (journal, recovered) = open(&data).unwrap();
        expected.compare(&journal, &recovered);
        assert_eq!(std::fs::read_to_string(data.join("format")).unwrap(), "3\n");
        journal.close().unwrap();
    }
}

#[test]
fn upgrades_closed_format_1_store() {
    check("format-1-closed");
}

#[test]
fn upgrades_killed_format_1_store() {
    check("format-1-killed");
}

#[test]
fn newer_format_is_rejected_and_unmodified() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    copy(&fixture("format-1-closed"), &data);
    std::fs::write(data.join("format"), "4\n").unwrap();
    let error = open(&data).unwrap_err();
    assert!(matches!(error, StoreError::Format { found: 4, known: 3, .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains("format 4") && text.contains("up to 3"), "{text}");
    assert_eq!(std::fs::read_to_string(data.join("format")).unwrap(), "4\n");
    assert_eq!(std::fs::read_dir(data.join("journal")).unwrap().count(), 5);
}
