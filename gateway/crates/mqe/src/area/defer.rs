//! Delayed release: the message keeps its position in the queue, but is skipped until its delay has passed.
//!
//! Delays are only a hint, so they are not stored. They survive a reconnect, but not a restart.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use store::{Batch, Id};

use super::device::Device;
use super::{Area, AreaEffect};
use crate::{ConnId, Now, RequestId, Uid};

/// The maximum number of delayed messages per device, because each GET has to skip them. Further releases get
/// no delay.
const DELAYS_MAX: usize = 1_024;
/// The maximum length of a delay.
const DELAY_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The maximum number of delays that expire in one step.
const STEP_MAX: usize = 1_000;

/// The delayed messages, by device number and id. Some of them may already have been deleted.
#[derive(Debug, Default)]
pub(super) struct Delays {
    all: BTreeSet<(u32, Id)>,
    deadlines: BTreeSet<(Instant, u32, Id)>,
}

impl Delays {
    pub(super) fn contains(&self, number: u32, id: Id) -> bool {
        self.all.contains(&(number, id))
    }

    /// Returns the number of the device's messages that a GET can retrieve now.
    pub(super) fn ready_count(&self, device: &Device) -> usize {
        let candidates = device.candidates();
        let delayed = self.ids_for(device.number).filter(|id| candidates.find(*id).is_some()).count();
        device.available_count().min(candidates.len() - delayed)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, ..)| *at)
    }

    fn ids_for(&self, number: u32) -> impl Iterator<Item = Id> {
        self.all.range((number, Id::from_u64(0))..=(number, Id::from_u64(u64::MAX))).map(|(_, id)| *id)
    }
}

impl Area {
    /// Like [`Area::release`], but the message is not delivered again for `delay_ms` milliseconds.
    pub fn defer(
        &mut self,
        now: Now,
        conn: ConnId,
        request: RequestId,
        (uid, delay_ms): (Uid, u32),
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.now = now.instant;
        let Some(number) = self.require_resumed(conn, request, out) else { return };
        self.delay(number, uid, delay_ms);
        self.release(now, conn, request, uid, batch, out);
    }

    /// Sets the current time before a call that does not take it. Delays in a RESUME are measured from this
    /// time.
    pub fn set_time(&mut self, now: Now) {
        self.now = now.instant;
    }

    /// Starts the delay of an in-doubt message that is about to be requeued.
    pub(super) fn delay(&mut self, number: u32, uid: Uid, delay_ms: u32) {
        let active = self.devices.get(number).and_then(|device| device.active.as_deref());
        let is_in_doubt =
            uid == self.uid(uid.id) && active.is_some_and(|active| active.in_doubt.contains_key(&uid.id));
        if is_in_doubt
            && self.delays.ids_for(number).count() < DELAYS_MAX
            && self.delays.all.insert((number, uid.id))
        {
            let delay = Duration::from_millis(delay_ms.into()).min(DELAY_MAX);
            self.delays.deadlines.insert((self.now + delay, number, uid.id));
        }
    }

    pub(super) fn expire_delays(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<AreaEffect>) {
        let mut devices = BTreeSet::new();
        for _ in 0..STEP_MAX {
            if self.delays.next_deadline().is_none_or(|at| at > now.instant) {
                break;
            }
            let Some((_, number, id)) = self.delays.deadlines.pop_first() else { break };
            self.delays.all.remove(&(number, id));
            devices.insert(number);
        }
        for number in devices {
            if !self.serve_waiting_get(number, now, batch, out) {
                self.wake(number, out);
            }
        }
    }
}
