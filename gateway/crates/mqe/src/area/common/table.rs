//! A table with a value for each device number.
//!
//! There may be a million devices, most of them idle, so the values are stored in chunks instead of individual
//! allocations. Numbers are assigned sequentially, so chunks are nearly full.

use std::ops::{Index, IndexMut};

use super::number::DeviceNumber;

const CHUNK: usize = 32;

/// A map in which every number has a value. Only the chunks that were changed use memory.
#[derive(Debug, Default)]
pub(crate) struct Table<T> {
    chunks: Vec<Option<Box<[T; CHUNK]>>>,
    default: T,
}

impl<T: Default> Table<T> {
    /// Resets a value, and frees its chunk if all of the values in it are unused.
    pub(crate) fn take(&mut self, number: DeviceNumber, is_unused: impl Fn(&T) -> bool) -> T {
        let value = std::mem::take(&mut self[number]);
        self.chunks[number.0 as usize / CHUNK].take_if(|chunk| chunk.iter().all(is_unused));
        value
    }

    /// Returns a value without allocating its chunk.
    pub(crate) fn get_mut(&mut self, number: DeviceNumber) -> Option<&mut T> {
        Some(&mut self.chunks.get_mut(number.0 as usize / CHUNK)?.as_mut()?[number.0 as usize % CHUNK])
    }

    /// Iterates in numeric order over the allocated values from a number on.
    pub(crate) fn iter_from(&self, first: DeviceNumber) -> impl Iterator<Item = &T> {
        let first = first.0 as usize;
        let mut chunks = self.chunks.get(first / CHUNK..).unwrap_or_default().iter();
        let partial = chunks.next().into_iter().flatten().flat_map(move |chunk| &chunk[first % CHUNK..]);
        partial.chain(chunks.flatten().flat_map(|chunk| chunk.iter()))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.chunks.iter_mut().flatten().flat_map(|chunk| chunk.iter_mut())
    }
}

impl<T> Index<DeviceNumber> for Table<T> {
    type Output = T;

    fn index(&self, number: DeviceNumber) -> &T {
        match self.chunks.get(number.0 as usize / CHUNK) {
            Some(Some(chunk)) => &chunk[number.0 as usize % CHUNK],
            _ => &self.default,
        }
    }
}

impl<T: Default> IndexMut<DeviceNumber> for Table<T> {
    fn index_mut(&mut self, number: DeviceNumber) -> &mut T {
        let at = number.0 as usize / CHUNK;
        if self.chunks.len() <= at {
            self.chunks.resize_with(at + 1, || None);
        }
        let chunk = self.chunks[at].get_or_insert_with(|| Box::new(std::array::from_fn(|_| T::default())));
        &mut chunk[number.0 as usize % CHUNK]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_used_chunks_are_allocated() {
        let mut table = Table::<Option<u32>>::default();
        for number in [3, 40, 41, 1_000] {
            table[DeviceNumber(number)] = Some(number);
        }
        let from = |first| Vec::from_iter(table.iter_from(DeviceNumber(first)).flatten().copied());
        assert_eq!(
            [from(0), from(41), from(70), from(5_000)],
            [&[3, 40, 41, 1_000][..], &[41, 1_000], &[1_000], &[]]
        );
        assert_eq!(table[DeviceNumber(u32::MAX)], None);
        assert_eq!(table.take(DeviceNumber(3), Option::is_none), Some(3));
        assert_eq!(table.take(DeviceNumber(40), Option::is_none), Some(40));
        assert_eq!(table.chunks.iter().flatten().count(), 2);
    }
}
