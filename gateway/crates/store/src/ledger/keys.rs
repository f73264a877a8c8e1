//! Maps each key to the location of its value.
//!
//! A key is represented by 96 bits from two keyed hashes, so it costs about 30 bytes regardless of its
//! length. With a hundred million keys, the probability of any collision is below one in 10^12.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher, RandomState};

use crate::Location;

#[derive(Debug, Default)]
pub(super) struct Keys {
    locations: HashMap<KeyHash, Location, BuildHasherDefault<IdentityHasher>>,
    hashers: (RandomState, RandomState),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct KeyHash([u32; 3]);

impl Hash for KeyHash {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(u64::from(self.0[0]) << 32 | u64::from(self.0[1]));
    }
}

/// A pass-through hasher for values that are already hashes.
#[derive(Debug, Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |value, byte| value.rotate_left(8) ^ u64::from(*byte));
    }

    fn write_u64(&mut self, value: u64) {
        self.0 = value;
    }
}

impl Keys {
    fn hash(&self, key: &[u8]) -> KeyHash {
        let (first, second) = (self.hashers.0.hash_one(key), self.hashers.1.hash_one(key));
        KeyHash([(first >> 32) as u32, first as u32, second as u32])
    }

    /// Sets the location of a key's value, and returns the previous location.
    pub(super) fn insert(&mut self, key: &[u8], location: Location) -> Option<Location> {
        self.locations.insert(self.hash(key), location)
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Location> {
        self.locations.remove(&self.hash(key))
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Location> {
        self.locations.get(&self.hash(key)).copied()
    }

    pub(super) fn len(&self) -> usize {
        self.locations.len()
    }

    pub(super) fn memory(&self) -> usize {
        self.locations.capacity() * (size_of::<(KeyHash, Location)>() + 1)
    }
}
