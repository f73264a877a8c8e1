//! Splits a byte stream into frames. Memory is bounded, because an oversized frame is rejected as soon as its
//! length field is read.

use bytes::{Buf, Bytes, BytesMut};

use super::{HEAD_BYTES, LENGTH_BYTES};

/// An invalid frame length, which makes the rest of the stream unreadable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame exceeds the size limit.
    #[error("a frame of {length} bytes, the limit is {max}")]
    TooLong {
        /// The value of the length field.
        length: usize,
        /// The size limit.
        max: usize,
    },
    /// The frame is too short to hold a type and a request id.
    #[error("a frame of {length} bytes has no type and request id")]
    TooShort {
        /// The value of the length field.
        length: usize,
    },
}

/// Buffers received bytes until they form a complete frame.
#[derive(Debug)]
pub struct Splitter {
    buffer: BytesMut,
    frame_bytes_max: usize,
}

impl Splitter {
    /// Creates a splitter for frames of at most `frame_bytes_max` bytes, excluding the length field.
    pub fn new(frame_bytes_max: usize) -> Self {
        Self { buffer: BytesMut::new(), frame_bytes_max }
    }

    /// Changes the frame size limit.
    pub fn set_frame_bytes_max(&mut self, frame_bytes_max: usize) {
        self.frame_bytes_max = frame_bytes_max;
    }

    /// Appends received bytes. The caller must drain all frames before reading more, so that the buffer holds
    /// at most one frame plus one read.
    pub fn extend(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Discards the buffered input.
    pub fn clear(&mut self) {
        self.buffer = BytesMut::new();
    }

    /// Returns the number of buffered bytes.
    pub fn buffered(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the declared length of the next frame, if its length field has arrived.
    pub fn announced(&self) -> Option<usize> {
        self.buffer.first_chunk().map(|length| u32::from_be_bytes(*length) as usize)
    }

    /// Returns the next complete frame, without its length field.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some(length) = self.buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let length = u32::from_be_bytes(*length) as usize;
        if length > self.frame_bytes_max {
            return Err(FrameError::TooLong { length, max: self.frame_bytes_max });
        }
        if length < HEAD_BYTES {
            return Err(FrameError::TooShort { length });
        }
        if self.buffer.len() < LENGTH_BYTES + length {
            return Ok(None);
        }
        self.buffer.advance(LENGTH_BYTES);
        let frame = self.buffer.split_to(length).freeze();
        if self.buffer.is_empty() {
            // Free the buffer, so that an idle connection uses no memory for it.
            self.buffer = BytesMut::new();
        }
        Ok(Some(frame))
    }
}
