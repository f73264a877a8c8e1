//! A minimal store writer for the second reader's tests. It is also written only from disk-format.md.

use std::collections::BTreeMap;

use super::super::Source;
use super::super::raw::crc32;

pub(super) const BLOCK: usize = 4096;
const NONCE: u64 = 0x1122_3344_5566_7788;

/// A journal offset: a segment number and an offset in that segment.
pub(super) type JournalOffset = (u32, u32);

/// A directory in memory.
#[derive(Debug, Clone, Default)]
pub(super) struct Directory(pub(super) BTreeMap<String, Vec<u8>>);

impl Source for Directory {
    fn list(&self, directory: &str) -> Vec<String> {
        let within = format!("{directory}/");
        self.0.keys().filter_map(|path| path.strip_prefix(&within)).map(str::to_owned).collect()
    }

    fn read(&self, path: &str) -> Option<Vec<u8>> {
        self.0.get(path).cloned()
    }
}

impl Directory {
    pub(super) fn segment(&mut self, number: u32) -> &mut Vec<u8> {
        self.0.get_mut(&path(number)).unwrap()
    }
}

pub(super) fn path(number: u32) -> String {
    format!("journal/{number:08}.seg")
}

// Record encoders.

fn record(kind: u8, flags: u8, priority: u8, count: usize, unit: u64, rest: &[u8]) -> Vec<u8> {
    let mut covered = vec![kind, flags, priority, 0];
    covered.extend(u32::try_from(count).unwrap().to_le_bytes());
    covered.extend(unit.to_le_bytes());
    covered.extend(rest);
    let mut bytes = u32::try_from(covered.len() + 8).unwrap().to_le_bytes().to_vec();
    bytes.extend(crc32(&covered).to_le_bytes());
    bytes.extend(covered);
    bytes
}

