//! Reports the message that blocks a source, and makes it a dead letter at an operator's request.

use mq_wire::{Reason, ReportOptions};
use mqe_exits::ExitMessage;

use super::address::original_destination;
use super::listener::{
    BatchOutcome, Interruption, Listener, PendingCounts, SourceMessage, TransmissionQueue,
};
use super::segments::Joiner;
use crate::clock;
use crate::core::{CoreHandle, Delivery, Transfer};
use crate::schema::blocking::destination;
use crate::schema::{Blocked, BlockingMessage};

impl<Q: TransmissionQueue> Listener<Q> {
    /// Reports that a message stays at the front of the queue.
    pub(super) fn report_blocking(&self, message: &ExitMessage, reason: Reason, why: String) {
        let id = message_id(message);
        let blocking = &self.control.blocking;
        if let Some(request) = blocking.take_request(|requested| requested != id) {
            request.refuse(&format!("message {id} now blocks the source"));
        }
        // A request that arrived during this attempt must not wait for the next one.
        if blocking.has_request() {
            blocking.announce_request();
        }
        let (queue, q_mgr) = original_destination(message);
        let message = BlockingMessage {
            id,
            blocks: Blocked::Source,
            source: Some(self.control.name()),
            device: None,
            destination: destination(queue, q_mgr),
            reason: reason.0,
            why,
            last_attempt_ms: clock::now().wall_ms,
        };
        blocking.insert(0, message);
    }

    /// Sets aside the only fetched message, if an operator has asked for that. Returns whether it did.
    pub(super) async fn set_aside_if_requested(
        &mut self,
        core: &CoreHandle,
        fetched: &[SourceMessage],
        pending_counts: &mut PendingCounts,
    ) -> Result<bool, Interruption> {
        let [fetched] = fetched else { return Ok(false) };
        if !self.control.blocking.has_request() {
            return Ok(false);
        }
        let mut fetched = fetched.clone();
        self.exits.read_record(core, &mut fetched);
        self.exits.join(core, self.queue.q_mgr(), &mut fetched, &mut Joiner::default()).await?;
        // The first segment has the MsgId of its message, but only the whole can block.
        if let Some(Delivery::Segment(_)) = fetched.routed {
            return Ok(false);
        }
        let Some(request) = self.control.blocking.take_request(|id| id == message_id(&fetched.message))
        else {
            return Ok(false);
        };
        let SourceMessage { key, message: mut original, file, shared_body, segments, .. } = fetched;
        // The operator has asked for a dead letter, whatever the sender allows.
        if original.xqh().is_ok_and(|header| header.msg_desc.report.contains(ReportOptions::DISCARD_MSG))
            && let Ok(mut header) = original.xqh_mut()
        {
            header.msg_desc.report.remove(ReportOptions::DISCARD_MSG);
        }
        let delivery = Delivery::DeadLetter(Reason(request.message.reason));
        let explanation = Some(request.message.explanation());
        let transfer = Transfer {
            key,
            original,
            file,
            shared_body,
            delivery,
            reporter: None,
            explanation,
            before_exits: None,
            state: None,
            segments,
        };
        if let BatchOutcome::Blocked { cause, refused, .. } =
            self.move_batch([transfer].into(), pending_counts).await?
        {
            request.refuse(&format!(
                "neither the dead-letter queue nor the park area accepts it: {}",
                refused.detail
            ));
            return Err(cause);
        }
        core.wait_durable(pending_counts.last_position()).await.map_err(|_| Interruption::Recovery)?;
        self.control.blocking.clear();
        if pending_counts.last_batch().is_some_and(|batch| batch.parked > 0) {
            request.succeed("is parked under the gateway's name, because the dead-letter queue refused it");
        } else {
            request.succeed(&format!("is now a dead letter at queue manager {}", self.queue.q_mgr()));
        }
        Ok(true)
    }
}

/// Returns the MsgId that the application knows, or that of the transmission queue's descriptor if it has none.
fn message_id(message: &ExitMessage) -> String {
    let own = message.xqh().ok().map(|header| header.msg_desc.msg_id).filter(|id| !id.is_none());
    own.unwrap_or(message.descriptor().msg_id).to_string()
}
