//! Fuzzes the data directory, as read by `store check` and by recovery at startup. Either may report damage,
//! but neither may panic.
//!
//! An input is one flag byte and a list of blocks. A block consists of a file number (0 is the checkpoint,
//! others are segments), a block number, a length (u16) and the bytes. If the flag is even, the checksums are
//! recomputed so that mutations get past them and reach the parsers. The offsets are those of
//! `disk-format.md`.

#![no_main]

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::path::Path;
use std::sync::Arc;

use crc32fast::hash;
use store::{Journal, OpenOptions, Position, Store, StoreError, Watch};

const BLOCK: usize = 4096;
const GROUP_HEADER: usize = 80;
const FOOTER_TRAILER: usize = 40;

#[derive(Debug)]
struct NoopWatch;

impl Watch for NoopWatch {
    fn durable(&self, _: Position) {}
    fn failed(&self, _: StoreError) {}
}

libfuzzer_sys::fuzz_target!(init: mqe_fuzz::write_seeds(seeds()), |input: &[u8]| {
    let [flag, blocks @ ..] = input else { return };
    let mut segments = unpack(blocks);
    let mut checkpoint = segments.remove(&0).unwrap_or_default();
    if flag % 2 == 0 {
        let mut replaced = HashMap::new();
        for segment in segments.values_mut() {
            repair_groups(segment, &mut replaced);
            repair_footer(segment);
        }
        repair_checkpoint(&mut checkpoint, &replaced);
    }
    checkpoint.resize(BLOCK, 0);
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    fs::create_dir(root.join("journal")).unwrap();
    fs::write(root.join("format"), "3\n").unwrap();
    fs::write(root.join("checkpoint"), checkpoint.repeat(2)).unwrap();
    for (number, segment) in segments {
        fs::write(root.join(segment_path(number)), segment).unwrap();
    }
    _ = store::tools::check(root);
    if let Ok((journal, found)) = Journal::open_unchanged(OpenOptions::new(root, Arc::new(NoopWatch))) {
        for message in found.messages {
            _ = journal.body(message.id, message.place).read();
        }
    }
});

fn segment_path(number: u8) -> String {
    format!("journal/{number:08}.seg")
}

fn unpack(mut blocks: &[u8]) -> BTreeMap<u8, Vec<u8>> {
    let mut files = BTreeMap::<u8, Vec<u8>>::new();
    while let [file, block, low, high, rest @ ..] = blocks {
        let length = usize::from(u16::from_le_bytes([*low, *high])).min(rest.len());
        let file = files.entry(file % 8).or_default();
        file.resize(usize::from(block % 32) * BLOCK, 0);
        file.extend(&rest[..length]);
        blocks = &rest[length..];
    }
    // Pad the file to whole blocks, as groups are padded on disk. A file that ends with a footer has no
    // padding.
    for file in files.values_mut().filter(|file| footer_trailer(file).is_none()) {
        file.resize(file.len().next_multiple_of(BLOCK), 0);
    }
    files
}

fn pack(directory: &Path) -> Vec<u8> {
    let mut input = vec![0];
    for file in 0..8 {
        let name = if file == 0 { "checkpoint".to_owned() } else { segment_path(file) };
        let Ok(bytes) = fs::read(directory.join(name)) else { continue };
        for (number, block) in bytes.chunks(BLOCK).take(if file == 0 { 1 } else { 32 }).enumerate() {
            let Some(last) = block.iter().rposition(|byte| *byte != 0) else { continue };
            let used = if block.len() < BLOCK { block } else { &block[..=last] };
            input.extend([file, number as u8]);
            input.extend((used.len() as u16).to_le_bytes());
            input.extend(used);
        }
    }
    input
}

fn read(bytes: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize)
}

