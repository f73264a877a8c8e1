//! MQTT wills: puts that a device registers with the gateway, to be made if its connection is lost.
//!
//! The caller runs each due will through the exits, and calls `Area::remove_will` in the unit of the put.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use store::Commit;

use crate::area::common::{DeviceNumber, keys};
use crate::area::registry::{Recipient, Registry};
use crate::area::sessions::Sessions;
use crate::frame::{Decoded, Frame, LENGTH_BYTES, Put};
use crate::{DeviceName, RequestId};

/// The time that a device has to reconnect after a gateway restart, since a restart does not mean that the
/// device failed.
const RESTART_GRACE_MS: u64 = 60_000;
/// The delay before a will that the caller has taken but not completed is due again.
const RETRY_MS: u64 = 5_000;
/// The maximum number of wills kept per device. Each connection completes the earlier wills, so several
/// remain only if connections break before that.
const PER_DEVICE_MAX: usize = 8;
/// The maximum number of wills returned by one call.
const STEP_MAX: usize = 256;

/// Identifies a will by its device and connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WillId(pub(crate) DeviceNumber, pub(crate) u64);

impl WillId {
    /// Returns the number of the device's session that left the will.
    #[doc(hidden)]
    pub fn session(self) -> u64 {
        self.1
    }
}

#[derive(Debug)]
struct Will {
    put: Put,
    delay_s: u32,
    state: State,
    due_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The will's connection is still open.
    Armed,
    /// The will is cancelled if the session is resumed before it is due.
    Delayed,
    /// The will was recovered at startup, and is cancelled by any login before it is due.
    Recovered,
    /// The will must be put, and cannot be cancelled.
    Due,
}

#[derive(Debug, Default)]
pub(crate) struct Wills {
    all: BTreeMap<WillId, Will>,
    due: BTreeSet<(u64, WillId)>,
}

impl Wills {
    pub(super) fn add(&mut self, id: WillId, put: Put, delay_s: u32, commit: &mut Commit) {
        for (oldest, ..) in self.for_device(id.0).into_iter().rev().skip(PER_DEVICE_MAX - 1) {
            self.remove(oldest, commit);
        }
        // The stored value is a PUT frame without its length prefix, with the delay as its request id.
        let value = Frame::Put(put.clone()).to_bytes(RequestId(delay_s)).slice(LENGTH_BYTES..);
        commit.set(keys::will(id.0, id.1), value);
        self.all.insert(id, Will { put, delay_s, state: State::Armed, due_ms: 0 });
    }

    pub(crate) fn recover(&mut self, id: WillId, value: &[u8], now_ms: u64) -> Option<()> {
        let (RequestId(delay_s), Decoded::Frame(Frame::Put(put))) =
            Frame::decode(&Bytes::copy_from_slice(value)).ok()?
        else {
            return None;
        };
        self.all.insert(id, Will { put, delay_s, state: State::Armed, due_ms: 0 });
        self.schedule(id, State::Recovered, now_ms + RESTART_GRACE_MS.max(u64::from(delay_s) * 1_000));
        Some(())
    }

    pub(super) fn remove(&mut self, id: WillId, commit: &mut Commit) {
        if let Some(will) = self.all.remove(&id) {
            self.due.remove(&(will.due_ms, id));
            commit.remove(keys::will(id.0, id.1));
        }
    }

    /// Removes a device's wills, and returns how many there were.
    pub(crate) fn remove_all(&mut self, number: DeviceNumber, commit: &mut Commit) -> usize {
        let wills = self.for_device(number);
        wills.iter().for_each(|(id, ..)| self.remove(*id, commit));
        wills.len()
    }

    /// Schedules the will of a lost connection. It is due after its delay or when the session expires,
    /// whichever is earlier.
    pub(super) fn connection_lost(&mut self, number: DeviceNumber, expiry_s: u32, now_ms: u64) {
        for (id, ..) in self.for_device(number).into_iter().filter(|(_, state, _)| *state == State::Armed) {
            let delay_s = self.all.get(&id).map_or(0, |will| will.delay_s.min(expiry_s));
            self.schedule(id, State::Delayed, now_ms + u64::from(delay_s) * 1_000);
        }
    }

    /// Cancels the wills that a new connection makes obsolete, and returns whether others remain.
    pub(super) fn device_reconnected(
        &mut self,
        number: DeviceNumber,
        resumed: bool,
        now_ms: u64,
        commit: &mut Commit,
    ) -> bool {
        for (id, state, _) in self.for_device(number).into_iter().filter(|(.., due_ms)| *due_ms > now_ms) {
            match state {
                State::Delayed if !resumed => self.schedule(id, State::Due, now_ms),
                State::Delayed | State::Recovered => self.remove(id, commit),
                State::Armed | State::Due => {}
            }
        }
        !self.for_device(number).is_empty()
    }

    fn schedule(&mut self, id: WillId, state: State, due_ms: u64) {
        let Some(will) = self.all.get_mut(&id) else { return };
        self.due.remove(&(will.due_ms, id));
        will.state = state;
        will.due_ms = due_ms;
        self.due.insert((due_ms, id));
    }

    fn for_device(&self, number: DeviceNumber) -> Vec<(WillId, State, u64)> {
        let wills = self.all.range(WillId(number, 0)..=WillId(number, u64::MAX));
        wills.map(|(id, will)| (*id, will.state, will.due_ms)).collect()
    }
}

impl Sessions {
    /// Returns some of the wills that are due, and schedules them again in case the caller does not complete them.
    pub(crate) fn take_due_wills(
        &mut self,
        now_ms: u64,
        registry: &Registry,
    ) -> Vec<(WillId, DeviceName, Put)> {
        let wills = &mut self.hosted.wills;
        let due = Vec::from_iter(
            wills.due.iter().take_while(|(due_ms, _)| *due_ms <= now_ms).take(STEP_MAX).map(|(_, id)| *id),
        );
        due.iter().for_each(|id| wills.schedule(*id, State::Due, now_ms + RETRY_MS));
        due.into_iter().map(|id| (id, registry[id.0].name, wills.all[&id].put.clone())).collect()
    }

    /// Returns the wills of a device's earlier connections, oldest first.
    pub(crate) fn pending_wills(&self, device: &Recipient) -> Vec<(WillId, DeviceName, Put)> {
        let wills = &self.hosted.wills;
        let pending =
            wills.for_device(device.number).into_iter().filter(|(_, state, _)| *state != State::Armed);
        pending.map(|(id, ..)| (id, device.name, wills.all[&id].put.clone())).collect()
    }

    pub(crate) fn has_will(&self, id: WillId) -> bool {
        self.hosted.wills.all.contains_key(&id)
    }

    pub(crate) fn remove_will(&mut self, id: WillId, commit: &mut Commit) {
        self.hosted.wills.remove(id, commit);
    }
}
