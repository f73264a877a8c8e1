//! Builds a new store from salvaged data, using the normal journal writer.

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::progress;
use super::survey::CHECKPOINT;
use super::unfinished::{self, FORMAT};
use crate::bodies::BodyFile;
use crate::files::real::RealFiles;
use crate::files::{Files, map_io_error};
use crate::format::VERSION;
use crate::format::checkpoint::Checkpoint;
use crate::layout::JournalOffset;
use crate::sharing::BodyPlace;
use crate::{Batch, Journal, KeyedChange, NewMessage, OpenOptions, Position, Prepare, Store, StoreError};
use crate::{MessagePlacement, SharedBody, UnitId, Watch};

/// The size at which a batch is submitted.
const BATCH_BYTES: usize = 4 << 20;

/// A new store that is being filled with salvaged data.
#[derive(Debug)]
pub(crate) struct StoreBuilder {
    journal: Box<Journal>,
    waiter: Arc<DurabilityWaiter>,
    batch: Batch,
    /// The total size of the body files that the current batch refers to.
    file_bytes: usize,
    /// The places of the tails in the new store, by their end in the old one.
    tails: HashMap<JournalOffset, BodyPlace>,
}

/// The form in which the old store had a message.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OldForm {
    pub(crate) is_compact: bool,
    /// The end of the tail, which is the same for all messages that share it. `None` with a body file.
    pub(crate) tail_end: Option<JournalOffset>,
    pub(crate) tail_length: u32,
}

#[derive(Debug, Default)]
pub(crate) struct DurabilityWaiter {
    state: Mutex<(Position, Option<StoreError>)>,
    changed: Condvar,
}

impl DurabilityWaiter {
    fn lock(&self) -> MutexGuard<'_, (Position, Option<StoreError>)> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn wait(&self, position: Position) -> Result<(), StoreError> {
        let mut state = self.lock();
        loop {
            match &*state {
                (_, Some(error)) => return Err(error.clone()),
                (durable, None) if *durable >= position => return Ok(()),
                (_, None) => state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner),
            }
        }
    }
}

impl Watch for DurabilityWaiter {
    fn durable(&self, position: Position) {
        self.lock().0 = position;
        self.changed.notify_all();
    }

    fn failed(&self, error: StoreError) {
        self.lock().1 = Some(error);
        self.changed.notify_all();
    }
}

impl StoreBuilder {
    /// Creates an empty store whose first start number is above `start`, so that no old id is reused and new
    /// order keys sort after the old ones.
    pub(crate) fn new(directory: &Path, start: u32) -> Result<Self, StoreError> {
        let files = RealFiles::new(directory);
        files.make_directory("").map_err(map_io_error(&files, "create", ""))?;
        let checkpoint = Checkpoint { start, ..Checkpoint::default() };
        let version = format!("{VERSION}\n");
        for (path, bytes) in [(CHECKPOINT, checkpoint.encode()), (FORMAT, version.into_bytes())] {
            let file = files.create(path, 0).map_err(map_io_error(&files, "create", path))?;
            file.write_at(&bytes, 0).map_err(map_io_error(&files, "write", path))?;
            file.sync().map_err(map_io_error(&files, "sync", path))?;
        }
        files.sync_directory("").map_err(map_io_error(&files, "sync", ""))?;
        let waiter = Arc::new(DurabilityWaiter::default());
        let watch = Arc::clone(&waiter) as Arc<dyn Watch>;
        let options = OpenOptions { index: false, ..OpenOptions::new(directory, watch) };
        let (journal, _) = Journal::open(options)?;
        // Mark the store as unfinished, so that it cannot be opened as a complete one.
        unfinished::begin(&files)?;
        let mut journal = Box::new(journal);
        let batch = journal.begin();
        Ok(Self { journal, waiter, batch, file_bytes: 0, tails: HashMap::new() })
    }

    pub(crate) fn new_unit(&mut self) -> UnitId {
        self.batch.new_unit()
    }

    /// Adds a message. It is packed or shares its tail only if it did in the old store.
    pub(crate) fn add_message(
        &mut self,
        message: NewMessage,
        old: OldForm,
    ) -> Result<MessagePlacement, StoreError> {
        self.file_bytes += message.file.as_ref().map_or(0, |file| file.length() as usize);
        // The bodies of two messages are known to be equal only within both of their old tails.
        let within_old_tail = |mut place: BodyPlace| {
            place.tail.length = place.tail.length.min(old.tail_length);
            place
        };
        let known = old.tail_end.and_then(|end| self.tails.get(&end)).copied().map(within_old_tail);
        // An empty body withdraws the previous offer.
        let offered = if known.is_some() { message.body.clone() } else { Bytes::new() };
        self.batch.share_body(SharedBody::stored(offered, known));
        let prefix_length = message.body.len() - old.tail_length as usize;
        let stored = match old.is_compact {
            true => self.batch.packed_message(message, prefix_length),
            false => self.batch.message(message),
        };
        let place = self.batch.find(stored.id).and_then(|(planned, new)| self.batch.body_place(planned, new));
        if let Some((end, place)) = old.tail_end.zip(place)
            && known.is_none_or(|known| (known.segment, known.tail.end) != (place.segment, place.tail.end))
        {
            self.tails.insert(end, within_old_tail(place));
        }
        self.flush_if_large()?;
        Ok(stored)
    }

    pub(crate) fn add_keyed(&mut self, unit: Option<UnitId>, change: KeyedChange) -> Result<(), StoreError> {
        self.batch.keyed(unit, change);
        self.flush_if_large()
    }

    pub(crate) fn prepare(&mut self, prepare: Prepare) -> Result<(), StoreError> {
        self.batch.prepare(prepare);
        self.flush_if_large()
    }

    pub(crate) fn write_body_file(&self, bytes: &[u8]) -> Result<BodyFile, StoreError> {
        self.journal.body_files().write(bytes)
    }

    /// Makes all data durable and closes the store. The directory is still marked as unfinished.
    pub(crate) fn finish(mut self) -> Result<(), StoreError> {
        self.flush()?;
        self.journal.close()
    }

    fn flush_if_large(&mut self) -> Result<(), StoreError> {
        if self.batch.bytes() + self.file_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        // An empty batch causes no durability notification, so there is nothing to wait for.
        if self.batch.is_empty() {
            return Ok(());
        }
        progress::add_written(self.batch.bytes() + self.file_bytes);
        let empty = Batch::detached(0);
        let position = self.journal.submit(std::mem::replace(&mut self.batch, empty));
        self.file_bytes = 0;
        self.waiter.wait(position)?;
        self.batch = self.journal.begin();
        Ok(())
    }
}
