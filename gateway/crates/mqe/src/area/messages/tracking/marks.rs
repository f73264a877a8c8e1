//! The state of each device for each version, in ten bits. It outlasts the delivery records, and moves with its device.

use std::collections::{BTreeMap, BTreeSet};

use store::Commit;

use crate::area::common::{DeviceNumber, Version, keys};

/// The number of devices that share one key.
const CHUNK: u32 = 512;
/// The stored index of the first chunk for each kind of value. Version 0.1.14 takes the later kinds for the marks of devices that
/// cannot exist.
const FIRST_INDEXES: [u32; KINDS] = [0, 1 << 30, 2 << 30, 3 << 30, 1 << 29];
/// The kinds of value: marks, reminders, receipts, caveats and withheld copies.
const KINDS: usize = 5;
/// The lower bit of each pair in a byte.
const LOW_BITS: u8 = 0b0101_0101;

/// Two bits for each device.
type Chunk = [u8; CHUNK as usize / 4];

/// Whether a device has had its turn for a version. The order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    /// It has not, or that turn no longer counts.
    Unserved,
    Served,
    Failed,
    /// It has had its turn, but its copy was dropped unsent. Version 0.1.14 reads this as `Served`.
    Owed,
}

/// What has become of that turn. The order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Receipt {
    None,
    /// It is the last version with its key that the device has confirmed.
    Held,
    /// The copy was refused, rejected or purged.
    Stopped,
    /// The device needs it again, and the new copy will stand for the earlier one. With [`Mark::Served`], it gets none unasked,
    /// because it has been at a peer and may have the version.
    Again,
}

/// What a device's next turn must take into account. The order is part of the stored format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Reminders {
    /// Whether it has joined the version's group while it had another group's, which it may leave later.
    pub(super) has_joined: bool,
    /// Whether a later message has made it served before its turn, at which it must still be counted.
    pub(super) is_uncounted: bool,
}

/// The state that a rollback needs besides the mark and the receipt. The order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Caveat {
    None,
    /// The device may have the version all the same, because its copy was sent, and then given up without an answer.
    InDoubt,
    /// The device was owed the version, and counts as served only because of a later one, which may be rolled back.
    PassedOver,
}

/// Whether a halt has withdrawn a device's copy, and nothing stands for that yet. The order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Withheld {
    No,
    Unsent,
    /// The copy was sent to a store that the device has lost since.
    InDoubt,
}

/// A value of two bits that is stored for each version and device.
pub(super) trait Bits: Copy {
    const KIND: usize;
    const ALL: [Self; 4];

    fn bits(self) -> u8;

    fn from_bits(bits: u8) -> Self {
        Self::ALL[usize::from(bits & 3)]
    }
}

impl Bits for Mark {
    const KIND: usize = 0;
    const ALL: [Self; 4] = [Self::Unserved, Self::Served, Self::Failed, Self::Owed];

    fn bits(self) -> u8 {
        self as u8
    }
}

impl Bits for Receipt {
    const KIND: usize = 2;
    const ALL: [Self; 4] = [Self::None, Self::Held, Self::Stopped, Self::Again];

    fn bits(self) -> u8 {
        self as u8
    }
}

impl Bits for Caveat {
    const KIND: usize = 3;
    const ALL: [Self; 4] = [Self::None, Self::InDoubt, Self::PassedOver, Self::None];

    fn bits(self) -> u8 {
        self as u8
    }
}

impl Bits for Withheld {
    const KIND: usize = 4;
    const ALL: [Self; 4] = [Self::No, Self::Unsent, Self::InDoubt, Self::No];

    fn bits(self) -> u8 {
        self as u8
    }
}

impl Bits for Reminders {
    const KIND: usize = 1;
    const ALL: [Self; 4] = [
        Self { has_joined: false, is_uncounted: false },
        Self { has_joined: true, is_uncounted: false },
        Self { has_joined: false, is_uncounted: true },
        Self { has_joined: true, is_uncounted: true },
    ];

    fn bits(self) -> u8 {
        u8::from(self.has_joined) | u8::from(self.is_uncounted) << 1
    }
}

/// The values of one kind for a version.
#[derive(Debug, Default)]
struct Values {
    /// By their position. Device numbers are dense.
    chunks: Vec<Option<Box<Chunk>>>,
    /// The number of devices with each value but the first, so that a search for an absent one reads no chunk.
    counts: [u32; 4],
}

impl Values {
    fn get(&self, number: u32) -> u8 {
        let chunk = self.chunks.get((number / CHUNK) as usize).and_then(Option::as_ref);
        chunk.map_or(0, |chunk| bits_in(chunk, number))
    }

    fn set(&mut self, number: u32, bits: u8) {
        let old = self.get(number);
        self.counts[usize::from(old)] -= u32::from(old != 0);
        self.counts[usize::from(bits)] += u32::from(bits != 0);
        let (byte, shift) = byte_and_shift(number);
        let chunk = self.chunk_mut((number / CHUNK) as usize);
        chunk[byte] = chunk[byte] & !(3 << shift) | bits << shift;
    }

    /// Returns a chunk, and creates it if it is new.
    fn chunk_mut(&mut self, position: usize) -> &mut Chunk {
        self.chunks.resize_with(self.chunks.len().max(position + 1), || None);
        self.chunks[position].get_or_insert_with(|| Box::new([0; _]))
    }
}

