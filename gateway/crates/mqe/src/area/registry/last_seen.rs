//! When each device was last connected, for operators. No delivery rule depends on it, so it is approximate, and costs four
//! bytes per device.

use std::collections::{BTreeMap, BTreeSet};

use store::Commit;

use crate::area::common::{DeviceNumber, keys};

/// The number of devices stored under one key.
const CHUNK: u32 = 64;
/// The maximum number of keys written in one step.
const CHUNKS_MAX: usize = 1_000;
/// The interval at which connected devices are recorded again, because a crash does not record any
/// disconnects.
const REFRESH_INTERVAL_MS: u64 = 60_000;

/// The last-seen times by device number, in seconds since the Unix epoch. 0 means never.
#[derive(Debug, Default)]
pub(crate) struct LastSeen {
    chunks: BTreeMap<u32, Box<[u32; CHUNK as usize]>>,
    unsaved: BTreeSet<u32>,
    refreshed_ms: u64,
}

impl LastSeen {
    pub(crate) fn record(&mut self, number: DeviceNumber, now_ms: u64) {
        let chunk = self.chunks.entry(number.0 / CHUNK).or_insert_with(|| Box::new([0; CHUNK as usize]));
        chunk[(number.0 % CHUNK) as usize] = u32::try_from(now_ms / 1_000).unwrap_or(u32::MAX);
        self.unsaved.insert(number.0 / CHUNK);
    }

    pub(crate) fn remove(&mut self, number: DeviceNumber) {
        if self.get(number).is_some() {
            self.record(number, 0);
        }
    }

    pub(crate) fn get(&self, number: DeviceNumber) -> Option<u64> {
        let second = self.chunks.get(&(number.0 / CHUNK))?[(number.0 % CHUNK) as usize];
        (second != 0).then(|| u64::from(second) * 1_000)
    }

    /// Adds the changed times to a commit.
    pub(crate) fn save(
        &mut self,
        now_ms: u64,
        connected: impl Iterator<Item = DeviceNumber>,
        commit: &mut Commit,
    ) {
        if self.refreshed_ms.abs_diff(now_ms) >= REFRESH_INTERVAL_MS {
            self.refreshed_ms = now_ms;
            connected.for_each(|number| self.record(number, now_ms));
        }
        for chunk in std::iter::from_fn(|| self.unsaved.pop_first()).take(CHUNKS_MAX) {
            let key = [keys::LAST_SEEN, &chunk.to_be_bytes()].concat();
            match self.chunks.get(&chunk).filter(|seconds| seconds.iter().any(|second| *second != 0)) {
                Some(seconds) => commit.set(key, seconds.map(u32::to_be_bytes).concat()),
                None => {
                    self.chunks.remove(&chunk);
                    commit.remove(key);
                }
            }
        }
    }

    pub(crate) fn recover(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let seconds: Vec<u32> = value.as_chunks().0.iter().copied().map(u32::from_be_bytes).collect();
        self.chunks.insert(keys::parse_numbered(key)?.0.0, seconds.try_into().ok()?);
        Some(())
    }
}
