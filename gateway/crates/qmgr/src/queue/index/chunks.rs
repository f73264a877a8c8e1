//! An ordered collection of entries, stored in chunks so that it needs little more memory than the entries
//! themselves.
//!
//! Most messages are appended at the back and removed from the front, and backed-out messages return to their
//! old positions. Each chunk is therefore a deque of at most 256 entries, whose capacity doubles starting
//! from one. Appending leaves full chunks full. Only an insertion in the middle splits a chunk, at the
//! insertion point. Entries are removed immediately, so there are no tombstones to skip.
//!
//! A message's order key is its id, except for the few messages that were stored again at an old position.
//! Their keys are in a separate map. Entries that can expire are also indexed by expiry time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use store::Id;

use super::Entry;

/// The maximum number of entries in a chunk.
const CHUNK_ENTRIES_MAX: usize = 256;

/// The minimum number of entries in each part of a split chunk.
const SPLIT_ENTRIES_MIN: usize = 32;

/// The entries of one priority class, sorted by order key.
#[derive(Debug, Default)]
pub(super) struct Chunks {
    /// The chunks in order. A chunk is never empty.
    chunks: VecDeque<Chunk>,
    /// The order keys that differ from their message's id.
    order_overrides: BTreeMap<Id, u64>,
    /// The expiry time and order key of each entry that can expire.
    by_time: BTreeSet<(u64, u64)>,
    count: usize,
}

/// A run of consecutive entries.
#[derive(Debug, Default)]
struct Chunk {
    /// The order key of the last entry. It is duplicated here so that a search over thousands of chunks stays
    /// in the CPU cache.
    last: u64,
    entries: VecDeque<Entry>,
}

/// The position of an entry, or the position at which it would be inserted.
struct Slot {
    chunk: usize,
    at: usize,
    found: bool,
}

impl Chunks {
    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn get(&self, order: u64) -> Option<&Entry> {
        let slot = self.find(order);
        self.chunks.get(slot.chunk)?.entries.get(slot.at).filter(|_| slot.found)
    }

    pub(super) fn get_mut(&mut self, order: u64) -> Option<&mut Entry> {
        let slot = self.find(order);
        self.chunks.get_mut(slot.chunk)?.entries.get_mut(slot.at).filter(|_| slot.found)
    }

    /// Inserts an entry. Returns the previous entry with the same order key, if any.
    pub(super) fn insert(&mut self, order: u64, entry: Entry) -> Option<Entry> {
        let slot = self.find(order);
        let replaced = self.remove_at(order, &slot);
        let slot = if replaced.is_some() { self.find(order) } else { slot };
        self.count += 1;
        if order != entry.id.as_u64() {
            self.order_overrides.insert(entry.id, order);
        }
        if entry.expiry_ms != 0 {
            self.by_time.insert((entry.expiry_ms, order));
        }
        let Slot { mut chunk, mut at, .. } = slot;
        let has_space =
            |chunk: Option<&Chunk>| chunk.is_some_and(|chunk| chunk.entries.len() < CHUNK_ENTRIES_MAX);
        if at == 0 && !has_space(self.chunks.get(chunk)) {
            // The position is between two chunks. Append to the earlier one if it has space, and otherwise
            // start a new chunk.
            match chunk.checked_sub(1).filter(|before| has_space(self.chunks.get(*before))) {
                Some(before) => (chunk, at) = (before, CHUNK_ENTRIES_MAX),
                None => self.chunks.insert(chunk, Chunk::default()),
            }
        } else if !has_space(self.chunks.get(chunk)) {
            // Split at the insertion point, because returning messages arrive in order and more will follow
            // there.
            let split = at.clamp(SPLIT_ENTRIES_MIN, CHUNK_ENTRIES_MAX - SPLIT_ENTRIES_MIN);
            if let Some(full) = self.chunks.get_mut(chunk) {
                let tail = Chunk { last: full.last, entries: full.entries.split_off(split) };
                shrink_if_sparse(&mut full.entries);
                self.chunks.insert(chunk + 1, tail);
                self.update_last(chunk);
            }
            if at > split {
                (chunk, at) = (chunk + 1, at - split);
            }
        }
        if let Some(Chunk { last, entries: chunk }) = self.chunks.get_mut(chunk) {
            *last = order.max(*last);
            if chunk.len() == chunk.capacity() {
                chunk.reserve_exact(chunk.len().clamp(1, CHUNK_ENTRIES_MAX - chunk.len()));
            }
            chunk.insert(at.min(chunk.len()), entry);
        }
        replaced
    }

    pub(super) fn remove(&mut self, order: u64) -> Option<Entry> {
        let slot = self.find(order);
        self.remove_at(order, &slot)
    }