#[derive(Debug, Default)]
pub(super) struct Marks {
    versions: BTreeMap<Version, [Values; KINDS]>,
    /// The version, kind and position of each changed chunk.
    changed: BTreeSet<(Version, usize, usize)>,
}

impl Marks {
    pub(super) fn recover(&mut self, version: Version, index: &[u8], value: &[u8]) -> Option<()> {
        let index = u32::from_be_bytes(index.try_into().ok()?);
        let position = index % (u32::MAX / CHUNK + 1);
        let kind = FIRST_INDEXES.iter().position(|first| first + position == index)?;
        let chunk = Chunk::try_from(value).ok()?;
        let values = self.values_mut(version, kind);
        for bits in (0..CHUNK).map(|offset| bits_in(&chunk, offset)).filter(|bits| *bits != 0) {
            values.counts[usize::from(bits)] += 1;
        }
        *values.chunk_mut(position as usize) = chunk;
        Some(())
    }

    pub(super) fn get<B: Bits>(&self, version: Version, number: DeviceNumber) -> B {
        B::from_bits(self.values::<B>(version).map_or(0, |values| values.get(number.0)))
    }

    pub(super) fn set<B: Bits>(&mut self, version: Version, number: DeviceNumber, value: B) {
        if self.get::<B>(version, number).bits() == value.bits() {
            return;
        }
        self.values_mut(version, B::KIND).set(number.0, value.bits());
        self.changed.insert((version, B::KIND, (number.0 / CHUNK) as usize));
    }

    /// Iterates over the devices that have a value other than the first, including removed ones.
    pub(super) fn with<B: Bits>(&self, version: Version, value: B) -> impl Iterator<Item = DeviceNumber> {
        let has_value = move |byte: &u8| {
            let differences = byte ^ (value.bits() * LOW_BITS);
            !(differences | differences >> 1) & LOW_BITS != 0
        };
        let values = self.values::<B>(version).filter(|values| values.counts[usize::from(value.bits())] > 0);
        let chunks = values.into_iter().flat_map(|values| &values.chunks).zip(0..);
        let chunks = chunks.filter_map(|(chunk, position)| Some((chunk.as_ref()?, position * CHUNK)));
        chunks.filter(move |(chunk, _)| chunk.iter().any(has_value)).flat_map(move |(chunk, first)| {
            let offsets = (0..CHUNK).filter(move |offset| bits_in(chunk, *offset) == value.bits());
            offsets.map(move |offset| DeviceNumber(first + offset))
        })
    }

    pub(super) fn save(&mut self, commit: &mut Commit) {
        while let Some((version, kind, position)) = self.changed.pop_first() {
            let chunk = self.values_mut(version, kind).chunk_mut(position);
            commit.set(chunk_key(version, kind, position), chunk.to_vec());
        }
    }

    pub(super) fn remove(&mut self, version: Version, commit: &mut Commit) {
        for (kind, values) in self.versions.remove(&version).into_iter().flatten().enumerate() {
            for (position, _) in values.chunks.iter().enumerate().filter(|(_, chunk)| chunk.is_some()) {
                self.changed.remove(&(version, kind, position));
                commit.remove(chunk_key(version, kind, position));
            }
        }
    }

    fn values<B: Bits>(&self, version: Version) -> Option<&Values> {
        Some(&self.versions.get(&version)?[B::KIND])
    }

    fn values_mut(&mut self, version: Version, kind: usize) -> &mut Values {
        &mut self.versions.entry(version).or_default()[kind]
    }
}

pub(super) fn head_key(version: Version) -> Vec<u8> {
    [keys::MARKS, &version.0.to_be_bytes()].concat()
}

fn chunk_key(version: Version, kind: usize, position: usize) -> Vec<u8> {
    let index = FIRST_INDEXES[kind] + position as u32;
    [&head_key(version)[..], &index.to_be_bytes()].concat()
}

fn bits_in(chunk: &Chunk, number: u32) -> u8 {
    let (byte, shift) = byte_and_shift(number);
    chunk[byte] >> shift & 3
}

/// Returns the byte and the shift of a device's bits within its chunk.
fn byte_and_shift(number: u32) -> (usize, u32) {
    ((number % CHUNK / 4) as usize, number % 4 * 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIST: Version = Version(7);

    #[test]
    fn search_finds_each_value_after_changes_and_after_a_restart() {
        let mut marks = Marks::default();
        for (number, mark) in [(1, Mark::Owed), (600, Mark::Owed), (1, Mark::Failed), (1, Mark::Served)] {
            marks.set(LIST, DeviceNumber(number), mark);
        }
        marks.set(LIST, DeviceNumber(2), Withheld::Unsent);
        let mut commit = Commit::default();
        marks.save(&mut commit);

        let mut recovered = Marks::default();
        for change in commit.changes {
            recovered.recover(LIST, &change.key[head_key(LIST).len()..], &change.value.unwrap()).unwrap();
        }
        for marks in [marks, recovered] {
            let with = |mark| Vec::from_iter(marks.with(LIST, mark).map(|number| number.0));
            assert_eq!([Mark::Served, Mark::Failed, Mark::Owed].map(with), [vec![1], vec![], vec![600]]);
            assert_eq!(Vec::from_iter(marks.with(LIST, Withheld::Unsent)), [DeviceNumber(2)]);
        }
    }
}
