//! Reads a stored body in ranges, so that a long one is never in memory as a whole (store.md#streaming).

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::files::File;
use crate::journal::SegmentFile;
use crate::read_buffer::ReadBuffer;
use crate::{Record, StoreError};

/// The unit in which a range is read and verified.
const BLOCK_BYTES: usize = 16 << 10;
/// The size of one read while the whole body is verified.
const SCAN_BYTES: usize = 16 * BLOCK_BYTES;

/// A message whose body is still on disk.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct OpenRecord {
    pub envelope: Bytes,
    pub body: BodyReader,
}

/// An open body. It stays readable after its message is deleted.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct BodyReader {
    /// The start of the body, which is in memory and has been verified.
    front: Bytes,
    tail: Option<Arc<TailInFile>>,
}

/// The end of a body, in a body file or a segment.
#[derive(Debug)]
pub(crate) struct TailInFile {
    pub(crate) file: Arc<dyn File>,
    pub(crate) place: TailPlace,
    /// Keeps the segment from being reused.
    #[expect(dead_code, reason = "it is only held")]
    pub(crate) segment: Option<Arc<SegmentFile>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct TailPlace {
    pub(crate) display_path: String,
    pub(crate) offset: u64,
    pub(crate) length: usize,
    pub(crate) checksum: u32,
}

/// Identifies the content of a body. It is equal for messages that share one.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct BodyIdentity(Bytes, TailPlace);

/// The checksums of a verified body's blocks, with which any range of it can be verified.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
pub struct BlockChecksums(Vec<u32>);

impl From<Record> for OpenRecord {
    fn from(record: Record) -> Self {
        Self { envelope: record.envelope, body: BodyReader { front: record.body, tail: None } }
    }
}

impl BodyReader {
    pub(crate) fn new(front: &[u8], tail: TailInFile) -> Self {
        Self { front: Bytes::copy_from_slice(front), tail: Some(Arc::new(tail)) }
    }

    pub fn length(&self) -> usize {
        self.front.len() + self.tail.as_ref().map_or(0, |tail| tail.place.length)
    }

    /// Returns `None` if much of the body is in memory, so that its identity would be expensive to keep.
    pub fn identity(&self) -> Option<BodyIdentity> {
        let tail = self.tail.as_ref().filter(|_| self.front.len() <= BLOCK_BYTES)?;
        Some(BodyIdentity(self.front.clone(), tail.place.clone()))
    }

    /// Passes the whole body to `visit` in pieces, and verifies it. This blocks.
    pub fn scan(&self, mut visit: impl FnMut(&[u8])) -> Result<BlockChecksums, StoreError> {
        self.front.chunks(SCAN_BYTES).for_each(&mut visit);
        let mut blocks = BlockChecksums::default();
        let Some(tail) = &self.tail else { return Ok(blocks) };
        let mut whole = crc32fast::Hasher::new();
        let mut buffer = vec![0; SCAN_BYTES.min(tail.place.length)];
        for start in (0..tail.place.length).step_by(SCAN_BYTES) {
            let piece = &mut buffer[..SCAN_BYTES.min(tail.place.length - start)];
            tail.fill(piece, start)?;
            whole.update(piece);
            blocks.0.extend(piece.chunks(BLOCK_BYTES).map(crc32fast::hash));
            visit(piece);
        }
        if whole.finalize() == tail.place.checksum { Ok(blocks) } else { Err(tail.damage(0)) }
    }

    /// Reads and verifies a range within the body, with the result of its [`Self::scan`]. This may block.
    pub fn read(&self, range: Range<usize>, blocks: &BlockChecksums) -> Result<Bytes, StoreError> {
        self.read_with(range, Some(blocks), TailInFile::fill)
    }

    /// Like [`Self::read`], but returns `None` instead of blocking or failing.
    pub fn try_read(&self, range: Range<usize>, blocks: &BlockChecksums) -> Option<Bytes> {
        let fill = |tail: &TailInFile, buffer: &mut [u8], start: usize| {
            let read = tail.file.read_cached_at(buffer, tail.place.offset + start as u64);
            if read == Some(buffer.len()) { Ok(()) } else { Err(None::<StoreError>) }
        };
        self.read_with(range, Some(blocks), fill).ok()
    }

    /// Reads a range within the body. Only the part that the record holds has been verified. This may block.
    pub fn read_unverified(&self, range: Range<usize>) -> Result<Bytes, StoreError> {
        self.read_with(range, None, TailInFile::fill)
    }

