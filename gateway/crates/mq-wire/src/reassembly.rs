//! A buffer for reassembling the segments of a long message.
//!
//! Memory use is proportional to the bytes received. The buffer grows in fixed-size blocks, which the
//! allocator can reuse. Buffers that double in size fragment the heap, and a large number of them needs
//! several times their content in address space.
//!
//! The caller of a protocol's state machine may move the received bytes to other storage. The state machine then holds
//! the complete message back until the caller has restored them.

use std::any::Any;
use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;

const BLOCK_BYTES: usize = if cfg!(test) { 16 } else { 256 << 10 };

/// The number of moved bytes of which a copy is kept, for [`ReassemblyBuffer::truncate`].
const HEAD_BYTES: usize = 1_024;

/// The received part of a message.
#[doc(hidden)]
#[derive(Default)]
#[non_exhaustive]
pub struct ReassemblyBuffer {
    full_blocks: Vec<Vec<u8>>,
    last_block: Vec<u8>,
    length: usize,
    expected: usize,
    is_complete: bool,
    /// The number of bytes that precede the blocks, and are in `storage`.
    moved_bytes: usize,
    head: Vec<u8>,
    storage: Option<Arc<dyn Any + Send + Sync + RefUnwindSafe>>,
}

impl ReassemblyBuffer {
    /// Returns the number of bytes received, including moved ones.
    pub fn len(&self) -> usize {
        self.length
    }

    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Returns the message's length if it is known, or else the maximum.
    pub fn expected(&self) -> usize {
        self.expected
    }

    pub fn moved_bytes(&self) -> usize {
        self.moved_bytes
    }

    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Appends a segment. Never reserves memory beyond the `expected` total length.
    pub fn append(&mut self, segment: &[u8], expected: usize) {
        if self.last_block.len() + segment.len() > self.last_block.capacity() {
            if !self.last_block.is_empty() && self.last_block.len() + segment.len() > BLOCK_BYTES {
                self.full_blocks.push(std::mem::take(&mut self.last_block));
            }
            let in_memory = self.length - self.moved_bytes;
            let growth = in_memory.min(BLOCK_BYTES.saturating_sub(self.last_block.len()));
            self.last_block
                .reserve_exact(growth.min(expected.saturating_sub(self.length)).max(segment.len()));
        }
        self.last_block.extend_from_slice(segment);
        self.length += segment.len();
        self.expected = expected;
    }

    /// Marks the message as complete.
    pub fn finish(&mut self) {
        self.expected = self.length;
        self.mark_complete();
    }

    /// Like [`Self::finish`], for a caller that appends the last segment only once the buffer is restored.
    pub fn mark_complete(&mut self) {
        self.is_complete = true;
    }

    /// Returns the caller's storage for moved bytes, which is dropped with them.
    pub fn storage<T: Any + Send + Sync + RefUnwindSafe>(&mut self, create: impl FnOnce() -> T) -> Arc<T> {
        let existing = self.storage.clone().and_then(|it| (it as Arc<dyn Any + Send + Sync>).downcast().ok());
        let storage = existing.unwrap_or_else(|| Arc::new(create()));
        self.storage = Some(Arc::<T>::clone(&storage));
        storage
    }

    /// Returns the bytes that are in memory.
    pub fn copy_unmoved(&self) -> Vec<u8> {
        Vec::from_iter(self.blocks()).concat()
    }

    /// Frees those bytes, once the storage has them.
    pub fn mark_moved(&mut self) {
        if self.moved_bytes == 0 {
            self.head = self.blocks().flatten().take(HEAD_BYTES).copied().collect();
        }
        self.full_blocks = Vec::new();
        self.last_block = Vec::new();
        self.moved_bytes = self.length;
    }

    /// Brings the whole message into one allocation. `read` fills in the moved bytes.
    pub fn restore<E>(&mut self, read: impl FnOnce(&mut [u8]) -> Result<(), E>) -> Result<(), E> {
        let mut content = vec![0; self.expected.max(self.length)];
        content.truncate(self.moved_bytes);
        read(&mut content)?;
        for block in self.blocks() {
            content.extend_from_slice(block);
        }
        self.replace_content(content);
        Ok(())
    }

    /// Keeps at most `length` bytes from the start, and frees the rest.
    pub fn truncate(&mut self, length: usize) {
        let first = if self.moved_bytes > 0 {
            &self.head
        } else {
            self.full_blocks.first().unwrap_or(&self.last_block)
        };
        self.replace_content(first[..first.len().min(length)].to_vec());
        self.expected = self.length;
    }

    /// Returns the message. No bytes may be moved.
    pub fn into_bytes(self) -> Bytes {
        debug_assert_eq!(self.moved_bytes, 0);
        if self.full_blocks.is_empty() {
            return self.last_block.into();
        }
        let mut content = Vec::with_capacity(self.length);
        self.full_blocks
            .into_iter()
            .chain([self.last_block])
            .for_each(|block| content.extend_from_slice(&block));
        content.into()
    }

    fn blocks(&self) -> impl Iterator<Item = &[u8]> {
        self.full_blocks.iter().chain([&self.last_block]).map(Vec::as_slice)
    }

    fn replace_content(&mut self, last_block: Vec<u8>) {
        let Self { expected, is_complete, .. } = *self;
        *self = Self { length: last_block.len(), last_block, expected, is_complete, ..Self::default() };
    }
}

/// Shows only the length, because the content may be a password.
impl fmt::Debug for ReassemblyBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moved_bytes_can_be_restored_or_truncated() {
        let buffer = || {
            let mut buffer = ReassemblyBuffer::default();
            buffer.append(b"moved ", 10);
            assert_eq!(buffer.copy_unmoved(), b"moved ");
            buffer.mark_moved();
            buffer.append(b"kept", 10);
            buffer
        };
        let mut restored = buffer();
        restored.restore(|moved| std::io::Read::read_exact(&mut &b"moved "[..], moved)).unwrap();
        assert_eq!(restored.into_bytes(), "moved kept");

        let mut truncated = buffer();
        truncated.truncate(3);
        assert_eq!(truncated.into_bytes(), "mov");
    }

    #[test]
    fn reassembles_any_segment_size_in_small_blocks() {
        let content: Vec<u8> = (0..100).collect();
        for segment_bytes in 1..40 {
            let (mut joined, mut truncated) = (ReassemblyBuffer::default(), ReassemblyBuffer::default());
            for segment in content.chunks(segment_bytes) {
                joined.append(segment, content.len());
                truncated.append(segment, usize::MAX);
                assert!(joined.last_block.capacity() <= BLOCK_BYTES.max(segment_bytes).min(2 * joined.len()));
            }
            truncated.truncate(3);
            assert_eq!((truncated.len(), truncated.into_bytes()), (3, Bytes::copy_from_slice(&content[..3])));
            assert_eq!((joined.len(), joined.into_bytes()), (100, content.clone().into()));
        }
    }
}
