//! Delivers the messages that exits emit to a queue manager for a message from MQ.

use mq_wire::{QMgrName, Reason};
use mqe::outbox::{EntryKind, OutboxEntry};
use qmgr::{Rights, TransactionalPut};

use super::put_to_gateway_queue;
use crate::core::messages::{Disposition, EmittedPut, Refusal, RefusalSource};
use crate::core::placement::Placement;
use crate::core::unit::Unit;
use crate::core::unit::puts::gateway_put_identity;

pub(super) fn put_emitted(
    EmittedPut { q_mgr, message, may_emit }: &EmittedPut,
    placement: &Placement,
    unit: &mut Unit<'_>,
) -> Result<Disposition, Refusal> {
    let queue = message.queue;
    let refusal =
        |reason| Refusal::from_reason(reason, &format!("{queue} at {q_mgr}"), RefusalSource::Destination);
    if queue.trimmed().starts_with(b"SYSTEM.") {
        return Err(refusal(Reason::NOT_AUTHORIZED));
    }

    message.check_properties_for_mq().map_err(refusal)?;
    let is_authorised = placement.is_authorised_by_section(may_emit.as_deref(), &queue, *q_mgr, unit.stores);
    if let Some(source) = placement.source_for(q_mgr, unit.stores) {
        // The queue manager checks only the gateway's rights, and a clone has the address that its sender chose.
        if !is_authorised {
            let detail =
                format!("{queue} at {q_mgr} is not in the may_emit of the exit that emitted the message");
            return Err(Refusal::undeliverable(Reason::NOT_AUTHORIZED, &detail));
        }
        let entry = OutboxEntry {
            kind: EntryKind::Put,
            device: None,
            q_mgr: QMgrName::BLANK,
            message: message.clone(),
        };
        unit.add_outbox_entry(&source, None, &entry).map_err(refusal)?;
        return Ok(Disposition::Moved);
    }

    if unit.is_remote() {
        let detail = "the embedded queue manager cannot share a transaction with a remote source";
        return Err(Refusal::undeliverable(Reason::UNKNOWN_REMOTE_Q_MGR, detail));
    }
    if !is_authorised {
        return put_to_gateway_queue(message, unit);
    }

    let Some((md, body)) = message.to_mq_with_properties(unit.turn.now.wall_ms) else {
        return Ok(Disposition::Discarded);
    };
    let put = TransactionalPut { queue, q_mgr: QMgrName::BLANK, md, body };
    unit.put(&gateway_put_identity(Rights::Device), put, message.file.clone()).map_err(refusal)?;
    Ok(Disposition::Moved)
}
