//! The entries of offline devices that are not in memory, and their way back (store.md#the-queue-index).
//!
//! Only a device at rest loses its entries: nothing in doubt, no mark, no connection, no open unit. Its counts stay in memory,
//! so a new message just waits behind them. Its HELLO, expiry and purge wait until the entries are loaded.
//!
//! `offload` leaves entries to the store's index. Without that, they are evicted to the caller when they exceed their budget.
//! The caller gets work from [`Area::poll_cold`], and answers [`ColdWork::Evict`] with [`Area::evicted`] or
//! [`Area::not_evicted`], and [`ColdWork::Load`] with [`Area::loaded`] or [`Area::lost`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use store::{Batch, Id, RecoveredMessage, Summary};

use super::device::{Device, Flags};
use super::queue::{Entry, entries_from, entry_bytes};
use super::recover::entry_of;
use super::sessions::come_later;
use super::{Area, AreaEffect, OnboardError};
use crate::frame::Hello;
use crate::{ConnId, DeviceName, Now, RequestId};

/// Most devices that one step looks at.
const STEP_MAX: usize = 1_000;
/// Most evictions that the owner has not answered.
const LEAVING_MAX: usize = 1_000;
/// And the bytes of these.
const LEAVING_BYTES_MAX: u64 = 64 << 20;
/// When nobody could be evicted it is tried again after this.
const AGAIN: Duration = Duration::from_secs(1);
/// And when the owner could not keep what it was asked to, after this.
const REFUSED: Duration = Duration::from_secs(30);

/// Loads for the expiry sweep start only while fewer are outstanding, so that they do not delay logins.
const SWEEP_LOADS_MAX: usize = 16;

/// What the owner is asked to do with entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ColdWork {
    /// Keep these bytes under this number and part, then call [`Area::evicted`]; if that cannot be,
    /// [`Area::not_evicted`].
    Evict {
        /// The device's number.
        number: u32,
        /// Counts from 0; an earlier one of the same number is replaced.
        part: u32,
        /// What to keep.
        entries: Bytes,
    },
    /// Bring them by [`Area::loaded`]: all parts in their order, one after the other. They are not needed any more then.
    /// If they are not kept any more, [`cold_entries`] makes the same of what the store has; if that has lost them too,
    /// call [`Area::lost`].
    Load {
        /// The device's number.
        number: u32,
        /// Parts from 0 on, this one excluded.
        parts: u32,
        /// The highest id among them: no other message of the device has an id up to it, but those that have ended.
        last: Id,
        /// Messages of it that have ended and are in the store still.
        ended: Vec<Id>,
    },
}

/// What [`Area::loaded`] takes, out of all messages of a device that are in the store; `last` is that of the
/// [`ColdWork::Load`].
pub fn cold_entries(messages: &[RecoveredMessage], last: Id, ended: &[Id]) -> Vec<u8> {
    let wanted = messages.iter().filter(|message| message.id <= last && !ended.contains(&message.id));
    let entries: Vec<Entry> = wanted.map(entry_of).collect();
    entry_bytes(entries.len(), entries.into_iter())
}

/// What was brought is not what was to be kept.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the index entries of device number {number} do not match what was stored; the derived index must be rebuilt"
)]
pub struct ColdError {
    /// The device's number.
    pub number: u32,
}

/// What is away, on its way there, or waiting for it.
#[derive(Debug)]
pub(super) struct Cold {
    away: BTreeMap<u32, Away>,
    /// What the owner was asked to keep and has not answered. One at a time for each device.
    leaving: BTreeMap<u32, Leaving>,
    leaving_bytes: u64,
    work: VecDeque<ColdWork>,
    /// Devices that came and wait for their entries.
    hellos: BTreeMap<u32, Vec<(ConnId, RequestId, Hello)>>,
    /// The device of each of those connections.
    greeted: BTreeMap<ConnId, u32>,
    /// Loads that were asked for and not answered.
    loading: usize,
    /// Devices that the sweep needs, because something of what is away has expired.
    expired: BTreeSet<u32>,
    /// How often the entries that are away were delivered, where that is not 0. The store does not know.
    deliveries: BTreeMap<(u32, Id), u8>,
    /// Which device is looked at next.
    cursor: u32,
    /// How many were looked at since one was evicted.
    fruitless: usize,
    /// Not before.
    next: Instant,
}

/// Entries that are on their way out, and in memory.
#[derive(Debug)]
struct Leaving {
    bytes: usize,
    /// None: they are not wanted out any more.
    checksum: Option<u32>,
}

/// Entries of a device that are not in memory.
#[derive(Debug)]
struct Away {
    parts: u32,
    count: usize,
    first: Id,
    last: Id,
    /// When the first one expires.
    next_ms: Option<u64>,
    /// A purge takes them.
    clearing: bool,
    loading: bool,
}

