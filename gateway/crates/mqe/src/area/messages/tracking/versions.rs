//! Which devices have had each retained message and rollout, and which of them have failed. These marks move with a device.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut};
use mq_wire::MsgId;
use store::Commit;

use super::record::read_msg_id;
use crate::area::common::{DeviceNumber, Version, keys};

/// The number of devices that share one key.
const CHUNK: u32 = 512;
/// The number of unused versions above which the oldest are forgotten.
const UNUSED_MAX: usize = 200;
/// How long an unused version is kept if it has no devices to retry. A release of it may still be on its way.
const GRACE_MS: u64 = 3_600_000;

/// Two bits for each device.
type Chunk = [u8; CHUNK as usize / 4];

/// The state of a version for one device. The order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    Unserved,
    Served,
    Failed,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Head {
    pub(super) msg_id: MsgId,
    pub(super) is_rollout: bool,
    pub(super) is_running: bool,
    pub(super) is_current: bool,
    /// Whether it has ever been current, so that a late release cannot bring it back.
    pub(super) was_current: bool,
    changed_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Versions {
    heads: BTreeMap<Version, Head>,
    chunks: BTreeMap<(Version, u32), Chunk>,
    running: BTreeSet<(MsgId, Version)>,
    changed_heads: BTreeSet<Version>,
    changed_chunks: BTreeSet<(Version, u32)>,
}

impl Mark {
    pub(super) fn from_bits(bits: u8) -> Self {
        [Self::Unserved, Self::Served, Self::Failed, Self::Served][usize::from(bits & 3)]
    }
}

impl Head {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.put_slice(&self.msg_id.0);
        out.put_u64(self.changed_ms);
        out.extend([self.is_rollout, self.is_running, self.is_current, self.was_current].map(u8::from));
    }

    pub(super) fn read(bytes: &mut &[u8]) -> Option<Self> {
        let msg_id = read_msg_id(bytes)?;
        let changed_ms = bytes.try_get_u64().ok()?;
        let [is_rollout, is_running, is_current, was_current] =
            bytes.try_get_u32().ok()?.to_be_bytes().map(|flag| flag != 0);
        Some(Self { msg_id, is_rollout, is_running, is_current, was_current, changed_ms })
    }
}

impl Versions {
    pub(super) fn recover(&mut self, mut key: &[u8], mut value: &[u8]) -> Option<()> {
        let version = Version(key.try_get_u64().ok()?);
        if key.is_empty() {
            self.insert(version, Head::read(&mut value)?);
        } else {
            self.chunks.insert((version, u32::from_be_bytes(key.try_into().ok()?)), value.try_into().ok()?);
        }
        Some(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }

    pub(super) fn get(&self, version: Version) -> Option<Head> {
        self.heads.get(&version).copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Version, Head)> {
        self.heads.iter().map(|(version, head)| (*version, *head))
    }

    pub(super) fn running(&self) -> impl Iterator<Item = (MsgId, Version)> {
        self.running.iter().copied()
    }

    pub(super) fn running_with(&self, msg_id: MsgId) -> impl Iterator<Item = Version> {
        self.running.range((msg_id, Version(0))..=(msg_id, Version(u64::MAX))).map(|(_, version)| *version)
    }

    /// Changes a version, and creates it if it is new.
    pub(super) fn update(
        &mut self,
        version: Version,
        msg_id: MsgId,
        now_ms: u64,
        change: impl FnOnce(&mut Head),
    ) {
        let mut head = Head { msg_id, changed_ms: now_ms, ..self.get(version).unwrap_or_default() };
        change(&mut head);
        self.insert(version, head);
        self.changed_heads.insert(version);
    }

    pub(super) fn mark(&self, version: Version, number: DeviceNumber) -> Mark {
        let (byte, shift) = position(number);
        Mark::from_bits(self.chunks.get(&(version, number.0 / CHUNK)).map_or(0, |chunk| chunk[byte] >> shift))
    }

    pub(super) fn set_mark(&mut self, version: Version, number: DeviceNumber, mark: Mark) {
        if self.heads.contains_key(&version) {
            let key = (version, number.0 / CHUNK);
            let (byte, shift) = position(number);
            let chunk = self.chunks.entry(key).or_insert([0; _]);
            chunk[byte] = chunk[byte] & !(3 << shift) | (mark as u8) << shift;
            self.changed_chunks.insert(key);
        }
    }

    pub(super) fn save(&mut self, commit: &mut Commit) {
        while let Some(version) = self.changed_heads.pop_first() {
            let mut value = Vec::new();
            self.heads[&version].write(&mut value);
            commit.set(key(version, None), value);
        }
        while let Some(at) = self.changed_chunks.pop_first() {
            commit.set(key(at.0, Some(at.1)), self.chunks[&at].to_vec());
        }
    }

    /// Forgets one unused version, if any is old or there are too many. Returns whether it did.
    pub(super) fn prune(&mut self, now_ms: u64, retention_ms: u64, commit: &mut Commit) -> bool {
        let unused = self.iter().filter(|(_, head)| !head.is_running && !head.is_current);
        let due_ms = |head: Head| {
            head.changed_ms + if head.is_rollout { retention_ms.max(GRACE_MS) } else { GRACE_MS }
        };
        let unused = Vec::from_iter(unused.map(|(version, head)| (due_ms(head), version)));
        let oldest = unused.iter().min().filter(|(due_ms, _)| *due_ms <= now_ms || unused.len() > UNUSED_MAX);
        let Some(&(_, version)) = oldest else { return false };
        self.save(commit);
        self.heads.remove(&version);
        commit.remove(key(version, None));
        for ((_, index), _) in self.chunks.extract_if((version, 0)..=(version, u32::MAX), |_, _| true) {
            commit.remove(key(version, Some(index)));
        }
        true
    }

    fn insert(&mut self, version: Version, head: Head) {
        if head.is_running {
            self.running.insert((head.msg_id, version));
        } else {
            self.running.remove(&(head.msg_id, version));
        }
        self.heads.insert(version, head);
    }
}

/// Returns the byte and the shift of a device's mark within its chunk.
fn position(number: DeviceNumber) -> (usize, u32) {
    ((number.0 % CHUNK / 4) as usize, number.0 % 4 * 2)
}

fn key(version: Version, chunk: Option<u32>) -> Vec<u8> {
    let mut key = [keys::MARKS, &version.0.to_be_bytes()].concat();
    key.extend(chunk.into_iter().flat_map(u32::to_be_bytes));
    key
}
