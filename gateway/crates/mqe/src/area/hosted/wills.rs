//! Wills: puts that a device leaves with the gateway, to be made if its connection is lost.
//!
//! The caller takes those that are due through the exits, and calls [`Area::end_will`] in the unit of the put.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use store::Commit;

use crate::area::{Area, keys};
use crate::frame::{Decoded, Frame, LENGTH_BYTES, Put};
use crate::{DeviceName, RequestId};

/// How long a device has to return after a restart of the gateway, which says nothing about the device's health.
const RESTART_GRACE_MS: u64 = 60_000;
/// When a will that was handed to the caller and has not ended is due again.
const RETRY_MS: u64 = 5_000;
/// Wills of one device that are kept. Each connection ends the earlier ones, so more remain only if all of these broke first.
const PER_DEVICE_MAX: usize = 8;
/// Wills that one call hands out.
const STEP_MAX: usize = 256;

/// Identifies a will by its device and connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct WillId(pub(in crate::area) u32, pub(in crate::area) u64);

#[derive(Debug)]
struct Will {
    put: Put,
    delay_s: u32,
    state: State,
    due_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Its connection is open.
    Armed,
    /// Cancelled if the session is resumed before it is due.
    Delayed,
    /// Found at a start, and cancelled by any login before it is due.
    Recovered,
    /// Nothing cancels it.
    Owed,
}

#[derive(Debug, Default)]
pub(in crate::area) struct Wills {
    all: BTreeMap<WillId, Will>,
    due: BTreeSet<(u64, WillId)>,
}

impl Wills {
    pub(super) fn add(&mut self, id: WillId, put: Put, delay_s: u32, commit: &mut Commit) {
        for (oldest, ..) in self.of(id.0).into_iter().rev().skip(PER_DEVICE_MAX - 1) {
            self.remove(oldest, commit);
        }
        // A PUT frame without its length, whose request id is the delay.
        let value = Frame::Put(put.clone()).to_bytes(RequestId(delay_s)).slice(LENGTH_BYTES..);
        commit.set(keys::will(id.0, id.1), value);
        self.all.insert(id, Will { put, delay_s, state: State::Armed, due_ms: 0 });
    }

    pub(in crate::area) fn recover(&mut self, id: WillId, value: &[u8], now_ms: u64) -> Option<()> {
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
    pub(in crate::area) fn remove_all(&mut self, number: u32, commit: &mut Commit) -> usize {
        let wills = self.of(number);
        wills.iter().for_each(|(id, ..)| self.remove(*id, commit));
        wills.len()
    }

    /// A will is due after its delay or at the end of the session, whichever comes first.
    pub(super) fn connection_lost(&mut self, number: u32, expiry_s: u32, now_ms: u64) {
        for (id, ..) in self.of(number).into_iter().filter(|(_, state, _)| *state == State::Armed) {
            let delay_s = self.all.get(&id).map_or(0, |will| will.delay_s.min(expiry_s));
            self.schedule(id, State::Delayed, now_ms + u64::from(delay_s) * 1_000);
        }
    }

    /// Cancels the wills that a new connection makes obsolete, and returns whether others remain.
    pub(super) fn device_returned(
        &mut self,
        number: u32,
        resumed: bool,
        now_ms: u64,
        commit: &mut Commit,
    ) -> bool {
        for (id, state, _) in self.of(number).into_iter().filter(|(.., due_ms)| *due_ms > now_ms) {
            match state {
                State::Delayed if !resumed => self.schedule(id, State::Owed, now_ms),
                State::Delayed | State::Recovered => self.remove(id, commit),
                State::Armed | State::Owed => {}
            }
        }
        !self.of(number).is_empty()
    }

    fn schedule(&mut self, id: WillId, state: State, due_ms: u64) {
        let Some(will) = self.all.get_mut(&id) else { return };
        self.due.remove(&(will.due_ms, id));
        (will.state, will.due_ms) = (state, due_ms);
        self.due.insert((due_ms, id));
    }

    fn of(&self, number: u32) -> Vec<(WillId, State, u64)> {
        let wills = self.all.range(WillId(number, 0)..=WillId(number, u64::MAX));
        wills.map(|(id, will)| (*id, will.state, will.due_ms)).collect()
    }
}

impl Area {
    /// Returns some of the wills that are due. Those that do not end are returned again after a few seconds.
    pub fn take_due_wills(&mut self, now_ms: u64) -> Vec<(WillId, DeviceName, Put)> {
        let due = self.hosted.wills.due.iter().take_while(|(due_ms, _)| *due_ms <= now_ms);
        let due: Vec<WillId> = due.take(STEP_MAX).map(|(_, id)| *id).collect();
        let take = |id: WillId| {
            self.hosted.wills.schedule(id, State::Owed, now_ms + RETRY_MS);
            Some((id, self.name_of(id.0)?, self.hosted.wills.all.get(&id)?.put.clone()))
        };
        due.into_iter().filter_map(take).collect()
    }

    /// Returns the wills of a device's earlier connections, oldest first. They must end before its next publication.
    #[doc(hidden)]
    pub fn owed_wills(&self, device: &DeviceName) -> Vec<(WillId, DeviceName, Put)> {
        let wills = self.number(device).map(|number| self.hosted.wills.of(number)).unwrap_or_default();
        let owed = wills.into_iter().filter(|(_, state, _)| *state != State::Armed);
        owed.filter_map(|(id, ..)| Some((id, *device, self.hosted.wills.all.get(&id)?.put.clone()))).collect()
    }

    /// Returns whether a will has yet to be put.
    pub fn has_will(&self, id: WillId) -> bool {
        self.hosted.wills.all.contains_key(&id)
    }

    /// Removes a will in the unit of this commit.
    pub fn end_will(&mut self, id: WillId, commit: &mut Commit) {
        self.hosted.wills.remove(id, commit);
    }
}
