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
    full: Vec<Vec<u8>>,
    last: Vec<u8>,
    length: usize,
}

impl ReassemblyBuffer {
    pub(crate) fn len(&self) -> usize {
        self.length
    }

    /// Appends a segment. Never reserves memory beyond the `expected` total length.
    pub(crate) fn append(&mut self, segment: &[u8], expected: usize) {
        if !self.last.is_empty() && self.last.len() + segment.len() > BLOCK_BYTES {
            self.full.push(std::mem::take(&mut self.last));
        }
        if self.last.len() + segment.len() > self.last.capacity() {
            let growth = self.length.min(BLOCK_BYTES.saturating_sub(self.last.len()));
            self.last.reserve_exact(growth.min(expected.saturating_sub(self.length)).max(segment.len()));
        }
        self.last.extend_from_slice(segment);
        self.length += segment.len();
    }

    /// Keeps at most `length` bytes of the first block, and frees the rest.
    pub(crate) fn truncate(&mut self, length: usize) {
        let first = self.full.first().unwrap_or(&self.last);
        let last = first[..first.len().min(length)].to_vec();
        *self = Self { full: Vec::new(), length: last.len(), last };
    }

    pub(crate) fn into_bytes(self) -> Bytes {
        if self.full.is_empty() {
            return self.last.into();
        }
        let mut content = Vec::with_capacity(self.length);
        self.full.into_iter().chain([self.last]).for_each(|block| content.extend_from_slice(&block));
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
                assert!(joined.last.capacity() <= BLOCK_BYTES.max(segment_bytes).min(2 * joined.len()));
            }
            truncated.truncate(3);
            assert_eq!((truncated.len(), truncated.into_bytes()), (3, Bytes::copy_from_slice(&content[..3])));
            assert_eq!((joined.len(), joined.into_bytes()), (100, content.clone().into()));
        }
    }
}
