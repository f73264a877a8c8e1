//! Native puts that arrive in several parts. A connection charges its own put to the memory budget. If the
//! connection closes, the parts are kept so that the device can resume, until other uploads need the memory.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mqe::DeviceName;
use mqe::frame::{Put, Welcome};
use mqe::parts::{PartError, PartSpan, Uploader, Uploads};

use crate::clock;
use crate::net::{IncomingBudget, MemoryReservation, SenderKind};

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct MultipartPuts {
    budget: IncomingBudget,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    uploads: Uploads,
    /// The puts whose connection has closed, with the time of the close and their memory reservation.
    interrupted: BTreeMap<DeviceName, (Instant, MemoryReservation)>,
}

impl MultipartPuts {
    pub(crate) fn new(budget: IncomingBudget) -> Self {
        // Disable the limit of `Uploads`, because the shared budget applies instead.
        let state = State { uploads: Uploads::new(u64::MAX), interrupted: BTreeMap::new() };
        Self { budget, state: Mutex::new(state) }
    }

    /// Updates WELCOME to announce multi-part puts, and how much of an interrupted put has been received.
    pub(super) fn update_welcome(&self, device: DeviceName, welcome: &mut Welcome) -> Uploader {
        self.lock().uploads.welcome(device, welcome)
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

    /// Takes over the memory reservation of a put whose connection closed after `received` bytes, unless a
    /// newer connection has resumed the put.
    pub(super) fn interrupt(&self, uploader: Uploader, received: usize) {
        let mut state = self.lock();
        if state.uploads.received(&uploader.device()) == Some(received) {
            state.interrupted.insert(uploader.device(), (clock::instant(), self.budget.reserve(received)));
        }
    }

    /// Drops interrupted puts whenever other uploads wait for memory. Never returns.
    pub(super) async fn sweep(&self) {
        loop {
            clock::sleep_until(Some(clock::instant() + SWEEP_INTERVAL)).await;
            if !self.budget.is_contended() {
                continue;
            }
            let (now, idle_max) = (clock::instant(), SenderKind::Device.contended_stall_max());
            let State { uploads, interrupted } = &mut *self.lock();
            for (device, _) in interrupted.extract_if(.., |_, (since, _)| *since + idle_max <= now) {
                uploads.discard(&device);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