impl Cold {
    pub(super) fn new(now: Now) -> Self {
        Self {
            away: BTreeMap::new(),
            leaving: BTreeMap::new(),
            leaving_bytes: 0,
            work: VecDeque::new(),
            hellos: BTreeMap::new(),
            greeted: BTreeMap::new(),
            loading: 0,
            expired: BTreeSet::new(),
            deliveries: BTreeMap::new(),
            cursor: 0,
            fruitless: 0,
            next: now.instant,
        }
    }

    /// Whether entries of a device are not in memory.
    pub(super) fn is_away(&self, number: u32) -> bool {
        self.away.contains_key(&number)
    }

    /// Whether they were asked for.
    pub(super) fn is_coming(&self, number: u32) -> bool {
        self.away.get(&number).is_some_and(|away| away.loading)
    }

    /// How many there are.
    pub(super) fn count(&self, number: u32) -> usize {
        self.away.get(&number).map_or(0, |away| away.count)
    }

    /// How many of them are in nobody's way.
    pub(super) fn waiting(&self, number: u32) -> usize {
        self.away.get(&number).filter(|away| !away.clearing).map_or(0, |away| away.count)
    }

    /// How many of them a purge takes.
    pub(super) fn clearing(&self, number: u32) -> usize {
        self.count(number) - self.waiting(number)
    }

    /// The lowest id of those that no purge takes yet.
    pub(super) fn first_id(&self, number: u32) -> Option<Id> {
        self.away.get(&number).filter(|away| !away.clearing).map(|away| away.first)
    }

    /// The highest id of those that no purge takes yet.
    pub(super) fn last_id(&self, number: u32) -> Option<Id> {
        self.away.get(&number).filter(|away| !away.clearing).map(|away| away.last)
    }

    /// When the first one expires; if that is over they are asked for instead.
    pub(super) fn next_ms(&mut self, number: u32, wall_ms: u64) -> Option<u64> {
        let next_ms = self.away.get(&number).filter(|away| !away.loading)?.next_ms?;
        if next_ms > wall_ms {
            return Some(next_ms);
        }
        self.expired.insert(number);
        None
    }

    /// Asks at once for entries that only the sweep has needed so far.
    pub(super) fn hurry(&mut self, number: u32) {
        if self.expired.contains(&number) {
            self.ask_for(number);
        }
    }

    /// Takes over a summary that a start has found.
    pub(super) fn adopt(&mut self, number: u32, summary: &Summary) {
        let Summary { messages, first, last, next_expiry_ms, .. } = *summary;
        let (count, next_ms) = (messages as usize, (next_expiry_ms != 0).then_some(next_expiry_ms));
        self.away
            .insert(number, Away { parts: 0, count, first, last, next_ms, clearing: false, loading: false });
    }

    /// Sums up what is away, which has this many bytes.
    pub(super) fn summary(&self, number: u32, bytes: u64) -> Summary {
        self.away.get(&number).map_or(Summary::EMPTY, |away| Summary {
            messages: away.count as u64,
            bytes,
            first: away.first,
            last: away.last,
            next_expiry_ms: away.next_ms.unwrap_or(0),
        })
    }

    fn take_hellos(&mut self, number: u32) -> Vec<(ConnId, RequestId, Hello)> {
        let hellos = self.hellos.remove(&number).unwrap_or_default();
        for (conn, ..) in &hellos {
            self.greeted.remove(conn);
        }
        hellos
    }

    /// A purge takes what is away.
    pub(super) fn clear(&mut self, number: u32) {
        if let Some(away) = self.away.get_mut(&number) {
            away.clearing = true;
            self.ask_for(number);
        }
    }

    /// Whether a HELLO of this connection waits for entries.
    pub(super) fn awaits(&self, conn: ConnId) -> bool {
        self.greeted.contains_key(&conn)
    }

    /// The connections whose HELLO waits for the entries of a device.
    pub(super) fn greeting(&self, number: u32) -> Vec<ConnId> {
        self.hellos.get(&number).into_iter().flatten().map(|(conn, ..)| *conn).collect()
    }

    pub(super) fn closed(&mut self, conn: ConnId) {
        if let Some(hellos) = self.greeted.remove(&conn).and_then(|number| self.hellos.get_mut(&number)) {
            hellos.retain(|(other, ..)| *other != conn);
        }
    }

    /// Asks for what is away, once.
    pub(super) fn ask_for(&mut self, number: u32) {
        if let Some(away) = self.away.get_mut(&number).filter(|away| !away.loading) {
            away.loading = true;
            self.loading += 1;
            self.expired.remove(&number);
            // What has ended is filled in when it is polled.
            let ended = Vec::new();
            self.work.push_back(ColdWork::Load { number, parts: away.parts, last: away.last, ended });
        }
    }
}

