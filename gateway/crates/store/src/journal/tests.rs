//! Tests for the individual journal rules in store.md#records-units-and-groups and the sections after it. The
//! random crash tests are in `crash`.

mod corruption;
mod directory;
mod index;
mod live_bytes;
mod rules;
mod sharing;
mod space;
mod uncommitted;

use std::sync::Arc;

use bytes::Bytes;

use super::crash::RecordingWatch;
use super::{Journal, OpenOptions};
use crate::files::sim::SimFiles;
use crate::format::group::{GroupHeader, GroupKind};
use crate::{
    Batch, Commit, Deletion, MessagePlacement, NewMessage, OwnerId, Recovered, Store, StoreError, Watch,
};

/// A journal on a simulated disk, whose committer is driven by the test.
struct Rig {
    files: SimFiles,
    watch: Arc<RecordingWatch>,
    journal: Option<Box<Journal>>,
    clock_ms: u64,
    segment_bytes: u64,
}

impl Rig {
    fn new() -> Self {
        let mut rig = Self::on(SimFiles::new(1));
        rig.open().unwrap();
        rig
    }

    /// Returns a rig for existing files, with the smallest segments, without opening the store.
    fn on(files: SimFiles) -> Self {
        Self { files, watch: Arc::default(), journal: None, clock_ms: 0, segment_bytes: 0 }
    }

    fn open(&mut self) -> Result<Recovered, StoreError> {
        self.journal = None;
        self.watch = Arc::default();
        let watch = Arc::clone(&self.watch) as Arc<dyn Watch>;
        let options = OpenOptions {
            index: false,
            segment_bytes: self.segment_bytes,
            cache_bytes: 0,
            ..OpenOptions::new("", watch)
        };
        let (journal, recovered) = Journal::open_inline(Arc::new(self.files.clone()), &options)?;
        self.journal = Some(Box::new(journal));
        Ok(recovered)
    }

    /// Simulates a process kill, which keeps the page cache, and opens the store again.
    fn reopen(&mut self) -> Result<Recovered, StoreError> {
        self.journal = None;
        self.files.kill();
        self.open()
    }

    fn journal(&mut self) -> &mut Journal {
        self.journal.as_mut().unwrap()
    }

    /// Submits a batch without running the committer.
    fn submit<T>(&mut self, work: impl FnOnce(&mut Batch) -> T) -> T {
        let mut batch = self.journal().begin();
        let result = work(&mut batch);
        self.journal().submit(batch);
        result
    }

    fn write<T>(&mut self, work: impl FnOnce(&mut Batch) -> T) -> T {
        let result = self.submit(work);
        self.journal().process_jobs_inline();
        result
    }

    fn put(&mut self, body_bytes: usize) -> MessagePlacement {
        self.write(|batch| batch.message(message(body_bytes)))
    }

    fn delete(&mut self, stored: &MessagePlacement) {
        let deletions = vec![Deletion { id: stored.id, place: stored.place }];
        self.write(|batch| batch.commit(Commit { kills: deletions, ..Commit::default() }));
    }

    /// Advances the clock until a checkpoint is due, and writes it.
    fn checkpoint(&mut self) {
        for _ in 0..2 {
            self.clock_ms += 60_000;
            let clock_ms = self.clock_ms;
            self.journal().maintain(clock_ms);
        }
        self.journal().process_jobs_inline();
        let clock_ms = self.clock_ms;
        self.journal().maintain(clock_ms);
    }

    /// Returns the group headers at all block boundaries of a segment.
    fn headers(&self, segment: u32) -> Vec<GroupHeader> {
        let content = self.files.content(&format!("journal/{segment:08}.seg")).unwrap();
        content.chunks(4096).filter_map(|block| GroupHeader::decode(block).map(|h| h.0)).collect()
    }

    /// Returns the names of the segment files, excluding spare and reserve files.
    fn segments(&self) -> Vec<String> {
        let names = crate::files::Files::list(&self.files, "journal").unwrap();
        names.into_iter().filter(|name| name.ends_with(".seg")).collect()
    }

    fn check_disk_space(&mut self) {
        self.journal().check_disk_space_inline();
    }

    /// Fills the disk completely, including the reserve.
    fn fill_disk(&mut self) {
        self.journal().exhaust_reserve_inline();
        self.files.set_free_space(Some(0));
    }
}

fn message(body_bytes: usize) -> NewMessage {
    NewMessage {
        unit: None,
        owner: OwnerId(1),
        order: None,
        priority: 4,
        persistent: true,
        expiry_ms: 0,
        tags: [0, 0],
        envelope: Bytes::from_static(b"envelope"),
        body: Bytes::from(vec![b'x'; body_bytes]),
        file: None,
    }
}

fn is_sync_marker(header: &GroupHeader) -> bool {
    header.kind == GroupKind::SyncMarker
}