fn u64s(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

fn u32s(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

/// Encodes the bytes 24 to 71 of a message. The other fields are derived from the id, as in
/// `tests::expected`.
fn message_head(id: u64) -> Vec<u8> {
    u64s(&[id, id + 100, id + 200, id + 300, id + 400, id + 500])
}

pub(super) fn message(id: u64, unit: u64, body: &[u8]) -> Vec<u8> {
    let mut rest = message_head(id);
    rest.extend(b"envelope");
    rest.extend(body);
    record(1, 1, 4, 8, unit, &rest)
}

pub(super) fn message_in_file(id: u64, unit: u64, beginning: &[u8], number: u64, file: &[u8]) -> Vec<u8> {
    let mut rest = message_head(id);
    rest.extend(b"envelope");
    rest.extend(beginning);
    rest.extend(u64s(&[number, file.len() as u64]));
    rest.extend(u32s(&[crc32(file), 0]));
    record(1, 3, 4, 8, unit, &rest)
}

/// Encodes a compact message that holds its tail.
pub(super) fn holder(id: u64, prefix: &[u8], tail: &[u8]) -> Vec<u8> {
    compact(id, 1, [prefix.len() + tail.len(), tail.len(), 0], &[b"envelope", prefix, tail])
}

/// Encodes a compact message whose tail begins `distance` bytes before it.
pub(super) fn referrer(id: u64, prefix: &[u8], tail: &[u8], distance: usize) -> Vec<u8> {
    let fields = [prefix.len() + tail.len(), tail.len(), distance];
    compact(id, 1, fields, &[b"envelope", prefix, &crc32(tail).to_le_bytes()])
}

/// Encodes a compact message whose front is the LZ4 `block`.
pub(super) fn packed(id: u64, prefix_length: usize, block: &[u8], tail: &[u8]) -> Vec<u8> {
    compact(id, 5, [prefix_length + tail.len(), tail.len(), 0], &[block, tail])
}

fn compact(id: u64, flags: u8, fields: [usize; 3], parts: &[&[u8]]) -> Vec<u8> {
    let fields = u32s(&fields.map(|field| u32::try_from(field).unwrap()));
    record(7, flags, 4, 8, 0, &[message_head(id), fields, parts.concat()].concat())
}

pub(super) fn set(key: &str, value: &str, unit: u64) -> Vec<u8> {
    record(2, 1, 0, key.len(), unit, format!("{key}{value}").as_bytes())
}

pub(super) fn remove(key: &str, unit: u64) -> Vec<u8> {
    record(2, 0, 0, key.len(), unit, key.as_bytes())
}

pub(super) fn commit(unit: u64, deletions: &[u64], changes: &[Vec<u8>]) -> Vec<u8> {
    let mut rest = u32s(&[u32::try_from(changes.len()).unwrap(), 0]);
    rest.extend(u64s(deletions));
    rest.extend(changes.concat());
    record(3, 0, 0, deletions.len(), unit, &rest)
}

pub(super) fn back_out(unit: u64) -> Vec<u8> {
    record(4, 0, 0, 0, unit, &[])
}

pub(super) fn prepare(unit: u64, deletions: &[u64], note: &[u8]) -> Vec<u8> {
    let mut rest = u32s(&[u32::try_from(note.len()).unwrap(), 0]);
    rest.extend(u64s(deletions));
    rest.extend(note);
    record(5, 0, 0, deletions.len(), unit, &rest)
}

/// Encodes a moved record. Each copy comes with its previous segment, offset and record number.
pub(super) fn moved_record(copies: &[([u32; 3], Vec<u8>)]) -> Vec<u8> {
    let mut rest = u64s(&[0]);
    rest.extend(copies.iter().flat_map(|(location, _)| [u32s(location), u32s(&[0])].concat()));
    rest.extend(copies.iter().flat_map(|(_, copy)| copy.clone()));
    record(6, 0, 0, copies.len(), 0, &rest)
}

/// Returns the relative offset and the bytes of a record and of each record nested in it.
fn flattened(record: &[u8]) -> Vec<(usize, &[u8])> {
    let number = |at: usize| u32::from_le_bytes(record[at..at + 4].try_into().unwrap()) as usize;
    let mut all = vec![(0, record)];
    let mut at = match record[8] {
        3 => 32 + 8 * number(12),
        6 => 32 + 16 * number(12),
        _ => record.len(),
    };
    while at < record.len() {
        let length = number(at);
        all.push((at, &record[at..at + length]));
        at += length;
    }
    all
}

// The journal writer.

/// Writes the journal of one opening of the store.
#[derive(Debug, Clone)]
pub(super) struct JournalWriter {
    pub(super) version: u32,
    pub(super) start: u32,
    pub(super) segment: u32,
    /// The checksum of the previous group.
    pub(super) previous_checksum: u32,
    pub(super) synced_to: JournalOffset,
    next_record: u32,
    lines: Vec<u8>,
    pub(super) files: BTreeMap<u32, Vec<u8>>,
}

impl JournalWriter {
    /// Creates a writer, and writes the first group of a startup to `segment`.
    pub(super) fn new(
        start: u32,
        segment: u32,
        continues_from: JournalOffset,
        previous_checksum: u32,
        copies: &[Vec<u8>],
    ) -> Self {
        let files = BTreeMap::from([(segment, Vec::new())]);
        let mut journal = Self {
            version: 2,
            start,
            segment,
            previous_checksum,
            synced_to: continues_from,
            next_record: 0,
            lines: Vec::new(),
            files,
        };
        journal.raw_group(2, copies, continues_from);
        journal
    }

    pub(super) fn nonce(&self) -> u64 {
        NONCE + u64::from(self.start)
    }

    pub(super) fn next_offset(&self) -> JournalOffset {
        (self.segment, u32::try_from(self.files[&self.segment].len()).unwrap())
    }

    /// Returns the number of the next record.
    pub(super) fn next_record(&self) -> u32 {
        self.next_record
    }

    /// Appends a group and returns its offset. The next group will record everything before this one as
    /// synced.
    pub(super) fn group(&mut self, records: &[Vec<u8>]) -> JournalOffset {
        self.raw_group(0, records, (0, 0))
    }

    pub(super) fn write_sync_marker(&mut self) {
        self.synced_to = self.next_offset();
        self.raw_group(1, &[], (0, 0));
    }

    fn raw_group(&mut self, kind: u32, records: &[Vec<u8>], continues_from: JournalOffset) -> JournalOffset {
        let at = self.next_offset();
        let payload = records.concat();
        let mut offset = at.1 + 80;
        let mut record_count = 0;
        for record in records {
            for (within, bytes) in flattened(record) {
                let location = offset + u32::try_from(within).unwrap();
                let head_bytes = match bytes[8] {
                    1 => 64,
                    7 => 76,
                    _ => 16,
                };
                self.lines.extend(u32s(&[location, u32::try_from(bytes.len()).unwrap()]));
                self.lines.extend(&bytes[8..8 + head_bytes]);
                record_count += 1;
            }
            offset += u32::try_from(record.len()).unwrap();
        }
        let mut header = b"MQEGRP01".to_vec();
        header.extend(u32s(&[self.start, at.0, at.1, kind]));
        header.extend(self.nonce().to_le_bytes());
        let length = u32::try_from(payload.len()).unwrap();
        header.extend(u32s(&[
            self.previous_checksum,
            crc32(&payload),
            length,
            self.next_record,
            record_count,
        ]));
        header.extend(u32s(&[self.synced_to.0, self.synced_to.1, continues_from.0, continues_from.1, 0, 0]));
        self.previous_checksum = crc32(&header);
        header.extend(self.previous_checksum.to_le_bytes());
        let file = self.files.get_mut(&at.0).unwrap();
        file.extend(header);
        file.extend(payload);
        file.resize(file.len().next_multiple_of(BLOCK), 0);
        self.next_record += record_count;
        self.synced_to = at;
        at
    }

    /// Seals the current segment and continues in `segment`.
    pub(super) fn roll(&mut self, segment: u32) {
        self.write_sync_marker();
        let (number, end) = self.next_offset();
        let lines = std::mem::take(&mut self.lines);
        let mut trailer = b"MQEFOOT1".to_vec();
        let length = u32::try_from(lines.len()).unwrap();
        trailer.extend(u32s(&[number, self.start, end, self.next_record, length, crc32(&lines), 0]));
        let trailer_checksum = crc32(&trailer);
        trailer.extend(trailer_checksum.to_le_bytes());
        let file = self.files.get_mut(&number).unwrap();
        file.extend(lines);
        file.extend(trailer);
        self.files.insert(segment, Vec::new());
        (self.segment, self.next_record) = (segment, 0);
    }

    /// Returns a directory with these segments and the given checkpoint, or else the checkpoint of a new
    /// store.
    pub(super) fn store(&self, checkpoint: Option<&Checkpoint>) -> Directory {
        let checkpoint = checkpoint.map_or_else(new_checkpoint, Checkpoint::encode);
        let mut directory = Directory::default();
        directory.0.insert("format".to_owned(), format!("{}\n", self.version).into());
        directory.0.insert("lock".to_owned(), Vec::new());
        directory.0.insert("checkpoint".to_owned(), checkpoint);
        directory.0.extend(self.files.iter().map(|(number, file)| (path(*number), file.clone())));
        directory
    }

    /// Returns a checkpoint at the current offset, with empty lists.
    pub(super) fn checkpoint(&self) -> Checkpoint {
        Checkpoint {
            start: self.start,
            nonce: self.nonce(),
            position: self.next_offset(),
            previous_checksum: self.previous_checksum,
            ..Checkpoint::default()
        }
    }
}

// The checkpoint writer.

#[derive(Debug, Clone, Default)]
pub(super) struct Checkpoint {
    pub(super) start: u32,
    pub(super) nonce: u64,
    pub(super) position: JournalOffset,
    pub(super) previous_checksum: u32,
    /// For each segment: its number, end offset, record count and the numbers of its dead records.
    pub(super) segments: Vec<(u32, u32, u32, Vec<u32>)>,
    pub(super) open: Vec<u64>,
    pub(super) prepared: Vec<u64>,
}

pub(super) fn new_checkpoint() -> Vec<u8> {
    Checkpoint::default().encode()
}

impl Checkpoint {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut rest = u32s(&[self.start]);
        rest.extend(u64s(&[self.nonce]));
        rest.extend(u32s(&[self.position.0, self.position.1, self.previous_checksum]));
        rest.extend(u64s(&[1, 1]));
        rest.extend(u32s(&[u32::try_from(self.segments.len()).unwrap()]));
        for (number, end, records, dead) in &self.segments {
            rest.extend(u32s(&[*number, *end, *records]));
            let mut bits = vec![0u8; records.div_ceil(8) as usize];
            for record in dead {
                bits[*record as usize / 8] |= 1 << (record % 8);
            }
            rest.extend(bits);
        }
        for units in [&self.open, &self.prepared] {
            rest.extend(u32s(&[u32::try_from(units.len()).unwrap()]));
            rest.extend(u64s(units));
        }
        let mut copy = b"MQECKPT1".to_vec();
        copy.extend(u32s(&[u32::try_from(rest.len()).unwrap(), crc32(&rest)]));
        copy.extend(rest);
        copy.resize(copy.len().next_multiple_of(BLOCK), 0);
        copy.repeat(2)
    }
}
