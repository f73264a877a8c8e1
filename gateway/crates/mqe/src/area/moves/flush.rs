//! Preserves the order of a device's messages when it returns to a gateway that forwards them by way of other
//! gateways.
//!
//! After moves from A to B and from B to C, A's messages travel through B. If C then moves the device to A,
//! the messages waiting at A would overtake those still at B. So A stops forwarding, and refuses BEGIN until
//! a flush has passed along the route. Each gateway forwards the messages that it had when the flush arrived,
//! flushes the next gateway, and only then reports completion. The route ends at the gateway that began the
//! move, which includes all of its messages in the move.
//!
//! Nothing is stored. Each request is repeated until it succeeds, so a restart only begins the flush again.

use std::time::Instant;

use mq_wire::QMgrName;
use store::Id;

use super::Moves;
use super::error::RequestError;
use super::send::RETRY_MAX;
use super::state::TransferProgress;
use crate::Now;
use crate::area::messages::Messages;
use crate::area::registry::{Recipient, Role};
use crate::peer::{MoveId, Request};

/// The bit in the number of an empty batch that marks it as a flush. Release 0.1 treats such a batch as a
/// repeat, and changes nothing.
const FLUSH: u64 = 1 << 63;

/// The state of a flush at a forwarding gateway.
#[derive(Debug)]
pub(super) struct Flush {
    move_number: u32,
    /// The previous gateway on the route and the last batch accepted from it, or `None` at the destination of
    /// the move.
    pub(super) requester: Option<(QMgrName, u64)>,
    /// The last message to forward before the flush is sent to the next gateway.
    pub(super) last_id: Id,
    /// The deadline for the request to be repeated, after which normal forwarding resumes.
    deadline: Instant,
    /// Whether the outstanding request to the next gateway is this flush.
    pub(super) is_sent: bool,
    pub(super) is_done: bool,
}

impl Flush {
    pub(super) fn next_request<B>(&mut self) -> Request<B> {
        self.is_sent = true;
        Request::Batch(FLUSH | u64::from(self.move_number), Vec::new())
    }
}

impl TransferProgress {
    pub(super) fn is_flushing(&self, now: Instant) -> bool {
        self.flush.as_ref().is_some_and(|flush| !flush.is_done && flush.deadline > now)
    }
}

/// Returns the number of the move that the request flushes for, if it is a flush.
pub(super) fn move_number(request: &Request) -> Option<u32> {
    match request {
        Request::Batch(number, messages) if messages.is_empty() => u32::try_from(number ^ FLUSH).ok(),
        _ => None,
    }
}

impl Moves {
    /// Refuses the BEGIN of a move while messages that were forwarded from here may not have reached its
    /// sender.
    pub(super) fn flush_for_move(
        &mut self,
        now: Now,
        device: &Recipient,
        messages: &Messages,
        from: QMgrName,
        id: MoveId,
    ) -> Result<(), RequestError> {
        let Some(state) = self
            .states
            .get_mut(&device.number)
            .filter(|state| state.role == Role::Away && state.peer != from)
        else {
            return Ok(());
        };
        state.progress.paused_until = Some(now.instant + 2 * RETRY_MAX);
        let refusal =
            RequestError::Flushing { next: state.peer, stall_reason: state.progress.stall_reason.clone() };
        if self.flush(now, device, messages, id.number, None) { Ok(()) } else { Err(refusal) }
    }

    /// Handles a flush request from the previous gateway on the route, and returns whether the flush is done.
    pub(super) fn flush_for_peer(
        &mut self,
        now: Now,
        device: &Recipient,
        messages: &Messages,
        from: QMgrName,
        move_number: u32,
    ) -> bool {
        let Some(state) = self.states.get_mut(&device.number) else { return true };
        match state.role {
            _ if state.id.number >= move_number => true,
            Role::Away => {
                let requester = (from, state.receipt(from).batch);
                self.flush(now, device, messages, move_number, Some(requester))
            }
            // This gateway has not yet learned that its own move is complete, and will start forwarding when
            // it does.
            Role::Frozen | Role::Abandoning | Role::Returning => false,
            Role::Home | Role::Leaving | Role::Arriving | Role::Regaining => true,
        }
    }

    /// Starts or extends a flush, and returns whether it is done.
    fn flush(
        &mut self,
        now: Now,
        device: &Recipient,
        messages: &Messages,
        move_number: u32,
        requester: Option<(QMgrName, u64)>,
    ) -> bool {
        if !self.settings.peers.contains_key(&self.states[&device.number].peer) {
            // The next gateway has been permanently removed from the peers.
            return true;
        }
        let progress = &mut self.state_mut(device.number).progress;
        let deadline = now.instant + 2 * RETRY_MAX;
        progress.flush.take_if(|flush| flush.move_number != move_number || flush.requester != requester);
        let is_new = progress.flush.is_none();
        // The destination keeps the messages that it has not forwarded yet.
        let last_id =
            if requester.is_some() { messages.mailbox(device.number).newest_id() } else { Id::from_u64(0) };
        let flush = progress.flush.get_or_insert_with(|| {
            Box::new(Flush { move_number, requester, last_id, deadline, is_sent: false, is_done: false })
        });
        flush.deadline = deadline;
        let is_done = flush.is_done;
        if !is_done && (is_new || progress.due.is_none()) {
            self.reschedule(now, device, messages);
        }
        is_done
    }
}