impl Area {
    /// What the owner must do with entries, in this order.
    pub fn poll_cold(&mut self) -> Option<ColdWork> {
        if self.cold.work.is_empty()
            && self.cold.loading < SWEEP_LOADS_MAX
            && (self.cold.loading == 0 || !self.is_over_budget())
            && let Some(number) = self.cold.expired.pop_first()
        {
            self.cold.ask_for(number);
        }
        let mut work = self.cold.work.pop_front();
        if let Some(ColdWork::Load { number, ended, .. }) = &mut work
            && let Some(device) = self.devices.get(*number)
        {
            *ended = self.debts.of(&device.name);
        }
        work
    }

    /// The owner keeps what it was asked to. If the entries have changed meanwhile they stay, and what was kept is void;
    /// the next [`ColdWork::Evict`] replaces it. Whether they left memory.
    pub fn evicted(&mut self, number: u32) -> bool {
        let Some(Leaving { bytes, checksum }) = self.cold.leaving.remove(&number) else { return false };
        self.cold.leaving_bytes -= bytes as u64;
        let coming = self.cold.is_coming(number);
        let Some(device) = self.devices.get_mut(number).filter(|device| !coming && is_at_rest(device)) else {
            return false;
        };
        let entries = device.queue.to_bytes();
        if entries.len() != bytes || Some(crc32fast::hash(&entries)) != checksum {
            return false;
        }
        self.drop_entries(number)
    }

    /// Drops a device's waiting entries and keeps their counts. Whether it had any.
    pub(super) fn drop_entries(&mut self, number: u32) -> bool {
        let Some(device) = self.devices.get_mut(number) else { return false };
        let Some((first, last)) = device.queue.first_id().zip(device.queue.last_id()) else { return false };
        let queue = std::mem::take(&mut device.queue);
        let delivered = queue.iter().filter(|entry| entry.deliveries() > 0);
        self.cold.deliveries.extend(delivered.map(|entry| ((number, entry.id), entry.deliveries())));
        // The sweep goes on to look at it when its first message expires.
        self.index.resized(queue.bytes(), &device.queue);
        let name = device.name;
        self.devices.sums.evicted(&name, queue.len());
        let empty = Away { parts: 0, count: 0, first, last, next_ms: None, clearing: false, loading: false };
        let away = self.cold.away.entry(number).or_insert(empty);
        away.parts = away.parts.saturating_add(1);
        away.count += queue.len();
        away.last = away.last.max(last);
        away.next_ms = [away.next_ms, queue.next_ms()].into_iter().flatten().min();
        true
    }

    /// The owner cannot keep what it was asked to: it stays in memory, and for a while nothing else leaves it.
    pub fn not_evicted(&mut self, number: u32) {
        if let Some(Leaving { bytes, .. }) = self.cold.leaving.remove(&number) {
            self.cold.leaving_bytes -= bytes as u64;
            self.cold.next = self.cold.next.max(self.latest + REFUSED);
        }
    }

    /// Entries that were asked for. What waited for them goes on. After an error they are still waited for.
    pub fn loaded(
        &mut self,
        number: u32,
        entries: &[u8],
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), ColdError> {
        let Some(away) = self.cold.away.get(&number).filter(|away| away.loading) else { return Ok(()) };
        let (count, clearing) = (away.count, away.clearing);
        let has_expired = away.next_ms.is_some_and(|at_ms| at_ms <= self.history.now_ms);
        let entries = entries_from(entries).filter(|entries| entries.len() == count);
        let Some(entries) = entries else { return Err(ColdError { number }) };
        self.cold.away.remove(&number);
        self.cold.loading -= 1;
        if has_expired && self.offload.is_some() {
            self.hurry_sweep();
        }
        if let Some(leaving) = self.cold.leaving.get_mut(&number) {
            // Its part would stand behind those that are here again.
            leaving.checksum = None;
        }
        if let Some(device) = self.devices.get_mut(number) {
            device.flags.set(Flags::RECENT, true);
            self.index.note_resident(device);
            for entry in entries {
                let deliveries = self.cold.deliveries.remove(&(number, entry.id));
                let entry = deliveries.map_or(entry, |deliveries| entry.with_deliveries(deliveries));
                if clearing {
                    device.live().clearing.get_or_insert_default().insert_counted(entry);
                } else {
                    device.wait(entry, &mut self.index);
                }
            }
            if clearing {
                self.clearing.insert(number);
            }
            let name = device.name;
            self.devices.sums.loaded(&name, count);
            self.displace(number, batch);
        }
        for (conn, request, hello) in self.cold.take_hellos(number) {
            self.hello(conn, request, &hello, batch, out);
        }
        Ok(())
    }

