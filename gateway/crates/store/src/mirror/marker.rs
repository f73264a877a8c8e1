//! The marker file `mirror`. It identifies a data directory as a replica, which must not be served
//! standalone, and records what the node knows of the database's history (mirror.md#lost-writes).
//!
//! The file has a fixed size and is updated in place, so that it can be written on a full disk. No line
//! crosses a sector, so a torn write leaves each line either old or new.

use std::fmt::Write;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{Head, History, StepId};
use crate::StoreError;
use crate::files::real::RealFiles;
use crate::files::{File, Files, map_io_error};

pub(crate) const NAME: &str = "mirror";
/// The temporary name under which the mirror writes a file.
pub(super) const TEMPORARY: &str = "mirror.new";

const FILE_BYTES: usize = 4096;
const HEADER_BYTES: usize = 512;
const LINE_BYTES: usize = 64;
const EARLIER_MAX: usize = (FILE_BYTES - HEADER_BYTES) / LINE_BYTES;

/// Returns whether a data directory is a replica of a mirror.
pub fn is_replica(directory: &Path) -> bool {
    directory.join(NAME).exists()
}

/// How far a data directory has followed its mirror.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The id of the mirror's store.
    pub store: u64,
    /// The last step that the node knows to have been durable.
    pub seen: u64,
    /// The last step up to which the directory has all acknowledged data.
    pub copied: u64,
    /// Whether another node is known to have sent the step `seen`.
    pub was_standby: bool,
}

/// Returns how far a data directory has followed its mirror, or `None` if it is not a replica.
#[doc(hidden)]
pub fn progress_of(directory: &Path) -> Result<Option<Progress>, StoreError> {
    let state = MarkerState::read(&RealFiles::new(directory))?;
    Ok(state.map(|state| Progress {
        store: state.store,
        seen: state.seen.seq,
        copied: state.copied,
        was_standby: ![0, state.holder].contains(&state.seen.holder),
    }))
}

/// The content of the marker file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct MarkerState {
    /// A step that is known to have been durable. A database that lacks it has lost writes. The files hold
    /// nothing acknowledged from a later step, except perhaps from `sent`.
    pub(super) seen: StepId,
    /// The step up to which the files hold all acknowledged data, or 0 if they are not a complete store.
    pub(super) copied: u64,
    pub(super) store: u64,
    pub(super) restored_at: u64,
    /// The epoch of the last lease that was held with this directory.
    pub(super) epoch: u64,
    pub(super) holder: u64,
    /// The last step that this lease sent with changes. It is synced before the step is acknowledged, whereas
    /// a power cut can leave `seen` behind.
    pub(super) sent: u64,
    /// The host's boot id when `sent` was written.
    pub(super) boot: u64,
    /// The last step of each of the latest epochs before that of `seen`, oldest first.
    pub(super) earlier: Vec<StepId>,
}

impl MarkerState {
    pub(super) fn for_store(head: &Head) -> Self {
        Self { store: head.store, restored_at: head.restored_at, ..Self::default() }
    }

    pub(super) fn read(files: &dyn Files) -> Result<Option<Self>, StoreError> {
        let Some(numbers) = read_numbers(files, NAME)? else { return Ok(None) };
        let damaged = || {
            let error = "it is damaged; move the directory away, and it is fetched from the database again";
            map_io_error(files, "read", NAME)(io::Error::other(error))
        };
        let mut state = Self::parse(&numbers).ok_or_else(damaged)?;
        // Without a reboot no write to this file was lost, so a step after `seen` was never acknowledged.
        if state.sent <= state.seen.seq || Some(state.boot) == files.boot_id() {
            (state.sent, state.boot) = (0, 0);
        }
        Ok(Some(state))
    }

    fn parse(numbers: &[u64]) -> Option<Self> {
        let (&[seq, store, restored_at, epoch, holder], rest) = numbers.split_first_chunk()?;
        let seen = StepId { seq, ..StepId::default() };
        let state = Self { seen, copied: seq, store, restored_at, epoch, holder, ..Self::default() };
        // The first format ends here.
        if rest.is_empty() {
            return Some(state);
        }
        let (&[epoch, holder, copied, sent, boot], rest) = rest.split_first_chunk()?;
        let (lines, []) = rest.as_chunks() else { return None };
        let earlier = lines.iter().map(|&[seq, epoch, holder]| StepId { seq, epoch, holder }).collect();
        Some(Self { seen: StepId { seq, epoch, holder }, copied, sent, boot, earlier, ..state })
    }

    /// Returns the step that may have been acknowledged just before a power cut.
    pub(super) fn in_doubt(&self) -> Option<StepId> {
        let step = StepId { seq: self.sent, epoch: self.epoch, holder: self.holder };
        (self.sent > self.seen.seq).then_some(step)
    }

    /// Returns whether `history` has all that this node knows to have been durable.
    pub(super) fn is_within(&self, history: &History) -> bool {
        history.contains(self.seen) && history.head.restored_at >= self.restored_at
    }

    /// Returns whether no other lease has written to `history` since it left this node's history. That is
    /// assumed if the marker does not identify its last step.
    pub(super) fn extends(&self, history: &History) -> bool {
        self.seen.holder == 0 || history.epochs_after(&self.epochs()).is_empty()
    }

    /// Returns the last known step of each recent epoch, oldest first.
    pub(super) fn epochs(&self) -> Vec<StepId> {
        self.earlier.iter().copied().chain([self.seen]).collect()
    }

    /// Records that the steps of `history` up to `seq` are durable. The history must contain `seen`.
    pub(super) fn learn(&mut self, history: &History, seq: u64) {
        for epoch in &history.epochs {
            let step = StepId { seq: epoch.last.seq.min(seq), ..epoch.last };
            let is_identified = step.seq == self.seen.seq && self.seen.holder == 0;
            if step.seq > self.seen.seq || is_identified {
                self.see(step);
            }
            if epoch.last.seq >= seq {
                break;
            }
        }
    }

