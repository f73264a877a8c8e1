//! The commands that JMS adds to plain MQI calls, and the job that reads messages for selectors.

use std::sync::Arc;

use qmgr::{CallExtras, CallId, ClientSocket, ConnId, SelectorScan, Verb};
use store::BodyRef;
use tokio::sync::oneshot;

use crate::core::admission::redrive::handle_mq_call;
use crate::core::bodies::BodyBudget;
use crate::core::command::Command;
use crate::core::event_loop::Core;
use crate::core::lanes::Lane;
use crate::core::turn::{Turn, reply};
use crate::system;

/// A command from an MQ client connection, or from a selector scan for one.
#[derive(Debug)]
pub(crate) enum JmsCommand {
    /// The connection that was just opened is a conversation on this socket.
    Attached { conn: ConnId, socket: Arc<ClientSocket> },
    /// A call with a selector, a delivery delay or the rules of a consumer.
    Call { conn: ConnId, call: CallId, verb: Verb, extras: CallExtras },
    /// Cancels a get if it is still waiting.
    CancelGet { conn: ConnId, call: CallId },
    /// Cancels the waiting gets of `target`.
    Interrupt { by: ConnId, target: ConnId, responder: oneshot::Sender<()> },
    /// A selector scan has finished.
    Scanned(SelectorScan),
}

impl Core {
    pub(super) fn handle_jms_command(&mut self, command: JmsCommand, turn: &mut Turn) {
        let (now, manager) = (turn.qmgr_now(), &mut self.stores.queue_manager);
        match command {
            JmsCommand::Attached { conn, socket } => manager.connection_attached(conn, socket),
            JmsCommand::Call { conn, call, verb, extras } => {
                handle_mq_call(conn, call, verb, extras, &self.placement, &mut self.stores, turn);
            }
            JmsCommand::CancelGet { conn, call } => manager.cancel_get(conn, call, &mut turn.mq_effects),
            JmsCommand::Interrupt { by, target, responder } => {
                manager.interrupt(by, target, &mut turn.mq_effects);
                reply(responder, ());
            }
            JmsCommand::Scanned(scan) => manager.scanned(now, scan, &mut turn.batch, &mut turn.mq_effects),
        }
    }

    /// Starts the scans that gets are waiting for. All messages must have been submitted to the store.
    pub(super) fn begin_scans(&mut self) {
        while let Some(mut scan) = self.stores.queue_manager.next_scan() {
            let records = scan
                .messages()
                .iter()
                .map(|message| self.storage.store.body(message.id, message.place))
                .collect();
            let (sender, bodies) = (self.sender(), self.context.bodies.clone());
            self.context.tasks.spawn_job("selector scan", async move {
                if let Some(scan) = evaluate(scan, records, &bodies).await {
                    // If the service is stopping, the gets end anyway.
                    let _ = sender.send(Lane::Request, Command::Jms(JmsCommand::Scanned(scan))).await;
                }
            });
        }
    }
}

/// Reads and evaluates one message at a time on the blocking pool, because both the read and the selector can
/// be slow.
async fn evaluate(
    mut scan: SelectorScan,
    records: Vec<BodyRef>,
    bodies: &BodyBudget,
) -> Option<SelectorScan> {
    let longest = scan.messages().iter().map(|message| message.body_length).max().unwrap_or_default();
    let _permit = bodies.acquire(longest as usize).await;
    let evaluated = system::blocking(move || {
        for (message, record) in scan.messages().iter_mut().zip(records) {
            match record.read() {
                Ok(record) => message.evaluate(&record.envelope, &record.body),
                Err(error) => tracing::error!(%error, "cannot read a message for a selector"),
            }
        }
        scan
    });
    evaluated.await.inspect_err(|error| tracing::error!(%error, "a selector scan failed")).ok()
}
