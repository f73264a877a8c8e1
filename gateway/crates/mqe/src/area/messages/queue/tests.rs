//! Tests of a device's queue: its behaviour compared with a sorted list, and its memory use.

use std::collections::BTreeMap;

use store::{Id, Location};

use super::{Entry, PriorityBucket, PriorityBuckets, Slot, SubQueue};

fn entry(number: u64, priority: u8, expiry_ms: u64) -> Entry {
    let location = Location { segment: 1, offset: number as u32, record: 0 };
    Entry::new(Id::from_u64(number), location, priority, 10, expiry_ms, true)
}

/// Returns the size that malloc uses for an allocation: 8 bytes of overhead, rounded up to a multiple of 16,
/// and at least 32.
fn malloc_size(bytes: usize) -> usize {
    if bytes == 0 { 0 } else { (bytes + 8).next_multiple_of(16).max(32) }
}

fn heap_bytes(queue: &SubQueue) -> usize {
    let Some(lanes) = queue.0.as_deref() else { return 0 };
    let slots: usize =
        queue.buckets().map(|lane| malloc_size(lane.slots.capacity() * size_of::<Slot>())).sum();
    let more = lanes
        .lower
        .as_ref()
        .map_or(0, |more| malloc_size(24) + malloc_size(more.capacity() * size_of::<PriorityBucket>()));
    let expiries =
        lanes.expiries.as_ref().map_or(0, |all| malloc_size(32) + malloc_size(all.capacity() * 16));
    malloc_size(size_of::<PriorityBuckets>()) + slots + more + expiries
}

/// In a queue of ten or more, a message without an expiry time takes less than 40 bytes, including malloc
/// overhead and the deque's spare capacity.
#[test]
fn memory_per_message_is_bounded() {
    assert_eq!((size_of::<Slot>(), size_of::<SubQueue>(), size_of::<PriorityBuckets>()), (24, 8, 64));
    for (count, max_bytes) in [(1, 120), (2, 72), (10, 34), (100, 28), (10_000, 27)] {
        let mut queue = SubQueue::default();
        (0..count).for_each(|number| queue.insert(entry(number, 0, 0)));
        assert!(heap_bytes(&queue) <= max_bytes * count as usize, "{count}: {}", heap_bytes(&queue));
    }
    // A message with an expiry time takes 16 bytes more.
    for (count, max_bytes) in [(10, 56), (100, 45), (10_000, 45)] {
        let mut queue = SubQueue::default();
        (0..count).for_each(|number| queue.insert(entry(number, 0, 1)));
        assert!(heap_bytes(&queue) <= max_bytes * count as usize, "{count}: {}", heap_bytes(&queue));
    }
}

#[test]
fn empty_queue_holds_no_allocations() {
    let mut queue = SubQueue::default();
    for number in 0..50 {
        queue.insert(entry(number, (number % 3) as u8, number % 2));
    }
    while queue.pop_first().is_some() {}
    assert_eq!(heap_bytes(&queue), 0);
}

#[test]
fn expected_inserts_are_preallocated() {
    let mut queue = SubQueue::default();
    (0..10).for_each(|number| queue.insert_with_capacity(entry(number, 0, 0), 10 - number as usize));
    assert!(queue.buckets().all(|lane| lane.slots.capacity() == 10));
    queue.insert_with_capacity(entry(10, 4, 0), 7);
    queue.shrink();
    assert!(queue.buckets().all(|lane| lane.slots.capacity() == lane.slots.len()));
}

#[test]
fn orders_by_priority_then_id() {
    let mut queue = SubQueue::default();
    for (priority, number) in [(0, 5), (9, 6), (0, 3), (4, 7), (0, 4)] {
        queue.insert(entry(number, priority, 0));
    }
    assert_eq!(queue.find(Id::from_u64(7)).map(|entry| entry.priority), Some(4));
    assert_eq!(queue.last_id(), Some(Id::from_u64(7)));
    assert!(queue.remove(Id::from_u64(4)).is_some());
    assert!(queue.remove(Id::from_u64(4)).is_none());
    let order = std::iter::from_fn(|| queue.pop_first()).map(|entry| entry.id.as_u64());
    assert_eq!(order.collect::<Vec<_>>(), [6, 7, 3, 5]);
    assert!(queue.is_empty());
}

