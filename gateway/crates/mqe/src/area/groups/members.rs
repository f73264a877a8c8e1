//! The devices that were added to one group, as a bit for each device number.
//!
//! A message goes to the members at the time that its copying began. So the first change to a chunk during
//! the copying keeps the chunk's earlier bits, with the id of that message.

use std::collections::BTreeMap;

use bytes::Buf;
use store::{Commit, Id};

use crate::DeviceName;
use crate::area::common::{DeviceNumber, keys};

/// The number of devices that share one key.
const CHUNK: u32 = u64::BITS;

#[derive(Debug, Default)]
pub(super) struct AddedMembers {
    chunks: BTreeMap<u32, Chunk>,
    count: u64,
}

#[derive(Debug, Default)]
struct Chunk {
    bits: u64,
    /// Messages, each with the bits when its copying began.
    snapshots: Box<[(Id, u64)]>,
}

impl Chunk {
    /// Returns the recipients of the message that is being copied, or without one, the current members.
    fn bits_for(&self, copying: Option<Id>) -> u64 {
        self.snapshots.iter().find(|(id, _)| Some(*id) == copying).map_or(self.bits, |(_, bits)| *bits)
    }

    fn to_bytes(&self) -> Vec<u8> {
        let snapshots = self.snapshots.iter().flat_map(|(id, bits)| [id.as_u64(), *bits]);
        [self.bits].into_iter().chain(snapshots).flat_map(u64::to_be_bytes).collect()
    }

    fn from_bytes(mut bytes: &[u8]) -> Option<Self> {
        let bits = bytes.try_get_u64().ok()?;
        let snapshots =
            (0..bytes.len() / 16).map(|_| (Id::from_u64(bytes.get_u64()), bytes.get_u64())).collect();
        bytes.is_empty().then_some(Self { bits, snapshots })
    }
}

impl AddedMembers {
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Returns whether there are neither members nor recipients of a message that is being copied.
    pub(super) fn is_unused(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(super) fn contains(&self, number: DeviceNumber, copying: Option<Id>) -> bool {
        self.chunks.get(&(number.0 / CHUNK)).is_some_and(|chunk| chunk.bits_for(copying) & bit(number) != 0)
    }

    pub(super) fn numbers(&self, copying: Option<Id>) -> impl Iterator<Item = DeviceNumber> {
        self.chunks.iter().flat_map(move |(index, chunk)| {
            let bits = chunk.bits_for(copying);
            (0..CHUNK)
                .map(move |at| DeviceNumber(index * CHUNK + at))
                .filter(move |number| bits & bit(*number) != 0)
        })
    }

    /// Adds or removes devices. `copying` has the messages to this group that are being copied.
    pub(super) fn set(
        &mut self,
        group: &DeviceName,
        numbers: &[DeviceNumber],
        is_member: bool,
        copying: &[Id],
        commit: &mut Commit,
    ) {
        let mut masks = BTreeMap::<u32, u64>::new();
        numbers.iter().for_each(|number| *masks.entry(number.0 / CHUNK).or_default() |= bit(*number));
        for (index, mask) in masks {
            let old = self.chunks.remove(&index).unwrap_or_default();
            self.count -= u64::from(old.bits.count_ones());
            let bits = if is_member { old.bits | mask } else { old.bits & !mask };
            if bits == 0 && copying.is_empty() {
                commit.remove(keys::group_members(index, group));
            } else {
                let chunk = Chunk {
                    bits,
                    snapshots: copying.iter().map(|id| (*id, old.bits_for(Some(*id)))).collect(),
                };
                commit.set(keys::group_members(index, group), chunk.to_bytes());
                self.insert(index, chunk);
            }
        }
    }

    /// Removes what was kept only for the messages that were being copied.
    pub(super) fn remove_empty_chunks(&mut self, group: &DeviceName, commit: &mut Commit) {
        self.chunks.retain(|index, chunk| {
            if chunk.bits == 0 {
                commit.remove(keys::group_members(*index, group));
            } else if std::mem::take(&mut chunk.snapshots).len() > 1 {
                // An older version reads at most one.
                commit.set(keys::group_members(*index, group), chunk.to_bytes());
            }
            chunk.bits != 0
        });
    }

    /// Restores a chunk. Returns `None` if it is malformed.
    pub(super) fn recover(&mut self, index: u32, value: &[u8]) -> Option<()> {
        index.checked_mul(CHUNK)?;
        Chunk::from_bytes(value).map(|chunk| self.insert(index, chunk))
    }

    fn insert(&mut self, index: u32, chunk: Chunk) {
        self.count += u64::from(chunk.bits.count_ones());
        self.chunks.insert(index, chunk);
    }
}

fn bit(number: DeviceNumber) -> u64 {
    1 << (number.0 % CHUNK)
}
