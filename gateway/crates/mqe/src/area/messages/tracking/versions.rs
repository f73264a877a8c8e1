//! Which devices have had each retained message and rollout, and which of them have failed. These marks move with a device.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::{Buf, BufMut};
use mq_wire::MsgId;
use serde::{Deserialize, Serialize};
use store::Commit;

use super::rank::PutTime;
use super::record::{Record, put_packed, read_msg_id, read_packed};
use super::replace::{Key, Slot};
use crate::DeviceName;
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
    /// It has had its turn, but its copy was dropped unsent. Version 0.1.14 reads this as `Served`.
    Owed,
}

/// The fields by which versions are compared.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Subject {
    pub(super) address: DeviceName,
    pub(super) key: Key,
    pub(super) put_time: PutTime,
}

/// The fields that follow a stored head, as MessagePack. Version 0.1.14 ignores them.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct HeadExtras {
    subject: Option<Subject>,
    is_retained: bool,
    is_halted: bool,
    is_previous: bool,
    joined: Vec<u32>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Head {
    pub(super) msg_id: MsgId,
    pub(super) is_rollout: bool,
    pub(super) is_running: bool,
    pub(super) is_current: bool,
    /// Whether it has ever been current, so that a late release cannot bring it back.
    pub(super) was_current: bool,
    /// Whether it becomes current again if its successor is halted.
    pub(super) is_previous: bool,
    pub(super) is_retained: bool,
    /// Whether its copies are no longer sent.
    pub(super) is_halted: bool,
    /// `None` if it has no key.
    pub(super) subject: Option<Subject>,
    changed_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Versions {
    heads: BTreeMap<Version, Head>,
    chunks: BTreeMap<(Version, u32), Chunk>,
    running: BTreeSet<(MsgId, Version)>,
    in_use: BTreeSet<(Key, Version)>,
    /// The devices that may have a mark of [`Mark::Owed`].
    owing: BTreeSet<DeviceNumber>,
    /// The devices that joined a version's group while they had another group's.
    joined: BTreeSet<(Version, DeviceNumber)>,
    changed_heads: BTreeSet<Version>,
    changed_chunks: BTreeSet<(Version, u32)>,
}

impl Mark {
    pub(super) fn from_bits(bits: u8) -> Self {
        [Self::Unserved, Self::Served, Self::Failed, Self::Owed][usize::from(bits & 3)]
    }
}

impl Subject {
    pub(super) fn of(record: &Record) -> Option<Self> {
        let key = Slot::new(DeviceNumber::NONE, record).key();
        record.key.as_ref().map(|_| Self { address: record.address, key, put_time: record.put_time() })
    }
}

impl Head {
    /// Returns whether further copies of it can be made.
    pub(super) fn is_in_use(self) -> bool {
        self.is_running || self.is_current || self.is_previous
    }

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
        Some(Self { msg_id, is_rollout, is_running, is_current, was_current, changed_ms, ..Self::default() })
    }
}

impl Versions {
    pub(super) fn recover(&mut self, mut key: &[u8], mut value: &[u8]) -> Option<()> {
        let version = Version(key.try_get_u64().ok()?);
        if key.is_empty() {
            let head = Head::read(&mut value)?;
            let HeadExtras { subject, is_retained, is_halted, is_previous, joined } =
                if value.is_empty() { HeadExtras::default() } else { read_packed(&mut value)? };
            let is_retained = is_retained || head.is_current;
            self.insert(version, Head { subject, is_retained, is_halted, is_previous, ..head });
            self.joined.extend(joined.into_iter().map(|number| (version, DeviceNumber(number))));
        } else {
            let index = u32::from_be_bytes(key.try_into().ok()?);
            let chunk = value.try_into().ok()?;
            self.owing.extend(owed_in(index, &chunk));
            self.chunks.insert((version, index), chunk);
        }
        Some(())
    }

    /// Completes the head that version 0.1.14 has stored for a record.
    pub(super) fn recover_subject(&mut self, record: &Record) {
        if let Some(version) = record.version().filter(|_| record.address.is_class())
            && let Some(head) = self.get(version).filter(|head| head.subject.is_none())
        {
            self.insert(version, Head { subject: Subject::of(record), ..head });
        }
    }

    /// Iterates over the versions in use with a key, or with any key of its queue.
    pub(super) fn in_use_with(&self, key: Key, any_key: bool) -> impl Iterator<Item = (Version, Head)> {
        let (first, last) = key.range(any_key);
        let versions = self.in_use.range((first, Version(0))..=(last, Version(u64::MAX)));
        versions.filter_map(|(_, version)| Some((*version, self.get(*version)?)))
    }

