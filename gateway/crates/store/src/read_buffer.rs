//! Reuses the buffers into which ranges of bodies are read (store.md#streaming).

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of unused buffers that are kept, and the length of the longest.
const SPARES_MAX: usize = 16;
const SPARE_BYTES_MAX: usize = 512 << 10;

/// The unused buffers, newest first.
static SPARES: Mutex<VecDeque<Vec<u8>>> = Mutex::new(VecDeque::new());

/// A buffer that is kept for another read when it is dropped.
#[derive(Debug)]
pub(crate) struct ReadBuffer(Vec<u8>);

impl ReadBuffer {
    /// Returns a buffer of `length` bytes if `fill` succeeds. That must overwrite all of it, because it may hold another body.
    pub(crate) fn filled<E>(length: usize, fill: impl FnOnce(&mut [u8]) -> Result<(), E>) -> Result<Self, E> {
        let mut buffer = Self(take_spare(length).unwrap_or_else(|| vec![0; length]));
        fill(&mut buffer.0)?;
        Ok(buffer)
    }
}

impl AsRef<[u8]> for ReadBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        if self.0.len() <= SPARE_BYTES_MAX {
            let mut spares = spares();
            spares.truncate(SPARES_MAX - 1);
            spares.push_front(std::mem::take(&mut self.0));
        }
    }
}

/// Only an equal length will do, because the caller counts that much against its memory budget.
fn take_spare(length: usize) -> Option<Vec<u8>> {
    let mut spares = spares();
    let index = spares.iter().position(|spare| spare.len() == length)?;
    spares.remove(index)
}

fn spares() -> MutexGuard<'static, VecDeque<Vec<u8>>> {
    SPARES.lock().unwrap_or_else(PoisonError::into_inner)
}