fn write(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

/// Computes the checksum of `length` bytes from `start`, and stores it at offset `at`.
fn seal(bytes: &mut [u8], at: usize, start: usize, length: usize) -> Option<u32> {
    let checksum = hash(bytes.get(start..start + length)?);
    write(bytes, at, checksum);
    Some(checksum)
}

/// Updates a reference to a group whose checksum was replaced.
fn relink(bytes: &mut [u8], at: usize, replaced: &HashMap<usize, u32>) {
    if let Some(checksum) = read(bytes, at).and_then(|old| replaced.get(&old)) {
        write(bytes, at, *checksum);
    }
}

fn repair_groups(segment: &mut [u8], replaced: &mut HashMap<usize, u32>) {
    for start in (0..segment.len()).step_by(BLOCK) {
        let group = &mut segment[start..];
        let (Some(length), Some(old)) = (read(group, 40), read(group, 76)) else { continue };
        if group.starts_with(b"MQEGRP01") && GROUP_HEADER + length <= group.len() {
            repair_records(&mut group[GROUP_HEADER..][..length]);
            seal(group, 36, GROUP_HEADER, length);
            relink(group, 32, replaced);
            replaced.extend(seal(group, 76, 0, 76).map(|new| (old, new)));
        }
    }
}

fn repair_records(mut records: &mut [u8]) {
    while let Some(length) = read(records, 0).filter(|length| (24..=records.len()).contains(length)) {
        let (record, rest) = records.split_at_mut(length);
        // Commit records and moved records contain nested records, which follow a table.
        let table_entry = match record[8] {
            3 => Some(8),
            6 => Some(16),
            _ => None,
        };
        if let Some((entry, count)) = table_entry.zip(read(record, 12)) {
            repair_records(record.get_mut(32 + entry * count..).unwrap_or_default());
        }
        seal(record, 4, 8, length - 8);
        records = rest;
    }
}

fn footer_trailer(segment: &[u8]) -> Option<usize> {
    segment.len().checked_sub(FOOTER_TRAILER).filter(|at| segment[*at..].starts_with(b"MQEFOOT1"))
}

fn repair_footer(segment: &mut [u8]) -> Option<u32> {
    let trailer = footer_trailer(segment)?;
    seal(segment, trailer + 28, read(segment, trailer + 16)?, read(segment, trailer + 24)?)?;
    seal(segment, trailer + 36, trailer, 36)
}

fn repair_checkpoint(checkpoint: &mut [u8], replaced: &HashMap<usize, u32>) -> Option<u32> {
    relink(checkpoint, 36, replaced);
    seal(checkpoint, 12, 16, read(checkpoint, 8)?)
}

/// Returns the seeds: stores of earlier releases, and small new stores with every kind of unit, before and
/// after a clean stop.
fn seeds() -> Vec<Vec<u8>> {
    let fixtures = ["format-1-closed", "format-1-killed"]
        .map(|name| mqe_fuzz::in_repository("gateway/crates/store/tests/fixtures").join(name));
    let mut seeds: Vec<_> = fixtures.iter().map(|directory| pack(directory)).collect();
    let directory = tempfile::tempdir().unwrap();
    for start in 0..3 {
        let (mut journal, _) =
            Journal::open(OpenOptions::new(directory.path(), Arc::new(NoopWatch))).unwrap();
        let mut batch = journal.begin();
        // The first store has plain records. The others have packed ones, which share a body.
        let (envelope, body) = if start == 0 {
            ("envelope".into(), "body".into())
        } else {
            (" ".repeat(200), "body".repeat(20))
        };
        batch.share_body(store::SharedBody::new(body.clone().into()));
        let units = [batch.new_unit(), batch.new_unit(), batch.new_unit()];
        let [plain, _, _, undone] = [None, Some(units[0]), Some(units[1]), Some(units[2])].map(|unit| {
            batch.keyed(unit, store::KeyedChange { key: vec![b'k', start], value: Some("value".into()) });
            let message = store::NewMessage {
                unit,
                owner: store::OwnerId(1),
                order: None,
                priority: 4,
                persistent: true,
                expiry_ms: 0,
                tags: [1, 2],
                envelope: envelope.clone().into(),
                body: body.clone().into(),
                file: None,
            };
            let stored = batch.packed_message(message, 4);
            store::Deletion { id: stored.id, place: stored.place }
        });
        let mut commit = store::Commit { unit: Some(units[0]), kills: vec![plain], ..Default::default() };
        commit.set(*b"committed", "value");
        batch.commit(commit);
        batch.prepare(store::Prepare { unit: units[1], kills: Vec::new(), note: "note".into() });
        batch.back_out(units[2], vec![undone]);
        let position = journal.submit(batch);
        while journal.durable() < position {
            std::thread::yield_now();
        }
        seeds.push(pack(directory.path()));
        Box::new(journal).close().unwrap();
        seeds.push(pack(directory.path()));
    }
    seeds
}
