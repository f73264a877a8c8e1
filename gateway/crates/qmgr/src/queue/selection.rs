//! Caches a handle's selector results for the messages of its queue, so that each message is examined only
//! once.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::queue::index::{Index, Key, MatchCriteria};
use crate::selector::MessageSelector;

/// The number of priority classes in a [`Key`].
const CLASSES: usize = 10;

/// A selector and its results. A message at or before `scanned_up_to` that is in neither set does not match.
#[derive(Debug)]
pub(crate) struct SelectorCache {
    pub(crate) selector: Arc<MessageSelector>,
    /// The ids that the selector requires. Only messages with these ids are examined.
    pub(crate) ids: MatchCriteria,
    /// For each class, the order key of the last message that was passed to a scan.
    scanned_up_to: [Option<u64>; CLASSES],
    /// Messages that are being scanned, or that were committed or backed out after the scan had passed their
    /// position.
    unknown: BTreeSet<Key>,
    matching: BTreeSet<Key>,
}

/// The first position at which a message may match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PossibleMatch {
    pub(crate) key: Key,
    pub(crate) is_match: bool,
}

impl SelectorCache {
    pub(crate) fn new(selector: Arc<MessageSelector>, ids: MatchCriteria) -> Self {
        Self {
            selector,
            ids,
            scanned_up_to: [None; CLASSES],
            unknown: BTreeSet::new(),
            matching: BTreeSet::new(),
        }
    }

    /// Discards all results, because the keys of the messages have changed.
    pub(crate) fn reset(&mut self) {
        *self = Self::new(Arc::clone(&self.selector), self.ids);
    }

    pub(crate) fn on_insert(&mut self, key: Key) {
        if self.scanned_up_to(key.class).is_some_and(|scanned| key.order <= scanned) {
            self.matching.remove(&key);
            self.unknown.insert(key);
        }
    }

    pub(crate) fn on_remove(&mut self, key: Key) {
        self.unknown.remove(&key);
        self.matching.remove(&key);
    }

    /// Returns the first position at or after `key` that is not known to be rejected. It is in the same class
    /// as `key`.
    pub(crate) fn next_possible_match(&self, key: Key) -> PossibleMatch {
        let Some(scanned) = self.scanned_up_to(key.class).filter(|scanned| key.order <= *scanned) else {
            return PossibleMatch { key, is_match: false };
        };
        let end = Key { order: scanned + 1, ..key };
        let first = |set: &BTreeSet<Key>| set.range(key..end).next().copied().unwrap_or(end);
        let (matching, unknown) = (first(&self.matching), first(&self.unknown));
        PossibleMatch { key: matching.min(unknown), is_match: matching < unknown }
    }

    /// Returns the messages to examine next, in queue order, and marks them as being scanned.
    pub(crate) fn next_to_scan(&mut self, index: &mut Index, messages_max: usize) -> Vec<Key> {
        self.unknown.retain(|key| index.get(*key).is_some());
        let mut keys = Vec::new();
        for class in 0..CLASSES as u8 {
            let start = Key { class, order: 0 };
            let known = self.unknown.range(start..=Key { class, order: u64::MAX });
            keys.extend(known.take(messages_max - keys.len()));
            let mut after =
                self.scanned_up_to(class).map_or(start.predecessor(), |order| Some(Key { class, order }));
            while keys.len() < messages_max
                && let Some(key) = index.next_match(&self.ids, after).filter(|key| key.class == class)
            {
                self.scanned_up_to[usize::from(class)] = Some(key.order);
                self.unknown.insert(key);
                keys.push(key);
                after = Some(key);
            }
        }
        keys
    }

    /// Records the result for a message, unless it has left the queue meanwhile.
    pub(crate) fn record_result(&mut self, key: Key, matches: bool) {
        if self.unknown.remove(&key) && matches {
            self.matching.insert(key);
        }
    }

    fn scanned_up_to(&self, class: u8) -> Option<u64> {
        *self.scanned_up_to.get(usize::from(class))?
    }
}