#[test]
fn delivery_count_saturates_at_seven() {
    let mut entry = entry(1, 0, 0);
    (0..20).for_each(|_| entry.count_delivery());
    assert_eq!((entry.deliveries(), entry.length(), entry.persistent()), (7, 10, true));
}

#[test]
fn expired_entries_are_removed_in_batches() {
    let mut queue = SubQueue::default();
    for number in 0..40 {
        queue.insert(entry(number, (number % 2) as u8, if number % 4 == 3 { 0 } else { 100 + number % 4 }));
    }
    let expired = queue.take_expired(99, 100);
    assert_eq!((expired.entries.len(), expired.next_expiry_ms), (0, Some(100)));
    let expired = queue.take_expired(101, 15);
    assert_eq!((expired.entries.len(), expired.next_expiry_ms), (15, Some(100)));
    assert!(expired.entries.iter().all(|entry| entry.is_expired(101)));
    let expired = queue.take_expired(101, 15);
    assert_eq!((expired.entries.len(), expired.next_expiry_ms), (5, Some(102)));
    assert_eq!((queue.len(), queue.expiring_count()), (20, 10));
    let expired = queue.take_expired(102, 15);
    assert_eq!((expired.entries.len(), expired.next_expiry_ms), (10, None));
    assert_eq!((queue.len(), queue.expiring_count()), (10, 0));
}

#[test]
fn queue_matches_sorted_list_model() {
    // A simple linear congruential generator is random enough here.
    let mut state = 1u64;
    let mut roll = move |sides: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % sides
    };
    let mut queue = SubQueue::default();
    let mut list: BTreeMap<(std::cmp::Reverse<u8>, Id), Entry> = BTreeMap::new();
    let key = |entry: &Entry| (std::cmp::Reverse(entry.priority), entry.id);
    for step in 0..20_000u64 {
        let sample = list.values().nth(roll(list.len().max(1) as u64) as usize).copied();
        match roll(8) {
            0..4 => {
                let expiry_ms = if roll(3) == 0 { step + roll(2_000) + 1 } else { 0 };
                let number = if roll(4) == 0 { roll(1 << 20) } else { (1 << 20) + step };
                let entry = entry(number, roll(4) as u8, expiry_ms);
                if !list.values().any(|other| other.id == entry.id) {
                    queue.insert(entry);
                    list.insert(key(&entry), entry);
                }
            }
            4 | 5 => assert_eq!(queue.pop_first(), list.pop_first().map(|(_, entry)| entry)),
            6 => {
                if let Some(sample) = sample {
                    assert_eq!(queue.find(sample.id), Some(sample));
                    assert_eq!(queue.remove(sample.id), list.remove(&key(&sample)));
                }
            }
            _ => {
                let expired = queue.take_expired(step, 20).entries;
                for entry in &expired {
                    assert_eq!(list.remove(&key(entry)), Some(*entry));
                }
                assert!(expired.len() == 20 || !list.values().any(|entry| entry.is_expired(step)));
                if let Some(sample) = sample.filter(|sample| list.contains_key(&key(sample))) {
                    let location = Location { segment: 2, ..sample.location };
                    assert!(queue.set_location(sample.id, location));
                    list.insert(key(&sample), Entry { location, ..sample });
                }
            }
        }
        assert_eq!((queue.len(), queue.first()), (list.len(), list.values().next().copied()));
        if step % 1_000 == 0 {
            assert!(queue.iter().eq(list.values().copied()));
            assert_eq!(queue.expiring_count(), list.values().filter(|entry| entry.expiry_ms != 0).count());
        }
    }
}
