//! Encodes and decodes the journal's on-disk format, as specified in `disk-format.md`. All integers are
//! little-endian.
//!
//! `layout` decides where records are written, and `journal` interprets them.

pub(crate) mod checkpoint;
pub(crate) mod copies;
pub(crate) mod footer;
pub(crate) mod group;
pub(crate) mod message;
pub(crate) mod record;

/// The newest version in the `format` file that this code writes and reads. It adds compact messages.
pub(crate) const VERSION: u32 = 3;
/// The oldest version that this code can write, for a mirrored store that older nodes may take over.
pub(crate) const PLAIN_VERSION: u32 = 2;

/// The alignment of groups (store.md#records-units-and-groups), which ensures that an acknowledged byte is
/// never rewritten.
pub(crate) const BLOCK: u64 = 4096;

/// A bounds-checked reader for untrusted bytes.
#[derive(Debug)]
pub(crate) struct Cursor<'a> {
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub(crate) fn bytes(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(count)?;
        self.rest = rest;
        Some(taken)
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.bytes(1).map(|b| b[0])
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.bytes(4).and_then(|b| b.try_into().ok()).map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.bytes(8).and_then(|b| b.try_into().ok()).map(u64::from_le_bytes)
    }

    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }
}

/// Appends little-endian integers to a buffer.
pub(crate) trait WriteLittleEndian {
    fn put_u32(&mut self, value: u32);
    fn put_u64(&mut self, value: u64);
}

impl WriteLittleEndian for Vec<u8> {
    fn put_u32(&mut self, value: u32) {
        self.extend_from_slice(&value.to_le_bytes());
    }

    fn put_u64(&mut self, value: u64) {
        self.extend_from_slice(&value.to_le_bytes());
    }
}
