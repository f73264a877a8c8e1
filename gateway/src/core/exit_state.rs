//! Commits the exits' state with their messages (exactly-once.md#state-of-exits).
//!
//! The writes of a unit are *staged* until it commits. Where a remote queue manager or the hub has the last word, they are
//! *held* until it has decided, and their keys are locked meanwhile.
//!
//! | key | value |
//! |---|---|
//! | `gX` exit number | a record of the exit's log: entries in the order of their writing; the exit's name has its length in front |
//! | `gY` kind id | held writes, each as the exit's name and an entry: for a prepared unit (`U`) or an outbox entry (`E`) |

mod attempt;
mod claims;
mod entry;
mod member_keys;
mod moving;
mod notes;
mod overdue;
mod page;
mod pages;
mod reservations;
mod shared;
mod table;
mod watched;

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context;
use bytes::{Buf, BufMut, Bytes};
use mqe_exits::{Claim, ClaimValue, StateKey, StateWrite};
use store::{Batch, Commit, DiskSpace, Id, KeyedChange, Recovered, UnitId};

use self::entry::Entry;
use self::overdue::OverduePuts;
use self::reservations::Reservation;
use self::table::Table;
use crate::clock;
use crate::settings::QueueAddress;

pub(crate) use self::attempt::{ExitAttempt, StateUse};
pub(crate) use self::claims::ClaimChange;
pub(super) use self::claims::Duplicate;
pub(super) use self::member_keys::ANY_GROUP;
pub(crate) use self::moving::MovingKeys;
pub(super) use self::notes::{DeviceKey, Note, NoteTable};
pub(crate) use self::pages::KeyRange;
pub(crate) use self::shared::SharedState;
pub(super) use self::watched::{Confirmation, Ending, Risks, WatchedMessages, first_written};

const LOG_PREFIX: &[u8] = b"gX";
const HELD_PREFIX: &[u8] = b"gY";
/// The number of pages that one step of clearing visits, and that one step of the upkeep visits at least.
const STEP_PAGES: usize = 1_000;
/// The number of steps, of one a second, in which the upkeep visits every page of a large table.
const UPKEEP_STEPS: usize = 60;
/// How long a put that waits for its outbox may hold keys that others need. One full queue must not block every device.
const ENTRY_HOLD_MAX_MS: u64 = 2_000;

/// A new value. A removal is a value that has expired.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Write {
    value: Bytes,
    expires_s: u32,
}

impl Write {
    fn new(write: Option<&StateWrite>, now_ms: u64) -> Self {
        let Some(write) = write else { return Self { value: Bytes::new(), expires_s: 0 } };
        let expires_s = (u128::from(now_ms) + write.time_to_live.as_millis()).div_ceil(1_000);
        Self { value: write.value.clone(), expires_s: expires_s.try_into().unwrap_or(u32::MAX) }
    }

    /// Returns a value with a lifetime, or else a removal.
    fn lasting(value: Option<Bytes>, ttl_s: u64, now_ms: u64) -> Self {
        let expires_s = now_ms.div_ceil(1_000).saturating_add(ttl_s).try_into().unwrap_or(u32::MAX);
        value.map_or(Self::new(None, now_ms), |value| Self { value, expires_s })
    }

    fn entry<'a>(&'a self, key: &'a StateKey) -> Entry<'a> {
        Entry { key: &key.key, value: &self.value, expires_s: self.expires_s }
    }
}

type Writes = BTreeMap<StateKey, Write>;

/// The transaction whose outcome decides on held writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    /// A remote source's prepared batch.
    Unit(UnitId),
    /// The outbox entry that a device's put waits for.
    Entry(Id),
}

impl Holder {
    fn key(self) -> Vec<u8> {
        match self {
            Self::Unit(unit) => [HELD_PREFIX, b"U", &unit.0.as_u64().to_be_bytes()].concat(),
            Self::Entry(id) => [HELD_PREFIX, b"E", &id.as_u64().to_be_bytes()].concat(),
        }
    }