    fn read_with<E: From<StoreError>>(
        &self,
        range: Range<usize>,
        blocks: Option<&BlockChecksums>,
        fill: impl Fn(&TailInFile, &mut [u8], usize) -> Result<(), E>,
    ) -> Result<Bytes, E> {
        let split = self.front.len();
        let front = self.front.slice(range.start.min(split)..range.end.min(split));
        let Some(tail) = self.tail.as_ref().filter(|_| range.end > split) else { return Ok(front) };
        let wanted = range.start.saturating_sub(split)..range.end - split;
        let first_block = wanted.start / BLOCK_BYTES;
        let start = first_block * BLOCK_BYTES;
        let end = wanted.end.next_multiple_of(BLOCK_BYTES).min(tail.place.length);
        let buffer = Bytes::from_owner(ReadBuffer::filled(end - start, |buffer| fill(tail, buffer, start))?);
        for (index, block) in (first_block..).zip(buffer.chunks(BLOCK_BYTES)) {
            if blocks.is_some_and(|blocks| blocks.0.get(index) != Some(&crc32fast::hash(block))) {
                return Err(tail.damage(index * BLOCK_BYTES).into());
            }
        }
        let rest = buffer.slice(wanted.start - start..wanted.end - start);
        Ok(if front.is_empty() { rest } else { [front, rest].concat().into() })
    }
}

impl TailInFile {
    fn fill(&self, buffer: &mut [u8], start: usize) -> Result<(), StoreError> {
        match self.file.read_at(buffer, self.place.offset + start as u64) {
            Ok(read) if read == buffer.len() => Ok(()),
            Ok(read) => Err(self.damage(start + read)),
            Err(error) => {
                let path = self.place.display_path.clone();
                Err(StoreError::Io { action: "read", path, error: error.to_string() })
            }
        }
    }

    fn damage(&self, at: usize) -> StoreError {
        StoreError::Damaged {
            path: self.place.display_path.clone(),
            offset: self.place.offset + at as u64,
            what: "a body does not match its checksum".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Store;
    use crate::mem::MemStore;

    fn reader_of(front: usize, body: &[u8]) -> BodyReader {
        let file = MemStore::new(None).0.body_files().write(&body[front..]).unwrap();
        BodyReader::new(&body[..front], file.open().unwrap())
    }

    fn body() -> Vec<u8> {
        (0..SCAN_BYTES + BLOCK_BYTES + 77).map(|at| (at % 251) as u8).collect()
    }

    #[test]
    fn any_range_equals_the_body() {
        let body = body();
        for front in [0, 5] {
            let reader = reader_of(front, &body);
            let mut scanned = Vec::new();
            let blocks = reader.scan(|piece| scanned.extend_from_slice(piece)).unwrap();
            assert_eq!(scanned, body);
            let edges =
                [0, 1, 5, 6, BLOCK_BYTES, BLOCK_BYTES + 5, SCAN_BYTES + 6, body.len() - 1, body.len()];
            for (at, start) in edges.into_iter().enumerate() {
                for end in &edges[at + 1..] {
                    assert_eq!(reader.read(start..*end, &blocks).unwrap(), body[start..*end]);
                }
            }
        }
    }

    #[test]
    fn reused_buffer_shows_nothing_of_another_body() {
        let readers = [1, 2].map(|byte| reader_of(0, &[byte; BLOCK_BYTES]));
        let read = |index: usize| readers[index].read_unverified(0..BLOCK_BYTES);
        let held = read(0).unwrap();
        assert_eq!(read(1).unwrap(), [2; BLOCK_BYTES][..]);
        assert_eq!(held, [1; BLOCK_BYTES][..]);
        readers[0].tail.as_ref().unwrap().file.set_length(9).unwrap();
        assert!(matches!(read(0), Err(StoreError::Damaged { offset: 9, .. })));
    }

    #[test]
    fn damage_is_found_before_and_after_the_scan() {
        let reader = reader_of(0, &body());
        let blocks = reader.scan(|_| {}).unwrap();
        reader.tail.as_ref().unwrap().file.write_at(b"xx", BLOCK_BYTES as u64 + 9).unwrap();
        assert!(reader.read(0..BLOCK_BYTES, &blocks).is_ok());
        let found = reader.read(BLOCK_BYTES + 20..BLOCK_BYTES + 21, &blocks);
        assert!(matches!(found, Err(StoreError::Damaged { offset, .. }) if offset == BLOCK_BYTES as u64));
        assert!(matches!(reader.scan(|_| {}), Err(StoreError::Damaged { .. })));
    }
}
