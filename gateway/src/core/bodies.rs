//! Body I/O outside the core: reads stored bodies under a global memory budget, and writes large bodies to
//! files.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use qmgr::SegmentLocation;
use store::{
    BODY_FILE_BYTES, BodyFile, BodyFiles, BodyRef, Id, Location, OpenRecord, Record, ShareableRecord,
    StoreError,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::system;

/// The number of bytes that one semaphore permit represents.
const UNIT_BYTES: usize = 1024;
/// The maximum size of a short body. The limit is lower if the budget is small.
const SHORT_BYTES_MAX: usize = 64 * 1024;
/// Short bodies get `1 / SHORT_DIVISOR` of the budget, and each short body at most `1 / SHORT_DIVISOR` of
/// that share.
const SHORT_DIVISOR: u32 = 8;

/// The memory budget for bodies in flight. Clones share one budget.
///
/// An eighth is reserved for short bodies. Peers that request long messages and read them slowly, or not at
/// all, therefore delay only each other until they are disconnected.
///
/// A task must not wait for a permit while it holds one, because two such tasks could deadlock. To hold
/// several bodies, request their total size, or take further permits only with [`BodyBudget::try_acquire`].
#[derive(Debug, Clone)]
pub(crate) struct BodyBudget {
    long: MemoryBudget,
    short: MemoryBudget,
    short_bytes: usize,
}

#[derive(Debug, Clone)]
struct MemoryBudget {
    semaphore: Arc<Semaphore>,
    units: u32,
}

/// A reservation from the budget, released on drop. Hold it until the bytes have been sent to the peer.
#[derive(Debug)]
pub(crate) struct MemoryPermit {
    _units: OwnedSemaphorePermit,
}

impl BodyBudget {
    /// Creates the budget that all readers share.
    pub(crate) fn new(in_flight_bytes_max: u64) -> Self {
        let units_max = (Semaphore::MAX_PERMITS as u64).min(u64::from(u32::MAX));
        let units = (in_flight_bytes_max / UNIT_BYTES as u64).clamp(1, units_max) as u32;
        let short = units / SHORT_DIVISOR;
        let budget = |units: u32| MemoryBudget { semaphore: Arc::new(Semaphore::new(units as usize)), units };
        let short_bytes = SHORT_BYTES_MAX.min((short / SHORT_DIVISOR) as usize * UNIT_BYTES);
        Self { long: budget(units - short), short: budget(short), short_bytes }
    }

    fn budget_for(&self, bytes: usize) -> &MemoryBudget {
        if bytes <= self.short_bytes { &self.short } else { &self.long }
    }

    /// Waits until `bytes` can be reserved. A request that exceeds the budget reserves all of it.
    pub(crate) async fn acquire(&self, bytes: usize) -> Option<MemoryPermit> {
        self.budget_for(bytes).acquire(bytes).await
    }

    /// Reserves `bytes` if half of the budget for long bodies then remains, for a task that can do without them.
    pub(crate) fn try_acquire_spare(&self, bytes: usize) -> Option<MemoryPermit> {
        let units = self.long.units_for(bytes);
        let is_spare = self.long.semaphore.available_permits() >= (units + self.long.units / 2) as usize;
        let units =
            is_spare.then(|| Arc::clone(&self.long.semaphore).try_acquire_many_owned(units).ok())??;
        Some(MemoryPermit { _units: units })
    }

    /// Reserves enough for any message of a device that has this body file, or none.
    pub(crate) async fn acquire_for(&self, body: &BodyRef) -> Option<MemoryPermit> {
        self.acquire(body.file_bytes().max(mqe::frame::FRAME_BYTES_MAX)).await
    }

    /// Reserves `bytes` if they are available now.
    pub(crate) fn try_acquire(&self, bytes: usize) -> Option<MemoryPermit> {
        let budget = self.budget_for(bytes);
        let units = Arc::clone(&budget.semaphore).try_acquire_many_owned(budget.units_for(bytes)).ok()?;
        Some(MemoryPermit { _units: units })
    }
}

impl MemoryBudget {
    async fn acquire(&self, bytes: usize) -> Option<MemoryPermit> {
        // The semaphore is never closed, so this always succeeds eventually.
        let units = Arc::clone(&self.semaphore).acquire_many_owned(self.units_for(bytes)).await.ok()?;
        Some(MemoryPermit { _units: units })
    }

    fn units_for(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX).clamp(1, self.units)
    }
}

/// Reads a record, on the blocking pool if it is not in memory. The caller must hold a permit for it.
pub(crate) async fn read(body: BodyRef) -> Result<Record, StoreError> {
    read_shareable(body).await.map(|read| read.record)
}

/// Like [`read`], for a message whose body will be stored again.
pub(crate) async fn read_shareable(body: BodyRef) -> Result<ShareableRecord, StoreError> {
    // Try inline first, because a thread switch costs many times more than the read.
    if let Some(record) = body.try_read_shareable() {
        return Ok(record);
    }
    read_blocking(move || body.read_shareable()).await
}

/// Opens a record, without reading its body file. The caller must hold a permit for the rest.
pub(crate) async fn open(body: BodyRef) -> Result<OpenRecord, StoreError> {
    read_blocking(move || body.open()).await
}

/// Runs a read of the store on the blocking pool.
pub(crate) async fn read_blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    system::blocking(read).await.unwrap_or_else(|panicked| {
        Err(StoreError::Io { action: "read", path: "a record".to_owned(), error: panicked.to_string() })
    })
}