    fn from_key(key: &[u8]) -> Option<Self> {
        let (kind, id) = key.strip_prefix(HELD_PREFIX)?.split_first()?;
        let id = u64::from_be_bytes(id.try_into().ok()?);
        Some(if *kind == b'U' { Self::Unit(UnitId(Id::from_u64(id))) } else { Self::Entry(Id::from_u64(id)) })
    }
}

/// The part of the exits' state that only the core uses.
#[derive(Debug)]
pub(super) struct ExitState {
    shared: Arc<SharedState>,
    staged: BTreeMap<UnitId, Writes>,
    held: BTreeMap<Holder, Held>,
    overdue: OverduePuts,
    /// The claims of parked messages whose keys others have taken in the current batch.
    pub(super) taken_claims: Vec<Claim>,
}

#[derive(Debug)]
struct Held {
    writes: Writes,
    lock: Reservation,
    /// When another message was first seen waiting for the keys.
    awaited_since_ms: Option<u64>,
    /// The destination of a put.
    queue: Option<QueueAddress>,
}

impl ExitState {
    /// Replaces the shared state with the stored one.
    pub(super) fn recover(recovered: &Recovered, shared: Arc<SharedState>) -> anyhow::Result<Self> {
        const DAMAGED: &str = "cannot read the stored state of an exit";
        let mut logs = BTreeMap::<Arc<str>, Vec<(u64, &[u8])>>::new();
        for (key, record) in &recovered.keyed {
            let Some(mut key) = key.strip_prefix(LOG_PREFIX) else { continue };
            let exit = read_name(&mut key).context(DAMAGED)?;
            let number = key.try_into().map(u64::from_be_bytes).context(DAMAGED)?;
            logs.entry(exit).or_default().push((number, record));
        }

        let now_ms = clock::now().wall_ms;
        let tables = logs.into_iter().map(|(exit, log)| Some((exit, Table::recover(&log, now_ms)?)));
        *shared.tables() = tables.collect::<Option<_>>().context(DAMAGED)?;
        let mut state = Self {
            shared,
            staged: BTreeMap::new(),
            held: BTreeMap::new(),
            overdue: OverduePuts::recover(recovered),
            taken_claims: Vec::new(),
        };
        state.recover_term();
        let prepared = recovered.prepared.iter().flat_map(|unit| &unit.changes);
        let prepared = prepared.filter_map(|change| Some((&change.key, change.value.as_ref()?)));
        for (key, value) in recovered.keyed.iter().map(|(key, value)| (key, value)).chain(prepared) {
            if let Some(holder) = Holder::from_key(key) {
                state.lock(holder, None, decode_writes(value).context(DAMAGED)?);
            }
        }
        Ok(state)
    }

    /// Returns whether a message can be committed next in `unit`. If not, its exits must run again.
    pub(super) fn is_current(&self, used: Option<&StateUse>, unit: Option<UnitId>, now_ms: u64) -> bool {
        let Some(used) = used else { return true };
        let staged = unit.and_then(|unit| self.staged.get(&unit));
        let is_unchanged = |(key, read): (&StateKey, &Option<Bytes>)| match staged.and_then(|it| it.get(key))
        {
            Some(write) => write.entry(key).is_live(now_ms).then_some(&write.value) == read.as_ref(),
            None => self.shared.get_at(key, now_ms) == *read,
        };
        let is_current = self.shared.reservations.admit(used)
            && !used.is_outdated()
            && used.access.reads.iter().all(is_unchanged);
        if !is_current {
            used.mark_outdated();
        }
        is_current
    }

    /// Adds the writes of an accepted message to its unit.
    pub(super) fn stage(&mut self, used: Option<&StateUse>, unit: UnitId, now_ms: u64) {
        for (key, write) in used.into_iter().flat_map(|used| &used.access.writes) {
            self.staged.entry(unit).or_default().insert(key.clone(), Write::new(write.as_ref(), now_ms));
        }
    }

