//! The transmission queue for returning messages whose destination the embedded queue manager cannot resolve.

use mq_wire::{Chars, QMgrName, QName, Reason};
use qmgr::RouteOutcome;

use super::stores::Stores;
use crate::core::turn::Turn;

const QUEUE: &str = "SYSTEM.MQE.REDRIVE.QUEUE";

/// Returns the name of the transmission queue for retried dead letters. The queue is defined on first use.
pub(crate) fn redrive_queue() -> QName {
    QName(Chars::truncated(QUEUE))
}

impl Stores {
    /// Routes the following puts through that queue, until the caller ends the queue manager's diversion.
    pub(in crate::core) fn divert_to_redrive_queue(&mut self, turn: &mut Turn) {
        let now = turn.qmgr_now();
        let manager = &mut self.queue_manager;
        if manager.explain_route(redrive_queue(), QMgrName::BLANK).outcome
            == RouteOutcome::Refused(Reason::UNKNOWN_OBJECT_NAME)
        {
            let define = format!(
                "DEFINE QLOCAL({QUEUE}) USAGE(XMITQ) PUT(ENABLED) GET(ENABLED) MAXDEPTH(999999999) MAXMSGL(104857600) \
                 DESCR('Retried dead letters for devices and sources')"
            );
            if let Ok(define) = mqsc::read_command(&define) {
                // If the definition fails, the put fails with a reason code.
                manager.run(now, &define, &mut turn.batch, &mut turn.mq_effects);
            }
        }
        manager.divert(Some(redrive_queue()));
    }
}
