//! Generates the numbers that make MsgIds and the names of dynamic queues unique.
//!
//! From the top, a number has a set bit, 11 bits of the store's start number, and a counter of 52 bits. The start number
//! separates the runs of one store. A restore, or any other copy of the store, uses start numbers again, so the counter
//! begins at a random value. The numbers of older programs never have the top bit.

use mq_wire::MsgId;

use crate::manager::{QueueManager, Response};
use crate::mqi::verb::Reply;

const COUNTER_BITS: u32 = 52;
/// The numbers in a reservation. A client counts in the last two bytes.
const RESERVED: u64 = 1 << 16;

impl QueueManager {
    /// Sets the start of the counter. Call it with a random value before the first put.
    #[doc(hidden)]
    pub fn seed_ids(&mut self, random: u64) {
        self.id_counter = random;
    }

    pub(crate) fn new_unique_number(&mut self, start: u32) -> u64 {
        self.id_counter = self.id_counter.wrapping_add(1);
        (1 << 63) | (u64::from(start) << COUNTER_BITS) | (self.id_counter % (1 << COUNTER_BITS))
    }

    /// Returns a unique MsgId: `AMQ `, the start of the queue manager's name, and a unique number.
    pub(crate) fn new_msg_id(&mut self, start: u32) -> MsgId {
        let mut id = [b' '; 24];
        id[..4].copy_from_slice(b"AMQ ");
        id[4..16].copy_from_slice(&self.settings.name.0.as_bytes()[..12]);
        id[16..].copy_from_slice(&self.new_unique_number(start).to_be_bytes());
        MsgId(id)
    }

    /// Reserves a base for MsgIds that a client generates itself.
    pub(crate) fn reserve_id_base(&mut self, start: u32) -> Response {
        self.id_counter |= RESERVED - 1;
        let base = self.new_msg_id(start);
        self.id_counter |= RESERVED - 1;
        Response::immediate(Reply::Reserved { base })
    }
}
