//! The state of an exit in a unit test.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;

use super::{StateAccess, StateKey, StateReader, StateWrite};
use crate::chain::lock;

/// The values with their remaining time to live. Time passes only through [`Self::advance`].
#[derive(Debug, Default)]
pub(crate) struct MemoryState(Mutex<BTreeMap<StateKey, StateWrite>>);

impl MemoryState {
    pub(crate) fn commit(&self, access: StateAccess) {
        let mut values = lock(&self.0);
        for (key, write) in access.writes {
            match write {
                Some(write) => values.insert(key, write),
                None => values.remove(&key),
            };
        }
    }

    pub(crate) fn advance(&self, time: Duration) {
        lock(&self.0).retain(|_, write| {
            write.time_to_live = write.time_to_live.saturating_sub(time);
            !write.time_to_live.is_zero()
        });
    }
}

impl StateReader for MemoryState {
    fn get(&self, key: &StateKey) -> Option<Bytes> {
        lock(&self.0).get(key).map(|write| write.value.clone())
    }

    fn bytes(&self, exit: &str) -> u64 {
        let values = lock(&self.0);
        let own = values.iter().filter(|(key, _)| *key.exit == *exit);
        own.map(|(key, write)| key.size_with(Some(&write.value)) as u64).sum()
    }
}
