//! The state that a gateway keeps for a device that is moving, or has moved, to or from it. Other devices
//! have no such state.

use std::ops::RangeInclusive;
use std::time::Instant;

use bytes::BufMut;
use mq_wire::QMgrName;
use store::Id;

use super::flush::Flush;
use crate::area::messages::Mailbox;
use crate::area::registry::Role;
use crate::peer::{MoveId, put_list, put_uids, read_list};
use crate::wire::Cursor;
use crate::{DecodeError, DecodeErrorKind, StoreIdentity, Uid};

#[derive(Debug)]
pub(super) struct MoveState {
    pub(super) role: Role,
    /// The other gateway of the most recent move.
    pub(super) peer: QMgrName,
    /// The id of the most recent move.
    pub(super) id: MoveId,
    /// An offset added to the device's session numbers, so that they continue from those of the previous
    /// gateway.
    pub(super) session_offset: u64,
    /// The stores that served the device previously.
    pub(super) previous_stores: Vec<StoreIdentity>,
    /// Messages that were forcibly removed at other gateways. Kept until the device's next RESUME.
    pub(super) tombstones: Vec<Uid>,
    /// The ids of the messages received in the current move.
    pub(super) incoming: Vec<RangeInclusive<Id>>,
    /// The ids of transferred messages, which are delivered before all others, in this order.
    pub(super) transferred: Vec<RangeInclusive<Id>>,
    pub(super) receipts: Vec<Receipt>,
    pub(super) progress: TransferProgress,
}

/// The last batch accepted from a peer, and the last move completed with it.
#[derive(Debug)]
pub(super) struct Receipt {
    pub(super) from: QMgrName,
    pub(super) batch: u64,
    pub(super) uids: Vec<Uid>,
    pub(super) completed_move: MoveId,
}

/// The progress of the sending side. It is not stored, because each new connection queries the peer.
#[derive(Debug, Default)]
pub(super) struct TransferProgress {
    /// The last batch that the peer has acknowledged on this connection.
    pub(super) last_batch: Option<u64>,
    /// The id of the newest message when BEGIN was acknowledged on this connection. Later messages do not
    /// delay END.
    pub(super) newest_id_at_begin: Option<Id>,
    /// Whether the peer may have accepted a batch that it has not acknowledged.
    pub(super) has_unacked_batch: bool,
    /// The time until which forwarding is paused, so that a move back can begin.
    pub(super) paused_until: Option<Instant>,
    pub(super) flush: Option<Box<Flush>>,
    pub(super) due: Option<Instant>,
    pub(super) refusals: u32,
    pub(super) stall_reason: Option<String>,
}

impl MoveState {
    pub(super) fn new(peer: QMgrName) -> Self {
        Self {
            role: Role::Home,
            peer,
            id: MoveId::default(),
            session_offset: 0,
            previous_stores: Vec::new(),
            tombstones: Vec::new(),
            incoming: Vec::new(),
            transferred: Vec::new(),
            receipts: Vec::new(),
            progress: TransferProgress::default(),
        }
    }

    pub(super) fn receipt(&mut self, from: QMgrName) -> &mut Receipt {
        let at = self.receipts.iter().position(|receipt| receipt.from == from).unwrap_or_else(|| {
            self.receipts.reserve_exact(1);
            self.receipts.push(Receipt {
                from,
                batch: 0,
                uids: Vec::new(),
                completed_move: MoveId::default(),
            });
            self.receipts.len() - 1
        });
        &mut self.receipts[at]
    }

    /// Completes the current move at the receiver, and returns the receipt that records the completion.
    pub(super) fn complete_arrival(&mut self) -> &mut Receipt {
        let id = self.id;
        self.keep_incoming();
        let receipt = self.receipt(self.peer);
        receipt.completed_move = id;
        receipt
    }

    /// Forgets the ranges of transferred messages that have none left. Returns whether there were any.
    pub(super) fn forget_drained_ranges(&mut self, mailbox: &Mailbox) -> bool {
        let before = self.transferred.len();
        self.transferred.retain(|ids| !mailbox.oldest_entries(ids, 1).is_empty());
        self.transferred.len() < before
    }

    /// Puts the messages that were received in the current move ahead of all others.
    pub(super) fn keep_incoming(&mut self) {
        self.transferred.splice(0..0, std::mem::take(&mut self.incoming));
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let name = |name: QMgrName, out: &mut Vec<u8>| {
            out.put_u8(name.trimmed().len() as u8);
            out.put_slice(name.trimmed());
        };
        let mut out = vec![self.role as u8];
        name(self.peer, &mut out);
        self.id.write(&mut out);
        out.put_u64(self.session_offset);
        put_list(&self.previous_stores, &mut out, |identity, out| out.put_slice(&identity.0));
        put_uids(&self.tombstones, &mut out);
        for ranges in [&self.incoming, &self.transferred] {
            put_list(ranges, &mut out, |ids, out| {
                out.put_u64(ids.start().as_u64());
                out.put_u64(ids.end().as_u64());
            });
        }
        put_list(&self.receipts, &mut out, |receipt, out| {
            name(receipt.from, out);
            out.put_u64(receipt.batch);
            put_uids(&receipt.uids, out);
            receipt.completed_move.write(out);
        });
        out
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        const WHAT: &str = "move of a device";
        let cursor = &mut Cursor::new(bytes);
        let range =
            |cursor: &mut Cursor<'_>| Ok(Id::from_u64(cursor.u64(WHAT)?)..=Id::from_u64(cursor.u64(WHAT)?));
        let found = cursor.u8(WHAT)?;
        let state = Self {
            role: *Role::ALL
                .get(usize::from(found))
                .ok_or(cursor.error(WHAT, DecodeErrorKind::Code { found }))?,
            peer: cursor.gateway_name(WHAT)?,
            id: MoveId::read(cursor)?,
            session_offset: cursor.u64(WHAT)?,
            previous_stores: read_list(cursor, |cursor| cursor.array(WHAT).map(StoreIdentity))?,
            tombstones: read_list(cursor, Uid::read)?,
            incoming: read_list(cursor, range)?,
            transferred: read_list(cursor, range)?,
            receipts: read_list(cursor, |cursor| {
                let from = cursor.gateway_name(WHAT)?;
                let batch = cursor.u64(WHAT)?;
                Ok(Receipt {
                    from,
                    batch,
                    uids: read_list(cursor, Uid::read)?,
                    completed_move: MoveId::read(cursor)?,
                })
            })?,
            progress: TransferProgress::default(),
        };
        cursor.finish(WHAT)?;
        Ok(state)
    }
}
