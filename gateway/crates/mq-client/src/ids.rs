//! Message ids that the queue manager reserved for this connection. An asynchronous put gets no reply, so the
//! client must assign its id. The caller decides when to reserve more.

use mq_channel::ReservedIds;
use mq_wire::MsgId;

/// The unused ids of a reservation.
#[derive(Debug, Default)]
pub(crate) struct IdPool {
    next: [u8; 24],
    counter_offset: usize,
    remaining: u32,
}

impl From<ReservedIds> for IdPool {
    fn from(ids: ReservedIds) -> Self {
        Self { next: ids.base.0, counter_offset: ids.counter_offset, remaining: ids.granted }
    }
}

impl IdPool {
    /// Returns `true` if at least `count` ids remain.
    pub(crate) fn has_at_least(&self, count: u32) -> bool {
        self.remaining >= count
    }

    /// Returns the next id, and increments the little-endian counter that starts at the zero-based index
    /// `counter_offset`.
    pub(crate) fn next(&mut self) -> Option<MsgId> {
        self.remaining = self.remaining.checked_sub(1)?;
        let id = MsgId(self.next);
        for byte in self.next.iter_mut().skip(self.counter_offset) {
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

    fn reserved(base: [u8; 24], granted: u32, counter_offset: usize) -> IdPool {
        ReservedIds { base: MsgId(base), granted, counter_offset }.into()
    }

    /// The byte at the counter offset is incremented first, and carries into the next byte. IBM's client
    /// starts one byte earlier: it was observed to reach 77 AB 00 from 77 AA 00 after 256 ids, not after one.
    #[test]
    fn id_counter_is_little_endian() {
        let mut base = [7; 24];
        base[21..].copy_from_slice(&[0x77, 0xAA, 0x00]);
        let mut ids = reserved(base, 300, 22);
        let last_bytes = |id: MsgId| <[u8; 3]>::try_from(&id.0[21..]).unwrap();
        let mut all: Vec<_> = std::iter::from_fn(|| ids.next()).map(last_bytes).collect();
        assert_eq!(all.len(), 300);
        assert_eq!((all[0], all[1]), ([0x77, 0xAA, 0x00], [0x77, 0xAB, 0x00]));
        assert_eq!(all[0x56], [0x77, 0x00, 0x01]);
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 300, "all ids are distinct");
    }

    #[test]
    fn exhausted_reservation_yields_no_ids() {
        let mut ids = IdPool::default();
        assert!(ids.has_at_least(0) && !ids.has_at_least(1) && ids.next().is_none());
        ids = reserved([1; 24], 1, 23);
        assert!(ids.has_at_least(1) && !ids.has_at_least(2));
        assert!(ids.next().is_some() && ids.next().is_none());
    }
}
