//! Handles outbox messages that the remote queue manager can never accept, even as dead letters: those that
//! exceed the channel's length limit, and any undeliverable message if it has no dead-letter queue. They are
//! resolved locally so that they do not block later messages (exactly-once.md#device-to-mq):
//!
//! ```text
//!  the device awaits the result ──> refused, with the reason
//!  otherwise ──> discarded, if its report options allow
//!            ──> embedded dead-letter queue ──refused──> parked under the gateway's name ──full──> waits
//! ```

use mq_wire::{Reason, ReportOptions};
use mqe::outbox::OutboxEntry;
use store::{Commit, Id};

use crate::core::placement::Placement;
use crate::core::placement::letters::LocalOutcome;
use crate::core::turn::Turn;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

/// An outbox entry that was not put.
#[derive(Debug)]
pub(crate) struct FailedEntry<'a> {
    pub(crate) source: &'a str,
    pub(crate) id: Id,
    pub(crate) reason: Reason,
    pub(crate) entry: OutboxEntry,
}

/// Resolves an entry that can never be put because of `reason`. An error is the reason why the entry must
/// stay in the outbox.
pub(super) fn resolve_undelivered_entry(
    source: &str,
    id: Id,
    reason: Reason,
    entry: OutboxEntry,
    placement: &mut Placement,
    stores: &mut Stores,
    turn: &mut Turn,
) -> Result<LocalOutcome, Reason> {
    if !stores.outbox.has(id) {
        return Ok(LocalOutcome::Gone);
    }
    if stores.is_refusable(id) {
        refuse_entry(source, id, reason, stores, turn);
        return Ok(LocalOutcome::Refused);
    }
    complete_locally(FailedEntry { source, id, reason, entry }, None, placement, stores, turn)
}

/// Makes a dead letter of an entry that has not been put, even if its sender allows it to be discarded. A device
/// that waits for the entry learns that its put was accepted.
pub(crate) fn set_aside_entry(
    mut failed: FailedEntry<'_>,
    explanation: String,
    placement: &mut Placement,
    stores: &mut Stores,
    turn: &mut Turn,
) -> Result<LocalOutcome, Reason> {
    if !stores.outbox.has(failed.id) {
        return Ok(LocalOutcome::Gone);
    }
    failed.entry.message.descriptor.report.remove(ReportOptions::DISCARD_MSG);
    complete_locally(failed, Some(explanation), placement, stores, turn)
}

/// Lets the outbox task try an entry now, instead of after its delay.
pub(crate) fn retry_outbox_entry(source: String, id: Id, stores: &mut Stores, turn: &Turn) {
    stores.outbox.end_delay(turn.mqe_now(), &source, id);
    stores.readers.wake(&source);
}

fn complete_locally(
    FailedEntry { source, id, reason, entry }: FailedEntry<'_>,
    explanation: Option<String>,
    placement: &mut Placement,
    stores: &mut Stores,
    turn: &mut Turn,
) -> Result<LocalOutcome, Reason> {
    let mut unit = Unit::begin(stores, turn);

    match placement.dispose_locally(source, reason, entry, explanation, &mut unit) {
        Ok(outcome) => {
            unit.stores.outbox.remove(source, id, &mut unit.record);
            unit.stores.complete_puts(&[id], None, &mut unit.record, unit.turn);
            unit.commit(placement);
            Ok(outcome)
        }
        Err(reason) => {
            unit.back_out(placement);
            Err(reason)
        }
    }
}

/// Deletes an entry that was not put, and sends the refusal to its device if that is waiting.
pub(in crate::core) fn refuse_entry(
    source: &str,
    id: Id,
    reason: Reason,
    stores: &mut Stores,
    turn: &mut Turn,
) {
    let mut commit = Commit::default();
    stores.outbox.remove(source, id, &mut commit);
    stores.complete_puts(&[id], Some(reason), &mut commit, turn);
    turn.batch.commit(commit);
}
