//! Passes the events of JMS consumers to the core.

use std::sync::Arc;

use mq_channel::CallDetails;
use mq_wire::Reason;
use qmgr::{CallExtras, ConnId, MessageSelector};

use super::{CloseReason, Socket};
use crate::core::{Command, JmsCommand, Lane};

/// Converts the details of a call, if it has any. An invalid selector is logged, because the client only gets
/// the reason code.
pub(super) fn extras(details: CallDetails) -> Result<Option<CallExtras>, Reason> {
    if details == CallDetails::default() {
        return Ok(None);
    }
    let selector = details.selector.as_deref().map(MessageSelector::parse).transpose().map_err(|error| {
        tracing::info!(%error, "refused an invalid selector");
        Reason::SELECTOR_SYNTAX_ERROR
    })?;
    let mut extras = CallExtras::default();
    (extras.selector, extras.delay_ms) = (selector.map(Arc::new), details.delay_ms);
    (extras.listener_round, extras.read_ahead) = (details.listener_round, details.read_ahead);
    Ok(Some(extras))
}

impl Socket<'_> {
    pub(super) async fn cancel_get(&mut self, get: mq_channel::CallId) -> Result<(), CloseReason> {
        if let Some((call, pending)) = self.pending.iter().find(|(_, pending)| pending.call == get)
            && let Some(state) = self.conversations.get(&pending.conversation)
        {
            let cancel = JmsCommand::CancelGet { conn: state.conn(), call: *call };
            state.core.send(Lane::Completion, Command::Jms(cancel)).await?;
        }
        Ok(())
    }

    /// Interrupts another connection's waiting gets. Waits for the core, so that the client gets no response
    /// while the interrupt could still hit a later get.
    pub(super) async fn interrupt(
        &mut self,
        conversation: u32,
        connection_id: [u8; 24],
    ) -> Result<(), CloseReason> {
        let target = ConnId(connection_id.last_chunk().copied().map_or(0, u64::from_be_bytes));
        if let Some(state) = self.conversations.get(&conversation)
            && self.connection_id(target) == connection_id
        {
            let by = state.conn();
            state
                .core
                .call(Lane::Completion, |responder| {
                    Command::Jms(JmsCommand::Interrupt { by, target, responder })
                })
                .await?;
        }
        Ok(())
    }
}