    fn remove_at(&mut self, order: u64, slot: &Slot) -> Option<Entry> {
        let is_only_chunk = self.chunks.len() == 1;
        let Chunk { entries: chunk, .. } = self.chunks.get_mut(slot.chunk).filter(|_| slot.found)?;
        let entry = chunk.remove(slot.at)?;
        self.count -= 1;
        if order != entry.id.as_u64() {
            self.order_overrides.remove(&entry.id);
        }
        if entry.expiry_ms != 0 {
            self.by_time.remove(&(entry.expiry_ms, order));
        }
        if chunk.is_empty() {
            self.chunks.remove(slot.chunk);
            shrink_if_sparse(&mut self.chunks);
            return Some(entry);
        }
        let was_last = slot.at == chunk.len();
        if is_only_chunk || slot.at > 0 {
            // Do not shrink a chunk that is being drained from the front, because it will soon be dropped.
            // The exception is the only chunk.
            shrink_if_sparse(chunk);
        }
        if was_last {
            self.update_last(slot.chunk);
        }
        Some(entry)
    }

    fn update_last(&mut self, chunk: usize) {
        let last = self.chunks.get(chunk).and_then(|chunk| chunk.entries.back()).map(|last| self.order(last));
        if let (Some(chunk), Some(last)) = (self.chunks.get_mut(chunk), last) {
            chunk.last = last;
        }
    }

    /// Returns the earliest expiry time of any entry.
    pub(super) fn first_expiry(&self) -> Option<u64> {
        self.by_time.first().map(|(expiry_ms, _)| *expiry_ms)
    }

    /// Iterates over the order keys of the expired entries, earliest expiry first.
    pub(super) fn expired(&self, wall_ms: u64) -> impl Iterator<Item = u64> {
        let expired = self.by_time.iter().take_while(move |(expiry_ms, _)| *expiry_ms <= wall_ms);
        expired.map(|(_, order)| *order)
    }

    /// Iterates over the entries after `after`, in order.
    pub(super) fn iter_after(&self, after: Option<u64>) -> impl Iterator<Item = (u64, &Entry)> {
        let slot = after.map_or(Slot { chunk: 0, at: 0, found: false }, |after| self.find(after));
        let first = slot.at + usize::from(slot.found);
        let (start, rest) = (slot.chunk.min(self.chunks.len()), (slot.chunk + 1).min(self.chunks.len()));
        let first_chunk = self
            .chunks
            .range(start..rest)
            .flat_map(move |chunk| chunk.entries.range(first.min(chunk.entries.len())..));
        let others = self.chunks.range(rest..).flat_map(|chunk| &chunk.entries);
        first_chunk.chain(others).map(|entry| (self.order(entry), entry))
    }

    fn order(&self, entry: &Entry) -> u64 {
        let overridden =
            if self.order_overrides.is_empty() { None } else { self.order_overrides.get(&entry.id) };
        overridden.copied().unwrap_or_else(|| entry.id.as_u64())
    }

    /// Returns the position of the first entry whose key is at least `order`.
    fn find(&self, order: u64) -> Slot {
        let ends_before = |chunk: &Chunk| chunk.last < order;
        // Check both ends first, because most entries are added at the back and removed from the front.
        let chunk = match (self.chunks.front(), self.chunks.back()) {
            (Some(first), _) if !ends_before(first) => 0,
            (_, Some(last)) if !ends_before(last) => self.chunks.partition_point(ends_before),
            _ => self.chunks.len(),
        };
        let Some(Chunk { entries, .. }) = self.chunks.get(chunk) else {
            return Slot { chunk, at: 0, found: false };
        };
        let at = match entries.front() {
            Some(first) if self.order(first) >= order => 0,
            _ => entries.partition_point(|entry| self.order(entry) < order),
        };
        let found = entries.get(at).is_some_and(|entry| self.order(entry) == order);
        Slot { chunk, at, found }
    }

    /// Returns the number of bytes allocated for entries.
    #[cfg(test)]
    pub(super) fn allocated_bytes(&self) -> usize {
        let entries: usize = self.chunks.iter().map(|chunk| chunk.entries.capacity()).sum();
        entries * size_of::<Entry>() + self.chunks.capacity() * size_of::<Chunk>()
    }
}