    /// Holds the writes of a unit that is prepared. Returns the change that stores them, unless it has none.
    pub(super) fn hold_unit(&mut self, unit: UnitId) -> Option<KeyedChange> {
        let writes = self.staged.remove(&unit)?;
        self.lock_and_store(Holder::Unit(unit), None, writes)
    }

    /// Holds the writes of a put whose device waits for its outbox entry.
    pub(super) fn hold_put(
        &mut self,
        unit: UnitId,
        entry: Id,
        queue: Option<QueueAddress>,
        commit: &mut Commit,
    ) {
        let Some(mut writes) = self.staged.remove(&unit) else { return };
        self.staged.insert(unit, self.overdue.take_writes(entry, queue, &mut writes, commit));
        commit.changes.extend(self.lock_and_store(Holder::Entry(entry), queue, writes));
    }

    /// Leaves the writes of such a put in its unit, so that a refusal must make it a dead letter.
    pub(super) fn commit_put_early(&mut self, entry: Id, commit: &mut Commit) {
        self.overdue.mark_committed(entry, commit);
    }

    /// Returns whether writes of a put are committed although its outbox entry has no outcome yet.
    pub(super) fn has_committed(&self, entry: Id) -> bool {
        self.overdue.is_committed(entry)
    }

    /// Applies the writes of a unit, and adds them to its commit.
    pub(super) fn commit_unit(&mut self, unit: UnitId, commit: &mut Commit, now_ms: u64) {
        if let Some(writes) = self.staged.remove(&unit) {
            self.apply(&writes, commit, now_ms);
        }
        self.decide(Holder::Unit(unit), true, commit, now_ms);
    }

    pub(super) fn forget_unit(&mut self, unit: UnitId) {
        self.staged.remove(&unit);
        self.held.remove(&Holder::Unit(unit));
    }

    /// Removes some expired keys, shortens the logs, and unlocks the keys whose outbox entry takes too long or has gone without an outcome.
    pub(super) fn maintain(
        &mut self,
        is_awaited: impl Fn(Holder) -> bool,
        disk_space: DiskSpace,
        now_ms: u64,
        batch: &mut Batch,
    ) {
        let mut commit = Commit::default();

        for holder in Vec::from_iter(self.held.keys().copied().filter(|holder| !is_awaited(*holder))) {
            // A salvage renumbers the entries, which are still put. An older version commits a unit without its writes.
            self.decide(holder, true, &mut commit, now_ms);
        }
        self.overdue.prune(|entry| is_awaited(Holder::Entry(entry)), &mut commit, now_ms);
        self.commit_overdue(&mut commit, now_ms);
        let mut tables = self.shared.tables();
        for table in tables.values_mut() {
            let pages = STEP_PAGES.max(table.pages().count() / UPKEEP_STEPS);
            table.sweep(pages, now_ms);
            // A rewrite takes space before it frees any, and the reserve is for draining.
            if disk_space == DiskSpace::Enough {
                table.shorten_log(pages);
            }
        }
        save(&mut tables, &mut commit);
        batch.commit(commit);
    }

    /// Removes some keys of an exit that are in `range`. Returns their number, and the start of the remaining range.
    /// Adds the claims of devices' puts among them to `claims`.
    pub(crate) fn clear(
        &mut self,
        exit: &str,
        range: &KeyRange,
        claims: &mut Vec<Claim>,
        now_ms: u64,
        batch: &mut Batch,
    ) -> (u64, Option<Vec<u8>>) {
        let mut tables = self.shared.tables();
        let Some(table) = tables.get_mut(exit) else { return (0, None) };
        let cleared = table.clear(range, STEP_PAGES, now_ms, |entry| {
            if ClaimValue::sender_in(entry.value).is_some() {
                claims.extend(Claim::of_stored(exit, entry.key, entry.value));
            }
        });
        let mut commit = Commit::default();
        save(&mut tables, &mut commit);
        batch.commit(commit);
        cleared
    }

