//! Message ids that the queue manager reserved for this connection. An asynchronous put gets no reply, so the
//! client must assign its id. The caller decides when to reserve more.

use mq_channel::ReservedIds;
use mq_wire::MsgId;

/// The unused ids of a reservation.
#[derive(Debug, Default)]
pub(crate) struct IdPool {
    next: [u8; 24],
    /// The index of the counter's low byte.
    counter_index: usize,
    remaining: u32,
}

impl From<ReservedIds> for IdPool {
    fn from(ids: ReservedIds) -> Self {
        // The queue manager counts the position from 1.
        let counter_index = ids.counter_offset.saturating_sub(1);
        // Ids would repeat if more were used than the counter can distinguish.
        let distinct =
            ids.base.0.iter().skip(counter_index).fold(1_u32, |count, _| count.saturating_mul(256));
        Self { next: ids.base.0, counter_index, remaining: ids.granted.min(distinct) }
    }
}

impl IdPool {
    /// Returns `true` if at least `count` ids remain.
    pub(crate) fn has_at_least(&self, count: u32) -> bool {
        self.remaining >= count
    }

    /// Returns the next id, and increments the little-endian counter at its end.
    pub(crate) fn next(&mut self) -> Option<MsgId> {
        self.remaining = self.remaining.checked_sub(1)?;
        let id = MsgId(self.next);
        for byte in self.next.iter_mut().skip(self.counter_index) {
            *byte = byte.wrapping_add(1);
            if *byte != 0 {
                break;
            }
        }
        Some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id_pool(base: [u8; 24], granted: u32, counter_offset: usize) -> IdPool {
        ReservedIds { base: MsgId(base), granted, counter_offset }.into()
    }

    /// IBM's client was observed to go from 77 AA 00 to 77 AB 00 in 256 ids, with the counter at position 22.
    #[test]
    fn id_counter_is_little_endian() {
        let mut base = [7; 24];
        base[21..].copy_from_slice(&[0x77, 0xAA, 0x00]);
        let mut ids = id_pool(base, 300, 22);
        let last_bytes = |id: MsgId| <[u8; 3]>::try_from(&id.0[21..]).unwrap();
        let all: Vec<_> = std::iter::from_fn(|| ids.next()).map(last_bytes).collect();
        assert_eq!(all.len(), 300);
        assert_eq!([all[0], all[1], all[256]], [[0x77, 0xAA, 0x00], [0x78, 0xAA, 0x00], [0x77, 0xAB, 0x00]]);
    }

    #[test]
    fn ids_never_repeat() {
        // The first case is what the embedded queue manager grants. The second does not fit its counter.
        for (granted, expected) in [(0x7FFF, 0x7FFF), (100_000, 0x1_0000)] {
            let mut ids = id_pool([0; 24], granted, 23);
            let mut all: Vec<_> = std::iter::from_fn(|| ids.next()).map(|id| id.0).collect();
            let count = all.len();
            all.sort_unstable();
            all.dedup();
            assert_eq!((count, all.len()), (expected, expected));
        }
    }

    #[test]
    fn exhausted_reservation_yields_no_ids() {
        let mut ids = IdPool::default();
        assert!(ids.has_at_least(0) && !ids.has_at_least(1) && ids.next().is_none());
        ids = id_pool([1; 24], 1, 23);
        assert!(ids.has_at_least(1) && !ids.has_at_least(2));
        assert!(ids.next().is_some() && ids.next().is_none());
    }
}
