//! What a gateway keeps of a device that has moved, or is moving, from it or to it. Other devices have none of it.

use std::ops::RangeInclusive;
use std::time::Instant;

use bytes::BufMut;
use mq_wire::QMgrName;
use store::Id;

use super::flush::Flush;
use crate::peer::{MoveId, list, put_list, put_uids};
use crate::wire::Cursor;
use crate::{DecodeError, DecodeErrorKind, StoreIdentity, Uid};

/// What a gateway is to a device. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It serves it.
    Home = 0,
    /// It still does, but takes no new put: the other gateway has not answered yet, or the outbox holds something of it.
    Leaving = 1,
    /// It sends its messages to the other gateway.
    Frozen = 2,
    /// It forwards what comes for it, and redirects it.
    Away = 3,
    /// It gets its messages from the other gateway.
    Arriving = 4,
    /// It asks the other gateway to give the move up.
    Abandoning = 5,
    /// It gives back what it got in a move that was abandoned.
    Returning = 6,
    /// It gets that back.
    Regaining = 7,
}

impl Role {
    const ALL: [Self; 8] = [
        Self::Home,
        Self::Leaving,
        Self::Frozen,
        Self::Away,
        Self::Arriving,
        Self::Abandoning,
        Self::Returning,
        Self::Regaining,
    ];

    /// Its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Home => "home",
            Self::Leaving => "leaving",
            Self::Frozen => "frozen",
            Self::Away => "moved",
            Self::Arriving => "arriving",
            Self::Abandoning | Self::Regaining => "abandoning",
            Self::Returning => "returning",
        }
    }

    /// Whether nothing of the device is handed out or ended here.
    pub(crate) fn is_held(self) -> bool {
        !matches!(self, Self::Home | Self::Leaving)
    }

    /// Whether the device counts as another gateway's.
    pub(crate) fn is_elsewhere(self) -> bool {
        matches!(self, Self::Away | Self::Arriving | Self::Returning)
    }

    pub(super) fn receives(self) -> bool {
        matches!(self, Self::Arriving | Self::Regaining)
    }

    pub(super) fn sends(self) -> bool {
        !matches!(self, Self::Home | Self::Arriving)
    }
}

#[derive(Debug)]
pub(super) struct Stay {
    pub(super) role: Role,
    /// The other gateway of the last move.
    pub(super) peer: QMgrName,
    /// The last move.
    pub(super) id: MoveId,
    /// Added to the numbers of its sessions, so that they go on growing where another gateway has left off.
    pub(super) session_offset: u64,
    /// The stores from which it was served before.
    pub(super) givers: Vec<StoreIdentity>,
    /// Forced ends at other gateways, until its next RESUME.
    pub(super) tombstones: Vec<Uid>,
    /// Ids of the messages that the open move has brought.
    pub(super) incoming: Vec<RangeInclusive<Id>>,
    /// Ids of messages that go before all others, in this order.
    pub(super) ahead: Vec<RangeInclusive<Id>>,
    pub(super) receipts: Vec<Receipt>,
    pub(super) progress: Progress,
}

/// What was last taken from another gateway.
#[derive(Debug)]
pub(super) struct Receipt {
    pub(super) from: QMgrName,
    pub(super) batch: u64,
    pub(super) uids: Vec<Uid>,
    pub(super) ended: MoveId,
}

/// How far the sending side is. Not stored: a new link asks.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The last batch that the other side has, as it has said on this link.
    pub(super) last: Option<u64>,
    /// BEGIN was answered on this link, when this was the newest message. Later ones do not hold up END.
    pub(super) begun: Option<Id>,
    /// A batch may be there without that being known here.
    pub(super) is_unanswered: bool,
    /// Nothing is forwarded before: a move back waits for its moment.
    pub(super) yields_until: Option<Instant>,
    pub(super) flush: Option<Box<Flush>>,
    pub(super) due: Option<Instant>,
    pub(super) refusals: u32,
    pub(super) trouble: Option<String>,
}

impl Stay {
    pub(super) fn new(peer: QMgrName) -> Self {
        Self {
            role: Role::Home,
            peer,
            id: MoveId::default(),
            session_offset: 0,
            givers: Vec::new(),
            tombstones: Vec::new(),
            incoming: Vec::new(),
            ahead: Vec::new(),
            receipts: Vec::new(),
            progress: Progress::default(),
        }
    }

    pub(super) fn receipt(&mut self, from: QMgrName) -> &mut Receipt {
        let at = self.receipts.iter().position(|receipt| receipt.from == from).unwrap_or_else(|| {
            self.receipts.reserve_exact(1);
            self.receipts.push(Receipt { from, batch: 0, uids: Vec::new(), ended: MoveId::default() });
            self.receipts.len() - 1
        });
        &mut self.receipts[at]
    }

    /// Ends the open move at its receiver, and returns the receipt that says so.
    pub(super) fn end_arrival(&mut self) -> &mut Receipt {
        let id = self.id;
        self.ahead.splice(0..0, std::mem::take(&mut self.incoming));
        let receipt = self.receipt(self.peer);
        receipt.ended = id;
        receipt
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
        put_list(&self.givers, &mut out, |giver, out| out.put_slice(&giver.0));
        put_uids(&self.tombstones, &mut out);
        for ranges in [&self.incoming, &self.ahead] {
            put_list(ranges, &mut out, |ids, out| {
                out.put_u64(ids.start().as_u64());
                out.put_u64(ids.end().as_u64());
            });
        }
        put_list(&self.receipts, &mut out, |receipt, out| {
            name(receipt.from, out);
            out.put_u64(receipt.batch);
            put_uids(&receipt.uids, out);
            receipt.ended.write(out);
        });
        out
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        const WHAT: &str = "move of a device";
        let cursor = &mut Cursor::new(bytes);
        let range =
            |cursor: &mut Cursor<'_>| Ok(Id::from_u64(cursor.u64(WHAT)?)..=Id::from_u64(cursor.u64(WHAT)?));
        let found = cursor.u8(WHAT)?;
        let stay = Self {
            role: *Role::ALL
                .get(usize::from(found))
                .ok_or(cursor.error(WHAT, DecodeErrorKind::Code { found }))?,
            peer: cursor.gateway(WHAT)?,
            id: MoveId::read(cursor)?,
            session_offset: cursor.u64(WHAT)?,
            givers: list(cursor, |cursor| cursor.array(WHAT).map(StoreIdentity))?,
            tombstones: list(cursor, Uid::read)?,
            incoming: list(cursor, range)?,
            ahead: list(cursor, range)?,
            receipts: list(cursor, |cursor| {
                let (from, batch) = (cursor.gateway(WHAT)?, cursor.u64(WHAT)?);
                Ok(Receipt { from, batch, uids: list(cursor, Uid::read)?, ended: MoveId::read(cursor)? })
            })?,
            progress: Progress::default(),
        };
        cursor.finish(WHAT)?;
        Ok(stay)
    }
}