/// The records of one message. The first holds the descriptor and data, and the others hold further data.
#[derive(Debug)]
pub(crate) struct MessageRecords {
    pub(crate) first: BodyRef,
    /// The further records, each with its data length in bytes.
    pub(crate) rest: Vec<(BodyRef, u32)>,
}

impl MessageRecords {
    /// Looks up the records of a message with `find`.
    pub(crate) fn locate(
        id: Id,
        location: Location,
        parts: &[SegmentLocation],
        find: impl Fn(Id, Location) -> BodyRef,
    ) -> Self {
        let rest = parts.iter().map(|part| (find(part.id, part.place), part.body_length)).collect();
        Self { first: find(id, location), rest }
    }

    /// Returns the number of data bytes that [`MessageRecords::read_up_to`] reads from a message of `total` bytes.
    pub(crate) fn bytes_up_to(&self, needed: usize, total: usize) -> usize {
        let rest: usize = self.rest.iter().map(|(_, bytes)| *bytes as usize).sum();
        let first = total.saturating_sub(rest);
        first + self.lengths_up_to(needed, first).sum::<usize>()
    }

    /// Reads all records and concatenates their data.
    pub(crate) async fn read(self) -> Result<Record, StoreError> {
        self.read_up_to(usize::MAX).await
    }

    /// Reads as many records as it takes to get `needed` bytes of data, or all of them if the message is
    /// shorter.
    pub(crate) async fn read_up_to(self, needed: usize) -> Result<Record, StoreError> {
        let record = read(self.first.clone()).await?;
        let first = record.body.len();
        let further = self.lengths_up_to(needed, first);
        let (count, length) = further.fold((0, first), |(count, sum), bytes| (count + 1, sum + bytes));
        if count == 0 {
            return Ok(record);
        }
        let mut body = BytesMut::with_capacity(length);
        body.extend_from_slice(&record.body);
        for (further, _) in self.rest.into_iter().take(count) {
            body.extend_from_slice(&read(further).await?.body);
        }
        Ok(Record { body: body.freeze(), file: None, ..record })
    }

    /// Returns the lengths of the records after the first that it takes to reach `needed` bytes.
    fn lengths_up_to(&self, needed: usize, first: usize) -> impl Iterator<Item = usize> + use<'_> {
        let mut before = first;
        self.rest.iter().map(|(_, bytes)| *bytes as usize).take_while(move |bytes| {
            let is_needed = before < needed;
            before += bytes;
            is_needed
        })
    }
}

/// Writes a body to a file, unless it is short enough for the journal.
pub(super) async fn write_long_body(files: &BodyFiles, body: &Bytes) -> Result<Option<BodyFile>, StoreError> {
    if body.len() <= BODY_FILE_BYTES {
        return Ok(None);
    }
    let files = files.clone();
    let body = body.clone();
    let written = system::blocking(move || files.write(&body)).await;
    written
        .unwrap_or_else(|panicked| {
            Err(StoreError::Io { action: "write", path: "a body".to_owned(), error: panicked.to_string() })
        })
        .map(Some)
}

/// Returns whether `body` ends with the file's content, which is the tail of `original`. If so, a record for
/// `body` can reuse the file.
pub(crate) fn has_same_tail(body: &[u8], original: &[u8], file: &BodyFile) -> bool {
    let Ok(length) = usize::try_from(file.length()) else { return false };
    let (Some(at), Some(original_at)) = (body.len().checked_sub(length), original.len().checked_sub(length))
    else {
        return false;
    };
    let (body, original) = (&body[at..], &original[original_at..]);
    // If no exit changed the data, both slices are the same memory and need no comparison.
    std::ptr::eq(body, original) || body == original
}

#[cfg(test)]
mod tests {
    use store::Store;
    use store::mem::MemStore;

    use super::*;

    #[test]
    fn body_with_same_tail_reuses_file() {
        let (store, _) = MemStore::new(None);
        let file = store.body_files().write(b"payload").unwrap();
        let stored = Bytes::from_static(b"header payload");
        let check =
            |body: &Bytes, expected| assert_eq!(has_same_tail(body, &stored, &file), expected, "{body:?}");
        check(&stored, true);
        check(&stored.slice(7..), true);
        check(&Bytes::from_static(b"other header payload"), true);
        check(&stored.slice(8..), false);
        check(&stored.slice(..13), false);
        check(&Bytes::from_static(b"header Payload"), false);
    }

    #[tokio::test]
    async fn oversized_request_takes_whole_budget() {
        let bodies = BodyBudget::new(80 * 1024);
        let total = bodies.acquire(1 << 30).await.unwrap();
        assert!(bodies.try_acquire(1025).is_none());
        drop(total);
        let half = bodies.acquire(35 * 1024).await.unwrap();
        assert!(bodies.try_acquire(36 * 1024).is_none());
        assert!(bodies.try_acquire(35 * 1024).is_some());
        drop(half);
    }

    #[tokio::test]
    async fn long_bodies_do_not_block_short_ones() {
        let bodies = BodyBudget::new(256 << 20);
        let long: Vec<MemoryPermit> = std::iter::from_fn(|| bodies.try_acquire(4 << 20)).collect();
        assert_eq!(long.len(), 56);
        let short: Vec<MemoryPermit> = std::iter::from_fn(|| bodies.try_acquire(64 << 10)).collect();
        assert_eq!(short.len(), 512, "an eighth of the budget");
        assert!(bodies.try_acquire(65 << 10).is_none());
    }
}