    /// Applies or drops held writes.
    pub(super) fn decide(&mut self, holder: Holder, is_accepted: bool, commit: &mut Commit, now_ms: u64) {
        let Some(held) = self.held.remove(&holder) else { return };
        commit.remove(holder.key());
        if is_accepted {
            self.apply(&held.writes, commit, now_ms);
        }
    }

    /// Commits the writes of the puts that have kept others waiting, as for puts that do not wait for their outbox.
    fn commit_overdue(&mut self, commit: &mut Commit, now_ms: u64) {
        let mut entries = Vec::new();
        for (holder, held) in &mut self.held {
            let Holder::Entry(entry) = holder else { continue };
            let awaited = held.lock.awaited_keys();
            if !awaited.is_empty()
                && *held.awaited_since_ms.get_or_insert(now_ms) + ENTRY_HOLD_MAX_MS <= now_ms
            {
                self.overdue.add(awaited, held.queue, now_ms);
                entries.push(*entry);
            }
        }
        for entry in entries {
            let holder = Holder::Entry(entry);
            let Some(mut held) = self.held.remove(&holder) else { continue };
            let overdue = self.overdue.take_writes(entry, held.queue, &mut held.writes, commit);
            self.apply(&overdue, commit, now_ms);
            commit.remove(holder.key());
            commit.changes.extend(self.lock_and_store(holder, held.queue, held.writes));
        }
    }

    fn lock_and_store(
        &mut self,
        holder: Holder,
        queue: Option<QueueAddress>,
        writes: Writes,
    ) -> Option<KeyedChange> {
        if writes.is_empty() {
            return None;
        }
        let value = Some(encode_writes(&writes).into());
        self.lock(holder, queue, writes);
        Some(KeyedChange { key: holder.key(), value })
    }

    fn lock(&mut self, holder: Holder, queue: Option<QueueAddress>, writes: Writes) {
        let lock = self.shared.reservations.lock(writes.keys().cloned().collect());
        self.held.insert(holder, Held { writes, lock, awaited_since_ms: None, queue });
    }

    fn apply(&mut self, writes: &Writes, commit: &mut Commit, now_ms: u64) {
        let mut tables = self.shared.tables();
        for (key, write) in writes {
            let table = tables.entry(Arc::clone(&key.exit)).or_default();
            let old = table.pages().get(&key.key, now_ms);
            self.taken_claims.extend(old.and_then(|old| Claim::taken_from_parked(key, old, &write.value)));
            table.write(write.entry(key), now_ms);
        }
        save(&mut tables, commit);
    }
}

/// Adds the changes of the logs to a commit.
fn save(tables: &mut BTreeMap<Arc<str>, Table>, commit: &mut Commit) {
    tables.retain(|exit, table| {
        table.take_changes(|number, value| {
            let mut key = LOG_PREFIX.to_vec();
            put_name(exit, &mut key);
            key.put_u64(number);
            commit.changes.push(KeyedChange { key, value });
        });
        !table.is_empty()
    });
}

fn put_name(exit: &str, out: &mut Vec<u8>) {
    out.put_u32(exit.len() as u32);
    out.put_slice(exit.as_bytes());
}

fn read_name(bytes: &mut &[u8]) -> Option<Arc<str>> {
    let length = bytes.try_get_u32().ok()? as usize;
    Some(str::from_utf8(bytes.split_off(..length)?).ok()?.into())
}

fn encode_writes(writes: &Writes) -> Vec<u8> {
    let mut out = Vec::new();
    for (key, write) in writes {
        put_name(&key.exit, &mut out);
        write.entry(key).encode(&mut out);
    }
    out
}

fn decode_writes(mut bytes: &[u8]) -> Option<Writes> {
    let mut writes = Writes::new();
    while !bytes.is_empty() {
        let exit = read_name(&mut bytes)?;
        let Entry { key, value, expires_s } = Entry::decode(&mut bytes)?;
        let write = Write { value: Bytes::copy_from_slice(value), expires_s };
        writes.insert(StateKey::new(exit, Bytes::copy_from_slice(key)), write);
    }
    Some(writes)
}
