//! Delivers the messages that exits emit to a queue manager for a message from MQ.

use mq_wire::{QMgrName, Reason};
use mqe::DeviceMessage;
use mqe::outbox::{EntryKind, OutboxEntry};
use qmgr::{Rights, TransactionalPut};
use store::UnitId;

use super::admit::Puts;
use super::transfer::{Disposition, Refusal, gateway_put_identity};
use crate::core::command::RefusalSource;
use crate::core::event_loop::{Core, Turn};

/// A message that an exit has addressed to the embedded queue manager or to that of a source.
#[derive(Debug, Clone)]
pub(crate) struct EmittedPut {
    pub(crate) q_mgr: QMgrName,
    pub(crate) message: DeviceMessage,
    /// The `may_emit` of the exit's section.
    pub(crate) may_emit: Option<std::sync::Arc<[String]>>,
}

impl Core {
    /// Returns the names of the embedded queue manager and of those that the sources have reached.
    pub(crate) fn queue_manager_names(&self) -> Vec<QMgrName> {
        self.targets.queue_managers().chain([self.queue_manager.name()]).collect()
    }

    pub(super) fn put_emitted(
        &mut self,
        EmittedPut { q_mgr, message, may_emit }: &EmittedPut,
        unit: UnitId,
        puts: Puts<'_>,
        turn: &mut Turn,
    ) -> Result<Disposition, Refusal> {
        let queue = message.queue;
        let refusal =
            |reason| Refusal::from_reason(reason, &format!("{queue} at {q_mgr}"), RefusalSource::Destination);
        if queue.trimmed().starts_with(b"SYSTEM.") {
            return Err(refusal(Reason::NOT_AUTHORIZED));
        }
        message.check_properties_for_mq().map_err(refusal)?;
        let is_authorised = self.is_authorised_by_section(may_emit.as_deref(), &queue, *q_mgr);
        if let Some(source) = self.source_for(q_mgr) {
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
            self.add_outbox_entry(&source, None, &entry, unit, turn).map_err(refusal)?;
            return Ok(Disposition::Moved);
        }
        let Puts::Local(commit) = puts else {
            let detail = "the embedded queue manager cannot share a transaction with a remote source";
            return Err(Refusal::undeliverable(Reason::UNKNOWN_REMOTE_Q_MGR, detail));
        };
        if !is_authorised {
            return self.put_to_gateway_queue(message, commit, turn);
        }
        let Some((md, body)) = message.to_mq_with_properties(turn.now.wall_ms) else {
            return Ok(Disposition::Discarded);
        };
        let put = TransactionalPut { queue, q_mgr: QMgrName::BLANK, md, body };
        let putter = gateway_put_identity(Rights::Device);
        let now = turn.qmgr_now();
        let file = message.file.clone();
        self.queue_manager
            .put_in_unit_with_file(now, &putter, put, file, commit, &mut turn.batch)
            .map_err(refusal)?;
        Ok(Disposition::Moved)
    }
}