    /// Records that `step`, which follows `seen`, is durable.
    pub(super) fn see(&mut self, step: StepId) {
        if step.holder != self.seen.holder && step.seq > self.seen.seq && self.seen.seq > 0 {
            self.earlier.push(self.seen);
            self.earlier.drain(..self.earlier.len().saturating_sub(EARLIER_MAX));
        }
        self.seen = step;
    }

    /// Writes the file durably.
    pub(super) fn write(self, files: &dyn Files) -> Result<Marker, StoreError> {
        let write = || {
            let content = self.encode();
            let Some(file) = files.open(NAME)? else { return replace(files, NAME, content.as_bytes()) };
            file.write_at(content.as_bytes(), 0)?;
            file.sync()?;
            Ok(file)
        };
        let file = write().and_then(|file| files.sync_directory("").map(|()| file));
        let file = file.map_err(map_io_error(files, "write", NAME))?;
        Ok(Marker(Mutex::new(OpenMarker { file: Some(file), state: self, is_complete: false })))
    }

    fn encode_header(&self) -> String {
        let Self { seen, copied, store, restored_at, epoch, holder, sent, boot, .. } = *self;
        let numbers =
            [seen.seq, store, restored_at, epoch, holder, seen.epoch, seen.holder, copied, sent, boot];
        encode_line(&numbers, HEADER_BYTES)
    }

    pub(super) fn encode(&self) -> String {
        let line = |index| match self.earlier.get(index) {
            Some(&StepId { seq, epoch, holder }) => encode_line(&[seq, epoch, holder], LINE_BYTES),
            None => encode_line(&[], LINE_BYTES),
        };
        std::iter::once(self.encode_header()).chain((0..EARLIER_MAX).map(line)).collect()
    }
}

/// The open marker file, which a replica shares with its lease.
#[derive(Debug)]
pub(super) struct Marker(Mutex<OpenMarker>);

#[derive(Debug)]
struct OpenMarker {
    /// `None` once the marker is closed.
    file: Option<Arc<dyn File>>,
    state: MarkerState,
    /// Whether the files hold all acknowledged data, so that `copied` follows `seen`.
    is_complete: bool,
}

impl Marker {
    pub(super) fn state(&self) -> MarkerState {
        self.lock().state.clone()
    }

    /// Changes the file without syncing it.
    pub(super) fn update(&self, change: impl FnOnce(&mut MarkerState)) -> io::Result<()> {
        let open = &mut *self.lock();
        let mut state = open.state.clone();
        change(&mut state);
        if state == open.state {
            return Ok(());
        }
        let text = if state.earlier == open.state.earlier { state.encode_header() } else { state.encode() };
        open.file()?.write_at(text.as_bytes(), 0)?;
        open.state = state;
        Ok(())
    }

    /// Makes the file durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        let open = self.lock();
        let file = open.file()?;
        // After a failed sync the system may drop the cached page, so make it dirty again.
        file.sync().inspect_err(|_| drop(file.write_at(open.state.encode().as_bytes(), 0)))
    }

    /// Records that the lease holder has fetched all files.
    pub(super) fn set_complete(&self) -> io::Result<()> {
        self.lock().is_complete = true;
        self.update(|state| state.copied = state.seen.seq)
    }

    /// Records that a step of this node's lease is durable.
    pub(super) fn confirm(&self, step: StepId) -> io::Result<()> {
        let is_complete = self.lock().is_complete;
        self.update(|state| {
            state.see(step);
            state.copied = if is_complete { step.seq } else { state.copied };
        })
    }

    /// Makes later changes fail, so that a lease that has ended cannot overwrite a newer state.
    pub(super) fn close(&self) {
        self.lock().file = None;
    }

    fn lock(&self) -> MutexGuard<'_, OpenMarker> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OpenMarker {
    fn file(&self) -> io::Result<&dyn File> {
        self.file.as_deref().ok_or_else(|| io::Error::other("the lease has ended"))
    }
}

pub(super) fn remove(files: &dyn Files) -> Result<(), StoreError> {
    files.remove(NAME).and_then(|()| files.sync_directory("")).map_err(map_io_error(files, "remove", NAME))
}

/// Replaces a file atomically. The caller syncs its directory.
pub(super) fn replace(files: &dyn Files, path: &str, content: &[u8]) -> io::Result<Arc<dyn File>> {
    if files.open(TEMPORARY)?.is_some() {
        files.remove(TEMPORARY)?;
    }
    let file = files.create(TEMPORARY, 0)?;
    file.write_at(content, 0)?;
    file.sync()?;
    files.rename(TEMPORARY, path)?;
    Ok(file)
}

/// Reads a small file of decimal numbers. The list is empty if the file holds anything else.
pub(super) fn read_numbers(files: &dyn Files, path: &str) -> Result<Option<Vec<u64>>, StoreError> {
    let failure = || map_io_error(files, "read", path);
    let Some(file) = files.open(path).map_err(failure())? else { return Ok(None) };
    let mut bytes = vec![0; FILE_BYTES];
    file.read_at(&mut bytes, 0).map_err(failure())?;
    let text = String::from_utf8_lossy(&bytes).replace('\0', " ");
    Ok(Some(text.split_whitespace().map(str::parse).collect::<Result<_, _>>().unwrap_or_default()))
}

fn encode_line(numbers: &[u64], bytes: usize) -> String {
    let mut line = String::with_capacity(bytes);
    for number in numbers {
        // Writing to a string cannot fail.
        let _ = write!(line, "{number:020} ");
    }
    format!("{line:0$}\n", bytes - 1)
}
