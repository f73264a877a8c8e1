//! A buffer for reassembling the segments of a long message.
//!
//! Memory use is proportional to the bytes received. The buffer grows in fixed-size blocks, which the
//! allocator can reuse. Buffers that double in size fragment the heap, and a large number of them needs
//! several times their content in address space.

use std::fmt;

use bytes::Bytes;

const BLOCK_BYTES: usize = if cfg!(test) { 16 } else { 256 << 10 };

#[derive(Default)]
pub(crate) struct ReassemblyBuffer {
    full_blocks: Vec<Vec<u8>>,
    last_block: Vec<u8>,
    length: usize,
}

impl ReassemblyBuffer {
    pub(crate) fn len(&self) -> usize {
        self.length
    }

    /// Appends a segment. Never reserves memory beyond the `expected` total length.
    pub(crate) fn append(&mut self, segment: &[u8], expected: usize) {
        if !self.last_block.is_empty() && self.last_block.len() + segment.len() > BLOCK_BYTES {
            self.full_blocks.push(std::mem::take(&mut self.last_block));
        }
        if self.last_block.len() + segment.len() > self.last_block.capacity() {
            let growth = self.length.min(BLOCK_BYTES.saturating_sub(self.last_block.len()));
            self.last_block
                .reserve_exact(growth.min(expected.saturating_sub(self.length)).max(segment.len()));
        }
        self.last_block.extend_from_slice(segment);
        self.length += segment.len();
    }

    /// Keeps at most `length` bytes of the first block, and frees the rest.
    pub(crate) fn truncate(&mut self, length: usize) {
        let first = self.full_blocks.first().unwrap_or(&self.last_block);
        let last_block = first[..first.len().min(length)].to_vec();
        *self = Self { full_blocks: Vec::new(), length: last_block.len(), last_block };
    }

    pub(crate) fn into_bytes(self) -> Bytes {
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