    /// Entries that were asked for can be had from nowhere. The device is told to come later, and its messages stay
    /// where they are; whoever needs them next asks again.
    pub fn lost(&mut self, number: u32, out: &mut Vec<AreaEffect>) {
        let Some(away) = self.cold.away.get_mut(&number).filter(|away| away.loading) else { return };
        away.loading = false;
        self.cold.loading -= 1;
        for (conn, request, _) in self.cold.take_hellos(number) {
            come_later(conn, request, "the messages for the device cannot be read now", out);
        }
    }

    /// Whether all entries of a device are in memory; if not they are asked for.
    pub fn warm(&mut self, device: &DeviceName) -> Result<bool, OnboardError> {
        let number = self.number(device)?;
        self.cold.ask_for(number);
        Ok(!self.cold.is_away(number))
    }

    /// Like [`Area::warm`], for an unknown device whose messages are parked. Returns `None` if it has none.
    pub fn warm_parked(&mut self, device: &DeviceName) -> Option<bool> {
        let number = self.devices.number(device).filter(|number| self.is_parked(*number))?;
        self.cold.ask_for(number);
        Some(!self.cold.is_away(number))
    }

    /// About how many bytes the entries take that are in memory.
    pub fn index_bytes(&self) -> u64 {
        self.index.bytes()
    }

    /// Above how many of these bytes idle devices leave memory.
    pub fn index_bytes_max(&self) -> u64 {
        self.settings.index_bytes_max
    }

    /// How many devices have entries that are not in memory.
    pub fn evicted_devices(&self) -> usize {
        self.cold.away.len()
    }

    /// Whether the device's HELLO has to wait.
    pub(super) fn wait_for_entries(
        &mut self,
        number: u32,
        conn: ConnId,
        request: RequestId,
        hello: &Hello,
    ) -> bool {
        let waits = self.cold.is_away(number);
        if waits {
            self.cold.ask_for(number);
            self.cold.hellos.entry(number).or_default().push((conn, request, hello.clone()));
            self.cold.greeted.insert(conn, number);
        }
        waits
    }

    /// When the eviction goes on.
    pub(super) fn next_eviction(&self) -> Option<Instant> {
        self.may_evict().then_some(self.cold.next)
    }

    /// Evicts idle devices. It goes round: who was there since it came by is spared once.
    pub(super) fn evict_some(&mut self, now: Now) {
        if self.cold.next > now.instant {
            return;
        }
        for _ in 0..STEP_MAX {
            if !self.may_evict() {
                break;
            }
            if self.cold.fruitless > 2 * self.devices.len() {
                self.cold.fruitless = 0;
                self.cold.next = now.instant + AGAIN;
                return;
            }
            self.cold.fruitless += 1;
            let number = self.devices.starting_at(self.cold.cursor).next().map(|device| device.number);
            self.cold.cursor = number.map_or(0, |number| number.saturating_add(1));
            if let Some(number) = number {
                self.evict(number);
            }
        }
        self.cold.next = now.instant;
    }

    fn evict(&mut self, number: u32) {
        let cold = &mut self.cold;
        let Some(device) = self.devices.get_mut(number) else { return };
        let busy = cold.leaving.contains_key(&number) || cold.is_coming(number);
        if busy
            || self.moves.wanted.contains(&number)
            || !can_leave(device)
            || device.queue.is_empty()
            || device.flags.set(Flags::RECENT, false)
        {
            return;
        }
        let entries = device.queue.to_bytes();
        let (bytes, checksum) = (entries.len(), Some(crc32fast::hash(&entries)));
        cold.leaving.insert(number, Leaving { bytes, checksum });
        cold.leaving_bytes += bytes as u64;
        cold.fruitless = 0;
        let part = cold.away.get(&number).map_or(0, |away| away.parts);
        cold.work.push_back(ColdWork::Evict { number, part, entries: entries.into() });
    }

    /// Whether too much is in memory that is not on its way out, and the owner can do with more work.
    fn may_evict(&self) -> bool {
        let Cold { leaving, leaving_bytes, .. } = &self.cold;
        self.offload.is_none()
            && self.index.bytes().saturating_sub(*leaving_bytes) > self.settings.index_bytes_max
            && leaving.len() < LEAVING_MAX
            && *leaving_bytes < LEAVING_BYTES_MAX
    }
}

/// Whether a device's entries may leave memory.
pub(super) fn can_leave(device: &Device) -> bool {
    device.is_known() && !device.access.is_retiring() && is_at_rest(device)
}

/// Nobody but new messages, expiry and purges can come to its entries.
fn is_at_rest(device: &Device) -> bool {
    device.live.is_none() && device.unreal == 0 && !device.flags.is(Flags::HELD)
}