    /// Iterates over the versions in use that have a version's key and another group, with that group.
    pub(super) fn rivals(&self, version: Version) -> impl Iterator<Item = (Version, DeviceName)> {
        self.get(version).and_then(|head| head.subject).into_iter().flat_map(|own| {
            let same_key = self.in_use_with(own.key, false);
            let addresses = same_key.filter_map(|(other, head)| Some((other, head.subject?.address)));
            addresses.filter(move |(_, address)| *address != own.address)
        })
    }

    pub(super) fn has_joined(&self, version: Version, number: DeviceNumber) -> bool {
        self.joined.contains(&(version, number))
    }

    pub(super) fn set_joined(&mut self, version: Version, number: DeviceNumber, has_joined: bool) {
        let entry = (version, number);
        let has_changed = if has_joined { self.joined.insert(entry) } else { self.joined.remove(&entry) };
        if has_changed {
            self.changed_heads.insert(version);
        }
    }

    pub(super) fn may_owe(&self, number: DeviceNumber) -> bool {
        self.owing.contains(&number)
    }

    /// Returns whether a device is owed a version in use, and remembers it if not.
    pub(super) fn check_owes(&mut self, number: DeviceNumber) -> bool {
        let owes = self.in_use.iter().any(|(_, version)| self.mark(*version, number) == Mark::Owed);
        if !owes {
            self.owing.remove(&number);
        }
        owes
    }

    pub(super) fn is_owed_to_any(&self, version: Version) -> bool {
        let mut chunks = self.chunks.range((version, 0)..=(version, u32::MAX));
        chunks.any(|((_, index), chunk)| owed_in(*index, chunk).next().is_some())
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
            self.owing.extend((mark == Mark::Owed).then_some(number));
        }
    }

    pub(super) fn save(&mut self, commit: &mut Commit) {
        while let Some(version) = self.changed_heads.pop_first() {
            let mut value = Vec::new();
            let head @ Head { subject, is_retained, is_halted, is_previous, .. } = self.heads[&version];
            head.write(&mut value);
            let joined = self.joined.range(all_devices(version)).map(|(_, number)| number.0).collect();
            put_packed(&HeadExtras { subject, is_retained, is_halted, is_previous, joined }, &mut value);
            commit.set(key(version, None), value);
        }
        while let Some(at) = self.changed_chunks.pop_first() {
            commit.set(key(at.0, Some(at.1)), self.chunks[&at].to_vec());
        }
    }

    /// Forgets one unused version, if any is old or there are too many. Returns whether it did.
    pub(super) fn prune(&mut self, now_ms: u64, retention_ms: u64, commit: &mut Commit) -> bool {
        let unused = self.iter().filter(|(_, head)| !head.is_in_use());
        let due_ms = |head: Head| {
            head.changed_ms + if head.is_rollout { retention_ms.max(GRACE_MS) } else { GRACE_MS }
        };
        let unused = Vec::from_iter(unused.map(|(version, head)| (due_ms(head), version)));
        let oldest = unused.iter().min().filter(|(due_ms, _)| *due_ms <= now_ms || unused.len() > UNUSED_MAX);
        let Some(&(_, version)) = oldest else { return false };
        self.save(commit);
        self.heads.remove(&version);
        self.joined.extract_if(all_devices(version), |_| true).for_each(drop);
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
        match head.subject {
            Some(subject) if head.is_in_use() => _ = self.in_use.insert((subject.key, version)),
            Some(subject) => _ = self.in_use.remove(&(subject.key, version)),
            None => {}
        }
        self.heads.insert(version, head);
    }
}

fn all_devices(version: Version) -> RangeInclusive<(Version, DeviceNumber)> {
    (version, *DeviceNumber::ALL.start())..=(version, *DeviceNumber::ALL.end())
}

/// Iterates over the devices that have the mark [`Mark::Owed`] in a chunk.
fn owed_in(index: u32, chunk: &Chunk) -> impl Iterator<Item = DeviceNumber> {
    let has_any = chunk.iter().any(|byte| byte & byte >> 1 & 0b0101_0101 != 0);
    let numbers =
        (0..if has_any { CHUNK } else { 0 }).map(move |offset| DeviceNumber(index * CHUNK + offset));
    numbers.filter(|number| {
        let (byte, shift) = position(*number);
        Mark::from_bits(chunk[byte] >> shift) == Mark::Owed
    })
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