/// Shrinks a deque if at least three quarters of its capacity are unused.
fn shrink_if_sparse<T>(deque: &mut VecDeque<T>) {
    if deque.len() <= deque.capacity() / 4 {
        deque.shrink_to(deque.len() * 2);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::queue::index::tests::entry;

    #[derive(Debug, Clone)]
    enum Step {
        /// Appends this many entries.
        Append(u64),
        /// Removes this many entries from the front, until `Unlock` restores them.
        Lock(usize),
        Unlock,
        /// Removes one entry from the middle.
        Remove(usize),
        /// Inserts an entry whose order key is not its id, at or just after an existing entry.
        Reinsert(usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (1..400_u64).prop_map(Step::Append),
            (1..400_usize).prop_map(Step::Lock),
            Just(Step::Unlock),
            any::<usize>().prop_map(Step::Remove),
            any::<usize>().prop_map(Step::Reinsert),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn behaves_like_btree_map(steps in prop::collection::vec(step(), 1..40)) {
            let (mut chunks, mut map) = (Chunks::default(), BTreeMap::new());
            let (mut next, mut locked) = (10, Vec::new());
            for step in steps {
                match step {
                    Step::Append(count) => for _ in 0..count {
                        let entry = entry(next, [0; 2], 0);
                        assert_eq!(chunks.insert(next, entry), map.insert(next, entry));
                        next += 10;
                    },
                    Step::Lock(count) => {
                        let orders: Vec<u64> = map.keys().copied().take(count).collect();
                        for order in orders {
                            locked.push((order, map.remove(&order).unwrap()));
                            assert_eq!(chunks.remove(order), locked.last().map(|(_, entry)| *entry));
                            assert_eq!(chunks.remove(order), None);
                        }
                    }
                    Step::Unlock => for (order, entry) in locked.drain(..) {
                        assert_eq!(chunks.insert(order, entry), map.insert(order, entry));
                    },
                    Step::Remove(pick) if !map.is_empty() => {
                        let order = *map.keys().nth(pick % map.len()).unwrap();
                        assert_eq!(chunks.remove(order), map.remove(&order));
                    }
                    Step::Reinsert(pick) if !map.is_empty() => {
                        let order = *map.keys().nth(pick % map.len()).unwrap() + pick as u64 % 2;
                        let entry = entry(next + 5, [0; 2], 0);
                        next += 10;
                        assert_eq!(chunks.insert(order, entry), map.insert(order, entry));
                    }
                    _ => {}
                }
                let pairs: Vec<_> = chunks.iter_after(None).map(|(order, entry)| (order, *entry)).collect();
                prop_assert_eq!(&pairs, &map.iter().map(|(order, entry)| (*order, *entry)).collect::<Vec<_>>());
                for order in pairs.iter().map(|(order, _)| *order).step_by(37) {
                    for after in [order - 1, order, order + 1] {
                        let expected = map.range(after + 1..).next().map(|(order, _)| *order);
                        prop_assert_eq!(chunks.iter_after(Some(after)).next().map(|(order, _)| order), expected);
                        prop_assert_eq!(chunks.get(after), map.get(&after));
                    }
                }
                for chunk in &chunks.chunks {
                    prop_assert!((1..=CHUNK_ENTRIES_MAX).contains(&chunk.entries.len()));
                    prop_assert_eq!(chunk.entries.back().map(|last| chunks.order(last)), Some(chunk.last));
                }
                prop_assert_eq!(chunks.is_empty(), map.is_empty());
            }
        }
    }

    /// Checks the memory per message given in store.md#the-queue-index, excluding the MsgId and CorrelId
    /// indexes.
    #[test]
    fn memory_overhead_per_entry_is_small() {
        let mut chunks = Chunks::default();
        let fill = |chunks: &mut Chunks, numbers: std::ops::Range<u64>| {
            numbers.for_each(|number| _ = chunks.insert(number, entry(number, [0; 2], 0)));
        };
        fill(&mut chunks, 0..1);
        assert!(chunks.allocated_bytes() <= 256, "one message: {}", chunks.allocated_bytes());
        fill(&mut chunks, 1..100_000);
        assert!(chunks.allocated_bytes() <= 58 * 100_000, "{}", chunks.allocated_bytes() / 100_000);
        // Lock ten thousand messages at the head, then restore them.
        for number in 0..10_000 {
            chunks.remove(number);
        }
        fill(&mut chunks, 0..10_000);
        assert!(
            chunks.allocated_bytes() <= 58 * 100_000,
            "after restoring: {}",
            chunks.allocated_bytes() / 100_000
        );
        // Remove nine of every ten messages.
        for number in (0..100_000).filter(|number| number % 10 > 0) {
            chunks.remove(number);
        }
        assert!(chunks.allocated_bytes() <= 4 * 58 * 10_000, "{}", chunks.allocated_bytes() / 10_000);
        for number in (10..100_000).step_by(10) {
            chunks.remove(number);
        }
        assert!(chunks.allocated_bytes() <= 512, "one is left: {}", chunks.allocated_bytes());
        chunks.remove(0);
        assert_eq!(chunks.allocated_bytes(), 0);
    }
}
