//! Native puts that arrive in several parts. A connection charges its own put to the memory budget. If the
//! connection closes, the parts are kept so that the device can resume, until other uploads need the space.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mqe::DeviceName;
use mqe::frame::{Put, Welcome};
use mqe::parts::{PartError, PartSpan, Uploader, Uploads};

use crate::clock;
use crate::net::{
    IncomingBudget, MemoryReservation, PartialMessage, SPOOLED_BYTES_MIN, SenderKind, Upload, UploadError,
};

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How long an interrupted put keeps its file.
const FILE_KEPT_FOR: Duration = Duration::from_secs(24 * 3_600);
/// How long a device has to resume a put that is only in memory, once it has reconnected. The put may have expired at the device.
const RESUME_WITHIN: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(crate) struct MultipartPuts {
    budget: IncomingBudget,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    uploads: Uploads,
    interrupted: BTreeMap<DeviceName, InterruptedPut>,
}

/// A put whose connection has closed.
#[derive(Debug)]
struct InterruptedPut {
    since: Instant,
    /// When its device last reconnected.
    offered_at: Option<Instant>,
    reservation: MemoryReservation,
}

impl MultipartPuts {
    pub(crate) fn new(budget: IncomingBudget) -> Self {
        // Disable the limit of `Uploads`, because the shared budget applies instead.
        let state = State { uploads: Uploads::new(u64::MAX), interrupted: BTreeMap::new() };
        Self { budget, state: Mutex::new(state) }
    }

    /// Updates WELCOME to announce multi-part puts, and how much of an interrupted put has been received.
    pub(super) fn update_welcome(&self, device: DeviceName, welcome: &mut Welcome) -> Uploader {
        let mut state = self.lock();
        if let Some(put) = state.interrupted.get_mut(&device) {
            put.offered_at = Some(clock::instant());
        }
        state.uploads.welcome(device, welcome)
    }

    /// Adds a part, and returns the put once it is complete.
    pub(super) fn add(
        &self,
        uploader: Uploader,
        span: PartSpan,
        part: Put,
    ) -> Result<Option<Put>, PartError> {
        let mut state = self.lock();
        let added = state.uploads.add(clock::instant(), uploader, span, part);
        if added.is_ok() || state.uploads.received(&uploader.device()).is_none() {
            state.interrupted.remove(&uploader.device());
        }
        added
    }

    /// Moves the received parts of a long put to disk, or loads them if its last part has arrived. Returns whether all of them are
    /// in memory.
    pub(super) async fn spool(
        &self,
        uploader: Uploader,
        upload: &mut Upload,
        input: PartialMessage,
        has_last_part: bool,
    ) -> Result<bool, UploadError> {
        let device = uploader.device();
        let mut taken = None;
        if input.expected > SPOOLED_BYTES_MIN {
            let uploads = &mut self.lock().uploads;
            if uploads.is_current(uploader) {
                taken = uploads.buffer(&device).map(|buffer| Box::new(std::mem::take(buffer)));
            }
        }
        if has_last_part && let Some(buffer) = &mut taken {
            buffer.mark_complete();
        }
        upload.spool(input, taken.as_deref_mut()).await?;

        let Some(buffer) = taken else { return Ok(true) };
        let is_in_memory = buffer.moved_bytes() == 0;
        // A newer connection may have started the put again meanwhile.
        if let Some(vacant) = self.lock().uploads.buffer(&device).filter(|stored| stored.is_empty()) {
            *vacant = *buffer;
        }
        Ok(is_in_memory)
    }

    /// Takes over the memory reservation of a put whose connection closed after `received` bytes, unless a
    /// newer connection has resumed the put.
    pub(super) fn interrupt(&self, uploader: Uploader, received: usize) {
        let mut state = self.lock();
        if state.uploads.received(&uploader.device()) == Some(received) {
            let on_disk = state.uploads.buffer(&uploader.device()).map_or(0, |buffer| buffer.moved_bytes());
            let reservation = self.budget.reserve(received - on_disk);
            let put = InterruptedPut { since: clock::instant(), offered_at: None, reservation };
            state.interrupted.insert(uploader.device(), put);
        }
    }

    /// Drops interrupted puts that are abandoned, or whose memory or disk space other uploads need. Never returns.
    pub(super) async fn sweep(&self) {
        loop {
            clock::sleep_until(Some(clock::instant() + SWEEP_INTERVAL)).await;
            let lacks_memory = self.budget.is_contended();
            let lacks_disk = self.budget.take_spool_overflow();
            let now = clock::instant();
            let State { uploads, interrupted } = &mut *self.lock();
            interrupted.retain(|device, InterruptedPut { since, offered_at, reservation }| {
                let has_file = uploads.buffer(device).is_some_and(|buffer| buffer.moved_bytes() > 0);
                let needs_file = has_file && (lacks_disk || *since + FILE_KEPT_FOR <= now);
                let needs_memory = lacks_memory && (!has_file || reservation.is_long());
                let is_abandoned = !has_file && offered_at.is_some_and(|at| at + RESUME_WITHIN <= now);
                let is_dropped = (needs_file || needs_memory || is_abandoned)
                    && *since + SenderKind::Device.contended_stall_max() <= now;
                if is_dropped {
                    uploads.discard(device);
                }
                !is_dropped
            });
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
