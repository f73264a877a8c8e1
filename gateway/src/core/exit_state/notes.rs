//! The gateway's own expiring keys. They are stored like an exit's, under names that operators do not see.

use bytes::Bytes;
use mqe_exits::{StateKey, StateReader};
use store::{Batch, Commit, UnitId};

use super::shared::ListedKey;
use super::{ExitState, KeyRange, Write};

/// The size beyond which a table takes no new keys.
const TABLE_BYTES_MAX: u64 = 32 << 20;

#[derive(Debug, Clone, Copy)]
pub(in crate::core) enum NoteTable {
    /// The ids that segmented messages have had.
    SegmentedIds,
    /// What devices have received of incomplete message groups, by [`DeviceKey`]. These notes move with their devices.
    Parts,
    /// For each sender, whether its message groups have a marked last member. A moving device takes along a copy of all.
    EndMarks,
    /// When each scheduled part of a message group is due. A moving device takes along a copy of all.
    ScheduledParts,
    /// The peer of each moved device that has such notes, which must learn of their changes also after the device's removal.
    PeersOfScheduled,
    /// For each exit, the scope to which its keys from 0.1.14 belong.
    OldScopes,
    /// The term of a member's claimed keys.
    Term,
    /// The latest incident of each kind that outlasts a restart.
    Incidents,
    /// The members that have had a group's message, if its keys outlast its delivery record. The number of those keys limits it.
    Recipients,
}

#[derive(Debug)]
pub(in crate::core) struct Note<'a> {
    pub(in crate::core) table: NoteTable,
    pub(in crate::core) key: &'a [u8],
    pub(in crate::core) value: &'a [u8],
    /// Zero removes the key.
    pub(in crate::core) ttl_s: u64,
}

/// The key of a note about a device.
#[derive(Debug)]
pub(in crate::core) struct DeviceKey<'a> {
    pub(in crate::core) device: &'a str,
    pub(in crate::core) rest: &'a [u8],
}

impl<'a> DeviceKey<'a> {
    pub(in crate::core) fn parse(key: &'a [u8]) -> Option<Self> {
        let (device, rest) = key.split_at(memchr::memchr(b' ', key)?);
        Some(Self { device: str::from_utf8(device).ok()?, rest: &rest[1..] })
    }

    pub(in crate::core) fn to_bytes(&self) -> Vec<u8> {
        [self.device.as_bytes(), b" ", self.rest].concat()
    }
}

impl NoteTable {
    pub(super) fn is_name(name: &str) -> bool {
        [
            Self::SegmentedIds,
            Self::Parts,
            Self::EndMarks,
            Self::ScheduledParts,
            Self::PeersOfScheduled,
            Self::OldScopes,
            Self::Term,
            Self::Incidents,
            Self::Recipients,
        ]
        .map(Self::name)
        .contains(&name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::SegmentedIds => "(segmented ids)",
            Self::Parts => "(parts)",
            Self::EndMarks => "(end marks)",
            Self::ScheduledParts => "(scheduled parts)",
            Self::PeersOfScheduled => "(peers of scheduled parts)",
            Self::OldScopes => StateKey::OLD_SCOPES,
            Self::Term => "(term)",
            Self::Incidents => "(incidents)",
            Self::Recipients => "(recipients)",
        }
    }

    fn key(self, key: &[u8]) -> StateKey {
        StateKey::new(self.name().into(), Bytes::copy_from_slice(key))
    }
}

impl ExitState {
    pub(in crate::core) fn has_note(&self, table: NoteTable, key: &[u8]) -> bool {
        self.note(table, key).is_some()
    }

    pub(in crate::core) fn note(&self, table: NoteTable, key: &[u8]) -> Option<Bytes> {
        self.shared.get(&table.key(key))
    }

    pub(in crate::core) fn has_notes(&self, table: NoteTable) -> bool {
        self.shared.bytes(table.name()) > 0
    }

    pub(in crate::core) fn notes_from(
        &self,
        table: NoteTable,
        start: Vec<u8>,
        count: usize,
    ) -> Vec<ListedKey> {
        self.shared.list(table.name(), &KeyRange { start, ..KeyRange::default() }, count)
    }

    /// Adds a note to a unit, unless its table is full.
    pub(in crate::core) fn stage_note(&mut self, note: &Note<'_>, unit: UnitId, now_ms: u64) {
        if let Some((key, write)) = self.write_for(note, now_ms) {
            self.staged.entry(unit).or_default().insert(key, write);
        }
    }

    /// Commits a note. Returns `false` if its table is full.
    pub(in crate::core) fn commit_note(&mut self, note: &Note<'_>, now_ms: u64, batch: &mut Batch) -> bool {
        let Some(write) = self.write_for(note, now_ms) else { return false };
        let mut commit = Commit::default();
        self.apply(&[write].into(), &mut commit, now_ms);
        batch.commit(commit);
        true
    }

    /// Records an exit's scope at the first start with keys, because those from 0.1.14 do not name theirs.
    pub(in crate::core) fn record_old_scope(
        &mut self,
        exit: &str,
        scope: &str,
        now_ms: u64,
        batch: &mut Batch,
    ) {
        let key = StateKey::old_scope_of(exit).key;
        let note = Note { table: NoteTable::OldScopes, key: &key, value: scope.as_bytes(), ttl_s: u64::MAX };
        if self.shared.bytes(exit) > 0 && !self.has_note(note.table, note.key) {
            self.commit_note(&note, now_ms, batch);
        }
    }

    fn write_for(
        &self,
        &Note { table, key, value, ttl_s }: &Note<'_>,
        now_ms: u64,
    ) -> Option<(StateKey, Write)> {
        let is_full =
            !matches!(table, NoteTable::Recipients) && self.shared.bytes(table.name()) >= TABLE_BYTES_MAX;
        if is_full && !self.has_note(table, key) {
            return None;
        }
        let value = (ttl_s > 0).then(|| Bytes::copy_from_slice(value));
        Some((table.key(key), Write::lasting(value, ttl_s, now_ms)))
    }
}
